//! The membership recorded in the log: the members' addresses and roles, the change in progress,
//! and the removed members.
//!
//! ```text
//!   BeginMemberChange ----> learner added ----> caught up ----> joint ----> new voters only
//!     (one at a time)       (Raft entry)        (the leader      (Raft       (Raft entry; the
//!                                                waits)           entry)      change is done)
//! ```
//!
//! The second member of a cluster stays a learner, and `Joined` completes its addition.
//!
//! The leader derives the Raft entries from this state, so the next leader can continue a change. A
//! removed ID is never reused, because a member with that ID may have lost entries that it
//! acknowledged.

mod codec;

use crate::effect::{Effect, Refusal};
use crate::{Configuration, Incarnation, InvitationCommand, Invitations, MemberId, State, limits};
use std::collections::{BTreeMap, BTreeSet};

/// A cluster member's addresses and role, as recorded in the Raft log. Each address has the form
/// `ADDRESS:PORT`, which this crate does not parse.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRecord {
    /// The address on which the member listens for other members.
    pub address: String,
    /// Whether the member is a witness, which votes but never becomes the owner.
    pub witness: bool,
    /// The address on which the member listens on the second link; empty without that link.
    pub second_address: String,
    /// The address on which the member listens for target agents; empty if it does not listen.
    pub agent_address: String,
    /// The member's priority for becoming the owner. The highest value wins, then the lowest ID.
    pub preference: u8,
}

impl MemberRecord {
    /// Creates a record with only the first address and the role.
    #[must_use]
    pub fn new(address: impl Into<String>, witness: bool) -> Self {
        Self { address: address.into(), witness, ..Self::default() }
    }

    /// Returns whether every address is short enough for the log.
    #[must_use]
    pub fn fits(&self) -> bool {
        let addresses = [&self.address, &self.second_address, &self.agent_address];
        addresses.iter().all(|address| address.len() <= limits::MEMBER_ADDRESS_BYTES_MAX)
    }
}

/// A membership change in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberChange {
    /// The index of the Raft log entry that started the membership change.
    pub begun: u64,
    /// The member that is joining the cluster.
    pub add: Option<MemberId>,
    /// The member that is being removed from the cluster.
    pub remove: Option<MemberId>,
}

/// The identity of one run of a cluster member's daemon: its boot counter and a random number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessIdentity {
    /// The boot counter that the cluster member stores on its disk.
    pub incarnation: Incarnation,
    /// A random number chosen at startup. It distinguishes processes whose boot counters are equal
    /// because a disk was restored.
    pub process: u64,
}

/// The cluster's members and feature level, as recorded in the Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub(crate) level: u32,
    pub(crate) generation: u64,
    /// The Raft configuration. Until it is recorded, the members in the configuration file vote.
    pub(crate) configuration: Option<Configuration>,
    pub(crate) records: BTreeMap<MemberId, MemberRecord>,
    pub(crate) retired: BTreeSet<MemberId>,
    pub(crate) change: Option<MemberChange>,
    pub(crate) processes: BTreeMap<MemberId, ProcessIdentity>,
    pub(crate) uses_marks: bool,
    pub(crate) reconfigurations: u64,
    pub(crate) creation_term: u64,
    pub(crate) invitations: Invitations,
    pub(crate) revocations: crate::Revocations,
    pub(crate) api: crate::ApiAccess,
}

impl Membership {
    /// Returns how many times the membership was overridden with force-quorum.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns how often the Raft configuration has changed. Of two members
    /// that each believe to have the only vote, the one with the lower number has an old disk.
    #[must_use]
    pub fn reconfigurations(&self) -> u64 {
        self.reconfigurations
    }

    /// Returns the Raft term in which the cluster was created, once its members are recorded. It is 0
    /// if the release that created the cluster did not record it.
    #[must_use]
    pub fn creation_term(&self) -> Option<u64> {
        self.configuration.as_ref().map(|_| self.creation_term)
    }

    /// Returns the Raft configuration (voters and learners), once it is recorded.
    #[must_use]
    pub fn configuration(&self) -> Option<&Configuration> {
        self.configuration.as_ref()
    }

    /// Returns a cluster member's address and role.
    #[must_use]
    pub fn record(&self, member: MemberId) -> Option<&MemberRecord> {
        self.records.get(&member)
    }

    /// Returns the address and role of every member, in ID order.
    pub fn records(&self) -> impl ExactSizeIterator<Item = (MemberId, &MemberRecord)> {
        self.records.iter().map(|(member, record)| (*member, record))
    }

    /// Returns whether `member` was removed from the cluster and may not rejoin.
    #[must_use]
    pub fn is_retired(&self, member: MemberId) -> bool {
        self.retired.contains(&member)
    }

    /// Returns whether the CA whose public key has the digest `pin` was replaced.
    #[must_use]
    pub fn is_ca_retired(&self, pin: &[u8]) -> bool {
        self.revocations.retired_cas().iter().any(|retired| retired == pin)
    }

    /// Returns the IDs of removed members, in ascending order.
    pub fn retired(&self) -> impl ExactSizeIterator<Item = MemberId> {
        self.retired.iter().copied()
    }

    /// Returns the identity of the latest daemon process of `member` that an active node has
    /// recorded in the Raft log. Every entry that earlier processes of that member had stored
    /// precedes this record in the log.
    #[must_use]
    pub fn process(&self, member: MemberId) -> Option<ProcessIdentity> {
        self.processes.get(&member).copied()
    }

    /// Returns whether the marks protect against replays. No owner serves before they do.
    #[must_use]
    pub const fn uses_marks(&self) -> bool {
        self.uses_marks
    }

    /// Returns the change of the cluster's membership that is in progress, if any.
    #[must_use]
    pub fn change(&self) -> Option<MemberChange> {
        self.change
    }

    /// Returns the invitations for new members and target agents.
    #[must_use]
    pub const fn invitations(&self) -> &Invitations {
        &self.invitations
    }

    /// Returns whether `member` is recorded as a witness, which votes but never becomes the owner.
    #[must_use]
    pub fn is_witness(&self, member: MemberId) -> bool {
        self.record(member).is_some_and(|record| record.witness)
    }

    fn has_other_full_member(&self, without: MemberId) -> bool {
        let votes = |id| self.configuration.as_ref().is_some_and(|it| it.voters.contains(&id));
        let counts = |id| id != without && (self.rules().keeps_learners() || votes(id));
        self.records().any(|(id, record)| counts(id) && !record.witness)
    }

    fn raise_level(&mut self, level: u32) -> Vec<Effect> {
        self.level = self.level.max(level);
        Vec::new()
    }

    /// Records the cluster's initial members, from the configuration file, in the replicated state.
    /// Only the first call has an effect.
    fn record_all(&mut self, term: u64, members: &[(MemberId, MemberRecord)]) -> Vec<Effect> {
        if self.configuration.is_some() {
            return Vec::new();
        }
        self.creation_term = term;
        self.records = members.iter().cloned().collect();
        self.configuration = Some(Configuration::of_voters(self.records.keys().copied()));
        vec![Effect::MembersChanged]
    }

    fn begin(
        &mut self,
        begun: u64,
        add: Option<&(MemberId, MemberRecord)>,
        remove: Option<MemberId>,
    ) -> Result<Vec<Effect>, Refusal> {
        let Some(configuration) = &self.configuration else {
            return Err(Refusal::MembersNotRecorded);
        };
        if self.change.is_some() || configuration.is_joint() {
            return Err(Refusal::MemberChangeUnderWay);
        }
        if let Some((member, record)) = add {
            if self.retired.contains(member) {
                return Err(Refusal::MemberRetired(*member));
            }
            if configuration.contains(*member) || member.0 == 0 {
                return Err(Refusal::MemberExists(*member));
            }
            if !record.fits() {
                return Err(Refusal::TooLarge("the address of a member"));
            }
            let leaving = usize::from(remove.is_some());
            if configuration.voters.len().saturating_sub(leaving) >= limits::MEMBERS_MAX {
                return Err(Refusal::TooManyMembers);
            }
        }
        if let Some(member) = remove {
            if !configuration.contains(member) {
                return Err(Refusal::NoSuchMember(member));
            }
            let joins = add.is_some_and(|(_, record)| !record.witness);
            if !self.has_other_full_member(member) && !joins {
                return Err(Refusal::LastFullMember(member));
            }
            if self.retired.len() >= limits::RETIRED_MEMBERS_MAX {
                return Err(Refusal::TooManyMembers);
            }
        }
        if add.is_none() && remove.is_none() {
            return Err(Refusal::TooLarge("a change of nothing"));
        }
        if let Some((member, record)) = add {
            self.records.insert(*member, record.clone());
        }
        let add = add.map(|(member, _)| *member);
        self.change = Some(MemberChange { begun, add, remove });
        Ok(vec![Effect::MembersChanged])
    }

    /// Begins to remove a revoked member, or bans its ID if it is not in the cluster.
    pub(crate) fn expel(&mut self, index: u64, member: MemberId) -> Result<(), Refusal> {
        let is_configured = self.configuration.as_ref().is_none_or(|all| all.contains(member));
        if is_configured || self.records.contains_key(&member) {
            return self.begin(index, None, Some(member)).map(drop);
        }
        self.retired.insert(member);
        Ok(())
    }

    /// Replaces a member's addresses and preference. Its role stays, because the role decides
    /// whether the member may hold a lease.
    fn update(&mut self, member: MemberId, record: &MemberRecord) -> Result<Vec<Effect>, Refusal> {
        let known = self.records.get_mut(&member).ok_or(Refusal::NoSuchMember(member))?;
        if !record.fits() {
            return Err(Refusal::TooLarge("the address of a member"));
        }
        *known = MemberRecord { witness: known.witness, ..record.clone() };
        Ok(vec![Effect::MembersChanged])
    }

    /// Completes the addition of a member that stays a learner.
    fn finish_join(&mut self, member: MemberId) -> Result<Vec<Effect>, Refusal> {
        let has = |id| self.configuration.as_ref().is_some_and(|all| all.contains(id));
        let is_done = |change: MemberChange| {
            change.add == Some(member) && has(member) && !change.remove.is_some_and(has)
        };
        if !self.change.is_some_and(is_done) {
            return Err(Refusal::NoMemberChange);
        }
        self.change = None;
        Ok(vec![Effect::MembersChanged])
    }

    /// Cancels the membership change in progress. The joining member is removed again, and the
    /// leaving member stays.
    fn cancel(&mut self) -> Result<Vec<Effect>, Refusal> {
        let (Some(change), Some(configuration)) = (self.change, &self.configuration) else {
            return Err(Refusal::NoMemberChange);
        };
        if self.revocations.members().any(|member| change.remove == Some(member)) {
            return Err(Refusal::TooLateToCancel);
        }
        let joined = change.add.filter(|member| configuration.learners.contains(member));
        let begun = change.add.filter(|member| !configuration.contains(*member));
        match (joined, begun) {
            (Some(member), _) => {
                // A learner that kept its record would stay if its removal were cancelled too.
                if self.rules().keeps_learners() {
                    self.records.remove(&member);
                }
                self.change = Some(MemberChange { add: None, remove: Some(member), ..change });
            }
            // If the entry that adds the learner is already in the log, the leader removes the
            // learner.
            (None, Some(member)) => {
                self.records.remove(&member);
                self.change = None;
            }
            // A removal has nothing to undo until the configuration becomes joint.
            (None, None) if !configuration.is_joint() && change.add.is_none() => self.change = None,
            (None, None) => return Err(Refusal::TooLateToCancel),
        }
        Ok(vec![Effect::MembersChanged])
    }

    /// Records in the replicated state which daemon process each member currently runs, ignoring
    /// members that have been removed.
    fn register_processes(&mut self, starts: &[(MemberId, ProcessIdentity)]) -> Vec<Effect> {
        let known = |id: &MemberId| self.configuration.as_ref().is_none_or(|all| all.contains(*id));
        let present: Vec<_> = starts.iter().copied().filter(|(id, _)| known(id)).collect();
        self.processes.extend(present);
        Vec::new()
    }

    /// Applies a new Raft configuration, and permanently bans the IDs of the members that it no
    /// longer contains.
    fn configure(&mut self, configuration: Configuration) -> Vec<Effect> {
        if let Some(change) = self.change {
            let joined = change.add.is_none_or(|member| configuration.voters.contains(&member));
            let left = change.remove.is_none_or(|member| !configuration.contains(member));
            if joined && left && !configuration.is_joint() {
                self.change = None;
            }
        }
        let before = self.configuration.take().unwrap_or_default().members();
        for member in before.into_iter().filter(|member| !configuration.contains(*member)) {
            self.records.remove(&member);
            self.processes.remove(&member);
            self.retired.insert(member);
        }
        self.configuration = Some(configuration);
        if self.rules().counts_reconfigurations() {
            self.reconfigurations = self.reconfigurations.saturating_add(1);
        }
        vec![Effect::MembersChanged]
    }

    /// Makes `survivor` the cluster's only member. `first` lists the configured members, which a
    /// new Raft log may not have recorded yet.
    pub(crate) fn force(&mut self, survivor: MemberId, first: &[MemberId]) {
        let before = self.configuration.take().unwrap_or_default().members();
        let known = self.records.keys().chain(first).copied().chain(before);
        let others = known.filter(|id| *id != survivor);
        self.retired.extend(others.collect::<Vec<_>>());
        self.records.retain(|id, _| *id == survivor);
        self.processes.clear();
        self.invitations.withdraw_all();
        // The log may lack the revocation of a token, or of the API's CA.
        self.api.tokens.clear();
        self.api.turn_off();
        self.revocations.pardon(survivor);
        self.configuration = Some(Configuration::of_voters([survivor]));
        self.change = None;
        self.generation = self.generation.saturating_add(1);
    }
}

/// A Raft log command that changes the cluster's membership or feature level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberCommand {
    /// Raises the cluster's feature level to a level that every member supports.
    RaiseLevel(u32),
    /// Records the initial members from the configuration file. Only earlier releases write this.
    Record(Vec<(MemberId, MemberRecord)>),
    /// Records the initial members, and distinguishes the new cluster from any earlier one.
    Create {
        /// The proposing leader's Raft term, which is never 0.
        term: u64,
        /// The members in the configuration file.
        members: Vec<(MemberId, MemberRecord)>,
    },
    /// Starts adding a member, removing a member, or both.
    Begin {
        /// The member to add, whose ID must never have been used before.
        add: Option<(MemberId, MemberRecord)>,
        /// The cluster member to remove permanently.
        remove: Option<MemberId>,
    },
    /// Cancels the membership change in progress.
    Cancel,
    /// Records in the Raft log the members' newly started daemon processes from which the active
    /// node has heard.
    Started(Vec<(MemberId, ProcessIdentity)>),
    /// Makes all later owners start at the marks. Only the listed processes stay registered, and only
    /// earlier releases list any.
    UseMarks(Vec<(MemberId, ProcessIdentity)>),
    /// Replaces a member's addresses and preference with those that the member advertises.
    Update(MemberId, MemberRecord),
    /// Completes the addition of the second member of a cluster, which stays a learner.
    Joined(MemberId),
    /// Creates or uses an invitation.
    Invitation(InvitationCommand),
    /// Revokes a certificate, retires a CA, or records the progress of the recovery.
    Revocation(crate::RevocationCommand),
    /// Changes the tokens or the listener of the HTTPS API.
    Api(crate::ApiCommand),
}

impl State {
    /// Returns the cluster's members and feature level, as recorded in the Raft log.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    pub(crate) fn change_members(
        &mut self,
        index: u64,
        command: &MemberCommand,
    ) -> Result<Vec<Effect>, Refusal> {
        let membership = &mut self.membership;
        match command {
            MemberCommand::RaiseLevel(level) => Ok(membership.raise_level(*level)),
            MemberCommand::Record(members) => Ok(membership.record_all(0, members)),
            MemberCommand::Create { term, members } => Ok(membership.record_all(*term, members)),
            MemberCommand::Begin { add, remove } => membership.begin(index, add.as_ref(), *remove),
            MemberCommand::Cancel => membership.cancel(),
            MemberCommand::Api(command) => membership.api.apply(command).map(|()| Vec::new()),
            MemberCommand::Invitation(command) => {
                let Membership { invitations, records, retired, .. } = membership;
                invitations
                    .apply(command, |id| records.contains_key(&id) || retired.contains(&id))?;
                Ok(Vec::new())
            }
            MemberCommand::Started(starts) => Ok(membership.register_processes(starts)),
            MemberCommand::UseMarks(holders) => {
                membership.processes.retain(|id, process| holders.contains(&(*id, *process)));
                membership.uses_marks = true;
                Ok(Vec::new())
            }
            MemberCommand::Update(member, record) => membership.update(*member, record),
            MemberCommand::Joined(member) => membership.finish_join(*member),
            MemberCommand::Revocation(command) => self.change_revocations(index, command),
        }
    }

    /// Applies the Raft log entry at `index`, which changed the Raft configuration (voters and
    /// learners) to `configuration`.
    pub fn configure(&mut self, index: u64, configuration: Configuration) -> Vec<Effect> {
        if !self.advance_applied(index) {
            return Vec::new();
        }
        self.membership.configure(configuration)
    }
}

#[cfg(test)]
mod tests;
