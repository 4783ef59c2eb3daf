//! Converts durations to cycles of the time stamp counter (TSC).

use std::fs;
use std::time::Duration;

/// The TSC frequency assumed when the real one cannot be read. At this rate a cycle is one
/// nanosecond.
const UNKNOWN_MHZ: f64 = 1000.0;

/// The frequency of the CPU's time stamp counter.
///
/// When the counter is invariant, Linux reports twice its frequency in MHz as BogoMIPS. The
/// monotonic clock is derived from the same counter, so its durations can be converted to cycles.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tsc {
    pub(crate) mhz: f64,
}

impl Tsc {
    pub(crate) fn of_this_machine() -> Self {
        let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let mips = field(&info, "bogomips").and_then(|value| value.parse::<f64>().ok());
        Self { mhz: mips.map_or(UNKNOWN_MHZ, |mips| mips / 2.0) }
    }

    pub(crate) fn cycles(self, elapsed: Duration) -> f64 {
        elapsed.as_secs_f64() * self.mhz * 1e6
    }
}

/// Returns the number of CPUs and their model name.
pub(crate) fn machine() -> String {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = field(&info, "model name").unwrap_or("unknown processor");
    let count = info.lines().filter(|line| line.starts_with("processor")).count();
    format!("{count} x {model}")
}

fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    let line = info.lines().find(|line| line.starts_with(name))?;
    line.split_once(':').map(|(_, value)| value.trim())
}
