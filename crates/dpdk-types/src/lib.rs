//! Descriptions of DPDK devices, memory pools and ports that need no DPDK library.
//!
//! The configuration parser and the CLI use these types, and must run on machines without DPDK.
//! `holdfast-dpdk-wrap` passes the same types to DPDK. This crate is internal to Holdfast and has
//! no stable API.
//!
//! ```
//! use holdfast_dpdk_types::Device;
//!
//! let device: Device = "01:00.0".parse()?;
//! assert_eq!(device.port_name(), "0000:01:00.0");
//! assert!(!device.is_virtual());
//! # Ok::<(), holdfast_dpdk_types::BadDevice>(())
//! ```
#![forbid(unsafe_code)]

mod device;
mod hugepages;
mod mempool;
mod statistics;

pub use device::{BadDevice, Device};
pub use hugepages::free_hugepages_mb;
pub use mempool::MempoolOptions;
pub use statistics::PortStatistics;

/// The default packet memory in MiB, which is ample for the pools and rings of two ports.
pub const MEMORY_MB_DEFAULT: u32 = 64;
