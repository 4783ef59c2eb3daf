//! The configuration of connections, and the decisions that follow from it: which peer may connect,
//! and with which algorithms and traffic selectors.

pub(crate) mod access;
pub(crate) mod adaptation;
pub(crate) mod algorithm;
pub(crate) mod auto_start;
pub(crate) mod backup_tunnel;
pub(crate) mod busy_peer;
pub(crate) mod child_offers;
pub(crate) mod close_action;
pub(crate) mod config;
mod connection;
pub(crate) mod credentials;
pub(crate) mod eap_methods;
pub(crate) mod identity;
pub(crate) mod ike_suites;
pub(crate) mod mapped_prefixes;
pub(crate) mod peer_address;
pub(crate) mod per_worker;
pub(crate) mod rekey_refused;
pub(crate) mod routing;
pub(crate) mod subnet_pairs;
