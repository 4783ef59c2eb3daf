//! A cache of the admitted flows of direct clients, so that the cost of a packet does not depend on
//! the number of services, prefixes and connections. New lookup tables invalidate every entry.
//!
//! Refusals are not stored, so the packets of strangers displace no client.

use crate::control::direct::Admitted;
use crate::control::tables::Tables;
use crate::state::key::Key;
use holdfast_crypto::prefetch_near;
use holdfast_ipsec::DropReason;
use std::net::Ipv4Addr;

/// The size limit of one cache in bytes. It gives room to 49,152 IPv4 or 12,288 IPv6 flows.
const BYTES_MAX: usize = 1 << 20;
/// The number of flows in a set. That many IPv4 flows fill one cache line.
const WAYS: usize = 3;

/// The latest flows with one index that the lookup tables of one version have admitted, newest first.
#[derive(Debug, Clone, Copy)]
#[repr(align(64))]
struct Set<W> {
    flows: [W; WAYS],
    /// The NAT address of each flow's service, or the unspecified address, because an `Option` would
    /// not fit the line.
    nats: [Ipv4Addr; WAYS],
    version: u32,
}

const CACHE_LINE: usize = align_of::<Set<()>>();
const _: () = assert!(size_of::<Set<[u64; 2]>>() == CACHE_LINE);

impl<W: Copy + Eq> Set<W> {
    /// Creates a set with one flow. The flow fills every way, so no key has to stand for an empty way.
    const fn of(flow: W, nat: Ipv4Addr, version: u32) -> Self {
        Self { flows: [flow; WAYS], nats: [nat; WAYS], version }
    }

    #[inline(always)]
    fn find(&self, flow: W, version: u32) -> Option<Admitted> {
        if self.version != version {
            return None;
        }
        let (_, nat) = self.flows.iter().zip(&self.nats).find(|(own, _)| **own == flow)?;
        Some(Admitted { nat: (!nat.is_unspecified()).then_some(*nat) })
    }

    fn insert(&mut self, flow: W, admitted: Admitted, version: u32) {
        let nat = admitted.nat.unwrap_or(Ipv4Addr::UNSPECIFIED);
        if self.version == version {
            let ([first, second, _], [first_nat, second_nat, _]) = (self.flows, self.nats);
            self.flows = [flow, first, second];
            self.nats = [nat, first_nat, second_nat];
        } else {
            *self = Self::of(flow, nat, version);
        }
    }
}

/// A set-associative cache of [`Tables::admit_direct`] for one IP version. A flow's hash in the flow
/// table selects its set.
#[derive(Debug)]
pub(crate) struct Admissions<K: Key>(Box<[Set<K::Words>]>);

impl<K: Key> Admissions<K> {
    /// Creates an empty cache for a worker with room for `flows` flows.
    pub(crate) fn new(flows: usize) -> Self {
        let sets_max: usize = 1 << (BYTES_MAX / size_of::<Set<K::Words>>()).ilog2();
        let outdated = Set::of(K::NO_WORDS, Ipv4Addr::UNSPECIFIED, 0);
        Self(vec![outdated; flows.next_power_of_two().min(sets_max)].into())
    }

    #[inline(always)]
    fn index(&self, hash: u64) -> usize {
        hash as usize & (self.0.len() - 1)
    }

    /// Prefetches what [`Self::admit`] reads for a flow with this hash.
    #[inline(always)]
    pub(crate) fn prefetch(&self, hash: u64) {
        if let Some(set) = self.0.get(self.index(hash)) {
            prefetch_near(set, size_of::<Set<K::Words>>() / CACHE_LINE);
        }
    }

    /// Returns the verdict on `flow`, whose hash in the flow table is `hash`.
    #[inline(always)]
    pub(crate) fn admit(
        &mut self,
        tables: &Tables,
        flow: &K,
        hash: u64,
    ) -> Result<Admitted, DropReason> {
        let (version, at) = (tables.versions.of_everything(), self.index(hash));
        let set = self.0.get_mut(at).ok_or(DropReason::DirectClosed)?;
        if let Some(admitted) = set.find(flow.words(), version) {
            return Ok(admitted);
        }

        std::hint::cold_path();
        let admitted = tables.admit_direct(&flow.into_flow())?;
        set.insert(flow.words(), admitted, version);
        Ok(admitted)
    }
}
