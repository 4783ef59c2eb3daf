//! Decides whether a new owner may keep its copy of the direct clients' NAT mappings.
//!
//! These ports pass from client to client, so an outdated mapping could send one client's data to
//! another. A copy is safe only if no port in it has been reused:
//!
//! * An owner lets a port rest for [`DIRECT_REST_S`] after the end of its mapping, and frees ports only
//!   while it has the lease. So it has reused no port of a copy that was up to date less than that
//!   time before the lease ended.
//! * An owner may reuse a port at once if it never had the mapping, so the copy must come from the
//!   last owner.
//!
//! Both times are readings of the last owner's clock, which also timed the rests. The owner's batches
//! state up to when the standby has acknowledged all changes, and the members that elect the successor
//! state when the lease ended ([`Replica::lease_end`](holdfast_replica::Replica::lease_end)). The
//! successor's own clock plays no part, so its machine may have been paused or rolled back. A lost or
//! delayed batch can only make the copy look older. If the voters cannot tell, the copy is discarded.
//!
//! Like invariant 1, this does not cover a paused *owner* that resumes and still trusts its lease.

use crate::generated::NatMappings;
use holdfast_cluster::{Mutation, mutated};
use holdfast_datapath::{DIRECT_REST_S, DirectHandshake, NatTable};
use holdfast_packet::Nanos;

/// The age at the end of the lease from which a copy is discarded. It leaves a fifth of the rest for
/// a heartbeat that reached a restarted voter late.
const AGE_MAX_MS: u64 = DIRECT_REST_S as u64 * 800;

/// The owner that this member follows.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastOwner {
    pub(super) epoch: u64,
    /// The time on its own clock after which it has had no lease, if that is known.
    pub(super) lease_end: Option<Nanos>,
}

/// The source of a member's mappings.
#[derive(Debug, Clone, Copy, Default)]
enum Source {
    #[default]
    Unknown,
    /// This process was the owner in this epoch, so its mappings do not age.
    Own { epoch: u64 },
    /// The owner of this epoch has sent all changes that it made before its clock read `at`.
    Owner { epoch: u64, at: Nanos },
}

impl Source {
    fn is_safe(self, last: LastOwner) -> bool {
        match self {
            Self::Unknown => false,
            Self::Own { epoch } => last.epoch == epoch,
            Self::Owner { epoch, at } => {
                last.epoch == epoch
                    && last.lease_end.is_some_and(|end| end.ms_since(at) < AGE_MAX_MS)
            }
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

    /// Returns whether this member would keep its copy if it followed `last`.
    pub(super) fn is_safe(&self, last: LastOwner) -> bool {
        self.source.is_safe(last)
    }

    /// Leaves only safe mappings in the table of the owner of `epoch`, which follows `last`.
    /// Returns the number of open connections that it has discarded.
    pub(super) fn take_over(
        &mut self,
        table: &NatTable,
        last: Option<LastOwner>,
        epoch: u64,
    ) -> usize {
        let is_safe = |source: Source| last.is_some_and(|last| source.is_safe(last));
        let source = std::mem::replace(&mut self.source, Source::Own { epoch });
        let is_kept = is_safe(source) || mutated(Mutation::OutdatedDirectMappingsKept);
        let discarded = if is_kept { 0 } else { table.discard_direct() };

        let (source, bytes) = std::mem::take(&mut self.handshakes);
        if is_safe(source) {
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
        let last = |epoch, age_ms| LastOwner { epoch, lease_end: Some(at.plus_ms(age_ms)) };
        let mut inheritance = Inheritance::default();
        inheritance.note(&mut batch(), 2);
        assert!(!inheritance.is_safe(last(7, 0)), "the time is that of another copy");

        inheritance.note(&mut batch(), 1);
        assert!(inheritance.is_safe(last(7, AGE_MAX_MS - 1)));
        assert!(!inheritance.is_safe(last(7, AGE_MAX_MS)));
        assert!(!inheritance.is_safe(last(8, 0)));
        assert!(!inheritance.is_safe(LastOwner { epoch: 7, lease_end: None }));

        inheritance.take_over(&NatTable::default(), Some(last(7, 0)), 8);
        assert!(inheritance.is_safe(last(8, 3_600_000)));
        assert!(inheritance.is_safe(LastOwner { epoch: 8, lease_end: None }));
        assert!(!inheritance.is_safe(last(9, 0)));
    }
}
