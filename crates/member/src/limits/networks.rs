//! The limits for neighbour resolution, address conflicts, routes and path MTUs.

/// The maximum number of neighbour cache entries per side, enough for a large access network. The
/// oldest unneeded entry is evicted first.
pub const NEIGHBOURS_MAX: usize = 16_384;

/// The maximum number of frames held while their next hops are resolved. IKE peers retransmit lost
/// messages.
pub const HELD_FRAMES_MAX: usize = 256;

/// The maximum number of frames held per next hop, enough for an IKE message in a few fragments.
pub const HELD_FRAMES_PER_HOP_MAX: usize = 16;

/// The time for which a frame waits for its next hop: longer than ARP takes, shorter than an IKE
/// retransmission timeout.
pub const HELD_FRAME_MS: u64 = 500;

/// The maximum number of ARP requests per [`PROBE_ROUND_MS`]. This makes 1000 per second, so that a
/// large access network is not flooded.
pub const PROBES_PER_ROUND_MAX: usize = 20;

/// The interval between rounds of ARP requests.
pub const PROBE_ROUND_MS: u64 = 20;

/// The maximum number of neighbour cache entries for peers' next hops that the owner (active node)
/// sends to the standbys in each status message, in addition to those of all targets. Sending a
/// full cache takes four seconds.
pub const NEXT_HOPS_PER_MESSAGE: usize = 1_024;

/// Time between the probes that find out whether a neighbour still answers at its MAC address, once
/// another MAC address was heard for it. The new address is used when it answers the third probe.
pub const VERIFY_RETRY_MS: u64 = 50;

/// The time after which a conflict over a neighbour's IP address is over if the second host that
/// claimed it was not heard again: three periodic checks of a next hop.
pub const CONFLICT_MS: u64 = 3 * NEXT_HOP_CHECK_MS;

/// The maximum number of IP address conflicts that `holdfast status` lists.
pub const CONFLICTS_SHOWN: usize = 8;

/// The minimum interval between requests for the MAC address of an unresolved neighbour, such as a
/// next hop or a target.
pub const RESOLVE_RETRY_MS: u64 = 200;

/// The interval at which the next hops of known peers are resolved again. Their traffic also
/// refreshes them.
pub const NEXT_HOP_CHECK_MS: u64 = 5_000;

/// The interval between multicast listener reports. Switches forget a listener after about four
/// minutes (RFC 3810, 9.4).
pub const MLD_REPORT_MS: u64 = 60_000;

/// The minimum interval between the answers to MLD queries. A querier waits at least a second.
pub const MLD_ANSWER_PAUSE_MS: u64 = 500;

/// The time for which an MLDv1 query keeps the reports in that version (RFC 3810, 9.12).
pub const MLD_V1_QUERIER_MS: u64 = 260_000;

/// The interval at which the next hops of departed peers are removed.
pub const NEXT_HOP_REVIEW_MS: u64 = 60_000;

/// The minimum interval between reports that another host uses one of this member's own addresses.
pub const DUPLICATE_ADDRESS_REPORT_MS: u64 = 60_000;

/// The minimum interval between defences of an address that another host claims. RFC 5227 section
/// 2.4 warns of two hosts defending against each other forever.
pub const DEFEND_PAUSE_MS: u64 = 1_000;

/// The steps of one round of route changes. A step applies one prefix in a few microseconds, so a
/// cloud's 5000 routes move to another tunnel in about 50 rounds.
pub const ROUTE_STEPS_PER_ROUND: usize = 96;

/// The time from the start of one round of route changes to the start of the next.
pub const ROUTE_PAUSE_MS: u64 = 1;

/// The number of prefix lengths and competing paths that count as one more step of a round.
pub const ROUTE_LOOKUPS_PER_STEP: usize = 16;

/// The maximum number of one tunnel's changed prefixes that wait. With more, all of the tunnel's
/// routes are read again instead.
pub const ROUTE_BACKLOG_MAX: usize = 8_192;

/// The maximum number of tunnels that the workers know for one address, including backups.
pub const ROUTE_TUNNELS_MAX: usize = 32;

/// The maximum number of rankings of tunnels that get their changed SAs in one publication.
pub const ROUTE_REFRESHES_MAX: usize = 256;

/// The maximum number of routes that are looked up for one address at the operator's request.
pub const ROUTES_PER_ADDRESS_SHOWN_MAX: usize = 64;

/// The maximum number of prefixes that inside neighbours get for one policy-based Child SA.
pub const EXPORTS_PER_SA_MAX: usize = 256;

/// The maximum number of remembered path MTUs below the outside port's MTU. Each is copied into
/// every version of the workers' lookup tables.
pub const PATHS_MAX: usize = 4_096;

/// The smallest accepted path MTU. Every host accepts packets of this size (RFC 791, 3.1), and less
/// would leave little room after the tunnel headers.
pub const PATH_MTU_MIN: u16 = 576;

/// The time after which a path MTU expires, because it may have increased (RFC 1191, 6.3).
pub const PATH_MEMORY_MS: u64 = 600_000;

/// The number of unanswered probes after which an address counts as unused (RFC 5227, 1.1).
pub const ADDRESS_PROBES: u8 = 3;

/// The maximum number of hosts that are asked directly whether they have one address.
pub const ADDRESS_SUSPECTS_MAX: usize = 4;

/// The time that a host gets to answer a probe for an address. The RFC's seconds would be added to
/// every restart of a single gateway.
pub const ADDRESS_PROBE_MS: u64 = 100;

/// The interval at which an address is probed during a conflict, or before it is first claimed.
pub const ADDRESS_RETRY_MS: u64 = 500;

/// A blocked member waits for half as long as the other host has answered, up to this time, which
/// covers a reboot of that host.
pub const ADDRESS_HOLD_MAX_MS: u64 = 600_000;

/// The interval at which the owner asks whether another host has silently taken one of its addresses.
pub const ADDRESS_REVIEW_MS: u64 = 5_000;

/// The interval between the owner's rounds of measurements, and the timeout of a path test.
pub const MEASURE_MS: u64 = 1_000;

/// The number of pools that are examined in one round. Each costs as much as a login's search.
pub const POOLS_PER_ROUND: usize = 4;

/// The number of Child SAs whose local address is examined in one round.
pub const LOCAL_ENDS_PER_ROUND: usize = 2_048;

/// The maximum number of tested paths, which bounds the packets of one round.
pub const PATH_TESTS_MAX: usize = 64;

/// The number of equal results in a row after which a path counts as failed or as unverified.
pub const PATH_TEST_REPEATS: u8 = 3;

/// The interval between pings on a path that has not failed.
pub const PATH_PING_MS: u64 = 5_000;

/// The pause between the pings with which a member tests its MTU. Routers limit their answers.
pub const SIZE_TEST_MS: u64 = 1_000;

/// The number of large pings in a row that a port must lose, which random loss hardly ever does
/// while it spares the small pings.
pub const SIZE_TEST_LOSSES: usize = 6;

/// The same interval for DNS queries, which many servers log.
pub const PATH_QUERY_MS: u64 = 15_000;

/// The maximum number of paths, and of full pools, that `holdfast status` lists.
pub const MEASUREMENTS_SHOWN: usize = 8;

/// The maximum number of addresses that are probed for one option. No valid configuration has more.
pub const PROBED_ADDRESSES_MAX: usize = 32;
