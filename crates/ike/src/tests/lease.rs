//! Tests for peers that get their inner addresses from a pool.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use holdfast_ipsec::{AddressRange, TrafficSelector};

use super::{GATEWAY, assert_agreement, client, config, the_child, the_ike_sa};
use crate::testing::{Client, ClientConfig, Pair};
use crate::{AddressPool, Connection, IkeConfig, IkeSaSummary, Refusal};

/// A CFG_REQUEST for any IPv4 address and a DNS server.
const ANY_V4: [u8; 12] = [1, 0, 0, 0, 0, 1, 0, 0, 0, 3, 0, 0];
const PHONE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 20);
const TABLET: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 30);

pub(super) fn pool() -> AddressPool {
    AddressPool {
        name: "phones".to_owned(),
        ranges: vec![AddressRange::V4([10, 9, 0, 1].into(), [10, 9, 0, 100].into())],
        dns: vec![[10, 0, 0, 53].into()],
        ..AddressPool::default()
    }
}

pub(super) fn leasing(pool: AddressPool) -> IkeConfig {
    let mut config = config();
    let connection = &mut config.connections[0];
    connection.remote_ts = pool.selectors();
    connection.pool = Some(Arc::new(pool));
    connection.liveness_s = Some(30);
    config
}

/// Returns a client that requests a pool address and a full tunnel, as phones do.
pub(super) fn device(address: Ipv4Addr) -> ClientConfig {
    let everything = vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)];
    ClientConfig {
        address: address.into(),
        local_ts: everything.clone(),
        remote_ts: everything,
        configuration: ANY_V4.to_vec(),
        ..client()
    }
}

fn connected(pool: AddressPool, device: ClientConfig, seed: u64) -> Pair {
    let mut pair = Pair::new(leasing(pool), device, seed);
    assert!(pair.connect(), "{:?}", pair.gateway.counters());
    pair.run_ms(100);
    pair
}

#[test]
fn outbound_sa_follows_the_pool_address_if_the_inside_nic_steers_by_it() {
    let layout = holdfast_ipsec::WorkerLayout::new(15, true);
    for seed in 0..8 {
        let config = IkeConfig { workers: 16, steers_cleartext: true, ..leasing(pool()) };
        let mut pair = Pair::new(config, device(PHONE), seed);
        assert!(pair.connect());
        let [(_, address)] = leases(&pair)[..] else { panic!("one lease") };
        let queue = holdfast_packet::Destination::Host(address).queue_bits().unwrap() % 16;

        let first = the_child(&pair);
        pair.gateway.rekey_child(pair.now, first).unwrap();
        pair.run_ms(1_000);

        assert_ne!(the_child(&pair), first);
        assert_eq!([first, the_child(&pair)].map(|it| it.outbound_worker(layout)), [queue; 2]);
    }
}

/// Replaces the test's IKE client with a new device. The previous client goes silent.
fn come_with(pair: &mut Pair, device: ClientConfig) {
    pair.translate(device.address);
    pair.client = Client::new(device, [7; 32]);
}

/// Returns the gateway's pool leases as pairs of outer address and leased address.
fn leases(pair: &Pair) -> Vec<(IpAddr, IpAddr)> {
    let of = |sa: IkeSaSummary| sa.lease.into_iter().map(move |address| (sa.peer.ip(), address));
    let leases: BTreeSet<_> = pair.gateway.sas().flat_map(of).collect();
    leases.into_iter().collect()
}

/// Returns the remote selectors of all the gateway's Child SAs.
fn protected(pair: &Pair) -> Vec<TrafficSelector> {
    let children = pair.committed.children.values();
    children.flat_map(|(_, child)| child.selectors.remote.clone()).collect()
}

#[test]
fn a_pool_address_lease_survives_rekeys_and_failovers_and_ends_with_its_ike_sa() {
    let mut pair = connected(pool(), device(PHONE), 1001);
    let [(_, address)] = leases(&pair)[..] else { panic!("{:?}", leases(&pair)) };
    let only = vec![TrafficSelector::any_of(AddressRange::only(address))];
    assert_eq!(protected(&pair), only, "the lease and nothing else");
    assert_agreement(&mut pair);
    for round in 0..3 {
        let (ike, child) = (the_ike_sa(&pair), the_child(&pair));
        match round {
            0 => pair.gateway.rekey_ike(pair.now, ike).unwrap(),
            1 => pair.gateway.rekey_child(pair.now, child).unwrap(),
            _ => pair.gateway.reestablish(pair.now, ike).unwrap(),
        }
        pair.run_ms(5_000);
        pair.take_over();
        assert_eq!(leases(&pair), [(PHONE.into(), address)], "round {round}");
        assert_eq!(protected(&pair), only, "round {round}");
    }
    pair.gateway.delete_ike(pair.now, the_ike_sa(&pair)).unwrap();
    pair.run_ms(5_000);
    assert_eq!(leases(&pair), []);
}

#[test]
fn a_reconnecting_peer_gets_the_same_pool_address() {
    let mut pair = connected(pool(), device(PHONE), 1002);
    let [(_, address)] = leases(&pair)[..] else { panic!("{:?}", leases(&pair)) };
    // The device lost its network without deleting its SA, and reconnects from another network.
    come_with(&mut pair, device(TABLET));
    assert!(pair.connect());
    pair.run_ms(200);
    assert_eq!(leases(&pair), [(TABLET.into(), address)]);
}

#[test]
fn devices_of_one_user_each_get_their_own_pool_address() {
    let mut pair = connected(pool(), device(PHONE), 1003);
    let child = the_child(&pair);
    come_with(&mut pair, device(TABLET));
    pair.client.connect(pair.now);
    for _ in 0..10 {
        // The phone keeps sending traffic.
        pair.gateway.report_alive(pair.now, child);
        pair.run_ms(20);
    }
    assert!(pair.client.established());
    let leases = leases(&pair);
    let peers: Vec<IpAddr> = leases.iter().map(|(peer, _)| *peer).collect();
    assert!(peers.contains(&PHONE.into()) && peers.contains(&TABLET.into()), "{leases:?}");
    assert_ne!(leases[0].1, leases[1].1);
}

#[test]
fn make_before_break_reauthentication_keeps_the_pool_address() {
    let once_more = ClientConfig { initial_contact: false, ..device(PHONE) };
    let mut pair = connected(pool(), once_more.clone(), 1004);
    let (before, child) = (leases(&pair), the_child(&pair));
    pair.client = Client::new(once_more, [9; 32]);
    assert!(pair.connect());
    pair.run_ms(100);
    assert_eq!(pair.gateway.sas().count(), 2);
    assert_eq!(leases(&pair), before);
    let old = pair.gateway.sas().find(|sa| sa.children.contains(&child)).unwrap().spi;
    pair.gateway.delete_ike(pair.now, old).unwrap();
    pair.run_ms(300_000);
    assert_eq!(leases(&pair), before, "the new one still has it");
}

#[test]
fn a_requested_pool_address_is_granted_unless_a_fixed_address_overrides_it() {
    let wished: IpAddr = [10, 9, 0, 42].into();
    let mut asking = device(PHONE);
    asking.configuration = vec![1, 0, 0, 0, 0, 1, 0, 4, 10, 9, 0, 42];
    let pair = connected(pool(), asking.clone(), 1005);
    assert_eq!(leases(&pair), [(PHONE.into(), wished)]);
    let fixed: IpAddr = [10, 9, 0, 7].into();
    let own = AddressPool { fixed: vec![(client().identity, fixed)], ..pool() };
    let pair = connected(own, asking.clone(), 1006);
    assert_eq!(leases(&pair), [(PHONE.into(), fixed)]);
    let others = AddressPool { fixed: vec![("b@example.org".parse().unwrap(), wished)], ..pool() };
    let pair = connected(others, asking, 1007);
    assert!(leases(&pair).iter().all(|(_, address)| *address != wished));
}

#[test]
fn a_peer_without_a_pool_address_gets_no_child_sa() {
    let one = AddressPool { ranges: vec![AddressRange::only([10, 9, 0, 1].into())], ..pool() };
    let mut full = connected(one, device(PHONE), 1008);
    let mut other = device(TABLET);
    other.identity = "other@example.org".parse().unwrap();
    let child = the_child(&full);
    come_with(&mut full, other);
    full.client.connect(full.now);
    full.run_ms(500);
    full.gateway.report_alive(full.now, child);
    assert!(full.resume_handshake(), "the IKE SA stands");
    assert_eq!(full.gateway.counters().refused(Refusal::PoolExhausted), 1);
    assert_eq!(full.client.children().count(), 0);
    let silent = ClientConfig { configuration: Vec::new(), ..device(PHONE) };
    let pair = connected(pool(), silent, 1009);
    assert_eq!(pair.gateway.counters().refused(Refusal::AddressNotRequested), 1);
    assert_eq!(pair.client.children().count(), 0);
}

#[test]
fn gateway_that_rejects_ipv6_leases_no_ipv6_address_without_an_ipv4_address() {
    let asks_for_both = [&ANY_V4[..], &[0, 8, 0, 0]].concat();
    for needs_ipv4 in [false, true] {
        let ranges = vec![AddressRange::only("fd00::1".parse().unwrap())];
        let device = ClientConfig { configuration: asks_for_both.clone(), ..device(PHONE) };
        let pair = connected(AddressPool { ranges, needs_ipv4, ..pool() }, device, 1010);
        assert_eq!(pair.gateway.counters().refused(Refusal::PoolExhausted), u64::from(needs_ipv4));
    }
}

#[test]
fn gateway_that_rejects_ipv6_leases_another_ipv6_address_at_each_login() {
    let mut pool = AddressPool { needs_ipv4: true, ..pool() };
    pool.ranges.push(AddressRange::prefix_v6("fd00::".parse().unwrap(), 64));
    let configuration = [&ANY_V4[..], &[0, 8, 0, 0]].concat();
    let device = ClientConfig { configuration, ..device(PHONE) };
    let [first, second] =
        [1011, 1012].map(|seed| leases(&connected(pool.clone(), device.clone(), seed)));
    assert!(first[0] == second[0] && first[1] != second[1], "{first:?} {second:?}");
}

/// Checks that the pool does not lease an address that a peer of a connection without a pool
/// already holds.
#[test]
fn an_address_held_by_a_peer_of_another_connection_is_not_leased() {
    let mut config = leasing(AddressPool {
        ranges: vec![AddressRange::V4([10, 9, 0, 1].into(), [10, 9, 0, 2].into())],
        ..pool()
    });
    let mut office = Connection::new("office", b"another key"[..].into());
    office.local_ts = vec![TrafficSelector::host(GATEWAY)];
    office.remote_ts = vec![TrafficSelector::host([10, 9, 0, 2].into())];
    config.connections.push(office);
    let mut own = device(PHONE);
    own.psk = b"another key"[..].into();
    own.local_ts = vec![TrafficSelector::host([10, 9, 0, 2].into())];
    own.configuration = Vec::new();
    let mut pair = Pair::new(config, own, 1010);
    assert!(pair.connect());
    pair.run_ms(100);
    come_with(&mut pair, device(TABLET));
    assert!(pair.connect());
    pair.run_ms(100);
    assert_eq!(leases(&pair), [(TABLET.into(), [10, 9, 0, 1].into())]);
}
