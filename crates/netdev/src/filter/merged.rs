//! The code that has the kernel merge ESP in UDP, and admits merged frames to the packet rings.

use super::{
    CONTEXT, Filter, KEY, KEY_ADDRESS, KEY_ESP_SPI, KEY_IKE_SPI, KEY_PORT, KEY_PROTOCOL,
    KEY_VERSION, NEXT_HEADER, OFFSET, SKB_SEGMENT_SIZE, SPI_KEY, VALUE, VERDICT, Verdict, prologue,
    read_or,
};
use crate::bpf::Operation::Add;
use crate::bpf::Register::{R0, R1, R2, R3, R7, Stack};
use crate::bpf::Size::{U8, U32, U64};
use crate::bpf::Test::{Differs, Equal};
use crate::bpf::{Assembler, Helper};
use crate::own_spis::SPI_KEY_BITS;
use crate::sys::bpf::{Hook, Map, load};
use holdfast_packet::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use holdfast_packet::udp;
use std::io;
use std::os::fd::OwnedFd;

/// The offsets of fields in `struct bpf_sk_lookup`. The port is in the host's byte order.
const LOOKUP_FAMILY: i16 = 8;
const LOOKUP_PROTOCOL: i16 = 12;
const LOOKUP_REMOTE: i16 = 16;
const LOOKUP_LOCAL: i16 = 40;
const LOOKUP_LOCAL_PORT: i16 = 60;
const LOOKUP_INTERFACE: i16 = 64;

/// The offsets of the words of an address there: an IPv4 address, and then an IPv6 address. The address
/// of the other IP version is zero.
const ADDRESS_WORDS: [i16; 5] = [0, 4, 8, 12, 16];

/// The result that lets a lookup continue, with the assigned socket if there is one.
const LOOKUP_PASS: i32 = 1;

impl Filter {
    /// Loads the program that answers the kernel's search for a socket with the first of `sockets`, if a
    /// datagram arrives on one of `interfaces` at a port that only the gateway's tunnels use.
    pub(crate) fn for_lookup(&self, interfaces: &[u32], sockets: &Map<4>) -> io::Result<OwnedFd> {
        let mut code = prologue();
        code.load(R0, U32, CONTEXT, LOOKUP_PROTOCOL);
        code.jump_if(R0, Differs, PROTOCOL_UDP.into(), "pass").store(KEY_PROTOCOL, R0);

        code.load(R0, U32, CONTEXT, LOOKUP_INTERFACE);
        for interface in interfaces {
            code.jump_if(R0, Equal, interface.cast_signed(), "shared");
        }
        code.jump("pass").label("shared");

        // What the machine sends to itself seems to arrive on the interface that has the address.
        for word in ADDRESS_WORDS {
            code.load(R0, U32, CONTEXT, LOOKUP_REMOTE + word);
            code.load(R1, U32, CONTEXT, LOOKUP_LOCAL + word);
            code.jump_if_equal([R0, R1], "same").jump("remote").label("same");
        }
        code.jump("pass").label("remote");

        destination_key(&mut code);
        code.map(R1, self.rules.number()).point(R2, KEY).call(Helper::MapLookup);
        code.jump_if(R0, Equal, 0, "pass").load(R0, U32, R0, 0);
        code.jump_if(R0, Differs, Verdict::Tunnel as i32, "pass");

        code.put(VALUE, 0).map(R1, sockets.number()).point(R2, VALUE).call(Helper::MapLookup);
        code.jump_if(R0, Equal, 0, "pass").copy(R7, R0);
        code.copy(R1, CONTEXT).copy(R2, R7).set(R3, 0).call(Helper::SocketAssign);
        code.copy(R1, R7).call(Helper::SocketRelease);

        load(Hook::SocketLookup, code.label("pass").set(R0, LOOKUP_PASS).exit().finish())
    }

    /// Adds a jump for single packets, merged TCP segments and merged ESP in UDP. They stay in order,
    /// because they share a ring.
    ///
    /// If the kernel cannot describe a merged frame in a virtio header, `tpacket_rcv` drops the frame.
    /// Many releases also keep its slot, which stops the ring for good. That applies to SCTP, to UDP
    /// fragmentation offload, and before Linux 6.2 to all UDP. For a TAP device, the kernel splits such
    /// a frame itself.
    pub(super) fn jump_if_fit_for_ring(&self, code: &mut Assembler, label: &'static str) {
        code.load(R0, U32, CONTEXT, SKB_SEGMENT_SIZE).jump_if(R0, Equal, 0, label);
        code.load(R0, U8, Stack, KEY_PROTOCOL).jump_if(R0, Equal, PROTOCOL_TCP.into(), label);
        if self.tap.takes_esp {
            return;
        }
        code.jump_if(R0, Differs, PROTOCOL_UDP.into(), "unfit");
        code.jump_if(VERDICT, Differs, Verdict::Tunnel as i32, "unfit");

        // A program cannot see the kind of offload. But only in separate datagrams does the second
        // segment begin with another ESP header, of the same SA or of another one of the gateway's.
        let (first, second) = (NEXT_HEADER, NEXT_HEADER + 8);
        read_or(code.apply(OFFSET, Add, udp::HEADER_LEN as i32), first, 8, "unfit");
        code.load(R0, U32, CONTEXT, SKB_SEGMENT_SIZE).add(OFFSET, R0);
        read_or(code, second, 8, "unfit");

        code.load(R0, U64, Stack, first).load(R1, U64, Stack, second);
        code.jump_if_equal([R0, R1], "unfit");
        code.load(R0, U32, Stack, first).load(R1, U32, Stack, second);
        code.jump_if(R0, Equal, 0, "unfit").jump_if_equal([R0, R1], label);

        code.put(SPI_KEY, SPI_KEY_BITS.cast_signed()).put(KEY_IKE_SPI, 0).insert(KEY_ESP_SPI);
        code.map(R1, self.spis.sas.number()).point(R2, SPI_KEY).call(Helper::MapLookup);
        code.jump_if(R0, Differs, 0, label).label("unfit");
    }
}

/// Adds code that puts the local address and port of a lookup into the key.
fn destination_key(code: &mut Assembler) {
    code.load(R1, U32, CONTEXT, LOOKUP_LOCAL_PORT).swap_port(R1).insert(KEY_PORT);
    code.put(KEY_ADDRESS, 0).put(KEY_ADDRESS + 8, 0);

    for (word, at) in ADDRESS_WORDS.into_iter().zip([0, 0, 4, 8, 12]) {
        code.load(R1, U32, CONTEXT, LOOKUP_LOCAL + word).insert(KEY_ADDRESS + at);
    }

    code.load(R0, U32, CONTEXT, LOOKUP_FAMILY).set(R1, 4);
    code.jump_if(R0, Equal, libc::AF_INET, "version").set(R1, 6);
    code.label("version").insert(KEY_VERSION);
}
