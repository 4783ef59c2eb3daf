//! Path MTU discovery: which ICMP errors are accepted, and how long they are remembered.

use super::*;
use holdfast_member::MemberEvent;
use holdfast_member::limits;
use holdfast_packet::{frame, icmp, ipv4};
use std::net::{IpAddr, Ipv4Addr};

const ROUTER: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);

/// Builds an ICMP Fragmentation Needed error that quotes an ESP packet with this SPI from `common`
/// to `peer`.
fn report(common: Ipv4Addr, peer: Ipv4Addr, spi: u32, mtu: u16) -> Vec<u8> {
    let esp = [spi.to_be_bytes(), [0; 4]].concat();
    let quoted = frame::ipv4_packet(&ipv4::Repr::new(common, peer, ipv4::PROTOCOL_ESP, 0), &esp);
    let message = icmp::Repr::FragmentationNeeded { mtu, packet: &quoted };
    frame::icmp_packet(ROUTER, common, &message)
}

#[test]
fn path_mtu_is_learned_only_from_icmp_that_quotes_our_esp_and_later_expires() {
    // A single member keeps ten minutes of virtual time cheap.
    let mut world = connected(Setup { peers: 2, members: 1, ..Setup::default() });
    world.run_for_ms(500);
    let first = owner(&world);
    let member = world.node(first).unwrap().member();
    let common = testing::common_address(member);
    let child = member.state().children().next().unwrap();
    let IpAddr::V4(peer) = child.parameters.remote else { panic!("{child:?}") };
    let spi = child.parameters.outbound_spi.get();
    let narrow = |world: &World| count(world, |e| matches!(e, MemberEvent::PathNarrow { .. }));
    let paths = |world: &World| testing::path_mtus(world.node(first).unwrap().member());
    for forged in [
        report(common, peer, spi ^ 1, 1400),
        report(common, ROUTER, spi, 1400),
        report(ROUTER, peer, spi, 1400),
        report(common, peer, spi, limits::PATH_MTU_MIN - 1),
    ] {
        world.send_from_router(0, &forged);
        world.run_for_ms(50);
    }
    assert_eq!(narrow(&world), 0);
    world.send_from_router(0, &report(common, peer, spi, 1400));
    world.run_for_ms(50);
    assert_eq!(paths(&world), std::collections::BTreeMap::from([(peer.into(), 1400)]));
    // No traffic is needed while the entry expires.
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, None));
    world.run_for_ms(limits::PATH_MEMORY_MS);
    assert!(paths(&world).is_empty());
    assert_eq!(narrow(&world), 1);
    assert_invariants(&mut world);
}
