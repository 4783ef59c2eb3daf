//! The controller's side of the replay marks: it tells the [`Replicator`] what Raft has decided, and
//! tells Raft who has the marks. The `marks` crate has the protocol and its safety argument.
//!
//! ```text
//!           elected           claim applied, enough answers          marks reported
//!   Idle -----------> Reading -----------------------------> Adopting --------------> Leading
//! ```

mod status;

use crate::context::Context;
use crate::event::MemberEvent;
use crate::io::Output;
use crate::limits;
use crate::member::Member;
use holdfast_cluster::{MemberId, Mutation, mutated, small};
use holdfast_datapath::MarkCells;
use holdfast_ipsec::SaId;
use holdfast_marks::{Bottleneck, Order, Output as Action, Replicator, Report, View};
use holdfast_packet::Nanos;
use holdfast_replica::{Lane, MarkHolders};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    Reading {
        /// The process of each member that has answered.
        answered: BTreeMap<MemberId, u64>,
        /// The last time at which enough registered members were running.
        possible_at: Nanos,
    },
    Adopting,
    /// The member replicates marks. The takeover removes the adopted ones from here.
    Leading(Option<holdfast_marks::Marks>),
}

/// This member's part in the replication of marks. Only this module accesses the fields.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// A replicator without workers, which runs until [`Member::offload_marks`].
    inline: Option<Replicator>,
    orders: Vec<Order>,
    phase: Phase,
    view: View,
    /// The applied index from which `view` was built.
    viewed: Option<u64>,
    holders: MarkHolders,
    /// The numbers of the last flush that was ordered, and of the last one that is done.
    flushes: (u64, u64),
    /// The last configuration that was flushed, and the number of that flush.
    configuration_flush: Option<(u64, u64)>,
    deleted: Vec<SaId>,
    progress_at: Nanos,
    /// The average wait for a majority, or 0 until a majority has the table in this term.
    wait_us: u64,
    longest_wait_us: u64,
    bottleneck: Option<Bottleneck>,
    /// The time since which the wait has been above [`limits::MARK_WAIT_LONG_US`].
    slow_since: Option<Nanos>,
}

impl Marks {
    pub(crate) fn new(id: MemberId, process: u64) -> Self {
        Self { inline: Some(Replicator::new(id, process, Vec::new())), ..Self::default() }
    }

    /// Starts reading the other members' marks, at the same time as the claim is committed.
    pub(crate) fn begin_claim(&mut self, now: Nanos, term: u64) {
        self.phase = Phase::Reading { answered: BTreeMap::new(), possible_at: now };
        self.holders = MarkHolders { term, ..MarkHolders::default() };
        (self.progress_at, self.configuration_flush) = (now, None);
        self.orders.push(Order::Read(term));
    }

    pub(crate) fn end_claim(&mut self) {
        if !matches!(std::mem::take(&mut self.phase), Phase::Idle) {
            self.orders.push(Order::Follow);
            (self.wait_us, self.longest_wait_us, self.slow_since) = (0, 0, None);
            self.deleted.clear();
        }
    }

    /// Returns, once, the marks at which this member starts as the owner.
    pub(crate) const fn take_adopted(&mut self) -> Option<holdfast_marks::Marks> {
        if let Phase::Leading(adopted) = &mut self.phase { adopted.take() } else { None }
    }

    /// Asks for a batch of all marks so far, and returns a number for [`Self::is_flushed`].
    pub(crate) fn flush(&mut self) -> u64 {
        self.flushes.0 += 1;
        self.orders.push(Order::Flush(self.flushes.0));
        self.flushes.0
    }

    /// Returns whether a registered majority has the batch of a flush.
    pub(crate) const fn is_flushed(&self, number: u64) -> bool {
        number <= self.flushes.1
    }

    /// Frees the mark of an SA whose deletion is committed, and which no worker has any more.
    pub(crate) fn forget(&mut self, sa: SaId) {
        self.deleted.push(sa);
    }

    pub(crate) fn due(&self) -> Option<Nanos> {
        if self.orders.is_empty() {
            self.inline.as_ref()?.poll_timeout()
        } else {
            Some(Nanos::ZERO)
        }
    }

    /// Handles a message for a replicator that was not offloaded.
    pub(crate) fn on_message(&mut self, now: Nanos, from: MemberId, bytes: &[u8]) {
        if let Some(replicator) = &mut self.inline {
            replicator.handle_message(now, from, bytes);
        }
    }

    fn review(&mut self, cx: &mut Context, now: Nanos) {
        if matches!(self.phase, Phase::Idle) || cx.replica.term() != self.holders.term {
            return;
        }
        self.update_view(cx);
        self.end_reading(cx, now);
        let is_leading = matches!(self.phase, Phase::Leading(_));
        let configuration = cx.replica.configured_at();
        if is_leading
            && self.configuration_flush.is_none_or(|(flushed, _)| flushed != configuration)
        {
            self.configuration_flush = Some((configuration, self.flush()));
        }
        if self.deleted.len() >= small(limits::MARKS_FORGOTTEN_TOGETHER, 1) {
            self.orders.push(Order::Forget(std::mem::take(&mut self.deleted)));
        }
        if cx.replica.lease_until(now).is_none() || is_leading && self.is_only_voter() {
            self.progress_at = now;
        }
        // Invariant 4: Raft may still work while the marks do not reach a majority.
        let transfer_ms = cx.replica.state().children().len() as u64 / limits::MARKS_PER_MS_MIN;
        let may_transfer =
            || self.wait_us == 0 || cx.replica.unregistered_voters().next().is_some();
        let overdue_ms = now.ms_since(self.progress_at).saturating_sub(limits::MARKS_STALLED_MS);
        if overdue_ms > 0 && (overdue_ms > transfer_ms || !may_transfer()) {
            cx.out.event(MemberEvent::MarksStalled);
            cx.replica.step_down(now);
        }
    }

    fn is_only_voter(&self) -> bool {
        self.view.configuration.voters.len() == 1 && !self.view.configuration.is_joint()
    }

    fn update_view(&mut self, cx: &Context) {
        let (applied, membership) = (cx.replica.state().applied(), cx.replica.state().membership());
        if self.viewed.replace(applied) == Some(applied) {
            return;
        }
        let configuration = cx.replica.configuration().clone();
        let process = |id| Some((id, membership.process(id)?.process));
        let registered = configuration.members().into_iter().filter_map(process).collect();
        let mut view = View { configuration, registered };
        if mutated(Mutation::RegisteredWithoutCommit) {
            view.registered.extend(&self.holders.processes);
            self.viewed = None;
        }
        if view != self.view {
            self.view = view.clone();
            self.orders.push(Order::View(view));
        }
    }

    /// Ends the reading once enough registered members have answered. Only after the claim is applied
    /// does the view have all configurations and registrations that earlier owners relied on.
    fn end_reading(&mut self, cx: &mut Context, now: Nanos) {
        let Phase::Reading { answered, possible_at } = &mut self.phase else { return };
        let state = cx.replica.state();
        if state.owner() != Some(cx.replica.owner_claim()) {
            (*possible_at, self.progress_at) = (now, now);
            return;
        }
        answered.insert(cx.config.id, cx.replica.process());
        let is_needless = cx.ownership.retires_keys()
            || state.children().len() == 0
            || mutated(Mutation::ContinuityAssumed)
            || mutated(Mutation::MigrationKeepsKeys);
        let may_answer =
            |id| self.view.counts(answered, id) || cx.replica.is_registered_and_active(id);
        let inherited = cx.restart.inherited_marks(&cx.replica);
        if is_needless || inherited.is_some() || self.view.is_read(answered) {
            self.orders.extend(inherited.map(Order::Inherit));
            self.phase = Phase::Adopting;
            self.orders.push(Order::Lead);
        } else if self.view.configuration.meets_every_majority(may_answer) {
            *possible_at = now;
        } else if now.ms_since(*possible_at) >= limits::MARKS_LOST_MS {
            // A voter has failed since the election. The next election decides about the keys.
            *possible_at = now;
            cx.replica.renew_leadership(now);
        }
    }
}

impl Member {
    /// Returns the replicator for the given workers' cells. The caller runs it, passes each
    /// [`Output::Marks`] to it, and returns its reports as [`Input::Marks`](crate::Input::Marks).
    /// Call this before any input. Without it, workers release no inbound packet.
    pub fn offload_marks(&mut self, workers: Vec<Arc<MarkCells>>) -> Replicator {
        self.marks.inline = None;
        Replicator::new(self.cx.config.id, self.process(), workers)
    }

    pub(crate) fn on_marks(&mut self, now: Nanos, term: u64, report: Report) {
        let Self { cx, marks, sas, .. } = self;
        if let Report::Sample(sample) = &report {
            return sas.note_sample(sample);
        }
        if term != marks.holders.term {
            return;
        }
        let holders = marks.holders.clone();
        match (report, &mut marks.phase) {
            (Report::Answered(member, process), Phase::Reading { answered, .. }) => {
                answered.insert(member, process);
            }
            (Report::Adopted(adopted), Phase::Adopting) => {
                (marks.phase, marks.progress_at) = (Phase::Leading(Some(adopted)), now);
                marks.holders.processes.insert(cx.config.id, cx.replica.process());
            }
            (Report::Holds(member, process), Phase::Leading(_)) => {
                marks.holders.processes.insert(member, process);
            }
            (Report::Silent(member), Phase::Leading(_)) => {
                marks.holders.processes.remove(&member);
            }
            (Report::Flushed(number), Phase::Leading(_)) => {
                marks.flushes.1 = number;
                let done = marks.configuration_flush.filter(|(_, flush)| *flush <= number);
                marks.holders.flushed = done.map(|(configuration, _)| configuration);
            }
            (Report::Progress { wait_us, longest_us, bottleneck }, Phase::Leading(_)) => {
                (marks.progress_at, marks.wait_us) = (now, wait_us);
                (marks.longest_wait_us, marks.bottleneck) = (longest_us, bottleneck);
                let is_slow = wait_us > limits::MARK_WAIT_LONG_US;
                marks.slow_since = is_slow.then(|| marks.slow_since.unwrap_or(now));
            }
            // The report belongs to an earlier phase.
            _ => {}
        }
        if holders != marks.holders {
            cx.replica.set_mark_holders(now, marks.holders.clone());
        }
    }

    /// Passes the orders that are due to the replicator.
    pub(crate) fn advance_marks(&mut self, now: Nanos) {
        self.marks.review(&mut self.cx, now);
        let orders = self.marks.orders.drain(..);
        let Some(replicator) = &mut self.marks.inline else {
            return orders.for_each(|order| self.cx.out.push(Output::Marks(order)));
        };
        orders.for_each(|order| replicator.handle_order(now, order));
        replicator.advance(now);
        while let Some(action) = self.marks.inline.as_mut().and_then(Replicator::poll_output) {
            match action {
                Action::Send(to, bytes) => {
                    self.cx.out.push(Output::SendMember {
                        to,
                        lane: Lane::Append,
                        bytes: bytes.into(),
                    });
                }
                Action::Report(term, report) => self.on_marks(now, term, report),
                // This replicator has neither a spare connection nor workers.
                Action::Repeat(..) | Action::Wake(_) => {}
            }
        }
    }
}
