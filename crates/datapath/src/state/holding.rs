//! The packet buffers that a worker may hold on to.
//!
//! A worker has one budget of holding buffers ([`WorkerLimits::held`](crate::WorkerLimits::held)),
//! apart from the buffers for IKE, ARP and outbound traffic. An SA may take another one only while
//! it holds less than four times as many as are free. A single SA therefore gets four fifths of the
//! budget, and as the budget runs out, the SAs with the most waiting packets lose packets first.

use std::mem::MaybeUninit;

/// The lower bound on a worker's number of buffers for waiting packets when quotas are computed.
pub const HELD_PACKETS_MIN: usize = 1 << 11;

/// The maximum number of buffers in which a worker keeps waiting packets. It suffices for a
/// switchover at 20 million packets a second if a cluster commit takes 25 ms.
pub const HELD_PACKETS_MAX: usize = 1 << 22;

/// Returns how many of the `free` holding buffers an SA may take if it already uses `own`.
pub(crate) const fn room(own: usize, free: usize) -> usize {
    (4 * free).saturating_sub(own).div_ceil(5)
}

/// Writes to the unused capacity of a queue, so that filling it later causes no page faults.
pub(crate) fn prefault<T, Q: Default + From<Vec<T>> + Into<Vec<T>>>(queue: &mut Q) {
    let mut vector: Vec<T> = std::mem::take(queue).into();
    std::hint::black_box(vector.spare_capacity_mut()).fill_with(MaybeUninit::zeroed);
    *queue = vector.into();
}
