//! A watchdog that detects a stuck worker from its poll counter, which is sampled at every tick.
//!
//! A member with a stuck worker must hand over as quickly as the others would replace a dead
//! member. However, a worker that is only waiting for its CPU, which can take long on a busy
//! machine, must not cause a failover. The counter stops in both cases, so the thread's state
//! distinguishes them:
//!
//! ```text
//!   no poll for one lease,   not runnable: stopped, or asleep in the kernel   stuck
//!                            runnable, and used a lease's worth of CPU time   stuck in a loop
//!                            runnable, and used little CPU time               waiting, not stuck
//!   no poll for a second     in any state                                     stuck
//! ```
//!
//! Each sample adds at most two ticks to the time without polls, so a stalled controller or a
//! paused machine does not count against the worker.

use holdfast_packet::Nanos;
use holdfast_replica::Timing;

/// The time without CPU after which a worker counts as stuck. It forwards nothing meanwhile, and
/// another member may have a less loaded machine.
const STARVED_MS: u64 = 1_000;

/// A worker thread that has not polled its ports for this time plus half an ownership lease counts
/// as answering health probes late. The sum is a little over a third of the health probe timeout.
const LATE_MS: u64 = 25;

/// The state of a worker's thread, as reported by the operating system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ThreadState {
    /// Whether the worker thread is running or waiting for a CPU.
    pub runnable: bool,
    /// The worker thread's total CPU time in nanoseconds.
    pub cpu_ns: u64,
}

/// The watchdog of one worker. It does no I/O: the poll count, thread state and time are arguments.
#[derive(Debug, Clone)]
pub struct WorkerWatchdog {
    timeout_ns: u64,
    look_ns_max: u64,
    polls: Option<u64>,
    looked: Nanos,
    silent_ns: u64,
    /// The worker thread's CPU time at the watchdog's first sample in which its poll count had not
    /// advanced.
    cpu_ns: Option<u64>,
    stuck: bool,
}

impl WorkerWatchdog {
    /// Creates a watchdog to be sampled at every tick. A stuck worker is detected after the minimum
    /// time that a follower waits for its leader, plus up to two ticks.
    #[must_use]
    pub const fn new(timing: Timing) -> Self {
        Self {
            timeout_ns: timing.promise_ns(),
            look_ns_max: timing.tick_ns().saturating_mul(2),
            polls: None,
            looked: Nanos::ZERO,
            silent_ns: 0,
            cpu_ns: None,
            stuck: false,
        }
    }

    /// Returns whether the worker is stuck, given its poll count. `thread` is called only while the
    /// worker is not polling. If it returns `None`, only the one-second limit applies.
    pub fn is_stuck(
        &mut self,
        now: Nanos,
        polls: u64,
        thread: impl FnOnce() -> Option<ThreadState>,
    ) -> bool {
        let since_look = now.since(self.looked).min(self.look_ns_max);
        self.looked = now;
        if self.polls.replace(polls) != Some(polls) {
            (self.silent_ns, self.cpu_ns, self.stuck) = (0, None, false);
            return false;
        }
        self.silent_ns = self.silent_ns.saturating_add(since_look);
        // A stuck worker stays stuck until it polls.
        if !self.stuck {
            self.stuck = self.cannot_poll(thread());
        }
        self.stuck
    }

    /// Returns whether the worker has been without its CPU for so long that it answers health
    /// probes late.
    #[must_use]
    pub const fn is_late(&self) -> bool {
        self.silent_ns >= LATE_MS * 1_000_000 + self.timeout_ns / 2
    }

    fn cannot_poll(&mut self, thread: Option<ThreadState>) -> bool {
        if self.silent_ns >= STARVED_MS.saturating_mul(1_000_000) {
            return true;
        }
        let Some(ThreadState { runnable, cpu_ns }) = thread else { return false };
        let had_ns = cpu_ns.saturating_sub(*self.cpu_ns.get_or_insert(cpu_ns));
        self.silent_ns >= self.timeout_ns && (!runnable || had_ns >= self.timeout_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the milliseconds until a silent worker is found stuck. `thread` gives the thread's
    /// state by milliseconds since the last poll.
    fn found_after_ms(timing: Timing, thread: impl Fn(u64) -> ThreadState) -> Option<u64> {
        let mut watch = WorkerWatchdog::new(timing);
        let start = Nanos::from_secs(5);
        assert!(!watch.is_stuck(start, 7, || panic!("a worker that polls is not looked at")));
        (1..=3_000 / timing.tick_ms)
            .map(|tick| tick * timing.tick_ms)
            .find(|&ms| watch.is_stuck(start.plus_ms(ms), 7, || Some(thread(ms))))
    }

    fn stopped(_: u64) -> ThreadState {
        ThreadState { runnable: false, cpu_ns: 3 }
    }

    #[test]
    fn watchdog_detects_a_stopped_worker_within_one_ownership_lease_period() {
        assert_eq!(found_after_ms(Timing::DEFAULT, stopped), Some(25));
        assert_eq!(found_after_ms(Timing::FAST, stopped), Some(14));
        assert_eq!(found_after_ms(Timing::RELAXED, stopped), Some(180));
    }

    #[test]
    fn watchdog_reports_a_looping_worker_after_one_ownership_lease_period_of_cpu_time() {
        let alone = |ms| ThreadState { runnable: true, cpu_ns: ms * 1_000_000 };
        assert_eq!(found_after_ms(Timing::DEFAULT, alone), Some(30));
        let half = |ms| ThreadState { runnable: true, cpu_ns: ms * 500_000 };
        assert_eq!(found_after_ms(Timing::DEFAULT, half), Some(55));
    }

    #[test]
    fn watchdog_reports_a_worker_without_cpu_time_as_stuck_only_after_a_second() {
        let waiting = |_| ThreadState { runnable: true, cpu_ns: 11 };
        assert_eq!(found_after_ms(Timing::DEFAULT, waiting), Some(1_000));
    }

    #[test]
    fn watchdog_reports_a_descheduled_worker_as_late_until_it_polls() {
        let mut watch = WorkerWatchdog::new(Timing::DEFAULT);
        let waiting = || Some(ThreadState { runnable: true, cpu_ns: 11 });
        let late_at = (0..100)
            .step_by(5)
            .find(|ms| !watch.is_stuck(Nanos::from_ms(*ms), 7, waiting) && watch.is_late());
        assert_eq!(late_at, Some(40));
        assert!(!watch.is_stuck(Nanos::from_ms(45), 8, waiting) && !watch.is_late());
    }

    #[test]
    fn worker_watchdog_resets_when_the_worker_polls_again() {
        let mut watch = WorkerWatchdog::new(Timing::DEFAULT);
        let at = |ms| Nanos::from_secs(5).plus_ms(ms);
        assert!(!watch.is_stuck(at(0), 7, || None));
        assert!((1..=20).any(|tick| watch.is_stuck(at(tick * 5), 7, || Some(stopped(0)))));
        assert!(watch.is_stuck(at(105), 7, || None), "stuck until it polls");
        assert!(!watch.is_stuck(at(110), 8, || Some(stopped(0))));
        assert!(!watch.is_stuck(at(130), 8, || Some(stopped(0))));
        assert!(!watch.is_stuck(at(135), 9, || Some(stopped(0))));
    }

    #[test]
    fn watchdog_does_not_blame_a_worker_for_a_stall_of_the_control_thread() {
        let mut watch = WorkerWatchdog::new(Timing::DEFAULT);
        let start = Nanos::from_secs(5);
        assert!(!watch.is_stuck(start, 7, || None));
        for second in 1..=2 {
            let now = start.plus_secs(second);
            assert!(!watch.is_stuck(now, 7, || Some(stopped(0))), "the watchdog itself was paused");
        }
    }
}
