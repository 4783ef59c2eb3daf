//! Writes the marks of more packets than this machine can decrypt.
//!
//! The daemon's workers hold the SAs, but receive no ESP. This thread takes their side of the mark
//! cells: it raises the marks of random SAs, and notes when those packets are released. It also
//! asks for outbound sequence numbers, as workers that encrypt as many packets would.
//!
//! A client writes a line with the inbound and outbound packet rates and a number of seconds. It then
//! reads a line of JSON.

use crate::Result;
use holdfast::common::clock;
use holdfast::common::os::set_realtime_priority;
use holdfast::daemon::worker::WorkerOptions;
use holdfast_datapath::{
    EVENT_RING, LeaseCell, MarkCells, RingReceiver, RingSender, WorkerEvent, ring,
};
use holdfast_ipsec::Spi;
use holdfast_packet::{BURST, Nanos};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

/// The packets that a worker can hold. It is the default for 16 workers with NICs.
const HELD_PER_WORKER: u64 = 50_000;

/// The smallest grant of sequence numbers. A faster SA gets a second of its traffic.
const GRANT_PACKETS_MIN: f64 = 65_536.0;

/// The feeder's sleep, during which the standbys can use its CPU.
const TICK: Duration = Duration::from_micros(150);

/// The gap between packets after which the marks thread may be asleep. It is a little shorter than
/// the pause between two batches.
const WAKING_GAP_NS: u64 = 450_000;

/// Real workers have cores of their own, so no thread of a member may delay the feeder.
const PRIORITY: i32 = 90;

/// Starts the feeder, and waits until it has its priority, which the daemon cannot set later.
/// Returns the ring of its events for the controller.
pub(crate) fn start(socket: &Path, options: &WorkerOptions) -> Result<RingReceiver<WorkerEvent>> {
    let (events, for_controller) = ring(EVENT_RING);
    let listener = UnixListener::bind(socket)?;
    let mut feeder = Feeder {
        gates: options.marks.iter().cloned().map(Gate::new).collect(),
        lease: options.lease.clone(),
        wake_marks: Arc::clone(&options.wake_marks),
        wake_controller: Arc::clone(&options.wake),
        events,
        random: Random(1),
    };

    let (report, started) = mpsc::channel();
    thread::Builder::new().name("feeder".to_owned()).spawn(move || {
        let _ = report.send(set_realtime_priority(PRIORITY));

        // The client notices a failure as a missing reply.
        listener.incoming().flatten().for_each(|client| drop(feeder.serve(client)));
    })?;
    started.recv()??;
    Ok(for_controller)
}

struct Feeder {
    gates: Vec<Gate>,
    lease: LeaseCell,
    wake_marks: Arc<dyn Fn() + Send + Sync>,
    wake_controller: Arc<dyn Fn() + Send + Sync>,
    events: RingSender<WorkerEvent>,
    random: Random,
}

impl Feeder {
    fn serve(&mut self, mut client: UnixStream) -> Result {
        let mut line = String::new();
        BufReader::new(&client).read_line(&mut line)?;
        let [inbound_pps, outbound_pps, seconds]: [f64; 3] = serde_json::from_str(&line)?;

        let totals = self.feed(inbound_pps, outbound_pps, seconds);
        Ok(writeln!(client, "{}", totals.to_json())?)
    }

    fn feed(&mut self, inbound_pps: f64, outbound_pps: f64, seconds: f64) -> Totals {
        self.gates.iter_mut().for_each(Gate::begin);
        let marks = self.gates.iter().flat_map(|gate| gate.cells.marks());
        let spis: Vec<Spi> = marks.filter_map(|(sa, _)| sa.spi()).collect();
        let sas = spis.len();

        let mut totals = Totals { lease_left_ns: u64::MAX, ..Totals::default() };
        let (start, mut queued_at) = (clock::now(), Nanos::ZERO);

        loop {
            let now = clock::now();
            totals.lease_left_ns = totals.lease_left_ns.min(self.lease.end().since(now));
            self.gates.iter_mut().for_each(|gate| gate.note_release(now, &mut totals));

            let elapsed = now.since(start) as f64 / 1e9;
            if elapsed >= seconds {
                return totals;
            }

            self.ask_for_numbers(&spis, outbound_pps / sas as f64, elapsed, &mut totals);

            let packets_per_sa = elapsed * inbound_pps / sas as f64;
            for gate in &mut self.gates {
                if gate.receive(packets_per_sa, &mut self.random, &mut totals) {
                    let now = clock::now();
                    if now.since(std::mem::replace(&mut queued_at, now)) >= WAKING_GAP_NS {
                        (self.wake_marks)();
                    }
                }
            }
            thread::sleep(TICK);
        }
    }

    /// Raises the requests that are due after `elapsed` seconds, for one SA after another.
    fn ask_for_numbers(&self, spis: &[Spi], pps_per_sa: f64, elapsed: f64, totals: &mut Totals) {
        let grants_per_sa = elapsed * pps_per_sa / pps_per_sa.max(GRANT_PACKETS_MIN);
        let due = (grants_per_sa * spis.len() as f64) as usize;
        if totals.grants >= due {
            return;
        }

        let rate_pps = pps_per_sa as u64;
        for number in totals.grants..due {
            let id = spis[number % spis.len()];
            let event = WorkerEvent::RangeLow { id, next: 1, remaining: 0, bytes: 0, rate_pps };
            if self.events.push(event).is_err() {
                break;
            }
            totals.grants += 1;
        }
        (self.wake_controller)();
    }
}

/// The packets that one worker queued together.
struct Waiting {
    /// The ticket after the last packet.
    end: u64,
    since: Nanos,
}

/// One worker's queue of packets that wait for a majority.
struct Gate {
    cells: Arc<MarkCells>,
    assigned: Vec<usize>,
    waiting: VecDeque<Waiting>,
    /// The ticket of the oldest waiting packet.
    head: u64,
    /// The packets that have arrived during the current request.
    offered: u64,
}

impl Gate {
    fn new(cells: Arc<MarkCells>) -> Self {
        Self { cells, assigned: Vec::new(), waiting: VecDeque::new(), head: 0, offered: 0 }
    }

    /// Prepares for a request.
    fn begin(&mut self) {
        self.assigned = self.cells.assigned().collect();
        self.offered = 0;
    }

    /// Queues the packets that are due, as far as there is room. Returns whether it queued any.
    fn receive(&mut self, packets_per_sa: f64, random: &mut Random, totals: &mut Totals) -> bool {
        let offered = (packets_per_sa * self.assigned.len() as f64) as u64;
        let due = offered - std::mem::replace(&mut self.offered, offered);
        let room = HELD_PER_WORKER - (self.cells.queued() - self.head);
        let count = due.min(room);
        totals.offered += due;
        totals.dropped += due - count;
        if count == 0 {
            return false;
        }

        let since = clock::now();
        let mut burst = [0; BURST];
        for first in (0..count as usize).step_by(BURST) {
            let burst = &mut burst[..BURST.min(count as usize - first)];
            burst.fill_with(|| self.assigned[random.below(self.assigned.len())]);
            self.cells.simulate_burst(burst);
        }

        self.waiting.push_back(Waiting { end: self.cells.queued(), since });
        true
    }

    fn note_release(&mut self, now: Nanos, totals: &mut Totals) {
        let (released, before) = (self.cells.released_in_any_term(), self.head);
        while let Some(Waiting { end, since }) = self.waiting.pop_front_if(|it| it.end <= released)
        {
            let packets = end - std::mem::replace(&mut self.head, end);
            totals.released += packets;
            totals.waited_ns += packets as f64 * now.since(since) as f64;
            totals.longest_wait_ns = totals.longest_wait_ns.max(now.since(since));
        }

        // Several packets of one SA share a mark. This is the expected number of different SAs.
        let (packets, sas) = ((self.head - before) as f64, self.assigned.len().max(1) as f64);
        totals.marks += sas * (1.0 - (-packets / sas).exp());
    }
}

#[derive(Default)]
struct Totals {
    offered: u64,
    dropped: u64,
    released: u64,
    marks: f64,
    grants: usize,
    waited_ns: f64,
    longest_wait_ns: u64,
    /// The least time that was left on the lease.
    lease_left_ns: u64,
}

impl Totals {
    fn to_json(&self) -> Value {
        json!({
            "offered": self.offered,
            "dropped": self.dropped,
            "released": self.released,
            "marks": self.marks,
            "grants": self.grants,
            "wait_ms": self.waited_ns / self.released.max(1) as f64 / 1e6,
            "longest_wait_ms": self.longest_wait_ns as f64 / 1e6,
            "lease_left_ms": self.lease_left_ns as f64 / 1e6,
        })
    }
}

/// A linear congruential generator, with Knuth's constants for 64 bits.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005);
        self.0 = self.0.wrapping_add(1_442_695_040_888_963_407);
        (((self.0 >> 32) * end as u64) >> 32) as usize
    }
}
