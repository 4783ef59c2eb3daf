//! The time from which the coming expiry of a certificate is reported.

/// The longest warning period, in seconds. It leaves a month to replace a certificate by hand.
const WARNING_S_MAX: u64 = 30 * 24 * 3_600;
/// The warning period is at most the lifetime divided by this number. ACME clients renew a
/// certificate when a third of its lifetime is left, so the warning means that they have failed.
const LIFETIME_DIVISOR: u64 = 5;

/// Returns whether a certificate has expired, or has less than 30 days and less than a fifth of its
/// lifetime left. `validity` is its first and last second, and all times are in Unix seconds.
#[must_use]
pub fn expires_soon(validity: (u64, u64), now: u64) -> bool {
    let (since, until) = validity;
    let warning_s = (until.saturating_sub(since) / LIFETIME_DIVISOR).min(WARNING_S_MAX);
    until < now.saturating_add(warning_s)
}

#[cfg(test)]
mod tests {
    use super::expires_soon;

    #[test]
    fn expiry_warning_starts_at_the_smaller_of_30_days_and_a_fifth_of_the_lifetime() {
        const HOUR_S: u64 = 3_600;
        for (lifetime_h, warning_h) in [(0, 0), (25, 5), (90 * 24, 18 * 24), (365 * 24, 30 * 24)] {
            let since = 1_800_000_000;
            let until = since + lifetime_h * HOUR_S;
            let start = until - warning_h * HOUR_S;
            let found =
                [since, start, start + 1, until + 1].map(|it| expires_soon((since, until), it));
            assert_eq!(found, [false, false, true, true], "{lifetime_h} h");
        }
    }
}
