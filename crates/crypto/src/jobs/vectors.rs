//! Implementations of the SIMD kernels' job traits for [`SealJob`] and [`OpenJob`].

use zeroize::Zeroize;

use super::{OpenJob, SealJob};
use crate::aead::AeadKey;
use crate::algorithm::{NONCE_LEN, TAG_LEN};
use crate::simd::{Job, Keyed};

impl<'k> Keyed<'k> for SealJob<'k> {
    fn key_ref(&self) -> &'k AeadKey {
        self.key
    }
}

impl<'k> Keyed<'k> for OpenJob<'k> {
    fn key_ref(&self) -> &'k AeadKey {
        self.key
    }
}

/// Implements the items of the [`Job`] trait that are identical for encrypting and decrypting a
/// packet.
macro_rules! same_for_both {
    () => {
        type Key = AeadKey;

        fn key(&self) -> &AeadKey {
            self.key
        }

        fn data_len(&self) -> usize {
            self.data.len()
        }

        fn aad_len(&self) -> usize {
            self.aad.len()
        }

        fn parts(&mut self) -> (&AeadKey, &[u8; NONCE_LEN], &[u8], &mut [u8]) {
            (self.key, &self.nonce, self.aad, self.data)
        }

        fn nonce(&self) -> &[u8; NONCE_LEN] {
            &self.nonce
        }

        fn aad(&self) -> &[u8] {
            self.aad
        }

        fn data(&self) -> &[u8] {
            self.data
        }

        fn data_mut(&mut self) -> &mut [u8] {
            self.data
        }

        fn tag(&self) -> &[u8; TAG_LEN] {
            self.tag
        }

        fn run_portable(&mut self) {
            self.run();
        }
    };
}

impl Job for SealJob<'_> {
    const SEALS: bool = true;

    same_for_both!();

    fn tag_mut(&mut self) -> Option<&mut [u8; TAG_LEN]> {
        Some(self.tag)
    }

    fn opened(&mut self, _ok: bool) {}
}

impl Job for OpenJob<'_> {
    const SEALS: bool = false;

    same_for_both!();

    fn tag_mut(&mut self) -> Option<&mut [u8; TAG_LEN]> {
        None
    }

    fn opened(&mut self, ok: bool) {
        self.ok = ok;
        if !ok {
            self.data.zeroize();
        }
    }
}
