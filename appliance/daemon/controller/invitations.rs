//! Carries out the tasks of the threads that serve invitations.

use super::{Controller, ControllerError};
use crate::common::clock;
use crate::daemon::invitations::{Task, View};
use holdfast_member::Input;

/// The maximum number of tasks in one iteration of the event loop. Each takes microseconds.
const TASKS_MAX: usize = 8;

impl Controller {
    pub(super) fn handle_invitation_tasks(&mut self) -> Result<(), ControllerError> {
        for _ in 0..TASKS_MAX {
            let Some(task) = self.parts.invitations.poll() else { return Ok(()) };
            match task {
                Task::View(reply) => {
                    let member = &self.parts.member;
                    let _timed_out = reply.try_send(View {
                        membership: member.state().membership().clone(),
                        settings: member.state().settings().active().clone(),
                        is_owner: member.is_active_owner(clock::now()),
                    });
                }
                Task::Request(request, reply) => {
                    let id = self.parts.invitations.register(reply);
                    self.handle(Input::Operator { id, request: *request })?;
                }
                Task::Audit(record) => self.parts.server.audit.record(clock::now(), *record),
            }
        }
        self.has_pending_work = true;
        Ok(())
    }
}
