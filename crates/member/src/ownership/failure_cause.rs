//! Records for the log how an owner's failure was detected: when it was last heard, and whether it
//! was proved dead, disconnected or went silent.
//!
//! No decision depends on this module. Votes and leases determine the owner.

use crate::config::MemberConfig;
use crate::event::FailureCause;
use crate::ownership::Ownership;
use holdfast_cluster::{MemberId, Owner};
use holdfast_packet::Nanos;
use holdfast_replica::{Replica, Role};

/// This member's observations of the failure of an owner (active node), which are kept to log how
/// the failure was detected.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Suspicion {
    /// The cluster member whose connection to this member was lost most recently, and the time of
    /// the loss.
    lost: Option<(MemberId, Nanos)>,
    /// The owner (active node) that is presumed to have failed, the symptom of the failure, and the
    /// length of its silence in milliseconds.
    given_up: Option<(Owner, FailureCause, u64)>,
}

impl Suspicion {
    /// Records that the connection to a member was lost.
    pub(super) fn connection_lost(&mut self, now: Nanos, member: MemberId) {
        self.lost = Some((member, now));
    }

    /// Records that this member is campaigning because it has not heard from `owner` since `heard`.
    fn give_up(&mut self, now: Nanos, owner: Owner, heard: Nanos, died: bool) {
        let disconnected =
            self.lost.is_some_and(|(member, at)| member == owner.member && at >= heard);
        let cause = match (died, disconnected) {
            (true, _) => FailureCause::Died,
            (false, true) => FailureCause::Disconnected,
            (false, false) => FailureCause::Silent,
        };
        self.given_up = Some((owner, cause, now.ms_since(heard)));
    }
}

impl Ownership {
    /// Infers an owner's failure from this member's role changes. A campaign while the owner is
    /// still heard is a switchover, not a failure. Once this member is elected, returns the failed
    /// owner, the symptom, and the length of its silence in milliseconds.
    pub(crate) fn suspect_owner(
        &mut self,
        config: &MemberConfig,
        replica: &Replica,
        now: Nanos,
        role: Role,
    ) -> Option<(Owner, FailureCause, u64)> {
        match role {
            Role::Follower => self.suspicion.given_up = None,
            Role::Candidate => {
                let heard = replica.leader_heard();
                let promise_ns = config.timing.promise_ns();
                let died = heard.is_some_and(|(leader, _)| replica.has_died(now, leader));
                if let (Some(owner), Some((leader, at))) = (replica.state().owner(), heard)
                    && owner.member == leader
                    && (died || now.since(at) >= promise_ns)
                    && self.suspicion.given_up.is_none()
                {
                    self.suspicion.give_up(now, owner, at, died);
                }
            }
            Role::Leader => return self.suspicion.given_up.take(),
        }
        None
    }
}
