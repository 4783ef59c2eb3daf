//! The BPF filter that divides received frames between Holdfast and the kernel.
//!
//! A packet's destination address, protocol and port form one key, so a single longest-prefix lookup
//! decides about networks, addresses and ports alike. A frame that matches no rule, or that cannot be
//! parsed, belongs to the kernel.

pub(crate) mod fanout;
mod kernel_flows;
mod merged;

use crate::bpf::Operation::{Add, And, ShiftLeft};
use crate::bpf::Register::{self, R0, R1, R2, R3, R4, R6, R7, R8, R9, Stack};
use crate::bpf::Size::{U8, U16, U32, U64};
use crate::bpf::Test::{Above, Below, Differs, Equal};
use crate::bpf::{Assembler, Helper};
use crate::port_ages::{AGE_MAX, FIRST_UDP, PortAges};
use crate::sys::bpf::{Hook, Map, MapKind, load};
use crate::{Network, OwnSpis};
use holdfast_packet::ethernet::{TYPE_ARP, TYPE_IPV4, TYPE_IPV6};
use holdfast_packet::ipv4::{PROTOCOL_ICMP, PROTOCOL_TCP};
use holdfast_packet::ipv6::PROTOCOL_ICMPV6;
use holdfast_packet::{MacAddr, mld, probe};
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// The limit on rules. The table takes memory only for those that exist.
const RULES_MAX: u32 = 1 << 22;
/// The number of fragmented datagrams whose verdict is remembered for their later fragments.
const DATAGRAMS_MAX: u32 = 8_192;
/// The number of the kernel's flows on the gateway's ports that are remembered. The idlest are
/// forgotten, until they send again.
const FLOWS_MAX: u32 = 32_768;

/// The receiver of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Kernel,
    Both,
    Holdfast,
    /// Holdfast, at an address and port that receive ESP.
    Tunnel,
    /// Holdfast while the port is in use (see [`PortAges`]), except for the kernel's own flows.
    Translated,
    /// Holdfast, except for the packets of the kernel's own flows that have none of the [`OwnSpis`].
    Ike,
    /// The same for the port for NAT traversal. The egress program puts it in the place of `Tunnel` at
    /// the kernel's first flow, so that ESP needs no further lookup on other machines.
    SharedTunnel,
    /// Both, for a merged frame with several SPIs in a flow of the kernel. No rule has this verdict.
    Mixed,
}

/// The packets that a rule matches: a prefix of these fields.
///
/// ```text
///   IP version (4 bytes) | address (16) | protocol (1) | is a later fragment (1) | port (2)
/// ```
///
/// An IPv4 address is padded at its end. The port of an ICMP message is its type and code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pattern {
    bits: u8,
    fields: [u8; 24],
}

impl Pattern {
    pub(crate) fn network(network: Network) -> Self {
        let (version, address) = match network.network() {
            IpAddr::V4(address) => (4_u32, u128::from(address.to_bits()) << 96),
            IpAddr::V6(address) => (6, address.to_bits()),
        };
        let mut fields = [0; 24];
        fields[..4].copy_from_slice(&version.to_ne_bytes());
        fields[4..20].copy_from_slice(&address.to_be_bytes());
        Self { bits: 32 + network.prefix_len(), fields }
    }

    fn within(address: IpAddr, rest: [u8; 4], bits: u8) -> Self {
        let mut fields = Self::network(address.into()).fields;
        fields[20..].copy_from_slice(&rest);
        Self { bits: 160 + bits, fields }
    }

    pub(crate) fn protocol(address: IpAddr, protocol: u8) -> Self {
        Self::within(address, [protocol, 0, 0, 0], 8)
    }

    /// Matches the fragments that arrive before their first fragment.
    pub(crate) fn early_fragments(address: IpAddr, protocol: u8) -> Self {
        Self::within(address, [protocol, 1, 0, 0], 16)
    }

    /// Matches the ports that begin with the first `bits` of `port`.
    pub(crate) fn ports(address: IpAddr, protocol: u8, port: u16, bits: u8) -> Self {
        let [high, low] = port.to_be_bytes();
        Self::within(address, [protocol, 0, high, low], 16 + bits)
    }
}

/// The prefix length of a key that has all fields.
const KEY_BITS: i32 = 192;

/// The places on the program's stack. The frame begins where its IP header is aligned.
const FRAME: i16 = -62;
const IP: i16 = FRAME + 14;
const NEXT_HEADER: i16 = -72;
const KEY: i16 = -104;
const KEY_VERSION: i16 = KEY + 4;
const KEY_ADDRESS: i16 = KEY + 8;
const KEY_PROTOCOL: i16 = KEY + 24;
const KEY_IS_LATER: i16 = KEY + 25;
const KEY_PORT: i16 = KEY + 26;
/// The last four bytes of a fragment's source address, and its identification.
const DATAGRAM: i16 = -112;
const VALUE: i16 = -120;
/// The remote and the local address, the remote and the local port, and the protocol of an IPv4 flow.
const FLOW: i16 = -136;
const UDP_OFFSET: i16 = FLOW - 8;
/// A key in the table of the gateway's SAs.
const SPI_KEY: i16 = UDP_OFFSET - 16;
const KEY_ESP_SPI: i16 = SPI_KEY + 4;
const KEY_IKE_SPI: i16 = SPI_KEY + 8;

const CONTEXT: Register = R6;
/// The offset of the next header in the frame.
const OFFSET: Register = R7;
/// The fragment offset and More Fragments flag, which are 0 for a whole packet.
const FRAGMENT: Register = R8;
const VERDICT: Register = R9;

/// The offsets of fields in `struct __sk_buff`.
const SKB_PACKET_TYPE: i16 = 4;
const SKB_HAS_VLAN: i16 = 20;
const SKB_VLAN_TAG: i16 = 24;
const SKB_PRIORITY: i16 = 32;
const SKB_SEGMENT_SIZE: i16 = 176;

pub(crate) const TC_CONTINUE: i32 = -1;
const TC_DROP: i32 = 2;

const IPV6_FRAGMENT_HEADER: i32 = 44;
const IPV6_MULTICAST_MAC: i32 = 0x3333;
const NEIGHBOUR_SOLICITATION: i32 = 135;
const NEIGHBOUR_ADVERTISEMENT: i32 = 136;
/// The offset of an MLD message in its frame, after a Hop-by-Hop Options header of the usual 8 bytes.
const MLD_OFFSET: i32 = 62;

/// Returns a 16-bit header field as the program loads it.
fn wire(value: u16) -> i32 {
    value.to_be().into()
}

/// The TAP device that gets the frames which must not enter a packet ring.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tap {
    pub(crate) index: u32,
    /// Whether merged ESP in UDP needs the device too, because the kernel cannot describe it.
    pub(crate) takes_esp: bool,
}

/// The tables of one interface's filter.
#[derive(Debug)]
pub(crate) struct Filter {
    rules: Map<28>,
    datagrams: Map<8>,
    /// The flows that the kernel has on the gateway's ports, for a socket or by masquerading. The value
    /// is the verdict of the port's rule, unless [`Self::expire_ike_flows`] has marked the flow.
    kernel_flows: Arc<Map<16>>,
    pub(crate) spis: Arc<OwnSpis>,
    macs: Vec<MacAddr>,
    pub(crate) tap: Tap,
    pub(crate) ages: Arc<PortAges>,
}

impl Filter {
    /// Creates a filter without rules for the frames that are sent to `macs`.
    pub(crate) fn new(macs: Vec<MacAddr>, tap: Tap, ages: Arc<PortAges>) -> io::Result<Self> {
        Ok(Self {
            rules: Map::new(MapKind::LongestPrefix, RULES_MAX)?,
            datagrams: Map::new(MapKind::LeastRecentlyUsed, DATAGRAMS_MAX)?,
            kernel_flows: Map::new(MapKind::LeastRecentlyUsed, FLOWS_MAX)?.into(),
            spis: OwnSpis::new()?.into(),
            macs,
            tap,
            ages,
        })
    }

    /// Creates another filter for the same frames.
    pub(crate) fn without_rules(&self) -> io::Result<Self> {
        Ok(Self {
            rules: Map::new(MapKind::LongestPrefix, RULES_MAX)?,
            datagrams: Map::new(MapKind::LeastRecentlyUsed, DATAGRAMS_MAX)?,
            kernel_flows: Arc::clone(&self.kernel_flows),
            spis: Arc::clone(&self.spis),
            macs: self.macs.clone(),
            tap: self.tap,
            ages: Arc::clone(&self.ages),
        })
    }

    /// Sets a rule, or removes it if `verdict` is `None`.
    pub(crate) fn set(&self, pattern: &Pattern, verdict: Option<Verdict>) -> io::Result<()> {
        let mut key = [0; 28];
        key[..4].copy_from_slice(&u32::from(pattern.bits).to_ne_bytes());
        key[4..].copy_from_slice(&pattern.fields);
        self.rules.set(&key, verdict.map(|verdict| verdict as u32))
    }

    /// Loads the program that admits frames to the packet sockets.
    pub(crate) fn for_sockets(&self) -> io::Result<OwnedFd> {
        let mut code = self.classifier();
        code.jump_if(VERDICT, Equal, Verdict::Kernel as i32, "kernel");
        self.jump_if_fit_for_ring(&mut code, "ring");
        code.jump("kernel");
        code.label("ring").set(R0, i32::MAX).exit();
        load(Hook::Socket, code.label("kernel").set(R0, 0).exit().finish())
    }

    /// Loads the program that keeps Holdfast's frames from the kernel.
    pub(crate) fn for_ingress(&self) -> io::Result<OwnedFd> {
        let mut code = self.classifier();
        code.jump_if(VERDICT, Above, Verdict::Both as i32, "claimed");
        code.label("kernel").set(R0, TC_CONTINUE).exit();
        self.jump_if_fit_for_ring(code.label("claimed"), "drop");
        let tap = self.tap.index.cast_signed();
        code.jump_if(VERDICT, Equal, Verdict::Mixed as i32, "copy");
        code.set(R1, tap).set(R2, 0).call(Helper::Redirect).exit();
        code.label("copy").copy(R1, CONTEXT).set(R2, tap).set(R3, 0).call(Helper::CloneRedirect);
        code.set(R0, TC_CONTINUE).exit();
        load(Hook::TrafficControl, code.label("drop").set(R0, TC_DROP).exit().finish())
    }

    /// Loads the program that drops Holdfast's frames while no daemon takes them.
    pub(crate) fn for_guard(&self) -> io::Result<OwnedFd> {
        let mut code = self.classifier();
        code.jump_if(VERDICT, Equal, Verdict::Mixed as i32, "kernel");
        code.jump_if(VERDICT, Above, Verdict::Both as i32, "drop");
        code.label("kernel").set(R0, TC_CONTINUE).exit();
        load(Hook::TrafficControl, code.label("drop").set(R0, TC_DROP).exit().finish())
    }

    /// Returns code that either sets [`VERDICT`] or jumps to the label `kernel`.
    fn classifier(&self) -> Assembler {
        let mut code = prologue();
        self.ethernet(&mut code);
        ipv4(&mut code);
        ipv6(code.label("ipv6"), IP + 24);

        code.label("later fragment").set(R1, 1).insert(KEY_IS_LATER);
        code.map(R1, self.datagrams.number()).point(R2, DATAGRAM).call(Helper::MapLookup);
        code.jump_if(R0, Equal, 0, "lookup").load(VERDICT, U32, R0, 0).jump("decided");

        read(code.label("ports"), NEXT_HEADER, 4);
        code.load(R1, U16, Stack, NEXT_HEADER).load(R0, U8, Stack, KEY_PROTOCOL);
        code.jump_if(R0, Equal, PROTOCOL_ICMP.into(), "port");
        code.jump_if(R0, Equal, PROTOCOL_ICMPV6.into(), "port");
        code.load(R1, U16, Stack, NEXT_HEADER + 2).label("port").insert(KEY_PORT);

        code.label("lookup").set(VERDICT, Verdict::Kernel as i32);
        code.map(R1, self.rules.number()).point(R2, KEY).call(Helper::MapLookup);
        code.jump_if(R0, Equal, 0, "no rule").load(VERDICT, U32, R0, 0);

        code.jump_if(VERDICT, Below, Verdict::Translated as i32, "no rule");
        code.jump_if(VERDICT, Equal, Verdict::Translated as i32, "translated");
        self.divide_ike_port(&mut code);
        code.jump("no rule").label("translated");

        code.load(R1, U16, Stack, KEY_PORT).load(R0, U8, Stack, KEY_PROTOCOL);
        code.jump_if(R0, Equal, PROTOCOL_TCP.into(), "age").apply(R1, Add, FIRST_UDP.cast_signed());
        code.label("age").store(VALUE, R1).set(VERDICT, Verdict::Kernel as i32);
        code.map(R1, self.ages.map.number()).point(R2, VALUE).call(Helper::MapLookup);
        code.jump_if(R0, Equal, 0, "no rule").load(R0, U32, R0, 0);
        code.jump_if(R0, Above, AGE_MAX.cast_signed(), "no rule");
        flow_key(&mut code, [IP + 12, IP + 16], [NEXT_HEADER, NEXT_HEADER + 2]);
        code.map(R1, self.kernel_flows.number()).point(R2, FLOW).call(Helper::MapLookup);
        code.jump_if(R0, Differs, 0, "no rule");
        code.set(VERDICT, Verdict::Holdfast as i32).label("no rule");

        code.jump_if(FRAGMENT, Equal, 0, "whole").store(VALUE, VERDICT);
        code.map(R1, self.datagrams.number()).point(R2, DATAGRAM).point(R3, VALUE).set(R4, 0);
        code.call(Helper::MapUpdate).jump("decided");

        code.label("whole").jump_if(VERDICT, Differs, Verdict::Kernel as i32, "decided");
        code.load(R0, U8, Stack, KEY_PROTOCOL);
        code.jump_if(R0, Equal, PROTOCOL_ICMPV6.into(), "icmpv6");
        code.jump_if(R0, Differs, mld::PROTOCOL_HOP_BY_HOP.into(), "kernel");
        code.load(R0, U16, Stack, FRAME).jump_if(R0, Differs, IPV6_MULTICAST_MAC, "kernel");
        code.copy(R1, CONTEXT).set(R2, MLD_OFFSET).point(R3, NEXT_HEADER).set(R4, 4);
        code.call(Helper::SkbLoadBytes).jump_if(R0, Differs, 0, "kernel");
        code.load(R0, U8, Stack, NEXT_HEADER).jump_if(R0, Equal, mld::TYPE_QUERY.into(), "both");
        code.jump("kernel").label("icmpv6");
        code.load(R0, U8, Stack, KEY_PORT).jump_if(R0, Equal, NEIGHBOUR_SOLICITATION, "both");
        code.jump_if(R0, Differs, NEIGHBOUR_ADVERTISEMENT, "kernel");
        code.label("both").set(VERDICT, Verdict::Both as i32).label("decided");
        code
    }

    /// Adds the code for the link layer, which falls through for IPv4.
    fn ethernet(&self, code: &mut Assembler) {
        code.load(R0, U32, CONTEXT, SKB_PACKET_TYPE);
        code.jump_if(R0, Equal, libc::PACKET_OUTGOING.into(), "kernel");
        code.load(R0, U32, CONTEXT, SKB_HAS_VLAN).jump_if(R0, Equal, 0, "untagged");
        code.load(R0, U32, CONTEXT, SKB_VLAN_TAG).apply(R0, And, 0xfff);
        code.jump_if(R0, Differs, 0, "kernel").label("untagged");
        read(code, FRAME, 34);
        code.load(R1, U16, Stack, FRAME + 12).jump_if(R1, Equal, wire(TYPE_ARP), "both");
        for mac in &self.macs {
            for (at, part) in [0, 2, 4].into_iter().zip(mac.0.as_chunks().0) {
                code.load(R0, U16, Stack, FRAME + at);
                code.jump_if(R0, Differs, u16::from_ne_bytes(*part).into(), "other MAC");
            }
            code.jump("ours").label("other MAC");
        }
        code.load(R0, U16, Stack, FRAME).jump_if(R0, Differs, IPV6_MULTICAST_MAC, "kernel");
        code.label("ours").set(VERDICT, Verdict::Holdfast as i32);
        code.jump_if(R1, Equal, wire(probe::ETHER_TYPE), "decided");
        code.jump_if(R1, Equal, wire(TYPE_IPV6), "ipv6");
        code.jump_if(R1, Differs, wire(TYPE_IPV4), "kernel");
    }
}

/// Returns the code that initializes the registers and the stack.
fn prologue() -> Assembler {
    let mut code = Assembler::default();
    code.copy(CONTEXT, R1).set(OFFSET, 0).set(FRAGMENT, 0);
    // The verifier of Linux 6.1 also follows mispredicted branches, which can read these early.
    code.put(KEY, KEY_BITS).put(KEY_PROTOCOL, 0).put(DATAGRAM, 0);
    // Without `CAP_PERFMON`, the verifier lets a helper write only to initialized memory.
    for at in (NEXT_HEADER..IP + 40).step_by(8) {
        code.put(at, 0);
    }
    code
}

/// Adds code that fills [`FLOW`] from these places, each pair with the remote end first.
fn flow_key(code: &mut Assembler, addresses: [i16; 2], ports: [i16; 2]) {
    code.transfer(FLOW, U32, addresses[0]).load(R1, U32, Stack, addresses[1]).insert(FLOW + 4);
    code.transfer(FLOW + 8, U16, ports[0]).load(R1, U16, Stack, ports[1]).insert(FLOW + 10);
    code.load(R1, U8, Stack, IP + 9).insert(FLOW + 12);
}

/// Adds code that puts the IPv4 address at `address` and the protocol into the key, and sets [`OFFSET`].
fn ipv4_key(code: &mut Assembler, address: i16) {
    code.set(R1, 4).insert(KEY_VERSION).transfer(KEY_ADDRESS, U32, address);
    code.put(KEY_ADDRESS + 8, 0);
    code.transfer(KEY_PROTOCOL, U8, IP + 9);
    code.load(OFFSET, U8, Stack, IP).apply(OFFSET, And, 0xf);
    code.apply(OFFSET, ShiftLeft, 2).apply(OFFSET, Add, 14);
}

/// Adds code that copies `len` bytes at [`OFFSET`] to the stack, and leaves a shorter frame to the
/// kernel.
fn read(code: &mut Assembler, to: i16, len: i32) {
    read_or(code, to, len, "kernel");
}

/// Adds code that copies `len` bytes at [`OFFSET`] to the stack, or else jumps to `label`. Direct
/// packet access would need `CAP_PERFMON` on Linux 6.1.
fn read_or(code: &mut Assembler, to: i16, len: i32, label: &'static str) {
    code.copy(R1, CONTEXT).copy(R2, OFFSET).point(R3, to).set(R4, len);
    code.call(Helper::SkbLoadBytes).jump_if(R0, Differs, 0, label);
}

/// Adds the code for an IPv4 header, which continues at `ports` or `later fragment`.
fn ipv4(code: &mut Assembler) {
    ipv4_key(code, IP + 16);
    code.load(FRAGMENT, U16, Stack, IP + 6).apply(FRAGMENT, And, wire(0x3fff));
    code.jump_if(FRAGMENT, Equal, 0, "ports");
    code.transfer(DATAGRAM, U32, IP + 12).load(R1, U16, Stack, IP + 4).insert(DATAGRAM + 4);
    code.load(R1, U8, Stack, IP + 9).insert(DATAGRAM + 6);
    code.load(R1, U8, Stack, IP + 19).insert(DATAGRAM + 7);
    code.jump_if(FRAGMENT, Equal, wire(0x2000), "ports").jump("later fragment");
}

/// Adds the code for an IPv6 header, which continues at `ports` or falls through for a later fragment.
/// The key gets the address at `address`.
fn ipv6(code: &mut Assembler, address: i16) {
    read(code, FRAME, 54);
    code.set(R1, 6).insert(KEY_VERSION).set(OFFSET, 54);
    code.transfer(KEY_ADDRESS, U64, address).transfer(KEY_ADDRESS + 8, U64, address + 8);
    code.transfer(KEY_PROTOCOL, U8, IP + 6).jump_if(R0, Differs, IPV6_FRAGMENT_HEADER, "ports");
    read(code, NEXT_HEADER, 8);
    code.transfer(KEY_PROTOCOL, U8, NEXT_HEADER).apply(OFFSET, Add, 8);
    code.transfer(DATAGRAM, U32, IP + 20)
        .load(R1, U32, Stack, NEXT_HEADER + 4)
        .insert(DATAGRAM + 4);
    code.load(FRAGMENT, U16, Stack, NEXT_HEADER + 2).apply(FRAGMENT, And, wire(0xfff9));
    code.jump_if(FRAGMENT, Equal, 0, "ports").jump_if(FRAGMENT, Equal, wire(1), "ports");
}
