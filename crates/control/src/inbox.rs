//! Queues the messages of other members, so that the shell handles each within the share of its time
//! that belongs to the caller's kind of access.

use crate::wire::{Kind, LARGE_REQUEST_BYTES, Message};
use crate::{Access, Client, Control, Output};
use holdfast_cluster::limits::COMMAND_BYTES_MAX;
use holdfast_cluster::{MemberId, State};
use holdfast_member::OperatorRequest;
use holdfast_packet::Nanos;
use std::collections::VecDeque;

/// The number of received messages that may wait for each kind of access: one for each client of
/// several busy members.
const INBOX_MAX: usize = 512;

/// The number of messages that are remembered, because a second link delivers each one again.
const SEEN_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(crate) struct Inbox {
    /// The sender, the number and the kind of the latest messages, the newest first.
    seen: VecDeque<(MemberId, u64, Kind)>,
    waiting: VecDeque<(MemberId, Message)>,
}

impl<C: Client> Control<C> {
    /// Queues a message from another member. The sender of a dropped request reports a timeout.
    pub fn receive(&mut self, state: &State, from: MemberId, bytes: &[u8]) {
        let Some(message) = is_full_member(state, from).then(|| Message::decode(bytes)).flatten()
        else {
            return;
        };

        let (access, bytes_max) = match message.kind {
            Kind::IndexRequest | Kind::Index => return self.standing.receive(from, &message),
            Kind::Response | Kind::OrderResult => match self.awaiting(from, message.number) {
                Some((_, access)) => (access, usize::MAX),
                None => return,
            },
            Kind::Order { .. } => (Access::Full, COMMAND_BYTES_MAX),
            Kind::FullRequest => (Access::Full, LARGE_REQUEST_BYTES),
            Kind::ReaderRequest => (Access::ReadOnly, LARGE_REQUEST_BYTES),
            Kind::TokenRequest => (Access::Web, LARGE_REQUEST_BYTES),
        };

        let header = (from, message.number, message.kind);
        let Inbox { seen, waiting } = &mut self.inboxes[access as usize];
        if message.body.len() > bytes_max || waiting.len() >= INBOX_MAX || seen.contains(&header) {
            return;
        }
        seen.truncate(SEEN_MAX - 1);
        seen.push_front(header);
        self.enqueue(access, from, message);
    }

    pub(crate) fn enqueue(&mut self, access: Access, from: MemberId, message: Message) {
        self.inboxes[access as usize].waiting.push_back((from, message));
        self.outputs.push_back(Output::Queued(access));
    }

    /// Handles one received message, and returns the request for [`Self::screen`] that results from
    /// it, with its ID.
    pub fn poll_inbox(&mut self, now: Nanos, access: Access) -> Option<(u64, OperatorRequest)> {
        let waiting = &mut self.inboxes[access as usize].waiting;
        let (from, message) = waiting.pop_front()?;
        if !waiting.is_empty() {
            self.outputs.push_back(Output::Queued(access));
        }

        let (id, request) = match message.kind {
            Kind::Order { part, token } => {
                return self.accept_order(now, from, &message, part, token);
            }
            Kind::TokenRequest => self.accept_token_request(now, from, &message),
            Kind::FullRequest | Kind::ReaderRequest => {
                self.accept_command(now, from, access, &message)
            }
            Kind::Response | Kind::OrderResult => self.accept_response(now, from, message),
            Kind::IndexRequest | Kind::Index => None,
        }?;
        Some((id, OperatorRequest::Api(request)))
    }
}

/// Returns whether `member` is a full member. The thief of a witness must not be able to give commands,
/// list users or get a token.
fn is_full_member(state: &State, member: MemberId) -> bool {
    let is_full = state.membership().record(member).is_some_and(|it| !it.witness);
    is_full && state.revocations().members().all(|it| it != member)
}
