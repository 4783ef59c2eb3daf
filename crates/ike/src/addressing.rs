//! The outer and inner addresses of peers: NAT, mobility, address pools and conflicts.

pub(crate) mod claims;
mod forced_udp;
pub(crate) mod local_end;
pub(crate) mod mobike;
pub(crate) mod nat;
pub(crate) mod nat_rebinding;
pub(crate) mod pool;
pub(crate) mod rss;
pub(crate) mod spi;
pub(crate) mod transport_mode;
