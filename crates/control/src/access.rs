//! The kinds of callers, and the requests that each may make.

use crate::unauthenticated;
use holdfast_api::{Failure, FailureCode, RequestKind};

/// The access of the clients of a control socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// A client may make all requests, including changes.
    Full,
    /// A client may only make queries, which cannot reveal keys or captured packets.
    ReadOnly,
    /// A client has only the rights of the API token in each request.
    Web,
}

impl Access {
    /// All kinds, in the order in which their clients are served.
    pub const ALL: [Self; 3] = [Self::Full, Self::ReadOnly, Self::Web];

    /// Checks that a client with this access may make a request. The owner checks a token afterwards.
    ///
    /// # Errors
    /// Returns the refusal for the client.
    pub fn check(self, request: &RequestKind) -> Result<(), Failure> {
        let only_reads = || match request {
            RequestKind::WithToken(it) => it.inner().is_some_and(|it| it.only_reads()),
            _ => request.only_reads(),
        };

        match (self, request) {
            (Self::Full, _) | (Self::Web, RequestKind::WithToken(_) | RequestKind::Listener(_)) => {
                Ok(())
            }
            (Self::Web, _) => Err(unauthenticated("the request has no token")),
            (Self::ReadOnly, _) if only_reads() => Ok(()),
            (Self::ReadOnly, _) => Err(only_for_readers()),
        }
    }
}

/// Returns the refusal of a request that a read-only user may not make.
#[must_use]
pub fn only_for_readers() -> Failure {
    let message = "this user has read-only access, which does not allow making changes, showing keys or capturing packets";
    let next_action = "run the command as root, or as a user in the group `holdfast`";
    Failure::of(FailureCode::PermissionDenied, message, next_action)
}

/// Returns the refusal of a request that this release does not know.
#[must_use]
pub fn not_understood() -> Failure {
    let next_action = "use `holdfast` from the same release as holdfastd";
    Failure::of(FailureCode::Unsupported, "holdfastd does not support this request", next_action)
}
