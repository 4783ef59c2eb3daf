//! Tests the options with which a service admits clients outside tunnels.

use super::*;
use holdfast_member::DirectConfig;

const OFFICE: &str = "direct_from = ['192.0.2.0/24']";
const WEB: &str = "addresses = ['192.0.2.101']\nports = [443]";
const NAT: &str = "direct_nat = '192.0.2.102'";

/// The file of a member with one network, up to the options of its `[addresses]`.
const ONE_NETWORK: &str = "
member = { id = 1, data_dir = 'data' }
cluster = { ca = 'ca', certificate = 'pem', key = 'key', member = [{ id = 1, address = '127.0.0.1:7000' }] }
outside = { device = 'eth0', address = '192.0.2.10' }
targets = { listen = '127.0.0.1:7001' }
[addresses]
outside_prefix = '192.0.2.0/24'
outside_gateway = '192.0.2.1'
";
const FLOATING: &str = "common = '192.0.2.100'";

/// Returns a partner, and a service whose only target has this delivery.
fn shop(delivery: &str, options: &[&str]) -> String {
    format!(
        "{}local_ts = ['0.0.0.0/0']\n\
         [[target]]\nname = 'shop1'\naddress = '192.0.2.41'\ndelivery = '{delivery}'\n\
         [[service]]\nname = 'shop'\ntargets = ['shop1']\n{}\n",
        site("a", "10.77.0.0/16"),
        options.join("\n")
    )
}

fn errors_on_one_network(addresses: &str, more: &str) -> Vec<String> {
    let problems = Config::parse(&format!("{ONE_NETWORK}{addresses}\n{more}"), Path::new("/"));
    problems.err().into_iter().flatten().map(|it| it.what).collect()
}

#[test]
fn service_admits_direct_clients_only_with_direct_from() {
    let direct = |more: &str| traffic(more).services.remove(0).direct;
    let office = holdfast_datapath::Prefix { address: [192, 0, 2, 0].into(), length: 24 };

    assert_eq!(direct(&shop("nat", &[WEB])), None);
    assert_eq!(direct(&shop("nat", &[WEB, "direct_from = []"])), None);
    assert_eq!(
        direct(&shop("nat", &[WEB, OFFICE, NAT])),
        Some(DirectConfig { from: vec![office], nat: Some([192, 0, 2, 102].into()) })
    );

    for more in [
        shop("nat", &[WEB, "direct_from = ['10.0.0.0/8']", NAT]),
        shop("nat", &[WEB, OFFICE, NAT, "target_port = 8443"]),
        shop("clear", &[WEB, "direct_from = ['0.0.0.0/0']"]),
        shop("clear", &["addresses = ['198.51.100.100', '203.0.113.5']\nports = [8443]", OFFICE]),
    ] {
        assert_eq!(findings(&more), [""; 0], "{more}");
    }
}

#[test]
fn direct_clients_that_cannot_be_served_are_refused_with_the_reason() {
    let at = |address: &str| format!("addresses = ['{address}']\nports = [443]");
    let nat = |address: &str| shop("nat", &[WEB, OFFICE, &format!("direct_nat = '{address}'")]);
    for (more, words) in [
        (shop("clear", &[WEB, "direct_from = ['192.0.2.7/24']"]), "did you mean 192.0.2.0/24?"),
        (shop("clear", &[WEB, OFFICE, "protocols = ['udp']"]), "can use only TCP"),
        (shop("clear", &["addresses = ['192.0.2.101']", OFFICE]), "but no ports"),
        (shop("clear", &[WEB, OFFICE, "target_port = 8443"]), "undo target_port"),
        (shop("clear", &[&at("192.0.2.255"), OFFICE]), "broadcast address"),
        (shop("clear", &[&at("10.99.0.2"), OFFICE]), "which is member 2"),
        (shop("nat", &[WEB, OFFICE]), "direct_nat is not set"),
        (shop("nat", &[WEB, "direct_from = ['10.0.0.0/7']", NAT]), "wider than a /8"),
        (shop("nat", &[WEB, "direct_from = ['fd00::/64']", NAT]), "supports only IPv4"),
        (nat("224.0.0.1"), "not an address that a host can have"),
        (nat("192.0.2.100"), "which is the inside address"),
        (nat("192.0.2.101"), "which is a service address"),
        (nat("192.0.2.41"), "which is target \"shop1\""),
        (nat("192.0.2.102") + "[nat]\naddresses = ['192.0.2.102']\n", "which is a NAT address"),
    ] {
        assert_only_error(&more, words);
    }
}

#[test]
fn direct_clients_on_one_network_need_an_address_and_a_delivery_that_fail_over() {
    let at = |address: &str, port: u16| format!("addresses = ['{address}']\nports = [{port}]");
    let floating = |port| shop("nat", &[&at("192.0.2.100", port), OFFICE, NAT]);
    let (hook, probe) =
        (format!("{FLOATING}\nmoved_by = 'hook'"), format!("{FLOATING}\nmoved_by = 'probe'"));
    let (translated, marked) = (shop("nat", &[WEB, OFFICE, NAT]), shop("gue", &[WEB, OFFICE]));

    for (addresses, more) in [
        (FLOATING, floating(443)),
        (FLOATING, floating(8443) + "[nat]\naddresses = ['192.0.2.103']\n"),
        (FLOATING, marked.clone()),
        (hook.as_str(), translated.clone()),
        ("common = '192.0.2.10'", translated.clone()),
    ] {
        assert_eq!(errors_on_one_network(addresses, &more), [""; 0], "{more}");
    }

    for (addresses, more, words) in [
        (FLOATING, floating(8443), "the peers' NAT"),
        (FLOATING, floating(179), "the gateway itself uses"),
        (FLOATING, shop("clear", &[&at("192.0.2.100", 443), OFFICE]), "its next hop"),
        (FLOATING, marked.replace("192.0.2.41", "10.50.0.41"), "it is behind a router"),
        (FLOATING, marked.replace("delivery =", "member = 2\ndelivery ="), "a member's host"),
        (hook.as_str(), marked, "with moved_by = \"hook\""),
        (probe.as_str(), translated, "the cloud's load balancer"),
        (
            "common = '192.0.2.10'",
            shop("nat", &[&at("192.0.2.10", 443), OFFICE, NAT]),
            "cannot fail over",
        ),
    ] {
        let errors = errors_on_one_network(addresses, &more);
        assert!(errors.iter().any(|it| it.contains(words)), "{words:?}: {errors:#?}");
    }
}

#[test]
fn direct_options_without_an_effect_are_warnings_and_a_pool_may_not_have_the_nat_address() {
    let routed = "direct_nat = '10.9.0.7'";
    for (more, kind, words) in [
        (shop("nat", &[WEB, NAT]), "warning", "no effect without direct_from"),
        (shop("clear", &[WEB, OFFICE, NAT]), "warning", "no target with NAT delivery"),
        (shop("clear", &[WEB, "direct_from = ['::/0']"]), "warning", "no address of that IP"),
        (
            shop("nat", &[WEB, OFFICE, routed]) + &pool("p", "10.9.0.0/24", ""),
            "fault",
            "which is a NAT address for direct clients",
        ),
    ] {
        assert_found(&findings(&more), kind, words);
    }
}

#[test]
fn services_share_a_limited_number_of_addresses_for_direct_clients() {
    let services = |count: u8, addresses: fn(u8) -> (u8, u8)| {
        let service = |number: u8| {
            let (address, nat) = addresses(number);
            format!(
                "[[service]]\nname = 's{number}'\ntargets = ['shop1']\nports = [{number}]\n\
                 addresses = ['10.200.0.{address}']\n{OFFICE}\ndirect_nat = '10.201.0.{nat}'\n"
            )
        };
        shop("nat", &[WEB]) + &(1..=count).map(service).collect::<String>()
    };

    assert_eq!(errors(&services(31, |it| (it, 1))), [""; 0]);
    assert_only_error(&services(32, |it| (it, 1)), "33 different service and NAT addresses");
    assert_eq!(errors(&services(8, |it| (1, it))), [""; 0]);
    assert_only_error(&services(9, |it| (1, it)), "9 different NAT addresses");
}
