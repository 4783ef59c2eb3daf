//! Errors that prevent a member from starting.

use crate::limits;
use holdfast_replica::ReplicaError;

/// A problem with the configuration or the stored log that the operator must fix before the member
/// can start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MemberError {
    /// The replication cannot start: its configuration or the stored log is unusable.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// The number of workers is not a power of two, which is required because the low bits of an
    /// SPI select the worker.
    #[error("the number of workers must be a power of two, not {0}")]
    Workers(u32),
    /// Too many targets are configured.
    #[error("{0} targets are configured, but the limit is {max}", max = limits::TARGETS_MAX)]
    TooManyTargets(usize),
    /// A configuration error: two targets have the same ID, name or address.
    #[error(
        "target {0} has the same ID, name or address as another target; make each target unique"
    )]
    DuplicateTarget(String),
}
