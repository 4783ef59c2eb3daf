//! The sequence numbers that a new Child SA starts with.
//!
//! A rekeyed SA gets all of its predecessor's traffic at once, and an idle SA may get any rate at
//! any time. Waiting for a first grant would cost packets, so the entry that creates the SA also
//! reserves numbers for it.
//!
//! Unused outbound numbers only make the sequence jump after a failover, so every SA gets enough
//! for the fastest worker. Unused inbound numbers become the ambiguous zone, so an SA gets those
//! that its predecessor's rate justifies, and more only if its [horizon](super::horizons) may lie
//! far ahead.

use crate::context::Context;
use crate::limits;
use crate::networks::access::connection_of;
use crate::sas::Sas;
use crate::sas::horizons::may_lie_far;
use crate::sas::steps::{Step, saturating_u32};
use crate::sas::volume::Usage;
use holdfast_cluster::{
    Command, Direction, GrantItem, HorizonKind, IkeSpi, Owner, StateChange, level,
    limits::CHANGES_MAX, numbers, small,
};
use holdfast_ike::Ike;
use holdfast_ipsec::{ChildSaParameters, Spi};
use holdfast_packet::Nanos;

/// The number of outbound sequence numbers reserved for a new SA in simulations with small limits.
const SMALL_RESERVE_PACKETS: u32 = 8;

/// The inbound sequence numbers that an SA with an exact horizon gets when it is rekeyed. They last
/// for a round trip of 40 ms at the highest rate that such a horizon allows.
const LAST_PACKETS: u32 = 4_096;

impl Sas {
    /// Returns the Child SA that the newly recorded SA `spi` replaces, whichever side has rekeyed.
    pub(crate) fn predecessor(cx: &Context, engine: &Ike, spi: Spi) -> Option<Spi> {
        let state = cx.replica.state();
        let new = state.child(spi)?;
        let old =
            new.replaces.or_else(|| locally_rekeyed_child(cx, engine, new.ike, &new.parameters));
        old.filter(|old| state.child(*old).is_some())
    }

    /// Raises the exact horizons of the Child SAs that `changes` replace. Otherwise the last packets
    /// on such an SA would still wait for their commit when the SA is deleted.
    pub(crate) fn raise_replaced(
        cx: &mut Context,
        engine: &Ike,
        now: Nanos,
        owner: Owner,
        changes: &[StateChange],
    ) {
        let state = cx.replica.state();
        let grant = |change: &StateChange| {
            let StateChange::PutChildSa { ike, parameters, replaces, .. } = change else {
                return None;
            };
            if state.child(parameters.inbound_spi).is_some() {
                return None;
            }
            let spi = replaces.or_else(|| locally_rekeyed_child(cx, engine, *ike, parameters))?;
            let old = state.child(spi).filter(|old| old.horizon_kind == HorizonKind::Exact)?;
            let packets =
                cx.config.volume_lifetime(connection_of(old, state)).reserve(LAST_PACKETS);
            let item = GrantItem { spi, direction: Direction::Inbound, packets, bytes: 0 };
            (packets > 0 && !old.has_retired_keys()).then_some(item)
        };
        let grants: Vec<GrantItem> = changes.iter().filter_map(grant).collect();
        if !grants.is_empty() {
            // If the log accepts no entry now, the changes are proposed again later, and so is this.
            let _ = cx.replica.propose(now, &Command::Grant { owner, grants });
        }
    }

    /// Inserts a reservation of inbound and outbound ESP sequence numbers after each state change
    /// that creates a Child SA, as far as the Raft log entry has room.
    pub(crate) fn with_reservations(
        &self,
        cx: &Context,
        engine: &Ike,
        now: Nanos,
        changes: Vec<StateChange>,
    ) -> Vec<StateChange> {
        if cx.level() < level::LARGE_GRANTS {
            return changes;
        }
        let mut room = CHANGES_MAX.saturating_sub(changes.len());
        let mut all = Vec::with_capacity(changes.len() + 1);
        let mut sas = cx.replica.state().children().len();
        for change in changes {
            let reservation = match &change {
                StateChange::PutChildSa { ike, parameters, replaces, .. } if room > 0 => {
                    self.reservation(cx, engine, now, (*ike, parameters, *replaces), sas + 1)
                }
                _ => None,
            };
            room -= usize::from(reservation.is_some());
            sas += usize::from(reservation.is_some());
            all.push(change);
            all.extend(reservation);
        }
        all
    }

    /// Returns the reservation for a new Child SA, with which the cluster has `sas` Child SAs.
    fn reservation(
        &self,
        cx: &Context,
        engine: &Ike,
        now: Nanos,
        (ike, parameters, replaces): (IkeSpi, &ChildSaParameters, Option<Spi>),
        sas: usize,
    ) -> Option<StateChange> {
        let inbound_spi = parameters.inbound_spi;
        if cx.replica.state().child(inbound_spi).is_some() {
            return None;
        }
        let life = cx.config.volume_lifetime(&parameters.connection);
        let predecessor = replaces.or_else(|| locally_rekeyed_child(cx, engine, ike, parameters));
        let policy = cx.config.takeover_policy(&parameters.connection);
        // A client that has accepted a rekey accepts the next one, unless it has since moved behind
        // a NAT. A horizon cannot be lowered at that move, so it must be exact beforehand.
        let accepts_rekeys = match replaces.and_then(|old| cx.replica.state().child(old)) {
            Some(old) => {
                old.horizon_kind == HorizonKind::Ordinary
                    && parameters.encapsulation == holdfast_ipsec::Encapsulation::Esp
            }
            None => replaces.is_none() && predecessor.is_some(),
        };
        let horizon_kind = match engine.may_be_client(holdfast_ike::IkeSpi(ike.0), inbound_spi) {
            _ if cx.level() < level::HORIZON_KINDS => HorizonKind::Ordinary,
            false if may_lie_far(HorizonKind::Far, policy) => HorizonKind::Far,
            false => HorizonKind::Ordinary,
            true if accepts_rekeys && !engine.may_move_behind_nat(inbound_spi) => {
                HorizonKind::Ordinary
            }
            true => HorizonKind::Exact,
        };
        let rate_pps = predecessor.and_then(|old| self.grants.busy.rate_pps(now, old));
        let mut step = rate_pps.map_or(0, |rate_pps| {
            // In a steady flow the horizon lies up to two steps ahead, so a failover finds no
            // larger zone here.
            let step = Step { rate_pps, doublings: 0, level: cx.level() };
            step.inbound(self.horizon_ahead_ms(cx) * 3 / 2)
        });
        if horizon_kind == HorizonKind::Far {
            let is_fast = predecessor.is_some_and(|old| self.grants.fast.contains(old));
            // While all SAs are being rekeyed, each counts twice among `sas`.
            let share = self.far_step(cx, sas, is_fast) << u32::from(predecessor.is_some());
            step = step.max(share.min(limits::FAR_HORIZON_PACKETS));
        }
        let first = numbers::begin_horizon(0, horizon_kind, parameters.esn);
        let inbound =
            life.grant(&Usage::NOTHING, first, saturating_u32(step.saturating_sub(first)));
        let outbound =
            life.reserve(small(numbers::OUTBOUND_RESERVE_PACKETS, SMALL_RESERVE_PACKETS));
        Some(StateChange::ReserveNumbers { inbound_spi, horizon_kind, inbound, outbound })
    }
}

/// Returns the Child SA that a new one replaces in a rekey that this side initiated. The change
/// that creates the new SA does not name the old one.
fn locally_rekeyed_child(
    cx: &Context,
    engine: &Ike,
    ike: IkeSpi,
    parameters: &ChildSaParameters,
) -> Option<Spi> {
    let state = cx.replica.state();
    state.children_of(ike).find(|spi| {
        engine.is_closing_child(*spi)
            && state.child(*spi).is_some_and(|old| old.parameters.selectors == parameters.selectors)
    })
}
