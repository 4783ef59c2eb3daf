//! The number of packets that one frame stands for in the simulator.
//!
//! The simulator scales a worker's sequence numbers and its holding budget from outside. Only a
//! limit that is a constant in the worker has to ask here. Without the feature `testing`,
//! [`frame_packets`] is the constant 1.

#[cfg(any(test, feature = "testing"))]
thread_local! {
    static FRAME_PACKETS: std::cell::Cell<u16> = const { std::cell::Cell::new(1) };
}

/// Returns how many packets a frame stands for on this thread.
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

/// Returns the frames of a rate meter's running window without the newest one, if frames are
/// aggregated. Otherwise one frame of a slow SA would look like a fast burst, and the SA would get
/// larger grants than its real packets would.
#[inline]
pub(crate) fn without_newest_burst(frames: u32) -> u32 {
    frames.saturating_sub(u32::from(frame_packets() > 1))
}

/// Makes the workers on this thread count each frame as `packets` packets against their fixed
/// limits.
#[cfg(any(test, feature = "testing"))]
pub fn set_frame_packets(packets: u16) {
    FRAME_PACKETS.set(packets);
}
