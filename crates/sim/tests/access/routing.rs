//! Scenarios with route-based tunnels, on a cluster with two workers and the real parser.

use crate::cluster::{Arrival, Cluster, Probe, link_of};
use crate::draw::VIPS;
use crate::shell::Daemon;
use crate::terms::{
    Configuration, Ends, Kind, LINK, NAT_ADDRESS, Packet, Peer, Proof, Range, Route, Selectors,
};
use crate::{file, packets};
use holdfast_api::{ExplainRequest, RequestKind, ResponseKind};
use holdfast_cluster::SettingMap;
use holdfast_ipsec::DropReason;
use holdfast_member::{OperatorReply, OperatorRequest};
use holdfast_packet::{frame, icmp, ipv4, udp};
use holdfast_sim::world::{HOST, setting};
use std::net::Ipv4Addr;
use std::sync::Arc;

const KEY: &str = "the key of all partners";
const NAMES: [&str; 5] = ["a.example", "b.example", "c.example", "d.example", "e.example"];
const STATIC: &str = "routing = 'static'\nlink = '169.254.0.1/16'\n";
const BGP: &str = "routing = 'bgp'\nlink = '169.254.0.1/16'\nremote_asn = 'external'\n";
const CLOUD: &str = "site = 'cloud'\nremote_ts = ['10.48.0.0/12']\n";
const SERVER: [u8; 4] = [10, 48, 0, 9];
const VPC: Range = Range::prefix([10, 48, 0, 0], 16);

/// Returns the settings with one connection for each device, unless its options name a `remote_id`.
fn settings(connections: &[&[&str]]) -> SettingMap {
    let config = Configuration { service_addresses: vec![VIPS[0]], ..Configuration::default() };
    let mut all = file::settings(&config);
    all.insert("bgp.asn".to_owned(), setting(0, "asn = 65000\n"));
    all.insert(
        "pool.users".to_owned(),
        setting(50, "name = 'users'\naddresses = ['10.9.0.0/24']\n"),
    );
    for (rank, (options, id)) in (100..).zip(connections.iter().zip(NAMES)) {
        let mut text = format!("name = 'c{rank}'\npsk = '{KEY}'\n{}", options.concat());
        for (option, value) in [("remote_id", &*format!("'{id}'")), ("local_ts", "['0.0.0.0/0']")] {
            if !text.contains(option) {
                text += &format!("{option} = {value}\n");
            }
        }
        all.insert(format!("connection.c{rank}"), setting(rank, &text));
    }
    all
}

/// Starts a cluster, and logs in the first `devices`.
fn start(settings: SettingMap, devices: u8) -> Cluster {
    let daemon = Arc::new(Daemon::new());
    daemon.write_files(settings);
    let mut cluster = Cluster::start(4, daemon, u32::MAX, true, None).unwrap();
    (0..devices).for_each(|device| _ = log_in(&mut cluster, device, false));
    cluster
}

/// Logs a device in with any-to-any selectors, and returns the first address that it gets.
fn log_in(cluster: &mut Cluster, device: u8, wants_address: bool) -> [u8; 4] {
    let (name, source) = (NAMES[usize::from(device)], Ipv4Addr::new(198, 51, 100, 16 + device));
    let peer = Peer { name, proof: Proof::Key(KEY), ppk: None, source, vip: VIPS[0] };
    let any = Selectors { local: vec![Range::ALL], remote: vec![Range::ALL] };
    let session = cluster.log_in(device, &peer, &any, wants_address).unwrap().unwrap();
    session.selectors.unwrap().remote[0].nth(0).octets()
}

fn announce(
    cluster: &mut Cluster,
    device: u8,
    prefixes: impl IntoIterator<Item = Range>,
    med: u32,
) {
    let routes =
        prefixes.into_iter().map(|prefix| Route { prefix, as_path_len: 1, med, serial: 0 });
    cluster.offer(device, &routes.collect::<Vec<_>>()).unwrap();
}

fn packet(remote: [u8; 4], local: impl Into<Ipv4Addr>) -> Packet {
    let (remote, local) = (remote.into(), local.into());
    Packet { remote, remote_port: 1_024, local, local_port: 443, kind: Kind::Syn }
}

fn arrival(cluster: &mut Cluster, probe: Probe) -> Option<Arrival> {
    cluster.send(&[probe]).remove(0).pop()
}

/// Returns the device that gets the packets for an address.
fn receiver(cluster: &mut Cluster, address: [u8; 4]) -> Option<u8> {
    arrival(cluster, (None, packet(address, HOST)))?.0
}

/// Returns whether a device may send from an address to the service.
fn may_send(cluster: &mut Cluster, device: u8, address: [u8; 4]) -> bool {
    arrival(cluster, (Some(device), packet(address, VIPS[0]))).is_some()
}

/// Fails over, and makes the devices send, so that their Child SAs are rekeyed.
fn fail_over(cluster: &mut Cluster, devices: std::ops::Range<u8>) {
    cluster.fail_over().unwrap();
    devices.for_each(|device| _ = may_send(cluster, device, SERVER));
    cluster.await_recovery();
}

fn dropped(cluster: &Cluster, reason: DropReason) -> u64 {
    cluster.world.nodes().flat_map(|(_, node)| node.counters()).map(|it| it.dropped(reason)).sum()
}

#[test]
fn site_returns_traffic_on_either_static_tunnel_and_no_other_site_uses_its_addresses() {
    let other = [STATIC, "remote_ts = ['10.2.0.0/24']\n"];
    let mut cluster =
        start(settings(&[&[STATIC, CLOUD, "metric = 1\n"], &[STATIC, CLOUD], &other]), 3);
    for _ in 0..2 {
        let receivers = [SERVER, [10, 2, 0, 9], [10, 3, 0, 9]].map(|it| receiver(&mut cluster, it));
        assert_eq!(receivers, [Some(1), Some(2), None]);
        assert_eq!([0, 1, 2].map(|it| may_send(&mut cluster, it, SERVER)), [true, true, false]);
        fail_over(&mut cluster, 0..3);
    }
    cluster.log_out(1).unwrap();
    cluster.run_ms(3);
    assert_eq!(receiver(&mut cluster, SERVER), Some(0));
    cluster.check_invariants().unwrap();
}

#[test]
fn five_thousand_routes_follow_a_new_med_and_a_deleted_tunnel_within_100_ms() {
    let mut cluster = start(settings(&[&[BGP, CLOUD], &[BGP, CLOUD]]), 2);
    let all = || (0..5_000).map(|it| Range(VPC.0 + 64 * it, VPC.0 + 64 * it + 31));
    let last = all().next_back().unwrap().nth(1).octets();
    announce(&mut cluster, 0, all(), 100);
    announce(&mut cluster, 1, all(), 200);
    cluster.run_ms(200);
    assert_eq!(receiver(&mut cluster, last), Some(0));
    assert!(may_send(&mut cluster, 1, last));
    for (deletes, expected) in [(false, 1), (true, 0)] {
        let begin = cluster.age_ms();
        if deletes {
            cluster.log_out(1).unwrap()
        } else {
            announce(&mut cluster, 0, all(), 300)
        }
        while [SERVER, last].map(|it| receiver(&mut cluster, it)) != [Some(expected); 2] {
            assert!(cluster.age_ms() - begin < if deletes { 30 } else { 90 });
        }
    }
}

#[test]
fn ecmp_shares_flows_evenly_and_only_the_loss_of_its_tunnel_moves_a_flow() {
    for kind in [STATIC, BGP] {
        let mut cluster = start(settings(&[&[kind, CLOUD, "ecmp = true\n"][..]; 4]), 4);
        (0..4).filter(|_| kind == BGP).for_each(|it| announce(&mut cluster, it, [VPC], 0));
        let tunnels = |cluster: &mut Cluster| -> Vec<u8> {
            cluster.probes = 0;
            let bursts = (0..20).flat_map(|_| cluster.send(&[(None, packet(SERVER, HOST)); 200]));
            bursts.map(|arrivals| arrivals[0].0.unwrap()).collect()
        };
        let before = tunnels(&mut cluster);
        for device in 0..4 {
            let share = before.iter().filter(|it| **it == device).count();
            assert!((880..=1_120).contains(&share), "{share} of 4000 flows");
        }
        fail_over(&mut cluster, 0..4);
        assert!(tunnels(&mut cluster) == before);
        cluster.log_out(2).unwrap();
        cluster.run_ms(3);
        assert!(
            tunnels(&mut cluster).iter().zip(before).all(|(now, was)| (*now == was) != (was == 2))
        );
    }
}

#[test]
fn partner_that_announces_everything_captures_and_forges_nothing_of_others() {
    let wide = [BGP, "remote_ts = ['0.0.0.0/0']\nmax_prefixes = 500\n"];
    let offline = ["remote_ts = ['10.2.0.0/24']\n"];
    let mut cluster = start(settings(&[&wide, &[BGP, CLOUD], &offline, &["pool = 'users'\n"]]), 2);
    announce(&mut cluster, 1, [VPC], 0);
    let owner = cluster.world.owner();
    let foreign =
        [SERVER, [10, 49, 0, 1], [10, 2, 0, 1], [10, 9, 0, 1], [192, 0, 2, 77], VIPS[0].octets()];
    let flood = (0..100_000).map(|it| Range::host(Ipv4Addr::from_bits(0xc800_0000 + it)));
    let hosts = foreign.map(|it| Range::host(it.into()));
    announce(&mut cluster, 0, [Range::ALL].into_iter().chain(hosts).chain(flood), 0);
    for _ in 0..10 {
        for address in foreign {
            assert_eq!(receiver(&mut cluster, address), (address == SERVER).then_some(1));
            assert!(!may_send(&mut cluster, 0, address), "{address:?}");
        }
        assert!(may_send(&mut cluster, 1, SERVER));
    }
    assert_eq!(receiver(&mut cluster, [10, 3, 0, 1]), Some(0));
    assert_eq!(cluster.state().bgp().received(), 501);
    assert_eq!((cluster.world.owner(), dropped(&cluster, DropReason::RangeExhausted)), (owner, 0));
}

#[test]
fn default_route_does_not_cover_the_local_networks_behind_the_inside_router() {
    let local = "local_ts = ['198.51.100.100/32', '192.0.2.0/24', '172.20.0.0/16']\n";
    let mut cluster = start(settings(&[&[BGP, local, "remote_ts = ['0.0.0.0/0']\n"]]), 1);
    announce(&mut cluster, 0, [Range::ALL, Range::prefix([172, 20, 1, 0], 24)], 0);
    let addresses = [SERVER, [172, 20, 1, 9]];
    assert_eq!(addresses.map(|it| receiver(&mut cluster, it)), [Some(0), None]);
    assert_eq!(addresses.map(|it| may_send(&mut cluster, 0, it)), [true, false]);
}

#[test]
fn link_answers_500_pings_a_second_in_their_own_tunnel_and_reflects_echo_replies() {
    let closed = [STATIC, "remote_ts = ['10.2.0.0/24']\nallow = []\nlocal_ts = ['192.0.2.0/24']\n"];
    let mut cluster = start(settings(&[&closed, &[STATIC, CLOUD]]), 2);
    let ping = Packet { kind: Kind::Ping, ..packet(link_of(0).octets(), LINK) };
    for number in 0..500 {
        let request = packets::build(ping, true, number);
        let mut reply = request[ipv4::HEADER_LEN..].to_vec();
        icmp::answer_echo(&mut reply);
        let check = frame::ipv4_packet(&ipv4::Repr::new(LINK, link_of(0), 1, 0), &reply);
        cluster.world.send_from_peer(0, if number % 2 == 0 { &request } else { &check });
        cluster.run_ms(2);
    }
    cluster.run_ms(10);
    assert_eq!(cluster.received.len(), 500);
    for (number, (device, bytes)) in (0..).zip(&cluster.received) {
        let ip = ipv4::View::parse(bytes).unwrap();
        let reply = icmp::View::parse(ip.payload()).unwrap();
        assert_eq!((*device, ip.source(), ip.destination()), (0, LINK, link_of(0)));
        assert_eq!((reply.message_type(), reply.identifier()), (icmp::TYPE_ECHO_REPLY, number));
    }
}

#[test]
fn bgp_peers_use_their_own_link_addresses_without_announcing_them() {
    const LINKS: &str = "remote_ts = ['10.48.0.0/12', '169.254.0.0/16']\n";
    let [first, second] = [0, 1].map(|device| {
        let (peer, network) = (link_of(device), 47 + device);
        format!("link_peer = '{peer}'\nremote_ts = ['10.{network}.0.0/16', '{peer}/32']\n")
    });
    let numbered = settings(&[&[BGP, &first], &[BGP, &second]]);
    let shared = settings(&[&[BGP, LINKS, "remote_id = '*.example'\n"]]);

    for settings in [numbered, shared] {
        let mut cluster = start(settings, 2);
        // One router redistributes its connected networks.
        announce(&mut cluster, 0, [Range::prefix([169, 254, 0, 0], 16)], 0);
        announce(&mut cluster, 1, [VPC], 0);

        for _ in 0..2 {
            for device in 0..2 {
                let address = link_of(device).octets();
                assert_eq!(receiver(&mut cluster, address), Some(device));
                assert!(may_send(&mut cluster, device, address));
                assert!(!may_send(&mut cluster, 1 - device, address));
            }
            fail_over(&mut cluster, 0..2);
        }
        cluster.check_invariants().unwrap();
    }
}

#[test]
fn link_local_address_of_a_bgp_peer_gets_no_route_unless_remote_ts_names_it() {
    for remote_ts in [CLOUD, "remote_ts = ['0.0.0.0/0']\n"] {
        let mut cluster = start(settings(&[&[BGP, remote_ts]]), 1);
        announce(&mut cluster, 0, [VPC], 0);

        assert!(may_send(&mut cluster, 0, SERVER));
        assert!(!may_send(&mut cluster, 0, link_of(0).octets()));

        let reply = cluster.request(OperatorRequest::Api(RequestKind::Explain(ExplainRequest {
            protocol: ipv4::PROTOCOL_ICMP.into(),
            source: link_of(0).to_string(),
            destination: HOST.to_string(),
            ..Default::default()
        })));
        assert!(
            format!("{reply:?}").contains("/32, to `remote_ts` of c100 and of its backup"),
            "{reply:?}"
        );
    }
}

const SPOKES: &str =
    "remote_id = '*.example'\nremote_ts = ['10.64.0.0/10']\nforward_to_peers = true\n";

#[test]
fn spokes_and_a_remote_user_reach_each_other_and_the_cloud_within_their_rules() {
    let users = [
        "remote_id = 'd.example'\npool = 'users'\nforward_to_peers = true\nallow = ['10.64.1.0/24']\n",
    ];
    let mut cluster = start(settings(&[&[STATIC, CLOUD], &[BGP, SPOKES], &users]), 3);
    let hosts = [SERVER, [10, 64, 1, 9], [10, 64, 2, 9], log_in(&mut cluster, 3, true)];
    (1..3).for_each(|it| announce(&mut cluster, it, [Range::prefix([10, 64, it, 0], 24)], 0));
    for _ in 0..2 {
        for (from, expected) in (0..).zip([&[][..], &[0, 2, 3], &[0, 1, 3], &[1]]) {
            let probes = hosts.map(|to| (Some(from), packet(hosts[usize::from(from)], to)));
            let reached: Vec<u8> =
                cluster.send(&probes).concat().iter().filter_map(|it| it.0).collect();
            assert_eq!(reached, expected, "from {from}");
        }
        fail_over(&mut cluster, 0..4);
    }
}

#[test]
fn spoke_waits_for_a_prefix_through_a_failover_until_its_holder_leaves() {
    for (first, second) in [(0, 1), (1, 0)] {
        let mut cluster = start(settings(&[&[BGP, SPOKES]]), 2);
        let (host, held) = ([10, 64, 1, 9], Range::prefix([10, 64, 1, 0], 24));
        announce(&mut cluster, first, [held], 5);
        announce(&mut cluster, second, [Range::prefix([10, 64, 1, 0], 25)], 0);
        announce(&mut cluster, first, [held], 6);
        fail_over(&mut cluster, 0..2);
        assert_eq!(receiver(&mut cluster, host), Some(first));
        assert_eq!([first, second].map(|it| may_send(&mut cluster, it, host)), [true, false]);
        let reply =
            cluster.request(OperatorRequest::Api(RequestKind::Refusals(Default::default())));
        let Ok(OperatorReply::RefusedPeers(rows)) = reply else { panic!("{reply:?}") };
        assert_eq!(
            (rows[0].reason, &*rows[0].offered),
            ("address_taken", "a route to 10.64.1.0/25")
        );
        assert!(rows[0].accepted.contains(NAMES[usize::from(first)]), "{rows:?}");
        cluster.log_out(first).unwrap();
        cluster.await_review();
        assert_eq!(receiver(&mut cluster, host), Some(second));
    }
}

#[test]
fn mapped_flow_keeps_its_nat_port_on_every_tunnel_of_its_site_and_after_a_failover() {
    let options =
        [BGP, CLOUD, "source_nat = true\nmap_remote = ['10.48.0.0/16 -> 172.16.0.0/16']\n"];
    let mut cluster = start(settings(&[&options, &options]), 2);
    (0..2).for_each(|it| announce(&mut cluster, it, [VPC], it.into()));
    let ends = Ends { remote: [172, 16, 0, 9].into(), local: VIPS[0] };
    assert_eq!(arrival(&mut cluster, (Some(1), packet(SERVER, VIPS[0]))), Some((None, ends)));
    // The first packet makes the owner resolve the host's MAC address.
    arrival(&mut cluster, (Some(0), packet(SERVER, HOST)));
    let echo = |cluster: &mut Cluster, device| {
        cluster
            .world
            .send_from_peer(device, &frame::udp_packet(SERVER.into(), 5_000, HOST, 7, b"x"));
        cluster.run_ms(10);
        let mut inside = cluster.world.take_inside_packets().into_iter();
        let request = inside
            .find(|it| ipv4::View::parse(it).is_ok_and(|it| it.destination() == HOST))
            .unwrap();
        let (back, reply) = cluster.received.pop().unwrap();
        let [request, reply] = [&request, &reply].map(|it| ipv4::View::parse(it).unwrap());
        assert_eq!((request.source(), reply.destination()), (NAT_ADDRESS, SERVER.into()));
        (udp::View::parse(request.payload()).unwrap().source_port(), back)
    };
    let (port, _) = echo(&mut cluster, 0);
    assert_eq!(echo(&mut cluster, 1), (port, 0));
    cluster.log_out(0).unwrap();
    cluster.run_ms(200);
    assert_eq!(echo(&mut cluster, 1), (port, 1));
    // The standbys learn the host's MAC address from the owner's periodic reports.
    cluster.run_ms(1_000);
    fail_over(&mut cluster, 1..2);
    assert_eq!(echo(&mut cluster, 1), (port, 1));
    let session = cluster.state().sessions().log().open().last().unwrap();
    assert_eq!(session.peer.inner, ["172.16.0.0/16", "10.49.0.0-10.63.255.255"]);
}

#[test]
fn identity_affinity_sends_all_hosts_and_tunnels_of_a_site_to_one_target() {
    let mut all = settings(&[&[STATIC, CLOUD, "ecmp = true\n"][..]; 4]);
    all.insert("tunnel.affinity".to_owned(), setting(0, "affinity = 'identity'\n"));
    let mut cluster = start(all, 4);
    let probe =
        |it: u8| (Some(it % 4), Packet { kind: Kind::Udp, ..packet([10, 48, it, 9], VIPS[0]) });
    cluster.send(&(0..40).map(probe).collect::<Vec<_>>());
    assert_eq!(cluster.world.targets().iter().map(|it| it.received()).max(), Some(40));
}

#[test]
fn new_networks_and_mtu_apply_to_an_open_tunnel_without_its_peer() {
    let mut cluster = start(settings(&[&[STATIC, CLOUD]]), 1);
    let longest = |cluster: &mut Cluster, to: [u8; 4]| {
        let mut large = frame::udp_packet(HOST, 7, to.into(), 7, &[0; 1_200]);
        ipv4::allow_fragmentation(&mut large);
        cluster.world.send_from_inside(&large);
        cluster.run_ms(5);
        cluster.received.drain(..).map(|it| ipv4::View::parse(&it.1).unwrap().total_len()).max()
    };
    assert_eq!(longest(&mut cluster, SERVER), Some(1_228));
    cluster.world.peers_mut()[0].set_ignoring_requests(true);
    cluster
        .apply(&settings(&[&[STATIC, "remote_ts = ['10.2.0.0/24']\ntunnel_mtu = 996\n"]]))
        .unwrap();
    cluster.await_review();
    assert_eq!([SERVER, [10, 2, 0, 9]].map(|it| longest(&mut cluster, it)), [None, Some(996)]);
    assert_eq!([SERVER, [10, 2, 0, 9]].map(|it| may_send(&mut cluster, 0, it)), [false, true]);
}

fn refused_routes(cluster: &mut Cluster) -> Vec<String> {
    let reply = cluster.request(OperatorRequest::STATUS);
    let Ok(OperatorReply::Status(status)) = reply else { panic!("{reply:?}") };
    status.notices.into_iter().map(|it| it.what).filter(|it| it.contains("another spoke")).collect()
}

#[test]
fn trusted_spokes_fail_back_and_reach_each_other_until_the_trust_is_withdrawn() {
    let [main, standby, other] = [0, 1, 2];
    let (branch, host, moved) = (Range::prefix([10, 64, 0, 0], 22), [10, 64, 0, 9], [10, 64, 3, 9]);
    let mut cluster = start(settings(&[&[BGP, SPOKES]]), 3);
    cluster.offer(standby, &[Route { prefix: branch, as_path_len: 3, med: 0, serial: 0 }]).unwrap();
    announce(&mut cluster, main, [branch], 9);
    announce(&mut cluster, other, [Range::prefix([10, 64, 3, 0], 24)], 0);
    let expect_first_claim = |cluster: &mut Cluster| {
        assert_eq!([host, moved].map(|it| receiver(cluster, it)), [Some(standby); 2]);
        assert_eq!([0, 1, 2].map(|it| may_send(cluster, it, host)), [false, true, false]);
        let refused = refused_routes(cluster);
        let [first, second] = &refused[..] else { panic!("{refused:?}") };
        assert!(first.contains("a.example") && second.contains("10.64.3.0/24"), "{refused:?}");
    };
    expect_first_claim(&mut cluster);

    cluster.apply(&settings(&[&[BGP, SPOKES, "trust_routes = true\n"]])).unwrap();
    cluster.await_review();
    for _ in 0..2 {
        assert_eq!([host, moved].map(|it| receiver(&mut cluster, it)), [Some(main), Some(other)]);
        assert_eq!([0, 1, 2].map(|it| may_send(&mut cluster, it, host)), [true, true, false]);
        let probes = [
            (main, host, moved),
            (standby, host, moved),
            (other, moved, host),
            (standby, host, [10, 64, 1, 9]),
        ];
        let reached =
            probes.map(|(it, from, to)| arrival(&mut cluster, (Some(it), packet(from, to)))?.0);
        assert_eq!(reached, [Some(other), Some(other), Some(main), None]);
        assert_eq!(refused_routes(&mut cluster), [""; 0]);
        for (prefix, expected) in [(None, standby), (Some(branch), main)] {
            announce(&mut cluster, main, prefix, 9);
            assert_eq!(receiver(&mut cluster, host), Some(expected));
        }
        fail_over(&mut cluster, 0..3);
    }

    cluster.apply(&settings(&[&[BGP, SPOKES]])).unwrap();
    cluster.await_review();
    expect_first_claim(&mut cluster);
}

#[test]
fn standby_router_of_a_trusted_spoke_sends_with_source_nat_and_mapped_addresses() {
    let options =
        "trust_routes = true\nsource_nat = true\nmap_remote = ['10.64.0.0/16 -> 172.16.0.0/16']\n";
    for (ecmp, med) in [("", 1), ("ecmp = true\n", 0)] {
        let mut cluster = start(settings(&[&[BGP, SPOKES, options, ecmp]]), 4);
        (0..4).for_each(|it| {
            announce(&mut cluster, it, [Range::prefix([10, 64, 0, 0], 22)], med * u32::from(it))
        });
        let request = packet([10, 64, 0, 9], HOST);
        // The first packet makes the owner resolve the host's MAC address.
        arrival(&mut cluster, (Some(0), request));
        for device in 0..4 {
            let ends = Ends { remote: NAT_ADDRESS, local: HOST };
            assert_eq!(
                arrival(&mut cluster, (Some(device), request)),
                Some((None, ends)),
                "{ecmp}{device}"
            );
        }
    }
}

#[test]
fn network_that_is_mapped_only_in_part_works_with_bgp_as_with_static_routes() {
    for kind in [STATIC, BGP] {
        let map = "map_remote = ['10.48.1.0/24 -> 172.16.1.0/24']\n";
        let mut cluster = start(settings(&[&[kind, CLOUD, map]]), 1);
        let receivers = |cluster: &mut Cluster| {
            [SERVER, [172, 16, 1, 9], [10, 48, 1, 9]].map(|it| receiver(cluster, it))
        };
        if kind == BGP {
            announce(&mut cluster, 0, [VPC], 0);
        }
        for _ in 0..2 {
            assert_eq!(receivers(&mut cluster), [Some(0), Some(0), None], "{kind}");
            assert!(may_send(&mut cluster, 0, [10, 48, 1, 9]), "{kind}");
            fail_over(&mut cluster, 0..1);
        }
        if kind == BGP {
            announce(&mut cluster, 0, [], 0);
            assert_eq!(receivers(&mut cluster), [None; 3]);
        }
    }
}

#[test]
fn host_keeps_its_target_with_identity_affinity_while_its_route_moves_between_trusted_spokes() {
    let mut all = settings(&[&[BGP, SPOKES, "trust_routes = true\n"]]);
    all.insert("tunnel.affinity".to_owned(), setting(0, "affinity = 'identity'\n"));
    let mut cluster = start(all, 5);
    let request = Packet { kind: Kind::Udp, ..packet([10, 64, 0, 9], VIPS[0]) };
    for device in (0..5).rev() {
        announce(&mut cluster, device, [Range::prefix([10, 64, 0, 0], 22)], device.into());
        cluster.send(&[(Some(device), request)]);
    }
    assert_eq!(cluster.world.targets().iter().map(|it| it.received()).max(), Some(5));
}

#[test]
fn addresses_of_a_disabled_partner_go_only_to_its_backup_tunnel() {
    const DISABLED: &str = "disabled = true\n";
    for (kind, network) in [("", "remote_ts = ['10.48.0.0/12']\n"), (STATIC, CLOUD), (BGP, CLOUD)] {
        let with = |primary, backup| {
            settings(&[
                &[kind, network, primary],
                &[kind, network, "metric = 1\n", backup],
                &[kind, "remote_ts = ['10.0.0.0/8']\nforward_to_peers = true\n"],
                &["remote_ts = ['172.20.0.0/24']\nsource_nat = true\n"],
            ])
        };
        let mut cluster = start(with("", ""), 4);
        if kind == BGP {
            (0..2).for_each(|it| announce(&mut cluster, it, [VPC], 0));
            announce(&mut cluster, 2, [VPC, Range::prefix([10, 3, 0, 0], 24)], 0);
        }
        assert_eq!(receiver(&mut cluster, SERVER), Some(0), "{kind}");

        for (backup, carrier) in [("", Some(1)), (DISABLED, None)] {
            cluster.apply(&with(DISABLED, backup)).unwrap();
            cluster.await_review();
            for _ in 0..2 {
                assert_eq!(receiver(&mut cluster, SERVER), carrier, "{kind}");
                let forwarded = arrival(&mut cluster, (Some(2), packet([10, 3, 0, 9], SERVER)));
                assert_eq!(forwarded.map(|it| it.0), carrier.map(Some), "{kind}");
                assert!(!may_send(&mut cluster, 2, SERVER), "{kind}");
                fail_over(&mut cluster, 2..4);
            }
        }

        let before = dropped(&cluster, DropReason::ConnectionDisabled);
        arrival(&mut cluster, (Some(3), packet([172, 20, 0, 9], SERVER)));
        assert_eq!(dropped(&cluster, DropReason::ConnectionDisabled) - before, 1);

        cluster.apply(&with("", DISABLED)).unwrap();
        cluster.await_review();
        cluster.routers.remove(&0);
        log_in(&mut cluster, 0, false);
        if kind == BGP {
            announce(&mut cluster, 0, [VPC], 0);
        }
        assert_eq!(receiver(&mut cluster, SERVER), Some(0), "{kind}");
        cluster.check_invariants().unwrap();
    }
}

#[test]
fn rules_in_both_directions_pass_bgp_and_agree_with_explain_before_and_after_a_failover() {
    let rules = "allow = ['192.0.2.53 tcp:443']\nallow_both_ways = true\n";
    let mut cluster = start(settings(&[&[BGP, CLOUD, rules]]), 1);
    announce(&mut cluster, 0, [VPC], 0);

    for _ in 0..2 {
        for (local_port, verdict, reason) in
            [(443, "allowed", ""), (22, "denied", "access_denied_to_peer")]
        {
            let probe = Packet { local_port, ..packet(SERVER, HOST) };
            assert_eq!(arrival(&mut cluster, (None, probe)).is_some(), reason.is_empty());

            let reply =
                cluster.request(OperatorRequest::Api(RequestKind::Explain(ExplainRequest {
                    protocol: ipv4::PROTOCOL_TCP.into(),
                    source: probe.remote.to_string(),
                    source_port: Some(probe.remote_port.into()),
                    destination: HOST.to_string(),
                    destination_port: Some(local_port.into()),
                    length: 0,
                })));
            let Ok(OperatorReply::Response(ResponseKind::Explain(answer))) = reply else {
                panic!("{reply:?}")
            };
            let journey = answer.to_peer.unwrap();
            assert_eq!(journey.drop_reason, reason);
            assert!(journey.steps[0].found.starts_with(verdict), "{journey:?}");
        }
        fail_over(&mut cluster, 0..1);
    }
}
