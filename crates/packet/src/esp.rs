//! The unencrypted ESP header (RFC 4303, 2): the SPI and the low 32 bits of the sequence number.
//!
//! ```text
//!   0             4                  8
//!   +-------------+------------------+---------------------------------+
//!   |     SPI     | sequence number  |  IV, ciphertext, ICV            |
//!   +-------------+------------------+---------------------------------+
//! ```

use crate::WireError;
use crate::field::{put, rest, u32_at};

/// The length of an ESP header in bytes, excluding the IV.
pub const HEADER_LEN: usize = 8;

/// An ESP packet that is long enough to contain a header.
#[derive(Debug, Clone, Copy)]
pub struct View<'a>(&'a [u8]);

impl<'a> View<'a> {
    /// Parses an ESP packet.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `bytes` is shorter than 8 bytes.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, WireError> {
        if bytes.len() < HEADER_LEN { Err(WireError::Truncated) } else { Ok(Self(bytes)) }
    }

    /// Returns the security parameters index.
    #[inline]
    pub fn spi(&self) -> u32 {
        u32_at(self.0, 0)
    }

    /// Returns the low 32 bits of the sequence number.
    #[inline]
    pub fn sequence_low(&self) -> u32 {
        u32_at(self.0, 4)
    }

    /// Returns the ESP packet's IV, ciphertext and ICV.
    pub fn body(&self) -> &'a [u8] {
        rest(self.0, HEADER_LEN)
    }
}

/// The parsed fields of an ESP header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repr {
    /// The security parameters index.
    pub spi: u32,
    /// The low 32 bits of the sequence number.
    pub sequence_low: u32,
}

impl Repr {
    /// Parses an ESP header.
    ///
    /// # Errors
    /// Returns [`WireError::Truncated`] if `bytes` is shorter than 8 bytes.
    pub fn parse(bytes: &[u8]) -> Result<Self, WireError> {
        let view = View::parse(bytes)?;
        Ok(Self { spi: view.spi(), sequence_low: view.sequence_low() })
    }

    /// Returns the serialized ESP header.
    pub fn bytes(&self) -> [u8; HEADER_LEN] {
        let mut header = [0; HEADER_LEN];
        put(&mut header, 0, &self.spi.to_be_bytes());
        put(&mut header, 4, &self.sequence_low.to_be_bytes());
        header
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn esp_header_round_trips(spi: u32, sequence_low: u32, body: Vec<u8>) {
            let repr = Repr { spi, sequence_low };
            let mut bytes = repr.bytes().to_vec();
            bytes.extend_from_slice(&body);
            prop_assert_eq!(Repr::parse(&bytes), Ok(repr));
            prop_assert_eq!(View::parse(&bytes).unwrap().body(), body.as_slice());
        }

        #[test]
        fn truncated_esp_header_is_rejected(len in 0..HEADER_LEN) {
            prop_assert_eq!(Repr::parse(&vec![0; len]), Err(WireError::Truncated));
        }
    }
}
