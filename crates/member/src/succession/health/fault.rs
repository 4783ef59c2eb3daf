//! The faults that make a member unhealthy although its process runs and its links are up.

use holdfast_api::Problem;
use holdfast_cluster::MemberId;
use holdfast_packet::Side;
use std::fmt;
use std::net::Ipv4Addr;

/// One reason why a member cannot serve, or can serve only badly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Every host and member that used to answer the member's probes on this network is silent,
    /// while another member gets answers.
    Silent(Side),
    /// Other members answer the member's probes, but the gateways or targets answer only the other
    /// members.
    HostsSilent(Side),
    /// The member's small probes are answered, but its full-size probes are not.
    LargeFramesLost(Side),
    /// The member loses some of its probes on every path, while another member loses none.
    Lossy(Side),
    /// A NIC queue passes no frames.
    Queue(Side),
    /// Writes to the member's log are stalled or very slow.
    Disk,
    /// As the leader, the member could not get entries committed, although the other members were
    /// healthy.
    Commits,
    /// As the leader, the member could not keep its lease, although the latency between the other
    /// members was low enough.
    Lease,
    /// The member has no BGP session.
    Bgp,
    /// Health checks of targets fail at this member only, or it cannot run them.
    Checks,
    /// The member's process cannot open any more files.
    Descriptors,
    /// A target's agent is connected to other members, but not to this member.
    Agents,
    /// The common address is the own address of another member's machine.
    ForeignAddress,
    /// A hook has to move the floating addresses, and none is installed or the hook runner is down.
    NoHook,
    /// The member became the owner, and its hook did not move the floating addresses to it.
    HookFailed,
    /// The member cannot decrypt the secrets in the log.
    NoLogKey,
    /// The member is a standby, and its hook for the floating addresses is refused or fails.
    HookUnusable,
    /// The load balancer that moves the floating addresses does not probe the member.
    Unprobed,
}

impl Fault {
    /// All health faults of a cluster member. A fault's position is its bit in messages between
    /// members, so new ones go at the end.
    const ALL: [Self; 23] = [
        Self::Silent(Side::Outside),
        Self::Silent(Side::Inside),
        Self::HostsSilent(Side::Outside),
        Self::HostsSilent(Side::Inside),
        Self::LargeFramesLost(Side::Outside),
        Self::LargeFramesLost(Side::Inside),
        Self::Lossy(Side::Outside),
        Self::Lossy(Side::Inside),
        Self::Queue(Side::Outside),
        Self::Queue(Side::Inside),
        Self::Disk,
        Self::Commits,
        Self::Lease,
        Self::Bgp,
        Self::Checks,
        Self::Descriptors,
        Self::Agents,
        Self::ForeignAddress,
        Self::NoHook,
        Self::HookFailed,
        Self::NoLogKey,
        Self::HookUnusable,
        Self::Unprobed,
    ];

    fn bit(self) -> u32 {
        Self::ALL.iter().position(|fault| *fault == self).map_or(0, |at| 1 << at)
    }

    /// Returns whether a cluster member with this health fault still carries some traffic, and so
    /// is better than one that carries none.
    #[must_use]
    pub const fn is_partial(self) -> bool {
        matches!(
            self,
            Self::LargeFramesLost(_)
                | Self::Lossy(_)
                | Self::Checks
                | Self::Descriptors
                | Self::Agents
        )
    }

    /// Returns the problem that `holdfast status` reports for a member with this fault.
    pub(crate) fn problem(self, member: MemberId, common: Option<Ipv4Addr>) -> Problem {
        match self {
            Self::HookUnusable => match common {
                Some(common) => Problem::member_hook_unusable(member, common),
                None => Problem::member_hook_unusable(member, "the floating addresses"),
            },
            Self::Silent(_) => Problem::member_probes_unanswered(member, self),
            Self::HostsSilent(_) => Problem::member_hosts_unreachable(member, self),
            Self::LargeFramesLost(_) => Problem::member_loses_large_frames(member, self),
            Self::Lossy(_) => Problem::member_loses_frames(member, self),
            Self::Queue(_) => Problem::member_queue_stalled(member, self),
            Self::Disk => Problem::member_disk_stalled(member, self),
            Self::Commits | Self::Lease => Problem::member_replication_failed(member, self),
            Self::Bgp => Problem::member_bgp_down(member, self),
            Self::Checks => Problem::member_checks_failed(member, self),
            Self::Descriptors => Problem::member_out_of_descriptors(member, self),
            Self::ForeignAddress => Problem::member_cannot_use_address(member, self),
            Self::NoHook => Problem::member_without_hook(member, self),
            Self::HookFailed => Problem::member_hook_failed(member, self),
            Self::Unprobed => Problem::member_not_probed(member, self),
            Self::NoLogKey => Problem::member_without_log_key(member, self),
            Self::Agents => Problem::member_without_agents(member, self),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Silent(side) => {
                write!(f, "nothing answers its probes on the {} network", side.name())
            }
            Self::HostsSilent(Side::Outside) => {
                f.write_str("no gateway or peer answers it on the outside network")
            }
            Self::HostsSilent(Side::Inside) => {
                f.write_str("no target answers it on the inside network")
            }
            Self::LargeFramesLost(side) => {
                write!(f, "full-size frames are lost on the {} network", side.name())
            }
            Self::Lossy(side) => write!(f, "frames are lost on the {} network", side.name()),
            Self::Queue(side) => write!(f, "a queue of the {} NIC is stuck", side.name()),
            Self::Disk => f.write_str("its disk is stalled or very slow"),
            Self::Commits => f.write_str("its log entries did not reach the other members"),
            Self::Lease => f.write_str("its replication link was too slow or lossy for a lease"),
            Self::Bgp => f.write_str("its BGP session is down"),
            Self::Checks => f.write_str(
                "it cannot run a target health check, or the checks fail only on this member",
            ),
            Self::Descriptors => f.write_str("it has run out of file descriptors"),
            Self::ForeignAddress => f.write_str(
                "a NAT address or the common address belongs to another machine or network",
            ),
            Self::NoHook => f.write_str("it runs no hook that moves the floating addresses"),
            Self::HookFailed => f.write_str("its hook did not move the floating addresses"),
            Self::HookUnusable => f.write_str("its hook could not move the floating addresses"),
            Self::Unprobed => f.write_str("the load balancer's probes do not reach it"),
            Self::NoLogKey => f.write_str("it has not received the log key"),
            Self::Agents => f.write_str("a target's agent is connected only to other members"),
        }
    }
}

/// A set of a member's health faults. It keeps the bits of faults that only a newer release knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Faults(pub(crate) u32);

impl Faults {
    /// The set of health faults that contains no fault.
    pub const NONE: Self = Self(0);

    /// Returns whether the set of health faults is empty.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns whether `fault` is in the set of health faults.
    #[must_use]
    pub fn contains(self, fault: Fault) -> bool {
        self.0 & fault.bit() != 0
    }

    /// Iterates over a member's health faults, and skips those that only a newer release knows.
    pub fn iter(self) -> impl Iterator<Item = Fault> {
        Fault::ALL.into_iter().filter(move |fault| self.contains(*fault))
    }

    pub(crate) fn set(&mut self, fault: Fault, present: bool) {
        self.0 = if present { self.0 | fault.bit() } else { self.0 & !fault.bit() };
    }

    /// Returns whether the set contains a health fault that only a newer release knows.
    pub(crate) const fn has_unknown(self) -> bool {
        self.0 >> Fault::ALL.len() != 0
    }

    /// Returns whether a cluster member with these health faults carries at least some traffic.
    pub(crate) fn allow_service(self) -> bool {
        self.is_empty() || !self.has_unknown() && self.iter().all(Fault::is_partial)
    }
}
