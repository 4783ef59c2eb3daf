//! The classification of flows into named services. It depends only on the configuration, so all
//! versions of the lookup tables share one [`ServiceMap`] until the configuration changes.

use crate::control::affinity::Affinity;
use holdfast_ipsec::ServiceId;
use holdfast_packet::{Flow, ipv4, ipv6};
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::net::IpAddr;

/// The definition of a named service, as far as the workers need it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceDefinition {
    /// The ID of the load-balanced service.
    pub id: ServiceId,
    /// The addresses at which peers reach the service.
    pub addresses: Vec<IpAddr>,
    /// The IP protocols of the service. An empty list means all protocols.
    pub protocols: Vec<u8>,
    /// The inclusive ranges of destination ports. An empty list means all ports.
    pub ports: Vec<(u16, u16)>,
    /// The port on which the targets listen, if it differs from the service's only port.
    pub target_port: Option<u16>,
    /// The affinity setting by which the service's new flows are load-balanced over its targets.
    pub affinity: Affinity,
    /// Two IDs for each of the service's targets: the backend ID, which identifies the target
    /// within this service, and the target's own ID.
    pub backends: Vec<(u64, u64)>,
}

/// A hasher that takes one multiplication per word. It is safe from chosen collisions here, because
/// only the operator's configuration provides the stored keys.
#[derive(Debug, Default, Clone, Copy)]
struct WordHasher(u64);

impl Hasher for WordHasher {
    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    #[inline]
    fn write_u32(&mut self, word: u32) {
        self.write_u64(word.into());
    }

    #[inline]
    fn write_u64(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word ^ 0x243f_6a88_85a3_08d3) * 0x9e37_79b9_7f4a_7c15;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    #[inline]
    fn write_u128(&mut self, words: u128) {
        self.write_u64(words as u64);
        self.write_u64((words >> 64) as u64);
    }
}

impl WordHasher {
    fn write_list(&mut self, words: impl ExactSizeIterator<Item = u128>) {
        self.write_u64(words.len() as u64);
        words.for_each(|word| self.write_u128(word));
    }
}

type WordMap<K, V> = HashMap<K, V, BuildHasherDefault<WordHasher>>;

/// Returns one number for a protocol and a port, which sorts by protocol first.
const fn port_key(protocol: u8, port: u16) -> u32 {
    (protocol as u32) << 16 | port as u32
}

/// A range of protocol and port combinations ([`port_key`]s) that belongs to one load-balanced
/// service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PortRange {
    first: u32,
    last: u32,
    service: usize,
}

/// The load-balanced services at one IP address, as positions in [`ServiceMap::definitions`]. The
/// fields are in order of precedence, and the lists are sorted.
#[derive(Debug, Default)]
struct AddressServices {
    by_port: Vec<PortRange>,
    by_protocol: Vec<(u8, usize)>,
    everything: Option<usize>,
    /// The index of the service that gets ICMP packets to this address, such as pings, if no
    /// service matches them. `None` if the default service, which then takes those packets, also
    /// has this address.
    ping: Option<usize>,
    /// The port translations at this address: each protocol and port on which targets listen, as a
    /// [`port_key`], with the port that peers use instead.
    target_ports: Vec<(u32, u16)>,
}

impl AddressServices {
    fn add(&mut self, service: usize, definition: &ServiceDefinition) {
        let ServiceDefinition { protocols, ports, target_port, .. } = definition;
        if protocols.is_empty() {
            self.everything.get_or_insert(service);
        }
        for &protocol in protocols {
            if ports.is_empty() {
                self.by_protocol.push((protocol, service));
            }
            self.by_port.extend(ports.iter().map(|&(first, last)| PortRange {
                first: port_key(protocol, first),
                last: port_key(protocol, last),
                service,
            }));
            if let Some((target_port, &(port, _))) = target_port.zip(ports.first()) {
                self.target_ports.push((port_key(protocol, target_port), port));
            }
        }
    }

    /// Prepares the lists for lookups.
    fn finish(&mut self) {
        self.by_port.sort_unstable();
        self.by_protocol.sort_unstable();
        self.target_ports.sort_unstable();

        // With NAT delivery, whose mappings translate the replies, a target port may also be another
        // service's own port. Peers must then be able to use it.
        self.target_ports.retain(|&(key, _)| {
            self.by_port.binary_search_by_key(&(key, key), |it| (it.first, it.last)).is_err()
        });
    }

    #[inline]
    fn find(&self, protocol: u8, port: u16, is_icmp: bool) -> Option<usize> {
        let key = port_key(protocol, port);
        let range = self.by_port.get(self.by_port.partition_point(|range| range.last < key));
        if let Some(range) = range.filter(|range| range.first <= key) {
            return Some(range.service);
        }
        let service = sorted_get(&self.by_protocol, protocol).or(self.everything);
        service.or(self.ping.filter(|_| is_icmp))
    }
}

fn sorted_get<K: Ord + Copy, V: Copy>(pairs: &[(K, V)], key: K) -> Option<V> {
    let at = pairs.binary_search_by_key(&key, |(key, _)| *key).ok()?;
    pairs.get(at).map(|(_, value)| *value)
}

/// The load balancer's named services, indexed by address and port and by backend ID.
#[derive(Debug, Default)]
pub struct ServiceMap {
    definitions: Vec<ServiceDefinition>,
    v4: WordMap<u32, AddressServices>,
    v6: WordMap<u128, AddressServices>,
    /// For each backend ID (one target in one service), the index of the service and the backend's
    /// index in that service.
    backends: WordMap<u64, (usize, usize)>,
    /// A bitmap of the ports to which some service translates its traffic, because its targets
    /// listen there. Empty if no service translates ports.
    target_ports: Vec<u64>,
    default_addresses: Vec<IpAddr>,
    lacks_default: bool,
    digest: u64,
}

impl ServiceMap {
    /// Builds the index that finds a flow's named service by address, protocol and port. Equally
    /// specific services must not overlap. `default_addresses` are the addresses of the default
    /// service, which takes the remaining flows to them, or none if that service has no targets.
    #[must_use]
    pub fn new(definitions: Vec<ServiceDefinition>, default_addresses: &[IpAddr]) -> Self {
        let mut map = Self {
            default_addresses: default_addresses.to_vec(),
            lacks_default: !definitions.is_empty() && default_addresses.is_empty(),
            digest: Self::digest_of(&definitions, default_addresses),
            ..Self::default()
        };
        for (service, definition) in definitions.iter().enumerate() {
            for address in &definition.addresses {
                let services = match address {
                    IpAddr::V4(address) => map.v4.entry(address.to_bits()).or_default(),
                    IpAddr::V6(address) => map.v6.entry(address.to_bits()).or_default(),
                };
                services.add(service, definition);
                if !default_addresses.contains(address) {
                    // The first service with the address gets the pings that match no service.
                    services.ping.get_or_insert(service);
                }
            }
            let backends = definition.backends.iter().enumerate();
            map.backends.extend(backends.map(|(position, (id, _))| (*id, (service, position))));
            if let Some(port) = definition.target_port {
                map.target_ports.resize((1 << u16::BITS) / 64, 0);
                if let Some(word) = map.target_ports.get_mut(usize::from(port / 64)) {
                    *word |= 1 << (port % 64);
                }
            }
        }
        for services in map.v4.values_mut().chain(map.v6.values_mut()) {
            services.finish();
        }
        Self { definitions, ..map }
    }

    /// Returns the [digest](Self::digest) of the map of load-balanced services that [`Self::new`]
    /// would build. Cluster members of different releases compare it, so the function must never
    /// change.
    #[must_use]
    pub fn digest_of(definitions: &[ServiceDefinition], default_addresses: &[IpAddr]) -> u64 {
        let bits = |address: &IpAddr| match address {
            IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
            IpAddr::V6(address) => address.to_bits(),
        };
        let pair = |high: u64, low: u64| u128::from(high) << 64 | u128::from(low);
        if definitions.is_empty() {
            return 0;
        }
        let mut hasher = WordHasher::default();
        hasher.write_list(default_addresses.iter().map(bits));
        for it in definitions {
            let affinity = match it.affinity {
                Affinity::Connection => 0,
                Affinity::Peer => 1,
                Affinity::Identity => 2,
            };
            hasher.write_u64(it.id.0);
            hasher.write_u128(pair(affinity, it.target_port.unwrap_or(0).into()));
            hasher.write_list(it.addresses.iter().map(bits));
            hasher.write_list(it.protocols.iter().map(|protocol| (*protocol).into()));
            hasher.write_list(it.ports.iter().map(|&(low, high)| pair(low.into(), high.into())));
            hasher.write_list(it.backends.iter().map(|&(id, target)| pair(id, target)));
        }
        hasher.finish() | 1
    }

    /// Returns a digest of the load balancer's service definitions, which is 0 if there is no named
    /// service.
    #[must_use]
    pub const fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the definitions of the load balancer's named services.
    #[must_use]
    pub fn definitions(&self) -> &[ServiceDefinition] {
        &self.definitions
    }

    /// Looks up a backend (one target in one service) by its ID. Returns the index of the service
    /// and the backend's index in that service.
    #[must_use]
    pub fn position(&self, backend: u64) -> Option<(usize, usize)> {
        self.backends.get(&backend).copied()
    }

    /// Returns the index of the named load balancer service that matches a flow's destination
    /// address, protocol and port. An ICMP flow that matches none gets the service that takes the
    /// pings to that address, if there is one.
    #[must_use]
    #[inline]
    pub fn find(&self, flow: &Flow) -> Option<usize> {
        let (services, icmp) = match flow {
            Flow::V4(flow) => (self.v4.get(&flow.dst.to_bits())?, ipv4::PROTOCOL_ICMP),
            Flow::V6(flow) => (self.v6.get(&flow.dst.to_bits())?, ipv6::PROTOCOL_ICMPV6),
        };
        services.find(flow.protocol(), flow.ports().1, flow.protocol() == icmp)
    }

    /// Returns the addresses of the default service, which load-balances the flows that match no
    /// named service, or none if that service has no targets.
    #[must_use]
    pub fn default_addresses(&self) -> &[IpAddr] {
        &self.default_addresses
    }

    /// Returns whether only named services use an address, so that there is no fallback (default
    /// service) for its other ports and protocols.
    #[must_use]
    pub fn is_only_named(&self, address: IpAddr) -> bool {
        self.has_address(address) && !self.default_addresses.contains(&address)
    }

    /// Returns whether all targets are assigned to named services, so that none is left for flows
    /// that match no named service.
    pub(crate) const fn lacks_default(&self) -> bool {
        self.lacks_default
    }

    #[inline]
    fn at(&self, address: IpAddr) -> Option<&AddressServices> {
        match address {
            IpAddr::V4(address) => self.v4.get(&address.to_bits()),
            IpAddr::V6(address) => self.v6.get(&address.to_bits()),
        }
    }

    /// Returns whether there is no named service.
    pub(crate) const fn is_empty(&self) -> bool {
        self.definitions.is_empty()
    }

    /// Returns whether a named service has this address.
    #[inline]
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.at(address).is_some()
    }

    /// Returns whether any service translates its port, because its targets listen on a different
    /// port than peers use.
    #[inline]
    pub(crate) const fn has_target_ports(&self) -> bool {
        !self.target_ports.is_empty()
    }

    /// Returns whether any service translates its traffic to `port`, on which its targets listen.
    #[inline]
    pub(crate) fn is_target_port(&self, port: u16) -> bool {
        let word = self.target_ports.get(usize::from(port / 64));
        word.is_some_and(|word| word >> (port % 64) & 1 != 0)
    }

    /// Returns the port at which peers reach the service whose targets listen on `target_port`.
    pub(crate) fn peers_port(
        &self,
        address: IpAddr,
        protocol: u8,
        target_port: u16,
    ) -> Option<u16> {
        sorted_get(&self.at(address)?.target_ports, port_key(protocol, target_port))
    }
}
