//! Child SA rekeys that we initiate (RFC 7296 sections 1.3.3, 2.8 and 2.8.1).

use std::sync::Arc;

use holdfast_crypto::{PrivateKey, SecretBytes};
use holdfast_ipsec::{ChildSaParameters, Selectors, Spi, TrafficSelector};
use holdfast_packet::Nanos;

use crate::addressing::transport_mode::{ModeAndSelectors, use_transport};
use crate::codec::{
    Chain, ExchangeType, Malformed, Notify, NotifyType, PayloadType, Payloads, Proposal,
    emit_selectors, parse_selectors,
};
use crate::context::{Outbox, SaContext};
use crate::exchanges::follow_up_child::yield_to_peer_rekey;
use crate::exchanges::init::draw_nonce;
use crate::exchanges::open_child::refusal_of;
use crate::policy::algorithm::ChildSuite;
use crate::policy::child_offers::ChildOffers;
use crate::policy::config::Connection;
use crate::sa::keys::{ChildKeys, Nonces};
use crate::sa::{ChildPhase, Collision, IkeSa, Pending, Phase, Task};
use crate::{EndReason, Outcome, Refusal};

/// Milliseconds before retrying a rekey after a temporary failure (RFC 7296 section 2.25).
pub(crate) const RETRY_TEMPORARY_MS: u64 = 10_000;
/// Milliseconds before retrying a rekey after a failure that is not temporary.
pub(crate) const RETRY_REFUSED_MS: u64 = 60_000;
/// Milliseconds of repeated TEMPORARY_FAILURE responses after which the peer's IKE SA state is
/// assumed to be out of sync with ours (RFC 7296 section 2.25: "several minutes").
const TEMPORARY_FAILURE_LIMIT_MS: u64 = 300_000;
/// The maximum number of consecutive retries of a request with another Diffie-Hellman group: the
/// IKE SA's group, the group that the peer asks for, and one more.
pub(crate) const GROUP_RETRIES_MAX: u8 = 3;

/// An IKE SA's history of failed rekeys, which can make us close that IKE SA. A new Child SA resets
/// the history.
#[derive(Debug, Default)]
pub(crate) struct RekeyFailures {
    /// Whether a Child SA expired without a replacement. Cleared when another Child SA is
    /// installed.
    pub(crate) has_child_expired: bool,
    /// The first and the latest time in the current series of TEMPORARY_FAILURE responses to our
    /// rekeys.
    temporary: Option<(Nanos, Nanos)>,
}

/// The state of our CREATE_CHILD_SA request for a new Child SA, which replaces the Child SA `old`
/// if that exists.
#[derive(Debug)]
pub(crate) struct ChildRekey {
    pub(crate) old: Spi,
    pub(crate) inbound: Spi,
    pub(crate) nonce: Vec<u8>,
    pub(crate) suite: ChildSuite,
    pub(crate) private: Option<Arc<PrivateKey>>,
    pub(crate) collision: Option<Collision<Spi>>,
}

impl IkeSa {
    /// Records a temporary failure of an IKE SA or Child SA rekey. If such failures persist, the
    /// peer is out of sync with us, and the IKE SA is closed so that the peer can reconnect.
    pub(crate) fn note_temporary_failure(&mut self, now: Nanos) {
        // A failure long ago does not count as part of the current series.
        let series = self.rekey_failures.temporary;
        let goes_on = series.filter(|(_, last)| now.ms_since(*last) < RETRY_REFUSED_MS);
        let since = goes_on.map_or(now, |(since, _)| since);
        self.rekey_failures.temporary = Some((since, now));
        if now.ms_since(since) >= TEMPORARY_FAILURE_LIMIT_MS {
            self.close();
        }
    }

    /// Closes the IKE SA if the peer responded with an invalid Diffie-Hellman public value (RFC
    /// 6989 section 2.5).
    pub(crate) fn close_on_invalid_public_value(&mut self, malformed: Malformed) {
        if malformed == Malformed::PublicValue {
            self.note_end(EndReason::ProtocolError);
            self.close();
        }
    }

    /// Closes an IKE SA whose last Child SA expired and could not be replaced (RFC 7296 section
    /// 2.8). Otherwise the peer would assume that it still has a tunnel.
    pub(crate) fn close_if_last_child_expired(&mut self) {
        let is_replacing = self.pending().and_then(Pending::child_request).is_some();
        if self.rekey_failures.has_child_expired && self.children.is_empty() && !is_replacing {
            self.note_end(EndReason::NotRekeyed);
            self.close();
        }
    }

    /// Starts deleting this IKE SA, unless it is already closing or has been rekeyed.
    pub(crate) fn close(&mut self) {
        if self.phase == Phase::Established {
            self.start_closing();
        }
    }

    pub(crate) fn start_child_rekey(&mut self, cx: &mut SaContext<'_>, old: Spi) {
        let Some(child) = self.children.get(&old).filter(|c| c.phase == ChildPhase::Installed)
        else {
            return;
        };
        if let Some(until) = self.is_being_replaced(cx.now, old) {
            return self.retry_child_rekey(cx.out, old, until);
        }
        let connection = cx.settings.connection(self.authenticated.connection());
        let Some(suite) = connection.and_then(|it| it.expected_suite(Some(child), self.suite))
        else {
            // Without a connection, there is no policy for the new SA.
            return self.retry_child_rekey(cx.out, old, cx.now.plus_ms(RETRY_REFUSED_MS));
        };
        let coverage = (child.parameters.mode, self.selectors_after(cx.settings, child));
        let mut chain = Chain::new();
        if !child.unknown_to_peer && !self.is_replaced_without_rekey(old) {
            chain.notify(&Notify::about_esp(NotifyType::REKEY_SA, &old.get().to_be_bytes()));
        }
        self.extend_lifetimes_during_rekey(cx);
        self.request_child(cx, old, suite, coverage, chain);
    }

    /// Sends an IKE request for a Child SA that replaces `old`. The request's payloads are appended
    /// to `chain`.
    pub(crate) fn request_child(
        &mut self,
        cx: &mut SaContext<'_>,
        old: Spi,
        suite: ChildSuite,
        (mode, selectors): ModeAndSelectors,
        mut chain: Chain,
    ) {
        let inbound = cx.child_spis().replacing(self, old);
        cx.sas.child_owners.insert(inbound, self.local_spi);
        let nonce = draw_nonce(cx.random);
        let key = suite.group.map(|group| cx.out.rekey_jobs.key_for_request(group, cx.random));
        let offers = self.child_offers(cx, old, suite).map(|offers| offers.proposals(inbound));
        if mode.is_transport() {
            use_transport(&mut chain);
        }
        chain.push(PayloadType::SA, Proposal::emit_all(&offers.unwrap_or_default()));
        chain.push(PayloadType::NONCE, nonce.clone());
        if let Some((private, public)) = &key {
            chain.key_exchange(private.group().transform_id(), public);
        }
        chain.push(PayloadType::TS_I, emit_selectors(&selectors.local));
        chain.push(PayloadType::TS_R, emit_selectors(&selectors.remote));
        let private = key.map(|(private, _)| private);
        let asked = ChildRekey { old, inbound, nonce, suite, private, collision: None };
        self.send_request(cx, ExchangeType::CreateChildSa, &chain, Pending::RekeyChild(asked));
    }

    /// Returns the proposals of a request that expects `suite` for a Child SA that replaces `old`.
    fn child_offers(&self, cx: &SaContext<'_>, old: Spi, suite: ChildSuite) -> Option<ChildOffers> {
        let connection = cx.settings.connection(self.authenticated.connection())?;
        Some(ChildOffers::new(connection, self.suite.group, suite, self.keeps_cipher(old, suite)))
    }

    /// Returns whether the Child SA `old` exists and has the cipher of `suite`.
    fn keeps_cipher(&self, old: Spi, suite: ChildSuite) -> bool {
        let old = self.children.get(&old);
        old.is_some_and(|old| old.parameters.inbound_key.algorithm() == suite.cipher)
    }

    /// Handles the peer's response to our request for a Child SA.
    pub(crate) fn child_rekeyed(
        &mut self,
        cx: &mut SaContext<'_>,
        mut asked: ChildRekey,
        contents: &Payloads<'_>,
    ) {
        cx.sas.child_owners.remove(&asked.inbound);
        if let Some(error) = contents.error() {
            return self.child_rekey_refused(cx, &asked, Some(error));
        }
        let offers = self.child_offers(cx, asked.old, asked.suite);
        let Some(suite) = offers.and_then(|it| it.chosen(&contents.proposals().ok()?)) else {
            return self.conclude_child_rekey(cx, asked, contents, Err(Malformed::Value));
        };
        asked.suite = suite;
        asked.private = asked.private.filter(|_| suite.group.is_some());
        match asked.suite.additional {
            Some(kem) => self.follow_up_child(cx, asked, kem, contents),
            None => self.conclude_child_rekey(cx, asked, contents, Ok(SecretBytes::default())),
        }
    }

    /// Finishes a Child SA request after its last key exchange has succeeded or failed.
    pub(crate) fn conclude_child_rekey(
        &mut self,
        cx: &mut SaContext<'_>,
        asked: ChildRekey,
        contents: &Payloads<'_>,
        additional: Result<SecretBytes, Malformed>,
    ) {
        let (old, inbound) = (asked.old, asked.inbound);
        let connection = cx.settings.connection_of(self);
        let made = additional.and_then(|additional| {
            let connection = connection.as_ref().ok_or(Malformed::Value)?;
            let made = self.finish_child_rekey(cx, connection, &asked, contents, &additional)?;
            Ok((connection, made))
        });
        match made {
            Ok((connection, (parameters, lowest))) => {
                let replaces_one = self.children.contains_key(&old);
                cx.out.counters.child_rekeys += u64::from(replaces_one);
                self.add_child(cx, connection, parameters, asked.suite, None);
                let kept = self.close_redundant_children(cx, &asked, &lowest);
                self.record_child(cx.out, inbound, kept);
                self.child_opened(cx, inbound);
            }
            Err(malformed) => {
                // The peer now has an SA that we cannot use, so delete it (RFC 7296 section 2.21).
                if self.is_opening(inbound) {
                    self.opening_failed(cx, inbound, Refusal::BadResponse);
                } else {
                    cx.out.counters.count(Refusal::BadResponse);
                    self.report_refused_rekey(cx, old, Refusal::BadResponse);
                }
                self.abandon_replacement(cx.now, old);
                self.close_on_invalid_public_value(malformed);
                self.tasks.insert(Task::CloseChild(inbound));
                self.retry_child_rekey(cx.out, old, cx.now.plus_ms(RETRY_REFUSED_MS));
            }
        }
    }

    /// Starts deleting the Child SAs that our successful rekey leaves over. If that is the new SA,
    /// returns the one that keeps the traffic, because the peer drops what arrives after our Delete.
    fn close_redundant_children(
        &mut self,
        cx: &mut SaContext<'_>,
        asked: &ChildRekey,
        lowest_nonce: &[u8],
    ) -> Option<Spi> {
        let (old, new, competing) = (asked.old, asked.inbound, asked.collision.as_ref());
        if self.children.get(&old).is_some_and(|child| child.unknown_to_peer) {
            self.remove_child(cx.out, cx.sas, old);
            return None;
        }
        if is_closing(self, old) {
            close_with_replacements(self, old, [Some(new), competing.map(|peers| peers.made)]);
            return None;
        }

        let kept = match competing.filter(|peers| *lowest_nonce < *peers.lowest) {
            Some(peers) => {
                yield_to_peer_rekey(cx.now, self, old, peers.made);
                Some(if self.children.contains_key(&peers.made) { peers.made } else { old })
            }
            None => self.judge_replacement(cx, old, new).then_some(old),
        };
        close(self, if kept.is_some() { new } else { old });
        kept
    }

    /// Handles the peer's refusal of a Child SA rekey or of a new Child SA. Without an `error`, the
    /// peer has ignored the request.
    pub(crate) fn child_rekey_refused(
        &mut self,
        cx: &mut SaContext<'_>,
        asked: &ChildRekey,
        error: Option<&Notify<'_>>,
    ) {
        let ChildRekey { old, suite, collision, .. } = asked;
        if let Some(peers) = collision {
            // The peer rekeyed the SA at the same time, so its new SA is kept (RFC 7296 section
            // 2.8.1).
            if is_closing(self, *old) {
                close_with_replacements(self, *old, [Some(peers.made)]);
            } else {
                yield_to_peer_rekey(cx.now, self, *old, peers.made);
            }
            return;
        }
        let connection = cx.settings.connection(self.authenticated.connection());
        let next = connection.zip(error);
        let (group, is_rekey) = (self.suite.group, self.keeps_cipher(*old, *suite));
        let next = next.and_then(|(it, error)| it.suite_after(*suite, error, group, is_rekey));
        let reason = error.map_or(Refusal::PeerUnresponsive, |error| refusal_of(error.kind));
        if !self.children.contains_key(old) {
            if !next.is_some_and(|next| self.retry_opening(asked, next)) {
                self.opening_failed(cx, asked.inbound, reason);
            }
            return;
        }
        match error.map(|error| error.kind) {
            // STATE_NOT_FOUND can mean that the peer failed over and lost a half-finished rekey.
            Some(NotifyType::TEMPORARY_FAILURE | NotifyType::STATE_NOT_FOUND)
                if !self.is_postponed_too_often(Some(*old)) =>
            {
                self.note_temporary_failure(cx.now);
                self.retry_child_rekey(cx.out, *old, cx.now.plus_ms(RETRY_TEMPORARY_MS));
            }
            // The peer requested this SA but has not received our response yet. It will retransmit.
            Some(NotifyType::CHILD_SA_NOT_FOUND) if peer_may_not_know(self, *old) => {
                self.retry_child_rekey(cx.out, *old, cx.now.plus_ms(RETRY_TEMPORARY_MS));
            }
            Some(NotifyType::CHILD_SA_NOT_FOUND) => {
                cx.out.counters.count(Refusal::ChildSaNotFound);
                match self.children.get_mut(old) {
                    // Request a new SA without REKEY_SA, and remove the old SA once the new one
                    // exists.
                    Some(child) if !child.unknown_to_peer => {
                        child.unknown_to_peer = true;
                        self.tasks.insert(Task::RekeyChild(*old));
                    }
                    _ => self.retry_child_rekey(cx.out, *old, cx.now.plus_ms(RETRY_REFUSED_MS)),
                }
            }
            _ if next.is_some_and(|next| self.retry_with_suite(*old, next)) => {}
            _ => self.child_rekey_failed(cx, *old, reason),
        }
    }

    /// Postpones a rekey that the peer has refused for `reason`, or leaves it to a client.
    fn child_rekey_failed(&mut self, cx: &mut SaContext<'_>, old: Spi, reason: Refusal) {
        let is_mismatch = reason == Refusal::NoProposal;
        // The remembered key exchanges no longer work, so the next attempt starts from scratch.
        if is_mismatch && let Some(child) = self.children.get_mut(&old) {
            (child.group, child.additional) = (None, None);
        }
        if (is_mismatch || reason == Refusal::SelectorsUnacceptable)
            && self.replace_without_rekey(old)
        {
            return;
        }
        cx.out.counters.count(Refusal::RekeyRefused);
        if reason != Refusal::InvalidKe {
            cx.out.counters.count(Refusal::BadResponse);
        }
        let scheduled = self.abandon_replacement(cx.now, old);
        let is_optional = scheduled.is_some();
        let is_client = self.leave_child_rekey_to_client(cx, old, scheduled);
        // Many clients refuse every rekey, and nothing needs to be fixed for them.
        if !is_client || is_optional || is_mismatch || reason == Refusal::InvalidKe {
            self.report_refused_rekey(cx, old, reason);
        }
        if !is_client {
            self.retry_child_rekey(
                cx.out,
                old,
                scheduled.unwrap_or(cx.now.plus_ms(RETRY_REFUSED_MS)),
            );
            let needs_login = is_mismatch && !is_optional;
            cx.out.outcomes.extend(needs_login.then_some(Outcome::NoCommonGroup(self.local_spi)));
        }
    }

    /// Schedules another rekey attempt for a Child SA.
    fn retry_child_rekey(&mut self, out: &mut Outbox, spi: Spi, at: Nanos) {
        if let Some(child) = self.children.get_mut(&spi) {
            child.rekey_at = Some(at);
            child.group_retries = 0;
            out.outcomes.push_back(Outcome::ChildNotRekeyed(spi));
        }
    }

    /// Handles the peer's deletion of the Child SA `made`. If that was to replace an SA which still
    /// exists, the peer will not delete the old SA, so it needs another rekey. The peer may have lost a
    /// collision with a request that a stale record lacks, or have failed to install the new SA.
    pub(crate) fn undo_peer_rekey(&mut self, cx: &mut SaContext<'_>, made: Spi) {
        let in_use = self.children.get(&made).filter(|it| it.phase == ChildPhase::Installed);
        let Some(old) = in_use.and_then(|it| it.replaces) else { return };
        if let Some(child) =
            self.children.get_mut(&old).filter(|it| it.phase == ChildPhase::Replaced)
        {
            child.phase = ChildPhase::Installed;
            self.retry_child_rekey(cx.out, old, cx.now.plus_ms(RETRY_TEMPORARY_MS));
        }
    }

    /// Retries a refused Child SA rekey with the key exchanges of `suite`, unless that has been
    /// tried too often. Returns whether it does.
    fn retry_with_suite(&mut self, spi: Spi, suite: ChildSuite) -> bool {
        let child = self.children.get_mut(&spi);
        let Some(child) = child.filter(|child| child.group_retries < GROUP_RETRIES_MAX) else {
            return false;
        };
        (child.group, child.additional) = (suite.group, suite.additional);
        child.group_retries = child.group_retries.saturating_add(1);
        self.tasks.insert(Task::RekeyChild(spi));
        true
    }

    /// Validates the response to our Child SA request and derives the new SA's keys. Also returns
    /// the lower of the two nonces, which resolves rekey collisions.
    fn finish_child_rekey(
        &self,
        cx: &SaContext<'_>,
        connection: &Connection,
        asked: &ChildRekey,
        contents: &Payloads<'_>,
        additional: &SecretBytes,
    ) -> Result<(ChildSaParameters, Vec<u8>), Malformed> {
        let ChildRekey { inbound, nonce, suite, private, .. } = asked;
        let outbound_spi = accepted_spi(suite, &contents.proposals()?)?;
        let nonce_r = contents.nonce()?;
        let shared = match (private, contents.key_exchange()?) {
            (None, _) => None,
            (Some(private), Some(ke)) if ke.group == private.group().transform_id() => {
                Some(cx.out.rekey_jobs.agree(private, ke.public).ok_or(Malformed::PublicValue)?)
            }
            (Some(_), _) => return Err(Malformed::Missing(PayloadType::KE.0)),
        };
        let nonces = Nonces { i: nonce, r: nonce_r };
        let (prf, d) = (self.suite.prf, &self.keys.d);
        let keys =
            ChildKeys::derive(prf, d, suite.cipher, shared.as_ref(), additional.as_bytes(), nonces)
                .map_err(|_| Malformed::Value)?;
        let old = self.children.get(&asked.old);
        let held = old.map_or(&[][..], |old| &old.parameters.selectors.remote);
        let wider = old.and_then(|old| connection.keeping(&old.parameters.selectors));
        let allowing = wider.as_ref().unwrap_or(connection);
        let coverage = self.accepted_coverage(cx.settings, cx.sas, allowing, contents, held)?;
        connection.configured_part(&coverage.1).ok_or(Malformed::Value)?;
        let (spis, keys) = ([*inbound, outbound_spi], [keys.from_responder, keys.from_initiator]);
        let parameters =
            self.child_parameters(cx.settings, connection, spis, keys, suite.esn, coverage);
        Ok((parameters, nonces.lowest().to_vec()))
    }
}

/// Returns the peer's SPI after checking that its response has exactly this suite.
pub(crate) fn accepted_spi(suite: &ChildSuite, chosen: &[Proposal]) -> Result<Spi, Malformed> {
    let [chosen] = chosen else { return Err(Malformed::Value) };
    let unchanged = chosen.is_unchanged(&suite.proposal(chosen.number, chosen.spi.clone()));
    let spi = chosen.spi.as_slice().try_into().map(u32::from_be_bytes);
    match spi.map(Spi::new) {
        Ok(Ok(spi)) if unchanged => Ok(spi),
        _ => Err(Malformed::Value),
    }
}

/// Returns the traffic selectors in the peer's response to our Child SA request. They are checked
/// against the current policy, not against the old SA: a peer should not narrow them in a rekey,
/// but doing so is harmless.
pub(crate) fn accepted_selectors(
    connection: &Connection,
    contents: &Payloads<'_>,
) -> Result<Selectors, Malformed> {
    let (ts_i, ts_r) = contents.selectors()?;
    let selectors = Selectors { local: parse_selectors(ts_i)?, remote: parse_selectors(ts_r)? };
    if connection.covers(&selectors) { Ok(selectors) } else { Err(Malformed::Value) }
}

/// Returns whether `chosen` is not empty and each of its traffic selectors is covered by a selector
/// in `allowed`.
pub(crate) fn within(chosen: &[TrafficSelector], allowed: &[TrafficSelector]) -> bool {
    !chosen.is_empty() && chosen.iter().all(|chosen| allowed.iter().any(|own| own.covers(chosen)))
}

/// Returns whether the peer created this Child SA by a rekey and has not deleted the old SA yet.
fn peer_may_not_know(sa: &IkeSa, spi: Spi) -> bool {
    let replaces = sa.children.get(&spi).and_then(|child| child.replaces);
    replaces.is_some_and(|old| sa.children.contains_key(&old))
}

pub(crate) fn is_closing(sa: &IkeSa, spi: Spi) -> bool {
    sa.children.get(&spi).is_some_and(|child| child.phase == ChildPhase::Closing)
}

/// Closes a Child SA that was marked for deletion during its rekey, together with its replacements.
fn close_with_replacements(sa: &mut IkeSa, old: Spi, heirs: impl IntoIterator<Item = Option<Spi>>) {
    heirs.into_iter().flatten().chain([old]).for_each(|spi| close(sa, spi));
}

/// Marks a Child SA as closing and queues its deletion.
pub(crate) fn close(sa: &mut IkeSa, spi: Spi) {
    if let Some(child) = sa.children.get_mut(&spi) {
        child.phase = ChildPhase::Closing;
        child.rekey_at = None;
        sa.tasks.insert(Task::CloseChild(spi));
    }
}
