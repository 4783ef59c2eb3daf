//! The limits for the connections that the gateway initiates.

/// The interval between checks for connections to initiate, when no event triggers a check. It is
/// too short for a person to notice.
pub const INITIATE_CHECK_MS: u64 = 1_000;

/// The number of connections initiated per round, and the pause between rounds. Each costs a key
/// exchange of a fraction of a millisecond, so heartbeats are not delayed.
pub const INITIATIONS_PER_ROUND: usize = 4;
/// The pause between batches of IKE connections that the gateway initiates; see
/// [`INITIATIONS_PER_ROUND`].
pub const INITIATE_PAUSE_MS: u64 = 10;

/// The number of configured connections that the IKE initiator checks, or updates after a
/// configuration change, in one round. That takes a fraction of a millisecond.
pub const INITIATORS_PER_ROUND: usize = 512;

/// The maximum number of initiated connections that an error message or `holdfast status` names.
pub const INITIATORS_SHOWN: usize = 20;

/// The page size of the list of connections that the gateway can initiate.
pub const INITIATOR_LIST_MAX: usize = 1_024;

/// The longest delay before initiating again after the first failure. It doubles with each further
/// failure.
pub const INITIATE_RETRY_MS: u64 = 1_000;

/// The cap on the backoff of [`INITIATE_RETRY_MS`], so that a peer that comes back has its tunnel
/// within a minute.
pub const INITIATE_RETRY_MS_MAX: u64 = 60_000;

/// The longest delay before a subnet pair is requested again after the first request that disturbed
/// the working Child SAs. It doubles with each further one.
pub const SLOW_RETRY_MS: u64 = 240_000;

/// The cap on the backoff of [`SLOW_RETRY_MS`], so that a corrected peer needs no operator.
pub const SLOW_RETRY_MS_MAX: u64 = 3_600_000;

/// An IKE connection that goes down sooner than this is assumed to have a persistent fault, and is
/// initiated again only after a backoff.
pub const CONNECTION_STABLE_MS: u64 = 10_000;

/// The time for which two working IKE SAs with one peer may coexist. A peer that reauthenticates
/// closes the old one itself. So does strongSwan with `unique = replace`, after 10 s and even if the
/// other one is gone by then. The rest allows for one retransmission of its Delete.
pub const DUPLICATE_IKE_SA_MS: u64 = 15_000;

/// The same time if another cluster may choose the other IKE SA. Its Delete must come first, or both
/// IKE SAs would be closed.
pub const DISPUTABLE_IKE_SA_MS: u64 = DUPLICATE_IKE_SA_MS + 3 * INITIATE_CHECK_MS;

/// The time in which the peer must answer on the redundant one of two IKE SAs.
pub const DUPLICATE_ANSWER_MS: u64 = 5_000;

/// The number of times that a peer may replace a duplicate IKE SA that was closed here, before both
/// IKE SAs are kept.
pub const DUPLICATE_ROUNDS_MAX: u32 = 2;

/// The time without duplicate IKE SAs after which the count of closed duplicates is reset. Some
/// peers wait minutes to initiate again.
pub const DUPLICATE_MEMORY_MS: u64 = 600_000;

/// The longest time for which an operator waits for the result of starting a connection. The
/// attempt may continue afterwards.
pub const INITIATE_TIMEOUT_MS: u64 = 20_000;

/// The time for which an operator still waits after an unauthenticated refusal. If the refusal was
/// forged, the peer's own answer arrives in this time.
pub const UNCONFIRMED_REFUSAL_MS: u64 = 2_000;

/// The maximum number of subnet pairs for which one refusal is recorded, which is as many as IKE
/// reports as missing.
pub const REFUSED_PAIRS_MAX: usize = 1_024;

/// The number of subnet pairs that take about as long to check as one more connection; see
/// [`INITIATORS_PER_ROUND`].
pub const PAIRS_PER_INITIATOR: usize = 8;

/// The maximum number of a connection's missing subnet pairs that are named to the operator.
pub const MISSING_PAIRS_SHOWN: usize = 16;
