//! Code shared by the data plane benchmarks: packet generation, worker setup, the clock and result
//! reporting.

pub(crate) mod clock;
pub(crate) mod frames;
pub(crate) mod pcap;
pub(crate) mod report;
pub(crate) mod services;
pub(crate) mod setup;
