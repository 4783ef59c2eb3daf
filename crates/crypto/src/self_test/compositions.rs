//! AES-CBC and HMAC in bursts, held against the crates that do a packet at a time.

use super::check;
use crate::composed::{self, ComposedKey, ComposedPacket};
use crate::composition::Composition;
use crate::{CryptoError, Level};

/// Packets of a burst: more than any kernel has side by side, and not a whole number of times.
const BURST: usize = 19;

/// Octets in front of the IV.
const BEFORE: usize = 8;

/// Seals a burst of packets with different lengths and two keys, and opens it with one of them forged.
pub(super) fn compositions_work(level: Level) -> Result<(), CryptoError> {
    for composition in Composition::all().filter(|composition| !composition.mode.is_ctr()) {
        let [a, b] = [keys(level, composition)?, keys(Level::Portable, composition)?];
        // Short ones, and one of several cache lines.
        let lens = (0..BURST).map(|at| if at == 3 { 1424 } else { 16 * (1 + at % 11) });
        let around = BEFORE + composition.iv_len() + composition.icv_len();
        let plain: Vec<Vec<u8>> =
            lens.map(|len| (len as u8..=u8::MAX).cycle().take(around + len).collect()).collect();
        let (mut sealed, mut by_crates) = (plain.clone(), plain.clone());
        let is_sealed = run(&a, &mut sealed, composed::seal);
        run(&b, &mut by_crates, composed::seal);
        let same = is_sealed == [true; BURST] && sealed == by_crates;
        check(same, "batched AES-CBC with HMAC matches single-packet encryption")?;

        let forged = 7;
        sealed.iter_mut().skip(forged).take(1).flatten().take(1).for_each(|octet| *octet ^= 1);
        let is_authentic = run(&a, &mut sealed, composed::open);
        check(
            is_authentic.iter().enumerate().all(|(at, ok)| *ok == (at != forged)),
            "AES-CBC with HMAC rejects only the forged packet",
        )?;
        for (at, (opened, plain)) in sealed.iter().zip(&plain).enumerate() {
            let data = BEFORE + composition.iv_len()..plain.len() - composition.icv_len();
            let opened = opened.get(data.clone()).unwrap_or_default();
            let is_right = if at == forged {
                opened.iter().all(|&octet| octet == 0)
            } else {
                Some(opened) == plain.get(data)
            };
            check(is_right, "AES-CBC with HMAC restores the plaintext and erases forged packets")?;
        }
    }
    Ok(())
}

/// Two keys.
fn keys(level: Level, composition: Composition) -> Result<[ComposedKey; 2], CryptoError> {
    let key = |mask: u8| {
        let octets: Vec<u8> = (0..).map(|at: u8| at ^ mask).take(composition.key_len()).collect();
        ComposedKey::new(level, composition, &octets)
    };
    match (key(0x00), key(0xFF)) {
        (Some(a), Some(b)) => Ok([a, b]),
        _ => Err(CryptoError::SelfTest("AES-CBC and HMAC accept the test keys")),
    }
}

/// Has something done to packets, whose keys take turns; says of each whether it went well.
fn run(
    keys: &[ComposedKey; 2],
    packets: &mut [Vec<u8>],
    what: fn(&mut [ComposedPacket<'_>]),
) -> Vec<bool> {
    let packets = packets.iter_mut().zip(keys.iter().cycle()).zip(1..);
    let mut packets: Vec<ComposedPacket<'_>> = packets
        .map(|((octets, key), number)| {
            let behind = (number % 3 == 0).then_some(*b"high");
            ComposedPacket { key, number, octets, iv_at: BEFORE, behind, ok: false }
        })
        .collect();
    what(&mut packets);
    packets.iter().map(|packet| packet.ok).collect()
}
