//! The observation and repair of a shared interface.

use crate::daemon::worker::port_monitor::{LinkState, PortCondition};
use crate::daemon::worker::thread::PortUsers;
use holdfast_dpdk_wrap::PortStatistics;
use holdfast_netdev::{Interface, Queue, RingWatch, bond_links};
use holdfast_packet::{MacAddr, Nanos};
use holdfast_worker::AnyQueue;
use std::io;

/// The interval between two looks at the kernel's bonds, which fail over without the daemon.
const BOND_REVIEW_MS: u64 = 1_000;

/// An open shared interface.
#[derive(Debug)]
pub(in crate::daemon::worker) struct SharedPort {
    name: String,
    interface: Interface,
    /// An observer of each worker's ring, or none if the rings were lost in a repair.
    rings: Vec<RingWatch>,
    has_virtual_macs: bool,
    bond: Vec<(String, bool)>,
    next_bond_review: Nanos,
}

impl SharedPort {
    pub(super) fn new(name: &str, interface: Interface, queues: &[Queue]) -> io::Result<Self> {
        Ok(Self {
            name: name.to_owned(),
            interface,
            rings: queues.iter().map(Queue::watch).collect::<io::Result<_>>()?,
            has_virtual_macs: false,
            bond: Vec::new(),
            next_bond_review: Nanos::ZERO,
        })
    }

    pub(in crate::daemon::worker) const fn mac(&self) -> MacAddr {
        self.interface.mac()
    }

    pub(in crate::daemon::worker) fn review_links(&mut self, now: Nanos) -> LinkState {
        if self.rings.is_empty() {
            return LinkState { condition: PortCondition::Gone, ..LinkState::default() };
        }
        if now >= self.next_bond_review {
            self.next_bond_review = now.plus_ms(BOND_REVIEW_MS);
            self.bond = bond_links(&self.name);
        }
        LinkState { is_up: true, bond: self.bond.clone(), ..LinkState::default() }
    }

    pub(in crate::daemon::worker) fn statistics(&self) -> PortStatistics {
        let losses = self.interface.losses();
        PortStatistics {
            rx_missed: losses.missed,
            rx_no_buffer: losses.no_buffer,
            rx_too_long: losses.too_long,
            rx_errors: losses.malformed,
            tx_errors: losses.unsent,
            ..PortStatistics::default()
        }
    }

    pub(in crate::daemon::worker) fn has_stopped_ring(&mut self) -> bool {
        self.rings.iter_mut().any(RingWatch::is_stopped)
    }

    pub(in crate::daemon::worker) fn set_owner(&mut self, is_owner: bool) -> io::Result<()> {
        // The kernel counts the requests for a filter, and a repair keeps the filters.
        if is_owner && self.has_virtual_macs {
            return Ok(());
        }
        let outcome = self.interface.receive_virtual_macs(is_owner);
        self.has_virtual_macs = is_owner && outcome.is_ok();
        outcome
    }

    /// Replaces the rings. The interface and the machine's own traffic are not touched.
    pub(in crate::daemon::worker) fn reopen(&mut self, users: &PortUsers) -> io::Result<()> {
        let mut rings = std::mem::take(&mut self.rings);
        let take_apart = |any| match any {
            AnyQueue::Shared { queue, packets, long } => Some((*queue, (packets, long))),
            _ => None,
        };
        let (queues, pools): (_, Vec<_>) =
            users.withdraw().into_iter().filter_map(take_apart).unzip();

        let queues = Queue::reopen_all(queues)?.into_iter().map(Box::new);
        let join = |(queue, (packets, long))| AnyQueue::Shared { queue, packets, long };
        users.replace(queues.zip(pools).map(join));

        rings.iter_mut().for_each(RingWatch::forget);
        self.rings = rings;
        Ok(())
    }
}
