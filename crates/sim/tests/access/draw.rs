//! Random configurations, changes, peers and packets.
//!
//! All values come from small sets that overlap, so that the features meet each other often.

use crate::model::{Model, mapped, reached, shown};
use crate::terms::{
    Account, Auth, Ca, Certificate, Configuration, Connection, Kind, Packet, Peer, Proof, Protocol,
    Range, Route, Routing, Rule, Selectors, Service, Subject, Tunnel, User,
};
use holdfast_cluster::level::LEVEL;
use holdfast_packet::testing::Prng;
use holdfast_sim::world::{BEYOND, HOST};
use std::net::Ipv4Addr;

pub(crate) const VIPS: [Ipv4Addr; 2] =
    [Ipv4Addr::new(198, 51, 100, 100), Ipv4Addr::new(198, 51, 100, 101)];

const KEYS: [&str; 2] = ["the first key of the branches", "the second key of the branches"];
const PPKS: [&str; 2] =
    ["the first post-quantum pre-shared key", "the second post-quantum pre-shared key"];
const GROUPS: [&str; 3] = ["admins", "staff", "guests"];

/// The people and sites that log in. The password of a local user is drawn with the configuration.
pub(crate) const PEOPLE: [(&str, Proof); 16] = [
    ("ann@branch.example", Proof::Key(KEYS[0])),
    ("bob@branch.example", Proof::Key(KEYS[0])),
    ("one.eu.branch.example", Proof::Key(KEYS[0])),
    ("two.branch.example", Proof::Key(KEYS[1])),
    ("cat@staff.example", Proof::Certificate(Certificate { issuer: Ca::Root, unit: "admins" })),
    ("dan@staff.example", Proof::Certificate(Certificate { issuer: Ca::Issuing, unit: "staff" })),
    ("eve@other.example", Proof::Certificate(Certificate { issuer: Ca::OtherRoot, unit: "staff" })),
    ("fay@staff.example", Proof::Tls(Certificate { issuer: Ca::Issuing, unit: "admins" })),
    ("gus@other.example", Proof::Tls(Certificate { issuer: Ca::Root, unit: "guests" })),
    ("hal@staff.example", Proof::Password(0)),
    ("ida", Proof::Password(0)),
    ("joe", Proof::Password(0)),
    ("EU\\jsmith", Proof::Radius(&["admins", "staff"])),
    ("US\\jsmith", Proof::Radius(&["staff"])),
    ("kim", Proof::Radius(&[])),
    ("lee@staff.example", Proof::Radius(&["guests"])),
];

/// The networks from which peers log in. Each device has an address in both.
const SITES: [Range; 2] =
    [Range::prefix([198, 51, 100, 16], 28), Range::prefix([198, 51, 100, 64], 28)];
const SOURCES: [Range; 4] = [
    SITES[0],
    SITES[1],
    Range::prefix([198, 51, 100, 16], 31),
    Range::prefix([198, 51, 100, 0], 25),
];

const fn service_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(203, 0, 113, 80 + 2 * number)
}

const SERVICES: [Service; 4] = [
    Service {
        name: "web",
        address: service_address(0),
        protocol: Some(Protocol::Tcp),
        port: Some(443),
    },
    Service { name: "dns", address: service_address(2), protocol: None, port: Some(53) },
    Service {
        name: "media",
        address: service_address(2),
        protocol: Some(Protocol::Udp),
        port: None,
    },
    Service { name: "old", address: service_address(3), protocol: None, port: None },
];
const LOCAL_HOSTS: [Ipv4Addr; 6] =
    [service_address(0), service_address(1), service_address(2), service_address(3), HOST, BEYOND];
const LOCAL_NETWORKS: [Range; 6] = [
    Range::ALL,
    Range::prefix([203, 0, 113, 0], 24),
    Range::prefix([203, 0, 113, 80], 30),
    Range::prefix([192, 0, 2, 0], 24),
    Range::host(service_address(0)),
    Range::host(service_address(2)),
];
/// The entries of `map_local`. One of them gives two services the addresses of two others.
const ONE_TO_ONE: [(Range, Range); 3] = [
    (LOCAL_NETWORKS[2], Range::prefix([172, 30, 5, 0], 30)),
    (LOCAL_NETWORKS[3], Range::prefix([172, 30, 6, 0], 24)),
    (Range::prefix([203, 0, 113, 84], 30), LOCAL_NETWORKS[2]),
];
const MANY_TO_ONE: [(Range, Range); 2] = [
    (Range::prefix([192, 0, 0, 0], 16), Range::prefix([203, 0, 113, 9], 32)),
    (Range::ALL, Range::prefix([172, 30, 7, 1], 32)),
];
const PORTS: [u16; 3] = [22, 53, 443];
const HIGH_PORTS: (u16, u16) = (32_768, 65_535);

/// The subnets in which the peers have their hosts. Only the last is outside 10.0.0.0/8.
const SUBNETS: [Range; 5] = [
    Range::prefix([10, 1, 1, 0], 24),
    Range::prefix([10, 1, 2, 0], 24),
    Range::prefix([10, 1, 3, 0], 24),
    Range::prefix([10, 2, 1, 0], 24),
    Range::prefix([192, 168, 1, 0], 24),
];
const REMOTE_NETWORKS: [Range; 9] = [
    Range::ALL,
    Range::prefix([10, 0, 0, 0], 8),
    Range::prefix([10, 1, 0, 0], 16),
    Range::prefix([10, 1, 1, 0], 25),
    Range::prefix([10, 1, 2, 0], 28),
    SUBNETS[0],
    SUBNETS[1],
    SUBNETS[3],
    SUBNETS[4],
];
/// The pools: 10.1.2.1 to .30, a part of that range, and 10.9.0.1 to .14.
const POOLS: [Range; 3] = [
    Range(0x0a01_0201, 0x0a01_021e),
    Range(0x0a01_0211, 0x0a01_021a),
    Range(0x0a09_0001, 0x0a09_000e),
];

/// The host number of the first device in each subnet. It is outside the pools.
const FIRST_HOST: u32 = 100;
const CONNECTIONS_MAX: usize = 7;

/// The source of all random choices of one cluster.
pub(crate) struct Draw {
    random: Prng,
    /// A counter that makes connection names, passwords and mapped prefixes unique.
    serial: u32,
    /// The login methods of this cluster. With few methods, connections compete more often.
    methods: Vec<u64>,
    /// Whether this cluster has route-based connections and traffic between tunnels.
    pub(crate) has_routing: bool,
    has_ppks: bool,
    /// Whether this cluster has disabled entries, expiry dates and rules in both directions.
    pub(crate) has_restrictions: bool,
}

impl Draw {
    pub(crate) fn new(seed: u64) -> Self {
        let has_routing = seed.is_multiple_of(3);
        let mut draw = Self {
            random: Prng::new(seed),
            serial: 0,
            methods: Vec::new(),
            has_routing,
            has_ppks: seed.is_multiple_of(7),
            has_restrictions: seed.is_multiple_of(2),
        };
        draw.methods = (0..=draw.below(5)).map(|_| draw.below(5)).collect();
        draw
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    pub(crate) fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub(crate) fn one<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize].clone()
    }

    fn maybe<T: Clone>(&mut self, percent: u64, all: &[T]) -> Option<T> {
        self.percent(percent).then(|| self.one(all))
    }

    /// Returns one or two different items, or none unless the chance of `percent` is met.
    pub(crate) fn few<T: Clone + PartialEq>(&mut self, percent: u64, all: &[T]) -> Vec<T> {
        let Some(first) = self.maybe(percent, all) else { return Vec::new() };
        let second = self.maybe(35, all).filter(|it| *it != first);
        [first].into_iter().chain(second).collect()
    }

    fn next_serial(&mut self) -> u32 {
        self.serial += 1;
        self.serial
    }

    pub(crate) fn configuration(&mut self) -> Configuration {
        let users = PEOPLE.iter().filter(|(_, proof)| matches!(proof, Proof::Password(_)));
        let user = |(name, _): &(&'static str, _)| User {
            name,
            password: 0,
            account: Account::Open,
            groups: self.few(70, &GROUPS),
        };
        let mut config =
            Configuration { users: users.map(user).collect(), ..Configuration::default() };
        config.service_addresses = vec![service_address(0)];
        config.services = SERVICES.into_iter().filter(|_| self.percent(60)).collect();
        for _ in 0..3 + self.below(4) {
            self.add_connection(&mut config);
        }
        repair(&mut config);
        config
    }

    fn add_connection(&mut self, config: &mut Configuration) {
        let name = format!("c{}", self.next_serial());
        let new = if !config.connections.is_empty() && self.percent(40) {
            // A near copy is an alternative, a backup or a more general connection.
            let mut copy = Connection { name, ..self.one(&config.connections) };
            (0..2).for_each(|_| self.edit_selection(&mut copy));
            self.edit_rights(&mut copy);
            copy
        } else {
            let auth = self.auth();
            let mut new = Connection {
                name,
                remote_id: self.remote_id(&auth),
                auth,
                groups: self.few(30, &GROUPS),
                allowed_sources: self.few(25, &SOURCES),
                common: self.maybe(12, &VIPS),
                disconnect_at_expiry: self.percent(10),
                ppk: self.ppk(),
                local_ts: self.local_ts(),
                remote_ts: Vec::new(),
                has_pool: false,
                map_remote: Vec::new(),
                map_local: Vec::new(),
                source_nat: false,
                metric: self.one(&[0, 0, 1]),
                allow: self.allow(),
                routing: None,
                forward_to_peers: false,
                allow_both_ways: self.has_restrictions && self.percent(60),
                disabled: false,
            };
            self.set_addresses(&mut new);
            self.set_nat(&mut new, 15);
            if self.has_routing {
                self.set_routing(&mut new);
            }
            new
        };
        let place = self.below(config.connections.len() as u64 + 1);
        config.connections.insert(place as usize, new);
    }

    fn auth(&mut self) -> Auth {
        let cas = self.few(100, &[Ca::Root, Ca::Root, Ca::Issuing, Ca::OtherRoot]);
        match self.one(&self.methods.clone()) {
            0 => Auth::Psk(self.one(&[KEYS[0], KEYS[0], KEYS[1]])),
            1 => Auth::Certificate(cas),
            2 => Auth::Eap,
            3 => Auth::EapTls(cas),
            _ => Auth::Radius,
        }
    }

    fn remote_id(&mut self, auth: &Auth) -> Option<&'static str> {
        let names: &[&str] = match auth {
            Auth::Psk(_) => &[
                "ann@branch.example",
                "Bob@branch.example",
                "two.branch.example",
                "*@branch.example",
                "*.branch.example",
                "*.eu.branch.example",
            ],
            Auth::Certificate(_) => &["cat@staff.example", "dan@staff.example", "*@staff.example"],
            Auth::EapTls(_) => &["fay@staff.example", "*@staff.example", "*@other.example"],
            Auth::Eap => &["Ida", "joe", "EU\\joe", "*@staff.example"],
            Auth::Radius => {
                &["EU\\jsmith", "us\\JSmith", "jsmith", "kim", "EU\\kim", "*@staff.example"]
            }
        };
        self.maybe(60, names)
    }

    fn ppk(&mut self) -> Option<&'static str> {
        if self.has_ppks { self.maybe(40, &PPKS) } else { None }
    }

    fn local_ts(&mut self) -> Option<Vec<Range>> {
        Some(self.few(55, &LOCAL_NETWORKS)).filter(|it| !it.is_empty())
    }

    fn set_addresses(&mut self, connection: &mut Connection) {
        connection.has_pool = self.percent(35);
        connection.map_remote.clear();
        if connection.has_pool {
            connection.remote_ts = vec![self.one(&POOLS)];
        } else {
            connection.remote_ts = self.few(100, &REMOTE_NETWORKS);
            self.set_map(connection, 30);
        }
    }

    fn set_map(&mut self, connection: &mut Connection, percent: u64) {
        let mapped = Range::prefix([172, 16, self.next_serial() as u8, 0], 24);
        let is_own = |it: &Range| connection.remote_ts.iter().any(|own| own.covers(*it));
        let own: Vec<Range> = SUBNETS.into_iter().filter(is_own).collect();
        let own = self.maybe(if own.is_empty() { 0 } else { percent }, &own);
        connection.map_remote = own.map(|own| (own, mapped)).into_iter().collect();
    }

    fn set_nat(&mut self, connection: &mut Connection, percent: u64) {
        let [one, many] = [&ONE_TO_ONE[..], &MANY_TO_ONE].map(|all| self.maybe(percent, all));
        connection.map_local = one.into_iter().chain(many).collect();
        connection.source_nat = many.is_none() && self.percent(2 * percent);
        let is_offered = |all: &Vec<Range>| {
            connection.map_local.iter().all(|(_, seen)| all.iter().any(|it| it.covers(*seen)))
        };
        if !connection.local_ts.iter().all(is_offered) || connection.source_nat {
            connection.local_ts = Some(vec![Range::ALL]);
        }
    }

    fn set_routing(&mut self, connection: &mut Connection) {
        connection.routing = self.percent(75).then(|| Routing {
            is_bgp: self.percent(30),
            site: self.maybe(50, &["east", "east", "west"]),
            ecmp: self.percent(30),
            shortest_prefix: self.one(&[0, 0, 16, 24]),
            trust_routes: self.serial % 3 == 1,
        });
        connection.forward_to_peers = self.percent(60);
        if connection.forward_to_peers && self.percent(70) {
            connection.local_ts = Some(vec![Range::ALL]);
        }
    }

    /// Announces, changes or withdraws one route, mostly within the connection's networks.
    pub(crate) fn change_routes(&mut self, connection: &Connection, routes: &mut Vec<Route>) {
        let networks = if self.percent(85) { &connection.remote_ts[..] } else { &[Range::ALL] };
        let prefix = self.part_of(networks, &REMOTE_NETWORKS)[0];
        let old = routes.iter().position(|it| it.prefix == prefix).map(|it| routes.remove(it));
        if old.is_none() || self.percent(70) {
            let serial = old.map_or_else(|| self.next_serial(), |it| it.serial);
            routes.push(Route {
                prefix,
                as_path_len: self.one(&[1, 1, 2]),
                med: self.one(&[0, 5]),
                serial,
            });
        }
    }

    fn allow(&mut self) -> Option<Vec<Rule>> {
        self.percent(50).then(|| (0..self.below(5)).map(|_| self.rule()).collect())
    }

    fn rule(&mut self) -> Rule {
        let is_deny = self.percent(20);
        if self.percent(35) {
            let name = self.one(&["default", "web", "dns", "media", "old"]);
            return Rule { is_deny, subject: Subject::Service(name) };
        }
        let protocol =
            self.maybe(60, &[Protocol::Tcp, Protocol::Tcp, Protocol::Udp, Protocol::Icmp]);
        let has_ports = matches!(protocol, Some(Protocol::Tcp | Protocol::Udp));
        let subject = Subject::Network {
            network: self.one(&LOCAL_NETWORKS),
            protocol,
            ports: self.maybe(50, &[(443, 443), (22, 53), (53, 53)]).filter(|_| has_ports),
            from: self.maybe(25, &[HIGH_PORTS]).filter(|_| has_ports),
            established: protocol == Some(Protocol::Tcp) && self.percent(30),
        };
        Rule { is_deny, subject }
    }

    /// Changes one of the options that decide which peers a connection gets.
    fn edit_selection(&mut self, connection: &mut Connection) {
        match self.below(9) {
            0 => connection.auth = self.auth(),
            1 | 2 => connection.remote_id = self.remote_id(&connection.auth),
            3 | 4 => connection.groups = self.few(60, &GROUPS),
            5..=7 => connection.allowed_sources = self.few(65, &SOURCES),
            _ => connection.common = self.maybe(60, &VIPS),
        }
    }

    /// Changes one of the options that decide which packets a connection passes.
    fn edit_rights(&mut self, connection: &mut Connection) {
        match self.below(if self.has_routing { 12 } else { 9 }) {
            9.. => self.set_routing(connection),
            0 | 1 => connection.local_ts = self.local_ts(),
            2 | 3 => self.set_addresses(connection),
            4 => self.set_map(connection, 70),
            5 => connection.metric ^= 1,
            6 => self.set_nat(connection, 35),
            _ => connection.allow = self.allow(),
        }
    }

    /// Makes a random change.
    pub(crate) fn change(&mut self, config: &mut Configuration) {
        let count = config.connections.len();
        let place = self.below(count as u64) as usize;
        let user = self.below(config.users.len() as u64) as usize;
        match self.below(if self.has_restrictions { 32 } else { 24 }) {
            24.. => self.change_restriction(config, place),
            0..=2 if count < CONNECTIONS_MAX => self.add_connection(config),
            0..=3 if count > 2 => drop(config.connections.remove(place)),
            4 => config.connections[place].name = format!("c{}", self.next_serial()),
            5 => config.connections.swap(0, place),
            6 | 7 => toggle(&mut config.services, self.one(&SERVICES)),
            8 => toggle(&mut config.service_addresses, service_address(1)),
            9 => config.users[user].groups = self.few(70, &GROUPS),
            10 => config.users[user].password = self.next_serial(),
            11 => {
                let names = [("guests", "*@staff.example"), ("admins", "*@other.example")];
                toggle(&mut config.certificate_groups, self.one(&names));
            }
            12 => config.default_domain = self.maybe(60, &["EU", "us"]),
            13 | 18 if self.has_ppks => config.connections[place].ppk = self.ppk(),
            13..=17 => self.edit_selection(&mut config.connections[place]),
            _ => self.edit_rights(&mut config.connections[place]),
        }
        repair(config);
    }

    /// Disables, enables or restricts a user or the connection at `place`.
    pub(crate) fn change_restriction(&mut self, config: &mut Configuration, place: usize) {
        let user = self.below(config.users.len() as u64) as usize;
        let disabled = config.connections.iter().position(|it| it.disabled);
        match self.below(8) {
            0 => config.connections[place].disabled ^= true,
            1..=3 => config.connections[disabled.unwrap_or(place)].disabled ^= true,
            4 => config.connections[place].allow_both_ways ^= true,
            _ => config.users[user].account = self.one(&Account::ALL),
        }
    }

    /// Narrows the rules, the selectors or the sources of a connection, if they can be narrowed.
    pub(crate) fn narrow(&mut self, config: &mut Configuration, name: &str) {
        let before = Model { config, level: LEVEL };
        let (mut new, local_ts) =
            (before.connection(name).clone(), before.local_ts(before.connection(name)));
        match self.below(5) {
            0 => new.local_ts = Some(self.part_of(&local_ts, &LOCAL_NETWORKS)),
            1 if !new.has_pool && new.map_remote.is_empty() => {
                new.remote_ts = self.part_of(&new.remote_ts, &REMOTE_NETWORKS);
            }
            2 if new.allowed_sources.is_empty() => new.allowed_sources = self.few(100, &SOURCES),
            2 => new.allowed_sources = self.part_of(&new.allowed_sources, &SOURCES),
            _ => match &mut new.allow {
                None => new.allow = self.allow(),
                Some(rules) if self.percent(50) => {
                    let place = self.below(rules.len() as u64 + 1) as usize;
                    rules.insert(place, Rule { is_deny: true, ..self.rule() });
                }
                Some(rules) => rules.retain(|rule| rule.is_deny || self.percent(60)),
            },
        }
        *config.connections.iter_mut().find(|it| it.name == name).unwrap() = new;
        repair(config);
    }

    /// Returns one of `ranges`, or one of the `candidates` that lie within them.
    fn part_of(&mut self, ranges: &[Range], candidates: &[Range]) -> Vec<Range> {
        let inner = candidates.iter().filter(|it| ranges.iter().any(|own| own.covers(**it)));
        vec![self.one(&inner.chain(ranges).copied().collect::<Vec<_>>())]
    }

    /// Returns a random person at this device.
    pub(crate) fn peer(&mut self, model: Model<'_>, device: u8) -> Peer {
        let (name, mut proof) = self.one(&PEOPLE);
        if let Some(user) = model.config.users.iter().find(|it| it.name == name) {
            proof = Proof::Password(user.password);
        }
        let vip = self.one(&VIPS);
        let source = self.one(&SITES).nth(device.into());
        let with = |ppk| Peer { name, proof, ppk, source, vip };
        // The model does not say which PPKs a peer may use without needing them.
        let is_needed = |ppk: &_| model.login(&with(Some(*ppk))).is_some_and(|it| it.ppk.is_some());
        with(PPKS.into_iter().find(is_needed).filter(|_| self.percent(70)))
    }

    /// Returns the selectors that a device requests: everything, or its own host in one subnet.
    pub(crate) fn request(&mut self, device: u8, connection: Option<&Connection>) -> Selectors {
        let hosts = SUBNETS.map(|it| Range::host(it.nth(FIRST_HOST + u32::from(device))));
        let networks = connection
            .filter(|it| !it.has_pool && !it.has_bgp())
            .map_or(&[][..], |it| &it.remote_ts);
        let own: Vec<Range> =
            hosts.into_iter().filter(|host| networks.iter().any(|it| it.covers(*host))).collect();
        let remote = self.maybe(if own.is_empty() { 0 } else { 35 }, &own);
        Selectors {
            local: vec![self.maybe(15, &LOCAL_NETWORKS).unwrap_or(Range::ALL)],
            remote: vec![remote.unwrap_or(Range::ALL)],
        }
    }

    /// Returns an address of a tunnel's peer, or one that may belong to somebody else.
    fn remote_address(&mut self, ranges: &[Range]) -> Ipv4Addr {
        let host = if self.percent(70) {
            FIRST_HOST + self.below(5) as u32
        } else {
            self.one(&[5, 20, 200])
        };
        let mut all: Vec<Ipv4Addr> = SUBNETS.iter().map(|it| it.nth(host)).collect();
        all.extend(ranges.iter().filter(|it| it.size() <= 16).map(|it| it.nth(it.1 - it.0)));
        if self.percent(85) && !ranges.is_empty() {
            all.retain(|address| ranges.iter().any(|it| it.contains(*address)));
        }
        if all.is_empty() { ranges[0].nth(1) } else { self.one(&all) }
    }

    fn packet(&mut self, model: Model<'_>, remote: Ipv4Addr, tunnel: &Tunnel) -> Packet {
        let is_covered = |host| {
            shown(model.connection(&tunnel.connection), host)
                .is_some_and(|seen| tunnel.negotiated.local.iter().any(|it| it.contains(seen)))
        };
        let hosts = [0; 3].map(|_| self.one(&LOCAL_HOSTS));
        Packet {
            remote,
            remote_port: self.one(&[1_024, HIGH_PORTS.0]),
            local: hosts.into_iter().find(|it| is_covered(*it)).unwrap_or(hosts[0]),
            local_port: self.one(&PORTS),
            kind: self.one(&[Kind::Syn, Kind::Syn, Kind::Ack, Kind::Udp, Kind::Udp, Kind::Ping]),
        }
    }

    /// Returns a packet for the peer of `tunnel` to send, sometimes from another peer's address.
    pub(crate) fn inbound(
        &mut self,
        model: Model<'_>,
        tunnels: &[Tunnel],
        tunnel: &Tunnel,
    ) -> Packet {
        let other = &tunnels[self.below(tunnels.len() as u64) as usize];
        let [own, others] = [tunnel, other].map(|it| self.remote_address(networks_of(model, it)));
        let (mut packet, connection) =
            (self.packet(model, own, tunnel), model.connection(&tunnel.connection));
        if self.percent(85) {
            packet.local = shown(connection, packet.local).unwrap_or(packet.local);
        }
        if self.has_routing && self.percent(30) {
            packet.local = mapped(model.connection(&other.connection), others);
        }
        let has_nat = tunnels.iter().any(|it| model.connection(&it.connection).source_nat);
        // The model does not say which other addresses a router behind the peer may have, and it
        // has no NAT mappings that an error could be about.
        let may_report = reached(connection, packet.local).is_some_and(|local| {
            model.may_send(tunnels, tunnel, own, local)
                && !(has_nat && model.is_routed(local))
                && !(self.has_routing && model.is_behind_a_tunnel(local))
        });
        match self.below(10) {
            0 if may_report => Packet { kind: Kind::ErrorAbout(own), ..packet },
            1 if may_report => Packet { kind: Kind::ErrorAbout(others), ..packet },
            2 | 3 => Packet { remote: others, ..packet },
            _ => packet,
        }
    }

    /// Returns a packet from the inside network to an address that the peer of `tunnel` may use.
    pub(crate) fn outbound(&mut self, model: Model<'_>, tunnel: &Tunnel) -> Packet {
        let mut remote = self.remote_address(networks_of(model, tunnel));
        if self.percent(85) {
            remote = mapped(model.connection(&tunnel.connection), remote);
        }
        self.packet(model, remote, tunnel)
    }
}

/// Returns the networks in which the peer of a tunnel is likely to have its hosts.
fn networks_of<'a>(model: Model<'a>, tunnel: &'a Tunnel) -> &'a [Range] {
    let connection = model.connection(&tunnel.connection);
    let is_any = connection.routing.is_some() && tunnel.negotiated.remote == [Range::ALL];
    if is_any { &connection.remote_ts } else { &tunnel.negotiated.remote }
}

fn toggle<T: PartialEq>(all: &mut Vec<T>, item: T) {
    match all.iter().position(|it| *it == item) {
        Some(place) => drop(all.remove(place)),
        None => all.push(item),
    }
}

/// Removes the most common reasons for which the parser would refuse a configuration.
fn repair(config: &mut Configuration) {
    let tls = config.connections.iter().find(|it| matches!(it.auth, Auth::EapTls(_)));
    let tls = tls.map(|it| it.auth.clone());
    for connection in &mut config.connections {
        match &connection.auth {
            Auth::EapTls(_) => connection.auth = tls.clone().unwrap(),
            Auth::Certificate(_) => {}
            Auth::Psk(_) => {
                (connection.groups, connection.disconnect_at_expiry) = (Vec::new(), false)
            }
            Auth::Eap | Auth::Radius => connection.disconnect_at_expiry = false,
        }
        if connection.has_pool || connection.remote_ts.contains(&Range::ALL) {
            connection.map_remote.clear();
        }
        if let Some(rules) = &mut connection.allow {
            rules.retain(|rule| match rule.subject {
                Subject::Service(name) => {
                    name == "default" || config.services.iter().any(|it| it.name == name)
                }
                Subject::Network { .. } => true,
            });
        }
        connection.routing.take_if(|_| connection.has_pool);
        if let Some(routing) = &mut connection.routing {
            routing.is_bgp |= connection.remote_id.is_none_or(|id| id.contains('*'));
        }
    }
}
