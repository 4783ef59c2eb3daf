//! Per-worker counters.
//!
//! The worker is the only writer, and any thread may read. The layout is a flat array of 64-bit
//! values: the metrics, then one value per [`DropReason`]. The daemon can therefore copy it into
//! shared memory, where the command-line tool reads it with [`CountersView`].

use crossbeam::utils::CachePadded;
use holdfast_ipsec::DropReason;
use holdfast_packet::Side;
use std::sync::atomic::{AtomicU64, Ordering};

holdfast_packet::counter_enum! {
    /// A worker's counters other than those of dropped packets.
    pub enum Metric {
        OutsideRxPackets, "outside_rx_packets", "Packets received on the outside port.";
        OutsideRxBytes, "outside_rx_bytes", "Bytes received on the outside port, including Ethernet headers.";
        OutsideTxPackets, "outside_tx_packets", "Packets sent on the outside port.";
        OutsideTxBytes, "outside_tx_bytes", "Bytes sent on the outside port, including Ethernet headers.";
        InsideRxPackets, "inside_rx_packets", "Packets received on the inside port.";
        InsideRxBytes, "inside_rx_bytes", "Bytes received on the inside port, including Ethernet headers.";
        InsideTxPackets, "inside_tx_packets", "Packets sent on the inside port.";
        InsideTxBytes, "inside_tx_bytes", "Bytes sent on the inside port, including Ethernet headers.";
        OutsideTxRefused, "outside_tx_refused", "Packets that the outside transmit queue did not accept; each is also a tx_full drop.";
        InsideTxRefused, "inside_tx_refused", "Packets that the inside transmit queue did not accept; each is also a tx_full drop.";
        LongBursts, "long_bursts", "Bursts of 16 or more packets received from a port, which show that packets were queuing.";
        LocalRxPackets, "local_rx_packets", "Packets received from the target that runs on this member's own host.";
        LocalTxPackets, "local_tx_packets", "Packets sent to the target that runs on this member's own host.";
        LocalTxBytes, "local_tx_bytes", "Bytes sent to the target that runs on this member's own host, including Ethernet headers.";
        Authenticated, "authenticated", "ESP packets that passed the integrity check, including packets that were dropped afterwards.";
        Opened, "opened", "Packets from peers that were decrypted and forwarded to the inside network.";
        Routed, "routed", "Decrypted packets that were routed to the inside gateway or to an inside host, without load balancing.";
        Sealed, "sealed", "Packets from the inside network that were encrypted for peers.";
        Marked, "marked", "Decrypted packets that were sent to their target with authenticated GUE encapsulation.";
        ArpAnswered, "arp_answered", "ARP requests answered.";
        NdpAnswered, "ndp_answered", "IPv6 neighbour solicitations answered.";
        EchoAnswered, "echo_answered", "ICMP echo requests answered.";
        TooBigReported, "too_big_reported", "ICMP Fragmentation Needed and Packet Too Big errors sent.";
        TimeExceededReported, "time_exceeded_reported", "ICMP Time Exceeded errors sent.";
        UnreachableReported, "unreachable_reported", "ICMP Destination Unreachable errors sent to peers.";
        Reassembled, "reassembled", "Packets received on the outside port that were reassembled from IP fragments.";
        Fragmented, "fragmented", "Packets that were fragmented because they exceeded the MTU of the outgoing link or tunnel.";
        SegmentSizesLowered, "segment_sizes_lowered", "TCP SYN packets whose MSS was clamped to fit the tunnel.";
        ChecksumsFinished, "checksums_finished", "Packets whose checksum was completed in software because their sender had left it to checksum offload.";
        Punted, "punted", "Frames of IKE and other control traffic that worker threads passed to the controller thread.";
        Injected, "injected", "Frames that worker threads sent for the controller thread, such as IKE messages.";
        HandedOff, "handed_off", "Packets passed to another worker thread that handles their SA.";
        HandoffsReceived, "taken_over", "Packets that a worker thread received from another worker thread because it handles their SA (not related to failover).";
        FlowsAssigned, "flows_assigned", "New flows assigned to a target.";
        FlowsMoved, "flows_moved", "Flows moved to another target because their target was gone, failed its health check or finished draining.";
        FlowsEvicted, "flows_evicted", "Active flows evicted because the flow table was full.";
        EstablishedEvicted, "flows_evicted_established", "Established TCP flows evicted because the flow table was full.";
        Untracked, "untracked", "Packets forwarded without a flow table entry, because the table was full and no flow could be evicted.";
        EventsDeferred, "events_deferred", "Events from worker threads that were postponed because the queue to the controller thread was full.";
        Forwarded, "forwarded", "Frames that this member forwarded unchanged to the new owner after a change of owner.";
        Held, "held", "Frames queued while this member was about to become the owner.";
        Ahead, "ahead", "Authentic ESP packets queued until a majority of the members had their sequence numbers.";
        Polls, "polls", "Polls.";
        BusyPolls, "busy_polls", "Iterations of a worker thread's polling loop that processed at least one packet.";
        MappedIn, "mapped_in", "Packets from peers whose connection has map_remote or map_local, which were checked for a prefix to translate.";
        MappedOut, "mapped_out", "Packets to peers whose connection has map_remote or map_local, which were checked for a prefix to translate.";
        Helped, "helped", "Packets that a worker thread encrypted or decrypted for another worker thread that was falling behind.";
        ShardForwarded, "shard_forwarded", "ESP and IKE packets that were forwarded to the shard that they belong to.";
        NatMappings, "nat_mappings", "Mappings created for source NAT, NAT delivery and many-to-one map_local.";
        ForwardedToPeers, "forwarded_to_peers", "Decrypted packets that were passed on to another tunnel because their connection has forward_to_peers.";
        DirectPackets, "direct_packets", "Packets from direct clients that were sent to a target.";
        DirectFlows, "direct_flows", "New flows of direct clients that were assigned to a target with direct return.";
        DirectUntracked, "direct_untracked", "Packets from direct clients that were forwarded without a flow table entry, because their share of the table was full.";
        DirectResets, "direct_resets", "TCP resets that the gateway sent to direct clients.";
    }
}

impl Metric {
    /// The packet and byte metrics for traffic sent to the target (backend) on this host.
    pub(crate) const LOCAL_TX: (Self, Self) = (Self::LocalTxPackets, Self::LocalTxBytes);

    /// Returns the metrics for packets and bytes received on `side`.
    pub const fn rx(side: Side) -> (Self, Self) {
        match side {
            Side::Outside => (Self::OutsideRxPackets, Self::OutsideRxBytes),
            Side::Inside => (Self::InsideRxPackets, Self::InsideRxBytes),
        }
    }

    /// Returns the metric for packets that the transmit queue on `side` did not accept.
    pub const fn tx_refused(side: Side) -> Self {
        match side {
            Side::Outside => Self::OutsideTxRefused,
            Side::Inside => Self::InsideTxRefused,
        }
    }

    /// Returns the metrics for packets and bytes sent on `side`.
    pub const fn tx(side: Side) -> (Self, Self) {
        match side {
            Side::Outside => (Self::OutsideTxPackets, Self::OutsideTxBytes),
            Side::Inside => (Self::InsideTxPackets, Self::InsideTxBytes),
        }
    }
}

/// The number of counters: the metrics, followed by the drop reasons.
pub const COUNTERS_LEN: usize = Metric::ALL.len() + DropReason::ALL.len();

/// The traffic and drop counters of one packet worker.
pub struct Counters(CachePadded<[AtomicU64; COUNTERS_LEN]>);

impl Default for Counters {
    fn default() -> Self {
        Self(CachePadded::new(std::array::from_fn(|_| AtomicU64::new(0))))
    }
}

impl Counters {
    /// Creates a worker's traffic and drop counters that are all zero.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds `n` to a metric. Only the owning worker may call this, because the update is not an
    /// atomic read-modify-write.
    #[inline]
    pub(crate) fn add(&self, metric: Metric, n: u64) {
        self.bump(metric as usize, n);
    }

    /// Counts one dropped packet. Only the owning worker may call this.
    pub(crate) fn drop_packet(&self, reason: DropReason) {
        self.bump(Metric::ALL.len() + reason.index(), 1);
    }

    /// Counts `n` dropped packets. Only the owning worker may call this.
    pub(crate) fn drop_packets(&self, reason: DropReason, n: u64) {
        self.bump(Metric::ALL.len() + reason.index(), n);
    }

    /// Returns the value of one of the worker's traffic counters.
    pub fn metric(&self, metric: Metric) -> u64 {
        self.load(metric as usize)
    }

    /// Returns the number of packets dropped for `reason`.
    pub fn dropped(&self, reason: DropReason) -> u64 {
        self.load(Metric::ALL.len() + reason.index())
    }

    /// Returns all of the worker's counters, with the drop counters last. The snapshot is not
    /// atomic, because the worker keeps counting.
    pub fn snapshot(&self) -> [u64; COUNTERS_LEN] {
        std::array::from_fn(|at| self.load(at))
    }

    #[inline]
    fn bump(&self, at: usize, n: u64) {
        if let Some(cell) = self.0.get(at) {
            cell.store(cell.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
        }
    }

    fn load(&self, at: usize) -> u64 {
        self.0.get(at).map_or(0, |cell| cell.load(Ordering::Relaxed))
    }
}

impl std::fmt::Debug for Counters {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let snapshot = self.snapshot();
        let view = CountersView::new(&snapshot);
        f.debug_map().entries(view.named().filter(|(_, value)| *value != 0)).finish()
    }
}

/// A read-only view of a worker's traffic and drop counters in the layout of
/// [`Counters::snapshot`].
#[derive(Debug, Clone, Copy)]
pub struct CountersView<'a>(&'a [u64]);

impl<'a> CountersView<'a> {
    /// Creates a view of the worker counter values in `numbers`. Missing values read as zero.
    pub const fn new(numbers: &'a [u64]) -> Self {
        Self(numbers)
    }

    /// Returns the value of one traffic counter in the snapshot.
    pub fn metric(&self, metric: Metric) -> u64 {
        self.0.get(metric as usize).copied().unwrap_or(0)
    }

    /// Returns the number of packets dropped for `reason`.
    pub fn dropped(&self, reason: DropReason) -> u64 {
        self.0.get(Metric::ALL.len() + reason.index()).copied().unwrap_or(0)
    }

    /// Returns every traffic and drop counter with its name. Drop counters are named after their
    /// reason.
    pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> + use<'a> {
        let names = Metric::ALL
            .iter()
            .map(|metric| metric.name())
            .chain(DropReason::ALL.iter().map(|reason| reason.name()));
        names.zip(self.0.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_counters_are_laid_out_in_declaration_order() {
        for (at, metric) in Metric::ALL.iter().enumerate() {
            assert_eq!(*metric as usize, at);
        }
        for (at, reason) in DropReason::ALL.iter().enumerate() {
            assert_eq!(reason.index(), at);
        }
    }

    #[test]
    fn worker_counter_names_are_unique() {
        let counters = Counters::new();
        let snapshot = counters.snapshot();
        let names: std::collections::BTreeSet<_> =
            CountersView::new(&snapshot).named().map(|(name, _)| name).collect();
        assert_eq!(names.len(), COUNTERS_LEN);
    }

    #[test]
    fn view_of_worker_counters_reads_the_values_of_a_snapshot() {
        let counters = Counters::new();
        counters.add(Metric::Sealed, 3);
        counters.drop_packet(DropReason::UnknownSpi);
        let snapshot = counters.snapshot();
        let view = CountersView::new(&snapshot);
        assert_eq!(view.metric(Metric::Sealed), 3);
        assert_eq!(view.dropped(DropReason::UnknownSpi), 1);
        assert_eq!(CountersView::new(&[]).dropped(DropReason::UnknownSpi), 0);
    }
}
