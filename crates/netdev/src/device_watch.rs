//! Decides when a queue reads its TUN and TAP devices.
//!
//! These devices are nearly always empty, and unlike a packet ring they show that only to a system call.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// The longest time for which a worker that polls its ports overlooks a frame on a quiet device.
const CHECK_INTERVAL: Duration = Duration::from_micros(100);
/// The time after a frame for which every poll checks its device. A flow's merged frames come from
/// the TAP device and its single ones from the ring, so a delay would reorder them.
const BUSY_TIME: Duration = Duration::from_millis(1);

/// A queue's knowledge of whether one device has frames.
#[derive(Debug, Default)]
pub(crate) struct DeviceWatch {
    /// Whether a frame may wait. This stays set while full bursts keep the queue from reading.
    has_frames: bool,
    /// The time of the next check, or `None` if the next poll makes it.
    next_check: Option<Instant>,
    busy_until: Option<Instant>,
}

impl DeviceWatch {
    /// Makes the next poll check the device.
    pub(crate) const fn check_soon(&mut self) {
        self.next_check = None;
    }

    /// Calls `read` if `device` is likely to have a frame. `read` returns `None` if it has none.
    pub(crate) fn read<T>(
        &mut self,
        now: Instant,
        device: &OwnedFd,
        read: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        if !self.has_frames && self.next_check.is_none_or(|due| now >= due) {
            self.has_frames = is_readable(device);
            self.plan_check(now);
        }
        if !self.has_frames {
            return None;
        }

        let frame = read();
        self.has_frames = frame.is_some();
        if self.has_frames {
            self.busy_until = Some(now + BUSY_TIME);
            self.check_soon();
        }
        frame
    }

    fn plan_check(&mut self, now: Instant) {
        let is_busy = self.busy_until.is_some_and(|end| now < end);
        self.next_check = (!is_busy).then(|| now + CHECK_INTERVAL);
    }
}

/// Returns whether a frame waits. If the kernel does not say, a read has to find out.
fn is_readable(device: &OwnedFd) -> bool {
    poll(&mut [PollFd::new(device, PollFlags::IN)], Some(&Timespec::default())) != Ok(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixDatagram;

    struct Device {
        sender: UnixDatagram,
        receiver: OwnedFd,
        watch: DeviceWatch,
        start: Instant,
        reads: usize,
    }

    impl Device {
        fn new() -> Self {
            let (sender, receiver) = UnixDatagram::pair().unwrap();
            receiver.set_nonblocking(true).unwrap();
            let (receiver, watch) = (receiver.into(), DeviceWatch::default());
            Self { sender, receiver, watch, start: Instant::now(), reads: 0 }
        }

        fn send(&self) {
            self.sender.send(b"frame").unwrap();
        }

        fn delivers_at(&mut self, us: u64) -> bool {
            let read = || {
                self.reads += 1;
                rustix::io::read(&self.receiver, &mut [0; 8]).ok()
            };
            self.watch.read(self.start + Duration::from_micros(us), &self.receiver, read).is_some()
        }
    }

    #[test]
    fn empty_device_is_not_read() {
        let mut device = Device::new();
        assert!(!(0..1_000).any(|us| device.delivers_at(us)));
        assert_eq!(device.reads, 0);
    }

    #[test]
    fn frame_on_a_quiet_device_waits_for_the_next_check_or_a_wake_up() {
        let [mut polled, mut woken] = [Device::new(), Device::new()];
        for device in [&mut polled, &mut woken] {
            assert!(!device.delivers_at(0));
            device.send();
        }

        assert_eq!((1..1_000).find(|us| polled.delivers_at(*us)), Some(100));
        woken.watch.check_soon();
        assert!(woken.delivers_at(1));
    }

    #[test]
    fn frame_on_a_busy_device_does_not_wait() {
        let mut device = Device::new();
        for us in [0, 10, 900] {
            device.send();
            assert!(device.delivers_at(us));
            assert!(!(1..5).any(|later| device.delivers_at(us + later)));
        }
        assert_eq!(device.reads, 6, "only the read after a frame finds nothing");

        assert!(!device.delivers_at(1_900));
        device.send();
        assert!(!device.delivers_at(1_901), "the device is quiet again");
    }
}
