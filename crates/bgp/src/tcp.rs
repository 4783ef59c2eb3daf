//! The part of TCP (RFC 9293) that BGP needs, with state that can be saved and restored.
//!
//! `smoltcp` can be restored only by replaying a handshake and rewriting every segment. It also
//! lacks MD5 and the reset check of RFC 5961, and retransmits after 1 s at the earliest.
//!
//! Timestamps (RFC 7323) and reassembly are here for the neighbour's sake: without them, its
//! retransmission timeout grows with each failover. There is no congestion window, because the
//! whole send buffer is smaller than the usual initial window. There are no closing states,
//! because a reset answers whatever arrives for a closed connection.

use crate::segment::{OPTIONS_LEN, Segment};
use crate::{Config, Dropped};
use holdfast_packet::tcp::{FLAG_ACK, FLAG_FIN, FLAG_RST, FLAG_SYN, HEADER_LEN};
use holdfast_packet::{Nanos, ipv4, ipv6};
use std::net::SocketAddr;
use std::ops::Range;

const FLAG_PSH: u8 = 0x08;
/// The receive window, which is also the most that one step takes from a connection.
pub(crate) const WINDOW: usize = 8 * 1024;
/// The age in bytes up to which a number can come from a delayed segment. Windows are not scaled.
const MAX_AGE: isize = u16::MAX as isize;
const DEFAULT_MSS: u16 = 536;
/// A smaller MSS would let a neighbour turn the send buffer into thousands of packets.
const MIN_MSS: u16 = 216;
const MIN_RTO_MS: u64 = 200;
/// The backoff ends early, so that even a short hold time allows several attempts.
const MAX_RTO_MS: u64 = 2_000;
const CHALLENGE_INTERVAL_MS: u64 = 100;
/// One acknowledgement, and the three duplicates that cause a fast retransmit.
const MAX_ACKS_PER_STEP: u8 = 4;

/// Returns how far `number` is after `base`, for numbers that wrap around.
pub(crate) const fn distance(base: u32, number: u32) -> isize {
    number.wrapping_sub(base) as i32 as isize
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handshake {
    SynSent,
    SynReceived,
    Done,
}

/// Whether more bytes can follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    Open,
    Ended,
}

/// The destination of segments, with the settings that all connections share.
pub(crate) struct Wire<'a> {
    pub(crate) config: &'a Config,
    pub(crate) timestamp: u32,
    pub(crate) packets: &'a mut Vec<Vec<u8>>,
}

/// A TCP connection. The record holds every field but `volatile`.
#[derive(Debug)]
pub(crate) struct Tcp {
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    pub(crate) handshake: Handshake,
    /// The sequence number of the first byte of `queue`.
    pub(crate) unacknowledged: u32,
    pub(crate) queue: Vec<u8>,
    /// The sequence number of the next byte from the neighbour.
    pub(crate) expected: u32,
    pub(crate) remote_window: u16,
    pub(crate) remote_mss: u16,
    /// The timestamp to echo, if timestamps are in use.
    pub(crate) echo: Option<u32>,
    pub(crate) volatile: Volatile,
}

/// The state that a successor does without. The default makes it send the whole queue again.
#[derive(Debug, Default)]
pub(crate) struct Volatile {
    /// The number of bytes of the queue that were sent since the last timeout.
    sent: usize,
    retransmit_at: Option<Nanos>,
    /// The retransmission timeout, of which at least `MIN_RTO_MS` applies.
    rto_ms: u64,
    /// The time of the first timeout since the last progress.
    stalled_since: Option<Nanos>,
    /// The time at which the first byte of the queue was sent, if it was sent only once.
    timed: Option<Nanos>,
    /// The bytes from `expected` on that arrived out of order.
    early: Vec<Option<u8>>,
    /// The number of bytes taken since the window was last advertised.
    taken: usize,
    acks_due: u8,
    next_challenge: Nanos,
}

impl Tcp {
    pub(crate) fn connect(local: SocketAddr, remote: SocketAddr, first: u32) -> Self {
        Self {
            local,
            remote,
            handshake: Handshake::SynSent,
            unacknowledged: first,
            queue: Vec::new(),
            expected: 0,
            remote_window: 0,
            remote_mss: DEFAULT_MSS,
            echo: Some(0),
            volatile: Volatile::default(),
        }
    }

    pub(crate) fn accept(syn: &Segment<'_>, first: u32) -> Self {
        let mut tcp = Self::connect(syn.destination, syn.source, first);
        tcp.synchronize(syn);
        tcp
    }

    fn synchronize(&mut self, syn: &Segment<'_>) {
        self.handshake = Handshake::SynReceived;
        self.expected = syn.seq.wrapping_add(1);
        self.remote_window = syn.window;
        self.remote_mss = syn.mss.unwrap_or(DEFAULT_MSS);
        self.echo = syn.timestamps.map(|(value, _)| value);
    }

    /// Returns whether `segment` is for this connection, and not for an earlier one.
    pub(crate) fn owns(&self, segment: &Segment<'_>) -> bool {
        let is_foreign = self.handshake != Handshake::Done
            && segment.has(FLAG_ACK)
            && segment.ack != self.unacknowledged;
        (self.local, self.remote) == (segment.destination, segment.source) && !is_foreign
    }

    /// Returns the sequence number after the last queued byte.
    pub(crate) const fn end(&self) -> u32 {
        self.unacknowledged.wrapping_add(self.queue.len() as u32)
    }

    pub(crate) fn deadline(&self) -> Nanos {
        self.volatile.retransmit_at.unwrap_or(Nanos::MAX)
    }

    pub(crate) const fn stalled_since(&self) -> Option<Nanos> {
        self.volatile.stalled_since
    }

    /// Handles a segment that the connection owns, and appends the bytes in order to `input`.
    pub(crate) fn receive(
        &mut self,
        now: Nanos,
        segment: &Segment<'_>,
        input: &mut Vec<u8>,
    ) -> Result<Stream, Dropped> {
        if self.handshake == Handshake::SynSent {
            if !segment.has(FLAG_ACK) || !segment.has(FLAG_SYN | FLAG_RST) {
                return Err(Dropped::OutOfSequence);
            } else if segment.has(FLAG_RST) {
                return Ok(Stream::Ended);
            }
            self.synchronize(segment);
            self.advance(now, 0);
            self.volatile.acks_due = 1;
            return Ok(Stream::Open);
        }
        let offset = distance(self.expected, segment.seq);
        let acknowledged = distance(self.unacknowledged, segment.ack);
        if segment.has(FLAG_RST) && offset == 0 {
            return Ok(Stream::Ended);
        } else if segment.has(FLAG_RST) && !(0..WINDOW as isize).contains(&offset) {
            return Err(Dropped::OutOfSequence);
        }
        // The neighbour may acknowledge the whole queue, because a predecessor may have sent it.
        if segment.flags & (FLAG_SYN | FLAG_RST | FLAG_ACK) != FLAG_ACK
            || !(-MAX_AGE..=WINDOW as isize).contains(&offset)
            || !(-MAX_AGE..=self.queue.len() as isize).contains(&acknowledged)
        {
            // RFC 5961: a neighbour that has lost the connection answers with an exact reset.
            if now >= self.volatile.next_challenge {
                self.volatile.next_challenge = now.plus_ms(CHALLENGE_INTERVAL_MS);
                self.volatile.acks_due = self.volatile.acks_due.max(1);
            }
            return Err(Dropped::OutOfSequence);
        }
        if let (Some(echo), Some((value, _))) = (&mut self.echo, segment.timestamps)
            && offset <= 0
            && distance(*echo, value) > 0
        {
            *echo = value;
        }
        if acknowledged > 0 || self.handshake != Handshake::Done {
            self.advance(now, acknowledged as usize);
        }
        if acknowledged >= 0 {
            self.remote_window = segment.window;
            // The neighbour has discarded a probe beyond its window.
            self.volatile.sent = self.volatile.sent.min(segment.window.into());
        }
        self.reassemble(offset, segment.payload, input);
        let end = segment.seq.wrapping_add(segment.payload.len() as u32);
        if segment.has(FLAG_FIN) && end == self.expected {
            self.expected = end.wrapping_add(1);
            return Ok(Stream::Ended);
        }
        Ok(Stream::Open)
    }

    /// Notes that the neighbour has acknowledged the SYN or `len` more bytes.
    fn advance(&mut self, now: Nanos, len: usize) {
        self.handshake = Handshake::Done;
        self.unacknowledged = self.unacknowledged.wrapping_add(len as u32);
        // A new vector returns the memory of a burst, which matters with thousands of sessions.
        self.queue = self.queue[len..].to_vec();
        let state = &mut self.volatile;
        state.sent = state.sent.saturating_sub(len);
        (state.retransmit_at, state.stalled_since) = (None, None);
        if let Some(sent_at) = state.timed.take() {
            state.rto_ms = MIN_RTO_MS + 2 * now.ms_since(sent_at);
        }
    }

    fn reassemble(&mut self, offset: isize, payload: &[u8], input: &mut Vec<u8>) {
        let state = &mut self.volatile;
        if offset > 0 && !payload.is_empty() {
            state.acks_due = MAX_ACKS_PER_STEP.min(state.acks_due + 1);
        } else if offset < 0 || !payload.is_empty() {
            state.acks_due = state.acks_due.max(1);
        }
        let new = payload.get(offset.min(0).unsigned_abs()..).unwrap_or_default();
        let start = offset.max(0) as usize;
        let end = (start + new.len()).min(WINDOW - state.taken);
        if start >= end {
            return;
        }
        state.early.resize(state.early.len().max(end), None);
        for (slot, byte) in state.early[start..end].iter_mut().zip(new) {
            slot.get_or_insert(*byte);
        }
        let len = state.early.iter().take_while(|byte| byte.is_some()).count();
        input.extend(state.early.drain(..len).flatten());
        state.early.shrink_to_fit();
        state.taken += len;
        self.expected = self.expected.wrapping_add(len as u32);
    }

    /// Makes the next transmission repeat everything that is unacknowledged.
    pub(crate) fn rewind(&mut self) {
        let state = &mut self.volatile;
        (state.sent, state.rto_ms, state.retransmit_at, state.timed) = (0, 0, None, None);
        state.acks_due = state.acks_due.max(1);
    }

    /// Sends the segments that are due, and returns whether the retransmission timer had expired.
    pub(crate) fn transmit(&mut self, now: Nanos, wire: &mut Wire<'_>) -> bool {
        let state = &mut self.volatile;
        state.rto_ms = state.rto_ms.clamp(MIN_RTO_MS, MAX_RTO_MS);
        let has_expired = state.retransmit_at.take_if(|at| *at <= now).is_some();
        if has_expired {
            (state.sent, state.timed) = (0, None);
            state.rto_ms = MAX_RTO_MS.min(2 * state.rto_ms);
            state.stalled_since.get_or_insert(now);
        }
        let is_waiting = self.handshake != Handshake::Done || !self.queue.is_empty();
        let starts_timer = is_waiting && state.retransmit_at.is_none();
        if starts_timer {
            state.retransmit_at = Some(now.plus_ms(state.rto_ms));
            state.timed = (state.sent == 0 && !has_expired).then_some(now);
        }
        state.taken = 0;
        let mut acks = std::mem::take(&mut state.acks_due);
        if self.handshake != Handshake::Done {
            if starts_timer || acks > 0 {
                let ack = if self.handshake == Handshake::SynSent { 0 } else { FLAG_ACK };
                self.emit(wire, FLAG_SYN | ack, 0..0);
            }
            return has_expired;
        }
        let allowed = self.allowed();
        let mut end = allowed;
        if self.volatile.stalled_since.is_some() {
            // One segment tests the path, or one byte probes a zero window.
            end = end.clamp(has_expired.into(), self.payload_len(wire.config));
        }
        if self.volatile.sent < end {
            self.emit_data(wire, self.volatile.sent..end);
            self.volatile.sent = end;
            acks = acks.saturating_sub((allowed > 0).into());
        }
        for _ in 0..acks {
            self.emit(wire, FLAG_ACK, allowed..allowed);
        }
        has_expired
    }

    /// Sends the queue and a FIN once.
    pub(crate) fn close(self, wire: &mut Wire<'_>) {
        if self.handshake != Handshake::SynSent {
            let end = self.allowed();
            self.emit_data(wire, 0..end);
            let is_whole = self.handshake == Handshake::Done && end == self.queue.len();
            self.emit(wire, FLAG_ACK | if is_whole { FLAG_FIN } else { FLAG_RST }, end..end);
        }
    }

    /// Sends a keep-alive probe (RFC 9293, 3.8.4), which the neighbour must acknowledge.
    pub(crate) fn probe(mut self, wire: &mut Wire<'_>) {
        self.unacknowledged = self.unacknowledged.wrapping_sub(1);
        self.emit(wire, FLAG_ACK, 0..0);
    }

    /// Returns the number of queued bytes within the neighbour's window.
    fn allowed(&self) -> usize {
        self.queue.len().min(self.remote_window.into())
    }

    fn local_mss(&self, config: &Config) -> u16 {
        let ip = if self.local.is_ipv4() { ipv4::HEADER_LEN } else { ipv6::HEADER_LEN };
        config.mtu.saturating_sub((ip + HEADER_LEN) as u16).max(MIN_MSS)
    }

    fn payload_len(&self, config: &Config) -> usize {
        usize::from(self.remote_mss.clamp(MIN_MSS, self.local_mss(config))) - OPTIONS_LEN
    }

    fn emit_data(&self, wire: &mut Wire<'_>, bytes: Range<usize>) {
        let (len, end) = (self.payload_len(wire.config), bytes.end);
        for start in bytes.step_by(len) {
            self.emit(wire, FLAG_ACK | FLAG_PSH, start..end.min(start + len));
        }
    }

    fn emit(&self, wire: &mut Wire<'_>, flags: u8, bytes: Range<usize>) {
        let is_syn = flags & FLAG_SYN != 0;
        let segment = Segment {
            source: self.local,
            destination: self.remote,
            seq: self.unacknowledged.wrapping_add(bytes.start as u32).wrapping_sub(is_syn.into()),
            ack: self.expected,
            flags,
            window: WINDOW as u16,
            mss: is_syn.then(|| self.local_mss(wire.config)),
            timestamps: self.echo.map(|echo| (wire.timestamp, echo)),
            payload: &self.queue[bytes],
        };
        wire.packets.push(segment.packet(wire.config.key()));
    }
}
