//! The counters of a port.

/// The traffic counters of a DPDK port since it was started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PortStatistics {
    /// The number of frames that the DPDK port has received.
    pub rx_packets: u64,
    /// The number of bytes that the DPDK port has received.
    pub rx_bytes: u64,
    /// Frames lost because no receive descriptor was free.
    pub rx_missed: u64,
    /// Frames received with errors.
    pub rx_errors: u64,
    /// Frames lost because the mbuf pool was empty.
    pub rx_no_buffer: u64,
    /// Frames lost at each receive queue. DPDK has counters for the first 16 queues, and many
    /// drivers leave them at zero. The losses of packet sockets come from the kernel and cover all
    /// queues.
    pub rx_queue_lost: [u64; 32],
    /// Multi-segment frames that were copied into one buffer.
    pub rx_joined: u64,
    /// Multi-segment frames that were dropped because they did not fit one buffer, or no buffer was
    /// free.
    pub rx_too_long: u64,
    /// The number of frames that the DPDK port has sent.
    pub tx_packets: u64,
    /// The number of bytes that the DPDK port has sent.
    pub tx_bytes: u64,
    /// Frames that the DPDK port failed to send.
    pub tx_errors: u64,
}
