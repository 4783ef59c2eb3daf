//! Nodes: many-to-one `map_local`, which hides inside hosts from a partner behind one address.
//!
//! Packets are translated right before encryption and right after decryption, so policies and access
//! rules see the inside addresses.

use crate::control::access::Mapping;
use crate::control::counters::Metric;
use crate::control::tables::Tables;
use crate::nat::from_inside::Replies;
use crate::nat::mapping::{Endpoint, Purpose};
use crate::nat::ports::Waiter;
use crate::nat::search::Searches;
use crate::nat::table::{NatPeer, NatTable};
use crate::nodes::accept::Finished;
use crate::nodes::access::OFFSET_OVER_TCP_FLAGS;
use crate::nodes::delivery::link;
use crate::nodes::distribute::{DecryptedPackets, Passed};
use crate::nodes::fragments::Known;
use crate::nodes::inbound::InboundPacket;
use crate::nodes::inner::Inner;
use crate::nodes::outbound::{OutboundPacket, Places};
use crate::nodes::outer::Extras;
use crate::worker::{Context, Nodes};
use arrayvec::ArrayVec;
use holdfast_ipsec::{DropReason, ESP_HEADER_LEN, InboundSa, LocalMaps, SaSlot};
use holdfast_packet::address_translation::change_address;
use holdfast_packet::napt::{self, End, Message, Plain};
use holdfast_packet::{BURST, FlowKey, PackedFlow, PacketBuf, Port, ethernet, icmp, ipv4};
use std::net::{IpAddr, SocketAddrV4};

/// A partner's fragment for a shared address, with a key for its datagram and its SA.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SharedFragment {
    First(PackedFlow),
    /// A fragment without ports. It follows a first fragment that has passed all checks.
    Later(PackedFlow),
}

impl SharedFragment {
    /// Classifies the untranslated packet that `sa` has decrypted in `esp`.
    pub(crate) fn of(
        tables: &Tables,
        sa: &InboundSa,
        finished: &Finished,
        esp: &[u8],
    ) -> Option<Self> {
        let Finished::V4(opened) = finished else { return None };
        let packet = ipv4::View::parse(esp.get(opened.inner.clone())?).ok()?;
        if !packet.is_fragment()
            || !tables.access.rules_of(sa)?.local.is_shared(opened.flow.dst.into())
        {
            return None;
        }
        // Two partners may use the same addresses at both ends.
        let [addresses, _] = opened.flow.words();
        let rest = u64::from(sa.slot().get()) << 32 | u64::from(packet.protocol()) << 16;
        let datagram =
            PackedFlow::from_words([addresses, rest | u64::from(packet.identification())]);
        // A later fragment that could lead around the access rules follows nothing, and is dropped.
        match packet.fragment_offset() {
            0 => Some(Self::First(datagram)),
            OFFSET_OVER_TCP_FLAGS if packet.protocol() == ipv4::PROTOCOL_TCP => None,
            _ => (packet.header_len() == ipv4::HEADER_LEN).then_some(Self::Later(datagram)),
        }
    }
}

impl NatTable {
    /// Returns the inside endpoint behind the shared port to which the SA in `slot` has carried `flow`.
    #[inline(always)]
    fn hidden_host(&self, slot: SaSlot, flow: PackedFlow) -> Option<SocketAddrV4> {
        let mapped = self.destination_of(flow)?;
        let state = mapped.state();
        let is_own = state.is_for(Purpose::Local) && mapped.holder == self.peers.get(slot)?.holder;
        is_own.then(|| state.inner().socket())
    }

    /// Records a plain packet to a shared port, and gives it the ends of the flow `inside`.
    #[inline]
    pub(crate) fn restore_plain(&self, packet: &mut [u8], inside: PackedFlow) {
        let Some(mut plain) = Plain::of(packet) else { return };
        if let Some(mapped) = self.destination_of(plain.flow()) {
            mapped.note_reply(mapped.state(), Endpoint::both(inside).0, plain.tcp_flags());
        }
        plain.set_flow(inside);
    }
}

impl Tables {
    /// Returns the inside endpoint of a flow that the SA in `slot`, whose `map_local` is `local`, has
    /// carried to a shared address.
    #[inline(always)]
    pub(crate) fn inside_host(
        &self,
        slot: SaSlot,
        local: &LocalMaps,
        flow: PackedFlow,
    ) -> Option<SocketAddrV4> {
        // The mapping may be older than the connection's `map_local`.
        let is_current =
            |host: &SocketAddrV4| local.shared_address((*host.ip()).into()) == Some(flow.key().dst);
        self.nat.hidden_host(slot, flow).filter(is_current)
    }

    /// Gives a packet that the SA in `slot` has carried to a shared address its inside destination.
    pub(crate) fn restore_inside_host(&self, slot: SaSlot, packet: &mut [u8]) -> Option<()> {
        let message = Message::of(packet, icmp::TYPE_ECHO_REPLY)?;
        let host = self.inside_host(slot, &self.access.mapping(slot)?.local, message.flow()?)?;
        if let Message::Data(flow, flags) = message {
            let mapped = self.nat.destination_of(flow)?;
            let remote = Endpoint::both(flow).0.as_remote(mapped.protocol);
            mapped.note_reply(mapped.state(), remote, flags);
        }
        napt::set_endpoint(packet, End::Destination, host);
        Some(())
    }
}

#[inline(always)]
fn plain_in(frame: &mut impl PacketBuf) -> Option<Plain<'_>> {
    Plain::of(frame.bytes_mut().get_mut(ethernet::HEADER_LEN..)?)
}

impl<P: Port> Nodes<P> {
    /// Prefetches what [`Tables::inside_host`] reads for a decrypted burst. It assumes AEAD tunnels.
    #[inline(never)]
    pub(crate) fn prefetch_shared_ports(
        &self,
        tables: &Tables,
        places: &Places,
        burst: &[InboundPacket<P::Buf>],
    ) {
        for inbound in places.keys().filter_map(|place| self.sad.inbound(place?)) {
            tables.access.prefetch_exception(inbound.sa.slot());
            tables.nat.peers.prefetch(inbound.sa.slot());
        }
        let packets = burst.iter().filter_map(InboundPacket::buf).map(PacketBuf::bytes);
        tables.nat.find_replies::<ESP_HEADER_LEN>(packets, false, &mut Replies::new());
    }

    /// Applies `map_local` to the sources of an outbound burst.
    #[inline(never)]
    pub(crate) fn map_local_sources<K: Inner>(
        &mut self,
        context: &Context<'_>,
        places: &Places,
        outgoing: &mut [OutboundPacket<P::Buf>],
    ) {
        let Tables { access, nat, .. } = context.tables;
        let (mut searches, mut pending) = (Searches::new(), ArrayVec::<_, BURST>::new());
        for (place, packets) in places.over(outgoing) {
            let outbound = place.and_then(|place| self.sad.outbound(place));
            let outbound = outbound.map(|it| (it.slot, it.outer.extras()));
            let Some((slot, extras)) = outbound.filter(|it| it.1.has(Extras::MAPPED_LOCAL)) else {
                continue;
            };
            let is_counted_later = extras.has(Extras::MAPPED);
            let Some(Mapping { local, .. }) = access.mapping(slot) else { continue };
            let peer = nat.peers.get(slot).filter(|_| K::ETHER_TYPE == ethernet::TYPE_IPV4);
            for OutboundPacket { buf, .. } in packets {
                let search = peer.and_then(|peer| {
                    let flow = plain_in(buf.as_mut()?)?.flow();
                    let address = nat.address(local.shared_address(flow.key().src.into())?)?;
                    searches.add(address, peer.holder, flow, Purpose::Local)
                });
                pending.push((buf, slot, local, search, is_counted_later));
            }
        }
        searches.run();
        for (buf, slot, local, search, is_counted_later) in pending.drain(..) {
            match (search.and_then(|it| searches.found(it)), buf.as_mut().and_then(plain_in)) {
                (Some(found), Some(mut plain)) => found.hide_source(&mut plain),
                _ => {
                    *buf = buf.take().and_then(|it| self.map_local_source(context, slot, local, it))
                }
            }
            context.counters.add(Metric::MappedOut, u64::from(buf.is_some() && !is_counted_later));
        }
    }

    /// Applies `map_local` to the source of any frame for the SA in `slot`. Returns the frame unless it has to
    /// wait for a port or is dropped.
    #[inline(never)]
    fn map_local_source(
        &mut self,
        context: &Context<'_>,
        slot: SaSlot,
        local: &LocalMaps,
        mut frame: P::Buf,
    ) -> Option<P::Buf> {
        let Some((header, packet)) = frame.bytes_mut().split_first_chunk_mut() else {
            return Some(frame);
        };
        let Err(reason) = self.hide_inside_host(context, slot, local, packet) else {
            return Some(frame);
        };
        // A fragment that was cut here has no Ethernet header yet.
        let own = link(context.tables, context.tables.inside_mac, ethernet::TYPE_IPV4);
        if !ethernet::View::parse(header).is_ok_and(|it| {
            it.destination() == context.tables.inside_mac && it.ether_type() == ethernet::TYPE_IPV4
        }) {
            *header = own;
        }
        self.wait_or_drop(context, slot, Waiter::FromInside(frame), reason);
        None
    }

    fn hide_inside_host(
        &mut self,
        context: &Context<'_>,
        slot: SaSlot,
        local: &LocalMaps,
        packet: &mut [u8],
    ) -> Result<(), DropReason> {
        if local.many_to_one().is_empty() {
            change_address(packet, End::Source, |inside| local.to_peer(inside));
            return Ok(());
        }
        let message = Message::of(packet, icmp::TYPE_ECHO_REQUEST);
        let flow =
            message.and_then(Message::flow).or_else(|| Some(FlowKey::parse(packet)?.packed()));
        let address = flow.and_then(|flow| local.shared_address(flow.key().src.into()));
        if address.is_some() && message == Some(Message::LaterFragment) {
            napt::scramble_identification(packet, context.tables.flow_seed);
        } else if let Some(flow) = flow.filter(|_| address.is_some()) {
            let peer = context.tables.nat.peer(slot).ok_or(DropReason::NatPortsExhausted)?;
            let peer = NatPeer { address, previous: None, ..peer };
            return self.hide_source(context, packet, flow, &peer, (Purpose::Local, None));
        }
        // A hidden router may send an ICMP error about a flow that is not hidden.
        let seen =
            |inside| local.to_peer(inside).or_else(|| local.shared_address(inside).map(IpAddr::V4));
        change_address(packet, End::Source, seen);
        Ok(())
    }

    /// Records the translated `flow` of an accepted first fragment, and forwards the fragments that
    /// have waited for it.
    #[cold]
    pub(crate) fn begin_shared_datagram(
        &mut self,
        context: &Context<'_>,
        slot: SaSlot,
        datagram: PackedFlow,
        flow: PackedFlow,
    ) {
        let seed = context.tables.flow_seed;
        let known = Known { datagram, connection: flow, is_established: false, seen: context.now };
        self.shared_fragments.remember(known, seed);
        while let Some((_, buf)) = self.shared_fragments.pop_ready() {
            match self.follow_first(context, slot, buf, flow) {
                Ok(Some(passed)) => {
                    let mut burst = DecryptedPackets::new();
                    burst.add(passed, &self.v4.flows, context.tables);
                    self.distribute(context, &mut burst);
                }
                Ok(None) => {}
                Err(reason) => context.drop_packet(reason),
            }
        }
    }

    /// Gives a later fragment the addresses of its first fragment, or holds it until that arrives.
    #[cold]
    pub(crate) fn follow_shared(
        &mut self,
        context: &Context<'_>,
        slot: SaSlot,
        datagram: PackedFlow,
        buf: P::Buf,
    ) -> Result<Option<Passed<P::Buf>>, DropReason> {
        if let Some(first) =
            self.shared_fragments.find(&datagram, context.now, context.tables.flow_seed)
        {
            return self.follow_first(context, slot, buf, first.connection);
        }
        self.has_waiting = true;
        let lost = self.shared_fragments.wait(datagram, slot, buf, context.now);
        lost.map_or(Ok(None), |_| Err(DropReason::FragmentsFull))
    }

    fn follow_first(
        &mut self,
        context: &Context<'_>,
        slot: SaSlot,
        mut buf: P::Buf,
        flow: PackedFlow,
    ) -> Result<Option<Passed<P::Buf>>, DropReason> {
        napt::set_address(buf.bytes_mut(), End::Source, flow.key().src);
        napt::set_address(buf.bytes_mut(), End::Destination, flow.key().dst);
        self.follow(context, slot, buf, flow)
    }
}
