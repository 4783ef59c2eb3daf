//! MS-CHAP-V2 response parsing and computations (RFC 2759), and key derivation (RFC 3079).

use des::Des;
use des::cipher::{Array, BlockCipherEncrypt, KeyInit};
use holdfast_crypto::SecretBytes;
use md4::Md4;
use sha1::{Digest, Sha1};

use crate::EapError;
use crate::authenticator::NAME_MAX;
use crate::codec::Reader;
use crate::name::split_domain;

/// The opcodes of EAP-MSCHAPv2.
pub(crate) const CHALLENGE: u8 = 1;
pub(crate) const RESPONSE: u8 = 2;
pub(crate) const SUCCESS: u8 = 3;
pub(crate) const FAILURE: u8 = 4;
/// The length of the Value field of an MSCHAPv2 Response: the peer's challenge, eight zeros, the
/// NT-Response and the flags.
const VALUE_LEN: u8 = 49;

/// A parsed MSCHAPv2 Response, which is the peer's answer to a challenge.
#[derive(Clone, Copy)]
pub(crate) struct Response<'a> {
    /// The MS-CHAPv2-ID, which matches an MSCHAPv2 Response to its Challenge.
    pub(crate) id: u8,
    pub(crate) challenge: &'a [u8],
    pub(crate) nt_response: &'a [u8],
    /// The user name without its domain, which is not hashed (RFC 2759 section 8.2).
    pub(crate) name: &'a [u8],
    /// The user name with the domain that the peer gave, which a RADIUS server may go by.
    pub(crate) full_name: &'a [u8],
}

impl<'a> Response<'a> {
    pub(crate) fn parse(data: &'a [u8]) -> Result<Self, EapError> {
        let mut reader = Reader::new(data);
        let (opcode, id, len) = (reader.u8()?, reader.u8()?, reader.u16()?);
        if opcode != RESPONSE || usize::from(len) != data.len() || reader.u8()? != VALUE_LEN {
            return Err(EapError::Malformed);
        }
        let challenge = reader.take(16)?;
        reader.take(8)?;
        let nt_response = reader.take(NT_RESPONSE_LEN)?;
        reader.u8()?;
        let name = reader.rest();
        if name.len() > NAME_MAX {
            return Err(EapError::Malformed);
        }
        let domain = name.iter().position(|byte| *byte == b'\\').map_or(0, |at| at + 1);
        Ok(Self {
            id,
            challenge,
            nt_response,
            name: name.get(domain..).unwrap_or_default(),
            full_name: name,
        })
    }

    /// Returns the name of the local user whom the peer means, and the bytes that it has hashed.
    ///
    /// Windows sends the name in its ANSI code page, and Android replaces characters outside ASCII
    /// with `?`. The `identity` that the peer gave before then has the real name. Using it is safe,
    /// because the response must still prove that user's password.
    pub(crate) fn user<'b>(self, identity: &'b str) -> (Option<&'b str>, &'a [u8])
    where
        'a: 'b,
    {
        let (domain, meant) = split_domain(identity);
        let is_intact = str::from_utf8(self.full_name).is_ok_and(|it| !it.contains('?'));
        if is_intact || meant.is_ascii() {
            return (str::from_utf8(self.name).ok(), self.name);
        }
        // In East Asian code pages, the second byte of a character can look like a backslash.
        let before = self.full_name.split(|byte| *byte == b'\\').next().unwrap_or_default();
        let has_domain = domain.is_some() || before.is_ascii();
        (Some(meant), if has_domain { self.name } else { self.full_name })
    }
}

/// The NT password hash: MD4 of the password in UTF-16. The hash is enough to log in, so it is
/// protected like the password itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PasswordHash(SecretBytes);

/// The length of an NT-Response in bytes.
const NT_RESPONSE_LEN: usize = 24;

impl PasswordHash {
    /// The maximum length of a password in characters (RFC 2759 section 4).
    pub const PASSWORD_CHARS_MAX: usize = 256;

    /// Computes the NT hash that MSCHAPv2 uses from a plaintext password.
    #[must_use]
    pub fn of(password: &str) -> Self {
        // Allocate the full size up front, so that no reallocation leaves a copy of the password in
        // memory.
        let mut text = Vec::with_capacity(password.len().saturating_mul(2));
        text.extend(password.encode_utf16().flat_map(u16::to_le_bytes));
        Self::digest(&SecretBytes::new(text))
    }

    /// Reads a stored NT hash. Returns `None` unless `text` consists of 32 hexadecimal digits.
    #[must_use]
    pub fn from_hex(text: &str) -> Option<Self> {
        let hash = <[u8; 16] as hex::FromHex>::from_hex(text).ok()?;
        Some(Self(SecretBytes::new(hash.to_vec())))
    }

    /// Returns the NT password hash, which is as secret as the password.
    #[must_use]
    pub const fn secret(&self) -> &SecretBytes {
        &self.0
    }

    /// Returns the dummy password hash that is used for an unknown user in MSCHAPv2.
    pub(crate) fn dummy() -> Self {
        Self(SecretBytes::new(vec![0; 16]))
    }

    fn digest(secret: &SecretBytes) -> Self {
        Self(SecretBytes::new(Md4::digest(secret.as_bytes()).to_vec()))
    }

    /// Returns the NT-Response of a peer with this password: the challenge, DES-encrypted with each
    /// of three parts of the hash.
    pub(crate) fn nt_response(&self, challenge: [u8; 8]) -> SecretBytes {
        let mut response = Vec::with_capacity(NT_RESPONSE_LEN);
        for part in self.0.as_bytes().chunks(7) {
            let mut block = Array::from(challenge);
            Des::new(&Array::from(des_key(part))).encrypt_block(&mut block);
            response.extend_from_slice(&block);
        }
        SecretBytes::new(response)
    }

    /// Returns the authenticator response, which proves that the gateway knows the password too
    /// (RFC 2759 section 8.7).
    pub(crate) fn authenticator_response(&self, nt_response: &[u8], challenge: [u8; 8]) -> String {
        let digest = Sha1::new()
            .chain_update(Self::digest(&self.0).0.as_bytes())
            .chain_update(nt_response)
            .chain_update(b"Magic server to client signing constant")
            .finalize();
        let digest = Sha1::new()
            .chain_update(digest)
            .chain_update(challenge)
            .chain_update(b"Pad to make it do more than one iteration")
            .finalize();
        format!("S={}", hex::encode_upper(digest))
    }

    /// Derives the MSK: the server's receive key, its send key, and zero padding (RFC 3079 section
    /// 3.4).
    pub(crate) fn msk(&self, nt_response: &[u8]) -> SecretBytes {
        let master = Sha1::new()
            .chain_update(Self::digest(&self.0).0.as_bytes())
            .chain_update(nt_response)
            .chain_update(b"This is the MPPE Master Key")
            .finalize();
        let key = |magic: &[u8]| {
            let digest = Sha1::new()
                .chain_update(master.get(..KEY_LEN).unwrap_or_default())
                .chain_update([0; 40])
                .chain_update(magic)
                .chain_update([0xF2; 40])
                .finalize();
            SecretBytes::from(digest.get(..KEY_LEN).unwrap_or_default())
        };
        let receive = key(b"On the client side, this is the send key; \
                            on the server side, it is the receive key.");
        let send = key(b"On the client side, this is the receive key; \
                         on the server side, it is the send key.");
        SecretBytes::concat(&[receive.as_bytes(), send.as_bytes(), &[0; 2 * KEY_LEN]])
    }
}

/// The length of each MPPE key in bytes.
const KEY_LEN: usize = 16;

/// Expands up to 56 bits into an eight-byte DES key. The lowest bit of each byte is a parity bit,
/// which DES ignores.
fn des_key(part: &[u8]) -> [u8; 8] {
    let bits =
        (0..7).fold(0_u64, |bits, at| bits << 8 | u64::from(part.get(at).copied().unwrap_or(0)));
    std::array::from_fn(|at| (bits >> (49 - 7 * at) << 1 & 0xFE) as u8)
}

/// Returns the eight-byte hash of both challenges and the user name (RFC 2759 section 8.2).
pub(crate) fn challenge_hash(peer: &[u8], ours: &[u8], name: &[u8]) -> [u8; 8] {
    let digest = Sha1::new().chain_update(peer).chain_update(ours).chain_update(name).finalize();
    digest.first_chunk().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks MS-CHAPv2 against the test vectors of RFC 2759 section 9.2 and RFC 3079 section
    /// 3.5.3.
    #[test]
    fn mschapv2_matches_the_rfc_test_vectors() {
        let bytes = |text: &str| hex::decode(text).unwrap();
        let password = PasswordHash::of("clientPass");
        assert_eq!(password.0.as_bytes(), bytes("44EBBA8D5312B8D611474411F56989AE"));
        let twice = PasswordHash::digest(&password.0);
        assert_eq!(twice.0.as_bytes(), bytes("41C00C584BD2D91C4017A2A12FA59F3F"));
        let ours = bytes("5B5D7C7D7B3F2F3E3C2C602132262628");
        let peer = bytes("21402324255E262A28295F2B3A337C7E");
        let challenge = challenge_hash(&peer, &ours, b"User");
        assert_eq!(challenge[..], bytes("D02E4386BCE91226"));
        let response = password.nt_response(challenge);
        let wanted = bytes("82309ECD8D708B5EA08FAA3981CD83544233114A3D85D6DF");
        assert_eq!(response.as_bytes(), wanted);
        assert_eq!(
            password.authenticator_response(&wanted, challenge),
            "S=407A5589115FD0D6209F510FE9C04566932CDA56"
        );
        let msk = bytes(
            "D5F0E9521E3EA9589645E86051C822268B7CDC149B993A1BA118CB153F56DCCB\
             0000000000000000000000000000000000000000000000000000000000000000",
        );
        assert_eq!(password.msk(&wanted).as_bytes(), msk);
    }

    #[test]
    fn mschapv2_password_is_hashed_as_utf_16() {
        // A character outside the Basic Multilingual Plane takes four bytes.
        let text = [0xE4, 0x00, 0x3D, 0xD8, 0x00, 0xDE];
        let wanted = PasswordHash::digest(&SecretBytes::from(&text[..]));
        assert_eq!(PasswordHash::of("ä😀"), wanted);
    }
}
