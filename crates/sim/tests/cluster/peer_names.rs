//! Connections that the cluster initiates to a DNS name. The tests act as the resolver.

use super::*;
use holdfast_ike::{PeerAddress, Refusal, Start};
use holdfast_ipsec::AddressRange;
use holdfast_member::{Connection, Input, LOOKUP_TIMEOUT_MS, LookupFailure, MemberConfig};
use std::net::IpAddr;

const NAME: &str = "site0.example";
/// The address of the first simulated peer, and an address of the same network at which no host
/// answers.
const PEER: &str = "198.51.100.10";
const NOBODY: &str = "198.51.100.77";
/// A test timeout that is long enough for dead peer detection, or for a connection attempt to an
/// address that does not answer.
const SLOW_MS: u64 = 120_000;

/// Returns a simulated cluster that knows the peer of each IKE connection only by a DNS name.
fn named_peers(peers: u8) -> World {
    edited_world(peers, |config| connections(config).for_each(use_name))
}

fn connections(config: &mut MemberConfig) -> impl Iterator<Item = &mut Connection> {
    config.traffic.iter_mut().flat_map(|it| &mut it.ike.connections)
}

fn use_name(connection: &mut Connection) {
    connection.remote_addresses = vec![PeerAddress::Name(format!("{}.example", connection.name))];
    connection.liveness_s = Some(1);
}

fn edited_world(peers: u8, edit: fn(&mut MemberConfig)) -> World {
    let mut world = world(Setup { start: Some(Start::Now), peers, ..Setup::default() });
    for id in world.nodes().map(|(id, _)| id).collect::<Vec<_>>() {
        world.edit(id, edit);
        world.restart(id, false).unwrap();
    }
    world
}

/// Runs the simulation until the owner (active node) has made `count` DNS lookups of [`NAME`].
fn await_lookup(world: &mut World, count: usize) {
    let has_asked = |world: &World| {
        let lookups = world.owner().map_or(&[][..], |owner| world.node(owner).unwrap().lookups());
        lookups.iter().filter(|name| *name == NAME).count() == count
    };
    world.run_until(SLOW_MS, has_asked).expect("a lookup");
}

fn resolve(world: &mut World, name: &str, addresses: &[&str]) {
    let outcome = Ok(addresses.iter().map(|it| it.parse::<IpAddr>().unwrap()).collect());
    let member = owner(world);
    world.input(member, Input::NameResolved { name: name.to_owned(), outcome });
}

fn await_tunnel(world: &mut World, peer: usize, limit_ms: u64) {
    world.run_until(limit_ms, |world| world.peers()[peer].sending().is_some()).expect("a tunnel");
}

fn dns_problems(world: &mut World) -> Vec<String> {
    let member = owner(world);
    let all = problems(world, member).into_iter().map(|(what, _)| what);
    all.filter(|what| what.contains("resolve")).collect()
}

fn dns_notices(world: &mut World) -> Vec<String> {
    let member = owner(world);
    let status = status(world, member);
    assert!(status.problems.iter().all(|it| !it.what.contains("resolve")), "{:?}", status.problems);
    let all = status.notices.into_iter().map(|notice| notice.what);
    all.filter(|what| what.contains("resolve")).collect()
}

#[test]
fn every_usable_address_of_a_peers_dns_name_is_tried_in_order() {
    let mut world = named_peers(1);
    await_lookup(&mut world, 1);
    let unusable = ["127.0.0.1", "224.0.0.1", "0.0.0.0", "198.51.100.100", "2001:db8::9"];
    resolve(&mut world, NAME, &[&unusable[..], &[NOBODY, NOBODY, PEER]].concat());
    await_tunnel(&mut world, 0, SLOW_MS);
    let node = world.node(owner(&world)).unwrap();
    assert_eq!((node.member().ike_counters().begun, node.lookups().len()), (2, 1));
    assert_invariants(&mut world);
}

#[test]
fn peer_name_is_resolved_again_after_dpd_and_after_a_failover() {
    let mut world = named_peers(1);
    await_lookup(&mut world, 1);
    resolve(&mut world, NAME, &[PEER]);
    await_tunnel(&mut world, 0, 1_000);
    world.run_for_ms(100);
    world.peers_mut()[0].set_silent(true);
    await_lookup(&mut world, 2);
    resolve(&mut world, NAME, &[NOBODY]);
    world.run_for_ms(100);
    let at = owner(&world);
    let OperatorReply::Initiators(dials) = ask(&mut world, at, OperatorRequest::INITIATORS) else {
        panic!()
    };
    assert_eq!(dials[0].address, NOBODY.parse().ok());

    world.peers_mut()[0].forget();
    world.peers_mut()[0].set_silent(false);
    world.kill(at);
    await_lookup(&mut world, 1);
    resolve(&mut world, NAME, &[PEER]);
    await_tunnel(&mut world, 0, TIMEOUT_MS);
}

#[test]
fn peer_name_that_does_not_resolve_is_reported_and_delays_no_other_connection() {
    let mut world = named_peers(2);
    await_lookup(&mut world, 1);
    resolve(&mut world, "site1.example", &["198.51.100.11"]);
    await_tunnel(&mut world, 1, 1_000);
    assert_eq!(dns_notices(&mut world), [""; 0]);

    world.run_for_ms(LOOKUP_TIMEOUT_MS);
    let silent = "cannot resolve site0.example, the peer of connection site0: the resolver did not answer in time";
    assert_eq!(dns_problems(&mut world), [silent]);
    let at = owner(&world);
    let reply = status(&mut world, at);
    assert_eq!((reply.facts.connections, reply.facts.connections_unresolved), (2, 1));
    let started = world.now();
    for count in 2..5 {
        await_lookup(&mut world, count);
        resolve(&mut world, NAME, &["127.0.0.1"]);
    }
    assert!(world.now().ms_since(started) >= 3_000, "the attempts back off");
    let logged = count(&world, |event| matches!(event, MemberEvent::InitiationFailed { .. }));
    assert_eq!(logged, 2, "each reason is logged once");
    let at = owner(&world);
    let OperatorReply::Initiators(dials) = ask(&mut world, at, OperatorRequest::INITIATORS) else {
        panic!()
    };
    assert_eq!(dials[0].unresolved.as_deref(), Some(NAME));

    await_lookup(&mut world, 5);
    resolve(&mut world, NAME, &[PEER]);
    await_tunnel(&mut world, 0, 1_000);
    assert_eq!(dns_notices(&mut world), [""; 0]);
}

#[test]
fn failed_resolver_is_a_problem_and_an_unknown_name_is_only_a_notice() {
    let mut world = named_peers(1);
    let fail = |world: &mut World, lookup, reason: &str, is_answered| {
        await_lookup(world, lookup);
        let (at, outcome) =
            (owner(world), Err(LookupFailure { reason: reason.to_owned(), is_answered }));
        world.input(at, Input::NameResolved { name: NAME.to_owned(), outcome });
    };
    fail(&mut world, 1, "Temporary failure in name resolution", false);
    assert_eq!(dns_problems(&mut world).len(), 1);
    fail(&mut world, 2, "Name or service not known", true);
    assert_eq!(dns_notices(&mut world).len(), 1);
}

#[test]
fn dns_answer_that_arrives_after_the_lookup_timeout_is_used_at_once() {
    let mut world = named_peers(1);
    await_lookup(&mut world, 1);
    let has_failed =
        |world: &World| count(world, |it| matches!(it, MemberEvent::InitiationFailed { .. })) > 0;
    world.run_until(SLOW_MS, has_failed).expect("a timeout");
    assert_eq!(dns_problems(&mut world).len(), 1);
    resolve(&mut world, NAME, &[PEER]);
    assert_eq!(dns_notices(&mut world), [""; 0]);
    await_tunnel(&mut world, 0, 1_000);
    assert_eq!(world.node(owner(&world)).unwrap().lookups().len(), 1);
}

#[test]
fn nothing_is_sent_to_a_resolved_or_literal_address_outside_allowed_sources() {
    let mut world = edited_world(1, |config| {
        for connection in connections(config) {
            use_name(connection);
            connection.remote_addresses.push(PeerAddress::Ip(PEER.parse().unwrap()));
            let allowed: IpAddr = NOBODY.parse().unwrap();
            connection.admission.allowed_sources = vec![AddressRange::only(allowed)];
        }
    });
    await_lookup(&mut world, 1);
    resolve(&mut world, NAME, &[PEER]);
    let found = dns_notices(&mut world);
    assert!(found[0].ends_with("198.51.100.10, which is not in `allowed_sources`"), "{found:?}");

    await_lookup(&mut world, 2);
    let at = owner(&world);
    let OperatorReply::Initiators(dials) = ask(&mut world, at, OperatorRequest::INITIATORS) else {
        panic!()
    };
    assert_eq!(dials[0].refusal, Some(Refusal::SourceForbidden));
    assert_eq!(world.node(at).unwrap().member().ike_counters().begun, 0);
}
