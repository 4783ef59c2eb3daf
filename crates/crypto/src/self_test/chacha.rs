//! ChaCha20-Poly1305 in bursts, held against the crate that does a packet at a time.

use super::{NONCE, check};
use crate::jobs::{self, OpenJob, SealJob};
use crate::{AeadAlgorithm, AeadKey, CryptoError, Level, TAG_LEN};

/// Lengths around blocks of either part: so many short ones that they go abreast where the processor can, and long ones
/// that do not, the last one beyond eight blocks of the cipher.
const LENS: &[usize] = &[0, 1, 16, 63, 64, 65, 100, 127, 128, 129, 150, 448, 449, 700];
/// Enough to fill every lane, all with some whole rows: these are taken another way.
const LONG_LENS: &[usize] =
    &[200, 255, 256, 257, 272, 300, 319, 320, 321, 333, 350, 383, 384, 385, 400, 448];
const AAD: &[u8] = b"eight by";

/// Holds every kernel against the crate.
pub(super) fn chacha_works(level: Level) -> Result<(), CryptoError> {
    [LENS, LONG_LENS].into_iter().try_for_each(|lens| burst_works(level, lens))
}

/// Seals a burst of packets with different lengths and two keys, and opens it with one of them forged.
fn burst_works(level: Level, lens: &[usize]) -> Result<(), CryptoError> {
    let keys = |level| {
        let key = |octet| AeadKey::with_level(level, AeadAlgorithm::ChaCha20Poly1305, &[octet; 32]);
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
        let octet = if at == forged { 0 } else { len as u8 };
        let is_right = job.ok == (at != forged) && job.data.iter().all(|&other| other == octet);
        check(
            is_right,
            "ChaCha20-Poly1305 decryption restores the plaintext and erases forged packets",
        )?;
    }
    Ok(())
}
