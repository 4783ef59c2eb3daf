//! Monitors and repairs one port in a thread of its own.
//!
//! Some drivers answer immediately. Others query their firmware, the hypervisor's driver or the
//! kernel, which can take longer than a lease. The controller therefore never queries a driver and
//! uses the latest snapshot instead, and no port waits for another. For the same reason, this thread
//! gives its port the virtual MAC addresses while the member is the owner.
//!
//! ```text
//!   monitor thread:  query --> changed? --snapshot--> ring; wake on a link change
//!   controller:      PortMonitor::last, PortMonitor::reopen  (never block)
//! ```

#[cfg(test)]
mod tests;

use crate::common::clock;
use holdfast_datapath::{LeaseCell, RingReceiver, RingSender, ring};
use holdfast_dpdk_wrap::{PortStatistics, ResetScope};
use holdfast_member::steering::CleartextSteering;
use holdfast_packet::Nanos;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The interval between an owner's link state queries. An owner that loses its link hands over, so
/// this interval adds to the outage.
const OWNER_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The interval between a standby's queries. A takeover wakes the thread.
const STANDBY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval on a gateway without other members, which has nobody to hand over to.
const ALONE_POLL_INTERVAL: Duration = Duration::from_millis(STATISTICS_MS);

/// The interval between two reads of the port statistics. Drivers take longer for statistics than
/// for the link state, but only the statistics reveal a dead receive queue.
const STATISTICS_MS: u64 = 100;

/// The time for which the ports keep the virtual MAC addresses after the ownership lease. In a
/// switchover, the previous owner forwards frames until the switches have learned the new port.
const OWNER_LINGER_MS: u64 = 250;
/// The time after which the owner adds a refused filter again. A virtual function refuses during a
/// reset.
const FILTER_RETRY_MS: u64 = 1_000;

/// The number of port state snapshots that can wait for a busy controller. If the ring is full, the
/// latest snapshot is sent later.
const WAITING_SNAPSHOTS_MAX: usize = 16;

/// The number of ports: outside, inside, and the port to the target on this host.
pub(super) const PORTS: usize = 3;

/// The state of a port, as far as its driver or the kernel reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PortCondition {
    /// The workers have the port's queues.
    #[default]
    Open,
    /// The device was reset, or the last attempt to reopen it has failed.
    Closed,
    /// The port is being reopened.
    Reopening,
    /// Only a new process can use the port or one of its links.
    Gone,
}

/// The state of a port and of its physical links.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct LinkState {
    pub(super) condition: PortCondition,
    pub(super) is_up: bool,
    /// The name of each link of a bond, and whether it works.
    pub(super) bond: Vec<(String, bool)>,
    /// The kernel interfaces below a dedicated port that refuse to stop merging frames.
    pub(super) merging: Vec<String>,
}

/// The latest observations of a port.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct PortSnapshot {
    pub(super) link: LinkState,
    pub(super) statistics: PortStatistics,
    /// Whether a packet ring has stopped, or `None` if the port is not a shared interface.
    pub(super) has_stopped_ring: Option<bool>,
    /// The number of finished attempts to reopen the port.
    reopenings: u64,
}

/// The calls to a port's driver, which may block for a long time.
pub(super) trait PortControl {
    /// Returns the state of the links, after moving a bond's traffic off those that were reset.
    fn review_links(&mut self, now: Nanos) -> LinkState;
    /// Returns the packet and loss counters, if the driver answers.
    fn statistics(&self) -> Option<PortStatistics>;
    /// See [`PortSnapshot::has_stopped_ring`].
    fn has_stopped_ring(&mut self) -> Option<bool>;
    /// Adds or removes a NIC port's filters for the virtual MAC addresses. Returns `false` if the
    /// driver refused. `is_retry` tells that it was asked for this change before.
    fn set_owner(&mut self, is_owner: bool, is_retry: bool) -> bool;
    /// Takes one step towards the steering that is wanted now, or else was wanted last.
    fn advance_steering(&mut self, wanted: Option<CleartextSteering>);
    /// Takes the queues from the workers, starts the port again and gives them new queues.
    fn reopen(&mut self, scope: ResetScope);
}

/// The controller's handle to the thread of one port. Dropping it closes the port.
#[derive(Debug)]
pub(super) struct PortMonitor {
    snapshots: RingReceiver<PortSnapshot>,
    requests: RingSender<ResetScope>,
    steering: RingSender<CleartextSteering>,
    last: PortSnapshot,
    flags: Arc<Flags>,
    thread: Option<JoinHandle<()>>,
}

/// The controller's standing instructions to a port's thread.
#[derive(Debug, Default)]
struct Flags {
    stop: AtomicBool,
    is_alone: AtomicBool,
}

impl PortMonitor {
    /// Queries the port once, then starts a thread that keeps querying it and calls `wake` when a
    /// link changes.
    pub(super) fn start(
        port: impl PortControl + Send + 'static,
        lease: LeaseCell,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> io::Result<Self> {
        let (reports, snapshots) = ring(WAITING_SNAPSHOTS_MAX);
        let (requests, inbox) = ring(1);
        let (steering, wanted) = ring(1);
        let mut state = MonitorState::new(port, lease);
        state.query(clock::now());
        let last = state.snapshot.clone();

        let flags = Arc::new(Flags::default());
        let shared = Arc::clone(&flags);
        let thread = thread::Builder::new().name("holdfast-ports".into());
        let thread = thread.spawn(move || state.run(&shared, &inbox, &wanted, &reports, &*wake))?;
        Ok(Self { snapshots, requests, steering, last, flags, thread: Some(thread) })
    }

    /// Takes the snapshots that arrived since the last call.
    pub(super) fn update(&mut self) {
        while let Some(snapshot) = self.snapshots.pop() {
            if !self.is_reopening() || snapshot.reopenings > self.last.reopenings {
                self.last = snapshot;
            }
        }
    }

    /// Returns the latest snapshot.
    pub(super) const fn last(&self) -> &PortSnapshot {
        &self.last
    }

    /// Begins to reopen the port, whose link counts as down meanwhile.
    pub(super) fn reopen(&mut self, scope: ResetScope) {
        if !self.is_reopening() && self.requests.push(scope).is_ok() {
            self.last.link.condition = PortCondition::Reopening;
            self.last.link.is_up = false;
            self.wake();
        }
    }

    /// Passes on the wanted steering. A thread that has not taken the previous one gets a later one.
    pub(super) fn steer(&self, wanted: CleartextSteering) {
        let _repeated_soon = self.steering.push(wanted);
    }

    /// Tells the thread whether the cluster has no other member.
    pub(super) fn set_alone(&self, is_alone: bool) {
        self.flags.is_alone.store(is_alone, Ordering::Relaxed);
    }

    /// Makes the thread look at the lease and at its requests now.
    pub(super) fn wake(&self) {
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }

    fn is_reopening(&self) -> bool {
        self.last.link.condition == PortCondition::Reopening
    }
}

impl Drop for PortMonitor {
    fn drop(&mut self) {
        self.flags.stop.store(true, Ordering::Relaxed);
        self.wake();
        // A driver that hangs in a repair must not hold up the restart.
        if let Some(thread) = self.thread.take().filter(|_| !self.is_reopening()) {
            // A thread that panicked has already closed its port.
            let _ended = thread.join();
        }
    }
}

/// The state of a port's thread.
struct MonitorState<P> {
    port: P,
    snapshot: PortSnapshot,
    statistics_due: Nanos,
    lease: LeaseCell,
    /// The time until which the port keeps the virtual MAC addresses, if it has them.
    owner_until: Option<Nanos>,
    /// The time at which the filters are set again.
    retry: Option<Nanos>,
}

impl<P: PortControl> MonitorState<P> {
    fn new(port: P, lease: LeaseCell) -> Self {
        let snapshot = PortSnapshot::default();
        Self { port, snapshot, statistics_due: Nanos::ZERO, lease, owner_until: None, retry: None }
    }

    const fn poll_interval(&self, is_alone: bool) -> Duration {
        match self.owner_until {
            _ if is_alone => ALONE_POLL_INTERVAL,
            Some(_) => OWNER_POLL_INTERVAL,
            None => STANDBY_POLL_INTERVAL,
        }
    }

    fn follow_lease(&mut self, now: Nanos) {
        let renewed = self.lease.valid(now).then(|| now.plus_ms(OWNER_LINGER_MS));
        let until = renewed.or(self.owner_until.filter(|until| now < *until));
        let is_owner = until.is_some();
        let has_changed = std::mem::replace(&mut self.owner_until, until).is_some() != is_owner;
        if has_changed || self.retry.is_some_and(|at| now >= at) {
            let is_done = self.port.set_owner(is_owner, !has_changed);
            self.retry = (!is_done && is_owner).then(|| now.plus_ms(FILTER_RETRY_MS));
        }
    }

    fn reopen(&mut self, scope: ResetScope) {
        self.port.reopen(scope);
        self.snapshot.reopenings += 1;
        self.statistics_due = Nanos::ZERO;
        self.retry = Some(Nanos::ZERO);
    }

    fn run(
        mut self,
        flags: &Flags,
        requests: &RingReceiver<ResetScope>,
        steering: &RingReceiver<CleartextSteering>,
        reports: &RingSender<PortSnapshot>,
        wake: &dyn Fn(),
    ) {
        let mut reported = self.snapshot.clone();
        while !flags.stop.load(Ordering::Relaxed) {
            thread::park_timeout(self.poll_interval(flags.is_alone.load(Ordering::Relaxed)));
            if let Some(scope) = requests.pop() {
                self.reopen(scope);
            }
            self.follow_lease(clock::now());
            self.port.advance_steering(steering.pop());
            self.query(clock::now());

            // If the ring is full, the push is retried after the next query.
            if self.snapshot == reported || reports.push(self.snapshot.clone()).is_err() {
                continue;
            }
            if self.snapshot.link != reported.link
                || self.snapshot.reopenings != reported.reopenings
            {
                wake();
            }
            reported.clone_from(&self.snapshot);
        }
    }

    fn query(&mut self, now: Nanos) {
        self.snapshot.link = self.port.review_links(now);
        if self.statistics_due > now {
            return;
        }

        self.statistics_due = now.plus_ms(STATISTICS_MS);
        self.snapshot.has_stopped_ring = self.port.has_stopped_ring();
        if let Some(statistics) = self.port.statistics() {
            self.snapshot.statistics = statistics;
        }
    }
}
