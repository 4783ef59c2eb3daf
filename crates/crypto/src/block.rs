//! AES encryption of single blocks, for all key sizes.

use aes::cipher::{Block, BlockCipherEncrypt, KeyInit};
use aes::{Aes128, Aes192, Aes256};

/// The AES block size in bytes.
pub(crate) const BLOCK_LEN: usize = 16;

/// An expanded AES key for single blocks, wiped when dropped.
#[derive(Clone)]
pub(crate) enum BlockCipher {
    Aes128(Aes128),
    Aes192(Aes192),
    Aes256(Aes256),
}

impl BlockCipher {
    /// Expands an AES key of 16, 24 or 32 bytes. Returns `None` for any other length.
    pub(crate) fn new(key: &[u8]) -> Option<Self> {
        Some(match key.len() {
            16 => Self::Aes128(Aes128::new_from_slice(key).ok()?),
            24 => Self::Aes192(Aes192::new_from_slice(key).ok()?),
            32 => Self::Aes256(Aes256::new_from_slice(key).ok()?),
            _ => return None,
        })
    }

    /// Encrypts one 16-byte block with AES.
    pub(crate) fn encrypt(&self, block: [u8; BLOCK_LEN]) -> [u8; BLOCK_LEN] {
        let mut block: Block<Aes128> = block.into();
        match self {
            Self::Aes128(cipher) => cipher.encrypt_block(&mut block),
            Self::Aes192(cipher) => cipher.encrypt_block(&mut block),
            Self::Aes256(cipher) => cipher.encrypt_block(&mut block),
        }
        block.into()
    }

    /// Returns GCM's encrypted counter block for a 12-byte nonce. Counter 1 masks the tag, and
    /// counters from 2 on encrypt the data.
    pub(crate) fn counter_block(&self, nonce: &[u8; 12], counter: u32) -> [u8; BLOCK_LEN] {
        let mut block = [0; BLOCK_LEN];
        for (byte, value) in block.iter_mut().zip(nonce.iter().chain(&counter.to_be_bytes())) {
            *byte = *value;
        }
        self.encrypt(block)
    }

    /// Returns GCM's hash subkey, which is the encrypted zero block.
    pub(crate) fn hash_subkey(&self) -> zeroize::Zeroizing<[u8; BLOCK_LEN]> {
        zeroize::Zeroizing::new(self.encrypt([0; BLOCK_LEN]))
    }
}
