//! Runs a test vector on every kernel that the CPU has.
//!
//! Each packet, AAD and tag has an allocation of its exact size, so that AddressSanitizer detects an
//! access to the next byte.

use super::oracle::is_emulated;
use crate::encrypt_then_mac::tests::without_sha;
use crate::{
    AeadAlgorithm, AeadBurst, AeadKey, Composition, Engine, EtmKey, EtmPacket, IntegrityAlgorithm,
    Level, OpenJob, Portable, SealJob,
};

/// A number of packets that fills the lanes of the widest kernel, and leaves one packet over.
const FULL_BURST: usize = 17;

fn levels() -> impl Iterator<Item = Level> {
    Level::ALL.iter().copied().filter(|level| level.is_available())
}

#[derive(Debug)]
pub(super) struct AeadVector<'a> {
    pub(super) algorithm: AeadAlgorithm,
    pub(super) key: &'a [u8],
    pub(super) nonce: [u8; 12],
    pub(super) aad: &'a [u8],
    /// The plaintext, or `None` if the vector is a forgery.
    pub(super) plain: Option<&'a [u8]>,
    pub(super) sealed: &'a [u8],
    pub(super) tag: [u8; 16],
}

impl AeadVector<'_> {
    /// Checks the vector alone, in a burst of one SA and in a burst of several SAs.
    pub(super) fn check(&self) {
        // The AES-GCM kernels take four packets at a time.
        let count = if AeadAlgorithm::GCM.contains(&self.algorithm) { 5 } else { FULL_BURST };
        for level in levels() {
            let mut key = AeadKey::with_level(level, self.algorithm, self.key).expect("a key");
            // The second round uses the compact keys that only this level has.
            for _ in 0..=usize::from(level == Level::Vaes512) {
                self.check_burst(level, &Portable, &[&key]);
                self.check_burst(level, &Engine, &vec![&key; count]);
                self.check_burst(level, &Engine, &Vec::from_iter(&vec![key.clone(); count]));
                key.compact();
            }
        }
    }

    fn check_burst(&self, level: Level, engine: &dyn AeadBurst, keys: &[&AeadKey]) {
        let (nonce, aad, is_valid) = (self.nonce, &self.aad.to_vec(), self.plain.is_some());
        let sealed = vec![(self.sealed.to_vec(), Box::new(self.tag)); keys.len()];
        let plain = self.plain.map_or(vec![0; self.sealed.len()], <[u8]>::to_vec);
        let (mut packets, mut jobs) = (sealed.clone(), Vec::new());
        for (key, (data, tag)) in keys.iter().zip(&mut packets) {
            jobs.push(OpenJob { key, nonce, aad, data, tag, ok: !is_valid });
        }
        engine.open(&mut jobs);
        assert!(jobs.iter().all(|it| it.ok == is_valid && it.data == plain), "{level} {self:x?}");
        if is_valid {
            let mut jobs = Vec::new();
            for (key, (data, tag)) in keys.iter().zip(&mut packets) {
                tag.fill(0);
                jobs.push(SealJob { key, nonce, aad, data, tag });
            }
            engine.seal(&mut jobs);
            assert!(packets == sealed, "{level} {self:x?}");
        }
    }
}

/// Returns `key` expanded for each set of AES-CBC and HMAC kernels.
fn etm_keys(integrity: IntegrityAlgorithm, key: &[u8]) -> impl Iterator<Item = (Level, EtmKey)> {
    let fits = |it: &Composition| it.integrity == integrity && it.key_len() == key.len();
    let composition = Composition::all().find(fits).expect("the length of an AES key");
    let at = move |level| EtmKey::new(level, composition, key).expect("the length is right");
    levels().flat_map(move |level| {
        [at(level), without_sha(at(level), true), without_sha(at(level), false)]
            .map(|it| (level, it))
    })
}

/// Runs `operation` on a burst of copies of `packet`, and returns their common result.
fn etm_burst(key: &EtmKey, packet: &[u8], operation: impl Fn(&mut [EtmPacket<'_>])) -> Vec<u8> {
    let (mut copies, mut jobs) = (vec![packet.to_vec(); FULL_BURST], Vec::new());
    for bytes in &mut copies {
        jobs.push(EtmPacket {
            key,
            number: 1,
            bytes,
            iv_offset: 0,
            implicit_trailer: None,
            ok: false,
        });
    }
    operation(&mut jobs);
    assert!(jobs.iter().all(|job| job.ok && job.bytes == jobs[0].bytes));
    copies.remove(0)
}

pub(super) fn check_cbc(key: &[u8], iv: &[u8], plain: &[u8], sealed: &[u8]) {
    let (integrity, mac_key) = (IntegrityAlgorithm::HmacSha256_128, [9; 32]);
    let packet = [iv, sealed, &integrity.sign(&mac_key, &[iv, sealed])].concat();
    let data = iv.len()..iv.len() + plain.len();
    for (level, key) in etm_keys(integrity, &[key, &mac_key].concat()) {
        let mut packet = etm_burst(&key, &packet, |jobs| Engine.open_etm(jobs));
        assert_eq!(packet[data.clone()], *plain, "{level}");
        // The kernels choose the IV. Adding both IVs to the first block makes up for that.
        let chosen = etm_burst(&key, &packet, |jobs| Engine.seal_etm(jobs));
        for (byte, (given, chosen)) in packet[data.clone()].iter_mut().zip(iv.iter().zip(chosen)) {
            *byte ^= given ^ chosen;
        }
        let packet = etm_burst(&key, &packet, |jobs| Engine.seal_etm(jobs));
        assert_eq!(packet[data.clone()], *sealed, "{level}");
    }
}

#[cfg(target_arch = "x86_64")]
pub(super) fn check_hmac(integrity: IntegrityAlgorithm, key: &[u8], message: &[u8], icv: &[u8]) {
    use crate::simd::{Vectors, write_icvs};
    let packet = [message, &vec![0; icv.len()]].concat();
    for (level, key) in etm_keys(integrity, &[&[9; 16], key].concat()) {
        let Some(keys) = key.vectors() else { continue };
        let packet = etm_burst(&key, &packet, |jobs| write_icvs(keys, jobs));
        assert_eq!(packet[message.len()..], *icv, "{level} {integrity:?}");
    }
}

/// The random bursts have guard bytes, which reveal a stray write but hide a stray read.
#[test]
fn aead_kernels_stay_within_packets_that_fill_their_allocations() {
    let bytes = Vec::from_iter((0..=250).cycle().take(1600));
    let step = if levels().any(is_emulated) { 37 } else { 1 };
    for &algorithm in AeadAlgorithm::ALL.iter().filter(|algorithm| algorithm.encrypts()) {
        let (key, nonce) = (&bytes[..algorithm.key_len()], [3; 12]);
        let oracle = AeadKey::with_level(Level::Portable, algorithm, key).expect("a key");
        for len in (0..600).chain(1400..1464).step_by(step) {
            for aad in [8, 12, len % 71].map(|aad_len| &bytes[..aad_len]) {
                let (plain, sealed) = (Some(&bytes[..len]), &mut bytes[..len].to_vec());
                let tag = oracle.seal_one(&nonce, aad, sealed).expect("short");
                AeadVector { algorithm, key, nonce, aad, plain, sealed, tag }.check();
            }
        }
    }
}

/// `.config/nextest.toml` shows this test's output at the end of a run.
#[cfg(target_arch = "x86_64")]
#[test]
fn kernels_are_skipped_only_if_the_cpu_lacks_their_instructions() {
    use std::arch::is_x86_feature_detected as has;
    let aesni = has!("aes") && has!("pclmulqdq") && has!("sse4.1");
    let avx2 = aesni && has!("avx2") && has!("bmi2");
    let avx512 = avx2 && has!("avx512bw") && has!("avx512dq") && has!("avx512vl");
    for (kernels, level, is_possible) in [
        ("aesni: AES-GCM", Level::Aesni, aesni),
        ("aesni with AVX2: ChaCha20-Poly1305, AES-CBC, HMAC", Level::Aesni, avx2),
        ("aesni with SHA-NI: HMAC", Level::Aesni, avx2 && has!("sha")),
        ("aesni with AVX-512VL: HMAC", Level::Aesni, avx2 && has!("avx512vl")),
        ("vaes256: AES-GCM, AES-CBC", Level::Vaes256, avx2),
        ("vaes512: AES-GCM, AES-CBC, HMAC", Level::Vaes512, avx512),
        ("vaes512 with IFMA: ChaCha20-Poly1305", Level::Vaes512, avx512 && has!("avx512ifma")),
    ] {
        assert!(!is_possible || level.is_available(), "{kernels}");
        let state = match (is_possible, is_emulated(level)) {
            (false, _) => "SKIPPED on this CPU",
            (true, true) => "tested, VAES emulated",
            (true, false) => "tested",
        };
        println!("{state:<22} {kernels}");
    }
}
