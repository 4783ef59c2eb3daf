//! Tests the parsing and the checks of `allow` and `map_remote`.

use super::*;
use holdfast_ipsec::{AccessRule, PacketFilter, ServiceId, TrafficSelector};

const WEB: &str = "[[service]]\nname = 'web'\naddresses = ['10.8.0.9']\ntargets = ['web1']\n";

fn allowing(rules: &str, local_ts: &str) -> String {
    connection("a", &format!("remote_ts = ['10.77.0.0/16']\nallow = [{rules}]\n{local_ts}")) + WEB
}

fn partner(name: &str, to: &str, options: &str) -> String {
    let map = format!("map_remote = ['192.168.1.0/24 -> {to}']");
    connection(name, &format!("remote_ts = ['192.168.1.0/24']\n{map}\n{options}"))
}

#[test]
fn access_rules_name_services_and_networks_with_protocols_and_ports() {
    let rules = "'web', 'default', '192.0.2.50 tcp:22,5000-5010', '10.0.0.0/8 47', 'fd00::/64 icmp', '0.0.0.0/0'";
    let network = |text, protocol, ports| {
        let addresses = prefix::addresses(text).unwrap();
        AccessRule::Network(TrafficSelector { protocol, ports, addresses })
    };
    let expected = [
        AccessRule::Service(service_id("web")),
        AccessRule::Service(ServiceId::DEFAULT),
        network("192.0.2.50", 6, (22, 22)),
        network("192.0.2.50", 6, (5000, 5010)),
        network("10.0.0.0/8", 47, TrafficSelector::ANY_PORT),
        network("fd00::/64", 58, TrafficSelector::ANY_PORT),
        network("0.0.0.0/0", 0, TrafficSelector::ANY_PORT),
    ];
    let parsed = |text: &str| traffic(text).connections[0].allow.as_deref().map(<[_]>::to_vec);
    assert_eq!(parsed(&allowing(rules, "")), Some(expected.to_vec()));
    assert_eq!(parsed(&allowing("", "")), Some(Vec::new()));
    assert_eq!(parsed(&site("a", "10.77.0.0/16")), None);
}

#[test]
fn access_rules_keep_their_order_and_take_deny_source_ports_and_established() {
    let rules = "'deny web', 'DENY 10.0.0.0/8', '192.0.2.7 tcp:22 from:1,5-9 established', 'web'";
    let network = |text| TrafficSelector::any_of(prefix::addresses(text).unwrap());
    let destination = TrafficSelector { protocol: 6, ports: (22, 22), ..network("192.0.2.7") };
    let replies = |source_ports| {
        let filter = PacketFilter { denies: false, destination, source_ports, established: true };
        AccessRule::Filter(filter)
    };
    let expected = [
        AccessRule::DenyService(service_id("web")),
        PacketFilter { denies: true, ..PacketFilter::allowing(network("10.0.0.0/8")) }.into(),
        replies((1, 1)),
        replies((5, 9)),
        AccessRule::Service(service_id("web")),
    ];
    assert_eq!(traffic(&allowing(rules, "")).connections[0].allow.as_deref(), Some(&expected[..]));
    let named_deny = allowing("'deny'", "").replace("name = 'web'", "name = 'deny'");
    let expected = [AccessRule::Service(service_id("deny"))];
    assert_eq!(traffic(&named_deny).connections[0].allow.as_deref(), Some(&expected[..]));
}

#[test]
fn access_rule_that_earlier_rules_hide_and_list_that_only_denies_get_a_warning() {
    let found = |rules| findings(&allowing(rules, "local_ts = ['0.0.0.0/0']"));
    for (rules, words) in [
        ("'0.0.0.0/0', 'deny 10.0.0.0/8'", "denies 10.0.0.0/8 without effect"),
        (
            "'deny 10.0.0.0/9', 'deny 10.128.0.0/9', '10.0.0.0/8 udp'",
            "allows udp to 10.0.0.0/8 with",
        ),
        ("'10.0.0.1 tcp:1-22,23-99', 'deny 10.0.0.1 tcp:20-30'", "on ports 20-30 without effect"),
        ("'deny 10.0.0.1 tcp', '10.0.0.1 tcp established'", "allows tcp to 10.0.0.1 without"),
        ("'deny 10.0.0.0/8', 'web'", "allows service \"web\" without effect"),
        ("'web', 'deny web'", "denies service \"web\" without effect"),
        ("'deny web', 'deny 10.0.0.0/8'", "has only deny entries"),
    ] {
        assert_found(&found(rules), "warning", words);
    }
    for rules in [
        "'10.0.0.53 udp:53', 'deny 10.0.0.0/8', 'deny fd00::/8', '0.0.0.0/0'",
        "'10.0.0.1 tcp established', '10.0.0.1 tcp from:20', 'deny 10.0.0.1 tcp', '10.0.0.1'",
        "'deny 10.0.0.0/9', 'deny 10.192.0.0/10', '10.0.0.0/8'",
        "'deny 10.8.0.9 tcp:22', 'web', 'deny ::/0', '0.0.0.0/0'",
        "",
    ] {
        assert_eq!(found(rules), [""; 0], "{rules}");
    }
}

#[test]
fn dns_server_of_a_pool_that_the_access_rules_deny_gets_a_warning() {
    let found = |server: &str, rules: &str| {
        let pool = pool("p", "10.9.0.0/24", &format!("dns = ['{server}']"));
        findings(&format!("{pool}local_ts = ['10.8.0.0/16']\nallow = [{rules}]\n{WEB}"))
    };
    for (server, rules) in [
        ("10.8.0.9", "'default'"),
        ("10.8.0.1", "'web', '10.8.0.1 tcp:53'"),
        ("10.8.0.9", "'deny web', '0.0.0.0/0'"),
    ] {
        assert_found(&found(server, rules), "warning", &format!("the DNS server {server}, which"));
    }
    for (server, rules) in [
        ("10.8.0.9", "'web'"),
        ("10.8.0.1", "'default'"),
        ("10.8.0.1", "'10.8.0.1 udp:53'"),
        ("203.0.113.53", "'web'"),
    ] {
        assert!(!found(server, rules).concat().contains("allow"), "{server}, {rules}");
    }
}

#[test]
fn mistakes_in_access_rules_get_one_error_that_names_them() {
    for (rules, words) in [
        ("'wbe'", "allow lists \"wbe\", but there is no [[service]]"),
        ("'web tcp:80'", "is not a service name or a network"),
        ("'10.0.0.0/8 tcp 22'", "is not a service name or a network"),
        ("'10.0.0.1/8'", "did you mean 10.0.0.0/8?"),
        ("'10.0.0.1:22'", "write \"10.0.0.1 tcp:22\" or"),
        ("'10.0.0.1 ssh'", "\"ssh\" is not a protocol"),
        ("'10.0.0.1 0'", "\"0\" is not a protocol"),
        ("'10.0.0.1 tcp:'", "is not a port"),
        ("'10.0.0.1 icmp:8'", "supported only for tcp and udp"),
        ("'deny wbe'", "allow lists \"wbe\", but there is no [[service]]"),
        ("'deny all'", "write \"0.0.0.0/0\" and"),
        ("'deny', '10.0.0.0/8'", "add what to deny to the same entry"),
        ("'established'", "add the network, as in"),
        ("'deny 10.0.0.1:22'", "write \"deny 10.0.0.1 tcp:22\" or"),
        ("'!10.0.0.0/8'", "to deny, begin the entry with"),
        ("'deny:10.0.0.0/8'", "to deny, begin the entry with"),
        ("'block 10.0.0.0/8'", "to deny, begin the entry with"),
        ("'10.0.0.0/8 deny'", "to deny, begin the entry with"),
        ("'permit 10.0.0.0/8'", "leave out \"permit\""),
        ("'web established'", "a service takes no conditions"),
        ("'deny tcp 10.0.0.0/8'", "a network comes before its protocol"),
        ("'10.0.0.1 established'", "write \"10.0.0.1 tcp established\""),
        ("'10.0.0.1 udp established'", "established, which needs tcp"),
        ("'10.0.0.1 tcp:established'", "such as \"10.0.0.0/8 tcp:22,443\" or"),
        ("'10.0.0.1 established tcp'", "write NETWORK [PROTOCOL"),
        ("'10.0.0.1 from:53'", "has source ports but no protocol"),
        ("'10.0.0.1 icmp from:53'", "supported only for tcp and udp"),
        ("'10.0.0.1 udp from 53'", "write the peer's source ports once"),
        ("'10.0.0.1 udp sport:53'", "write the peer's source ports once"),
        ("'10.0.0.1 udp from:53 from:54'", "write the peer's source ports once"),
        ("'10.0.0.1 udp from:10.0.0.2'", "is not a port"),
        ("'deny\t10.0.0.1'", "separate its words with spaces"),
        (format!("'10.0.0.1 udp:{0}1 from:{0}1'", "1,".repeat(39)).as_str(), "has 1600 rules"),
        ("'web',".repeat(1_025).as_str(), "allow has 1025 rules, but at most 1024"),
    ] {
        assert_only_error(&allowing(rules, ""), words);
    }
}

#[test]
fn access_rule_outside_local_ts_gets_a_warning() {
    assert_eq!(findings(&allowing("'web', 'default', '10.0.0.0/8 udp'", "")), [""; 0]);
    let host = findings(&allowing("'web', '192.0.2.50 tcp:22'", ""));
    assert_found(&host, "warning", "allows tcp to 192.0.2.50, which its peers cannot reach");
    let service = findings(&allowing("'default', 'web'", "local_ts = ['10.8.0.1']"));
    assert_found(&service, "warning", "allows service \"web\", which");
}

#[test]
fn peers_with_the_same_subnet_and_different_nat_prefixes_get_no_config_warning() {
    let partners = partner("a", "10.201.1.0/24", "") + &partner("b", "10.201.2.0/24", "");
    assert_eq!(findings(&(partners.clone() + &site("c", "192.168.0.0/16"))), [""; 0]);
    let maps = &traffic(&partners).connections[1].prefix_maps;
    assert_eq!(maps[0].to_mapped([192, 168, 1, 7].into()), Some([10, 201, 2, 7].into()));
    let like_inside =
        "remote_ts = ['192.0.2.0/24']\nmap_remote = ['192.0.2.0/24 -> 10.201.1.0/24']";
    assert_eq!(findings(&connection("a", like_inside)), [""; 0]);
}

#[test]
fn backup_tunnel_with_another_nat_prefix_than_its_primary_gets_a_config_warning() {
    let with_backup = |to| partner("a", "10.201.1.0/24", "") + &partner("b", to, "metric = 10");
    assert_eq!(findings(&with_backup("10.201.1.0/24")), [""; 0]);
    assert_found(&findings(&with_backup("10.201.2.0/24")), "warning", "which has no effect");
}

#[test]
fn each_invalid_or_overlapping_nat_prefix_mapping_gets_one_specific_config_error() {
    let maps =
        |list| connection("a", &format!("remote_ts = ['192.168.0.0/16']\nmap_remote = [{list}]"));
    let first = partner("a", "10.201.1.0/24", "");
    for (more, words) in [
        (maps("'192.168.1.0/24'"), "is not a mapping such as"),
        (partner("a", "10.201.0.0/23", ""), "has two prefix lengths"),
        (partner("a", "fd00::/120", ""), "mixes IPv4 and IPv6"),
        (partner("a", "224.0.1.0/24", ""), "addresses that hosts cannot have"),
        (maps("'172.16.1.0/24 -> 10.201.1.0/24'"), "172.16.1.0/24 in map_remote is not within"),
        (partner("a", "10.201.1.0/24", "mode = 'transport'"), "with transport mode"),
        (pool("p", "10.9.0.0/24", "") + "map_remote = ['10.9.0.1 -> 10.7.0.1']", "with pool"),
        (
            maps("'192.168.1.0/24 -> 10.201.1.0/24', '192.168.1.9 -> 10.202.0.1'"),
            "192.168.1.0/24 and 192.168.1.9 overlap",
        ),
        (
            maps("'192.168.1.0/24 -> 10.201.1.0/24', '192.168.2.9 -> 10.201.1.1'"),
            "10.201.1.0/24 and 10.201.1.1 overlap",
        ),
        (maps("'192.168.1.0/24 -> 192.168.2.0/24'"), "which the peer may also use itself"),
        (partner("a", "192.0.2.0/24", ""), "overlaps the inside network 192.0.2.0/24"),
        (partner("a", "10.8.0.0/24", ""), "contains 10.8.0.1, which is a service address"),
        (first.clone() + &site("b", "10.201.0.0/16"), "which connection \"b\" also uses"),
        (first.clone() + &pool("p", "10.201.1.64/26", ""), "which pool \"p\" also uses"),
    ] {
        assert_only_error(&more, words);
    }
    let copied = errors(&(first.clone() + &partner("b", "10.201.1.0/24", "")));
    assert_found(&copied, "connection \"b\"", "10.201.1.0/24, which connection \"a\" also uses");
    assert_eq!(errors(&(first + &site("b", "0.0.0.0/0"))), [""; 0]);
    let swapped = "'192.168.1.0/24 -> 192.168.2.0/24', '192.168.2.0/24 -> 192.168.1.0/24'";
    assert_eq!(errors(&maps(swapped)), [""; 0]);
}

#[test]
fn config_check_says_what_happens_to_peers_outside_allowed_sources() {
    let entry = |name: &str, options: &str| {
        format!(
            "[[connection]]\nname = '{name}'\npsk = 'one key for all of these peers'\n\
             remote_ts = ['10.77.0.0/16']\n{options}\n"
        )
    };
    let about = |entries: &[String]| {
        let mut found = findings(&entries.concat());
        found.retain(|it| it.contains("outside its allowed_sources"));
        found
    };
    let office = "allowed_sources = ['203.0.113.0/24']";
    let carl = entry("carl", &format!("remote_id = 'carl'\n{office}"));
    assert_eq!(about(&[entry("all", ""), carl.clone()]), [""; 0]);
    assert_eq!(about(&[entry("all", office), carl.clone()]), [""; 0]);
    assert_eq!(about(&[entry("all", ""), carl, entry("home", "remote_id = 'carl'")]), [""; 0]);
    let found = about(&[entry("all", ""), entry("guests", &format!("{office}\nallow = []"))]);
    assert!(matches!(&found[..], [it] if it.contains("may allow them more")), "{found:?}");
    assert_eq!(about(&[entry("all", "allow = []"), entry("office", office)]), [""; 0]);
}

#[test]
fn dns_server_at_the_members_own_inside_address_gets_a_warning() {
    let member = MEMBER.replace("[inside]\n", "[inside]\naddress = '192.0.2.7'\n");
    let text = member + &pool("p", "10.9.0.0/24", "dns = ['192.0.2.7']");
    let found = described(&Config::parse(&text, Path::new("/")).unwrap().warnings);
    assert_found(&found, "warning", "cannot reach a member's own inside address");
}

#[test]
fn config_check_names_every_connection_that_loses_addresses_to_a_narrower_one() {
    let sites = site("all", "10.64.0.0/12") + &site("wide", "10.77.0.0/16");
    let found = findings(&(sites + &site("partner", "10.77.4.0/24")));
    for wide in ["all", "wide"] {
        assert_found(&found, "warning", &format!("peers of {wide:?} cannot use addresses"));
    }
    let found = findings(&(site("a", "10.77.0.0/24") + &pool("p", "10.77.0.250-10.77.1.9", "")));
    assert_found(&found, "warning", "overlaps 10.77.0.0/24 of connection \"a\"");
}

#[test]
fn config_check_warns_of_equal_networks_only_if_they_take_each_others_traffic() {
    let second = |options: &str| {
        let b = connection("b", &format!("remote_ts = ['10.77.0.0/24']\n{options}"));
        findings(&(site("a", "10.77.0.0/24") + &b))
    };
    assert_found(&second(""), "warning", "\"a\" and \"b\" have the same remote network");
    for harmless in [
        "metric = 1",
        "map_remote = ['10.77.0.0/24 -> 10.201.0.0/24']",
        "local_ts = ['10.6.0.0/24']",
    ] {
        assert!(!second(harmless).concat().contains("same remote network"), "{harmless}");
    }
}

#[test]
fn pool_ranks_by_its_written_prefix_although_it_leases_fewer_addresses() {
    let text = site("a", "10.77.0.0/24") + &pool("p", "10.77.0.0/24", "");
    for connection in traffic(&text).connections {
        let widths: Vec<_> = connection.remote_ranges().map(|(_, width)| width).collect();
        assert_eq!(widths, [255], "{}", connection.name);
    }
    // A shard has only a part of the pool.
    let mut shard = traffic(&text).connections.remove(1);
    shard.remote_ts = vec![TrafficSelector::prefix([10, 77, 0, 64].into(), 26)];
    assert_eq!(shard.remote_ranges().next().map(|(_, width)| width), Some(255));
}
