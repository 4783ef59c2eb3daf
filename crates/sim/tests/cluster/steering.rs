//! A packet reaches the worker of its SA without a hand-off, on NICs with the limits of each DPDK
//! driver.

use super::*;
use holdfast_datapath::Metric;
use holdfast_ike::{EspKinds, Start};
use holdfast_member::steering::RssLimits;
use holdfast_packet::rss::STANDARD_KEY;
use holdfast_sim::world::{Driver, KeyUpdate, SpiRules};
use holdfast_sim::world::{Nic, toeplitz};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

const WORKERS: u32 = 4;
const NONE: EspKinds = EspKinds { plain: [false; 2], in_udp: [false; 2] };
const PLAIN: EspKinds = EspKinds { plain: [true; 2], ..NONE };
const IN_UDP: EspKinds = EspKinds { in_udp: [true; 2], ..NONE };
const ALL: EspKinds = EspKinds { plain: [true; 2], in_udp: [true; 2] };

const fn driver(name: &'static str, key_bytes: u8, table_entries: u16, hashes: EspKinds) -> Driver {
    let rss = RssLimits { key_bytes, table_entries, hashes, has_standard_key: false };
    Driver { name, rss, key_update: KeyUpdate::Applied, spi_rules: SpiRules::Refused }
}

const fn vmxnet3(name: &'static str, hashes: EspKinds) -> Driver {
    let rss = RssLimits { key_bytes: 0, table_entries: 64, hashes, has_standard_key: true };
    Driver { name, rss, key_update: KeyUpdate::Refused, spi_rules: SpiRules::Refused }
}

const I40E: Driver = driver("i40e", 52, 512, ALL);
const MLX5: Driver = Driver { spi_rules: SpiRules::Accepted, ..driver("mlx5", 40, 4, ALL) };

/// Models of the NIC drivers of DPDK 22.11 with four queues, each with the kinds of ESP that the
/// NIC delivers directly to the SA's worker.
const DRIVERS: [(Driver, EspKinds); 13] = [
    (driver("igb, virtio with RSS, bnxt, ixgbe", 40, 128, ALL), ALL),
    (driver("ixgbe on an X550", 40, 512, ALL), ALL),
    (I40E, ALL),
    (driver("iavf", 52, 64, ALL), ALL),
    (driver("ice", 52, 2_048, ALL), ALL),
    (
        Driver {
            spi_rules: SpiRules::WithoutUdpPort,
            ..driver("ice with ESP rules", 52, 512, ALL)
        },
        ALL,
    ),
    (MLX5, ALL),
    (Driver { name: "mlx5 without rules in UDP", spi_rules: SpiRules::PlainOnly, ..MLX5 }, ALL),
    (driver("ena", 40, 128, IN_UDP), IN_UDP),
    (vmxnet3("vmxnet3 version 4", ALL), ALL),
    (vmxnet3("vmxnet3 version 3", PLAIN), PLAIN),
    (driver("e1000e, virtio without RSS, af_packet", 0, 0, NONE), NONE),
    (
        Driver {
            key_update: KeyUpdate::Refused,
            ..driver("a bond of ixgbe and i40e", 40, 128, ALL)
        },
        NONE,
    ),
];

fn setup(nic: Driver) -> Setup {
    Setup { members: 1, targets: 2, peers: 6, workers: WORKERS, nic: Some(nic), ..Setup::default() }
}

/// Returns the number of ESP packets that the owner's workers hand to each other while every peer
/// is being answered.
fn esp_handoffs(world: &mut World) -> u64 {
    let so_far = |world: &World| {
        let workers = || world.node(owner(world)).unwrap().counters();
        // All replies arrive at the first worker, which hands off the replies that other workers
        // encrypt.
        let replies: u64 = workers().skip(1).map(|it| it.metric(Metric::Sealed)).sum();
        workers().map(|it| it.metric(Metric::HandedOff)).sum::<u64>().cast_signed()
            - replies.cast_signed()
    };
    let (start, before) = (world.now(), so_far(world));
    world.run_for_ms(10);
    assert!(world.peers().iter().all(|peer| peer.was_answered_since(start)));
    u64::try_from(so_far(world) - before).unwrap()
}

/// Returns the peer and the worker of each Child SA.
fn workers_of_sas(world: &World) -> BTreeSet<(IpAddr, u32)> {
    let children = world.node(owner(world)).unwrap().member().state().children();
    children
        .map(|it| (it.parameters.remote, it.parameters.inbound_spi.worker(WORKERS - 1)))
        .collect()
}

fn rekey_all(world: &mut World) {
    let (now, before) = (world.now(), world.peers().iter().map(Peer::sending).collect::<Vec<_>>());
    world.peers_mut().iter_mut().for_each(|peer| peer.rekey(now));
    world.run_for_ms(100);
    assert!(world.peers().iter().zip(before).all(|(peer, before)| peer.sending() != before));
}

/// Gives every peer another NAT port, and waits until the owner has followed.
fn remap_all(world: &mut World) {
    let now = world.now();
    for peer in world.peers_mut() {
        peer.set_traffic(now, Some(4_000));
        peer.remap();
    }
    // An owner does not move an SA to another worker before its first scan of the flows.
    world.run_for_ms(holdfast_member::limits::FIRST_FLOW_SCAN_MS + 500);
}

#[test]
fn simulated_nic_computes_the_rss_hashes_of_microsofts_verification_suite() {
    let cases: [(&str, &str, [u32; 2]); 4] = [
        ("66.9.149.187:2794", "161.142.100.80:1766", [0x323e_8fc2, 0x51cc_c178]),
        ("199.92.111.2:14230", "65.69.140.83:4739", [0xd718_262a, 0xc626_b0ea]),
        ("[3ffe:2501:200:1fff::7]:2794", "[3ffe:2501:200:3::1]:1766", [0x2cc1_8cd5, 0x4020_7d3d]),
        ("[3ffe:501:8::260:97ff:fe40:efab]:14230", "[ff02::1]:4739", [0x0f0c_461c, 0xdde5_1bbf]),
    ];
    for (source, destination, expected) in cases {
        let ends = [source, destination].map(|end| end.parse::<SocketAddr>().unwrap());
        let addresses = ends.map(|end| match end.ip() {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        });
        let ports = ends.map(|end| end.port().to_be_bytes()).concat();
        let inputs = [addresses.concat(), [addresses.concat(), ports].concat()];
        assert_eq!(inputs.map(|input| toeplitz(&STANDARD_KEY[..40], &input)), expected, "{source}");
    }
}

#[test]
fn esp_reaches_its_worker_directly_if_the_nic_supports_rss_or_spi_flow_rules() {
    for (nic, direct) in DRIVERS {
        for (nat, kinds) in [(false, direct.plain), (true, direct.in_udp)] {
            for (outside_v6, is_direct) in [false, true].into_iter().zip(kinds) {
                let mut world = connected(Setup { nat, outside_v6, ..setup(nic) });
                assert_eq!(esp_handoffs(&mut world) == 0, is_direct);
                let used: BTreeSet<u32> = workers_of_sas(&world).iter().map(|sa| sa.1).collect();
                assert!(used.len() > 1, "all SAs are on worker {used:?}");
            }
        }
    }
}

#[test]
fn sas_are_assigned_to_workers_by_rss_hash_only_with_a_power_of_two_of_several_workers() {
    assert_eq!([1, 3, 32].map(|workers| Nic::start(I40E, workers).1.by_hash), [NONE, NONE, ALL]);
}

#[test]
fn esp_reaches_its_worker_by_rss_if_accepted_flow_rules_never_match() {
    for nat in [false, true] {
        let nic = Driver { spi_rules: SpiRules::Ineffective, ..MLX5 };
        assert_eq!(esp_handoffs(&mut connected(Setup { nat, ..setup(nic) })), 0);
    }
}

fn is_steering_reported(world: &mut World) -> bool {
    let notices = status(world, owner(world)).notices;
    notices.iter().any(|notice| notice.what.contains("to the wrong workers"))
}

#[test]
fn traffic_flows_and_status_has_a_notice_when_a_nic_does_not_steer_as_its_driver_promised() {
    let ignored = Driver { key_update: KeyUpdate::Ignored, ..I40E };
    let without_rss = driver("af_packet", 0, 0, NONE);
    let broken = Driver { spi_rules: SpiRules::Ineffective, ..ignored };
    let dead_rules = Driver { spi_rules: SpiRules::Ineffective, ..without_rss };
    for (nic, is_reported) in
        [(ignored, true), (broken, true), (dead_rules, true), (without_rss, false)]
    {
        let mut world = connected(setup(nic));
        assert!(esp_handoffs(&mut world) > 0);
        world.run_for_ms(3_000);
        assert_eq!(is_steering_reported(&mut world), is_reported, "{nic:?}");
        assert_invariants(&mut world);
    }
}

#[test]
fn nic_steers_esp_of_cluster_initiated_tunnels_to_the_right_worker() {
    // A random SPI would fit one time in four.
    for seed in 1..=4 {
        let mut world = world(Setup { seed, peers: 1, start: Some(Start::Now), ..setup(I40E) });
        world.run_until(TIMEOUT_MS, |world| world.peers()[0].sending().is_some()).expect("an SA");
        let now = world.now();
        world.peers_mut()[0].set_traffic(now, Some(2_000));
        world.run_for_ms(200);
        assert_eq!(esp_handoffs(&mut world), 0);
    }
}

#[test]
fn sa_moves_to_the_right_worker_at_the_next_rekey_after_a_nat_port_change() {
    let mut world = connected(Setup { nat: true, ..setup(I40E) });
    remap_all(&mut world);
    assert!(esp_handoffs(&mut world) > 0 && !is_steering_reported(&mut world));
    rekey_all(&mut world);
    assert_eq!(esp_handoffs(&mut world), 0);
    assert_invariants(&mut world);
}

#[test]
fn rekey_does_not_move_an_sa_to_another_worker_while_its_flows_wait_for_a_silent_backend() {
    let mut world = connected(Setup { nat: true, ..setup(I40E) });
    world.run_for_ms(100);
    // The flows of a silent target wait for it, although the table no longer names it.
    world.target_mut(0).unwrap().on = false;
    remap_all(&mut world);
    world.run_for_ms(3_000);
    let before = workers_of_sas(&world);
    rekey_all(&mut world);
    assert_eq!(workers_of_sas(&world), before);
}

#[test]
fn nic_steers_esp_to_the_right_worker_on_a_successor_with_more_workers() {
    let mut world = world(Setup { members: 3, ..setup(I40E) });
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("an owner");
    let first = owner(&world);
    for id in (1..=3).map(MemberId).filter(|id| *id != first) {
        world.edit(id, |config| {
            let traffic = config.traffic.as_mut().unwrap();
            (traffic.workers, traffic.ike.workers) = (16, 16);
        });
        world.restart(id, false).unwrap();
        world.run_for_ms(500);
    }
    let mut world = connect(world);
    assert_eq!(owner(&world), first);
    let spis = |world: &World| world.peers().iter().map(Peer::sending).collect::<Vec<_>>();
    let before = spis(&world);
    world.run_for_ms(100);
    ask(&mut world, first, OperatorRequest::handover(None));
    world.run_for_ms(200);
    assert_eq!(world.node(owner(&world)).unwrap().counters().count(), 16);
    assert_eq!((esp_handoffs(&mut world), spis(&world)), (0, before));
}

#[test]
fn parallel_child_sas_of_one_peer_each_use_a_different_worker_also_after_a_rekey() {
    let mut world = connected(Setup { peers: 1, per_worker: true, ..setup(I40E) });
    for _ in 1..WORKERS {
        let now = world.now();
        world.peers_mut()[0].add_pair(now);
        world.run_for_ms(50);
    }
    for _ in 0..WORKERS {
        assert_eq!(workers_of_sas(&world).len(), 4);
        rekey_all(&mut world);
    }
}

/// Returns the packets that change workers in either direction while every peer is being answered.
fn all_handoffs(world: &mut World) -> u64 {
    let so_far = |world: &World| -> u64 {
        world.node(owner(world)).unwrap().counters().map(|it| it.metric(Metric::HandedOff)).sum()
    };
    let (start, before) = (world.now(), so_far(world));
    world.run_for_ms(10);
    assert!(world.peers().iter().all(|peer| peer.was_answered_since(start)));
    so_far(world) - before
}

#[test]
fn replies_to_nat_ports_reach_their_worker_also_after_a_rekey_and_a_switchover() {
    let with_nat = |inside| Setup {
        members: 3,
        source_nat: true,
        phones: true,
        inside_nic: Some(inside),
        ..setup(I40E)
    };
    assert!(all_handoffs(&mut connected(with_nat(vmxnet3("vmxnet3", ALL)))) > 0);

    let mut world = connected(with_nat(I40E));
    assert_eq!(all_handoffs(&mut world), 0);
    rekey_all(&mut world);
    assert_eq!(all_handoffs(&mut world), 0);

    let first = owner(&world);
    ask(&mut world, first, OperatorRequest::handover(None));
    world.run_for_ms(200);
    assert_ne!(owner(&world), first);
    assert_eq!(all_handoffs(&mut world), 0);
    assert_invariants(&mut world);
}

#[test]
fn packets_for_a_site_reach_its_worker_if_the_nic_has_flow_rules() {
    let handoffs = |inside| {
        let site =
            |seed| Setup { seed, peers: 1, subnets: 1, inside_nic: Some(inside), ..setup(I40E) };
        (1..=4).map(|seed| all_handoffs(&mut connected(site(seed)))).sum::<u64>()
    };

    assert!(handoffs(I40E) > 0);
    assert_eq!(handoffs(MLX5), 0);
}
