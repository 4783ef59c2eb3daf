//! Keeps the defaults that mean "all" from growing without consent: all services for a
//! connection without `local_ts`, all CAs for one without `cas`, and all targets that no named service
//! lists for the default service.

use crate::omissions::SELECTORS;
use crate::{Parsed, crls};
use holdfast_api::{Finding, FindingCode, Severity, quoted};
use holdfast_config::Traffic;
use holdfast_config::edit::setting_name;
use holdfast_config::shared::text_of;
use holdfast_ike::RemoteAuth;
use holdfast_member::{Connection, TargetConfig, summarized};
use holdfast_options::daemon::{ca, connection, target};
use holdfast_options::{Declaration, stored};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Returns the findings about a change of the `named` settings.
pub(crate) fn findings(named: &BTreeSet<String>, both: [Parsed<'_>; 2]) -> Vec<Finding> {
    let [old, new] = both.map(|it| it.traffic);
    let mut found = default_targets(named, old, new);
    found.extend(default_selectors(both));
    if named.iter().any(|it| ca::SECTION.has(it)) {
        found.extend(default_cas(both));
    }
    found
}

/// Returns the connections that have none of the `options` both before and after the change, and for
/// which that `matters`.
fn relying_on_default<'a>(
    [before, after]: [Parsed<'a>; 2],
    options: &[&Declaration],
    matters: impl Fn(&Connection) -> bool,
) -> Vec<&'a str> {
    let lacks_options = |parsed: Parsed<'_>, name: &str| {
        let entry = parsed.settings.get(&setting_name(connection::SECTION, name)).map(text_of);
        entry.is_some_and(|entry| options.iter().all(|it| stored::find(entry, it).is_none()))
    };

    let names =
        after.traffic.connections.iter().filter(|it| matters(it)).map(|it| it.name.as_str());
    names.filter(|name| lacks_options(before, name) && lacks_options(after, name)).collect()
}

/// Returns the hazard that the `connections` get more, or `None` if there are none.
fn growth(connections: &[&str], gain: &str, remedy: &str) -> Option<Finding> {
    let subject = |name: &&str| setting_name(connection::SECTION, name);
    let subjects: Vec<_> = connections.iter().map(subject).collect();
    subjects.first()?;

    let what = format!("{} will {gain}", summarized(&subjects));
    Some(Finding::new(FindingCode::AccessWidened, Severity::Hazard, what, remedy).about(subjects))
}

/// Returns each service's addresses by its name. The default service has none, and needs a target.
fn services(traffic: &Traffic) -> BTreeMap<Option<&str>, Vec<IpAddr>> {
    let default: Vec<_> = traffic.addresses.services().collect();
    let mut all: BTreeMap<_, _> =
        traffic.services.iter().map(|it| (Some(it.name.as_str()), it.addresses.clone())).collect();

    if !default.is_empty() && traffic.targets.iter().any(|it| it.in_default_service) {
        all.insert(None, default);
    }
    all
}

/// Reports the peers that reach a further service at a new address. A service that moves or gets
/// another address is still the same, and an allow list says what its peers may reach.
fn default_selectors(both: [Parsed<'_>; 2]) -> Option<Finding> {
    let [old, new] = both.map(|it| services(it.traffic));
    // Connections without `local_ts` were waiting for the first service.
    old.first_key_value()?;

    let known: BTreeSet<_> =
        old.values().flatten().copied().chain(both[0].traffic.addresses.services()).collect();
    let added = new.iter().filter(|(name, addresses)| {
        !old.contains_key(*name) && addresses.iter().any(|it| !known.contains(it))
    });
    let added: Vec<_> = added.map(|(name, _)| quoted(&name.unwrap_or("default"))).collect();
    added.first()?;

    growth(
        &relying_on_default(both, &SELECTORS, |it| it.allow.is_none()),
        &format!("reach the service {}, for lack of a local_ts", summarized(&added)),
        "first give each of these connections a local_ts with `holdfast connection set`",
    )
}

/// Reports the connections that trust a further CA. A renamed CA is the same, and so is an entry whose
/// certificates are replaced.
fn default_cas(both: [Parsed<'_>; 2]) -> Option<Finding> {
    let old: BTreeMap<_, _> = crls::entries(both[0].settings).collect();
    old.first_key_value()?;

    let known: BTreeSet<_> = old.values().flat_map(crls::ca_keys).collect();
    let added = crls::entries(both[1].settings).filter(|(name, entry)| {
        !old.contains_key(name) && crls::ca_keys(entry).iter().any(|it| !known.contains(it))
    });
    let added: Vec<_> = added.map(|(name, _)| quoted(&name)).collect();
    added.first()?;

    let uses_cas = |it: &Connection| {
        matches!(it.remote_auth, RemoteAuth::Certificate(_) | RemoteAuth::EapTls(_))
    };
    growth(
        &relying_on_default(both, &[connection::CAS], uses_cas),
        &format!("admit the certificates of CA {}, for lack of cas", summarized(&added)),
        "list the CAs that each of these connections trusts in its option cas",
    )
}

/// Reports the targets that leave or join the default service as a side effect of a named service.
/// Only the change is doubtful, so the checker does not warn of the result.
fn default_targets(named: &BTreeSet<String>, old: &Traffic, new: &Traffic) -> Vec<Finding> {
    let Some(address) = new.addresses.services().next() else { return Vec::new() };
    let is_served = |it: &Traffic| it.targets.iter().any(|target| target.in_default_service);
    let is_emptied = is_served(old) && !is_served(new) && !new.targets.is_empty();

    let subject = |name: &str| setting_name(target::SECTION, name);
    let before: BTreeMap<_, _> =
        old.targets.iter().map(|it| (&it.name, it.in_default_service)).collect();
    let moved = new.targets.iter().filter(|it| {
        before.get(&it.name) == Some(&!it.in_default_service) && !named.contains(&subject(&it.name))
    });
    let (joining, leaving): (Vec<_>, Vec<_>) = moved.partition(|it| it.in_default_service);

    let mut found = Vec::new();
    if is_emptied {
        let (code, severity, cause) = match leaving.is_empty() {
            true => (FindingCode::ServerUnreachable, Severity::Warning, "no target remains in"),
            false => (
                FindingCode::DefaultServiceEmptied,
                Severity::Hazard,
                "the change takes the last targets out of",
            ),
        };
        let what = format!(
            "{cause} the default service, so traffic to {address} that matches no named service is rejected"
        );
        let remedy = "if peers need that traffic, set default_service = true for a target";
        found.push(
            Finding::new(code, severity, what, remedy)
                .about(leaving.iter().map(|it| subject(&it.name))),
        );
    }

    let listed = |targets: &[&TargetConfig]| {
        summarized(&Vec::from_iter(targets.iter().map(|it| it.name.clone())))
    };
    if !leaving.is_empty() {
        let what = format!("targets that leave the default service: {}", listed(&leaving));
        let note = Finding::new(FindingCode::DefaultServiceChanged, Severity::Note, what, "");
        found.push(note.about(leaving.iter().map(|it| subject(&it.name))));
    }
    if !joining.is_empty() {
        let what = format!(
            "targets that no named service lists any more get all other traffic to {address}: {}",
            listed(&joining)
        );
        let remedy = "first remove those targets, or set their default_service";
        let hazard = Finding::new(FindingCode::AccessWidened, Severity::Hazard, what, remedy);
        found.push(hazard.about(joining.iter().map(|it| subject(&it.name))));
    }
    found
}
