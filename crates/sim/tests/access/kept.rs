//! Tests that withdrawing a credential ends its sessions, unless `--keep-connected` is given.

use crate::cluster::Cluster;
use crate::directed::configuration;
use crate::draw::{PEOPLE, VIPS};
use crate::file;
use crate::shell::{Daemon, PKI};
use crate::terms::{Account, Auth, Ca, Configuration, Peer, Range, Selectors, User};
use holdfast_api::{ChangeSas, ResponseKind, SaChange};
use holdfast_cluster::{IkeSpi, MemberId, SettingMap, State, level};
use holdfast_member::{OperatorReply, OperatorRequest, RequestedSettings, SettingsRequest};
use holdfast_sim::world::setting;
use std::net::Ipv4Addr;
use std::sync::Arc;

const KEYS: [&str; 2] = ["the first key of the branches", "the second key of the branches"];
const PPKS: [&str; 3] = [
    "the first post-quantum pre-shared key",
    "the second post-quantum pre-shared key",
    "the third post-quantum pre-shared key",
];
const BRANCH: &str = "ann@branch.example";
/// A peer whose certificate is from [`Ca::OtherRoot`].
const PARTNER: &str = "eve@other.example";

fn config(auth: Auth, ppk: Option<&'static str>, password: u32) -> Configuration {
    let mut config = configuration("peers", Range::prefix([10, 1, 1, 0], 24), false);
    (config.connections[0].auth, config.connections[0].ppk) = (auth, ppk);
    config.users.push(User { name: "ida", password, account: Account::Open, groups: Vec::new() });
    config
}

fn with_auth(auth: Auth) -> SettingMap {
    file::settings(&config(auth, None, 0))
}

fn with_ppk(ppk: Option<&'static str>) -> SettingMap {
    file::settings(&config(Auth::Psk(KEYS[0]), ppk, 0))
}

fn with_cas(cas: &[Ca]) -> SettingMap {
    with_auth(Auth::Certificate(cas.to_vec()))
}

/// Adds the entry of the partner's CA to `settings`, with further `options`.
fn with_partner_ca(mut settings: SettingMap, options: &str) -> SettingMap {
    let pem = PKI.pem(Ca::OtherRoot);
    let text = format!("name = 'OtherRoot'\ncertificate = '''\n{pem}'''\n{options}");
    settings.insert("authority.OtherRoot".to_owned(), setting(100, &text));
    settings
}

fn request(change: RequestedSettings, keeps_connected: bool) -> SettingsRequest {
    SettingsRequest { spares_users: keeps_connected, ..SettingsRequest::new(change, String::new()) }
}

const fn source(device: u8) -> Ipv4Addr {
    Ipv4Addr::new(198, 51, 100, 16 + device)
}

/// Returns the IKE SA to which a device's Child SA belongs, if the owner has one.
fn ike_sa(cluster: &Cluster, device: u8) -> Option<IkeSpi> {
    let mut children = cluster.state().children();
    children.find(|it| it.parameters.remote == source(device)).map(|it| it.ike)
}

/// A cluster to which one peer is connected at device 0.
struct Site {
    cluster: Cluster,
    name: &'static str,
    ppk: Option<&'static str>,
}

impl Site {
    fn new(name: &'static str, ppk: Option<&'static str>, settings: SettingMap) -> Self {
        Self::at_level(level::LEVEL, name, ppk, settings)
    }

    fn at_level(
        level: u32,
        name: &'static str,
        ppk: Option<&'static str>,
        settings: SettingMap,
    ) -> Self {
        let daemon = Arc::new(Daemon::new());
        daemon.write_files(settings);
        let cluster = Cluster::start(1, daemon, level, true, None).unwrap();

        let mut site = Self { cluster, name, ppk };
        site.cluster.wait("a revision", |it| it.world.revision().is_some()).unwrap();
        assert!(site.log_in(0), "{name}");
        site
    }

    fn log_in(&mut self, device: u8) -> bool {
        let proof = PEOPLE.iter().find(|(name, _)| *name == self.name).unwrap().1;
        let peer =
            Peer { name: self.name, proof, ppk: self.ppk, source: source(device), vip: VIPS[0] };

        let remote = vec![Range::host(Ipv4Addr::new(10, 1, 1, 1 + device))];
        let wanted = Selectors { local: vec![Range::ALL], remote };
        self.cluster.log_in(device, &peer, &wanted, false).unwrap().is_some()
    }

    fn is_connected(&self, device: u8) -> bool {
        ike_sa(&self.cluster, device).is_some()
    }

    fn ask(&mut self, request: SettingsRequest) -> OperatorReply {
        self.cluster.request(OperatorRequest::ChangeSettings(Box::new(request))).unwrap()
    }

    /// Makes a change, and returns whether the peer stays connected, which the plan must have foreseen.
    fn outlasts(&mut self, request: SettingsRequest) -> bool {
        let plan = self.ask(SettingsRequest { is_plan: true, ..request.clone() });
        let OperatorReply::Response(ResponseKind::SettingsPlan(plan)) = plan else {
            panic!("{plan:?}");
        };

        let done = self.ask(request);
        assert!(matches!(done, OperatorReply::Done(_)), "{done:?}");
        self.cluster.await_review();
        assert_eq!(plan.ends.is_empty(), self.is_connected(0), "{}", self.name);
        self.is_connected(0)
    }

    fn outlasts_file(&mut self, settings: SettingMap, keeps_connected: bool) -> bool {
        self.outlasts(request(RequestedSettings::Whole(settings), keeps_connected))
    }

    fn restart_all_members(&mut self) {
        for id in 1..=3 {
            self.cluster.world.restart(MemberId(id), true).unwrap();
        }
        self.cluster.wait("an owner", |it| it.world.owner().is_some()).unwrap();
        self.cluster.run_ms(500);
    }
}

/// Returns, for each kind of credential, a connected peer and the settings that withdraw its credential.
fn withdrawals() -> [(Site, SettingMap); 7] {
    let with_password = |number| file::settings(&config(Auth::Eap, None, number));
    let with_tls = |ca| with_auth(Auth::EapTls(vec![ca]));
    [
        (Site::new("ida", None, with_password(0)), with_password(1)),
        (Site::new(BRANCH, None, with_ppk(None)), with_auth(Auth::Psk(KEYS[1]))),
        (Site::new(BRANCH, Some(PPKS[0]), with_ppk(Some(PPKS[0]))), with_ppk(Some(PPKS[1]))),
        (Site::new(BRANCH, None, with_ppk(None)), with_ppk(Some(PPKS[0]))),
        (partner(), with_cas(&[Ca::Root])),
        (partner(), with_partner_ca(with_cas(&[Ca::Root]), "")),
        (Site::new("fay@staff.example", None, with_tls(Ca::Issuing)), with_tls(Ca::OtherRoot)),
    ]
}

fn partner() -> Site {
    Site::new(PARTNER, None, with_cas(&[Ca::Root, Ca::Issuing, Ca::OtherRoot]))
}

#[test]
fn withdrawn_credential_of_any_kind_ends_its_sessions() {
    for (case, (mut site, withdrawn)) in withdrawals().into_iter().enumerate() {
        assert!(!site.outlasts_file(withdrawn, false), "case {case}");
    }
}

#[test]
fn kept_session_outlasts_rekeys_failovers_and_restarts_but_its_credential_admits_nobody() {
    for (case, (mut site, withdrawn)) in withdrawals().into_iter().enumerate() {
        assert!(site.outlasts_file(withdrawn, true), "case {case}");

        let (spi, now) = (ike_sa(&site.cluster, 0), site.cluster.world.now());
        site.cluster.world.peers_mut()[0].rekey_ike(now);
        site.cluster.wait("a rekey", |it| ike_sa(it, 0) != spi).unwrap();
        site.cluster.await_review();
        assert!(site.is_connected(0), "case {case}");

        site.cluster.fail_over().unwrap();
        assert!(site.is_connected(0), "case {case}");
        site.restart_all_members();
        assert!(site.is_connected(0) && !site.log_in(1), "case {case}");

        let state = site.cluster.state();
        assert_eq!(State::restore(&state.snapshot()).unwrap().settings(), state.settings());

        let all = ChangeSas { connection: "peers".to_owned(), ..ChangeSas::default() };
        site.cluster.request(OperatorRequest::change_sas(SaChange::Close, all)).unwrap();
        site.cluster.wait("a disconnect", |it| ike_sa(it, 0).is_none()).unwrap();
        site.cluster.check_invariants().unwrap();
    }
}

#[test]
fn later_withdrawal_without_the_flag_ends_the_kept_session_of_a_ca() {
    let both = || with_cas(&[Ca::Root, Ca::Issuing]);
    let revoking = with_partner_ca(both(), &format!("crl = '''\n{}'''\n", PKI.revoking_crl));
    let unrelated =
        file::settings(&config(Auth::Certificate(vec![Ca::Root, Ca::Issuing]), None, 1));

    for (case, later, keeps_connected, stays) in [
        ("a CRL", revoking.clone(), false, false),
        ("a CRL with the flag", revoking, true, false),
        ("the CA's entry", both(), false, false),
        ("the CA's entry with the flag", both(), true, true),
        ("another CA", with_partner_ca(with_cas(&[Ca::Root]), ""), false, false),
        ("another CA with the flag", with_partner_ca(with_cas(&[Ca::Root]), ""), true, true),
        ("a password", with_partner_ca(unrelated, ""), false, true),
    ] {
        let mut site = partner();
        assert!(site.outlasts_file(with_partner_ca(both(), ""), true));
        site.cluster.fail_over().unwrap();

        assert_eq!(site.outlasts_file(later, keeps_connected), stays, "{case}");
    }
}

#[test]
fn kept_session_of_a_ppk_outlasts_only_replacements_with_the_flag() {
    let mut site = Site::new(BRANCH, Some(PPKS[0]), with_ppk(Some(PPKS[0])));
    assert!(site.outlasts_file(with_ppk(Some(PPKS[1])), true));
    assert!(site.outlasts_file(with_ppk(Some(PPKS[2])), true));
    assert!(!site.outlasts_file(with_ppk(Some(PPKS[1])), false));
}

#[test]
fn flag_keeps_a_session_although_another_ca_was_withdrawn_since_its_login() {
    let mut site = partner();
    assert!(site.outlasts_file(with_cas(&[Ca::Root, Ca::OtherRoot]), false));
    assert!(site.outlasts_file(with_cas(&[Ca::Root]), true));
}

#[test]
fn rollback_and_revert_withdraw_a_ca_like_any_other_change() {
    for undo in [RequestedSettings::BackTo(2), RequestedSettings::Revert(3)] {
        for keeps_connected in [false, true] {
            let mut site = partner();
            assert!(!site.outlasts_file(with_cas(&[Ca::Root]), false));
            site.cluster.apply(&with_cas(&[Ca::Root, Ca::OtherRoot])).unwrap();
            assert!(site.log_in(0));

            assert_eq!(site.outlasts(request(undo.clone(), keeps_connected)), keeps_connected);
        }
    }
}

#[test]
fn automatic_rollback_ends_the_sessions_of_a_kept_ca_that_was_trusted_again_on_trial() {
    let mut site = partner();
    assert!(site.outlasts_file(with_cas(&[Ca::Root]), true));

    let again = request(RequestedSettings::BackTo(1), false);
    assert!(site.outlasts(SettingsRequest { confirm_within_s: 1, ..again }));
    assert!(site.log_in(1));

    site.cluster.wait("the rollback", |it| it.state().settings().generation() == 4).unwrap();
    site.cluster.run_ms(100);
    assert!(!site.is_connected(1));
}

#[test]
fn ca_is_not_kept_beside_members_of_the_previous_release() {
    let trusting = with_cas(&[Ca::Root, Ca::OtherRoot]);
    let mut site = Site::at_level(level::SAFE_DEFAULTS - 1, PARTNER, None, trusting);

    assert!(!site.outlasts_file(with_cas(&[Ca::Root]), true));
    assert!(site.cluster.state().settings().kept_credentials().is_empty());
}
