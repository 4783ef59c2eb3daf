//! The limits for targets, services, agents and flows.

use super::HANDOVER_DRAIN_MS;

/// The maximum number of targets. A Maglev table stays balanced up to about one target per 100
/// rows.
pub const TARGETS_MAX: usize = 512;

/// The maximum number of named services.
pub const SERVICES_MAX: usize = 1_024;

/// The maximum number of targets in all named services together, where a target counts once for
/// each of its services. Each has its own health check.
pub const BACKENDS_MAX: usize = 4_096;

/// The number of bytes for service addresses in the owner's announcement to a target, whose agent
/// accepts announcements of up to 4096 bytes. An IPv4 address takes 6 bytes and an IPv6 address 18.
pub const ANNOUNCED_ADDRESS_BYTES_MAX: usize = 3_600;

/// The size of the Maglev table: a prime above 100 times the number of targets, which balances to
/// within 1%.
pub const MAGLEV_ROWS: usize = 65_537;

/// The interval at which the owner probes each target. A target is down after three unanswered
/// probes.
pub const TARGET_CHECK_MS: u64 = 1_000;

/// The interval at which a standby probes targets if the owner does not report their health.
pub const TARGET_CHECK_STANDBY_MS: u64 = 3_000;

/// The time for which a new owner (active node) trusts the previous owner's view of which targets
/// get new flows, and with which weights. It is longer than [`UNANSWERED_MAX`] unanswered probes
/// take.
pub const TARGETS_TRUSTED_MS: u64 = 1_000;

/// The longest interval at which the deadline for draining a target is compared with the system
/// clock, because the clock may be set.
pub const DRAIN_REVIEW_S: u64 = 10;

/// The time that the other targets (backends) have to recover before their flows are moved, when
/// one target recovers after all were down. It covers the two health checks that a recovery takes.
pub const RECOVERY_GRACE_MS: u64 = 5_000;

/// Time between two log events about a full flow table.
pub const FLOW_TABLE_EVENT_MS: u64 = 60_000;

/// `status` reports a full flow table for this long after it last lost an established connection.
pub const FLOW_TABLE_PROBLEM_MS: u64 = 300_000;

/// The number of consecutive unanswered probes after which a target is down.
pub const UNANSWERED_MAX: u32 = 3;

/// The maximum number of flows that are replicated individually because their target differs from
/// the Maglev table. They take 3 MiB on each member. Further flows would move in a takeover.
pub const PLACEMENTS_MAX: usize = 65_536;

/// The number of flow-to-target assignments per message, which is then a few packets long.
pub const PLACEMENTS_PER_PART: usize = 128;

/// The number of backend weights in one message of the list of flow-to-target assignments, which is
/// then a few packets long.
pub const BACKEND_WEIGHTS_PER_PART: usize = 512;

/// The delay between a change of the Maglev table and the owner's scan for flows that it would now
/// send to a different target. By then the workers have the table, and changes that come together
/// share one scan.
pub const FLOW_SCAN_DELAY_MS: u64 = 20;

/// The delay between a failover and the first scan of the workers' flow tables, by which time the
/// workers have seen the busy flows. The previous owner's flow-to-target assignments apply until
/// then.
pub const FIRST_FLOW_SCAN_MS: u64 = 2_000;

/// The shortest pause between scans of the workers' flow tables when nothing changes. A scan counts
/// the open flows, and removes ended flows from the replicated flow-to-target assignments.
pub const FLOW_SCAN_MIN_MS: u64 = 500;

/// The number of flow table entries that lengthen the pause after a scan by a millisecond, so that
/// scans take a small, fixed share of the controller's time.
pub const FLOWS_SCANNED_PER_MS: u64 = 10;

/// The time for which a standby trusts its counts of open flows after the owner has last confirmed
/// the list of flow-to-target assignments.
pub const FLOW_LIST_CONFIRMED_MS: u64 = 2_000;

/// The time after the start of a drain for which a switchover waits until the successor has the
/// target's flows.
pub const FLOW_LIST_AWAITED_MS: u64 = HANDOVER_DRAIN_MS;

/// The longest pause between scans of the workers' flow tables.
pub const FLOW_SCAN_MS: u64 = 60_000;

/// The timeout after which a missing part of the owner's list of flow-to-target assignments is
/// requested again.
pub const PLACEMENT_PART_TIMEOUT_MS: u64 = 200;

/// The maximum number of connections that are replicated only so that a successor knows them while
/// they are idle, for each of the two reasons. A takeover reads them all.
pub const IDLE_CONNECTIONS_MAX: usize = 4_096;

/// The number of flows in one step of a scan, and in one message after a switchover.
pub const FLOWS_PER_STEP: usize = 1_024;

/// The maximum number of NAT port blocks that one step of a scan searches for flows.
pub const NAT_BLOCKS_SCANNED_PER_STEP: usize = 128;

/// The pause between two steps of a scan, and between two batches of probes.
pub const FLOW_STEP_MS: u64 = 1;

/// The number of open flows without NAT delivery for which a switchover always has room.
pub const SWITCHOVER_FLOWS_MAX: usize = 262_144;

/// The maximum number of peers' flows that a new owner gets after a switchover.
pub const TRANSFERRED_FLOWS_MAX: usize = SWITCHOVER_FLOWS_MAX + PLACEMENTS_MAX;

/// The delay before a new owner asks for the open flows, in which it sends the frames that it held.
pub const FLOW_TRANSFER_DELAY_MS: u64 = 10;

/// The time for which the report of a switchover waits until the new owner has the open flows,
/// because the previous owner may be stopped next. It is shorter than the daemon's shutdown timeout.
pub const FLOW_TRANSFER_AWAITED_MS: u64 = 750;

/// The time without progress after which the transfer of the open flows is abandoned.
pub const FLOW_TRANSFER_TIMEOUT_MS: u64 = 5_000;

/// The idle time after which a draining target is asked about a connection, and the pause after the
/// first round of probes. Each further pause is twice as long.
pub const FLOW_PROBE_IDLE_MS: u64 = 1_000;

/// The number of rounds in which an idle connection is probed. They take about nine minutes.
pub const FLOW_PROBE_ROUNDS: u32 = 10;

/// The maximum number of connections in one round of probes.
pub const FLOW_PROBES_MAX: usize = 65_536;

/// The number of probes that a worker sends at once.
pub const FLOW_PROBES_PER_STEP: usize = 16;

/// The number of removed backends whose leftover drain state the owner clears in one batch, which
/// leaves room in the log for sequence number reservations.
pub const STALE_DRAINS_PER_ROUND: usize = 32;

/// The pause before the owner (active node) clears the replicated draining marks of the next batch
/// of backends that were removed from the configuration, or tries again.
pub const STALE_DRAINS_PAUSE_MS: u64 = 250;

/// The first and the longest delay before an owner announcement is resent to a target. An
/// announcement is acknowledged within a round trip, and the transport retransmits lost packets.
pub const ANNOUNCEMENT_RETRY_MS: (u64, u64) = (50, 1_000);

/// The time after which a target that has not acknowledged the owner is reported as a problem. If
/// it accepts only GUE-encapsulated packets, it also gets no new flows. This is much longer than a
/// takeover, so announcements in transit do not move flows.
pub const ANNOUNCEMENT_TIMEOUT_MS: u64 = 3_000;

/// The time for which a backend agent's report of its server's health and load stays valid: a few
/// reporting intervals.
pub const REPORT_LIFETIME_MS: u64 = 5_000;

/// The maximum number of agents in each list of a status message, which must stay small, and of
/// records of agents that the owner proposes at once.
pub const REPORTED_AGENTS_MAX: usize = 32;

/// The time for which a member may lack an agent that others have before that is a health fault.
/// It covers a reconnection, and the age of the other members' reports when an agent stops.
pub const AGENT_GONE_MS: u64 = 1_500;

/// The time for which an owner keeps the ownership although it lacks an agent that others have.
/// Every member notices a dead agent within five seconds, so its death causes no switchover.
pub const AGENT_FAULT_GRACE_MS: u64 = 7_000;

/// The hysteresis of target weights: the load must fall this far below a threshold before the
/// weight rises again.
pub const LOAD_MARGIN_PERCENT: u32 = 10;

/// The time after which the secret that authenticates GUE packets is proposed again, in case the
/// log entry was lost.
pub const MARK_SECRET_RETRY_MS: u64 = 1_000;

/// The maximum number of service addresses and NAT addresses for direct clients together. A takeover
/// announces them all at once.
pub const DIRECT_ADDRESSES_MAX: usize = 32;

/// The maximum number of direct clients' flows among the [`PLACEMENTS_MAX`]. Peers' flows take their
/// room if needed.
pub const DIRECT_PLACEMENTS_MAX: usize = PLACEMENTS_MAX / 2;

/// The maximum number of direct clients' flows that a new owner gets after a switchover, besides the
/// peers' flows.
pub const DIRECT_TRANSFERRED_MAX: usize = 65_536 + DIRECT_PLACEMENTS_MAX;
