//! Counter synchronization after a failover (RFC 6311), both as the cluster and as the peer of a
//! cluster.
//!
//! Holdfast's Message IDs are exact after every failover, because nothing is sent before it is
//! committed. An outstanding synchronization is committed too, and a new owner restarts it. The
//! Message ID exchange is still used if it was negotiated, because it also carries the delta by
//! which the peer advances its ESP sequence numbers past the range that the failover made
//! ambiguous.

use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use rand_core::Rng;

use crate::codec::{
    Chain, Cursor, ExchangeType, Header, Malformed, Notify, NotifyType, Payloads, Writer,
};
use crate::endpoint::Fate;
use crate::exchanges::window::INFORMATIONAL;
use crate::sa::{IkeSa, Outstanding, Path, Pending, Phase, Task};
use crate::{Datagram, Ike, IkeError, IkeSpi, Outcome, Refusal};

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
    /// No synchronization support.
    pub const NONE: Self = Self { message_id: false, replay_counter: false };
    /// Support for both Message ID and replay counter synchronization.
    pub const BOTH: Self = Self { message_id: true, replay_counter: true };

    /// Returns the capabilities that an IKE_AUTH message announces.
    pub(crate) fn asserted(contents: &Payloads<'_>) -> Self {
        let says = |kind| contents.notify(kind).is_some();
        Self {
            message_id: says(NotifyType::IKEV2_MESSAGE_ID_SYNC_SUPPORTED),
            replay_counter: says(NotifyType::IPSEC_REPLAY_COUNTER_SYNC_SUPPORTED),
        }
    }

    /// Appends the notifications that announce these capabilities.
    pub(crate) fn append(self, chain: &mut Chain) {
        if self.message_id {
            chain.notify(&Notify::new(NotifyType::IKEV2_MESSAGE_ID_SYNC_SUPPORTED, &[]));
        }
        if self.replay_counter {
            chain.notify(&Notify::new(NotifyType::IPSEC_REPLAY_COUNTER_SYNC_SUPPORTED, &[]));
        }
    }

    /// Returns the capabilities that both sides have. A responder announces only what the initiator
    /// announced.
    pub(crate) const fn and(self, other: Self) -> Self {
        Self {
            message_id: self.message_id && other.message_id,
            replay_counter: self.replay_counter && other.replay_counter,
        }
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
    /// The encoded length in bytes.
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
    fn uniform_esn(&self) -> Option<bool> {
        let mut widths = self.children.values().map(|child| child.parameters.esn);
        let first = widths.next()?;
        widths.all(|esn| esn == first).then_some(first)
    }

    /// Encodes `delta` for an IPSEC_REPLAY_COUNTER_SYNC notification, or returns `None` if this SA
    /// cannot use it.
    fn delta_data(&self, delta: u64) -> Option<Vec<u8>> {
        let esn = self.sync.replay_counter.then(|| self.uniform_esn()).flatten()?;
        match (esn, u32::try_from(delta)) {
            (true, _) => Some(delta.to_be_bytes().to_vec()),
            (false, Ok(delta)) => Some(delta.to_be_bytes().to_vec()),
            (false, Err(_)) => None,
        }
    }

    /// Returns the highest Message ID seen in a request from the peer, including earlier
    /// synchronizations.
    fn highest_seen(&self) -> Option<u32> {
        self.expected_request.checked_sub(1).max(self.sync_seen)
    }
}

impl Ike {
    /// Asks the peer to advance the sequence numbers of each Child SA by `delta` after a failover.
    /// Message IDs are synchronized too if that was negotiated. Call this at most once per
    /// failover. The result is reported as [`Outcome::Synchronised`].
    ///
    /// A Message ID synchronization makes the peer abandon its outstanding request (RFC 6311
    /// section 9). If that request created an SA here, the peer would never learn of the SA. Our
    /// Message IDs are exact anyway, so they are not synchronized while the peer may be waiting for
    /// such a response. The peer then retransmits its request and gets the response.
    ///
    /// [`Ike::restore`] restarts a synchronization that the previous owner left unanswered, because
    /// the peer may have processed it or may still do so. This call replaces that restarted
    /// request.
    ///
    /// # Errors
    /// * [`IkeError::NoIkeSa`] if the IKE SA does not exist.
    /// * [`IkeError::Busy`] if it is being replaced or closed.
    /// * [`IkeError::CannotSync`] if the peer did not negotiate replay counter synchronization, or
    ///   if Child SAs with and without ESN are mixed. Message IDs are still synchronized if that
    ///   was negotiated, unless the peer may be waiting for a new SA.
    pub fn synchronise(&mut self, now: Nanos, spi: IkeSpi, delta: u64) -> Result<(), IkeError> {
        let sa = self.sas.get(&spi).ok_or(IkeError::NoIkeSa(spi))?;
        let counters = sa.delta_data(delta).is_some();
        if sa.phase != Phase::Established {
            return Err(IkeError::Busy);
        }
        if sa.synchronising() {
            self.synchronise_instead(now, spi, delta);
        } else if counters || sa.sync.message_id && !sa.made_sa_last() {
            self.add_task(now, spi, Task::Synchronise(delta));
        }
        if counters { Ok(()) } else { Err(IkeError::CannotSync(spi)) }
    }

    /// Replaces the outstanding synchronization request. No other request may be sent until a
    /// synchronization is answered, because the peer may expect a different Message ID.
    fn synchronise_instead(&mut self, now: Nanos, spi: IkeSpi, delta: u64) {
        if let Some(mut sa) = self.sas.remove(&spi) {
            let data = sa.delta_data(delta);
            self.request_sync(now, &mut sa, data);
            self.keep(sa);
            self.flush(now);
        }
    }

    /// Sends a synchronization request. The request window must be free.
    pub(crate) fn start_sync(&mut self, now: Nanos, sa: &mut IkeSa, delta: u64) {
        let data = sa.delta_data(delta);
        if sa.sync.message_id && !sa.made_sa_last() {
            self.request_sync(now, sa, data);
        } else if let Some(data) = data {
            // Without Message ID synchronization, this is an ordinary request (RFC 6311 section 5,
            // case 2).
            let mut chain = Chain::new();
            chain.notify(&Notify::new(NotifyType::IPSEC_REPLAY_COUNTER_SYNC, &data));
            self.request(now, sa, (INFORMATIONAL, &chain), Pending::CounterSync);
        }
    }

    /// Sends a synchronization request with Message ID zero. M1 exceeds every used Message ID by
    /// the window size of 1. It immediately becomes our next Message ID, so that a new owner never
    /// repeats it (RFC 6311 section 5.1).
    fn request_sync(&mut self, now: Nanos, sa: &mut IkeSa, delta: Option<Vec<u8>>) {
        let mut nonce = [0; 4];
        self.random.fill_bytes(&mut nonce);
        sa.next_request = sa.next_request.saturating_add(1);
        let sync = MessageIdSync { nonce, send: sa.next_request, receive: sa.expected_request };
        let mut chain = Chain::new();
        chain.notify(&Notify::new(NotifyType::IKEV2_MESSAGE_ID_SYNC, &sync.emit()));
        if let Some(data) = &delta {
            chain.notify(&Notify::new(NotifyType::IPSEC_REPLAY_COUNTER_SYNC, data));
        }
        let header = Header {
            spi_i: sa.spi_i(),
            spi_r: sa.spi_r(),
            exchange: ExchangeType::Informational,
            from_initiator: sa.original_initiator,
            response: false,
            message_id: 0,
        };
        let Some(messages) = self.seal(sa, &header, &chain, sa.path.local_port) else { return };
        self.step.datagrams.extend(sa.path.carry(&messages));
        let wait_ms = self.config.retransmit.wait_ms(0).unwrap_or_default();
        let pending = Pending::Synchronise { sync, delta };
        let deadline = now.plus_ms(wait_ms);
        let asked = Outstanding { message_id: 0, messages, attempt: 0, deadline, pending };
        sa.outstanding = Some(Box::new(asked));
        self.step.dirty.insert(sa.local_spi);
    }

    /// Retries an unanswered synchronization with a higher M1, because the peer would drop an
    /// identical retransmission as a replay. Returns `false` if the outstanding request is not a
    /// synchronization.
    pub(crate) fn repeat_sync(&mut self, now: Nanos, sa: &mut IkeSa, wait_ms: u64) -> bool {
        let Some(Outstanding { pending: Pending::Synchronise { delta, .. }, attempt, .. }) =
            sa.outstanding.as_deref()
        else {
            return false;
        };
        let (delta, attempt) = (delta.clone(), *attempt);
        self.request_sync(now, sa, delta);
        if let Some(outstanding) = &mut sa.outstanding {
            outstanding.attempt = attempt;
            outstanding.deadline = now.plus_ms(wait_ms);
        }
        true
    }

    /// Retries the synchronization immediately at the peer's new address, and restarts the
    /// retransmission schedule.
    pub(crate) fn repeat_sync_there(&mut self, now: Nanos, sa: &mut IkeSa) {
        if let Some(outstanding) = sa.outstanding.as_mut().filter(|_| sa.phase != Phase::Closing) {
            outstanding.attempt = 0;
        }
        let wait_ms = self.config.retransmit.wait_ms(0).unwrap_or_default();
        self.repeat_sync(now, sa, wait_ms);
    }

    /// Returns whether a response is consistent with our outstanding synchronization or Message ID
    /// search, if any. A response with the wrong nonce is dropped silently.
    pub(crate) fn fits_sync(sa: &IkeSa, contents: &Payloads<'_>) -> bool {
        match sa.outstanding.as_deref() {
            Some(Outstanding { pending: Pending::Synchronise { sync, .. }, .. }) => {
                MessageIdSync::of(contents).is_some_and(|answer| {
                    answer.nonce == sync.nonce
                        && answer.receive >= sync.send
                        && answer.send >= sync.receive
                })
            }
            // All synchronizations use Message ID zero, so their responses do not reveal the ID
            // that the peer expects.
            Some(Outstanding { pending: Pending::Search, .. }) => {
                MessageIdSync::of(contents).is_none()
            }
            _ => true,
        }
    }

    /// Handles the response to our synchronization request. Both sides continue from the Message
    /// IDs in it.
    pub(crate) fn synchronised(
        &mut self,
        sa: &mut IkeSa,
        delta: Option<&Vec<u8>>,
        contents: &Payloads<'_>,
    ) {
        if let Some(answer) = MessageIdSync::of(contents) {
            sa.next_request = answer.receive.max(sa.next_request);
            if answer.send > sa.expected_request {
                sa.expected_request = answer.send;
                sa.last_response.clear();
            }
        }
        self.counters.synchronised += 1;
        let counters = delta.is_some();
        self.outcomes.push_back(Outcome::Synchronised { ike: sa.local_spi, counters });
    }

    /// Answers a synchronization request from a peer that is a cluster. Returns `None` if the
    /// message is not such a request.
    pub(crate) fn answer_sync(
        &mut self,
        now: Nanos,
        sa: &mut IkeSa,
        datagram: &Datagram,
        (header, outer): (&Header, &Payloads<'_>),
    ) -> Option<Fate> {
        let possible = sa.sync.message_id
            && header.message_id == 0
            && header.exchange == ExchangeType::Informational;
        if !possible {
            return None;
        }
        let encrypted = outer.encrypted.as_ref()?;
        let opened = sa.inbound_keys().open(&datagram.payload, encrypted).ok()?;
        if opened.fragment.is_some() {
            return None;
        }
        let contents = Payloads::parse(encrypted.first, &opened.content, 0).ok()?;
        let sync = MessageIdSync::of(&contents)?;
        let delta = contents.notify(NotifyType::IPSEC_REPLAY_COUNTER_SYNC);
        let expected = 1 + usize::from(delta.is_some());
        let stale = sa.highest_seen().is_some_and(|seen| sync.send <= seen);
        if stale || contents.notifies.len() != expected || !contents.deletes.is_empty() {
            // A replay would roll the counters back, so drop it silently (RFC 6311 section 5.1).
            self.counters.count(Refusal::MessageId);
            return Some(Fate::Keep);
        }
        self.heard(now, sa);
        // Also skip the IDs used by a Message ID search, whose requests may still be in flight.
        let unused = sa.searched.map_or(0, |last| last.saturating_add(1)).max(sa.next_request);
        let answer =
            MessageIdSync { nonce: sync.nonce, send: sync.receive.max(unused), receive: sync.send };
        sa.sync_seen = Some(sync.send);
        sa.expected_request = answer.receive;
        sa.last_response.clear();
        sa.next_request = answer.send;
        sa.end_search();
        self.ask_anew(sa);
        self.count_on(sa, &contents);
        let mut chain = Chain::new();
        chain.notify(&Notify::new(NotifyType::IKEV2_MESSAGE_ID_SYNC, &answer.emit()));
        if let Some(messages) = self.seal(sa, &header.reply(), &chain, datagram.local_port) {
            self.step.datagrams.extend(Path::of(datagram).carry(&messages));
        }
        self.step.dirty.insert(sa.local_spi);
        self.start_next(now, sa);
        Some(Fate::Keep)
    }

    /// Requeues our outstanding request, because the peer no longer expects its Message ID.
    pub(crate) fn ask_anew(&mut self, sa: &mut IkeSa) {
        let Some(outstanding) = sa.outstanding.take() else { return };
        match outstanding.pending {
            Pending::Liveness => drop(sa.tasks.insert(Task::Liveness)),
            Pending::CloseIke => drop(sa.tasks.insert(Task::CloseIke)),
            Pending::CloseChildren(spis) => sa.tasks.extend(spis.into_iter().map(Task::CloseChild)),
            Pending::RekeyChild { old, inbound, .. } => {
                self.child_owners.remove(&inbound);
                sa.tasks.insert(Task::RekeyChild(old));
            }
            Pending::FollowUpChild(under_way) => {
                self.child_owners.remove(&under_way.asked.inbound);
                sa.tasks.insert(Task::RekeyChild(under_way.asked.old));
            }
            Pending::RekeyIke { .. } | Pending::FollowUp(_) => {
                sa.tasks.insert(Task::RekeyIke);
            }
            Pending::Synchronise { .. } | Pending::CounterSync | Pending::Search => {}
        }
    }

    /// Handles a cluster's request to advance our outbound sequence numbers (RFC 6311 section 5.2).
    pub(crate) fn count_on(&mut self, sa: &IkeSa, contents: &Payloads<'_>) {
        let Some(notify) = contents.notify(NotifyType::IPSEC_REPLAY_COUNTER_SYNC) else { return };
        let packets = match (sa.uniform_esn(), notify.data.len()) {
            (Some(true), 8) => notify.data.try_into().map(u64::from_be_bytes).ok(),
            (Some(false), 4) => notify.data.try_into().map(u32::from_be_bytes).map(u64::from).ok(),
            _ => None,
        };
        let Some(packets) = packets.filter(|_| sa.sync.replay_counter) else {
            return self.counters.count(Refusal::Malformed);
        };
        let children: Vec<Spi> = sa.children.keys().copied().collect();
        let count_on = children.into_iter().map(|spi| Outcome::CountOn { spi, packets });
        self.outcomes.extend(count_on);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_id_sync_notification_round_trips() {
        let sync = MessageIdSync { nonce: [1, 2, 3, 4], send: 7, receive: 9 };
        let octets = sync.emit();
        assert_eq!(octets, [1, 2, 3, 4, 0, 0, 0, 7, 0, 0, 0, 9]);
        assert_eq!(MessageIdSync::parse(&octets), Ok(sync));
        assert!(MessageIdSync::parse(&octets[1..]).is_err());
    }
}
