//! A cache of prebuilt Ethernet headers for the targets in the flow table.

use crate::control::tables::{Keeps, Tables, TargetDelivery};
use crate::nodes::inner::Inner;
use crate::state::flows::{FlowTable, TARGETS_MAX, TargetNumber};
use holdfast_packet::ethernet::{self, HEADER_LEN};

/// A cache of the Ethernet header for each target, by the target's index in the flow table. Only
/// fast-path targets have one: those that need neither GUE nor port translation, have a known MAC
/// address, and are not losing existing flows to other targets.
#[derive(Debug)]
pub(crate) struct TargetHeaders {
    generation: u64,
    /// The version of the worker's shared lookup tables in which the targets (backends) of this
    /// Ethernet header cache last changed.
    targets_generation: u64,
    version: u64,
    headers: Vec<Option<[u8; HEADER_LEN]>>,
}

impl TargetHeaders {
    /// Creates an empty cache of per-target Ethernet headers with capacity for the maximum number
    /// of targets.
    pub(crate) fn new() -> Self {
        let headers = Vec::with_capacity(TARGETS_MAX);
        Self { generation: u64::MAX, targets_generation: u64::MAX, version: u64::MAX, headers }
    }

    /// Rebuilds the cache of per-target Ethernet headers if the flow table's targets or the shared
    /// tables have changed. Call this before a burst and after a connection gets a new target.
    #[inline]
    pub(crate) fn refresh<K: Inner>(&mut self, flows: &FlowTable<K>, tables: &Tables) {
        if self.generation != tables.generation || self.version != flows.version() {
            self.renew(flows, tables);
        }
    }

    /// Returns the Ethernet header for a target, if its packets need no other processing.
    #[inline]
    pub(crate) fn get(&self, number: TargetNumber) -> Option<&[u8; HEADER_LEN]> {
        self.headers.get(number.index())?.as_ref()
    }

    #[cold]
    fn renew<K: Inner>(&mut self, flows: &FlowTable<K>, tables: &Tables) {
        let header = |id: &u64| {
            let backend = tables.backend(*id).filter(|backend| backend.target_port.is_none())?;
            let target = backend.target;
            if !matches!(target.delivery, TargetDelivery::Clear) || backend.keeps() != Keeps::All {
                return None;
            }
            let header = ethernet::Repr {
                destination: target.mac?,
                source: tables.inside_mac,
                ether_type: K::ETHER_TYPE,
            };
            Some(header.bytes())
        };
        // Every change of an SA publishes tables, and there may be thousands of backends, so the
        // headers that are still valid are kept.
        let changed = tables.targets_generation.unwrap_or(tables.generation);
        let added = flows.targets().len().checked_sub(self.headers.len()).map(|it| it as u64);
        let only_added = added == Some(flows.version().wrapping_sub(self.version));
        if std::mem::replace(&mut self.targets_generation, changed) != changed || !only_added {
            self.headers.clear();
        }
        self.headers.extend(flows.targets().iter().skip(self.headers.len()).map(header));
        (self.generation, self.version) = (tables.generation, flows.version());
    }
}
