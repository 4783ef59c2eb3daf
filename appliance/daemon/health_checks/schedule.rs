//! Decides when each health check runs. This module does no I/O.
//!
//! Each running check needs a socket. Checks that took long the last time share half of the
//! sockets, so dead targets cannot starve the others. A check that hangs for the first time gives
//! up its socket if a quick check needs one, and runs again among the slow checks.
//!
//! A UDP check without an expected answer passes on silence. However, a host sends only about one
//! ICMP error per second to each address, so a closed port is also silent shortly after another
//! error. The datagrams that may cause errors therefore go to such a host one by one, with a pause
//! after each error.

use holdfast_member::{Check, CheckTiming, HealthCheck};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

/// The longest pause after a check that is new or could not be run. A member is not ready to take
/// over without results, so it does not wait for a long interval.
pub(super) const RETRY_INTERVAL: Duration =
    Duration::from_millis(CheckTiming::FIRST_INTERVAL_MS_MAX);
/// The longest gap between the first runs of two new health checks. The gap shrinks if there are
/// many, so that all start within [`RETRY_INTERVAL`].
const START_GAP_MAX: Duration = Duration::from_millis(10);
/// The duration from which a health check counts as slow, which limits it to half of the sockets.
/// It is far above a round trip on the inside network, and below the default timeout.
const SLOW: Duration = Duration::from_millis(500);
/// The time for which a check that was quick may keep another quick check waiting for a socket.
const QUICK_RUN_MAX: Duration = Duration::from_secs(2);
/// The pause in a host's UDP health checks after an ICMP error, until the host can send another
/// error: the default of Linux's `icmp_ratelimit`, plus a margin.
const ICMP_PAUSE: Duration = Duration::from_millis(1_250);
/// The gap between two UDP health checks of one host, within which an ICMP error for the first
/// usually arrives.
const DATAGRAM_GAP: Duration = Duration::from_millis(5);

/// The number that identifies a health check for as long as it is configured.
pub(super) type CheckId = usize;

/// A health check of one target (backend server) address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TargetCheck {
    pub(super) address: Ipv4Addr,
    pub(super) check: Check,
    pub(super) timing: CheckTiming,
}

impl TargetCheck {
    pub(super) fn new(address: Ipv4Addr, check: HealthCheck) -> Self {
        Self { address, check: check.kind, timing: check.timing }
    }

    const fn passes_on_silence(&self) -> bool {
        matches!(self.check, Check::Udp { answer: None, .. })
    }

    const fn uses_udp(&self) -> bool {
        matches!(self.check, Check::Udp { .. } | Check::Dns { .. })
    }
}

/// The outcome of one run of a health check, as far as it affects the schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    Failed,
    /// The health check failed with an error from the network: for UDP, an ICMP error.
    Refused,
    /// This member could not run the health check.
    NotRun,
}

/// A class of health checks that share a waiting queue: quick checks, slow checks, or the
/// rate-limited UDP checks of one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Lane {
    Quick,
    Slow,
    /// The queue for the UDP health checks of one target host that depend on its rate-limited ICMP
    /// errors, or may use them up. These checks start one by one.
    Paced(Ipv4Addr),
}

#[derive(Debug)]
struct Queue {
    /// The health checks that wait for their next run, by the time at which they are due.
    waiting: BTreeSet<(Instant, CheckId)>,
    /// The time before which no health check in this queue may start.
    opens: Instant,
}

#[derive(Debug)]
struct Entry {
    check: TargetCheck,
    lane: Lane,
    started: Option<Instant>,
    /// Whether the target's ICMP rate limit may have suppressed the error for this run of a UDP
    /// health check, so that silence proves nothing.
    is_doubtful: bool,
    /// The number of finished runs, which saturates above every threshold.
    runs: u8,
}

impl Entry {
    /// Counts a finished run, and returns the pause before the next run.
    fn count_run(&mut self, outcome: Outcome) -> Duration {
        let has_run = outcome != Outcome::NotRun;
        self.runs = self.runs.saturating_add(has_run.into());

        let CheckTiming { interval_ms, fall, rise, .. } = self.check.timing;
        let interval = Duration::from_millis(interval_ms);
        if has_run && self.runs >= fall.max(rise) { interval } else { interval.min(RETRY_INTERVAL) }
    }
}

/// The schedule of all health checks.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    entries: BTreeMap<CheckId, Entry>,
    queues: BTreeMap<Lane, Queue>,
    /// The hosts that have a UDP health check that passes if nothing comes back.
    paced_hosts: BTreeSet<Ipv4Addr>,
    sockets_max: usize,
    /// The running health checks from [`Lane::Quick`], by their start.
    running_quick: BTreeSet<(Instant, CheckId)>,
    /// The number of running health checks that are slow or rate-limited, that is, not from
    /// [`Lane::Quick`].
    running_slow: usize,
}

impl Schedule {
    /// Replaces the scheduled health checks and the number that may run at once. New checks are
    /// spread over the next second, and removed checks no longer count as running.
    pub(super) fn set_checks(
        &mut self,
        now: Instant,
        mut checks: BTreeMap<CheckId, TargetCheck>,
        sockets_max: usize,
    ) {
        self.sockets_max = sockets_max.max(2);
        self.paced_hosts =
            checks.values().filter(|it| it.passes_on_silence()).map(|it| it.address).collect();
        self.entries.retain(|id, _| checks.remove(id).is_some());
        self.queues.retain(|_, queue| {
            queue.waiting.retain(|(_, id)| self.entries.contains_key(id));
            !queue.waiting.is_empty() || queue.opens > now
        });
        let running = self.entries.values().filter(|entry| entry.started.is_some());
        self.running_slow = running.filter(|entry| entry.lane != Lane::Quick).count();
        self.running_quick.retain(|(_, id)| self.entries.contains_key(id));
        let count = u32::try_from(checks.len()).unwrap_or(u32::MAX).max(1);
        let gap = (RETRY_INTERVAL / count).min(START_GAP_MAX);
        for (index, (id, check)) in (0..count).zip(checks) {
            let lane =
                if check.passes_on_silence() { Lane::Paced(check.address) } else { Lane::Quick };
            self.entries
                .insert(id, Entry { check, lane, started: None, is_doubtful: false, runs: 0 });
            self.queue(lane, now).waiting.insert((now + gap * index, id));
        }
    }

    /// Returns the time at which the next health check can start, unless all must wait for a free
    /// socket.
    pub(super) fn due(&self) -> Option<Instant> {
        self.candidates().map(|(_, starts, _)| starts).chain(self.eviction_due()).min()
    }

    /// Moves a hanging check to the slow lane if a quick check needs its socket. Returns the check,
    /// whose run the caller must abandon without a result.
    pub(super) fn evict(&mut self, now: Instant) -> Option<CheckId> {
        if self.eviction_due()? > now {
            return None;
        }

        let (_, id) = self.running_quick.pop_first()?;
        let entry = self.entries.get_mut(&id)?;
        (entry.started, entry.lane) = (None, Lane::Slow);
        self.queue(Lane::Slow, now).waiting.insert((now, id));
        Some(id)
    }

    fn eviction_due(&self) -> Option<Instant> {
        let (started, _) = *self.running_quick.first().filter(|_| !self.has_free_socket())?;
        let (needed, _) = *self.queues.get(&Lane::Quick)?.waiting.first()?;
        Some(needed.max(started + QUICK_RUN_MAX))
    }

    fn has_free_socket(&self) -> bool {
        self.running_quick.len() + self.running_slow < self.sockets_max
    }

    /// Marks the health check that has been due the longest as running, and returns it.
    pub(super) fn start_next(&mut self, now: Instant) -> Option<(CheckId, &TargetCheck)> {
        let (_, _, lane) = self.candidates().filter(|(_, starts, _)| *starts <= now).min()?;
        let queue = self.queues.get_mut(&lane)?;
        let (_, id) = queue.waiting.pop_first()?;
        if matches!(lane, Lane::Paced(_)) {
            queue.opens = now + DATAGRAM_GAP;
        }
        let entry = self.entries.get_mut(&id)?;
        (entry.started, entry.is_doubtful) = (Some(now), false);
        if lane == Lane::Quick {
            self.running_quick.insert((now, id));
        } else {
            self.running_slow += 1;
        }
        Some((id, &entry.check))
    }

    /// Schedules the next run of a finished health check. Returns whether its outcome counts, which
    /// a pass does not if the target's ICMP rate limit may have hidden an error.
    pub(super) fn finish(&mut self, now: Instant, id: CheckId, outcome: Outcome) -> bool {
        let Some(entry) = self.entries.get_mut(&id) else { return false };
        let Some(started) = entry.started.take() else { return false };
        self.running_quick.remove(&(started, id));
        self.running_slow -= usize::from(entry.lane != Lane::Quick);
        let (host, passes_on_silence) = (entry.check.address, entry.check.passes_on_silence());
        let shares_errors = entry.check.uses_udp() && self.paced_hosts.contains(&host);
        let lane = if passes_on_silence || shares_errors && outcome != Outcome::Passed {
            Lane::Paced(host)
        } else if now.duration_since(started) >= SLOW {
            Lane::Slow
        } else {
            Lane::Quick
        };
        entry.lane = lane;
        let is_void = passes_on_silence && entry.is_doubtful && outcome == Outcome::Passed;
        let due = if is_void { started } else { now + entry.count_run(outcome) };
        self.queue(lane, now).waiting.insert((due, id));
        if shares_errors && outcome == Outcome::Refused {
            self.queue(lane, now).opens = now + ICMP_PAUSE;
            for other in self.entries.values_mut().filter(|it| it.check.address == host) {
                other.is_doubtful |= other.started.is_some_and(|at| at >= started);
            }
        }
        !is_void
    }

    /// Returns, for each queue of health checks that may take a socket, when its first check is
    /// due, when that check can start, and the queue's key.
    fn candidates(&self) -> impl Iterator<Item = (Instant, Instant, Lane)> {
        self.queues.iter().filter_map(|(lane, queue)| {
            let has_socket = self.has_free_socket()
                && (*lane == Lane::Quick || self.running_slow < self.sockets_max / 2);
            let (due, _) = *queue.waiting.first().filter(|_| has_socket)?;
            Some((due, due.max(queue.opens), *lane))
        })
    }

    fn queue(&mut self, lane: Lane, now: Instant) -> &mut Queue {
        self.queues.entry(lane).or_insert_with(|| Queue { waiting: BTreeSet::new(), opens: now })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 11);

    /// Runs a health check schedule in virtual time. The mock `target` gets the start time in
    /// milliseconds and the ID of each run, and returns its duration and outcome. Returns the start
    /// and outcome of each check's valid runs, and the peak number of concurrent runs.
    fn run(
        checks: Vec<impl Into<HealthCheck>>,
        sockets_max: usize,
        seconds: u64,
        mut target: impl FnMut(u64, CheckId) -> (u64, Outcome),
    ) -> (Vec<Vec<(u64, Outcome)>>, usize) {
        let (zero, mut schedule) = (Instant::now(), Schedule::default());
        let mut runs = vec![Vec::new(); checks.len()];
        let checks = checks.into_iter().map(|check| TargetCheck::new(HOST, check.into()));
        schedule.set_checks(zero, checks.enumerate().collect(), sockets_max);
        let (mut running, mut most) = (BTreeMap::<(u64, CheckId), (u64, Outcome)>::new(), 0);
        for ms in 0..seconds * 1_000 {
            let now = zero + Duration::from_millis(ms);
            while let Some(first) = running.first_entry().filter(|it| it.key().0 <= ms) {
                let ((_, id), (started, outcome)) = first.remove_entry();
                if schedule.finish(now, id, outcome) {
                    runs[id].push((started, outcome));
                }
            }
            loop {
                if let Some(evicted) = schedule.evict(now) {
                    running.retain(|(_, id), _| *id != evicted);
                }
                let Some((id, _)) = schedule.start_next(now) else { break };
                let (duration, outcome) = target(ms, id);
                running.insert((ms + duration, id), (ms, outcome));
            }
            assert!(schedule.due().is_none_or(|due| due > now), "the thread would spin");
            most = most.max(running.len());
        }
        (runs, most)
    }

    fn tcp(count: u16) -> Vec<Check> {
        (1..=count).map(|port| Check::Tcp { port }).collect()
    }

    #[test]
    fn health_checks_of_4096_backends_are_spread_over_each_second() {
        let (runs, most) = run(tcp(4_096), 8_192, 4, |_, _| (1, Outcome::Passed));
        assert!(runs.iter().all(|runs| (3..=4).contains(&runs.len())));
        assert_eq!(most, 5);
    }

    #[test]
    fn health_checks_of_dead_targets_do_not_starve_a_live_target_of_sockets() {
        let answer = |_, id| if id == 0 { (1, Outcome::Passed) } else { (1_000, Outcome::Failed) };
        let (runs, most) = run(tcp(200), 20, 60, answer);
        assert_eq!(most, 20);
        // After 15 s, each dead target has timed out once.
        let late: Vec<_> = runs[0].iter().map(|it| it.0).filter(|ms| *ms > 15_000).collect();
        assert!(late.len() >= 44 && late.windows(2).all(|it| it[1] - it[0] == 1_001), "{late:?}");
        assert!(runs.iter().all(|runs| runs.len() >= 3));
    }

    #[test]
    fn checks_that_hang_for_a_long_timeout_do_not_starve_a_live_target_of_sockets() {
        let answer = |_, id| if id == 0 { (1, Outcome::Passed) } else { (30_000, Outcome::Failed) };
        let (runs, most) = run(tcp(25), 20, 100, answer);
        assert_eq!(most, 20);
        assert!(runs[0].windows(2).all(|it| it[1].0 - it[0].0 < 3_000), "{:?}", runs[0]);
        assert!(runs[0].len() > 90 && runs.iter().all(|runs| !runs.is_empty()), "{runs:?}");
    }

    #[test]
    fn long_check_interval_delays_neither_the_first_verdict_nor_a_retry_after_a_local_fault() {
        let timing = CheckTiming { interval_ms: 10_000, ..CheckTiming::default() };
        let check = HealthCheck { kind: Check::Tcp { port: 80 }, timing };
        let answer = |ms, _| (1, if ms / 1_000 == 12 { Outcome::NotRun } else { Outcome::Failed });
        let (runs, _) = run(vec![check], 2, 25, answer);
        let seconds: Vec<_> = runs[0].iter().map(|it| it.0 / 1_000).collect();
        assert_eq!(seconds, [0, 1, 2, 12, 13, 23]);
    }

    #[test]
    fn udp_health_check_of_a_closed_port_never_passes_despite_the_icmp_rate_limit() {
        for round_trip_ms in [1, 40] {
            let udp = |port| Check::Udp { port, payload: Vec::new(), answer: None };
            let dns = Check::Dns { port: 53, name: "example.org".into() };
            // Only the port of the check with the ID 3 is open.
            let mut next_error_ms = 0;
            let checks = vec![dns, udp(1), udp(2), udp(3), udp(4)];
            let (runs, _) = run(checks, 100, 60, |ms, id| match id {
                3 => (1_000, Outcome::Passed),
                _ if ms >= next_error_ms => {
                    next_error_ms = ms + 1_000;
                    (round_trip_ms, Outcome::Refused)
                }
                0 => (1_000, Outcome::Failed),
                _ => (1_000, Outcome::Passed),
            });
            for (id, runs) in runs.iter().enumerate() {
                assert!(runs.len() >= 5, "{round_trip_ms} ms, check {id}: {runs:?}");
                let is_right = |run: &(u64, Outcome)| (run.1 == Outcome::Passed) == (id == 3);
                assert!(runs.iter().all(is_right), "{round_trip_ms} ms, check {id}: {runs:?}");
            }
        }
    }

    #[test]
    fn removing_a_running_health_check_frees_its_socket() {
        let (now, mut schedule) = (Instant::now(), Schedule::default());
        let check = |id| (id, TargetCheck::new(HOST, Check::Tcp { port: 80 }.into()));
        schedule.set_checks(now, [0, 1, 2].map(check).into(), 2);
        let later = now + RETRY_INTERVAL;
        let started = [(); 3].map(|()| schedule.start_next(later).map(|(id, _)| id));
        assert_eq!(started, [Some(0), Some(1), None]);
        schedule.set_checks(later, [1, 2].map(check).into(), 2);
        assert_eq!(schedule.start_next(later).map(|(id, _)| id), Some(2));
        assert!(!schedule.finish(later, 0, Outcome::Passed));
    }
}
