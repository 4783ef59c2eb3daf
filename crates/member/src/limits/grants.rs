//! The limits for the reservation and the replication of ESP sequence numbers.

/// The usual time for which requests for ESP sequence numbers are batched. It keeps log entries few
/// at any packet rate and adds little delay.
pub const GRANT_BATCH_MS: u64 = 2;

/// The rate of requests for ESP sequence numbers, per second, from which batches take longer. A log
/// entry costs the controller as much as dozens of requests.
pub const GRANTS_PER_S_BUSY: u64 = 100;

/// The value of [`GRANTS_PER_S_BUSY`] in simulations with small limits, whose grants are tiny.
pub const GRANTS_PER_S_BUSY_SMALL: u64 = 2_000;

/// The number of requests that such a batch waits for.
pub const GRANTS_PER_BUSY_BATCH: u64 = 256;

/// The longest time for which such a batch waits. A slow SA may jump to a worker's full rate
/// meanwhile, so this time and a commit of 25 ms must fit into the 50 ms that its reserve lasts.
pub const GRANT_BUSY_BATCH_MS: u64 = 10;

/// A request does not wait for such a long batch if the SA's remaining numbers last for less than this
/// time. It allows for a slow commit, and for a packet rate that is still rising.
pub const GRANT_SOON_MS: u64 = 250;

/// A request for more ESP sequence numbers is urgent if the SA's remaining numbers last for less
/// than this time.
pub const GRANT_URGENT_MS: u64 = 5;

/// The shortest time between a log entry that reserves ESP sequence numbers and an urgent one that
/// follows it. It limits the entries that peers can cause to 4000 a second.
pub const GRANT_URGENT_PAUSE_US: u64 = 250;

/// The time after which an unanswered request for ESP sequence numbers is assumed lost and
/// repeated.
pub const GRANT_RETRY_MS: u64 = 100;

/// The time after which a new leader stops waiting for the marks of a member that has failed.
pub const MARKS_LOST_MS: u64 = 1_000;

/// The time without an answer from a majority's replicators after which a leader gives way.
pub const MARKS_STALLED_MS: u64 = 2_000;

/// The slowest transfer of marks that extends [`MARKS_STALLED_MS`], about 0.5 Mbit/s.
pub const MARKS_PER_MS_MIN: u64 = 4;

/// The number of deleted SAs whose marks are freed together.
pub const MARKS_FORGOTTEN_TOGETHER: usize = 64;

/// The wait for a majority above which `holdfast status` suggests `replay_sync = false`.
pub const MARK_WAIT_LONG_US: u64 = 5_000;

/// The time for which the wait must stay above [`MARK_WAIT_LONG_US`].
pub const MARK_WAIT_LASTING_MS: u64 = 5_000;

/// The number of Child SAs whose exemptions are reviewed together, in about a millisecond.
pub const EXEMPTIONS_PER_ROUND: usize = 4_096;
