//! Identifiers of the cipher implementations.

use std::fmt;
use std::str::FromStr;

use crate::CryptoError;

/// An implementation of AES-GCM. The variants are ordered fastest first. On a CPU with AVX2, all
/// levels except `Portable` also use this crate's SIMD kernels for ChaCha20-Poly1305 and AES-CBC
/// with HMAC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// This crate's 512-bit SIMD kernels (AVX-512, VAES, VPCLMULQDQ).
    Vaes512,
    /// This crate's 256-bit SIMD kernels, for CPUs without AVX-512 (AVX2, VAES, VPCLMULQDQ).
    Vaes256,
    /// This crate's 128-bit SIMD kernels, for CPUs without VAES (AES-NI, PCLMULQDQ).
    Aesni,
    /// The cipher implementation that uses the `aes-gcm` crate and other portable crates. On arm64
    /// it is the only one, and uses the AES and PMULL instructions if the CPU has them.
    Portable,
}

impl Level {
    /// All cipher implementations, the fastest first.
    pub const ALL: &[Self] = &[Self::Vaes512, Self::Vaes256, Self::Aesni, Self::Portable];

    /// Returns the cipher implementation's name as used in configuration, logs and benchmarks.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Vaes512 => "vaes512",
            Self::Vaes256 => "vaes256",
            Self::Aesni => "aesni",
            Self::Portable => "portable",
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Level {
    type Err = CryptoError;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let named = Self::ALL.iter().copied().find(|level| level.name() == name);
        named.ok_or(CryptoError::NoSuchLevel)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cipher_implementation_names_round_trip() {
        for &level in Level::ALL {
            assert_eq!(level.name().parse(), Ok(level));
        }
        assert_eq!("fast".parse::<Level>(), Err(CryptoError::NoSuchLevel));
    }
}
