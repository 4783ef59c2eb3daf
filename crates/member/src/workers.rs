//! Dispatches events from the workers.

use crate::event::MemberEvent;
use crate::member::Member;
use crate::sas::accounting;
use crate::sas::dpd;
use holdfast_datapath::WorkerEvent;
use holdfast_packet::Nanos;

impl Member {
    pub(crate) fn on_worker(&mut self, now: Nanos, worker: u32, event: WorkerEvent) {
        match event {
            WorkerEvent::Punt { side, frame } => self.on_punt(now, side, &frame),
            WorkerEvent::RangeLow { id, next, bytes, rate_pps, .. } => {
                self.on_range_low(now, id, (next, bytes), rate_pps);
            }
            WorkerEvent::HorizonLow { spi, right_edge, horizon, waiting, rate_pps, bytes } => {
                self.on_horizon_low(now, spi, (right_edge, horizon, bytes), waiting, rate_pps);
            }
            WorkerEvent::Ambiguous { spi, sequence } => self.sas.note_ambiguous(spi, sequence),
            WorkerEvent::InUse { spi } => {
                self.sas.note_in_use(spi);
                self.tables.confirm(spi);
            }
            WorkerEvent::SequenceEnd { id } => {
                // Keys retired at a failover were already logged, in one line for all SAs.
                if !self.cx.replica.state().child(id).is_some_and(|child| child.is_spent()) {
                    self.cx.out.event(MemberEvent::SequenceEnd { spi: id });
                }
                self.tables.release(id);
                self.rekey(now, id);
            }
            WorkerEvent::Resolve { side, address } => {
                self.networks.resolve_neighbour(now, side, address);
            }
            WorkerEvent::Missing { id } => self.on_missing(now, worker, id),
            WorkerEvent::Flows { question, flows, next } => {
                self.on_flows(now, (worker, question), &flows, next);
            }
            WorkerEvent::Explained { question, explanation } => {
                self.on_explained(now, (worker, question), *explanation);
            }
            WorkerEvent::Moved { spi, source } => self.on_moved(now, spi, source),
            WorkerEvent::Awaited { source, destination } => {
                self.on_trigger_traffic(now, source, destination);
            }
            WorkerEvent::FlowTableFull => self.on_flow_table_full(now, worker),
            WorkerEvent::UnknownSpi { spi, source } => self.on_unknown_spi(now, spi, source),
            // Retired memory is freed by being dropped here.
            WorkerEvent::Retired(_) => {}
            WorkerEvent::Counted { question: dpd::QUESTION, sas } => self.on_heard(now, &sas),
            WorkerEvent::Counted { question, sas } if accounting::is_question(question) => {
                self.on_session_counted(now, question, &sas);
            }
            WorkerEvent::Counted { question, sas } => self.on_counted(question, &sas),
            WorkerEvent::Stopped { number, sas, last } => {
                self.on_stopped(now, (worker, number), sas, last);
            }
            WorkerEvent::Forwarded { frames } => self.on_forwarded(worker, frames),
        }
    }
}
