//! The steps of a responder's handshake that involve established IKE SAs as well as half-open ones.

use holdfast_eap::Proof;
use holdfast_eap::radius::Answer;
use holdfast_packet::Nanos;

use crate::addressing::mobike;
use crate::addressing::pool::Leased;
use crate::codec::{Notify, NotifyType, Payloads};
use crate::diagnostics::failed_login::{Ending, PresentedIdentity};
use crate::exchanges::auth::{Accepted, FAILED, Stop};
use crate::exchanges::eap::{SYNTAX, Stage};
use crate::exchanges::message::Message;
use crate::failover::counter_sync::{SyncState, SyncSupport};
use crate::policy::config::Unique;
use crate::sa::accounting::AccountingSession;
use crate::sa::device::LoginTime;
use crate::sa::half_open::Request;
use crate::sa::keys::Nonces;
use crate::sa::{IkeSa, IkeSaParams};
use crate::{Ike, IkeSpi, Refusal};

impl Ike {
    /// Answers an IKE_AUTH request, or holds it while the peer's inner addresses cannot be decided
    /// yet.
    pub(crate) fn answer_auth(&mut self, now: Nanos, request: Request) {
        let Request { datagram, header, first, content } = &request;
        let spi = IkeSpi(header.spi_r);
        let Some(half_open) = self.responder.half_open.get_mut(spi) else { return };
        // A retransmission is answered together with the request that waits for a job.
        if half_open.computed.waiting.is_some() {
            return;
        }
        half_open.computed.retain_for(&request);
        let inner = Payloads::parse(*first, content, 0);
        if half_open.claimed.is_none() {
            half_open.claimed = inner.as_ref().ok().and_then(Payloads::claimed_identity);
        }
        let cx = &mut context!(self, now);
        let login = match &inner {
            Err(_) => Err(SYNTAX.into()),
            Ok(contents) => match contents.unknown_critical {
                Some(kind) => {
                    let data = [kind.0];
                    let notify = Notify::new(NotifyType::UNSUPPORTED_CRITICAL_PAYLOAD, &data);
                    let ending = Ending::Refused(Refusal::UnknownCritical, Some(contents));
                    return self.responder.refuse_auth(cx, &request, &notify, ending);
                }
                None if cx.settings.has_forbidden_nat(datagram, contents) => {
                    Err((NotifyType::UNEXPECTED_NAT_DETECTED, Refusal::NatForbidden).into())
                }
                None if self.responder.is_round(cx.settings, spi, contents) => {
                    self.responder.handle_round(cx, &self.sas, &request, contents)
                }
                None => {
                    self.responder.authenticate(cx.settings, now, spi, datagram.remote, contents)
                }
            },
        };
        let outcome = match (login, &inner) {
            (Ok(Some(login)), Ok(payloads)) => {
                self.admit(now, Message { datagram, header, payloads }, login)
            }
            (login, _) => login.map(drop),
        };
        match outcome {
            // Hold the request only if it is still unanswered and is not waiting for an external
            // server.
            Ok(()) if self.responder.half_open.get(spi).is_some_and(|it| it.awaits(header)) => {
                self.responder.half_open.hold(now, request);
            }
            Ok(()) => {}
            Err(Stop::Needs(work)) => self.responder.start_job(request, work),
            Err(Stop::Excluded(report)) => {
                let (cx, notify) = (&mut context!(self, now), Notify::new(FAILED, &[]));
                self.responder.refuse_auth(cx, &request, &notify, Ending::Excluded(&report));
            }
            Err(Stop::Refused((kind, refusal))) => {
                let ending = Ending::Refused(refusal, inner.as_ref().ok());
                let cx = &mut context!(self, now);
                self.responder.refuse_auth(cx, &request, &Notify::new(kind, &[]), ending);
            }
        }
    }

    /// Establishes the IKE SA of an authenticated peer, and creates its first Child SA if possible.
    fn admit(&mut self, now: Nanos, message: Message<'_>, login: Accepted) -> Result<(), Stop> {
        let Message { header, payloads: contents, .. } = message;
        let Accepted { authenticated, connection, key, keys } = login;
        let spi = IkeSpi(header.spi_r);
        let unix_s = self.settings.unix_s(now);
        let Some(half_open) = self.responder.half_open.get_mut(spi) else { return Ok(()) };
        // An EAP peer asked for its addresses and its Child SA in its first request.
        let first = half_open.eap.as_ref().map(|rounds| rounds.first.clone());
        let first = first.as_ref().map(|(first, content)| Payloads::parse(*first, content, 0));
        let first = first.transpose().map_err(|_| SYNTAX)?;
        let contents = first.as_ref().unwrap_or(contents);
        let seed = IkeSaParams {
            local_spi: spi,
            remote_spi: half_open.spi_i,
            original_initiator: false,
            path: message.path(),
            nat: half_open.nat,
            fragmentation: half_open.fragmentation,
            suite: half_open.suite,
            keys,
        };
        let proof = half_open.proof.take().filter(|(of, _)| *of == half_open.request_fingerprint);
        let mut chain = match (&half_open.eap, proof) {
            (_, Some((_, chain))) => chain,
            (Some(rounds), None) => rounds.last_proof(half_open, &seed.keys),
            (None, None) => half_open.own_auth_payloads(
                &seed.keys,
                &self.settings.config,
                &connection,
                contents,
                unix_s,
            )?,
        };
        let (nonce_i, nonce_r) = (half_open.nonce_i.clone(), half_open.nonce_r.clone());
        let mut sa = IkeSa::establish(authenticated, seed);
        sa.iv_counter = half_open.iv_counter.clone();
        sa.login_time = LoginTime::at(now);
        if connection.lets_devices_sleep() {
            sa.device = half_open.device_fingerprint(contents);
        }
        // An EAP client has already accepted our AUTH, or it would not have continued.
        let is_unconfirmed = half_open.eap.is_none();
        if is_unconfirmed
            && let Ok((own, _)) =
                half_open.own_name(&self.settings.config, &connection, contents, unix_s)
        {
            sa.presented = Some(Box::new(PresentedIdentity::new(own.identity, contents)));
        }
        let success = half_open.eap.as_ref().and_then(|rounds| rounds.success());
        let by_server = success.filter(|success| success.proof == Proof::Server);
        let account = by_server.map(|success| AccountingSession::of(now, unix_s, spi, success));
        sa.account = account.map(Box::new);
        let (opened_at, mut since) = (half_open.opened_at, half_open.address_conflict_since);
        let cx = &mut self.sa_context(now);
        let displaced = sa.find_room(cx)?;
        let lease = match sa.waits_as_duplicate(cx, &connection, contents, &mut since)? {
            true => Ok(Leased::Waits),
            false => sa.choose_lease(cx, &connection, contents, &mut since)?,
        };
        let (connection, leased) = match &lease {
            Ok(Leased::Given(addresses, _)) => (connection.for_lease(addresses), &addresses[..]),
            _ => (connection, &[][..]),
        };
        let wanted = sa.wanted_selectors(&self.sa_context(now), &connection, contents);
        let waits = matches!(lease, Ok(Leased::Waits))
            || sa.waits_for_holders(&mut self.sa_context(now), &connection, &wanted, &mut since);
        if waits && let Some(half_open) = self.responder.half_open.get_mut(spi) {
            half_open.address_conflict_since = since;
            half_open.proof = Some((half_open.request_fingerprint, chain));
            return Ok(());
        }
        if let Some(displaced) = displaced {
            self.sa_context(now).displace(displaced);
        }
        sa.window.expect_from(header.message_id);
        if sa.authenticated.ppk_fingerprint.is_some() {
            chain.notify(&Notify::new(NotifyType::PPK_IDENTITY, &[]));
        }
        // A responder announces only capabilities that the initiator announced (RFC 6311 section
        // 5).
        sa.sync = SyncState::new(SyncSupport::announced(contents).and(connection.sync_support()));
        sa.sync.support().append(&mut chain);
        mobike::agree(&mut sa, contents, &mut chain);
        if contents.notify(NotifyType::INITIAL_CONTACT).is_some() {
            let cx = &mut self.sa_context(now);
            sa.handle_initial_contact(cx, &connection, leased, opened_at, since);
            if connection.unique == Unique::Replace {
                self.responder.drop_superseded_logins(&self.settings, &mut self.out, spi);
            }
        }
        self.out.counters.established += 1;
        self.out.report_psk_interpretation(&connection, key);
        sa.start_timers(&mut self.sa_context(now));
        if is_unconfirmed {
            sa.liveness.await_confirmation();
        }
        let nonces = Nonces { i: &nonce_i, r: &nonce_r };
        if sa.grant_lease(&mut self.sas, lease, &mut chain) {
            sa.first_child(&mut self.sa_context(now), &connection, contents, nonces, &mut chain);
        }
        sa.begin_session(&mut self.sa_context(now), &mut chain);
        self.responder.half_open.answer(now, spi, Vec::new());
        sa.respond(&mut self.sa_context(now), message, &chain);
        self.sas.keep(&mut self.out, sa);
        Ok(())
    }

    /// Continues an EAP login with the RADIUS or TLS server's answer to an
    /// [`Outcome::AskServer`](crate::Outcome::AskServer).
    pub fn server_answered(&mut self, now: Nanos, ike: IkeSpi, answer: Answer) {
        let rounds =
            self.responder.half_open.get_mut(ike).and_then(|half_open| half_open.eap.as_mut());
        if let Some(rounds) = rounds
            && let Stage::InProgress(talk) = &mut rounds.stage
            && let Some((path, header)) = rounds.waiting.take()
        {
            let reply = talk.handle_answer(answer);
            self.responder.apply_eap_reply(&mut context!(self, now), path, &header, reply);
            self.flush(now);
        }
    }

    /// Ends the half-open IKE SAs that have timed out.
    pub(super) fn expire_half_open(&mut self, now: Nanos) {
        for spi in self.responder.half_open.expire(now) {
            self.out.counters.count(Refusal::HalfOpenTimeout);
            // A client that waits for a server gets an EAP-Failure.
            self.server_answered(now, spi, Answer::Lost);
            self.responder.drop_half_open(&self.settings, &mut self.out, spi, Ending::Timeout);
        }
        self.flush(now);
    }
}
