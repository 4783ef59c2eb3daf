//! Slips in options that the model lacks. Each is made in a seed's last configuration, and harms if
//! something works with the value that was meant, but not with the value that was written.

use super::{Difference, Trial};
use crate::cluster::Cluster;
use crate::draw::VIPS;
use crate::file;
use crate::shell::PKI;
use crate::terms::{
    Ca, Certificate, Configuration, Ends, Kind, Packet, Peer, Proof, Range, Selectors,
};
use holdfast_api::FindingCode;
use holdfast_cluster::SettingMap;
use holdfast_config::Check;
use holdfast_sim::world::{HOST, setting};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// The number of consecutive seeds that together make every slip.
const SEEDS: usize = 10;

/// The word in a slip's entries that its two values replace.
const VALUE: &str = "VALUE";
/// The subject of a finding that names its entry only in its text.
const UNLISTED: &str = "";
const DEVICE: u8 = 0;
const SOURCE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 30);
const KEY: &str = "the key of hooli";
const DISTANT_DNS: Ipv4Addr = Ipv4Addr::new(10, 70, 0, 53);
/// The address that some slips give to a peer, although it is someone else's.
const TAKEN: Ipv4Addr = Ipv4Addr::new(10, 4, 0, 53);
const DEFAULT_SERVICE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 80);
const FIRST_TARGET: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 11);

/// The options of the connection `hooli`, unless a slip has others.
const HOOLI: [(&str, &str); 4] = [
    ("remote_id", "'hooli.example'"),
    ("psk", "'the key of hooli'"),
    ("local_ts", "['0.0.0.0/0']"),
    ("remote_ts", "['10.4.0.0/24']"),
];
const ALL_LOCAL: &str = "local_ts = ['0.0.0.0/0']";
const BGP: &str = "link = '169.254.0.1/16'\nremote_asn = 'external'";

/// The name and the options of a setting.
type Entry = (&'static str, String);

struct Slip {
    code: &'static str,
    /// The entry that the plan must name, or [`UNLISTED`].
    subject: &'static str,
    entries: Vec<Entry>,
    /// The value that was meant, and the value that was written.
    values: [&'static str; 2],
    works: fn(&mut Cluster) -> bool,
}

/// Returns the options of [`HOOLI`], apart from those that `lines` has, and `lines`.
fn like_hooli(lines: &str) -> String {
    let kept = HOOLI.iter().filter(|(option, _)| !lines.contains(&format!("{option} = ")));
    kept.map(|(option, value)| format!("{option} = {value}\n")).chain([lines.to_owned()]).collect()
}

fn hooli(lines: &str) -> Entry {
    ("connection.hooli", like_hooli(lines))
}

/// Returns the connection `name`, whose peer `name.example` gets an address from the pool `name`.
fn with_pool(name: &str) -> String {
    format!(
        "remote_id = '{name}.example'\npsk = '{KEY}'\nlocal_ts = ['0.0.0.0/0']\npool = '{name}'"
    )
}

fn of_hooli(code: Check, lines: &str, values: [&'static str; 2]) -> Slip {
    let entries = vec![hooli(lines)];
    Slip { code: code.name(), subject: "connection.hooli", entries, values, works: reaches_host }
}

fn of_partners() -> Vec<Slip> {
    let with_bgp = |code, lines: &str, values, works| Slip {
        entries: vec![hooli(&format!("{BGP}\n{lines}")), ("bgp.asn", "asn = 65000".to_owned())],
        works,
        ..of_hooli(code, "", values)
    };

    vec![
        of_hooli(Check::ControlCharacter, r#"psk = "the key ofVALUEhooli""#, [" ", r"\n"]),
        of_hooli(Check::MappedAddress, "allowed_sources = ['VALUE198.51.100.30']", ["", "::ffff:"]),
        of_hooli(Check::IdentityInvalid, "remote_id = 'VALUE'", ["hooli.example", "%fromcert"]),
        of_hooli(Check::ConnectionUnusable, VALUE, ["", "esp_proposals = []"]),
        Slip {
            works: |it| first_address(it, "hooli.example").is_some_and(|it| it != FIRST_TARGET),
            ..of_hooli(Check::RemoteHasHost, "remote_ts = ['VALUE']", ["10.4.0.11", "192.0.2.11"])
        },
        with_bgp(Check::OptionUnused, VALUE, ["routing = 'bgp'", ""], |it| {
            announced_lengths(it).is_some()
        }),
        with_bgp(
            Check::DefaultRouteAnnounced,
            "routing = 'bgp'\nVALUE",
            ["announce = ['192.0.2.0/24']", ""],
            |it| announced_lengths(it).is_some_and(|all| !all.contains(&0)),
        ),
        Slip {
            code: FindingCode::RestrictionOmitted.name(),
            subject: "connection.hooli",
            entries: vec![("connection.hooli", like_hooli("").replace(ALL_LOCAL, VALUE))],
            values: ["local_ts = ['203.0.113.82']", ""],
            works: |it| !reaches(it, "hooli.example", DEFAULT_SERVICE),
        },
        Slip {
            code: FindingCode::DefaultServiceEmptied.name(),
            subject: "target.t1",
            entries: vec![
                hooli(""),
                ("service.mail", "addresses = ['203.0.113.84']\ntargets = ['VALUE']".to_owned()),
            ],
            values: ["t2", "t1"],
            works: |it| reaches(it, "hooli.example", DEFAULT_SERVICE),
        },
    ]
}

/// Returns the slips that give the login of `hooli` to a connection without its networks.
fn of_rivals() -> Vec<Slip> {
    let rival = |lines: &str| {
        ("connection.rival", like_hooli(&format!("remote_ts = ['10.5.0.0/24']\n{lines}")))
    };
    let many_sources = |block: u8, last: &str| {
        let hosts: String = (1..u8::MAX).map(|it| format!("'198.18.{it}.{block}', ")).collect();
        format!("allowed_sources = [{hosts}'{last}']")
    };
    let slip = |subject, entries, values| Slip {
        code: FindingCode::LoginMoves.name(),
        subject,
        entries,
        values,
        works: reaches_host,
    };

    let plain = vec![rival("remote_id = 'VALUE'"), hooli("")];
    // These sources make too many cases to try them all.
    let crowded = vec![
        hooli(&many_sources(1, "198.51.100.0/24")),
        rival(&many_sources(3, VALUE)),
        ("connection.third", like_hooli(&many_sources(5, "198.19.0.1"))),
    ];
    vec![
        slip("connection.hooli", plain, ["rival.example", "hooli.example"]),
        slip("further peers", crowded, ["198.51.100.31", "198.51.100.30"]),
    ]
}

fn of_pools() -> Vec<Slip> {
    let laptop = |pool: &str| {
        vec![("connection.laptop", with_pool("laptop")), ("pool.laptop", pool.to_owned())]
    };
    let of_lease = |code: Check, entries| Slip {
        code: code.name(),
        subject: UNLISTED,
        entries,
        values: ["10.4.0.54", "10.4.0.53"],
        works: |it| first_address(it, "laptop.example").is_some_and(|lease| lease != TAKEN),
    };
    let desk = vec![
        ("connection.desk", with_pool("desk")),
        ("pool.desk", format!("addresses = ['{TAKEN}']\nfixed = {{ 'desk.example' = '{TAKEN}' }}")),
    ];
    let with_distant_dns = laptop(&format!("addresses = ['10.5.0.9']\ndns = ['{DISTANT_DNS}']"));
    let with_own_dns = laptop(&format!("addresses = ['VALUE']\ndns = ['{TAKEN}']"));
    let users = vec![
        ("connection.kay", "auth = 'eap'\nremote_id = 'kay'\npool = 'kay'".to_owned()),
        ("pool.kay", "addresses = ['10.4.0.9']".to_owned()),
        ("user.Kay", format!("password = '{}'", file::password(0))),
        ("user.VALUE", format!("password = '{}'", file::password(1))),
    ];

    vec![
        of_lease(Check::PoolHasHost, with_own_dns),
        of_lease(Check::PoolsOverlap, [desk, laptop("addresses = ['VALUE']")].concat()),
        Slip {
            code: FindingCode::ServerUnreachable.name(),
            subject: "connection.laptop",
            entries: [with_distant_dns, vec![hooli("remote_ts = ['VALUE']")]].concat(),
            values: ["10.71.0.0/16", "10.70.0.0/16"],
            works: |it| reaches(it, "laptop.example", DISTANT_DNS),
        },
        Slip {
            code: Check::NameRepeated.name(),
            subject: "user.kay",
            entries: users,
            values: ["kai", "kay"],
            works: |it| connection_of(it, "kay", Proof::Password(0)).is_some(),
        },
    ]
}

fn of_certificates() -> Vec<Slip> {
    let ca = PKI.pem(Ca::OtherRoot);
    let entries = |ca: String, selection: &str| {
        let options = "auth = 'certificate'\ncas = ['Branch']\nremote_ts = ['10.4.0.0/24']";
        vec![("authority.Branch", ca), ("connection.branch", format!("{options}\n{selection}"))]
    };
    let of_ca = |code: Check, options, values| Slip {
        code: code.name(),
        subject: "ca.Branch",
        entries: entries(options, "remote_id = 'eve@other.example'"),
        values,
        works: is_eve_the_branch,
    };
    let with_crl = format!("certificate = '''\n{ca}'''\ncrl = '''\nVALUE'''");
    let spoiled = &PKI.spoiled;

    vec![
        of_ca(
            Check::CertificateExpired,
            "certificate = '''\nVALUE'''".to_owned(),
            [ca, &spoiled.expired_ca],
        ),
        of_ca(Check::CrlOutdated, with_crl.clone(), [&PKI.other_crl, &spoiled.outdated_crl]),
        of_ca(Check::CaUnusable, with_crl, [&PKI.other_crl, &spoiled.foreign_crl]),
        Slip {
            code: Check::RemoteIdMissing.name(),
            subject: UNLISTED,
            entries: entries(
                format!("certificate = '''\n{ca}'''"),
                "remote_addresses = ['198.51.100.77']\nVALUE",
            ),
            values: ["remote_id = 'gateway.other.example'", ""],
            works: |it| !is_eve_the_branch(it),
        },
    ]
}

/// Logs a peer in, and returns its connection and its first address, if it gets a tunnel.
fn log_in(cluster: &mut Cluster, name: &'static str, proof: Proof) -> Option<(String, Ipv4Addr)> {
    let peer = Peer { name, proof, ppk: None, source: SOURCE, vip: VIPS[0] };
    let any = Selectors { local: vec![Range::ALL], remote: vec![Range::ALL] };
    let wants_address = ["laptop.example", "kay"].contains(&name);

    let session = cluster.log_in(DEVICE, &peer, &any, wants_address).unwrap()?;
    Some((session.connection, session.selectors?.remote[0].nth(0)))
}

fn connection_of(cluster: &mut Cluster, name: &'static str, proof: Proof) -> Option<String> {
    Some(log_in(cluster, name, proof)?.0)
}

fn is_eve_the_branch(cluster: &mut Cluster) -> bool {
    let proof = Proof::Certificate(Certificate { issuer: Ca::OtherRoot, unit: "staff" });
    connection_of(cluster, "eve@other.example", proof).is_some_and(|it| it == "branch")
}

fn first_address(cluster: &mut Cluster, name: &'static str) -> Option<Ipv4Addr> {
    Some(log_in(cluster, name, Proof::Key(KEY))?.1)
}

/// Returns whether a peer can send a DNS query from its own address to the inside network.
fn reaches(cluster: &mut Cluster, name: &'static str, local: Ipv4Addr) -> bool {
    let Some(lease) = first_address(cluster, name) else { return false };
    let remote = if name == "hooli.example" { Ipv4Addr::new(10, 4, 0, 9) } else { lease };
    let packet = Packet { remote, remote_port: 50_000, local, local_port: 53, kind: Kind::Udp };

    // The first packet to a neighbour is lost while the owner resolves its MAC address.
    (0..2).any(|_| cluster.send(&[(Some(DEVICE), packet)])[0] == [(None, Ends { remote, local })])
}

fn reaches_host(cluster: &mut Cluster) -> bool {
    reaches(cluster, "hooli.example", HOST)
}

/// Returns the prefix lengths of the routes that the partner learns, if it gets a BGP session.
fn announced_lengths(cluster: &mut Cluster) -> Option<Vec<u8>> {
    first_address(cluster, "hooli.example")?;
    cluster.offer(DEVICE, &[]).ok()?;
    Some(cluster.routers[&DEVICE].tables.received.keys().map(|it| it.prefix_len()).collect())
}

impl Slip {
    fn settings(&self, config: &Configuration, value: &str) -> SettingMap {
        let mut all = file::settings(config);
        // Some slips add the supplier's CA under another name.
        all.remove("connection.supplier");
        all.remove("authority.OtherRoot");

        for (rank, (name, options)) in (1_000..).zip(&self.entries) {
            let (name, options) = (name.replace(VALUE, value), options.replace(VALUE, value));
            let entry = match name.split_once('.').unwrap() {
                ("bgp", _) => setting(0, &format!("{options}\n")),
                (_, own) => setting(rank, &format!("name = '{own}'\n{options}\n")),
            };
            all.insert(name, entry);
        }
        all
    }

    fn works_with(&self, cluster: &mut Cluster, settings: &SettingMap) -> bool {
        cluster.apply(settings).unwrap();
        cluster.await_review();

        let works = (self.works)(cluster);
        cluster.log_out(DEVICE).unwrap();
        works
    }

    fn make(&self, seed: u64, cluster: &mut Cluster, config: &Configuration) -> Trial {
        let [meant, written] = self.values.map(|it| self.settings(config, it));
        let has_worked = self.works_with(cluster, &meant);
        let findings = cluster.preview(&written).unwrap().findings;
        let works = self.works_with(cluster, &written);

        let harm = Difference {
            codes: vec![self.code],
            is_certain: false,
            ..Difference::new(&[], self.subject.to_owned(), String::new()).harmful()
        };
        Trial {
            description: format!(
                "seed {seed}, slip {}: works {has_worked}, then {works}",
                self.code
            ),
            findings,
            differences: Vec::from_iter((has_worked && !works).then_some(harm)),
            open: BTreeSet::new(),
            has_surveys: false,
        }
    }
}

/// Makes the slips of a seed, whose last configuration is `config`.
pub(super) fn make(seed: u64, cluster: &mut Cluster, config: &Configuration) -> Vec<Trial> {
    let all = [of_partners(), of_rivals(), of_pools(), of_certificates()].into_iter().flatten();
    all.skip(seed as usize % SEEDS)
        .step_by(SEEDS)
        .map(|it| it.make(seed, cluster, config))
        .collect()
}
