//! The limits for installing, loading and rekeying SAs for a failover.

use super::PENDING_READY_MAX;

/// The maximum number of concurrent SA rekeys after a failover. Each has at most one result among
/// the [`PENDING_READY_MAX`], so no response is dropped and a quarter stays free for logins. A
/// rekey takes two round trips, so with 50 ms each this allows about 7000 a second.
pub const RENEWALS_OUTSTANDING_MAX: usize = PENDING_READY_MAX / 4 * 3;

/// The maximum number of post-failover SA rekeys started per round, so that the key exchanges do
/// not delay a heartbeat.
pub const RENEWALS_PER_ROUND_MAX: usize = 8;

/// The longest pause between batches of SA rekeys after a failover.
pub const RENEWAL_PAUSE_MS_MAX: u64 = 5;

/// The number of concurrent post-failover SA rekeys from which only urgent ones are started, so
/// that unresponsive peers do not delay peers that are sending.
pub const RENEWALS_PLANNED_MAX: usize = RENEWALS_OUTSTANDING_MAX / 4 * 3;

/// The time after which an unfinished post-failover rekey stops counting against the limits on
/// concurrent rekeys, although IKE keeps trying. It covers a round trip with one or two
/// retransmissions, and is short enough for thousands of dead peers.
pub const RENEWAL_TIMEOUT_MS: u64 = 2_000;

/// The base of the backoff for failed SA rekeys after a failover. Retries wait twice this long,
/// then four times, and so on, plus up to 100% jitter.
pub const RENEWAL_RETRY_MS: u64 = 1_000;

/// The base of the backoff for a failed post-failover rekey, in place of [`RENEWAL_RETRY_MS`],
/// while the peer keeps sending packets that are dropped as possible replays. A peer that is busy
/// with its own exchange retransmits within about half a second.
pub const URGENT_RENEWAL_RETRY_MS: u64 = 100;

/// The number of failures after which an SA's rekey after a failover is abandoned and shown as
/// failed.
pub const RENEWAL_ATTEMPTS_MAX: u32 = 6;

/// The time window after a failover in which SAs are rekeyed whose peers cannot pass the sequence
/// numbers that could be replays.
///
/// A TCP sender retransmits after 200 ms at the earliest (Linux; RFC 6298 says one second). The new
/// SA should exist by then. Otherwise the reply is dropped as a possible replay, and the next
/// retransmission takes twice as long.
pub const ACTIVE_RENEWAL_MS: (u64, u64) = (20, 120);

/// The maximum number of outbound sequence numbers skipped at a peer's request. If the peer asks
/// for more, the SA is rekeyed.
pub const SKIPPED_PACKETS_MAX: u64 = 1 << 24;

/// The time window after a failover in which the new owner re-establishes the IKE SAs of idle Child
/// SAs, if their takeover policy asks for that.
pub const REESTABLISH_MS: (u64, u64) = (0, 1_000);

/// The window after a takeover in which idle SAs are rekeyed, spread evenly by jitter.
pub const IDLE_RENEWAL_MS: (u64, u64) = (60_000, 360_000);

/// The number of Child SAs whose sequence numbers a new owner lists in one batch.
pub const RESUMED_PER_BATCH: usize = 4_096;

/// The number of Child SAs that take as long to list as one whose volume lifetime is looked up.
pub const RESUME_WITH_LIFETIME_STEPS: usize = 4;

/// The number of Child SAs loaded per batch after a failover. A batch takes 1 to 2 ms, so no
/// heartbeat is late.
pub const LOAD_CHILDREN_PER_ROUND: usize = 512;

/// The value of [`LOAD_CHILDREN_PER_ROUND`] in simulations with small limits, so that their few SAs
/// are loaded in several batches.
pub const LOAD_CHILDREN_SMALL: usize = 1;

/// The longest pause between the batches in which a new owner loads SAs. A pause grows with the
/// previous batch's duration, but a descheduled controller should not lose that time again.
pub const LOAD_PAUSE_MS_MAX: u64 = 5;

/// The number of SA records for which the loading waits one millisecond for the workers, at most. Logins
/// wait for the loading, so the wait must stay in proportion to it.
pub const LOAD_RECORDS_PER_WAIT_MS: usize = 256;

/// The longest such wait.
pub const LOAD_WAIT_MS_MAX: u64 = 200;

/// The longest time for which a successor's workers hold frames during a switchover. TCP has
/// retransmitted by then.
pub const LOAD_HOLD_MS: u64 = 2_000;

/// The number of Child SAs that a standby installs for a failover in one batch, which takes a
/// fraction of a millisecond.
pub const WARM_CHILDREN_PER_ROUND: usize = 128;

/// The shortest pause between the batches in which a standby installs SAs for a failover.
pub const WARM_PAUSE_MS: u64 = 2;

/// The pause between the batches in which a standby installs SAs for a failover, as a multiple of a
/// batch's duration, up to [`WARM_PAUSE_MS_MAX`].
///
/// Installation gets a fifth of the controller's time and handles 100,000 SAs in three seconds.
/// After a handover, the controller shares a busy machine with workers that forward frames to the
/// new owner.
pub const WARM_PAUSE_TIMES: u64 = 4;

/// The longest pause between the batches in which a standby installs SAs for a failover.
pub const WARM_PAUSE_MS_MAX: u64 = 10;

/// The number of Child SAs whose security policies are updated in one batch, for example after the
/// whole replicated state was replaced. A batch runs every [`WARM_PAUSE_MS`] and takes a fraction
/// of a millisecond.
pub const REVIEW_POLICIES_PER_ROUND: usize = 256;

/// The delay before retrying a post-failover rekey whose IKE SA is not loaded yet.
pub const RENEWAL_POSTPONED_MS: u64 = 25;

/// The number of IKE SAs loaded per slice after a takeover, limited so that no heartbeat is late.
pub const LOAD_IKE_SAS_PER_ROUND: usize = 128;

/// The number of Child SAs that take as long to load as one IKE SA.
pub const LOAD_IKE_SA_STEPS: usize = LOAD_CHILDREN_PER_ROUND / LOAD_IKE_SAS_PER_ROUND;

/// The number of replicated SA records that one log entry transfers to the new owner after a
/// failover. Such an entry has a few kilobytes and takes 1 to 2 ms to apply, so it does not delay a
/// reservation of sequence numbers. Only one is in the log at a time, so a slow disk slows this
/// transfer before anything else.
pub const ADOPTED_PER_BATCH: usize = 1_024;

/// The shortest pause between log entries that transfer SA records to a new owner, which leaves
/// most of the time to IKE exchanges, sequence number reservations and heartbeats. Transferring
/// 100,000 Child SAs and as many IKE SAs takes at least four seconds.
pub const ADOPT_PAUSE_MS: u64 = 20;

/// The maximum number of replicated SA records that the owner (active node) marks as inactive
/// (puts on hold) or expires in one batch. Each needs its own Raft log entry.
pub const HOLDS_PER_ROUND: usize = 64;

/// The pause after such a batch.
pub const HOLD_PAUSE_MS: u64 = 5;

/// The time for which a replicated SA record is kept if a new owner could neither take over nor
/// re-establish its SA. It is long enough for an operator to see the record, and no longer than
/// Child SAs should run without an IKE SA to rekey them.
pub const HOLD_FAILED_MS: u64 = 3_600_000;
