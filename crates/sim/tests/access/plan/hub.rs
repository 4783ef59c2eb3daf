//! A hub with partners, groups and users, and the ordinary changes that an operator makes to it.

use crate::directed;
use crate::draw::{Draw, PEOPLE, VIPS};
use crate::terms::{
    Account, Auth, Ca, Configuration, Connection, Kind, Peer, Proof, Protocol, Range, Rule,
    Service, Subject, User,
};
use holdfast_sim::world::{BEYOND, HOST};
use std::net::Ipv4Addr;

pub(super) const PARTNERS: [&str; 3] = ["acme.example", "globex.example", "initech.example"];
pub(super) const USERS: [&str; 2] = ["ida", "joe"];
/// The people whom the gateway knows only while they are connected.
pub(super) const VISITORS: [&str; 3] =
    ["lee@staff.example", "cat@staff.example", "eve@other.example"];
const GROUPS: [&str; 2] = ["guests", "admins"];

/// The network that `allowed_sources` may list. It is region 0, and the rest of the internet is
/// region 1.
pub(super) const OFFICE: Range = Range::prefix([198, 51, 100, 0], 26);

/// The networks that partners compete for. The last is a part of the inside network.
pub(super) const NETWORKS: [Range; 4] = [
    Range::prefix([10, 60, 0, 0], 16),
    Range::prefix([10, 60, 5, 0], 24),
    Range::prefix([10, 60, 6, 0], 24),
    Range::prefix([192, 0, 2, 160], 27),
];
const POOL: Range = Range(0x0a09_0001, 0x0a09_00fe);
pub(super) const SERVERS: Range = Range::prefix([203, 0, 113, 0], 24);

const WEB: Service = Service {
    name: "web",
    address: Ipv4Addr::new(203, 0, 113, 82),
    protocol: Some(Protocol::Tcp),
    port: Some(443),
};

pub(super) const DATABASE: Service =
    Service { name: "db", address: Ipv4Addr::new(203, 0, 113, 83), port: Some(5432), ..WEB };

/// The flows that tell all of the hub's rules apart, each with the words by which a plan names it.
pub(super) const FLOWS: [(Ipv4Addr, Kind, u16, Option<&str>); 7] = [
    (HOST, Kind::Udp, 53, Some("DNS server 192.0.2.53")),
    (WEB.address, Kind::Syn, 443, Some("service \"web\"")),
    (HOST, Kind::Syn, 22, None),
    (BEYOND, Kind::Syn, 22, None),
    (DATABASE.address, Kind::Syn, 5432, Some("service \"db\"")),
    (Ipv4Addr::new(203, 0, 113, 80), Kind::Syn, 80, None),
    (Ipv4Addr::new(203, 0, 113, 99), Kind::Syn, 22, None),
];

pub(super) const ALLOW_WEB: Rule = Rule { is_deny: false, subject: Subject::Service("web") };
pub(super) const ALLOW_DNS: Rule = Rule {
    is_deny: false,
    subject: Subject::Network {
        network: Range::host(HOST),
        protocol: Some(Protocol::Udp),
        ports: Some((53, 53)),
        from: None,
        established: false,
    },
};

pub(super) fn for_people(name: &str, auth: Auth) -> Connection {
    let plain = directed::configuration(name, POOL, true).connections.remove(0);
    Connection { auth, local_ts: Some(vec![Range::ALL]), ..plain }
}

/// Returns a connection for a partner, whose key is its name, with a network that only it has.
pub(super) fn for_partner(name: &str, number: usize, more: &[Range]) -> Connection {
    Connection {
        remote_id: Some(PARTNERS[number]),
        remote_ts: [&[Range::prefix([10, 1, number as u8, 0], 24)], more].concat(),
        has_pool: false,
        ..for_people(name, Auth::Psk(PARTNERS[number]))
    }
}

/// The number of connections at the start of the hub that keep admitting all [`VISITORS`].
const PERMANENT: usize = 2;
const CONNECTIONS_MAX: usize = 9;
/// The partner that brings its own CA.
pub(super) const SUPPLIER: &str = "supplier";

pub(super) fn hub() -> Configuration {
    let guests = Connection {
        groups: vec!["guests"],
        allow: Some(vec![ALLOW_DNS, ALLOW_WEB]),
        ..for_people("guests", Auth::Eap)
    };
    Configuration {
        connections: vec![
            for_people("staff", Auth::Radius),
            for_people("devices", Auth::Certificate(vec![Ca::Root])),
            for_people("people", Auth::Eap),
            guests,
            Connection { local_ts: None, ..for_partner("acme", 0, &NETWORKS[..1]) },
        ],
        users: vec![
            User { name: "ida", password: 0, groups: Vec::new(), account: Account::Open },
            User { name: "joe", password: 0, groups: vec!["guests"], account: Account::Open },
        ],
        services: vec![WEB],
        dns: vec![HOST],
        with_default_cas: Some("devices"),
        ..directed::configuration("", POOL, true)
    }
}

/// Returns someone at a device in a region, unless that is a removed user.
pub(super) fn peer(
    config: &Configuration,
    name: &'static str,
    region: usize,
    device: u8,
) -> Option<Peer> {
    let proof = match PEOPLE.into_iter().find(|(known, _)| *known == name) {
        Some((_, Proof::Password(_))) => {
            Proof::Password(config.users.iter().find(|it| it.name == name)?.password)
        }
        Some((_, proof)) => proof,
        None => Proof::Key(name),
    };
    let source = Ipv4Addr::new(198, 51, 100, [16, 64][region] + device);
    Some(Peer { name, proof, ppk: None, source, vip: VIPS[0] })
}

/// Makes one random change. `name` is unused so far.
pub(super) fn change(draw: &mut Draw, config: &mut Configuration, name: &str) {
    let all = &mut config.connections;
    let place = PERMANENT + draw.below((all.len() - PERMANENT) as u64) as usize;
    match draw.below(20) {
        0 | 1 if config.services.contains(&DATABASE) => {
            config.services.retain(|it| *it != DATABASE)
        }
        0 | 1 => config.services.push(DATABASE),
        2 if all.iter().any(|it| it.name == SUPPLIER) => all.retain(|it| it.name != SUPPLIER),
        2 => all.push(Connection {
            auth: Auth::Certificate(vec![Ca::OtherRoot]),
            remote_id: Some("gateway.other.example"),
            remote_ts: vec![Range::prefix([10, 3, 0, 0], 24)],
            ..for_partner(SUPPLIER, 0, &[])
        }),
        3 | 4 => all[place].local_ts = None,
        5 if all[place].has_pool => all[place].groups = vec![GROUPS[1]],
        _ => change_entry(draw, config, name),
    }

    // A CA is in the file as long as a connection needs it.
    let other = Auth::Certificate(vec![Ca::OtherRoot]);
    let has_other = config.connections.iter().any(|it| it.auth == other);
    let cas = [Ca::Root].into_iter().chain(has_other.then_some(Ca::OtherRoot));
    config.connections[1].auth = Auth::Certificate(cas.collect());
}

pub(super) fn user(draw: &mut Draw) -> User {
    let (name, password) = (draw.one(&USERS), draw.one(&[0, 1]));
    User { name, password, groups: draw.few(70, &GROUPS), account: Account::Open }
}

/// Adds, edits or removes a connection or a user.
fn change_entry(draw: &mut Draw, config: &mut Configuration, name: &str) {
    let all = &mut config.connections;
    let place = PERMANENT + draw.below((all.len() - PERMANENT) as u64) as usize;
    let (groups, allowed_sources) = (draw.few(70, &GROUPS), draw.few(50, &[OFFICE]));
    let allow = draw.percent(60).then(|| draw.few(100, &[ALLOW_DNS, ALLOW_WEB]));
    let (networks, has_room) = (draw.few(90, &NETWORKS), all.len() < CONNECTIONS_MAX);
    let allow_both_ways = draw.has_restrictions && draw.percent(50);

    match draw.below(if draw.has_restrictions { 24 } else { 16 }) {
        16.. => draw.change_restriction(config, place),
        0 | 1 if has_room => {
            let partner = for_partner(name, draw.one(&[0, 1, 2]), &networks);
            all.push(Connection {
                allowed_sources,
                allow,
                allow_both_ways,
                metric: draw.one(&[0, 0, 1]),
                ..partner
            });
        }
        2..=4 if has_room => {
            let auth =
                draw.one(&[Auth::Eap, Auth::Eap, Auth::Radius, Auth::Certificate(vec![Ca::Root])]);
            all.insert(
                place,
                Connection {
                    groups,
                    allowed_sources,
                    allow,
                    allow_both_ways,
                    ..for_people(name, auth)
                },
            );
        }
        0..=5 if all.len() > PERMANENT + 2 => drop(all.remove(place)),
        6 => all.swap(PERMANENT, place),
        7 | 8 => all[place].allowed_sources = allowed_sources,
        9 => all[place].allow = allow,
        10 => {
            all[place].local_ts =
                Some(vec![draw.one(&[Range::ALL, SERVERS, Range::host(WEB.address)])])
        }
        11 | 12 if all[place].has_pool => all[place].groups = groups,
        11 | 12 => drop(all[place].remote_ts.splice(1.., networks)),
        _ => {
            let user = user(draw);
            config.users.retain(|it| it.name != user.name);
            if config.users.is_empty() || draw.percent(80) {
                config.users.push(user);
            }
        }
    }
}
