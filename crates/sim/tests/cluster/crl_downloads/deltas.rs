//! Delta CRLs that the cluster downloads, across failovers and upgrades.

use super::*;
use holdfast_member::FetchError;
use rcgen::SigningKey;

pub(super) const DELTA_URL: &str = "http://ca.example.org/ca+.crl";
pub(super) const MIRROR_URL: &str = "https://mirror.example.org/ca+.crl";
const MOVED_URL: &str = "http://pki.example.org/ca.crl";
pub(super) const LDAP_URL: &str = "ldap:///CN=ca?deltaRevocationList";
pub(super) const PEER: u8 = PEER_SERIAL as u8;

fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let [high, low] = u16::try_from(content.len()).unwrap().to_be_bytes();
    let header = match content.len() {
        ..128 => vec![tag, low],
        128..256 => vec![tag, 0x81, low],
        _ => vec![tag, 0x82, high, low],
    };
    [header, content].concat()
}

/// Returns the X.509 extension with the OID 2.5.29.`number`.
fn extension(number: u8, value: &[u8]) -> Vec<u8> {
    der(0x30, &[&[6, 3, 0x55, 29, number], &der(4, &[value])])
}

/// Encodes a CRL with one revoked certificate. rcgen cannot write the extensions of delta CRLs.
fn signed(number: u8, revoked: u8, more: &[u8]) -> Vec<u8> {
    signed_until(b"490101000000Z", number, revoked, more)
}

pub(super) fn signed_until(end: &[u8; 13], number: u8, revoked: u8, more: &[u8]) -> Vec<u8> {
    let algorithm = der(0x30, &[&[6, 3, 0x2b, 0x65, 0x70]]);
    let name = der(0x30, &[&der(0x31, &[&der(0x30, &[&[6, 3, 0x55, 4, 3], &der(12, &[b"ca"])])])]);
    let [issued, expires] = [b"260101000000Z", end].map(|it| der(0x17, &[it]));
    let entries = der(0x30, &[&der(0x30, &[&[2, 1, revoked], &issued])]);
    let extensions = der(0xa0, &[&der(0x30, &[&extension(20, &[2, 1, number]), more])]);
    let body =
        der(0x30, &[&[2, 1, 1], &algorithm, &name, &issued, &expires, &entries, &extensions]);
    der(0x30, &[&body, &algorithm, &der(3, &[&[0], &CA.0.key().sign(&body).unwrap()])])
}

pub(super) fn base(number: u8, revoked: u8, delta_urls: &[&str]) -> Vec<u8> {
    let names: Vec<u8> = delta_urls.iter().flat_map(|url| der(0x86, &[url.as_bytes()])).collect();
    let points = der(0x30, &[&der(0x30, &[&der(0xa0, &[&der(0xa0, &[&names])])])]);
    signed(number, revoked, &if names.is_empty() { Vec::new() } else { extension(46, &points) })
}

pub(super) fn delta(since: u8, number: u8, revoked: u8) -> Vec<u8> {
    signed(number, revoked, &extension(27, &[2, 1, since]))
}

/// Answers the owner's downloads from `files` for two seconds, and returns the requested URLs.
pub(super) fn publish(world: &mut World, files: &[(&str, &[u8])]) -> Vec<String> {
    let mut requested = Vec::new();
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).unwrap();
    for _ in 0..100 {
        world.serve_crl_by_url(owner(world), |request| {
            requested.push(request.url.to_owned());
            let file = files.iter().find(|(own, _)| *own == request.url);
            file.map(|(_, body)| body.to_vec())
                .ok_or_else(|| FetchError::Transfer("no route".to_owned()))
        });
        world.run_for_ms(20);
    }
    requested
}

pub(super) fn refresh_from(world: &mut World, files: &[(&str, &[u8])]) -> Vec<String> {
    ask(world, owner(world), OperatorRequest::Api(RequestKind::RefreshCrls(RefreshCrls {})));
    publish(world, files)
}

fn crl_problems(world: &mut World) -> String {
    let all = problems(world, owner(world)).into_iter().map(|(what, _)| what);
    all.filter(|what| what.contains("CRL")).collect::<Vec<_>>().join("\n")
}

pub(super) fn can_log_in(world: &mut World) -> bool {
    let logins =
        |world: &World| world.node(owner(world)).unwrap().member().ike_counters().established;
    let (before, now) = (logins(world), world.now());
    world.peers_mut()[0].forget();
    world.peers_mut()[0].connect(now);
    world.run_for_ms(1_000);
    logins(world) > before
}

#[test]
fn announced_delta_crl_disconnects_the_peer_and_a_new_owner_applies_it_without_the_server() {
    let mut world = with_urls(use_crl_url);
    let base = base(1, 9, &[LDAP_URL, DELTA_URL, MIRROR_URL]);
    let requested = publish(&mut world, &[(URL, &base), (MIRROR_URL, &delta(1, 2, 8))]);
    assert_eq!(requested, [URL, DELTA_URL, MIRROR_URL]);
    assert_eq!(crl_problems(&mut world), "");
    let mut world = connect(world);
    world.peers_mut()[0].set_ignoring_requests(true);

    refresh_from(&mut world, &[(URL, &base), (DELTA_URL, &delta(1, 3, PEER))]);
    world.run_until(TIMEOUT_MS, |world| owner_state(world).children().len() == 0).unwrap();
    let first = owner(&world);
    world.kill(first);
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some_and(|it| it != first)).unwrap();
    assert!(!can_log_in(&mut world));

    publish(&mut world, &[(URL, &base), (DELTA_URL, &delta(1, 2, 8))]);
    let found = crl_problems(&mut world);
    assert!(
        found.contains(&format!("delta CRL of CA company from {DELTA_URL}: the CRL is older")),
        "{found}"
    );
    assert!(!can_log_in(&mut world), "a replayed delta CRL undid a revocation");
    refresh_from(&mut world, &[(URL, &base), (DELTA_URL, &delta(1, 4, 8))]);
    assert!(can_log_in(&mut world), "the CA has withdrawn the revocation");
}

#[test]
fn delta_crl_stays_in_force_until_a_base_crl_accounts_for_its_revocations() {
    let mut world = with_urls(use_crl_url);
    let first = base(1, 9, &[DELTA_URL]);
    publish(&mut world, &[(URL, &first), (DELTA_URL, &delta(1, 3, PEER))]);

    let requested = refresh_from(&mut world, &[(URL, &first), (DELTA_URL, &delta(4, 5, 8))]);
    assert_eq!(requested, [URL, DELTA_URL, URL]);
    assert!(crl_problems(&mut world).contains("needs a newer base CRL"));
    assert!(!can_log_in(&mut world));

    refresh_from(&mut world, &[(URL, &base(2, 9, &[]))]);
    assert_eq!(crl_problems(&mut world), "");
    assert!(!can_log_in(&mut world), "the delta CRL is newer than the base CRL that drops it");

    refresh_from(&mut world, &[(URL, &base(4, 9, &[]))]);
    assert_eq!(owner_state(&world).crls().lists().len(), 1);
    assert!(can_log_in(&mut world));
}

/// Restarts all members with the configuration that `edit` gives.
fn reconfigure(world: &mut World, edit: fn(&mut MemberConfig)) {
    MEMBERS.into_iter().for_each(|id| world.edit(id, edit));
    restart_all(world);
}

#[test]
fn delta_crl_outlives_its_url_until_a_newer_crl_accounts_for_it() {
    let (first, revoking) = (base(1, 9, &[DELTA_URL]), delta(1, 3, PEER));
    for (before, successor) in [
        (use_crl_url as fn(&mut _), (MOVED_URL, base(4, 9, &[]))),
        (|config| use_crl_urls(config, &[URL, DELTA_URL]), (DELTA_URL, delta(1, 4, 8))),
    ] {
        let mut world = with_urls(before);
        publish(&mut world, &[(URL, &first), (DELTA_URL, &revoking)]);
        reconfigure(&mut world, |config| use_crl_urls(config, &[MOVED_URL]));
        publish(&mut world, &[(MOVED_URL, &first)]);
        assert!(owner_state(&world).crls().lists().contains_key(MOVED_URL));
        assert!(!can_log_in(&mut world), "the new base CRL undid a revocation");

        restart_all(&mut world);
        publish(&mut world, &[(MOVED_URL, &first), (DELTA_URL, &delta(1, 2, 8))]);
        assert!(!can_log_in(&mut world), "an older delta CRL undid a revocation");

        refresh_from(&mut world, &[(successor.0, &successor.1)]);
        assert!(can_log_in(&mut world));
        assert!(owner_state(&world).crls().lists().keys().all(|it| it.ends_with(MOVED_URL)));
    }
}

#[test]
fn url_that_is_added_again_accepts_any_delta_crl_and_the_kept_one_goes_with_its_ca() {
    let mut world = with_urls(use_crl_url);
    let base = base(1, 9, &[DELTA_URL]);
    publish(&mut world, &[(URL, &base), (DELTA_URL, &delta(1, 3, PEER))]);
    reconfigure(&mut world, |config| use_crl_urls(config, &[]));
    publish(&mut world, &[]);
    reconfigure(&mut world, use_crl_url);
    publish(&mut world, &[(URL, &base), (DELTA_URL, &delta(1, 2, 8))]);
    assert_eq!(crl_problems(&mut world), "");
    assert!(!can_log_in(&mut world));

    reconfigure(&mut world, |_| {});
    publish(&mut world, &[]);
    assert_eq!(owner_state(&world).crls().lists().len(), 0);
}

#[test]
fn configured_base_crl_is_reported_while_its_delta_crl_is_missing_despite_a_crl_url() {
    let edit = |config: &mut _| use_crls(config, &[MIRROR_URL], &[&base(1, 9, &[DELTA_URL])]);
    let mut world = with_urls(edit);
    publish(&mut world, &[]);
    let at = owner(&world);
    let is_reported = |world: &mut World| {
        status(world, at).notices.iter().any(|it| it.what.contains("\"CN=ca\" in crl_file"))
    };
    assert!(is_reported(&mut world));
    refresh_from(&mut world, &[(MIRROR_URL, &delta(1, 2, 8))]);
    assert!(!is_reported(&mut world));
}

#[test]
fn dead_or_outdated_first_mirror_does_not_hide_the_need_for_a_newer_base_crl() {
    let base = base(1, 9, &[DELTA_URL, MIRROR_URL]);
    let expired = signed_until(b"260102000000Z", 3, PEER, &extension(27, &[2, 1, 1]));
    let newer = delta(4, 5, 8);
    let files = [(URL, base.as_slice()), (MIRROR_URL, &newer), (DELTA_URL, &expired)];
    for files in [&files[..2], &files] {
        let mut world = with_urls(use_crl_url);
        publish(&mut world, &[(URL, &base), (DELTA_URL, &expired)]);
        assert!(crl_problems(&mut world).contains("on the server has expired"));
        assert_eq!(refresh_from(&mut world, files), [URL, DELTA_URL, MIRROR_URL, URL]);
        assert!(crl_problems(&mut world).contains("needs a newer base CRL"));
    }
}

#[test]
fn status_404_for_a_url_with_a_plus_sign_names_the_iis_setting() {
    for (url, code, expected) in [
        (DELTA_URL, 404, true),
        ("http://a/ca%2B.crl", 404, true),
        (DELTA_URL, 500, false),
        (MOVED_URL, 404, false),
    ] {
        let mut world = with_urls(use_crl_url);
        serve(&mut world, Ok(&base(1, 9, &[url])));
        serve_with(&mut world, |world, at| {
            world.serve_crl_by_url(at, |_| Err(FetchError::Status(code)))
        });
        let at = owner(&world);
        let found = problems(&mut world, at);
        let (_, remedy) = found.iter().find(|(what, _)| what.contains(url)).unwrap();
        assert_eq!(remedy.contains("allowDoubleEscaping"), expected, "{url} {code}");
    }
}

#[test]
fn delta_crl_that_cannot_be_downloaded_is_reported_and_refuses_nobody() {
    let mut world = with_urls(use_crl_url);
    assert_eq!(publish(&mut world, &[(URL, &base(1, 9, &[LDAP_URL]))]), [URL]);
    let at = owner(&world);
    assert!(status(&mut world, at).facts.crls[0].delta_skipped.contains("no HTTP or HTTPS URL"));
    assert_eq!(crl_problems(&mut world), "");
    assert!(can_log_in(&mut world));

    let second = base(2, 9, &[DELTA_URL]);
    refresh_from(&mut world, &[(URL, &second)]);
    assert!(crl_problems(&mut world).contains(&format!("from {DELTA_URL}: no route")));
    refresh_from(&mut world, &[(URL, &second), (DELTA_URL, &second)]);
    assert!(crl_problems(&mut world).contains("is not a delta CRL"));
    assert!(can_log_in(&mut world));
}

#[test]
fn configured_delta_crl_url_takes_the_place_of_the_announced_url() {
    let mut world = with_urls(|config| use_crl_urls(config, &[URL, MIRROR_URL]));
    let (base, delta) = (base(1, 9, &[DELTA_URL]), delta(1, 2, PEER));
    let files = [(URL, base.as_slice()), (MIRROR_URL, &delta)];
    publish(&mut world, &files);
    assert_eq!(refresh_from(&mut world, &files), [URL, MIRROR_URL]);
    assert_eq!(crl_problems(&mut world), "");
    assert!(!can_log_in(&mut world));
}
