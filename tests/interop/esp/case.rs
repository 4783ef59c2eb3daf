//! One combination of ESP parameters, with methods that encrypt and decrypt in both Holdfast and
//! scapy.

use crate::scapy::Scapy;
use holdfast_crypto::{AeadAlgorithm, IntegrityAlgorithm};
use holdfast_ipsec::{
    AddressRange, ChildSaParameters, DropReason, Encapsulation, InboundSa, Mode, OutboundSa, SaKey,
    Selectors, SequenceRange, Spi, TrafficSelector,
};
use holdfast_packet::{HeapBuf, PacketBuf, frame, ipv4, ipv6};
use serde_json::{Value, json};
use std::net::{Ipv4Addr, Ipv6Addr};

const SPI: u32 = 0x0001_2300;
const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
const PEER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);
const PEER_V6: Ipv6Addr = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x10);

/// The IPsec mode and the IP version of the inner packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ModeAndFamily {
    TransportV4,
    TransportV6,
    TunnelV4,
    TunnelV6,
}

impl ModeAndFamily {
    pub(crate) const ALL: [Self; 4] =
        [Self::TransportV4, Self::TransportV6, Self::TunnelV4, Self::TunnelV6];

    const fn is_transport(self) -> bool {
        matches!(self, Self::TransportV4 | Self::TransportV6)
    }

    const fn is_v6(self) -> bool {
        matches!(self, Self::TransportV6 | Self::TunnelV6)
    }
}

/// The replay window sizes under test: the smallest, a typical size and the largest.
pub(crate) const WINDOWS: [u32; 3] = [64, 1_024, 131_072];

/// One combination of ESP parameters in the test matrix: algorithm, mode, IP version, ESN and
/// replay window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Case {
    pub(crate) algorithm: AeadAlgorithm,
    pub(crate) esn: bool,
    pub(crate) window_packets: u32,
    pub(crate) mode: ModeAndFamily,
}

impl Case {
    /// Returns all combinations of ESP parameters under test: every algorithm, mode and IP version,
    /// with and without ESN, with every replay window size.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::senders().flat_map(Self::with_every_window)
    }

    /// Returns the combinations of ESP parameters that differ for a sender, which has no replay
    /// window.
    pub(crate) fn senders() -> impl Iterator<Item = Self> {
        let shapes =
            || ModeAndFamily::ALL.into_iter().flat_map(|mode| [(mode, false), (mode, true)]);
        AeadAlgorithm::every().flat_map(move |algorithm| {
            let [window_packets, ..] = WINDOWS;
            shapes().map(move |(mode, esn)| Self { algorithm, esn, window_packets, mode })
        })
    }

    /// Returns this combination of ESP parameters once for each replay window size under test.
    pub(crate) fn with_every_window(self) -> [Self; 3] {
        WINDOWS.map(|window_packets| Self { window_packets, ..self })
    }

    fn key_and_salt(&self) -> Vec<u8> {
        (0..u8::try_from(SaKey::keymat_len(self.algorithm)).expect("a short key")).collect()
    }

    pub(crate) fn parameters(&self) -> ChildSaParameters {
        let key = SaKey::new(self.algorithm, &self.key_and_salt()).expect("the right length");
        let any = |range: AddressRange| TrafficSelector::any_of(range);
        let everything_v6 = AddressRange::prefix_v6(Ipv6Addr::UNSPECIFIED, 0);
        ChildSaParameters {
            inbound_spi: Spi::new(SPI).expect("above 255"),
            outbound_spi: Spi::new(SPI).expect("above 255"),
            inbound_key: key.clone(),
            outbound_key: key,
            esn: self.esn,
            window_packets: self.window_packets,
            local: [192, 0, 2, 2].into(),
            remote: [192, 0, 2, 1].into(),
            encapsulation: Encapsulation::Esp,
            mode: if self.mode.is_transport() {
                Mode::Transport { checksum_change: 0 }
            } else {
                Mode::Tunnel
            },
            selectors: Selectors {
                local: vec![TrafficSelector::prefix(COMMON, 32), any(everything_v6)],
                remote: vec![TrafficSelector::prefix(PEER, 32), any(everything_v6)],
            },
            connection: "oracle".to_owned(),
        }
    }

    /// Builds the cleartext UDP packet for an ESP test, of `len` bytes (at least 48), from or to
    /// the peer.
    pub(crate) fn inner(&self, len: usize, from_peer: bool) -> Vec<u8> {
        if self.mode.is_v6() {
            let (src, dst) = (PEER_V6, Ipv6Addr::LOCALHOST);
            let (src, dst) = if from_peer { (src, dst) } else { (dst, src) };
            return frame::udp_packet_v6(src, 4_000, dst, 5_000, &vec![0xa5; len - 48]);
        }
        let (src, dst) = if from_peer { (PEER, COMMON) } else { (COMMON, PEER) };
        frame::udp_packet(src, 4_000, dst, 5_000, &vec![0xa5; len - 28])
    }

    /// Encrypts `inner` into an ESP packet with Holdfast.
    pub(crate) fn seal(&self, sequence: u64, inner: &[u8]) -> Vec<u8> {
        let range = SequenceRange::new(sequence, sequence + 1);
        let mut sa = OutboundSa::new(&self.parameters(), range);
        let mut buf = HeapBuf::from_frame(inner);
        let sealed = match self.mode {
            ModeAndFamily::TransportV4 => sa.seal_transport(&mut buf),
            ModeAndFamily::TransportV6 => sa.seal_transport_v6(&mut buf),
            ModeAndFamily::TunnelV4 => sa.seal(&mut buf),
            ModeAndFamily::TunnelV6 => sa.seal_v6(&mut buf),
        };
        assert_eq!(sealed, Ok(sequence), "{self:?}");
        buf.bytes().to_vec()
    }

    /// Decrypts an ESP packet with Holdfast and returns its sequence number and inner packet.
    /// `inner` is the original packet, which supplies the IP header in transport mode.
    pub(crate) fn open(
        &self,
        sa: &mut InboundSa,
        esp: &[u8],
        inner: &[u8],
    ) -> Result<(u64, Vec<u8>), DropReason> {
        let mut buf = HeapBuf::from_frame(esp);
        match self.mode {
            ModeAndFamily::TransportV4 => {
                let header = ipv4::Repr::parse(inner).expect("a packet of ours");
                let opened = sa.open_transport(&mut buf, header)?;
                Ok((opened.sequence, buf.bytes()[opened.inner].to_vec()))
            }
            ModeAndFamily::TransportV6 => {
                let header = ipv6::Repr::parse(inner).expect("a packet of ours");
                let opened = sa.open_transport_v6(&mut buf, header)?;
                Ok((opened.sequence, buf.bytes()[opened.inner].to_vec()))
            }
            ModeAndFamily::TunnelV4 => {
                let opened = sa.open(buf.bytes_mut())?;
                Ok((opened.sequence, buf.bytes()[opened.inner].to_vec()))
            }
            ModeAndFamily::TunnelV6 => {
                let (place, _) = sa.open_either(buf.bytes_mut())?;
                Ok((sa.right_edge(), buf.bytes()[place].to_vec()))
            }
        }
    }

    fn scapy_request(&self, op: &str, sequence: u64) -> Value {
        let keymat = self.key_and_salt();
        let (key, integrity_key) = keymat.split_at(keymat.len() - integrity_len(self.algorithm));
        json!({
            "op": op, "algorithm": scapy_name(self.algorithm), "key_salt": hex::encode(key), "spi": SPI,
            "integrity": scapy_integrity(self.algorithm), "integrity_key": hex::encode(integrity_key),
            "sequence": sequence, "esn": self.esn, "transport": self.mode.is_transport(),
        })
    }

    /// Encrypts `inner` into an ESP packet with scapy.
    pub(crate) fn sealed_by(&self, scapy: &mut Scapy, sequence: u64, inner: &[u8]) -> Vec<u8> {
        let mut request = self.scapy_request("seal", sequence);
        request["inner"] = hex::encode(inner).into();
        let answer = scapy.ask(&request);
        hex::decode(answer["esp"].as_str().expect("scapy answers with a packet")).expect("hex")
    }

    /// Decrypts an ESP packet with scapy, or returns `None` if scapy rejects it. `inner` is the
    /// same as for [`open`](Self::open).
    pub(crate) fn opened_by(
        &self,
        scapy: &mut Scapy,
        sequence: u64,
        esp: &[u8],
        inner: &[u8],
    ) -> Option<Vec<u8>> {
        let mut request = self.scapy_request("open", sequence);
        request["esp"] = hex::encode(esp).into();
        if self.mode.is_transport() {
            let len = if self.mode.is_v6() { ipv6::HEADER_LEN } else { ipv4::HEADER_LEN };
            request["header"] = hex::encode(&inner[..len]).into();
        }
        let answer = scapy.ask(&request);
        answer["inner"].as_str().map(|inner| hex::decode(inner).expect("hex"))
    }
}

const fn scapy_name(algorithm: AeadAlgorithm) -> &'static str {
    match algorithm {
        AeadAlgorithm::ChaCha20Poly1305 => "CHACHA20-POLY1305",
        AeadAlgorithm::Composed(composition) if composition.mode.is_ctr() => "AES-CTR",
        AeadAlgorithm::Composed(_) => "AES-CBC",
        algorithm if !algorithm.encrypts() => "AES-GMAC",
        _ => "AES-GCM",
    }
}

const fn integrity_len(algorithm: AeadAlgorithm) -> usize {
    match algorithm {
        AeadAlgorithm::Composed(composition) => composition.integrity.key_len(),
        _ => 0,
    }
}

const fn scapy_integrity(algorithm: AeadAlgorithm) -> Option<&'static str> {
    let AeadAlgorithm::Composed(composition) = algorithm else { return None };
    Some(match composition.integrity {
        IntegrityAlgorithm::HmacSha256_128 => "SHA2-256-128",
        IntegrityAlgorithm::HmacSha384_192 => "SHA2-384-192",
        IntegrityAlgorithm::HmacSha512_256 => "SHA2-512-256",
        IntegrityAlgorithm::HmacSha1_96 => "HMAC-SHA1-96",
    })
}
