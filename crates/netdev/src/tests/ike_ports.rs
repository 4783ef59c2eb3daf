//! Tests of the kernel's own flows on the IKE ports. The neighbour is the gateway's partner.

use super::*;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Instant;

const DESK: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 50);
const INIT: u8 = 34;
const INFORMATIONAL: u8 = 37;
const FROM_INITIATOR: u8 = 0x08;
const FROM_RESPONDER: u8 = 0x20;

fn from_partner(port: u16, payload: &[u8]) -> Vec<u8> {
    frame::udp_packet(NEIGHBOUR, port, OWN, port, payload)
}

fn esp(spi: u32, sequence: u32) -> Vec<u8> {
    [spi, sequence, 0, 0].map(u32::to_be_bytes).concat()
}

fn ike(port: u16, spis: [u64; 2], exchange: u8, flags: u8) -> Vec<u8> {
    let mut message = if port == 500 { Vec::new() } else { vec![0; 4] };
    message.extend(spis.map(u64::to_be_bytes).concat());
    message.extend([0, 0x20, exchange, flags, 0, 0, 0, 0, 0, 0, 0, 28]);
    from_partner(port, &message)
}

/// Returns a guarded site whose gateway has the ESP SPI 1000, the IKE SPI 1 and the half-open IKE SPI 2.
fn site_with_tunnel() -> Site {
    let mut site = Site::new();
    site.keeper.guard_ports(&site.interface).unwrap();
    site.keeper.apply(&claims()).unwrap();

    let spis = site.keeper.own_spis();
    spis.set(OwnSpi::Esp(1_000), true).unwrap();
    spis.set(OwnSpi::Ike(1), true).unwrap();
    spis.note_sent(2).unwrap();
    site
}

#[test]
fn masqueraded_host_and_gateway_both_have_a_tunnel_to_the_same_partner() {
    let mut site = site_with_tunnel();
    sh("ip link add lan address 02:00:00:00:00:01 type veth peer desk
        for link in lan desk; do ip link set $link arp off addrgenmode none; ip link set $link up; done
        ip address add 192.168.1.1/24 dev lan
        echo 1 > /proc/sys/net/ipv4/ip_forward
        nft 'table ip office {
          chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }
          chain back { type filter hook forward priority 0; ip daddr 192.168.1.50 counter drop; }; }'
        until ip link show desk | grep -q 'state UP'; do :; done");
    site.keeper.apply(&claims()).unwrap();
    let desk = packet_ring::sender(Link::named("desk").unwrap().index()).unwrap();
    sys::set_option(&desk, libc::SOL_SOCKET, libc::SO_PRIORITY, &sys::words(&[0])).unwrap();

    for port in [500, 4_500] {
        let for_desk = ike(port, [7, 8], INIT, FROM_RESPONDER);
        assert_eq!(site.receiver_of(&for_desk), "holdfast");

        let request = frame::udp_packet(DESK, port, NEIGHBOUR, port, b"hello");
        let request = frame::ethernet_frame(MacAddr([2, 0, 0, 0, 0, 1]), NEIGHBOUR_MAC, &request);
        rustix::io::write(&desk, &[vec![0; 10], request].concat()).unwrap();
        site.receiver_of(&datagram(OWN, 22));

        // Unlike on a NAT port, the gateway's packets do not end the kernel's flow.
        let own = frame::udp_packet(OWN, port, NEIGHBOUR, port, b"hello");
        let own = frame::ethernet_frame(NEIGHBOUR_MAC, site.interface.mac(), &own);
        site.queues[0].send(&mut ArrayVec::from_iter([HeapBuf::from_frame(&own)]));

        let cases = [
            (for_desk, "kernel"),
            (ike(port, [7, 0], INIT, FROM_RESPONDER), "kernel"),
            (ike(port, [1, 7], INFORMATIONAL, FROM_INITIATOR), "kernel"),
            (ike(port, [8, 1], INFORMATIONAL, FROM_INITIATOR), "holdfast"),
            (ike(port, [1, 8], INFORMATIONAL, FROM_RESPONDER), "holdfast"),
            (ike(port, [2, 8], INIT, FROM_RESPONDER), "holdfast"),
            (ike(port, [8, 0], INIT, FROM_INITIATOR), "holdfast"),
            (datagram(OWN, port), "holdfast"),
        ];
        for (index, (packet, receiver)) in cases.iter().enumerate() {
            assert_eq!(site.receiver_of(packet), *receiver, "port {port}, case {index}");
        }
    }

    let receivers = [esp(1_000, 1), esp(2_000, 1), vec![0xff]];
    let receivers = receivers.map(|it| site.receiver_of(&from_partner(4_500, &it)));
    assert_eq!(receivers, ["holdfast", "kernel", "kernel"]);
    let forwarded = sh("nft list chain ip office back");
    assert!(forwarded.contains("packets 8 "), "{forwarded}");
}

#[test]
fn kernel_flow_is_divided_by_spi_over_ipv6_and_in_fragments() {
    let mut site = site_with_tunnel();
    let [partner, own] = ["2001:db8::20", "2001:db8::10"].map(|it| it.parse::<Ipv6Addr>().unwrap());
    let receivers = |site: &mut Site| {
        let packet = |spi| frame::udp_packet_v6(partner, 4_500, own, 4_500, &esp(spi, 1));
        [1_000, 2_000].map(|spi| site.receiver_of(&packet(spi)))
    };
    assert_eq!(receivers(&mut site), ["holdfast"; 2]);

    let socket = UdpSocket::bind(SocketAddr::from((own, 4_500))).unwrap();
    socket.send_to(b"hello", (partner, 4_500)).unwrap();
    assert_eq!(receivers(&mut site), ["holdfast", "kernel"]);

    listen(4_500).send_to(b"hello", (NEIGHBOUR, 4_500)).unwrap();
    for (identification, spi, receiver) in [(1, 1_000, "holdfast"), (2, 2_000, "kernel")] {
        let mut first = from_partner(4_500, &esp(spi, 1));
        first[5..7].copy_from_slice(&[identification, 0x20]);
        let mut second = fragment(identification, 3, 53);
        second[4] = first[4];
        assert_eq!([first, second].map(|it| site.receiver_of(&it)), [receiver; 2]);
    }

    site.keeper.own_spis().set(OwnSpi::Esp(1_000), false).unwrap();
    assert_eq!(receivers(&mut site), ["kernel"; 2]);
}

#[test]
fn idle_kernel_flow_on_an_ike_port_expires() {
    let mut site = site_with_tunnel();
    let age = |site: &mut Site| {
        site.keeper.next_expiry = Instant::now();
        site.keeper.apply(&claims()).unwrap();
    };
    let keepalive = from_partner(4_500, &[0xff]);

    for (port, unknown_spi) in [
        (500, ike(500, [7, 8], INFORMATIONAL, FROM_RESPONDER)),
        (4_500, from_partner(4_500, &esp(2_000, 1))),
    ] {
        let socket = listen(port);
        for _ in 0..2 {
            socket.send_to(b"hello", (NEIGHBOUR, port)).unwrap();
            age(&mut site);
        }
        assert_eq!(site.receiver_of(&unknown_spi), "kernel", "sending keeps the flow");

        age(&mut site);
        assert_eq!(site.receiver_of(&unknown_spi), "kernel", "receiving keeps the flow");

        age(&mut site);
        site.receiver_of(&keepalive);
        age(&mut site);
        assert_eq!(site.receiver_of(&unknown_spi), "holdfast", "port {port}");
    }
}

#[test]
fn frame_that_merges_the_esp_of_gateway_and_kernel_reaches_both() {
    let mut site = site_with_tunnel();
    // An older kernel does not let a packet socket send such a frame.
    if !site.queues[0].joins_esp {
        return;
    }
    let socket = listen(4_500);
    socket.send_to(b"hello", (NEIGHBOUR, 4_500)).unwrap();

    for (spis, expected) in [
        ([1_000; 3], (3, false)),
        ([2_000; 3], (0, true)),
        ([2_000, 2_000, 1_000], (3, true)),
        ([1_000, 1_000, 2_000], (3, true)),
    ] {
        let frames = spis.into_iter().zip(1..).flat_map(|(spi, sequence)| esp(spi, sequence));
        let merged = site.framed(&from_partner(4_500, &Vec::from_iter(frames)));
        let virtio = [0x0501, 42, 16, 34, 6].map(u16::to_ne_bytes);
        let (frames, also_kernel) =
            site.deliver(virtio.as_flattened().try_into().unwrap(), &merged);
        assert_eq!((frames.len(), also_kernel), expected, "{spis:?}");
    }
}
