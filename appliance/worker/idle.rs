//! What a worker does between polls that found nothing.

use holdfast_packet::Nanos;
use std::time::Duration;

/// Empty polls before the first sleep: some ten microseconds, longer than the gaps within a burst
/// of traffic.
const EMPTY_POLLS_BEFORE_SLEEP: u32 = 100;
/// A worker on duty that has had no packet for so long is taken to be out of business.
const OUT_OF_BUSINESS_MS: u64 = 20;
/// How much longer such a worker sleeps. The first packet waits that long, no other; and what comes meanwhile has to
/// fit into the port's queue.
const OUT_OF_BUSINESS_FACTOR: u64 = 4;
/// The longest sleep of a standby's worker, which the controller wakes when there is something for it to do. Only
/// frames for the member's own address wait for it: BFD gives them 150 ms, a bond's LACP wants a poll within 100.
const OFF_DUTY_SLEEP_MS_MAX: u64 = 20;

/// The policy between polls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdlePolicy {
    /// Poll on: the lowest latency for the price of a whole CPU.
    BusyPoll,
    /// Sleep when nothing comes, so that several members can share a small machine.
    Adaptive {
        /// How long one sleep lasts, in microseconds.
        sleep_us: u32,
    },
}

impl IdlePolicy {
    /// About an eighth of a CPU with a packet a millisecond, and 50 microseconds more latency at worst.
    pub const SLEEP_US_DEFAULT: u32 = 50;
}

/// What to do before the next poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pause {
    /// Poll at once.
    None,
    /// Poll at once, but let the CPU's other thread have a moment.
    Relax,
    /// Sleep.
    Sleep(Duration),
}

/// Follows how busy a worker is.
#[derive(Debug)]
pub(super) struct Idle {
    policy: IdlePolicy,
    empty_polls: u32,
    last_packet: Nanos,
}

impl Idle {
    pub(super) const fn new(policy: IdlePolicy, now: Nanos) -> Self {
        Self { policy, empty_polls: 0, last_packet: now }
    }

    /// What to do after a poll at `now` that moved `packets`.
    pub(super) fn after_poll(&mut self, now: Nanos, packets: usize, is_on_duty: bool) -> Pause {
        if packets > 0 {
            self.empty_polls = 0;
            self.last_packet = now;
            return Pause::None;
        }
        let IdlePolicy::Adaptive { sleep_us } = self.policy else { return Pause::Relax };
        self.empty_polls = self.empty_polls.saturating_add(1);
        if self.empty_polls < EMPTY_POLLS_BEFORE_SLEEP {
            return Pause::Relax;
        }
        let (short_ns, quiet_ns) = (u64::from(sleep_us) * 1_000, now.since(self.last_packet));
        Pause::Sleep(Duration::from_nanos(if !is_on_duty {
            // Half as long as nothing came: so a stray broadcast costs twenty wake-ups, not hundreds.
            (quiet_ns / 2).min(OFF_DUTY_SLEEP_MS_MAX * 1_000_000).max(short_ns)
        } else if quiet_ns >= OUT_OF_BUSINESS_MS * 1_000_000 {
            short_ns * OUT_OF_BUSINESS_FACTOR
        } else {
            short_ns
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADAPTIVE: IdlePolicy = IdlePolicy::Adaptive { sleep_us: 50 };

    fn sleep_us(pause: Pause) -> Option<u128> {
        match pause {
            Pause::Sleep(time) => Some(time.as_micros()),
            Pause::None | Pause::Relax => None,
        }
    }

    #[test]
    fn busy_polling_never_sleeps() {
        let mut idle = Idle::new(IdlePolicy::BusyPoll, Nanos::ZERO);
        for second in 0..1_000 {
            assert_eq!(idle.after_poll(Nanos::from_secs(second), 0, true), Pause::Relax);
        }
    }

    #[test]
    fn sleep_begins_after_many_empty_polls_and_ends_with_a_packet() {
        let mut idle = Idle::new(ADAPTIVE, Nanos::ZERO);
        let first_sleep =
            (1..1_000).find(|_| sleep_us(idle.after_poll(Nanos(1), 0, true)).is_some());
        assert_eq!(first_sleep, Some(EMPTY_POLLS_BEFORE_SLEEP));
        assert_eq!(sleep_us(idle.after_poll(Nanos(2), 0, true)), Some(50), "and goes on");
        assert_eq!(idle.after_poll(Nanos(3), 1, true), Pause::None);
        assert_eq!(idle.after_poll(Nanos(4), 0, true), Pause::Relax);
    }

    #[test]
    fn an_owner_without_traffic_sleeps_a_little_longer() {
        let mut idle = Idle::new(ADAPTIVE, Nanos::ZERO);
        for _ in 0..EMPTY_POLLS_BEFORE_SLEEP {
            idle.after_poll(Nanos::ZERO, 0, true);
        }
        assert_eq!(sleep_us(idle.after_poll(Nanos::from_ms(19), 0, true)), Some(50));
        assert_eq!(sleep_us(idle.after_poll(Nanos::from_ms(20), 0, true)), Some(200));
        assert_eq!(sleep_us(idle.after_poll(Nanos::from_secs(60), 0, true)), Some(200));
    }

    #[test]
    fn a_standby_wakes_seldom_even_where_it_hears_broadcasts() {
        let mut idle = Idle::new(ADAPTIVE, Nanos::ZERO);
        let (mut now, mut next_frame, mut sleeps_us) = (Nanos::ZERO, Nanos::ZERO, Vec::new());
        while now < Nanos::from_secs(1) {
            let has_frame = now >= next_frame;
            if has_frame {
                next_frame = next_frame.plus_ms(100);
            }
            if let Some(us) = sleep_us(idle.after_poll(now, usize::from(has_frame), false)) {
                sleeps_us.push(us);
                now = now.plus_us(u64::try_from(us).unwrap());
            }
        }
        assert!(sleeps_us.len() <= 220, "{} wake-ups", sleeps_us.len());
        assert_eq!((sleeps_us.first(), sleeps_us.iter().max()), (Some(&50), Some(&20_000)));
    }
}
