//! The limits for the reservation of ESP sequence numbers.

/// The time for which requests for ESP sequence numbers are batched. It keeps log entries few at
/// any packet rate and adds little delay.
pub const GRANT_BATCH_MS: u64 = 2;

/// A request for more ESP sequence numbers is urgent if the SA's remaining numbers last for less
/// than this time.
pub const GRANT_URGENT_MS: u64 = 5;

/// The shortest time between a log entry that reserves ESP sequence numbers and an urgent one that
/// follows it. It limits the entries that peers can cause to 4000 a second.
pub const GRANT_URGENT_PAUSE_US: u64 = 250;

/// The rate of requests for ESP sequence numbers, per second, up to which each SA reserves only as
/// many numbers as its packet rate needs. Above it, reservations grow.
pub const GRANTS_PER_S_RELAXED: u64 = 100_000;

/// The number of further grant requests per second, above [`GRANTS_PER_S_RELAXED`], for which the
/// smallest grant of ESP sequence numbers doubles.
pub const GRANTS_PER_S_PER_DOUBLING: u64 = 10_000;

/// The maximum number of times that the smallest grant of ESP sequence numbers doubles under load.
pub const GRANT_DOUBLINGS_MAX: u64 = 6;

/// The most traffic, in milliseconds, that a reservation of inbound sequence numbers may cover when
/// it is doubled under load. Larger reservations lengthen the range that a new owner must reject as
/// possible replays.
pub const GRANT_STRETCH_MS_MAX: u64 = 2_000;

/// The time over which the rate of requests for ESP sequence numbers is averaged.
pub const GRANT_DEMAND_MS: u64 = 250;

/// The time for which the packet rate that a worker reported for an SA counts as current. A busy SA
/// reports its rate with every request for sequence numbers.
pub const GRANT_RATE_VALID_MS: u64 = 200;

/// Before a switchover, the rate of a busy SA is averaged over one to two times this period.
pub const GRANT_AVERAGE_MS: u64 = 100;

/// The normal duration of a Raft commit. If commits take longer, an SA's inbound sequence number
/// limit (horizon) is raised further, by the traffic of the extra time.
pub const GRANT_COMMIT_ORDINARY_MS: u64 = 4;

/// The longest Raft commit time that increases of an SA's inbound sequence number limit (horizon)
/// are sized for. Slower commits cost the lease.
pub const GRANT_COMMIT_COVERED_MS_MAX: u64 = 50;

/// The step of a far horizon. Half of it lasts for a commit of 25 ms at 20 million packets a second.
pub const FAR_HORIZON_PACKETS: u64 = 1 << 20;

/// The maximum number of SAs whose horizons are kept far ahead. Each needs a rekey after a crash.
pub const FAR_HORIZONS_MAX: usize = 64;

/// The packet rate from which an SA competes for a far horizon in a cluster with more SAs.
pub const FAR_HORIZON_PPS_MIN: u64 = 50_000;

/// The packet rate that the SAs of a worker can reach together from idle without waiting.
pub const SHARED_HORIZON_PPS: u64 = 10_000_000;

/// The maximum number of grants a second for exact horizons: half of [`GRANTS_PER_S_RELAXED`].
pub const EXACT_GRANTS_PER_S_MAX: u64 = 50_000;

/// The maximum number of packets that wait for exact horizons. Every worker can hold that many.
pub const EXACT_WAITING_PACKETS_MAX: u64 = 1_024;

/// The time after which an unanswered request for ESP sequence numbers is assumed lost and
/// repeated.
pub const GRANT_RETRY_MS: u64 = 100;
