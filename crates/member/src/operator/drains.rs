//! Implements `drain` and `undrain`, of a whole target and of a target in one service.

use crate::member::Member;
use crate::operator::services::DEFAULT;
use crate::operator::targets::changeable_target;
use crate::{Backend, MemberConfig, ServiceConfig};
use holdfast_api::{
    Consent, Failure, FailureCode, Finding, FindingCode, ServiceDrain, SettingsPlan, Severity,
    quoted,
};
use holdfast_cluster::limits::DRAINING_TARGETS_MAX;
use holdfast_cluster::{Command, TargetId};
use holdfast_packet::Nanos;

impl Member {
    /// Starts or ends a drain in `service`, or in all services. Either cancels an earlier deadline.
    pub(super) fn drain(
        &mut self,
        now: Nanos,
        operator: u64,
        service: Option<&str>,
        request: &ServiceDrain,
    ) -> Result<(), Failure> {
        let ServiceDrain { target: name, draining, .. } = request;
        let backend = service.map(|it| find_backend(&self.cx.config, it, name)).transpose()?;
        let host = changeable_target(&self.cx, name)?;
        let target = backend.map_or(host, |(_, it)| it.id);

        let deadline_s = request.deadline_s.filter(|_| *draining);
        let state = match deadline_s {
            Some(in_s) => {
                format!("is draining; its remaining flows move to other targets in {in_s} s")
            }
            None if *draining && self.state().drain_deadline(target).is_some() => {
                "is draining; its drain deadline is cancelled".to_owned()
            }
            None if *draining => "is draining".to_owned(),
            None if target != host && self.state().is_draining(host) => {
                "is undrained, but the whole target drains until `holdfast target undrain`"
                    .to_owned()
            }
            None => match self.obstacle_of(now, backend.map(|(it, _)| it), target) {
                Some(why) => format!("is undrained, but is not healthy: {why}"),
                None => "is healthy, and accepts new flows".to_owned(),
            },
        };
        let place = service.map(|it| format!(" in service {it}")).unwrap_or_default();
        let text = format!("target {name}{place} {state}");

        if *draining {
            self.check_drain(now, target, request)?;
        }
        let command = match deadline_s {
            Some(in_s) => Command::DrainUntil {
                target,
                unix_s: self.ike.unix_s(now).saturating_add(in_s.into()),
            },
            None => Command::SetTarget { target, draining: *draining },
        };
        self.operations.propose_for(&mut self.cx, now, operator, &command, text)?;
        if let Some(change) = self.operations.changes.last_mut() {
            change.drains = draining.then_some(target);
        }
        Ok(())
    }

    /// Refuses a drain that exceeds the limit, or that stops a service without the operator's consent.
    fn check_drain(
        &self,
        now: Nanos,
        target: TargetId,
        request: &ServiceDrain,
    ) -> Result<(), Failure> {
        if self.state().draining().len() >= DRAINING_TARGETS_MAX {
            return Err(Failure::of(
                FailureCode::Refused,
                &format!("at most {DRAINING_TARGETS_MAX} drains can exist at the same time"),
                "end other drains, or drain whole targets instead of draining them in each service",
            ));
        }

        let pending: Vec<_> = self.operations.changes.iter().filter_map(|it| it.drains).collect();
        let services = self.services_emptied_by(now, target, &pending);
        let Some(first) = services.first() else { return Ok(()) };
        let what = format!(
            "{} is the last healthy target of service {first}, which would accept no new flows",
            request.target
        );
        let remedy = "repair or undrain another target of the service first";
        let finding = Finding::new(FindingCode::ServiceEmptied, Severity::Hazard, what, remedy)
            .about(services);

        let plan = SettingsPlan { findings: vec![finding], ..SettingsPlan::default() };
        Consent::to(request.accept.clone()).refusal(&plan).map_or(Ok(()), Err)
    }
}

/// Returns the backend that a drain command names.
fn find_backend<'a>(
    config: &'a MemberConfig,
    service: &str,
    target: &str,
) -> Result<(&'a ServiceConfig, Backend), Failure> {
    if service == DEFAULT {
        return Err(Failure::of(
            FailureCode::NotApplicable,
            "a target cannot be drained in the default service alone",
            "drain the whole target with `holdfast target drain`, or set its option default_service to false",
        ));
    }

    let look = "run `holdfast service list` to see the services and their targets";
    let not_found = |message: String| Failure::of(FailureCode::NotFound, &message, look);
    let found = config.services().iter().find(|it| it.name == service);
    let found =
        found.ok_or_else(|| not_found(format!("there is no service {}", quoted(&service))))?;
    let id = config.targets().iter().find(|it| it.name == target).map(|it| it.id);
    let backend = found.backends.iter().find(|it| Some(it.target) == id);
    let backend = backend.ok_or_else(|| {
        not_found(format!("service {} has no target {}", quoted(&service), quoted(&target)))
    })?;
    Ok((found, *backend))
}
