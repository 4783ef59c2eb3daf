//! Tests that an import admits the same peers and traffic as the original, or is disabled.

use super::option_tests::{PEOPLE, SITE, conf, expect, gateway_files, ipsec, swanctl, try_import};
use super::tests::configured;
use super::*;
use holdfast_ipsec::AllowList;
use holdfast_packet::{Flow, FlowKey};
use std::net::Ipv4Addr;

/// Imports a connection to one partner with these children, each as `local_ts` and `remote_ts`.
fn partner(children: &[(&str, &str)]) -> Import {
    let child = |(number, (local, remote))| {
        format!("c{number} {{ local_ts = {local}; remote_ts = {remote}; }}; ")
    };
    let children: String = children.iter().copied().enumerate().map(child).collect();

    let rounds = "local { auth = psk }; remote { auth = psk; id = sun }";
    swanctl(&format!("a {{ version = 2; {rounds}; children {{ {children} }} }}"), "")
}

fn table(import: &Import, list: &str) -> Vec<toml::Value> {
    let file: toml::Table = import.text.parse().unwrap();
    file.get(list).and_then(toml::Value::as_array).cloned().unwrap_or_default()
}

fn strings(entry: &toml::Value, option: &str) -> Option<Vec<String>> {
    Some(entry.get(option)?.clone().try_into().unwrap())
}

/// Returns the access rules of the first connection, separated by commas.
fn rules(import: &Import) -> Option<String> {
    let first = &table(import, "connection")[0];
    assert_eq!(first.get("allow").is_some(), first.get("allow_both_ways").is_some());
    strings(first, "allow").map(|it| it.join(", "))
}

#[test]
fn imported_protocols_and_ports_become_access_rules() {
    for (local, remote, expected) in [
        ("10.1.0.0/16", "", None),
        ("10.1.0.0/16[any]", "[0/0-65535]", None),
        ("10.1.0.0/16, 10.1.0.7[tcp/22]", "", None),
        ("10.1.0.7[tcp/80]", "", Some("10.1.0.7/32 tcp:80")),
        ("10.1.0.7[6/https], 10.3.0.0/16", "", Some("10.1.0.7/32 tcp:443, 10.3.0.0/16")),
        ("10.1.0.7[udp/0-1023]", "", Some("10.1.0.7/32 udp:1-1023")),
        ("10.1.0.7[tcp], 10.1.0.7[tcp/80]", "", Some("10.1.0.7/32 tcp")),
        ("10.1.0.7[/53]", "", Some("10.1.0.7/32 tcp:53, 10.1.0.7/32 udp:53")),
        ("10.1.0.1-10.1.0.2[gre]", "", Some("10.1.0.1/32 47, 10.1.0.2/32 47")),
        ("10.1.0.7", "[udp/domain]", Some("10.1.0.7/32 udp from:53")),
        ("10.1.0.7[/123]", "[udp/123]", Some("10.1.0.7/32 udp:123 from:123")),
        ("10.1.0.7[icmp], 10.3.0.7[tcp]", "[icmp]", Some("10.1.0.7/32 icmp")),
        ("10.1.0.7[tcp]", "[udp]", Some("")),
    ] {
        let import = partner(&[(local, &format!("10.2.0.0/16{remote}"))]);

        assert_eq!(rules(&import).as_deref(), expected, "{local} {remote}");
        assert!(import.disabled.is_empty(), "{}", *import.text);
    }
}

#[test]
fn protoport_becomes_access_rules_on_the_right_side_of_ipsec_conf() {
    let site = format!("{SITE}; left=192.0.2.1; right=203.0.113.9");
    for (lines, from_peer, expected) in [
        ("leftprotoport=tcp/443", false, "10.1.0.0/16 tcp:443"),
        ("rightprotoport=17/53", false, "10.1.0.0/16 udp from:53"),
        ("rightprotoport=17/53", true, "10.2.0.0/16 udp:53"),
        ("leftprotoport=udp/%any; leftsubnet=", false, "192.0.2.1/32 udp"),
        (
            "leftprotoport=udp; leftsubnet=10.1.0.7[tcp/22],10.3.0.7",
            false,
            "10.1.0.7/32 tcp:22, 10.3.0.7/32 udp",
        ),
    ] {
        let options = ImportOptions { from_peer, local: vec!["left".into()], ..Default::default() };
        let text = conf(&format!("{site}; {lines}"));
        let import = try_import(&[("ipsec.conf", &text)], &options).unwrap();

        assert_eq!(rules(&import).as_deref(), Some(expected), "{lines}");
        assert!(import.disabled.is_empty(), "{}", *import.text);
    }
}

#[test]
fn section_with_a_restriction_that_no_rule_expresses_is_disabled() {
    for local in ["icmp/8", "sctp/99", "tcp/no-such-port", "tcp/opaque", "tcp/9-1", "nothing"] {
        let import = partner(&[(&format!("10.1.0.7[{local}]"), "10.2.0.0/16")]);
        assert_eq!(import.disabled, ["a"], "{local}");
    }
}

/// Compares each pair of children with a model of the original gateway's policies.
#[test]
fn merged_children_pass_exactly_the_original_packets_or_are_disabled() {
    type Packet = (Ipv4Addr, Ipv4Addr, u8, u16, u16);
    /// A selector's text, third address byte, protocol and port.
    type End = (&'static str, Option<u8>, Option<u8>, Option<u16>);
    let local: [End; 4] = [
        ("10.1.0.0/16", None, None, None),
        ("10.1.1.0/24", Some(1), None, None),
        ("10.1.1.0/24[tcp/80]", Some(1), Some(6), Some(80)),
        ("10.1.2.0/24[udp]", Some(2), Some(17), None),
    ];
    let remote: [End; 3] = [
        ("10.2.0.0/16", None, None, None),
        ("10.2.1.0/24", Some(1), None, None),
        ("10.2.2.0/24[udp/53]", Some(2), Some(17), Some(53)),
    ];
    let matches = |end: End, address: Ipv4Addr, protocol, port| {
        end.1.is_none_or(|it| it == address.octets()[2])
            && end.2.is_none_or(|it| it == protocol)
            && end.3.is_none_or(|it| it == port)
    };

    let mut packets: Vec<Packet> = Vec::new();
    for (from, to) in (1..=3).flat_map(|from| (1..=3).map(move |to| (from, to))) {
        for (protocol, source, port) in [(6, 53, 80), (6, 9, 22), (17, 53, 80), (17, 9, 80)] {
            packets.push(([10, 2, from, 1].into(), [10, 1, to, 1].into(), protocol, source, port));
        }
    }

    let children = Vec::from_iter(local.iter().flat_map(|l| remote.iter().map(move |r| (*l, *r))));
    let (mut enabled, mut disabled) = (0, 0);
    for (place, first) in children.iter().enumerate() {
        for second in &children[place..] {
            let import = partner(&[first, second].map(|(local, remote)| (local.0, remote.0)));
            let connection = &configured(&import).connections[0];
            let allow = connection.allow.as_ref().map(|it| AllowList::new(it));

            let mut is_wider = false;
            for &(src, dst, protocol, src_port, dst_port) in &packets {
                let before = [first, second].iter().any(|(local, remote)| {
                    matches(*local, dst, protocol, dst_port)
                        && matches(*remote, src, protocol, src_port)
                });
                let flow = Flow::V4(FlowKey { src, dst, protocol, src_port, dst_port });
                let now = connection.local_ts.iter().any(|it| it.addresses.contains(dst.into()))
                    && connection.remote_ts.iter().any(|it| it.addresses.contains(src.into()))
                    && allow.as_ref().is_none_or(|it| it.rule_for(&flow, false, || None).is_some());

                assert!(now || !before, "{flow:?} is locked out\n{}", *import.text);
                is_wider |= now && !before;
            }

            assert_eq!(connection.disabled, is_wider, "{}", *import.text);
            *if is_wider { &mut disabled } else { &mut enabled } += 1;
        }
    }
    assert!(enabled > 20 && disabled > 20, "{enabled} {disabled}");
}

#[test]
fn children_for_different_ip_versions_are_merged_without_rules() {
    let import = partner(&[("10.1.0.0/16", "10.2.0.0/16"), ("fd01::/64", "fd02::/64")]);
    assert_eq!((rules(&import), import.disabled.len()), (None, 0));
}

#[test]
fn connection_whose_remote_ts_excluded_part_of_its_pool_is_disabled() {
    for (remote, disabled) in [("dynamic", 0), ("10.9.0.0/16", 0), ("10.9.0.0/28", 1)] {
        let text = format!(
            "a {{ pools = p; local {{ certs = gateway.pem }}; \
             children {{ a {{ local_ts = 10.1.0.0/16; remote_ts = {remote} }} }} }}"
        );
        assert_eq!(swanctl(&text, "").disabled.len(), disabled, "{remote}");
    }
}

#[test]
fn dynamic_selectors_become_the_known_addresses_or_disable_the_section() {
    let (own, new) = (Some("192.0.2.1/32"), Some("198.51.100.100/32"));
    let base = "conn a; keyexchange=ikev2; authby=secret; auto=add; left=%defaultroute";
    for (lines, local, new_gateway, local_ts, disabled) in [
        ("right=203.0.113.9; left=192.0.2.1", "left", true, own, 0),
        ("right=203.0.113.9", "192.0.2.1", true, own, 0),
        ("right=203.0.113.9", "left", true, new, 0),
        ("right=203.0.113.9", "left", false, None, 1),
        ("right=203.0.113.9; type=transport", "left", false, None, 1),
        ("right=%any", "192.0.2.1", false, own, 1),
    ] {
        let new_gateway = new_gateway.then(|| [198, 51, 100, 100].into());
        let options =
            ImportOptions { local: vec![local.into()], new_gateway, ..Default::default() };
        let text = conf(&format!("{base}; {lines}"));
        let import = try_import(&[("ipsec.conf", &text)], &options).unwrap();

        let found = strings(&table(&import, "connection")[0], "local_ts").map(|it| it.concat());
        assert_eq!((found.as_deref(), import.disabled.len()), (local_ts, disabled), "{lines}");
    }
}

#[test]
fn drop_policy_disables_only_the_connections_whose_traffic_it_matches() {
    for (policy, disabled) in [
        ("leftsubnet=10.1.5.0/24; rightsubnet=10.2.0.0/16", 1),
        ("leftsubnet=10.2.0.7; rightsubnet=0.0.0.0/0", 1),
        ("leftsubnet=10.1.5.0/24", 1),
        ("leftsubnet=10.1.5.0/24; rightsubnet=10.3.0.0/16", 0),
    ] {
        let import = ipsec(&format!("{SITE}; conn b; type=drop; auto=route; {policy}"));
        assert_eq!(import.disabled.len(), disabled, "{policy}");
    }

    let text = "a { local { auth = psk }; remote { auth = psk }; children { \
        a { local_ts = 10.1.0.0/16; remote_ts = 10.2.0.0/16 }; b { mode = drop; local_ts = 10.1.5.0/24 } } }";
    assert_eq!(swanctl(text, "").disabled, ["a"]);
    assert!(swanctl(&text.replace("10.1.5", "10.5.5"), "").disabled.is_empty());
}

#[test]
fn connection_that_would_take_the_peers_of_a_narrower_unusable_one_is_disabled() {
    let narrow = "conn b; also=a; leftsubnet=10.1.0.7; rightsourceip=%dhcp";
    for (staff, other, disabled) in [
        ("", "rightid=bob@example.org", 1),
        ("", "rightgroups=guests", 1),
        ("rightid=*@example.org", "rightid=bob@example.org", 1),
        ("rightid=*@example.net", "rightid=bob@example.org", 0),
        ("rightid=bob@example.org", "", 0),
        ("", "rightid=bob@example.org; leftsubnet=10.0.0.0/8", 0),
        ("", "rightid=bob@example.org; keyexchange=ikev1", 0),
        ("", "rightid=bob@example.org; rightauth=psk", 0),
        ("rightauth=eap-mschapv2", "eap_identity=bob", 1),
        // The same peers, who chose the connection by the gateway's identity.
        ("", "rightsourceip=10.8.0.0/24; leftid=198.51.100.100", 1),
    ] {
        let import = ipsec(&format!("{PEOPLE}; {staff}; {narrow}; {other}").replace("; ; ", "; "));

        assert_eq!(import.usable(), 1, "{}", *import.text);
        assert_eq!(import.disabled.len(), disabled, "{staff} | {other}\n{}", *import.text);
    }
}

#[test]
fn connection_at_one_of_two_gateway_addresses_is_disabled_unless_it_checks_sources() {
    let two = |a: &str, b: &str| {
        let other = "conn b; also=a; rightid=@b; rightsubnet=10.3.0.0/16";
        ipsec(&format!("{SITE}; rightid=@a; left=192.0.2.1; {a}; {other}; {b}")).disabled
    };

    assert_eq!(two("right=%any", "left=192.0.2.2; right=203.0.113.9"), ["a"]);
    assert!(two("right=%any", "left=2001:db8::1").is_empty());
}

#[test]
fn import_shares_no_users_or_cas_with_an_existing_gateway() {
    let passwords = format!("{PEOPLE}; rightauth=eap-mschapv2");
    let group = Some(vec![users::GROUP.to_owned()]);

    let import = ipsec(&format!(
        "{passwords}; conn b; also=a; eap_identity=*.org; conn c; also=a; eap_identity=*.example.org"
    ));
    let (connections, users) = (table(&import, "connection"), table(&import, "user"));
    assert_eq!(
        Vec::from_iter(connections.iter().filter_map(|it| it["name"].as_str())),
        ["c", "b", "a"]
    );
    assert_eq!(users.len(), 2);
    assert!(connections.iter().chain(&users).all(|it| strings(it, "groups") == group));

    let only_ann = ipsec(&format!("{passwords}; eap_identity=ann"));
    expect(&only_ann, &["name = \"ann\"", "!name = \"bob\"", "!groups"]);
    expect(&ipsec(PEOPLE), &["cas = [\"other\", \"ours\"]"]);

    let alone = ImportOptions { new_gateway: Some([192, 0, 2, 1].into()), ..Default::default() };
    let import = try_import(&[("ipsec.conf", &conf(&passwords))], &alone).unwrap();
    expect(&import, &["name = \"bob\"", "!groups"]);
    assert_eq!(import.local_ids, ["gateway.example.org"]);
}

#[test]
fn crl_url_is_imported_and_a_lost_revocation_check_disables_the_connections_of_its_ca() {
    let url = "http://ca.example.org/c.crl";
    let (mirrors, both) =
        (format!("crl_uris = ldap://x, {url}"), format!("crl_uris = {url}; ocsp_uris = http://x"));
    for (remote, sources, imported, allows_missing, disabled) in [
        ("cacerts = ours.pem", mirrors.as_str(), Some(url), true, 0),
        ("cacerts = ours.pem; revocation = strict", &mirrors, Some(url), false, 0),
        ("cacerts = ours.pem", &both, Some(url), true, 0),
        ("cacerts = ours.pem", "crl_uris = ldap://x", None, false, 1),
        ("cacerts = ours.pem", "ocsp_uris = http://x", None, false, 1),
        ("cacerts = other.pem", "ocsp_uris = http://x", None, false, 0),
    ] {
        let text = format!(
            "a {{ pools = p; local {{ certs = gateway.pem }}; remote {{ {remote} }}; \
             children {{ a {{ local_ts = 10.1.0.0/16 }} }} }}"
        );
        let import =
            swanctl(&text, &format!("authorities {{ c {{ cacert = ours.pem; {sources}; }} }}"));

        let ca = &table(&import, "ca")[0];
        let found = (ca.get("crl_url").and_then(toml::Value::as_str), ca.get("allow_missing_crl"));
        assert_eq!((found.0, found.1.is_some()), (imported, allows_missing), "{remote} {sources}");
        assert_eq!(import.disabled.len(), disabled, "{remote} {sources}");
    }
}

#[test]
fn import_with_too_many_combinations_of_ports_is_refused() {
    let list = |network: &str| {
        Vec::from_iter((1..=1_500).map(|port| format!("{network}[6/{port}]"))).join(",")
    };
    // The versions differ, so that the test allocates no rules.
    let (local, remote) = (list("fd01::1"), list("10.2.0.1"));
    let text = format!(
        "connections {{ a {{ children {{ a {{ local_ts = {local}\n remote_ts = {remote}\n }} }} }} }}"
    );

    let directory = gateway_files(&[("swanctl.conf", &text)]);
    let result = import(&directory.path().join("swanctl.conf"), &ImportOptions::default());
    assert!(matches!(result, Err(ImportError::TooLarge { .. })));
}
