//! IKE SA rekeys, as initiator and as responder (RFC 7296 sections 1.3.2, 2.8.2 and 2.18).

use holdfast_crypto::{CryptoError, PrivateKey, SecretBytes};

use crate::codec::{Chain, ExchangeType, Malformed, NotifyType, PayloadType, Payloads, Proposal};
use crate::context::SaContext;
use crate::exchanges::child_negotiation::ChildRefusal;
use crate::exchanges::create_child::{REPLACED_MS, TEMPORARY_FAILURE};
use crate::exchanges::follow_up::{PendingIkeSa, PendingSa};
use crate::exchanges::init::draw_nonce;
use crate::exchanges::intermediate::accept;
use crate::exchanges::rekey_child::{RETRY_REFUSED_MS, RETRY_TEMPORARY_MS};
use crate::policy::algorithm::{IkeSuite, choose_ike};
use crate::sa::keys::{IkeKeys, Nonces, skeyseed_of_rekey};
use crate::sa::{Collision, IkeSa, IkeSaParams, Pending, Phase, Task};
use crate::{IkeSpi, Refusal};

/// Our request to rekey an IKE SA.
#[derive(Debug)]
pub(crate) struct IkeRekey {
    /// Our SPI for the new IKE SA.
    pub(crate) spi: IkeSpi,
    pub(crate) nonce: Vec<u8>,
    pub(crate) suite: IkeSuite,
    pub(crate) private: PrivateKey,
    pub(crate) collision: Option<Collision<IkeSpi>>,
}

/// The SPIs of a new IKE SA, and whether we initiated it.
pub(crate) struct NewSpis {
    pub(crate) local: IkeSpi,
    pub(crate) remote: u64,
    pub(crate) ours: bool,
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
        let no_proposal = ChildRefusal::new(NotifyType::NO_PROPOSAL_CHOSEN, Refusal::NoProposal);
        let nonce_i = contents.nonce()?;
        let ke = contents.key_exchange()?.ok_or(Malformed::Missing(PayloadType::KE.0))?;
        let is_busy = self.changing_children() || self.rekeying_in_two_steps();
        if self.phase != Phase::Established || is_busy {
            return Err(TEMPORARY_FAILURE);
        }
        let connection = cx.settings.connection_of(self).ok_or(no_proposal.clone())?;
        let chosen = choose_ike(&connection.ike_proposals, offers, ke.group);
        let (suite, number, spi) = chosen.ok_or(no_proposal.clone())?;
        let remote = spi.as_slice().try_into().map(u64::from_be_bytes).unwrap_or_default();
        if remote == 0 {
            return Err(no_proposal);
        }
        let group = suite.group.transform_id();
        if group != ke.group {
            let wanted = group.to_be_bytes().to_vec();
            let kind = NotifyType::INVALID_KE_PAYLOAD;
            return Err(ChildRefusal::Notify(kind, Refusal::InvalidKe, wanted));
        }
        let private = PrivateKey::generate(suite.group, cx.random);
        let Ok(shared) = private.agree(ke.public) else {
            cx.out.counters.count(Refusal::PublicValue);
            return Err(ChildRefusal::Syntax);
        };
        let nonce_r = draw_nonce(cx.random);
        let nonces = Nonces { i: nonce_i, r: &nonce_r };
        let spis = NewSpis { local: cx.draw_ike_spi(), remote, ours: false };
        let local = spis.local;
        let proposal = accept(&suite, offers, number, local.0.to_be_bytes().to_vec());
        chain.push(PayloadType::SA, Proposal::emit_all(&[proposal]));
        chain.push(PayloadType::NONCE, nonce_r.clone());
        chain.key_exchange(group, &private.public_bytes());
        if suite.additional.is_some() {
            let nonce_i = nonce_i.to_vec();
            let halfway = PendingIkeSa { local, remote, suite, nonce_i, nonce_r, shared };
            return self.await_follow_up(cx.random, cx.now, PendingSa::Ike(halfway), chain);
        }
        let mut new = self
            .successor(cx, suite, spis, nonces, &shared, &[])
            .map_err(|_| ChildRefusal::Syntax)?;
        cx.out.counters.ike_rekeys += 1;
        let made = Collision { made: local, lowest: nonces.lowest().to_vec() };
        match self.pending_mut() {
            // Simultaneous rekey: the nonces will decide which IKE SA inherits the Child SAs.
            Some(Pending::RekeyIke(ours)) => ours.collision = Some(made),
            _ => self.hand_over_to(cx, &mut new),
        }
        cx.sas.keep(cx.out, new);
        Ok(())
    }

    pub(crate) fn start_ike_rekey(&mut self, cx: &mut SaContext<'_>) {
        if cx.settings.connection_of(self).is_none() {
            // Without a connection, there is no lifetime for the new SA.
            self.rekey_at = Some(cx.now.plus_ms(RETRY_REFUSED_MS));
            return;
        }
        let suite = self.suite;
        let spi = cx.draw_ike_spi();
        let nonce = draw_nonce(cx.random);
        let private = PrivateKey::generate(suite.group, cx.random);
        let proposal = suite.proposal(1, spi.0.to_be_bytes().to_vec());
        let group = suite.group.transform_id();
        let mut chain = Chain::new();
        chain.push(PayloadType::SA, Proposal::emit_all(&[proposal]));
        chain.push(PayloadType::NONCE, nonce.clone());
        chain.key_exchange(group, &private.public_bytes());
        self.extend_lifetime_during_rekey(cx.settings, cx.now, None);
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
        let rival =
            collision.and_then(|peers| Some((cx.sas.by_spi.remove(&peers.made)?, peers.lowest)));
        match rival {
            Some((mut rival, peers_lowest)) if lowest < peers_lowest => {
                // Our new IKE SA is redundant, so we delete it. The peer deletes the old IKE SA.
                self.hand_over_to(cx, &mut rival);
                new.start_closing();
                new.start_next(cx);
                cx.sas.keep(cx.out, rival);
            }
            rival => {
                self.hand_over_to(cx, &mut new);
                self.rekey_at = None;
                self.tasks.insert(Task::CloseIke);
                if let Some((mut rival, _)) = rival {
                    // The peer should delete its redundant IKE SA. If it does not, we do so after a
                    // timeout.
                    rival.phase = Phase::Replaced;
                    rival.rekey_at = Some(cx.now.plus_ms(REPLACED_MS));
                    cx.sas.keep(cx.out, rival);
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
        let IkeRekey { spi, nonce, suite, private, .. } = asked;
        if contents.error().is_some() {
            return Err(Malformed::Value);
        }
        let remote = accepted_spi(suite, &contents.proposals()?)?;
        let nonce_r = contents.nonce()?;
        let ke = contents.key_exchange()?.ok_or(Malformed::Missing(PayloadType::KE.0))?;
        if ke.group != suite.group.transform_id() {
            return Err(Malformed::Value);
        }
        let shared = private.agree(ke.public).map_err(|_| Malformed::PublicValue)?;
        let nonces = Nonces { i: nonce, r: nonce_r };
        let spis = NewSpis { local: *spi, remote, ours: true };
        let new = self.successor(cx, *suite, spis, nonces, &shared, &[]);
        Ok((new.map_err(|_| Malformed::Value)?, nonces.lowest().to_vec()))
    }

    pub(crate) fn ike_rekey_failed(
        &mut self,
        cx: &mut SaContext<'_>,
        contents: &Payloads<'_>,
        collision: Option<Collision<IkeSpi>>,
    ) {
        if let Some(mut rival) = collision.and_then(|peers| cx.sas.by_spi.remove(&peers.made)) {
            // Only the peer's rekey succeeded, so the peer deletes the old IKE SA.
            self.hand_over_to(cx, &mut rival);
            cx.sas.keep(cx.out, rival);
            return;
        }
        // STATE_NOT_FOUND can mean that the peer failed over and lost a half-finished rekey.
        let temporary = contents.notify(NotifyType::TEMPORARY_FAILURE).is_some()
            || contents.notify(NotifyType::STATE_NOT_FOUND).is_some();
        if temporary {
            self.note_temporary_failure(cx.now);
        } else {
            cx.out.counters.count(Refusal::BadResponse);
            if self.leave_ike_rekey_to_client(cx.settings, cx.random, cx.now) {
                return;
            }
        }
        let wait_ms = if temporary { RETRY_TEMPORARY_MS } else { RETRY_REFUSED_MS };
        self.rekey_at = Some(cx.now.plus_ms(wait_ms));
    }

    /// Abandons our rekey of an IKE SA that the peer is deleting. If the peer also rekeyed the SA,
    /// its new IKE SA inherits the Child SAs (RFC 7296 section 2.8.2).
    pub(crate) fn forget_own_rekey(&mut self, cx: &mut SaContext<'_>) {
        let pending = self.outstanding.take().map(|asked| asked.pending);
        let Some(Pending::RekeyIke(ours)) = pending else { return };
        if let Some(mut rival) = ours.collision.and_then(|peers| cx.sas.by_spi.remove(&peers.made))
        {
            self.hand_over_to(cx, &mut rival);
            cx.sas.keep(cx.out, rival);
        }
    }

    /// Creates the IKE SA that replaces this one after a rekey. It has no Child SAs yet.
    pub(crate) fn successor(
        &self,
        cx: &mut SaContext<'_>,
        suite: IkeSuite,
        spis: NewSpis,
        nonces: Nonces<'_>,
        shared: &SecretBytes,
        additional: &[u8],
    ) -> Result<Self, CryptoError> {
        let seed = skeyseed_of_rekey(self.suite.prf, &self.keys.d, nonces, shared, additional);
        let (spi_i, spi_r) =
            if spis.ours { (spis.local.0, spis.remote) } else { (spis.remote, spis.local.0) };
        let keys = IkeKeys::derive(&suite, &seed, nonces, spi_i, spi_r)?;
        let seed = IkeSaParams {
            local_spi: spis.local,
            remote_spi: spis.remote,
            original_initiator: spis.ours,
            path: self.path,
            nat: self.nat,
            fragmentation: self.fragmentation,
            suite,
            keys,
        };
        let mut new = Self::establish(self.authenticated.clone(), seed);
        (new.sync, new.mobike) = (self.sync, self.mobike);
        cx.sas.take_lease(&mut new, self.lease.clone());
        new.start_timers(cx.settings, cx.random, cx.now);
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
        if self.phase == Phase::Closing {
            new.start_closing();
        }
        let of_children = |task: &Task| {
            matches!(task, Task::CloseChild(_) | Task::RekeyChild(_) | Task::OpenChild(_))
        };
        new.tasks.extend(std::mem::take(&mut self.tasks).into_iter().filter(of_children));
        cx.out.step.rekeyed.push((self.local_spi, new.local_spi));
        new.account = self.account.take();
        self.phase = Phase::Replaced;
        self.rekey_at = Some(cx.now.plus_ms(REPLACED_MS));
        self.expire_at = None;
        self.liveness.schedule(cx.now, None);
        cx.out.step.dirty.extend([self.local_spi, new.local_spi]);
        new.start_next(cx);
    }
}

/// Returns the peer's SPI after checking that it accepted our proposal unchanged (RFC 7296 section
/// 3.3.6).
pub(crate) fn accepted_spi(suite: &IkeSuite, chosen: &[Proposal]) -> Result<u64, Malformed> {
    let [chosen] = chosen else { return Err(Malformed::Value) };
    let unchanged = chosen.is_unchanged(&suite.proposal(1, chosen.spi.clone()));
    match chosen.spi.as_slice().try_into().map(u64::from_be_bytes) {
        Ok(spi) if unchanged && spi != 0 => Ok(spi),
        _ => Err(Malformed::Value),
    }
}
