//! The share of a CPU that a replicator's thread may use.
//!
//! The thread outranks the controller, which must get time to renew the lease. With many busy SAs, a
//! batch takes longer than the pause between two batches, so a fixed pause would leave it none. Longer
//! pauses also make batches cheaper per packet, because each SA's mark is sent only once.

use holdfast_packet::Nanos;

const SHARE_PERCENT: u64 = 45;

/// The idle time that can be saved up, so that one slow turn delays no packet.
const CREDIT_MS: u64 = 4;

/// The longest rest. A hypervisor's pause can look like CPU time, and must not be followed by another.
const REST_MAX_MS: u64 = 20;

#[derive(Debug, Default)]
pub(crate) struct CpuBudget {
    /// The time by which the work so far amounts to the share.
    rest_end: Nanos,
    is_turn_free: bool,
}

impl CpuBudget {
    /// Forgives all work up to the end of the current turn.
    pub(crate) const fn forgive(&mut self) {
        *self = Self { rest_end: Nanos::ZERO, is_turn_free: true };
    }

    /// Notes a turn that has just ended.
    pub(crate) fn charge(&mut self, now: Nanos, cpu_ns: u64) {
        if std::mem::take(&mut self.is_turn_free) {
            return;
        }

        let start = Nanos(now.0.saturating_sub(cpu_ns));
        let paid_from = self.rest_end.max(start.minus_ms(CREDIT_MS));

        let paid_ns = cpu_ns.saturating_mul(100) / SHARE_PERCENT;
        self.rest_end = paid_from.plus_ns(paid_ns).min(now.plus_ms(REST_MAX_MS));
    }

    pub(crate) const fn rest_end(&self) -> Nanos {
        self.rest_end
    }
}
