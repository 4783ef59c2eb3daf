use std::net::{Ipv4Addr, Ipv6Addr};

use holdfast_packet::Nanos;

use super::*;

fn v4(host: u32) -> Source {
    Source::verified(Ipv4Addr::from_bits(0x0a00_0000 + host).into())
}

fn v6(site: u16, network: u16, host: u16) -> Source {
    Source::verified(Ipv6Addr::new(0x2001, 0xdb8, site, network, 0, 0, 0, host).into())
}

/// Tries to insert entries with these keys into a `FairTable`, and returns how many were admitted
/// and which were evicted.
fn offer(
    table: &mut FairTable<u16>,
    keys: std::ops::Range<u16>,
    source: impl Fn(u16) -> Source,
) -> (usize, Vec<u16>) {
    let (mut admitted, mut evicted) = (0, Vec::new());
    for key in keys {
        if table.admits(source(key)) {
            admitted += 1;
            evicted.extend(table.insert(key, source(key)));
        }
    }
    (admitted, evicted)
}

#[test]
fn one_address_or_ipv6_network_can_fill_only_half_of_a_table_shared_among_ike_senders() {
    assert_eq!(offer(&mut FairTable::new(100), 0..500, |_| v4(1)), (50, vec![]));
    assert_eq!(offer(&mut FairTable::new(100), 0..500, |host| v6(1, 1, host)), (50, vec![]));
}

#[test]
fn full_fair_share_table_evicts_the_oldest_entry_of_the_sender_with_the_most_entries() {
    let mut table = FairTable::new(100);
    offer(&mut table, 0..60, |key| v4(100 + u32::from(key)));
    offer(&mut table, 60..100, |key| v4(u32::from(key < 76) + 2 * u32::from(key >= 90)));
    assert!(table.is_full());
    table.insert(60, v4(1));
    assert_eq!(offer(&mut table, 100..102, |_| v4(7)), (2, vec![61, 62]), "60 made progress");
    assert!(!table.admits(v4(1)) && !table.admits(Source::UNVERIFIED));
}

#[test]
fn fair_table_evicts_the_oldest_entry_among_senders_with_equal_shares() {
    let mut table = FairTable::new(3);
    let outcome = offer(&mut table, 0..6, |key| v4(u32::from(key * 7 % 10)));
    assert_eq!(outcome, (6, vec![0, 1, 2]));
}

#[test]
fn a_flood_from_one_ipv6_48_prefix_evicts_only_its_own_entries_from_a_fair_share_table() {
    let mut table = FairTable::new(100);
    offer(&mut table, 0..20, |_| v4(1));
    let (_, evicted) = offer(&mut table, 20..1_000, |network| v6(1, network, 1));
    assert!(table.is_full() && evicted.iter().all(|key| *key >= 20));
    let (admitted, evicted) = offer(&mut table, 1_000..1_010, |_| v6(2, 1, 1));
    assert!(admitted == 10 && evicted.iter().all(|key| (20..1_000).contains(key)));
}

#[test]
fn fair_queue_backlog_delays_only_its_own_sender_and_costly_items_are_served_less_often() {
    let mut queue = FairQueue::new(1_000);
    for key in 0..100 {
        assert_eq!(queue.push(key, v6(1, key, 1), 10, ()), None);
        assert_eq!(queue.push(100 + key, v4(1), 1, ()), None);
    }
    let first: Vec<u16> = (0..55).map(|_| queue.pop().unwrap().0).collect();
    assert_eq!(first.iter().filter(|key| **key < 100).count(), 5);
    assert!(first.iter().filter(|key| **key >= 100).copied().eq(100..150));
    queue.push(500, v4(2), 1, ());
    assert!((0..3).any(|_| queue.pop() == Some((500, ()))));
    assert_eq!(queue.pop_if(|source| source == v6(1, 77, 1)).map(|(key, ..)| key), Some(77));
    while queue.pop().is_some() {}
    assert!(queue.is_empty());
}

#[test]
fn full_fair_queue_drops_an_item_of_the_sender_with_the_most_items() {
    let mut queue = FairQueue::new(3);
    let dropped: Vec<_> = (0..4).map(|key| queue.push(key, v4(1), 1, ())).collect();
    assert_eq!(dropped, [None, None, None, Some(3)]);
    assert_eq!(queue.push(4, v4(2), 1, ()), Some(0));
    assert_eq!(std::iter::from_fn(|| queue.pop()).count(), 3);
}

#[test]
fn fair_share_rate_limiter_limits_only_heavy_senders_and_resets_every_second() {
    let mut rate = FairRate::new(1_000, 10);
    let mut spend = |ms, source| {
        let now = Nanos::from_ms(ms);
        let mut spent = 0;
        while rate.allows(now, source) {
            rate.charge(now, source, 1);
            spent += 1;
        }
        spent
    };
    assert_eq!([spend(1, v4(1)), spend(2, v4(2)), spend(3, v4(1))], [500, 250, 0]);
    assert!((3..100).all(|host| spend(4, v4(host)) >= 10));
    assert_eq!(spend(1_001, v4(1)), 500);
}
