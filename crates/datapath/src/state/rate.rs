//! The packet rate estimate of an SA, and the backoff of its requests for more sequence numbers.

use crate::control::aggregation::without_newest_burst;
use holdfast_packet::Nanos;

/// The time over which packets are counted before an SA's packet rate estimate is updated.
const WINDOW_MS: u64 = 10;
/// The shortest time an SA's packet rate is computed over, so that one burst does not look like a
/// flood.
const SHORTEST_MS: u64 = 5;
/// The idle time after which the previous estimate of an SA's packet rate is discarded.
const FORGET_MS: u64 = 1_000;

/// A moving average of an SA's packet rate, in which the last measurement window has half of the
/// weight.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RateMeter {
    window_start: Nanos,
    packets: u32,
    rate_pps: u32,
}

impl RateMeter {
    /// Counts packets towards an SA's packet rate estimate, starting a new measurement window if
    /// the current one is over.
    #[inline]
    pub(crate) fn add(&mut self, packets: u32, now: Nanos) {
        if now.since(self.window_start) >= WINDOW_MS * 1_000_000 {
            self.begin_window(now);
        }
        self.packets = self.packets.saturating_add(packets);
    }

    #[cold]
    fn begin_window(&mut self, now: Nanos) {
        let forget = now.ms_since(self.window_start) >= FORGET_MS;
        let past_pps = if forget { 0 } else { self.rate_pps };
        let current_pps = self.pps_over(now.since(self.window_start));
        let current_pps = u32::try_from(current_pps).unwrap_or(u32::MAX);
        self.rate_pps = past_pps.midpoint(current_pps);
        self.window_start = now;
        self.packets = 0;
    }

    /// Returns the greater of an SA's average packet rate and its rate in the current measurement
    /// window, so that a fast start is seen before the first window ends. The window's packets are
    /// assumed to have taken at least `backlog_age_ns` to arrive.
    pub(crate) fn pps(&self, now: Nanos, backlog_age_ns: u64) -> u64 {
        let running = Self { packets: without_newest_burst(self.packets), ..*self };
        u64::from(self.rate_pps)
            .max(running.pps_over(now.since(self.window_start).max(backlog_age_ns)))
    }

    fn pps_over(&self, elapsed_ns: u64) -> u64 {
        let elapsed_ns = elapsed_ns.max(SHORTEST_MS * 1_000_000);
        u64::from(self.packets) * 1_000_000_000 / elapsed_ns
    }
}

/// The delay before a worker first repeats an unanswered request for sequence numbers.
const RESEND_MS: u8 = 2;
/// The longest delay between a worker's repeats of an unanswered request for sequence numbers.
const RESEND_LIMIT_MS: u8 = 64;

/// The retry timer of a worker's request for sequence numbers, with exponential backoff from 2 ms
/// to 64 ms.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RequestBackoff {
    /// The time at which a worker's next request for more ESP sequence numbers is due, or zero if
    /// none is outstanding.
    next: Nanos,
    /// The current delay before a worker repeats its request for more ESP sequence numbers, or 0 if
    /// no request is outstanding.
    wait_ms: u8,
}

impl RequestBackoff {
    /// Returns whether a worker may now send a request for more ESP sequence numbers.
    #[inline]
    pub(crate) fn is_due(&self, now: Nanos) -> bool {
        now >= self.next
    }

    /// Records that a worker's request for more ESP sequence numbers was sent, and schedules the
    /// retry.
    pub(crate) fn asked(&mut self, now: Nanos) {
        let longer_ms = self.wait_ms.saturating_mul(2).min(RESEND_LIMIT_MS);
        self.wait_ms = longer_ms.max(RESEND_MS);
        self.next = now.plus_ms(u64::from(self.wait_ms));
    }

    /// Records the reply to a worker's request for more ESP sequence numbers, so that the next
    /// request may be sent at once.
    pub(crate) fn answered(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_meter_estimates_a_steady_rate_closely() {
        let mut meter = RateMeter::default();
        for us in (0..200_000).step_by(100) {
            meter.add(1, Nanos::from_us(us));
        }
        let pps = meter.pps(Nanos::from_us(200_000), 0);
        assert!((9_500..=11_000).contains(&pps), "{pps}");
    }

    #[test]
    fn rate_meter_detects_a_fast_start_in_its_first_window() {
        let mut meter = RateMeter::default();
        let start = Nanos::from_secs(5);
        meter.add(64, start);
        assert!(meter.pps(start, 0) >= 64_000 / 5);
    }

    #[test]
    fn packets_that_piled_up_during_a_stall_do_not_inflate_the_packet_rate_estimate() {
        let mut meter = RateMeter::default();
        let start = Nanos::from_secs(5);
        (0..100).for_each(|ms| meter.add(1, start.plus_ms(ms)));
        let stalled = start.plus_ms(200);
        meter.add(100, stalled);
        assert!(meter.pps(stalled, 0) >= 20_000);
        assert!((900..=1_200).contains(&meter.pps(stalled, 100_000_000)));
    }

    #[test]
    fn rate_meter_resets_after_a_long_idle_time() {
        let mut meter = RateMeter::default();
        for us in 0..100_000 {
            meter.add(1, Nanos::from_us(us));
        }
        meter.add(1, Nanos::from_secs(5));
        assert!(meter.pps(Nanos::from_secs(5), 0) < 2_000);
    }

    #[test]
    fn sequence_number_requests_back_off_until_answered() {
        let mut request_backoff = RequestBackoff::default();
        let mut asked_at_ms = Vec::new();
        for ms in 0..200 {
            if request_backoff.is_due(Nanos::from_ms(ms)) {
                request_backoff.asked(Nanos::from_ms(ms));
                asked_at_ms.push(ms);
            }
        }
        assert_eq!(asked_at_ms, [0, 2, 6, 14, 30, 62, 126, 190]);
        request_backoff.answered();
        assert!(request_backoff.is_due(Nanos::from_ms(191)));
    }
}
