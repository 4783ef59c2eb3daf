//! A scan of all flows that the owner knows, in bounded steps: those in its workers' tables, those
//! that it has inherited, and those in its NAT mappings.

use super::Unseen;
use super::tally::Tally;
use crate::config::{MemberConfig, TargetConfig};
use crate::context::Context;
use crate::limits;
use crate::networks::tables::TablesKeeper;
use holdfast_datapath::{NatBlock, WorkerCommand};
use holdfast_packet::{Flow, Nanos};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Bound::{Excluded, Unbounded};

/// The position of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The scan waits for a part of this worker's flow table.
    Worker(u32),
    Inherited {
        after: Option<Flow>,
    },
    Mappings {
        after: Option<NatBlock>,
    },
    Done,
}

/// A scan in progress.
#[derive(Debug)]
pub(super) struct Scan {
    /// The ID of the queries that the scan sends to the workers.
    pub(super) query: u64,
    pub(super) stage: Stage,
    /// The deadline for the worker's answer, or the time of the next step.
    pub(super) due: Nanos,
    /// The time by which the inherited NAT mappings were first checked for activity.
    pub(super) inherited: Nanos,
    pub(super) tally: Tally,
}

/// Returns the worker and the position to query after `worker` has answered with the cursor `next`.
pub(super) fn next_query(cx: &Context, worker: u32, next: Option<u32>) -> Option<(u32, u32)> {
    let following = worker.saturating_add(1);
    match next {
        Some(place) => Some((worker, place)),
        None => (following < cx.config.workers()).then_some((following, 0)),
    }
}

impl Scan {
    pub(super) fn query_worker(&mut self, cx: &mut Context, now: Nanos, worker: u32, place: u32) {
        self.stage = Stage::Worker(worker);
        self.due = now.plus_ms(limits::WORKER_QUERY_TIMEOUT_MS);
        cx.out.command(worker, WorkerCommand::list_flows(self.query, place));
    }

    /// Does the next step of a scan that has all flows of the workers.
    pub(super) fn step(
        &mut self,
        tables: &TablesKeeper,
        config: &MemberConfig,
        now: Nanos,
        unseen: &mut BTreeMap<Flow, Unseen>,
    ) {
        if let Stage::Inherited { after } = self.stage {
            self.stage = self.add_inherited(tables, config, now, unseen, after);
        }
        if let Stage::Mappings { after } = self.stage {
            self.stage = self.add_mappings(tables, config, now, after);
        }
        self.due = now.plus_ms(limits::FLOW_STEP_MS);
    }

    fn add_inherited(
        &mut self,
        tables: &TablesKeeper,
        config: &MemberConfig,
        now: Nanos,
        unseen: &mut BTreeMap<Flow, Unseen>,
        mut after: Option<Flow>,
    ) -> Stage {
        for _ in 0..limits::FLOWS_PER_STEP {
            let next = unseen.range((after.map_or(Unbounded, Excluded), Unbounded)).next();
            let Some((&flow, &entry)) = next else { return Stage::Mappings { after: None } };
            after = Some(flow);

            // A mapping is more recent than an inherited list.
            if now >= entry.until || self.tally.is_mapped(entry.backend) {
                unseen.remove(&flow);
            } else {
                let info = entry.info(flow, now, tables.is_direct(config, &flow));
                self.tally.add_unseen(tables, config, now, &info);
            }
        }
        Stage::Inherited { after }
    }

    fn add_mappings(
        &mut self,
        tables: &TablesKeeper,
        config: &MemberConfig,
        now: Nanos,
        mut after: Option<NatBlock>,
    ) -> Stage {
        let targets = config.targets().iter().filter(|it| self.tally.is_mapped(it.id.0));
        let targets: BTreeMap<IpAddr, &TargetConfig> = targets.map(|it| (it.address, it)).collect();
        if targets.is_empty() {
            return Stage::Done;
        }

        let enough = self.tally.entries.saturating_add(limits::FLOWS_PER_STEP as u64);
        for _ in 0..limits::NAT_BLOCKS_SCANNED_PER_STEP {
            let Some(block) = tables.nat.any_block_after(after) else { return Stage::Done };
            after = Some(block);

            for delivered in tables.nat.table().delivered(block, now, self.inherited) {
                if let Some(target) = targets.get(&IpAddr::V4(delivered.target)) {
                    self.tally.add_mapping(tables, config, now, &delivered, target);
                }
            }
            if self.tally.entries >= enough {
                break;
            }
        }
        Stage::Mappings { after }
    }
}
