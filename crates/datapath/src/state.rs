//! The state that a worker keeps between packets, and its lookup structures.

pub(crate) mod active;
pub(crate) mod admissions;
pub(crate) mod allowed;
pub(crate) mod destinations;
pub(crate) mod fair_share;
pub(crate) mod flows;
pub(crate) mod handshakes;
pub(crate) mod holding;
pub(crate) mod key;
pub(crate) mod load;
pub(crate) mod mark;
pub(crate) mod parked;
pub(crate) mod placement;
pub(crate) mod policies;
pub(crate) mod rate;
pub(crate) mod runs;
pub(crate) mod sad;
pub(crate) mod shift;
pub(crate) mod spi_table;
pub(crate) mod switchover_queue;
pub(crate) mod wait_queue;
