//! The ports within peers' blocks that NAT does not use. Skipping single ports spares the other flows
//! of a block in which the machine opens a port.

use crate::nat::block::NAT_BLOCK_PORTS;
use crate::nat::mapping::Protocol;
use std::collections::BTreeMap;

/// The UDP source port that Azure's network keeps for itself.
const AZURE_RESERVED: u16 = 65_330;

/// The skipped ports of one address, as a bit for each protocol and port of a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkippedPorts(pub(super) BTreeMap<u16, [u64; Protocol::ALL.len()]>);

impl SkippedPorts {
    /// Collects the protocols and ports that a machine uses.
    pub fn new(ports: impl IntoIterator<Item = (u8, u16)>) -> Self {
        let ports = ports.into_iter().filter_map(|(it, port)| Some((Protocol::of(it)?, port)));
        let mut skipped = Self(BTreeMap::new());
        for (protocol, port) in ports.chain([(Protocol::Udp, AZURE_RESERVED)]) {
            let offset = port % NAT_BLOCK_PORTS;
            skipped.0.entry(port - offset).or_default()[protocol as usize] |= 1 << offset;
        }
        skipped
    }

    /// Returns the first port of each block that has neither a TCP nor a UDP port left.
    pub fn whole_blocks(&self) -> impl Iterator<Item = u16> {
        self.0.iter().filter(|(_, [tcp, udp, _])| tcp & udp == u64::MAX).map(|(first, _)| *first)
    }

    pub(super) fn in_block(&self, protocol: Protocol, first: u16) -> u64 {
        self.0.get(&first).map_or(0, |it| it[protocol as usize])
    }
}

impl Default for SkippedPorts {
    fn default() -> Self {
        Self::new([])
    }
}
