//! Tests for peers that connect over IPv6.

use std::net::Ipv6Addr;

use holdfast_ipsec::{AddressRange, Encapsulation, TrafficSelector};

use super::{assert_agreement, client, config, the_child, the_ike_sa};
use crate::testing::{ClientConfig, Pair};
use crate::{Identity, IkeConfig};

const GATEWAY: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100);
const CLIENT: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x10);

fn dual_stack() -> IkeConfig {
    IkeConfig { local_v6: Some(GATEWAY), ..config() }
}

fn over_ipv6() -> ClientConfig {
    ClientConfig { address: CLIENT.into(), gateway: GATEWAY.into(), ..client() }
}

fn connected(client: ClientConfig, seed: u64) -> Pair {
    let mut pair = Pair::new(dual_stack(), client, seed);
    assert!(pair.connect(), "{:?}", pair.gateway.counters());
    pair.run_ms(100);
    assert_agreement(&mut pair);
    pair
}

#[test]
fn an_ipv6_peer_gets_a_child_sa_with_ipv6_endpoints() {
    for pretend_nat in [false, true] {
        let pair = connected(ClientConfig { pretend_nat, ..over_ipv6() }, 600);
        let (_, child) = &pair.committed.children[&the_child(&pair)];
        assert_eq!((child.local, child.remote), (GATEWAY.into(), CLIENT.into()));
        let in_udp = matches!(child.encapsulation, Encapsulation::Udp { .. });
        assert_eq!(in_udp, pretend_nat, "the hashes cover the addresses");
    }
}

#[test]
fn an_ike_sa_over_ipv6_survives_a_failover() {
    let mut pair = connected(over_ipv6(), 601);
    let peer = pair.gateway.sas().next().expect("an IKE SA").peer;
    pair.take_over();
    assert_eq!(pair.gateway.sas().next().expect("an IKE SA").peer, peer);
    let child = the_child(&pair);
    pair.gateway.rekey_child(pair.now, child).expect("free");
    pair.run_ms(1_000);
    assert_ne!(the_child(&pair), child);
    assert_agreement(&mut pair);

    let ike = the_ike_sa(&pair);
    pair.gateway.reestablish(pair.now, ike).expect("free");
    pair.take_over();
    pair.run_ms(5_000);
    assert_agreement(&mut pair);
}

/// Checks that IKE fragments leave room for the longer IPv6 header within the minimum IPv6 MTU.
#[test]
fn ike_fragments_fit_the_ipv6_minimum_mtu() {
    let pair = connected(ClientConfig { filler_bytes: 6_000, ..over_ipv6() }, 602);
    let longest = pair.sent.iter().map(|(_, datagram)| datagram.payload.len()).max();
    assert_eq!(longest, Some(1280 - 40 - 8 - 4));
}

#[test]
fn transport_mode_is_negotiated_over_ipv6() {
    let only =
        |address: Ipv6Addr| vec![TrafficSelector::any_of(AddressRange::only(address.into()))];
    let mut gateway = dual_stack();
    gateway.connections[0].transport = true;
    gateway.connections[0].local_ts = only(GATEWAY);
    gateway.connections[0].remote_ts = only(CLIENT);
    let (local_ts, remote_ts) = (only(CLIENT), only(GATEWAY));
    let host = ClientConfig { local_ts, remote_ts, transport: true, ..over_ipv6() };
    let mut pair = Pair::new(gateway, ClientConfig { pretend_nat: false, ..host }, 603);
    assert!(pair.connect());
    let (_, child) = &pair.committed.children[&the_child(&pair)];
    assert!(child.mode.is_transport());
    assert_eq!(child.selectors.remote, only(CLIENT));
}

#[test]
fn an_ipv6_address_can_be_an_ike_identity() {
    let name: Identity = "2001:db8::10".parse().expect("infallible");
    assert_eq!(name, Identity::Ipv6(CLIENT));
    assert_eq!(Identity::parse(&name.emit()), Ok(name.clone()));
    assert_eq!(name.to_string(), "2001:db8::10");
    let pair = connected(ClientConfig { identity: name.clone(), ..over_ipv6() }, 604);
    assert_eq!(pair.gateway.sas().next().expect("an IKE SA").identity, name);
}
