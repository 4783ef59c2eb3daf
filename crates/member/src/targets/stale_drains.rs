//! Ends the drains of backends that were removed from their services, so that they neither pile up
//! nor apply to a target that is added again.

use crate::config::ServiceConfig;
use crate::context::Context;
use crate::limits;
use crate::targets::Targets;
use holdfast_cluster::{Command, TargetId};
use holdfast_packet::Nanos;
use std::collections::BTreeSet;

/// The backends that were removed from the configuration but are still marked as draining. Every
/// member keeps this list, so that a successor finishes clearing the marks.
#[derive(Debug, Default)]
pub(super) struct StaleDrains {
    backends: BTreeSet<TargetId>,
    next: Nanos,
}

impl Targets {
    /// Notes which backends of the previous load-balanced services (`before`) are still marked as
    /// draining although the configuration no longer has them.
    pub(super) fn find_stale_drains(&mut self, cx: &Context, before: &[ServiceConfig]) {
        let stale = &mut self.stale_drains.backends;
        let state = cx.replica.state();
        stale.retain(|id| state.is_draining(*id));
        stale.extend(backend_ids(before).filter(|id| state.is_draining(*id)));
        // A server that is removed together with its last service gets the same name when it returns.
        let hosts = before.iter().flat_map(|service| &service.backends).map(|it| it.target);
        stale.extend(hosts.filter(|id| state.is_draining(*id)));

        let targets = cx.config.targets().iter().map(|it| it.id);
        for id in backend_ids(cx.config.services()).chain(targets) {
            stale.remove(&id);
        }
    }

    /// Returns the time at which the owner (active node) next clears the draining marks of backends
    /// that were removed from the configuration.
    pub(crate) fn stale_drains_due(&self) -> Option<Nanos> {
        let StaleDrains { backends, next } = &self.stale_drains;
        (!backends.is_empty()).then_some(*next)
    }

    /// Proposes to clear the draining marks of backends that were removed from the configuration.
    /// `used` is this member's revision of the configuration: a later revision may have those
    /// backends again.
    pub(crate) fn end_stale_drains(&mut self, cx: &mut Context, now: Nanos, used: u64) {
        let StaleDrains { backends, next } = &mut self.stale_drains;
        *next = now.plus_ms(limits::STALE_DRAINS_PAUSE_MS);
        backends.retain(|id| cx.replica.state().is_draining(*id));
        if used < cx.replica.state().settings().generation() {
            return;
        }
        for target in backends.iter().copied().take(limits::STALE_DRAINS_PER_ROUND) {
            // A proposal that is refused or lost is repeated after the pause.
            let _proposed =
                cx.replica.propose(now, &Command::SetTarget { target, draining: false });
        }
    }
}

fn backend_ids(services: &[ServiceConfig]) -> impl Iterator<Item = TargetId> {
    services.iter().flat_map(|service| &service.backends).map(|backend| backend.id)
}
