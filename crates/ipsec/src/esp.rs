//! The layout of an ESP packet (RFC 4303 section 2), under AES-GCM (RFC 4106 sections 3 to 6) and
//! what has the same shape; that of a cipher with separate integrity differs in the lengths of IV and
//! ICV, in the boundary, and in what is authenticated ([`Layout`]).
//!
//! ```text
//!    0                8              16                              len-16        len
//!    | SPI | seq (low) |  IV (8)      | inner packet | TFC | pad | pad len | next |  ICV  |
//!    '------ AAD ------'              '------------- encrypted, multiple of 4 ----'
//! ```

use holdfast_crypto::{Composition, NONCE_LEN, TAG_LEN};

use crate::parameters::SALT_LEN;
use crate::{Spi, Width};

/// SPI, sequence number and IV.
pub const ESP_HEADER_LEN: usize = 16;
/// The ICV, a full GCM tag (RFC 4106 section 6).
pub const ICV_LEN: usize = TAG_LEN;
/// Pad length and next header.
pub(crate) const TRAILER_LEN: usize = 2;
/// The trailer ends on a 4-octet boundary (RFC 4303 section 2.4); AES-GCM asks for nothing more.
pub(crate) const ALIGNMENT: usize = 4;
/// Most octets ESP adds around an inner packet: header, padding, trailer, ICV.
pub const ESP_OVERHEAD_MAX: usize = ESP_HEADER_LEN + (ALIGNMENT - 1) + TRAILER_LEN + ICV_LEN;
/// The shortest packet that can be right: nothing but padding, as a dummy may be.
pub(crate) const ESP_LEN_MIN: usize = ESP_HEADER_LEN + ALIGNMENT + ICV_LEN;
const _: () = assert!((ESP_HEADER_LEN + ICV_LEN).is_multiple_of(ALIGNMENT));

/// Next header of a tunnelled IPv4 packet (RFC 4303 section 2.6).
pub(crate) const NEXT_HEADER_IPV4: u8 = 4;
/// Next header of a tunnelled IPv6 packet (RFC 4303 section 2.6).
pub(crate) const NEXT_HEADER_IPV6: u8 = 41;
/// Next header of a dummy packet, to be discarded (RFC 4303 section 2.6).
pub(crate) const NEXT_HEADER_NONE: u8 = 59;

/// The lengths of an algorithm's packets.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    /// SPI, sequence number and IV.
    pub(crate) header_len: usize,
    pub(crate) icv_len: usize,
    pub(crate) alignment: usize,
}

/// SPI and the half of the sequence number that is in the packet.
pub(crate) const NUMBERS_LEN: usize = 8;

impl Layout {
    /// That of the algorithms which are one transform.
    pub(crate) const AEAD: Self =
        Self { header_len: ESP_HEADER_LEN, icv_len: ICV_LEN, alignment: ALIGNMENT };

    pub(crate) const fn of(composition: Composition) -> Self {
        Self {
            header_len: NUMBERS_LEN + composition.iv_len(),
            icv_len: composition.icv_len(),
            alignment: composition.alignment(),
        }
    }

    /// SPI and number, and what is encrypted; `None` when the packet cannot be one by its length.
    pub(crate) fn split(self, esp: &mut [u8]) -> Option<Parts<'_>> {
        let encrypted = esp.len().checked_sub(self.header_len + self.icv_len)?;
        // Boundaries are powers of two.
        if encrypted == 0 || encrypted & (self.alignment - 1) != 0 {
            return None;
        }
        let (numbers, rest) = esp.split_first_chunk_mut()?;
        let from = self.header_len - NUMBERS_LEN;
        Some(Parts { numbers, data: rest.get_mut(from..from + encrypted)? })
    }
}

/// Trailers without their next header, by their padding octets: which of a packet's last sixteen octets they are, and
/// what they must be. The first octet is the lowest, so that a packet's need not be turned.
pub(crate) static LONG_TRAILERS: [(u128, u128); 15] = {
    let mut trailers = [(0, 0); 15];
    let mut padding = 0;
    while padding < 15 {
        // RFC 4303 section 2.4: 1, 2, 3, and how many there are.
        let (mut octets, mut number) = (0, 1);
        while number <= padding {
            octets = octets << 8 | number as u128;
            number += 1;
        }
        let (mask, trailer) =
            (u128::MAX >> (8 * (14 - padding)), (octets << 8 | padding as u128) << 8);
        trailers[padding] = (mask.swap_bytes(), trailer.swap_bytes());
        padding += 1;
    }
    trailers
};

/// A packet taken apart.
#[derive(Debug)]
pub(crate) struct Parts<'a> {
    pub(crate) numbers: &'a mut [u8; NUMBERS_LEN],
    pub(crate) data: &'a mut [u8],
}

/// The half of an extended number that is authenticated though it is not in the packet (RFC 4303
/// section 2.2.1); nothing without ESN.
pub(crate) fn implicit_half(sequence: u64, width: Width) -> Option<[u8; 4]> {
    (width == Width::Esn).then(|| ((sequence >> 32) as u32).to_be_bytes())
}

/// Salt and IV (RFC 4106 section 4).
#[inline]
pub(crate) fn nonce(salt: [u8; SALT_LEN], iv: [u8; 8]) -> [u8; NONCE_LEN] {
    // Word by word, not octet by octet: this is done for each packet.
    let mut nonce = [0; NONCE_LEN];
    if let Some((front, rest)) = nonce.split_first_chunk_mut() {
        *front = salt;
        rest.copy_from_slice(&iv);
    }
    nonce
}

/// What is authenticated but not encrypted (RFC 4106 section 5): SPI and sequence number, with ESN the whole
/// number. All that is to be remembered of a packet while its AEAD is at work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Aad {
    octets: [u8; 12],
    width: Width,
}

impl Aad {
    #[inline]
    pub(crate) fn new(spi: Spi, sequence: u64, width: Width) -> Self {
        let number = if width == Width::Esn { sequence } else { sequence << 32 };
        let mut octets = [0; 12];
        if let Some((front, rest)) = octets.split_first_chunk_mut() {
            *front = spi.get().to_be_bytes();
            rest.copy_from_slice(&number.to_be_bytes());
        }
        Self { octets, width }
    }

    /// Its octets.
    #[inline]
    pub(crate) fn octets(&self) -> &[u8] {
        let len = if self.width == Width::Esn { 12 } else { 8 };
        self.octets.get(..len).unwrap_or_default()
    }

    /// The sequence number.
    #[inline]
    pub(crate) fn sequence(&self) -> u64 {
        let number = self.octets.last_chunk().map_or(0, |number| u64::from_be_bytes(*number));
        if self.width == Width::Esn { number } else { number >> 32 }
    }
}

/// A received packet taken apart.
#[derive(Debug)]
pub(crate) struct Fields {
    pub(crate) spi: u32,
    pub(crate) sequence_low: u32,
}

impl Fields {
    /// Reads the fields in front; `None` when the packet cannot be an AES-GCM ESP packet by its
    /// length.
    #[inline]
    pub(crate) fn parse(esp: &[u8]) -> Option<Self> {
        // What is around the encrypted part is aligned, too.
        if esp.len() < ESP_LEN_MIN || !esp.len().is_multiple_of(ALIGNMENT) {
            return None;
        }
        let (spi, rest) = esp.split_first_chunk()?;
        let spi = u32::from_be_bytes(*spi);
        Some(Self { spi, sequence_low: u32::from_be_bytes(*rest.first_chunk()?) })
    }
}

/// IV, the encrypted part, and the ICV behind it.
pub(crate) type Split<'a> = (&'a [u8; 8], &'a mut [u8], &'a mut [u8; ICV_LEN]);

/// Takes a packet apart, to change the encrypted part in place.
#[inline]
pub(crate) fn split_mut(esp: &mut [u8]) -> Option<Split<'_>> {
    let (iv, rest) = esp.get_mut(NUMBERS_LEN..)?.split_first_chunk_mut()?;
    let (data, icv) = rest.split_last_chunk_mut()?;
    Some((iv, data, icv))
}

/// The encrypted part.
#[inline]
pub(crate) fn encrypted(esp: &[u8]) -> Option<&[u8]> {
    esp.get(ESP_HEADER_LEN..esp.len().checked_sub(ICV_LEN)?)
}

/// Octets of padding so that the trailer ends on the boundary, and no more (RFC 4106 section 3.2).
#[inline]
pub(crate) const fn padding_len(inner_len: usize) -> usize {
    (ALIGNMENT - (inner_len + TRAILER_LEN) % ALIGNMENT) % ALIGNMENT
}
