//! Connections that the gateway initiates: when to start them, their state, and duplicate or
//! unresponsive IKE SAs.
//!
//! The caller decides when and how often to initiate. Each call makes one attempt, with
//! retransmissions.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;

use crate::context::SaContext;
use crate::policy::config::{Connection, Identity};
use crate::sa::{IkeSa, Phase};
use crate::{EndReason, IkeSpi, SubnetPair};

/// The number of retransmissions after which a peer counts as unresponsive, about 15 seconds by
/// default. The peer may have restarted and lost the IKE SA.
pub(crate) const UNANSWERED_MAX: u32 = 5;

/// The condition under which the gateway initiates a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Start {
    /// The gateway initiates the connection only on an operator's command. Normally the peer
    /// initiates.
    #[default]
    Never,
    /// The gateway initiates the connection when there is traffic for it and no SA.
    OnTraffic,
    /// The gateway initiates the connection immediately, and again whenever it is down.
    Now,
}

impl Start {
    /// All conditions under which the gateway can initiate a connection.
    pub const ALL: [Self; 3] = [Self::Never, Self::OnTraffic, Self::Now];

    /// Returns the keyword for when a connection is initiated, as used in the configuration and in
    /// API responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::OnTraffic => "on-traffic",
            Self::Now => "now",
        }
    }
}

/// The SAs of a configured connection, compared with the traffic that it should carry. Only IKE SAs
/// whose peer is responsive count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionState {
    /// The established IKE SA with the most Child SAs, if there is one.
    pub ike: Option<IkeSpi>,
    /// The address and port of the peer of `ike`.
    pub peer: Option<SocketAddr>,
    /// Whether the connection has a Child SA.
    pub has_child: bool,
    /// The subnet pairs that no Child SA carries, in the order of the configuration. It is empty
    /// without an IKE SA. See [`Ike::request_pairs`](crate::Ike::request_pairs).
    pub missing: Vec<SubnetPair>,
    /// The subnet pairs of which no Child SA carries more than a part. The peer may have no more
    /// addresses (RFC 7296 section 2.9), or may only have requested the part that it needed.
    pub partial: Vec<SubnetPair>,
    /// The number of Child SAs with different traffic selectors, or 0 if no pair is partial.
    pub parts: usize,
    /// Whether the gateway is requesting new Child SAs for the connection.
    pub is_requesting: bool,
    /// Whether the gateway is currently initiating an IKE SA for the connection.
    pub is_initiating: bool,
}

/// A pair of duplicate IKE SAs with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DuplicateSas {
    /// The IKE SA to keep out of two duplicates with one peer.
    pub keep: IkeSpi,
    /// The IKE SA to close out of two duplicates with one peer.
    pub close: IkeSpi,
    /// The total number of IKE SAs with a peer that has duplicate IKE SAs.
    pub count: usize,
    /// Whether a peer with the same rule may choose the other way, because it has seen the logins at
    /// other times.
    pub is_disputable: bool,
}

impl SaContext<'_> {
    /// Discards a peer's unresponsive IKE SAs after it has authenticated on a new IKE SA that we
    /// initiated. The peer has evidently lost them.
    pub(crate) fn forget_unanswered(&mut self, connection: &Connection, identity: &Identity) {
        let is_lost = |sa: &IkeSa| {
            sa.phase == Phase::Established && (sa.is_unanswered() || sa.is_unresponsive())
        };
        for spi in self.sas.spis_of_peer(identity, connection) {
            if self.sas.by_spi.get(&spi).is_some_and(|sa| is_lost(sa))
                && let Some(mut sa) = self.sas.by_spi.remove(&spi)
            {
                sa.note_end(EndReason::Replaced);
                self.discard(sa);
            }
        }
    }
}

/// Returns the key under which IKE SAs are indexed for a peer identity and a connection. The key is
/// a hash, so collisions are possible.
pub(crate) fn peer_hash(identity: &Identity, connection: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (identity, connection).hash(&mut hasher);
    hasher.finish()
}

impl IkeSa {
    /// Returns whether the outstanding IKE request has been retransmitted at least `UNANSWERED_MAX`
    /// times.
    pub(crate) fn is_unanswered(&self) -> bool {
        self.outstanding.as_ref().is_some_and(|asked| asked.attempt >= UNANSWERED_MAX)
    }

    /// Returns whether closing the IKE SA `other` would leave all of its traffic with a Child SA.
    /// Networks that the connection has lost have no traffic.
    pub(crate) fn makes_redundant(&self, other: &Self, connection: &Connection) -> bool {
        other.usable_children().map(|child| &child.parameters.selectors).all(|selectors| {
            self.carries(selectors)
                || connection.configured_part(selectors).is_some_and(|it| self.carries(&it))
        })
    }
}
