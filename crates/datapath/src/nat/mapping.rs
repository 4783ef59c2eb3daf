//! The state of one NAT mapping, and its timeouts.
//!
//! A mapping follows three TCP connections from one source port. With more, only the idle timeout
//! of an established connection ends it.

use crate::control::mutation::{Mutation, mutated};
use holdfast_packet::{PackedFlow, ipv4, tcp};
use std::net::{Ipv4Addr, SocketAddrV4};

/// The idle timeout of UDP mappings (RFC 4787, REQ-5).
const UDP_IDLE_S: u32 = 300;
/// The idle timeout of a UDP mapping that has only talked to one DNS server (RFC 4787, REQ-5a).
/// Resolvers use a new port for each query.
const DNS_IDLE_S: u32 = 30;
const DNS_PORT: u16 = 53;
/// The idle timeout of ICMP echo mappings (RFC 5508, REQ-2).
const ICMP_IDLE_S: u32 = 60;
/// The idle timeouts of established and of unanswered TCP connections (RFC 5382, REQ-5).
pub(super) const ESTABLISHED_IDLE_S: u32 = 7_440;
const TRANSITORY_IDLE_S: u32 = 240;
/// The time for which a closed TCP connection keeps its port: the TIME-WAIT of a Linux server.
const CLOSED_IDLE_S: u32 = 60;
/// The idle timeout of DNS queries, and of TCP connections that are closed or were never
/// established, whose holder is short of ports.
const SCARCE_IDLE_S: u32 = 3;
/// The idle times after which a TCP connection no longer counts as open if it was never established,
/// and if the remote endpoint has closed its side.
const UNESTABLISHED_OPEN_S: u32 = 3;
pub(super) const HALF_CLOSED_OPEN_S: u32 = 120;

/// A protocol that has its own space of ports. ICMP uses the echo identifier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Tcp,
    Udp,
    Icmp,
}

impl Protocol {
    pub(super) const ALL: [Self; 3] = [Self::Tcp, Self::Udp, Self::Icmp];

    #[inline(always)]
    pub(super) const fn of(number: u8) -> Option<Self> {
        // A table needs no branch, which a mix of TCP and UDP would mispredict.
        const BY_NUMBER: [Option<Protocol>; 1 << u8::BITS] = {
            let mut all = [None; _];
            all[ipv4::PROTOCOL_TCP as usize] = Some(Protocol::Tcp);
            all[ipv4::PROTOCOL_UDP as usize] = Some(Protocol::Udp);
            all[ipv4::PROTOCOL_ICMP as usize] = Some(Protocol::Icmp);
            all
        };
        BY_NUMBER[number as usize]
    }

    pub(super) const fn number(self) -> u8 {
        match self {
            Self::Tcp => ipv4::PROTOCOL_TCP,
            Self::Udp => ipv4::PROTOCOL_UDP,
            Self::Icmp => ipv4::PROTOCOL_ICMP,
        }
    }
}

/// An address and a port in 48 bits, with their bytes in the order that [`PackedFlow`] has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Endpoint(pub(super) u64);

impl Endpoint {
    const ADDRESS: u64 = 0xffff_ffff;
    pub(super) const MASK: u64 = (1 << 48) - 1;

    #[inline(always)]
    pub(super) const fn new(address: Ipv4Addr, port: u16) -> Self {
        Self(u32::from_le_bytes(address.octets()) as u64 | (port.swap_bytes() as u64) << 32)
    }

    /// Returns the source and the destination of a flow.
    #[inline(always)]
    pub(super) const fn both(flow: PackedFlow) -> (Self, Self) {
        let [addresses, ports] = flow.words();
        (
            Self(addresses & Self::ADDRESS | (ports & 0xffff) << 32),
            Self(addresses >> 32 | (ports & 0xffff_0000) << 16),
        )
    }

    /// Returns the flow from this endpoint to `to`. An ICMP flow gets the identifier of `to`.
    #[inline(always)]
    pub(super) const fn flow_to(self, to: Self, protocol: u8) -> PackedFlow {
        let from = if protocol == ipv4::PROTOCOL_ICMP { to } else { self };
        let ports = from.0 >> 32 | (to.0 >> 32) << 16;
        PackedFlow::from_words([
            self.0 & Self::ADDRESS | to.0 << 32,
            ports | (protocol as u64) << 32,
        ])
    }

    /// Returns this endpoint as the remote end of a mapping, which has no ICMP identifier.
    #[inline(always)]
    pub(super) const fn as_remote(self, protocol: Protocol) -> Self {
        if matches!(protocol, Protocol::Icmp) { Self(self.0 & Self::ADDRESS) } else { self }
    }

    #[inline(always)]
    pub(super) fn address(self) -> Ipv4Addr {
        (self.0 as u32).to_le_bytes().into()
    }

    #[inline(always)]
    pub(super) const fn port(self) -> u16 {
        ((self.0 >> 32) as u16).swap_bytes()
    }

    #[inline(always)]
    pub(super) fn socket(self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address(), self.port())
    }
}

/// The feature that a mapping serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Source = 1,
    Target = 2,
    Local = 3,
}

/// A mapping's inner endpoint, purpose and flags. Members exchange these bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct State(pub(super) u64);

impl State {
    pub(super) const FREE: Self = Self(0);
    const PURPOSE: u64 = 3 << 48;
    /// The inner endpoint has more remote endpoints than are recorded, so the longest timeout applies.
    const SHARED: u64 = 1 << 50;
    /// The remote endpoint has sent a TCP segment, and its latest one was not a reset.
    const ANSWERED: u64 = 1 << 51;
    const INNER_FIN: u64 = 1 << 52;
    const REMOTE_FIN: u64 = 1 << 53;
    const CLOSED: u64 = Self::INNER_FIN | Self::REMOTE_FIN;
    /// A packet has passed since the controller last looked. Workers therefore store no time, and
    /// rarely write to a mapping that other cores read.
    const ACTIVE: u64 = 1 << 54;
    /// No TCP connection of the mapping has ever been answered. Only a new mapping gets this flag, so
    /// no forged segment can bring it back. Earlier releases never set it, and ignore it.
    const UNESTABLISHED: u64 = 1 << 55;

    #[inline(always)]
    pub(super) const fn new(inner: Endpoint, purpose: Purpose) -> Self {
        Self(inner.0 | (purpose as u64) << 48)
    }

    #[inline(always)]
    pub(super) const fn without_flags(self) -> Self {
        Self(self.0 & (Endpoint::MASK | Self::PURPOSE))
    }

    #[inline(always)]
    pub(super) const fn inner(self) -> Endpoint {
        Endpoint(self.0 & Endpoint::MASK)
    }

    #[inline(always)]
    pub(super) const fn is_for(self, purpose: Purpose) -> bool {
        self.0 & Self::PURPOSE == (purpose as u64) << 48
    }

    #[inline(always)]
    pub(super) const fn active(self) -> Self {
        Self(self.0 | Self::ACTIVE)
    }

    pub(super) const fn idle(self) -> Self {
        Self(self.0 & !Self::ACTIVE)
    }

    #[inline(always)]
    const fn has(self, flags: u64) -> bool {
        self.0 & flags == flags
    }

    pub(super) const fn shared(self) -> Self {
        Self(self.active().0 | Self::SHARED)
    }

    /// Returns the state in which a new mapping begins.
    pub(super) const fn created(self, protocol: Protocol) -> Self {
        if matches!(protocol, Protocol::Tcp) { Self(self.0 | Self::UNESTABLISHED) } else { self }
    }

    /// Makes an answer permanent. This is a step of its own, which only a change of state pays for.
    pub(super) const fn settled(self) -> Self {
        if self.has(Self::ANSWERED) { self.established() } else { self }
    }

    pub(super) const fn established(self) -> Self {
        Self(self.0 & !Self::UNESTABLISHED)
    }

    pub(super) const fn is_shared(self) -> bool {
        self.has(Self::SHARED)
    }

    pub(super) const fn is_closed(self) -> bool {
        self.has(Self::CLOSED)
    }

    /// Returns whether the remote endpoint may still have a TCP connection that was idle for `idle_s`.
    pub(super) const fn is_open(self, idle_s: u32) -> bool {
        match () {
            () if self.is_closed() => false,
            () if self.has(Self::UNESTABLISHED) => idle_s <= UNESTABLISHED_OPEN_S,
            () if !self.has(Self::ANSWERED) => false,
            () => !self.has(Self::REMOTE_FIN) || idle_s <= HALF_CLOSED_OPEN_S,
        }
    }

    /// Returns the state after a packet from the inner endpoint, which has these TCP flags or none.
    #[inline(always)]
    pub(super) const fn after_request(self, flags: u8) -> Self {
        let bits = self.active().0;
        Self(match () {
            () if flags & (tcp::FLAG_SYN | tcp::FLAG_RST | tcp::FLAG_FIN) == 0 => bits,
            () if flags & tcp::FLAG_RST != 0 => bits | Self::CLOSED,
            () if flags & tcp::FLAG_FIN != 0 => bits | Self::INNER_FIN,
            () if self.is_closed() => bits & !(Self::CLOSED | Self::ANSWERED),
            () => bits & !Self::CLOSED,
        })
    }

    /// Returns the state after a packet to the inner endpoint. Sequence numbers are not tracked, so a
    /// reset may be forged: it only shortens the timeout until the next segment (RFC 7857, 2.2).
    #[inline(always)]
    pub(super) const fn after_reply(self, flags: u8) -> Self {
        let bits = self.active().0;
        Self(match () {
            () if flags == 0 => bits,
            () if flags & tcp::FLAG_RST != 0 => bits & !Self::ANSWERED,
            () if flags & tcp::FLAG_FIN != 0 => bits | Self::ANSWERED | Self::REMOTE_FIN,
            () => bits | Self::ANSWERED,
        })
    }

    /// Returns the idle timeout of a mapping with the further TCP connections `others`. `is_scarce`
    /// says whether the holder is short of ports.
    pub(super) fn timeout_s(
        self,
        others: Others,
        protocol: Protocol,
        remote: Endpoint,
        is_scarce: bool,
    ) -> u32 {
        let timeout_s = |state: Self| state.flow_timeout_s(protocol, remote, is_scarce);
        let longest_s = others.states().map(timeout_s).fold(timeout_s(self), u32::max);

        // An owner with an earlier release records answers without clearing the flag.
        let is_unestablished = self.has(Self::UNESTABLISHED) && longest_s < ESTABLISHED_IDLE_S;
        if is_scarce && is_unestablished && !mutated(Mutation::RefusedMappingsKeepPorts) {
            return SCARCE_IDLE_S;
        }
        longest_s
    }

    const fn flow_timeout_s(self, protocol: Protocol, remote: Endpoint, is_scarce: bool) -> u32 {
        match protocol {
            Protocol::Icmp => ICMP_IDLE_S,
            Protocol::Udp if remote.port() != DNS_PORT || self.is_shared() => UDP_IDLE_S,
            Protocol::Udp if is_scarce => SCARCE_IDLE_S,
            Protocol::Udp => DNS_IDLE_S,
            Protocol::Tcp if self.is_shared() => ESTABLISHED_IDLE_S,
            Protocol::Tcp if self.is_closed() && is_scarce => SCARCE_IDLE_S,
            Protocol::Tcp if self.is_closed() => CLOSED_IDLE_S,
            Protocol::Tcp if self.has(Self::ANSWERED) => ESTABLISHED_IDLE_S,
            Protocol::Tcp => TRANSITORY_IDLE_S,
        }
    }
}

/// Up to two further TCP connections of a mapping, because hosts use one source port for several
/// destinations. Each has 16 bits: a fingerprint of its remote endpoint above its three TCP flags of
/// [`State`]. Members exchange these bits.
#[derive(Debug, Clone, Copy)]
pub(super) struct Others(pub(super) u32);

impl Others {
    const SHIFTS: [u32; 2] = [0, u16::BITS];
    const FLAGS: u16 = 0b111;
    const FLAGS_AT: u32 = State::ANSWERED.trailing_zeros();

    fn fingerprint(remote: Endpoint) -> u16 {
        ((remote.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as u16 & !Self::FLAGS)
            .max(Self::FLAGS + 1)
    }

    const fn entry(self, shift: u32) -> u16 {
        (self.0 >> shift) as u16
    }

    const fn state(self, shift: u32) -> State {
        State(((self.entry(shift) & Self::FLAGS) as u64) << Self::FLAGS_AT)
    }

    const fn set(self, shift: u32, entry: u16) -> Self {
        Self(self.0 & !(0xffff << shift) | (entry as u32) << shift)
    }

    pub(super) fn states(self) -> impl Iterator<Item = State> {
        Self::SHIFTS
            .into_iter()
            .filter(move |it| self.entry(*it) != 0)
            .map(move |it| self.state(it))
    }

    /// Changes the state of the connection to `remote`. Returns `None` if there is none.
    pub(super) fn changed(self, remote: Endpoint, after: impl Fn(State) -> State) -> Option<Self> {
        let own = Self::fingerprint(remote);
        let shift = Self::SHIFTS.into_iter().find(|it| self.entry(*it) & !Self::FLAGS == own)?;
        Some(
            self.set(
                shift,
                own | (after(self.state(shift)).0 >> Self::FLAGS_AT) as u16 & Self::FLAGS,
            ),
        )
    }

    /// Adds a connection to `remote`. Returns `None` if both others may still be open.
    pub(super) fn with(self, remote: Endpoint) -> Option<Self> {
        let is_free = |shift: &u32| self.entry(*shift) == 0 || self.state(*shift).is_closed();
        Some(self.set(Self::SHIFTS.into_iter().find(is_free)?, Self::fingerprint(remote)))
    }
}

/// The identity of a mapping as seen from its inner endpoint.
#[derive(Debug, Clone, Copy)]
pub(super) struct Key {
    pub(super) holder: u64,
    pub(super) protocol: Protocol,
    /// The inner endpoint and the purpose, without flags.
    pub(super) state: State,
    /// The remote endpoint. It is part of the identity only for NAT delivery.
    pub(super) remote: Endpoint,
}

impl Key {
    /// Returns the key for a flow from an inner endpoint, if its protocol can be translated.
    #[inline(always)]
    pub(super) fn of(holder: u64, flow: PackedFlow, purpose: Purpose) -> Option<Self> {
        let (protocol, (inner, remote)) = (Protocol::of(flow.protocol())?, Endpoint::both(flow));
        let (state, remote) = (State::new(inner, purpose), remote.as_remote(protocol));
        Some(Self { holder, protocol, state, remote })
    }

    /// Returns whether one of the holder's mappings, with this state and remote endpoint, has this key.
    #[inline(always)]
    pub(super) fn matches(&self, state: State, remote: Endpoint) -> bool {
        state.without_flags() == self.state
            && (remote == self.remote || !self.state.is_for(Purpose::Target))
    }

    #[inline(always)]
    pub(super) const fn hash(&self, seed: u64) -> u64 {
        let service = if self.state.is_for(Purpose::Target) { self.remote.0 } else { 0 };
        let inner = self.state.0 | (self.protocol as u64) << 56;
        PackedFlow::from_words([inner, self.holder ^ service]).quick_hash(seed)
    }
}
