//! Keeps the sessions of CAs and PPKs that were withdrawn with `--keep-connected`.
//!
//! The replicated log lists those credentials for each connection. Only the review of an existing SA
//! is given its connection's list, so a kept credential never admits a login or opens another
//! connection.

use holdfast_crypto::SecretBytes;

use super::evidence::{Authenticated, Evidence};
use super::ppk::fingerprint;
use super::rules::Rules;
use crate::policy::config::Connection;
use crate::policy::credentials::RemoteAuth;

/// The hash of a CA's key, or the result of [`ppk_credential`].
pub type CredentialId = holdfast_pki::KeyHash;

/// Returns the ID of a PPK, or for `None` the ID that stands for a login without a PPK.
#[must_use]
pub fn ppk_credential(key: Option<&[u8]>) -> CredentialId {
    id_of(key.map(fingerprint).as_ref())
}

fn id_of(ppk_fingerprint: Option<&SecretBytes>) -> CredentialId {
    ppk_fingerprint.and_then(|it| it.as_bytes().first_chunk()).copied().unwrap_or_default()
}

impl Rules<'_> {
    /// Returns whether a peer's own `connection` keeps a CA of the peer's certificate. A CRL still
    /// revokes the certificate.
    pub(super) fn keeps_ca(&self, evidence: &Evidence, connection: &Connection) -> bool {
        match (evidence, &connection.remote_auth) {
            (Evidence::Certificate(path), RemoteAuth::Certificate(trust))
            | (Evidence::Tls(Some(path)), RemoteAuth::EapTls(trust)) => {
                path.issuers().any(|key| self.kept.contains(key)) && !trust.revokes(path)
            }
            _ => false,
        }
    }

    /// Returns whether `connection` requires a PPK that the peer has not proved, and does not keep the
    /// peer's session.
    pub(super) fn misses_ppk(&self, proof: &Authenticated, connection: &Connection) -> bool {
        let is_kept = connection.name == proof.connection
            && self.kept.contains(&id_of(proof.ppk_fingerprint.as_ref()));
        !is_kept && proof.lacks_ppk_of(connection)
    }
}
