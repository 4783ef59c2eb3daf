//! Tests for connection selection, and for the review of established SAs after a configuration
//! change.

use holdfast_crypto::SecretBytes;
use holdfast_eap::testing::Peer;
use holdfast_eap::{Account, Offer};
use holdfast_ipsec::TrafficSelector;

use super::logins::{Directory, Scene, alice, bob, device, laptop};
use super::{certificates, client, config, connected, the_child, the_ike_sa};
use crate::ConnectionOptions;
use crate::testing::certificates::{CA, CLIENT_RSA, OTHER_CA, UNIX_S, trust};
use crate::testing::{ClientConfig, Pair};
use crate::{
    AccessPolicy, Connection, Identity, IkeConfig, OtherKey, Refusal, RemoteAuth, Verdict,
    shadowed_connections,
};

pub(super) const KINDS: [&str; 5] = ["psk", "certificate", "eap", "radius", "eap-tls"];

/// Builds a connection from a description such as `eap alice`, which gives its `auth` and
/// optionally its `remote_id`. The description is also its name.
pub(super) fn connection(description: &str) -> Connection {
    let (kind, remote_id) = description.split_once(' ').unzip();
    let kind = kind.unwrap_or(description);
    Connection::from(ConnectionOptions {
        name: description.to_owned(),
        remote_identity: remote_id.and_then(Identity::parse_remote),
        remote_auth: match kind {
            "psk" => RemoteAuth::Psk,
            "certificate" => RemoteAuth::Certificate(trust(CA).unwrap()),
            "eap" => RemoteAuth::Eap(Offer::PasswordsOrRelay),
            "radius" => RemoteAuth::Eap(Offer::Relay),
            _ => RemoteAuth::EapTls(trust(CA).unwrap()),
        },
        ..config().connections.remove(0).options()
    })
}

fn connections(descriptions: &[&str]) -> Vec<Connection> {
    descriptions.iter().map(|it| connection(it)).collect()
}

pub(super) fn gateway(descriptions: &[&str]) -> IkeConfig {
    let users = [("alice".to_owned(), Account::with_password("wonderland"))].into();
    IkeConfig { connections: connections(descriptions), users, ..config() }
}

/// Returns a test client with credentials for the authentication method `kind`, such as `psk` or
/// `eap`, and the name that it authenticates as.
pub(super) fn peer_for(kind: &str) -> (ClientConfig, &'static str) {
    let identity = "client@example.org".parse().unwrap();
    match kind {
        "psk" => (ClientConfig { identity, ..client() }, "client@example.org"),
        "certificate" => {
            let certified = certificates::with(CLIENT_RSA);
            (ClientConfig { identity, trust: None, ..certified }, "client@example.org")
        }
        "eap" => (device(alice()), "alice"),
        "radius" => (device(bob()), "bob"),
        _ => (device(laptop()), "eve@example.org"),
    }
}

pub(super) fn log_in(config: IkeConfig, client: ClientConfig) -> Pair {
    let mut scene = Scene::new(config, client, Directory::ProposesMschapv2);
    scene.log_in(10_000);
    scene.pair.run_ms(100);
    scene.pair
}

pub(super) fn connection_of(pair: &Pair) -> Option<String> {
    pair.gateway.sas().next().map(|sa| sa.connection)
}

/// Returns what `config` does to the only IKE SA (keep, move or end it), after checking that the
/// preview, the running gateway and a gateway after a failover agree.
pub(super) fn verdict(pair: &mut Pair, config: &IkeConfig) -> Verdict {
    let spi = the_ike_sa(pair);
    let (connections, users) = (config.connections.clone(), config.users.clone());
    let policy = |connections| AccessPolicy::new(connections, users.clone());
    let after = policy(connections.clone()).with_groups(config.groups.clone());
    let plan = crate::Forecast::new([policy(Vec::new()), after], Default::default(), Vec::new());
    let record = pair.committed.ike_sas[&spi].as_bytes();
    let (planned, _) = plan.judge(spi, record, &[], &mut 0).unwrap();
    pair.gateway.swap_connections(&mut crate::PreparedConnections::new(connections));
    pair.gateway.swap_users(&mut crate::PreparedUsers::new(users));
    pair.gateway.set_groups(config.groups.clone());
    assert_eq!(pair.gateway.review(spi, &[]), planned);
    pair.take_over_with(config.clone());
    let is_adopted = planned == Verdict::Moves(connection_of(pair).unwrap());
    assert!(is_adopted || pair.gateway.review(spi, &[]) == planned);
    planned
}

#[test]
fn ike_connection_is_selected_by_authentication_method_regardless_of_order() {
    for (first, second) in KINDS.iter().flat_map(|a| KINDS.map(|b| (*a, b))) {
        for proof in KINDS {
            let (client, name) = peer_for(proof);
            // The second connection is the more specific one, so its place in the file must not
            // count.
            let named = format!("{second} {name}");
            for order in [[first, &named], [&named, first]] {
                let mut pair = log_in(gateway(&order), client.clone());
                let wanted =
                    [(second, &*named), (first, first)].into_iter().find(|it| it.0 == proof);
                let wanted = wanted.map(|(_, name)| name.to_owned());
                assert_eq!(connection_of(&pair), wanted, "{proof} at {order:?}");
                if wanted.is_some() {
                    assert_eq!(verdict(&mut pair, &gateway(&order)), Verdict::Stays);
                }
            }
        }
    }
}

#[test]
fn connection_selection_prefers_an_exact_remote_id_and_then_the_longest_wildcard() {
    let all = [
        "psk",
        "psk *@other.org",
        "psk email:*.org",
        "psk *@Example.org",
        "psk client@example.org",
    ];
    for (count, wanted) in [(2, 0), (3, 2), (4, 3), (5, 4)] {
        let pair = log_in(gateway(&all[..count]), peer_for("psk").0);
        assert_eq!(connection_of(&pair).unwrap(), all[wanted]);
    }
}

#[test]
fn connection_selection_prefers_one_that_is_bound_to_a_single_vip_or_trusts_fewer_cas() {
    let mut config = gateway(&["certificate", "certificate *"]);
    let both = trust(&[CA, OTHER_CA].concat()).unwrap();
    config.connections[0].remote_auth = RemoteAuth::Certificate(both);
    let winner = |config| connection_of(&log_in(config, peer_for("certificate").0)).unwrap();
    assert_eq!(winner(config), "certificate *");
    let mut config = gateway(&["certificate", "certificate *"]);
    config.connections[1].common = Some(super::GATEWAY.into());
    assert_eq!(winner(config), "certificate *");
}

#[test]
fn peer_cannot_get_a_less_specific_connection_by_offering_other_ike_algorithms() {
    for kind in KINDS {
        let (client, name) = peer_for(kind);
        let mut config = gateway(&[kind, &format!("{kind} {name}")]);
        config.connections[1].ike_proposals = vec!["aes128-sha512-ecp521".parse().unwrap()];
        let pair = log_in(config, client);
        assert_eq!(connection_of(&pair), None, "{kind}");
        assert_eq!(pair.gateway.counters().refused(Refusal::SuiteForbidden), 1, "{kind}");
    }
}

#[test]
fn user_names_match_remote_id_after_normalization() {
    let client = device(Peer::new(r"OFFICE\Bob", &["builder"]));
    let pair = log_in(gateway(&["radius", r"radius office\BOB"]), client);
    assert_eq!(connection_of(&pair).unwrap(), r"radius office\BOB");
    let sa = pair.gateway.sas.by_spi.values().next().unwrap();
    assert_eq!(sa.authenticated.identity.to_string(), r"office\bob");
    assert_eq!(sa.authenticated.account_name(), r"OFFICE\Bob");
}

#[test]
fn user_is_refused_if_a_connection_requires_its_name_and_radius_did_not_confirm_the_name() {
    for (named, wanted) in [("radius eve", None), ("radius bob", Some("radius"))] {
        let config = gateway(&["radius", named]);
        let mut scene = Scene::new(config, device(laptop()), Directory::ProposesTls);
        scene.log_in(1_000);
        assert_eq!(connection_of(&scene.pair).as_deref(), wanted);
        let refused = scene.pair.gateway.counters().refused(Refusal::NameUnproven);
        assert_eq!(refused, u64::from(wanted.is_none()));
    }
}

#[test]
fn remote_id_wildcard_or_prefix_matches_a_responder() {
    for wildcard in ["psk %any", "psk *@example.org", "psk email:client@example.org"] {
        let mut pair = Pair::new(gateway(&[wildcard]), client(), 5);
        pair.gateway.initiate_connection(pair.now, wildcard, super::CLIENT.into()).unwrap();
        pair.run_ms(1_000);
        assert!(pair.gateway.connection_state(wildcard).has_child, "{wildcard}");
    }
}

#[test]
fn remote_id_any_has_the_same_priority_as_no_remote_id() {
    for order in [["psk", "psk %any"], ["psk %any", "psk"]] {
        let pair = log_in(gateway(&order), peer_for("psk").0);
        assert_eq!(connection_of(&pair).unwrap(), order[0]);
    }
}

#[test]
fn changing_auth_or_remote_id_ends_a_session_but_renaming_the_connection_does_not() {
    for kind in KINDS {
        let (client, name) = peer_for(kind);
        let verdict_of = |changed: &str, new_name: &str| {
            let mut config = gateway(&[changed]);
            new_name.clone_into(&mut config.connections[0].name);
            verdict(&mut log_in(gateway(&[kind]), client.clone()), &config)
        };
        assert_eq!(verdict_of(&format!("{kind} {name}"), kind), Verdict::Stays);
        assert_eq!(verdict_of(&format!("{kind} somebody"), kind), Verdict::Ends);
        assert_eq!(verdict_of(kind, "new"), Verdict::Moves("new".to_owned()));
        // Without a `radius` connection, `auth = "eap"` takes the server's users.
        for other in KINDS.iter().filter(|it| **it != kind && (kind, **it) != ("radius", "eap")) {
            assert_eq!(verdict_of(other, kind), Verdict::Ends, "{kind} became {other}");
        }
    }
}

#[test]
fn radius_session_ends_when_radius_is_replaced_by_a_local_user_of_the_same_name() {
    let mut pair = log_in(gateway(&["radius"]), peer_for("radius").0);
    let mut config = gateway(&["eap"]);
    config.users.insert("Bob".to_owned(), Account::with_password("another"));
    assert_eq!(verdict(&mut pair, &config), Verdict::Ends);
}

#[test]
fn removing_the_ca_ends_a_session_but_a_wrong_clock_or_an_added_ca_does_not() {
    let both = [CA, OTHER_CA].concat();
    for (cas, wanted) in [(&*both, Verdict::Stays), (OTHER_CA, Verdict::Ends)] {
        let mut config = gateway(&["certificate"]);
        let mut pair = log_in(config.clone(), peer_for("certificate").0);
        pair.gateway.set_clock(pair.now, UNIX_S * 10);
        config.connections[0].remote_auth = RemoteAuth::Certificate(trust(cas).unwrap());
        assert_eq!(verdict(&mut pair, &config), wanted);
    }
}

#[test]
fn replacing_the_psk_keeps_existing_sessions() {
    let mut config = config();
    config.connections[0].psk = b"a new key"[..].into();
    assert_eq!(verdict(&mut connected(1), &config), Verdict::Stays);
}

#[test]
fn a_peer_with_the_previous_psk_does_not_match_a_connection_with_only_the_new_psk() {
    let mut config = gateway(&["psk", "psk client@example.org"]);
    let previous = OtherKey { psk: super::psk(), reading: "as it was before" };
    config.connections[0].other_keys = vec![previous];
    config.connections.iter_mut().for_each(|it| it.psk = SecretBytes::from(&b"present"[..]));
    let mut pair = log_in(config.clone(), peer_for("psk").0);
    assert_eq!(connection_of(&pair).unwrap(), "psk");
    assert_eq!(verdict(&mut pair, &config), Verdict::Stays);
}

#[test]
fn an_ike_sa_moves_to_a_new_narrower_connection_only_if_its_selectors_are_allowed() {
    let mut config = gateway(&["psk", "psk client@example.org"]);
    let pair = || log_in(gateway(&["psk"]), peer_for("psk").0);
    assert_eq!(verdict(&mut pair(), &config), Verdict::Moves(config.connections[1].name.clone()));
    config.connections[1].local_ts = vec![TrafficSelector::host([192, 0, 2, 1].into())];
    assert_eq!(verdict(&mut pair(), &config), Verdict::Ends);
}

#[test]
fn new_active_node_removes_a_child_sa_outside_the_changed_selectors() {
    let (mut pair, mut config) = (connected(2), config());
    config.connections[0].local_ts = vec![TrafficSelector::host([192, 0, 2, 1].into())];
    let found = verdict(&mut pair, &config);
    assert_eq!(found, Verdict::Loses(vec![the_child(&pair)]));
    pair.gateway.enforce(pair.now, the_ike_sa(&pair), found);
    pair.collect();
    assert!(pair.committed.children.is_empty());
}

#[test]
fn a_disconnected_peer_gets_no_child_sa_from_a_pending_rekey() {
    let mut pair = connected(3);
    pair.gateway.rekey_child(pair.now, the_child(&pair)).unwrap();
    pair.gateway.enforce(pair.now, the_ike_sa(&pair), Verdict::Ends);
    for _ in 0..100 {
        pair.run_ms(1);
        assert!(pair.committed.children.is_empty());
    }
    assert!(pair.committed.ike_sas.is_empty());
}

#[test]
fn a_peer_that_ignores_the_delete_loses_its_child_sas_at_once_and_cannot_prolong_the_ike_sa() {
    let mut pair = connected(4);
    let spi = the_ike_sa(&pair);
    pair.network.loss_percent = 100;
    pair.gateway.enforce(pair.now, spi, Verdict::Ends);
    pair.collect();
    assert!(pair.committed.children.is_empty());
    for _ in 0..config().retransmit.total_timeout_ms() / 5_000 + 1 {
        // This is the effect of UPDATE_SA_ADDRESSES on the outstanding Delete.
        if let Some(mut sa) = pair.gateway.sas.by_spi.remove(&spi) {
            sa.retransmit_now(pair.now);
            pair.gateway.sas.put_back(sa);
        }
        pair.run_ms(5_000);
    }
    assert!(pair.committed.ike_sas.is_empty());
}

#[test]
fn an_eap_login_fails_if_the_password_changes_after_it_was_checked() {
    // The third response is MSCHAPv2's Success, and the fourth is EAP-Success.
    for response in [3, 4] {
        for (name, is_in) in [("alice", false), ("carol", true)] {
            let mut config = gateway(&["eap"]);
            let mut scene = Scene::new(config.clone(), device(alice()), Directory::IsSilent);
            scene.run_to_response(response);
            config.users.insert(name.to_owned(), Account::with_password("changed"));
            scene.pair.gateway.swap_users(&mut crate::PreparedUsers::new(config.users));
            scene.pair.run_ms(5_000);
            assert_eq!(connection_of(&scene.pair).is_some(), is_in, "{name} after {response}");
        }
    }
}

#[test]
fn identities_in_strongswan_syntax_are_parsed_and_matched() {
    let (name, email) = (Identity::Fqdn("a.org".into()), Identity::Email("b@a.org".into()));
    for (text, wanted) in [
        ("fqdn:a.org", &name),
        ("DNS:#612e6f7267", &name),
        (" @a.org ", &name),
        ("email:b@a.org", &email),
        ("@@b@a.org", &email),
        ("@#01ab", &Identity::KeyId(vec![1, 0xab])),
        ("keyid:#1", &Identity::KeyId(b"#1".to_vec())),
        ("ipv4:10.0.0.7", &Identity::Ipv4([10, 0, 0, 7].into())),
        ("asn1dn:CN=x", &"CN=x".parse().unwrap()),
    ] {
        assert_eq!(Identity::parse_remote(text).as_ref(), Some(wanted), "{text}");
    }
    for (pattern, peer, is_match) in [
        ("*@a.org", "B@A.org", true),
        ("*@a.org", "b@evil-a.org", false),
        ("*@a.org", "fqdn:b@a.org", false),
        ("*.a.org", "x.y.a.org", true),
        ("*.a.org", "a.org", false),
        ("O=A, CN=*", "O=A, CN=x", true),
        ("O=A, CN=*", "O=B, CN=x", false),
    ] {
        let found = Identity::parse_remote(pattern).unwrap().matches(&peer.parse().unwrap());
        assert_eq!(found, is_match, "{pattern} and {peer}");
    }
}

#[test]
fn config_check_reports_a_connection_as_shadowed_only_by_an_equivalent_earlier_connection() {
    let mut all = connections(&["radius", "eap", "radius *", "eap Al", "eap al", "psk", "psk *"]);
    assert_eq!(shadowed_connections(&all), [(2, 0), (4, 3), (6, 5)]);
    all[2].common = Some(super::GATEWAY.into());
    all[6].psk = b"another key"[..].into();
    assert_eq!(shadowed_connections(&all), [(4, 3)]);
}

#[test]
fn session_log_names_the_method_and_whether_the_psk_admits_other_identities() {
    let own = "psk client@example.org";
    for (kind, connections, expected) in [
        ("psk", &[own, "certificate"][..], ("psk", false)),
        ("psk", &["psk"], ("psk", true)),
        ("psk", &["psk *@example.org"], ("psk", true)),
        ("psk", &[own, "psk other@example.org"], ("psk", true)),
        ("certificate", &["certificate", "psk"], ("certificate", false)),
        ("eap", &["eap"], ("password", false)),
    ] {
        let pair = log_in(gateway(connections), peer_for(kind).0);
        let (spi, mut gateway, mut logged) = (the_ike_sa(&pair), pair.gateway, None);
        gateway.report_session(pair.now, spi, |fact| {
            if let crate::SessionFact::Peer { authentication, has_shared_key, .. } = fact {
                logged = Some((authentication, has_shared_key));
            }
            false
        });
        assert_eq!(logged, Some(expected), "{connections:?}");
    }
}

/// Returns a gateway with a general connection, a disabled one for `kind`'s peer, and its backup.
fn with_disabled_primary(kind: &str, is_narrower: bool) -> IkeConfig {
    let own = format!("{kind} {}", peer_for(kind).1);
    let mut config = gateway(&[kind, &own, &own]);
    let [general, primary, backup] = &mut config.connections[..] else { unreachable!() };

    general.metric = 2;
    primary.disabled = true;
    let source = holdfast_ipsec::AddressRange::only(client().address);
    primary.admission.allowed_sources.extend(is_narrower.then_some(source));
    (backup.name, backup.metric) = ("backup".to_owned(), 1);
    config
}

#[test]
fn peer_of_a_disabled_connection_gets_and_keeps_its_backup_tunnel() {
    for (kind, is_narrower) in KINDS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let config = with_disabled_primary(kind, is_narrower);
        assert_eq!(shadowed_connections(&config.connections), []);

        let mut pair = log_in(config.clone(), peer_for(kind).0);
        assert_eq!(connection_of(&pair).as_deref(), Some("backup"), "{kind}, {is_narrower}");
        assert_eq!(verdict(&mut pair, &config), Verdict::Stays, "{kind}, {is_narrower}");
    }
}

#[test]
fn peer_of_a_disabled_connection_gets_nothing_but_a_backup_tunnel_that_accepts_it() {
    fn other() -> TrafficSelector {
        TrafficSelector::host([192, 0, 2, 7].into())
    }
    let edits: [fn(&mut Connection); 7] = [
        |it| it.metric = 0,
        |it| it.disabled = true,
        |it| it.remote_identity = None,
        |it| it.remote_ts.push(other()),
        |it| it.local_ts.push(other()),
        |it| it.psk = b"another key"[..].into(),
        |it| it.admission.allowed_sources.push(other().addresses),
    ];

    for (number, edit) in edits.into_iter().enumerate() {
        let mut config = with_disabled_primary("psk", true);
        edit(&mut config.connections[2]);

        let pair = log_in(config, peer_for("psk").0);
        assert_eq!(connection_of(&pair), None, "edit {number}");
        assert_eq!(pair.gateway.counters().refused(Refusal::ConnectionDisabled), 1, "{number}");
    }
}
