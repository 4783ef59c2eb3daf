//! Self-test of AES-CBC with HMAC bursts against the portable crates.

use super::check;
use crate::encrypt_then_mac::{self, EtmKey, EtmPacket};
use crate::etm_suite::Composition;
use crate::{CryptoError, Level};

/// The burst size of the encrypt-then-MAC self-test, which is greater than any kernel's lane count
/// and not a multiple of it.
const BURST: usize = 19;

/// The length of the header that precedes the IV in a test packet, in bytes.
const BEFORE: usize = 8;

/// Self-tests encrypt-then-MAC: encrypts a burst with various lengths and two keys, forges one
/// packet, decrypts the burst, and checks the results.
pub(super) fn etm_suites_work(level: Level) -> Result<(), CryptoError> {
    for composition in Composition::all().filter(|composition| !composition.mode.is_ctr()) {
        let [a, b] = [keys(level, composition)?, keys(Level::Portable, composition)?];
        // Short packets, and one that spans many cache lines.
        let lens = (0..BURST).map(|at| if at == 3 { 1424 } else { 16 * (1 + at % 11) });
        let around = BEFORE + composition.iv_len() + composition.icv_len();
        let plain: Vec<Vec<u8>> =
            lens.map(|len| (len as u8..=u8::MAX).cycle().take(around + len).collect()).collect();
        let (mut sealed, mut by_crates) = (plain.clone(), plain.clone());
        let is_sealed = run(&a, &mut sealed, encrypt_then_mac::seal);
        run(&b, &mut by_crates, encrypt_then_mac::seal);
        let same = is_sealed == [true; BURST] && sealed == by_crates;
        check(same, "batched AES-CBC with HMAC matches single-packet encryption")?;

        let forged = 7;
        sealed.iter_mut().skip(forged).take(1).flatten().take(1).for_each(|byte| *byte ^= 1);
        let is_authentic = run(&a, &mut sealed, encrypt_then_mac::open);
        check(
            is_authentic.iter().enumerate().all(|(at, ok)| *ok == (at != forged)),
            "AES-CBC with HMAC rejects only the forged packet",
        )?;
        for (at, (opened, plain)) in sealed.iter().zip(&plain).enumerate() {
            let data = BEFORE + composition.iv_len()..plain.len() - composition.icv_len();
            let opened = opened.get(data.clone()).unwrap_or_default();
            let is_right = if at == forged {
                opened.iter().all(|&byte| byte == 0)
            } else {
                Some(opened) == plain.get(data)
            };
            check(is_right, "AES-CBC with HMAC restores the plaintext and erases forged packets")?;
        }
    }
    Ok(())
}

/// Returns two different encrypt-then-MAC keys for the self-test.
fn keys(level: Level, composition: Composition) -> Result<[EtmKey; 2], CryptoError> {
    let key = |mask: u8| {
        let bytes: Vec<u8> = (0..).map(|at: u8| at ^ mask).take(composition.key_len()).collect();
        EtmKey::new(level, composition, &bytes)
    };
    match (key(0x00), key(0xFF)) {
        (Some(a), Some(b)) => Ok([a, b]),
        _ => Err(CryptoError::SelfTest("AES-CBC and HMAC accept the test keys")),
    }
}

/// Encrypts or decrypts the AES-CBC with HMAC self-test's packets with the callback `what`,
/// alternating between the two keys. Returns each packet's `ok` flag.
fn run(keys: &[EtmKey; 2], packets: &mut [Vec<u8>], what: fn(&mut [EtmPacket<'_>])) -> Vec<bool> {
    let packets = packets.iter_mut().zip(keys.iter().cycle()).zip(1..);
    let mut packets: Vec<EtmPacket<'_>> = packets
        .map(|((bytes, key), number)| {
            let implicit_trailer = (number % 3 == 0).then_some(*b"high");
            EtmPacket { key, number, bytes, iv_offset: BEFORE, implicit_trailer, ok: false }
        })
        .collect();
    what(&mut packets);
    packets.iter().map(|packet| packet.ok).collect()
}
