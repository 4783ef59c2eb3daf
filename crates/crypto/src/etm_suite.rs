//! Encrypt-then-MAC combinations of a cipher and an integrity algorithm, and their packet format.

use crate::IntegrityAlgorithm;
use crate::block::BLOCK_LEN;

/// The length in bytes of the nonce that follows the AES-CTR key in KEYMAT (RFC 3686 section 5.1).
pub(crate) const CTR_NONCE_LEN: usize = 4;

/// An AES mode and key size that encrypts without authenticating.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BlockMode {
    /// AES-CBC with a 128-bit key.
    Cbc128,
    /// AES-CBC with a 192-bit key.
    Cbc192,
    /// AES-CBC with a 256-bit key.
    Cbc256,
    /// AES-CTR with a 128-bit key.
    Ctr128,
    /// AES-CTR with a 192-bit key.
    Ctr192,
    /// AES-CTR with a 256-bit key.
    Ctr256,
}

impl BlockMode {
    /// Returns the AES key length in bytes.
    #[must_use]
    pub const fn aes_key_len(self) -> usize {
        match self {
            Self::Cbc128 | Self::Ctr128 => 16,
            Self::Cbc192 | Self::Ctr192 => 24,
            Self::Cbc256 | Self::Ctr256 => 32,
        }
    }

    /// Returns whether this mode is AES-CTR.
    #[must_use]
    pub const fn is_ctr(self) -> bool {
        matches!(self, Self::Ctr128 | Self::Ctr192 | Self::Ctr256)
    }

    /// Returns the length of the AES mode's key material in bytes, including the nonce for AES-CTR.
    pub(crate) const fn key_len(self) -> usize {
        self.aes_key_len() + if self.is_ctr() { CTR_NONCE_LEN } else { 0 }
    }
}

/// An encrypt-then-MAC combination: a cipher, and the integrity algorithm that authenticates its
/// ciphertext.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Composition {
    /// The AES mode and key size of an encrypt-then-MAC combination.
    pub mode: BlockMode,
    /// The HMAC algorithm that authenticates the ciphertext.
    pub integrity: IntegrityAlgorithm,
}

impl Composition {
    /// Returns every combination of cipher and integrity algorithm.
    pub fn all() -> impl Iterator<Item = Self> {
        use BlockMode::{Cbc128, Cbc192, Cbc256, Ctr128, Ctr192, Ctr256};
        let modes = [Cbc128, Cbc192, Cbc256, Ctr128, Ctr192, Ctr256];
        modes.into_iter().flat_map(|mode| {
            IntegrityAlgorithm::ALL.iter().map(move |&integrity| Self { mode, integrity })
        })
    }

    /// Returns the length of the key material in bytes. The cipher key (with the nonce for AES-CTR)
    /// comes first, then the integrity key (RFC 7296 section 2.17).
    #[must_use]
    pub const fn key_len(self) -> usize {
        self.mode.key_len() + self.integrity.key_len()
    }

    /// Returns the length in bytes of each packet's IV (RFC 3602 section 3, RFC 3686 section 3.1).
    #[must_use]
    pub const fn iv_len(self) -> usize {
        if self.mode.is_ctr() { 8 } else { BLOCK_LEN }
    }

    /// Returns the size that the data length must be a multiple of: the block size for AES-CBC, and
    /// ESP's 4-byte alignment for AES-CTR (RFC 3686 section 3.2, RFC 4303 section 2.4).
    #[must_use]
    pub const fn alignment(self) -> usize {
        if self.mode.is_ctr() { 4 } else { BLOCK_LEN }
    }

    /// Returns the ICV length in bytes.
    #[must_use]
    pub const fn icv_len(self) -> usize {
        self.integrity.icv_len()
    }
}

/// An encrypt-then-MAC packet to encrypt or decrypt in place.
///
/// ```text
///   packet    before | IV | data | ICV
///   hashed    before | IV | data | behind
/// ```
#[derive(Debug)]
pub struct EtmPacket<'a, K> {
    /// The SA's expanded cipher and HMAC keys.
    pub key: &'a K,
    /// The per-packet number from which the IV is derived when encrypting. It must never repeat
    /// under this key.
    pub number: u64,
    /// The whole encrypt-then-MAC packet: the header that is only authenticated, space for the IV,
    /// the data, and space for the ICV.
    pub bytes: &'a mut [u8],
    /// The offset of the IV in the packet, which is the length of the header that is only
    /// authenticated.
    pub iv_offset: usize,
    /// Bytes that are authenticated after the data but are not part of the packet: the high half of
    /// an extended sequence number.
    pub implicit_trailer: Option<[u8; 4]>,
    /// Whether the packet was encrypted or, when decrypting, is authentic. Initialize it to
    /// `false`; [`AeadBurst`](crate::AeadBurst) sets it.
    pub ok: bool,
}

/// An encrypt-then-MAC packet split into header, IV, data and ICV.
pub(crate) struct Parts<'a> {
    pub(crate) header: &'a [u8],
    pub(crate) iv: &'a mut [u8],
    pub(crate) data: &'a mut [u8],
    pub(crate) icv: &'a mut [u8],
}

impl<K> EtmPacket<'_, K> {
    /// Returns the length of the data between IV and ICV in bytes, or `None` if the packet length
    /// is invalid for `composition`.
    pub(crate) fn data_len(&self, composition: Composition) -> Option<usize> {
        let around = composition.iv_len() + composition.icv_len();
        let data = self.bytes.len().checked_sub(self.iv_offset)?.checked_sub(around)?;
        data.is_multiple_of(composition.alignment()).then_some(data)
    }

    /// Splits the packet into header, IV, data and ICV, or returns `None` if its length is invalid
    /// for `composition`.
    pub(crate) fn parts(&mut self, composition: Composition) -> Option<Parts<'_>> {
        let data_len = self.data_len(composition)?;
        let (header, rest) = self.bytes.split_at_mut_checked(self.iv_offset)?;
        let (iv, rest) = rest.split_at_mut_checked(composition.iv_len())?;
        let (data, icv) = rest.split_at_mut_checked(data_len)?;
        Some(Parts { header, iv, data, icv })
    }

    /// Marks the encrypt-then-MAC packet as rejected and zeroes everything from the IV on.
    pub(crate) fn refuse(&mut self) {
        self.ok = false;
        self.bytes.get_mut(self.iv_offset..).unwrap_or_default().fill(0);
    }
}
