//! Carries out the outputs of the member's state machine, in their order.

use super::backlog::PendingCommand;
use super::{Controller, ControllerError};
use crate::common::clock;
use crate::daemon::settings::Task;
use holdfast_member::{MemberEvent, Output};
use holdfast_packet::Nanos;

impl Controller {
    /// Carries out all pending outputs of the member's state machine, such as messages to send and
    /// log writes.
    pub(super) fn execute_outputs(&mut self) -> Result<(), ControllerError> {
        self.enforce_revocations()?;
        self.commits.end(clock::now(), self.parts.member.state().applied());
        // This comes before the parsing of a new revision, which can outlast a short trial.
        self.parts.settings.prepare_rollback(self.parts.member.state().settings());
        self.update_lanes()?;
        while let Some(output) = self.parts.member.poll_output() {
            match output {
                Output::Lease(end) => self.set_lease(end),
                Output::SendMember { to, lane, bytes } => {
                    self.parts.transport.send(clock::now(), to.0, lane, bytes);
                }
                Output::Marks(order) => {
                    self.parts.marks.order(order).map_err(ControllerError::Marks)?
                }
                Output::Persist(batch) => {
                    let now = clock::now();
                    batch.entries.iter().for_each(|it| self.commits.begin(now, it.index));
                    self.parts.storage.write(batch);
                }
                Output::Worker { .. } if self.parts.workers.count() == 0 => {}
                Output::Worker { worker, command } => {
                    let probe = self.virtual_mac_probe(&command);
                    for command in [command].into_iter().chain(probe) {
                        self.backlog.push(PendingCommand::Command(worker, command));
                    }
                }
                Output::NotifyTarget { target, notice } => {
                    if let Some(agents) = &mut self.parts.agents {
                        agents.send(target, &notice);
                    }
                }
                Output::PublishTables(tables) => self.backlog.push(PendingCommand::Tables(tables)),
                Output::ReadSettings { purpose, settings, basis } => {
                    let request = self.reviews.request_for(purpose);
                    self.parts.settings.submit(Task::Read(purpose, settings, basis, request));
                }
                Output::Operator { id, reply } => self.handle_reply(id, reply),
                Output::Forward { id, order } => {
                    self.parts.server.control.forward_order(clock::now(), id, order);
                }
                Output::AskServer { ike, peer, question } => {
                    let now = clock::now();
                    match question.is_for_tls {
                        true => self.parts.public_key.submit_tls(ike, peer, question),
                        false => self.parts.radius.request_access(now, ike, peer, *question),
                    }
                    // The request may already have been answered.
                    self.has_pending_work = true;
                }
                Output::RunCrlJob(job) => self.parts.crls.run(job),
                Output::RunJob(job) => self.parts.public_key.run(job),
                Output::Disconnected { ticket, outcome } => {
                    self.parts.disconnects.conclude(ticket, outcome);
                }
                Output::ResolveName { name, has_failed } => {
                    self.parts.resolver.resolve(clock::now(), name, has_failed);
                }
                Output::Account(accounting) => {
                    self.parts.radius.account(clock::now(), *accounting);
                    self.has_pending_work = true;
                }
                Output::Others { others, retired } => self.connect_to(&others, &retired),
                Output::Discard(discarded) => self.parts.storage.discard(discarded),
                Output::Event(event) => {
                    match &event {
                        MemberEvent::OwnershipTaken { owner, .. } => {
                            self.parts.kernel_ports.announce(Some(owner.epoch));
                            self.parts.workers.set_owner(true);
                        }
                        MemberEvent::OwnershipLost { .. } => {
                            self.parts.kernel_ports.announce(None);
                            self.parts.workers.set_owner(false);
                        }
                        _ => {}
                    }
                    self.events.targets.follow(self.parts.member.state().settings());
                    self.events.write(clock::now(), event);
                }
                Output::Halt { reason } if self.storage_failed => {
                    return Err(ControllerError::Halted(reason));
                }
                Output::Halt { reason } => return Err(ControllerError::HaltedPermanently(reason)),
            }
        }
        self.flush_backlog()
    }

    /// Sets the expiry time of the ownership lease, until which the worker threads may forward
    /// traffic. A new lease is queued behind earlier commands to the workers, so that none forwards
    /// with state left from an earlier period as the active node. Extending or ending a lease takes
    /// effect at once.
    fn set_lease(&mut self, end: Nanos) {
        let begins = self.parts.lease.end() == Nanos::ZERO;
        match end {
            Nanos::ZERO => {
                self.backlog.end_lease();
                self.parts.lease.set(end);
            }
            end if begins => self.backlog.begin_lease(end),
            end => self.parts.lease.set(end),
        }
    }

    fn flush_backlog(&mut self) -> Result<(), ControllerError> {
        let parts = &mut self.parts;
        parts.tables.catch_up();
        let mut has_published = false;
        let give = |pending| match pending {
            PendingCommand::Command(worker, command) => parts
                .workers
                .send(worker, command)
                .map_err(|command| PendingCommand::Command(worker, command)),
            PendingCommand::Tables(tables) => {
                has_published = true;
                parts.tables.publish(tables);
                Ok(())
            }
            PendingCommand::Lease(end) => {
                parts.lease.set(end);
                parts.workers.wake();
                Ok(())
            }
        };
        self.backlog.flush(|worker| parts.workers.queued_commands(worker), give);
        if has_published {
            parts.workers.follow(&parts.tables.newest());
        }
        parts.workers.unsent_frames = self.backlog.dropped_frames;
        if self.backlog.has_overflowed() { Err(ControllerError::Backlog) } else { Ok(()) }
    }
}
