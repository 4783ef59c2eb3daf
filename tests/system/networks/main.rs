//! Failover tests with real clients in topologies other than two flat networks, such as VLAN
//! trunks, bonds and BGP. Needs root.
#![allow(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a test's helper fails its test and prints timings"
)]

mod af_xdp;
mod agents;
#[path = "../../support/common/mod.rs"]
mod common;
mod ipv6_routes;
mod links;
mod repairs;
mod restart;
mod routed;
mod shared;
mod steering;
mod test_nic;

use common::{TIMEOUT, TestPlan, TestSetup, assert_wire_invariants};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::fetch::{Download, short_connections};
use holdfast_testbed::member::Cluster;
use holdfast_testbed::mock_nic::{MockNic, Quirk};
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::peer::Connection;
use holdfast_testbed::process::Process;
use holdfast_testbed::routing::frr::Frr;
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::time::Timestamp;
use holdfast_testbed::topology::{
    COMMON, HTTP_PORT, INSIDE, RAFT_PORT, management_address, member_outside_mac,
};
use holdfast_testbed::wait::wait_until;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};

/// The interface name of a cluster member's trunk port.
const TRUNK: &str = "trunk";
/// The default port settings in the cluster members' configuration.
const PORTS: [&str; 2] = ["net_af_packet0,iface=outside\"", "net_af_packet1,iface=inside\""];

/// A VLAN trunk to a cluster member.
struct Trunk {
    log: PathBuf,
    _switch: Process,
}

impl Trunk {
    /// Connects a cluster member to a switch that carries the networks in `vlans`, each given as
    /// `ID=DEVICE`, on one port.
    fn plug_in(testbed: &Testbed, member: u8, vlans: &[&str]) -> Result<Self, TestbedError> {
        let log = testbed.dir(&format!("trunk{member}.log"));
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/networks/trunk.py");
        let mac = member_outside_mac(member).map(|byte| format!("{byte:02x}")).join(":");
        let words = [&["/usr/bin/python3", script, TRUNK, &mac], vlans].concat();
        let host = testbed.topology.member(member)?;
        let switch = start_ready(host, "switch", &log, &words)?;
        Ok(Self { log, _switch: switch })
    }

    /// Returns the switch's log lines about frames that the cluster member sent outside its VLANs.
    fn strays(&self) -> String {
        let output = fs::read_to_string(&self.log).expect("a log");
        output.lines().filter(|line| line.contains("stray")).collect::<Vec<_>>().join("\n")
    }
}

/// Starts a test program in the network namespace `host`, and waits until it prints "ready".
fn start_ready(
    host: &Namespace,
    name: &str,
    log: &Path,
    words: &[&str],
) -> Result<Process, TestbedError> {
    let process = Process::start(host, name, log, &[], words)?;
    wait_until(name, TIMEOUT, || {
        let output = fs::read_to_string(log).unwrap_or_default();
        Ok(output.contains("ready").then_some(()))
    })?;
    Ok(process)
}

/// Applies each pair of old and new text in `changes` to a cluster member's configuration.
fn change_settings(
    cluster: &Cluster,
    member: u8,
    changes: &[(&str, &str)],
) -> Result<(), TestbedError> {
    let path = cluster.config_path(member).expect("a member");
    let text = fs::read_to_string(path).map_err(|e| TestbedError::file("read", path, e))?;
    let changed = changes.iter().fold(text, |text, (old, new)| text.replace(old, new));
    fs::write(path, changed).map_err(|e| TestbedError::file("write", path, e))
}

/// Replaces the two default `PORTS` in a cluster member's configuration with `ports`.
fn change_ports(cluster: &Cluster, member: u8, ports: [&str; 2]) -> Result<(), TestbedError> {
    change_settings(cluster, member, &[(PORTS[0], ports[0]), (PORTS[1], ports[1])])
}

#[test]
fn members_on_vlan_trunks_serve_and_fail_over() {
    let mut trunks = Vec::new();
    let plan = TestPlan {
        captured: true,
        large_file_bytes: 6 << 20,
        limit_bytes_per_s: 1 << 20,
        ..TestPlan::default()
    };
    let setup = plan.build_with(|cluster, testbed| {
        // Member 1 has both networks on one trunk, member 2 has a trunk on the outside only, and
        // member 3 has no trunk.
        trunks.push(Trunk::plug_in(testbed, 1, &["100=outside", "200=inside"])?);
        let both = "net_af_packet0,iface=trunk\"\nvlan = ";
        change_ports(cluster, 1, [&format!("{both}100"), &format!("{both}200")])?;
        trunks.push(Trunk::plug_in(testbed, 2, &["100=outside"])?);
        change_ports(cluster, 2, [&format!("{both}100"), PORTS[1]])?;

        // Member 1 begins on a virtual function, which receives only the VLANs that it registers.
        let nic = MockNic::build(&testbed.dir("nic"))?;
        nic.set_quirk("net_af_packet0", Quirk::IntelVf)?;
        start_first_wrapped(cluster, testbed, &nic.wrapper())
    });
    let mut setup = setup.expect("the members start");
    setup.connect_all().expect("the tunnel comes up");
    let download = setup.testbed.start_download().expect("the download starts");
    let mut owners = Vec::new();
    for _ in 0..3 {
        let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
        setup.expect_traffic();
        owners.push(owner);
        setup.cluster.kill(owner).expect("the member is killed");
        setup.wait_for_new_owner(owner);
        setup.cluster.reap(owner).expect("the killed member is reaped");
        setup.cluster.start(&setup.testbed, owner).expect("the member starts");
    }
    setup.wait_for("the end of the download", |_| download.is_done());
    let log = download.finish().expect("the download is known");
    assert_eq!(log.sha256, setup.testbed.content.sha256, "{:?}", log.failure);
    println!("owned one after the other: {owners:?}");
    for (trunk, member) in trunks.iter().zip([1, 2]) {
        assert_eq!(trunk.strays(), "", "member {member}");
        assert!(setup.dropped(member, "other_vlan") > 0, "frames of others are counted");
    }
    assert_wire_invariants(&setup.captured().outside().expect("captures are readable"));
}

/// The name of the interface to the second management network.
const SECOND: &str = "mgmt2";

/// Connects all cluster members with a second management network and configures them to use it.
fn connect_twice(cluster: &Cluster, testbed: &Testbed) -> Result<(), TestbedError> {
    let wires = &testbed.topology.bridges;
    wires.ip_batch("link add second type bridge forward_delay 0 stp_state 0 mcast_snooping 0\nlink set second up\n")?;
    for (host, number) in testbed.topology.members.iter().zip(1..) {
        let end = format!("m{number}-second");
        host.ip_batch(&format!(
            "link add {SECOND} type veth peer name {end} netns {}\nlink set {SECOND} up\n\
             addr add 10.98.0.{number}/24 dev {SECOND}\n",
            wires.name()
        ))?;
        wires.ip_batch(&format!("link set {end} master second\nlink set {end} up\n"))?;
    }
    cluster.change_settings(|text| {
        let line = |number: u8| {
            let first = format!("address = \"{}:{RAFT_PORT}\"\n", management_address(number));
            let second = format!("{first}second_address = \"10.98.0.{number}:{RAFT_PORT}\"\n");
            (first, second)
        };
        (1..=3).map(line).fold(text.to_owned(), |text, (old, new)| text.replace(&old, &new))
    })
}

/// Returns the problems in a cluster member's status.
fn problems(setup: &TestSetup, member: u8) -> String {
    let status = setup.cluster.status(member).expect("a status");
    status.0["problems"].to_string()
}

#[test]
fn loss_of_either_management_network_causes_no_failover() {
    let plan = TestPlan { captured: true, ..TestPlan::default() };
    let setup = plan.build_with(|cluster, testbed| {
        connect_twice(cluster, testbed)?;
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    setup.connect_all().expect("the tunnel comes up");
    for (bridge, failed) in
        [("management", "the first management link"), ("second", "the second management link")]
    {
        let before = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
        setup.wait_for("both ways", |setup| {
            !problems(setup, before).contains("management link to member")
        });
        let epoch = setup.owner().1;
        let wires = &setup.testbed.topology.bridges;
        wires.ip_batch(&format!("link set {bridge} down\n")).expect("the switch fails");
        // By the time the failure is reported, no connection over that network is left.
        setup.wait_for("the failure to be told", |setup| problems(setup, before).contains(failed));
        setup.expect_traffic();
        assert_eq!(setup.owner(), (before, epoch), "{bridge}: the lease went on");
        setup.cluster.kill(before).expect("the member is killed");
        let next = setup.wait_for_new_owner(before);
        println!("{bridge} down: member {next} follows member {before}");
        setup.expect_traffic();
        let wires = &setup.testbed.topology.bridges;
        wires.ip_batch(&format!("link set {bridge} up\n")).expect("the switch is back");
        setup.cluster.reap(before).expect("the killed member is reaped");
        setup.cluster.start(&setup.testbed, before).expect("the member starts");
    }
    assert_wire_invariants(&setup.captured().outside().expect("captures are readable"));
}

#[test]
fn each_member_answers_pings_to_its_own_address_across_a_switchover() {
    let setup = TestPlan::default().build_with(|cluster, testbed| {
        for member in 1..=3 {
            let ports = [("198.51.100", PORTS[0]), ("192.0.2", PORTS[1])];
            let ports =
                ports.map(|(net, port)| format!("{port}\naddress = \"{net}.{}\"", 200 + member));
            change_ports(cluster, member, [&ports[0], &ports[1]])?;
        }
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    setup.connect_all().expect("the tunnel comes up");
    let ping = |setup: &TestSetup| {
        let target = setup.testbed.topology.target(1).expect("a target");
        for member in 1..=3 {
            for (host, net) in [(&setup.testbed.topology.client, "198.51.100"), (target, "192.0.2")]
            {
                let address = format!("{net}.{}", 200 + member);
                let answered = host.run(&["ping", "-c", "2", "-i", "0.2", "-w", "5", &address]);
                answered.inspect_err(|_| setup.print_logs()).expect("it answers");
            }
        }
    };
    ping(&setup);
    let before = setup.cluster.wait_until_warm(TIMEOUT).expect("every member is healthy");
    setup.cluster.run_cli(before, &["handover"]).expect("the switchover succeeds");
    ping(&setup);
    setup.expect_traffic();
}

#[test]
fn cluster_forms_and_fails_over_on_an_ipv6_management_network() {
    let setup = TestPlan::default().build_with(|cluster, testbed| {
        for (host, number) in testbed.topology.members.iter().zip(1..) {
            host.run(&["sysctl", "-qw", "net.ipv6.conf.mgmt.disable_ipv6=0"])?;
            host.ip_batch(&format!("addr add fd99::{number}/64 dev mgmt nodad\n"))?;
        }
        cluster.change_settings(|text| {
            (1..=3).fold(text.to_owned(), |text, number| {
                let before = format!("\"{}:{RAFT_PORT}\"", management_address(number));
                text.replace(&before, &format!("\"[fd99::{number}]:{RAFT_PORT}\""))
            })
        })?;
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    setup.connect_all().expect("the tunnel comes up");
    let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    let output =
        setup.cluster.run_cli(owner, &["cluster", "status"]).expect("a status").to_string();
    assert!(output.contains("[fd99::2]") && !output.contains("10.99.0."), "{output}");
    setup.fail_over_from(owner);
    setup.expect_traffic();
}

/// Tests a failover with neighbors that have static entries for the MAC address of virtual router
/// 51, and so ignore gratuitous ARP.
#[test]
fn virtual_mac_keeps_static_neighbors_working_after_a_failover() {
    let setup =
        TestPlan { captured: true, ..TestPlan::default() }.build_with(|cluster, testbed| {
            let named = "[addresses]\nvirtual_router_id = 51\n";
            for member in 1..=3 {
                change_settings(cluster, member, &[("[addresses]\n", named)])?;
            }
            let keep = |host: &Namespace, address: Ipv4Addr, device: &str| {
                let (address, mac) = (address.to_string(), "00:00:5e:00:01:33");
                let words = ["ip", "neigh", "replace", &address, "lladdr", mac, "dev", device];
                host.run(&[&words[..], &["nud", "permanent"]].concat()).map(drop)
            };
            keep(&testbed.topology.client, COMMON, "outside")?;
            for target in 1..=3 {
                keep(testbed.topology.target(target)?, INSIDE, "inside")?;
            }
            cluster.start_all(testbed)
        });
    let mut setup = setup.expect("the members start");
    setup.connect_all().expect("the tunnel comes up");
    setup.expect_traffic();
    let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    setup.fail_over_from(owner);
    setup.expect_traffic();
    assert_wire_invariants(&setup.captured().outside().expect("captures are readable"));
}

/// Simulates the spoof check of an SR-IOV virtual function, which passes the port's own MAC address.
#[test]
fn owner_whose_port_drops_the_virtual_mac_address_reports_it_and_gives_way() {
    let setup = TestPlan::default().build_with(|cluster, testbed| {
        let named = "[addresses]\nvirtual_router_id = 51\n";
        cluster.change_settings(|text| text.replace("[addresses]\n", named))?;
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    setup.connect_all().expect("the tunnel comes up");
    let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    let spoof_check = format!(
        "table netdev vf {{ chain sent {{ type filter hook ingress device \"m{owner}-out\" priority 0; \
         ether saddr 00:00:5e:00:01:33 drop; }}; }}"
    );
    setup.testbed.topology.bridges.run(&["nft", &spoof_check]).expect("a filter");
    setup.wait_for_new_owner(owner);
    setup.expect_traffic();
    for member in 1..=3 {
        let problems = setup.cluster.status(member).expect("a status").0["problems"].to_string();
        let blames =
            |side| problems.contains(&format!("{side} port drops the frames of the virtual MAC"));
        assert_eq!(["outside", "inside"].map(blames), [member == owner, false], "{problems}");
    }
}

/// Starts an HTTP server for the members' health checks on a target (backend server).
fn serve_health(testbed: &Testbed, target: u8) -> Result<Process, TestbedError> {
    let log = testbed.dir(&format!("health{target}.log"));
    let words =
        ["/usr/bin/python3", "-u", "-m", "http.server", "8099", "--directory", "/proc/self/ns"];
    let server = Process::start(testbed.topology.target(target)?, "health", &log, &[], &words)?;
    // A server that is slow to start would fail its checks like the one that the test stops.
    wait_until("the health server", TIMEOUT, || {
        Ok(server.log_tail(usize::MAX).contains("Serving HTTP").then_some(()))
    })?;
    Ok(server)
}

#[test]
fn target_that_fails_its_health_check_gets_no_new_flows_until_it_recovers() {
    let mut health = Vec::new();
    let setup = TestPlan::default().build_with(|cluster, testbed| {
        health = (1..=3).map(|target| serve_health(testbed, target)).collect::<Result<_, _>>()?;
        for member in 1..=3 {
            let own = format!("\naddress = \"192.0.2.{}\"\nkernel = \"hfinside\"", 200 + member);
            change_ports(cluster, member, [PORTS[0], &format!("{}{own}", PORTS[1])])?;
            let checked = "[[target]]\ncheck = \"http:8099/\"\n";
            change_settings(cluster, member, &[("[[target]]\n", checked)])?;
        }
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    setup.connect_all().expect("the tunnel comes up");
    let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    let healthy = |setup: &TestSetup, member: u8| {
        let list = setup.cluster.run_cli(member, &["target", "list"]).expect("a list");
        list["targets"][0]["healthy"].clone()
    };
    setup.wait_for("the first target to be well", |setup| healthy(setup, owner) == true);
    health.remove(0);
    for member in 1..=3 {
        setup.wait_for("every member to see it", |setup| healthy(setup, member) == false);
    }
    let output = problems(&setup, owner);
    assert!(output.contains("target target1 fails its health check"), "{output}");
    let connections = short_connections(&setup.testbed.topology.client, 60).expect("threads start");
    assert_eq!(connections.failures, Vec::<String>::new());
    assert_eq!(connections.per_target.keys().collect::<Vec<_>>(), ["target2", "target3"]);
    health.push(serve_health(&setup.testbed, 1).expect("it starts"));
    setup.wait_for("the first target to be well again", |setup| healthy(setup, owner) == true);
    let connections = short_connections(&setup.testbed.topology.client, 60).expect("threads start");
    assert_eq!(connections.per_target.len(), 3, "{:?}", connections.per_target);
}

#[test]
fn flow_to_a_mapped_backend_port_survives_a_failover() {
    let plan =
        TestPlan { large_file_bytes: 8 << 20, limit_bytes_per_s: 1 << 20, ..TestPlan::default() };
    let setup = plan.build_with(|cluster, testbed| {
        let mapped = format!("\nmapped_ports = [\"8443 -> {HTTP_PORT}\"]\ninside_prefix");
        cluster.change_settings(|text| text.replace("\ninside_prefix", &mapped))?;
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    setup.connect_all().expect("the tunnel comes up");
    let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    let mapped = SocketAddrV4::new(COMMON, 8443);
    let download =
        Download::start_at(&setup.testbed.topology.client, mapped).expect("the download starts");
    setup.wait_for("its first octets", |_| download.bytes() > 0);
    setup.fail_over_from(owner);
    setup.wait_for("its end", |_| download.is_done());
    let log = download.finish().expect("the download is known");
    assert_eq!(log.sha256, setup.testbed.content.sha256, "{:?}", log.failure);
}

/// Adds eight more common addresses (cluster VIPs), each in its own network behind one router.
fn add_uplinks(cluster: &Cluster, testbed: &Testbed) -> Result<Namespace, TestbedError> {
    let mac = [2, 0x68, 0x66, 0x0c, 0, 3];
    let router = testbed.topology.join_outside("uplinks", Ipv4Addr::new(198, 51, 100, 1), mac)?;
    let networks = (1..=8).map(|third| format!("addr add 203.0.{third}.1/24 dev outside\n"));
    router.ip_batch(&networks.collect::<String>())?;
    for setting in ["ip_forward=1", "conf.all.rp_filter=0", "conf.outside.rp_filter=0"] {
        router.run(&["sysctl", "-qw", &format!("net.ipv4.{setting}")])?;
    }
    // After an ICMP redirect, the client would bypass the router.
    for scope in ["all", "outside"] {
        router.run(&["sysctl", "-qw", &format!("net.ipv4.conf.{scope}.send_redirects=0")])?;
    }
    let additional: Vec<String> =
        (1..=8).map(|third| format!("\"203.0.{third}.100/24 via 203.0.{third}.1\"")).collect();
    let additional = format!("\nfurther_common = [{}]\ninside_prefix", additional.join(", "));
    cluster.change_settings(|text| text.replace("\ninside_prefix", &additional))?;
    Ok(router)
}

#[test]
fn additional_cluster_vip_uses_its_own_next_hop_router_and_survives_a_failover() {
    let mut router = None;
    let additional = |third| Ipv4Addr::new(203, 0, third, 100);
    let plan = TestPlan {
        connection: Connection { gateway: additional(1), ..Connection::default() },
        settings: format!("common = \"{}\"", additional(1)),
        captured: true,
        large_file_bytes: 8 << 20,
        limit_bytes_per_s: 1 << 20,
        ..TestPlan::default()
    };
    let setup = plan.build_with(|cluster, testbed| {
        router = Some(add_uplinks(cluster, testbed)?);
        testbed.topology.client.ip_batch("route add 203.0.0.0/16 via 198.51.100.1\n")?;
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    setup.connect_all().expect("the tunnel comes up");
    let download = setup.testbed.start_download().expect("the download starts");
    let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    setup.cluster.kill(owner).expect("the member is killed");
    setup.wait_for_new_owner(owner);
    setup.cluster.reap(owner).expect("the killed member is reaped");
    setup.wait_for("the end of the download", |_| download.is_done());
    let log = download.finish().expect("the download is known");
    assert_eq!(log.sha256, setup.testbed.content.sha256, "{:?}", log.failure);
    setup.client.rekey_child().expect("a rekey starts");
    setup.expect_traffic();
    assert_wire_invariants(&setup.captured().outside().expect("captures are readable"));
    drop(router);
}

/// Starts three members, the first of them behind the command prefix `wrapper`.
fn start_first_wrapped(
    cluster: &mut Cluster,
    testbed: &Testbed,
    wrapper: &[&str],
) -> Result<(), TestbedError> {
    cluster.start_wrapped(testbed, 1, wrapper)?;
    [2, 3].into_iter().try_for_each(|member| cluster.start(testbed, member))
}

/// The two links of a cluster member's bond.
const CABLES: [&str; 2] = ["cable0", "cable1"];

/// Starts the cluster members with a bond of two links as the first member's outside port. The
/// links are connected after the member has created them.
fn start_with_bond(
    cluster: &mut Cluster,
    testbed: &Testbed,
    wrapper: &[&str],
) -> Result<Process, TestbedError> {
    let bond = "net_bonding0,mode=1,slave=net_tap0,member=net_tap1\"";
    change_ports(cluster, 1, [bond, PORTS[1]])?;
    let [first, second] = CABLES;
    let devices =
        format!("[dpdk]\ndevices = [\"net_tap0,iface={first}\", \"net_tap1,iface={second}\"]\n");
    change_settings(cluster, 1, &[("[dpdk]\n", &devices)])?;
    start_first_wrapped(cluster, testbed, wrapper)?;
    let host = testbed.topology.member(1)?;
    wait_until("the links of the bond", TIMEOUT, || {
        Ok(CABLES
            .iter()
            .all(|cable| host.run(&["ip", "link", "show", cable]).is_ok())
            .then_some(()))
    })?;
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/networks/hub.py");
    let log = testbed.dir("hub.log");
    let words = [&["/usr/bin/python3", script, "outside"][..], &CABLES].concat();
    start_ready(host, "hub", &log, &words)
}

#[test]
fn member_serves_traffic_through_a_bonded_port() {
    let mut hub = None;
    let setup = TestPlan::default().build_with(|cluster, testbed| {
        hub = Some(start_with_bond(cluster, testbed, &[])?);
        Ok(())
    });
    let mut setup = setup.expect("the members start");
    setup.connect_all().expect("the tunnel comes up");
    let owner = setup.cluster.wait_until_warm(TIMEOUT).expect("every member is healthy");
    if owner != 1 {
        setup.cluster.run_cli(owner, &["handover", "--to", "1"]).expect("the switchover succeeds");
    }
    setup.expect_traffic();
    assert_eq!(setup.owner().0, 1);
    drop(hub);
}

/// Puts each cluster member in its own outside network, behind a router that provides the only
/// route to the clients.
fn separate(cluster: &Cluster, testbed: &Testbed) -> Result<Namespace, TestbedError> {
    let wires = &testbed.topology.bridges;
    let mac = [2, 0x68, 0x66, 0x0c, 0, 2];
    let router = testbed.topology.join_outside("spine", Ipv4Addr::new(198, 51, 100, 1), mac)?;
    // Clients send ARP requests for the common address on their own network, so the router needs
    // proxy ARP.
    for setting in [
        "ip_forward=1",
        "conf.outside.proxy_arp=1",
        "conf.all.rp_filter=0",
        "conf.default.rp_filter=0",
    ] {
        router.run(&["sysctl", "-qw", &format!("net.ipv4.{setting}")])?;
    }
    for member in 1..=3 {
        let (leaf, end) = (format!("leaf{member}"), format!("spine{member}"));
        wires.ip_batch(&format!(
            "link add {leaf} type bridge forward_delay 0 stp_state 0 mcast_snooping 0\nlink set {leaf} up\n\
             link set m{member}-out master {leaf}\n"
        ))?;
        router.ip_batch(&format!(
            "link add {leaf} type veth peer name {end} netns {}\nlink set {leaf} up\n\
             addr add 10.1.{member}.1/24 dev {leaf}\n",
            wires.name()
        ))?;
        wires.ip_batch(&format!("link set {end} master {leaf}\nlink set {end} up\n"))?;
        let outside = format!(
            "{}\naddress = \"10.1.{member}.2\"\nkernel = \"hfoutside\"\n\
             network = \"10.1.{member}.0/24\"\ngateway = \"10.1.{member}.1\"",
            PORTS[0]
        );
        change_ports(cluster, member, [&outside, PORTS[1]])?;
    }
    Ok(router)
}

/// Starts BGP between the router and every cluster member, as described in docs/networks.md.
fn route(testbed: &Testbed, router: &Namespace) -> Result<Vec<Frr>, TestbedError> {
    let common = format!("{COMMON}/32");
    let filter = format!(
        "ip prefix-list C permit {common}\nroute-map C permit 1\n match ip address prefix-list C\n!\n"
    );
    let neighbour = |address: &str, number: u32| {
        format!(
            " neighbor {address} remote-as {number}\n neighbor {address} bfd profile fast\n \
             neighbor {address} timers connect 1\n neighbor {address} graceful-restart-disable\n"
        )
    };
    let members = (1..=3).map(|member| format!("10.1.{member}.2"));
    let (mut sessions, mut filters) = (String::new(), String::new());
    for member in members {
        sessions += &neighbour(&member, 65010);
        filters += &format!("  neighbor {member} route-map C in\n");
    }
    let spine = format!(
        "{filter}router bgp 65000\n bgp router-id 10.1.0.1\n{sessions} address-family ipv4 unicast\n  \
         maximum-paths 1\n{filters} exit-address-family\n!"
    );
    let mut all = vec![Frr::start_with_bfd(router, &spine)?];
    for member in 1..=3 {
        let spine = format!("10.1.{member}.1");
        let text = format!(
            "{filter}router bgp 65010\n bgp router-id 10.1.{member}.2\n{} address-family ipv4 unicast\n  \
             redistribute kernel\n  neighbor {spine} route-map C out\n exit-address-family\n!",
            neighbour(&spine, 65000)
        );
        let host = testbed.topology.member(member)?;
        all.push(Frr::start_with_bfd(host, &text)?);
    }
    Ok(all)
}

#[test]
fn bgp_route_to_the_cluster_vip_follows_the_active_node() {
    let mut routers = None;
    let plan =
        TestPlan { large_file_bytes: 12 << 20, limit_bytes_per_s: 1 << 20, ..TestPlan::default() };
    let setup = plan.build_with(|cluster, testbed| {
        let router = separate(cluster, testbed)?;
        cluster.start_all(testbed)?;
        let daemons = route(testbed, &router)?;
        routers = Some((daemons, router));
        Ok(())
    });
    let mut setup = setup.expect("the members start");
    let (daemons, router) = routers.expect("there is a router");
    let leads_to = |member: u8| {
        let routes = router.run(&["ip", "route", "show", &COMMON.to_string()]).unwrap_or_default();
        routes.contains(&format!("via 10.1.{member}.2"))
    };
    let wait_for_frr = |what: &str, condition: &mut dyn FnMut() -> bool| {
        let met = wait_until(what, TIMEOUT, || Ok(condition().then_some(())));
        let describe = |frr: &Frr| println!("{}", frr.describe());
        met.inspect_err(|_| daemons.iter().for_each(describe)).expect("in time");
    };
    let first = setup.owner().0;
    // FRR only sometimes misses the address of a new interface, so check directly that the member
    // repeats it.
    let notifications = setup.testbed.dir("addresses.log");
    let host = setup.testbed.topology.member(first).expect("a member");
    let monitor = Process::start(host, "ip", &notifications, &[], &["ip", "monitor", "address"]);
    let monitor = monitor.expect("the monitor starts");
    // A busy machine can cause a failover while the routing daemons start.
    wait_for_frr("a route to the owner", &mut || leads_to(setup.owner().0));
    setup.connect_all().expect("the tunnel comes up");
    setup.wait_for("a repeated address notification", |_| {
        monitor.log_tail(10).contains(&format!("inet 10.1.{first}.2/24"))
    });
    drop(monitor);
    let download = setup.testbed.start_download().expect("the download starts");
    for _ in 0..2 {
        let before = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
        // Ask the members' daemons, because the router takes a moment to notice that a member was
        // killed.
        wait_for_frr("every member's BGP session", &mut || {
            daemons[1..].iter().all(Frr::is_settled)
        });
        let at = setup.cluster.kill(before).expect("the member is killed");
        let next = setup.wait_for_new_owner(before);
        wait_for_frr("a route to the next owner", &mut || leads_to(next));
        println!(
            "{next} after {before}: its route stands {:.0} ms after the kill",
            Timestamp::now().ms_since(at)
        );
        setup.cluster.reap(before).expect("the killed member is reaped");
        setup.cluster.start(&setup.testbed, before).expect("the member starts");
    }
    setup.wait_for("the end of the download", |_| download.is_done());
    let log = download.finish().expect("the download is known");
    assert_eq!(log.sha256, setup.testbed.content.sha256, "{:?}", log.failure);
    setup.expect_traffic();
    drop((daemons, router));
}

#[test]
fn aws_hook_moves_the_cluster_vip_through_the_cloud_api() {
    let root = env!("CARGO_MANIFEST_DIR");
    let script = format!("{root}/tests/system/networks/cloud/test_move_address.py");
    let hook = format!("{root}/appliance/dist/package/examples/move-address-aws");
    let output = holdfast_testbed::process::run("/usr/bin/python3", &[&script, &hook]);
    println!("{}", output.expect("every case passes"));
}
