//! Compares a refused IKE_AUTH request with the connection that its sender probably meant.
//!
//! The connections that a login tries are a poor guide: a site with a mistyped identity matches only
//! the remote access connection, which accepts any identity. The guess here affects only the report.

use std::net::{IpAddr, SocketAddr};

use holdfast_pki::METHOD_SHARED_KEY;

use super::refused::{NegotiationPhase, RefusedPeer, accepted_suites, names, names_ppk, shortened};
use crate::Refusal;
use crate::codec::{Payloads, parse_selectors};
use crate::context::Settings;
use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::RemoteAuth;
use crate::sa::half_open::HalfOpen;

/// The maximum number of connections whose values one report shows.
pub(super) const COMPARED_MAX: usize = 4;

/// The kind of authentication that an IKE_AUTH message shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Key,
    Certificate,
    Eap,
}

impl Method {
    pub(super) fn used_in(message: &Payloads<'_>) -> Self {
        match message.auth() {
            Ok(Some((METHOD_SHARED_KEY, _))) => Self::Key,
            Ok(Some(_)) => Self::Certificate,
            _ => Self::Eap,
        }
    }

    fn required_by(connection: &Connection) -> Self {
        match connection.remote_auth {
            RemoteAuth::Psk => Self::Key,
            RemoteAuth::Certificate(_) => Self::Certificate,
            RemoteAuth::Eap(_) | RemoteAuth::EapTls(_) => Self::Eap,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Key => "a pre-shared key",
            Self::Certificate => "a certificate",
            Self::Eap => "EAP",
        }
    }

    /// Describes a login with this method.
    pub(super) fn describe(self, identity: &Identity) -> String {
        format!("the identity {} with {}", identity.with_type(), self.name())
    }
}

impl Identity {
    /// Formats the identity with its type, because identities of different types can look the same.
    pub(super) fn with_type(&self) -> String {
        let kind = match self {
            Self::Ipv4(_) => "IPv4 address",
            Self::Ipv6(_) => "IPv6 address",
            Self::Fqdn(_) => "FQDN",
            Self::Email(_) => "e-mail address",
            Self::Distinguished(_) => "DN",
            Self::KeyId(_) => "key ID",
            Self::Other(..) => "unsupported type",
            Self::Pattern(_) => "pattern",
        };
        format!("{self} ({kind})")
    }

    /// Returns the identities of all types that have this identity's text.
    fn lookalikes(&self) -> [Self; 4] {
        let text = match self {
            Self::KeyId(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            other => other.to_string(),
        };
        let Ok(guessed) = text.parse();
        [guessed, Self::Fqdn(text.clone()), Self::Email(text.clone()), Self::KeyId(text.into())]
    }
}

impl Connection {
    /// Describes the identity and the method that the connection requires of its peers.
    pub(super) fn describe_login(&self) -> String {
        let method = Method::required_by(self);
        match &self.remote_identity {
            Some(identity) => method.describe(identity),
            None => method.name().to_owned(),
        }
    }

    fn has_exact_identity(&self) -> bool {
        !matches!(self.remote_identity, None | Some(Identity::Pattern(_)))
    }
}

impl Settings {
    /// Returns the connections that a request singles out, by the best clue that finds any: the
    /// identity, its text, the sender's address, or the sender's subnet.
    fn singled_out(
        &self,
        sender: IpAddr,
        identity: &Identity,
        request: &Payloads<'_>,
    ) -> Option<Vec<&Connection>> {
        let exactly = |identity: &Identity| {
            let found: Vec<_> = self.with_remote_id(identity).take(COMPARED_MAX).collect();
            (!found.is_empty()).then_some(found)
        };
        let by_text = || identity.lookalikes().iter().find_map(exactly);

        // A user in a partner's office has the partner's address, but usually another method.
        let has_method = |it: &&Connection| Method::required_by(it) == Method::used_in(request);
        let by_address = || {
            let found: Vec<_> = self.naming(sender).take(COMPARED_MAX).filter(has_method).collect();
            (!found.is_empty()).then_some(found)
        };
        let by_subnet = || {
            // The first selector may describe only the packet that triggered the request.
            let subnet = parse_selectors(request.selectors().ok()?.0).ok()?.pop()?;
            Some(vec![self.only_one_with(&subnet.addresses).filter(has_method)?])
        };

        exactly(identity).or_else(by_text).or_else(by_address).or_else(by_subnet)
    }

    /// Returns the connections with which to compare a request, and the reason from their view.
    fn probably_meant(
        &self,
        sender: IpAddr,
        identity: &Identity,
        request: &Payloads<'_>,
        reason: Refusal,
    ) -> (Vec<&Connection>, Refusal) {
        let (tried, other_methods): (Vec<_>, Vec<_>) = (self.admitting(identity).into_iter())
            .partition(|it| Method::required_by(it) == Method::used_in(request));
        let Some(singled) = self.singled_out(sender, identity, request) else {
            return (if tried.is_empty() { other_methods } else { tried }, reason);
        };

        let is_admitted = singled.iter().any(|it| it.admits(identity));
        match reason {
            _ if is_admitted => (singled, reason),
            Refusal::UnknownIdentity | Refusal::AuthenticationMethod if tried.is_empty() => {
                (singled, Refusal::UnknownIdentity)
            }
            // Either the identity is wrong for one connection, or the proof is wrong for the other.
            Refusal::AuthenticationFailed | Refusal::CertificateUntrusted => {
                ([singled, tried].concat(), reason)
            }
            _ => (if tried.is_empty() { singled } else { tried }, reason),
        }
    }
}

impl HalfOpen {
    /// Returns the report for a peer whose first IKE_AUTH request is refused.
    pub(super) fn refused_auth(
        &self,
        settings: &Settings,
        peer: SocketAddr,
        reason: Refusal,
        request: Option<&Payloads<'_>>,
    ) -> RefusedPeer {
        let Some((request, identity)) = request.and_then(|it| Some((it, it.claimed_identity()?)))
        else {
            return settings.nameless_refusal(peer, reason, "", reason.acceptable());
        };

        let (meant, reason) = settings.probably_meant(peer.ip(), &identity, request, reason);
        let (offered, mut accepted) = settings
            .compare_certificate(reason, request, &meant)
            .unwrap_or_else(|| self.compare(reason, &identity, request, &meant));
        if reason != Refusal::UnknownIdentity
            && let Some(other) = meant.first().filter(|it| !it.admits(&identity))
        {
            accepted += &format!("; {} requires {}", other.name, other.describe_login());
        }

        RefusedPeer {
            peer,
            phase: NegotiationPhase::Ike,
            identity: Some(identity),
            connection: names(meant),
            reason,
            offered: shortened(offered),
            accepted: shortened(accepted),
        }
    }

    /// Returns the values of the request, and those of the connections `meant`.
    fn compare(
        &self,
        reason: Refusal,
        identity: &Identity,
        request: &Payloads<'_>,
        meant: &[&Connection],
    ) -> (String, String) {
        let method = Method::used_in(request);
        let login = method.describe(identity);

        let (offered, accepted) = match reason {
            Refusal::UnknownIdentity | Refusal::AuthenticationMethod => {
                return (login, self.accepted_logins(method, meant));
            }
            Refusal::SuiteForbidden => return (self.suite.to_string(), accepted_suites(meant)),
            Refusal::AuthenticationFailed if names_ppk(request) => (
                "a wrong PPK, pre-shared key or signature",
                "the PPK and the credentials of the connection",
            ),
            Refusal::AuthenticationFailed if method == Method::Key => {
                ("a wrong pre-shared key", "the pre-shared key of the connection")
            }
            Refusal::AuthenticationFailed => (
                "a signature that does not match the peer's certificate",
                "a signature made with the private key of that certificate",
            ),
            Refusal::NatForbidden => (
                "a NO_NATS_ALLOWED notification (which forbids NAT), although there is a NAT on the path",
                "a peer that allows NAT traversal",
            ),
            Refusal::CertificateMissing => {
                ("a signature without a certificate", reason.acceptable())
            }
            _ => (&*login, reason.acceptable()),
        };
        (offered.to_owned(), accepted.to_owned())
    }

    fn accepted_logins(&self, method: Method, meant: &[&Connection]) -> String {
        let mut logins = Vec::new();
        for connection in meant.iter().take(COMPARED_MAX) {
            let mut login = connection.describe_login();
            if let Some(common) = connection.common.filter(|it| *it != self.own) {
                login += &format!(" at {common}, not at {} (see common)", self.own);
            } else if (method, Method::required_by(connection)) == (Method::Certificate, method) {
                login += " and a supported signature algorithm";
            }
            if !logins.contains(&login) {
                logins.push(login);
            }
        }

        if !meant.iter().any(|it| it.has_exact_identity() || Method::required_by(it) == method) {
            logins.push(format!("the remote_id of a connection that uses {}", method.name()));
        }
        logins.join(", or ")
    }
}
