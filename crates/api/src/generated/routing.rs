// This file is @generated from crates/api/proto/api.proto by tests/schemas.rs.

/// A request for one page of a `RouteList`.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RouteListRequest {
    /// Selects the routes of this connection; empty for all connections.
    #[prost(string, tag = "1")]
    pub connection: ::prost::alloc::string::String,
    /// Selects the routes that contain this IP address; empty for all routes.
    #[prost(string, tag = "2")]
    pub address: ::prost::alloc::string::String,
    /// The maximum number of routes on this page and all later pages; 0 for no limit.
    #[prost(uint64, tag = "3")]
    pub limit: u64,
    /// The position after which the page begins, from the previous page; empty for the first page.
    #[prost(string, tag = "4")]
    pub after: ::prost::alloc::string::String,
}
/// A page of the routes through route-based tunnels. A page can be empty although more follow.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RouteList {
    /// The routes on this page.
    #[prost(message, repeated, tag = "1")]
    pub routes: ::prost::alloc::vec::Vec<Route>,
    /// Whether the limit has left out routes.
    #[prost(bool, tag = "2")]
    pub truncated: bool,
    /// The request for the next page, if there is one.
    #[prost(message, optional, tag = "3")]
    #[serde(skip)]
    pub next: ::core::option::Option<RouteListRequest>,
}
/// The path to a prefix through one tunnel.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Route {
    /// The prefix, as the peer announces it. A static route has its prefix after `map_remote`.
    #[prost(string, tag = "1")]
    pub prefix: ::prost::alloc::string::String,
    /// The name of the tunnel's connection.
    #[prost(string, tag = "2")]
    pub connection: ::prost::alloc::string::String,
    /// The IKE identity of the tunnel's peer.
    #[prost(string, tag = "3")]
    pub peer_id: ::prost::alloc::string::String,
    /// The connection's `site`; empty if it has none.
    #[prost(string, tag = "4")]
    pub site: ::prost::alloc::string::String,
    /// The source of the route: `static`, `bgp`, or `connected` for the link address of a BGP peer.
    #[prost(string, tag = "5")]
    pub origin: ::prost::alloc::string::String,
    /// The connection's `metric`.
    #[prost(uint32, tag = "6")]
    pub metric: u32,
    /// The AS numbers of the path, nearest first.
    #[prost(uint32, repeated, tag = "7")]
    pub as_path: ::prost::alloc::vec::Vec<u32>,
    /// The multi-exit discriminator; 0 if the peer sent none.
    #[prost(uint32, tag = "8")]
    pub med: u32,
    /// `best` if the route carries traffic, `backup` if another tunnel is preferred, or `unused`.
    #[prost(string, tag = "9")]
    pub state: ::prost::alloc::string::String,
    /// The reason why the route does not carry the traffic of its prefix; empty if it does.
    #[prost(string, tag = "10")]
    pub reason: ::prost::alloc::string::String,
    /// Whether the route is kept while the peer restarts gracefully.
    #[prost(bool, tag = "11")]
    pub stale: bool,
    /// The announced prefix as the inside network knows it; empty unless `map_remote` changes it.
    #[prost(string, tag = "12")]
    pub mapped_prefix: ::prost::alloc::string::String,
}
/// A request for one page of a `BgpList`.
#[derive(Copy)]
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct BgpListRequest {
    /// The position after which the page begins, from the previous page.
    #[prost(uint64, optional, tag = "1")]
    pub after: ::core::option::Option<u64>,
}
/// A page of the BGP sessions: one for each BGP tunnel that is up, and one for each inside neighbor.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct BgpList {
    /// The sessions on this page.
    #[prost(message, repeated, tag = "1")]
    pub sessions: ::prost::alloc::vec::Vec<BgpSession>,
    /// The request for the next page, if there is one.
    #[prost(message, optional, tag = "2")]
    #[serde(skip)]
    pub next: ::core::option::Option<BgpListRequest>,
}
/// The state of the BGP session with one neighbor.
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct BgpSession {
    /// The name of the tunnel's connection, or of the inside neighbor.
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    /// Whether the neighbor is an inside router.
    #[prost(bool, tag = "2")]
    pub inside: bool,
    /// The IKE identity of the tunnel's peer; empty for an inside neighbor.
    #[prost(string, tag = "3")]
    pub peer_id: ::prost::alloc::string::String,
    /// The neighbor's IP address; empty if it is not known yet.
    #[prost(string, tag = "4")]
    pub address: ::prost::alloc::string::String,
    /// The neighbor's AS number, if it is known.
    #[prost(uint32, optional, tag = "5")]
    pub remote_asn: ::core::option::Option<u32>,
    /// `established`, `restarting` during the neighbor's graceful restart, or `down`.
    #[prost(string, tag = "6")]
    pub state: ::prost::alloc::string::String,
    /// The number of seconds since the session was established.
    #[prost(uint64, optional, tag = "7")]
    pub uptime_s: ::core::option::Option<u64>,
    /// The negotiated hold time, in seconds.
    #[prost(uint32, optional, tag = "8")]
    pub hold_time_s: ::core::option::Option<u32>,
    /// The number of the neighbor's prefixes that the cluster stores.
    #[prost(uint64, tag = "9")]
    pub received: u64,
    /// The number of prefixes that the cluster announces to the neighbor.
    #[prost(uint64, tag = "10")]
    pub announced: u64,
    /// The number of announcements that were ignored. Only the owner counts them.
    #[prost(uint64, tag = "11")]
    pub ignored: u64,
    /// The reason why the session is down, or else why the last announcement was ignored. It may quote
    /// the neighbor.
    #[prost(string, tag = "12")]
    pub reason: ::prost::alloc::string::String,
    /// The number of the neighbor's TCP segments that were dropped. Only the owner counts them.
    #[prost(uint64, tag = "13")]
    pub dropped_segments: u64,
    /// The reason for the last dropped segment, such as `wrong_signature`; empty if there was none.
    #[prost(string, tag = "14")]
    pub last_drop: ::prost::alloc::string::String,
}
/// A command to end BGP sessions, so that they start again. The response is `Done`.
#[derive(Eq)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ResetBgp {
    /// The name of a connection or of an inside neighbor.
    #[prost(string, tag = "1")]
    pub name: ::prost::alloc::string::String,
    /// Selects the tunnel of the peer with this IKE identity; empty for all tunnels of the connection.
    #[prost(string, tag = "2")]
    pub peer_id: ::prost::alloc::string::String,
}
/// The totals of BGP.
#[derive(Copy)]
#[derive(Eq)]
#[derive(serde::Serialize)]
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RoutingStatus {
    /// The number of established sessions.
    #[prost(uint64, tag = "1")]
    pub bgp_established: u64,
    /// The number of BGP tunnels that are up, and of inside neighbors, without an established session.
    #[prost(uint64, tag = "2")]
    pub bgp_down: u64,
    /// The number of sessions of which prefixes are ignored because of a limit.
    #[prost(uint64, tag = "3")]
    pub bgp_over_limit: u64,
    /// The number of established sessions that ended while this member was the owner, since its start.
    #[prost(uint64, tag = "4")]
    pub bgp_resets: u64,
    /// The number of learned paths.
    #[prost(uint64, tag = "5")]
    pub bgp_paths: u64,
    /// The maximum number of learned paths.
    #[prost(uint64, tag = "6")]
    pub bgp_paths_max: u64,
}
