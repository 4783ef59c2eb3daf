//! The program that gives each frame to the ring of the worker that has its SA.
//!
//! ESP names its worker in the SPI. For cleartext, a worker that had to hand a packet off enters the
//! right worker into [`Destinations`], so only the first packets for a destination change cores. All
//! other frames are spread by their flow. A wrong choice costs only a hand-off.

use super::{CONTEXT, OFFSET, read_or, wire};
use crate::bpf::Operation::{Add, And, Multiply, ShiftLeft, ShiftRight, Xor};
use crate::bpf::Register::{self, R0, R1, R2, R8, R9, Stack};
use crate::bpf::Size::{U8, U16, U32};
use crate::bpf::Test::{Differs, Equal};
use crate::bpf::{Assembler, Helper};
use crate::destinations::{BY_BLOCK, Destinations, MULTIPLIER, UNKNOWN};
use crate::sys::bpf::{Hook, load};
use holdfast_packet::ipv4::{PROTOCOL_ESP, PROTOCOL_TCP, PROTOCOL_UDP};
use holdfast_packet::{Destination, ipv4, ipv6, udp};
use std::io;
use std::os::fd::OwnedFd;

/// The places on the program's stack.
const IP: i16 = -40;
const PORTS: i16 = -48;
const SPI: i16 = -56;
const PROTOCOL: i16 = -64;
const INDEX: i16 = -72;
const TAG: i16 = -80;

/// The two addresses, each folded into 32 bits.
const TO: Register = R8;
const FROM: Register = R9;

/// Loads the program for `workers` rings. The kernel takes its result modulo that number, and shows
/// it a received frame from the IP header on.
pub(crate) fn program(
    destinations: &Destinations,
    workers: u16,
    nat_traversal_port: u16,
) -> io::Result<OwnedFd> {
    let mut code = Assembler::default();
    code.copy(CONTEXT, R1).set(OFFSET, 0).set(TO, 0).set(FROM, 0);
    for at in (TAG..0).step_by(8) {
        code.put(at, 0);
    }
    ip_header(&mut code);

    code.load(R0, U8, Stack, PROTOCOL).jump_if(R0, Equal, PROTOCOL_ESP.into(), "ESP");
    code.jump_if(R0, Equal, PROTOCOL_TCP.into(), "ports");
    code.jump_if(R0, Differs, PROTOCOL_UDP.into(), "cleartext");
    read_or(code.label("ports"), PORTS, 4, "cleartext");
    code.load(R0, U8, Stack, PROTOCOL).jump_if(R0, Differs, PROTOCOL_UDP.into(), "cleartext");
    code.load(R0, U16, Stack, PORTS + 2);
    code.jump_if(R0, Differs, wire(nat_traversal_port), "cleartext");
    code.apply(OFFSET, Add, udp::HEADER_LEN as i32);

    // IKE has zeros in place of an SPI, and a NAT keepalive is too short for one.
    read_or(code.label("ESP"), SPI, 4, "flow");
    code.load(R0, U32, Stack, SPI).jump_if(R0, Equal, 0, "flow");
    let mask = u32::from(workers).next_power_of_two() - 1;
    code.load(R0, U8, Stack, SPI + 3).apply(R0, And, mask.cast_signed()).exit();

    look_up(code.label("cleartext"), destinations);
    code.jump_if(R0, Differs, BY_BLOCK.into(), "known");
    code.load(R1, U16, Stack, PORTS + 2).swap_port(R1);
    code.apply(R1, ShiftRight, Destination::BLOCK_PORTS.ilog2().cast_signed());
    code.apply(R1, ShiftLeft, 16).apply(TO, Xor, -1).xor(TO, R1);
    look_up(&mut code, destinations);
    code.label("known").apply(R0, Add, -1).exit();

    code.label("flow").load(R0, U32, Stack, PORTS).xor(R0, TO).xor(R0, FROM);
    code.apply(R0, Multiply, MULTIPLIER.cast_signed()).apply(R0, ShiftRight, 32).exit();
    load(Hook::Socket, code.finish())
}

/// Adds code that sets [`TO`], [`FROM`], [`PROTOCOL`] and [`OFFSET`]. A fragment gets no protocol, so
/// that all fragments of a datagram stay together.
fn ip_header(code: &mut Assembler) {
    read_or(code, IP, ipv4::HEADER_LEN as i32, "flow");
    code.load(R0, U8, Stack, IP).apply(R0, ShiftRight, 4);
    code.jump_if(R0, Equal, 6, "IPv6").jump_if(R0, Differs, 4, "flow");

    code.load(FROM, U32, Stack, IP + 12).load(TO, U32, Stack, IP + 16);
    code.load(OFFSET, U8, Stack, IP).apply(OFFSET, And, 0xf).apply(OFFSET, ShiftLeft, 2);
    code.load(R0, U16, Stack, IP + 6).apply(R0, And, wire(0x3fff));
    code.jump_if(R0, Differs, 0, "parsed").transfer(PROTOCOL, U8, IP + 9).jump("parsed");

    read_or(code.label("IPv6"), IP, ipv6::HEADER_LEN as i32, "flow");
    for word in [0, 4, 8, 12] {
        code.load(R0, U32, Stack, IP + 8 + word).xor(FROM, R0);
        code.load(R0, U32, Stack, IP + 24 + word).xor(TO, R0);
    }
    code.transfer(PROTOCOL, U8, IP + 6).set(OFFSET, ipv6::HEADER_LEN as i32).label("parsed");
}

/// Adds code that loads the choice for the key in [`TO`] into `R0`, or else jumps to `flow`.
fn look_up(code: &mut Assembler, destinations: &Destinations) {
    code.copy(R0, TO).apply(R0, Multiply, MULTIPLIER.cast_signed()).copy(R1, R0);
    code.apply(R0, ShiftRight, 16).apply(R0, And, 0xffff).store(INDEX, R0);
    code.apply(R1, And, 0xffff).store(TAG, R1);

    code.map(R1, destinations.map.number()).point(R2, INDEX).call(Helper::MapLookup);
    code.jump_if(R0, Equal, 0, "flow").load(R0, U32, R0, 0);
    code.copy(R1, R0).apply(R1, ShiftRight, 16).load(R2, U32, Stack, TAG).xor(R1, R2);
    code.jump_if(R1, Differs, 0, "flow");
    code.apply(R0, And, 0xff).jump_if(R0, Equal, UNKNOWN.into(), "flow");
}
