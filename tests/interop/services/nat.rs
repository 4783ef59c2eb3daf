//! Tests the return paths that need no route to the peers, and NAT towards a partner.
//!
//! ```text
//!   erin (pool within the inside network) --+-- gateway --+-- target1: no route to the pool
//!   acme (map_remote and map_local) --------'             '-- router -- far: NAT delivery
//! ```

use crate::clients::{Client, Login, ask, own_address};
use crate::common::{TIMEOUT, TestPlan};
use crate::servers::{PASSWORD, start_nginx};
use crate::{INTRANET, LIMIT_BYTES_PER_S, WEB, WEB_ADDRESS};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::fetch::Download;
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::peer::PRE_SHARED_KEY;
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::topology::INSIDE;
use std::net::{Ipv4Addr, SocketAddrV4};

const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const FAR: Ipv4Addr = Ipv4Addr::new(10, 20, 0, 13);
/// The addresses under which the partner sees the services and all inside hosts.
const SEEN: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 108);
const SHARED: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 200);
const PARTNERS_SERVER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 201, 1, 7), 8080);
const LARGE_BYTES: u64 = 5 * LIMIT_BYTES_PER_S;

fn settings() -> String {
    format!(
        r#"
[[target]]
name = "far"
address = "{FAR}"
delivery = "nat"

[[service]]
name = "web"
addresses = ["{WEB_ADDRESS}"]
ports = [8080]
targets = ["target1"]

[[service]]
name = "intranet"
addresses = ["{WEB_ADDRESS}"]
ports = [81]
target_port = 8081
targets = ["far"]

[[pool]]
name = "lan"
addresses = ["192.0.2.160/28"]

[[user]]
name = "erin"
password = "{PASSWORD}"

[[connection]]
name = "people"
auth = "eap"
local_auth = "psk"
psk = "{PRE_SHARED_KEY}"
pool = "lan"

[[connection]]
name = "acme"
remote_id = "acme.example"
psk = "{PRE_SHARED_KEY}, of acme"
remote_ts = ["192.168.1.0/24"]
map_remote = ["192.168.1.0/24 -> 10.201.1.0/24"]
map_local = ["{WEB_ADDRESS} -> {SEEN}", "192.0.2.0/26 -> {SHARED}"]
"#
    )
}

/// Returns a router on the inside network, and a host behind it that has only a default route.
fn add_far_host(testbed: &Testbed) -> Result<[Namespace; 2], TestbedError> {
    let router = testbed.topology.join_inside("router", ROUTER, [2, 0x68, 0x66, 0x0c, 0, 1])?;
    let far = testbed.topology.join_inside("far", FAR, [2, 0x68, 0x66, 0x0c, 0, 2])?;
    router.ip_batch("addr add 10.20.0.1/24 dev inside\n")?;
    for setting in ["ip_forward=1", "conf.all.send_redirects=0", "conf.inside.send_redirects=0"] {
        router.run(&["sysctl", "-qw", &format!("net.ipv4.{setting}")])?;
    }
    far.ip_batch("route add default via 10.20.0.1\n")?;
    Ok([router, far])
}

#[test]
fn nat_delivery_map_local_and_an_on_link_pool_keep_their_downloads_through_a_failover() {
    let plan =
        TestPlan { settings: settings(), large_file_bytes: LARGE_BYTES, ..TestPlan::default() };
    let (mut hosts, mut servers) = (None, Vec::new());
    let setup = plan.build_with(|cluster, testbed| {
        let ([_, far], near) = (hosts.insert(add_far_host(testbed)?), testbed.topology.target(1)?);
        near.ip_batch(&format!(
            "addr add {WEB_ADDRESS}/32 dev lo\nroute add 10.201.0.0/16 via {INSIDE}\n"
        ))?;
        servers.extend([start_nginx(testbed, near, 1)?, start_nginx(testbed, far, 4)?]);
        let gateway = format!("\ninside_gateway = \"{ROUTER}\"\ninside_prefix");
        cluster.change_settings(|text| text.replace("\ninside_prefix", &gateway))?;
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the servers and the members start");
    for (number, name, login) in [(2, "erin", Login::User), (3, "acme", Login::Partner)] {
        let client = Client { name, login, seen_in: [0; 3], allowed: &[] };
        setup.peers.push(client.start(&setup.testbed, number).expect("the client starts"));
        let connected = setup.swan(number).initiate();
        connected.inspect_err(|_| setup.print_logs()).expect("the tunnel comes up");
    }
    let (erin, acme) = (&setup.peers[0].host, &setup.peers[1].host);
    servers.push(start_nginx(&setup.testbed, acme, 5).expect("the partner's server starts"));
    let paths = [
        (erin, WEB, 1, own_address(erin)),
        (erin, INTRANET, 4, INSIDE),
        (acme, SocketAddrV4::new(SEEN, WEB.port()), 1, *PARTNERS_SERVER.ip()),
        (acme, SocketAddrV4::new(SEEN, INTRANET.port()), 4, INSIDE),
        (&setup.testbed.topology.targets[0], PARTNERS_SERVER, 5, SHARED),
    ];
    for (host, server, number, seen) in paths {
        let expected = ([format!("target{number} saw {seen}")].into(), None);
        setup.wait_for(&format!("{expected:?} from {server}"), |_| ask(host, server) == expected);
    }

    let owner = setup.cluster.wait_until_warm(TIMEOUT).expect("every member is ready");
    let (source, service) = (format!("{}:40000", PARTNERS_SERVER.ip()), INTRANET.to_string());
    let explained = setup.cluster.run_cli(owner, &["explain", "tcp", &source, &service]);
    let explained = explained.expect("the owner explains the flow").to_string();
    for words in [&format!("destination {SEEN} to {WEB_ADDRESS}"), "from a NAT address"] {
        assert!(explained.contains(words), "{explained}");
    }
    let downloads = paths.map(|(host, server, ..)| {
        (server, Download::start_at(host, server).expect("the download starts"))
    });
    setup.wait_for("every download to run", |_| {
        downloads.iter().all(|(_, download)| download.bytes() > LIMIT_BYTES_PER_S)
    });
    let takeover = setup.fail_over_from(owner);
    setup.wait_for("the end of the downloads", |_| downloads.iter().all(|(_, it)| it.is_done()));
    for (server, download) in downloads {
        let log = download.finish().expect("the download ends");
        assert_eq!(log.sha256, setup.testbed.content.sha256, "{server}: {:?}", log.failure);
        assert!(log.bytes_at(takeover.at) < LARGE_BYTES, "{server} finished before the failover");
    }
}
