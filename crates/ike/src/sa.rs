//! The state of an established IKE SA and its Child SAs.

pub(crate) mod accounting;
pub(crate) mod encryption;
pub(crate) mod half_open;
pub(crate) mod keys;
pub(crate) mod liveness;
pub(crate) mod reassembly;
pub(crate) mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use holdfast_crypto::{Group, Kem, PrivateKey};
use holdfast_ipsec::{ChildSaParameters, Encapsulation, Spi};
use holdfast_packet::Nanos;

use crate::addressing::nat::Nat;
use crate::codec::{ExchangeType, Header};
use crate::exchanges::auth::Authenticated;
use crate::exchanges::follow_up::{Awaited, FollowUp};
use crate::exchanges::follow_up_child::ChildFollowUp;
use crate::failover::counter_sync::{MessageIdSync, SyncSupport};
use crate::failover::stale_records::Footing;
use crate::policy::algorithm::{ChildSuite, IkeSuite};
use crate::policy::config::{Connection, Identity};
use crate::policy::subnet_pairs::Opening;
use crate::ready::KEEPALIVE;
use crate::sa::accounting::Account;
use crate::sa::encryption::DirectionKeys;
use crate::sa::keys::IkeKeys;
use crate::sa::liveness::Probe;
use crate::sa::reassembly::Reassembly;
use crate::sa::table::IndexKeys;
use crate::{Datagram, IkeSpi};

pub(crate) use table::SaTable;

/// Milliseconds that the caller gets to report ESP traffic before a liveness check is sent.
const LOOK_MS: u64 = 250;
/// The maximum number of Child SAs per IKE SA, including replaced ones. Most peers use one or two.
/// Some use one per subnet pair, and this limit allows eleven subnets on each side.
pub(crate) const CHILDREN_MAX: usize = 128;
/// The limit on traffic selectors across all Child SAs of an IKE SA, which bounds the size of its
/// record.
const SELECTORS_MAX: usize = 4_096;

/// The local and remote UDP endpoints of an IKE SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Path {
    /// Our address, or `None` for the first cluster VIP of the peer's IP version.
    pub(crate) local: Option<IpAddr>,
    /// Our UDP port.
    pub(crate) local_port: u16,
    /// The peer's address and port as seen from here.
    pub(crate) remote: SocketAddr,
}

impl Path {
    /// Returns the path on which a datagram arrived.
    pub(crate) const fn of(datagram: &Datagram) -> Self {
        Self { local: datagram.local, local_port: datagram.local_port, remote: datagram.remote }
    }

    /// Wraps `messages` in datagrams for this path.
    pub(crate) fn carry(self, messages: &[Vec<u8>]) -> impl Iterator<Item = Datagram> + '_ {
        messages.iter().map(move |payload| Datagram {
            local: self.local,
            local_port: self.local_port,
            remote: self.remote,
            payload: payload.clone(),
        })
    }

    /// Returns a NAT keepalive for this path.
    pub(crate) fn keepalive(self) -> Datagram {
        let Self { local, local_port, remote } = self;
        Datagram { local, local_port, remote, payload: vec![KEEPALIVE] }
    }

    /// Returns the ESP encapsulation for this path (RFC 7296 section 2.23). `local_port` is our NAT
    /// traversal port.
    ///
    /// A peer that sends IKE to another port does not accept ESP in UDP, even if NAT detection
    /// indicates a NAT. For example, the NAT detection hash in OpenIKED's first message matches no
    /// address.
    pub(crate) const fn encapsulation(self, nat: Nat, local_port: u16) -> Encapsulation {
        if nat.any() && self.local_port == local_port {
            Encapsulation::Udp { local_port, remote_port: self.remote.port() }
        } else {
            Encapsulation::Esp
        }
    }
}

/// The lifecycle state of an IKE SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// In use.
    Established,
    /// Rekeyed. Its Child SAs have moved to the new IKE SA, and the side that initiated the rekey
    /// will delete it.
    Replaced,
    /// We are deleting it.
    Closing,
}

/// Whether an IKE SA is kept after an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Fate {
    Keep,
    Discard,
}

/// The lifecycle state of a Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChildPhase {
    /// In use.
    Installed,
    /// Rekeyed by the peer, which will delete it. Packets in flight may still arrive on it.
    Replaced,
    /// No longer needed, and we must delete it.
    Closing,
}

/// The state of a Child SA.
#[derive(Clone, Debug)]
pub(crate) struct Child {
    pub(crate) parameters: ChildSaParameters,
    /// The Diffie-Hellman group, if the SA was created with PFS.
    pub(crate) group: Option<Group>,
    /// The additional key exchange, if one was used.
    pub(crate) additional: Option<Kem>,
    pub(crate) phase: ChildPhase,
    /// The Child SA that the peer rekeyed to create this SA, and that stays until the peer deletes
    /// it. Not replicated: see [`Ike::note_replacement`](crate::Ike::note_replacement).
    pub(crate) replaces: Option<Spi>,
    /// The number of retries with another group during the current rekey. Not replicated.
    pub(crate) detours: u8,
    /// Whether the peer answered CHILD_SA_NOT_FOUND, so that we request a new SA instead of a
    /// rekey. Not replicated, because a new owner gets the same answer.
    pub(crate) unknown_to_peer: bool,
    /// The original expiry time of an SA that is kept longer because the peer may not know its
    /// replacement yet. Not replicated.
    pub(crate) life_ends_at: Option<Nanos>,
    /// The time at which we rekey the SA.
    pub(crate) rekey_at: Option<Nanos>,
    /// The time after which the SA must not be used.
    pub(crate) expire_at: Option<Nanos>,
}

impl Child {
    /// Creates an installed Child SA that replaces no other SA.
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

/// A request that waits for the request window to become free. The most urgent variant comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    CloseIke,
    /// An RFC 6311 synchronization, with the requested sequence number delta.
    Synchronise(u64),
    CloseChild(Spi),
    RekeyChild(Spi),
    RekeyIke,
    /// An additional Child SA, identified by its index in [`Connection::coverages`].
    OpenChild(u16),
    Disown(StaleSpi),
    Liveness,
}

/// An SPI that the peer still sends to, but for which we have no Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StaleSpi {
    /// The SPI of a deleted Child SA.
    Deleted(Spi),
    /// An SPI that we know nothing about.
    Unknown(Spi),
}

/// A rekey by the peer of an SA that we are also rekeying (RFC 7296 sections 2.8.1 and 2.8.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Collision<T> {
    /// The SA that the peer's exchange created.
    pub(crate) made: T,
    /// The lower nonce of that exchange.
    pub(crate) lowest: Vec<u8>,
}

/// The kind of the outstanding request, with the state needed to process its response.
#[derive(Debug)]
pub(crate) enum Pending {
    Liveness,
    /// A probe for the Message ID that the peer expects, when our record may be stale. Never
    /// recorded as such.
    Search,
    /// A Message ID synchronization, optionally with an encoded delta for the peer's ESP sequence
    /// numbers (RFC 6311 section 5.1).
    Synchronise {
        sync: MessageIdSync,
        delta: Option<Vec<u8>>,
    },
    /// A synchronization of only the peer's ESP sequence numbers.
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
    /// The additional key exchange of an IKE SA rekey.
    FollowUp(Box<FollowUp>),
    /// The additional key exchange of a Child SA.
    FollowUpChild(Box<ChildFollowUp>),
}

/// The request that awaits a response. There is at most one, because the window size is 1.
#[derive(Debug)]
pub(crate) struct Outstanding {
    pub(crate) message_id: u32,
    /// The exact bytes that were sent, for retransmission.
    pub(crate) messages: Vec<Vec<u8>>,
    /// The number of retransmissions so far.
    pub(crate) attempt: u32,
    /// The time at which to retransmit or give up.
    pub(crate) deadline: Nanos,
    pub(crate) pending: Pending,
}

/// An authenticated IKE SA.
#[derive(Debug)]
pub(crate) struct IkeSa {
    pub(crate) local_spi: IkeSpi,
    pub(crate) remote_spi: u64,
    /// Whether we initiated the exchange that created this IKE SA.
    pub(crate) original_initiator: bool,
    pub(crate) authenticated: Authenticated,
    pub(crate) path: Path,
    pub(crate) nat: Nat,
    /// Whether both sides support IKE fragmentation (RFC 7383).
    pub(crate) fragmentation: bool,
    pub(crate) suite: IkeSuite,
    pub(crate) keys: IkeKeys,
    /// The IV counter for AES-GCM, incremented for each encrypted message.
    pub(crate) sealed: u64,
    /// The Message ID of the next request from the peer.
    pub(crate) expected_request: u32,
    /// The exact response to the peer's previous request, for retransmission.
    pub(crate) last_response: Vec<Vec<u8>>,
    /// Whether the peer has been notified that the Child SA in `last_response` no longer exists.
    /// Not replicated.
    pub(crate) told_late: bool,
    /// The Message ID of our next request.
    pub(crate) next_request: u32,
    /// The confidence in the Message IDs, which may be stale after a restore.
    pub(crate) footing: Footing,
    /// The number of Message IDs before the most likely ID at which the Message ID search starts.
    pub(crate) lead: u32,
    /// The last Message ID that any owner used in the search. Requests up to this ID may still be
    /// in flight.
    pub(crate) searched: Option<u32>,
    /// A request that may already have been sent, kept for the search while `footing` is `Lost`.
    pub(crate) first_probe: Vec<Vec<u8>>,
    /// The request that awaits a response. Boxed, because most IKE SAs have none most of the time.
    pub(crate) outstanding: Option<Box<Outstanding>>,
    /// A rekey by the peer that waits for its additional key exchange. Not replicated.
    pub(crate) awaited: Option<Box<Awaited>>,
    pub(crate) tasks: BTreeSet<Task>,
    /// The Child SAs by inbound SPI. Boxed, because a `BTreeMap` allocates room for several values
    /// at once.
    pub(crate) children: BTreeMap<Spi, Box<Child>>,
    /// Whether MOBIKE is in use, so that the peer announces address changes (RFC 4555).
    pub(crate) mobike: bool,
    /// The peer's addresses from a pool.
    pub(crate) lease: Vec<IpAddr>,
    /// The session of a RADIUS-authenticated user.
    pub(crate) account: Option<Box<Account>>,
    pub(crate) phase: Phase,
    /// The RFC 6311 synchronization that both ends support.
    pub(crate) sync: SyncSupport,
    /// The value M1 (RFC 6311) of the peer's last synchronization request.
    pub(crate) sync_seen: Option<u32>,
    /// The time at which we rekey the SA, or delete it if it has been replaced.
    pub(crate) rekey_at: Option<Nanos>,
    /// The time after which the SA must not be used.
    pub(crate) expire_at: Option<Nanos>,
    /// Whether a Child SA expired without a replacement. Cleared when another Child SA is
    /// installed.
    pub(crate) bereft: bool,
    /// The first and the latest time in the current series of TEMPORARY_FAILURE responses to our
    /// rekeys.
    pub(crate) put_off: Option<(Nanos, Nanos)>,
    /// The pending request for an additional Child SA. Not replicated: a new owner works out which
    /// Child SAs are missing.
    pub(crate) opening: Option<Opening>,
    /// The time of the next liveness check (DPD).
    pub(crate) liveness_at: Option<Nanos>,
    /// The time, shortly before `liveness_at`, at which the caller is asked to check for ESP
    /// traffic.
    pub(crate) look_at: Option<Nanos>,
    /// The time of the next NAT keepalive. Only set if we are behind a NAT.
    pub(crate) keepalive_at: Option<Nanos>,
    /// The time of the peer's last address change, and its previous path. Boxed, because few peers
    /// move.
    pub(crate) left: Option<Box<(Nanos, Path)>>,
    /// The time of the peer's last sign of life.
    pub(crate) heard_at: Nanos,
    /// Whether this member answered the peer's only IKE_AUTH request and has had no sign of life
    /// since. Not part of the record: a new owner cannot know which ESP packets the previous owner
    /// accepted.
    pub(crate) is_unconfirmed: bool,
    /// The latest probe on behalf of another peer that needs its address. Not part of the record.
    pub(crate) probe: Option<Probe>,
    /// The Message ID of a request that waits for probes of the peers that hold its addresses, and
    /// the time at which it began to wait.
    pub(crate) contested: Option<(u32, Nanos)>,
    pub(crate) request_fragments: Option<Box<Reassembly>>,
    pub(crate) response_fragments: Option<Box<Reassembly>>,
    pub(crate) index_keys: IndexKeys,
}

/// The initial values of a new IKE SA. All other fields start empty or at zero.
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
    /// Creates an established IKE SA, which requires an [`Authenticated`] proof.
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
            index_keys: IndexKeys::default(),
        }
    }

    /// Returns the SPI of the original initiator.
    pub(crate) const fn spi_i(&self) -> u64 {
        if self.original_initiator { self.local_spi.0 } else { self.remote_spi }
    }

    /// Returns the SPI of the original responder.
    pub(crate) const fn spi_r(&self) -> u64 {
        if self.original_initiator { self.remote_spi } else { self.local_spi.0 }
    }

    /// Returns whether a header's SPIs and Initiator flag match a message from this SA's peer.
    pub(crate) const fn fits(&self, header: &Header) -> bool {
        header.spi_i == self.spi_i()
            && header.spi_r == self.spi_r()
            && header.from_initiator != self.original_initiator
    }

    /// Returns the keys for messages from the peer.
    pub(crate) const fn inbound_keys(&self) -> DirectionKeys<'_> {
        DirectionKeys::new(&self.suite, &self.keys, !self.original_initiator)
    }

    /// Returns the keys for messages to the peer.
    pub(crate) const fn outbound_keys(&self) -> DirectionKeys<'_> {
        DirectionKeys::new(&self.suite, &self.keys, self.original_initiator)
    }

    /// Returns the earliest timer deadline of this SA and its Child SAs.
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

    /// Returns the inbound SPI of the Child SA with this outbound SPI.
    pub(crate) fn child_by_outbound(&self, spi: u32) -> Option<Spi> {
        let mut children = self.children.values();
        let child = children.find(|child| child.parameters.outbound_spi.get() == spi)?;
        Some(child.parameters.inbound_spi)
    }

    /// Returns whether the peer's last request was a CREATE_CHILD_SA. The peer may not have the
    /// response yet, and then retransmits the request.
    pub(crate) fn made_sa_last(&self) -> bool {
        self.answered_last(ExchangeType::CreateChildSa)
    }

    /// Returns whether our last response belongs to this exchange type.
    pub(crate) fn answered_last(&self, exchange: ExchangeType) -> bool {
        let header = self.last_response.first().and_then(|message| Header::parse(message).ok());
        header.is_some_and(|(header, _)| header.exchange == exchange)
    }

    /// Cancels the lifetime extension of replaced Child SAs when the peer sends a new request. With
    /// a window size of 1, the peer has then received all earlier responses (RFC 7296 section 2.3),
    /// so it knows the replacements.
    pub(crate) fn answers_arrived(&mut self, now: Nanos) {
        for child in self.children.values_mut() {
            if let Some(end) = child.life_ends_at.take() {
                child.expire_at = child.expire_at.map(|at| at.min(end.max(now)));
            }
        }
    }

    /// Returns whether a Message ID synchronization awaits its response.
    pub(crate) fn synchronising(&self) -> bool {
        matches!(
            self.outstanding.as_deref(),
            Some(Outstanding { pending: Pending::Synchronise { .. }, .. })
        )
    }

    /// Schedules a liveness check in `ms` milliseconds, or cancels it if `ms` is `None`.
    pub(crate) fn schedule_liveness_check(&mut self, now: Nanos, ms: Option<u64>) {
        self.liveness_at = ms.map(|ms| now.plus_ms(ms));
        self.look_at = ms.map(|ms| now.plus_ms(ms.saturating_sub(LOOK_MS)));
    }

    /// Returns whether this IKE SA has the given peer identity and connection.
    pub(crate) fn belongs_to(&self, identity: &Identity, connection: &Connection) -> bool {
        self.authenticated.identity() == identity
            && self.authenticated.connection() == connection.name
    }

    /// Returns whether the limits allow another Child SA.
    pub(crate) fn has_room(&self) -> bool {
        let selectors = self.children.values().map(|child| &child.parameters.selectors);
        let selectors: usize = selectors.map(|both| both.local.len() + both.remote.len()).sum();
        self.children.len() < CHILDREN_MAX && selectors < SELECTORS_MAX
    }

    /// Returns whether we are rekeying this IKE SA.
    pub(crate) fn rekeying_ike(&self) -> bool {
        matches!(
            self.outstanding.as_deref(),
            Some(Outstanding { pending: Pending::RekeyIke { .. } | Pending::FollowUp(_), .. })
        )
    }

    /// Returns whether we are creating, rekeying or deleting a Child SA.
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
