//! Translates the IKE and ESP proposals of strongSwan and libreswan into the algorithms that
//! Holdfast supports.

use holdfast_ike::{EspProposal, IkeProposal};

/// Holdfast's default IKE proposals, as text.
const IKE_DEFAULTS: [&str; 2] = [
    "aes256gcm16-aes128gcm16-prfsha256-prfsha384-prfsha512-curve25519-ecp256-ecp384-ecp521-modp3072-modp4096-modp2048-ke1_mlkem768-ke1_none",
    "aes256-aes128-sha256-sha384-sha512-curve25519-ecp256-ecp384-ecp521-modp3072-modp4096-modp2048-ke1_mlkem768-ke1_none",
];
/// Holdfast's default ESP proposals, as text.
const ESP_DEFAULTS: [&str; 2] =
    ["aes256gcm16-aes128gcm16-ke1_mlkem768-ke1_none", "aes256-aes128-sha256-ke1_mlkem768-ke1_none"];

/// The protocol (IKE or ESP) that an imported proposal is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Ike,
    Esp,
}

impl Protocol {
    /// Returns Holdfast's default proposals, as text.
    pub(super) const fn defaults(self) -> [&'static str; 2] {
        match self {
            Self::Ike => IKE_DEFAULTS,
            Self::Esp => ESP_DEFAULTS,
        }
    }

    /// Returns whether Holdfast's configuration accepts a proposal.
    fn takes(self, proposal: &str) -> bool {
        match self {
            Self::Ike => proposal.parse::<IkeProposal>().is_ok(),
            Self::Esp => proposal.parse::<EspProposal>().is_ok(),
        }
    }
}

/// The result of translating a list of strongSwan or libreswan proposals.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Proposals {
    /// The usable imported IKE or ESP proposals, in Holdfast's notation. An empty list means the
    /// defaults.
    pub(super) taken: Vec<String>,
    /// The algorithms in the imported proposals that Holdfast does not support.
    pub(super) missing: Vec<String>,
    /// Whether Holdfast supports none of the imported IKE or ESP proposals.
    pub(super) none_supported: bool,
    /// The policy for extended sequence numbers (ESN), if the imported proposal list specifies one.
    pub(super) esn: Option<Esn>,
}

/// An imported configuration's policy for extended (64-bit) ESP sequence numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Esn {
    Never,
    Allow,
    Require,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A cipher that also provides integrity.
    Aead,
    Cipher,
    Integrity,
    Prf,
    Group,
    /// An additional key exchange (RFC 9370), which follows the Diffie-Hellman exchange.
    Additional,
}

/// The IKE and ESP algorithms that can be imported. Each entry has the algorithm's kind, its name
/// in Holdfast, and its names in strongSwan and libreswan.
const KNOWN: &[(Kind, &str, &[&str])] = &[
    (
        Kind::Aead,
        "aes128gcm16",
        &[
            "aes128gcm128",
            "aes128gcm",
            "aes_gcm128",
            "aes_gcm_128",
            "aes_gcm_c_128",
            "aes_gcm_16_128",
        ],
    ),
    (
        Kind::Aead,
        "aes192gcm16",
        &[
            "aes192gcm128",
            "aes192gcm",
            "aes_gcm192",
            "aes_gcm_192",
            "aes_gcm_c_192",
            "aes_gcm_16_192",
        ],
    ),
    (
        Kind::Aead,
        "aes256gcm16",
        &[
            "aes256gcm128",
            "aes256gcm",
            "aes_gcm256",
            "aes_gcm_256",
            "aes_gcm_c_256",
            "aes_gcm_16_256",
        ],
    ),
    (Kind::Aead, "chacha20poly1305", &["chacha20_poly1305"]),
    (Kind::Aead, "aes128gmac", &["null_auth_aes_gmac_128"]),
    (Kind::Aead, "aes192gmac", &["null_auth_aes_gmac_192"]),
    (Kind::Aead, "aes256gmac", &["null_auth_aes_gmac_256"]),
    (Kind::Cipher, "aes128", &["aes", "aes_128", "aes_cbc128", "aes_cbc_128"]),
    (Kind::Cipher, "aes192", &["aes_192", "aes_cbc192", "aes_cbc_192"]),
    (Kind::Cipher, "aes256", &["aes_256", "aes_cbc256", "aes_cbc_256"]),
    (Kind::Cipher, "aes128ctr", &["aes_ctr128", "aes_ctr_128"]),
    (Kind::Cipher, "aes192ctr", &["aes_ctr192", "aes_ctr_192"]),
    (Kind::Cipher, "aes256ctr", &["aes_ctr256", "aes_ctr_256"]),
    (Kind::Integrity, "sha256", &["sha2", "sha2_256", "hmac_sha2_256", "hmac_sha2_256_128"]),
    (Kind::Integrity, "sha384", &["sha2_384", "hmac_sha2_384", "hmac_sha2_384_192"]),
    (Kind::Integrity, "sha512", &["sha2_512", "hmac_sha2_512", "hmac_sha2_512_256"]),
    (Kind::Integrity, "sha1", &["sha", "sha1_96", "hmac_sha1", "hmac_sha1_96"]),
    (Kind::Prf, "prfsha256", &[]),
    (Kind::Prf, "prfsha384", &[]),
    (Kind::Prf, "prfsha512", &[]),
    (Kind::Prf, "prfsha1", &[]),
    (Kind::Group, "curve25519", &["x25519", "dh31"]),
    (Kind::Group, "ecp256", &["dh19", "ecp_256"]),
    (Kind::Group, "ecp384", &["dh20", "ecp_384"]),
    (Kind::Group, "ecp521", &["dh21", "ecp_521"]),
    (Kind::Group, "modp1024", &["dh2"]),
    (Kind::Group, "modp2048", &["dh14"]),
    (Kind::Group, "modp3072", &["dh15"]),
    (Kind::Group, "modp4096", &["dh16"]),
    (Kind::Additional, "ke1_mlkem768", &[]),
    (Kind::Additional, "ke1_mlkem1024", &[]),
    (Kind::Additional, "ke1_none", &[]),
];

/// Libreswan's cipher names without a key length, each of which stands for several lengths.
const FAMILIES: &[(Kind, &str, &[&str])] = &[
    (Kind::Aead, "aes_gcm", &["aes256gcm16", "aes128gcm16"]),
    (Kind::Aead, "aes_gcm_c", &["aes256gcm16", "aes128gcm16"]),
    (Kind::Aead, "aes_gcm_16", &["aes256gcm16", "aes128gcm16"]),
    (Kind::Cipher, "aes_cbc", &["aes256", "aes128"]),
    (Kind::Cipher, "aes_ctr", &["aes256ctr", "aes128ctr"]),
];

/// The prefixes of strongSwan and libreswan algorithm names that classify unsupported algorithms.
/// Any other name is taken to be a cipher.
const OTHERS: &[(Kind, &[&str])] = &[
    (
        Kind::Integrity,
        &["md5", "sha", "hmac", "aesxcbc", "aescmac", "aes_xcbc", "aes_cmac", "camelliaxcbc"],
    ),
    (Kind::Prf, &["prf"]),
    (Kind::Group, &["modp", "ecp", "dh", "x448", "curve", "gost"]),
    (Kind::Group, &["mlkem", "ml_kem", "newhope", "ntru", "kyber", "frodo", "bike", "hqc"]),
];

/// The supported algorithms of one imported IKE or ESP proposal by kind (such as cipher or
/// integrity), and the kinds that the proposal mentioned.
#[derive(Default)]
struct AlgorithmsByKind {
    known: Vec<(Kind, &'static str)>,
    mentioned: Vec<Kind>,
    missing: Vec<String>,
    esn: Vec<bool>,
    /// Whether a rekey may omit the key exchange (no PFS).
    none: bool,
    /// Whether the proposal asks for an unsupported additional key exchange (RFC 9370), which makes
    /// the whole proposal unusable.
    is_multiple: bool,
}

impl AlgorithmsByKind {
    fn of(proposal: &str) -> Self {
        let mut sorted = Self::default();
        for word in proposal.split(['-', '+', ';']).map(str::trim).filter(|word| !word.is_empty()) {
            sorted.add(&word.to_ascii_lowercase());
        }
        sorted
    }

    fn add(&mut self, word: &str) {
        match word {
            "esn" => return self.esn.push(true),
            "noesn" => return self.esn.push(false),
            // Libreswan writes this as the integrity algorithm of an AEAD cipher.
            "null" if self.mentioned.contains(&Kind::Aead) => return,
            "none" | "modpnone" | "dh0" => return self.none = true,
            _ => {}
        }
        let by_name =
            |(_, ours, theirs): &&(Kind, &str, &[&str])| *ours == word || theirs.contains(&word);
        if let Some((kind, ours, _)) = KNOWN.iter().find(by_name) {
            self.mentioned.push(*kind);
            self.known.push((*kind, ours));
        } else if let Some((kind, _, ciphers)) = FAMILIES.iter().find(|(_, name, _)| *name == word)
        {
            self.mentioned.push(*kind);
            self.known.extend(ciphers.iter().map(|cipher| (*kind, *cipher)));
        } else {
            let begins = |names: &[&str]| names.iter().any(|name| word.starts_with(name));
            let kind = OTHERS.iter().find(|(_, names)| begins(names)).map(|(kind, _)| *kind);
            self.is_multiple |= word.starts_with("ke") && word.contains('_');
            self.mentioned.push(kind.unwrap_or(Kind::Cipher));
            self.missing.push(word.to_owned());
        }
    }

    fn of_kind(&self, kind: Kind) -> Vec<&'static str> {
        self.known.iter().filter(|(other, _)| *other == kind).map(|(_, word)| *word).collect()
    }

    /// Returns an imported proposal's supported algorithms of one kind, such as its ciphers:
    /// `default` if the proposal names none, and `None` if all named algorithms are unsupported.
    fn chosen(&self, kind: Kind, default: &[&'static str]) -> Option<Vec<&'static str>> {
        match self.of_kind(kind) {
            none if none.is_empty() && self.mentioned.contains(&kind) => None,
            none if none.is_empty() => Some(default.to_vec()),
            some => Some(some),
        }
    }

    /// Returns an imported IKE or ESP proposal in Holdfast's notation. AEAD ciphers get a separate
    /// proposal.
    fn written(&self, protocol: Protocol) -> Vec<String> {
        const GROUPS: &[&str] =
            &["curve25519", "ecp256", "ecp384", "ecp521", "modp3072", "modp4096", "modp2048"];
        const HASHES: &[&str] = &["sha256", "sha384", "sha512"];
        const PRFS: &[&str] = &["prfsha256", "prfsha384", "prfsha512"];
        let is_ike = protocol == Protocol::Ike;
        let groups = match is_ike {
            true => self.chosen(Kind::Group, GROUPS),
            // A proposal without a group lets the peer use any group that Holdfast supports.
            false if self.none => Some(Vec::new()),
            false => self.chosen(Kind::Group, &[]),
        };
        let integrity = self.chosen(Kind::Integrity, HASHES);
        let additional = self.of_kind(Kind::Additional);
        let (Some(mut groups), false) = (groups, self.is_multiple) else { return Vec::new() };
        groups.extend(additional);
        let taken = |cipher: &&str| {
            let probe =
                if is_ike { format!("{cipher}-sha256-ecp256") } else { (*cipher).to_owned() };
            protocol.takes(&probe) || protocol.takes(&format!("{cipher}-sha256"))
        };
        let ciphers = |kind| self.of_kind(kind).into_iter().filter(taken).collect::<Vec<_>>();
        let prf = if is_ike { self.chosen(Kind::Prf, &[]) } else { Some(Vec::new()) };
        // With an AEAD cipher, the integrity algorithm selects the PRF.
        let prf_of_aead = match &prf {
            Some(none)
                if is_ike && none.is_empty() && self.mentioned.contains(&Kind::Integrity) =>
            {
                integrity.clone()
            }
            Some(none) if is_ike && none.is_empty() => Some(PRFS.to_vec()),
            other => other.clone(),
        };
        let aead = prf_of_aead.map(|prf| [ciphers(Kind::Aead), prf, groups.clone()]);
        let others = integrity
            .zip(prf)
            .map(|(integrity, prf)| [ciphers(Kind::Cipher), integrity, [prf, groups].concat()]);
        let proposals = aead.into_iter().chain(others).filter(|parts| !parts[0].is_empty());
        let texts = proposals.map(|parts| parts.concat().join("-"));
        texts.filter(|text| protocol.takes(text)).collect()
    }
}

/// Translates a list of IKE or ESP proposals to Holdfast's notation. Set `adds_defaults` for a
/// program that appends its defaults to the list.
pub(super) fn read(list: &str, protocol: Protocol, adds_defaults: bool) -> Proposals {
    let mut proposals = Proposals::default();
    let list = list.trim();
    let (list, is_strict) =
        list.strip_suffix('!').map_or((list, !adds_defaults), |list| (list, true));
    let (mut has_defaults, mut has_plain, mut esn) = (!is_strict, false, Vec::new());
    for proposal in list.split(',').map(str::trim).filter(|proposal| !proposal.is_empty()) {
        if proposal == "default" {
            has_defaults = true;
            continue;
        }
        let sorted = AlgorithmsByKind::of(proposal);
        let written = sorted.written(protocol);
        // Holdfast has some ciphers for only one of the two protocols.
        let is_lost = |word: &&str| !written.iter().any(|it| it.split('-').any(|it| it == *word));
        let ciphers = [Kind::Aead, Kind::Cipher].into_iter().flat_map(|kind| sorted.of_kind(kind));
        let is_explained = written.is_empty() && !sorted.missing.is_empty();
        proposals
            .missing
            .extend(ciphers.filter(is_lost).filter(|_| !is_explained).map(str::to_owned));
        proposals.taken.extend(written);
        proposals.missing.extend(sorted.missing);
        has_plain |= sorted.esn.is_empty();
        esn.extend(sorted.esn);
    }
    // A proposal that does not mention ESN is without it.
    if esn.contains(&true) && (has_plain || has_defaults) {
        esn.push(false);
    }
    proposals.none_supported = proposals.taken.is_empty() && !has_defaults;
    if has_defaults && !proposals.taken.is_empty() {
        proposals.taken.extend(protocol.defaults().map(str::to_owned));
    }
    proposals.esn = match (esn.contains(&true), esn.contains(&false)) {
        (true, true) => Some(Esn::Allow),
        (true, false) => Some(Esn::Require),
        (false, true) => Some(Esn::Never),
        (false, false) => None,
    };
    unique(&mut proposals.taken);
    unique(&mut proposals.missing);
    proposals
}

/// Reads a proposal list of libreswan, which adds no defaults. Its `aes` has 256 or 128 bits, while
/// strongSwan's has 128.
pub(super) fn read_libreswan(list: &str, protocol: Protocol) -> Proposals {
    const SEPARATORS: [char; 5] = [',', '-', '+', ';', '!'];
    let mut spelled = String::new();
    for part in list.split_inclusive(SEPARATORS) {
        let is_aes = part.trim_end_matches(SEPARATORS).trim().eq_ignore_ascii_case("aes");
        if is_aes {
            spelled.push_str("aes_cbc");
            spelled.extend(part.matches(SEPARATORS));
        } else {
            spelled.push_str(part);
        }
    }
    read(&spelled, protocol, false)
}

/// Returns whether every one of these ESP proposals names a group, so that rekeys need a key
/// exchange.
pub(super) fn require_pfs(proposals: &[String]) -> bool {
    let has_group =
        |proposal: &String| !AlgorithmsByKind::of(proposal).of_kind(Kind::Group).is_empty();
    !proposals.is_empty() && proposals.iter().all(has_group)
}

/// Removes the key exchanges from ESP proposals, and returns whether there were any.
pub(super) fn remove_groups(proposals: &mut Vec<String>) -> bool {
    let is_group = |word: &str| {
        KNOWN.iter().any(|it| matches!(it.0, Kind::Group | Kind::Additional) && it.1 == word)
    };
    let had_any = proposals.iter().any(|proposal| proposal.split('-').any(is_group));
    for proposal in proposals.iter_mut() {
        *proposal = Vec::from_iter(proposal.split('-').filter(|word| !is_group(word))).join("-");
    }
    unique(proposals);
    had_any
}

/// Removes duplicates, keeping the first occurrence of each string.
pub(super) fn unique(texts: &mut Vec<String>) {
    let mut seen = std::collections::BTreeSet::new();
    texts.retain(|text| seen.insert(text.clone()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn importers_default_proposal_strings_parse_to_the_gateways_default_proposals() {
        let ike = IKE_DEFAULTS.map(|text| text.parse::<IkeProposal>().unwrap());
        assert_eq!(ike.as_slice(), IkeProposal::defaults());
        let esp = ESP_DEFAULTS.map(|text| text.parse::<EspProposal>().unwrap());
        assert_eq!(esp.as_slice(), EspProposal::defaults());
    }

    #[test]
    fn every_imported_algorithm_name_is_accepted_by_the_config_parser() {
        for (kind, word, _) in KNOWN {
            let proposal = match kind {
                Kind::Aead => (*word).to_owned(),
                Kind::Cipher => format!("{word}-sha256"),
                Kind::Integrity => format!("aes128-{word}"),
                Kind::Group => format!("aes128gcm16-{word}"),
                Kind::Additional => {
                    assert!(Protocol::Ike.takes(&format!("aes128gcm16-prfsha256-ecp256-{word}")));
                    continue;
                }
                Kind::Prf => {
                    assert!(Protocol::Ike.takes(&format!("aes128gcm16-{word}-ecp256")));
                    continue;
                }
            };
            assert!(Protocol::Esp.takes(&proposal), "{proposal}");
        }
    }

    #[test]
    fn only_the_supported_algorithms_of_each_proposal_are_imported() {
        use Protocol::{Esp, Ike};
        for (protocol, list, expected) in [
            (Ike, "aes128-sha256-x25519", &["aes128-sha256-curve25519"][..]),
            (Ike, "aes256-sha2_512;modp2048", &["aes256-sha512-modp2048"]),
            (Ike, "aes256-aes128-md5-sha256-modp1536-ecp256", &["aes256-aes128-sha256-ecp256"]),
            (Ike, "aes_256-hmac_sha1;dh2", &["aes256-sha1-modp1024"]),
            (Ike, "aes128gcm16-prfsha1-dh21", &["aes128gcm16-prfsha1-ecp521"]),
            (
                Ike,
                "aes128gcm16-aes128-sha256-ecp256",
                &["aes128gcm16-sha256-ecp256", "aes128-sha256-ecp256"],
            ),
            (Ike, "aes256gcm16-prfsha384-ecp384", &["aes256gcm16-prfsha384-ecp384"]),
            (Ike, "chacha20poly1305-prfsha256-x25519", &[]),
            (Ike, "aes128-sha256-modp3072", &["aes128-sha256-modp3072"]),
            (Ike, "aes128-sha256-modp8192", &[]),
            (Ike, "aes128-sha256-x25519-ke1_mlkem768", &["aes128-sha256-curve25519-ke1_mlkem768"]),
            (Ike, "aes128-sha256-x25519-ke1_mlkem512", &[]),
            (Esp, "aes128gcm16-x25519-ke1_mlkem768", &["aes128gcm16-curve25519-ke1_mlkem768"]),
            (Esp, "aes128gcm16-x25519-ke1_mlkem1024", &["aes128gcm16-curve25519-ke1_mlkem1024"]),
            (Ike, "aes192-sha384-ecp384,aes256-sha512-ecp384", &["aes256-sha512-ecp384"]),
            (Esp, "aes128gcm128-x25519", &["aes128gcm16-curve25519"]),
            (Esp, "aes_gcm256-null,aes256-sha2", &["aes256gcm16", "aes256-sha256"]),
            (Esp, "aes128gcm16-modp3072-none", &["aes128gcm16"]),
            (Esp, "3des-sha1", &[]),
            (Esp, "aes256gcm16-newhope128!", &[]),
            (Esp, "aes256gcm16-ntru256-ecp384", &["aes256gcm16-ecp384"]),
            (Esp, "aes256gcm16-ntru256", &[]),
            (Esp, "aes256-sha1-modp4096", &["aes256-sha1-modp4096"]),
            (Esp, "aes128-sha256_96", &[]),
        ] {
            let proposals = read(list, protocol, false);
            assert_eq!(proposals.taken, expected, "{list}");
            assert_eq!(proposals.none_supported, expected.is_empty(), "{list}");
        }
    }

    #[test]
    fn import_expands_plain_aes_to_two_key_lengths_only_for_libreswan() {
        for list in ["aes-sha2;dh14", "aes_cbc-sha2;dh14", "3des-sha1, AES-sha2;dh14"] {
            let taken = read_libreswan(list, Protocol::Ike).taken;
            assert_eq!(taken, ["aes256-aes128-sha256-modp2048"], "{list}");
        }
        assert_eq!(read_libreswan("aes128-sha2", Protocol::Esp).taken, ["aes128-sha256"]);
        assert_eq!(read("aes-sha256", Protocol::Esp, false).taken, ["aes128-sha256"]);
    }

    #[test]
    fn import_appends_default_proposals_after_the_explicit_ones() {
        assert_eq!(
            read("3des-sha1", Protocol::Esp, true),
            Proposals { missing: vec!["3des".to_owned()], ..Proposals::default() }
        );
        assert!(read("3des-sha1!", Protocol::Esp, true).none_supported);
        let all = read("chacha20poly1305,default", Protocol::Esp, false);
        assert_eq!(all.taken, ["chacha20poly1305", ESP_DEFAULTS[0], ESP_DEFAULTS[1]]);
        assert_eq!(read("", Protocol::Ike, false).taken, Vec::<String>::new());
    }

    #[test]
    fn esn_keywords_in_imported_proposals_set_the_esn_policy() {
        for (list, expected) in [
            ("aes128gcm16-esn", Some(Esn::Require)),
            ("aes128gcm16-esn-noesn", Some(Esn::Allow)),
            ("aes128gcm16-noesn", Some(Esn::Never)),
            ("aes128gcm16", None),
        ] {
            assert_eq!(read(list, Protocol::Esp, false).esn, expected, "{list}");
        }
    }
}
