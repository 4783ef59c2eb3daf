//! The results of judging handshakes, as `holdfast status` shows them and standbys receive them.

use super::SilentBackends;
use super::direct::DirectFailure;
use crate::config::{Delivery, MemberConfig};
use crate::generated::{SilenceReport, SilentBackend, TargetMtu};
use crate::limits;
use crate::plural::counted;
use holdfast_api::Problem;
use holdfast_cluster::TargetId;
use holdfast_datapath::{TrialPermit, mark_overhead};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// The MTU that IPv6 requires, and below which a target is of little use.
const MTU_MIN: usize = 1_280;

/// The way in which a backend fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Symptom {
    /// It ignores the SYNs that other backends answer.
    Unanswered,
    /// It resets the connections.
    Reset,
    /// It answers neither peers nor probes, whatever the other backends do.
    Probed,
}

/// The verdict on a backend that answers nobody at `destination`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Silent {
    pub(super) destination: SocketAddr,
    pub(super) answers_other_ports: bool,
    pub(super) symptom: Symptom,
    /// The permit for trials; `None` while new flows are not to avoid the backend.
    pub(super) permit: Option<TrialPermit>,
}

/// The peers that a backend does not answer at `destination`, although that port works for others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ignored {
    pub(super) backend: TargetId,
    pub(super) destination: SocketAddr,
    pub(super) peers: String,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Findings {
    pub(super) silent: BTreeMap<TargetId, Silent>,
    pub(super) ignored: Vec<Ignored>,
    /// The failed paths of direct clients. They say nothing about the peers' path, so they make no
    /// backend silent.
    pub(super) direct: BTreeSet<DirectFailure>,
    /// The targets whose paths carry no packets of 1500 bytes, with their MTUs.
    pub(super) mtus: BTreeMap<TargetId, u16>,
}

impl Findings {
    pub(super) fn is_empty(&self) -> bool {
        self.silent.is_empty()
            && self.ignored.is_empty()
            && self.direct.is_empty()
            && self.mtus.is_empty()
    }

    pub(super) fn avoided(&self) -> SilentBackends {
        let permits = self.silent.iter().filter_map(|(id, it)| Some((*id, it.permit.clone()?)));
        SilentBackends(permits.collect())
    }

    pub(super) fn problems(&self, config: &MemberConfig, add: &mut impl FnMut(Problem)) {
        let shown = self.silent.keys().take(limits::SERVICE_PROBLEMS_SHOWN);
        shown.filter_map(|backend| self.problem(config, *backend)).for_each(&mut *add);
        if let more @ 1.. = self.silent.len().saturating_sub(limits::SERVICE_PROBLEMS_SHOWN) {
            add(Problem::more_service_problems(counted(more, "further silent target")));
        }

        let direct = self.direct.iter().filter_map(|it| it.problem(config));
        direct.take(limits::SERVICE_PROBLEMS_SHOWN).for_each(&mut *add);

        let has_ipv6 = config.addresses().is_some_and(|it| it.v6.is_some());
        let too_small = self.mtus.iter().filter_map(|(id, mtu)| {
            let (target, _) = config.backend(*id)?;
            let is_wrapped = has_ipv6 && target.delivery == Delivery::Marked;
            let needed = MTU_MIN + if is_wrapped { mark_overhead(target.address) } else { 0 };
            (usize::from(*mtu) < needed)
                .then(|| Problem::target_mtu_too_small(&target.name, mtu, needed))
        });
        too_small.take(limits::SERVICE_PROBLEMS_SHOWN).for_each(add);
    }

    /// Describes a backend's silence with its likely cause, if it is silent.
    pub(super) fn problem(&self, config: &MemberConfig, backend: TargetId) -> Option<Problem> {
        let Silent { destination, answers_other_ports, symptom, .. } = self.silent.get(&backend)?;
        let (target, service) = config.backend(backend)?;
        let (address, port) =
            (destination.ip(), super::port_on_target(config, service, *destination));

        let setup = format!(
            "it lacks the service address {address} or the return route to the peers, or a firewall drops port {port}"
        );
        let (cause, fix) = match target.delivery {
            _ if *answers_other_ports => (
                format!(
                    "a firewall drops port {port} or its server is overloaded, because other ports answer"
                ),
                "check the target's firewall and its server",
            ),
            Delivery::Nat => (
                format!(
                    "a firewall drops port {port} for the NAT addresses, or it has no route to them"
                ),
                "check the target's firewall and routes",
            ),
            Delivery::Clear => (setup, "repeat the target's setup from docs/targets.md"),
            Delivery::Marked => (
                match address.is_ipv6() {
                    true => format!(
                        "{setup} or GUE (UDP 6080), or it has an IPv6 reverse path filter, as firewalld does"
                    ),
                    false => format!("{setup} or GUE (UDP 6080)"),
                },
                "run `holdfast-target status` on the target, and repeat its setup from docs/targets.md",
            ),
        };
        let service = service.map_or("default", |it| &it.name);
        let name = &target.name;
        Some(match symptom {
            Symptom::Unanswered => Problem::target_silent(name, service, destination, cause, fix),
            Symptom::Reset => Problem::target_resets(name, service, destination, port),
            Symptom::Probed => Problem::target_path_failed(name, service, destination, cause, fix),
        })
    }

    pub(super) fn notices(&self, config: &MemberConfig) -> Vec<Problem> {
        let notice = |it: &Ignored| {
            let (target, _) = config.backend(it.backend)?;
            Some(Problem::target_ignores_peers(&target.name, it.destination, &it.peers))
        };
        let direct = self.direct.iter().filter_map(|it| it.notice(config));
        let direct = direct.take(limits::SERVICE_PROBLEMS_SHOWN);
        self.ignored.iter().filter_map(notice).chain(direct).collect()
    }

    pub(super) fn to_wire(&self) -> SilenceReport {
        let silent = self.silent.iter().map(|(backend, it)| SilentBackend {
            backend: backend.0,
            destination: it.destination.to_string(),
            answers_other_ports: it.answers_other_ports,
            is_avoided: it.permit.is_some(),
            resets: it.symptom == Symptom::Reset,
            is_probed: it.symptom == Symptom::Probed,
            is_direct: false,
            peers: String::new(),
        });
        let direct = self.direct.iter().map(|it| SilentBackend {
            backend: it.backend.0,
            destination: it.served.to_string(),
            is_direct: true,
            ..SilentBackend::default()
        });
        let ignoring = self.ignored.iter().map(|it| SilentBackend {
            backend: it.backend.0,
            destination: it.destination.to_string(),
            peers: it.peers.clone(),
            ..SilentBackend::default()
        });
        let mtus = self.mtus.iter().map(|(id, mtu)| TargetMtu { target: id.0, mtu: (*mtu).into() });
        SilenceReport {
            silent: silent.chain(direct).take(limits::SILENT_BACKENDS_MAX).collect(),
            ignoring: ignoring.collect(),
            mtus: mtus.collect(),
        }
    }

    /// Returns the findings in the owner's report. Backends keep their permits, so that a repeated
    /// report changes nothing.
    pub(super) fn updated_by(&self, report: SilenceReport) -> Self {
        let listed = |is_direct: bool| {
            let of_path = report.silent.iter().filter(move |it| it.is_direct == is_direct);
            of_path.take(limits::SILENT_BACKENDS_MAX)
        };
        let direct = listed(true).filter_map(|it| {
            let served = it.destination.parse().ok()?;
            Some(DirectFailure { backend: TargetId(it.backend), served })
        });
        let silent = listed(false).filter_map(|it| {
            let backend = TargetId(it.backend);
            let permit = self.silent.get(&backend).and_then(|known| known.permit.clone());
            let silent = Silent {
                destination: it.destination.parse().ok()?,
                answers_other_ports: it.answers_other_ports,
                symptom: match (it.resets, it.is_probed) {
                    (true, _) => Symptom::Reset,
                    (_, true) => Symptom::Probed,
                    _ => Symptom::Unanswered,
                },
                permit: it.is_avoided.then(|| permit.unwrap_or_default()),
            };
            Some((backend, silent))
        });
        let ignoring = report.ignoring.into_iter().take(limits::SERVICE_PROBLEMS_SHOWN);
        let ignored = ignoring.filter_map(|it| {
            let destination = it.destination.parse().ok()?;
            Some(Ignored { backend: TargetId(it.backend), destination, peers: it.peers })
        });
        let mtus = report.mtus.iter().take(limits::TARGETS_MAX);
        let mtus = mtus.filter_map(|it| Some((TargetId(it.target), it.mtu.try_into().ok()?)));
        Self {
            silent: silent.collect(),
            ignored: ignored.collect(),
            direct: direct.collect(),
            mtus: mtus.collect(),
        }
    }
}
