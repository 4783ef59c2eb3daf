//! Keeps peers from the cluster's ports at addresses that no member knows.
//!
//! A router may translate any public address to a member, and source NAT makes a peer look like the
//! gateway. So a peer's SYN for one of these ports leaves with a window size that the cluster's listeners
//! refuse. Other servers on the same port take the real window from the next segment.
//!
//! A fragment that is too short to hold the window gets a low TTL instead, which reaches only 30 hops.

use crate::sys::{attach_filter, option, set_option, words};
use holdfast_packet::{checksum, ethernet, ipv4, tcp};
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

/// Half of Linux's default TTL, which leaves about 30 hops both for members and for peers.
const TTL_MIN: u8 = 32;
/// The limit on different ports. A member has up to three.
const PORTS_MAX: usize = 32;
/// The window of a peer's SYN. It is a prime, whereas Linux offers a multiple of its segment size.
const PEER_WINDOW: u16 = 4_861;
/// The offsets of fields in a TCP header.
const FLAGS: usize = 13;
const WINDOW: usize = 14;
/// The size of the longest IPv4 and TCP headers together.
const HEADERS_BYTES_MAX: usize = 120;

/// Makes a listener ignore the connections that peers open through a shared interface.
///
/// # Errors
/// Returns the kernel's refusal.
pub fn refuse_peers(listener: impl AsFd) -> io::Result<()> {
    use libc::{BPF_ABS, BPF_B, BPF_H, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET};
    let step = |code: u32, k, jf| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let program = [
        step(BPF_LD | BPF_B | BPF_ABS, FLAGS as u32, 0),
        step(BPF_JMP | BPF_JSET, tcp::FLAG_SYN.into(), 3),
        step(BPF_LD | BPF_H | BPF_ABS, WINDOW as u32, 0),
        step(BPF_JMP | BPF_JEQ, PEER_WINDOW.into(), 1),
        step(BPF_RET, 0, 0),
        step(BPF_RET, u32::MAX, 0),
    ];
    // Recent kernels filter a TCP socket only with `CAP_NET_ADMIN`, which a witness lacks.
    attach_filter(&listener, &program).or_else(|_| recognize_peers(&listener))?;
    set_option(listener, libc::IPPROTO_IP, libc::IP_MINTTL, &words(&[TTL_MIN.into()]))
}

/// Makes [`is_from_peer`] work for a listener's connections.
///
/// # Errors
/// Returns the kernel's refusal.
pub fn recognize_peers(listener: impl AsFd) -> io::Result<()> {
    set_option(listener, libc::IPPROTO_TCP, libc::TCP_SAVE_SYN, &words(&[1]))
}

/// Returns whether a new connection is one that [`refuse_peers`] lacked the privilege to ignore.
pub fn is_from_peer(connection: impl AsFd) -> bool {
    option::<HEADERS_BYTES_MAX>(connection, libc::IPPROTO_TCP, libc::TCP_SAVED_SYN).is_ok_and(
        |syn| {
            syn[0] >> 4 == 4
                && syn[usize::from(syn[0] & 0xf) * 4 + WINDOW..]
                    .starts_with(&PEER_WINDOW.to_be_bytes())
        },
    )
}

/// The cluster's TCP ports, which workers read without a lock.
#[derive(Debug, Default)]
pub(crate) struct ClusterPorts {
    ports: [AtomicU16; PORTS_MAX],
}

impl ClusterPorts {
    pub(crate) fn set(&self, ports: &[u16]) {
        for (at, slot) in self.ports.iter().enumerate() {
            slot.store(ports.get(at).copied().unwrap_or(0), Relaxed);
        }
    }

    /// Marks a frame that opens a connection to one of the ports.
    #[inline]
    pub(crate) fn mark(&self, frame: &mut [u8]) -> Option<()> {
        let packet = frame.get_mut(ethernet::HEADER_LEN..)?;
        let [first, _, l0, l1, _, _, o0, o1, ttl, protocol] = *packet.first_chunk()?;
        if first >> 4 != 4 || protocol != ipv4::PROTOCOL_TCP || [o0 & 0x1f, o1] != [0, 0] {
            return None;
        }
        let header_len = (usize::from(first & 0xf) * 4).max(ipv4::HEADER_LEN);
        let packet = packet.get_mut(..usize::from(u16::from_be_bytes([l0, l1])))?;
        let (header, segment) = packet.split_at_mut_checked(header_len)?;
        let [_, _, high, low] = *segment.first_chunk()?;
        let is_port = |it: &AtomicU16| it.load(Relaxed) == u16::from_be_bytes([high, low]);
        if segment.get(FLAGS).is_some_and(|it| it & tcp::FLAG_SYN == 0)
            || !self.ports.iter().any(is_port)
        {
            return None;
        }
        // The receiver cuts a fragment to a multiple of eight bytes.
        let len = if o0 & 0x20 == 0 { segment.len() } else { segment.len() & !7 };
        if let Some([w0, w1, s0, s1, ..]) = segment.get_mut(WINDOW..len) {
            let [window, sum] = [[*w0, *w1], [*s0, *s1]].map(u16::from_be_bytes);
            [*s0, *s1] = checksum::update(sum, window, PEER_WINDOW).to_be_bytes();
            [*w0, *w1] = PEER_WINDOW.to_be_bytes();
            return Some(());
        }
        header[8..12].copy_from_slice(&[ttl.min(TTL_MIN - 1), protocol, 0, 0]);
        let sum = checksum::checksum(header);
        header[10..12].copy_from_slice(&sum.to_be_bytes());
        Some(())
    }
}
