//! Tests for several devices of one user, devices that vanish and return, and full pools. Every
//! login here must end within 3 s.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use holdfast_eap::testing::Peer;
use holdfast_eap::{Account, Offer};
use holdfast_ipsec::{AddressRange, TrafficSelector};

use super::crowd::{Crowd, outer};
use super::lease::{device, leasing, pool};
use super::{certificates, client};
use crate::ConnectionOptions;
use crate::testing::ClientConfig;
use crate::testing::certificates::CLIENT;
use crate::{AddressPool, Connection, IkeConfig, Refusal, RemoteAuth};

pub(super) const fn inner(n: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 9, 0, n))
}

pub(super) fn range(first: u8, last: u8) -> AddressRange {
    AddressRange::V4([10, 9, 0, first].into(), [10, 9, 0, last].into())
}

/// Returns the configuration of a test client with the default identity at outer address number
/// `n`.
pub(super) fn at(n: u8) -> ClientConfig {
    device([198, 51, 100, n].into())
}

/// Returns the configuration of a test client with a unique identity.
fn other_user(n: u8) -> ClientConfig {
    ClientConfig { identity: format!("user{n}@example.org").parse().unwrap(), ..at(n) }
}

pub(super) fn wishing(device: ClientConfig, wish: IpAddr) -> ClientConfig {
    let IpAddr::V4(wish) = wish else { panic!("{wish}") };
    let configuration = [&[1, 0, 0, 0, 0, 1, 0, 4][..], &wish.octets()].concat();
    ClientConfig { configuration, ..device }
}

/// Makes a test client request both an IPv4 and an IPv6 pool address.
pub(super) fn dual_stack(mut device: ClientConfig) -> ClientConfig {
    device.configuration.extend([0, 8, 0, 0]);
    device.local_ts.push(v6("::", 0));
    device.remote_ts.push(v6("::", 0));
    device
}

pub(super) fn v6(address: &str, length: u8) -> TrafficSelector {
    TrafficSelector::any_of(AddressRange::prefix_v6(address.parse().unwrap(), length))
}

/// Returns a gateway without periodic liveness checks (DPD).
pub(super) fn gateway(pool: AddressPool) -> IkeConfig {
    let mut config = leasing(pool);
    config.connections[0].liveness_s = None;
    config.connections[0].local_ts.push(v6("fd00:1::", 64));
    config
}

fn is_served(crowd: &Crowd, n: u8) -> bool {
    !crowd.committed_for(outer(n)).is_empty()
}

#[test]
fn second_and_returning_devices_get_pool_addresses_with_every_authentication_method() {
    let by_key = gateway(pool());
    let mut by_certificate = certificates::gateway();
    by_certificate.connections[0].remote_ts = pool().selectors();
    by_certificate.connections[0].pool = Some(Arc::new(pool()));
    let mut by_password = gateway(pool());
    by_password.connections[0].remote_auth = RemoteAuth::Eap(Offer::Passwords);
    by_password.users = [("alice".to_owned(), Account::with_password("wonderland"))].into();
    let alice = ClientConfig { eap: Some(Peer::new("alice", &["wonderland"])), ..client() };
    let kinds =
        [(by_key, client()), (by_certificate, certificates::with(CLIENT)), (by_password, alice)];
    for (mut config, proof) in kinds {
        for (liveness_s, takes_over) in [(None, false), (Some(300), true)] {
            config.connections[0].liveness_s = liveness_s;
            let ClientConfig { credential, trust, eap, .. } = &proof;
            let device = |n| ClientConfig {
                credential: credential.clone(),
                trust: trust.clone(),
                eap: eap.clone(),
                ..at(n)
            };
            let mut crowd = Crowd::new(config.clone());
            let phone = crowd.log_in(device(1));
            let laptop = crowd.log_in(device(2));
            assert!(phone.len() == 1 && laptop.len() == 1 && phone != laptop);
            crowd.vanish(1);
            if takes_over {
                crowd.take_over();
            }
            assert_eq!(crowd.log_in(device(3)), phone);
            assert!(!is_served(&crowd, 1) && is_served(&crowd, 2));
        }
    }
}

#[test]
fn each_of_a_users_four_devices_gets_its_own_pool_addresses_back_on_reconnecting() {
    let mut both = pool();
    both.ranges.push(v6("fd00:9::", 64).addresses);
    for initial_contact in [false, true] {
        let device = |n| dual_stack(ClientConfig { initial_contact, ..at(n) });
        let mut crowd = Crowd::new(gateway(both.clone()));
        let leases: Vec<_> = (1..=4).map(|n| crowd.log_in(device(n))).collect();
        assert_eq!(leases.iter().flatten().collect::<BTreeSet<_>>().len(), 8);
        // The identity's default addresses are free from now on.
        crowd.log_out(1);
        for (n, lease) in (2..).zip(&leases[1..]) {
            crowd.vanish(n);
            assert_eq!(crowd.log_in(device(n + 10)), *lease, "device {n}");
        }
    }
}

#[test]
fn client_gets_the_pool_address_it_requests_among_those_of_its_users_dead_devices() {
    for returning in 0..3 {
        let mut crowd = Crowd::new(gateway(pool()));
        let leases: Vec<_> = (1..=3).map(|n| crowd.log_in(at(n))).collect();
        (1..=3).for_each(|n| crowd.vanish(n));
        assert_eq!(crowd.log_in(wishing(at(9), leases[returning][0])), leases[returning]);
    }
}

#[test]
fn a_second_device_that_reauthenticates_keeps_its_pool_address() {
    let mut crowd = Crowd::new(gateway(pool()));
    crowd.log_in(at(1));
    let second = crowd.log_in(at(2));
    let again = ClientConfig { initial_contact: false, ..at(2) };
    assert_eq!(crowd.log_in(again.clone()), second);
    assert_eq!(crowd.log_in(wishing(again, inner(42))), second, "one device has one address");
}

#[test]
fn second_login_of_a_user_retransmits_the_pending_dpd_request_to_its_first_device_at_once() {
    for comes_back in [false, true] {
        let mut crowd = Crowd::new(gateway(pool()));
        let first = crowd.log_in(at(1));
        let phone = crowd.peers.remove(&outer(1)).unwrap();
        let spi = crowd.gateway.sas().next().unwrap().spi;
        crowd.gateway.check_liveness(crowd.now, spi).unwrap();
        // The next retransmission is more than 7 s away.
        crowd.run_ms(16_000);
        crowd.start(at(2));
        // The first probe is lost as well.
        crowd.run_ms(500);
        if comes_back {
            crowd.peers.insert(outer(1), phone);
        }
        assert_eq!(crowd.finish(outer(2)) == first, !comes_back);
        assert_eq!(is_served(&crowd, 1), comes_back);
    }
}

#[test]
fn reconnecting_client_gets_its_pool_address_back_if_it_vanished_right_after_an_ike_rekey() {
    let mut crowd = Crowd::new(gateway(pool()));
    let first = crowd.log_in(at(1));
    rekey_and_vanish(&mut crowd, 1);
    assert_eq!(crowd.log_in(at(2)), first);
}

/// Makes a peer rekey its IKE SA and vanish before it deletes the old IKE SA.
fn rekey_and_vanish(crowd: &mut Crowd, n: u8) {
    let ike = crowd.peers.get_mut(&outer(n)).unwrap().ike();
    let spi = ike.sas().next().unwrap().spi;
    ike.rekey_ike(crowd.now, spi).unwrap();
    crowd.run_ms(15);
    crowd.vanish(n);
    assert_eq!(crowd.gateway.sas().filter(|sa| sa.state == "replaced").count(), 1);
}

#[test]
fn many_clients_sharing_an_identity_log_in_concurrently_with_few_liveness_checks() {
    const CLIENTS: u8 = 48;
    let mut config = gateway(pool());
    config.half_open_cookie_threshold = 1_000;
    let mut crowd = Crowd::new(config);
    let first = crowd.log_in(at(1));
    crowd.vanish(1);
    let addresses: Vec<_> = (2..=CLIENTS).map(|n| crowd.start(at(n))).collect();
    let begun = crowd.now;
    let leases: Vec<_> = addresses.into_iter().map(|address| crowd.finish(address)).collect();
    assert!(crowd.now.ms_since(begun) <= 3_000);
    assert_eq!(leases.iter().flatten().collect::<BTreeSet<_>>().len(), leases.len());
    assert!(leases.contains(&first));
    crowd.run_ms(1_000);
    let requests = |crowd: &Crowd| {
        crowd.gateway.sas.by_spi.values().map(|sa| sa.window.next_request()).sum::<u32>()
    };
    let before = requests(&crowd);
    crowd.vanish(30);
    assert_eq!(crowd.log_in(wishing(at(200), leases[28][0])), leases[28]);
    assert!(requests(&crowd) - before <= 4, "{} requests", requests(&crowd) - before);
}

#[test]
fn a_full_pool_reclaims_only_the_address_of_a_dead_peer() {
    let mut crowd = Crowd::new(gateway(AddressPool { ranges: vec![range(1, 40)], ..pool() }));
    let leases: Vec<_> = (1..=40).map(|n| crowd.log_in(other_user(n))).collect();
    assert!(crowd.log_in(other_user(41)).is_empty());
    assert_eq!(crowd.refusals(Refusal::PoolExhausted).len(), 1);
    let requests = |crowd: &Crowd| {
        crowd.gateway.sas.by_spi.values().map(|sa| sa.window.next_request()).sum::<u32>()
    };
    assert_eq!(requests(&crowd), 40, "every holder was probed once");
    assert!(crowd.log_in(other_user(42)).is_empty());
    assert_eq!(requests(&crowd), 40, "and not again so soon");
    crowd.vanish(17);
    crowd.run_ms(10_000);
    assert_eq!(crowd.log_in(other_user(43)), leases[16]);
    assert!((1..=40).all(|n| is_served(&crowd, n) == (n != 17)));
}

#[test]
fn no_pool_address_is_leased_before_the_new_active_node_has_loaded_all_sas() {
    let mut crowd = Crowd::new(gateway(pool()));
    crowd.gateway.set_partial(true);
    crowd.start(at(1));
    crowd.run_ms(300);
    assert_eq!(crowd.gateway.sas().count(), 0);
    crowd.gateway.set_partial(false);
    assert_eq!(crowd.finish(outer(1)).len(), 1);
}

#[test]
fn pool_address_allocation_skips_a_subnet_held_by_a_site_to_site_peer() {
    let network = v6("fd00:9::", 64).addresses;
    // The office shares the pool's range, and claims all of it but the last address.
    let (first, last) = network.ends();
    let (held, spare) =
        (AddressRange::V6(first.into(), (last - 1).into()), IpAddr::V6(last.into()));
    let held = TrafficSelector::any_of(held);
    let mut config = gateway(AddressPool { ranges: vec![network], ..pool() });
    config.connections.push(Connection::from(ConnectionOptions {
        name: "office".to_owned(),
        psk: b"another key"[..].into(),
        remote_ts: vec![v6("fd00:9::", 64)],
        pool: None,
        ..config.connections[0].options()
    }));
    let mut crowd = Crowd::new(config);
    let office = ClientConfig {
        psk: b"another key"[..].into(),
        local_ts: vec![held],
        remote_ts: vec![v6("::", 0)],
        configuration: Vec::new(),
        ..other_user(1)
    };
    assert_eq!(crowd.connect(office), [held]);
    assert_eq!(crowd.log_in(dual_stack(at(2))), [spare]);
    assert!(crowd.log_in(dual_stack(other_user(3))).is_empty());
}

fn limited(devices_per_user: usize) -> Crowd {
    Crowd::new(gateway(AddressPool { devices_per_user, ..pool() }))
}

#[test]
fn a_login_beyond_the_limit_of_devices_per_user_is_refused_and_reported() {
    let mut crowd = limited(2);
    crowd.log_in(at(1));
    crowd.log_in(at(2));
    crowd.take_over();
    let without_address = ClientConfig { configuration: Vec::new(), ..at(4) };
    for device in [at(3), without_address] {
        let address = device.address;
        crowd.log_in(device);
        assert_eq!(crowd.peers[&address].failure(), Some(24));
    }
    assert_eq!(crowd.gateway.sas().count(), 2);
    let rows = crowd.refusals(Refusal::DeviceLimit);
    assert_eq!((rows.len(), &rows[0].identity), (2, &Some(client().identity)));
    assert_eq!(crowd.log_in(other_user(5)).len(), 1);
}

#[test]
fn new_login_replaces_an_unresponsive_device_at_the_limit_of_devices_per_user() {
    let mut crowd = limited(2);
    crowd.log_in(at(1));
    let phone = crowd.log_in(at(2));
    crowd.vanish(2);
    assert_eq!(crowd.log_in(at(3)), phone);
    // The new device replaces the dead device even if it takes another address.
    crowd.vanish(3);
    let other = wishing(ClientConfig { initial_contact: false, ..at(4) }, inner(42));
    assert_eq!(crowd.log_in(other), [inner(42)]);
    assert_eq!([1, 2, 3, 4].map(|n| is_served(&crowd, n)), [true, false, false, true]);
}

#[test]
fn reauthentications_and_rekeys_do_not_count_towards_the_limit_of_devices_per_user() {
    let mut crowd = limited(1);
    let again = ClientConfig { initial_contact: false, ..at(1) };
    let lease = crowd.log_in(at(1));
    for _ in 0..3 {
        assert_eq!(crowd.log_in(again.clone()), lease);
        assert_eq!(crowd.gateway.sas().count(), 2, "the new IKE SA and the one before it");
    }
    let mut crowd = limited(2);
    crowd.log_in(at(1));
    rekey_and_vanish(&mut crowd, 1);
    assert_eq!(crowd.log_in(wishing(at(2), inner(42))), [inner(42)]);
    assert!(is_served(&crowd, 1), "there was room for both");
}

#[test]
fn pool_is_exhausted_once_its_last_dynamic_address_is_leased() {
    let ranges = vec![AddressRange::V4([10, 9, 0, 1].into(), [10, 9, 0, 2].into())];
    let config = gateway(AddressPool { ranges, ..pool() });
    let name = config.connections[0].name.clone();
    let mut crowd = Crowd::new(config);
    crowd.log_in(at(1));
    let vacancy = crowd.gateway.pool_vacancy(crowd.now, &name);
    assert_eq!(vacancy.exhausted, None);
    assert_eq!(crowd.log_in(other_user(5)), [IpAddr::V4(vacancy.free.unwrap())]);
    crowd.take_over();
    let vacancy = crowd.gateway.pool_vacancy(crowd.now, &name);
    assert_eq!((vacancy.free, vacancy.exhausted), (None, Some([inner(1), inner(2)])));
}

#[test]
fn idle_device_behind_a_nat_gets_its_address_again_without_requesting_it() {
    let mut config = gateway(pool());
    config.connections[0].liveness_s = Some(3_600);
    config.connections[0].remote_auth = RemoteAuth::Eap(Offer::Passwords);
    config.users = [("alice".to_owned(), Account::with_password("wonderland"))].into();
    let laptop = |host| ClientConfig {
        eap: Some(Peer::new("alice", &["wonderland"])),
        identity: crate::Identity::Ipv4([192, 168, 1, host].into()),
        initial_contact: true,
        ..at(10)
    };

    for (fails_over, host) in [(false, 1), (true, 1), (true, 2)] {
        let mut crowd = Crowd::new(config.clone());
        let old = crowd.log_in(laptop(1));
        let spi = crowd.gateway.sas().next().unwrap().spi;

        crowd.gateway.rekey_ike(crowd.now, spi).unwrap();
        crowd.run_ms(1_000);
        crowd.vanish(10);
        if fails_over {
            crowd.take_over();
        }
        crowd.run_ms(600_000);

        assert_eq!(crowd.log_in(laptop(host)) == old, host == 1, "{fails_over}, {host}");
        assert_eq!(crowd.gateway.sas().count(), usize::from(host));
    }

    // Two phones with one profile cannot be told apart, so the sleeping one keeps its session.
    let phone = ClientConfig { identity: crate::Identity::named("alice"), ..laptop(1) };
    let mut crowd = Crowd::new(config);
    let old = crowd.log_in(phone.clone());
    crowd.vanish(10);
    crowd.run_ms(600_000);
    assert_ne!(crowd.log_in(phone), old);
    assert_eq!(crowd.gateway.sas().count(), 2);
}

#[test]
fn device_that_gets_the_nat_port_of_a_sleeping_one_leaves_it_its_session_and_address() {
    for initial_contact in [false, true] {
        for (silent_ms, requests_old, is_same) in
            [(600_000, false, false), (600_000, true, true), (10_000, false, true)]
        {
            let mut config = gateway(pool());
            config.connections[0].liveness_s = Some(3_600);
            let (mut crowd, device) =
                (Crowd::new(config), ClientConfig { initial_contact, ..at(10) });
            let old = crowd.log_in(device.clone());
            crowd.vanish(10);
            crowd.run_ms(silent_ms);
            let new = crowd.log_in(if requests_old { wishing(device, old[0]) } else { device });
            assert_eq!(new == old, is_same, "{silent_ms} ms, {requests_old}");
            let sessions = if is_same && initial_contact { 1 } else { 2 };
            assert_eq!(crowd.gateway.sas().count(), sessions, "{silent_ms} ms, {requests_old}");
        }
    }
}

#[test]
fn reauthenticating_device_keeps_its_address_beside_a_sleeping_session_from_the_same_port() {
    // The order of the two sessions in the table depends on their random SPIs.
    for (earlier_logins, requests_own) in (0..8).flat_map(|it| [(it, false), (it, true)]) {
        let mut config = gateway(pool());
        config.connections[0].liveness_s = Some(3_600);
        let mut crowd = Crowd::new(config);
        for _ in 0..earlier_logins {
            crowd.log_in(at(1));
            crowd.log_out(1);
        }

        let sleeping = crowd.log_in(at(10));
        crowd.vanish(10);
        crowd.run_ms(600_000);
        let own = crowd.log_in(at(10));
        assert_ne!(own, sleeping);

        // A new owner knows when each session began, but not how long it has been silent.
        crowd.take_over();
        let (now, unix_s) = (crowd.now, crowd.gateway.unix_s(crowd.now));
        for sa in Vec::from_iter(crowd.gateway.sas()) {
            let age_s = if sa.lease == own { 0 } else { 600 };
            crowd.gateway.note_login(now, sa.spi, unix_s - age_s);
        }

        let again = ClientConfig { initial_contact: false, ..at(10) };
        let again = if requests_own { wishing(again, own[0]) } else { again };
        assert_eq!(crowd.log_in(again), own, "{earlier_logins}, {requests_own}");
    }
}
