//! What this process uses: the level that its keys are expanded for, chosen once and never before it was tested.

use std::sync::OnceLock;

use crate::aead::AeadKey;
use crate::algorithm::AeadAlgorithm;
use crate::jobs::{self, AeadBurst, OpenJob, SealJob};
use crate::self_test::level_works;
#[cfg(target_arch = "x86_64")]
use crate::simd::{Narrow, Single, Wide, Width};
use crate::{CryptoError, Level};

/// What keys are expanded for from the first one on.
static CHOSEN: OnceLock<Level> = OnceLock::new();
/// What gives wrong answers here.
static BROKEN: OnceLock<Vec<(Level, CryptoError)>> = OnceLock::new();

impl Level {
    /// Whether this processor can run it.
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

    /// Whether it gives the known answers here.
    ///
    /// # Errors
    /// [`CryptoError::LevelUnavailable`] on a processor without its instructions,
    /// [`CryptoError::SelfTest`] with the first thing that is wrong.
    pub fn test(self) -> Result<(), CryptoError> {
        if !self.is_available() {
            return Err(CryptoError::LevelUnavailable(self.name()));
        }
        level_works(self)
    }

    /// The level that keys are expanded for: the one that [`choose`](Self::choose) was called with,
    /// or else the fastest that works here.
    #[must_use]
    pub fn chosen() -> Self {
        *CHOSEN.get_or_init(|| Self::fastest().0)
    }

    /// The fastest level that works here, and the faster ones that this processor has the
    /// instructions for and that give wrong answers all the same, with what is wrong.
    #[must_use]
    pub fn fastest() -> (Self, Vec<(Self, CryptoError)>) {
        first_that_works(Self::ALL.iter().copied().filter(|level| level.is_available()), Self::test)
    }

    /// The faster levels of which [`fastest`](Self::fastest) says that they give wrong answers; it is
    /// asked once.
    pub fn broken() -> &'static [(Self, CryptoError)] {
        BROKEN.get_or_init(|| Self::fastest().1)
    }

    /// Sets the level for the whole process, before the first key is expanded.
    ///
    /// # Errors
    /// [`CryptoError::LevelUnavailable`] on a processor without its instructions, [`CryptoError::SelfTest`] with the
    /// first thing that is wrong, [`CryptoError::LevelChosen`] when keys are being expanded for another level already.
    pub fn choose(self) -> Result<(), CryptoError> {
        self.test()?;
        let chosen = *CHOSEN.get_or_init(|| self);
        if chosen == self { Ok(()) } else { Err(CryptoError::LevelChosen(chosen.name())) }
    }
}

impl AeadKey {
    /// Expands a key for the [level](Level::chosen) of this process.
    ///
    /// # Errors
    /// [`CryptoError::KeyLength`] unless `key` has the algorithm's length (the salt is no part of
    /// it).
    pub fn new(algorithm: AeadAlgorithm, key: &[u8]) -> Result<Self, CryptoError> {
        Self::with_level(Level::chosen(), algorithm, key)
    }

    /// Expands a 128-bit key.
    #[must_use]
    pub fn aes_128(key: &[u8; 16]) -> Self {
        // Its length is right, and the level was tested.
        Self::new(AeadAlgorithm::Aes128Gcm16, key).unwrap_or(Self::refusing())
    }

    /// Expands a 256-bit key.
    #[must_use]
    pub fn aes_256(key: &[u8; 32]) -> Self {
        // As above.
        Self::new(AeadAlgorithm::Aes256Gcm16, key).unwrap_or(Self::refusing())
    }
}

/// Each job through the level its key was expanded for: those of the vector kernels several at a
/// time, in any order, others one after the other.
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

/// Checks AES-GCM, ChaCha20-Poly1305, AES-CBC with HMAC, and their refusal of forgeries on this machine, at the level
/// that is chosen. Takes about two milliseconds.
///
/// # Errors
/// [`CryptoError::SelfTest`] names the first thing that is wrong; the daemon must not start then.
pub fn self_test() -> Result<(), CryptoError> {
    level_works(Level::chosen())
}

/// The first of some levels that passes a test, and those in front of it, with what is wrong with them.
/// [`Level::Portable`] if none does.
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
    fn what_is_available_works_and_the_fastest_is_chosen() {
        for level in Level::ALL.iter().filter(|level| level.is_available()) {
            assert_eq!(level.test(), Ok(()), "{level}");
        }
        let fastest = Level::ALL.iter().copied().find(|level| level.is_available());
        assert_eq!(Some(Level::chosen()), fastest);
        assert_eq!(Level::fastest(), (Level::chosen(), Vec::new()));
    }

    #[test]
    fn a_level_that_gives_wrong_answers_is_passed_over() {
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
    fn a_level_is_chosen_once() {
        let chosen = Level::chosen();
        assert_eq!(chosen.choose(), Ok(()));
        for level in Level::ALL.iter().filter(|&&level| level != chosen && level.is_available()) {
            assert_eq!(level.choose(), Err(CryptoError::LevelChosen(chosen.name())));
        }
    }

    #[test]
    fn this_machine_passes() {
        self_test().expect("AES-GCM is sound here");
    }
}
