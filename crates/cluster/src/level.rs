//! Feature levels, which let members of two consecutive releases share one log during a rolling
//! upgrade.
//!
//! Every member applies every log entry, and all must reach the same state. Each release has a
//! [`LEVEL`], which members advertise in their heartbeats. Once every member has advertised a level,
//! the leader raises the *cluster's* level with a log entry. The commands, fields and messages of
//! that level are written only from then on, and the level never decreases.
//!
//! [`crate::State::apply`] does not read the level. A new meaning gets a new command or field, and
//! the member that proposes it reads the level. A release adds at most one level, moves [`FLOOR`] to
//! the previous one, and deletes the code for the level before.
//!
//! A member that was downgraded below the cluster's level can read neither the entry that raised
//! the level nor any later snapshot. It refuses to start, or halts, and reports the reason. The
//! other members are unaffected and do not wait for it.

/// The highest feature level that this release supports.
pub const LEVEL: u32 = SAFE_DEFAULTS;

/// The lowest feature level at which this release serves, which is that of release 0.3.0. A member
/// that supports less is refused, and a leader migrates an older state first.
pub const FLOOR: u32 = 35;

/// The feature level from which peers' packets for other tunnels stay off the inside network, source
/// NAT cannot be bypassed, and the log records withdrawn credentials and patches of IKE SAs.
pub const SAFE_DEFAULTS: u32 = 36;

/// Returns what an operator gets by raising the cluster to the level `to`.
#[must_use]
pub const fn gain(to: u32) -> &'static str {
    match to {
        ..=FLOOR => "service by this release, after which no member can be downgraded",
        _ => {
            "peers no longer meet at the router, source NAT keeps other hosts out, replacing a pre-shared key closes its SAs"
        }
    }
}
