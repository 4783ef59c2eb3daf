//! Transport mode support. Unlike in tunnel mode, the IP header in front of ESP is the packet's own
//! (RFC 4301, 4.1).
//!
//! ```text
//!   outside  | IP | [UDP] | ESP | segment |          the sender's header, or what a NAT made of it
//!                 |                 ^
//!                 v                 |
//!   inside   | IP | segment |       |                goes to a target like a tunnelled packet
//! ```
//!
//! The DSCP, ECN and DF fields therefore keep the sender's values, regardless of the tunnel rules.
//!
//! Only whole packets are protected (RFC 4303, 3.3.4). Fragments from targets are reassembled
//! first, and packets that exceed the path MTU are fragmented after encryption. Peers do the same,
//! so an ICMP error about a packet that is too big for its target would not help. Such a packet is
//! fragmented here, even over IPv6.

use crate::control::tables::{DontFragment, FlowLabel, TunnelRules};
use holdfast_packet::{PacketBuf, ethernet, ipv4, ipv6};

/// Returns the outer header `rules`, modified for transport mode to preserve the packet's own DSCP,
/// ECN, DF and flow label.
pub(crate) const fn header_kept(rules: TunnelRules) -> TunnelRules {
    TunnelRules {
        dscp: None,
        ecn: true,
        dont_fragment: DontFragment::Copy,
        flow_label: FlowLabel::Copy,
        ..rules
    }
}

/// The IP header that preceded an ESP packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OuterHeader {
    V4(ipv4::Repr),
    V6(ipv6::Repr),
}

impl OuterHeader {
    fn of(packet: &[u8]) -> Option<Self> {
        match ipv4::View::parse(packet) {
            Ok(packet) => Some(Self::V4(ipv4::Repr::of(&packet))),
            Err(_) => {
                ipv6::View::parse(packet).ok().map(|packet| Self::V6(ipv6::Repr::of(&packet)))
            }
        }
    }
}

/// Returns the IP header that preceded an ESP packet. `buf` must have been trimmed to the ESP
/// packet, which began `start` bytes into the frame, and must not have grown since.
#[inline(never)]
pub(crate) fn outer_header<B: PacketBuf>(buf: &mut B, start: u16) -> Option<OuterHeader> {
    let start = usize::from(start);
    buf.prepend(start).ok()?;
    let header = buf.bytes().get(ethernet::HEADER_LEN..).and_then(OuterHeader::of);
    buf.trim_front(start);
    header
}
