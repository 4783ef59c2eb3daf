//! Messages that show and change the cluster-wide configuration, and confirm changes.

use crate::names::{Named, by_name};
use prost::{Enumeration, Message};
use serde::Serialize;

/// A request for the cluster-wide configuration ([`Settings`]).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SettingsRequest {
    /// Whether to show secret keys in plaintext. Otherwise each key is shown as a digest, which a
    /// later change can use in place of the key.
    #[prost(bool, tag = "1")]
    pub with_keys: bool,
}

/// A request for some settings of the cluster-wide configuration, with digests in place of secret
/// keys. The response is [`Settings`], whose revision history omits the names of the changed
/// settings.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FindSettings {
    /// The names of the requested settings, such as `connection.road`. A list's name with a dot,
    /// such as `connection.`, selects the whole list. A user's name may have any spelling that is
    /// accepted at login.
    #[prost(string, repeated, tag = "1")]
    pub names: Vec<String>,
}

/// One item of the cluster-wide configuration: an entry of a list, such as one connection, or one
/// option of a section.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Setting {
    /// The setting's name: a section and an option, as in `takeover.idle_s`, or a list and an
    /// entry's name, as in `connection.road`.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The sort key of a configuration entry within its list; higher ranks come later.
    #[prost(uint64, tag = "2")]
    #[serde(skip)]
    pub rank: u64,
    /// The setting's lines in a configuration file; `None` if the setting is removed.
    #[prost(string, optional, tag = "3")]
    pub text: Option<String>,
}

/// A command to change the cluster-wide configuration, or to preview a change as a
/// [`SettingsPlan`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChangeSettings {
    /// The configuration settings to add, replace or remove.
    #[prost(message, repeated, tag = "1")]
    pub settings: Vec<Setting>,
    /// Whether `settings` replaces the whole configuration. Otherwise settings that are not listed
    /// are kept.
    #[prost(bool, tag = "2")]
    pub whole: bool,
    /// A configuration revision to roll back to, instead of applying `settings`.
    #[prost(uint64, optional, tag = "3")]
    pub back_to: Option<u64>,
    /// A note on the author or the purpose of the configuration change.
    #[prost(string, tag = "4")]
    pub note: String,
    /// The number of seconds after which the configuration change is rolled back unless it is
    /// confirmed; 0 if it needs no confirmation.
    #[prost(uint32, tag = "5")]
    pub confirm_within_s: u32,
    /// Whether the configuration change is a dry run, which only reports what would change.
    #[prost(bool, tag = "6")]
    pub plan: bool,
    /// Whether VPN users stay connected even if the configuration change modifies their entries.
    #[prost(bool, tag = "7")]
    pub spares_users: bool,
    /// The configuration revision that must be the current one, or the change is refused. A member
    /// of an older release ignores this field, and also omits [`SettingsPlan::base_revision`].
    #[prost(uint64, optional, tag = "8")]
    pub if_revision: Option<u64>,
}

/// A command to confirm the latest configuration revision, so that it is not rolled back
/// automatically.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ConfirmSettings {}

/// A command to reread the cluster member's local configuration file and apply its edits. The
/// response is sent once the edits have been applied or rejected.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReloadSettings {}

/// The cluster-wide configuration, as stored on one member.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Settings {
    /// The current revision of the cluster-wide configuration; 0 while each member uses its local
    /// file, in which case that file is shown.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The configuration revision that this cluster member uses.
    #[prost(uint64, tag = "2")]
    pub used_revision: u64,
    /// The reason why this cluster member cannot use the current revision; empty if it can.
    #[prost(string, tag = "3")]
    pub problem: String,
    /// The changed configuration sections that take effect only when this cluster member restarts.
    #[prost(string, repeated, tag = "4")]
    pub at_next_start: Vec<String>,
    /// All settings of the cluster-wide configuration.
    #[prost(message, repeated, tag = "5")]
    pub settings: Vec<Setting>,
    /// The most recent configuration changes, newest first.
    #[prost(message, repeated, tag = "6")]
    pub revisions: Vec<Revision>,
}

/// A change in the history of the configuration.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Revision {
    /// The number of the configuration revision.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The time of the configuration change, in Unix seconds.
    #[prost(uint64, tag = "2")]
    pub unix_s: u64,
    /// A note on the author or the purpose of the configuration change.
    #[prost(string, tag = "3")]
    pub note: String,
    /// The names of the settings that the configuration revision changed.
    #[prost(string, repeated, tag = "4")]
    pub changed: Vec<String>,
    /// The number of seconds after the configuration change at which it is rolled back unless
    /// confirmed; 0 if it is permanent.
    #[prost(uint32, tag = "5")]
    pub confirm_within_s: u32,
    /// The local user who made the configuration change, and the member that received it; empty if
    /// that is unknown or the change was automatic.
    #[prost(string, tag = "6")]
    pub author: String,
}

/// A preview of the effects of a configuration change.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct SettingsPlan {
    /// The configuration revision that the change would create; the current revision if nothing
    /// would change.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The settings that the previewed configuration change would add, modify or remove.
    #[prost(message, repeated, tag = "2")]
    pub changes: Vec<SettingChange>,
    /// The security associations that the previewed configuration change would close, by
    /// connection.
    #[prost(message, repeated, tag = "3")]
    pub ends: Vec<EndingSas>,
    /// The changed configuration sections that take effect only when each cluster member restarts.
    #[prost(string, repeated, tag = "4")]
    pub at_next_start: Vec<String>,
    /// The configuration revision with which the previewed change was compared.
    #[prost(uint64, optional, tag = "5")]
    pub base_revision: Option<u64>,
    /// The connected peers that the previewed configuration change would move to another connection.
    #[prost(message, repeated, tag = "6")]
    pub moves: Vec<MovingPeers>,
}

/// The peers that a configuration change would move from one connection to another.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct MovingPeers {
    /// The name of the peers' current connection.
    #[prost(string, tag = "1")]
    pub from: String,
    /// The name of the connection that the peers would get.
    #[prost(string, tag = "2")]
    pub to: String,
    /// The number of IKE SAs that would continue under the other connection.
    #[prost(uint64, tag = "3")]
    pub ike_sas: u64,
    /// The peers' identities, one for each IKE SA. The list is shortened if there are many.
    #[prost(string, repeated, tag = "4")]
    pub identities: Vec<String>,
}

/// The effect that a previewed configuration change would have on one setting.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct SettingChange {
    /// The name of the configuration setting that would change.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Whether the setting is added, changed or removed, as a [`SettingChangeKind`] number.
    #[prost(enumeration = "SettingChangeKind", tag = "2")]
    #[serde(serialize_with = "by_name::<SettingChangeKind, _>")]
    pub kind: i32,
}

/// The ways in which a configuration change can affect one setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum SettingChangeKind {
    /// The configuration change gives the setting a different value, or a different position in its
    /// list.
    Changed = 0,
    /// The configuration change adds the setting.
    Added = 1,
    /// The configuration change removes the setting.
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

/// The security associations of one connection that a configuration change would close.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct EndingSas {
    /// The name of the connection whose SAs the configuration change would close.
    #[prost(string, tag = "1")]
    pub connection: String,
    /// The number of IKE SAs that the configuration change would close, together with all their
    /// Child SAs.
    #[prost(uint64, tag = "2")]
    pub ike_sas: u64,
    /// The number of Child SAs that the configuration change would close while their IKE SAs
    /// remain.
    #[prost(uint64, tag = "3")]
    pub child_sas: u64,
}
