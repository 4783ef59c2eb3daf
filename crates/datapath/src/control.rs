//! What passes between a worker and the controller or other workers: tables and the lease to it, SAs and grants by ring,
//! counts and events back.

pub(crate) mod aggregation;
pub(crate) mod alone;
pub(crate) mod command;
pub(crate) mod counters;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod handoff;
pub(crate) mod handover;
pub(crate) mod ike_spis;
pub(crate) mod lease;
pub(crate) mod mapped_ports;
pub(crate) mod member_addresses;
pub(crate) mod mutation;
pub(crate) mod punts;
pub(crate) mod ring;
pub(crate) mod routes;
pub(crate) mod siblings;
pub(crate) mod spread;
pub(crate) mod tables;
