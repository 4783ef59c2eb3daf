//! Decides the state of each service and of each target, and finds their problems. Every list, page and
//! metric shows these states.

use crate::limits;
use crate::member::Member;
use crate::networks::balancing::services::fails_closed;
use crate::operator::sa_list::protocol;
use crate::operator::targets::TargetReply;
use crate::plural::counted;
use crate::{Backend, OpenFlows, ServiceConfig};
use holdfast_api::{BalancedService, Problem, ServiceList, ServiceListRequest, ServiceTarget};
use holdfast_cluster::TargetId;
use holdfast_datapath::Affinity;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// The name under which commands refer to the default service, which balances the traffic that
/// matches no named service.
pub(super) const DEFAULT: &str = "default";

const AGENT_FAILURE: &str = "its agent reports a fault; run `holdfast-target status` on the target";

/// The overall status of each target, regardless of service, by target ID.
type Hosts<'a> = BTreeMap<TargetId, &'a TargetReply>;

/// The state of one target in one service.
#[derive(Debug, Clone, Copy)]
struct BackendState<'a> {
    id: TargetId,
    host: &'a TargetReply,
    weight: u32,
    is_backup: bool,
    passes_check: Option<bool>,
    /// Whether the target must pass the service's check first, and has no result yet.
    is_unproven: bool,
    failure: Option<&'a str>,
    is_silent: bool,
    is_draining: bool,
    drain_deadline_s: Option<u64>,
    gets_new_flows: bool,
    flows: u64,
    open_flows: OpenFlows,
    /// The number of the open flows that belong to direct clients.
    direct_flows: u64,
    check_delay_ms: u64,
}

impl BackendState<'_> {
    fn is_healthy(&self) -> bool {
        self.host.up && self.fails_no_check() && !self.is_unproven && !self.is_silent
    }

    fn fails_no_check(&self) -> bool {
        self.host.serves != Some(false)
            && self.host.report.is_none_or(|report| report.healthy)
            && self.passes_check != Some(false)
    }

    fn is_available(&self) -> bool {
        self.is_healthy() && !self.is_draining
    }

    /// Returns whether the target fails the service's check, and not just because it is down.
    fn fails_service_check(&self) -> bool {
        self.host.up && self.passes_check == Some(false)
    }

    fn state(&self) -> &'static str {
        match () {
            () if self.drain_deadline_s == Some(0) => "drained",
            () if self.is_draining => "draining",
            () if !self.host.up => "down",
            () if !self.fails_no_check() => "failing",
            () if self.is_silent => "silent",
            () if self.is_unproven => "closed",
            () if self.gets_new_flows => "up",
            () if self.is_backup && self.host.open => "standby",
            () => "closed",
        }
    }

    /// Returns why the target is not healthy.
    fn obstacle(&self) -> Option<&str> {
        match () {
            () if !self.host.up => Some("it is unreachable"),
            () if !self.fails_no_check() => Some(self.failure.unwrap_or("it fails a health check")),
            () if self.is_silent => Some("it accepts no TCP handshakes"),
            () => self.is_unproven.then_some("its health check has no result yet"),
        }
    }

    fn describe(&self) -> ServiceTarget {
        ServiceTarget {
            name: self.host.name.clone(),
            weight: self.weight,
            backup: self.is_backup,
            state: self.state().to_owned(),
            open_flows: self.open_flows.count,
            open_flows_complete: self.open_flows.is_complete,
            direct_open_flows: self.direct_flows,
            check_delay_ms: self.check_delay_ms,
            healthy: self.is_healthy(),
            passes_check: self.passes_check,
            draining: self.is_draining,
            drain_deadline_s: self.drain_deadline_s,
            open: self.gets_new_flows,
            connections: self.flows,
            failure: self.failure.map(str::to_owned),
        }
    }
}

/// The health of a service as a whole.
#[derive(Debug, Clone, Copy)]
enum ServiceHealth {
    Ok,
    /// An undrained target is unhealthy, and the service has no `min_healthy`.
    Impaired,
    BelowMinimum {
        healthy: u32,
        needed: u32,
    },
    Down,
}

impl ServiceHealth {
    fn of(states: &[BackendState<'_>], min_healthy: Option<u32>) -> Self {
        let healthy: u32 =
            states.iter().map(|it| u32::from(it.is_available() && it.host.open)).sum();
        match min_healthy {
            Some(needed) if needed <= healthy => Self::Ok,
            _ if healthy == 0 && !states.is_empty() => Self::Down,
            Some(needed) => Self::BelowMinimum { healthy, needed },
            None if states.iter().all(|it| it.is_healthy() || it.is_draining) => Self::Ok,
            None => Self::Impaired,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Impaired | Self::BelowMinimum { .. } => "degraded",
            Self::Down => "down",
        }
    }
}

impl Member {
    /// Returns one page of the load-balanced services, for example for `holdfast service list`.
    pub(super) fn list_services(&self, now: Nanos, request: &ServiceListRequest) -> ServiceList {
        let replies = self.target_replies(now);
        let hosts: Hosts<'_> = replies.iter().map(|it| (it.id, it)).collect();
        let mut list = ServiceList::default();
        if request.after.is_none() && request.name.is_none() {
            list.services.extend(self.describe_default(&hosts));
        }
        let after = request.after.as_ref().filter(|name| *name != DEFAULT);
        let mut named: Vec<_> = self.cx.config.services().iter().collect();
        named.retain(|service| Some(&service.name) > after);
        named.retain(|service| request.name.as_ref().is_none_or(|it| *it == service.name));
        named.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        let mut rows: usize = list.services.iter().map(|it| it.targets.len()).sum();
        for service in named {
            if rows >= limits::SERVICE_LIST_ROWS {
                let after = list.services.last().map(|last| last.name.clone());
                list.next = Some(ServiceListRequest { after, name: None });
                break;
            }
            rows += service.backends.len() + service.addresses.len() + service.ports.len();
            let nat = service.direct_nat().and_then(|it| self.tables.nat.table().direct(it));
            let usage = nat.map(|it| it.usage());
            list.services.push(BalancedService {
                direct_nat_ports_free: usage.map(|it| it.ports.saturating_sub(it.used)),
                ..describe(service, &self.backend_states(now, service, &hosts))
            });
        }
        list
    }

    /// Returns the targets with their states. A target is up only if it can serve all its services.
    pub(crate) fn judged_targets(&self, now: Nanos) -> Vec<TargetReply> {
        let replies = self.target_replies(now);
        let hosts: Hosts<'_> = replies.iter().map(|it| (it.id, it)).collect();
        let mut backends: BTreeMap<TargetId, Vec<BackendState<'_>>> = BTreeMap::new();
        for service in self.cx.config.services() {
            for state in self.backend_states(now, service, &hosts) {
                backends.entry(state.host.id).or_default().push(state);
            }
        }

        let judge = |host: &TargetReply| {
            let backends = backends.get(&host.id).map_or(&[][..], Vec::as_slice);
            // A drain in one service takes the target's work there away.
            let active = backends.iter().filter(|it| !self.state().is_draining(it.id));
            let failing = active.clone().find(|it| it.passes_check == Some(false));
            let whole = BackendState {
                passes_check: active.clone().filter_map(|it| it.passes_check).min(),
                is_unproven: active.clone().any(|it| it.is_unproven),
                failure: failing.and_then(|it| it.failure).or_else(|| self.host_failure(host)),
                is_silent: host.silent,
                gets_new_flows: host.open,
                ..self.default_state(host, 0)
            };
            TargetReply {
                state: whole.state(),
                failure: whole.obstacle().map(str::to_owned),
                passes_service_checks: whole.passes_check,
                check_delay_ms: backends
                    .iter()
                    .map(|it| it.check_delay_ms)
                    .fold(host.check_delay_ms, u64::max),
                ..host.clone()
            }
        };
        replies.iter().map(judge).collect()
    }

    /// Returns why a target or a backend could not serve new flows, if it were not drained.
    pub(super) fn obstacle_of(
        &self,
        now: Nanos,
        service: Option<&ServiceConfig>,
        id: TargetId,
    ) -> Option<String> {
        let targets = self.judged_targets(now);
        let Some(service) = service else {
            return targets.into_iter().find(|it| it.id == id)?.failure;
        };

        let hosts: Hosts<'_> = targets.iter().map(|it| (it.id, it)).collect();
        let states = self.backend_states(now, service, &hosts);
        states.iter().find(|it| it.id == id)?.obstacle().map(str::to_owned)
    }

    /// Returns the services that would lose their last healthy target if a target or a backend were
    /// drained. The drains in `pending` are not committed yet.
    pub(super) fn services_emptied_by(
        &self,
        now: Nanos,
        id: TargetId,
        pending: &[TargetId],
    ) -> Vec<String> {
        let replies = self.target_replies(now);
        let hosts: Hosts<'_> = replies.iter().map(|it| (it.id, it)).collect();
        let is_emptied = |states: Vec<BackendState<'_>>| {
            let serving =
                states.iter().filter(|it| it.is_available() && it.host.open && it.weight > 0);
            let serving =
                serving.filter(|it| !pending.contains(&it.id) && !pending.contains(&it.host.id));
            let mut are_drained = serving.map(|it| [it.id, it.host.id].contains(&id)).peekable();
            are_drained.peek().is_some() && are_drained.all(|it| it)
        };

        let has_default =
            self.cx.config.addresses().is_some_and(|it| it.services().next().is_some());
        let default =
            (has_default && is_emptied(self.default_states(&hosts))).then(|| DEFAULT.to_owned());
        let named = self
            .cx
            .config
            .services()
            .iter()
            .filter(|it| is_emptied(self.backend_states(now, it, &hosts)));
        default.into_iter().chain(named.map(|it| it.name.clone())).collect()
    }

    /// Reports the services that lack healthy targets, then the targets that fail their checks.
    pub(super) fn service_problems(
        &self,
        now: Nanos,
        targets: &[TargetReply],
        add: &mut impl FnMut(Problem),
    ) {
        let hosts: Hosts<'_> = targets.iter().map(|it| (it.id, it)).collect();
        let services = self.cx.config.services();
        let default = self.default_states(&hosts);
        if !default.is_empty() && !default.iter().any(|it| it.gets_new_flows) {
            if services.is_empty() {
                add(Problem::no_target());
            } else {
                add(Problem::default_service_down());
            }
        }

        let (mut lacking, mut failing) = (Vec::new(), Vec::new());
        for service in services {
            let states = self.backend_states(now, service, &hosts);
            match ServiceHealth::of(&states, service.policy.min_healthy) {
                ServiceHealth::Ok => continue,
                ServiceHealth::Impaired => {}
                ServiceHealth::BelowMinimum { healthy, needed } => {
                    lacking.push(Problem::service_below_minimum(&service.name, healthy, needed));
                }
                ServiceHealth::Down => lacking.push(Problem::service_down(&service.name)),
            }
            let failed = states.iter().filter(|it| it.fails_service_check() && !it.is_draining);
            failing.extend(failed.map(|it| (&it.host.name, &service.name)));
        }

        lacking.iter().take(limits::SERVICE_PROBLEMS_SHOWN).cloned().for_each(&mut *add);
        for (target, service) in failing.iter().take(limits::SERVICE_PROBLEMS_SHOWN) {
            add(Problem::service_check_failed(target, service));
        }
        let hidden = |all: usize| all.saturating_sub(limits::SERVICE_PROBLEMS_SHOWN);
        if let more @ 1.. = hidden(lacking.len()) + hidden(failing.len()) {
            add(Problem::more_service_problems(counted(more, "further problem")));
        }
    }

    /// Reports the drained targets that fail a service's check.
    pub(super) fn drained_backend_failures(
        &self,
        now: Nanos,
        targets: &[TargetReply],
    ) -> Vec<Problem> {
        let hosts: Hosts<'_> = targets.iter().map(|it| (it.id, it)).collect();
        let failures = self.cx.config.services().iter().flat_map(|service| {
            let states = self.backend_states(now, service, &hosts).into_iter();
            let failed = states.filter(|it| it.fails_service_check() && it.is_draining);
            failed.map(move |it| Problem::service_check_failed(&it.host.name, &service.name))
        });
        failures.take(limits::SERVICE_PROBLEMS_SHOWN).collect()
    }

    /// Returns the reason for a check's result, if that is a failure.
    fn check_failure(&self, id: TargetId, passes: Option<bool>) -> Option<&str> {
        self.tables.balancer.last_failure(id).filter(|_| passes == Some(false))
    }

    /// Returns why a target is unhealthy in all its services.
    fn host_failure(&self, host: &TargetReply) -> Option<&str> {
        let reported = host.report.filter(|it| !it.healthy).map(|_| AGENT_FAILURE);
        self.check_failure(host.id, host.serves).or(reported)
    }

    fn describe_default(&self, hosts: &Hosts<'_>) -> Option<BalancedService> {
        let traffic = self.cx.config.traffic.as_ref()?;
        Some(BalancedService {
            name: DEFAULT.to_owned(),
            addresses: traffic.addresses.services().map(|it| it.to_string()).collect(),
            ..with_targets(traffic.tunnel.spread, None, &self.default_states(hosts))
        })
    }

    fn default_states<'a>(&'a self, hosts: &Hosts<'a>) -> Vec<BackendState<'a>> {
        // A host's count covers all services.
        let mut named_flows: BTreeMap<TargetId, u64> = BTreeMap::new();
        for backend in self.cx.config.services().iter().flat_map(|it| &it.backends) {
            let flows = self.backend_status(backend.id).map_or(0, |it| it.flows);
            let sum = named_flows.entry(backend.target).or_default();
            *sum = sum.saturating_add(flows);
        }
        let members = self.cx.config.targets().iter().filter(|it| it.in_default_service);
        let state = |host: &'a TargetReply| {
            self.default_state(host, named_flows.get(&host.id).copied().unwrap_or(0))
        };
        members.filter_map(|target| hosts.get(&target.id).copied()).map(state).collect()
    }

    fn default_state<'a>(&'a self, host: &'a TargetReply, named_flows: u64) -> BackendState<'a> {
        BackendState {
            id: host.id,
            host,
            weight: host.weight,
            is_backup: false,
            passes_check: None,
            is_unproven: false,
            failure: self.host_failure(host),
            is_silent: self.targets.is_silent(host.id),
            is_draining: host.draining,
            drain_deadline_s: host.drain_deadline_s,
            gets_new_flows: host.up && !host.draining && host.weight > 0 && host.open,
            flows: host.connections.saturating_sub(named_flows),
            open_flows: OpenFlows { count: 0, is_complete: false },
            direct_flows: 0,
            check_delay_ms: host.check_delay_ms,
        }
    }

    fn backend_states<'a>(
        &'a self,
        now: Nanos,
        service: &ServiceConfig,
        hosts: &Hosts<'a>,
    ) -> Vec<BackendState<'a>> {
        let records = self.cx.replica.state();
        let state = |backend: &Backend| {
            let host = *hosts.get(&backend.target)?;
            let status = self.backend_status(backend.id);
            let passes_check = status.and_then(|it| it.passes_check);
            let failure = self.check_failure(backend.id, passes_check);

            let deadline = records.drain_deadline(backend.id);
            let left_s = deadline.map(|at| at.saturating_sub(self.ike.unix_s(now)));
            let check_delay_ms = service.check.as_ref().map_or(0, |it| it.timing.delay_ms());
            Some(BackendState {
                id: backend.id,
                open_flows: self.targets.open_flows_of(&self.cx, now, backend),
                direct_flows: self.targets.direct_flows_of(backend),
                check_delay_ms: check_delay_ms.max(host.check_delay_ms),
                host,
                weight: backend.weight,
                is_backup: backend.is_backup,
                passes_check,
                is_unproven: fails_closed(service) && passes_check.is_none(),
                failure: failure.or_else(|| self.host_failure(host)),
                is_silent: self.targets.is_silent(backend.id),
                is_draining: host.draining || records.is_draining(backend.id),
                drain_deadline_s: left_s.into_iter().chain(host.drain_deadline_s).min(),
                gets_new_flows: status.is_some_and(|it| it.gets_new_flows),
                flows: status.map_or(0, |it| it.flows),
            })
        };
        service.backends.iter().filter_map(state).collect()
    }
}

fn describe(service: &ServiceConfig, states: &[BackendState<'_>]) -> BalancedService {
    let ports = |(first, last): &(u16, u16)| {
        if first == last { first.to_string() } else { format!("{first}-{last}") }
    };
    let prefixes = service.direct.iter().flat_map(|it| &it.from);
    BalancedService {
        name: service.name.clone(),
        direct_from: prefixes.map(|it| format!("{}/{}", it.address, it.length)).collect(),
        direct_nat: service.direct_nat().map(|it| it.to_string()),
        addresses: service.addresses.iter().map(ToString::to_string).collect(),
        protocols: service.protocols.iter().copied().map(protocol).collect(),
        ports: service.ports.iter().map(ports).collect(),
        target_port: service.target_port.map(u32::from),
        check: service.check.as_ref().map(ToString::to_string).unwrap_or_default(),
        ..with_targets(service.affinity, service.policy.min_healthy, states)
    }
}

/// Returns a service's description for the operator with only its affinity, health and targets,
/// which every kind of service has.
fn with_targets(
    affinity: Affinity,
    min_healthy: Option<u32>,
    states: &[BackendState<'_>],
) -> BalancedService {
    let affinity = match affinity {
        Affinity::Connection => "flow",
        Affinity::Peer => "peer",
        Affinity::Identity => "identity",
    };
    BalancedService {
        affinity: affinity.to_owned(),
        min_healthy,
        state: ServiceHealth::of(states, min_healthy).name().to_owned(),
        healthy_targets: states.iter().map(|it| u32::from(it.is_available())).sum(),
        targets: states.iter().map(BackendState::describe).collect(),
        ..BalancedService::default()
    }
}
