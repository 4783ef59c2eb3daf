//! A test initiator. It implements IKE_SA_INIT and IKE_AUTH itself, and leaves later exchanges to
//! an [`Ike`] instance.

mod abort;
mod eap;
mod rekey_refusal;
mod roaming;

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use holdfast_crypto::{AeadAlgorithm, Group, KemKey, PrivateKey, SecretBytes};
use holdfast_eap::testing::Peer;
use holdfast_ipsec::{AddressRange, ChildSaParameters, Spi, TrafficSelector};
use holdfast_packet::Nanos;
use holdfast_packet::udp::{PORT_IKE, PORT_NAT_TRAVERSAL};
use holdfast_pki::{Credential, Hashes, Trust};

use crate::addressing::mobike::addresses;
use crate::addressing::nat::Nat;
use crate::addressing::transport_mode::use_transport;
use crate::codec::{
    Chain, ENCODING_X509, ExchangeType, HEADER_LEN, Header, KeyExchange, Notify, NotifyType,
    PayloadType, Payloads, Proposal, Transform, TransformType, emit_selectors,
};
use crate::exchanges::auth::{Authenticated, SignedOctets};
use crate::exchanges::init::{InitExtras, draw_nonce, plain_message};
use crate::exchanges::intermediate::{IntAuth, updated_keys};
use crate::exchanges::message::Message;
use crate::exchanges::retransmit::RetransmitSchedule;
use crate::failover::counter_sync::SyncState;
use crate::policy::algorithm::{ChildSuite, IkeEncryption, IkeSuite};
use crate::policy::config::{Connection, Identity, IkeConfig};
use crate::policy::credentials::{LocalAuth, PeerProof, RemoteAuth};
use crate::policy::ike_suites::suites_of;
use crate::sa::encryption::{DirectionKeys, IvCounter, IvSource};
use crate::sa::keys::{ChildKeys, IkeKeys, Nonces, skeyseed};

use crate::sa::{IkeSa, IkeSaParams, Path, Pending, Phase};
use crate::{Datagram, Ike, IkeSpi, Outcome, Ready, SyncSupport};

pub use abort::AbortMethod;
pub use rekey_refusal::RekeyRefusal;

/// The configuration of a test [`Client`].
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The test client's outer IP address.
    pub address: IpAddr,
    /// The IP address of the gateway that the test client connects to.
    pub gateway: IpAddr,
    /// The gateway's port for IKE_SA_INIT, and the port that the client switches to behind a NAT.
    pub gateway_ports: (u16, u16),
    /// The test client's IKE identity.
    pub identity: Identity,
    /// The gateway identity that the client requests in IDr, if any.
    pub asks_for: Option<Identity>,
    /// The pre-shared key with which the test client authenticates.
    pub psk: SecretBytes,
    /// The test client's PPK. [`Client::connect`] treats it as required.
    pub ppk: Option<crate::Ppk>,
    /// The certificate that the client authenticates with instead of the pre-shared key.
    pub credential: Option<Arc<Credential>>,
    /// The CAs that the client trusts. If set, the gateway must authenticate with a certificate.
    pub trust: Option<Arc<Trust>>,
    /// Whether the client supports only the legacy signature methods, as Windows does.
    pub legacy_signatures: bool,
    /// The EAP user that the test client logs in as. If set, only the gateway authenticates with
    /// the pre-shared key.
    pub eap: Option<Peer>,
    /// Whether the client announces EAP-only authentication (RFC 5998). It still requires the
    /// gateway's AUTH payload.
    pub eap_only: bool,
    /// The number of IKE_AUTH responses after which the test client abandons its login, and the way
    /// in which it does so.
    pub leaves_after: Option<(u32, AbortMethod)>,
    /// Whether the test client sends a certificate request.
    pub asks_for_certificate: bool,
    /// The traffic selectors that the test client requests for its own side.
    pub local_ts: Vec<TrafficSelector>,
    /// The traffic selectors that the test client requests for the gateway's side.
    pub remote_ts: Vec<TrafficSelector>,
    /// The algorithm suites that the test client offers for the IKE SA, one proposal each.
    pub ike_suites: Vec<IkeSuite>,
    /// The Diffie-Hellman group of the test client's first KE payload.
    pub ke_group: Group,
    /// The ciphers that the test client offers for the Child SA.
    pub ciphers: Vec<AeadAlgorithm>,
    /// Whether extended sequence numbers are offered in addition to 32-bit ones.
    pub esn: bool,
    /// Whether the client fakes a NAT to force UDP encapsulation of ESP.
    pub pretend_nat: bool,
    /// The largest IP datagram that the test client sends, in bytes. Longer IKE messages are
    /// fragmented.
    pub fragment_size: u16,
    /// Whether the client supports IKE fragmentation (RFC 7383).
    pub fragmentation: bool,
    /// Whether the client sends INITIAL_CONTACT.
    pub initial_contact: bool,
    /// The RFC 6311 capabilities that the client announces.
    pub sync: SyncSupport,
    /// Whether the client requests transport mode.
    pub transport: bool,
    /// Whether the client requests per-CPU Child SAs (RFC 9611).
    pub per_worker: bool,
    /// Whether the client announces MOBIKE support (RFC 4555).
    pub mobike: bool,
    /// Whether the client sends NO_NATS_ALLOWED.
    pub forbids_nat: bool,
    /// The body of the test client's Configuration payload. If empty, no such payload is sent.
    pub configuration: Vec<u8>,
    /// The number of filler bytes that lengthen the IKE_AUTH request.
    pub filler_bytes: usize,
    /// The retransmission schedule of the test client's handshake requests.
    pub retransmit: RetransmitSchedule,
}

impl ClientConfig {
    /// Creates a client configuration with the algorithms that strongSwan would choose by default.
    #[must_use]
    pub fn new(address: impl Into<IpAddr>, gateway: impl Into<IpAddr>, psk: SecretBytes) -> Self {
        let (address, gateway) = (address.into(), gateway.into());
        let suite = IkeSuite {
            encryption: IkeEncryption::Gcm(AeadAlgorithm::Aes256Gcm16),
            integrity: None,
            prf: holdfast_crypto::PrfAlgorithm::HmacSha256,
            group: Group::Curve25519,
            additional: None,
        };
        Self {
            address,
            gateway,
            gateway_ports: (PORT_IKE, PORT_NAT_TRAVERSAL),
            identity: Identity::Email("client@example.org".to_owned()),
            asks_for: None,
            psk,
            ppk: None,
            credential: None,
            trust: None,
            legacy_signatures: false,
            eap: None,
            eap_only: false,
            leaves_after: None,
            asks_for_certificate: false,
            local_ts: vec![TrafficSelector::any_of(AddressRange::only(address))],
            remote_ts: vec![TrafficSelector::any_of(AddressRange::only(gateway))],
            ike_suites: vec![suite],
            ke_group: Group::Curve25519,
            ciphers: vec![AeadAlgorithm::Aes256Gcm16, AeadAlgorithm::Aes128Gcm16],
            esn: true,
            pretend_nat: true,
            fragment_size: 1280,
            fragmentation: true,
            initial_contact: true,
            sync: SyncSupport::NONE,
            transport: false,
            per_worker: false,
            mobike: false,
            forbids_nat: false,
            configuration: Vec::new(),
            filler_bytes: 0,
            retransmit: RetransmitSchedule { first_ms: 500, longest_ms: 8_000, attempts: 12 },
        }
    }
}

impl ClientConfig {
    /// Replaces the IKE algorithm suites that the test client offers with all suites of `proposal`,
    /// given in configuration syntax. An invalid proposal is ignored.
    pub fn offer(&mut self, proposal: &str) {
        if let Ok(proposal) = proposal.parse() {
            self.ike_suites = suites_of(&proposal);
            self.ke_group = self.ike_suites.first().map_or(self.ke_group, |suite| suite.group);
        }
    }
}

/// An IKE client for tests that connects to a gateway and then maintains the SAs.
#[derive(Debug)]
pub struct Client {
    config: ClientConfig,
    ike: Ike,
    handshake: Handshake,
    datagrams: VecDeque<Datagram>,
    readies: u64,
    rekey_refusal: Option<RekeyRefusal>,
    /// The EAP state of the test client's current handshake.
    user: Option<Peer>,
}

#[derive(Debug)]
enum Handshake {
    Idle,
    Init(Box<Init>),
    Auth(Box<Auth>),
    Established,
    Failed(u16),
}

#[derive(Debug)]
struct Init {
    spi: IkeSpi,
    nonce: Vec<u8>,
    private: PrivateKey,
    cookie: Option<Vec<u8>>,
    request: Vec<u8>,
    repeat: Repeat,
}

#[derive(Debug)]
struct Auth {
    spi: IkeSpi,
    spi_r: u64,
    suite: IkeSuite,
    keys: IkeKeys,
    nonce_i: Vec<u8>,
    nonce_r: Vec<u8>,
    /// The IKE_SA_INIT request, which the client's AUTH payload covers.
    request: Vec<u8>,
    response: Vec<u8>,
    covered: IntAuth,
    /// The test client's private key for an IKE_INTERMEDIATE key exchange in progress.
    additional: Option<KemKey>,
    inbound: Spi,
    nat: Nat,
    fragmentation: bool,
    /// The signature hash algorithms that the gateway accepts.
    hashes: Hashes,
    fragments: Option<Box<crate::sa::reassembly::Reassembly>>,
    iv_counter: IvCounter,
    /// The number of IKE_AUTH requests that the test client sent before the current one.
    rounds: u32,
    messages: Vec<Vec<u8>>,
    repeat: Repeat,
    /// The evidence that the test client has verified the gateway's authentication in its first
    /// IKE_AUTH response. `id_r` is the body of the gateway's IDr payload.
    gateway: Option<Authenticated>,
    id_r: Vec<u8>,
}

/// The retransmission timer of a handshake request.
#[derive(Clone, Copy, Debug)]
struct Repeat {
    attempt: u32,
    at: Nanos,
    schedule: RetransmitSchedule,
}

impl Repeat {
    const fn starting(now: Nanos, schedule: RetransmitSchedule) -> Self {
        Self { attempt: 0, at: now.plus_ms(schedule.first_ms as u64), schedule }
    }

    /// Polls a handshake's retransmission timer. Returns `None` if nothing is due, `Some(true)` to
    /// retransmit, and `Some(false)` to give up.
    fn due(&mut self, now: Nanos) -> Option<bool> {
        if now < self.at {
            return None;
        }
        self.attempt += 1;
        let wait = self.schedule.wait_ms(self.attempt);
        self.at = now.plus_ms(wait.unwrap_or_default());
        Some(wait.is_some())
    }
}

impl Client {
    /// Creates a test IKE client that has not connected yet.
    #[must_use]
    pub fn new(config: ClientConfig, seed: [u8; 32]) -> Self {
        let mut connection = Connection::new("gateway", config.psk.clone());
        connection.local_ts.clone_from(&config.local_ts);
        connection.remote_ts.clone_from(&config.remote_ts);
        connection.liveness_s = None;
        connection.transport = config.transport;
        if config.credential.is_some() {
            connection.local_auth = LocalAuth::Certificate;
        }
        if let Some(trust) = &config.trust {
            connection.remote_auth = RemoteAuth::Certificate(Arc::clone(trust));
        }
        let mut ike = IkeConfig::new(Ipv4Addr::UNSPECIFIED, config.identity.clone());
        match config.address {
            IpAddr::V4(address) => ike.local = address,
            IpAddr::V6(address) => ike.local_v6 = Some(address),
        }
        ike.fragment_size = config.fragment_size;
        ike.credentials.extend(config.credential.clone());
        connection.ppk.clone_from(&config.ppk);
        ike.connections.push(connection);
        Self {
            config,
            ike: Ike::new(ike, seed),
            handshake: Handshake::Idle,
            datagrams: VecDeque::new(),
            readies: 0,
            rekey_refusal: None,
            user: None,
        }
    }

    /// Starts the test client's IKE handshake with the gateway.
    pub fn connect(&mut self, now: Nanos) {
        self.user.clone_from(&self.config.eap);
        let spi = self.ike.sa_context(now).draw_ike_spi();
        let nonce = draw_nonce(&mut self.ike.random);
        let private = PrivateKey::generate(self.config.ke_group, &mut self.ike.random);
        let repeat = Repeat::starting(now, self.config.retransmit);
        let mut init = Init { spi, nonce, private, cookie: None, request: Vec::new(), repeat };
        self.send_init(now, &mut init);
        self.handshake = Handshake::Init(Box::new(init));
    }

    /// Accepts only this ESP proposal in future Child SA rekeys. It is given in configuration
    /// syntax, and ignored if invalid.
    pub fn insist_on(&mut self, proposal: &str) {
        if let (Some(own), Ok(proposal)) =
            (self.ike.settings.config.connections.first_mut(), proposal.parse())
        {
            own.esp_proposals = vec![proposal];
        }
    }

    /// Sets the traffic selectors that the client requests for its own side from now on.
    pub fn ask_for(&mut self, local_ts: Vec<TrafficSelector>) {
        for connection in &mut self.ike.settings.config.connections {
            connection.local_ts.clone_from(&local_ts);
        }
        self.config.local_ts = local_ts;
    }

    /// Returns the IKE endpoint that maintains the test client's SAs after the handshake.
    pub const fn ike(&mut self) -> &mut Ike {
        &mut self.ike
    }

    /// Returns whether the test client's IKE handshake has succeeded.
    #[must_use]
    pub const fn established(&self) -> bool {
        matches!(self.handshake, Handshake::Established)
    }

    /// Returns the type of the error notification that ended the handshake, or 0 after a timeout.
    #[must_use]
    pub const fn failure(&self) -> Option<u16> {
        match self.handshake {
            Handshake::Failed(kind) => Some(kind),
            _ => None,
        }
    }

    /// Processes an IKE datagram that the test client has received.
    pub fn handle_datagram(&mut self, now: Nanos, datagram: &Datagram) {
        match std::mem::replace(&mut self.handshake, Handshake::Idle) {
            Handshake::Init(init) => self.handshake = self.init_answered(now, init, datagram),
            Handshake::Auth(auth) => self.handshake = self.auth_answered(now, auth, datagram),
            other => {
                self.handshake = other;
                if !self.declines(now, datagram) {
                    self.ike.handle_datagram(now, datagram);
                }
            }
        }
    }

    /// Processes the test client's expired timers.
    pub fn handle_timeout(&mut self, now: Nanos) {
        let (due, messages) = match &mut self.handshake {
            Handshake::Init(init) => (init.repeat.due(now), vec![init.request.clone()]),
            Handshake::Auth(auth) => (auth.repeat.due(now), auth.messages.clone()),
            _ => (None, Vec::new()),
        };
        match due {
            Some(true) => self.send(&messages),
            Some(false) => self.handshake = Handshake::Failed(0),
            None => {}
        }
        self.ike.handle_timeout(now);
    }

    /// Requests another Child SA with the selectors of the first, as for another CPU (RFC 9611).
    /// Does nothing while a request is outstanding.
    pub fn add_child(&mut self, now: Nanos) {
        let free = |sa: &IkeSa| sa.phase == Phase::Established && sa.outstanding.is_none();
        let spi = self.ike.sas.by_spi.iter().find(|(_, sa)| free(sa)).map(|(spi, _)| *spi);
        let Some(mut sa) = spi.and_then(|spi| self.ike.sas.by_spi.remove(&spi)) else { return };
        if let Some(child) = sa.children.values().next() {
            let parameters = &child.parameters;
            let cipher = parameters.inbound_key.algorithm();
            let suite = ChildSuite::plain(cipher, parameters.esn);
            let coverage = (parameters.mode, parameters.selectors.clone());
            let mut chain = Chain::new();
            if self.config.per_worker {
                chain.notify(&Notify::new(NotifyType::SA_RESOURCE_INFO, &[]));
            }
            // This Child SA replaces no other, so pass an unused SPI as the old SPI.
            let none = self.ike.sa_context(now).child_spis().on_any_worker();
            sa.request_child(&mut self.ike.sa_context(now), none, suite, coverage, chain);
        }
        self.ike.sas.put_back(sa);
        self.ike.flush(now);
    }

    /// Announces an address change with UPDATE_SA_ADDRESSES. Does nothing while a request is
    /// outstanding.
    pub fn update_sa_addresses(&mut self, now: Nanos) {
        let free = |sa: &IkeSa| sa.outstanding.is_none();
        let spi = self.ike.sas.by_spi.iter().find(|(_, sa)| free(sa)).map(|(spi, _)| *spi);
        let Some(mut sa) = spi.and_then(|spi| self.ike.sas.by_spi.remove(&spi)) else { return };
        let mut chain = Chain::new();
        chain.notify(&Notify::new(NotifyType::UPDATE_SA_ADDRESSES, &[]));
        chain.notify(&Notify::new(NotifyType::COOKIE2, &[7; 16]));
        sa.send_request(
            &mut self.ike.sa_context(now),
            ExchangeType::Informational,
            &chain,
            Pending::Liveness,
        );
        self.ike.sas.put_back(sa);
        self.ike.flush(now);
    }

    /// Returns the time at which to call [`handle_timeout`](Self::handle_timeout).
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Nanos> {
        match &self.handshake {
            Handshake::Init(init) => Some(init.repeat.at),
            Handshake::Auth(auth) => Some(auth.repeat.at),
            _ => self.ike.poll_timeout(),
        }
    }

    /// Returns the test client's next batch of output. A client commits nothing, so its datagrams
    /// may be sent immediately.
    pub fn poll_ready(&mut self) -> Option<Ready> {
        if let Some(datagram) = self.datagrams.pop_front() {
            self.readies += 1;
            return Some(Ready {
                id: self.readies,
                changes: vec![],
                sessions: vec![],
                datagrams: vec![datagram],
            });
        }
        self.ike.poll_ready()
    }

    /// Returns the test client's next [`Outcome`], including those caused by the gateway's
    /// requests.
    pub fn poll_outcome(&mut self) -> Option<Outcome> {
        self.ike.poll_outcome()
    }

    /// Returns the gateway's SPIs of the IKE SAs on which the client has an outstanding request.
    pub fn waiting(&self) -> impl Iterator<Item = IkeSpi> {
        let waiting = self.ike.sas.by_spi.values().filter(|sa| sa.outstanding.is_some());
        waiting.map(|sa| IkeSpi(sa.remote_spi()))
    }

    /// Returns all Child SAs, from the test client's point of view.
    pub fn children(&self) -> impl Iterator<Item = &ChildSaParameters> {
        self.ike
            .sas
            .by_spi
            .values()
            .flat_map(|sa| sa.children.values())
            .map(|child| &child.parameters)
    }

    const fn path(&self) -> Path {
        let (first_port, afterwards) = self.config.gateway_ports;
        let port = match self.handshake {
            Handshake::Auth(_) if self.config.pretend_nat => afterwards,
            _ => first_port,
        };
        let local_port = if port == PORT_IKE { PORT_IKE } else { PORT_NAT_TRAVERSAL };
        Path { local: None, local_port, remote: SocketAddr::new(self.config.gateway, port) }
    }

    fn send(&mut self, messages: &[Vec<u8>]) {
        self.datagrams.extend(self.path().datagrams(messages));
    }

    fn send_init(&mut self, now: Nanos, init: &mut Init) {
        let header = Header {
            spi_i: init.spi.0,
            spi_r: 0,
            exchange: ExchangeType::IkeSaInit,
            from_initiator: true,
            response: false,
            message_id: 0,
        };
        let mut chain = Chain::new();
        if let Some(cookie) = &init.cookie {
            chain.notify(&Notify::new(NotifyType::COOKIE, cookie));
        }
        let offers: Vec<_> = (1..)
            .zip(&self.config.ike_suites)
            .map(|(number, suite)| suite.proposal(number, vec![]))
            .collect();
        chain.push(PayloadType::SA, Proposal::emit_all(&offers));
        let group = init.private.group().transform_id();
        let ke = KeyExchange { group, public: &init.private.public_bytes() };
        chain.push(PayloadType::KE, ke.emit());
        chain.push(PayloadType::NONCE, init.nonce.clone());
        // A NAT detection hash of the wrong source address makes the gateway detect a NAT.
        let shown = match self.config.address {
            address if !self.config.pretend_nat => address,
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let Path { local_port, remote, .. } = self.path();
        let extras = InitExtras {
            local: SocketAddr::new(shown, local_port),
            remote,
            fragmentation: self.config.fragmentation,
            intermediate: self.config.ike_suites.iter().any(|suite| suite.additional.is_some()),
            ppk: self.config.ppk.is_some(),
            hashes: match self.config.legacy_signatures {
                true => Hashes::NONE,
                false => self.ike.settings.announcement.hashes,
            },
        };
        extras.append(&header, &mut chain);
        init.request = plain_message(&header, &chain);
        init.repeat = Repeat::starting(now, self.config.retransmit);
        self.send(std::slice::from_ref(&init.request));
    }

    fn init_answered(&mut self, now: Nanos, mut init: Box<Init>, datagram: &Datagram) -> Handshake {
        let Some((header, contents)) = parse_init(&init, datagram) else {
            return Handshake::Init(init);
        };
        if let Some(cookie) = contents.notify(NotifyType::COOKIE) {
            init.cookie = Some(cookie.data.to_vec());
            self.send_init(now, &mut init);
            return Handshake::Init(init);
        }
        if let Some(error) = contents.error() {
            let wanted = error.data.try_into().map(u16::from_be_bytes).unwrap_or_default();
            let group = Group::from_transform_id(wanted);
            let (NotifyType::INVALID_KE_PAYLOAD, Some(group)) = (error.kind, group) else {
                return Handshake::Failed(error.kind.0);
            };
            init.private = PrivateKey::generate(group, &mut self.ike.random);
            self.send_init(now, &mut init);
            return Handshake::Init(init);
        }
        let auth = self.begin_auth(now, &init, datagram, (&header, &contents));
        match auth {
            Some(auth) => {
                let messages = auth.messages.clone();
                self.handshake = Handshake::Auth(auth);
                self.send(&messages);
                std::mem::replace(&mut self.handshake, Handshake::Idle)
            }
            None => Handshake::Init(init),
        }
    }

    fn begin_auth(
        &mut self,
        now: Nanos,
        init: &Init,
        datagram: &Datagram,
        (header, contents): (&Header, &Payloads<'_>),
    ) -> Option<Box<Auth>> {
        let chosen = contents.proposals().ok()?.into_iter().next()?;
        let suite = *self.config.ike_suites.get(usize::from(chosen.number).checked_sub(1)?)?;
        let ke = contents.key_exchange().ok()??;
        let shared = init.private.agree(ke.public).ok()?;
        let nonce_r = contents.nonce().ok()?.to_vec();
        let nonces = Nonces { i: &init.nonce, r: &nonce_r };
        let seed = skeyseed(suite.prf, nonces, &shared);
        let keys = IkeKeys::derive(&suite, &seed, nonces, init.spi.0, header.spi_r).ok()?;
        let mut auth = Auth {
            spi: init.spi,
            spi_r: header.spi_r,
            suite,
            keys,
            nonce_i: init.nonce.clone(),
            nonce_r,
            request: init.request.clone(),
            response: datagram.payload.clone(),
            covered: IntAuth::default(),
            additional: suite.additional.map(|kem| KemKey::generate(kem, &mut self.ike.random)),
            inbound: self.ike.sa_context(now).child_spis().on_any_worker(),
            nat: Nat { local: self.config.pretend_nat, remote: false },
            fragmentation: contents.notify(NotifyType::FRAGMENTATION_SUPPORTED).is_some(),
            hashes: contents.hashes(),
            fragments: None,
            iv_counter: IvCounter::default(),
            rounds: 0,
            messages: Vec::new(),
            repeat: Repeat::starting(now, self.config.retransmit),
            gateway: None,
            id_r: Vec::new(),
        };
        auth.messages = match auth.additional {
            Some(_) => self.intermediate_request(&mut auth)?,
            None => self.auth_request(now, &mut auth)?,
        };
        Some(Box::new(auth))
    }

    fn intermediate_request(&mut self, auth: &mut Auth) -> Option<Vec<Vec<u8>>> {
        let (key, kem) = (auth.additional.as_ref()?, auth.suite.additional?);
        let mut chain = Chain::new();
        let ke = KeyExchange { group: kem.transform_id(), public: &key.public_bytes() };
        chain.push(PayloadType::KE, ke.emit());
        let header = auth.header(ExchangeType::Intermediate);
        let content = chain.emit();
        auth.covered.add(auth.suite.prf, &auth.keys, &header, chain.first(), &content);
        self.seal(auth, &header, &chain)
    }

    /// Handles the response to the additional key exchange, and builds the IKE_AUTH request with
    /// the new keys.
    fn intermediate_answered(
        &mut self,
        now: Nanos,
        auth: &mut Auth,
        datagram: &Datagram,
        (first, content): (PayloadType, &[u8]),
    ) -> Option<()> {
        let contents = Payloads::parse(first, content, 0).ok()?;
        let (header, _) = Header::parse(&datagram.payload).ok()?;
        let shared =
            auth.additional.take()?.decapsulate(contents.key_exchange().ok()??.public).ok()?;
        auth.covered.add(auth.suite.prf, &auth.keys, &header, first, content);
        let nonces = Nonces { i: &auth.nonce_i, r: &auth.nonce_r };
        let spis = (auth.spi.0, auth.spi_r);
        auth.keys = updated_keys(&auth.suite, &auth.keys, nonces, spis, &shared)?;
        auth.messages = self.auth_request(now, auth)?;
        auth.repeat = Repeat::starting(now, self.config.retransmit);
        Some(())
    }

    fn auth_request(&mut self, now: Nanos, auth: &mut Auth) -> Option<Vec<Vec<u8>>> {
        let id = self.config.identity.emit();
        let connection = self.ike.settings.config.connections.first()?;
        let own = self.ike.settings.config.own_proof(
            connection,
            Some(&id),
            None,
            auth.hashes,
            self.ike.unix_s(now),
        )?;
        let ppk = self.config.ppk.as_ref().filter(|_| self.config.eap.is_none());
        auth.keys = auth.keys.with_ppk(auth.suite.prf, ppk);
        let signed = SignedOctets {
            prf: auth.suite.prf,
            p: &auth.keys.pi,
            message: &auth.request,
            nonce: &auth.nonce_r,
            id: &id,
            intermediate: auth.covered.bytes(),
        };
        let mut chain = Chain::new();
        chain.push(PayloadType::ID_I, id.clone());
        if let Some(wanted) = &self.config.asks_for {
            chain.push(PayloadType::ID_R, wanted.emit());
        }
        if self.config.initial_contact {
            chain.notify(&Notify::new(NotifyType::INITIAL_CONTACT, &[]));
        }
        if self.config.eap.is_none() {
            own.append_certificates(&mut chain);
            let auth = own.auth(&signed, &[]).unwrap_or_else(|work| match *work {
                crate::overload::job::Work::Sign { credential, hashes, signed } => {
                    credential.sign(hashes, &signed).ok()
                }
                _ => None,
            });
            crate::policy::credentials::push_auth(&auth?, &mut chain);
        }
        if let Some(ppk) = ppk {
            ppk.announce(None, &mut chain);
        }
        self.config.sync.append(&mut chain);
        if self.config.transport {
            use_transport(&mut chain);
        }
        if self.config.per_worker {
            chain.notify(&Notify::new(NotifyType::SA_RESOURCE_INFO, &[]));
        }
        if self.config.mobike {
            chain.notify(&Notify::new(NotifyType::MOBIKE_SUPPORTED, &[]));
        }
        if self.config.eap_only {
            chain.notify(&Notify::new(NotifyType::EAP_ONLY_AUTHENTICATION, &[]));
        }
        if self.config.asks_for_certificate {
            // An empty CA list accepts any CA.
            chain.push(PayloadType::CERTREQ, vec![ENCODING_X509]);
        }
        if self.config.forbids_nat {
            let Path { local_port, remote, .. } = self.path();
            let ends = addresses((self.config.address, local_port).into(), remote);
            chain.notify(&Notify::new(NotifyType::NO_NATS_ALLOWED, &ends));
        }
        if !self.config.configuration.is_empty() {
            chain.push(PayloadType::CP, self.config.configuration.clone());
        }
        chain.push(PayloadType::SA, Proposal::emit_all(&self.child_offers(auth.inbound)));
        chain.push(PayloadType::TS_I, emit_selectors(&self.config.local_ts));
        chain.push(PayloadType::TS_R, emit_selectors(&self.config.remote_ts));
        if self.config.filler_bytes > 0 {
            chain.push(PayloadType::VENDOR_ID, vec![0x55; self.config.filler_bytes]);
        }
        let header = auth.header(ExchangeType::IkeAuth);
        self.seal(auth, &header, &chain)
    }

    fn seal(&mut self, auth: &mut Auth, header: &Header, chain: &Chain) -> Option<Vec<Vec<u8>>> {
        let headers = if self.config.address.is_ipv4() { 32 } else { 52 };
        let limit = usize::from(self.config.fragment_size).saturating_sub(headers);
        let mut iv = IvSource { counter: &mut auth.iv_counter, random: &mut self.ike.random };
        DirectionKeys::new(&auth.suite, &auth.keys, true)
            .seal(header, chain, auth.fragmentation.then_some(limit), &mut iv)
            .ok()
    }

    fn child_offers(&self, inbound: Spi) -> Vec<Proposal> {
        let ciphers = self.config.ciphers.iter();
        let suites = ciphers.map(|cipher| ChildSuite::plain(*cipher, self.config.esn));
        (1..)
            .zip(suites)
            .map(|(number, suite)| {
                let mut offer = suite.proposal(number, inbound.get().to_be_bytes().to_vec());
                if suite.esn {
                    offer.transforms.push(Transform::new(TransformType::ESN, 0, None));
                }
                offer
            })
            .collect()
    }

    fn auth_answered(&mut self, now: Nanos, mut auth: Box<Auth>, datagram: &Datagram) -> Handshake {
        let Some((first, content)) = self.open_auth(now, &mut auth, datagram) else {
            return Handshake::Auth(auth);
        };
        if auth.additional.is_some() {
            let begun = self.intermediate_answered(now, &mut auth, datagram, (first, &content));
            if begun.is_none() {
                return Handshake::Failed(7);
            }
            let messages = auth.messages.clone();
            self.handshake = Handshake::Auth(auth);
            self.send(&messages);
            return std::mem::replace(&mut self.handshake, Handshake::Idle);
        }
        let Ok(contents) = Payloads::parse(first, &content, 0) else { return Handshake::Failed(7) };
        if let Some((responses, farewell)) = self.config.leaves_after
            && responses == auth.rounds + 1
        {
            return self.leave(auth, farewell);
        }
        if self.config.eap.is_some() {
            return self.round_answered(now, auth, datagram, &contents);
        }
        match self.verify_auth(now, &auth, &contents) {
            Some(proof) => {
                self.establish(now, &auth, proof, datagram, &contents);
                Handshake::Established
            }
            None => Handshake::Failed(contents.error().map_or(24, |error| error.kind.0)),
        }
    }

    fn open_auth(
        &mut self,
        now: Nanos,
        auth: &mut Auth,
        datagram: &Datagram,
    ) -> Option<(PayloadType, Vec<u8>)> {
        let (header, first) = Header::parse(&datagram.payload).ok()?;
        let exchange = match auth.additional {
            Some(_) => ExchangeType::Intermediate,
            None => ExchangeType::IkeAuth,
        };
        let expected = header.exchange == exchange
            && header.response
            && header.message_id == auth.header(exchange).message_id
            && header.spi_i == auth.spi.0;
        if !expected {
            return None;
        }
        let outer = Payloads::parse(PayloadType(first), &datagram.payload, HEADER_LEN).ok()?;
        let keys = DirectionKeys::new(&auth.suite, &auth.keys, false);
        let message = Message { datagram, header: &header, payloads: &outer };
        message.open(now, &mut self.ike.out, keys, &mut auth.fragments, false)
    }

    fn verify_auth(
        &self,
        now: Nanos,
        auth: &Auth,
        contents: &Payloads<'_>,
    ) -> Option<Authenticated> {
        let id = contents.id_r().ok()?;
        let signed = SignedOctets {
            prf: auth.suite.prf,
            p: &auth.keys.pr,
            message: &auth.response,
            nonce: &auth.nonce_i,
            id,
            intermediate: auth.covered.bytes(),
        };
        let connection = self.ike.settings.config.connections.first()?;
        let (identity, unix_s) = (Identity::parse(id).ok()?, self.ike.unix_s(now));
        let peer = PeerProof::of(contents, &identity, signed, unix_s).ok()??;
        Authenticated::verify(connection, &peer).ok().map(|(proof, _)| proof)
    }

    fn establish(
        &mut self,
        now: Nanos,
        auth: &Auth,
        proof: Authenticated,
        datagram: &Datagram,
        contents: &Payloads<'_>,
    ) {
        let seed = IkeSaParams {
            local_spi: auth.spi,
            remote_spi: auth.spi_r,
            original_initiator: true,
            path: Path::of(datagram),
            nat: auth.nat,
            fragmentation: auth.fragmentation,
            suite: auth.suite,
            keys: auth.keys.clone(),
        };
        if self.config.initial_contact {
            // INITIAL_CONTACT declared that the client has no other IKE SA.
            for previous in std::mem::take(&mut self.ike.sas.by_spi).into_values() {
                self.ike.sa_context(now).discard(previous);
            }
        }
        let mut sa = IkeSa::establish(proof, seed);
        sa.iv_counter = auth.iv_counter.clone();
        sa.window.send_from(auth.header(ExchangeType::IkeAuth).message_id + 1);
        sa.sync = SyncState::new(SyncSupport::announced(contents).and(self.config.sync));
        if let Some((parameters, suite)) = self.child(auth, &sa, contents)
            && let Some(connection) = self.ike.settings.config.connections.first().cloned()
        {
            sa.install_child(&mut self.ike.sa_context(now), &connection, parameters, suite, None);
        }
        sa.start_timers(&mut self.ike.sa_context(now));
        self.ike.sas.keep(&mut self.ike.out, sa);
        self.ike.flush(now);
    }

    fn child(
        &self,
        auth: &Auth,
        sa: &IkeSa,
        contents: &Payloads<'_>,
    ) -> Option<(ChildSaParameters, ChildSuite)> {
        let chosen = contents.proposals().ok()?.into_iter().next()?;
        let number = usize::from(chosen.number).checked_sub(1)?;
        let cipher = *self.config.ciphers.get(number)?;
        let esn = chosen.of(TransformType::ESN).any(|transform| transform.id == 1);
        let nonces = Nonces { i: &auth.nonce_i, r: &auth.nonce_r };
        let keys =
            ChildKeys::derive(auth.suite.prf, &auth.keys.d, cipher, None, &[], nonces).ok()?;
        let outbound = u32::from_be_bytes(chosen.spi.as_slice().try_into().ok()?);
        let connection = self.ike.settings.config.connections.first()?;
        let asked = &self.config.remote_ts;
        let (mode, selectors) = sa
            .accepted_coverage(&self.ike.settings, &self.ike.sas, connection, contents, asked)
            .ok()?;
        let parameters = ChildSaParameters {
            inbound_spi: auth.inbound,
            outbound_spi: Spi::new(outbound).ok()?,
            inbound_key: keys.from_responder,
            outbound_key: keys.from_initiator,
            esn,
            window_packets: 1024,
            local: self.config.address,
            remote: self.config.gateway,
            encapsulation: sa.path.encapsulation(sa.nat, PORT_NAT_TRAVERSAL),
            mode,
            selectors,
            connection: "gateway".to_owned(),
        };
        Some((parameters, ChildSuite::plain(cipher, esn)))
    }
}

impl Auth {
    /// Returns the IKE header of the test client's next handshake request.
    const fn header(&self, exchange: ExchangeType) -> Header {
        Header {
            spi_i: self.spi.0,
            spi_r: self.spi_r,
            exchange,
            from_initiator: true,
            response: false,
            message_id: self.covered.auth_id() + self.rounds,
        }
    }
}

fn parse_init<'a>(init: &Init, datagram: &'a Datagram) -> Option<(Header, Payloads<'a>)> {
    let (header, first) = Header::parse(&datagram.payload).ok()?;
    let expected = header.exchange == ExchangeType::IkeSaInit
        && header.response
        && header.spi_i == init.spi.0
        && header.message_id == 0;
    let contents = Payloads::parse(PayloadType(first), &datagram.payload, HEADER_LEN).ok()?;
    expected.then_some((header, contents))
}
