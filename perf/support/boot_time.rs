//! The daemon's clock, for benchmarks that run a worker without linking the daemon.

use holdfast_packet::Nanos;
use rustix::time::{ClockId, clock_gettime};

pub(crate) fn now() -> Nanos {
    let time = clock_gettime(ClockId::Boottime);
    Nanos(time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
}
