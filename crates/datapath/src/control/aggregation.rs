//! The number of packets that one frame stands for in the simulator.
//!
//! The simulator scales a worker's sequence numbers and its holding budget from outside. This
//! module is needed only for limits that are constants in the worker. Without the feature
//! `testing`, [`frame_packets`] is the constant 1.

#[cfg(any(test, feature = "testing"))]
thread_local! {
    static FRAME_PACKETS: std::cell::Cell<u16> = const { std::cell::Cell::new(1) };
}

/// Returns the number of real packets that one simulated frame represents on this thread. It is
/// always 1 in production.
#[inline]
pub(crate) fn frame_packets() -> usize {
    #[cfg(any(test, feature = "testing"))]
    {
        FRAME_PACKETS.get().into()
    }
    #[cfg(not(any(test, feature = "testing")))]
    {
        1
    }
}

/// Returns the frame count from which an SA's packet rate is estimated: `frames`, minus the newest
/// frame if the simulator lets one frame represent many packets. Otherwise one frame of a slow SA
/// would look like a fast burst, and the cluster would reserve more sequence numbers for the SA
/// than for its real packets.
#[inline]
pub(crate) fn without_newest_burst(frames: u32) -> u32 {
    frames.saturating_sub(u32::from(frame_packets() > 1))
}

/// Makes each simulated frame count as `packets` real packets against the built-in limits of the
/// workers on this thread.
#[cfg(any(test, feature = "testing"))]
pub fn set_frame_packets(packets: u16) {
    FRAME_PACKETS.set(packets);
}
