//! The operator's view of routes and BGP sessions.

use super::*;
use holdfast_api::{ExplainRequest, RequestKind, ResetBgp, ResponseKind, RouteListRequest};

/// Returns the connection, the state and the reason of each route to an address.
pub(super) fn routes(site: &mut Site, address: &str) -> Vec<String> {
    let request = RouteListRequest { address: address.into(), ..RouteListRequest::default() };
    let reply = site.ask(OperatorRequest::Api(RequestKind::RouteList(request)));
    let OperatorReply::Response(ResponseKind::RouteList(list)) = reply else { panic!("{reply:?}") };
    let rows =
        list.routes.iter().map(|it| format!("{} {}: {}", it.connection, it.state, it.reason));
    let mut rows = Vec::from_iter(rows);
    rows.sort();
    rows
}

fn explain(site: &mut Site, source: &str, destination: &str) -> String {
    let (source, destination) = (source.into(), destination.into());
    let request = ExplainRequest { protocol: 47, source, destination, ..ExplainRequest::default() };
    format!("{:?}", site.ask(OperatorRequest::Api(RequestKind::Explain(request))))
}

#[test]
fn route_list_and_explain_say_why_a_route_is_not_used() {
    let branch = "[[connection]]\nname = 'c'\nrouting = 'static'\nremote_id = 'c.example.org'
psk = 'another key that is long enough'\nremote_ts = ['10.48.1.0/24']\n[bgp]";
    let mut site = Site::up(Setup::default(), &[("[bgp]", branch)]);
    site.routers[B].announce(net(0), Path { as_path: vec![7], med: None, ..Default::default() });
    site.announce(B, 1..17, 5);
    site.run(200);
    assert_eq!(routes(&mut site, "10.48.0.1"), ["a best: ", "b backup: longer AS path"]);
    assert_eq!(routes(&mut site, "10.48.0.17"), ["a best: ", "b backup: higher MED"]);
    let taken = "b unused: another connection, a pool, a service or the inside network has it";
    assert_eq!(routes(&mut site, "10.48.1.1"), [taken, "c unused: the tunnel is down"]);
    let text = explain(&mut site, "10.48.1.99", "192.0.2.11");
    assert!(text.contains("10.48.1.0/24 through c, static; unused: the tunnel is down"), "{text}");
}

#[test]
fn explain_shows_both_routes_of_a_flow_between_two_tunnels() {
    let hub = ("['192.0.2.0/24']", "['192.0.2.0/24', '10.0.0.0/8']\nforward_to_peers = true");
    let edits = [hub, hub, ("'cloud'", "'other'"), ("10.48.0.0/12", "10.48.0.0/24")];
    let mut site = Site::up(Setup::default(), &edits);
    site.announce(B, 16..17, 0);
    site.run(200);
    let text = explain(&mut site, "10.48.0.1", "10.48.1.1");
    for part in ["10.48.0.0/28 through a", "10.48.1.0/28 through b", "go to peer 198.51.100.11"] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn bgp_faults_of_peers_are_notices_and_those_of_inside_neighbors_are_problems() {
    let edits = [("64512", "64513"), ("64512", "64512\nmax_prefixes = 1"), ("65020", "65021")];
    let mut site = Site::new(Setup::default(), &edits);
    site.announce(B, 0..2, 0);
    site.log_in(A);
    site.log_in(B);
    site.run(12_000);
    for member in MEMBERS {
        let StatusReply { problems, notices, facts, .. } = status(&mut site.world, member);
        let routing = facts.routing;
        let ([problem], [down, limit]) = (&problems[..], &notices[..]) else {
            panic!("{problems:?} {notices:?}");
        };
        assert!(
            problem.what.contains("core is down") && problem.what.contains("65020"),
            "{problem:?}"
        );
        assert!(
            down.what.starts_with("tunnel up, BGP down") && down.what.contains("64513"),
            "{down:?}"
        );
        assert_eq!(limit.what, "a limit keeps out prefixes of 1 BGP session");
        assert_eq!(
            routing.map(|it| (it.bgp_established, it.bgp_down, it.bgp_paths)),
            Some((1, 2, 1))
        );
    }
    let reset = ResetBgp { name: "b".into(), peer_id: "a.example.org".into() };
    let reply = site.ask(OperatorRequest::Api(RequestKind::ResetBgp(reset)));
    assert!(matches!(reply, OperatorReply::Refused(_)), "{reply:?}");
}
