//! One process of the model: a real replicator and real cells, between an abstract controller and an
//! abstract worker. The three run at any relative speed, and nothing stops a deposed owner.

use holdfast_cluster::{MemberId, Mutation, mutated};
use holdfast_datapath::MarkCells;
use holdfast_ipsec::SaId;
use holdfast_marks::{Marks, Order, Replicator, Report, View};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The number of SAs. A new SA takes the cell of a deleted one.
pub(crate) const SAS: usize = 3;

/// The replicated state after one committed log entry.
#[derive(Debug, Clone)]
pub(crate) struct State {
    pub(crate) term: u64,
    pub(crate) view: View,
    pub(crate) sas: [SaId; SAS],
    pub(crate) exempt: BTreeSet<SaId>,
    /// The SAs that never receive again.
    pub(crate) cut_off: BTreeSet<SaId>,
}

/// The progress of ending all exemptions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Ending {
    #[default]
    Idle,
    Confirming,
    Flushing(u64),
}

/// A controller's and its worker's state in a term that the process leads.
#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) term: u64,
    /// The applied log index and its state.
    pub(crate) applied: (usize, State),
    answered: Option<BTreeMap<MemberId, u64>>,
    pub(crate) holders: BTreeMap<MemberId, u64>,
    pub(crate) flushed: u64,
    pub(crate) configuration_flush: Option<u64>,
    pub(crate) ending: Ending,
    /// The state that the worker has learned, once it serves.
    pub(crate) worker: Option<State>,
    /// The ticket, the SA and the sequence number of each waiting packet.
    pub(crate) waiting: VecDeque<(u64, SaId, u64)>,
}

pub(crate) struct Process {
    pub(crate) id: MemberId,
    pub(crate) number: u64,
    pub(crate) replicator: Replicator,
    pub(crate) cells: Arc<MarkCells>,
    pub(crate) orders: VecDeque<Order>,
    pub(crate) reports: VecDeque<(u64, Report)>,
    pub(crate) claim: Option<Claim>,
    view: View,
    flushes: u64,
}

impl Process {
    pub(crate) fn start(id: MemberId, number: u64) -> Self {
        let cells = Arc::new(MarkCells::new(SAS));
        let replicator = Replicator::new(id, number, vec![Arc::clone(&cells)]);
        let (orders, reports, view) = Default::default();
        Self { id, number, replicator, cells, orders, reports, claim: None, view, flushes: 0 }
    }

    pub(crate) fn begin_claim(&mut self, term: u64, applied: (usize, State)) {
        self.orders.push_back(Order::Read(term));
        self.claim = Some(Claim {
            term,
            applied,
            answered: Some([(self.id, self.number)].into()),
            holders: BTreeMap::new(),
            flushed: 0,
            configuration_flush: None,
            ending: Ending::Idle,
            worker: None,
            waiting: VecDeque::new(),
        });
    }

    /// Applies the next entry, unless a later leader wrote it.
    pub(crate) fn apply(&mut self, log: &[State]) {
        let Some(claim) = &mut self.claim else { return };
        let index = claim.applied.0 + 1;
        let Some(next) = log.get(index).filter(|next| next.term <= claim.term) else { return };
        if next.view.configuration != claim.applied.1.view.configuration {
            claim.configuration_flush = None;
        }
        claim.applied = (index, next.clone());
    }

    /// Handles the reports. Returns the marks if the process has just become an owner.
    pub(crate) fn read_reports(&mut self) -> Option<Marks> {
        let (claim, mut adopted) = (self.claim.as_mut()?, None);
        for (_, report) in self.reports.drain(..).filter(|(term, _)| *term == claim.term) {
            match (report, &mut claim.answered) {
                (Report::Answered(id, process), Some(answered)) => answered.extend([(id, process)]),
                (Report::Holds(id, process), _) => claim.holders.extend([(id, process)]),
                (Report::Flushed(number), _) => claim.flushed = number,
                (Report::Adopted(marks), _) => {
                    let state = claim.worker.insert(claim.applied.1.clone());
                    let deleted = marks.iter().map(|it| it.0).filter(|sa| !state.sas.contains(sa));
                    self.orders.push_back(Order::Forget(deleted.collect()));
                    claim.holders.insert(self.id, self.number);
                    adopted = Some(marks);
                }
                _ => {}
            }
        }
        adopted
    }

    pub(crate) fn give_orders(&mut self) {
        let Some(claim) = &mut self.claim else { return };
        let state = &claim.applied.1;
        if self.view != state.view {
            self.view = state.view.clone();
            self.orders.push_back(Order::View(state.view.clone()));
        }
        let is_needless = state.sas.iter().all(|sa| state.cut_off.contains(sa));
        if state.term == claim.term
            && claim.answered.take_if(|it| is_needless || state.view.is_read(it)).is_some()
        {
            self.orders.push_back(Order::Lead);
        }
        let Some(worker) = &claim.worker else { return };
        let mut flush = || {
            self.flushes += 1;
            self.orders.push_back(Order::Flush(self.flushes));
            self.flushes
        };
        claim.configuration_flush.get_or_insert_with(&mut flush);
        if claim.ending == Ending::Confirming
            && (worker.exempt.is_empty() || mutated(Mutation::ExemptionEndedUnconfirmed))
        {
            claim.ending = Ending::Flushing(flush());
        }
    }

    /// Lets the worker catch up with the controller.
    pub(crate) fn update_worker(&mut self) {
        let Some(Claim { worker: Some(worker), applied: (_, state), ending, .. }) = &mut self.claim
        else {
            return;
        };
        let deleted = worker.sas.into_iter().filter(|sa| !state.sas.contains(sa));
        self.orders.extend(deleted.map(|sa| Order::Forget(vec![sa])));
        *worker = state.clone();
        worker.exempt.retain(|_| *ending == Ending::Idle);
    }
}
