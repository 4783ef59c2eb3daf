//! Tests for the timing of dead peer detection, with the default retransmission schedule.

use std::net::SocketAddr;

use holdfast_packet::Nanos;

use super::{client, config, the_child, the_ike_sa};
use crate::codec::Header;
use crate::testing::{Pair, RekeyRefusal};
use crate::{Outcome, RetransmitSchedule};

/// A gateway and a peer, with the ESP counters that the gateway's caller keeps.
struct Tunnel {
    pair: Pair,
    counted_at: Nanos,
    has_new_packets: bool,
}

impl Tunnel {
    fn new(interval_s: Option<u32>) -> Self {
        let mut config = config();
        config.connections[0].liveness_s = interval_s;
        config.retransmit = RetransmitSchedule::default();
        let mut pair = Pair::new(config, client(), 790);
        assert!(pair.connect());
        Self { pair, counted_at: Nanos::ZERO, has_new_packets: false }
    }

    /// Runs for `seconds`, while the peer sends ESP or not. Returns the seconds after which the
    /// gateway closed the IKE SA, if it did.
    fn run(&mut self, seconds: u64, sends: bool) -> Option<u64> {
        (0..10 * seconds).find_map(|tenth| {
            self.has_new_packets |= sends;
            self.pair.run_ms(100);
            let Some(sa) = self.pair.gateway.sas().next() else { return Some(tenth / 10) };
            while let Some(outcome) = self.pair.gateway.poll_outcome() {
                if matches!(outcome, Outcome::Silent(_)) {
                    let since = std::mem::replace(&mut self.counted_at, self.pair.now);
                    if std::mem::take(&mut self.has_new_packets) {
                        self.pair.gateway.report_alive_since(self.pair.now, sa.children[0], since);
                    }
                }
            }
            None
        })
    }

    fn requests(&self) -> usize {
        let ours = self.pair.sent.iter().filter(|(of_gateway, _)| *of_gateway);
        ours.filter(|(_, it)| Header::parse(&it.payload).is_ok_and(|(it, _)| !it.response)).count()
    }

    fn cut(&mut self) {
        self.pair.network.loss_percent = 100;
    }
}

#[test]
fn one_way_path_is_closed_within_a_minute_whatever_the_dpd_interval_and_the_request() {
    for interval_s in [10, 30, 3_600] {
        for (before_s, rekeys) in [(1, false), (29, false), (31, false), (1, true)] {
            let mut tunnel = Tunnel::new(Some(interval_s));
            tunnel.run(before_s, true);
            tunnel.cut();
            let mut waited_s = 0;
            if rekeys {
                waited_s = u64::from(interval_s.min(30)) - 2;
                tunnel.run(waited_s, true);
                tunnel.pair.gateway.rekey_child(tunnel.pair.now, the_child(&tunnel.pair)).unwrap();
            }
            let closed = tunnel.run(60 - waited_s, true);
            assert!(closed.is_some(), "{interval_s} s, {before_s} s, {rekeys}");
        }
    }
}

#[test]
fn sleeping_phone_is_checked_once_after_its_traffic_and_keeps_its_long_timeout() {
    let mut tunnel = Tunnel::new(Some(600));
    tunnel.run(5, true);
    tunnel.run(590, false);
    assert_eq!(tunnel.requests(), 1);
    let mut tunnel = Tunnel::new(Some(600));
    tunnel.run(5, true);
    tunnel.cut();
    let closed = tunnel.run(900, false).unwrap();
    assert!((830..=870).contains(&closed), "after {closed} s");
}

#[test]
fn idle_peer_that_checks_the_path_itself_gets_no_dpd_request() {
    let mut tunnel = Tunnel::new(Some(30));
    for _ in 0..6 {
        tunnel.run(20, false);
        let theirs = tunnel.pair.client.ike().sas().next().unwrap().spi;
        tunnel.pair.client.ike().check_liveness(tunnel.pair.now, theirs).unwrap();
    }
    assert_eq!(tunnel.requests(), 0);
}

#[test]
fn peer_that_ignores_a_rekey_and_keeps_sending_stays_connected() {
    let mut tunnel = Tunnel::new(Some(30));
    tunnel.pair.client.refuse_rekeys(RekeyRefusal::IsSilent);
    tunnel.pair.gateway.rekey_child(tunnel.pair.now, the_child(&tunnel.pair)).unwrap();
    assert_eq!(tunnel.run(300, true), None);
}

#[test]
fn peer_that_dies_just_before_a_rekey_does_not_get_the_timeout_twice() {
    let mut tunnel = Tunnel::new(Some(30));
    tunnel.run(5, true);
    tunnel.cut();
    tunnel.pair.gateway.rekey_child(tunnel.pair.now, the_child(&tunnel.pair)).unwrap();
    let closed = tunnel.run(600, false).unwrap();
    assert!((240..=270).contains(&closed), "after {closed} s");
}

#[test]
fn gateway_behind_a_nat_follows_the_peer_once_the_old_path_is_broken() {
    let mut tunnel = Tunnel::new(Some(30));
    let (ike, child) = (the_ike_sa(&tunnel.pair), the_child(&tunnel.pair));
    tunnel.pair.gateway.sas.by_spi.get_mut(&ike).unwrap().nat.local = true;
    let moved = SocketAddr::new(client().address, 61_000);
    tunnel.cut();
    let followed = (0..60).find(|_| {
        tunnel.run(1, true);
        tunnel.pair.gateway.update_peer_address(tunnel.pair.now, child, moved)
    });
    assert!(followed.is_some_and(|s| (30..=35).contains(&s)), "after {followed:?} s");
}

#[test]
fn dpd_that_is_switched_on_applies_to_established_ike_sas() {
    let mut tunnel = Tunnel::new(None);
    tunnel.cut();
    assert_eq!((tunnel.run(100, true), tunnel.requests()), (None, 0));
    tunnel.pair.gateway.settings.config.connections[0].liveness_s = Some(30);
    tunnel.pair.gateway.follow_dpd_interval(tunnel.pair.now, the_ike_sa(&tunnel.pair));
    assert!(tunnel.run(60, true).is_some());
}

#[test]
fn one_way_path_with_sparse_traffic_is_closed_within_a_minute() {
    for sends_at in [&[10, 30, 50][..], &[25, 51]] {
        let mut tunnel = Tunnel::new(Some(30));
        tunnel.cut();
        let closed = (0..60).find(|s| tunnel.run(1, sends_at.contains(s)).is_some());
        assert!(closed.is_some(), "{sends_at:?}");
    }
}

#[test]
fn phone_that_answers_as_soon_as_it_is_back_stays_connected() {
    for away_s in (5..200).step_by(7) {
        let mut tunnel = Tunnel::new(Some(30));
        tunnel.run(28, true);
        tunnel.cut();
        assert_eq!(tunnel.run(away_s, false), None);
        tunnel.pair.network.loss_percent = 0;
        assert_eq!(tunnel.run(60, true), None, "{away_s} s");
    }
}
