//! A cache of the destinations that each SA's access rules allow, so that the cost of an
//! established flow does not depend on the number of rules and services.

use crate::control::tables::Tables;
use crate::nodes::access::{Passing, passes_unchanged};
use crate::state::key::Key;
use holdfast_ipsec::InboundSa;

/// The base-2 logarithm of the number of entries in the cache of destinations that access rules
/// allow. The 32,768 entries take 1 MiB. A cache miss costs one search of the rules.
const ENTRY_BITS: u32 = 15;
/// The hash multiplier for the cache of allowed destinations: odd, and without a regular bit
/// pattern. The hash needs no secret, because a collision only costs a search of the access rules,
/// which a peer can also cause by sending to a new destination.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A direct-mapped cache of the destinations that access rules allow, for one IP version. An entry
/// holds the two halves of a destination address, a word with the SPI, protocol and destination
/// port, and the version of the lookup tables. New tables therefore invalidate every entry.
#[derive(Debug)]
pub(crate) struct AllowedCache(Box<[[u64; 4]]>);

impl AllowedCache {
    /// Creates an empty cache of allowed destinations and allocates all of its memory. Its zeroed
    /// entries match no SA, because 0 is not an SPI.
    pub(crate) fn new() -> Self {
        Self(vec![[0; 4]; 1 << ENTRY_BITS].into_boxed_slice())
    }

    /// Returns whether the access rules allow a TCP or UDP flow on `sa`, and the flow needs no
    /// prefix NAT. An answer is cached if it is positive for every source and port.
    #[inline(always)]
    pub(crate) fn permits<K: Key>(&mut self, tables: &Tables, sa: &InboundSa, flow: &K) -> bool {
        let (high, low, rest) = match *flow.words().as_ref() {
            [addresses, rest] => (0, addresses >> 32, rest),
            [_, _, high, low, rest] => (high, low, rest),
            _ => return false,
        };
        // The lowest 16 bits of `rest` are the source port, on which no cached answer depends.
        let tag = rest >> 16 | u64::from(sa.spi().get()) << 32;
        let hash = ((high ^ low).wrapping_mul(MULTIPLIER) ^ tag).wrapping_mul(MULTIPLIER);
        let Some(entry) = self.0.get_mut((hash >> (u64::BITS - ENTRY_BITS)) as usize) else {
            return false;
        };
        let [known_high, known_low, known_tag, generation] = *entry;
        if known_tag == tag
            && known_low == low
            && known_high == high
            && generation == tables.generation
        {
            return true;
        }
        let passing = passes_unchanged(tables, sa, *flow);
        if passing == Passing::Destination {
            *entry = [high, low, tag, tables.generation];
        }
        passing != Passing::Nothing
    }
}
