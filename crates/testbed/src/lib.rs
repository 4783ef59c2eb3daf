//! The testbed: a small network of namespaces with a real IPsec client, real web servers and
//! Holdfast's daemons, observed by independent instruments.
//!
//! This crate is for development only: it runs the demo and the tests of the root package. It is
//! not part of the product, and it is not a simulation. Real programs send all of its traffic.
//! The crate is internal to Holdfast and has no stable API.
//!
//! ```text
//!  client namespace                 members' namespaces                 targets' namespaces
//!  strongSwan (ESP in user space)   holdfastd (DPDK on the ports)       nginx, UDP echo
//!  prober, download, connections            |                                |
//!        |                                  |                                |
//!   =====+================ outside =========+============ inside ============+=====
//!        |                                  |                                |
//!     capture                            captures                         captures
//!        '----------------> one file per sender --> wire (pure) <------------'
//!                                                    |
//!   probe log, download log ----------------------> report --> guarantees, JSON, chart
//! ```
//!
//! Design rules:
//! * The testbed needs root, `ip`, `ethtool`, `tcpdump`, strongSwan and nginx. It changes nothing
//!   outside its own namespaces and temporary directories.
//! * Every guard removes its resources on drop, in dependency order. If a testbed is killed,
//!   `holdfast-demo cleanup` finds its leftovers by name and removes them.
//! * Results come from packet captures or from the client, never from the daemon's own reports.
//! * Each frame is captured at the far end of its sender's link, so it is counted once and its
//!   sender is identified by the port.
//! * Holdfast's own crates are not used, except in [`swarm`], which only needs to provide many
//!   peers.
//! * Results are computed by pure code with its own tests: [`wire`], [`probe`], [`report`],
//!   [`failover::phases`], [`failover::stats`], [`chaos::fault`], [`chaos::split_brain`],
//!   [`chaos::deliveries`], [`chaos::resets`].
//!
//! # Example
//!
//! Kill the active node of a three-member cluster during a download through the tunnel:
//!
//! ```no_run
//! use holdfast_testbed::member::{Cluster, ClusterOptions, Profile, Programs};
//! use holdfast_testbed::peer::Connection;
//! use holdfast_testbed::testbed::{Testbed, TestbedOptions};
//! use holdfast_testbed::topology::Size;
//! use std::time::Duration;
//!
//! let testbed = Testbed::build(&TestbedOptions {
//!     size: Size { members: 3, targets: 2 },
//!     large_file_bytes: 8 << 20,
//!     limit_bytes_per_s: 1 << 20,
//! })?;
//! let options = ClusterOptions {
//!     programs: Programs::find()?,
//!     profile: Profile::Relaxed,
//!     connection_settings: String::new(),
//! };
//! let mut cluster = Cluster::prepare(&testbed, options)?;
//! cluster.start_all(&testbed)?;
//! let timeout = Duration::from_secs(30);
//! cluster.wait_for_owner(timeout)?;
//!
//! let client = testbed.start_client(&Connection::default())?;
//! client.initiate()?;
//! let owner = cluster.wait_until_ready(timeout)?;
//! let download = testbed.start_download()?;
//! cluster.kill(owner)?;
//! assert_eq!(download.finish()?.sha256, testbed.content.sha256);
//! # Ok::<(), holdfast_testbed::error::TestbedError>(())
//! ```
#![forbid(unsafe_code)]

pub mod capture;
pub mod chaos;
pub mod cleanup;
pub mod clients;
pub mod demo;
pub mod demo_chart;
pub mod disk_writes;
pub mod error;
pub mod failover;
pub mod fetch;
pub mod frame;
pub mod guest;
pub mod handshakes;
pub mod hostile;
pub mod impair;
pub mod links;
pub mod load;
pub mod machine;
pub mod member;
pub mod mock_nic;
pub mod monitored;
pub mod namespace;
pub mod packet_filter;
pub mod peer;
pub mod peers;
pub mod probe;
pub mod process;
pub mod reference_pages;
pub mod report;
pub mod routing;
pub mod shards;
pub mod svg;
pub mod swarm;
pub mod target_agent;
pub mod testbed;
pub mod time;
pub mod tool;
pub mod topology;
pub mod wait;
pub mod web;
pub mod wire;
