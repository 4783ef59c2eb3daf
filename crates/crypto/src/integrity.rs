//! Integrity algorithms for use with non-AEAD ciphers (RFC 4868; RFC 8221 section 6).

use hmac::Hmac;
use sha1::Sha1;
use sha2::{Sha256, Sha384, Sha512};

use crate::CryptoError;
use crate::prf::hmac;
use crate::verdict::tags_match;

/// An integrity algorithm, named after its IKEv2 transform.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IntegrityAlgorithm {
    /// AUTH-HMAC-SHA-256-128.
    HmacSha256_128,
    /// AUTH-HMAC-SHA-384-192.
    HmacSha384_192,
    /// AUTH-HMAC-SHA-512-256.
    HmacSha512_256,
    /// AUTH-HMAC-SHA1-96, for peers that support no other algorithm.
    HmacSha1_96,
}

impl IntegrityAlgorithm {
    /// All supported integrity algorithms.
    pub const ALL: &[Self] =
        &[Self::HmacSha256_128, Self::HmacSha384_192, Self::HmacSha512_256, Self::HmacSha1_96];

    /// Returns whether the integrity algorithm is too weak to be used unless explicitly configured
    /// (RFC 8247 section 2.3, RFC 8221 section 6).
    #[must_use]
    pub const fn is_weak(self) -> bool {
        matches!(self, Self::HmacSha1_96)
    }

    /// Returns the HMAC key length in bytes, which equals the hash's output length (RFC 4868
    /// section 2.1.1).
    #[must_use]
    pub const fn key_len(self) -> usize {
        match self {
            Self::HmacSha256_128 => 32,
            Self::HmacSha384_192 => 48,
            Self::HmacSha512_256 => 64,
            Self::HmacSha1_96 => 20,
        }
    }

    /// Returns the ICV length in bytes: half of the hash's output (RFC 4868 section 2.3), or 12 for
    /// HMAC-SHA1-96.
    #[must_use]
    pub const fn icv_len(self) -> usize {
        match self {
            Self::HmacSha1_96 => 12,
            _ => self.key_len() / 2,
        }
    }

    /// Computes the ICV over the concatenation of `parts`.
    #[must_use]
    pub fn sign(self, key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
        let mut icv = self.untruncated_mac(key, parts);
        icv.truncate(self.icv_len());
        icv
    }

    /// Computes the untruncated HMAC, of which the ICV is a prefix.
    pub(crate) fn untruncated_mac(self, key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
        match self {
            Self::HmacSha256_128 => hmac::<Hmac<Sha256>>(key, parts),
            Self::HmacSha384_192 => hmac::<Hmac<Sha384>>(key, parts),
            Self::HmacSha512_256 => hmac::<Hmac<Sha512>>(key, parts),
            Self::HmacSha1_96 => hmac::<Hmac<Sha1>>(key, parts),
        }
    }

    /// Verifies an ICV in constant time.
    ///
    /// # Errors
    /// Returns [`CryptoError::NotAuthentic`] if the ICV does not match or has the wrong length.
    pub fn verify(self, key: &[u8], parts: &[&[u8]], icv: &[u8]) -> Result<(), CryptoError> {
        let authentic = icv.len() == self.icv_len() && tags_match(&self.sign(key, parts), icv);
        if authentic { Ok(()) } else { Err(CryptoError::NotAuthentic) }
    }
}
