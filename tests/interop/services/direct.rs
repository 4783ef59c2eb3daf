//! Tests services that also admit clients outside the tunnels (direct clients).

mod admission;
mod connections;
mod flood;
mod lab;
mod packets;
mod survival;

use connections::Connections;
use holdfast_testbed::fetch::Download;
use holdfast_testbed::namespace::Namespace;
use lab::{DIRECT_NAT, Lab, OFFICE, Ports, SERVICES, WITH_NAT, WITH_RETURN};
use serde_json::Value;
use std::net::SocketAddr;

/// The size of a download that needs many full-size packets, but is too small for nginx to delay.
const DOWNLOAD_BYTES: u64 = 200 << 10;

fn expect_download(lab: &Lab, host: &Namespace, server: SocketAddr) {
    let download = Download::start_at(host, server).expect("the download starts");
    let log = download.finish().expect("the download ends");
    let expected = &lab.setup.testbed.content.sha256;
    assert_eq!((log.failure, &log.sha256), (None, expected), "{} from {server}", host.name());
}

/// Returns the number of packets that the router has refused as too large for the next link.
fn refused_as_too_large(lab: &Lab) -> u64 {
    let counters = lab.hosts.router.run(&["nstat", "-asz", "IpFragFails", "Ip6FragFails"]);
    let counters = counters.expect("the router's counters");
    counters.lines().filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok()).sum()
}

/// Returns the object in `list` whose `field` is `value`.
fn find<'a>(list: &'a Value, field: &str, value: &str) -> Option<&'a Value> {
    list.as_array()?.iter().find(|it| it[field] == value)
}

/// Checks that the commands show an open connection of the office host as a direct client's.
fn expect_displays(lab: &Lab, name: &str, server: SocketAddr) {
    let connections = Connections::open(&lab.hosts.office, server, vec![OFFICE]);
    let source = connections.first_source().to_string();
    let command = |words: &[&str]| lab.setup.cluster.run_cli(1, words).expect("an answer");

    lab.setup.wait_for("the connection in `flow list`", |_| {
        let list = command(&["flow", "list"]);
        find(&list["flows"], "source", &source)
            .is_some_and(|flow| flow["direct"] == true && flow["service"] == name)
    });

    let nat = (server == WITH_NAT).then(|| DIRECT_NAT.to_string());
    lab.setup.wait_for("the connection in `service list`", |_| {
        let list = command(&["service", "list"]);
        let service = find(&list["services"], "name", name).expect("the service is listed");
        assert_eq!(service["direct_nat"].as_str(), nat.as_deref(), "{service}");
        assert!(service["direct_from"].to_string().contains("192.0.2.0/24"), "{service}");

        let mut targets = service["targets"].as_array().into_iter().flatten();
        targets.any(|target| target["direct_open_flows"].as_u64() >= Some(1))
    });

    let explained = command(&["explain", "tcp", &source, &server.to_string()]);
    assert_eq!(explained["direct"], true, "{explained}");
    lab.setup.wait_for("the packets in the counters", |_| {
        let list = command(&["counters"]);
        find(&list["counters"], "name", "direct_packets")
            .is_some_and(|counter| counter["value"].as_u64() >= Some(1))
    });
}

fn expect_service(ports: Ports) {
    let lab = Lab::start(1, ports, DOWNLOAD_BYTES);
    lab.expect_every_client_served();

    for server in SERVICES {
        expect_download(&lab, &lab.hosts.office, server);
        expect_download(&lab, &lab.setup.testbed.topology.client, server);

        // This download ends only if the router's ICMP error reaches the server.
        let before = refused_as_too_large(&lab);
        expect_download(&lab, &lab.hosts.routed, server);
        assert!(refused_as_too_large(&lab) > before, "all packets of {server} fit the narrow link");
    }

    expect_displays(&lab, "nat", WITH_NAT);
    expect_displays(&lab, "return", WITH_RETURN);
}

#[test]
fn direct_and_vpn_clients_fetch_one_address_on_shared_interfaces_with_one_worker() {
    expect_service(Ports::Shared { workers: 1 });
}

#[test]
fn direct_and_vpn_clients_fetch_one_address_on_shared_interfaces_with_two_workers() {
    expect_service(Ports::Shared { workers: 2 });
}

#[test]
fn direct_and_vpn_clients_fetch_one_address_on_dpdk_ports_with_one_worker() {
    expect_service(Ports::Dpdk { workers: 1 });
}

#[test]
fn direct_and_vpn_clients_fetch_one_address_on_dpdk_ports_with_two_workers() {
    expect_service(Ports::Dpdk { workers: 2 });
}
