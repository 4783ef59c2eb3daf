//! Active health checks of targets (backends), in addition to the health that `holdfast-target`
//! reports.
//!
//! ```text
//!   Checker --distinct checks--> thread: Schedule --> Probe (non-blocking) --> debounce
//!      ^------------------------- changed results, wake <------------------------'
//! ```
//!
//! Checks are sent through the kernel interface of the inside port, which has this member's inside
//! address. Every member runs the checks, so a standby knows the results before it takes over. If
//! several services check a target in the same way, the check runs once and all get its result.
//!
//! A check that cannot be run on this member says nothing about its target. The target keeps its
//! last result, and [`Checker::local_fault`] returns the reason.

mod body;
pub mod dns;
pub mod http;
mod monitor;
mod probe;
mod runner;
mod schedule;
#[cfg(test)]
mod tests;
mod tls;

use crate::common::log;
use crate::config::Traffic;
use holdfast_cluster::TargetId;
use holdfast_member::{HealthCheck, ServiceConfig, TargetConfig};
use monitor::{CheckReport, TargetMonitor};
use runner::{Message, RunnerHandle, Spawn};
use schedule::{CheckId, RETRY_INTERVAL, TargetCheck};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Instant;
use std::{fmt, thread};

/// The maximum number of health check results that the controller handles in one iteration of its
/// event loop, so that an outage of thousands of backends does not delay a heartbeat.
const RESULTS_PER_TURN: usize = 32;

/// A change in a target's health, overall or within one load-balanced service: the ID that is
/// affected, and the new result of its health check.
type HealthChange = (TargetId, Verdict);

/// A callback that wakes the thread that calls [`Checker::poll`].
type Wake = Arc<dyn Fn() + Send + Sync>;

/// The controller thread's handle for configuring the targets' health checks and fetching their
/// results.
pub struct Checker {
    own: Option<Ipv4Addr>,
    checks: BTreeMap<CheckId, SharedCheck>,
    /// The ID of the next new health check. IDs are not reused, so a late result of a removed check
    /// cannot be attributed to another check.
    next_id: CheckId,
    /// The reason for each health check that cannot be run at present.
    faults: BTreeMap<CheckId, String>,
    /// The health check results that the controller has yet to fetch, each with the index of the
    /// affected target among those that share the check.
    results: VecDeque<(CheckId, usize, Verdict)>,
    results_this_turn: usize,
    thread: CheckThread,
    wake: Wake,
    spawn: Spawn,
}

/// A health check's debounced result, with the reason if the check fails.
type Verdict = Result<(), String>;

/// A running health check, and the targets and services that share its result.
#[derive(Debug)]
struct SharedCheck {
    check: TargetCheck,
    subscribers: Vec<Subscriber>,
    verdict: Option<Verdict>,
}

/// A recipient of a health check's results: a target as a whole, or a target within one
/// load-balanced service.
#[derive(Debug)]
struct Subscriber {
    id: TargetId,
    target: String,
    service: Option<String>,
    /// The last result of this check that was reported to the controller.
    reported: Option<Verdict>,
    /// Whether the last reported result was a failure, even if the check has changed since then.
    is_failing: bool,
}

/// The state of the thread that runs all health checks.
enum CheckThread {
    /// The health check thread is not running, because there are no health checks or no source
    /// address for them.
    Unneeded,
    Running(RunnerHandle),
    /// The health check thread has ended or did not start, and is started again at this time.
    Failed(Instant),
}

impl fmt::Debug for Checker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checker").field("checks", &self.checks.len()).finish_non_exhaustive()
    }
}

impl Checker {
    /// Creates a health checker that connects from this member's inside address, if a kernel
    /// interface has that address. `wake` is called whenever there is something to poll.
    pub fn new(traffic: Option<&Traffic>, wake: Wake) -> Self {
        let own = traffic.and_then(Traffic::check_source);
        let mut new = Self {
            own,
            checks: BTreeMap::new(),
            next_id: 0,
            faults: BTreeMap::new(),
            results: VecDeque::new(),
            results_this_turn: 0,
            thread: CheckThread::Unneeded,
            wake,
            spawn: |body| {
                thread::Builder::new().name("holdfast-check".into()).spawn(body).map(drop)
            },
        };
        if let Some(traffic) = traffic {
            new.set_targets(&traffic.targets, &traffic.services);
        }
        new
    }

    /// Replaces the targets and services whose health checks are run. A check that stays the same
    /// keeps its result and its place in the schedule. After a change of its check, a target keeps
    /// its health until the new check reaches a threshold.
    pub fn set_targets(&mut self, targets: &[TargetConfig], services: &[ServiceConfig]) {
        let mut wanted = wanted_checks(targets, services);
        let previous = self.checks.values().flat_map(|it| &it.subscribers);
        let failing: BTreeSet<_> = previous.filter(|it| it.is_failing).map(|it| it.id).collect();
        for subscriber in wanted.values_mut().flatten() {
            subscriber.is_failing = failing.contains(&subscriber.id);
        }

        self.checks.retain(|_, shared| {
            let Some(mut subscribers) = wanted.remove(&shared.check) else { return false };
            let mut reported: BTreeMap<_, _> =
                shared.subscribers.drain(..).map(|it| (it.id, it.reported)).collect();
            for subscriber in &mut subscribers {
                subscriber.reported = reported.remove(&subscriber.id).flatten();
            }
            shared.subscribers = subscribers;
            true
        });
        for (check, subscribers) in wanted {
            self.checks.insert(self.next_id, SharedCheck { check, subscribers, verdict: None });
            self.next_id += 1;
        }
        self.faults.retain(|id, _| self.checks.contains_key(id));
        // A new subscriber of a running check would otherwise wait until the result changes.
        self.results = self.checks.iter().flat_map(|(id, it)| it.results(*id)).collect();
        if !self.results.is_empty() {
            (self.wake)();
        }
        self.update_thread();
    }

    /// Returns the next change in a target's health, overall or within one service. Call this in
    /// every iteration of the event loop until it returns `None`: it also updates
    /// [`Self::local_fault`] and restarts the health check thread after a failure.
    pub fn poll(&mut self) -> Option<HealthChange> {
        if self.results_this_turn == RESULTS_PER_TURN {
            self.results_this_turn = 0;
            (self.wake)();
            return None;
        }
        let change = self.next_change();
        self.results_this_turn = if change.is_some() { self.results_this_turn + 1 } else { 0 };
        change
    }

    /// Returns why this member cannot run a target's health check, or `None` if it can run them
    /// all, as of the last [`Self::poll`].
    #[must_use]
    pub fn local_fault(&self) -> Option<String> {
        let (id, reason) = self.faults.first_key_value()?;
        let name = &self.checks.get(id)?.subscribers.first()?.target;
        Some(format!("this member cannot run the health check of target {name}: {reason}"))
    }

    fn next_change(&mut self) -> Option<HealthChange> {
        loop {
            while let Some((id, index, verdict)) = self.results.pop_front() {
                let shared = self.checks.get_mut(&id);
                if let Some(subscriber) = shared.and_then(|it| it.subscribers.get_mut(index)) {
                    return Some(subscriber.report(verdict));
                }
            }
            match &self.thread {
                CheckThread::Running(runner) => self.receive(runner.next_message()?),
                CheckThread::Failed(retry) if *retry <= Instant::now() => self.update_thread(),
                CheckThread::Failed(_) | CheckThread::Unneeded => return None,
            }
        }
    }

    fn receive(&mut self, message: Message) {
        let Message::Report(id, report) = message else {
            return self.thread_failed("the health check thread has exited");
        };
        // A report from a check that has been changed or removed is out of date.
        let Some(shared) = self.checks.get_mut(&id) else { return };
        match report {
            CheckReport::Verdict(verdict) => {
                shared.verdict = Some(verdict);
                self.results.extend(shared.results(id));
            }
            CheckReport::LocalFault(reason) => self.set_fault(id, reason),
        }
    }

    /// Passes the configured health checks to the thread that runs them, and starts or ends that
    /// thread as needed.
    fn update_thread(&mut self) {
        if self.checks.is_empty() {
            self.thread = CheckThread::Unneeded;
            return;
        }
        let Some(own) = self.own else {
            return self.set_all_faults(
                "the daemon was started without inside.address and inside.kernel; set both and \
                 restart holdfastd",
            );
        };
        if !matches!(self.thread, CheckThread::Running(_)) {
            match RunnerHandle::start(own, self.spawn, Arc::clone(&self.wake)) {
                Ok(runner) => self.thread = CheckThread::Running(runner),
                Err(error) => {
                    return self.thread_failed(&format!("cannot start a thread: {error}"));
                }
            }
        }
        if let CheckThread::Running(runner) = &self.thread {
            runner.set_checks(self.checks.iter().map(|(id, it)| (*id, it.job())).collect());
        }
    }

    fn thread_failed(&mut self, reason: &str) {
        self.thread = CheckThread::Failed(Instant::now() + RETRY_INTERVAL);
        self.set_all_faults(reason);
    }

    fn set_all_faults(&mut self, reason: &str) {
        let had_fault = !self.faults.is_empty();
        self.faults = self.checks.keys().map(|id| (*id, reason.to_owned())).collect();
        self.log_fault(had_fault);
    }

    fn set_fault(&mut self, id: CheckId, reason: Option<String>) {
        let had_fault = !self.faults.is_empty();
        match reason {
            Some(reason) => self.faults.insert(id, reason),
            None => self.faults.remove(&id),
        };
        self.log_fault(had_fault);
    }

    /// Logs when this member becomes unable to run health checks, and when it recovers. A shortage
    /// of local resources hits the checks of all targets at once, and is logged once.
    fn log_fault(&self, had_fault: bool) {
        match self.local_fault() {
            Some(fault) if !had_fault => log::warn!(event = "check", "{fault}"),
            None if had_fault => {
                log::info!(event = "check", "this member can run health checks again")
            }
            _ => {}
        }
    }
}

impl SharedCheck {
    /// Returns the check, and the history with which the thread starts it if it is new.
    fn job(&self) -> (TargetCheck, TargetMonitor) {
        let was_failing = self.subscribers.iter().any(|it| it.is_failing);
        (self.check.clone(), TargetMonitor::new(self.check.timing, was_failing))
    }

    /// Returns the result of a health check that several targets or services share, once for each
    /// of them to which it has not been reported yet.
    fn results(&self, id: CheckId) -> impl Iterator<Item = (CheckId, usize, Verdict)> {
        self.subscribers.iter().enumerate().filter_map(move |(index, subscriber)| {
            let verdict = self.verdict.as_ref()?;
            (subscriber.reported.as_ref() != Some(verdict)).then(|| (id, index, verdict.clone()))
        })
    }
}

impl Subscriber {
    /// Records a new result, and returns the change for the member's state machine.
    fn report(&mut self, verdict: Verdict) -> HealthChange {
        // A server that alternates between two errors must not flood the log.
        if self.reported.as_ref().map(Result::is_ok) != Some(verdict.is_ok()) {
            self.log(&verdict);
        }

        self.is_failing = verdict.is_err();
        self.reported = Some(verdict.clone());
        (self.id, verdict)
    }

    fn log(&self, verdict: &Verdict) {
        let (name, service) = (self.target.as_str(), self.service.as_deref());
        let check = match service {
            Some(service) => format!("the health check of service {service}"),
            None => "its health check".to_owned(),
        };
        // JSON log lines use the key `target` for the module, so `target_name` repeats it.
        match verdict {
            Ok(()) => log::info!(
                event = "check",
                target = name,
                target_name = name,
                service,
                "target {name} passed {check}"
            ),
            Err(error) => log::warn!(
                event = "check",
                target = name,
                target_name = name,
                service,
                %error,
                "target {name} failed {check}"
            ),
        }
    }
}

/// Returns the distinct health checks of a configuration, each with the targets and services that
/// share it.
fn wanted_checks(
    targets: &[TargetConfig],
    services: &[ServiceConfig],
) -> BTreeMap<TargetCheck, Vec<Subscriber>> {
    let mut wanted: BTreeMap<_, Vec<_>> = BTreeMap::new();
    let mut add =
        |id, target: &TargetConfig, check: &Option<HealthCheck>, service: Option<&String>| {
            // The configuration allows no check of an IPv6 target: the kernel's interface has no IPv6
            // address.
            if let (Some(check), IpAddr::V4(address)) = (check.clone(), target.address) {
                let (target, service) = (target.name.clone(), service.cloned());
                let subscriber =
                    Subscriber { id, target, service, reported: None, is_failing: false };
                wanted.entry(TargetCheck::new(address, check)).or_default().push(subscriber);
            }
        };
    for target in targets {
        add(target.id, target, &target.check, None);
    }
    let by_id: BTreeMap<_, _> = targets.iter().map(|target| (target.id, target)).collect();
    for service in services {
        for backend in &service.backends {
            if let Some(target) = by_id.get(&backend.target) {
                add(backend.id, target, &service.check, Some(&service.name));
            }
        }
    }
    wanted
}
