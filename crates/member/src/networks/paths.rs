//! Path MTU discovery towards peers.
//!
//! ```text
//!   worker: ICMP "too big" (rate-limited) --> owner with a lease? --> quotes our packet to a
//!     peer with an IKE SA, on one of its Child SAs? --> below the known MTU, and not too small?
//!     --> cached for ten minutes, published to the workers
//! ```
//!
//! ICMP messages are not authenticated (RFC 4301, 8.2.1). An attacker who guesses an SPI can at
//! worst limit the packets to one peer to [`limits::PATH_MTU_MIN`] for a while. Path MTUs are not
//! replicated: a new owner learns them from the first packet that is too big.

use crate::context::Context;
use crate::event::MemberEvent;
use crate::limits;
use crate::networks::Networks;
use crate::networks::tables::TablesKeeper;
use holdfast_cluster::State;
use holdfast_ike::{Ike, IkeSpi};
use holdfast_packet::Nanos;
use holdfast_packet::pmtu::PacketTooBig;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A learned path MTU and its expiry time.
#[derive(Debug, Clone, Copy)]
struct PathMtu {
    mtu: u16,
    until: Nanos,
}

/// The path MTU cache.
#[derive(Debug, Clone, Default)]
pub(crate) struct Paths {
    reduced: BTreeMap<IpAddr, PathMtu>,
    /// The earliest expiry time in the path MTU cache.
    due: Option<Nanos>,
}

impl Paths {
    /// Lowers the path MTU towards the peer `remote` to `mtu`. Returns false if the value is
    /// ignored because it is too small, is not lower, or the cache is full.
    fn lower(&mut self, now: Nanos, remote: IpAddr, mtu: u16) -> bool {
        let known = self.reduced.get(&remote).map(|path| path.mtu);
        let room = known.is_some() || self.reduced.len() < limits::PATHS_MAX;
        let news = room && mtu >= limits::PATH_MTU_MIN && known.is_none_or(|known| mtu < known);
        if news {
            let until = now.plus_ms(limits::PATH_MEMORY_MS);
            self.reduced.insert(remote, PathMtu { mtu, until });
            self.due = self.next_due();
        }
        news
    }

    /// Removes the expired path MTUs. Returns whether there were any.
    pub(crate) fn expire(&mut self, now: Nanos) -> bool {
        if self.due.is_none_or(|due| now < due) {
            return false;
        }
        self.reduced.retain(|_, path| now < path.until);
        self.due = self.next_due();
        true
    }

    fn next_due(&self) -> Option<Nanos> {
        self.reduced.values().map(|path| path.until).min()
    }

    /// Returns the time at which [`Self::expire`] next has an expired path MTU to remove.
    pub(crate) const fn due(&self) -> Option<Nanos> {
        self.due
    }

    /// Returns the path MTU to a peer, if a reduced value is known.
    pub(crate) fn mtu(&self, peer: IpAddr) -> Option<u16> {
        self.reduced.get(&peer).map(|path| path.mtu)
    }

    /// Returns all path MTUs, for the workers' tables.
    pub(crate) fn mtus(&self) -> BTreeMap<IpAddr, u16> {
        self.reduced.iter().map(|(remote, path)| (*remote, path.mtu)).collect()
    }
}

impl Networks {
    /// Handles an ICMP "too big" message.
    pub(crate) fn on_packet_too_big(
        &mut self,
        cx: &mut Context,
        tables: &mut TablesKeeper,
        ike: &Ike,
        now: Nanos,
        report: &PacketTooBig,
    ) {
        let own = cx.config.addresses();
        let ours = own.is_some_and(|own| own.commons().any(|common| common == report.source));
        if !ours || !cx.is_active_owner(now) || !is_of_peer(cx.replica.state(), ike, report) {
            return;
        }
        let (peer, mtu) = (report.destination, report.mtu);
        if self.paths.lower(now, peer, mtu) {
            tables.mark_changed();
            cx.out.event(MemberEvent::PathNarrow { peer, mtu });
        }
    }
}

/// Returns whether the packet quoted in an ICMP "too big" message can be ours: its destination has
/// an IKE SA, and its SPI, if any, belongs to one of that peer's Child SAs.
fn is_of_peer(state: &State, ike: &Ike, report: &PacketTooBig) -> bool {
    let has_sa = |ike_sa: IkeSpi| {
        let mut children = state
            .children_of(holdfast_cluster::IkeSpi(ike_sa.0))
            .filter_map(|spi| state.child(spi));
        report
            .spi
            .is_none_or(|spi| children.any(|child| child.parameters.outbound_spi.get() == spi))
    };
    ike.peers_at(report.destination).any(has_sa)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 10));

    #[test]
    fn path_mtu_only_decreases_until_it_expires() {
        let mut paths = Paths::default();
        let start = Nanos::from_secs(100);
        assert!(paths.lower(start, PEER, 1400));
        assert!(!paths.lower(start, PEER, 1400) && !paths.lower(start, PEER, 1450));
        let later = start.plus_ms(1_000);
        assert!(paths.lower(later, PEER, 1300));
        assert_eq!(paths.mtus(), BTreeMap::from([(PEER, 1300)]));
        let end = later.plus_ms(limits::PATH_MEMORY_MS);
        assert_eq!(paths.due(), Some(end));
        assert!(!paths.expire(end.minus_ms(1)) && paths.expire(end));
        assert!(paths.mtus().is_empty() && paths.due().is_none());
    }

    #[test]
    fn path_mtu_reports_below_the_minimum_or_beyond_the_cache_size_are_ignored() {
        let mut paths = Paths::default();
        assert!(!paths.lower(Nanos::ZERO, PEER, limits::PATH_MTU_MIN - 1));
        for peer in 0..limits::PATHS_MAX {
            let peer = Ipv4Addr::from_bits(u32::try_from(peer).unwrap()).into();
            assert!(paths.lower(Nanos::ZERO, peer, 1400));
        }
        assert!(!paths.lower(Nanos::ZERO, PEER, 1400));
    }
}
