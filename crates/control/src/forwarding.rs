//! Takes a request or an order to the owner, and brings the response back.
//!
//! ```text
//!   Unsent or Sending --> Sent --the owner's response--> Held --this member has caught up--> done
//! ```
//!
//! The response to a change waits until this member has applied the change, so that the user's next
//! request sees its effect. For a token's request that this member carries out itself, the owner
//! responds with a `Done` that has the token's name and the owner's applied index.

use crate::request::{Caller, Request, Stage};
use crate::tokens::Bearer;
use crate::wire::{Kind, Message, provenance_in, response_in, short_response_in};
use crate::{Access, Authority, Client, Control, Output, View, no_owner};
use holdfast_api::{
    Done, Failure, FailureCode, FailureKind, ForwardedRequest, Place, RequestKind, ResponseKind,
    Timeout, WithToken,
};
use holdfast_cluster::MemberId;
use holdfast_member::limits::{
    INITIATE_TIMEOUT_MS, SETTINGS_PART_PAUSE_MS, SETTINGS_REQUEST_TIMEOUT_MS,
};
use holdfast_member::{OperatorReply, Order};
use holdfast_packet::Nanos;
use prost::Message as _;
use zeroize::Zeroize;

/// The time for a commit or a switchover.
const COMMIT_TIMEOUT_MS: u64 = 10_000;

/// The time for a response that needs no other machine, for the response of an owner that has been
/// replaced, and for catching up after a command. It is shorter than the CLI's timeout for queries.
const SHORT_TIMEOUT_MS: u64 = 4_000;

/// The time after which a command is sent without the names of its user.
const LOOKUP_TIMEOUT_MS: u64 = 1_000;

/// The number of pages that a member awaits at once for each kind of access. Pages share a
/// connection with the log, whose commits must not wait behind megabytes.
const PAGES_MAX: usize = 2;

const fn timeout_ms(timeout: Timeout) -> u64 {
    match timeout {
        Timeout::Query => SHORT_TIMEOUT_MS,
        Timeout::Commit => COMMIT_TIMEOUT_MS,
        Timeout::Vote => SETTINGS_REQUEST_TIMEOUT_MS,
        Timeout::Peer => INITIATE_TIMEOUT_MS + SHORT_TIMEOUT_MS,
    }
}

/// The state of a request that this member passes to the owner.
#[derive(Debug)]
pub(crate) struct Forwarding {
    owner: MemberId,
    number: u64,
    /// The kind of access whose share of the time pays for the messages.
    share: Access,
    until: Nanos,
    purpose: Purpose,
    progress: Progress,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "few requests are forwarded at a time")]
enum Purpose {
    /// The owner checks the token for this request.
    Check(RequestKind, WithToken),
    /// The owner sends a page of a list.
    Page,
    /// The owner makes a change.
    Change { awaits_log: bool },
    /// The owner changes the configuration as this member has prepared it.
    Order(Box<Order>),
}

#[derive(Debug)]
enum Progress {
    /// The encoded request waits for its turn, or until `send_by` for the names of its user.
    Unsent {
        request: Vec<u8>,
        send_by: Option<Nanos>,
    },
    /// The part of an order with this index is sent at `due`.
    Sending {
        part: u32,
        due: Nanos,
    },
    Sent,
    /// The frame of the owner's response waits until this member has caught up.
    Held(Awaited, Vec<u8>),
}

/// The point in the log that this member must reach before it acts on a response.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Awaited {
    Entry(u64),
    Revision(u64),
}

impl Purpose {
    /// Classifies a request, and removes the texts of settings, which the owner's check does not need.
    fn of(request: &mut RequestKind) -> Self {
        match request {
            RequestKind::WithToken(wrapped) => match wrapped.inner() {
                Some(inner) if inner.route().place.is_here_for_tokens() => {
                    let mut outline = inner.clone();
                    if let RequestKind::ChangeSettings(change) = &mut outline {
                        change.settings.iter_mut().for_each(|it| it.text.zeroize());
                    }
                    wrapped.request.zeroize();
                    wrapped.request = encoded(outline);
                    Self::Check(inner, wrapped.clone())
                }
                Some(inner) if !inner.only_reads() => Self::Change { awaits_log: false },
                _ => Self::Page,
            },
            // A member that applies its own removal exits, and would never answer.
            RequestKind::ChangeMembers(it) => Self::Change { awaits_log: it.remove.is_none() },
            request if request.only_reads() => Self::Page,
            request => Self::Change { awaits_log: request.route().place == Place::Owner },
        }
    }

    fn awaited(&self, frame: &[u8]) -> Option<Awaited> {
        let operation = || match short_response_in(frame)? {
            ResponseKind::Done(done) => Some(done.operation),
            _ => None,
        };

        match self {
            Self::Check(request, _) if request.route().place == Place::HereWhenCurrent => {
                operation().map(Awaited::Entry)
            }
            Self::Change { awaits_log: true } => {
                provenance_in(frame).map(|it| Awaited::Entry(it.applied_index))
            }
            Self::Order(_) => operation().map(Awaited::Revision),
            Self::Check(..) | Self::Change { awaits_log: false } | Self::Page => None,
        }
    }
}

fn encoded(request: RequestKind) -> Vec<u8> {
    holdfast_api::Request { kind: Some(request) }.encode_to_vec()
}

impl Forwarding {
    pub(crate) fn due(&self) -> Nanos {
        match self.progress {
            Progress::Unsent { send_by: Some(due), .. } | Progress::Sending { due, .. } => {
                due.min(self.until)
            }
            _ => self.until,
        }
    }

    /// Returns whether the response still matters when the client has gone: the audit log needs the
    /// result of a change, and a page that is on its way counts towards [`PAGES_MAX`].
    pub(crate) const fn outlives_client(&self) -> bool {
        !matches!(self.purpose, Purpose::Check(..))
            && !matches!(self.progress, Progress::Unsent { .. })
    }

    /// Returns whether the owner may have carried out a command.
    const fn is_open(&self) -> bool {
        matches!(self.purpose, Purpose::Change { .. })
            && !matches!(self.progress, Progress::Unsent { .. })
    }

    /// Shortens the wait for a member that is no longer the owner.
    fn follow_owner(&mut self, view: &View<'_>) {
        let is_replaced = match (&self.purpose, &self.progress) {
            (Purpose::Order(_), Progress::Held(..)) => false,
            // The log tells whether an order has taken effect, so only the log ends the wait.
            (Purpose::Order(order), _) => view.state.owner() != Some(order.owner),
            _ => view.authority != Authority::Member(self.owner),
        };

        if is_replaced {
            // The response to a switchover comes from a member that is no longer the owner.
            let grace_ms = if self.is_open() { SHORT_TIMEOUT_MS } else { 0 };
            self.until = self.until.min(view.now.plus_ms(grace_ms));
        }
    }
}

impl<C: Client> Request<C> {
    /// Returns the next message for the owner, if it is due. No message is returned twice.
    fn poll_message(&mut self, now: Nanos) -> Option<Result<Message, Failure>> {
        let Stage::Forwarded(forwarding) = &mut self.stage else { return None };
        let Forwarding { number, share, purpose, progress, .. } = &mut **forwarding;

        let (kind, body) = match (&mut *progress, purpose, &self.caller) {
            (Progress::Unsent { request, send_by }, _, Caller::Client(client))
                if send_by.is_none_or(|it| it <= now || client.is_identified()) =>
            {
                let request = std::mem::take(request);
                *progress = Progress::Sent;
                let wrap = |request| ForwardedRequest { request, ..client.identity() };
                match share {
                    Access::Web => (Kind::TokenRequest, Ok(request)),
                    Access::Full => (Kind::FullRequest, Ok(wrap(request).encode_to_vec())),
                    Access::ReadOnly => (Kind::ReaderRequest, Ok(wrap(request).encode_to_vec())),
                }
            }
            (&mut Progress::Sending { part, due }, Purpose::Order(order), _) if due <= now => {
                let body = order.take_part();
                let due = now.plus_ms(SETTINGS_PART_PAUSE_MS);
                *progress = match order.is_taken() {
                    true => Progress::Sent,
                    false => Progress::Sending { part: part + 1, due },
                };
                (Kind::Order { part, token: self.token.as_ref().map(|it| it.digest) }, body)
            }
            _ => return None,
        };
        Some(body.map(|body| Message::new(kind, *number, body)))
    }
}

impl<C: Client> Control<C> {
    /// Passes a client's request to the owner.
    pub(crate) fn forward(
        &mut self,
        now: Nanos,
        id: u64,
        owner: MemberId,
        mut request: RequestKind,
    ) -> Result<(), Failure> {
        // Another member's request has no client here, so two members cannot pass it back and forth.
        let (_, access) = self.client(id).ok_or_else(no_owner)?;
        let route = request.route();
        let share = if route.place == Place::OwnerOnly { Access::Web } else { access };

        let needs_names = share == Access::Full && !request.only_reads();
        self.outputs.extend(needs_names.then_some(Output::LookUp(id)));
        let send_by = needs_names.then(|| now.plus_ms(LOOKUP_TIMEOUT_MS));

        let purpose = Purpose::of(&mut request);
        let progress = Progress::Unsent { request: encoded(request), send_by };
        let (number, until) = (self.next_number(now), now.plus_ms(timeout_ms(route.timeout)));
        self.begin(id, Forwarding { owner, number, share, until, purpose, progress });
        Ok(())
    }

    /// Passes the order that the member has prepared for the request `id` to the owner. The result
    /// comes as an [`Output::Reply`].
    pub fn forward_order(&mut self, now: Nanos, id: u64, order: Box<Order>) {
        let mut forwarded = self.requests.values().filter_map(Request::forwarding);
        let is_busy =
            forwarded.any(|it| matches!(it.progress, Progress::Sending { part: 1.., .. }));
        if is_busy && order.revision().is_some() {
            let failure = Failure::temporary("another configuration change is in progress");
            return self.reply(id, order, OperatorReply::Refused(failure));
        }

        let forwarding = Forwarding {
            owner: order.owner.member,
            number: self.next_number(now),
            share: Access::Full,
            until: now.plus_ms(timeout_ms(Timeout::Vote)),
            purpose: Purpose::Order(order),
            progress: Progress::Sending { part: 0, due: now },
        };
        self.begin(id, forwarding);
    }

    /// Returns a new number. The clock keeps a restarted daemon from repeating one, to which a late
    /// response could belong.
    fn next_number(&mut self, now: Nanos) -> u64 {
        self.last_number = self.last_number.saturating_add(1).max(now.0);
        self.last_number
    }

    fn begin(&mut self, id: u64, forwarding: Forwarding) {
        let own = || Request::new(Caller::Nobody, Access::Full);
        self.requests.entry(id).or_insert_with(own).stage = Stage::Forwarded(Box::new(forwarding));
    }

    /// Ends the forwarding of the request `id`, which stays open if a client waits for it.
    fn end(&mut self, id: u64) -> Option<Box<Forwarding>> {
        let request = self.requests.get_mut(&id)?;
        let stage = std::mem::replace(&mut request.stage, Stage::Here);
        if matches!(request.caller, Caller::Nobody) {
            self.requests.remove(&id);
        }
        if let Stage::Forwarded(forwarding) = stage { Some(forwarding) } else { None }
    }

    /// Returns the ID and the share of the request that awaits the response `number` from `owner`.
    pub(crate) fn awaiting(&self, owner: MemberId, number: u64) -> Option<(u64, Access)> {
        self.requests.iter().find_map(|(id, request)| {
            let it = request.forwarding()?;
            (it.owner == owner && it.number == number).then_some((*id, it.share))
        })
    }

    /// Handles the owner's response, and returns a token's request that this member may now carry out.
    pub(crate) fn accept_response(
        &mut self,
        now: Nanos,
        owner: MemberId,
        Message { number, body: frame, .. }: Message,
    ) -> Option<(u64, RequestKind)> {
        let (id, _) = self.awaiting(owner, number)?;
        let Stage::Forwarded(forwarding) = &mut self.requests.get_mut(&id)?.stage else {
            return None;
        };

        let awaited = forwarding.purpose.awaited(&frame);
        if let Some(awaited) = awaited.filter(|it| !self.standing.has_reached(*it)) {
            if forwarding.is_open() {
                forwarding.until = forwarding.until.min(now.plus_ms(SHORT_TIMEOUT_MS));
            }
            forwarding.progress = Progress::Held(awaited, frame);
            return None;
        }

        match (self.end(id)?.purpose, short_response_in(&frame)) {
            (Purpose::Check(request, wrapped), Some(ResponseKind::Done(Done { text, .. }))) => {
                self.grant(id, Bearer::new(text, &wrapped.token), &wrapped.source, &request);
                return Some((id, request));
            }
            (purpose, _) => self.pass_back(id, purpose, frame),
        }
        None
    }

    fn pass_back(&mut self, id: u64, purpose: Purpose, frame: Vec<u8>) {
        let Purpose::Order(order) = purpose else {
            let response = short_response_in(&frame);
            return self.outputs.push_back(Output::PassBack(id, frame, response));
        };

        let reply = match response_in(&frame) {
            Some(ResponseKind::Done(done)) => {
                OperatorReply::Done(Done { text: done.text + &order.remark, ..done })
            }
            Some(ResponseKind::Failure(mut failure)) => {
                // Scripts know this exit code for a change that the owner refuses on a standby.
                if !failure.is_temporary() {
                    failure.set_kind(FailureKind::Failed);
                }
                OperatorReply::Refused(failure)
            }
            _ => OperatorReply::Refused(unknown_order("the owner's answer cannot be decoded")),
        };
        self.reply(id, order, reply);
    }

    /// Reports the result of an order, and frees the order.
    fn reply(&mut self, id: u64, order: impl Send + 'static, reply: OperatorReply) {
        self.discard(order);
        self.outputs.push_back(Output::Reply(id, reply));
    }

    pub(crate) fn advance_forwarded(&mut self, view: &View<'_>) {
        let forwarded = self.requests.iter().filter(|(_, it)| it.forwarding().is_some());
        let mut pages = [0; Access::ALL.len()];

        for id in forwarded.map(|(id, _)| *id).collect::<Vec<_>>() {
            let Some(request) = self.requests.get_mut(&id) else { continue };
            let Stage::Forwarded(forwarding) = &mut request.stage else { continue };
            forwarding.follow_owner(view);
            let Forwarding { owner, number, share, until, .. } = **forwarding;
            let is_released = matches!(forwarding.progress,
                Progress::Held(awaited, _) if self.standing.has_reached(awaited));

            match (&forwarding.purpose, &mut forwarding.progress) {
                _ if until <= view.now => self.conclude(view, id),
                // Carrying the request out is work, which must wait for its turn.
                (Purpose::Check(..), Progress::Held(_, frame)) if is_released => {
                    let response = Message::new(Kind::Response, number, std::mem::take(frame));
                    forwarding.progress = Progress::Sent;
                    self.enqueue(share, owner, response);
                }
                _ if is_released => self.conclude(view, id),
                (Purpose::Page, _) if pages[share as usize] >= PAGES_MAX => {}
                (purpose, _) => {
                    pages[share as usize] += usize::from(matches!(purpose, Purpose::Page));
                    match request.poll_message(view.now) {
                        Some(Ok(message)) => self.send(owner, message),
                        Some(Err(failure)) => {
                            let order = self.end(id);
                            self.reply(id, order, OperatorReply::Refused(failure));
                        }
                        None => {}
                    }
                }
            }
        }
    }

    /// Answers a request with the response that was held, or with what is known without a response.
    fn conclude(&mut self, view: &View<'_>, id: u64) {
        let Some(forwarding) = self.end(id) else { return };
        let (is_open, owner) = (forwarding.is_open(), forwarding.owner);

        match (forwarding.purpose, forwarding.progress) {
            (purpose @ (Purpose::Change { .. } | Purpose::Order(_)), Progress::Held(_, frame)) => {
                self.pass_back(id, purpose, frame);
            }
            (Purpose::Order(order), _) => {
                let failure = lost_order(view, &order);
                self.reply(id, order, OperatorReply::Refused(failure));
            }
            _ if is_open => {
                let what = format!("the owner, member {owner}, did not answer");
                let fix = "check whether the change took effect";
                self.refuse(id, Failure::of(FailureCode::OutcomeUnknown, &what, fix));
            }
            _ => self.refuse(id, no_owner()),
        }
    }
}

/// Returns the failure of an order to which the owner has not responded.
fn lost_order(view: &View<'_>, order: &Order) -> Failure {
    let (settings, present) = (view.state.settings(), view.state.owner());
    if present == Some(order.owner) {
        return unknown_order("the owner did not answer in time");
    }

    // The log accepts nothing more from a member that has lost the ownership.
    let is_replaced = present.is_some_and(|it| it.member != order.owner.member);
    let is_missing = order.revision().is_some_and(|it| settings.generation() < it);
    if is_replaced && is_missing && settings.proposal().is_none() {
        let message = "nothing has changed: the owner changed before it made the change";
        return Failure::try_again(FailureCode::Unavailable, message);
    }
    unknown_order("the owner changed while the configuration change was in progress")
}

fn unknown_order(message: &str) -> Failure {
    let next_action = "run `holdfast config log` to see whether the change took effect";
    Failure::of(FailureCode::OutcomeUnknown, message, next_action)
}
