//! Decodes keys that are written in hexadecimal or base64.

use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use base64::{Engine, alphabet};
use zeroize::Zeroizing;

/// Decodes hexadecimal digits, ignoring common separators.
#[must_use]
pub fn from_hex(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let mut digits = Zeroizing::new(Vec::with_capacity(text.len() + 1));
    digits.extend(text.bytes().filter(|c| !b":_ -".contains(c)));
    // With an odd number of digits, the first digit is a byte of its own, as in other programs.
    if digits.len() % 2 == 1 {
        digits.insert(0, b'0');
    }
    let mut bytes = Zeroizing::new(vec![0; digits.len() / 2]);
    hex::decode_to_slice(&*digits, &mut bytes).ok()?;
    Some(bytes).filter(|all| !all.is_empty())
}

/// Decodes base64 (RFC 4648 section 4), with or without padding.
#[must_use]
pub fn from_base64(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    const LENIENT: GeneralPurpose =
        GeneralPurpose::new(&alphabet::STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));
    let mut bytes = Zeroizing::new(Vec::new());
    LENIENT.decode_vec(text.trim_end_matches('='), &mut bytes).ok()?;
    Some(bytes).filter(|all| !all.is_empty())
}

/// Decodes a post-quantum pre-shared key (PPK) as strongSwan does. Unlike a PSK, a PPK has only one
/// reading, because every further one would cost a signature check.
#[must_use]
pub fn decode_ppk(line: &str) -> Option<Zeroizing<Vec<u8>>> {
    match line.trim().split_at_checked(2) {
        Some(("0x" | "0X", digits)) => from_hex(digits),
        Some(("0s" | "0S", digits)) => from_base64(digits),
        _ => Some(Zeroizing::new(line.as_bytes().to_vec())),
    }
}
