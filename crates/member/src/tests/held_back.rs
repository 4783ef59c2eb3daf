//! Outbound SA selection among several Child SAs for the same traffic, while the peer may not know
//! all of them.

use super::*;
use crate::networks::tables::TablesKeeper;
use holdfast_cluster::{ChildRecord, Command, State, StateChange};
use holdfast_ike::testing::{ClientConfig, Pair};
use holdfast_ipsec::{ChildSaParameters, Spi};
use holdfast_packet::FlowKey;

/// A test fixture with the security policies and replicated SA records of one IPsec peer.
struct Fixture {
    member: Member,
    tables: TablesKeeper,
    state: State,
    child: ChildRecord,
    owner: holdfast_cluster::Owner,
}

impl Fixture {
    fn new() -> Self {
        let member = member_with([child(0)]);
        let state = member.state().clone();
        let child = state.children().next().unwrap().clone();
        let mut tables = TablesKeeper::new(&member.cx.config);
        tables.add(&child, &state);
        Self { member, tables, owner: state.owner().unwrap(), state, child }
    }

    fn change(&mut self, change: StateChange) {
        let command = Command::Ike { owner: self.owner, changes: vec![change] };
        self.state.apply(self.state.applied() + 1, &command);
    }

    fn add(&mut self, spi: u32, replaces: Option<Spi>) -> Spi {
        let inbound_spi = Spi::new(spi).unwrap();
        self.put(ChildSaParameters { inbound_spi, ..(*self.child.parameters).clone() }, replaces)
    }

    fn put(&mut self, parameters: ChildSaParameters, replaces: Option<Spi>) -> Spi {
        let (inbound_spi, ike) = (parameters.inbound_spi, self.child.ike);
        let parameters = Box::new(parameters);
        self.change(StateChange::PutChildSa { ike, parameters, replaces, encrypted_keys: None });
        let child = self.state.child(inbound_spi).unwrap().clone();
        self.tables.add(&child, &self.state);
        inbound_spi
    }

    fn remove(&mut self, inbound_spi: Spi) {
        self.change(StateChange::DeleteChildSa { inbound_spi, expected_owner: None });
        self.tables.remove(&BTreeSet::from([inbound_spi]));
    }

    fn publish(&mut self) {
        let Member { cx, networks, succession, targets, .. } = &self.member;
        self.tables.publish(cx, networks, succession, targets, Nanos::ZERO, 0).unwrap();
        self.tables.slots.recycle();
    }

    /// Returns the outbound SA that carries the load-balanced service's replies to the test peer.
    fn outbound_sa(&self) -> Spi {
        let selectors = &self.child.parameters.selectors;
        let first = |side: &[holdfast_ipsec::TrafficSelector]| match side[0].addresses.first() {
            std::net::IpAddr::V4(address) => address,
            std::net::IpAddr::V6(_) => panic!("of IPv4"),
        };
        let (src, dst) = (first(&selectors.local), first(&selectors.remote));
        let flow = FlowKey { src, dst, protocol: 6, src_port: 443, dst_port: 40_000 };
        sender_of(&self.tables, flow)
    }
}

#[test]
fn sa_rekeyed_by_the_peer_is_used_for_sending_once_the_old_sa_is_deleted() {
    let mut fixture = Fixture::new();
    let old = fixture.child.parameters.inbound_spi;
    let rekeyed = fixture.add(0x7000, Some(old));
    assert_eq!(fixture.outbound_sa(), old);
    fixture.remove(old);
    assert_eq!(fixture.outbound_sa(), rekeyed);
}

/// Checks which Child SA is used for sending when both sides rekey at once. The peer's response
/// reaches us, our response does not reach the peer, and then we delete the old SA.
#[test]
fn after_simultaneous_rekeys_the_sa_confirmed_by_the_peers_response_is_used() {
    let mut fixture = Fixture::new();
    let old = fixture.child.parameters.inbound_spi;
    let rekeyed = fixture.add(0x7000, Some(old));
    let answered = fixture.add(0x8000, None);
    fixture.remove(old);
    assert_eq!(fixture.outbound_sa(), answered);
    // The peer's SA is used only when the peer sends on it or it is the last SA left.
    fixture.remove(answered);
    assert_eq!(fixture.outbound_sa(), rekeyed);
}

#[test]
fn after_simultaneous_rekeys_the_sa_that_the_peer_sends_on_is_used() {
    let mut fixture = Fixture::new();
    let old = fixture.child.parameters.inbound_spi;
    let rekeyed = fixture.add(0x7000, Some(old));
    fixture.add(0x8000, None);
    fixture.remove(old);
    fixture.tables.confirm(rekeyed, &fixture.state);
    assert_eq!(fixture.outbound_sa(), rekeyed);
}

/// Returns the record that the gateway commits with the loser of a rekey collision, and that SA.
fn lost_collision(seed: u64) -> Option<(holdfast_crypto::SecretBytes, Spi)> {
    let [gateway, peer] = [100, 10].map(|host| Ipv4Addr::new(198, 51, 100, host));
    let client = ClientConfig::new(peer, gateway, b"a key"[..].into());
    let mut connection = holdfast_ike::Connection::new("site", client.psk.clone());
    connection.local_ts.clone_from(&client.remote_ts);
    connection.remote_ts.clone_from(&client.local_ts);
    let mut config = IkeConfig::new(gateway, Identity::Ipv4(gateway));
    config.connections.push(connection);
    let mut pair = Pair::new(config, client, seed);
    assert!(pair.connect());

    let old = pair.client.children().next()?.clone();
    pair.gateway.rekey_child(pair.now, old.outbound_spi).unwrap();
    pair.client.ike().rekey_child(pair.now, old.inbound_spi).unwrap();
    (0..10).find_map(|_| {
        pair.step();
        let mut new = pair.committed.children.keys().filter(|it| **it != old.outbound_spi);
        let loser = *new.find(|it| pair.gateway.is_closing_child(**it))?;
        Some((pair.committed.ike_sas.values().next()?.clone(), loser))
    })
}

#[test]
fn packet_on_the_loser_of_a_collision_draws_no_replies_after_ike_has_forgotten_that_sa() {
    let (record, loser) = (0..16).find_map(lost_collision).unwrap();
    let mut fixture = Fixture::new();
    let winner = fixture.child.parameters.inbound_spi;
    fixture.change(StateChange::PutIkeSa {
        spi: fixture.child.ike,
        connection: fixture.child.parameters.connection.as_str().into(),
        state: record,
        login_revision: 0,
    });
    fixture.add(loser.get(), Some(winner));

    fixture.tables.confirm(loser, &fixture.state);
    assert_eq!(fixture.outbound_sa(), winner);
}

#[test]
fn older_duplicate_does_not_keep_a_rekeyed_sa_from_sending() {
    let mut fixture = Fixture::new();
    let newer = fixture.add(0x7000, None);
    let rekeyed = fixture.add(0x8000, Some(newer));
    fixture.remove(newer);
    assert_eq!(fixture.outbound_sa(), rekeyed);
}

#[test]
fn rekeyed_sa_takes_over_from_an_sa_whose_policy_was_replaced() {
    let mut fixture = Fixture::new();
    let first = fixture.child.parameters.inbound_spi;
    let second = fixture.add(0x7000, Some(first));
    fixture.remove(first);
    // A change of the peer's liveness or of the connection's metric does this.
    fixture.tables.replace_policy(fixture.state.child(second).unwrap(), &fixture.state);
    let third = fixture.add(0x8000, Some(second));
    assert_eq!(fixture.outbound_sa(), second);
    fixture.tables.release(second);
    assert_eq!(fixture.outbound_sa(), third);
}

#[test]
fn newest_sa_wins_among_equal_selectors_after_restoring_a_snapshot() {
    // The newer SA has the lower SPI.
    let with_spi = |spi| {
        let mut parameters = child(7);
        parameters.inbound_spi = Spi::new(spi).unwrap();
        parameters
    };
    let member = member_with([with_spi(9_000), with_spi(5_000)]);
    let service = Ipv4Addr::new(198, 51, 100, 100);
    let client = Ipv4Addr::from_bits(0x0a00_0007);
    let answer = FlowKey { src: service, dst: client, protocol: 17, src_port: 7, dst_port: 7 };
    assert_eq!(sender_of(&member.tables, answer).get(), 5_000);
}

#[test]
fn tables_are_published_less_often_in_a_wave_of_new_tunnels_unless_an_sa_cannot_send() {
    let mut fixture = Fixture::new();
    let old = fixture.child.parameters.inbound_spi;
    let pause_ms = |fixture: &mut Fixture| {
        fixture.publish();
        fixture.tables.mark_changed();
        fixture.tables.due().unwrap().ms()
    };
    assert_eq!(pause_ms(&mut fixture), 2);
    for number in 1..=10 {
        fixture.put(child(number), None);
    }
    assert_eq!(pause_ms(&mut fixture), 16);
    fixture.tables.release(old);
    assert_eq!(fixture.tables.due(), Some(Nanos::from_ms(2)));
    assert_eq!(pause_ms(&mut fixture), 2);
}

#[test]
fn rekey_needs_new_tables_only_if_it_changes_the_worker_or_another_sa_competes() {
    let mut fixture = Fixture::new();
    let mut old = fixture.child.parameters.inbound_spi;
    let (same, other) = (old.get() + 0x100, old.get() + 0x101);
    let mut rekey = |fixture: &mut Fixture, spi| {
        fixture.publish();
        let new = fixture.add(spi, Some(old));
        fixture.remove(std::mem::replace(&mut old, new));
        assert_eq!(fixture.outbound_sa(), new);
        assert!(fixture.tables.slots.take_new_senders().contains(&new));
        fixture.tables.are_outdated()
    };
    assert!(!rekey(&mut fixture, same));
    assert!(rekey(&mut fixture, other));
    assert!(!rekey(&mut fixture, other + 2));
    fixture.add(same + 4, None);
    assert!(rekey(&mut fixture, other + 4));
}

#[test]
fn index_of_a_slot_is_used_again_only_after_tables_without_it_were_published() {
    let mut fixture = Fixture::new();
    let old = fixture.child.parameters.inbound_spi;
    let first = fixture.tables.slots.of(old).unwrap();
    fixture.remove(old);
    let early = fixture.put(child(1), None);
    assert_ne!(fixture.tables.slots.of(early).unwrap().index(), first.index());
    fixture.publish();
    let late = fixture.put(child(2), None);
    assert_eq!(fixture.tables.slots.of(late), Some(first.next()));
}

#[test]
fn sa_from_a_snapshot_does_not_inherit_the_slot_of_an_earlier_sa_with_its_spi() {
    let mut fixture = Fixture::new();
    let old = fixture.child.parameters.inbound_spi;
    let twin = fixture.add(old.get() + 2, None);
    let shared = fixture.tables.slots.of(twin);
    assert_eq!(fixture.tables.slots.of(old), shared);
    let parameters = ChildSaParameters { inbound_spi: old, ..child(1) }.into();
    let mut later = fixture.child.clone();
    (later.parameters, later.order) = (parameters, u64::MAX);
    assert_ne!(Some(fixture.tables.slot_for(&later, &fixture.state)), shared);
    assert_eq!(fixture.outbound_sa(), twin);
}
