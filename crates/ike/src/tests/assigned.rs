//! Tests for RADIUS-assigned and fixed pool addresses.

use std::net::IpAddr;

use holdfast_crypto::SecretBytes;
use holdfast_eap::Offer;
use holdfast_eap::radius::{Authorization, Cause};
use holdfast_eap::testing::Peer;

use super::crowd::{Crowd, MSK, outer};
use super::devices::{at, dual_stack, gateway, inner, range, v6, wishing};
use super::lease::pool;
use crate::testing::ClientConfig;
use crate::{AddressPool, Identity, Refusal, RemoteAuth, SessionChange};

fn with_server(pool: AddressPool) -> Crowd {
    let mut config = gateway(pool);
    config.connections[0].remote_auth = RemoteAuth::Eap(Offer::Relay);
    Crowd::new(config)
}

/// Logs a device in as `name`, which the RADIUS server accepts with these authorization attributes.
fn log_in(
    crowd: &mut Crowd,
    name: &str,
    device: ClientConfig,
    terms: Authorization,
) -> Vec<IpAddr> {
    crowd.accept = (name.to_owned(), terms);
    let certificate = Some(SecretBytes::new(MSK.to_vec()));
    crowd.log_in(ClientConfig { eap: Some(Peer { certificate, ..Peer::new(name, &[]) }), ..device })
}

fn assigning(n: u8) -> Authorization {
    Authorization { address: Some([10, 9, 0, n].into()), ..Authorization::default() }
}

fn unproven() -> Authorization {
    Authorization { is_name_unproven: true, ..Authorization::default() }
}

#[test]
fn a_requested_free_pool_address_is_ignored_if_radius_assigns_addresses() {
    let mut crowd = with_server(pool());
    assert_eq!(log_in(&mut crowd, "admin", at(1), assigning(5)), [inner(5)]);
    crowd.log_out(1);
    let lease = log_in(&mut crowd, "guest", wishing(at(2), inner(5)), Authorization::default());
    assert!(lease.len() == 1 && lease != [inner(5)], "{lease:?}");
}

#[test]
fn user_gets_no_pool_address_if_a_live_peer_uses_the_one_that_radius_assigned() {
    let mut crowd = with_server(pool());
    assert_eq!(log_in(&mut crowd, "bob", at(1), assigning(5)), [inner(5)]);
    assert!(log_in(&mut crowd, "bob", at(2), assigning(5)).is_empty());
    let [row] = crowd.refusals(Refusal::AddressTaken)[..] else { panic!("{:?}", crowd.remarks) };
    assert_eq!(row.offered, "10.9.0.5, assigned by the RADIUS server");
    assert_eq!(row.accepted, "10.9.0.5 is held by bob at 198.51.100.1");
    // The server's assignment also wins over another user who no longer answers.
    crowd.vanish(1);
    assert_eq!(log_in(&mut crowd, "carol", at(3), assigning(5)), [inner(5)]);
    assert_eq!(crowd.committed_for(outer(1)), []);
}

#[test]
fn radius_stop_names_the_address_and_precedes_the_start_of_its_next_user() {
    let mut crowd = with_server(pool());
    log_in(&mut crowd, "bob", at(1), assigning(5));
    crowd.vanish(1);
    log_in(&mut crowd, "carol", at(2), assigning(5));

    let of_address = crowd.accounting.iter().filter(|it| it.lease == [inner(5)]);
    let events: Vec<_> = of_address.map(|it| (it.user_name.as_str(), it.change)).collect();
    let expected = [
        ("bob", SessionChange::Started),
        ("bob", SessionChange::ChildRemoved),
        ("bob", SessionChange::Ended(Cause::LostCarrier)),
        ("carol", SessionChange::Started),
    ];
    assert_eq!(events, expected);
}

#[test]
fn radius_assigned_address_of_a_dead_peer_is_not_given_to_an_unproven_user_of_that_name() {
    let mut crowd = with_server(pool());
    log_in(&mut crowd, "admin", at(1), assigning(5));
    crowd.vanish(1);
    let lease = log_in(&mut crowd, "admin", wishing(at(2), inner(5)), unproven());
    assert!(lease.len() == 1 && lease != [inner(5)], "{lease:?}");
}

#[test]
fn fixed_pool_address_is_given_only_if_the_user_name_was_authenticated() {
    let fixed = vec![(Identity::Fqdn("admin".to_owned()), inner(7))];
    let mut crowd = with_server(AddressPool { fixed, ..pool() });
    let lease = log_in(&mut crowd, "admin", wishing(at(1), inner(7)), unproven());
    assert!(lease.len() == 1 && lease != [inner(7)], "{lease:?}");
    assert_eq!(log_in(&mut crowd, "admin", at(2), Authorization::default()), [inner(7)]);
}

#[test]
fn a_fixed_pool_address_that_another_peer_holds_is_reported_with_its_holder() {
    let ann: Identity = "ann@example.org".parse().unwrap();
    let anns_device = |n| ClientConfig { identity: ann.clone(), ..at(n) };
    let cases = [(8, vec![inner(8)], "; the user got 10.9.0.8 instead"), (7, vec![], "")];
    for (last, lease, ending) in cases {
        let before = AddressPool { ranges: vec![range(7, last)], ..pool() };
        let mut crowd = Crowd::new(gateway(before.clone()));
        assert_eq!(crowd.log_in(wishing(at(1), inner(7))), [inner(7)]);
        let after = AddressPool { fixed: vec![(ann.clone(), inner(7))], ..before };
        crowd
            .gateway
            .swap_connections(&mut crate::PreparedConnections::new(gateway(after).connections));
        assert_eq!(crowd.log_in(anns_device(2)), lease);
        let [row] = crowd.refusals(Refusal::AddressTaken)[..] else {
            panic!("{:?}", crowd.remarks)
        };
        assert_eq!(row.identity.as_ref(), Some(&ann));
        assert_eq!(row.offered, "10.9.0.7, the user's fixed address in the pool");
        let holder = "10.9.0.7 is held by client@example.org at 198.51.100.1";
        assert_eq!(row.accepted, format!("{holder}{ending}"));
        // A login that gets its fixed address reports no refusal.
        crowd.log_out(1);
        assert_eq!(crowd.log_in(anns_device(3)), [inner(7)]);
        assert_eq!(crowd.refusals(Refusal::AddressTaken).len(), 1);
    }
}

#[test]
fn user_who_gets_no_pool_address_is_not_also_reported_as_having_its_fixed_address_taken() {
    let fixed = vec![(Identity::Fqdn("ann".to_owned()), inner(7))];
    let mut crowd = with_server(AddressPool { fixed, reserved: vec![range(1, 3)], ..pool() });
    assert_eq!(log_in(&mut crowd, "ann", at(1), Authorization::default()), [inner(7)]);
    assert!(log_in(&mut crowd, "ann", at(2), assigning(200)).is_empty());
    assert_eq!(crowd.refusals(Refusal::AddressOutsidePool).len(), 1);
    assert!(crowd.refusals(Refusal::AddressTaken).is_empty());
    assert_eq!(log_in(&mut crowd, "ann", at(3), Authorization::default()).len(), 1);
    assert_eq!(crowd.refusals(Refusal::AddressTaken).len(), 1);
}

#[test]
fn fixed_pool_addresses_match_normalized_user_names_and_other_identities_exactly() {
    let entries = [("OFFICE\\Bob", 7), ("JÜRG", 8), ("OFFICE\\Ann@Example.org", 9)];
    let fixed = entries.map(|(name, n)| (name.parse().unwrap(), inner(n))).to_vec();
    let pool = AddressPool { fixed, ..pool() };
    let mut crowd = with_server(pool.clone());
    for (name, n) in [(r"office\bob", 7), ("jürg", 8), (r"Office\ann@example.org", 9)] {
        assert_eq!(log_in(&mut crowd, name, at(n), Authorization::default()), [inner(n)], "{name}");
    }
    for name in ["bob", r"HOME\bob"] {
        let lease = log_in(&mut with_server(pool.clone()), name, at(1), Authorization::default());
        assert!(lease.len() == 1 && lease != [inner(7)], "{name}");
    }
    let by_key = ClientConfig { identity: Identity::Fqdn("bob".to_owned()), ..at(1) };
    assert_ne!(Crowd::new(gateway(pool)).log_in(by_key), [inner(7)]);
}

#[test]
fn reserved_pool_addresses_go_only_to_users_for_whom_they_are_assigned_or_fixed() {
    let fixed = vec![(Identity::Fqdn("ann".to_owned()), inner(2))];
    let pool =
        AddressPool { ranges: vec![range(1, 4)], reserved: vec![range(1, 3)], fixed, ..pool() };
    assert_eq!(Crowd::new(gateway(pool.clone())).log_in(wishing(at(1), inner(1))), [inner(4)]);
    let mut crowd = with_server(pool);
    assert_eq!(log_in(&mut crowd, "admin", at(1), assigning(1)), [inner(1)]);
    assert_eq!(log_in(&mut crowd, "ann", at(2), Authorization::default()), [inner(2)]);
    assert_eq!(log_in(&mut crowd, "guest", at(3), Authorization::default()), [inner(4)]);
    // A dead peer's reserved address is given neither to an unproven name nor because the pool is
    // full, although a new owner does not know how the peer got it.
    crowd.vanish(1);
    crowd.take_over();
    assert!(log_in(&mut crowd, "admin", wishing(at(4), inner(1)), unproven()).is_empty());
    crowd.log_out(2);
    assert!(log_in(&mut crowd, "eve", at(5), assigning(2)).is_empty());
    assert_eq!(crowd.refusals(Refusal::AddressTaken)[0].accepted, "10.9.0.2 is fixed for ann");
}

#[test]
fn radius_address_outside_the_pool_is_replaced_unless_the_pool_reserves_addresses_for_users() {
    for (reserved, is_replaced) in [
        (vec![], true),
        (vec![range(1, 1)], true),
        (vec![range(1, 9)], false),
        (vec![range(1, 1), range(2, 2)], false),
    ] {
        let mut crowd = with_server(AddressPool { reserved, dns: vec![inner(1)], ..pool() });
        let lease = log_in(&mut crowd, "bob", at(1), assigning(200));
        assert_eq!(lease.len(), usize::from(is_replaced));
        let [row] = crowd.refusals(Refusal::AddressOutsidePool)[..] else { panic!("no row") };
        assert_eq!(row.offered, "10.9.0.200, assigned by the RADIUS server");
        assert_eq!(row.accepted.contains("instead"), is_replaced, "{row:?}");
    }
}

#[test]
fn a_radius_assigned_ipv6_address_is_treated_like_an_ipv4_address() {
    let mut both = pool();
    both.ranges.push(v6("fd00:9::", 64).addresses);
    let address = "fd00:9::5".parse().unwrap();
    let terms = Authorization { address_v6: Some(address), ..Authorization::default() };
    let mut crowd = with_server(both);
    assert!(log_in(&mut crowd, "bob", dual_stack(at(1)), terms.clone()).contains(&address.into()));
    assert!(log_in(&mut crowd, "bob", dual_stack(at(2)), terms.clone()).is_empty());
    // With an IPv4-only pool, the client gets no IPv6 address at all.
    let mut crowd = with_server(AddressPool { reserved: vec![range(1, 9)], ..pool() });
    assert_eq!(log_in(&mut crowd, "bob", dual_stack(at(1)), terms).len(), 1);
}

#[test]
fn unauthenticated_user_name_does_not_count_against_the_real_users_device_limit() {
    let mut crowd = with_server(AddressPool { devices_per_user: 1, ..pool() });
    assert_eq!(log_in(&mut crowd, "bob", at(1), unproven()).len(), 1);
    assert_eq!(log_in(&mut crowd, "bob", at(2), Authorization::default()).len(), 1);
    assert!(log_in(&mut crowd, "bob", at(3), unproven()).is_empty());
    assert_eq!(crowd.refusals(Refusal::DeviceLimit).len(), 1);
}

#[test]
fn radius_assigned_address_of_another_shard_is_replaced_and_reported() {
    let mut crowd = with_server(AddressPool { other_shards: vec![range(101, 200)], ..pool() });
    let lease = log_in(&mut crowd, "bob", at(1), assigning(200));
    assert!(range(1, 100).contains(lease[0]));
    let [row] = crowd.refusals(Refusal::AddressOutsidePool)[..] else { panic!("no row") };
    assert!(row.accepted.contains("this shard (10.9.0.200 belongs to another)"), "{row:?}");
}
