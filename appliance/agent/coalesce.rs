//! Joins consecutive TCP segments of a flow into one write to the TUN device, as a NIC's generic
//! receive offload (GRO) does.
//!
//! The kernel runs its whole receive path inside each write, which costs far more than receiving
//! and authenticating a GUE packet. A joined packet takes that path once. Its virtio header gives
//! the size of the segments, so a host that forwards the packet splits it again.

use holdfast_packet::virtio::{HEADER_LEN as VIRTIO_HEADER_LEN, Run, Segment, addresses};
use std::io::{IoSlice, Write};

/// The writes for one batch of IP packets. The packets of each flow keep their order.
#[derive(Debug)]
pub struct Writes<'a>(Vec<Joined<'a>>);

impl<'a> Writes<'a> {
    /// Creates an empty list of writes for a batch of up to `packets`.
    pub fn with_capacity(packets: usize) -> Self {
        Self(Vec::with_capacity(packets))
    }

    /// Adds an IP packet whose length field has been checked.
    pub fn push(&mut self, packet: &'a [u8]) {
        let segment = Segment::parse(packet);
        let ports = segment.map(|it| it.ports());
        if let Some(next) = segment.filter(|it| !it.payload.is_empty()) {
            // The ports of a fragment or of a packet with options are unknown, so no segment with
            // the same addresses may overtake it.
            let latest = self.0.iter_mut().rev().find(|it| {
                (it.ports == ports || it.ports.is_none())
                    && addresses(it.packet) == addresses(packet)
            });
            if latest.is_some_and(|latest| latest.append(next)) {
                return;
            }
        }
        self.0.push(Joined { packet, ports, run: segment.map(Run::new), others: Vec::new() });
    }

    /// Writes the packets to a TUN device that expects virtio headers. Returns the numbers of
    /// packets that the device accepted and refused.
    pub fn write_to(&self, tun: &mut impl Write) -> (u64, u64) {
        let (mut accepted, mut refused) = (0, 0);
        for joined in &self.0 {
            if joined.write_joined(tun) {
                accepted += 1 + joined.others.len() as u64;
                continue;
            }
            // Some kernels, such as 6.1.103 and 6.6.44, refuse joined packets of certain lengths.
            let others = joined.others.iter().map(|it| [it.ip, it.tcp, it.payload]);
            for [ip, tcp, rest] in [[joined.packet, &[], &[]]].into_iter().chain(others) {
                let parts = [&[0; VIRTIO_HEADER_LEN][..], ip, tcp, rest].map(IoSlice::new);
                *(if tun.write_vectored(&parts).is_ok() { &mut accepted } else { &mut refused }) +=
                    1;
            }
        }
        (accepted, refused)
    }
}

/// An IP packet, and the TCP segments that continue it.
#[derive(Debug)]
struct Joined<'a> {
    packet: &'a [u8],
    /// Both ports of `packet`, if it is a TCP segment.
    ports: Option<u32>,
    /// `packet` and `others`, if `packet` is a TCP segment.
    run: Option<Run<'a>>,
    others: Vec<Segment<'a>>,
}

impl<'a> Joined<'a> {
    fn append(&mut self, next: Segment<'a>) -> bool {
        let continues = self.run.as_mut().is_some_and(|run| run.append(next));
        self.others.extend(continues.then_some(next));
        continues
    }

    /// Writes several segments as one packet. Returns `false` if there is only one, or if the device
    /// refuses.
    fn write_joined(&self, tun: &mut impl Write) -> bool {
        let Some(run) = self.run.filter(|_| !self.others.is_empty()) else { return false };
        let headers = run.headers(&[]);
        let mut parts =
            vec![IoSlice::new(&headers), IoSlice::new(&self.packet[run.headers_len()..])];
        parts.extend(self.others.iter().map(|it| IoSlice::new(it.payload)));
        tun.write_vectored(&parts).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_packet::checksum::{Sum, checksum};
    use holdfast_packet::virtio::{GSO_TCP_V4, GSO_TCP_V6, NEEDS_CHECKSUM};
    use std::io;

    const TCP_CHECKSUM_AT: usize = 16;
    const ACK: u8 = 0x10;
    const PSH: u8 = 0x08;

    fn put(header: &mut [u8], at: usize, value: u16) {
        header[at..at + 2].copy_from_slice(&value.to_be_bytes());
    }

    /// A TUN device that keeps each write, and refuses joined packets if its flag is set.
    #[derive(Default)]
    struct Tun(Vec<Vec<u8>>, bool);

    impl Write for Tun {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.write_vectored(&[IoSlice::new(bytes)])
        }

        fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
            if self.1 && parts[0][0] == NEEDS_CHECKSUM {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            self.0.push(parts.iter().flat_map(|part| part.iter().copied()).collect());
            Ok(self.0.last().unwrap().len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Builds a TCP segment with one option, whose payload bytes are their own sequence numbers.
    /// `change` edits the packet before its checksums are computed.
    fn built(is_v6: bool, port: u8, sequence: u32, len: usize, change: fn(&mut [u8])) -> Vec<u8> {
        let mut packet = match is_v6 {
            true => [&[0x60, 0, 0, 0, 0, 0, 6, 64][..], &[1; 16], &[2; 16]].concat(),
            false => vec![0x45, 0, 0, 0, 0, 0, 0x40, 0, 64, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2],
        };
        let ip_len = packet.len();
        packet.extend([0, port, 0, 80]);
        packet.extend(sequence.to_be_bytes());
        packet.extend([0, 0, 0, 9, 0x60, ACK, 1, 0, 0, 0, 0, 0, 1, 1, 1, 1]);
        packet.extend((0..len).map(|at| (sequence as usize + at) as u8));
        let tcp_len = (packet.len() - ip_len) as u16;
        change(&mut packet);
        if is_v6 {
            put(&mut packet, 4, tcp_len);
        } else {
            put(&mut packet, 2, tcp_len + 20);
            let sum = checksum(&packet[..20]);
            put(&mut packet, 10, sum);
        }
        let pseudo = Sum::new().with(addresses(&packet)).with_word(6).with_word(tcp_len);
        let sum = pseudo.with(&packet[ip_len..]).finish();
        put(&mut packet, ip_len + TCP_CHECKSUM_AT, sum);
        packet
    }

    fn segment(port: u8, sequence: u32, len: usize) -> Vec<u8> {
        built(false, port, sequence, len, |_| ())
    }

    fn written(packets: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let (mut writes, mut tun) = (Writes::with_capacity(0), Tun::default());
        packets.iter().for_each(|packet| writes.push(packet));
        assert_eq!(writes.write_to(&mut tun), (packets.len() as u64, 0));
        tun.0
    }

    fn assert_unchanged(packets: &[Vec<u8>]) {
        let alone = packets.iter().map(|packet| [&[0; VIRTIO_HEADER_LEN][..], packet].concat());
        assert_eq!(written(packets), alone.collect::<Vec<_>>());
    }

    #[test]
    fn consecutive_tcp_segments_become_the_packet_that_segmentation_offload_would_split() {
        let push: fn(&mut [u8]) = |it| it[if it[0] == 0x45 { 33 } else { 53 }] |= PSH;
        for (is_v6, kind, ip_len) in [(false, GSO_TCP_V4, 20), (true, GSO_TCP_V6, 40)] {
            let start = u32::MAX - 150;
            let at = |offset, len, change| built(is_v6, 1, start.wrapping_add(offset), len, change);
            let writes = written(&[at(0, 101, |_| ()), at(101, 101, |_| ()), at(202, 7, push)]);
            let [write] = &writes[..] else { panic!("{} writes", writes.len()) };
            let (virtio, packet) = write.split_at(VIRTIO_HEADER_LEN);
            let fields = [ip_len + 24, 101, ip_len, 16].map(u16::to_ne_bytes);
            assert_eq!(virtio, [&[1, kind][..], fields.as_flattened()].concat());
            // This is how the kernel finishes the checksum.
            let (mut packet, ip_len) = (packet.to_vec(), usize::from(ip_len));
            let sum = checksum(&packet[ip_len..]);
            put(&mut packet, ip_len + TCP_CHECKSUM_AT, sum);
            assert_eq!(packet, at(0, 209, push));
        }
    }

    #[test]
    fn segments_are_written_singly_if_the_kernel_refuses_the_joined_packet() {
        let packets = [0, 100, 200].map(|sequence| segment(1, sequence, 100));
        let (mut writes, mut tun) = (Writes::with_capacity(0), Tun(Vec::new(), true));
        packets.iter().for_each(|packet| writes.push(packet));
        assert_eq!((writes.0.len(), writes.write_to(&mut tun)), (1, (3, 0)));
        assert_eq!(tun.0, packets.map(|packet| [vec![0; VIRTIO_HEADER_LEN], packet].concat()));
    }

    #[test]
    fn interleaved_flows_are_joined_separately_and_up_to_the_longest_ip_packet() {
        let both = (0..50).flat_map(|at| [1, 2].map(|port| segment(port, at * 1_400, 1_400)));
        let writes = written(&both.collect::<Vec<_>>());
        let found = writes.iter().map(|it| (it[31], (it.len() - 54) / 1_400));
        assert_eq!(found.collect::<Vec<_>>(), [(1, 46), (2, 46), (1, 4), (2, 4)]);
    }

    #[test]
    fn segments_with_different_headers_are_not_joined() {
        let v4: [fn(&mut [u8]); 9] = [
            |it| it[1] = 3,     // ECN
            |it| it[6] = 0,     // may be fragmented
            |it| it[8] = 63,    // TTL
            |it| it[15] = 7,    // source
            |it| it[31] = 10,   // acknowledgement
            |it| it[33] |= 1,   // FIN
            |it| it[33] |= 128, // CWR
            |it| it[35] = 1,    // window
            |it| it[43] = 0,    // option
        ];
        let v6: [fn(&mut [u8]); 3] = [|it| it[1] = 0x30, |it| it[3] = 1, |it| it[7] = 63];
        for (is_v6, changes) in [(false, &v4[..]), (true, &v6[..])] {
            for change in changes {
                let at = |sequence, change| built(is_v6, 1, sequence, 100, change);
                assert_unchanged(&[at(0, |_| ()), at(100, *change)]);
                assert_unchanged(&[at(0, *change), at(100, |_| ())]);
            }
        }
    }

    #[test]
    fn gaps_repeats_longer_segments_and_duplicate_acknowledgements_are_not_joined() {
        for (sequence, len) in [(101, 100), (0, 100), (100, 101), (100, 0)] {
            assert_unchanged(&[segment(1, 0, 100), segment(1, sequence, len)]);
        }
        assert_unchanged(&[segment(1, 0, 0), segment(1, 0, 0)]);
        let after_short = [segment(1, 0, 100), segment(1, 100, 50), segment(1, 150, 50)];
        assert_eq!(written(&after_short).len(), 2);
    }

    #[test]
    fn damaged_or_truncated_segments_reach_the_kernel_unchanged() {
        for (which, at) in [(0, 10), (0, 90), (1, 10), (1, 90)] {
            let mut packets = [segment(1, 0, 100), segment(1, 100, 100)];
            packets[which][at] ^= 1;
            assert_unchanged(&packets);
        }
        for len in 0..=44 {
            assert_unchanged(&[segment(1, 0, 100), segment(1, 100, 100)[..len].to_vec()]);
        }
        assert_unchanged(&[segment(1, 0, 100), built(false, 1, 100, 100, |it| it[32] = 0x40)]);
    }

    #[test]
    fn segment_does_not_overtake_an_earlier_packet_of_its_flow() {
        let fragment = built(false, 1, 500, 100, |it| it[6] = 0x20);
        for between in [segment(1, 100, 0), segment(1, 500, 100), fragment] {
            assert_unchanged(&[segment(1, 0, 100), between, segment(1, 100, 100)]);
        }
    }
}
