//! The control side of stateful NAT.
//!
//! ```text
//!   login, NatPortsLow --> granting --> Raft log --> table (every member) --> workers
//!                                                      |                        | new mappings
//!   standby: table <-- replication <-- beside the log -+------------------------'
//! ```
//!
//! Safety rests on the log alone: a port belongs to one peer. Mappings only say which of that peer's
//! endpoints uses the port, so a lost mapping ends a flow, but never misdirects it to another peer.
//!
//! The ports of direct clients are not in the log. `inheritance` keeps their mappings safe.

mod allocation;
mod granting;
mod inheritance;
pub(crate) mod replication;
mod saving;
pub(crate) mod sites;
pub(crate) mod table;

use crate::context::Context;
use crate::generated::{NatAck, NatMappings};
use crate::member::Member;
use crate::replacement::Subscriber;
use granting::Granting;
use holdfast_api::Problem;
use holdfast_cluster::{MemberId, Owner};
use holdfast_datapath::NatCursor;
use holdfast_packet::Nanos;
use replication::{Receiver, Sender};
use std::net::Ipv4Addr;
use table::NatKeeper;

/// The pause between two steps of the owner's NAT work, which bounds the age of a mapping that was
/// not sent to the standbys yet.
const STEP_MS: u64 = 10;

/// The pause after a step that has left work. Heartbeats and grants are handled in between.
const BUSY_STEP_MS: u64 = 1;

/// The time in which all mappings are checked for their idle timeouts.
pub(crate) const EXPIRY_PASS_MS: u64 = 5_000;

/// The same time for direct clients. It is shorter, because forged handshakes must end soon.
const DIRECT_EXPIRY_PASS_MS: u64 = 1_000;

/// The owner's NAT work, which ends with its ownership.
#[derive(Debug)]
struct Serving {
    granting: Granting,
    sender: Sender,
    expiry: NatCursor,
    direct_expiry: NatCursor,
    next_upkeep: Nanos,
    next_batch: Nanos,
}

/// A member's part in granting NAT ports and replicating mappings.
#[derive(Debug, Default)]
pub(crate) struct Nat {
    serving: Option<Serving>,
    receiver: Receiver,
}

impl Nat {
    /// Starts the owner's work with all mappings that this member has received.
    pub(crate) fn begin_ownership(
        &mut self,
        cx: &mut Context,
        keeper: &mut NatKeeper,
        previous: Option<Owner>,
        now: Nanos,
    ) {
        keeper.review_rest(cx.replica.state());
        self.receiver.finish(cx, keeper, previous);
        keeper.record_activity(true);
        self.serving = Some(Serving {
            granting: Granting::new(now),
            sender: Sender::new(saving::Saver::begin(cx, keeper), keeper),
            expiry: NatCursor::default(),
            direct_expiry: NatCursor::default(),
            next_upkeep: now.plus_ms(STEP_MS),
            next_batch: now,
        });
    }

    pub(crate) fn end_ownership(&mut self, cx: &Context, keeper: &mut NatKeeper) {
        keeper.record_activity(false);
        if let Some(mut serving) = self.serving.take() {
            serving.granting.conclude(cx.replica.state(), keeper);
        }
    }

    /// Handles a worker's report that a peer has few or no free ports on an address.
    pub(crate) fn on_ports_low(&mut self, holder: u64, address: Ipv4Addr) {
        self.serving.iter_mut().for_each(|it| it.granting.request(holder, Some(address)));
    }

    pub(crate) fn on_batch(&mut self, cx: &Context, from: MemberId, batch: NatMappings) {
        if self.serving.is_none() && !cx.config.is_witness() {
            self.receiver.receive(from, batch);
        }
    }

    pub(crate) fn on_ack(&mut self, cx: &Context, from: MemberId, ack: NatAck) {
        self.serving.iter_mut().for_each(|it| it.sender.on_ack(cx, from, ack));
    }

    /// Sends the last mappings once all workers have stopped for a switchover. They precede the final
    /// sequence numbers on the same connection, so the successor has them when it takes over.
    pub(crate) fn flush(&mut self, cx: &mut Context, keeper: &NatKeeper, now: Nanos) {
        if let Some(serving) = self.serving.as_mut().filter(|_| keeper.has_blocks()) {
            serving.sender.flush(cx, keeper, now);
        }
    }

    /// Returns whether the owner is still bringing a standby's mappings up to date.
    pub(crate) fn delays_switchover(&self, to: MemberId) -> bool {
        self.serving.as_ref().is_some_and(|it| it.sender.is_catching_up(to))
    }

    /// Returns whether the peers' flows would survive a takeover by this member.
    pub(crate) fn is_warm(&self, keeper: &NatKeeper) -> bool {
        keeper.is_complete() && (self.receiver.has_all() || !keeper.has_blocks())
    }

    /// Returns when the owner next has NAT work to do.
    pub(crate) fn due(&self, cx: &Context) -> Option<Nanos> {
        let serving = self.serving.as_ref()?;
        let has_ports = cx.replica.state().nat().blocks() > 0 || serving.sender.has_direct();
        let step = has_ports.then_some(serving.next_upkeep.min(serving.next_batch));
        step.into_iter().chain(serving.granting.due(cx)).min()
    }

    /// Reports a recent lack of ports that the operator should fix.
    pub(crate) fn problems(&self, now: Nanos, add: &mut impl FnMut(Problem)) {
        if let Some(problem) = self.serving.as_ref().and_then(|it| it.granting.problem(now)) {
            add(problem);
        }
    }

    /// Returns the notice that a peer has recently used up its own share of ports.
    pub(crate) fn notice(&self, now: Nanos) -> Option<Problem> {
        self.serving.as_ref()?.granting.notice(now)
    }
}

impl Subscriber for Nat {
    fn on_state_replaced(&mut self, _: &mut Context, _: Nanos) {
        self.receiver.start_over();
    }
}

impl Member {
    /// Does the next bounded steps of NAT work that are due.
    pub(crate) fn advance_nat(&mut self, now: Nanos) {
        let Self { cx, ike, tables, nat, settings, succession, .. } = self;
        let keeper = &mut tables.nat;
        let Some(serving) = &mut nat.serving else { return nat.receiver.apply(cx, keeper) };
        serving.sender.follow(cx, keeper);
        serving.granting.observe(cx.replica.state(), keeper, now);
        if serving.next_upkeep <= now {
            serving.next_upkeep = now.plus_ms(STEP_MS);
            let blocks = keeper.table().block_count().div_ceil((EXPIRY_PASS_MS / STEP_MS) as usize);
            // Mappings look idle to a member that carries no traffic.
            if cx.is_active_owner(now) {
                keeper.table().expire(&mut serving.expiry, now, blocks);
                let steps = (DIRECT_EXPIRY_PASS_MS / STEP_MS) as usize;
                keeper.table().expire_direct(&mut serving.direct_expiry, now, steps);
            }
            // An outdated configuration would retire the ports of a new address.
            if settings.used() >= cx.replica.state().settings().generation() {
                serving.granting.sweep(cx.replica.state(), keeper, now);
            }
        }
        serving.granting.propose(cx, keeper, now, ike.unix_s(now), succession.is_suspending());
        if serving.next_batch <= now {
            let has_more = serving.sender.step(cx, keeper, now);
            serving.next_batch =
                if has_more { now.plus_ms(BUSY_STEP_MS) } else { serving.next_upkeep };
        }
    }
}
