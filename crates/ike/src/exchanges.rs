//! The IKEv2 exchanges (RFC 7296 section 1), as responder and as initiator, and the message window
//! that carries them.

pub(crate) mod auth;
pub(crate) mod child_negotiation;
pub(crate) mod create_child;
pub(crate) mod eap;
pub(crate) mod follow_up;
pub(crate) mod follow_up_child;
pub(crate) mod informational;
pub(crate) mod init;
pub(crate) mod initiate;
pub(crate) mod initiate_auth;
pub(crate) mod initiate_jobs;
pub(crate) mod initiate_keys;
pub(crate) mod intermediate;
pub(crate) mod message;
pub(crate) mod open_child;
pub(crate) mod rekey_child;
pub(crate) mod rekey_ike;
pub(crate) mod responder;
pub(crate) mod retransmit;
pub(crate) mod unknown_spi;
pub(crate) mod window;
