//! Compares the current CRLs with the CRLs that are about to replace them.

use crate::crl::Crl;
use crate::crl_set::current;
use crate::record::IssuerHint;
use std::sync::Arc;

/// A change of CRLs that could undo revocations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrlLoss {
    /// The new configuration replaces a CA's CRL with an older one, or drops a delta CRL that its
    /// own CRLs do not supersede.
    Older,
    /// The new configuration has no CRL for a CA that had one.
    Removed,
}

/// All CRLs of a new configuration, for checking that it undoes no revocation. They form one set,
/// because a CRL applies no matter which `[[ca]]` section contains it.
#[derive(Debug)]
pub struct NewCrls(Vec<Arc<Crl>>);

impl NewCrls {
    /// Parses the CRLs in PEM texts. Skips unreadable texts, which validation reports.
    #[must_use]
    pub fn new(texts: &[String]) -> Self {
        Self(texts.iter().flat_map(|text| read(text)).collect())
    }

    /// Returns the first [`CrlLoss`] that replacing the CRLs in the PEM text `in_force` with these
    /// CRLs would cause. Signatures are not checked.
    #[must_use]
    pub fn loss(&self, in_force: &str) -> Option<CrlLoss> {
        read(in_force).iter().find_map(|old| {
            let same_ca = || self.0.iter().filter(|new| new.hint.agrees_with(&old.hint));
            if same_ca().all(|new| new.is_delta() && !old.is_delta()) {
                return Some(CrlLoss::Removed);
            }
            if old.is_delta() && same_ca().all(|new| new.digest != old.digest) {
                let all: Vec<_> = same_ca().chain([old]).cloned().collect();
                let left = current(&all, IssuerHint::agrees_with);
                return left.iter().any(|it| Arc::ptr_eq(it, old)).then_some(CrlLoss::Older);
            }
            let is_kept = same_ca().any(|new| new.digest == old.digest || new.supersedes(old));
            (!is_kept && same_ca().any(|new| old.supersedes(new))).then_some(CrlLoss::Older)
        })
    }
}

fn read(text: &str) -> Vec<Arc<Crl>> {
    Crl::read_all(text.as_bytes()).unwrap_or_default()
}
