//! The threads and sockets that authenticate peers outside of the controller thread.

pub mod crls;
pub mod eap_tls;
pub(crate) mod public_key;
pub(crate) mod radius;
pub(crate) mod radius_disconnect;
