//! The table of all metrics, from which both `/metrics` and `docs/metrics.md` are made.

use super::maintenance;
use crate::common::sample::{CHILD_SAS_MAX, Connection, Sample};
use crate::common::stats::Kind;
use holdfast_api::{
    BalancedService, ClusterStatus, ConnectionInfo, ConnectionState, FailureCode, Health,
    MemberInfo, Named, Partners, PoolUse, Problem, ProblemCode, ServiceTarget, Target,
};
use prometheus_client::registry::Unit;
use std::collections::{BTreeMap, BTreeSet};

/// The series of one metric family: the values of the family's labels, in their order, and the
/// value of the metric.
pub(super) type Series = Vec<(Vec<String>, f64)>;

/// The OpenMetrics type of a metric family, such as counter or gauge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    Gauge,
    Counter,
}

/// A Prometheus metric family that the exporter serves, with its name, type and help text.
#[derive(Debug, Clone, Copy)]
pub(super) struct Family {
    /// The metric's name without the prefix `holdfast_` and without the suffixes for the unit and
    /// for counters.
    pub(super) name: &'static str,
    pub(super) kind: Type,
    pub(super) unit: Option<&'static Unit>,
    pub(super) labels: &'static [&'static str],
    /// The metric's help text. It is written unescaped, so it must not contain quotes, backslashes
    /// or line breaks.
    pub(super) help: &'static str,
    pub(super) series: fn(&Sample) -> Series,
}

const fn gauge(name: &'static str, help: &'static str, series: fn(&Sample) -> Series) -> Family {
    Family { name, kind: Type::Gauge, unit: None, labels: &[], help, series }
}

const fn counter(name: &'static str, help: &'static str, series: fn(&Sample) -> Series) -> Family {
    Family { kind: Type::Counter, ..gauge(name, help, series) }
}

impl Family {
    const fn unit(self, unit: &'static Unit) -> Self {
        Self { unit: Some(unit), ..self }
    }

    const fn labels(self, labels: &'static [&'static str]) -> Self {
        Self { labels, ..self }
    }
}

const SECONDS: &Unit = &Unit::Seconds;
const BYTES: &Unit = &Unit::Bytes;

/// The `holdfast_up` metric, which is the only one exported while the daemon does not respond.
pub(super) const UP: Family = gauge(
    "up",
    "1 if holdfastd responds to the exporter, otherwise 0. While it is 0, all other metrics \
         are absent.",
    |_| flag(true),
);

/// Every Prometheus metric family, in the order of the output.
pub(super) const FAMILIES: &[Family] = &[
    UP,
    gauge(
        "release",
        "Always 1. The label contains the Holdfast release that this member runs.",
        |it| vec![(vec![it.status.version.clone()], 1.0)],
    )
    .labels(&["version"]),
    gauge(
        "healthy",
        "1 if `holdfast status` on this member reports no problem, otherwise 0.",
        |it| flag(it.status.health == i32::from(Health::Ok)),
    ),
    gauge("problems", "Number of problems that `holdfast status` reports on this member.", |it| {
        single(it.status.problems.len() as f64)
    }),
    gauge(
        "problems_in_maintenance",
        "Number of problems on this member that the announced maintenance of a member explains.",
        |it| single(maintenance::explained_problems(it) as f64),
    ),
gauge("address_conflicts", "Number of this member's floating and own addresses that another host also has.", |it| {
let conflicts = [ProblemCode::AddressInUse, ProblemCode::FloatingAddressConflict, ProblemCode::MemberAddressConflict];
let codes = it.status.problems.iter().filter_map(Problem::known_code);
single(codes.filter(|code| conflicts.contains(code)).count() as f64)
}),
    gauge(
        "problems_by_code",
        "Number of problems with this code that `holdfast status` reports. Absent if there is none.",
        |it| by_code(&it.status.problems),
    )
    .labels(&["code"]),
    gauge(
        "notices_by_code",
        "Number of notices with this code that `holdfast status` reports. Absent if there is none.",
        |it| by_code(&it.status.notices),
    )
    .labels(&["code"]),
    counter(
        "failed_requests",
        "Requests on the control sockets that failed with this code.",
        |it| {
            // Without the zeros, `increase` would miss the first failure.
            let codes = FailureCode::ALL.iter().filter(|code| code.is_of_daemon());
            let zeros = codes.map(|code| (code.name(), 0));
            let counts = it.status.failed_requests.iter().map(|it| (it.reason.as_str(), it.count));
            let all: BTreeMap<&str, u64> = zeros.chain(counts).collect();
            all.into_iter().map(|(code, count)| (vec![code.to_owned()], count as f64)).collect()
        },
    )
    .labels(&["code"]),
    gauge(
        "owner",
        "1 if this member is the owner (the active member, which serves the common address), \
         otherwise 0.",
        |it| flag(it.is_owner()),
    ),
    gauge(
        "ready",
        "1 if this member is the owner or could take over immediately, otherwise 0.",
        |it| flag(it.is_ready()),
    ),
    gauge(
        "lease_left",
        "Time until this member's ownership lease expires unless it is extended. 0 if this \
         member has no ownership lease.",
        |it| single(it.status.lease_left_us as f64 / 1e6),
    )
    .unit(SECONDS),
    gauge(
        "start_time",
        "Time at which holdfastd started, in seconds since the Unix epoch.",
        |it| single(it.status.started_unix_ms as f64 / 1e3),
    )
    .unit(SECONDS),
    gauge(
        "crl_last_success",
        "Time of the last successful download of the CRL, in seconds since the Unix epoch, or 0 \
         before the first. Only the owner exports this metric.",
        |it| by_crl(it, |crl| it.is_owner().then_some(crl.last_success_unix_ms as f64 / 1e3)),
    )
    .unit(SECONDS)
    .labels(&["ca", "url"]),
    gauge(
        "crl_next_update",
        "Time at which the downloaded CRL expires, in seconds since the Unix epoch. Absent if \
         there is no CRL yet, or if the CRL does not expire.",
        |it| {
            by_crl(it, |crl| {
                (crl.next_update_unix_ms > 0).then_some(crl.next_update_unix_ms as f64 / 1e3)
            })
        },
    )
    .unit(SECONDS)
    .labels(&["ca", "url"]),
    gauge(
        "crl_download_failures",
        "Number of failed downloads of the CRL since the last successful download. Only the owner \
         exports this metric.",
        |it| by_crl(it, |crl| it.is_owner().then_some(f64::from(crl.failures))),
    )
    .labels(&["ca", "url"]),
    gauge("configured_connections", "Number of connections in the configuration.", |it| {
        single(it.status.connections as f64)
    }),
    gauge("configured_users", "Number of local users in the configuration.", |it| {
        single(it.status.users as f64)
    }),
    gauge(
        "unresolved_connections",
        "Number of connections that start automatically and have a DNS name in remote_addresses \
         that did not resolve. It is 0 except on the owner.",
        |it| single(it.status.connections_unresolved as f64),
    ),
    gauge(
        "nat_ports",
        "Number of ports of all NAT addresses. It is 0 if NAT is not in use.",
        |it| single(it.status.nat_ports as f64),
    ),
    gauge("nat_ports_free", "Number of NAT ports that no peer has.", |it| {
        single(it.status.nat_ports_free as f64)
    }),
    gauge("partners", "Number of enabled connections without an address pool.", |it| {
        of_partners(it, |partners| partners.total)
    }),
    gauge("partners_up", "Number of partners whose connection can carry all its traffic.", |it| {
        of_partners(it, |partners| partners.up)
    }),
    gauge("partners_idle", "Number of partners whose connection waits for traffic.", |it| {
        of_partners(it, |partners| partners.idle)
    }),
    gauge(
        "pool_addresses",
        "Number of addresses that a pool assigns: its IPv4 addresses, unless it has none.",
        |it| by_pool(it, |pool| pool.size),
    )
    .labels(&["pool"]),
    gauge("pool_addresses_used", "Number of a pool's addresses that are leased.", |it| {
        by_pool(it, |pool| pool.used)
    })
    .labels(&["pool"]),
    gauge(
        "radius_server_state",
        "1 for the state of a RADIUS server, as the labelled member sees it.",
        |it| {
            let rows = it.status.radius.iter();
            let labels =
                rows.map(|it| [it.member.to_string(), it.server.clone(), it.state.clone()]);
            // A server can be configured twice, but a scrape must not repeat a series.
            BTreeSet::from_iter(labels).into_iter().map(|labels| (labels.into(), 1.0)).collect()
        },
    )
    .labels(&["member", "server", "state"]),
    gauge("bgp_sessions_established", "Number of established BGP sessions.", |it| {
        single(it.status.routing.unwrap_or_default().bgp_established as f64)
    }),
    gauge(
        "bgp_sessions_down",
        "Number of BGP tunnels that are up, and of inside neighbors, without an established session.",
        |it| single(it.status.routing.unwrap_or_default().bgp_down as f64),
    ),
    gauge(
        "bgp_sessions_limited",
        "Number of BGP sessions of which a limit has refused prefixes.",
        |it| single(it.status.routing.unwrap_or_default().bgp_over_limit as f64),
    ),
    counter(
        "bgp_resets",
        "Number of established BGP sessions that ended while this member was the owner.",
        |it| single(it.status.routing.unwrap_or_default().bgp_resets as f64),
    ),
    gauge("bgp_paths", "Number of paths that the cluster has learned with BGP.", |it| {
        single(it.status.routing.unwrap_or_default().bgp_paths as f64)
    }),
    gauge("ike_sas", "Number of IKE SAs.", |it| single(f64::from(it.status.ike_sas))),
    gauge(
        "child_sas",
        "Number of Child SAs. An inbound and an outbound ESP SA count as one Child SA.",
        |it| single(it.status.child_sas_total as f64),
    ),
    gauge(
        "child_sas_ready",
        "Number of Child SAs that a new owner could continue immediately after a failover.",
        |it| single(it.status.child_sas_ready as f64),
    ),
    gauge(
        "child_sas_exempt",
        "Number of Child SAs with `replay_sync = false`, which are rekeyed after a crash.",
        |it| single(it.status.child_sas_exempt as f64),
    ),
    gauge(
        "replay_wait",
        "Average time that a majority takes to confirm inbound sequence numbers. Only the owner reports it.",
        |it| it.status.replay_wait_us.map(|us| single(us as f64 / 1e6)).unwrap_or_default(),
    )
    .unit(SECONDS),
    gauge(
        "replay_wait_longest",
        "Longest wait of inbound packets for a majority in the last one to two minutes. Only the owner reports it.",
        |it| it.status.replay_wait_longest_us.map(|us| single(us as f64 / 1e6)).unwrap_or_default(),
    )
    .unit(SECONDS),
    gauge("port_up", "1 if the link of the outside or inside port is up, otherwise 0.", |it| {
        let ports = [("outside", it.status.outside_up), ("inside", it.status.inside_up)];
        ports.map(|(side, up)| (vec![side.to_owned()], truth(up))).into()
    })
    .labels(&["side"]),
    counter(
        "log_writes",
        "Number of times that the replicated log was written and synced to disk.",
        |it| single(it.status.disk_writes as f64),
    ),
    counter(
        "log_write",
        "Total time spent writing and syncing the replicated log to disk.",
        |it| single(it.status.disk_writes_us as f64 / 1e6),
    )
    .unit(SECONDS),
    counter(
        "commits",
        "Number of committed entries of the replicated log whose commit latency was measured.",
        |it| single(it.status.commits as f64),
    ),
    counter(
        "commit",
        "Total commit latency of entries of the replicated log, measured from when this member \
         received an entry or, as the leader, proposed it.",
        |it| single(it.status.commits_us as f64 / 1e6),
    )
    .unit(SECONDS),
    counter(
        "radius_disconnect_requests",
        "Number of RADIUS Disconnect-Requests that this member received, by result: ack, nak, or \
         dropped without an answer.",
        |it| {
            let counts = [
                ("ack", it.status.disconnects_acknowledged),
                ("nak", it.status.disconnects_refused),
                ("dropped", it.status.disconnects_dropped),
            ];
            counts.map(|(result, count)| (vec![result.to_owned()], count as f64)).into()
        },
    )
    .labels(&["result"]),
    gauge(
        "log_disk_free",
        "Free space on the disk of the data directory, which holds the replicated log.",
        |it| single(it.status.disk_free_bytes as f64),
    )
    .unit(BYTES),
    gauge(
        "epoch",
        "Epoch of the current owner, which increases with every failover or switchover. 0 if \
         there is no owner.",
        |it| {
            of_cluster(it, |cluster| {
                Some(cluster.owner.as_ref().map_or(0, |owner| owner.epoch) as f64)
            })
        },
    ),
    gauge(
        "owner_seen",
        "1 if the cluster has an owner that is also the Raft leader, and this member is that \
         owner or is connected to it, otherwise 0.",
        |it| of_cluster(it, |cluster| Some(truth(is_owner_seen(cluster)))),
    ),
    gauge("members", "Number of members in the cluster, including witnesses.", |it| {
        of_cluster(it, |cluster| Some(cluster.members.len() as f64))
    }),
    gauge(
        "members_connected",
        "Number of members that this member is connected to, including itself.",
        |it| {
            of_cluster(it, |cluster| {
                Some(cluster.members.iter().filter(|it| it.this || it.connected).count() as f64)
            })
        },
    ),
    gauge(
        "successors_ready",
        "Number of standbys that could take over immediately. Only the owner exports this \
         metric.",
        |it| of_cluster(it, |cluster| cluster.successors_ready.map(f64::from)),
    ),
    counter(
        "log_applied",
        "Number of entries of the replicated log that this member has applied.",
        |it| of_cluster(it, |cluster| Some(cluster.applied_index as f64)),
    ),
    gauge("member_local", "Always 1. The label contains the ID of this member.", |it| {
        by_member(it, |member| member.this.then_some(1.0))
    })
    .labels(&["member"]),
    gauge(
        "member_maintenance",
        "Time until the announced maintenance of the labelled member ends, or 0 if there is none.",
        |it| by_member(it, |member| Some(member.maintenance_s as f64)),
    )
    .unit(SECONDS)
    .labels(&["member"]),
    gauge(
        "member_fit",
        "1 if the labelled member reports that it is healthy and could serve traffic, otherwise \
         0. Witnesses are omitted.",
        |it| by_member(it, |member| (!member.witness).then(|| truth(member.is_healthy()))),
    )
    .labels(&["member"]),
    gauge(
        "member_round_trip",
        "Typical round-trip time from this member to the labelled member.",
        |it| by_member(it, |member| member.round_trip_us.map(|us| us as f64 / 1e6)),
    )
    .unit(SECONDS)
    .labels(&["member"]),
    gauge(
        "certificate_days",
        "Days until the cluster certificate of the labelled member expires.",
        |it| by_member(it, |member| member.certificate_days.map(|days| days as f64)),
    )
    .labels(&["member"]),
    gauge(
        "certificate_expiring",
        "1 if the cluster certificate of the labelled member has less than 30 days and less than a \
         fifth of its lifetime left.",
        |it| by_member(it, |member| member.certificate_expiring.map(truth)),
    )
    .labels(&["member"]),
    gauge("authority_days", "Days until the cluster's CA certificate expires.", |it| {
        of_cluster(it, |cluster| cluster.authority_days.map(|days| days as f64))
    }),
    counter(
        "member_refusals",
        "Number of rejected management connections and messages between this member and other \
         members or target agents.",
        |it| {
            let refusals = it.cluster().into_iter().flat_map(|cluster| &cluster.refusals);
            refusals.map(|refusal| (vec![refusal.reason.clone()], refusal.count as f64)).collect()
        },
    )
    .labels(&["reason"]),
    gauge(
        "connections_left_out",
        "1 if the connections' peer and traffic metrics are omitted because there are too many \
         Child SAs, otherwise 0.",
        |it| flag(it.status.child_sas_total > CHILD_SAS_MAX),
    ),
    gauge(
        "connection_state",
        "1 for the state that `holdfast connection list` shows. Only the owner exports this metric.",
        |it| {
            let states = it.states.iter().flatten();
            states.map(|it| (vec![it.name.clone(), it.state().name().to_owned()], 1.0)).collect()
        },
    )
    .labels(&["connection", "state"]),
    gauge(
        "connection_up",
        "1 if a connection can carry all its traffic, otherwise 0. Only the owner exports this \
         metric, and omits it while the state is unknown.",
        |it| by_known_state(it, |connection| connection.up),
    )
    .labels(&["connection"]),
    gauge(
        "connection_outage",
        "0 if a connection is up, idle or disabled, otherwise 1. Only the owner exports this \
         metric, and omits it while the state is unknown.",
        |it| by_known_state(it, |connection| connection.outage),
    )
    .labels(&["connection"]),
    gauge(
        "connection_certificate_expiry",
        "Time at which the first of a partner's certificates expires, in seconds since the Unix \
         epoch. Only the owner exports this metric, for partners that logged in with a certificate.",
        |it| {
            let known = it.states.iter().flatten().filter(|it| it.certificate_expires_unix_s > 0);
            known.map(|it| (vec![it.name.clone()], it.certificate_expires_unix_s as f64)).collect()
        },
    )
    .unit(SECONDS)
    .labels(&["connection"]),
    gauge(
        "connection_peers",
        "Number of IKE SAs of a connection whose peers answer, with or without \
         Child SAs. Only the owner exports this metric.",
        |it| {
            connections(it)
                .map(|(name, connection)| (vec![name.clone()], connection.peers as f64))
                .collect()
        },
    )
    .labels(&["connection"]),
    gauge(
        "connection_has_pool",
        "1 if a connection assigns addresses from a pool, as for remote access, otherwise 0. Only \
         the owner exports this metric.",
        |it| {
            connections(it)
                .map(|(name, connection)| (vec![name.clone()], truth(connection.has_pool)))
                .collect()
        },
    )
    .labels(&["connection"]),
    gauge(
        "group_peers",
        "Number of IKE SAs whose peer is in a group. Only the owner exports this metric.",
        |it| it.groups.iter().map(|(name, peers)| (vec![name.clone()], *peers as f64)).collect(),
    )
    .labels(&["group"]),
    counter(
        "connection",
        "Bytes that the tunnels of a connection carried while this member was the owner. Only \
         the owner exports this metric.",
        |it| by_direction(it, |connection| [connection.bytes_in, connection.bytes_out]),
    )
    .unit(BYTES)
    .labels(&["connection", "direction"]),
    counter(
        "connection_packets",
        "Packets that the tunnels of a connection carried while this member was the owner. Only \
         the owner exports this metric.",
        |it| by_direction(it, |connection| [connection.packets_in, connection.packets_out]),
    )
    .labels(&["connection", "direction"]),
    gauge("target_state", "1 for the state that `holdfast target list` shows.", |it| {
        let known = it.status.targets.iter().filter(|it| !it.state.is_empty());
        known.map(|it| (vec![it.name.clone(), it.state.clone()], 1.0)).collect()
    })
    .labels(&["target", "state"]),
    gauge(
        "target_up",
        "1 if a target (backend server) is reachable, passes all its health checks and accepts TCP \
         handshakes, otherwise 0. Draining does not change the value.",
        |it| by_target(it, |target| truth(!target.mac.is_empty() && target.failure.is_empty())),
    )
    .labels(&["target"]),
    gauge(
        "target_mtu",
        "MTU of the path to a target. Absent unless it is below the MTU of the inside port.",
        |it| {
            let targets = it.status.targets.iter();
            targets.filter_map(|it| Some((vec![it.name.clone()], f64::from(it.mtu?)))).collect()
        },
    )
    .unit(BYTES)
    .labels(&["target"]),
    gauge(
        "target_open",
        "1 if a target accepts new flows and is not draining, otherwise 0.",
        |it| by_target(it, |target| truth(target.open && !target.draining)),
    )
    .labels(&["target"]),
    gauge("target_draining", "1 if a target is draining as a whole, otherwise 0.", |it| {
        by_target(it, |target| truth(target.draining))
    })
    .labels(&["target"]),
    gauge(
        "target_weight",
        "Load-balancing weight of a target, which sets its share of new flows.",
        |it| by_target(it, |target| f64::from(target.weight)),
    )
    .labels(&["target"]),
    counter(
        "target_connections",
        "Number of flows that this member has assigned to a target as the owner.",
        |it| by_target(it, |target| target.connections as f64),
    )
    .labels(&["target"]),
    gauge(
        "target_open_flows",
        "Number of a target's flows that have not ended, as far as this member knows them.",
        |it| by_target(it, |target| target.open_flows.unwrap_or(0) as f64),
    )
    .labels(&["target"]),
    gauge(
        "target_open_flows_complete",
        "1 if this member knows all open flows of a target, or 0 if the count may be too low, as \
         after a failover.",
        |it| by_target(it, |target| truth(target.open_flows_complete == Some(true))),
    )
    .labels(&["target"]),
    gauge(
        "service_healthy_targets",
        "Number of targets of a service that are healthy and not draining, including backups.",
        |it| {
            let services = it.services.iter();
            services.map(|it| (vec![it.name.clone()], f64::from(it.healthy_targets))).collect()
        },
    )
    .labels(&["service"]),
    gauge("service_min_healthy_targets", "The `min_healthy` of a service, or 1 if it is unset.", |it| {
        let services = it.services.iter();
        services.map(|it| (vec![it.name.clone()], f64::from(it.min_healthy.unwrap_or(1)))).collect()
    })
    .labels(&["service"]),
    gauge(
        "service_target_healthy",
        "1 if a target is reachable, and passes its own health checks and that of the service, \
         otherwise 0.",
        |it| by_service_target(it, |target| truth(target.healthy)),
    )
    .labels(&["service", "target"]),
    gauge(
        "service_target_draining",
        "1 if a target is draining, in this service or as a whole, otherwise 0.",
        |it| by_service_target(it, |target| truth(target.draining)),
    )
    .labels(&["service", "target"]),
    gauge(
        "service_target_backup",
        "1 if a target is a backup in this service, otherwise 0.",
        |it| by_service_target(it, |target| truth(target.backup)),
    )
    .labels(&["service", "target"]),
    counter(
        "service_target_flows",
        "Number of flows of a service that this member has assigned to a target as the owner.",
        |it| by_service_target(it, |target| target.connections as f64),
    )
    .labels(&["service", "target"]),
    gauge(
        "direct_open_flows",
        "Number of the direct clients' flows of a service on a target that have not ended, as far as \
         this member knows them.",
        direct_open_flows,
    )
    .labels(&["service", "target"]),
    gauge(
        "direct_nat_ports_free",
        "Number of ports of a `direct_nat` address that no connection or handshake has.",
        direct_nat_ports_free,
    )
    .labels(&["address"]),
    counter(
        "dropped_packets",
        "Packets that this member dropped or that were lost at one of its ports, by drop \
         reason.",
        |it| it.drops.iter().map(|drop| (vec![drop.name.clone()], drop.packets as f64)).collect(),
    )
    .labels(&["reason"]),
    counter(
        "port",
        "Bytes received (rx) or sent (tx) on the outside or inside port, including Ethernet \
         headers.",
        |it| by_port(it, "bytes"),
    )
    .unit(BYTES)
    .labels(&["side", "direction"]),
    counter(
        "port_packets",
        "Packets received (rx) or sent (tx) on the outside or inside port.",
        |it| by_port(it, "packets"),
    )
    .labels(&["side", "direction"]),
    counter(
        "worker_events",
        "Other counters of the worker threads, under the names that `holdfast counters` shows.",
        |it| {
            let others =
                it.counters.iter().filter(|it| it.kind != Kind::Drop && !is_of_port(&it.name));
            others.map(|it| (vec![it.name.clone()], it.value as f64)).collect()
        },
    )
    .labels(&["counter"]),
];

fn by_crl(sample: &Sample, value: impl Fn(&holdfast_api::Crl) -> Option<f64>) -> Series {
    // Several base CRLs may announce the same delta CRL, but a scrape must not repeat a series.
    let mut seen = BTreeSet::new();
    let crls = sample.status.crls.iter().filter(|it| seen.insert((&it.ca, &it.url)));
    crls.filter_map(|it| Some((vec![it.ca.clone(), it.url.clone()], value(it)?))).collect()
}

fn by_code(problems: &[Problem]) -> Series {
    let mut counts = BTreeMap::new();
    for problem in problems {
        let code = if problem.code.is_empty() { "unknown" } else { &problem.code };
        *counts.entry(vec![code.to_owned()]).or_default() += 1.0;
    }
    counts.into_iter().collect()
}

fn truth(value: bool) -> f64 {
    f64::from(u8::from(value))
}

fn single(value: f64) -> Series {
    vec![(Vec::new(), value)]
}

fn flag(value: bool) -> Series {
    single(truth(value))
}

fn of_cluster(sample: &Sample, value: fn(&ClusterStatus) -> Option<f64>) -> Series {
    sample.cluster().and_then(value).map(single).unwrap_or_default()
}

fn of_partners(sample: &Sample, value: fn(&Partners) -> u64) -> Series {
    sample.status.partners.iter().map(|it| (Vec::new(), value(it) as f64)).collect()
}

fn by_pool(sample: &Sample, value: fn(&PoolUse) -> u64) -> Series {
    sample.status.pools.iter().map(|it| (vec![it.name.clone()], value(it) as f64)).collect()
}

fn is_owner_seen(cluster: &ClusterStatus) -> bool {
    // The log still names an owner after its death, until another member has taken over.
    let is_owner = |it: &&MemberInfo| cluster.owner.as_ref().is_some_and(|o| o.member == it.member);
    let owner = cluster.members.iter().find(is_owner);
    owner.is_some_and(|it| cluster.leader == Some(it.member) && (it.this || it.connected))
}

fn by_member(sample: &Sample, value: fn(&MemberInfo) -> Option<f64>) -> Series {
    let members = sample.cluster().into_iter().flat_map(|cluster| &cluster.members);
    members.filter_map(|it| Some((vec![it.member.to_string()], value(it)?))).collect()
}

/// Returns the IKE connections and their counters on the active node, and nothing on other nodes.
fn connections(sample: &Sample) -> impl Iterator<Item = (&String, &Connection)> {
    sample.connections.iter().filter(move |_| sample.is_owner())
}

fn by_known_state(sample: &Sample, holds: fn(&ConnectionInfo) -> bool) -> Series {
    let known = sample.states.iter().flatten().filter(|it| it.state() != ConnectionState::Unknown);
    known.map(|it| (vec![it.name.clone()], truth(holds(it)))).collect()
}

fn by_direction(sample: &Sample, counts: fn(&Connection) -> [u64; 2]) -> Series {
    let series = connections(sample).flat_map(|(name, connection)| {
        let counts = ["in", "out"].into_iter().zip(counts(connection));
        counts
            .map(move |(direction, count)| (vec![name.clone(), direction.to_owned()], count as f64))
    });
    series.collect()
}

fn by_target(sample: &Sample, value: fn(&Target) -> f64) -> Series {
    sample.status.targets.iter().map(|it| (vec![it.name.clone()], value(it))).collect()
}

fn by_service_target(sample: &Sample, value: fn(&ServiceTarget) -> f64) -> Series {
    by_target_of(sample.services.iter(), value)
}

fn direct_open_flows(sample: &Sample) -> Series {
    let admitting = sample.services.iter().filter(|it| !it.direct_from.is_empty());
    by_target_of(admitting, |target| target.direct_open_flows as f64)
}

/// Returns one series for each address, although several services may share it.
fn direct_nat_ports_free(sample: &Sample) -> Series {
    let services = sample.services.iter();
    let free: BTreeMap<_, _> =
        services.filter_map(|it| it.direct_nat.clone().zip(it.direct_nat_ports_free)).collect();
    free.into_iter().map(|(address, ports)| (vec![address], f64::from(ports))).collect()
}

fn by_target_of<'a>(
    services: impl Iterator<Item = &'a BalancedService>,
    value: fn(&ServiceTarget) -> f64,
) -> Series {
    let series = services.flat_map(|service| {
        let targets = service.targets.iter();
        targets.map(move |it| (vec![service.name.clone(), it.name.clone()], value(it)))
    });
    series.collect()
}

fn by_port(sample: &Sample, what: &str) -> Series {
    let counters = sample.counters.iter();
    counters.filter_map(|it| Some((at_port(&it.name, what)?, it.value as f64))).collect()
}

/// Returns whether a worker counter is exported in one of the Prometheus metric families for port
/// traffic.
pub(super) fn is_of_port(name: &str) -> bool {
    ["bytes", "packets"].iter().any(|what| at_port(name, what).is_some())
}

/// Returns the port (outside or inside) and the direction of a counter that is named like
/// `outside_rx_bytes` and ends with `what`.
fn at_port(name: &str, what: &str) -> Option<Vec<String>> {
    let (side, rest) = name.split_once('_')?;
    let direction = rest.strip_suffix(what)?.strip_suffix('_')?;
    let is_port = matches!((side, direction), ("outside" | "inside", "rx" | "tx"));
    is_port.then(|| vec![side.to_owned(), direction.to_owned()])
}
