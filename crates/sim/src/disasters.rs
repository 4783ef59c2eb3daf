//! A series of disasters on a separate cluster: crashes, restored backups and a forced quorum.
//!
//! A plan's faults come at random times, and so almost never in the middle of an IKE exchange. Here
//! each disaster follows an exchange closely, and finds a member whose log has only a part of it.
//!
//! ```text
//!   each round:  exchange --> cut a member off --> exchange --> disaster --> traffic and replays
//!   at the end:  the peers are served
//! ```

use crate::plan::Plan;
use crate::run::{Outcome, Run};
use crate::world::{Disk, MarksLink, Peer, RunState, Setup, World};
use holdfast_api::{ChangeSas, SaChange};
use holdfast_cluster::{IkeSpi, MemberId, SessionPolicy, State};
use holdfast_ike::testing::RekeyRefusal;
use holdfast_ike::{Start, SyncSupport};
use holdfast_member::{OperatorRequest, limits};
use holdfast_packet::Nanos;
use holdfast_packet::testing::Prng;
use std::collections::BTreeSet;

/// The largest number of disasters in the life of one cluster.
const ROUNDS: usize = 4;
/// The interval between a peer's requests, and between a target's packets to each client.
const INTERVAL_US: u64 = 10_000;
/// The interval between a peer's requests while the marks lag.
const RUSH_US: u64 = 500;
/// A volume lifetime that a peer reaches within a series.
const LIFETIME_PACKETS: u64 = 300;
/// The error with which some peers refuse every rekey.
const NO_ADDITIONAL_SAS: u16 = 35;
/// The timeout for an election, a login, or the gateway's next attempt to initiate.
const TIMEOUT_MS: u64 = 5_000;
/// The time after which a peer without answers connects again, once the disasters are over.
const DEAD_PEER_MS: u64 = 2_000;
/// The time after the last disaster within which every peer must be served.
const RECOVERY_MS: u64 = 20_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Disaster {
    Crash,
    Switchover,
    /// The marks reach one standby late and the other not at all, and then the owner crashes.
    LaggingMarks,
    /// The marks reach no standby, until the owner gives way.
    StalledMarks,
    /// All members go back to a copy of their disks.
    Restore,
    /// The same, with a copy in which a successor had begun an exchange that nobody else knew of.
    RestoreAfterFailovers,
    /// All members go back to data from before the marks, which they must migrate.
    OldBackup,
    /// All members but one are lost for good.
    ForcedQuorum(SessionPolicy),
}

/// The IKE exchange that precedes a disaster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Exchange {
    None,
    PeerRekeysChild,
    PeerRekeysIke,
    PeerDeletesChild,
    PeerDeletesIke,
    GatewayRekeysChild,
    GatewayRekeysIke,
    BothRekeyChild,
    BothRekeyIke,
}

impl Exchange {
    /// The exchanges in which the gateway has a request of its own to repeat.
    const OF_GATEWAY: [Self; 4] = [
        Self::GatewayRekeysChild,
        Self::GatewayRekeysIke,
        Self::BothRekeyChild,
        Self::BothRekeyIke,
    ];

    const WEIGHTED: [Self; 12] = [
        Self::None,
        Self::None,
        Self::None,
        Self::PeerRekeysChild,
        Self::PeerRekeysChild,
        Self::PeerRekeysIke,
        Self::PeerDeletesChild,
        Self::PeerDeletesIke,
        Self::GatewayRekeysChild,
        Self::GatewayRekeysIke,
        Self::BothRekeyChild,
        Self::BothRekeyIke,
    ];

    fn begin_at(self, peer: &mut Peer, now: Nanos) {
        match self {
            Self::PeerRekeysChild | Self::BothRekeyChild => peer.rekey(now),
            Self::PeerRekeysIke | Self::BothRekeyIke => peer.rekey_ike(now),
            Self::PeerDeletesChild => peer.delete_child(now),
            Self::PeerDeletesIke => peer.delete_ike(now),
            Self::None | Self::GatewayRekeysChild | Self::GatewayRekeysIke => {}
        }
    }

    /// Returns the SAs that the owner is asked to rekey.
    fn rekeyed_by_gateway(self, state: &State) -> Vec<ChangeSas> {
        let all = ChangeSas::default;
        match self {
            Self::GatewayRekeysChild | Self::BothRekeyChild => {
                let spis = state.ike_sas().flat_map(|(ike, _)| state.children_of(ike));
                spis.map(|spi| ChangeSas { child_spi: Some(spi.get()), ..all() }).collect()
            }
            Self::GatewayRekeysIke | Self::BothRekeyIke => state
                .ike_sas()
                .map(|(spi, _)| ChangeSas { ike_spi: Some(spi.0), ..all() })
                .collect(),
            _ => Vec::new(),
        }
    }
}

struct Disasters<'a> {
    run: Run<'a>,
    random: Prng,
    /// What was done so far, for the log.
    story: Vec<String>,
}

/// Returns whether a seed includes a series of disasters.
pub(crate) fn is_drawn(seed: u64) -> bool {
    Prng::new(seed ^ 0x6469_7361_7374_6572).chance(250)
}

/// Runs a series of disasters with the seed, the delays and the mutation of `plan`.
pub(crate) fn run(plan: &Plan, tell: bool) -> Outcome {
    let mut random = Prng::new(plan.seed ^ 0x6261_6420_6461_7973);
    let setup = Setup {
        start: random.chance(400).then_some(Start::Now),
        esn: plan.setup.esn,
        policy: plan.setup.policy,
        load_us: plan.setup.load_us,
        peer_sync: if random.chance(500) { SyncSupport::BOTH } else { SyncSupport::NONE },
        child_lifetime_packets: if random.chance(200) { LIFETIME_PACKETS } else { 0 },
        ..Setup::default()
    };
    let mut plan =
        Plan { faults: Vec::new(), interval_us: INTERVAL_US, ..plan.with_peers_of(setup) };
    plan.setup.replay_sync = random.chance(700);
    (plan.setup.members, plan.setup.witnesses) = match random.below(6) {
        0 => (2, 0),
        1 => (3, 1),
        _ => (3, 0),
    };

    let world = match World::new(plan.setup.clone()) {
        Ok(world) => world,
        Err(error) => return Outcome::failed(format!("the world cannot begin: {error}")),
    };
    let mut series = Disasters { run: Run::new(&plan, world), random, story: Vec::new() };
    let result = series.play();
    series.run.failures.extend(result.err());

    let mut outcome = series.run.finish(tell);
    if !outcome.log.is_empty() {
        outcome.log.splice(0..0, series.story);
    }
    outcome.failures.iter_mut().for_each(|failure| failure.insert_str(0, "disasters: "));
    outcome
}

/// Returns the IKE SAs in a member's log.
fn ike_sas(world: &World, id: MemberId) -> BTreeSet<IkeSpi> {
    let states = world.node(id).into_iter().map(|node| node.member().state());
    states.flat_map(|state| state.ike_sas().map(|(spi, _)| spi)).collect()
}

impl Disasters<'_> {
    fn play(&mut self) -> Result<(), String> {
        self.connect()?;
        if self.random.chance(150) {
            let refusal = RekeyRefusal::Refuses(NO_ADDITIONAL_SAS);
            self.run.world.peers_mut().iter_mut().for_each(|peer| peer.refuse_rekeys(refusal));
            self.note("the peers refuse rekeys");
        }
        for _ in 0..ROUNDS {
            let disaster = self.draw_disaster();
            self.round(disaster)?;
            if !self.run.is_recovered() {
                return Ok(());
            }
            if matches!(disaster, Disaster::ForcedQuorum(_)) {
                break;
            }
        }
        self.recover()
    }

    fn connect(&mut self) -> Result<(), String> {
        if self.run.plan.setup.start.is_none() {
            self.run.connect();
            return Ok(());
        }

        // A peer that reconnects by itself would leave the gateway nothing to initiate.
        let has_tunnels = |world: &World| world.peers().iter().all(|it| it.sending().is_some());
        self.run.world.run_until(TIMEOUT_MS, has_tunnels).ok_or("the gateway does not initiate")?;
        self.set_traffic(INTERVAL_US);
        Ok(())
    }

    fn draw_disaster(&mut self) -> Disaster {
        // A pair needs the operator to fail over twice, and a witness has a state of its own.
        let has_three = self.run.plan.setup.members - self.run.plan.setup.witnesses == 3;
        match self.random.below(18) {
            0..=3 => Disaster::Crash,
            4 => Disaster::Switchover,
            5 => Disaster::LaggingMarks,
            6 => Disaster::StalledMarks,
            7..=10 if has_three => Disaster::RestoreAfterFailovers,
            11 if has_three => Disaster::OldBackup,
            7..=13 => Disaster::Restore,
            14..=16 => Disaster::ForcedQuorum(SessionPolicy::Keep),
            _ => Disaster::ForcedQuorum(SessionPolicy::Delete),
        }
    }

    fn round(&mut self, disaster: Disaster) -> Result<(), String> {
        let owner = self.wait_for_owner()?;
        let standby = self.draw_standby(owner);
        // Such a peer keeps using the SAs that a successor wants to replace.
        let ignores = self.random.chance(300);
        self.run.world.peers_mut().iter_mut().for_each(|it| it.set_ignoring_requests(ignores));

        self.exchange(&Exchange::WEIGHTED, standby);
        let cut_off = match (self.random.below(3), disaster) {
            (0, _) | (_, Disaster::RestoreAfterFailovers) => None,
            (1, Disaster::Crash | Disaster::Restore) => Some(owner),
            _ => Some(standby),
        };
        self.note(&format!("{disaster:?}, owner {owner}, cut off {cut_off:?}, ignores {ignores}"));
        cut_off.into_iter().for_each(|id| self.run.world.isolate(id));
        self.exchange(&Exchange::WEIGHTED, owner);

        match disaster {
            Disaster::Crash => self.run.world.kill(owner),
            Disaster::Switchover => {
                self.run.world.ask(owner, OperatorRequest::handover(None));
            }
            Disaster::LaggingMarks => self.delay_marks(owner, standby),
            Disaster::StalledMarks => self.stall_marks(owner),
            Disaster::Restore => self.restore(),
            Disaster::RestoreAfterFailovers => self.restore_after_failovers(owner)?,
            Disaster::OldBackup => self.run.world.restore_old_backup(owner),
            Disaster::ForcedQuorum(sessions) => self.force_quorum(standby, sessions)?,
        }
        self.pass_time(100);
        self.run.heal();

        self.wait_for_owner()?;
        self.pass_time(300);
        self.run.world.replay_everything();
        self.pass_time(50);
        Ok(())
    }

    /// Begins one of `choices`, and returns at some point in the middle of it. The log of `watched`
    /// shows when the gateway initiates.
    fn exchange(&mut self, choices: &[Exchange], watched: MemberId) {
        let drawn = choices.get(self.random.below(choices.len() as u64) as usize);
        let (world, kind) = (&mut self.run.world, drawn.copied().unwrap_or(Exchange::None));
        let (now, known) = (world.now(), ike_sas(world, watched));
        world.peers_mut().iter_mut().for_each(|peer| kind.begin_at(peer, now));
        if let Some(owner) = world.owner() {
            let states = world.node(owner).into_iter().map(|node| node.member().state());
            let selections: Vec<_> = states.flat_map(|it| kind.rekeyed_by_gateway(it)).collect();
            for selection in selections {
                world.ask(owner, OperatorRequest::change_sas(SaChange::Rekey, selection));
            }
        }

        if kind == Exchange::PeerDeletesIke && self.run.plan.setup.start.is_some() {
            // A gateway that backs off for longer meets the disaster without an IKE SA.
            let _ = world.run_until(TIMEOUT_MS, |it| !ike_sas(it, watched).is_subset(&known));
        }
        // The steps of an exchange take between some microseconds and some milliseconds.
        let most_us = 1 << self.random.between(4, 14);
        world.run_for_us(self.random.below(most_us));
        self.note(&format!("exchange {kind:?}"));
    }

    fn delay_marks(&mut self, owner: MemberId, silent: MemberId) {
        let delay_us = self.random.between(2_000, 30_000);
        self.run.world.heal();
        self.run.world.set_marks_links_from(owner, MarksLink::Separate(delay_us));
        self.set_traffic(RUSH_US);

        for link in [MarksLink::Shared, MarksLink::Cut].repeat(3) {
            self.run.world.set_marks_links_to(silent, link);
            self.pass_time(100);
        }
        self.run.world.set_marks_links_to(silent, MarksLink::Shared);
        self.pass_time(20);

        self.run.world.set_marks_links_from(owner, MarksLink::Shared);
        self.run.world.kill(owner);
        self.set_traffic(INTERVAL_US);
    }

    fn stall_marks(&mut self, owner: MemberId) {
        self.run.world.heal();
        self.run.world.set_marks_links_from(owner, MarksLink::Cut);
        self.run.world.run_for_ms(limits::MARKS_STALLED_MS);
        self.pass_time(300);
        self.run.world.set_marks_links_from(owner, MarksLink::Shared);
    }

    fn restore(&mut self) {
        let copies = self.copy_disks();
        // A peer repeats an unanswered request after half a second.
        self.pass_time(1_000);
        self.restore_disks(copies);
    }

    /// Lets two successors continue the same IKE SA record. The first one's message is never
    /// committed, but the restore brings it back after the second one has sent its own.
    fn restore_after_failovers(&mut self, owner: MemberId) -> Result<(), String> {
        self.pass_time(100);
        self.run.world.kill(owner);
        self.run.heal();
        let first = self.wait_for_owner()?;
        self.pass_time(300);

        self.run.world.isolate(first);
        self.exchange(&Exchange::OF_GATEWAY, first);
        self.pass_time(20);
        let copies = self.copy_disks();

        let has_second = |world: &World| world.owner().is_some_and(|it| it != first);
        self.run.world.run_until(TIMEOUT_MS, has_second).ok_or("no second successor")?;
        self.pass_time(100);
        self.exchange(&Exchange::OF_GATEWAY, first);
        self.pass_time(100);
        self.restore_disks(copies);
        Ok(())
    }

    fn copy_disks(&self) -> Vec<(MemberId, Disk)> {
        let world = &self.run.world;
        world.nodes().map(|(id, _)| (id, world.copy_disk(id))).collect()
    }

    fn restore_disks(&mut self, copies: Vec<(MemberId, Disk)>) {
        let world = &mut self.run.world;
        copies.iter().for_each(|(id, _)| world.kill(*id));
        copies.into_iter().for_each(|(id, copy)| world.restore_disk(id, copy));
    }

    fn force_quorum(&mut self, survivor: MemberId, sessions: SessionPolicy) -> Result<(), String> {
        self.pass_time(300);
        let world = &mut self.run.world;
        let members: Vec<MemberId> = world.nodes().map(|(id, _)| id).collect();
        members.iter().for_each(|id| world.switch_off(*id));
        world.run_for_ms(100);

        members.into_iter().filter(|id| *id != survivor).for_each(|id| world.dispose_of(id));
        world.force_quorum(survivor, sessions).map_err(|error| format!("no forced quorum: {error}"))
    }

    /// Lets the peers behave well again, and checks that they are served.
    fn recover(&mut self) -> Result<(), String> {
        let (now, world) = (self.run.world.now(), &mut self.run.world);
        for peer in world.peers_mut() {
            peer.set_ignoring_requests(false);
            peer.keep_reconnecting();
            peer.set_reconnect_timeout(Some(DEAD_PEER_MS));
        }

        let is_done = |world: &World| {
            world.peers().iter().all(|it| it.was_answered_since(now))
                && world.nodes().all(|(_, node)| node.run_state() == RunState::Running)
                && crate::run::states_agree(world)
        };
        let recovered = world.run_until(RECOVERY_MS, is_done);
        recovered.map(drop).ok_or_else(|| format!("no traffic after {RECOVERY_MS} ms"))
    }

    /// Returns a member other than `owner` that can own the cluster.
    fn draw_standby(&mut self, owner: MemberId) -> MemberId {
        let Setup { members, witnesses, .. } = self.run.plan.setup;
        let all: Vec<_> =
            (1..=members - witnesses).map(MemberId).filter(|it| *it != owner).collect();
        all.get(self.random.below(all.len() as u64) as usize).copied().unwrap_or(owner)
    }

    fn wait_for_owner(&mut self) -> Result<MemberId, String> {
        let world = &mut self.run.world;
        let _ = world.run_until(TIMEOUT_MS, |world| world.owner().is_some());
        world.owner().ok_or_else(|| format!("no owner after {TIMEOUT_MS} ms"))
    }

    fn set_traffic(&mut self, interval_us: u64) {
        let now = self.run.world.now();
        self.run.world.peers_mut().iter_mut().for_each(|it| it.set_traffic(now, Some(interval_us)));
    }

    /// Runs for a random time. A target sends to the clients meanwhile, so that an SA which cannot
    /// receive still uses its outbound numbers.
    fn pass_time(&mut self, most_ms: u64) {
        let world = &mut self.run.world;
        let clients: Vec<_> = world.peers().iter().map(Peer::client).collect();
        for _ in 0..=self.random.below(most_ms * 1_000 / INTERVAL_US) {
            clients.iter().for_each(|client| world.send_from_target(0, *client));
            world.run_for_us(INTERVAL_US);
        }
    }

    fn note(&mut self, what: &str) {
        self.story.push(format!("{:>9} us: {what}", self.run.world.now().0 / 1_000));
    }
}
