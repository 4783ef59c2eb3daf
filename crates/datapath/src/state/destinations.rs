//! A cache of what happens to decrypted packets for each destination address, so that the cost of a
//! packet does not depend on the number of services, routes, neighbours and connections.

use crate::control::tables::Tables;
use crate::nodes::inner::Inner;
use crate::state::key::Key;
use holdfast_packet::{Flow, MacAddr};
use std::net::IpAddr;

/// The largest number of entries. They take 256 KiB for IPv4.
const ENTRIES_MAX: usize = 1 << 14;
/// The hash multiplier. It needs no secret, because a peer can cause a miss with any new address.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Whether the source NAT of a peer applies to its packets for one destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceNat {
    Never,
    Always,
    /// The destination lies behind a tunnel; see [`Tables::is_nat_exempt`].
    UnlessExempt,
}

/// The treatment of all flows to one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination {
    Service,
    /// The address lies behind a tunnel, and some connection forwards to peers.
    Peer,
    /// The packets go to this neighbour on the inside network.
    Hop(MacAddr, SourceNat),
    /// The treatment depends on more than the address, or the packets are dropped.
    Other,
}

impl Tables {
    #[inline(never)]
    fn destination_of(&self, flow: &Flow) -> Destination {
        let (_, to) = flow.addresses();
        if self.serves(to) {
            return Destination::Service;
        }
        if self.is_peer_address(to) {
            return Destination::Peer;
        }
        if self.may_close_ports(to) || matches!(to, IpAddr::V4(to) if self.nat.has_address(to)) {
            return Destination::Other;
        }
        let Ok((hop, Some(mac))) = self.route_of(flow, to) else { return Destination::Other };
        let source_nat = if to.is_ipv6() || self.member.is_host(hop) {
            SourceNat::Never
        } else if self.is_behind_tunnel(to) {
            SourceNat::UnlessExempt
        } else {
            SourceNat::Always
        };
        Destination::Hop(mac, source_nat)
    }
}

#[derive(Debug, Clone, Copy)]
#[repr(align(16))]
struct Entry<A> {
    address: A,
    version: u32,
    destination: Destination,
}

const _: () = assert!(size_of::<Entry<u32>>() == 16);

/// A direct-mapped cache of the destinations of one IP version.
#[derive(Debug)]
pub(crate) struct Destinations<K: Key>(Box<[Entry<K::Bits>]>);

impl<K: Key> Destinations<K> {
    /// Creates an empty cache for a worker with room for `flows` flows.
    pub(crate) fn new(flows: usize) -> Self {
        let empty =
            Entry { address: K::Bits::default(), version: 0, destination: Destination::Other };
        Self(vec![empty; flows.next_power_of_two().min(ENTRIES_MAX)].into())
    }

    #[inline(always)]
    pub(crate) fn look_up(&mut self, tables: &Tables, flow: &K) -> Destination
    where
        K: Inner,
    {
        let (address, version) = (flow.addresses().1, tables.versions.of_destinations());
        let folded = (address.into() >> 64) as u64 ^ address.into() as u64;
        let hash = folded.wrapping_mul(MULTIPLIER) >> (u64::BITS - ENTRIES_MAX.ilog2());
        let at = hash as usize & (self.0.len() - 1);
        let Some(entry) = self.0.get_mut(at) else { return Destination::Other };
        if (entry.address, entry.version) != (address, version) {
            std::hint::cold_path();
            let destination = tables.destination_of(&flow.into_flow());
            *entry = Entry { address, version, destination };
        }
        entry.destination
    }
}
