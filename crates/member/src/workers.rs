//! Dispatches events from the workers.

use crate::event::MemberEvent;
use crate::member::Member;
use crate::sas::{accounting, dpd, session_log};
use crate::targets::placement::is_scan_query;
use holdfast_datapath::{Retired, WorkerEvent};
use holdfast_packet::Nanos;

impl Member {
    pub(crate) fn on_worker(&mut self, now: Nanos, worker: u32, event: WorkerEvent) {
        let Self { cx, ike, tables, sas, succession, targets, operations, .. } = self;
        match event {
            WorkerEvent::Punt { side, frame } => self.on_punt(now, side, &frame),
            WorkerEvent::Denied { spi, flow } => self.on_denied(now, spi, flow),
            WorkerEvent::Link { spi, packet } => self.on_link_packet(now, spi, &packet),
            WorkerEvent::RangeLow { id, next, bytes, rate_pps, .. } => {
                let wear = self.sas.on_range_low(&self.cx, now, id, next, bytes, rate_pps);
                self.enforce_lifetime(now, id, wear);
            }
            WorkerEvent::Received { spi, sequence, bytes } => {
                let wear = sas.on_received(cx, now, spi, sequence, bytes);
                self.enforce_lifetime(now, spi, wear);
            }
            WorkerEvent::Ambiguous { spi, .. } => {
                sas.load_now(cx, tables, now, spi);
                sas.hasten_loading(now);
                sas.note_ambiguous(spi);
                if self.may_begin_exchange(now) {
                    // The peer may have slept through the request that would end the doubt.
                    self.ike.report_possible_replays_since(now, spi, now);
                }
            }
            WorkerEvent::InUse { spi } => {
                sas.load_now(cx, tables, now, spi);
                sas.note_in_use(spi);
                tables.confirm(spi, cx.replica.state());
            }
            WorkerEvent::SequenceEnd { id } => {
                // Keys retired at a failover were already logged, in one line for all SAs.
                if !self.cx.replica.state().child(id).is_some_and(|child| child.has_retired_keys())
                {
                    self.cx.out.event(MemberEvent::SequenceEnd { spi: id });
                }
                self.tables.release(id);
                self.rekey(now, id);
            }
            WorkerEvent::Resolve { side, address } => {
                self.networks.resolve_neighbour(now, side, address)
            }
            WorkerEvent::Flows { request_id, flows, next } => {
                if !is_scan_query(request_id) {
                    operations.on_flows(cx, tables, now, (worker, request_id), &flows, next);
                } else if targets.awaits_flows(worker, request_id) {
                    targets.on_scanned_flows(cx, tables, succession, now, &flows, next);
                }
            }
            WorkerEvent::Explained { request_id, explanation } => {
                self.on_explained(now, worker, request_id, *explanation);
            }
            WorkerEvent::LocalEndMoved { spi, local } => {
                if self.may_begin_exchange(now) {
                    self.ike.update_local_address(now, spi, local.into());
                }
            }
            WorkerEvent::NatRebinding { spi, source } => self.on_moved(now, spi, source),
            WorkerEvent::AmbiguousSource { spi, source } => {
                if self.may_begin_exchange(now) {
                    self.ike.copy_request_to(now, spi, source);
                }
            }
            WorkerEvent::Acquire { source, destination } => {
                self.initiator.on_trigger_traffic(cx, now, source, destination)
            }
            WorkerEvent::NatPortsLow { holder, address } => self.nat.on_ports_low(holder, address),
            WorkerEvent::Handshakes(sample) => {
                targets.on_handshakes(cx, tables, now, worker, &sample);
            }
            WorkerEvent::AnswersLost => targets.on_answers_lost(now),
            WorkerEvent::TrialAnswered => targets.request_handshakes(cx, now, worker),
            WorkerEvent::FlowTableFull => targets.on_flow_table_full(cx, now, worker),
            WorkerEvent::UnknownSpi { spi, source } => {
                if self.may_begin_exchange(now) && self.ike_is_complete() {
                    self.sas.on_unknown_spi(&mut self.cx, &mut self.ike, now, spi, source);
                }
            }
            WorkerEvent::Retired(Retired::Inbound(sa)) => {
                if cx.is_owner() && !sas.has(sa.id()) {
                    self.marks.forget(sa.id());
                }
                sas.retire(Retired::Inbound(sa));
            }
            WorkerEvent::Retired(sa @ Retired::Outbound(_)) => sas.retire(sa),
            WorkerEvent::Retired(Retired::Resumed(_)) => sas.on_resumed(now, worker),
            // Retired memory is freed by being dropped here.
            WorkerEvent::Retired(_) => {}
            WorkerEvent::Counted { request_id: crate::partners::QUERY_ID, sas: counts } => {
                self.partners.on_counted(worker, &counts)
            }
            WorkerEvent::Counted { request_id: dpd::QUERY_ID, sas: counts } => {
                sas.on_inbound_counts(ike, now, &counts)
            }
            WorkerEvent::Counted { request_id, sas: counts }
                if accounting::is_accounting_query(request_id) =>
            {
                sas.on_session_counted(cx, ike, now, request_id, &counts)
            }
            WorkerEvent::Counted { request_id, sas: counts }
                if session_log::is_session_query(request_id) =>
            {
                sas.on_session_bytes(request_id, &counts)
            }
            WorkerEvent::Counted { request_id, sas: counts } => {
                operations.on_counted(cx, worker, request_id, &counts)
            }
            WorkerEvent::Stopped(number) => {
                if succession.is_last_to_stop(worker, number) {
                    self.nat.flush(cx, &tables.nat, now);
                }
                let step = succession.on_stopped(cx, now, worker, number);
                self.abort_handover_on(now, step);
            }
            WorkerEvent::Confirmed(number) => {
                sas.on_confirmed(worker, number);
                succession.on_holding(&mut cx.out, worker, number)
            }
            WorkerEvent::Misdirected(spi) => self.steering.on_misdirected(ike, now, spi),
            WorkerEvent::Forwarded { frames } => succession.on_forwarded(worker, frames),
        }
    }
}
