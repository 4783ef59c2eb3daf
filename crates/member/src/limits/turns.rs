//! The budget that all walks over SAs and routes share in one turn of the controller.

/// The units of work in the largest batch of a walk, which takes 1 to 2 ms.
pub const BATCH_WORK: usize = 8_192;

/// The work from which a turn begins no further batch. Until then, small batches share the turn.
pub const TURN_FULL_WORK: usize = BATCH_WORK / 2;

/// The budget of a turn. It covers the work before the last batch, that batch, and half a batch for
/// finishing the last IKE SA or BGP session.
pub const TURN_WORK_MAX: usize = TURN_FULL_WORK + BATCH_WORK + BATCH_WORK / 2;

/// The number of Child SAs up to which a configuration change reaches all tables at once, even in a
/// full turn.
pub const CHANGED_AT_ONCE_MAX: usize = 64;

/// The time over which the rates of requests for sequence numbers and of IKE results are averaged.
pub const RATE_WINDOW_MS: u64 = 250;
