//! The connections of the marks lanes, which the transport has lent to the thread. The transport
//! limits them to one for each member, link, lane and direction.

use super::CONNECTIONS_FIRST;
use crate::common::transport::{
    CloseReason, Drained, KEEPALIVE_INTERVAL_MS, LentChannel, MarksLane, Refusal,
};
use holdfast_cluster::MemberId;
use holdfast_packet::Nanos;
use holdfast_replica::MessageBytes;
use mio::event::Event;
use mio::{Interest, Registry, Token};

/// A link and a lane, which have one connection with a member in each direction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Route {
    link: u32,
    lane: MarksLane,
}

impl Route {
    const fn of(lent: &LentChannel) -> Self {
        Self { link: lent.link, lane: lent.lane }
    }
}

/// A message from another member's replicator.
pub(super) struct Received {
    pub(super) from: MemberId,
    pub(super) route: Route,
    pub(super) bytes: Vec<u8>,
    token: usize,
}

struct Connection {
    lent: LentChannel,
    /// The poll token of the TCP socket. The next token is that of [`LentChannel::recall`].
    token: usize,
    must_read: bool,
    must_write: bool,
    /// Whether the other end has closed the connection, which no further event will signal.
    is_closing: bool,
    end: Option<CloseReason>,
}

impl Connection {
    /// Notes an error, and returns whether the read or write must be continued.
    fn continues(&mut self, outcome: Result<Drained, CloseReason>) -> bool {
        outcome.map_err(|end| self.end = Some(end)) == Ok(Drained::Partly)
    }

    fn keep_alive(&mut self) {
        let outcome = self.lent.channel.keep_alive();
        self.must_write = self.continues(outcome);
    }
}

#[derive(Default)]
pub(super) struct Connections {
    all: Vec<Connection>,
    added: usize,
    keepalive_at: Nanos,
}

impl Connections {
    /// Starts to use a connection. If that fails, it is closed, and the transport opens another.
    pub(super) fn add(&mut self, registry: &Registry, mut lent: LentChannel) {
        let token = CONNECTIONS_FIRST + 2 * self.added;
        self.added += 1;
        let interest = Interest::READABLE | Interest::WRITABLE;
        let registered =
            registry.register(lent.channel.stream_mut(), Token(token), interest).and_then(|()| {
                registry.register(&mut lent.recall, Token(token + 1), Interest::READABLE)
            });
        if !lent.is_outgoing {
            // If the member has rebooted, an idle connection to it is dead but looks established.
            // A keepalive finds that out at once.
            self.outgoing(lent.member).for_each(Connection::keep_alive);
        }
        let end = registered.err().map(CloseReason::Lost);
        self.all.push(Connection {
            lent,
            token,
            must_read: true,
            must_write: true,
            is_closing: false,
            end,
        });
    }

    /// Notes a poll event, and closes a connection that the transport has recalled.
    pub(super) fn note(&mut self, event: &Event) {
        let Token(token) = event.token();
        self.all.retain(|it| it.token + 1 != token);
        if let Some(connection) = self.all.iter_mut().find(|it| it.token == token) {
            connection.is_closing |= event.is_read_closed() || event.is_error();
            connection.must_read |= event.is_readable() || connection.is_closing;
            connection.must_write |= event.is_writable();
        }
    }

    /// Reads the sockets that have data for [`Self::next_message`].
    pub(super) fn read(&mut self) {
        for connection in self.all.iter_mut().filter(|it| it.must_read) {
            let channel = &mut connection.lent.channel;
            let outcome =
                if connection.is_closing { channel.read() } else { channel.read_arrived() };
            connection.must_read = connection.continues(outcome);
        }
    }

    pub(super) fn next_message(&mut self) -> Option<Received> {
        for Connection { lent, token, end, .. } in &mut self.all {
            while let Ok(Some(bytes)) = lent.channel.next_message().map_err(|it| *end = Some(it)) {
                // An outgoing connection gets only a notice of removal, as do the other lanes.
                if !lent.is_outgoing {
                    let from = MemberId(lent.member);
                    return Some(Received { from, route: Route::of(lent), bytes, token: *token });
                }
            }
        }
        None
    }

    /// Closes the connection on which a malformed message has arrived.
    pub(super) fn refuse(&mut self, message: &Received) {
        for connection in self.all.extract_if(.., |it| it.token == message.token) {
            connection.lent.end(&CloseReason::Refused(Refusal::MessageMalformed));
        }
    }

    /// Queues a reply on the route of its request, and a request on the main lane of every link. If
    /// those connections are down, any others to the member serve.
    pub(super) fn send(&mut self, to: MemberId, reply_on: Option<Route>, bytes: Vec<u8>) {
        let bytes = MessageBytes::from(bytes);
        let is_best =
            |route: Route| reply_on.map_or(route.lane == MarksLane::Main, |it| it == route);
        if !self.enqueue(to, &bytes, is_best) {
            self.enqueue(to, &bytes, |_| true);
        }
    }

    /// Queues a request on the spare lane of every link.
    pub(super) fn repeat(&mut self, to: MemberId, bytes: Vec<u8>) {
        self.enqueue(to, &bytes.into(), |route| route.lane == MarksLane::Spare);
    }

    /// Queues a message on the routes that `fits` accepts, and returns whether any is connected.
    fn enqueue(
        &mut self,
        to: MemberId,
        bytes: &MessageBytes,
        fits: impl Fn(Route) -> bool,
    ) -> bool {
        let mut is_queued = false;
        for connection in self.outgoing(to.0).filter(|it| fits(Route::of(&it.lent))) {
            connection.lent.channel.enqueue(bytes.clone());
            (connection.must_write, is_queued) = (true, true);
        }
        is_queued
    }

    fn outgoing(&mut self, to: u64) -> impl Iterator<Item = &mut Connection> {
        self.all.iter_mut().filter(move |it| it.lent.is_outgoing && it.lent.member == to)
    }

    /// Returns when [`Self::handle_timeout`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Nanos> {
        (!self.all.is_empty()).then_some(self.keepalive_at)
    }

    /// Sends the keepalives and ends the silent connections, if that is due.
    pub(super) fn handle_timeout(&mut self, now: Nanos) {
        if now < self.keepalive_at {
            return;
        }
        self.keepalive_at = now.plus_ms(KEEPALIVE_INTERVAL_MS);

        for connection in self.all.iter_mut().filter(|it| it.end.is_none()) {
            if connection.lent.is_outgoing {
                connection.keep_alive();
            } else {
                connection.end = connection.lent.channel.check_silence().err();
            }
        }
    }

    /// Writes the queued messages, and closes the connections that have failed.
    pub(super) fn flush(&mut self) {
        for connection in self.all.iter_mut().filter(|it| it.must_write && it.end.is_none()) {
            let outcome = connection.lent.channel.flush();
            connection.must_write = connection.continues(outcome);
        }
        for connection in self.all.extract_if(.., |it| it.end.is_some()) {
            if let Some(end) = &connection.end {
                connection.lent.end(end);
            }
        }
    }

    /// Returns whether a read or write has stopped at its limit, so that no event will follow.
    pub(super) fn has_unfinished(&self) -> bool {
        self.all.iter().any(|it| it.must_read || it.must_write)
    }
}
