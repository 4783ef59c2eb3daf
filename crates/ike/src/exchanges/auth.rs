//! The responder side of IKE_AUTH (RFC 7296 sections 1.2 and 2.15).

use holdfast_crypto::{PrfAlgorithm, SecretBytes};
use holdfast_eap::Proof;
use holdfast_eap::radius::Cause;
use holdfast_packet::Nanos;
use holdfast_pki::METHOD_SHARED_KEY;

use crate::addressing::mobike;
use crate::addressing::pool::Leased;
use crate::codec::{
    Chain, Encrypted, ExchangeType, Header, Notify, NotifyType, PayloadType, Payloads,
};
use crate::diagnostics::failed_login::Ending;
use crate::diagnostics::refused::Remark;
use crate::failover::counter_sync::SyncSupport;
use crate::overload::job::Work;
pub(crate) use crate::policy::access::Authenticated;
use crate::policy::config::{Connection, Identity, IkeConfig, Unique};
use crate::policy::credentials::OwnProof;
use crate::sa::accounting::Account;
use crate::sa::encryption::DirectionKeys;
use crate::sa::half_open::{Fingerprint, HalfOpen, Request};
use crate::sa::keys::Nonces;
use crate::sa::{IkeSa, Path, Phase, Seed, Task};
use crate::{Datagram, Ike, IkeSpi, Outcome, Refusal};

const KEY_PAD: &[u8] = b"Key Pad for IKEv2";

/// The data that an AUTH payload authenticates.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SignedOctets<'a> {
    pub(crate) prf: PrfAlgorithm,
    /// SK_pi or SK_pr of the signer.
    pub(crate) p: &'a SecretBytes,
    /// The signer's IKE_SA_INIT message.
    pub(crate) message: &'a [u8],
    /// The other side's nonce.
    pub(crate) nonce: &'a [u8],
    /// The body of the signer's Identification payload.
    pub(crate) id: &'a [u8],
    /// The authentication data of the IKE_INTERMEDIATE exchanges, if there were any.
    pub(crate) intermediate: &'a [u8],
}

impl SignedOctets<'_> {
    /// Computes `prf(prf(Shared Secret, "Key Pad for IKEv2"), <SignedOctets>)`.
    pub(crate) fn mac(&self, psk: &SecretBytes) -> SecretBytes {
        let key = self.prf.prf(psk.as_bytes(), &[KEY_PAD]);
        let id = self.prf.prf(self.p.as_bytes(), &[self.id]);
        self.prf.prf(key.as_bytes(), &[self.message, self.nonce, id.as_bytes(), self.intermediate])
    }

    /// Returns the bytes that a signature covers.
    pub(crate) fn whole(&self) -> Vec<u8> {
        let id = self.prf.prf(self.p.as_bytes(), &[self.id]);
        [self.message, self.nonce, id.as_bytes(), self.intermediate].concat()
    }
}

/// Returns the body of an AUTH payload for shared key authentication.
pub(crate) fn auth_body(mac: &SecretBytes) -> Vec<u8> {
    [&[METHOD_SHARED_KEY, 0, 0, 0][..], mac.as_bytes()].concat()
}

/// The error notification and the reason for refusing an IKE_AUTH request.
pub(crate) type Refused = (NotifyType, Refusal);
pub(crate) const FAILED: NotifyType = NotifyType::AUTHENTICATION_FAILED;

/// The reason why an IKE_AUTH request is not accepted, or not yet.
#[derive(Debug)]
pub(crate) enum Stop {
    Refused(Refused),
    /// A job must run first. Nothing has changed, and the request is handled again when the result
    /// arrives.
    Needs(Box<Work>),
}

impl From<Refused> for Stop {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl Ike {
    /// Handles a protected message for a half-open IKE SA.
    pub(crate) fn handle_auth(
        &mut self,
        now: Nanos,
        datagram: &Datagram,
        header: &Header,
        outer: &Payloads<'_>,
    ) {
        let spi = IkeSpi(header.spi_r);
        if let Some(refusal) = self.half_open.refusal(spi, &datagram.payload) {
            self.counters.repeated_responses += 1;
            return self.step.datagrams.extend(Path::of(datagram).carry(refusal));
        }
        if self.repeat_round(datagram, header) {
            return;
        }
        let Some(half_open) = self.half_open.get_mut(spi) else {
            return self.counters.count(Refusal::UnknownSpi);
        };
        let rounds = half_open.rounds.as_ref();
        let is_leaving = header.exchange == ExchangeType::Informational && rounds.is_some();
        // A password guesser that could continue without the delayed response would learn the
        // result at once.
        let expected = (header.exchange == ExchangeType::IkeAuth || is_leaving)
            && rounds.is_none_or(|rounds| rounds.withheld.is_none())
            && !header.response
            && header.from_initiator
            && header.spi_i == half_open.spi_i;
        if !expected || Some(header.message_id) != half_open.next_request() {
            return self.counters.count(Refusal::UnexpectedExchange);
        }
        if outer.encrypted.as_ref().is_some_and(Encrypted::is_first) {
            half_open.asked_by = Some(Fingerprint::of(&datagram.payload));
        }
        let keys = DirectionKeys::new(&half_open.suite, &half_open.keys, true);
        let opened = Self::open_message(
            now,
            &mut self.counters,
            (keys, &mut half_open.fragments, false),
            (&datagram.payload, header, outer),
        );
        let Some((first, content)) = opened else { return };
        if is_leaving {
            // Before the IKE SA is established, a client sends INFORMATIONAL only to give up
            // (section 2.21.2).
            let contents = Payloads::parse(first, &content, 0);
            let ending =
                Ending::Left { rejects_us: contents.is_ok_and(|it| it.notify(FAILED).is_some()) };
            return self.end_auth(now, (Path::of(datagram), header), &Chain::new(), ending);
        }
        self.half_open.note_progress(spi);
        self.answer_auth(
            now,
            Request { datagram: datagram.clone(), header: *header, first, content },
        );
    }

    /// Answers an IKE_AUTH request, or holds it while the peer's addresses cannot be decided yet.
    pub(crate) fn answer_auth(&mut self, now: Nanos, request: Request) {
        let Request { datagram, header, first, content } = &request;
        let spi = IkeSpi(header.spi_r);
        let Some(half_open) = self.half_open.get_mut(spi) else { return };
        // A retransmission is answered together with the request that waits for a job.
        if half_open.computed.waiting.is_some() {
            return;
        }
        half_open.computed.retain_for(&request);
        let inner = Payloads::parse(*first, content, 0);
        if half_open.claimed.is_none() {
            half_open.claimed = inner.as_ref().ok().and_then(Payloads::claimed_identity);
        }
        let outcome = match &inner {
            Err(_) => Err((NotifyType::INVALID_SYNTAX, Refusal::InvalidSyntax).into()),
            Ok(contents) => match contents.unknown_critical {
                Some(kind) => return self.refuse_critical(now, (datagram, header), contents, kind),
                None if self.has_forbidden_nat(datagram, contents) => {
                    Err((NotifyType::UNEXPECTED_NAT_DETECTED, Refusal::NatForbidden).into())
                }
                None if self.is_round(spi, contents) => {
                    self.round(now, (datagram, header), (*first, content, contents))
                }
                None => self.authenticate(now, spi, datagram, header, contents),
            },
        };
        match outcome {
            // Hold the request only if it is still unanswered and is not waiting for an external
            // server.
            Ok(()) if self.half_open.get(spi).is_some_and(|it| it.awaits(header)) => {
                self.half_open.hold(now, request);
            }
            Ok(()) => {}
            Err(Stop::Needs(work)) => self.start_job(request, work),
            Err(Stop::Refused((kind, refusal))) => {
                let ending = Ending::Refused(refusal, inner.as_ref().ok());
                self.refuse_auth(now, (datagram, header), &Notify::new(kind, &[]), ending);
            }
        }
    }

    fn refuse_critical(
        &mut self,
        now: Nanos,
        request: (&Datagram, &Header),
        contents: &Payloads<'_>,
        kind: PayloadType,
    ) {
        let data = [kind.0];
        let notify = Notify::new(NotifyType::UNSUPPORTED_CRITICAL_PAYLOAD, &data);
        let ending = Ending::Refused(Refusal::UnknownCritical, Some(contents));
        self.refuse_auth(now, request, &notify, ending);
    }

    /// Sends an encrypted error notification and discards the keys. The response is kept for
    /// retransmission.
    pub(crate) fn refuse_auth(
        &mut self,
        now: Nanos,
        (datagram, header): (&Datagram, &Header),
        notify: &Notify<'_>,
        ending: Ending<'_>,
    ) {
        let mut chain = Chain::new();
        chain.notify(notify);
        self.end_auth(now, (Path::of(datagram), header), &chain, ending);
    }

    /// Establishes the IKE SA of an authenticated peer, and creates its first Child SA if possible.
    pub(crate) fn admit(
        &mut self,
        now: Nanos,
        spi: IkeSpi,
        (datagram, header, contents): (&Datagram, &Header, &Payloads<'_>),
        (authenticated, connection, key): (Authenticated, Connection, usize),
    ) -> Result<(), Stop> {
        let unix_s = self.unix_s(now);
        let Some(half_open) = self.half_open.get_mut(spi) else { return Ok(()) };
        let seed = Seed {
            local_spi: spi,
            remote_spi: half_open.spi_i,
            original_initiator: false,
            path: Path::of(datagram),
            nat: half_open.nat,
            fragmentation: half_open.fragmentation,
            suite: half_open.suite,
            keys: half_open.keys.clone(),
        };
        let proof = half_open.proof.take().filter(|(of, _)| *of == half_open.asked_by);
        let mut chain = match (&half_open.rounds, proof) {
            (_, Some((_, chain))) => chain,
            (Some(rounds), None) => rounds.last_proof(half_open),
            (None, None) => {
                half_open.own_auth_payloads(&self.config, &connection, contents, unix_s)?
            }
        };
        let (nonce_i, nonce_r) = (half_open.nonce_i.clone(), half_open.nonce_r.clone());
        let mut sa = IkeSa::establish(authenticated, seed);
        sa.sealed = half_open.sealed;
        // An EAP client has already accepted our AUTH, or it would not have continued.
        let is_unconfirmed = half_open.rounds.is_none();
        let success = half_open.rounds.as_ref().and_then(|rounds| rounds.success());
        let by_server = success.filter(|success| success.proof == Proof::Server);
        let account = by_server.map(|success| Account::of(now, unix_s, spi, success));
        sa.account = account.map(Box::new);
        let mut since = half_open.contested;
        let lease = self.lease(now, &sa, &connection, (contents, &mut since))?;
        let connection = match &lease {
            Ok(Leased::Given(addresses, _)) => connection.for_lease(addresses),
            _ => connection,
        };
        let wanted = self.wanted(&sa, &connection, contents);
        let waits = matches!(lease, Ok(Leased::Waits))
            || self.waits_for_holders(now, &sa, &connection, (&wanted, &mut since));
        if waits && let Some(half_open) = self.half_open.get_mut(spi) {
            half_open.contested = since;
            half_open.proof = Some((half_open.asked_by, chain));
            return Ok(());
        }
        sa.expected_request = header.message_id;
        // A responder announces only capabilities that the initiator announced (RFC 6311 section
        // 5).
        sa.sync = SyncSupport::asserted(contents).and(connection.sync_support());
        sa.sync.append(&mut chain);
        mobike::agree(&mut sa, contents, &mut chain);
        if contents.notify(NotifyType::INITIAL_CONTACT).is_some() {
            self.handle_initial_contact(now, &sa, &connection, since);
        }
        self.counters.established += 1;
        self.report_psk_interpretation(&connection, key);
        self.schedule(now, &mut sa);
        sa.is_unconfirmed = is_unconfirmed;
        let nonces = Nonces { i: &nonce_i, r: &nonce_r };
        if self.grant_lease(&mut sa, lease, &mut chain) {
            self.first_child(now, &mut sa, &connection, contents, nonces, &mut chain);
        }
        self.begin_session(now, &mut sa, &mut chain);
        self.half_open.answer(now, spi, Vec::new());
        self.respond(&mut sa, datagram, header, &chain);
        self.keep(sa);
        Ok(())
    }

    /// Reports which interpretation of an ambiguous pre-shared key a peer uses, once per connection
    /// and interpretation.
    pub(crate) fn report_psk_interpretation(&mut self, connection: &Connection, key: usize) {
        let Some((_, reading)) = connection.keys().nth(key) else { return };
        if connection.other_keys.is_empty()
            || !connection.is_keyed()
            || !self.told_readings.insert((connection.name.clone(), reading))
        {
            return;
        }
        self.outcomes.push_back(Outcome::KeyRead { connection: connection.name.clone(), reading });
    }

    /// Handles INITIAL_CONTACT by closing the peer's other IKE SAs (section 2.4).
    ///
    /// If another IKE SA has a different peer address and the identity may be shared, that SA is
    /// closed only once its peer fails to respond. `since` is the time at which probing of that
    /// peer started, if it already has.
    fn handle_initial_contact(
        &mut self,
        now: Nanos,
        sa: &IkeSa,
        connection: &Connection,
        since: Option<Nanos>,
    ) {
        let identity = sa.authenticated.identity();
        for spi in self.of_peer(identity, connection) {
            let Some(mut other) = self.sas.remove(&spi) else { continue };
            // A user who gets pool addresses may have several devices, even behind one NAT.
            let has_devices = connection.pool.is_some();
            let is_elsewhere = other.path.remote.ip() != sa.path.remote.ip()
                || has_devices && other.path.remote != sa.path.remote;
            let is_silent = since.is_some_and(|since| other.is_silent(now, since));
            let is_shared = identity.is_private_address() || sa.authenticated.is_name_unproven();
            let proves = !has_devices && self.proves(connection) && !is_shared;
            let replaces =
                connection.unique == Unique::Replace && (!is_elsewhere || is_silent || proves);
            if is_elsewhere && other.phase == Phase::Established {
                self.remark(Remark::TwoPlaces {
                    identity: identity.clone(),
                    connection: connection.name.clone(),
                    known: other.path.remote,
                    new: sa.path.remote,
                    replaces,
                });
            }
            if replaces {
                self.close_replaced(now, other, sa.path);
            } else {
                if is_elsewhere {
                    self.check_liveness_unless_leased(now, &mut other);
                }
                self.put_back(other);
            }
        }
    }

    /// Closes an IKE SA that a new one has replaced, and sends its peer a Delete. If the new SA
    /// uses the same path, no response can be expected, so the old SA is discarded at once.
    pub(crate) fn close_replaced(&mut self, now: Nanos, mut sa: Box<IkeSa>, new: Path) {
        for child in sa.children.keys().copied().collect::<Vec<_>>() {
            self.remove_child(&mut sa, child);
        }
        self.end_lease(&mut sa);
        self.cancel_replacement(now, sa.local_spi);
        // The user has reconnected, and was no longer heard on this IKE SA.
        sa.ends_because(Cause::LostCarrier);
        sa.phase = Phase::Closing;
        sa.tasks.insert(Task::CloseIke);
        self.start_next(now, &mut sa);
        if sa.path == new { self.discard(now, sa) } else { self.keep(sa) }
    }
}

impl Payloads<'_> {
    /// Returns the identity in IDi, which nobody has verified.
    pub(crate) fn claimed_identity(&self) -> Option<Identity> {
        self.id_i().and_then(Identity::parse).ok()
    }
}

impl HalfOpen {
    /// Returns the data that the peer's AUTH payload covers.
    pub(crate) fn signed_by_peer<'a>(&'a self, id: &'a [u8]) -> SignedOctets<'a> {
        SignedOctets {
            prf: self.suite.prf,
            p: &self.keys.pi,
            message: &self.request,
            nonce: &self.nonce_r,
            id,
            intermediate: self.intermediate.covered.octets(),
        }
    }

    /// Returns the data that our AUTH payload covers.
    pub(crate) fn signed_by_us<'a>(&'a self, id: &'a [u8]) -> SignedOctets<'a> {
        SignedOctets {
            prf: self.suite.prf,
            p: &self.keys.pr,
            message: &self.response,
            nonce: &self.nonce_i,
            id,
            intermediate: self.intermediate.covered.octets(),
        }
    }

    /// Returns the IDr, CERT and AUTH payloads of our response.
    pub(crate) fn own_auth_payloads(
        &self,
        config: &IkeConfig,
        connection: &Connection,
        contents: &Payloads<'_>,
        unix_s: u64,
    ) -> Result<Chain, Stop> {
        let (own, mut chain) = self.own_name(config, connection, contents, unix_s)?;
        let id = own.identity.emit();
        own.append(&self.signed_by_us(&id), self.computed.signature.as_ref(), &mut chain)?;
        Ok(chain)
    }

    /// Returns only the IDr payload, for EAP-only authentication.
    pub(crate) fn own_id_payload(
        &self,
        config: &IkeConfig,
        connection: &Connection,
        contents: &Payloads<'_>,
        unix_s: u64,
    ) -> Result<Chain, Stop> {
        self.own_name(config, connection, contents, unix_s).map(|(_, chain)| chain)
    }

    fn own_name(
        &self,
        config: &IkeConfig,
        connection: &Connection,
        contents: &Payloads<'_>,
        unix_s: u64,
    ) -> Result<(OwnProof, Chain), Stop> {
        let asked = contents.id_r().ok();
        let first = config.address_towards(self.remote.ip());
        let reached = Some(self.own).filter(|own| *own != first);
        let own = config.own_proof(connection, (asked, reached), (self.hashes, unix_s));
        let own = own.ok_or((FAILED, Refusal::NoCredential))?;
        let mut chain = Chain::new();
        chain.push(PayloadType::ID_R, own.identity.emit());
        Ok((own, chain))
    }
}
