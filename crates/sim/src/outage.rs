//! The phases of a simulated outage.
//!
//! ```text
//!   kill
//!    | detect (election timeout)
//!   leader elected
//!    | agree (commit, lease)
//!   address owned and announced
//!    | wait (request interval, rekey)
//!   first answered request is sent
//!    | serve
//!   reply
//! ```

use crate::world::{Peer, World};
use holdfast_member::MemberEvent;
use holdfast_packet::Nanos;

/// The timeline of one outage, in nanoseconds after the owner was killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Outage {
    /// The time in a simulated failover at which the successor became the Raft leader.
    pub elected_ns: u64,
    /// The time in a simulated failover at which the successor owned and announced the cluster VIP.
    pub owned_ns: u64,
    /// The send time of the first request that was answered after the simulated failover.
    pub asked_ns: u64,
    /// The time in a simulated failover at which the first reply arrived, which is the length of
    /// the outage.
    pub answered_ns: u64,
    /// Whether the members had crash monitors, which confirm a death before the lease expires.
    pub has_crash_monitor: bool,
}

impl Outage {
    /// Returns the name and duration of each phase of a simulated failover outage.
    #[must_use]
    pub const fn parts(&self) -> [(&'static str, u64); 4] {
        let Self { elected_ns, owned_ns, asked_ns, answered_ns, .. } = *self;
        [
            ("detect", elected_ns),
            ("agree", owned_ns.saturating_sub(elected_ns)),
            ("wait", asked_ns.saturating_sub(owned_ns)),
            ("serve", answered_ns.saturating_sub(asked_ns)),
        ]
    }

    /// Measures the simulated outage that began when the active node was killed at time `killed`.
    /// Returns `None` if no peer has received a reply since then.
    pub(crate) fn since(world: &World, killed: Nanos, has_crash_monitor: bool) -> Option<Self> {
        let answers = world.peers().iter().filter_map(|peer: &Peer| peer.first_answered(killed));
        let (asked, answered) = answers.min_by_key(|(_, answered)| *answered)?;
        let events = world
            .nodes()
            .flat_map(|(id, node)| node.events().iter().map(move |(at, event)| (*at, id, event)));
        let events: Vec<_> = events.filter(|(at, ..)| (killed..=answered).contains(at)).collect();
        let owned = events.iter().rev().filter_map(|(at, id, event)| match event {
            MemberEvent::OwnershipTaken { .. } => Some((*at, *id)),
            _ => None,
        });
        let (owned, owner) = owned.max()?;
        let elected = events.iter().filter_map(|(at, id, event)| match event {
            MemberEvent::LeaderChanged { leader: Some(leader), .. } => {
                (*id == owner && *leader == owner && *at <= owned).then_some(*at)
            }
            _ => None,
        });
        let after = |at: Nanos| at.since(killed);
        Some(Self {
            elected_ns: after(elected.max()?),
            owned_ns: after(owned),
            asked_ns: after(asked),
            answered_ns: after(answered),
            has_crash_monitor,
        })
    }
}
