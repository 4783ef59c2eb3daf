// This file is @generated from crates/api/proto/api.proto by tests/schemas.rs.

/// A request for the cluster-wide configuration (`Settings`).
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SettingsRequest {
    /// Whether to show secret keys in plaintext. Otherwise each key is shown as a digest, which a
    /// later change can use in place of the key.
    #[prost(bool, tag = "1")]
    pub with_keys: bool,
}
/// A request for some settings of the cluster-wide configuration, with digests in place of secret
/// keys. The response is `Settings`, whose revision history has only the latest revisions and omits
/// the names of the changed settings.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct FindSettings {
    /// The names of the requested settings, such as `connection.road`. A list's name with a dot, such
    /// as `connection.`, selects the whole list. A user's name may have any spelling that is accepted
    /// at login.
    #[prost(string, repeated, tag = "1")]
    pub names: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// An earlier revision to read instead of the active one.
    #[prost(uint64, optional, tag = "2")]
    pub revision: ::core::option::Option<u64>,
}
/// A command to change the cluster-wide configuration, or to preview a change as a `SettingsPlan`.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangeSettings {
    /// The configuration settings to add, replace or remove.
    #[prost(message, repeated, tag = "1")]
    pub settings: ::prost::alloc::vec::Vec<Setting>,
    /// Whether `settings` replaces the whole configuration. Otherwise settings that are not listed are
    /// kept.
    #[prost(bool, tag = "2")]
    pub whole: bool,
    /// A configuration revision to roll back to, instead of applying `settings`.
    #[prost(uint64, optional, tag = "3")]
    pub back_to: ::core::option::Option<u64>,
    /// A note on the author or the purpose of the configuration change.
    #[prost(string, tag = "4")]
    pub note: ::prost::alloc::string::String,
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
    /// The configuration revision that must be the current one, or the change is refused.
    #[prost(uint64, optional, tag = "8")]
    pub if_revision: ::core::option::Option<u64>,
    /// The revision from which the client read the entries that it edits. The change is refused if one
    /// of them has changed since.
    #[prost(uint64, optional, tag = "9")]
    pub read_revision: ::core::option::Option<u64>,
    /// The hazards that the change may have.
    #[prost(message, optional, tag = "10")]
    pub consent: ::core::option::Option<Consent>,
    /// Whether to make the change although `plan` is set.
    #[prost(bool, tag = "11")]
    pub applies_plan: bool,
    /// A revision to undo, instead of applying `settings`. Later revisions stay.
    #[prost(uint64, optional, tag = "12")]
    pub revert: ::core::option::Option<u64>,
    /// The facts about the request that its settings do not show.
    #[prost(message, optional, tag = "13")]
    pub intent: ::core::option::Option<Intent>,
}
/// One item of the cluster-wide configuration: an entry of a list, such as one connection, or one
/// option of a section.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Setting {
    /// The setting's name: a section and an option, as in `takeover.idle_s`, or a list and an entry's
    /// name, as in `connection.road`.
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    /// The sort key of a configuration entry within its list; higher ranks come later.
    #[prost(uint64, tag = "2")]
    #[serde(skip)]
    pub rank: u64,
    /// The setting's lines in a configuration file; absent if the setting is removed.
    #[prost(string, optional, tag = "3")]
    pub text: ::core::option::Option<::prost::alloc::string::String>,
}
/// A command to confirm the latest configuration revision, so that it is not rolled back
/// automatically.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ConfirmSettings {
}
/// A command to reread the cluster member's local configuration file and apply its edits. The
/// response is sent once the edits have been applied or rejected.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReloadSettings {
}
/// The cluster-wide configuration, as stored on one member.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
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
    pub problem: ::prost::alloc::string::String,
    /// The changed configuration sections that take effect only when this cluster member restarts.
    #[prost(string, repeated, tag = "4")]
    pub at_next_start: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// All settings of the cluster-wide configuration.
    #[prost(message, repeated, tag = "5")]
    pub settings: ::prost::alloc::vec::Vec<Setting>,
    /// The most recent configuration changes, newest first.
    #[prost(message, repeated, tag = "6")]
    pub revisions: ::prost::alloc::vec::Vec<Revision>,
}
/// A change in the history of the configuration.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Revision {
    /// The number of the configuration revision.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The time of the configuration change, in Unix seconds.
    #[prost(uint64, tag = "2")]
    pub unix_s: u64,
    /// A note on the author or the purpose of the configuration change.
    #[prost(string, tag = "3")]
    pub note: ::prost::alloc::string::String,
    /// The names of the settings that the configuration revision changed.
    #[prost(string, repeated, tag = "4")]
    pub changed: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The number of seconds after the configuration change at which it is rolled back unless
    /// confirmed; 0 if it is permanent.
    #[prost(uint32, tag = "5")]
    pub confirm_within_s: u32,
    /// The local user who made the configuration change, and the member that received it; empty if
    /// that is unknown or the change was automatic.
    #[prost(string, tag = "6")]
    pub author: ::prost::alloc::string::String,
    /// Whether an operator's rollback made the revision; absent if that was not recorded.
    #[prost(bool, optional, tag = "20")]
    #[serde(skip)]
    pub is_rollback: ::core::option::Option<bool>,
    /// The value that `addresses.common` had before the revision, if the revision changed it.
    #[prost(string, optional, tag = "21")]
    #[serde(skip)]
    pub previous_common: ::core::option::Option<::prost::alloc::string::String>,
}
/// A preview of the effects of a configuration change.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SettingsPlan {
    /// The configuration revision that the change would create; the current revision if nothing would
    /// change.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The settings that the previewed configuration change would add, modify or remove.
    #[prost(message, repeated, tag = "2")]
    pub changes: ::prost::alloc::vec::Vec<SettingChange>,
    /// The security associations that the previewed configuration change would close, by connection.
    #[prost(message, repeated, tag = "3")]
    pub ends: ::prost::alloc::vec::Vec<EndingSas>,
    /// The changed configuration sections that take effect only when each cluster member restarts.
    #[prost(string, repeated, tag = "4")]
    pub at_next_start: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The configuration revision with which the previewed change was compared.
    #[prost(uint64, optional, tag = "5")]
    pub base_revision: ::core::option::Option<u64>,
    /// The connected peers that the previewed configuration change would move to another connection.
    #[prost(message, repeated, tag = "6")]
    pub moves: ::prost::alloc::vec::Vec<MovingPeers>,
    /// The effects of the previewed configuration change on the peers that stay connected.
    #[prost(message, repeated, tag = "7")]
    pub effects: ::prost::alloc::vec::Vec<TunnelEffects>,
    /// The findings that the change adds, the most severe first.
    #[prost(message, repeated, tag = "8")]
    pub findings: ::prost::alloc::vec::Vec<Finding>,
    /// The connections that the local users whom the change adds or edits get at their next login. The
    /// list is shortened if there are many.
    #[prost(message, repeated, tag = "9")]
    pub logins: ::prost::alloc::vec::Vec<UserLogin>,
    /// Whether the member has looked for findings.
    #[prost(bool, tag = "10")]
    pub is_judged: bool,
    /// The old and new values of the changed options. The list is shortened if there are many.
    #[prost(message, repeated, tag = "11")]
    pub values: ::prost::alloc::vec::Vec<OptionChange>,
}
/// The way in which a configuration change would reach the peers of one connection or pool.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TunnelEffects {
    /// The name of the setting, such as `connection.branch`.
    #[prost(string, tag = "1")]
    pub setting: ::prost::alloc::string::String,
    /// The edited options that apply at once.
    #[prost(string, repeated, tag = "2")]
    pub at_once: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The edited options that apply when the gateway has replaced the SAs that no longer fit.
    #[prost(string, repeated, tag = "3")]
    pub by_new_sas: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The edited options that apply at each peer's next login.
    #[prost(string, repeated, tag = "4")]
    pub at_next_login: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The edited options that apply to each peer's next BGP session.
    #[prost(string, repeated, tag = "5")]
    pub at_next_bgp_session: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The number of peers that would be asked for new SAs.
    #[prost(uint64, tag = "6")]
    pub renegotiating_peers: u64,
    /// The number of peers that would get added networks or another PRF only at their next login.
    #[prost(uint64, tag = "7")]
    pub peers_awaiting_login: u64,
    /// The number of peers that may have no routes until a new BGP session is established.
    #[prost(uint64, tag = "8")]
    pub peers_awaiting_bgp: u64,
    /// The number of peers that would lose addresses to a connection with a narrower range.
    #[prost(uint64, tag = "9")]
    pub displaced_peers: u64,
}
/// The peers that a configuration change would move from one connection to another.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct MovingPeers {
    /// The name of the peers' current connection.
    #[prost(string, tag = "1")]
    pub from: ::prost::alloc::string::String,
    /// The name of the connection that the peers would get.
    #[prost(string, tag = "2")]
    pub to: ::prost::alloc::string::String,
    /// The number of IKE SAs that would continue under the other connection.
    #[prost(uint64, tag = "3")]
    pub ike_sas: u64,
    /// The peers' identities, one for each IKE SA. The list is shortened if there are many.
    #[prost(string, repeated, tag = "4")]
    pub identities: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
/// The effect that a previewed configuration change would have on one setting.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SettingChange {
    /// The name of the configuration setting that would change.
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    /// Whether the setting is added, changed or removed.
    #[prost(enumeration = "SettingChangeKind", tag = "2")]
    #[serde(serialize_with = "crate::names::by_name::<SettingChangeKind, _>")]
    pub kind: i32,
}
/// The security associations of one connection that a configuration change would close.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct EndingSas {
    /// The name of the connection whose SAs the configuration change would close.
    #[prost(string, tag = "1")]
    pub connection: ::prost::alloc::string::String,
    /// The number of IKE SAs that the configuration change would close, together with all their Child
    /// SAs.
    #[prost(uint64, tag = "2")]
    pub ike_sas: u64,
    /// The number of Child SAs that the configuration change would close while their IKE SAs remain.
    #[prost(uint64, tag = "3")]
    pub child_sas: u64,
}
