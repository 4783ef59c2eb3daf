//! Counts how often each member was lost recently, so that `status` shows a member that keeps
//! crashing or dropping out even while it is connected.

use crate::limits;
use holdfast_cluster::MemberId;
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Presence {
    /// The other cluster member is present, and was last heard from at this time.
    Heard(Nanos),
    /// The other cluster member announced at about this time that it is shutting down.
    Leaving(Nanos),
    /// The other cluster member was found missing at this time: it went silent, died, restarted or
    /// failed as the owner. It is not yet decided whether that member or this one lost its
    /// connection.
    Missing(Nanos),
    /// The other cluster member is still silent, and its disconnection has been counted.
    Gone,
}

/// Tracks which cluster members are connected, and how often each has recently crashed or
/// disconnected.
#[derive(Debug, Clone, Default)]
pub(crate) struct Losses {
    presence: BTreeMap<MemberId, Presence>,
    /// The cluster members that went silent at about the same time, and when the first of them did.
    episode: Option<(Nanos, Vec<MemberId>)>,
    counted: BTreeMap<MemberId, VecDeque<Nanos>>,
}

impl Losses {
    pub(crate) fn note_alive(&mut self, now: Nanos, member: MemberId) {
        let is_settling = |since: Nanos| now.ms_since(since) < limits::STATUS_MESSAGE_STALE_MS;
        match self.presence.get(&member) {
            // A member that stops still talks while it hands over, and one fault may be noticed in
            // several ways.
            Some(Presence::Leaving(since) | Presence::Missing(since)) if is_settling(*since) => {}
            _ => drop(self.presence.insert(member, Presence::Heard(now))),
        }
    }

    /// Records that a member is shutting down on purpose.
    pub(crate) fn leaves(&mut self, now: Nanos, member: MemberId) {
        // It may hand over and pass frames on for more than a second.
        let until = now.plus_ms(limits::STATUS_MESSAGE_STALE_MS);
        self.presence.insert(member, Presence::Leaving(until));
    }

    /// Records that a member has died, restarted or failed as the owner.
    pub(crate) fn lose(&mut self, now: Nanos, member: MemberId) {
        if let Some(presence @ Presence::Heard(_)) = self.presence.get_mut(&member) {
            *presence = Presence::Missing(now);
            self.episode.get_or_insert((now, Vec::new())).1.push(member);
        }
    }

    /// Finds the members that have gone silent, and counts a disconnection for each. If several
    /// went silent at once and none remains, the disconnection counts for this member instead.
    pub(super) fn review(&mut self, now: Nanos, own: MemberId, exists: impl Fn(MemberId) -> bool) {
        self.presence.retain(|member, _| exists(*member));
        let is_old = |at: Nanos| now.ms_since(at) > limits::STATUS_MESSAGE_STALE_MS;
        for (member, presence) in self.presence.clone() {
            match presence {
                Presence::Heard(at) if is_old(at) => self.lose(now, member),
                Presence::Missing(at) | Presence::Leaving(at)
                    if is_old(at.plus_ms(limits::STATUS_MESSAGE_STALE_MS)) =>
                {
                    self.presence.insert(member, Presence::Gone);
                }
                _ => {}
            }
        }
        if let Some((at, lost)) = self.episode.take_if(|(at, _)| is_old(*at)) {
            let stayed = |(member, presence): (&MemberId, &Presence)| {
                !lost.contains(member) && matches!(presence, Presence::Heard(_))
            };
            // A member that loses several others at once, and keeps none, was cut off itself.
            let was_cut_off = lost.len() > 1 && !self.presence.iter().any(stayed);
            for member in if was_cut_off { vec![own] } else { lost } {
                let times = self.counted.entry(member).or_default();
                times.push_front(at);
                times.truncate(limits::LOSSES_KEPT);
            }
        }
        self.counted.retain(|member, times| {
            times.retain(|at| now.ms_since(*at) < limits::LOSSES_REMEMBERED_MS);
            exists(*member) && !times.is_empty()
        });
    }

    /// Returns the cluster members that were reachable before and are not now.
    pub(super) fn gone(&self) -> impl Iterator<Item = MemberId> {
        self.presence.iter().filter(|(_, it)| **it == Presence::Gone).map(|(member, _)| *member)
    }

    /// Returns the members that crashed or disconnected repeatedly, and how often.
    pub(super) fn repeated(&self) -> impl Iterator<Item = (MemberId, u32)> {
        let repeated =
            self.counted.iter().filter(|(_, times)| times.len() >= limits::LOSSES_REPEATED);
        repeated.map(|(member, times)| (*member, times.len() as u32))
    }
}
