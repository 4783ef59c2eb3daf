//! The log keys, and their encryption to each full member.
//!
//! ```text
//!   ciphertext:   key number (4) | nonce (12) | AES-256-GCM of the secret | tag (16)
//!   wrapped key:  X25519 public value (32) | ML-KEM-768 ciphertext (1088) | ciphertext of the key
//! ```
//!
//! The nonce is an HMAC of the secret (a synthetic IV). It needs no counter and no randomness, so
//! neither a change of owner nor a cloned machine can repeat it for another secret.

use crate::wire::{LogKeys, Recipient};
use crate::{CodecError, MemberId};
use holdfast_crypto::{
    AeadAlgorithm, AeadKey, Group, Kem, KemKey, NONCE_LEN, PrfAlgorithm, PrivateKey, Random,
    SecretBytes, TAG_LEN,
};
use rand_core::Rng;
use std::fmt;
use std::sync::{Arc, OnceLock};
use zeroize::Zeroizing;

const KEY_LEN: usize = 32;
const X25519_LEN: usize = 32;
const HEADER_LEN: usize = size_of::<u32>() + NONCE_LEN;
/// The number of bytes by which a ciphertext is longer than its secret.
pub(crate) const OVERHEAD: usize = HEADER_LEN + TAG_LEN;

fn hmac(key: &[u8], parts: &[&[u8]]) -> SecretBytes {
    PrfAlgorithm::HmacSha256.prf(key, parts)
}

fn prefix<const N: usize>(digest: &SecretBytes) -> [u8; N] {
    digest.as_bytes().first_chunk().copied().unwrap_or([0; N])
}

fn draw(random: &mut Random) -> Zeroizing<[u8; KEY_LEN]> {
    let mut key = Zeroizing::new([0; KEY_LEN]);
    random.fill_bytes(&mut *key);
    key
}

/// All log keys of a cluster in plaintext. The newest key encrypts, and every key decrypts.
pub struct Keyring {
    bytes: SecretBytes,
    ciphers: Vec<AeadKey>,
}

impl Keyring {
    /// Creates the first two keys, and returns them with a copy of the transition key.
    #[must_use]
    pub fn first(random: &mut Random) -> Option<(Self, SecretBytes)> {
        let transition = Self::from_bytes(&*draw(random))?;
        Some((transition.renewed(random)?, transition.bytes))
    }

    /// Returns these keys and a new one.
    #[must_use]
    pub fn renewed(&self, random: &mut Random) -> Option<Self> {
        Self::from_bytes(SecretBytes::concat(&[self.bytes.as_bytes(), &*draw(random)]).as_bytes())
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (keys @ [_, ..], []) = bytes.as_chunks::<KEY_LEN>() else { return None };
        let cipher = |key: &[u8; KEY_LEN]| {
            AeadKey::new(AeadAlgorithm::Aes256Gcm16, hmac(key, &[b"cipher"]).as_bytes()).ok()
        };
        Some(Self { ciphers: keys.iter().map(cipher).collect::<Option<_>>()?, bytes: bytes.into() })
    }

    /// Returns the earlier keys and the newest key.
    fn split(&self) -> (&[u8], &[u8]) {
        self.bytes.as_bytes().split_at(self.bytes.len().saturating_sub(KEY_LEN))
    }

    /// Returns a value that is equal for equal secrets, and useless for guessing them.
    pub(super) fn fingerprint(&self, secret: &[u8]) -> u64 {
        u64::from_be_bytes(prefix(&hmac(self.split().1, &[b"fingerprint", secret])))
    }

    pub(super) fn encrypt(&self, secret: &[u8]) -> Vec<u8> {
        let number = self.ciphers.len().saturating_sub(1) as u32;
        let nonce = prefix(&hmac(self.split().1, &[b"nonce", secret]));
        let mut data = Zeroizing::new(secret.to_vec());
        let tag = self.ciphers.last().and_then(|it| it.seal_one(&nonce, &[], &mut data).ok());
        // The cipher refuses only gigabytes, which no field has.
        tag.map_or_else(Vec::new, |tag| [&number.to_be_bytes()[..], &nonce, &data, &tag].concat())
    }

    pub(super) fn decrypt(&self, ciphertext: &[u8]) -> Result<Zeroizing<Vec<u8>>, CodecError> {
        let open = || {
            let (number, rest) = ciphertext.split_first_chunk()?;
            let (nonce, rest) = rest.split_first_chunk()?;
            let (data, tag) = rest.split_last_chunk()?;
            let mut data = Zeroizing::new(data.to_vec());
            let cipher = self.ciphers.get(u32::from_be_bytes(*number) as usize)?;
            cipher.open_one(nonce, &[], &mut data, tag).ok().map(|()| data)
        };
        open().ok_or(CodecError::Undecryptable)
    }

    /// Encrypts the keys to the members with these public keys. A member whose public key is
    /// invalid is listed, but gets no key.
    pub fn wrap<'a>(
        &self,
        members: impl IntoIterator<Item = (MemberId, &'a [u8])>,
        random: &mut Random,
    ) -> Option<LogKeys> {
        let (earlier, newest) = self.split();
        let recipients = members.into_iter().map(|(member, public_key)| Recipient {
            member: member.0,
            public_key: public_key.to_vec(),
            wrapped: wrap(newest, public_key, random).unwrap_or_default(),
        });
        let earlier = Self::from_bytes(newest)?.encrypt(earlier);
        Some(LogKeys { recipients: recipients.collect(), earlier })
    }
}

impl PartialEq for Keyring {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Keyring {}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({} keys)", self.ciphers.len())
    }
}

fn wrap(key: &[u8], public_key: &[u8], random: &mut Random) -> Option<Vec<u8>> {
    let (curve, lattice) = public_key.split_at_checked(X25519_LEN)?;
    let ephemeral = PrivateKey::generate(Group::Curve25519, random);
    let (ciphertext, shared) = Kem::MlKem768.encapsulate(lattice, random).ok()?;
    let exchange = [ephemeral.public_bytes(), ciphertext].concat();
    let wrapping = wrapping_key(&shared, &ephemeral.agree(curve).ok()?, &exchange, public_key)?;
    Some([exchange, wrapping.encrypt(key)].concat())
}

/// Combines both shared secrets, so that the result stays secret unless both algorithms are broken.
fn wrapping_key(
    lattice: &SecretBytes,
    curve: &SecretBytes,
    exchange: &[u8],
    public_key: &[u8],
) -> Option<Keyring> {
    let parts = [lattice.as_bytes(), curve.as_bytes(), exchange, public_key];
    Keyring::from_bytes(hmac(b"holdfast log key", &parts).as_bytes())
}

impl LogKeys {
    /// Returns the members for which the keys are meant, with their public keys.
    pub fn recipients(&self) -> impl Iterator<Item = (MemberId, &[u8])> {
        self.recipients.iter().map(|it| (MemberId(it.member), it.public_key.as_slice()))
    }

    /// Returns whether the keys are encrypted to `member`.
    #[must_use]
    pub fn are_for(&self, member: MemberId) -> bool {
        self.recipients.iter().any(|it| it.member == member.0 && !it.wrapped.is_empty())
    }

    pub(super) fn open(&self, own: &RecipientKey) -> Option<Keyring> {
        let recipient = self.recipients.iter().find(|it| it.public_key == own.public_key())?;
        let (exchange, key) = recipient.wrapped.split_last_chunk::<{ KEY_LEN + OVERHEAD }>()?;
        let (ephemeral, ciphertext) = exchange.split_at_checked(X25519_LEN)?;
        let (curve, lattice) = own.private_keys()?;
        let (curve, lattice) =
            (curve.agree(ephemeral).ok()?, lattice.decapsulate(ciphertext).ok()?);
        let newest =
            wrapping_key(&lattice, &curve, exchange, own.public_key())?.decrypt(key).ok()?;
        let earlier = Keyring::from_bytes(&newest)?.decrypt(&self.earlier).ok()?;
        Keyring::from_bytes(SecretBytes::concat(&[&earlier, &newest]).as_bytes())
    }
}

/// The private key with which one member reads the log keys. It is independent of the member's
/// certificate, and lasts as long as its data directory.
#[derive(Clone, Debug)]
pub struct RecipientKey {
    seed: SecretBytes,
    /// The public key, which a cluster without witnesses never needs.
    public: Arc<OnceLock<Vec<u8>>>,
}

impl RecipientKey {
    /// The length of a public key: an X25519 key and an ML-KEM-768 key.
    pub const PUBLIC_LEN: usize = X25519_LEN + 1_184;

    /// Derives the key from random bytes.
    #[must_use]
    pub fn new(seed: &[u8; KEY_LEN]) -> Self {
        Self { seed: seed[..].into(), public: Arc::default() }
    }

    /// Creates a key that is stored nowhere.
    #[must_use]
    pub fn generate(random: &mut Random) -> Self {
        Self::new(&draw(random))
    }

    fn private_keys(&self) -> Option<(PrivateKey, KemKey)> {
        let curve = hmac(self.seed.as_bytes(), &[b"X25519"]);
        let lattice = PrfAlgorithm::HmacSha512.prf(self.seed.as_bytes(), &[b"ML-KEM-768"]);
        let curve = PrivateKey::from_bytes(Group::Curve25519, curve.as_bytes()).ok()?;
        Some((curve, KemKey::from_bytes(Kem::MlKem768, lattice.as_bytes()).ok()?))
    }

    /// Returns the key that the leader needs to encrypt the log keys to this member.
    #[must_use]
    pub fn public_key(&self) -> &[u8] {
        self.public.get_or_init(|| {
            let keys = self.private_keys();
            keys.map_or_else(Vec::new, |it| [it.0.public_bytes(), it.1.public_bytes()].concat())
        })
    }
}

impl PartialEq for RecipientKey {
    fn eq(&self, other: &Self) -> bool {
        self.seed == other.seed
    }
}

impl Eq for RecipientKey {}
