//! Tests for the timing of dead peer detection, with the default retransmission schedule.

use std::net::SocketAddr;

use holdfast_eap::testing::Peer;
use holdfast_eap::{Account, Offer};
use holdfast_packet::Nanos;

use super::crowd::{Crowd, outer};
use super::{assert_agreement, client, config, the_child, the_ike_sa};
use crate::codec::Header;
use crate::testing::{ClientConfig, Pair, RekeyRefusal};
use crate::{IkeConfig, Outcome, RemoteAuth, RetransmitSchedule};

/// A gateway and a peer, with the ESP counters that the gateway's caller keeps.
struct Tunnel {
    pair: Pair,
    counted_at: Nanos,
    has_new_packets: bool,
}

impl Tunnel {
    fn new(interval_s: Option<u32>) -> Self {
        Self::of(config(), client(), interval_s)
    }

    /// Connects a remote access client with the timers that `holdfast init` writes.
    fn phone() -> Self {
        let mut config = config();
        let connection = &mut config.connections[0];
        connection.remote_auth = RemoteAuth::Eap(Offer::Passwords);
        (connection.ike_lifetime_s, connection.child_lifetime_s) = (129_600, 129_600);
        config.users = [("alice".to_owned(), Account::with_password("wonderland"))].into();
        let eap = Some(Peer::new("alice", &["wonderland"]));
        let mut tunnel =
            Self::of(config, ClientConfig { eap, mobike: true, ..client() }, Some(3_600));
        tunnel.pair.is_routed = true;
        // The timers of a sleeping device stand still.
        tunnel.pair.client.ike().settings.config.connections[0].child_lifetime_s = 0;
        for sa in tunnel.pair.client.ike().sas.by_spi.values_mut() {
            sa.children.values_mut().for_each(|it| (it.rekey_at, it.expire_at) = (None, None));
        }
        tunnel
    }

    /// Lets the client send ESP from a new address, and returns the milliseconds until it is followed.
    fn rebind(&mut self) -> Option<u64> {
        let (pair, source) = (&mut self.pair, SocketAddr::from(([203, 0, 113, 9], 4500)));
        pair.network.loss_percent = 0;
        pair.translate(source.ip());
        (500..10_000).step_by(500).find(|_| {
            pair.gateway.update_peer_address(pair.now, the_child(pair), source);
            pair.run_ms(499);
            let is_followed = pair.gateway.sas().all(|sa| sa.peer == source);
            pair.run_ms(1);
            is_followed
        })
    }

    fn is_down(&self) -> bool {
        self.pair.committed.ike_sas.values().any(|it| crate::is_unresponsive(it.as_bytes()))
    }

    fn of(mut config: IkeConfig, client: ClientConfig, interval_s: Option<u32>) -> Self {
        config.connections[0].liveness_s = interval_s;
        config.retransmit = RetransmitSchedule::default();
        let mut pair = Pair::new(config, client, 790);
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
    for (way, deletes) in [(RekeyRefusal::IsSilent, false), (RekeyRefusal::Swallows, true)] {
        let mut tunnel = Tunnel::new(Some(30));
        tunnel.pair.client.refuse_rekeys(way);
        tunnel.pair.gateway.rekey_child(tunnel.pair.now, the_child(&tunnel.pair)).unwrap();
        for second in 0..300 {
            assert_eq!(
                (tunnel.run(1, true), tunnel.is_down()),
                (None, false),
                "{way:?}, {second} s"
            );
        }
        assert_eq!(tunnel.pair.gateway.counters().disowned > 0, deletes, "{way:?}");
    }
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

#[test]
fn client_that_ignores_a_rekey_is_followed_to_a_new_address() {
    for way in [RekeyRefusal::IsSilent, RekeyRefusal::Swallows] {
        let mut tunnel = Tunnel::phone();
        tunnel.pair.client.refuse_rekeys(way);
        tunnel.pair.gateway.rekey_child(tunnel.pair.now, the_child(&tunnel.pair)).unwrap();
        tunnel.run(1, true);
        let ms = tunnel.rebind();
        assert!(ms.is_some_and(|ms| ms <= 4_000), "{way:?}: {ms:?}");
    }
}

#[test]
fn device_continues_its_session_after_sleeping_for_an_hour() {
    for event in ["none", "long idle", "Child rekey", "IKE rekey", "failover", "reboot", "stirs"] {
        let mut tunnel = Tunnel::phone();
        tunnel.run(5, true);
        tunnel.run(if event == "long idle" { 3_620 } else { 0 }, false);
        tunnel.cut();
        let pair = &mut tunnel.pair;
        match event {
            "Child rekey" => pair.gateway.rekey_child(pair.now, the_child(pair)).unwrap(),
            "IKE rekey" => pair.gateway.rekey_ike(pair.now, the_ike_sa(pair)).unwrap(),
            "failover" => pair.take_over(),
            "reboot" => pair.take_over_stale(),
            _ => {}
        }
        for _ in 0..6 {
            assert_eq!(tunnel.run(2, event == "stirs"), None, "{event}");
            assert_eq!(tunnel.run(598, false), None, "{event}");
        }
        let ms = tunnel.rebind();
        assert!(ms.is_some_and(|ms| ms <= 1_000), "{event}: {ms:?}");
        assert_eq!((tunnel.run(60, true), tunnel.is_down()), (None, false), "{event}");
        assert_agreement(&mut tunnel.pair);
    }
}

#[test]
fn sas_of_a_sleeping_device_do_not_expire_while_their_rekey_waits_behind_a_check() {
    for of_ike in [false, true] {
        let mut tunnel = Tunnel::phone();
        let pair = &mut tunnel.pair;
        let before = (the_ike_sa(pair), the_child(pair));
        let connection = &mut pair.gateway.settings.config.connections[0];
        *if of_ike { &mut connection.ike_lifetime_s } else { &mut connection.child_lifetime_s } =
            600;
        pair.gateway.follow_connection(pair.now, before.0, &[]);
        pair.network.loss_percent = 100;
        pair.gateway.check_liveness(pair.now, before.0).unwrap();
        assert_eq!(tunnel.run(3_600, false), None, "{of_ike}");
        assert!(tunnel.rebind().is_some());
        assert_eq!(tunnel.run(5, true), None);
        assert_ne!((the_ike_sa(&tunnel.pair), the_child(&tunnel.pair)), before);
    }
}

#[test]
fn rekey_that_waits_behind_a_check_of_a_sleeping_device_survives_a_failover() {
    for (of_ike, is_by_command) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut tunnel = Tunnel::phone();
        let pair = &mut tunnel.pair;
        let before = (the_ike_sa(pair), the_child(pair));
        pair.network.loss_percent = 100;
        pair.gateway.check_liveness(pair.now, before.0).unwrap();

        let connection = &mut pair.gateway.settings.config.connections[0];
        match (of_ike, is_by_command) {
            (false, false) => connection.child_lifetime_s = 10,
            (true, false) => connection.ike_lifetime_s = 10,
            (false, true) => pair.gateway.rekey_child(pair.now, before.1).unwrap(),
            (true, true) => pair.gateway.rekey_ike(pair.now, before.0).unwrap(),
        }
        pair.gateway.follow_connection(pair.now, before.0, &[]);

        // The record is written again when the tunnel counts as down, which is after the rekey is due.
        assert_eq!((tunnel.run(30, false), tunnel.is_down()), (None, true));
        tunnel.pair.take_over();
        assert_eq!(tunnel.run(3_000, false), None, "{of_ike}, {is_by_command}");

        assert!(tunnel.rebind().is_some());
        assert_eq!(tunnel.run(5, true), None);
        assert_ne!(
            (the_ike_sa(&tunnel.pair), the_child(&tunnel.pair)),
            before,
            "{of_ike}, {is_by_command}"
        );
    }
}

#[test]
fn device_that_sleeps_through_a_reboot_is_rekeyed_as_soon_as_it_sends_from_its_old_address() {
    for asleep_s in [100, 620, 640, 660] {
        // A worker reports only the first possible replay. Later ones show in its counters.
        for is_first_packet in [true, false] {
            let mut tunnel = Tunnel::phone();
            tunnel.run(5, true);
            tunnel.cut();
            tunnel.pair.take_over_stale();
            let old = the_child(&tunnel.pair);
            tunnel.pair.gateway.rekey_child(tunnel.pair.now, old).unwrap();
            assert_eq!(tunnel.run(asleep_s, false), None);
            let pair = &mut tunnel.pair;
            pair.network.loss_percent = 0;
            if is_first_packet {
                pair.gateway.report_possible_replays_since(pair.now, old, pair.now);
            }
            assert_eq!(tunnel.run(if is_first_packet { 1 } else { 13 }, !is_first_packet), None);
            assert_ne!(the_child(&tunnel.pair), old, "{asleep_s} s, {is_first_packet}");
        }
    }
}

#[test]
fn device_that_sends_but_cannot_answer_repeats_a_round_of_the_search_only_three_times() {
    let requests = [false, true].map(|sends| {
        let mut tunnel = Tunnel::phone();
        tunnel.cut();
        tunnel.pair.take_over_stale();
        tunnel.pair.gateway.rekey_child(tunnel.pair.now, the_child(&tunnel.pair)).unwrap();
        tunnel.run(300, sends);
        tunnel.pair.sent.clear();
        assert_eq!(tunnel.run(60, sends), None);
        tunnel.requests()
    });
    assert_eq!(requests, [128, 4 * 128]);
}

#[test]
fn device_that_never_wakes_is_removed_after_its_dpd_interval() {
    let mut tunnel = Tunnel::phone();
    tunnel.run(5, true);
    tunnel.cut();
    let closed = tunnel.run(4_000, false);
    assert!(closed.is_some_and(|s| s > 3_600), "{closed:?}");
}

#[test]
fn peer_that_still_sends_gets_a_delete_before_it_is_dropped() {
    for mut tunnel in [Tunnel::new(Some(30)), Tunnel::phone()] {
        tunnel.cut();
        assert!(tunnel.run(60, true).is_some());
        let pair = &mut tunnel.pair;
        assert_eq!(pair.client.ike().sas().count(), 1);
        for (_, datagram) in pair.sent.last_chunk::<2>().unwrap() {
            pair.client.handle_datagram(pair.now, datagram);
        }
        assert_eq!(pair.client.ike().sas().count(), 0);
    }
}

#[test]
fn silent_site_is_recorded_as_unresponsive_through_a_failover_until_it_answers() {
    let mut tunnel = Tunnel::new(Some(5));
    tunnel.cut();
    assert_eq!((tunnel.run(19, false), tunnel.is_down()), (None, false));
    assert_eq!((tunnel.run(2, false), tunnel.is_down()), (None, true));
    tunnel.pair.take_over();
    assert!(tunnel.pair.gateway.sas.by_spi.values().all(|sa| sa.is_unresponsive()));
    assert_eq!((tunnel.run(100, false), tunnel.is_down()), (None, true));
    tunnel.pair.network.loss_percent = 0;
    assert_eq!((tunnel.run(5, false), tunnel.is_down()), (None, false));
}

#[test]
fn rekey_of_a_waking_device_may_collide_with_ours() {
    let mut tunnel = Tunnel::phone();
    let old = the_ike_sa(&tunnel.pair);
    tunnel.cut();
    tunnel.pair.gateway.rekey_ike(tunnel.pair.now, old).unwrap();
    tunnel.run(600, false);
    let pair = &mut tunnel.pair;
    pair.network.loss_percent = 0;
    pair.gateway.report_alive(pair.now, the_child(pair));
    let theirs = pair.client.ike().sas().next().unwrap().spi;
    pair.client.ike().rekey_ike(pair.now, theirs).unwrap();
    pair.run_ms(1_000);
    assert_ne!(the_ike_sa(pair), old);
    assert_agreement(pair);
}

#[test]
fn main_tunnel_yields_to_its_backup_after_15_s_and_keeps_its_sas() {
    for still_sends in [false, true] {
        let mut config = IkeConfig { retransmit: RetransmitSchedule::default(), ..config() };
        let mut backup = config.connections[0].clone();
        (backup.name, backup.metric) = ("backup".to_owned(), 1);
        backup.psk = b"another key"[..].into();
        let second = ClientConfig { address: outer(11), psk: backup.psk.clone(), ..client() };
        config.connections.push(backup);

        let mut crowd = Crowd::new(config);
        crowd.connect(client());
        let main = crowd.gateway.sas().next().unwrap();
        crowd.connect(second);
        let is_down =
            |it: &Crowd| it.gateway.sas.by_spi.get(&main.spi).map(|sa| sa.is_unresponsive());

        crowd.vanish(10);
        crowd.gateway.check_liveness(crowd.now, main.spi).unwrap();
        crowd.run_ms(15_000);
        assert_eq!(is_down(&crowd), Some(false));
        if still_sends {
            crowd.gateway.report_alive(crowd.now, main.children[0]);
        }

        crowd.run_ms(1_000);
        assert_eq!(is_down(&crowd), Some(true), "{still_sends}");
    }
}
