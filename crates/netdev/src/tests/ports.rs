//! Tests of the ports that source NAT shares with the machine.

use super::*;
use std::net::{Ipv6Addr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

#[test]
fn nat_port_is_taken_from_the_kernel_from_its_first_packet_until_its_mapping_ends() {
    let mut site = Site::new();
    site.keeper.guard_ports(&site.interface).unwrap();
    site.keeper.apply(&claims()).unwrap();
    let age = |site: &Site, mapped: &[(u8, u16)]| {
        for _ in 0..=port_ages::AGE_MAX {
            site.keeper.release_unmapped_ports(mapped.iter().copied());
        }
    };
    let receivers = |site: &mut Site| {
        [datagram(OWN, 61_001), datagram(OWN, 61_002), syn(NEIGHBOUR, OWN, 61_001)]
            .map(|packet| site.receiver_of(&packet))
    };
    age(&site, &[]);
    assert_eq!(receivers(&mut site), ["kernel"; 3]);
    let request = frame::udp_packet(OWN, 61_001, NEIGHBOUR, 9, b"hello");
    let request = frame::ethernet_frame(NEIGHBOUR_MAC, site.interface.mac(), &request);
    site.queues[0].send(&mut ArrayVec::from_iter([HeapBuf::from_frame(&request)]));
    assert_eq!(receivers(&mut site), ["holdfast", "kernel", "kernel"]);
    age(&site, &[(ipv4::PROTOCOL_UDP, 61_001), (ipv4::PROTOCOL_ICMP, 61_002)]);
    assert_eq!(receivers(&mut site), ["holdfast", "kernel", "kernel"]);
    age(&site, &[(ipv4::PROTOCOL_TCP, 61_001)]);
    assert_eq!(receivers(&mut site), ["kernel", "kernel", "holdfast"]);
}

#[test]
fn kernel_keeps_ports_if_nat_asks_for_all_even_after_a_crash_left_all_reserved() {
    let mut site = Site::new();
    sh("echo 20000,32768-60999 > /proc/sys/net/ipv4/ip_local_reserved_ports");
    assert!(UdpSocket::bind((OWN, 0)).is_err());
    let _server = listen(20_002);
    site.keeper.apply(&Claims { host_ports: Some(10_000..=u16::MAX), ..claims() }).unwrap();
    assert_eq!(site.keeper.port_shortage(), Some(4_096));
    let chosen = listen(0).local_addr().unwrap().port();
    let is_skipped = |port| site.keeper.machine_ports().any(|it| it == (ipv4::PROTOCOL_UDP, port));
    assert_eq!([chosen, 20_000, 20_001, 20_002].map(is_skipped), [true, true, false, true]);
    site.keeper.apply(&Claims { host_ports: Some(10_000..=32_767), ..claims() }).unwrap();
    assert_eq!(site.keeper.port_shortage(), None);
}

#[test]
fn ports_that_the_firewall_forwards_are_skipped_while_their_rules_exist() {
    let mut site = Site::new();
    let mut skipped_after = |script: &str| {
        sh(script);
        site.keeper.apply(&claims()).unwrap();
        let tcp = site.keeper.machine_ports().filter(|it| it.0 == ipv4::PROTOCOL_TCP);
        Vec::from_iter(tcp.map(|it| it.1 - 62_000))
    };
    let rules = "nft 'table ip own { chain in {
        type nat hook prerouting priority -100
        tcp dport 62001 iifname eth0 counter dnat to 10.9.0.2:80
        udp dport 62010-62012 redirect to 53
        tcp dport { 62020, 62030-62031 } dnat to 10.9.0.2
        dnat to tcp dport map { 62040 : 10.9.0.3 }
        tcp dport 62050 accept
        tcp sport 62060 dnat to 10.9.0.2
        tcp dport 1024-65000 dnat to 10.9.0.4; }; }'";
    assert_eq!(skipped_after(rules), [1, 10, 11, 12, 20, 30, 31, 40]);
    assert!(skipped_after("nft delete table ip own").is_empty());

    for program in ["iptables-nft", "iptables-legacy"] {
        let rules = [
            "--dport 62001 -j DNAT --to 10.9.0.2:80",
            "-m multiport --dports 62010,62020:62022,62030 -j DNAT --to 10.9.0.2",
            "-m multiport --ports 62040 -j REDIRECT --to-ports 53",
            "-m multiport --sports 62050 -j DNAT --to 10.9.0.2",
            "-m multiport ! --dports 62060 -j DNAT --to 10.9.0.2",
            "-m multiport --dports 62070 -j ACCEPT",
        ];
        let script = rules.map(|it| format!("{program} -w -t nat -A PREROUTING -p tcp {it}"));
        assert_eq!(skipped_after(&script.join("\n")), [1, 10, 20, 21, 22, 30, 40], "{program}");
        assert!(skipped_after(&format!("{program} -w -t nat -F")).is_empty());
    }
}

#[test]
fn new_socket_on_a_busy_nat_port_gets_its_replies_until_a_peer_uses_the_same_flow() {
    let mut site = Site::new();
    site.keeper.guard_ports(&site.interface).unwrap();
    site.keeper.apply(&claims()).unwrap();
    let receivers = |site: &mut Site| {
        [9, 10].map(|port| {
            site.receiver_of(&frame::udp_packet(NEIGHBOUR, port, OWN, 61_001, b"reply"))
        })
    };
    let socket = listen(61_001);
    socket.send_to(b"request", (NEIGHBOUR, 9)).unwrap();
    assert_eq!(receivers(&mut site), ["kernel", "holdfast"]);
    let request = frame::udp_packet(OWN, 61_001, NEIGHBOUR, 9, b"hello");
    let request = frame::ethernet_frame(NEIGHBOUR_MAC, site.interface.mac(), &request);
    site.queues[0].send(&mut ArrayVec::from_iter([HeapBuf::from_frame(&request)]));
    assert_eq!(receivers(&mut site), ["holdfast"; 2]);
}

fn tcp_ports_of_machine(site: &mut Site, claims: &Claims) -> Vec<u16> {
    site.keeper.apply(claims).unwrap();
    site.keeper.machine_ports().filter(|it| it.0 == ipv4::PROTOCOL_TCP).map(|it| it.1).collect()
}

#[test]
fn tcp_sockets_keep_their_ports_with_and_without_sock_diag() {
    let mut site = Site::new();
    sh("ip link set lo up");
    let without_nat = Claims { host_ports: None, ..claims() };
    for (has_diag, port) in [(true, 61_001), (false, 61_002)] {
        site.keeper.sockets.has_diag = has_diag;
        let mut is_kept = |claims: &Claims| tcp_ports_of_machine(&mut site, claims).contains(&port);
        assert!(!is_kept(&claims()));
        let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap();
        assert!(is_kept(&claims()));

        let _client = TcpStream::connect((OWN, port)).unwrap();
        let _server = listener.accept().unwrap();
        drop(listener);
        assert!(is_kept(&claims()), "the connection outlives its listener");
        assert!(!is_kept(&without_nat));
        assert!(is_kept(&claims()));
    }
}

#[test]
fn tcp_connections_are_scanned_only_when_ports_are_claimed_or_the_last_scan_is_old() {
    let mut site = Site::new();
    sh("ip link set lo up");
    let addresses = ["192.0.2.10:22", "0.0.0.0:23", "[::]:24", "[::1]:25", "[::ffff:127.0.0.1]:26"];
    let _listeners = addresses.map(|it| TcpListener::bind(it).unwrap());
    site.keeper.apply(&claims()).unwrap();

    let first = TcpStream::connect((OWN, 22)).unwrap();
    site.keeper.apply(&claims()).unwrap();
    assert!(site.keeper.sockets.connections().is_empty());
    let port = first.local_addr().unwrap().port();
    let moved = Claims { host_ports: Some(port..=port), ..claims() };
    assert_eq!(tcp_ports_of_machine(&mut site, &moved), [port]);

    let second = TcpStream::connect((OWN, 22)).unwrap();
    let later = site.keeper.sockets.review(Instant::now() + Duration::from_secs(30), false);
    assert!(later.iter().any(|it| it.local == second.local_addr().unwrap()));
}
