//! Communication between a worker and the controller or other workers. A worker receives shared
//! tables, the ownership lease, and SAs and sequence number grants (over a ring). It returns
//! counters and events.

pub(crate) mod access;
pub(crate) mod address_set;
pub(crate) mod affinity;
pub(crate) mod aggregation;
pub(crate) mod command;
pub(crate) mod counters;
pub(crate) mod direct;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod handoff;
pub(crate) mod handover;
pub(crate) mod host;
pub(crate) mod ike_spis;
pub(crate) mod lease;
pub(crate) mod mapped_ports;
pub(crate) mod mark_cells;
pub(crate) mod member_addresses;
pub(crate) mod mutation;
pub(crate) mod punts;
mod range_map;
pub(crate) mod ring;
pub(crate) mod route_table;
pub(crate) mod routes;
pub(crate) mod service_map;
pub(crate) mod services;
pub(crate) mod shards;
pub(crate) mod siblings;
pub(crate) mod single_worker;
pub(crate) mod slot_map;
pub(crate) mod tables;
pub(crate) mod trials;
pub(crate) mod versions;
