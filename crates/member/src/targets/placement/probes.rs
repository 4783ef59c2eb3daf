//! The schedule for probing idle TCP connections; the workers' `resets` node sends the probes.
//!
//! The client of a backend that resets its connections is probed, because only its next segment
//! lets a worker reset it. A draining target's connection is probed if it began under an
//! earlier owner, because neither owner may have seen both of its FINs.
//!
//! A probe or its answer may be lost, so there are several rounds, with growing pauses.

use super::open_flows::backends;
use crate::context::Context;
use crate::limits;
use crate::networks::tables::TablesKeeper;
use holdfast_cluster::TargetId;
use holdfast_datapath::{FlowInfo, Keeps, WorkerCommand};
use holdfast_packet::{Flow, Nanos, ipv4};
use std::collections::BTreeMap;

/// The reason for probing a backend's connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    Reset,
    Drain,
}

/// The connections that one scan has selected for probing.
#[derive(Debug, Default)]
pub(super) struct Round {
    backends: BTreeMap<u64, Reason>,
    flows: BTreeMap<(Flow, u64), FlowInfo>,
}

impl Round {
    /// Adds an open flow if it needs a probe.
    pub(super) fn consider(&mut self, info: &FlowInfo) {
        let is_wanted = match self.backends.get(&info.target) {
            Some(Reason::Reset) => true,
            Some(Reason::Drain) => info.is_inherited && info.idle_ms >= limits::FLOW_PROBE_IDLE_MS,
            None => false,
        };
        let is_tcp = info.key.protocol() == ipv4::PROTOCOL_TCP;

        // The workers know no MAC address at which they could ask a direct client.
        if is_wanted && is_tcp && !info.is_direct && self.flows.len() < limits::FLOW_PROBES_MAX {
            self.flows.insert((info.key, info.target), *info);
        }
    }
}

/// The owner's progress in probing connections.
#[derive(Debug, Default)]
pub(super) struct Probes {
    backends: BTreeMap<u64, Reason>,
    /// The number of rounds since a backend last began to need probes.
    rounds: u32,
    next_round: Nanos,
    unsent: BTreeMap<(Flow, u64), FlowInfo>,
    next_batch: Nanos,
}

impl Probes {
    /// Returns the round for a scan that begins now. It selects no flow unless a round is due.
    pub(super) fn plan(&mut self, cx: &Context, tables: &TablesKeeper, now: Nanos) -> Round {
        let mut wanted = BTreeMap::new();
        for (backend, target) in backends(&cx.config) {
            let reason = match tables.balancer.keeps(TargetId(backend)) {
                Keeps::Reset => Reason::Reset,
                Keeps::All | Keeps::Tcp if cx.replica.state().is_draining(target) => Reason::Drain,
                Keeps::All | Keeps::Tcp | Keeps::Nothing => continue,
            };
            if self.backends.get(&backend) != Some(&reason) {
                (self.rounds, self.next_round) = (0, now);
            }
            wanted.insert(backend, reason);
        }
        self.backends = wanted;

        if now < self.next_round || self.rounds >= limits::FLOW_PROBE_ROUNDS {
            return Round::default();
        }
        Round { backends: self.backends.clone(), flows: BTreeMap::new() }
    }

    /// Starts to send the probes that a complete scan has selected.
    pub(super) fn start(&mut self, now: Nanos, round: Round) {
        if round.backends.is_empty() {
            return;
        }

        self.next_round = now.plus_ms(limits::FLOW_PROBE_IDLE_MS << self.rounds);
        self.rounds = self.rounds.saturating_add(1);
        (self.unsent, self.next_batch) = (round.flows, now);
    }

    pub(super) fn due(&self) -> Nanos {
        if self.unsent.is_empty() { Nanos::MAX } else { self.next_batch }
    }

    /// Sends the next batch if it is due. The first worker passes each probe to its SA's worker.
    pub(super) fn send(&mut self, cx: &mut Context, now: Nanos) {
        if now < self.due() {
            return;
        }

        let unsent = std::iter::from_fn(|| self.unsent.pop_first()).map(|(_, info)| info);
        let batch = unsent.take(limits::FLOW_PROBES_PER_STEP).collect();
        cx.out.command(0, WorkerCommand::ProbeFlows(batch));
        self.next_batch = now.plus_ms(limits::FLOW_STEP_MS);
    }
}
