//! Tests for connections that the gateway initiates.

use holdfast_ipsec::{ChildSaParameters, TrafficSelector};
use holdfast_packet::Nanos;

use super::{CLIENT, GATEWAY, assert_agreement, client, config, connected, the_child, the_ike_sa};
use crate::testing::{Network, Pair};
use crate::{ConnectionState, IkeProposal, IkeSpi, Outcome, Refusal, Start, SubnetPair};

fn outcomes(pair: &mut Pair) -> Vec<Outcome> {
    std::iter::from_fn(|| pair.gateway.poll_outcome()).collect()
}

/// Returns a simulated gateway and client that are not connected yet.
fn apart(seed: u64) -> Pair {
    Pair::new(config(), client(), seed)
}

fn initiate_now(pair: &mut Pair) {
    pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
}

/// Requests the subnet pairs that the gateway's connection lacks.
pub(super) fn request_missing(pair: &mut Pair) {
    let state = pair.gateway.connection_state("road");
    pair.gateway.request_pairs(pair.now, state.ike.unwrap(), &state.missing);
}

fn assert_up(pair: &mut Pair) -> IkeSpi {
    let ike = the_ike_sa(pair);
    let connection = "road".to_owned();
    assert_eq!(outcomes(pair), [Outcome::Initiated { connection, ike }]);
    let known = &config().connections[0];
    let state = ConnectionState {
        ike: Some(ike),
        peer: pair.gateway.summary_of(ike).map(|sa| sa.peer),
        has_child: true,
        partial: SubnetPair::all(&known.local_ts, &known.remote_ts).collect(),
        parts: 1,
        ..ConnectionState::default()
    };
    assert_eq!(pair.gateway.connection_state("road"), state);
    the_child(pair);
    assert_agreement(pair);
    ike
}

#[test]
fn initiating_a_connection_establishes_exactly_one_ike_sa() {
    let mut pair = apart(700);
    initiate_now(&mut pair);
    initiate_now(&mut pair);
    assert_eq!(pair.gateway.initiations(), 1, "asked twice, begun once");
    assert!(pair.gateway.connection_state("road").is_initiating);
    pair.run_ms(1_000);
    let ike = assert_up(&mut pair);
    // The connection state follows the IKE SA through a rekey and a delete.
    pair.gateway.rekey_ike(pair.now, ike).unwrap();
    pair.run_ms(1_000);
    let heir = the_ike_sa(&pair);
    assert_ne!(heir, ike);
    assert_eq!(pair.gateway.connection_state("road").ike, Some(heir));
    pair.gateway.delete_ike(pair.now, heir).unwrap();
    pair.run_ms(1_000);
    assert_eq!(pair.gateway.connection_state("road"), ConnectionState::default());
}

#[test]
fn new_active_node_completes_an_ike_sa_initiation_after_a_failover() {
    let mut pair = apart(701);
    initiate_now(&mut pair);
    // Run until our IKE_AUTH request is committed, then crash before it is sent.
    let lost = loop {
        pair.step();
        if let Some((false, answer)) = pair.sent.last().cloned() {
            pair.inject(&answer);
            break pair.commit_without_sending();
        }
    };
    assert_eq!(lost[0].payload[18], 35, "IKE_AUTH");
    pair.take_over();
    assert!(pair.gateway.connection_state("road").is_initiating, "so nobody begins another one");
    pair.gateway.handle_timeout(pair.now);
    assert_eq!(pair.commit_without_sending(), lost, "the same octets");
    pair.run_ms(5_000);
    assert_up(&mut pair);
}

#[test]
fn initiation_does_not_request_a_network_that_was_removed_during_its_retransmissions() {
    let removed = TrafficSelector::host([172, 20, 0, 1].into());
    for keeps_a_network in [true, false] {
        let (mut before, mut peer) = (config(), client());
        before.connections[0].local_ts.retain(|_| keeps_a_network);
        before.connections[0].local_ts.push(removed);
        peer.remote_ts.push(removed);

        let mut pair = Pair::new(before, peer, 705);
        pair.network = Network { loss_percent: 100, ..Network::GOOD };
        initiate_now(&mut pair);
        pair.run_ms(1_000);

        pair.gateway.swap_connections(&mut crate::PreparedConnections::new(config().connections));
        pair.network = Network::GOOD;
        pair.run_ms(5_000);
        assert_up(&mut pair);
    }
}

#[test]
fn peer_whose_networks_were_all_removed_is_not_reestablished_with_other_networks() {
    let mut pair = connected(706);
    let old = the_ike_sa(&pair);
    pair.network = Network { loss_percent: 100, ..Network::GOOD };
    pair.gateway.reestablish(pair.now, old).unwrap();
    pair.run_ms(1_000);

    let other = TrafficSelector::host([172, 20, 0, 1].into());
    let mut connections = config().connections;
    connections[0].remote_ts = vec![other];
    pair.gateway.swap_connections(&mut crate::PreparedConnections::new(connections));
    pair.client.edit_connection(|connection| connection.local_ts.push(other));

    pair.network = Network::GOOD;
    pair.run_ms(5_000);
    assert!(matches!(outcomes(&mut pair)[..], [Outcome::NotReestablished { .. }]));
}

#[test]
fn a_failed_ike_sa_initiation_reports_its_reason() {
    let failure = |pair: &mut Pair| {
        initiate_now(pair);
        pair.run_ms(60_000);
        assert_eq!(pair.gateway.connection_state("road"), ConnectionState::default());
        assert!(pair.committed.ike_sas.is_empty(), "nothing is left behind");
        match &outcomes(pair)[..] {
            [Outcome::InitiationFailed { connection, reason, .. }]
            | [
                Outcome::UnconfirmedRefusal(_),
                Outcome::InitiationFailed { connection, reason, .. },
            ] if connection == "road" => *reason,
            other => panic!("{other:?}"),
        }
    };
    let mut silent = apart(702);
    silent.network = Network { loss_percent: 100, ..Network::GOOD };
    assert_eq!(failure(&mut silent), Refusal::PeerUnresponsive);
    let mut other_key = apart(703);
    other_key.client.ike().settings.config.connections[0].psk = b"another key"[..].into();
    assert_eq!(failure(&mut other_key), Refusal::AuthenticationFailed);
    let mut other_algorithms = apart(704);
    let mut theirs = other_algorithms.client.ike().settings.config.connections.clone();
    theirs[0].ike_proposals = vec!["aes128-sha512-ecp256".parse::<IkeProposal>().unwrap()];
    other_algorithms.client.ike().swap_connections(&mut crate::PreparedConnections::new(theirs));
    other_algorithms.gateway.settings.config.connections[0].ike_proposals =
        vec!["aes256-sha256-x25519".parse().unwrap()];
    assert_eq!(failure(&mut other_algorithms), Refusal::NoProposal);
}

#[test]
fn simultaneous_initiators_agree_on_which_ike_sa_to_keep() {
    for delay_ms in 0..40 {
        let mut pair = apart(710 + delay_ms);
        initiate_now(&mut pair);
        pair.run_ms(delay_ms);
        let theirs = "gateway";
        if pair.client.ike().connection_state(theirs).ike.is_none() {
            pair.client.ike().initiate_connection(pair.now, theirs, GATEWAY.into()).unwrap();
        }
        pair.run_ms(2_000);
        let double = pair.gateway.find_duplicate("road");
        let spis = |spi: IkeSpi, ike: &crate::Ike| {
            let sa = ike.sas().find(|sa| sa.spi == spi).unwrap();
            (sa.spi_i, sa.spi_r)
        };
        if let Some(double) = double {
            let seen = pair.client.ike().find_duplicate(theirs).expect("both see it");
            let ours = spis(double.close, &pair.gateway);
            assert_eq!(ours, spis(seen.close, pair.client.ike()), "{delay_ms} ms");
            let now = pair.now;
            pair.gateway.delete_ike(now, double.close).unwrap();
            pair.client.ike().delete_ike(now, seen.close).unwrap();
            pair.run_ms(2_000);
        }
        the_ike_sa(&pair);
        the_child(&pair);
        assert_agreement(&mut pair);
    }
}

/// Returns a gateway with an IKE SA of its own, while the peer has yet to retransmit its IKE_AUTH.
fn overtaken() -> (Pair, IkeSpi) {
    let mut gateway = config();
    gateway.connections[0].liveness_s = None;
    let mut pair = Pair::new(gateway, client(), 755);
    pair.client.ike().initiate_connection(pair.now, "gateway", GATEWAY.into()).unwrap();
    while pair.gateway.half_open() == 0 {
        pair.step();
    }

    // The peer's IKE_AUTH request is lost, and the gateway is done before its retransmission.
    pair.network = Network { loss_percent: 100, ..Network::GOOD };
    pair.run_ms(50);
    pair.network = Network::GOOD;
    initiate_now(&mut pair);
    pair.run_ms(200);
    let ours = the_ike_sa(&pair);
    (pair, ours)
}

#[test]
fn ike_sa_that_a_delayed_initial_contact_spares_ends_if_the_peer_has_dropped_it() {
    let (mut pair, ours) = overtaken();
    let peer = pair.client.ike();
    let (_, dropped) = peer.sas.by_spi.pop_first().unwrap();
    peer.sa_context(pair.now).discard(dropped);

    pair.run_ms(300_000);
    assert_ne!(the_ike_sa(&pair), ours);
}

#[test]
fn delayed_initial_contact_spares_the_ike_sa_that_the_gateway_has_initiated_meanwhile() {
    let (mut pair, ours) = overtaken();

    pair.run_ms(5_000);
    let duplicate = pair.gateway.find_duplicate("road").expect("both IKE SAs exist");
    assert!([duplicate.keep, duplicate.close].contains(&ours));
    assert_agreement(&mut pair);
}

#[test]
fn a_connection_can_be_initiated_again_after_the_peer_lost_its_state() {
    let mut pair = connected(750);
    let old = the_ike_sa(&pair);
    drop(pair.client.ike().clear());
    pair.gateway.check_liveness(pair.now, old).unwrap();
    pair.run_ms(5_000);
    assert_eq!(pair.gateway.connection_state("road").ike, Some(old), "it may yet answer");
    pair.run_ms(20_000);
    assert_eq!(pair.gateway.connection_state("road"), ConnectionState::default());
    initiate_now(&mut pair);
    pair.run_ms(2_000);
    assert_ne!(assert_up(&mut pair), old);
}

#[test]
fn initiating_to_a_recovered_peer_reports_a_duplicate_ike_sa_to_close() {
    let mut pair = connected(751);
    let old = the_ike_sa(&pair);
    pair.network = Network { loss_percent: 100, ..Network::GOOD };
    pair.gateway.check_liveness(pair.now, old).unwrap();
    pair.run_ms(25_000);
    assert_eq!(pair.gateway.connection_state("road").ike, None);
    // The old IKE SA retransmits its liveness check, and this time gets a response.
    pair.network = Network::GOOD;
    pair.run_ms(10_000);
    assert_eq!(pair.gateway.connection_state("road").ike, Some(old), "it works again");
    initiate_now(&mut pair);
    pair.run_ms(2_000);
    let double = pair.gateway.find_duplicate("road").expect("one too many");
    pair.gateway.delete_ike(pair.now, double.close).unwrap();
    pair.run_ms(1_000);
    assert_eq!((pair.gateway.find_duplicate("road"), the_ike_sa(&pair)), (None, double.keep));
    assert_agreement(&mut pair);
}

#[test]
fn initiating_an_unknown_or_incomplete_connection_fails() {
    let mut pair = apart(760);
    let refused =
        pair.gateway.initiate_connection(Nanos::ZERO, "nowhere", CLIENT.into()).unwrap_err();
    assert!(refused.to_string().contains("not configured"), "{refused}");
    pair.gateway.settings.config.connections[0].local_ts.clear();
    assert!(pair.gateway.initiate_connection(Nanos::ZERO, "road", CLIENT.into()).is_err());
    assert_eq!(Start::ALL.map(Start::name), ["never", "on-traffic", "now"]);
}

/// Returns a simulated gateway and a client that has ten subnets, with one Child SA per subnet
/// pair.
fn sites() -> Pair {
    let subnet = |third| TrafficSelector::prefix([10, 77, third, 0].into(), 24);
    let own = |last| TrafficSelector::host([198, 51, 100, last].into());
    let mut ours = config();
    ours.connections[0].per_subnet_pair = true;
    ours.connections[0].local_ts = (100..112).map(own).collect();
    ours.connections[0].remote_ts = (0..10).map(subnet).collect();
    let mut theirs = client();
    (theirs.local_ts, theirs.remote_ts) =
        (ours.connections[0].remote_ts.clone(), ours.connections[0].local_ts.clone());
    Pair::new(ours, theirs, 770)
}

#[test]
fn each_pair_of_subnets_gets_a_child_sa() {
    let mut pair = sites();
    initiate_now(&mut pair);
    pair.run_ms(1_000);
    let ike = the_ike_sa(&pair);
    assert_eq!(pair.committed.children.len(), 1);
    assert!(!pair.gateway.connection_state("road").missing.is_empty());
    request_missing(&mut pair);
    pair.run_ms(1_000);
    // The new owner requests only the missing Child SAs.
    let before = pair.committed.children.len();
    assert!((10..110).contains(&before), "{before}");
    pair.take_over();
    request_missing(&mut pair);
    pair.run_ms(10_000);
    assert!(pair.gateway.connection_state("road").missing.is_empty());
    assert_eq!(pair.committed.children.len(), 120);
    assert_agreement(&mut pair);
    let single = |child: &ChildSaParameters| {
        (child.selectors.local.len(), child.selectors.remote.len()) == (1, 1)
    };
    assert!(pair.committed.children.values().all(|(_, child)| single(child)));
    assert_eq!(pair.gateway.counters().child_rekeys, 0);
    // All Child SAs move to the new IKE SA in a rekey.
    pair.gateway.rekey_ike(pair.now, ike).unwrap();
    pair.run_ms(1_000);
    assert_eq!(pair.committed.children.len(), 120);
    assert_agreement(&mut pair);
}

#[test]
fn refused_subnet_pairs_are_reported_and_the_other_child_sas_are_created() {
    let mut pair = sites();
    pair.client.ike().settings.config.connections[0].local_ts.pop();
    pair.client.insist_on("aes256gcm16-ecp256");
    initiate_now(&mut pair);
    pair.run_ms(1_000);
    outcomes(&mut pair);
    request_missing(&mut pair);
    pair.run_ms(20_000);
    assert_eq!(pair.committed.children.len(), 108, "in the group that the peer wants");
    let refused = outcomes(&mut pair);
    let unwanted = TrafficSelector::prefix([10, 77, 9, 0].into(), 24);
    let is_named = |outcome: &Outcome| {
        matches!(outcome, Outcome::ChildRefused { selectors, reason, .. }
            if selectors.remote == [unwanted] && *reason == Refusal::SelectorsUnacceptable)
    };
    assert_eq!((refused.len(), refused.iter().all(is_named)), (12, true), "{refused:?}");
    assert_agreement(&mut pair);
}
