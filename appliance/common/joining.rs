//! The protocol with which a machine is invited to the cluster and joins it.
//!
//! ```text
//!   holdfast cluster invite         the owner            holdfast join
//!   (proves the CA's key)                                (proves its new key, and has the token)
//!     Invite ---------------------->
//!                                     <----------------- Describe   checks this machine
//!                                     <----------------- Claim      spends the token
//!     Poll, Deliver (with --dir) -->  -- certificate -->            writes files, starts the daemon
//!                                     <----------------- Admit      starts the membership change
//! ```
//!
//! Each request has its own TLS connection to the cluster port, and can be repeated. All progress
//! is in the replicated log, so a client continues with another member after a failover.

pub(crate) mod client;
pub mod machine;
pub mod token;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use token::{Secret, SecretDigest};
use zeroize::Zeroizing;

/// The maximum size of a request. The largest request holds one certificate.
pub const REQUEST_BYTES_MAX: usize = 8 * 1024;

/// The maximum size of a response. The largest response lists the networks of all peers.
const RESPONSE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The fix for a cluster that cannot use invitations.
pub(crate) const BY_HAND: &str = "add the machine by hand with `holdfast cluster certificate` and `holdfast \
    cluster add`, or `holdfast target certificate` for a target; see docs/operate.md";

/// The fix for a token that cannot be used.
pub(crate) const INVITE_AGAIN: &str = "get a new token with `holdfast cluster invite`";

/// The reason why an invitation or a join has failed, with its fix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinError {
    /// The description of the failure.
    pub message: String,
    /// The suggested fix.
    pub next_action: String,
}

impl JoinError {
    pub(crate) fn new(message: impl std::fmt::Display, next_action: impl Into<String>) -> Self {
        Self { message: message.to_string(), next_action: next_action.into() }
    }
}

/// A request to a member.
#[expect(missing_debug_implementations, reason = "the secret must not be logged")]
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Records an invitation.
    Invite(Invite),
    /// Asks whether a machine has claimed the invitation.
    Poll(SecretDigest),
    /// Passes on the certificate for the machine that has claimed the invitation.
    Deliver(SecretDigest, String),
    /// Asks for the configuration, without spending the token.
    Describe(Secret),
    /// Spends the token, and asks for the certificate.
    Claim(Secret),
    /// Asks to add the member whose daemon now listens on this address.
    Admit(Secret, SocketAddr),
    /// Asks to add the member as a witness, even if the token is for a full member.
    AdmitWitness(Secret, SocketAddr),
    /// Asks the restricted CA to vouch for this DER certificate. The client proves a member's key.
    Accept(Vec<u8>),
    /// Asks for the key of the gateway's CA with this pin. The client must be allowed to invite.
    GatewayCaKey([u8; 32]),
}

/// The request to record an invitation.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Invite {
    pub(crate) digest: SecretDigest,
    pub(crate) witness: bool,
    pub(crate) target: Option<String>,
    pub(crate) replaces: Option<u64>,
    pub(crate) lifetime_s: u32,
    pub(crate) is_signed_by_members: bool,
    /// The highest member ID for which the CA's directory has a certificate.
    pub(crate) last_certified: u64,
    /// The user who runs the command, for the audit log.
    pub(crate) author: String,
    /// Whether the owner only checks the invitation. An owner of 0.3.0 records it all the same.
    #[serde(default)]
    pub(crate) is_dry_run: bool,
}

/// A member's response. It has no `Debug`, because it may hold the CA's key.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Response {
    Refused(JoinError),
    /// The request must go to another of these members, or be repeated later. A member that only
    /// refers the client to the owner gives no reason.
    Retry {
        reason: Option<JoinError>,
        members: Vec<SocketAddr>,
    },
    /// The invitation is accepted, and these members can be asked about it.
    Invited(Vec<SocketAddr>),
    Unclaimed,
    Claimed {
        public_key: Vec<u8>,
        member: Option<u64>,
    },
    MemberOffer(MemberOffer),
    TargetOffer(TargetOffer),
    Granted(Grant),
    GatewayCaKey(String),
    Done,
}

/// The facts from which a new member builds its configuration file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MemberOffer {
    pub(crate) witness: bool,
    /// Whether the cluster can do without the full member, and takes [`Request::AdmitWitness`].
    pub(crate) may_be_witness: bool,
    /// The members that stay in the cluster, or the only member if it is replaced.
    pub(crate) members: Vec<OfferedMember>,
    /// The local sections of the owner's file, as TOML.
    pub(crate) template: String,
    /// The cluster-wide sections that a daemon needs at its start, as TOML. They hold no secret.
    pub(crate) shared: String,
}

/// A current member, as a new member lists it in its configuration file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct OfferedMember {
    pub(crate) id: u64,
    pub(crate) address: SocketAddr,
    pub(crate) second_address: Option<SocketAddr>,
    pub(crate) witness: bool,
}

/// The facts from which a target's agent builds its configuration file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TargetOffer {
    pub(crate) name: String,
    /// The target's own address, if packets are delivered to it in GUE.
    pub(crate) gue_address: Option<std::net::IpAddr>,
    /// The IDs of the members that listen for agents, with their addresses for agents.
    pub(crate) members: Vec<(u64, SocketAddr)>,
    pub(crate) inside: std::net::Ipv4Addr,
    pub(crate) inside_ipv6: Option<std::net::Ipv6Addr>,
    pub(crate) service: Vec<String>,
    pub(crate) protected: Vec<String>,
}

/// The credentials of the machine that has claimed an invitation, in PEM.
#[derive(Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) member: Option<u64>,
    pub(crate) certificate: String,
    pub(crate) ca: String,
    /// The CA's key, for a full member of a cluster that keeps the key on its members.
    pub(crate) ca_key: Option<String>,
    /// The key that renews the gateway's certificate. It accompanies `ca_key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) gateway_ca_key: Option<String>,
}

impl Grant {
    /// Erases the keys of both CAs.
    pub(crate) fn erase_keys(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.ca_key);
        zeroize::Zeroize::zeroize(&mut self.gateway_ca_key);
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.erase_keys();
    }
}

/// Writes a message as JSON after its length.
pub(crate) fn send(stream: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let json = Zeroizing::new(serde_json::to_vec(message)?);
    let length = u32::try_from(json.len()).map_err(io::Error::other)?;
    stream.write_all(&Zeroizing::new([&length.to_be_bytes(), json.as_slice()].concat()))?;
    stream.flush()
}

/// Reads a message that `send` wrote, unless it is longer than `bytes_max`.
pub fn receive<T: DeserializeOwned>(stream: &mut impl Read, bytes_max: usize) -> io::Result<T> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if length > bytes_max {
        return Err(io::Error::new(ErrorKind::InvalidData, "the message is too long"));
    }
    let mut json = Zeroizing::new(vec![0; length]);
    stream.read_exact(&mut json)?;
    // The parser's own error could quote a secret.
    serde_json::from_slice(&json)
        .map_err(|_| io::Error::new(ErrorKind::InvalidData, "the message is malformed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_request_that_is_too_long_truncated_or_malformed_is_an_error() {
        let mut bytes = Vec::new();
        send(&mut bytes, &Request::Claim([7; 16])).unwrap();
        let read =
            |mut bytes: &[u8], max| receive::<Request>(&mut bytes, max).map_err(|it| it.kind());
        assert!(matches!(read(&bytes, REQUEST_BYTES_MAX), Ok(Request::Claim([7, ..]))));
        assert!(matches!(read(&bytes, 8), Err(ErrorKind::InvalidData)));
        assert!(matches!(read(&bytes[..9], REQUEST_BYTES_MAX), Err(ErrorKind::UnexpectedEof)));
        assert!(matches!(read(b"\0\0\0\x02{}", REQUEST_BYTES_MAX), Err(ErrorKind::InvalidData)));
    }
}
