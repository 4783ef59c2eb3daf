//! Tests for ML-KEM in the IKE SAs that the gateway initiates, and for PPKs in both roles.

use holdfast_crypto::Kem;

use super::access::{KINDS, connection_of, gateway, log_in, peer_for, verdict};
use super::{CLIENT, assert_agreement, certificates, client, config, the_child, the_ike_sa};
use crate::codec::{HEADER_LEN, Header, PayloadType, Payloads, TransformType};
use crate::testing::{self, ClientConfig, Network, Pair};
use crate::{Connection, Ike, IkeConfig, Outcome, Ppk, PreparedConnections, Refusal, Verdict};

fn ppk(id: &str, key: &str, is_required: bool) -> Option<Ppk> {
    Some(Ppk { id: id.into(), key: key.as_bytes().into(), is_required })
}

fn change(ike: &mut Ike, change: impl FnOnce(&mut Connection)) {
    let mut connections = ike.settings.config.connections.clone();
    change(&mut connections[0]);
    ike.swap_connections(&mut PreparedConnections::new(connections));
}

/// Gives a connection's IKE and ESP proposals these additional key exchanges.
fn propose(connection: &mut Connection, kems: &str) {
    connection.ike_proposals =
        vec![format!("aes256gcm16-prfsha256-x25519-{kems}").parse().unwrap()];
    connection.esp_proposals = vec![format!("aes256gcm16-x25519-{kems}").parse().unwrap()];
}

fn pair_with(ours: &str, theirs: &str, ppk: Option<Ppk>, seed: u64) -> Pair {
    let mut config = config();
    propose(&mut config.connections[0], ours);
    config.connections[0].ppk.clone_from(&ppk);
    let mut pair = Pair::new(config, ClientConfig { ppk, ..client() }, seed);
    change(pair.client.ike(), |it| propose(it, theirs));
    pair
}

/// Initiates, and returns the new IKE SA's additional key exchange and whether it has a PPK.
fn initiate(pair: &mut Pair) -> Result<(Option<Kem>, bool), Refusal> {
    pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
    pair.run_ms(60_000);
    assert_agreement(pair);
    let mut outcomes = std::iter::from_fn(|| pair.gateway.poll_outcome());
    match outcomes.find(|it| !matches!(it, Outcome::UnconfirmedRefusal(_))) {
        Some(Outcome::InitiationFailed { reason, .. }) => Err(reason),
        _ => Ok(protection(pair)),
    }
}

fn protection(pair: &Pair) -> (Option<Kem>, bool) {
    let sa = pair.gateway.summary_of(the_ike_sa(pair)).unwrap();
    (sa.suite.additional, sa.has_ppk)
}

/// Rekeys the IKE SA and then the Child SA, with a failover after every round trip.
fn rekey_through_failovers(pair: &mut Pair) {
    let (ike, child) = (the_ike_sa(pair), the_child(pair));
    let run = |pair: &mut Pair| {
        for _ in 0..6 {
            pair.run_ms(15);
            pair.take_over();
        }
    };
    pair.gateway.rekey_ike(pair.now, ike).unwrap();
    run(pair);
    pair.gateway.rekey_child(pair.now, child).unwrap();
    run(pair);
    assert!(the_ike_sa(pair) != ike && the_child(pair) != child);
    assert_agreement(pair);
}

#[test]
fn initiated_tunnel_uses_the_common_ml_kem_in_the_handshake_and_in_both_rekeys() {
    const ANY: &str = "ke1_mlkem1024-ke1_mlkem768-ke1_none";
    for (ours, theirs, kem) in [
        ("ke1_mlkem1024", ANY, Some(Kem::MlKem1024)),
        (ANY, ANY, Some(Kem::MlKem1024)),
        (ANY, "ke1_mlkem768", Some(Kem::MlKem768)),
        (ANY, "ke1_none", None),
    ] {
        let mut pair = pair_with(ours, theirs, None, 1);
        assert_eq!(initiate(&mut pair), Ok((kem, false)), "{ours} {theirs}");
        rekey_through_failovers(&mut pair);
        let sa = &pair.gateway.sas.by_spi[&the_ike_sa(&pair)];
        assert_eq!([sa.suite.additional, sa.children[&the_child(&pair)].additional], [kem; 2]);
    }
    assert_eq!(
        initiate(&mut pair_with("ke1_mlkem768", "ke1_none", None, 2)),
        Err(Refusal::NoProposal)
    );
}

#[test]
fn optional_ml_kem_gets_its_own_proposal_if_it_is_configured() {
    let configured = || pair_with("ke1_mlkem768-ke1_none", "ke1_none", None, 3);
    for (mut pair, expected) in
        [(configured(), &[1, 0][..]), (Pair::new(config(), client(), 3), &[0, 0])]
    {
        initiate(&mut pair).unwrap();
        let request = &pair.sent[0].1.payload;
        let first = PayloadType(Header::parse(request).unwrap().1);
        let offers = Payloads::parse(first, request, HEADER_LEN).unwrap().proposals().unwrap();
        let counts: Vec<_> = offers.iter().map(|it| it.of(TransformType::ADDKE1).count()).collect();
        assert_eq!(counts, expected);
    }
}

#[test]
fn initiation_with_ml_kem_and_a_ppk_survives_loss_and_a_failover_at_every_step() {
    let new = |seed| pair_with("ke1_mlkem1024", "ke1_mlkem1024", ppk("a", "k", true), seed);
    for ms in [5, 15, 25, 35, 45, 55] {
        let mut pair = new(ms);
        pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
        pair.run_ms(ms);
        pair.take_over();
        assert_eq!(pair.gateway.initiations(), usize::from(ms > 40), "only IKE_AUTH is recorded");
        let mut lossy = new(ms);
        lossy.network = Network { loss_percent: 10, ..Network::BAD };
        for mut pair in [pair, lossy] {
            assert_eq!(initiate(&mut pair), Ok((Some(Kem::MlKem1024), true)), "{ms}");
        }
    }
}

#[test]
fn abandoned_initiation_with_ml_kem_and_a_ppk_is_deleted_at_the_peer() {
    let mut pair = pair_with("ke1_mlkem768", "ke1_mlkem768", ppk("a", "k", true), 7);
    pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
    pair.run_ms(55);
    assert_eq!(pair.client.ike().sas().count(), 1);
    pair.take_over_stale();
    pair.run_ms(2_000);
    assert_eq!((pair.client.ike().sas().count(), pair.committed.ike_sas.len()), (0, 0));
}

/// Follows table 1 of RFC 8784. The responder is the test client's own [`Ike`].
#[test]
fn ppk_is_used_if_both_sides_have_it_and_skipped_only_if_neither_requires_it() {
    use Refusal::{AuthenticationFailed, PpkMissing, PpkUnknown};
    let (required, optional) = (|id| ppk(id, id, true), |id| ppk(id, id, false));
    let refused = |reason| Err((AuthenticationFailed, Some(reason)));
    for (ours, theirs, expected) in [
        (required("a"), required("a"), Ok(true)),
        (optional("a"), optional("a"), Ok(true)),
        (optional("a"), optional("b"), Ok(false)),
        (optional("a"), None, Ok(false)),
        (None, optional("a"), Ok(false)),
        (required("a"), None, Err((PpkMissing, None))),
        (None, required("a"), refused(PpkMissing)),
        (optional("a"), required("b"), refused(PpkMissing)),
        (required("a"), optional("b"), refused(PpkUnknown)),
        (optional("a"), ppk("a", "wrong", false), refused(AuthenticationFailed)),
    ] {
        let signing = (certificates::gateway(), certificates::with(testing::certificates::CLIENT));
        for (mut config, client) in [(config(), client()), signing] {
            config.connections[0].ppk.clone_from(&ours);
            let mut pair = Pair::new(config, ClientConfig { ppk: theirs.clone(), ..client }, 4);
            let outcome = initiate(&mut pair).map(|(_, has_ppk)| has_ppk);
            let counted = |it: &Refusal| pair.client.ike().counters().refused(*it) > 0;
            let reason = [AuthenticationFailed, PpkMissing, PpkUnknown].into_iter().find(counted);
            assert_eq!(outcome.map_err(|own| (own, reason)), expected, "{ours:?} {theirs:?}");
        }
    }
}

#[test]
fn responder_that_skips_a_required_ppk_is_rejected() {
    let mut pair = pair_with("ke1_mlkem768", "ke1_mlkem768", ppk("a", "k", false), 5);
    change(pair.client.ike(), |it| it.ppk = ppk("b", "k", false));
    pair.gateway.initiate_connection(pair.now, "road", CLIENT.into()).unwrap();
    pair.run_ms(55);
    assert_eq!(pair.client.ike().sas().count(), 1);
    change(&mut pair.gateway, |it| it.ppk = ppk("a", "k", true));
    assert_eq!(initiate(&mut pair), Err(Refusal::PpkMissing));
}

#[test]
fn required_ppk_refuses_and_disconnects_peers_instead_of_giving_them_a_broader_connection() {
    for kind in KINDS {
        let (peer, name) = peer_for(kind);
        let own = if kind == "radius" { kind.to_owned() } else { format!("{kind} {name}") };
        let with = |ppk| -> IkeConfig {
            let mut config = gateway(&[&own, kind]);
            config.connections[0].ppk = ppk;
            config.connections[1].name = "others".to_owned();
            config.connections[1].ppk = self::ppk("b", "of the others", false);
            config
        };
        let using = |ppk| ClientConfig { ppk, ..peer.clone() };
        let strict = with(ppk("a", "k", true));
        for (theirs, reason) in [
            (None, Refusal::PpkMissing),
            (ppk("b", "of the others", true), Refusal::PpkMissing),
            (ppk("c", "k", true), Refusal::PpkUnknown),
            (ppk("a", "wrong", true), Refusal::AuthenticationFailed),
        ] {
            let pair = log_in(strict.clone(), using(theirs));
            assert_eq!(
                (connection_of(&pair), pair.gateway.counters().refused(reason)),
                (None, 1),
                "{kind} {reason:?}"
            );
        }
        let mut without = log_in(with(ppk("a", "k", false)), using(None));
        assert_eq!(verdict(&mut without, &strict), Verdict::Ends, "{kind}");

        let mut pair = log_in(strict.clone(), using(ppk("a", "k", true)));
        assert_eq!(connection_of(&pair).as_ref(), Some(&own));
        rekey_through_failovers(&mut pair);
        for config in [strict, with(None), with(ppk("a", "new", false))] {
            assert_eq!(verdict(&mut pair, &config), Verdict::Stays, "{kind}");
        }
        assert_eq!(verdict(&mut pair, &with(ppk("a", "new", true))), Verdict::Ends, "{kind}");
    }
}

#[test]
fn eap_login_with_a_ppk_continues_after_a_failover_in_every_round() {
    let mut config = gateway(&["eap"]);
    config.connections[0].ppk = ppk("a", "k", true);
    let mut pair =
        Pair::new(config, ClientConfig { ppk: ppk("a", "k", true), ..peer_for("eap").0 }, 6);
    pair.client.connect(pair.now);
    pair.run_ms(15);
    for _ in 0..8 {
        pair.run_ms(20);
        pair.take_over();
    }
    assert_eq!(protection(&pair), (None, true));
    assert_agreement(&mut pair);
}
