//! The limits for judging targets by the TCP handshakes of the peers.

/// The interval at which the owner takes the workers' samples of handshakes and judges them.
pub const HANDSHAKE_SAMPLE_MS: u64 = 500;

/// The time after which a worker that has not delivered its sample is asked again.
pub const HANDSHAKE_SAMPLE_RETRY_MS: u64 = 5_000;

/// The time after which the answer to a sampled SYN is overdue, because the next sample is in.
pub const HANDSHAKE_OVERDUE_MS: u64 = HANDSHAKE_SAMPLE_MS * 3 / 2;

/// The time for which handshakes are remembered, and for which a target that nobody tries stays
/// silent.
pub const HANDSHAKE_MEMORY_MS: u64 = 300_000;

/// The time for which a handshake describes the present state of its target.
pub const HANDSHAKE_RECENT_MS: u64 = 15_000;

/// The maximum number of records, each for one address and port of one backend. While three
/// quarters are in use, only those with recent handshakes are kept.
pub const HANDSHAKE_RECORDS_MAX: usize = 2 * super::BACKENDS_MAX;

/// The number of records after which a review pauses for a millisecond.
pub const HANDSHAKE_RECORDS_PER_ROUND: usize = 128;

/// The maximum number of clients in one record.
pub const HANDSHAKE_CLIENTS_MAX: usize = 32;

/// The maximum number of one peer's clients in one record.
pub const HANDSHAKE_CLIENTS_PER_PEER_MAX: usize = 8;

/// The number of unanswered connections that make a target silent, if their clients have had an
/// answer from any target. As many make a notice.
pub const SILENT_AFTER_CONNECTIONS: u32 = 3;

/// The same number for other clients. A client that no target can answer will by then have failed
/// on a second target too.
pub const SILENT_AFTER_UNPROVEN_CONNECTIONS: u32 = 8;

/// The time for which the evidence must stand before a target is silent.
pub const SILENT_AFTER_MS: u64 = 1_000;

/// The time for which an answer outweighs the failures of a single peer or of new clients.
pub const ANSWER_PROTECTS_MS: u64 = 10_000;

/// The time from an avoided target's last unanswered connection to its next trial. With
/// [`TRIAL_TIMEOUT_MS`] and the delays of sampling, it stays below ten seconds.
pub const TRIAL_PAUSE_MS: u64 = 6_000;

/// The time after which a trial that has proved nothing gives a target its weight back.
pub const TRIAL_TIMEOUT_MS: u64 = 1_500;

/// The number of ports that no target serves which a peer must try within [`SCAN_WINDOW_MS`] to
/// count as a port scanner.
pub const SCAN_PORTS: usize = 4;

/// The time for which a peer's attempt at a port that no target serves is remembered.
pub const SCAN_WINDOW_MS: u64 = 5_000;

/// The maximum number of peers that are watched for port scans.
pub const SCANNERS_MAX: usize = 1_024;

/// The maximum number of silent backends, which fit into one message to the standbys.
pub const SILENT_BACKENDS_MAX: usize = 512;

/// The time for which `status` names a peer after its last unanswered connection.
pub const IGNORED_PEER_NOTICE_MS: u64 = 60_000;

/// The maximum number of peers that one notice names.
pub const IGNORED_PEERS_NAMED: usize = 5;

/// The maximum number of characters of a peer's identity in a notice.
pub const IGNORED_PEER_NAME_CHARS: usize = 64;

/// The time for which a standby believes the owner's last report of silent targets. The owner
/// repeats an empty report for as long.
pub const SILENCE_REPORT_LIFETIME_MS: u64 = 10_000;

/// The interval of a target's probes. It leaves a peer most of the six SYNs in 30 s that `ufw limit` allows.
pub const TARGET_PROBE_MS: u64 = 20_000;

/// The interval of the probes from an unanswered one until the verdict.
pub const TARGET_PROBE_RETRY_MS: u64 = 1_000;

/// The number of unanswered rounds of probes after which a target's path has failed.
pub const TARGET_PROBE_MISSES: u8 = 4;

/// The maximum number of paths that are probed with each sample of handshakes.
pub const TARGET_PROBES_PER_ROUND: usize = 32;

/// The maximum number of clients from whose addresses one path is probed.
pub const TARGET_PROBE_CLIENTS_MAX: usize = 4;

/// The interval at which the MTU of the path to a target is measured.
pub const TARGET_MTU_TEST_MS: u64 = 600_000;

/// The time after which an MTU that no measurement has confirmed is forgotten.
pub const TARGET_MTU_MEMORY_MS: u64 = 3_600_000;

/// The maximum number of paths of direct clients that are probed. A backend has one for each address
/// of its service.
pub const DIRECT_PATHS_MAX: usize = 1_024;
