//! The limits for judging a member's health.

/// The base pause between health probes while any member suspects a network fault. Half of the
/// ownership lease's duration is added, which gives 50 ms by default.
pub const HEALTH_PROBE_FAST_MS: u64 = 38;

/// The number of health probe results kept for each network path. While probes are sent at the fast
/// rate, packet loss is measured over this many.
pub const HEALTH_PROBES_KEPT: usize = 60;

/// The number of recent health probes that decide whether a network path is suspected of a fault,
/// which it is while they include both lost and answered probes.
pub const HEALTH_PROBES_IN_DOUBT: usize = 16;

/// The number of consecutive lost health probes after which a network port counts as dead (silent).
/// With fewer, a short outage would look like a dead port.
pub const HEALTH_PROBES_LOST: usize = 6;

/// The number of additional health probes that must be lost before a network port counts as dead,
/// for each recent run of lost probes (gap) to the member with the fewest such gaps. After one
/// short outage, a dead port is still found within a second.
pub const HEALTH_PROBES_PER_GAP: usize = 3;

/// The period before a network port's last answered health probe in which runs of lost probes
/// (gaps) delay declaring the port dead; see [`HEALTH_PROBES_PER_GAP`].
pub const HEALTH_GAPS_REMEMBERED_MS: u64 = 1_000;

/// The upper limit on the number of consecutive lost health probes that it takes for a network port
/// to count as dead, however lossy the port is.
pub const HEALTH_PROBES_LOST_MAX: usize = 24;

/// The number of consecutive health probes that must be answered before a network port that got no
/// answers is healthy again.
pub const HEALTH_PROBES_RECOVERED: u32 = 6;

/// The number of consecutive health probes that hosts (gateways, targets or peers) must answer
/// before a port that got no answers from them is healthy again. They are probed less often than
/// members, so recovery takes about as long as with members.
pub const HEALTH_HOST_PROBES_RECOVERED: u32 = 3;

/// The number of health probes that a port must lose on an average path, while another member loses
/// none on its best path, as evidence that the port is lossy. Equally lossy ports would show this
/// about once in 1000 comparisons, so the total over all other members must reach this number times
/// the size of their majority.
pub const HEALTH_LOSS_EVIDENCE: usize = 7;

/// The percentage of lost health probes from which a network port counts as lossy.
pub const HEALTH_LOSS_PERCENT: usize = 10;

/// The number of repeated gaps in health probe replies, summed over all paths, that distinguishes
/// steady packet loss from one outage.
pub const HEALTH_LOSS_GAPS: usize = 5;

/// The number of hosts on each network among which a member looks for one that answers its probes.
pub const HEALTH_HOSTS_MAX: usize = 3;

/// The number of Child SAs whose peers are considered as destinations for the outside port's health
/// probes, if that network has no gateway.
pub const HEALTH_PEERS_LOOKED_AT: usize = 16;

/// The minimum interval between health probes to a neighbouring host that answers them.
pub const HEALTH_HOST_PAUSE_MS: u64 = 200;

/// The pause between the health probes that a member sends to neighbouring hosts that have never
/// answered one.
pub const HEALTH_UNANSWERED_HOST_MS: u64 = 2_000;

/// The time for which lost health probes are ignored after the workers fell behind with a port's
/// frames. The daemon reports such an overload every 100 ms.
pub const HEALTH_OVERLOAD_MS: u64 = 300;

/// The number of periodic health evaluations, [`STATUS_MESSAGE_MS`](super::STATUS_MESSAGE_MS)
/// apart, that must find a write unfinished before a disk is unhealthy.
pub const HEALTH_SLOW_REVIEWS: u32 = 4;

/// The number of periodic health evaluations that must find the same log entry uncommitted, or gaps
/// in the lease, before a leader suspects its replication link. The other members need this long to
/// report a stalled disk or a longer round trip of their own.
pub const HEALTH_STUCK_REVIEWS: u32 = 7;

/// The number of periodic health reviews for which a fault of the disk or the replication link is
/// held against a member without new evidence.
pub const HEALTH_HOLD_REVIEWS: u32 = 20;

/// The time that the Raft leader must spend without the ownership lease, between two periodic
/// reviews of its own health, for that to count as a gap in the lease.
pub const HEALTH_LAPSE_MS: u64 = 25;

/// The number of times that the ownership lease must expire between two periodic health evaluations
/// to count as a gap in the lease, however briefly it expires. A lossy link causes many short
/// expiries, and each of them drops packets.
pub const HEALTH_LEASE_EXPIRIES: u32 = 2;

/// The number of periodic health evaluations for which the targets' health checks must fail on this
/// member and pass on another before this member counts as faulty. Members notice a dead service up
/// to 2 s apart. A longer check interval or timeout adds to the number.
pub const HEALTH_CHECKS_DIFFER_REVIEWS: u32 = 10;

/// The longest time after its start for which a standby waits for its first health check results.
/// Three checks that time out take up to 11 s. A higher timeout or threshold extends the wait.
pub const FIRST_CHECKS_MS: u64 = 12_000;

/// The maximum number of times that the pause between failed handovers doubles, for an unhealthy
/// owner (active node) that still carries traffic.
pub const UNFIT_DOUBLINGS_MAX: u32 = 5;

/// The time that an owner with a fault, such as a lost BGP session, waits before it hands over, to
/// learn whether the other members have the same fault.
pub const SHARED_FAULT_MS: u64 = 1_250;

/// If the previous owner's fault appears on the new owner within this time, the fault is assumed to
/// follow the ownership.
pub const FAULT_FOLLOWS_MS: u64 = 5_000;

/// The time within which a slowly detected fault of the previous owner (active node) must reappear
/// on the new owner to count as moving with the ownership. [`FAULT_FOLLOWS_MS`] applies to other
/// faults. Health checks that time out need up to 14 s, and a BGP session with data centre timers
/// ends after 9 s.
pub const SLOW_FAULT_FOLLOWS_MS: u64 = 20_000;

/// The time for which a new owner (active node) does not hand back to the previous owner if it
/// develops the fault that the previous owner had, and that fault stops all traffic.
pub const STAY_DEAD_MS: u64 = 30_000;

/// The time for which a new owner (active node) does not hand back to the previous owner if it
/// develops the same fault, and that fault lets some traffic pass. Each handover would disturb that
/// traffic. [`STAY_DEAD_MS`] applies if no traffic passes.
pub const STAY_DEGRADED_MS: u64 = 3_600_000;

/// The number of times that [`STAY_DEAD_MS`] doubles while a BGP fault hits every owner in turn.
pub const BGP_FLAPS_COUNTED: u32 = 6;

/// The time for which the owner must have a BGP session before earlier faults are forgotten. The
/// longest usual hold time is four minutes.
pub const BGP_FLAPS_REMEMBERED_MS: u64 = 600_000;

/// `status` reports a member that was lost this many times within [`LOSSES_REMEMBERED_MS`].
pub const LOSSES_REPEATED: usize = 3;

/// The time for which a cluster member's crash or disconnection is remembered.
pub const LOSSES_REMEMBERED_MS: u64 = 300_000;

/// The maximum number of crashes and disconnections that are counted for each cluster member.
pub const LOSSES_KEPT: usize = 100;
