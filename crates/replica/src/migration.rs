//! Brings an older state to the [floor](level::FLOOR), and refuses members that cannot follow.
//!
//! Converting a log when it is opened would be unsafe: a member does not know whether its last
//! entries are committed, and the members' snapshots differ. The leader therefore migrates with log
//! entries, which every member applies at the same index:
//!
//! ```text
//!   below the floor -----------> at the floor -------------------------------------> migrated
//!                   RaiseLevel                  without marks only:
//!                                               TakeOwnershipAndRetireKeys, UseMarks
//! ```
//!
//! A state without marks does not show which packets its SAs have delivered, so their keys are
//! retired before the marks come into use. A crash between the two entries only retires them again.
//! A new cluster takes the same steps.
//!
//! The first step cannot be undone. It waits for every member, and for the end of every hold, unless
//! the operator finalizes the upgrade. Nothing is served until then.

use crate::Replica;
use crate::envelope::MessageError;
use holdfast_cluster::{MemberCommand, MemberId, level};

impl Replica {
    /// Returns whether the state is so old that only the rise of its level may be written.
    #[must_use]
    pub fn is_below_floor(&self) -> bool {
        self.state.membership().level() < level::FLOOR
    }

    /// Returns whether an owner may serve from the state.
    #[must_use]
    pub fn is_migrated(&self) -> bool {
        !self.is_below_floor() && self.state.membership().uses_marks()
    }

    /// Returns whether the migration waits for a member, for the operator or for the end of a trial.
    #[must_use]
    pub fn is_held_below_floor(&self) -> bool {
        self.is_below_floor() && self.level_is_held()
    }

    /// Returns whether `member` cannot serve at the level that is held. Only the previous release can.
    pub(crate) fn needs_held_migration(&self, member: MemberId) -> bool {
        self.is_held_below_floor()
            && (member == self.config.id || self.supported_level(member) != Some(level::FLOOR))
    }

    /// Returns the feature level that a member advertises, unless that is below the floor.
    pub(crate) fn supported_level(&self, member: MemberId) -> Option<u32> {
        let (_, supported) = self.advertised_version(member)?;
        (supported >= level::FLOOR).then_some(supported)
    }

    /// Returns the members that are refused for their releases, with their feature levels.
    pub fn too_old_members(&self) -> impl Iterator<Item = (MemberId, u32)> {
        let levels = self.peers.infos().map(|(id, info)| (id, info.level));
        levels.filter(|(id, supported)| {
            *supported < level::FLOOR && !self.state.membership().is_retired(*id)
        })
    }

    /// Refuses a member that has last advertised a level below the floor.
    pub(crate) fn check_release(&self, member: MemberId) -> Result<(), MessageError> {
        match self.peers.info(member).filter(|info| info.level < level::FLOOR) {
            Some(info) => Err(MessageError::TooOld { member, level: info.level }),
            None => Ok(()),
        }
    }

    /// Returns the migration's last entry, once this leader's claim has retired the keys.
    pub(crate) fn end_of_migration(&self) -> Option<MemberCommand> {
        let has_claimed = self.state.owner() == Some(self.owner_claim());
        (has_claimed && !self.is_migrated()).then(|| MemberCommand::UseMarks(Vec::new()))
    }
}
