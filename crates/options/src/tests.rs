//! Tests of the declarations' consistency, and of the parser of stored settings.

use crate::daemon::{self, Forwarding, connection, pool};
use crate::reach::Reach;
use crate::stored::{Statement, login_lines, parse};
use crate::{ALIASES, Access, Change, Content, Scope, Value, agent};
use std::collections::BTreeSet;

#[test]
fn names_and_aliases_are_unique_in_their_section() {
    for section in daemon::SECTIONS.iter().chain(agent::SECTIONS) {
        let mut names = BTreeSet::new();
        for option in section.options {
            let others = option.alias.iter().flat_map(|it| [it.stored, it.new]);
            let others = others.filter(|it| *it != option.name);
            assert!(others.chain([option.name]).all(|it| names.insert(it)), "{option}");
        }
    }
}

#[test]
fn every_alias_but_that_of_a_digest_belongs_to_a_declaration() {
    let mut declared = Vec::new();
    for section in daemon::SECTIONS.iter().chain(agent::SECTIONS) {
        declared.extend(section.alias);
        declared.extend(section.options.iter().filter_map(|it| it.alias));
    }

    let others = ALIASES.iter().filter(|it| !declared.contains(it));
    assert_eq!(Vec::from_iter(others.map(|it| it.documented)), ["previous_psk_digest"]);
}

#[test]
fn options_declare_only_the_effects_that_are_enforced_for_their_section() {
    for section in daemon::SECTIONS {
        let is_shared = section.scope == Scope::Cluster;
        for option in section.options {
            let blocks = !matches!(
                option.access,
                Access::Neutral | Access::Admission | Access::Destinations
            );
            assert!(!blocks || ["connection", "pool"].contains(&section.name), "{option}");
            match option.content {
                Content::Path => assert!(!is_shared, "{option} would be replicated"),
                Content::FileOf(_) => assert!(is_shared && section.is_list, "{option}"),
                Content::Secret | Content::HexOf(_) | Content::HashOf(_) => {
                    assert!(is_shared, "{option}")
                }
                Content::Public => assert!(!option.name.ends_with("_file"), "{option}"),
            }
        }
    }
}

#[test]
fn edits_of_selectors_rules_and_unknown_options_may_restrict_a_connection() {
    let selectors = "local_ts remote_ts pool source_nat routing site shortest_prefix \
                     shortest_prefix_ipv6 trust_routes forward_to_peers";
    for (names, expected) in [
        (selectors, (false, true)),
        ("allow allow_both_ways disabled", (true, false)),
        ("map_local map_remote of_a_later_release", (true, true)),
        ("name psk_octets liveness_s tcp_mss groups", (false, false)),
    ] {
        for name in names.split(' ') {
            for layout in [" = N\n", "=N", " = [\nN,\n]\n"] {
                let texts = ["1", "2"].map(|it| name.to_owned() + &layout.replace('N', it));
                let [old, new] = texts.each_ref().map(|it| Reach::of(connection::SECTION, it));
                assert_eq!((new.has_rules, !new.has_selectors_of(&old)), expected, "{texts:?}");
            }
        }
    }
}

#[test]
fn ranges_are_found_with_netmasks_and_after_quotes_in_identities() {
    let text = r#"addresses = ["10.1.0.0/255.255.0.0", "fd00::/127"]
dns = ["10.0.0.53"]
fixed = { 'a"b' = "10.2.0.1", "ü'\"\\" = "10.2.0.2" }"#;
    let reach = Reach::of(pool::SECTION, text);
    let found: Vec<_> = reach.ranges().map(|(_, last)| last.to_string()).collect();
    assert_eq!(found, ["10.1.255.255", "fd00::1", "10.2.0.1", "10.2.0.2"]);
}

#[test]
fn secrets_keep_the_released_names_of_their_digests() {
    for name in ["psk", "former_psk", "ppk", "key", "password", "bgp_password", "secret"] {
        assert_eq!(first(&format!("{name} = 'a'")).secret(), Some(name));
        assert_eq!(first(&format!("{name}_digest = 'a'")).digest_of(), Some(name));
    }
    assert_eq!(first(" former_psk_octets='61'").secret(), Some("former_psk"));
    assert_eq!(first("nt_hash = '61'").secret(), Some("password"));
    assert_eq!(first("ppk_id = 'psk = a'").secret(), None);
}

#[test]
fn lines_that_revoke_a_login_are_those_of_earlier_releases() {
    let kept = b"name = 'a'\npassword = 'b'\npassword_file = 'c'\ngroups=[]\n groups = []\n\xff\n";
    let text = [&b"groups = ['a']\n"[..], kept].concat();
    assert_eq!(login_lines(&text).collect::<Vec<_>>().join(&b'\n'), kept);
}

#[test]
fn forwarding_option_is_in_use_only_if_it_differs_from_its_default() {
    let read = Forwarding::read(|option, set| match option.name {
        "tcp_mss" => set(Value::Number(1_300)).unwrap(),
        "forward_to_peers" => set(Value::Number(0)).unwrap(),
        _ => {}
    });
    assert_eq!((read.tcp_mss, read.tunnel_mtu), (Some(1_300), None));
    assert_eq!(read.in_use().map(|it| it.name).collect::<Vec<_>>(), ["tcp_mss"]);
}

#[test]
fn user_options_that_keep_logins_are_those_of_the_previous_release() {
    // The state machine revokes logins by this list, so a new entry needs a new log command.
    let keeping = daemon::user::SECTION.options.iter().filter(|it| it.change != Change::Logout);
    let names: BTreeSet<_> = keeping.map(|it| it.name).collect();
    assert_eq!(names, BTreeSet::from(["disabled", "expires", "groups"]));
}

#[test]
fn only_a_statement_that_sets_a_new_option_is_reported_as_new() {
    let new = |name, text: &str| daemon::new_option_in(name, text.as_bytes()).map(|it| it.name);

    assert_eq!(
        new("tunnel.allow_nat_bypass", "allow_nat_bypass = false"),
        Some("allow_nat_bypass")
    );
    assert_eq!(new("connection.branch", "force_udp = true"), Some("force_udp"));
    assert_eq!(
        new("addresses.inside_gateway_ipv6", "inside_gateway_ipv6 = 'fe80::1'"),
        Some("inside_gateway_ipv6")
    );
    assert_eq!(new("service.web", "direct_from = ['10.0.1.0/24']"), Some("direct_from"));
    assert_eq!(new("service.web", "direct_nat = '10.0.1.102'"), Some("direct_nat"));
    assert_eq!(new("tunnel.fail_open", "fail_open = true"), None);
    assert_eq!(new("connection.allow_nat_bypass", "name = 'allow_nat_bypass'"), None);
}

fn first(text: &str) -> Statement<'_> {
    parse(text).next().unwrap()
}

#[test]
fn options_and_ranges_are_found_in_any_layout_that_toml_allows() {
    let text = "psk = \"\"\"\nallow = 1\"\"\"\r\n# pool = 'a'\n\"remote\\u005fts\" = [ # '10.9.0.1'\n\"10.0.0.1-\\t10.0.0.9\"]";
    assert_eq!(parse(text).map(|it| it.name).collect::<Vec<_>>(), ["psk", "", "remote_ts"]);
    let reach = Reach::of(connection::SECTION, text);
    let found: Vec<_> = reach.ranges().map(|(_, last)| last.to_string()).collect();
    assert_eq!((found, reach.has_rules, reach.pool), (vec!["10.0.0.9".to_owned()], false, None));
    let deep = format!("a = {}", "[".repeat(100_000));
    for broken in (0..=text.len()).flat_map(|at| [&text[..at], &text[at..]]).chain([&*deep]) {
        assert_eq!(parse(broken).flat_map(|it| [it.text, it.ending]).collect::<String>(), broken);
    }
}
