//! The thread that runs all health checks on non-blocking sockets.

use super::Wake;
use super::monitor::{CheckReport, TargetMonitor};
use super::probe::{Failure, Probe};
use super::schedule::{CheckId, Outcome, Schedule, TargetCheck};
use crate::common::mailbox::{Mailbox, MailboxSender, mailbox};
use mio::{Events, Poll, Token, Waker};
use rustix::process::{Resource, getrlimit};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Instant;

const WAKE: Token = Token(usize::MAX);
/// The maximum number of health checks that start between two polls for socket events. It is far
/// below [`EVENTS_MAX`], so an overloaded thread starts checks late and still finishes the running
/// ones in time.
const STARTS_PER_TURN: usize = 16;
/// The maximum number of socket events that are taken from one poll.
const EVENTS_MAX: usize = 256;
/// The divisor of the process's file descriptor limit that gives the share for health checks. The
/// rest is for the log and the connections to other members and target agents.
const DESCRIPTOR_SHARE: u64 = 4;

/// A function that starts the health check thread. Tests replace it.
pub(super) type Spawn = fn(Box<dyn FnOnce() + Send>) -> io::Result<()>;

type Checks = BTreeMap<CheckId, (TargetCheck, TargetMonitor)>;

/// A message from the health check thread. Only changes are sent.
#[derive(Debug)]
pub(super) enum Message {
    Report(CheckId, CheckReport),
    Ended,
}

/// The controller's link to the health check thread. Dropping it ends the thread.
#[derive(Debug)]
pub(super) struct RunnerHandle {
    /// The channel that sends the health check thread a new set of checks, or `None` to end it.
    commands: Sender<Option<Checks>>,
    messages: Mailbox<Message>,
    waker: Arc<Waker>,
}

impl RunnerHandle {
    /// Starts a thread that sends health checks from the address `own`.
    pub(super) fn start(own: Ipv4Addr, spawn: Spawn, wake: Wake) -> io::Result<Self> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WAKE)?);
        let ((commands, received), (sent, messages)) = (channel(), mailbox());
        let runner = Runner {
            own,
            poll,
            _waker: Arc::clone(&waker),
            schedule: Schedule::default(),
            probes: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            monitors: BTreeMap::new(),
            reporter: Reporter { messages: sent, wake },
        };
        spawn(Box::new(move || runner.run(&received)))?;
        Ok(Self { commands, messages, waker })
    }

    /// Replaces the set of health checks that the health check thread runs.
    pub(super) fn set_checks(&self, checks: Checks) {
        self.command(Some(checks));
    }

    pub(super) fn next_message(&self) -> Option<Message> {
        self.messages.take()
    }

    fn command(&self, command: Option<Checks>) {
        // A thread that has ended has reported that.
        let _sent = self.commands.send(command);
        let _woken = self.waker.wake();
    }
}

impl Drop for RunnerHandle {
    fn drop(&mut self) {
        self.command(None);
    }
}

/// The health check thread's channel to the controller. Dropping it reports the thread's end, also
/// after a panic.
struct Reporter {
    messages: MailboxSender<Message>,
    wake: Wake,
}

impl Reporter {
    fn send(&self, message: Message) {
        if self.messages.send(message) {
            (self.wake)();
        }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.send(Message::Ended);
    }
}

struct Runner {
    own: Ipv4Addr,
    poll: Poll,
    /// The waker of the health check thread's poll. It is kept open because closing it would
    /// discard the pending wake-up that tells the thread to end.
    _waker: Arc<Waker>,
    schedule: Schedule,
    probes: BTreeMap<CheckId, Probe>,
    /// The deadline of each running health check.
    deadlines: BTreeSet<(Instant, CheckId)>,
    monitors: BTreeMap<CheckId, TargetMonitor>,
    reporter: Reporter,
}

impl Runner {
    fn run(mut self, commands: &Receiver<Option<Checks>>) {
        let mut events = Events::with_capacity(EVENTS_MAX);
        loop {
            match commands.try_iter().last() {
                Some(Some(checks)) => self.set_checks(checks),
                Some(None) => return,
                None => {}
            }
            self.start_due();
            let deadline = self.deadlines.first().map(|(at, _)| *at);
            let due = deadline.into_iter().chain(self.schedule.due()).min();
            let timeout = due.map(|due| due.saturating_duration_since(Instant::now()));
            let polled = self.poll.poll(&mut events, timeout);
            if polled.is_err_and(|error| error.kind() != ErrorKind::Interrupted) {
                return;
            }
            for event in &events {
                self.advance(event.token().0);
            }
            let expired = self.deadlines.range(..=(Instant::now(), CheckId::MAX));
            for id in expired.map(|(_, id)| *id).collect::<Vec<_>>() {
                self.advance(id);
            }
        }
    }

    fn set_checks(&mut self, checks: Checks) {
        self.probes.retain(|id, _| checks.contains_key(id));
        self.deadlines.retain(|(_, id)| checks.contains_key(id));
        self.monitors.retain(|id, _| checks.contains_key(id));
        let mut scheduled = BTreeMap::new();
        for (id, (check, monitor)) in checks {
            self.monitors.entry(id).or_insert(monitor);
            scheduled.insert(id, check);
        }

        let share = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / DESCRIPTOR_SHARE;
        let sockets_max = usize::try_from(share).unwrap_or(usize::MAX);
        self.schedule.set_checks(Instant::now(), scheduled, sockets_max);
    }

    fn start_due(&mut self) {
        for _ in 0..STARTS_PER_TURN {
            let now = Instant::now();
            if let Some(id) = self.schedule.evict(now) {
                drop(self.take(id));
            }

            let Some((id, check)) = self.schedule.start_next(now) else { return };
            match Probe::start(self.own, check, self.poll.registry(), Token(id), now) {
                Ok(probe) => self.keep(id, probe),
                Err(failure) => self.finish(id, Err(failure)),
            }
        }
    }

    fn advance(&mut self, id: CheckId) {
        let Some(mut probe) = self.take(id) else { return };
        match probe.advance(Instant::now()) {
            None => self.keep(id, probe),
            Some(result) => self.finish(id, result),
        }
    }

    fn take(&mut self, id: CheckId) -> Option<Probe> {
        let probe = self.probes.remove(&id)?;
        self.deadlines.remove(&(probe.deadline(), id));
        Some(probe)
    }

    fn keep(&mut self, id: CheckId, probe: Probe) {
        self.deadlines.insert((probe.deadline(), id));
        self.probes.insert(id, probe);
    }

    fn finish(&mut self, id: CheckId, result: Result<(), Failure>) {
        let outcome = match &result {
            Ok(()) => Outcome::Passed,
            Err(Failure::Target(error)) if error.raw_os_error().is_some() => Outcome::Refused,
            Err(Failure::Target(_)) => Outcome::Failed,
            Err(Failure::Local(_)) => Outcome::NotRun,
        };
        if self.schedule.finish(Instant::now(), id, outcome)
            && let Some(monitor) = self.monitors.get_mut(&id)
        {
            monitor.record(result, |report| self.reporter.send(Message::Report(id, report)));
        }
    }
}
