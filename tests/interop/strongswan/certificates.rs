//! Mutual certificate authentication between strongSwan and the cluster.

use super::{common, ike_spis};
use common::{Plan, Scene};
use holdfast_testbed::peer::{CLIENT_IDENTITY, Daemon, GATEWAY_IDENTITY, StrongSwan};
use holdfast_testbed::topology::{CLIENT_INNER, COMMON};
use openssl::pkey::PKey;
use openssl::rsa::Rsa;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SanType, SerialNumber, date_time_ymd,
};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The DNS name in the gateway's ECDSA certificate.
const OTHER_GATEWAY: &str = "ecdsa.holdfast.example";
/// The serial number of the revoked certificate.
pub(super) const REVOKED: u64 = 7;

pub(super) fn rsa() -> KeyPair {
    let key = PKey::from_rsa(Rsa::generate(2_048).expect("a key")).expect("a key");
    let pem = key.private_key_to_pem_pkcs8().expect("PEM");
    KeyPair::from_pem(&String::from_utf8(pem).expect("text")).expect("a key")
}

pub(super) fn ecdsa() -> KeyPair {
    KeyPair::generate().expect("a key")
}

fn named(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

pub(super) struct Authority<'a> {
    folder: &'a Path,
    issuer: Issuer<'a, KeyPair>,
}

impl<'a> Authority<'a> {
    /// Creates a CA. Writes `company.pem`, and `company.crl`, which revokes one certificate.
    pub(super) fn new(folder: &'a Path) -> Self {
        let mut parameters = named("Company");
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = rsa();
        let own = parameters.self_signed(&key).expect("a certificate");
        fs::write(folder.join("company.pem"), own.pem()).expect("a file");
        let issuer = Issuer::new(parameters, key);
        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from(REVOKED),
            revocation_time: date_time_ymd(2026, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2026, 1, 1),
            next_update: date_time_ymd(2120, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&issuer).expect("a list");
        fs::write(folder.join("company.crl"), list.der()).expect("a file");
        Self { folder, issuer }
    }

    /// Issues a certificate and writes `name.pem` and `name.key`.
    pub(super) fn issue(&self, name: &str, identity: SanType, key: &KeyPair, number: u64) {
        let mut parameters = named(name);
        parameters.subject_alt_names = vec![identity];
        parameters.serial_number = Some(SerialNumber::from(number));
        parameters.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = parameters.signed_by(key, &self.issuer).expect("a certificate");
        let (path, key_path) = (self.folder.join(name), self.folder.join(format!("{name}.key")));
        fs::write(path.with_extension("pem"), certificate.pem()).expect("a file");
        fs::write(&key_path, key.serialize_pem()).expect("a file");
        fs::set_permissions(key_path, fs::Permissions::from_mode(0o600)).expect("a mode");
    }
}

pub(super) fn dns(name: &str) -> SanType {
    SanType::DnsName(name.try_into().expect("a name"))
}

pub(super) fn email(name: &str) -> SanType {
    SanType::Rfc822Name(name.try_into().expect("a name"))
}

/// Restarts strongSwan with the client certificate `own`, expecting the gateway identity `gateway`.
fn change_client(scene: &mut Scene, certificates: &Path, own: &str, gateway: &str) {
    scene.client.stop();
    let folder = scene.bed.folder("client");
    let private = folder.join("swanctl/private");
    fs::create_dir_all(&private).expect("a folder");
    let key = format!("{own}.key");
    fs::copy(certificates.join(&key), private.join(key)).expect("a key");
    let at = certificates.display();
    let configuration = format!(
        "connections {{
  home {{
    version = 2
    remote_addrs = {COMMON}
    local {{
      auth = pubkey
      certs = {at}/{own}.pem
      id = {CLIENT_IDENTITY}
    }}
    remote {{
      auth = pubkey
      cacerts = {at}/company.pem
      id = {gateway}
    }}
    children {{
      home {{
        local_ts = {CLIENT_INNER}/32
        remote_ts = {COMMON}/32
      }}
    }}
  }}
}}
"
    );
    let host = &scene.bed.topology.client;
    let client = StrongSwan::start_with(host, &folder, &configuration, &Daemon::default());
    scene.client = client.expect("the client starts");
}

#[test]
fn certificate_authentication_survives_failover_and_refuses_bad_certificates() {
    let certificates = tempfile::tempdir().expect("a folder");
    let at = certificates.path();
    let authority = Authority::new(at);
    authority.issue("gateway", dns(GATEWAY_IDENTITY), &rsa(), 1);
    authority.issue("gateway-ecdsa", dns(OTHER_GATEWAY), &ecdsa(), 2);
    authority.issue("client", email(CLIENT_IDENTITY), &rsa(), 3);
    authority.issue("client-ecdsa", email(CLIENT_IDENTITY), &ecdsa(), 4);
    authority.issue("client-revoked", email(CLIENT_IDENTITY), &ecdsa(), REVOKED);
    authority.issue("somebody", email("somebody@holdfast.example"), &ecdsa(), 5);
    let credential = |name: &str| {
        let folder = at.display();
        format!(
            "[[credential]]\nname = \"{name}\"\ncertificate_file = \"{folder}/{name}.pem\"\n\
             key_file = \"{folder}/{name}.key\"\n"
        )
    };
    let settings = format!(
        "auth = \"certificate\"\n{}{}[[authority]]\nname = \"company\"\n\
         certificate_file = \"{2}/company.pem\"\ncrl_file = \"{2}/company.crl\"\n",
        credential("gateway"),
        credential("gateway-ecdsa"),
        at.display()
    );
    let mut scene = Plan { settings, ..Plan::default() }.build().expect("the bed stands");

    for (own, gateway) in [("client", GATEWAY_IDENTITY), ("client-ecdsa", OTHER_GATEWAY)] {
        change_client(&mut scene, at, own, gateway);
        scene.connect_all().expect("the tunnel comes up");
        scene.expect_traffic();
        let before = ike_spis(&scene);
        let (owner, _) = scene.owner();
        scene.cluster.kill(owner).expect("it runs");
        scene.wait_for_new_owner(owner);
        scene.expect_traffic();
        assert_eq!(ike_spis(&scene), before, "the client has not connected anew");
        // The new owner has the certificates too, so it can accept a new connection.
        scene.client.terminate().expect("a DELETE is answered");
        scene.client.initiate().expect("the tunnel comes up again");
        scene.expect_traffic();
        scene.client.terminate().expect("a DELETE is answered");
        scene.cluster.bury(owner).expect("it is gone");
        scene.cluster.start(&scene.bed, owner).expect("it comes back");
    }

    for (own, reason) in
        [("client-revoked", "certificate_revoked"), ("somebody", "certificate_identity")]
    {
        change_client(&mut scene, at, own, GATEWAY_IDENTITY);
        scene.client.initiate().expect_err("it must not connect");
        let (owner, _) = scene.owner();
        let refused = scene.cluster.ask(owner, &["refusals"]).expect("an answer").to_string();
        assert!(refused.contains(reason), "{refused}");
    }
}
