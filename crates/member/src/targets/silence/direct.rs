//! Probes each target on the path that direct clients take.
//!
//! Nothing is learned from these clients' handshakes, because unauthenticated clients must cause no
//! work here and direct return hides the answers. The paths therefore follow from the configuration.
//!
//! | Delivery      | The SYN goes                                   | It shows that the target            |
//! |---------------|------------------------------------------------|-------------------------------------|
//! | NAT           | from `direct_nat` to the target's address      | admits and reaches the NAT address  |
//! | direct return | from the inside address to the service address | holds that address and serves at it |
//!
//! Its source port is 500, which no NAT mapping has. A failure moves no flow and takes no target from
//! the peers. It is only a notice if a target that serves all its clients could cause it too.

use super::findings::Findings;
use super::port_on_target;
use super::schedule::{Schedule, longest_due};
use crate::config::{Delivery, MemberConfig, ServiceConfig, TargetConfig};
use crate::limits;
use crate::member::Member;
use holdfast_api::Problem;
use holdfast_cluster::TargetId;
use holdfast_packet::path_test::{self, Answer};
use holdfast_packet::udp::PORT_IKE;
use holdfast_packet::{Nanos, Side, frame};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// The addresses of a probe. Services with equal ends share one, because a target would reset two
/// handshakes between the same ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ends {
    /// The next hop to the target.
    hop: IpAddr,
    source: SocketAddr,
    destination: SocketAddr,
}

/// The backends that a path serves.
#[derive(Debug, Default)]
struct Users {
    /// Each backend, with the address and port that its clients connect to.
    backends: Vec<(TargetId, SocketAddr)>,
    /// Whether a reset is a failure, because a server must listen on the port.
    needs_listener: bool,
}

impl Users {
    /// Returns the failures that a failure of the path stands for.
    fn failures(&self) -> impl Iterator<Item = DirectFailure> {
        self.backends.iter().map(|&(backend, served)| DirectFailure { backend, served })
    }
}

/// A backend that answers no probe for the service address and port `served`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DirectFailure {
    pub(super) backend: TargetId,
    pub(super) served: SocketAddr,
}

impl DirectFailure {
    /// Describes the failure, if the clients must fail too.
    pub(super) fn problem(&self, config: &MemberConfig) -> Option<Problem> {
        self.describe(config).and_then(|(problem, is_certain)| is_certain.then_some(problem))
    }

    /// Describes the failure, if a firewall may drop nothing but the probes.
    pub(super) fn notice(&self, config: &MemberConfig) -> Option<Problem> {
        self.describe(config).and_then(|(notice, is_certain)| (!is_certain).then_some(notice))
    }

    fn describe(&self, config: &MemberConfig) -> Option<(Problem, bool)> {
        let (target, Some(service)) = config.backend(self.backend)? else { return None };
        let (address, port) =
            (self.served.ip(), port_on_target(config, Some(service), self.served));
        let source = config.traffic.as_ref()?.direct_probe_source(service, target, address)?;
        let fix = match target.delivery {
            Delivery::Nat => format!(
                "let the target's firewall admit {source} on port {port}, and check the target's route to that address"
            ),
            Delivery::Clear | Delivery::Marked => format!(
                "give the target the address {address} as in docs/targets.md, let its server listen there, and let its firewall admit {source} on port {port}"
            ),
        };

        let is_clients_source = target.delivery == Delivery::Nat
            || service.direct.as_ref()?.from.iter().any(|it| it.contains(source));
        let is_certain = is_clients_source && is_single_port(service, self.served.port());
        let (target, service) = (&target.name, &service.name);
        let problem = match is_certain {
            true => Problem::direct_path_failed(target, service, source, fix),
            false => Problem::direct_path_unverified(target, service, source, fix),
        };
        Some((problem, is_certain))
    }
}

/// Returns whether a service lists `port` alone. A server need not listen on every port of a range.
fn is_single_port(service: &ServiceConfig, port: u16) -> bool {
    service.ports.contains(&(port, port))
}

#[derive(Debug)]
struct Path {
    users: Users,
    /// The number of all its probes, so that a repeated SYN continues the target's handshake.
    number: u16,
    schedule: Schedule,
}

/// The owner's tests of the paths of direct clients.
#[derive(Debug)]
pub(super) struct DirectProber {
    paths: BTreeMap<Ends, Path>,
    number: u16,
    /// The failures under the previous owner, until the first round.
    inherited: BTreeSet<DirectFailure>,
}

impl DirectProber {
    pub(super) fn inherit(findings: &Findings) -> Self {
        Self { paths: BTreeMap::new(), number: 0, inherited: findings.direct.clone() }
    }

    /// Replaces the paths with those that are `wanted`, and returns the probes that are due.
    fn next_round(&mut self, now: Nanos, wanted: BTreeMap<Ends, Users>) -> Vec<(Ends, u16)> {
        let mut before = std::mem::take(&mut self.paths);
        let inherited = std::mem::take(&mut self.inherited);
        for (ends, users) in wanted {
            let has_failed = users.failures().any(|it| inherited.contains(&it));
            let path = before.remove(&ends).unwrap_or_else(|| {
                self.number = self.number.wrapping_add(2);
                let misses = if has_failed { limits::TARGET_PROBE_MISSES } else { 0 };
                let schedule = Schedule { due: now, misses };
                Path { users: Users::default(), number: self.number, schedule }
            });
            self.paths.insert(ends, Path { users, ..path });
        }

        let all = self.paths.iter().map(|(ends, it)| (it.schedule.due, *ends));
        let due = longest_due(all.filter(|(due, _)| *due <= now));

        let mut probes = Vec::new();
        for ends in due {
            let Some(path) = self.paths.get_mut(&ends) else { continue };
            path.schedule.count_round(now, true);
            probes.push((ends, path.number));
        }
        probes
    }

    /// Takes in an answer, and returns the paths on which it may have left a handshake open.
    fn on_answer(&mut self, now: Nanos, answer: Answer) -> Vec<Ends> {
        let mut candidates = Vec::new();
        for (ends, path) in self.paths.iter_mut().filter(|(it, _)| it.source == answer.to) {
            if path.number.wrapping_add(1) == answer.number {
                if answer.is_accepted || !path.users.needs_listener {
                    path.schedule.rest(now);
                }
                candidates = vec![*ends];
                break;
            }
            // An unknown number is that of a previous owner's handshake, which blocks its path.
            if path.schedule.misses > 0 && candidates.len() < limits::TARGET_PROBES_PER_ROUND {
                candidates.push(*ends);
            }
        }
        if answer.is_accepted { candidates } else { Vec::new() }
    }

    /// Returns the backends whose paths have failed.
    pub(super) fn failures(&self) -> BTreeSet<DirectFailure> {
        let failed = self.paths.values().filter(|it| it.schedule.has_failed());
        failed.flat_map(|it| it.users.failures()).take(limits::SILENT_BACKENDS_MAX).collect()
    }
}

/// Returns the paths to the backends for which `is_open` holds.
fn wanted_paths(
    config: &MemberConfig,
    is_open: impl Fn(TargetId, &TargetConfig) -> bool,
) -> BTreeMap<Ends, Users> {
    let mut wanted: BTreeMap<Ends, Users> = BTreeMap::new();
    let Some(traffic) = &config.traffic else { return wanted };
    let mut services = config.services().iter().filter(|it| it.direct.is_some()).peekable();
    if services.peek().is_none() {
        return wanted;
    }

    let targets: BTreeMap<_, _> = config.targets().iter().map(|it| (it.id, it)).collect();
    let mut room = limits::DIRECT_PATHS_MAX;
    for service in services {
        let single = service.ports.iter().find(|(first, last)| first == last);
        let Some((port, _)) = single.or(service.ports.first()) else { continue };

        for served in service.direct_addresses().map(|it| SocketAddr::new(it, *port)) {
            let port = port_on_target(config, Some(service), served);
            let paths = service.backends.iter().filter_map(|backend| {
                let target = *targets.get(&backend.target)?;
                let source = traffic.direct_probe_source(service, target, served.ip())?;
                let to =
                    if target.delivery == Delivery::Nat { target.address } else { served.ip() };
                let ends = Ends {
                    hop: target.hop(),
                    source: SocketAddr::new(source, PORT_IKE),
                    destination: SocketAddr::new(to, port),
                };
                is_open(backend.id, target).then_some((ends, backend.id))
            });

            for (ends, backend) in paths.take(room) {
                let users = wanted.entry(ends).or_default();
                users.backends.push((backend, served));
                users.needs_listener |= single.is_some();
                room -= 1;
            }
        }
    }
    wanted
}

impl Member {
    /// Sends the next round of probes on the paths of direct clients.
    pub(super) fn probe_direct_paths(&mut self, now: Nanos) {
        let Self { cx, tables, networks, succession, targets, .. } = self;
        let Some(sampling) = &mut targets.silence.sampling else { return };
        // While the addresses are elsewhere, so are the answers.
        let is_on = cx.config.addresses().is_some_and(|it| it.probes.paths)
            && cx.is_active_owner(now)
            && succession.unmoved_addresses(cx).is_empty();

        let services = tables.balancer.services();
        let wanted = wanted_paths(&cx.config, |backend, target| {
            is_on
                && services.backend(backend.0).is_some_and(|it| it.weight > 0)
                && networks.target(target.hop()).is_some()
        });
        for (ends, number) in sampling.direct.next_round(now, wanted) {
            self.send_direct_probe(ends, path_test::syn(ends.source, ends.destination, number, 0));
        }
    }

    /// Handles a target's answer to such a probe, and resets the connection that it has accepted.
    pub(super) fn on_direct_answer(&mut self, now: Nanos, answer: Answer) {
        let Some(sampling) = &mut self.targets.silence.sampling else { return };
        for ends in sampling.direct.on_answer(now, answer) {
            let reset = path_test::reset(ends.source, ends.destination, answer.number);
            self.send_direct_probe(ends, reset);
        }
    }

    fn send_direct_probe(&mut self, ends: Ends, packet: Option<Vec<u8>>) {
        let Some((packet, hop)) = packet.zip(self.networks.target(ends.hop)) else { return };
        let [v4, v6] = self.cx.config.floating_macs(Side::Inside);
        let own = if ends.source.is_ipv4() { v4 } else { v6 };

        self.cx.out.transmit(Side::Inside, frame::ethernet_frame(hop, own, &packet).into());
    }
}
