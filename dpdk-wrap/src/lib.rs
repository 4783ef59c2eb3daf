//! Safe, owning wrappers around DPDK.
//!
//! This crate is internal to Holdfast and has no stable API.
//!
//! This crate is the only user of the raw bindings in `holdfast-dpdk-sys`, and these two crates
//! contain all `unsafe` code that calls DPDK. It treats frames as bytes: it is *not* a network
//! stack, implements no protocol and has no logger. It starts a thread only to reset a bond's link.
//!
//! ```text
//!   EalConfig ──> Eal (token: the environment is up) ──> Mempool ── alloc ──> Mbuf
//!                  │                                        │                  ▲ │
//!                  └──> Port<Stopped> ── start(queues) ─────┴─> Port<Started>  │ │
//!                            ▲  close                 stop │      │ statistics, link
//!                            └─────────────────────────────┘      │            │ │
//!                                                                 └> QueuePair ┘ ▼
//!                                               RxQueue: NIC ──> Mbuf    TxQueue: Mbuf ──> NIC
//! ```
//!
//! # Guarantees and requirements
//!
//! - DPDK's environment abstraction layer (EAL) starts once per process. The EAL and all memory
//!   pools last until the process ends, so an [`Mbuf`] needs no reference to its pool and may
//!   outlive every handle.
//! - An [`Mbuf`] is owned. Dropping it returns it to its pool; sending it gives it to the driver.
//! - A [`QueuePair`] has one user at a time (`&mut self`) and may move between threads. Its port
//!   stops when the port's handle and all its queue pairs have been dropped.
//! - Every packet has a single segment. A received chain of segments is copied into one buffer
//!   ([`PortStatistics::rx_joined`]), or dropped if no buffer can hold it
//!   ([`PortStatistics::rx_too_long`]). Choose the pool's data room to fit the largest frame.
//! - A thread allocates and frees buffers faster if it is registered ([`RegisteredThread`]).
//!
//! # Example
//!
//! Start DPDK without devices, and take a buffer from a pool:
//!
//! ```no_run
//! use holdfast_dpdk_wrap::{Eal, EalConfig, Mempool, MempoolOptions};
//! use holdfast_packet::PacketBuf;
//!
//! let eal = Eal::start(&EalConfig::new(Vec::new(), "example"))?;
//! let pool = Mempool::new(eal, "packets", &MempoolOptions::default())?;
//! let buffer = pool.alloc(60).expect("a new pool has free buffers");
//! assert_eq!(buffer.packet_len(), 60);
//! # Ok::<(), holdfast_dpdk_wrap::DpdkError>(())
//! ```

mod eal;
mod error;
mod mbuf;
mod mempool;
mod port;
mod queue;
mod sockets;

pub use eal::{Eal, EalConfig, HugepageTurn, Hugepages, RegisteredThread};
pub use error::{DpdkError, Errno};
pub use holdfast_dpdk_types::{Device, MempoolOptions, PortStatistics};
pub use mbuf::Mbuf;
pub use mempool::Mempool;
pub use port::{
    DriverInfo, EspRule, Link, MacFilters, Port, PortOptions, ResetScope, RssInfo, Started, Stopped,
};
pub use queue::{QueuePair, RxQueue, TxQueue};
pub use sockets::{SocketDrops, packet_sockets};
