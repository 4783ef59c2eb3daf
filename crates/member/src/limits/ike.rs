//! The limits for IKE results, refused peers, unknown SPIs and session accounting.

/// The maximum number of IKE results waiting to be committed. A commit takes milliseconds, so this
/// allows tens of thousands of exchanges per second. Further datagrams are dropped, and peers
/// retransmit them.
pub const PENDING_READY_MAX: usize = 1_024;

/// The maximum number of uncommitted log entries with IKE results. Later results share the next
/// entry, because each entry costs messages to and from every member and part of a disk sync.
pub const STEPS_ENTRIES_MAX: usize = 2;

/// The rate of IKE results, per second, from which they are collected for [`STEPS_BUSY_PAUSE_MS`]
/// before they are proposed. A log entry costs the controller as much as several DPD requests, and a
/// fast disk would otherwise let nearly every result have an entry of its own.
pub const STEPS_PER_S_BUSY: u64 = 400;

/// The pause between log entries with IKE results while those are frequent.
pub const STEPS_BUSY_PAUSE_MS: u64 = 5;

/// The size limit of a log entry with IKE results. It is a fraction of the general limit, so that
/// the entry delays no heartbeat.
pub const STEPS_ENTRY_BYTES: usize = 128 * 1024;

/// The value of [`PENDING_READY_MAX`] in simulations with small limits, so that they reach it.
pub const PENDING_READY_SMALL: usize = 3;

/// The number of rejected peers that are remembered for the operator: about a page of addresses.
pub const REFUSED_PEERS_MAX: usize = 256;

/// The maximum number of log lines per minute about rejected peers, so that the log stays readable.
pub const REFUSED_PEERS_LINES_A_MINUTE: u32 = 60;

/// The pause between two passes that replicate the byte counts of all VPN sessions. A failover
/// loses the bytes since the last pass.
pub const SESSION_COUNT_INTERVAL_MS: u64 = 10_000;

/// The number of Child SAs that one step of counting the bytes of VPN sessions reads, and the
/// number of sessions that it reports.
pub const SESSIONS_PER_STEP: usize = 128;

/// The number of VPN sessions that one step logs after an upgrade or a change of prefix maps. Each
/// rewrites the record of an IKE SA.
pub const SESSION_REPORTS_PER_STEP: usize = 8;

/// The time between two steps of counting the bytes of VPN sessions. A pass over 100,000 Child SAs
/// takes eight seconds.
pub const SESSION_STEP_MS: u64 = 10;

/// The time for which the VPN session log waits for a worker's byte counters.
pub const SESSION_QUERY_MS: u64 = 5_000;

/// The maximum number of remembered SPIs of deleted Child SAs. A peer that still sends to such an
/// SPI is asked to delete its side of the SA.
pub const DELETED_SPIS_MAX: usize = 4_096;

/// The time after the deletion of a Child SA during which its last packets may still arrive.
pub const LATE_PACKETS_MS: u64 = 2_000;

/// The time for which a rekeyed Child SA still receives after its deletion. It covers reordering in
/// the network and a worker that has to wait for its CPU.
pub const LINGER_MS: u64 = 250;

/// The maximum number of deleted Child SAs that still receive. They take room in the workers' tables.
pub const LINGERING_SAS_MAX: usize = 1_024;

/// The minimum interval between unknown-SPI notifications to one peer. The packets that trigger
/// them are unauthenticated.
pub const UNKNOWN_SPI_PAUSE_MS: u64 = 10_000;

/// The maximum number of peers notified of an unknown SPI within [`UNKNOWN_SPI_PAUSE_MS`]. Each
/// costs one Raft commit and one IKE exchange.
pub const UNKNOWN_SPI_PEERS_MAX: usize = 256;

/// The time after a takeover within which every running member reports to the new owner.
pub const NEW_OWNER_MS: u64 = 3_000;

/// The maximum number of session events that wait for the workers' traffic counters, and of
/// deleted Child SAs whose counters are still accepted after that wait.
pub const SESSIONS_COUNTED_MAX: usize = 4_096;

/// The longest wait of a RADIUS accounting event for the workers' traffic counters.
pub const SESSION_COUNT_TIMEOUT_MS: u64 = 1_000;
