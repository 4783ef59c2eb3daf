//! The real-time thread that runs the [`Replicator`]. Inbound packets wait for this thread, so it
//! never waits for the controller or the disk.
//!
//! ```text
//!   controller -- orders, connections --> marks thread <-- marks lane --> other members
//!              <------- reports ---------   ^       |
//!                               new packets |       | released packets
//!                                           workers v
//! ```
//!
//! Under load, a timer starts each batch, and the workers make no system calls. They wake the thread
//! only after a pause between batches has ended without packets.
//!
//! The thread outranks the controller, so it reports its CPU time to the replicator, which limits it.

mod connections;

use crate::common::clock;
use crate::common::os::{CONTROLLER_PRIORITY, set_realtime_priority};
use crate::common::transport::LentChannel;
use crate::daemon::timer::Timer;
use crate::daemon::worker::GateSignals;
use connections::{Connections, Route};
use crossbeam::channel::{Receiver, Sender, TryRecvError, bounded};
use holdfast_cluster::MemberId;
use holdfast_datapath::{RingReceiver, RingSender, ring};
use holdfast_marks::{Order, Output, Replicator, Report};
use holdfast_packet::Nanos;
use mio::{Events, Poll, Token, Waker};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{io, mem};

const WAKE: Token = Token(0);
const TIMER: Token = Token(1);
const CONNECTIONS_FIRST: usize = 2;

/// The maximum number of poll events per turn.
const EVENTS_MAX: usize = 64;

/// The maximum number of waiting tasks, and of waiting reports. A change of owner needs about ten,
/// so a full queue means that its reader is broken, and ends the daemon.
const QUEUE_MAX: usize = 4_096;

/// The number of waiting reports at which the periodic ones are left out.
const PERIODIC_REPORTS_MAX: usize = 64;

#[derive(Debug)]
enum Task {
    Order(Order),
    Use(LentChannel),
    Stop,
}

/// The thread's poll instance, which is created before the workers that wake it.
#[derive(Debug)]
pub(crate) struct MarksPoll {
    poll: Poll,
    waker: Arc<Waker>,
}

impl MarksPoll {
    pub(crate) fn new() -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKE)?);
        Ok(Self { poll, waker })
    }

    /// Returns a function that wakes the thread.
    pub(crate) fn wake(&self) -> Arc<dyn Fn() + Send + Sync> {
        let waker = Arc::clone(&self.waker);
        // Waking fails only when the counter is full, and then the thread is awake.
        Arc::new(move || drop(waker.wake()))
    }
}

/// The controller's handle to the thread, which ends when the handle is dropped.
#[derive(Debug)]
pub struct MarksThread {
    /// A channel would make the thread spin on a task that the controller has only half written.
    tasks: RingSender<Task>,
    reports: Receiver<(u64, Report)>,
    waker: Arc<Waker>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl MarksThread {
    /// Starts the thread, and waits until it has set its priority, which needs a capability.
    pub(crate) fn start(
        MarksPoll { poll, waker }: MarksPoll,
        replicator: Replicator,
        workers: Vec<GateSignals>,
        wake_controller: impl Fn() + Send + 'static,
    ) -> io::Result<Self> {
        let ((tasks, task_queue), (report_queue, reports)) = (ring(QUEUE_MAX), bounded(QUEUE_MAX));
        let runner = Runner {
            timer: Timer::new(poll.registry(), TIMER)?,
            poll,
            replicator,
            connections: Connections::default(),
            workers,
            is_armed: true,
            cpu_time: Nanos::ZERO,
            tasks: task_queue,
            reports: report_queue,
            wake_controller: Box::new(wake_controller),
        };
        let (starting, started) = bounded::<()>(0);
        let thread = thread::Builder::new().name("marks".to_owned()).spawn(move || {
            // A long turn of the controller on the same CPU must not delay packets. The controller
            // logs if real-time scheduling is not allowed.
            let _set = set_realtime_priority(CONTROLLER_PRIORITY + 1)
                .or_else(|_| set_realtime_priority(CONTROLLER_PRIORITY));
            drop(starting);
            runner.run()
        })?;
        let _disconnected = started.recv();
        Ok(Self { tasks, reports, waker, thread: Some(thread) })
    }

    /// Passes a command to the replicator.
    pub(crate) fn order(&self, order: Order) -> io::Result<()> {
        self.submit(Task::Order(order))
    }

    /// Passes a new connection to the thread.
    pub(crate) fn use_channel(&self, channel: LentChannel) -> io::Result<()> {
        self.submit(Task::Use(channel))
    }

    fn submit(&self, task: Task) -> io::Result<()> {
        self.tasks.push(task).map_err(|_| io::Error::other("it takes no more commands"))?;
        self.waker.wake()
    }

    /// Returns the next report with its term, or the error that has ended the thread.
    pub(crate) fn poll_report(&mut self) -> io::Result<Option<(u64, Report)>> {
        match self.reports.try_recv() {
            Err(TryRecvError::Disconnected) => {
                let error = self.thread.take().and_then(|thread| thread.join().ok()?.err());
                Err(error.unwrap_or_else(|| io::Error::other("it has ended")))
            }
            report => Ok(report.ok()),
        }
    }
}

impl Drop for MarksThread {
    fn drop(&mut self) {
        if let (Ok(()), Some(thread)) = (self.submit(Task::Stop), self.thread.take()) {
            let _outcome = thread.join();
        }
    }
}

struct Runner {
    poll: Poll,
    timer: Timer,
    replicator: Replicator,
    connections: Connections,
    workers: Vec<GateSignals>,
    /// Whether a worker may wake the thread.
    is_armed: bool,
    /// The thread's CPU time at the end of the last turn.
    cpu_time: Nanos,
    tasks: RingReceiver<Task>,
    reports: Sender<(u64, Report)>,
    wake_controller: Box<dyn Fn() + Send>,
}

impl Runner {
    fn run(mut self) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS_MAX);
        loop {
            self.keep_to_budget();
            self.wait(&mut events)?;
            for event in &events {
                match event.token() {
                    WAKE => {}
                    TIMER => self.timer.acknowledge(),
                    _ => self.connections.note(event),
                }
            }
            while let Some(task) = self.tasks.pop() {
                match task {
                    Task::Order(order) => self.replicator.handle_order(clock::now(), order),
                    Task::Use(channel) => {
                        self.replicator.handle_connected(clock::now(), MemberId(channel.member));
                        self.connections.add(self.poll.registry(), channel);
                    }
                    Task::Stop => return Ok(()),
                }
            }
            self.connections.read();
            while let Some(message) = self.connections.next_message() {
                if !self.replicator.handle_message(clock::now(), message.from, &message.bytes) {
                    self.connections.refuse(&message);
                }
                // A request may arrive on several routes, so each copy is answered only on its own.
                self.execute_outputs(Some(message.route))?;
            }
            let now = clock::now();
            self.replicator.advance(now);
            self.execute_outputs(None)?;
            self.connections.handle_timeout(now);
            self.connections.flush();
        }
    }

    /// Reports the CPU time of the last turn, and rests if a follower has used more than its share.
    fn keep_to_budget(&mut self) {
        let (now, cpu_time) = (clock::now(), clock::thread_cpu_time());
        let previous = mem::replace(&mut self.cpu_time, cpu_time);
        self.replicator.note_work(now, cpu_time.since(previous));

        if let Some(end) = self.replicator.rest_end().filter(|end| *end > now) {
            thread::sleep(Duration::from_nanos(end.since(now)));
        }
    }

    fn wait(&mut self, events: &mut Events) -> io::Result<()> {
        let now = clock::now();
        let pause_end = self.replicator.pause_end();
        let arms = pause_end.is_some_and(|end| end <= now);
        if mem::replace(&mut self.is_armed, arms) || arms {
            self.workers.iter().for_each(|worker| worker.set_armed(arms));
        }
        // This looks at the cells after arming, so a packet is either seen here or wakes the thread.
        let due = self.replicator.poll_timeout();
        let deadlines = [due, pause_end.filter(|_| !arms), self.connections.poll_timeout()];
        let deadline = deadlines.into_iter().flatten().min();
        let is_due = deadline.is_some_and(|at| at <= now) || self.connections.has_unfinished();
        if !is_due {
            self.timer.set(deadline)?;
        }
        match self.poll.poll(events, is_due.then_some(Duration::ZERO)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            outcome => outcome,
        }
    }

    fn execute_outputs(&mut self, reply_on: Option<Route>) -> io::Result<()> {
        while let Some(output) = self.replicator.poll_output() {
            match output {
                Output::Send(to, bytes) => self.connections.send(to, reply_on, bytes),
                Output::Repeat(to, bytes) => self.connections.repeat(to, bytes),
                Output::Wake(worker) => {
                    self.workers.get(worker as usize).into_iter().for_each(GateSignals::wake);
                }
                Output::Report(term, report) => self.report(term, report)?,
            }
        }
        Ok(())
    }

    fn report(&self, term: u64, report: Report) -> io::Result<()> {
        // The controller finds a periodic report at its next tick.
        let is_periodic = matches!(report, Report::Sample(_) | Report::Progress { .. });
        if !is_periodic || self.reports.len() < PERIODIC_REPORTS_MAX {
            let sent = self.reports.try_send((term, report));
            sent.map_err(|_| io::Error::other("the controller takes no more reports"))?;
        }
        if !is_periodic {
            (self.wake_controller)();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
