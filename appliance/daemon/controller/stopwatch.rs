//! Measures the elapsed time and the CPU time of one iteration of the controller's event loop.
//!
//! An iteration that lasts as long as the lease causes a failover. The two times show whether the
//! thread was busy, or was waiting for a CPU or for a paused machine.

use crate::common::clock::{self, thread_cpu_time};
use crate::common::log;
use holdfast_packet::Nanos;

/// The duration from which the CPU time of one iteration of the controller's event loop is logged
/// at the debug level. The benchmark of configuration changes reads these messages.
const BUSY_NS: u64 = 200_000;

/// The elapsed time and the CPU time at the start of an iteration of the controller's event loop.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stopwatch {
    started_at: Nanos,
    cpu_time_at_start: Nanos,
}

impl Stopwatch {
    pub(super) fn start() -> Self {
        Self { started_at: clock::now(), cpu_time_at_start: thread_cpu_time() }
    }

    /// Logs an event if the event loop iteration took longer than `most_ns`.
    pub(super) fn stop(self, most_ns: u64) {
        let took_ns = clock::now().since(self.started_at);
        if took_ns <= most_ns.min(BUSY_NS) {
            return;
        }
        let worked_us = thread_cpu_time().since(self.cpu_time_at_start) / 1_000;
        log::debug!("the controller was busy for {worked_us} us");
        if took_ns > most_ns {
            let took_us = took_ns / 1_000;
            log::info!(
                event = "long_turn",
                took_us,
                worked_us,
                "one iteration of the controller thread's event loop took {took_us} us, of which {worked_us} us were CPU time; longer delays can cause a failover"
            );
        }
    }
}
