//! Peers that reach the cluster over IPv6.

use super::*;
use holdfast_cluster::level;
use holdfast_ipsec::Mode;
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

/// Restarts these members with a release that supports every feature level.
fn upgrade(world: &mut World, members: &[u64]) {
    for id in members.iter().copied().map(MemberId) {
        world.edit(id, |config| config.level_max = u32::MAX);
        world.restart(id, false).expect("the member starts");
        world.run_for_ms(1_000);
    }
}

/// Checks the fallback from transport mode to tunnel mode. The cluster does not negotiate a kind of
/// SA until every member is known to be able to read its record.
#[test]
fn transport_mode_falls_back_to_tunnel_mode_until_all_nodes_are_known_to_support_it() {
    let level_max = level::TRANSPORT - 1;
    let mut world = world(Setup { transport: true, level_max, ..Setup::default() });
    world.run_for_ms(500);
    upgrade(&mut world, &[1, 2]);
    let mut world = connect(world);
    let modes = |world: &World| -> Vec<Mode> {
        let state = world.node(owner(world)).expect("the member runs").member().state();
        state.children().map(|child| child.parameters.mode).collect()
    };
    assert_eq!(modes(&world), [Mode::Tunnel]);
    upgrade(&mut world, &[3]);
    let now = world.now();
    world.peers_mut()[0].delete_ike(now);
    world.run_for_ms(500);
    let mut world = connect(world);
    assert_eq!(modes(&world), [Mode::Transport { checksum_change: 0 }]);
    assert_invariants(&mut world);
}

#[test]
fn ipv6_peers_cannot_connect_until_all_cluster_nodes_are_known_to_support_ipv6() {
    let mut world = world(Setup { level_max: level::IPV6_OUTSIDE - 1, ..setup() });
    world.run_for_ms(500);
    upgrade(&mut world, &[1, 2]);
    let now = world.now();
    world.peers_mut()[0].connect(now);
    world.run_for_ms(1_000);
    assert!(!world.peers()[0].is_connected());
    upgrade(&mut world, &[3]);
    world.run_for_ms(4_000);
    assert!(world.peers()[0].is_connected(), "the peer kept retransmitting");
}
