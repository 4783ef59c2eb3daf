//! Source NAT: port blocks in the log, and mappings that survive the loss of the owner.

use super::settings::{all_use, change, configured, edit};
use super::*;
use holdfast_cluster::{MemberRecord, SessionPosition, State};
use holdfast_packet::{Nanos, frame};
use holdfast_sim::world::{BEYOND, NAT_ADDRESSES};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

/// The inner endpoint of each NAT address and port.
type Flows = BTreeMap<SocketAddrV4, SocketAddrV4>;

/// The own inside address of member 1.
const OWN: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 201);

fn set_traffic(world: &mut World, peers: &[usize], interval_us: Option<u64>) {
    let now = world.now();
    peers.iter().for_each(|peer| world.peers_mut()[*peer].set_traffic(now, interval_us));
}

/// Makes only these peers send on each of their 64 source ports, and returns the flows that passed.
fn send(world: &mut World, peers: &[usize]) -> Flows {
    set_traffic(world, &[0, 1, 2], None);
    world.run_for_ms(1);
    let since = world.now();
    set_traffic(world, peers, Some(500));
    world.run_for_ms(40);
    set_traffic(world, peers, None);
    world.nat_flows(since)
}

fn try_to_open(world: &mut World, peers: &[usize]) -> Flows {
    peers.iter().for_each(|peer| world.peers_mut()[*peer].new_flows());
    send(world, peers)
}

fn open(world: &mut World) -> Flows {
    let flows = try_to_open(world, &[0, 1, 2]);
    assert_eq!(flows.len(), 3 * 64);
    flows
}

fn crash_owner(world: &mut World) {
    world.kill(owner(world));
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("a new owner");
    world.run_for_ms(20);
}

fn state(world: &World) -> &State {
    world.node(owner(world)).unwrap().member().state()
}

fn addresses(flows: &Flows) -> Vec<Ipv4Addr> {
    flows.keys().map(|it| *it.ip()).collect::<BTreeSet<_>>().into_iter().collect()
}

fn set(world: &mut World, name: &str, text: &str) {
    let revision = state(world).settings().generation() + 1;
    change(world, owner(world), edit(name, Some(text)));
    world.run_until(TIMEOUT_MS, |world| all_use(world, revision)).expect("the new revision");
    world.run_for_ms(300);
}

fn wait_for_successor(world: &mut World, id: MemberId) {
    for _ in 0..TIMEOUT_MS / 10 {
        world.run_for_ms(10);
        let cluster = status(world, owner(world)).cluster;
        if cluster.change.is_none()
            && cluster.members.iter().any(|it| it.id == id && it.is_successor)
        {
            return;
        }
    }
    panic!("member {id} does not become ready");
}

#[test]
fn nat_ports_are_granted_at_login_and_ahead_of_need_and_are_in_the_session_log() {
    let mut world = world(Setup::with_source_nat());
    world.run_for_ms(500);
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.connect(now));
    world.run_for_ms(50);
    assert_eq!(state(&world).nat().blocks(), 3);
    let flows: Flows = (0..4).flat_map(|_| open(&mut world)).collect();
    world.run_for_ms(1);
    assert!(world.peers().iter().all(|peer| peer.unanswered_since(Nanos::ZERO) == 0));
    assert_eq!(addresses(&flows), NAT_ADDRESSES);
    let pairs: BTreeSet<_> = flows.iter().map(|(outer, inner)| (outer.ip(), inner.ip())).collect();
    assert_eq!(pairs.len(), 3, "each peer has one address");
    for (external, inner) in flows {
        let records = state(&world).sessions().log().after(SessionPosition::default());
        let having = records.filter(|(_, record)| {
            let mut ranges =
                record.usage.nat.iter().filter(|it| it.address == external.ip().to_bits());
            ranges.any(|it| it.numbers().contains(&(u32::from(external.port()) / 64)))
        });
        let peers: BTreeSet<_> = having.map(|(_, record)| record.peer.inner.concat()).collect();
        assert_eq!(peers, [inner.ip().to_string()].into());
    }
    assert_eq!(&State::restore(&state(&world).snapshot()).unwrap(), state(&world));
    assert_invariants(&mut world);
}

#[test]
fn nat_ports_keep_up_with_a_rush_of_200_peers_if_commits_take_20_ms() {
    /// The time in which a peer sends on each of its 64 source ports: 400 new flows a second.
    const ROUND_MS: u64 = 160;
    let timing = holdfast_replica::Timing::RELAXED;
    let setup = Setup {
        swarm_peers: 200,
        held_packets: 16_384,
        timing,
        sync_us: 20_000,
        ..Setup::with_source_nat()
    };
    let mut world = connected(setup);
    world.connect_swarm(2_000, 10_000_000).expect("all peers connect");
    world.run_for_ms(500);
    let start = world.now();
    world.change_swarm(|peer| peer.set_traffic(start, Some(ROUND_MS * 1_000 / 64)));
    for _ in 0..3 {
        world.change_swarm(Peer::new_flows);
        world.run_for_ms(ROUND_MS);
    }
    let end = world.now();
    world.change_swarm(|peer| peer.set_traffic(end, None));
    world.run_for_ms(100);
    assert_eq!(world.swarm().iter().map(|peer| peer.unanswered_since(start)).sum::<u64>(), 0);
    assert!(world.nat_flows(start).len() >= 200 * 3 * 64);
    assert_invariants(&mut world);
}

#[test]
fn nat_delivery_gives_ports_at_login_before_any_flow() {
    let (delivery, setup) = (holdfast_member::Delivery::Nat, Setup::with_source_nat());
    let mut world = world(Setup { delivery, source_nat: false, ..setup });
    world.run_for_ms(500);
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.connect(now));
    world.run_for_ms(50);
    assert_eq!(state(&world).nat().blocks(), 3);
}

#[test]
fn nat_flows_keep_their_ports_through_rekeys_and_a_new_login() {
    let mut world = connected(Setup { workers: 2, ..Setup::with_source_nat() });
    let flows = open(&mut world);
    world.peers_mut().iter_mut().for_each(Peer::keep_reconnecting);
    for step in [Peer::rekey, Peer::rekey_ike, Peer::rekey, Peer::delete_ike] {
        let now = world.now();
        world.peers_mut().iter_mut().for_each(|peer| step(peer, now));
        world.run_for_ms(200);
        assert_eq!(world.broken_nat_flows(&flows), 0);
        assert_eq!(send(&mut world, &[0, 1, 2]), flows);
    }
    assert_invariants(&mut world);
}

#[test]
fn nat_flows_of_100_ms_survive_two_crashes_in_a_row_while_only_the_server_sends() {
    for (seed, loss_per_mille) in seeds(8).zip([0, 50].into_iter().cycle()) {
        let mut world = connected(Setup { seed, members: 5, ..Setup::with_source_nat() });
        world.run_for_ms(500);
        world.set_loss(loss_per_mille);
        let flows = open(&mut world);
        world.run_for_ms(90);
        world.set_loss(0);
        crash_owner(&mut world);
        crash_owner(&mut world);
        assert_eq!(world.broken_nat_flows(&flows), 0);
        world.run_for_ms(1_000);
        assert_eq!(send(&mut world, &[0, 1, 2]), flows);
        for _ in 0..3 {
            open(&mut world);
        }
        assert_invariants(&mut world);
    }
}

#[test]
fn switchover_keeps_even_the_newest_nat_flows() {
    let mut world = connected(Setup { workers: 2, ..Setup::with_source_nat() });
    for offset_us in moments(10_000, 1_100) {
        world.run_for_ms(500);
        let (since, before) = (world.now(), owner(&world));
        world.peers_mut().iter_mut().for_each(Peer::new_flows);
        set_traffic(&mut world, &[0, 1, 2], Some(500));
        world.run_for_us(5_000 + offset_us);
        ask(&mut world, before, OperatorRequest::handover(None));
        set_traffic(&mut world, &[0, 1, 2], None);
        world.run_for_ms(20);
        assert_ne!(owner(&world), before);
        assert_eq!(world.broken_nat_flows(&world.nat_flows(since)), 0);
    }
    assert_invariants(&mut world);
}

#[test]
fn member_that_joined_restarted_or_lost_its_link_has_all_nat_flows_when_it_is_ready() {
    for case in ["joined", "restarted", "lost its link"] {
        let mut world = connected(Setup { witnesses: 1, ..Setup::with_source_nat() });
        let mut flows = open(&mut world);
        let (first, mut standby) = (owner(&world), MemberId(3 - owner(&world).0));
        wait_for_successor(&mut world, standby);
        if case == "lost its link" {
            world.isolate(standby)
        } else {
            world.kill(standby)
        }
        flows.extend(open(&mut world));
        world.run_for_ms(1_200);
        flows.extend(open(&mut world));
        match case {
            "joined" => {
                let gone = std::mem::replace(&mut standby, MemberId(4));
                world.join(standby).unwrap();
                let record = MemberRecord::new(world.address(standby), false);
                world.ask(
                    first,
                    OperatorRequest::change_members(Some((standby, record)), Some(gone)),
                );
            }
            "restarted" => world.restart(standby, false).unwrap(),
            _ => world.heal(),
        }
        wait_for_successor(&mut world, standby);
        crash_owner(&mut world);
        assert_eq!((owner(&world), world.broken_nat_flows(&flows)), (standby, 0), "{case}");
        assert_invariants(&mut world);
    }
}

#[test]
fn new_nat_address_takes_new_flows_and_only_the_machines_own_address_keeps_its_flows() {
    let mut world = configured(Setup { members: 1, ..Setup::with_source_nat() });
    let removed = open(&mut world);
    set(&mut world, "nat.addresses", &OWN.to_string());
    assert_eq!(world.broken_nat_flows(&removed), removed.len());
    let own = open(&mut world);
    assert!(own.keys().all(|it| *it.ip() == OWN && it.port() >= 61_000), "{own:?}");
    let floating = Ipv4Addr::new(192, 0, 2, 112);
    set(&mut world, "nat.addresses", &floating.to_string());
    assert_eq!(send(&mut world, &[0, 1, 2]), own);
    assert_eq!(addresses(&open(&mut world)), [floating]);
    assert_eq!(world.broken_nat_flows(&own), 0);
    assert_invariants(&mut world);
}

#[test]
fn peer_at_its_share_of_nat_ports_is_reported_and_leaves_ports_for_others() {
    let mut world = configured(Setup { members: 1, ..Setup::with_source_nat() });
    set(&mut world, "nat.host_ports", "65024-65535");
    set(&mut world, "nat.addresses", &OWN.to_string());
    for _ in 0..6 {
        try_to_open(&mut world, &[0]);
    }
    assert_eq!(try_to_open(&mut world, &[0]), Flows::new());
    assert_eq!(send(&mut world, &[1, 2]).len(), 2 * 64);
    let status = status(&mut world, MemberId(1));
    assert!(status.notices.iter().any(|it| it.what.contains("NAT ports")), "{status:?}");
    assert_eq!((status.problems, status.facts.nat_ports), (vec![], 512));
    assert_eq!(count(&world, |it| matches!(it, MemberEvent::NatPortsExhausted { .. })), 1);
    assert_invariants(&mut world);
}

#[test]
fn more_host_ports_or_nat_addresses_cure_a_shortage_of_nat_ports() {
    let addresses = format!("{OWN} {}", NAT_ADDRESSES[0]);
    for (ports, peers, code, option, value) in [
        // Peer 0 stays on the address on which it has ports, so only wider ports help it.
        ("65472-65535", &[1, 2][..], "nat_ports_exhausted", "nat.addresses", &*addresses),
        ("65472-65535", &[0, 1], "nat_ports_exhausted", "nat.host_ports", "10000-29999"),
        ("65024-65535", &[0], "nat_share_exhausted", "nat.host_ports", "10000-29999"),
    ] {
        let mut world = configured(Setup { members: 1, ..Setup::with_source_nat() });
        let advice = |world: &mut World| {
            let StatusReply { problems, notices, .. } = status(world, MemberId(1));
            problems.into_iter().chain(notices).find(|it| it.code == code).map(|it| it.next_action)
        };
        set_traffic(&mut world, &[0, 1, 2], None);
        set(&mut world, "nat.host_ports", ports);
        set(&mut world, "nat.addresses", &OWN.to_string());
        send(&mut world, &[0]);
        for _ in 0..8 {
            try_to_open(&mut world, peers);
        }
        assert!(advice(&mut world).expect(code).contains(option));
        set(&mut world, option, value);
        world.run_for_ms(61_000);
        assert_eq!(try_to_open(&mut world, peers).len(), 64 * peers.len());
        assert_eq!(advice(&mut world), None);
    }
}

#[test]
fn nat_ports_of_a_departed_peer_go_to_a_waiting_peer_only_after_the_quarantine() {
    let mut world =
        configured(Setup { members: 1, small_numbers: true, ..Setup::with_source_nat() });
    set_traffic(&mut world, &[0, 1, 2], None);
    set(&mut world, "nat.host_ports", "65472-65535");
    set(&mut world, "nat.addresses", &OWN.to_string());
    let first = send(&mut world, &[0]);
    world.log_out(0);
    let left = world.now().plus_ms(1);
    set_traffic(&mut world, &[1], Some(5_000));
    world.run_for_ms(800);
    assert_eq!((world.broken_nat_flows(&first), world.nat_flows(left)), (64, Flows::new()));
    assert!(problems(&mut world, MemberId(1)).iter().any(|(_, fix)| fix.contains("nat.addresses")));
    assert_eq!(status(&mut world, MemberId(1)).facts.nat_ports_free, 0);
    world.run_for_ms(1_500);
    assert!(send(&mut world, &[1]).keys().eq(first.keys()));
    assert_invariants(&mut world);
}

#[test]
fn idle_peer_gives_its_last_nat_ports_to_a_peer_that_needs_them() {
    let mut world = world(Setup {
        members: 1,
        small_numbers: true,
        shared_settings: true,
        ..Setup::with_source_nat()
    });
    world.run_until(TIMEOUT_MS, |world| all_use(world, 1)).expect("the first revision");
    set(&mut world, "nat.host_ports", "65472-65535");
    set(&mut world, "nat.addresses", &OWN.to_string());
    for peer in 0..2 {
        let now = world.now();
        world.peers_mut()[peer].connect(now);
        world.run_for_ms(50);
    }
    assert_eq!(send(&mut world, &[1]).len(), 0);
    world.run_for_ms(2_700);
    assert_eq!(send(&mut world, &[1]).len(), 64);
    assert_invariants(&mut world);
}

#[test]
fn simulator_reports_a_reply_that_reaches_the_wrong_peer_through_a_port_granted_twice() {
    let mut world = configured(Setup {
        mutation: Some(holdfast_sim::Mutation::NatPortsForgotten),
        ..Setup::with_source_nat()
    });
    set(&mut world, "nat.addresses", &NAT_ADDRESSES[0].to_string());
    let mut flows: Flows = (0..2).flat_map(|_| open(&mut world)).collect();
    crash_owner(&mut world);
    world.run_for_ms(1_000);
    let is_caught = |world: &World| {
        world.checks().violations().iter().any(|it| it.to_string().starts_with("ReplyToWrongPeer"))
    };
    // Only the first few violations are kept, so the replies follow the first shared port.
    for peer in [0, 1, 2].repeat(8) {
        flows.extend(world.nat_flows(Nanos::ZERO));
        world.peers_mut()[peer].new_flows();
        set_traffic(&mut world, &[peer], Some(500));
        let is_shared = world.run_until(40, |world| !world.checks().violations().is_empty());
        set_traffic(&mut world, &[peer], None);
        if is_shared.is_some() {
            break;
        }
    }
    assert!(!is_caught(&world));
    world.broken_nat_flows(&flows);
    assert!(is_caught(&world), "{:?}", world.checks().violations());
}

#[test]
fn only_the_machine_that_has_a_nat_address_as_its_own_can_be_the_owner() {
    let mut world = configured(Setup::with_source_nat());
    world.run_for_ms(500);
    let standby = owner(&world).0 % 3 + 1;
    set(&mut world, "nat.addresses", &format!("192.0.2.{}", 200 + standby));
    world.run_for_ms(1_000);
    assert_eq!(owner(&world), MemberId(standby));
    let problems = problems(&mut world, MemberId(standby));
    assert!(problems.iter().any(|(what, _)| what.contains("a NAT address")), "{problems:?}");
    assert_invariants(&mut world);
}

#[test]
fn owner_announces_the_current_nat_addresses_and_answers_arp_for_them() {
    let mut world = configured(Setup::with_source_nat());
    set_traffic(&mut world, &[0, 1, 2], None);
    crash_owner(&mut world);
    let (owner, [removed, _], added) =
        (world.owner(), NAT_ADDRESSES, Ipv4Addr::new(192, 0, 2, 112));
    assert_eq!(world.take_claim(removed), owner);
    world.run_for_ms(1_200);
    set(&mut world, "nat.addresses", &added.to_string());
    for (address, expected) in [(added, owner), (removed, None)] {
        assert_eq!(world.take_claim(address), owner);
        world.ask_for(address);
        world.run_for_ms(1);
        assert_eq!(world.take_claim(address), expected);
    }
    assert_invariants(&mut world);
}

#[test]
fn existing_flows_leave_a_nat_address_that_their_connection_may_no_longer_use() {
    let mut world = configured(Setup { members: 1, ..Setup::with_source_nat() });
    let mut flows = open(&mut world);
    let [kept, withdrawn] = NAT_ADDRESSES;
    set(&mut world, "connection.peers", &format!("10.77.0.0/16\nsource_nat = {kept}"));
    flows.retain(|external, _| *external.ip() == withdrawn);
    assert_eq!(world.broken_nat_flows(&flows), 2 * 64);
    assert_eq!(addresses(&send(&mut world, &[0, 1, 2])), [kept]);
    assert_invariants(&mut world);
}

#[test]
fn new_gateway_serves_its_whole_pool_and_skips_the_ports_of_its_machine() {
    for (peers, each) in [(250, 30), (250, 45), (50, 200)] {
        let setup = Setup { members: 1, peers, shared_settings: true, ..Setup::with_source_nat() };
        let mut world = world(setup);
        world.run_until(TIMEOUT_MS, |world| all_use(world, 1)).expect("the first revision");
        set(&mut world, "nat.host_ports", holdfast_member::NatConfig::WIDE_HOST_PORTS);
        set(&mut world, "nat.addresses", &OWN.to_string());
        let is_machines = |port: &u16| port.is_multiple_of(100) || (10_200..10_500).contains(port);
        let used = (10_000..32_768).filter(is_machines).flat_map(|port| [(6, port), (17, port)]);
        let report = holdfast_member::HostReport {
            side: holdfast_packet::Side::Inside,
            address: OWN,
            ports: holdfast_datapath::SkippedPorts::new(used).into(),
            problems: Vec::new(),
            notices: Vec::new(),
        };
        world.input(MemberId(1), holdfast_member::Input::HostReport(report));
        // Each user is busy before the next one logs in.
        for peer in 0..world.peers().len() {
            let now = world.now();
            world.peers_mut()[peer].connect(now);
            world.run_until(TIMEOUT_MS, |it| it.peers()[peer].is_connected()).expect("a login");
            world.run_for_ms(10);
            set_traffic(&mut world, &[peer], Some(500));
            for _ in 0..each {
                world.peers_mut()[peer].new_flows();
                world.run_for_us(500);
            }
            set_traffic(&mut world, &[peer], None);
        }
        world.run_for_ms(50);
        assert!(world.peers().iter().all(|peer| peer.unanswered_since(Nanos::ZERO) == 0));
        let flows = world.nat_flows(Nanos::ZERO);
        assert!(flows.len() >= world.peers().len() * each, "{} flows", flows.len());
        assert!(!flows.keys().any(|it| is_machines(&it.port())));
        assert_invariants(&mut world);
    }
}

/// Returns a site whose primary and backup routers are the peers 0 and 1, with both tunnels up.
fn site_with_backup(setup: Setup) -> World {
    let start = Some(holdfast_ike::Start::Now);
    let mut world = world(Setup { subnets: 1, start, in_reserve: true, peers: 2, ..setup });
    let are_up = |world: &World| world.peers().iter().all(|peer| peer.sending().is_some());
    world.run_until(TIMEOUT_MS, are_up).expect("both tunnels");
    world.run_for_ms(500);
    world
}

/// Opens 64 flows of a host behind the primary router.
fn open_at_site(world: &mut World) -> Flows {
    let since = world.now();
    world.peers_mut()[0].new_flows();
    set_traffic(world, &[0], Some(500));
    world.run_for_ms(40);
    set_traffic(world, &[0], None);
    world.run_for_ms(100);
    world.nat_flows(since)
}

#[test]
fn nat_flows_move_to_a_backup_tunnel_after_a_restart_of_each_member() {
    let mut world = site_with_backup(Setup::with_source_nat());
    let flows = open_at_site(&mut world);
    assert_eq!(flows.len(), 64);

    for id in [1, 2, 3].map(MemberId) {
        world.restart(id, false).unwrap();
        world.run_for_ms(2_000);
    }
    assert_eq!(world.broken_nat_flows(&flows), 0);
    let logged: Vec<_> = state(&world).sessions().log().open().collect();
    assert_eq!(logged[0].usage.nat, logged[1].usage.nat);

    world.log_out(0);
    world.run_for_ms(1);
    world.set_peer_plugged(0, false);
    world.run_for_ms(100);
    for to in flows.keys() {
        world.send_from_inside(&frame::udp_packet(BEYOND, 7, *to.ip(), to.port(), b"?"));
    }
    world.run_for_ms(100);
    assert_eq!(world.peers()[1].calls(), 64);
    assert_invariants(&mut world);
}

#[test]
fn busy_host_makes_its_site_grow_to_its_share_of_nat_ports_and_is_then_named() {
    let mut world = site_with_backup(Setup { members: 1, ..Setup::with_source_nat() });
    world.edit(MemberId(1), |config| {
        let nat = &mut config.traffic.as_mut().unwrap().addresses.nat;
        (nat.addresses, nat.host_ports) = (vec![OWN], 64_512..=65_535);
    });
    world.restart(MemberId(1), false).unwrap();
    world.run_for_ms(2_000);

    let flows: Flows = (0..9).flat_map(|_| open_at_site(&mut world)).collect();
    assert_eq!(flows.len(), 512 * 7 / 8);

    let host = format!("host {} has used up", flows.values().next().unwrap().ip());
    let notices = status(&mut world, MemberId(1)).notices;
    assert!(notices.iter().any(|it| it.what.contains(&host)), "{notices:?}");
}
