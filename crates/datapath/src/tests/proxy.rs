//! Tests of proxy ARP and proxy neighbour discovery for leased addresses.

use super::bench::*;
use super::ipv6 as v6;
use holdfast_packet::{MacAddr, Nanos, Side, arp, ndp};
use std::net::{Ipv4Addr, Ipv6Addr};

#[test]
fn only_the_owner_answers_for_peers_and_only_for_leased_addresses_on_the_inside() {
    let (mut bench, mac) = (v6::bench(), target_mac(1));
    let host = |last| Ipv4Addr::new(192, 0, 2, last);
    let host_v6 = |last: u8| Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, last.into());
    bench.tables.inside_routes.leased.set(host(200).into(), true);
    bench.tables.inside_routes.leased.set(host_v6(200).into(), true);
    bench.publish();
    let request = |last| arp::Repr::request(mac, host(9), host(last));
    let solicitation = |last| ndp::Solicitation::new(mac, host_v6(9), host_v6(last));
    let ask = |bench: &mut Bench, side, last| {
        bench.receive(side, &request(last).frame(MacAddr::BROADCAST));
        bench.receive(side, &solicitation(last).frame(None, mac));
        bench.poll();
        bench.sent(side)
    };
    let advertisement =
        ndp::Advertisement { router: false, ..solicitation(200).answer(INSIDE_MAC) };
    let answers = [
        request(200).reply(INSIDE_MAC).frame(mac).to_vec(),
        advertisement.frame(Some(mac), INSIDE_MAC).to_vec(),
    ];
    assert_eq!(ask(&mut bench, Side::Inside, 200), answers);
    assert!(ask(&mut bench, Side::Inside, 201).is_empty());
    assert!(ask(&mut bench, Side::Outside, 200).is_empty());
    bench.lease.set(Nanos::ZERO);
    assert!(ask(&mut bench, Side::Inside, 200).is_empty());
}
