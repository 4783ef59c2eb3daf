//! The meaning of one revision of the configuration, according to the manual.
//!
//! This module reads the text of the settings itself and shares no code with the product's services,
//! access rules and groups, so that a bug in them cannot hide here too.

use holdfast_cluster::SettingMap;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// The name of the catch-all load-balancing service, which gets the traffic that no named service
/// matches.
pub(super) const DEFAULT: &str = "default";

/// The simulation's IKE connections that require a user group, in the order of the configuration
/// file.
pub(crate) const GROUP_CONNECTIONS: [&str; 2] = ["admins", "staff"];

/// The simulation's IKE connection for users who are in none of the groups that other connections
/// require.
pub(super) const USERS: &str = "users";

/// The connection of the peers that log in with the pre-shared key.
const PEERS: &str = "peers";

/// The second byte of the addresses of the clients whose peers log in as users.
const USERS_NETWORK: u8 = 79;

#[derive(Debug, Clone, PartialEq, Eq)]
struct Service {
    port: u16,
    target_port: Option<u16>,
    /// The simulated load-balancing service's targets (backends) by number. `t1` has the number 1.
    targets: Vec<u8>,
    affinity: Option<String>,
}

impl Service {
    fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let mut ports = words.next()?.split('>').map(|port| port.parse().ok());
        let target = |word: &str| word.strip_prefix('t')?.split(['*', '?']).next()?.parse().ok();
        Some(Self {
            port: ports.next()??,
            target_port: ports.next().flatten(),
            targets: words.clone().filter_map(target).collect(),
            affinity: words.find_map(|word| word.strip_prefix("by-")).map(str::to_owned),
        })
    }
}

/// The load-balancing services, access rules and user groups of one configuration revision, as the
/// simulation's checks understand them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Policy {
    texts: BTreeMap<String, String>,
    services: BTreeMap<String, Service>,
}

impl Policy {
    pub(super) fn of(settings: &SettingMap) -> Self {
        let texts = settings.iter().map(|(name, setting)| {
            (name.clone(), String::from_utf8_lossy(setting.text().as_bytes()).into_owned())
        });
        let texts: BTreeMap<String, String> = texts.collect();
        let services = texts.iter().filter_map(|(name, text)| {
            Some((name.strip_prefix("service.")?.to_owned(), Service::parse(text)?))
        });
        Self { services: services.collect(), texts }
    }

    fn text(&self, kind: &str, name: &str) -> Option<&str> {
        self.texts.get(&format!("{kind}.{name}")).map(String::as_str)
    }

    /// Returns the IKE connection that the cluster must select for a simulated client's peer: the
    /// first that requires one of the user's groups, or else the connection that requires no group.
    pub(super) fn connection_of(&self, client: Ipv4Addr) -> &'static str {
        let [_, USERS_NETWORK, _, host] = client.octets() else { return PEERS };
        let groups = self.text("member_of", &format!("user{host}")).unwrap_or_default();
        let mut connections = GROUP_CONNECTIONS;
        if self.texts.contains_key("reversed") {
            connections.reverse();
        }
        let admits = |name: &&str| {
            let mut required = self.text("requires", name).unwrap_or(name).split(' ');
            required.any(|required| groups.split(' ').any(|group| group == required))
        };
        connections.into_iter().find(admits).unwrap_or(USERS)
    }

    fn rules(&self, connection: &str) -> Option<&str> {
        self.text("connection", connection)?.lines().find_map(|line| line.strip_prefix("allow ="))
    }

    /// Returns whether the peers of a connection may send to this port of the service address.
    pub(super) fn allows(&self, connection: &str, port: u16) -> bool {
        let matches = |rule: &str| match rule.strip_prefix("udp:") {
            Some(allowed) => allowed.parse() == Ok(port),
            None => self.service_at(port) == Some(rule),
        };
        self.rules(connection).is_none_or(|rules| rules.split(' ').any(matches))
    }

    /// Returns whether a connection has access rules in this configuration revision, and was edited
    /// since the revision `earlier`.
    pub(super) fn has_edited_rules(&self, connection: &str, earlier: &Self) -> bool {
        self.rules(connection).is_some()
            && self.text("connection", connection) != earlier.text("connection", connection)
    }

    /// Returns the load-balancing service that gets new flows to this port, or `None` if a service
    /// translates its traffic to this port.
    pub(super) fn service_at(&self, port: u16) -> Option<&str> {
        if self.services.values().any(|service| service.target_port == Some(port)) {
            return None;
        }
        let named = self.services.iter().find(|(_, service)| service.port == port);
        Some(named.map_or(DEFAULT, |(name, _)| name))
    }

    /// Returns whether a target (backend) belongs to a load-balancing service in this configuration
    /// revision.
    pub(super) fn lists(&self, service: &str, target: u8) -> bool {
        if service == DEFAULT {
            return self.services.values().all(|named| !named.targets.contains(&target));
        }
        self.services.get(service).is_some_and(|named| named.targets.contains(&target))
    }

    pub(super) fn target_port(&self, service: &str) -> Option<u16> {
        self.services.get(service)?.target_port
    }

    pub(super) fn affinity(&self, service: &str) -> Option<&str> {
        self.services.get(service)?.affinity.as_deref()
    }

    pub(super) fn has_same_service_names(&self, other: &Self) -> bool {
        self.services.keys().eq(other.services.keys())
    }

    /// Returns whether two configuration revisions have the same load-balancing services and
    /// targets.
    pub(super) fn balances_like(&self, other: &Self) -> bool {
        let balances = |(name, _): &(&String, &String)| {
            name.starts_with("service.") || name.starts_with("target.")
        };
        self.texts.iter().filter(balances).eq(other.texts.iter().filter(balances))
    }
}
