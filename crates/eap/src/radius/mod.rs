//! RADIUS as a client: RFC 2865 with the EAP of RFC 3579, and the accounting of RFC 2866.

mod accounting;
mod client;
mod packet;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use holdfast_crypto::SecretBytes;

use crate::CertificateFault;

pub use accounting::{Accounting, Cause, Status, Traffic};
pub use client::{
    Client, Counters, Datagram, Origin, SOCKETS, Server, TIMEOUT_S_DEFAULT, TIMEOUT_S_MAX,
};

/// An EAP response for a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// The name the peer gave.
    pub user_name: String,
    /// Its EAP response, as it is.
    pub eap: Vec<u8>,
    /// Where the conversation goes on; `None` at its beginning, when any server will do.
    pub conversation: Option<Conversation>,
    /// Whether it is no server's, but for our own TLS.
    pub is_for_tls: bool,
}

/// A conversation that a server remembers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conversation {
    /// Its place in the configuration.
    pub server: u8,
    /// Its own note (State), which it wants back unchanged.
    pub state: Vec<u8>,
}

/// What came of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The server asks the peer something.
    Challenge {
        /// An EAP request for the peer.
        eap: Vec<u8>,
        /// What the response belongs to.
        conversation: Conversation,
    },
    /// It lets the peer in.
    Accept {
        /// The MSK, if it gave one.
        msk: Option<SecretBytes>,
        /// The name it knows the peer by.
        user_name: Option<String>,
        /// What else it says.
        terms: Terms,
    },
    /// It does not.
    Reject,
    /// Our own TLS does not.
    Refuse(CertificateFault),
    /// It will not once the peer has heard this, which says why. A peer may leave then without a word.
    Alert {
        /// An EAP request for the peer.
        eap: Vec<u8>,
        /// What is wrong.
        fault: CertificateFault,
    },
    /// It has written down what it was told of a session.
    Noted,
    /// No server answered in time.
    Silent,
    /// The only answers failed verification: the server has another secret, or sends no Message-Authenticator.
    Invalid,
    /// The caller has stopped waiting for one of the other answers.
    Lost,
}

/// What a server grants a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// The inner address that it shall have; else one of ours.
    pub address: Option<Ipv4Addr>,
    /// The same for IPv6.
    pub address_v6: Option<Ipv6Addr>,
    /// For every accounting message, unread (RFC 2865 section 5.25).
    pub class: Vec<Vec<u8>>,
    /// Seconds until it must prove itself again.
    pub session_timeout_s: Option<u32>,
    /// Seconds without any traffic after which it is cut off.
    pub idle_timeout_s: Option<u32>,
    /// Seconds between the interim messages of its accounting, if it is to have any.
    pub interim_s: Option<u32>,
    /// DNS servers for it, in place of ours.
    pub dns: Vec<IpAddr>,
    /// Whether the name is only the peer's claim: the server accepted the peer, but nothing ties its proof to the name.
    pub is_name_unproven: bool,
    /// Whether the accepting server has [`Server::trust_user_name`]. The authenticator consumes this flag.
    pub trusts_user_name: bool,
    /// The encoded certificate path of an EAP-TLS peer that the gateway verified itself; empty otherwise.
    pub certificate_path: Vec<u8>,
}
