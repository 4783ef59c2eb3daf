//! Series of fault combinations that random faults rarely produce. A plan repeats one kind of
//! combination several times.
//!
//! Some failover bugs show only at a bad moment: a voter has just lost its promise not to vote, a
//! response is lost with its owner, or a sequence number is the last of its range. Each kind of
//! series aims at one such moment and randomizes the exact timing.

use crate::plan::{Action, Difference, Fault};
use crate::world::{DiskHealth, Setup};
use holdfast_cluster::MemberId;
use holdfast_packet::testing::Prng;

/// The number of simulation plans per thousand that get no scripted series of faults.
const PLAIN_PER_MILLE: u64 = 200;
/// One in this many simulation runs partitions its owners from the other members while their
/// reserved ESP sequence numbers run low.
const CUT_OFF_EVERY: u64 = 25;
/// One in this many simulation plans makes Raft voters lose their recorded votes.
const FORGETTING_EVERY: u64 = 25;

/// Returns the scripted series of faults for a simulation plan, which may be empty.
pub(crate) fn series(setup: &Setup, start_us: u64) -> Vec<Fault> {
    let mut random = Prng::new(setup.seed ^ 0x6f6e_6520_616e_6420);
    if random.chance(PLAIN_PER_MILLE) {
        return Vec::new();
    }
    let promise_us = setup.timing.promise_ns() / 1_000;
    let at_us = start_us + random.below(60_000);
    let members = setup.members;
    let mut series = Series {
        random,
        members,
        peers: setup.peers.into(),
        promise_us,
        at_us,
        faults: Vec::new(),
    };
    if setup.seed % CUT_OFF_EVERY == CUT_OFF_EVERY / 2 {
        series.cut_off();
        return series.faults;
    }
    if setup.seed % FORGETTING_EVERY == 7 && members > 2 {
        series.forgotten_votes();
        return series.faults;
    }
    match series.random.below(15) {
        0 => series.forgotten_promises(),
        1 => series.stale_lease(),
        2..=3 => series.lost_answers(),
        4 => series.exhausted_grants(),
        5 => series.handovers(),
        6 => series.disk_rollbacks(),
        7 if members > 2 => series.single_disk_rollback(),
        8 if members > 2 && setup.witnesses == 0 => series.replaced(),
        9 => series.pauses(),
        10 => series.diverged_config(),
        11 => series.high_latency(),
        12 => series.early_reconnects(),
        _ if setup.nat => series.other_ports(),
        _ => series.kills(),
    }
    series.faults
}

struct Series {
    random: Prng,
    members: u64,
    peers: usize,
    /// The time for which a Raft follower promises its leader not to vote for another member. The
    /// simulated faults are timed relative to it.
    promise_us: u64,
    /// The start time of the next round in a series of simulated faults.
    at_us: u64,
    faults: Vec<Fault>,
}

impl Series {
    /// Adds a simulated fault that begins `in_us` after the start of the current round of the fault
    /// series.
    fn add(&mut self, in_us: u64, lasts_us: u64, action: Action) {
        self.faults.push(Fault { number: 0, at_us: self.at_us + in_us, lasts_us, action });
    }

    fn each_peer(&mut self, in_us: u64, lasts_us: u64, action: impl Fn(usize) -> Action) {
        (0..self.peers).for_each(|peer| self.add(in_us, lasts_us, action(peer)));
    }

    fn member(&mut self) -> MemberId {
        MemberId(1 + self.random.below(self.members))
    }

    fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.random.below(high - low)
    }

    /// Partitions a member from the owner so that it requests Raft votes, just as the other voters
    /// restart and forget that they promised the owner not to vote.
    fn forgotten_promises(&mut self) {
        let promise_us = self.promise_us;
        // The log must be idle, or the partitioned member would fall behind and could not be
        // elected.
        self.each_peer(0, 52 * promise_us, Action::Pause);
        for _ in 0..12 {
            let member = self.member();
            let in_us = self.between(promise_us * 5 / 4, promise_us * 7 / 4);
            self.add(promise_us, 2 * promise_us, Action::PartOwnerFrom(member));
            self.add(promise_us + in_us, 0, Action::RestartOthers(member));
            self.at_us += 4 * promise_us;
        }
    }

    /// Kills the owner and then its successor. The first owner returns without knowing of the
    /// successor, and a voter's disk is rolled back to before its vote.
    fn forgotten_votes(&mut self) {
        for _ in 0..3 {
            let (voter, round_us) = (self.member(), self.between(5, 9) * self.promise_us);
            self.add(0, round_us, Action::PutBack(voter));
            self.add(1_000, round_us, Action::KillOwner);
            self.add(round_us - 2_000, 10 * self.promise_us, Action::KillOwner);
            self.at_us += 20 * self.promise_us;
        }
    }

    /// Partitions a member from the owner so that it requests votes, and then isolates the owner.
    fn stale_lease(&mut self) {
        let promise_us = self.promise_us;
        self.each_peer(0, 40 * promise_us, Action::Pause);
        for _ in 0..6 {
            let (member, in_us) = (self.member(), self.between(promise_us, 5 * promise_us));
            self.add(2 * promise_us, 5 * promise_us, Action::PartOwnerFrom(member));
            self.add(2 * promise_us + in_us, 2 * promise_us, Action::IsolateOwner);
            self.at_us += 9 * promise_us;
        }
    }

    /// Makes peers send IKE requests, drops the responses, and kills the owner that responded.
    fn lost_answers(&mut self) {
        for _ in 0..2 {
            self.each_peer(0, 60_000, Action::Deaf);
            for peer in 0..self.peers {
                let ask = match self.random.below(5) {
                    0..=1 => Action::RekeyChild(peer),
                    2 => Action::RekeyIke(peer),
                    3 => Action::AddChild(peer),
                    _ => Action::DeleteChild(peer),
                };
                self.add(1_000, 0, ask);
            }
            let in_us = self.between(2_000, 40_000);
            self.add(in_us, 60_000, Action::KillOwner);
            // A peer retransmits its request after half a second.
            self.at_us += 620_000;
        }
    }

    /// Stalls all disks while peers' traffic uses up the reserved ESP sequence numbers, then kills
    /// the owner and replays all packets to its successor.
    fn exhausted_grants(&mut self) {
        for _ in 0..4 {
            self.each_peer(0, 70_000, Action::Rush);
            self.add(5_000, 65_000, Action::AllDisks(DiskHealth::Stuck));
            let killed_us = self.between(50_000, 70_000);
            self.add(killed_us, 40_000, Action::KillOwner);
            for _ in 0..3 {
                let in_us = killed_us + self.promise_us + self.random.below(60_000);
                self.add(in_us, 0, Action::Replay);
            }
            self.at_us += 250_000;
        }
    }

    /// Partitions the owner from the other members while it reserves more ESP sequence numbers, so
    /// that its successor does not know of the reservation.
    fn cut_off(&mut self) {
        for _ in 0..4 {
            self.each_peer(0, 90_000, Action::Rush);
            let in_us = self.between(5_000, 50_000);
            self.add(in_us, 3 * self.promise_us, Action::IsolateOwner);
            self.at_us += 300_000;
        }
    }

    /// Schedules repeated switchovers of the active node in the simulation, each followed by
    /// replays of all packets.
    fn handovers(&mut self) {
        for _ in 0..7 {
            self.add(0, 0, Action::Handover(None));
            for _ in 0..2 {
                let in_us = self.between(2_000, 60_000);
                self.add(in_us, 0, Action::Replay);
            }
            self.at_us += 150_000;
        }
    }

    fn disk_rollbacks(&mut self) {
        for _ in 0..2 {
            let lasts_us = self.between(50_000, 500_000);
            self.add(0, lasts_us, Action::PutAllBack);
            self.at_us += lasts_us + 100_000;
        }
    }

    /// Rolls back a member's disk and kills the owner, so that the member must vote right after
    /// losing the end of its log.
    fn single_disk_rollback(&mut self) {
        let member = self.member();
        for _ in 0..3 {
            let lasts_us = self.between(50_000, 300_000);
            self.add(0, lasts_us, Action::PutBack(member));
            let in_us = lasts_us + self.random.below(2 * self.promise_us);
            self.add(in_us, 50_000, Action::KillOwner);
            self.at_us += lasts_us + 150_000;
        }
    }

    /// Schedules simulated faults that replace a cluster member while disks are slow, and disturb
    /// the owner (active node) during the change.
    fn replaced(&mut self) {
        for _ in 0..2 {
            let (member, slow_us) = (self.member(), self.between(2_000, 40_000));
            self.add(0, 250_000, Action::AllDisks(DiskHealth::Slow(slow_us)));
            self.add(1_000, 0, Action::Replace(member));
            for _ in 0..2 {
                let (other, in_us) = (self.member(), self.between(3_000, 250_000));
                let action = match self.random.below(4) {
                    0 => Action::IsolateOwner,
                    1 => Action::KillOwner,
                    2 => Action::Handover(None),
                    _ => Action::PartOwnerFrom(other),
                };
                self.add(in_us, 4 * self.promise_us, action);
            }
            self.at_us += 600_000;
        }
    }

    fn pauses(&mut self) {
        for _ in 0..5 {
            let lasts_us = self.between(self.promise_us / 2, 8 * self.promise_us);
            self.add(0, lasts_us, Action::PauseOwner);
            self.at_us += lasts_us + 4 * self.promise_us;
        }
    }

    fn diverged_config(&mut self) {
        for _ in 0..2 {
            let member = self.member();
            let which = usize::try_from(self.random.below(Difference::ALL.len() as u64));
            let difference = which.ok().and_then(|which| Difference::ALL.get(which).copied());
            let difference = difference.unwrap_or(Difference::Connection);
            self.add(0, 500_000, Action::Unlike(member, difference));
            let in_us = self.between(50_000, 400_000);
            let moved =
                if self.random.chance(500) { Action::KillOwner } else { Action::Handover(None) };
            self.add(in_us, 60_000, moved);
            self.at_us += 600_000;
        }
    }

    /// Gives one member a round-trip time that may exceed the lease, and kills owners.
    fn high_latency(&mut self) {
        let (member, way_us) = (self.member(), self.between(self.promise_us / 8, self.promise_us));
        self.add(0, 1_200_000, Action::Far(member, way_us));
        for _ in 0..3 {
            let in_us = self.between(50_000, 300_000);
            self.add(in_us, 100_000, Action::KillOwner);
            self.at_us += 400_000;
        }
    }

    fn early_reconnects(&mut self) {
        let timeout_ms = self.between(40, 600);
        self.each_peer(0, 1_300_000, |peer| Action::Impatient(peer, timeout_ms));
        for _ in 0..4 {
            let (in_us, lasts_us) = (self.between(10_000, 200_000), self.between(20_000, 250_000));
            let action = match self.random.below(4) {
                0 => Action::IsolateOwner,
                1 => Action::KillOwner,
                2 => Action::AllDisks(DiskHealth::Stuck),
                _ => Action::StallOwner,
            };
            self.add(in_us, lasts_us, action);
            self.at_us += 300_000;
        }
    }

    fn other_ports(&mut self) {
        for _ in 0..4 {
            self.each_peer(20_000, 0, Action::Remap);
            let in_us = self.random.below(40_000);
            self.add(in_us, 50_000, Action::KillOwner);
            self.at_us += 250_000;
        }
    }

    /// Kills each new owner soon after it takes over.
    fn kills(&mut self) {
        for _ in 0..8 {
            self.add(0, 20_000, Action::KillOwner);
            self.at_us += self.between(2 * self.promise_us, 6 * self.promise_us);
        }
    }
}
