//! Node: source NAT and NAT delivery of decrypted packets.
//!
//! ```text
//!   each flow:    SA of the replies -> holder -> `search`
//!   each packet:  plain and mapped? --yes--> rewrite and send
//!                       '--no--> MTU, MSS, hairpinning -> find or create the mapping, or wait
//! ```
//!
//! Translation comes last, so that access rules, load balancing and errors to the peer see the
//! peer's own address.
//!
//! If several tunnels may use one address, the tunnel that carries the replies decides whether the
//! address is translated.

use crate::control::counters::Metric;
use crate::control::tables::{SaRef, Tables};
use crate::nat::mapping::Purpose;
use crate::nat::ports::Waiter;
use crate::nat::search::{Found, SearchId, Searches};
use crate::nat::table::NatPeer;
use crate::nodes::access::allows_on;
use crate::nodes::delivery::{link, put_link, send_linked};
use crate::nodes::distribute::Passed;
use crate::nodes::inner::Inner;
use crate::nodes::link::is_bgp;
use crate::state::destinations::SourceNat;
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_ipsec::{DropReason, SaSlot};
use holdfast_packet::ethernet::{HEADER_LEN, TYPE_IPV4};
use holdfast_packet::napt::{self, End, Plain};
use holdfast_packet::{
    BURST, Flow, FlowKey, MacAddr, PackedFlow, PacketBuf, Port, Side, ipv4, tcp,
};
use std::net::Ipv4Addr;

/// The receiver from which a peer's address may be hidden.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Hidden {
    Hop(SourceNat),
    Backend,
}

/// A run of decrypted packets that may need stateful NAT.
#[derive(Debug, Clone, Copy)]
struct Request {
    flow: PackedFlow,
    hidden: Hidden,
    reply_sa: Option<SaSlot>,
    answer: Answer,
}

#[derive(Debug, Clone, Copy)]
enum Answer {
    Unknown,
    Untranslated,
    Searched(SearchId),
}

/// The requests of a burst, and then their answers.
pub(crate) struct Requests<'a> {
    list: ArrayVec<Request, BURST>,
    searches: Searches<'a>,
}

/// The position of a request in its [`Requests`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestId(u8);

impl Requests<'_> {
    #[inline(always)]
    pub(crate) const fn new() -> Self {
        Self { list: ArrayVec::new_const(), searches: Searches::new() }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Adds a request if the flow is IPv4, and prefetches the policy for its replies.
    #[inline(always)]
    pub(crate) fn add<K: Inner>(
        &mut self,
        tables: &Tables,
        mut flow: K,
        hidden: Hidden,
    ) -> Option<RequestId> {
        let (flow, id) = (*flow.as_v4()?, RequestId(self.list.len() as u8));
        tables.spd.prefetch(flow.key().src);
        self.list.push(Request { flow, hidden, reply_sa: None, answer: Answer::Unknown });
        Some(id)
    }

    /// Returns whether the flow of a request keeps its source address.
    #[inline(always)]
    pub(crate) fn is_untranslated(&self, RequestId(at): RequestId) -> bool {
        matches!(self.list.get(usize::from(at)), Some(Request { answer: Answer::Untranslated, .. }))
    }

    /// Returns the mapping for a request. Without one, the slow path has to look further.
    #[inline(always)]
    pub(crate) fn found(&self, RequestId(at): RequestId) -> Option<Found<'_>> {
        let Answer::Searched(search) = self.list.get(usize::from(at))?.answer else { return None };
        self.searches.found(search)
    }
}

impl Tables {
    /// Returns the SA that carries the replies of a flow from a peer.
    #[inline(always)]
    pub(super) fn reply_sa(&self, connection: PackedFlow) -> Option<SaSlot> {
        let replies = connection.key().reversed();
        let sa = if !self.versions.has_only_policies {
            self.policy(&Flow::V4(replies))
        } else {
            self.spd.lookup(&replies).copied()
        };
        sa.map(|sa| sa.slot)
    }

    /// Returns the peer of the SA in `slot` if its flow gets source NAT.
    fn translated_peer(&self, slot: SaSlot, connection: PackedFlow) -> Option<NatPeer> {
        self.nat.peer(slot).filter(|it| it.source_nat && !self.is_nat_exempt(it, connection.key()))
    }

    /// Returns whether a flow keeps its source because it is for another peer. The inside router may
    /// send the packets back, and the NAT address would then pass selectors that exclude the sender.
    #[inline(never)]
    pub(crate) fn is_nat_exempt(&self, peer: &NatPeer, flow: FlowKey) -> bool {
        let enters_tunnel = |src| {
            self.policy(&Flow::V4(FlowKey { src, ..flow })).is_some_and(|sa| sa != SaRef::MEMBER)
        };
        // A range such as 0.0.0.0/0 must not take source NAT from the hosts that no tunnel leads to.
        self.is_behind_tunnel(flow.dst.into())
            && (self.access.book().is_in_site(flow.dst)
                || peer.address.into_iter().chain(peer.previous).any(enters_tunnel))
    }

    /// Answers `requests`, whose policies have been prefetched.
    #[inline(never)]
    pub(crate) fn find_mappings<'a>(&'a self, Requests { list, searches }: &mut Requests<'a>) {
        for Request { flow, reply_sa, .. } in list.iter_mut() {
            *reply_sa = self.reply_sa(*flow).inspect(|slot| self.nat.peers.prefetch(*slot));
        }
        for Request { flow, hidden, reply_sa, answer } in list {
            let Some(slot) = *reply_sa else { continue };
            let peer = self.nat.peers.get(slot);
            let is_translated = |peer: &NatPeer, nat| {
                peer.source_nat
                    && (nat == SourceNat::Always || !self.is_nat_exempt(peer, flow.key()))
            };
            let purpose = match *hidden {
                Hidden::Backend => Purpose::Target,
                Hidden::Hop(nat) if peer.is_some_and(|it| is_translated(it, nat)) => {
                    Purpose::Source
                }
                Hidden::Hop(_) => {
                    *answer = Answer::Untranslated;
                    continue;
                }
            };
            if let Some(&NatPeer { holder, address: Some(address), .. }) = peer
                && let Some(address) = self.nat.address(address)
                && let Some(search) = searches.add(address, holder, *flow, purpose)
            {
                *answer = Answer::Searched(search);
            }
        }
        searches.run();
    }

    /// Returns the Ethernet header for packets that are routed to `destination`.
    fn link_to(&self, destination: Ipv4Addr, connection: PackedFlow) -> Option<[u8; HEADER_LEN]> {
        let hop = self.neighbour_for(&Flow::V4(connection.key()), destination.into()).ok()??;
        Some(link(self, *self.inside_routes.neighbours.get(&hop)?, TYPE_IPV4))
    }
}

impl<P: Port> Nodes<P> {
    /// Sends packets like [`Self::route_plain`] with source NAT, if their flow's mapping was `found`.
    #[inline(always)]
    pub(crate) fn route_mapped(
        &mut self,
        context: &Context<'_>,
        mac: MacAddr,
        found: Option<Found<'_>>,
        packets: &mut impl Iterator<Item = P::Buf>,
        count: &mut u64,
    ) -> Option<P::Buf> {
        let Some(found) = found else { return packets.next() };
        let (link, largest) = (link(context.tables, mac, TYPE_IPV4), self.io.mtu(Side::Inside));
        for mut buf in packets {
            let (fits, plain) = (buf.packet_len() <= largest, Plain::of(buf.bytes_mut()));
            let Some(mut plain) = plain.filter(|it| fits && it.tcp_flags() & tcp::FLAG_SYN == 0)
            else {
                return Some(buf);
            };
            found.hide_source(&mut plain);
            context.counters.add(Metric::Routed, 1);
            *count += u64::from(send_linked(context, &mut self.io, buf, &link));
        }
        None
    }

    /// Does the work of [`Self::route_any`] while any peer may have source NAT.
    #[inline(never)]
    pub(crate) fn route_with_nat(
        &mut self,
        context: &Context<'_>,
        mut passed: Passed<P::Buf>,
    ) -> bool {
        let (Passed { flow, connection, .. }, tables) = (&passed, context.tables);
        let (flow, connection) = (*flow, *connection);
        let Some(slot) = tables.reply_sa(connection) else {
            // A new SA can decrypt before the tables say whether its peer is translated.
            self.wait_or_drop(
                context,
                SaSlot::NONE,
                Waiter::FromPeer(passed),
                DropReason::NoPolicy,
            );
            return false;
        };
        let peer = tables.translated_peer(slot, connection);
        let is_hairpin = connection.protocol() != ipv4::PROTOCOL_ICMP
            && tables.nat.has_port(flow.key().dst, connection.key().dst_port)
            && !tables.nat.is_for_machine(connection);
        let link = if is_hairpin {
            Some(link(tables, tables.inside_mac, TYPE_IPV4))
        } else {
            let fits = passed.buf.bytes().len() <= self.io.mtu(Side::Inside);
            tables.link_to(flow.key().dst, connection).filter(|_| fits)
        };
        let (Some(peer), Some(link)) = (peer, link) else {
            // A packet that is too long comes back here as fragments.
            return self.route_inside(context, passed);
        };
        // An inside router could take a translated peer for the cluster's own BGP speaker.
        if is_bgp(&Flow::V4(connection.key()))
            && tables.bgp_neighbours.contains(&flow.key().dst.into())
        {
            context.drop_packet(DropReason::NotForUs);
            return false;
        }
        if is_hairpin && let Err(reason) = check_hairpin(tables, slot, &passed) {
            context.drop_packet(reason);
            return false;
        }
        if flow.protocol() == ipv4::PROTOCOL_TCP && tcp::is_syn(passed.buf.bytes()) {
            self.clamp_request(context, &mut passed.buf, &flow);
        }
        let Some(mut buf) = self.hide_peer(context, passed, (slot, &peer), None) else {
            return false;
        };
        context.counters.add(Metric::Routed, 1);
        if is_hairpin && put_link(&mut buf, &link).is_ok() {
            self.inside(context, &mut ArrayVec::from_iter([buf]), Origin::Port);
            return true;
        }
        send_linked(context, &mut self.io, buf, &link)
    }

    /// Returns a peer's packet with its source translated, unless it has to wait or is dropped.
    fn hide_peer(
        &mut self,
        context: &Context<'_>,
        mut passed: Passed<P::Buf>,
        (slot, peer): (SaSlot, &NatPeer),
        target: Option<Ipv4Addr>,
    ) -> Option<P::Buf> {
        let purpose = if target.is_some() { Purpose::Target } else { Purpose::Source };
        let packet = passed.buf.bytes_mut();
        match self.hide_source(context, packet, passed.connection, peer, (purpose, target)) {
            Ok(()) => Some(passed.buf),
            Err(reason) => {
                self.wait_or_drop(context, slot, Waiter::FromPeer(passed), reason);
                None
            }
        }
    }

    /// Translates both addresses of a packet that already has its target's port, and sends it.
    /// Returns `false` if the packet has to wait or is dropped.
    pub(crate) fn deliver_by_nat(
        &mut self,
        context: &Context<'_>,
        passed: Passed<P::Buf>,
        target: Ipv4Addr,
        link: &[u8; HEADER_LEN],
    ) -> bool {
        let slot = context.tables.reply_sa(passed.connection).unwrap_or(SaSlot::NONE);
        let Some(peer) = context.tables.nat.peer(slot) else {
            self.wait_or_drop(context, slot, Waiter::FromPeer(passed), DropReason::NoPolicy);
            return false;
        };
        self.hide_peer(context, passed, (slot, &peer), Some(target)).is_some_and(|mut buf| {
            napt::set_address(buf.bytes_mut(), End::Destination, target);
            send_linked(context, &mut self.io, buf, link)
        })
    }
}

/// Checks that the access rules of the SA in `slot` also allow the endpoint behind the NAT port to which
/// a packet is addressed. Hairpinning would otherwise lead around a rule that keeps peers apart.
fn check_hairpin<B: PacketBuf>(
    tables: &Tables,
    slot: SaSlot,
    passed: &Passed<B>,
) -> Result<(), DropReason> {
    let Passed { buf, flow, connection } = passed;
    let behind = tables.nat.restored_flow(*connection).ok_or(DropReason::NatNoMapping)?;
    // Errors count as replies. A later fragment is never reassembled without an allowed first one.
    let is_established = flow.protocol() == ipv4::PROTOCOL_ICMP
        || PackedFlow::transport(buf.bytes()).is_none()
        || connection.is_established(buf.bytes());
    let is_allowed = allows_on(tables, slot, &Flow::V4(behind.key()), is_established);
    is_allowed.then_some(()).ok_or(DropReason::AccessDenied)
}
