//! Shortens the log entries of liveness checks, which are most of what an idle tunnel writes.
//!
//! IKE exports the whole SA after every step. If little has changed, the entry gets a patch instead,
//! from which every full member rebuilds exactly the same bytes. The entry is committed before the
//! step's datagrams are sent, like any other, so invariant 3 is unaffected.

use holdfast_cluster::{IkeSpi, SessionChange, SessionStep, State, StateChange};
use std::collections::{BTreeMap, BTreeSet};

/// Replaces whole IKE SAs by patches where that is safe, and drops the changes that only repeat the
/// sessions of those SAs. `is_pending` says whether a proposed entry has yet to change an SA's record,
/// which `state` then does not show.
pub(super) fn shorten(
    changes: &mut Vec<StateChange>,
    state: &State,
    is_pending: impl Fn(IkeSpi) -> bool,
) {
    // The base of a patch keeps its keys, so a change of the Child SAs must replace the base.
    let mut counts = BTreeMap::<IkeSpi, usize>::new();
    for spi in changes.iter().filter_map(|change| changed_ike_sa(change, state)) {
        *counts.entry(spi).or_default() += 1;
    }

    let mut patched = BTreeSet::new();
    for change in changes.iter_mut() {
        if let StateChange::PutIkeSa { spi, connection, state: exported, .. } = change
            && counts.get(spi) == Some(&1)
            && !is_pending(*spi)
            && let Some(record) = state.ike_sa(*spi).filter(|it| *it.connection == **connection)
            && let Some(patch) = record.patch_to(exported)
        {
            patched.insert(*spi);
            *change = StateChange::PatchIkeSa { spi: *spi, patch };
        }
    }

    changes.retain(|change| {
        let StateChange::Session(change) = change else { return true };
        !(patched.contains(&IkeSpi(change.ike)) && is_repetition(change, state))
    });
}

/// Returns the IKE SA whose record or Child SAs a change affects, or whose session it ends or moves.
fn changed_ike_sa(change: &StateChange, state: &State) -> Option<IkeSpi> {
    match change {
        StateChange::PutIkeSa { spi, .. }
        | StateChange::PatchIkeSa { spi, .. }
        | StateChange::DeleteIkeSa { spi, .. }
        | StateChange::PutChildSa { ike: spi, .. } => Some(*spi),
        StateChange::ReserveNumbers { inbound_spi, .. }
        | StateChange::RedirectChildSa { inbound_spi, .. }
        | StateChange::DeleteChildSa { inbound_spi, .. } => Some(state.child(*inbound_spi)?.ike),
        StateChange::Session(change) => {
            (!matches!(change.step, Some(SessionStep::Peer(_)))).then_some(IkeSpi(change.ike))
        }
    }
}

/// Returns whether a change of a session would have no effect.
fn is_repetition(change: &SessionChange, state: &State) -> bool {
    let Some(SessionStep::Peer(peer)) = &change.step else { return false };
    // Even an unchanged peer lets the sessions of its site unite their NAT ports.
    let may_unite = peer.site != 0 && state.nat().blocks() > 0;
    !may_unite && state.sessions().peer_of(IkeSpi(change.ike)) == Some(peer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_cluster::{Command, Epoch, Incarnation, MemberId, Owner};

    const SPI: IkeSpi = IkeSpi(7);

    fn put(connection: &str, message_id: u8) -> StateChange {
        let state = [&[5; 400][..], &[message_id]].concat().into();
        StateChange::PutIkeSa {
            spi: SPI,
            connection: connection.to_owned(),
            state,
            login_revision: 0,
        }
    }

    fn has_patch(mut changes: Vec<StateChange>, is_pending: bool) -> bool {
        let owner = Owner { member: MemberId(1), incarnation: Incarnation(1), epoch: Epoch(1) };
        let mut state = State::new();
        state.apply(1, &Command::TakeOwnership { owner });
        state.apply(2, &Command::Ike { owner, changes: vec![put("road", 1)] });

        shorten(&mut changes, &state, |_| is_pending);
        changes.iter().any(|change| matches!(change, StateChange::PatchIkeSa { .. }))
    }

    #[test]
    fn ike_sa_is_patched_only_if_nothing_else_changes_its_record() {
        assert!(has_patch(vec![put("road", 2)], false));

        assert!(!has_patch(vec![put("road", 2)], true));
        assert!(!has_patch(vec![put("road", 2), put("road", 3)], false));
        assert!(!has_patch(vec![put("office", 2)], false));

        let delete = StateChange::DeleteIkeSa { spi: SPI, expected_owner: None };
        assert!(!has_patch(vec![delete, put("road", 2)], false));
    }
}
