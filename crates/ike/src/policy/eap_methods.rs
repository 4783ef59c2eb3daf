//! Chooses the EAP methods and the gateway's authentication method for a client whose EAP identity
//! is not known yet.

use holdfast_eap::{Offer, Routing};

use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::LocalAuth;
use crate::sa::half_open::HalfOpen;

/// The EAP methods that a client may authenticate with.
pub(crate) struct Offers<'a> {
    /// The connection whose `local_auth` decides whether the gateway authenticates to an EAP client
    /// with a certificate or a pre-shared key.
    pub(crate) connection: &'a Connection,
    pub(crate) offer: Offer,
    /// The EAP methods for a client that declines the methods offered first.
    pub(crate) other: Option<Offer>,
    pub(crate) routing: Routing,
    /// Whether EAP-TLS is the only method offered, and can therefore authenticate the gateway in
    /// place of AUTH (RFC 5998).
    pub(crate) is_tls_only: bool,
}

impl<'a> Offers<'a> {
    /// Returns the EAP methods to offer to a client with the IKE identity `identity`, or `None` if
    /// no EAP connection is at the address that it contacted and allows its algorithms. `asked` is
    /// the identity that the client requests of the gateway.
    pub(crate) fn to(
        connections: impl Iterator<Item = &'a Connection>,
        half_open: &HalfOpen,
        identity: &Identity,
        asked: Option<&Identity>,
    ) -> Option<Self> {
        let reachable: Vec<_> = connections.filter(|it| it.takes_eap(half_open)).collect();
        let offers = || reachable.iter().filter_map(|connection| connection.offer());
        let find = |wanted: &[Offer]| offers().find(|offer| wanted.contains(offer));
        let tls = find(&[Offer::Certificates]);
        let passwords = find(&[Offer::Passwords, Offer::PasswordsOrRelay]);
        let is_tls_only = offers().all(|offer| offer == Offer::Certificates);
        // Passwords come before TLS, because a client that accepts any method would begin TLS
        // without a certificate.
        let (offer, other, routing) = match (find(&[Offer::Relay]), passwords, tls) {
            (Some(_), Some(_), _) => (Offer::Passwords, tls, Routing::ServerFirst),
            (Some(_), None, Some(tls)) => (tls, None, Routing::ServerFirst),
            (Some(relay), None, None) => (relay, None, Routing::LocalFirst),
            (None, Some(passwords), _) => (passwords, tls, Routing::LocalFirst),
            (None, None, _) => (tls?, None, Routing::LocalFirst),
        };
        // The IKE identities are the only hints at the client's connection. Without a hint the
        // certificate wins, because most clients accept nothing else, and every user who has the
        // pre-shared key could pose as the gateway.
        let connection = reachable.iter().copied().min_by_key(|it| {
            let admits = it.admits(identity);
            let is_named = admits && it.remote_identity.is_some();
            let own = it.local_identity.as_ref();
            let is_asked = own.is_some() && own == asked;
            (!is_named, !is_asked, it.local_auth != LocalAuth::Certificate, !admits, own.is_some())
        })?;
        Some(Self { connection, offer, other, routing, is_tls_only })
    }
}
