//! An abstraction over IPv4 and IPv6, so that shared code is written once and monomorphized for
//! each IP version.

use crate::{FlowKey, FlowKeyV6, PackedFlow, PackedFlowV6, WireError, icmp, icmpv6, ipv4, ipv6};
use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A flow key for one IP version, with operations on packets of that version.
pub trait IpFlow: Copy + Eq + Debug {
    /// The address type of this IP version.
    type Address: Copy + Into<IpAddr>;
    /// The packed form of the flow key, which workers use in the datapath.
    type Packed: Copy;
    /// A view of an IP packet with validated headers, for this flow key's IP version.
    type View<'a>: Copy;
    /// The parsed fields of the IPv4 or IPv6 header, depending on the flow key's IP version.
    type Repr: Copy;
    /// The length of an IP header without options or extension headers, in bytes.
    const HEADER_LEN: usize;
    /// The protocol number that identifies this IP version in an encapsulating header.
    const PROTOCOL: u8;

    /// Unpacks a flow key.
    fn of_packed(packed: &Self::Packed) -> Self;
    /// Returns the packed form of the flow key.
    fn packed(&self) -> Self::Packed;
    /// Returns the IPv4 flow key, or `None` for IPv6.
    fn as_v4(&self) -> Option<&FlowKey>;
    /// Returns the IP protocol number.
    fn protocol(&self) -> u8;
    /// Returns the flow's source address and port.
    fn source(&self) -> (Self::Address, u16);
    /// Returns the flow's destination address and port.
    fn destination(&self) -> (Self::Address, u16);
    /// Returns the flow key of the opposite direction.
    #[must_use]
    fn reversed(&self) -> Self;

    /// Parses and validates the headers of a packet.
    ///
    /// # Errors
    /// See [`ipv4::View::parse`] and [`ipv6::View::parse`].
    fn view(packet: &[u8]) -> Result<Self::View<'_>, WireError>;
    /// Returns the flow key of a packet, or `None` if the packet is too short to contain its ports.
    fn of(packet: &Self::View<'_>) -> Option<Self>;
    /// Returns whether the packet is an ICMP error or the first fragment of one, whatever it quotes.
    fn is_icmp_error(packet: &Self::View<'_>) -> bool;
    /// For an ICMP error, returns the flow key of the replies to the packet that it quotes; see
    /// [`FlowKey::reply_key_of_icmp_error`].
    fn reply_key_of_icmp_error(packet: &Self::View<'_>) -> Option<Self>;
    /// Returns the length of the IP header and payload, in bytes.
    fn total_len(packet: &Self::View<'_>) -> usize;
    /// Returns the IP header length in bytes, including options or extension headers.
    fn headers_len(packet: &Self::View<'_>) -> usize;
    /// Returns the IP protocol number of the payload.
    fn payload_protocol(packet: &Self::View<'_>) -> u8;
    /// Returns whether the packet is a fragment.
    fn is_fragment(packet: &Self::View<'_>) -> bool;

    /// Writes `header`, with its protocol and payload length replaced, to the start of `into`.
    ///
    /// # Errors
    /// See [`ipv4::Repr::emit`] and [`ipv6::Repr::emit`].
    fn emit(
        header: Self::Repr,
        protocol: u8,
        payload_len: usize,
        into: &mut [u8],
    ) -> Result<(), WireError>;
}

/// Generates the items of the `IpFlow` trait whose code is identical for IPv4 and IPv6.
macro_rules! same_for_both {
    ($version:ident) => {
        type View<'a> = $version::View<'a>;
        type Repr = $version::Repr;
        const HEADER_LEN: usize = $version::HEADER_LEN;

        #[inline]
        fn of_packed(packed: &Self::Packed) -> Self {
            packed.key()
        }

        #[inline]
        fn packed(&self) -> Self::Packed {
            Self::packed(self)
        }

        #[inline]
        fn protocol(&self) -> u8 {
            self.protocol
        }

        #[inline]
        fn source(&self) -> (Self::Address, u16) {
            (self.src, self.src_port)
        }

        #[inline]
        fn destination(&self) -> (Self::Address, u16) {
            (self.dst, self.dst_port)
        }

        #[inline]
        fn reversed(&self) -> Self {
            Self::reversed(self)
        }

        #[inline]
        fn view(packet: &[u8]) -> Result<Self::View<'_>, WireError> {
            $version::View::parse(packet)
        }

        #[inline]
        fn of(packet: &Self::View<'_>) -> Option<Self> {
            Self::of(packet)
        }

        #[inline]
        fn reply_key_of_icmp_error(packet: &Self::View<'_>) -> Option<Self> {
            Self::reply_key_of_icmp_error(packet)
        }

        #[inline]
        fn total_len(packet: &Self::View<'_>) -> usize {
            packet.total_len()
        }

        #[inline]
        fn payload_protocol(packet: &Self::View<'_>) -> u8 {
            packet.protocol()
        }

        fn emit(
            header: Self::Repr,
            protocol: u8,
            payload_len: usize,
            into: &mut [u8],
        ) -> Result<(), WireError> {
            $version::Repr { protocol, payload_len, ..header }.emit(into)
        }
    };
}

impl IpFlow for FlowKey {
    type Address = Ipv4Addr;
    type Packed = PackedFlow;
    const PROTOCOL: u8 = ipv4::PROTOCOL_IPV4;

    same_for_both!(ipv4);

    #[inline]
    fn is_icmp_error(packet: &Self::View<'_>) -> bool {
        packet.protocol() == ipv4::PROTOCOL_ICMP
            && packet.fragment_offset() == 0
            && packet.payload().first().is_some_and(|it| icmp::is_error(*it))
    }

    #[inline]
    fn as_v4(&self) -> Option<&FlowKey> {
        Some(self)
    }

    #[inline]
    fn headers_len(packet: &Self::View<'_>) -> usize {
        packet.header_len()
    }

    #[inline]
    fn is_fragment(packet: &Self::View<'_>) -> bool {
        packet.is_fragment()
    }
}

impl IpFlow for FlowKeyV6 {
    type Address = Ipv6Addr;
    type Packed = PackedFlowV6;
    const PROTOCOL: u8 = ipv6::PROTOCOL_IPV6;

    same_for_both!(ipv6);

    #[inline]
    fn is_icmp_error(packet: &Self::View<'_>) -> bool {
        packet.protocol() == ipv6::PROTOCOL_ICMPV6
            && packet.fragment().is_none_or(|it| it.offset == 0)
            && packet.payload().first().is_some_and(|it| icmpv6::is_error(*it))
    }

    #[inline]
    fn as_v4(&self) -> Option<&FlowKey> {
        None
    }

    #[inline]
    fn headers_len(packet: &Self::View<'_>) -> usize {
        packet.headers_len()
    }

    #[inline]
    fn is_fragment(packet: &Self::View<'_>) -> bool {
        packet.fragment().is_some()
    }
}
