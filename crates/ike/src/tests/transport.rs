//! Tests for transport mode: negotiation, selectors and NAT traversal.

use std::net::Ipv4Addr;

use holdfast_ipsec::{ChildSaParameters, Mode, Selectors, TrafficSelector};

use super::{CLIENT, GATEWAY, assert_agreement, client, config, the_child, the_ike_sa};
use crate::testing::{Client, ClientConfig, Pair};
use crate::{IkeConfig, Outcome, Refusal};

/// The private address of a host behind the NAT, and the NAT's public address.
const PRIVATE: Ipv4Addr = Ipv4Addr::new(10, 9, 8, 7);
const NAT: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 5);

fn allowing(remote_ts: &[(Ipv4Addr, u8)]) -> IkeConfig {
    let mut config = config();
    let connection = &mut config.connections[0];
    connection.transport = true;
    connection.remote_ts =
        remote_ts.iter().map(|(address, len)| TrafficSelector::prefix(*address, *len)).collect();
    config
}

fn host(address: Ipv4Addr) -> ClientConfig {
    let mut host = client();
    host.address = address.into();
    host.local_ts = vec![TrafficSelector::host(address)];
    host.transport = true;
    host.pretend_nat = address != CLIENT;
    host
}

fn behind_nat(remote_ts: &[(Ipv4Addr, u8)], seed: u64) -> Pair {
    let mut pair = Pair::new(allowing(remote_ts), host(PRIVATE), seed);
    pair.translate(NAT);
    pair
}

/// Returns the test's only Child SA as the gateway committed it, and as the peer has it.
fn both_ends(pair: &Pair) -> (ChildSaParameters, ChildSaParameters) {
    let ours = pair.committed.children[&the_child(pair)].1.clone();
    let mut theirs = pair.client.children().filter(|c| c.inbound_spi == ours.outbound_spi);
    (ours.clone(), theirs.next().expect("its half").clone())
}

fn between(local: Ipv4Addr, remote: Ipv4Addr) -> Selectors {
    let host = |address| vec![TrafficSelector::host(address)];
    Selectors { local: host(local), remote: host(remote) }
}

fn assert_between_hosts(pair: &mut Pair) {
    let (ours, theirs) = both_ends(pair);
    assert_eq!((ours.mode, theirs.mode), (Mode::Transport { checksum_change: 0 }, ours.mode));
    assert_eq!(ours.selectors, between(GATEWAY, CLIENT));
    assert_agreement(pair);
}

#[test]
fn transport_mode_is_negotiated_and_survives_rekeys_and_failovers() {
    let mut pair = Pair::new(allowing(&[(Ipv4Addr::UNSPECIFIED, 0)]), host(CLIENT), 80);
    assert!(pair.connect());
    pair.run_ms(100);
    assert_between_hosts(&mut pair);
    for successor in [false, true] {
        if successor {
            pair.take_over();
        }
        let child = the_child(&pair);
        pair.gateway.rekey_child(pair.now, child).unwrap();
        pair.run_ms(1_000);
        assert_ne!(the_child(&pair), child);
        assert_between_hosts(&mut pair);
        let (now, theirs) = (pair.now, both_ends(&pair).1.inbound_spi);
        pair.client.ike().rekey_child(now, theirs).unwrap();
        pair.run_ms(1_000);
        assert_between_hosts(&mut pair);
        let ike = the_ike_sa(&pair);
        pair.gateway.rekey_ike(pair.now, ike).unwrap();
        pair.run_ms(1_000);
        assert_between_hosts(&mut pair);
    }
}

#[test]
fn transport_mode_selectors_are_narrowed_to_the_two_hosts() {
    let mut wide = host(CLIENT);
    wide.local_ts = vec![TrafficSelector::prefix(CLIENT, 24)];
    wide.remote_ts = vec![TrafficSelector::prefix(GATEWAY, 8)];
    let mut ours = allowing(&[(CLIENT, 16)]);
    ours.connections[0].local_ts = vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)];
    let mut pair = Pair::new(ours, wide, 81);
    assert!(pair.connect());
    pair.run_ms(100);
    assert_between_hosts(&mut pair);
}

#[test]
fn tunnel_mode_is_used_unless_transport_mode_is_requested_and_allowed() {
    for (allowed, asked) in [(false, true), (true, false)] {
        let mut ours = allowing(&[(CLIENT, 24)]);
        ours.connections[0].transport = allowed;
        let mut theirs = host(CLIENT);
        theirs.transport = asked;
        let mut pair = Pair::new(ours, theirs, 82);
        assert!(pair.connect());
        pair.run_ms(100);
        let (ours, theirs) = both_ends(&pair);
        assert_eq!((ours.mode, theirs.mode), (Mode::Tunnel, Mode::Tunnel));
        assert_agreement(&mut pair);
    }
}

/// Checks that transport mode through a NAT substitutes the observed addresses in the selectors
/// (RFC 7296 section 2.23.1).
#[test]
fn transport_mode_through_a_nat_substitutes_the_observed_addresses() {
    let mut pair = behind_nat(&[(NAT, 32)], 83);
    assert!(pair.connect());
    pair.run_ms(100);
    let expected = Mode::transport([PRIVATE.into(), GATEWAY.into()], [NAT.into(), GATEWAY.into()]);
    assert_ne!(expected, Mode::Transport { checksum_change: 0 });
    for round in 0..4 {
        let (ours, theirs) = both_ends(&pair);
        assert_eq!((ours.mode, ours.remote), (expected, NAT.into()), "round {round}");
        assert_eq!(ours.selectors, between(GATEWAY, NAT));
        assert_eq!(theirs.selectors, between(PRIVATE, GATEWAY));
        assert!(theirs.mode.is_transport());
        match round {
            0 => pair.gateway.rekey_child(pair.now, ours.inbound_spi).unwrap(),
            1 => {
                let now = pair.now;
                pair.client.ike().rekey_child(now, theirs.inbound_spi).unwrap();
            }
            _ => pair.take_over(),
        }
        pair.run_ms(1_000);
    }
}

#[test]
fn ike_sa_reestablishment_keeps_transport_mode() {
    for address in [CLIENT, PRIVATE] {
        let mut pair = if address == PRIVATE {
            behind_nat(&[(NAT, 32)], 84)
        } else {
            Pair::new(allowing(&[(CLIENT, 32)]), host(CLIENT), 84)
        };
        assert!(pair.connect());
        pair.run_ms(100);
        let (old, before) = (the_ike_sa(&pair), both_ends(&pair).0);
        pair.take_over();
        pair.gateway.reestablish(pair.now, old).unwrap();
        pair.run_ms(3_000);
        let outcome = pair.gateway.poll_outcome();
        assert!(matches!(outcome, Some(Outcome::Reestablished { .. })), "{outcome:?}");
        let (after, theirs) = both_ends(&pair);
        assert_ne!(after.inbound_spi, before.inbound_spi);
        assert_eq!((after.mode, after.selectors), (before.mode, before.selectors));
        assert!(theirs.mode.is_transport());
    }
}

/// Checks that a second host behind the same NAT gets no transport mode, because replies to the two
/// hosts could not be told apart (RFC 3948 section 5.2).
#[test]
fn a_second_host_behind_the_same_nat_does_not_get_transport_mode() {
    for (tunnel, seed) in [(true, 85), (false, 86)] {
        let inside = if tunnel { PRIVATE } else { CLIENT };
        let mut pair = behind_nat(&[(NAT, 32), (inside, 24)], seed);
        assert!(pair.connect());
        pair.run_ms(100);
        let mut second = host(Ipv4Addr::new(10, 9, 8, 8));
        second.identity = "second@example.org".parse().unwrap();
        pair.client = Client::new(second, [7; 32]);
        assert!(pair.connect());
        pair.run_ms(100);
        let modes: Vec<Mode> = pair.client.children().map(|child| child.mode).collect();
        assert_eq!(modes, if tunnel { vec![Mode::Tunnel] } else { vec![] });
        let refused = pair.gateway.counters().refused(Refusal::SelectorsUnacceptable);
        assert_eq!(refused, u64::from(!tunnel));
        // The first host may reconnect without deleting its old SA.
        pair.client = Client::new(host(PRIVATE), [8; 32]);
        assert!(pair.connect());
        pair.run_ms(100);
        assert!(pair.client.children().all(|child| child.mode.is_transport()));
    }
}
