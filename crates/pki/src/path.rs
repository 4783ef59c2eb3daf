//! Orders a peer's certificates into a few candidate paths before any signature is checked.
//!
//! webpki tries every order of the certificates whose names fit, so seven certificates with one
//! name cost it thousands of attempts. It is therefore given one candidate path at a time, in which
//! no name occurs more than twice.

use crate::certificate::Certificate;

/// The number of candidate certificate paths that are verified. Cross-signed and re-keyed CAs
/// produce two or three.
pub(crate) const PATHS_MAX: usize = 4;
/// The maximum number of partial certificate paths that path building considers. Each costs a few
/// comparisons of names.
const STEPS_MAX: usize = 64;
/// The maximum number of certificates with the same subject in one certificate path. A CA that
/// changed its key has one certificate for its old key and one for its new key.
const SAME_SUBJECT_MAX: usize = 2;
/// The penalty, in the ranking of candidate certificate paths, for an issuer that is not currently
/// valid. It exceeds the mismatch penalties of the longest path, because a path with such an issuer
/// is useful only for reporting the right error.
const NOT_VALID: usize = 16;

/// Returns the sequences of intermediate certificates that lead by name from `leaf` to one of
/// `anchors`. Paths that are valid at `unix_s` come first, then those whose key identifiers match,
/// and then shorter paths. A mismatch does not exclude a path, because the identifier of a key can
/// change when its CA's certificate is reissued.
pub(crate) fn candidates<'a>(
    unix_s: u64,
    leaf: &'a Certificate,
    others: &'a [Certificate],
    anchors: &[&Certificate],
) -> Vec<Vec<&'a Certificate>> {
    let mut partial: Vec<(usize, Vec<&Certificate>)> = vec![(0, Vec::new())];
    let mut complete = Vec::new();
    for _ in 0..STEPS_MAX {
        let best = partial.iter().enumerate().min_by_key(|(_, (wrong, path))| (*wrong, path.len()));
        let Some((index, _)) = best else { break };
        let (mismatches, path) = partial.remove(index);
        let last = path.last().copied().unwrap_or(leaf);
        if let Some(mismatch) = anchors.iter().filter_map(|anchor| link(unix_s, last, anchor)).min()
        {
            complete.push((mismatches + mismatch, path.clone()));
        }
        for issuer in others.iter().filter(|issuer| may_extend(&path, issuer)) {
            if let Some(mismatch) = link(unix_s, last, issuer) {
                partial.push((mismatches + mismatch, [&path[..], &[issuer]].concat()));
            }
        }
    }
    complete.sort_by_key(|(mismatches, path)| (*mismatches, path.len()));
    complete.into_iter().take(PATHS_MAX).map(|(_, path)| path).collect()
}

/// Rates `issuer` as the next certificate of a path. Returns `None` if it has the wrong name.
/// Otherwise returns a penalty: 1 if its key identifier is not the expected one, plus [`NOT_VALID`]
/// if it has expired or is not valid yet.
fn link(unix_s: u64, certificate: &Certificate, issuer: &Certificate) -> Option<usize> {
    let identifiers = certificate.issuer_key_id.as_ref().zip(issuer.key_id.as_ref());
    let differs = identifiers.is_some_and(|(expected, actual)| expected != actual);
    let is_valid = (issuer.validity.0..=issuer.validity.1).contains(&unix_s);
    let penalty = usize::from(differs) + if is_valid { 0 } else { NOT_VALID };
    (certificate.issuer == issuer.subject).then_some(penalty)
}

/// Returns whether `issuer` can be added to a certificate path without a loop (RFC 4158 section
/// 5.2) and without repeating a name too often.
fn may_extend(path: &[&Certificate], issuer: &Certificate) -> bool {
    let namesakes = || path.iter().filter(|known| known.subject == issuer.subject);
    namesakes().count() < SAME_SUBJECT_MAX && namesakes().all(|known| known.key != issuer.key)
}
