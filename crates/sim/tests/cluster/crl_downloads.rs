//! Downloaded CRLs across failovers and restarts.

mod deltas;
mod points;

use super::advice::Advice;
use super::*;
use holdfast_api::{RefreshCrls, RequestKind};
use holdfast_cluster::limits::CRL_PART_BYTES;
use holdfast_ike::RemoteAuth;
use holdfast_ike::testing::certificates::credential;
use holdfast_member::MemberConfig;
use holdfast_pki::{CaEntry, CaStore, CrlUrls, Trust};
use holdfast_sim::world::{Login, traffic_of};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CrlDistributionPoint,
    IsCa, Issuer, KeyPair, PKCS_ED25519, RevokedCertParams, SanType, date_time_ymd,
};
use std::sync::{Arc, LazyLock};

const URL: &str = "http://ca.example.org/ca.crl";
const PEER_SERIAL: u64 = 1;
const MEMBERS: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];

/// The test CA that issues the simulated peer's certificate, and the CA's own certificate.
static CA: LazyLock<(Issuer<'static, KeyPair>, String)> = LazyLock::new(|| {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
    let pem = parameters.self_signed(&key).unwrap().pem();
    (Issuer::new(parameters, key), pem)
});

fn crl(number: u64, serials: std::ops::Range<u64>) -> Vec<u8> {
    let entry = |serial: u64| RevokedCertParams {
        serial_number: serial.into(),
        revocation_time: date_time_ymd(2026, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let parameters = CertificateRevocationListParams {
        this_update: date_time_ymd(2026, 1, 1),
        next_update: date_time_ymd(2120, 1, 1),
        crl_number: number.into(),
        issuing_distribution_point: None,
        revoked_certs: serials.map(entry).collect(),
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    parameters.signed_by(&CA.0).unwrap().der().to_vec()
}

fn use_crl_url(config: &mut MemberConfig) {
    use_crl_urls(config, &[URL]);
}

fn use_crl_urls(config: &mut MemberConfig, urls: &[&str]) {
    use_crls(config, urls, &[]);
}

fn use_crls(config: &mut MemberConfig, urls: &[&str], files: &[&[u8]]) {
    let urls = urls.iter().map(|url| (*url).to_owned()).collect();
    let urls = CrlUrls { ca: "company".into(), urls, refresh_s: 3_600 };
    let entry = CaEntry::new(&[CA.1.as_bytes()], files, false).unwrap().with_crl_urls(urls, false);
    use_cas(config, vec![entry]);
}

/// Configures these CAs, of which the connections trust the first.
fn use_cas(config: &mut MemberConfig, entries: Vec<CaEntry>) {
    let trust = Arc::new(Trust::of(&Arc::new(CaStore::new(entries)), &[0]));
    for connection in &mut traffic_of(config).ike.connections {
        if let RemoteAuth::Certificate(own) = &mut connection.remote_auth {
            *own = Arc::clone(&trust);
        }
    }
}

fn restart_all(world: &mut World) {
    MEMBERS.into_iter().for_each(|id| world.kill(id));
    MEMBERS.into_iter().for_each(|id| world.restart(id, false).unwrap());
}

/// Waits until the simulated owner (active node) requests the CRL, and answers with `response`.
fn serve(world: &mut World, response: Result<&[u8], &str>) {
    serve_with(world, |world, at| world.serve_crl(at, response));
}

fn serve_with(world: &mut World, answer: impl Fn(&mut World, MemberId) -> bool) {
    for _ in 0..TIMEOUT_MS {
        if world.owner().is_some_and(|owner| answer(world, owner)) {
            return;
        }
        world.run_for_ms(1);
    }
    panic!("no download");
}

fn refresh(world: &mut World, response: Result<&[u8], &str>) {
    let request = OperatorRequest::Api(RequestKind::RefreshCrls(RefreshCrls {}));
    let reply = ask(world, owner(world), request);
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    serve(world, response);
}

fn owner_state(world: &World) -> &holdfast_cluster::State {
    world.node(owner(world)).unwrap().member().state()
}

/// Returns a simulated cluster whose CRL URLs `edit` sets, and whose peer has not connected yet.
fn with_urls(edit: fn(&mut MemberConfig)) -> World {
    let logins = vec![Login::Certificate];
    let mut world = world(Setup { peers: 1, logins, shared_settings: true, ..Setup::default() });
    MEMBERS.into_iter().for_each(|id| world.edit(id, edit));
    restart_all(&mut world);
    issue(&mut world, &[]);
    world
}

/// Gives the peer a certificate that names these URLs of its CRL.
fn issue(world: &mut World, urls: &[&str]) {
    issue_by(&CA, world, urls);
}

fn issue_by((ca, ca_pem): &(Issuer<'_, KeyPair>, String), world: &mut World, urls: &[&str]) {
    let mut parameters = CertificateParams::default();
    let uris: Vec<_> = urls.iter().map(|url| (*url).to_owned()).collect();
    parameters
        .crl_distribution_points
        .extend((!uris.is_empty()).then_some(CrlDistributionPoint { uris }));
    parameters.distinguished_name.push(rcgen::DnType::CommonName, "client");
    parameters.serial_number = Some(PEER_SERIAL.into());
    parameters.subject_alt_names =
        vec![SanType::Rfc822Name("client@example.org".try_into().unwrap())];
    let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
    let pem = parameters.signed_by(&key, ca).unwrap().pem() + ca_pem + &key.serialize_pem();
    world.peers_mut()[0].set_credential(credential(&pem).unwrap());
}

/// Returns a simulated cluster that has downloaded its first CRL, and a connected peer that ignores
/// requests to disconnect.
fn with_first_crl() -> World {
    let mut world = with_urls(use_crl_url);
    serve(&mut world, Ok(&crl(1, 2..4)));
    world.run_for_ms(100);
    let mut world = connect(world);
    world.peers_mut()[0].set_ignoring_requests(true);
    world
}

#[test]
fn downloaded_crl_disconnects_the_peer_whenever_the_owner_dies_during_its_replication() {
    let revoking = crl(2, PEER_SERIAL..15_000);
    assert!(revoking.len() > 2 * CRL_PART_BYTES);
    for applied_parts in 0..=3 {
        let mut world = with_first_crl();
        let first = owner(&world);
        world.peers_mut()[0].set_traffic(holdfast_packet::Nanos::ZERO, None);
        world.run_for_ms(50);
        let goal = owner_state(&world).applied() + applied_parts;
        refresh(&mut world, Ok(&revoking));
        world.run_until(TIMEOUT_MS, |world| owner_state(world).applied() >= goal).unwrap();
        world.kill(first);
        world.run_until(TIMEOUT_MS, |world| world.owner().is_some_and(|it| it != first)).unwrap();
        world.run_for_ms(100);
        let is_complete = owner_state(&world).crls().lists()[URL].size() == revoking.len();
        assert!(is_complete || applied_parts < 3, "a committed list was lost");
        assert!(!is_complete || applied_parts > 1, "the parts were proposed at once");
        assert_eq!(owner_state(&world).children().len(), usize::from(!is_complete));

        serve(&mut world, Ok(&revoking));
        world.run_until(TIMEOUT_MS, |world| owner_state(world).children().len() == 0).unwrap();
        assert_eq!(owner_state(&world).settings().generation(), 1);
    }
}

#[test]
fn unchanged_or_failed_crl_download_keeps_the_last_crl_also_after_a_cluster_restart() {
    let mut world = with_first_crl();
    let first = owner(&world);
    world.peers_mut()[0].set_traffic(holdfast_packet::Nanos::ZERO, None);
    world.run_for_ms(50);
    let applied = owner_state(&world).applied();
    refresh(&mut world, Ok(&crl(1, 2..4)));
    world.run_for_ms(100);
    assert_eq!(owner_state(&world).applied(), applied, "an unchanged list was replicated");
    assert_eq!(problems(&mut world, first), []);
    assert_eq!(owner_state(&world).children().len(), 1);

    restart_all(&mut world);
    for id in MEMBERS {
        assert_eq!(status(&mut world, id).facts.crls[0].revoked, 2, "member {id}");
    }
    serve(&mut world, Err("no route"));
    let second = owner(&world);
    let expected = format!(
        "cannot update the CRL of CA company from {URL}: no route; the last downloaded CRL stays in use"
    );
    let found = problems(&mut world, second);
    assert!(found.iter().any(|(what, _)| *what == expected), "{found:?}");
    assert_eq!(count(&world, |it| matches!(it, MemberEvent::CrlDownloadFailed { .. })), 1);

    world.run_for_ms(9_000);
    assert!(!world.serve_crl(second, Err("too early")));
    serve(&mut world, Ok(&crl(1, 2..4)));
    let found = problems(&mut world, second);
    assert!(found.iter().all(|(what, _)| !what.contains("CRL")), "{found:?}");
}

#[test]
fn new_owner_keeps_tunnels_but_delays_new_logins_until_it_has_parsed_the_replicated_crl() {
    for (serials, is_revoked) in [(PEER_SERIAL..4, true), (2..5, false)] {
        let mut world = with_first_crl();
        world.peers_mut()[0].set_ignoring_requests(false);
        let first = owner(&world);
        let others: Vec<_> = MEMBERS.into_iter().filter(|id| *id != first).collect();
        others.iter().for_each(|id| world.stall_parser(*id, true));
        refresh(&mut world, Ok(&crl(2, serials)));
        world.run_for_ms(500);
        assert_eq!(owner_state(&world).children().len() == 0, is_revoked);
        world.kill(first);
        world.run_until(TIMEOUT_MS, |world| world.owner().is_some_and(|it| it != first)).unwrap();
        let since = world.now();
        world.run_for_ms(3_000);
        assert_eq!(world.peers()[0].was_answered_since(since), !is_revoked);

        let logins =
            |world: &World| world.node(owner(world)).unwrap().member().ike_counters().established;
        let (before, now) = (logins(&world), world.now());
        world.peers_mut()[0].set_traffic(now, None);
        world.peers_mut()[0].forget();
        world.peers_mut()[0].connect(now);
        world.run_for_ms(1_000);
        assert_eq!(logins(&world), before, "a peer was judged by an outdated CRL");

        others.iter().for_each(|id| world.stall_parser(*id, false));
        world.run_for_ms(20_000);
        assert_eq!(logins(&world) > before, !is_revoked);
    }
}

#[test]
fn advice_for_a_pending_and_for_a_failed_download_cures_them() {
    let mut world = with_urls(use_crl_url);
    world.run_for_ms(2_000);
    let at = owner(&world);
    let pending = Advice::of(&mut world, at, "crl_not_downloaded", "`holdfast crl list`");
    assert!(status(&mut world, at).facts.crls[0].in_progress);
    serve(&mut world, Err("no route"));
    let failed = Advice::of(&mut world, at, "crl_update_failed", "`holdfast crl refresh`");
    refresh(&mut world, Ok(&crl(1, 2..4)));
    failed.assert_cured(&mut world);
    pending.assert_cured(&mut world);
}
