//! Acts on changes of the machine's shared interfaces.

use super::{Controller, ControllerError};
use crate::common::log;
use crate::daemon::machine::Change;
use holdfast_member::{Input, Uplink};

impl Controller {
    pub(super) fn follow_machine(&mut self) -> Result<(), ControllerError> {
        let recorded = self.parts.member.state().membership().records().len();
        // The records are missing until the log has been applied.
        match self.parts.machine.poll(recorded != 1) {
            Some(Change::Continue(uplink @ Uplink { router, v6 }, absences)) => {
                absences.iter().for_each(|what| log::warn!(event = "waiting", "{what}"));
                self.parts.machine.absences = absences;
                let router = router.map(|it| it.to_string());
                let ipv6 = v6.map(|it| it.common.to_string());
                log::info!(router, ipv6, "using this machine's present network settings");
                self.handle(Input::Uplink(Box::new(uplink)))?;
            }
            Some(Change::Restart(reason)) if self.exit_at.is_none() => {
                log::warn!(
                    event = "machine_changed",
                    "{reason}; holdfastd restarts to follow the change"
                );
                self.restart_cause = Some(ControllerError::MachineChanged(reason));
                self.begin_shutdown();
            }
            _ => {}
        }
        Ok(())
    }
}
