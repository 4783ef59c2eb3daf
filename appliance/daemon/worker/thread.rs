//! A worker thread and its polling loop.

use super::WorkerError;
use super::idle::{Idle, IdlePolicy, Pause, PortWakeup};
use super::sleep::Sleep;
use crate::common::clock;
use crate::common::life_locks::LifeLocks;
use crate::common::log;
use holdfast_datapath::PollResult;
use holdfast_dpdk_wrap::{Eal, RegisteredThread};
use holdfast_member::ThreadState;
use holdfast_packet::{Nanos, Side};
use holdfast_worker::{AnyQueue, PortWorker};
use rustix::thread::{CpuSet, Pid, gettid, sched_setaffinity, set_current_timer_slack};
use std::mem::replace;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::{fmt, fs};

/// The options for starting a packet-processing worker thread, such as its CPU.
#[derive(Debug)]
pub(super) struct ThreadOptions {
    /// The index of the worker thread, counted from 0.
    pub(super) worker: u32,
    /// The CPU that the thread is pinned to. `None` lets the kernel choose.
    pub(super) cpu: Option<usize>,
    pub(super) idle: IdlePolicy,
    pub(super) locks: Option<&'static LifeLocks>,
    /// The sleeps of all workers, by index.
    pub(super) sleeps: Arc<[Sleep]>,
}

/// The interface through which a worker thread's loop polls the packet-processing code.
pub(super) trait Polled {
    fn poll(&mut self, now: Nanos) -> PollResult;
    /// Returns the clock reading that the worker took when it last sent packets, if any; see
    /// [`holdfast_datapath::Worker::sent_at`].
    fn sent_at(&self) -> Option<Nanos>;
    /// Tells the worker that its ports could have woken it between its last poll and `time`, so
    /// that no received frame waited unnoticed during that sleep.
    fn watched_until(&mut self, time: Nanos);
    /// Tells the worker that a port has ended its sleep.
    fn expect_frames(&mut self);
    /// Returns whether work is left that would not end a sleep, such as frames that a port refused.
    fn has_work(&self) -> bool;
}

impl Polled for PortWorker {
    fn poll(&mut self, now: Nanos) -> PollResult {
        Self::poll(self, now)
    }

    fn sent_at(&self) -> Option<Nanos> {
        Self::sent_at(self)
    }

    fn watched_until(&mut self, time: Nanos) {
        Self::watched_until(self, time);
    }

    fn expect_frames(&mut self) {
        Self::expect_frames(self);
    }

    fn has_work(&self) -> bool {
        Self::has_work(self)
    }
}

/// A running worker thread. Stopped and joined when dropped.
#[derive(Debug)]
pub(super) struct WorkerThread {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    requests: mpsc::Sender<Request>,
    id: Pid,
}

/// A request that a worker thread serves between two polls. Each sender waits for the outcome, so at
/// most one request per port and one of the controller are queued.
enum Request {
    /// A change to the worker. If this type named a queue, the witness would need DPDK to drop it.
    Change(Box<dyn FnOnce(&mut PortWorker) + Send>),
    End,
}

/// The worker threads that hold the queues of one port.
#[derive(Debug, Default)]
pub(super) struct PortUsers(Vec<(Side, Arc<Shared>, mpsc::Sender<Request>)>);

impl PortUsers {
    pub(super) fn new(side: Side, threads: &[WorkerThread]) -> Self {
        Self(threads.iter().map(|it| (side, Arc::clone(&it.shared), it.requests.clone())).collect())
    }

    /// Takes the port's queues from the workers, which keep serving the other ports.
    pub(super) fn withdraw(&self) -> Vec<AnyQueue> {
        self.replace(std::iter::repeat_with(|| AnyQueue::Closed))
    }

    /// Gives each worker one of `queues`, and waits for the previous ones.
    pub(super) fn replace(&self, queues: impl IntoIterator<Item = AnyQueue>) -> Vec<AnyQueue> {
        let mut answers = Vec::new();
        for ((side, shared, requests), queue) in self.0.iter().zip(queues) {
            let (reply, answer) = mpsc::channel();
            let side = *side;
            let swap = move |worker: &mut PortWorker| {
                let _ = reply.send(worker.replace_queue(side, queue));
            };
            shared.request(requests, Request::Change(Box::new(swap)));
            answers.push(answer);
        }
        answers.iter().filter_map(|answer| answer.recv().ok()).collect()
    }
}

/// The state that a worker thread shares with the controller.
#[derive(Debug)]
struct Shared {
    /// Whether the thread must leave its polling loop to serve a [`Request`].
    stop: AtomicBool,
    /// The end of a worker thread's intended sleep, in nanoseconds. Until then, the thread does not
    /// count as stuck.
    wakes_at: AtomicU64,
    worker: usize,
    /// The sleeps of all workers, by index.
    sleeps: Arc<[Sleep]>,
}

impl Shared {
    fn new(worker: u32, sleeps: Arc<[Sleep]>) -> Self {
        let (stop, wakes_at) = Default::default();
        Self { stop, wakes_at, worker: worker as usize, sleeps }
    }

    fn request(&self, requests: &mpsc::Sender<Request>, request: Request) {
        // A thread that has ended has already dropped its queues.
        let _ = requests.send(request);
        self.stop.swap(true, Ordering::AcqRel);
        self.sleep().interrupt();
    }

    fn sleep(&self) -> &Sleep {
        &self.sleeps[self.worker]
    }
}

/// A signal that wakes the controller at most once until it is rearmed.
///
/// The worker pushes events and calls [`WakeSignal::raise`]. The controller finds the ring empty,
/// calls [`WakeSignal::rearm`] and checks the ring again. Both swap the same flag. If the worker
/// finds the flag set, its swap is ordered before the controller's, whose second check then sees
/// the events. So no wake-up is lost, and a worker makes at most one system call per rearm.
pub(super) struct WakeSignal {
    raised: AtomicBool,
    wake: Arc<dyn Fn() + Send + Sync>,
}

/// The wake-up signals from one worker. Frames that the worker passes to the controller have their
/// own signal, which is not armed while the controller has no time for them.
#[derive(Debug)]
pub(super) struct WakeSignals {
    pub(super) events: WakeSignal,
    pub(super) punts: WakeSignal,
    /// The signal to the thread for the replay marks.
    marks: WakeSignal,
}

impl WakeSignals {
    pub(super) fn new(
        wake: &Arc<dyn Fn() + Send + Sync>,
        wake_marks: &Arc<dyn Fn() + Send + Sync>,
    ) -> Self {
        let [events, punts, marks] = [wake, wake, wake_marks].map(Arc::clone).map(WakeSignal::new);
        Self { events, punts, marks }
    }
}

/// The signals between one worker and the thread for the replay marks.
#[derive(Debug)]
pub struct GateSignals {
    shared: Arc<Shared>,
    signals: Arc<WakeSignals>,
}

impl GateSignals {
    /// Sets whether the worker's next waiting packet wakes the thread. After arming, the thread must
    /// look for packets once more.
    pub fn set_armed(&self, is_armed: bool) {
        self.signals.marks.raised.swap(!is_armed, Ordering::AcqRel);
    }

    /// Ends the worker's sleep, because some of its packets were released.
    pub fn wake(&self) {
        self.shared.sleep().interrupt();
    }
}

impl WorkerThread {
    /// Starts a thread that pins itself to its CPU, calls `build`, and polls the result until it is
    /// stopped. Waits for `build` and returns its second value, which is for the controller.
    ///
    /// # Errors
    /// See [`WorkerError`]. The thread has ended in that case.
    pub(super) fn start<C>(
        eal: Eal,
        options: ThreadOptions,
        signals: Arc<WakeSignals>,
        build: impl FnOnce() -> (PortWorker, C) + Send + 'static,
    ) -> Result<(Self, C), WorkerError>
    where
        C: Send + 'static,
    {
        let shared = Arc::new(Shared::new(options.worker, Arc::clone(&options.sleeps)));
        let (report, set_up) = mpsc::channel();
        let (requests, inbox) = mpsc::channel();
        let of_thread = Arc::clone(&shared);
        let worker = options.worker;
        let body = move || {
            let registration = match set_up_this_thread(eal, &options) {
                Ok(registration) => registration,
                Err(error) => {
                    let _ = report.send(Err(error));
                    return;
                }
            };
            let (mut polled, for_controller) = build();
            let _ = report.send(Ok((gettid(), for_controller)));
            while serve_requests(&mut polled, &of_thread, &inbox) {
                run(&mut polled, options.idle, &of_thread, &signals);
            }
            // Return the buffers while the thread still has its mempool cache.
            drop(polled);
            drop(registration);
        };
        let thread = thread::Builder::new()
            .name(format!("worker-{worker}"))
            .spawn(body)
            .map_err(WorkerError::Thread)?;
        match set_up.recv() {
            Ok(Ok((id, made))) => Ok((Self { shared, thread: Some(thread), requests, id }, made)),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(WorkerError::Died { worker }),
        }
    }

    pub(super) fn gate_signals(&self, signals: &Arc<WakeSignals>) -> GateSignals {
        GateSignals { shared: Arc::clone(&self.shared), signals: Arc::clone(signals) }
    }

    /// Wakes the worker if it is sleeping.
    pub(super) fn wake(&self) {
        self.shared.wakes_at.store(0, Ordering::Relaxed);
        self.shared.sleep().interrupt();
    }

    /// Returns whether the worker is in an intended sleep and has not been woken.
    pub(super) fn is_sleeping(&self, now: Nanos) -> bool {
        now.0 < self.shared.wakes_at.load(Ordering::Relaxed)
    }

    /// Returns a worker thread's scheduler state and CPU time, if available. Reading them from
    /// procfs takes a few microseconds.
    pub(super) fn scheduler_state(&self) -> Option<ThreadState> {
        let path = format!("/proc/self/task/{}/stat", self.id.as_raw_nonzero());
        parse_stat(&fs::read_to_string(path).ok()?)
    }
}

/// Parses a thread's `stat` file (proc(5)). After the name in parentheses, the first field is the
/// state. The twelfth and thirteenth are the user and system time, in hundredths of a second.
fn parse_stat(stat: &str) -> Option<ThreadState> {
    const NS_PER_TICK: u64 = 10_000_000;
    let (_, behind_name) = stat.rsplit_once(") ")?;
    let mut fields = behind_name.split(' ');
    let runnable = fields.next()? == "R";
    let mut times = fields.skip(10).map_while(|field| field.parse::<u64>().ok());
    let ticks = times.next()?.saturating_add(times.next()?);
    Some(ThreadState { runnable, cpu_ns: ticks.saturating_mul(NS_PER_TICK) })
}

impl Drop for WorkerThread {
    fn drop(&mut self) {
        self.shared.request(&self.requests, Request::End);
        if let Some(thread) = self.thread.take() {
            // A panic has already been printed to standard error.
            let _ = thread.join();
        }
    }
}

impl WakeSignal {
    pub(super) fn new(wake: Arc<dyn Fn() + Send + Sync>) -> Self {
        Self { raised: AtomicBool::new(false), wake }
    }

    /// Wakes the controller, unless it was already woken since the last rearm.
    pub(super) fn raise(&self) {
        if !self.raised.swap(true, Ordering::AcqRel) {
            (self.wake)();
        }
    }

    /// Lets the worker's next [`WakeSignal::raise`] wake the controller thread again.
    pub(super) fn rearm(&self) {
        self.raised.swap(false, Ordering::AcqRel);
    }
}

impl fmt::Debug for WakeSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WakeSignal").field("raised", &self.raised).finish_non_exhaustive()
    }
}

fn set_up_this_thread(eal: Eal, options: &ThreadOptions) -> Result<RegisteredThread, WorkerError> {
    // This must happen before the thread can send. If it fails, the crash monitor cannot report a
    // crash, but everything else works.
    if let Some(Err(error)) = options.locks.map(LifeLocks::hold) {
        log::warn!(worker = options.worker, %error, "cannot register this worker thread with the guardian, so the \
            guardian will not report a crash of this daemon");
    }
    if let Some(cpu) = options.cpu {
        let mut cpus = CpuSet::new();
        if cpu >= CpuSet::MAX_CPU {
            return Err(WorkerError::NoSuchCpu { cpu });
        }
        cpus.set(cpu);
        sched_setaffinity(None, &cpus).map_err(|_| WorkerError::NoSuchCpu { cpu })?;
    }
    // The kernel otherwise adds 50 microseconds to every sleep. Failing only costs latency.
    let _ = set_current_timer_slack(NonZeroU64::new(1));
    Ok(RegisteredThread::register(eal)?)
}

/// Serves the waiting requests, and returns whether the thread goes on.
fn serve_requests(
    worker: &mut PortWorker,
    shared: &Shared,
    inbox: &mpsc::Receiver<Request>,
) -> bool {
    shared.stop.swap(false, Ordering::AcqRel);
    for request in inbox.try_iter() {
        let Request::Change(change) = request else { return false };
        change(worker);
    }
    true
}

fn run(worker: &mut impl Polled, policy: IdlePolicy, shared: &Shared, signals: &WakeSignals) {
    let (Shared { stop, wakes_at, sleeps, .. }, sleep) = (shared, shared.sleep());
    let mut idle = Idle::new(policy, clock::now());
    let usual = if sleep.has_ports() { PortWakeup::Supported } else { PortWakeup::Unsupported };
    let mut ports = usual;
    let mut recent = None;
    while !stop.load(Ordering::Relaxed) {
        let now = recent.take().unwrap_or_else(clock::now);
        let result = worker.poll(now);
        if result.marks_pushed {
            signals.marks.raise();
        }
        if result.events_pushed {
            signals.events.raise();
        }
        if result.punts_pushed {
            signals.punts.raise();
        }
        if result.workers_rung != 0 {
            let rung =
                sleeps.iter().enumerate().filter(|(at, _)| result.workers_rung >> at & 1 == 1);
            rung.for_each(|(_, other)| other.hand_over());
        }
        let wakeup = match replace(&mut ports, usual) {
            PortWakeup::Supported if result.packets == 0 && worker.has_work() => {
                PortWakeup::Unsupported
            }
            wakeup => wakeup,
        };
        let (time, watching) = match idle.after_poll(now, result, wakeup) {
            Pause::None => {
                recent = worker.sent_at();
                continue;
            }
            Pause::Relax => {
                std::hint::spin_loop();
                continue;
            }
            Pause::Sleep(time) => (time, false),
            Pause::Watch(time) => (time, true),
        };
        let end = now.plus_ns(u64::try_from(time.as_nanos()).unwrap_or(0));
        wakes_at.store(end.0, Ordering::Relaxed);
        if sleep.sleep_for(time, watching) {
            ports = PortWakeup::JustWoke;
            worker.expect_frames();
        }
        // A frame or another worker may have ended the sleep early.
        let woke = clock::now().min(end);
        wakes_at.fetch_min(woke.0, Ordering::Relaxed);
        if watching {
            worker.watched_until(woke);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU32;

    impl<F: FnMut(Nanos) -> PollResult> Polled for F {
        fn poll(&mut self, now: Nanos) -> PollResult {
            self(now)
        }

        fn sent_at(&self) -> Option<Nanos> {
            None
        }

        fn watched_until(&mut self, _: Nanos) {}

        fn expect_frames(&mut self) {}

        fn has_work(&self) -> bool {
            false
        }
    }

    /// A worker that finds no packets, and stops after its first sleep.
    struct Sleeper<'a> {
        shared: &'a Shared,
        has_work: bool,
        has_watched: bool,
    }

    impl Polled for Sleeper<'_> {
        fn poll(&mut self, _: Nanos) -> PollResult {
            self.shared.stop.store(has_slept(self.shared), Ordering::Relaxed);
            self.shared.sleep().interrupt();
            PollResult { is_active: true, ..PollResult::default() }
        }

        fn sent_at(&self) -> Option<Nanos> {
            None
        }

        fn watched_until(&mut self, _: Nanos) {
            self.has_watched = true;
        }

        fn expect_frames(&mut self) {}

        fn has_work(&self) -> bool {
            self.has_work
        }
    }

    #[test]
    fn worker_waits_for_a_frame_only_if_it_has_no_work_left() {
        let wake: Arc<dyn Fn() + Send + Sync> = Arc::new(|| {});
        let policy = IdlePolicy::Adaptive { sleep_us: 1 };
        for has_work in [false, true] {
            let (_sender, port) = std::os::unix::net::UnixDatagram::pair().unwrap();
            let shared = Shared::new(0, [Sleep::new(vec![port.into()]).unwrap()].into());
            let mut worker = Sleeper { shared: &shared, has_work, has_watched: false };
            run(&mut worker, policy, &shared, &WakeSignals::new(&wake, &wake));
            assert_eq!(worker.has_watched, !has_work);
        }
    }

    #[test]
    fn the_controller_is_woken_once_until_the_wake_signal_is_rearmed() {
        let wakes = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&wakes);
        let signal = WakeSignal::new(Arc::new(move || {
            counted.fetch_add(1, Ordering::Relaxed);
        }));
        signal.raise();
        signal.raise();
        assert_eq!(wakes.load(Ordering::Relaxed), 1);
        signal.rearm();
        signal.raise();
        assert_eq!(wakes.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn thread_state_and_cpu_time_are_parsed_from_proc_stat() {
        let stat = "7 (worker) R) S 1 2 3 0 -1 4194368 90 0 0 0 12 30 0 0 20 0 9 0 100 0 0";
        let seen = parse_stat(stat);
        assert_eq!(seen, Some(ThreadState { runnable: false, cpu_ns: 420_000_000 }));
        for cut in ["", "7 (worker", "7 (worker) S 1 2 3"] {
            assert_eq!(parse_stat(cut), None, "{cut:?}");
        }
        let own = fs::read_to_string("/proc/thread-self/stat").unwrap();
        assert!(parse_stat(&own).is_some_and(|own| own.runnable));
    }

    fn has_slept(shared: &Shared) -> bool {
        shared.wakes_at.load(Ordering::Relaxed) > 0
    }

    #[test]
    fn a_sleep_that_ends_early_no_longer_excuses_the_worker_from_polling() {
        let shared = Shared::new(0, [Sleep::new(Vec::new()).unwrap()].into());
        let wake: Arc<dyn Fn() + Send + Sync> = Arc::new(|| {});
        let mut poll = |_| {
            shared.stop.store(has_slept(&shared), Ordering::Relaxed);
            shared.sleep().interrupt();
            PollResult::default()
        };
        let (before, policy) = (clock::now(), IdlePolicy::Adaptive { sleep_us: u32::MAX });
        run(&mut poll, policy, &shared, &WakeSignals::new(&wake, &wake));
        let wakes_at = Nanos(shared.wakes_at.load(Ordering::Relaxed));
        assert!(before < wakes_at && wakes_at <= clock::now());
    }

    #[test]
    fn the_worker_loop_polls_wakes_the_controller_and_other_workers_and_stops() {
        let (_sender, port) = std::os::unix::net::UnixDatagram::pair().unwrap();
        let sleeps = [Vec::new(), vec![port.into()]].map(|ports| Sleep::new(ports).unwrap());
        let shared = Shared::new(0, sleeps.into());
        let wakes = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&wakes);
        let wake: Arc<dyn Fn() + Send + Sync> = Arc::new(move || {
            counted.fetch_add(1, Ordering::Relaxed);
        });
        let mut polls = 0;
        let mut poll = |_| {
            polls += 1;
            shared.stop.store(polls >= 500 && has_slept(&shared), Ordering::Relaxed);
            PollResult {
                packets: 0,
                events_pushed: polls == 7,
                punts_pushed: polls > 9,
                marks_pushed: polls > 20,
                workers_rung: if polls == 30 { 0b10 } else { 0 },
                is_active: true,
            }
        };
        let before = clock::now();
        run(
            &mut poll,
            IdlePolicy::Adaptive { sleep_us: 1 },
            &shared,
            &WakeSignals::new(&wake, &wake),
        );
        let wakes_at = Nanos(shared.wakes_at.load(Ordering::Relaxed));
        assert!(
            before < wakes_at && wakes_at <= clock::now(),
            "the last sleep was announced and has ended"
        );
        assert_eq!(wakes.load(Ordering::Relaxed), 3, "each bell rings once");
        // This hangs unless the second worker was woken.
        shared.sleeps[1].sleep_for(std::time::Duration::from_secs(86_400), true);
    }
}
