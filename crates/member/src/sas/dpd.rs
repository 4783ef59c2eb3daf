//! Reads the workers' counters of inbound traffic for dead peer detection (RFC 7296 section 2.4).
//!
//! ```text
//!   IKE: no answer for a while --> read the SAs' counters --> increased: the peer is sending
//! ```
//!
//! Only accepted packets count, which are authenticated and not replayed. A counter does not show
//! when the packets arrived, so IKE also gets the time of the previous reading.

use crate::context::Context;
use crate::limits;
use crate::sas::Sas;
use holdfast_cluster::IkeSpi;
use holdfast_datapath::{SaInfo, WorkerCommand};
use holdfast_ike::Ike;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// The ID of the counter queries that dead peer detection sends to the workers. The IDs of operator
/// queries count up from the bottom.
pub(crate) const QUERY_ID: u64 = u64::MAX;

/// The number of packets that each SA had accepted when its worker last reported, and the time of
/// that report.
#[derive(Debug, Default)]
pub(crate) struct InboundCounts {
    accepted: BTreeMap<Spi, (u64, Nanos)>,
}

impl InboundCounts {
    /// Records an SA's inbound packet count, and returns the time of the previous count if the SA
    /// has accepted packets since then. An SA that is new to its worker counts from zero again.
    fn received_since(&mut self, now: Nanos, info: &SaInfo) -> Option<Nanos> {
        let packets = info.inbound_packets;
        let (before, since) = self.accepted.insert(info.id, (packets, now)).unwrap_or_default();
        (before != packets && packets > 0).then_some(since)
    }

    /// Forgets the inbound packet count of a deleted SA.
    pub(crate) fn forget(&mut self, spi: Spi) {
        self.accepted.remove(&spi);
    }
}

impl Sas {
    /// Handles a worker's SA packet counters by telling IKE's dead peer detection which SAs have
    /// received traffic.
    pub(crate) fn on_inbound_counts(&mut self, engine: &mut Ike, now: Nanos, sas: &[SaInfo]) {
        for info in sas {
            if let Some(since) = self.inbound_counts.received_since(now, info) {
                engine.report_alive_since(now, info.id, since);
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
        let mut inbound_counts = InboundCounts::default();
        let spi = Spi::new(0x1000).unwrap();
        let mut received_since = |inbound_packets| {
            inbound_counts
                .received_since(Nanos::ZERO, &SaInfo { inbound_packets, ..SaInfo::of(spi) })
                .is_some()
        };
        assert!(!received_since(0));
        assert!(received_since(3) && !received_since(3) && received_since(4));
        assert!(!received_since(0) && received_since(1), "the SA was installed again");
    }
}
