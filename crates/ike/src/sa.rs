//! What is known about one established IKE SA.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use holdfast_crypto::{Group, Kem, PrivateKey};
use holdfast_ipsec::{ChildSaParameters, Encapsulation, Spi};
use holdfast_packet::Nanos;

use crate::account::Account;
use crate::algorithm::{ChildSuite, IkeSuite};
use crate::auth::Authenticated;
use crate::behind::Footing;
use crate::codec::{ExchangeType, Header};
use crate::config::{Connection, Identity};
use crate::follow_up::{Awaited, FollowUp};
use crate::follow_up_child::ChildFollowUp;
use crate::fragment::Reassembly;
use crate::keys::IkeKeys;
use crate::nat::Nat;
use crate::pairs::Opening;
use crate::probe::Probe;
use crate::protect::DirectionKeys;
use crate::ready::KEEPALIVE;
use crate::sync::{MessageIdSync, SyncSupport};
use crate::{Datagram, IkeSpi};

/// Milliseconds that those who see a peer's ESP have to say whether there is any.
const LOOK_MS: u64 = 250;
/// Child SAs one IKE SA may have, replaced ones included: most peers use one or two, some one for each pair of
/// subnets, and eleven subnets on either side are many.
pub(crate) const CHILDREN_MAX: usize = 128;
/// Traffic selectors of all of them, so that the record of an IKE SA stays within its bound.
const SELECTORS_MAX: usize = 4_096;

/// How datagrams get to the peer and back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Path {
    /// Our address, where it is not the first common one of its version of IP.
    pub(crate) local: Option<IpAddr>,
    /// Our UDP port.
    pub(crate) local_port: u16,
    /// The peer's address and port as seen from here.
    pub(crate) remote: SocketAddr,
}

impl Path {
    /// Where a datagram came from.
    pub(crate) const fn of(datagram: &Datagram) -> Self {
        Self { local: datagram.local, local_port: datagram.local_port, remote: datagram.remote }
    }

    /// Datagrams that carry `messages` this way.
    pub(crate) fn carry(self, messages: &[Vec<u8>]) -> impl Iterator<Item = Datagram> + '_ {
        messages.iter().map(move |payload| Datagram {
            local: self.local,
            local_port: self.local_port,
            remote: self.remote,
            payload: payload.clone(),
        })
    }

    /// Keeps the mapping of a NAT in front of us alive.
    pub(crate) fn keepalive(self) -> Datagram {
        let Self { local, local_port, remote } = self;
        Datagram { local, local_port, remote, payload: vec![KEEPALIVE] }
    }

    /// How ESP travels this way (RFC 7296 section 2.23), from `local_port` of ours if in UDP. A peer that speaks IKE to
    /// another port takes none in UDP, whatever its hashes say: OpenIKED's first message has the hash of no address.
    pub(crate) const fn encapsulation(self, nat: Nat, local_port: u16) -> Encapsulation {
        if nat.any() && self.local_port == local_port {
            Encapsulation::Udp { local_port, remote_port: self.remote.port() }
        } else {
            Encapsulation::Esp
        }
    }
}

/// Where an IKE SA is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// In use.
    Established,
    /// Rekeyed: the Child SAs belong to another IKE SA, this one waits to be deleted by the side that
    /// rekeyed it.
    Replaced,
    /// We are deleting it.
    Closing,
}

/// Where a Child SA is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChildPhase {
    /// In use.
    Installed,
    /// The peer has rekeyed it and will delete it; packets under way still arrive on it.
    Replaced,
    /// Superfluous, and ours to delete.
    Closing,
}

/// One Child SA.
#[derive(Clone, Debug)]
pub(crate) struct Child {
    pub(crate) parameters: ChildSaParameters,
    /// Group of the Diffie-Hellman exchange its keys come from, if it had one of its own.
    pub(crate) group: Option<Group>,
    /// The key exchange behind that, if there was one.
    pub(crate) additional: Option<Kem>,
    pub(crate) phase: ChildPhase,
    /// The Child SA in whose place the peer made it, which stays until the peer deletes it. Not part of
    /// the record: see [`Ike::note_replacement`](crate::Ike::note_replacement).
    pub(crate) replaces: Option<Spi>,
    /// Times the peer has wanted another group since we began to rekey it. Not part of the record either.
    pub(crate) detours: u8,
    /// The peer says that it has no such SA: a new one is asked for, not one in its place. Not part of the
    /// record: a successor is told the same.
    pub(crate) unknown_to_peer: bool,
    /// When its life ends, of one that is kept for longer because its peer may not know what it was replaced
    /// by. Not part of the record.
    pub(crate) life_ends_at: Option<Nanos>,
    /// When we rekey it.
    pub(crate) rekey_at: Option<Nanos>,
    /// When it must not be used any more.
    pub(crate) expire_at: Option<Nanos>,
}

impl Child {
    /// One in use, which takes the place of none; with the moments it is rekeyed and expires.
    pub(crate) const fn new(
        parameters: ChildSaParameters,
        (group, additional): (Option<Group>, Option<Kem>),
        (rekey_at, expire_at): (Option<Nanos>, Option<Nanos>),
    ) -> Self {
        Self {
            parameters,
            group,
            additional,
            phase: ChildPhase::Installed,
            replaces: None,
            detours: 0,
            unknown_to_peer: false,
            life_ends_at: None,
            rekey_at,
            expire_at,
        }
    }
}

/// Something to be asked of the peer when the window is free, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    CloseIke,
    /// RFC 6311, with the delta asked for.
    Synchronise(u64),
    CloseChild(Spi),
    RekeyChild(Spi),
    RekeyIke,
    /// One more, by its place among those that the connection is to have.
    OpenChild(u16),
    Disown(Stray),
    Liveness,
}

/// An SPI that the peer still sends to and that names nothing here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stray {
    /// A Child SA had it that is gone.
    Deleted(Spi),
    /// Nobody here knows it.
    Unknown(Spi),
}

/// The peer's rekey of the SA that we are rekeying too (RFC 7296 sections 2.8.1 and 2.8.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Collision<T> {
    /// The SA the peer's exchange made.
    pub(crate) made: T,
    /// The lower nonce of that exchange.
    pub(crate) lowest: Vec<u8>,
}

/// What the outstanding request asks for, and what is needed to understand the answer.
#[derive(Debug)]
pub(crate) enum Pending {
    Liveness,
    /// The place of a peer that may be ahead of our record; never recorded.
    Search,
    /// Message IDs, and by a delta as it is written the peer's numbers (RFC 6311 section 5.1).
    Synchronise {
        sync: MessageIdSync,
        delta: Option<Vec<u8>>,
    },
    /// The peer's numbers alone.
    CounterSync,
    CloseIke,
    CloseChildren(Vec<Spi>),
    RekeyChild {
        old: Spi,
        inbound: Spi,
        nonce: Vec<u8>,
        suite: ChildSuite,
        private: Option<PrivateKey>,
        collision: Option<Collision<Spi>>,
    },
    RekeyIke {
        spi: IkeSpi,
        nonce: Vec<u8>,
        suite: IkeSuite,
        private: PrivateKey,
        collision: Option<Collision<IkeSpi>>,
    },
    /// The additional key exchange of such a rekey.
    FollowUp(Box<FollowUp>),
    /// That of a Child SA.
    FollowUpChild(Box<ChildFollowUp>),
}

/// The request we wait to see answered; the window is one.
#[derive(Debug)]
pub(crate) struct Outstanding {
    pub(crate) message_id: u32,
    /// The very octets, for repetition.
    pub(crate) messages: Vec<Vec<u8>>,
    /// Transmissions after the first.
    pub(crate) attempt: u32,
    /// When to repeat it or give up.
    pub(crate) deadline: Nanos,
    pub(crate) pending: Pending,
}

/// One IKE SA after authentication.
#[derive(Debug)]
pub(crate) struct IkeSa {
    pub(crate) local_spi: IkeSpi,
    pub(crate) remote_spi: u64,
    /// Whether we began the exchange that made it; the peer did in a first IKE SA.
    pub(crate) original_initiator: bool,
    pub(crate) authenticated: Authenticated,
    pub(crate) path: Path,
    pub(crate) nat: Nat,
    /// Whether both sides can fragment (RFC 7383).
    pub(crate) fragmentation: bool,
    pub(crate) suite: IkeSuite,
    pub(crate) keys: IkeKeys,
    /// Messages sealed so far.
    pub(crate) sealed: u64,
    /// Message ID of the next request from the peer.
    pub(crate) expected_request: u32,
    /// The answer to the request before it, octet for octet.
    pub(crate) last_response: Vec<Vec<u8>>,
    /// Whether the peer was told that the Child SA which that answer names is gone. Not part of the record.
    pub(crate) told_late: bool,
    /// Message ID of our next request.
    pub(crate) next_request: u32,
    /// How certain that is.
    pub(crate) footing: Footing,
    /// How many IDs before the likeliest one the search begins.
    pub(crate) lead: u32,
    /// The last ID that the search has used, by whomever: its messages may still be under way.
    pub(crate) searched: Option<u32>,
    /// A request with that ID which may have been sent, while the footing is lost.
    pub(crate) first_probe: Vec<Vec<u8>>,
    /// Boxed, as what most of them lack most of the time.
    pub(crate) outstanding: Option<Box<Outstanding>>,
    /// The peer's rekey of it that an additional key exchange is to complete. Not part of the record.
    pub(crate) awaited: Option<Box<Awaited>>,
    pub(crate) tasks: BTreeSet<Task>,
    /// Boxed, for a map has room for several from its first one on.
    pub(crate) children: BTreeMap<Spi, Box<Child>>,
    /// The peer tells when it changes its address (RFC 4555).
    pub(crate) mobike: bool,
    /// Addresses that the peer has from a pool.
    pub(crate) lease: Vec<IpAddr>,
    /// The session of a user that a RADIUS server let in.
    pub(crate) account: Option<Box<Account>>,
    pub(crate) phase: Phase,
    /// What both ends can synchronise after a failover.
    pub(crate) sync: SyncSupport,
    /// M1 of the last synchronisation the peer asked for.
    pub(crate) sync_seen: Option<u32>,
    /// When we rekey it, or delete it when it is replaced.
    pub(crate) rekey_at: Option<Nanos>,
    /// When it must not be used any more.
    pub(crate) expire_at: Option<Nanos>,
    /// A Child SA ended and could not be replaced; until there is another.
    pub(crate) bereft: bool,
    /// Since when the peer has answered every rekey of ours with TEMPORARY_FAILURE, and when it did last.
    pub(crate) put_off: Option<(Nanos, Nanos)>,
    /// The Child SA that is asked for beside the others. Not part of the record: a successor finds out what is missing.
    pub(crate) opening: Option<Opening>,
    /// When the peer is asked whether it lives.
    pub(crate) liveness_at: Option<Nanos>,
    /// When those are asked who see its ESP, a moment before.
    pub(crate) look_at: Option<Nanos>,
    /// When the mapping of a NAT in front of us is to be kept alive; only if there is one.
    pub(crate) keepalive_at: Option<Nanos>,
    /// When its peer was last followed to another place, and from where. Boxed, as few ever move.
    pub(crate) left: Option<Box<(Nanos, Path)>>,
    /// When the peer last said anything here.
    pub(crate) heard_at: Nanos,
    /// Whether this member answered the peer's only IKE_AUTH request and has had no sign of life since. Not part of the
    /// record: a new owner cannot know which ESP packets the previous owner accepted.
    pub(crate) is_unconfirmed: bool,
    /// The latest probe on behalf of another peer that needs its address. Not part of the record.
    pub(crate) probe: Option<Probe>,
    /// The Message ID of a request that waits until those answer who have what it asks for, and since when.
    pub(crate) contested: Option<(u32, Nanos)>,
    pub(crate) request_fragments: Option<Box<Reassembly>>,
    pub(crate) response_fragments: Option<Box<Reassembly>>,
    /// The moment under which the endpoint's timer index knows this SA.
    pub(crate) indexed: Option<Nanos>,
    /// The peer's address in the index of them.
    pub(crate) placed: Option<IpAddr>,
    /// Whether it is in the index of connections.
    pub(crate) is_filed: bool,
}

/// What a new IKE SA is made of; the rest starts at zero.
#[derive(Debug)]
pub(crate) struct Seed {
    pub(crate) local_spi: IkeSpi,
    pub(crate) remote_spi: u64,
    pub(crate) original_initiator: bool,
    pub(crate) path: Path,
    pub(crate) nat: Nat,
    pub(crate) fragmentation: bool,
    pub(crate) suite: IkeSuite,
    pub(crate) keys: IkeKeys,
}

impl IkeSa {
    /// Establishes an IKE SA: only what was [`Authenticated`] can be.
    pub(crate) fn establish(authenticated: Authenticated, seed: Seed) -> Self {
        Self {
            local_spi: seed.local_spi,
            remote_spi: seed.remote_spi,
            original_initiator: seed.original_initiator,
            authenticated,
            path: seed.path,
            nat: seed.nat,
            fragmentation: seed.fragmentation,
            suite: seed.suite,
            keys: seed.keys,
            sealed: 0,
            expected_request: 0,
            last_response: Vec::new(),
            told_late: false,
            next_request: 0,
            footing: Footing::Firm,
            lead: 0,
            searched: None,
            first_probe: Vec::new(),
            outstanding: None,
            awaited: None,
            tasks: BTreeSet::new(),
            children: BTreeMap::new(),
            mobike: false,
            lease: Vec::new(),
            account: None,
            phase: Phase::Established,
            sync: SyncSupport::NONE,
            sync_seen: None,
            rekey_at: None,
            expire_at: None,
            bereft: false,
            put_off: None,
            opening: None,
            liveness_at: None,
            look_at: None,
            keepalive_at: None,
            left: None,
            heard_at: Nanos::ZERO,
            is_unconfirmed: false,
            probe: None,
            contested: None,
            request_fragments: None,
            response_fragments: None,
            indexed: None,
            placed: None,
            is_filed: false,
        }
    }

    /// The SPI of the original initiator.
    pub(crate) const fn spi_i(&self) -> u64 {
        if self.original_initiator { self.local_spi.0 } else { self.remote_spi }
    }

    /// The SPI of the original responder.
    pub(crate) const fn spi_r(&self) -> u64 {
        if self.original_initiator { self.remote_spi } else { self.local_spi.0 }
    }

    /// Whether a header's SPIs and Initiator flag are those of the peer's messages.
    pub(crate) const fn fits(&self, header: &Header) -> bool {
        header.spi_i == self.spi_i()
            && header.spi_r == self.spi_r()
            && header.from_initiator != self.original_initiator
    }

    /// Keys of messages from the peer.
    pub(crate) const fn inbound_keys(&self) -> DirectionKeys<'_> {
        DirectionKeys::new(&self.suite, &self.keys, !self.original_initiator)
    }

    /// Keys of messages to the peer.
    pub(crate) const fn outbound_keys(&self) -> DirectionKeys<'_> {
        DirectionKeys::new(&self.suite, &self.keys, self.original_initiator)
    }

    /// The earliest moment something is to be done.
    pub(crate) fn deadline(&self) -> Option<Nanos> {
        let waiting = self.outstanding.as_ref().map(|outstanding| outstanding.deadline);
        let liveness = self.look_at.or(self.liveness_at);
        let session = self.account.as_ref().and_then(|account| account.deadline());
        let session = session.filter(|_| self.phase == Phase::Established);
        let own = [waiting, self.rekey_at, self.expire_at, liveness, self.keepalive_at, session];
        let own = own.into_iter();
        let children = self.children.values().flat_map(|child| [child.rekey_at, child.expire_at]);
        own.chain(children).flatten().min()
    }

    /// The Child SA the peer knows under this inbound SPI of its own.
    pub(crate) fn child_by_outbound(&self, spi: u32) -> Option<Spi> {
        let mut children = self.children.values();
        let child = children.find(|child| child.parameters.outbound_spi.get() == spi)?;
        Some(child.parameters.inbound_spi)
    }

    /// Whether the last thing the peer asked for was an SA. It may still wait for the answer, and
    /// repeat the request until it has it.
    pub(crate) fn made_sa_last(&self) -> bool {
        self.answered_last(ExchangeType::CreateChildSa)
    }

    /// Whether the last thing that was answered to the peer was of this kind.
    pub(crate) fn answered_last(&self, exchange: ExchangeType) -> bool {
        let header = self.last_response.first().and_then(|message| Header::parse(message).ok());
        header.is_some_and(|(header, _)| header.exchange == exchange)
    }

    /// The peer asks for the next thing: with a window of one it has every answer before (section 2.3), and
    /// knows what its old Child SAs were replaced by.
    pub(crate) fn answers_arrived(&mut self, now: Nanos) {
        for child in self.children.values_mut() {
            if let Some(end) = child.life_ends_at.take() {
                child.expire_at = child.expire_at.map(|at| at.min(end.max(now)));
            }
        }
    }

    /// Whether a synchronisation of Message IDs waits for its answer.
    pub(crate) fn synchronising(&self) -> bool {
        matches!(
            self.outstanding.as_deref(),
            Some(Outstanding { pending: Pending::Synchronise { .. }, .. })
        )
    }

    /// Has the peer asked after so many milliseconds whether it lives, if nothing is heard of it.
    pub(crate) fn expect_within(&mut self, now: Nanos, ms: Option<u64>) {
        self.liveness_at = ms.map(|ms| now.plus_ms(ms));
        self.look_at = ms.map(|ms| now.plus_ms(ms.saturating_sub(LOOK_MS)));
    }

    /// Whether an IKE SA of this peer and connection.
    pub(crate) fn belongs_to(&self, identity: &Identity, connection: &Connection) -> bool {
        self.authenticated.identity() == identity
            && self.authenticated.connection() == connection.name
    }

    /// Whether it may have one more Child SA.
    pub(crate) fn has_room(&self) -> bool {
        let selectors = self.children.values().map(|child| &child.parameters.selectors);
        let selectors: usize = selectors.map(|both| both.local.len() + both.remote.len()).sum();
        self.children.len() < CHILDREN_MAX && selectors < SELECTORS_MAX
    }

    /// Whether we are rekeying this IKE SA.
    pub(crate) fn rekeying_ike(&self) -> bool {
        matches!(
            self.outstanding.as_deref(),
            Some(Outstanding { pending: Pending::RekeyIke { .. } | Pending::FollowUp(_), .. })
        )
    }

    /// Whether we are creating, rekeying or closing a Child SA.
    pub(crate) fn changing_children(&self) -> bool {
        matches!(
            self.outstanding.as_deref(),
            Some(Outstanding {
                pending: Pending::RekeyChild { .. }
                    | Pending::FollowUpChild(_)
                    | Pending::CloseChildren(_),
                ..
            })
        )
    }
}
