//! The virtual CPU time of a node's controller.

use super::Setup;
use holdfast_datapath::WorkerCommand;
use holdfast_packet::Nanos;

/// The work that a simulated member's control thread has done since it was booted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ControllerWork {
    /// The number of committed reservations of ESP sequence numbers, inbound and outbound, that the
    /// control thread passed to its workers.
    pub grants: u64,
    /// The number of lookup tables that the control thread has published.
    pub publications: u64,
    /// The simulated CPU time that the control thread has used.
    pub busy_ns: u64,
}

/// The simulated CPU costs of a control thread's work, and the time until which that work occupies
/// it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ControllerTime {
    install_ns: u64,
    event_ns: u64,
    grant_ns: u64,
    pub(super) busy_until: Nanos,
    pub(super) work: ControllerWork,
}

impl ControllerTime {
    pub(super) fn new(setup: &Setup) -> Self {
        let Setup { load_us, event_ns, grant_ns, .. } = *setup;
        Self { install_ns: load_us.saturating_mul(1_000), event_ns, grant_ns, ..Self::default() }
    }

    /// Returns an idle simulated control thread with the same CPU costs.
    pub(super) fn restarted(self) -> Self {
        Self { busy_until: Nanos::ZERO, work: ControllerWork::default(), ..self }
    }

    /// Returns whether the simulation charges CPU time for any work of a member's control thread.
    pub(super) const fn has_costs(&self) -> bool {
        self.install_ns > 0 || self.grant_ns > 0 || self.meters_events()
    }

    /// Returns whether handling a worker's event costs simulated CPU time, so that events stay
    /// queued until the control thread is free.
    pub(super) const fn meters_events(&self) -> bool {
        self.event_ns > 0
    }

    pub(super) fn charge_event(&mut self, now: Nanos) {
        self.charge(now, self.event_ns);
    }

    pub(super) fn charge_command(&mut self, now: Nanos, command: &WorkerCommand) {
        match command {
            WorkerCommand::InstallOutbound { .. } => self.charge(now, self.install_ns),
            WorkerCommand::Grant { .. } | WorkerCommand::Allow(..) => {
                self.work.grants += 1;
                self.charge(now, self.grant_ns);
            }
            _ => {}
        }
    }

    fn charge(&mut self, now: Nanos, ns: u64) {
        self.busy_until = self.busy_until.max(now).plus_ns(ns);
        self.work.busy_ns += ns;
    }
}
