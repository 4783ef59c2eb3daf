//! AS path prepending, well-known communities and route refreshes.

use super::*;

/// Returns the AS path of each router's first route.
fn paths(site: &Site) -> [Vec<u32>; 3] {
    site.routers.each_ref().map(|it| it.tables.received.values().next().unwrap().as_path.clone())
}

#[test]
fn prepending_applies_to_one_neighbor_without_a_reset_and_is_not_repeated_after_a_failover() {
    let mut site = usual();
    site.edit("'b'", "'b'\nas_path_prepend = 2");
    site.edit("'core'", "'core'\nas_path_prepend = 1");
    site.run(400);
    assert_eq!(paths(&site), [vec![65_010], vec![65_010; 3], vec![65_010, 65_010, 64_512]]);
    let before = updates(&site);
    site.fail_over();
    site.run(400);
    assert_eq!(updates(&site), before);
    site.edit("as_path_prepend = 2", "");
    site.wait("the short path", |site| paths(site)[B] == [65_010]);
    site.assert_resets([0; 3]);
}

#[test]
fn best_route_with_no_export_carries_traffic_but_is_kept_from_the_inside_router() {
    let mut site = usual();
    site.announce(B, 0..1, 5);
    site.routers[A].announce(net(0), Path { no_export: true, ..Path::default() });
    site.wait_for_routes(1);
    site.run(400);
    site.fail_over();
    site.run(400);
    assert_eq!(site.route(0), Some(A));
    assert_eq!(received(&site, CORE), [net(1).to_string()]);
    site.routers[A].withdraw(net(0));
    site.wait_for_routes(2);
    site.assert_resets([0; 3]);
}

#[test]
fn ignored_prefix_is_shown_until_the_neighbor_answers_the_route_refresh() {
    let mut site = Site::up(Setup::default(), &[("'a'", "'a'\nshortest_prefix = 24")]);
    let wide: IpNet = "10.50.0.0/16".parse().unwrap();
    site.routers[A].announce(wide, Path::default());
    site.wait("the refusal", |site| site.listed("a").unwrap().ignored == 1);
    // A router without routes has nothing to answer with.
    [wide, net(0), net(1)].into_iter().for_each(|it| site.routers[A].withdraw(it));
    site.wait_for_routes(0);
    site.edit("shortest_prefix = 24", "");
    site.run(200);
    let reason = site.listed("a").unwrap().reason;
    assert!(reason.starts_with("ignored 10.50.0.0/16") && reason.contains("bgp reset"), "{reason}");
    site.routers[A].announce(wide, Path::default());
    site.wait_for_routes(1);
    assert_eq!(site.listed("a").unwrap().reason, "");
}

#[test]
fn origin_outweighs_the_med_with_trust_routes() {
    let mut site = usual();
    site.announce(B, 0..1, 5);
    site.routers[A].announce(net(0), Path { origin: 2, ..Path::default() });
    site.run(100);
    assert_eq!(site.route(0), Some(A));
    site.edit("'a'", "'a'\ntrust_routes = true");
    site.wait("the other tunnel", |site| site.route(0) == Some(B));
}
