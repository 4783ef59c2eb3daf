//! Warns about IKE certificates that expire soon, because all peers that depend on a certificate
//! lose service at once.

use crate::config::{MemberConfig, Traffic};
use crate::limits;
use crate::plural::counted;
use holdfast_ike::Identity;
use std::collections::BTreeSet;

const DAY_S: u64 = 24 * 3_600;
const EXPIRED: &str = "has expired";
const RENEW_CA: &str =
    "put the renewed CA certificate into its [[ca]] section and run `holdfast config apply FILE`";
const RENEW_CRL: &str = "put the CA's current CRL into its [[ca]] section and run `holdfast config apply FILE`, or publish the CRL at its crl_url; until then, new logins with that CA's certificates are refused";

/// Reports the certificates and CRLs that have expired or expire soon. `now` is in Unix seconds.
pub(super) fn certificate_problems(
    config: &MemberConfig,
    now: u64,
    add: &mut impl FnMut(String, &str),
) {
    let Some(Traffic { ike, lookups, .. }) = &config.traffic else { return };
    for credential in &ike.credentials {
        let (_, end) = credential.validity();
        if let Some(left) = ending(now, end) {
            let name = credential.names().first().map(Identity::from);
            let name = name.map_or_else(String::new, |name| format!(" for {name}"));
            add(
                format!("the gateway's certificate{name} {left}"),
                "put a renewed certificate into its [[credential]] section and run `holdfast config apply FILE`",
            );
        }
    }
    let (mut reported, mut crl_problems) = (BTreeSet::new(), BTreeSet::new());
    for (connection, trust) in &lookups.trusts {
        for problem in trust.problems().into_iter().filter(|it| crl_problems.insert(it.clone())) {
            add(format!("connection {connection}: {problem}"), problem.remedy());
        }
        let (ca, crl) = trust.expiry_times();
        // Warn only after expiry, because a new CRL is normally issued shortly before.
        let crl = crl.filter(|end| *end < now).map(|_| EXPIRED.to_owned());
        let ends = [
            ("a CA certificate", ending(now, ca), RENEW_CA),
            ("a revocation list (CRL)", crl, RENEW_CRL),
        ];
        for (what, left, next_action) in ends {
            if let Some(left) = left.filter(|left| reported.insert((what, left.clone()))) {
                add(format!("{what} of connection {connection} {left}"), next_action);
            }
        }
    }
}

/// Returns a description of the remaining validity of a certificate or CRL, if `end` is near or
/// past.
fn ending(now: u64, end: u64) -> Option<String> {
    let days = end.saturating_sub(now) / DAY_S;
    match end < now {
        true => Some(EXPIRED.to_owned()),
        false if days == 0 => Some("expires in less than a day".to_owned()),
        false if days < limits::CERTIFICATE_WARNING_DAYS => {
            Some(format!("expires in {}", counted(days, "day")))
        }
        false => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{DAY_S, ending};

    #[test]
    fn certificate_expiry_is_reported_in_advance_and_afterwards() {
        let now = 100 * DAY_S;
        for (end, expected) in [
            (140, None),
            (110, Some("expires in 10 days")),
            (101, Some("expires in 1 day")),
            (100, Some("expires in less than a day")),
            (99, Some("has expired")),
        ] {
            assert_eq!(ending(now, end * DAY_S).as_deref(), expected);
        }
    }
}
