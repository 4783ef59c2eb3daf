//! ESP in UDP, which passes through the kernel in merged frames.

use super::*;
use holdfast_packet::udp;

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
    let ring = packet_ring::PacketRing::open(index, &filter.for_sockets().unwrap(), 1).unwrap();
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

    // A NIC without the offloads gets datagrams with correct checksums.
    sh("ethtool --offload wire tx off gso off");
    let (sent, on_wire, received) = send_from_gateway(&mut site, false, &lens);
    assert_eq!((on_wire, received.len()), (sent.len(), sent.len()));
    for (sent, received) in sent.iter().zip(&received) {
        let checked = frame::udp_packet(NEIGHBOUR, 4_500, OWN, 4_500, &sent[42..]);
        assert!(received == sent || received[26..] == checked[12..]);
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
        send_from_gateway(&mut Site::start_with(false), true, &[1_400; 9]);
    assert_eq!(on_wire, 9);
    assert!(received == sent);
}
