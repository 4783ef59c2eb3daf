//! ESP with AES-256-GCM and 32-bit sequence numbers (RFC 4106), on OpenSSL instead of the gateway's code.

use holdfast_ipsec::SaKey;
use openssl::symm::{Cipher, decrypt_aead, encrypt_aead};

/// The length of the SPI and the sequence number.
const HEADER_LEN: usize = 8;
const IV_LEN: usize = 8;
const TAG_LEN: usize = 16;
const KEY_LEN: usize = 32;
const NEXT_HEADER_IPV4: u8 = 4;

/// The key and salt of one direction of a Child SA.
pub(crate) struct Key(Vec<u8>);

impl Key {
    pub(crate) fn of(key: &SaKey) -> Self {
        Self(key.key_and_salt().as_bytes().to_vec())
    }

    /// Returns whether `packet` was encrypted under this key.
    pub(crate) fn authenticates(&self, packet: &[u8]) -> bool {
        let (key, salt) = self.0.split_at(KEY_LEN);
        let (nonce, body) = ([salt, iv(packet)].concat(), &packet[HEADER_LEN + IV_LEN..]);
        let (ciphertext, tag) = body.split_at(body.len() - TAG_LEN);
        let header = &packet[..HEADER_LEN];
        decrypt_aead(Cipher::aes_256_gcm(), key, Some(&nonce), header, ciphertext, tag).is_ok()
    }

    /// Returns an ESP packet that carries the IPv4 packet `inner`.
    pub(crate) fn seal(&self, spi: &[u8], sequence: u32, inner: &[u8]) -> Vec<u8> {
        let padding = (inner.len() + 2).next_multiple_of(4) - (inner.len() + 2);
        let mut plaintext = inner.to_vec();
        plaintext.extend((1..=padding as u8).chain([padding as u8, NEXT_HEADER_IPV4]));

        let (key, salt) = self.0.split_at(KEY_LEN);
        let header = [spi, &sequence.to_be_bytes()].concat();
        let iv = u64::from(sequence).to_be_bytes();
        let (nonce, mut tag) = ([salt, &iv].concat(), [0; TAG_LEN]);
        let ciphertext =
            encrypt_aead(Cipher::aes_256_gcm(), key, Some(&nonce), &header, &plaintext, &mut tag);
        [&header[..], &iv, &ciphertext.expect("a valid key"), &tag].concat()
    }
}

pub(crate) fn iv(packet: &[u8]) -> &[u8] {
    &packet[HEADER_LEN..][..IV_LEN]
}

/// Returns the highest sequence number of `packets`, which must not be empty.
pub(crate) fn highest_sequence(packets: &[&[u8]]) -> u32 {
    packets.iter().map(|it| sequence(it)).max().expect("a packet")
}

pub(crate) fn sequence(packet: &[u8]) -> u32 {
    u32::from_be_bytes(packet[4..HEADER_LEN].try_into().expect("four bytes"))
}
