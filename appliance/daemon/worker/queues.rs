//! Detects NIC queues that are dead while their link is up, from the counters of the workers and of
//! the port.
//!
//! | fault | evidence in one interval | recovery |
//! |---|---|---|
//! | transmit queue | it was offered frames and accepted none | it accepts a frame |
//! | receive queue | its worker polled and got nothing, and the port lost frames that no overload explains | it delivers a frame |
//! | buffer pool | it is empty, and no worker received anything | it has buffers again |
//!
//! A verdict needs evidence in several intervals. It stays until the recovery, or until the port is
//! reopened.

#[cfg(test)]
mod tests;

use super::port_monitor::PortSnapshot;
use holdfast_dpdk_wrap::PortStatistics;
use holdfast_packet::Nanos;

/// The number of sampling intervals in which a NIC queue must look dead before it is declared dead.
const EVIDENCE_MIN: u32 = 3;
/// The minimum time between the first and the last sign that a NIC queue is dead, before it is
/// declared dead. With intervals of 100 ms the queue was dead for 300 ms.
const EVIDENCE_SPAN_MS: u64 = 200;
/// The time after which signs of a dead NIC queue are forgotten if the queue was not declared dead.
const SUSPICION_EXPIRES_MS: u64 = 1_500;
/// The time after a worker's overload for which a NIC port's frame losses are blamed on the
/// overload and not on a dead queue. Another thread reads the port's counters, so they show a loss
/// later than the workers' counters show its cause.
const OVERLOAD_REMEMBERED_MS: u64 = 500;

/// One worker thread's receive and transmit counters for one NIC port, since the start.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct QueueCounts {
    pub(super) polls: u64,
    pub(super) received: u64,
    /// A counter that grows while frames are queuing for the worker thread on any of its NIC ports.
    pub(super) busy: u64,
    pub(super) sent: u64,
    pub(super) refused: u64,
}

/// The counters of one port and of its workers at one moment, used to detect dead NIC queues.
#[derive(Debug, Clone, Default)]
pub(super) struct Sample {
    pub(super) is_link_up: bool,
    pub(super) is_pool_empty: bool,
    pub(super) port: PortStatistics,
    pub(super) workers: Vec<QueueCounts>,
}

impl Sample {
    /// Returns the sample of a port whose buffer pool is not empty.
    ///
    /// The losses of packet rings count too. A kernel that keeps the slot of a frame that it cannot
    /// describe drops every later frame, and nothing else shows that. A corrected kernel counts
    /// such frames as lost as well, so a series of them makes an idle ring look dead.
    pub(super) const fn new(snapshot: &PortSnapshot, workers: Vec<QueueCounts>) -> Self {
        let (is_link_up, port) = (snapshot.link.is_up, snapshot.statistics);
        Self { is_link_up, is_pool_empty: false, port, workers }
    }
}

/// The detector of dead receive and transmit queues on one port.
#[derive(Debug, Default)]
pub(super) struct QueueWatch {
    last: Option<Sample>,
    /// The evidence, for each worker, that its transmit or its receive queue on the NIC is dead.
    queues: Vec<[Suspicion; 2]>,
    pool: Suspicion,
    /// The time until which the NIC port's frame losses are blamed on a busy or descheduled worker,
    /// and not on a dead NIC queue.
    overloaded_until: Nanos,
}

impl QueueWatch {
    /// Takes the next sample of a port's counters, and returns the first worker with a dead NIC
    /// queue. An empty buffer pool is blamed on worker 0.
    pub(super) fn fault(&mut self, now: Nanos, sample: Sample) -> Option<u32> {
        if !sample.is_link_up {
            // Queues fill up without a link, and the lost link is reported by itself.
            let all = self.queues.iter_mut().flatten().chain([&mut self.pool]);
            all.filter(|it| !it.is_verdict()).for_each(|it| *it = Suspicion::default());
        } else if let Some(last) = self.last.take().filter(|last| last.is_link_up) {
            self.compare(now, &last, &sample);
        }
        self.last = Some(sample);
        let dead = self.queues.iter().position(|pair| pair.iter().any(Suspicion::is_verdict));
        dead.or(self.pool.is_verdict().then_some(0)).and_then(|worker| u32::try_from(worker).ok())
    }

    fn compare(&mut self, now: Nanos, old: &Sample, new: &Sample) {
        self.queues.resize(new.workers.len(), [Suspicion::default(); 2]);
        let workers = || old.workers.iter().zip(&new.workers);
        // Oversized frames are delivered by a queue and discarded before a worker counts them.
        let has_lost =
            new.port.rx_missed > old.port.rx_missed && new.port.rx_too_long == old.port.rx_too_long;
        let has_lost_at =
            |queue| new.port.rx_queue_lost.get(queue) > old.port.rx_queue_lost.get(queue);
        let lacks_buffers = new.is_pool_empty || new.port.rx_no_buffer > old.port.rx_no_buffer;
        if lacks_buffers
            || workers().any(|(old, new)| new.busy != old.busy || new.polls == old.polls)
        {
            self.overloaded_until = now.plus_ms(OVERLOAD_REMEMBERED_MS);
        }
        let is_explained = (0..new.workers.len()).any(has_lost_at) || now < self.overloaded_until;
        for (queue, ((old, new), [tx, rx])) in workers().zip(&mut self.queues).enumerate() {
            tx.update(now, new.sent != old.sent, new.refused != old.refused);
            let is_missing_frames =
                has_lost && !lacks_buffers && (has_lost_at(queue) || !is_explained);
            let has_polled = new.polls != old.polls;
            rx.update(now, new.received != old.received, is_missing_frames && has_polled);
        }
        let has_received = workers().any(|(old, new)| new.received != old.received);
        self.pool.update(now, !new.is_pool_empty || has_received, true);
    }
}

/// The signs that one NIC queue is dead, collected since the queue last worked.
#[derive(Debug, Clone, Copy, Default)]
struct Suspicion {
    intervals: u32,
    first: Nanos,
    last: Nanos,
}

impl Suspicion {
    fn update(&mut self, now: Nanos, has_worked: bool, has_failed: bool) {
        let has_expired = !self.is_verdict() && now.ms_since(self.last) >= SUSPICION_EXPIRES_MS;
        if has_worked || has_expired {
            *self = Self::default();
        }
        if has_failed && !has_worked {
            let first = if self.intervals == 0 { now } else { self.first };
            *self = Self { intervals: self.intervals.saturating_add(1), first, last: now };
        }
    }

    const fn is_verdict(&self) -> bool {
        self.intervals >= EVIDENCE_MIN && self.last.ms_since(self.first) >= EVIDENCE_SPAN_MS
    }
}
