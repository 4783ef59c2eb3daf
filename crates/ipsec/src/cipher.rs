//! The part of an SA that encrypts or decrypts the SA's packets.

use holdfast_crypto::{AeadAlgorithm, AeadKey, EtmPacket, OpenJob, SealJob};

use crate::esp;
use crate::parameters::SALT_LEN;
use crate::{Opening, Sealing, Width};

/// The kinds of cipher whose packets are best processed in separate batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CipherKind {
    /// AES-GCM.
    Gcm,
    /// Any other AEAD, such as ChaCha20-Poly1305.
    OtherAead,
    /// A cipher with a separate integrity algorithm (encrypt-then-MAC).
    Etm,
}

impl CipherKind {
    pub(crate) fn of(key: &AeadKey) -> Self {
        match key.algorithm() {
            AeadAlgorithm::Composed(_) => Self::Etm,
            algorithm if AeadAlgorithm::GCM.contains(&algorithm) => Self::Gcm,
            _ => Self::OtherAead,
        }
    }
}

/// An SA's key. It has no sequence numbers and no anti-replay window, so it can only process
/// packets that the SA itself has numbered or checked.
#[derive(Clone, Copy, Debug)]
pub struct Cipher<'a> {
    pub(crate) key: &'a AeadKey,
    pub(crate) salt: [u8; SALT_LEN],
    pub(crate) width: Width,
    pub(crate) kind: CipherKind,
}

impl<'a> Cipher<'a> {
    /// Returns the kind of cipher. [`CipherKind::Etm`] needs an [`etm_job`](Self::etm_job) instead
    /// of an AEAD job.
    #[must_use]
    #[inline]
    pub const fn kind(self) -> CipherKind {
        self.kind
    }

    /// Prefetches the part of the key that a short packet needs; see [`AeadKey::prefetch`].
    #[inline]
    pub fn prefetch(self) {
        self.key.prefetch();
    }

    /// Prefetches what the layout of a packet depends on; see [`AeadKey::prefetch_description`].
    #[inline]
    pub fn prefetch_description(self) {
        if self.kind != CipherKind::Gcm {
            self.key.prefetch_description();
        }
    }

    /// Returns the AEAD job that encrypts the ESP packet `esp`, or `None` if it is too short.
    #[must_use]
    #[inline(always)]
    pub fn seal_job(self, sealing: &'a Sealing, esp: &'a mut [u8]) -> Option<SealJob<'a>> {
        let (iv, data, tag) = esp::split_mut(esp)?;
        let nonce = esp::nonce(self.salt, *iv);
        Some(SealJob { key: self.key, nonce, aad: sealing.0.bytes(), data, tag })
    }

    /// Returns the AEAD job that decrypts the ESP packet `esp`, or `None` if it is too short.
    #[must_use]
    #[inline(always)]
    pub fn open_job(self, opening: &'a Opening, esp: &'a mut [u8]) -> Option<OpenJob<'a>> {
        let (iv, data, tag) = esp::split_mut(esp)?;
        let nonce = esp::nonce(self.salt, *iv);
        Some(OpenJob { key: self.key, nonce, aad: opening.0.bytes(), data, tag, ok: false })
    }

    /// Returns the encrypt-then-MAC job for the ESP packet `esp` with the sequence number `number`,
    /// or `None` for an AEAD.
    #[must_use]
    #[inline]
    pub fn etm_job(self, number: u64, esp: &'a mut [u8]) -> Option<EtmPacket<'a>> {
        Some(esp::etm_job(self.key.etm_key()?, self.width, number, esp))
    }

    /// Returns a handle that another thread can use, without allocating or copying the key.
    #[must_use]
    pub fn share(self) -> SaCipher {
        SaCipher { key: self.key.clone(), salt: self.salt, width: self.width, kind: self.kind }
    }
}

/// A shared handle to an SA's [`Cipher`].
#[derive(Clone, Debug)]
pub struct SaCipher {
    key: AeadKey,
    salt: [u8; SALT_LEN],
    width: Width,
    kind: CipherKind,
}

impl SaCipher {
    /// Returns the cipher.
    #[must_use]
    #[inline]
    pub const fn get(&self) -> Cipher<'_> {
        Cipher { key: &self.key, salt: self.salt, width: self.width, kind: self.kind }
    }
}
