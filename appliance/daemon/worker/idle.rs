//! Decides whether a worker spins or sleeps after an empty poll.

use holdfast_datapath::PollResult;
use holdfast_packet::Nanos;
use std::time::Duration;

/// The time from its first empty poll until a worker thread that polls first sleeps, which is longer
/// than the gaps within a burst.
const SPIN_US: u64 = 50;
/// The time without packets after which a worker on the active node counts as idle, if its ports
/// cannot wake it and must be polled.
const IDLE_AFTER_MS: u64 = 20;
/// The factor by which a worker on the active node lengthens its sleep between polls once it counts
/// as idle. Only the first packet waits that long, and the packets that arrive meanwhile must fit
/// into the port's queue.
const IDLE_SLEEP_FACTOR: u64 = 4;
/// The longest sleep of a worker that is woken when it has work: by its ports, or on a standby by
/// the controller.
///
/// On a standby, only frames for the member's own address are delayed. BFD allows them 150 ms, and
/// a bond's LACP needs a poll every 100 ms.
const SLEEP_MS_MAX: u64 = 20;
/// The CPU time of one sleep and wake-up in a virtual machine. If packets are further apart on
/// average, a wake-up for each one costs less than polling between them.
const WAKE_UP_US: u64 = 25;
/// The number of packets beyond one per [`WAKE_UP_US`] at which the load counts as heavy. It exceeds
/// the packets of a few short connections that coincide.
const HEAVY_PACKETS: u64 = 64;
/// The most such packets that are remembered, so that heavy load outlasts a gap but ends quickly.
const REMEMBERED_PACKETS: u64 = 2 * HEAVY_PACKETS;

/// The behaviour of a worker that has no packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdlePolicy {
    /// The worker thread polls continuously, which gives the lowest latency and uses a whole CPU.
    BusyPoll,
    /// The worker thread sleeps when idle, so that several members can share a small machine.
    Adaptive {
        /// The duration of one sleep of an idle worker thread, in microseconds.
        sleep_us: u32,
    },
}

impl IdlePolicy {
    /// The default duration of an idle worker's sleep, which adds 50 microseconds of latency. At
    /// one packet per millisecond, a worker that its ports cannot wake uses about an eighth of a
    /// CPU.
    pub const SLEEP_US_DEFAULT: u32 = 50;
}

/// The pause that a worker thread takes before it polls its ports again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pause {
    /// No pause: the worker thread polls its network ports again immediately.
    None,
    /// The worker polls its ports again immediately, after a spin-loop hint for the sibling
    /// hyperthread.
    Relax,
    /// The worker sleeps for this time before it polls its ports again.
    Sleep(Duration),
    /// The worker sleeps for this time or until a frame arrives.
    Watch(Duration),
}

/// The ability of a worker thread's network ports to wake it from sleep when a frame arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PortWakeup {
    /// The ports cannot wake a sleeping worker, or it has work that they would not wake it for. So the
    /// worker must poll.
    Unsupported,
    /// The ports can wake a sleeping worker when a frame arrives.
    Supported,
    /// A port woke the worker thread from its last sleep. If the next poll finds nothing, the port
    /// may keep waking the worker spuriously, as happens when its interface is down.
    JustWoke,
}

/// The tracker of how long a worker thread has had no packets, which decides when it sleeps.
#[derive(Debug)]
pub(super) struct Idle {
    policy: IdlePolicy,
    /// The end of the spinning, once a poll after the last packet has been empty.
    spins_until: Option<Nanos>,
    last_packet: Nanos,
    /// The time at which a worker that needed a wake-up for each packet would have caught up.
    caught_up_at: Nanos,
}

impl Idle {
    pub(super) const fn new(policy: IdlePolicy, now: Nanos) -> Self {
        Self { policy, spins_until: None, last_packet: now, caught_up_at: now }
    }

    /// Returns the pause that a worker thread takes after polling its ports at `now`.
    pub(super) fn after_poll(&mut self, now: Nanos, poll: PollResult, ports: PortWakeup) -> Pause {
        if poll.packets > 0 {
            self.spins_until = None;
            self.count(now, poll.packets);
            return Pause::None;
        }
        let IdlePolicy::Adaptive { sleep_us } = self.policy else { return Pause::Relax };
        if ports == PortWakeup::Supported && !self.had_heavy_load() {
            // The next frame or command ends the sleep, so shorter ones would only cost wake-ups.
            return Pause::Watch(Duration::from_millis(SLEEP_MS_MAX));
        }
        // Counting from `last_packet` would leave no time after a long burst.
        if now < *self.spins_until.get_or_insert(now.plus_us(SPIN_US)) {
            return Pause::Relax;
        }
        let (short_ns, quiet_ns) = (u64::from(sleep_us) * 1_000, now.since(self.last_packet));
        // Sleep for half of the idle time so far, so that a stray broadcast costs twenty wake-ups
        // instead of hundreds.
        let long_ns = (quiet_ns / 2).min(SLEEP_MS_MAX * 1_000_000).max(short_ns);
        // Short sleeps do not watch the ports, because under load the sender would pay for a
        // wake-up with every frame.
        if ports == PortWakeup::Supported && long_ns > short_ns {
            return Pause::Watch(Duration::from_nanos(long_ns));
        }
        Pause::Sleep(Duration::from_nanos(if !poll.is_active {
            long_ns
        } else if quiet_ns >= IDLE_AFTER_MS * 1_000_000 {
            short_ns * IDLE_SLEEP_FACTOR
        } else {
            short_ns
        }))
    }

    fn count(&mut self, now: Nanos, packets: usize) {
        let cost_us = WAKE_UP_US.saturating_mul(packets as u64);
        let latest = now.plus_us(REMEMBERED_PACKETS * WAKE_UP_US);
        self.caught_up_at = self.caught_up_at.max(now).plus_us(cost_us).min(latest);
        self.last_packet = now;
    }

    /// Returns whether the load was heavy at the last packet.
    fn had_heavy_load(&self) -> bool {
        self.caught_up_at >= self.last_packet.plus_us(HEAVY_PACKETS * WAKE_UP_US)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADAPTIVE: IdlePolicy = IdlePolicy::Adaptive { sleep_us: 50 };

    fn found(packets: usize, is_active: bool) -> PollResult {
        PollResult { packets, is_active, ..PollResult::default() }
    }

    fn sleep_us(pause: Pause) -> Option<u128> {
        match pause {
            Pause::Sleep(time) => Some(time.as_micros()),
            Pause::None | Pause::Relax | Pause::Watch(_) => None,
        }
    }

    #[test]
    fn worker_thread_never_sleeps_in_busy_poll_mode() {
        let mut idle = Idle::new(IdlePolicy::BusyPoll, Nanos::ZERO);
        for second in 0..1_000 {
            assert_eq!(
                idle.after_poll(Nanos::from_secs(second), found(0, true), PortWakeup::Unsupported),
                Pause::Relax
            );
        }
    }

    #[test]
    fn worker_spins_for_the_same_time_after_each_packet_however_long_a_poll_takes() {
        let mut idle = Idle::new(ADAPTIVE, Nanos::ZERO);
        let mut pause = |us, packets| {
            idle.after_poll(Nanos::ZERO.plus_us(us), found(packets, true), PortWakeup::Unsupported)
        };
        for (start, poll_us) in [(0, 1), (1_000, 25)] {
            assert_eq!(pause(start, 64), Pause::None);
            let first_empty = start + 300;
            let mut polls = (first_empty..start + 900).step_by(poll_us);
            let first_sleep = polls.find(|us| pause(*us, 0) != Pause::Relax);
            assert_eq!(first_sleep, Some(first_empty + SPIN_US));
            assert_eq!(sleep_us(pause(start + 900, 0)), Some(50), "and goes on");
        }
    }

    #[test]
    fn idle_worker_of_the_active_member_lengthens_its_sleep_slightly() {
        let mut idle = Idle::new(ADAPTIVE, Nanos::ZERO);
        idle.after_poll(Nanos::ZERO, found(0, true), PortWakeup::Unsupported);
        assert_eq!(
            sleep_us(idle.after_poll(Nanos::from_ms(19), found(0, true), PortWakeup::Unsupported)),
            Some(50)
        );
        assert_eq!(
            sleep_us(idle.after_poll(Nanos::from_ms(20), found(0, true), PortWakeup::Unsupported)),
            Some(200)
        );
        assert_eq!(
            sleep_us(idle.after_poll(
                Nanos::from_secs(60),
                found(0, true),
                PortWakeup::Unsupported
            )),
            Some(200)
        );
    }

    #[test]
    fn worker_of_the_active_member_sleeps_long_only_if_its_ports_wake_it_reliably() {
        let mut idle = Idle::new(ADAPTIVE, Nanos::ZERO);
        idle.after_poll(Nanos::ZERO, found(64, true), PortWakeup::Supported);
        let mut pause = |us, ports| idle.after_poll(Nanos::ZERO.plus_us(us), found(0, true), ports);
        pause(0, PortWakeup::Supported);
        let us = Duration::from_micros;
        assert_eq!(pause(100, PortWakeup::Supported), Pause::Sleep(us(50)));
        assert_eq!(pause(1_000, PortWakeup::Supported), Pause::Watch(us(500)));
        assert_eq!(pause(60_000_000, PortWakeup::Supported), Pause::Watch(us(20_000)));
        assert_eq!(pause(60_000_000, PortWakeup::JustWoke), Pause::Sleep(us(200)));
    }

    /// Returns the pause after each of `count` packets that arrive `gap_us` apart.
    fn pauses_between(idle: &mut Idle, now: &mut Nanos, count: usize, gap_us: u64) -> Vec<Pause> {
        let mut pauses = Vec::new();
        for _ in 0..count {
            *now = now.plus_us(gap_us);
            idle.after_poll(*now, found(1, true), PortWakeup::Supported);
            pauses.push(idle.after_poll(*now, found(0, true), PortWakeup::Supported));
        }
        pauses
    }

    #[test]
    fn worker_waits_for_each_frame_under_light_load_and_spins_under_heavy_load() {
        let (mut idle, mut now) = (Idle::new(ADAPTIVE, Nanos::ZERO), Nanos::ZERO);
        let watch = Pause::Watch(Duration::from_millis(20));
        for (count, gap_us) in [(1_000, 1_000), (1_000, 30), (40, 1), (1, 5_000)] {
            let pauses = pauses_between(&mut idle, &mut now, count, gap_us);
            assert_eq!(pauses, vec![watch; count], "gaps of {gap_us} us");
        }

        let heavy = pauses_between(&mut idle, &mut now, 1_000, 10);
        assert_eq!(heavy[110..], [Pause::Relax; 890]);

        let light = pauses_between(&mut idle, &mut now, 3, 1_000);
        assert_eq!(light, [Pause::Relax, watch, watch]);
    }

    #[test]
    fn port_that_wakes_a_worker_without_frames_does_not_keep_it_spinning() {
        let mut idle = Idle::new(ADAPTIVE, Nanos::ZERO);
        let mut pause =
            |us| idle.after_poll(Nanos::ZERO.plus_us(us), found(0, true), PortWakeup::JustWoke);
        assert_eq!(pause(0), Pause::Relax);
        assert_eq!(pause(SPIN_US), Pause::Sleep(Duration::from_micros(50)));
    }

    #[test]
    fn worker_of_a_standby_rarely_wakes_even_with_broadcast_traffic() {
        let mut idle = Idle::new(ADAPTIVE, Nanos::ZERO);
        let (mut now, mut next_frame, mut sleeps_us) = (Nanos::ZERO, Nanos::ZERO, Vec::new());
        while now < Nanos::from_secs(1) {
            let has_frame = now >= next_frame;
            if has_frame {
                next_frame = next_frame.plus_ms(100);
            }
            if let Some(us) = sleep_us(idle.after_poll(
                now,
                found(usize::from(has_frame), false),
                PortWakeup::Unsupported,
            )) {
                sleeps_us.push(us);
                now = now.plus_us(u64::try_from(us).unwrap());
            } else {
                now = now.plus_us(1);
            }
        }
        assert!(sleeps_us.len() <= 220, "{} wake-ups", sleeps_us.len());
        assert_eq!((sleeps_us.first(), sleeps_us.iter().max()), (Some(&50), Some(&20_000)));
    }
}
