// This file is @generated from crates/cluster/proto/log.proto by tests/schemas.rs.

/// One step of a change to the cluster-wide configuration. Each step names the revision to which it
/// applies.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangeSettings {
    #[prost(message, optional, tag = "1")]
    pub owner: ::core::option::Option<Owner>,
    #[prost(oneof = "change_settings::Step", tags = "2, 3, 4, 5, 6")]
    pub step: ::core::option::Option<change_settings::Step>,
}
/// Nested message and enum types in `ChangeSettings`.
pub(crate) mod change_settings {
    #[derive(Eq)]
    #[derive(Clone, PartialEq, ::prost::Oneof)]
    pub enum Step {
        /// Proposes a change to the members, or adds a part to the proposal.
        #[prost(message, tag = "2")]
        Propose(super::SettingsChange),
        /// Activates the proposal, after every running member has validated it.
        #[prost(uint64, tag = "3")]
        Activate(u64),
        /// Withdraws the proposal.
        #[prost(uint64, tag = "4")]
        Withdraw(u64),
        /// Confirms the latest revision, so that it is not rolled back.
        #[prost(uint64, tag = "5")]
        Confirm(u64),
        /// Rolls back the latest revision, because it was not confirmed.
        #[prost(message, tag = "6")]
        Revert(super::RevertSettings),
    }
}
/// A proposed configuration change, or the edits that roll back a revision.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct SettingsChange {
    /// The revision number.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    #[prost(message, repeated, tag = "2")]
    pub edits: ::prost::alloc::vec::Vec<Setting>,
    /// Whether the last part of the proposal has arrived.
    #[prost(bool, tag = "3")]
    pub is_whole: bool,
    #[prost(message, optional, tag = "4")]
    pub metadata: ::core::option::Option<ChangeMetadata>,
    /// For a proposal in a snapshot, the index of its last log entry.
    #[prost(uint64, tag = "5")]
    pub number: u64,
}
/// One entry of the configuration, or an edit of it.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Setting {
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    /// The position among the settings of the same list.
    #[prost(uint64, tag = "2")]
    pub rank: u64,
    /// The TOML text of a configuration setting, or absent if the setting is removed.
    #[prost(message, optional, tag = "3")]
    pub text: ::core::option::Option<Secret>,
    /// Present if the text is encrypted.
    #[prost(message, optional, tag = "250")]
    pub fingerprints: ::core::option::Option<Fingerprints>,
}
/// The values by which a member without the log key compares encrypted settings of the same name.
#[derive(Copy)]
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Fingerprints {
    /// Keyed digests of the text, and of its lines other than `groups`.
    #[prost(fixed64, tag = "1")]
    pub text: u64,
    #[prost(fixed64, tag = "2")]
    pub login: u64,
    /// In a proposal, the stored value that is equal, and whose digest replaces the one above: 0 the
    /// active value, 1 the value before the latest revision, 2 the value in `EarlierTrial`.
    #[prost(uint32, optional, tag = "3")]
    pub text_of: ::core::option::Option<u32>,
    #[prost(uint32, optional, tag = "4")]
    pub login_of: ::core::option::Option<u32>,
}
/// The note, the time and the confirmation rules of a configuration change.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ChangeMetadata {
    #[prost(string, tag = "1")]
    pub note: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub unix_s: u64,
    /// The seconds after which an unconfirmed change is rolled back. With 0 the change needs no
    /// confirmation, and with 2^32 - 1 it is never rolled back automatically.
    #[prost(uint32, tag = "3")]
    pub confirm_within_s: u32,
    /// Whether users stay connected even if the change revokes their credentials. Older releases can
    /// ignore this field, because they never close users' SAs on a configuration change.
    #[prost(bool, tag = "4")]
    pub keep_connected: bool,
    /// Whether the change updates `Settings.earlier_trial` and `Settings.revocations`. Written from
    /// level 14 on.
    #[prost(bool, tag = "130")]
    pub is_tracked: bool,
    /// The local user who made the change, and the member that received it. Level 18.
    #[prost(string, tag = "180")]
    pub author: ::prost::alloc::string::String,
    /// Whether an operator's change restores an earlier revision; absent below feature level 27.
    #[prost(bool, optional, tag = "27")]
    pub is_rollback: ::core::option::Option<bool>,
    /// Whether the change is permanent, and leaves the unconfirmed revisions before it unconfirmed.
    /// Level 31.
    #[prost(bool, tag = "310")]
    pub keeps_trial: bool,
    /// A number that identifies the file from which the change was applied, or 0. Level 31.
    #[prost(uint64, tag = "311")]
    pub file_id: u64,
}
/// The rollback of an unconfirmed revision.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RevertSettings {
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    #[prost(uint64, tag = "2")]
    pub unix_s: u64,
}
/// The cluster-wide configuration in a snapshot.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Settings {
    /// The active revision number.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    #[prost(message, repeated, tag = "2")]
    pub active: ::prost::alloc::vec::Vec<Setting>,
    #[prost(message, optional, tag = "3")]
    pub proposal: ::core::option::Option<SettingsChange>,
    /// Whether the latest revision awaits confirmation.
    #[prost(bool, tag = "4")]
    pub is_on_trial: bool,
    /// The history. Each element has the edits that roll its revision back.
    #[prost(message, repeated, tag = "5")]
    pub revisions: ::prost::alloc::vec::Vec<SettingsChange>,
    /// The earlier unconfirmed configuration revisions that are rolled back with the latest one.
    /// Written from level 14 on.
    #[prost(message, optional, tag = "130")]
    pub earlier_trial: ::core::option::Option<EarlierTrial>,
    /// The users whose logins a configuration change revoked. Written from level 14 on.
    #[prost(message, repeated, tag = "131")]
    pub revocations: ::prost::alloc::vec::Vec<Revocation>,
    /// The withdrawn CAs and PPKs whose sessions stay, by connection. Written from level 36 on.
    #[prost(message, repeated, tag = "132")]
    pub kept_credentials: ::prost::alloc::vec::Vec<Setting>,
}
/// The unconfirmed revisions before the latest one, which are rolled back together with it.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct EarlierTrial {
    /// The first of these revisions.
    #[prost(uint64, tag = "1")]
    pub first: u64,
    /// The edits that roll all of them back.
    #[prost(message, repeated, tag = "2")]
    pub undo: ::prost::alloc::vec::Vec<Setting>,
}
/// The last revision that removed a user or changed the user's password.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Revocation {
    #[prost(string, tag = "1")]
    pub user: ::prost::alloc::string::String,
    #[prost(uint64, tag = "2")]
    pub generation: u64,
}
