//! Checks that clients and sites that refuse the cluster's rekeys keep their tunnels in failovers.

use crate::plan::{Action, Plan};
use crate::run::{LIVENESS_MS, Outcome, Run};
use crate::world::{Login, Network, Peer, Setup, World};
use holdfast_ike::testing::RekeyRefusal;
use holdfast_member::OperatorRequest;
use holdfast_packet::Nanos;
use holdfast_packet::testing::Prng;

/// The longest time from the owner's death until such a client is answered.
pub const OUTAGE_MS_MAX: u64 = 3_000;

/// The timeout for an election or a login.
const TIMEOUT_MS: u64 = 10_000;

/// The traffic of the client when the owner dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Traffic {
    /// The client sends a packet a second.
    Slow,
    /// The client sends up to 5000 packets a second while it gets answers, and backs off without
    /// them, as in a TCP download.
    Download,
    /// The client sends a packet a second, after a download.
    SlowAfterDownload,
}

/// An event between the client's login and the owner's death.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Before {
    /// The client only sends its traffic.
    Nothing,
    /// The client rekeys its Child SA.
    Rekey,
    /// An operator moves the ownership.
    Switchover,
    /// An earlier owner is killed and restarted.
    Failover,
}

/// A failover with a client that refuses rekeys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Refuser {
    /// The client's reaction to a rekey.
    pub refusal: RekeyRefusal,
    /// The client's traffic.
    pub traffic: Traffic,
    /// The event that precedes the failover.
    pub before: Before,
}

impl Refuser {
    /// Returns all combinations of refusals, traffic and earlier events.
    pub fn all() -> impl Iterator<Item = Self> {
        let refusals = [RekeyRefusal::Refuses(12_345), RekeyRefusal::IsSilent];
        let traffics = [Traffic::Slow, Traffic::Download, Traffic::SlowAfterDownload];
        let befores = [Before::Nothing, Before::Rekey, Before::Switchover, Before::Failover];
        let cases = refusals.into_iter().flat_map(move |it| traffics.map(|traffic| (it, traffic)));
        cases.flat_map(move |(refusal, traffic)| {
            befores.map(|before| Self { refusal, traffic, before })
        })
    }

    /// Draws a case for one seed in six, and runs it with the delays and options of `plan`.
    pub(crate) fn run_for(plan: &Plan) -> Result<(), String> {
        let Setup { seed, workers, delay_us, jitter_us, sync_us, lan_us, timing, .. } = plan.setup;
        let Setup { esn, nat, policy, peer_sync, guardians, small_numbers, .. } = plan.setup;
        let count = Self::all().count() as u64;
        let drawn = Prng::new(seed ^ 0x7265_6675_7365_7273).below(6 * count);
        let Some(case) = Self::all().nth(drawn as usize) else { return Ok(()) };
        let setup = Setup {
            seed,
            workers,
            delay_us,
            jitter_us,
            sync_us,
            lan_us,
            timing,
            level_max: plan.setup.level_max,
            ..Setup::default()
        };
        let setup = Setup { esn, nat, policy, peer_sync, guardians, small_numbers, ..setup };
        case.outage_ms(setup).map(drop).map_err(|failure| format!("{case:?}: {failure}"))
    }

    /// Kills the owner, and returns the time until the client is answered. All of the client's
    /// packets are then replayed.
    ///
    /// # Errors
    /// Returns the first failed check, such as an outage above [`OUTAGE_MS_MAX`].
    pub fn outage_ms(self, setup: Setup) -> Result<u64, String> {
        let mut random = Prng::new(setup.seed);
        let setup = Setup { logins: vec![Login::Password], ..setup };
        let world = &mut World::new(setup).map_err(|error| error.to_string())?;
        world.record_outside();
        world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).ok_or("no owner")?;
        let now = world.now();
        client(world)?.refuse_rekeys(self.refusal);
        client(world)?.connect(now);
        let is_connected = |world: &World| world.peers().iter().all(Peer::is_connected);
        world.run_until(TIMEOUT_MS, is_connected).ok_or("the client does not connect")?;
        let now = world.now();
        match self.traffic {
            Traffic::Slow => client(world)?.set_traffic(now, Some(1_000_000)),
            Traffic::Download | Traffic::SlowAfterDownload => {
                client(world)?.set_window(now, 32, 200);
            }
        }
        world.run_for_ms(100);
        let (now, owner) = (world.now(), world.owner().ok_or("no owner")?);
        if self.traffic == Traffic::SlowAfterDownload {
            client(world)?.set_traffic(now, Some(1_000_000));
        }
        match self.before {
            Before::Nothing => {}
            Before::Rekey => client(world)?.rekey(now),
            Before::Switchover => drop(world.ask(owner, OperatorRequest::handover(None))),
            Before::Failover => {
                kill_owner(world)?;
                world.restart(owner, false).map_err(|error| error.to_string())?;
                world.run_for_ms(300);
            }
        }
        world.run_for_ms(200 + random.below(300));
        let outage_ms = kill_owner(world)?;
        world.replay_recorded();
        world.run_for_ms(50);
        world.final_violations().first().map_or(Ok(outage_ms), |it| Err(it.to_string()))
    }
}

/// Returns whether a plan's faults are also played with sites that refuse rekeys.
pub(crate) fn has_sites(plan: &Plan) -> bool {
    plan.setup.mutation.is_none() && Prng::new(plan.seed ^ 0x7369_7465_7321_2121).chance(125)
}

/// Plays a plan's faults with sites that refuse rekeys. Unless the cluster had to retire its keys, each
/// site must be served through its first Child SA afterwards, without any further IKE message.
pub(crate) fn run_sites(plan: &Plan, tell: bool) -> Outcome {
    let mut plan = plan.with_peers_of(Setup { peers: 2, esn: plan.setup.esn, ..Setup::default() });
    (plan.setup.level_max, plan.setup.replay_sync) = (u32::MAX, true);
    // A new owner spreads the periodic checks over their interval, so one may come at any time.
    plan.setup.dpd = false;
    plan.faults.retain(|fault| !causes_ike(&fault.action));
    // The gateway tells a peer about a packet whose SPI was corrupted.
    for fault in &mut plan.faults {
        if let Action::Weather(Network::Outside, weather) = &mut fault.action {
            weather.corrupt_per_mille = 0;
        }
    }
    let mut run = match World::new(plan.setup.clone()) {
        Ok(world) => Run::new(&plan, world),
        Err(error) => return Outcome::failed(format!("the world cannot begin: {error}")),
    };
    run.world.peers_mut().iter_mut().for_each(|peer| peer.refuse_rekeys(RekeyRefusal::IsSilent));
    if run.connect() {
        let result = keep_sas(&mut run);
        run.failures.extend(result.err().map(str::to_owned));
    }
    let mut outcome = run.finish(tell);
    outcome.failures.iter_mut().for_each(|failure| failure.insert_str(0, "refusing sites: "));
    outcome
}

fn keep_sas(run: &mut Run<'_>) -> Result<(), &'static str> {
    let sas = |world: &World| -> Vec<_> {
        world.peers().iter().map(|peer| (peer.sending(), peer.ike_messages())).collect()
    };
    let before = sas(&run.world);
    run.schedule_faults(run.plan.faults.clone());
    run.play_until(Nanos::MAX);
    run.heal();
    let (healed, world) = (run.world.now(), &mut run.world);
    let is_done = |world: &World| {
        world.has_retired_keys() || world.peers().iter().all(|it| it.was_answered_since(healed))
    };
    world.run_until(LIVENESS_MS, is_done).ok_or("no traffic after healing")?;
    world.replay_everything();
    world.run_for_ms(20);
    (world.has_retired_keys() || sas(world) == before).then_some(()).ok_or("a failover needed IKE")
}

const fn causes_ike(action: &Action) -> bool {
    use Action::*;
    matches!(action, RekeyChild(_) | RekeyIke(_) | DeleteChild(_) | DeleteIke(_) | AddChild(_))
        || matches!(action, Impatient(..) | Replay | ClockJump(..))
        || matches!(action, Blackout | PutBack(_) | PutAllBack)
}

fn client(world: &mut World) -> Result<&mut Peer, &'static str> {
    world.peers_mut().first_mut().ok_or("no client")
}

fn kill_owner(world: &mut World) -> Result<u64, String> {
    let (killed, owner) = (world.now(), world.owner().ok_or("no owner")?);
    world.kill(owner);
    let is_served = |world: &World| world.peers().iter().all(|it| it.was_answered_since(killed));
    let outage_ns = world.run_until(OUTAGE_MS_MAX, is_served);
    let late = || format!("a client that refuses rekeys has no answer after {OUTAGE_MS_MAX} ms");
    outage_ns.map(|ns| ns / 1_000_000).ok_or_else(late)
}
