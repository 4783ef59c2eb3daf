//! The management API between the `holdfast` CLI and a cluster member.
//!
//! This crate contains the protobuf messages, their framing on a Unix socket, and a blocking
//! client. Protobuf (prost) lets an older CLI understand a newer member.
//!
//! The crate does not depend on a member's internals: every type consists of numbers, names and
//! text. Secret keys appear only in the cluster-wide configuration, and are sent only when a
//! request explicitly asks for them.
//!
//! ```text
//!   holdfast (CLI)                                   holdfastd (controller)
//!      Client::call(Request) --- frame ---> Unix socket ---> Request::decode
//!      Response::decode      <-- frame ---                <--- Response
//!
//!   frame = length (u32, big endian, of what follows) | message
//! ```
//!
//! # Contract
//! * Each request gets one response, in order, on the same connection.
//! * A frame is at most [`FRAME_BYTES_MAX`] bytes long. A longer frame closes the connection.
//! * Fields are only ever added, and tags are never reused.
//! * `serde_json` renders every message with stable `snake_case` names. Numbers with more than 53
//!   significant bits (SPIs) are rendered as hexadecimal strings.
//!
//! # Example
//!
//! This program drains the target `web1`, as `holdfast target drain web1` does.
//!
//! ```no_run
//! use holdfast_api::{Client, RequestKind, ResponseKind, TargetSet};
//! use std::path::Path;
//! use std::time::Duration;
//!
//! let socket = Path::new("/run/holdfast/holdfast.sock");
//! let mut client = Client::connect(socket, Duration::from_secs(30))?;
//! let drain = TargetSet { name: "web1".to_owned(), draining: true };
//! match client.call(RequestKind::TargetSet(drain))? {
//!     ResponseKind::Done(done) => println!("{}", done.text),
//!     ResponseKind::Failure(failure) => println!("{}: {}", failure.message, failure.next_action),
//!     other => println!("unexpected response: {other:?}"),
//! }
//! # Ok::<(), holdfast_api::ClientError>(())
//! ```
#![forbid(unsafe_code)]

mod balancing;
mod capture;
mod client;
mod cluster;
mod crls;
mod dials;
mod events;
mod explain;
mod flows;
mod frame;
mod messages;
mod names;
mod refusals;
mod revocation;
mod routing;
mod sas;
mod services;
mod settings;
mod status;
mod store;
mod targets;

pub use balancing::*;
pub use capture::*;
pub use client::*;
pub use cluster::*;
pub use crls::*;
pub use dials::*;
pub use events::*;
pub use explain::*;
pub use flows::*;
pub use frame::*;
pub use messages::*;
pub use names::Named;
pub use refusals::*;
pub use revocation::*;
pub use routing::*;
pub use sas::*;
pub use services::*;
pub use settings::*;
pub use status::*;
pub use store::*;
pub use targets::*;
