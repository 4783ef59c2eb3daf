//! The limits for the operator's commands and listings.

/// The timeout for a worker to list a page of flows or report SA counters.
pub const WORKER_QUERY_TIMEOUT_MS: u64 = 250;

/// The maximum number of concurrent flow listings. Each holds memory for its response.
pub const FLOW_LISTS_MAX: usize = 8;

/// The number of targets, addresses and port ranges after which a page of the service list ends. A
/// page takes the controller less than 1 ms.
pub const SERVICE_LIST_ROWS: usize = 1_024;

/// The maximum number of services without a healthy target, and of failed health checks in
/// services, that `holdfast status` lists.
pub const SERVICE_PROBLEMS_SHOWN: usize = 16;

/// The maximum number of Child SAs in a status response.
pub const STATUS_CHILDREN_MAX: usize = 256;

/// The number of flows per page of a listing, and per report from a worker.
pub const FLOW_LIST_MAX: usize = 1_024;

/// The number of SAs of each kind per page of an SA or store listing, which takes the controller
/// about 1 ms.
pub const SA_LIST_MAX: usize = 1_024;

/// The silence after which the owner counts as unreachable. A member that does not vote, as in a
/// pair, starts no election that would make it forget the owner.
pub const OWNER_SILENCE_MS: u64 = 3_000;

/// The number of connections per page of the connection list.
pub const CONNECTION_LIST_MAX: usize = 256;

/// The number of connections that the owner compares with their replicated records in one step.
pub const CONNECTIONS_PER_BATCH: usize = 128;

/// The pause between two batches of [`CONNECTIONS_PER_BATCH`]. A pass over 10000 connections takes 4 s.
pub const CONNECTION_BATCH_PAUSE_MS: u64 = 50;

/// The pause between two passes that compare all connections with their replicated records.
pub const CONNECTION_PASS_PAUSE_MS: u64 = 1_000;

/// The number of IKE SAs that are examined for one page of the peer list.
pub const PEER_LIST_MAX: usize = 256;

/// The maximum number of a peer's inner addresses and networks in the peer list.
pub const PEER_NETWORKS_SHOWN: usize = 8;

/// The number of SAs per counter query to a worker. Each touches about ten cache lines, and a query
/// takes 0.1 ms.
pub const COUNTED_SAS_MAX: usize = 128;

/// The maximum number of concurrent commands to close or rekey SAs. Each keeps a list of its SAs.
pub const SA_COMMANDS_MAX: usize = 4;

/// The number of exchanges that close SAs started every [`SWEEP_PAUSE_MS`](super::SWEEP_PAUSE_MS),
/// which takes 1 to 2 ms.
pub const CLOSED_PER_ROUND: usize = 64;

/// The number of rekey exchanges started every [`SWEEP_PAUSE_MS`](super::SWEEP_PAUSE_MS). Each
/// costs two key exchange operations of 0.2 ms. That is at most a third of the controller's time,
/// so no heartbeat is late.
pub const REKEYED_PER_ROUND: usize = 4;

/// The maximum number of names suggested when an operator gives an unknown one.
pub const ALTERNATIVES_MAX: usize = 8;

/// The maximum number of operator changes waiting to be committed.
pub const OPERATOR_PENDING_MAX: usize = 64;

/// The timeout for committing an operator's change.
pub const OPERATOR_TIMEOUT_MS: u64 = 2_000;
