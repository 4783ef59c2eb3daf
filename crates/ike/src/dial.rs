//! Connections that we begin ourselves, because the operator wants them up: to where, what is in use, and which IKE SA
//! stays when there are two.
//!
//! When to begin, and how often, is for the caller to say: this machine makes one attempt, with repetitions.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

use holdfast_packet::Nanos;
use holdfast_packet::udp::PORT_IKE;

use crate::config::{Connection, Identity, Unique};
use crate::initiate::Dial;
use crate::sa::{IkeSa, Phase};
use crate::{Ike, IkeError, IkeSpi};

/// Repetitions of a request after which a peer that should be there counts as lost: a quarter of a minute by default.
/// It may have been restarted and know nothing of the IKE SA.
const UNANSWERED_MAX: u32 = 5;

/// When we begin a connection ourselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Start {
    /// Not unless an operator says so: the peer begins it.
    #[default]
    Never,
    /// When there is traffic for it and no SA.
    OnTraffic,
    /// At once, and again whenever it is down.
    Now,
}

impl Start {
    /// Every one.
    pub const ALL: [Self; 3] = [Self::Never, Self::OnTraffic, Self::Now];

    /// Its name in configuration and answers.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::OnTraffic => "on-traffic",
            Self::Now => "now",
        }
    }
}

/// How a connection is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConnectionState {
    /// An IKE SA of it that is in use and whose peer answers, if there is one.
    pub ike: Option<IkeSpi>,
    /// Whether that has a Child SA.
    pub has_child: bool,
    /// Whether it has all that the connection is to have: see [`Ike::complete`].
    pub is_complete: bool,
    /// Whether we are beginning one.
    pub is_begun: bool,
}

/// Two IKE SAs with one peer where one is enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Double {
    /// The one that both sides keep if they go by this rule.
    pub keep: IkeSpi,
    /// The other one.
    pub close: IkeSpi,
    /// The number of IKE SAs with this peer, these two included.
    pub count: usize,
}

impl Ike {
    /// Begins an IKE SA of a connection with its peer at `address`; changes nothing while one is being begun.
    /// [`Outcome::Dialled`](crate::Outcome::Dialled) or [`Outcome::NotDialled`](crate::Outcome::NotDialled) tells how
    /// it came out.
    ///
    /// # Errors
    /// [`IkeError::CannotBegin`] says why: no such connection, or too many at a time.
    pub fn dial(&mut self, now: Nanos, connection: &str, address: IpAddr) -> Result<(), IkeError> {
        let known = self.config.connections.iter().find(|known| known.name == connection);
        let known = known.ok_or(IkeError::CannotBegin("the connection is not configured"))?;
        let nothing = IkeError::CannotBegin(
            "local_ts and remote_ts of the connection have no IP version in common",
        );
        let dial = Dial {
            connection: known.name.clone(),
            local: self.config.own_for(known, address),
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

    /// How a connection is at the moment.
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

    /// Two IKE SAs of a connection with the same peer at the same place, if the connection is to have one. Both ends
    /// dialled at one time, or the old one works again while another was begun for it; or else the peer authenticates
    /// anew, and closes the old one itself within a moment.
    #[must_use]
    pub fn double(&self, connection: &str) -> Option<Double> {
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
        Some(Double { keep: keep.local_spi, close: close.local_spi, count })
    }

    /// Whether the peer of an IKE SA has said anything there since a moment.
    #[must_use]
    pub fn has_heard_since(&self, ike: IkeSpi, since: Nanos) -> bool {
        self.sas.get(&ike).is_some_and(|sa| sa.heard_at > since)
    }

    pub(crate) fn established_of(&self, connection: &str) -> impl Iterator<Item = &IkeSa> {
        let filed = self.by_connection.get(connection).into_iter().flatten();
        let sas = filed.filter_map(|spi| self.sas.get(spi).map(Box::as_ref));
        sas.filter(|sa| sa.phase == Phase::Established)
    }

    /// Every IKE SA of this peer and connection.
    pub(crate) fn of_peer(&self, identity: &Identity, connection: &Connection) -> Vec<IkeSpi> {
        self.sas_of_peer(identity, connection).map(|sa| sa.local_spi).collect()
    }

    pub(crate) fn sas_of_peer(
        &self,
        identity: &Identity,
        connection: &Connection,
    ) -> impl Iterator<Item = &IkeSa> {
        let mark = mark_of(identity, &connection.name);
        let marked = self.by_peer.range((mark, IkeSpi(0))..=(mark, IkeSpi(u64::MAX)));
        let sas = marked.filter_map(|(_, spi)| self.sas.get(spi).map(Box::as_ref));
        sas.filter(move |sa| sa.belongs_to(identity, connection))
    }

    /// A peer has proved itself on a new IKE SA of ours: others on which it does not answer it has forgotten.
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

    /// Notes an IKE SA under the name of its connection.
    pub(crate) fn file(&mut self, sa: &mut IkeSa) {
        if std::mem::replace(&mut sa.is_filed, true) {
            return;
        }
        let name = sa.authenticated.connection();
        match self.by_connection.get_mut(name) {
            Some(filed) => drop(filed.insert(sa.local_spi)),
            None => drop(self.by_connection.insert(name.to_owned(), [sa.local_spi].into())),
        }
        self.by_peer.insert((mark_of(sa.authenticated.identity(), name), sa.local_spi));
    }

    /// Takes it out again, because it is gone or about to get another name.
    pub(crate) fn unfile(&mut self, sa: &mut IkeSa) {
        if !std::mem::take(&mut sa.is_filed) {
            return;
        }
        let name = sa.authenticated.connection();
        self.by_peer.remove(&(mark_of(sa.authenticated.identity(), name), sa.local_spi));
        if let Some(filed) = self.by_connection.get_mut(name) {
            filed.remove(&sa.local_spi);
            if filed.is_empty() {
                self.by_connection.remove(name);
            }
        }
    }
}

/// What a peer of a connection is found by: others have the same by chance alone.
pub(crate) fn mark_of(identity: &Identity, connection: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (identity, connection).hash(&mut hasher);
    hasher.finish()
}

impl IkeSa {
    /// Whether the peer leaves a request unanswered that was repeated again and again.
    pub(crate) fn is_unanswered(&self) -> bool {
        self.outstanding.as_ref().is_some_and(|asked| asked.attempt >= UNANSWERED_MAX)
    }

    const fn spis(&self) -> (u64, u64) {
        (self.spi_i(), self.spi_r())
    }

    /// Whether another one has the same peer at the same address.
    fn is_beside(&self, other: &Self) -> bool {
        self.authenticated.identity() == other.authenticated.identity()
            && self.path.remote.ip() == other.path.remote.ip()
    }
}
