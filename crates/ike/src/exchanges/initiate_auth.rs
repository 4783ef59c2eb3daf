//! Handles the response to our IKE_AUTH request: authenticates the peer and establishes the IKE SA
//! (RFC 7296 section 1.2).

use holdfast_ipsec::{ChildSaParameters, Spi, TrafficSelector};
use holdfast_packet::Nanos;

use crate::codec::{Chain, ExchangeType, Header, Malformed, Notify, NotifyType, Payloads};
use crate::exchanges::auth::{Authenticated, FAILED, SignedOctets, Stop};
use crate::exchanges::initiate::{Auth, Initiation, Stage};
use crate::exchanges::initiate_jobs::{AuthResponse, Response};
use crate::failover::counter_sync::SyncSupport;
use crate::failover::stale_records::Footing;
use crate::policy::algorithm::{ChildRequest, ChildSuite, choose_child};
use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::PeerProof;
use crate::policy::subnet_pairs;
use crate::sa::encryption::{DirectionKeys, IvSource};
use crate::sa::keys::{ChildKeys, Nonces};
use crate::sa::{IkeSa, Path, Phase, Seed, Task};
use crate::{Datagram, Ike, IkeSpi, Refusal};

/// The Message ID of IKE_AUTH, which takes one exchange.
const AUTH_ID: u32 = 1;

impl Ike {
    /// Handles a protected message for an IKE SA that we are initiating.
    pub(crate) fn handle_auth_response(
        &mut self,
        now: Nanos,
        datagram: &Datagram,
        (header, outer): (&Header, &Payloads<'_>),
    ) {
        let spi = IkeSpi(header.spi_i);
        let expected = header.response
            && header.exchange == ExchangeType::IkeAuth
            && header.message_id == AUTH_ID;
        let Some(mut begun) = self.take_initiation(spi) else { return };
        let mut opened = None;
        if let Stage::Auth(auth) = &mut begun.stage
            && expected
            && begun.waiting.is_none()
            && auth.spi_r == header.spi_r
        {
            let keys = DirectionKeys::new(&auth.suite, &auth.keys, false);
            let slot = (keys, &mut auth.fragments, false);
            let message = (&*datagram.payload, header, outer);
            opened = Self::open_message(now, &mut self.counters, slot, message);
        } else {
            self.counters.count(Refusal::UnexpectedResponse);
        }
        let Some((first, content)) = opened else { return self.put_initiation(spi, begun) };
        let response =
            AuthResponse { datagram: datagram.clone(), first, content, verdicts: Vec::new() };
        self.judge_auth_response(now, spi, begun, response);
    }

    /// Verifies the peer's proof and acts on it, unless a job must run first.
    pub(crate) fn judge_auth_response(
        &mut self,
        now: Nanos,
        spi: IkeSpi,
        begun: Initiation,
        response: AuthResponse,
    ) {
        let contents = Payloads::parse(response.first, &response.content, 0).ok();
        let contents = contents.filter(|it| begun.given_up || it.unknown_critical.is_none());
        let (Some(contents), Stage::Auth(auth)) = (contents, &begun.stage) else {
            return self.give_up(spi, begun, Refusal::BadResponse);
        };
        let proof = self.connection(&begun.dial.connection).map(|connection| {
            let wanted = [begun.dial.identity.as_ref(), connection.remote_id(self.record_format)];
            verify(auth, &connection, wanted, (&response, &contents, self.unix_s(now)))
        });
        let proof = match proof {
            None => Err(Refusal::UnknownIdentity),
            Some(Ok((proof, key))) => Ok((self.rules().record(proof, None), key)),
            Some(Err(Stop::Refused((_, refusal)))) => Err(refusal),
            Some(Err(Stop::Needs(work))) => {
                drop(contents);
                return self.wait_for_job(spi, begun, Response::Auth(response), work);
            }
        };
        let message = (&response.datagram, &contents);
        if begun.given_up {
            self.close_late(now, spi, &begun, message, proof.ok().map(|(proof, _)| proof));
        } else {
            self.conclude(now, spi, begun, message, proof);
        }
    }

    /// Deletes an IKE SA that the peer established after we abandoned it. Otherwise the peer would
    /// send traffic on a Child SA that the gateway does not have.
    fn close_late(
        &mut self,
        now: Nanos,
        spi: IkeSpi,
        begun: &Initiation,
        (datagram, contents): (&Datagram, &Payloads<'_>),
        proof: Option<Authenticated>,
    ) {
        let Stage::Auth(auth) = &begun.stage else { return };
        let Some(proof) = proof else {
            self.send_authentication_failed(spi, auth, (datagram, contents));
            return self.forget_begun(spi, begun);
        };
        self.child_owners.remove(&auth.inbound);
        let mut sa = auth.established(spi, proof, datagram);
        sa.phase = Phase::Closing;
        sa.tasks.insert(Task::CloseIke);
        self.mark_stale(&mut sa);
        // A peer retransmits only its last response (section 2.1), so it has received no request
        // after IKE_AUTH.
        self.finish_probing(&mut sa, AUTH_ID);
        self.start_next(now, &mut sa);
        self.keep(sa);
    }

    /// Establishes the IKE SA and its Child SA, or reports the failure.
    fn conclude(
        &mut self,
        now: Nanos,
        spi: IkeSpi,
        begun: Initiation,
        (datagram, contents): (&Datagram, &Payloads<'_>),
        proof: Result<(Authenticated, usize), Refusal>,
    ) {
        let Some(connection) = self.connection(&begun.dial.connection) else {
            return self.give_up(spi, begun, Refusal::UnknownIdentity);
        };
        let Stage::Auth(auth) = &begun.stage else { return };
        let (proof, key) = match proof {
            Ok(proven) => proven,
            Err(unproven) => {
                let refused = contents.notify(NotifyType::AUTHENTICATION_FAILED).is_some();
                if refused && self.try_next_key(now, spi, &begun, &connection) {
                    return;
                }
                let refusal = match contents.error() {
                    _ if refused => Refusal::AuthenticationFailed,
                    None => unproven,
                    Some(_) => refusal_of(contents),
                };
                self.send_authentication_failed(spi, auth, (datagram, contents));
                return self.give_up(spi, begun, refusal);
            }
        };
        let mut sa = auth.established(spi, proof, datagram);
        sa.sync = SyncSupport::asserted(contents).and(connection.sync_support());
        self.counters.established += 1;
        self.report_psk_interpretation(&connection, key);
        self.schedule(now, &mut sa);
        let asked = &begun.dial.selectors.remote;
        // The peer keeps its current pool addresses.
        let lease = connection.leased_among(asked);
        let connection = connection.for_lease(&lease);
        self.take_lease(&mut sa, lease);
        match self.accept_first_child(&sa, auth, &connection, (contents, asked)) {
            Ok((parameters, suite)) => {
                self.install(now, &mut sa, &connection, (parameters, suite, None));
                self.forget_unanswered(now, &connection, sa.authenticated.identity());
                if let Some(old) = begun.dial.replaces {
                    self.replace(now, old, auth.has_initial_contact);
                }
                self.outcomes.push_back(begun.stands(spi));
            }
            Err(_) => {
                // The IKE SA is useless without the Child SA that it was initiated for.
                let reason = refusal_of(contents);
                self.counters.count(reason);
                sa.phase = Phase::Closing;
                sa.tasks.insert(Task::CloseIke);
                self.outcomes.push_back(begun.fails(reason));
            }
        }
        self.start_next(now, &mut sa);
        self.keep(sa);
    }

    /// Sends AUTHENTICATION_FAILED to a peer that failed to authenticate (section 2.21.2). Unless
    /// its response was an error, the peer has established the IKE SA and would send traffic on its
    /// Child SA.
    fn send_authentication_failed(
        &mut self,
        spi: IkeSpi,
        auth: &Auth,
        (datagram, contents): (&Datagram, &Payloads<'_>),
    ) {
        if contents.error().is_some() {
            return;
        }
        let mut chain = Chain::new();
        chain.notify(&Notify::new(NotifyType::AUTHENTICATION_FAILED, &[]));
        let header = Header {
            spi_i: spi.0,
            spi_r: auth.spi_r,
            exchange: ExchangeType::Informational,
            from_initiator: true,
            response: false,
            message_id: AUTH_ID + 1,
        };
        let mut sealed = auth.sealed;
        let mut iv = IvSource { counter: &mut sealed, random: &mut self.random };
        let keys = DirectionKeys::new(&auth.suite, &auth.keys, true);
        // This is not retransmitted. If it is lost, the peer's DPD closes the IKE SA.
        if let Ok(messages) = keys.seal(&header, &chain, None, &mut iv) {
            self.step.datagrams.extend(Path::of(datagram).carry(&messages));
        }
    }

    /// Starts over with the next interpretation of the connection's pre-shared key, after the peer
    /// rejected the current one. Returns whether a new attempt was started.
    fn try_next_key(
        &mut self,
        now: Nanos,
        spi: IkeSpi,
        begun: &Initiation,
        connection: &Connection,
    ) -> bool {
        let key = begun.key.saturating_add(1);
        if connection.keys().nth(key).is_none() {
            return false;
        }
        self.forget_begun(spi, begun);
        let is_begun = self.begin_with(now, begun.dial.clone(), key).is_ok();
        let again = self.initiations.values_mut().find(|again| again.serves(&begun.dial));
        if let Some(again) = again {
            again.asked_for = begun.asked_for;
        }
        is_begun
    }

    /// Deletes a replaced IKE SA at the peer, under its old keys. If the SA is not loaded, only its
    /// record is deleted.
    fn replace(&mut self, now: Nanos, old: IkeSpi, had_initial_contact: bool) {
        let Some(mut sa) = self.sas.remove(&old) else {
            self.step.gone.insert(old);
            return;
        };
        if sa.footing == Footing::Lost && had_initial_contact {
            // INITIAL_CONTACT has deleted it at the peer. Otherwise its Message ID is searched for,
            // so that a Delete can be sent.
            return self.discard(now, sa);
        }
        sa.phase = Phase::Closing;
        sa.tasks.insert(Task::CloseIke);
        self.start_next(now, &mut sa);
        self.keep(sa);
    }

    /// Validates the Child SA that the peer accepted, and derives its keys.
    fn accept_first_child(
        &self,
        sa: &IkeSa,
        auth: &Auth,
        connection: &Connection,
        (contents, asked): (&Payloads<'_>, &[TrafficSelector]),
    ) -> Result<(ChildSaParameters, ChildSuite), Malformed> {
        // Any error notification, known or not, fails the request regardless of the other payloads
        // (section 3.10.1).
        if contents.error().is_some() {
            return Err(Malformed::Value);
        }
        let chosen = contents.proposals()?;
        let request = ChildRequest { esn: connection.esn, ke_group: None, groups: &[] };
        let (suite, number, outbound) =
            choose_child(&connection.esp_proposals, &chosen, request).ok_or(Malformed::Value)?;
        let [chosen] = chosen.as_slice() else { return Err(Malformed::Value) };
        if !chosen.has_exactly(&suite.proposal(number, Vec::new())) {
            return Err(Malformed::Value);
        }
        let nonces = Nonces { i: &auth.nonce_i, r: &auth.nonce_r };
        let keys =
            ChildKeys::derive(auth.suite.prf, &auth.keys.d, suite.cipher, (None, &[]), nonces)
                .map_err(|_| Malformed::Value)?;
        let terms = (suite.esn, self.accepted_coverage(sa, connection, contents, asked)?);
        let spis = (auth.inbound, Spi::new(outbound).map_err(|_| Malformed::Value)?);
        let keys = (keys.from_responder, keys.from_initiator);
        Ok((self.parameters(sa, connection, spis, keys, terms), suite))
    }
}

impl Auth {
    /// Creates the IKE SA, after the response `answer` has authenticated the peer.
    fn established(&self, spi: IkeSpi, proof: Authenticated, answer: &Datagram) -> IkeSa {
        let seed = Seed {
            local_spi: spi,
            remote_spi: self.spi_r,
            original_initiator: true,
            path: Path::of(answer),
            nat: self.nat,
            fragmentation: self.fragmentation,
            suite: self.suite,
            keys: self.keys.clone(),
        };
        let mut sa = IkeSa::establish(proof, seed);
        sa.sealed = self.sealed;
        sa.next_request = AUTH_ID + 1;
        sa
    }
}

/// Verifies that the peer has the expected identity and that its AUTH payload proves it (section
/// 2.15).
fn verify(
    auth: &Auth,
    connection: &Connection,
    wanted: [Option<&Identity>; 2],
    (response, contents, unix_s): (&AuthResponse, &Payloads<'_>, u64),
) -> Result<(Authenticated, usize), Stop> {
    let failed = (FAILED, Refusal::AuthenticationFailed);
    let unproven = |_| failed;
    let id = contents.id_r().map_err(unproven)?;
    let identity = Identity::parse(id).map_err(unproven)?;
    if !wanted.into_iter().flatten().all(|wanted| wanted.matches(&identity)) {
        return Err(failed.into());
    }
    let signed = SignedOctets {
        prf: auth.suite.prf,
        p: &auth.keys.pr,
        message: &auth.response,
        nonce: &auth.nonce_i,
        id,
        intermediate: &[],
    };
    let peer = PeerProof::of(contents, &identity, signed, unix_s).map_err(unproven)?;
    let mut peer = peer.ok_or(failed)?;
    peer.verdicts.clone_from(&response.verdicts);
    if let Some(work) = peer.missing_work(connection) {
        return Err(Stop::Needs(Box::new(work)));
    }
    Authenticated::verify(connection, &mut peer).map_err(|refusal| (FAILED, refusal).into())
}

fn refusal_of(contents: &Payloads<'_>) -> Refusal {
    contents.error().map_or(Refusal::BadResponse, |error| subnet_pairs::refusal_of(error.kind))
}
