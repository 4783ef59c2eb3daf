// This file is @generated from crates/api/proto/api.proto by tests/schemas.rs.

/// A fault, a doubt or a consequence that the daemon has found in a configuration or in a change.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Finding {
    /// The stable code from docs/codes.md.
    #[prost(string, tag = "1")]
    pub code: ::prost::alloc::string::String,
    /// The severity, which decides whether a change needs consent.
    #[prost(enumeration = "Severity", tag = "2")]
    #[serde(serialize_with = "crate::names::by_name::<Severity, _>")]
    pub severity: i32,
    /// A description in one line. It never contains a secret.
    #[prost(string, tag = "3")]
    pub what: ::prost::alloc::string::String,
    /// The suggested fix; may be empty.
    #[prost(string, tag = "4")]
    pub remedy: ::prost::alloc::string::String,
    /// Whether the finding depends on facts that the gateway does not have, such as RADIUS groups.
    #[prost(bool, tag = "5")]
    pub is_uncertain: bool,
    /// The affected entries or peers, such as `user.ann`. The list is shortened if there are many.
    #[prost(string, repeated, tag = "6")]
    pub subjects: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The number of affected entries or peers that `subjects` omits.
    #[prost(uint64, tag = "7")]
    pub more_subjects: u64,
}
/// The hazards that a configuration change may have.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Consent {
    /// Always true. A member of release 0.3.0 would otherwise only warn of a hazard.
    #[prost(bool, tag = "1")]
    pub strict: bool,
    /// The codes of the accepted hazards.
    #[prost(string, repeated, tag = "2")]
    pub accept: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
}
/// The facts about a requested configuration change that its settings do not show.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Intent {
    /// Whether the client has edited the stored entries, so that a missing option is not an oversight.
    #[prost(bool, tag = "1")]
    pub is_edit: bool,
    /// Whether the settings come from a backup, which needs no consent.
    #[prost(bool, tag = "2")]
    pub is_restore: bool,
    /// Whether the gateway keeps its present address and its newer certificates, if the settings are
    /// from before it got them.
    #[prost(bool, tag = "4")]
    pub keeps_present: bool,
    /// The revision from which `holdfast config show` wrote the settings.
    #[prost(uint64, optional, tag = "5")]
    pub file_revision: ::core::option::Option<u64>,
    /// The connection that the added or edited user is meant to get; may be empty.
    #[prost(string, tag = "6")]
    pub connection: ::prost::alloc::string::String,
    /// A number that identifies the file with `file_revision`, so that the revisions which the same file
    /// has made do not count as someone else's; 0 if the file is unknown.
    #[prost(uint64, tag = "7")]
    pub file_id: u64,
    /// Whether the settings come from a copy that `holdfast config show` wrote.
    #[prost(bool, tag = "8")]
    pub is_copy: bool,
    /// Whether the settings are the result of a rollback in another shard.
    #[prost(bool, tag = "9")]
    pub is_rollback: bool,
    /// The sections that the settings replace, by their stored names. The other sections stay. Such a
    /// change is not `whole`, so that a member which ignores this field deletes nothing.
    #[prost(string, repeated, tag = "10")]
    pub sections: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// Whether the client means to add the entry, although one with its name may exist.
    #[prost(bool, tag = "11")]
    pub is_addition: bool,
}
/// The values of one option before and after a configuration change.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct OptionChange {
    /// The name of the setting, such as `connection.branch`.
    #[prost(string, tag = "1")]
    pub setting: ::prost::alloc::string::String,
    /// The name of the option.
    #[prost(string, tag = "2")]
    pub option: ::prost::alloc::string::String,
    /// The previous value in TOML, which is absent if the option was not set. A long value is
    /// shortened, and a secret is replaced by `(secret)`.
    #[prost(string, optional, tag = "3")]
    pub old: ::core::option::Option<::prost::alloc::string::String>,
    /// The new value, in the same form.
    #[prost(string, optional, tag = "4")]
    pub new: ::core::option::Option<::prost::alloc::string::String>,
}
/// The connection that a local user gets at the next login.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct UserLogin {
    /// The user's name.
    #[prost(string, tag = "1")]
    pub user: ::prost::alloc::string::String,
    /// The connection's name. There are several if the choice depends on the user's device or address,
    /// and none if the user cannot log in.
    #[prost(string, repeated, tag = "2")]
    pub connections: ::prost::alloc::vec::Vec<::prost::alloc::string::String>,
    /// The account's state: `enabled`, `disabled` or `expired`.
    #[prost(string, tag = "3")]
    pub state: ::prost::alloc::string::String,
}
/// A command to apply the edits in the member's configuration file.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ReloadFile {
    /// Whether to return only the `SettingsPlan`.
    #[prost(bool, tag = "1")]
    pub plan: bool,
    /// The hazards that the edits may have.
    #[prost(message, optional, tag = "2")]
    pub consent: ::core::option::Option<Consent>,
    /// Whether peers stay connected although the edits withdraw their credentials.
    #[prost(bool, tag = "3")]
    pub keep_connected: bool,
}
/// A request to check the running configuration.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CheckSettings {
    /// Whether to return the local users' connections instead of the findings.
    #[prost(bool, tag = "1")]
    pub logins: bool,
    /// The only user whose connections are returned; empty for all users.
    #[prost(string, tag = "2")]
    pub user: ::prost::alloc::string::String,
}
/// The result of checking the running configuration.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct CheckedSettings {
    /// The revision that was checked.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The faults, which have at least the severity of a hazard, and the warnings.
    #[prost(message, repeated, tag = "2")]
    pub findings: ::prost::alloc::vec::Vec<Finding>,
    /// The connection of each local user.
    #[prost(message, repeated, tag = "3")]
    pub logins: ::prost::alloc::vec::Vec<UserLogin>,
}
