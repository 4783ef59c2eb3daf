//! Tests the parsing and the checks of `[[service]]` entries.

use super::*;
use crate::shared::{Document, text_of};
use holdfast_cluster::TargetId;
use holdfast_datapath::Affinity;
use holdfast_ipsec::ServiceId;
use holdfast_member::{Backend, CheckTiming, HealthCheck, HttpCheck, ServiceConfig, ServicePolicy};

const WEB2: &str = "[[target]]\nname = 'web2'\naddress = '192.0.2.12'\nweight = 7\n";

fn service(name: &str, options: &str) -> String {
    format!("[[service]]\nname = '{name}'\ntargets = ['web1']\n{options}\n")
}

fn with_site(more: &str) -> String {
    site("a", "10.77.0.0/16") + more
}

#[test]
fn service_options_are_parsed_and_omitted_ones_are_inherited() {
    let web = "[[service]]\nname = 'web'\naddresses = ['10.8.0.9']\nprotocols = ['tcp']\n\
               ports = [443]\ntarget_port = 8443\naffinity = 'identity'\n\
               targets = [{ name = 'web1', weight = 3, backup = true }, 'web2']\n";
    let rest = service("rest", "ports = ['8005-8020', 53, '8000-8010']");
    let config = traffic(&with_site(&format!("[tunnel]\naffinity = 'peer'\n{WEB2}{web}{rest}")));
    let id = service_id("web");
    let backend = |name, weight, is_backup| {
        let target = TargetId(target_id(name));
        Backend { id: Backend::id_of(id, target), target, weight, is_backup }
    };
    let expected = ServiceConfig {
        id,
        name: "web".into(),
        addresses: vec![[10, 8, 0, 9].into()],
        protocols: vec![6],
        ports: vec![(443, 443)],
        target_port: Some(8443),
        backends: vec![backend("web1", 3, true), backend("web2", 7, false)],
        check: None,
        affinity: Affinity::Identity,
        policy: ServicePolicy::default(),
        direct: None,
    };
    assert_eq!(config.services[0], expected);
    let rest = &config.services[1];
    assert_eq!(rest.addresses, config.addresses.services().collect::<Vec<_>>());
    assert_eq!((&rest.protocols[..], rest.affinity), (&[6, 17][..], Affinity::Peer));
    assert_eq!(rest.ports, [(53, 53), (8000, 8020)]);
}

#[test]
fn check_options_are_parsed_alike_for_targets_and_services() {
    let text = "check = 'https:443/up'\ncheck_host = 'a.example'\ncheck_status = '200 - 204, 401'\n\
                check_text = 'ok'\ncheck_timeout_ms = 4000\ncheck_interval_ms = 500\n\
                check_fall = 5\ncheck_rise = 1\n";
    let kind = holdfast_member::Check::Http(HttpCheck {
        uses_tls: true,
        host: Some("a.example".into()),
        statuses: vec![(200, 204), (401, 401)],
        text: Some("ok".into()),
        ..HttpCheck::new(443, "/up")
    });
    let timing = CheckTiming { timeout_ms: Some(4_000), interval_ms: 500, fall: 5, rise: 1 };
    let expected = Some(HealthCheck { kind, timing });

    // The checks across sections would ask for a source address.
    let file = MEMBER.to_owned() + &with_site(&format!("{WEB2}{text}{}", service("web", text)));
    let origin = Origin::new(Path::new("/"));
    let config = sections::parse_with(&file, origin, |_, _, _| {}).unwrap().traffic.unwrap();
    assert_eq!((&config.targets[1].check, &config.services[0].check), (&expected, &expected));
}

#[test]
fn service_policy_is_parsed_and_cannot_need_more_targets_than_are_listed() {
    let file = |options| with_site(&service("web", options));
    let unset = ServicePolicy::default();
    for (option, expected) in [
        ("fail_open = false", ServicePolicy { fail_open: Some(false), ..unset }),
        ("min_healthy = 1", ServicePolicy { min_healthy: Some(1), ..unset }),
        ("reset_on_failure = true", ServicePolicy { reset_on_failure: true, ..unset }),
        (
            "avoid_silent_targets = true",
            ServicePolicy { avoid_silent_targets: Some(true), ..unset },
        ),
    ] {
        assert_eq!(traffic(&file(option)).services[0].policy, expected);
    }
    assert_only_error(&file("min_healthy = 2"), "needs 2 healthy targets, but lists 1");
}

#[test]
fn service_ids_are_the_fnv_hash_of_the_name_except_for_the_default_service() {
    assert_eq!(service_id("a"), ServiceId(0xaf63_dc4c_8601_ec8c));
    assert_eq!(service_id("default"), ServiceId::DEFAULT);
}

#[test]
fn backend_listed_by_a_named_service_no_longer_gets_traffic_of_the_catch_all_service() {
    let in_default = |more: &str| {
        let targets = traffic(&format!("{more}{}", with_site(""))).targets;
        targets.iter().map(|it| it.in_default_service).collect::<Vec<_>>()
    };
    let web = service("web", "");
    assert_eq!(in_default(&format!("{WEB2}{web}")), [false, true]);
    assert_eq!(in_default(&format!("default_service = true\n{WEB2}{web}")), [true, true]);
    assert_eq!(findings(&with_site(&web)), [""; 0], "only named services");
    let idle = findings(&format!("default_service = false\n{}", with_site("")));
    assert_found(&idle, "warning", "target \"web1\" is in no service");
}

#[test]
fn mistakes_in_a_service_get_one_error_that_names_them() {
    let targets = |list| format!("[[service]]\nname = 's'\ntargets = {list}\n");
    for (more, words) in [
        (service("default", ""), "reserved for the default service"),
        (service("10.0.0.1", ""), "is not a service name"),
        (
            service("s", "ports = [1]") + &service("s", "ports = [2]"),
            "service name s is used twice",
        ),
        (targets("['web9']"), "lists \"web9\", but there is no [[target]]"),
        (targets("['web1', { name = 'web1' }]"), "lists target \"web1\" twice"),
        (targets("[]"), "has no targets"),
        (targets("[{ name = 'web1', weight = 0 }]"), "weight must be an integer from 1 to 100"),
        (targets("[{ name = 'web1', spare = true }]"), "unknown option \"spare\""),
        (service("s", "ports = [65536]") + &service("t", ""), "\"65536\" is not a port"),
        (service("s", "ports = ['9-8']"), "\"9-8\" is not a port"),
        (service("s", "ports = []"), "must not be an empty list"),
        (service("s", "protocols = ['http']"), "\"http\" is not a protocol"),
        (service("s", "protocols = [132]\nports = [9]"), "supported only for tcp and udp"),
        (service("s", "ports = ['1-2']\ntarget_port = 9"), "not a single port"),
        (service("s", "check = 'tcp:80'"), "set inside.address and inside.kernel"),
        (service("s", "addresses = ['fd00::8']"), "set inside_ipv6"),
        (service("s", "addresses = ['224.0.0.5']"), "which peers cannot connect to"),
        (service("s", "addresses = ['192.0.2.100']"), "which is the inside address"),
        (service("s", "addresses = ['192.0.2.11']"), "which is target \"web1\""),
        (
            service("s", "addresses = ['10.9.0.7']") + &pool("p", "10.9.0.0/24", ""),
            "contains 10.9.0.7, which is used in service \"s\"",
        ),
    ] {
        assert_only_error(&with_site(&more), words);
    }
}

#[test]
fn services_may_overlap_only_if_one_takes_precedence() {
    let pair = |one, other| with_site(&(service("s", one) + &service("t", other)));
    let translated = "ports = [443]\ntarget_port = 8443";
    for (one, other) in [
        ("", "protocols = ['tcp']"),
        ("protocols = ['tcp']", "ports = ['1-65535']"),
        ("ports = ['1-9']", "ports = ['10-19']"),
        ("protocols = ['tcp']\nports = [53]", "protocols = [17]\nports = [53]"),
        (translated, "addresses = ['10.8.0.2']\nports = [443, 8443]"),
    ] {
        assert_eq!(errors(&pair(one, other)), [""; 0]);
    }
    for (one, other, words) in [
        ("", "addresses = ['10.8.0.1']", "\"s\" and \"t\" both match all traffic at 10.8.0.1"),
        ("protocols = ['gre', 'udp']", "protocols = [47]", "both match all gre traffic"),
        ("ports = ['1-9']", "protocols = ['udp']\nports = [9]", "both match udp port 9"),
        (translated, "ports = ['8000-9000']", "both use tcp port 8443"),
        (translated, "ports = [444]\ntarget_port = 8443", "as its target_port"),
    ] {
        assert_only_error(&pair(one, other), words);
    }
}

#[test]
fn load_balanced_service_must_not_use_a_port_that_a_port_mapping_uses_at_its_address() {
    let member = MEMBER.replace("[outside]", "mapped_ports = ['10.8.0.1:80 -> 8080']\n[outside]");
    let parse = |options| {
        Config::parse(&(member.clone() + &with_site(&service("s", options))), Path::new("/"))
    };
    for options in ["ports = [80]", "ports = ['8000-9000']", "ports = [81]\ntarget_port = 8080"] {
        assert!(parse(options).unwrap_err()[0].what.contains("the mapping 80 -> 8080"));
    }
    assert!(parse("addresses = ['10.8.0.2']\nports = [80]").is_ok());
}

#[test]
fn default_local_traffic_selectors_cover_all_service_addresses_with_few_prefixes() {
    let at = |numbers: &mut dyn Iterator<Item = u32>| -> String {
        let address = |it| Ipv4Addr::from_bits(0x0a08_0000 + it);
        numbers
            .map(|it| service(&format!("s{it}"), &format!("addresses = ['{}']", address(it))))
            .collect()
    };
    let config = traffic(&with_site(&at(&mut [1, 3, 4, 6].into_iter().chain(256..768))));
    let local_ts = config.connections[0].local_ts.iter().map(|it| it.addresses.to_string());
    assert_eq!(
        local_ts.collect::<Vec<_>>().join(" "),
        "10.8.0.1 198.51.100.100 10.8.0.3 10.8.0.4 10.8.0.6 10.8.1.0/24 10.8.2.0/24"
    );
    let scattered = at(&mut (0..254).map(|it| it * 2));
    assert_only_error(&with_site(&scattered), "needs 256 prefixes");
    let explicit = connection("a", "remote_ts = ['10.77.0.0/16']\nlocal_ts = ['10.8.0.0/16']");
    assert_eq!(errors(&(explicit + &scattered)), [""; 0]);
}

#[test]
fn config_check_accepts_a_vpn_address_pool_once_a_service_has_an_address_other_than_the_vip() {
    let member = MEMBER.replace("\"10.8.0.1\", ", "") + &pool("p", "10.9.0.0/24", "");
    let warnings =
        |more: &str| Config::parse(&(member.clone() + more), Path::new("/")).unwrap().warnings;
    assert_found(&described(&warnings("")), "fault", "cannot reach any service");
    assert_eq!(warnings(&service("s", "addresses = ['10.8.0.1']")), []);
}

#[test]
fn limits_on_services_and_their_targets_are_enforced() {
    let many = |count: usize, targets: &str| -> String {
        let entry =
            |it| format!("[[service]]\nname = 's{it}'\nports = [{it}]\ntargets = [{targets}]\n");
        (1..=count).map(entry).collect()
    };
    assert_eq!(traffic(&with_site(&many(1_024, "'web1'"))).services.len(), 1_024);
    assert_only_error(&with_site(&many(1_025, "'web1'")), "1025 [[service]] entries");
    let target = |it| format!("[[target]]\nname = 't{it}'\naddress = '192.0.2.2{it}'\n");
    let five = (0..5).map(target).collect::<String>() + &many(820, "'t0', 't1', 't2', 't3', 't4'");
    assert_only_error(&with_site(&five), "4100 entries in their lists of targets");
}

#[test]
fn service_with_backends_as_toml_subtables_is_replicated_with_one_line_per_option() {
    let web = "[[service]]\nname = 'web'\n[[service.targets]]\nname = 'web1'\nweight = 3\n";
    let document = Document::parse(&format!("{MEMBER}{}", with_site(web)), Path::new("/")).unwrap();
    assert_eq!(text_of(&document.settings()["service.web"]).lines().count(), 2);
    let config = document.config(document.settings()).unwrap();
    assert_eq!(config.expect_traffic().services[0].backends[0].weight, 3);
}

#[test]
fn services_share_an_address_and_a_target_port_only_with_nat_delivery() {
    let pair = |targets: &str, options: &str| {
        with_site(&format!(
            "{WEB2}delivery = 'nat'\n\
             [[service]]\nname = 's'\ntargets = ['web2']\nports = [5000]\ntarget_port = 5432\n\
             [[service]]\nname = 't'\ntargets = [{targets}]\n{options}\n"
        ))
    };

    for options in ["ports = [5001]\ntarget_port = 5432", "ports = [5432]"] {
        assert_eq!(errors(&pair("'web2'", options)), [""; 0]);
        assert_only_error(&pair("'web1', 'web2'", options), "both use tcp port 5432");
    }
    assert_only_error(&pair("'web2'", "ports = ['5432-5433']"), "both use tcp port 5432");
    assert_only_error(&pair("'web2'", "ports = [5000]\ntarget_port = 5432"), "both match");
}
