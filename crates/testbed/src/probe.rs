//! The prober: sends one UDP echo probe per millisecond through the tunnel, and derives outages
//! from the gaps between replies.

use crate::error::TestbedError;
use crate::namespace::Namespace;
use crate::time::Timestamp;
use rustix::process::setpriority_process;
use std::io::{self, ErrorKind};
use std::net::{SocketAddrV4, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The interval between two UDP echo probes through the tunnel.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(1);
/// The delay after which the prober skips the send times that it has missed, instead of sending a
/// burst.
const LATE_LIMIT: Duration = Duration::from_millis(20);
/// The length in bytes of a UDP echo probe's payload: its number, followed by padding.
const PROBE_BYTES: usize = 32;
/// The length of a large UDP echo probe, which nearly fills the client's tunnel device.
const LARGE_PROBE_BYTES: usize = 1_300;
/// The interval between two UDP echo probes that nearly fill the tunnel's MTU.
const LARGE_PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// The number of consecutive probes that must be answered for the tunnel to count as working, which
/// a path that loses half of its frames hardly ever does.
const SERVICE_RUN: usize = 10;
/// The nice value of the probing threads, so that a busy machine does not delay the measurement.
const NICENESS: i32 = -10;

/// The send times of all UDP echo probes and the arrival times of their replies.
#[derive(Debug, Clone, Default)]
pub struct ProbeLog {
    /// The send time of each UDP echo probe, indexed by probe number.
    pub sent: Vec<Timestamp>,
    /// The probe number and arrival time of each reply, in order of arrival.
    pub answers: Vec<(u32, Timestamp)>,
}

/// The longest gap between probe replies in a time window.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Outage {
    /// The length of the longest gap between probe replies, in milliseconds.
    pub outage_ms: f64,
    /// The time at which the longest gap between probe replies began.
    pub from: Timestamp,
    /// The time at which the longest gap between probe replies ended.
    pub to: Timestamp,
    /// The number of UDP echo probes that were sent in the measured time window.
    pub probes_sent: u64,
    /// The number of UDP echo probes that were sent in the measured time window and were never
    /// answered.
    pub probes_lost: u64,
    /// The longest gap between two sent probes. A large value means that the machine stalled, not
    /// Holdfast.
    pub longest_send_gap_ms: f64,
}

impl ProbeLog {
    /// Returns the longest gap between replies in the window from `from` to `to`. A gap that has
    /// not ended by `to` counts up to `to`.
    pub fn outage(&self, from: Timestamp, to: Timestamp) -> Outage {
        let times = self.answers.iter().map(|&(_, at)| at);
        let (outage_ms, start, end) = longest_gap(times, from, to);
        let (_, first, last) = (0, self.first_sent_at(from), self.first_sent_at(to));
        let mut lost = last - first;
        for &(number, _) in &self.answers {
            lost -= usize::from((first..last).contains(&(number as usize)));
        }
        let sent = self.sent.get(first..last).unwrap_or_default().iter().copied();
        Outage {
            outage_ms,
            from: start,
            to: end,
            probes_sent: (last - first) as u64,
            probes_lost: lost as u64,
            longest_send_gap_ms: longest_gap(sent, from, to).0,
        }
    }

    /// Returns the longest time between `from` and `to` in which UDP echo probes found no service,
    /// in milliseconds, and the part of that time in which the machine did not even run the prober.
    /// Unlike [`Self::outage`], this counts heavy loss as no service.
    pub fn without_service(&self, from: Timestamp, to: Timestamp) -> (f64, f64) {
        let mut answers = self.answers.clone();
        answers.sort_unstable();
        let runs = answers.chunk_by(|one, next| next.0 - one.0 <= 1);
        let served = runs.filter(|run| run.len() >= SERVICE_RUN).flatten();
        let mut times: Vec<Timestamp> = served.map(|&(_, at)| at).collect();
        times.sort_unstable();
        let (gap_ms, start, end) = longest_gap(times.into_iter(), from, to);
        let pairs = self.sent.iter().zip(self.sent.iter().skip(1));
        let pauses = pairs.map(|(&one, &next)| next.min(end).ms_since(one.max(start)));
        let stalls = pauses.filter(|ms| *ms > LATE_LIMIT.as_secs_f64() * 1e3);
        (gap_ms, stalls.fold(0.0, |sum, ms| sum + ms))
    }

    fn first_sent_at(&self, at: Timestamp) -> usize {
        self.sent.partition_point(|&sent| sent < at)
    }
}

/// Returns the length, start and end of the longest gap between consecutive `times` in the window.
/// `times` must be ascending. The edges of the window bound the first and last gaps.
pub fn longest_gap(
    times: impl Iterator<Item = Timestamp>,
    from: Timestamp,
    to: Timestamp,
) -> (f64, Timestamp, Timestamp) {
    let mut longest = (0.0, from, from);
    let mut previous = from;
    let mut consider = |start: Timestamp, end: Timestamp| {
        let gap = end.ms_since(start);
        if gap > longest.0 {
            longest = (gap, start, end);
        }
    };
    for at in times {
        if at < from {
            continue;
        }
        if at > to {
            break;
        }
        consider(previous, at);
        previous = at;
    }
    consider(previous, to);
    longest
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    last_answer: AtomicU64,
    answered: AtomicU64,
    log: Mutex<ProbeLog>,
}

impl Shared {
    fn with_log<T>(&self, change: impl FnOnce(&mut ProbeLog) -> T) -> T {
        change(&mut self.log.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// A running sender of UDP echo probes, which records the replies to measure outages.
#[derive(Debug)]
pub struct Prober {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<io::Result<io::Result<()>>>>,
}

impl Prober {
    /// Starts sending UDP echo probes to `server` from `namespace`.
    ///
    /// # Errors
    /// Fails if the thread cannot start.
    pub fn start(namespace: &Namespace, server: SocketAddrV4) -> Result<Self, TestbedError> {
        Self::start_paced(namespace, server, PROBE_INTERVAL)
    }

    /// Starts probing `server` from `namespace`, with one probe every `interval`.
    ///
    /// # Errors
    /// Fails if the thread cannot start.
    pub fn start_paced(
        namespace: &Namespace,
        server: SocketAddrV4,
        interval: Duration,
    ) -> Result<Self, TestbedError> {
        Self::start_with(namespace, server, interval, PROBE_BYTES)
    }

    /// Starts probing `server` with large UDP echo probes, which notice a path that drops only
    /// large frames.
    ///
    /// # Errors
    /// Fails if the thread cannot start.
    pub fn start_large(namespace: &Namespace, server: SocketAddrV4) -> Result<Self, TestbedError> {
        Self::start_with(namespace, server, LARGE_PROBE_INTERVAL, LARGE_PROBE_BYTES)
    }

    fn start_with(
        namespace: &Namespace,
        server: SocketAddrV4,
        interval: Duration,
        bytes: usize,
    ) -> Result<Self, TestbedError> {
        let shared = Arc::new(Shared::default());
        let own = Arc::clone(&shared);
        let thread = namespace.spawn("prober", move || probe(&own, server, interval, bytes))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Returns the arrival time of the latest reply to a UDP echo probe, if any.
    pub fn last_answer(&self) -> Option<Timestamp> {
        match self.shared.last_answer.load(Ordering::Relaxed) {
            0 => None,
            at => Some(Timestamp(at)),
        }
    }

    /// Returns the number of replies to UDP echo probes so far.
    pub fn answered(&self) -> u64 {
        self.shared.answered.load(Ordering::Relaxed)
    }

    /// Returns a copy of the UDP echo probes' send and reply times so far.
    pub fn log(&self) -> ProbeLog {
        self.shared.with_log(|log| log.clone())
    }

    /// Stops sending UDP echo probes and returns their send and reply times.
    ///
    /// # Errors
    /// Fails if a prober thread failed.
    pub fn finish(mut self) -> Result<ProbeLog, TestbedError> {
        self.stop().map_err(|e| TestbedError::io("probe through the tunnel", e))?;
        Ok(self.log())
    }

    fn stop(&mut self) -> io::Result<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let Some(thread) = self.thread.take() else { return Ok(()) };
        thread.join().map_err(|_| io::Error::other("the prober panicked"))??
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

fn probe(
    shared: &Arc<Shared>,
    server: SocketAddrV4,
    interval: Duration,
    bytes: usize,
) -> io::Result<()> {
    // Without the privilege to raise the priority, run at normal priority.
    let _ = setpriority_process(None, NICENESS);
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(Duration::from_millis(50)))?;
    let receiving = socket.try_clone()?;
    let listener = Arc::clone(shared);
    let receiver = thread::Builder::new()
        .name("probe answers".to_owned())
        .spawn(move || receive(&listener, &receiving, bytes))?;
    send(shared, &socket, interval, bytes);
    receiver.join().map_err(|_| io::Error::other("the receiver panicked"))?
}

/// Sends probes at absolute deadlines, so that a late probe does not delay the following probes.
fn send(shared: &Shared, socket: &UdpSocket, interval: Duration, bytes: usize) {
    let mut deadline = Instant::now();
    let mut number = 0u32;
    let mut probe = vec![0u8; bytes];
    while !shared.stop.load(Ordering::Relaxed) {
        thread::sleep(deadline.saturating_duration_since(Instant::now()));
        if let Some(head) = probe.first_chunk_mut::<4>() {
            *head = number.to_be_bytes();
        }
        shared.with_log(|log| log.sent.push(Timestamp::now()));
        // A probe that cannot be sent counts as lost.
        let _ = socket.send(&probe);
        number = number.wrapping_add(1);
        deadline += interval;
        let now = Instant::now();
        if now.saturating_duration_since(deadline) > LATE_LIMIT {
            deadline = now;
        }
    }
}

fn receive(shared: &Shared, socket: &UdpSocket, bytes: usize) -> io::Result<()> {
    let _ = setpriority_process(None, NICENESS);
    let mut answer = vec![0u8; bytes];
    while !shared.stop.load(Ordering::Relaxed) {
        match socket.recv(&mut answer) {
            Ok(length) if length == bytes => {
                let at = Timestamp::now();
                let number = answer.first_chunk().map_or(0, |head| u32::from_be_bytes(*head));
                shared.with_log(|log| log.answers.push((number, at)));
                shared.last_answer.store(at.0, Ordering::Relaxed);
                shared.answered.fetch_add(1, Ordering::Relaxed);
            }
            Ok(_) => {}
            Err(e) if is_transient(&e) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

/// Returns whether `error` is a timeout, an interrupted call, or an ICMP error that is expected
/// while the gateway is down.
pub(crate) fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::WouldBlock
            | ErrorKind::TimedOut
            | ErrorKind::ConnectionRefused
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
            | ErrorKind::Interrupted
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp::default().plus_ms(ms)
    }

    /// Returns a log of one UDP echo probe per millisecond for a second. Probes sent during
    /// `silent` get no reply.
    fn log(silent: std::ops::Range<u64>) -> ProbeLog {
        let sent: Vec<Timestamp> = (0..1000).map(at).collect();
        let answers = (0..1000u64)
            .filter(|ms| !silent.contains(ms))
            .map(|ms| (ms as u32, Timestamp(at(ms).0 + 300_000)))
            .collect();
        ProbeLog { sent, answers }
    }

    #[test]
    fn testbed_prober_reports_the_longest_gap_between_replies_as_the_outage() {
        let outage = log(400..450).outage(at(200), at(900));
        assert_eq!(outage.outage_ms, 51.0);
        assert_eq!((outage.probes_sent, outage.probes_lost), (700, 50));
        assert_eq!(outage.from, Timestamp(at(399).0 + 300_000));
        assert_eq!(outage.longest_send_gap_ms, 1.0);
    }

    #[test]
    fn testbed_prober_ignores_reply_gaps_outside_the_measurement_window() {
        assert!(log(400..450).outage(at(500), at(900)).outage_ms <= 1.0);
    }

    #[test]
    fn testbed_prober_counts_an_unfinished_outage_to_the_end_of_the_window() {
        let outage = log(400..1000).outage(at(200), at(900));
        assert!(outage.outage_ms > 500.0, "{outage:?}");
        assert_eq!(outage.probes_lost, 500);
    }

    #[test]
    fn testbed_prober_counts_heavy_packet_loss_as_downtime_but_not_a_single_loss() {
        let mut log = log(100..101);
        log.answers.retain(|(number, _)| !(400..=600).contains(number) || number % 2 == 1);
        assert_eq!(log.outage(at(0), at(900)).outage_ms, 2.0);
        assert_eq!(log.without_service(at(0), at(300)), (2.0, 0.0));
        assert_eq!(log.without_service(at(0), at(900)), (202.0, 0.0));
    }

    #[test]
    fn testbed_prober_subtracts_only_host_stalls_that_overlap_the_outage() {
        let mut log = log(400..600);
        log.sent.retain(|sent| {
            !(at(100)..at(190)).contains(sent) && !(at(450)..at(499)).contains(sent)
        });
        assert_eq!(log.without_service(at(0), at(900)), (201.0, 50.0));
    }

    #[test]
    fn testbed_prober_reports_one_long_outage_if_no_reply_arrives() {
        let outage = log(0..1000).outage(at(0), at(900));
        assert_eq!((outage.outage_ms, outage.probes_lost), (900.0, 900));
    }
}
