//! Tests of every level against OpenSSL, which shares no code with this crate or its other
//! reference implementations.
//!
//! `HOLDFAST_ORACLE_BURSTS=N` sets the number of bursts, and `HOLDFAST_ORACLE_SEED=S` the first
//! seed.
#![allow(clippy::expect_used, clippy::panic, reason = "a test's helper fails its test")]

use holdfast_crypto::{AeadAlgorithm, AeadBurst, AeadKey, Engine, Level, OpenJob, SealJob};
use openssl::symm::{Cipher, encrypt_aead};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

/// The default number of random bursts that are compared with OpenSSL.
const BURSTS: u64 = 2_000;

/// The size of the bursts that are compared with OpenSSL. It is not a multiple of four, so some
/// packets miss the four-packet kernels.
const PACKETS: usize = 21;

struct Packet {
    nonce: [u8; 12],
    aad: Vec<u8>,
    plain: Vec<u8>,
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

fn below(random: &mut ChaCha8Rng, bound: u64) -> usize {
    usize::try_from(random.next_u64() % bound).expect("small")
}

fn random_bytes(random: &mut ChaCha8Rng, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    random.fill_bytes(&mut bytes);
    bytes
}

fn packet(random: &mut ChaCha8Rng) -> Packet {
    let len = match random.next_u64() % 4 {
        0 => 64,
        1 => below(random, 200),
        2 => below(random, 1_600),
        _ => below(random, 9_001),
    };
    let aad_len = [8, 12, 0, below(random, 70)][below(random, 4)];
    let mut nonce = [0; 12];
    random.fill_bytes(&mut nonce);
    Packet { nonce, aad: random_bytes(random, aad_len), plain: random_bytes(random, len) }
}

/// Encrypts a test packet with OpenSSL's AEAD `cipher`, and returns the ciphertext followed by the
/// tag.
fn sealed_by_openssl(cipher: Cipher, secret: &[u8], packet: &Packet) -> Vec<u8> {
    let Packet { nonce, aad, plain } = packet;
    let mut tag = [0; 16];
    let sealed = encrypt_aead(cipher, secret, Some(nonce), aad, plain, &mut tag).expect("seals");
    [sealed.as_slice(), &tag].concat()
}

fn compare(algorithm: AeadAlgorithm, theirs: Cipher, seed: u64) {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let secret = random_bytes(&mut random, algorithm.key_len());
    let packets: Vec<Packet> = (0..PACKETS).map(|_| packet(&mut random)).collect();
    let expected: Vec<Vec<u8>> =
        packets.iter().map(|one| sealed_by_openssl(theirs, &secret, one)).collect();
    for &level in Level::ALL.iter().filter(|level| level.is_available()) {
        let what = format!("seed {seed}, {level}, {algorithm:?}");
        let key = &AeadKey::with_level(level, algorithm, &secret).expect("available");
        let mut ours: Vec<_> = packets.iter().map(|one| (one.plain.clone(), [0; 16])).collect();
        let jobs = packets.iter().zip(&mut ours);
        let mut jobs: Vec<SealJob<'_>> = jobs
            .map(|(one, (data, tag))| SealJob { key, nonce: one.nonce, aad: &one.aad, data, tag })
            .collect();
        Engine.seal(&mut jobs);
        for ((data, tag), expected) in ours.iter().zip(&expected) {
            assert!([data, &tag[..]].concat() == *expected, "{what}: {} bytes", data.len());
        }
        let jobs = packets.iter().zip(&mut ours);
        let mut jobs: Vec<OpenJob<'_>> = jobs
            .map(|(one, (data, tag))| OpenJob {
                key,
                nonce: one.nonce,
                aad: &one.aad,
                data,
                tag,
                ok: false,
            })
            .collect();
        Engine.open(&mut jobs);
        assert!(jobs.iter().all(|job| job.ok), "{what}: opens what both sealed");
        let same = packets.iter().zip(&ours).all(|(one, (data, _))| one.plain == *data);
        assert!(same, "{what}: plaintext");
    }
}

#[test]
fn aead_implementations_match_openssl() {
    let first = setting("HOLDFAST_ORACLE_SEED", 1);
    let algorithms = [
        (AeadAlgorithm::Aes128Gcm16, Cipher::aes_128_gcm()),
        (AeadAlgorithm::Aes192Gcm16, Cipher::aes_192_gcm()),
        (AeadAlgorithm::Aes256Gcm16, Cipher::aes_256_gcm()),
        (AeadAlgorithm::ChaCha20Poly1305, Cipher::chacha20_poly1305()),
    ];
    for seed in first..first.saturating_add(setting("HOLDFAST_ORACLE_BURSTS", BURSTS)) {
        let (ours, theirs) = algorithms[below(&mut ChaCha8Rng::seed_from_u64(!seed), 4)];
        compare(ours, theirs, seed);
    }
}
