//! The rules by which earlier releases applied their log entries. **This module is frozen.**
//!
//! A log may hold entries of any feature level, and the members have snapshots at different indexes.
//! Each member must therefore get exactly the result that the old release got. Grants are relative,
//! so a member that replayed one entry by a newer rule would later reuse another member's nonces.
//!
//! No member serves or writes by these rules. A leader first migrates the state with log entries; see
//! `migration` in the `replica` crate. Only this module names a level below
//! [`FLOOR`](crate::level::FLOOR), which `tests/tidy.rs` checks.

pub(crate) mod codec;
mod horizons;
mod settlement;

pub use horizons::FirstHorizon;
pub(crate) use horizons::HorizonKind;
pub use settlement::SettleItem;
pub(crate) use settlement::{Settled, Settlement};

use crate::limits::SettingsLimits;
use crate::numbers::GRANT_PACKETS_MAX;
use crate::sessions::HolderRule;
use crate::{Direction, Membership, NatPorts};

/// The level of a log that has no entry about its level.
const FIRST: u32 = 1;
const CONTINUITY: u32 = 8;
const LARGE_GRANTS: u32 = 16;
const SERVICES: u32 = 17;
const SELF_KNOWLEDGE: u32 = 21;
const NAT: u32 = 23;
const MACHINE: u32 = 27;
const HISTORY: u32 = 31;
const SERVERS: u32 = 33;

/// The limits of the configuration below [`SERVICES`].
pub(crate) const SMALL_SETTINGS: SettingsLimits = SettingsLimits {
    connections: 1_024,
    users: 2_048,
    settings: 4_096,
    edits: 4_096,
    bytes: 4 * 1024 * 1024,
    revocations: 4_096,
    revisions: 50,
    revisions_bytes: 4 * 1024 * 1024,
};

/// The limits of the configuration below [`HISTORY`].
const SHORT_HISTORY: SettingsLimits =
    SettingsLimits { revisions: SMALL_SETTINGS.revisions, ..SettingsLimits::MAX };

/// The rules for the next entry of a log. They are the same at every level from the floor on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    level: u32,
}

impl Membership {
    /// Returns the cluster's feature level, which every member supports. See [`crate::level`].
    #[must_use]
    pub fn level(&self) -> u32 {
        self.level.max(FIRST)
    }

    pub(crate) fn rules(&self) -> Rules {
        Rules { level: self.level() }
    }
}

impl Rules {
    /// Returns the most sequence numbers that one grant allocates.
    pub(crate) const fn grant_max(self, direction: Direction, esn: bool) -> u64 {
        match (self.level, direction, esn) {
            (LARGE_GRANTS.., ..) => GRANT_PACKETS_MAX,
            (_, Direction::Outbound, true) => 1 << 20,
            _ => 1 << 16,
        }
    }

    pub(crate) const fn settings_limits(self) -> &'static SettingsLimits {
        match self.level {
            ..SERVICES => &SMALL_SETTINGS,
            SERVICES..HISTORY => &SHORT_HISTORY,
            HISTORY.. => &SettingsLimits::MAX,
        }
    }

    /// Returns whether every member knows that an IKE SA's record may be stale.
    pub(crate) const fn knows_stale_records(self) -> bool {
        self.level >= CONTINUITY
    }

    /// Returns whether a learner with a record is a lasting member, as the standby of a pair is.
    pub(crate) const fn keeps_learners(self) -> bool {
        self.level >= SELF_KNOWLEDGE
    }

    pub(crate) const fn counts_reconfigurations(self) -> bool {
        self.level >= MACHINE
    }

    /// Returns whether the IKE SAs that a revocation exposes are numbered in several entries.
    pub(crate) const fn numbers_exposed_sas_in_batches(self) -> bool {
        self.level >= MACHINE
    }

    /// Returns the rule by which sessions get NAT ports, if the log has any.
    pub(crate) const fn holder_rule(self, nat: &NatPorts) -> Option<HolderRule<'_>> {
        match self.level {
            ..NAT => None,
            NAT..SERVERS => Some(HolderRule::Fixed(nat)),
            SERVERS.. => Some(HolderRule::BySite(nat)),
        }
    }

    pub(crate) const fn gives_ports_to_sites(self) -> bool {
        self.level >= SERVERS
    }

    pub(crate) const fn notes_last_packets(self) -> bool {
        self.level >= SERVERS
    }
}

#[cfg(any(test, feature = "testing"))]
impl crate::State {
    /// Makes this state look like that of a release from before the marks, for tests of the migration.
    pub fn rewind_to_horizons(&mut self) {
        self.membership.level = NAT;
        self.membership.uses_marks = false;
    }
}
