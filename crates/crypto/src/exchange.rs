//! Key exchange groups (RFC 7296 appendix B, RFC 3526, RFC 5903, RFC 8031), with validation of the
//! peer's public value according to RFC 6989.

use std::fmt;

use p256::elliptic_curve::sec1::ToSec1Point;
use rand_core::CryptoRng;
use zeroize::{Zeroize, Zeroizing};

use crate::modp::{self, Modp};
use crate::{CryptoError, SecretBytes};

/// A Diffie-Hellman group. The discriminant is its IKEv2 transform ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u16)]
pub enum Group {
    /// The 1024-bit MODP group (RFC 7296 appendix B.2). It is insecure, and only for peers that
    /// support no other group.
    Modp1024 = 2,
    /// The 2048-bit MODP group (RFC 3526 section 3).
    Modp2048 = 14,
    /// The 3072-bit MODP group (RFC 3526 section 4).
    Modp3072 = 15,
    /// The 4096-bit MODP group (RFC 3526 section 5).
    Modp4096 = 16,
    /// The 256-bit random ECP group, NIST P-256 (RFC 5903).
    Ecp256 = 19,
    /// The 384-bit random ECP group, NIST P-384 (RFC 5903).
    Ecp384 = 20,
    /// The 521-bit random ECP group, NIST P-521 (RFC 5903).
    Ecp521 = 21,
    /// Curve25519 (RFC 8031).
    Curve25519 = 31,
}

impl Group {
    /// All supported Diffie-Hellman groups, with the cheapest first and the weak group last.
    pub const ALL: &[Self] = &[
        Self::Curve25519,
        Self::Ecp256,
        Self::Ecp384,
        Self::Ecp521,
        Self::Modp3072,
        Self::Modp4096,
        Self::Modp2048,
        Self::Modp1024,
    ];
    /// The Diffie-Hellman groups that are strong enough to be enabled by default, in the order of
    /// [`ALL`](Self::ALL).
    pub const STRONG: &[Self] = match Self::ALL.split_last() {
        Some((_weak, strong)) => strong,
        None => &[],
    };

    /// Returns whether the Diffie-Hellman group is too weak to be used unless explicitly configured
    /// (RFC 8247 section 2.4).
    #[must_use]
    pub const fn is_weak(self) -> bool {
        matches!(self, Self::Modp1024)
    }

    /// Returns whether a key exchange in this group takes several times as much CPU time as an
    /// elliptic-curve exchange.
    #[must_use]
    pub const fn is_costly(self) -> bool {
        matches!(self, Self::Modp3072 | Self::Modp4096)
    }

    /// Returns the Diffie-Hellman group's IKEv2 transform ID.
    #[must_use]
    pub const fn transform_id(self) -> u16 {
        self as u16
    }

    /// Returns the Diffie-Hellman group with this transform ID, or `None` if it is not supported.
    #[must_use]
    pub fn from_transform_id(id: u16) -> Option<Self> {
        Self::ALL.iter().copied().find(|group| group.transform_id() == id)
    }

    /// Returns the length in bytes of a public value in a KE payload.
    #[must_use]
    pub const fn public_len(self) -> usize {
        match self {
            Self::Modp1024 => Modp::Bits1024.value_len(),
            Self::Modp2048 => Modp::Bits2048.value_len(),
            Self::Modp3072 => Modp::Bits3072.value_len(),
            Self::Modp4096 => Modp::Bits4096.value_len(),
            Self::Ecp256 => 64,
            Self::Ecp384 => 96,
            Self::Ecp521 => 132,
            Self::Curve25519 => 32,
        }
    }

    /// Returns the length in bytes of a Diffie-Hellman private value as serialized by
    /// [`PrivateKey::to_bytes`].
    const fn private_len(self) -> usize {
        match self {
            Self::Modp1024 | Self::Modp2048 | Self::Modp3072 | Self::Modp4096 => modp::EXPONENT_LEN,
            Self::Ecp256 | Self::Curve25519 => 32,
            Self::Ecp384 => 48,
            Self::Ecp521 => 66,
        }
    }
}

/// The shared secret of a key exchange (g^ir in RFC 7296 section 2.14), encoded for key derivation.
pub type SharedSecret = SecretBytes;

/// The private value of one key exchange, wiped when dropped. Generate a new value for each
/// exchange.
pub struct PrivateKey(Secret);

enum Secret {
    Modp(Modp, Zeroizing<[u8; modp::EXPONENT_LEN]>),
    Ecp256(p256::SecretKey),
    Ecp384(p384::SecretKey),
    Ecp521(p521::SecretKey),
    Curve25519(x25519_dalek::StaticSecret),
}

impl PrivateKey {
    /// Generates a random Diffie-Hellman private value.
    #[must_use]
    pub fn generate(group: Group, random: &mut impl CryptoRng) -> Self {
        use p256::elliptic_curve::Generate;
        let mut exponent = |modp| {
            let mut exponent = Zeroizing::new([0; modp::EXPONENT_LEN]);
            random.fill_bytes(&mut *exponent);
            Secret::Modp(modp, exponent)
        };
        Self(match group {
            Group::Modp1024 => exponent(Modp::Bits1024),
            Group::Modp2048 => exponent(Modp::Bits2048),
            Group::Modp3072 => exponent(Modp::Bits3072),
            Group::Modp4096 => exponent(Modp::Bits4096),
            Group::Ecp256 => Secret::Ecp256(p256::SecretKey::generate_from_rng(random)),
            Group::Ecp384 => Secret::Ecp384(p384::SecretKey::generate_from_rng(random)),
            Group::Ecp521 => Secret::Ecp521(p521::SecretKey::generate_from_rng(random)),
            Group::Curve25519 => {
                Secret::Curve25519(x25519_dalek::StaticSecret::random_from_rng(random))
            }
        })
    }

    /// Restores a private value from the output of [`to_bytes`](Self::to_bytes), so that a pending
    /// exchange can be completed after a failover.
    ///
    /// # Errors
    /// Returns [`CryptoError::PrivateValue`] if the bytes are not a valid private value for the
    /// group.
    pub fn from_bytes(group: Group, bytes: &[u8]) -> Result<Self, CryptoError> {
        if bytes.len() != group.private_len() {
            return Err(CryptoError::PrivateValue);
        }
        let refused = |_| CryptoError::PrivateValue;
        let exponent = |modp| {
            let exponent = bytes.try_into().map_err(|_| CryptoError::PrivateValue)?;
            Ok(Secret::Modp(modp, Zeroizing::new(exponent)))
        };
        Ok(Self(match group {
            Group::Modp1024 => exponent(Modp::Bits1024)?,
            Group::Modp2048 => exponent(Modp::Bits2048)?,
            Group::Modp3072 => exponent(Modp::Bits3072)?,
            Group::Modp4096 => exponent(Modp::Bits4096)?,
            Group::Ecp256 => Secret::Ecp256(p256::SecretKey::from_slice(bytes).map_err(refused)?),
            Group::Ecp384 => Secret::Ecp384(p384::SecretKey::from_slice(bytes).map_err(refused)?),
            Group::Ecp521 => Secret::Ecp521(p521::SecretKey::from_slice(bytes).map_err(refused)?),
            Group::Curve25519 => {
                let mut scalar: [u8; 32] =
                    bytes.try_into().map_err(|_| CryptoError::PrivateValue)?;
                let secret = x25519_dalek::StaticSecret::from(scalar);
                scalar.zeroize();
                Secret::Curve25519(secret)
            }
        }))
    }

    /// Serializes the Diffie-Hellman private value, so that a pending exchange can be replicated to
    /// other nodes.
    #[must_use]
    pub fn to_bytes(&self) -> SecretBytes {
        match &self.0 {
            Secret::Modp(_, exponent) => SecretBytes::from(&exponent[..]),
            Secret::Ecp256(secret) => SecretBytes::from(&Zeroizing::new(secret.to_bytes())[..]),
            Secret::Ecp384(secret) => SecretBytes::from(&Zeroizing::new(secret.to_bytes())[..]),
            Secret::Ecp521(secret) => SecretBytes::from(&Zeroizing::new(secret.to_bytes())[..]),
            Secret::Curve25519(secret) => SecretBytes::from(&secret.as_bytes()[..]),
        }
    }

    /// Returns the Diffie-Hellman group that this private value belongs to.
    #[must_use]
    pub const fn group(&self) -> Group {
        match self.0 {
            Secret::Modp(Modp::Bits1024, _) => Group::Modp1024,
            Secret::Modp(Modp::Bits2048, _) => Group::Modp2048,
            Secret::Modp(Modp::Bits3072, _) => Group::Modp3072,
            Secret::Modp(Modp::Bits4096, _) => Group::Modp4096,
            Secret::Ecp256(_) => Group::Ecp256,
            Secret::Ecp384(_) => Group::Ecp384,
            Secret::Ecp521(_) => Group::Ecp521,
            Secret::Curve25519(_) => Group::Curve25519,
        }
    }

    /// Returns the public value as encoded in a KE payload: padded to the prime's length for MODP
    /// (RFC 7296 section 3.4), x followed by y for ECP (RFC 5903 section 7), or 32 bytes for
    /// Curve25519 (RFC 8031 section 3.1).
    #[must_use]
    pub fn public_bytes(&self) -> Vec<u8> {
        match &self.0 {
            Secret::Modp(modp, exponent) => modp.public_value(exponent),
            Secret::Ecp256(secret) => {
                strip_sec1_prefix(secret.public_key().to_sec1_point(false).as_bytes())
            }
            Secret::Ecp384(secret) => {
                strip_sec1_prefix(secret.public_key().to_sec1_point(false).as_bytes())
            }
            Secret::Ecp521(secret) => {
                strip_sec1_prefix(secret.public_key().to_sec1_point(false).as_bytes())
            }
            Secret::Curve25519(secret) => x25519_dalek::PublicKey::from(secret).to_bytes().to_vec(),
        }
    }

    /// Completes the exchange with the peer's public value.
    ///
    /// # Errors
    /// [`CryptoError::PublicValue`] when the value has the wrong length, is out of range, is not on
    /// the curve (RFC 6989 sections 2.1 and 2.3), or leads to an all-zero Curve25519 secret.
    pub fn agree(&self, peer_public: &[u8]) -> Result<SharedSecret, CryptoError> {
        if peer_public.len() != self.group().public_len() {
            return Err(CryptoError::PublicValue);
        }
        let refused = |_| CryptoError::PublicValue;
        match &self.0 {
            Secret::Modp(modp, exponent) => modp.shared_secret(exponent, peer_public),
            Secret::Ecp256(secret) => {
                let peer = p256::PublicKey::from_sec1_bytes(&uncompressed(peer_public))
                    .map_err(refused)?;
                Ok(SecretBytes::from(&secret.diffie_hellman(&peer).raw_secret_bytes()[..]))
            }
            Secret::Ecp384(secret) => {
                let peer = p384::PublicKey::from_sec1_bytes(&uncompressed(peer_public))
                    .map_err(refused)?;
                Ok(SecretBytes::from(&secret.diffie_hellman(&peer).raw_secret_bytes()[..]))
            }
            Secret::Ecp521(secret) => {
                let peer = p521::PublicKey::from_sec1_bytes(&uncompressed(peer_public))
                    .map_err(refused)?;
                Ok(SecretBytes::from(&secret.diffie_hellman(&peer).raw_secret_bytes()[..]))
            }
            Secret::Curve25519(secret) => {
                let peer: [u8; 32] =
                    peer_public.try_into().map_err(|_| CryptoError::PublicValue)?;
                let shared = secret.diffie_hellman(&x25519_dalek::PublicKey::from(peer));
                // A point of small order would yield a predictable secret.
                if !shared.was_contributory() {
                    return Err(CryptoError::PublicValue);
                }
                Ok(SecretBytes::from(&shared.as_bytes()[..]))
            }
        }
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrivateKey").field("group", &self.group()).finish_non_exhaustive()
    }
}

/// The first byte of an uncompressed point in SEC 1 encoding, which IKE omits.
const UNCOMPRESSED: u8 = 4;

fn uncompressed(coordinates: &[u8]) -> Vec<u8> {
    let mut point = Vec::with_capacity(coordinates.len() + 1);
    point.push(UNCOMPRESSED);
    point.extend_from_slice(coordinates);
    point
}

fn strip_sec1_prefix(point: &[u8]) -> Vec<u8> {
    point.get(1..).unwrap_or_default().to_vec()
}
