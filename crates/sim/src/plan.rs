//! What one seed means: a cluster, its surroundings, and a list of faults in time.
//!
//! The list is explicit, so that a failure can be replayed with some of its faults left out.

use crate::configure::Change;
use crate::draw::Draw;
use crate::drill::Drill;
use crate::series::series;
use holdfast_cluster::MemberId;
use holdfast_ike::{SyncSupport, TakeoverPolicy};
use holdfast_member::testing::{DiskHealth, Login, Network, Random, Setup, Weather};
use holdfast_member::{SuccessionPolicy, Takeback};
use holdfast_packet::Side;
use holdfast_replica::Timing;
use std::fmt;

/// Faults begin within this time after the tunnels stand.
pub(crate) const SAFETY_MS: u64 = 1_200;

/// Time a calm kill has for itself before the other faults begin.
const CALM_US: u64 = 300_000;

/// The most that handing an SA to a worker takes where it takes time: a heartbeat.
const LOAD_US_MAX: u64 = 5_000;

/// Draws the plans with guardians. A number by which the seeds that tests name are not among them, and go on showing what
/// they are named for.
const GUARDIANS: u64 = 0x6775_6172_6400_113e;

/// Messages of the longest login, that by password.
const LOGIN_MESSAGES: u64 = 14;

/// Peers, at least, where it does, so that it takes as long as an election or longer.
const LOAD_PEERS_MIN: u8 = 3;

/// One thing that goes wrong, or that somebody does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// The process ends; what it wrote is on disk.
    Kill(MemberId),
    /// The machine loses power; what it did not sync is gone.
    PowerLoss(MemberId),
    /// The owner, whoever it is, is killed.
    KillOwner,
    /// All machines lose power at once and come back.
    Blackout,
    /// The process is stopped and goes on later (SIGSTOP, SIGCONT).
    Freeze(MemberId),
    /// The owner, whoever it is, is stopped and goes on later.
    FreezeOwner,
    /// The controller gets no processor time; its workers go on.
    StallController(MemberId),
    /// The controller of the owner gets no processor time.
    StallOwner,
    /// The process is restarted on the spot.
    Restart(MemberId),
    /// One direction of the management network is cut.
    Cut(MemberId, MemberId),
    /// The owner cannot send to this member on the management network.
    CutOwnerTo(MemberId),
    /// Nothing passes between the owner and this member on the management network.
    PartOwnerFrom(MemberId),
    /// All but the owner and this member are restarted on the spot.
    RestartOthers(MemberId),
    /// Both directions between this member and all others are cut.
    Isolate(MemberId),
    /// The owner is cut off from all others.
    IsolateOwner,
    /// One direction of the management network takes longer.
    Slow(MemberId, MemberId, u64),
    /// A network carries badly.
    Weather(Network, Weather),
    /// A port has no link.
    PortDown(MemberId, Side),
    /// The disk is slow, or no sync comes to its end.
    Disk(MemberId, DiskHealth),
    /// The disk takes nothing any more, the member is told and ends; it comes back with its disk.
    DiskFailed(MemberId),
    /// A worker does not poll for a while.
    WorkerStalled(MemberId),
    /// The disks of all members.
    AllDisks(DiskHealth),
    /// The clock of a member jumps forward by so many milliseconds, where law 1 allows for it.
    ClockJump(MemberId, u64),
    /// The operator has the owner hand over.
    Handover(Option<MemberId>),
    /// An attacker sends everything ever seen on the outside wire again.
    Replay,
    /// A peer rekeys its Child SA.
    RekeyChild(usize),
    /// A peer rekeys its IKE SA.
    RekeyIke(usize),
    /// A peer deletes its Child SA, and connects again.
    DeleteChild(usize),
    /// A peer deletes its IKE SA, and connects again.
    DeleteIke(usize),
    /// A peer wants one more Child SA for its traffic, as for another processor.
    AddChild(usize),
    /// A peer is not heard of for a while.
    Silence(usize),
    /// A peer pauses its traffic.
    Pause(usize),
    /// A peer sends as fast as it can for a while.
    Rush(usize),
    /// A peer sends packets its selectors do not allow.
    Spoof(usize),
    /// A target is off for a while.
    TargetOff(usize),
    /// The machine of the owner is paused, its clock with it, and goes on later.
    PauseOwner,
    /// The disk of a member is put back to what it was a while ago.
    PutBack(MemberId),
    /// The disks of all members are.
    PutAllBack,
    /// A member is restarted with something else in its file, and later with what the others have.
    Unlike(MemberId, Difference),
    /// Everything between a member and the others takes so many microseconds longer.
    Far(MemberId, u64),
    /// Another member takes the place of this one.
    Replace(MemberId),
    /// Nothing reaches a peer, though it sends.
    Deaf(usize),
    /// A peer waits so many milliseconds for any answer, then begins anew.
    Impatient(usize, u64),
    /// The NAT in front of a peer gives it other ports.
    Remap(usize),
    /// A peer logs in anew, and the owner dies behind so many messages of that.
    Login(usize, u64),
    /// An operator changes the configuration at a member.
    Configure(MemberId, Change),
}

/// What is written otherwise in the file of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Difference {
    /// The connection of the peers is missing.
    Connection,
    /// It has another key.
    Key,
    /// A target has another weight.
    Weight,
    /// A target is missing.
    Target,
    /// Elections follow a faster clockwork.
    Timing,
    /// The common address is another one.
    Address,
}

impl Difference {
    /// All of them.
    pub(crate) const ALL: [Self; 6] =
        [Self::Connection, Self::Key, Self::Weight, Self::Target, Self::Timing, Self::Address];
}

/// An action, when it begins after the tunnels stand, and how long it lasts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Its number in the plan, for `--keep`.
    pub number: usize,
    /// When it begins.
    pub at_us: u64,
    /// How long it lasts; what happens in an instant ignores it.
    pub lasts_us: u64,
    /// What happens.
    pub action: Action,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, at_us, lasts_us, action } = self;
        let [at_ms, lasts_ms] = [at_us, lasts_us].map(|us| *us as f64 / 1_000.0);
        write!(f, "{number:>3}: at {at_ms:8.3} ms for {lasts_ms:7.3} ms {action:?}")
    }
}

/// Everything a run is a function of.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The seed it was drawn from.
    pub seed: u64,
    /// The cluster.
    pub setup: Setup,
    /// Microseconds between two requests of each peer.
    pub interval_us: u64,
    /// What goes wrong, by the time it begins.
    pub faults: Vec<Fault>,
    /// The drill that runs afterwards on a separate cluster.
    pub drill: Option<Drill>,
}

impl Plan {
    /// The plan of `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x686f_6c64_6661_7374);
        let mut setup = plan_logins(setup(seed, &mut random));
        setup.guardians = Random::new(seed ^ GUARDIANS).chance(300);
        let interval_us = 2_000 << random.below(4);
        let start_us = if random.chance(300) { CALM_US } else { 0 };
        let mut draw =
            Draw { random, members: setup.members, peers: u64::from(setup.peers), start_us };
        let mut faults = draw.faults();
        if plan_load_us(seed) > 0 {
            let at_us = start_us + draw.random.below(SAFETY_MS * 1_000);
            draw.while_filling(at_us, &mut faults);
        }
        if setup.per_worker {
            faults.extend(more_children(seed, start_us));
        }
        if !setup.logins.is_empty() {
            faults.extend(interrupted_logins(&setup, start_us));
        }
        faults.extend(series(&setup, start_us));
        if setup.guardians {
            faults.extend(returning_owner(&setup, start_us));
        }
        faults.sort_by_key(|fault| fault.at_us);
        for (number, fault) in faults.iter_mut().enumerate() {
            fault.number = number;
        }
        // Files that differ are no configuration to share.
        let is_unlike = |fault: &Fault| matches!(fault.action, Action::Unlike(..));
        if !faults.iter().any(is_unlike) {
            let changes = changes(&setup, start_us, faults.len());
            setup.shared_settings = !changes.is_empty();
            faults.extend(changes);
            faults.sort_by_key(|fault| fault.at_us);
        }
        Self { seed, setup, interval_us, faults, drill: Drill::of_seed(seed) }
    }

    /// This plan with only the faults of these numbers.
    #[must_use]
    pub fn keep(&self, numbers: &[usize]) -> Self {
        let mut plan = self.clone();
        plan.faults.retain(|fault| numbers.contains(&fault.number));
        plan
    }

    /// Whether disks go back, so that the cluster may have lost IKE SAs that its peers still have.
    pub(crate) fn loses_history(&self) -> bool {
        let goes_back =
            |fault: &Fault| matches!(fault.action, Action::PutBack(_) | Action::PutAllBack);
        self.faults.iter().any(goes_back)
    }

    /// The numbers of its faults.
    #[must_use]
    pub fn numbers(&self) -> Vec<usize> {
        self.faults.iter().map(|fault| fault.number).collect()
    }
}

fn setup(seed: u64, random: &mut Random) -> Setup {
    let members = match random.below(10) {
        0 => 5,
        1 => 2,
        _ => 3,
    };
    let policy = match random.below(10) {
        0 => TakeoverPolicy::Strict,
        1 => TakeoverPolicy::Sync,
        2 => TakeoverPolicy::Reestablish,
        _ => TakeoverPolicy::Renew,
    };
    let load_us = plan_load_us(seed);
    let setup = Setup {
        seed,
        members,
        workers: if random.chance(250) { 2 } else { 1 },
        peers: if random.chance(300) { 2 } else { 1 },
        targets: 2,
        timing: if random.chance(150) { Timing::RELAXED } else { Timing::DEFAULT },
        delay_us: 50 + random.below(400),
        jitter_us: random.below(200),
        loss_per_mille: if random.chance(250) { random.below(20) } else { 0 },
        sync_us: 100 + random.below(2_000),
        lan_us: 20 + random.below(100),
        esn: random.chance(500),
        policy,
        peer_sync: SyncSupport::BOTH,
        succession: succession(random),
        witnesses: if members == 3 && random.chance(150) { 1 } else { 0 },
        small_numbers: random.chance(600),
        level_max: u32::MAX,
        mutation: None,
        load_us,
        ..Setup::default()
    };
    let (ipv6, outside_v6) = plan_ipv6(seed);
    let mut random = Random::new(seed ^ 0x6265_6869_6e64_4e41);
    let nat = random.chance(200);
    let per_worker = setup.workers > 1;
    let setup = Setup { ipv6, outside_v6, per_worker, nat, ..setup };
    if load_us == 0 {
        return setup;
    }
    let peers = LOAD_PEERS_MIN + u8::try_from(seed % 4).unwrap_or(0);
    Setup { peers, small_numbers: true, ..setup }
}

/// In every fourth plan peers log in by certificate and password beside those with a key.
fn plan_logins(setup: Setup) -> Setup {
    let mut random = Random::new(setup.seed ^ 0x6c6f_6769_6e73_2121);
    if !random.chance(250) {
        return setup;
    }
    let mut logins = vec![Login::Certificate, Login::Password, Login::Password, Login::Key];
    let first = usize::try_from(random.below(4)).unwrap_or(0);
    logins.rotate_left(first);
    Setup { logins, ..setup }
}

/// Logins whose owner dies in the middle, once for each peer or twice.
fn interrupted_logins(setup: &Setup, start_us: u64) -> Vec<Fault> {
    let mut random = Random::new(setup.seed ^ 0x6469_6573_206e_6f77);
    let peers = usize::from(setup.peers);
    let count = peers + usize::try_from(random.below(2)).unwrap_or(0);
    let mut draw = |number| {
        let at_us = start_us + random.below(SAFETY_MS * 1_000);
        let lasts_us = 5_000 + random.below(100_000);
        let action = Action::Login(number % peers.max(1), 1 + random.below(LOGIN_MESSAGES));
        Fault { number: 0, at_us, lasts_us, action }
    };
    (0..count).map(&mut draw).collect()
}

/// A member dies, and another process of it owns while the news of that may still come.
fn returning_owner(setup: &Setup, start_us: u64) -> Vec<Fault> {
    let mut random = Random::new(setup.seed ^ 0x6261_636b_2061_6761);
    let member = MemberId(1 + random.below(setup.members));
    let at_us = start_us + random.below(SAFETY_MS * 1_000);
    let back_us = at_us + 60_000 + random.below(100_000);
    let fault = |at_us, lasts_us, action| Fault { number: 0, at_us, lasts_us, action };
    vec![
        fault(at_us, 5_000, Action::Kill(member)),
        fault(back_us, 0, Action::Handover(Some(member))),
    ]
}

/// Whether calls go over IPv6, and whether tunnels do, each in every fourth plan.
fn plan_ipv6(seed: u64) -> (bool, bool) {
    let mut random = Random::new(seed ^ 0x6270_7636_6f75_7473);
    let mut is_drawn = || random.chance(250);
    (is_drawn(), is_drawn())
}

/// One or two more Child SAs of the first peer, where there are workers for them.
fn more_children(seed: u64, start_us: u64) -> Vec<Fault> {
    let mut random = Random::new(seed ^ 0x6d6f_7265_2053_4173);
    let count = 1 + random.below(2);
    let mut draw = |_| {
        let at_us = start_us + random.below(SAFETY_MS * 1_000);
        Fault { number: 0, at_us, lasts_us: 0, action: Action::AddChild(0) }
    };
    (0..count).map(&mut draw).collect()
}

/// What operators change of the configuration that the members share, in every fourth plan. Their numbers go on
/// behind the last one, so that those of all other faults are the same with and without.
fn changes(setup: &Setup, start_us: u64, last: usize) -> Vec<Fault> {
    let mut random = Random::new(setup.seed ^ 0x696e_2066_6f72_6365);
    if !random.chance(250) {
        return Vec::new();
    }
    let count = 2 + usize::try_from(random.below(5)).unwrap_or(0);
    let mut draw = |number| {
        let at_us = start_us + random.below(SAFETY_MS * 1_000);
        let [asked, other] = [(); 2].map(|()| MemberId(1 + random.below(setup.members)));
        let change = match random.below(8) {
            0..=2 => Change::Unusable(other),
            3 => Change::Trial,
            // A network of IPv4 alone would end SAs of both versions.
            4 if !setup.ipv6 => Change::Network(8),
            5 if !setup.ipv6 => Change::Network(9),
            _ => Change::Weight,
        };
        Fault { number, at_us, lasts_us: 0, action: Action::Configure(asked, change) }
    };
    (last..last + count).map(&mut draw).collect()
}

/// What handing an SA to a worker takes, in every fourth plan; nothing in the others.
fn plan_load_us(seed: u64) -> u64 {
    let mut random = Random::new(seed ^ 0x6669_6c6c_696e_6721);
    if random.chance(250) { 200 + random.below(LOAD_US_MAX) } else { 0 }
}

/// Mostly nobody is preferred; else the last member gets the address back soon.
fn succession(random: &mut Random) -> SuccessionPolicy {
    if random.chance(900) {
        return SuccessionPolicy::default();
    }
    SuccessionPolicy {
        takeback: Takeback::Now,
        preference: vec![MemberId(3)],
        hold_down_ms: 100 + random.below(400),
        idle_ms: 100,
    }
}
