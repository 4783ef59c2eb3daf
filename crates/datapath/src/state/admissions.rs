//! A cache of the verdicts on direct clients' flows, so that the cost of a packet does not depend on
//! the number of services, prefixes and connections. New lookup tables invalidate every verdict.

use crate::control::direct::Admitted;
use crate::control::tables::Tables;
use crate::state::key::Key;
use holdfast_ipsec::DropReason;

/// The largest number of entries. They take 512 KiB for IPv4.
const ENTRIES_MAX: usize = 1 << 14;

#[derive(Debug, Clone, Copy)]
#[repr(align(32))]
struct Entry<W> {
    flow: W,
    version: u32,
    verdict: Result<Admitted, DropReason>,
}

/// A direct-mapped cache of [`Tables::admit_direct`] for one IP version.
#[derive(Debug)]
pub(crate) struct Admissions<K: Key>(Box<[Entry<K::Words>]>);

impl<K: Key> Admissions<K> {
    /// Creates an empty cache for a worker with room for `flows` flows.
    pub(crate) fn new(flows: usize) -> Self {
        let empty = Entry { flow: K::NO_WORDS, version: 0, verdict: Err(DropReason::DirectClosed) };
        Self(vec![empty; flows.next_power_of_two().min(ENTRIES_MAX)].into())
    }

    /// Returns the verdict on `flow`, whose hash in the flow table is `hash`.
    #[inline(always)]
    pub(crate) fn admit(
        &mut self,
        tables: &Tables,
        flow: &K,
        hash: u64,
    ) -> Result<Admitted, DropReason> {
        let version = tables.versions.of_everything();
        let at = hash as usize & (self.0.len() - 1);
        let entry = self.0.get_mut(at).ok_or(DropReason::DirectClosed)?;
        if entry.flow != flow.words() || entry.version != version {
            std::hint::cold_path();
            let verdict = tables.admit_direct(&flow.into_flow());
            *entry = Entry { flow: flow.words(), version, verdict };
        }
        entry.verdict
    }
}
