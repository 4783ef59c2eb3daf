//! Counts the probes that reach the targets and detects duplicates, from captured frames alone.
//!
//! Every probe carries a unique number, so an inner packet that reaches a target twice is a replay
//! that the gateway accepted.

use crate::capture::read_frames;
use crate::error::TestbedError;
use crate::topology::ECHO_PORT;
use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::path::Path;

const ETHERNET_LEN: usize = 14;
const UDP_LEN: usize = 8;
const PROTOCOL_UDP: u8 = 17;

/// The counts of UDP probes that reached the targets (backend servers), including duplicates.
#[derive(Debug, Default)]
pub struct Deliveries {
    /// The number of UDP probes that reached a target (backend server).
    pub probes: u64,
    /// The number of times that a target (backend server) received a UDP probe that had already
    /// been delivered.
    pub repeated: u64,
    seen: HashSet<(Ipv4Addr, u16, u32)>,
}

impl Deliveries {
    /// Reads the captures from the targets' ports.
    ///
    /// # Errors
    /// Fails if a file cannot be read.
    pub fn read(files: &[&Path]) -> Result<Self, TestbedError> {
        let mut deliveries = Self::default();
        for file in files {
            read_frames(file, |_, frame| deliveries.record(frame))?;
        }
        Ok(deliveries)
    }

    /// Counts a captured frame that was sent to a target (backend server), if the frame holds a UDP
    /// probe.
    pub fn record(&mut self, frame: &[u8]) {
        if let Some(probe) = probe(frame) {
            self.probes += 1;
            self.repeated += u64::from(!self.seen.insert(probe));
        }
    }
}

/// Returns the source address, source port and serial number of the UDP echo probe in a captured
/// frame, or `None` if the frame holds no probe.
fn probe(frame: &[u8]) -> Option<(Ipv4Addr, u16, u32)> {
    let packet = frame.get(ETHERNET_LEN..)?;
    let header_length = usize::from(packet.first()? & 15) * 4;
    let source: &[u8; 4] = packet.get(12..)?.first_chunk()?;
    let datagram = packet.get(header_length..)?;
    let port = |at: usize| Some(u16::from_be_bytes(*datagram.get(at..)?.first_chunk()?));
    let number: &[u8; 4] = datagram.get(UDP_LEN..)?.first_chunk()?;
    let is_probe = *packet.get(9)? == PROTOCOL_UDP && port(2)? == ECHO_PORT;
    is_probe.then_some((Ipv4Addr::from(*source), port(0)?, u32::from_be_bytes(*number)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hostile::udp;
    use std::net::SocketAddrV4;

    fn frame(port: u16, number: u32) -> Vec<u8> {
        let from = SocketAddrV4::new(Ipv4Addr::new(10, 77, 0, 10), 4711);
        let mut frame = vec![0; ETHERNET_LEN];
        frame.extend(udp(from, port, &number.to_be_bytes()));
        frame
    }

    #[test]
    fn chaos_checker_counts_a_repeated_probe_number_as_a_replay() {
        let mut deliveries = Deliveries::default();
        for number in [1, 2, 3, 2] {
            deliveries.record(&frame(ECHO_PORT, number));
        }
        deliveries.record(&frame(80, 1));
        deliveries.record(&[0; 20]);
        assert_eq!((deliveries.probes, deliveries.repeated), (4, 1));
    }
}
