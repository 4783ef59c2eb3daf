//! The initiator side of IKE_SA_INIT and IKE_AUTH (RFC 7296 sections 1.2, 2.1, 2.4, 2.6, 2.7, 2.15
//! and 2.23). The new IKE SA either replaces one inherited in a failover, or serves a connection
//! that has none.
//!
//! ```text
//!   initiate_connection, reestablish, initiate
//!     --> Init    not replicated; repeated if the peer demands a cookie or another group
//!     --> Intermediate   not replicated; only with an additional key exchange
//!     --> Auth    committed before the IKE_AUTH request is sent
//!     --> IkeSa   the IKE SA that it replaces is deleted
//!      or Auth    with AUTHENTICATION_FAILED as its request, if we do not accept the response
//! ```
//!
//! The IKE_AUTH request makes the peer establish SAs, so everything needed to process the response
//! is committed before the request is sent. A new owner then retransmits the identical request and
//! continues.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use holdfast_crypto::{Group, PrivateKey};
use holdfast_ipsec::{Selectors, Spi};
use holdfast_packet::Nanos;
use holdfast_pki::AuthData;

use crate::addressing::nat::Nat;
use crate::addressing::spi::SpiAllocator;
use crate::addressing::transport_mode::use_transport;
use crate::codec::{
    Chain, ExchangeType, Header, Notify, NotifyType, PayloadType, Payloads, Proposal,
    emit_selectors,
};
use crate::context::{Context, Outbox, Settings};
use crate::exchanges::auth::SignedOctets;
use crate::exchanges::init::{InitExtras, draw_nonce, plain_message};
use crate::exchanges::initiate_jobs::Waiting;
use crate::exchanges::initiate_keys::{Intermediate, Keyed};
use crate::overload::job::{Signature, Work};
use crate::policy::algorithm::{IkeProposal, IkeSuite};
use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::{OwnProof, push_auth};
use crate::sa::encryption::IvCounter;
use crate::sa::keys::IkeKeys;
use crate::sa::reassembly::Reassembly;
use crate::sa::{Path, SaTable};
use crate::{IkeSpi, Outcome, Refusal, RefusedPeer};

/// The number of retransmissions of one handshake request before the peer is considered
/// unreachable, about 30 seconds with the default schedule.
pub(crate) const INITIATION_ATTEMPTS: u32 = 5;
/// The time, in milliseconds, during which a peer may still establish an IKE SA that we abandoned.
/// Peers discard an incomplete handshake after 30 seconds.
const LATE_MS: u64 = 30_000;
/// The shortest and the longest wait between retransmissions of an abandoned request.
const BACKOFF_MS: (u64, u64) = (250, 4_000);
/// The maximum number of times that IKE_SA_INIT is resent with a cookie or another group: once for
/// each, plus one.
const INIT_RETRIES_MAX: u8 = 3;

/// The parameters for initiating an IKE SA, taken from the configuration or from the records of an
/// old IKE SA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitiateParams {
    /// The name of the connection to initiate, which provides the keys, proposals and allowed
    /// selectors.
    pub connection: String,
    /// The address to initiate an IKE SA from, or `None` for the primary cluster VIP of the peer's
    /// IP version.
    pub local: Option<IpAddr>,
    /// The local UDP port from which an IKE SA is initiated.
    pub local_port: u16,
    /// The peer's address and port, as translated by a NAT if there is one.
    pub peer: SocketAddr,
    /// The identity that the peer must authenticate as. With `None`, only the connection's
    /// `remote_id` applies.
    pub identity: Option<Identity>,
    /// The traffic selectors to propose for the first Child SA of the IKE SA that we initiate.
    pub selectors: Selectors,
    /// The existing IKE SA that the newly initiated IKE SA is to replace, if there is one.
    pub replaces: Option<IkeSpi>,
}

impl InitiateParams {
    /// Returns the traffic selectors to request instead, if the connection has lost a part of these.
    pub(crate) fn revised_selectors(&self, connection: &Connection) -> Option<Selectors> {
        if connection.covers(&self.selectors) {
            return None;
        }

        // The peer of an earlier IKE SA may be one of many, and has no claim to all of `remote_ts`.
        let all = || connection.child_selectors().into_iter().find(|_| self.replaces.is_none());
        connection.configured_part(&self.selectors).or_else(all)
    }
}

/// The IKE SAs that we are initiating.
#[derive(Debug, Default)]
pub(crate) struct Initiator {
    /// The attempts to initiate an IKE SA that are in progress, by local SPI.
    pub(crate) by_spi: BTreeMap<IkeSpi, Initiation>,
    pub(crate) timers: BTreeSet<(Nanos, IkeSpi)>,
    /// The queued public-key operations for IKE SAs that we are initiating, at most one for each
    /// SA. Each has a ticket that matches its result to the waiting response.
    pub(crate) jobs: VecDeque<(IkeSpi, u64, Box<Work>)>,
    pub(super) last_ticket: u64,
}

/// An IKE SA that we are initiating and that is not established yet.
#[derive(Debug)]
pub(crate) struct Initiation {
    pub(crate) params: InitiateParams,
    /// The original SPI of the IKE SA that this attempt is to replace, if that SA has been rekeyed
    /// since the caller requested the replacement.
    pub(crate) asked_for: Option<IkeSpi>,
    /// The index of the connection's pre-shared key that we authenticate with.
    pub(crate) key: usize,
    pub(crate) path: Path,
    pub(crate) stage: Stage,
    pub(crate) attempt: u32,
    pub(crate) at: Nanos,
    /// Whether our attempt to initiate the IKE SA was abandoned. If the peer establishes the IKE SA
    /// anyway, it is sent a Delete.
    pub(crate) given_up: bool,
    /// The earliest time at which the peer's ESP may cause another retransmission of an abandoned
    /// request, and the wait that ends then, in milliseconds.
    backoff: (Nanos, u64),
    pub(crate) waiting: Option<Box<Waiting>>,
}

impl Initiation {
    /// Creates an attempt to initiate an IKE SA with the connection's first pre-shared key. Its
    /// request is next transmitted at `at`.
    pub(crate) fn new(params: InitiateParams, path: Path, stage: Stage, at: Nanos) -> Self {
        let (asked_for, key, attempt, given_up, waiting) = (None, 0, 0, false, None);
        Self {
            params,
            asked_for,
            key,
            path,
            stage,
            attempt,
            at,
            given_up,
            backoff: (Nanos::ZERO, 0),
            waiting,
        }
    }

    /// Stops retransmitting IKE_AUTH. A delayed copy may still make the peer establish the IKE SA,
    /// so the attempt and its record stay for [`LATE_MS`], in which any owner can delete that SA.
    pub(crate) const fn abandon(&mut self, now: Nanos) {
        (self.given_up, self.at) = (true, now.plus_ms(LATE_MS));
    }

    /// Retransmits the request of an abandoned attempt whose Child SA the peer uses. Only the
    /// attempt's keys can delete that SA, so they are kept for as long as this is called.
    pub(crate) fn retransmit_abandoned(&mut self, out: &mut Outbox, now: Nanos) {
        let (earliest, waited_ms) = self.backoff;
        if !self.given_up || now < earliest {
            return;
        }
        let wait_ms = waited_ms.saturating_mul(2).clamp(BACKOFF_MS.0, BACKOFF_MS.1);
        self.backoff = (now.plus_ms(wait_ms), wait_ms);
        out.send(self.path, self.stage.request());
        if self.is_rejecting() {
            self.attempt = self.attempt.min(INITIATION_ATTEMPTS - 1);
        } else {
            self.abandon(now);
        }
    }

    /// Returns whether this is an active attempt to replace the IKE SA `old`.
    pub(crate) fn replaces(&self, old: IkeSpi) -> bool {
        !self.given_up && self.params.replaces == Some(old)
    }

    /// Returns whether this is an active attempt to initiate an IKE SA for `connection` that
    /// replaces no other IKE SA.
    pub(crate) fn is_for(&self, connection: &str) -> bool {
        !self.given_up && self.params.replaces.is_none() && self.params.connection == connection
    }

    /// Returns whether this attempt to initiate an IKE SA makes another attempt with the parameters
    /// `params` unnecessary.
    pub(crate) fn serves(&self, params: &InitiateParams) -> bool {
        params.replaces.map_or_else(|| self.is_for(&params.connection), |old| self.replaces(old))
    }

    /// Returns the SPI of the IKE SA to replace, as the caller knew it when it requested the
    /// replacement.
    fn old(&self) -> Option<IkeSpi> {
        self.asked_for.or(self.params.replaces)
    }

    /// Returns the reason why the peer refused one of our key exchanges, if it did. Returns `None`
    /// if the attempt is to replace an established IKE SA, which must not be given up on an
    /// unauthenticated error that may be forged.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        match &self.stage {
            Stage::Init(init) => init.refused.filter(|_| self.params.replaces.is_none()),
            Stage::Intermediate(it) => it.refused.filter(|_| self.params.replaces.is_none()),
            Stage::Auth(_) => None,
        }
    }

    /// Returns the event that tells the caller that an IKE SA which we initiated is established.
    pub(crate) fn success_outcome(&self, new: IkeSpi) -> Outcome {
        match self.old() {
            Some(old) => Outcome::Reestablished { old, new },
            None => Outcome::Initiated { connection: self.params.connection.clone(), ike: new },
        }
    }

    /// Returns the event that tells the caller that initiating an IKE SA has failed.
    pub(crate) fn failure_outcome(
        &self,
        reason: Refusal,
        phase_1: Option<Box<RefusedPeer>>,
    ) -> Outcome {
        match self.old() {
            Some(old) => Outcome::NotReestablished { old, reason },
            None => Outcome::InitiationFailed {
                connection: self.params.connection.clone(),
                reason,
                phase_1,
            },
        }
    }

    /// Builds the IKE_AUTH request after the last key exchange, or returns the public-key job that
    /// must run first. Returns `None` if the gateway cannot authenticate itself.
    pub(crate) fn authenticate(
        &self,
        cx: &mut Context<'_>,
        sas: &mut SaTable,
        keyed: &Keyed,
        signatures: &[Signature],
        is_first_contact: impl FnOnce(&SaTable) -> bool,
    ) -> Option<Result<Auth, Box<Work>>> {
        let Keyed { spi, spi_r, suite, nat, hashes, fragmentation, .. } = *keyed;
        let connection = cx.settings.connection(&self.params.connection)?.with_key(self.key);
        let unix_s = cx.settings.unix_s(cx.now);
        let own =
            cx.settings.config.own_proof(&connection, None, self.path.local, hashes, unix_s)?;
        let prove = |keys: &IkeKeys| {
            let signed = SignedOctets {
                prf: suite.prf,
                p: &keys.pi,
                message: &keyed.request,
                nonce: &keyed.nonce_r,
                id: &own.identity.emit(),
                intermediate: keyed.covered.bytes(),
            };
            own.auth(&signed, signatures)
        };
        let ppk = connection.ppk.as_ref().filter(|_| keyed.uses_ppk);
        let fallback = ppk.filter(|it| !it.is_required).map_or(Ok(None), |_| prove(&keyed.keys));
        let (proof, fallback) = match (prove(&keyed.keys.with_ppk(suite.prf, ppk)), fallback) {
            (Ok(proof), Ok(fallback)) => (proof?, fallback),
            (Err(work), _) | (_, Err(work)) => return Some(Err(work)),
        };
        let esp_path = after_nat_detection(self.path, nat, cx.settings.config.nat_traversal_port);
        let hash = cx.settings.rss_hash(esp_path, nat);
        let mut spis = SpiAllocator::new(cx.settings, cx.random, sas);
        let inbound = match (spis.for_tunnel_group(&connection), hash) {
            (Some(spi), _) => spi,
            (None, Some(hash)) => spis.for_rss_hash(hash),
            (None, None) => spis.on_any_worker(),
        };
        // The peer may have reconnected to another shard, whose IKE SA has the same identities. An
        // entity that may be replicated must not send INITIAL_CONTACT (section 2.4).
        let is_replicated = connection.pool.is_some()
            && cx.settings.config.shard.is_some()
            && connection.shard.is_none();
        let mut auth = Auth {
            spi_r,
            suite,
            keys: keyed.keys.clone(),
            nonce_i: keyed.nonce_i.clone(),
            nonce_r: keyed.nonce_r.clone(),
            response: keyed.response.clone(),
            intermediate: keyed.covered.bytes().to_vec(),
            inbound,
            nat,
            fragmentation,
            fragments: None,
            iv_counter: IvCounter::default(),
            messages: Vec::new(),
        };
        let is_first = !is_replicated && is_first_contact(sas);
        let mut chain = self.auth_request(cx, &connection, &own, &auth, &proof, is_first);
        if let Some(ppk) = ppk {
            ppk.announce(fallback.as_ref(), &mut chain);
        }
        let header = Header::request(spi.0, spi_r, ExchangeType::IkeAuth, auth.message_id());
        auth.messages = keyed.seal(cx, self.path, &header, &chain, &mut auth.iv_counter)?;
        sas.child_owners.insert(auth.inbound, spi);
        Some(Ok(auth))
    }

    fn auth_request(
        &self,
        cx: &Context<'_>,
        connection: &Connection,
        own: &OwnProof,
        auth: &Auth,
        proof: &AuthData,
        has_initial_contact: bool,
    ) -> Chain {
        let (params, path) = (&self.params, self.path);
        let mut chain = Chain::new();
        // The payloads are in the order of section 1.2 and appendix C.2.
        chain.push(PayloadType::ID_I, own.identity.emit());
        own.append_certificates(&mut chain);
        if has_initial_contact {
            chain.notify(&Notify::new(NotifyType::INITIAL_CONTACT, &[]));
        }
        if let Some(cas) = &cx.settings.announcement.request {
            chain.push(PayloadType::CERTREQ, cas.clone());
        }
        if let Some(identity) = &params.identity {
            chain.push(PayloadType::ID_R, identity.emit());
        }
        push_auth(proof, &mut chain);
        connection.sync_support().append(&mut chain);
        if connection.transport && cx.settings.is_between_hosts(&params.selectors, path) {
            use_transport(&mut chain);
        }
        if connection.per_worker {
            chain.notify(&Notify::new(NotifyType::SA_RESOURCE_INFO, &[]));
        }
        chain.push(PayloadType::SA, Proposal::emit_all(&connection.esp_offers(auth.inbound)));
        chain.push(PayloadType::TS_I, emit_selectors(&params.selectors.local));
        chain.push(PayloadType::TS_R, emit_selectors(&params.selectors.remote));
        chain
    }

    /// Moves on to the next request of the handshake, and sends it.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_>, nat: Nat, stage: Stage) {
        self.path = after_nat_detection(self.path, nat, cx.settings.config.nat_traversal_port);
        cx.out.send(self.path, stage.request());
        (self.stage, self.attempt, self.at) = (stage, 0, cx.settings.first_retransmission(cx.now));
    }

    /// Releases the inbound SPI that an attempt to initiate an IKE SA reserved, and deletes the
    /// attempt's replicated record.
    pub(crate) fn release(&self, out: &mut Outbox, sas: &mut SaTable, spi: IkeSpi) {
        if let Stage::Auth(auth) = &self.stage {
            sas.child_owners.remove(&auth.inbound);
            out.step.deleted.insert(spi);
        }
    }
}

#[derive(Debug)]
pub(crate) enum Stage {
    Init(Box<Init>),
    Intermediate(Box<Intermediate>),
    Auth(Box<Auth>),
}

impl Stage {
    /// Returns the datagrams of the outstanding request.
    pub(crate) fn request(&self) -> &[Vec<u8>] {
        match self {
            Self::Init(init) => std::slice::from_ref(&init.request),
            Self::Intermediate(intermediate) => &intermediate.messages,
            Self::Auth(auth) => &auth.messages,
        }
    }
}

/// The state of an IKE SA that we are initiating, during IKE_SA_INIT.
#[derive(Debug)]
pub(crate) struct Init {
    pub(super) nonce: Vec<u8>,
    pub(super) private: Arc<PrivateKey>,
    cookie: Option<Vec<u8>>,
    pub(crate) request: Vec<u8>,
    /// Whether `request` has a false NAT detection hash. The option may have changed since.
    pub(super) forces_udp: bool,
    retries: u8,
    /// The reason why a response to our IKE_SA_INIT request was a refusal or unusable. The response
    /// is unauthenticated and may be forged.
    pub(crate) refused: Option<Refusal>,
}

/// The state of an IKE SA that we are initiating, during IKE_AUTH.
#[derive(Debug)]
pub(crate) struct Auth {
    pub(crate) spi_r: u64,
    pub(crate) suite: IkeSuite,
    /// The keys without a PPK, because only the response shows whether the peer uses one.
    pub(crate) keys: IkeKeys,
    pub(crate) nonce_i: Vec<u8>,
    pub(crate) nonce_r: Vec<u8>,
    /// The IKE_SA_INIT response, which the responder's AUTH covers.
    pub(crate) response: Vec<u8>,
    /// The data of IKE_INTERMEDIATE that the responder's AUTH covers, or nothing.
    pub(crate) intermediate: Vec<u8>,
    /// The inbound SPI that our IKE_AUTH request offers for the first Child SA.
    pub(crate) inbound: Spi,
    pub(crate) nat: Nat,
    pub(crate) fragmentation: bool,
    pub(crate) fragments: Option<Box<Reassembly>>,
    pub(crate) iv_counter: IvCounter,
    /// The exact bytes of our IKE_AUTH request, or of our [rejection](Initiation::reject) of its
    /// response, for retransmission.
    pub(crate) messages: Vec<Vec<u8>>,
}

impl Initiator {
    pub(crate) fn insert(&mut self, spi: IkeSpi, initiation: Initiation) {
        self.timers.insert((initiation.at, spi));
        self.by_spi.insert(spi, initiation);
    }

    /// Updates the attempts to initiate a replacement for the IKE SA `old` after it was rekeyed, so
    /// that they replace its successor `new`.
    pub(crate) fn retarget_replacement(&mut self, out: &mut Outbox, old: IkeSpi, new: IkeSpi) {
        for (spi, begun) in &mut self.by_spi {
            if begun.replaces(old) {
                begun.asked_for.get_or_insert(old);
                begun.params.replaces = Some(new);
                out.step.dirty.insert(*spi);
            }
        }
    }

    pub(crate) fn remove(&mut self, spi: IkeSpi) -> Option<Initiation> {
        let initiation = self.by_spi.remove(&spi)?;
        self.timers.remove(&(initiation.at, spi));
        Some(initiation)
    }

    /// Abandons the attempt to replace the IKE SA `old`, because its peer has reconnected by itself
    /// or has lost access.
    pub(crate) fn cancel_replacement(&mut self, out: &mut Outbox, now: Nanos, old: IkeSpi) {
        let begun = self.by_spi.iter().find(|(_, begun)| begun.replaces(old));
        if let Some(spi) = begun.map(|(spi, _)| *spi)
            && let Some(begun) = self.remove(spi)
        {
            self.give_up(out, now, spi, begun);
        }
    }

    /// [Abandons](Initiation::abandon) an attempt that was taken out of the table. Before IKE_AUTH,
    /// the peer cannot establish the IKE SA, so the attempt just ends.
    pub(crate) fn give_up(
        &mut self,
        out: &mut Outbox,
        now: Nanos,
        spi: IkeSpi,
        mut begun: Initiation,
    ) {
        if matches!(begun.stage, Stage::Auth(_)) {
            begun.abandon(now);
            self.insert(spi, begun);
            out.step.dirty.insert(spi);
        }
    }

    /// Forgets the abandoned attempt that would expire first, and returns whether there was one.
    /// Attempts whose SA the peer is known to have go last, because only they can delete that SA.
    pub(crate) fn evict_abandoned(&mut self, out: &mut Outbox, sas: &mut SaTable) -> bool {
        let abandoned = self.by_spi.iter().filter(|(_, begun)| begun.given_up);
        let first = abandoned.min_by_key(|(_, it)| (it.is_rejecting() || it.backoff.1 > 0, it.at));
        let Some((&spi, _)) = first else { return false };
        self.remove(spi).inspect(|begun| begun.release(out, sas, spi)).is_some()
    }

    /// Sends IKE_SA_INIT for a new IKE SA, which will authenticate with the connection's pre-shared
    /// key at index `key`.
    pub(crate) fn start(
        &mut self,
        cx: &mut Context<'_>,
        spi: IkeSpi,
        params: InitiateParams,
        key: usize,
        group: Group,
    ) {
        let nonce = draw_nonce(cx.random);
        let private = PrivateKey::generate(group, cx.random).into();
        let path = Path { local: params.local, local_port: params.local_port, remote: params.peer };
        let (cookie, request) = (None, Vec::new());
        let mut init =
            Init { nonce, private, cookie, request, forces_udp: false, retries: 0, refused: None };
        init.send(cx.settings, cx.out, spi, &params, path);
        cx.out.counters.begun += 1;
        let at = cx.settings.first_retransmission(cx.now);
        let stage = Stage::Init(Box::new(init));
        self.insert(spi, Initiation { key, ..Initiation::new(params, path, stage, at) });
    }
}

impl Init {
    fn send(
        &mut self,
        settings: &Settings,
        out: &mut Outbox,
        spi: IkeSpi,
        params: &InitiateParams,
        path: Path,
    ) {
        let Some(connection) = settings.connection(&params.connection) else { return };
        let header = Header::request(spi.0, 0, ExchangeType::IkeSaInit, 0);
        let mut chain = Chain::new();
        // The cookie must be the first payload (section 2.6).
        if let Some(cookie) = &self.cookie {
            chain.notify(&Notify::new(NotifyType::COOKIE, cookie));
        }
        let proposals = settings.ike_offers(connection);
        let offers: Vec<_> = (1..=u8::MAX)
            .zip(&proposals)
            .map(|(number, proposal)| proposal.offer(number, Vec::new()))
            .collect();
        chain.push(PayloadType::SA, Proposal::emit_all(&offers));
        let group = self.private.group().transform_id();
        chain.key_exchange(group, &self.private.public_bytes());
        chain.push(PayloadType::NONCE, self.nonce.clone());
        self.forces_udp = connection.force_udp;
        let extras = InitExtras {
            local: settings.hashed_end(path, self.forces_udp),
            remote: path.remote,
            fragmentation: true,
            intermediate: proposals.iter().any(IkeProposal::is_hybrid),
            ppk: connection.ppk.is_some(),
            hashes: settings.announcement.hashes,
        };
        extras.append(&header, &mut chain);
        self.request = plain_message(&header, &chain);
        out.send(path, std::slice::from_ref(&self.request));
    }

    /// Resends IKE_SA_INIT with the cookie or the group that the peer demands.
    pub(crate) fn retry(
        &mut self,
        cx: &mut Context<'_>,
        spi: IkeSpi,
        params: &InitiateParams,
        path: Path,
        contents: &Payloads<'_>,
    ) {
        if self.retries >= INIT_RETRIES_MAX {
            return cx.out.counters.count(Refusal::BadResponse);
        }
        let wanted = contents.notify(NotifyType::INVALID_KE_PAYLOAD);
        let group = wanted
            .and_then(|notify| notify.data.try_into().map(u16::from_be_bytes).ok())
            .and_then(Group::from_transform_id)
            .filter(|group| cx.settings.offers_group(&params.connection, *group));
        if let Some(cookie) = contents.notify(NotifyType::COOKIE) {
            self.cookie = Some(cookie.data.to_vec());
        } else if let Some(group) = group.filter(|group| *group != self.private.group()) {
            self.private = PrivateKey::generate(group, cx.random).into();
        } else {
            let refused = contents.error().and_then(|error| match error.kind {
                NotifyType::NO_PROPOSAL_CHOSEN => Some(Refusal::NoProposal),
                // A demand for the group that we already use answers an earlier request.
                NotifyType::INVALID_KE_PAYLOAD => group.is_none().then_some(Refusal::InvalidKe),
                NotifyType::INVALID_MAJOR_VERSION => Some(Refusal::Version),
                _ => Some(Refusal::BadResponse),
            });
            self.refused = self.refused.or(refused);
            return cx.out.counters.count(Refusal::BadResponse);
        }
        self.retries = self.retries.saturating_add(1);
        self.send(cx.settings, cx.out, spi, params, path);
    }
}

/// Returns the path to use after NAT detection. With a NAT, both sides switch to port 4500
/// (RFC 7296 section 2.23), except that the gateway uses `local_port`.
fn after_nat_detection(path: Path, nat: Nat, local_port: u16) -> Path {
    if nat.any() && path.local_port == 500 {
        Path { local_port, remote: SocketAddr::new(path.remote.ip(), 4500), ..path }
    } else {
        path
    }
}
