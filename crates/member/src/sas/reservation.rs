//! The sequence numbers that a new Child SA starts with.
//!
//! A rekeyed SA gets all of its predecessor's traffic at once, and an idle SA may get any rate at
//! any time. Waiting for a first grant would cost packets, so the entry that creates the SA also
//! reserves numbers for it.
//!
//! Unused outbound numbers only make the sequence jump after a failover, so every SA gets enough
//! for the fastest worker.

use crate::context::Context;
use crate::sas::Sas;

use holdfast_cluster::{FirstHorizon, IkeSpi, StateChange, limits::CHANGES_MAX, numbers, small};
use holdfast_ike::Ike;
use holdfast_ipsec::{ChildSaParameters, Spi};

/// The number of outbound sequence numbers reserved for a new SA in simulations with small limits.
const SMALL_RESERVE_PACKETS: u32 = 8;

impl Sas {
    /// Returns the Child SA that the newly recorded SA `spi` replaces, whichever side has rekeyed.
    pub(crate) fn predecessor(cx: &Context, engine: &Ike, spi: Spi) -> Option<Spi> {
        let state = cx.replica.state();
        let new = state.child(spi)?;
        let old =
            new.replaces.or_else(|| locally_rekeyed_child(cx, engine, new.ike, &new.parameters));
        old.filter(|old| state.child(*old).is_some())
    }
}

/// Inserts a reservation of ESP sequence numbers after each state change that creates a Child SA, as
/// far as the Raft log entry has room.
pub(crate) fn with_reservations(cx: &Context, changes: Vec<StateChange>) -> Vec<StateChange> {
    let mut room = CHANGES_MAX.saturating_sub(changes.len());
    let mut all = Vec::with_capacity(changes.len() + 1);
    for change in changes {
        let reservation = match &change {
            StateChange::PutChildSa { parameters, .. } if room > 0 => reservation(cx, parameters),
            _ => None,
        };
        room -= usize::from(reservation.is_some());
        all.push(change);
        all.extend(reservation);
    }
    all
}

fn reservation(cx: &Context, parameters: &ChildSaParameters) -> Option<StateChange> {
    let inbound_spi = parameters.inbound_spi;
    if cx.replica.state().child(inbound_spi).is_some() {
        return None;
    }

    let life = cx.config.volume_lifetime(&parameters.connection);
    Some(StateChange::ReserveNumbers {
        inbound_spi,
        horizon: FirstHorizon::default(),
        outbound: life.reserve(small(numbers::OUTBOUND_RESERVE_PACKETS, SMALL_RESERVE_PACKETS)),
        volume_lifetime: Some([life.packets, life.bytes]),
    })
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
