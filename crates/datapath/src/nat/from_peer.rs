//! Node: source NAT and NAT delivery of decrypted packets.
//!
//! ```text
//!   each flow:    holder, prefetch the index -> port, prefetch the mapping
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
use crate::nat::address::{Address, Mapped, prefetch_all};
use crate::nat::mapping::{Key, Protocol, Purpose};
use crate::nat::ports::Waiter;
use crate::nat::table::NatPeer;
use crate::nodes::access::allows_on;
use crate::nodes::delivery::{link, put_link};
use crate::nodes::distribute::{DecryptedPackets, ForwardingKey, Passed};
use crate::nodes::inner::Inner;
use crate::nodes::link::is_bgp;
use crate::state::runs::Runs;
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_ipsec::{DropReason, Spi};
use holdfast_packet::ethernet::{HEADER_LEN, TYPE_IPV4};
use holdfast_packet::napt::{self, End, Plain};
use holdfast_packet::{BURST, Flow, FlowKey, PackedFlow, PacketBuf, Port, Side, ipv4, tcp};
use std::iter::once;
use std::net::Ipv4Addr;

/// The treatment of one run of packets.
#[derive(Clone, Copy)]
enum Plan<'a> {
    Balance,
    Route,
    /// The flow is routed, and this SA carries its replies.
    Peer(Spi),
    /// The flow gets source NAT, and its key has this hash in the address's index.
    Search {
        holder: u64,
        address: &'a Address,
        hash: u64,
    },
    /// The flow gets source NAT, and the index suggests this port.
    Translate {
        holder: u64,
        address: &'a Address,
        port: u16,
    },
    /// Each packet takes the slow path.
    Examine,
}

impl Tables {
    /// Returns the SA that carries the replies of a flow from a peer.
    #[inline(always)]
    fn reply_sa(&self, connection: PackedFlow) -> Option<Spi> {
        let replies = connection.key().reversed();
        let sa = if !self.versions.has_only_policies {
            self.policy(&Flow::V4(replies))
        } else {
            self.spd.lookup(&replies).copied()
        };
        sa.map(|sa| sa.spi)
    }

    /// Returns the peer of the SA `spi` if its flow gets source NAT.
    #[inline(always)]
    fn translated_peer(&self, spi: Spi, connection: PackedFlow) -> Option<NatPeer> {
        self.nat.peer(spi).filter(|it| it.source_nat && !self.is_nat_exempt(it, connection.key()))
    }

    /// Returns whether a flow keeps its source because it is for another peer. The inside router may
    /// send the packets back, and the NAT address would then pass selectors that exclude the sender.
    #[inline]
    pub(crate) fn is_nat_exempt(&self, peer: &NatPeer, flow: FlowKey) -> bool {
        let enters_tunnel = |src| {
            self.policy(&Flow::V4(FlowKey { src, ..flow })).is_some_and(|sa| sa != SaRef::MEMBER)
        };
        // A range such as 0.0.0.0/0 must not take source NAT from the hosts that no tunnel leads to.
        self.is_behind_tunnel(flow.dst.into())
            && (self.access.book().is_in_site(flow.dst)
                || peer.address.into_iter().chain(peer.previous).any(enters_tunnel))
    }

    #[inline(always)]
    fn plan(&self, ForwardingKey { connection, has_flow }: ForwardingKey<PackedFlow>) -> Plan<'_> {
        if has_flow {
            return Plan::Examine;
        }
        if connection.is_served(self) {
            return Plan::Balance;
        }
        let Some(spi) = self.reply_sa(connection) else { return Plan::Examine };
        self.nat.peers.prefetch(spi);
        Plan::Peer(spi)
    }

    #[inline(always)]
    fn plan_for_peer(&self, spi: Spi, connection: PackedFlow) -> Plan<'_> {
        let Some(peer) = self.translated_peer(spi, connection) else { return Plan::Route };
        let address = peer.address.and_then(|address| self.nat.address(address));
        let (Some(key), Some(address)) =
            (Key::of(peer.holder, connection, Purpose::Source), address)
        else {
            return Plan::Examine;
        };
        Plan::Search { holder: peer.holder, address, hash: key.hash(address.seed) }
    }

    /// Appends a plan for each run. Each step is a loop that prefetches what the next one reads.
    #[inline(never)]
    fn plan_burst<'a>(
        &'a self,
        runs: &Runs<ForwardingKey<PackedFlow>>,
        plans: &mut ArrayVec<Plan<'a>, BURST>,
    ) {
        runs.keys().for_each(|run| self.spd.prefetch(run.connection.key().src));
        for run in runs.keys() {
            plans.push(self.plan(run));
        }
        for (plan, run) in plans.iter_mut().zip(runs.keys()) {
            if let Plan::Peer(spi) = *plan {
                *plan = self.plan_for_peer(spi, run.connection);
            }
        }
        prefetch_all(plans.iter().filter_map(|plan| match *plan {
            Plan::Search { address, hash, .. } => address.hints(hash).first(),
            _ => None,
        }));
        for plan in plans.iter_mut() {
            if let Plan::Search { holder, address, hash } = *plan
                && let Some(port) = address.candidates(hash).next()
            {
                address.prefetch_block(port);
                *plan = Plan::Translate { holder, address, port };
            }
        }
        prefetch_all(plans.iter().zip(runs.keys()).filter_map(|(plan, run)| {
            let Plan::Translate { address, port, .. } = *plan else { return None };
            Some(address.port(Protocol::of(run.connection.protocol())?, port)?.slot)
        }));
    }

    /// Returns the Ethernet header for packets that are routed to `destination`.
    #[inline(always)]
    fn link_to(&self, destination: Ipv4Addr, connection: PackedFlow) -> Option<[u8; HEADER_LEN]> {
        let hop = self.neighbour_for(&Flow::V4(connection.key()), destination.into()).ok()??;
        Some(link(self, *self.inside_routes.neighbours.get(&hop.into())?, TYPE_IPV4))
    }
}

impl<P: Port> Nodes<P> {
    /// Does the work of [`Self::distribute`] for IPv4 while stateful NAT is on.
    #[inline(never)]
    pub(crate) fn distribute_with_nat(
        &mut self,
        context: &Context<'_>,
        onward: &mut DecryptedPackets<P::Buf>,
    ) {
        let (DecryptedPackets { packets, forwarding_keys, hashes, flows }, tables) =
            (onward, context.tables);
        let mut plans = ArrayVec::new();
        tables.plan_burst(forwarding_keys, &mut plans);
        let (mut count, mut packets, mut flows) = (0, packets.drain(..), flows.drain(..));
        for ((ForwardingKey { connection, has_flow }, len), (plan, hash)) in
            forwarding_keys.iter().zip(plans.iter().zip(hashes.drain(..)))
        {
            let packets = packets.by_ref().take(len);
            if let Plan::Translate { holder, address, port } = *plan
                && let Some(key) = &Key::of(holder, connection, Purpose::Source)
                && let Some(mapped) = address.port(key.protocol, port)
                && mapped.has_key(key)
                && !tables.nat.has_address(key.remote.address())
                && let Some(link) = tables.link_to(key.remote.address(), connection)
            {
                count += self.route_mapped(context, connection, (key, mapped), &link, packets);
                continue;
            }
            let flow = if has_flow { flows.next() } else { None }.unwrap_or(connection);
            count += match plan {
                Plan::Route => self.route_inside(context, &flow, &connection, packets),
                _ if matches!(plan, Plan::Balance) || flow.is_served(tables) => {
                    self.balance_with_nat(context, (flow, connection), hash, packets)
                }
                _ => packets
                    .map(|buf| self.route_any(context, Passed { buf, flow, connection }))
                    .sum(),
            };
        }
        forwarding_keys.clear();
        context.counters.add(Metric::Opened, count);
        if !self.too_long.is_empty() {
            self.fragment_and_send(context);
        }
    }

    /// Translates and sends packets whose mapping and next hop are known. Returns the number sent.
    #[inline(always)]
    fn route_mapped(
        &mut self,
        context: &Context<'_>,
        flow: PackedFlow,
        (key, mapped): (&Key, Mapped<'_>),
        link: &[u8; HEADER_LEN],
        packets: impl Iterator<Item = P::Buf>,
    ) -> u64 {
        let (mut count, largest) = (0, self.io.mtu(Side::Inside));
        for mut buf in packets {
            let fits = buf.bytes().len() <= largest;
            let plain = Plain::of(buf.bytes_mut());
            let Some(plain) = plain.filter(|it| fits && it.tcp_flags() & tcp::FLAG_SYN == 0) else {
                count += self.route_any(context, Passed { buf, flow, connection: flow });
                continue;
            };
            mapped.note_request(key.remote, plain.tcp_flags());
            plain.set(End::Source, mapped.external());
            context.counters.add(Metric::Routed, 1);
            count += u64::from(self.send_linked(context, buf, link));
        }
        count
    }

    #[inline(always)]
    fn send_linked(
        &mut self,
        context: &Context<'_>,
        mut buf: P::Buf,
        link: &[u8; HEADER_LEN],
    ) -> bool {
        let linked = put_link(&mut buf, link);
        match linked {
            Ok(()) => self.io.send(Side::Inside, buf),
            Err(reason) => context.drop_packet(reason),
        }
        linked.is_ok()
    }

    /// Routes any packet, with source NAT if its peer has that. Returns the number of packets sent.
    #[inline(never)]
    fn route_any(&mut self, context: &Context<'_>, mut passed: Passed<P::Buf>) -> u64 {
        let (Passed { flow, connection, .. }, tables) = (&passed, context.tables);
        let (flow, connection) = (*flow, *connection);
        let Some(spi) = tables.reply_sa(connection) else {
            // A new SA can decrypt before the tables say whether its peer is translated.
            self.wait_or_drop(context, Spi::MAX, Waiter::FromPeer(passed), DropReason::NoPolicy);
            return 0;
        };
        let peer = tables.translated_peer(spi, connection);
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
            return self.route_inside(context, &flow, &connection, once(passed.buf));
        };
        // An inside router could take a translated peer for the cluster's own BGP speaker.
        if is_bgp(&Flow::V4(connection.key()))
            && tables.bgp_neighbours.contains(&flow.key().dst.into())
        {
            context.drop_packet(DropReason::NotForUs);
            return 0;
        }
        if is_hairpin && let Err(reason) = check_hairpin(tables, spi, &passed) {
            context.drop_packet(reason);
            return 0;
        }
        if flow.protocol() == ipv4::PROTOCOL_TCP && tcp::is_syn(passed.buf.bytes()) {
            self.clamp_request(context, &mut passed.buf, &flow);
        }
        let Some(mut buf) = self.hide_peer(context, passed, (spi, &peer), None) else { return 0 };
        context.counters.add(Metric::Routed, 1);
        if is_hairpin && put_link(&mut buf, &link).is_ok() {
            self.inside(context, &mut ArrayVec::from_iter([buf]), Origin::Port);
            return 1;
        }
        self.send_linked(context, buf, &link).into()
    }

    /// Returns a peer's packet with its source translated, unless it has to wait or is dropped.
    fn hide_peer(
        &mut self,
        context: &Context<'_>,
        mut passed: Passed<P::Buf>,
        (spi, peer): (Spi, &NatPeer),
        target: Option<Ipv4Addr>,
    ) -> Option<P::Buf> {
        let purpose = if target.is_some() { Purpose::Target } else { Purpose::Source };
        let packet = passed.buf.bytes_mut();
        match self.hide_source(context, packet, passed.connection, peer, (purpose, target)) {
            Ok(()) => Some(passed.buf),
            Err(reason) => {
                self.wait_or_drop(context, spi, Waiter::FromPeer(passed), reason);
                None
            }
        }
    }

    /// Sends the packets of a flow to its target, whichever delivery method that has. Returns the
    /// number sent.
    #[inline(never)]
    fn balance_with_nat(
        &mut self,
        context: &Context<'_>,
        run: (PackedFlow, PackedFlow),
        hash: u64,
        mut packets: impl Iterator<Item = P::Buf>,
    ) -> u64 {
        self.refresh_rewrites::<PackedFlow>(context.tables);
        let (known, mut count) = (self.lookup(context, &run.1, hash), 0);
        let left = self.deliver_known_by_nat(context, run, known, &mut packets, &mut count);
        count + left.map_or(0, |next| self.forward_run(context, run, hash, known, next, packets))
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
        let spi = context.tables.reply_sa(passed.connection).unwrap_or(Spi::MAX);
        let Some(peer) = context.tables.nat.peer(spi) else {
            self.wait_or_drop(context, spi, Waiter::FromPeer(passed), DropReason::NoPolicy);
            return false;
        };
        self.hide_peer(context, passed, (spi, &peer), Some(target)).is_some_and(|mut buf| {
            napt::set_address(buf.bytes_mut(), End::Destination, target);
            self.send_linked(context, buf, link)
        })
    }
}

/// Checks that the access rules of the SA `spi` also allow the endpoint behind the NAT port to which
/// a packet is addressed. Hairpinning would otherwise lead around a rule that keeps peers apart.
fn check_hairpin<B: PacketBuf>(
    tables: &Tables,
    spi: Spi,
    passed: &Passed<B>,
) -> Result<(), DropReason> {
    let Passed { buf, flow, connection } = passed;
    let behind = tables.nat.restored_flow(*connection).ok_or(DropReason::NatNoMapping)?;
    // Errors count as replies. A later fragment is never reassembled without an allowed first one.
    let is_established = flow.protocol() == ipv4::PROTOCOL_ICMP
        || PackedFlow::transport(buf.bytes()).is_none()
        || connection.is_established(buf.bytes());
    let is_allowed = allows_on(tables, spi, &Flow::V4(behind.key()), is_established);
    is_allowed.then_some(()).ok_or(DropReason::AccessDenied)
}
