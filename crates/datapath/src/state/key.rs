//! The flow key abstraction over IPv4 and IPv6. It lets the flow table be written once while the
//! IPv4 table keeps its smaller keys.

use holdfast_packet::{Flow, FlowKey, FlowKeyV6, PackedFlow, PackedFlowV6};
use std::fmt::Debug;
use std::ops::BitXor;

/// A flow key of one IP version.
pub(crate) trait Key: Copy + Eq + Debug {
    /// The flow key as 64-bit words. Different keys have different words.
    type Words: Copy + Eq + Debug + AsRef<[u64]>;
    /// The value stored in an empty flow table slot in place of a key.
    const NO_WORDS: Self::Words;

    /// An address as a number.
    type Bits: Copy + Ord + Debug + Default + BitXor<Output = Self::Bits> + Into<u128>;

    /// Returns the low bits of `number`.
    fn bits(number: u128) -> Self::Bits;
    /// Returns the source and the destination address.
    fn addresses(&self) -> (Self::Bits, Self::Bits);
    #[must_use]
    fn with_source(&self, source: Self::Bits) -> Self;
    #[must_use]
    fn with_destination(&self, destination: Self::Bits) -> Self;
    #[must_use]
    fn with_source_port(&self, port: u16) -> Self;
    #[must_use]
    fn with_destination_port(&self, port: u16) -> Self;

    /// Returns the protocol and the ports. The lowest 16 bits are the source port as in the packet.
    #[inline(always)]
    fn protocol_and_ports(&self) -> u64 {
        self.words().as_ref().last().copied().unwrap_or_default()
    }

    #[inline(always)]
    fn source_port(&self) -> u16 {
        (self.protocol_and_ports() as u16).swap_bytes()
    }

    fn words(&self) -> Self::Words;
    fn from_words(words: Self::Words) -> Self;
    /// Returns the keyed hash that load balancing uses; see
    /// [`FlowKey::hash`](holdfast_packet::FlowKey::hash).
    fn hash(&self, seed: u64) -> u64;
    /// Returns the cheaper hash that indexes the flow table; see
    /// [`FlowKey::quick_hash`](holdfast_packet::FlowKey::quick_hash).
    fn quick_hash(&self, seed: u64) -> u64;
    fn into_flow(self) -> Flow;
}

impl Key for PackedFlow {
    type Words = [u64; 2];
    const NO_WORDS: [u64; 2] = [0; 2];
    type Bits = u32;

    #[inline(always)]
    fn bits(number: u128) -> u32 {
        number as u32
    }

    #[inline(always)]
    fn addresses(&self) -> (u32, u32) {
        (self.key().src.to_bits(), self.key().dst.to_bits())
    }

    #[inline]
    fn with_destination(&self, destination: u32) -> Self {
        let [addresses, rest] = self.words();
        Self::from_words([u64::from(destination.swap_bytes()) << 32 | addresses << 32 >> 32, rest])
    }

    #[inline(always)]
    fn with_source(&self, source: u32) -> Self {
        let [addresses, rest] = self.words();
        Self::from_words([addresses >> 32 << 32 | u64::from(source.swap_bytes()), rest])
    }

    #[inline(always)]
    fn with_source_port(&self, port: u16) -> Self {
        let [addresses, rest] = self.words();
        Self::from_words([addresses, rest >> 16 << 16 | u64::from(port.swap_bytes())])
    }

    #[inline]
    fn with_destination_port(&self, dst_port: u16) -> Self {
        FlowKey { dst_port, ..self.key() }.packed()
    }

    #[inline]
    fn words(&self) -> [u64; 2] {
        Self::words(self)
    }

    #[inline]
    fn from_words(words: [u64; 2]) -> Self {
        Self::from_words(words)
    }

    fn hash(&self, seed: u64) -> u64 {
        self.key().hash(seed)
    }

    #[inline]
    fn quick_hash(&self, seed: u64) -> u64 {
        Self::quick_hash(self, seed)
    }

    #[inline]
    fn into_flow(self) -> Flow {
        Flow::V4(self.key())
    }
}

impl Key for PackedFlowV6 {
    type Words = [u64; 5];
    const NO_WORDS: [u64; 5] = [0; 5];
    type Bits = u128;

    #[inline(always)]
    fn bits(number: u128) -> u128 {
        number
    }

    #[inline(always)]
    fn addresses(&self) -> (u128, u128) {
        (self.key().src.to_bits(), self.dst().to_bits())
    }

    #[inline]
    fn with_destination(&self, destination: u128) -> Self {
        FlowKeyV6 { dst: destination.into(), ..self.key() }.packed()
    }

    #[inline(always)]
    fn with_source(&self, source: u128) -> Self {
        FlowKeyV6 { src: source.into(), ..self.key() }.packed()
    }

    #[inline(always)]
    fn with_source_port(&self, port: u16) -> Self {
        let [a, b, c, d, rest] = self.words();
        Self::from_words([a, b, c, d, rest >> 16 << 16 | u64::from(port.swap_bytes())])
    }

    #[inline]
    fn with_destination_port(&self, dst_port: u16) -> Self {
        FlowKeyV6 { dst_port, ..self.key() }.packed()
    }

    #[inline]
    fn words(&self) -> [u64; 5] {
        Self::words(self)
    }

    #[inline]
    fn from_words(words: [u64; 5]) -> Self {
        Self::from_words(words)
    }

    fn hash(&self, seed: u64) -> u64 {
        self.key().hash(seed)
    }

    #[inline]
    fn quick_hash(&self, seed: u64) -> u64 {
        Self::quick_hash(self, seed)
    }

    #[inline]
    fn into_flow(self) -> Flow {
        Flow::V6(self.key())
    }
}
