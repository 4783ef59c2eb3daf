//! The testbed with direct clients on both sides of the gateway.
//!
//! ```text
//!   routed --MTU 1280-- router --+-- outside --+-- gateway --+-- inside --+-- office
//!                         |      '-- VPN client              |            +-- target1, target2: direct return
//!                         '----------------------------------'            '-- target3, target4: NAT
//! ```
//!
//! The services have spare addresses of the inside network. The router reaches one of them on that
//! network, and the other two through the gateway's outside port.

use crate::clients::ask;
use crate::common::{TIMEOUT, TestPlan, TestSetup, allow_ipv6, serve_ipv6};
use crate::servers::start_nginx;
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::member::Cluster;
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::peer::{Connection, PRE_SHARED_KEY};
use holdfast_testbed::process::Process;
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::topology::{
    CLIENT_INNER, CLIENT_INNER_V6, COMMON, COMMON_V6, INSIDE, Size, target_address,
};
use holdfast_testbed::wait::wait_until;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::{fs, thread};

const NAT_SERVICE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 101);
const RETURN_SERVICE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 103);
const RETURN_SERVICE_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x103);
/// The address as which the NAT targets see direct clients.
pub(super) const DIRECT_NAT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 102);

const PORT: u16 = 8080;
/// The port of the services that have the same addresses and servers, but admit only VPN peers.
pub(super) const TUNNEL_PORT: u16 = 8081;

pub(super) const WITH_NAT: SocketAddr = SocketAddr::new(IpAddr::V4(NAT_SERVICE), PORT);
pub(super) const WITH_RETURN: SocketAddr = SocketAddr::new(IpAddr::V4(RETURN_SERVICE), PORT);
const WITH_RETURN_V6: SocketAddr = SocketAddr::new(IpAddr::V6(RETURN_SERVICE_V6), PORT);
pub(super) const SERVICES: [SocketAddr; 3] = [WITH_NAT, WITH_RETURN, WITH_RETURN_V6];

const RETURN_TARGETS: [u8; 2] = [1, 2];
const NAT_TARGETS: [u8; 2] = [3, 4];

pub(super) const OFFICE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 50);
const OFFICE_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x50);
const ROUTED: Ipv4Addr = Ipv4Addr::new(10, 30, 0, 7);
const ROUTED_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0x30, 0, 0, 0, 0, 7);
const ROUTER_OUTSIDE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);

/// The number of files that the test and each web server may open.
const OPEN_FILES: u64 = 16_384;

/// The kind of the members' ports.
#[derive(Clone, Copy)]
pub(super) enum Ports {
    Shared { workers: u8 },
    Dpdk { workers: u8 },
}

impl Ports {
    fn configure(
        self,
        cluster: &Cluster,
        testbed: &Testbed,
        member: u8,
    ) -> Result<(), TestbedError> {
        let path = cluster.config_path(member).expect("a member");
        let mut text = fs::read_to_string(path).map_err(|e| TestbedError::file("read", path, e))?;
        let (host, own) = (testbed.topology.member(member)?, 200 + member);

        let sides = [("outside", "198.51.100", "2001:db8:1"), ("inside", "192.0.2", "fd00")];
        for (number, (side, network, network_v6)) in (0..).zip(sides) {
            let port = format!("net_af_packet{number},iface={side}");
            let replacement = match self {
                Self::Dpdk { workers } => format!("{port},qpairs={workers}\"\nqueues = {workers}"),
                Self::Shared { workers } => {
                    allow_ipv6(host);
                    host.ip_batch(&format!(
                        "addr add {network}.{own}/24 dev {side}\n\
                         addr add {network_v6}::{own}/64 dev {side} nodad\n"
                    ))?;
                    format!("{side}\"\nqueues = {workers}\naddress = \"{network}.{own}\"")
                }
            };
            text = text.replace(&format!("{port}\""), &replacement);
        }

        if matches!(self, Self::Shared { .. }) {
            host.ip_batch(&format!("route add default via {ROUTER_OUTSIDE}\n"))?;
        }
        fs::write(path, text).map_err(|e| TestbedError::file("write", path, e))
    }
}

/// Returns a member's configuration with the services. Their `direct_from` prefixes contain the
/// VPN client's addresses, a pool, and a site that never connects.
fn with_services(text: &str) -> String {
    let networks = format!(
        "\noutside_gateway = \"{ROUTER_OUTSIDE}\"\ninside_prefix_ipv6 = \"fd00::/64\"\ninside_prefix ="
    );
    let mut text = text.replace("\ninside_prefix =", &networks);
    for (targets, option) in
        [(RETURN_TARGETS, "default_service = true"), (NAT_TARGETS, "delivery = \"nat\"")]
    {
        for target in targets {
            let address = format!("address = \"{}\"\n", target_address(target));
            text = text.replace(&address, &format!("{address}{option}\n"));
        }
    }

    format!(
        r#"{text}
[[service]]
name = "nat"
addresses = ["{NAT_SERVICE}"]
protocols = ["tcp"]
ports = [{PORT}]
targets = ["target3", "target4"]
direct_from = ["192.0.2.0/24", "10.0.0.0/8"]
direct_nat = "{DIRECT_NAT}"

[[service]]
name = "return"
addresses = ["{RETURN_SERVICE}", "{RETURN_SERVICE_V6}"]
protocols = ["tcp"]
ports = [{PORT}]
targets = ["target1", "target2"]
direct_from = ["192.0.2.0/24", "10.0.0.0/8", "fd00::/8", "2001:db8:30::/64"]

[[service]]
name = "nat-for-peers"
addresses = ["{NAT_SERVICE}"]
protocols = ["tcp"]
ports = [{TUNNEL_PORT}]
targets = ["target3", "target4"]

[[service]]
name = "return-for-peers"
addresses = ["{RETURN_SERVICE}", "{RETURN_SERVICE_V6}"]
protocols = ["tcp"]
ports = [{TUNNEL_PORT}]
targets = ["target1", "target2"]

[[pool]]
name = "people"
addresses = ["10.77.1.0/24", "fd77:1::/120"]

[[connection]]
name = "people"
remote_id = "people.example"
psk = "{PRE_SHARED_KEY}, of people"
pool = "people"

[[connection]]
name = "branch"
remote_id = "branch.example"
psk = "{PRE_SHARED_KEY}, of the branch"
remote_ts = ["10.88.0.0/24", "fd88::/64"]
"#
    )
}

/// The hosts outside the tunnels.
pub(super) struct Hosts {
    pub(super) office: Namespace,
    /// A host behind the router, which also has all addresses of 10.40.0.0/16.
    pub(super) routed: Namespace,
    /// The router, which discards the packets for 10.50.0.0/16.
    pub(super) router: Namespace,
}

impl Hosts {
    fn join(testbed: &Testbed) -> Result<Self, TestbedError> {
        let topology = &testbed.topology;
        let office = topology.join_inside("office", OFFICE, [2, 0x68, 0x66, 0x0c, 0, 2])?;
        let router =
            topology.join_outside("router", ROUTER_OUTSIDE, [2, 0x68, 0x66, 0x0c, 0, 1])?;
        let routed = Namespace::create(&format!("{}-client", router.name()))?;
        [&office, &router, &routed].into_iter().for_each(allow_ipv6);

        // Only the router's end of the narrow link has the small MTU. The client therefore announces
        // the usual MSS, and the servers depend on path MTU discovery.
        let (bridges, far) = (topology.bridges.name(), routed.name());
        router.run(&[
            "sysctl",
            "-qw",
            "net.ipv4.ip_forward=1",
            "net.ipv6.conf.all.forwarding=1",
        ])?;
        router.ip_batch(&format!(
            "link add inside type veth peer name router-in netns {bridges}\n\
             link add narrow type veth peer name uplink netns {far}\n\
             link set inside up\n\
             link set narrow mtu 1280 up\n"
        ))?;
        topology.bridges.ip_batch("link set router-in master inside\nlink set router-in up\n")?;
        routed.ip_batch(&format!(
            "link set uplink up\n\
             addr add {ROUTED}/24 dev uplink\n\
             addr add {ROUTED_V6}/64 dev uplink nodad\n\
             route add local 10.40.0.0/16 dev lo\n\
             route add default via 10.30.0.1\n\
             route add ::/0 via 2001:db8:30::1\n"
        ))?;
        router.ip_batch(&format!(
            "addr add 2001:db8:1::1/64 dev outside nodad\n\
             addr add 192.0.2.1/24 dev inside\n\
             addr add fd00::fe/64 dev inside nodad\n\
             addr add 10.30.0.1/24 dev narrow\n\
             addr add 2001:db8:30::1/64 dev narrow nodad\n\
             route add 10.40.0.0/16 via {ROUTED}\n\
             route add blackhole 10.50.0.0/16\n\
             route add {NAT_SERVICE}/32 via {COMMON}\n\
             route add {RETURN_SERVICE_V6}/128 via {COMMON_V6}\n"
        ))?;
        router.run(&["ethtool", "-K", "inside", "tx", "off", "tso", "off", "gso", "off"])?;
        office.ip_batch(&format!("addr add {OFFICE_V6}/64 dev inside nodad\n"))?;
        Ok(Self { office, routed, router })
    }
}

/// Starts the web servers. The NAT targets know nothing about the services or the direct clients.
fn start_servers(testbed: &Testbed) -> Result<Vec<Process>, TestbedError> {
    for number in RETURN_TARGETS {
        let host = testbed.topology.target(number)?;
        serve_ipv6(host, number, RETURN_SERVICE_V6, &["fd77::/16"]);
        host.ip_batch(&format!(
            "addr add {RETURN_SERVICE}/32 dev lo\n\
             route add default via 192.0.2.1\n\
             route add ::/0 via fd00::fe\n"
        ))?;
    }

    let hosts = (1..).zip(&testbed.topology.targets);
    hosts.map(|(number, host)| start_nginx(testbed, host, number)).collect()
}

/// A running cluster with its servers, a connected VPN client and the direct clients.
pub(super) struct Lab {
    _servers: Vec<Process>,
    pub(super) hosts: Hosts,
    pub(super) setup: TestSetup,
}

impl Lab {
    pub(super) fn start(members: u8, ports: Ports, large_file_bytes: u64) -> Self {
        let limit = Rlimit { current: Some(OPEN_FILES), ..getrlimit(Resource::Nofile) };
        setrlimit(Resource::Nofile, limit).expect("the hard limit allows that many open files");

        let child_settings = format!(
            "local_ts = {CLIENT_INNER}/32,{CLIENT_INNER_V6}/128\n\
             remote_ts = {NAT_SERVICE}/32,{RETURN_SERVICE}/32,{RETURN_SERVICE_V6}/128"
        );
        let plan = TestPlan {
            size: Size { members, targets: 4 },
            clients: 2,
            connection: Connection { child_settings, ..Connection::default() },
            large_file_bytes,
            ..TestPlan::default()
        };

        let (mut hosts, mut servers) = (None, Vec::new());
        let setup = plan.build_with(|cluster, testbed| {
            hosts = Some(Hosts::join(testbed)?);
            servers = start_servers(testbed)?;
            cluster.change_settings(with_services)?;
            (1..=members).try_for_each(|member| ports.configure(cluster, testbed, member))?;
            cluster.start_all(testbed)
        });
        let setup = setup.expect("the servers and the members start");
        let lab = Self { _servers: servers, hosts: hosts.expect("the hosts exist"), setup };

        let client = &lab.setup.testbed.topology.client;
        allow_ipv6(client);
        let address = format!("addr add {CLIENT_INNER_V6}/128 dev lo nodad\n");
        client.ip_batch(&address).expect("an address");
        lab.setup.client.initiate().expect("the tunnel comes up");
        lab
    }

    /// Waits until the office host, the routed client and the VPN client reach every service.
    pub(super) fn expect_every_client_served(&self) {
        self.expect_peer_served(PORT);

        let clients =
            [(&self.hosts.office, OFFICE, OFFICE_V6), (&self.hosts.routed, ROUTED, ROUTED_V6)];
        for (host, own, own_v6) in clients {
            expect_answers(host, WITH_NAT, NAT_TARGETS, DIRECT_NAT.into());
            expect_answers(host, WITH_RETURN, RETURN_TARGETS, own.into());
            expect_answers(host, WITH_RETURN_V6, RETURN_TARGETS, own_v6.into());
        }
    }

    /// Waits until the VPN client reaches `port` at every service address.
    pub(super) fn expect_peer_served(&self, port: u16) {
        let host = &self.setup.testbed.topology.client;
        expect_answers(host, (NAT_SERVICE, port).into(), NAT_TARGETS, INSIDE.into());
        expect_answers(host, (RETURN_SERVICE, port).into(), RETURN_TARGETS, CLIENT_INNER.into());
        let server = (RETURN_SERVICE_V6, port).into();
        expect_answers(host, server, RETURN_TARGETS, CLIENT_INNER_V6.into());
    }

    fn print_state(&self, member: u8) {
        let command =
            |words: &[&str]| self.setup.cluster.run_cli(member, words).unwrap_or_default();
        println!("--- member {member}\nproblems: {}", command(&["status"])["problems"]);
        println!("services: {}", command(&["service", "list"]));

        for (name, list, field) in
            [("drop-reasons", "reasons", "packets"), ("counters", "counters", "value")]
        {
            let answer = command(&[name]);
            let rows = answer[list].as_array().into_iter().flatten();
            for row in rows.filter(|row| row[field].as_u64() >= Some(1)) {
                println!("{name}: {} {}", row["name"], row[field]);
            }
        }
    }
}

impl Drop for Lab {
    /// Prints what is needed to find the cause of a failed test.
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }

        self.setup.print_logs();
        self.setup.cluster.running().into_iter().for_each(|member| self.print_state(member));
        let hosts = [&self.hosts.office, &self.hosts.router].into_iter();
        for host in hosts.chain(&self.setup.testbed.topology.targets) {
            let neighbors = host.run(&["ip", "neighbor"]).unwrap_or_default();
            println!("--- neighbors of {}\n{neighbors}", host.name());
        }
    }
}

/// Waits until all `targets` answer the connections from `host` to `server`, and see them come
/// from `seen`. A single other answer fails the test.
fn expect_answers(host: &Namespace, server: SocketAddr, targets: [u8; 2], seen: IpAddr) {
    let expected = BTreeSet::from(targets.map(|target| format!("target{target} saw {seen}")));
    let mut last = (BTreeSet::new(), None);
    let waited = wait_until("the answers", TIMEOUT, || {
        last = ask(host, server);
        let is_complete = last.0 == expected && last.1.is_none();
        Ok((is_complete || !last.0.is_subset(&expected)).then_some(()))
    });
    assert_eq!(last, (expected, None), "{} asks {server}: {waited:?}", host.name());
}
