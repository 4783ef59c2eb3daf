//! Percentiles of measured times.

use serde::Serialize;

/// Summary statistics of a set of durations.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Default)]
pub struct Summary {
    /// The number of measured durations that the statistics cover.
    pub count: usize,
    /// The shortest of the measured durations, in milliseconds.
    pub min_ms: f64,
    /// The median of the measured durations, in milliseconds.
    pub p50_ms: f64,
    /// The 90th percentile of the durations, in milliseconds.
    pub p90_ms: f64,
    /// The 99th percentile, which is the maximum if there are fewer than 100 measurements.
    pub p99_ms: f64,
    /// The longest of the measured durations, in milliseconds.
    pub max_ms: f64,
}

impl Summary {
    /// Summarises durations in milliseconds. Returns `None` if there are none.
    pub fn of(times_ms: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut sorted: Vec<f64> = times_ms.into_iter().collect();
        sorted.sort_by(f64::total_cmp);
        let (min_ms, max_ms) = (*sorted.first()?, *sorted.last()?);
        let at = |share: f64| crate::time::rounded(percentile(&sorted, share));
        Some(Self {
            count: sorted.len(),
            min_ms: crate::time::rounded(min_ms),
            p50_ms: at(0.50),
            p90_ms: at(0.90),
            p99_ms: at(0.99),
            max_ms: crate::time::rounded(max_ms),
        })
    }
}

/// Returns the nearest-rank percentile of sorted values, which is always a measured value.
fn percentile(ascending: &[f64], share: f64) -> f64 {
    let rank = (share * ascending.len() as f64).ceil() as usize;
    ascending.get(rank.saturating_sub(1)).copied().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failover_benchmark_percentiles_are_values_that_were_measured() {
        let summary = Summary::of((1..=200).rev().map(f64::from)).expect("values");
        assert_eq!((summary.count, summary.min_ms, summary.max_ms), (200, 1.0, 200.0));
        assert_eq!((summary.p50_ms, summary.p90_ms, summary.p99_ms), (100.0, 180.0, 198.0));
    }

    #[test]
    fn failover_benchmark_p99_of_few_values_is_the_maximum() {
        let summary = Summary::of([3.0, 1.0, 2.0]).expect("values");
        assert_eq!((summary.p50_ms, summary.p99_ms, summary.max_ms), (2.0, 3.0, 3.0));
        assert_eq!(Summary::of([]), None);
    }
}
