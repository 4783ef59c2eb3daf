//! The invariant checker, which runs after every simulation event.

use super::deliveries::RequestId;
use super::dual_stack::v4_of;
use super::peer::MARKER;
use super::watch::Request;
use holdfast_cluster::{MemberId, RecipientKey, State};
use holdfast_ipsec::Spi;
use holdfast_packet::{MacAddr, Nanos, Side, arp, ethernet, ipv4, ipv6, mld, ndp, udp};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};

/// The maximum number of violations recorded. The first violations are the most informative.
const VIOLATIONS_MAX: usize = 16;

/// A violation of a safety invariant that the simulator detected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// A TCP segment of a BGP session violates invariant 3 ("commit before send").
    BgpSegment {
        /// The time at which the segment arrived.
        at: Nanos,
        /// The client of the peer that received the segment.
        client: Ipv4Addr,
        /// The rule that was broken.
        fault: &'static str,
    },
    /// A NAT address and port belonged to two inner endpoints at once.
    NatPortShared {
        /// The time of the second endpoint's packet.
        at: Nanos,
        /// The NAT address and port.
        external: SocketAddrV4,
        /// The two inner endpoints.
        inner: [SocketAddrV4; 2],
    },
    /// A peer received the reply to another peer's request.
    ReplyToWrongPeer {
        /// The time at which the reply arrived.
        at: Nanos,
        /// The inner address of the peer that received the reply.
        client: Ipv4Addr,
        /// The inner endpoint that had sent the request.
        meant_for: SocketAddrV4,
    },
    /// A direct client received the data of another client's connection.
    DataToWrongClient {
        /// The time at which the data arrived.
        at: Nanos,
        /// The client that received the data.
        client: SocketAddrV4,
        /// The client that had asked for the data.
        meant_for: SocketAddrV4,
    },
    /// A member broke one of the rules by which shards share the common address.
    Shard {
        /// The time of the violation.
        at: Nanos,
        /// The member that broke the rule.
        member: MemberId,
        /// The rule that was broken.
        fault: super::ShardFault,
    },
    /// A member sent a packet after a later packet of the same SA or client.
    Reordered {
        /// The time at which the late packet was sent.
        at: Nanos,
        /// The member that sent the packet.
        member: MemberId,
        /// The network to which the packet was sent.
        side: Side,
    },
    /// An invariant violation: two members hold the ownership lease at the same time.
    TwoLeases {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The members that hold the ownership lease at the same time.
        members: Vec<MemberId>,
    },
    /// A term has two leaders, or the same leader again after a restart. This means that a vote was
    /// lost.
    TwoLeaders {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The Raft term.
        term: u64,
        /// The two leaders of the same Raft term, each with its boot count.
        leaders: [(MemberId, u64); 2],
    },
    /// A member sent from the common or inside address without a lease.
    SpokeWithoutLease {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The member that sent a frame without holding the ownership lease.
        member: MemberId,
    },
    /// A sequence number, and so a nonce, was used twice under one SPI.
    NumberTwice {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The member that reused the ESP sequence number.
        member: MemberId,
        /// The outbound SPI under which a sequence number was used twice.
        spi: u32,
        /// The reused ESP IV, which equals the sequence number.
        iv: u64,
    },
    /// An IKE message was retransmitted with different contents (RFC 7296 section 2.1). The
    /// original was sent before it was committed, so the next owner did not know it. This violates
    /// invariant 3 ("commit before send").
    RepeatedDifferently {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The member that sent a second, different IKE message with the same Message ID.
        member: MemberId,
        /// The IKE Message ID that was used for two different messages.
        message_id: u32,
    },
    /// Two IKE messages have the same IV under one key.
    IvTwice {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The member that sent the second IKE message with the same IV.
        member: MemberId,
        /// The Message ID of the second IKE message with the same IV.
        message_id: u32,
    },
    /// An invariant violation: a peer's packet was forwarded to the targets twice.
    DeliveredTwice {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The member that forwarded a peer's packet to the targets a second time.
        member: MemberId,
        /// The simulated client whose request was delivered twice.
        client: Ipv4Addr,
        /// The number of the simulated client's request that was delivered twice.
        request: u64,
    },
    /// A packet was delivered although no registered majority had its mark.
    MarkNotHeld {
        /// The time of the delivery.
        at: Nanos,
        /// The member that delivered the packet.
        member: MemberId,
        /// The packet's SPI.
        spi: Spi,
        /// The packet's sequence number.
        sequence: u64,
    },
    /// An owner would accept a packet that an earlier owner has delivered.
    ResumedTooLow {
        /// The time of the resumption or of the delivery, whichever was later.
        at: Nanos,
        /// The later owner's term.
        term: u64,
        /// The packet's SPI.
        spi: Spi,
        /// The packet's sequence number.
        sequence: u64,
    },
    /// A member sent cleartext, or a protocol other than ESP, IKE, ARP and the test of a site's
    /// router, on the outside network.
    ClearOutside {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The member that sent cleartext on the outside network.
        member: MemberId,
    },
    /// A packet came out of a tunnel whose selectors do not allow it.
    ForeignPacket {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The member that forwarded a packet that its tunnel's selectors do not allow.
        member: MemberId,
        /// The inner source address of the packet that its tunnel's selectors do not allow.
        source: Ipv4Addr,
    },
    /// A packet reached a target although the access rules of its peer's connection forbid it.
    ForbiddenPacket {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The member that forwarded the packet that violates the invariant.
        member: MemberId,
        /// The flow of the packet that violates the invariant, and the target (backend server) that
        /// it went to.
        request: Request,
    },
    /// A packet went to a target or a port that does not belong to its service.
    OutsideService {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The member that forwarded the packet that violates the invariant.
        member: MemberId,
        /// The flow of the packet that violates the invariant, and the target (backend server) that
        /// it went to.
        request: Request,
    },
    /// An established flow moved to another target without a cause.
    FlowMoved {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The member that forwarded the packet that violates the invariant.
        member: MemberId,
        /// The flow of the packet that violates the invariant, and the target (backend server) that
        /// it went to.
        request: Request,
        /// The number of the target (backend server) that the flow went to before it moved.
        from: u8,
    },
    /// The owner does not know a Child SA that the cluster has confirmed to the peer.
    ForgottenSa {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The active member that does not know the Child SA.
        member: MemberId,
        /// The cluster's inbound SPI of the Child SA that the owner has lost.
        spi: Spi,
    },
    /// A member's queue exceeds its limit.
    QueueTooLong {
        /// The simulation time at which the invariant was violated.
        at: Nanos,
        /// The member whose queue exceeds its limit.
        member: MemberId,
        /// The name of the member's queue that exceeds its limit.
        queue: &'static str,
        /// The length of the member's queue that exceeds its limit.
        length: usize,
    },
    /// Two members applied the same log entries but have different states.
    StatesDiffer {
        /// The applied Raft log index at which two members' states differ.
        applied: u64,
        /// The two members whose replicated states differ, each with the digest of its state.
        hashes: [(MemberId, u64); 2],
    },
    /// A witness's snapshot does not give a full member the owner's state.
    SecretsDiffer {
        /// The member without the log key.
        member: MemberId,
    },
    /// A member halted unexpectedly.
    Halted {
        /// The simulated member that halted unexpectedly.
        member: MemberId,
        /// The reason that the simulated member gave for halting.
        reason: String,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// The invariant checker and its record of everything observed so far.
#[derive(Debug, Clone, Default)]
pub struct Checks {
    addresses: BTreeSet<Ipv4Addr>,
    /// Every (SA pair, SPI, IV) seen on the outside network. The pair is included because a peer
    /// that answers an old request again reuses an earlier SPI for another pair with different
    /// keys.
    sealed: HashSet<(Option<Spi>, u32, u64)>,
    /// The SA pair that each member uses for an outbound SPI.
    pairs: HashMap<(MemberId, u32), Spi>,
    /// Every protected IKE message the cluster sent.
    ike: HashMap<IkeKey, Vec<u8>>,
    /// The protected IKE messages, indexed by the SPIs of their IKE SA and their IV.
    ike_ivs: HashMap<(u64, u64, [u8; 8]), Vec<u8>>,
    /// Every simulated client request that was forwarded to the targets.
    delivered: HashSet<(Ipv4Addr, u64)>,
    /// The leader of each Raft term, with its boot count.
    leaders: HashMap<u64, (MemberId, u64)>,
    /// The state hash at each applied index, from the first member seen at that index.
    states: HashMap<u64, (MemberId, u64)>,
    /// The Child SAs that were deleted or whose deletion was proposed.
    removed: HashSet<Spi>,
    /// The member that last sent a frame from one of the cluster's addresses.
    speaker: Option<MemberId>,
    /// The history of which member sends from the cluster's addresses: the time of each change, and
    /// the new sender.
    senders: Vec<(Nanos, MemberId)>,
    /// Whether the simulation has rolled any disks back to an earlier state.
    forked: bool,
    /// The members that resumed after a VM pause, with the time until which each may still believe
    /// in an expired lease.
    woken: BTreeMap<MemberId, Nanos>,
    /// The NAT prefix mappings that may translate the clients' source addresses before targets see
    /// them.
    mappings: Vec<holdfast_ipsec::PrefixMap>,
    /// The latest IV of each installed outbound SA, if the order of ESP packets is checked.
    latest_ivs: Option<HashMap<(MemberId, u32), u64>>,
    /// The latest request of each client at each member, if the order of requests is checked.
    latest_requests: Option<HashMap<(MemberId, Ipv4Addr), u64>>,
    violations: Vec<Violation>,
    synchronisation: bool,
    /// The test for clients whose requests must come from an address on the inside network.
    source_nat: Option<fn(Ipv4Addr) -> bool>,
}

impl Checks {
    /// Creates the invariant checker for a simulated cluster that owns `addresses`.
    pub(crate) fn new(addresses: impl IntoIterator<Item = Ipv4Addr>) -> Self {
        Self { addresses: addresses.into_iter().collect(), ..Self::default() }
    }

    pub(crate) fn expect_mapping(&mut self, map: holdfast_ipsec::PrefixMap) {
        self.mappings.push(map);
    }

    pub(crate) const fn expect_source_nat(&mut self, is_translated: fn(Ipv4Addr) -> bool) {
        self.source_nat = Some(is_translated);
    }

    /// Exempts INFORMATIONAL requests with Message ID zero from the retransmission check. They may
    /// be synchronization requests, which are regenerated instead of retransmitted (RFC 6311
    /// section 5.1).
    pub(crate) fn allow_synchronisation(&mut self) {
        self.synchronisation = true;
    }

    pub(crate) fn expect_esp_in_order(&mut self) {
        self.latest_ivs.get_or_insert_default();
    }

    pub(crate) fn expect_requests_in_order(&mut self, is_expected: bool) {
        self.latest_requests = is_expected.then(HashMap::new);
    }

    /// Returns the invariant violations that the simulation has found so far.
    #[must_use]
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// Returns each member that began to send from the cluster's addresses, with the time when it
    /// began.
    #[must_use]
    pub fn senders(&self) -> &[(Nanos, MemberId)] {
        &self.senders
    }

    /// Returns the number of ESP packets that the cluster sent.
    #[must_use]
    pub fn sealed(&self) -> usize {
        self.sealed.len()
    }

    pub(crate) const fn is_forked(&self) -> bool {
        self.forked
    }

    pub(crate) fn report(&mut self, violation: Violation) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(violation);
        }
    }

    /// Records that a Child SA was deleted or is about to be deleted.
    pub(crate) fn removed(&mut self, spi: Spi) {
        self.removed.insert(spi);
    }

    /// Checks that the owner knows a Child SA that was confirmed to its peer, unless the SA was
    /// deleted.
    pub(crate) fn acknowledged(&mut self, at: Nanos, member: MemberId, spi: Spi, known: bool) {
        if !known && !self.removed.contains(&spi) {
            self.report(Violation::ForgottenSa { at, member, spi });
        }
    }

    /// Records that an operator forced one member to run without the others, which drops every SA.
    ///
    /// Earlier replicated states are no longer compared. A response in flight may still confirm an
    /// old SA to a peer, so the SAs that members have sent with count as deleted, like the SAs in
    /// `acknowledged`.
    pub(crate) fn quorum_forced(&mut self, acknowledged: impl IntoIterator<Item = Spi>) {
        self.removed.extend(acknowledged);
        self.removed.extend(self.pairs.values().copied());
        self.states.clear();
    }

    /// Records that simulated disks were rolled back, which starts a new history of the replicated
    /// state. Packets sent earlier still count for the nonce and replay checks.
    pub(crate) fn history_forked(&mut self, acknowledged: impl IntoIterator<Item = Spi>) {
        self.quorum_forced(acknowledged);
        // The cluster may send requests whose Message IDs the lost history has already used.
        self.ike.clear();
        self.forked = true;
    }

    /// Checks that members have the same state at the same applied index.
    ///
    /// After a disk rollback, members may keep the lost history until they learn of the rollback,
    /// so only their final states are compared.
    pub(crate) fn state(&mut self, member: MemberId, applied: u64, hash: u64) {
        if self.forked {
            return;
        }
        let (first, expected) = *self.states.entry(applied).or_insert((member, hash));
        if expected != hash {
            let hashes = [(first, expected), (member, hash)];
            self.report(Violation::StatesDiffer { applied, hashes });
        }
    }

    /// Checks that all simulated members end with the same replicated state, if the simulation has
    /// rolled disks back.
    pub(crate) fn last_states(&mut self, states: Vec<(MemberId, u64, u64)>) {
        if std::mem::take(&mut self.forked) {
            self.states.clear();
            states
                .into_iter()
                .for_each(|(member, applied, hash)| self.state(member, applied, hash));
        }
    }

    /// Checks that the owner's `key` turns a witness's state into the owner's. Their hashes do not
    /// cover the secrets.
    pub(crate) fn secrets(
        &mut self,
        member: MemberId,
        locked: &State,
        full: &State,
        key: &RecipientKey,
    ) {
        let opened = State::restore_as(Some(key), &locked.snapshot()).map(|it| it.snapshot());
        if locked.applied() == full.applied() && opened != Ok(full.snapshot()) {
            self.report(Violation::SecretsDiffer { member });
        }
    }

    /// Checks that a member's queue, given as name and length, does not exceed `bound`.
    pub(crate) fn queue(
        &mut self,
        at: Nanos,
        member: MemberId,
        queue: (&'static str, usize),
        bound: usize,
    ) {
        let (queue, length) = queue;
        if length > bound {
            self.report(Violation::QueueTooLong { at, member, queue, length });
        }
    }

    /// Records that a member resumed after its machine and clock were paused. The member cannot
    /// know that its lease has expired and may rely on it until `until`. All other invariants still
    /// apply.
    pub(crate) fn woken(&mut self, member: MemberId, until: Nanos) {
        self.woken.insert(member, until);
    }

    /// Returns whether a member may still believe in an expired lease after a VM pause.
    pub(crate) fn has_stale_lease(&self, at: Nanos, member: MemberId) -> bool {
        self.woken.get(&member).is_some_and(|until| at < *until)
    }

    /// Checks the first part of invariant 1: at most one member holds a lease at any time.
    pub(crate) fn leases(&mut self, at: Nanos, mut holders: Vec<MemberId>) {
        holders.retain(|member| !self.has_stale_lease(at, *member));
        if holders.len() > 1 {
            self.report(Violation::TwoLeases { at, members: holders });
        }
    }

    /// Checks that a term has only one leader, even after a disk rollback. Entries of two leaders
    /// in one term would be indistinguishable.
    pub(crate) fn leads(&mut self, at: Nanos, term: u64, leader: (MemberId, u64)) {
        let first = *self.leaders.entry(term).or_insert(leader);
        if first != leader {
            self.report(Violation::TwoLeaders { at, term, leaders: [first, leader] });
        }
    }

    /// Records which SA pair a member now uses for an outbound SPI.
    pub(crate) fn outbound_installed(&mut self, member: MemberId, outbound: Spi, pair: Spi) {
        self.pairs.insert((member, outbound.get()), pair);
        if let Some(latest) = &mut self.latest_ivs {
            latest.remove(&(member, outbound.get()));
        }
    }

    /// Checks a frame that a member sent: only the lease holder sends (invariant 1), no number is
    /// used twice (invariant 2), and no cleartext leaves on the outside network.
    /// Returns the request that the frame delivers, if any.
    pub(crate) fn sent(
        &mut self,
        at: Nanos,
        member: MemberId,
        side: Side,
        has_lease: bool,
        frame: &[u8],
    ) -> Option<RequestId> {
        // A frame relayed to another member or shard does not originate from this member.
        if is_relayed(frame) || super::shards::is_forwarded(frame) {
            return None;
        }
        let sent = Sent::parse(frame)?;
        let speaks = self.addresses.contains(&sent.source);
        // Every member pings its router from its own address, with a fixed text.
        if !speaks && holdfast_packet::path_test::parse_size_ping(frame).is_some() {
            return None;
        }
        // Packets to the targets carry the peers' source addresses, but only the owner may send
        // them.
        let owners = speaks || (side == Side::Inside && sent.kind != Kind::Arp);
        if owners && !has_lease {
            self.report(Violation::SpokeWithoutLease { at, member });
        }
        if speaks && self.speaker != Some(member) {
            self.speaker = Some(member);
            self.senders.push((at, member));
        }
        match side {
            Side::Outside => {
                self.outside(at, member, sent, frame);
                None
            }
            Side::Inside => self.inside(at, member, sent),
        }
    }

    fn outside(&mut self, at: Nanos, member: MemberId, sent: Sent, frame: &[u8]) {
        let clear = frame.windows(MARKER.len()).any(|window| window == MARKER);
        if clear
            || matches!(sent.kind, Kind::Request { .. } | Kind::Other)
                && !super::site::is_router_test(frame)
        {
            self.report(Violation::ClearOutside { at, member });
        }
        match sent.kind {
            Kind::Esp { spi, iv } => {
                let pair = self.pairs.get(&(member, spi)).copied();
                if !self.sealed.insert((pair, spi, iv)) {
                    self.report(Violation::NumberTwice { at, member, spi, iv });
                }
                if self.latest_ivs.as_mut().and_then(|it| it.insert((member, spi), iv)) > Some(iv) {
                    self.report(Violation::Reordered { at, member, side: Side::Outside });
                }
            }
            Kind::Ike { key, message } => self.ike_message(at, member, key, message),
            _ => {}
        }
    }

    fn ike_message(&mut self, at: Nanos, member: MemberId, key: IkeKey, message: Vec<u8>) {
        let (message_id, repeats_iv) = (key.id, self.repeats_iv(key, &message));
        let may_differ = self.synchronisation && key.is_informational_zero();
        let first = self.ike.entry(key).or_insert_with(|| message.clone());
        if !may_differ && *first != message {
            self.report(Violation::RepeatedDifferently { at, member, message_id });
        } else if repeats_iv {
            self.report(Violation::IvTwice { at, member, message_id });
        }
    }

    /// Returns whether a different message used the same IV. The IV follows the header of the
    /// Encrypted or Encrypted Fragment payload.
    fn repeats_iv(&mut self, key: IkeKey, message: &[u8]) -> bool {
        let offset = if key.fragment == 0 { 32 } else { 36 };
        let iv = message.get(offset..).and_then(|rest| rest.first_chunk::<8>());
        let Some(iv) = iv else { return false };
        let first = self.ike_ivs.entry((key.spi_i, key.spi_r, *iv));
        first.or_insert_with(|| message.to_vec()) != message
    }

    /// Checks that each request has its client's source address and is forwarded only once, even if
    /// the network duplicates it.
    fn inside(&mut self, at: Nanos, member: MemberId, sent: Sent) -> Option<RequestId> {
        let Kind::Request { client, request } = sent.kind else { return None };
        let mut mapped = self.mappings.iter().filter_map(|map| map.to_mapped(client.into()));
        let is_expected = if self.source_nat.is_some_and(|is_translated| is_translated(client)) {
            sent.source.octets()[..3] == super::INSIDE.octets()[..3]
        } else {
            sent.source == client || mapped.any(|mapped| mapped == sent.source)
        };
        if !is_expected {
            self.report(Violation::ForeignPacket { at, member, source: sent.source });
        }
        if !self.delivered.insert((client, request)) {
            self.report(Violation::DeliveredTwice { at, member, client, request });
        }
        let latest = self.latest_requests.as_mut();
        if latest.and_then(|it| it.insert((member, client), request)) > Some(request) {
            self.report(Violation::Reordered { at, member, side: Side::Inside });
        }
        Some((client, request))
    }
}

/// The source address and kind of a frame that a simulated member sent, for the invariant checks.
struct Sent {
    source: Ipv4Addr,
    kind: Kind,
}

#[derive(PartialEq, Eq)]
enum Kind {
    Arp,
    Esp {
        spi: u32,
        iv: u64,
    },
    /// An encrypted IKE message that a simulated member sent.
    Ike {
        key: IkeKey,
        message: Vec<u8>,
    },
    /// Unprotected IKE messages and NAT keepalives.
    IkeInit,
    /// A frame with a simulated client's request, or with the answer to one.
    Request {
        client: Ipv4Addr,
        request: u64,
    },
    Other,
}

/// The fields that an IKE message shares with its retransmissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct IkeKey {
    spi_i: u64,
    spi_r: u64,
    exchange: u8,
    response: bool,
    id: u32,
    fragment: u16,
}

impl IkeKey {
    fn is_informational_zero(self) -> bool {
        const INFORMATIONAL: u8 = 37;
        self.exchange == INFORMATIONAL && self.id == 0 && !self.response
    }

    /// Parses the IKE header (RFC 7296 section 3.1) and the fragment number (RFC 7383 section 2.5),
    /// which follows the first payload's generic header. Returns `None` for IKE_SA_INIT, which is
    /// unprotected and may get a different response each time.
    fn parse(message: &[u8]) -> Option<Self> {
        const IKE_SA_INIT: u8 = 34;
        const ENCRYPTED_FRAGMENT: u8 = 53;
        let header: &[u8; 28] = message.first_chunk()?;
        let (spis, rest) = header.split_first_chunk::<16>()?;
        let &[next, _, exchange, flags, a, b, c, d, ..] = rest else { return None };
        let (spi_i, spi_r) = spis.split_first_chunk::<8>()?;
        if exchange == IKE_SA_INIT {
            return None;
        }
        let fragment = match next {
            ENCRYPTED_FRAGMENT => u16::from_be_bytes(*message.get(32..)?.first_chunk()?),
            _ => 0,
        };
        Some(Self {
            spi_i: u64::from_be_bytes(*spi_i),
            spi_r: u64::from_be_bytes(*spi_r.first_chunk()?),
            exchange,
            response: flags & 0x20 != 0,
            id: u32::from_be_bytes([a, b, c, d]),
            fragment,
        })
    }
}

impl Sent {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let view = ethernet::View::parse(bytes).ok()?;
        if view.ether_type() == ethernet::TYPE_ARP {
            let packet = arp::Repr::parse(view.payload()).ok()?;
            return Some(Self { source: packet.source, kind: Kind::Arp });
        }
        if view.ether_type() == ethernet::TYPE_IPV6 {
            return Self::parse_v6(&ipv6::View::parse(view.payload()).ok()?);
        }
        let ip = ipv4::View::parse(view.payload()).ok()?;
        let kind = match ip.protocol() {
            ipv4::PROTOCOL_ESP => esp(ip.payload()),
            ipv4::PROTOCOL_UDP => read_udp(ip.payload()),
            _ => None,
        };
        Some(Self { source: ip.source(), kind: kind.unwrap_or(Kind::Other) })
    }
}

impl Sent {
    fn parse_v6(ip: &ipv6::View<'_>) -> Option<Self> {
        let kind = match ip.protocol() {
            _ if ndp::is_message(ip) || mld::is_report(ip) => Some(Kind::Arp),
            ipv4::PROTOCOL_ESP => esp(ip.payload()),
            ipv4::PROTOCOL_UDP => read_udp(ip.payload()),
            _ => None,
        };
        Some(Self { source: v4_of(ip.source()), kind: kind.unwrap_or(Kind::Other) })
    }
}

fn read_udp(datagram: &[u8]) -> Option<Kind> {
    let datagram = udp::View::parse(datagram).ok()?;
    let message = match datagram.source_port() {
        udp::PORT_IKE => datagram.payload(),
        udp::PORT_NAT_TRAVERSAL => match udp::NatTraversal::parse(datagram.payload()) {
            udp::NatTraversal::Ike(message) => message,
            udp::NatTraversal::Esp(packet) => return esp(packet),
            _ => return Some(Kind::IkeInit),
        },
        _ => return request(datagram.payload()),
    };
    Some(
        IkeKey::parse(message)
            .map_or(Kind::IkeInit, |key| Kind::Ike { key, message: message.to_vec() }),
    )
}

/// Parses a simulated client's request, which contains its number and the client's address.
fn request(payload: &[u8]) -> Option<Kind> {
    let (request, rest) = payload.split_first_chunk::<8>()?;
    let (client, rest) = rest.split_first_chunk::<4>()?;
    rest.starts_with(MARKER).then(|| Kind::Request {
        client: Ipv4Addr::from_octets(*client),
        request: u64::from_be_bytes(*request),
    })
}

/// Parses an ESP packet's SPI and its explicit IV (RFC 4106), which follows the sequence number.
fn esp(packet: &[u8]) -> Option<Kind> {
    let spi = u32::from_be_bytes(*packet.first_chunk()?);
    let iv = u64::from_be_bytes(*packet.get(8..)?.first_chunk()?);
    Some(Kind::Esp { spi, iv })
}

/// Returns whether a frame is addressed to a member's port, which means that it is being relayed.
pub(super) fn is_relayed(frame: &[u8]) -> bool {
    let is_members = |mac: MacAddr| matches!(mac.0, [2, 0, 0, _, 0, _]);
    ethernet::View::parse(frame).is_ok_and(|view| is_members(view.destination()))
}

/// Returns the MAC address of a member's port, which identifies the member in captures.
pub(crate) fn member_mac(member: MemberId, side: u8) -> MacAddr {
    let [.., low] = member.0.to_be_bytes();
    MacAddr([2, 0, 0, side, 0, low])
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: MemberId = MemberId(1);

    /// Simulates an active node that uses a Child SA and no longer knows it by the time it is
    /// confirmed to the peer. Returns the number of invariant violations.
    fn forget(checks: &mut Checks, pair: u32, meanwhile: impl FnOnce(&mut Checks)) -> usize {
        let pair = Spi::new(pair).expect("an SPI");
        checks.outbound_installed(OWNER, pair, pair);
        meanwhile(checks);
        checks.acknowledged(Nanos::ZERO, OWNER, pair, false);
        checks.violations().len()
    }

    #[test]
    fn simulator_reports_a_lost_child_sa_unless_disks_were_rolled_back() {
        let mut checks = Checks::default();
        assert_eq!(forget(&mut checks, 0x1001, |checks| checks.history_forked([])), 0);
        assert_eq!(forget(&mut checks, 0x1002, |_| {}), 1, "one of the new history");
        assert_eq!(forget(&mut Checks::default(), 0x1001, |_| {}), 1);
    }
}
