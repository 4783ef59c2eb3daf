//! Translates the vendors' names of algorithms into the keywords of a proposal.

use crate::read::nearest;
use AlgorithmKind::{Additional, Encryption, Group, Integrity, Prf};
use holdfast_api::quoted;
use holdfast_ike::{EspProposal, IkeProposal};
use std::sync::LazyLock;

/// The length of the longest text that is searched for algorithms.
const TEXT_BYTES_MAX: usize = 1_024;

const CBC: &str = "aes#cbc aescbc#";
const GCM: &str = "aes#gcm aes#gcm128 aesgcm# aesgcm16_# aesgcm#_16 gcmaes# gcm#";
const CTR: &str = "aesctr#";
const GMAC: &str = "aesgmac# gmac#";

/// Each keyword with its other spellings, as [`compact`] writes them. `#` stands for the first number
/// in the keyword.
const KEYWORDS: &[(&str, AlgorithmKind, &str)] = &[
    ("aes128", Encryption, CBC),
    ("aes192", Encryption, CBC),
    ("aes256", Encryption, CBC),
    ("aes128gcm16", Encryption, GCM),
    ("aes192gcm16", Encryption, GCM),
    ("aes256gcm16", Encryption, GCM),
    ("aes128ctr", Encryption, CTR),
    ("aes192ctr", Encryption, CTR),
    ("aes256ctr", Encryption, CTR),
    ("aes128gmac", Encryption, GMAC),
    ("aes192gmac", Encryption, GMAC),
    ("aes256gmac", Encryption, GMAC),
    ("chacha20poly1305", Encryption, "chacha20"),
    ("sha1", Integrity, "sha1_96 sha1_160"),
    ("sha256", Integrity, "sha2_# sha#_128 sha2_#_128"),
    ("sha384", Integrity, "sha2_# sha#_192 sha2_#_192"),
    ("sha512", Integrity, "sha2_# sha#_256 sha2_#_256"),
    ("prfsha1", Prf, ""),
    ("prfsha256", Prf, "prfsha2_#"),
    ("prfsha384", Prf, "prfsha2_#"),
    ("prfsha512", Prf, "prfsha2_#"),
    ("modp1024", Group, "dh2 dh2_# dh2_#modp #modp"),
    ("modp2048", Group, "dh14 dh14_# dh14_#modp #modp dh# dh#modp"),
    ("modp3072", Group, "dh15 dh15_# dh15_#modp #modp"),
    ("modp4096", Group, "dh16 dh16_# dh16_#modp #modp"),
    ("ecp256", Group, "dh19 dh19_# dh19_#ecp #ecp p#"),
    ("ecp384", Group, "dh20 dh20_# dh20_#ecp #ecp p#"),
    ("ecp521", Group, "dh21 dh21_# dh21_#ecp #ecp p#"),
    ("curve25519", Group, "dh31 x25519"),
    ("ke1_mlkem768", Additional, "mlkem768"),
    ("ke1_mlkem1024", Additional, "mlkem1024"),
    ("ke1_none", Additional, ""),
];

/// The words that add nothing to an algorithm's name.
const FILLERS: [&str; 11] =
    ["and", "or", "bit", "bits", "auth", "encr", "esp", "hmac", "nist", "random", "diffie"];
/// The words that introduce the number of a Diffie-Hellman group.
const GROUP_WORDS: [&str; 7] = ["dh", "dhgroup", "g", "group", "groups", "hellman", "pfs"];
/// The words after which a group word introduces nothing, as in `2048-bit MODP Group` and `no-pfs`.
const GROUP_QUALIFIERS: [&str; 4] = ["dh", "modp", "ecp", "no"];
/// The ways to leave a field empty.
const NOTHING: [&str; 8] = ["none", "no", "non", "na", "off", "disable", "disabled", "null"];
/// The algorithms on older sheets, for which a similar name would be no help.
const OBSOLETE: [&str; 7] = ["3des", "des", "md5", "dh1", "dh5", "modp768", "modp1536"];

/// All spellings, the longest first.
static SPELLINGS: LazyLock<Vec<(String, Algorithm)>> = LazyLock::new(|| {
    let mut all = Vec::new();
    for &(keyword, kind, others) in KEYWORDS {
        let size = words(keyword).find(|it| is_number(it)).unwrap_or_default();
        let others = others.split_whitespace().map(|it| it.replace('#', size));
        all.extend(others.chain([compact(keyword)]).map(|it| (it, Algorithm { keyword, kind })));
    }

    all.sort_by_key(|(spelling, _)| std::cmp::Reverse(spelling.len()));
    all
});

/// The purpose of an algorithm, in the order in which a proposal lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlgorithmKind {
    /// A cipher.
    Encryption,
    /// An integrity algorithm.
    Integrity,
    /// A pseudorandom function.
    Prf,
    /// A Diffie-Hellman group.
    Group,
    /// An additional, post-quantum key exchange.
    Additional,
}

/// One algorithm of a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Algorithm {
    /// The name in the configuration.
    pub keyword: &'static str,
    /// The purpose.
    pub kind: AlgorithmKind,
}

impl Algorithm {
    /// Reads the algorithms in one `field` of a partner's sheet, or else in a whole proposal.
    ///
    /// # Errors
    /// Names the first algorithm that is unknown or of another kind, and suggests a replacement.
    pub fn list(text: &str, field: Option<AlgorithmKind>) -> Result<Vec<Self>, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("a proposal must not be longer than {TEXT_BYTES_MAX} bytes"));
        }

        // No word continues a name across a comma, or `AES_128, GCM_AES_256` would begin with GCM.
        let items = text.split(',').map(compact).filter(|it| !it.is_empty());
        let compact = Vec::from_iter(items).join("_");

        let is_empty = field.is_some_and(|it| it != Encryption)
            && NOTHING.contains(&compact.trim_start_matches("dh"));
        // Azure repeats an AEAD cipher as its own integrity algorithm.
        let repeats_cipher = field == Some(Integrity)
            && Self::list(text, Some(Encryption))
                .is_ok_and(|all| all.into_iter().all(Self::is_aead));
        if is_empty || repeats_cipher {
            return Ok(Vec::new());
        }

        let (mut rest, mut all) = (compact.as_str(), Vec::<Self>::new());
        while !rest.is_empty() {
            let implied = match field.or(all.last().map(|it| it.kind)) {
                Some(Group) if is_number(rest) => "dh",
                _ if field == Some(Prf) && !rest.starts_with("prf") => "prf",
                _ => "",
            };
            let found = Self::first(rest, implied)
                .or_else(|| Self::first(rest.trim_start_matches("dh"), ""))
                .filter(|(it, _)| field.is_none_or(|kind| kind == it.kind));
            let (algorithm, after) =
                found.ok_or_else(|| unknown(&[implied, rest].concat(), field))?;

            if !all.contains(&algorithm) {
                all.push(algorithm);
            }
            rest = after.trim_start_matches('_');
        }

        match all.is_empty() {
            true => Err(format!("{} names no algorithm", quoted(&text))),
            false => Ok(all),
        }
    }

    /// Returns whether this is a cipher that needs no integrity algorithm.
    #[must_use]
    pub fn is_aead(self) -> bool {
        self.keyword.parse::<EspProposal>().is_ok()
    }

    /// Splits off the algorithm with which `text` begins, if `implied` is put before it.
    fn first<'t>(text: &'t str, implied: &str) -> Option<(Self, &'t str)> {
        SPELLINGS
            .iter()
            .find_map(|(name, it)| Some((*it, after_name(text, name.strip_prefix(implied)?)?)))
    }
}

/// The kind of SA that a proposal is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Ike,
    Esp,
}

impl Protocol {
    fn accepts(self, proposal: &str) -> bool {
        match self {
            Self::Ike => proposal.parse::<IkeProposal>().is_ok(),
            Self::Esp => proposal.parse::<EspProposal>().is_ok(),
        }
    }

    /// Returns the proposals that `text` stands for. A comma before a cipher begins the next one.
    pub(crate) fn proposals(self, text: &str) -> Result<Vec<String>, String> {
        let mut suites = Vec::<String>::new();
        for part in text.split(',').map(str::trim) {
            let has_cipher = Algorithm::list(part, None)
                .is_ok_and(|all| all.iter().any(|it| it.kind == Encryption));
            match suites.last_mut().filter(|_| !has_cipher) {
                Some(suite) => suite.extend([" ", part]),
                None => suites.push(part.to_owned()),
            }
        }

        let mut proposals = Vec::new();
        for suite in suites {
            match self.accepts(&suite) {
                true => proposals.push(suite),
                false => proposals.extend(self.compose(&Algorithm::list(&suite, None)?)),
            }
        }
        Ok(proposals)
    }

    /// Writes one proposal for the AEAD ciphers and one for the others, which IKEv2 keeps apart.
    fn compose(self, all: &[Algorithm]) -> Vec<String> {
        let ciphers = || all.iter().filter(|it| it.kind == Encryption).map(|it| it.is_aead());
        let first = ciphers().next().unwrap_or_default();
        let classes = std::iter::once(first).chain(ciphers().find(|it| *it != first));

        let proposal = |is_aead: bool| {
            let mut own = all.to_vec();
            own.retain(|it| match it.kind {
                Encryption => it.is_aead() == is_aead,
                // Sheets name a hash even beside GCM. In IKE, that hash selects the PRF.
                Integrity => !is_aead || self == Self::Ike,
                Prf | Group | Additional => true,
            });
            own.sort_by_key(|it| it.kind);
            Vec::from_iter(own.iter().map(|it| it.keyword)).join("-")
        };
        classes.map(proposal).collect()
    }
}

/// Describes the algorithm with which the compact text `rest` begins.
fn unknown(rest: &str, field: Option<AlgorithmKind>) -> String {
    if let Some(name) = OBSOLETE.iter().find(|it| after_name(rest, it).is_some()) {
        return format!(
            "the algorithm {} is obsolete and not supported; ask the partner for AES, SHA-256 and group 14 or 19",
            quoted(&name)
        );
    }

    let name: String = words(rest).take(2).collect();
    let field = field.or(name.starts_with("dh").then_some(Group));
    let known = KEYWORDS.iter().filter(|(_, kind, _)| field.is_none_or(|it| it == *kind));
    let advice = nearest(&name, "", &Vec::from_iter(known.map(|(keyword, ..)| *keyword)));
    match Algorithm::first(rest, "") {
        Some((other, _)) => {
            format!("{} is another kind of algorithm; {advice}", quoted(&other.keyword))
        }
        None => format!("unknown algorithm {}; {advice}", quoted(&name)),
    }
}

/// Returns the text after `name`, unless that would cut a number in two.
fn after_name<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    text.strip_prefix(name).filter(|rest| !(name.ends_with(char::is_numeric) && is_number(rest)))
}

/// Removes case, punctuation and fillers. Only two numbers stay apart, as in `sha2_256`.
fn compact(text: &str) -> String {
    // A bare `SHA` is unclear, except in Cisco's `esp-sha-hmac`.
    let text = text.to_lowercase().replace("esp-sha-hmac", "sha1");

    let mut compact = String::new();
    for word in words(&text).filter(|it| !FILLERS.contains(it)) {
        let is_qualified = GROUP_QUALIFIERS.iter().any(|it| compact.ends_with(*it));
        match word {
            // Its first half must not continue the name before it.
            "gcmaes" => compact.push_str("aesgcm"),
            _ if GROUP_WORDS.contains(&word) && is_qualified => {}
            _ if GROUP_WORDS.contains(&word) => compact.push_str("dh"),
            _ if is_number(word) && compact.ends_with(char::is_numeric) => {
                compact.extend(["_", word])
            }
            _ => compact.push_str(word),
        }
    }
    compact
}

/// Splits a text into its runs of letters and its numbers.
fn words(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        text = text.trim_start_matches(|it: char| !it.is_alphanumeric());
        let end = text.find(|it: char| !it.is_alphanumeric() || it.is_numeric() != is_number(text));

        let (word, rest) = text.split_at(end.unwrap_or(text.len()));
        text = rest;
        Some(word).filter(|it| !it.is_empty())
    })
}

fn is_number(text: &str) -> bool {
    text.starts_with(char::is_numeric)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(text: &str, kind: AlgorithmKind) -> Result<String, String> {
        let all = Algorithm::list(text, Some(kind))?;
        Ok(Vec::from_iter(all.iter().map(|it| it.keyword)).join(" "))
    }

    #[test]
    fn every_spelling_gives_its_keyword_which_the_parser_of_proposals_accepts() {
        for (spelling, Algorithm { keyword, kind }) in SPELLINGS.iter() {
            assert_eq!(field(spelling, *kind).as_deref(), Ok(*keyword), "{spelling}");

            let protocol = if *kind == Prf { Protocol::Ike } else { Protocol::Esp };
            let all = protocol.proposals(&format!("aes128-sha256-ecp256-{keyword}")).unwrap();
            assert!(all.iter().all(|it| protocol.accepts(it)), "{all:?}");
        }
    }

    #[test]
    fn fields_of_a_sheet_are_read_as_vendors_write_them() {
        for (text, kind, expected) in [
            ("AES (256 bit)", Encryption, "aes256"),
            ("AES-256 (GCM), esp-aes 128", Encryption, "aes256gcm16 aes128"),
            ("HMAC-SHA-256-128", Integrity, "sha256"),
            ("SHA2\u{2011}384", Prf, "prfsha384"),
            ("Diffie-Hellman Group 14 (2048-bit MODP)", Group, "modp2048"),
            ("21, 2 or DHGroup19", Group, "ecp521 modp1024 ecp256"),
            ("N/A", Group, ""),
            ("AES_128, GCM_AES_256", Encryption, "aes128 aes256gcm16"),
            ("AES128 or GCMAES256", Encryption, "aes128 aes256gcm16"),
            ("esp-aes 256, esp-gcm 128, esp-gmac 128", Encryption, "aes256 aes128gcm16 aes128gmac"),
            ("ENCR_AES_GCM_16 (256)", Encryption, "aes256gcm16"),
            ("AUTH_HMAC_SHA2_256_128, esp-sha-hmac", Integrity, "sha256 sha1"),
            ("GCMAES256", Integrity, ""),
            ("non-auth", Integrity, ""),
            ("2048-bit MODP Group, 384-bit random ECP group", Group, "modp2048 ecp384"),
            ("no-pfs", Group, ""),
            ("PFS_NONE", Group, ""),
        ] {
            assert_eq!(field(text, kind).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn unclear_algorithm_is_refused_with_advice_and_never_guessed() {
        for (text, kind, expected) in [
            ("sha265", Integrity, "did you mean \"sha256\"?"),
            ("SHA-2", Integrity, "unknown algorithm"),
            ("AES", Encryption, "unknown algorithm"),
            ("aes256gcm8", Encryption, "unknown algorithm"),
            ("null", Encryption, "unknown algorithm"),
            ("3DES", Encryption, "obsolete"),
            ("5", Group, "obsolete"),
            ("group 24", Group, "modp2048"),
            ("group 14 (1024 bit)", Group, "unknown algorithm"),
            ("sha256", Group, "another kind"),
            ("AES256", Integrity, "another kind"),
            ("", Group, "names no algorithm"),
        ] {
            let error = field(text, kind).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
