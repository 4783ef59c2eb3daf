//! The flows of NAT delivery, as their mappings record them.
//!
//! Unlike a flow table entry, a mapping is replicated and saved for a restart, and its connection
//! cannot continue without it. The mappings therefore name every connection of a target.

use crate::control::tables::Tables;
use crate::nat::block::NatBlock;
use crate::nat::mapping::{Key, Protocol, Purpose};
use crate::nat::table::NatTable;
use holdfast_packet::{Flow, Nanos};
use std::net::Ipv4Addr;

/// An open TCP or UDP flow to a target with NAT delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveredFlow {
    /// The flow, in the direction from the peer or direct client to the service.
    pub flow: Flow,
    /// The target's address.
    pub target: Ipv4Addr,
    /// Whether the flow comes from a direct client.
    pub is_direct: bool,
    /// The time for which the controller has found the flow idle, in whole seconds.
    pub idle_ms: u64,
}

impl NatTable {
    /// Returns the open flows to targets that use the ports of a block.
    ///
    /// The previous owner may not have replicated the end of a handshake, so the short timeouts do
    /// not apply to a mapping that has been idle since the time `inherited`.
    pub fn delivered(
        &self,
        block: NatBlock,
        now: Nanos,
        inherited: Nanos,
    ) -> impl Iterator<Item = DeliveredFlow> {
        let [now_s, inherited_s] = [now, inherited].map(|time| (time.ms() / 1_000) as u32);
        let of_peers = self.mappings(block).filter_map(move |mapped| {
            let state = mapped.state();
            if !state.is_for(Purpose::Target) || mapped.protocol == Protocol::Icmp {
                return None;
            }

            let flow = state.inner().flow_to(mapped.remote(), mapped.protocol.number());
            let delivered = DeliveredFlow {
                flow: Flow::V4(flow.key()),
                target: mapped.target(),
                is_direct: false,
                idle_ms: u64::from(mapped.idle_s(now_s)) * 1_000,
            };
            let is_in_doubt = !mapped.was_active_after(inherited_s) && state.is_open(0);
            (mapped.is_open(now_s) || is_in_doubt).then_some(delivered)
        });
        of_peers.chain(self.delivered_direct(block, now_s))
    }
}

impl Tables {
    /// Returns the backend to which a mapping leads an open TCP connection.
    #[inline(never)]
    pub(crate) fn mapped_backend(&self, flow: &Flow) -> Option<u64> {
        let Flow::V4(key) = flow else { return None };
        let peer = self.nat.peer(self.reply_sa(key.packed())?)?;
        let key = Key::of(peer.holder, key.packed(), Purpose::Target)?;
        let mut addresses = peer.address.into_iter().chain(peer.previous);
        let mapped = addresses.find_map(|address| self.nat.address(address)?.find(&key))?;
        if !mapped.state().is_open(0) {
            return None;
        }

        let address = mapped.target();
        let (id, target) = self.targets.by_id.iter().find(|(_, it)| it.address == address)?;
        self.services.backend_on(flow, *id, target.in_default_service)
    }
}
