//! Fast-path parsing of IPv6 headers that are directly followed by TCP or UDP. This is the IPv6
//! counterpart of the `fast_path` module.

use crate::fast_path::{PackedMac, packet_for};
use crate::field::u16_at;
use crate::flow_v6::PEEK_LEN;
use crate::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use crate::ipv6::HEADER_LEN;
use crate::{PackedFlowV6, ethernet};

/// The fields of an unfragmented IPv6 TCP or UDP packet with a valid length and no extension
/// headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FastPathHeaderV6 {
    /// The length of the IPv6 packet in bytes, without link-layer padding.
    pub len: u16,
    /// The IPv6 header's hop limit.
    pub hop_limit: u8,
    /// The addresses, protocol and ports that identify the IPv6 packet's flow.
    pub flow: PackedFlowV6,
}

impl FastPathHeaderV6 {
    /// Parses the IPv6 header at the start of `packet`. Returns `None` if the packet is invalid or
    /// does not qualify for the fast path.
    #[inline]
    pub fn parse(packet: &[u8]) -> Option<Self> {
        let front: &[u8; PEEK_LEN] = packet.first_chunk()?;
        let first = u64::from_be_bytes(*front.first_chunk()?);
        let [_, _, _, _, _, _, protocol, hop_limit] = first.to_be_bytes();
        // The total length must fit in a `u16`.
        let len = u16_at(front, 4).checked_add(HEADER_LEN as u16)?;
        let is_fast_path = first >> 60 == 6
            && (protocol == PROTOCOL_UDP || protocol == PROTOCOL_TCP)
            && usize::from(len) >= PEEK_LEN
            && usize::from(len) <= packet.len();
        is_fast_path.then(|| Self {
            len,
            hop_limit,
            flow: PackedFlowV6::from_header(front, protocol),
        })
    }

    /// Parses the IPv6 header in an Ethernet frame. Returns `None` unless the frame is addressed to
    /// the MAC address `own` and qualifies for the fast path.
    #[inline]
    pub fn in_frame(frame: &[u8], own: PackedMac) -> Option<Self> {
        Self::parse(packet_for(frame, own, ethernet::TYPE_IPV6)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FlowKeyV6, MacAddr, ipv6, tcp};
    use proptest::prelude::*;

    /// Computes the result expected of the IPv6 fast path parser, using the general parser.
    fn stepwise(packet: &[u8]) -> Option<FastPathHeaderV6> {
        let view = ipv6::View::parse(packet).ok()?;
        let flow = FlowKeyV6::of(&view)?;
        let fast_path = view.headers_len() == HEADER_LEN
            && matches!(flow.protocol, PROTOCOL_TCP | PROTOCOL_UDP)
            && view.total_len() <= usize::from(u16::MAX);
        fast_path.then(|| FastPathHeaderV6 {
            len: view.total_len() as u16,
            hop_limit: view.hop_limit(),
            flow: flow.packed(),
        })
    }

    proptest! {
        #[test]
        fn ipv6_fast_path_parser_agrees_with_the_general_parser(
            version in prop::sample::select(vec![6u32, 6, 6, 4, 7]), class: u8, label in 0u32..1 << 20,
            len in 0u16..50, protocol in prop::sample::select(vec![0u8, 6, 17, 17, 44, 50, 58, 60]),
            hop_limit: u8, addresses: [u8; 32], payload in prop::collection::vec(any::<u8>(), 0..60),
        ) {
            let mut packet = (version << 28 | u32::from(class) << 20 | label).to_be_bytes().to_vec();
            packet.extend(len.to_be_bytes());
            packet.extend([protocol, hop_limit]);
            packet.extend(addresses);
            packet.extend(payload);
            let fast_path = FastPathHeaderV6::parse(&packet);
            prop_assert_eq!(fast_path, stepwise(&packet));
            if let Ok(view) = ipv6::View::parse(&packet) {
                let tcp = tcp::View::parse(view.payload()).ok();
                let opens = view.protocol() == PROTOCOL_TCP
                    && tcp.is_some_and(|tcp| tcp.flags() & tcp::FLAG_SYN != 0);
                prop_assert!(!opens || tcp::may_be_syn_v6(&packet));
            }
            let mac_address = MacAddr([2, 0, 0, 0, 0, 1]);
            let own = PackedMac::from(mac_address);
            let frame = |ether_type, destination| {
                let link = ethernet::Repr { destination, source: MacAddr::ZERO, ether_type };
                [&link.bytes()[..], &packet].concat()
            };
            let in_frame = |frame: &[u8]| FastPathHeaderV6::in_frame(frame, own);
            prop_assert_eq!(in_frame(&frame(ethernet::TYPE_IPV6, mac_address)), fast_path);
            prop_assert_eq!(in_frame(&frame(ethernet::TYPE_IPV4, mac_address)), None);
            let other = frame(ethernet::TYPE_IPV6, MacAddr::BROADCAST);
            prop_assert_eq!(in_frame(&other), None);
        }

        #[test]
        fn ipv6_fast_path_parser_does_not_panic_on_arbitrary_input(bytes: Vec<u8>) {
            let _ = FastPathHeaderV6::parse(&bytes);
            let _ = FastPathHeaderV6::in_frame(&bytes, MacAddr::ZERO.into());
            let _ = tcp::may_be_syn_v6(&bytes);
        }
    }
}
