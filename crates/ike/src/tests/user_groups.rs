//! Tests for connections that require a group.

use std::net::IpAddr;
use std::sync::Arc;

use holdfast_crypto::SecretBytes;
use holdfast_eap::radius::Authorization;
use holdfast_eap::testing::Peer;
use holdfast_ipsec::{AddressRange, TrafficSelector};

use super::access::{connection, connection_of, gateway, log_in, peer_for, verdict};
use super::crowd::{Crowd, MSK};
use super::devices::at;
use super::early_records::without_groups;
use super::logins::{Directory, Scene, bob, device, laptop};
use super::{CLIENT, certificates, the_ike_sa};
use crate::ConnectionOptions;
use crate::testing::certificates::{CA, STAFF, STAFF_CA, UNIX_S, credential, trust};
use crate::testing::{ClientConfig, Pair};
use crate::{
    AddressPool, Connection, Groups, Identity, IkeConfig, Refusal, RefusedPeer, Remark, RemoteAuth,
    Verdict,
};

/// Returns a gateway configuration with one connection for each of `names`, all with the
/// authentication method `kind`. Each connection requires the user group of the same name, except
/// that `all` requires none.
pub(super) fn for_groups(kind: &str, names: &[&str]) -> IkeConfig {
    let cas = trust(&[CA, STAFF_CA].concat()).unwrap();
    let for_group = |name: &&str| {
        let mut new = Connection::from(ConnectionOptions {
            name: (*name).to_owned(),
            ..connection(kind).options()
        });
        new.admission.groups.extend((*name != "all").then(|| (*name).to_owned()));
        if let RemoteAuth::Certificate(own) | RemoteAuth::EapTls(own) = &mut new.remote_auth {
            *own = Arc::clone(&cas);
        }
        new
    };
    IkeConfig { connections: names.iter().map(for_group).collect(), ..gateway(&[]) }
}

fn texts(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn with_member(user: &str, groups: &[&str], config: IkeConfig) -> IkeConfig {
    let groups = Groups::new([(user.to_owned(), texts(groups))].into(), [].into());
    IkeConfig { groups: Arc::new(groups), ..config }
}

fn with_pattern(group: &str, pattern: &str, config: IkeConfig) -> IkeConfig {
    let patterns = vec![Identity::parse_remote(pattern).unwrap()];
    let groups = Groups::new([].into(), [(group.to_owned(), patterns)].into());
    IkeConfig { groups: Arc::new(groups), ..config }
}

pub(super) fn dana() -> ClientConfig {
    let identity = "dana.example.org".parse().unwrap();
    ClientConfig { identity, trust: None, ..certificates::with(STAFF) }
}

/// Begins the login of a user whom the RADIUS server puts into these groups.
fn by_radius(config: IkeConfig, groups: &[&str]) -> Scene {
    let mut scene = Scene::new(config, device(bob()), Directory::ProposesMschapv2);
    scene.terms.groups = texts(groups);
    scene
}

/// Begins an EAP-TLS login with the certificate [`STAFF`].
pub(super) fn by_tls(config: IkeConfig) -> Scene {
    let mut scene = Scene::new(config, device(laptop()), Directory::IsSilent);
    let own = credential(STAFF).unwrap();
    let (_, path) = trust(STAFF_CA).unwrap().identify(UNIX_S, &[&own.chain()[0]], "").unwrap();
    scene.terms.certificate_path = path.to_bytes();
    scene
}

pub(super) fn finished(mut scene: Scene) -> Pair {
    scene.log_in(10_000);
    scene.pair.run_ms(100);
    scene.pair
}

pub(super) fn refusal(pair: &mut Pair) -> RefusedPeer {
    match pair.gateway.poll_remark() {
        Some(Remark::Refused(refused)) => refused,
        other => panic!("{other:?}"),
    }
}

#[test]
fn radius_user_gets_the_first_connection_for_its_user_groups_before_an_unrestricted_one() {
    let config = for_groups("radius", &["all", "admins", "guests"]);
    let many: Vec<String> =
        (0..300).map(|n| format!("team {n}")).chain(["guests".into()]).collect();
    let many: Vec<&str> = many.iter().map(String::as_str).collect();
    for (groups, wanted) in [
        (&["Guests"][..], "guests"),
        (&["guests", "admins"], "admins"),
        (&many, "guests"),
        (&["admin"], "all"),
        (&[], "all"),
    ] {
        let mut pair = finished(by_radius(config.clone(), groups));
        assert_eq!(connection_of(&pair).unwrap(), wanted);
        assert_eq!(verdict(&mut pair, &config), Verdict::Stays);
    }
}

#[test]
fn connection_selection_ranks_user_group_above_remote_id_pattern_but_below_exact_remote_id() {
    for (other, wanted) in [("radius *ob", "staff"), ("radius bob", "radius bob")] {
        let mut config = for_groups("radius", &["staff"]);
        config.connections.insert(0, connection(other));
        assert_eq!(connection_of(&finished(by_radius(config, &["staff"]))).unwrap(), wanted);
    }
}

#[test]
fn first_connection_matching_a_user_group_wins_over_a_later_one_with_a_narrower_remote_id() {
    let mut config = for_groups("radius", &["quarantine", "admins"]);
    config.connections[1].remote_identity = connection("radius *ob").options().remote_identity;
    let pair = finished(by_radius(config, &["admins", "quarantine"]));
    assert_eq!(connection_of(&pair).unwrap(), "quarantine");
}

#[test]
fn user_cannot_reach_the_connection_of_a_later_user_group_by_its_choice_of_algorithms() {
    let mut config = for_groups("radius", &["quarantine", "staff"]);
    config.connections[0].ike_proposals = vec!["aes128-sha512-ecp521".parse().unwrap()];
    let mut pair = finished(by_radius(config, &["staff", "quarantine"]));
    assert_eq!((connection_of(&pair), refusal(&mut pair).reason), (None, Refusal::SuiteForbidden));
}

#[test]
fn refusal_of_a_peer_outside_all_user_groups_names_the_required_and_the_actual_groups() {
    let names = ["admins", "guests"];
    for (mut pair, offered) in [
        (finished(by_radius(for_groups("radius", &names), &["Sales"])), r#"membership in "sales""#),
        (log_in(for_groups("eap", &names), peer_for("eap").0), "no group membership"),
        (log_in(for_groups("certificate", &names), dana()), r#"membership in "it", "staff""#),
    ] {
        assert_eq!(connection_of(&pair), None);
        let row = refusal(&mut pair);
        assert_eq!((row.reason, &*row.connection), (Refusal::GroupMissing, "admins, guests"));
        assert_eq!(row.offered, offered);
        assert_eq!(row.accepted, r#"members of the group "admins" or "guests""#);
        assert_eq!(pair.gateway.counters().refused(Refusal::GroupMissing), 1);
    }
}

#[test]
fn each_radius_group_gets_its_own_pool_also_with_an_assigned_address() {
    let mut config = for_groups("radius", &["admins", "guests"]);
    for (net, connection) in (1..).zip(&mut config.connections) {
        let ranges = vec![AddressRange::V4([10, 9, net, 1].into(), [10, 9, net, 9].into())];
        let pool = AddressPool { name: connection.name.clone(), ranges, ..AddressPool::default() };
        (connection.remote_ts, connection.pool) = (pool.selectors(), Some(Arc::new(pool)));
    }
    let mut crowd = Crowd::new(config);
    for (net, name) in [(2, "guests"), (1, "admins")] {
        let address = [10, 9, net, 7];
        let terms = Authorization {
            groups: texts(&[name]),
            address: Some(address.into()),
            ..Default::default()
        };
        crowd.accept = (name.to_owned(), terms);
        let certificate = Some(SecretBytes::new(MSK.to_vec()));
        let eap = Some(Peer { certificate, ..Peer::new(name, &[]) });
        assert_eq!(crowd.log_in(ClientConfig { eap, ..at(net) }), [IpAddr::from(address)]);
    }
}

#[test]
fn changing_a_local_users_groups_moves_the_session_to_another_connection_or_ends_it() {
    let config = |groups| with_member("alice", groups, for_groups("eap", &["admins", "staff"]));
    let pair = |groups| log_in(config(groups), peer_for("eap").0);
    let moves = |name: &str| Verdict::Moves(name.to_owned());
    assert_eq!(verdict(&mut pair(&["admins", "staff"]), &config(&["admins"])), Verdict::Stays);
    assert_eq!(verdict(&mut pair(&["admins", "staff"]), &config(&["staff"])), moves("staff"));
    assert_eq!(verdict(&mut pair(&["staff"]), &config(&["admins", "staff"])), moves("admins"));
    assert_eq!(verdict(&mut pair(&["admins"]), &config(&[])), Verdict::Ends);
    let mut narrower = config(&["staff"]);
    narrower.connections[1].local_ts = vec![TrafficSelector::host([192, 0, 2, 1].into())];
    assert_eq!(verdict(&mut pair(&["admins"]), &narrower), Verdict::Ends);
}

#[test]
fn eap_tls_user_does_not_get_the_groups_of_a_local_user_with_the_same_name() {
    let config =
        with_member("eve@example.org", &["admins"], for_groups("eap-tls", &["admins", "all"]));
    assert_eq!(connection_of(&finished(by_tls(config))).unwrap(), "all");
}

#[test]
fn user_groups_of_a_certificate_come_from_every_ou_and_from_patterns_on_any_of_its_names() {
    for (group, pattern, wanted) in [
        ("it", "nobody", "it"),
        ("staff", "nobody", "staff"),
        ("admins", "*@Admins.example.org", "admins"),
        ("admins", "O=Example, OU=IT, OU=*, CN=*", "admins"),
        ("admins", "dana.example.org", "admins"),
        ("admins", "*.admins.example.org", "all"),
        // This is the name of the EAP-TLS user, and is not in the certificate.
        ("admins", "eve@example.org", "all"),
        ("example", "nobody", "all"),
    ] {
        let config = |kind| with_pattern("admins", pattern, for_groups(kind, &["all", group]));
        let logins = [
            ("certificate", log_in(config("certificate"), dana())),
            ("eap-tls", finished(by_tls(config("eap-tls")))),
        ];
        for (kind, mut pair) in logins {
            assert_eq!(connection_of(&pair).unwrap(), wanted, "{kind}, {pattern}");
            assert_eq!(verdict(&mut pair, &config(kind)), Verdict::Stays);
        }
    }
}

#[test]
fn user_groups_configured_later_apply_to_a_peer_already_connected_with_a_certificate() {
    let pair = || log_in(for_groups("certificate", &["all"]), dana());
    let admins = for_groups("certificate", &["admins"]);
    assert_eq!(verdict(&mut pair(), &admins), Verdict::Ends);
    let admins = with_pattern("admins", "*@admins.example.org", admins);
    assert_eq!(verdict(&mut pair(), &admins), Verdict::Moves("admins".to_owned()));
}

#[test]
fn user_groups_survive_a_failover_just_before_the_end_of_the_eap_login_and_an_ike_rekey() {
    let (radius, tls) =
        (for_groups("radius", &["all", "staff"]), for_groups("eap-tls", &["all", "staff"]));
    for (mut scene, config) in
        [(by_radius(radius.clone(), &["IT", "staff"]), radius), (by_tls(tls.clone()), tls)]
    {
        scene.run(5_000, |pair| {
            let mut logins =
                pair.gateway.responder.half_open.iter().filter_map(|it| it.eap.as_ref());
            logins.any(|login| login.success().is_some())
        });
        scene.pair.collect();
        scene.pair.take_over();
        let mut pair = finished(scene);
        let first = the_ike_sa(&pair);
        pair.gateway.rekey_ike(pair.now, first).unwrap();
        pair.run_ms(2_000);
        assert_eq!(verdict(&mut pair, &config), Verdict::Stays);
        assert_ne!(the_ike_sa(&pair), first);
        assert_eq!(connection_of(&pair).unwrap(), "staff");
        assert_eq!(pair.gateway.groups_of(the_ike_sa(&pair)), ["it", "staff"]);
    }
}

#[test]
fn session_whose_record_lacks_the_groups_ends_once_a_connection_needs_them() {
    for kind in ["radius", "eap-tls", "certificate"] {
        let config = for_groups(kind, &["all"]);
        let pair = || {
            without_groups(match kind {
                "radius" => finished(by_radius(config.clone(), &["staff"])),
                "eap-tls" => finished(by_tls(config.clone())),
                _ => log_in(config.clone(), dana()),
            })
        };
        let mut old = pair();
        let record = old.committed.ike_sas[&the_ike_sa(&old)].as_bytes();
        // The login's last field, the gateway's address, is followed by the final tag.
        assert!(record.ends_with(&[1, 198, 51, 100, 100, 0, 0]), "{kind}");
        assert!(!record.windows(4).any(|part| part == b"taff"), "{kind}");
        assert_eq!(verdict(&mut old, &config), Verdict::Stays);
        assert_eq!(verdict(&mut pair(), &for_groups(kind, &["all", "staff"])), Verdict::Ends);
    }
}

#[test]
fn responder_outside_the_user_groups_of_a_connection_that_we_initiate_gets_no_sa() {
    for (group, is_up) in [("staff", true), ("admins", false)] {
        let mut pair = Pair::new(for_groups("certificate", &[group]), dana(), 5);
        pair.gateway.initiate_connection(pair.now, group, CLIENT.into()).unwrap();
        pair.run_ms(1_000);
        assert_eq!(pair.gateway.connection_state(group).has_child, is_up);
        assert_eq!(pair.gateway.counters().refused(Refusal::GroupMissing), u64::from(!is_up));
    }
}
