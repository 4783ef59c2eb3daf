//! The code that leaves the kernel its own flows on the gateway's ports.
//!
//! Masquerading keeps a host's source port, even 500 or 4500. If such a host connects to one of the
//! gateway's peers, both tunnels have the same addresses and ports, and only their SPIs differ.

use super::{
    CONTEXT, FLOW, FLOWS_MAX, FRAME, Filter, IP, KEY, KEY_ESP_SPI, KEY_IKE_SPI, KEY_PORT,
    KEY_PROTOCOL, KEY_VERSION, NEXT_HEADER, OFFSET, SKB_PRIORITY, SKB_SEGMENT_SIZE, SPI_KEY,
    TC_CONTINUE, UDP_OFFSET, VALUE, VERDICT, Verdict, flow_key, ipv4_key, ipv6, prologue, read,
    read_or, wire,
};
use crate::bpf::Operation::{Add, And};
use crate::bpf::Register::{R0, R1, R2, R3, R4, Stack};
use crate::bpf::Size::{U8, U16, U32, U64};
use crate::bpf::Test::{Below, Differs, Equal};
use crate::bpf::{Assembler, Helper};
use crate::own_spis::SPI_KEY_BITS;
use crate::packet_ring::OWN_PRIORITY;
use crate::sys::bpf::{Hook, load};
use holdfast_packet::ethernet::{TYPE_IPV4, TYPE_IPV6};
use holdfast_packet::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use holdfast_packet::{tcp, udp};
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;

/// The UDP payload replaces the IP header on the stack once [`FLOW`] is complete.
const PAYLOAD: i16 = IP;

/// The length field of a UDP header at [`PAYLOAD`], and its value in a NAT keepalive.
const UDP_LENGTH: i16 = PAYLOAD + 4;
const KEEPALIVE_LEN: u16 = 9;

/// The front of an IKE header (RFC 7296, 3.1).
const INITIATOR_SPI: i16 = PAYLOAD;
const RESPONDER_SPI: i16 = PAYLOAD + 8;
const EXCHANGE: i16 = PAYLOAD + 18;
const FLAGS: i16 = PAYLOAD + 19;
const IKE_FRONT_LEN: i32 = 20;
const IKE_SA_INIT: i32 = 34;
const FLAG_INITIATOR: i32 = 0x08;

/// The length of an ESP SPI, and of the zeros that mark IKE in its place (RFC 3948, 2.2).
const SPI_LEN: i32 = 4;
/// The most datagrams that the kernel merges when it receives them (`UDP_GRO_CNT_MAX`).
const MERGED_MAX: usize = 64;

/// The value of a flow that has had no packet since the last round of expiry. No flow is recorded
/// with this verdict.
const IDLE: Verdict = Verdict::Kernel;

impl Filter {
    /// Removes the flows on the IKE ports that have had no packet since the previous call. Otherwise
    /// the gateway would never again see a partner's unknown SPIs, and could not report a lost SA.
    pub(crate) fn expire_ike_flows(&self) {
        let flows = &self.kernel_flows;
        // A key that was listed twice must not age twice.
        let keys: BTreeSet<_> = flows.keys().take(FLOWS_MAX as usize).collect();

        for key in &keys {
            // The kernel may remove a flow at any time, and the next call repeats a failed change.
            let Ok(value) = flows.get(key) else { continue };
            if value != Verdict::Translated as u32 {
                let _ = flows.set(key, (value != IDLE as u32).then_some(IDLE as u32));
            }
        }
    }

    /// Loads the program that records the kernel's flows on the gateway's ports. It runs before a packet
    /// leaves, so no reply can be earlier.
    pub(crate) fn for_egress(&self, has_nat: bool) -> io::Result<OwnedFd> {
        let mut code = prologue();
        code.load(R0, U32, CONTEXT, SKB_PRIORITY);
        code.jump_if(R0, Differs, OWN_PRIORITY.cast_signed(), "of kernel");
        if has_nat {
            self.end_translated_flow(&mut code);
        }
        code.label("kernel").set(R0, TC_CONTINUE).exit();

        self.record_flow(code.label("of kernel"));
        load(Hook::TrafficControl, code.label("kernel").set(R0, TC_CONTINUE).exit().finish())
    }

    /// Adds the code for the gateway's own packets. Flows on NAT ports have no timeout, so a peer's
    /// packet must end an earlier flow of the kernel on its port.
    fn end_translated_flow(&self, code: &mut Assembler) {
        sent_ipv4(code, "kernel");
        read(code, NEXT_HEADER, 4);
        flow_key(code, [IP + 16, IP + 12], [NEXT_HEADER + 2, NEXT_HEADER]);

        code.map(R1, self.kernel_flows.number()).point(R2, FLOW).call(Helper::MapLookup);
        code.jump_if(R0, Equal, 0, "kernel").load(R0, U32, R0, 0);
        code.jump_if(R0, Differs, Verdict::Translated as i32, "kernel");
        code.map(R1, self.kernel_flows.number()).point(R2, FLOW).call(Helper::MapDelete);
    }

    /// Adds the code for the kernel's packets.
    fn record_flow(&self, code: &mut Assembler) {
        sent_ipv4(code, "not IPv4");
        code.jump("ports").label("not IPv4").jump_if(R0, Differs, wire(TYPE_IPV6), "kernel");
        ipv6(code, IP + 8);
        read(code.jump("kernel").label("ports"), NEXT_HEADER, 4);

        code.load(R1, U16, Stack, NEXT_HEADER).insert(KEY_PORT);
        code.map(R1, self.rules.number()).point(R2, KEY).call(Helper::MapLookup);
        code.jump_if(R0, Equal, 0, "kernel").load(VERDICT, U32, R0, 0);
        code.jump_if(VERDICT, Below, Verdict::Tunnel as i32, "kernel");
        code.load(R1, U8, Stack, KEY_PROTOCOL).jump_if(R1, Equal, PROTOCOL_TCP.into(), "tcp");
        code.jump_if(R1, Differs, PROTOCOL_UDP.into(), "kernel");

        code.jump_if(VERDICT, Differs, Verdict::Tunnel as i32, "record");
        code.put_value(R0, Verdict::SharedTunnel as i32).jump("record");

        // The kernel's reset of a stray segment starts no flow.
        read(code.label("tcp").apply(OFFSET, Add, 12), NEXT_HEADER + 8, 4);
        code.load(R0, U8, Stack, NEXT_HEADER + 9).apply(R0, And, tcp::FLAG_RST.into());
        code.jump_if(R0, Differs, 0, "kernel");

        any_flow_key(code.label("record"), [IP + 16, IP + 12], [NEXT_HEADER + 2, NEXT_HEADER]);
        code.map(R1, self.kernel_flows.number()).point(R2, FLOW).call(Helper::MapLookup);
        code.jump_if(R0, Equal, 0, "update").load(R0, U32, R0, 0);
        code.jump_if(R0, Differs, IDLE as i32, "kernel");

        code.label("update").store(VALUE, VERDICT);
        code.map(R1, self.kernel_flows.number()).point(R2, FLOW).point(R3, VALUE).set(R4, 0);
        code.call(Helper::MapUpdate);
    }

    /// Adds code that replaces [`Verdict::Ike`] or [`Verdict::SharedTunnel`] with the packet's receiver.
    pub(super) fn divide_ike_port(&self, code: &mut Assembler) {
        code.store(UDP_OFFSET, OFFSET);
        any_flow_key(code, [IP + 12, IP + 16], [NEXT_HEADER, NEXT_HEADER + 2]);
        code.map(R1, self.kernel_flows.number()).point(R2, FLOW).call(Helper::MapLookup);
        code.jump_if(R0, Equal, 0, "own SA");

        code.put(SPI_KEY, SPI_KEY_BITS.cast_signed()).put(KEY_IKE_SPI, 0);

        // A NAT keepalive has no SPI, but the padding of its frame would be read as one.
        read_or(code, PAYLOAD, udp::HEADER_LEN as i32, "other SA");
        code.load(R0, U16, Stack, UDP_LENGTH).jump_if(R0, Equal, wire(KEEPALIVE_LEN), "other SA");

        code.apply(OFFSET, Add, udp::HEADER_LEN as i32);
        code.jump_if(VERDICT, Equal, Verdict::Ike as i32, "ike");
        read_or(code, PAYLOAD, SPI_LEN, "other SA");
        jump_if_spis_differ(code, "mixed");
        code.load(R1, U32, Stack, PAYLOAD).jump_if(R1, Equal, 0, "marker");
        code.insert(KEY_ESP_SPI).jump("find SA");

        code.label("marker").load(OFFSET, U64, Stack, UDP_OFFSET);
        code.apply(OFFSET, Add, udp::HEADER_LEN as i32 + SPI_LEN);
        read_or(code.label("ike"), PAYLOAD, IKE_FRONT_LEN, "other SA");
        code.load(R1, U64, Stack, INITIATOR_SPI).load(R0, U8, Stack, FLAGS);
        code.apply(R0, And, FLAG_INITIATOR).jump_if(R0, Equal, 0, "local SPI");
        code.load(R1, U64, Stack, RESPONDER_SPI).jump_if(R1, Differs, 0, "local SPI");
        // A new request names no receiver, and no host may keep a peer from logging in.
        code.load(R0, U8, Stack, EXCHANGE).jump_if(R0, Equal, IKE_SA_INIT, "own SA");

        code.label("local SPI").store(KEY_IKE_SPI, R1);
        code.map(R1, self.spis.sent.number()).point(R2, KEY_IKE_SPI).call(Helper::MapLookup);
        code.jump_if(R0, Differs, 0, "own SA").label("find SA");
        code.map(R1, self.spis.sas.number()).point(R2, SPI_KEY).call(Helper::MapLookup);
        code.jump_if(R0, Differs, 0, "own SA");

        // A flow that only receives is in use too. A NAT keepalive skips this code, because it may
        // be meant for the gateway.
        code.map(R1, self.kernel_flows.number()).point(R2, FLOW).call(Helper::MapLookup);
        code.jump_if(R0, Equal, 0, "other SA").put_value(R0, Verdict::Ike as i32);

        code.label("other SA").set(VERDICT, Verdict::Kernel as i32).jump("divided");
        code.label("mixed").set(VERDICT, Verdict::Mixed as i32).jump("divided");
        code.label("own SA").copy(R0, VERDICT).set(VERDICT, Verdict::Holdfast as i32);
        code.jump_if(R0, Equal, Verdict::Ike as i32, "divided")
            .set(VERDICT, Verdict::Tunnel as i32);
        code.label("divided").load(OFFSET, U64, Stack, UDP_OFFSET);
    }
}

/// Adds code that makes the key from the source of an IPv4 packet that has ports. For another frame, it
/// jumps to `label` with the Ethernet type in `R0`.
fn sent_ipv4(code: &mut Assembler, label: &'static str) {
    read(code, FRAME, 34);
    code.load(R0, U16, Stack, FRAME + 12).jump_if(R0, Differs, wire(TYPE_IPV4), label);
    code.load(R0, U16, Stack, IP + 6).apply(R0, And, wire(0x1fff));
    ipv4_key(code.jump_if(R0, Differs, 0, "kernel"), IP + 12);
}

/// Adds the code of [`flow_key`] for both IP versions. The sum of two IPv6 addresses is exact enough,
/// because a mistake affects only packets with unknown SPIs.
fn any_flow_key(code: &mut Assembler, addresses_v4: [i16; 2], ports: [i16; 2]) {
    code.load(R0, U32, Stack, KEY_VERSION).jump_if(R0, Differs, 4, "IPv6 flow");
    flow_key(code, addresses_v4, ports);
    code.jump("flow");

    code.label("IPv6 flow").set(R1, 0);
    for at in (IP + 8..IP + 40).step_by(8) {
        code.load(R0, U64, Stack, at).add(R1, R0);
    }
    code.store(FLOW, R1).transfer(FLOW + 8, U16, ports[0]);
    code.load(R1, U16, Stack, ports[1]).insert(FLOW + 10).label("flow");
}

/// Adds a jump for a merged frame in which a datagram begins differently from the first, which is at
/// [`OFFSET`]. The kernel merges by addresses and ports alone.
fn jump_if_spis_differ(code: &mut Assembler, label: &'static str) {
    code.load(R0, U32, CONTEXT, SKB_SEGMENT_SIZE).jump_if(R0, Equal, 0, "one SPI");
    for _ in 1..MERGED_MAX {
        code.load(R0, U32, CONTEXT, SKB_SEGMENT_SIZE).add(OFFSET, R0);
        read_or(code, PAYLOAD + 8, SPI_LEN, "one SPI");
        code.load(R0, U32, Stack, PAYLOAD).load(R1, U32, Stack, PAYLOAD + 8);
        code.jump_if_equal([R0, R1], "same SPI").jump(label).label("same SPI");
    }
    code.label("one SPI");
}
