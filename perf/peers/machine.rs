//! Measures the IKE state machine alone, without the replicated log and without packet headers
//! around its messages.

use crate::clients::{AT_ONCE, Peer, gateway};
use crate::support::report::Row;
use crate::{cpu_ms, figure};
use allocation_counter::measure as count;
use holdfast_ike::Ike;
use holdfast_packet::Nanos;

pub(crate) fn measure(peers: u32) -> Vec<Row> {
    let mut ike = Ike::new(gateway(), [7; 32]);
    let (mut busy_ms, mut record_octets) = (0.0, 0);
    for first in (0..peers).step_by(AT_ONCE as usize) {
        let now = Nanos::from_ms(1 + u64::from(first / AT_ONCE));
        let mut group: Vec<Peer> = (first..peers.min(first + AT_ONCE)).map(Peer::new).collect();
        group.iter_mut().for_each(|peer| peer.connect(now));
        while !group.iter().all(Peer::is_connected) {
            let said: Vec<_> = group.iter_mut().flat_map(Peer::says).collect();
            assert!(!said.is_empty(), "a handshake goes on");
            let mut ready = Vec::with_capacity(said.len());
            let begin = cpu_ms();
            for datagram in &said {
                ike.handle_datagram(now, datagram);
                while let Some(step) = ike.poll_ready() {
                    ready.push(step);
                }
            }
            busy_ms += cpu_ms() - begin;
            for step in ready {
                for datagram in &step.datagrams {
                    let peer = group.iter_mut().find(|it| it.address() == datagram.remote.ip());
                    peer.expect("one of them").hears(now, datagram);
                }
                record_octets += step.changes.iter().map(octets).sum::<usize>();
            }
        }
    }
    let children: usize = ike.sas().map(|sa| sa.children.len()).sum();
    assert_eq!((ike.sas().count(), children), (peers as usize, peers as usize));
    let kept = -count(|| drop(ike)).bytes_current;
    let each = |total: f64| total / f64::from(peers);
    vec![
        figure("IKE alone: handshakes", peers, f64::from(peers) / busy_ms * 1e3, "1/s"),
        figure("IKE alone: memory of a peer", peers, each(kept as f64), "octets"),
        figure("IKE alone: record of a peer", peers, each(record_octets as f64), "octets"),
    ]
}

fn octets(change: &holdfast_ike::Change) -> usize {
    match change {
        holdfast_ike::Change::PutIkeSa { state, .. } => state.len(),
        _ => 0,
    }
}
