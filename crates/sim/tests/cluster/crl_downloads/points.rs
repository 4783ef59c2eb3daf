//! The CRLs from the distribution points in certificates, across failovers and restarts.

use super::deltas::{
    DELTA_URL, LDAP_URL, MIRROR_URL, PEER, base, can_log_in, delta, publish, refresh_from,
    signed_until,
};
use super::*;
use holdfast_api::{CrlListRequest, ResponseKind};
use holdfast_member::{FetchError, SavedCrl};
use holdfast_pki::CRL_POINTS_MAX;

const UNAVAILABLE: &str = "crl_point_unavailable";

fn entry() -> CaEntry {
    CaEntry::new(&[CA.1.as_bytes()], &[], false).unwrap()
}

fn use_points(config: &mut MemberConfig) {
    use_cas(config, vec![entry().with_crl_points("company".into(), 3_600)]);
}

/// Returns a cluster with the CAs that `edit` sets, and a connected peer whose certificate names `urls`.
fn connected(edit: fn(&mut MemberConfig), urls: &[&str]) -> World {
    let mut world = with_urls(edit);
    issue(&mut world, urls);
    let mut world = connect(world);
    world.peers_mut()[0].set_traffic(holdfast_packet::Nanos::ZERO, None);
    world
}

fn crl_codes(world: &mut World, member: MemberId) -> [Vec<String>; 2] {
    let StatusReply { problems, notices, .. } = status(world, member);
    [problems, notices]
        .map(|all| all.into_iter().map(|it| it.code).filter(|it| it.contains("crl")).collect())
}

/// Asserts that the member's status has no problem about CRLs, and these notices.
#[track_caller]
fn assert_notices(world: &mut World, member: MemberId, expected: &[&str]) {
    assert_eq!(crl_codes(world, member), [&[][..], expected]);
}

fn fail_over(world: &mut World) {
    let first = owner(world);
    world.kill(first);
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some_and(|it| it != first)).unwrap();
}

fn restart_with(world: &mut World, edit: fn(&mut MemberConfig)) {
    MEMBERS.into_iter().for_each(|id| world.edit(id, edit));
    restart_all(world);
}

#[test]
fn crl_from_a_distribution_point_ends_the_session_and_outlasts_a_failover_and_a_restart() {
    let mut world = connected(use_points, &[LDAP_URL, URL, MIRROR_URL]);
    world.peers_mut()[0].set_ignoring_requests(true);
    assert_eq!(publish(&mut world, &[(MIRROR_URL, &base(2, PEER, &[]))]), [URL, MIRROR_URL]);
    world.run_until(TIMEOUT_MS, |world| owner_state(world).children().len() == 0).unwrap();
    MEMBERS.into_iter().for_each(|id| assert_notices(&mut world, id, &[]));
    world.peers_mut()[0].set_ignoring_requests(false);

    fail_over(&mut world);
    assert!(!can_log_in(&mut world));
    restart_all(&mut world);
    publish(&mut world, &[(URL, &base(1, 9, &[]))]);
    assert!(!can_log_in(&mut world), "an older CRL has undone the revocation");
    refresh_from(&mut world, &[(URL, &base(3, 9, &[]))]);
    assert!(can_log_in(&mut world));
}

#[test]
fn unreachable_distribution_point_is_a_notice_and_the_next_owner_tries_it_without_a_login() {
    let mut world = connected(use_points, &[URL]);
    assert_eq!(publish(&mut world, &[]), [URL]);
    MEMBERS.into_iter().for_each(|id| assert_notices(&mut world, id, &[UNAVAILABLE]));
    assert!(can_log_in(&mut world));

    fail_over(&mut world);
    serve_with(&mut world, |world, at| {
        world.serve_crl_by_url(at, |request| {
            assert_eq!((request.url, request.is_configured), (URL, false));
            Err(FetchError::Status(503))
        })
    });
    world.run_for_ms(100);
    let at = owner(&world);
    let advice = Advice::of(&mut world, at, UNAVAILABLE, "`holdfast crl refresh`");
    assert_ne!(owner_state(&world).children().len(), 0);
    refresh_from(&mut world, &[(URL, &base(1, PEER, &[]))]);
    advice.assert_cured(&mut world);
    world.run_until(TIMEOUT_MS, |world| owner_state(world).children().len() == 0).unwrap();
}

#[test]
fn expired_crl_or_ldap_url_of_a_distribution_point_is_a_notice_and_refuses_nobody() {
    for (url, expected) in [(URL, &[URL][..]), (LDAP_URL, &[])] {
        let mut world = connected(use_points, &[url]);
        let expired = signed_until(b"260102000000Z", 1, 9, &[]);
        assert_eq!(publish(&mut world, &[(URL, &expired)]), expected);
        MEMBERS.into_iter().for_each(|id| assert_notices(&mut world, id, &[UNAVAILABLE]));
        assert!(can_log_in(&mut world));
    }
}

#[test]
fn delta_crl_of_a_distribution_point_revokes_and_leaves_with_the_point_when_it_is_turned_off() {
    let mut world = connected(use_points, &[URL]);
    let (base, delta) = (base(1, 9, &[DELTA_URL]), delta(1, 2, PEER));
    assert_eq!(publish(&mut world, &[(URL, &delta)]), [URL]);
    assert_eq!(refresh_from(&mut world, &[(URL, &base)]), [URL, DELTA_URL]);
    let at = owner(&world);
    assert_notices(&mut world, at, &[UNAVAILABLE]);
    refresh_from(&mut world, &[(URL, &base), (DELTA_URL, &delta)]);
    assert_notices(&mut world, at, &[]);
    assert!(!can_log_in(&mut world));

    restart_with(&mut world, |config| use_cas(config, vec![entry()]));
    assert_eq!(publish(&mut world, &[]), [""; 0]);
    assert!(can_log_in(&mut world));
    assert_eq!(publish(&mut world, &[]), [""; 0]);
    assert_eq!(owner_state(&world).crls().lists().len(), 0);
}

/// Reads a member's points as `holdfast backup` does. Each of these CRLs has one part.
fn back_up(world: &mut World, member: MemberId) -> Vec<SavedCrl> {
    let read = |index| {
        let request = RequestKind::CrlList(CrlListRequest { part: Some(index) });
        match ask(world, member, OperatorRequest::Api(request)) {
            OperatorReply::Response(ResponseKind::CrlList(list)) => list.part,
            other => panic!("{other:?}"),
        }
    };
    let parts = (0..).map_while(read);
    parts.map(|it| SavedCrl { name: it.name, bytes: it.bytes, unix_s: it.unix_s }).collect()
}

#[test]
fn crls_from_a_standbys_backup_revoke_in_a_new_cluster_without_the_server() {
    let mut old = connected(use_points, &[URL]);
    publish(&mut old, &[(URL, &base(1, 9, &[DELTA_URL])), (DELTA_URL, &delta(1, 2, PEER))]);
    let standby = MEMBERS.into_iter().find(|it| *it != owner(&old)).unwrap();
    let saved = back_up(&mut old, standby);
    assert_eq!(saved.len(), 2);

    let mut world = with_urls(use_points);
    issue(&mut world, &[URL]);
    MEMBERS.into_iter().for_each(|id| world.restore_crls(id, &saved));
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).unwrap();
    assert!(!can_log_in(&mut world));
    publish(&mut world, &[]);
    assert_eq!(back_up(&mut world, standby), saved);

    restart_all(&mut world);
    publish(&mut world, &[]);
    assert!(!can_log_in(&mut world));
    refresh_from(&mut world, &[(URL, &base(3, 9, &[]))]);
    assert!(can_log_in(&mut world), "the restored CRLs have outlasted a newer one");
}

#[test]
fn hanging_distribution_point_delays_neither_a_login_nor_a_configured_crl() {
    const OTHER_URL: &str = "http://partner.example.org/ca.crl";
    let edit = |config: &mut MemberConfig| {
        let urls = CrlUrls { ca: "partner".into(), urls: vec![OTHER_URL.into()], refresh_s: 3_600 };
        let other = holdfast_ike::testing::certificates::OTHER_CA.as_bytes();
        let other = CaEntry::new(&[other], &[], false).unwrap().with_crl_urls(urls, false);
        use_cas(config, vec![entry().with_crl_points("company".into(), 3_600), other]);
    };
    let mut world = with_urls(edit);
    let answer = |world: &mut World, expected: (&str, bool)| {
        serve_with(world, |world, at| {
            world.serve_crl_by_url(at, |request| {
                assert_eq!((request.url, request.is_configured), expected);
                Ok(base(1, PEER, &[]))
            })
        });
    };
    answer(&mut world, (OTHER_URL, true));
    issue(&mut world, &[URL]);
    assert!(can_log_in(&mut world));
    world.run_for_ms(2_000);
    assert!(can_log_in(&mut world));
    let at = owner(&world);
    assert!(status(&mut world, at).facts.crls.iter().any(|it| it.url == URL && it.in_progress));
    ask(&mut world, at, OperatorRequest::Api(RequestKind::RefreshCrls(RefreshCrls {})));
    world.run_for_ms(10);
    answer(&mut world, (OTHER_URL, true));
    answer(&mut world, (URL, false));
    world.run_until(TIMEOUT_MS, |world| owner_state(world).children().len() == 0).unwrap();
}

#[test]
fn distribution_points_beyond_the_limit_are_a_notice_until_crl_url_is_set() {
    let mut world = connected(use_points, &["http://a/0"]);
    for number in 1..=CRL_POINTS_MAX {
        issue(&mut world, &[&format!("http://a/{number}")]);
        assert!(can_log_in(&mut world));
    }
    let mut requested = publish(&mut world, &[]);
    requested.sort();
    requested.dedup();
    assert_eq!([requested.len(), owner_state(&world).crls().lists().len()], [CRL_POINTS_MAX; 2]);
    let at = owner(&world);
    let advice = Advice::of(&mut world, at, "crl_points_exceeded", "set crl_url");
    restart_with(&mut world, use_crl_url);
    assert_eq!(publish(&mut world, &[(URL, &base(1, 9, &[]))]), [URL]);
    assert!(can_log_in(&mut world));
    advice.assert_cured(&mut world);
    assert_eq!(owner_state(&world).crls().lists().keys().collect::<Vec<_>>(), [URL]);
}

#[test]
fn distribution_point_of_an_expired_ca_gives_its_place_to_a_new_one() {
    const LIFETIME_S: u64 = 40;
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(rcgen::DnType::CommonName, "issuing");
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let end_s = holdfast_ike::testing::certificates::UNIX_S + LIFETIME_S;
    parameters.not_after = date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs(end_s);
    let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
    let pem = parameters.signed_by(&key, &CA.0).unwrap().pem();
    let issuing = (Issuer::new(parameters, key), pem);

    let mut world = connected(use_points, &[]);
    for number in 0..CRL_POINTS_MAX {
        issue_by(&issuing, &mut world, &[&format!("http://a/{number}")]);
        assert!(can_log_in(&mut world));
    }
    world.run_for_ms(LIFETIME_S * 1_000);
    assert_eq!(owner_state(&world).crls().lists().len(), CRL_POINTS_MAX);
    issue(&mut world, &[URL]);
    assert!(can_log_in(&mut world));
    publish(&mut world, &[(URL, &base(1, PEER, &[]))]);
    assert_eq!(owner_state(&world).crls().lists().len(), CRL_POINTS_MAX);
    assert!(!can_log_in(&mut world));
}
