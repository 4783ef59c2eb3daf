//! The facts about the other members that come from their messages and not from the log.

use crate::generated::MemberInfo;
use holdfast_cluster::{MemberId, level};
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// The other members, as this process has heard them.
#[derive(Default)]
pub(crate) struct Peers {
    /// The latest information that each other member advertised about itself.
    infos: BTreeMap<MemberId, MemberInfo>,
    /// The time of the last message from each member. raft-rs resets its own activity flags at
    /// every quorum check.
    heard: BTreeMap<MemberId, Nanos>,
    leader: Option<(MemberId, Nanos)>,
    /// Whether the last `Output::MembersChanged` is still current.
    are_announced: bool,
}

impl Peers {
    /// Stores what a member advertises. A change that concerns the caller is announced.
    pub(crate) fn learn(&mut self, member: MemberId, info: MemberInfo) {
        self.are_announced &= self.info(member).is_some_and(|known| {
            known.advertised() == info.advertised()
                && known.moved == info.moved
                && known.incarnation == info.incarnation
        });
        self.infos.insert(member, info);
    }

    /// Returns whether `info` is from another process than the member's previous information.
    pub(crate) fn has_restarted(&self, member: MemberId, info: &MemberInfo) -> bool {
        self.info(member).is_some_and(|known| known.process_identity() != info.process_identity())
    }

    pub(crate) fn info(&self, member: MemberId) -> Option<&MemberInfo> {
        self.infos.get(&member)
    }

    /// Forgets a member that is too old, because its next process may be upgraded and need not say so.
    pub(crate) fn forget_too_old(&mut self, member: MemberId) {
        self.infos.retain(|id, info| *id != member || info.level >= level::FLOOR);
    }

    pub(crate) fn infos(&self) -> impl Iterator<Item = (MemberId, &MemberInfo)> {
        self.infos.iter().map(|(id, info)| (*id, info))
    }

    pub(crate) fn hear(&mut self, member: MemberId, now: Nanos) {
        self.heard.insert(member, now);
    }

    pub(crate) fn was_heard_within(&self, member: MemberId, now: Nanos, timeout_ns: u64) -> bool {
        self.heard.get(&member).is_some_and(|heard| now.since(*heard) < timeout_ns)
    }

    /// Notes that raft-rs has accepted a message from `leader`.
    pub(crate) fn follow(&mut self, leader: MemberId, now: Nanos) {
        self.leader = Some((leader, now));
    }

    pub(crate) fn last_leader(&self) -> Option<(MemberId, Nanos)> {
        self.leader
    }

    /// Notes that the log may have changed the members or their addresses.
    pub(crate) fn membership_changed(&mut self) {
        self.are_announced = false;
    }

    /// Returns whether the members must be announced, which is once after any number of changes.
    pub(crate) fn take_announcement(&mut self) -> bool {
        !std::mem::replace(&mut self.are_announced, true)
    }
}
