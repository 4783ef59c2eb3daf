//! Finds the targets that accept none of the peers' TCP handshakes. A health check misses that,
//! because it does not travel the peers' path.
//!
//! ```text
//!   workers' samples --> Judge --> Findings --> status, and the weights of services
//!          '-------------> Prober ----^  '----> standbys, which show them and inherit them
//! ```

mod avoidance;
mod direct;
mod evidence;
mod findings;
mod judge;
mod probes;
mod schedule;
mod sending;
#[cfg(test)]
mod tests;

pub(crate) use avoidance::SilentBackends;

use crate::config::{Check, MemberConfig, ServiceConfig};
use crate::context::Context;
use crate::event::MemberEvent;
use crate::generated::SilenceReport;
use crate::limits;
use crate::member::Member;
use crate::networks::access::connection_of;
use crate::networks::balancing::Balancer;
use crate::networks::tables::TablesKeeper;
use crate::succession::messages::MemberMessage;
use crate::targets::Targets;
use direct::DirectProber;
use findings::{Findings, Ignored};
use holdfast_api::Problem;
use holdfast_cluster::{MemberId, Mutation, TargetId, mutated};
use holdfast_datapath::{HandshakeAnswer, Handshakes, WorkerCommand};
use holdfast_ike::identity_of;
use holdfast_packet::{Flow, FlowKey, FlowKeyV6, Nanos, ipv4};
use judge::{Judge, PortKind};
use probes::Prober;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// This member's knowledge of silent targets.
#[derive(Debug, Default)]
pub(super) struct Silence {
    findings: Findings,
    /// The targets that are silent in any service.
    hosts: BTreeSet<TargetId>,
    /// The time at which the last report with any findings expires.
    reported_until: Nanos,
    /// The state that only the owner has.
    sampling: Option<Sampling>,
}

#[derive(Debug)]
struct Sampling {
    judge: Judge,
    prober: Prober,
    direct: DirectProber,
    next_review: Nanos,
    /// The workers whose samples are outstanding, each with the time of the request.
    asked: BTreeMap<u32, Nanos>,
}

impl Silence {
    pub(super) fn begin_ownership(&mut self, now: Nanos) {
        // Until then, the previous owner's weights hide which backends are merely avoided.
        let next_review = now.plus_ms(limits::TARGETS_TRUSTED_MS + limits::HANDSHAKE_SAMPLE_MS);
        let judge = Judge::inherit(now, &self.findings.silent);
        let prober = Prober::inherit(now, &self.findings);
        let direct = DirectProber::inherit(&self.findings);
        self.sampling =
            Some(Sampling { judge, prober, direct, next_review, asked: BTreeMap::new() });
    }

    pub(super) fn end_ownership(&mut self) {
        self.sampling = None;
    }

    /// Puts the judge's findings into effect, logs their changes and reports them to the standbys.
    fn publish(&mut self, cx: &mut Context, tables: &mut TablesKeeper, now: Nanos) {
        let Some(Sampling { judge, prober, direct, .. }) = &mut self.sampling else { return };
        let ignored = judge.ignored().iter().take(limits::SERVICE_PROBLEMS_SHOWN);
        let ignored = ignored.map(|(&(backend, destination), clients)| Ignored {
            backend,
            destination,
            peers: name_peers(cx, tables, clients, destination),
        });
        // The judge's verdict on a backend replaces that of the probes, because it moves flows.
        let silent = prober.failures().chain(judge.silent()).collect();
        let mtus = prober.mtus(now, |target| tables.balancer.is_target(target));
        let findings =
            Findings { silent, ignored: ignored.collect(), direct: direct.failures(), mtus };

        let (before, after) = (&self.findings.silent, &findings.silent);
        for backend in before.keys().chain(after.keys()) {
            if before.contains_key(backend) != after.contains_key(backend) {
                let target = cx.config.target_name(*backend);
                let destination = after.get(backend).map(|it| it.destination);
                cx.out.event(MemberEvent::TargetSilent { target, destination });
            }
        }
        self.replace(tables, now, findings);

        if now < self.reported_until {
            let report = MemberMessage::Silence(self.findings.to_wire());
            for member in cx.replica.configuration().members() {
                if member != cx.config.id && !cx.replica.is_witness(member) {
                    cx.out.send(member, &report);
                }
            }
        }
    }

    fn replace(&mut self, tables: &mut TablesKeeper, now: Nanos, findings: Findings) {
        if !findings.is_empty() {
            self.reported_until = now.plus_ms(limits::SILENCE_REPORT_LIFETIME_MS);
        }

        let avoided = findings.avoided();
        if avoided != self.findings.avoided() {
            tables.balancer.set_silent(avoided);
            tables.mark_changed();
        }
        if findings.mtus != self.findings.mtus {
            tables.balancer.mtus.clone_from(&findings.mtus);
            tables.mark_changed();
        }
        self.hosts = findings.silent.keys().map(|it| host_of(&tables.balancer, *it)).collect();
        self.findings = findings;
    }
}

impl Member {
    /// Judges the handshakes so far, sends probes and requests the next samples. A standby instead
    /// drops the findings that no owner has repeated.
    pub(crate) fn review_silence(&mut self, now: Nanos) {
        let Self { tables, targets, .. } = self;
        let Some(sampling) = &mut targets.silence.sampling else {
            return targets.silence.replace(tables, now, Findings::default());
        };

        let kind_of = |backend, destination| port_kind(&tables.balancer, backend, destination);
        if !sampling.judge.review(now, kind_of) {
            sampling.next_review = now.plus_ms(1);
            return;
        }
        sampling.next_review = now.plus_ms(limits::HANDSHAKE_SAMPLE_MS);

        self.probe_targets(now);
        self.probe_direct_paths(now);
        self.targets.silence.publish(&mut self.cx, &mut self.tables, now);
        for worker in 0..self.cx.config.workers() {
            self.targets.request_handshakes(&mut self.cx, now, worker);
        }
    }
}

impl Targets {
    /// Returns the time at which [`Member::review_silence`] is due.
    pub(crate) fn silence_due(&self, cx: &Context) -> Option<Nanos> {
        let Silence { findings, reported_until, sampling, .. } = &self.silence;
        let Some(sampling) = sampling else {
            return (!findings.is_empty()).then_some(*reported_until);
        };
        let has_work = !cx.config.targets().is_empty() || !findings.is_empty();
        has_work.then_some(sampling.next_review)
    }

    /// Asks a worker for its sample of handshakes, unless a request is outstanding.
    pub(crate) fn request_handshakes(&mut self, cx: &mut Context, now: Nanos, worker: u32) {
        let Some(Sampling { asked, .. }) = &mut self.silence.sampling else { return };
        let is_lost = |at: &Nanos| now.ms_since(*at) >= limits::HANDSHAKE_SAMPLE_RETRY_MS;
        if asked.get(&worker).is_none_or(is_lost) {
            asked.insert(worker, now);
            cx.out.command(worker, WorkerCommand::take_handshakes());
        }
    }

    /// Handles a worker's sample of handshakes.
    pub(crate) fn on_handshakes(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        now: Nanos,
        worker: u32,
        sample: &[Handshakes],
    ) {
        let Some(Sampling { judge, prober, asked, .. }) = &mut self.silence.sampling else {
            return;
        };
        asked.remove(&worker);
        if mutated(Mutation::SilentTargetStaysUp) {
            return;
        }

        let mut rest = Vec::with_capacity(sample.len());
        for handshakes in sample {
            let (backend, answer) = (TargetId(handshakes.backend), handshakes.answer);
            let is_listed = port_kind(&tables.balancer, backend, handshakes.destination)
                == Some(PortKind::Listed);
            let service = tables.balancer.services().map.position(backend.0).map(|(at, _)| at);
            let service = service.and_then(|at| cx.config.services().get(at));
            let is_for_tcp = is_listed
                && service.is_some_and(|it| is_for_tcp(&cx.config, it, handshakes.destination));

            // The default service has no trials, so only a probe shows that its target has recovered.
            let may_be_avoided =
                service.is_none() && answer.is_none() && judge.watches(handshakes.destination);
            if is_for_tcp || may_be_avoided || answer == Some(HandshakeAnswer::Accepted) {
                prober.note(now, handshakes, is_listed);
            }
            match answer {
                Some(HandshakeAnswer::Reset) if is_listed => {
                    judge.add_refused(now, handshakes, is_for_tcp)
                }
                _ => rest.push(*handshakes),
            }
        }
        if judge.add(now, &rest) {
            self.silence.publish(cx, tables, now);
        }
    }

    /// Handles a worker's report that the current samples lack some answers.
    pub(crate) fn on_answers_lost(&mut self, now: Nanos) {
        if let Some(sampling) = &mut self.silence.sampling {
            sampling.judge.note_lost_answers(now);
        }
    }

    /// Handles the owner's report of its findings.
    pub(crate) fn on_silence_report(
        &mut self,
        cx: &Context,
        tables: &mut TablesKeeper,
        now: Nanos,
        from: MemberId,
        report: SilenceReport,
    ) {
        if cx.replica.leader() == Some(from) && self.silence.sampling.is_none() {
            let findings = self.silence.findings.updated_by(report);
            self.silence.replace(tables, now, findings);
        }
    }

    /// Returns whether a backend answers no TCP handshakes.
    pub(crate) fn is_silent(&self, backend: TargetId) -> bool {
        self.silence.findings.silent.contains_key(&backend)
    }

    /// Returns the MTU of the path to a target, if it is below Ethernet's.
    pub(crate) fn mtu(&self, target: TargetId) -> Option<u16> {
        self.silence.findings.mtus.get(&target).copied()
    }

    /// Returns whether a target is silent in any of its services.
    pub(crate) fn is_silent_anywhere(&self, target: TargetId) -> bool {
        self.silence.hosts.contains(&target)
    }

    /// Describes a backend's silence with its likely cause, if it is silent.
    pub(crate) fn silence_problem(
        &self,
        config: &MemberConfig,
        backend: TargetId,
    ) -> Option<Problem> {
        self.silence.findings.problem(config, backend)
    }

    /// Describes the failure of the direct clients' path to a backend, if that path has failed.
    pub(crate) fn direct_problem(
        &self,
        config: &MemberConfig,
        backend: TargetId,
        address: IpAddr,
    ) -> Option<Problem> {
        let mut failures = self.silence.findings.direct.iter();
        failures.find(|it| it.backend == backend && it.served.ip() == address)?.problem(config)
    }

    /// Reports the silent targets.
    pub(crate) fn silence_problems(&self, config: &MemberConfig, add: &mut impl FnMut(Problem)) {
        self.silence.findings.problems(config, add);
    }

    /// Returns the notices about targets that fail for some peers only, or perhaps for direct clients.
    pub(crate) fn silence_notices(&self, config: &MemberConfig) -> Vec<Problem> {
        self.silence.findings.notices(config)
    }
}

/// Returns whether a service's servers are known to accept TCP at `destination`. A service that has
/// UDP too, as by default, may be for UDP alone, and a firewall may then drop its SYNs.
fn is_for_tcp(config: &MemberConfig, service: &ServiceConfig, destination: SocketAddr) -> bool {
    let checked = service.check.as_ref().and_then(|it| match &it.kind {
        Check::Tcp { port } | Check::Tls { port, .. } => Some(*port),
        Check::Http(check) => Some(check.port),
        Check::Dns { .. } | Check::Udp { .. } => None,
    });
    service.protocols == [ipv4::PROTOCOL_TCP]
        || checked == Some(port_on_target(config, Some(service), destination))
}

/// Returns the port at which the targets get the connections to `destination`.
fn port_on_target(
    config: &MemberConfig,
    service: Option<&ServiceConfig>,
    destination: SocketAddr,
) -> u16 {
    let mut all = config.addresses().into_iter().flat_map(|it| it.mapped_ports.iter());
    let mapped = all.find(|it| {
        it.port == destination.port() && it.service.is_none_or(|own| own == destination.ip())
    });
    let port = service.and_then(|it| it.target_port).or(mapped.map(|it| it.served));
    port.unwrap_or(destination.port())
}

/// Returns the target that a backend of any service belongs to.
fn host_of(balancer: &Balancer, backend: TargetId) -> TargetId {
    let map = &balancer.services().map;
    let position = map.position(backend.0);
    let named = position.and_then(|(service, at)| map.definitions().get(service)?.backends.get(at));
    named.map_or(backend, |(_, target)| TargetId(*target))
}

/// Returns how a backend's service covers `destination`, or `None` if anything but silence keeps
/// new connections to `destination` from the backend.
fn port_kind(balancer: &Balancer, backend: TargetId, destination: SocketAddr) -> Option<PortKind> {
    let (services, address, port) = (balancer.services(), destination.ip(), destination.port());
    let Some(service) = services.map.find(&tcp_flow(address, destination)?) else {
        let is_open = services.map.default_addresses().contains(&address)
            && balancer.serves_by_default(backend);
        return is_open.then_some(PortKind::Unlisted);
    };

    let (own_service, _) = services.map.position(backend.0)?;
    let state = services.backend(backend.0)?;
    if own_service != service || state.weight == 0 && state.trial.is_none() {
        return None;
    }

    let is_listed = services.map.definitions().get(service)?.ports.contains(&(port, port));
    Some(if is_listed { PortKind::Listed } else { PortKind::Unlisted })
}

fn tcp_flow(client: IpAddr, destination: SocketAddr) -> Option<Flow> {
    let (protocol, src_port, dst_port) = (ipv4::PROTOCOL_TCP, 0, destination.port());
    match (client, destination.ip()) {
        (IpAddr::V4(src), IpAddr::V4(dst)) => {
            Some(Flow::V4(FlowKey { src, dst, protocol, src_port, dst_port }))
        }
        (IpAddr::V6(src), IpAddr::V6(dst)) => {
            Some(Flow::V6(FlowKeyV6 { src, dst, protocol, src_port, dst_port }))
        }
        _ => None,
    }
}

/// Names the peers that have these clients. A peer that has left is named by the client's address.
fn name_peers(
    cx: &Context,
    tables: &TablesKeeper,
    clients: &[IpAddr],
    destination: SocketAddr,
) -> String {
    let state = cx.replica.state();
    let name = |client: IpAddr| {
        let sa = tables.policy(&tcp_flow(client, destination)?.reversed())?;
        let child = state.child(tables.slots.sender(sa.slot)?)?;
        let identity = identity_of(state.ike_sa(child.ike)?.state.as_bytes())?.to_string();
        let identity: String = identity.chars().take(limits::IGNORED_PEER_NAME_CHARS).collect();
        Some(format!("{identity} ({client}, connection {})", connection_of(child, state)))
    };

    let named = clients.iter().take(limits::IGNORED_PEERS_NAMED);
    let names: Vec<String> = named.map(|it| name(*it).unwrap_or_else(|| it.to_string())).collect();
    let more = if clients.len() > names.len() { " and further peers" } else { "" };
    format!("{}{more}", names.join(", "))
}
