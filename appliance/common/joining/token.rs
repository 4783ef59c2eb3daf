//! The token that an operator carries from `holdfast cluster invite` to the new machine.
//!
//! ```text
//!   hf1- hex( pin (32) | secret (16) | { IP length (1) | IP | port (2) }... | checksum (4) )
//! ```

use super::JoinError;
use crate::common::pki::Pin;
use sha2::{Digest, Sha256};
use std::net::{IpAddr, SocketAddr};

const PREFIX: &str = "hf1-";

/// The length of the checksum, which detects a token that was copied incompletely.
const CHECKSUM_BYTES: usize = 4;

/// The random secret that entitles a machine to use an invitation.
pub(crate) type Secret = [u8; 16];

/// The digest by which the cluster knows an invitation's secret.
pub(crate) type SecretDigest = [u8; 32];

pub(crate) fn digest_of(secret: &Secret) -> SecretDigest {
    Sha256::digest(secret).into()
}

/// Returns the public name of an invitation, for the audit log and for file names.
pub(crate) fn name_of(digest: &SecretDigest) -> String {
    hex::encode(&digest[..4])
}

/// A token.
#[expect(missing_debug_implementations, reason = "the secret must not be logged")]
pub struct Token {
    pub(crate) pin: Pin,
    pub(crate) secret: Secret,
    /// The cluster addresses of the members to ask.
    pub(crate) members: Vec<SocketAddr>,
}

impl Token {
    /// Returns the token as text.
    pub fn encode(&self) -> String {
        let mut bytes = [&self.pin[..], &self.secret].concat();
        for member in &self.members {
            match member.ip() {
                IpAddr::V4(ip) => bytes.extend([4].into_iter().chain(ip.octets())),
                IpAddr::V6(ip) => bytes.extend([16].into_iter().chain(ip.octets())),
            }
            bytes.extend(member.port().to_be_bytes());
        }
        let checksum = Sha256::digest(&bytes);
        bytes.extend(checksum.iter().take(CHECKSUM_BYTES));
        format!("{PREFIX}{}", hex::encode(bytes))
    }

    /// Parses the text of a token.
    pub fn decode(text: &str) -> Result<Self, JoinError> {
        Self::parse(text.trim()).ok_or_else(|| {
            JoinError::new(
                "the token is incomplete or mistyped",
                "copy the whole line that `holdfast cluster invite` printed",
            )
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let bytes = hex::decode(text.strip_prefix(PREFIX)?).ok()?;
        let (content, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        if !Sha256::digest(content).starts_with(checksum) {
            return None;
        }
        let (pin, rest) = content.split_first_chunk()?;
        let (secret, mut rest) = rest.split_first_chunk()?;
        let mut members = Vec::new();
        while let Some((length, after)) = rest.split_first() {
            let (ip, after) = after.split_at_checked(usize::from(*length))?;
            let (port, after) = after.split_first_chunk()?;
            let v4 = <[u8; 4]>::try_from(ip).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(ip).map(IpAddr::from)).ok()?;
            members.push(SocketAddr::new(ip, u16::from_be_bytes(*port)));
            rest = after;
        }
        (!members.is_empty()).then_some(Self { pin: *pin, secret: *secret, members })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_every_truncation_or_typing_error_is_detected() {
        let members = vec!["10.0.0.1:7000".parse().unwrap(), "[fd00::2]:7010".parse().unwrap()];
        let text = Token { pin: [1; 32], secret: [2; 16], members: members.clone() }.encode();
        let token = Token::decode(&format!(" {text}\n")).unwrap();
        assert_eq!((token.pin, token.secret, token.members), ([1; 32], [2; 16], members));
        for at in 0..text.len() {
            assert!(Token::decode(&text[..at]).is_err(), "{at}");
            let other = if &text[at..=at] == "9" { '8' } else { '9' };
            let mistyped = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert!(Token::decode(&mistyped).is_err(), "{at}");
        }
    }
}
