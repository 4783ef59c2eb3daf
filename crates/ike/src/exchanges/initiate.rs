//! The initiator side of IKE_SA_INIT and IKE_AUTH (RFC 7296 sections 1.2, 2.1, 2.4, 2.6, 2.7, 2.15
//! and 2.23). The new IKE SA either replaces one inherited in a failover, or serves a connection
//! that has none.
//!
//! ```text
//!   dial, reestablish, begin
//!     --> Init    not replicated; repeated if the peer demands a cookie or another group
//!     --> Auth    committed before the IKE_AUTH request is sent
//!     --> IkeSa   the IKE SA that it replaces is deleted
//! ```
//!
//! The IKE_AUTH request makes the peer establish SAs, so everything needed to process the response
//! is committed before the request is sent. A new owner then retransmits the identical request and
//! continues.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use holdfast_crypto::{Group, PrivateKey};
use holdfast_ipsec::{Selectors, Spi, TrafficSelector};
use holdfast_packet::Nanos;
use holdfast_pki::AuthData;

use crate::Refusal;
use crate::addressing::nat::Nat;
use crate::addressing::transport_mode::use_transport;
use crate::codec::{
    Chain, ExchangeType, Header, KeyExchange, Notify, NotifyType, PayloadType, Payloads, Proposal,
    emit_selectors,
};
use crate::exchanges::auth::SignedOctets;
use crate::exchanges::init::{InitExtras, plain_message};
use crate::exchanges::initiate_jobs::{InitResults, Response, Waiting};
use crate::failover::stale_records::Footing;
use crate::overload::job::Work;
use crate::policy::algorithm::{IkeSuite, choose_ike};
use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::{OwnProof, push_auth};
use crate::sa::encryption::{DirectionKeys, IvSource};
use crate::sa::keys::{IkeKeys, Nonces, skeyseed};
use crate::sa::reassembly::Reassembly;
use crate::sa::{IkeSa, Path, Phase};
use crate::{Datagram, Ike, IkeError, IkeSpi, Outcome};

/// The maximum number of concurrent initiations. The caller's pacing stays far below it.
const INITIATIONS_MAX: usize = 1_024;
/// The number of retransmissions of one request before the peer is considered unreachable, about 30
/// seconds with the default schedule.
pub(crate) const INITIATION_ATTEMPTS: u32 = 5;
/// The time, in milliseconds, during which a peer may still establish an IKE SA that we abandoned.
/// Peers discard an incomplete handshake after 30 seconds.
pub(crate) const LATE_MS: u64 = 30_000;
/// The maximum number of times that IKE_SA_INIT is resent with a cookie or another group: once for
/// each, plus one.
const DETOURS_MAX: u8 = 3;

/// The parameters for initiating an IKE SA, taken from the configuration or from the records of an
/// old IKE SA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dial {
    /// The name of the connection, which provides the keys, proposals and allowed selectors.
    pub connection: String,
    /// The source address, or `None` for the primary common address (cluster VIP) of the peer's IP
    /// version.
    pub local: Option<IpAddr>,
    /// The local UDP port.
    pub local_port: u16,
    /// The peer's address and port, as translated by a NAT if there is one.
    pub peer: SocketAddr,
    /// The identity that the peer must authenticate as. With `None`, only the connection's
    /// `remote_id` applies.
    pub identity: Option<Identity>,
    /// The traffic selectors of the first Child SA.
    pub selectors: Selectors,
    /// The IKE SA to replace, if there is one.
    pub replaces: Option<IkeSpi>,
}

/// An IKE SA that we are initiating and that is not established yet.
#[derive(Debug)]
pub(crate) struct Initiation {
    pub(crate) dial: Dial,
    /// The SPI that the old IKE SA had when the caller requested its replacement, if it has been
    /// rekeyed since.
    pub(crate) asked_for: Option<IkeSpi>,
    /// The index of the connection's pre-shared key that we authenticate with.
    pub(crate) key: usize,
    pub(crate) path: Path,
    pub(crate) stage: Stage,
    pub(crate) attempt: u32,
    pub(crate) at: Nanos,
    /// Whether the attempt was abandoned. If the peer establishes the IKE SA anyway, it is sent a
    /// Delete.
    pub(crate) given_up: bool,
    pub(crate) waiting: Option<Box<Waiting>>,
}

impl Initiation {
    /// Returns whether this is an active attempt to replace the IKE SA `old`.
    pub(crate) fn replaces(&self, old: IkeSpi) -> bool {
        !self.given_up && self.dial.replaces == Some(old)
    }

    /// Returns whether this is an active attempt for `connection` that replaces no IKE SA.
    pub(crate) fn is_for(&self, connection: &str) -> bool {
        !self.given_up && self.dial.replaces.is_none() && self.dial.connection == connection
    }

    /// Returns whether this attempt already does what `dial` requests.
    pub(crate) fn serves(&self, dial: &Dial) -> bool {
        dial.replaces.map_or_else(|| self.is_for(&dial.connection), |old| self.replaces(old))
    }

    /// Returns the SPI of the IKE SA to replace, as the caller knew it when it requested the
    /// replacement.
    fn old(&self) -> Option<IkeSpi> {
        self.asked_for.or(self.dial.replaces)
    }

    /// Returns the reason in an unauthenticated refusal of IKE_SA_INIT. It is ignored for a
    /// replacement, because an established IKE SA must not be given up on an error that may be
    /// forged.
    fn refusal(&self) -> Option<Refusal> {
        match &self.stage {
            Stage::Init(init) => init.refused.filter(|_| self.dial.replaces.is_none()),
            Stage::Auth(_) => None,
        }
    }

    /// Returns the outcome that reports success to the caller.
    pub(crate) fn stands(&self, new: IkeSpi) -> Outcome {
        match self.old() {
            Some(old) => Outcome::Reestablished { old, new },
            None => Outcome::Dialled { connection: self.dial.connection.clone(), ike: new },
        }
    }

    /// Returns the outcome that reports failure to the caller.
    pub(crate) fn fails(&self, reason: Refusal) -> Outcome {
        match self.old() {
            Some(old) => Outcome::NotReestablished { old, reason },
            None => Outcome::NotDialled { connection: self.dial.connection.clone(), reason },
        }
    }
}

#[derive(Debug)]
pub(crate) enum Stage {
    Init(Box<Init>),
    Auth(Box<Auth>),
}

/// The state of an initiation during IKE_SA_INIT.
#[derive(Debug)]
pub(crate) struct Init {
    nonce: Vec<u8>,
    private: Arc<PrivateKey>,
    cookie: Option<Vec<u8>>,
    request: Vec<u8>,
    detours: u8,
    /// The reason why a response was a refusal or unusable. The response is unauthenticated and may
    /// be forged.
    refused: Option<Refusal>,
}

/// The state of an initiation during IKE_AUTH.
#[derive(Debug)]
pub(crate) struct Auth {
    pub(crate) spi_r: u64,
    pub(crate) suite: IkeSuite,
    pub(crate) keys: IkeKeys,
    pub(crate) nonce_i: Vec<u8>,
    pub(crate) nonce_r: Vec<u8>,
    /// The IKE_SA_INIT response, which the responder's AUTH covers.
    pub(crate) response: Vec<u8>,
    /// The inbound SPI offered for the Child SA.
    pub(crate) inbound: Spi,
    pub(crate) nat: Nat,
    pub(crate) fragmentation: bool,
    pub(crate) fragments: Option<Reassembly>,
    pub(crate) sealed: u64,
    /// Whether the request is known to carry INITIAL_CONTACT. This is not replicated, so a new
    /// owner assumes that it does not.
    pub(crate) has_initial_contact: bool,
    /// The exact bytes of the request, for retransmission.
    pub(crate) messages: Vec<Vec<u8>>,
}

impl Ike {
    /// Initiates a new IKE SA to replace one that was inherited in a failover, using the parameters
    /// in its record. Once the new SA is established, a Delete for the old SA is sent under the old
    /// keys. [`Outcome::Reestablished`] or [`Outcome::NotReestablished`] reports the result.
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], [`IkeError::Busy`] if the old SA is being replaced or closed, or any
    /// error of [`begin`](Self::begin), for example if there are no traffic selectors.
    pub fn reestablish(&mut self, now: Nanos, old: IkeSpi) -> Result<(), IkeError> {
        let sa = self.sas.get(&old).ok_or(IkeError::NoIkeSa(old))?;
        if sa.phase != Phase::Established {
            return Err(IkeError::Busy);
        }
        let mut selectors = Selectors::default();
        for child in sa.children.values() {
            join(&mut selectors.local, &child.parameters.selectors.local);
            join(&mut selectors.remote, &child.parameters.selectors.remote);
        }
        if let Some(first) = self.connection_of(sa).and_then(|known| known.first_of_several()) {
            selectors = first;
        }
        let dial = Dial {
            connection: sa.authenticated.connection().to_owned(),
            local: sa.path.local,
            local_port: sa.path.local_port,
            peer: sa.path.remote,
            identity: Some(sa.authenticated.identity().clone()),
            selectors,
            replaces: Some(old),
        };
        self.begin(now, dial)
    }

    /// Initiates a new IKE SA, for example to replace one whose record cannot be decoded (compare
    /// [`reestablish`](Self::reestablish)). No Delete can be sent for such an SA. If it was the
    /// only IKE SA with the peer, INITIAL_CONTACT tells the peer that it is gone.
    ///
    /// # Errors
    /// [`IkeError::CannotBegin`] with the reason, such as missing traffic selectors, an unknown
    /// connection or too many concurrent attempts.
    pub fn begin(&mut self, now: Nanos, dial: Dial) -> Result<(), IkeError> {
        self.begin_with(now, dial, 0)
    }

    /// Initiates a new IKE SA with key number `key` of the connection. See [`begin`](Self::begin).
    pub(crate) fn begin_with(
        &mut self,
        now: Nanos,
        dial: Dial,
        key: usize,
    ) -> Result<(), IkeError> {
        if self.initiations.values().any(|begun| begun.serves(&dial)) {
            return Ok(());
        }
        let connection = self.config.connections.iter().find(|c| c.name == dial.connection);
        let connection =
            connection.ok_or(IkeError::CannotBegin("the connection is not configured"))?;
        if dial.selectors.local.is_empty() || dial.selectors.remote.is_empty() {
            return Err(IkeError::CannotBegin(
                "there are no traffic selectors for its first Child SA",
            ));
        }
        if self.initiations.len() >= INITIATIONS_MAX || self.sas.len() >= self.config.ike_sas_max {
            return Err(IkeError::CannotBegin(
                "the gateway has reached its limit on IKE SAs, or on IKE SAs that it initiates at the same time",
            ));
        }
        let old = dial.replaces.and_then(|old| self.sas.get(&old));
        let first = connection.ike_proposals.iter().find(|proposal| proposal.can_initiate());
        if first.is_none() {
            return Err(IkeError::CannotBegin(
                "all ike_proposals of the connection require ML-KEM, which is only supported when the peer initiates; add a proposal without ML-KEM",
            ));
        }
        let first = first.and_then(|proposal| proposal.groups.first()).copied();
        let group = old.map(|sa| sa.suite.group).or(first);
        let group = group.ok_or(IkeError::CannotBegin(
            "the connection has no IKE proposal with a key exchange group",
        ))?;
        let spi = self.draw_ike_spi();
        let nonce = self.draw_nonce();
        let private = PrivateKey::generate(group, &mut self.random).into();
        let path = Path { local: dial.local, local_port: dial.local_port, remote: dial.peer };
        let (cookie, request) = (None, Vec::new());
        let mut init = Init { nonce, private, cookie, request, detours: 0, refused: None };
        self.send_init(spi, (&dial, path), &mut init);
        self.counters.begun += 1;
        let at = now.plus_ms(self.config.retransmit.wait_ms(0).unwrap_or_default());
        let stage = Stage::Init(Box::new(init));
        let (asked_for, attempt, given_up, waiting) = (None, 0, false, None);
        let begun =
            Initiation { dial, asked_for, key, path, stage, attempt, at, given_up, waiting };
        self.put_initiation(spi, begun);
        self.flush(now);
        Ok(())
    }

    pub(crate) fn put_initiation(&mut self, spi: IkeSpi, initiation: Initiation) {
        self.initiation_timers.insert((initiation.at, spi));
        self.initiations.insert(spi, initiation);
    }

    /// Makes the attempts to replace `old` replace `new` instead, after `old` was rekeyed to `new`.
    pub(crate) fn retarget_replacement(&mut self, old: IkeSpi, new: IkeSpi) {
        for (spi, begun) in &mut self.initiations {
            if begun.replaces(old) {
                begun.asked_for.get_or_insert(old);
                begun.dial.replaces = Some(new);
                self.step.dirty.insert(*spi);
            }
        }
    }

    pub(crate) fn take_initiation(&mut self, spi: IkeSpi) -> Option<Initiation> {
        let initiation = self.initiations.remove(&spi)?;
        self.initiation_timers.remove(&(initiation.at, spi));
        Some(initiation)
    }

    fn send_init(&mut self, spi: IkeSpi, (dial, path): (&Dial, Path), init: &mut Init) {
        let Some(connection) = self.connection(&dial.connection) else { return };
        let header = Header {
            spi_i: spi.0,
            spi_r: 0,
            exchange: ExchangeType::IkeSaInit,
            from_initiator: true,
            response: false,
            message_id: 0,
        };
        let mut chain = Chain::new();
        // The cookie must be the first payload (section 2.6).
        if let Some(cookie) = &init.cookie {
            chain.notify(&Notify::new(NotifyType::COOKIE, cookie));
        }
        let offers: Vec<_> = (1..)
            .zip(connection.ike_proposals.iter().filter(|proposal| proposal.can_initiate()))
            .map(|(number, proposal)| proposal.offer(number, Vec::new()))
            .collect();
        chain.push(PayloadType::SA, Proposal::emit_all(&offers));
        let group = init.private.group().transform_id();
        let ke = KeyExchange { group, public: &init.private.public_bytes() };
        chain.push(PayloadType::KE, ke.emit());
        chain.push(PayloadType::NONCE, init.nonce.clone());
        let extras = InitExtras {
            local: self.config.local_end(path),
            remote: path.remote,
            fragmentation: true,
            intermediate: false,
            hashes: self.announcement.hashes,
        };
        extras.append(&header, &mut chain);
        init.request = plain_message(&header, &chain);
        self.step.datagrams.extend(path.carry(std::slice::from_ref(&init.request)));
    }

    pub(crate) fn connection(&self, name: &str) -> Option<Connection> {
        self.config.connections.iter().find(|connection| connection.name == name).cloned()
    }

    /// Handles a response to our IKE_SA_INIT. The response is not authenticated and an error in it
    /// may be forged, so the attempt continues until it times out (section 2.21.1).
    pub(crate) fn handle_init_response(
        &mut self,
        now: Nanos,
        datagram: &Datagram,
        (header, outer): (&Header, &Payloads<'_>),
        results: InitResults,
    ) {
        let spi = IkeSpi(header.spi_i);
        let expected = header.message_id == 0 && !header.from_initiator;
        let Some(mut begun) = expected.then(|| self.take_initiation(spi)).flatten() else {
            return self.counters.count(Refusal::UnexpectedResponse);
        };
        let lacks_credential = self.lacks_credential(now, &begun.dial.connection, outer);
        if let Stage::Init(init) = &mut begun.stage
            && begun.waiting.is_none()
        {
            if header.spi_r == 0 {
                self.retry_init(spi, (&begun.dial, begun.path), init, outer);
            } else if lacks_credential {
                self.counters.count(Refusal::NoCredential);
                init.refused = Some(Refusal::NoCredential);
            } else if let Some(auth) =
                self.agree_init(now, &begun, (datagram, header, outer), &results)
            {
                let auth = match auth {
                    Ok(auth) => auth,
                    Err(work) => {
                        let response = Response::Init(datagram.clone(), results);
                        return self.wait_for_job(spi, begun, response, work);
                    }
                };
                let port = self.config.nat_traversal_port;
                begun.path = after_nat_detection(begun.path, auth.nat, port);
                self.step.datagrams.extend(begun.path.carry(&auth.messages));
                begun.attempt = 0;
                begun.at = now.plus_ms(self.config.retransmit.wait_ms(0).unwrap_or_default());
                begun.stage = Stage::Auth(Box::new(auth));
                self.step.dirty.insert(spi);
            } else {
                self.counters.count(Refusal::BadResponse);
            }
        } else {
            // An earlier response is already being used, so this is a duplicate.
            self.counters.count(Refusal::UnexpectedResponse);
        }
        self.put_initiation(spi, begun);
    }

    /// Resends IKE_SA_INIT with the cookie or the group that the peer demands.
    fn retry_init(
        &mut self,
        spi: IkeSpi,
        (dial, path): (&Dial, Path),
        init: &mut Init,
        contents: &Payloads<'_>,
    ) {
        if init.detours >= DETOURS_MAX {
            return self.counters.count(Refusal::BadResponse);
        }
        let wanted = contents.notify(NotifyType::INVALID_KE_PAYLOAD);
        let group = wanted
            .and_then(|notify| notify.data.try_into().map(u16::from_be_bytes).ok())
            .and_then(Group::from_transform_id)
            .filter(|group| self.offers_group(&dial.connection, *group));
        if let Some(cookie) = contents.notify(NotifyType::COOKIE) {
            init.cookie = Some(cookie.data.to_vec());
        } else if let Some(group) = group.filter(|group| *group != init.private.group()) {
            init.private = PrivateKey::generate(group, &mut self.random).into();
        } else {
            if contents.notify(NotifyType::NO_PROPOSAL_CHOSEN).is_some() {
                init.refused = Some(Refusal::NoProposal);
            }
            return self.counters.count(Refusal::BadResponse);
        }
        init.detours = init.detours.saturating_add(1);
        self.send_init(spi, (dial, path), init);
    }

    fn offers_group(&self, connection: &str, group: Group) -> bool {
        let proposals = self.connection(connection).map(|connection| connection.ike_proposals);
        proposals.is_some_and(|all| all.iter().any(|proposal| proposal.groups.contains(&group)))
    }

    /// Derives the keys and prepares IKE_AUTH, or returns the job that must run first. Returns
    /// `None` for a bad response.
    fn agree_init(
        &mut self,
        now: Nanos,
        begun: &Initiation,
        (datagram, header, contents): (&Datagram, &Header, &Payloads<'_>),
        results: &InitResults,
    ) -> Option<Result<Auth, Box<Work>>> {
        let Stage::Init(init) = &begun.stage else { return None };
        if contents.unknown_critical.is_some() {
            return None;
        }
        let connection = self.connection(&begun.dial.connection)?.with_key(begun.key);
        let at = (contents.hashes(), self.unix_s(now));
        let own = self.config.own_proof(&connection, (None, begun.path.local), at)?;
        let ke = contents.key_exchange().ok()??;
        let chosen = contents.proposals().ok()?;
        let (suite, number, _) = choose_ike(&connection.ike_proposals, &chosen, ke.group)?;
        let [chosen] = chosen.as_slice() else { return None };
        let group = init.private.group();
        // The response must have exactly one transform of each type (section 3.3.6), and the group
        // of our KE payload.
        let exact = chosen.has_exactly(&suite.proposal(number, Vec::new()));
        if !exact || suite.group != group || ke.group != group.transform_id() {
            return None;
        }
        let nonce_r = contents.nonce().ok()?.to_vec();
        let Some(shared) = &results.shared else {
            let private = Arc::clone(&init.private);
            return Some(Err(Box::new(Work::Agree { private, public: ke.public.to_vec() })));
        };
        let nonces = Nonces { i: &init.nonce, r: &nonce_r };
        let seed = skeyseed(suite.prf, nonces, shared);
        let keys = IkeKeys::derive(&suite, &seed, nonces, header.spi_i, header.spi_r).ok()?;
        let signed = SignedOctets {
            prf: suite.prf,
            p: &keys.pi,
            message: &init.request,
            nonce: &nonce_r,
            id: &own.identity.emit(),
            intermediate: &[],
        };
        let proof = match own.auth(&signed, results.signature.as_ref()) {
            Ok(proof) => proof?,
            Err(work) => return Some(Err(work)),
        };
        let local = self.config.local_end(begun.path);
        let nat = Nat::detect(contents, header.spi_i, header.spi_r, local, datagram.remote);
        let esp_path = after_nat_detection(begun.path, nat, self.config.nat_traversal_port);
        let inbound =
            match (self.allocate_spi_for_tunnel_group(&connection), self.rss_hash(esp_path, nat)) {
                (Some(spi), _) => spi,
                (None, Some(hash)) => self.draw_spi_for_hash(hash),
                (None, None) => self.draw_spi(),
            };
        let mut auth = Auth {
            spi_r: header.spi_r,
            suite,
            keys,
            nonce_i: init.nonce.clone(),
            nonce_r,
            response: datagram.payload.clone(),
            inbound,
            nat,
            fragmentation: contents.notify(NotifyType::FRAGMENTATION_SUPPORTED).is_some(),
            fragments: None,
            sealed: 0,
            has_initial_contact: self.is_first_contact(begun.dial.peer.ip()),
            messages: Vec::new(),
        };
        self.child_owners.insert(auth.inbound, IkeSpi(header.spi_i));
        auth.messages = self.auth_request(
            (&begun.dial, begun.path),
            (&connection, &own),
            &mut auth,
            (header, &proof),
        )?;
        Some(Ok(auth))
    }

    fn auth_request(
        &mut self,
        (dial, path): (&Dial, Path),
        (connection, own): (&Connection, &OwnProof),
        auth: &mut Auth,
        (header, proof): (&Header, &AuthData),
    ) -> Option<Vec<Vec<u8>>> {
        let mut chain = Chain::new();
        // The payloads are in the order of section 1.2 and appendix C.2.
        chain.push(PayloadType::ID_I, own.identity.emit());
        own.append_certificates(&mut chain);
        if auth.has_initial_contact {
            chain.notify(&Notify::new(NotifyType::INITIAL_CONTACT, &[]));
        }
        if let Some(authorities) = &self.announcement.request {
            chain.push(PayloadType::CERTREQ, authorities.clone());
        }
        if let Some(identity) = &dial.identity {
            chain.push(PayloadType::ID_R, identity.emit());
        }
        push_auth(proof, &mut chain);
        connection.sync_support().append(&mut chain);
        if connection.transport && self.is_between_hosts(&dial.selectors, path) {
            use_transport(&mut chain);
        }
        if connection.per_worker {
            chain.notify(&Notify::new(NotifyType::SA_RESOURCE_INFO, &[]));
        }
        chain.push(PayloadType::SA, Proposal::emit_all(&connection.esp_offers(auth.inbound)));
        chain.push(PayloadType::TS_I, emit_selectors(&dial.selectors.local));
        chain.push(PayloadType::TS_R, emit_selectors(&dial.selectors.remote));
        let header = Header {
            spi_i: header.spi_i,
            spi_r: header.spi_r,
            exchange: ExchangeType::IkeAuth,
            from_initiator: true,
            response: false,
            message_id: 1,
        };
        let limit =
            auth.fragmentation.then_some(self.room(self.config.nat_traversal_port, dial.peer.ip()));
        let mut iv = IvSource { counter: &mut auth.sealed, random: &mut self.random };
        DirectionKeys::new(&auth.suite, &auth.keys, true).seal(&header, &chain, limit, &mut iv).ok()
    }

    /// Returns whether this is the only IKE SA with the peer, as INITIAL_CONTACT asserts (section
    /// 2.4). It is not while the old IKE SA is usable, which gets an explicit Delete instead.
    pub(crate) fn is_first_contact(&self, peer: IpAddr) -> bool {
        let elsewhere = |begun: &Initiation| !begun.given_up && begun.dial.peer.ip() == peer;
        let there = |sa: &IkeSa| sa.footing != Footing::Lost && !sa.is_unanswered();
        let at_peer = self.places.range((peer, IkeSpi(0))..=(peer, IkeSpi(u64::MAX)));
        !at_peer.filter_map(|(_, spi)| self.sas.get(spi)).any(|sa| there(sa))
            && !self.half_open.is_opened_from(peer)
            && self.initiations.values().filter(|begun| elsewhere(begun)).count() == 0
    }

    /// Handles the expired timers of the IKE SAs that we are initiating.
    pub(crate) fn initiations_timeout(&mut self, now: Nanos) {
        while let Some((at, spi)) = self.initiation_timers.first().copied()
            && at <= now
        {
            let Some(mut begun) = self.take_initiation(spi) else {
                self.initiation_timers.remove(&(at, spi));
                continue;
            };
            if begun.given_up {
                self.forget_begun(spi, &begun);
                self.flush(now);
                continue;
            }
            begun.attempt = begun.attempt.saturating_add(1);
            let wait_ms = self.config.retransmit.wait_ms(begun.attempt);
            match wait_ms.filter(|_| begun.attempt <= INITIATION_ATTEMPTS) {
                Some(wait_ms) => {
                    begun.at = now.plus_ms(wait_ms);
                    self.counters.retransmissions += 1;
                    let messages = match &begun.stage {
                        Stage::Init(init) => std::slice::from_ref(&init.request),
                        Stage::Auth(auth) => auth.messages.as_slice(),
                    };
                    self.step.datagrams.extend(begun.path.carry(messages));
                    self.put_initiation(spi, begun);
                }
                None => {
                    let reason = begun.refusal().unwrap_or(Refusal::PeerUnresponsive);
                    self.give_up(spi, begun, reason);
                }
            }
            self.flush(now);
        }
    }

    /// Abandons the attempt to replace the IKE SA `old`, because its peer has reconnected by
    /// itself. If the attempt completed, it would tell the peer that it is the only IKE SA, so a
    /// late success is answered with a Delete. A new owner does not continue the attempt.
    pub(crate) fn cancel_replacement(&mut self, now: Nanos, old: IkeSpi) {
        let begun = self.initiations.iter().find(|(_, begun)| begun.replaces(old));
        if let Some(spi) = begun.map(|(spi, _)| *spi)
            && let Some(mut begun) = self.take_initiation(spi)
        {
            (begun.given_up, begun.at) = (true, now.plus_ms(LATE_MS));
            self.put_initiation(spi, begun);
            self.step.gone.insert(spi);
        }
    }

    /// Releases the inbound SPI that an initiation reserved, and deletes its record.
    pub(crate) fn forget_begun(&mut self, spi: IkeSpi, begun: &Initiation) {
        if let Stage::Auth(auth) = &begun.stage {
            self.child_owners.remove(&auth.inbound);
            self.step.gone.insert(spi);
        }
    }

    /// Ends an initiation and reports the reason to the caller.
    pub(crate) fn give_up(&mut self, spi: IkeSpi, begun: Initiation, reason: Refusal) {
        self.counters.count(reason);
        self.forget_begun(spi, &begun);
        self.outcomes.push_back(begun.fails(reason));
    }
}

/// Adds the selectors of `more` that `all` does not contain yet.
fn join(all: &mut Vec<TrafficSelector>, more: &[TrafficSelector]) {
    for selector in more {
        if !all.contains(selector) {
            all.push(*selector);
        }
    }
}

/// Returns the path to use after NAT detection. With a NAT, both sides switch to port 4500 (section
/// 2.23), except that the gateway uses `local_port`.
fn after_nat_detection(path: Path, nat: Nat, local_port: u16) -> Path {
    if nat.any() && path.local_port == 500 {
        Path { local_port, remote: SocketAddr::new(path.remote.ip(), 4500), ..path }
    } else {
        path
    }
}
