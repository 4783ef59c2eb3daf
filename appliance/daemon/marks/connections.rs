//! The connections of the marks lane, which the transport has lent to the thread. The transport
//! limits them to one for each member, link and direction.

use super::CONNECTIONS_FIRST;
use crate::common::transport::{CloseReason, Drained, LentChannel, Refusal};
use holdfast_cluster::MemberId;
use holdfast_replica::MessageBytes;
use mio::event::Event;
use mio::{Interest, Registry, Token};

/// A message from another member's replicator.
pub(super) struct Received {
    pub(super) from: MemberId,
    pub(super) link: u32,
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
}

#[derive(Default)]
pub(super) struct Connections {
    all: Vec<Connection>,
    added: usize,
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
            // An empty message finds that out before a failover needs the connection.
            self.enqueue(lent.member, Some(lent.link), Vec::new());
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
                if !lent.is_outgoing && !bytes.is_empty() {
                    let from = MemberId(lent.member);
                    return Some(Received { from, link: lent.link, bytes, token: *token });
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

    /// Queues a message on `link` if that link is connected, and otherwise on every link.
    pub(super) fn enqueue(&mut self, to: u64, link: Option<u32>, bytes: Vec<u8>) {
        let serves = |Connection { lent, .. }: &Connection, link: Option<u32>| {
            lent.is_outgoing && lent.member == to && link.is_none_or(|link| link == lent.link)
        };
        let link = link.filter(|_| self.all.iter().any(|it| serves(it, link)));
        let bytes = MessageBytes::from(bytes);
        for connection in self.all.iter_mut().filter(|it| serves(it, link)) {
            connection.lent.channel.enqueue(bytes.clone());
            connection.must_write = true;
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
