//! The state of an established IKE SA and its Child SAs.

pub(crate) mod accounting;
pub(crate) mod device;
pub(crate) mod encryption;
pub(crate) mod half_open;
pub(crate) mod keys;
pub(crate) mod lifetime;
pub(crate) mod liveness;
pub(crate) mod one_way;
pub(crate) mod reassembly;
pub(crate) mod session_log;
pub(crate) mod table;
pub(crate) mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};

use holdfast_crypto::{Group, Kem};
use holdfast_ipsec::{ChildSaParameters, Encapsulation, Spi};
use holdfast_packet::Nanos;

use crate::addressing::nat::Nat;
use crate::addressing::nat_rebinding::Candidate;
use crate::codec::{ExchangeType, Header, PayloadType};
use crate::context::SaContext;
use crate::diagnostics::failed_login::PresentedIdentity;
use crate::exchanges::auth::Authenticated;
use crate::exchanges::create_child::AddressConflict;
use crate::exchanges::follow_up::{AwaitedFollowUp, FollowUp};
use crate::exchanges::follow_up_child::ChildFollowUp;
use crate::exchanges::message::Message;
use crate::exchanges::open_child::WantedChild;
use crate::exchanges::rekey_child::{ChildRekey, RekeyFailures};
use crate::exchanges::rekey_ike::IkeRekey;
use crate::failover::counter_sync::{MessageIdSync, SyncState};
use crate::failover::stale_records::Recovery;
use crate::overload::accounts::Charge;
use crate::policy::adaptation::Adaptation;
use crate::policy::algorithm::IkeSuite;
use crate::policy::busy_peer::Hold;
use crate::ready::KEEPALIVE;
use crate::sa::accounting::AccountingSession;
use crate::sa::device::LoginTime;
use crate::sa::encryption::{DirectionKeys, IvCounter};
use crate::sa::half_open::Fingerprint;
use crate::sa::keys::IkeKeys;
use crate::sa::lifetime::Lifetime;
use crate::sa::liveness::Liveness;
use crate::sa::reassembly::Reassembly;
use crate::sa::table::IndexKeys;
use crate::sa::window::Window;
use crate::{Datagram, EndReason, IkeSpi};

pub(crate) use table::SaTable;

/// The maximum number of Child SAs per IKE SA, including replaced ones. Most peers use one or two.
/// Some use one per subnet pair, and this limit allows eleven subnets on each side.
pub const CHILDREN_MAX: usize = 128;
/// The limit on traffic selectors across all Child SAs of an IKE SA, which bounds the size of its
/// record.
const SELECTORS_MAX: usize = 4_096;

/// The local and remote UDP endpoints of an IKE SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Path {
    /// The gateway's address for an IKE SA, or `None` for the first cluster VIP of the peer's IP
    /// version.
    pub(crate) local: Option<IpAddr>,
    /// The gateway's UDP port for an IKE SA.
    pub(crate) local_port: u16,
    /// The peer's address and port as the gateway sees them, after any NAT.
    pub(crate) remote: SocketAddr,
}

impl Path {
    /// Returns the local and remote UDP endpoints with which an IKE datagram arrived.
    pub(crate) const fn of(datagram: &Datagram) -> Self {
        Self { local: datagram.local, local_port: datagram.local_port, remote: datagram.remote }
    }

    /// Wraps IKE messages in datagrams between these UDP endpoints.
    pub(crate) fn datagrams(self, messages: &[Vec<u8>]) -> impl Iterator<Item = Datagram> + '_ {
        messages.iter().map(move |payload| Datagram {
            local: self.local,
            local_port: self.local_port,
            remote: self.remote,
            payload: payload.clone(),
        })
    }

    /// Returns a NAT keepalive datagram between an IKE SA's local and remote UDP endpoints.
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
    /// The IKE SA is established and in use.
    Established,
    /// The IKE SA has been rekeyed. Its Child SAs have moved to the new IKE SA, and the side that
    /// initiated the rekey will delete it.
    Replaced,
    /// The gateway is deleting the IKE SA.
    Closing,
}

/// Whether an IKE SA is kept or discarded after it has processed a message, timer or command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Fate {
    Keep,
    Discard,
}

/// The lifecycle state of a Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChildPhase {
    /// The Child SA is installed and in use.
    Installed,
    /// The peer has rekeyed the Child SA and will delete it. Packets in flight may still arrive on
    /// the SA.
    Replaced,
    /// The Child SA is no longer needed, and the gateway must delete it.
    Closing,
}

/// The state of a Child SA.
#[derive(Clone, Debug)]
pub(crate) struct Child {
    pub(crate) parameters: ChildSaParameters,
    /// The Diffie-Hellman group, if the Child SA was created with PFS.
    pub(crate) group: Option<Group>,
    /// The additional key exchange (RFC 9370), if the Child SA was created with one.
    pub(crate) additional: Option<Kem>,
    pub(crate) phase: ChildPhase,
    /// The Child SA that the peer rekeyed to create this SA, and that stays until the peer deletes
    /// it. Not replicated: see [`Ike::note_replacement`](crate::Ike::note_replacement).
    pub(crate) replaces: Option<Spi>,
    /// The number of retries with another Diffie-Hellman group during the current Child SA rekey.
    /// Not replicated.
    pub(crate) group_retries: u8,
    /// Whether the peer answered CHILD_SA_NOT_FOUND, so that we request a new SA instead of a
    /// rekey. Not replicated, because a new owner (the active node after a failover) gets the same
    /// answer.
    pub(crate) unknown_to_peer: bool,
    /// The original expiry time of a rekeyed Child SA whose lifetime was extended because the peer
    /// may not have received our rekey response yet. Not replicated.
    pub(crate) life_ends_at: Option<Nanos>,
    /// The time at which we rekey the Child SA.
    pub(crate) rekey_at: Option<Nanos>,
    /// The time after which the Child SA must not be used.
    pub(crate) expire_at: Option<Nanos>,
}

impl Child {
    /// Creates a Child SA in the installed state. If it results from a rekey, the caller must set
    /// `replaces`.
    pub(crate) const fn new(
        parameters: ChildSaParameters,
        group: Option<Group>,
        additional: Option<Kem>,
    ) -> Self {
        Self {
            parameters,
            group,
            additional,
            phase: ChildPhase::Installed,
            replaces: None,
            group_retries: 0,
            unknown_to_peer: false,
            life_ends_at: None,
            rekey_at: None,
            expire_at: None,
        }
    }
}

/// An IKE request that is queued until no other request is outstanding. The most urgent variant
/// comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    CloseIke,
    CloseChild(Spi),
    RekeyChild(Spi),
    RekeyIke,
    /// The request for the first of the [wanted Child SAs](IkeSa::wanted_children).
    OpenChild,
    ReportStaleSpi(StaleSpi),
    Liveness,
}

/// An SPI that the peer still sends to, but for which we have no Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StaleSpi {
    /// The SPI of a deleted Child SA, to which the peer still sends ESP.
    Deleted(Spi),
    /// An SPI to which the peer sends ESP, but which we know nothing about.
    Unknown(Spi),
}

/// A rekey by the peer of an SA that we are also rekeying (RFC 7296 sections 2.8.1 and 2.8.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Collision<T> {
    /// The new SA that the peer created by rekeying an SA at the same time as we did.
    pub(crate) made: T,
    /// The lower of the two nonces in the peer's simultaneous rekey, which decides which new SA is
    /// kept.
    pub(crate) lowest: Vec<u8>,
}

/// The kind of the outstanding IKE request, with the state needed to process its response.
#[derive(Debug)]
pub(crate) enum Pending {
    Liveness,
    /// An empty IKE request that searches for the Message ID that the peer expects, when the IKE
    /// SA's replicated record may be stale. This kind of request is never written to that record.
    Search,
    /// A Message ID synchronization, optionally with an encoded delta for the peer's ESP sequence
    /// numbers (RFC 6311 section 5.1).
    Synchronise {
        sync: MessageIdSync,
        delta: Option<Vec<u8>>,
    },
    /// An outstanding RFC 6311 request for the synchronization of only the peer's ESP sequence
    /// numbers.
    CounterSync,
    CloseIke,
    CloseChildren(Vec<Spi>),
    RekeyChild(ChildRekey),
    RekeyIke(IkeRekey),
    /// An outstanding IKE_FOLLOWUP_KE request for the additional key exchange of an IKE SA rekey.
    FollowUp(Box<FollowUp>),
    /// An outstanding IKE_FOLLOWUP_KE request for the additional key exchange of a Child SA.
    FollowUpChild(Box<ChildFollowUp>),
}

/// The IKE request that awaits a response. There is at most one, because the window size is 1.
#[derive(Debug)]
pub(crate) struct Outstanding {
    pub(crate) message_id: u32,
    /// The exact bytes of the outstanding IKE request, for retransmission.
    pub(crate) messages: Vec<Vec<u8>>,
    /// The number of retransmissions of the outstanding IKE request so far.
    pub(crate) attempt: u32,
    /// The time at which to retransmit the outstanding IKE request or give up on the peer.
    pub(crate) deadline: Nanos,
    pub(crate) pending: Pending,
}

/// An authenticated IKE SA.
///
/// State with an invariant of its own is kept in parts whose fields are private: [`IvCounter`],
/// [`Window`], [`Lifetime`], [`Liveness`], [`SyncState`], [`Recovery`], [`AccountingSession`],
/// [`WantedChild`], [`Candidate`] and [`AddressConflict`]. The crate can reach these parts,
/// but only the module that defines a part can look into it.
///
/// Nearly every exchange and the record codec use the SA's identity and negotiated parameters,
/// `path`, `phase`, `children`, `tasks` and `outstanding`, so these fields are visible to the crate.
/// Each exchange is an `impl IkeSa` block in its own module and often borrows several fields at
/// once, which accessors would prevent.
#[derive(Debug)]
pub(crate) struct IkeSa {
    pub(crate) local_spi: IkeSpi,
    remote_spi: u64,
    /// Whether we initiated the exchange that created this IKE SA.
    original_initiator: bool,
    pub(crate) authenticated: Authenticated,
    pub(crate) path: Path,
    pub(crate) nat: Nat,
    /// Whether both sides support IKE fragmentation (RFC 7383).
    pub(crate) fragmentation: bool,
    pub(crate) suite: IkeSuite,
    pub(crate) keys: IkeKeys,
    pub(crate) iv_counter: IvCounter,
    pub(crate) window: Window,
    request_fragments: Option<Box<Reassembly>>,
    response_fragments: Option<Box<Reassembly>>,
    pub(crate) recovery: Recovery,
    pub(crate) liveness: Liveness,
    pub(crate) rekey_failures: RekeyFailures,
    /// The IKE request that awaits a response. Boxed, because most IKE SAs have none most of the
    /// time.
    pub(crate) outstanding: Option<Box<Outstanding>>,
    /// A rekey by the peer that waits for its additional key exchange. Not replicated.
    pub(crate) awaited_follow_up: Option<Box<AwaitedFollowUp>>,
    pub(crate) tasks: BTreeSet<Task>,
    /// The Child SAs by inbound SPI. Boxed, because a `BTreeMap` allocates room for several values
    /// at once.
    pub(crate) children: BTreeMap<Spi, Box<Child>>,
    /// Whether MOBIKE is in use, so that the peer announces address changes (RFC 4555).
    pub(crate) mobike: bool,
    /// The inner addresses (virtual IPs) that the peer has leased from an address pool.
    pub(crate) lease: Vec<IpAddr>,
    /// The amount for which this IKE SA counts against its peer's share of the table.
    pub(crate) charge: Option<Charge>,
    /// The time at which we closed another IKE SA of the peer in favour of this one. Not replicated.
    pub(crate) duplicate_closed_at: Option<Nanos>,
    /// The peer's other addresses whose IKE SAs this one replaced at its login. Not replicated.
    pub(crate) displaced: Vec<IpAddr>,
    /// The time of the login, which rekeys pass on. A new owner gets it from
    /// [`Ike::note_login`](crate::Ike::note_login).
    pub(crate) login_time: LoginTime,
    /// The fingerprint of the peer's device, if its connection lets devices sleep.
    pub(crate) device: Option<Fingerprint>,
    /// The identity that we sent to an initiator that could still reject it. Not replicated.
    pub(crate) presented: Option<Box<PresentedIdentity>>,
    /// The accounting session of a RADIUS-authenticated user.
    pub(crate) account: Option<Box<AccountingSession>>,
    pub(crate) phase: Phase,
    pub(crate) sync: SyncState,
    pub(crate) lifetime: Lifetime,
    /// The time at which the expiry of the peer's certificate is compared with the clock. Not
    /// replicated: a new owner derives it from the recorded expiry.
    pub(crate) expiry_check_at: Option<Nanos>,
    /// The Child SAs to request, of which the first may be outstanding. Not replicated: a new owner
    /// (the active node after a failover) works out which Child SAs are missing.
    pub(crate) wanted_children: VecDeque<WantedChild>,
    /// The renegotiation after a configuration change.
    pub(crate) adaptation: Option<Box<Adaptation>>,
    /// The path to which the peer may have moved. Boxed, because few peers move.
    pub(crate) candidate: Option<Box<Candidate>>,
    /// The time that a busy peer has for its own exchanges. Not replicated.
    pub(crate) hold: Option<Box<Hold>>,
    pub(crate) address_conflict: Option<AddressConflict>,
    /// The reason why the peer's VPN session is ending. Not replicated.
    end_reason: Option<EndReason>,
    index_keys: IndexKeys,
}

/// The initial values of a new IKE SA. All other fields start empty or at zero.
#[derive(Debug)]
pub(crate) struct IkeSaParams {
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
    /// Creates an established IKE SA. The [`Authenticated`] argument ensures that the peer has been
    /// authenticated.
    pub(crate) fn establish(authenticated: Authenticated, seed: IkeSaParams) -> Self {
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
            iv_counter: IvCounter::default(),
            window: Window::default(),
            request_fragments: None,
            response_fragments: None,
            recovery: Recovery::default(),
            liveness: Liveness::default(),
            rekey_failures: RekeyFailures::default(),
            outstanding: None,
            awaited_follow_up: None,
            tasks: BTreeSet::new(),
            children: BTreeMap::new(),
            mobike: false,
            lease: Vec::new(),
            charge: None,
            duplicate_closed_at: None,
            displaced: Vec::new(),
            login_time: LoginTime::UNKNOWN,
            device: None,
            presented: None,
            account: None,
            phase: Phase::Established,
            sync: SyncState::default(),
            lifetime: Lifetime::default(),
            expiry_check_at: None,
            wanted_children: VecDeque::new(),
            adaptation: None,
            candidate: None,
            hold: None,
            address_conflict: None,
            end_reason: None,
            index_keys: IndexKeys::default(),
        }
    }

    pub(crate) const fn remote_spi(&self) -> u64 {
        self.remote_spi
    }

    pub(crate) const fn is_original_initiator(&self) -> bool {
        self.original_initiator
    }

    /// Returns the SPI of the original initiator.
    pub(crate) const fn spi_i(&self) -> u64 {
        if self.original_initiator { self.local_spi.0 } else { self.remote_spi }
    }

    /// Returns the SPI of the original responder.
    pub(crate) const fn spi_r(&self) -> u64 {
        if self.original_initiator { self.remote_spi } else { self.local_spi.0 }
    }

    /// Returns the header of a request that we send on this IKE SA.
    pub(crate) const fn request_header(&self, exchange: ExchangeType, message_id: u32) -> Header {
        let (spi_i, spi_r, from_initiator) = (self.spi_i(), self.spi_r(), self.original_initiator);
        Header { spi_i, spi_r, exchange, from_initiator, response: false, message_id }
    }

    /// Returns the kind of the IKE request that awaits the peer's response.
    pub(crate) fn pending(&self) -> Option<&Pending> {
        self.outstanding.as_ref().map(|outstanding| &outstanding.pending)
    }

    pub(crate) fn pending_mut(&mut self) -> Option<&mut Pending> {
        self.outstanding.as_mut().map(|outstanding| &mut outstanding.pending)
    }

    /// Marks this IKE SA as closing, and queues its Delete.
    pub(crate) fn start_closing(&mut self) {
        self.phase = Phase::Closing;
        self.tasks.insert(Task::CloseIke);
    }

    /// Returns whether a header's SPIs and Initiator flag match a message from this SA's peer.
    pub(crate) const fn fits(&self, header: &Header) -> bool {
        header.spi_i == self.spi_i()
            && header.spi_r == self.spi_r()
            && header.from_initiator != self.original_initiator
    }

    /// Returns the keys that decrypt and verify IKE messages from the peer.
    pub(crate) const fn inbound_keys(&self) -> DirectionKeys<'_> {
        DirectionKeys::new(&self.suite, &self.keys, !self.original_initiator)
    }

    /// Returns the keys that encrypt and authenticate IKE messages to the peer.
    pub(crate) const fn outbound_keys(&self) -> DirectionKeys<'_> {
        DirectionKeys::new(&self.suite, &self.keys, self.original_initiator)
    }

    /// Decrypts and reassembles an IKE request from the peer, as [`Message::open`] describes.
    pub(crate) fn decrypt_request(
        &mut self,
        cx: &mut SaContext<'_>,
        message: Message<'_>,
        repeated: bool,
    ) -> Option<(PayloadType, Vec<u8>)> {
        let keys = DirectionKeys::new(&self.suite, &self.keys, !self.original_initiator);
        let returned = cx.out.rekey_jobs.take_plaintext(message.datagram);
        returned
            .or_else(|| message.open(cx.now, cx.out, keys, &mut self.request_fragments, repeated))
    }

    /// Decrypts and reassembles a response from the peer, whose fragments may arrive between those
    /// of a request.
    pub(crate) fn decrypt_response(
        &mut self,
        cx: &mut SaContext<'_>,
        message: Message<'_>,
    ) -> Option<(PayloadType, Vec<u8>)> {
        let keys = DirectionKeys::new(&self.suite, &self.keys, !self.original_initiator);
        let returned = cx.out.rekey_jobs.take_plaintext(message.datagram);
        returned.or_else(|| message.open(cx.now, cx.out, keys, &mut self.response_fragments, false))
    }

    /// Returns the earliest timer deadline of this SA and its Child SAs.
    pub(crate) fn deadline(&self) -> Option<Nanos> {
        let waiting = self.outstanding.as_ref().map(|outstanding| outstanding.deadline);
        let liveness = self.liveness.deadline();
        let session = self.account.as_ref().and_then(|account| account.deadline());
        let session = session.filter(|_| self.phase == Phase::Established);
        let own = [waiting, self.lifetime.deadline(), liveness, session, self.expiry_check_at]
            .into_iter();
        let children = self.children.values().flat_map(|child| [child.rekey_at, child.expire_at]);
        let moving = [self.next_copy_at(), self.hold.as_deref().map(Hold::deadline)];
        own.chain(moving).chain(children).flatten().min()
    }

    /// Returns the inbound SPI of the Child SA with this outbound SPI.
    pub(crate) fn child_by_outbound(&self, spi: u32) -> Option<Spi> {
        let mut children = self.children.values();
        let child = children.find(|child| child.parameters.outbound_spi.get() == spi)?;
        Some(child.parameters.inbound_spi)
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
        matches!(self.pending(), Some(Pending::Synchronise { .. }))
    }

    /// Returns whether an IKE SA is within its limits and may have another Child SA.
    pub(crate) fn has_room(&self) -> bool {
        let selectors = self.children.values().map(|child| &child.parameters.selectors);
        let selectors: usize = selectors.map(|both| both.local.len() + both.remote.len()).sum();
        self.children.len() < CHILDREN_MAX && selectors < SELECTORS_MAX
    }

    /// Returns whether we are rekeying this IKE SA.
    pub(crate) fn rekeying_ike(&self) -> bool {
        matches!(self.pending(), Some(Pending::RekeyIke(_) | Pending::FollowUp(_)))
    }

    /// Returns whether we are creating, rekeying or deleting a Child SA.
    pub(crate) fn changing_children(&self) -> bool {
        matches!(
            self.pending(),
            Some(Pending::RekeyChild(_) | Pending::FollowUpChild(_) | Pending::CloseChildren(_))
        )
    }
}
