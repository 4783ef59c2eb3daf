//! Sorts the TCP resets on a client's tunnel device by sender and by the state of their connection.
//!
//! A host answers a segment with a reset when it no longer has the connection (RFC 9293, 3.10.7.1).
//! That is harmless once both ends have closed, because the application has already read
//! everything. Any other reset ends a connection that is in use.

use crate::capture::{CaptureFile, read_frames};
use crate::error::TestbedError;
use crate::topology::COMMON;
use serde::Serialize;
use std::collections::HashMap;

/// A capture filter for the segments that open, close or reset a connection.
pub const FILTER: &str = "tcp[tcpflags] & (tcp-syn|tcp-fin|tcp-rst) != 0";

const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

/// Numbers of TCP resets by kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct Resets {
    /// TCP resets that a target or a client sent before both had closed the connection. A user
    /// would notice these resets.
    pub while_open: u64,
    /// TCP resets that a target sent in answer to a late segment of a closed connection.
    pub by_target_after_close: u64,
    /// TCP resets that a client sent in answer to a late segment of a closed connection.
    pub by_client_after_close: u64,
}

impl Resets {
    /// Counts the TCP resets in one client's packet capture, which was taken with [`FILTER`].
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn read(&mut self, file: &CaptureFile) -> Result<(), TestbedError> {
        let mut connections = HashMap::new();
        read_frames(&file.path, |_, packet| self.count(&mut connections, packet)).map(drop)
    }

    /// Adds the TCP reset counts of another run to these counts.
    pub fn add(&mut self, other: Self) {
        self.while_open += other.while_open;
        self.by_target_after_close += other.by_target_after_close;
        self.by_client_after_close += other.by_client_after_close;
    }

    /// Returns the number of TCP resets of all kinds.
    pub fn total(self) -> u64 {
        self.while_open + self.by_target_after_close + self.by_client_after_close
    }

    /// Tracks the connection state for one TCP segment, and counts the segment if it is a reset.
    /// `connections` holds the FINs seen so far, by the client's port.
    fn count(&mut self, connections: &mut HashMap<u16, Fins>, packet: &[u8]) {
        let Some(Segment { from_target, client_port, flags }) = Segment::parse(packet) else {
            return;
        };
        let fins = connections.entry(client_port).or_default();
        if flags & RST != 0 {
            *match (fins.of_client && fins.of_target, from_target) {
                (false, _) => &mut self.while_open,
                (true, true) => &mut self.by_target_after_close,
                (true, false) => &mut self.by_client_after_close,
            } += 1;
        } else if flags & (SYN | ACK) == SYN {
            *fins = Fins::default();
        } else if flags & FIN != 0 {
            *if from_target { &mut fins.of_target } else { &mut fins.of_client } = true;
        }
    }
}

/// The ends of a TCP connection that have sent a FIN.
#[derive(Debug, Default)]
struct Fins {
    of_client: bool,
    of_target: bool,
}

struct Segment {
    from_target: bool,
    client_port: u16,
    flags: u8,
}

impl Segment {
    fn parse(packet: &[u8]) -> Option<Self> {
        let from_target = packet.get(12..16)? == COMMON.octets();
        let tcp = packet.get(usize::from(packet.first()? & 15) * 4..)?;
        let port = tcp.get(if from_target { 2 } else { 0 }..)?.first_chunk()?;
        Some(Self { from_target, client_port: u16::from_be_bytes(*port), flags: *tcp.get(13)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: bool = false;
    const TARGET: bool = true;
    const CLOSED: [(bool, u16, u8); 4] =
        [(CLIENT, 7, SYN), (TARGET, 7, SYN | ACK), (TARGET, 7, FIN | ACK), (CLIENT, 7, FIN | ACK)];

    /// Returns three counts of TCP resets: on open connections, from the target after the close,
    /// and from the client after the close.
    fn sorted(before: &[(bool, u16, u8)], then: &[(bool, u16, u8)]) -> [u64; 3] {
        let (mut resets, mut connections) = (Resets::default(), HashMap::new());
        for &(from_target, port, flags) in before.iter().chain(then) {
            let mut packet = [0; 40];
            (packet[0], packet[33]) = (0x45, flags);
            let (common_at, port_at) = if from_target { (12, 22) } else { (16, 20) };
            packet[common_at..][..4].copy_from_slice(&COMMON.octets());
            packet[port_at..][..2].copy_from_slice(&port.to_be_bytes());
            resets.count(&mut connections, &packet);
        }
        [resets.while_open, resets.by_target_after_close, resets.by_client_after_close]
    }

    #[test]
    fn chaos_checker_counts_tcp_resets_after_both_fins_as_harmless_by_sender() {
        let late = [(TARGET, 7, RST), (TARGET, 7, RST), (TARGET, 7, SYN | ACK), (CLIENT, 7, RST)];
        assert_eq!(sorted(&CLOSED, &late), [0, 2, 1]);
    }

    #[test]
    fn chaos_checker_counts_a_tcp_reset_before_both_fins_as_breaking_an_open_flow() {
        for stage in 0..CLOSED.len() {
            assert_eq!(sorted(&CLOSED[..stage], &[(TARGET, 7, RST | ACK)]), [1, 0, 0]);
        }
    }

    #[test]
    fn chaos_checker_counts_a_tcp_reset_of_an_open_flow_after_another_flow_closed() {
        assert_eq!(sorted(&CLOSED, &[(TARGET, 8, RST)]), [1, 0, 0]);
        assert_eq!(sorted(&CLOSED, &[(CLIENT, 7, SYN), (TARGET, 7, RST)]), [1, 0, 0]);
    }
}
