//! A worker's sleep, which its time ends, or the controller, or a frame.

use super::lookout::PORTS;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

const AWAKE: u8 = 0;
const ASLEEP: u8 = 1;
/// The next sleep ends at once, if none goes on.
const CALLED: u8 = 2;

/// Where one thread sleeps.
#[derive(Debug)]
pub(super) struct Sleep {
    state: AtomicU8,
    /// Written only for one who sleeps: a hundred thousand commands are no hundred thousand calls of the system.
    call: OwnedFd,
    /// Readable while a frame waits: one for each port, or none.
    ports: Vec<OwnedFd>,
}

impl Sleep {
    /// One that these ports can end.
    ///
    /// # Errors
    /// The system gives no descriptor.
    pub(super) fn new(ports: Vec<OwnedFd>) -> io::Result<Self> {
        let call = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let ports = if ports.len() <= PORTS { ports } else { Vec::new() };
        Ok(Self { state: AtomicU8::new(AWAKE), call, ports })
    }

    /// Whether frames can end it.
    pub(super) const fn has_ports(&self) -> bool {
        !self.ports.is_empty()
    }

    /// Ends the sleep that goes on, or the next. Never waits.
    pub(super) fn end(&self) {
        if self.state.swap(CALLED, Ordering::AcqRel) == ASLEEP {
            // It fails only when so many calls wait that it is readable anyway.
            let _ = rustix::io::write(&self.call, &1_u64.to_ne_bytes());
        }
    }

    /// Sleeps for `time` at most, with `watching` only until a port has something to say. Gives whether one had.
    pub(super) fn last(&self, time: Duration, watching: bool) -> bool {
        let fd = |at: usize| {
            let port = at.checked_sub(1).and_then(|port| self.ports.get(port));
            PollFd::from_borrowed_fd(port.unwrap_or(&self.call).as_fd(), PollFlags::IN)
        };
        let mut all: [PollFd<'_>; 1 + PORTS] = std::array::from_fn(fd);
        let count = 1 + if watching { self.ports.len() } else { 0 };
        let watched = all.get_mut(..count).unwrap_or_default();
        if self.state.swap(ASLEEP, Ordering::AcqRel) != CALLED {
            // What interrupts it only makes it shorter.
            let _ = poll(watched, Some(&Timespec::try_from(time).unwrap_or_default()));
        }
        self.state.swap(AWAKE, Ordering::AcqRel);
        let mut spoke = watched.iter().map(|fd| !fd.revents().is_empty());
        if spoke.next() == Some(true) {
            let _ = rustix::io::read(&self.call, &mut [0; 8]);
        }
        spoke.any(|port| port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixDatagram;
    use std::thread;
    use std::time::Instant;

    /// A sleep of this length fails its test by not ending.
    const FOR_EVER: Duration = Duration::from_secs(86_400);

    #[test]
    fn a_call_ends_one_sleep_whether_it_comes_before_or_in_it() {
        let sleep = Sleep::new(Vec::new()).unwrap();
        sleep.end();
        assert!(!sleep.last(FOR_EVER, true));
        thread::scope(|scope| {
            scope.spawn(|| {
                while sleep.state.load(Ordering::Acquire) != ASLEEP {
                    thread::yield_now();
                }
                sleep.end();
            });
            assert!(!sleep.last(FOR_EVER, true));
        });
        let (began, time) = (Instant::now(), Duration::from_millis(2));
        sleep.last(time, true);
        assert!(began.elapsed() >= time, "no call is left");
    }

    #[test]
    fn a_frame_at_any_port_ends_a_sleep_that_watches() {
        let [(_quiet, first), (sender, second)] = [0, 1].map(|_| UnixDatagram::pair().unwrap());
        let sleep = Sleep::new(vec![first.into(), second.into()]).unwrap();
        assert!(!sleep.last(Duration::ZERO, true));
        sender.send(b"frame").unwrap();
        assert!(!sleep.last(Duration::ZERO, false));
        assert!(sleep.last(FOR_EVER, true));
    }
}
