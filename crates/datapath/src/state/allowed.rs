//! A cache of the destinations that each SA's access rules allow, so that the cost of an
//! established flow does not depend on the number of rules, services and mapped prefixes.
//!
//! The SAs of one connection share their entries where they can. With thousands of peers, the entries
//! then stay in the CPU's cache, and survive rekeys.

use crate::control::tables::Tables;
use crate::control::versions::{NO_GROUP, group_of_slot};
use crate::nodes::access::{Passing, passing};
use crate::nodes::inner::Inner;
use crate::state::key::Key;
use crate::state::shift::Shift;
use holdfast_crypto::prefetch_near;
use holdfast_ipsec::{InboundSa, SaSlot};
use std::num::NonZeroU16;
use std::ops::BitXor;

/// The largest number of entries. They take 1.25 MiB for IPv4. A cache miss costs one search of the
/// rules.
const ENTRIES_MAX: usize = 1 << 15;
/// An estimate of the number of connections whose entries stay in the CPU's cache without a prefetch.
pub(crate) const CACHED_CONNECTIONS_MAX: usize = 64;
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

    /// Returns the cached translation for another flow to the same destination. A shared port may have
    /// passed to another inside host, or belong to another SA's partner. That host gets the flow if the
    /// verdict is `for_any_port`.
    #[inline(always)]
    fn reused<K: Inner<Bits = A>>(
        self,
        tables: &Tables,
        slot: SaSlot,
        mut flow: K,
        for_any_port: bool,
    ) -> Option<Self> {
        self.shift.apply(flow.addresses().0)?;
        if self.shared_port.is_none() {
            return Some(self);
        }
        let host = tables.inside_host(slot, &tables.access.mapping(slot)?.local, *flow.as_v4()?)?;
        let destination = K::bits(host.ip().to_bits().into());
        let own = Self { destination, shared_port: Some(NonZeroU16::new(host.port())?), ..self };
        (for_any_port || own == self).then_some(own)
    }
}

/// Returns whether a flow may be for an address of many-to-one `map_local`.
#[inline(always)]
fn may_be_for_shared_port<K: Inner>(tables: &Tables, mut flow: K) -> bool {
    tables.access.book().has_shared_addresses()
        && flow.as_v4().is_some_and(|flow| tables.nat.has_blocks_on(flow.key().dst))
}

/// A destination that an SA may reach from every source, or from every source that is mapped alike.
#[derive(Debug, Clone, Copy)]
struct Entry<A: Copy> {
    question: Question<A>,
    allowed: Allowed<A>,
}

/// The key of an [`Entry`]. It is packed so that the verdict can use its padding.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(C, packed(4))]
struct Question<A> {
    /// The ID of the connection if `tag` has the group [`NO_GROUP`], and otherwise that of the SA,
    /// which no later SA inherits.
    holder: u64,
    /// The holder's group, the protocol and the destination port.
    tag: u32,
    /// The version of the group's rules. It is inverted for a verdict on all ports, which therefore
    /// differs from one on port 0.
    version: u32,
    destination: A,
}

impl<A> Question<A> {
    /// Returns the key for a flow on `sa`. `is_shared` says whether the SA uses its connection's entries.
    #[inline(always)]
    fn about<K: Key<Bits = A>>(tables: &Tables, sa: &InboundSa, flow: &K, is_shared: bool) -> Self {
        let (holder, group) = if is_shared {
            (sa.connection().get(), NO_GROUP)
        } else {
            (sa.id().0, group_of_slot(sa.slot().index()))
        };

        // No cached answer depends on the source port.
        let tag = (flow.protocol_and_ports() >> 16) as u32 | u32::from(group) << 24;
        let version = tables.versions.of_rules(group);
        Self { holder, tag, version, destination: flow.addresses().1 }
    }
}

/// The bits of [`Question::tag`] that hold the port.
const PORT_BITS: u32 = 0xffff;

const _: () = assert!(size_of::<Entry<u32>>() == 40);

/// A direct-mapped cache of the destinations that access rules allow, for one IP version.
#[derive(Debug)]
pub(crate) struct AllowedCache<K: Key> {
    entries: Box<[Entry<K::Bits>]>,
}

impl<K: Key> AllowedCache<K> {
    /// Creates an empty cache for a worker with room for `flows` flows.
    pub(crate) fn new(flows: usize) -> Self {
        let empty = Entry { question: Question::default(), allowed: Allowed::Unchanged };
        let entries = vec![empty; flows.next_power_of_two().min(ENTRIES_MAX)].into();
        Self { entries }
    }

    /// Prefetches the entry that [`Self::look_up`] reads first.
    #[inline(always)]
    pub(crate) fn prefetch(&mut self, tables: &Tables, sa: &InboundSa, flow: &K) {
        let question = Question::about(tables, sa, flow, tables.access.shares_verdicts(sa));
        if let Some(entry) = self.entry(question) {
            // An entry may lie across two cache lines.
            prefetch_near(entry, 2);
        }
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
        let is_shared = tables.access.shares_verdicts(sa);
        let exact = Question::about(tables, sa, flow, is_shared);
        // Nearly all flows end here, so the rest is out of line and leaves the caller its registers.
        if is_shared || !may_be_for_shared_port(tables, *flow) {
            match self.entry(exact).filter(|it| it.question == exact).map(|it| &it.allowed) {
                Some(Allowed::Unchanged) => return Some(Allowed::Unchanged),
                Some(Allowed::Routed) => return Some(Allowed::Routed),
                Some(Allowed::Mapped(it))
                    if it.shared_port.is_none() && it.shift.apply(flow.addresses().0).is_some() =>
                {
                    return Some(Allowed::Mapped(*it));
                }
                _ => {}
            }
        }
        self.look_further(tables, sa, flow, exact)
    }

    #[inline(never)]
    fn look_further(
        &mut self,
        tables: &Tables,
        sa: &InboundSa,
        flow: &K,
        exact: Question<K::Bits>,
    ) -> Option<Allowed<K::Bits>>
    where
        K: Inner,
    {
        // Every flow to a shared address has a port of its own, so their verdicts would crowd the cache.
        let any_port = Question { tag: exact.tag & !PORT_BITS, version: !exact.version, ..exact };
        if let Some(Allowed::Mapped(mapped)) = self.find(any_port)
            && let Some(mapped) = mapped.reused(tables, sa.slot(), *flow, true)
        {
            return Some(Allowed::Mapped(mapped));
        }
        match self.find(exact) {
            Some(Allowed::Mapped(it)) if it.reused(tables, sa.slot(), *flow, false).is_none() => {}
            None => {}
            allowed => return allowed,
        }
        let (passing, allowed) = passing(tables, sa, *flow)?;
        let question = match passing {
            Passing::Flow => return Some(allowed),
            Passing::Destination => exact,
            Passing::SharedAddress => any_port,
        };
        *self.entry(question)? = Entry { question, allowed };
        Some(allowed)
    }

    #[inline(always)]
    fn find(&mut self, question: Question<K::Bits>) -> Option<Allowed<K::Bits>> {
        self.entry(question).filter(|it| it.question == question).map(|it| it.allowed)
    }

    #[inline(always)]
    fn entry(&mut self, question: Question<K::Bits>) -> Option<&mut Entry<K::Bits>> {
        let Question { holder, tag, destination, .. } = question;
        let folded = (destination.into() >> 64) as u64 ^ destination.into() as u64;
        let hash = (folded.wrapping_mul(MULTIPLIER) ^ holder.rotate_left(32) ^ u64::from(tag))
            .wrapping_mul(MULTIPLIER);
        let at = (hash >> (u64::BITS - ENTRIES_MAX.ilog2())) as usize & (self.entries.len() - 1);
        self.entries.get_mut(at)
    }
}
