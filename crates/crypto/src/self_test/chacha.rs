//! Self-test of ChaCha20-Poly1305 bursts against the portable crate.

use super::{NONCE, check};
use crate::jobs::{self, OpenJob, SealJob};
use crate::{AeadAlgorithm, AeadKey, CryptoError, Level, TAG_LEN};

/// Data lengths around the ChaCha20 and Poly1305 block sizes. There are enough short packets for
/// the AVX-512 kernel, and long packets that it leaves to the AVX2 kernel. The last length exceeds
/// eight ChaCha20 blocks.
const LENS: &[usize] = &[0, 1, 16, 63, 64, 65, 100, 127, 128, 129, 150, 448, 449, 700];
/// The data lengths of enough long packets to fill every SIMD lane. Each has several whole 64-byte
/// blocks, which take a separate code path.
const LONG_LENS: &[usize] =
    &[200, 255, 256, 257, 272, 300, 319, 320, 321, 333, 350, 383, 384, 385, 400, 448];
const AAD: &[u8] = b"eight by";

/// Compares every ChaCha20-Poly1305 SIMD kernel with the portable crate.
pub(super) fn chacha_works(level: Level) -> Result<(), CryptoError> {
    [LENS, LONG_LENS].into_iter().try_for_each(|lens| burst_works(level, lens))
}

/// Self-tests ChaCha20-Poly1305: encrypts a burst with various lengths and two keys, forges one
/// packet, decrypts the burst, and checks the results.
fn burst_works(level: Level, lens: &[usize]) -> Result<(), CryptoError> {
    let keys = |level| {
        let key = |byte| AeadKey::with_level(level, AeadAlgorithm::ChaCha20Poly1305, &[byte; 32]);
        Ok::<_, CryptoError>([key(0x11)?, key(0xEE)?])
    };
    let (own, crates) = (keys(level)?, keys(Level::Portable)?);
    let mut packets: Vec<(Vec<u8>, [u8; TAG_LEN])> =
        lens.iter().map(|&len| (vec![len as u8; len], [0; TAG_LEN])).collect();
    let jobs = packets.iter_mut().zip(own.iter().cycle());
    let mut jobs: Vec<SealJob<'_>> =
        jobs.map(|((data, tag), key)| SealJob { key, nonce: NONCE, aad: AAD, data, tag }).collect();
    jobs::seal(&mut jobs);
    for ((&len, key), sealed) in lens.iter().zip(crates.iter().cycle()).zip(&packets) {
        let mut data = vec![len as u8; len];
        let tag = key.seal_one(&NONCE, AAD, &mut data)?;
        let same = (&sealed.0, sealed.1) == (&data, tag);
        check(same, "batched ChaCha20-Poly1305 encryption matches single-packet encryption")?;
    }

    let forged = 4;
    packets.iter_mut().skip(forged).take(1).for_each(|(_, tag)| super::xor(tag, &[0x01]));
    let jobs = packets.iter_mut().zip(own.iter().cycle());
    let mut jobs: Vec<OpenJob<'_>> = jobs
        .map(|((data, tag), key)| OpenJob { key, nonce: NONCE, aad: AAD, data, tag, ok: false })
        .collect();
    jobs::open(&mut jobs);
    for (at, (job, &len)) in jobs.iter().zip(lens).enumerate() {
        let byte = if at == forged { 0 } else { len as u8 };
        let is_right = job.ok == (at != forged) && job.data.iter().all(|&other| other == byte);
        check(
            is_right,
            "ChaCha20-Poly1305 decryption restores the plaintext and erases forged packets",
        )?;
    }
    Ok(())
}
