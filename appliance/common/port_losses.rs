//! Counters of frames lost at the ports. Workers cannot count these, because the loss happens
//! before receipt or after transmission.

use holdfast_dpdk_types::PortStatistics;

/// The names of the network ports that have frame loss counters, in the order of
/// [`WorkerSet::port_losses`](crate::daemon::worker::WorkerSet::port_losses).
const PORTS: [&str; 3] = ["outside", "inside", "local"];

/// One kind of frame loss at a NIC port, with the name and description of its counter.
struct Loss {
    name: &'static str,
    description: &'static str,
    frames: fn(&PortStatistics) -> u64,
}

const LOSSES: [Loss; 5] = [
    Loss {
        name: "rx_missed",
        description: "The port dropped an incoming frame because its receive ring was full. The workers are not \
            keeping up.",
        frames: |port| port.rx_missed,
    },
    Loss {
        name: "rx_no_buffer",
        description: "The port's driver could not allocate a receive buffer because the packet buffer pool was empty.",
        frames: |port| port.rx_no_buffer,
    },
    Loss {
        name: "rx_too_long",
        description: "The port received a frame that is too long for a packet buffer. Check the `mtu` option.",
        frames: |port| port.rx_too_long,
    },
    Loss {
        name: "rx_errors",
        description: "The port received a damaged frame.",
        frames: |port| port.rx_errors,
    },
    Loss {
        name: "tx_errors",
        description: "The port's driver accepted a frame but failed to transmit it.",
        frames: |port| port.tx_errors,
    },
];

/// The name and description of the loss counter for the controller's outgoing frames that never
/// reached a worker.
const UNSENT: (&str, &str) = (
    "control_tx_full",
    "An outgoing IKE, ARP, ND or kernel interface frame was dropped because the queue to the workers was full.",
);

/// The number of loss counters of all ports together.
pub const PORT_LOSSES_LEN: usize = PORTS.len() * LOSSES.len() + 1;

/// Returns the name, such as `outside_rx_missed`, and a description of each counter of frames lost
/// at the NIC ports.
pub fn port_loss_names() -> impl Iterator<Item = (String, &'static str)> {
    let of_port = |port| LOSSES.iter().map(move |l| (format!("{port}_{}", l.name), l.description));
    PORTS.into_iter().flat_map(of_port).chain([(UNSENT.0.to_owned(), UNSENT.1)])
}

/// Returns the frame loss counters, from each port's statistics and the number of frames that the
/// controller has dropped.
pub(crate) fn port_losses(
    ports: &[PortStatistics; PORTS.len()],
    unsent: u64,
) -> [u64; PORT_LOSSES_LEN] {
    let mut losses = ports.iter().flat_map(|port| LOSSES.iter().map(|loss| (loss.frames)(port)));
    std::array::from_fn(|_| losses.next().unwrap_or(unsent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_counters_are_named_after_their_port_and_cause() {
        let outside = PortStatistics { rx_missed: 1, tx_errors: 2, ..PortStatistics::default() };
        let inside = PortStatistics { rx_too_long: 3, ..PortStatistics::default() };
        let local = PortStatistics { rx_no_buffer: 4, rx_errors: 5, ..PortStatistics::default() };
        let counted = port_losses(&[outside, inside, local], 6);
        let lost: Vec<_> = port_loss_names()
            .zip(counted)
            .filter(|(_, frames)| *frames > 0)
            .map(|((name, _), frames)| (name, frames))
            .collect();
        let expected = [
            ("outside_rx_missed", 1),
            ("outside_tx_errors", 2),
            ("inside_rx_too_long", 3),
            ("local_rx_no_buffer", 4),
            ("local_rx_errors", 5),
            ("control_tx_full", 6),
        ];
        assert_eq!(lost, expected.map(|(name, frames)| (name.to_owned(), frames)));
    }
}
