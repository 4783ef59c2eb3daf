//! Adopts SA records after a takeover, marks SAs as inactive, and rejects changes to stale records.

use crate::effect::{Effect, Refusal};
use crate::records::{Hold, RecordName, RecordOwnership};
use crate::state::State;
use crate::{IkeSpi, Owner, limits};
use holdfast_ipsec::Spi;

impl State {
    /// Reassigns records from `from` to `owner` in one entry. A hold is kept, because a new owner
    /// does not make an inactive SA active.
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
        let (mut carried, mut effects) = (0, Vec::new());
        for name in names {
            let Some(standing) = self.standing(name) else { continue };
            if standing.owner == from {
                let hold = standing.hold.clone();
                self.set_ownership(name, RecordOwnership { owner, hold });
                carried += 1;
            } else if standing.owner != owner {
                effects.push(Effect::Refused(stale(name, from, standing.owner)));
            }
        }
        effects.push(Effect::RecordsAdopted { from, records: carried });
        Ok(effects)
    }

    /// Assigns a record to `owner`, and sets or clears its hold.
    pub(crate) fn hold(
        &mut self,
        owner: Owner,
        record: RecordName,
        under: Owner,
        hold: Option<&Hold>,
    ) -> Result<Vec<Effect>, Refusal> {
        if hold.is_some_and(|hold| hold.reason.len() > limits::HOLD_REASON_BYTES_MAX) {
            return Err(Refusal::TooLarge("the reason stored with an inactive SA"));
        }
        if self.standing(record).is_none() {
            return Err(match record {
                RecordName::Ike(spi) => Refusal::UnknownIkeSa(spi),
                RecordName::Child(spi) => Refusal::UnknownChildSa(spi),
            });
        }
        self.check_record_owner(record, Some(under))?;
        self.set_ownership(record, RecordOwnership { owner, hold: hold.cloned().map(Box::new) });
        Ok(vec![Effect::Held { record, hold: hold.cloned() }])
    }

    /// Rejects a change if the record does not belong to the expected owner `under`. A missing
    /// record passes, and so does `None`, which older releases wrote.
    pub(crate) fn check_record_owner(
        &self,
        record: RecordName,
        under: Option<Owner>,
    ) -> Result<(), Refusal> {
        match (under, self.standing(record)) {
            (Some(named), Some(standing)) if named != standing.owner => {
                Err(stale(record, named, standing.owner))
            }
            _ => Ok(()),
        }
    }
}

fn stale(record: RecordName, named: Owner, stands: Owner) -> Refusal {
    Refusal::StaleRecord { record, named, stands }
}
