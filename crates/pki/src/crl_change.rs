//! Compares the CRLs in force with those that are about to replace them.

use crate::crl::Crl;
use std::sync::Arc;

/// A way in which a change of CRLs can take back revocations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrlLoss {
    /// A CA's CRL is replaced by an older one.
    Older,
    /// A CA that had a CRL has none any more.
    Removed,
}

/// The CRLs of a new configuration. They are compared as one set, because a CRL counts in whichever entry it is configured.
#[derive(Debug)]
pub struct NewCrls(Vec<Arc<Crl>>);

impl NewCrls {
    /// Parses PEM texts. It skips an unreadable one, which the check of the configuration reports.
    #[must_use]
    pub fn new(texts: &[String]) -> Self {
        Self(texts.iter().flat_map(|text| read(text)).collect())
    }

    /// Returns the first loss if these CRLs replace those in the PEM text `in_force`. Signatures are not checked.
    #[must_use]
    pub fn loss(&self, in_force: &str) -> Option<CrlLoss> {
        read(in_force).iter().find_map(|old| {
            let same_ca = || self.0.iter().filter(|new| new.hint.agrees_with(&old.hint));
            if same_ca().next().is_none() {
                return Some(CrlLoss::Removed);
            }
            let is_kept = same_ca().any(|new| new.digest == old.digest || new.supersedes(old));
            (!is_kept && same_ca().any(|new| old.supersedes(new))).then_some(CrlLoss::Older)
        })
    }
}

fn read(text: &str) -> Vec<Arc<Crl>> {
    Crl::read_all(text.as_bytes()).unwrap_or_default()
}
