//! Decides how far ahead of its traffic an SA's horizon lies.
//!
//! Packets never wait if the horizon lies further ahead than a commit takes at the highest rate. A
//! peer needs no rekey after a crash if the horizon lies no further ahead than it sends in the
//! outage. A slow SA cannot have both, so its [`HorizonKind`] chooses:
//!
//! | Kind | Peer | Step | After a crash |
//! |---|---|---|---|
//! | Far | Its SAs can be replaced | Enough for a worker's full rate | A rekey |
//! | Exact | A client, which may refuse rekeys | One number above the packets that have arrived | One more packet is lost |
//! | Ordinary | A client that has accepted a rekey | See [`super::steps`] | A rekey if the SA is slow |
//!
//! Only a few SAs get the whole far step: all if there are few, and otherwise the fastest. The
//! others share their worker's rate, so that all of them can start at once.
//!
//! The packets of an exact SA wait for their commit, which costs grants and holding buffers. An SA
//! that does not fit into the budget for both gets ordinary steps, so that it loses no packet
//! (invariant 6). An SA's need counts against what the others leave free, so one SA gets at most
//! half of the buffers, and slow SAs are served longest.
//!
//! Only the sizes of grants are chosen here, so invariant 2 does not depend on this module.
//!
//! An SA with a far horizon is rekeyed after a crash even if its policy has since become `strict`.
//! A client behind a NAT is exact again after its own next rekey, and a MOBIKE client without a NAT
//! always is, because it may move behind one.

use crate::context::Context;
use crate::limits;
use crate::networks::access::connection_of;
use crate::sas::Sas;
use crate::sas::busy::Report;
use crate::sas::steps::{Demand, Step, horizon_packets, saturating_u32, top_up_packets};
use crate::sas::volume::{LifetimeState, grant_item};
use holdfast_cluster::{Direction, GrantItem, HorizonKind, numbers, small};
use holdfast_datapath::WorkerCommand;
use holdfast_ike::TakeoverPolicy;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// A worker's report on an inbound SA that is approaching the highest sequence number that it may
/// accept (its horizon).
#[derive(Debug, Clone, Copy)]
pub(crate) struct Received {
    /// The highest authenticated sequence number.
    pub(crate) right_edge: u64,
    /// The highest inbound sequence number (horizon) that the worker may currently accept.
    pub(crate) horizon: u64,
    /// The number of packets that the worker holds back because their ESP sequence numbers exceed
    /// the inbound SA's committed limit.
    pub(crate) waiting: u32,
    pub(crate) rate_pps: u64,
    /// The number of bytes that the inbound SA has accepted so far.
    pub(crate) bytes: u64,
}

/// The SAs that have been fastest, each with its highest packet rate.
#[derive(Debug, Clone, Default)]
pub(crate) struct FastSas(BTreeMap<Spi, u64>);

impl FastSas {
    /// Notes an SA's packet rate, and returns whether the SA is among the fastest.
    fn note(&mut self, spi: Spi, rate_pps: u64) -> bool {
        if rate_pps >= limits::FAR_HORIZON_PPS_MIN {
            let peak_pps = self.0.entry(spi).or_default();
            *peak_pps = rate_pps.max(*peak_pps);
        }
        if self.0.len() > limits::FAR_HORIZONS_MAX
            && let Some((&slowest, _)) = self.0.iter().min_by_key(|(_, peak_pps)| **peak_pps)
        {
            self.forget(slowest);
        }
        self.contains(spi)
    }

    pub(crate) fn contains(&self, spi: Spi) -> bool {
        self.0.contains_key(&spi)
    }

    pub(crate) fn forget(&mut self, spi: Spi) {
        self.0.remove(&spi);
    }
}

/// The recent use of the budget for exact horizons.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ExactBudget {
    grants: Demand,
    packets: Demand,
}

impl ExactBudget {
    /// Returns whether the budget has room for an SA whose packets would each wait for `wait_ms`.
    fn has_room(&self, now: Nanos, received: Received, wait_ms: u64) -> bool {
        let waiting_at = |rate_pps: u64| rate_pps.saturating_mul(wait_ms) / 1_000;
        let is_beyond = received.right_edge > received.horizon;
        let waiting = if is_beyond { received.waiting.into() } else { 0 };
        let own = waiting_at(received.rate_pps).max(waiting);
        own.saturating_add(waiting_at(self.packets.per_s(now))) <= limits::EXACT_WAITING_PACKETS_MAX
            && self.grants.per_s(now) < limits::EXACT_GRANTS_PER_S_MAX
    }

    fn charge(&mut self, now: Nanos, packets: u64) {
        self.grants.add(now, 1);
        self.packets.add(now, packets);
    }
}

impl Sas {
    /// Requests a higher inbound sequence number limit (horizon) for an SA that is approaching its
    /// current one, and returns the state of its lifetime.
    pub(crate) fn on_horizon_low(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        spi: Spi,
        received: Received,
    ) -> LifetimeState {
        let Received { right_edge, horizon, waiting, rate_pps, bytes } = received;
        let Some(child) = cx.replica.state().child(spi) else { return LifetimeState::Valid };
        if child.has_retired_keys() {
            self.renewals.ambiguous(spi, right_edge);
            return LifetimeState::Valid;
        }
        let connection = connection_of(child, cx.replica.state());
        let life = cx.config.volume_lifetime(connection);
        let carried = self.volumes.usage(child, Direction::Inbound, right_edge.min(horizon), bytes);
        let carried = carried.with_ahead(right_edge, waiting.into());
        let (kind, policy) = (child.horizon_kind, cx.config.takeover_policy(connection));
        let usual_ms = self.horizon_ahead_ms(cx);
        let (doublings, ahead_ms) = if policy == TakeoverPolicy::Strict {
            (0, usual_ms)
        } else {
            (self.grants.demand.doublings(now), usual_ms.max(self.grants.step_for_commits_ms()))
        };
        let step = Step { rate_pps, doublings, level: cx.level() };
        let mut ahead = step.inbound(ahead_ms);
        if may_lie_far(kind, policy) {
            let is_fast = self.grants.fast.note(spi, rate_pps);
            ahead = ahead.max(self.far_step(cx, cx.replica.state().children().len(), is_fast));
        }
        let is_exact = kind == HorizonKind::Exact
            && self.grants.exact.has_room(now, received, self.grants.wait_ms());
        let (committed, esn) = (child.horizon, child.parameters.esn);
        let planned = self.grants.planned_horizon(now, spi);
        let base = planned.map_or(committed, |planned| planned.max(committed));
        let wanted = match planned {
            _ if is_exact => saturating_u32(right_edge.saturating_add(1).saturating_sub(base)),
            None => horizon_packets(ahead, right_edge, base),
            Some(_) if right_edge > committed => top_up_packets(ahead, right_edge, base),
            Some(_) => 0,
        };
        let packets = life.grant(&carried, base, wanted);
        let allowed = base.saturating_add(life.grant(&carried, base, u32::MAX).into());
        let report = Report { at: now, right_edge, rate_pps, allowed };
        self.grants.busy.note(spi, (step.is_busy() && !is_exact).then_some(report));
        if let Some(item) = grant_item(cx, spi, Direction::Inbound, life, carried, packets) {
            let horizon = numbers::extend_horizon(base, packets.into(), esn, step.level);
            self.grants.want_horizon(now, item, horizon);
            if is_exact {
                // Numbers that the peer has skipped, or used in an outage, need no buffers.
                self.grants.exact.charge(now, u64::from(packets).min(u64::from(waiting) + 1));
            } else if step.is_urgent(committed.saturating_sub(right_edge)) {
                self.grants.hurry();
            }
        } else if is_exact && right_edge < horizon && planned.is_none() && cx.is_owner() {
            // The SA is using up an ordinary step. Without an answer its worker would back off, and
            // request the next numbers late.
            let answer = WorkerCommand::Horizon { spi, horizon: committed };
            cx.out.command(spi.worker(cx.config.spi_mask()), answer);
        }
        life.state(&carried, spi)
    }

    /// Returns the smallest step of a horizon that may lie far ahead, in a cluster with `sas` Child
    /// SAs.
    pub(super) fn far_step(&self, cx: &Context, sas: usize, is_fast: bool) -> u64 {
        // Simulations with small limits are there to reach their horizons.
        let far = small(limits::FAR_HORIZON_PACKETS, 0);
        if is_fast || sas <= limits::FAR_HORIZONS_MAX {
            return far;
        }
        let per_worker = limits::SHARED_HORIZON_PPS / 1_000 * self.grants.step_for_commits_ms();
        far.min(per_worker * u64::from(cx.config.workers()) / sas as u64)
    }

    /// Returns the milliseconds of traffic that one increase of an inbound sequence number limit
    /// (horizon) covers. No successor is elected in less time. Slow Raft commits use up a part of
    /// each increase before it arrives, so their delay is added.
    pub(super) fn horizon_ahead_ms(&self, cx: &Context) -> u64 {
        let promise_ms = cx.config.timing.promise_ns() / 1_000_000;
        promise_ms + self.grants.commit_delay_ms().min(promise_ms)
    }

    /// Returns the increases that the inbound sequence number limits (horizons) of busy SAs need to
    /// last for `ms` milliseconds.
    pub(crate) fn horizon_shortfalls(&self, cx: &Context, now: Nanos, ms: u64) -> Vec<GrantItem> {
        let shortfall = |(spi, needed): (Spi, u64)| {
            let horizon = cx.replica.state().child(spi)?.horizon;
            let packets = saturating_u32(needed.saturating_sub(horizon));
            (packets > 0).then_some(GrantItem {
                spi,
                direction: Direction::Inbound,
                packets,
                bytes: 0,
            })
        };
        self.grants.busy.forecast(now, ms).filter_map(shortfall).collect()
    }
}

/// Returns whether an SA's horizon may lie far ahead. Only the policy `renew` is sure to rekey it
/// soon after a crash.
pub(super) fn may_lie_far(kind: HorizonKind, policy: TakeoverPolicy) -> bool {
    kind == HorizonKind::Far && policy == TakeoverPolicy::Renew
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_fastest_sas_keep_far_horizons() {
        let mut fast = FastSas::default();
        let spi = |number: u64| Spi::new(256 + u32::try_from(number).unwrap()).unwrap();
        let (least, most) = (limits::FAR_HORIZON_PPS_MIN, limits::FAR_HORIZONS_MAX as u64);
        assert!(!fast.note(spi(0), least - 1));
        assert!((1..=most).all(|number| fast.note(spi(number), least + number)));
        assert!(!fast.note(spi(0), least) && fast.note(spi(0), 2 * least));
        assert!(!fast.contains(spi(1)) && fast.note(spi(2), 0));
    }

    #[test]
    fn budget_for_exact_horizons_refuses_fast_sas_first_and_recovers() {
        let fits = |budget: &ExactBudget, ms, rate_pps| {
            let received = Received { right_edge: 2, horizon: 1, waiting: 1, rate_pps, bytes: 0 };
            budget.has_room(Nanos::from_ms(ms), received, 10)
        };
        let mut budget = ExactBudget::default();
        assert!(fits(&budget, 0, 100_000) && !fits(&budget, 0, 110_000));
        (1..=500).for_each(|turn| budget.charge(Nanos::from_ms(2 * turn), 180));
        assert!(fits(&budget, 1_000, 1_000) && !fits(&budget, 1_000, 20_000));
        (0..13_000).for_each(|_| budget.charge(Nanos::from_ms(2_000), 1));
        assert!(!fits(&budget, 2_000, 1) && fits(&budget, 2_300, 1));
    }
}
