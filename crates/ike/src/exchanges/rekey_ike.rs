//! IKE SA rekeys, as initiator and as responder (RFC 7296 sections 1.3.2, 2.8.2 and 2.18).

use std::sync::Arc;

use holdfast_crypto::PrivateKey;

use crate::codec::{
    Chain, ExchangeType, KeyExchange, Malformed, NotifyType, PayloadType, Payloads, Proposal,
};
use crate::context::SaContext;
use crate::exchanges::child_negotiation::{ChildRefusal, NO_PROPOSAL, exchange_keys};
use crate::exchanges::create_child::{REPLACED_MS, TEMPORARY_FAILURE};
use crate::exchanges::follow_up::{PendingIkeSa, PendingSa};
use crate::exchanges::init::draw_nonce;
use crate::exchanges::intermediate::accept;
use crate::exchanges::rekey_child::{RETRY_REFUSED_MS, RETRY_TEMPORARY_MS};
use crate::failover::counter_sync::SyncState;
use crate::policy::algorithm::{IkeSuite, choose_ike};
use crate::sa::keys::{IkeKeys, Nonces, skeyseed_of_rekey};
use crate::sa::lifetime::Lifetime;
use crate::sa::{Collision, IkeSa, IkeSaParams, Pending, Phase, Task};
use crate::{IkeSpi, Refusal};

/// Our request to rekey an IKE SA.
#[derive(Debug)]
pub(crate) struct IkeRekey {
    /// Our SPI for the new IKE SA that the rekey creates.
    pub(crate) spi: IkeSpi,
    pub(crate) nonce: Vec<u8>,
    pub(crate) suite: IkeSuite,
    pub(crate) private: Arc<PrivateKey>,
    pub(crate) collision: Option<Collision<IkeSpi>>,
}

impl IkeSa {
    /// Answers the peer's rekey of an IKE SA.
    pub(crate) fn answer_ike_rekey(
        &mut self,
        cx: &mut SaContext<'_>,
        contents: &Payloads<'_>,
        offers: &[Proposal],
        chain: &mut Chain,
    ) -> Result<(), ChildRefusal> {
        let nonce_i = contents.nonce()?;
        let ke = contents.key_exchange()?.ok_or(Malformed::Missing(PayloadType::KE.0))?;
        let is_busy = self.changing_children() || self.rekeying_in_two_steps();
        if self.phase != Phase::Established || is_busy {
            return Err(TEMPORARY_FAILURE);
        }
        let connection = cx.settings.connection_of(self).ok_or(NO_PROPOSAL)?;
        let chosen = choose_ike(&connection.rekey_proposals(self.suite), offers, ke.group)
            .or_else(|| choose_ike(&connection.ike_proposals, offers, ke.group));
        let (suite, number, spi) = chosen.ok_or(NO_PROPOSAL)?;
        // strongSwan, which always offers its present suite too, would derive other keys than we do.
        // This error makes it reauthenticate instead.
        if suite.prf != self.suite.prf && offers.iter().any(|it| self.suite.is_in(it)) {
            return Err(ChildRefusal::new(NotifyType::NO_ADDITIONAL_SAS, Refusal::NoProposal));
        }
        let remote = spi.as_slice().try_into().map(u64::from_be_bytes).unwrap_or_default();
        if remote == 0 {
            return Err(NO_PROPOSAL);
        }
        let (public, shared) = exchange_keys(cx, suite.group, Some(ke))?;
        let nonce_r = draw_nonce(cx.random);
        let local = cx.draw_ike_spi();
        let proposal = accept(&suite, offers, number, local.0.to_be_bytes().to_vec());
        chain.push(PayloadType::SA, Proposal::emit_all(&[proposal]));
        chain.push(PayloadType::NONCE, nonce_r.clone());
        chain.key_exchange(ke.group, &public);
        let lowest = Nonces { i: nonce_i, r: &nonce_r }.lowest().to_vec();
        let agreed =
            PendingIkeSa { local, remote, suite, nonce_i: nonce_i.into(), nonce_r, shared };
        if suite.additional.is_some() {
            return self.await_follow_up(cx.random, cx.now, PendingSa::Ike(agreed), chain);
        }
        let mut new = self.successor(cx, &agreed, false, &[])?;
        cx.out.counters.ike_rekeys += 1;
        let made = Collision { made: local, lowest };
        match self.pending_mut() {
            // Simultaneous rekey: the nonces will decide which IKE SA inherits the Child SAs.
            Some(Pending::RekeyIke(ours)) => ours.collision = Some(made),
            _ => self.hand_over_to(cx, &mut new),
        }
        cx.sas.keep(cx.out, new);
        Ok(())
    }

    pub(crate) fn start_ike_rekey(&mut self, cx: &mut SaContext<'_>) {
        let Some(connection) = cx.settings.connection_of(self) else {
            // Without a connection, there is no lifetime for the new SA.
            self.lifetime.schedule_rekey(cx.now.plus_ms(RETRY_REFUSED_MS));
            return;
        };
        let suite = self.next_suite(&connection);
        let spi = cx.draw_ike_spi();
        let nonce = draw_nonce(cx.random);
        let (private, public) = cx.out.rekey_jobs.key_for_request(suite.group, cx.random);
        let proposal = suite.proposal(1, spi.0.to_be_bytes().to_vec());
        let group = suite.group.transform_id();
        let mut chain = Chain::new();
        chain.push(PayloadType::SA, Proposal::emit_all(&[proposal]));
        chain.push(PayloadType::NONCE, nonce.clone());
        chain.key_exchange(group, &public);
        self.extend_lifetimes_during_rekey(cx);
        let pending = Pending::RekeyIke(IkeRekey { spi, nonce, suite, private, collision: None });
        self.send_request(cx, ExchangeType::CreateChildSa, &chain, pending);
    }

    /// Handles the peer's response to our IKE SA rekey request.
    pub(crate) fn ike_rekeyed(
        &mut self,
        cx: &mut SaContext<'_>,
        asked: IkeRekey,
        contents: &Payloads<'_>,
    ) {
        if asked.suite.additional.is_some() {
            return self.follow_up(cx, asked, contents);
        }
        let new = self.finish_ike_rekey(cx, &asked, contents);
        let collision = asked.collision;
        let (mut new, lowest) = match new {
            Ok(new) => new,
            Err(malformed) => {
                self.close_on_invalid_public_value(malformed);
                return self.ike_rekey_failed(cx, contents, collision);
            }
        };
        cx.out.counters.ike_rekeys += 1;
        let competing =
            collision.and_then(|peers| Some((cx.sas.by_spi.remove(&peers.made)?, peers.lowest)));
        match competing {
            Some((mut competing, peers_lowest)) if lowest < peers_lowest => {
                // Our new IKE SA is redundant, so we delete it. The peer deletes the old IKE SA.
                self.hand_over_to(cx, &mut competing);
                new.start_closing();
                new.start_next(cx);
                cx.sas.keep(cx.out, competing);
            }
            competing => {
                self.hand_over_to(cx, &mut new);
                self.lifetime.cancel_rekey();
                self.tasks.insert(Task::CloseIke);
                if let Some((mut competing, _)) = competing {
                    // The peer should delete its redundant IKE SA. If it does not, we do so after a
                    // timeout.
                    competing.phase = Phase::Replaced;
                    competing.lifetime.schedule_rekey(cx.now.plus_ms(REPLACED_MS));
                    cx.sas.keep(cx.out, competing);
                }
            }
        }
        cx.sas.keep(cx.out, new);
    }

    fn finish_ike_rekey(
        &self,
        cx: &mut SaContext<'_>,
        asked: &IkeRekey,
        contents: &Payloads<'_>,
    ) -> Result<(Self, Vec<u8>), Malformed> {
        let (remote, ke) = accepted_rekey(&asked.suite, contents)?;
        let (nonce_i, nonce_r) = (asked.nonce.clone(), contents.nonce()?.to_vec());
        let shared =
            cx.out.rekey_jobs.agree(&asked.private, ke.public).ok_or(Malformed::PublicValue)?;
        let lowest = Nonces { i: &nonce_i, r: &nonce_r }.lowest().to_vec();
        let (local, suite) = (asked.spi, asked.suite);
        let agreed = PendingIkeSa { local, remote, suite, nonce_i, nonce_r, shared };
        Ok((self.successor(cx, &agreed, true, &[])?, lowest))
    }

    pub(crate) fn ike_rekey_failed(
        &mut self,
        cx: &mut SaContext<'_>,
        contents: &Payloads<'_>,
        collision: Option<Collision<IkeSpi>>,
    ) {
        if let Some(mut competing) = collision.and_then(|peers| cx.sas.by_spi.remove(&peers.made)) {
            // Only the peer's rekey succeeded, so the peer deletes the old IKE SA.
            self.hand_over_to(cx, &mut competing);
            cx.sas.keep(cx.out, competing);
            return;
        }
        // STATE_NOT_FOUND can mean that the peer failed over and lost a half-finished rekey.
        let temporary = contents.notify(NotifyType::TEMPORARY_FAILURE).is_some()
            || contents.notify(NotifyType::STATE_NOT_FOUND).is_some();
        if temporary && !self.is_postponed_too_often(None) {
            self.note_temporary_failure(cx.now);
        } else {
            let mismatches = [NotifyType::NO_PROPOSAL_CHOSEN, NotifyType::INVALID_KE_PAYLOAD];
            if self
                .suite_refused(cx, contents.error().is_some_and(|it| mismatches.contains(&it.kind)))
            {
                return;
            }
            cx.out.counters.count(Refusal::BadResponse);
            if self.leave_ike_rekey_to_client(cx) {
                return;
            }
        }
        let wait_ms = if temporary { RETRY_TEMPORARY_MS } else { RETRY_REFUSED_MS };
        self.lifetime.schedule_rekey(cx.now.plus_ms(wait_ms));
    }

    /// Abandons our rekey of an IKE SA that the peer is deleting. If the peer also rekeyed the SA,
    /// its new IKE SA inherits the Child SAs (RFC 7296 section 2.8.2).
    pub(crate) fn forget_own_rekey(&mut self, cx: &mut SaContext<'_>) {
        let pending = self.outstanding.take().map(|asked| asked.pending);
        let Some(Pending::RekeyIke(ours)) = pending else { return };
        if let Some(mut competing) =
            ours.collision.and_then(|peers| cx.sas.by_spi.remove(&peers.made))
        {
            self.hand_over_to(cx, &mut competing);
            cx.sas.keep(cx.out, competing);
        }
    }

    /// Creates the IKE SA that replaces this one after a rekey. It has no Child SAs yet. `ours`
    /// means that we initiated the rekey, and `additional` is the secret of an additional key
    /// exchange, or empty.
    pub(crate) fn successor(
        &self,
        cx: &mut SaContext<'_>,
        agreed: &PendingIkeSa,
        ours: bool,
        additional: &[u8],
    ) -> Result<Self, Malformed> {
        let PendingIkeSa { local, remote, suite, ref shared, .. } = *agreed;
        let nonces = Nonces { i: &agreed.nonce_i, r: &agreed.nonce_r };
        let seed = skeyseed_of_rekey(self.suite.prf, &self.keys.d, nonces, shared, additional);
        let (spi_i, spi_r) = if ours { (local.0, remote) } else { (remote, local.0) };
        let keys =
            IkeKeys::derive(&suite, &seed, nonces, spi_i, spi_r).map_err(|_| Malformed::Value)?;
        let seed = IkeSaParams {
            local_spi: local,
            remote_spi: remote,
            original_initiator: ours,
            path: self.path,
            nat: self.nat,
            fragmentation: self.fragmentation,
            suite,
            keys,
        };
        let mut new = Self::establish(self.authenticated.clone(), seed);
        // Two owners may derive these keys from the same record, and must not count from the same IV.
        new.iv_counter = self.iv_counter.clone();
        (new.sync, new.mobike) = (SyncState::new(self.sync.support()), self.mobike);
        cx.sas.take_lease(&mut new, self.lease.clone());
        new.start_timers(cx);
        (new.login_time, new.device) = (self.login_time, self.device);
        Ok(new)
    }

    /// Moves the Child SAs and their pending tasks to `new` (RFC 7296 section 2.8), and
    /// leaves this IKE SA waiting for deletion.
    ///
    /// If this IKE SA started closing during the rekey, the peer has still moved its Child SAs to
    /// `new`, so `new` is closed too.
    pub(crate) fn hand_over_to(&mut self, cx: &mut SaContext<'_>, new: &mut Self) {
        for (spi, child) in std::mem::take(&mut self.children) {
            cx.sas.child_owners.insert(spi, new.local_spi);
            cx.out.step.installed.push((new.local_spi, child.parameters.clone(), None));
            new.children.insert(spi, child);
        }
        new.recovery.inherit(&self.recovery);
        new.candidate = self.candidate.as_ref().map(|it| it.inherited(cx.now));
        (new.path, new.nat) = (self.path, self.nat);
        if self.phase == Phase::Closing {
            new.close_like(self);
        }
        let of_children = |task: &Task| matches!(task, Task::CloseChild(_) | Task::RekeyChild(_));
        new.tasks.extend(std::mem::take(&mut self.tasks).into_iter().filter(of_children));
        new.wanted_children = std::mem::take(&mut self.wanted_children);
        new.inherit_adaptation(self);
        // Applied in `Ike::flush`. Code must not read an initiation before that flush.
        cx.out.step.rekeyed.push((self.local_spi, new.local_spi));
        new.account = self.account.take();
        self.phase = Phase::Replaced;
        self.lifetime = Lifetime::replaced(cx.now.plus_ms(REPLACED_MS));
        self.liveness.schedule(cx.now, None);
        cx.out.step.dirty.extend([self.local_spi, new.local_spi]);
        new.start_next(cx);
    }
}

/// Checks that the response to our IKE SA rekey accepts our proposal unchanged (RFC 7296 section
/// 3.3.6). Returns the peer's new SPI and its Key Exchange payload.
pub(crate) fn accepted_rekey<'a>(
    suite: &IkeSuite,
    contents: &Payloads<'a>,
) -> Result<(u64, KeyExchange<'a>), Malformed> {
    let chosen = contents.proposals()?;
    let ([chosen], None) = (chosen.as_slice(), contents.error()) else {
        return Err(Malformed::Value);
    };
    let unchanged = chosen.is_unchanged(&suite.proposal(1, chosen.spi.clone()));
    let ke = contents.key_exchange()?.filter(|ke| ke.group == suite.group.transform_id());
    match (chosen.spi.as_slice().try_into().map(u64::from_be_bytes), ke) {
        (Ok(spi), Some(ke)) if unchanged && spi != 0 => Ok((spi, ke)),
        _ => Err(Malformed::Value),
    }
}
