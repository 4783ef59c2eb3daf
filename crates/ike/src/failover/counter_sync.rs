//! Counter synchronization (RFC 6311), as the peer of a cluster that has failed over.
//!
//! Holdfast begins no synchronization, because a new owner has the exact Message IDs and sequence
//! numbers. It only completes a request that an earlier release has recorded and left unanswered.

use holdfast_ipsec::Spi;
use rand_core::Rng;

use crate::codec::{Chain, Cursor, ExchangeType, Malformed, Notify, NotifyType, Payloads, Writer};
use crate::context::{Outbox, SaContext};
use crate::exchanges::message::Message;
use crate::exchanges::rekey_child::ChildRekey;
use crate::exchanges::window::INFORMATIONAL;
use crate::persist::record::{Read, RecordReader, RecordWriter};
use crate::sa::{IkeSa, Outstanding, Pending, Phase, SaTable, Task};
use crate::{Outcome, Refusal};

/// The synchronization capabilities that both ends of an IKE SA announced (RFC 6311 section 5).
/// They are part of the IKE SA's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncSupport {
    /// Whether IKEV2_MESSAGE_ID_SYNC_SUPPORTED was announced.
    pub message_id: bool,
    /// Whether IPSEC_REPLAY_COUNTER_SYNC_SUPPORTED was announced.
    pub replay_counter: bool,
}

impl SyncSupport {
    /// Support for neither kind of RFC 6311 counter synchronization.
    pub const NONE: Self = Self { message_id: false, replay_counter: false };
    /// Support for both Message ID and replay counter synchronization.
    pub const BOTH: Self = Self { message_id: true, replay_counter: true };

    /// Returns the RFC 6311 synchronization capabilities that an IKE_AUTH message announces.
    pub(crate) fn announced(contents: &Payloads<'_>) -> Self {
        let says = |kind| contents.notify(kind).is_some();
        Self {
            message_id: says(NotifyType::IKEV2_MESSAGE_ID_SYNC_SUPPORTED),
            replay_counter: says(NotifyType::IPSEC_REPLAY_COUNTER_SYNC_SUPPORTED),
        }
    }

    /// Appends the notifications that announce these RFC 6311 synchronization capabilities.
    pub(crate) fn append(self, chain: &mut Chain) {
        if self.message_id {
            chain.notify(&Notify::new(NotifyType::IKEV2_MESSAGE_ID_SYNC_SUPPORTED, &[]));
        }
        if self.replay_counter {
            chain.notify(&Notify::new(NotifyType::IPSEC_REPLAY_COUNTER_SYNC_SUPPORTED, &[]));
        }
    }

    /// Returns the RFC 6311 synchronization capabilities that both sides have. A responder
    /// announces only what the initiator announced.
    pub(crate) const fn and(self, other: Self) -> Self {
        Self {
            message_id: self.message_id && other.message_id,
            replay_counter: self.replay_counter && other.replay_counter,
        }
    }
}

/// The state of an IKE SA's counter synchronization after a failover (RFC 6311).
#[derive(Debug, Default)]
pub(crate) struct SyncState {
    support: SyncSupport,
    /// The next Message ID that the peer proposed (M1 in RFC 6311) in its last synchronization
    /// request. It only grows, because a request that does not exceed it is a replay.
    last_proposed: Option<u32>,
}

impl SyncState {
    /// Creates the RFC 6311 synchronization state of a new IKE SA whose ends both have the
    /// capabilities in `support`.
    pub(crate) const fn new(support: SyncSupport) -> Self {
        Self { support, last_proposed: None }
    }

    pub(crate) const fn support(&self) -> SyncSupport {
        self.support
    }

    /// Writes the RFC 6311 synchronization state to an IKE SA record. The state was added in record
    /// format 2.
    pub(crate) fn write(&self, out: &mut RecordWriter) {
        out.writer.u8(self.support.message_id.into()).u8(self.support.replay_counter.into());
        out.optional(self.last_proposed, |out, message_id| {
            out.writer.u32(message_id);
        });
    }

    pub(crate) fn read(input: &mut RecordReader<'_>) -> Read<Self> {
        let support = SyncSupport { message_id: input.flag()?, replay_counter: input.flag()? };
        let last_proposed = if input.flag()? { Some(input.cursor.u32()?) } else { None };
        Ok(Self { support, last_proposed })
    }
}

/// The data of an IKEV2_MESSAGE_ID_SYNC notification (RFC 6311 section 6.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MessageIdSync {
    pub(crate) nonce: [u8; 4],
    /// EXPECTED_SEND_REQ_MESSAGE_ID: the Message ID of the sender's next request.
    pub(crate) send: u32,
    /// EXPECTED_RECV_REQ_MESSAGE_ID: the Message ID of the next request that the sender expects.
    pub(crate) receive: u32,
}

impl MessageIdSync {
    /// The length in bytes of the data of an IKEV2_MESSAGE_ID_SYNC notification.
    pub(crate) const LEN: usize = 12;

    pub(crate) fn parse(data: &[u8]) -> Result<Self, Malformed> {
        let mut cursor = Cursor::new(data);
        let nonce = cursor.u32()?.to_be_bytes();
        let sync = Self { nonce, send: cursor.u32()?, receive: cursor.u32()? };
        cursor.finish()?;
        Ok(sync)
    }

    pub(crate) fn emit(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.bytes(&self.nonce).u32(self.send).u32(self.receive);
        writer.into_bytes()
    }

    fn of(contents: &Payloads<'_>) -> Option<Self> {
        Self::parse(contents.notify(NotifyType::IKEV2_MESSAGE_ID_SYNC)?.data).ok()
    }
}

impl IkeSa {
    /// Returns whether the Child SAs use extended sequence numbers (ESN). Returns `None` if there
    /// are no Child SAs, or if they are mixed, because one delta cannot serve both kinds (RFC 6311
    /// section 6.4).
    pub(crate) fn uniform_esn(&self) -> Option<bool> {
        let mut widths = self.children.values().map(|child| child.parameters.esn);
        let first = widths.next()?;
        widths.all(|esn| esn == first).then_some(first)
    }

    /// Returns the highest IKE Message ID seen in a request from the peer, including those proposed
    /// in earlier RFC 6311 synchronizations.
    fn highest_seen(&self) -> Option<u32> {
        self.window.expected_request().checked_sub(1).max(self.sync.last_proposed)
    }

    /// Sends an RFC 6311 synchronization request with Message ID zero. The Message ID that it
    /// proposes (M1) exceeds every used Message ID by the window size of 1. M1 immediately becomes
    /// our next Message ID, so that it is never repeated after a failover (RFC 6311 section 5.1).
    pub(crate) fn request_sync(&mut self, cx: &mut SaContext<'_>, delta: Option<Vec<u8>>) {
        let mut nonce = [0; 4];
        cx.random.fill_bytes(&mut nonce);
        let send = self.window.next_request().saturating_add(1);
        self.window.send_from(send);
        self.recovery.note_skipped_id();
        let sync = MessageIdSync { nonce, send, receive: self.window.expected_request() };
        let mut chain = Chain::new();
        chain.notify(&Notify::new(NotifyType::IKEV2_MESSAGE_ID_SYNC, &sync.emit()));
        if let Some(data) = &delta {
            chain.notify(&Notify::new(NotifyType::IPSEC_REPLAY_COUNTER_SYNC, data));
        }
        self.transmit(cx, 0, INFORMATIONAL, &chain, Pending::Synchronise { sync, delta });
    }

    /// Retries an unanswered RFC 6311 synchronization with a higher proposed Message ID (M1),
    /// because the peer would drop an identical retransmission as a replay. Returns `false` if the
    /// outstanding request is not a synchronization.
    pub(crate) fn repeat_sync(&mut self, cx: &mut SaContext<'_>, wait_ms: u64) -> bool {
        let Some(Outstanding { pending: Pending::Synchronise { delta, .. }, attempt, .. }) =
            self.outstanding.as_deref()
        else {
            return false;
        };
        let (delta, attempt) = (delta.clone(), *attempt);
        self.request_sync(cx, delta);
        if let Some(outstanding) = &mut self.outstanding {
            outstanding.attempt = attempt;
            outstanding.deadline = cx.now.plus_ms(wait_ms);
        }
        true
    }

    /// Retries the RFC 6311 counter synchronization immediately at the peer's new address, and
    /// restarts the retransmission schedule.
    pub(crate) fn repeat_sync_there(&mut self, cx: &mut SaContext<'_>) {
        if let Some(outstanding) =
            self.outstanding.as_mut().filter(|_| self.phase != Phase::Closing)
        {
            outstanding.attempt = 0;
        }
        let wait_ms = cx.settings.config.retransmit.wait_ms(0).unwrap_or_default();
        self.repeat_sync(cx, wait_ms);
    }

    /// Returns whether an IKE response is a valid answer to our outstanding RFC 6311
    /// synchronization, or to our probes for the Message ID that the peer expects. Returns `true`
    /// if neither is outstanding. A response with the wrong nonce is dropped silently.
    pub(crate) fn fits_sync(&self, contents: &Payloads<'_>) -> bool {
        match self.pending() {
            Some(Pending::Synchronise { sync, .. }) => {
                MessageIdSync::of(contents).is_some_and(|answer| {
                    answer.nonce == sync.nonce
                        && answer.receive >= sync.send
                        && answer.send >= sync.receive
                })
            }
            // All synchronizations use Message ID zero, so their responses do not reveal the ID
            // that the peer expects.
            Some(Pending::Search) => MessageIdSync::of(contents).is_none(),
            _ => true,
        }
    }

    /// Handles the response to our RFC 6311 synchronization request. Both sides continue from the
    /// Message IDs in it.
    pub(crate) fn synchronised(
        &mut self,
        out: &mut Outbox,
        delta: Option<&Vec<u8>>,
        contents: &Payloads<'_>,
    ) {
        if let Some(answer) = MessageIdSync::of(contents) {
            self.window.send_from(answer.receive.max(self.window.next_request()));
            if answer.send > self.window.expected_request() {
                self.window.expect_from(answer.send);
            }
        }
        self.recovery.forget_skipped_ids();
        let counters = delta.is_some();
        out.outcomes.push_back(Outcome::Synchronised { ike: self.local_spi, counters });
    }

    /// Answers an RFC 6311 synchronization request from a peer that is a cluster. Returns `None` if
    /// the message is not such a request.
    pub(crate) fn answer_sync(
        &mut self,
        cx: &mut SaContext<'_>,
        message: Message<'_>,
    ) -> Option<()> {
        let Message { datagram, header, payloads: outer } = message;
        let possible = self.sync.support.message_id
            && header.message_id == 0
            && header.exchange == ExchangeType::Informational;
        if !possible {
            return None;
        }
        let encrypted = outer.encrypted.as_ref()?;
        let opened = self.inbound_keys().open(&datagram.payload, encrypted).ok()?;
        if opened.fragment.is_some() {
            return None;
        }
        let contents = Payloads::parse(encrypted.first, &opened.content, 0).ok()?;
        let sync = MessageIdSync::of(&contents)?;
        let delta = contents.notify(NotifyType::IPSEC_REPLAY_COUNTER_SYNC);
        let expected = 1 + usize::from(delta.is_some());
        let stale = self.highest_seen().is_some_and(|seen| sync.send <= seen);
        if stale || contents.notifies.len() != expected || !contents.deletes.is_empty() {
            // A replay would roll the counters back, so drop it silently (RFC 6311 section 5.1).
            cx.out.counters.count(Refusal::MessageId);
            return Some(());
        }
        self.note_answer(cx.settings, cx.now);
        // Also skip the IDs used by a Message ID search, whose requests may still be in flight.
        let unused = self.recovery.end_search().max(self.window.next_request());
        let answer =
            MessageIdSync { nonce: sync.nonce, send: sync.receive.max(unused), receive: sync.send };
        self.sync.last_proposed = Some(sync.send);
        self.window.expect_from(answer.receive);
        self.window.send_from(answer.send);

        self.requeue_request(cx.sas);
        self.skip_sequence_numbers(cx.out, &contents);
        let chain = Chain::of(&Notify::new(NotifyType::IKEV2_MESSAGE_ID_SYNC, &answer.emit()));
        self.seal_and_send(cx, message.path(), &header.reply(), &chain);
        cx.out.step.dirty.insert(self.local_spi);
        self.start_next(cx);
        Some(())
    }

    /// Requeues our outstanding IKE request, because the peer no longer expects its Message ID.
    pub(crate) fn requeue_request(&mut self, sas: &mut SaTable) {
        let Some(outstanding) = self.outstanding.take() else { return };
        match outstanding.pending {
            Pending::Liveness => drop(self.tasks.insert(Task::Liveness)),
            Pending::CloseIke => drop(self.tasks.insert(Task::CloseIke)),
            Pending::CloseChildren(spis) => {
                self.tasks.extend(spis.into_iter().map(Task::CloseChild))
            }
            Pending::RekeyChild(ChildRekey { old, inbound, .. }) => {
                sas.child_owners.remove(&inbound);
                self.tasks.insert(Task::RekeyChild(old));
            }
            Pending::FollowUpChild(under_way) => {
                sas.child_owners.remove(&under_way.asked.inbound);
                self.tasks.insert(Task::RekeyChild(under_way.asked.old));
            }
            Pending::RekeyIke(_) | Pending::FollowUp(_) => drop(self.tasks.insert(Task::RekeyIke)),
            Pending::Synchronise { .. } | Pending::CounterSync | Pending::Search => {}
        }
    }

    /// Handles a cluster's request to advance our outbound sequence numbers (RFC 6311 section 5.2).
    pub(crate) fn skip_sequence_numbers(&self, out: &mut Outbox, contents: &Payloads<'_>) {
        let Some(notify) = contents.notify(NotifyType::IPSEC_REPLAY_COUNTER_SYNC) else { return };
        let packets = match (self.uniform_esn(), notify.data.len()) {
            (Some(true), 8) => notify.data.try_into().map(u64::from_be_bytes).ok(),
            (Some(false), 4) => notify.data.try_into().map(u32::from_be_bytes).map(u64::from).ok(),
            _ => None,
        };
        let Some(packets) = packets.filter(|_| self.sync.support.replay_counter) else {
            return out.counters.count(Refusal::Malformed);
        };
        let children: Vec<Spi> = self.children.keys().copied().collect();
        let count_on = children.into_iter().map(|spi| Outcome::AdvanceSequence { spi, packets });
        out.outcomes.extend(count_on);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_id_sync_notification_round_trips() {
        let sync = MessageIdSync { nonce: [1, 2, 3, 4], send: 7, receive: 9 };
        let bytes = sync.emit();
        assert_eq!(bytes, [1, 2, 3, 4, 0, 0, 0, 7, 0, 0, 0, 9]);
        assert_eq!(MessageIdSync::parse(&bytes), Ok(sync));
        assert!(MessageIdSync::parse(&bytes[1..]).is_err());
    }
}
