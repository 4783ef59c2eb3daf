//! The interface between the data plane and the cipher implementations. A burst has one job per
//! packet, may mix keys freely, and is processed in place. To "seal" is to encrypt and
//! authenticate; to "open" is to verify and decrypt.

#[cfg(target_arch = "x86_64")]
mod vectors;

use zeroize::Zeroize;

use crate::aead::AeadKey;
use crate::algorithm::{NONCE_LEN, TAG_LEN};
use crate::encrypt_then_mac::{self, EtmPacket};
#[cfg(target_arch = "x86_64")]
use crate::simd;

/// An AEAD job: one packet to encrypt and authenticate in place.
#[derive(Debug)]
pub struct SealJob<'a> {
    /// The SA's expanded key for encrypting this packet.
    pub key: &'a AeadKey,
    /// The AEAD nonce, which must never repeat under this key.
    pub nonce: [u8; NONCE_LEN],
    /// The AEAD's associated data, which is authenticated but not encrypted.
    pub aad: &'a [u8],
    /// The packet's plaintext, which is replaced by the ciphertext.
    pub data: &'a mut [u8],
    /// The buffer that receives the packet's AEAD authentication tag.
    pub tag: &'a mut [u8; TAG_LEN],
}

impl SealJob<'_> {
    fn run(&mut self) {
        match self.key.seal_one(&self.nonce, self.aad, self.data) {
            Ok(tag) => *self.tag = tag,
            // The key is unusable, or the data exceeds GCM's limit of 64 GiB. Plaintext must never
            // be sent, so wipe it.
            Err(_) => {
                self.data.zeroize();
                self.tag.zeroize();
            }
        }
    }
}

/// An AEAD job: one packet to verify and decrypt in place.
#[derive(Debug)]
pub struct OpenJob<'a> {
    /// The SA's expanded key for decrypting this packet.
    pub key: &'a AeadKey,
    /// The AEAD nonce that the packet was encrypted with.
    pub nonce: [u8; NONCE_LEN],
    /// The AEAD's associated data, which is authenticated but not encrypted.
    pub aad: &'a [u8],
    /// The packet's ciphertext, which is replaced by the plaintext, or by zeroes if authentication
    /// fails.
    pub data: &'a mut [u8],
    /// The authentication tag (ICV) that came with the packet.
    pub tag: &'a [u8; TAG_LEN],
    /// Whether the packet is authentic. Initialize it to `false`; [`AeadBurst::open`] sets it.
    pub ok: bool,
}

impl OpenJob<'_> {
    fn run(&mut self) {
        self.ok = self.key.open_one(&self.nonce, self.aad, self.data, self.tag).is_ok();
    }
}

/// An implementation of the ciphers over bursts of packets.
///
/// Jobs are independent of each other; an implementation may run them in any order and interleave
/// them. After [`open`](Self::open) each job's `ok` is set and the data of a refused job is zeroed.
pub trait AeadBurst: Send {
    /// Encrypts and authenticates every packet of a burst in place.
    fn seal(&self, jobs: &mut [SealJob<'_>]);
    /// Verifies and decrypts every packet of a burst in place.
    fn open(&self, jobs: &mut [OpenJob<'_>]);
    /// Encrypts and authenticates encrypt-then-MAC packets in place. Sets `ok` for each packet of
    /// valid length, and wipes the other packets.
    fn seal_etm(&self, packets: &mut [EtmPacket<'_>]) {
        encrypt_then_mac::seal(packets);
    }
    /// Verifies and decrypts encrypt-then-MAC packets in place. Sets `ok` for each authentic
    /// packet, and wipes the other packets.
    fn open_etm(&self, packets: &mut [EtmPacket<'_>]) {
        encrypt_then_mac::open(packets);
    }
    /// Returns the cipher implementation's name for logs and benchmarks.
    fn name(&self) -> &'static str;
}

/// An [`AeadBurst`] that processes jobs one by one, with [`AeadKey::seal_one`] and
/// [`AeadKey::open_one`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Portable;

impl AeadBurst for Portable {
    fn seal(&self, jobs: &mut [SealJob<'_>]) {
        jobs.iter_mut().for_each(SealJob::run);
    }

    fn open(&self, jobs: &mut [OpenJob<'_>]) {
        jobs.iter_mut().for_each(OpenJob::run);
    }

    fn name(&self) -> &'static str {
        "one by one"
    }
}

/// Encrypts each packet of a burst with the cipher implementation that its key was expanded for.
/// SIMD kernels process several jobs at a time, in any order. Other jobs run one by one.
pub(crate) fn seal(jobs: &mut [SealJob<'_>]) {
    #[cfg(target_arch = "x86_64")]
    simd::run(jobs);
    #[cfg(not(target_arch = "x86_64"))]
    Portable.seal(jobs);
}

/// Verifies and decrypts each packet of a burst, choosing the cipher implementation as [`seal`]
/// does.
pub(crate) fn open(jobs: &mut [OpenJob<'_>]) {
    #[cfg(target_arch = "x86_64")]
    simd::run(jobs);
    #[cfg(not(target_arch = "x86_64"))]
    Portable.open(jobs);
}
