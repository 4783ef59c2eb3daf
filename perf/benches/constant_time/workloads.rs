//! The operations that both checkers examine.

use holdfast_crypto::{
    AeadAlgorithm, AeadBurst, AeadKey, Composition, Engine, EtmPacket, NONCE_LEN, OpenJob, SealJob,
    TAG_LEN,
};
use holdfast_ipsec::{
    ChildSaParameters, DropReason, Encapsulation, InboundSa, Mode, SaKey, Selectors, Spi,
};
use std::hint::black_box;
use std::net::Ipv4Addr;

/// The ESP header of every packet: SPI 0x1000 and sequence number 1.
const HEADER: [u8; 8] = [0, 0, 0x10, 0, 0, 0, 0, 1];
const NONCE: [u8; NONCE_LEN] = [7; NONCE_LEN];

/// Packets that use their keys in rotation.
pub(crate) struct Burst {
    keys: Vec<AeadKey>,
    packets: Vec<Vec<u8>>,
    icv_len: usize,
}

impl Burst {
    /// Creates `sas` keys and packets of about the lengths `lens`, all from the bytes of `secret`.
    pub(crate) fn new(algorithm: AeadAlgorithm, sas: usize, lens: &[usize], secret: &[u8]) -> Self {
        let (iv_len, alignment, icv_len) = match algorithm {
            AeadAlgorithm::Composed(it) => (it.iv_len(), it.alignment(), it.icv_len()),
            _ => (0, 1, TAG_LEN),
        };
        let keys = secret.chunks(algorithm.key_len()).take(sas);
        let keys = keys.map(|key| AeadKey::new(algorithm, key).expect("the length is right"));
        let mut keys = Vec::from_iter(keys);
        keys.iter_mut().skip(1).for_each(AeadKey::compact);
        let lens = lens.iter().map(|len| iv_len + len.next_multiple_of(alignment) + icv_len);
        Self {
            keys,
            packets: lens.map(|len| [&HEADER, &secret[..len]].concat()).collect(),
            icv_len,
        }
    }

    pub(crate) fn seal(&mut self, engine: &dyn AeadBurst) {
        if let Some(mut packets) = self.etm_packets() {
            return engine.seal_etm(&mut packets);
        }
        let job = |(key, data, tag)| SealJob { key, nonce: NONCE, aad: &HEADER, data, tag };
        engine.seal(&mut Vec::from_iter(self.aead_packets().map(job)));
    }

    /// Decrypts the packets, and returns the number of authentic packets.
    pub(crate) fn open(&mut self, engine: &dyn AeadBurst) -> usize {
        if let Some(mut packets) = self.etm_packets() {
            engine.open_etm(&mut packets);
            return packets.iter().filter(|packet| packet.ok).count();
        }
        let mut jobs = Vec::new();
        for (key, data, tag) in self.aead_packets() {
            jobs.push(OpenJob { key, nonce: NONCE, aad: &HEADER, data, tag, ok: false });
        }
        engine.open(&mut jobs);
        jobs.iter().filter(|job| job.ok).count()
    }

    /// Flips a bit in the first byte of each tag if `class` is 0, and in the last byte if it is 1.
    pub(crate) fn forge(&mut self, class: u8) {
        for packet in &mut self.packets {
            let len = packet.len();
            packet[len - self.icv_len] ^= class ^ 1;
            packet[len - 1] ^= class;
        }
    }

    fn etm_packets(&mut self) -> Option<Vec<EtmPacket<'_>>> {
        let (iv_offset, implicit_trailer) = (HEADER.len(), None);
        let packets = self.keys.iter().cycle().zip(&mut self.packets).map(|(key, bytes)| {
            let key = key.etm_key()?;
            Some(EtmPacket { key, number: 1, bytes, iv_offset, implicit_trailer, ok: false })
        });
        packets.collect()
    }

    fn aead_packets(&mut self) -> impl Iterator<Item = (&AeadKey, &mut [u8], &mut [u8; TAG_LEN])> {
        self.keys.iter().cycle().zip(&mut self.packets).map(|(key, packet)| {
            let (data, tag) = packet[HEADER.len()..].split_last_chunk_mut().expect("a tag");
            (key, data, tag)
        })
    }
}

/// One query of a padding oracle attack: an ESP packet with a forged ICV, and its receiver.
pub(crate) struct PaddingProbe(InboundSa, Vec<u8>);

impl PaddingProbe {
    /// Creates a packet whose padding is valid if `class` is 0, and invalid if it is 1.
    pub(crate) fn new(composition: Composition, secret: &[u8], class: u8) -> Self {
        let algorithm = AeadAlgorithm::Composed(composition);
        let mut burst = Burst::new(algorithm, 1, &[256], secret);
        let data = &mut burst.packets[0][HEADER.len() + composition.iv_len()..];
        data.iter_mut().zip((1..=254).chain([254, 4])).for_each(|(byte, value)| *byte = value);
        data[0] ^= class;
        burst.seal(&Engine);
        burst.forge(0);
        let key = SaKey::new(algorithm, &secret[..algorithm.key_len()]).expect("a key");
        let spi = Spi::new(0x1000).expect("not reserved");
        let parameters = ChildSaParameters {
            inbound_spi: spi,
            outbound_spi: spi,
            inbound_key: key.clone(),
            outbound_key: key,
            esn: false,
            window_packets: 64,
            local: Ipv4Addr::LOCALHOST.into(),
            remote: Ipv4Addr::LOCALHOST.into(),
            encapsulation: Encapsulation::Esp,
            mode: Mode::Tunnel,
            selectors: Selectors::default(),
            connection: String::new(),
        };
        Self(InboundSa::new(&parameters, 0, 1), burst.packets.remove(0))
    }

    pub(crate) fn receive(&mut self) {
        assert_eq!(self.0.open(&mut self.1), Err(DropReason::IcvMismatch));
    }
}

/// Compares a tag with zeroes, and stops at the first difference. A checker must detect this leak.
pub(crate) fn compare_with_early_exit(tag: &[u8]) {
    black_box(tag.iter().all(|byte| black_box(*byte) == 0));
}

pub(crate) fn name(algorithm: AeadAlgorithm) -> String {
    match algorithm {
        AeadAlgorithm::Composed(Composition { mode, integrity }) => {
            format!("{mode:?}-{integrity:?}")
        }
        _ => algorithm.name().to_owned(),
    }
}
