//! The sequence numbers that a new Child SA starts with.
//!
//! A rekeyed SA gets all of its predecessor's traffic at once, and an idle SA may get any rate at
//! any time. Waiting for a first grant would cost packets, so the entry that creates the SA also
//! reserves numbers for it.
//!
//! Unused outbound numbers only make the sequence jump after a failover, so every SA gets enough
//! for the fastest worker. Unused inbound numbers become the ambiguous zone, so an SA only gets
//! those that its predecessor's rate justifies.

use crate::context::Context;
use crate::sas::Sas;
use crate::sas::steps::{Step, horizon_packets};
use crate::sas::volume::Usage;
use holdfast_cluster::{IkeSpi, StateChange, level, limits::CHANGES_MAX, numbers, small};
use holdfast_ike::Ike;
use holdfast_ipsec::{ChildSaParameters, Spi};
use holdfast_packet::Nanos;

/// The number of outbound sequence numbers reserved for a new SA in simulations with small limits.
const SMALL_RESERVE_PACKETS: u32 = 8;

impl Sas {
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
        for change in changes {
            let reservation = match &change {
                StateChange::PutChildSa { ike, parameters, replaces, .. } if room > 0 => {
                    self.reservation(cx, engine, now, *ike, parameters, *replaces)
                }
                _ => None,
            };
            room -= usize::from(reservation.is_some());
            all.push(change);
            all.extend(reservation);
        }
        all
    }

    fn reservation(
        &self,
        cx: &Context,
        engine: &Ike,
        now: Nanos,
        ike: IkeSpi,
        parameters: &ChildSaParameters,
        replaces: Option<Spi>,
    ) -> Option<StateChange> {
        let inbound_spi = parameters.inbound_spi;
        if cx.replica.state().child(inbound_spi).is_some() {
            return None;
        }
        let life = cx.config.volume_lifetime(&parameters.connection);
        let predecessor = replaces.or_else(|| locally_rekeyed_child(cx, engine, ike, parameters));
        let rate_pps = predecessor.and_then(|old| self.grants.busy.rate_pps(now, old));
        let inbound = rate_pps.map_or(0, |rate_pps| {
            // In a steady flow the horizon lies up to two steps ahead, so a failover finds no
            // larger zone here.
            let step = Step { rate_pps, doublings: 0, level: cx.level() };
            let step = step.inbound(self.horizon_ahead_ms(cx) * 3 / 2);
            let horizon = numbers::begin_horizon(0, parameters.esn);
            life.grant(
                &Usage::NOTHING,
                horizon,
                horizon_packets(step.saturating_sub(horizon), 0, 0),
            )
        });
        let outbound =
            life.reserve(small(numbers::OUTBOUND_RESERVE_PACKETS, SMALL_RESERVE_PACKETS));
        Some(StateChange::ReserveNumbers { inbound_spi, inbound, outbound })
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
