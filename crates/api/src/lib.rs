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
#![forbid(unsafe_code)]

mod access;
mod capture;
mod client;
mod dials;
mod events;
mod explain;
mod frame;
mod messages;
mod names;
mod readiness;
mod refusals;
mod sas;
mod services;
mod settings;
mod store;

pub use access::readers_socket;
pub use capture::{
    CaptureInterface, CaptureNextRequest, CapturePage, CaptureRequest, CapturedPacket,
};
pub use client::{Client, ClientError};
pub use dials::{Dial, Dials, DialsRequest, StartConnection};
pub use events::{Event, EventCursor, Events, EventsRequest, SetLogLevel};
pub use explain::{ExplainRequest, Explanation, Journey, Step};
pub use frame::{FRAME_BYTES_MAX, FrameError, FrameReader, encode_frame};
pub use messages::{
    CancelMemberChange, ChangeMembers, ClusterStatus, ClusterStatusRequest, Done, DropReason,
    DropReasons, DropReasonsRequest, Failure, FailureKind, Finalize, Flow, FlowList,
    FlowListRequest, Handover, Health, MemberInfo, NewMember, Ownership, Problem, Refusal, Request,
    RequestKind, Response, ResponseKind, Role, Status, StatusRequest, TakeCertificates, Target,
    TargetDrain, TargetList, TargetListRequest, TargetSet,
};
pub use names::Named;
pub use refusals::{Refusals, RefusalsRequest, RefusedPeer};
pub use sas::{ChangeSas, ChangedSas, ChildSa, IkeSa, SaChange, SaList, SaListRequest, Traffic};
pub use services::{Service, ServiceReport};
pub use settings::{
    ChangeSettings, ConfirmSettings, EndingSas, ReloadSettings, Revision, Setting, SettingChange,
    SettingChangeKind, Settings, SettingsPlan, SettingsRequest,
};
pub use store::{RecordKind, RecordReadiness, StoreList, StoreListRequest, StoreRecord};
