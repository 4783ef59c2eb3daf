//! Gives the gateway's SPIs to the filter of a shared outside interface.
//!
//! The controller enters an SPI before a worker gets the command that uses the SPI, so no packet can
//! be earlier. The established IKE SAs can change all at once, so the interface's thread enters them.

use crossbeam::queue::ArrayQueue;
use holdfast_datapath::{IkeSpis, WorkerCommand};
use holdfast_netdev::{OwnSpi, OwnSpis};
use holdfast_packet::Side;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Debug)]
struct Shared {
    filter: Arc<OwnSpis>,
    /// A lock-free queue would make the controller spin if it preempted the thread at work there.
    newest: Mutex<Option<IkeSpis>>,
    /// The first failure since the thread's last round.
    failure: ArrayQueue<io::Error>,
}

/// The controller's end, which never waits for the filter's thread to enter SPIs.
#[derive(Debug)]
pub(super) struct SpiSource {
    shared: Arc<Shared>,
    offered: IkeSpis,
}

impl SpiSource {
    pub(super) fn new(filter: Arc<OwnSpis>) -> (Self, SpiFollower) {
        let shared =
            Arc::new(Shared { filter, newest: Mutex::default(), failure: ArrayQueue::new(1) });
        let follower = SpiFollower { shared: Arc::clone(&shared), entered: IkeSpis::default() };
        (Self { shared, offered: IkeSpis::default() }, follower)
    }

    pub(super) fn note_command(&self, command: &WorkerCommand, nat_traversal_port: u16) {
        let filter = &self.shared.filter;
        let outcome = match command {
            WorkerCommand::InstallInbound(sa) => filter.set(OwnSpi::Esp(sa.spi().get()), true),
            WorkerCommand::RemoveInbound(spi) => filter.set(OwnSpi::Esp(spi.get()), false),
            WorkerCommand::Transmit { side: Side::Outside, frame } => {
                let spi = IkeSpis::of_sender(frame, nat_traversal_port);
                spi.map_or(Ok(()), |spi| filter.note_sent(spi))
            }
            _ => Ok(()),
        };
        self.shared.report(outcome);
    }

    /// Passes on the established IKE SAs. Returns whether the thread must be woken.
    pub(super) fn offer(&mut self, spis: &IkeSpis) -> bool {
        if spis.is_clone_of(&self.offered) {
            return false;
        }
        self.offered = spis.clone();
        self.shared.swap_newest(Some(spis.clone())).is_none()
    }
}

/// The thread's end.
#[derive(Debug)]
pub(super) struct SpiFollower {
    shared: Arc<Shared>,
    entered: IkeSpis,
}

impl SpiFollower {
    pub(super) fn catch_up(&mut self) {
        let Some(newest) = self.shared.swap_newest(None) else { return };
        let added = newest.without(&self.entered).map(|spi| (spi, true));
        let removed = self.entered.without(&newest).map(|spi| (spi, false));
        for (spi, exists) in added.chain(removed) {
            self.shared.report(self.shared.filter.set(OwnSpi::Ike(spi), exists));
        }
        self.entered = newest;
    }

    pub(super) fn take_failure(&self) -> Option<io::Error> {
        self.shared.failure.pop()
    }
}

impl Shared {
    fn swap_newest(&self, spis: Option<IkeSpis>) -> Option<IkeSpis> {
        std::mem::replace(&mut self.newest.lock().unwrap_or_else(PoisonError::into_inner), spis)
    }

    fn report(&self, outcome: io::Result<()>) {
        if let Err(error) = outcome {
            let _already_reported = self.failure.push(error);
        }
    }
}
