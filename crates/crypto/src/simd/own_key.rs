//! A key of AES-GCM as an SA keeps it.

use super::schedule::{HalfSchedule, Schedule, Size};
use super::wide::halves::Unfolded;
use super::width::{HalfKey, Key, Lanes, Narrow, Single, Wide, Width};
use crate::Level;
use crate::algorithm::{AeadAlgorithm, NONCE_LEN, TAG_LEN};

/// An expanded key, and the proof that this processor has the instructions of its width. No longer than two
/// words, so that an SA's handle lies in one line with the rest of what each packet needs.
pub(crate) struct OwnKey(Kept);

enum Kept {
    Wide(Size, Box<Schedule>),
    Narrow(Size, Box<Schedule>),
    Single(Size, Box<Schedule>),
    /// For wide vectors.
    Half(Size, Box<HalfSchedule>),
}

impl OwnKey {
    /// Expands a key of the algorithm's length; `None` without the instructions, or for what is not
    /// AES-GCM.
    pub(crate) fn new<W: Width>(algorithm: AeadAlgorithm, key: &[u8]) -> Option<Self> {
        if key.len() != algorithm.key_len() || !W::is_available() {
            return None;
        }
        let size = Size::of(algorithm)?;
        // SAFETY: the instructions were just found to be there; every width has these.
        let schedule = unsafe { Schedule::new(key) };
        Some(Self(match W::LANES {
            Lanes::Wide => Kept::Wide(size, schedule),
            Lanes::Narrow => Kept::Narrow(size, schedule),
            Lanes::Single => Kept::Single(size, schedule),
        }))
    }

    /// Keeps half of it, if it is for wide vectors: narrower ones take too long to work out the rest.
    pub(crate) fn halve(&mut self) {
        if let Kept::Wide(size, schedule) = &self.0 {
            self.0 = Kept::Half(*size, schedule.half().copy());
        }
    }

    /// The key as the kernels of a width take it, if it is whole and for them.
    #[inline(always)]
    pub(crate) fn of<W: Width>(&self) -> Option<Key<'_, W>> {
        match (&self.0, W::LANES) {
            (Kept::Wide(size, schedule), Lanes::Wide)
            | (Kept::Narrow(size, schedule), Lanes::Narrow)
            | (Kept::Single(size, schedule), Lanes::Single) => {
                // SAFETY: this key was made, so the instructions of its width are there.
                Some(unsafe { Key::new(*size, schedule) })
            }
            _ => None,
        }
    }

    /// The key, if half of it is kept.
    #[inline(always)]
    pub(crate) fn half(&self) -> Option<HalfKey<'_>> {
        match &self.0 {
            Kept::Half(size, half) => Some(HalfKey { size: *size, half }),
            _ => None,
        }
    }

    /// The level it was expanded for.
    pub(crate) const fn level(&self) -> Level {
        match self.0 {
            Kept::Wide(..) | Kept::Half(..) => Level::Vaes512,
            Kept::Narrow(..) => Level::Vaes256,
            Kept::Single(..) => Level::Aesni,
        }
    }

    /// What it is for.
    pub(crate) const fn algorithm(&self) -> AeadAlgorithm {
        let (Kept::Wide(size, _)
        | Kept::Narrow(size, _)
        | Kept::Single(size, _)
        | Kept::Half(size, _)) = self.0;
        match size {
            Size::Aes128 => AeadAlgorithm::Aes128Gcm16,
            Size::Aes192 => AeadAlgorithm::Aes192Gcm16,
            Size::Aes256 => AeadAlgorithm::Aes256Gcm16,
        }
    }

    /// Encrypts or, unless `seals`, decrypts in place, and returns the tag that belongs to the packet. A plaintext is
    /// not to be used before that is what its packet has. The caller keeps to GCM's longest length.
    pub(crate) fn run(
        &self,
        seals: bool,
        nonce: &[u8; NONCE_LEN],
        aad: &[u8],
        data: &mut [u8],
    ) -> [u8; TAG_LEN] {
        match &self.0 {
            Kept::Wide(size, it) => {
                // SAFETY: this key was made, so the instructions of its width are there.
                unsafe { Key::<Wide>::new(*size, it) }.run(seals, nonce, aad, data)
            }
            Kept::Narrow(size, it) => {
                // SAFETY: as above.
                unsafe { Key::<Narrow>::new(*size, it) }.run(seals, nonce, aad, data)
            }
            Kept::Single(size, it) => {
                // SAFETY: as above.
                unsafe { Key::<Single>::new(*size, it) }.run(seals, nonce, aad, data)
            }
            Kept::Half(size, half) => {
                let mut room = Unfolded::new();
                // SAFETY: as above.
                let key = unsafe { room.key(HalfKey { size: *size, half }, data.len()) };
                key.run(seals, nonce, aad, data)
            }
        }
    }

    /// Has the part that a short packet needs brought nearer, for kernels that run some microseconds later.
    #[inline]
    pub(crate) fn approach(&self) {
        let (size, half) = match &self.0 {
            Kept::Wide(size, whole) | Kept::Narrow(size, whole) | Kept::Single(size, whole) => {
                (size, whole.half())
            }
            Kept::Half(size, half) => (size, &**half),
        };
        half.approach(*size);
    }
}
