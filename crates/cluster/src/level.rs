//! Feature levels: how members of several releases share one log.
//!
//! A log entry is read by every member, and all must come to the same state. Fields of a record that
//! a member does not know it keeps and hands on ([`crate::LaterFields`]), but cannot act upon. So
//! nothing that must be acted upon is written while a member might not know it: each release has a [`LEVEL`], members tell it each other in their heartbeats, and the
//! leader raises the level of the *cluster* (an entry of the log) once every member has shown it.
//! Commands, fields and messages of a level are written only from then on, and the level never
//! goes down. Upgrading is replacing the program on one member after the other.
//!
//! A member below the cluster's level all the same (it was downgraded) reads neither the entry that
//! raised it nor a snapshot behind that: it does not start, or halts, with the reason; it disturbs
//! nobody, and nobody waits for it.

/// What this release can read and write.
pub const LEVEL: u32 = LARGE_GRANTS;

/// What operators get with the levels above `from`, up to `to`.
pub fn news(from: u32, to: u32) -> impl Iterator<Item = &'static str> {
    let levels = [
        (MEMBERSHIP, "adding and removing members"),
        (ALGORITHMS, "more ESP algorithms"),
        (TRANSPORT, "transport mode, IPv6 in tunnels"),
        (IPV6_OUTSIDE, "peers over IPv6"),
        (VOLUME, "SA lifetimes in bytes"),
        (REDIRECTION, "peers that change their address"),
        (CONTINUITY, "safe restore of members from a backup"),
        (SETTINGS, "cluster-wide configuration"),
        (ACCESS, "address pools"),
        (CLIENTS, "more key exchange groups, ML-KEM, HMAC-SHA1"),
        (ACCOUNTS, "RADIUS accounting, ML-KEM for Child SAs"),
        (COMMON_ADDRESSES, "several common addresses"),
        (SAFE_OPERATIONS, "drain deadlines, safer configuration changes"),
        (
            ACCESS_RULES,
            "peers get the connection that matches them most specifically, revoking a certificate closes its SAs",
        ),
        (LARGE_GRANTS, "enough sequence numbers for tunnels at line rate"),
    ];
    levels.into_iter().filter(move |(level, _)| (from + 1..=to).contains(level)).map(|(_, it)| it)
}

/// What there was before levels were told: every command but those about members. Nothing has been
/// released yet, so whoever adds a command gives it the level of its release (`Command::level`).
pub const FIRST: u32 = 1;

/// An owner that hands over settles: [`crate::settlement`].
pub const SETTLEMENT: u32 = 2;

/// Members are added, removed and replaced through the log.
pub const MEMBERSHIP: u32 = 2;

/// Child SAs with other algorithms than AES-GCM with 128 or 256 bits.
pub const ALGORITHMS: u32 = 3;

/// Child SAs in transport mode.
pub const TRANSPORT: u32 = 4;

/// Child SAs with traffic selectors of IPv6.
pub const IPV6: u32 = 4;

/// SAs with peers that come over IPv6.
pub const IPV6_OUTSIDE: u32 = 5;

/// Grants that tell how many octets a Child SA has carried.
pub const VOLUME: u32 = 6;

/// Child SAs whose peers are at another address or port go on there.
pub const REDIRECTION: u32 = 7;

/// The log tells which process each member is, and a takeover by members that cannot know where the log
/// ended spends every key: [`crate::Command::TakeAnew`].
pub const CONTINUITY: u32 = 8;

/// The configuration that members share is in the log: [`crate::Settings`].
pub const SETTINGS: u32 = 9;

/// Records of IKE SAs tell how far the search for a peer's place went, and what else only some of them have.
pub const ACCESS: u32 = 10;

/// SAs with algorithms that clients have unasked: more key exchange groups, ML-KEM, and HMAC-SHA1.
pub const CLIENTS: u32 = 11;

/// Records of IKE SAs tell what a RADIUS server said of the user.
pub const ACCOUNTS: u32 = 12;

/// Child SAs with an additional key exchange of their own, ML-KEM.
pub const HYBRID_CHILDREN: u32 = 12;

/// SAs with peers that use a further common address.
pub const COMMON_ADDRESSES: u32 = 13;

/// Drains with a deadline, and the replicated facts that make configuration changes safe.
pub const SAFE_OPERATIONS: u32 = 14;

/// IKE records say what a peer proved and who vouched for it, and a peer gets the most specific connection.
pub const ACCESS_RULES: u32 = 15;

/// Grants of up to [`crate::numbers::GRANT_PACKETS_MAX`] numbers, and [`crate::StateChange::ReserveNumbers`].
pub const LARGE_GRANTS: u32 = 16;

/// The shared options that came after [`SETTINGS`], each with the level from which every member can parse it.
const OPTIONS: [(&str, u32); 6] = [
    ("tunnel.fail_open", SAFE_OPERATIONS),
    ("authority.allow_missing_crl", ACCESS_RULES),
    ("pool.devices_per_user", ACCESS_RULES),
    ("pool.reserved", ACCESS_RULES),
    ("radius.timeout_s", ACCESS_RULES),
    ("radius.trust_user_name", ACCESS_RULES),
];

/// Returns an option in the setting `name` that a member at `level` could not parse, and the level that the option needs.
/// The `text` of a setting has one `option = value` on each line.
#[must_use]
pub fn option_above(level: u32, name: &str, text: &[u8]) -> Option<(&'static str, u32)> {
    let (section, _) = name.split_once('.')?;
    let is_set = |option: &str| {
        let mut lines = text.split(|byte| *byte == b'\n');
        lines.any(|line| {
            line.strip_prefix(option.as_bytes()).is_some_and(|it| it.starts_with(b" ="))
        })
    };
    OPTIONS.into_iter().find(|(option, needed)| {
        let within = option.split_once('.').filter(|(of, _)| *of == section);
        *needed > level && (*option == name || within.is_some_and(|(_, option)| is_set(option)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_option_of_a_list_entry_needs_its_level() {
        let text = b"name = \"phones\"\ndevices_per_user = 2\n";
        let needed = Some(("pool.devices_per_user", ACCESS_RULES));
        assert_eq!(option_above(SAFE_OPERATIONS, "pool.phones", text), needed);
        assert_eq!(option_above(ACCESS_RULES, "pool.phones", text), None);
        assert_eq!(
            option_above(SAFE_OPERATIONS, "pool.phones", b"name = \"reserved = 1\"\n"),
            None
        );
    }
}
