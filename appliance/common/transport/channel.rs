//! One TLS connection over a non-blocking socket, with a bounded send queue.

use super::frame::{Assembler, FrameEncoder, KEEPALIVE, TooLong};
use super::refusal::Refusal;
use crate::common::pki::HYBRID;
use holdfast_replica::MessageBytes;
use mio::net::TcpStream;
use rustls::Connection;
use rustls::pki_types::CertificateDer;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};

/// The maximum number of bytes that one call reads from a TLS connection's socket.
pub(super) const READ_BUDGET_BYTES: usize = 1024 * 1024;

/// The maximum number of bytes written to one socket at a time. Without it, sending to a fast
/// receiver would block the controller until a whole snapshot is encrypted.
const WRITE_BUDGET_BYTES: usize = 256 * 1024;

/// The interval between the calls of [`Channel::keep_alive`], and of [`Channel::check_silence`].
pub(crate) const KEEPALIVE_INTERVAL_MS: u64 = 1_000;

/// The number of checks without any data at which a connection is dead. Unlike a timeout, a count
/// does not blame the sender for a pause of the receiver.
pub(super) const SILENT_CHECKS_MAX: u32 = 5;

/// The reason why a TLS connection has ended.
#[derive(Debug)]
pub(crate) enum CloseReason {
    /// The peer closed the connection, or the network failed.
    Lost(io::Error),
    /// The TLS connection was refused because of a TLS or protocol error.
    Refused(Refusal),
}

impl From<io::Error> for CloseReason {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

/// Whether [`Channel::read`] or [`Channel::flush`] has done all the work that is currently
/// possible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Drained {
    /// The socket has no more data to read or write for now. The next poll event signals more.
    Wholly,
    /// The socket has more data to read or write, so the caller must continue without waiting for
    /// an event.
    Partly,
}

/// The limits of a TLS connection's send queue. A full queue drops its oldest message, because Raft
/// retransmits and newer messages are more useful.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueLimits {
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
}

/// A reader that notes whether the socket had fewer bytes than were asked for.
struct SocketReader<'a> {
    stream: &'a TcpStream,
    was_short: bool,
}

impl Read for SocketReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.read(buffer).inspect(|read| self.was_short = *read < buffer.len())
    }
}

/// A TLS connection over a TCP stream.
#[derive(Debug)]
pub(crate) struct Channel {
    stream: TcpStream,
    tls: Connection,
    assembler: Assembler,
    /// The messages that wait to be sent on a TLS connection. The first may be partly sent.
    queue: VecDeque<MessageBytes>,
    queued_bytes: usize,
    /// The encoder that splits the first message in the TLS connection's send queue into frames,
    /// and tracks how much of it was passed to TLS.
    frames: FrameEncoder,
    limits: QueueLimits,
    dropped: u64,
    completed: u64,
    silent_checks: u32,
}

impl Channel {
    pub(crate) fn new(
        stream: TcpStream,
        tls: Connection,
        limits: QueueLimits,
        message_bytes_max: usize,
    ) -> Self {
        Self {
            stream,
            tls,
            assembler: Assembler::new(message_bytes_max),
            queue: VecDeque::new(),
            queued_bytes: 0,
            frames: FrameEncoder::default(),
            limits,
            dropped: 0,
            completed: 0,
            silent_checks: 0,
        }
    }

    /// Begins the stream with a keepalive, so that the receiver expects them from the start.
    pub(super) fn with_keepalives(mut self) -> io::Result<Self> {
        self.tls.writer().write_all(&KEEPALIVE)?;
        Ok(self)
    }

    /// Flushes the connection, with a keepalive if nothing else waits to be sent.
    pub(crate) fn keep_alive(&mut self) -> Result<Drained, CloseReason> {
        if self.is_idle() && !self.tls.wants_write() {
            self.tls.writer().write_all(&KEEPALIVE)?;
        }
        self.flush()
    }

    /// Fails if the other end's keepalives have stopped. An end that has never sent one passes.
    pub(crate) fn check_silence(&mut self) -> Result<(), CloseReason> {
        self.silent_checks = self.silent_checks.saturating_add(1);
        if self.assembler.has_seen_keepalive() && self.silent_checks >= SILENT_CHECKS_MAX {
            return Err(CloseReason::Lost(ErrorKind::TimedOut.into()));
        }
        Ok(())
    }

    /// Returns whether data has arrived since the last call of [`Self::check_silence`].
    #[cfg(test)]
    pub(super) const fn has_heard(&self) -> bool {
        self.silent_checks == 0
    }

    pub(crate) const fn stream_mut(&mut self) -> &mut TcpStream {
        &mut self.stream
    }

    /// Sets the maximum length of the messages that a TLS connection accepts from its peer.
    pub(crate) const fn set_message_limit(&mut self, message_bytes_max: usize) {
        self.assembler.set_message_limit(message_bytes_max);
    }

    pub(crate) fn handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// Returns whether the handshake has used the post-quantum key exchange.
    pub(super) fn is_hybrid(&self) -> bool {
        self.tls.negotiated_key_exchange_group().is_some_and(|group| group.name() == HYBRID)
    }

    /// Returns the authenticated certificate of the TLS connection's other end.
    pub(crate) fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.tls.peer_certificates().and_then(<[_]>::first)
    }

    /// Returns the number of messages dropped from a TLS connection's full send queue since the
    /// last call.
    pub(crate) const fn take_dropped(&mut self) -> u64 {
        std::mem::replace(&mut self.dropped, 0)
    }

    /// Returns the number of messages completely passed to TLS since the last call.
    pub(crate) const fn take_completed(&mut self) -> u64 {
        std::mem::replace(&mut self.completed, 0)
    }

    /// Appends a message to the TLS connection's send queue.
    pub(crate) fn enqueue(&mut self, message: impl Into<MessageBytes>) {
        let message = message.into();
        self.queued_bytes = self.queued_bytes.saturating_add(message.len());
        self.queue.push_back(message);
        while self.is_over_limit() {
            // A partly sent message must be finished, or the receiver would lose the frame
            // boundaries.
            let oldest = usize::from(self.frames.has_started());
            let Some(dropped) = self.queue.remove(oldest) else { break };
            if oldest == 0 {
                self.frames.reset();
            }
            self.queued_bytes = self.queued_bytes.saturating_sub(dropped.len());
            self.dropped = self.dropped.saturating_add(1);
        }
    }

    /// Returns whether a TLS connection's send queue is empty.
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    fn is_over_limit(&self) -> bool {
        // The newest message is always kept, whatever its length.
        let full = self.queue.len() > self.limits.messages || self.queued_bytes > self.limits.bytes;
        full && self.queue.len() > 1 + usize::from(self.frames.has_started())
    }

    /// Writes a TLS connection's queued messages until the socket would block, the queue is empty,
    /// or the write budget is used up.
    pub(crate) fn flush(&mut self) -> Result<Drained, CloseReason> {
        let mut budget = WRITE_BUDGET_BYTES;
        while budget > 0 {
            self.feed_tls()?;
            if !self.tls.wants_write() {
                return Ok(Drained::Wholly);
            }
            match self.tls.write_tls(&mut self.stream) {
                Ok(0) => return Err(CloseReason::Lost(ErrorKind::WriteZero.into())),
                Ok(written) => budget = budget.saturating_sub(written),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Drained::Wholly),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Drained::Partly)
    }

    /// Writes a TLS connection's queued messages until the socket would block or the queue is
    /// empty. Use this only for small messages.
    pub(crate) fn flush_all(&mut self) -> Result<(), CloseReason> {
        while self.flush()? == Drained::Partly {}
        Ok(())
    }

    /// Passes bytes from the connection's send queue to the TLS library until its buffer is full.
    fn feed_tls(&mut self) -> io::Result<()> {
        while let Some(first) = self.queue.front() {
            while let Some(rest) = self.frames.rest(first) {
                let (taken, length) = (self.tls.writer().write(rest)?, rest.len());
                self.frames.advance(taken);
                if taken < length {
                    return Ok(());
                }
            }
            self.queued_bytes = self.queued_bytes.saturating_sub(first.len());
            self.queue.pop_front();
            self.frames.reset();
            self.completed = self.completed.saturating_add(1);
        }
        Ok(())
    }

    /// Reads the available data from a TLS connection for [`Channel::next_message`]. Messages that
    /// arrived before an error remain available.
    pub(crate) fn read(&mut self) -> Result<Drained, CloseReason> {
        self.read_some(READ_BUDGET_BYTES)
    }

    /// Reads from the TLS connection like [`Channel::read`], but stops once `budget` bytes have
    /// been read.
    pub(crate) fn read_some(&mut self, budget: usize) -> Result<Drained, CloseReason> {
        self.read_until(budget, false)
    }

    /// Reads like [`Channel::read`], but saves the last system call by stopping at a short read. It
    /// may miss the end of the stream, which the caller must take from the poll event.
    pub(crate) fn read_arrived(&mut self) -> Result<Drained, CloseReason> {
        self.read_until(READ_BUDGET_BYTES, true)
    }

    fn read_until(&mut self, mut budget: usize, stops_early: bool) -> Result<Drained, CloseReason> {
        while budget > 0 {
            let mut reader = SocketReader { stream: &self.stream, was_short: false };
            let outcome = self.tls.read_tls(&mut reader);
            let is_last = stops_early && reader.was_short;
            match outcome {
                Ok(0) => return Err(CloseReason::Lost(ErrorKind::UnexpectedEof.into())),
                Ok(read) => budget = budget.saturating_sub(read),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Drained::Wholly),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error.into()),
            }
            let state = match self.tls.process_new_packets() {
                Ok(state) => state,
                Err(error) => {
                    // Send the alert if possible, so that the peer can log the reason too.
                    let _sent = self.tls.write_tls(&mut self.stream);
                    return Err(CloseReason::Refused(Refusal::of(&error)));
                }
            };
            self.read_plaintext(state.plaintext_bytes_to_read())?;
            if state.peer_has_closed() {
                return Err(CloseReason::Lost(ErrorKind::UnexpectedEof.into()));
            }
            if is_last {
                return Ok(Drained::Wholly);
            }
        }
        Ok(Drained::Partly)
    }

    fn read_plaintext(&mut self, length: usize) -> Result<(), CloseReason> {
        if length > 0 {
            let mut plaintext = vec![0; length];
            self.tls.reader().read_exact(&mut plaintext)?;
            self.assembler.push(&plaintext);
            self.silent_checks = 0;
        }
        Ok(())
    }

    /// Returns the next complete message received on a TLS connection. Messages are parsed one at a
    /// time, because the first determines the length limit of the others.
    pub(crate) fn next_message(&mut self) -> Result<Option<Vec<u8>>, CloseReason> {
        self.assembler
            .next_message()
            .map_err(|TooLong| CloseReason::Refused(Refusal::MessageTooLong))
    }

    /// Sends a TLS `close_notify`, if that is possible without blocking.
    pub(crate) fn close(&mut self) {
        self.tls.send_close_notify();
        let _sent = self.tls.write_tls(&mut self.stream);
    }
}
