//! Peers that reach the cluster over IPv6.

use super::*;
use holdfast_packet::{frame, icmpv6, ipv4, ipv6};

fn setup() -> Setup {
    Setup { outside_v6: true, ..Setup::default() }
}

/// Returns a simulation whose peer has had one second of steady traffic.
fn served(setup: Setup) -> World {
    let mut world = connect(world(setup));
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, Some(300));
    world.run_for_ms(1_000);
    world
}

#[test]
fn ipv6_tunnel_survives_failover() {
    for (ipv6, transport) in [(false, false), (true, false), (true, true)] {
        let mut world = served(Setup { ipv6, transport, ..setup() });
        let sa = world.peers()[0].sending();
        assert_fast_failover(&mut world);
        let (rekeys, sending) = (world.peers()[0].rekeys(), world.peers()[0].sending());
        assert!(rekeys <= 1 && (rekeys == 0) == (sending == sa), "{rekeys} rekeys");
        assert!(world.peers()[0].refused().is_empty(), "{:?}", world.peers()[0].refused());
        assert_invariants(&mut world);
    }
}

#[test]
fn icmpv6_packet_too_big_sets_the_path_mtu() {
    let mut world = served(setup());
    let owner = owner(&world);
    let child =
        world.node(owner).expect("the member runs").member().state().children().next().cloned();
    let parameters = child.expect("a Child SA").parameters;
    let (std::net::IpAddr::V6(common), std::net::IpAddr::V6(peer)) =
        (parameters.local, parameters.remote)
    else {
        panic!("{parameters:?}")
    };
    let header = ipv6::Repr::new(common, peer, ipv4::PROTOCOL_ESP, 0);
    let esp = frame::ipv6_packet(&header, &parameters.outbound_spi.get().to_be_bytes());
    let report = icmpv6::Repr::PacketTooBig { mtu: 1_300, packet: &esp };
    world.send_from_router(0, &frame::icmpv6_packet(peer, common, &report));
    world.run_for_ms(100);
    let member = world.node(owner).expect("the member runs").member();
    assert_eq!(testing::path_mtus(member).get(&parameters.remote), Some(&1_300));
}
