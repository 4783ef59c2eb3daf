//! The search for the mappings of a whole burst from their inner endpoints.
//!
//! ```text
//!   key --hash--> index --port--> block --> mapping
//! ```
//!
//! Each level is fetched for all searches before the next one is read, so their cache misses overlap.

use crate::nat::address::{Address, Mapped};
use crate::nat::mapping::{Endpoint, Key, Purpose};
use arrayvec::ArrayVec;
use holdfast_crypto::prefetch_near;
use holdfast_packet::napt::{End, Plain};
use holdfast_packet::{BURST, PackedFlow};
use std::net::{Ipv4Addr, SocketAddrV4};

struct Search<'a> {
    key: Key,
    address: &'a Address,
    hash: u64,
    /// The port that the index suggests.
    found: Option<Mapped<'a>>,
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
        self.0.try_push(Search { key, address, hash, found: None }).ok().map(|()| id)
    }

    /// Finds the ports of all searches. A prefetch holds up the CPU until its page is found, so
    /// prefetches overlap only in a loop that does nothing else.
    #[inline(never)]
    pub(super) fn run(&mut self) {
        self.0.iter().for_each(|search| search.address.prefetch_hints(search.hash));
        for Search { key, address, hash, found } in &mut self.0 {
            *found = address.candidates(*hash).next().and_then(|it| address.port(key.protocol, it));
            if let Some(mapped) = found.filter(|_| key.state.is_for(Purpose::Target)) {
                mapped.prefetch_target();
            }
        }
        self.0.iter().filter_map(|it| it.found).for_each(|it| prefetch_near(it.slot, 1));
    }

    /// Returns the mapping that a search has found. Without one, the slow path has to look further.
    #[inline(always)]
    pub(crate) fn found(&self, SearchId(at): SearchId) -> Option<Found<'a>> {
        let Search { key, found, .. } = self.0.get(usize::from(at))?;
        let mapped = (*found)?;
        mapped.has_key(key).then_some(Found { mapped, remote: key.remote })
    }
}

/// The mapping of a flow from an inner endpoint.
#[derive(Clone, Copy)]
pub(crate) struct Found<'a> {
    mapped: Mapped<'a>,
    remote: Endpoint,
}

impl Found<'_> {
    /// Returns the address from which NAT delivery accepts replies.
    #[inline(always)]
    pub(crate) fn target(self) -> Ipv4Addr {
        self.mapped.target()
    }

    /// Records a packet of the flow, translates its source, and addresses it to `target`.
    #[inline(always)]
    pub(crate) fn redirect(self, packet: &mut Plain<'_>, target: SocketAddrV4) {
        self.mapped.note_request(self.remote, packet.tcp_flags());
        packet.set_both(self.mapped.external(), target);
    }

    /// Records a packet of the flow, and translates its source.
    #[inline(always)]
    pub(crate) fn hide_source(self, packet: &mut Plain<'_>) {
        self.mapped.note_request(self.remote, packet.tcp_flags());
        packet.set(End::Source, self.mapped.external());
    }
}
