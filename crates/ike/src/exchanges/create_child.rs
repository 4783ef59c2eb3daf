//! The responder side of CREATE_CHILD_SA, which creates or rekeys a Child SA (RFC 7296 sections 1.3
//! and 2.8).

use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::Refusal;
use crate::codec::{Chain, Notify, NotifyType, Payloads, Protocol};
use crate::context::{Outbox, SaContext};
use crate::exchanges::child_negotiation::{ChildRefusal, NO_PROPOSAL};
use crate::exchanges::init::draw_nonce;
use crate::exchanges::message::Message;
use crate::policy::config::Connection;
use crate::policy::per_worker::MAX_QUEUE;
use crate::sa::keys::Nonces;
use crate::sa::{ChildPhase, Collision, Fate, IkeSa, Pending, Phase, SaTable, Task};

/// The time, in milliseconds, that a peer has to delete the old SA after a rekey before we delete
/// it. This is longer than peers retransmit a request, because a peer does not know the new SA
/// until it receives our response.
pub(crate) const REPLACED_MS: u64 = 300_000;

/// A Child SA request that waits for liveness checks of the peers that hold the requested inner
/// addresses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AddressConflict {
    message_id: u32,
    since: Nanos,
}

impl IkeSa {
    pub(crate) fn answer_create_child_sa(
        &mut self,
        cx: &mut SaContext<'_>,
        message: Message<'_>,
    ) -> Fate {
        let Message { payloads: contents, .. } = message;
        let mut chain = Chain::new();
        let before = cx.out.step.datagrams.len();
        let outcome = match contents.proposals() {
            Err(malformed) => Err(malformed.into()),
            Ok(_) if self.is_over_share(cx, contents) => {
                Err(ChildRefusal::new(NotifyType::TEMPORARY_FAILURE, Refusal::SaLimit))
            }
            Ok(offers) => {
                let of_ike = offers.iter().any(|offer| offer.protocol == Some(Protocol::Ike));
                let uncharged = (!cx.out.rekey_jobs.has_answer()).then_some(contents);
                cx.sas.charge_exchange(cx.now, self, uncharged, of_ike);
                if of_ike {
                    self.answer_ike_rekey(cx, contents, &offers, &mut chain)
                } else {
                    self.answer_child_request(cx, contents, &mut chain)
                }
            }
        };
        match outcome {
            Ok(()) => {
                let early = cx.out.step.datagrams.split_off(before);
                self.respond(cx, message, &chain);
                // A new IKE SA may send a request at once. That request must follow the response
                // from which the peer learns of the SA.
                cx.out.step.datagrams.extend(early);
                Fate::Keep
            }
            Err(ChildRefusal::Syntax) => self.refuse_syntax(cx, message),
            Err(ChildRefusal::Later) => Fate::Keep,
            Err(ChildRefusal::Notify(kind, refusal, data)) => {
                cx.out.counters.count(refusal);
                self.report_refused_child(cx, refusal, contents);
                // The SPI the peer asked about goes back in the SPI field (section 2.25).
                let notify = if kind == NotifyType::CHILD_SA_NOT_FOUND {
                    Notify::about_esp(kind, &data)
                } else {
                    Notify::new(kind, &data)
                };
                self.respond_notify(cx, message, &notify)
            }
        }
    }

    fn answer_child_request(
        &mut self,
        cx: &mut SaContext<'_>,
        contents: &Payloads<'_>,
        chain: &mut Chain,
    ) -> Result<(), ChildRefusal> {
        let nonce_i = contents.nonce()?;
        let ke = contents.key_exchange()?;
        // Android ends its tunnel if the rekey that follows a move is refused. It refuses our own
        // rekey while it waits, so the two do not conflict.
        let must_succeed = self.mobike && contents.notify(NotifyType::REKEY_SA).is_some();
        if self.phase != Phase::Established || self.rekeying_ike() && !must_succeed {
            return Err(TEMPORARY_FAILURE);
        }
        let rekeyed = rekeyed_child(self, contents);
        if must_succeed && rekeyed.is_err() && self.reserved_spi().is_some() {
            // The peer may mean the SA that we have requested, if its response was lost.
            self.hold.iter_mut().for_each(|hold| hold.release(cx.now));
            return Err(ChildRefusal::Later);
        }
        let rekeyed = rekeyed?;
        if rekeyed.is_none() && !self.has_room() {
            let of_processor = contents.notify(NotifyType::SA_RESOURCE_INFO).is_some();
            let no_more = ChildRefusal::new(NotifyType::NO_ADDITIONAL_SAS, Refusal::SaLimit);
            return Err(if of_processor { MAX_QUEUE } else { no_more });
        }
        let connection = cx.settings.connection_of(self).ok_or(NO_PROPOSAL)?;
        if rekeyed.is_some_and(|old| self.is_completing(old)) {
            return Err(TEMPORARY_FAILURE);
        }
        let is_early = cx.sas.is_partial && rekeyed.is_none();
        if is_early || self.child_waits(cx, &connection, contents) {
            return Err(ChildRefusal::Later);
        }
        let agreed = self.agree_child(cx, &connection, contents, Some(ke), rekeyed)?;
        match rekeyed {
            Some(old) => self.withdraw_replacements(cx.out, cx.sas, old),
            None => self.check_siblings(cx.settings, &agreed.coverage.1, agreed.per_worker)?,
        }
        let nonce_r = draw_nonce(cx.random);
        let nonces = Nonces { i: nonce_i, r: &nonce_r };
        if agreed.suite.additional.is_some() {
            return self.await_child(cx, &connection, agreed, nonces, chain);
        }

        let made = self.answer_child(cx, &connection, agreed, nonces, Some(&nonce_r), chain);
        if let (Some(old), Some(made)) = (rekeyed, made) {
            cx.out.counters.child_rekeys += 1;
            note_rekey(cx.now, self, old, Collision { made, lowest: nonces.lowest().to_vec() });
        }
        Ok(())
    }

    /// Returns whether a CREATE_CHILD_SA request must wait for liveness checks of the peers that
    /// hold the requested inner addresses.
    fn child_waits(
        &mut self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        contents: &Payloads<'_>,
    ) -> bool {
        let id = self.window.expected_request();
        let mut since = self.address_conflict.filter(|it| it.message_id == id).map(|it| it.since);
        let wanted = self.wanted_selectors(cx, connection, contents);
        let waits = self.waits_for_holders(cx, connection, &wanted, &mut since);
        self.address_conflict = since.map(|since| AddressConflict { message_id: id, since });
        waits
    }

    /// Deletes the earlier replacements of a Child SA that the peer is rekeying again. The peer has
    /// abandoned its earlier request and does not know the SA that it created. No traffic was sent
    /// on that SA yet.
    fn withdraw_replacements(&mut self, out: &mut Outbox, sas: &mut SaTable, old: Spi) {
        let earlier = self.children.iter().filter(|(_, child)| child.replaces == Some(old));
        for spi in earlier.map(|(spi, _)| *spi).collect::<Vec<_>>() {
            self.withdraw_child(out, sas, spi);
        }
    }
}

pub(crate) const TEMPORARY_FAILURE: ChildRefusal =
    ChildRefusal::new(NotifyType::TEMPORARY_FAILURE, Refusal::TemporaryFailure);

/// Returns the Child SA that the REKEY_SA notification refers to, or `None` without such a
/// notification.
fn rekeyed_child(sa: &IkeSa, contents: &Payloads<'_>) -> Result<Option<Spi>, ChildRefusal> {
    let Some(notify) = contents.notify(NotifyType::REKEY_SA) else { return Ok(None) };
    let found = notify.esp_spi().and_then(|spi| sa.child_by_outbound(spi));
    let Some((spi, child)) = found.and_then(|spi| Some((spi, sa.children.get(&spi)?))) else {
        // Exactly four bytes are echoed, whatever length the peer sent.
        let spi = notify.esp_spi().unwrap_or_default().to_be_bytes().to_vec();
        let kind = NotifyType::CHILD_SA_NOT_FOUND;
        return Err(ChildRefusal::Notify(kind, Refusal::ChildSaNotFound, spi));
    };
    if child.phase == ChildPhase::Closing {
        return Err(TEMPORARY_FAILURE);
    }
    Ok(Some(spi))
}

/// Records that the peer has rekeyed a Child SA. The peer should delete the old SA, and we delete
/// it otherwise. If we are rekeying it at the same time, the nonces decide later which new SA is
/// kept (RFC 7296 section 2.8.1).
pub(crate) fn note_rekey(now: Nanos, sa: &mut IkeSa, old: Spi, made: Collision<Spi>) {
    if let Some(Pending::RekeyChild(ours)) = sa.pending_mut()
        && ours.old == old
    {
        ours.collision = Some(made);
        return;
    }
    mark_replaced(now, sa, old);
}

/// Marks a Child SA as rekeyed by the peer, which is responsible for deleting it.
///
/// The SA must not be rekeyed again, or a new owner would create a second replacement. It is kept
/// beyond its lifetime if necessary, because the peer knows no other SA until our response arrives.
pub(crate) fn mark_replaced(now: Nanos, sa: &mut IkeSa, old: Spi) {
    sa.tasks.remove(&Task::RekeyChild(old));
    if let Some(child) = sa.children.get_mut(&old) {
        child.phase = ChildPhase::Replaced;
        child.rekey_at = None;
        child.life_ends_at = child.life_ends_at.or(child.expire_at);
        child.expire_at = Some(now.plus_ms(REPLACED_MS));
    }
}
