//! The configuration that all members share: shown, changed, confirmed.

use crate::names::{Named, by_name};
use prost::{Enumeration, Message};
use serde::Serialize;

/// Asks for [`Settings`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SettingsRequest {
    /// Whether to show keys in clear. Otherwise each key is shown as a digest, which stands for the key in a later
    /// change.
    #[prost(bool, tag = "1")]
    pub with_keys: bool,
}

/// One part of the shared configuration: an entry of a list, or one key of a section.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Setting {
    /// The section and the key, or the list and the entry's name: `takeover.idle_s`, `connection.road`.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The higher, the later in its list.
    #[prost(uint64, tag = "2")]
    #[serde(skip)]
    pub rank: u64,
    /// Its lines in a configuration file; absent where it goes away.
    #[prost(string, optional, tag = "3")]
    pub text: Option<String>,
}

/// Changes the shared configuration, or tells what a change would do: [`SettingsPlan`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChangeSettings {
    /// What it is to be.
    #[prost(message, repeated, tag = "1")]
    pub settings: Vec<Setting>,
    /// Whether there is nothing beside these; otherwise all others stay.
    #[prost(bool, tag = "2")]
    pub whole: bool,
    /// Instead: as it was in this revision.
    #[prost(uint64, optional, tag = "3")]
    pub back_to: Option<u64>,
    /// Who wants it, or what for.
    #[prost(string, tag = "4")]
    pub note: String,
    /// Goes back by itself unless it is confirmed within so many seconds; 0 for a change that stays.
    #[prost(uint32, tag = "5")]
    pub confirm_within_s: u32,
    /// Only tell what it would do.
    #[prost(bool, tag = "6")]
    pub plan: bool,
    /// Users whose entries it changes stay connected.
    #[prost(bool, tag = "7")]
    pub spares_users: bool,
}

/// The latest revision stays.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConfirmSettings {}

/// Makes the member reread its own file and apply the edits in it. The answer comes once the edits are in force or
/// refused.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReloadSettings {}

/// The shared configuration, as one member has it.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Settings {
    /// The revision in force; 0 while each member goes by its own file, which is shown then.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The one that this member uses.
    #[prost(uint64, tag = "2")]
    pub used_revision: u64,
    /// Why it cannot use the one in force; empty when it can.
    #[prost(string, tag = "3")]
    pub problem: String,
    /// Sections that this member uses as they were before, until its next start.
    #[prost(string, repeated, tag = "4")]
    pub at_next_start: Vec<String>,
    /// The settings.
    #[prost(message, repeated, tag = "5")]
    pub settings: Vec<Setting>,
    /// The last changes, the latest first.
    #[prost(message, repeated, tag = "6")]
    pub revisions: Vec<Revision>,
}

/// One change that was made.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Revision {
    /// Its number.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// When.
    #[prost(uint64, tag = "2")]
    pub unix_s: u64,
    /// Who wanted it, or what for.
    #[prost(string, tag = "3")]
    pub note: String,
    /// What it changed, by name.
    #[prost(string, repeated, tag = "4")]
    pub changed: Vec<String>,
    /// Goes back unless it is confirmed within so many seconds from when it was made; 0 when it stays.
    #[prost(uint32, tag = "5")]
    pub confirm_within_s: u32,
}

/// What a change would do.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct SettingsPlan {
    /// The revision it would be; the present one where nothing would change.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// What would change.
    #[prost(message, repeated, tag = "2")]
    pub changes: Vec<SettingChange>,
    /// Whose security associations would end.
    #[prost(message, repeated, tag = "3")]
    pub ends: Vec<EndingSas>,
    /// Sections that take effect at each member's next start.
    #[prost(string, repeated, tag = "4")]
    pub at_next_start: Vec<String>,
}

/// What would become of one setting.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct SettingChange {
    /// Which one.
    #[prost(string, tag = "1")]
    pub name: String,
    /// What.
    #[prost(enumeration = "SettingChangeKind", tag = "2")]
    #[serde(serialize_with = "by_name::<SettingChangeKind, _>")]
    pub kind: i32,
}

/// Kinds of [`SettingChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum SettingChangeKind {
    /// It has other contents, or another place in its list.
    Changed = 0,
    /// It is new.
    Added = 1,
    /// It goes.
    Removed = 2,
}

impl Named for SettingChangeKind {
    fn name(self) -> &'static str {
        match self {
            Self::Changed => "changed",
            Self::Added => "added",
            Self::Removed => "removed",
        }
    }
}

/// Security associations that a change ends.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct EndingSas {
    /// Of which connection.
    #[prost(string, tag = "1")]
    pub connection: String,
    /// Peers that lose all they have.
    #[prost(uint64, tag = "2")]
    pub ike_sas: u64,
    /// Child SAs of others that end.
    #[prost(uint64, tag = "3")]
    pub child_sas: u64,
}
