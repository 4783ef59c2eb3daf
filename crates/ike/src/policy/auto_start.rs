//! Connections that the gateway initiates: starting an attempt, querying a connection's state, and
//! choosing between duplicate IKE SAs.
//!
//! The caller decides when and how often to initiate. Each call makes one attempt, with
//! retransmissions.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

use holdfast_packet::Nanos;
use holdfast_packet::udp::PORT_IKE;

use crate::exchanges::initiate::Dial;
use crate::policy::config::{Connection, Identity, Unique};
use crate::sa::{IkeSa, Phase};
use crate::{Ike, IkeError, IkeSpi};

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
    /// Whether that IKE SA has all Child SAs that the connection requires. See [`Ike::complete`].
    pub is_complete: bool,
    /// Whether the gateway is currently initiating an IKE SA for the connection.
    pub is_begun: bool,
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

impl Ike {
    /// Initiates an IKE SA of a connection to the peer at `address`. Does nothing if one is already
    /// being initiated. [`Outcome::Dialled`](crate::Outcome::Dialled) or
    /// [`Outcome::NotDialled`](crate::Outcome::NotDialled) reports the result.
    ///
    /// # Errors
    /// [`IkeError::CannotBegin`] with the reason, such as an unknown connection or too many
    /// concurrent attempts.
    pub fn dial(&mut self, now: Nanos, connection: &str, address: IpAddr) -> Result<(), IkeError> {
        let known = self.config.connections.iter().find(|known| known.name == connection);
        let known = known.ok_or(IkeError::CannotBegin("the connection is not configured"))?;
        let nothing = IkeError::CannotBegin(
            "local_ts and remote_ts of the connection have no IP version in common",
        );
        let dial = Dial {
            connection: known.name.clone(),
            local: self.config.source_address_for(known, address),
            local_port: PORT_IKE,
            peer: (address, PORT_IKE).into(),
            identity: known
                .remote_id(self.record_format)
                .filter(|it| !matches!(it, Identity::Pattern(_)))
                .cloned(),
            selectors: known.coverages().into_iter().next().ok_or(nothing)?,
            replaces: None,
        };
        self.begin(now, dial)
    }

    /// Returns the current state of a connection.
    #[must_use]
    pub fn connection_state(&self, connection: &str) -> ConnectionState {
        let is_begun = self.initiations.values().any(|begun| begun.is_for(connection));
        let answering = self.established_of(connection).filter(|sa| !sa.is_unanswered());
        let Some(sa) = answering.max_by_key(|sa| sa.children.len()) else {
            return ConnectionState { is_begun, ..ConnectionState::default() };
        };
        let known = self.config.connections.iter().find(|known| known.name == connection);
        let has_all = |known: &Connection| known.coverages().iter().all(|it| sa.protects(it));
        ConnectionState {
            ike: Some(sa.local_spi),
            has_child: !sa.children.is_empty(),
            is_complete: known.is_none_or(|known| !known.per_subnet_pair || has_all(known)),
            is_begun,
        }
    }

    /// Returns two IKE SAs of a connection that have the same peer identity and address, unless the
    /// connection allows duplicates.
    ///
    /// Duplicates arise when both ends initiate at once, or when an old SA recovers while its
    /// replacement is being initiated. They also arise when the peer reauthenticates, in which case
    /// it soon closes the old SA itself.
    #[must_use]
    pub fn double(&self, connection: &str) -> Option<DuplicateSas> {
        let known = self.config.connections.iter().find(|known| known.name == connection)?;
        if known.unique == Unique::Never {
            return None;
        }
        let all: Vec<&IkeSa> = self.established_of(connection).collect();
        let (one, other) = all.iter().enumerate().find_map(|(place, one)| {
            let other = all.iter().skip(place + 1).find(|other| other.is_beside(one))?;
            Some((*one, *other))
        })?;
        // Both ends see the same Child SAs and the same SPIs.
        let rank = |sa: &IkeSa| (sa.children.is_empty(), sa.spis());
        let (keep, close) = if rank(one) < rank(other) { (one, other) } else { (other, one) };
        let count = all.iter().filter(|sa| sa.is_beside(keep)).count();
        Some(DuplicateSas { keep: keep.local_spi, close: close.local_spi, count })
    }

    /// Returns whether the peer of an IKE SA has been heard from after `since`.
    #[must_use]
    pub fn has_heard_since(&self, ike: IkeSpi, since: Nanos) -> bool {
        self.sas.get(&ike).is_some_and(|sa| sa.heard_at > since)
    }

    pub(crate) fn established_of(&self, connection: &str) -> impl Iterator<Item = &IkeSa> {
        let filed = self.by_connection.get(connection).into_iter().flatten();
        let sas = filed.filter_map(|spi| self.sas.get(spi).map(Box::as_ref));
        sas.filter(|sa| sa.phase == Phase::Established)
    }

    /// Returns all IKE SAs with this peer identity and connection.
    pub(crate) fn of_peer(&self, identity: &Identity, connection: &Connection) -> Vec<IkeSpi> {
        self.sas_of_peer(identity, connection).map(|sa| sa.local_spi).collect()
    }

    pub(crate) fn sas_of_peer(
        &self,
        identity: &Identity,
        connection: &Connection,
    ) -> impl Iterator<Item = &IkeSa> {
        let mark = peer_hash(identity, &connection.name);
        let marked = self.by_peer.range((mark, IkeSpi(0))..=(mark, IkeSpi(u64::MAX)));
        let sas = marked.filter_map(|(_, spi)| self.sas.get(spi).map(Box::as_ref));
        sas.filter(move |sa| sa.belongs_to(identity, connection))
    }

    /// Discards a peer's unresponsive IKE SAs after it has authenticated on a new IKE SA that we
    /// initiated. The peer has evidently lost them.
    pub(crate) fn forget_unanswered(
        &mut self,
        now: Nanos,
        connection: &Connection,
        identity: &Identity,
    ) {
        let is_lost = |sa: &IkeSa| sa.phase == Phase::Established && sa.is_unanswered();
        for spi in self.of_peer(identity, connection) {
            if self.sas.get(&spi).is_some_and(|sa| is_lost(sa))
                && let Some(sa) = self.sas.remove(&spi)
            {
                self.discard(now, sa);
            }
        }
    }

    /// Adds an IKE SA to the indexes by connection and by peer.
    pub(crate) fn file(&mut self, sa: &mut IkeSa) {
        if std::mem::replace(&mut sa.is_filed, true) {
            return;
        }
        let name = sa.authenticated.connection();
        match self.by_connection.get_mut(name) {
            Some(filed) => drop(filed.insert(sa.local_spi)),
            None => drop(self.by_connection.insert(name.to_owned(), [sa.local_spi].into())),
        }
        self.by_peer.insert((peer_hash(sa.authenticated.identity(), name), sa.local_spi));
    }

    /// Removes an IKE SA from the indexes by connection and by peer, because it was deleted or is
    /// about to change its connection name.
    pub(crate) fn remove_from_indexes(&mut self, sa: &mut IkeSa) {
        if !std::mem::take(&mut sa.is_filed) {
            return;
        }
        let name = sa.authenticated.connection();
        self.by_peer.remove(&(peer_hash(sa.authenticated.identity(), name), sa.local_spi));
        if let Some(filed) = self.by_connection.get_mut(name) {
            filed.remove(&sa.local_spi);
            if filed.is_empty() {
                self.by_connection.remove(name);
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

    const fn spis(&self) -> (u64, u64) {
        (self.spi_i(), self.spi_r())
    }

    /// Returns whether `other` has the same peer identity and address.
    fn is_beside(&self, other: &Self) -> bool {
        self.authenticated.identity() == other.authenticated.identity()
            && self.path.remote.ip() == other.path.remote.ip()
    }
}
