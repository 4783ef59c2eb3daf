//! Benchmarks AES-CBC with HMAC (encrypt-then-MAC), whose packet layout differs from that of an
//! AEAD.

use holdfast_crypto::{
    AeadAlgorithm, AeadBurst, AeadKey, BlockMode, Composition, Engine, EtmKey, EtmPacket,
    IntegrityAlgorithm, Level,
};

use crate::{
    BUFFER_STRIDE, BURST, BURSTS_PER_ROUND, Candidate, Case, Direction, HEADROOM, key_bytes, timed,
};

/// The lengths in bytes of the ESP header (SPI and sequence number) and of the IV.
const ESP_HEADER_LEN: usize = 8;
const IV_LEN: usize = 16;

const fn composed(mode: BlockMode, integrity: IntegrityAlgorithm) -> AeadAlgorithm {
    AeadAlgorithm::Composed(Composition { mode, integrity })
}

/// The algorithms to measure, with their names in the results. These are the combinations that
/// peers commonly propose.
pub(crate) const ALL: &[(&str, AeadAlgorithm)] = &[
    ("aes-128-cbc-sha1", composed(BlockMode::Cbc128, IntegrityAlgorithm::HmacSha1_96)),
    ("aes-256-cbc-sha256", composed(BlockMode::Cbc256, IntegrityAlgorithm::HmacSha256_128)),
    ("aes-256-cbc-sha384", composed(BlockMode::Cbc256, IntegrityAlgorithm::HmacSha384_192)),
    ("aes-256-cbc-sha512", composed(BlockMode::Cbc256, IntegrityAlgorithm::HmacSha512_256)),
];

/// The benchmark candidate for Holdfast's AES-CBC with HMAC at one CPU instruction set level.
pub(crate) struct Ours {
    level: Level,
    composition: Composition,
    keys: Vec<AeadKey>,
    /// A template packet for each SA, in its state before encryption or decryption.
    templates: Vec<Vec<u8>>,
    buffers: Vec<u8>,
}

impl Ours {
    pub(crate) fn new(level: Level, composition: Composition) -> Self {
        let buffers = vec![0; BURST * BUFFER_STRIDE];
        Self { level, composition, keys: Vec::new(), templates: Vec::new(), buffers }
    }

    fn prepare(&mut self, case: Case) {
        let key =
            |at| AeadKey::with_level(self.level, case.algorithm, &key_bytes(case.algorithm, at));
        self.keys = (0..case.sas).map(|at| key(at).expect("its length is right")).collect();
        let data = case.size.next_multiple_of(self.composition.alignment());
        let image = vec![0x5A; ESP_HEADER_LEN + IV_LEN + data + self.composition.icv_len()];
        self.templates = vec![image; case.sas];
        if case.direction == Direction::Decrypt {
            for (image, key) in self.templates.iter_mut().zip(&self.keys) {
                Engine.seal_etm(&mut [packet(key, image)]);
            }
        }
    }
}

fn packet<'a>(key: &'a AeadKey, bytes: &'a mut [u8]) -> EtmPacket<'a> {
    let key: &EtmKey = key.etm_key().expect("an encrypt-then-MAC key");
    EtmPacket {
        key,
        number: 1,
        bytes,
        iv_offset: ESP_HEADER_LEN,
        implicit_trailer: None,
        ok: false,
    }
}

impl Candidate for Ours {
    fn name(&self) -> String {
        match self.level {
            Level::Portable => "crates".to_owned(),
            level => format!("holdfast-{level}"),
        }
    }

    fn run_round(&mut self, case: Case) -> Vec<f64> {
        if self.keys.is_empty() {
            self.prepare(case);
        }
        let Self { keys, templates, buffers, .. } = self;
        let burst = |number: usize| {
            let buffers = buffers.chunks_mut(BUFFER_STRIDE).enumerate();
            let mut packets: Vec<EtmPacket<'_>> = buffers
                .map(|(at, room)| {
                    let sa = (number * BURST + at) % templates.len();
                    let bytes = &mut room[HEADROOM..HEADROOM + templates[sa].len()];
                    bytes.copy_from_slice(&templates[sa]);
                    packet(&keys[sa], bytes)
                })
                .collect();
            let elapsed_ns = match case.direction {
                Direction::Encrypt => timed(|| Engine.seal_etm(&mut packets)),
                Direction::Decrypt => timed(|| Engine.open_etm(&mut packets)),
            };
            assert!(packets.iter().all(|packet| packet.ok), "a packet was refused");
            elapsed_ns
        };
        (0..BURSTS_PER_ROUND).map(burst).collect()
    }
}
