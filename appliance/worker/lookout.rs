//! Asks the ports for link and losses, in a thread of its own.
//!
//! Some drivers answer at once. Others ask their firmware, another machine's driver or the kernel, which may be
//! busy with something else for longer than a lease lasts. So the controller never asks: it takes what was seen.
//!
//! ```text
//!   lookout:     ask --> changed, or a second later? --sight--> ring, wake
//!   controller:  Lookout::last  (never waits)
//! ```

use crate::clock;
use holdfast_datapath::{RingReceiver, RingSender, ring};
use holdfast_dpdk_wrap::PortStatistics;
use holdfast_packet::Nanos;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Pause between two questions for the link: an owner without one hands over, and the outage counts from here.
const LINK_PAUSE: Duration = Duration::from_millis(10);

/// The interval between two reads of the port statistics. Drivers take longer for statistics than for the link state,
/// but only the statistics reveal a dead receive queue.
const STATISTICS_MS: u64 = 100;

/// Sights that may wait for a controller that is busy; the newest comes later then.
const WAITING_SIGHTS_MAX: usize = 16;

/// Outside, inside, and the way to the target on this host.
pub(super) const PORTS: usize = 3;

/// What is seen of the ports at a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Sight {
    /// Whether frames can pass.
    pub(super) up: [bool; PORTS],
    /// Which links of those that are bonds are up.
    pub(super) below: [u32; PORTS],
    /// Whether one is of no more use to this process.
    pub(super) any_lost: bool,
    /// What each counts.
    pub(super) statistics: [PortStatistics; PORTS],
}

/// What can be asked. Each question may take long.
pub(super) trait Ask {
    /// Whether it is of no more use to this process. Answers at once.
    fn is_lost(&self) -> bool;
    /// Whether frames can pass.
    fn link_up(&self) -> bool;
    /// Which of the links that it is made of are up, a bit each.
    fn links_below(&self) -> u32 {
        0
    }
    /// What it counts.
    fn statistics(&self) -> PortStatistics;
}

/// The controller's end. Ports close once this is dropped.
#[derive(Debug)]
pub(super) struct Lookout {
    sights: RingReceiver<Sight>,
    last: Sight,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Lookout {
    /// Asks every port once, and from then on in a thread that calls `wake` when a link has changed.
    pub(super) fn start<P: Ask + Send + 'static>(
        ports: [Option<P>; PORTS],
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> io::Result<Self> {
        let (news, sights) = ring(WAITING_SIGHTS_MAX);
        let mut watch = Watch { ports, seen: Sight::default(), statistics_due: Nanos::ZERO };
        watch.look(clock::now());
        let last = watch.seen;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::Builder::new().name("holdfast-ports".into());
        let thread = thread.spawn(move || watch.run(&stopped, &news, &*wake))?;
        Ok(Self { sights, last, stop, thread: Some(thread) })
    }

    /// Takes what was seen since the last call. Never waits.
    pub(super) fn update(&mut self) {
        while let Some(sight) = self.sights.pop() {
            self.last = sight;
        }
    }

    /// What was seen last.
    pub(super) const fn last(&self) -> &Sight {
        &self.last
    }
}

impl Drop for Lookout {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // One that panicked has closed its ports.
            let _ended = thread.join();
        }
    }
}

/// The thread's own.
struct Watch<P> {
    ports: [Option<P>; PORTS],
    seen: Sight,
    statistics_due: Nanos,
}

impl<P: Ask> Watch<P> {
    fn run(mut self, stop: &AtomicBool, news: &RingSender<Sight>, wake: &dyn Fn()) {
        let mut told = self.seen;
        while !stop.load(Ordering::Relaxed) {
            thread::park_timeout(LINK_PAUSE);
            self.look(clock::now());
            // A ring that is full is tried again after the next look.
            if self.seen == told || news.push(self.seen).is_err() {
                continue;
            }
            let news = |sight: &Sight| (sight.up, sight.below, sight.any_lost);
            if news(&self.seen) != news(&told) {
                wake();
            }
            told = self.seen;
        }
    }

    fn look(&mut self, now: Nanos) {
        let Self { ports, seen, statistics_due } = self;
        for (port, (up, below)) in ports.iter().zip(seen.up.iter_mut().zip(&mut seen.below)) {
            *up = port.as_ref().is_some_and(|port| !port.is_lost() && port.link_up());
            *below = port.as_ref().map_or(0, Ask::links_below);
        }
        seen.any_lost = ports.iter().flatten().any(Ask::is_lost);
        if *statistics_due > now {
            return;
        }
        *statistics_due = now.plus_ms(STATISTICS_MS);
        for (port, statistics) in ports.iter().zip(&mut seen.statistics) {
            *statistics = port.as_ref().map(Ask::statistics).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;
    use std::sync::mpsc::{Receiver, Sender, channel};

    /// A port whose driver answers when it is let.
    struct Slow(Mutex<Receiver<bool>>);

    impl Ask for Slow {
        fn is_lost(&self) -> bool {
            false
        }

        fn link_up(&self) -> bool {
            // Down once nobody is left to say.
            self.0.lock().unwrap().recv().unwrap_or(false)
        }

        fn statistics(&self) -> PortStatistics {
            PortStatistics { rx_missed: 7, ..PortStatistics::default() }
        }
    }

    fn slow() -> (Sender<bool>, Slow) {
        let (answer, answers) = channel();
        (answer, Slow(Mutex::new(answers)))
    }

    #[test]
    fn the_controller_has_the_last_answer_while_a_driver_takes_its_time() {
        let (answer, outside) = slow();
        let (woken, wakes) = channel();
        answer.send(true).unwrap();
        let wake = Arc::new(move || woken.send(()).unwrap());
        let mut lookout = Lookout::start([Some(outside), None, None], wake).unwrap();
        // The thread waits for its driver; nobody else does.
        lookout.update();
        assert_eq!(lookout.last().up, [true, false, false]);
        assert_eq!(lookout.last().statistics[0].rx_missed, 7);

        answer.send(false).unwrap();
        wakes.recv().unwrap();
        lookout.update();
        assert_eq!(lookout.last().up, [false; PORTS], "a change wakes the controller");
        drop(answer);
    }
}
