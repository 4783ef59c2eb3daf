//! EAP (RFC 3748) as an authenticator: passwords by EAP-MSCHAPv2, certificates by EAP-TLS, and every other method relayed
//! to a RADIUS server (RFC 3579), whose client is here too.
//!
//! It is not a socket, a clock or a source of randomness: messages, moments and random octets are arguments. It
//! knows nothing of what carries EAP, and ends in who the peer proved to be and the MSK that both sides have.
//!
//! ```text
//!  EAP response ─> Authenticator::handle ─┬─> Reply::Request ───────────> the peer
//!                                         ├─> Reply::Ask ─> radius::Client::ask ─> datagrams to a server
//!                                         │             └─> TLS, for certificates: see Pieces
//!                  Authenticator::answered <── radius::Client::poll_answer <────── datagrams from it
//!                                         └─> Reply::Success { identity, msk, … } or Reply::Failure
//! ```
//!
//! # Contract
//! * [`Authenticator::save`] after each [`Reply::Request`] gives all of the conversation: another process that
//!   [restores](Authenticator::restore) it goes on in the middle. TLS cannot be saved: it is for whoever has it to say
//!   [that it is gone](CertificateFault::Interrupted).
//! * A user that does not exist costs the same work and gets the same answers as a wrong password. With
//!   [`Routing::ServerFirst`], however, a peer can tell whether a name is checked here or at the RADIUS server.
//! * Whatever does not belong into the conversation ends it; the transport below is reliable, so nothing strays in.
//! * What a RADIUS server says counts only with a valid Message-Authenticator (CVE-2024-3596).
#![forbid(unsafe_code)]

mod authenticator;
mod guesses;
mod mschapv2;
mod name;
mod octets;
mod packet;
pub mod radius;
mod relay;
mod state;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod tls;

pub use authenticator::{
    Authenticator, CertificateFault, Failure, Offer, Progress, Proof, Question, Reply, Routing,
    Success, User,
};
pub use guesses::Guesses;
pub use mschapv2::PasswordHash;
pub use name::{UserNames, normal_name};
pub use state::SuccessFormat;
pub use tls::{Heard, Pieces};

/// Why something of this crate could not be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EapError {
    /// A length in it is wrong, or a value means nothing.
    #[error("the EAP or RADIUS message is malformed")]
    Malformed,
    /// A saved conversation that this version cannot read.
    #[error("the saved EAP login state is damaged or was written by another Holdfast version")]
    State,
    /// As many requests wait for the RADIUS servers as there may be.
    #[error("too many requests are waiting for the RADIUS servers")]
    Busy,
    /// There is no RADIUS server to ask.
    #[error("no RADIUS server is configured")]
    NoServer,
}
