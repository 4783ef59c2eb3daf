//! Tests of the options of route-based connections and BGP.

use super::*;
use holdfast_member::BgpPeering;
use std::os::unix::fs::PermissionsExt;

const SPEAKER: &str = "[bgp]\nasn = 65010\n";
const NEIGHBOR: &str =
    "[[inside_neighbor]]\nname = 'core'\naddress = '192.0.2.1'\nremote_asn = 65000\n";

fn routed(name: &str, options: &str) -> String {
    connection(name, &format!("routing = 'static'\nremote_ts = ['10.48.0.0/12']\n{options}"))
}

fn speaking(name: &str, options: &str) -> String {
    routed(name, &format!("link = '169.254.10.2/30'\nremote_asn = 64512\n{options}"))
        .replace("'static'", "'bgp'")
}

fn bgp(options: &str) -> String {
    SPEAKER.to_owned() + &speaking("a", options)
}

#[test]
fn bgp_announces_local_ts_from_the_common_address_by_default() {
    let parsed = traffic(&(bgp("local_ts = ['10.8.0.0/24']") + NEIGHBOR));
    let announce = vec!["10.8.0.0/24".parse().unwrap()];
    let expected = BgpPeering { remote_asn: Some(64_512), announce, ..BgpPeering::default() };
    assert_eq!(parsed.connections[0].bgp(), Some(&expected));
    let speaker = parsed.bgp.unwrap();
    assert_eq!((speaker.asn, speaker.router_id), (65_010, parsed.addresses.common));
    assert_eq!(speaker.inside_neighbors[0].remote_asn, Some(65_000));
}

#[test]
fn link_peer_defaults_to_the_other_host_of_a_point_to_point_link() {
    for (link, peers) in [
        ("'169.254.10.2/30'", &["169.254.10.1"][..]),
        ("'169.254.10.1/255.255.255.252'", &["169.254.10.2"]),
        ("['fd00::1/127', '10.0.0.0/31']", &["10.0.0.1", "fd00::"]),
        ("'fd00::1/126'", &["fd00::2"]),
        ("['169.254.0.1/16', 'fd00::1/64']", &[]),
        ("'169.254.21.2'\nlink_peer = '10.48.0.30'", &["10.48.0.30"]),
    ] {
        let parsed = traffic(&routed("a", &format!("link = {link}")));
        let found = parsed.connections[0].links().iter().filter_map(|link| link.peer);
        assert_eq!(found.map(|it| it.to_string()).collect::<Vec<_>>(), peers, "{link}");
    }
}

#[test]
fn contradictory_routing_options_are_refused() {
    let neighbor = |from, to| bgp("") + &NEIGHBOR.replace(from, to);
    for (text, words) in [
        (speaking("a", ""), "[bgp] is missing"),
        (routed("a", "") + NEIGHBOR, "[bgp] is missing"),
        (bgp("").replace("link =", "# "), "has no link"),
        (bgp("").replace("remote_asn =", "# "), "has no remote_asn"),
        (bgp("").replace("64512", "65010"), "iBGP"),
        (bgp("").replace("65010", "23456"), "is reserved"),
        (bgp(&format!("bgp_password = '{}'", "x".repeat(81))), "longer than 80"),
        (routed("*.example.org", ""), "without an exact remote_id"),
        (routed("a", "").replace("remote_id", "# "), "without an exact remote_id"),
        (routed("a", "mode = 'transport'"), "cannot be combined with mode"),
        (routed("a", "per_worker = true"), "cannot be combined with per_worker"),
        (pool("p", "10.9.0.0/24", "") + "routing = 'static'", "cannot be combined with pool"),
        (routed("a", "link = '169.254.10.0/30'"), "network or broadcast"),
        (routed("a", "link = '169.254.10.2'"), "no room for the peer"),
        (routed("a", "link = '10.8.0.1/30'"), "service address"),
        (routed("a", "link = '10.8.0.9/24'"), "service address"),
        (routed("a", "link = '169.254.10.2'\nlink_peer = '10.8.0.1'"), "service address"),
        (routed("a", "link = ['10.0.0.1/30', '10.0.1.1/30']"), "only one IPv4"),
        (routed("a", "link = '10.0.0.1/30'\nlink_peer = '10.0.0.1'"), "needs another address"),
        (routed("a", "link_peer = '10.0.0.1'"), "needs another address"),
        (routed("a", "") + &routed("b", "metric = 1"), "not the same site"),
        (bgp("site = 'x'") + &speaking("b", "site = 'y'"), "not the same site"),
        (
            site("b", "10.48.0.0/12") + &bgp("map_remote = ['10.49.0.0/24 -> 172.16.0.0/24']"),
            "not the same site",
        ),
        (site("b", "10.48.0.0/12") + &bgp(""), "not the same site"),
        (neighbor("192.0.2.1", "10.0.0.1"), "not another host on the inside"),
        (neighbor("192.0.2.1", "192.0.2.100"), "not another host on the inside"),
        (neighbor("192.0.2.1", "fd00::1"), "no IPv6 inside address"),
        (neighbor("65000", "65010"), "iBGP"),
        (neighbor("core", "a"), "name of a connection"),
        (neighbor("core", "other") + NEIGHBOR, "is used twice"),
    ] {
        assert_only_error(&text, words);
    }
    let small = errors(&(site("a", "fd77::/64") + "tunnel_mtu = 1279"));
    assert_found(&small, "connection", "too small for IPv6");
}

#[test]
fn routing_is_refused_with_shards() {
    let shards = "[shards]\noutside = ['198.51.100.101', '198.51.100.102']\ninside = ['192.0.2.100', '192.0.2.102']\n";
    let found =
        errors(&(bgp("forward_to_peers = true\ntunnel_mtu = 1400\ntcp_mss = 1300") + shards));
    for feature in ["[bgp]", "a route-based", "forward_to_peers", "tunnel_mtu", "tcp_mss"] {
        assert_found(&found, feature, "more than one shard");
    }
}

#[test]
fn doubtful_routing_options_are_reported() {
    let spokes = |options| SPEAKER.to_owned() + &speaking("*.example.org", options);
    let narrower = routed("b", "site = 'x'\nmetric = 1").replace("/12", "/16");
    for (text, kind, words) in [
        (spokes(""), "warning", "a spoke that is offline"),
        (spokes("site = 'x'"), "warning", "all its peers into one site"),
        (bgp("announce = ['10.8.0.0/24']"), "warning", "announces 10.8.0.0/24, but drops"),
        (bgp("").replace("169.254.10.2/30", "fd00::2/126"), "warning", "no link address"),
        (routed("a", "site = 'x'") + &narrower, "warning", "cannot use addresses"),
        (bgp("site = 'x'") + &narrower, "warning", "cannot use addresses"),
        (routed("a", "ecmp = true"), "warning", "without a site"),
        (bgp("local_ts = ['0.0.0.0/0']"), "warning", "the default route 0.0.0.0/0"),
        (routed("a", "link = '192.0.2.254/24'"), "warning", "cannot reach the inside hosts"),
        (routed("a", "link = '192.0.9.1/16'"), "warning", "cannot reach the inside hosts"),
        (
            routed("a", "link = '172.20.0.1/16'\nlocal_ts = ['172.20.1.0/24']"),
            "warning",
            "cannot reach the inside hosts",
        ),
        (routed("a", "trust_routes = true"), "fault", "trust_routes has no effect"),
        (
            routed("a", "site = 'x'\nallow = ['default']") + &routed("b", "site = 'x'"),
            "warning",
            "differs in allow",
        ),
        (routed("a", "").replace("10.48.0.0/12", "192.0.2.0/25"), "fault", "which is target"),
        (routed("a", "").replace("10.48.0.0/12", "10.0.0.0/8"), "warning", "a RADIUS server"),
        (routed("a", "remote_asn = 1"), "fault", "remote_asn has no effect"),
        (site("a", "10.1.0.0/16") + "site = 'x'", "fault", "site has no effect"),
    ] {
        assert_found(&findings(&text), kind, words);
    }
}

#[test]
fn tunnels_of_one_site_and_wide_bgp_filters_cause_no_warning() {
    let mapped = |to| format!("site = '{to}'\nmap_remote = ['10.48.0.0/12 -> 10.{to}.0.0/12']");
    for text in [
        bgp("site = 'x'\necmp = true") + &speaking("b", "site = 'x'\necmp = true") + NEIGHBOR,
        routed("a", "site = 'x'") + &routed("b", "site = 'x'\nmetric = 1"),
        bgp(&mapped(16)) + &routed("b", &mapped(16)) + &routed("c", &mapped(32)),
        bgp("") + &site("b", "10.48.1.0/24") + &pool("p", "10.49.0.0/24", ""),
        bgp("").replace("'10.48.0.0/12'", "'10.8.0.0/16', '192.0.0.0/16'"),
        routed("a", "local_ts = ['10.64.0.0/16']\nforward_to_peers = true"),
    ] {
        assert_eq!(findings(&text), [""; 0], "{text}");
    }
}

#[test]
fn shared_key_causes_a_warning_only_between_sites() {
    let own = routed("a", "site = 'x'") + &routed("b", "site = 'x'").replace("of b", "of a");
    assert_eq!(findings(&own), [""; 0]);
    let other = routed("c", "site = 'y'").replace("of c", "of a").replace("10.48.", "10.64.");
    assert_found(&findings(&(own + &other)), "warning", "same pre-shared key as connection \"c\"");
}

#[test]
fn bgp_passwords_are_embedded_in_the_settings_and_may_be_given_as_digests() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("md5");
    std::fs::write(&file, "swordfish\r\n").unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
    let text =
        format!("{MEMBER}{}{NEIGHBOR}password_file = 'md5'", bgp("bgp_password_file = 'md5'"));
    let direct = Config::parse(&text, directory.path()).unwrap();
    let document = shared::Document::parse(&text, directory.path()).unwrap();
    std::fs::remove_file(file).unwrap();
    for config in [direct, document.config(document.settings()).unwrap()] {
        assert!(!format!("{config:?}").contains("swordfish"));
        let (parsed, expected) = (config.traffic.unwrap(), Some(b"swordfish"[..].into()));
        assert_eq!(parsed.connections[0].bgp().unwrap().password, expected);
        assert_eq!(parsed.bgp.unwrap().inside_neighbors[0].password, expected);
    }
    let shown = shared::render(document.settings()).replace("password =", "password_digest =");
    assert_eq!(shown.matches("password_digest").count(), 2);
    assert_eq!(shared::Document::parse_proposed(&shown, Path::new("/")).err(), None);
}

#[test]
fn default_route_is_announced_either_way_but_without_a_warning_only_if_it_is_explicit() {
    for (option, warns) in [("", true), ("announce = ['0.0.0.0/0']", false)] {
        let text = bgp(&format!("local_ts = ['0.0.0.0/0']\n{option}"));
        let announced = traffic(&text).connections[0].bgp().unwrap().announce.clone();
        assert_eq!(announced, ["0.0.0.0/0".parse().unwrap()]);
        assert_eq!(findings(&text).iter().any(|it| it.contains("the default route")), warns);
    }
}

#[test]
fn bgp_accepts_every_start_and_policy() {
    for option in ["policy = 'strict'", "policy = 'reestablish'", "start = 'on-traffic'"] {
        let text = bgp(&format!("{option}\nremote_addresses = ['203.0.113.9']"));
        assert!(traffic(&text).connections[0].bgp().is_some());
    }
}
