//! One client of the operator's sockets: its requests and answers as bytes.

use super::Access;
use crate::common::audit::{Caller, Receipt};
use holdfast_api::{FRAME_BYTES_MAX, FrameReader};
use holdfast_packet::Nanos;
use mio::net::UnixStream;
use std::io::{self, ErrorKind, Read, Write};

/// The maximum number of bytes that are read from a control socket client at a time.
const READ_BYTES_MAX: usize = 16 * 1024;

/// The maximum number of bytes that are written to a control socket client at a time.
const WRITE_BYTES_MAX: usize = 256 * 1024;

/// The longest request that is decoded for a read-only control socket client. Only changes, which
/// it may not make, are longer.
pub(super) const READER_REQUEST_BYTES_MAX: usize = 16 * 1024;

/// A client that is connected to the daemon's control socket.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) number: u64,
    pub(super) access: Access,
    /// The process that connected to the control socket.
    pub(super) caller: Caller,
    pub(super) stream: UnixStream,
    pub(super) state: State,
    pub(super) last_active: Nanos,
    reader: FrameReader,
}

/// The stage of a control socket client's current request: being received, being handled, or being
/// answered. The client's socket is read only while a request is being received.
#[derive(Debug)]
pub(super) enum State {
    Receiving,
    /// The control socket client waits while the controller handles its request with this ID.
    Asking(u64),
    /// The response has keys, and waits until its audit record is written.
    Recording(Receipt, Vec<u8>),
    Sending {
        frame: Vec<u8>,
        sent: usize,
    },
}

/// The result of one read from or write to a control socket client.
#[derive(Debug)]
pub(super) enum Progress {
    /// A read from or write to the control socket client would block.
    Blocked,
    /// The control socket client's connection can be read or written again at once.
    More,
    /// A complete request has arrived from the control socket client.
    Request(Vec<u8>),
    /// A control socket client has begun a request that exceeds its size limit, which is
    /// being discarded.
    TooLong,
}

impl Connection {
    pub(super) fn new(
        number: u64,
        access: Access,
        caller: Caller,
        stream: UnixStream,
        now: Nanos,
    ) -> Self {
        let (state, reader) = (State::Receiving, FrameReader::default());
        Self { number, access, caller, stream, state, last_active: now, reader }
    }

    /// Returns the ID of a control socket client's request that the controller has not answered
    /// yet.
    pub(super) const fn open_request(&self) -> Option<u64> {
        if let State::Asking(id) = self.state { Some(id) } else { None }
    }

    /// Makes at most one read from or write to a control socket client.
    ///
    /// # Errors
    /// When the connection has ended, or the client does not speak the protocol.
    pub(super) fn step(&mut self, now: Nanos) -> io::Result<Progress> {
        let outcome = match self.state {
            State::Receiving => self.receive(now),
            State::Asking(_) | State::Recording(..) | State::Sending { .. } => self.send(now),
        };
        outcome.or_else(|error| match error.kind() {
            ErrorKind::WouldBlock => Ok(Progress::Blocked),
            ErrorKind::Interrupted => Ok(Progress::More),
            _ => Err(error),
        })
    }

    fn receive(&mut self, now: Nanos) -> io::Result<Progress> {
        if let Some(buffered) = self.next_request()? {
            return Ok(buffered);
        }
        let mut piece = [0; READ_BYTES_MAX];
        let read = self.stream.read(&mut piece)?;
        if read == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.last_active = now;
        self.reader.push(piece.get(..read).unwrap_or_default());
        Ok(self.next_request()?.unwrap_or(Progress::More))
    }

    fn next_request(&mut self) -> io::Result<Option<Progress>> {
        let bytes_max = match self.access {
            Access::Full => FRAME_BYTES_MAX,
            Access::ReadOnly => READER_REQUEST_BYTES_MAX,
            Access::Web => super::LARGE_REQUEST_BYTES,
        };
        let too_long = bytes_max + 1..=FRAME_BYTES_MAX;
        if self.reader.next_length().is_some_and(|length| too_long.contains(&length)) {
            self.reader.skip_message();
            return Ok(Some(Progress::TooLong));
        }
        Ok(self.reader.next_message().map_err(io::Error::other)?.map(Progress::Request))
    }

    fn send(&mut self, now: Nanos) -> io::Result<Progress> {
        let State::Sending { frame, sent } = &mut self.state else { return Ok(Progress::Blocked) };
        let rest = frame.get(*sent..).unwrap_or_default();
        let written = self.stream.write(rest.get(..WRITE_BYTES_MAX).unwrap_or(rest))?;
        *sent = sent.saturating_add(written);
        self.last_active = now;
        if *sent >= frame.len() {
            self.state = State::Receiving;
        }
        Ok(Progress::More)
    }
}
