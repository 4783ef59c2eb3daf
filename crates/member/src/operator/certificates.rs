//! Certificates of IKE that end soon: with them everybody whom they prove loses the service at one moment.

use crate::config::Traffic;
use crate::limits;
use crate::member::Member;
use holdfast_ike::{Identity, RemoteAuth};
use holdfast_packet::Nanos;
use std::collections::BTreeSet;
use std::sync::Arc;

const DAY_S: u64 = 24 * 3_600;
const OVER: &str = "is out of date";

impl Member {
    pub(super) fn certificate_problems(&self, now: Nanos, add: &mut impl FnMut(String, &str)) {
        let now = self.ike.unix_s(now);
        let Some(Traffic { ike, .. }) = &self.config.traffic else { return };
        for credential in &ike.credentials {
            let (_, end) = credential.validity();
            if let Some(left) = ending(now, end) {
                let name = credential.names().first().map(Identity::from);
                let name = name.map_or_else(String::new, |name| format!(" for {name}"));
                add(
                    format!("our certificate{name} {left}"),
                    "put a new one into its [[credential]]: `holdfast config apply FILE`",
                );
            }
        }
        let (mut told, mut seen, mut crl_problems) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for connection in &ike.connections {
            let (RemoteAuth::Certificate(trust) | RemoteAuth::EapTls(trust)) =
                &connection.remote_auth
            else {
                continue;
            };
            // Connections with the same CAs share one value.
            if !seen.insert(Arc::as_ptr(trust)) {
                continue;
            }
            for problem in trust.problems().into_iter().filter(|it| crl_problems.insert(it.clone()))
            {
                add(format!("connection {}: {problem}", connection.name), problem.remedy());
            }
            let (authority, crl) = trust.ends();
            // A new list comes shortly before the old one ends.
            let crl = crl.filter(|end| *end < now).map(|_| OVER.to_owned());
            let ends = [("an authority", ending(now, authority)), ("the revocation list", crl)];
            for (what, left) in ends {
                if let Some(left) = left.filter(|left| told.insert((what, left.clone()))) {
                    add(
                        format!("{what} of connection {} {left}", connection.name),
                        "put a new one into its [[authority]]: `holdfast config apply FILE`",
                    );
                }
            }
        }
    }
}

/// How long something is valid that ends soon.
fn ending(now: u64, end: u64) -> Option<String> {
    let days = end.saturating_sub(now) / DAY_S;
    match end < now {
        true => Some(OVER.to_owned()),
        false if days < limits::CERTIFICATE_ENDING_DAYS => {
            Some(format!("is valid for {days} more days"))
        }
        false => None,
    }
}

#[cfg(test)]
mod tests {
    use super::{DAY_S, ending};

    #[test]
    fn an_end_is_told_in_time_and_when_it_is_over() {
        let now = 100 * DAY_S;
        for (end, expected) in [
            (140, None),
            (110, Some("is valid for 10 more days")),
            (100, Some("is valid for 0 more days")),
            (99, Some("is out of date")),
        ] {
            assert_eq!(ending(now, end * DAY_S).as_deref(), expected);
        }
    }
}
