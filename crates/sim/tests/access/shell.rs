//! The members' surroundings: the real configuration parser, a RADIUS server and the peers' CAs.

use crate::draw::PEOPLE;
use crate::file::{LOCAL_SECTIONS, password};
use crate::terms::{Ca, Certificate, Proof};
use holdfast_cluster::SettingMap;
use holdfast_config::Traffic;
use holdfast_config::shared::{Document, render_as_stored};
use holdfast_eap::radius::{Answer, Authorization, Conversation, Question};
use holdfast_eap::{Authenticator, CertificateFault, Offer, PasswordHash, Reply, User};
use holdfast_ike::testing::certificates;
use holdfast_ike::{IkeSpi, RemoteAuth};
use holdfast_member::{Addresses, Comparison, Judge, MemberConfig, SharedConfig, SuccessionPolicy};
use holdfast_pki::{Credential, Trust};
use holdfast_plan::{Judgement, Origin, Parsed, Request};
use holdfast_sim::world::{Shell, traffic_of};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    DistinguishedName, DnType, IsCa, KeyIdMethod, KeyPair, PKCS_ED25519, RevokedCertParams,
    SanType, date_time_ymd,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, OnceLock};

/// The session key of every EAP-TLS login. TLS itself is not simulated.
pub(crate) const TLS_MSK: &[u8] = &[7; 64];

/// The serial number of every peer's certificate.
const PEER_SERIAL: u64 = 7;

pub(crate) static PKI: LazyLock<Pki> = LazyLock::new(Pki::new);

/// The CAs and the peers' certificates. Their keys are random, which affects no verdict.
pub(crate) struct Pki {
    cas: [String; 3],
    /// The key and the DER certificates of each peer that has a certificate.
    pub(crate) peers: BTreeMap<&'static str, (Arc<Credential>, Vec<Vec<u8>>)>,
    pub(crate) gateway_ca: Arc<Trust>,
    /// A current CRL of [`Ca::OtherRoot`], which revokes nothing.
    pub(crate) other_crl: String,
    /// A current CRL of [`Ca::OtherRoot`], which revokes all its peers.
    pub(crate) revoking_crl: String,
    pub(crate) spoiled: Spoiled,
}

/// The files that an operator may mistake for the certificate and the CRL of [`Ca::OtherRoot`].
pub(crate) struct Spoiled {
    pub(crate) expired_ca: String,
    pub(crate) outdated_crl: String,
    pub(crate) foreign_crl: String,
}

/// Returns a CRL that lists the `revoked` serial numbers, and is valid until the year `until`.
fn crl(issuer: &CertifiedIssuer<'_, KeyPair>, until: i32, revoked: &[u64]) -> String {
    let entry = |serial: &u64| RevokedCertParams {
        serial_number: (*serial).into(),
        revocation_time: date_time_ymd(2019, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let parameters = CertificateRevocationListParams {
        this_update: date_time_ymd(2019, 1, 1),
        next_update: date_time_ymd(until, 1, 1),
        crl_number: 1_u64.into(),
        issuing_distribution_point: None,
        revoked_certs: revoked.iter().map(entry).collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    parameters.signed_by(issuer).unwrap().pem().unwrap()
}

impl Pki {
    fn new() -> Self {
        let key = || KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let named = |name: &str, is_ca| {
            let mut parameters = CertificateParams::default();
            parameters.distinguished_name = DistinguishedName::new();
            parameters.distinguished_name.push(DnType::CommonName, name);
            parameters.is_ca = is_ca;
            parameters
        };
        let ca = |name| named(name, IsCa::Ca(BasicConstraints::Unconstrained));
        let root = CertifiedIssuer::self_signed(ca("root"), key()).unwrap();
        let issuing = CertifiedIssuer::signed_by(ca("issuing"), key(), &root).unwrap();
        let cas = [root, issuing, CertifiedIssuer::self_signed(ca("other"), key()).unwrap()];
        let issue = |name: &'static str, Certificate { issuer, unit }| {
            let (mut parameters, key, ca) = (named(name, IsCa::NoCa), key(), &cas[issuer as usize]);
            parameters.distinguished_name.push(DnType::OrganizationalUnitName, unit);
            parameters.subject_alt_names = vec![SanType::Rfc822Name(name.try_into().unwrap())];
            parameters.serial_number = Some(PEER_SERIAL.into());
            let own = parameters.signed_by(&key, ca).unwrap();
            let (mut pem, mut chain) = (own.pem() + &key.serialize_pem(), vec![own.der().to_vec()]);
            if issuer == Ca::Issuing {
                pem += &ca.pem();
                chain.push(ca.der().to_vec());
            }
            (name, (certificates::credential(&pem).unwrap(), chain))
        };
        let peers = PEOPLE.into_iter().filter_map(|(name, proof)| match proof {
            Proof::Certificate(it) | Proof::Tls(it) => Some(issue(name, it)),
            _ => None,
        });
        let (peers, gateway_ca) = (peers.collect(), certificates::trust(certificates::CA).unwrap());

        let ([root, _, other], mut expired) = (&cas, ca("other"));
        expired.not_after = date_time_ymd(2020, 1, 1);
        let spoiled = Spoiled {
            expired_ca: expired.self_signed(other.key()).unwrap().pem(),
            outdated_crl: crl(other, 2020, &[]),
            foreign_crl: crl(root, 2120, &[]),
        };
        let other_crl = crl(other, 2120, &[]);
        let revoking_crl = crl(other, 2120, &[PEER_SERIAL]);
        Self { cas: cas.map(|it| it.pem()), peers, gateway_ca, other_crl, revoking_crl, spoiled }
    }

    pub(crate) fn pem(&self, ca: Ca) -> &str {
        &self.cas[ca as usize]
    }
}

/// The parser and the login servers of all members of one cluster.
#[derive(Debug)]
pub(crate) struct Daemon {
    /// Whether the members share their inside interface with the kernel.
    pub(crate) is_shared: bool,
    /// Whether the configurations may let peers meet at the router, and hosts bypass source NAT.
    pub(crate) is_permissive: bool,
    /// The source and the intent of the previewed changes.
    request: Mutex<Request>,
    document: Document,
    /// The settings in the members' files.
    file: OnceLock<(SettingMap, Traffic)>,
    /// The settings that were parsed last. All members read the same, so they are parsed once.
    latest: Mutex<Option<(SettingMap, Arc<Traffic>)>>,
    addresses: OnceLock<Addresses>,
    conversations: Mutex<BTreeMap<IkeSpi, Authenticator>>,
}

impl Daemon {
    pub(crate) fn new() -> Self {
        Self {
            document: Document::parse(LOCAL_SECTIONS, Path::new("/")).unwrap(),
            is_shared: false,
            is_permissive: false,
            request: Mutex::new(Origin::Edit.into()),
            file: OnceLock::new(),
            latest: Mutex::default(),
            addresses: OnceLock::new(),
            conversations: Mutex::default(),
        }
    }

    pub(crate) fn set_request(&self, request: Request) {
        *self.request.lock().unwrap() = request;
    }

    /// Parses cluster-wide settings, or returns the first problem.
    pub(crate) fn parse(&self, settings: &SettingMap) -> Result<Arc<Traffic>, String> {
        let mut latest = self.latest.lock().unwrap();
        if let Some((known, traffic)) = latest.as_mut() {
            // The cluster stores the same entries with other ranks.
            if known == settings || render_as_stored(known) == render_as_stored(settings) {
                known.clone_from(settings);
                return Ok(Arc::clone(traffic));
            }
        }
        let config = self.document.config(settings).map_err(|all| all[0].what.clone())?;
        let traffic = Arc::new(config.traffic.unwrap());
        *latest = Some((settings.clone(), Arc::clone(&traffic)));
        Ok(traffic)
    }

    /// Makes `settings` the content of the members' files.
    pub(crate) fn write_files(&self, settings: SettingMap) {
        let traffic = Traffic::clone(&self.parse(&settings).unwrap());
        self.file.set((settings, traffic)).unwrap();
    }

    fn addresses(&self, traffic: &Traffic) -> Addresses {
        Addresses {
            service: traffic.addresses.service[0],
            nat: traffic.addresses.nat.clone(),
            more_services: traffic.addresses.additional_services().collect(),
            ..self.addresses.get().unwrap().clone()
        }
    }

    /// Verifies the certificate of an EAP-TLS user, as the daemon does after the TLS handshake.
    fn verify(&self, name: &str) -> Option<Answer> {
        let (_, traffic) = self.latest.lock().unwrap().clone()?;
        let trust = traffic.connections.iter().find_map(|it| match &it.remote_auth {
            RemoteAuth::EapTls(trust) => Some(trust),
            _ => None,
        })?;
        let chain: Vec<&[u8]> = PKI.peers.get(name)?.1.iter().map(Vec::as_slice).collect();
        let (name, path) = trust.identify(certificates::UNIX_S, &chain, name).ok()?;
        let terms = Authorization { certificate_path: path.to_bytes(), ..Authorization::default() };
        Some(Answer::Accept { msk: Some(TLS_MSK.into()), user_name: Some(name), terms })
    }
}

impl Shell for Daemon {
    fn configure(&self, config: &mut MemberConfig) {
        let (settings, parsed) = self.file.get().unwrap();
        config.file_settings = settings.clone();
        let traffic = traffic_of(config);
        traffic.own.is_shared = [false, self.is_shared];
        self.addresses.get_or_init(|| traffic.addresses.clone());
        traffic.addresses = self.addresses(parsed);
        traffic.targets.clone_from(&parsed.targets);
        traffic.services.clone_from(&parsed.services);
        traffic.tunnel = parsed.tunnel;
        traffic.bgp.clone_from(&parsed.bgp);
        traffic.ike.credentials.clone_from(&parsed.credentials);
        traffic.ike.connections.clone_from(&parsed.connections);
        traffic.ike.users.clone_from(&parsed.users);
        traffic.ike.groups.clone_from(&parsed.groups);
    }

    fn read(&self, settings: &SettingMap) -> Result<SharedConfig, String> {
        let traffic = match self.file.get().filter(|(file, _)| file == settings) {
            Some((_, traffic)) => Arc::new(traffic.clone()),
            None => self.parse(settings)?,
        };
        Ok(SharedConfig {
            credentials: traffic.credentials.clone(),
            cas: Arc::clone(&traffic.cas),
            connections: traffic.connections.clone(),
            connection_digests: None,
            users: traffic.users.clone(),
            radius: traffic.radius.clone(),
            targets: traffic.targets.clone(),
            services: traffic.services.clone(),
            addresses: Some(self.addresses(&traffic)),
            tunnel: traffic.tunnel,
            bgp: traffic.bgp.clone(),
            groups: Arc::clone(&traffic.groups),
            succession: SuccessionPolicy::default(),
            at_next_start: Vec::new(),
        })
    }

    fn judge(&self, comparison: Comparison<'_>) -> Option<Box<dyn Judge>> {
        let both = [comparison.stored.active(), comparison.previewed];
        let configs = both.map(|it| self.document.config(it).unwrap());
        let parsed = [0, 1].map(|side| Parsed::new(both[side], &configs[side]).unwrap());
        let request = self.request.lock().unwrap().clone();
        Some(Box::new(Judgement::new(request, comparison, parsed)))
    }

    fn answer(&self, ike: IkeSpi, question: &Question) -> Answer {
        let name = &question.user_name;
        if question.is_for_tls && question.conversation.is_none() {
            // One empty EAP-TLS request stands for the handshake.
            let eap = vec![1, question.eap[1].wrapping_add(1), 0, 6, 13, 0];
            return Answer::Challenge { eap, conversation: Conversation::default() };
        }
        if question.is_for_tls {
            return self.verify(name).unwrap_or(Answer::TlsRejected(CertificateFault::Tls));
        }
        let Some((_, Proof::Radius(groups))) = PEOPLE.iter().find(|(known, _)| known == name)
        else {
            return Answer::Reject;
        };
        let begin = || Authenticator::begin(Offer::Passwords, "", question.eap[1]).0;
        let user = |name: &str| {
            Some(User { name: name.to_owned(), password: PasswordHash::of(&password(0)) })
        };
        let mut conversations = self.conversations.lock().unwrap();
        match conversations.entry(ike).or_insert_with(begin).handle(&question.eap, user, [9; 16]) {
            Reply::Request { packet, .. } => {
                Answer::Challenge { eap: packet, conversation: Conversation::default() }
            }
            Reply::Success(success) => {
                let groups = groups.iter().map(|it| (*it).to_owned()).collect();
                let terms = Authorization { groups, ..Authorization::default() };
                Answer::Accept { msk: Some(success.msk), user_name: Some(name.clone()), terms }
            }
            _ => Answer::Reject,
        }
    }
}
