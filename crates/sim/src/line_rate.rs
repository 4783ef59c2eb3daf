//! Checks that replication costs no packets at line rate (invariant 6): one tunnel at 10 Mpps, and
//! 100 Mpps over 100000 SAs, each in both directions.
//!
//! The traffic is aggregated ([`Setup::frame_packets`]), and the controller is charged for its
//! work. Workers take no time, so the scenarios show what replication costs and not what a core can
//! carry.

mod row;

pub use row::Row;

use crate::world::{DiskHealth, HELD_PACKETS_MAX, Peer, Setup, World};
use holdfast_api::{ChangeSas, SaChange};
use holdfast_cluster::{MemberId, level};
use holdfast_ike::TakeoverPolicy;
use holdfast_member::{OperatorReply, OperatorRequest};
use row::Tally;

/// The times that the simulated disks take to sync in the line-rate scenarios, in microseconds.
pub const DISKS_US: [u64; 4] = [500, 2_000, 10_000, 25_000];

/// The control thread's simulated CPU time for handling a worker's request, for passing a committed
/// sequence number reservation to the worker, and for installing an SA.
const EVENT_NS: u64 = 1_000;
const GRANT_NS: u64 = 1_000;
const INSTALL_US: u64 = 1;

/// The packet rate in each direction of the single-tunnel simulation, and the size and interval of
/// the simulated frames that each stand for many of its packets.
const TUNNEL_PPS: u64 = 10_000_000;
const TUNNEL_FRAME_PACKETS: u16 = 500;
const TUNNEL_INTERVAL_US: u64 = TUNNEL_FRAME_PACKETS as u64 * 1_000_000 / TUNNEL_PPS;

/// The interval between the frames of a lightly loaded simulated tunnel that serves to measure
/// outages.
const PROBE_INTERVAL_US: u64 = 1_000;

/// The packets per second of each of many SAs, in each direction.
const SA_PPS: u64 = 1_000;

/// The number of peers that negotiate real IKE tunnels in the simulation with many generated SAs.
/// Their tunnels are used to test rekeys and to measure the outage.
const WATCHED_PEERS: u8 = 8;

/// The idle time after which the cluster's packet rate estimates no longer reflect earlier traffic.
const IDLE_MS: u64 = 1_500;

/// The time in which the last packets arrive after the simulated traffic stops. No inbound packet
/// is queued longer while it waits for its SA's sequence number limit to be raised.
const DRAIN_MS: u64 = 150;

/// The timeout for any step of a simulated line-rate scenario.
const TIMEOUT_MS: u64 = 10_000;

/// A simulated line-rate scenario's result, or the reason why it could not be run.
type Outcome<T = ()> = Result<T, String>;

/// A simulated scenario with one tunnel at 10 Mpps, which checks that replication costs no packets.
/// Unless stated, the outbound packets are the targets' answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OneTunnel {
    /// A line-rate scenario in which the traffic starts at its full rate after a silence, and then
    /// stays steady.
    FromIdle,
    /// A line-rate scenario in which the peer rekeys the Child SA.
    RekeyByPeer,
    /// A line-rate scenario in which the cluster rekeys the Child SA.
    RekeyByCluster,
    /// A line-rate scenario in which an operator requests a switchover.
    Switchover,
    /// A line-rate scenario in which the traffic starts from idle and an operator requests a
    /// switchover. The outbound packets are not replies, so they keep coming while the inbound
    /// packets are queued.
    TwoWaySwitchover,
    /// A line-rate scenario in which the owner is killed, the new owner rekeys the SA, and the
    /// traffic then starts at its full rate.
    IdleAfterFailover,
    /// A line-rate scenario in which the owner is killed, the new owner keeps the SA without a
    /// rekey (the `strict` policy), and the traffic then starts at its full rate.
    IdleAfterStrictFailover,
    /// A line-rate scenario in which the owner (active node) is killed, and the outage is compared
    /// with an idle cluster's.
    Kill,
}

impl OneTunnel {
    /// All line-rate scenarios with a single tunnel.
    pub const ALL: [Self; 8] = [
        Self::FromIdle,
        Self::RekeyByPeer,
        Self::RekeyByCluster,
        Self::Switchover,
        Self::TwoWaySwitchover,
        Self::IdleAfterFailover,
        Self::IdleAfterStrictFailover,
        Self::Kill,
    ];

    /// Runs the line-rate scenario with simulated disks that take `disk_us` to sync.
    #[must_use]
    pub fn run(self, disk_us: u64) -> Row {
        let name = match self {
            Self::FromIdle => "from idle, then steady",
            Self::RekeyByPeer => "rekey by the peer",
            Self::RekeyByCluster => "rekey by the cluster",
            Self::Switchover => "switchover",
            Self::TwoWaySwitchover => "switchover, two-way flow",
            Self::IdleAfterFailover => "from idle after a failover",
            Self::IdleAfterStrictFailover => "from idle after a strict failover",
            Self::Kill => "kill",
        };
        let mut row = Row::new(format!("1 SA: {name}"), disk_us);
        let outcome = self.fill(&mut row);
        row.faults.extend(outcome.err());
        row
    }

    fn fill(self, row: &mut Row) -> Outcome {
        let is_strict = self == Self::IdleAfterStrictFailover;
        let policy = if is_strict { TakeoverPolicy::Strict } else { TakeoverPolicy::Renew };
        let crowd_sas = u32::from(self == Self::TwoWaySwitchover);
        let setup =
            Setup { frame_packets: TUNNEL_FRAME_PACKETS, policy, crowd_sas, ..Setup::default() };
        let world = &mut idle_cluster(setup, row.disk_us)?;
        let settle_ms = settle_ms(row.disk_us);
        if matches!(self, Self::IdleAfterFailover | Self::IdleAfterStrictFailover) {
            outage_ms(world, PROBE_INTERVAL_US, settle_ms)?;
            send(world, None, IDLE_MS);
        }
        if self == Self::Kill {
            let single = Setup { policy, ..Setup::default() };
            let idle = &mut idle_cluster(single, row.disk_us)?;
            let idle_ms = outage_ms(idle, PROBE_INTERVAL_US, settle_ms)?;
            row.compare_outage(outage_ms(world, TUNNEL_INTERVAL_US, settle_ms)?, idle_ms);
            row.check_invariants(world);
            return Ok(());
        }
        let tally = Tally::of(world);
        world.set_crowd_traffic(TUNNEL_PPS, 0);
        send(world, (crowd_sas == 0).then_some(TUNNEL_INTERVAL_US), settle_ms);
        let outcome = match self {
            Self::RekeyByPeer => rekey(world, 1, 0),
            Self::RekeyByCluster => rekey(world, 0, 1),
            Self::Switchover | Self::TwoWaySwitchover => switch_over(world),
            _ => Ok(()),
        };
        world.run_for_ms(settle_ms);
        row.measure_controller(world, &tally);
        world.set_crowd_traffic(0, 0);
        send(world, None, DRAIN_MS);
        row.count_losses(world, &tally, TUNNEL_FRAME_PACKETS);
        row.check_invariants(world);
        outcome
    }
}

/// The scenario with many SAs of 1000 packets per second in each direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ManySas {
    /// The number of Child SAs that carry traffic in the line-rate simulation.
    pub sas: u32,
    /// The number of worker threads of each simulated member.
    pub workers: u32,
    /// The number of real packets that one simulated frame represents.
    pub frame_packets: u16,
    /// The time in which the simulated SAs start sending, one after another.
    pub ramp_ms: u64,
    /// The duration of the steady traffic in the line-rate simulation with many SAs. The traffic
    /// after the switchover lasts half as long.
    pub steady_ms: u64,
}

impl ManySas {
    /// The full-size line-rate scenario: 100 Mpps over 100000 SAs.
    pub const FULL: Self =
        Self { sas: 100_000, workers: 32, frame_packets: 16, ramp_ms: 1_000, steady_ms: 600 };

    /// Simulates four phases in one cluster with many SAs: rising traffic, steady traffic with
    /// rekeys, a switchover and a crash of the owner. Reports a result row after each phase.
    pub fn run(self, disk_us: u64, mut report: impl FnMut(Row)) {
        if let Err(fault) = self.run_phases(disk_us, &mut report) {
            report(Row { faults: vec![fault], ..self.row("not completed", disk_us) });
        }
    }

    fn row(self, name: &str, disk_us: u64) -> Row {
        Row::new(format!("{} SAs: {name}", self.sas), disk_us)
    }

    fn run_phases(self, disk_us: u64, report: &mut impl FnMut(Row)) -> Outcome {
        let Self { sas: crowd_sas, workers, frame_packets, .. } = self;
        let few = Setup { peers: WATCHED_PEERS, ..Setup::default() };
        let many = Setup { crowd_sas, workers, frame_packets, ..few.clone() };
        let world = &mut idle_cluster(many, disk_us)?;
        let peers = usize::from(WATCHED_PEERS);

        let (start, mut row) = (Tally::of(world), self.row("ramp", disk_us));
        world.set_crowd_traffic(SA_PPS, self.ramp_ms);
        send(world, Some(PROBE_INTERVAL_US), self.ramp_ms);
        row.measure_controller(world, &start);
        row.count_drops(world, &start, frame_packets);
        report(row);

        let (tally, mut row) = (Tally::of(world), self.row("steady, with rekeys", disk_us));
        row.faults.extend(rekey(world, peers / 2, peers / 2).err());
        world.run_for_ms(self.steady_ms);
        row.measure_controller(world, &tally);
        row.count_drops(world, &tally, frame_packets);
        report(row);

        let (tally, mut row) = (Tally::of(world), self.row("switchover", disk_us));
        row.faults.extend(switch_over(world).err());
        world.run_for_ms(self.steady_ms / 2);
        row.measure_controller(world, &tally);
        // A pause shows whether every packet since the start of the ramp arrived.
        world.set_crowd_traffic(0, 0);
        send(world, None, DRAIN_MS);
        row.count_drops(world, &tally, frame_packets);
        row.count_missing(world, &start, frame_packets);
        report(row);

        let (settle_ms, mut row) = (settle_ms(disk_us), self.row("kill", disk_us));
        let idle_ms = outage_ms(&mut idle_cluster(few, disk_us)?, PROBE_INTERVAL_US, settle_ms)?;
        world.set_crowd_traffic(SA_PPS, 0);
        row.compare_outage(outage_ms(world, PROBE_INTERVAL_US, settle_ms)?, idle_ms);
        row.check_invariants(world);
        report(row);
        Ok(())
    }
}

/// Returns the time that a simulated tunnel needs to reach a steady state: enough for several Raft
/// commits and several increases of its inbound sequence number limit.
const fn settle_ms(disk_us: u64) -> u64 {
    disk_us / 125 + 80
}

/// Returns a cluster with tunnels that were used and are idle now, and with disks that take
/// `disk_us` to sync.
fn idle_cluster(setup: Setup, disk_us: u64) -> Outcome<World> {
    let has_crowd = setup.crowd_sas > 0;
    let setup = Setup {
        sync_us: 0,
        held_packets: HELD_PACKETS_MAX,
        event_ns: EVENT_NS,
        grant_ns: GRANT_NS,
        load_us: INSTALL_US,
        ..setup
    };
    let mut world = World::new(setup).map_err(|error| error.to_string())?;
    wait(&mut world, "an owner", |world| world.owner().is_some())?;
    wait(&mut world, "the current cluster level", |world| {
        world.nodes().all(|(_, node)| node.member().state().membership().level() == level::LEVEL)
    })?;
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.connect(now));
    wait(&mut world, "tunnels", |world| world.peers().iter().all(Peer::is_connected))?;
    send(&mut world, Some(PROBE_INTERVAL_US), 0);
    wait(&mut world, "answers", |world| world.peers().iter().all(|peer| peer.answers() > 0))?;
    send(&mut world, None, 0);
    if has_crowd {
        world.add_crowd().ok_or("the cluster did not accept the SAs")?;
    }
    for member in [1, 2, 3].map(MemberId) {
        world.set_disk(member, DiskHealth::Slow(disk_us));
    }
    world.run_for_ms(IDLE_MS);
    Ok(world)
}

fn wait(world: &mut World, what: &str, is_there: impl FnMut(&World) -> bool) -> Outcome {
    let waited = world.run_until(TIMEOUT_MS, is_there);
    waited.map(drop).ok_or_else(|| format!("waited in vain for {what}"))
}

/// Makes every peer send one frame per `interval_us`, or nothing, and advances the simulation by
/// `ms`.
fn send(world: &mut World, interval_us: Option<u64>, ms: u64) {
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, interval_us));
    world.run_for_ms(ms);
}

fn owner(world: &World) -> Outcome<MemberId> {
    world.owner().ok_or_else(|| "the cluster has no owner".to_owned())
}

/// Makes the first `by_peer` peers rekey their Child SAs, and makes the cluster rekey the Child SAs
/// of the next `by_cluster` peers.
fn rekey(world: &mut World, by_peer: usize, by_cluster: usize) -> Outcome {
    let (now, owner) = (world.now(), owner(world)?);
    let rekeyed = |world: &World| -> Vec<_> {
        world.peers().iter().take(by_peer + by_cluster).flat_map(Peer::acknowledged).collect()
    };
    let old = rekeyed(world);
    world.peers_mut().iter_mut().take(by_peer).for_each(|peer| peer.rekey(now));
    for spi in old.iter().skip(by_peer) {
        let selection = ChangeSas { child_spi: Some(spi.get()), ..ChangeSas::default() };
        world.ask(owner, OperatorRequest::change_sas(SaChange::Rekey, selection));
    }
    wait(world, "the rekeys", |world| {
        let new = rekeyed(world);
        new.len() == by_peer + by_cluster && new.iter().all(|spi| !old.contains(spi))
    })
}

fn switch_over(world: &mut World) -> Outcome {
    let owner = owner(world)?;
    let question = world.ask(owner, OperatorRequest::handover(None));
    for _ in 0..TIMEOUT_MS {
        match world.answer(owner, question) {
            Some(OperatorReply::Done(_)) => return Ok(()),
            Some(reply) => return Err(format!("the switchover failed: {reply:?}")),
            None => world.run_for_ms(1),
        }
    }
    Err("waited in vain for the switchover".to_owned())
}

/// Kills the simulated owner (active node) after `settle_ms` of traffic, and returns the longest
/// time that any peer went without an answer.
fn outage_ms(world: &mut World, interval_us: u64, settle_ms: u64) -> Outcome<u64> {
    send(world, Some(interval_us), settle_ms);
    let killed = world.now();
    world.kill(owner(world)?);
    wait(world, "answers after the kill", |world| {
        world.peers().iter().all(|peer| peer.was_answered_since(killed))
    })?;
    world.run_for_ms(settle_ms);
    let silences = world.peers().iter().map(|peer| peer.longest_silence_ms(killed, world.now()));
    Ok(silences.max().unwrap_or(0))
}
