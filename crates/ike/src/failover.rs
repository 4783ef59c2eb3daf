//! The recovery of Message IDs and counters after the records of an IKE SA have moved to a new
//! owner (the active node after a failover).

pub(crate) mod counter_sync;
pub(crate) mod stale_records;
