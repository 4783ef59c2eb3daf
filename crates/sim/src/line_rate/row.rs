//! The measurements of one line-rate scenario, and their verdict.

use crate::world::{ControllerWork, DropReason, Peer, World};
use holdfast_packet::Nanos;
use std::collections::BTreeMap;
use std::fmt;

/// The maximum percentage of the control thread's time that reserving sequence numbers and
/// installing SAs may take. The rest is for IKE and the Raft log.
const CONTROLLER_PERCENT_MAX: u64 = 50;

/// The longest acceptable failover outage in a simulated line-rate scenario, in percent of the
/// outage of an idle cluster.
const OUTAGE_PERCENT_MAX: u64 = 150;

/// The counters of a simulated cluster at one moment. Traffic is counted in frames.
#[derive(Debug)]
pub(super) struct Tally {
    at: Nanos,
    /// The numbers of frames that were sent to the simulated cluster and that came out of it, in
    /// both directions together.
    offered: u64,
    arrived: u64,
    drops: BTreeMap<&'static str, u64>,
    /// The work of all simulated members' control threads together. Only the work of the owner
    /// (active node) costs simulated CPU time.
    work: ControllerWork,
}

impl Tally {
    pub(super) fn of(world: &World) -> Self {
        let nodes = || world.nodes().map(|(_, node)| node);
        let dropped = |reason: DropReason| {
            let counters = nodes().flat_map(|node| node.counters());
            (reason.name(), counters.map(|counters| counters.dropped(reason)).sum())
        };
        // Members drop broadcasts that are not for them. A packet of a tunnel would also count as
        // missing.
        let of_broadcasts = [DropReason::NotOwner, DropReason::ArpIgnored];
        let reasons = DropReason::ALL.iter().copied().filter(|it| !of_broadcasts.contains(it));
        let of_peers = |count: fn(&Peer) -> u64| world.peers().iter().map(count).sum::<u64>();
        let echoed: u64 = world.targets().iter().map(|target| target.received()).sum();
        let crowd = world.crowd_counts();
        Self {
            at: world.now(),
            offered: of_peers(Peer::requests) + echoed + 2 * crowd.offered,
            arrived: echoed + of_peers(Peer::answers) + crowd.delivered + crowd.sealed,
            drops: reasons.map(dropped).collect(),
            work: ControllerWork {
                grants: nodes().map(|node| node.controller_work().grants).sum(),
                publications: nodes().map(|node| node.controller_work().publications).sum(),
                busy_ns: nodes().map(|node| node.controller_work().busy_ns).sum(),
            },
        }
    }
}

/// The result of one simulated line-rate scenario with one disk sync time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Row {
    /// The name of the simulated line-rate scenario, as shown in the results table.
    pub scenario: String,
    /// The time that the simulated disks take to sync, in microseconds.
    pub disk_us: u64,
    /// The number of packets that were sent to the cluster in a simulated line-rate scenario, in
    /// both directions together.
    pub packets: u64,
    /// The number of packets that workers dropped during the line-rate scenario.
    pub dropped: u64,
    /// The mean number of sequence number grants per second, inbound and outbound.
    pub grants_per_s: u64,
    /// The mean load of the owner's control thread, in percent.
    pub controller_percent: u64,
    /// The failover outage in milliseconds under load and in an idle cluster, if the scenario
    /// killed the owner (active node).
    pub outage_ms: Option<(u64, u64)>,
    /// The reasons why the line-rate scenario failed; empty if it passed.
    pub faults: Vec<String>,
}

impl Row {
    /// The heading of the table of line-rate simulation results.
    pub const HEADING: &str = "scenario                                 disk ms    packets    dropped  grants/s  controller";

    pub(super) fn new(scenario: String, disk_us: u64) -> Self {
        Self { scenario, disk_us, ..Self::default() }
    }

    pub(super) fn measure_controller(&mut self, world: &World, before: &Tally) {
        let now = Tally::of(world);
        let elapsed_ns = now.at.since(before.at).max(1);
        self.grants_per_s = (now.work.grants - before.work.grants) * 1_000_000_000 / elapsed_ns;
        self.controller_percent = (now.work.busy_ns - before.work.busy_ns) * 100 / elapsed_ns;
        if self.controller_percent > CONTROLLER_PERCENT_MAX {
            self.faults.push(format!("the controller's load is above {CONTROLLER_PERCENT_MAX}%"));
        }
    }

    /// Counts the dropped and missing packets of a simulated line-rate scenario. The traffic must
    /// have stopped.
    pub(super) fn count_losses(&mut self, world: &World, before: &Tally, frame_packets: u16) {
        self.count_drops(world, before, frame_packets);
        self.count_missing(world, before, frame_packets);
    }

    pub(super) fn count_drops(&mut self, world: &World, before: &Tally, frame_packets: u16) {
        let (now, packets) = (Tally::of(world), u64::from(frame_packets));
        self.packets = (now.offered - before.offered) * packets;
        for ((reason, now), before) in now.drops.iter().zip(before.drops.values()) {
            let dropped = (now - before) * packets;
            self.dropped += dropped;
            self.faults.extend((dropped > 0).then(|| format!("{dropped} {reason}")));
        }
    }

    /// Compares the packets sent with the packets received. The traffic must have stopped.
    pub(super) fn count_missing(&mut self, world: &World, before: &Tally, frame_packets: u16) {
        let now = Tally::of(world);
        let missing = (now.offered - before.offered).abs_diff(now.arrived - before.arrived);
        let missing = missing * u64::from(frame_packets);
        self.faults.extend((missing > 0).then(|| format!("{missing} packets did not arrive")));
    }

    pub(super) fn compare_outage(&mut self, loaded_ms: u64, idle_ms: u64) {
        self.outage_ms = Some((loaded_ms, idle_ms));
        if loaded_ms * 100 > idle_ms * OUTAGE_PERCENT_MAX {
            self.faults.push(format!("the outage is above {OUTAGE_PERCENT_MAX}% of the idle one"));
        }
    }

    pub(super) fn check_invariants(&mut self, world: &mut World) {
        self.faults.extend(world.final_violations().iter().map(ToString::to_string));
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scenario, packets, dropped, grants_per_s, controller_percent, .. } = self;
        write!(f, "{scenario:<40} {:>7}", self.disk_us as f64 / 1_000.0)?;
        match self.outage_ms {
            Some((loaded, idle)) => write!(f, "    outage {loaded} ms, idle {idle} ms")?,
            None => {
                write!(
                    f,
                    " {packets:>10} {dropped:>10} {grants_per_s:>9} {controller_percent:>10}%"
                )?;
            }
        }
        if self.faults.is_empty() {
            Ok(())
        } else {
            write!(f, "  FAILED: {}", self.faults.join("; "))
        }
    }
}
