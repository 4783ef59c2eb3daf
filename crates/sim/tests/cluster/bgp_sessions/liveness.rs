//! Tunnels whose peers stop answering, or have no SA for a while.

use super::operator::routes;
use super::*;
use holdfast_api::{RequestKind, ResponseKind, SaListRequest};

const DPD: (&str, &str) = ("name = 'a'", "name = 'a'\ndpd_interval_s = 1");
/// The DPD interval and the manual's "about 15 s".
const DEAD_MS: u64 = 17_000;
/// The time in which a peer that is back has its routes again.
const BACK_MS: u64 = 5_000;

const NO_LINK: (&str, &str) = ("link = '169.254.0.1/30'\nremote_asn = 64512\n", "");
const STATIC: (&str, &str) = ("routing = 'bgp'", "routing = 'static'");
const POLICY: (&str, &str) = ("site = 'cloud'\nrouting = 'bgp'\n", "");
const HUB: (&str, &str) = ("169.254.0.1/30", "169.254.0.1/16");

/// Returns a site in which the session of `A` has no hold timer that could notice an outage.
fn without_hold_timer(edits: &[(&str, &str)]) -> Site {
    let mut site = Site::new(Setup::default(), edits);
    let config = Config { hold_time_s: 0, ..site.routers[A].session.config().clone() };
    site.routers[A].session.set_config(site.world.now(), config);
    site
}

/// Asserts that every member's status and SA list show the tunnel of `A` as down, or as up.
#[track_caller]
fn assert_shown(site: &mut Site, is_down: bool) {
    for member in MEMBERS {
        let notices = status(&mut site.world, member).notices;
        let notice = notices.iter().find(|it| it.code == "peers_unresponsive");
        assert_eq!(
            notice.map(|it| it.what.ends_with(": a")),
            is_down.then_some(true),
            "{notices:?}"
        );
        let request = OperatorRequest::Api(RequestKind::SaList(SaListRequest::default()));
        let reply = ask(&mut site.world, member, request);
        let OperatorReply::Response(ResponseKind::SaList(list)) = reply else {
            panic!("{reply:?}")
        };
        let sas = list.ike_sas.iter().filter(|it| it.connection == "a");
        assert!(sas.map(|it| it.is_unresponsive()).eq([is_down]), "{list:?}");
    }
}

#[test]
fn dead_tunnel_is_withdrawn_and_shown_as_down_through_a_failover_until_its_peer_answers() {
    for (edits, listed) in [
        (&[DPD][..], &[][..]),
        (
            &[DPD, NO_LINK, STATIC, NO_LINK, STATIC],
            &["a unused: the tunnel is down", "b unused: the tunnel is down"],
        ),
        (&[DPD, NO_LINK, POLICY, NO_LINK, POLICY], &[]),
    ] {
        println!("{edits:?}");
        let mut site = without_hold_timer(edits);
        site.announce(A, 0..1, 0);
        site.log_in(A);
        site.wait_for_routes(1);
        site.idle(1_200);
        assert_shown(&mut site, false);
        let spi = site.world.peers()[A].sending();

        site.world.peers_mut()[A].set_silent(true);
        site.idle(DEAD_MS - 3_000);
        assert_eq!(received(&site, CORE).len(), 1, "a short outage withdraws nothing");
        assert!(site.wait_for_routes(0) <= 3_000);
        let before = updates(&site)[CORE];
        assert_shown(&mut site, true);
        site.fail_over();
        site.idle(2_000);
        assert_shown(&mut site, true);
        assert_eq!(routes(&mut site, "10.48.0.1"), listed);
        let session = site.listed("a").map(|it| it.state);
        assert_eq!(session.as_deref(), (!edits.contains(&NO_LINK)).then_some("down"));
        assert_eq!(updates(&site)[CORE], before);

        site.world.peers_mut()[A].set_silent(false);
        assert!(site.wait_for_routes(1) <= BACK_MS);
        site.run(20);
        assert_shown(&mut site, false);
        assert_eq!((site.route(0), site.world.peers()[A].sending()), (Some(A), spi));
        site.assert_resets([0; 3]);
    }
}

#[test]
fn traffic_leaves_a_dead_tunnel_that_keeps_its_sas_and_returns_with_its_peer() {
    let wider = ("'10.48.0.0/12'", "'10.48.0.0/12', '10.96.0.0/16'");
    let backup = ("name = 'b'", "name = 'b'\nmetric = 1");
    let fixed = [NO_LINK, STATIC];
    for (networks, kind) in [(&[wider][..], &[][..]), (&[wider], &fixed), (&[], &[]), (&[], &fixed)]
    {
        println!("{networks:?}, {kind:?}");
        let mut site = without_hold_timer(&[&[DPD, backup][..], networks, kind, kind].concat());
        for peer in [A, B] {
            site.announce(peer, 0..1, 0);
            site.log_in(peer);
        }
        site.wait("the first tunnel", |site| site.route(0) == Some(A));
        site.world.peers_mut()[A].set_silent(true);
        site.idle(DEAD_MS);
        assert_eq!((site.route(0), site.state().children().len()), (Some(B), 2));
        site.world.peers_mut()[A].set_silent(false);
        assert!(site.wait("the failback", |site| site.route(0) == Some(A)) <= BACK_MS);
        site.assert_resets([0; 3]);
    }
}

#[test]
fn bgp_session_outlives_a_gap_between_sas_even_with_a_failover_but_its_routes_are_not_used() {
    let mut site = without_hold_timer(&[HUB]);
    site.connect();
    site.announce(B, 0..1, 100);
    site.idle(1_200);
    for (gap_ms, fails_over) in [(0, false), (GAP_MS - 1_000, false), (1_000, true)] {
        site.world.log_out(A as u8);
        assert!(site.wait_for_routes(1) <= 100);
        assert_eq!(site.route(0), Some(B));
        if fails_over {
            site.fail_over();
        }
        site.idle(gap_ms);
        site.log_in(A);
        assert!(site.wait("the route", |site| site.route(0) == Some(A)) <= 100);
        site.wait_for_routes(2);
        site.idle(500);
    }
    site.announce(A, 2..3, 0);
    site.wait_for_routes(3);
    site.assert_resets([0; 3]);
}

#[test]
fn hub_connects_to_the_last_address_of_a_spoke_that_does_not_connect_again() {
    let mut site = without_hold_timer(&[HUB]);
    site.connect();
    let config = Config { remote: None, ..site.routers[A].session.config().clone() };
    site.routers[A].session.set_config(site.world.now(), config);
    site.idle(1_200);

    site.routers[A].session.reset(site.world.now(), holdfast_bgp::Cease::Reset);
    site.wait_for_routes(0);
    site.fail_over();
    assert!(site.wait_for_routes(2) <= 2_000);

    site.world.log_out(A as u8);
    site.idle(GAP_MS + 100);
    site.log_in(A);
    assert!(site.wait_for_routes(2) <= 2_000);

    MEMBERS.into_iter().for_each(|id| site.world.kill(id));
    MEMBERS.into_iter().for_each(|id| site.world.restart(id, true).unwrap());
    site.wait("a session after a power loss", |site| site.routers[A].tables.ups == 4);
}

#[test]
fn lagging_member_serves_only_once_its_route_table_is_complete() {
    let mut site = usual();
    site.routers[B].announce("10.48.0.0/12".parse().unwrap(), Path::default());
    site.idle(1_200);
    let next = MEMBERS.into_iter().find(|id| *id != owner(&site.world)).unwrap();
    site.world.isolate(next);
    site.announce(A, 0..5_000, 0);
    site.wait_for_routes(5_001);
    site.world.heal();
    site.wait("a switchover", |site| {
        matches!(site.ask(OperatorRequest::handover(Some(next))), OperatorReply::Done(_))
    });
    site.wait("the new owner", |site| site.world.owner() == Some(next));
    site.run(1);
    assert_eq!(site.route(4_999), Some(A), "the wider route must not get the packet");
    site.assert_resets([0; 3]);
}

#[test]
fn learned_routes_do_not_return_through_an_sa_without_the_link() {
    let mut site = without_hold_timer(&[]);
    site.connect();
    site.idle(1_200);
    site.world.log_out(A as u8);
    site.wait_for_routes(0);
    let mut narrow = Site::client(A);
    narrow.local_ts = vec![holdfast_ipsec::TrafficSelector::prefix([10, 48, 0, 0].into(), 12)];
    site.world.log_in(A as u8, narrow);
    site.wait("the SA", |site| site.world.peers()[A].child_sas() == 1);
    for _ in 0..2 {
        site.idle(500);
        assert_eq!((site.route(0), received(&site, CORE).len()), (None, 0));
        let listed = site.listed("a").unwrap();
        assert!(listed.state == "down" && listed.reason.contains("link addresses"), "{listed:?}");
        site.fail_over();
    }
    site.log_in(A);
    site.wait_for_routes(2);
    site.assert_resets([0; 3]);
}

#[test]
fn traffic_starts_a_bgp_tunnel_and_an_unannounced_address_starts_no_second_one() {
    let options = "name = 'a'\nstart = 'on-traffic'\nremote_addresses = ['198.51.100.10']";
    let mut site = Site::new(Setup::default(), &[("name = 'a'", options)]);
    site.world.replace_peer(A as u8, Site::client(A));
    site.announce(A, 0..1, 0);
    site.idle(1_200);
    assert_eq!(site.state().children().len(), 0);
    assert!(site.wait("the route", |site| site.route(0) == Some(A)) <= BACK_MS);
    let messages = site.world.peers()[A].ike_messages();
    (0..50).for_each(|_| assert_eq!(site.route(1), None));
    assert_eq!(site.world.peers()[A].ike_messages(), messages);
    site.assert_resets([0; 3]);
}

#[test]
fn bgp_session_survives_a_crash_with_the_policies_strict_and_reestablish() {
    for policy in ["strict", "reestablish"] {
        for replay_sync in [true, false] {
            let options = format!("name = 'a'\npolicy = '{policy}'\nreplay_sync = {replay_sync}");
            println!("{options}");
            let mut site = Site::up(Setup::default(), &[("name = 'a'", &options)]);
            site.idle(1_200);
            let spi = site.world.peers()[A].sending();
            site.fail_over();
            site.idle(HOLD_MS + 1_200);
            assert_eq!(site.world.peers()[A].sending() == spi, policy == "strict" && replay_sync);
            assert_eq!((site.route(0), site.routers[CORE].tables.withdrawals), (Some(A), 0));
            site.assert_resets([0; 3]);
        }
    }
}
