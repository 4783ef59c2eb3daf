//! The combination of several complete and delta CRLs (RFC 5280 sections 5.2.4 and 6.3.3).
//!
//! A delta CRL always revokes the certificates that it lists, even if it has expired or its base
//! CRL is missing. It is dropped only for CRLs that account for all of its entries.

use crate::crl::Crl;
use crate::record::IssuerHint;
use std::sync::Arc;

/// A test of whether two CRLs of a set have the same issuer.
pub(crate) type SameIssuer = fn(&IssuerHint, &IssuerHint) -> bool;

/// Returns the CRLs that no other one of the same issuer supersedes.
pub(crate) fn current(crls: &[Arc<Crl>], is_same: SameIssuer) -> Vec<Arc<Crl>> {
    let is_whole = |crl: &Crl| !crl.is_delta() || has_base(crls, crl, is_same);
    let candidates: Vec<_> = crls.iter().map(|crl| (crl, is_whole(crl))).collect();
    let is_old = |old: &Crl| {
        candidates.iter().any(|(new, is_whole)| {
            is_same(&new.hint, &old.hint) && new.supersedes(old) && (*is_whole || new.repeats(old))
        })
    };
    crls.iter().filter(|crl| !is_old(crl)).cloned().collect()
}

/// Returns whether `crls` have a complete CRL that is recent enough for `delta`.
pub(crate) fn has_base(crls: &[Arc<Crl>], delta: &Crl, is_same: SameIssuer) -> bool {
    crls.iter().any(|crl| is_same(&crl.hint, &delta.hint) && crl.is_base_for(delta))
}

/// Returns those of the current `crls` that revoke `serial`. A CA's serial numbers are unique, so
/// the scope does not matter.
pub(crate) fn revoking<'a>(
    crls: &'a [Arc<Crl>],
    serial: &'a [u8],
    is_same: SameIssuer,
) -> impl Iterator<Item = &'a Arc<Crl>> {
    crls.iter().filter(move |crl| {
        crl.revoked.contains(serial)
            && !crls.iter().any(|it| is_same(&it.hint, &crl.hint) && it.releases(serial, crl))
    })
}

/// Returns whether the current `crls` of one CA key revoke `serial`.
pub(crate) fn revokes(crls: &[Arc<Crl>], serial: &[u8]) -> bool {
    revoking(crls, serial, IssuerHint::has_name_of).next().is_some()
}
