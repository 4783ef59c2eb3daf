//! Measures whether 100000 new NAT flows a second delay commits or heartbeats.
//!
//! Each round sends the same packets twice. The first time, every packet opens a flow, so the owner
//! grants ports and replicates mappings. The second time, all flows are known.

use crate::case::Direction;
use crate::rig::{Plan, Rig, Source};
use crate::switch::{Setting, Switch};
use crate::tape::outer_packet;
use crate::threads::{self, CONTROLLER, CpuWatch, MARKS};
use crate::trial::{System, Trial};
use crate::{Arguments, Result, clock, report};
use holdfast_ipsec::{ChildSaParameters, OutboundSa, SequenceRange};
use holdfast_packet::{HeapBuf, MacAddr, PacketBuf, ethernet, frame, ipv4, udp};
use holdfast_testbed::member::Profile;
use holdfast_testbed::swarm::{Population, SWARM_MAC, connection_table, inner};
use holdfast_testbed::topology::{COMMON, Size, member_outside_mac};
use serde_json::Value;
use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

const PEERS: usize = 250;
const ROUNDS: usize = 5;
/// The duration of one pass. With the default rate, all rounds together open a million flows.
const SECONDS: f64 = 2.0;
const FLOWS_PER_S: f64 = 100_000.0;
const FIRST_PORT: usize = 1_024;
/// The DPDK memory of each member, in MiB. `perf/cluster/run` reserves it for all of them.
const MEMORY_MB: u32 = 256;
const COMMIT_NS: u64 = 2_000_000;
/// The number of further peers that only rekey, one every [`PROBE_INTERVAL`]. Their log entries
/// take the path of a grant, and give both passes enough commits to compare.
const PROBES: usize = 64;
const PROBE_INTERVAL: Duration = Duration::from_millis(40);
const REKEY_LIMIT: Duration = Duration::from_secs(30);

/// Returns the addresses to which peers are translated.
pub(crate) fn nat_addresses() -> impl Iterator<Item = Ipv4Addr> {
    (128..160).map(|host| Ipv4Addr::new(192, 0, 2, host))
}

/// Returns the members' `[nat]` section.
pub(crate) fn nat_section() -> String {
    let addresses: Vec<String> = nat_addresses().map(|address| address.to_string()).collect();
    format!("\n[nat]\naddresses = {addresses:?}\n")
}

/// The peers' SAs towards the gateway.
#[derive(Debug, Default)]
struct Senders(HashMap<usize, OutboundSa>);

impl Senders {
    /// Gives the switch one packet for each of these flows.
    fn record(&mut self, switch: &Switch, flows: std::ops::Range<usize>) -> Result {
        let mut recorder = switch.recorder(Direction::Decrypt);
        for flow in flows {
            let (peer, port) = (flow % PEERS, u16::try_from(FIRST_PORT + flow / PEERS)?);
            let sa = self.0.get_mut(&peer).ok_or("a peer has no Child SA")?;
            let mut esp =
                HeapBuf::from_frame(&frame::udp_packet(inner(peer), port, COMMON, 4_444, &[0; 36]));
            sa.seal(&mut esp).map_err(|reason| format!("a peer cannot encrypt: {reason}"))?;
            let (to, from) = (MacAddr(member_outside_mac(0)), MacAddr(SWARM_MAC));
            recorder.push(&frame::ethernet_frame(to, from, &outer_packet(sa, 0, esp.bytes())?))?;
        }
        recorder.flush()
    }
}

impl Source for Senders {
    fn use_sa(&mut self, peer: usize, sa: &ChildSaParameters) {
        self.0.insert(peer, OutboundSa::new(sa, SequenceRange::new(1, u32::MAX.into())));
    }

    fn check(&self, samples: &[Vec<u8>]) -> Result {
        for frame in samples {
            let ip = ipv4::View::parse(ethernet::View::parse(frame)?.payload())?;
            // A member that has lost its lease passes ESP on to the new owner.
            let is_esp = ip.protocol() == ipv4::PROTOCOL_ESP
                || ip.payload().get(2..4) == Some(&udp::PORT_NAT_TRAVERSAL.to_be_bytes())
                    && ip.destination() == COMMON;
            if !is_esp && !nat_addresses().any(|address| address == ip.source()) {
                return Err(format!("a packet from {} was not translated", ip.source()).into());
            }
        }
        Ok(())
    }
}

fn start_rig(arguments: &Arguments, profile: Profile) -> Result<Rig<Senders>> {
    let plan = Plan {
        variant: arguments.own_variant(),
        witnesses: &[],
        size: Size { members: 3, targets: 1 },
        profile,
        memory_mb: MEMORY_MB,
        vlan: None,
        settings: &|_| connection_table() + &nat_section(),
        has_nat_targets: true,
        has_inside_hosts: false,
        population: Population::default(),
    };
    Rig::start(arguments, plan, |_| Senders::default())
}

pub(crate) fn run(arguments: &Arguments) -> Result {
    let mut rig = start_rig(arguments, arguments.profile())?;
    let measured = measure(&mut rig, arguments.mpps.map_or(FLOWS_PER_S, |mpps| mpps * 1e6));
    if let Some(directory) = &arguments.output {
        rig.keep_logs(directory)?;
    }
    measured
}

/// Returns the CPU time that a new flow costs the owner's controller: the median of the rounds.
pub(crate) fn controller_seconds_per_flow(arguments: &Arguments) -> Result<f64> {
    let rig = &mut start_rig(arguments, Profile::Relaxed)?;
    let flows = prepare(rig, FLOWS_PER_S)?;

    let mut costs = Vec::new();
    for round in 0..ROUNDS {
        let mut seconds = [0.0; 2];
        for of_pass in &mut seconds {
            rig.traffic().record(&rig.switch, round * flows..(round + 1) * flows)?;
            let owner = rig.settle()?;
            let watch = CpuWatch::start(rig.cluster.process_id(owner).ok_or("the owner ended")?)?;
            pass(rig, FLOWS_PER_S, flows as u64)?;
            *of_pass = watch.stop()?.seconds(CONTROLLER);
        }

        let [new, known] = seconds;
        costs.push((new - known) / flows as f64);
    }
    Ok(report::median(costs))
}

/// Connects the peers, and returns the number of flows in a pass.
fn prepare(rig: &mut Rig<Senders>, rate: f64) -> Result<usize> {
    let flows = (rate * SECONDS) as usize;
    rig.swarm.grow_to(PEERS + PROBES)?;
    rig.switch.set(Setting::SyncNs, COMMIT_NS)?;
    rig.switch.set(Setting::TapeFrames, flows as u64)?;
    rig.free_last_cpu()?;
    Ok(flows)
}

fn measure(rig: &mut Rig<Senders>, rate: f64) -> Result {
    let flows = prepare(rig, rate)?;
    println!("# {}, {rate} packets a second\n", clock::machine());
    println!(
        "| Mappings | Flows | Commits | Mean commit, ms | Lease left, ms: least / median | Stall of the machine, ms | Lost |"
    );
    println!("|---|---|---|---|---|---|---|");
    for round in 0..ROUNDS {
        for kind in ["new", "known"] {
            rig.traffic().record(&rig.switch, round * flows..(round + 1) * flows)?;
            println!("| {} | {kind} | {} |", (round + 1) * flows, pass(rig, rate, flows as u64)?);
        }
    }
    Ok(())
}

/// Moves the standbys' controllers and marks threads to the second of two CPUs, beside the worker.
///
/// Each member needs up to a third of a CPU in a rush. On one CPU, the three would delay each
/// other's heartbeats, and Linux would stop them all for up to 50 ms to run its other threads.
fn separate_members(rig: &mut Rig<Senders>, owner: u8) -> Result {
    if rig.cpus > 2 {
        return Ok(());
    }

    for member in rig.cluster.numbers() {
        let process = rig.cluster.process_id(member).ok_or("a member has ended")?;
        let is_moved = |name: &str| member != owner && matches!(name, CONTROLLER | MARKS);
        threads::pin(process, |name| if is_moved(name) { 1..2 } else { 0..1 })?;
    }
    Ok(())
}

/// Plays the recorded packets, and returns the results as the cells of a table row.
fn pass(rig: &mut Rig<Senders>, rate: f64, packets: u64) -> Result<String> {
    let owner = rig.settle()?;
    separate_members(rig, owner)?;
    let before = rig.commits(owner)?;
    let trial = Trial::start(rig, System::Cluster, rate)?;
    let (mut leases_us, mut probed) = (Vec::new(), Instant::now());
    trial.run(rig, 2.0 * SECONDS, |counts| {
        if probed.elapsed() >= PROBE_INTERVAL {
            let status = rig.cluster.status(owner).ok();
            leases_us.push(status.and_then(|it| it.0.get("lease_left_us").and_then(Value::as_u64)));
            rig.swarm.start_rekey(PEERS + leases_us.len() % PROBES);
            probed = Instant::now();
        }
        counts.sent >= packets
    })?;
    let after = rig.commits(owner)?;
    let mut outcome = trial.finish(rig)?;
    // The switch does not deliver the frames of a tape that return to the outside network.
    let relayed = outcome.counts.encrypted;
    outcome.losses.extend((relayed > 0).then(|| ("relayed".to_owned(), relayed)));
    rig.swarm.wait_for_rekeys(REKEY_LIMIT)?;
    leases_us.sort_unstable();
    let lease_ms =
        |at: usize| leases_us.get(at).copied().flatten().map_or(f64::NAN, |us| us as f64 / 1e3);
    let commits = after[0] - before[0];
    Ok(format!(
        "{commits} | {:.2} | {:.1} / {:.1} | {:.1} | {} {}",
        (after[1] - before[1]) as f64 / 1e3 / commits as f64,
        lease_ms(0),
        lease_ms(leases_us.len() / 2),
        outcome.control_stall.as_secs_f64() * 1e3,
        outcome.lost() + relayed,
        outcome.reasons(),
    ))
}
