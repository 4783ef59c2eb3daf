//! A configured connection: what IKE negotiates with its peers, and how their packets are forwarded.

use holdfast_crypto::SecretBytes;
use holdfast_ipsec::{AccessRule, Limits, LocalMaps, TrafficSelector};
use holdfast_options::Declaration;
use holdfast_options::daemon::{Forwarding, connection as options};
use ipnet::IpNet;
use std::borrow::{Borrow, Cow};
use std::net::Ipv4Addr;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// A connection's IKE policy, to which it dereferences, and its forwarding policy, which IKE never
/// sees.
#[derive(Clone, Debug)]
pub struct Connection {
    /// The policy for logins and SAs.
    pub ike: holdfast_ike::Connection,
    /// The boolean and integer options for the peers' packets.
    pub forwarding: Forwarding,
    /// Whether inbound packets wait until a majority of the cluster has their sequence numbers.
    /// Otherwise the Child SAs are rekeyed after a crash.
    pub replay_sync: bool,
    /// The limits on each Child SA's traffic rate and share of a worker, which the datapath
    /// enforces.
    pub limits: Limits,
    /// The destinations that peers may reach, which the datapath enforces whatever selectors were
    /// negotiated. `None` allows everything within the selectors.
    pub allow: Option<Arc<[AccessRule]>>,
    /// The translations of inside addresses. `local_ts` has the addresses that the peer sees.
    pub local_maps: LocalMaps,
    /// The addresses to which the peers' IPv4 packets to inside hosts are translated.
    pub source_nat: SourceNat,
    /// Whether equally good tunnels of the site share the flows.
    pub ecmp: bool,
    /// The BGP options, which are present if [`holdfast_ike::Routing::uses_bgp`] is set.
    pub bgp: Option<Arc<BgpPeering>>,
}

impl Connection {
    /// Creates a connection with default settings that any peer who knows `psk` may use.
    #[must_use]
    pub fn new(name: &str, psk: SecretBytes) -> Self {
        holdfast_ike::Connection::new(name, psk).into()
    }

    /// Returns the connection as `edit` changes it.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn with(mut self, edit: impl FnOnce(&mut Self)) -> Self {
        edit(&mut self);
        self
    }

    /// Returns whether this is an unchanged copy of `other`. Equal connections need not be copies.
    pub(crate) fn is_copy_of(&self, other: &Self) -> bool {
        let Self { ike, forwarding, replay_sync, limits, allow, local_maps, source_nat, ecmp, bgp } =
            self;

        ike.is_copy_of(&other.ike)
            && (forwarding, replay_sync, ecmp)
                == (&other.forwarding, &other.replay_sync, &other.ecmp)
            && (limits, allow) == (&other.limits, &other.allow)
            && (local_maps, source_nat) == (&other.local_maps, &other.source_nat)
            && bgp.as_ref().map(Arc::as_ptr) == other.bgp.as_ref().map(Arc::as_ptr)
    }

    /// Returns the BGP options, if the connection learns its routes by BGP.
    #[must_use]
    pub fn bgp(&self) -> Option<&BgpPeering> {
        self.bgp.as_deref()
    }

    /// Returns whether the connection's BGP peers may announce each other's addresses.
    #[must_use]
    pub fn trusts_routes(&self) -> bool {
        self.bgp().is_some_and(|it| it.trust_routes)
    }

    /// Returns the inside addresses for which the connection's local traffic selectors stand.
    #[must_use]
    pub fn inside_ts(&self) -> Cow<'_, [TrafficSelector]> {
        if self.local_maps.is_empty() {
            return Cow::Borrowed(&self.local_ts);
        }
        Cow::Owned(self.local_maps.inside_selectors(&self.local_ts))
    }
}

impl From<holdfast_ike::Connection> for Connection {
    fn from(ike: holdfast_ike::Connection) -> Self {
        Self {
            ike,
            forwarding: Forwarding::default(),
            replay_sync: true,
            limits: Limits::default(),
            allow: None,
            local_maps: LocalMaps::default(),
            source_nat: SourceNat::Off,
            ecmp: false,
            bgp: None,
        }
    }
}

impl Deref for Connection {
    type Target = holdfast_ike::Connection;

    fn deref(&self) -> &Self::Target {
        &self.ike
    }
}

impl DerefMut for Connection {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.ike
    }
}

impl Borrow<holdfast_ike::Connection> for Connection {
    fn borrow(&self) -> &holdfast_ike::Connection {
        &self.ike
    }
}

/// The choice of NAT addresses for a connection's peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SourceNat {
    /// Inside hosts see the peers' inner addresses.
    #[default]
    Off,
    /// A peer may get any of the cluster's NAT addresses.
    Any,
    /// A peer gets one of these NAT addresses.
    Only(Vec<Ipv4Addr>),
}

impl SourceNat {
    /// Returns whether the peers are translated.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        !matches!(self, Self::Off)
    }

    /// Returns whether a peer may be translated to the cluster's NAT address `address`.
    #[must_use]
    pub fn allows(&self, address: Ipv4Addr) -> bool {
        match self {
            Self::Off => false,
            Self::Any => true,
            Self::Only(addresses) => addresses.contains(&address),
        }
    }
}

/// The options of the BGP sessions in a connection's tunnels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BgpPeering {
    /// The neighbour's AS number, or `None` for any number other than the gateway's.
    pub remote_asn: Option<u32>,
    /// The prefixes to announce, as the peer sees them.
    pub announce: Vec<IpNet>,
    /// The number of extra copies of the cluster's AS number in announcements.
    pub as_path_prepend: u8,
    /// Whether the best route among all tunnels wins, instead of the site that came first.
    pub trust_routes: bool,
    /// The proposed hold time, at least 3 seconds.
    pub hold_time_s: u16,
    /// The key for TCP MD5 signatures (RFC 2385).
    pub password: Option<SecretBytes>,
    /// The maximum number of prefixes that are accepted from each tunnel.
    pub max_prefixes: u32,
    /// The minimum length of an accepted IPv4 prefix.
    pub shortest_prefix: u8,
    /// The minimum length of an accepted IPv6 prefix.
    pub shortest_prefix_v6: u8,
}

impl Default for BgpPeering {
    fn default() -> Self {
        let default = |option: &Declaration| option.default.number().unwrap_or(0);
        Self {
            remote_asn: None,
            announce: Vec::new(),
            as_path_prepend: 0,
            trust_routes: false,
            hold_time_s: default(options::HOLD_TIME_S) as u16,
            password: None,
            max_prefixes: default(options::MAX_PREFIXES) as u32,
            shortest_prefix: default(options::SHORTEST_PREFIX) as u8,
            shortest_prefix_v6: default(options::SHORTEST_PREFIX_IPV6) as u8,
        }
    }
}
