//! Edits whose effect shows only in a later event, such as a login or a crash, or with a second peer.
//! Each event happens in two clusters, of which only one got the edit while its tunnels were up.

use super::site::{INITIATING, Site, packet, peer, settings};
use super::table::{BGP, CERTIFICATE, PPK, STATIC};
use crate::shell::PKI;
use crate::terms::{LINK, Packet, Range, Route};
use holdfast_ike::testing::{ClientConfig, certificates};
use holdfast_ipsec::{Encapsulation, TrafficSelector};
use holdfast_packet::{frame, ipv4};
use std::collections::BTreeSet;

/// The time in which the gateway initiates again, or finds that a replaced SA is dead.
const RETRY_MS: u64 = 3_000;

const OTHER_ID: &str = "other@example.org";
/// With this option, a second peer logs in to the same connection.
const SPOKES: &str = "remote_id = '*@example.org'";
const DUAL_STACK: &str = "link = ['169.254.0.1/16', 'fd01::1/64']; \
    remote_ts = ['10.1.0.0/24', 'fd00::/16']; local_ts = ['203.0.113.0/25', 'fd02::/64']";

struct Case {
    base: &'static [&'static str],
    /// The options of a second connection, whose peer is device 1.
    other: Option<&'static str>,
    edit: &'static str,
    /// Causes the event, and returns whether the edit shows.
    shows: fn(&mut Site) -> bool,
}

const fn case(
    base: &'static [&'static str],
    edit: &'static str,
    shows: fn(&mut Site) -> bool,
) -> Case {
    Case { base, other: None, edit, shows }
}

#[rustfmt::skip]
const CASES: &[Case] = &[
    case(&[], "local_auth = 'certificate'", |it| it.admits(|peer| peer.trust = Some(PKI.gateway_ca.clone()))),
    case(&[], SPOKES, |it| it.admits(|peer| peer.identity = OTHER_ID.parse().unwrap())),
    case(&[], "allowed_sources = ['198.51.100.16/32']", |it| !it.admits(|peer| peer.address = [198, 51, 100, 30].into())),
    case(&[], "common = '198.51.100.100'", |it| !it.admits(|peer| peer.gateway = [198, 51, 100, 101].into())),
    case(&[CERTIFICATE], "disconnect_at_expiry = true", Site::ends_at_expiry),
    case(&[], "psk_hex = '616263'; psk", |it| it.admits(|peer| peer.psk = b"abc"[..].into())),
    case(&[], "previous_psk = 'abc'", |it| it.admits(|peer| peer.psk = b"abc"[..].into())),
    case(&[], "previous_psk_hex = '616263'", |it| it.admits(|peer| peer.psk = b"abc"[..].into())),
    case(&[PPK], "ppk_id = 'second'", |it| it.admits(|peer| peer.ppk.as_mut().unwrap().id = "second".into())),
    case(&[], STATIC, Site::negotiates_any_address),
    case(&[STATIC], "routing", |it| !it.negotiates_any_address()),
    case(&[BGP], "routing = 'static'; remote_asn", |it| it.cluster.state().bgp().received() == 0 && it.receives(5, 0)),
    case(&[STATIC], "link = '169.254.0.1/30'", Site::answers_ping),
    case(&[BGP, SPOKES], "site = 'partner'", |it| it.probe(Some(1), packet(5, 0)).is_some()),
    case(&[BGP, SPOKES], "trust_routes = true", |it| it.probe(Some(1), packet(5, 0)).is_some()),
    case(&[BGP, SPOKES, "site = 'partner'"], "ecmp = true", |it| it.receivers() == [0, 1].into()),
    case(&[BGP], "hold_time_s = 9", |it| it.next_hold_time_s() == Some(9)),
    case(&[BGP, DUAL_STACK], "shortest_prefix_ipv6 = 48", |it| it.ignores_route("fd00:1::/32")),
    case(&["local_ts = ['10.1.9.0/24']"], "forward_to_peers = true", Site::reaches_other_peer)
        .beside("local_ts = ['10.1.0.0/24']; remote_ts = ['10.1.9.0/24']; forward_to_peers = true"),
    case(&[], "metric = 2", |it| it.receivers() == [1].into()).beside("metric = 1"),
    case(&["local_ts = ['198.51.100.100/32']; remote_ts = ['198.51.100.16/32']"], "mode = 'transport'", Site::grants_transport_mode),
    case(&[INITIATING], "remote_addresses = ['198.51.100.17']", |it| it.children_after_logout() == [0, 1]),
    case(&["remote_addresses = ['198.51.100.16']"], "start = 'on-traffic'", |it| it.children_after_logout() == [1, 0]),
    case(&[INITIATING, "remote_ts = ['10.1.0.0/24', '10.1.9.0/24']"], "per_subnet_pair = true", |it| it.children_after_logout() == [2, 0]),
    case(&[], "per_worker = true", Site::grants_parallel_child),
    case(&[INITIATING], "force_udp = true", Site::initiates_with_udp),
    case(&[], "child_lifetime_packets = 100000", |it| it.loses_child_after(95_000, 0)),
    case(&[], "child_lifetime_bytes = 100000000", |it| it.loses_child_after(90_000, 95_000_000)),
    case(&[], "policy = 'reestablish'", |it| it.new_sas_after_crash()[0]),
    case(&[], "replay_sync = false", |it| it.new_sas_after_crash() == [false, true]),
    case(&[], "unique = 'never'", Site::keeps_duplicate),
    case(&[], "worker_share_percent = 10", Site::busy_worker_drops_packets),
];

/// Returns whether a case edits this option.
pub(super) fn cover(option: &str) -> bool {
    CASES.iter().any(|it| it.edit.split(' ').next() == Some(option))
}

impl Case {
    const fn beside(self, other: &'static str) -> Self {
        Self { other: Some(other), ..self }
    }

    fn apply(&self, site: &mut Site, edit: &str) {
        let mut all = settings(&format!("{}; {edit}", site.options));
        if let Some(options) = self.other {
            let name = "connection.other";
            let other = settings(&format!("name = 'other'; remote_id = '{OTHER_ID}'; {options}"));
            all.insert(name.to_owned(), other.get(name).unwrap().clone());
        }
        site.cluster.apply(&all).unwrap();
        site.cluster.run_ms(super::EXCHANGES_MS);
    }

    fn shows_after(&self, edit: &str) -> bool {
        let mut site = Site::connected(&self.base.join("; "));
        if self.other.is_some() || self.base.contains(&SPOKES) {
            self.apply(&mut site, "");
            site.cluster
                .world
                .log_in(1, ClientConfig { identity: OTHER_ID.parse().unwrap(), ..peer(1, "") });
            site.cluster
                .wait("the second tunnel", |it| it.world.peers()[1].child_sas() > 0)
                .unwrap();
        }
        if self.base.contains(&SPOKES) {
            let prefix = Range::prefix([10, 1, 0, 0], 24);
            site.cluster.offer(1, &[Route { prefix, as_path_len: 1, med: 0, serial: 0 }]).unwrap();
        }
        self.apply(&mut site, edit);
        (self.shows)(&mut site)
    }
}

impl Site {
    /// Returns whether the peer gets a tunnel when it logs in again with an edited configuration.
    fn admits(&mut self, edit: fn(&mut ClientConfig)) -> bool {
        self.cluster.world.log_out(0);
        self.cluster.await_recovery();
        let mut config = peer(0, &self.options);
        edit(&mut config);
        self.cluster.world.log_in(0, config);
        self.cluster.run_ms(700);
        self.cluster.world.peers()[0].child_sas() > 0
    }

    fn negotiates_any_address(&mut self) -> bool {
        assert!(self.admits(|_| {}));
        self.children()[0].selectors.remote == peer(0, "").local_ts
    }

    fn grants_transport_mode(&mut self) -> bool {
        self.admits(|peer| {
            peer.transport = true;
            [peer.local_ts, peer.remote_ts] =
                [16, 100].map(|it| vec![TrafficSelector::host([198, 51, 100, it].into())]);
        }) && self.children()[0].mode.is_transport()
    }

    fn grants_parallel_child(&mut self) -> bool {
        assert!(self.admits(|peer| peer.per_worker = true));
        let now = self.cluster.world.now();
        self.cluster.world.peers_mut()[0].add_pair(now);
        self.cluster.await_recovery();
        self.children().len() == 2
    }

    fn initiates_with_udp(&mut self) -> bool {
        assert_eq!(self.children_after_logout(), [1, 0]);
        self.children()[0].encapsulation != Encapsulation::Esp
    }

    fn keeps_duplicate(&mut self) -> bool {
        self.cluster.world.log_in(0, peer(0, ""));
        self.cluster.run_ms(RETRY_MS);
        self.cluster.state().ike_sas().count() == 2
    }

    /// Returns the numbers of Child SAs that two devices get after a logout and a packet for the peer.
    fn children_after_logout(&mut self) -> [usize; 2] {
        self.cluster.world.replace_peer(1, peer(1, ""));
        self.cluster.world.log_out(0);
        self.cluster.await_recovery();
        self.receives(5, 0);
        self.cluster.run_ms(RETRY_MS);
        [0, 1].map(|it| self.cluster.world.peers()[it].child_sas())
    }

    fn ends_at_expiry(&mut self) -> bool {
        self.cluster.world.set_date(certificates::UNIX_S + 101 * 365 * 86_400);
        // A new owner checks the date within 10 s, and the present one only every hour.
        self.cluster.fail_over().unwrap();
        self.cluster.world.run_for_ms(11_000);
        self.children().is_empty()
    }

    /// Returns whether the IKE SA, and whether the Child SA, is replaced after a crash of the owner.
    fn new_sas_after_crash(&mut self) -> [bool; 2] {
        assert!(self.sends().is_some());
        let before = self.ike();
        self.cluster.fail_over().unwrap();
        self.cluster.run_ms(RETRY_MS);
        [before.spi != self.ike().spi, before.children != self.ike().children]
    }

    fn answers_ping(&mut self) -> bool {
        let header = ipv4::Repr::new([169, 254, 0, 2].into(), LINK, ipv4::PROTOCOL_ICMP, 0);
        let request = frame::ipv4_packet(&header, &[8, 0, 0xf7, 0xff, 0, 0, 0, 0]);
        self.cluster.world.send_from_peer(0, &request);
        self.cluster.await_recovery();
        self.cluster.received.iter().any(|(_, it)| it[ipv4::HEADER_LEN] == 0)
    }

    /// Returns the devices that get some of many flows from the inside.
    fn receivers(&mut self) -> BTreeSet<u8> {
        assert!(self.receives(5, 0));
        let flows: Vec<_> = (1..32).map(|host| (None, packet(host, 0))).collect();
        self.cluster.send(&flows).into_iter().flatten().filter_map(|it| it.0).collect()
    }

    fn reaches_other_peer(&mut self) -> bool {
        let probe = (Some(0), Packet { local: [10, 1, 9, 7].into(), ..packet(5, 0) });
        (0..2).any(|_| self.cluster.send(&[probe])[0].iter().any(|it| it.0 == Some(1)))
    }

    fn next_hold_time_s(&mut self) -> Option<u32> {
        let now = self.cluster.world.now();
        self.cluster.routers.get_mut(&0)?.session.reset(now, holdfast_bgp::Cease::Reset);
        self.cluster.await_recovery();
        self.announce();
        self.cluster.state().bgp().sessions().next()?.1.record.hold_time_s
    }

    fn busy_worker_drops_packets(&mut self) -> bool {
        assert!(self.receives(5, 0));
        let owner = self.cluster.world.owner().unwrap();
        let Packet { local, remote, .. } = packet(5, 0);
        let packet = frame::udp_packet(local, 53, remote, 2_000, &[0; 8]);
        self.cluster.world.stall_worker(owner, 0, true);
        (0..128).for_each(|_| self.cluster.world.send_from_inside(&packet));
        self.cluster.run_ms(1);
        self.cluster.world.stall_worker(owner, 0, false);
        self.cluster.await_recovery();
        self.cluster.received.len() < 64
    }
}

#[test]
fn each_edit_of_a_running_connection_shows_in_later_events() {
    let outcomes = CASES.iter().map(|case| {
        let thread = std::thread::Builder::new().name(case.edit.to_owned());
        let both = thread.spawn(move || ["", case.edit].map(|edit| case.shows_after(edit)));
        (case.edit, both.unwrap().join().ok())
    });
    let wrong: Vec<_> = outcomes.filter(|(_, it)| *it != Some([false, true])).collect();
    assert!(wrong.is_empty(), "without and with the edit: {wrong:?}");
}
