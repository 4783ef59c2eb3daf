//! Tests that `config check` finds what keeps a member from starting or a connection from working.

mod access;
mod direct;
mod nat;
mod networks;
mod ports;
mod routing;
mod services;

use super::*;
use holdfast_ike::testing::certificates::{CA, GATEWAY_RSA};

/// A member's file without connections. It uses null devices, which are available on every machine.
const MEMBER: &str = include_str!("check_tests/member.toml");

fn connection(name: &str, options: &str) -> String {
    format!(
        "[[connection]]\nname = \"{name}\"\nremote_id = \"{name}\"\npsk = \"key of {name}\"\n{options}\n"
    )
}

fn site(name: &str, network: &str) -> String {
    connection(name, &format!("remote_ts = [\"{network}\"]"))
}

fn pool(name: &str, addresses: &str, options: &str) -> String {
    let pool = format!("[[pool]]\nname = \"{name}\"\naddresses = [\"{addresses}\"]\n{options}\n");
    pool + &connection(name, &format!("pool = \"{name}\""))
}

fn certificates() -> String {
    format!(
        "[[credential]]\nname = \"gateway\"\ncertificate = '''\n{GATEWAY_RSA}'''\nkey = '''\n{GATEWAY_RSA}'''\n\
         [[ca]]\nname = \"company\"\ncertificate = '''\n{CA}'''\n"
    )
}

fn described(findings: &[Warning]) -> Vec<String> {
    let kind = |it: &Warning| if it.is_fault { "fault" } else { "warning" };
    findings.iter().map(|it| format!("{}: {}", kind(it), it.problem.what)).collect()
}

/// Appends `more` to the test configuration file, and returns the resulting warnings and non-fatal
/// faults. Panics on an error that would keep the member from starting.
fn findings(more: &str) -> Vec<String> {
    described(&Config::parse(&format!("{MEMBER}{more}"), Path::new("/")).unwrap().warnings)
}

#[track_caller]
fn assert_found(found: &[String], kind: &str, words: &str) {
    let fits = |it: &String| it.starts_with(kind) && it.contains(words);
    assert!(found.iter().any(fits), "no {kind} with {words:?} in {found:#?}");
}

/// Appends `more` to the test configuration file, and returns the resulting errors, each with its
/// suggested fix.
fn errors(more: &str) -> Vec<String> {
    let problems = Config::parse(&format!("{MEMBER}{more}"), Path::new("/")).err();
    problems.iter().flatten().map(|it| format!("{}; {}", it.what, it.remedy)).collect()
}

#[track_caller]
fn assert_only_error(more: &str, words: &str) {
    let errors = errors(more);
    assert!(matches!(&errors[..], [only] if only.contains(words)), "{words:?}: {errors:#?}");
}

fn traffic(more: &str) -> Traffic {
    Config::parse(&format!("{MEMBER}{more}"), Path::new("/")).unwrap().traffic.unwrap()
}

#[test]
fn replicated_settings_are_not_checked_against_other_members_entries_in_the_file() {
    let text = format!("{MEMBER}{}", pool("p", "10.99.0.2/31", ""));
    assert_found(&findings(&text[MEMBER.len()..]), "fault", "which is member 2");
    let document = shared::Document::parse(&text, Path::new("/")).unwrap();
    assert_eq!(document.config(document.settings()).unwrap().warnings, []);
}

#[test]
fn config_check_reports_address_pools_that_overlap_cluster_hosts_or_each_other() {
    let fixed = |address| format!("fixed = {{ ann = \"{address}\" }}");
    let first = pool("p", "10.9.0.0/24", "");
    for (more, kind, words) in [
        (pool("p", "192.0.2.0/28", ""), "fault", "192.0.2.11, which is target \"web1\""),
        (pool("p", "198.51.100.0/28", ""), "fault", "which is the outside gateway"),
        (pool("p", "10.99.0.0/24", ""), "fault", "which is member 2"),
        (pool("p", "10.98.0.0/24", ""), "fault", "which is a RADIUS server"),
        (pool("p", "10.9.0.0/24", &fixed("10.8.0.1")), "fault", "which is a service address"),
        (pool("p", "10.9.0.0/24", "dns = [\"10.9.0.1\"]"), "fault", "its own DNS server"),
        (pool("p", "198.51.100.128/26", ""), "warning", "of the outside network 198.51.100.0/24"),
        (pool("p", "198.51.100.128/26", ""), "warning", "of the outside network"),
        (first.clone() + &pool("q", "10.9.0.0/24", ""), "warning", "\"q\" overlaps pool \"p\""),
        (
            first.clone() + &pool("q", "10.9.0.0/24\", \"10.9.5.0/24", ""),
            "warning",
            "overlaps pool",
        ),
        (first.clone() + &pool("q", "10.9.0.254-10.9.1.9", ""), "warning", "in 10.9.0.254"),
        (first.clone() + &pool("q", "10.9.1.0/24", &fixed("10.9.0.7")), "fault", "in 10.9.0.7"),
        (first.clone() + &pool("q", "10.9.0.0/25", &fixed("10.9.0.7")), "fault", "in 10.9.0.7,"),
        (
            pool("q", "10.9.0.0/16", "reserved = [\"10.9.0.9/32\"]") + &first,
            "fault",
            "in 10.9.0.9,",
        ),
        (pool("p", "10.99.0.0/24", "reserved = [\"10.99.0.2/32\"]"), "fault", "which is member 3"),
        (
            pool(
                "p",
                "10.98.0.0/24",
                &format!("reserved = [\"10.98.0.0/27\"]\n{}", fixed("10.98.0.20")),
            ),
            "fault",
            "a RADIUS server",
        ),
        (first + "[[pool]]\nname = \"p\"\naddresses = [\"10.7.0.0/24\"]", "fault", "two [[pool]]"),
    ] {
        let found = findings(&more);
        assert_found(&found, kind, words);
        assert!(kind == "fault" || found.len() == 1, "{found:?}");
    }
}

#[test]
fn config_check_reports_traffic_selectors_that_overlap_cluster_hosts_or_networks() {
    for (network, kind, words) in [
        ("192.0.2.0/24", "fault", "remote_ts 192.0.2.0/24 contains 192.0.2.11"),
        ("10.8.0.1/32", "fault", "which is a service address"),
        ("198.51.100.1/32", "warning", "which is the outside gateway"),
        ("10.98.0.20/32", "warning", "which is a RADIUS server"),
        ("10.0.0.0/8", "warning", "which is a service address"),
        ("10.99.0.0/24", "warning", "which is member 2"),
        ("192.0.2.128/26", "warning", "overlaps the inside network"),
        ("198.51.100.128/26", "warning", "overlaps the outside network"),
    ] {
        assert_found(&findings(&site("a", network)), kind, words);
    }
}

#[test]
fn config_check_accepts_typical_address_pools_and_traffic_selectors() {
    for more in [
        site("a", "0.0.0.0/0"),
        pool("p", "10.98.0.0/24", "dns = [\"10.98.0.1\"]\nreserved = [\"10.98.0.0/27\"]"),
        pool("p", "10.9.0.7/32", "") + "remote_addresses = [\"203.0.113.9\"]\nstart = \"now\"",
        site("a", "198.51.100.77/32"),
        connection("a", "local_ts = [\"0.0.0.0/0\"]\nremote_ts = [\"0.0.0.0/1\", \"128.0.0.0/1\"]"),
        connection("a", "mode = \"transport\"\nremote_ts = [\"198.51.100.0/24\"]"),
        pool("p", "10.9.0.0/24", "") + &connection("b", "pool = \"p\""),
        pool("p", "10.9.0.0/24", "") + &pool("q", "10.9.1.0/24", ""),
    ] {
        assert_eq!(findings(&more), [""; 0], "{more}");
    }
}

#[test]
fn config_check_reports_ike_connections_that_cannot_work() {
    let with =
        |options: &str| connection("a", &format!("remote_ts = [\"10.7.0.0/24\"]\n{options}"));
    let initiated = "remote_addresses = [\"203.0.113.9\"]\nstart = \"now\"\n";
    let unnamed = with(&format!("{initiated}auth = \"certificate\"")).replace("remote_id", "#");
    for (more, kind, words) in [
        (with(&format!("{initiated}auth = \"eap\"")), "fault", "only the peer can initiate"),
        (pool("p", "10.9.0.0/24", "") + initiated, "fault", "gets an address from a pool"),
        (certificates() + &unnamed, "warning", "has remote_addresses but no remote_id"),
        (with("esp_proposals = []"), "fault", "an empty list of proposals"),
        (with("local_ts = [\"10.6.0.0/24\"]"), "warning", "no address to which packets are"),
        (site(&"n".repeat(256), "10.7.0.0/24"), "fault", "more than 255 bytes"),
        (with("[targets]\nlisten = \"0.0.0.0:7000\""), "fault", "listens for other members"),
    ] {
        assert_found(&findings(&more), kind, words);
    }
}

#[test]
fn names_and_identities_work_at_their_maximum_length_and_one_more_byte_is_a_fault() {
    let codes = |[name, remote, local]: [usize; 3]| {
        let [name, remote, local] = [name, remote, local].map(|length| "n".repeat(length));
        let text = format!(
            "{MEMBER}[[connection]]\nname = '{name}'\nremote_id = '{remote}'\nlocal_id = '{local}'\n\
             psk = 'a key of some length'\nremote_ts = ['10.7.0.0/24']\n"
        );
        let warnings = Config::parse(&text, Path::new("/")).unwrap().warnings;
        Vec::from_iter(warnings.iter().filter(|it| it.is_fault).map(|it| it.code))
    };
    assert_eq!(codes([255, 1_024, 1_024]), Vec::<Check>::new());
    for lengths in [[256, 9, 9], [9, 1_025, 9], [9, 9, 1_025]] {
        assert_eq!(codes(lengths), [Check::ValueTooLong], "{lengths:?}");
    }
}

#[test]
fn config_check_fails_on_a_shadowed_connection_and_warns_if_an_upgrade_changes_a_peers_match() {
    let people = |name: &str, options: &str| {
        let network = "remote_ts = [\"10.7.0.0/24\"]";
        format!("[[connection]]\nname = \"{name}\"\nauth = \"radius\"\n{network}\n{options}\n")
    };
    let admins = certificates() + &people("admins", "");
    let found = findings(&format!("{admins}{}", people("guests", "")));
    assert_found(
        &found,
        "fault",
        "connection \"guests\" is never used: all its peers are assigned to connection \"admins\"",
    );
    let found = findings(&format!("{admins}{}", people("guests", "remote_id = \"guest\"")));
    assert!(!found.iter().any(|it| it.contains("is never used")), "{found:?}");
}

#[test]
fn an_eap_connection_whose_key_never_authenticates_the_gateway_gets_a_warning() {
    let login = |name: &str, auth: &str, options: &str| {
        let network = "remote_ts = [\"10.7.0.0/24\"]";
        format!("[[connection]]\nname = \"{name}\"\nauth = \"{auth}\"\n{network}\n{options}\n")
    };
    let key = |key: &str| format!("local_auth = \"psk\"\npsk = \"{key}\"\n");
    let named = |key: String| key + "remote_id = \"ann\"";
    let common = "common = \"198.51.100.100\"\n";
    let only = |proposal: &str| format!("ike_proposals = [\"{proposal}\"]\n");
    let (gcm, cbc) = (only("aes256gcm16-prfsha256-ecp256"), only("aes256-sha256-ecp256"));
    for (a, b, expected) in [
        (key("one"), String::new(), Some(("\"a\": clients", "certificate of connection \"b\""))),
        (String::new(), key("one"), Some(("\"b\": clients", "certificate of connection \"a\""))),
        (common.to_owned(), key("one"), Some(("\"b\"", "the gateway at 198.51.100.100, because"))),
        (String::new(), key("one") + common, Some(("\"b\"", "the gateway, because"))),
        (gcm.clone(), key("one"), Some(("\"b\"", "algorithms that both connections allow"))),
        (gcm, key("one") + &cbc, None),
        (key("one"), key("two"), Some(("\"b\"", "pre-shared key of connection \"a\""))),
        (key("one"), key("one"), None),
        (String::new(), String::new(), None),
        (named(key("one")), String::new(), None),
        (named(key("one")), key("two"), None),
    ] {
        let more = certificates() + &login("a", "eap", &a) + &login("b", "radius", &b);
        let mut found = findings(&more);
        found.retain(|it| it.contains("before it knows the EAP user"));
        assert_eq!(found.len(), usize::from(expected.is_some()), "{a}, {b}: {found:?}");
        if let Some((loser, proof)) = expected {
            assert_found(&found, &format!("warning: connection {loser}"), proof);
        }
    }
}

#[test]
fn ike_identities_in_other_products_notation_are_parsed_or_fail_config_check() {
    let faults = |more: String| -> Vec<String> {
        findings(&more).into_iter().filter(|it| it.starts_with("fault")).collect()
    };
    let remote = |id: &str| {
        faults(
            site("a", "10.7.0.0/24").replace("remote_id = \"a\"", &format!("remote_id = {id:?}")),
        )
    };
    for id in ["%any", "fqdn:a.example", "email:a@example.org", "*@example.org", "a@example.org "] {
        assert_eq!(remote(id), [""; 0], "{id}");
    }
    for id in ["%fromcert", "a*@example.org", "#6869", "10.0.0.0/8", "ipv4net:10.0.0.0/8", "XX=y"] {
        assert_found(&remote(id), "fault", &format!("remote_id {id:?} is not understood"));
    }
    for id in ["*.example.org", "%any", "O=Example, CN=*"] {
        let more = format!("{}[ike]\nlocal_id = {id:?}", site("a", "10.7.0.0/24"));
        assert_found(&faults(more), "fault", "is a wildcard");
    }
}

#[test]
fn a_remote_id_that_admits_every_peer_gets_a_warning() {
    for id in ["%any", "*"] {
        let more = site("a", "10.7.0.0/24").replace("id = \"a\"", &format!("id = {id:?}"));
        assert_found(&findings(&more), "warning", "admits every peer that authenticates");
        let config = Config::parse(&format!("{MEMBER}{more}"), Path::new("/")).unwrap();
        assert_eq!(config.expect_traffic().connections[0].remote_identity, None);
    }
}

#[test]
fn config_check_warns_of_a_connection_for_a_user_who_does_not_exist() {
    let server = "[[radius]]\nname = \"directory\"\naddress = \"10.98.0.20\"\nsecret = \"hush\"\n";
    for (id, radius, is_reported) in [
        ("bob", "", true),
        ("ANN", "", false),
        ("*@example.org", "", false),
        ("bob", server, false),
    ] {
        let login =
            connection(id, "auth = \"eap\"\nlocal_auth = \"psk\"\nremote_ts = [\"10.7.0.0/24\"]");
        let user = "[[user]]\nname = \"ann\"\npassword = \"hush\"\n";
        let text = MEMBER.replace(server, radius) + user + &login;
        let found = described(&Config::parse(&text, Path::new("/")).unwrap().warnings);
        let fits = |it: &String| it.starts_with("warning") && it.contains("is not a user");
        assert_eq!(found.iter().any(fits), is_reported, "{id}: {found:?}");
    }
}

#[test]
fn config_list_with_too_many_entries_is_refused_before_they_are_parsed() {
    let addresses = |count| vec!["\"10.8.0.1\""; count].join(",");
    for (text, expected) in [
        (
            MEMBER.to_owned() + &"[[connection]]\n".repeat(16_385),
            "has 16385 [[connection]] entries",
        ),
        (MEMBER.to_owned() + &"[[user]]\n".repeat(65_537), "has 65537 [[user]] entries"),
        (MEMBER.replace("\"10.8.0.1\"", &addresses(32)), "addresses.service has 33 addresses"),
        ("[".repeat(400_001), "more than 400000 tables and lists"),
    ] {
        let proposed = shared::Document::parse_proposed(&text, Path::new("/")).unwrap_err();
        for problems in [Config::parse(&text, Path::new("/")).unwrap_err(), proposed] {
            assert!(
                matches!(&problems[..], [only] if only.what.contains(expected)),
                "{problems:?}"
            );
        }
    }
}

#[test]
fn address_may_be_an_identity_of_the_type_fqdn_but_a_range_may_not() {
    let with_id = |id: &str| {
        site("a", "10.77.0.0/16").replace("remote_id = \"a\"", &format!("remote_id = '{id}'"))
    };
    for id in ["fqdn:203.0.113.9", "@203.0.113.9"] {
        let text = format!("{}[ike]\nlocal_id = '{id}'\n", with_id(id));
        let found = findings(&text);
        assert!(found.iter().all(|it| !it.starts_with("fault")), "{found:?}");
        let expected = Identity::Fqdn("203.0.113.9".to_owned());
        assert_eq!(traffic(&text).connections[0].remote_identity, Some(expected));
    }
    for id in ["203.0.113.0/24", "203.0.113.1-203.0.113.9"] {
        assert_found(&findings(&with_id(id)), "fault", "is not understood");
    }
}
