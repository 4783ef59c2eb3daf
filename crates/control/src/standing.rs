//! Tracks whether this member's replicated data is current, which every response reports.
//!
//! The lease proves that the owner's data is current. Heartbeats prove nothing for a standby, because
//! they also reach one whose log is far behind. A standby therefore asks the owner for its applied
//! index. Once the standby has applied as much, it has every change from before its question.

use crate::forwarding::Awaited;
use crate::wire::{Kind, Message};
use holdfast_api::Provenance;
use holdfast_cluster::{MemberId, State};
use holdfast_member::Member;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// The age of a confirmation from which a standby asks for the next one.
const RENEW_MS: u64 = 1_000;
/// The shortest interval between two questions.
const RETRY_MS: u64 = 100;
/// The time for which a confirmation is valid.
const VALID_MS: u64 = 3_000;

const NO_OWNER: &str = "this member cannot confirm that its data is current, because it has no contact with an owner; see `holdfast cluster status`";
const BEHIND: &str = "this member cannot confirm that its data is current, because it has not caught up with the owner; ask another member";

/// The member that can judge tokens, and answer for the cluster.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Authority {
    /// This member is the owner, and holds its lease.
    Here,
    /// The member with this ID is the owner.
    Member(MemberId),
    /// This member knows no owner.
    #[default]
    Unknown,
    /// This member is a witness, which the owner does not serve.
    Witness {
        /// Whether the witness hears an owner.
        has_owner: bool,
    },
}

/// A member's knowledge of the cluster at one moment.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// The time on the member's monotonic clock.
    pub now: Nanos,
    /// The Unix time, by which tokens expire.
    pub unix_s: u64,
    /// The replicated state as the member has applied it.
    pub state: &'a State,
    /// The member that answers for the cluster.
    pub authority: Authority,
}

impl<'a> View<'a> {
    /// Returns what `member` knows at `now`.
    #[must_use]
    pub fn of(member: &'a Member, now: Nanos, unix_s: u64) -> Self {
        let state = member.state();
        let owner = state.owner().map(|it| it.member);
        let owner = owner.filter(|id| *id != member.id() && member.hears_owner(now));

        let authority = match owner {
            _ if member.is_witness() => Authority::Witness { has_owner: owner.is_some() },
            _ if member.is_active_owner(now) => Authority::Here,
            Some(owner) => Authority::Member(owner),
            None => Authority::Unknown,
        };
        Self { now, unix_s, state, authority }
    }
}

/// This member's position in the cluster, as of the last [`View`].
#[derive(Debug, Default)]
pub(crate) struct Standing {
    authority: Authority,
    /// The cluster's feature level.
    pub(crate) level: u32,
    /// The last log entry that this member has applied.
    applied: u64,
    revision: u64,
    epoch: u64,
    /// The time in each member's unanswered question.
    questions: BTreeMap<MemberId, u64>,
    /// The last time at which this member is known to have had every change.
    confirmed_at: Option<Nanos>,
    /// The time of an answered question, and the index that this member has yet to apply.
    awaited: Option<(Nanos, u64)>,
    ask_again: Nanos,
}

impl Standing {
    pub(crate) fn observe(&mut self, &View { now, state, authority, .. }: &View<'_>) {
        if self.authority != authority {
            self.awaited = None;
        }
        self.authority = authority;
        self.level = state.membership().level();
        self.applied = state.applied();
        self.revision = state.settings().generation();
        self.epoch = state.owner().map_or(0, |it| it.epoch.0);

        // No owner answers a witness, for which contact with the owner must do.
        let needs_no_question =
            matches!(authority, Authority::Here | Authority::Witness { has_owner: true });
        let answered = self.awaited.take_if(|(_, index)| *index <= self.applied);
        let confirmed_at = if needs_no_question { Some(now) } else { answered.map(|(at, _)| at) };
        self.confirmed_at = self.confirmed_at.max(confirmed_at);
    }

    pub(crate) const fn has_reached(&self, awaited: Awaited) -> bool {
        match awaited {
            Awaited::Entry(index) => index <= self.applied,
            Awaited::Revision(revision) => revision <= self.revision,
        }
    }

    /// Returns a standby's next question or the owner's next answer, with its receiver.
    pub(crate) fn poll_message(&mut self, now: Nanos) -> Option<(MemberId, Message)> {
        if self.authority == Authority::Here {
            let (member, time) = self.questions.pop_first()?;
            return Some((
                member,
                Message::new(Kind::Index, time, self.applied.to_be_bytes().into()),
            ));
        }

        let Authority::Member(owner) = self.authority else { return None };
        if now < self.ask_again || self.awaited.is_some() || self.is_confirmed(now, RENEW_MS) {
            return None;
        }
        self.ask_again = now.plus_ms(RETRY_MS);
        Some((owner, Message::new(Kind::IndexRequest, now.0, Vec::new())))
    }

    /// Notes another member's question or answer.
    pub(crate) fn receive(&mut self, from: MemberId, message: &Message) {
        if message.kind == Kind::IndexRequest {
            self.questions.insert(from, message.number);
            return;
        }

        // An answer to the previous process can have a time from before a reboot.
        let asked_at = Nanos(message.number);
        if let Some(index) = message.body.first_chunk()
            && self.authority == Authority::Member(from)
            && asked_at < self.ask_again
        {
            self.awaited.get_or_insert((asked_at, u64::from_be_bytes(*index)));
        }
    }

    /// Returns whether this member has contact with the owner, but no recent confirmation.
    pub(crate) fn is_behind(&self, now: Nanos) -> bool {
        matches!(self.authority, Authority::Member(_)) && !self.is_confirmed(now, VALID_MS)
    }

    pub(crate) fn provenance(&self, now: Nanos) -> Provenance {
        let warning = match self.authority {
            Authority::Unknown | Authority::Witness { has_owner: false } => NO_OWNER,
            _ if self.is_behind(now) => BEHIND,
            _ => "",
        };
        Provenance { warning: warning.to_owned(), epoch: self.epoch, applied_index: self.applied }
    }

    fn is_confirmed(&self, now: Nanos, within_ms: u64) -> bool {
        self.confirmed_at.is_some_and(|at| now < at.plus_ms(within_ms))
    }
}
