//! Random histories with an abstract Raft: one log, to which only the newest leader can append.
//!
//! * Safety: no owner starts below a packet that an owner of an earlier term releases at any time.
//!   Nor could an owner that is elected at the moment of the release.
//! * Exactness: an owner starts at a number that the SA's peer has sent.
//! * Progress: once the faults end, packets pass and a joint configuration ends.

use crate::process::{Claim, Ending, Process, SAS, State};
use holdfast_cluster::{Configuration, MemberId, Mutation, mutated, set_mutation};
use holdfast_ipsec::SaId;
use holdfast_marks::{Order, Output, View};
use holdfast_packet::Nanos;
use holdfast_packet::testing::Prng;
use std::collections::{BTreeMap, BTreeSet};

const SEEDS: u64 = 500;
const FAULTY_STEPS: usize = 1_500;
const HEALING_ROUNDS: usize = 200;
/// The number of messages in the network beyond which some are lost.
const MESSAGES_MAX: usize = 64;

#[derive(Debug, PartialEq, Eq)]
enum Failure {
    Replay,
    /// A packet was released although a leader could have read only tables without its mark.
    Unprotected,
    Inexact,
    NoProgress,
}

struct Model {
    random: Prng,
    now: Nanos,
    /// The last number of a process, an SA or a packet. No two of them share a number.
    numbers: u64,
    log: Vec<State>,
    processes: Vec<Process>,
    messages: Vec<(usize, usize, Vec<u8>)>,
    /// The directions that hold their messages back.
    blocked: BTreeSet<(usize, usize)>,
    sent: BTreeSet<(SaId, u64)>,
    /// The highest number that was released, by SA and term.
    released: BTreeMap<(SaId, u64), u64>,
    /// The number after which an owner accepts packets, by SA and term.
    adopted: BTreeMap<(SaId, u64), u64>,
    has_unprotected: bool,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut random = Prng::new(seed);
        let ids = (0..random.between(2, 5)).map(MemberId);
        let configuration = Configuration::of_voters(ids.clone());
        let state = State {
            term: 0,
            view: View { configuration, registered: ids.clone().zip(0..).collect() },
            sas: std::array::from_fn(|cell| SaId(10 + cell as u64)),
            exempt: BTreeSet::new(),
            cut_off: BTreeSet::new(),
        };
        let processes = ids.map(|id| Process::start(id, id.0)).collect();
        let (messages, blocked, sent, released, adopted, has_unprotected) = Default::default();
        let (now, numbers, log) = (Nanos::ZERO, 100, vec![state]);
        Self {
            random,
            now,
            numbers,
            log,
            processes,
            messages,
            blocked,
            sent,
            released,
            adopted,
            has_unprotected,
        }
    }

    fn state(&self) -> &State {
        self.log.last().expect("an entry")
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    fn any(&mut self, count: usize) -> usize {
        self.random.below(count as u64) as usize
    }

    fn has_continuity(&self) -> bool {
        let View { configuration, registered, .. } = &self.state().view;
        let runs =
            |id: MemberId| registered.get(&id) == Some(&self.processes[id.0 as usize].number);
        configuration.meets_every_majority(runs)
    }

    fn elect(&mut self, at: usize) {
        let mut next = self.state().clone();
        if !next.view.configuration.is_voter(self.processes[at].id) {
            return;
        }
        next.term += 1;
        let exempt = std::mem::take(&mut next.exempt);
        next.cut_off.extend(exempt.iter().filter(|_| !mutated(Mutation::ExemptSaResumed)));
        if !self.has_continuity() {
            next.cut_off.extend(next.sas);
        }
        let applied = self.log.len().saturating_sub(1 + self.any(3));
        self.processes[at].begin_claim(next.term, (applied, self.log[applied].clone()));
        self.log.push(next);
    }

    /// Commits the change of an owner that can commit and has applied the whole log.
    fn commit(&mut self, at: usize, change: impl FnOnce(&mut Claim, &mut State) -> bool) {
        let Some(claim) = self.processes[at].claim.as_mut() else { return };
        if claim.worker.is_some() && claim.applied.0 + 1 == self.log.len() {
            let mut next = claim.applied.1.clone();
            if change(claim, &mut next) {
                self.log.push(next);
            }
        }
    }

    /// Commits the next step that an owner takes by itself.
    fn take_step(&mut self, at: usize) {
        let fresh = SaId(self.number());
        self.commit(at, |claim, State { view, sas, exempt, cut_off, .. }| {
            let is_flushed = |flush: u64, mutation| flush <= claim.flushed || mutated(mutation);
            if claim.holders.iter().any(|(id, it)| view.registered.get(id) != Some(it)) {
                view.registered.extend(&claim.holders);
            } else if view.configuration.is_joint()
                && claim
                    .configuration_flush
                    .is_some_and(|it| is_flushed(it, Mutation::JointLeftAtOnce))
            {
                view.configuration.outgoing.clear();
            } else if let Some(sa) = sas.iter_mut().find(|sa| cut_off.contains(sa)) {
                cut_off.remove(&std::mem::replace(sa, fresh));
            } else if exempt.is_empty() {
                claim.ending = Ending::Idle;
                return false;
            } else if let Ending::Flushing(flush) = claim.ending
                && is_flushed(flush, Mutation::ExemptionEndedUnflushed)
            {
                exempt.clear();
            } else {
                return false;
            }
            true
        });
    }

    fn change_members(&mut self, at: usize) {
        let ids = self.processes.iter().map(|process| process.id);
        let (voters, mut learners): (BTreeSet<_>, _) = ids.partition(|_| self.random.chance(600));
        learners.retain(|_| self.random.chance(700));
        self.commit(at, |_, State { view: View { configuration: it, .. }, .. }| {
            let is_possible = !it.is_joint() && !voters.is_empty();
            (it.outgoing, it.learners) = (std::mem::replace(&mut it.voters, voters), learners);
            is_possible
        });
    }

    fn run_controller(&mut self, at: usize) {
        let process = &mut self.processes[at];
        if let (Some(marks), Some(claim)) = (process.read_reports(), &process.claim) {
            let State { sas, cut_off, term, .. } = &claim.applied.1;
            for sa in sas.iter().filter(|sa| !cut_off.contains(sa)) {
                let mark = marks.iter().find(|it| it.0 == *sa).map_or(0, |it| it.1);
                self.adopted.insert((*sa, *term), mark);
            }
        }
        process.give_orders();
        self.take_step(at);
    }

    /// Passes at most `orders` orders to a replicator, and lets it work.
    fn run_replicator(&mut self, at: usize, orders: usize) {
        let process = &mut self.processes[at];
        for order in process.orders.drain(..orders.min(process.orders.len())) {
            process.replicator.handle_order(self.now, order);
        }
        process.replicator.advance(self.now);
        assert!(process.replicator.poll_timeout().is_none_or(|due| due >= self.now), "a busy loop");
        while let Some(output) = process.replicator.poll_output() {
            match output {
                Output::Send(to, bytes) | Output::Repeat(to, bytes) => {
                    self.messages.push((at, to.0 as usize, bytes))
                }
                Output::Report(term, report) => process.reports.push_back((term, report)),
                Output::Wake(_) => {}
            }
        }
    }

    fn deliver(&mut self, (from, to, bytes): (usize, usize, Vec<u8>)) {
        let replicator = &mut self.processes[to].replicator;
        assert!(replicator.handle_message(self.now, MemberId(from as u64), &bytes));
        self.run_replicator(to, 0);
    }

    /// Lets a worker release what it may, after it has received a packet for the SA in `cell`, if any.
    fn run_worker(&mut self, at: usize, cell: usize) {
        let number = self.number();
        let Process { claim, cells, .. } = &mut self.processes[at];
        let Some(Claim { worker: Some(worker), waiting, term, .. }) = claim else { return };
        if let Some(&sa) = worker.sas.get(cell).filter(|sa| !worker.cut_off.contains(sa)) {
            self.sent.insert((sa, number));
            waiting.push_back((cells.queue_packet(cell, sa, number), sa, number));
        }
        waiting.retain(|(_, sa, _)| worker.sas.contains(sa));
        let mut passed = Vec::new();
        waiting.retain(|&(ticket, sa, number)| {
            let passes = worker.exempt.contains(&sa) || cells.is_released(*term, ticket);
            self.released.extend(passes.then_some(((sa, *term), number)));
            passed.extend(passes.then_some((sa, number)));
            !passes
        });

        for (sa, number) in passed {
            self.has_unprotected |= self.could_replay(at, sa, number);
        }
    }

    /// Returns whether a leader that is elected now could accept a packet that `owner` has released.
    fn could_replay(&self, owner: usize, sa: SaId, number: u64) -> bool {
        let State { view, sas, exempt, cut_off, .. } = self.state();
        let is_resumed = sas.contains(&sa) && !exempt.contains(&sa) && !cut_off.contains(&sa);
        let lacks_mark = |id: MemberId| {
            let process = &self.processes[id.0 as usize];
            let is_read = view.registered.get(&id) == Some(&process.number);
            is_read && id.0 as usize != owner && process.replicator.mark(sa) < number
        };
        is_resumed && view.configuration.meets_every_majority(lacks_mark)
    }

    fn run_network(&mut self) {
        for message in std::mem::take(&mut self.messages) {
            let is_late = self.blocked.contains(&(message.0, message.1)) || self.random.chance(200);
            if is_late || self.random.chance(50) {
                self.messages.push(message.clone());
            }
            if !is_late && self.random.chance(900) {
                self.deliver(message);
            }
        }
        while self.messages.len() > MESSAGES_MAX {
            let lost = self.any(self.messages.len());
            self.messages.swap_remove(lost);
        }
    }

    fn disturb(&mut self) {
        let count = self.processes.len();
        let (at, cell, number) = (self.any(count), self.any(SAS), self.number());
        match self.any(20) {
            0..=3 => self.elect(at),
            4..=6 => self.processes[at] = Process::start(MemberId(at as u64), number),
            7..=9 => {
                let pairs = (0..count).flat_map(|one| (0..one).map(move |other| (one, other)));
                let parted = pairs.filter(|_| self.random.chance(350));
                self.blocked =
                    parted.flat_map(|(one, other)| [(one, other), (other, one)]).collect();
            }
            10 => {
                self.processes[at].claim = None;
                self.processes[at].orders.push_back(Order::Follow);
            }
            11..=12 => self.change_members(at),
            13..=14 => self.commit(at, |_, next| {
                next.sas[cell] = SaId(number);
                true
            }),
            _ => {
                for at in 0..count {
                    self.commit(at, |claim, next| {
                        if claim.ending == Ending::Idle && !next.exempt.is_empty() {
                            claim.ending = Ending::Confirming;
                        }
                        claim.ending == Ending::Idle && next.exempt.insert(next.sas[cell])
                    });
                }
            }
        }
    }

    fn step(&mut self) {
        self.now = self.now.plus_us(self.random.below(1_000));
        let kind = self.any(20);
        match kind {
            0..=1 => return self.disturb(),
            2..=7 => return self.run_network(),
            _ => {}
        }
        let had_exemptions = !self.state().exempt.is_empty();
        for at in 0..self.processes.len() {
            let drawn = self.any(2 * SAS);
            match kind {
                8..=10 => self.run_replicator(at, drawn),
                11..=13 => self.run_controller(at),
                14..=16 => self.processes[at].apply(&self.log),
                17..=18 => self.run_worker(at, drawn),
                _ => self.processes[at].update_worker(),
            }
        }
        // A mistake at the end of an exemption shows only if another leader follows at once.
        if had_exemptions && self.state().exempt.is_empty() {
            let at = self.any(self.processes.len());
            self.elect(at);
        }
    }

    /// Ends the faults. A leader is replaced only if it is gone, or if the marks that it needs are gone.
    fn heal(&mut self) -> Result<(), Failure> {
        let term = self.state().term;
        let mut claims = self.processes.iter().filter_map(|process| process.claim.as_ref());
        if !claims.any(|it| it.term == term && (it.worker.is_some() || self.has_continuity())) {
            self.elect(self.state().view.configuration.voters.first().expect("a voter").0 as usize);
        }
        let healed = self.number();
        for round in 0..HEALING_ROUNDS {
            self.now = self.now.plus_ms(2);
            std::mem::take(&mut self.messages).into_iter().for_each(|it| self.deliver(it));
            for at in 0..self.processes.len() {
                self.processes[at].apply(&self.log);
                self.run_controller(at);
                self.processes[at].update_worker();
                self.run_worker(at, round % SAS);
                self.run_replicator(at, usize::MAX);
            }
            let State { sas, term, view, .. } = self.state();
            if sas.iter().all(|sa| self.released.get(&(*sa, *term)) > Some(&healed))
                && !view.configuration.is_joint()
                && self.has_continuity()
            {
                return Ok(());
            }
        }
        Err(Failure::NoProgress)
    }
}

/// Plays one history, and returns the number of marks that owners have adopted.
fn play(seed: u64) -> Result<usize, Failure> {
    let mut model = Model::new(seed);
    (0..FAULTY_STEPS).for_each(|_| model.step());
    let progress = model.heal();
    for (&(sa, term), &mark) in &model.adopted {
        if model.released.range((sa, 0)..(sa, term)).any(|(_, released)| *released > mark) {
            return Err(Failure::Replay);
        }
        if mark > 0 && !model.sent.contains(&(sa, mark)) {
            return Err(Failure::Inexact);
        }
    }
    if model.has_unprotected {
        return Err(Failure::Unprotected);
    }
    progress.map(|()| model.adopted.values().filter(|mark| **mark > 0).count())
}

#[test]
fn random_histories_admit_no_replay_have_exact_marks_and_recover() {
    let seeds = std::env::var("HOLDFAST_SEEDS").map_or(SEEDS, |it| it.parse().expect("a number"));
    let play = |seed| play(seed).unwrap_or_else(|failure| panic!("seed {seed}: {failure:?}"));
    let adopted: usize = (0..seeds).map(play).sum();
    assert!(adopted as u64 > 5 * seeds, "only {adopted} marks were adopted");
}

#[test]
fn random_histories_find_an_early_release_without_a_replay() {
    for mutation in [Mutation::GateStaysOpen, Mutation::OlderTableAcknowledges] {
        set_mutation(Some(mutation), false);
        assert!((0..SEEDS).any(|seed| play(seed) == Err(Failure::Unprotected)), "{mutation:?}");
    }
}

#[test]
fn random_histories_find_a_replay_if_a_rule_is_broken() {
    let mut missed = vec![
        Mutation::ReleasedOnSending,
        Mutation::OnlyOwnMarksRead,
        Mutation::MarksOfOlderTerm,
        Mutation::UnregisteredRead,
        Mutation::UnregisteredAcknowledges,
        Mutation::RegisteredWithoutMarks,
        Mutation::MarksGapIgnored,
        Mutation::JointLeftAtOnce,
        Mutation::ExemptionEndedUnconfirmed,
        Mutation::ExemptionEndedUnflushed,
        Mutation::ExemptSaResumed,
    ];
    missed.retain(|mutation| {
        set_mutation(Some(*mutation), false);
        (0..4 * SEEDS).all(|seed| play(seed) != Err(Failure::Replay))
    });
    assert_eq!(missed, []);
}
