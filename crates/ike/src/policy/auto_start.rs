//! Connections that the gateway initiates: starting an attempt, querying a connection's state, and
//! choosing between duplicate IKE SAs.
//!
//! The caller decides when and how often to initiate. Each call makes one attempt, with
//! retransmissions.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::IkeSpi;
use crate::context::SaContext;
use crate::policy::config::{Connection, Identity};
use crate::sa::{IkeSa, Phase};

/// The number of retransmissions after which a peer counts as unresponsive, about 15 seconds by
/// default. The peer may have restarted and lost the IKE SA.
const UNANSWERED_MAX: u32 = 5;

/// The condition under which the gateway initiates a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Start {
    /// Only on an operator's command. Normally the peer initiates.
    #[default]
    Never,
    /// When there is traffic for the connection and no SA.
    OnTraffic,
    /// Immediately, and again whenever the connection is down.
    Now,
}

impl Start {
    /// All values.
    pub const ALL: [Self; 3] = [Self::Never, Self::OnTraffic, Self::Now];

    /// Returns the name used in the configuration and in API responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::OnTraffic => "on-traffic",
            Self::Now => "now",
        }
    }
}

/// The current state of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionState {
    /// An established IKE SA of the connection whose peer is responsive, if there is one.
    pub ike: Option<IkeSpi>,
    /// Whether that IKE SA has a Child SA.
    pub has_child: bool,
    /// Whether that IKE SA has all Child SAs that the connection requires. See
    /// [`Ike::create_missing_children`](crate::Ike::create_missing_children).
    pub is_complete: bool,
    /// Whether the gateway is currently initiating an IKE SA for the connection.
    pub is_initiating: bool,
}

/// A pair of duplicate IKE SAs with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DuplicateSas {
    /// The IKE SA to keep. Both sides choose the same one if both apply this rule.
    pub keep: IkeSpi,
    /// The IKE SA to close.
    pub close: IkeSpi,
    /// The number of IKE SAs with this peer, these two included.
    pub count: usize,
}

impl SaContext<'_> {
    /// Discards a peer's unresponsive IKE SAs after it has authenticated on a new IKE SA that we
    /// initiated. The peer has evidently lost them.
    pub(crate) fn forget_unanswered(&mut self, connection: &Connection, identity: &Identity) {
        let is_lost = |sa: &IkeSa| sa.phase == Phase::Established && sa.is_unanswered();
        for spi in self.sas.spis_of_peer(identity, connection) {
            if self.sas.by_spi.get(&spi).is_some_and(|sa| is_lost(sa))
                && let Some(sa) = self.sas.by_spi.remove(&spi)
            {
                self.discard(sa);
            }
        }
    }
}

/// Returns the index key for a peer identity and a connection. The key is a hash, so collisions are
/// possible.
pub(crate) fn peer_hash(identity: &Identity, connection: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (identity, connection).hash(&mut hasher);
    hasher.finish()
}

impl IkeSa {
    /// Returns whether the outstanding request has been retransmitted at least `UNANSWERED_MAX`
    /// times.
    pub(crate) fn is_unanswered(&self) -> bool {
        self.outstanding.as_ref().is_some_and(|asked| asked.attempt >= UNANSWERED_MAX)
    }

    /// Returns whether `other` has the same peer identity and address.
    pub(crate) fn has_same_peer(&self, other: &Self) -> bool {
        self.authenticated.identity() == other.authenticated.identity()
            && self.path.remote.ip() == other.path.remote.ip()
    }
}
