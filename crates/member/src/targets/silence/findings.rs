//! The results of judging handshakes, as `holdfast status` shows them and standbys receive them.

use super::SilentBackends;
use crate::config::{Delivery, MemberConfig};
use crate::generated::{SilenceReport, SilentBackend};
use crate::limits;
use crate::plural::counted;
use holdfast_api::Problem;
use holdfast_cluster::TargetId;
use holdfast_datapath::TrialPermit;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The verdict on a backend that answers nobody at `destination`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Silent {
    pub(super) destination: SocketAddr,
    pub(super) answers_other_ports: bool,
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
}

impl Findings {
    pub(super) fn is_empty(&self) -> bool {
        self.silent.is_empty() && self.ignored.is_empty()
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
    }

    /// Describes a backend's silence with its likely cause, if it is silent.
    pub(super) fn problem(&self, config: &MemberConfig, backend: TargetId) -> Option<Problem> {
        let Silent { destination, answers_other_ports, .. } = self.silent.get(&backend)?;
        let (target, service) = config.backend(backend)?;
        let address = destination.ip();
        let mapped = config.addresses()?.mapped_ports.iter().find(|it| {
            it.port == destination.port() && it.service.is_none_or(|own| own == address)
        });
        let port = service.and_then(|it| it.target_port).or(mapped.map(|it| it.served));
        let port = port.unwrap_or(destination.port());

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
                format!("{setup} or GUE"),
                "run `holdfast-target status` on the target, and repeat its setup from docs/targets.md",
            ),
        };
        let service = service.map_or("default", |it| &it.name);
        Some(Problem::target_silent(&target.name, service, destination, cause, fix))
    }

    pub(super) fn notices(&self, config: &MemberConfig) -> Vec<Problem> {
        let notice = |it: &Ignored| {
            let (target, _) = config.backend(it.backend)?;
            Some(Problem::target_ignores_peers(&target.name, it.destination, &it.peers))
        };
        self.ignored.iter().filter_map(notice).collect()
    }

    pub(super) fn to_wire(&self) -> SilenceReport {
        let silent = self.silent.iter().map(|(backend, it)| SilentBackend {
            backend: backend.0,
            destination: it.destination.to_string(),
            answers_other_ports: it.answers_other_ports,
            is_avoided: it.permit.is_some(),
            peers: String::new(),
        });
        let ignoring = self.ignored.iter().map(|it| SilentBackend {
            backend: it.backend.0,
            destination: it.destination.to_string(),
            peers: it.peers.clone(),
            ..SilentBackend::default()
        });
        SilenceReport { silent: silent.collect(), ignoring: ignoring.collect() }
    }

    /// Returns the findings in the owner's report. Backends keep their permits, so that a repeated
    /// report changes nothing.
    pub(super) fn updated_by(&self, report: SilenceReport) -> Self {
        let silent = report.silent.iter().take(limits::SILENT_BACKENDS_MAX).filter_map(|it| {
            let backend = TargetId(it.backend);
            let permit = self.silent.get(&backend).and_then(|known| known.permit.clone());
            let silent = Silent {
                destination: it.destination.parse().ok()?,
                answers_other_ports: it.answers_other_ports,
                permit: it.is_avoided.then(|| permit.unwrap_or_default()),
            };
            Some((backend, silent))
        });
        let ignoring = report.ignoring.into_iter().take(limits::SERVICE_PROBLEMS_SHOWN);
        let ignored = ignoring.filter_map(|it| {
            let destination = it.destination.parse().ok()?;
            Some(Ignored { backend: TargetId(it.backend), destination, peers: it.peers })
        });
        Self { silent: silent.collect(), ignored: ignored.collect() }
    }
}
