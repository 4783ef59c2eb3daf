//! The lanes that carry the replay marks. Packets wait for their messages, so the transport
//! only connects and authenticates, and then lends each connection to the thread for the marks.
//!
//! ```text
//!   transport: Loan <---- socket pair ----> LentChannel: thread for the marks
//! ```
//!
//! Either side ends the connection by dropping its half, which is a poll event for the other side.

use super::greeting::Purpose;
use super::{
    Channel, CloseReason, Outgoing, OutgoingState, RECONNECT_DELAY_MS, Refusal, Transport,
};
use crate::common::log;
use holdfast_packet::Nanos;
use mio::net::UnixStream;
use mio::{Interest, Registry, Token};
use rustls::pki_types::CertificateDer;
use std::io::{self, ErrorKind, Read};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

/// The maximum number of connections that wait to be taken. A further one is closed, and retried.
const UNTAKEN_MAX: usize = 32;

/// The age at which a connection has evidently been accepted, so that it is reopened without delay.
const ACCEPTED_AFTER_MS: u64 = 1_000;

/// One of the two lanes for the marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MarksLane {
    Main,
    /// The lane for overdue marks, and for all marks while the main lane is down.
    Spare,
}

impl MarksLane {
    pub(super) const ALL: [Self; 2] = [Self::Main, Self::Spare];
}

/// An established connection of a marks lane.
#[derive(Debug)]
pub(crate) struct LentChannel {
    /// The authenticated member at the other end.
    pub(crate) member: u64,
    /// The number of the link, from 1.
    pub(crate) link: u32,
    pub(crate) lane: MarksLane,
    /// Whether this member writes to the connection. Otherwise it reads.
    pub(crate) is_outgoing: bool,
    pub(crate) channel: Box<Channel>,
    /// A socket that becomes readable when the connection must no longer be used.
    pub(crate) recall: UnixStream,
    refusal: Arc<OnceLock<Refusal>>,
}

impl LentChannel {
    pub(super) fn on_link(self, link: u32) -> Self {
        Self { link, ..self }
    }

    /// Closes the connection. The transport counts a refusal.
    pub(crate) fn end(self, reason: &CloseReason) {
        if let CloseReason::Refused(refusal) = reason {
            self.refusal.get_or_init(|| *refusal);
        }
    }
}

/// The transport's handle to a [`LentChannel`].
#[derive(Debug)]
pub(super) struct Loan {
    pub(super) member: u64,
    pub(super) lane: MarksLane,
    pub(super) certificate: CertificateDer<'static>,
    address: SocketAddr,
    since: Nanos,
    recall: UnixStream,
    refusal: Arc<OnceLock<Refusal>>,
}

impl Loan {
    /// Returns why the connection has ended, if it has.
    fn end(&self) -> Option<CloseReason> {
        // An event may still be from the TCP socket, which had the same token.
        if !matches!((&self.recall).read(&mut [0]), Ok(0)) {
            return None;
        }
        let lost = || CloseReason::Lost(ErrorKind::ConnectionAborted.into());
        Some(self.refusal.get().copied().map_or_else(lost, CloseReason::Refused))
    }
}

/// Gives a channel's poll token to the first socket of a new pair.
fn detach(registry: &Registry, token: Token, channel: &mut Channel) -> io::Result<[UnixStream; 2]> {
    let (mut kept, given) = UnixStream::pair()?;
    registry.deregister(channel.stream_mut())?;
    registry.register(&mut kept, token, Interest::READABLE)?;
    Ok([kept, given])
}

impl Transport {
    pub(super) fn add_marks_lane(&mut self, member: u64, lane: MarksLane) {
        if let Some((token, address)) = self.free_token().zip(self.address_of(member)) {
            self.outgoing.insert(token, Outgoing::new(member, Purpose::Marks(lane), address, None));
        }
    }

    /// Returns whether every marks lane with `member` is up in both directions.
    pub(super) fn has_marks_lanes(&self, member: u64) -> bool {
        MarksLane::ALL.iter().all(|lane| {
            let serves = |loan: &Loan| loan.member == member && loan.lane == *lane;
            let sends = |it: &Outgoing| matches!(&it.state, OutgoingState::Lent(it) if serves(it));
            self.outgoing.values().any(sends) && self.incoming_loans.values().any(serves)
        })
    }

    fn lend(
        &mut self,
        now: Nanos,
        token: Token,
        (member, address): (u64, SocketAddr),
        lane: MarksLane,
        mut channel: Box<Channel>,
    ) -> Result<Loan, CloseReason> {
        if self.untaken.len() >= UNTAKEN_MAX {
            return Err(CloseReason::Lost(ErrorKind::ResourceBusy.into()));
        }
        let certificate = channel.certificate().cloned();
        let certificate = certificate.ok_or(CloseReason::Refused(Refusal::NoCertificate))?;
        let [kept, recall] = detach(&self.registry, token, &mut channel)?;
        let refusal = Arc::default();
        self.untaken.push_back(LentChannel {
            member,
            link: 1,
            lane,
            is_outgoing: self.outgoing.contains_key(&token),
            channel,
            recall,
            refusal: Arc::clone(&refusal),
        });
        Ok(Loan { member, lane, certificate, address, since: now, recall: kept, refusal })
    }

    /// Lends an outgoing connection whose handshake has just ended.
    pub(super) fn lend_outgoing(&mut self, now: Nanos, token: Token, lane: MarksLane) {
        let Some(outgoing) = self.outgoing.get_mut(&token) else { return };
        let state = std::mem::replace(&mut outgoing.state, OutgoingState::Waiting { until: now });
        let OutgoingState::Handshaking { channel, .. } = state else { return };
        let other_end = (outgoing.member, outgoing.address);
        let loan = match self.lend(now, token, other_end, lane, channel) {
            Ok(loan) => loan,
            Err(end) => return self.close_outgoing(now, token, end),
        };
        let Some(outgoing) = self.outgoing.get_mut(&token) else { return };
        outgoing.state = OutgoingState::Lent(loan);
        if let Some(previous) = outgoing.replaces.take() {
            self.end_replaced(now, previous);
        }
    }

    /// Lends an incoming connection whose greeting was accepted, in place of the previous one.
    pub(super) fn lend_incoming(&mut self, now: Nanos, token: Token, member: u64, lane: MarksLane) {
        let Some(mut connection) = self.incoming.take_trusted(token) else { return };
        connection.channel.set_message_limit(holdfast_marks::MESSAGE_BYTES_MAX);
        match self.lend(now, token, (member, connection.from), lane, connection.channel) {
            Ok(loan) => {
                self.incoming_loans.retain(|_, it| (it.member, it.lane) != (member, lane));
                self.incoming_loans.insert(token, loan);
            }
            Err(end) => self.report_incoming_end(member, connection.from, &end),
        }
    }

    /// Handles the end of a lent connection, if `token` belongs to one that has ended.
    pub(super) fn check_loan(&mut self, now: Nanos, token: Token) {
        if let Some(outgoing) = self.outgoing.get_mut(&token)
            && let OutgoingState::Lent(loan) = &outgoing.state
            && let Some(end) = loan.end()
        {
            if now.ms_since(loan.since) >= ACCEPTED_AFTER_MS {
                outgoing.backoff_ms = RECONNECT_DELAY_MS.0;
            }
            self.close_outgoing(now, token, end);
        } else if let Some(end) = self.incoming_loans.get(&token).and_then(Loan::end)
            && let Some(loan) = self.incoming_loans.remove(&token)
        {
            self.report_incoming_end(loan.member, loan.address, &end);
        }
    }

    /// Counts or logs the end. Raft has lost nothing, so the member is not reported as down.
    fn report_incoming_end(&self, member: u64, from: SocketAddr, end: &CloseReason) {
        match end {
            CloseReason::Refused(refusal) => self.refusals().report("member", from, *refusal),
            CloseReason::Lost(error) => {
                log::debug!(member, %error, "an incoming cluster connection from member {member} was closed");
            }
        }
    }
}
