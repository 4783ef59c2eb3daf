//! Child SAs with an additional key exchange (RFC 9370 section 2.2.4). The Child SA that
//! CREATE_CHILD_SA negotiated is created only after the IKE_FOLLOWUP_KE exchange.
//! [`follow_up`](crate::exchanges::follow_up) does the same for IKE SAs.
//!
//! ```text
//!   we initiate:     Pending::RekeyChild --> Pending::FollowUpChild --IKE_FOLLOWUP_KE--> Child
//!                                            replicated: a new owner continues
//!   peer initiates:  CREATE_CHILD_SA --> AwaitedFollowUp --IKE_FOLLOWUP_KE--> Child
//!                                        not replicated: a new owner responds with
//!                                        STATE_NOT_FOUND, and the peer starts over
//! ```
//!
//! If both sides rekey the same Child SA at once, the nonces of CREATE_CHILD_SA decide which side
//! continues.

use holdfast_crypto::{Kem, KemKey};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::Refusal;
use crate::addressing::transport_mode::{asks_for_transport, use_transport};
use crate::codec::{
    Chain, ExchangeType, Malformed, Notify, NotifyType, PayloadType, Payloads, Proposal,
};
use crate::context::SaContext;
use crate::exchanges::child_negotiation::{ChildRefusal, NegotiatedChild};
use crate::exchanges::create_child::{mark_replaced, note_rekey};
use crate::exchanges::follow_up::{AWAITED_MS, PendingSa, encapsulate};
use crate::exchanges::message::Message;
use crate::exchanges::rekey_child::{ChildRekey, accepted_spi};
use crate::persist::record::{Read, RecordReader, RecordWriter};
use crate::policy::config::Connection;
use crate::sa::keys::Nonces;
use crate::sa::{ChildPhase, Collision, Fate, IkeSa, Pending};

/// A Child SA that the peer's CREATE_CHILD_SA negotiated and that still needs its additional key
/// exchange.
#[derive(Debug)]
pub(crate) struct PendingChildSa {
    inbound: Spi,
    agreed: NegotiatedChild,
    nonce_i: Vec<u8>,
    nonce_r: Vec<u8>,
}

/// Our outstanding IKE_FOLLOWUP_KE request for a Child SA.
#[derive(Debug)]
pub(crate) struct ChildFollowUp {
    /// The parameters of our CREATE_CHILD_SA request for a Child SA whose additional key exchange
    /// is still in progress.
    pub(crate) asked: ChildRekey,
    /// The payloads of the CREATE_CHILD_SA response that are needed after the additional key
    /// exchange, with the type of the first one.
    answer: (PayloadType, Vec<u8>),
    /// The private key for decapsulating the IKE_FOLLOWUP_KE response.
    key: KemKey,
}

impl IkeSa {
    /// Returns whether our rekey of this Child SA is in its additional key exchange. The peer's
    /// rekey is refused meanwhile.
    pub(crate) fn is_completing(&self, child: Spi) -> bool {
        let pending = self.pending();
        matches!(pending, Some(Pending::FollowUpChild(under_way)) if under_way.asked.old == child)
    }

    /// Returns whether this inbound SPI was sent to the peer for a Child SA that still needs its
    /// additional key exchange.
    pub(crate) fn is_child_pending(&self, inbound: Spi) -> bool {
        let halfway = self.awaited_follow_up.as_ref().map(|awaited| &awaited.halfway);
        matches!(halfway, Some(PendingSa::Child(half)) if half.inbound == inbound)
    }

    /// Returns the deadline for the peer's IKE_FOLLOWUP_KE request, if the peer is in the middle of
    /// rekeying this Child SA.
    pub(crate) fn is_being_replaced(&self, now: Nanos, child: Spi) -> Option<Nanos> {
        let awaited = self.awaited_follow_up.as_ref().filter(|awaited| now <= awaited.until)?;
        let PendingSa::Child(half) = &awaited.halfway else { return None };
        (half.agreed.replaces == Some(child)).then_some(awaited.until)
    }

    /// Answers a request for a Child SA that needs an additional key exchange.
    pub(crate) fn await_child(
        &mut self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        agreed: NegotiatedChild,
        nonces: Nonces<'_>,
        chain: &mut Chain,
    ) -> Result<(), ChildRefusal> {
        let inbound = cx.child_spis().for_agreed(self, connection, &agreed);
        agreed.write(inbound, Some(nonces.r), chain);
        if let Some(Pending::RekeyChild(ChildRekey { old, collision, .. })) = self.pending_mut()
            && Some(*old) == agreed.replaces
        {
            *collision = Some(Collision { made: inbound, lowest: nonces.lowest().to_vec() });
        }
        let (nonce_i, nonce_r) = (nonces.i.to_vec(), nonces.r.to_vec());
        let half = PendingChildSa { inbound, agreed, nonce_i, nonce_r };
        self.await_follow_up(cx.random, cx.now, PendingSa::Child(Box::new(half)), chain)
    }

    /// Answers IKE_FOLLOWUP_KE and installs the Child SA.
    pub(crate) fn answer_child_follow_up(
        &mut self,
        cx: &mut SaContext<'_>,
        message: Message<'_>,
        half: PendingChildSa,
    ) -> Fate {
        let may_complete = |known: &_| self.may_complete(cx, known, &half);
        let Some(connection) = cx.settings.connection_of(self).filter(may_complete) else {
            cx.out.counters.count(Refusal::TemporaryFailure);
            let notify = Notify::new(NotifyType::TEMPORARY_FAILURE, &[]);
            return self.respond_notify(cx, message, &notify);
        };
        let PendingChildSa { inbound, agreed, nonce_i, nonce_r } = half;
        let replaces = agreed.replaces;
        let Some((chain, secret)) = encapsulate(cx.random, agreed.suite.additional, message) else {
            return self.refuse_syntax(cx, message);
        };
        let nonces = Nonces { i: &nonce_i, r: &nonce_r };
        let Ok(keys) = agreed.keys(self, nonces, secret.as_bytes()) else {
            return self.refuse_syntax(cx, message);
        };
        self.respond(cx, message, &chain);
        self.install_agreed(cx, &connection, agreed, inbound, keys);
        if let Some(old) = replaces {
            cx.out.counters.child_rekeys += 1;
            let lowest = nonces.lowest().to_vec();
            note_rekey(cx.now, self, old, Collision { made: inbound, lowest });
        }
        Fate::Keep
    }

    /// Returns whether the negotiated Child SA can still be created. For example, another peer may
    /// have taken its addresses in the meantime.
    fn may_complete(&self, cx: &SaContext<'_>, known: &Connection, half: &PendingChildSa) -> bool {
        let old = half.agreed.replaces.map(|old| self.children.get(&old));
        let has_place = match &old {
            None => self.has_room(),
            Some(old) => old.is_some_and(|old| old.phase != ChildPhase::Closing),
        };
        let held = old.flatten().map_or(&[][..], |old| &old.parameters.selectors.remote);
        let remote = &half.agreed.coverage.1.remote;
        has_place
            && !self.rekeying_ike()
            && !cx.sas.child_owners.contains_key(&half.inbound)
            && cx.sas.available_selectors(cx.settings, self, known, remote.clone(), held) == *remote
    }

    /// Handles the response to our CREATE_CHILD_SA request, and starts the Child SA's additional
    /// key exchange (RFC 9370).
    pub(crate) fn follow_up_child(
        &mut self,
        cx: &mut SaContext<'_>,
        asked: ChildRekey,
        kem: Kem,
        contents: &Payloads<'_>,
    ) {
        if let (Some(competing), Ok(nonce)) = (&asked.collision, contents.nonce())
            && (Nonces { i: &asked.nonce, r: nonce }).lowest() < competing.lowest.as_slice()
        {
            return yield_to_peer_rekey(cx.now, self, asked.old, competing.made);
        }
        let link = contents.notify(NotifyType::ADDITIONAL_KEY_EXCHANGE);
        let is_ours = |offers: Vec<Proposal>| accepted_spi(&asked.suite, &offers).is_ok();
        let link = link.filter(|_| contents.proposals().is_ok_and(is_ours));
        let Some((link, answer)) = link.zip(choice(contents).ok()) else {
            return self.conclude_child_rekey(cx, asked, contents, Err(Malformed::Value));
        };
        let key = KemKey::generate(kem, cx.random);
        let mut chain = Chain::new();
        chain.key_exchange(kem.transform_id(), &key.public_bytes());
        chain.notify(&Notify::new(NotifyType::ADDITIONAL_KEY_EXCHANGE, link.data));
        cx.sas.child_owners.insert(asked.inbound, self.local_spi);
        let answer = (answer.first(), answer.emit());
        let pending = Pending::FollowUpChild(Box::new(ChildFollowUp { asked, answer, key }));
        self.send_request(cx, ExchangeType::FollowUpKe, &chain, pending);
    }

    /// Handles the IKE_FOLLOWUP_KE response to our rekey, and installs the new Child SA.
    pub(crate) fn child_followed_up(
        &mut self,
        cx: &mut SaContext<'_>,
        under_way: ChildFollowUp,
        contents: &Payloads<'_>,
    ) {
        let ChildFollowUp { asked, answer: (first, answer), key } = under_way;
        cx.sas.child_owners.remove(&asked.inbound);
        if let Some(error) = contents.error() {
            return self.child_rekey_refused(cx, &asked, Some(error));
        }
        let expected = asked.suite.additional.map(Kem::transform_id);
        let ke = contents.key_exchange().ok().flatten().filter(|ke| Some(ke.group) == expected);
        let secret = ke.and_then(|ke| key.decapsulate(ke.public).ok()).ok_or(Malformed::Value);
        let answer = Payloads::parse(first, &answer, 0).unwrap_or_default();
        self.conclude_child_rekey(cx, asked, &answer, secret);
    }
}

/// Gives up our rekey of a Child SA in favor of the peer's simultaneous rekey, which may already be
/// complete. If the peer does not complete it in time, we rekey the Child SA again.
pub(crate) fn yield_to_peer_rekey(now: Nanos, sa: &mut IkeSa, old: Spi, made: Spi) {
    if sa.children.contains_key(&made) {
        mark_replaced(now, sa, old);
    } else if let Some(child) = sa.children.get_mut(&old) {
        child.rekey_at = Some(now.plus_ms(AWAITED_MS));
    }
}

/// Returns the payloads of a CREATE_CHILD_SA response that are still needed after the additional
/// key exchange.
fn choice(contents: &Payloads<'_>) -> Result<Chain, Malformed> {
    let mut chain = Chain::new();
    if asks_for_transport(contents) {
        use_transport(&mut chain);
    }
    chain.push(PayloadType::SA, Proposal::emit_all(&contents.proposals()?));
    chain.push(PayloadType::NONCE, contents.nonce()?.to_vec());
    if let Some(ke) = contents.key_exchange()? {
        chain.push(PayloadType::KE, ke.emit());
    }
    let (ts_i, ts_r) = contents.selectors()?;
    chain.push(PayloadType::TS_I, ts_i.to_vec());
    chain.push(PayloadType::TS_R, ts_r.to_vec());
    Ok(chain)
}

impl RecordWriter {
    pub(crate) fn child_follow_up(&mut self, under_way: &ChildFollowUp) {
        self.child_rekey(&under_way.asked);
        self.writer.u8(under_way.answer.0.0);
        self.bytes(&under_way.answer.1);
        self.bytes(under_way.key.to_bytes().as_bytes());
    }
}

impl RecordReader<'_> {
    pub(crate) fn child_follow_up(&mut self) -> Read<Pending> {
        let asked = self.child_rekey()?;
        let answer = (PayloadType(self.cursor.u8()?), self.bytes()?.to_vec());
        let kem = asked.suite.additional.ok_or(Malformed::Value)?;
        let key = KemKey::from_bytes(kem, self.bytes()?).map_err(|_| Malformed::Value)?;
        Ok(Pending::FollowUpChild(Box::new(ChildFollowUp { asked, answer, key })))
    }
}
