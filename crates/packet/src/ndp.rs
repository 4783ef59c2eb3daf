//! IPv6 neighbour discovery over Ethernet (RFC 4861): solicitations and advertisements.
//!
//! ```text
//!   0      1      2            4                8                 24
//!   +------+------+------------+----------------+-----------------+-----------------------------+
//!   | 135  |  0   |  checksum  |    reserved    | target address  | 1 | 1 | source MAC address  |
//!   +------+------+------------+----------------+-----------------+-----------------------------+
//!   | 136  |  0   |  checksum  | R S O reserved | target address  | 2 | 1 | target MAC address  |
//!   +------+------+------------+----------------+-----------------+-----------------------------+
//! ```
//!
//! The hop limit check rejects messages that a router has forwarded, so only messages from hosts on
//! the same link are accepted.

use crate::WireError;
use crate::ethernet::{self, MacAddr};
use crate::field::{array_at, put, rest, u8_at};
use crate::icmpv6;
use crate::ipv6::{self, PROTOCOL_ICMPV6};
use std::net::Ipv6Addr;

/// The ICMPv6 type of a neighbour solicitation.
pub const TYPE_SOLICITATION: u8 = 135;
/// The ICMPv6 type of a neighbour advertisement.
pub const TYPE_ADVERTISEMENT: u8 = 136;
/// The link-local all-nodes multicast address.
pub const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// The required hop limit of neighbour discovery messages. A lower value means that a router has
/// forwarded the message.
const HOP_LIMIT: u8 = 255;
/// The length of a neighbour solicitation or advertisement without options, in bytes.
const FIXED_LEN: usize = 24;
/// The length of a link-layer address option in bytes, which is also the unit of option lengths.
const OPTION_LEN: usize = 8;
const OPTION_SOURCE: u8 = 1;
const OPTION_TARGET: u8 = 2;
/// The maximum number of options examined in a neighbour discovery message. Two types are known,
/// and unknown types must be skipped.
const OPTIONS_MAX: usize = 8;

const FLAG_ROUTER: u8 = 0x80;
const FLAG_SOLICITED: u8 = 0x40;
const FLAG_OVERRIDE: u8 = 0x20;

/// The length of the neighbour discovery frames that this module builds, in bytes.
pub const FRAME_LEN: usize = ethernet::HEADER_LEN + ipv6::HEADER_LEN + FIXED_LEN + OPTION_LEN;

/// A neighbour solicitation, which asks for the MAC address of an IPv6 address (RFC 4861, 4.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Solicitation {
    /// The IPv6 address of the neighbour solicitation's sender. It is unspecified during duplicate
    /// address detection.
    pub source: Ipv6Addr,
    /// The neighbour solicitation's destination: the target address or its solicited-node multicast
    /// address.
    pub destination: Ipv6Addr,
    /// The IPv6 address that the neighbour solicitation is to resolve.
    pub target: Ipv6Addr,
    /// The sender's MAC address, if the neighbour solicitation includes it.
    pub source_mac: Option<MacAddr>,
}

/// A neighbour advertisement, which gives the MAC address of an IPv6 address (RFC 4861, 4.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Advertisement {
    /// The IPv6 address of the neighbour advertisement's sender.
    pub source: Ipv6Addr,
    /// The neighbour advertisement's destination: the address that sent the solicitation, or the
    /// all-nodes address.
    pub destination: Ipv6Addr,
    /// The IPv6 address whose MAC address the neighbour advertisement gives.
    pub target: Ipv6Addr,
    /// The target's MAC address, if the neighbour advertisement includes it.
    pub target_mac: Option<MacAddr>,
    /// The Router flag: the sender is a router.
    pub router: bool,
    /// The Solicited flag: the message is a reply to a solicitation from the receiver.
    pub solicited: bool,
    /// The Override flag: the message replaces an existing neighbour cache entry.
    pub overrides: bool,
}

/// A parsed neighbour discovery message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repr {
    /// A neighbour solicitation.
    Solicitation(Solicitation),
    /// A neighbour advertisement.
    Advertisement(Advertisement),
}

/// Returns the solicited-node multicast address for `address` (RFC 4291, 2.7.1).
#[must_use]
pub const fn solicited_node(address: Ipv6Addr) -> Ipv6Addr {
    let group = 0xff02_0000_0000_0000_0000_0001_ff00_0000;
    Ipv6Addr::from_bits(group | address.to_bits() & 0x00ff_ffff)
}

/// Returns the multicast MAC address for an IPv6 multicast group (RFC 2464, 7).
#[must_use]
pub const fn group_mac(group: Ipv6Addr) -> MacAddr {
    let [.., a, b, c, d] = group.octets();
    MacAddr([0x33, 0x33, a, b, c, d])
}

/// Returns the link-local address derived from a MAC address (RFC 4291, appendix A).
#[must_use]
pub const fn link_local(link_layer_option: MacAddr) -> Ipv6Addr {
    let MacAddr([a, b, c, d, e, f]) = link_layer_option;
    // Modified EUI-64 inverts the universal/local bit.
    let words = [a ^ 2, b, c, 0xff, 0xfe, d, e, f];
    Ipv6Addr::from_bits(0xfe80 << 112 | u64::from_be_bytes(words) as u128)
}

/// Returns whether a packet is a neighbour solicitation or advertisement. Does not validate the
/// message.
#[must_use]
pub fn is_message(packet: &ipv6::View<'_>) -> bool {
    let message_type = packet.payload().first();
    packet.protocol() == PROTOCOL_ICMPV6
        && packet.fragment().is_none()
        && matches!(message_type, Some(&(TYPE_SOLICITATION | TYPE_ADVERTISEMENT)))
}

impl Repr {
    /// Parses the message in `packet` and applies all checks of RFC 4861, 7.1.1 and 7.1.2.
    ///
    /// # Errors
    /// Returns [`WireError::Unsupported`] for other message types and for forwarded messages,
    /// [`WireError::Truncated`] if the message is too short, [`WireError::BadChecksum`] if the
    /// checksum is wrong, and [`WireError::BadLength`] if fields or options are invalid or
    /// inconsistent.
    pub fn parse(packet: &ipv6::View<'_>) -> Result<Self, WireError> {
        if !is_message(packet) || packet.hop_limit() != HOP_LIMIT {
            return Err(WireError::Unsupported);
        }
        let message = packet.payload();
        let (source, destination) = (packet.source(), packet.destination());
        let view = icmpv6::View::parse(message, source, destination)?;
        let target = array_at::<16>(message, 8).ok_or(WireError::Truncated)?.into();
        let flags = u8_at(message, 4);
        let is_question = view.message_type() == TYPE_SOLICITATION;
        let wanted = if is_question { OPTION_SOURCE } else { OPTION_TARGET };
        let mac = link_layer_option(rest(message, FIXED_LEN), wanted)?;
        let contradicts = if is_question {
            source.is_unspecified() && (mac.is_some() || destination != solicited_node(target))
        } else {
            destination.is_multicast() && flags & FLAG_SOLICITED != 0
        };
        if view.code() != 0 || target.is_multicast() || contradicts {
            return Err(WireError::BadLength);
        }
        Ok(if is_question {
            Self::Solicitation(Solicitation { source, destination, target, source_mac: mac })
        } else {
            Self::Advertisement(Advertisement {
                source,
                destination,
                target,
                target_mac: mac,
                router: flags & FLAG_ROUTER != 0,
                solicited: flags & FLAG_SOLICITED != 0,
                overrides: flags & FLAG_OVERRIDE != 0,
            })
        })
    }
}

/// Returns the MAC address in the neighbour discovery option of type `wanted`, if there is such an
/// option.
fn link_layer_option(mut options: &[u8], wanted: u8) -> Result<Option<MacAddr>, WireError> {
    let mut found = None;
    for _ in 0..OPTIONS_MAX {
        let Some([kind, units]) = array_at(options, 0) else { break };
        let len = usize::from(units) * OPTION_LEN;
        if len == 0 || len > options.len() {
            return Err(WireError::BadLength);
        }
        if kind == wanted && len == OPTION_LEN {
            found = array_at(options, 2).map(MacAddr);
        }
        options = rest(options, len);
    }
    Ok(found)
}

impl Solicitation {
    /// Creates a multicast solicitation for `target` from the host with addresses `mac` and
    /// `source`.
    #[must_use]
    pub const fn new(mac: MacAddr, source: Ipv6Addr, target: Ipv6Addr) -> Self {
        let destination = solicited_node(target);
        Self { source, destination, target, source_mac: Some(mac) }
    }

    /// Returns the advertisement with which the router at `mac` answers this solicitation (RFC
    /// 4861, 7.2.4).
    #[must_use]
    pub const fn answer(&self, mac: MacAddr) -> Advertisement {
        let solicited = !self.source.is_unspecified();
        Advertisement {
            destination: if solicited { self.source } else { ALL_NODES },
            solicited,
            ..Advertisement::unsolicited(mac, self.target)
        }
    }

    /// Builds the Ethernet frame for the neighbour solicitation. If `to` is `None`, the frame is
    /// addressed to the multicast MAC address for `destination`.
    #[must_use]
    pub fn frame(&self, to: Option<MacAddr>, from: MacAddr) -> [u8; FRAME_LEN] {
        let mac = self.source_mac.unwrap_or(from);
        let message = message(TYPE_SOLICITATION, 0, self.target, OPTION_SOURCE, mac);
        frame_of(message, (self.source, self.destination), to, from)
    }
}

impl Advertisement {
    /// Creates an advertisement to all nodes that maps `address` to the router at `mac` and
    /// overrides their cache entries (RFC 4861, 7.2.6).
    #[must_use]
    pub const fn unsolicited(mac: MacAddr, address: Ipv6Addr) -> Self {
        Self {
            source: address,
            destination: ALL_NODES,
            target: address,
            target_mac: Some(mac),
            router: true,
            solicited: false,
            overrides: true,
        }
    }

    /// Builds the Ethernet frame for the neighbour advertisement. If `to` is `None`, the frame is
    /// addressed to the multicast MAC address for `destination`.
    #[must_use]
    pub fn frame(&self, to: Option<MacAddr>, from: MacAddr) -> [u8; FRAME_LEN] {
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags = flag(self.router, FLAG_ROUTER)
            | flag(self.solicited, FLAG_SOLICITED)
            | flag(self.overrides, FLAG_OVERRIDE);
        let mac = self.target_mac.unwrap_or(from);
        let message = message(TYPE_ADVERTISEMENT, flags, self.target, OPTION_TARGET, mac);
        frame_of(message, (self.source, self.destination), to, from)
    }
}

fn message(
    message_type: u8,
    flags: u8,
    target: Ipv6Addr,
    option: u8,
    mac: MacAddr,
) -> [u8; FIXED_LEN + OPTION_LEN] {
    let mut message = [0; FIXED_LEN + OPTION_LEN];
    put(&mut message, 0, &[message_type]);
    put(&mut message, 4, &[flags]);
    put(&mut message, 8, &target.octets());
    put(&mut message, FIXED_LEN, &[option, 1]);
    put(&mut message, FIXED_LEN + 2, &mac.0);
    message
}

fn frame_of(
    mut message: [u8; FIXED_LEN + OPTION_LEN],
    (source, destination): (Ipv6Addr, Ipv6Addr),
    to: Option<MacAddr>,
    from: MacAddr,
) -> [u8; FRAME_LEN] {
    let sum = icmpv6::sum(&message, source, destination).finish();
    put(&mut message, 2, &sum.to_be_bytes());
    let link = ethernet::Repr {
        destination: to.unwrap_or_else(|| group_mac(destination)),
        source: from,
        ether_type: ethernet::TYPE_IPV6,
    };
    let header = ipv6::Repr {
        hop_limit: HOP_LIMIT,
        ..ipv6::Repr::new(source, destination, PROTOCOL_ICMPV6, message.len())
    };
    let mut frame = [0; FRAME_LEN];
    put(&mut frame, 0, &link.bytes());
    put(&mut frame, ethernet::HEADER_LEN, &header.bytes());
    put(&mut frame, ethernet::HEADER_LEN + ipv6::HEADER_LEN, &message);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SOLICITOR: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x11);
    const INSIDE: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0x1234, 0x5678);
    const MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);
    const SOLICITOR_MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 0x11]);

    fn parse(frame: &[u8]) -> Result<Repr, WireError> {
        let frame = ethernet::View::parse(frame).unwrap();
        assert_eq!(frame.ether_type(), ethernet::TYPE_IPV6);
        Repr::parse(&ipv6::View::parse(frame.payload()).unwrap())
    }

    /// Returns a copy of `frame` with one byte of the neighbour discovery message changed and the
    /// checksum recomputed.
    fn with(frame: &[u8; FRAME_LEN], at: usize, value: u8) -> [u8; FRAME_LEN] {
        let mut frame = *frame;
        let (source, destination) = {
            let packet = ipv6::View::parse(&frame[14..]).unwrap();
            (packet.source(), packet.destination())
        };
        let message = &mut frame[54..];
        message[at] = value;
        message[2..4].fill(0);
        let sum = icmpv6::sum(message, source, destination).finish();
        message[2..4].copy_from_slice(&sum.to_be_bytes());
        frame
    }

    #[test]
    fn link_local_address_is_derived_from_the_mac_address() {
        // The example from RFC 4291, appendix A, with an Ethernet MAC address.
        let link_layer_option = MacAddr([0x00, 0x00, 0x5e, 0x10, 0x20, 0x30]);
        assert_eq!(link_local(link_layer_option).to_string(), "fe80::200:5eff:fe10:2030");
    }

    #[test]
    fn solicitation_is_sent_to_the_solicited_node_group() {
        // The example of RFC 4291, 2.7.1.
        let address: Ipv6Addr = "4037::1:800:200e:8c6c".parse().unwrap();
        assert_eq!(solicited_node(address), "ff02::1:ff0e:8c6c".parse::<Ipv6Addr>().unwrap());
        let frame = Solicitation::new(SOLICITOR_MAC, SOLICITOR, INSIDE).frame(None, SOLICITOR_MAC);
        let link = ethernet::View::parse(&frame).unwrap();
        assert_eq!(link.destination(), MacAddr([0x33, 0x33, 0xff, 0x34, 0x56, 0x78]));
        assert_eq!(
            parse(&frame),
            Ok(Repr::Solicitation(Solicitation::new(SOLICITOR_MAC, SOLICITOR, INSIDE)))
        );
    }

    #[test]
    fn neighbour_advertisement_answers_a_solicitation_as_in_rfc_4861_section_7_2_4() {
        let question = Solicitation::new(SOLICITOR_MAC, SOLICITOR, INSIDE);
        let answer = question.answer(MAC);
        assert_eq!(parse(&answer.frame(Some(SOLICITOR_MAC), MAC)), Ok(Repr::Advertisement(answer)));
        assert_eq!((answer.destination, answer.target_mac), (SOLICITOR, Some(MAC)));
        assert!(answer.solicited && answer.overrides && answer.router);

        let nobody = Ipv6Addr::UNSPECIFIED;
        let to_all = Solicitation { source: nobody, source_mac: None, ..question }.answer(MAC);
        assert_eq!(to_all, Advertisement::unsolicited(MAC, INSIDE));
        assert_eq!(parse(&to_all.frame(None, MAC)), Ok(Repr::Advertisement(to_all)));
    }

    #[test]
    fn ndp_messages_that_fail_rfc_4861_validation_are_rejected() {
        let question =
            Solicitation::new(SOLICITOR_MAC, SOLICITOR, INSIDE).frame(None, SOLICITOR_MAC);
        let mut forwarded = question;
        forwarded[21] = 254;
        assert_eq!(parse(&forwarded), Err(WireError::Unsupported));
        for (at, value) in [(1, 1), (8, 0xff), (25, 0), (25, 2)] {
            assert_eq!(parse(&with(&question, at, value)), Err(WireError::BadLength), "{at}");
        }
        let anonymous = Solicitation::new(SOLICITOR_MAC, Ipv6Addr::UNSPECIFIED, INSIDE);
        assert_eq!(parse(&anonymous.frame(None, SOLICITOR_MAC)), Err(WireError::BadLength));
        let news = Advertisement { solicited: true, ..Advertisement::unsolicited(MAC, INSIDE) };
        assert_eq!(parse(&news.frame(None, MAC)), Err(WireError::BadLength));
        let mut forged = question;
        forged[60] ^= 1;
        assert_eq!(parse(&forged), Err(WireError::BadChecksum));
    }

    #[test]
    fn unknown_ndp_options_are_skipped() {
        let question =
            Solicitation::new(SOLICITOR_MAC, SOLICITOR, INSIDE).frame(None, SOLICITOR_MAC);
        let unknown = with(&question, 24, 14);
        let expected =
            Solicitation { source_mac: None, ..Solicitation::new(MAC, SOLICITOR, INSIDE) };
        assert_eq!(parse(&unknown), Ok(Repr::Solicitation(expected)));
    }

    proptest! {
        #[test]
        fn corrupted_ndp_messages_do_not_panic(flips in prop::collection::vec((0usize..32, any::<u8>()), 0..6)) {
            let mut frame = Solicitation::new(SOLICITOR_MAC, SOLICITOR, INSIDE).frame(None, SOLICITOR_MAC);
            for (at, value) in flips {
                frame = with(&frame, at, value);
            }
            let _ = parse(&frame);
        }
    }
}
