//! The rings that carry punted frames to the controller: one for each class of traffic, each with a
//! rate limit.
//!
//! ```text
//!   worker: frame --> class --> FairShare::admits --> ring of the class --> controller
//! ```
//!
//! A flood fills only the ring of its own class, and only its sender's share of that ring.

use crate::control::command::WorkerEvent;
use crate::control::ring::{RingReceiver, RingSender, ring};
use crate::state::fair_share::{Allowance, FairShare, Source};
use holdfast_ipsec::{DropReason, Spi};
use holdfast_packet::{Nanos, Side};
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The maximum number by which the member's IKE rate limits are divided to get each worker's
/// limits. They are divided by the number of workers, because RSS spreads IKE over all of them, but
/// by no more than this, because a single busy source may still reach only one worker.
const IKE_DIVISOR_MAX: u32 = 8;

/// A class of frames that workers pass (punt) to the control thread, with a ring and a rate limit
/// of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PuntClass {
    /// ARP and ND from another member, and replies from a gateway or target to this member's MAC
    /// address.
    KnownNeighbour(Side),
    /// ARP and ND replies from other hosts to this member's MAC address.
    NeighbourReply(Side),
    /// ARP and ND requests and announcements from other hosts, and MLD queries.
    NeighbourRequest(Side),
    /// Packets for the kernel port from a gateway, a target or another host on the link, such as
    /// BGP and BFD.
    KernelOnLink(Side),
    /// Packets for the kernel port from any other sender.
    KernelRemote(Side),
    /// IKE messages that name an established IKE SA.
    IkeEstablished,
    /// IKE_SA_INIT requests.
    IkeInit,
    /// All other IKE messages: those of half-open SAs, and those with an unknown SPI.
    IkeOther,
    /// ICMP errors that report a path MTU.
    Icmp,
    /// BGP segments from the configured inside routers.
    InsideBgp,
    /// BGP segments from route-based tunnels, each as its SPI followed by the IP packet.
    LinkBgp,
    /// Pings of link addresses, in the same form. A flood of them does not delay BGP.
    LinkIcmp,
    /// Replies to the owner's path tests, from either port.
    TestReply,
}

impl PuntClass {
    /// All classes of punted frames, in order of priority. If the controller has spent equal time
    /// on two classes, it serves the earlier one first.
    pub const ALL: [Self; 18] = [
        Self::KnownNeighbour(Side::Outside),
        Self::KnownNeighbour(Side::Inside),
        Self::NeighbourReply(Side::Outside),
        Self::NeighbourReply(Side::Inside),
        Self::NeighbourRequest(Side::Outside),
        Self::NeighbourRequest(Side::Inside),
        Self::KernelOnLink(Side::Outside),
        Self::KernelOnLink(Side::Inside),
        Self::KernelRemote(Side::Outside),
        Self::KernelRemote(Side::Inside),
        Self::IkeEstablished,
        Self::IkeInit,
        Self::IkeOther,
        Self::Icmp,
        Self::InsideBgp,
        Self::LinkBgp,
        Self::LinkIcmp,
        Self::TestReply,
    ];

    /// Returns the position of this class of punted frames in [`Self::ALL`].
    #[must_use]
    pub const fn index(self) -> usize {
        match self {
            Self::KnownNeighbour(side) => side.index(),
            Self::NeighbourReply(side) => 2 + side.index(),
            Self::NeighbourRequest(side) => 4 + side.index(),
            Self::KernelOnLink(side) => 6 + side.index(),
            Self::KernelRemote(side) => 8 + side.index(),
            Self::IkeEstablished => 10,
            Self::IkeInit => 11,
            Self::IkeOther => 12,
            Self::Icmp => 13,
            Self::InsideBgp => 14,
            Self::LinkBgp => 15,
            Self::LinkIcmp => 16,
            Self::TestReply => 17,
        }
    }

    /// Returns the port (outside or inside) on which punted frames of this class arrive.
    #[must_use]
    pub const fn side(self) -> Side {
        match self {
            Self::KnownNeighbour(side)
            | Self::NeighbourReply(side)
            | Self::NeighbourRequest(side)
            | Self::KernelOnLink(side)
            | Self::KernelRemote(side) => side,
            Self::IkeEstablished | Self::IkeInit | Self::IkeOther | Self::Icmp => Side::Outside,
            Self::LinkBgp | Self::LinkIcmp => Side::Outside,
            Self::InsideBgp | Self::TestReply => Side::Inside,
        }
    }

    /// Returns the event for a punted frame of this class.
    #[must_use]
    pub fn event(self, frame: Box<[u8]>) -> WorkerEvent {
        if matches!(self, Self::LinkBgp | Self::LinkIcmp)
            && let Some((spi, packet)) = frame.split_first_chunk()
            && let Ok(spi) = Spi::new(u32::from_be_bytes(*spi))
        {
            return WorkerEvent::Link { spi, packet: packet.into() };
        }
        WorkerEvent::Punt { side: self.side(), frame }
    }

    /// Returns the rate limits of this class of punted frames on each of `workers` workers.
    fn allowance(self, workers: u32) -> Allowance {
        let ike_divisor = workers.clamp(1, IKE_DIVISOR_MAX);
        let (per_second, source_per_second, burst, source_burst, divisor) = match self {
            Self::KnownNeighbour(_) => (10_000, 5_000, 2_048, 256, 1),
            Self::NeighbourReply(_) => (10_000, 2_000, 2_048, 256, 1),
            Self::NeighbourRequest(_) => (2_000, 500, 512, 64, 1),
            Self::KernelOnLink(_) => (20_000, 10_000, 2_048, 512, 1),
            Self::KernelRemote(_) => (5_000, 1_000, 512, 128, 1),
            Self::IkeEstablished => (40_000, 4_000, 4_096, 1_024, ike_divisor),
            // A source's burst holds a thousand clients behind one NAT address that reconnect at
            // once.
            Self::IkeInit | Self::IkeOther => (20_000, 1_000, 4_096, 1_024, ike_divisor),
            Self::Icmp => (100, 100, 16, 1, 1),
            // One router may answer a whole round of tests at once.
            Self::TestReply => (500, 250, 512, 128, 1),
            Self::InsideBgp => (10_000, 5_000, 1_024, 256, 1),
            // After a failover, every spoke of a hub answers at once.
            Self::LinkBgp => (20_000, 2_000, 4_096, 128, 1),
            Self::LinkIcmp => (10_000, 2_000, 1_024, 128, 1),
        };
        Allowance {
            per_second: per_second / divisor,
            source_per_second,
            burst: burst / divisor,
            source_burst: source_burst / divisor,
        }
    }

    /// Returns the drop reason for a frame that exceeds the rate limit for frames passed to the
    /// control thread.
    const fn drop_reason(self) -> DropReason {
        match self {
            Self::KnownNeighbour(_) | Self::NeighbourReply(_) => DropReason::NeighbourReplyLimit,
            Self::NeighbourRequest(_) => DropReason::NeighbourRequestLimit,
            Self::KernelOnLink(_) | Self::KernelRemote(_) => DropReason::KernelPortLimit,
            Self::IkeEstablished => DropReason::EstablishedIkeLimit,
            Self::IkeInit | Self::IkeOther => DropReason::NewIkeLimit,
            Self::Icmp | Self::TestReply => DropReason::RateLimited,
            Self::InsideBgp | Self::LinkBgp | Self::LinkIcmp => DropReason::LinkLimit,
        }
    }
}

/// Creates the rings that carry frames such as IKE and ARP to the controller, for one of `workers`
/// workers.
pub(crate) fn punt_rings(workers: u32) -> (PuntSender, PuntReceiver) {
    let make = |class: PuntClass| {
        let allowance = class.allowance(workers);
        let (sender, receiver) = ring(allowance.burst as usize);
        ((sender, FairShare::new(allowance)), receiver)
    };
    let (classes, rings) = PuntClass::ALL.into_iter().map(make).unzip();
    let pushed = Arc::new(AtomicUsize::new(0));
    let receiver = PuntReceiver { rings, pushed: Arc::clone(&pushed), popped: Cell::new(0) };
    (PuntSender { classes, pushed }, receiver)
}

/// The worker's end of the rings that carry frames such as IKE and ARP to the controller.
#[derive(Debug)]
pub(crate) struct PuntSender {
    classes: Vec<(RingSender<Box<[u8]>>, FairShare)>,
    pushed: Arc<AtomicUsize>,
}

impl PuntSender {
    /// Copies a frame such as IKE or ARP to the controller, unless its sender has used up its share
    /// of the rate limit for that traffic class.
    ///
    /// # Errors
    /// [`DropReason::PuntFull`] if the controller is slower than the rate limit, otherwise the
    /// reason of the class.
    pub(crate) fn push(
        &mut self,
        now: Nanos,
        class: PuntClass,
        source: Source,
        frame: &[u8],
    ) -> Result<(), DropReason> {
        let (ring, share) = self.classes.get_mut(class.index()).ok_or(DropReason::PuntFull)?;
        let is_controller_behind = share.release(now, ring.len());
        if !share.admits(source) {
            let reason = class.drop_reason();
            return Err(if is_controller_behind { DropReason::PuntFull } else { reason });
        }
        ring.push(frame.into()).map_err(|_| DropReason::PuntFull)?;
        share.charge(now, source);
        self.pushed.fetch_add(1, Ordering::Release);
        Ok(())
    }
}

/// The control thread's end of the rings that carry frames such as IKE and ARP from a worker.
#[derive(Debug)]
pub(crate) struct PuntReceiver {
    rings: Vec<RingReceiver<Box<[u8]>>>,
    /// The total number of frames pushed to a worker's rings to the control thread (punt rings), so
    /// that one comparison with the number popped shows whether all rings are empty.
    pushed: Arc<AtomicUsize>,
    popped: Cell<usize>,
}

impl PuntReceiver {
    pub(crate) fn is_empty(&self) -> bool {
        self.pushed.load(Ordering::Acquire) == self.popped.get()
    }

    pub(crate) fn pop(&self, class: PuntClass) -> Option<Box<[u8]>> {
        let frame = self.rings.get(class.index())?.pop()?;
        self.popped.set(self.popped.get().wrapping_add(1));
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_class_of_frames_for_the_controller_has_its_own_index() {
        assert!(PuntClass::ALL.into_iter().map(PuntClass::index).eq(0..PuntClass::ALL.len()));
    }
}
