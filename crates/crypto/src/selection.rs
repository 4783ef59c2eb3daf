//! Process-wide selection of the cipher implementation ([`Level`]). The level is selected once,
//! after a self-test.

use std::sync::OnceLock;

use crate::aead::AeadKey;
use crate::algorithm::AeadAlgorithm;
use crate::jobs::{self, AeadBurst, OpenJob, SealJob};
use crate::self_test::level_works;
#[cfg(target_arch = "x86_64")]
use crate::simd::{Narrow, Single, Wide, Width};
use crate::{CryptoError, Level};

/// The cipher implementation that all keys of this process are expanded for. It is fixed when the
/// first key is created, at the latest.
static CHOSEN: OnceLock<Level> = OnceLock::new();
/// The cipher implementations that fail the self-test on this machine, with their errors.
static BROKEN: OnceLock<Vec<(Level, CryptoError)>> = OnceLock::new();

impl Level {
    /// Returns whether this CPU has the instructions that this cipher implementation needs.
    #[must_use]
    pub fn is_available(self) -> bool {
        match self {
            #[cfg(target_arch = "x86_64")]
            Self::Vaes512 => Wide::is_available(),
            #[cfg(target_arch = "x86_64")]
            Self::Vaes256 => Narrow::is_available(),
            #[cfg(target_arch = "x86_64")]
            Self::Aesni => Single::is_available(),
            #[cfg(not(target_arch = "x86_64"))]
            Self::Vaes512 | Self::Vaes256 | Self::Aesni => false,
            Self::Portable => true,
        }
    }

    /// Runs the self-test of this cipher implementation.
    ///
    /// # Errors
    /// Returns [`CryptoError::LevelUnavailable`] if the CPU lacks the required instructions, and
    /// [`CryptoError::SelfTest`] with the first check that fails.
    pub fn test(self) -> Result<(), CryptoError> {
        if !self.is_available() {
            return Err(CryptoError::LevelUnavailable(self.name()));
        }
        level_works(self)
    }

    /// Returns the cipher implementation that keys are expanded for: the one set by
    /// [`choose`](Self::choose), or else the fastest that passes the self-test.
    #[must_use]
    pub fn chosen() -> Self {
        *CHOSEN.get_or_init(|| Self::fastest().0)
    }

    /// Returns the fastest cipher implementation that passes the self-test. Also returns the faster
    /// implementations that this CPU supports but that fail the test, with their errors.
    #[must_use]
    pub fn fastest() -> (Self, Vec<(Self, CryptoError)>) {
        first_that_works(Self::ALL.iter().copied().filter(|level| level.is_available()), Self::test)
    }

    /// Returns the cipher implementations that [`fastest`](Self::fastest) reports as failing the
    /// self-test. The result is computed once and cached.
    pub fn broken() -> &'static [(Self, CryptoError)] {
        BROKEN.get_or_init(|| Self::fastest().1)
    }

    /// Selects this cipher implementation for the whole process. Call this before the first key is
    /// expanded.
    ///
    /// # Errors
    /// Returns [`CryptoError::LevelUnavailable`] if the CPU lacks the required instructions,
    /// [`CryptoError::SelfTest`] with the first check that fails, and [`CryptoError::LevelChosen`]
    /// if another level is already in use.
    pub fn choose(self) -> Result<(), CryptoError> {
        self.test()?;
        let chosen = *CHOSEN.get_or_init(|| self);
        if chosen == self { Ok(()) } else { Err(CryptoError::LevelChosen(chosen.name())) }
    }
}

impl AeadKey {
    /// Expands an AEAD key for the [cipher implementation](Level::chosen) that this process uses.
    ///
    /// # Errors
    /// Returns [`CryptoError::KeyLength`] unless `key` has the algorithm's key length (without the
    /// salt).
    pub fn new(algorithm: AeadAlgorithm, key: &[u8]) -> Result<Self, CryptoError> {
        Self::with_level(Level::chosen(), algorithm, key)
    }

    /// Expands an AES-128-GCM key.
    #[must_use]
    pub fn aes_128(key: &[u8; 16]) -> Self {
        // This cannot fail: the key length is correct, and the level was tested.
        Self::new(AeadAlgorithm::Aes128Gcm16, key).unwrap_or(Self::placeholder())
    }

    /// Expands an AES-256-GCM key.
    #[must_use]
    pub fn aes_256(key: &[u8; 32]) -> Self {
        // This cannot fail, as in `aes_128`.
        Self::new(AeadAlgorithm::Aes256Gcm16, key).unwrap_or(Self::placeholder())
    }
}

/// The default [`AeadBurst`] implementation, which encrypts or decrypts each packet with the cipher
/// code that its key was expanded for. SIMD kernels process several packets at a time, in any
/// order. Other packets run one by one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Engine;

impl AeadBurst for Engine {
    fn seal(&self, jobs: &mut [SealJob<'_>]) {
        jobs::seal(jobs);
    }

    fn open(&self, jobs: &mut [OpenJob<'_>]) {
        jobs::open(jobs);
    }

    fn name(&self) -> &'static str {
        Level::chosen().name()
    }
}

/// Checks that AES-GCM, ChaCha20-Poly1305 and AES-CBC with HMAC give correct results and reject
/// forged packets on this machine, at the selected level. Takes about two milliseconds.
///
/// # Errors
/// Returns [`CryptoError::SelfTest`] with the first check that fails. The daemon must not start in
/// that case.
pub fn self_test() -> Result<(), CryptoError> {
    level_works(Level::chosen())
}

/// Names the instructions for fast ciphers that this CPU lacks.
#[must_use]
pub fn missing_instructions() -> Vec<&'static str> {
    #[cfg(target_arch = "x86_64")]
    let wanted = [
        ("AES-NI", std::arch::is_x86_feature_detected!("aes")),
        ("PCLMULQDQ", std::arch::is_x86_feature_detected!("pclmulqdq")),
        ("AVX2", std::arch::is_x86_feature_detected!("avx2")),
    ];
    // The crates for AES and for GHASH both require both instructions.
    #[cfg(not(target_arch = "x86_64"))]
    let wanted = [("AES or PMULL", aes::hardware_accelerated())];
    wanted.into_iter().filter(|(_, has)| !has).map(|(name, _)| name).collect()
}

/// Returns the first of the cipher implementations `levels` that passes `test`, or
/// [`Level::Portable`] if none does, together with those that failed and their errors.
fn first_that_works(
    levels: impl Iterator<Item = Level>,
    test: impl Fn(Level) -> Result<(), CryptoError>,
) -> (Level, Vec<(Level, CryptoError)>) {
    let mut broken = Vec::new();
    for level in levels {
        match test(level) {
            Ok(()) => return (level, broken),
            Err(error) => broken.push((level, error)),
        }
    }
    (Level::Portable, broken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn available_cipher_implementations_pass_the_self_test_and_the_fastest_is_chosen() {
        for level in Level::ALL.iter().filter(|level| level.is_available()) {
            assert_eq!(level.test(), Ok(()), "{level}");
        }
        let fastest = Level::ALL.iter().copied().find(|level| level.is_available());
        assert_eq!(Some(Level::chosen()), fastest);
        assert_eq!(Level::fastest(), (Level::chosen(), Vec::new()));
    }

    #[test]
    fn cipher_implementation_that_fails_the_self_test_is_skipped() {
        let wrong = CryptoError::SelfTest("AES-GCM decryption restores the plaintext");
        let levels = || Level::ALL.iter().copied();
        let choose = |broken: &[Level]| {
            let is_broken = |level| broken.contains(&level);
            first_that_works(levels(), |level| if is_broken(level) { Err(wrong) } else { Ok(()) })
        };
        assert_eq!(choose(&[]), (Level::Vaes512, vec![]));
        let broken = vec![(Level::Vaes512, wrong)];
        assert_eq!(choose(&[Level::Vaes512, Level::Aesni]), (Level::Vaes256, broken));
        let (level, broken) = choose(Level::ALL);
        assert_eq!(level, Level::Portable);
        assert!(broken.iter().map(|(level, _)| *level).eq(levels()), "all are reported");
    }

    #[test]
    fn cipher_implementation_cannot_be_changed_once_chosen() {
        let chosen = Level::chosen();
        assert_eq!(chosen.choose(), Ok(()));
        for level in Level::ALL.iter().filter(|&&level| level != chosen && level.is_available()) {
            assert_eq!(level.choose(), Err(CryptoError::LevelChosen(chosen.name())));
        }
    }

    #[test]
    fn cipher_self_test_passes_on_this_machine() {
        self_test().expect("AES-GCM is sound here");
    }
}
