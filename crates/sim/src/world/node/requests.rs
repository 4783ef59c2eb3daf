//! The daemon's plumbing around [`Control`]: the requests of local clients, and their forwarding.

use super::{Node, NodeOutputs, SentMessage};
use holdfast_api::{
    ChangeSettings, Failure, FailureCode, ForwardedRequest, RequestKind, Response, ResponseKind,
};
use holdfast_control::{Access, Control, Output, View, frame};
use holdfast_member::{
    Input, Member, OperatorReply, OperatorRequest, RequestedSettings, SettingsRequest, testing,
};
use holdfast_packet::Nanos;
use holdfast_replica::Lane;
use prost::Message;
use std::collections::{BTreeMap, VecDeque};

/// A simulated client, with the number that [`crate::world::World::call`] has returned for it.
#[derive(Debug)]
pub(super) struct Client(u64);

impl holdfast_control::Client for Client {
    fn identity(&self) -> ForwardedRequest {
        ForwardedRequest::default()
    }

    fn is_identified(&self) -> bool {
        true
    }
}

/// The management requests of one simulated daemon process.
#[derive(Debug, Default)]
pub(super) struct Requests {
    pub(super) control: Control<Client>,
    /// The requests that the controller has not read yet.
    calls: VecDeque<(Client, Access, RequestKind)>,
    responses: BTreeMap<u64, ResponseKind>,
    /// Whether a client has called. Only then does a standby ask for the owner's index, which would
    /// otherwise add messages to every simulation.
    has_clients: bool,
}

fn view_of(member: &Member, now: Nanos) -> View<'_> {
    View::of(member, now, testing::unix_s(member, now))
}

/// Converts a change of single settings. The simulator's notation has no digests to replace.
fn settings_request(change: ChangeSettings) -> SettingsRequest {
    let is_plan = change.is_dry_run();
    let texts =
        change.settings.into_iter().map(|it| (it.name, it.text.map(|it| it.as_bytes().into())));
    SettingsRequest {
        is_plan,
        confirm_within_s: change.confirm_within_s,
        ..SettingsRequest::new(RequestedSettings::Some(texts.collect()), change.note)
    }
}

impl Node {
    pub(crate) fn call(&mut self, number: u64, access: Access, request: RequestKind) {
        self.requests.has_clients = true;
        self.requests.calls.push_back((Client(number), access, request));
    }

    pub(crate) fn take_response(&mut self, number: u64) -> Option<ResponseKind> {
        self.requests.responses.remove(&number)
    }

    /// Returns the commands and the other members' orders that [`Control`] has let through to the
    /// member, across all boots.
    #[must_use]
    pub fn commands(&self) -> &[OperatorRequest] {
        &self.commands
    }

    /// Handles one input, which is either for [`Control`] or for the member.
    pub(super) fn handle_input(&mut self, local: Nanos, input: Input) {
        match input {
            Input::MemberMessage { from, bytes } if holdfast_control::is_message(&bytes) => {
                self.requests.has_clients |= bytes.starts_with(b"I");
                self.requests.control.receive(self.member.state(), from, &bytes);
            }
            input => self.member.handle(local, input),
        }
    }

    /// Serves the clients and the other members' requests. Returns whether the member has new input.
    pub(super) fn serve_requests(&mut self, now: Nanos, outputs: &mut NodeOutputs) -> bool {
        let (local, inputs) = (self.clock.read(now), self.inbox.len());
        while let Some((client, access, request)) = self.requests.calls.pop_front() {
            if let Err(failure) = access.check(&request) {
                self.requests.responses.insert(client.0, ResponseKind::Failure(failure));
                continue;
            }
            let id = self.requests.control.open(client, access);
            self.screen(local, id, OperatorRequest::Api(request));
        }

        let Requests { control, has_clients, .. } = &mut self.requests;
        if *has_clients || control.poll_timeout().is_some() {
            control.advance(&view_of(&self.member, local));
        }
        if *has_clients {
            control.exchange_indexes(local);
        }

        while let Some(output) = self.requests.control.poll_output() {
            match output {
                Output::Send(to, bytes) => {
                    let addresses = self.others.get(&to).cloned().unwrap_or_default();
                    outputs.messages.push(SentMessage { to, lane: Lane::Append, bytes, addresses });
                }
                Output::Queued(access) => {
                    let control = &mut self.requests.control;
                    control.observe(&view_of(&self.member, local));
                    if let Some((id, request)) = control.poll_inbox(local, access) {
                        self.screen(local, id, request);
                    }
                }
                Output::Refuse(id, failure) => {
                    self.reply(local, id, OperatorReply::Refused(failure))
                }
                Output::Reply(id, reply) => self.reply(local, id, reply),
                Output::PassBack(id, frame, _) => self.finish(id, frame),
                Output::LookUp(_) | Output::Audit(..) | Output::Discard(_) => {}
            }
        }
        self.inbox.len() > inputs
    }

    fn screen(&mut self, local: Nanos, id: u64, request: OperatorRequest) {
        let view = view_of(&self.member, local);
        let Some(request) = self.requests.control.screen(&view, id, request) else { return };

        let request = match request {
            OperatorRequest::Api(RequestKind::ChangeSettings(change)) => {
                if let Err(failure) = self.requests.control.check_caller(&view, id) {
                    return self.reply(local, id, OperatorReply::Refused(failure));
                }
                OperatorRequest::ChangeSettings(Box::new(settings_request(change)))
            }
            request => request,
        };
        if !matches!(&request, OperatorRequest::Api(it) if it.only_reads()) {
            self.commands.push(request.clone());
        }
        self.inbox.push_back(Input::Operator { id, request });
    }

    /// Passes a reply to whoever has made the request `id`.
    pub(super) fn reply(&mut self, local: Nanos, id: u64, reply: OperatorReply) {
        let control = &mut self.requests.control;
        let Some(reply) = control.answer_order(id, reply) else { return };
        if !control.is_open(id) {
            self.replies.insert(id, reply);
            return;
        }

        let mut response = match reply {
            OperatorReply::Done(done) => ResponseKind::Done(done),
            OperatorReply::Refused(failure) => ResponseKind::Failure(failure),
            OperatorReply::Response(response) => response,
            _ => {
                let message = "only the daemon can complete this reply";
                ResponseKind::Failure(Failure::of(FailureCode::Unsupported, message, "use `ask`"))
            }
        };
        control.observe(&view_of(&self.member, local));
        control.amend(id, &mut response);
        let mut frame = frame(response);
        control.add_provenance(local, id, &mut frame);
        self.finish(id, frame);
    }

    fn finish(&mut self, id: u64, frame: Vec<u8>) {
        let Some((_, Some((client, frame)))) = self.requests.control.finish(id, frame) else {
            return;
        };
        let response = frame.get(size_of::<u32>()..).and_then(|it| Response::decode(it).ok()?.kind);
        self.requests.responses.extend(response.map(|it| (client.0, it)));
    }
}
