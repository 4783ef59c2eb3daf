//! The options of `holdfastd`.

mod balancing;
mod connections;
mod gateway;
mod logins;
mod machine;

pub use balancing::*;
pub use connections::*;
pub use gateway::*;
pub use logins::*;
pub use machine::*;

use crate::{Content, Declaration, Scope, Section, SettingName, stored};

/// The word that stands for the machine's own address on a shared interface.
pub const MACHINE: &str = "machine";

/// The cluster-wide options that the previous release cannot parse. Each release empties this list.
static NEW_OPTIONS: &[&Declaration] = &[
    addresses::INSIDE_GATEWAY_IPV6,
    tunnel::PEERS_VIA_ROUTER,
    tunnel::ALLOW_NAT_BYPASS,
    connection::FORCE_UDP,
    connection::PROBE_HOST,
    connection::PROBE_SOURCE,
    service::DIRECT_FROM,
    service::DIRECT_NAT,
];

/// All sections, in the order of the reference page and of `holdfast config show`.
pub static SECTIONS: &[&Section] = &[
    member::SECTION,
    cluster::SECTION,
    cluster_member::SECTION,
    takeover::SECTION,
    addresses::SECTION,
    shards::SECTION,
    shard::SECTION,
    outside::SECTION,
    inside::SECTION,
    local::SECTION,
    dpdk::SECTION,
    ike::SECTION,
    tunnel::SECTION,
    nat::SECTION,
    bgp::SECTION,
    pool::SECTION,
    credential::SECTION,
    ca::SECTION,
    connection::SECTION,
    inside_neighbor::SECTION,
    user::SECTION,
    group::SECTION,
    radius::SECTION,
    target::SECTION,
    service::SECTION,
    targets::SECTION,
    log::SECTION,
];

/// Returns the sections that the members replicate.
pub fn shared() -> impl Iterator<Item = &'static Section> {
    SECTIONS.iter().copied().filter(|it| it.scope == Scope::Cluster)
}

/// Returns the options of all sections.
pub fn options() -> impl Iterator<Item = &'static Declaration> {
    SECTIONS.iter().flat_map(|it| it.options).copied()
}

/// Returns an option in the setting `name` that the previous release cannot parse.
#[must_use]
pub fn new_option_in(name: &str, text: &[u8]) -> Option<&'static Declaration> {
    let section = SettingName::parse(name)?.section;
    let statements = stored::parse(std::str::from_utf8(text).ok()?);
    let mut written = statements.filter_map(|it| section.option(&it.name));
    written.find(|option| NEW_OPTIONS.iter().any(|new| std::ptr::eq(*new, *option)))
}

/// Returns whether the option `name` is a secret in any section.
#[must_use]
pub fn is_secret(name: &str) -> bool {
    options().any(|it| it.secret().is_some() && it.is_named(name))
}

/// Returns whether the option `name`, in any section, names a file that holds another option.
#[must_use]
pub fn is_file(name: &str) -> bool {
    options().any(|it| matches!(it.content, Content::FileOf(_)) && it.is_named(name))
}
