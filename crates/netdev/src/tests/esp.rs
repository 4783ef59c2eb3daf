//! ESP in UDP, which passes through the kernel in merged frames.

use super::*;
use crate::packet_ring::Slot;
use holdfast_packet::udp;
use std::net::SocketAddr;

/// Builds ESP in UDP from the neighbour, whose payload is its sequence number. Only IPv6 has a checksum.
fn esp(site: &Site, is_v6: bool, sequence: u8, len: usize) -> Vec<u8> {
    let esp = [vec![1; 4], vec![sequence; len - 4]].concat();
    if is_v6 {
        let [from, to] = ["2001:db8::20", "2001:db8::10"].map(|it| it.parse().unwrap());
        return site.framed(&frame::udp_packet_v6(from, 4_500, to, 4_500, &esp));
    }
    let ports = udp::Repr { source_port: 4_500, destination_port: 4_500 };
    let ip = ipv4::Repr::new(NEIGHBOUR, OWN, ipv4::PROTOCOL_UDP, 0);
    let payload = [&ports.bytes_without_checksum(len)[..], &esp].concat();
    site.framed(&frame::ipv4_packet(&ipv4::Repr { dont_fragment: true, ..ip }, &payload))
}

/// Returns whether this kernel merges UDP without damage.
fn kernel_merges() -> bool {
    let release = sh("uname -r");
    let mut numbers = release.split(['.', '-', '\n']).map(|it| it.parse::<u32>().unwrap());
    let version = (numbers.next().unwrap(), numbers.next().unwrap());
    version >= (6, 2) && !offloads::damages_merged_udp(&release)
}

fn frames_on_wire() -> usize {
    let table = fs::read_to_string("/proc/thread-self/net/dev").unwrap();
    let line = table.lines().find_map(|it| it.trim().strip_prefix("wire:")).unwrap();
    line.split_whitespace().nth(9).unwrap().parse().unwrap()
}

/// Sends ESP from the far end of the wire as a second gateway would, and returns the sent frames,
/// the number of frames on the wire, and the received frames.
fn send_from_gateway(
    site: &mut Site,
    is_v6: bool,
    lens: &[usize],
) -> (Vec<Vec<u8>>, usize, Vec<Vec<u8>>) {
    let (index, filter) = (Link::named("wire").unwrap().index(), &site.interface.filter);
    let ring =
        packet_ring::PacketRing::open(index, &filter.for_sockets().unwrap(), None, 1).unwrap();
    let (ring, sender) = (ring.into_iter().next().unwrap(), site.wire.try_clone().unwrap());
    let mut gateway = Queue::new(ring, sender, NEIGHBOUR_MAC, 1_500, Default::default());
    gateway.joins_esp = site.queues[0].joins_esp;
    let sent: Vec<_> =
        (0..).zip(lens).map(|(sequence, len)| esp(site, is_v6, sequence, *len)).collect();
    let before = frames_on_wire();
    let count = gateway.send(&mut sent.iter().map(|it| HeapBuf::from_frame(it)).collect());
    assert_eq!(count, sent.len());
    let on_wire = frames_on_wire() - before;
    (sent, on_wire, site.deliver([0; 10], &site.framed(&datagram(OWN, 22))).0)
}

#[test]
fn joined_esp_stays_in_order_with_single_datagrams_and_can_be_split_by_the_kernel() {
    let mut site = Site::new();
    let lens = [&[100][..], &[1_400; 50], &[200, 100, 300], &[1_000; 3], &[1_100]].concat();
    let (sent, on_wire, received) = send_from_gateway(&mut site, false, &lens);
    assert_eq!(on_wire, if kernel_merges() { 7 } else { sent.len() });
    let from_esp = |frames: &[Vec<u8>]| Vec::from_iter(frames.iter().map(|it| it[42..].to_vec()));
    assert!(from_esp(&received) == from_esp(&sent));
    assert_eq!(received[1][40..42], [0, 0], "splitting computes no UDP checksum");

    // A NIC without the offloads gets datagrams with correct checksums. A single datagram needs one too.
    sh("ethtool --offload wire tx off gso off");
    let (sent, on_wire, received) = send_from_gateway(&mut site, false, &lens);
    assert_eq!((on_wire, received.len()), (sent.len(), sent.len()));
    for (sent, received) in sent.iter().zip(&received) {
        let checked = frame::udp_packet(NEIGHBOUR, 4_500, OWN, 4_500, &sent[42..]);
        assert!(if kernel_merges() { received[26..] == checked[12..] } else { received == sent });
    }
}

#[test]
fn esp_over_ipv6_is_joined_unless_merging_is_turned_off() {
    let mut site = Site::new();
    let (sent, on_wire, received) = send_from_gateway(&mut site, true, &[1_400; 9]);
    assert_eq!(on_wire, if kernel_merges() { 1 } else { 9 });
    assert!(received == sent);

    drop(site);
    let (sent, on_wire, received) =
        send_from_gateway(&mut Site::start_with(2, false), true, &[1_400; 9]);
    assert_eq!(on_wire, 9);
    assert!(received == sent);
}

/// The length of the datagrams that [`cross_wire`] sends.
const DATAGRAM_LEN: usize = 300;

/// Sends ESP with these SPIs over a wire, which splits merged frames. Returns the number of frames that
/// the kernel makes of them, and the SPIs in the order in which Holdfast gets them.
fn cross_wire(site: &mut Site, to: &str, spis: &[u8]) -> (usize, Vec<u8>) {
    sh("ethtool --offload wire tso off tx-udp-segmentation off; ethtool --offload eth0 gro on");
    let mut admit_all = bpf::Assembler::default();
    admit_all.set(bpf::Register::R0, i32::MAX).exit();
    let admit_all = sys::bpf::load(sys::bpf::Hook::Socket, admit_all.finish()).unwrap();
    let mut observer =
        packet_ring::PacketRing::open(site.interface.index, &admit_all, None, 1).unwrap();

    let esp = |(spi, sequence): (&u8, u8)| [vec![0, 0, 0, *spi], vec![sequence; DATAGRAM_LEN - 4]];
    let payload = Vec::from_iter(spis.iter().zip(1..).flat_map(esp).flatten());
    let packet = match to.parse().unwrap() {
        SocketAddr::V4(to) => frame::udp_packet(NEIGHBOUR, 4_500, *to.ip(), to.port(), &payload),
        SocketAddr::V6(to) => {
            let from = "2001:db8::20".parse().unwrap();
            frame::udp_packet_v6(from, 4_500, *to.ip(), to.port(), &payload)
        }
    };

    let frame = site.framed(&packet);
    let headers = frame.len() - payload.len();
    let virtio = [0x0501, headers, DATAGRAM_LEN, headers - udp::HEADER_LEN, 6];
    let virtio = virtio.map(|field| (field as u16).to_ne_bytes());
    let (received, _) = site.deliver(virtio.as_flattened().try_into().unwrap(), &frame);

    let mut frames = 0;
    while observer[0].receive(|slot| {
        frames += usize::from(matches!(slot, Slot::Whole(it) if it.len() > DATAGRAM_LEN));
    }) {}
    (frames, received.iter().map(|frame| frame[headers + 3]).collect())
}

#[test]
fn kernel_merges_only_the_esp_that_it_receives_for_the_gateway() {
    let mut site = Site::new();
    // An older kernel does not let a packet socket send the frame.
    if !kernel_merges() {
        return;
    }
    assert!(site.interface.merge_refusal().is_none(), "{:?}", site.interface.merge_refusal());

    for to in ["192.0.2.10:4500", "[2001:db8::10]:4500"] {
        assert_eq!(cross_wire(&mut site, to, &[1; 3]), (1, vec![1; 3]), "{to}");
    }
    for to in ["192.0.2.10:500", "192.0.2.10:61000", "10.77.0.1:4500"] {
        assert_eq!(cross_wire(&mut site, to, &[1; 3]), (3, vec![1; 3]), "{to}");
    }
    assert_eq!(cross_wire(&mut site, "192.0.2.10:443", &[1; 3]), (3, Vec::new()));

    drop(site);
    assert_eq!(cross_wire(&mut Site::start_with(2, false), "192.0.2.10:4500", &[1; 3]).0, 3);
}

#[test]
fn merged_esp_of_two_sas_stays_in_the_packet_ring() {
    let mut site = Site::new();
    if !kernel_merges() {
        return;
    }
    let _unread = site.queues[0].tap.take();
    site.keeper.own_spis().set(OwnSpi::Esp(2), true).unwrap();

    assert_eq!(cross_wire(&mut site, "192.0.2.10:4500", &[1, 2, 1]), (1, vec![1, 2, 1]));
    assert_eq!(cross_wire(&mut site, "192.0.2.10:4500", &[1, 3, 1]), (1, Vec::new()));
}

#[test]
fn request_to_merge_leaves_port_4500_to_the_machine_for_its_own_and_other_interfaces() {
    let site = Site::new();
    let local = listen(4_500);
    sh("ip link set lo up; echo 0 > /proc/sys/net/ipv4/conf/all/rp_filter
        echo 0 > /proc/sys/net/ipv4/conf/wire/rp_filter; ip address add 172.17.0.1/16 dev wire");

    site.marker.send_to(b"local", (OWN, 4_500)).unwrap();
    assert_eq!(local.recv(&mut [0; 64]).unwrap(), 5);

    // A frame that leaves the shared interface arrives on the other end of the veth pair.
    let other = MacAddr(Link::named("wire").unwrap().get(libc::IFLA_ADDRESS).try_into().unwrap());
    let frame = frame::ethernet_frame(other, NEIGHBOUR_MAC, &datagram(OWN, 4_500));
    let sender = packet_ring::sender(site.interface.index).unwrap();
    rustix::io::write(&sender, &[vec![0; 10], frame].concat()).unwrap();
    assert_eq!(local.recv(&mut [0; 64]).unwrap(), 16);
}

#[test]
fn merged_ike_fragments_arrive_after_the_tap_device_was_set_down() {
    let mut site = Site::new();
    if !kernel_merges() {
        return;
    }
    sh(&format!("ip link set hf-gso{} down", site.interface.index));
    site.keeper.apply(&claims()).unwrap();

    // IKE has zeros in place of an SPI.
    assert_eq!(cross_wire(&mut site, "192.0.2.10:4500", &[0; 3]), (1, vec![0; 3]));
}
