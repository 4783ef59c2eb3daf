//! Finds the direct clients, which use no tunnel, that gain or lose access to a service.
//!
//! A service admits the sources in its `direct_from`, except for those that belong to a connection.
//! An edit of either side can therefore change who gets in.

use holdfast_api::{Finding, FindingCode, Severity, quoted};
use holdfast_config::Traffic;
use holdfast_config::edit::setting_name;
use holdfast_ipsec::{AddressRange, RangeWidths, RankedRange, is_always_claimed, is_site};
use holdfast_member::{Connection, ServiceConfig, summarized};
use holdfast_options::daemon::service::SECTION;
use std::collections::BTreeMap;
use std::fmt;

/// A set of addresses, as sorted and disjoint ranges.
#[derive(Debug, Default)]
struct Sources(Vec<AddressRange>);

impl Sources {
    fn new(ranges: impl Iterator<Item = AddressRange>) -> Self {
        Self(RangeWidths::new(ranges.map(|it| (it, 0))).runs().map(|it| it.0).collect())
    }

    /// Returns the addresses in a service's `direct_from`.
    fn listed_by(service: Option<&ServiceConfig>) -> Self {
        Self::new(service.into_iter().flat_map(prefixes))
    }

    fn without(&self, other: &Self) -> Self {
        // The narrower width wins wherever both sets have an address.
        let ranked = self.0.iter().map(|it| (*it, 1)).chain(other.0.iter().map(|it| (*it, 0)));
        Self(RangeWidths::new(ranked).runs().filter(|it| it.1 == 1).map(|it| it.0).collect())
    }

    fn within(&self, other: &Self) -> Self {
        self.without(&self.without(other))
    }

    const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&listed(self.0.iter()))
    }
}

fn listed(items: impl Iterator<Item = impl fmt::Display>) -> String {
    summarized(&Vec::from_iter(items.map(|it| it.to_string())))
}

fn prefixes(service: &ServiceConfig) -> impl Iterator<Item = AddressRange> {
    let all = service.direct.iter().flat_map(|it| &it.from);
    all.map(|it| AddressRange::prefix(it.address, it.length))
}

/// The time for which the workers drop the clear packets from a connection's remote range.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Claim {
    /// The range is a pool or a site.
    Always,
    /// The range only limits what a peer may negotiate or announce.
    WhileUsed,
}

impl Claim {
    fn of(connection: &Connection, range: &RankedRange) -> Self {
        if !connection.transport && is_always_claimed(range, connection.bgp().is_some()) {
            Self::Always
        } else {
            Self::WhileUsed
        }
    }
}

/// Returns the addresses on which a connection has such a claim. A narrower local network within a
/// remote range stays local.
fn ranges_of(traffic: &Traffic, connection: &Connection, claim: Claim) -> Vec<AddressRange> {
    let own = &traffic.addresses;
    let inside = AddressRange::V4(own.inside_prefix.network(), own.inside_prefix.broadcast());
    let selectors = connection.inside_ts();

    let mut ranges = Vec::new();
    for (range, width) in connection.remote_ranges().filter(|it| Claim::of(connection, it) == claim)
    {
        let local =
            selectors.iter().map(|it| it.addresses).chain(own.inside_hosts.then_some(inside));
        let enclosed = Sources::new(local.filter(|it| it.span() < width));
        ranges.extend(Sources(vec![range]).without(&enclosed).0);
    }
    ranges
}

/// The addresses that the connections take from direct clients, before and after a change.
struct Claims<'a> {
    /// The configuration after the change.
    traffic: &'a Traffic,
    always: Sources,
    added: Sources,
    released: Sources,
    while_used: [Sources; 2],
}

impl<'a> Claims<'a> {
    fn of(both: [&'a Traffic; 2]) -> Self {
        let claimed = |claim: Claim| {
            both.map(|traffic| {
                Sources::new(
                    traffic.connections.iter().flat_map(|it| ranges_of(traffic, it, claim)),
                )
            })
        };
        let [before, after] = claimed(Claim::Always);

        Self {
            traffic: both[1],
            added: after.without(&before),
            released: before.without(&after),
            always: after,
            while_used: claimed(Claim::WhileUsed),
        }
    }

    /// Names the connections that have such a claim on any of the `sources`.
    fn holders(&self, sources: &Sources, claim: Claim) -> String {
        let wanted = RangeWidths::new(sources.0.iter().map(|it| (*it, 0)));
        let holders = self.traffic.connections.iter().filter(|connection| {
            let ranges = ranges_of(self.traffic, connection, claim);
            ranges.into_iter().any(|range| wanted.narrower_in(&(range, 1)).is_some())
        });
        listed(holders.map(|it| quoted(&it.name)))
    }
}

/// Returns the findings about the services that admit direct clients before or after a change.
pub(crate) fn findings(both: [&Traffic; 2]) -> Vec<Finding> {
    let mut services: BTreeMap<&str, [Option<&ServiceConfig>; 2]> = BTreeMap::new();
    for (side, traffic) in both.into_iter().enumerate() {
        for service in traffic.services.iter().filter(|it| it.direct.is_some()) {
            services.entry(&service.name).or_default()[side] = Some(service);
        }
    }
    if services.is_empty() {
        return Vec::new();
    }

    let claims = Claims::of(both);
    let mut found = Vec::new();
    for (name, versions) in services {
        let mut comparison = Comparison {
            name,
            versions,
            listed: versions.map(Sources::listed_by),
            claims: &claims,
            found: &mut found,
        };
        comparison.compare_lists();
        comparison.compare_claims();
    }
    found
}

/// One service before and after a change. A version without direct clients is `None`.
struct Comparison<'a> {
    name: &'a str,
    versions: [Option<&'a ServiceConfig>; 2],
    listed: [Sources; 2],
    claims: &'a Claims<'a>,
    found: &'a mut Vec<Finding>,
}

impl Comparison<'_> {
    fn add(&mut self, code: FindingCode, severity: Severity, what: String, remedy: &str) {
        let finding = Finding::new(code, severity, what, remedy);
        self.found.push(finding.about([setting_name(SECTION, self.name)]));
    }

    fn add_gain(&mut self, clients: &Sources) {
        let Some(service) = self.versions[1].filter(|_| !clients.is_empty()) else { return };
        let what = format!(
            "clients in {clients} will reach service {} at {} without a tunnel or a login, and access rules do not apply to them",
            quoted(&self.name),
            endpoints(service)
        );
        self.add(FindingCode::DirectAccess, Severity::Note, what, "");
    }

    fn add_loss(&mut self, clients: &Sources, part: &str) {
        if clients.is_empty() {
            return;
        }
        let what = format!(
            "direct clients in {clients} will no longer reach {part}service {}, even on open connections",
            quoted(&self.name)
        );
        self.add(FindingCode::DirectAccessLost, Severity::Note, what, "");
    }

    /// Reports the effects of the service's own options.
    fn compare_lists(&mut self) {
        let [before, after] = &self.listed;
        let (added, removed, kept) =
            (after.without(before), before.without(after), after.within(before));

        self.add_gain(&added);
        self.add_overlap(&added);
        self.add_loss(&removed, "");

        let [Some(old), Some(new)] = self.versions else { return };
        if !offers_all_of(old, new) {
            self.add_gain(&kept);
        }
        if !offers_all_of(new, old) {
            self.add_loss(&kept, "some addresses or ports of ");
        }
    }

    /// Reports the newly listed sources that belong to a pool or a site.
    fn add_overlap(&mut self, added: &Sources) {
        if added.is_empty() {
            return;
        }
        let closed = added.within(&self.claims.always);
        if closed.is_empty() {
            return;
        }

        let what = format!(
            "service {} admits no direct client from {closed}, because connection {} has those addresses, even while it is down",
            quoted(&self.name),
            self.claims.holders(&closed, Claim::Always)
        );
        let is_useless = |prefix: AddressRange| Sources(vec![prefix]).without(&closed).is_empty();
        let has_useless = self.versions[1].into_iter().flat_map(prefixes).any(is_useless);
        let (severity, remedy) = match has_useless {
            true => {
                (Severity::Warning, "remove the prefix from direct_from; peers need no entry there")
            }
            false => (Severity::Note, ""),
        };
        self.add(FindingCode::DirectOverlap, severity, what, remedy);
    }

    /// Reports the effects of the connections on the sources that the service lists.
    fn compare_claims(&mut self) {
        let claims = self.claims;
        let [before, after] = &self.listed;
        let kept = after.within(before);
        let [was_shadowed, is_shadowed] =
            [0, 1].map(|side| self.listed[side].within(&claims.while_used[side]));

        self.add_gain(&kept.within(&claims.released));

        // A prefix that is wider than a site stands for "anywhere", and not for known clients.
        let all = self.versions[1].into_iter().flat_map(prefixes);
        let known = Sources::new(all.filter(|it| is_site(&(*it, it.span()))));
        let taken = kept.within(&claims.added);
        self.add_loss(&taken.without(&known), "");

        let displaced = taken.within(&known);
        if !displaced.is_empty() {
            let what = format!(
                "direct clients in {displaced} will no longer reach service {}, because connection {} takes their addresses",
                quoted(&self.name),
                claims.holders(&displaced, Claim::Always)
            );
            let remedy = "give the pool or the remote network other addresses, or remove these from direct_from";
            self.add(FindingCode::DirectClientsDisplaced, Severity::Hazard, what, remedy);
        }

        // Only the operator knows whether such a range stands for a site or for "anywhere".
        let shadowed = is_shadowed.without(&was_shadowed);
        if !shadowed.is_empty() {
            let what = format!(
                "service {} will admit {shadowed} without a tunnel only while no peer of connection {} has an SA or a route for those addresses: direct clients lose the service when the tunnel comes up, and a site's addresses are admitted in clear while it is down",
                quoted(&self.name),
                claims.holders(&shadowed, Claim::WhileUsed)
            );
            let remedy = "list the peer's own networks in the connection's remote_ts, or remove these addresses from direct_from";
            self.add(FindingCode::DirectSourcesAmbiguous, Severity::Hazard, what, remedy);
        }
    }
}

/// Returns whether `one` has all addresses and ports of `other`.
fn offers_all_of(one: &ServiceConfig, other: &ServiceConfig) -> bool {
    let has_ports =
        |(first, last): &(u16, u16)| one.ports.iter().any(|own| own.0 <= *first && *last <= own.1);
    other.addresses.iter().all(|it| one.addresses.contains(it)) && other.ports.iter().all(has_ports)
}

/// Describes what direct clients reach, as in `10.0.1.101 (TCP 80, 8000-8010)`.
fn endpoints(service: &ServiceConfig) -> String {
    let ports = service.ports.iter().map(|(first, last)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    });
    format!("{} (TCP {})", listed(service.addresses.iter()), listed(ports))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{HUB, parsed};

    const OFFICE: &str = "'10.1.0.0/16'";
    const INTERNET: &str = "'0.0.0.0/0'";

    fn hub(direct_from: &str) -> String {
        format!(
            "{HUB}[[service]]\nname = 'web'\naddresses = ['192.0.2.101']\nports = [443]\n\
             targets = ['a']\ndirect_from = [{direct_from}]\n"
        )
    }

    /// Gives the partner another network.
    fn with_site(text: &str, network: &str) -> String {
        text.replace("remote_ts = ['10.60.0.0/16']", &format!("remote_ts = ['{network}']"))
    }

    /// Checks the code, the severity and the addresses of each finding.
    #[track_caller]
    fn assert_finds(before: &str, after: &str, expected: &[(FindingCode, Severity, &str)]) {
        let both = [before, after].map(|it| parsed(it).1.traffic.unwrap());
        let found = findings(both.each_ref());

        assert_eq!(found.len(), expected.len(), "{found:#?}");
        for (finding, (code, severity, words)) in found.iter().zip(expected) {
            assert_eq!((finding.code.as_str(), finding.severity()), (code.name(), *severity));
            assert!(finding.what.contains(words), "{words:?}: {finding:?}");
            assert_eq!(finding.subjects, ["service.web"]);
        }
    }

    const fn gain(words: &str) -> (FindingCode, Severity, &str) {
        (FindingCode::DirectAccess, Severity::Note, words)
    }

    const fn loss(words: &str) -> (FindingCode, Severity, &str) {
        (FindingCode::DirectAccessLost, Severity::Note, words)
    }

    #[test]
    fn plan_names_the_direct_clients_that_gain_or_lose_a_service() {
        let office = hub(OFFICE);
        assert_finds(HUB, &hub(""), &[]);
        assert_finds(&office, &office, &[]);
        assert_finds(&office, &hub("'10.1.128.0/17', '10.1.0.0/17'"), &[]);

        assert_finds(&hub(""), &office, &[gain("in 10.1.0.0/16 ")]);
        assert_finds(&office, HUB, &[loss("in 10.1.0.0/16 ")]);
        assert_finds(
            &office,
            &hub("'10.1.0.0/17', '10.9.0.0/24'"),
            &[gain("in 10.9.0.0/24 "), loss("in 10.1.128.0/17 ")],
        );

        let wider = office.replace("[443]", "[22, 443]");
        assert_finds(&office, &wider, &[gain("192.0.2.101 (TCP 22, 443)")]);
        assert_finds(&wider, &office, &[loss("in 10.1.0.0/16 ")]);
    }

    #[test]
    fn plan_names_the_listed_sources_that_belong_to_a_connection() {
        let overlap = |severity, words| (FindingCode::DirectOverlap, severity, words);

        assert_finds(
            HUB,
            &hub(INTERNET),
            &[gain("0.0.0.0/0"), overlap(Severity::Note, "\"acme\", \"guests\"")],
        );
        assert_finds(
            HUB,
            &hub("'10.60.7.0/24'"),
            &[gain("10.60.7.0/24"), overlap(Severity::Warning, "connection \"acme\" has")],
        );
    }

    #[test]
    fn direct_sources_in_a_remote_network_wider_than_a_site_are_a_hazard() {
        let office = hub(OFFICE);
        let hazard = (FindingCode::DirectSourcesAmbiguous, Severity::Hazard, "admit 10.1.0.0/16 ");
        for network in ["0.0.0.0/0", "10.0.0.0/7"] {
            let both = with_site(&office, network);
            assert_finds(&office, &both, &[hazard]);
            assert_finds(&with_site(HUB, network), &both, &[gain("in 10.1.0.0/16 "), hazard]);
            assert_finds(&both, &both, &[]);
            assert_finds(&both, &office, &[]);
        }
        assert_finds(&office, &with_site(&office, "12.0.0.0/7"), &[]);

        // The workers know that the connection's own local network is not behind its tunnel.
        let local = office.replace("name = 'acme'", "name = 'acme'\nlocal_ts = ['10.1.0.0/16']");
        for network in ["0.0.0.0/0", "10.0.0.0/8"] {
            assert_finds(&local, &with_site(&local, network), &[]);
        }
    }

    #[test]
    fn site_that_takes_the_addresses_of_known_direct_clients_is_a_hazard() {
        let office = hub(OFFICE);
        let nested = with_site(&office, "10.1.7.0/24");
        let hazard = (FindingCode::DirectClientsDisplaced, Severity::Hazard, "in 10.1.7.0/24 ");

        assert_finds(&office, &nested, &[hazard]);
        assert_finds(&nested, &office, &[gain("in 10.1.7.0/24 ")]);
        assert_finds(&office, &with_site(&office, "10.2.0.0/16"), &[]);

        let internet = hub(INTERNET);
        assert_finds(
            &internet,
            &with_site(&internet, "10.2.0.0/16"),
            &[gain("in 10.60.0.0/16 "), loss("in 10.2.0.0/16 ")],
        );
    }
}
