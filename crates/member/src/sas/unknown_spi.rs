//! Notifies peers that keep sending to an unknown SPI.
//!
//! A peer can have a Child SA that the cluster does not have, because the Delete was lost in a
//! failover or the operator forced a quorum. All its packets are dropped until it notices. The
//! owner therefore notifies the peer through its IKE SA (`Ike::notify_unknown_spi`), which is
//! protected and acknowledged.
//!
//! ```text
//!   worker reports UnknownSpi (rate-limited)
//!     --> this member is the owner and has a lease
//!     --> the SPI is in no record and in no exchange in progress
//!     --> the SA was not deleted just now
//!     --> exactly one IKE SA has the packet's source address
//!     --> that peer was not notified recently
//!     --> send an INFORMATIONAL request in that IKE SA
//! ```
//!
//! An SPI that was offered for an IKE SA that was later abandoned is handled differently: the peer
//! has established that IKE SA and is asked to close it.
//!
//! The packet is unauthenticated and its source may be forged. A forger can only trigger one
//! exchange per peer every ten seconds, between two parties that trust each other. Nothing is sent
//! in the clear or to an address without an IKE SA.

use crate::context::Context;
use crate::event::MemberEvent;
use crate::limits;
use crate::sas::Sas;
use holdfast_ike::{Ike, IkeSpi};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

/// The SPIs of recently deleted Child SAs, and the peers that were recently notified that they send
/// to an unknown SPI.
#[derive(Debug, Clone, Default)]
pub(crate) struct UnknownSpis {
    gone: BTreeMap<Spi, Nanos>,
    /// The SPIs of recently deleted Child SAs, oldest first.
    order: VecDeque<Spi>,
    notified: BTreeMap<IkeSpi, Nanos>,
}

impl UnknownSpis {
    /// Remembers when a Child SA was deleted, in a bounded list of recently deleted SPIs.
    pub(crate) fn note(&mut self, now: Nanos, spi: Spi) {
        if self.gone.insert(spi, now).is_none() {
            self.order.push_back(spi);
        }
        if self.order.len() > limits::DELETED_SPIS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.gone.remove(&oldest);
        }
    }

    /// Returns when the Child SA with this SPI was deleted, if that is still remembered.
    fn gone_since(&self, spi: Spi) -> Option<Nanos> {
        self.gone.get(&spi).copied()
    }

    /// Resets the rate limit after the IKE engine has lost its queued requests. A notification that
    /// was among them must not delay the next one.
    pub(super) fn forget_notifications(&mut self) {
        self.notified.clear();
    }

    /// Returns whether the rate limit allows notifying a peer of an unknown SPI now, and if so
    /// counts the notification.
    fn may_notify(&mut self, now: Nanos, ike: IkeSpi) -> bool {
        let recent = |at: Nanos| now.ms_since(at) < limits::UNKNOWN_SPI_PAUSE_MS;
        if self.notified.get(&ike).copied().is_some_and(recent) {
            return false;
        }
        if self.notified.len() >= limits::UNKNOWN_SPI_PEERS_MAX {
            self.notified.retain(|_, at| recent(*at));
        }
        let room = self.notified.len() < limits::UNKNOWN_SPI_PEERS_MAX;
        if room {
            self.notified.insert(ike, now);
        }
        room
    }
}

impl Sas {
    /// Handles an ESP packet from `source` with an SPI that no worker knows. The caller must have
    /// checked that IKE has loaded all SAs and may start an exchange.
    pub(crate) fn on_unknown_spi(
        &mut self,
        cx: &mut Context,
        engine: &mut Ike,
        now: Nanos,
        spi: u32,
        source: IpAddr,
    ) {
        let Ok(spi) = Spi::new(spi) else { return };
        // An SA that has a record is about to be installed or removed.
        if cx.replica.state().child(spi).is_some() {
            return;
        }
        // The SPI was offered: the peer's packets overtook its response, or the response was lost.
        if engine.uses_child_spi(spi) {
            return engine.retransmit_abandoned_auth(now, spi);
        }
        let gone = self.unknown_spis.gone_since(spi);
        if gone.is_some_and(|at| now.ms_since(at) < limits::LATE_PACKETS_MS) {
            return;
        }
        let Some(ike) = engine.only_peer_at(source) else { return };
        if !self.unknown_spis.may_notify(now, ike) {
            return;
        }
        // This fails if the IKE SA is being closed, which the peer learns anyway.
        if engine.notify_unknown_spi(now, ike, spi, gone.is_some()).is_ok() {
            cx.out.event(MemberEvent::SpiDisowned { spi, peer: source, deleted: gone.is_some() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_of_deleted_spis_is_bounded_and_evicts_the_oldest_first() {
        let mut unknown_spis = UnknownSpis::default();
        let spi = |number: usize| Spi::new(256 + u32::try_from(number).unwrap()).unwrap();
        for number in 0..limits::DELETED_SPIS_MAX + 10 {
            unknown_spis.note(Nanos::from_ms(number as u64), spi(number));
        }
        assert_eq!(unknown_spis.gone.len(), limits::DELETED_SPIS_MAX);
        assert_eq!(unknown_spis.order.len(), limits::DELETED_SPIS_MAX);
        assert!(
            unknown_spis.gone_since(spi(9)).is_none() && unknown_spis.gone_since(spi(10)).is_some()
        );
    }

    #[test]
    fn unknown_spi_notifications_are_rate_limited_per_peer_and_in_total() {
        let mut unknown_spis = UnknownSpis::default();
        let start = Nanos::from_secs(100);
        for peer in 1..=limits::UNKNOWN_SPI_PEERS_MAX as u64 {
            assert!(unknown_spis.may_notify(start, IkeSpi(peer)));
            assert!(!unknown_spis.may_notify(start, IkeSpi(peer)));
        }
        assert!(!unknown_spis.may_notify(start, IkeSpi(0)), "too many at a time");
        let later = start.plus_ms(limits::UNKNOWN_SPI_PAUSE_MS);
        assert!(
            unknown_spis.may_notify(later, IkeSpi(0)) && unknown_spis.may_notify(later, IkeSpi(1))
        );
        assert_eq!(unknown_spis.notified.len(), 2, "the others are forgotten");
    }
}
