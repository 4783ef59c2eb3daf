//! Tests the parsing and the checks of `[nat]`, `source_nat`, `map_local` and NAT delivery.

use super::*;

fn partner(options: &str) -> String {
    connection("a", &format!("remote_ts = ['10.77.0.0/16']\n{options}"))
}

fn ranges(selectors: &[holdfast_ipsec::TrafficSelector]) -> Vec<String> {
    selectors.iter().map(|it| it.addresses.to_string()).collect()
}

#[test]
fn nat_section_is_replicated_and_changes_without_a_restart() {
    let before = traffic(&partner("source_nat = true")).addresses;
    assert_eq!(before.nat_addresses(), [before.inside]);
    let more = partner("[nat]\naddresses = ['192.0.2.101']\nhost_ports = '2000-2999'");
    let document = shared::Document::parse(&format!("{MEMBER}{more}"), Path::new("/")).unwrap();
    let after = shared::config_of(document.settings()).unwrap().traffic.unwrap().addresses;
    assert_eq!(after.nat_addresses(), [Ipv4Addr::new(192, 0, 2, 101)]);
    assert_eq!(after.nat.host_ports, 2_000..=2_999);
    assert!(!after.need_restart_after(&before) && !shared::needs_restart("nat.addresses"));
}

#[test]
fn order_of_a_connections_nat_addresses_does_not_matter() {
    let all = "['192.0.2.101', '192.0.2.102']";
    let [one, other] = [all, "['192.0.2.102', '192.0.2.101']"].map(|listed| {
        let text = partner(&format!("source_nat = {listed}\n[nat]\naddresses = {all}"));
        traffic(&text).connections[0].source_nat.clone()
    });
    assert_eq!(one, other);
}

#[test]
fn local_ts_defaults_to_the_addresses_that_the_partner_sees() {
    let maps = "map_local = ['10.8.0.0/23 -> 172.30.6.1', '10.8.0.0/24 -> 172.30.5.0/24']";
    let text = partner(&format!("{maps}\nallow = ['10.8.0.1']"));
    let connection = &traffic(&text).connections[0];
    assert_eq!(ranges(&connection.local_ts), ["172.30.5.0/24", "172.30.6.1"]);
    assert_eq!(ranges(&connection.inside_ts()), ["10.8.0.0/24", "10.8.1.0/24"]);
    assert!(!findings(&text).concat().contains("local_ts"));
}

#[test]
fn contradictory_nat_options_are_errors() {
    for (options, words) in [
        ("source_nat = 'yes'", "true or false, or a list"),
        ("source_nat = []", "empty list"),
        ("source_nat = ['192.0.2.7']", "not a NAT address"),
        ("source_nat = true\nmode = 'transport'", "transport mode"),
        ("source_nat = true\nmap_local = ['10.0.0.0/24 -> 10.1.0.1']", "many-to-one"),
        ("[nat]\naddresses = ['192.0.2.11']", "a target"),
        ("[nat]\naddresses = ['10.8.0.1']", "a service address"),
        ("[nat]\naddresses = ['224.0.0.1']", "that a host can have"),
        ("[nat]\naddresses = ['192.0.2.7', '192.0.2.7']", "used twice"),
        ("[nat]\nhost_ports = '22-9000'", "from 1024 up"),
        ("[nat]\nhost_ports = '9000-8000'", "at least 128"),
        ("map_local = ['10.0.0.0/24 -> 10.1.0.0/25']", "two prefix lengths"),
        ("map_local = ['fd00::/64 -> fd01::1']", "one IPv4 address"),
        ("map_local = ['10.0.0.0/24 -> 10.1.0.1', '10.0.0.0/25 -> 10.1.0.2']", "overlap"),
        ("map_local = ['10.0.0.0/24 -> 10.1.0.1', '10.2.0.1 -> 10.1.0.1']", "overlap"),
        ("map_local = ['10.0.0.1 -> 10.1.0.1', '10.0.0.1 -> 10.1.0.2']", "overlap"),
        ("map_local = ['10.0.0.1 -> 10.1.0.1']\nlocal_ts = ['10.0.0.1']", "outside local_ts"),
        ("map_local = ['10.0.0.1 -> 10.1.0.1']\nmode = 'transport'", "transport mode"),
    ] {
        assert_only_error(&partner(options), words);
    }
    let target = "[[target]]\nname = 'b'\naddress = 'fd00::1'\ndelivery = 'nat'";
    assert_found(&errors(&partner(target)), "target", "supports only IPv4");
    let leased = pool("p", "10.9.0.0/24", "") + "[nat]\naddresses = ['10.9.0.7']";
    assert_found(&findings(&leased), "fault", "which is a NAT address");
}

#[test]
fn every_kind_of_nat_is_refused_with_shards() {
    let found = errors(&partner(
        "source_nat = true\nmap_local = ['10.0.0.1 -> 10.1.0.1']\n[nat]\naddresses = ['192.0.2.7']\n\
         [[target]]\nname = 'b'\naddress = '192.0.2.12'\ndelivery = 'nat'\n[shards]\n\
         outside = ['198.51.100.101', '198.51.100.102']\ninside = ['192.0.2.100', '192.0.2.102']",
    ));
    for feature in ["source_nat", "map_local", "[nat]", "target \"b\": NAT delivery"] {
        assert_found(&found, feature, "more than one shard");
    }
}

#[test]
fn pool_within_the_inside_network_is_proxied_without_a_warning() {
    for (addresses, parts) in [("192.0.2.128/28", 1), ("10.9.0.0/24", 0)] {
        let text = pool("p", addresses, "");
        assert_eq!(traffic(&text).connections[0].pool.as_ref().unwrap().on_link.len(), parts);
        assert!(!findings(&text).concat().contains("inside network"));
    }
}
