//! The revoked members and targets, the retired CAs, and the SAs that a revoked member knew.
//!
//! ```text
//!   Revoke a member --> it is removed --> SetMarkSecret: a new secret, --> Rekeyed ... until no
//!                                         and every IKE SA is exposed      IKE SA is exposed
//! ```
//!
//! A member receives entries until its removal is applied. The owner proposes the new secret only
//! afterwards, so the member knows neither that entry nor a later one.

use crate::effect::{Effect, Refusal};
use crate::wire::{CaHistory, Revocations, Revoked};
use crate::{
    IkeSpi, MemberId, RevocationCommand, SessionStep, State, StateChange, TargetId, limits,
};
use std::collections::BTreeMap;

/// The number of IKE SAs that one log entry marks as exposed.
const NUMBERED_PER_ENTRY: usize = 1_024;

/// Stands for the exposure of an IKE SA that the numbering has not reached.
const UNNUMBERED: u32 = u32::MAX;

impl CaHistory {
    /// Adds the CAs that are new in `files`, and retires those that are older than every CA that
    /// `files` trusts. An abandoned rotation therefore retires nothing.
    fn merge(&mut self, files: &Self) {
        for pin in &files.pins {
            if !self.pins.contains(pin) && self.pins.len() < limits::CLUSTER_CAS_MAX {
                self.pins.push(pin.clone());
            }
        }
        let trusted = files.pins.get(files.retired as usize..).unwrap_or_default();
        let oldest = self.pins.iter().position(|pin| trusted.contains(pin));
        self.retired = self.retired.max(oldest.unwrap_or(0) as u32);
    }
}

impl Revocations {
    /// Returns the latest revocation of the member or the target that `like` names.
    #[must_use]
    pub fn latest(&self, like: &Revoked) -> Option<&Revoked> {
        self.revoked.iter().find(|it| (it.id, &it.target) == (like.id, &like.target))
    }

    /// Returns the latest revocation of a target.
    #[must_use]
    pub fn of_target(&self, target: TargetId) -> Option<&Revoked> {
        self.revoked.iter().find(|it| it.id == target.0 && it.target.is_some())
    }

    /// Returns the revoked members, including one that is still being removed.
    pub fn members(&self) -> impl DoubleEndedIterator<Item = MemberId> {
        self.revoked.iter().filter(|it| it.target.is_none()).map(|it| MemberId(it.id))
    }

    /// Returns the digests of the public keys of the retired CAs, oldest first.
    #[must_use]
    pub fn retired_cas(&self) -> &[Vec<u8>] {
        self.cas.as_ref().and_then(|it| it.pins.get(..it.retired as usize)).unwrap_or_default()
    }

    /// Returns the history that would result from recording `files`, if that is a change. A cluster
    /// that has had only one CA records nothing.
    #[must_use]
    pub fn cas_after(&self, files: &CaHistory) -> Option<CaHistory> {
        let mut merged = self.cas.clone().unwrap_or_default();
        merged.merge(files);
        (merged.pins.len() > 1 && Some(&merged) != self.cas.as_ref()).then_some(merged)
    }

    /// Forgets the revocation of the survivor of a forced quorum, which can no longer be removed.
    pub(crate) fn pardon(&mut self, survivor: MemberId) {
        self.revoked.retain(|it| it.target.is_some() || it.id != survivor.0);
    }

    /// Returns an unused exposure, above those that a renewal gives out at once.
    fn next_exposure(&mut self) -> u32 {
        self.last_exposure = self.last_exposure.max(limits::IKE_SAS_MAX as u32).saturating_add(1);
        self.last_exposure
    }

    fn insert(&mut self, mut new: Revoked) {
        if let Some(old) = self.latest(&new).cloned() {
            // A target's GUE key depends on the time, so the time must change even if a clock is wrong.
            new.unix_ms = new.unix_ms.max(old.unix_ms.saturating_add(1));
            self.revoked.retain(|it| *it != old);
            new.keys.extend(old.keys);
        }
        new.keys.dedup();
        new.keys.truncate(limits::REVOKED_KEYS_MAX);
        self.revoked.push(new);
    }
}

impl State {
    /// Returns the revoked members and targets, and the retired CAs.
    #[must_use]
    pub const fn revocations(&self) -> &Revocations {
        &self.membership.revocations
    }

    /// Returns whether a revoked member knows [`Self::mark_secret`], and would not learn a new one.
    #[must_use]
    pub fn is_renewal_due(&self) -> bool {
        let revocations = self.revocations();
        revocations.is_secret_exposed
            && revocations.members().all(|member| self.membership.is_retired(member))
    }

    /// Returns the number of IKE SAs that have an [exposure](crate::IkeRecord::exposure), or are
    /// about to get one.
    #[must_use]
    pub fn exposed_ike_sas(&self) -> usize {
        if self.revocations().unnumbered_from.is_some() {
            self.ike_sas.len().max(1)
        } else {
            self.exposed
        }
    }

    pub(crate) fn change_revocations(
        &mut self,
        index: u64,
        command: &RevocationCommand,
    ) -> Result<Vec<Effect>, Refusal> {
        let revocations = &mut self.membership.revocations;
        match command {
            RevocationCommand::Revoke(revocation) => return self.revoke(index, revocation),
            RevocationCommand::Cas(files) => {
                if let Some(cas) = revocations.cas_after(files) {
                    (revocations.cas, revocations.version) = (Some(cas), index);
                    let retired = revocations.retired_cas().to_vec();
                    revocations.restricted_ca.take_if(|ca| retired.contains(&ca.pin));
                }
            }
            RevocationCommand::Accept(accept) => self.membership.accept_key(index, accept)?,
            RevocationCommand::Rekeyed(done) if done.renewal == revocations.renewal => {
                done.ike_sas.iter().for_each(|spi| self.set_exposure(IkeSpi(*spi), 0));
                self.number_some();
            }
            RevocationCommand::Rekeyed(_) => {}
        }
        Ok(Vec::new())
    }

    fn revoke(&mut self, index: u64, revocation: &Revoked) -> Result<Vec<Effect>, Refusal> {
        let membership = &mut self.membership;
        let is_new = membership.revocations.latest(revocation).is_none();
        if is_new && membership.revocations.revoked.len() >= limits::REVOKED_MAX {
            return Err(Refusal::TooLarge("the list of revocations"));
        }
        // A token may be on the stolen disk, or have been made with a key from it.
        let effect = if let Some(name) = &revocation.target {
            membership.invitations.withdraw_target(name);
            if let Some(ca) = &mut membership.revocations.restricted_ca {
                ca.keys.retain(|key| !key.is_target || key.id != revocation.id);
            }
            Effect::TargetRevoked(TargetId(revocation.id))
        } else {
            membership.expel(index, MemberId(revocation.id))?;
            membership.invitations.withdraw_all();
            // The member has seen API tokens in use, and could create its own.
            membership.api.tokens.clear();
            // A repetition may follow the replacement of the CA, whose new key the member never had.
            if let Some(ca) = revocation.restricted_ca.as_ref().filter(|_| is_new) {
                membership.restrict_ca(ca);
            }
            membership.revocations.is_secret_exposed = true;
            Effect::MembersChanged
        };
        membership.revocations.insert(Revoked { restricted_ca: None, ..revocation.clone() });
        membership.revocations.version = index;
        Ok(vec![effect])
    }

    /// Notes that the exposed secret is replaced, and numbers the IKE SAs that must be rekeyed.
    pub(crate) fn begin_renewal(&mut self) {
        let renewal = self.applied();

        let is_paced = self.membership.rules().numbers_exposed_sas_in_batches()
            && self.ike_sas.len() > NUMBERED_PER_ENTRY;
        let revocations = &mut self.membership.revocations;
        (revocations.is_secret_exposed, revocations.renewal) = (false, renewal);
        if self.exposed == 0 {
            (revocations.closed, revocations.closed_total) = (Vec::new(), 0);
            revocations.last_exposure = 0;
        }
        revocations.unnumbered_from = is_paced.then_some(0);
        if is_paced {
            return self.number_some();
        }
        let mut numbers = 1..u32::MAX;
        self.ike_sas.update_all(|ike| ike.exposure = numbers.next().unwrap_or(u32::MAX));
        self.exposed = self.ike_sas.len();
    }

    /// Numbers the next batch of exposed IKE SAs. An SA that is newer than the renewal may be among
    /// them, which only costs a rekey.
    fn number_some(&mut self) {
        let Some(first) = self.revocations().unnumbered_from else { return };
        let mut rest = self.ike_sas.after(first.checked_sub(1).map(IkeSpi));
        let batch = rest.by_ref().take(NUMBERED_PER_ENTRY).filter(|(_, it)| it.exposure == 0);
        let batch: Vec<IkeSpi> = batch.map(|(spi, _)| spi).collect();
        self.membership.revocations.unnumbered_from = rest.map(|(spi, _)| spi.0).next();
        self.exposed = self.exposed.saturating_add(batch.len());
        for spi in batch {
            let exposure = self.membership.revocations.next_exposure();
            self.ike_sas.update(spi, |ike| ike.exposure = exposure);
        }
    }

    /// Returns the exposures of the IKE SAs whose sessions change. They must be read before the
    /// changes are applied, which may delete the records.
    pub(crate) fn exposures_in(&self, changes: &[StateChange]) -> BTreeMap<u64, u32> {
        let is_ahead = |spi| self.revocations().unnumbered_from.is_some_and(|first| first <= spi);
        let exposure = |change: &StateChange| match change {
            StateChange::Session(it) => match self.ike_sa(IkeSpi(it.ike))?.exposure {
                0 if is_ahead(it.ike) => Some((it.ike, UNNUMBERED)),
                exposure => Some((it.ike, exposure)),
            },
            _ => None,
        };
        let changes = changes.iter().take_while(|_| self.exposed_ike_sas() > 0);
        changes.filter_map(exposure).filter(|(_, exposure)| *exposure != 0).collect()
    }

    /// Passes an exposure on at a rekey, and lists an exposed session that ends. A rekey alone does
    /// not end the exposure, because its private value may have been in the old record.
    pub(crate) fn follow_exposure(
        &mut self,
        change: &StateChange,
        exposures: &mut BTreeMap<u64, u32>,
    ) {
        let StateChange::Session(change) = change else { return };
        let Some(&exposure) = exposures.get(&change.ike) else { return };
        match &change.step {
            Some(SessionStep::Rekeyed(new)) => {
                // The numbering may already have passed the new SPI.
                let exposure = match exposure {
                    UNNUMBERED => self.membership.revocations.next_exposure(),
                    known => known,
                };
                exposures.insert(*new, exposure);
                self.set_exposure(IkeSpi(change.ike), 0);
                self.set_exposure(IkeSpi(*new), exposure);
            }
            Some(SessionStep::Ended(reason)) => {
                let Some(peer) = self.sessions.peer_of(IkeSpi(change.ike)) else { return };
                let Revocations { closed, closed_total, .. } = &mut self.membership.revocations;
                *closed_total = closed_total.saturating_add(1);
                if closed.len() < limits::LISTED_CLOSED_MAX {
                    let (identity, outer, connection) =
                        (&peer.identity, &peer.outer, &peer.connection);
                    closed.push(format!(
                        "{identity:.128} at {outer}, connection {connection}: {reason}"
                    ));
                }
            }
            Some(SessionStep::Peer(_)) | None => {}
        }
    }

    fn set_exposure(&mut self, spi: IkeSpi, exposure: u32) {
        if let Some(mut record) = self.ike_sa(spi).cloned() {
            record.exposure = exposure;
            self.set_ike(spi, Some(record));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concluded_ca_rotation_retires_the_older_cas_for_good_and_an_abandoned_one_retires_none() {
        let mut history = CaHistory::default();
        let mut retired_after = |pins: &[u8], retired| {
            history.merge(&CaHistory { pins: pins.iter().map(|it| vec![*it]).collect(), retired });
            history.pins[..history.retired as usize].concat()
        };
        assert!(retired_after(&[1, 2], 0).is_empty());
        assert!(retired_after(&[1], 0).is_empty());
        assert_eq!(retired_after(&[1, 2], 1), [1]);
        assert_eq!(retired_after(&[1], 0), [1]);
        // The files keep only the first of the earlier CAs.
        assert_eq!(retired_after(&[1, 3], 1), [1, 2]);
    }
}
