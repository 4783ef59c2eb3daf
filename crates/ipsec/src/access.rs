//! The access rules of a connection, which limit what its peers may reach inside their tunnels.

use crate::TrafficSelector;

/// The ID of a load-balanced service. It is derived from the service's name, so it is the same on
/// every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceId(pub u64);

impl ServiceId {
    /// The default service, which gets the traffic to the service addresses that no named service
    /// matches.
    pub const DEFAULT: Self = Self(0);
}

/// One entry of a connection's `allow` list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AccessRule {
    /// Allows the flows that the load balancer assigns to this service.
    Service(ServiceId),
    /// Allows packets whose destination address, protocol and destination port match the selector.
    Network(TrafficSelector),
}
