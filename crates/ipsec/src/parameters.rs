//! The parameters of a Child SA, which IKE negotiates and the cluster replicates.

use std::fmt;
use std::net::IpAddr;

use arrayvec::ArrayVec;
use holdfast_crypto::{AeadAlgorithm, AeadKey, SecretBytes};
use holdfast_packet::checksum::Sum;
use zeroize::Zeroizing;

use crate::{IpsecError, Selectors, Spi};

/// The length in bytes of the salt that follows the key in KEYMAT (RFC 4106 section 8.1, RFC 7634
/// section 2, RFC 4543 section 5.2).
pub(crate) const SALT_LEN: usize = 4;
/// The maximum length of an AEAD key and its salt, in bytes.
const AEAD_KEYMAT_LEN_MAX: usize = 32 + SALT_LEN;

/// The encapsulation of ESP packets between the gateway and the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Encapsulation {
    /// Plain ESP, as IP protocol 50.
    Esp,
    /// ESP in UDP, for NAT traversal (RFC 3948 section 2.1).
    Udp {
        /// The gateway's own UDP port for ESP in UDP.
        local_port: u16,
        /// The peer's UDP port as seen by the gateway, that is, after NAT.
        remote_port: u16,
    },
}

/// The IPsec mode, which determines the part of a packet that ESP protects (RFC 4301 section 4.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Mode {
    /// Tunnel mode: ESP protects the whole packet, inside a new packet between the tunnel
    /// endpoints.
    #[default]
    Tunnel,
    /// Transport mode: ESP protects the payload, and the IP header stays in front.
    Transport {
        /// The correction to add to the peer's TCP and UDP checksums, because NAT changed addresses
        /// that they cover (RFC 3948 section 3.1.2). It is 0 without NAT.
        checksum_change: u16,
    },
}

impl Mode {
    /// Returns transport mode with the checksum correction for NAT. The peer computes checksums
    /// with the addresses in `meant`, and its packets arrive with the addresses in `seen`.
    #[must_use]
    pub fn transport(meant: [IpAddr; 2], seen: [IpAddr; 2]) -> Self {
        let without = |sum: Sum, address: &IpAddr| match address {
            IpAddr::V4(address) => sum.with(&(!address.to_bits()).to_be_bytes()),
            IpAddr::V6(address) => sum.with(&(!address.to_bits()).to_be_bytes()),
        };
        let with = |sum: Sum, address: &IpAddr| match address {
            IpAddr::V4(address) => sum.with(&address.octets()),
            IpAddr::V6(address) => sum.with(&address.octets()),
        };
        let sum = seen.iter().fold(meant.iter().fold(Sum::new(), without), with);
        // In one's complement arithmetic, all ones also represents zero.
        let checksum_change = if sum.is_valid() { 0 } else { !sum.finish() };
        Self::Transport { checksum_change }
    }

    /// Returns whether this is transport mode.
    #[must_use]
    #[inline]
    pub const fn is_transport(self) -> bool {
        matches!(self, Self::Transport { .. })
    }

    /// Returns `tunnel` or `transport`, as shown in API responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Tunnel => "tunnel",
            Self::Transport { .. } => "transport",
        }
    }
}

/// The key and salt for one direction of a Child SA (RFC 4106 section 8.1). They are zeroed on drop
/// and never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct SaKey {
    algorithm: AeadAlgorithm,
    /// The key material, with the length that the algorithm requires.
    bytes: KeyBytes,
}

/// Storage for key material. Short keys are stored inline to avoid a heap allocation, because there
/// can be many SA pairs with two keys each.
#[derive(Clone, PartialEq, Eq)]
enum KeyBytes {
    Inline(Zeroizing<ArrayVec<u8, AEAD_KEYMAT_LEN_MAX>>),
    Heap(SecretBytes),
}

impl KeyBytes {
    fn new(bytes: &[u8]) -> Self {
        let mut few = ArrayVec::new();
        match few.try_extend_from_slice(bytes) {
            Ok(()) => Self::Inline(Zeroizing::new(few)),
            Err(_) => Self::Heap(SecretBytes::from(bytes)),
        }
    }

    fn as_slice(&self) -> &[u8] {
        match self {
            Self::Inline(bytes) => bytes,
            Self::Heap(bytes) => bytes.as_bytes(),
        }
    }
}

impl SaKey {
    /// Returns the number of KEYMAT bytes that `algorithm` needs.
    ///
    /// An AEAD takes the key and then the salt. A cipher with a separate integrity algorithm takes
    /// the cipher key (including the nonce for AES-CTR) and then the integrity key.
    #[must_use]
    pub const fn keymat_len(algorithm: AeadAlgorithm) -> usize {
        match algorithm {
            AeadAlgorithm::Composed(composition) => composition.key_len(),
            _ => algorithm.key_len() + SALT_LEN,
        }
    }

    /// Creates a key from KEYMAT.
    ///
    /// # Errors
    /// Returns [`IpsecError::KeyLength`] unless `key_and_salt` has exactly
    /// [`keymat_len`](Self::keymat_len) bytes.
    pub fn new(algorithm: AeadAlgorithm, key_and_salt: &[u8]) -> Result<Self, IpsecError> {
        let (wanted, got) = (Self::keymat_len(algorithm), key_and_salt.len());
        if got != wanted {
            return Err(IpsecError::KeyLength { wanted, got });
        }
        Ok(Self { algorithm, bytes: KeyBytes::new(key_and_salt) })
    }

    /// Returns the ESP encryption algorithm that the key is for.
    #[must_use]
    pub const fn algorithm(&self) -> AeadAlgorithm {
        self.algorithm
    }

    /// Returns the key and salt in the form that [`new`](Self::new) takes, for replication.
    #[must_use]
    pub fn key_and_salt(&self) -> SecretBytes {
        SecretBytes::from(self.bytes.as_slice())
    }

    /// Returns the SA's expanded cipher key and its nonce salt.
    pub(crate) fn expand(&self) -> (AeadKey, [u8; SALT_LEN]) {
        let bytes = self.bytes.as_slice();
        let (key, salt) = match self.algorithm {
            AeadAlgorithm::Composed(_) => (bytes, &[0; SALT_LEN]),
            _ => bytes.split_last_chunk().unwrap_or((&[], &[0; SALT_LEN])),
        };
        (AeadKey::new(self.algorithm, key).unwrap_or_else(|_| AeadKey::placeholder()), *salt)
    }
}

impl fmt::Debug for SaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SaKey").field("algorithm", &self.algorithm()).finish_non_exhaustive()
    }
}

/// The number of SA pairs up to which expanded keys are stored in full. These keys take 24 MiB,
/// which roughly fits in a CPU's caches. With more pairs, keys are mostly loaded from main memory,
/// and a halved key is as fast as a full one.
///
/// For packets of more than 96 bytes, the other half of a halved key is recomputed, once for
/// consecutive packets of one SA. With 100,000 SAs that is within 5% of fetching the whole key.
/// With 1,000 SAs, which fit the cache, it costs up to 33% more at 256 bytes and 10% more at 1420
/// bytes.
pub const FULL_SIZE_KEY_PAIRS_MAX: usize = 16_384;

/// The parameters that the inbound and outbound SAs of a Child SA need to process packets. Sequence
/// numbers are not included, because they change and are granted by the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChildSaParameters {
    /// The SPI of packets from the peer. It also identifies the SA pair.
    pub inbound_spi: Spi,
    /// The SPI of packets to the peer.
    pub outbound_spi: Spi,
    /// The key for packets from the peer.
    pub inbound_key: SaKey,
    /// The key for packets to the peer.
    pub outbound_key: SaKey,
    /// Whether sequence numbers are extended to 64 bits (RFC 4303 section 2.2.1).
    pub esn: bool,
    /// The size of the replay window, in packets. When used, it is rounded up to a multiple of 64
    /// and clamped to 64..=131072.
    pub window_packets: u32,
    /// The local tunnel endpoint.
    pub local: IpAddr,
    /// The peer's tunnel endpoint, which has the same IP version as `local`.
    pub remote: IpAddr,
    /// The encapsulation: plain ESP or ESP in UDP.
    pub encapsulation: Encapsulation,
    /// The IPsec mode: tunnel or transport.
    pub mode: Mode,
    /// The Child SA's negotiated traffic selectors.
    pub selectors: Selectors,
    /// The name of the configured IKE connection that the Child SA belongs to.
    pub connection: String,
}
