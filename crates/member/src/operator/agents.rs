//! Implements `holdfast target forget-agent`.

use super::targets::changeable_target;
use crate::member::Member;
use holdfast_api::{Failure, FailureCode};
use holdfast_cluster::Command;
use holdfast_packet::Nanos;

impl Member {
    /// Removes the record that the target `name` has an agent.
    pub(super) fn forget_agent(
        &mut self,
        now: Nanos,
        operator: u64,
        name: &str,
    ) -> Result<(), Failure> {
        let target = changeable_target(&self.cx, name)?;
        if !self.cx.replica.state().has_agent(target) {
            let message = format!("the cluster knows of no agent on target {name}");
            return Err(Failure::of(FailureCode::NoMatch, &message, "check the target's name"));
        }
        if self.is_agent_connected(now, target) {
            let message = format!("the agent on target {name} is still connected");
            let next_action = "run `systemctl disable --now holdfast-target` on the target first";
            return Err(Failure::of(FailureCode::Refused, &message, next_action));
        }
        let command = Command::SetAgent { target, installed: false };
        let text = format!("the cluster no longer expects an agent on target {name}");
        self.operations.propose_for(&mut self.cx, now, operator, &command, text)
    }
}
