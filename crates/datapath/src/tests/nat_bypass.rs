//! Tests of the packets for the own address of a peer that has source NAT.

use super::access_rules::udp_port;
use super::bench::*;
use super::explain::explain;
use super::sites::{Sites, Tunnel, datagram};
use super::source_nat::{
    ALICE, OTHER_HOST, PROTOCOLS, ROUTER, SERVER, error, long_udp, only, udp, unfragmentable,
};
use crate::DropReason::NatBypassed;
use crate::{HostTable, MachineRoutes, NatBlock, NatPeer};
use holdfast_packet::route::{MachineRoute, NextHop};
use holdfast_packet::{FlowKey, Side, frame};
use std::net::Ipv4Addr;
use std::sync::Arc;

#[test]
fn host_reaches_a_translated_peer_only_through_a_nat_port_unless_the_bypass_is_allowed() {
    let mut bench = Bench::with_source_nat();
    for (request, reply) in PROTOCOLS {
        let seen = bench.map(request(ALICE, SERVER));
        let burst = [reply(SERVER, ALICE), reply(SERVER, seen), request(OTHER_HOST, ALICE)];
        assert_eq!(bench.download(&burst), only(&reply(SERVER, ALICE)));
    }
    let seen = bench.map(udp(ALICE, SERVER));
    assert_eq!(bench.download(&[udp(OTHER_HOST, seen)]), only(&udp(OTHER_HOST, ALICE)));
    assert_eq!(bench.drops(), [(NatBypassed, 6)].into());

    let (direct, flow) = (udp(SERVER, ALICE), FlowKey::parse(&udp(ALICE, SERVER)).unwrap());
    assert!(explain(&mut bench, flow).needs_nat_port);
    bench.tables.tunnel.allows_nat_bypass = true;
    bench.publish();
    assert!(!explain(&mut bench, flow).needs_nat_port);
    assert_eq!(bench.download(std::slice::from_ref(&direct)), only(&direct));
}

#[test]
fn long_packets_fragments_and_errors_do_not_bypass_source_nat() {
    let (mut bench, long) = (Bench::with_source_nat(), long_udp(SERVER, ALICE, 1_500));
    let mut burst = cut(&long, 800);
    burst.extend([unfragmentable(&long), long, error(ROUTER, &udp(ALICE, SERVER))]);

    assert!(bench.download(&burst).is_empty());
    assert!(bench.sent(Side::Inside).is_empty(), "an ICMP error would reveal the peer");
    assert_eq!(bench.drops(), [(NatBypassed, burst.len() as u64)].into());
}

#[test]
fn machine_and_errors_about_a_service_reach_a_translated_peer() {
    let (mut bench, machine) = (Bench::with_source_nat(), Ipv4Addr::new(192, 0, 2, 2));
    bench.tables.member.v4 = [Some(machine); 2];
    bench.tables.member.is_shared = [true; 2];
    bench.tables.host = Some(Box::new(HostTable::default()));
    bench.publish();

    for packet in [udp((machine, 22), ALICE), error(ROUTER, &udp(ALICE, (COMMON, 80)))] {
        assert_eq!(bench.download(std::slice::from_ref(&packet)), only(&packet));
    }
}

#[test]
fn machines_other_network_reaches_a_translated_peer_only_through_the_kernel() {
    let (mut bench, host) = (Bench::with_source_nat(), Ipv4Addr::new(192, 168, 7, 2));
    let route = MachineRoute { network: host.into(), length: 32, next_hop: NextHop::Kernel };
    let routes = Some(Arc::new(MachineRoutes::new(vec![route])));
    bench.tables.member.v4 = [Some(Ipv4Addr::new(192, 0, 2, 2)); 2];
    bench.tables.member.is_shared = [true; 2];
    bench.tables.host = Some(Box::new(HostTable { routes, ..HostTable::default() }));
    bench.publish();

    let packet = udp((host, 53), ALICE);
    assert!(bench.download(std::slice::from_ref(&packet)).is_empty());
    bench.receive(Side::Inside, &frame::ethernet_frame(INSIDE_MAC, INSIDE_MAC, &packet));
    assert_eq!(bench.download(&[]), only(&packet));
    assert_eq!(bench.drops(), [(NatBypassed, 1)].into());
    assert!(!explain(&mut bench, FlowKey::parse(&packet).unwrap().reversed()).needs_nat_port);

    // The kernel's frames have the port's own address, even if the cluster uses a virtual one.
    let port = holdfast_packet::MacAddr([2, 0, 0, 0, 7, 7]);
    let ports = crate::PortMacs { outside: port, inside: port };
    bench.tables.virtual_router = Some(crate::VirtualRouter { ports, v6: INSIDE_MAC });
    bench.publish();
    bench.receive(Side::Inside, &frame::ethernet_frame(INSIDE_MAC, port, &packet));
    assert_eq!(bench.download(&[]), only(&packet));

    bench.tables.tunnel.allows_nat_bypass = true;
    bench.publish();
    assert_eq!(bench.download(std::slice::from_ref(&packet)), only(&packet));
}

#[test]
fn translated_peer_receives_only_from_services_that_it_may_use_and_peers_that_forward() {
    const USER: &str = "10.9.0.1:7";
    const BRANCH: &str = "10.1.0.5:7";
    for workers in [1, 2] {
        let mut user = Tunnel::policy(0, "10.9.0.1/32");
        user.allow = Some(vec![udp_port(COMMON, 80)]);
        let mut sites = Sites::new(workers, [user, Tunnel::policy(1, "10.1.0.0/24")]);
        let (address, previous) = (Some(INSIDE), None);
        let peer = NatPeer { holder: 1, address, previous, source_nat: true, is_site: false };
        sites.tables.nat.set_peer(sites.tunnels[0].sa.inbound_spi.into(), Some(peer));
        sites.tables.nat.add_block(NatBlock { address: INSIDE, first_port: 1_024 }, 1);

        for (port, tunnel) in [(80, Some(0)), (81, None)] {
            assert_eq!(sites.tunnel_for(&format!("{COMMON}:{port}"), USER), tunnel);
        }
        assert_eq!(sites.tunnel_for(BRANCH, USER), None, "a host poses as the branch");
        assert_eq!(sites.drops(), [(NatBypassed, 2)].into());

        sites.tunnels[1].options.forwards_to_peers = true;
        sites.configure();
        assert_eq!(sites.peer_sends(1, &datagram(BRANCH, USER)).len(), 1);
        assert_eq!(sites.drops(), [(NatBypassed, 2)].into());
    }
}
