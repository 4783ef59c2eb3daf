//! Reports that a worker's flow table has no room for all established connections.

use crate::context::Context;
use crate::event::MemberEvent;
use crate::limits;
use crate::targets::Targets;
use holdfast_api::Problem;
use holdfast_packet::Nanos;

/// The recent overflows of this member's flow tables.
#[derive(Debug, Default)]
pub(super) struct Overflows {
    last: Option<Nanos>,
    next_event: Nanos,
}

impl Targets {
    pub(crate) fn on_flow_table_full(&mut self, cx: &mut Context, now: Nanos, worker: u32) {
        self.note_untracked_flow(&cx.config, now);
        let overflows = &mut self.overflows;
        overflows.last = Some(now);
        if now >= overflows.next_event {
            overflows.next_event = now.plus_ms(limits::FLOW_TABLE_EVENT_MS);
            cx.out.event(MemberEvent::FlowTableFull { worker });
        }
    }

    pub(crate) fn flow_table_problems(&self, now: Nanos, add: &mut impl FnMut(Problem)) {
        let ago_ms = self.overflows.last.map(|last| now.ms_since(last));
        if let Some(ago_ms) = ago_ms.filter(|ago_ms| *ago_ms < limits::FLOW_TABLE_PROBLEM_MS) {
            add(Problem::flow_table_full(ago_ms / 1_000));
        }
    }
}
