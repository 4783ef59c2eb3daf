//! Keeps our changes of SAs out of the way of a peer that is in the middle of its own exchanges.
//!
//! Android follows a move with a Child SA rekey. A rekey or a Delete that reaches it meanwhile is
//! refused, or never answered. It answers an empty request at any time.

use std::net::SocketAddr;

use holdfast_packet::Nanos;

use crate::codec::ExchangeType;
use crate::context::SaContext;
use crate::sa::{IkeSa, Phase, Task};

/// Milliseconds that a busy peer gets to send its next request. A move waits for a rekey that is
/// held, and should still take less than a second.
const HOLD_MS: u64 = 750;

/// A time in which we send no request that changes an SA.
#[derive(Debug)]
pub(crate) struct Hold {
    until: Nanos,
    /// The peer's address when the hold began.
    from: SocketAddr,
}

impl Hold {
    pub(crate) const fn deadline(&self) -> Nanos {
        self.until
    }

    /// Ends the hold early, because the peer has finished its rekey.
    pub(crate) const fn release(&mut self, now: Nanos) {
        self.until = now;
    }
}

impl IkeSa {
    /// Starts or prolongs the hold. Timeouts and lifetimes keep running.
    pub(crate) fn hold_changes(&mut self, now: Nanos) {
        let from = self.hold.as_ref().map_or(self.path.remote, |hold| hold.from);
        self.hold = Some(Box::new(Hold { until: now.plus_ms(HOLD_MS), from }));
    }

    fn is_holding(&self) -> bool {
        self.hold.is_some() && self.phase == Phase::Established
    }

    pub(crate) fn is_request_held(&self) -> bool {
        self.is_holding()
            && self.pending().is_some_and(|it| it.exchange() == ExchangeType::CreateChildSa)
    }

    pub(crate) fn is_task_held(&self, task: Task) -> bool {
        self.is_holding() && !matches!(task, Task::CloseIke | Task::Liveness)
    }

    /// Returns whether ESP from `remote` is probably a straggler from before the peer's move.
    pub(crate) fn has_just_left(&self, remote: SocketAddr) -> bool {
        self.hold.as_ref().is_some_and(|hold| hold.from == remote)
    }

    /// Ends a hold whose time is over, and sends the request that it held.
    pub(crate) fn hold_timeout(&mut self, cx: &mut SaContext<'_>) {
        let was_held = self.is_request_held();
        if self.hold.take_if(|hold| hold.until <= cx.now).is_some() && was_held {
            self.send_outstanding(cx);
        }
    }
}
