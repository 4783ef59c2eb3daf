//! AEAD algorithm identifiers and the length constants that keys, jobs and SIMD kernels share.

use crate::etm_suite::Composition;

/// The nonce length in bytes: a 4-byte salt and an 8-byte IV, both in ESP (RFC 4106 section 4, RFC
/// 7634 section 2, RFC 4543 section 3.2) and in IKE (RFC 5282 section 4).
pub const NONCE_LEN: usize = 12;
/// The length in bytes of the ICV, which is the untruncated authentication tag (RFC 4106 section
/// 6).
pub const TAG_LEN: usize = 16;

/// The maximum data length of one packet in bytes, which is GCM's limit (SP 800-38D, section
/// 5.2.1.1).
pub const DATA_LEN_MAX: u64 = (1 << 36) - 32;

/// An authenticated cipher, named after its IKEv2 transform.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AeadAlgorithm {
    /// AES-GCM with a 128-bit key and a 16-byte ICV.
    Aes128Gcm16,
    /// AES-GCM with a 192-bit key and a 16-byte ICV.
    Aes192Gcm16,
    /// AES-GCM with a 256-bit key and a 16-byte ICV.
    Aes256Gcm16,
    /// ChaCha20 and Poly1305 (RFC 7634).
    ChaCha20Poly1305,
    /// AES-GMAC with a 128-bit key: authentication without encryption (RFC 4543).
    Aes128Gmac,
    /// AES-GMAC with a 192-bit key: authentication without encryption (RFC 4543).
    Aes192Gmac,
    /// AES-GMAC with a 256-bit key: authentication without encryption (RFC 4543).
    Aes256Gmac,
    /// Encrypt-then-MAC with separate cipher and integrity transforms. These packets have their own
    /// format and job type, [`EtmPacket`](crate::EtmPacket).
    Composed(Composition),
}

impl AeadAlgorithm {
    /// All authenticated ciphers that are a single transform. Each has a 16-byte ICV, an 8-byte IV
    /// and a salt.
    pub const ALL: &[Self] = &[
        Self::Aes128Gcm16,
        Self::Aes192Gcm16,
        Self::Aes256Gcm16,
        Self::ChaCha20Poly1305,
        Self::Aes128Gmac,
        Self::Aes192Gmac,
        Self::Aes256Gmac,
    ];
    /// AES-GCM in all key sizes. Each implementation ([`Level`](crate::Level)) has its own code for
    /// these algorithms.
    pub const GCM: &[Self] = &[Self::Aes128Gcm16, Self::Aes192Gcm16, Self::Aes256Gcm16];

    /// Returns all authenticated ciphers, including the encrypt-then-MAC combinations.
    pub fn every() -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().chain(Composition::all().map(Self::Composed))
    }

    /// Returns the cipher's key length in bytes. It excludes the salt, but includes the nonce of
    /// AES-CTR.
    #[must_use]
    pub const fn key_len(self) -> usize {
        match self {
            Self::Aes128Gcm16 | Self::Aes128Gmac => 16,
            Self::Aes192Gcm16 | Self::Aes192Gmac => 24,
            Self::Aes256Gcm16 | Self::Aes256Gmac | Self::ChaCha20Poly1305 => 32,
            Self::Composed(composition) => composition.key_len(),
        }
    }

    /// Returns the encryption algorithm's name for display.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Aes128Gcm16 => "aes-128-gcm",
            Self::Aes192Gcm16 => "aes-192-gcm",
            Self::Aes256Gcm16 => "aes-256-gcm",
            Self::ChaCha20Poly1305 => "chacha20-poly1305",
            Self::Aes128Gmac => "aes-128-gmac",
            Self::Aes192Gmac => "aes-192-gmac",
            Self::Aes256Gmac => "aes-256-gmac",
            Self::Composed(composition) if composition.mode.is_ctr() => "aes-ctr-hmac",
            Self::Composed(_) => "aes-cbc-hmac",
        }
    }

    /// Returns whether the algorithm encrypts data, rather than only authenticating it.
    #[must_use]
    pub const fn encrypts(self) -> bool {
        !matches!(self, Self::Aes128Gmac | Self::Aes192Gmac | Self::Aes256Gmac)
    }
}
