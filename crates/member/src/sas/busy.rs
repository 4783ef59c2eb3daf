//! The inbound traffic of busy SAs, from which a rekey and a switchover size their horizons in
//! advance.

use crate::limits;
use holdfast_cluster::limits::GRANTS_MAX;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// A worker's report on the inbound traffic of an SA.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Report {
    pub(crate) at: Nanos,
    /// The highest ESP sequence number that the inbound SA has authenticated.
    pub(crate) right_edge: u64,
    pub(crate) rate_pps: u64,
    /// The highest inbound sequence number limit (horizon) that the SA's lifetime allows for now.
    pub(crate) allowed: u64,
}

impl Report {
    fn is_current(&self, now: Nanos) -> bool {
        now.ms_since(self.at) < limits::GRANT_RATE_VALID_MS
    }
}

#[derive(Debug, Clone, Copy)]
struct History {
    latest: Report,
    /// The time and the highest inbound sequence number of two earlier traffic reports on a busy
    /// SA, the older report first.
    marks: [(Nanos, u64); 2],
}

impl History {
    /// Returns the inbound sequence number limit (horizon) that an SA needs for the next `ms`
    /// milliseconds. A limit is never lowered, and one that is too high lengthens the outage at the
    /// next failover. So a short burst counts only with its average over the last reports.
    fn horizon_for(&self, now: Nanos, ms: u64) -> u64 {
        let (Report { at, right_edge, rate_pps, allowed }, [(since, from), _]) =
            (self.latest, self.marks);
        let elapsed_ms = now.ms_since(since).max(limits::GRANT_AVERAGE_MS / 4);
        let rate_pps =
            rate_pps.min(right_edge.saturating_sub(from).saturating_mul(1_000) / elapsed_ms);
        right_edge
            .saturating_add(rate_pps.saturating_mul(now.ms_since(at) + ms) / 1_000)
            .min(allowed)
    }
}

/// The recent inbound traffic reports of each busy SA.
#[derive(Debug, Clone, Default)]
pub(crate) struct BusySas(BTreeMap<Spi, History>);

impl BusySas {
    /// Stores a worker's inbound traffic report for a busy SA, or forgets the SA's reports if
    /// `report` is `None`.
    pub(crate) fn note(&mut self, spi: Spi, report: Option<Report>) {
        let Some(latest) = report else {
            self.0.remove(&spi);
            return;
        };
        let mark = (latest.at, latest.right_edge);
        let history = self.0.entry(spi).or_insert(History { latest, marks: [mark; 2] });
        let [_, newer] = history.marks;
        if !history.latest.is_current(latest.at) {
            history.marks = [mark; 2];
        } else if latest.at.ms_since(newer.0) >= limits::GRANT_AVERAGE_MS {
            history.marks = [newer, mark];
        }
        history.latest = latest;
    }

    /// Returns an SA's inbound rate in packets per second, if a current traffic report shows it as
    /// busy.
    pub(crate) fn rate_pps(&self, now: Nanos, spi: Spi) -> Option<u64> {
        self.0.get(&spi).filter(|it| it.latest.is_current(now)).map(|it| it.latest.rate_pps)
    }

    /// Returns the inbound sequence number limits (horizons) that at most [`GRANTS_MAX`] busy SAs
    /// need for the next `ms`.
    pub(crate) fn forecast(&self, now: Nanos, ms: u64) -> impl Iterator<Item = (Spi, u64)> {
        let busy = self.0.iter().filter(move |(_, history)| history.latest.is_current(now));
        busy.map(move |(spi, history)| (*spi, history.horizon_for(now, ms))).take(GRANTS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the inbound sequence number limit that is forecast at 1000 ms to last for the next
    /// 100 ms, for an SA that reported 8000 packets a second.
    fn forecast(reports: impl IntoIterator<Item = (u64, u64)>, allowed: u64) -> Option<u64> {
        let mut busy = BusySas::default();
        for (ms, right_edge) in reports {
            let report = Report { at: Nanos::from_ms(ms), right_edge, rate_pps: 8_000, allowed };
            busy.note(Spi::new(256).unwrap(), Some(report));
        }
        busy.forecast(Nanos::from_ms(1_000), 100).next().map(|(_, horizon)| horizon)
    }

    fn steady(ms: std::ops::RangeInclusive<u64>) -> impl Iterator<Item = (u64, u64)> {
        ms.step_by(25).map(|ms| (ms, 8 * ms))
    }

    #[test]
    fn sequence_number_forecast_extrapolates_a_steady_flow_even_if_it_just_began() {
        assert_eq!(forecast(steady(0..=1_000), u64::MAX), Some(8_800));
        assert_eq!(forecast(steady(975..=1_000), u64::MAX), Some(8_800));
    }

    #[test]
    fn sequence_number_forecast_ignores_bursts_and_ended_flows() {
        assert_eq!(forecast([(900, 64), (901, 164)], u64::MAX), Some(363));
        assert_eq!(forecast(steady(0..=800), u64::MAX), None);
    }

    #[test]
    fn sequence_number_forecast_stays_within_the_sa_lifetime() {
        assert_eq!(forecast(steady(0..=1_000), 8_100), Some(8_100));
    }
}
