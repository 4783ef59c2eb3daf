//! The Raft configuration: voters, learners and joint consensus.

use crate::MemberId;
use std::collections::BTreeSet;

/// The Raft roles of all members at one position in the log.
///
/// While `outgoing` is not empty, the configuration is *joint*: a quorum needs a majority of
/// `voters` and a majority of `outgoing`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The cluster members that vote in Raft.
    pub voters: BTreeSet<MemberId>,
    /// The previous Raft voters, while a membership change is in joint consensus.
    pub outgoing: BTreeSet<MemberId>,
    /// The members that receive the log but do not vote.
    pub learners: BTreeSet<MemberId>,
    /// The members that become Raft learners (non-voting members) when joint consensus ends.
    pub learners_next: BTreeSet<MemberId>,
    /// Whether the Raft leader ends the joint consensus of a membership change automatically.
    pub auto_leave: bool,
}

impl Configuration {
    /// Creates a Raft configuration that has only voters.
    #[must_use]
    pub fn of_voters(voters: impl IntoIterator<Item = MemberId>) -> Self {
        Self { voters: voters.into_iter().collect(), ..Self::default() }
    }

    /// Returns whether the Raft configuration has no members, as on a joining member that has not
    /// heard from the cluster yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.voters.is_empty() && self.learners.is_empty()
    }

    /// Returns whether the Raft configuration is joint, which means that the voters are changing.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns whether `member` is a Raft voter in the current or, during a membership change, the
    /// outgoing configuration.
    #[must_use]
    pub fn is_voter(&self, member: MemberId) -> bool {
        self.voters.contains(&member) || self.outgoing.contains(&member)
    }

    /// Returns whether `member` is a Raft voter or learner.
    #[must_use]
    pub fn contains(&self, member: MemberId) -> bool {
        self.is_voter(member)
            || self.learners.contains(&member)
            || self.learners_next.contains(&member)
    }

    /// Returns all voters and learners, in ID order.
    #[must_use]
    pub fn members(&self) -> BTreeSet<MemberId> {
        let lists = [&self.voters, &self.outgoing, &self.learners, &self.learners_next];
        lists.into_iter().flatten().copied().collect()
    }

    /// Returns the greatest value that a majority of the voters has reached, or `None` if too few
    /// voters have a value. A joint configuration needs a majority of both the old and the new
    /// voters.
    pub fn reached<T: Ord + Copy>(&self, value: impl Fn(MemberId) -> Option<T>) -> Option<T> {
        let half = |members: &BTreeSet<MemberId>| {
            let mut values: Vec<T> = members.iter().filter_map(|member| value(*member)).collect();
            values.sort_unstable_by(|one, other| other.cmp(one));
            values.get(members.len() / 2).copied()
        };
        let incoming = half(&self.voters)?;
        if self.is_joint() {
            half(&self.outgoing).map(|old| old.min(incoming))
        } else {
            Some(incoming)
        }
    }

    /// Returns whether the members that `counts` selects share a member with every majority.
    pub fn meets_every_majority(&self, counts: impl Fn(MemberId) -> bool) -> bool {
        // With an even number of voters half is enough, because the rest alone are not a majority.
        [&self.voters, &self.outgoing]
            .into_iter()
            .all(|voters| voters.iter().filter(|id| !counts(**id)).count() <= voters.len() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> BTreeSet<MemberId> {
        ids.iter().copied().map(MemberId).collect()
    }

    #[test]
    fn joint_configuration_needs_majorities_of_both_old_and_new_voters() {
        let joint = Configuration {
            voters: ids(&[3, 4, 5]),
            outgoing: ids(&[1, 2, 3]),
            ..Configuration::default()
        };
        let only = |known: &'static [u64]| {
            move |member: MemberId| known.contains(&member.0).then_some(member.0)
        };
        assert_eq!(joint.reached(only(&[3, 4, 5])), None, "one of the old voters is no majority");
        assert_eq!(joint.reached(only(&[1, 2, 3])), None, "one of the new voters is no majority");
        assert_eq!(joint.reached(only(&[1, 3, 5])), Some(1), "the weaker half decides");
        assert_eq!(joint.members(), ids(&[1, 2, 3, 4, 5]));
    }

    #[test]
    fn owner_of_a_pair_meets_every_majority_while_the_vote_moves() {
        for (voters, outgoing) in [(ids(&[1, 2]), ids(&[1])), (ids(&[1]), ids(&[1, 2]))] {
            let joint = Configuration { voters, outgoing, ..Configuration::default() };
            assert!(joint.meets_every_majority(|id| id == MemberId(1)));
            assert!(!joint.meets_every_majority(|id| id == MemberId(2)));
        }
    }

    #[test]
    fn learners_do_not_count_toward_a_quorum() {
        let mut configuration = Configuration::of_voters([1, 2].map(MemberId));
        configuration.learners = ids(&[3]);
        let all = |member: MemberId| Some(member.0);
        assert_eq!(configuration.reached(all), Some(1), "both of two");
        assert!(configuration.contains(MemberId(3)) && !configuration.is_voter(MemberId(3)));
        assert_eq!(Configuration::default().reached(all), None);
    }
}
