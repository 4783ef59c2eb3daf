//! IPv6 to inside hosts and through a router of its own, and the answers to MLD queries.

use crate::change_ports;
use crate::common::{TestPlan, TestSetup, allow_ipv6};
use holdfast_packet::{MacAddr, mld, ndp};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::member::{Cluster, Driver};
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::peer::Connection;
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::topology::{
    CLIENT_INNER, CLIENT_INNER_V6, COMMON, ECHO_PORT, INSIDE_V6, Size,
};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

const SERVER: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x53);
/// An address that only the IPv6 router leads to.
const FAR: Ipv6Addr = Ipv6Addr::new(0xfd20, 0, 0, 0, 0, 0, 0, 1);
const ROUTER_V6: &str = "fe80::6";

/// Sends a frame, and waits for an MLDv1 report of a group. Both arguments are hexadecimal.
const ASK_FOR_GROUP: &str = "import socket, sys, time
query, group = map(bytes.fromhex, sys.argv[1:])
link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
link.bind(('inside', 0x86dd))
link.settimeout(10)
link.send(query)
end = time.monotonic() + 10
while (message := link.recv(2000)[62:])[:1] != bytes([131]) or message[8:24] != group:
    assert time.monotonic() < end, 'no report'";

/// The hosts on the inside network. The IPv4 router has no IPv6.
struct Lan {
    server: Namespace,
    router_v6: Namespace,
    _router_v4: Namespace,
}

impl Lan {
    fn build(testbed: &Testbed) -> Result<Self, TestbedError> {
        let join = |name: &str, last: u8| {
            let (address, mac) = (Ipv4Addr::new(192, 0, 2, last), [2, 0x68, 0x66, 0x0c, 0, last]);
            testbed.topology.join_inside(name, address, mac)
        };
        let lan = Self {
            server: join("host", 53)?,
            router_v6: join("rt6", 6)?,
            _router_v4: join("rt4", 1)?,
        };

        let to_peers = format!("route add fd77::/64 via {INSIDE_V6}\n");
        [&lan.server, &lan.router_v6].into_iter().for_each(allow_ipv6);
        lan.server.ip_batch(&format!("addr add {SERVER}/64 dev inside nodad\n{to_peers}"))?;
        lan.router_v6.ip_batch(&format!(
            "addr add {ROUTER_V6}/64 dev inside nodad\naddr add fd00::6/64 dev inside nodad\n\
             addr add {FAR}/128 dev lo nodad\n{to_peers}"
        ))?;
        Ok(lan)
    }
}

/// Lets the member share its interfaces with a kernel that has the IPv6 routes.
fn share_interfaces(cluster: &mut Cluster, testbed: &Testbed) -> Result<(), TestbedError> {
    let machine = testbed.topology.member(1)?;
    allow_ipv6(machine);
    machine.ip_batch(&format!(
        "addr add 198.51.100.201/24 dev outside\naddr add 192.0.2.201/24 dev inside\n\
         addr add fd00::201/64 dev inside nodad\nroute add ::/0 via {ROUTER_V6} dev inside\n"
    ))?;
    cluster.set_driver(Driver::AfPacket);
    let ports = ["outside\"\naddress = \"198.51.100.201\"", "inside\"\naddress = \"192.0.2.201\""];
    change_ports(cluster, 1, ports)
}

fn expect_answer(setup: &TestSetup, host: &Namespace, address: Ipv6Addr) {
    let server = host.bind_udp((address, ECHO_PORT)).expect("the host has the address");
    let client = setup.testbed.topology.client.bind_udp((CLIENT_INNER_V6, 0)).expect("a socket");
    for socket in [&server, &client] {
        socket.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout");
    }

    let exchange = || -> io::Result<usize> {
        client.send_to(b"request", (address, ECHO_PORT))?;
        let (_, peer) = server.recv_from(&mut [0; 16])?;
        server.send_to(b"reply", peer)?;
        client.recv(&mut [0; 16])
    };
    setup.wait_for(&format!("an answer from {address}"), |_| exchange().is_ok());
}

/// A member sends an MLDv1 report only after a query in that version.
fn expect_mld_answer(querier: &Namespace) {
    let hex = |bytes: &[u8]| Vec::from_iter(bytes.iter().map(|it| format!("{it:02x}"))).concat();
    let query =
        mld::Query { group: None, is_v1: true }.frame(MacAddr([2, 0x68, 0x66, 0x0c, 0, 53]));
    let (query, group) = (hex(&query), hex(&ndp::solicited_node(INSIDE_V6).octets()));
    querier.run(&["python3", "-Sc", ASK_FOR_GROUP, &query, &group]).expect("a report");
}

#[test]
fn ipv6_reaches_inside_hosts_and_its_own_router_and_mld_queries_are_answered() {
    let named =
        format!("inside_prefix_ipv6 = \"fd00::/64\"\ninside_gateway_ipv6 = \"{ROUTER_V6}\"\n");
    for (is_shared, options) in [(true, ""), (false, named.as_str())] {
        let child_settings = format!(
            "local_ts = {CLIENT_INNER}/32,{CLIENT_INNER_V6}/128\n\
             remote_ts = {COMMON}/32,{SERVER}/128,{FAR}/128"
        );
        let plan = TestPlan {
            size: Size { members: 1, targets: 1 },
            settings: format!("local_ts = [\"{COMMON}/32\", \"{SERVER}/128\", \"{FAR}/128\"]"),
            connection: Connection { child_settings, ..Connection::default() },
            ..TestPlan::default()
        };
        let mut lan = None;
        let setup = plan.build_with(|cluster, testbed| {
            lan = Some(Lan::build(testbed)?);
            let routers = format!("\n{options}inside_gateway = \"192.0.2.1\"\ninside_prefix =");
            cluster.change_settings(|text| text.replace("\ninside_prefix =", &routers))?;
            if is_shared {
                share_interfaces(cluster, testbed)?;
            }
            cluster.start_all(testbed)
        });
        let setup = setup.expect("the member starts");
        let lan = lan.expect("the hosts exist");

        let client = &setup.testbed.topology.client;
        allow_ipv6(client);
        client
            .ip_batch(&format!("addr add {CLIENT_INNER_V6}/128 dev lo nodad\n"))
            .expect("an address");
        setup.connect_all().expect("the tunnel comes up");

        expect_answer(&setup, &lan.server, SERVER);
        expect_answer(&setup, &lan.router_v6, FAR);
        expect_mld_answer(&lan.server);
    }
}
