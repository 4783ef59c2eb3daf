//! Tests that import whole files and parse the result as a Holdfast configuration.

use super::*;
use holdfast_config::{Config, Traffic};
use holdfast_ike::testing::certificates::{CA, CLIENT, GATEWAY, GATEWAY_RSA, OTHER_CA};
use holdfast_ike::{Connection, LocalAuth, RemoteAuth, Start};
use std::fs;

const EXAMPLE: &str = include_str!("../../../config/src/example.toml");

fn import_of(files: &[(&str, &str)], from_peer: bool) -> Import {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    import(
        &directory.path().join(files[0].0),
        &ImportOptions { from_peer, ..ImportOptions::default() },
    )
    .unwrap()
}

/// Parses the imported sections as part of the example configuration, and returns the connections.
fn accepted(import: &Import) -> Vec<Connection> {
    configured(import).connections.into_iter().map(|it| it.ike).collect()
}

pub(super) fn configured(import: &Import) -> Traffic {
    let (before, rest) = EXAMPLE.split_once("[[connection]]").unwrap();
    let (_, after) = rest.split_once("[[target]]").unwrap();
    let mut before = before.to_owned();
    // Apply the changes that the generated comments ask for.
    let mut services = vec!["198.51.100.100"];
    if import.needs_ipv6 {
        before = before.replacen("# inside_ipv6", "inside_ipv6", 1);
        services.push("fd00::1");
    }
    if import.text.contains("other than the common address") {
        services.push("198.51.100.101");
    }
    before = before.replace("service = [\"198.51.100.100\"]", &format!("service = {services:?}"));
    let text = format!("{before}{}\n[[target]]{after}", *import.text);
    let config = Config::parse(&text, Path::new("/nowhere"));
    let config = config.unwrap_or_else(|problems| panic!("{problems:?}\n{}", *import.text));
    let faults: Vec<_> = config.warnings.iter().filter(|warning| warning.is_fault).collect();
    assert!(faults.is_empty(), "{faults:?}");
    config.traffic.unwrap()
}

fn shown(connection: &Connection) -> String {
    let peer = connection.remote_identity.as_ref().map_or("all".to_owned(), ToString::to_string);
    let key = String::from_utf8_lossy(connection.psk.as_bytes()).into_owned();
    let ranges = |all: &[holdfast_ipsec::TrafficSelector]| {
        let prefixes = all.iter().flat_map(|selector| ranges::prefixes(selector.addresses));
        prefixes.collect::<Vec<_>>().join(" ")
    };
    let (local, remote) = (ranges(&connection.local_ts), ranges(&connection.remote_ts));
    format!("{}: {peer}, {key}, {local} = {remote}", connection.name)
}

const SITES: &str = r#"
defaults {
  version = 2
  local { auth = psk
    id = gate.example.org }
  remote { auth = psk }
  proposals = aes256-sha256-x25519, aes256-sha256-modp6144
}
connections {
  berlin : defaults {
    local_addrs = 192.0.2.1
    remote_addrs = 203.0.113.5
    remote { id = berlin.example.org }
    children {
      lan { local_ts = 10.1.0.0/16
        remote_ts = 10.8.0.0/24, 10.9.0.1-10.9.0.2
        esp_proposals = aes128gcm16-x25519
        start_action = start
        updown = /usr/lib/updown }
      web { local_ts = 10.1.0.80/32[tcp/443]
        remote_ts = 10.8.1.0/24
        rekey_time = 30m }
    }
  }
  road : defaults { children { net { } } }
  phones : defaults { pools = inside
    children { net { } } }
  certified { local { certs = gate.pem }
    remote { }
    children { net { } } }
}
include conf.d/*.conf
"#;

const SECRETS: &str = r#"
secrets {
  ike-berlin { id = berlin.example.org
    secret = "between # two } sites" }
  ike-carol { id-1 = carol@example.org
    secret = 0sY2Fyb2w= }
  ike-all { secret = everybody }
}
"#;

#[test]
fn site_to_site_and_road_warrior_connections_are_imported_from_swanctl_conf() {
    let import = import_of(&[("swanctl.conf", SITES), ("conf.d/secrets.conf", SECRETS)], false);
    let connections: Vec<String> = accepted(&import).iter().map(shown).collect();
    assert_eq!(
        connections,
        [
            "berlin: berlin.example.org, between # two } sites, 10.1.0.0/16 10.1.0.80/32 = \
         10.8.0.0/24 10.9.0.1/32 10.9.0.2/32 10.8.1.0/24",
            "road carol@example.org: carol@example.org, carol, 198.51.100.100/32 = 0.0.0.0/0",
            "road: all, everybody, 198.51.100.100/32 = 0.0.0.0/0",
        ]
    );
}

#[test]
fn import_reports_settings_without_an_equivalent_in_comments() {
    let import = import_of(&[("swanctl.conf", SITES), ("conf.d/secrets.conf", SECRETS)], false);
    let text = &import.text;
    for line in [
        "local_id = \"gate.example.org\"",
        "# [addresses]: peers look for the gateway at 192.0.2.1, so that should be a common address, or the public address of a NAT in front of one.",
        "# proposals: unsupported algorithms were left out: modp6144",
        "disabled = true",
        "# updown: Holdfast does not run updown scripts",
        "remote_addresses = [\"203.0.113.5\"]",
        "start = \"now\"",
        "per_subnet_pair = true",
        "child_lifetime_s = 1800",
        "# cannot be used yet: pools = inside: the pool inside was not found; add a [[pool]], and \
         uncomment the section",
        "# cannot be used yet: the gateway certificate gate.pem was not found: add a \
         [[credential]], and uncomment the section",
        "# name = \"certified\"",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{}", **text);
    }
    let summary = "2 of 4 connections imported, with 3 disabled sections; not imported: 1 without a \
        usable certificate, 1 without a usable address pool";
    assert_eq!(import.summary(), summary);
    assert_eq!(import.disabled, ["berlin", "road carol@example.org", "road"]);
    assert!(import.left_out.is_empty());
}

#[test]
fn importing_a_peers_configuration_swaps_the_sides() {
    let client = r#"
      connections { home {
        remote_addrs = 198.51.100.100
        local { auth = psk
          id = client@example.org }
        remote { auth = psk
          id = 198.51.100.100 }
        children { home { local_ts = 10.77.0.0/24
          remote_ts = 198.51.100.100/32
          start_action = start } } } }
      secrets { ike { secret = "\"quoted\" " } }"#;
    let import = import_of(&[("swanctl.conf", client)], true);
    let connections: Vec<String> = accepted(&import).iter().map(shown).collect();
    let expected = "home: client@example.org, \"quoted\" , 198.51.100.100/32 = 10.77.0.0/24";
    assert_eq!(connections, [expected]);
    let of_who_begins = ["start = ", "remote_addresses", "has to initiate"];
    assert!(!of_who_begins.iter().any(|it| import.text.contains(it)), "{}", *import.text);
}

const STRONGSWAN: &str = "\
config setup
\tuniqueids=never

conn %default
\tkeyexchange=ikev2
\tauthby=secret
\tikelifetime=60m
\tkeylife=20m
\tauto=add

conn site-a
\talso=site
\tauto=add
\trightsubnet=10.8.0.0/16

conn site-b
\talso=site
\tauto=start
\trightsubnet=10.9.0.0/16

conn site
\tleft=192.0.2.1
\tleftsubnet=10.1.0.0/16
\tleftid=@gate.example.org
\tright=203.0.113.5
\trightid=@sun.example.org
\tike=3des-sha1-modp1024
\tauto=ignore

conn old
\talso=site
\tkeyexchange=ikev1
\tauto=add
";

#[test]
fn import_merges_ipsec_conf_connections_to_the_same_peer() {
    let secrets = "@gate.example.org @sun.example.org : PSK 0x00ff\n";
    let import = import_of(&[("ipsec.conf", STRONGSWAN), ("ipsec.secrets", secrets)], false);
    let connections = accepted(&import);
    let [site] = &connections[..] else { panic!("{connections:?}") };
    assert!(shown(site).ends_with("10.1.0.0/16 = 10.8.0.0/16 10.9.0.0/16"), "{}", shown(site));
    assert!(site.other_keys.iter().any(|other| other.psk.as_bytes() == [0x00, 0xff]));
    assert_eq!((site.child_lifetime_s, site.ike_lifetime_s), (1_200, 3_600));
    assert_eq!(site.unique, holdfast_ike::Unique::Never);
    assert_eq!(site.start, Start::Now, "as one of the two");
    assert_eq!(site.remote_addresses, [IpAddr::from([203, 0, 113, 5]).into()]);
    assert_eq!(
        import.summary(),
        "2 of 3 connections imported; not imported: 1 using IKEv1; the file is assumed to be \
         strongSwan's (see --dialect)"
    );
    assert!(import.left_out[0].starts_with("conn site: auto is ignore"), "{:?}", import.left_out);
}

#[test]
fn a_libreswan_gateway_is_imported_whether_it_is_left_or_right() {
    let conf = "conn east\n\tleft=203.0.113.7\n\tleftid=@east\n\tright=192.0.2.1\n\trightid=@gate\n\
                \tleftsubnets={10.8.0.0/24 10.8.1.0/24}\n\trightsubnet=10.1.0.0/16\n\
                \tauthby=secret\n\tikev2=insist\n\tike=aes256-sha2_512;dh19\n\
                \tesp=aes_gcm256-null\n\tauto=start\n\
                conn west\n\tleft=192.0.2.1\n\tleftid=@gate\n\tright=%any\n\trightid=@west\n\
                \tleftsubnet=10.1.0.0/16\n\trightsubnet=vhost:%priv,%no\n\tauthby=secret\n\
                \tikev2=insist\n\tauto=add\n";
    let secrets = "@gate @east: PSK \"one\"\n%any : PSK \"all\"\n";
    let import = import_of(&[("east.conf", conf), ("east.secrets", secrets)], false);
    let connections = accepted(&import);
    assert_eq!(
        connections.iter().map(shown).collect::<Vec<_>>(),
        [
            "east: east, one, 10.1.0.0/16 = 10.8.0.0/24 10.8.1.0/24",
            "west: west, all, 10.1.0.0/16 = 0.0.0.0/0",
        ]
    );
    let east = &connections[0];
    assert_eq!((east.start, east.per_subnet_pair), (Start::Now, true));
    assert!(connections[1].remote_addresses.is_empty());
    let proposals = &connections[0].ike_proposals;
    assert_eq!(proposals.as_slice(), ["aes256-sha512-ecp256".parse().unwrap()]);
}

#[test]
fn imported_psks_parse_back_to_the_same_bytes() {
    for (written, bytes) in [
        (r#""trailing  ""#, &b"trailing  "[..]),
        (r#""back\\slash \"quote\" 'x' #}""#, b"back\\slash \"quote\" 'x' #}"),
        ("0x6162", b"ab"),
        ("0x00010aff", &[0, 1, 10, 255]),
        ("0s/////w==", &[255; 4]),
        (r#""line\nend""#, b"line\nend"),
        ("K\u{e4}se", "K\u{e4}se".as_bytes()),
    ] {
        let text = format!(
            "connections {{ a {{ local {{ auth = psk }}\n remote {{ auth = psk }}\n\
             children {{ a {{ }} }} }} }}\nsecrets {{ ike {{ secret = {written}\n }} }}"
        );
        let connections = accepted(&import_of(&[("swanctl.conf", &text)], false));
        let found = &connections[0];
        let has_it = found.psk.as_bytes() == bytes
            || found.other_keys.iter().any(|other| other.psk.as_bytes() == bytes);
        assert!(has_it, "{written}");
        let is_text = std::str::from_utf8(bytes).is_ok_and(|t| !t.contains(char::is_control));
        assert_eq!(found.psk.as_bytes() == bytes, is_text, "{written}");
    }
}

#[test]
fn imported_text_cannot_inject_lines_or_control_characters_into_the_generated_config() {
    let evil = "\\n[[target]]\\nname = \\\"x\\\"\\r\u{2028}\u{85}\u{1b}[2J";
    let text = format!(
        "connections {{ a {{ local {{ auth = psk\n id = \"{evil}\" }}\n remote {{ auth = psk }}\n\
         \u{7}key = \"{evil}\"\n version = \"{evil}\"\n proposals = \"aes256gcm16-{evil}\"\n\
         children {{ \u{1b}c {{ mode = \"{evil}\"\n updown = \"{evil}\" }} }} }}\n\
         b {{ local {{ auth = \"{evil}\" }}\n remote {{ auth = psk }} }} }}\n\
         secrets {{ ike {{ secret = \"{evil}\"\n }} }}"
    );
    let import = import_of(&[("swanctl.conf", &text)], false);
    assert!(import.text.lines().all(|line| !line.starts_with("[[target")), "{}", *import.text);
    assert!(!import.text.contains(['\u{1b}', '\u{2028}', '\u{85}', '\u{7}']));
}

#[test]
fn ipv6_connections_are_imported_with_a_note_on_the_required_addresses() {
    let text = "connections { six { local_addrs = 2001:db8::1\n local { auth = psk }\n\
                remote { auth = psk\n id = sun }\n\
                children { a { local_ts = fd01::/64\n remote_ts = fd02::/64, 10.2.0.0/16 } } } }\n\
                secrets { ike { secret = six\n } }";
    let import = import_of(&[("swanctl.conf", text)], false);
    assert!(import.needs_ipv6 && import.text.contains("needs an IPv6 address in service"));
    assert_eq!(shown(&accepted(&import)[0]), "six: sun, six, fd01::/64 = fd02::/64 10.2.0.0/16");
}

#[test]
fn import_fails_on_empty_unrelated_and_missing_files() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("some.conf");
    let error = |text: &str| {
        fs::write(&path, text).unwrap();
        import(&path, &ImportOptions::default()).map(|_| ()).unwrap_err()
    };
    assert!(matches!(error(""), ImportError::Empty(_)));
    assert!(matches!(error("charon { }"), ImportError::Empty(_)));
    assert!(matches!(error("crypto isakmp policy 10\n"), ImportError::Syntax { line: 1, .. }));
    let missing = import(&directory.path().join("missing"), &ImportOptions::default());
    assert!(matches!(missing, Err(ImportError::Unreadable { .. })));
}

/// Returns an importable `swanctl.conf` with extra lines in its connection and in its child.
fn swanctl_with(connection: &str, child: &str) -> String {
    format!(
        "connections {{ a {{ local {{ auth = psk }}\n remote {{ auth = psk\n id = sun }}\n {connection}\n\
         children {{ a {{ remote_ts = 10.8.0.0/16\n {child}\n }} }} }} }}\n\
         secrets {{ ike {{ secret = key\n }} }}"
    )
}

/// Returns an importable `ipsec.conf` with extra lines in its connection, and its secrets file.
fn ipsec_with(connection: &str) -> Vec<(&'static str, String)> {
    let lines = connection.replace('\n', "\n\t");
    let conf = format!(
        "conn a\n\tleft=192.0.2.1\n\tright=%any\n\trightid=@sun\n\trightsubnet=10.8.0.0/16\n\
         \tauthby=secret\n\tauto=add\n\t{lines}\n"
    );
    vec![("ipsec.conf", conf), ("ipsec.secrets", "@sun : PSK key\n".to_owned())]
}

fn import_ipsec(connection: &str) -> Import {
    let files = ipsec_with(connection);
    import_of(&files.iter().map(|(name, text)| (*name, text.as_str())).collect::<Vec<_>>(), false)
}

#[test]
fn import_translates_swanctl_conf_options_that_have_an_equivalent() {
    for (connection, child, expected) in [
        ("rekey_time = 2h", "", "ike_lifetime_s = 7200"),
        ("reauth_time = 10800", "", "ike_lifetime_s = 10800"),
        ("dpd_delay = 10s", "", "dpd_interval_s = 10"),
        ("dpd_delay = 0", "", "dpd_interval_s = 0"),
        ("encap = yes", "", "force_udp = true"),
        ("unique = never", "", "unique = \"never\""),
        ("proposals = aes128-sha256-x25519", "", "ike_proposals = [\"aes128-sha256-curve25519\"]"),
        ("", "esp_proposals = aes256gcm128-ecp384", "esp_proposals = [\"aes256gcm16-ecp384\"]"),
        ("", "esp_proposals = aes128gcm16-esn", "esn = \"require\""),
        ("", "esp_proposals = aes128gcm16-noesn", "esn = \"never\""),
        ("", "mode = transport", "mode = \"transport\""),
        ("", "per_cpu_sas = yes", "per_worker = true"),
        ("", "rekey_time = 30m", "child_lifetime_s = 1800"),
        ("", "rekey_time = 30m\n life_time = 33m", "child_lifetime_s = 1980"),
        ("", "rekey_bytes = 500000000", "child_lifetime_bytes = 500000000"),
        ("", "life_packets = 1000000", "child_lifetime_packets = 1000000"),
        ("", "replay_window = 4096", "replay_window_packets = 4096"),
        ("", "local_ts = 10.1.0.0/255.255.0.0", "local_ts = [\"10.1.0.0/16\"]"),
    ] {
        let text = swanctl_with(connection, child);
        let import = import_of(&[("swanctl.conf", &text)], false);
        assert_eq!(accepted(&import).len(), 1, "{connection}{child}");
        assert!(import.text.lines().any(|line| line == expected), "{expected}\n{}", *import.text);
    }
}

#[test]
fn import_translates_ipsec_conf_options_that_have_an_equivalent() {
    for (lines, expected) in [
        ("ikelifetime=2h", "ike_lifetime_s = 7200"),
        ("forceencaps=yes", "force_udp = true"),
        ("keylife=20m", "child_lifetime_s = 1200"),
        ("lifetime=30m", "child_lifetime_s = 1800"),
        ("salifetime=8h", "child_lifetime_s = 28800"),
        ("lifebytes=500000000", "child_lifetime_bytes = 500000000"),
        ("lifepackets=1000000", "child_lifetime_packets = 1000000"),
        ("replay_window=4096", "replay_window_packets = 4096"),
        ("dpddelay=10\ndpdaction=clear", "dpd_interval_s = 10"),
        ("type=transport", "mode = \"transport\""),
        ("ike=aes128-sha256-ecp256!", "ike_proposals = [\"aes128-sha256-ecp256\"]"),
        ("esp=aes128gcm16!", "esp_proposals = [\"aes128gcm16\"]"),
        ("esp=aes128gcm16-esn!", "esn = \"require\""),
        ("esn=no", "esn = \"never\""),
        ("leftsubnet=10.1.0.0/255.255.0.0", "local_ts = [\"10.1.0.0/16\"]"),
    ] {
        let import = import_ipsec(lines);
        assert_eq!(accepted(&import).len(), 1, "{lines}");
        assert!(import.text.lines().any(|line| line == expected), "{expected}\n{}", *import.text);
    }
}

fn assert_refused(import: &Import, kind: Obstacle, what: &str) {
    let reasons = &import.connections[0].reasons;
    let is_said = reasons.iter().any(|reason| reason.kind == kind && reason.what.contains(what));
    assert!(is_said, "{what}: {reasons:?}");
    assert_eq!(import.usable(), 0);
    let mut said = import.text.lines().filter(|line| line.starts_with("# cannot be used yet: "));
    assert!(said.any(|line| line.contains(what)), "{what}\n{}", *import.text);
    assert!(import.text.lines().all(|line| line.is_empty() || line.starts_with('#')));
}

#[test]
fn unsupported_swanctl_conf_connections_are_commented_out_with_a_reason() {
    for (connection, child, kind, what) in [
        ("version = 1", "", Obstacle::Ikev1, "version = 1"),
        ("pools = inside", "", Obstacle::VirtualAddresses, "pools = inside"),
        ("vips = 0.0.0.0", "", Obstacle::VirtualAddresses, "vips = 0.0.0.0"),
        ("ppk_required = yes", "", Obstacle::Kind, "ppk_required = yes"),
        ("mediation = yes", "", Obstacle::Kind, "mediation = yes"),
        ("childless = force", "", Obstacle::Kind, "childless = force"),
        (
            "local { auth = pubkey }",
            "",
            Obstacle::Certificates,
            "no gateway certificate was found with its private key",
        ),
        ("remote { auth = pubkey }", "", Obstacle::Certificates, "no CA certificate for the peers"),
        ("remote { auth = eap-mschapv2 }", "", Obstacle::NoKey, "no user with a password"),
        ("remote-2 { auth = psk }", "", Obstacle::Kind, "remote: 2 authentication rounds"),
        ("remote { auth = eap-md5 }", "", Obstacle::Eap, "remote: auth = eap-md5"),
        ("remote { id = %fromcert }", "", Obstacle::Identity, "this value refers to a certificate"),
        ("proposals = 3des-sha1-modp1024", "", Obstacle::Algorithms, "proposals = 3des"),
        ("", "esp_proposals = 3des-md5", Obstacle::Algorithms, "esp_proposals = 3des"),
        ("", "ah_proposals = sha256", Obstacle::Kind, "ah_proposals = sha256"),
        ("", "label = system_u", Obstacle::Kind, "label = system_u"),
        ("", "sha256_96 = yes", Obstacle::Kind, "sha256_96 = yes"),
        ("", "mode = pass", Obstacle::Kind, "no child in tunnel or transport mode"),
        (
            "",
            "local_ts = web.example.org",
            Obstacle::Kind,
            "a: local_ts = web.example.org: the value is not an IP address",
        ),
    ] {
        let text = swanctl_with(connection, child);
        assert_refused(&import_of(&[("swanctl.conf", &text)], false), kind, what);
    }
    let text = swanctl_with("", "").replace("ike {", "ike { id = mars\n");
    let import = import_of(&[("swanctl.conf", &text)], false);
    assert_refused(&import, Obstacle::NoKey, "no pre-shared key for sun was found: add psk");
}

#[test]
fn import_reports_an_invalid_psk_without_its_value() {
    let text = swanctl_with("", "").replace("secret = key", "secret = 0xkey");
    let import = import_of(&[("swanctl.conf", &text)], false);
    assert!(
        import.left_out[0].starts_with("secrets.ike: the secret is missing, or is not valid hex")
    );
    assert!(!import.text.contains("0xkey"));
    assert_eq!(import.usable(), 0);
}

#[test]
fn unsupported_ipsec_conf_connections_are_commented_out_with_a_reason() {
    for (lines, kind, what) in [
        ("keyexchange=ikev1", Obstacle::Ikev1, "keyexchange = ikev1"),
        ("ikev2=no", Obstacle::Ikev1, "ikev2 = no"),
        (
            "authby=pubkey",
            Obstacle::Certificates,
            "no gateway certificate for 192.0.2.1 was found with its private key",
        ),
        ("rightauth=eap-radius", Obstacle::Eap, "no RADIUS server"),
        ("rightauth=eap-md5", Obstacle::Eap, "rightauth = eap-md5"),
        ("rightsourceip=%dhcp", Obstacle::VirtualAddresses, "rightsourceip = %dhcp"),
        ("leftsourceip=%config", Obstacle::VirtualAddresses, "leftsourceip = %config"),
        ("type=passthrough", Obstacle::Kind, "type = passthrough"),
        ("ah=sha256", Obstacle::Kind, "ah = sha256"),
        ("ike=3des-sha1-modp1024!", Obstacle::Algorithms, "ike = 3des"),
        ("leftid=%fromcert", Obstacle::Identity, "this value refers to a certificate"),
        ("rightid=@mars", Obstacle::NoKey, "no pre-shared key for mars"),
        (
            "leftsubnet=web.example.org",
            Obstacle::Kind,
            "leftsubnet = web.example.org: the value is not an IP address",
        ),
    ] {
        assert_refused(&import_ipsec(lines), kind, what);
    }
}

#[test]
fn config_import_keeps_peer_host_names_and_addresses_in_their_original_order() {
    let text = swanctl_with("remote_addrs = sun.example.org, 203.0.113.5", "start_action = start");
    let import = import_of(&[("swanctl.conf", &text)], false);
    let hosts = |import: &Import| format!("{:?}", accepted(import)[0].remote_addresses);
    assert_eq!(hosts(&import), "[sun.example.org, 203.0.113.5]");
    assert_eq!(accepted(&import)[0].start, Start::Now);
    for right in ["right=sun.example.org", "right=%sun.example.org"] {
        assert_eq!(hosts(&import_ipsec(right)), "[sun.example.org]");
    }
    // As in strongSwan, an end without an explicit identity uses its host as the identity.
    let import = import_ipsec("rightid=\nright=sun");
    assert_eq!(shown(&accepted(&import)[0]), "a: sun, key, 192.0.2.1/32 = 10.8.0.0/16");
}

#[test]
fn encodings_line_endings_and_curly_quotes_do_not_change_the_import() {
    let plain = swanctl_with("proposals = aes128-sha256-x25519", "local_ts = 10.1.0.0/16");
    let wide = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        format!("\u{feff}{plain}").encode_utf16().flat_map(unit).collect()
    };
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("swanctl.conf");
    let sections = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        import(&path, &ImportOptions::default()).unwrap().text.to_string()
    };
    let expected = sections(plain.as_bytes());
    assert!(expected.contains("\n[[connection]]\n"), "{expected}");
    for bytes in [
        format!("\u{feff}{plain}").into_bytes(),
        plain.replace('\n', "\r\n").into_bytes(),
        plain.replace('\n', "\r").into_bytes(),
        plain.replace('\n', "  \t\n").into_bytes(),
        plain.replace(' ', "\t").into_bytes(),
        plain.replace(' ', "\u{a0}").into_bytes(),
        plain.replace("10.1.0.0/16", "“10.1.0.0/255.255.0.0”").into_bytes(),
        plain.replace("id = sun", "id = “sun”").into_bytes(),
        wide(u16::to_le_bytes),
        wide(u16::to_be_bytes),
    ] {
        assert_eq!(sections(&bytes), expected, "{}", String::from_utf8_lossy(&bytes));
    }
}

#[test]
fn included_file_in_a_code_page_needs_its_encoding_and_its_key_keeps_its_bytes() {
    let directory = tempfile::tempdir().unwrap();
    let (path, secrets) = (directory.path().join("swanctl.conf"), directory.path().join("keys"));
    let connection = "connections { a { local { auth = psk }\n remote { auth = psk\n id = sun }\n\
        children { a { local_ts = 10.1.0.0/16\n remote_ts = 10.8.0.0/16 } } } }\ninclude keys\n";
    fs::write(&path, connection).unwrap();
    fs::write(&secrets, b"secrets { ike { id = sun\n secret = \"K\xe4se\" } }\n").unwrap();

    let refusal = import(&path, &ImportOptions::default()).unwrap_err().to_string();
    assert!(refusal.contains("keys: line 2: "), "{refusal}");

    let encoding = holdfast_config::encoding::named("windows-1252").ok();
    let imported = import(&path, &ImportOptions { encoding, ..ImportOptions::default() }).unwrap();
    assert!(imported.text.contains("psk = \"0x4be47365\""), "{}", *imported.text);
}

#[test]
fn start_action_is_imported_only_if_the_peer_address_is_known() {
    for (action, address, expected) in [
        ("trap", "203.0.113.5", (Start::OnTraffic, 1)),
        ("trap|start", "203.0.113.5, 203.0.113.6", (Start::Now, 2)),
        ("none", "203.0.113.5", (Start::Never, 1)),
        ("start", "%any", (Start::Never, 0)),
    ] {
        let (addresses, action) =
            (format!("remote_addrs = {address}"), format!("start_action = {action}"));
        let import = import_of(&[("swanctl.conf", &swanctl_with(&addresses, &action))], false);
        let connection = &accepted(&import)[0];
        assert_eq!((connection.start, connection.remote_addresses.len()), expected, "{action}");
        assert_eq!(import.text.contains("has to initiate"), address == "%any", "{}", *import.text);
    }
}

const PEOPLE: &str = r#"
connections {
  offices {
    local { auth = pubkey
      certs = gateway.pem
      id = gateway.example.org }
    remote { auth = pubkey
      id = "O=Example, CN=office"
      cacerts = company.pem
      revocation = strict
      groups = sales }
    children { net { local_ts = 10.1.0.0/16
      remote_ts = 10.8.0.0/16 } }
  }
  people {
    pools = v4, v6
    local { auth = pubkey
      id = gateway.example.org }
    remote { auth = eap-mschapv2
      eap_id = %any }
    children { net { } }
  }
  directory {
    pools = v4
    local { auth = pubkey
      certs = gateway.pem }
    remote { auth = eap-radius }
    children { net { } }
  }
  keys { local { auth = pubkey
      certs = gateway.pem }
    remote { auth = psk
      id = sun }
    children { net { remote_ts = 10.9.0.0/16 } } }
}
pools {
  v4 { addrs = 10.3.0.0/28
    dns = 10.1.0.53
    split_include = 10.1.0.0/16 }
  v6 { addrs = fec3::/120 }
}
secrets {
  eap-carol { id = carol
    secret = "Ar3 \"etTnp" }
  ike-sun { id = sun
    secret = key }
}
"#;

/// Creates a temporary directory with the `swanctl.conf`, certificates and keys of a strongSwan
/// gateway to import.
fn people() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("swanctl/swanctl.conf", PEOPLE),
        ("swanctl/x509/client.pem", CLIENT),
        ("swanctl/x509/gateway.pem", GATEWAY),
        ("swanctl/private/another.pem", GATEWAY_RSA),
        ("swanctl/private/gateway.pem", GATEWAY),
        ("swanctl/x509ca/company.pem", CA),
        ("swanctl/x509ca/other.pem", OTHER_CA),
        ("swanctl/x509ca/broken.pem", "none"),
        (
            "strongswan.conf",
            "charon { plugins { eap-radius { secret = s3\n server = 10.0.0.2 } } }",
        ),
    ] {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        fs::set_permissions(path, mode).unwrap();
    }
    directory
}

#[test]
fn certificates_users_and_pools_are_imported_with_their_connections() {
    let folder = people();
    let import =
        import(&folder.path().join("swanctl/swanctl.conf"), &ImportOptions::default()).unwrap();
    assert_eq!(import.summary(), "4 of 4 connections imported, with 4 disabled sections");
    let config = configured(&import);
    let [offices, keys, directory, people] = &config.connections[..] else {
        panic!("{}", *import.text)
    };
    assert!(config.connections.iter().all(|it| it.local_auth == LocalAuth::Certificate));
    let office = offices.remote_identity.as_ref().map(ToString::to_string);
    assert_eq!(office.as_deref(), Some("O=Example, CN=office"));
    let RemoteAuth::Certificate(trust) = &offices.remote_auth else { panic!("{offices:?}") };
    assert_eq!(trust.key_hashes().len(), 1, "only the authority that is named");
    assert!(matches!(people.remote_auth, RemoteAuth::Eap(_)));
    let pool = people.pool.as_ref().unwrap();
    assert_eq!((pool.ranges.len(), pool.dns.len()), (2, 1), "both pools are one here");
    assert_eq!(directory.pool.as_ref().unwrap().name, "v4");
    assert_eq!((&keys.remote_auth, keys.psk.as_bytes()), (&RemoteAuth::Psk, &b"key"[..]));
    assert_eq!((config.users.len(), config.radius.len(), config.credentials.len()), (1, 1, 1));

    let said = |line: &str| import.text.lines().any(|found| found == line);
    assert!(said("password = \"Ar3 \\\"etTnp\""), "{}", *import.text);
    assert!(said(
        "# [ike] needs local_id = [\"O=Example, CN=gateway\", \
         \"gateway.example.org\", \"198.51.100.100\"], because peers expect the gateway to identify itself \
         that way."
    ));
    assert!(said(
        "# disabled, because it allows more than before: remote: groups: Holdfast takes the groups \
         from the OUs of the peer's certificate and from [[group]], not from attribute certificates"
    ));
    assert!(said("local_id = \"gateway.example.org\""));
    assert_eq!(offices.admission.groups, ["sales"]);
    let left_out = import.left_out.join("\n");
    assert!(left_out.contains("broken.pem: ") && left_out.contains("pools.v4.split_include: "));
}

#[test]
fn import_finds_the_certificates_of_an_ipsec_conf_in_ipsec_d() {
    let conf = "conn people\n\tleft=192.0.2.1\n\tleftcert=gateway.pem\n\tleftsubnet=10.1.0.0/16\n\
                \tright=%any\n\trightauth=eap-mschapv2\n\trightsourceip=10.3.0.0/28\n\
                \trightdns=10.1.0.53\n\tkeyexchange=ikev2\n\tauto=add\n\
                conn offices\n\tleft=192.0.2.1\n\tleftcert=gateway.pem\n\tright=%any\n\
                \trightid=\"/O=Example/CN=office\"\n\trightsubnet=10.8.0.0/16\n\tauto=add\n";
    let files = [
        ("ipsec.conf", conf),
        ("ipsec.secrets", ": ECDSA gateway.pem\ncarol : EAP \"hush\"\n"),
        ("ipsec.d/certs/gateway.pem", GATEWAY),
        ("ipsec.d/private/gateway.pem", GATEWAY),
        ("ipsec.d/cacerts/company.pem", CA),
    ];
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    }
    let import = import(&directory.path().join("ipsec.conf"), &ImportOptions::default()).unwrap();
    let config = configured(&import);
    let [offices, people] = &config.connections[..] else { panic!("{}", *import.text) };
    assert!(matches!(people.remote_auth, RemoteAuth::Eap(_)));
    assert_eq!(people.pool.as_ref().map(|pool| pool.dns.len()), Some(1));
    assert!(matches!(offices.remote_auth, RemoteAuth::Certificate(_)));
    assert_eq!(config.users.len(), 1);
    assert!(import.left_out.is_empty(), "{:?}", import.left_out);
}

#[test]
fn ppks_of_strongswan_and_libreswan_are_imported_with_their_ids() {
    let swanctl = |options: &str| {
        let text = format!(
            "connections {{ a {{ {options}\n local {{ auth = psk }}\n remote {{ auth = psk }}\n\
             children {{ a {{ remote_ts = 10.1.0.0/16 }} }} }} }}\n\
             secrets {{ ike {{ secret = key }}\n ppk1 {{ id = @One\n secret = 0x616263 }}\n\
             ppk2 {{ id = two\n secret = other }} }}\n"
        );
        import_of(&[("swanctl.conf", &text)], false)
    };
    let libreswan = |options: &str| {
        let text = format!(
            "conn a\n ikev2=insist\n authby=secret\n left=%defaultroute\n leftid=@west\n right=%any\n \
             rightid=@east\n rightsubnet=10.1.0.0/16\n auto=add\n {options}\n"
        );
        let secrets = "@west @east : PSK \"key\"\n@west @east : PPKS \"One\"\n \"abc\"\n\
                       @west @north : PPKS \"two\" \"other\"\n";
        import_of(&[("ipsec.conf", &text), ("ipsec.secrets", secrets)], false)
    };
    for (import, is_required) in [
        (swanctl("ppk_id = One"), false),
        (swanctl("ppk_id = @One\n ppk_required = yes"), true),
        (libreswan("ppk=insist"), true),
        (libreswan("ppk=propose\n ppk-ids=One"), false),
    ] {
        let expected = holdfast_ike::Ppk { id: "One".into(), key: b"abc"[..].into(), is_required };
        assert_eq!(accepted(&import)[0].ppk, Some(expected), "{}", *import.text);
    }
    assert!(swanctl("").text.contains("ppk_id is not set: no single"));
    let several = swanctl("ppk_id = *.example\n ppk_required = yes");
    assert!(several.text.contains("cannot be used yet: ppk_id = *.example"));
}

#[test]
fn import_quotes_only_a_piece_of_a_long_value_and_keeps_the_letters_of_every_script() {
    let long = format!("नमस्ते{}", "x".repeat(20_000));
    let text = format!(
        "connections {{ a {{ version = {long}\n proposals = {long}\n unknown = {long}\n\
         children {{ c {{ mode = {long}\n updown = {long}\n local_ts = {long}\n }} }} }} }}\n"
    );
    let import = import_of(&[("swanctl.conf", &text)], false);

    let report = serde_json::to_string(&(&import.connections, &import.notes, &import.left_out));
    let comments = Vec::from_iter(import.text.lines().filter(|it| it.starts_with('#'))).concat();
    for said in [report.unwrap(), comments] {
        assert!(said.contains("नमस्ते") && !said.contains(&"x".repeat(2_000)), "{said}");
    }
}
