//! Reads the workers' counters of inbound traffic for dead peer detection (RFC 7296 section 2.4).
//!
//! ```text
//!   IKE: no answer for a while --> read the SAs' counters --> increased: the peer is sending
//! ```
//!
//! Only accepted packets are a sign of life, because they are authenticated and not replayed. A
//! counter does not show when the packets arrived, so IKE also gets the time of the previous reading.
//!
//! After a failover, a peer that our rekey does not reach goes on sending packets that are dropped as
//! possible replays. They show that the peer is sending, and so that the path may be one-way.

use crate::context::Context;
use crate::limits;
use crate::sas::Sas;
use crate::sas::renewals::Continuity;
use holdfast_cluster::IkeSpi;
use holdfast_datapath::{SaInfo, WorkerCommand};
use holdfast_ike::Ike;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// The ID of the counter queries that dead peer detection sends to the workers. The IDs of operator
/// queries count up from the bottom.
pub(crate) const QUERY_ID: u64 = u64::MAX;

/// A packet count of each SA when its worker last reported, and the time of that report.
#[derive(Debug, Default)]
struct Counts(BTreeMap<Spi, (u64, Nanos)>);

impl Counts {
    /// Records an SA's packet count, and returns the time of the previous count if there have been
    /// packets since then. An SA that is new to its worker counts from zero again.
    fn received_since(&mut self, now: Nanos, spi: Spi, packets: u64) -> Option<Nanos> {
        let (before, since) = self.0.insert(spi, (packets, now)).unwrap_or_default();
        (before != packets && packets > 0).then_some(since)
    }
}

/// The inbound packet counts of the SAs when their workers last reported.
#[derive(Debug, Default)]
pub(crate) struct InboundCounts {
    accepted: Counts,
    /// The possible replays of the SAs that have received an authentic one after a failover.
    ambiguous: Counts,
}

impl InboundCounts {
    /// Forgets the inbound packet count of a deleted SA.
    pub(crate) fn forget(&mut self, spi: Spi) {
        self.accepted.0.remove(&spi);
        self.ambiguous.0.remove(&spi);
    }
}

impl Sas {
    /// Handles a worker's SA packet counters by telling IKE's dead peer detection which SAs have
    /// received traffic.
    pub(crate) fn on_inbound_counts(&mut self, engine: &mut Ike, now: Nanos, sas: &[SaInfo]) {
        for info in sas {
            let InboundCounts { accepted, ambiguous } = &mut self.inbound_counts;
            if let Some(since) = accepted.received_since(now, info.id, info.inbound_packets) {
                engine.report_alive_since(now, info.id, since);
            }
            let continuity = self.renewals.continuity(info.id);
            let replays = info.inbound_refused.replayed.into();
            if !matches!(continuity, Continuity::Certain | Continuity::Silent)
                && let Some(since) = ambiguous.received_since(now, info.id, replays)
            {
                engine.report_possible_replays_since(now, info.id, since);
            }
        }
    }
}

/// Asks the workers for the Child SA packet counters of peers that have not answered an IKE
/// request for a while.
pub(super) fn query_inbound_counts(cx: &mut Context, silent: &[IkeSpi]) {
    let state = cx.replica.state();
    let mut of_worker: BTreeMap<u32, Vec<SaInfo>> = BTreeMap::new();
    for spi in silent.iter().flat_map(|ike| state.children_of(*ike)) {
        of_worker.entry(spi.worker(cx.config.spi_mask())).or_default().push(SaInfo::of(spi));
    }
    for (worker, sas) in of_worker {
        for some in sas.chunks(limits::COUNTED_SAS_MAX) {
            let command = WorkerCommand::CountSas { request_id: QUERY_ID, sas: some.into() };
            cx.out.command(worker, command);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dpd_treats_a_peer_as_alive_when_its_inbound_packet_count_increases() {
        let mut counts = Counts::default();
        let spi = Spi::new(0x1000).unwrap();
        let mut received_since =
            |packets| counts.received_since(Nanos::ZERO, spi, packets).is_some();
        assert!(!received_since(0));
        assert!(received_since(3) && !received_since(3) && received_since(4));
        assert!(!received_since(0) && received_since(1), "the SA was installed again");
    }
}
