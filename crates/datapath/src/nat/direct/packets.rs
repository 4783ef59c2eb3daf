//! The workers' part of NAT for direct clients: judges packets by their mappings, and rewrites them.

use super::state::{Stage, State};
use super::{DirectLink, DirectMapping, DirectNat, Entry, FIRST_PORT, Found, mac_bits};
use crate::control::mutation::{Mutation, mutated};
use crate::nat::mapping::Endpoint;
use arrayvec::ArrayVec;
use holdfast_crypto::prefetch_near;
use holdfast_ipsec::DropReason;
use holdfast_packet::napt::{self, End, Message, Plain};
use holdfast_packet::tcp::{self, EmptySegment, FLAG_ACK, FLAG_FIN, FLAG_RST, FLAG_SYN};
use holdfast_packet::{BURST, Flow, Nanos, PackedFlow, icmp, ipv4};
use std::net::SocketAddrV4;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The maximum number of resets to clients, and of resets to servers, within [`RESET_INTERVAL_MS`].
const RESETS_PER_INTERVAL: u64 = 100;
const RESET_INTERVAL_MS: u64 = 100;

/// The verdict on a packet that must not pass.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DirectRefusal {
    pub(crate) reason: DropReason,
    /// The reset for the packet's sender, whose connection cannot continue.
    pub(crate) reset: Option<EmptySegment>,
}

impl From<DropReason> for DirectRefusal {
    fn from(reason: DropReason) -> Self {
        Self { reason, reset: None }
    }
}

/// A rate limit that all workers share. It holds the number of resets that all intervals so far
/// have used or let pass.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct ResetLimit(AtomicU64);

impl ResetLimit {
    fn allows(&self, now: Nanos) -> bool {
        let first = now.ms() / RESET_INTERVAL_MS * RESETS_PER_INTERVAL;
        let spent = self.0.load(Relaxed);
        let next = spent.max(first) + 1;

        next <= first + RESETS_PER_INTERVAL
            && self.0.compare_exchange(spent, next, Relaxed, Relaxed).is_ok()
    }
}

/// The fields of a TCP segment that a mapping judges.
#[derive(Clone, Copy)]
struct Segment {
    from: Endpoint,
    to: Endpoint,
    /// The flags SYN, ACK, FIN and RST.
    flags: u8,
    sequence: u32,
    acknowledgement: u32,
    has_data: bool,
}

impl Segment {
    #[inline(always)]
    fn of(packet: &[u8]) -> Option<Self> {
        let ip = ipv4::View::parse(packet).ok()?;
        if ip.protocol() != ipv4::PROTOCOL_TCP || ip.is_fragment() {
            return None;
        }

        let header = tcp::View::parse(ip.payload()).ok()?;
        Some(Self {
            from: Endpoint::new(ip.source(), header.source_port()),
            to: Endpoint::new(ip.destination(), header.destination_port()),
            flags: header.flags() & (FLAG_SYN | FLAG_ACK | FLAG_FIN | FLAG_RST),
            sequence: header.sequence(),
            acknowledgement: header.acknowledgement(),
            has_data: ip.payload().len() > tcp::HEADER_LEN + header.options().len(),
        })
    }

    const fn is_reset(self) -> bool {
        self.flags & FLAG_RST != 0
    }

    /// Returns whether the segment acknowledges exactly the SYN with this sequence number.
    const fn acknowledges(self, syn: u32) -> bool {
        self.flags & FLAG_ACK != 0 && self.acknowledgement == syn.wrapping_add(1)
    }

    /// Refuses the segment, and resets its sender's connection if `limit` allows (RFC 9293, 3.5.2).
    #[cold]
    fn reset(self, reason: DropReason, limit: &ResetLimit, now: Nanos) -> DirectRefusal {
        let is_answered = self.flags & (FLAG_ACK | FLAG_RST) == FLAG_ACK && limit.allows(now);
        let reset = is_answered.then(|| EmptySegment {
            flow: Flow::V4(self.to.flow_to(self.from, ipv4::PROTOCOL_TCP).key()),
            sequence: self.acknowledgement,
            acknowledgement: 0,
            flags: FLAG_RST,
        });
        DirectRefusal { reason, reset }
    }
}

/// Returns the two ends of an ICMP error about a TCP segment, in the direction of the error.
fn error_ends(packet: &[u8]) -> Result<(Endpoint, Endpoint), DropReason> {
    match Message::of(packet, icmp::TYPE_ECHO_REPLY) {
        Some(Message::Error(flow)) if flow.protocol() == ipv4::PROTOCOL_TCP => {
            Ok(Endpoint::both(flow))
        }
        _ => Err(DropReason::DirectUnsupported),
    }
}

/// Returns the sequence number of the segment that an ICMP error quotes.
fn quoted_sequence(packet: &[u8]) -> Option<u32> {
    let quote = ipv4::View::parse(packet).ok()?.payload().get(icmp::HEADER_LEN..)?;
    let header_len = usize::from(quote.first()? & 0x0f) * 4;
    let after_ports = quote.get(header_len + 2 * size_of::<u16>()..)?;
    after_ports.first_chunk().copied().map(u32::from_be_bytes)
}

impl DirectNat {
    /// Prefetches the mappings of a burst's flows from clients, each given with its NAT address. The
    /// index is fetched for all flows before it is read, so that their cache misses overlap.
    #[inline]
    pub(crate) fn prefetch_requests<'a>(flows: impl Iterator<Item = (&'a Self, PackedFlow)>) {
        let searches = flows.take(BURST).map(|(nat, flow)| {
            let (client, service) = Endpoint::both(flow);
            (nat, nat.hash(client, service))
        });
        let searches: ArrayVec<_, BURST> = searches.collect();

        searches.iter().for_each(|(nat, hash)| nat.index.prefetch(*hash));
        for (nat, hash) in &searches {
            if let Some(port) = nat.index.candidates(*hash).next() {
                nat.prefetch_port(port);
            }
        }
    }

    /// Prefetches the mapping of a port.
    #[inline(always)]
    pub(crate) fn prefetch_port(&self, port: u16) {
        prefetch_near(&self.slots[usize::from(port)], 1);
    }

    /// Returns the client's flow in the mapping of a port. The port may be free, so the result
    /// serves only for prefetching.
    #[inline(always)]
    pub(crate) fn flow_at(&self, port: u16) -> PackedFlow {
        self.port(port).flow()
    }

    /// Records an admitted packet from a client, and returns its mapping. `choose` is called for the
    /// first SYN of a connection, and returns its server.
    #[inline]
    pub(crate) fn on_request(
        &self,
        packet: &[u8],
        link: DirectLink,
        now: Nanos,
        choose: impl FnOnce() -> Result<SocketAddrV4, DropReason>,
    ) -> Result<DirectMapping<'_>, DirectRefusal> {
        let Some(segment) = Segment::of(packet) else { return Ok(self.on_client_error(packet)?) };
        let Found { connection, handshake } = self.find(segment.from, segment.to);

        if segment.flags == FLAG_SYN {
            // If the client has lost an open connection, it resets the server's challenge ACK.
            return match connection.filter(|it| !it.state.is_closed()) {
                Some(open) => Ok(open),
                None => Ok(self.on_syn(segment, link, handshake, choose)?),
            };
        }

        let mapping = match (connection, handshake) {
            (_, Some(handshake)) if handshake.confirm(segment) => {
                connection.into_iter().for_each(DirectMapping::end);
                handshake
            }
            (Some(connection), _) => connection,
            (None, Some(handshake)) if segment.is_reset() && !segment.has_data => {
                return Ok(handshake);
            }
            (None, Some(_)) => return Err(DropReason::DirectUnconfirmed.into()),
            (None, None) => {
                return Err(segment.reset(DropReason::DirectNoMapping, &self.client_resets, now));
            }
        };
        if mapping.state.after_request(segment.flags) != mapping.state {
            mapping.update(move |state| state.after_request(segment.flags));
        }
        mapping.learn(link);
        Ok(mapping)
    }

    /// Returns the mapping for a SYN, which is `earlier` if the SYN is a retransmission.
    #[inline(never)]
    fn on_syn<'a>(
        &'a self,
        syn: Segment,
        link: DirectLink,
        earlier: Option<DirectMapping<'a>>,
        choose: impl FnOnce() -> Result<SocketAddrV4, DropReason>,
    ) -> Result<DirectMapping<'a>, DropReason> {
        if let Some(earlier) = earlier {
            if earlier.slot.client_sequence.load(Relaxed) == syn.sequence && !syn.has_data {
                earlier.learn(link);
                return Ok(earlier);
            }
            earlier.end();
        }

        // The choice comes first, because the target may have another delivery.
        let target = choose()?;
        if syn.has_data {
            return Err(DropReason::DirectUnconfirmed);
        }
        if !self.admits(syn.from) {
            return Err(DropReason::DirectPortsExhausted);
        }
        let port = self.take_next().ok_or(DropReason::DirectPortsExhausted)?;
        let entry = Entry {
            state: State::new(syn.from, link.side),
            service: syn.to,
            target: Endpoint::new(*target.ip(), target.port()),
            mac: link.mac.map_or(0, mac_bits),
            client_sequence: syn.sequence,
            server_sequence: 0,
        };
        Ok(self.fill(port, entry))
    }

    /// Returns the mapping for an ICMP error about a server's segment. An error neither refreshes
    /// nor ends a mapping (RFC 5508, REQ-6).
    #[cold]
    fn on_client_error(&self, packet: &[u8]) -> Result<DirectMapping<'_>, DropReason> {
        let (client, service) = error_ends(packet)?;
        self.find(client, service).connection.ok_or(DropReason::DirectNoMapping)
    }

    /// Records a packet that is addressed to the NAT address, and returns its mapping.
    #[inline]
    pub(crate) fn on_reply(
        &self,
        packet: &[u8],
        now: Nanos,
    ) -> Result<DirectMapping<'_>, DirectRefusal> {
        let Some(segment) = Segment::of(packet) else { return Ok(self.on_server_error(packet)?) };
        let Some(mapping) = self.accept(segment.from, segment.to) else {
            if segment.to.port() < FIRST_PORT {
                return Err(DropReason::DirectNoMapping.into());
            }
            return Err(segment.reset(DropReason::DirectNoMapping, &self.server_resets, now));
        };

        if mapping.state.stage() != Stage::Confirmed {
            return mapping.on_answer(segment, now).map(|()| mapping);
        }
        if mapping.state.after_reply(segment.flags) != mapping.state {
            mapping.update(move |state| state.after_reply(segment.flags));
        }
        Ok(mapping)
    }

    /// Returns the mapping of the endpoint `to`, if `from` is its server.
    #[inline(always)]
    fn accept(&self, from: Endpoint, to: Endpoint) -> Option<DirectMapping<'_>> {
        let mapping = self.port(to.port());
        let is_mapped = to.address() == self.address && mapping.state.is_live();
        (is_mapped && mapping.server() == from).then_some(mapping)
    }

    /// Returns the mapping for an ICMP error about a client's segment.
    #[cold]
    fn on_server_error(&self, packet: &[u8]) -> Result<DirectMapping<'_>, DropReason> {
        let (server, external) = error_ends(packet)?;
        let mapping = self.accept(server, external).ok_or(DropReason::DirectNoMapping)?;

        // During the handshake, any other quote has the data of the port's previous client.
        let quotes_syn =
            quoted_sequence(packet) == Some(mapping.slot.client_sequence.load(Relaxed));
        let may_pass = mapping.state.stage() == Stage::Confirmed || quotes_syn;
        may_pass.then_some(mapping).ok_or(DropReason::DirectUnconfirmed)
    }
}

impl DirectMapping<'_> {
    /// Judges a server's segment for a mapping that is not confirmed.
    #[inline(never)]
    fn on_answer(self, segment: Segment, now: Nanos) -> Result<(), DirectRefusal> {
        let answers_syn =
            segment.acknowledges(self.slot.client_sequence.load(Relaxed)) && !segment.has_data;
        if answers_syn && segment.flags == FLAG_SYN | FLAG_ACK {
            self.slot.server_sequence.store(segment.sequence, Relaxed);
            self.update(State::answered);
            return Ok(());
        }
        if answers_syn && segment.is_reset() || mutated(Mutation::DirectHandshakeUnchecked) {
            return Ok(());
        }
        if segment.is_reset() || self.state.stage() == Stage::Answered {
            return Err(DropReason::DirectUnconfirmed.into());
        }

        // The server still has an earlier connection on this port. A reset does not end TIME-WAIT
        // on every server (RFC 1337), so the client's next SYN must get another port.
        self.end();
        Err(segment.reset(DropReason::DirectUnconfirmed, &self.nat.server_resets, now))
    }

    /// Confirms a handshake if the client's segment acknowledges the server's SYN.
    fn confirm(self, segment: Segment) -> bool {
        self.state.stage() == Stage::Answered
            && segment.flags & (FLAG_SYN | FLAG_RST) == 0
            && segment.acknowledges(self.slot.server_sequence.load(Relaxed))
            && self.update(State::confirmed)
    }

    /// Records the client's MAC address if the mapping has none. A known address never changes,
    /// because a forged segment would then redirect the replies.
    #[inline(always)]
    fn learn(self, link: DirectLink) {
        if self.slot.mac.load(Relaxed) == 0
            && link.side == self.state.side()
            && let Some(mac) = link.mac
        {
            self.slot.mac.store(mac_bits(mac), Relaxed);
            if self.nat.port(self.port).state.stage() == Stage::Confirmed {
                self.mark_changed();
            }
        }
    }

    /// Translates a client's segment or ICMP error for the server.
    #[inline(always)]
    pub(crate) fn rewrite_request(self, packet: &mut [u8]) {
        let external = self.external();
        rewrite(packet, Endpoint::new(*external.ip(), external.port()), self.server());
    }

    /// Translates a server's segment or ICMP error for the client.
    #[inline(always)]
    pub(crate) fn rewrite_reply(self, packet: &mut [u8]) {
        rewrite(packet, self.service(), self.state.client());
    }
}

#[inline(always)]
fn rewrite(packet: &mut [u8], from: Endpoint, to: Endpoint) {
    if let Some(mut plain) = Plain::of(packet) {
        return plain.set_flow(from.flow_to(to, ipv4::PROTOCOL_TCP));
    }
    napt::set_endpoint(packet, End::Destination, to.socket());
    napt::set_endpoint(packet, End::Source, from.socket());
}
