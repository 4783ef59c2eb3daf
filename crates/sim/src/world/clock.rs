//! A separate clock for each member, so that no code can rely on synchronized clocks.

use holdfast_packet::Nanos;
use holdfast_packet::testing::Prng;

/// The maximum offset of a clock from the simulation time: eleven days.
const OFFSET_NS_MAX: u64 = 1_000_000_000_000_000;

/// The maximum drift of a clock, in parts per million. This is ten times the drift of a quartz
/// oscillator and a third of what the lease tolerates.
const DRIFT_PPM_MAX: u64 = 1_500;

const MILLION: u64 = 1_000_000;

/// A clock with an offset and a drift relative to the simulation time.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    offset_ns: i128,
    /// The clock's nanoseconds per million nanoseconds of simulation time.
    rate: u64,
}

impl Clock {
    /// Returns a simulated clock with a random offset and drift.
    #[must_use]
    pub fn any(random: &mut Prng) -> Self {
        let rate = MILLION + random.below(2 * DRIFT_PPM_MAX + 1);
        let offset_ns = i128::from(random.below(OFFSET_NS_MAX));
        Self { offset_ns, rate: rate - DRIFT_PPM_MAX }
    }

    /// Moves the simulated clock forward by `ms` milliseconds.
    pub(crate) fn jump(&mut self, ms: u64) {
        self.offset_ns += i128::from(Nanos::ZERO.plus_ms(ms).0);
    }

    /// Removes the simulation time between `since` and `now` from the clock, as a VM pause does.
    pub(crate) fn stood_still(&mut self, since: Nanos, now: Nanos) {
        self.offset_ns -= self.run(now) - self.run(since);
    }

    fn run(&self, world: Nanos) -> i128 {
        // Computed in two parts, because a 128-bit division takes longer than the rest of a
        // simulation step.
        let (millions, rest) = (world.0 / MILLION, world.0 % MILLION);
        i128::from(millions) * i128::from(self.rate) + i128::from(rest * self.rate / MILLION)
    }

    /// Returns the clock's reading at the simulation time `world`.
    #[must_use]
    pub fn read(&self, world: Nanos) -> Nanos {
        Nanos(u64::try_from((self.run(world) + self.offset_ns).max(0)).unwrap_or(u64::MAX))
    }

    /// Returns the earliest simulation time at which the clock reads `local` or later.
    #[must_use]
    pub fn when(&self, local: Nanos) -> Nanos {
        let run = (i128::from(local.0) - self.offset_ns).max(0);
        let run = u64::try_from(run).unwrap_or(u64::MAX);
        let (rounds, rest) = (run / self.rate, run % self.rate);
        Nanos(rounds.saturating_mul(MILLION).saturating_add((rest * MILLION).div_ceil(self.rate)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulated_clock_converts_a_deadline_to_the_earliest_matching_simulation_time() {
        let mut random = Prng::new(5);
        for _ in 0..1_000 {
            let clock = Clock::any(&mut random);
            let local = clock.read(Nanos::from_secs(random.below(1_000))).plus_ns(random.below(99));
            let world = clock.when(local);
            assert!(clock.read(world) >= local);
            assert!(clock.read(Nanos(world.0 - 1)) < local);
        }
    }

    #[test]
    fn paused_simulated_clock_resumes_at_the_same_reading() {
        let mut clock = Clock::any(&mut Prng::new(6));
        let [paused, woken] = [5, 9].map(Nanos::from_secs);
        let shown = clock.read(paused);
        clock.stood_still(paused, woken);
        assert!(clock.read(woken).since(shown) <= 1, "{clock:?}");
        assert!(clock.read(clock.when(shown.plus_ms(7))) >= shown.plus_ms(7));
    }
}
