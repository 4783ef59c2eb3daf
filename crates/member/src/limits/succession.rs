//! The limits for switchovers and the status messages between members.

/// The timeout for the election in a handover.
pub const HANDOVER_TIMEOUT_MS: u64 = 2_000;

/// The time for which an owner that is being removed tries a switchover. Afterwards it only gives up
/// the leadership, and its successor recovers as after a crash.
pub const LEAVING_SWITCHOVER_MS: u64 = 5_000;

/// The time allowed for IKE exchanges in progress to commit before a handover is abandoned. It can
/// be generous because traffic is still flowing.
pub const HANDOVER_DRAIN_MS: u64 = 500;

/// The timeout for the successor's answer to a handover offer.
pub const HANDOVER_OFFER_MS: u64 = 500;

/// The time allowed for the workers to stop and to empty their gates in a handover. Frames that arrive
/// meanwhile wait at the successor for at most [`LOAD_HOLD_MS`](super::LOAD_HOLD_MS).
pub const HANDOVER_SUSPEND_MS: u64 = 100;

/// The maximum number of IKE frames held during the milliseconds between the start of a handover
/// and the start of forwarding. Peers retransmit lost messages.
pub const HANDOVER_PUNTS_MAX: usize = 256;

/// The time for which a previous owner forwards frames to the new one. It is longer than an
/// announcement takes to reach a busy neighbour, and matches the MOVING state of z/OS.
pub const RELAY_MS: u64 = 10_000;

/// The interval between a member's status messages when nothing changes.
pub const STATUS_MESSAGE_MS: u64 = 250;

/// The interval at which a member that is installing SAs checks and reports its readiness, so that
/// others need not wait for the next regular status message.
pub const WARMING_CHECK_MS: u64 = 25;

/// The interval at which an owner looks for problems with the traffic, to report them to the other
/// members.
pub const TRAFFIC_REVIEW_MS: u64 = 1_000;

/// The maximum number of bytes of such a problem, so that a status message fits into one packet.
pub const REPORTED_PROBLEM_BYTES_MAX: usize = 200;

/// The number of Raft log entries that a member may lack and still count as up to date. In a
/// switchover, leadership moves only once the successor has them.
pub const FOLLOWER_LAG_MAX: u64 = 256;

/// The age at which a member's status message is stale: four lost messages.
pub const STATUS_MESSAGE_STALE_MS: u64 = 1_100;

/// The number of round-trip times kept per member, which covers about two seconds of status
/// messages.
pub const ROUND_TRIPS_KEPT: usize = 9;

/// The time for which an owner with a failed disk tries to hand over before it exits. It allows
/// several elections.
pub const DISK_FAILURE_HANDOVER_MS: u64 = 1_000;

/// The delay before an unhealthy owner retries a failed handover.
pub const UNFIT_RETRY_MS: u64 = 1_000;
