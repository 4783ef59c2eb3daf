//! The configuration of a named service: the traffic that it gets and the targets that serve it.

use super::HealthCheck;
use holdfast_cluster::TargetId;
use holdfast_datapath::{Affinity, Prefix};
use holdfast_ipsec::ServiceId;
use std::net::{IpAddr, Ipv4Addr};

/// A named service, whose flows are balanced over its own targets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceConfig {
    /// The stable ID of the service, which is never [`ServiceId::DEFAULT`].
    pub id: ServiceId,
    /// The service's unique name, which is shown to the operator.
    pub name: String,
    /// The addresses at which peers reach the service. There is at least one.
    pub addresses: Vec<IpAddr>,
    /// The IP protocols of the service. An empty list means all protocols.
    pub protocols: Vec<u8>,
    /// The sorted, disjoint, inclusive ranges of destination ports. An empty list means all ports.
    pub ports: Vec<(u16, u16)>,
    /// The port on which the targets listen, if it differs from the service's only port.
    pub target_port: Option<u16>,
    /// The service's targets.
    pub backends: Vec<Backend>,
    /// The health check that decides whether a target is healthy for this service.
    pub check: Option<HealthCheck>,
    /// The affinity by which the service's new flows are balanced.
    pub affinity: Affinity,
    /// The service's reaction to failed targets.
    pub policy: ServicePolicy,
    /// The clients outside tunnels that the service admits; `None` if only peers reach it.
    pub direct: Option<DirectConfig>,
}

/// A service's admission of direct clients, which reach it without a tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectConfig {
    /// The prefixes from which clients are admitted. There is at least one.
    pub from: Vec<Prefix>,
    /// The address from which targets with NAT delivery see these clients. It is never one of the
    /// peers' NAT addresses.
    pub nat: Option<Ipv4Addr>,
}

/// A service's reaction to failed targets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ServicePolicy {
    /// Whether new flows go to unhealthy targets while none is healthy; `None` to follow
    /// `tunnel.fail_open`.
    pub fail_open: Option<bool>,
    /// The number of healthy targets that the service needs; `None` if it needs all of them.
    pub min_healthy: Option<u32>,
    /// Whether a target's TCP connections are reset when it fails a health check.
    pub reset_on_failure: bool,
    /// Whether new flows avoid a target that accepts no TCP handshakes; `None` to do so unless the
    /// cluster is a shard.
    pub avoid_silent_targets: Option<bool>,
}

/// One target in one named service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backend {
    /// The ID under which flows, health checks and drains refer to this target in this service; see
    /// [`Backend::id_of`].
    pub id: TargetId,
    /// The ID of the target.
    pub target: TargetId,
    /// The target's relative share of the service's new flows; 0 for none.
    pub weight: u32,
    /// Whether the target gets new flows only while no regular target of the service is healthy.
    pub is_backup: bool,
}

impl Backend {
    /// Returns the ID of a target in a service. In the default service, this is the target's own
    /// ID. The replicated log stores these IDs, so the function must never change.
    #[must_use]
    pub const fn id_of(service: ServiceId, target: TargetId) -> TargetId {
        // The odd multiplier keeps the IDs of one target in different services apart.
        TargetId(target.0 ^ service.0.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29))
    }
}
