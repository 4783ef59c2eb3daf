//! A bulk traffic generator, called a crowd: very many Child SAs with steady traffic in both
//! directions, at a small cost per frame.
//!
//! The SAs are committed through the log and the frames pass through the real workers. However, IKE
//! does not negotiate the SAs, encryption is skipped, and each frame arrives directly at the worker
//! of its SA. The crowd checks its own frames for a missing lease, a repeated nonce and a repeated
//! delivery.

use super::checks::{Violation, is_relayed};
use super::node::SentFrame;
use holdfast_cluster::MemberId;
use holdfast_crypto::{AeadAlgorithm, AeadBurst, OpenJob, Portable, SealJob, TAG_LEN};
use holdfast_ipsec::{
    ChildSaParameters, ESP_HEADER_LEN, Encapsulation, Mode, SaKey, Selectors, Spi, TrafficSelector,
};
use holdfast_packet::{MacAddr, Nanos, Side, ethernet, ipv4};
use std::net::Ipv4Addr;

/// The salt of every ESP key of the bulk traffic generator, by which [`CrowdCipher`] recognizes its
/// packets.
const SALT: [u8; 4] = *b"many";

/// The start of the payload of the bulk traffic generator's packets. The number of the SA and that
/// of the frame follow.
const MARKER: &[u8; 12] = b"of the crowd";

/// The SPI of the bulk traffic generator's first SA, in both directions. It is a multiple of every
/// number of workers.
const FIRST_SPI: u32 = 0x1_0000;

/// The address of the client behind the bulk traffic generator's first SA.
pub(super) const FIRST_CLIENT: Ipv4Addr = Ipv4Addr::new(10, 128, 0, 0);

/// A UDP header from port 7 to port 7 without a checksum.
const UDP_HEADER: [u8; 8] = [0, 7, 0, 7, 0, UDP_LEN as u8, 0, 0];
const UDP_LEN: usize = 8 + MARKER.len() + 8;

/// The ESP trailer of the bulk traffic generator's packets: padding, pad length and next header.
const TRAILER: [u8; 4] = [1, 2, 2, 4];
const ESP_LEN: usize = ESP_HEADER_LEN + ipv4::HEADER_LEN + UDP_LEN + TRAILER.len() + TAG_LEN;

/// The offsets in the bulk traffic generator's frames: of the payload in a cleartext frame and in
/// an ESP frame, and of the IV.
const CLEAR_PAYLOAD: usize = ethernet::HEADER_LEN + ipv4::HEADER_LEN + UDP_HEADER.len();
const ESP_PAYLOAD: usize = CLEAR_PAYLOAD + ipv4::HEADER_LEN + ESP_HEADER_LEN;
const ESP_IV: usize = ethernet::HEADER_LEN + ipv4::HEADER_LEN + 8;

/// The source MAC address of the bulk traffic generator's frames on both networks.
const SOURCE_MAC: MacAddr = MacAddr([2, 0, 0, 0, 3, 1]);

/// The portable cipher, except that the packets of the bulk traffic generator stay in clear and
/// count as authentic.
#[derive(Debug)]
pub(super) struct CrowdCipher;

impl AeadBurst for CrowdCipher {
    fn seal(&self, jobs: &mut [SealJob<'_>]) {
        for job in jobs.iter_mut().filter(|job| !job.nonce.starts_with(&SALT)) {
            Portable.seal(std::slice::from_mut(job));
        }
    }

    fn open(&self, jobs: &mut [OpenJob<'_>]) {
        for job in jobs {
            job.ok = job.nonce.starts_with(&SALT);
            if !job.ok {
                Portable.open(std::slice::from_mut(job));
            }
        }
    }

    fn name(&self) -> &'static str {
        Portable.name()
    }
}

/// The frame counters of the simulator's bulk traffic generator.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CrowdCounts {
    /// The number of frames that the bulk traffic generator sent in each direction.
    pub offered: u64,
    /// The number of the bulk traffic generator's inbound frames that reached a target.
    pub delivered: u64,
    /// The number of the bulk traffic generator's outbound frames that left for a peer.
    pub sealed: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Tunnel {
    sent: u32,
    last_iv: u64,
}

/// The sending schedule of the bulk traffic generator. The SAs take turns, so each sends one frame
/// in each direction per `interval_ns`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    pub(super) start: Nanos,
    /// The ramp-up time during which the generated SAs start sending one after another, each at its
    /// full rate.
    pub(super) ramp_ns: u64,
    pub(super) interval_ns: u64,
    /// The number of times that the bulk traffic generator has given an SA its turn to send.
    pub(super) turns: u64,
}

/// A bulk traffic generator for very many simulated Child SAs, which tracks the delivery of their
/// frames.
#[derive(Debug)]
pub(super) struct Crowd {
    common: Ipv4Addr,
    /// The addresses of the simulated peers, which the bulk traffic generator's SAs share.
    peers: Vec<Ipv4Addr>,
    tunnels: Vec<Tunnel>,
    /// One bit for each frame number of each SA, set once the generated frame was delivered.
    delivered: Vec<u64>,
    pub(super) schedule: Option<Schedule>,
    /// The bulk traffic generator's frames that are being relayed from one member to another, with
    /// their SAs.
    pub(super) relayed: Vec<(Side, u32, Vec<u8>)>,
    pub(super) counts: CrowdCounts,
}

/// Hashes an SA's index, so that choices based on the result are unrelated to the SA's worker and
/// its position in the sending order.
const fn scatter(sa: u32) -> u32 {
    sa.wrapping_mul(0x9e37_79b1)
}

const fn client(sa: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(FIRST_CLIENT.to_bits() + sa)
}

impl Crowd {
    pub(super) fn new(sas: u32, common: Ipv4Addr, peers: Vec<Ipv4Addr>) -> Self {
        Self {
            common,
            peers,
            tunnels: vec![Tunnel::default(); sas as usize],
            delivered: Vec::new(),
            schedule: None,
            relayed: Vec::new(),
            counts: CrowdCounts::default(),
        }
    }

    fn peer(&self, sa: u32) -> Ipv4Addr {
        let index = (scatter(sa) >> 16) as usize % self.peers.len().max(1);
        self.peers.get(index).copied().unwrap_or(Ipv4Addr::UNSPECIFIED)
    }

    pub(super) fn parameters(&self, sa: u32) -> Option<ChildSaParameters> {
        let material = [[7; 16].as_slice(), &SALT].concat();
        let key = || SaKey::new(AeadAlgorithm::Aes128Gcm16, &material).ok();
        let spi = Spi::new(FIRST_SPI + sa).ok()?;
        Some(ChildSaParameters {
            inbound_spi: spi,
            outbound_spi: spi,
            inbound_key: key()?,
            outbound_key: key()?,
            esn: true,
            window_packets: 1_024,
            local: self.common.into(),
            remote: self.peer(sa).into(),
            encapsulation: Encapsulation::Esp,
            mode: Mode::Tunnel,
            selectors: Selectors {
                local: vec![TrafficSelector::host(self.common)],
                remote: vec![TrafficSelector::host(client(sa))],
            },
            connection: "peers".into(),
        })
    }

    /// Generates the bulk traffic frames that are due, and passes each to `deliver` with its SA's
    /// index. `to` has the destination MAC addresses on the outside and the inside network.
    pub(super) fn send(
        &mut self,
        now: Nanos,
        to: [MacAddr; 2],
        mut deliver: impl FnMut(Side, u32, &[u8]),
    ) {
        let Some(schedule) = &mut self.schedule else { return };
        let (sas, elapsed_ns) = (self.tunnels.len() as u64, now.since(schedule.start));
        let due = elapsed_ns.saturating_mul(sas) / schedule.interval_ns;
        let (turns, ramp_ns) = (std::mem::replace(&mut schedule.turns, due)..due, schedule.ramp_ns);
        let mut frame = Vec::new();
        for sa in turns.map(|turn| (turn % sas) as u32) {
            let has_started =
                elapsed_ns >= ramp_ns.saturating_mul((scatter(sa) >> 16).into()) >> 16;
            let tunnel = self.tunnels.get_mut(sa as usize).filter(|_| has_started);
            let Some(tunnel) = tunnel else { continue };
            tunnel.sent += 1;
            let number = tunnel.sent;
            self.counts.offered += 1;
            for (side, to) in Side::ALL.into_iter().zip(to) {
                self.write(&mut frame, side, to, sa, number);
                deliver(side, sa, &frame);
            }
        }
    }

    fn write(&self, frame: &mut Vec<u8>, side: Side, to: MacAddr, sa: u32, number: u32) {
        let ether_type = ethernet::TYPE_IPV4;
        frame.clear();
        frame.extend_from_slice(
            &ethernet::Repr { destination: to, source: SOURCE_MAC, ether_type }.bytes(),
        );
        let (mut from, mut to) = (self.common, client(sa));
        if side == Side::Outside {
            let outer = ipv4::Repr::new(self.peer(sa), self.common, ipv4::PROTOCOL_ESP, ESP_LEN);
            frame.extend_from_slice(&outer.bytes());
            frame.extend_from_slice(&(FIRST_SPI + sa).to_be_bytes());
            frame.extend_from_slice(&number.to_be_bytes());
            frame.extend_from_slice(&u64::from(number).to_be_bytes());
            (from, to) = (to, from);
        }
        frame.extend_from_slice(&ipv4::Repr::new(from, to, ipv4::PROTOCOL_UDP, UDP_LEN).bytes());
        frame.extend_from_slice(&UDP_HEADER);
        frame.extend_from_slice(MARKER);
        frame.extend_from_slice(&sa.to_be_bytes());
        frame.extend_from_slice(&number.to_be_bytes());
        if side == Side::Outside {
            frame.extend_from_slice(&TRAILER);
            frame.extend_from_slice(&[0; TAG_LEN]);
        }
    }

    /// Returns the SA index and the frame number if the bulk traffic generator created this frame.
    /// On the outside network only ESP is recognized, so that the invariant checker reports leaked
    /// cleartext.
    pub(super) fn recognize(side: Side, frame: &[u8]) -> Option<(u32, u32)> {
        let offset = if side == Side::Outside { ESP_PAYLOAD } else { CLEAR_PAYLOAD };
        let (sa, number) = frame.get(offset..)?.strip_prefix(MARKER)?.split_first_chunk()?;
        Some((u32::from_be_bytes(*sa), u32::from_be_bytes(*number.first_chunk()?)))
    }

    /// Counts and checks a [recognized](Self::recognize) frame that a member sent.
    pub(super) fn receive(
        &mut self,
        at: Nanos,
        member: MemberId,
        sa: u32,
        number: u32,
        sent: SentFrame,
    ) -> Option<Violation> {
        let SentFrame { side, has_lease, frame, .. } = sent;
        if is_relayed(&frame) {
            self.relayed.push((side, sa, frame));
            return None;
        }
        if !has_lease {
            return Some(Violation::SpokeWithoutLease { at, member });
        }
        if side == Side::Outside {
            // The IVs of an SA only increase, so comparing with the last IV detects any reuse.
            let iv = u64::from_be_bytes(*frame.get(ESP_IV..)?.first_chunk()?);
            let last = std::mem::replace(&mut self.tunnels.get_mut(sa as usize)?.last_iv, iv);
            self.counts.sealed += 1;
            let spi = FIRST_SPI + sa;
            return (iv <= last).then_some(Violation::NumberTwice { at, member, spi, iv });
        }
        let index = number as usize * self.tunnels.len() + sa as usize;
        self.delivered.resize(self.delivered.len().max(index / 64 + 1), 0);
        let (word, bit) = (self.delivered.get_mut(index / 64)?, 1 << (index % 64));
        if *word & bit != 0 {
            let (client, request) = (client(sa), number.into());
            return Some(Violation::DeliveredTwice { at, member, client, request });
        }
        *word |= bit;
        self.counts.delivered += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bulk_traffic_checker_detects_nonce_reuse_duplicate_delivery_and_a_missing_lease() {
        let mut crowd = Crowd::new(2, Ipv4Addr::LOCALHOST, vec![Ipv4Addr::LOCALHOST]);
        let mut send = |side, has_lease| {
            let mut frame = Vec::new();
            crowd.write(&mut frame, side, SOURCE_MAC, 1, 5);
            let (sa, number) = Crowd::recognize(side, &frame).unwrap();
            crowd.receive(
                Nanos::ZERO,
                MemberId(1),
                sa,
                number,
                SentFrame { side, has_lease, worker: 0, revision: 0, frame },
            )
        };
        assert_eq!([send(Side::Outside, true), send(Side::Inside, true)], [None, None]);
        assert!(matches!(send(Side::Outside, true), Some(Violation::NumberTwice { iv: 5, .. })));
        assert!(matches!(send(Side::Inside, true), Some(Violation::DeliveredTwice { .. })));
        assert!(matches!(send(Side::Inside, false), Some(Violation::SpokeWithoutLease { .. })));
    }
}
