//! Traffic through every tunnel of a swarm, and the outage that each tunnel sees.
//!
//! Each peer pings the service address through its tunnel, and `perf/support/bundles.c` replies.
//! Peers with an even index send steadily. The others behave like TCP senders, which back off until
//! they get a reply. With a [`Pattern`] that has longer pauses, all peers do so.

use super::{inner, spi_of};
use crate::probe::{PROBE_INTERVAL, ProbeLog};
use crate::time::Timestamp;
use crate::topology::COMMON;
use holdfast_ipsec::{ChildSaParameters, InboundSa, OutboundSa, SequenceRange, Spi};
use holdfast_packet::{HeapBuf, PacketBuf, frame, icmp};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::{Duration, Instant};

/// The usual time between two packets of a tunnel, and Linux's shortest retransmission timeout.
pub const INTERVAL: Duration = Duration::from_millis(200);
/// The longest retransmission timeout of Linux's TCP.
const BACKOFF_MAX: Duration = Duration::from_secs(120);
/// The number of replies after which a tunnel has recovered from a failure. The first reply may
/// have been on its way when the failure happened.
const RECOVERED_REPLIES: u32 = 3;
const LAST_NUMBER: u64 = u32::MAX as u64;
/// The number of recent ESP packets that are kept for a replay.
const CAPTURED: usize = 4_096;
/// The number of replayed packets that are sent together, so that a replay overflows no queue.
const REPLAY_BURST: usize = 16;
/// The highest total packet rate. The peers and three members can sustain it on two CPUs.
const PPS_MAX: u32 = 50_000;

/// The traffic of each tunnel while it loses nothing: a burst of packets after every pause.
#[derive(Debug, Clone, Copy)]
pub struct Pattern {
    burst: u8,
    pause: Duration,
}

impl Pattern {
    /// Returns a pattern with five packets per second in each of the `tunnels`, or with fewer if the
    /// total would exceed 50000. The length of a `burst` does not change the mean rate.
    pub fn new(tunnels: u32, burst: u8) -> Self {
        let interval = INTERVAL.max(Duration::from_secs(tunnels.into()) / PPS_MAX);
        Self { burst, pause: interval * burst.into() }
    }
}

/// An echo request that has no reply yet.
#[derive(Debug, Clone, Copy)]
struct Ping {
    sequence: u16,
    sent: Instant,
    /// The ping's number in [`Activity::probes`], if it was sampled.
    probe: Option<u32>,
}

/// The sending schedule of one tunnel, its losses, and the gaps between its replies.
#[derive(Debug, Clone)]
struct Flow {
    pattern: Pattern,
    backs_off: bool,
    start: Instant,
    sent: Instant,
    due: Instant,
    /// The time that the flow will wait for a reply to its next packet.
    timeout: Duration,
    is_waiting: bool,
    answered: Instant,
    unanswered: Vec<Ping>,
    /// The number of pings that were still unanswered when they were replayed.
    abandoned: usize,
    /// The longest gap and the number of answered bursts since the measurement began.
    longest_gap: Duration,
    replies: u32,
}

impl Flow {
    const fn new(pattern: Pattern, backs_off: bool, start: Instant) -> Self {
        Self {
            pattern,
            backs_off,
            start,
            sent: start,
            due: start,
            timeout: INTERVAL,
            is_waiting: false,
            answered: start,
            unanswered: Vec::new(),
            abandoned: 0,
            longest_gap: Duration::ZERO,
            replies: 0,
        }
    }

    /// Advances the schedule. Returns the number of packets to send: a burst, or one retransmission.
    fn send(&mut self, now: Instant) -> u8 {
        // The schedule does not drift with delays, and does not catch up after long ones.
        self.sent = self.due + INTERVAL * (now - self.due).div_duration_f64(INTERVAL) as u32;
        self.due = self.sent + self.timeout;
        if self.backs_off {
            self.timeout = (2 * self.timeout).min(BACKOFF_MAX);
        }
        if std::mem::replace(&mut self.is_waiting, true) { 1 } else { self.pattern.burst }
    }

    fn receive(&mut self, now: Instant) {
        self.longest_gap = self.longest_gap.max(now - self.answered);
        self.replies += u32::from(std::mem::take(&mut self.is_waiting));
        (self.answered, self.timeout) = (now, INTERVAL);
        // Flows that lost their places in the cycle would bunch together, and overload the peers' thread.
        let cycles = (self.sent - self.start).as_nanos() / self.pattern.pause.as_nanos();
        self.due = self.start + self.pattern.pause * (cycles as u32 + 1);
    }

    fn take_ping(&mut self, sequence: u16) -> Option<Ping> {
        let at = self.unanswered.iter().position(|ping| ping.sequence == sequence)?;
        Some(self.unanswered.swap_remove(at))
    }

    /// Returns the number of lost pings. A ping that is younger than [`INTERVAL`] is not lost yet.
    fn lost(&self, now: Instant) -> usize {
        self.abandoned + self.unanswered.iter().filter(|it| now - it.sent >= INTERVAL).count()
    }

    /// Returns the longest gap between replies, including one that has not ended, less the pause.
    fn outage(&self, now: Instant) -> Duration {
        self.longest_gap.max(now - self.answered).saturating_sub(self.pattern.pause)
    }
}

/// An ESP packet that a peer has sent, with the sequence number of the ping in it.
#[derive(Debug)]
pub struct SentPacket {
    peer: usize,
    sequence: u16,
    esp: Vec<u8>,
}

/// The peers that may have to send, by millisecond. A heap of them would miss the cache at each level.
#[derive(Debug, Default)]
struct Schedule {
    /// The time of the first slot.
    first: Option<Instant>,
    slots: VecDeque<Vec<usize>>,
}

impl Schedule {
    const SLOT: Duration = Duration::from_millis(1);

    fn push(&mut self, due: Instant, peer: usize) {
        let wait = due.saturating_duration_since(*self.first.get_or_insert(due));
        let slot = wait.as_nanos().div_ceil(Self::SLOT.as_nanos()) as usize;
        self.slots.resize_with(self.slots.len().max(slot + 1), Vec::new);
        self.slots[slot].push(peer);
    }

    fn pop(&mut self, now: Instant) -> Option<usize> {
        while let Some(first) = self.first.as_mut().filter(|first| **first <= now) {
            if let Some(peer) = self.slots.front_mut()?.pop() {
                return Some(peer);
            }
            self.slots.pop_front();
            *first += Self::SLOT;
        }
        None
    }
}

/// The ESP traffic of all emulated peers.
#[derive(Debug, Default)]
pub struct Activity {
    /// Each peer's outbound SA, and the sequence number of its last ping.
    outbound: Vec<Option<(OutboundSa, u16)>>,
    flows: Vec<Flow>,
    /// The inbound SAs by SPI and peer. Each peer chooses its own SPIs, so two may choose the same.
    inbound: HashMap<u32, Vec<(usize, InboundSa)>>,
    /// The SPI of the inbound SA that each peer has deleted last.
    retired: BTreeMap<usize, Spi>,
    /// The times at which peers send. An entry is void unless its flow is still due at that time.
    schedule: Schedule,
    /// The number of flows that have carried traffic in this measurement.
    recovered: usize,
    /// A sample of the pings that end a tunnel's pause, at most one for each millisecond.
    probes: ProbeLog,
    probed: Option<Instant>,
    /// The initiator SPIs and message IDs of the gateway's IKE requests in this measurement.
    requests: BTreeSet<(u64, u32)>,
    recent: VecDeque<SentPacket>,
    replays: Vec<SentPacket>,
}

impl Activity {
    /// Makes `peer` send with `sa` from now on.
    pub(super) fn send_with(&mut self, peer: usize, sa: &ChildSaParameters) {
        let sa = OutboundSa::new(sa, SequenceRange::new(1, LAST_NUMBER));
        self.outbound.resize_with(self.outbound.len().max(peer + 1), || None);
        let sequence = self.outbound[peer].as_ref().map_or(0, |(_, sequence)| *sequence);
        self.outbound[peer] = Some((sa, sequence));
    }

    /// Starts the traffic of all peers. No peer may still be connecting.
    pub fn start(&mut self, pattern: Pattern) {
        self.stop();
        let now = Instant::now();
        for peer in 0..self.outbound.len() {
            // Multiples of the golden ratio spread the peers evenly over the pause, in mixed order.
            let start = now + pattern.pause.mul_f64((peer as f64 * 0.618_033_988_75).fract());
            self.flows.push(Flow::new(pattern, peer % 2 == 1 || pattern.pause > INTERVAL, start));
            self.schedule.push(start, peer);
        }
    }

    /// Stops the traffic of all peers.
    pub fn stop(&mut self) {
        self.flows.clear();
        self.schedule = Schedule::default();
        self.recovered = 0;
    }

    pub(super) fn add_inbound(&mut self, peer: usize, sa: &ChildSaParameters) {
        let sas = self.inbound.entry(sa.inbound_spi.get()).or_insert_with(|| Vec::with_capacity(1));
        if sas.iter().all(|(known, _)| *known != peer) {
            sas.push((peer, InboundSa::new(sa, 0, u64::MAX)));
        }
    }

    /// Keeps a deleted SA until the peer's next deletion, for the packets that IKE has overtaken.
    pub(super) fn retire_inbound(&mut self, peer: usize, spi: Spi) {
        if let Some(previous) = self.retired.insert(peer, spi)
            && let Some(mut sas) = self.inbound.remove(&previous.get())
        {
            sas.retain(|(known, _)| *known != peer);
            self.inbound.extend((!sas.is_empty()).then_some((previous.get(), sas)));
        }
    }

    /// Calls `send` with each ESP packet that is due, and with the index of its peer.
    pub(super) fn send_due(&mut self, now: Instant, mut send: impl FnMut(usize, &[u8])) {
        for packet in std::iter::from_fn(|| self.replays.pop()).take(REPLAY_BURST) {
            // The reply to a replay must not hide the loss of the original.
            if let Some(flow) = self.flows.get_mut(packet.peer) {
                flow.abandoned += usize::from(flow.take_ping(packet.sequence).is_some());
            }
            send(packet.peer, &packet.esp);
        }
        while let Some(peer) = self.schedule.pop(now) {
            let Some(flow) = self.flows.get_mut(peer).filter(|it| it.due <= now) else { continue };
            let Some(Some((sa, last))) = self.outbound.get_mut(peer) else { continue };
            let mut probe = None;
            if !flow.is_waiting && self.probed.is_none_or(|at| now - at >= PROBE_INTERVAL) {
                (probe, self.probed) = (Some(self.probes.sent.len() as u32), Some(now));
                self.probes.sent.push(Timestamp::now());
            }
            for _ in 0..flow.send(now) {
                *last = last.wrapping_add(1);
                let sequence = *last;
                flow.unanswered.push(Ping { sequence, sent: now, probe: probe.take() });
                let request = icmp::Repr::EchoRequest { identifier: 1, sequence, data: &[] };
                let mut packet =
                    HeapBuf::from_frame(&frame::icmp_packet(inner(peer), COMMON, &request));
                if sa.seal(&mut packet).is_ok() {
                    send(peer, packet.bytes());
                    self.recent.truncate(CAPTURED - 1);
                    self.recent.push_front(SentPacket {
                        peer,
                        sequence,
                        esp: packet.bytes().to_vec(),
                    });
                }
            }
            self.schedule.push(flow.due, peer);
        }
    }

    /// Returns the packets that the peers have sent most recently, oldest first.
    pub fn capture(&mut self) -> Vec<SentPacket> {
        self.recent.drain(..).rev().collect()
    }

    /// Starts to send captured packets again, newest first.
    pub fn replay(&mut self, packets: Vec<SentPacket>) {
        self.replays = packets;
    }

    /// Returns whether captured packets still wait to be sent again.
    pub const fn is_replaying(&self) -> bool {
        !self.replays.is_empty()
    }

    /// Counts an IKE message from the gateway if it is a request and is not a retransmission.
    pub(super) fn receive_ike(&mut self, message: &[u8]) {
        // The flags and the message ID follow each other in the header (RFC 7296, 3.1).
        const RESPONSE: u8 = 0x20;
        if let (Some(spi), Some(&[flags, a, b, c, d])) = (spi_of(message), message.get(19..24))
            && flags & RESPONSE == 0
        {
            self.requests.insert((spi, u32::from_be_bytes([a, b, c, d])));
        }
    }

    /// Counts an ESP packet as a reply if it is authentic, is not a replay and holds an echo reply.
    pub(super) fn receive(&mut self, esp: &[u8], now: Instant) {
        let Some(spi) = esp.first_chunk().copied().map(u32::from_be_bytes) else { return };
        let mut candidates = self.inbound.get_mut(&spi).into_iter().flatten();
        let reply = candidates.find_map(|(peer, sa)| {
            let mut packet = HeapBuf::from_frame(esp);
            let inner = sa.open(packet.bytes_mut()).ok()?.inner;
            let inner = holdfast_packet::ipv4::View::parse(packet.bytes().get(inner)?).ok()?;
            match icmp::Repr::parse(inner.payload()) {
                Ok(icmp::Repr::EchoReply { sequence, .. }) => Some((*peer, sequence)),
                _ => None,
            }
        });
        let Some((peer, sequence)) = reply else { return };
        let Some(flow) = self.flows.get_mut(peer) else { return };
        let Some(ping) = flow.take_ping(sequence) else { return };
        self.probes.answers.extend(ping.probe.map(|number| (number, Timestamp::now())));
        let (due, was_silent) = (flow.due, flow.replies < RECOVERED_REPLIES);
        flow.receive(now);
        self.recovered += usize::from(was_silent && flow.replies == RECOVERED_REPLIES);
        if flow.due != due {
            self.schedule.push(flow.due, peer);
        }
    }

    /// Forgets the gaps that have ended, and begins a new measurement.
    pub fn restart_measurement(&mut self) {
        let now = Instant::now();
        for flow in &mut self.flows {
            (flow.longest_gap, flow.replies, flow.abandoned) = (Duration::ZERO, 0, 0);
            flow.unanswered.retain(|ping| now - ping.sent < INTERVAL);
        }
        self.recovered = 0;
        self.requests.clear();
    }

    /// Returns the number of IKE exchanges that the gateway has started in this measurement.
    pub fn ike_exchanges(&self) -> usize {
        self.requests.len()
    }

    /// Returns the log of sampled pings, each of which went through a tunnel that was idle until then.
    pub fn probes(&self) -> ProbeLog {
        self.probes.clone()
    }

    /// Returns the number of packets that each tunnel has lost in this measurement.
    pub fn losses(&self, now: Instant) -> Vec<usize> {
        self.flows.iter().map(|flow| flow.lost(now)).collect()
    }

    /// Returns the number of tunnels that have not yet carried traffic in this measurement.
    pub fn silent(&self) -> usize {
        self.flows.len() - self.recovered
    }

    /// Returns the outage of each tunnel in this measurement, in milliseconds.
    pub fn outages_ms(&self, now: Instant) -> Vec<f64> {
        self.flows.iter().map(|flow| flow.outage(now).as_secs_f64() * 1e3).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    /// Returns the outage of a flow whose packets are lost between two times, in milliseconds.
    fn outage_ms(backs_off: bool, lost_ms: Range<u128>) -> u128 {
        let start = Instant::now();
        let mut flow = Flow::new(Pattern::new(1, 1), backs_off, start);
        while flow.due - start < Duration::from_secs(10) {
            let now = flow.due;
            flow.send(now);
            if !lost_ms.contains(&(now - start).as_millis()) {
                flow.receive(now);
            }
        }
        flow.outage(flow.answered).as_millis()
    }

    #[test]
    fn steady_tunnel_has_an_outage_of_one_interval_for_each_lost_packet() {
        let outages = [0..0, 990..1_030, 990..1_700].map(|lost| outage_ms(false, lost));
        assert_eq!(outages, [0, 200, 800]);
    }

    #[test]
    fn tcp_like_tunnel_doubles_its_timeout_after_each_lost_packet() {
        let outages = [0..0, 990..1_030, 990..1_700].map(|lost| outage_ms(true, lost));
        assert_eq!(outages, [0, 200, 1_400]);
    }

    #[test]
    fn bursty_tunnel_retransmits_one_packet_and_keeps_its_place_in_the_cycle() {
        let start = Instant::now();
        let mut flow = Flow::new(Pattern::new(100_000, 8), true, start);
        assert_eq!((flow.send(start), flow.send(start + INTERVAL)), (8, 1));
        flow.receive(start + INTERVAL);
        assert_eq!(flow.due - start, Duration::from_secs(16));
        assert_eq!(flow.send(flow.due), 8);
    }

    #[test]
    fn outage_of_a_tunnel_that_has_not_recovered_lasts_until_now() {
        let start = Instant::now();
        let outage =
            Flow::new(Pattern::new(1, 1), true, start).outage(start + Duration::from_secs(3));
        assert_eq!(outage.as_millis(), 2_800);
    }
}
