//! IEEE 802.1Q VLANs as separate ports. A NIC carries either one network or both the outside and
//! the inside network.
//!
//! ```text
//!   NIC --rx--> by tag: this network  --> into
//!                       other network --> queued for its port
//!                       any other tag --> dropped as `other_vlan`
//!   NIC <--tx-- add tag <-- from
//! ```
//!
//! If one network serves both sides, its frames are divided by their content instead ([`sides`]).
//!
//! Bonded ports also go through this module, with or without tags, because the bonding driver must
//! be called even when there is nothing to send.
//!
//! Tags are read and written in software: drivers differ in what they strip, and some need more
//! than a plain transmit call to insert a tag. Ports without tags do not go through this module.

pub(crate) mod sides;

use crate::control::counters::Counters;
use crate::control::tables::TablesReader;
use arrayvec::ArrayVec;
use crossbeam::atomic::AtomicCell;
use holdfast_crypto::prefetch_near;
use holdfast_ipsec::DropReason;
use holdfast_packet::{BURST, Destination, MacAddr, Nanos, PacketBuf, Port, Side, VlanId, vlan};
use std::fmt;
use std::sync::Arc;

/// The maximum number of VLANs that share one NIC: outside and inside.
const NETWORKS_MAX: usize = 2;

/// A port for one network on a NIC. Untagged and priority-tagged (VLAN ID 0) frames belong to the
/// network that has no [`VlanId`].
pub struct TrunkPort<P: Port> {
    /// The shared NIC, which is taken out of the cell for the duration of a call. Both ports of a
    /// NIC serve one single-threaded worker, so the cell is never empty when a call starts and no
    /// call waits.
    nic: Arc<AtomicCell<Option<Box<Nic<P>>>>>,
    /// The index in `Nic::networks` of the network that this port serves on a NIC shared by VLANs.
    network: usize,
    mac: MacAddr,
    mtu: u16,
}

struct Nic<P: Port> {
    port: P,
    networks: ArrayVec<Network<P::Buf>, NETWORKS_MAX>,
    counters: Arc<Counters>,
    /// The tables that assign frames to a side, if both sides are on one network.
    tables: Option<TablesReader>,
}

struct Network<B> {
    vlan: Option<VlanId>,
    /// Received frames that this VLAN's port has not collected yet.
    aside: ArrayVec<B, BURST>,
}

impl<P: Port> TrunkPort<P> {
    /// Creates the port for the only network in use on a NIC. Frames of other VLANs are counted as
    /// drops in `counters`.
    pub fn alone(port: P, vlan: Option<VlanId>, counters: &Arc<Counters>) -> Self {
        let (mac, mtu) = (port.mac(), port.mtu());
        let networks = ArrayVec::from_iter([Network::new(vlan)]);
        let nic = Nic { port, networks, counters: Arc::clone(counters), tables: None };
        Self { nic: Arc::new(AtomicCell::new(Some(Box::new(nic)))), network: 0, mac, mtu }
    }

    /// Creates the ports for two networks on one NIC. The VLAN IDs must differ.
    pub fn both(port: P, vlans: [Option<VlanId>; 2], counters: &Arc<Counters>) -> (Self, Self) {
        assert_ne!(vlans[0], vlans[1]);
        let first = Self::alone(port, vlans[0], counters);
        first.with(|nic| nic.networks.push(Network::new(vlans[1])));
        let second = Self { nic: Arc::clone(&first.nic), network: 1, ..first };
        (first, second)
    }

    /// Creates the outside and the inside port for one network that serves both sides.
    pub fn sides(
        port: P,
        vlan: Option<VlanId>,
        tables: TablesReader,
        counters: &Arc<Counters>,
    ) -> (Self, Self) {
        let outside = Self::alone(port, vlan, counters);
        outside.with(|nic| {
            nic.networks.push(Network::new(vlan));
            nic.tables = Some(tables);
        });
        let inside = Self { nic: Arc::clone(&outside.nic), network: 1, ..outside };
        (outside, inside)
    }

    /// Runs `act` on the NIC's queue. A replacement must have the same MAC address and MTU.
    pub fn with_queue(&mut self, act: impl FnOnce(&mut P)) {
        self.with(|nic| act(&mut nic.port));
    }

    /// Returns whether this port has frames that the other network's port took from the NIC. They no
    /// longer wake a sleeping worker.
    pub fn has_frames_aside(&self) -> bool {
        let has_frames = |network: &Network<P::Buf>| !network.aside.is_empty();
        self.with(|nic| nic.networks.get(self.network).is_some_and(has_frames)).unwrap_or(false)
    }

    /// Runs the closure `act` on the NIC that the VLAN ports share. Returns `None` only if an
    /// earlier call panicked.
    #[inline]
    fn with<T>(&self, act: impl FnOnce(&mut Nic<P>) -> T) -> Option<T> {
        let mut nic = self.nic.take()?;
        let done = act(&mut nic);
        self.nic.store(Some(nic));
        Some(done)
    }
}

impl<B> Network<B> {
    const fn new(vlan: Option<VlanId>) -> Self {
        Self { vlan, aside: ArrayVec::new_const() }
    }
}

impl<P: Port> Nic<P> {
    /// Receives the frames of the VLAN with index `own`. The NIC is polled only when no frames are
    /// queued, so there is always room for a whole burst.
    fn receive(&mut self, own: usize, into: &mut ArrayVec<P::Buf, BURST>) -> usize {
        let before = into.len();
        // A worker polls the outside first, so it finds one network's frames within the same poll.
        let may_poll = own == 0 || self.tables.is_none();
        if before == 0 && may_poll && self.networks.iter().all(|network| network.aside.is_empty()) {
            self.port.send_control_frames();
            if self.port.rx(into) > 0 {
                self.sort(own, into);
            }
            self.set_inside_aside(into);
        } else if let Some(network) = self.networks.get_mut(own) {
            let taken = network.aside.len().min(into.remaining_capacity());
            into.extend(network.aside.drain(..taken));
        }
        into.len() - before
    }

    /// Takes the inside's frames out of a burst, if both sides are on one network.
    fn set_inside_aside(&mut self, burst: &mut ArrayVec<P::Buf, BURST>) {
        let (Some(tables), [_, inside]) = (&mut self.tables, &mut self.networks[..]) else {
            return;
        };
        tables.refresh();
        for frame in burst.take() {
            match sides::side_of(frame.bytes(), tables.current()) {
                Side::Outside => burst.push(frame),
                Side::Inside => inside.aside.push(frame),
            }
        }
    }

    /// Removes the tags from a received burst, and takes the frames of other VLANs than the one with
    /// index `own` out of it.
    fn sort(&mut self, own: usize, burst: &mut ArrayVec<P::Buf, BURST>) {
        // The tags are the first bytes that are read, so their cache misses must overlap.
        burst.iter().filter_map(|frame| frame.bytes().first()).for_each(|it| prefetch_near(it, 1));
        let own = self.networks.get(own).and_then(|network| network.vlan).map_or(0, VlanId::get);
        let id_of = |frame: &mut P::Buf| vlan::untag(frame).unwrap_or(0);
        let other = burst.iter_mut().map(id_of).enumerate().find(|(_, id)| *id != own);
        let Some((first, id)) = other else { return };
        let mut known = Some(id);
        for mut frame in burst.drain(first..).collect::<ArrayVec<_, BURST>>() {
            let id = known.take().unwrap_or_else(|| id_of(&mut frame));
            if id == own {
                burst.push(frame);
                continue;
            }
            match self.networks.iter_mut().find(|it| it.vlan.map_or(0, VlanId::get) == id) {
                Some(network) => network.aside.push(frame),
                None => self.counters.drop_packet(DropReason::OtherVlan),
            }
        }
    }

    /// Adds the VLAN tag to frames and sends them. Frames that the NIC does not accept stay in
    /// `from`, untagged.
    fn send(&mut self, own: usize, from: &mut ArrayVec<P::Buf, BURST>) -> usize {
        let vlan = self.networks.get(own).and_then(|network| network.vlan);
        let Some(vlan) = vlan else { return self.port.tx(from) };
        let mut tagged = 0;
        while let Some(untagged) =
            from.iter_mut().skip(tagged).position(|it| vlan::tag(it, vlan).is_err())
        {
            tagged += untagged;
            from.remove(tagged);
            self.counters.drop_packet(DropReason::NoBuffer);
        }
        let sent = self.port.tx(from);
        for frame in from {
            vlan::untag(frame);
        }
        sent
    }
}

impl<P: Port> Port for TrunkPort<P> {
    type Buf = P::Buf;

    fn rx(&mut self, into: &mut ArrayVec<P::Buf, BURST>) -> usize {
        let own = self.network;
        self.with(|nic| nic.receive(own, into)).unwrap_or(0)
    }

    fn tx(&mut self, from: &mut ArrayVec<P::Buf, BURST>) -> usize {
        let own = self.network;
        self.with(|nic| nic.send(own, from)).unwrap_or(0)
    }

    fn steer(&mut self, now: Nanos, destination: Destination, worker: u32) {
        self.with(|nic| nic.port.steer(now, destination, worker));
    }

    fn alloc(&mut self, len: usize) -> Option<P::Buf> {
        self.with(|nic| nic.port.alloc(len)).flatten()
    }

    fn alloc_long(&mut self, len: usize) -> Option<P::Buf> {
        self.with(|nic| nic.port.alloc_long(len)).flatten()
    }

    fn mac(&self) -> MacAddr {
        self.mac
    }

    fn mtu(&self) -> u16 {
        self.mtu
    }
}

impl<P: Port> fmt::Debug for TrunkPort<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TrunkPort")
            .field("network", &self.network)
            .field("mac", &self.mac)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_packet::{HeapBuf, MemoryPort};

    const OUTSIDE: Option<VlanId> = VlanId::new(100);
    const MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);

    /// Builds an Ethernet frame that has an optional 802.1Q tag and ends with the byte `last`.
    fn frame(tag: Option<u16>, last: u8) -> Vec<u8> {
        let tag = tag.map_or(Vec::new(), |id| [[0x81, 0], id.to_be_bytes()].concat());
        [&[7; 12][..], &tag, &[8, 0, last]].concat()
    }

    fn nic() -> (MemoryPort, Arc<Counters>) {
        (MemoryPort::new(MAC, 1_500), Arc::new(Counters::new()))
    }

    fn deliver(port: &TrunkPort<MemoryPort>, frames: impl IntoIterator<Item = Vec<u8>>) {
        let all =
            frames.into_iter().all(|frame| port.with(|nic| nic.port.deliver(&frame)).unwrap());
        assert!(all, "a memory port is full");
    }

    fn received(port: &mut TrunkPort<MemoryPort>) -> Vec<Vec<u8>> {
        let mut burst = ArrayVec::new();
        port.rx(&mut burst);
        burst.into_iter().map(HeapBuf::into_vec).collect()
    }

    fn sent(port: &TrunkPort<MemoryPort>) -> Vec<Vec<u8>> {
        port.with(|nic| nic.port.take_sent()).unwrap()
    }

    #[test]
    fn vlan_port_receives_only_its_own_frames_untagged() {
        let (nic, counters) = nic();
        let mut port = TrunkPort::alone(nic, OUTSIDE, &counters);
        // The tag's priority bits are ignored.
        let tags = [Some(100), Some(0xe000 | 100), Some(101), Some(0), None];
        deliver(&port, tags.into_iter().zip(1..).map(|(tag, last)| frame(tag, last)));
        assert_eq!(received(&mut port), [frame(None, 1), frame(None, 2)]);
        assert_eq!(counters.dropped(DropReason::OtherVlan), 3);
    }

    #[test]
    fn two_vlans_share_a_nic_without_loss() {
        let (nic, counters) = nic();
        let (mut outside, mut inside) = TrunkPort::both(nic, [OUTSIDE, None], &counters);
        // More than one burst, mostly for the port that is polled second.
        let tag = |n: u8| {
            if n.is_multiple_of(5) { Some(100) } else { n.is_multiple_of(2).then_some(0) }
        };
        deliver(&outside, (0..200_u8).map(|n| frame(tag(n), n)));
        let (mut to_outside, mut to_inside) = (Vec::new(), Vec::new());
        for _ in 0..8 {
            to_outside.extend(received(&mut outside));
            to_inside.extend(received(&mut inside));
        }
        let expected = |wanted: bool| {
            (0..200_u8)
                .filter(|n| n.is_multiple_of(5) == wanted)
                .map(|n| frame(None, n))
                .collect::<Vec<_>>()
        };
        assert_eq!((to_outside, to_inside), (expected(true), expected(false)));
        assert_eq!(counters.dropped(DropReason::OtherVlan), 0);
    }

    #[test]
    fn vlan_port_reports_the_frames_that_the_other_port_took_from_the_nic() {
        let (nic, counters) = nic();
        let (mut outside, mut inside) = TrunkPort::both(nic, [OUTSIDE, None], &counters);
        deliver(&outside, [frame(Some(100), 1)]);
        assert_eq!(received(&mut inside).len(), 0);
        assert!(outside.has_frames_aside());

        assert_eq!(received(&mut outside), [frame(None, 1)]);
        assert!(!outside.has_frames_aside());
    }

    #[test]
    fn one_network_is_divided_between_the_sides_by_the_current_tables() {
        use holdfast_packet::frame::{ethernet_frame, udp_packet};
        let ((nic, counters), mut publisher) = (nic(), crate::TablesPublisher::new());
        let (mut outside, mut inside) = TrunkPort::sides(nic, None, publisher.reader(), &counters);
        let [first, second] = [[192, 0, 2, 1], [192, 0, 2, 2]].map(std::net::Ipv4Addr::from);
        for (common, other) in [(first, second), (second, first)] {
            publisher.publish(Arc::new(crate::Tables {
                common,
                inside: common,
                ..crate::Tables::empty()
            }));
            let frames = [(common, 500), (common, 4_500), (common, 61_000), (other, 4_500)].map(
                |(to, port)| ethernet_frame(MAC, MAC, &udp_packet(other, 9, to, port, b"data")),
            );
            deliver(&outside, frames.clone());
            assert_eq!(
                [received(&mut outside), received(&mut inside)],
                [&frames[..2], &frames[2..]]
            );
        }
    }

    #[test]
    fn each_vlan_port_sends_with_its_own_tag() {
        let (nic, counters) = nic();
        let (mut outside, mut inside) = TrunkPort::both(nic, [OUTSIDE, None], &counters);
        for port in [&mut outside, &mut inside] {
            let mut burst = ArrayVec::from_iter([HeapBuf::from_frame(&frame(None, 1))]);
            assert_eq!((port.tx(&mut burst), burst.len()), (1, 0));
        }
        assert_eq!(sent(&outside), [frame(Some(100), 1), frame(None, 1)]);
    }

    #[test]
    fn frames_refused_by_a_full_nic_are_returned_untagged() {
        let (mut nic, counters) = nic();
        nic.limit_tx(1);
        let mut port = TrunkPort::alone(nic, OUTSIDE, &counters);
        let mut burst: ArrayVec<_, BURST> =
            (1..4).map(|n| HeapBuf::from_frame(&frame(None, n))).collect();
        burst.push(HeapBuf::with_room(&frame(None, 4), 0, 0));
        assert_eq!(port.tx(&mut burst), 1);
        let left: Vec<_> = burst.into_iter().map(HeapBuf::into_vec).collect();
        assert_eq!(left, [frame(None, 2), frame(None, 3)]);
        assert_eq!(counters.dropped(DropReason::NoBuffer), 1, "no room for its tag");
    }
}
