//! Tests of the ring that a frame reaches.

use super::*;
use holdfast_packet::{Destination, Nanos};
use std::collections::BTreeSet;
use std::net::{Ipv6Addr, SocketAddrV4};

const WORKERS: u8 = 4;
const OWN_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x10);
const PEER_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x77, 0, 0, 0, 0, 0, 1);
const NEIGHBOUR_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x20);

fn site() -> Site {
    drop(Site::new());
    let mut site = Site::start_with(WORKERS.into(), true);
    let networks = vec![IpAddr::V4(PEER).into(), IpAddr::V6(PEER_V6).into()];
    site.keeper.apply(&Claims { networks, ..claims() }).unwrap();
    site
}

fn worker_of(site: &mut Site, packet: &[u8]) -> u8 {
    for sent in [packet, &datagram(OWN, 7)] {
        rustix::io::write(&site.wire, &[vec![0; 10], site.framed(sent)].concat()).unwrap();
    }
    site.marker.recv(&mut [0; 64]).unwrap();

    let alloc = |len| Some(HeapBuf::from_frame(&vec![0; len]));
    let receives = |queue: &mut Queue| queue.receive(&mut ArrayVec::new(), alloc) > 0;
    site.queues.iter_mut().position(receives).unwrap() as u8
}

/// Returns the workers that get the flows which `packet` makes from 64 source ports.
fn workers_of(site: &mut Site, packet: impl Fn(u16) -> Vec<u8>) -> Vec<u8> {
    let workers: BTreeSet<u8> = (2_000..2_064).map(|port| worker_of(site, &packet(port))).collect();
    workers.into_iter().collect()
}

fn workers_for(site: &mut Site, to: Ipv4Addr, port: u16) -> Vec<u8> {
    workers_of(site, |from| frame::udp_packet(NEIGHBOUR, from, to, port, &[0; 16]))
}

fn steer(site: &Site, second: u64, destination: Destination, worker: u32) {
    site.queues[0].steer(Nanos::from_secs(second), destination, worker);
}

fn expect_esp_at_its_worker(site: &mut Site) {
    for low_byte in 0..2 * WORKERS {
        let esp = [&[9, 9, 9, low_byte][..], &[1; 24]].concat();
        let packets = [
            frame::ipv4_packet(&ipv4::Repr::new(NEIGHBOUR, OWN, ipv4::PROTOCOL_ESP, 0), &esp),
            frame::udp_packet(NEIGHBOUR, 9, OWN, 4_500, &esp),
            frame::udp_packet_v6(NEIGHBOUR_V6, 9, OWN_V6, 4_500, &esp),
        ];
        assert_eq!(packets.map(|it| worker_of(site, &it)), [low_byte % WORKERS; 3]);
    }
}

#[test]
fn esp_reaches_the_worker_of_its_spi_also_after_a_repair_and_after_the_link_was_down() {
    let mut site = site();
    expect_esp_at_its_worker(&mut site);
    assert_eq!(workers_for(&mut site, OWN, 4_500), [0, 1, 2, 3], "IKE is spread");

    site.queues = Queue::reopen_all(site.queues).unwrap();
    expect_esp_at_its_worker(&mut site);

    sh("ip link set eth0 down; ip link set eth0 up
        until ip link show wire | grep -q 'state UP'; do :; done");
    expect_esp_at_its_worker(&mut site);
}

#[test]
fn cleartext_is_spread_by_flow_until_its_destination_is_steered() {
    let mut site = site();
    let v6 = |from| frame::udp_packet_v6(NEIGHBOUR_V6, from, PEER_V6, 80, b"data");
    assert_eq!(workers_for(&mut site, PEER, 80), [0, 1, 2, 3]);
    steer(&site, 0, Destination::Host(PEER.into()), 2);
    assert_eq!(workers_for(&mut site, PEER, 80), [2]);

    assert_eq!(workers_of(&mut site, v6), [0, 1, 2, 3]);
    steer(&site, 0, Destination::Host(PEER_V6.into()), 0);
    assert_eq!(workers_of(&mut site, v6), [0]);
}

#[test]
fn replies_to_a_nat_address_are_steered_by_their_block_of_ports() {
    let mut site = site();
    for (port, worker) in [(64_010, 3), (64_064, 1)] {
        steer(&site, 0, Destination::NatPort(SocketAddrV4::new(OWN, port)), worker);
    }

    let workers = [64_000, 64_063, 64_064, 64_128].map(|port| workers_for(&mut site, OWN, port));
    assert_eq!(workers, [vec![3], vec![3], vec![1], vec![0, 1, 2, 3]]);
    expect_esp_at_its_worker(&mut site);
}

#[test]
fn destination_changes_its_worker_at_most_every_ten_seconds() {
    let mut site = site();
    for (second, wanted, actual) in [(250, 1, 1), (259, 2, 1), (260, 2, 2), (269, 1, 2)] {
        steer(&site, second, Destination::Host(PEER.into()), wanted);
        assert_eq!(worker_of(&mut site, &datagram(PEER, 80)), actual, "at {second} s");
    }
}
