//! Decides whether a new owner may keep its copy of the direct clients' NAT mappings.
//!
//! These ports pass from client to client, so an outdated mapping could send one client's data to
//! another. A copy is safe only if no port in it has been reused:
//!
//! * An owner lets a port rest for [`DIRECT_REST_S`] after the end of its mapping, so it has reused
//!   no port of a copy that was up to date more recently than that.
//! * An owner may reuse a port at once if it never had the mapping, so the copy must come from the
//!   last owner.
//!
//! The age of a copy is measured on the standby's own clock. Its acknowledgements carry that clock,
//! and the owner returns the reading up to which the standby has acknowledged all changes. A delayed
//! message can therefore only make a copy look older.

use crate::generated::NatMappings;
use holdfast_cluster::{Mutation, mutated};
use holdfast_datapath::{DIRECT_REST_S, DirectHandshake, NatTable};
use holdfast_packet::Nanos;

/// The age from which a copy is discarded. It leaves a fifth of the rest for the drift of the clocks.
const AGE_MAX_MS: u64 = DIRECT_REST_S as u64 * 800;

/// The source of a member's mappings.
#[derive(Debug, Clone, Copy, Default)]
enum Source {
    #[default]
    Unknown,
    /// This process was the owner in this epoch, so its mappings do not age.
    Own { epoch: u64 },
    /// The owner of this epoch has sent all changes that it made before the time `at`.
    Owner { epoch: u64, at: Nanos },
}

impl Source {
    fn is_safe(self, last_epoch: Option<u64>, now: Nanos) -> bool {
        match self {
            Self::Unknown => false,
            Self::Own { epoch } => last_epoch == Some(epoch),
            Self::Owner { epoch, at } => last_epoch == Some(epoch) && now.ms_since(at) < AGE_MAX_MS,
        }
    }
}

/// A member's knowledge about its copy of the direct clients' mappings.
#[derive(Debug, Default)]
pub(super) struct Inheritance {
    source: Source,
    /// The serialized handshakes of the latest switchover. They stay out of the table, because the
    /// owner does not report their end if the switchover is aborted.
    handshakes: (Source, Vec<u8>),
}

impl Inheritance {
    /// Records a batch that was applied to the copy with the ID `copy`.
    pub(super) fn note(&mut self, batch: &mut NatMappings, copy: u64) {
        let Some(at) = batch.current_at.filter(|_| batch.current_copy == copy) else { return };
        self.source = Source::Owner { epoch: batch.epoch, at: Nanos(at) };
        if !batch.handshakes.is_empty() {
            self.handshakes = (self.source, std::mem::take(&mut batch.handshakes));
        }
    }

    /// Returns whether this member would keep its copy if it followed the owner of `epoch` now.
    pub(super) fn is_safe(&self, epoch: u64, now: Nanos) -> bool {
        self.source.is_safe(Some(epoch), now)
    }

    /// Leaves only safe mappings in the table of the owner of `epoch`, which follows `last_epoch`.
    /// Returns the number of open connections that it has discarded.
    pub(super) fn take_over(
        &mut self,
        table: &NatTable,
        last_epoch: Option<u64>,
        epoch: u64,
        now: Nanos,
    ) -> usize {
        let source = std::mem::replace(&mut self.source, Source::Own { epoch });
        let is_kept =
            source.is_safe(last_epoch, now) || mutated(Mutation::OutdatedDirectMappingsKept);
        let discarded = if is_kept { 0 } else { table.discard_direct() };

        let (source, bytes) = std::mem::take(&mut self.handshakes);
        if source.is_safe(last_epoch, now) {
            let all = bytes.chunks(DirectHandshake::LEN).filter_map(DirectHandshake::from_bytes);
            all.for_each(|handshake| table.adopt_handshake(&handshake));
        }
        discarded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_mappings_are_kept_only_if_they_are_recent_and_from_the_last_owner() {
        let at = Nanos::from_secs(100);
        let batch = || NatMappings {
            epoch: 7,
            current_at: Some(at.0),
            current_copy: 1,
            ..NatMappings::default()
        };
        let mut inheritance = Inheritance::default();
        inheritance.note(&mut batch(), 2);
        assert!(!inheritance.source.is_safe(Some(7), at), "the time is that of another process");

        inheritance.note(&mut batch(), 1);
        assert!(inheritance.source.is_safe(Some(7), at.plus_ms(AGE_MAX_MS - 1)));
        assert!(!inheritance.source.is_safe(Some(7), at.plus_ms(AGE_MAX_MS)));
        assert!(!inheritance.source.is_safe(Some(8), at));

        inheritance.take_over(&NatTable::default(), Some(7), 8, at);
        assert!(inheritance.source.is_safe(Some(8), at.plus_secs(3_600)));
        assert!(!inheritance.source.is_safe(Some(9), at));
    }
}
