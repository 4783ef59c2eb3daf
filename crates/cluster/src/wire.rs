//! The wire format of commands and snapshots, whose types are generated from `proto/log.proto`.
//!
//! Fields are only ever added, and field numbers are never reused. A change that an older member
//! must not ignore raises [`VERSION_MAJOR`].

use zeroize::Zeroize;

pub(crate) use crate::generated::change_crl::Step as CrlStep;
pub(crate) use crate::generated::change_settings::Step as SettingsStep;
pub(crate) use crate::generated::command::Body;
pub(crate) use crate::generated::members::Body as MembersBody;
pub(crate) use crate::generated::set_hold::Record as RecordName;
pub(crate) use crate::generated::state_change::Change;
pub(crate) use crate::generated::*;

/// The major version of the format of Raft log entries and snapshots. A member rejects those with a
/// higher version.
pub(crate) const VERSION_MAJOR: u32 = 1;

impl Drop for Secret {
    fn drop(&mut self) {
        self.bytes.zeroize();
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Secret({} bytes)", self.bytes.len())
    }
}
