//! The search for the mappings of a whole burst from their inner endpoints.
//!
//! ```text
//!   key --hash--> index --port--> block --> mapping
//! ```
//!
//! Each level is fetched for all searches before the next one is read, so their cache misses overlap.

use crate::nat::address::Address;
use crate::nat::block::{PORTS, Ports};
use crate::nat::mapping::{Endpoint, Key, Purpose, State};
use arrayvec::ArrayVec;
use holdfast_crypto::prefetch_near;
use holdfast_packet::napt::Plain;
use holdfast_packet::{BURST, PackedFlow};
use std::net::Ipv4Addr;
use std::sync::atomic::Ordering::{Acquire, Relaxed};

struct Search<'a> {
    key: Key,
    address: &'a Address,
    hash: u64,
    /// The port that the index suggests.
    port: u16,
    /// The mappings of that port's block, if the block belongs to the key's holder.
    ports: Option<&'a Ports>,
}

impl Search<'_> {
    #[inline(never)]
    fn note_request(&self, flags: u8) {
        let mapped = self.address.port(self.key.protocol, self.port);
        mapped.into_iter().for_each(|it| it.note_request(self.key.remote, flags));
    }
}

/// The position of a search in its [`Searches`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct SearchId(u8);

/// The searches of one burst.
pub(crate) struct Searches<'a>(ArrayVec<Search<'a>, BURST>);

impl<'a> Searches<'a> {
    #[inline(always)]
    pub(crate) const fn new() -> Self {
        Self(ArrayVec::new_const())
    }

    /// Adds a search for the mapping of `flow` among the ports that `holder` has on `address`.
    #[inline(always)]
    pub(super) fn add(
        &mut self,
        address: &'a Address,
        holder: u64,
        flow: PackedFlow,
        purpose: Purpose,
    ) -> Option<SearchId> {
        let (key, id) = (Key::of(holder, flow, purpose)?, SearchId(self.0.len() as u8));
        let hash = key.hash(address.seed);
        self.0.try_push(Search { key, address, hash, port: 0, ports: None }).ok().map(|()| id)
    }

    /// Finds the ports of all searches. A prefetch holds up the CPU until its page is found, so
    /// prefetches overlap only in a loop that does nothing else.
    #[inline(never)]
    pub(super) fn run(&mut self) {
        self.0.iter().for_each(|search| search.address.prefetch_hints(search.hash));
        for Search { key, address, hash, port, ports } in &mut self.0 {
            *port = address.candidates(*hash).next().unwrap_or(0);
            if let Some(mapped) = address.port(key.protocol, *port)
                && mapped.holder == key.holder
            {
                *ports = Some(mapped.ports());
            }
        }
        for Search { key, port, ports, .. } in &self.0 {
            let (Some(ports), offset) = (ports, usize::from(*port) % PORTS) else { continue };
            prefetch_near(&ports.slots[offset], 1);
            if key.state.is_for(Purpose::Target) {
                prefetch_near(&ports.targets[offset], 1);
            }
        }
    }

    /// Returns the mapping that a search has found. Without one, the slow path has to look further.
    #[inline(always)]
    pub(crate) fn found(&self, SearchId(at): SearchId) -> Option<Found<'_>> {
        let search @ Search { key, port, ports, .. } = self.0.get(usize::from(at))?;
        let ports = (*ports)?;
        let slot = &ports.slots[usize::from(*port) % PORTS];
        let state = State(slot.state.load(Acquire));
        if state.without_flags() != key.state {
            return None;
        }
        if slot.remote.load(Relaxed) == key.remote.0 {
            return Some(Found { search, ports, noted: state });
        }
        (!state.is_for(Purpose::Target)).then_some(Found { search, ports, noted: State::FREE })
    }
}

/// The mapping of a flow from an inner endpoint.
#[derive(Clone, Copy)]
pub(crate) struct Found<'a> {
    search: &'a Search<'a>,
    ports: &'a Ports,
    /// The state that the mapping has recorded for this flow, or [`State::FREE`] if its first remote
    /// endpoint is another one. Only a SYN clears flags, so this serves for all other packets of a run.
    noted: State,
}

impl Found<'_> {
    /// Returns the address from which NAT delivery accepts replies.
    #[inline(always)]
    pub(crate) fn target(self) -> Ipv4Addr {
        self.ports.targets[usize::from(self.search.port) % PORTS].load(Relaxed).into()
    }

    /// Records a packet of the flow, translates its source, and addresses it to `target`. Without a
    /// `port`, the packet keeps its own, which `mapped_ports` may have made differ from the flow's.
    #[inline(always)]
    pub(crate) fn redirect(self, packet: &mut Plain<'_>, target: Ipv4Addr, port: Option<u16>) {
        let port = port.unwrap_or(packet.flow().key().dst_port);
        self.translate(packet, Endpoint::new(target, port));
    }

    /// Records a packet of the flow, and translates its source.
    #[inline(always)]
    pub(crate) fn hide_source(self, packet: &mut Plain<'_>) {
        self.translate(packet, Endpoint::both(packet.flow()).1);
    }

    #[inline(always)]
    fn translate(self, packet: &mut Plain<'_>, to: Endpoint) {
        let (Self { search, noted, .. }, flags) = (self, packet.tcp_flags());
        let from = Endpoint::new(search.address.address, search.port);
        packet.set_flow(from.flow_to(to, packet.flow().protocol()));
        if noted.after_request(flags) != noted {
            search.note_request(flags);
        }
    }
}
