//! Differential tests of every level against the portable AES-GCM and ChaCha20-Poly1305 crates (the
//! "oracle"). Random bursts vary in length, alignment, keys and AAD, and include forged packets.
//!
//! A normal test run sends a few thousand packets through each level. `./scripts/test oracle` sends
//! millions, and builds the oracle without the instructions under test. `HOLDFAST_ORACLE_PACKETS=N`
//! sets the number of packets, and `HOLDFAST_ORACLE_SEED=S` the first seed.

use std::collections::BTreeMap;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use crate::{AeadAlgorithm, AeadBurst, AeadKey, Engine, Level, OpenJob, SealJob};

/// The default for the minimum number of random packets per cipher implementation.
const PACKETS: u64 = 10_000;
/// The divisor that reduces the number of test packets for an implementation whose CPU instructions
/// are emulated, which is much slower.
const EMULATED_DIVISOR: u64 = 20;
/// The maximum size of a random test burst, which exceeds that of a data plane worker.
const BURST_MAX: usize = 96;
/// The maximum number of different keys in a random test burst.
const KEYS: usize = 5;
/// The number of guard bytes before and after a packet, which must not change.
const GUARD: usize = 64;
/// The AEAD algorithms that have SIMD implementations in this crate.
const TESTED: &[AeadAlgorithm] = &[
    AeadAlgorithm::Aes128Gcm16,
    AeadAlgorithm::Aes192Gcm16,
    AeadAlgorithm::Aes256Gcm16,
    AeadAlgorithm::ChaCha20Poly1305,
];

/// Reads a number from the environment variable `name`, or returns `default`.
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

fn below(rng: &mut ChaCha8Rng, bound: usize) -> usize {
    (rng.next_u64() % bound.max(1) as u64) as usize
}

fn random_bytes(rng: &mut ChaCha8Rng, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    rng.fill_bytes(&mut bytes);
    bytes
}

/// The same key expanded for the implementation under test and for the portable reference (the
/// oracle).
struct Pair {
    tested: AeadKey,
    oracle: AeadKey,
}

impl Pair {
    fn random(rng: &mut ChaCha8Rng, levels: &[Level]) -> Self {
        let algorithm = TESTED[below(rng, TESTED.len())];
        let level = levels[below(rng, levels.len())];
        let key = random_bytes(rng, algorithm.key_len());
        let at = |level| AeadKey::with_level(level, algorithm, &key).expect("available");
        let mut tested = at(level);
        if below(rng, 2) == 0 {
            tested.compact();
        }
        Self { tested, oracle: at(Level::Portable) }
    }
}

#[derive(Clone)]
struct Packet {
    key: usize,
    nonce: [u8; 12],
    aad: Vec<u8>,
    room: Vec<u8>,
    start: usize,
    len: usize,
    tag: [u8; 16],
    /// Whether the test flips a bit before it decrypts the packet, to simulate a forgery.
    forged: bool,
}

impl Packet {
    fn random(rng: &mut ChaCha8Rng, keys: usize, sizes: Sizes) -> Self {
        let len = sizes.draw(rng);
        let start = GUARD + below(rng, 64);
        let aad_len = match below(rng, 8) {
            0 => 0,
            1 => below(rng, 17),
            2 => below(rng, 80),
            3 => 12,
            _ => 8,
        };
        let mut nonce = [0; 12];
        rng.fill_bytes(&mut nonce);
        Self {
            key: below(rng, keys),
            nonce,
            aad: random_bytes(rng, aad_len),
            room: random_bytes(rng, start + len + GUARD),
            start,
            len,
            tag: [0; 16],
            forged: below(rng, 4) == 0,
        }
    }

    fn data(&self) -> &[u8] {
        &self.room[self.start..self.start + self.len]
    }

    fn guards(&self) -> [&[u8]; 2] {
        [&self.room[..self.start], &self.room[self.start + self.len..]]
    }
}

/// Assigns most test packets to the same SA as their predecessor: the same key, and an AAD with the
/// same SPI.
fn make_sequences(rng: &mut ChaCha8Rng, packets: &mut [Packet]) {
    for at in 1..packets.len() {
        if below(rng, 16) > 0 {
            let (key, mut aad) = (packets[at - 1].key, packets[at - 1].aad.clone());
            if let Some((_, number)) = aad.split_at_mut_checked(4) {
                rng.fill_bytes(number);
            }
            (packets[at].key, packets[at].aad) = (key, aad);
        }
    }
}

/// The distribution of packet sizes in a random test burst.
#[derive(Clone, Copy)]
enum Sizes {
    /// All test packets have one size, which exercises the four-packet kernels.
    One(usize),
    /// The test packets have random sizes below this number of bytes.
    UpTo(usize),
    /// The test packets have typical Internet sizes, plus jumbo frames.
    Mixed,
}

impl Sizes {
    fn random(rng: &mut ChaCha8Rng) -> Self {
        match below(rng, 6) {
            0 => Self::One(below(rng, 300)),
            1 | 2 => Self::UpTo(300),
            3 => Self::UpTo(1600),
            4 => Self::UpTo(9001),
            _ => Self::Mixed,
        }
    }

    fn draw(self, rng: &mut ChaCha8Rng) -> usize {
        match self {
            Self::One(len) => len,
            Self::UpTo(bound) => below(rng, bound),
            Self::Mixed => [40, 64, 66, 578, 1422, 1500, 4096, 9000][below(rng, 8)],
        }
    }
}

fn seal_tested(keys: &[Pair], packets: &mut [Packet]) {
    let mut jobs: Vec<SealJob<'_>> = packets
        .iter_mut()
        .map(|packet| SealJob {
            key: &keys[packet.key].tested,
            nonce: packet.nonce,
            aad: &packet.aad,
            data: &mut packet.room[packet.start..packet.start + packet.len],
            tag: &mut packet.tag,
        })
        .collect();
    Engine.seal(&mut jobs);
}

fn open_tested(keys: &[Pair], packets: &mut [Packet]) -> Vec<bool> {
    let mut jobs: Vec<OpenJob<'_>> = packets
        .iter_mut()
        .map(|packet| OpenJob {
            key: &keys[packet.key].tested,
            nonce: packet.nonce,
            aad: &packet.aad,
            data: &mut packet.room[packet.start..packet.start + packet.len],
            tag: &packet.tag,
            ok: false,
        })
        .collect();
    Engine.open(&mut jobs);
    jobs.iter().map(|job| job.ok).collect()
}

/// Flips one random bit in a test packet's data, AAD, tag or nonce.
fn forge(rng: &mut ChaCha8Rng, packet: &mut Packet) {
    let (len, aad_len) = (packet.len, packet.aad.len());
    let bit = below(rng, 8 * (len + aad_len + 16 + 12));
    let flip = |bytes: &mut [u8], at: usize| bytes[at] ^= 1 << (bit % 8);
    match bit / 8 {
        at if at < len => flip(&mut packet.room[packet.start..], at),
        at if at < len + aad_len => flip(&mut packet.aad, at - len),
        at if at < len + aad_len + 16 => flip(&mut packet.tag, at - len - aad_len),
        at => flip(&mut packet.nonce, at - len - aad_len - 16),
    }
}

/// Encrypts, decrypts and checks one burst of random test packets. Returns the cipher
/// implementation that each packet's key uses.
fn burst(seed: u64, levels: &[Level]) -> Vec<Level> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    // A process uses only one level, but bursts that mix levels must still be correct.
    let one = [levels[below(&mut rng, levels.len())]];
    let levels = if below(&mut rng, 8) == 0 { levels } else { &one };
    let keys: Vec<Pair> =
        (0..=below(&mut rng, KEYS)).map(|_| Pair::random(&mut rng, levels)).collect();
    let sizes = Sizes::random(&mut rng);
    let count = below(&mut rng, BURST_MAX + 1);
    let mut plain: Vec<Packet> =
        (0..count).map(|_| Packet::random(&mut rng, keys.len(), sizes)).collect();
    if below(&mut rng, 2) == 0 {
        make_sequences(&mut rng, &mut plain);
    }

    let mut sealed = plain.clone();
    seal_tested(&keys, &mut sealed);
    for (at, (plain, sealed)) in plain.iter().zip(&sealed).enumerate() {
        let what = format!("seed {seed}, packet {at} of {count}, {} bytes", plain.len);
        let mut expected = plain.data().to_vec();
        let key = &keys[plain.key].oracle;
        let tag = key.seal_one(&plain.nonce, &plain.aad, &mut expected).expect("short");
        assert!(sealed.data() == expected, "{what}: ciphertext");
        assert_eq!(sealed.tag, tag, "{what}: tag");
        assert!(sealed.guards() == plain.guards(), "{what}: bytes around it changed");
    }

    let mut opened = sealed;
    for packet in opened.iter_mut().filter(|packet| packet.forged) {
        forge(&mut rng, packet);
    }
    let verdicts = open_tested(&keys, &mut opened);
    for (at, ((plain, opened), ok)) in plain.iter().zip(&opened).zip(verdicts).enumerate() {
        let what = format!("seed {seed}, packet {at} of {count}, {} bytes", plain.len);
        assert_eq!(ok, !opened.forged, "{what}: verdict");
        if ok {
            assert!(opened.data() == plain.data(), "{what}: plaintext");
        } else {
            assert!(opened.data().iter().all(|&byte| byte == 0), "{what}: not wiped");
        }
        assert!(opened.guards() == plain.guards(), "{what}: bytes around it changed");
    }
    plain.iter().map(|packet| keys[packet.key].tested.level()).collect()
}

fn available() -> Vec<Level> {
    Level::ALL.iter().copied().filter(|level| level.is_available()).collect()
}

/// Returns whether to test every case instead of a sample, as `scripts/test long` and
/// `scripts/test oracle` do.
fn is_long() -> bool {
    ["HOLDFAST_LONG", "HOLDFAST_ORACLE_PACKETS"].iter().any(|name| std::env::var_os(name).is_some())
}

/// Returns whether the cipher implementation's instructions are emulated on this CPU, which makes
/// tests slow.
pub(crate) fn is_emulated(level: Level) -> bool {
    #[cfg(target_arch = "x86_64")]
    let has_vaes = std::arch::is_x86_feature_detected!("vaes");
    #[cfg(not(target_arch = "x86_64"))]
    let has_vaes = true;
    !has_vaes && matches!(level, Level::Vaes512 | Level::Vaes256)
}

#[test]
fn aead_implementations_match_portable_crates_in_random_bursts() {
    let first = setting("HOLDFAST_ORACLE_SEED", 1);
    let wanted = setting("HOLDFAST_ORACLE_PACKETS", PACKETS);
    let levels = available();
    let own: Vec<Level> = levels.iter().copied().filter(|level| !is_emulated(*level)).collect();
    let wanted_of = |level| if is_emulated(level) { wanted / EMULATED_DIVISOR } else { wanted };
    let mut packets: BTreeMap<Level, u64> = levels.iter().map(|&level| (level, 0)).collect();
    let mut seed = first;
    while packets.iter().any(|(&level, &done)| done < wanted_of(level)) {
        // The levels depend only on the seed, so that a seed is reproducible on this machine.
        let levels = if seed.is_multiple_of(8) { &levels } else { &own };
        for level in burst(seed, levels) {
            *packets.entry(level).or_default() += 1;
        }
        seed += 1;
    }
    let emulated: Vec<Level> = levels.into_iter().filter(|level| is_emulated(*level)).collect();
    eprintln!("packets: {packets:?}, emulated: {emulated:?}, seeds from {first} to below {seed}");
}

/// Checks bursts of five packets of one length with one implementation, so that four are processed
/// together and one alone. Uses random AADs, and AADs of a single SA with 32-bit and 64-bit
/// sequence numbers.
fn check_all_aad_forms(level: Level, algorithm: AeadAlgorithm, len: usize, offset: usize) {
    for aad_len in [None, Some(8), Some(12)] {
        check_aad_form(level, false, algorithm, len, offset, aad_len);
        if level == Level::Vaes512 {
            check_aad_form(level, true, algorithm, len, offset, aad_len);
        }
    }
}

fn check_aad_form(
    level: Level,
    is_halved: bool,
    algorithm: AeadAlgorithm,
    len: usize,
    offset: usize,
    aad_len: Option<usize>,
) {
    let mut rng = ChaCha8Rng::seed_from_u64(len as u64);
    let key = random_bytes(&mut rng, algorithm.key_len());
    let at = |level| AeadKey::with_level(level, algorithm, &key).expect("available");
    let mut keys = [Pair { tested: at(level), oracle: at(Level::Portable) }];
    if is_halved {
        keys[0].tested.compact();
    }
    let mut packets: Vec<Packet> =
        (0..5).map(|_| Packet::random(&mut rng, 1, Sizes::One(len))).collect();
    for packet in &mut packets {
        packet.start = GUARD + offset;
        packet.room.resize(packet.start + len + GUARD, 0xA5);
        if let Some(aad_len) = aad_len {
            packet.aad = random_bytes(&mut rng, aad_len);
            packet.aad[..4].copy_from_slice(b"same");
        }
    }
    let mut sealed = packets.clone();
    seal_tested(&keys, &mut sealed);
    for (plain, sealed) in packets.iter().zip(&sealed) {
        let mut expected = plain.data().to_vec();
        let tag = keys[0].oracle.seal_one(&plain.nonce, &plain.aad, &mut expected).expect("short");
        assert!(
            sealed.data() == expected && sealed.tag == tag,
            "{level} {algorithm:?} {len} {offset}"
        );
        assert!(sealed.guards() == plain.guards(), "{level} {algorithm:?} {len} {offset}");
    }
    assert_eq!(open_tested(&keys, &mut sealed), [true; 5], "{level} {algorithm:?} {len} {offset}");
    for (plain, opened) in packets.iter().zip(&sealed) {
        assert!(opened.data() == plain.data(), "{level} {algorithm:?} {len} {offset}");
    }
}

#[test]
fn aes_gcm_matches_portable_crate_at_lengths_up_to_9000() {
    for level in available() {
        for (number, &algorithm) in AeadAlgorithm::GCM.iter().enumerate() {
            for len in (0..1600).chain((2..10).flat_map(|kilo| kilo * 1000 - 40..=kilo * 1000)) {
                // A short run tests one algorithm per length, and only some of the longer lengths.
                let is_left_out = len % 3 != number || len > 300 && len % 16 > 0;
                if !is_left_out || is_long() && !is_emulated(level) {
                    check_all_aad_forms(level, algorithm, len, len * 7 % 64);
                }
            }
        }
    }
}

#[test]
fn chacha20_poly1305_matches_portable_crate_at_lengths_up_to_9000() {
    for level in available() {
        for len in (0..=300).chain([511, 512, 513, 1024, 1424, 1500, 4096, 9000]) {
            check_all_aad_forms(level, AeadAlgorithm::ChaCha20Poly1305, len, len * 7 % 64);
        }
    }
}

#[test]
fn aes_gcm_matches_portable_crate_at_every_alignment() {
    for level in available() {
        for (number, &algorithm) in AeadAlgorithm::GCM.iter().enumerate() {
            for (offset, len) in
                (0..64).flat_map(|offset| [40, 64, 200, 1420].map(|len| (offset, len)))
            {
                if offset % 3 == number || is_long() {
                    check_all_aad_forms(level, algorithm, len, offset);
                }
            }
        }
    }
}

#[test]
fn aead_rejects_and_wipes_a_packet_with_any_flipped_bit() {
    for level in available() {
        for &algorithm in AeadAlgorithm::ALL {
            let key = AeadKey::with_level(level, algorithm, &vec![7; algorithm.key_len()])
                .expect("available");
            for len in [1, 64, 100, 300] {
                let mut sealed = vec![0xEE; len];
                let tag = key.seal_one(&[1; 12], b"eight by", &mut sealed).expect("short");
                // Four packets per burst, so that short packets run in lockstep.
                let bits: Vec<usize> = (0..8 * (len + 16)).collect();
                for bits in bits.chunks(4) {
                    let mut packets: Vec<(Vec<u8>, [u8; 16])> =
                        bits.iter().map(|_| (sealed.clone(), tag)).collect();
                    for ((data, tag), bit) in packets.iter_mut().zip(bits) {
                        let byte = data.iter_mut().chain(tag).nth(bit / 8).expect("in range");
                        *byte ^= 1 << (bit % 8);
                    }
                    let mut jobs: Vec<OpenJob<'_>> = packets
                        .iter_mut()
                        .map(|(data, tag)| OpenJob {
                            key: &key,
                            nonce: [1; 12],
                            aad: b"eight by",
                            data,
                            tag,
                            ok: true,
                        })
                        .collect();
                    Engine.open(&mut jobs);
                    assert!(jobs.iter().all(|job| !job.ok), "{level} {algorithm:?} {len} {bits:?}");
                    let left = jobs.iter().flat_map(|job| job.data.iter()).any(|&byte| byte != 0);
                    assert!(!left, "{level} {algorithm:?} {len} {bits:?}: plaintext left");
                }
            }
        }
    }
}
