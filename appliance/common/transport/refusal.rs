//! The reasons for refusing a connection, and their counters.

use crate::common::log;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};

holdfast_packet::counter_enum! {
    /// The reason why a connection from or to a member or target was refused or closed.
    pub enum Refusal {
        ForeignCertificate, "foreign_certificate", "The remote certificate was not issued by this cluster's CA.";
        CertificateNotValidNow, "certificate_not_valid_now", "The local or the remote certificate has expired or is \
            not yet valid, or a clock is wrong.";
        NoCertificate, "no_certificate", "The remote host presented no certificate.";
        OurCertificateRefused, "our_certificate_refused", "The remote host rejected this host's certificate.";
        WrongMember, "wrong_member", "The remote certificate belongs to a different member than expected, or the remote host \
            expected a different member at this host's address.";
        WrongTarget, "wrong_target", "A target agent connected, but its name is not configured or differs from its certificate, or it \
            expected a different member at this host's address.";
        RetiredMember, "retired_member", "The remote member was permanently removed from the cluster.";
        ClassicalKeyExchange, "classical_key_exchange", "The remote member runs a release without the post-quantum key exchange.";
        TlsMalformed, "tls_malformed", "The remote host did not send valid TLS 1.3.";
        GreetingMalformed, "greeting_malformed", "The remote host did not send a valid Holdfast hello message.";
        MessageTooLong, "message_too_long", "The remote host sent a message that exceeds the size limit.";
        GreetingLate, "greeting_late", "The remote host did not complete the TLS handshake and hello message in time.";
        TooManyUnauthenticated, "too_many_strangers", "Too many incoming connections are still waiting to complete the TLS handshake and hello message.";
        WrongShard, "wrong_shard", "The remote daemon or guardian belongs to another shard, so it has the wrong port for this member.";
        RevokedTarget, "revoked_target", "A target agent connected with a certificate that `holdfast cluster revoke` has barred; it needs a new key and certificate.";
        UnacceptedKey, "unaccepted_key", "The remote certificate is from a CA that `holdfast cluster revoke` has restricted, and its key is not accepted.";
        MessageMalformed, "message_malformed", "The remote member sent a malformed message about inbound sequence numbers.";
    }
}

impl Refusal {
    /// Returns the suggested fix for a refused cluster connection, or an empty string if the
    /// description is enough.
    #[must_use]
    pub const fn next_action(self) -> &'static str {
        match self {
            Self::CertificateNotValidNow => {
                "check this machine's clock, then the remote machine's clock, then the validity dates of both \
                 certificates"
            }
            Self::UnacceptedKey => {
                "if the machine is yours, run `holdfast cluster accept` with its certificate"
            }
            _ => "",
        }
    }

    /// Maps a TLS error to the reason for refusing a cluster connection.
    pub(super) fn of(error: &rustls::Error) -> Self {
        use rustls::{AlertDescription as Alert, CertificateError as Fault, Error};
        match error {
            Error::InvalidCertificate(
                Fault::NotValidForName | Fault::NotValidForNameContext { .. },
            ) => Self::WrongMember,
            Error::InvalidCertificate(
                Fault::Expired
                | Fault::ExpiredContext { .. }
                | Fault::NotValidYet
                | Fault::NotValidYetContext { .. },
            )
            | Error::AlertReceived(Alert::CertificateExpired) => Self::CertificateNotValidNow,
            Error::InvalidCertificate(Fault::ApplicationVerificationFailure) => Self::UnacceptedKey,
            Error::InvalidCertificate(_) => Self::ForeignCertificate,
            Error::NoCertificatesPresented => Self::NoCertificate,
            Error::AlertReceived(
                Alert::UnknownCA
                | Alert::CertificateRevoked
                | Alert::UnsupportedCertificate
                | Alert::BadCertificate
                | Alert::DecryptError
                | Alert::CertificateUnknown
                | Alert::CertificateRequired
                | Alert::AccessDenied,
            ) => Self::OurCertificateRefused,
            _ => Self::TlsMalformed,
        }
    }
}

/// The number of refused connections for each reason. The controller and the handshake thread both
/// count.
#[derive(Debug, Default)]
pub struct RefusalCounters {
    counts: [AtomicU64; Refusal::ALL.len()],
}

impl RefusalCounters {
    /// Counts a refused TLS connection. Returns the new count if it should be logged, which is at
    /// powers of two, so that a client that retries forever cannot fill the disk.
    pub fn add(&self, refusal: Refusal) -> Option<u64> {
        let before = self.counts.get(refusal as usize)?.fetch_add(1, Ordering::Relaxed);
        Some(before.saturating_add(1)).filter(|count| count.is_power_of_two())
    }

    /// Counts the refusal of an incoming connection, and logs it when [`Self::add`] says so.
    pub(super) fn report(&self, kind: &str, from: SocketAddr, refusal: Refusal) {
        if let Some(count) = self.add(refusal) {
            log::warn!(kind, %from, reason = refusal.name(), count, "refused a connection to the {kind} port: \
                {}", refusal.description());
        }
    }

    /// Returns the number of connections that were refused for the reason `refusal`.
    #[must_use]
    pub fn count(&self, refusal: Refusal) -> u64 {
        self.counts.get(refusal as usize).map_or(0, |count| count.load(Ordering::Relaxed))
    }

    /// Returns each reason for which a connection has been refused, with its count.
    pub fn iter(&self) -> impl Iterator<Item = (Refusal, u64)> {
        let counts = Refusal::ALL.iter().map(|refusal| (*refusal, self.count(*refusal)));
        counts.filter(|(_, count)| *count > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refused_connection_is_counted_but_only_powers_of_two_are_logged() {
        let counters = RefusalCounters::default();
        let lines: Vec<u64> =
            (0..10).filter_map(|_| counters.add(Refusal::ForeignCertificate)).collect();
        assert_eq!(lines, [1, 2, 4, 8]);
        assert_eq!(counters.count(Refusal::ForeignCertificate), 10);
        assert_eq!(counters.count(Refusal::WrongMember), 0);
    }

    #[test]
    fn tls_errors_map_to_refusal_reasons() {
        use rustls::{AlertDescription, CertificateError, Error};
        for (error, refusal) in [
            (
                Error::InvalidCertificate(CertificateError::UnknownIssuer),
                Refusal::ForeignCertificate,
            ),
            (Error::InvalidCertificate(CertificateError::NotValidForName), Refusal::WrongMember),
            (
                Error::InvalidCertificate(CertificateError::NotValidYet),
                Refusal::CertificateNotValidNow,
            ),
            (Error::InvalidCertificate(CertificateError::Expired), Refusal::CertificateNotValidNow),
            (
                Error::AlertReceived(AlertDescription::CertificateExpired),
                Refusal::CertificateNotValidNow,
            ),
            (Error::NoCertificatesPresented, Refusal::NoCertificate),
            (Error::AlertReceived(AlertDescription::UnknownCA), Refusal::OurCertificateRefused),
            (Error::AlertReceived(AlertDescription::DecodeError), Refusal::TlsMalformed),
            (Error::DecryptError, Refusal::TlsMalformed),
        ] {
            assert_eq!(Refusal::of(&error), refusal, "{error:?}");
        }
    }
}
