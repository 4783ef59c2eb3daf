//! Adopts SA records after a takeover, marks SAs as inactive, and rejects changes to stale records.

use crate::effect::{Effect, Refusal};
use crate::records::{Hold, RecordName, RecordOwnership};
use crate::state::State;
use crate::{IkeSpi, Owner, limits};
use holdfast_ipsec::Spi;

impl State {
    /// Reassigns SA records from the previously active node `from` to `owner` in one log entry. An
    /// SA that is marked as inactive stays marked, because a failover does not make it usable
    /// again.
    ///
    /// Records are handled independently. A record that was deleted or rewritten in the meantime is
    /// skipped. Only a record that belongs to a third owner is rejected.
    pub(crate) fn adopt_records(
        &mut self,
        owner: Owner,
        from: Owner,
        ike_sas: &[IkeSpi],
        children: &[Spi],
    ) -> Result<Vec<Effect>, Refusal> {
        if ike_sas.len().saturating_add(children.len()) > limits::ADOPTED_MAX {
            return Err(Refusal::TooLarge("the list of SA records"));
        }
        let ike = ike_sas.iter().map(|spi| RecordName::Ike(*spi));
        let names = ike.chain(children.iter().map(|spi| RecordName::Child(*spi)));
        let (mut adopted, mut effects) = (0, Vec::new());
        for name in names {
            let Some(ownership) = self.ownership(name) else { continue };
            if ownership.owner == from {
                let hold = ownership.hold.clone();
                self.set_ownership(name, RecordOwnership { owner, hold });
                adopted += 1;
            } else if ownership.owner != owner {
                effects.push(Effect::Refused(stale(name, from, ownership.owner)));
            }
        }
        effects.push(Effect::RecordsAdopted { from, records: adopted });
        Ok(effects)
    }

    /// Assigns an SA record to the active node `owner`, and marks the SA as inactive or as active.
    pub(crate) fn hold(
        &mut self,
        owner: Owner,
        record: RecordName,
        expected_owner: Owner,
        hold: Option<&Hold>,
    ) -> Result<Vec<Effect>, Refusal> {
        if hold.is_some_and(|hold| hold.reason.len() > limits::HOLD_REASON_BYTES_MAX) {
            return Err(Refusal::TooLarge("the reason stored with an inactive SA"));
        }
        if self.ownership(record).is_none() {
            return Err(match record {
                RecordName::Ike(spi) => Refusal::UnknownIkeSa(spi),
                RecordName::Child(spi) => Refusal::UnknownChildSa(spi),
            });
        }
        self.check_record_owner(record, Some(expected_owner))?;
        self.set_ownership(record, RecordOwnership { owner, hold: hold.cloned().map(Box::new) });
        Ok(vec![Effect::Held { record, hold: hold.cloned() }])
    }

    /// Rejects a change to a replicated SA record if the record was not last written by the node
    /// `expected_owner`. A missing record passes, and so does an `expected_owner` of `None`, which
    /// older releases wrote.
    pub(crate) fn check_record_owner(
        &self,
        record: RecordName,
        expected_owner: Option<Owner>,
    ) -> Result<(), Refusal> {
        match (expected_owner, self.ownership(record)) {
            (Some(named), Some(ownership)) if named != ownership.owner => {
                Err(stale(record, named, ownership.owner))
            }
            _ => Ok(()),
        }
    }
}

fn stale(record: RecordName, named: Owner, stands: Owner) -> Refusal {
    Refusal::StaleRecord { record, named, stands }
}
