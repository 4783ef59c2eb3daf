//! A `timerfd` with nanosecond resolution. The poll's own timeout is in milliseconds, which is too
//! coarse for a 5 ms tick.

use holdfast_packet::Nanos;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

/// A one-shot timer that fires at an absolute time of [`crate::common::clock::now`].
#[derive(Debug)]
pub(super) struct Timer {
    descriptor: OwnedFd,
    armed: Option<Nanos>,
}

impl Timer {
    pub(super) fn new(registry: &Registry, token: Token) -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let descriptor = timerfd_create(TimerfdClockId::Boottime, flags)?;
        registry.register(&mut SourceFd(&descriptor.as_raw_fd()), token, Interest::READABLE)?;
        Ok(Self { descriptor, armed: None })
    }

    /// Arms the timer for `deadline`, or disarms it. A deadline in the past fires at once.
    pub(super) fn set(&mut self, deadline: Option<Nanos>) -> io::Result<()> {
        if self.armed == deadline {
            return Ok(());
        }
        // Zero would disarm the timer, and 1 ns is equally in the past.
        let moment = deadline.map_or(0, |deadline| deadline.0.max(1));
        let it_value =
            Timespec::try_from(Duration::from_nanos(moment)).map_err(io::Error::other)?;
        let it_interval = Timespec::default();
        let flags = TimerfdTimerFlags::ABSTIME;
        timerfd_settime(&self.descriptor, flags, &Itimerspec { it_interval, it_value })?;
        self.armed = deadline;
        Ok(())
    }

    /// Notes that the timer has fired. The poll is edge-triggered, and setting the timer clears its
    /// count, so the descriptor need not be read.
    pub(super) const fn acknowledge(&mut self) {
        self.armed = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::clock;
    use mio::{Events, Poll};
    use std::time::Duration;

    #[test]
    fn timer_fires_no_earlier_than_its_deadline_and_can_be_rearmed() {
        let mut poll = Poll::new().unwrap();
        let mut events = Events::with_capacity(4);
        let mut timer = Timer::new(poll.registry(), Token(1)).unwrap();
        for _ in 0..3 {
            let deadline = clock::now().plus_us(1_500);
            timer.set(Some(deadline)).unwrap();
            poll.poll(&mut events, Some(Duration::from_secs(20))).unwrap();
            assert!(clock::now() >= deadline);
            assert_eq!(events.iter().count(), 1);
            timer.acknowledge();
        }
        timer.set(Some(Nanos(1))).unwrap();
        poll.poll(&mut events, Some(Duration::from_secs(20))).unwrap();
        assert_eq!(events.iter().count(), 1, "the past fires at once");
        timer.acknowledge();

        timer.set(Some(clock::now().plus_ms(1))).unwrap();
        timer.set(None).unwrap();
        poll.poll(&mut events, Some(Duration::from_millis(5))).unwrap();
        assert!(events.is_empty(), "disarmed");
    }
}
