//! Encodes a sample in the OpenMetrics format for Prometheus.

mod families;
mod maintenance;
#[cfg(test)]
mod reference;

use crate::common::sample::Sample;
use families::{FAMILIES, Family, Series, Type, UP};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use std::fmt;
use std::sync::Arc;

/// Returns all metrics in the OpenMetrics text format, or only `holdfast_up` with the value 0 if
/// the daemon did not answer.
pub(super) fn text(sample: Result<&Sample, &str>) -> String {
    encoded(vec![sample.ok().cloned().map(Arc::new)])
}

/// Returns the metrics of several shards, in which every series has the label `shard`.
pub(super) fn of_shards(samples: &[Result<Arc<Sample>, String>]) -> String {
    encoded(samples.iter().map(|sample| sample.clone().ok()).collect())
}

fn encoded(samples: Vec<Option<Arc<Sample>>>) -> String {
    let mut registry = Registry::with_prefix("holdfast");
    registry.register_collector(Box::new(SampleCollector(samples)));
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _written = encode(&mut text, &registry);
    text
}

#[derive(Debug)]
struct SampleCollector(Vec<Option<Arc<Sample>>>);

impl Collector for SampleCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        FAMILIES.iter().try_for_each(|family| {
            let mut series = Series::new();
            for (shard, sample) in self.0.iter().enumerate() {
                let mut own = match sample {
                    Some(sample) => (family.series)(sample),
                    None if family.name == UP.name => vec![(Vec::new(), 0.0)],
                    None => continue,
                };
                if self.0.len() > 1 {
                    own.iter_mut().for_each(|(labels, _)| labels.push(shard.to_string()));
                }
                series.append(&mut own);
            }
            match family.kind {
                Type::Gauge => write(&mut encoder, family, series, ConstGauge::new),
                Type::Counter => write(&mut encoder, family, series, ConstCounter::new),
            }
        })
    }
}

/// Writes one metric family, or nothing if it has no series.
fn write<M: EncodeMetric>(
    encoder: &mut DescriptorEncoder<'_>,
    family: &Family,
    series: Series,
    metric: fn(f64) -> M,
) -> fmt::Result {
    if series.is_empty() {
        return Ok(());
    }
    let kind = metric(0.0).metric_type();
    let mut encoder = encoder.encode_descriptor(family.name, family.help, family.unit, kind)?;
    for (label_values, value) in series {
        if label_values.is_empty() {
            return metric(value).encode(encoder);
        }
        let labels: Vec<_> =
            family.labels.iter().copied().chain(["shard"]).zip(label_values).collect();
        metric(value).encode(encoder.encode_family(&labels)?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::sample::Connection;
    use holdfast_api::{
        BalancedService, ClusterStatus, ConnectionInfo, DropReason, MemberInfo, Ownership,
        Partners, PoolUse, RadiusHealth, Role, ServiceTarget, Status, Target,
    };

    #[test]
    fn metrics_of_several_shards_share_their_families_and_have_a_shard_label() {
        let drops = vec![DropReason { name: "replayed".into(), ..DropReason::default() }];
        let text =
            of_shards(&[Err("down".into()), Ok(Arc::new(Sample { drops, ..Sample::default() }))]);
        for part in [
            "# TYPE holdfast_up ",
            r#"holdfast_up{shard="0"} 0.0"#,
            r#"holdfast_up{shard="1"} 1.0"#,
            r#"holdfast_dropped_packets_total{reason="replayed",shard="1"}"#,
            r#"shard="0""#,
        ] {
            assert_eq!(text.matches(part).count(), 1, "{part} in\n{text}");
        }
    }

    #[test]
    fn prometheus_scrape_includes_ike_connections_that_are_down_and_escapes_names() {
        let mut sample = Sample { status: Status::default(), ..Sample::default() };
        sample.status.role = Role::Owner.into();
        (sample.status.connections, sample.status.users) = (2, 5);
        sample.status.connections_unresolved = 1;
        sample.connections.insert("a \"b\"\\\n".into(), Connection::default());
        let up = Connection { has_pool: true, peers: 2, bytes_in: 7, ..Connection::default() };
        sample.connections.insert("road".into(), up);
        sample.drops.push(DropReason {
            name: "replayed".into(),
            packets: 3,
            ..DropReason::default()
        });
        sample.status.targets.push(Target {
            name: "web1".into(),
            mac: "x".into(),
            ..Target::default()
        });
        let text = text(Ok(&sample));
        for line in [
            "holdfast_up 1.0",
            "holdfast_owner 1.0",
            "holdfast_configured_connections 2.0",
            "holdfast_configured_users 5.0",
            "holdfast_unresolved_connections 1.0",
            "holdfast_connection_peers{connection=\"a \\\"b\\\"\\\\\\n\"} 0.0",
            "holdfast_connection_peers{connection=\"road\"} 2.0",
            "holdfast_connection_has_pool{connection=\"road\"} 1.0",
            "holdfast_connection_bytes_total{connection=\"road\",direction=\"in\"} 7.0",
            "holdfast_dropped_packets_total{reason=\"replayed\"} 3.0",
            "holdfast_target_up{target=\"web1\"} 1.0",
            "# UNIT holdfast_connection_bytes bytes",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn metrics_have_the_states_that_the_daemon_reports() {
        let mut sample = Sample::default();
        sample.status.targets.push(Target {
            name: "shop1".into(),
            mac: "x".into(),
            state: "failing".into(),
            failure: "HTTP status 404".into(),
            mtu: Some(1_400),
            ..Target::default()
        });
        sample.status.partners = Some(Partners { total: 40, up: 37, idle: 1 });
        sample.status.pools.push(PoolUse { name: "staff".into(), used: 3, size: 254 });
        let server = RadiusHealth { server: "a:1812".into(), member: 2, state: "silent".into() };
        sample.status.radius = vec![server; 2];
        let member = MemberInfo { member: 2, this: true, maintenance_s: 90, ..<_>::default() };
        sample.status.cluster = Some(ClusterStatus { members: vec![member], ..<_>::default() });
        let states = [("acme", 1_000), ("psk", 0)].map(|(name, certificate_expires_unix_s)| {
            ConnectionInfo { name: name.into(), certificate_expires_unix_s, ..<_>::default() }
        });
        sample.states = Some(states.into());

        let text = text(Ok(&sample));
        for line in [
            r#"target_state{target="shop1",state="failing"} 1.0"#,
            r#"target_up{target="shop1"} 0.0"#,
            r#"target_mtu_bytes{target="shop1"} 1400.0"#,
            "partners 40.0",
            "partners_up 37.0",
            "partners_idle 1.0",
            r#"pool_addresses{pool="staff"} 254.0"#,
            r#"pool_addresses_used{pool="staff"} 3.0"#,
            r#"radius_server_state{member="2",server="a:1812",state="silent"} 1.0"#,
            r#"member_local{member="2"} 1.0"#,
            r#"member_maintenance_seconds{member="2"} 90.0"#,
            r#"connection_certificate_expiry_seconds{connection="acme"} 1000.0"#,
        ] {
            assert_eq!(text.matches(&format!("\nholdfast_{line}\n")).count(), 1, "{line}:\n{text}");
        }
        assert!(!text.contains(r#"expiry_seconds{connection="psk"}"#), "{text}");
    }

    #[test]
    fn service_metrics_have_a_series_for_each_target_of_each_service() {
        let mut sample = Sample::default();
        for (name, healthy) in [("web", false), ("dns", true)] {
            let target = ServiceTarget {
                name: "host1".into(),
                healthy,
                draining: !healthy,
                backup: healthy,
                connections: 7,
                direct_open_flows: 3,
                ..ServiceTarget::default()
            };
            sample.services.push(BalancedService {
                name: name.into(),
                healthy_targets: healthy.into(),
                targets: vec![target],
                direct_from: Vec::from_iter(healthy.then(|| "10.0.1.0/24".to_owned())),
                direct_nat: Some("10.0.1.102".into()),
                direct_nat_ports_free: Some(9),
                ..BalancedService::default()
            });
        }
        let text = text(Ok(&sample));
        for line in [
            r#"healthy_targets{service="web"} 0.0"#,
            r#"healthy_targets{service="dns"} 1.0"#,
            r#"min_healthy_targets{service="web"} 1.0"#,
            r#"target_healthy{service="web",target="host1"} 0.0"#,
            r#"target_healthy{service="dns",target="host1"} 1.0"#,
            r#"target_draining{service="web",target="host1"} 1.0"#,
            r#"target_backup{service="dns",target="host1"} 1.0"#,
            r#"target_flows_total{service="dns",target="host1"} 7.0"#,
        ] {
            assert!(text.contains(&format!("\nholdfast_service_{line}\n")), "{line}:\n{text}");
        }

        for (name, series) in [
            ("holdfast_direct_open_flows", r#"{service="dns",target="host1"} 3.0"#),
            ("holdfast_direct_nat_ports_free", r#"{address="10.0.1.102"} 9.0"#),
        ] {
            let all = text.lines().filter_map(|it| it.strip_prefix(name));
            assert_eq!(Vec::from_iter(all), [series]);
        }
    }

    #[test]
    fn active_node_seen_metric_is_1_only_while_that_node_is_raft_leader_and_connected() {
        for (leader, connected, seen) in
            [(Some(2), true, 1), (Some(2), false, 0), (Some(3), true, 0), (None, true, 0)]
        {
            let mut sample = Sample::default();
            sample.status.cluster = Some(ClusterStatus {
                owner: Some(Ownership { member: 2, ..Ownership::default() }),
                members: vec![MemberInfo { member: 2, connected, ..MemberInfo::default() }],
                leader,
                ..ClusterStatus::default()
            });
            let text = text(Ok(&sample));
            assert!(text.contains(&format!("\nholdfast_owner_seen {seen}.0\n")), "{text}");
        }
    }

    #[test]
    fn up_metric_is_0_when_the_daemon_does_not_answer() {
        let text = text(Err("no socket"));
        assert!(text.contains("holdfast_up 0.0") && !text.contains("owner"), "{text}");
    }
}
