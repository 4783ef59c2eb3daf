//! A cache of the destinations that each SA's access rules allow, so that the cost of an
//! established flow does not depend on the number of rules, services and mapped prefixes.
//!
//! The SAs of one connection share their entries where they can. With thousands of peers, the entries
//! then stay in the CPU's cache, and survive rekeys.

use crate::control::access::{NO_SHARD, shard_of};
use crate::control::tables::Tables;
use crate::nodes::access::{Passing, passing};
use crate::nodes::inner::Inner;
use crate::state::key::Key;
use crate::state::shift::Shift;
use holdfast_ipsec::{InboundSa, Spi};
use std::num::NonZeroU16;
use std::ops::BitXor;

/// The largest number of entries. They take 1.25 MiB for IPv4. A cache miss costs one search of the
/// rules.
const ENTRIES_MAX: usize = 1 << 15;
/// The hash multiplier: odd, and without a regular bit pattern. The hash needs no secret, because a
/// collision only costs a search of the access rules, which a peer can also cause by sending to a
/// new destination.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The way in which the packets of an allowed flow pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Allowed<A> {
    Unchanged,
    /// The SA is route-based, so the route to each source has to lead to the SA's site.
    Routed,
    /// The SA has mapped prefixes, and the flow matches its selectors.
    Mapped(MappedFlow<A>),
}

/// The translation of a flow on an SA with mapped prefixes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MappedFlow<A> {
    /// The translation of exactly the SA's remote range that holds the flow's source.
    pub(crate) shift: Shift<A>,
    /// The destination after `map_local`.
    pub(crate) destination: A,
    /// The destination port after many-to-one `map_local`, if the flow has that.
    pub(crate) shared_port: Option<NonZeroU16>,
    pub(crate) is_routed: bool,
}

impl<A: Copy + Ord + BitXor<Output = A>> MappedFlow<A> {
    /// Returns a flow as the inside network sees it, or `None` if its source is in another range.
    #[inline(always)]
    pub(crate) fn apply<K: Key<Bits = A>>(&self, flow: &K) -> Option<K> {
        let source = self.shift.apply(flow.addresses().0)?;
        let flow = flow.with_source(source).with_destination(self.destination);
        Some(self.shared_port.map_or(flow, |port| flow.with_destination_port(port.get())))
    }

    /// Returns whether a cached translation holds for another flow to the same destination. A shared
    /// port may have passed to another inside host, or belong to another SA's partner.
    #[inline(always)]
    fn holds_for<K: Inner<Bits = A>>(&self, tables: &Tables, spi: Spi, mut flow: K) -> bool {
        let Some(port) = self.shared_port else {
            return self.shift.apply(flow.addresses().0).is_some();
        };
        self.shift.apply(flow.addresses().0).is_some()
            && flow.as_v4().and_then(|flow| tables.nat.hidden_host(spi, *flow)).is_some_and(
                |host| {
                    (K::bits(host.ip().to_bits().into()), host.port())
                        == (self.destination, port.get())
                },
            )
    }
}

/// A destination that an SA may reach from every source, or from every source that is mapped alike.
#[derive(Debug, Clone, Copy)]
struct Entry<A> {
    /// The ID of the connection if `tag` has the group [`NO_SHARD`], and otherwise the SPI.
    holder: u64,
    /// The holder's group, the protocol and the destination port.
    tag: u32,
    version: u32,
    destination: A,
    allowed: Allowed<A>,
}

const _: () = assert!(size_of::<Entry<u32>>() == 40);

/// A direct-mapped cache of the destinations that access rules allow, for one IP version.
#[derive(Debug)]
pub(crate) struct AllowedCache<K: Key> {
    entries: Box<[Entry<K::Bits>]>,
    /// The number of SAs installed in each group of SPIs, which is part of an entry's version. A new
    /// SA must not inherit the verdicts of an earlier SA with its SPI.
    installed: [u32; 1 << u8::BITS],
}

impl<K: Key> AllowedCache<K> {
    /// Creates an empty cache for a worker with room for `flows` flows.
    pub(crate) fn new(flows: usize) -> Self {
        let allowed = Allowed::Unchanged;
        let empty =
            Entry { holder: 0, tag: 0, version: 0, destination: K::Bits::default(), allowed };
        let entries = vec![empty; flows.next_power_of_two().min(ENTRIES_MAX)].into();
        Self { entries, installed: [0; _] }
    }

    /// Forgets the verdicts for an SPI, because a new SA gets it.
    pub(crate) const fn forget(&mut self, spi: Spi) {
        let installed = &mut self.installed[shard_of(spi) as usize];
        *installed = installed.wrapping_add(1);
    }

    /// Returns how the plain packets of a flow on `sa` pass, or `None` if each packet has to be
    /// examined.
    #[inline(always)]
    pub(crate) fn look_up(
        &mut self,
        tables: &Tables,
        sa: &InboundSa,
        flow: &K,
    ) -> Option<Allowed<K::Bits>>
    where
        K: Inner,
    {
        let (_, destination) = flow.addresses();
        let (holder, group) = if tables.access.shares_verdicts(sa) {
            (sa.connection().get(), NO_SHARD)
        } else {
            (sa.spi().get().into(), shard_of(sa.spi()))
        };
        // No cached answer depends on the source port.
        let tag = (flow.protocol_and_ports() >> 16) as u32 | u32::from(group) << 24;
        let folded = (destination.into() >> 64) as u64 ^ destination.into() as u64;
        let hash = (folded.wrapping_mul(MULTIPLIER) ^ holder.rotate_left(32) ^ u64::from(tag))
            .wrapping_mul(MULTIPLIER);
        let at = (hash >> (u64::BITS - ENTRIES_MAX.ilog2())) as usize & (self.entries.len() - 1);
        let entry = self.entries.get_mut(at)?;
        let version =
            tables.versions.of_rules(group).wrapping_add(self.installed[usize::from(group)]);
        if (entry.holder, entry.tag, entry.destination, entry.version)
            == (holder, tag, destination, version)
        {
            match entry.allowed {
                Allowed::Mapped(mapped) if !mapped.holds_for(tables, sa.spi(), *flow) => {}
                allowed => return Some(allowed),
            }
        }
        let (passing, allowed) = passing(tables, sa, *flow)?;
        if passing == Passing::Destination {
            *entry = Entry { holder, tag, version, destination, allowed };
        }
        Some(allowed)
    }
}
