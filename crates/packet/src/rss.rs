//! Receive side scaling (RSS): the keys with which a NIC's choice of a queue can be predicted.
//!
//! The Toeplitz hash is linear. One bit of the key copies a run of input bits into the hash, in
//! reverse order. A key with a few bits therefore makes the queue of an IPv4 packet depend only on
//! its [`Destination`], whose SA can be placed on that queue's worker.

use crate::Destination;
use std::net::IpAddr;

/// The key for ESP. The first 40 bytes are the key of Microsoft's RSS specification, which vmxnet3
/// cannot change. The rest only fills longer key registers: no hashed header is long enough to reach it.
pub const STANDARD_KEY: [u8; 52] = [
    0x6d, 0x5a, 0x56, 0xda, 0x25, 0x5b, 0x0e, 0xc2, 0x41, 0x67, 0x25, 0x3d, 0x43, 0xa3, 0x8f, 0xb0,
    0xd0, 0xca, 0x2b, 0xcb, 0xae, 0x7b, 0x30, 0xb4, 0x77, 0xcb, 0x2d, 0xa3, 0x80, 0x30, 0xf2, 0x0c,
    0x6a, 0x42, 0xb7, 0x3b, 0xbe, 0xac, 0x01, 0xfa, 0x6d, 0x5a, 0x56, 0xda, 0x25, 0x5b, 0x0e, 0xc2,
    0x41, 0x67, 0x25, 0x3d,
];

/// The number of key bytes that IPv4 addresses and ports reach. The others still spread IPv6.
const IPV4_KEY_BYTES: usize = 16;

/// The places in the hash's input at which the last three bytes of the IPv4 destination end. All of
/// them count, because the hosts of different sites often have the same last byte.
const ADDRESS_ENDS: [u32; 3] = [48, 56, 64];

/// The place in the hash's input at which the number of the destination port's block ends.
const BLOCK_END: u32 = 96 - Destination::BLOCK_PORTS.ilog2();

/// The part of a cleartext packet by which the inside NIC chooses a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SteerBy {
    /// Both addresses and both ports, so that the flows of one SA reach all workers.
    #[default]
    Flow,
    /// The destination address, which identifies a peer without NAT.
    Address,
    /// The destination address and the block of the destination port, which identify a peer with NAT.
    NatBlock,
}

impl SteerBy {
    /// Returns the RSS key for a port with `queues` queues, a power of two, and the table of
    /// [`cleartext_queue`].
    #[must_use]
    pub fn key(self, queues: u16) -> [u8; 52] {
        let block = match self {
            Self::Flow => return STANDARD_KEY,
            Self::Address => None,
            Self::NatBlock => Some(BLOCK_END),
        };

        let mut key = STANDARD_KEY;
        key[..IPV4_KEY_BYTES].fill(0);
        for end in ADDRESS_ENDS.into_iter().chain(block) {
            let bit = end + 31 - queues.max(2).ilog2();
            key[bit as usize / 8] |= 0x80 >> (bit % 8);
        }
        key
    }
}

/// Returns the queue that the inside NIC's redirection table has for a hash.
#[must_use]
pub fn cleartext_queue(hash: u32, queues: u16) -> u16 {
    (hash.reverse_bits() >> (u32::BITS - queues.max(2).ilog2())) as u16
}

impl Destination {
    /// Returns a number whose low bits are the queue on which a steered NIC receives the packets for
    /// this destination. Returns `None` for IPv6, which RSS does not steer.
    #[must_use]
    pub fn queue_bits(self) -> Option<u32> {
        let (address, block) = match self {
            Self::Host(IpAddr::V4(address)) => (address, 0),
            Self::Host(IpAddr::V6(_)) => return None,
            Self::NatPort(end) => (*end.ip(), end.port() / Self::BLOCK_PORTS),
        };

        let [_, second, third, last] = address.octets();
        Some(u32::from(second ^ third ^ last) ^ u32::from(block))
    }
}

/// Returns the Toeplitz hash of `input`.
#[must_use]
pub fn toeplitz(key: &[u8], input: &[u8]) -> u32 {
    let mut hash = 0;
    for (byte, key) in input.iter().zip(key.windows(5)) {
        let window = key.iter().fold(0, |window, byte| window << 8 | u64::from(*byte));
        for bit in (0..8).filter(|bit| byte & (0x80 >> bit) != 0) {
            hash ^= (window >> (8 - bit)) as u32;
        }
    }
    hash
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::siphash_2_4;
    use std::collections::BTreeSet;
    use std::net::{Ipv4Addr, SocketAddrV4};

    fn queue_of(by: SteerBy, queues: u16, input: &[u8]) -> u32 {
        cleartext_queue(toeplitz(&by.key(queues), input), queues).into()
    }

    #[test]
    fn queue_of_an_ipv4_packet_depends_only_on_its_destination() {
        for (number, queues) in (0..500).zip([2, 4, 8, 16, 32].into_iter().cycle()) {
            let [addresses, ports] = [0, 1].map(|part| siphash_2_4(1, 2, [number, part]));
            let input = [&addresses.to_be_bytes()[..], &ports.to_be_bytes()[4..]].concat();
            let to = SocketAddrV4::new(Ipv4Addr::from_bits(addresses as u32), ports as u16);
            let predict = |it: Destination| it.queue_bits().unwrap() % u32::from(queues);

            let host = predict(Destination::Host((*to.ip()).into()));
            assert_eq!(queue_of(SteerBy::Address, queues, &input), host);
            assert_eq!(queue_of(SteerBy::Address, queues, &input[..8]), host, "without ports");
            let block = predict(Destination::NatPort(to));
            assert_eq!(queue_of(SteerBy::NatBlock, queues, &input), block);
        }
    }

    #[test]
    fn sites_with_the_same_host_number_and_ipv6_flows_reach_all_queues() {
        let count = |input: fn(u8) -> Vec<u8>| {
            let queues = (0..=255).map(|it| queue_of(SteerBy::Address, 16, &input(it)));
            queues.collect::<BTreeSet<_>>().len()
        };

        assert_eq!(count(|site| vec![192, 0, 2, 1, 10, 0, site, 5]), 16);
        assert_eq!(count(|site| vec![192, 0, 2, 1, 10, site, 0, 5]), 16);
        assert_eq!(count(|port| [&[7; 35][..], &[port]].concat()), 16);
    }
}
