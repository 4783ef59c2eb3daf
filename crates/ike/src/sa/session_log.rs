//! The facts about an IKE SA that the VPN session log records.
//!
//! The caller keeps the log. This module reports the peer of an IKE SA whenever the SA's record is
//! written, so the log needs nothing in that record and works for SAs of older releases too.

use std::net::SocketAddr;

use holdfast_ipsec::AddressRange;

use crate::context::Settings;
use crate::sa::{IkeSa, Phase};
use crate::{Identity, IkeSpi};

/// The reason why a peer's VPN session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// The peer deleted its IKE SA.
    PeerClosed,
    /// The peer did not answer a dead peer detection (DPD) check or another IKE request.
    PeerUnresponsive,
    /// The peer did not accept the gateway's authentication.
    PeerRejectedGateway,
    /// A new IKE SA with the same peer replaced this IKE SA, other than by a rekey.
    Replaced,
    /// An operator closed the IKE SA.
    Operator,
    /// The configuration or a CRL no longer admits the peer.
    AccessRevoked,
    /// The peer's certificate expired, and its connection has `disconnect_at_expiry`.
    CertificateExpired,
    /// A RADIUS server sent a Disconnect-Request.
    RadiusDisconnect,
    /// The Session-Timeout from the RADIUS server has passed.
    SessionTimeout,
    /// The peer had no traffic for the Idle-Timeout from the RADIUS server.
    IdleTimeout,
    /// The IKE SA or its last Child SA was not rekeyed when its lifetime, a failover or a
    /// revocation required it.
    NotRekeyed,
    /// One side found an IKE message of the other side invalid.
    ProtocolError,
    /// The gateway deleted the IKE SA for another reason, or for a reason that was lost in a
    /// failover.
    GatewayClosed,
}

impl EndReason {
    /// Returns the name under which the reason appears in the VPN session log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::PeerClosed => "peer_closed",
            Self::PeerUnresponsive => "peer_unresponsive",
            Self::PeerRejectedGateway => "peer_rejected_gateway",
            Self::Replaced => "replaced",
            Self::Operator => "operator",
            Self::AccessRevoked => "access_revoked",
            Self::CertificateExpired => "certificate_expired",
            Self::RadiusDisconnect => "radius_disconnect",
            Self::SessionTimeout => "session_timeout",
            Self::IdleTimeout => "idle_timeout",
            Self::NotRekeyed => "not_rekeyed",
            Self::ProtocolError => "protocol_error",
            Self::GatewayClosed => "gateway_closed",
        }
    }
}

/// A fact about an IKE SA for the VPN session log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionFact {
    /// The IKE SA has a tunnel to this peer. The same fact may be reported many times.
    Peer {
        /// The peer's authenticated IKE identity or EAP user name.
        identity: String,
        /// Whether the identity is only an outer EAP identity, which any user could have given.
        is_unproven: bool,
        /// The name of the authentication method, or empty if an early release did not record it.
        authentication: &'static str,
        /// Whether the peer's pre-shared key admits other identities too.
        has_shared_key: bool,
        /// The name of the configured IKE connection that the peer uses.
        connection: String,
        /// The address and UDP port from which the peer's IKE messages arrive.
        outer: SocketAddr,
        /// The peer's addresses inside the tunnel, sorted, after any prefix mapping.
        inner: Vec<AddressRange>,
    },
    /// A rekey has replaced the IKE SA with the IKE SA that has this local SPI.
    Rekeyed(IkeSpi),
    /// The IKE SA will carry no more traffic. The first reported reason counts.
    Ended(EndReason),
}

impl IkeSa {
    /// Notes why this IKE SA's VPN session is ending, unless it is already ending.
    pub(crate) fn note_end(&mut self, reason: EndReason) {
        if self.phase != Phase::Closing {
            self.end_reason.get_or_insert(reason);
        }
    }

    /// Starts closing this IKE SA for the same reason as the IKE SA `old` that it has replaced.
    pub(crate) fn close_like(&mut self, old: &Self) {
        self.end_reason = old.end_reason;
        self.start_closing();
    }

    /// Returns the fact that this IKE SA's VPN session has ended, with the reason.
    pub(super) fn session_end(&self) -> SessionFact {
        SessionFact::Ended(self.end_reason.unwrap_or(EndReason::GatewayClosed))
    }

    /// Returns the current state of this IKE SA for the VPN session log. An IKE SA without Child
    /// SAs starts no session, because it may be the redundant result of a simultaneous rekey.
    pub(crate) fn session_fact(&self, settings: &Settings) -> Option<SessionFact> {
        if self.is_cut_off() {
            return Some(self.session_end());
        }
        if self.phase != Phase::Established || self.children.is_empty() {
            return None;
        }
        let selectors = self.children.values().flat_map(|it| &it.parameters.selectors.remote);
        let leased = self.lease.iter().copied().map(AddressRange::only);
        let mut inner: Vec<_> = selectors.map(|it| it.addresses).chain(leased).collect();
        let connection = settings.connection_of(self);
        if let Some(connection) = &connection {
            inner = connection.mapped_ranges(inner);
        }
        inner.sort_unstable_by_key(|range| (range.first(), range.span()));
        inner.dedup();
        Some(SessionFact::Peer {
            identity: match self.authenticated.identity() {
                // Lossy decoding would give different binary key IDs the same name.
                id @ Identity::KeyId(bytes) if str::from_utf8(bytes).is_err() => id.to_string(),
                _ => self.authenticated.account_name(),
            },
            is_unproven: self.authenticated.is_name_unproven(),
            authentication: self.authenticated.login.as_ref().map_or("", |it| it.evidence.name()),
            has_shared_key: connection.is_some_and(|it| settings.shares_key(&it)),
            connection: self.authenticated.connection().to_owned(),
            outer: self.path.remote,
            inner,
        })
    }
}
