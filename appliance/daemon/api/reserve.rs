//! File descriptors that are kept for the operator's sockets, so that a member at its limit can
//! still report that.

use super::Access;
use mio::net::{UnixListener, UnixStream};
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::io::{DupFlags, dup3};
use std::io;
use std::os::fd::OwnedFd;

/// The number of file descriptors that are reserved for control socket clients. Some clients stay
/// connected, so one descriptor is not enough.
const DESCRIPTORS: usize = 4;

/// The number of reserved file descriptors that read-only clients cannot use.
const FULL_ACCESS_DESCRIPTORS: usize = 2;

/// Placeholder file descriptors that are closed to make room for a control socket client when the
/// process has reached its limit.
#[derive(Debug)]
pub(super) struct Reserve(Vec<OwnedFd>);

impl Reserve {
    pub(super) fn new() -> Self {
        let mut reserve = Self(Vec::new());
        reserve.refill();
        reserve
    }

    /// Accepts a control socket connection, with a reserved file descriptor if no other is free.
    pub(super) fn accept(
        &mut self,
        listener: &UnixListener,
        access: Access,
    ) -> io::Result<UnixStream> {
        self.refill();
        let kept = if access == Access::Full { 0 } else { FULL_ACCESS_DESCRIPTORS };
        let mut outcome = listener.accept();
        let error = outcome.as_ref().err().and_then(io::Error::raw_os_error);
        if matches!(error, Some(libc::EMFILE | libc::ENFILE)) && self.0.len() > kept {
            // Linux reports the lack even if no client waits. Another thread could take a
            // descriptor freed in vain.
            if !is_readable(listener)? {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            self.0.pop();
            outcome = listener.accept();
        }
        outcome.map(|(stream, _)| stream)
    }

    /// Closes a control client's socket, and keeps its file descriptor if the emergency reserve is
    /// not full.
    pub(super) fn recycle(&mut self, stream: UnixStream) {
        let mut descriptor = OwnedFd::from(stream);
        // Replacing the socket with a placeholder leaves no moment in which another thread could
        // take the number.
        if self.0.len() < DESCRIPTORS
            && let Some(placeholder) = self.0.first()
            && dup3(placeholder, &mut descriptor, DupFlags::CLOEXEC).is_ok()
        {
            self.0.push(descriptor);
        } else {
            drop(descriptor);
            self.refill();
        }
    }

    fn refill(&mut self) {
        let missing = self.0.len()..DESCRIPTORS;
        self.0.extend(missing.map_while(|_| eventfd(0, EventfdFlags::CLOEXEC).ok()));
    }
}

fn is_readable(listener: &UnixListener) -> io::Result<bool> {
    Ok(poll(&mut [PollFd::new(listener, PollFlags::IN)], Some(&Timespec::default()))? > 0)
}
