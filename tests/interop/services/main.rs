//! Tests services, RADIUS groups, access rules and overlapping partner networks together, with
//! strongSwan, FreeRADIUS, nginx and dnsmasq. Needs root.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test's helper fails its test and prints the cause"
)]

#[path = "../../support/common/mod.rs"]
mod common;

mod clients;
mod direct;
mod nat;
mod servers;

use clients::{Client, Login, ask, own_address};
use common::{TIMEOUT, TestPlan, TestSetup};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::fetch::Download;
use holdfast_testbed::member::Cluster;
use holdfast_testbed::peer::PRE_SHARED_KEY;
use holdfast_testbed::topology::{HTTP_PORT, target_address};
use holdfast_testbed::wait::wait_until;
use rustix::process::Signal;
use servers::{DNS_NAME, RADIUS_ADDRESS, RADIUS_SECRET, Servers};
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddrV4};

const WEB_ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 8);
const DNS_ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 53);

const WEB: SocketAddrV4 = SocketAddrV4::new(WEB_ADDRESS, 8080);
const INTRANET: SocketAddrV4 = SocketAddrV4::new(WEB_ADDRESS, 81);
const DNS: SocketAddrV4 = SocketAddrV4::new(DNS_ADDRESS, 53);
/// A port that belongs to no service, although the testbed's own web servers listen on it.
const UNLISTED: SocketAddrV4 = SocketAddrV4::new(WEB_ADDRESS, HTTP_PORT);

/// The size of the test's download and its rate limit, which make it last about seven seconds.
const LARGE_BYTES: u64 = 2 << 20;
const LIMIT_BYTES_PER_S: u64 = 256 << 10;

const CLIENTS: [Client; 4] = [
    Client {
        name: "erin",
        login: Login::User,
        seen_in: [10, 77, 1],
        allowed: &[WEB, INTRANET, DNS],
    },
    Client { name: "carl", login: Login::User, seen_in: [10, 77, 2], allowed: &[WEB, DNS] },
    Client { name: "acme", login: Login::Partner, seen_in: [10, 201, 1], allowed: &[WEB] },
    Client {
        name: "globex",
        login: Login::Partner,
        seen_in: [10, 201, 2],
        allowed: &[INTRANET, DNS],
    },
];

/// Returns the TOML tables that the test adds to each member's configuration. The selectors of
/// every connection cover all services, so only the `allow` lists decide which services each client
/// reaches.
fn settings() -> String {
    format!(
        r#"
[[service]]
name = "web"
addresses = ["{WEB_ADDRESS}"]
protocols = ["tcp"]
ports = [8080]
targets = ["target1", "target2"]
check = "http:8080/who"

[[service]]
name = "intranet"
addresses = ["{WEB_ADDRESS}"]
protocols = ["tcp"]
ports = [81]
target_port = 8081
targets = ["target1", "target3"]
check = "http:8081/who"

[[service]]
name = "dns"
addresses = ["{DNS_ADDRESS}"]
ports = [53]
targets = ["target2", "target3"]
check = "dns:53/{DNS_NAME}"

[[radius]]
name = "directory"
address = "{RADIUS_ADDRESS}"
secret = "{RADIUS_SECRET}"

[[pool]]
name = "employees"
addresses = ["10.77.1.0/24"]

[[pool]]
name = "contractors"
addresses = ["10.77.2.0/24"]

[[connection]]
name = "employees"
auth = "radius"
local_auth = "psk"
psk = "{PRE_SHARED_KEY}"
groups = ["employees"]
pool = "employees"
allow = ["web", "intranet", "dns"]

[[connection]]
name = "contractors"
auth = "radius"
local_auth = "psk"
psk = "{PRE_SHARED_KEY}"
groups = ["contractors"]
pool = "contractors"
allow = ["web", "dns"]

[[connection]]
name = "acme"
remote_id = "acme.example"
psk = "{PRE_SHARED_KEY}, of acme"
remote_ts = ["192.168.1.0/24"]
map_remote = ["192.168.1.0/24 -> 10.201.1.0/24"]
allow = ["web"]

[[connection]]
name = "globex"
remote_id = "globex.example"
psk = "{PRE_SHARED_KEY}, of globex"
remote_ts = ["192.168.1.0/24"]
map_remote = ["192.168.1.0/24 -> 10.201.2.0/24"]
allow = ["intranet", "dns"]
"#
    )
}

/// Gives each member an inside address of its own, from which it sends health checks.
fn add_check_addresses(cluster: &Cluster) -> Result<(), TestbedError> {
    for member in cluster.numbers() {
        let path = cluster.config_path(member).expect("a member");
        let text = fs::read_to_string(path).map_err(|e| TestbedError::file("read", path, e))?;
        let own = format!("[inside]\naddress = \"192.0.2.20{member}\"\nkernel = \"hfinside\"\n");
        fs::write(path, text.replace("[inside]\n", &own))
            .map_err(|e| TestbedError::file("write", path, e))?;
    }
    Ok(())
}

/// Makes every client try every destination. A client must get answers from exactly the targets of
/// each service that it may use, and an ICMP "prohibited" error from every other destination.
///
/// A lost packet or a pending health check only delays the result, but a single wrong answer fails
/// the test.
fn expect_matrix(setup: &TestSetup, stage: &str, web_targets: &[u8]) {
    let destinations: [(SocketAddrV4, &[u8]); 4] =
        [(WEB, web_targets), (INTRANET, &[1, 3]), (DNS, &[2, 3]), (UNLISTED, &[])];
    for (client, peer) in CLIENTS.iter().zip(&setup.peers) {
        let [a, b, c] = client.seen_in;
        let seen = Ipv4Addr::new(a, b, c, own_address(&peer.host).octets()[3]);
        for (server, targets) in destinations {
            let answer_of = |target: &u8| {
                if server == DNS {
                    target_address(*target).to_string()
                } else {
                    format!("target{target} saw {seen}")
                }
            };
            let expected = if client.allowed.contains(&server) {
                (targets.iter().map(answer_of).collect(), None)
            } else {
                (BTreeSet::new(), Some(ErrorKind::HostUnreachable))
            };
            let what = format!("{stage}, {} tries {server}", client.name);
            let mut last = (BTreeSet::new(), None);
            let waited = wait_until(&what, TIMEOUT, || {
                last = ask(&peer.host, server);
                let is_wrong = !last.0.is_subset(&expected.0);
                Ok((is_wrong || last == expected).then_some(()))
            });
            if waited.is_err() || last != expected {
                setup.print_logs();
            }
            assert_eq!(last, expected, "{what}");
        }
    }
}

#[test]
fn vpn_users_and_sites_reach_only_their_allowed_services_before_and_after_a_failover() {
    let plan =
        TestPlan { settings: settings(), large_file_bytes: LARGE_BYTES, ..TestPlan::default() };
    let mut servers = None;
    let setup = plan.build_with(|cluster, testbed| {
        servers = Some(Servers::start(testbed)?);
        add_check_addresses(cluster)?;
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the servers and the members start");
    let mut servers = servers.expect("the servers run");
    for (number, client) in (2..).zip(&CLIENTS) {
        let peer = client.start(&setup.testbed, number).expect("the client starts");
        setup.peers.push(peer);
        let connected = setup.swan(number).initiate();
        connected.inspect_err(|_| setup.print_logs()).expect("the tunnel comes up");
    }
    expect_matrix(&setup, "before the failover", &[1, 2]);

    let owner = setup.cluster.wait_until_warm(TIMEOUT).expect("every member is ready");
    let downloads: Vec<Download> = CLIENTS
        .iter()
        .zip(&setup.peers)
        .map(|(client, peer)| Download::start_at(&peer.host, client.allowed[0]))
        .collect::<Result<_, _>>()
        .expect("the downloads start");
    setup.wait_for("every download to run", |_| {
        downloads.iter().all(|download| download.bytes() > LIMIT_BYTES_PER_S)
    });
    let takeover = setup.fail_over_from(owner);
    setup.wait_for("the end of the downloads", |_| downloads.iter().all(Download::is_done));
    for (client, download) in CLIENTS.iter().zip(downloads) {
        let (name, log) = (client.name, download.finish().expect("the download ends"));
        if log.failure.is_some() {
            setup.print_logs();
        }
        assert_eq!(log.failure, None, "the download of {name}");
        assert_eq!(log.sha256, setup.testbed.content.sha256, "the download of {name}");
        assert!(log.bytes_at(takeover.at) < LARGE_BYTES, "{name} finished before the failover");
    }
    expect_matrix(&setup, "after the failover", &[1, 2]);
    setup.wait_for("the new owner to count denied packets", |setup| {
        setup.dropped(takeover.to, "access_denied") > 0
    });

    // The matrix begins with the web service, so it asks the second target for DNS answers only
    // after that target has failed its web check.
    servers.nginx[1].stop(Signal::TERM);
    expect_matrix(&setup, "without nginx on target2", &[1]);
}
