//! Tests for the policy database: examples, and random changes checked against a plain list.

use std::net::IpAddr;

use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;
use crate::{AddressRange, TrafficSelector};

const SERVICE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
const SERVICE_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100);

const fn client_v6(n: u16) -> Ipv6Addr {
    Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, n)
}

fn of_v6(address: Ipv6Addr, length: u8) -> TrafficSelector {
    TrafficSelector::any_of(AddressRange::prefix_v6(address, length))
}

fn to_all(remote: &[TrafficSelector]) -> Selectors {
    let local = vec![TrafficSelector::host(SERVICE), of_v6(SERVICE_V6, 128)];
    Selectors { local, remote: remote.to_vec() }
}

fn to(remote: TrafficSelector) -> Selectors {
    to_all(&[remote])
}

fn flow(dst: [u8; 4]) -> FlowKey {
    FlowKey { src: SERVICE, dst: dst.into(), protocol: 6, src_port: 80, dst_port: 40_000 }
}

fn flow_v6(n: u16) -> FlowKeyV6 {
    let (src, dst) = (SERVICE_V6, client_v6(n));
    FlowKeyV6 { src, dst, protocol: 6, src_port: 80, dst_port: 40_000 }
}

#[test]
fn narrowest_spd_policy_wins_regardless_of_insertion_order() {
    let host = TrafficSelector::host([10, 0, 0, 1].into());
    let range = TrafficSelector::range([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
    let subnet = TrafficSelector::prefix([10, 0, 0, 0].into(), 24);
    let network = TrafficSelector::prefix([10, 0, 0, 0].into(), 8);
    let narrowest_first = [host, range, subnet, network];
    for (n, narrow) in narrowest_first.iter().enumerate() {
        for wide in &narrowest_first[n + 1..] {
            for order in
                [[(narrow, "narrow"), (wide, "wide")], [(wide, "wide"), (narrow, "narrow")]]
            {
                let mut spd = Spd::new();
                order.into_iter().for_each(|(remote, name)| spd.insert(to(*remote), name));
                let packet = flow([10, 0, 0, 1]);
                assert_eq!(spd.lookup(&packet), Some(&"narrow"), "{narrow:?} {wide:?}");
                assert_eq!(spd.lookup_narrower(&packet, &wide.addresses), Some(&"narrow"));
                assert_eq!(spd.lookup_narrower(&packet, &narrow.addresses), None);
            }
        }
    }
    let (host, network) = (of_v6(client_v6(1), 128), of_v6(client_v6(0), 64));
    for order in [[(host, "narrow"), (network, "wide")], [(network, "wide"), (host, "narrow")]] {
        let mut spd = Spd::new();
        order.into_iter().for_each(|(remote, name)| spd.insert(to(remote), name));
        assert_eq!(spd.lookup_v6(&flow_v6(1)), Some(&"narrow"));
        assert_eq!(spd.lookup_narrower_v6(&flow_v6(1), &network.addresses), Some(&"narrow"));
        assert_eq!(spd.lookup_narrower_v6(&flow_v6(2), &network.addresses), None);
    }
}

#[test]
fn newest_of_equal_spd_policies_wins_regardless_of_insertion_order() {
    let host = TrafficSelector::host([10, 0, 0, 1].into());
    let range = TrafficSelector::range([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
    for remote in [host, range, TrafficSelector::prefix([10, 0, 0, 0].into(), 8)] {
        for ages in [[1, 2, 3], [3, 1, 2], [2, 3, 1]] {
            let mut spd = Spd::new();
            ages.into_iter()
                .for_each(|priority| spd.insert_with_priority(priority, to(remote), priority));
            for newest in [3, 2, 1] {
                assert_eq!(spd.lookup(&flow([10, 0, 0, 1])), Some(&newest), "{remote:?} {ages:?}");
                spd.remove(&to(remote), |priority| *priority == newest);
            }
        }
    }
}

#[test]
fn older_spd_policy_applies_again_after_the_newer_is_removed() {
    let mut spd = Spd::new();
    spd.insert(to(TrafficSelector::host([10, 0, 0, 1].into())), 1);
    spd.insert(to(TrafficSelector::host([10, 0, 0, 1].into())), 2);
    spd.retain(|&id| id != 2);
    assert_eq!(spd.lookup(&flow([10, 0, 0, 1])), Some(&1));
    spd.retain(|_| false);
    assert_eq!(spd.lookup(&flow([10, 0, 0, 1])), None);
    assert!(spd.is_empty());
}

#[test]
fn spd_removal_by_selectors_leaves_other_policies_intact() {
    let hosts = [1, 2, 3].map(|n| TrafficSelector::host([10, 0, 0, n].into()));
    let both = to_all(&[hosts[0], hosts[1], hosts[1]]);
    let network = to(TrafficSelector::prefix([10, 0, 0, 0].into(), 8));
    let mut spd = Spd::new();
    spd.insert(network.clone(), 0);
    spd.insert(both.clone(), 1);
    spd.insert(to(hosts[2]), 2);
    let published = spd.clone();
    spd.remove(&both, |&id| id == 1);
    assert_eq!(spd.len(), 2);
    assert_eq!(spd.lookup(&flow([10, 0, 0, 2])), Some(&0), "the network serves again");
    assert_eq!(spd.lookup(&flow([10, 0, 0, 3])), Some(&2));
    assert_eq!(published.lookup(&flow([10, 0, 0, 2])), Some(&1), "a copy keeps what it was");
    spd.remove(&to(hosts[2]), |&id| id == 9);
    spd.remove(&network, |&id| id == 0);
    assert_eq!((spd.len(), spd.lookup(&flow([10, 0, 0, 3]))), (1, Some(&2)));
}

#[test]
fn spd_lookup_returns_none_if_no_policy_matches() {
    let mut spd = Spd::new();
    spd.insert(to(TrafficSelector::prefix([10, 0, 0, 0].into(), 24)), ());
    assert_eq!(spd.lookup(&flow([10, 0, 1, 1])), None);
    let mut foreign_source = flow([10, 0, 0, 1]);
    foreign_source.src = [192, 0, 2, 1].into();
    assert_eq!(spd.lookup(&foreign_source), None);
}

#[test]
fn policy_without_remote_selectors_matches_nothing() {
    let mut spd = Spd::new();
    spd.insert(Selectors::default(), ());
    assert_eq!(spd.lookup(&flow([10, 0, 0, 1])), None);
}

#[test]
fn dual_stack_policy_is_counted_and_removed_as_one_policy() {
    let client = TrafficSelector::host([10, 77, 0, 10].into());
    let both = to_all(&[client, of_v6(client_v6(1), 128), of_v6(client_v6(2), 128)]);
    let found = |spd: &Spd<u8>| {
        let of_v6 = [1, 2].map(|n| spd.lookup_v6(&flow_v6(n)).copied());
        (spd.len(), spd.lookup(&flow([10, 77, 0, 10])).copied(), of_v6)
    };
    let mut spd = Spd::new();
    spd.insert(both.clone(), 1);
    let published = spd.clone();
    assert_eq!(found(&spd), (1, Some(1), [Some(1); 2]));
    spd.remove(&both, |_| true);
    assert_eq!(found(&spd), (0, None, [None; 2]));
    assert_eq!(found(&published), (1, Some(1), [Some(1); 2]), "a copy keeps what it was");
    spd.insert(both, 2);
    spd.retain(|_| false);
    assert_eq!(found(&spd), (0, None, [None; 2]));
}

/// The reference model of the SPD: a list of all policies with their IDs, newest last.
type Model = Vec<(usize, Selectors)>;

#[derive(Clone, Debug)]
enum Change {
    Insert(Selectors),
    /// Removes one existing policy from the SPD under test.
    Remove(Index),
    /// Removes from the SPD under test the policies whose IDs are multiples of this number.
    RemoveEvery(usize),
    Publish,
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        8 => selectors().prop_map(Change::Insert),
        3 => any::<Index>().prop_map(Change::Remove),
        1 => (2..5usize).prop_map(Change::RemoveEvery),
        1 => Just(Change::Publish),
    ]
}

fn selectors() -> impl Strategy<Value = Selectors> {
    let remote = (addresses(), any::<bool>()).prop_map(|(addresses, is_web)| match is_web {
        true => TrafficSelector { protocol: 6, ports: (80, 80), addresses },
        false => TrafficSelector::any_of(addresses),
    });
    (prop::collection::vec(remote, 1..4), any::<bool>()).prop_map(|(remote, is_ours)| {
        let own = to_all(&remote);
        if is_ours { own } else { Selectors { local: own.remote.clone(), ..own } }
    })
}

/// Generates address ranges for test policies: prefixes of all lengths, hosts and arbitrary ranges,
/// including empty ranges. The few addresses used share their leading bits, so that policies
/// overlap.
fn addresses() -> impl Strategy<Value = AddressRange> {
    let bits = || select(vec![0, 0x0a01_0202, 0x0a01_0203, 0x0a01_0280, 0x0a81_0203, u32::MAX]);
    let v6 = |bits: u32| Ipv6Addr::from_bits(u128::from(bits) << 96 | u128::from(bits) << 32);
    (any::<bool>(), 0..6, bits(), bits(), 0..=128u8).prop_map(move |(is_v6, kind, a, b, length)| {
        match (is_v6, kind) {
            (false, 0) => AddressRange::V4(Ipv4Addr::from_bits(a), Ipv4Addr::from_bits(b)),
            (false, 1) => AddressRange::only(Ipv4Addr::from_bits(a).into()),
            (false, _) => TrafficSelector::prefix(Ipv4Addr::from_bits(a), length % 33).addresses,
            (true, 0) => AddressRange::V6(v6(a), v6(b)),
            (true, 1) => AddressRange::only(v6(a).into()),
            (true, _) => AddressRange::prefix_v6(v6(a), length),
        }
    })
}

/// Returns the first and last address of an IP address range, and the addresses just outside it.
fn edges(range: &AddressRange) -> [IpAddr; 4] {
    match *range {
        AddressRange::V4(first, last) => {
            let (first, last) = (first.to_bits(), last.to_bits());
            [first.wrapping_sub(1), first, last, last.wrapping_add(1)]
                .map(|bits| Ipv4Addr::from_bits(bits).into())
        }
        AddressRange::V6(first, last) => {
            let (first, last) = (first.to_bits(), last.to_bits());
            [first.wrapping_sub(1), first, last, last.wrapping_add(1)]
                .map(|bits| Ipv6Addr::from_bits(bits).into())
        }
    }
}

/// Returns the lookup results of the SPD and its reference model for a packet to `dst`.
fn found<'a>(
    spd: &'a Spd<usize>,
    model: &'a Model,
    dst: IpAddr,
    (protocol, dst_port): (u8, u16),
) -> [Option<&'a usize>; 2] {
    let best = |matches: &dyn Fn(&Selectors) -> bool| {
        let taking = model.iter().rev().filter(|(_, selectors)| matches(selectors));
        taking.min_by_key(|(_, selectors)| selectors.remote_span(dst)).map(|(name, _)| name)
    };
    match dst {
        IpAddr::V4(dst) => {
            let flow = FlowKey { src: SERVICE, dst, protocol, src_port: 9, dst_port };
            [spd.lookup(&flow), best(&|selectors| selectors.matches_outbound(&flow))]
        }
        IpAddr::V6(dst) => {
            let flow = FlowKeyV6 { src: SERVICE_V6, dst, protocol, src_port: 9, dst_port };
            [spd.lookup_v6(&flow), best(&|selectors| selectors.matches_outbound(&flow))]
        }
    }
}

proptest! {
    #[test]
    fn spd_lookup_matches_a_linear_search(changes in prop::collection::vec(change(), 1..40)) {
        let (mut spd, mut model) = (Spd::new(), Model::new());
        let (mut published, mut ranges) = (Vec::new(), Vec::new());
        for (name, change) in changes.into_iter().enumerate() {
            match change {
                Change::Insert(selectors) => {
                    ranges.extend(selectors.remote.iter().map(|selector| selector.addresses));
                    spd.insert(selectors.clone(), name);
                    model.push((name, selectors));
                }
                Change::Remove(_) if model.is_empty() => {}
                Change::Remove(which) => {
                    let (name, selectors) = model.remove(which.index(model.len()));
                    spd.remove(&selectors, |other| *other == name);
                }
                Change::RemoveEvery(nth) => {
                    spd.retain(|name| name % nth != 0);
                    model.retain(|(name, _)| name % nth != 0);
                }
                Change::Publish => published.push((spd.clone(), model.clone())),
            }
        }
        published.push((spd, model));
        for (spd, model) in &published {
            prop_assert_eq!(spd.len(), model.len());
            for dst in ranges.iter().flat_map(edges) {
                for ports in [(6, 80), (6, 443), (17, 80)] {
                    let [found, best] = found(spd, model, dst, ports);
                    prop_assert_eq!(found, best, "to {} {:?}", dst, ports);
                }
            }
        }
    }
}
