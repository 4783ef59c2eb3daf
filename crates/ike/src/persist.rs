//! The records of IKE SAs in the replicated log, from which a new owner (the active node after a
//! failover) continues.

pub(crate) mod eap_login;
pub(crate) mod extensions;
pub(crate) mod initiation;
pub(crate) mod record;
