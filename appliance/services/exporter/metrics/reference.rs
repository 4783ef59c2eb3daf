//! Generates the metrics reference `docs/metrics.md`, and tests that it matches a scrape.

use super::families::{FAMILIES, Family, Type, is_of_port};
use crate::common::reference_pages::{cell, check};
use crate::common::sample::{CHILD_SAS_MAX, Connection, GROUPS_MAX, Sample};
use crate::common::stats::{Counter, Kind};
use holdfast_api::{
    BalancedService, ClusterStatus, DropReason, MemberInfo, Problem, Refusal, Role, ServiceTarget,
    Target,
};
use holdfast_datapath::Metric;
use holdfast_member::limits::POOLS_SHOWN;

/// Returns the full Prometheus name of a metric family, with prefix and suffixes, as it is written
/// in a query.
fn series_name(family: &Family) -> String {
    let unit = family.unit.map(|unit| format!("_{}", unit.as_str())).unwrap_or_default();
    let total = if family.kind == Type::Counter { "_total" } else { "" };
    format!("holdfast_{}{unit}{total}", family.name)
}

fn row(family: &Family) -> String {
    let kind = if family.kind == Type::Counter { "counter" } else { "gauge" };
    let labels: Vec<_> = family.labels.iter().map(|label| format!("`{label}`")).collect();
    format!(
        "| `{}` | {kind} | {} | {} |\n",
        series_name(family),
        labels.join(", "),
        cell(family.help)
    )
}

#[test]
fn the_metrics_reference_page_is_current() {
    let families: String = FAMILIES.iter().map(row).collect();
    let counters = Metric::ALL.iter().filter(|metric| !is_of_port(metric.name()));
    let counters = counters.map(|it| format!("| `{}` | {} |\n", it.name(), cell(it.description())));
    let counters: String = counters.collect();
    let page = format!(
        "# Prometheus metrics

`holdfast exporter` serves these metrics at `/metrics` in the OpenMetrics format. Each exporter reports on its own
member, so scrape every member. [Monitoring](monitor.md) explains how to set up the exporter, the alert rules and the
Grafana dashboard.

Each member counts only the traffic that it handled itself. Sum the rates of all members to get a graph that continues
across a failover, for example `sum by (connection) (rate(holdfast_connection_bytes_total[1m]))`.

With more than {CHILD_SAS_MAX} Child SAs, the exporter omits the peers and the traffic of connections and groups. If it cannot read the
statistics file next to the daemon's socket, it omits the byte and packet counters of the ports and the worker counters.

## Metrics

| Metric | Type | Labels | Description |
|---|---|---|---|
{families}
## Labels

| Label | Values |
|---|---|
| `address` | A `direct_nat` address. |
| `ca` | The name of a `[[ca]]` in the configuration. |
| `code` | The [code of a problem or failure](codes.md), or `unknown` if it is from another release. |
| `connection` | The name of an IKE connection in the configuration. |
| `counter` | The name of a worker counter from the table below. |
| `group` | The name of a group of connected peers. Only the {GROUPS_MAX} largest groups are exported. |
| `direction` | For a connection, `in` (from the peer) or `out` (to the peer). For a port, `rx` or `tx`. |
| `member` | The ID of a member. |
| `pool` | The name of an address pool. Only the {POOLS_SHOWN} fullest pools are exported. |
| `reason` | For dropped packets, a [drop reason](drop-reasons.md). For rejected management connections and messages, a reason that `holdfast cluster status` shows. |
| `result` | For RADIUS Disconnect-Requests, `ack`, `nak` or `dropped`. |
| `server` | The address and port of a RADIUS server. |
| `service` | The name of a service, or `default`. The default service is absent while it has no targets. |
| `side` | `outside` (towards the peers) or `inside` (towards the targets). |
| `state` | The state of a [connection](monitor.md#connection-states), a [target](monitor.md#target-states) or a [RADIUS server](monitor.md#radius-server-states). |
| `target` | The name of a target in the configuration. |
| `url` | A `crl_url` in the configuration. |
| `version` | The Holdfast release. |

## Worker counters

These are the values of the `counter` label of `holdfast_worker_events_total`. Each is summed over the member's worker
threads.

| Counter | Description |
|---|---|
{counters}"
    );
    for label in FAMILIES.iter().flat_map(|family| family.labels) {
        assert!(page.contains(&format!("\n| `{label}` | ")), "the label {label} is not described");
    }
    check("metrics.md", &page);
}

#[test]
fn prometheus_scrape_has_the_documented_metric_names_and_labels() {
    let mut sample = Sample::default();
    sample.status.role = Role::Owner.into();
    sample.status.replay_wait_us = Some(1);
    sample.status.replay_wait_longest_us = Some(1);
    sample.status.problems = vec![Problem::member_behind(2), Problem::member_behind(3)];
    sample.status.notices.push(Problem::default());
    sample.status.failed_requests.push(Refusal::default());
    sample.status.cluster = Some(ClusterStatus {
        members: vec![MemberInfo {
            this: true,
            round_trip_us: Some(1),
            certificate_days: Some(1),
            certificate_expiring: Some(true),
            ..MemberInfo::default()
        }],
        successors_ready: Some(1),
        authority_days: Some(1),
        refusals: vec![Refusal::default()],
        ..ClusterStatus::default()
    });
    sample.status.targets.push(Target { state: "up".into(), mtu: Some(1), ..Target::default() });
    sample.status.partners = Some(holdfast_api::Partners::default());
    sample.status.pools.push(holdfast_api::PoolUse::default());
    sample.status.radius.push(holdfast_api::RadiusHealth::default());
    let targets = vec![ServiceTarget::default()];
    sample.services.push(BalancedService {
        targets,
        direct_from: vec!["10.0.1.0/24".into()],
        direct_nat: Some("10.0.1.102".into()),
        direct_nat_ports_free: Some(1),
        ..BalancedService::default()
    });
    sample.connections.insert("road".into(), Connection::default());
    let state = holdfast_api::ConnectionState::Up.into();
    let connection =
        holdfast_api::ConnectionInfo { state, certificate_expires_unix_s: 1, ..Default::default() };
    sample.states = Some(vec![connection]);
    sample.status.crls.push(holdfast_api::Crl { next_update_unix_ms: 1, ..Default::default() });
    sample.groups.push(("staff".into(), 1));
    sample.drops.push(DropReason::default());
    sample.counters.extend(Metric::ALL.iter().map(|metric| Counter {
        kind: Kind::Metric,
        name: metric.name().to_owned(),
        description: String::new(),
        value: 1,
    }));
    let text = super::text(Ok(&sample));
    assert!(text.contains("holdfast_problems_by_code{code=\"member_behind\"} 2"), "{text}");
    assert!(text.contains("holdfast_notices_by_code{code=\"unknown\"} 1"), "{text}");
    for family in FAMILIES {
        let name = series_name(family);
        let line = text.lines().find(|line| line.split([' ', '{']).next() == Some(name.as_str()));
        let line = line.unwrap_or_else(|| panic!("{name} is not in\n{text}"));
        assert!(family.labels.iter().all(|label| line.contains(&format!("{label}=\""))), "{line}");
        assert!(
            (family.series)(&sample).iter().all(|(values, _)| values.len() == family.labels.len()),
            "{name}"
        );
        assert!(!family.help.contains(['"', '\\', '\n']), "{name}");
    }
}
