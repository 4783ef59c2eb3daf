//! Implements `holdfast explain`: asks a worker how it handles a flow, and adds names and context.

mod direct;
mod journey;
mod nat;
mod orientation;
mod peer;

use crate::config::ServiceConfig;
use crate::context::{Context, Outputs};
use crate::limits;
use crate::member::Member;
use crate::networks::access::connection_of;
use crate::networks::tables::Slots;
use crate::networks::tables::TablesKeeper;
use crate::operator::Operations;
use crate::operator::sa_list::child_sa;
use crate::operator::targets::TargetReply;
use holdfast_api::{ChildSa, ExplainRequest, Failure, FailureCode, Problem, ResponseKind, Step};
use holdfast_cluster::TargetId;
use holdfast_datapath::{Explanation, WorkerCommand};
use holdfast_ike::IkeSpi;
use holdfast_ipsec::Spi;
use holdfast_packet::{Flow, FlowKey, FlowKeyV6, Nanos, ipv4, ipv6};
use nat::Translation;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// A flow as the operator specified it to `holdfast explain`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FlowName {
    /// The IP protocol number of the flow to explain.
    protocol: u8,
    /// One endpoint of the flow to explain, with its port or ICMP echo identifier if known.
    source: (IpAddr, Option<u16>),
    /// The other endpoint of the flow to explain, of the same IP version; `None` for the primary
    /// service address.
    destination: Option<(IpAddr, Option<u16>)>,
}

impl FlowName {
    /// Parses the flow that a `holdfast explain` request names.
    fn parse(request: &ExplainRequest) -> Result<Self, &'static str> {
        let port = |port: Option<u32>| match port.map(u16::try_from) {
            None => Ok(None),
            Some(Ok(port)) => Ok(Some(port)),
            Some(Err(_)) => Err("a port number must not exceed 65535"),
        };
        let address = |text: &str| {
            text.parse::<IpAddr>().map_err(|_| "the source or destination is not an IP address")
        };
        let destination = match request.destination.as_str() {
            "" => None,
            text => Some((address(text)?, port(request.destination_port)?)),
        };
        Ok(Self {
            protocol: u8::try_from(request.protocol)
                .map_err(|_| "the IP protocol number must not exceed 255")?,
            source: (address(&request.source)?, port(request.source_port)?),
            destination,
        })
    }

    /// Returns the flow in the direction from peer to service, and whether all its ports are known.
    /// Returns `None` if the endpoints have different IP versions.
    fn resolve(self, service: IpAddr, serves: impl Fn(IpAddr) -> bool) -> Option<(Flow, bool)> {
        let (source, destination) = (self.source, self.destination.unwrap_or((service, None)));
        let answers = serves(source.0) && !serves(destination.0);
        let (from, to) = if answers { (destination, source) } else { (source, destination) };
        // As in a flow key, an ICMP identifier stands for both ports.
        let protocol = match self.protocol {
            // With IPv6 addresses, ICMP means ICMPv6.
            ipv4::PROTOCOL_ICMP if from.0.is_ipv6() => ipv6::PROTOCOL_ICMPV6,
            protocol => protocol,
        };
        let ports = match protocol {
            ipv4::PROTOCOL_TCP | ipv4::PROTOCOL_UDP => from.1.zip(to.1),
            ipv4::PROTOCOL_ICMP | ipv6::PROTOCOL_ICMPV6 => {
                from.1.or(to.1).map(|identifier| (identifier, identifier))
            }
            _ => Some((0, 0)),
        };
        let (src_port, dst_port) = ports.unwrap_or((from.1.unwrap_or(0), to.1.unwrap_or(0)));
        let flow = match (from.0, to.0) {
            (IpAddr::V4(src), IpAddr::V4(dst)) => {
                Flow::V4(FlowKey { src, dst, protocol, src_port, dst_port })
            }
            (IpAddr::V6(src), IpAddr::V6(dst)) => {
                Flow::V6(FlowKeyV6 { src, dst, protocol, src_port, dst_port })
            }
            _ => return None,
        };
        Some((flow, ports.is_some()))
    }
}

/// The facts about a flow from which the output of `holdfast explain` is written.
struct Findings {
    /// The next hop that stands for the machine's kernel.
    kernel: Option<std::net::Ipv4Addr>,
    /// The flow that `holdfast explain` describes, from the peer to the service.
    flow: Flow,
    /// Whether the operator specified all ports of the flow to explain. The choice of target
    /// depends on them.
    ports_known: bool,
    /// The packet length from the `holdfast explain` request; 0 if unspecified.
    length: usize,
    /// The index of the worker thread that has the flow's SA.
    worker: u32,
    /// A worker thread's account of how it would process the next packet of the flow to explain.
    explanation: Explanation,
    /// The Child SA that the security policy selects for the flow to explain.
    child: Option<ChildSa>,
    /// The lines of the `holdfast explain` output that describe the peer of the flow's SA.
    peer: Vec<Step>,
    /// The route to the flow's source, if that lies behind a route-based tunnel.
    route: Option<Step>,
    /// The Child SA on which the flow goes on to another peer, and the route that selects it.
    onward: Option<(ChildSa, Option<Step>)>,
    /// Whether the peer's access rules also apply to the packets for the peer.
    allows_both_ways: bool,
    map_local: Translation,
    source_nat: Translation,
    /// The name of the flow's service.
    service: Option<String>,
    /// The flow's service, unless that is the default service.
    named: Option<ServiceConfig>,
    /// The load-balancing target that the flow's next packet goes to.
    target: Option<TargetReply>,
    /// Whether the target is on this member's own host, so that the flow never uses the inside
    /// network.
    local: bool,
    /// The flow's previous target, or the target it would have if all were in service, if different
    /// from `target`.
    passed_over: Option<TargetReply>,
    /// The finding that `target` answers no TCP handshakes in the flow's service.
    silence: Option<Problem>,
    /// Whether no connection has the flow's source among its remote addresses.
    is_outside_tunnels: bool,
}

/// A pending query to the workers that have the flow's SAs. If several pairs protect the same
/// traffic, the workers of all are asked, because the peer chooses which pair it uses.
#[derive(Debug)]
pub(super) struct PendingExplanation {
    operator: u64,
    /// The workers that were asked, starting with the inbound worker of the pair that the security
    /// policy selects.
    workers: Vec<u32>,
    answers: BTreeMap<u32, Explanation>,
    flow: Flow,
    ports_known: bool,
    length: usize,
    pub(super) until: Nanos,
}

impl PendingExplanation {
    /// Returns the worker that decrypts the flow and the prediction for both directions, once the
    /// necessary answers have arrived. That worker is the one that knows the flow, or else the first.
    fn conclusion(&self, slots: &Slots, mask: u32) -> Option<(u32, Explanation)> {
        // A worker still has the flows of an SA that has moved away at a rekey.
        let knowing = self.answers.iter().find(|(worker, answer)| {
            let sender = answer.sa.and_then(|sa| slots.sender(sa.slot));
            answer.known.is_some() && sender.is_none_or(|spi| spi.worker(mask) == **worker)
        });
        let first = self.workers.first().filter(|_| self.answers.len() == self.workers.len());
        let (worker, answer) = knowing.or_else(|| self.answers.get_key_value(first?))?;
        let encrypting = answer.sa.map(|sa| sa.worker).filter(|it| self.workers.contains(it));
        Some((*worker, answer.with_replies_of(self.answers.get(&encrypting.unwrap_or(*worker))?)))
    }
}

impl Operations {
    pub(super) fn explain(
        &mut self,
        cx: &mut Context,
        tables: &TablesKeeper,
        now: Nanos,
        operator: u64,
        request: &ExplainRequest,
    ) -> Result<(), Failure> {
        let name = FlowName::parse(request).map_err(Failure::invalid)?;
        cx.require_owner()?;
        if self.explaining.len() >= limits::OPERATOR_PENDING_MAX {
            return Err(Failure::temporary("too many `holdfast explain` requests are in progress"));
        }
        let addresses = cx.config.addresses().ok_or_else(|| cx.not_owner())?;
        let service = match (name.source.0, addresses.v6) {
            (IpAddr::V6(_), Some(own)) => own.service.into(),
            (IpAddr::V6(_), None) => {
                let message = "this cluster has no IPv6 service address";
                let next_action = "specify an IPv4 flow";
                return Err(Failure::of(FailureCode::NotApplicable, message, next_action));
            }
            (IpAddr::V4(_), _) => addresses.service.into(),
        };
        let serves = |address| {
            addresses.services().any(|service| service == address)
                || cx.config.services().iter().any(|service| service.addresses.contains(&address))
        };
        let Some((flow, ports_known)) = name.resolve(service, serves) else {
            let (message, next_action) = (
                "the source and the destination have different IP versions",
                "specify two IPv4 addresses or two IPv6 addresses",
            );
            return Err(Failure::of(FailureCode::InvalidRequest, message, next_action));
        };
        let flow = orientation::from_peer(&cx.config, tables, flow, serves(flow.addresses().1))?;
        let sa = tables.policy(&flow.reversed());
        let pairs = sa.map(|sa| tables.pairs_like(cx.replica.state(), sa)).unwrap_or_default();
        let (layout, mut seen) = (cx.config.worker_layout(), BTreeSet::new());
        let workers =
            pairs.iter().flat_map(|spi| spi.workers(layout)).filter(|it| seen.insert(*it));
        let workers = if !pairs.is_empty() {
            workers.collect()
        } else if tables.is_direct(&cx.config, &flow) {
            // The NIC chooses the worker of a direct client's flow.
            (0..cx.config.workers()).collect()
        } else {
            vec![0]
        };
        for worker in &workers {
            cx.out.command(*worker, WorkerCommand::explain(operator, flow));
        }
        let until = now.plus_ms(limits::WORKER_QUERY_TIMEOUT_MS);
        let (answers, length) = (BTreeMap::new(), request.length as usize);
        let question =
            PendingExplanation { operator, workers, answers, flow, ports_known, length, until };
        self.explaining.push(question);
        Ok(())
    }

    /// Gives up on workers that did not answer a `holdfast explain` query in time.
    pub(super) fn expire_explaining(&mut self, out: &mut Outputs, now: Nanos) {
        let late = self.explaining.extract_if(.., |asked| asked.until <= now);
        for PendingExplanation { operator, workers, answers, .. } in late {
            let silent = workers.iter().filter(|worker| !answers.contains_key(worker));
            let workers: Vec<String> = silent.map(u32::to_string).collect();
            let message = format!("worker {} did not answer in time", workers.join(" and worker "));
            let next_action = "run `holdfast status` to see whether a worker has stopped polling";
            out.refuse(operator, FailureCode::WorkerTimeout, &message, next_action);
        }
    }
}

impl Member {
    /// Returns the status of a backend's target, with the weight, drain and health that the target
    /// has in the backend's service.
    fn as_backend(&self, targets: &[TargetReply], id: TargetId) -> Option<TargetReply> {
        let (target, service) = self.cx.config.backend(id)?;
        let reply = targets.iter().find(|reply| reply.id == target.id)?.clone();
        let reply = TargetReply { silent: self.targets.is_silent(id), ..reply };
        let Some(service) = service else { return Some(reply) };
        let status = self.backend_status(id)?;
        Some(TargetReply {
            weight: service.backends.iter().find(|backend| backend.id == id)?.weight,
            draining: reply.draining || self.cx.replica.state().is_draining(id),
            open: status.gets_new_flows || reply.open && status.passes_check != Some(false),
            ..reply
        })
    }

    /// Describes the route to an address, unless a policy-based SA carries its traffic.
    fn route_step(&self, address: IpAddr, sa: Option<Spi>) -> Option<Step> {
        let tunnel = match sa {
            Some(spi) => Some(self.tables.routing.tunnel_of(spi)?),
            None => None,
        };
        Some(journey::step("route", self.route_to(address, tunnel)?))
    }

    /// Handles a worker's answer to a `holdfast explain` query.
    pub(crate) fn on_explained(
        &mut self,
        now: Nanos,
        worker: u32,
        question: u64,
        explanation: Explanation,
    ) {
        let asked = &mut self.operations.explaining;
        // The request may have timed out, or another worker may have known the flow.
        let Some(at) = asked.iter().position(|asked| asked.operator == question) else { return };
        let Some(asking) = asked.get_mut(at) else { return };
        asking.answers.insert(worker, explanation);
        let Some((worker, explanation)) =
            asking.conclusion(&self.tables.slots, self.cx.config.spi_mask())
        else {
            return;
        };
        let PendingExplanation { operator, flow, ports_known, length, .. } = asked.swap_remove(at);
        let readiness = self.succession.readiness(&self.cx, now).of_sas();
        let spi = explanation.sa.and_then(|sa| self.tables.slots.sender(sa.slot));
        let record = spi.and_then(|spi| self.cx.replica.state().child(spi));
        let child = record.map(|child| child_sa(&self.cx, &self.sas, child, &readiness));
        let targets = self.target_replies(now);
        let find = |id: u64| self.as_backend(&targets, TargetId(id));
        let config = &self.cx.config;
        let named = config.services().iter().find(|it| Some(it.id) == explanation.service);
        let had = explanation.known.map(|flow| flow.target);
        let all_serving = || self.tables.target_if_all_served(&self.cx.config, &flow);
        let has_target = ports_known && explanation.via.is_none() && explanation.onward.is_none();
        let passed_over = if has_target { had.or_else(all_serving) } else { None };
        let target = explanation.target.filter(|_| ports_known).and_then(find);
        let connection =
            record.and_then(|it| config.connection(connection_of(it, self.cx.replica.state())));
        let (source, destination) = flow.addresses();
        let source_nat = connection
            .filter(|_| explanation.via.is_some() && !explanation.is_nat_exempt)
            .and_then(|it| {
                Translation::of_source(it, source, config.traffic.as_ref()?.nat_addresses())
            });
        let onward = explanation.onward.and_then(|sa| {
            let spi = self.tables.slots.sender(sa.slot)?;
            let child =
                child_sa(&self.cx, &self.sas, self.cx.replica.state().child(spi)?, &readiness);
            Some((child, self.route_step(destination, Some(spi))))
        });
        let is_outside_tunnels = named.is_some() && explanation.sa.is_none() && {
            let mut remote = config.connections().iter().flat_map(|it| it.remote_ranges());
            !remote.any(|(range, _)| range.contains(source))
        };
        let findings = Findings {
            is_outside_tunnels,
            kernel: config.traffic.as_ref().and_then(|it| it.own.host_address()),
            route: self.route_step(source, spi),
            onward,
            allows_both_ways: connection
                .is_some_and(|it| it.forwarding.allow_both_ways && it.allow.is_some()),
            map_local: connection
                .and_then(|it| Translation::of_local(it, destination))
                .unwrap_or_default(),
            source_nat: source_nat.unwrap_or_default(),
            flow,
            ports_known,
            length,
            worker,
            child,
            peer: record.map(|it| self.peer_steps(now, IkeSpi(it.ike.0))).unwrap_or_default(),
            service: explanation.service.map(|id| config.service_name(id).to_owned()),
            named: named.cloned(),
            local: target.as_ref().is_some_and(|target| target.member == Some(self.cx.config.id)),
            target,
            silence: explanation.target.and_then(|id| match explanation.is_direct {
                true => self.targets.direct_problem(config, TargetId(id), destination),
                false => self.targets.silence_problem(config, TargetId(id)),
            }),
            passed_over: passed_over.filter(|id| explanation.target != Some(*id)).and_then(find),
            explanation,
        };
        let response = ResponseKind::Explain(Box::new(journey::explanation(findings)));
        self.cx.out.respond(operator, response);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{Ipv4Addr, Ipv6Addr};

    const SERVICE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
    const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 5);

    fn resolve(name: FlowName) -> (Flow, bool) {
        name.resolve(SERVICE.into(), |address| address == SERVICE).unwrap()
    }

    #[test]
    fn explain_command_finds_the_same_flow_whichever_endpoint_is_given_first() {
        let (client, service) = ((CLIENT.into(), Some(40_000)), (SERVICE.into(), Some(443)));
        let name = |source, destination| FlowName { protocol: 6, source, destination };
        let flow =
            FlowKey { src: CLIENT, dst: SERVICE, protocol: 6, src_port: 40_000, dst_port: 443 };
        assert_eq!(resolve(name(client, Some(service))), (Flow::V4(flow), true));
        assert_eq!(resolve(name(service, Some(client))), (Flow::V4(flow), true));
        let without = FlowKey { dst_port: 0, ..flow };
        assert_eq!(resolve(name(client, None)), (Flow::V4(without), false));
        let ping = FlowName { protocol: 1, ..name(client, None) };
        let (flow, ports_known) = resolve(ping);
        assert_eq!((flow.ports(), ports_known), ((40_000, 40_000), true));
        let tunnel = FlowName { protocol: 47, ..name((CLIENT.into(), None), None) };
        assert!(resolve(tunnel).1, "GRE has no ports, so none is missing");
    }

    #[test]
    fn explain_maps_icmp_to_icmpv6_and_rejects_mixed_ip_versions() {
        let source = (Ipv6Addr::LOCALHOST.into(), Some(7));
        let ping = FlowName { protocol: 1, source, destination: None };
        let (flow, ports_known) = ping.resolve(Ipv6Addr::LOCALHOST.into(), |_| false).unwrap();
        assert_eq!((flow.protocol(), flow.ports(), ports_known), (58, (7, 7), true));
        assert_eq!(ping.resolve(SERVICE.into(), |_| false), None);
    }
}
