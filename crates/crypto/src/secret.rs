//! A container for secret bytes.

use std::fmt;

use subtle::ConstantTimeEq;
use zeroize::{Zeroize, Zeroizing};

/// Bytes that are wiped when dropped, compared in constant time, and never printed.
#[derive(Clone, Default)]
pub struct SecretBytes(Zeroizing<Box<[u8]>>);

impl SecretBytes {
    /// Takes ownership of the bytes, which are wiped when the secret is dropped.
    #[must_use]
    pub fn new(mut bytes: Vec<u8>) -> Self {
        if bytes.len() < bytes.capacity() {
            // Shrinking the vector could reallocate it and leave an unwiped copy.
            let exact = Self::from(bytes.as_slice());
            bytes.zeroize();
            return exact;
        }
        Self(Zeroizing::new(bytes.into_boxed_slice()))
    }

    /// Joins the parts in order into one secret.
    #[must_use]
    pub fn concat(parts: &[&[u8]]) -> Self {
        // Allocate the full size at once: a growing vector would leave unwiped copies in freed
        // memory.
        let mut bytes = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
        for part in parts {
            bytes.extend_from_slice(part);
        }
        Self::new(bytes)
    }

    /// Returns the secret bytes. The caller must wipe any copies that it makes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the length of the secret in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the secret is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<Vec<u8>> for SecretBytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self::new(bytes)
    }
}

impl From<&[u8]> for SecretBytes {
    fn from(bytes: &[u8]) -> Self {
        Self(Zeroizing::new(bytes.into()))
    }
}

impl AsRef<[u8]> for SecretBytes {
    fn as_ref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl PartialEq for SecretBytes {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes().ct_eq(other.as_bytes()).into()
    }
}

impl Eq for SecretBytes {}

impl fmt::Debug for SecretBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretBytes({} octets)", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::SecretBytes;

    #[test]
    fn debug_output_of_a_secret_shows_only_its_length() {
        let secret = SecretBytes::new(vec![0xAB; 3]);
        assert_eq!(format!("{secret:?}"), "SecretBytes(3 octets)");
    }

    #[test]
    fn secret_equality_compares_every_byte_and_the_length() {
        let secret = SecretBytes::concat(&[b"ab", b"", b"c"]);
        assert_eq!(secret, SecretBytes::from(&b"abc"[..]));
        assert_ne!(secret, SecretBytes::from(&b"abd"[..]));
        assert_ne!(secret, SecretBytes::from(&b"ab"[..]));
        assert!(SecretBytes::default().is_empty());
    }
}
