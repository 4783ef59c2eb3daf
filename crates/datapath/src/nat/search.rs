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

struct Search<'a> {
    key: Key,
    address: &'a Address,
    hash: u64,
    /// The port that the index suggests, if it belongs to the key's holder.
    candidate: Option<Candidate<'a>>,
}

impl Search<'_> {
    #[inline(never)]
    fn note_request(&self, port: u16, flags: u8) {
        let mapped = self.address.port(self.key.protocol, port);
        mapped.into_iter().for_each(|it| it.note_request(self.key.remote, flags));
    }
}

/// A port with the mappings of its block. It is smaller than a `Mapped`, and so stays in registers.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    port: u16,
    ports: &'a Ports,
}

impl Candidate<'_> {
    #[inline(always)]
    const fn offset(self) -> usize {
        self.port as usize % PORTS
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
        self.0.try_push(Search { key, address, hash, candidate: None }).ok().map(|()| id)
    }

    /// Finds the ports of all searches. A prefetch holds up the CPU until its page is found, so
    /// prefetches overlap only in a loop that does nothing else.
    #[inline(never)]
    pub(super) fn run(&mut self) {
        self.0.iter().for_each(|search| search.address.index.prefetch(search.hash));
        for Search { key, address, hash, candidate } in &mut self.0 {
            if let Some(port) = address.index.candidates(*hash).next()
                && let Some(mapped) = address.port(key.protocol, port)
                && mapped.holder == key.holder
            {
                *candidate = Some(Candidate { port, ports: mapped.ports() });
            }
        }
        for Search { key, candidate, .. } in &self.0 {
            let Some(candidate) = candidate else { continue };
            prefetch_near(&candidate.ports.slots[candidate.offset()], 1);
            if key.state.is_for(Purpose::Target) {
                prefetch_near(&candidate.ports.targets[candidate.offset()], 1);
            }
        }
    }

    /// Returns the mapping that a search has found. Without one, the slow path has to look further.
    #[inline(always)]
    pub(crate) fn found(&self, SearchId(at): SearchId) -> Option<Found<'_>> {
        let search = self.0.get(usize::from(at))?;
        let candidate = search.candidate?;

        let slot = &candidate.ports.slots[candidate.offset()];
        let (state, remote) = (slot.state(), slot.remote());
        let noted = if remote == search.key.remote { state } else { State::FREE };

        search.key.matches(state, remote).then_some(Found { search, candidate, noted })
    }
}

/// The mapping of a flow from an inner endpoint.
#[derive(Clone, Copy)]
pub(crate) struct Found<'a> {
    search: &'a Search<'a>,
    candidate: Candidate<'a>,
    /// The state that the mapping has recorded for this flow, or [`State::FREE`] if its first remote
    /// endpoint is another one. Only a SYN clears flags, so this serves for all other packets of a run.
    noted: State,
}

impl Found<'_> {
    /// Returns the address from which NAT delivery accepts replies.
    #[inline(always)]
    pub(crate) fn target(self) -> Ipv4Addr {
        self.candidate.ports.target(self.candidate.offset())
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
        let (Self { search, candidate, noted }, flags) = (self, packet.tcp_flags());
        let from = Endpoint::new(search.address.address, candidate.port);
        packet.set_flow(from.flow_to(to, packet.flow().protocol()));
        if noted.after_request(flags) != noted {
            search.note_request(candidate.port, flags);
        }
    }
}
