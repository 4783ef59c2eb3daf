//! An EAP authenticator (RFC 3748) and a RADIUS client. The authenticator checks passwords with
//! EAP-MSCHAPv2 and certificates with EAP-TLS, and relays every other method to a RADIUS server
//! (RFC 3579).
//!
//! This crate is internal to Holdfast and has no stable API.
//!
//! The crate does no I/O: messages, the current time and random bytes are passed in as arguments.
//! It does not know which protocol carries EAP. A successful conversation yields the peer's
//! authenticated identity and the master session key (MSK) that both sides share.
//!
//! ```text
//!  EAP response ─> Authenticator::handle ─┬─> Reply::Request ───────────> the peer
//!                                         ├─> Reply::Ask ─> radius::Client::ask ─> RADIUS request
//!                                         │             └─> local EAP-TLS: see TlsFragments
//!             Authenticator::handle_answer <── radius::Client::poll_answer <────── RADIUS response
//!                                         └─> Reply::Success { identity, … } or Reply::Failure
//! ```
//!
//! # Contract
//! * After each [`Reply::Request`], [`Authenticator::save`] returns the complete state of the
//!   conversation, so another process can [restore](Authenticator::restore) and continue it. TLS
//!   state cannot be saved: the caller that runs TLS must report [that the handshake was
//!   lost](CertificateFault::Interrupted).
//! * An unknown user causes the same work and gets the same responses as a wrong password. With
//!   [`Routing::ServerFirst`], however, a peer can tell whether a name is checked locally or by the
//!   RADIUS server.
//! * Any unexpected message ends the conversation. The underlying transport is reliable, so there
//!   are no stray messages.
//! * An Access-Accept or Access-Challenge is accepted only with a valid Message-Authenticator
//!   (CVE-2024-3596). An Access-Reject admits nobody, and may lack that attribute.
//!
//! # Example
//!
//! Start a password login, and answer the Identity request as the peer would:
//!
//! ```
//! use holdfast_eap::{Authenticator, Offer, Reply};
//!
//! let (mut authenticator, request) = Authenticator::begin(Offer::Passwords, "", 1);
//! // Code (Response), identifier, length, type (Identity) and the name.
//! let response = [&[2, request[1], 0, 10, 1][..], b"alice"].concat();
//!
//! let random = [0x5a; 16]; // Real callers pass new random bytes each time.
//! let reply = authenticator.handle(&response, |_name| None, random);
//! // The next request is an EAP-MSCHAPv2 (type 26) challenge, even for an unknown user.
//! assert!(matches!(reply, Reply::Request { packet, .. } if packet[4] == 26));
//! ```
#![forbid(unsafe_code)]

mod account;
mod authenticator;
mod codec;
mod mschapv2;
mod name;
mod packet;
pub mod radius;
mod rate_limit;
mod relay;
mod state;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod tls;

pub use account::Account;
pub use authenticator::{
    Authenticator, CertificateFault, Failure, Offer, Progress, Proof, Question, Reply, Routing,
    Success, User,
};
pub use mschapv2::PasswordHash;
pub use name::{UserName, UserNames, normal_name};
pub use rate_limit::LoginRateLimiter;
pub use tls::{Received, TlsFragments};

/// An error from the EAP authenticator or the RADIUS client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EapError {
    /// An EAP or RADIUS message has a wrong length field or an invalid value.
    #[error("the EAP or RADIUS message is malformed")]
    Malformed,
    /// The saved state of an EAP conversation cannot be read by this release.
    #[error("the saved EAP login state is damaged or was written by another Holdfast version")]
    State,
    /// The limit of pending RADIUS requests has been reached.
    #[error("too many requests are waiting for the RADIUS servers")]
    Busy,
    /// No suitable RADIUS server is configured.
    #[error("no RADIUS server is configured")]
    NoServer,
}
