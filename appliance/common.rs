//! The code that more than one program uses. It imports none of the programs.

pub(crate) mod ab_update;
pub mod agent_protocol;
pub(crate) mod child_output;
pub mod clock;
pub mod crash_proof;
pub(crate) mod deadline;
pub(crate) mod durable;
pub mod event_log;
pub(crate) mod fair_queue;
pub mod life_locks;
pub mod log;
pub mod os;
pub mod pki;
pub(crate) mod plural;
pub mod port_losses;
pub mod programs;
#[cfg(test)]
pub(crate) mod reference_pages;
pub(crate) mod signals;
pub mod socket_access;
pub mod stats;
pub mod store;
pub(crate) mod topology;
pub mod transport;
pub(crate) mod vm_rollback;
