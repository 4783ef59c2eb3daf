//! Tells a new leader when an earlier leader's lease ended, on that earlier leader's clock.
//!
//! A member cannot measure how long a leader went on without it, because its own machine may have
//! been paused or rolled back. The members that upheld the lease know. Each member remembers when
//! its last promise of each recent term ended, counted from the leader's send time as in
//! [`lease`](crate::lease), and its votes carry these times.
//!
//! # Why no lease of the term ended later
//!
//! Each lease of term T rests on the promises of a quorum. The members that the new leader counts
//! meet every quorum, so one of them, F, made such a promise. F answered in a later term, so it makes
//! no more promises for T, and the time that it reports is not before the end of that lease.
//!
//! * If the lease was computed with an older configuration, a quorum of the next one has received
//!   the entry that changed it. The proof for membership changes in `lease` applies.
//! * A process knows nothing of its predecessor's promises. It therefore counts only if it has heard
//!   the leader of T itself. That message was sent later than those to the predecessor, apart from
//!   the time that a message can spend in flight.
//! * A process also counts if it has followed the leader of an earlier term, because its predecessor
//!   then never reached T. It forgets the oldest terms first, so it still knows its promises for T.
//!
//! Like Raft, this assumes that F is not itself rolled back together with its memory.

use crate::Replica;
use crate::envelope::Envelope;
use crate::generated::LeaseEnd;
use holdfast_cluster::{Configuration, MemberId, Mutation, mutated};
use holdfast_packet::Nanos;
use raft::eraftpb::MessageType;
use std::collections::BTreeMap;

/// The number of terms that a member remembers. Several leaders in a row may fail to become the
/// owner, and a witness never does.
pub(crate) const TERMS_MAX: usize = 8;

/// The answers to this member's vote requests in one term.
struct Election {
    term: u64,
    /// The configuration at the election. The new leader may change it before it asks.
    configuration: Configuration,
    answers: BTreeMap<MemberId, Vec<LeaseEnd>>,
}

/// The ends of this process's promises, and of those that the voters have reported.
#[derive(Default)]
pub(crate) struct LeaseEnds {
    own: BTreeMap<u64, Nanos>,
    election: Option<Election>,
}

impl LeaseEnds {
    /// Records a promise that lets the leader of `term` hold its lease until `end` at most.
    pub(crate) fn promise(&mut self, term: u64, end: Nanos) {
        let known = self.own.entry(term).or_insert(end);
        *known = end.max(*known);
        if self.own.len() > TERMS_MAX {
            self.own.pop_first();
        }
    }

    /// Returns the ends that a vote carries.
    pub(crate) fn report(&self) -> Vec<LeaseEnd> {
        self.own.iter().map(|(&term, end)| LeaseEnd { term, end_ns: end.0 }).collect()
    }

    /// Records the ends in a message, if it answers a vote request of the current `term`.
    pub(crate) fn learn(&mut self, envelope: &Envelope, term: u64, configuration: &Configuration) {
        if envelope.message.get_msg_type() != MessageType::MsgRequestVoteResponse
            || envelope.term != term
        {
            return;
        }

        self.election.take_if(|election| election.term != term);
        let election = self.election.get_or_insert_with(|| Election {
            term,
            configuration: configuration.clone(),
            answers: BTreeMap::new(),
        });
        election.answers.insert(envelope.from, envelope.lease_ends.clone());
    }

    fn latest(&self, term: u64, own_id: MemberId) -> Option<Nanos> {
        let election = self.election.as_ref().filter(|election| election.term > term)?;
        let mut reports = election.answers.clone();
        reports.insert(own_id, self.report());

        let knows_term = |id: MemberId| {
            reports.get(&id).is_some_and(|ends| ends.iter().any(|end| end.term <= term))
        };
        if !election.configuration.meets_every_majority(knows_term) {
            return None;
        }

        let ends = reports.values().flatten().filter(|end| end.term == term);
        ends.map(|end| Nanos(end.end_ns)).max()
    }
}

impl Replica {
    /// Returns the end of this process's last promise to the leader of `term`, on that leader's
    /// clock. Other members may have promised more.
    #[must_use]
    pub fn promise_end(&self, term: u64) -> Option<Nanos> {
        self.lease_ends.own.get(&term).copied()
    }

    /// Returns a time on the clock of the leader of an earlier `term`, after which that leader held
    /// no lease. Returns `None` if too many of the members that elected this one have restarted since.
    #[must_use]
    pub fn lease_end(&self, term: u64) -> Option<Nanos> {
        if mutated(Mutation::VotersLeaseEndsIgnored) {
            return self.promise_end(term);
        }
        self.lease_ends.latest(term, self.config.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: MemberId = MemberId(1);
    const TERM: u64 = 7;

    /// Returns the end of [`TERM`] for a member of five that has promised until 10, if the next
    /// members have answered in `election` with these terms and ends.
    fn latest(election: u64, answers: &[(u64, u64)]) -> Option<Nanos> {
        let answers = answers.iter().map(|&(term, end_ns)| vec![LeaseEnd { term, end_ns }]);
        let mut ends = LeaseEnds::default();
        ends.promise(TERM, Nanos(10));
        ends.election = Some(Election {
            term: election,
            configuration: Configuration::of_voters((1..=5).map(MemberId)),
            answers: (2..=5).map(MemberId).zip(answers).collect(),
        });
        ends.latest(TERM, OWN)
    }

    #[test]
    fn lease_end_is_the_latest_promise_of_a_majority_that_remembers_the_term() {
        assert_eq!(latest(9, &[(TERM, 30), (TERM, 20)]), Some(Nanos(30)));
        assert_eq!(latest(9, &[(TERM, 5), (TERM, 6)]), Some(Nanos(10)));
        assert_eq!(latest(9, &[(TERM, 30), (6, 99)]), Some(Nanos(30)), "a voter was cut off");
        assert_eq!(latest(9, &[(TERM, 30), (8, 20)]), None, "a voter may have restarted");
        assert_eq!(latest(TERM, &[(TERM, 30), (TERM, 20)]), None, "the voters may promise more");
    }

    #[test]
    fn member_reports_its_latest_promise_in_each_of_the_last_terms() {
        let (mut ends, last) = (LeaseEnds::default(), TERMS_MAX as u64);
        for term in 0..=last {
            ends.promise(term, Nanos(20));
            ends.promise(term, Nanos(10));
        }

        let expected: Vec<_> = (1..=last).map(|term| LeaseEnd { term, end_ns: 20 }).collect();
        assert_eq!(ends.report(), expected);
    }
}
