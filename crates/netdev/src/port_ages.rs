//! Tells the filter which NAT ports of the machine's own address are in use.
//!
//! Resolvers, masquerading and port forwarding use ports without regard to the kernel's reserved
//! ports, so the filter leaves every unused port to the kernel. A worker marks a port before its packet
//! leaves, because the reply can arrive sooner than any other thread could act.

use crate::sys::Mapping;
use crate::sys::bpf::{Map, MapKind, SHARED_ENTRY_BYTES};
use holdfast_packet::ethernet::{HEADER_LEN, TYPE_IPV4};
use holdfast_packet::ipv4::{PROTOCOL_TCP, PROTOCOL_UDP};
use std::io;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// The number of rounds for which a port without a known mapping stays claimed. A round's knowledge
/// may be as old as the previous round.
pub(crate) const AGE_MAX: u32 = 2;
/// The index of the first UDP port. The TCP ports come first.
pub(crate) const FIRST_UDP: u32 = 1 << 16;

/// The number of rounds since each port was last in use. At first all ports count as used, because the
/// previous process's mappings are not restored yet.
#[derive(Debug)]
pub(crate) struct PortAges {
    pub(crate) map: Map<4>,
    entries: Mapping,
    own: Ipv4Addr,
}

impl PortAges {
    pub(crate) fn new(own: Ipv4Addr) -> io::Result<Self> {
        let map = Map::new(MapKind::SharedArray, 2 * FIRST_UDP)?;
        let entries = map.share(2 * FIRST_UDP as usize * SHARED_ENTRY_BYTES)?;
        Ok(Self { map, entries, own })
    }

    fn of(&self, protocol: u8, port: u16) -> &AtomicU32 {
        let first = if protocol == PROTOCOL_TCP { 0 } else { FIRST_UDP as usize };
        self.entries.word((first + usize::from(port.to_be())) * SHARED_ENTRY_BYTES)
    }

    /// Marks the source port of a frame from the machine's own address as used.
    #[inline]
    pub(crate) fn note_sent(&self, frame: &[u8]) -> Option<()> {
        let (link, packet) = frame.split_first_chunk::<HEADER_LEN>()?;
        let ip = packet.first_chunk::<20>().filter(|ip| ip[12..16] == self.own.octets())?;
        let has_port = link.ends_with(&TYPE_IPV4.to_be_bytes())
            && matches!(ip[9], PROTOCOL_TCP | PROTOCOL_UDP)
            && [ip[6] & 0x1f, ip[7]] == [0, 0];
        let port =
            packet.get(usize::from(ip[0] & 0xf) * 4..).filter(|_| has_port)?.first_chunk()?;
        let age = self.of(ip[9], u16::from_be_bytes(*port));
        // A needless write would take the cache line from the CPUs that run the filter.
        (age.load(Relaxed) != 0).then(|| age.store(0, Relaxed))
    }

    /// Makes `ports` one round older, except for the `mapped` protocols and ports.
    pub(crate) fn advance(
        &self,
        ports: RangeInclusive<u16>,
        mapped: impl Iterator<Item = (u8, u16)>,
    ) {
        let mapped = mapped.filter(|it| matches!(it.0, PROTOCOL_TCP | PROTOCOL_UDP));
        mapped.for_each(|(protocol, port)| self.of(protocol, port).store(0, Relaxed));
        for port in ports {
            for age in [self.of(PROTOCOL_TCP, port), self.of(PROTOCOL_UDP, port)] {
                if age.load(Relaxed) <= AGE_MAX {
                    age.fetch_add(1, Relaxed);
                }
            }
        }
    }
}
