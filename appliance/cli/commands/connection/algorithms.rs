//! Converts between proposals and the separate fields in which a parameter sheet lists algorithms.

use crate::cli::answer::Fault;
use crate::cli::render::escape;
use crate::config::edit::{Algorithm, AlgorithmKind, Entry};
use holdfast_api::quoted;
use holdfast_ike::{EspProposal, IkeProposal};
use holdfast_options::Declaration;
use holdfast_options::daemon::connection::{ESP_PROPOSALS, IKE_PROPOSALS};

/// A flag, the kind of algorithm that it sets, and its values.
pub(super) type Field<'a> = (&'static str, AlgorithmKind, &'a [String]);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Ike,
    Esp,
}

impl Phase {
    fn option(self) -> &'static Declaration {
        match self {
            Self::Ike => IKE_PROPOSALS,
            Self::Esp => ESP_PROPOSALS,
        }
    }

    /// Returns the default proposals without their optional ML-KEM. Writing that into a connection
    /// would make the gateway initiate with it.
    fn defaults(self) -> Vec<String> {
        match self {
            Self::Ike => {
                IkeProposal::defaults().iter().map(IkeProposal::classic_keywords).collect()
            }
            Self::Esp => {
                EspProposal::defaults().iter().map(EspProposal::classic_keywords).collect()
            }
        }
    }

    /// Returns the proposals that a connection has, or else the defaults.
    pub(super) fn proposals(self, entry: &Entry) -> Result<Vec<Proposal>, Fault> {
        let own: Vec<_> = entry
            .items(self.option())
            .iter()
            .filter_map(|it| it.as_str())
            .map(str::to_owned)
            .collect();
        let texts = if own.is_empty() { self.defaults() } else { own };

        let parsed = texts.iter().map(|text| Algorithm::list(text, None).map(Proposal));
        parsed.collect::<Result<_, _>>().map_err(|what| invalid(self.option().name, &what))
    }

    /// Replaces the algorithms of each given field in a connection's proposals, and keeps the others.
    pub(super) fn edit(self, entry: &mut Entry, fields: &[Field<'_>]) -> Result<(), Fault> {
        let given: Vec<_> = fields.iter().filter(|(.., values)| !values.is_empty()).collect();
        if given.is_empty() {
            return Ok(());
        }

        let mut proposals = self.proposals(entry)?;
        for &(flag, kind, values) in given {
            let new = Algorithm::list(&values.join(","), Some(kind));
            let new = new.map_err(|what| invalid(flag, &what))?;
            match kind {
                AlgorithmKind::Encryption if !new.is_empty() => {
                    proposals = with_ciphers(&proposals, new);
                }
                _ => proposals.iter_mut().for_each(|it| it.replace(kind, &new)),
            }
        }

        let mut texts = Vec::new();
        for proposal in proposals {
            let text = self.write(proposal)?;
            if !texts.contains(&text) {
                texts.push(text);
            }
        }
        entry.set(self.option(), texts);
        Ok(())
    }

    /// Returns the text of a proposal. Fails if the proposal is incomplete.
    fn write(self, mut proposal: Proposal) -> Result<String, Fault> {
        // Sheets often name a hash beside AES-GCM. It selects the PRF of IKE, and ESP has none.
        if self == Self::Esp && proposal.is_aead() {
            proposal.replace(AlgorithmKind::Integrity, &[]);
        }
        proposal.0.sort_by_key(|it| it.kind);
        let text = Vec::from_iter(proposal.0.iter().map(|it| it.keyword)).join("-");

        let (error, flags) = match self {
            Self::Ike => (
                text.parse::<IkeProposal>().err(),
                "--ike-encryption, --ike-integrity, --ike-prf and --ike-dh",
            ),
            Self::Esp => {
                (text.parse::<EspProposal>().err(), "--esp-encryption and --esp-integrity")
            }
        };
        match error {
            None => Ok(text),
            Some(error) => Err(Fault::usage(
                format!("{} would have {}: {error}", self.option(), quoted(&text)),
                format!("check {flags}"),
            )),
        }
    }
}

/// The algorithms of one proposal.
#[derive(Debug, Clone)]
pub(super) struct Proposal(Vec<Algorithm>);

impl Proposal {
    pub(super) fn is_aead(&self) -> bool {
        self.0.iter().any(|it| it.is_aead())
    }

    /// Returns the algorithms of one kind, as sheets spell them.
    pub(super) fn labels(&self, kind: AlgorithmKind) -> Vec<String> {
        self.0.iter().filter(|it| it.kind == kind).map(|it| label(it.keyword)).collect()
    }

    fn replace(&mut self, kind: AlgorithmKind, new: &[Algorithm]) {
        // Most sheets have one hash for both purposes, and a proposal without a PRF means just that.
        let implies_prf = kind == AlgorithmKind::Integrity && !new.is_empty();
        self.0.retain(|it| it.kind != kind && !(implies_prf && it.kind == AlgorithmKind::Prf));
        self.0.extend(new);
    }
}

/// Returns the proposals with other ciphers. AEAD and classic ciphers cannot share a proposal, so each
/// class continues the proposals of that class, if there are any.
fn with_ciphers(present: &[Proposal], ciphers: Vec<Algorithm>) -> Vec<Proposal> {
    let prefers_aead = ciphers.first().is_some_and(|it| it.is_aead());
    let (preferred, others): (Vec<_>, Vec<_>) =
        ciphers.into_iter().partition(|it| it.is_aead() == prefers_aead);

    let mut proposals = Vec::new();
    for class in [preferred, others] {
        let Some(is_aead) = class.first().map(|it| it.is_aead()) else { continue };
        let has_class = present.iter().any(|it| it.is_aead() == is_aead);
        for mut proposal in
            present.iter().filter(|it| !has_class || it.is_aead() == is_aead).cloned()
        {
            proposal.replace(AlgorithmKind::Encryption, &class);
            proposals.push(proposal);
        }
    }
    proposals
}

fn label(keyword: &str) -> String {
    if let Some((bits, mode)) = keyword.strip_prefix("aes").and_then(|it| it.split_at_checked(3)) {
        let mode = if mode.is_empty() { "cbc" } else { mode.trim_end_matches("16") };
        return format!("AES-{bits}-{}", mode.to_uppercase());
    }
    if let Some(bits) = keyword.trim_start_matches("prf").strip_prefix("sha") {
        return format!("SHA-{bits}");
    }

    // Only the parser of proposals knows a group's number.
    let proposal = format!("aes256gcm16-{keyword}").parse::<EspProposal>().ok();
    match proposal.as_ref().and_then(|it| it.groups.first()) {
        Some(group) => format!("{} ({keyword})", group.transform_id()),
        None => keyword.trim_start_matches("ke1_").to_owned(),
    }
}

fn invalid(place: &str, what: &str) -> Fault {
    Fault::usage(format!("{place}: {}", escape(what)), "see \"Algorithms\" in docs/peers.md")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_proposals_are_those_of_the_daemon() {
        for (text, default) in Phase::Ike.defaults().iter().zip(IkeProposal::defaults()) {
            assert_eq!(text.parse().ok(), Some(IkeProposal { additional: vec![None], ..default }));
        }
        for (text, default) in Phase::Esp.defaults().iter().zip(EspProposal::defaults()) {
            assert_eq!(text.parse().ok(), Some(EspProposal { additional: vec![None], ..default }));
        }
    }

    #[test]
    fn algorithms_on_our_sheet_can_be_typed_as_they_read() {
        let others = ["aes192ctr-aes128gmac-chacha20poly1305-sha1-prfsha1-modp1024".to_owned()];
        let texts = Phase::Ike.defaults().into_iter().chain(others);

        for algorithm in texts.flat_map(|it| Algorithm::list(&it, None).unwrap()) {
            let read = Algorithm::list(&label(algorithm.keyword), Some(algorithm.kind)).unwrap();
            assert_eq!(Vec::from_iter(read.iter().map(|it| it.keyword)), [algorithm.keyword]);
        }
    }
}
