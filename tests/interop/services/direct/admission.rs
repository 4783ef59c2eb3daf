//! Tests that the servers get no packet of a direct client whom the service does not admit.

use super::lab::{Lab, Ports, SERVICES, TUNNEL_PORT};
use super::packets::{RawSender, segment};
use crate::clients::run_on;
use holdfast_packet::tcp::{FLAG_ACK, FLAG_SYN};
use holdfast_testbed::namespace::Namespace;
use socket2::{Domain, Socket, Type};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::net::{IpAddr, SocketAddr};

/// The sequence number of every test packet, which NAT does not change. The acknowledgement number
/// that follows it in the header is the packet's index.
const MARK: u32 = 0xd14e_c7ed;

/// An IPv4 and an IPv6 source that the services admit.
const ADMITTED: [&str; 2] = ["10.50.0.9", "2001:db8:30::9"];
/// The sources that must be dropped, each with its drop reason.
const REFUSED: [([&str; 2], &str); 5] = [
    // Addresses that `direct_from` does not list.
    (["172.16.0.9", "2001:db8:99::9"], "direct_source"),
    // Pool addresses that nobody has leased.
    (["10.77.1.9", "fd77:1::9"], "direct_peer_source"),
    // A site whose tunnel is down.
    (["10.88.0.9", "fd88::9"], "direct_peer_source"),
    // The connected VPN client.
    (["10.77.0.10", "fd77::10"], "direct_peer_source"),
    // The gateway's inside addresses, which servers trust.
    (["192.0.2.100", "fd00::100"], "direct_peer_source"),
];

/// A test packet.
#[derive(Debug)]
struct Case {
    from: SocketAddr,
    to: SocketAddr,
    flags: u8,
    /// The drop reason, or `None` if the packet must reach a server.
    reason: Option<&'static str>,
}

/// Returns the packets to one service. The admitted packet is the last.
fn cases(server: SocketAddr, port: u16) -> Vec<Case> {
    let source = |addresses: [&str; 2]| {
        let address = addresses[usize::from(server.is_ipv6())].parse::<IpAddr>();
        SocketAddr::new(address.expect("an address"), port)
    };
    let tunnel_only = SocketAddr::new(server.ip(), TUNNEL_PORT);

    let mut cases = Vec::new();
    for flags in [FLAG_SYN, FLAG_ACK] {
        let refused = |from, to, reason| Case { from, to, flags, reason: Some(reason) };
        cases.push(refused(source(ADMITTED), tunnel_only, "direct_closed"));
        cases.extend(REFUSED.map(|(addresses, reason)| refused(source(addresses), server, reason)));
    }
    cases.push(Case { from: source(ADMITTED), to: server, flags: FLAG_SYN, reason: None });
    cases
}

/// Opens a socket that gets a copy of every packet on the links of `host`.
fn listen(host: &Namespace) -> Socket {
    let every_protocol = Some(i32::from((libc::ETH_P_ALL as u16).to_be()).into());
    let open = move || Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), every_protocol);
    run_on(host, open).expect("a packet socket")
}

/// Returns the indexes of the test packets that have arrived since the previous call.
fn arrivals(mut listener: &Socket) -> Vec<usize> {
    let (mut indexes, mut packet) = (Vec::new(), [0; 256]);
    while let Ok(length) = listener.read(&mut packet) {
        let mut windows = packet[..length].windows(8);
        let numbers = windows.find(|it| it.starts_with(&MARK.to_be_bytes()));
        let index = numbers.and_then(|it| it.last_chunk::<4>());
        indexes.extend(index.map(|it| u32::from_be_bytes(*it) as usize));
    }
    indexes
}

fn expect_only_admitted_packets(ports: Ports) {
    let lab = Lab::start(1, ports, 1);
    lab.expect_every_client_served();
    lab.expect_peer_served(TUNNEL_PORT);

    let listeners = Vec::from_iter(lab.setup.testbed.topology.targets.iter().map(listen));
    let mut sent = Vec::new();
    for (port, host) in (20_000..).zip([&lab.hosts.office, &lab.hosts.routed]) {
        for server in SERVICES {
            let sender = RawSender::open(host, server);
            for case in cases(server, port) {
                sender.send(&segment(case.from, case.to, case.flags, [MARK, sent.len() as u32]));
                sent.push(case);
            }
        }
    }

    // Each admitted packet follows the refused ones on the same path, through the only worker.
    let admitted = BTreeSet::from_iter((0..sent.len()).filter(|it| sent[*it].reason.is_none()));
    let mut arrived = BTreeSet::new();
    lab.setup.wait_for("the admitted packets at the servers", |_| {
        arrived.extend(listeners.iter().flat_map(arrivals));
        arrived.is_superset(&admitted)
    });

    let mut drops = BTreeMap::<&str, u64>::new();
    for reason in sent.iter().filter_map(|case| case.reason) {
        *drops.entry(reason).or_default() += 1;
    }
    arrived.extend(listeners.iter().flat_map(arrivals));
    let leaked = Vec::from_iter(arrived.difference(&admitted).map(|index| &sent[*index]));
    assert!(leaked.is_empty(), "these packets reached a server: {leaked:#?}");

    for (reason, count) in drops {
        let what = format!("{count} drops for the reason {reason}");
        lab.setup.wait_for(&what, |setup| setup.dropped(1, reason) >= count);
    }
}

#[test]
fn refused_direct_clients_reach_no_server_through_shared_interfaces() {
    expect_only_admitted_packets(Ports::Shared { workers: 1 });
}

#[test]
fn refused_direct_clients_reach_no_server_through_dpdk_ports() {
    expect_only_admitted_packets(Ports::Dpdk { workers: 1 });
}
