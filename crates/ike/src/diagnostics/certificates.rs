//! Compares a refused certificate with the gateway's CAs and its clock.

use std::collections::BTreeSet;

use holdfast_pki::{DistinguishedName, format_time, summarize_certificates};

use super::mismatch::COMPARED_MAX;
use crate::Refusal;
use crate::codec::Payloads;
use crate::context::Settings;
use crate::policy::config::Connection;
use crate::policy::credentials::RemoteAuth;

impl Settings {
    /// Describes the certificate in an IKE_AUTH message, and what the connections `meant` require.
    /// Returns `None` unless the certificate is the reason for the refusal.
    pub(super) fn compare_certificate(
        &self,
        reason: Refusal,
        message: &Payloads<'_>,
        meant: &[&Connection],
    ) -> Option<(String, String)> {
        let accepted = self.acceptable_certificate(reason, meant)?;
        Some((summarize_certificates(&message.certificates, self.clock.1)?, accepted))
    }

    /// Describes what the connections `meant` require, if `reason` is a fault of a certificate.
    pub(super) fn acceptable_certificate(
        &self,
        reason: Refusal,
        meant: &[&Connection],
    ) -> Option<String> {
        let condition = reason.acceptable();
        match reason {
            Refusal::CertificateUntrusted => Some(format!("{condition}; it trusts {}", cas(meant))),
            Refusal::CertificateExpired | Refusal::CertificateNotYetValid => {
                Some(format!("{condition} ({})", format_time(self.clock.1)))
            }
            Refusal::CertificateRevoked
            | Refusal::RevocationUnknown
            | Refusal::CertificateUsage
            | Refusal::CertificateIdentity
            | Refusal::CertificateUnusable => Some(condition.to_owned()),
            _ => None,
        }
    }
}

/// Lists the subjects of the first CAs that the connections trust.
fn cas(connections: &[&Connection]) -> String {
    let mut subjects = BTreeSet::new();
    for connection in connections.iter().take(COMPARED_MAX) {
        if let RemoteAuth::Certificate(trust) | RemoteAuth::EapTls(trust) = &connection.remote_auth
        {
            subjects.extend(trust.subjects().take(COMPARED_MAX + 1));
        }
    }

    let shown =
        subjects.iter().take(COMPARED_MAX).filter_map(|der| DistinguishedName::from_der(der));
    let mut names: Vec<_> = shown.map(|name| format!("\"{name}\"")).collect();
    names.extend((subjects.len() > COMPARED_MAX).then(|| "others".to_owned()));
    if names.is_empty() { "no CA".to_owned() } else { names.join(" and ") }
}
