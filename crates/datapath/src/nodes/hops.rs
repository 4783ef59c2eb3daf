//! The Ethernet headers to the targets that flows have, ready to be put in front.

use crate::control::tables::{Keeps, Tables, Way};
use crate::nodes::inner::Inner;
use crate::state::flows::{FlowTable, TARGETS_MAX, TargetNumber};
use holdfast_packet::ethernet::{self, HEADER_LEN};

/// By the flow table's numbers of the targets. Only what most packets need: targets that take their
/// packets as they are, keep all their flows, and whose MAC address is known.
#[derive(Debug)]
pub(crate) struct Hops {
    generation: u64,
    version: u64,
    headers: Vec<Option<[u8; HEADER_LEN]>>,
}

impl Hops {
    /// Room for all targets is there from the beginning.
    pub(crate) fn new() -> Self {
        let headers = Vec::with_capacity(TARGETS_MAX);
        Self { generation: u64::MAX, version: u64::MAX, headers }
    }

    /// Makes them right for these flows and tables, if they are not: before a burst, and after a connection got another
    /// target.
    #[inline]
    pub(crate) fn refresh<K: Inner>(&mut self, flows: &FlowTable<K>, tables: &Tables) {
        if self.generation != tables.generation || self.version != flows.version() {
            self.renew(flows, tables);
        }
    }

    /// The header to a target, when there is nothing else to do for its packets.
    #[inline]
    pub(crate) fn get(&self, number: TargetNumber) -> Option<&[u8; HEADER_LEN]> {
        self.headers.get(number.index())?.as_ref()
    }

    #[cold]
    fn renew<K: Inner>(&mut self, flows: &FlowTable<K>, tables: &Tables) {
        let header = |id: &u64| {
            let target = tables.targets.by_id.get(id)?;
            if !matches!(target.way, Way::Clear) || target.keeps != Keeps::All {
                return None;
            }
            let header = ethernet::Repr {
                destination: target.mac?,
                source: tables.inside_mac,
                ether_type: K::ETHER_TYPE,
            };
            Some(header.bytes())
        };
        self.headers.clear();
        self.headers.extend(flows.targets().iter().map(header));
        (self.generation, self.version) = (tables.generation, flows.version());
    }
}
