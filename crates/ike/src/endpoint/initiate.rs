//! Initiating IKE SAs, and the steps of such a handshake that involve other IKE SAs.

use std::net::IpAddr;

use holdfast_crypto::SecretBytes;
use holdfast_ipsec::{Selectors, TrafficSelector};
use holdfast_packet::Nanos;
use holdfast_packet::udp::PORT_IKE;

use crate::codec::{ExchangeType, NotifyType, Payloads};
use crate::exchanges::auth::{Authenticated, FAILED, SignedOctets, Stop};
use crate::exchanges::initiate::{
    Auth, INITIATION_ATTEMPTS, InitiateParams, Initiation, Initiator, Stage,
};
use crate::exchanges::initiate_jobs::{AuthResponse, Response};
use crate::exchanges::initiate_keys::Keyed;
use crate::exchanges::message::Message;
use crate::exchanges::open_child;
use crate::exchanges::responder::Responder;
use crate::failover::counter_sync::{SyncState, SyncSupport};
use crate::overload::job::Signature;
use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::PeerProof;
use crate::policy::subnet_pairs::split;
use crate::sa::encryption::DirectionKeys;
use crate::sa::keys::IkeKeys;
use crate::sa::{IkeSa, Phase, SaTable};
use crate::{Datagram, Ike, IkeError, IkeSpi, Refusal};

/// The maximum number of IKE SAs that the gateway initiates at the same time. The caller's pacing
/// stays far below this limit.
const INITIATIONS_MAX: usize = 1_024;

impl Ike {
    /// Initiates an IKE SA of a connection to the peer at `address`. Does nothing if one is already
    /// being initiated. [`Outcome::Initiated`](crate::Outcome::Initiated) or
    /// [`Outcome::InitiationFailed`](crate::Outcome::InitiationFailed) reports the result.
    ///
    /// # Errors
    /// [`IkeError::CannotBegin`] with the reason, such as an unknown connection or too many
    /// concurrent attempts.
    pub fn initiate_connection(
        &mut self,
        now: Nanos,
        connection: &str,
        address: IpAddr,
    ) -> Result<(), IkeError> {
        self.initiate_again(now, connection, address, 0)
    }

    /// Initiates as [`initiate_connection`](Self::initiate_connection) does, after `failures` failed
    /// attempts. Each attempt puts another subnet pair into IKE_AUTH, because some peers close the
    /// IKE SA if they refuse its first Child SA.
    ///
    /// # Errors
    /// As for [`initiate_connection`](Self::initiate_connection).
    pub fn initiate_again(
        &mut self,
        now: Nanos,
        connection: &str,
        address: IpAddr,
        failures: usize,
    ) -> Result<(), IkeError> {
        let known = self.settings.connection(connection);
        let known = known.ok_or(IkeError::CannotBegin("the connection is not configured"))?;
        let nothing = IkeError::CannotBegin(
            "local_ts and remote_ts of the connection have no IP version in common",
        );
        let children = known.child_selectors();
        let first = failures.checked_rem(children.len()).and_then(|place| children.get(place));
        let params = InitiateParams {
            connection: known.name.clone(),
            local: self.settings.config.source_address_for(known, address),
            local_port: PORT_IKE,
            peer: (address, PORT_IKE).into(),
            identity: known
                .remote_identity
                .as_ref()
                .filter(|it| !matches!(it, Identity::Pattern(_)))
                .cloned(),
            selectors: first.cloned().ok_or(nothing)?,
            replaces: None,
        };
        self.initiate(now, params)
    }

    /// Ends an attempt whose IKE_SA_INIT request was refused, or goes to an address that the
    /// connection no longer has. Its retransmissions would ignore a corrected configuration.
    /// Returns whether there was such an attempt.
    pub fn cancel_futile_initiation(&mut self, connection: &str) -> bool {
        let Some(known) = self.settings.connection(connection) else { return false };
        let mut attempts = self.initiator.by_spi.iter();
        let Some((&spi, begun)) = attempts.find(|(_, it)| it.is_for(connection)) else {
            return false;
        };

        let has_moved = known.has_fixed_peer()
            && !known.remote_addresses.contains(&begun.params.peer.ip().into());
        let is_futile = matches!(begun.stage, Stage::Init(_))
            && begun.waiting.is_none()
            && (has_moved || begun.refusal().is_some());
        is_futile && self.initiator.remove(spi).is_some()
    }

    /// Initiates a new IKE SA to replace an old one, using the parameters in its record. Once the
    /// new SA is established, a Delete for the old SA is sent under the old keys, and each of its
    /// Child SAs is requested again. [`Outcome::Reestablished`](crate::Outcome::Reestablished) or
    /// [`Outcome::NotReestablished`](crate::Outcome::NotReestablished) reports the result.
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], [`IkeError::Busy`] if the old SA is being replaced or closed, or any
    /// error of [`initiate`](Self::initiate), for example if there are no traffic selectors.
    pub fn reestablish(&mut self, now: Nanos, old: IkeSpi) -> Result<(), IkeError> {
        let sa = self.sas.by_spi.get(&old).ok_or(IkeError::NoIkeSa(old))?;
        if sa.phase != Phase::Established {
            return Err(IkeError::Busy);
        }
        let known = self.settings.connection_of(sa);
        let selectors = known.and_then(|known| {
            let mut previous = sa.usable_children().map(|child| &child.parameters.selectors);
            let first = previous.find_map(|selectors| known.configured_part(selectors));
            let may_initiate = !known.remote_addresses.is_empty();
            first.or_else(|| known.child_selectors().into_iter().next().filter(|_| may_initiate))
        });
        let params = InitiateParams {
            connection: sa.authenticated.connection().to_owned(),
            local: sa.path.local,
            local_port: sa.path.local_port,
            peer: sa.path.remote,
            identity: Some(sa.authenticated.identity().clone()),
            selectors: selectors.unwrap_or_default(),
            replaces: Some(old),
        };
        self.initiate(now, params)
    }

    /// Initiates a new IKE SA, for example to replace one whose record cannot be decoded (compare
    /// [`reestablish`](Self::reestablish)). No Delete can be sent for such an SA. If it was the
    /// only IKE SA with the peer, INITIAL_CONTACT tells the peer that it is gone, unless the
    /// connection is spread over shards.
    ///
    /// # Errors
    /// [`IkeError::CannotBegin`] with the reason, such as missing traffic selectors, an unknown
    /// connection or too many concurrent attempts.
    pub fn initiate(&mut self, now: Nanos, params: InitiateParams) -> Result<(), IkeError> {
        self.initiate_with_key(now, params, 0)
    }

    /// Initiates a new IKE SA with the connection's pre-shared key at index `key`. See
    /// [`initiate`](Self::initiate).
    fn initiate_with_key(
        &mut self,
        now: Nanos,
        params: InitiateParams,
        key: usize,
    ) -> Result<(), IkeError> {
        if self.initiator.by_spi.values().any(|begun| begun.serves(&params)) {
            return Ok(());
        }
        let known = self.settings.connection(&params.connection);
        let connection = known.ok_or(IkeError::CannotBegin("the connection is not configured"))?;
        if connection.disabled {
            return Err(IkeError::CannotBegin("the connection is disabled"));
        }
        if params.selectors.local.is_empty() || params.selectors.remote.is_empty() {
            return Err(IkeError::CannotBegin(
                "there are no traffic selectors for its first Child SA",
            ));
        }
        if self.sas.by_spi.len() >= self.settings.config.ike_sas_max
            || self.initiator.by_spi.len() >= INITIATIONS_MAX
                && !self.initiator.evict_abandoned(&mut self.out, &mut self.sas)
        {
            return Err(IkeError::CannotBegin(
                "the gateway has reached its limit on IKE SAs, or on IKE SAs that it initiates at the same time",
            ));
        }
        let old = params.replaces.and_then(|old| self.sas.by_spi.get(&old));
        let first = self.settings.ike_offers(connection).into_iter().next();
        let group =
            old.map(|sa| sa.suite.group).or(first.and_then(|it| it.groups.first().copied()));
        let group = group.ok_or(IkeError::CannotBegin(
            "the connection has no IKE proposal with a key exchange group",
        ))?;
        let spi = self.sa_context(now).draw_ike_spi();
        self.initiator.start(&mut context!(self, now), spi, params, key, group);
        self.flush(now);
        Ok(())
    }

    /// Handles a response to our IKE_SA_INIT. The response is not authenticated and an error in it
    /// may be forged, so the attempt continues until it times out (RFC 7296 section 2.21.1).
    pub(super) fn handle_init_response(
        &mut self,
        now: Nanos,
        message: Message<'_>,
        shared: Option<&SecretBytes>,
    ) {
        let Message { datagram, header, payloads: outer } = message;
        let spi = IkeSpi(header.spi_i);
        let expected = header.message_id == 0 && !header.from_initiator;
        let Some(mut begun) = expected.then(|| self.initiator.remove(spi)).flatten() else {
            return self.out.counters.count(Refusal::UnexpectedResponse);
        };
        let lacks_credential = self.settings.lacks_credential(now, &begun.params.connection, outer);
        let known = self.settings.connection(&begun.params.connection);
        let lacks_ppk = known.is_some_and(|it| it.required_ppk().is_some())
            && outer.notify(NotifyType::USE_PPK).is_none();
        let unusable = lacks_credential
            .then_some(Refusal::NoCredential)
            .or(lacks_ppk.then_some(Refusal::PpkMissing));
        let (cx, refused_before) = (&mut context!(self, now), begun.refusal());
        if let Stage::Init(init) = &mut begun.stage
            && begun.waiting.is_none()
        {
            // A refusal may have a responder SPI (RFC 7296 section 2.6), as strongSwan's does if it
            // has no connection for our address.
            if header.spi_r == 0 || outer.proposals().is_err() {
                init.retry(cx, spi, &begun.params, begun.path, outer);
            } else if let Some(reason) = unusable {
                self.out.counters.count(reason);
                init.refused = Some(reason);
            } else if let Some(keyed) = begun.agree_init(cx.settings, message, shared) {
                let keyed = match keyed {
                    Ok(keyed) => keyed,
                    Err(work) => {
                        let response = Response::Init(datagram.clone());
                        return self.initiator.wait_for_job(spi, begun, response, work);
                    }
                };
                match keyed.suite.additional {
                    Some(kem) => begun.start_intermediate(cx, keyed, kem),
                    None => return self.send_auth(now, begun, keyed, Vec::new()),
                }
            } else {
                self.out.counters.count(Refusal::BadResponse);
                if let Stage::Init(init) = &mut begun.stage {
                    init.refused.get_or_insert(Refusal::BadResponse);
                }
            }
        } else {
            // An earlier response is already being used, so this is a duplicate.
            self.out.counters.count(Refusal::UnexpectedResponse);
        }
        begun.report_unconfirmed(&mut context!(self, now), refused_before);
        self.initiator.insert(spi, begun);
    }

    /// Sends IKE_AUTH after the last key exchange, or first queues a signature that is missing.
    pub(super) fn send_auth(
        &mut self,
        now: Nanos,
        mut begun: Initiation,
        keyed: Keyed,
        signatures: Vec<Signature>,
    ) {
        if self.is_for_disabled(&begun) {
            return self.abandon_initiation(now, keyed.spi, begun, Refusal::ConnectionDisabled);
        }

        // The configuration may have changed while IKE_SA_INIT was being retransmitted.
        let known = self.settings.connection(&begun.params.connection);
        if let Some(revised) = known.and_then(|it| begun.params.revised_selectors(it)) {
            begun.params.selectors = revised;
        }

        // The scan is deferred until the IKE_AUTH request is built, so that a forged response
        // cannot trigger it cheaply.
        let (spi, peer) = (keyed.spi, begun.params.peer.ip());
        let is_first =
            |sas: &SaTable| is_first_contact(sas, &self.responder, &self.initiator, peer);
        let cx = &mut context!(self, now);
        match begun.authenticate(cx, &mut self.sas, &keyed, &signatures, is_first) {
            Some(Ok(auth)) => {
                begun.advance(cx, keyed.nat, Stage::Auth(Box::new(auth)));
                self.out.step.dirty.insert(spi);
            }
            Some(Err(work)) => {
                let response = Response::Keyed(Box::new(keyed), signatures);
                return self.initiator.wait_for_job(spi, begun, response, work);
            }
            None => self.out.counters.count(Refusal::NoCredential),
        }
        self.initiator.insert(spi, begun);
    }

    /// Handles the expired timers of the IKE SAs that we are initiating.
    pub(super) fn initiations_timeout(&mut self, now: Nanos) {
        while let Some((at, spi)) = self.initiator.timers.first().copied()
            && at <= now
        {
            let Some(mut begun) = self.initiator.remove(spi) else {
                self.initiator.timers.remove(&(at, spi));
                continue;
            };
            begun.attempt = begun.attempt.saturating_add(1);
            let wait_ms = self.settings.config.retransmit.wait_ms(begun.attempt);
            let has_request = !begun.given_up || begun.is_rejecting();
            match wait_ms.filter(|_| has_request && begun.attempt <= INITIATION_ATTEMPTS) {
                _ if !begun.given_up && self.is_for_disabled(&begun) => {
                    self.abandon_initiation(now, spi, begun, Refusal::ConnectionDisabled);
                }
                Some(wait_ms) => {
                    begun.at = now.plus_ms(wait_ms);
                    self.out.counters.retransmissions += 1;
                    self.out.send(begun.path, begun.stage.request());
                    self.initiator.insert(spi, begun);
                }
                None if begun.given_up => begun.release(&mut self.out, &mut self.sas, spi),
                None => {
                    let reason = begun.refusal().unwrap_or(Refusal::PeerUnresponsive);
                    self.abandon_initiation(now, spi, begun, reason);
                }
            }
            self.flush(now);
        }
    }

    fn is_for_disabled(&self, begun: &Initiation) -> bool {
        self.settings.connection(&begun.params.connection).is_some_and(|it| it.disabled)
    }

    /// Ends an attempt that has had no IKE_AUTH response.
    fn abandon_initiation(&mut self, now: Nanos, spi: IkeSpi, begun: Initiation, reason: Refusal) {
        let report = begun.diagnose(&mut context!(self, now), reason, None);
        self.out.counters.count(reason);
        self.out.outcomes.push_back(begun.failure_outcome(reason, Some(report)));
        self.initiator.give_up(&mut self.out, now, spi, begun);
    }

    /// Handles the IKE_INTERMEDIATE or IKE_AUTH response for an IKE SA that we are initiating.
    pub(super) fn handle_protected_response(&mut self, now: Nanos, message: Message<'_>) {
        let Message { datagram, header, .. } = message;
        let spi = IkeSpi(header.spi_i);
        let Some(mut begun) = self.initiator.remove(spi) else { return };
        if let (Stage::Intermediate(state), None) = (&mut begun.stage, &begun.waiting) {
            return match state.finish(&mut context!(self, now), message) {
                Some(keyed) => self.send_auth(now, begun, keyed, Vec::new()),
                None => self.initiator.insert(spi, begun),
            };
        }
        let (exchange, offset) = if begun.is_rejecting() {
            (ExchangeType::Informational, 1)
        } else {
            (ExchangeType::IkeAuth, 0)
        };
        // A new owner needs the replaced IKE SA to delete it at the peer, and to request its Child
        // SAs. The next retransmission fetches the response again.
        let lacks_old = self.sas.is_partial
            && !begun.given_up
            && begun.params.replaces.is_some_and(|old| !self.sas.by_spi.contains_key(&old));
        let mut opened = None;
        if let Stage::Auth(auth) = &mut begun.stage
            && header.response
            && !lacks_old
            && (header.exchange, header.message_id) == (exchange, auth.message_id() + offset)
            && begun.waiting.is_none()
            && auth.spi_r == header.spi_r
        {
            let keys = DirectionKeys::new(&auth.suite, &auth.keys, false);
            opened = message.open(now, &mut self.out, keys, &mut auth.fragments, false);
        } else {
            self.out.counters.count(Refusal::UnexpectedResponse);
        }
        let Some((first, content)) = opened else { return self.initiator.insert(spi, begun) };
        if begun.is_rejecting() {
            return begun.release(&mut self.out, &mut self.sas, spi);
        }
        let response =
            AuthResponse { datagram: datagram.clone(), first, content, verdicts: Vec::new() };
        self.verify_auth_response(now, spi, begun, response);
    }

    /// Verifies the AUTH payload in the response to our IKE_AUTH request, and establishes or
    /// abandons the IKE SA. If a certificate must be verified first, queues that job and keeps the
    /// response.
    pub(super) fn verify_auth_response(
        &mut self,
        now: Nanos,
        spi: IkeSpi,
        mut begun: Initiation,
        response: AuthResponse,
    ) {
        let contents = Payloads::parse(response.first, &response.content, 0).ok();
        let contents = contents.filter(|it| begun.given_up || it.unknown_critical.is_none());
        let (Some(contents), Stage::Auth(auth)) = (contents, &begun.stage) else {
            let datagram = &response.datagram;
            return self.fail_initiation(now, spi, begun, datagram, None, Refusal::BadResponse);
        };
        let proof = self.settings.connection(&begun.params.connection).map(|connection| {
            let wanted = [begun.params.identity.as_ref(), connection.remote_identity.as_ref()];
            let unix_s = self.settings.unix_s(now);
            let is_confirmed = contents.notify(NotifyType::PPK_IDENTITY).is_some();
            let ppk = connection.ppk.as_ref().filter(|_| is_confirmed);
            let keys = auth.keys.with_ppk(auth.suite.prf, ppk);
            let (proof, key) =
                verify(auth, &keys, connection, wanted, &response, &contents, unix_s)?;
            let proof = proof.with_ppk(ppk);
            let (rules, source) = (self.settings.rules(), response.datagram.remote.ip());
            match rules.unmet_by_responder(connection, &proof, source) {
                Some(refusal) => Err(Stop::Refused((FAILED, refusal))),
                None => Ok((proof.with_addresses(None, source), key, keys)),
            }
        });
        let proof = match proof {
            None => Err(Refusal::UnknownIdentity),
            Some(Ok((proof, key, keys))) => {
                if let Stage::Auth(auth) = &mut begun.stage {
                    auth.keys = keys;
                }
                Ok((proof, key))
            }
            Some(Err(Stop::Excluded(report))) => Err(report.reason),
            Some(Err(Stop::Refused((_, refusal)))) => Err(refusal),
            Some(Err(Stop::Needs(work))) => {
                drop(contents);
                return self.initiator.wait_for_job(spi, begun, Response::Auth(response), work);
            }
        };
        let datagram = &response.datagram;
        match proof {
            Ok((proof, _)) if begun.given_up => {
                begun.close_late(&mut self.sa_context(now), spi, datagram, proof);
            }
            Ok(proven) => self.conclude_initiation(now, spi, begun, datagram, &contents, proven),
            Err(unproven) => {
                let refused = contents.notify(NotifyType::AUTHENTICATION_FAILED).is_some();
                if refused && !begun.given_up && self.try_next_key(now, spi, &begun) {
                    return;
                }
                let refusal = match contents.error() {
                    _ if refused => Refusal::AuthenticationFailed,
                    // An error beside an AUTH payload concerns only the Child SA.
                    Some(_) if matches!(contents.auth(), Ok(None)) => refusal_of(&contents),
                    _ => unproven,
                };
                self.fail_initiation(now, spi, begun, datagram, Some(&contents), refusal);
            }
        }
    }

    /// Ends an attempt whose IKE_AUTH response we do not accept. Unless that response is an error
    /// without AUTH, the peer has established the IKE SA, and must be notified.
    fn fail_initiation(
        &mut self,
        now: Nanos,
        spi: IkeSpi,
        begun: Initiation,
        datagram: &Datagram,
        contents: Option<&Payloads<'_>>,
        reason: Refusal,
    ) {
        if !begun.given_up {
            self.out.counters.count(reason);
            let report = begun.diagnose(&mut context!(self, now), reason, contents);
            self.out.outcomes.push_back(begun.failure_outcome(reason, Some(report)));
        }
        if contents.is_some_and(|it| it.error().is_some() && matches!(it.auth(), Ok(None))) {
            begun.release(&mut self.out, &mut self.sas, spi);
        } else if let Some(rejecting) = begun.reject(&mut self.sa_context(now), spi, datagram) {
            self.initiator.insert(spi, rejecting);
        }
    }

    /// Finishes an IKE_AUTH exchange that we initiated: establishes the IKE SA and its first Child
    /// SA.
    fn conclude_initiation(
        &mut self,
        now: Nanos,
        spi: IkeSpi,
        begun: Initiation,
        datagram: &Datagram,
        contents: &Payloads<'_>,
        (proof, key): (Authenticated, usize),
    ) {
        let Some(connection) = self.settings.connection(&begun.params.connection).cloned() else {
            let reason = Refusal::UnknownIdentity;
            return self.fail_initiation(now, spi, begun, datagram, Some(contents), reason);
        };
        let Stage::Auth(auth) = &begun.stage else { return };
        let mut sa = auth.established(spi, proof, datagram);
        sa.sync = SyncState::new(SyncSupport::announced(contents).and(connection.sync_support()));
        self.out.counters.established += 1;
        self.out.report_psk_interpretation(&connection, key);
        sa.start_timers(&mut self.sa_context(now));
        let asked = &begun.params.selectors.remote;
        let old = begun.params.replaces.and_then(|old| self.sas.by_spi.get(&old));
        let previous = old.into_iter().flat_map(|old| old.usable_children());
        let previous: Vec<Selectors> = previous.map(|it| it.parameters.selectors.clone()).collect();
        // The peer keeps its current pool addresses.
        let mut held = asked.clone();
        previous.iter().for_each(|selectors| join(&mut held, &selectors.remote));
        let lease = connection.leased_among(&held);
        let has_other_pairs = match refusal_of(contents) {
            _ if begun.params.replaces.is_some() || contents.error().is_none() => false,
            _ if connection.per_subnet_pair => connection.child_selectors().len() > 1,
            Refusal::SelectorsUnacceptable => !split(&begun.params.selectors).is_empty(),
            _ => false,
        };
        let connection = connection.for_lease(&lease);
        self.sas.take_lease(&mut sa, lease);
        match auth.accept_first_child(&self.settings, &self.sas, &sa, &connection, contents, asked)
        {
            Ok((parameters, suite)) => {
                sa.install_child(&mut self.sa_context(now), &connection, parameters, suite, None);
                self.sa_context(now).forget_unanswered(&connection, sa.authenticated.identity());
                if let Some(old) = begun.params.replaces {
                    auth.delete_replaced(&mut self.sa_context(now), old);
                    sa.duplicate_closed_at = Some(now);
                }
                let others = previous.iter().filter_map(|it| connection.configured_part(it));
                sa.want_children(others.filter(|it| *it != begun.params.selectors));
                self.out.outcomes.push_back(begun.success_outcome(spi));
            }
            // The IKE SA stands without its first Child SA (RFC 7296 section 2.21.2), and the peer
            // may accept the other pairs.
            Err(_) if has_other_pairs => {
                self.out.outcomes.push_back(begun.success_outcome(spi));
                let cx = &mut self.sa_context(now);
                cx.forget_unanswered(&connection, sa.authenticated.identity());
                sa.report_refusal(cx, begun.params.selectors.clone(), refusal_of(contents));
            }
            Err(_) => {
                // The IKE SA is useless without the Child SA that it was initiated for.
                let reason = refusal_of(contents);
                self.out.counters.count(reason);
                sa.start_closing();
                self.out.outcomes.push_back(begun.failure_outcome(reason, None));
            }
        }
        sa.start_next(&mut self.sa_context(now));
        self.sas.keep(&mut self.out, sa);
    }

    /// Initiates the IKE SA again with the next possible decoding (such as text or hexadecimal) of
    /// the connection's pre-shared key, after the peer rejected the current one. Returns whether a
    /// new attempt was started.
    fn try_next_key(&mut self, now: Nanos, spi: IkeSpi, begun: &Initiation) -> bool {
        let key = begun.key.saturating_add(1);
        let connection = self.settings.connection(&begun.params.connection);
        if connection.is_none_or(|it| it.keys().nth(key).is_none()) {
            return false;
        }
        begun.release(&mut self.out, &mut self.sas, spi);
        let is_begun = self.initiate_with_key(now, begun.params.clone(), key).is_ok();
        let again = self.initiator.by_spi.values_mut().find(|again| again.serves(&begun.params));
        if let Some(again) = again {
            again.asked_for = begun.asked_for;
        }
        is_begun
    }
}

/// Returns whether a new IKE SA is the only one with the peer, as INITIAL_CONTACT asserts (RFC 7296
/// section 2.4). An old IKE SA that is still usable counts as another one, and is closed with a
/// Delete instead.
fn is_first_contact(
    sas: &SaTable,
    responder: &Responder,
    initiator: &Initiator,
    peer: IpAddr,
) -> bool {
    let elsewhere = |begun: &Initiation| !begun.given_up && begun.params.peer.ip() == peer;
    let there = |sa: &IkeSa| !sa.recovery.is_lost() && !sa.is_unanswered() && !sa.is_unresponsive();
    !sas.at(peer).any(there)
        && !responder.half_open.is_opened_from(peer)
        && !initiator.by_spi.values().any(elsewhere)
}

/// Adds the traffic selectors of `more` that `all` does not contain yet.
fn join(all: &mut Vec<TrafficSelector>, more: &[TrafficSelector]) {
    for selector in more {
        if !all.contains(selector) {
            all.push(*selector);
        }
    }
}

/// Verifies that the peer has the expected identity and that its AUTH payload proves it (RFC 7296
/// section 2.15).
fn verify(
    auth: &Auth,
    keys: &IkeKeys,
    connection: &Connection,
    wanted: [Option<&Identity>; 2],
    response: &AuthResponse,
    contents: &Payloads<'_>,
    unix_s: u64,
) -> Result<(Authenticated, usize), Stop> {
    let failed = (FAILED, Refusal::AuthenticationFailed);
    let unproven = |_| failed;
    let id = contents.id_r().map_err(unproven)?;
    let identity = Identity::parse(id).map_err(unproven)?;
    if !wanted.into_iter().flatten().all(|wanted| wanted.matches(&identity)) {
        return Err((FAILED, Refusal::UnknownIdentity).into());
    }
    let signed = SignedOctets {
        prf: auth.suite.prf,
        p: &keys.pr,
        message: &auth.response,
        nonce: &auth.nonce_i,
        id,
        intermediate: &auth.intermediate,
    };
    let peer = PeerProof::of(contents, &identity, signed, unix_s).map_err(unproven)?;
    let mut peer = peer.ok_or(failed)?;
    peer.verdicts.clone_from(&response.verdicts);
    if let Some(work) = peer.missing_work(connection) {
        return Err(Stop::Needs(Box::new(work)));
    }
    Authenticated::verify(connection, &peer).map_err(|refusal| (FAILED, refusal).into())
}

fn refusal_of(contents: &Payloads<'_>) -> Refusal {
    contents.error().map_or(Refusal::BadResponse, |error| open_child::refusal_of(error.kind))
}
