//! The operations on IPv4 and IPv6 addresses that the policy database needs.

use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use holdfast_packet::{FlowKey, FlowKeyV6, IpFlow};

use crate::selector::{PairOfPrefixes, PairOfSelectors};
use crate::{AddressRange, Selectors};

/// The Fibonacci hashing multiplier, which spreads adjacent addresses (Knuth, volume 3, 6.4).
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// An IPv4 or IPv6 address, as the key of the SPD's lookup tables.
pub(super) trait Address: Copy + Ord + Debug + Into<IpAddr> {
    /// The type of the key that identifies a packet flow of this IP version.
    type Flow: IpFlow<Address = Self>;
    /// The type that holds a policy's local and remote traffic selectors in fast-path form, for
    /// this IP version.
    type Pair: Copy + Debug;
    /// The length of an IP address of this version, in bits.
    const BITS: u8;

    /// Returns the fast-path form of a policy's traffic `selectors`, if there is one.
    fn pair_of(selectors: &Selectors) -> Option<Self::Pair>;

    /// Returns whether an outbound packet matches `pair`, a policy's local and remote traffic
    /// selectors in fast-path form.
    fn matches(pair: &Self::Pair, flow: &Self::Flow) -> bool;

    /// Returns the first address of `range`, or `None` if the range is not of the same IP version
    /// as `Self`.
    fn first_of(range: &AddressRange) -> Option<Self>;

    /// Returns the network address for the prefix length `length`.
    fn network(self, length: u8) -> Self;

    /// Returns the hash that selects the SPD shard for an address. Adjacent hosts and networks map
    /// to different shards.
    fn shard(self) -> usize;

    /// Returns the hash that selects a slot within an SPD shard. It uses different bits than
    /// `shard`.
    fn home(self) -> usize;
}

impl Address for Ipv4Addr {
    type Flow = FlowKey;
    type Pair = PairOfSelectors;
    const BITS: u8 = 32;

    fn pair_of(selectors: &Selectors) -> Option<PairOfSelectors> {
        PairOfSelectors::of(selectors)
    }

    #[inline]
    fn matches(pair: &PairOfSelectors, flow: &FlowKey) -> bool {
        pair.matches_outbound(flow)
    }

    fn first_of(range: &AddressRange) -> Option<Self> {
        match range {
            AddressRange::V4(first, _) => Some(*first),
            AddressRange::V6(..) => None,
        }
    }

    #[inline]
    fn network(self, length: u8) -> Self {
        let host_bits = u32::MAX.checked_shr(length.into()).unwrap_or(0);
        Self::from_bits(self.to_bits() & !host_bits)
    }

    #[inline]
    fn shard(self) -> usize {
        (self.to_bits().wrapping_mul(0x9e37_79b9) >> 16) as usize
    }

    #[inline]
    fn home(self) -> usize {
        (u64::from(self.to_bits()).wrapping_mul(GOLDEN) >> 40) as usize
    }
}

impl Address for Ipv6Addr {
    type Flow = FlowKeyV6;
    type Pair = PairOfPrefixes;
    const BITS: u8 = 128;

    fn pair_of(selectors: &Selectors) -> Option<PairOfPrefixes> {
        PairOfPrefixes::of(selectors)
    }

    #[inline]
    fn matches(pair: &PairOfPrefixes, flow: &FlowKeyV6) -> bool {
        pair.matches_outbound(flow)
    }

    fn first_of(range: &AddressRange) -> Option<Self> {
        match range {
            AddressRange::V4(..) => None,
            AddressRange::V6(first, _) => Some(*first),
        }
    }

    #[inline]
    fn network(self, length: u8) -> Self {
        let host_bits = u128::MAX.checked_shr(length.into()).unwrap_or(0);
        Self::from_bits(self.to_bits() & !host_bits)
    }

    #[inline]
    fn shard(self) -> usize {
        (mix(self) >> 32) as usize
    }

    #[inline]
    fn home(self) -> usize {
        let mixed = mix(self);
        ((mixed ^ mixed >> 32).wrapping_mul(GOLDEN) >> 40) as usize
    }
}

/// Hashes both halves of an IPv6 address into one word.
#[inline]
const fn mix(address: Ipv6Addr) -> u64 {
    let bits = address.to_bits();
    ((bits >> 64) as u64 ^ bits as u64).wrapping_mul(GOLDEN)
}
