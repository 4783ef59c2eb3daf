//! Rekeying an IKE SA with an additional key exchange (RFC 9370 section 2.2.4). The IKE SA that
//! CREATE_CHILD_SA negotiated is created only after the IKE_FOLLOWUP_KE exchange.
//!
//! ```text
//!   we initiate:     CREATE_CHILD_SA --> Pending::FollowUp --IKE_FOLLOWUP_KE--> IkeSa
//!                                        replicated: a new owner continues
//!   peer initiates:  CREATE_CHILD_SA --> AwaitedFollowUp --IKE_FOLLOWUP_KE--> IkeSa
//!                                        not replicated: a new owner responds with
//!                                        STATE_NOT_FOUND, and the peer starts over
//! ```
//!
//! Two such rekeys never collide: while ours is in progress, the peer's is refused temporarily.

use holdfast_crypto::{Kem, KemKey, Random, SecretBytes};
use holdfast_packet::Nanos;
use rand_core::Rng;

use crate::codec::{
    Chain, ExchangeType, KeyExchange, Malformed, Notify, NotifyType, PayloadType, Payloads,
};
use crate::context::SaContext;
use crate::exchanges::child_negotiation::ChildRefusal;
use crate::exchanges::create_child::TEMPORARY_FAILURE;
use crate::exchanges::follow_up_child::PendingChildSa;
use crate::exchanges::message::Message;
use crate::exchanges::rekey_ike::{IkeRekey, accepted_rekey};
use crate::overload::rekey_job::RekeyJobs;
use crate::persist::record::{Read, RecordReader, RecordWriter};
use crate::policy::algorithm::IkeSuite;
use crate::sa::{Fate, IkeSa, Pending, Phase, Task};
use crate::{IkeSpi, Refusal};

/// The timeout for the peer's IKE_FOLLOWUP_KE request, in milliseconds. RFC 9370 section 2.2.4
/// suggests 5 to 20 seconds.
pub(crate) const AWAITED_MS: u64 = 20_000;

/// An SA that the peer's CREATE_CHILD_SA negotiated and that still needs its additional key
/// exchange.
#[derive(Debug)]
pub(crate) enum PendingSa {
    Ike(PendingIkeSa),
    Child(Box<PendingChildSa>),
}

/// The SPIs, algorithms, nonces and secret that CREATE_CHILD_SA negotiated for a rekeyed IKE SA,
/// which may still need an additional key exchange.
#[derive(Debug)]
pub(crate) struct PendingIkeSa {
    pub(crate) local: IkeSpi,
    pub(crate) remote: u64,
    pub(crate) suite: IkeSuite,
    pub(crate) nonce_i: Vec<u8>,
    pub(crate) nonce_r: Vec<u8>,
    /// The Diffie-Hellman secret of an IKE SA rekey, which precedes the additional key exchange.
    pub(crate) shared: SecretBytes,
}

/// Our outstanding IKE_FOLLOWUP_KE request, with the private key for decapsulating the response.
#[derive(Debug)]
pub(crate) struct FollowUp {
    halfway: PendingIkeSa,
    key: KemKey,
}

/// The state kept while we wait for the peer's IKE_FOLLOWUP_KE request.
#[derive(Debug)]
pub(crate) struct AwaitedFollowUp {
    pub(crate) halfway: PendingSa,
    /// The ADDITIONAL_KEY_EXCHANGE data that the peer must echo to identify the exchange.
    link: [u8; 8],
    pub(crate) until: Nanos,
}

impl IkeSa {
    /// Returns whether we are rekeying this IKE SA with an additional key exchange. The peer's
    /// rekeys are refused meanwhile.
    pub(crate) fn rekeying_in_two_steps(&self) -> bool {
        match self.pending() {
            Some(Pending::RekeyIke(asked)) => asked.suite.additional.is_some(),
            Some(Pending::FollowUp(_)) => true,
            _ => false,
        }
    }

    /// Stores the SA that the peer's CREATE_CHILD_SA negotiated until its IKE_FOLLOWUP_KE exchange,
    /// and appends the ADDITIONAL_KEY_EXCHANGE notification.
    pub(crate) fn await_follow_up(
        &mut self,
        random: &mut Random,
        now: Nanos,
        halfway: PendingSa,
        chain: &mut Chain,
    ) -> Result<(), ChildRefusal> {
        if self.rekeying_ike() {
            return Err(TEMPORARY_FAILURE);
        }
        let link = random.next_u64().to_be_bytes();
        chain.notify(&Notify::new(NotifyType::ADDITIONAL_KEY_EXCHANGE, &link));
        self.awaited_follow_up =
            Some(Box::new(AwaitedFollowUp { halfway, link, until: now.plus_ms(AWAITED_MS) }));
        Ok(())
    }

    /// Answers IKE_FOLLOWUP_KE, and creates the IKE SA or Child SA that it completes.
    pub(crate) fn answer_follow_up(
        &mut self,
        cx: &mut SaContext<'_>,
        message: Message<'_>,
    ) -> Fate {
        let link =
            message.payloads.notify(NotifyType::ADDITIONAL_KEY_EXCHANGE).map(|notify| notify.data);
        let awaited = self.awaited_follow_up.take();
        let awaited = awaited.filter(|it| link == Some(it.link.as_slice()) && cx.now <= it.until);
        let Some(awaited) = awaited else {
            cx.out.counters.count(Refusal::UnexpectedExchange);
            let notify = Notify::new(NotifyType::STATE_NOT_FOUND, &[]);
            return self.respond_notify(cx, message, &notify);
        };
        let halfway = match awaited.halfway {
            PendingSa::Ike(halfway) => halfway,
            PendingSa::Child(half) => {
                return self.answer_child_follow_up(cx, message, *half);
            }
        };
        if self.phase != Phase::Established || self.changing_children() || self.rekeying_ike() {
            cx.out.counters.count(Refusal::TemporaryFailure);
            let notify = Notify::new(NotifyType::TEMPORARY_FAILURE, &[]);
            return self.respond_notify(cx, message, &notify);
        }
        let Some((chain, secret)) = encapsulate(cx.random, halfway.suite.additional, message)
        else {
            return self.refuse_syntax(cx, message);
        };
        let Ok(mut new) = self.successor(cx, &halfway, false, secret.as_bytes()) else {
            return self.refuse_syntax(cx, message);
        };
        self.respond(cx, message, &chain);
        cx.out.counters.ike_rekeys += 1;
        self.hand_over_to(cx, &mut new);
        cx.sas.keep(cx.out, new);
        Fate::Keep
    }

    /// Handles the CREATE_CHILD_SA response to our rekey, and starts the additional key exchange.
    pub(crate) fn follow_up(
        &mut self,
        cx: &mut SaContext<'_>,
        asked: IkeRekey,
        contents: &Payloads<'_>,
    ) {
        let (halfway, link) = match halfway(&cx.out.rekey_jobs, asked, contents) {
            Ok(agreed) => agreed,
            Err(malformed) => {
                self.close_on_invalid_public_value(malformed);
                return self.ike_rekey_failed(cx, contents, None);
            }
        };
        let Some(kem) = halfway.suite.additional else { return };
        let key = KemKey::generate(kem, cx.random);
        let mut chain = Chain::new();
        chain.key_exchange(kem.transform_id(), &key.public_bytes());
        chain.notify(&Notify::new(NotifyType::ADDITIONAL_KEY_EXCHANGE, link));
        let pending = Pending::FollowUp(Box::new(FollowUp { halfway, key }));
        self.send_request(cx, ExchangeType::FollowUpKe, &chain, pending);
    }

    /// Handles the IKE_FOLLOWUP_KE response to our rekey, and creates the new IKE SA.
    pub(crate) fn followed_up(
        &mut self,
        cx: &mut SaContext<'_>,
        under_way: &FollowUp,
        contents: &Payloads<'_>,
    ) {
        let FollowUp { halfway, key } = under_way;
        let expected = halfway.suite.additional.map(|kem| kem.transform_id());
        let ke = contents.key_exchange().ok().flatten();
        let ke = ke.filter(|ke| Some(ke.group) == expected && contents.error().is_none());
        let secret = ke.and_then(|ke| key.decapsulate(ke.public).ok());
        let new = secret.and_then(|it| self.successor(cx, halfway, true, it.as_bytes()).ok());
        let Some(mut new) = new else { return self.ike_rekey_failed(cx, contents, None) };
        cx.out.counters.ike_rekeys += 1;
        self.hand_over_to(cx, &mut new);
        self.lifetime.cancel_rekey();
        self.tasks.insert(Task::CloseIke);
        cx.sas.keep(cx.out, new);
    }
}

/// Performs the responder's side of the key exchange in an IKE_FOLLOWUP_KE request. Returns the
/// response payloads and the shared secret, or `None` unless the request has a valid key for `kem`.
pub(crate) fn encapsulate(
    random: &mut Random,
    kem: Option<Kem>,
    request: Message<'_>,
) -> Option<(Chain, SecretBytes)> {
    let ke = request.payloads.key_exchange().ok()??;
    let kem = kem.filter(|kem| kem.transform_id() == ke.group)?;
    let (ciphertext, secret) = kem.encapsulate(ke.public, random).ok()?;
    let ke = KeyExchange { public: &ciphertext, ..ke };
    Some((Chain::single(PayloadType::KE, ke.emit()), secret))
}

/// Validates the response to our CREATE_CHILD_SA request. Returns the negotiated IKE SA, and the
/// ADDITIONAL_KEY_EXCHANGE data to echo in the next request.
fn halfway<'a>(
    jobs: &RekeyJobs,
    asked: IkeRekey,
    contents: &'a Payloads<'_>,
) -> Result<(PendingIkeSa, &'a [u8]), Malformed> {
    let IkeRekey { spi: local, nonce: nonce_i, suite, private, .. } = asked;
    let (remote, ke) = accepted_rekey(&suite, contents)?;
    let link = contents.notify(NotifyType::ADDITIONAL_KEY_EXCHANGE).ok_or(Malformed::Value)?;
    let shared = jobs.agree(&private, ke.public).ok_or(Malformed::PublicValue)?;
    let nonce_r = contents.nonce()?.to_vec();
    Ok((PendingIkeSa { local, remote, suite, nonce_i, nonce_r, shared }, link.data))
}

impl RecordWriter {
    pub(crate) fn follow_up(&mut self, under_way: &FollowUp) {
        let FollowUp { halfway, key } = under_way;
        self.writer.u64(halfway.local.0).u64(halfway.remote);
        self.suite(&halfway.suite);
        self.bytes(&halfway.nonce_i);
        self.bytes(&halfway.nonce_r);
        self.bytes(halfway.shared.as_bytes());
        self.bytes(key.to_bytes().as_bytes());
    }
}

impl RecordReader<'_> {
    pub(crate) fn follow_up(&mut self) -> Read<Pending> {
        let (local, remote) = (IkeSpi(self.cursor.u64()?), self.cursor.u64()?);
        let suite = self.suite()?;
        let (nonce_i, nonce_r) = (self.bytes()?.to_vec(), self.bytes()?.to_vec());
        let shared = SecretBytes::from(self.bytes()?);
        let kem = suite.additional.ok_or(Malformed::Value)?;
        let key = KemKey::from_bytes(kem, self.bytes()?).map_err(|_| Malformed::Value)?;
        let halfway = PendingIkeSa { local, remote, suite, nonce_i, nonce_r, shared };
        Ok(Pending::FollowUp(Box::new(FollowUp { halfway, key })))
    }
}
