//! Replicated BGP sessions through failovers, faulty neighbours and configuration changes.

mod attributes;
mod liveness;
mod operator;
mod site;
mod turns;

use super::*;
use holdfast_bgp::{Config, Down, IpNet, Path};
use holdfast_cluster::MemberRecord;
use site::{A, B, CORE, HOLD_MS, Site, net};

const MEMBERS: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];

/// The time for which a session outlives its last Child SA.
const GAP_MS: u64 = 15_000;

fn usual() -> Site {
    Site::up(Setup::default(), &[])
}

fn updates(site: &Site) -> [u64; 3] {
    site.routers.each_ref().map(|router| router.session.status().counters.updates_received)
}

fn received(site: &Site, router: usize) -> Vec<String> {
    site.routers[router].tables.received.keys().map(IpNet::to_string).collect()
}

/// Waits until a router has lost `times` sessions, and returns the codes of the last NOTIFICATION.
fn notification(site: &mut Site, router: usize, times: usize) -> (u8, u8) {
    site.wait("a reset", |site| site.routers[router].tables.downs.len() == times);
    match site.routers[router].tables.downs.last() {
        Some(Down::Notified(it)) => (it.code, it.subcode),
        other => panic!("{other:?}"),
    }
}

#[test]
fn failover_of_tunnels_with_only_keepalives_resumes_bgp_at_once_and_sends_no_update() {
    let exempt = [("name = 'a'", "name = 'a'\nreplay_sync = false")];
    let mut site = Site::up(Setup { workers: 2, ..Setup::default() }, &exempt);
    site.run(1_200);
    let (before, spi) = (updates(&site), site.world.peers()[A].sending());
    site.fail_over();
    assert!(site.wait("a rekey", |site| site.world.peers()[A].sending() != spi) <= 20);
    site.segments = [0; 3];
    site.run(50);
    assert!(site.segments[A] > 0, "the keepalive is repeated after the rekey");
    assert_eq!(site.route(0), Some(A));
    site.run(HOLD_MS + 200);
    assert_eq!(updates(&site), before);
    assert_eq!(site.listed("core").unwrap().state, "established");
    site.assert_resets([0; 3]);
}

#[test]
fn rekeys_of_route_based_and_mapped_tunnels_publish_no_tables() {
    let map = "'a'\nmap_remote = ['10.48.0.0/12 -> 10.208.0.0/12']";
    let mut site = Site::up(Setup::default(), &[("'a'", map)]);
    let publications = rekeys::publications_in_rekeys(&mut site, |site, ms| {
        site.run(ms);
        &mut site.world
    });
    assert_eq!(publications, 0);
    site.assert_resets([0; 3]);
}

#[test]
fn revoking_the_owner_rekeys_the_tunnels_and_keeps_their_bgp_sessions() {
    let mut site = usual();
    site.run(1_200);
    let (lost, spi) = (owner(&site.world), site.world.peers()[A].sending());
    site.world.allow_exit(lost);
    let revocation = holdfast_cluster::Revoked { id: lost.0, ..Default::default() };
    site.world.ask(lost, OperatorRequest::Revoke { revocation, force: false });
    site.wait("a rekey", |site| site.world.peers()[A].sending() != spi);
    site.run(HOLD_MS + 200);
    assert_eq!((site.state().exposed_ike_sas(), site.route(0)), (0, Some(A)));
    site.assert_resets([0; 3]);
}

#[test]
fn routes_that_change_during_switchovers_and_failovers_all_reach_the_inside_router() {
    let mut site = usual();
    for round in 0..4 {
        site.run(400);
        site.announce(A, 2 + 100 * round..102 + 100 * round, round);
        site.routers[A].withdraw(net(100 * round));
        site.run(round.into());
        if round % 2 == 0 {
            let reply = site.ask(OperatorRequest::handover(None));
            assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
        } else {
            site.fail_over();
        }
        site.wait("equal tables", |it| {
            it.routers[CORE].tables.received.keys().eq(it.routers[A].routes().keys())
        });
    }
    assert_eq!(site.routers.each_ref().map(|it| it.tables.withdrawals), [0, 0, 4]);
    site.assert_resets([0; 3]);
}

#[test]
fn new_owner_that_has_just_caught_up_with_the_log_withdraws_no_route() {
    let mut site = usual();
    site.run(400);
    let next = MEMBERS.into_iter().find(|id| *id != owner(&site.world)).unwrap();
    site.world.isolate(next);
    site.announce(A, 0..5_000, 0);
    site.wait_for_routes(5_000);
    site.world.heal();
    site.wait("a switchover", |site| {
        matches!(site.ask(OperatorRequest::handover(Some(next))), OperatorReply::Done(_))
    });
    site.run(300);
    assert_eq!((owner(&site.world), site.routers[CORE].tables.withdrawals), (next, 0));
    site.assert_resets([0; 3]);
}

#[test]
fn traffic_follows_the_med_and_leaves_a_silent_tunnel_within_the_hold_time() {
    let mut site = usual();
    site.announce(B, 0..2, 100);
    site.announce(A, 1..2, 200);
    assert!(site.wait("the lower MED", |site| site.route(1) == Some(B)) <= 100);
    assert_eq!(site.route(0), Some(A));
    site.world.peers_mut()[A].set_silent(true);
    let ms = site.wait("the other tunnel", |site| site.route(0) == Some(B));
    assert!((HOLD_MS / 2..=HOLD_MS + 100).contains(&ms), "{ms} ms");
    assert!(site.listed("a").unwrap().reason.contains("hold time"));
    assert_eq!(site.routers[CORE].tables.withdrawals, 0);
}

#[test]
fn bgp_session_outlasts_rekeys_and_new_logins_and_ends_soon_after_the_last_child_sa() {
    let mut site = usual();
    for (routes, renew) in (3..).zip([Peer::rekey, Peer::rekey_ike, Peer::add_pair]) {
        let now = site.world.now();
        renew(&mut site.world.peers_mut()[A], now);
        site.run(50);
        site.announce(A, 0..routes, 0);
        site.wait_for_routes(routes as usize);
    }
    let first = site.world.peers()[A].sending();
    site.log_in(A);
    site.announce(A, 0..6, 0);
    site.wait_for_routes(6);
    assert_ne!(site.world.peers()[A].sending(), first);
    site.assert_resets([0; 3]);

    site.world.log_out(A as u8);
    assert!(site.wait_for_routes(0) <= 100);
    site.idle(GAP_MS + 100);
    assert_eq!((site.listed("a"), site.state().bgp().sessions().len()), (None, 2));
    let is_down = |it: &MemberEvent| it.to_string().ends_with("is down: the tunnel is down");
    assert_eq!(count(&site.world, is_down), 1);
    site.log_in(A);
    site.wait_for_routes(6);
}

#[test]
fn neighbour_learns_that_its_session_has_ended_as_soon_as_its_tunnel_is_back() {
    // This spoke sends no KEEPALIVE that a reset could answer.
    let mut site = Site::new(Setup::default(), &[("169.254.0.1/30", "169.254.0.1/16")]);
    let config = Config { hold_time_s: 0, ..site.routers[A].session.config().clone() };
    site.routers[A].session.set_config(site.world.now(), config);
    site.connect();
    site.run(50);
    site.world.log_out(A as u8);
    site.wait_for_routes(0);
    site.idle(GAP_MS + 100);
    site.log_in(A);
    assert_eq!(notification(&mut site, A, 1), (6, 4));
    assert!(site.wait_for_routes(2) <= 1_500);
    site.assert_resets([1, 0, 0]);
}

#[test]
fn graceful_restart_of_a_peer_keeps_its_routes_through_a_failover_until_its_table_is_complete() {
    let mut site = Site::new(Setup::default(), &[]);
    site.routers[A].offer_graceful_restart(120);
    site.connect();
    // The standbys learn the peer's MAC address from the owner's next report.
    site.run(1_100);
    site.routers[A].restart(site.world.now());
    site.routers[A].withdraw(net(1));
    site.wait("stale routes", |it| it.state().bgp().sessions().any(|it| it.1.is_stale(net(0))));
    assert_eq!(site.listed("a").unwrap().state, "restarting");
    site.fail_over();
    // The inside hosts must first hear the new owner's announcement.
    site.run(1);
    site.wait("the end of the restart", |site| {
        assert_eq!(site.route(0), Some(A));
        site.state().bgp().received() == 1
    });
    site.wait_for_sessions();
    site.wait_for_routes(1);
    assert_eq!((site.route(1), site.routers[CORE].tables.withdrawals), (None, 1));
}

#[test]
fn flooding_and_malformed_bgp_speaker_loses_only_its_own_session() {
    let mut site = Site::up(Setup::default(), &[("'b'", "'b'\nmax_prefixes = 10")]);
    let (first, start) = (owner(&site.world), site.world.now());
    site.announce(B, 100..20_100, 0);
    site.run(50);
    site.announce(A, 2..3, 0);
    assert!(site.wait("the other tunnel's route", |site| site.route(2) == Some(A)) <= 30);
    site.wait("the flood", |site| site.listed("b").unwrap().ignored == 19_990);
    assert!(site.world.now().ms_since(start) >= 300, "the flood is slowed down");
    assert_eq!(site.state().bgp().received(), 13);
    assert_eq!(count(&site.world, |it| matches!(it, MemberEvent::BgpPrefixIgnored { .. })), 1);

    let before = site.state().applied();
    for med in 0..500 {
        site.announce(B, 100..101, med);
        site.run(1);
    }
    let entries = site.state().applied() - before;
    assert!((50..=130).contains(&entries), "{entries} log entries for a flapping route");

    // This route has no attributes, which RFC 7606 does not punish with a reset.
    assert!(site.routers[A].send_message(2, &[0, 0, 0, 0, 16, 10, 60]));
    site.wait("the reason", |site| site.listed("a").unwrap().reason.contains("malformed"));

    // The length of the withdrawn routes exceeds the UPDATE.
    assert!(site.routers[B].send_message(2, &[0xff, 0xff, 0, 0]));
    assert_eq!(notification(&mut site, B, 1).0, 3);
    site.wait_for_routes(3);
    assert_eq!((site.route(0), owner(&site.world)), (Some(A), first));
    site.assert_resets([0, 1, 0]);
}

#[test]
fn as_loop_is_shown_as_an_ignored_prefix_unless_it_is_the_echo_of_an_announcement() {
    let mut site = usual();
    for (router, prefix) in [(CORE, net(0)), (A, "192.0.2.0/24".parse().unwrap()), (A, net(1))] {
        site.routers[router]
            .announce(prefix, Path { as_path: vec![65_010], med: None, ..Default::default() });
        site.run(50);
    }
    site.wait_for_routes(1);
    let listed = site.listed("a").unwrap();
    assert!(listed.reason.starts_with("ignored 10.48.0.16/28: its AS path"), "{listed:?}");
    assert_eq!((listed.ignored, site.listed("core").unwrap().ignored), (1, 0));
    assert_eq!(count(&site.world, |it| matches!(it, MemberEvent::BgpPrefixIgnored { .. })), 1);
    site.assert_resets([0; 3]);
}

#[test]
fn ignored_prefixes_are_requested_again_when_room_appears_or_the_filter_widens() {
    let limits = "'a'\nmax_prefixes = 2\nshortest_prefix = 24";
    let mut site = Site::up(Setup::default(), &[("'a'", limits)]);
    site.announce(A, 2..600, 0);
    site.routers[A].announce("10.50.0.0/16".parse().unwrap(), Path::default());
    site.wait("refusals", |site| site.listed("a").unwrap().ignored == 599);
    site.fail_over();
    site.run(50);
    site.routers[A].withdraw(net(0));
    site.wait("the next route", |site| site.route(2) == Some(A));
    for (old, new, routes) in [
        ("max_prefixes = 2", "max_prefixes = 900", 599),
        ("shortest_prefix = 24", "shortest_prefix = 16", 600),
        ("shortest_prefix = 16", "shortest_prefix = 20", 599),
        ("max_prefixes = 900", "max_prefixes = 5", 5),
    ] {
        site.edit(old, new);
        assert!(site.wait_for_routes(routes) < 1_000);
        site.run(50);
        assert_eq!(site.state().bgp().received(), routes);
    }
    site.assert_resets([0; 3]);
}

#[test]
fn announcements_change_without_a_reset_and_a_new_as_or_password_ends_the_session_with_a_cease() {
    let mut site = usual();
    assert_eq!(received(&site, B), ["192.0.2.0/24"], "a partner gets no learned route");
    site.edit("'a'", "'a'\nannounce = ['192.0.2.0/25']");
    site.wait("the announcement", |site| received(site, A) == ["192.0.2.0/25"]);
    site.routers[A].tables.received.clear();
    site.routers[A].session.request_refresh(site.world.now());
    site.wait("the refresh", |site| received(site, A) == ["192.0.2.0/25"]);
    site.assert_resets([0; 3]);

    site.edit("'a'", "'a'\nbgp_password = 'a secret of the link'");
    assert_eq!(notification(&mut site, A, 1), (6, 6));
    site.wait("the reason", |site| site.listed("a").unwrap().reason.contains("password"));
    site.wait("the dropped segments", |site| {
        let listed = site.listed("a").unwrap();
        listed.dropped_segments > 0 && listed.last_drop == "missing_signature"
    });
    let password = Some(b"a secret of the link"[..].into());
    let config = Config { password, ..site.routers[A].session.config().clone() };
    site.routers[A].session.set_config(site.world.now(), config);
    site.wait_for_sessions();
    site.assert_resets([1, 0, 0]);

    site.edit("asn = 65010", "asn = 65011");
    assert_eq!(notification(&mut site, B, 1), (6, 6));
    site.wait_for_sessions();
    site.wait_for_routes(2);
    assert_eq!(site.routers[CORE].tables.received[&net(0)].as_path, [65_011, 64_512]);
}

#[test]
fn inside_router_gets_mapped_routes_with_their_as_paths_and_teaches_the_cluster_nothing() {
    let map = "'a'\nmap_remote = ['10.48.0.0/12 -> 10.208.0.0/12']";
    let mut site = Site::up(Setup::default(), &[("'a'\nsite = 'cloud'", map)]);
    assert_eq!(received(&site, CORE), ["10.208.0.0/28", "10.208.0.16/28"]);
    site.announce(CORE, 7..8, 0);
    for origin in [65_100, 65_200] {
        site.routers[A]
            .announce(net(0), Path { as_path: vec![origin], med: None, ..Default::default() });
        let has_path = |it: &Path| it.as_path == [65_010, 64_512, origin];
        let ms =
            site.wait("the path", |it| it.routers[CORE].tables.received.values().any(has_path));
        assert!(ms <= 100, "{ms} ms");
    }
    assert_eq!(site.state().bgp().received(), 2);
    site.edit("[[inside_neighbor]]\nname = 'core'\naddress = '192.0.2.1'\nremote_asn = 65020", "");
    assert_eq!(notification(&mut site, CORE, 1), (6, 3));
    assert_eq!(site.state().bgp().sessions().len(), 2);
}

#[test]
fn new_owner_with_an_outdated_configuration_does_not_undo_announcements() {
    let mut site = usual();
    site.wait("a stable revision", |site| site.world.revision().is_some());
    let first = owner(&site.world);
    MEMBERS.into_iter().for_each(|id| site.world.stall_parser(id, id != first));
    site.edit("'a'", "'a'\nannounce = ['192.0.2.0/25']");
    site.wait("the announcement", |site| received(site, A) == ["192.0.2.0/25"]);
    let before = updates(&site);
    site.fail_over();
    site.run(200);
    MEMBERS.into_iter().for_each(|id| site.world.stall_parser(id, false));
    site.run(HOLD_MS);
    assert_eq!(updates(&site), before);
    site.assert_resets([0; 3]);
}

#[test]
fn replacement_member_gets_the_bgp_sessions_in_a_snapshot_and_continues_them() {
    let mut site = usual();
    site.announce(A, 0..1_500, 0);
    site.wait_for_routes(1_500);
    let (first, new) = (owner(&site.world), MemberId(4));
    let old = MEMBERS.into_iter().find(|id| *id != first).unwrap();
    site.world.kill(old);
    let before = updates(&site);
    site.world.join(new).unwrap();
    let record = MemberRecord::new(site.world.address(new), false);
    site.ask(OperatorRequest::change_members(Some((new, record)), Some(old)));
    site.wait("a switchover", |site| {
        matches!(site.ask(OperatorRequest::handover(Some(new))), OperatorReply::Done(_))
    });
    assert!(site.world.snapshots() > 0);
    assert_eq!((owner(&site.world), site.route(1_499)), (new, Some(A)));
    site.run(300);
    assert_eq!(updates(&site), before);
    site.routers[A].withdraw(net(0));
    site.wait_for_routes(1_499);
    site.assert_resets([0; 3]);
}

#[test]
fn bgp_sessions_start_again_after_a_power_loss_of_the_whole_cluster() {
    let mut site = usual();
    MEMBERS.into_iter().for_each(|id| site.world.kill(id));
    MEMBERS.into_iter().for_each(|id| site.world.restart(id, true).unwrap());
    let ms = site.wait("new sessions", |site| site.routers.iter().all(|it| it.tables.ups == 2));
    assert!(ms < 3_000, "the neighbours waited {ms} ms for their next KEEPALIVE");
    site.wait("the route", |site| site.route(0) == Some(A));
    site.assert_resets([1; 3]);
}

#[test]
fn flapping_routes_of_one_tunnel_do_not_keep_those_of_another_from_the_inside_router() {
    let mut site = usual();
    let mut has_arrived = false;
    for round in 0..40 {
        // The inside router reads slowly, and each of these routes needs its own UPDATE.
        for number in 2..1_000 {
            let as_path = vec![1 + number + 1_000 * round];
            site.routers[B]
                .announce(net(number), Path { as_path, med: None, ..Default::default() });
        }
        if round == 10 {
            site.announce(A, 5_000..5_001, 0);
        }
        site.run_without_core(20);
        site.run(1);
        has_arrived = site.routers[CORE].tables.received.contains_key(&net(5_000));
        if has_arrived {
            break;
        }
    }
    assert!(has_arrived);
}

#[test]
fn ipv6_inside_router_gets_ipv6_routes_and_does_not_notice_a_failover() {
    let (own, cluster) = ("fd77::c000:201", "fd77::c000:264");
    let mut site = Site::new(
        Setup { ipv6: true, ..Setup::default() },
        &[
            (
                "[[target]]",
                &format!(
                    "inside_ipv6 = '{cluster}'\nservice = ['198.51.100.100', 'fd77::c633:6464']\n[[target]]"
                ),
            ),
            ("192.0.2.1'", &format!("{own}'")),
            ("'169.254.0.1/30'", "['169.254.0.1/30', 'fd00:ffff::1/126']"),
            ("0/24']", "0/24', 'fd77::/64']"),
            ("0/12']", "0/12', 'fd48::/16']"),
        ],
    );
    let (local, remote) = (own.parse().unwrap(), cluster.parse().ok());
    let config = Config { local, remote, ..site.routers[CORE].session.config().clone() };
    site.routers[CORE].session.set_config(site.world.now(), config);
    let prefixes = ["fd48:1::/32", "fd48:2::/32"].map(|it| it.parse().unwrap());
    prefixes.into_iter().for_each(|it| site.routers[A].announce(it, Path::default()));
    site.connect();
    assert_eq!(received(&site, A), ["192.0.2.0/24", "fd77::/64"]);
    site.fail_over();
    site.routers[A].withdraw(prefixes[0]);
    site.wait("the withdrawal", |site| received(site, CORE) == ["fd48:2::/32"]);
    site.assert_resets([0; 3]);
}
