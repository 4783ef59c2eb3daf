//! The management API between the `holdfast` CLI and a cluster member.
//!
//! This crate contains the protobuf messages, their framing on a Unix socket, and a blocking
//! client. Protobuf (prost) lets an older CLI understand a newer member. The message types are
//! generated from `proto/api.proto`.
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
//! * The wording of a [`Problem`] or a [`Failure`] may change, but its code does not.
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
//! let drain = TargetSet { name: "web1".to_owned(), draining: true, accept: Vec::new() };
//! match client.call(RequestKind::TargetSet(drain))? {
//!     ResponseKind::Done(done) => println!("{}", done.text),
//!     ResponseKind::Failure(failure) => println!("{}: {}", failure.message, failure.next_action),
//!     other => println!("unexpected response: {other:?}"),
//! }
//! # Ok::<(), holdfast_api::ClientError>(())
//! ```
#![forbid(unsafe_code)]

mod client;
mod events;
mod failures;
mod findings;
mod frame;
#[rustfmt::skip]
mod generated;
mod names;
mod problems;
mod revisions;
mod route;
mod status;
#[cfg(test)]
mod tests;
mod text;
mod tokens;

pub use client::*;
pub use events::*;
pub use failures::FailureCode;
pub use findings::{FindingCode, SUBJECTS_MAX};
pub use frame::*;
pub use generated::request::Kind as RequestKind;
pub use generated::response::Kind as ResponseKind;
pub use generated::*;
pub use names::Named;
pub use problems::ProblemCode;
pub use route::{AccessLevel, Place, RequestRoute, Timeout};
pub use text::{escape, quoted, shell_operand, shell_option, shell_word};
pub use tokens::{SETTINGS_PAGE_MAX, TOKEN_LISTS};
