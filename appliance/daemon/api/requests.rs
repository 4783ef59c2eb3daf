//! Connects the sockets and the audit log to [`Control`], which holds the open requests.

use super::audit::token_record;
use super::connection::State;
use super::{Access, Server, frame};
use crate::common::audit::{AuditResult, Caller, NameLookup};
use crate::daemon::settings::QueuedChange;
use holdfast_api::{FailureCode, ForwardedRequest, ResponseKind};
use holdfast_cluster::MemberId;
use holdfast_control::{Audit, Output, View};
use holdfast_member::{Discarded, OperatorReply, OperatorRequest};
use holdfast_packet::Nanos;
use mio::Token;
use std::io::Write;
use std::sync::Arc;

/// The place of the other members' messages in each queue of ready sockets. It is never registered.
pub(super) const INBOX: Token = Token(usize::MAX);

/// The client of an open request.
#[derive(Debug)]
pub(crate) struct Client {
    socket: Token,
    /// The number of the connection, which no later connection has.
    number: u64,
    user: NameLookup,
    /// The change that a token's request makes or previews.
    pub(crate) change: Option<Arc<QueuedChange>>,
}

impl holdfast_control::Client for Client {
    fn identity(&self) -> ForwardedRequest {
        self.user.identity()
    }

    fn is_identified(&self) -> bool {
        self.user.is_done()
    }
}

/// An output of [`Control`](holdfast_control::Control) that needs more of the daemon than the server.
#[derive(Debug)]
pub(crate) enum Task {
    Send(MemberId, Vec<u8>),
    Reply(u64, OperatorReply),
    LookUp(NameLookup),
    Discard(Discarded),
}

impl Server {
    /// Opens the request that has arrived on `socket`, and returns its ID.
    pub(super) fn open(&mut self, socket: Token) -> Option<u64> {
        let connection = self.clients.get_mut(&socket)?;
        let user = NameLookup::new(connection.caller);
        let client = Client { socket, number: connection.number, user, change: None };

        let id = self.control.open(client, connection.access);
        connection.state = State::Asking(id);
        Some(id)
    }

    /// Returns the ID of the client that waits for the response to `request`.
    #[must_use]
    pub fn client_of_request(&self, request: u64) -> Option<u64> {
        self.control.client(request).map(|(client, _)| client.number)
    }

    /// Returns the local process that waits for the response to `request`.
    #[must_use]
    pub fn caller_of_request(&self, request: u64) -> Option<Caller> {
        self.control.client(request).map(|(client, _)| client.user.caller)
    }

    /// Returns whether the client that sent `request` has not closed its socket since.
    pub fn is_awaited(&mut self, request: u64) -> bool {
        let client = self.control.client(request);
        let connection = client.and_then(|(client, _)| self.clients.get_mut(&client.socket));
        // A read could not tell a closed socket from one whose client has only finished sending.
        connection.is_some_and(|it| it.stream.write(&[]).is_ok())
    }

    /// Returns the request that this member is to carry out now. Otherwise the request has been
    /// answered, or passed to the owner.
    pub(crate) fn screen(
        &mut self,
        view: &View<'_>,
        id: u64,
        request: OperatorRequest,
    ) -> Option<OperatorRequest> {
        let request = self.control.screen(view, id, request);
        self.follow_control(view.now);
        request
    }

    /// Queues a message from another member.
    pub(crate) fn receive(&mut self, view: &View<'_>, from: MemberId, bytes: &[u8]) {
        self.control.receive(view.state, from, bytes);
        self.follow_control(view.now);
    }

    /// Advances the forwarded requests, and returns the tasks of this turn.
    pub(crate) fn advance(&mut self, view: &View<'_>) -> Vec<Task> {
        self.control.advance(view);
        self.control.exchange_indexes(view.now);
        self.follow_control(view.now);
        std::mem::take(&mut self.tasks)
    }

    pub(super) fn follow_control(&mut self, now: Nanos) {
        while let Some(output) = self.control.poll_output() {
            match output {
                Output::Queued(access) => self.queue(access).push(None, INBOX),
                Output::Refuse(id, failure) => self.answer(now, id, ResponseKind::Failure(failure)),
                Output::PassBack(id, frame, response) => {
                    if let Some(response) = response {
                        self.audit.respond(id, &response);
                        self.count_failure(&response);
                    }
                    self.deliver(now, id, frame);
                }
                Output::Audit(id, step) => self.audit_step(now, id, *step),
                Output::LookUp(id) => {
                    let client = self.control.client(id);
                    self.tasks.extend(client.map(|(client, _)| Task::LookUp(client.user.clone())));
                }
                Output::Send(to, bytes) => self.tasks.push(Task::Send(to, bytes)),
                Output::Reply(id, reply) => self.tasks.push(Task::Reply(id, reply)),
                Output::Discard(value) => self.tasks.push(Task::Discard(value)),
            }
        }
    }

    fn audit_step(&mut self, now: Nanos, id: u64, step: Audit) {
        match step {
            Audit::ForwardedTo(owner) => self.audit.note_forwarding(id, owner.0),
            Audit::ForwardedFrom(member, caller, request) => {
                self.audit.forwarded_request(now, id, member.0, &caller, &request);
            }
            Audit::Token { request, name, source, denial } => {
                let record = token_record(&request, name.as_deref(), &source);
                match denial {
                    Some(why) => {
                        self.audit.record(now, record.with_result(AuditResult::Denied, &why))
                    }
                    None => self.audit.begin(now, id, record),
                }
            }
        }
    }

    pub(super) fn count_failure(&mut self, response: &ResponseKind) {
        if let ResponseKind::Failure(failure) = response {
            let code = failure.known_code().map_or("unknown", FailureCode::name);
            *self.failures.entry(code).or_default() += 1;
        }
    }

    /// Answers a request, unless its client has gone. `now` is the time at which the controller began
    /// to build the answer.
    pub fn answer(&mut self, now: Nanos, request: u64, mut kind: ResponseKind) {
        self.control.amend(request, &mut kind);
        self.audit.respond(request, &kind);
        self.count_failure(&kind);
        self.answer_with_frame(now, request, frame(kind));
    }

    /// Answers a request like [`Self::answer`], with a response that [`frame`] has encoded.
    pub fn answer_with_frame(&mut self, now: Nanos, request: u64, mut frame: Vec<u8>) {
        self.control.add_provenance(now, request, &mut frame);
        self.deliver(now, request, frame);
    }

    fn deliver(&mut self, now: Nanos, request: u64, frame: Vec<u8>) {
        let receipt = self.audit.receipt(request);
        self.audit.finish(request, AuditResult::Ok, "");
        let Some((access, local)) = self.control.finish(request, frame) else { return };

        match (local, receipt) {
            (Some((client, frame)), None) => self.send(now, client.socket, frame),
            (Some((client, keys)), Some(receipt)) => {
                if let Some(it) = self.clients.get_mut(&client.socket) {
                    (it.state, it.last_active) = (State::Recording(receipt, keys), now);
                }
            }
            (None, _) => {}
        }
        self.charge_answer(now, access);
    }

    /// Charges for an answer that had to wait for workers or other members, and so is not part of a
    /// step.
    fn charge_answer(&mut self, now: Nanos, access: Access) {
        if self.step.is_none() {
            let ended = (self.clock)();
            self.queue(access).charge(now, ended);
        }
    }
}
