//! Requests and responses on established IKE SAs: the message window, retransmission and queued
//! tasks (RFC 7296 sections 2.1 to 2.4).

use std::net::IpAddr;

use holdfast_eap::radius::Cause;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::codec::{
    Chain, Delete, ExchangeType, Header, Notify, NotifyType, PayloadType, Payloads,
};
use crate::endpoint::Fate;
use crate::failover::stale_records::Footing;
use crate::sa::encryption::IvSource;
use crate::sa::{ChildPhase, IkeSa, Outstanding, Path, Pending, Phase, Task};
use crate::{Datagram, Ike, Outcome, Refusal};

const IP_AND_UDP_LEN: usize = 28;
const IPV6_AND_UDP_LEN: usize = 48;
const NON_ESP_MARKER_LEN: usize = 4;

impl Ike {
    /// Handles a request on an established IKE SA.
    pub(crate) fn handle_request(
        &mut self,
        now: Nanos,
        sa: &mut IkeSa,
        datagram: &Datagram,
        (header, outer): (&Header, &Payloads<'_>),
    ) -> Fate {
        if let Some(fate) = self.answer_sync(now, sa, datagram, (header, outer)) {
            return fate;
        }
        let repeated = header.message_id.checked_add(1) == Some(sa.expected_request)
            && !sa.last_response.is_empty();
        // Our record may be stale, so the peer's Message IDs may be ahead of it.
        let ahead = sa.footing != Footing::Firm && header.message_id > sa.expected_request;
        if !repeated && !ahead && header.message_id != sa.expected_request {
            self.counters.count(Refusal::MessageId);
            return Fate::Keep;
        }
        let mut slot = sa.request_fragments.take().map(|slot| *slot);
        let opened = Self::open_message(
            now,
            &mut self.counters,
            (sa.inbound_keys(), &mut slot, repeated),
            (&datagram.payload, header, outer),
        );
        sa.request_fragments = slot.map(Box::new);
        let Some((first, content)) = opened else { return Fate::Keep };
        if repeated {
            self.repeat_response(sa, datagram);
            self.disown_repeated(now, sa);
            return Fate::Keep;
        }
        if sa.synchronising() && header.exchange == ExchangeType::CreateChildSa {
            // Synchronisation makes the peer abandon its outstanding request, so it would never
            // learn of an SA created now. It sends a new request afterwards (RFC 6311 sections 8.1
            // and 9). The source of this request does show where the peer is reachable.
            self.counters.count(Refusal::TemporaryFailure);
            if sa.path != Path::of(datagram) {
                self.moved(now, sa, Path::of(datagram));
                self.repeat_sync_there(now, sa);
            }
            return Fate::Keep;
        }
        if sa.footing == Footing::Lost {
            // Respond only once we can send requests too. The peer either retransmits, or closes an
            // IKE SA that no longer works.
            self.moved(now, sa, Path::of(datagram));
            self.probe_soon(now, sa);
            return Fate::Keep;
        }
        self.heard(now, sa);
        self.moved(now, sa, Path::of(datagram));
        sa.answers_arrived(now);
        if header.exchange == ExchangeType::CreateChildSa && sa.is_unanswered() {
            // A peer that requests a rekey after ignoring ours many times is refusing ours, which
            // would otherwise block its request.
            self.take_silence_for_refusal(now, sa);
        }
        self.half_open.forget(sa.local_spi);
        self.step.dirty.insert(sa.local_spi);
        let fate = self.answer(now, sa, datagram, (header, first, &content));
        if fate == Fate::Keep {
            self.start_next(now, sa);
        }
        fate
    }

    /// Answers a new, authenticated request.
    fn answer(
        &mut self,
        now: Nanos,
        sa: &mut IkeSa,
        datagram: &Datagram,
        (header, first, content): (&Header, PayloadType, &[u8]),
    ) -> Fate {
        match Payloads::parse(first, content, 0) {
            Err(_) => self.refuse_syntax(sa, datagram, header),
            Ok(contents) => match (contents.unknown_critical, header.exchange) {
                (Some(kind), _) => {
                    self.counters.count(Refusal::UnknownCritical);
                    let data = [kind.0];
                    let kind = NotifyType::UNSUPPORTED_CRITICAL_PAYLOAD;
                    self.respond_notify(sa, datagram, header, &Notify::new(kind, &data))
                }
                (None, ExchangeType::Informational) => {
                    self.informational(now, sa, datagram, (header, &contents))
                }
                (None, ExchangeType::CreateChildSa) => {
                    self.create_child_sa(now, sa, datagram, (header, &contents))
                }
                (None, ExchangeType::FollowUpKe) => {
                    self.answer_follow_up(now, sa, datagram, (header, &contents))
                }
                (None, _) => {
                    self.counters.count(Refusal::UnexpectedExchange);
                    self.refuse_syntax(sa, datagram, header)
                }
            },
        }
    }

    /// Handles a request for a closed IKE SA. If it is a retransmission of the last request, the
    /// response is sent again.
    pub(crate) fn handle_departed(
        &mut self,
        now: Nanos,
        sa: &mut IkeSa,
        datagram: &Datagram,
        (header, outer): (&Header, &Payloads<'_>),
    ) {
        if header.message_id.checked_add(1) != Some(sa.expected_request) {
            return self.counters.count(Refusal::UnknownSpi);
        }
        let keys = (sa.inbound_keys(), &mut None, true);
        let message = (&*datagram.payload, header, outer);
        if Self::open_message(now, &mut self.counters, keys, message).is_some() {
            self.repeat_response(sa, datagram);
        }
    }

    fn repeat_response(&mut self, sa: &IkeSa, datagram: &Datagram) {
        self.counters.repeated_responses += 1;
        self.step.datagrams.extend(Path::of(datagram).carry(&sa.last_response));
    }

    /// Answers a malformed but authenticated request with INVALID_SYNTAX, which closes the IKE SA
    /// on both sides (section 2.21.3).
    pub(crate) fn refuse_syntax(
        &mut self,
        sa: &mut IkeSa,
        datagram: &Datagram,
        header: &Header,
    ) -> Fate {
        self.counters.count(Refusal::InvalidSyntax);
        let notify = Notify::new(NotifyType::INVALID_SYNTAX, &[]);
        let _kept = self.respond_notify(sa, datagram, header, &notify);
        Fate::Discard
    }

    /// Answers with one notification.
    pub(crate) fn respond_notify(
        &mut self,
        sa: &mut IkeSa,
        datagram: &Datagram,
        header: &Header,
        notify: &Notify<'_>,
    ) -> Fate {
        let mut chain = Chain::new();
        chain.notify(notify);
        self.respond(sa, datagram, header, &chain);
        Fate::Keep
    }

    /// Sends the response to a new request, and keeps it for retransmission.
    pub(crate) fn respond(
        &mut self,
        sa: &mut IkeSa,
        datagram: &Datagram,
        header: &Header,
        chain: &Chain,
    ) {
        if let Some(messages) = self.seal(sa, &header.reply(), chain, datagram.local_port) {
            self.step.datagrams.extend(Path::of(datagram).carry(&messages));
            sa.last_response = messages;
            sa.told_late = false;
            sa.expected_request = header.message_id.saturating_add(1);
            self.step.dirty.insert(sa.local_spi);
        }
    }

    pub(crate) fn seal(
        &mut self,
        sa: &mut IkeSa,
        header: &Header,
        chain: &Chain,
        local_port: u16,
    ) -> Option<Vec<Vec<u8>>> {
        let room = self.room(local_port, sa.path.remote.ip());
        let mut sealed = sa.sealed;
        let mut iv = IvSource { counter: &mut sealed, random: &mut self.random };
        let limit = sa.fragmentation.then_some(room);
        let messages = sa.outbound_keys().seal(header, chain, limit, &mut iv).ok();
        sa.sealed = sealed;
        messages
    }

    /// Returns the maximum size of an unfragmented message to a peer, in bytes.
    pub(crate) fn room(&self, local_port: u16, peer: IpAddr) -> usize {
        let marker = if local_port == 500 { 0 } else { NON_ESP_MARKER_LEN };
        let headers = if peer.is_ipv4() { IP_AND_UDP_LEN } else { IPV6_AND_UDP_LEN };
        usize::from(self.config.fragment_size).saturating_sub(headers + marker)
    }

    /// Sends a request. No other request may be outstanding.
    pub(crate) fn request(
        &mut self,
        now: Nanos,
        sa: &mut IkeSa,
        (exchange, chain): (ExchangeType, &Chain),
        pending: Pending,
    ) {
        let header = Header {
            spi_i: sa.spi_i(),
            spi_r: sa.spi_r(),
            exchange,
            from_initiator: sa.original_initiator,
            response: false,
            message_id: sa.next_request,
        };
        let Some(messages) = self.seal(sa, &header, chain, sa.path.local_port) else { return };
        self.step.datagrams.extend(sa.path.carry(&messages));
        let wait_ms = self.config.retransmit.wait_ms(0).unwrap_or_default();
        sa.outstanding = Some(Box::new(Outstanding {
            message_id: sa.next_request,
            messages,
            attempt: 0,
            deadline: now.plus_ms(wait_ms),
            pending,
        }));
        sa.next_request = sa.next_request.saturating_add(1);
        self.step.dirty.insert(sa.local_spi);
    }

    /// Handles a response on an established IKE SA.
    pub(crate) fn handle_response(
        &mut self,
        now: Nanos,
        sa: &mut IkeSa,
        datagram: &Datagram,
        (header, outer): (&Header, &Payloads<'_>),
    ) -> Fate {
        let awaited = sa.outstanding.as_ref().is_some_and(|outstanding| {
            outstanding.message_id == header.message_id
                && outstanding.pending.exchange() == header.exchange
        });
        if !awaited {
            self.counters.count(Refusal::UnexpectedResponse);
            return Fate::Keep;
        }
        let mut slot = sa.response_fragments.take().map(|slot| *slot);
        let opened = Self::open_message(
            now,
            &mut self.counters,
            (sa.inbound_keys(), &mut slot, false),
            (&datagram.payload, header, outer),
        );
        sa.response_fragments = slot.map(Box::new);
        let Some((first, content)) = opened else { return Fate::Keep };
        if !Self::fits_sync(sa, &Payloads::parse(first, &content, 0).unwrap_or_default()) {
            self.counters.count(Refusal::UnexpectedResponse);
            return Fate::Keep;
        }
        let Some(outstanding) = sa.outstanding.take() else { return Fate::Keep };
        if matches!(outstanding.pending, Pending::Search) {
            self.finish_probing(sa, outstanding.message_id);
        }
        self.heard(now, sa);
        self.moved(now, sa, Path::of(datagram));
        self.step.dirty.insert(sa.local_spi);
        // A response with an unknown critical payload is treated like a malformed one (section
        // 2.5).
        let contents = Payloads::parse(first, &content, 0).ok();
        let contents = contents.filter(|contents| contents.unknown_critical.is_none());
        let contents = contents.unwrap_or_else(|| {
            self.counters.count(Refusal::BadResponse);
            Payloads::default()
        });
        if contents.notify(NotifyType::INVALID_SYNTAX).is_some() {
            self.counters.count(Refusal::BadResponse);
            return Fate::Discard;
        }
        let fate = self.answered(now, sa, outstanding.pending, &contents);
        if fate == Fate::Keep {
            self.start_next(now, sa);
        }
        fate
    }

    /// Processes the response to our outstanding request.
    fn answered(
        &mut self,
        now: Nanos,
        sa: &mut IkeSa,
        pending: Pending,
        contents: &Payloads<'_>,
    ) -> Fate {
        match pending {
            Pending::Liveness | Pending::Search => Fate::Keep,
            Pending::Synchronise { delta, .. } => {
                self.synchronised(sa, delta.as_ref(), contents);
                Fate::Keep
            }
            Pending::CounterSync => {
                self.synchronised(sa, Some(&Vec::new()), contents);
                Fate::Keep
            }
            Pending::CloseIke => Fate::Discard,
            Pending::CloseChildren(spis) => {
                for spi in spis {
                    self.remove_child(sa, spi);
                }
                Fate::Keep
            }
            pending @ Pending::RekeyChild { .. } => {
                self.child_rekeyed(now, sa, pending, contents);
                sa.close_if_last_child_expired();
                Fate::Keep
            }
            pending @ Pending::RekeyIke { .. } => {
                self.ike_rekeyed(now, sa, pending, contents);
                Fate::Keep
            }
            Pending::FollowUp(under_way) => {
                self.followed_up(now, sa, &under_way, contents);
                Fate::Keep
            }
            Pending::FollowUpChild(under_way) => {
                self.child_followed_up(now, sa, *under_way, contents);
                sa.close_if_last_child_expired();
                Fate::Keep
            }
        }
    }

    /// Sends the most urgent queued request, unless a request is outstanding.
    pub(crate) fn start_next(&mut self, now: Nanos, sa: &mut IkeSa) {
        sa.close_if_message_ids_exhausted();
        while sa.outstanding.is_none() {
            if sa.footing == Footing::Lost && !sa.tasks.is_empty() {
                return self.search(now, sa);
            }
            let Some(task) = sa.tasks.pop_first() else { return };
            if sa.phase != Phase::Established && task != Task::CloseIke {
                continue;
            }
            match task {
                Task::CloseIke => {
                    sa.tasks.clear();
                    let delete = delete_chain(&Delete::Ike);
                    self.request(now, sa, (INFORMATIONAL, &delete), Pending::CloseIke);
                }
                Task::Synchronise(delta) => self.start_sync(now, sa, delta),
                Task::CloseChild(spi) => self.close_children(now, sa, spi),
                Task::RekeyChild(spi) => self.start_child_rekey(now, sa, spi),
                Task::RekeyIke => self.start_ike_rekey(now, sa),
                Task::OpenChild(number) => self.open_child(now, sa, number),
                Task::Disown(stray) => self.send_disowning(now, sa, stray),
                Task::Liveness => {
                    self.request(now, sa, (INFORMATIONAL, &Chain::new()), Pending::Liveness);
                }
            }
        }
    }

    /// Deletes a Child SA, and all others that are queued for deletion, in one exchange.
    fn close_children(&mut self, now: Nanos, sa: &mut IkeSa, spi: Spi) {
        let mut spis = vec![spi];
        while let Some(Task::CloseChild(spi)) = sa.tasks.first().copied() {
            sa.tasks.pop_first();
            spis.push(spi);
        }
        let delete = Delete::Esp(spis.iter().map(|spi| spi.get()).collect());
        let chain = delete_chain(&delete);
        self.request(now, sa, (INFORMATIONAL, &chain), Pending::CloseChildren(spis));
    }

    /// Records that the peer is alive after a new, authenticated message, and restarts the DPD
    /// timer (section 2.4).
    pub(crate) fn heard(&self, now: Nanos, sa: &mut IkeSa) {
        sa.heard_at = now;
        sa.is_unconfirmed = false;
        let name = sa.authenticated.connection();
        let connection = self.config.connections.iter().find(|c| c.name == name);
        let after = connection.map_or(Some(LIVENESS_S), |connection| connection.liveness_s);
        sa.schedule_liveness_check(now, after.map(|after| u64::from(after) * 1000));
        if sa.nat.local && sa.keepalive_at.is_none() {
            sa.keepalive_at = Some(now.plus_secs(KEEPALIVE_S));
        }
    }

    /// Sets the rekey, expiry and DPD timers of a new IKE SA.
    pub(crate) fn schedule(&mut self, now: Nanos, sa: &mut IkeSa) {
        let life_s = self.connection_of(sa).map_or(0, |connection| connection.ike_lifetime_s);
        (sa.rekey_at, sa.expire_at) = self.lifetime(now, life_s);
        self.heard(now, sa);
    }

    /// Retransmits the outstanding request, or gives up on the peer.
    fn repeat_request(&mut self, now: Nanos, sa: &mut IkeSa) -> Fate {
        let Some(outstanding) = &mut sa.outstanding else { return Fate::Keep };
        outstanding.attempt = outstanding.attempt.saturating_add(1);
        let attempt = outstanding.attempt;
        let Some(wait_ms) = self.config.retransmit.wait_ms(attempt) else {
            let lives = self.take_silence_for_refusal(now, sa);
            if !lives {
                self.report_unconfirmed(sa);
            }
            return if lives { Fate::Keep } else { Fate::Discard };
        };
        if self.should_fail_over_to_backup(now, sa) {
            return Fate::Discard;
        }
        if self.config.retransmit.wait_ms(attempt.saturating_add(1)).is_none() {
            // This is the last retransmission. The caller sees the peer's ESP and may know that the
            // peer is alive.
            self.outcomes.push_back(Outcome::Silent(sa.local_spi));
        }
        let Some(outstanding) = &mut sa.outstanding else { return Fate::Keep };
        outstanding.deadline = now.plus_ms(wait_ms);
        self.counters.retransmissions += 1;
        if !self.repeat_sync(now, sa, wait_ms)
            && let Some(outstanding) = &sa.outstanding
        {
            self.step.datagrams.extend(sa.path.carry(&outstanding.messages));
        }
        Fate::Keep
    }

    /// Handles the expired timers of one IKE SA.
    pub(crate) fn sa_timeout(&mut self, now: Nanos, sa: &mut IkeSa) -> Fate {
        let due = |at: &mut Option<Nanos>| at.take_if(|at| *at <= now).is_some();
        let is_due = sa.outstanding.as_ref().is_some_and(|asked| asked.deadline <= now);
        if is_due && sa.footing == Footing::Lost {
            if self.continue_probing(now, sa).is_none() {
                self.counters.count(Refusal::PeerUnresponsive);
                sa.ends_because(Cause::LostCarrier);
                return Fate::Discard;
            }
        } else if is_due && self.repeat_request(now, sa) == Fate::Discard {
            self.counters.count(Refusal::PeerUnresponsive);
            sa.ends_because(Cause::LostCarrier);
            return Fate::Discard;
        }
        if sa.phase == Phase::Established {
            self.session_timeout(now, sa);
        }
        if due(&mut sa.expire_at) {
            for spi in sa.children.keys().copied().collect::<Vec<_>>() {
                self.remove_child(sa, spi);
            }
            sa.phase = Phase::Closing;
            sa.tasks.insert(Task::CloseIke);
            self.step.dirty.insert(sa.local_spi);
        }
        if due(&mut sa.rekey_at) {
            let replaced = sa.phase != Phase::Established;
            sa.tasks.insert(if replaced { Task::CloseIke } else { Task::RekeyIke });
        }
        if due(&mut sa.look_at) && sa.outstanding.is_none() && sa.phase == Phase::Established {
            self.outcomes.push_back(Outcome::Silent(sa.local_spi));
        }
        if due(&mut sa.liveness_at) && sa.outstanding.is_none() {
            sa.tasks.insert(Task::Liveness);
        }
        if due(&mut sa.keepalive_at) {
            sa.keepalive_at = Some(now.plus_secs(KEEPALIVE_S));
            self.step.datagrams.push(sa.path.keepalive());
        }
        let mut expired = Vec::new();
        for (spi, child) in &mut sa.children {
            if due(&mut child.expire_at) {
                sa.bereft |= child.phase == ChildPhase::Installed;
                expired.push(*spi);
            } else if due(&mut child.rekey_at) && child.phase == ChildPhase::Installed {
                sa.tasks.insert(Task::RekeyChild(*spi));
            }
        }
        for spi in expired {
            self.withdraw_child(sa, spi);
            self.step.dirty.insert(sa.local_spi);
        }
        sa.close_if_last_child_expired();
        self.start_next(now, sa);
        Fate::Keep
    }
}

/// The DPD interval, in seconds, for an IKE SA whose connection was removed.
const LIVENESS_S: u32 = 30;

/// The NAT keepalive interval in seconds, which is the default of RFC 3948 section 4. This crate
/// does not know whether ESP was sent in the meantime, and an extra datagram is harmless.
const KEEPALIVE_S: u64 = 20;

pub(crate) const INFORMATIONAL: ExchangeType = ExchangeType::Informational;

fn delete_chain(delete: &Delete) -> Chain {
    let mut chain = Chain::new();
    chain.push(PayloadType::DELETE, delete.emit());
    chain
}

impl Pending {
    /// Returns the exchange type of the request.
    pub(crate) const fn exchange(&self) -> ExchangeType {
        match self {
            Self::Liveness
            | Self::Search
            | Self::Synchronise { .. }
            | Self::CounterSync
            | Self::CloseIke
            | Self::CloseChildren(_) => INFORMATIONAL,
            Self::RekeyChild { .. } | Self::RekeyIke { .. } => ExchangeType::CreateChildSa,
            Self::FollowUp(_) | Self::FollowUpChild(_) => ExchangeType::FollowUpKe,
        }
    }
}

impl IkeSa {
    /// Returns the inbound SPI that is reserved for a Child SA whose exchange is in progress.
    pub(crate) fn reserved_spi(&self) -> Option<Spi> {
        match &self.outstanding.as_ref()?.pending {
            Pending::RekeyChild { inbound, .. } => Some(*inbound),
            Pending::FollowUpChild(under_way) => Some(under_way.asked.inbound),
            _ => None,
        }
    }
}
