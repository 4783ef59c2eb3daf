//! Decides whether a new leader's log is complete. This upholds invariant 2 ("commit before use")
//! when disks are restored from a backup.
//!
//! Raft assumes that disks keep synced data. A restored data directory or a rolled-back VM breaks
//! this assumption, and the stored bytes do not show it. Acknowledged entries may be gone,
//! including grants of sequence numbers that were already used. A cluster-wide power failure looks
//! exactly the same. A leader therefore checks which members elected it:
//!
//! ```text
//!   a process starts     the owner hears from it        a leader is elected
//!   and picks a    ----> Started{member, number}  ----> did a majority of registered members vote?
//!   random number        is committed: the member       yes: keep the keys
//!                        is *registered*                no:  retire all keys
//! ```
//!
//! # Why no sequence number is used twice
//!
//! Let a grant `e` be committed in term T0 by a majority that stored it, and let L be elected in a
//! later term T by a majority of registered members. The two majorities share a member F (for joint
//! configurations, see [`lease`](crate::lease)).
//!
//! 1. *F has been running since it stored `e`.* Then F had `e` when it voted, because a disk is not
//!    restored under a running process. L has F's last entry (see below), so L has `e`.
//! 2. *F has restarted since.* Then its log has the entry `s` that registers its current process.
//!    An owner O, whose ownership claim was already applied, wrote `s` after that process started.
//!    If O wrote `s` in term T0, then `e` precedes `s` in O's log, and so in F's log. If O wrote
//!    `s` in a later term, either O was elected by registered members and has `e` by this same
//!    proof, or O's claim, which precedes `s`, retired the keys to which `e` applies. In both cases
//!    L's log contains the same entries.
//!
//! Raft's rule that F votes only for a log that is at least as recent is not enough here. A leader
//! that lacks `e` may fail before it claims ownership, and its first entry makes a log look recent
//! and can overwrite `e`. F's vote therefore counts only if L has F's last entry and none of F's
//! entries were overwritten. Entries from a term before the last applied claim are exempt, because
//! that owner either had `e` or retired its keys.
//!
//! With an even number of voters, half is enough, because any half also intersects every majority.
//!
//! So L knows of every sequence number granted under the keys that it may use. Without such a
//! majority, L uses none of these keys. An O of an *earlier* term would be a deposed leader that
//! has not noticed yet. Such a leader notices within two election timeouts, and a member cannot be
//! stopped, restored and restarted in less time.
//!
//! The proof does not cover a machine that is rolled back together with its memory. Such a member
//! does not notice the rollback, but acts on its old state only until its old lease expires.

use crate::Replica;
use crate::envelope::Envelope;
use crate::store::LogStore;
use holdfast_cluster::{Configuration, MemberId, Mutation, ProcessIdentity, State, mutated};
use holdfast_packet::Nanos;
use raft::Raft;
use raft::eraftpb::MessageType;
use std::collections::BTreeMap;

/// The result of checking whether a new Raft leader's log has every committed reservation of ESP
/// sequence numbers. Disks that were restored from a backup may have lost some.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuity {
    /// The Raft leader's log has every committed reservation of ESP sequence numbers, so the
    /// existing Child SA keys can still be used.
    Complete,
    /// The Raft leader's log may lack reservations of ESP sequence numbers, so no existing Child SA
    /// key may be used, or a nonce could repeat.
    MaybeIncomplete,
    /// It is not known yet whether the new Raft leader's log is complete, because more members may
    /// still answer its vote request. Check again later.
    Undecided,
}

/// The evidence about the candidate's log in a response to a vote request.
#[derive(Clone, Copy, Debug)]
enum Vote {
    /// The vote was refused, or the voter may have lost entries.
    Unreliable,
    /// The candidate has every entry of the voter.
    Covered,
    /// The candidate lacks the voter's last entry, which has this term.
    Lacks(u64),
}

/// The evidence of lost entries, in this member's own log and in the votes that it has received.
#[derive(Default)]
pub(crate) struct LogEvidence {
    /// The highest term of an entry that a leader has made this process discard.
    overwritten_term: Option<u64>,
    /// The term of this member's most recent vote request.
    term: u64,
    /// The response of each member that answered the vote request.
    votes: BTreeMap<MemberId, Vote>,
    /// The time of the first check in this Raft term of whether the leader's log is complete.
    asked: Option<Nanos>,
}

impl LogEvidence {
    fn enter(&mut self, term: u64) {
        if self.term != term {
            (self.term, self.asked) = (term, None);
            self.votes.clear();
        }
    }

    /// Notes whether a leader's message has removed the entry that was the `last` one before it.
    pub(crate) fn note_overwrite(&mut self, raft: &Raft<LogStore>, last: (u64, u64)) {
        if !has_entry(raft, last) {
            self.overwritten_term = self.overwritten_term.max(Some(last.1));
        }
    }

    pub(crate) fn record_vote(&mut self, raft: &Raft<LogStore>, envelope: &Envelope) {
        let message = &envelope.message;
        if message.get_msg_type() == MessageType::MsgRequestVoteResponse
            && message.term == raft.term
        {
            let vote = if message.reject || !envelope.registered {
                Vote::Unreliable
            } else if has_entry(raft, (message.index, message.log_term)) {
                Vote::Covered
            } else {
                Vote::Lacks(message.log_term)
            };
            self.enter(message.term);
            self.votes.insert(envelope.from, vote);
        }
    }

    fn has_kept_entries(&self, state: &State) -> bool {
        self.overwritten_term.is_none_or(|term| precedes_claim(state, term))
    }

    /// Returns whether `wait_ns` have passed since the first call in this term.
    fn has_waited(&mut self, now: Nanos, wait_ns: u64) -> bool {
        now.since(*self.asked.get_or_insert(now)) >= wait_ns
    }

    /// Adds the leader's own vote and counts all votes. Missing votes are awaited for `wait_ns`.
    fn judge(
        &mut self,
        (own, vote): (MemberId, Vote),
        configuration: &Configuration,
        state: &State,
        now: Nanos,
        wait_ns: u64,
    ) -> Continuity {
        self.votes.insert(own, vote);
        let counts = |id: MemberId| match self.votes.get(&id) {
            None | Some(Vote::Unreliable) => false,
            Some(Vote::Covered) => true,
            // A predecessor's claim may have been applied only since the election.
            Some(Vote::Lacks(term)) => precedes_claim(state, *term),
        };
        if configuration.meets_every_majority(counts) {
            return Continuity::Complete;
        }
        let mut voters = configuration.voters.union(&configuration.outgoing);
        if self.has_waited(now, wait_ns) || voters.all(|id| self.votes.contains_key(id)) {
            Continuity::MaybeIncomplete
        } else {
            Continuity::Undecided
        }
    }
}

fn precedes_claim(state: &State, term: u64) -> bool {
    state.owner().is_some_and(|owner| term < owner.epoch.0)
}

fn has_entry(raft: &Raft<LogStore>, (index, term): (u64, u64)) -> bool {
    let log = &raft.raft_log;
    index == 0 || log.match_term(index.max(log.first_index().saturating_sub(1)), term)
}

impl Replica {
    /// Returns the boot counter and the random number that identify this run of the member's
    /// daemon.
    pub(crate) fn process_identity(&self) -> ProcessIdentity {
        ProcessIdentity { incarnation: self.config.incarnation, process: self.config.process }
    }

    /// Returns whether an active node has recorded this run of the daemon in the Raft log.
    pub(crate) fn is_registered(&self) -> bool {
        self.state.membership().process(self.config.id) == Some(self.process_identity())
    }

    /// Returns whether this member still has every entry that it has stored and that may matter.
    pub(crate) fn has_intact_log(&self) -> bool {
        self.is_registered() && self.evidence.has_kept_entries(&self.state)
    }

    /// Returns the index and the term of the last log entry.
    pub(crate) fn last_entry(&self) -> (u64, u64) {
        let log = &self.node.raft.raft_log;
        (log.last_index(), log.last_term())
    }

    /// Returns whether the log, or the snapshot before it, is known to have this entry.
    pub fn has_entry(&self, entry: (u64, u64)) -> bool {
        has_entry(&self.node.raft, entry)
    }

    /// Checks whether this Raft leader's log provably has every reservation of ESP sequence
    /// numbers, so that the existing Child SA keys stay safe to use. A state from before the marks
    /// never counts as complete; see `migration`.
    pub fn continuity(&mut self, now: Nanos) -> Continuity {
        if self.is_below_floor() {
            return Continuity::Undecided;
        }
        if !self.is_migrated() && !mutated(Mutation::MigrationKeepsKeys) {
            return Continuity::MaybeIncomplete;
        }
        if !self.is_migrated() || mutated(Mutation::ContinuityAssumed) {
            return Continuity::Complete;
        }

        let (term, own) = (self.term(), self.config.id);
        let wait_ns = self.config.timing.promise_ns();
        self.evidence.enter(term);
        let vote = if self.has_intact_log() { Vote::Covered } else { Vote::Unreliable };
        self.evidence.judge((own, vote), &self.configuration, &self.state, now, wait_ns)
    }

    /// Makes a Raft leader whose term is below `floor` step down and jump to term `floor`. Returns
    /// whether it stepped down.
    ///
    /// Hosts such as targets then see the next owner as newer than any owner that they remember,
    /// even if this log was rolled back and has lost that owner. The member waits for a normal
    /// election, because a forced election could end another leader's lease early.
    pub fn skip_terms(&mut self, now: Nanos, floor: u64) -> bool {
        if !self.is_leader() || self.term() >= floor {
            return false;
        }
        self.give_up_lease(self.term());
        self.node.raft.become_follower(floor, raft::INVALID_ID);
        self.drive(now);
        true
    }

    /// Returns the members whose current run of the daemon this owner has heard from but has not
    /// yet recorded in the Raft log.
    pub(crate) fn unregistered_processes(&self) -> Vec<(MemberId, ProcessIdentity)> {
        let membership = self.state.membership();
        if self.state.owner() != Some(self.owner_claim()) {
            return Vec::new();
        }
        let heard = |id: MemberId| {
            if id == self.config.id {
                Some(self.process_identity())
            } else {
                self.peers.info(id)?.process_identity()
            }
        };
        let all = self.configuration.members().into_iter();
        let heard = all.filter_map(|id| Some((id, heard(id)?)));
        heard
            .filter(|(id, start)| {
                membership.process(*id) != Some(*start) && self.holds_marks(*id, *start)
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Continuity::{Complete, MaybeIncomplete, Undecided};
    use super::*;
    use crate::testing::{Conditions, Network};
    use crate::{MarkHolders, Timing};
    use holdfast_cluster::{Command, MemberCommand, level};
    use raft::eraftpb::Message;

    /// Returns a settled cluster of three, its owner and its two standbys.
    fn cluster(conditions: Conditions) -> (Network, [MemberId; 3]) {
        let mut network = Network::new(3, 1, conditions);
        let owner = network.run_until_owned();
        network.run_for_ms(200);
        (network, [0, 1, 2].map(|offset| MemberId((owner.0 - 1 + offset) % 3 + 1)))
    }

    /// Returns the vote of a registered member that has the same log as the leader.
    fn vote(leader: &Replica, from: MemberId) -> Envelope {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgRequestVoteResponse);
        message.term = leader.term();
        (message.index, message.log_term) = leader.last_entry();
        Envelope {
            from,
            term: leader.term(),
            sent: Nanos::ZERO,
            echo: None,
            registered: true,
            promise_ns: 0,
            process: 0,
            forgotten_until: 0,
            lease_ends: Vec::new(),
            origin: crate::origin::Origin::Unknown,
            member_info: None,
            message,
        }
    }

    /// Returns the verdicts at the first check, just before the end of the wait, and at its end.
    fn verdicts(leader: &mut Replica, votes: &[Envelope]) -> [Continuity; 3] {
        leader.evidence = LogEvidence::default();
        votes.iter().for_each(|vote| leader.evidence.record_vote(&leader.node.raft, vote));

        let wait_ns = Timing::DEFAULT.promise_ns();
        [0, wait_ns - 1, wait_ns].map(|ns| leader.continuity(Nanos::from_secs(1).plus_ns(ns)))
    }

    #[test]
    fn vote_proves_the_log_only_if_it_is_granted_registered_current_and_covered() {
        let (mut network, [owner, voter, _]) = cluster(Conditions::default());
        let leader = network.replica_mut(owner).unwrap();
        let mut verdicts_with = |change: fn(&mut Envelope)| {
            let mut vote = vote(leader, voter);
            change(&mut vote);
            verdicts(leader, &[vote])
        };

        assert_eq!(verdicts_with(|_| {}), [Complete; 3]);
        assert_eq!(verdicts_with(|it| it.message.index = 0), [Complete; 3], "an empty log");
        assert_eq!(verdicts_with(|it| it.message.log_term -= 1), [Complete; 3], "before the claim");

        let unproven = [Undecided, Undecided, MaybeIncomplete];
        assert_eq!(verdicts_with(|it| it.message.reject = true), unproven);
        assert_eq!(verdicts_with(|it| it.registered = false), unproven);
        assert_eq!(verdicts_with(|it| it.message.term -= 1), unproven);
        assert_eq!(verdicts_with(|it| it.message.index += 1), unproven);
        assert_eq!(verdicts_with(|it| it.message.set_msg_type(MessageType::MsgAppend)), unproven);
    }

    #[test]
    fn leader_does_not_wait_once_every_voter_has_answered() {
        let (mut network, [owner, voters @ ..]) = cluster(Conditions::default());
        let leader = network.replica_mut(owner).unwrap();
        let votes = voters.map(|id| Envelope { registered: false, ..vote(leader, id) });
        assert_eq!(verdicts(leader, &votes), [MaybeIncomplete; 3]);
    }

    #[test]
    fn votes_and_the_wait_begin_again_in_each_term() {
        let mut evidence = LogEvidence::default();
        evidence.votes.insert(MemberId(1), Vote::Covered);
        assert!(!evidence.has_waited(Nanos(0), 5));

        evidence.enter(1);
        assert!(evidence.votes.is_empty());
        assert!(!evidence.has_waited(Nanos(5), 5));
    }

    #[test]
    fn log_is_intact_until_an_entry_since_the_last_claim_is_overwritten() {
        let (mut network, [_, standby, _]) = cluster(Conditions::default());
        let replica = network.replica_mut(standby).unwrap();
        let (index, term) = replica.last_entry();
        assert_eq!((index, term), (replica.state().applied(), replica.term()));

        let entries = [(index, term), (index, term - 1), (index + 1, term)];
        assert_eq!(entries.map(|entry| replica.has_entry(entry)), [true, false, false]);
        let is_intact = entries.map(|last| {
            replica.evidence.note_overwrite(&replica.node.raft, last);
            replica.has_intact_log()
        });
        assert_eq!(is_intact, [true, true, false]);
    }

    #[test]
    fn restarted_member_has_no_intact_log_until_it_holds_the_marks_and_is_registered() {
        let (mut network, ids @ [owner, restarted, _]) = cluster(Conditions::default());
        let report_holders = |network: &mut Network| {
            let processes = ids.map(|id| (id, network.replica(id).unwrap().process())).into();
            network.with_replica(owner, |it, now| {
                let flushed = Some(it.configured_at());
                it.set_mark_holders(now, MarkHolders { term: it.term(), processes, flushed });
            });
            network.run_for_ms(500);
        };
        report_holders(&mut network);

        network.crash(restarted);
        network.start(restarted);
        network.run_for_ms(500);
        let replica = network.replica(restarted).unwrap();
        assert!(!replica.has_intact_log());
        assert_eq!(replica.unregistered_processes(), [], "only an owner registers");

        report_holders(&mut network);
        assert!(network.replica(restarted).unwrap().has_intact_log());
        assert_eq!(network.replica(owner).unwrap().unregistered_processes(), []);
    }

    #[test]
    fn no_vote_lets_a_leader_keep_the_keys_of_a_state_from_before_the_marks() {
        let (mut network, [owner, voter, _]) = cluster(Conditions::default());
        let leader = network.replica_mut(owner).unwrap();
        let votes = [vote(leader, voter)];
        assert_eq!(verdicts(leader, &votes), [Complete; 3]);

        leader.state.rewind_to_horizons();
        assert_eq!(verdicts(leader, &votes), [Undecided; 3]);

        let raise = Command::Members(MemberCommand::RaiseLevel(level::FLOOR));
        leader.state.apply(leader.state.applied() + 1, &raise);
        assert_eq!(verdicts(leader, &votes), [MaybeIncomplete; 3]);
    }

    #[test]
    fn only_a_leader_below_the_floor_skips_terms_and_gives_up_its_lease() {
        let (mut network, [owner, standby, _]) = cluster(Conditions::default());
        let term = network.replica(owner).unwrap().term();
        let mut skip = |id, floor| {
            network.with_replica(id, |it, now| {
                (it.skip_terms(now, floor), it.term(), it.lease_until(now).is_some())
            })
        };

        assert_eq!(skip(standby, term + 9), Some((false, term, false)));
        assert_eq!(skip(owner, term), Some((false, term, true)));
        assert_eq!(skip(owner, term + 9), Some((true, term + 9, false)));
    }
}
