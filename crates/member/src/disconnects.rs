//! Closes sessions at the request of a RADIUS server (RFC 5176).
//!
//! ```text
//!   Input::Disconnect --> received --(to the owner, repeatedly)--> queued --> search, in slices
//!   Output::Disconnected <--'  ^                                                   |
//!                              '------- answer, once the close is committed -------'
//! ```
//!
//! The member that received a request stays responsible for it, so a request survives a change of
//! owner. One pass over the IKE SAs serves many requests.
//!
//! If the owner fails between the close and its answer, the server can get the NAK for an unknown
//! session.

use crate::context::Context;
use crate::io::Output;
use crate::limits;
use crate::member::Member;
use crate::scheduler::Budget;
use crate::succession::messages::MemberMessage;
use holdfast_cluster::MemberId;
use holdfast_eap::radius::{ErrorCause, Session, SessionFilter};
use holdfast_ike::{Ike, IkeSpi};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The time after which an unfinished RADIUS Disconnect-Request gets a NAK, in milliseconds. It
/// covers a failover and a search of the largest SA table, and ends before a typical server stops
/// retransmitting.
const TIMEOUT_MS: u64 = 8_000;
/// The interval at which a RADIUS Disconnect-Request is forwarded to the owner again, in
/// milliseconds, because a message between members may be lost.
const RESEND_MS: u64 = 1_000;
/// The maximum number of unanswered RADIUS Disconnect-Requests that a member keeps, and also that
/// the owner queues. It is twice what two RADIUS servers may have pending.
const REQUESTS_MAX: usize = 512;
/// The maximum number of RADIUS Disconnect-Requests that one search through all IKE SAs serves.
/// Matching one batch of SAs against them then takes about 1 ms.
const REQUESTS_PER_PASS: usize = 64;

/// A Disconnect-Request that this member received from a RADIUS server.
#[derive(Debug)]
struct Received {
    filter: SessionFilter,
    until: Nanos,
    /// The owner to which the Disconnect-Request was last forwarded, and the time at which to
    /// forward it again.
    sent: Option<(MemberId, Nanos)>,
}

/// A RADIUS Disconnect-Request whose sessions this member, as the owner, must find and close.
#[derive(Debug)]
struct Request {
    /// The member that received the RADIUS Disconnect-Request, and that member's ID for the
    /// request.
    origin: (MemberId, u64),
    filter: SessionFilter,
    has_match: bool,
}

/// The progress of one search through all IKE SAs for the sessions that RADIUS Disconnect-Requests
/// name.
#[derive(Debug, Clone, Copy, Default)]
enum Progress {
    #[default]
    Starting,
    SearchedUpTo(IkeSpi),
    /// The search for sessions to disconnect is finished. The RADIUS servers are answered once the
    /// IKE state changes up to this batch number are committed.
    Committing(u64),
}

/// The Disconnect-Requests that have no answer yet.
#[derive(Debug, Default)]
pub(crate) struct Disconnects {
    received: BTreeMap<u64, Received>,
    queued: VecDeque<Request>,
    /// The RADIUS Disconnect-Requests for which the IKE SAs are currently being searched.
    searching: Vec<Request>,
    progress: Progress,
    to_close: BTreeSet<IkeSpi>,
    due: Nanos,
}

impl Disconnects {
    /// Returns the time at which to continue work on RADIUS Disconnect-Requests, or `None` if there
    /// are none.
    pub(crate) fn due(&self) -> Option<Nanos> {
        let is_idle =
            self.received.is_empty() && self.queued.is_empty() && self.searching.is_empty();
        (!is_idle).then_some(self.due)
    }

    /// Accepts a RADIUS Disconnect-Request that the daemon has received and authenticated.
    pub(crate) fn on_received(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        ticket: u64,
        filter: SessionFilter,
    ) {
        if self.received.len() >= REQUESTS_MAX {
            let outcome = Err(ErrorCause::ResourcesUnavailable);
            return cx.out.push(Output::Disconnected { ticket, outcome });
        }
        let until = now.plus_ms(TIMEOUT_MS);
        self.received.insert(ticket, Received { filter, until, sent: None });
    }

    /// Queues a RADIUS Disconnect-Request that a member forwarded to this owner. If the request is
    /// ignored, for example because the queue is full, that member forwards it again.
    pub(crate) fn on_forwarded(
        &mut self,
        cx: &Context,
        origin: (MemberId, u64),
        filter: SessionFilter,
    ) {
        let is_known = self.queued.iter().chain(&self.searching).any(|it| it.origin == origin);
        if cx.is_owner() && !is_known && self.queued.len() < REQUESTS_MAX {
            self.queued.push_back(Request { origin, filter, has_match: false });
        }
    }

    /// Passes the owner's answer to a Disconnect-Request on to the daemon, which replies to the
    /// RADIUS server.
    pub(crate) fn on_answer(&mut self, cx: &mut Context, ticket: u64, has_match: bool) {
        if self.received.remove(&ticket).is_some() {
            let outcome = if has_match { Ok(()) } else { Err(ErrorCause::SessionNotFound) };
            cx.out.push(Output::Disconnected { ticket, outcome });
        }
    }

    /// Matches an IKE SA whose record was just written against the Disconnect-Requests being
    /// searched for. The search goes in SPI order, and a rekey can move a session to an SPI that it
    /// has already passed.
    pub(crate) fn check_recorded(&mut self, ike: &Ike, spi: IkeSpi) {
        if !self.searching.is_empty()
            && let Some(session) = ike.open_radius_session(spi)
            && note_matches(&mut self.searching, &session)
        {
            self.to_close.insert(spi);
        }
    }

    /// Restarts the search for sessions to disconnect, because IKE has dropped its uncommitted
    /// changes, which may include closed sessions.
    pub(crate) fn restart_search(&mut self) {
        self.progress = Progress::Starting;
        self.to_close.clear();
    }

    /// Drops the Disconnect-Requests that this member was handling as the owner. The members that
    /// received them from RADIUS servers forward them to the next owner.
    pub(crate) fn end_ownership(&mut self) {
        *self = Self { received: std::mem::take(&mut self.received), ..Self::default() };
    }

    /// Gives up on the received RADIUS Disconnect-Requests that have timed out, and forwards the
    /// others to the owner.
    fn forward(&mut self, cx: &mut Context, now: Nanos) {
        let owner = cx.replica.state().owner().map(|owner| owner.member);
        let mut own = Vec::new();
        self.received.retain(|&ticket, Received { filter, until, sent }| {
            if *until <= now {
                let outcome = Err(ErrorCause::ResourcesUnavailable);
                cx.out.push(Output::Disconnected { ticket, outcome });
                return false;
            }
            if let Some(owner) = owner
                && sent.is_none_or(|(to, again)| to != owner || again <= now)
            {
                *sent = Some((owner, now.plus_ms(RESEND_MS)));
                if owner == cx.config.id {
                    own.push((ticket, filter.clone()));
                } else {
                    let filter = filter.clone();
                    cx.out.send(owner, &MemberMessage::Disconnect { ticket, filter });
                }
            }
            true
        });
        for (ticket, filter) in own {
            self.on_forwarded(cx, (cx.config.id, ticket), filter);
        }
    }

    /// Searches the next batch of IKE SAs for sessions that RADIUS Disconnect-Requests name, and
    /// closes a limited number of those found.
    fn search(&mut self, budget: &mut Budget, ike: &mut Ike, now: Nanos) {
        if self.searching.is_empty() {
            let count = self.queued.len().min(REQUESTS_PER_PASS);
            self.searching.extend(self.queued.drain(..count));
            self.progress = Progress::Starting;
            if count == 0 {
                return;
            }
        }
        let after = match self.progress {
            Progress::Starting => Some(None),
            Progress::SearchedUpTo(spi) => Some(Some(spi)),
            Progress::Committing(_) => None,
        };
        if let Some(after) = after {
            let mut sas = ike.radius_sessions_after(after);
            for (spi, session) in sas.by_ref().take(limits::SWEEP_STEPS) {
                budget.spend(1);
                self.progress = Progress::SearchedUpTo(spi);
                if session.is_some_and(|session| note_matches(&mut self.searching, &session)) {
                    self.to_close.insert(spi);
                }
            }
            if sas.next().is_none() {
                self.progress = Progress::Committing(ike.last_step());
            }
        }
        for _ in 0..limits::CLOSED_PER_ROUND {
            let Some(spi) = self.to_close.pop_first() else { break };
            budget.spend(limits::CLOSING_STEPS);
            ike.disconnect(now, spi, holdfast_ike::EndReason::RadiusDisconnect);
            if let Progress::Committing(step) = &mut self.progress {
                *step = ike.last_step();
            }
        }
    }

    fn answer(&mut self, cx: &mut Context) {
        for Request { origin: (member, ticket), has_match, .. } in
            std::mem::take(&mut self.searching)
        {
            if member == cx.config.id {
                self.on_answer(cx, ticket, has_match);
            } else {
                cx.out.send(member, &MemberMessage::DisconnectAnswer { ticket, has_match });
            }
        }
    }
}

/// Marks the RADIUS Disconnect-Requests that match `session`, and returns whether any does.
fn note_matches(requests: &mut [Request], session: &Session<'_>) -> bool {
    let mut is_selected = false;
    for request in requests.iter_mut().filter(|request| request.filter.matches(session)) {
        (request.has_match, is_selected) = (true, true);
    }
    is_selected
}

impl Member {
    /// Does the next limited amount of work on RADIUS Disconnect-Requests: forwards
    /// them to the owner, searches for their sessions and answers them.
    pub(crate) fn advance_disconnects(&mut self, now: Nanos) {
        self.disconnects.due = now.plus_ms(limits::SWEEP_PAUSE_MS);
        self.disconnects.forward(&mut self.cx, now);
        if !(self.may_begin_exchange(now) && self.ike_is_complete()) {
            return;
        }
        if let Progress::Committing(step) = self.disconnects.progress
            && self.disconnects.to_close.is_empty()
            && self.exchanges.has_released(&self.ike, step)
        {
            self.disconnects.answer(&mut self.cx);
        }
        self.disconnects.search(&mut self.cx.budget, &mut self.ike, now);
    }
}
