//! The cost of a rekey for the workers, and traffic through rekeys that other IPsec products have
//! lost or misrouted according to public bug reports.

use super::*;
use holdfast_api::{ChangeSas, SaChange};
use holdfast_cluster::SettingMap;
use holdfast_config::shared::{Document, config_of};
use holdfast_eap::radius::{Answer, Question};
use holdfast_ike::testing::{ClientConfig, RekeyRefusal};
use holdfast_ike::{EspKinds, IkeSpi};
use holdfast_ipsec::{Spi, TrafficSelector};
use holdfast_member::steering::RssLimits;
use holdfast_member::{MemberConfig, SharedConfig};
use holdfast_packet::{frame, ipv4, udp};
use holdfast_sim::world::{Driver, HOST, KeyUpdate, Shell, SpiRules, traffic_of};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

/// Lets all peers of a site rekey twice, and returns how often any member published tables meanwhile.
pub(super) fn publications_in_rekeys<T>(site: &mut T, run: fn(&mut T, u64) -> &mut World) -> u64 {
    let published = |world: &World| -> u64 {
        world.nodes().map(|(_, node)| node.controller_work().publications).sum()
    };
    let before = published(run(site, 1_500));
    for _ in 0..2 {
        let world = run(site, 0);
        let (now, old) = (world.now(), Vec::from_iter(world.peers().iter().map(Peer::sending)));
        world.peers_mut().iter_mut().for_each(|peer| peer.rekey(now));
        assert!(run(site, 400).peers().iter().zip(old).all(|(peer, old)| peer.sending() != old));
    }
    published(run(site, 0)) - before
}

#[test]
fn rekeys_publish_no_tables_and_lose_no_packet_also_after_a_failover() {
    for setup in [Setup::default(), Setup { workers: 2, ..Setup::with_source_nat() }] {
        let mut world = connected(setup);
        for is_after_failover in [false, true] {
            if is_after_failover {
                let old = owner(&world);
                world.kill(old);
                run_until_replaced(&mut world, old);
                world.run_for_ms(3_000);
            }
            let start = world.now();
            let publications = publications_in_rekeys(&mut world, |world, ms| {
                world.run_for_ms(ms);
                world
            });
            assert_eq!(publications, 0);
            let silence = |peer: &Peer| peer.longest_silence_ms(start, world.now());
            assert!(world.peers().iter().all(|peer| silence(peer) <= 2));
        }
        assert_invariants(&mut world);
    }
}

/// The time in which a few exchanges and their commits complete.
const EXCHANGES_MS: u64 = 30;

/// The time in which a lost IKE request is retransmitted and answered.
const RETRANSMISSION_MS: u64 = 600;

#[derive(Debug, Clone, Copy)]
enum Initiator {
    Peer,
    Cluster,
}

/// The inbound SPIs of a Child SA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Child {
    at_peer: Spi,
    at_cluster: Spi,
}

/// Returns the Child SAs that a peer has for a host behind it.
fn children_for(world: &mut World, peer: usize, host: Ipv4Addr) -> Vec<Child> {
    let host = TrafficSelector::host(host);
    let all = world.peers_mut()[peer].ike_client().children();
    all.filter(|it| it.selectors.local.iter().any(|own| own.covers(&host)))
        .map(|it| Child { at_peer: it.inbound_spi, at_cluster: it.outbound_spi })
        .collect()
}

fn children(world: &mut World) -> Vec<Child> {
    let client = world.peers()[0].client();
    children_for(world, 0, client)
}

fn committed_children(world: &World) -> usize {
    world.node(owner(world)).unwrap().member().state().children().len()
}

fn start_change(world: &mut World, change: SaChange, child: Child) {
    let sas = ChangeSas { child_spi: Some(child.at_cluster.get()), ..ChangeSas::default() };
    world.ask(owner(world), OperatorRequest::change_sas(change, sas));
}

fn start_rekey(world: &mut World, initiator: Initiator, peer: usize, child: Child) {
    let now = world.now();
    match initiator {
        Initiator::Peer => {
            world.peers_mut()[peer].ike_client().ike().rekey_child(now, child.at_peer).unwrap();
        }
        Initiator::Cluster => start_change(world, SaChange::Rekey, child),
    }
}

fn fail_over(world: &mut World) {
    let old = owner(world);
    world.kill(old);
    run_until_replaced(world, old);
    world.run_for_ms(200);
}

/// Returns a cluster with two workers and one peer behind source NAT, whose 64 flows are all open.
fn translated(setup: Setup) -> World {
    let mut world =
        connected(Setup { workers: 2, source_nat: true, phones: true, peers: 1, ..setup });
    world.run_for_ms(200);
    world
}

/// The inner endpoint of each NAT address and port.
type Flows = BTreeMap<SocketAddrV4, SocketAddrV4>;

/// Sends requests on all flows of the first peer during `action` and for a moment afterwards. Asserts
/// that every request is answered, and returns the flows.
#[track_caller]
fn lossless(world: &mut World, action: impl FnOnce(&mut World)) -> Flows {
    let start = world.now();
    world.peers_mut()[0].set_traffic(start, Some(250));
    action(world);
    world.run_for_ms(EXCHANGES_MS);
    let end = world.now();
    world.peers_mut()[0].set_traffic(end, None);
    world.run_for_ms(10);
    let (peer, flows) = (&world.peers()[0], world.nat_flows(start));
    assert_eq!((peer.unanswered_since(start), flows.len()), (0, 64), "{peer:?}");
    flows
}

/// Asserts that both sides have one Child SA, and that it carries the `flows` also after a failover.
#[track_caller]
fn assert_settled(world: &mut World, flows: &Flows) {
    assert_eq!(lossless(world, |_| ()), *flows);
    assert_eq!((committed_children(world), world.peers()[0].child_sas()), (1, 1));
    fail_over(world);
    assert_eq!(lossless(world, |_| ()), *flows);
    assert_invariants(world);
}

/// Lets the peer rekey `us` microseconds after the cluster was told to. Returns whether the cluster
/// had both new Child SAs.
fn cross_rekeys(world: &mut World, us: u64) -> bool {
    let old = children(world)[0];
    start_rekey(world, Initiator::Cluster, 0, old);
    world.run_for_us(us);
    let now = world.now();
    // After `Peer::rekey`, the peer would send on the SA that the cluster has requested before the
    // cluster has the response. The call fails if the cluster's request has already arrived.
    _ = world.peers_mut()[0].ike_client().ike().rekey_child(now, old.at_peer);
    let had_both = world.run_until(EXCHANGES_MS, |it| committed_children(it) == 3).is_some();
    world.run_for_ms(EXCHANGES_MS);
    assert!(!children(world).contains(&old));
    had_both
}

/// A rekey collision left no usable Child SA: <https://github.com/strongswan/strongswan/issues/1458>.
#[test]
fn simultaneous_rekeys_lose_no_packet_and_keep_the_nat_ports() {
    let mut collisions = 0;
    for (seed, us) in (1..).zip(moments(1_500, 50)) {
        let mut world = translated(Setup { seed, ..Setup::default() });
        let flows = lossless(&mut world, |_| ());
        let during = lossless(&mut world, |it| collisions += u32::from(cross_rekeys(it, us)));
        assert_eq!(during, flows);
        assert_settled(&mut world, &flows);
    }
    assert!(collisions > 0);
}

#[test]
fn peer_that_sends_on_the_loser_of_a_rekey_collision_does_not_draw_the_replies_to_it() {
    let mut losers = 0;
    for (seed, us) in (1..).zip(moments(1_500, 50)) {
        // The peer must have time to send before the Delete reaches it.
        let mut world = translated(Setup { seed, lan_us: 1_000, ..Setup::default() });
        let old = children(&mut world)[0];
        lossless(&mut world, |world| {
            start_rekey(world, Initiator::Cluster, 0, old);
            world.run_for_us(us);
            let now = world.now();
            _ = world.peers_mut()[0].ike_client().ike().rekey_child(now, old.at_peer);
            // The peer's own rekey is not complete yet, so a second SA is the one that the cluster has
            // requested. It is safe to use once the cluster has committed it.
            world.run_until(EXCHANGES_MS, |it| it.peers()[0].child_sas() > 1).expect("a new SA");
            let requested = children(world).into_iter().find(|it| *it != old).unwrap();
            let has_it = |world: &World| {
                let state = world.node(owner(world)).unwrap().member().state();
                state.child(requested.at_cluster).is_some()
            };
            world.run_until(EXCHANGES_MS, has_it).expect("the new SA");
            if !world.peers_mut()[0].ike_client().ike().is_closing_child(requested.at_peer) {
                world.peers_mut()[0].send_on(requested.at_peer);
            }
            world.run_for_ms(EXCHANGES_MS);
            losers += u32::from(!children(world).contains(&requested));
        });
    }
    assert!(losers > 0);
}

/// The winner of a collision was never used for sending if the other rekey was refused or lost:
/// <https://github.com/strongswan/strongswan/issues/2477> and
/// <https://github.com/strongswan/strongswan/issues/1896>.
#[test]
fn rekey_by_the_peer_carries_the_traffic_if_the_clusters_own_is_refused_or_lost() {
    const TS_UNACCEPTABLE: u16 = 38;
    for (is_lost, us) in moments(1_500, 150).flat_map(|us| [(false, us), (true, us)]) {
        println!("the peer rekeys after {us} us, the cluster's request is lost: {is_lost}");
        let mut world = translated(Setup::default());
        let flows = lossless(&mut world, |_| ());
        if is_lost {
            world.peers_mut()[0].set_ignoring_requests(true);
        } else {
            world.peers_mut()[0].refuse_rekeys(RekeyRefusal::Refuses(TS_UNACCEPTABLE));
        }
        assert_eq!(lossless(&mut world, |it| _ = cross_rekeys(it, us)), flows);
        world.peers_mut()[0].set_ignoring_requests(false);
        world.run_for_ms(RETRANSMISSION_MS);
        assert_settled(&mut world, &flows);
    }
}

/// With duplicate Child SAs, packets were sent on one that the peer did not have:
/// <https://github.com/libreswan/libreswan/issues/2184>.
#[test]
fn either_of_two_duplicate_child_sas_may_be_rekeyed_and_either_may_then_be_deleted() {
    for initiator in [Initiator::Peer, Initiator::Cluster] {
        for (rekeys_first, deletes_new) in
            [(false, false), (false, true), (true, false), (true, true)]
        {
            println!(
                "{initiator:?}, rekeys the first: {rekeys_first}, deletes the new: {deletes_new}"
            );
            let mut world = translated(Setup::default());
            let first = children(&mut world)[0];
            let flows = lossless(&mut world, |world| {
                let now = world.now();
                world.peers_mut()[0].add_pair(now);
            });
            let second = children(&mut world).into_iter().find(|it| *it != first).unwrap();
            let (old, other) = if rekeys_first { (first, second) } else { (second, first) };
            assert_eq!(lossless(&mut world, |it| start_rekey(it, initiator, 0, old)), flows);
            let new = children(&mut world).into_iter().find(|it| *it != other).unwrap();
            assert_ne!(new, old);
            start_change(&mut world, SaChange::Close, if deletes_new { new } else { other });
            world.run_for_ms(EXCHANGES_MS);
            // Only the server sends, so no packet of the peer shows the cluster which SA is left.
            assert_eq!(world.broken_nat_flows(&flows), 0);
            assert_settled(&mut world, &flows);
        }
    }
}

/// A change of the peer's NAT port put a rekeyed Child SA back into use:
/// <https://github.com/strongswan/strongswan/pull/1041>. With RSS, the new port also makes a rekey
/// move the SA to another worker.
#[test]
fn flows_keep_their_nat_ports_if_the_peers_outer_port_changes_during_a_rekey() {
    let hashes = EspKinds { plain: [true; 2], in_udp: [true; 2] };
    let rss = RssLimits { key_bytes: 52, table_entries: 512, hashes, has_standard_key: false };
    let nic =
        Driver { name: "i40e", rss, key_update: KeyUpdate::Applied, spi_rules: SpiRules::Refused };
    for initiator in [Initiator::Peer, Initiator::Cluster] {
        for (seed, us) in (1..).zip(moments(3_000, 250)) {
            println!("{initiator:?} rekeys, and the port changes after {us} us");
            let mut world =
                translated(Setup { seed, nat: true, nic: Some(nic), ..Setup::default() });
            let flows = lossless(&mut world, |_| ());
            let (old, now) = (children(&mut world)[0], world.now());
            world.peers_mut()[0].set_traffic(now, Some(1_000));
            start_rekey(&mut world, initiator, 0, old);
            world.run_for_us(us);
            world.peers_mut()[0].remap();
            world.run_for_ms(3 * RETRANSMISSION_MS);
            let new = children(&mut world)[0];
            assert_ne!(new, old);
            assert_eq!(lossless(&mut world, |it| start_rekey(it, initiator, 0, new)), flows);
            assert_settled(&mut world, &flows);
        }
    }
}

/// A rekeyed Child SA that outlived a reauthentication was reported as down with the old IKE SA:
/// <https://github.com/strongswan/strongswan/pull/93>.
#[test]
fn new_login_during_a_rekey_keeps_the_nat_flows_when_the_old_sas_expire() {
    for initiator in [Initiator::Peer, Initiator::Cluster] {
        for us in moments(4_500, 300) {
            println!("{initiator:?} rekeys, and the peer logs in after {us} us");
            let mut world = translated(Setup::default());
            let flows = lossless(&mut world, |_| ());
            let (old, start) = (children(&mut world)[0], world.now());
            world.peers_mut()[0].set_traffic(start, Some(1_000));
            start_rekey(&mut world, initiator, 0, old);
            world.run_for_us(us);
            let now = world.now();
            world.peers_mut()[0].connect(now);
            world.run_for_ms(2 * holdfast_member::limits::LINGER_MS);
            let silence = world.peers()[0].longest_silence_ms(start, world.now());
            assert!(silence <= 5, "silent for {silence} ms");
            assert_settled(&mut world, &flows);
        }
    }
}

/// Connections in the syntax of the configuration file, which every member has from its start.
#[derive(Debug)]
struct Connections(String);

const KEY: &str = "a pre-shared key that is long enough";

const ADDRESSES: &str = "
[addresses]
common = '198.51.100.100'
outside_prefix = '198.51.100.0/24'
inside = '192.0.2.100'
inside_prefix = '192.0.2.0/24'
[[target]]
name = 't1'
address = '192.0.2.11'
";

impl Shell for Connections {
    fn configure(&self, config: &mut MemberConfig) {
        let text = [ADDRESSES, self.0.as_str()].concat();
        let settings = Document::parse_proposed(&text, "/".as_ref()).unwrap();
        traffic_of(config).ike.connections =
            config_of(&settings).unwrap().traffic.unwrap().connections;
    }

    fn read(&self, _: &SettingMap) -> Result<SharedConfig, String> {
        Err("there is no cluster-wide configuration".to_owned())
    }

    fn answer(&self, _: IkeSpi, _: &Question) -> Answer {
        Answer::Reject
    }
}

/// Returns a cluster that has opened a tunnel with these options to each peer.
fn partners(peers: u8, options: &str, child_sas: usize) -> World {
    let address = |peer: u8| Ipv4Addr::new(198, 51, 100, 10 + peer);
    let connection = |peer: u8| {
        format!(
            "[[connection]]\nname = 'p{peer}'\nremote_id = 'p{peer}.example.org'\npsk = '{KEY}'\n\
             start = 'now'\nremote_addresses = ['{}']\n{options}\n",
            address(peer)
        )
    };
    let shell: Arc<dyn Shell> = Arc::new(Connections((0..peers).map(connection).collect()));
    let mut world =
        world(Setup { peers, workers: 2, phones: true, shell: Some(shell), ..Setup::default() });
    for peer in 0..peers {
        let common = Ipv4Addr::new(198, 51, 100, 100);
        let mut client = ClientConfig::new(address(peer), common, KEY.as_bytes().into());
        client.identity = format!("p{peer}.example.org").parse().unwrap();
        client.local_ts = vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)];
        client.remote_ts = client.local_ts.clone();
        world.replace_peer(peer, client);
    }
    let are_up = |world: &World| world.peers().iter().all(|it| it.child_sas() == child_sas);
    world.run_until(TIMEOUT_MS, are_up).expect("the tunnels");
    world.run_for_ms(200);
    world
}

/// The number of flows that [`probe`] sends to each host, and of the packets in each flow.
const PROBED_FLOWS: u8 = 16;
const PROBES: usize = 30;

/// A flow as a peer receives it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Arrival {
    peer: usize,
    source: SocketAddrV4,
    destination: Ipv4Addr,
    flow: u8,
}

/// Returns the number of packets of each flow that the peers have received since the last call.
fn arrivals(world: &mut World) -> BTreeMap<Arrival, usize> {
    world.run_for_ms(EXCHANGES_MS);
    let mut counts = BTreeMap::new();
    for (peer, receiver) in world.peers_mut().iter_mut().enumerate() {
        assert!(receiver.refused().is_empty(), "{receiver:?}");
        for packet in receiver.take_packets() {
            let ip = ipv4::View::parse(&packet).unwrap();
            let datagram = udp::View::parse(ip.payload()).unwrap();
            let source = SocketAddrV4::new(ip.source(), datagram.source_port());
            let (destination, flow) = (ip.destination(), datagram.payload()[0]);
            *counts.entry(Arrival { peer, source, destination, flow }).or_default() += 1;
        }
    }
    counts
}

/// Sends from the inside to hosts behind the peers, for longer than a rekey takes.
fn probe(world: &mut World, hosts: &[Ipv4Addr]) -> BTreeMap<Arrival, usize> {
    for _ in 0..PROBES {
        for (host, flow) in hosts.iter().flat_map(|it| (0..PROBED_FLOWS).map(move |n| (*it, n))) {
            let port = 2_000 + u16::from(flow);
            world.send_from_inside(&frame::udp_packet(HOST, port, host, 7, &[flow]));
        }
        world.run_for_us(500);
    }
    arrivals(world)
}

/// Opens the flows of [`probe`], and asserts that each takes one way and loses nothing.
fn open_flows(world: &mut World, hosts: &[Ipv4Addr]) -> BTreeMap<Arrival, usize> {
    probe(world, hosts);
    let flows = probe(world, hosts);
    assert_eq!(flows.len(), hosts.len() * usize::from(PROBED_FLOWS), "{flows:?}");
    assert!(flows.values().all(|count| *count == PROBES), "{flows:?}");
    flows
}

/// Rekeying a route-based tunnel broke it: <https://github.com/FDio/vpp/issues/884>.
#[test]
fn rekey_of_an_ecmp_tunnel_moves_no_flow_and_loses_no_packet() {
    let options = "routing = 'static'\nsite = 'cloud'\necmp = true\n\
                   local_ts = ['192.0.2.0/24']\nremote_ts = ['10.48.0.0/12']";
    let (mut world, host) = (partners(3, options, 1), Ipv4Addr::new(10, 48, 0, 9));
    let flows = open_flows(&mut world, &[host]);
    assert_eq!(BTreeSet::from_iter(flows.keys().map(|it| it.peer)).len(), 3);
    for is_after_failover in [false, true] {
        if is_after_failover {
            fail_over(&mut world);
        }
        for (initiator, peer) in
            (0..3).flat_map(|it| [(Initiator::Peer, it), (Initiator::Cluster, it)])
        {
            let old = children_for(&mut world, peer, host)[0];
            start_rekey(&mut world, initiator, peer, old);
            assert_eq!(probe(&mut world, &[host]), flows, "{initiator:?} rekeys tunnel {peer}");
            assert!(!children_for(&mut world, peer, host).contains(&old));
        }
    }
    assert_invariants(&mut world);
}

/// With NAT to one address, the packets for all subnets of a peer took the same Child SA:
/// <https://github.com/opnsense/core/issues/2173>.
#[test]
fn many_to_one_flows_keep_their_ports_and_the_child_sa_of_their_subnet_through_rekeys() {
    let options = "per_subnet_pair = true\nmap_local = ['192.0.2.0/24 -> 172.30.6.1']\n\
                   remote_ts = ['10.48.1.0/24', '10.48.2.0/24']";
    let hosts = [1, 2].map(|subnet| Ipv4Addr::new(10, 48, subnet, 9));
    let mut world = partners(1, options, 2);
    let flows = open_flows(&mut world, &hosts);
    assert!(flows.keys().all(|it| *it.source.ip() == Ipv4Addr::new(172, 30, 6, 1)));
    for is_after_failover in [false, true] {
        if is_after_failover {
            world.run_for_ms(200);
            fail_over(&mut world);
        }
        for initiator in [Initiator::Peer, Initiator::Cluster] {
            for host in hosts {
                let old = children_for(&mut world, 0, host)[0];
                start_rekey(&mut world, initiator, 0, old);
                assert_eq!(probe(&mut world, &hosts), flows, "{initiator:?} rekeys for {host}");
                assert!(!children_for(&mut world, 0, host).contains(&old));
                // The peer sends on its newest SA, and the inside host echoes each reply. The first
                // round makes the owner resolve that host.
                let own = || flows.keys().filter(|it| it.destination == host);
                let [_, echoes] = [(); 2].map(|()| {
                    for Arrival { source, flow, .. } in own() {
                        let reply =
                            frame::udp_packet(host, 7, *source.ip(), source.port(), &[*flow]);
                        world.send_from_peer(0, &reply);
                    }
                    arrivals(&mut world)
                });
                assert_eq!(Vec::from_iter(echoes.keys()), Vec::from_iter(own()));
            }
        }
    }
    assert_invariants(&mut world);
}
