//! Tests against the kernel. Each has a veth pair in a network namespace of its own, and needs root.

mod dedicated;
mod esp;
mod fanout;
mod host;
mod ike_ports;
mod ipv6_routes;
mod linux_6_1;
mod machine;
mod networks;
mod networks_v6;
mod ports;
mod rings;

use super::*;
use crate::ingress::Ingress;
use crate::netlink::Link;
use holdfast_packet::{ArrayVec, HeapBuf, MacAddr, frame, ipv4, probe};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::thread::CapabilitySet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;
use std::process::Command;
use std::time::Duration;

const OWN: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 10);
const NEIGHBOUR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 20);
const PEER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
const NEIGHBOUR_MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 20]);
const TIMEOUT: Duration = Duration::from_secs(20);

fn prefix(text: &str) -> Network {
    text.parse().unwrap()
}

fn sh(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn datagram(to: Ipv4Addr, port: u16) -> Vec<u8> {
    frame::udp_packet(NEIGHBOUR, 9, to, port, b"sixteen bytes ..")
}

fn syn(from: Ipv4Addr, to: Ipv4Addr, port: u16) -> Vec<u8> {
    let [high, low] = port.to_be_bytes();
    let mut tcp = [0, 9, high, low, 0, 0, 0, 1, 0, 0, 0, 0, 0x50, 2, 1, 0, 0, 0, 0, 0];
    let sum = holdfast_packet::checksum::Sum::new().with_pseudo_header(from, to, 6, 20);
    let sum = sum.with(&tcp).finish();
    tcp[16..18].copy_from_slice(&sum.to_be_bytes());
    frame::ipv4_packet(&ipv4::Repr::new(from, to, 6, 0), &tcp)
}

fn listen(port: u16) -> UdpSocket {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket
}

fn claims() -> Claims {
    Claims {
        endpoints: vec![OWN.into(), "2001:db8::10".parse().unwrap()],
        nat_traversal_port: 4_500,
        networks: vec![IpAddr::V4(PEER).into()],
        host_ports: Some(61_000..=u16::MAX),
        tcp_ports: vec![RangeInclusive::new(179, 179)],
        moved: Vec::new(),
        probe_port: None,
        cluster_ports: vec![7_000],
        peers: Peers {
            networks: [prefix("10.77.0.0/16")].into(),
            configured: [prefix("0.0.0.0/0")].into(),
            is_owner: true,
            ..Peers::default()
        },
    }
}

struct Site {
    interface: Interface,
    queues: Vec<Queue>,
    keeper: Keeper,
    wire: OwnedFd,
    /// A socket of the kernel, at which a datagram marks the end of the frames sent before it.
    marker: UdpSocket,
}

impl Site {
    fn new() -> Self {
        let mut sets = rustix::thread::capabilities(None).unwrap();
        sets.effective = sets.permitted;
        rustix::thread::set_capabilities(None, sets).unwrap();
        sys::enter_new_network();
        // The BPF verifier is stricter with the capabilities of the packaged unit.
        sets.effective -= CapabilitySet::SYS_ADMIN | CapabilitySet::PERFMON;
        rustix::thread::set_capabilities(None, sets).unwrap();
        // Frames that are sent on one CPU arrive in order.
        let mut cpu = rustix::thread::CpuSet::new();
        cpu.set(rustix::thread::sched_getcpu());
        rustix::thread::sched_setaffinity(None, &cpu).unwrap();
        sh("echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter
            ip link add eth0 numrxqueues 2 numtxqueues 2 type veth peer wire numrxqueues 1 numtxqueues 1
            for link in eth0 wire; do ip link set $link arp off addrgenmode none; ip link set $link up; done
            ip address add 192.0.2.10/24 dev eth0
            ip address add 2001:db8::10/64 dev eth0 nodad
            until ip link show wire | grep -q 'state UP'; do :; done");
        Self::start()
    }

    fn start() -> Self {
        Self::start_with(2, true)
    }

    fn start_with(workers: u16, merges_esp: bool) -> Self {
        let (interface, queues, mut keeper) = Interface::open(Options {
            name: "eth0",
            own: OWN,
            workers,
            nat_traversal_port: 4_500,
            mtu_max: 1_500,
            virtual_macs: Vec::new(),
            all_multicast: true,
            merges_esp,
            reaches_host: true,
        })
        .unwrap();
        keeper.apply(&claims()).unwrap();
        let wire = packet_ring::sender(Link::named("wire").unwrap().index()).unwrap();
        Self { interface, queues, keeper, wire, marker: listen(7) }
    }

    fn framed(&self, packet: &[u8]) -> Vec<u8> {
        frame::ethernet_frame(self.interface.mac(), NEIGHBOUR_MAC, packet)
    }

    fn received(&mut self) -> Vec<Vec<u8>> {
        let (mut frames, mut burst) = (Vec::new(), ArrayVec::new());
        for queue in &mut self.queues {
            queue.expect_frames();
            while queue.receive(&mut burst, |len| Some(HeapBuf::from_frame(&vec![0; len]))) > 0 {
                frames.extend(burst.drain(..).map(HeapBuf::into_vec));
            }
        }
        frames
    }

    /// Sends a frame to the interface. Returns what Holdfast got, and whether the kernel's IP layer
    /// got a packet.
    fn deliver(&mut self, virtio: [u8; 10], frame: &[u8]) -> (Vec<Vec<u8>>, bool) {
        let in_receives = || -> u64 {
            let table = |name| fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap();
            let field =
                |line: &str, at| line.split_whitespace().nth(at).unwrap().parse::<u64>().unwrap();
            let v6 = table("dev_snmp6/eth0");
            let v6 = |name| field(v6.lines().find(|it| it.starts_with(name)).unwrap(), 1);
            field(table("snmp").lines().nth(1).unwrap(), 3) + v6("Ip6InReceives")
                - v6("Ip6InMcastPkts")
        };
        let before = in_receives();
        rustix::io::write(&self.wire, &[&virtio, frame].concat()).unwrap();
        rustix::io::write(&self.wire, &[vec![0; 10], self.framed(&datagram(OWN, 7))].concat())
            .unwrap();
        self.marker.recv(&mut [0; 64]).unwrap();
        (self.received(), in_receives() > before + 1)
    }

    fn receiver_of(&mut self, packet: &[u8]) -> &'static str {
        let frame = self.framed(packet);
        match self.deliver([0; 10], &frame) {
            (frames, true) if frames.is_empty() => "kernel",
            (frames, also_kernel) => {
                assert_eq!(frames, [frame]);
                if also_kernel { "both" } else { "holdfast" }
            }
        }
    }
}

fn fragment(identification: u8, flags_and_offset: u16, port: u16) -> Vec<u8> {
    let mut packet = datagram(OWN, port);
    packet[5] = identification;
    packet[6..8].copy_from_slice(&flags_and_offset.to_be_bytes());
    packet
}

fn expect_division(site: &mut Site) {
    let raw = |protocol, first| {
        frame::ipv4_packet(&ipv4::Repr::new(NEIGHBOUR, OWN, protocol, 0), &[first; 28])
    };
    let [from, to] = ["2001:db8::20", "2001:db8::10"].map(|it| it.parse().unwrap());
    let v6 = |port| frame::udp_packet_v6(from, 9, to, port, b"data");
    let cases = [
        (datagram(OWN, 22), "kernel"),
        (datagram(OWN, 179), "kernel"),
        (syn(NEIGHBOUR, OWN, 179), "holdfast"),
        (datagram(OWN, 500), "holdfast"),
        (datagram(OWN, 4_500), "holdfast"),
        (datagram(OWN, 60_999), "kernel"),
        (datagram(OWN, 61_000), "holdfast"),
        (datagram(OWN, u16::MAX), "holdfast"),
        (datagram(PEER, 22), "holdfast"),
        (datagram(Ipv4Addr::new(10, 77, 0, 2), 4_500), "kernel"),
        (raw(ipv4::PROTOCOL_ESP, 1), "holdfast"),
        (raw(ipv4::PROTOCOL_ICMP, 8), "kernel"),
        (raw(ipv4::PROTOCOL_ICMP, 3), "both"),
        (fragment(1, 0x2000, 4_500), "holdfast"),
        (fragment(2, 0x2000, 53), "kernel"),
        (fragment(1, 3, 53), "holdfast"),
        (fragment(2, 3, 4_500), "kernel"),
        (fragment(3, 3, 53), "both"),
        (v6(22), "kernel"),
        (v6(4_500), "holdfast"),
    ];
    for (index, (packet, receiver)) in cases.iter().enumerate() {
        assert_eq!(site.receiver_of(packet), *receiver, "case {index}");
    }
    for (to, expected) in [(site.interface.mac(), 1), (MacAddr([2; 6]), 0)] {
        let probe = probe::Repr { kind: probe::Kind::Small, number: 1 }.frame(to, NEIGHBOUR_MAC);
        assert_eq!(site.deliver([0; 10], &probe).0.len(), expected);
    }
}

#[test]
fn filter_takes_only_the_claimed_traffic_and_never_an_address_of_the_kernel() {
    let mut site = Site::new();
    expect_division(&mut site);
    sh("ip address add 172.17.0.1/16 dev wire");
    let networks = [prefix("0.0.0.0/0")].into();
    site.keeper.apply(&Claims { networks, ..Claims::default() }).unwrap();
    let receivers = [OWN, [172, 17, 0, 2].into(), [10, 9, 9, 9].into()];
    let receivers = receivers.map(|to| site.receiver_of(&datagram(to, 500)));
    // The kernel keeps port 500, and the path tests get a copy of their DNS replies.
    assert_eq!(receivers, ["both", "kernel", "holdfast"]);
    assert_eq!([22, 4_500].map(|port| site.receiver_of(&datagram(OWN, port))), ["kernel"; 2]);
}

#[test]
fn service_address_of_direct_clients_is_taken_without_its_neighbours_or_the_machines_ports() {
    let mut site = Site::new();
    let [spare, routed, other] =
        [[192, 0, 2, 101], [203, 0, 113, 7], [192, 0, 2, 102]].map(Ipv4Addr::from);
    let [spare_v6, client_v6, own_v6] = ["2001:db8::101", "2001:db8::20", "2001:db8::10"]
        .map(|it| it.parse::<std::net::Ipv6Addr>().unwrap());
    let claimed = [IpAddr::V4(spare), routed.into(), OWN.into(), spare_v6.into()];
    site.keeper.apply(&Claims { networks: claimed.map(Network::from).into(), ..claims() }).unwrap();

    let receivers = [spare, routed, other, OWN].map(|to| site.receiver_of(&syn(NEIGHBOUR, to, 80)));
    assert_eq!(receivers, ["holdfast", "holdfast", "kernel", "kernel"]);

    // The workers drop other protocols, which the kernel might otherwise route.
    let v6 = |to| frame::udp_packet_v6(client_v6, 9, to, 80, b"data");
    assert_eq!([spare_v6, own_v6].map(|to| site.receiver_of(&v6(to))), ["holdfast", "kernel"]);
}

#[test]
fn address_from_a_guest_agent_belongs_to_the_kernel_unless_it_floats() {
    let mut site = Site::new();
    sh(
        "for n in 1 2; do ip address add 192.0.2.$n/24 dev eth0; ip route add local 10.9.0.$n dev eth0; done",
    );
    let all = [[192, 0, 2, 1], [10, 9, 0, 1], [192, 0, 2, 2], [10, 9, 0, 2]].map(Ipv4Addr::from);
    let moved = vec![all[0].into(), all[1].into()];
    let networks = [prefix("0.0.0.0/0")].into();
    site.keeper.apply(&Claims { endpoints: moved.clone(), moved, networks, ..claims() }).unwrap();
    assert_eq!(
        all.map(|to| site.receiver_of(&datagram(to, 2_000))),
        ["holdfast", "holdfast", "kernel", "kernel"]
    );
}

#[test]
fn kernel_accepts_a_floating_address_only_while_a_load_balancer_probes_it() {
    let (mut site, floating) = (Site::new(), Ipv4Addr::new(10, 9, 0, 1));
    for probe_port in [Some(7_002), None] {
        let moved = vec![floating.into()];
        let claims = Claims { endpoints: moved.clone(), moved, probe_port, ..claims() };
        // The second review sees the route that the first has changed.
        (0..2).for_each(|_| site.keeper.apply(&claims).unwrap());
        assert_eq!(std::net::TcpListener::bind((floating, 0)).is_ok(), probe_port.is_some());
        assert_eq!(site.receiver_of(&datagram(floating, 7_002)), "holdfast");
    }
}

#[test]
fn tc_filter_of_older_kernels_stops_at_a_crash_and_is_removed_by_the_next_process() {
    let mut site = Site::new();
    let program = site.interface.filter.for_ingress().unwrap();
    let attach = || Ingress::as_filter(&program, Link::named("eth0").unwrap().index()).unwrap();
    site.interface._egress = None;
    site.interface._ingress = Ingress::Link { _link: program.try_clone().unwrap() };
    let mut crashed = std::mem::ManuallyDrop::new(attach());
    expect_division(&mut site);
    let Ingress::Filter { _programs: programs, .. } = &mut *crashed else { panic!("a link") };
    *programs = sys::bpf::Map::new(sys::bpf::MapKind::Programs, 1).unwrap();
    // The kernel empties the closed table in the background.
    let deadline = std::time::Instant::now() + TIMEOUT;
    while site.receiver_of(&datagram(OWN, 500)) != "both" {
        assert!(std::time::Instant::now() < deadline);
    }
    site.interface._egress = None;
    site.interface._ingress = attach();
    assert_eq!(site.receiver_of(&datagram(OWN, 500)), "holdfast");
    drop(site);
    assert!(!sh("tc qdisc show dev eth0").contains("clsact"));
}

#[test]
fn port_guard_keeps_only_the_ports_from_the_kernel_until_its_descriptor_closes() {
    let mut site = Site::new();
    site.keeper.guard_ports(&site.interface).unwrap();
    assert!(site.keeper.port_guard().is_none());
    site.keeper.apply(&claims()).unwrap();
    expect_division(&mut site);
    let kept = site.keeper.port_guard().unwrap().try_clone_to_owned().unwrap();
    drop(site);
    // The next process has claimed nothing yet.
    let mut site = Site::start();
    site.keeper.apply(&Claims::default()).unwrap();
    site.keeper.guard_ports(&site.interface).unwrap();
    let mut reaches_kernel = |(to, port)| {
        let frame = site.framed(&syn(NEIGHBOUR, to, port));
        site.deliver([0; 10], &frame).1
    };
    assert_eq!(
        [(OWN, 61_000), (OWN, 22), (PEER, 22)].map(&mut reaches_kernel),
        [false, true, true]
    );
    drop(kept);
    let deadline = std::time::Instant::now() + TIMEOUT;
    while !reaches_kernel((OWN, 61_000)) {
        assert!(std::time::Instant::now() < deadline);
    }
}

#[test]
fn port_guard_of_older_kernels_replaces_its_predecessor_and_can_be_removed() {
    let mut site = Site::new();
    let (program, index) = (site.interface.filter.for_guard().unwrap(), site.interface.index);
    site.interface._egress = None;
    site.interface._ingress = Ingress::Link { _link: program.try_clone().unwrap() };
    let main = Ingress::as_filter(&program, index).unwrap();
    let mut guards = [(); 2].map(|()| ingress::Lasting::as_filter(&program, index).unwrap());
    guards.iter_mut().for_each(|guard| guard.activate().unwrap());
    let [previous, _current] = guards;
    drop((main, previous));
    assert_eq!(site.receiver_of(&datagram(OWN, 61_000)), "holdfast");
    remove_port_guards().unwrap();
    assert_eq!(site.receiver_of(&datagram(OWN, 61_000)), "both");
    assert!(!sh("tc qdisc show dev eth0").contains("clsact"));
}

#[test]
fn merged_frames_are_split_across_bursts_and_joined_again_for_sending() {
    use holdfast_packet::virtio::Segment;
    let mut site = Site::new();
    for len in [1_200, 65_000] {
        let data: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        let tcp = [0, 1, 0, 2, 0, 0, 0, 0, 0, 0, 0, 9, 0x50, 0x10, 1, 0, 0, 0, 0, 0];
        let ip = ipv4::Repr { dont_fragment: true, ..ipv4::Repr::new(NEIGHBOUR, PEER, 6, 0) };
        let merged = site.framed(&frame::ipv4_packet(&ip, &[&tcp, &data[..]].concat()));
        let virtio = [0x0101, 54, 500, 34, 16].map(u16::to_ne_bytes);
        let (frames, _) = site.deliver(virtio.as_flattened().try_into().unwrap(), &merged);
        let segments: Vec<_> = frames.iter().map(|it| Segment::parse(&it[14..]).unwrap()).collect();
        assert!(segments.iter().all(Segment::is_intact));
        assert!(segments.iter().map(|it| it.payload).eq(data.chunks(500)));

        let (far_end, filter) =
            (Link::named("wire").unwrap().index(), site.interface.filter.for_sockets().unwrap());
        let mut ring = packet_ring::PacketRing::open(far_end, &filter, None, 1).unwrap().remove(0);
        site.queues[0].to_host = None;
        assert_eq!(
            site.queues[0]
                .send(&mut frames[..3].iter().map(|it| HeapBuf::from_frame(it)).collect()),
            3
        );
        let timeout = Timespec::try_from(TIMEOUT).unwrap();
        poll(&mut [PollFd::new(&ring.socket, PollFlags::IN)], Some(&timeout)).unwrap();
        assert!(ring.receive(|slot| {
            let packet_ring::Slot::Whole(joined) = slot else { panic!("{slot:?}") };
            assert_eq!(
                (&joined[4..10], &joined[64..]),
                (virtio[2..].as_flattened(), &data[..len.min(1_500)])
            );
        }));
    }
}

#[test]
fn merged_udp_arrives_as_datagrams_and_does_not_stall_the_ring() {
    let mut site = Site::new();
    let mac = site.interface.mac();
    sh(&format!(
        "ip address add {NEIGHBOUR}/32 dev wire; ip route add {PEER} dev wire
         ip neighbor replace {PEER} dev wire lladdr {mac}"
    ));
    site.keeper.apply(&claims()).unwrap();
    let sender = OwnedFd::from(UdpSocket::bind((NEIGHBOUR, 9)).unwrap());
    sys::set_option(&sender, libc::SOL_UDP, libc::UDP_SEGMENT, &sys::words(&[1_000])).unwrap();
    let data: Vec<u8> = (0..2_500).map(|at| (at % 251) as u8).collect();
    UdpSocket::from(sender).send_to(&data, (PEER, 443)).unwrap();
    sh(&format!("ip address del {NEIGHBOUR}/32 dev wire"));
    let (frames, _) = site.deliver([0; 10], &site.framed(&datagram(OWN, 22)));
    assert_eq!(frames.len(), 3);
    for (frame, data) in frames.iter().zip(data.chunks(1_000)) {
        assert_eq!(frame[26..], frame::udp_packet(NEIGHBOUR, 9, PEER, 443, data)[12..]);
    }
    expect_division(&mut site);
    // Kernels that have merged UDP can have the verifier of the one in `linux_6_1`.
    let (tap, ages) = (filter::Tap { index: 1, takes_esp: false }, &site.interface.filter.ages);
    let filter = filter::Filter::new(vec![mac], tap, std::sync::Arc::clone(ages)).unwrap();
    filter.for_sockets().and_then(|_| filter.for_ingress()).unwrap();
}

#[test]
fn peer_reaches_a_socket_of_the_machine_also_after_its_address_was_removed_for_a_moment() {
    let mut site = Site::new();
    sh("ip address del 192.0.2.10/24 dev eth0; ip address add 192.0.2.10/24 dev eth0");
    site.keeper.apply(&claims()).unwrap();
    let (server, request) =
        (listen(53), site.framed(&frame::udp_packet(PEER, 9, OWN, 53, b"hello")));
    assert_eq!(site.queues[1].send(&mut ArrayVec::from_iter([HeapBuf::from_frame(&request)])), 1);
    let (_, peer) = server.recv_from(&mut [0; 64]).unwrap();
    server.send_to(b"reply", peer).unwrap();
    let replies = site.received();
    assert_eq!(replies[0][26..], frame::udp_packet(OWN, 53, PEER, 9, b"reply")[12..]);

    let mut report = [&[3, 4, 0, 0, 0, 0, 5, 0], &replies[0][14..42]].concat();
    let sum = holdfast_packet::checksum::checksum(&report);
    report[2..4].copy_from_slice(&sum.to_be_bytes());
    let report = site.framed(&frame::ipv4_packet(&ipv4::Repr::new(OWN, OWN, 1, 0), &report));
    site.queues[0].send(&mut ArrayVec::from_iter([HeapBuf::from_frame(&report)]));
    assert!(sh("ip route get 10.77.0.1").contains("mtu 1280"));
}

#[test]
fn nat_ports_are_reserved_while_in_use_and_leave_bound_ports_to_the_kernel() {
    let mut site = Site::new();
    sh("cd /proc/sys/net/ipv4; echo 1024 65000 > ip_local_port_range
        echo 8080,62000 > ip_local_reserved_ports");
    let reserved = || sh("cat /proc/sys/net/ipv4/ip_local_reserved_ports");
    let _server = listen(61_616);
    site.keeper.apply(&claims()).unwrap();
    assert_eq!(reserved(), "8080,61000-65000\n");
    assert_eq!(
        [61_616, 61_617].map(|port| site.receiver_of(&datagram(OWN, port))),
        ["kernel", "holdfast"]
    );
    drop(site);
    assert_eq!(reserved(), "8080,62000\n");
}

#[test]
fn frame_without_a_buffer_counts_as_too_long_only_above_the_mtu() {
    let mut site = Site::new();
    sh("for link in eth0 wire; do ip link set $link mtu 2000; done");
    for (len, expected) in [(1_500, (1, 0)), (1_501, (1, 1))] {
        let esp = frame::udp_packet(NEIGHBOUR, 9, OWN, 4_500, &vec![1; len - 28]);
        for packet in [esp, datagram(OWN, 7)] {
            rustix::io::write(&site.wire, &[vec![0; 10], site.framed(&packet)].concat()).unwrap();
        }
        site.marker.recv(&mut [0; 64]).unwrap();
        for queue in &mut site.queues {
            queue.receive(&mut ArrayVec::new(), |_| None::<HeapBuf>);
        }
        let losses = site.interface.losses();
        assert_eq!((losses.no_buffer, losses.too_long), expected, "{len} bytes");
    }
}
