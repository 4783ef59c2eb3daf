//! Describes for an operator who the peer of a flow is, and why its connection admits it.

use super::journey::step;
use crate::member::Member;
use crate::plural::counted;
use holdfast_api::Step;
use holdfast_ike::{Admission, IkeSpi, PeerAddress};
use holdfast_packet::Nanos;
use std::net::IpAddr;

const DAY_S: u64 = 24 * 3_600;

impl Member {
    /// Returns the lines of the `holdfast explain` output that describe the peer of an IKE SA, or
    /// none if IKE has not loaded the SA yet.
    pub(super) fn peer_steps(&self, now: Nanos, spi: IkeSpi) -> Vec<Step> {
        let Some(sa) = self.ike.summary_of(spi) else { return Vec::new() };
        // A Child SA keeps the name of its first connection, but the IKE SA's connection decides.
        let Some(connection) = self.cx.config.connection(&sa.connection) else { return Vec::new() };
        let (admission, expiry) = (&connection.admission, sa.certificate_expiry_unix_s);
        let steps = [
            Some(step("peer", format!("{}, on connection {}", sa.identity, sa.connection))),
            groups(admission, &self.ike.groups_of(spi)),
            source(admission, sa.peer.ip()),
            dns_names(&connection.remote_addresses),
            expiry.map(|last_s| certificate(admission, last_s.checked_sub(self.ike.unix_s(now)))),
        ];
        steps.into_iter().flatten().collect()
    }
}

fn groups(admission: &Admission, own: &[String]) -> Option<Step> {
    let quoted = |names: &[String], separator: &str| {
        names.iter().map(|name| holdfast_api::quoted(&name)).collect::<Vec<_>>().join(separator)
    };
    let (own, required) = (quoted(own, ", "), quoted(&admission.groups, " or "));
    let found = match (own.is_empty(), required.is_empty()) {
        (true, true) => return None,
        (true, false) => format!("none; the connection requires {required}"),
        (false, true) => format!("{own}; the connection requires no group"),
        (false, false) => format!("{own}; the connection requires {required}"),
    };
    Some(step("groups", found))
}

fn source(admission: &Admission, address: IpAddr) -> Option<Step> {
    let entry = admission.allowed_sources.iter().find(|range| range.contains(address))?;
    Some(step("source", format!("{address} is allowed by the entry {entry} in `allowed_sources`")))
}

fn dns_names(addresses: &[PeerAddress]) -> Option<Step> {
    let names = addresses.iter().filter(|address| address.ip().is_none());
    let names = names.map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let found = format!("the gateway resolves {names} again whenever it initiates the connection");
    (!names.is_empty()).then(|| step("dns", found))
}

/// Describes the expiry of the peer's certificate path. `left_s` is `None` after the expiry.
fn certificate(admission: &Admission, left_s: Option<u64>) -> Step {
    let expiry = match left_s.map(|left_s| left_s / DAY_S) {
        None => "has expired".to_owned(),
        Some(0) => "expires within a day".to_owned(),
        Some(days) => format!("expires in {}", counted(days, "day")),
    };
    let effect = match admission.disconnect_at_expiry {
        true => "`disconnect_at_expiry` ends the session at the expiry",
        false => "the session outlasts the expiry, because `disconnect_at_expiry` is not set",
    };
    step("certificate", format!("{expiry}; {effect}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_ipsec::TrafficSelector;
    use std::net::Ipv4Addr;

    #[test]
    fn peer_explanation_shows_user_groups_allowed_source_dns_name_and_cert_expiry_if_present() {
        let (address, open) = (Ipv4Addr::new(203, 0, 113, 9), Admission::default());
        let network = |first| TrafficSelector::prefix(Ipv4Addr::new(first, 0, 0, 0), 8).addresses;
        let strict = Admission {
            groups: vec!["admins".into(), "staff".into()],
            allowed_sources: vec![network(198), network(203)],
            disconnect_at_expiry: true,
        };
        let places = [PeerAddress::Ip(address.into()), PeerAddress::Name("a.example".into())];
        assert_eq!(groups(&open, &[]), None);
        assert_eq!(source(&open, address.into()), None);
        assert_eq!(dns_names(&places[..1]), None);
        let own = ["it".to_owned(), "staff".to_owned()];
        for (step, expected) in [
            (
                groups(&strict, &own),
                r#""it", "staff"; the connection requires "admins" or "staff""#,
            ),
            (groups(&open, &own), r#""it", "staff"; the connection requires no group"#),
            (source(&strict, address.into()), "203.0.113.9 is allowed by the entry 203.0.0.0/8 "),
            (dns_names(&places), "the gateway resolves a.example again"),
            (Some(certificate(&strict, Some(3 * DAY_S))), "expires in 3 days; `disconnect_at"),
            (Some(certificate(&open, None)), "has expired; the session outlasts"),
        ] {
            let found = step.unwrap().found;
            assert!(found.starts_with(expected), "{found}");
        }
    }
}
