//! Tests that each option and default that affects behaviour is translated or reported.

use super::options::{self, Place};
use super::tests::configured;
use super::*;
use holdfast_ike::testing::certificates::{CA, CLIENT, GATEWAY, OTHER_CA, UNTRUSTED_CLIENT};
use std::fs;
use std::os::unix::fs::PermissionsExt;

const WIDER: &str = "# disabled, because it allows more than before: ";
const WEAKER: &str = "# allows more than before: ";
const REFUSED: &str = "# cannot be used yet: ";
const SECRETS: &str = ": PSK key\nann %any% : EAP a\nbob %any% : XAUTH b\n";

/// Writes `files` to a temporary directory with test certificates for a gateway and two CAs, and
/// runs the importer on the first file.
pub(super) fn try_import(
    files: &[(&str, &str)],
    choices: &ImportOptions,
) -> Result<Import, ImportError> {
    let directory = gateway_files(files);
    let import = import(&directory.path().join(files[0].0), choices)?;
    if import.usable() > 0 {
        let connections = configured(&import).connections;
        let disabled = connections.iter().filter(|it| it.disabled).map(|it| &it.name);
        assert!(disabled.eq(&import.disabled), "{}", *import.text);
        assert_eq!(import.text.contains(WIDER), !import.disabled.is_empty());
    }
    Ok(import)
}

/// Creates a temporary directory with `files` and with test certificates for a gateway and two CAs.
pub(super) fn gateway_files(files: &[(&str, &str)]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let [hosts, keys, cas] = match files[0].0 {
        "ipsec.conf" => ["ipsec.d/certs", "ipsec.d/private", "ipsec.d/cacerts"],
        _ => ["x509", "private", "x509ca"],
    };
    let usual = [
        (format!("{hosts}/gateway.pem"), GATEWAY),
        (format!("{hosts}/client.pem"), CLIENT),
        (format!("{hosts}/stranger.pem"), UNTRUSTED_CLIENT),
        (format!("{keys}/gateway.pem"), GATEWAY),
        (format!("{cas}/ours.pem"), CA),
        (format!("{cas}/other.pem"), OTHER_CA),
        ("ipsec.secrets".to_owned(), SECRETS),
    ];
    for (name, text) in
        usual.iter().map(|(name, text)| (name.as_str(), *text)).chain(files.iter().copied())
    {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    }
    directory
}

/// Returns an `ipsec.conf` from a text in which `;` separates the lines.
pub(super) fn conf(lines: &str) -> String {
    let line = |line: &str| {
        let is_header = ["conn ", "ca ", "config "].iter().any(|it| line.starts_with(it));
        format!("{}{line}\n", if is_header { "" } else { "\t" })
    };
    lines.split("; ").map(line).collect()
}

pub(super) fn ipsec(lines: &str) -> Import {
    try_import(&[("ipsec.conf", &conf(lines))], &ImportOptions::default()).unwrap()
}

pub(super) fn swanctl(connections: &str, rest: &str) -> Import {
    let text = format!(
        "connections {{ {connections} }}\n{rest}\npools {{ p {{ addrs = 10.9.0.0/24 }} }}\n\
         secrets {{ ike {{ secret = key }}\n eap {{ id = ann\n secret = a }} }}"
    );
    try_import(&[("swanctl.conf", &text.replace("; ", "\n"))], &ImportOptions::default()).unwrap()
}

/// Asserts that the imported configuration has a line with each prefix, or has no such line if the
/// prefix starts with `!`.
#[track_caller]
pub(super) fn expect(import: &Import, expected: &[&str]) {
    for line in expected {
        let (start, is_wanted) =
            line.strip_prefix('!').map_or((*line, true), |start| (start, false));
        let start =
            start.replace("WIDER ", WIDER).replace("WEAKER ", WEAKER).replace("REFUSED ", REFUSED);
        assert_eq!(
            import.text.lines().any(|it| it.starts_with(&start)),
            is_wanted,
            "{line}\n{}",
            *import.text
        );
    }
}

pub(super) const SITE: &str = "conn a; keyexchange=ikev2; authby=secret; leftsubnet=10.1.0.0/16; rightsubnet=10.2.0.0/16; auto=add";
pub(super) const PEOPLE: &str = "conn a; keyexchange=ikev2; leftcert=gateway.pem; leftid=gateway.example.org; \
                      leftsubnet=10.1.0.0/16; rightsourceip=10.9.0.0/24; auto=add";
const AS_WRITTEN: &str = "local_ts = [\"10.1.0.0/16\"]";
const SWAPPED: &str = "local_ts = [\"10.2.0.0/16\"]";

#[test]
fn import_chooses_left_or_right_as_the_source_program_does_and_reports_a_guess() {
    for (ends, side, is_guess) in [
        ("left=%any; right=203.0.113.9", AS_WRITTEN, true),
        ("right=203.0.113.9", AS_WRITTEN, true),
        ("left=%defaultroute; right=203.0.113.9", AS_WRITTEN, false),
        ("left=203.0.113.9; right=%any", AS_WRITTEN, false),
        ("left=203.0.113.9; right=203.0.113.1", AS_WRITTEN, true),
        ("left=203.0.113.9; right=192.168.7.2", SWAPPED, true),
        ("left=203.0.113.9; right=%defaultroute", SWAPPED, false),
        ("left=%any; right=203.0.113.9; ikev2=insist", SWAPPED, false),
        ("left=203.0.113.9; right=%eth0; ikev2=insist", SWAPPED, false),
        ("left=%any; right=203.0.113.9; leftsourceip=10.9.0.0/24", SWAPPED, true),
        // Two subnets of one peer do not make that peer the gateway.
        ("left=%any; right=203.0.113.9; conn b; also=a; rightsubnet=10.3.0.0/16", AS_WRITTEN, true),
    ] {
        let import = ipsec(&format!("{SITE}; {ends}"));
        expect(&import, &[side]);
        assert_eq!(
            (import.guessed > 0, import.text.contains("import with --local")),
            (is_guess, is_guess),
            "{ends}"
        );
    }
}

#[test]
fn import_picks_the_same_local_host_for_connections_with_swapped_sides() {
    let import = ipsec(&format!(
        "{SITE}; left=203.0.113.1; right=203.0.113.9; conn b; also=a; left=203.0.113.9; right=203.0.113.1; \
         leftsubnet=10.2.0.0/16; rightsubnet=10.1.0.0/16"
    ));
    expect(
        &import,
        &[
            AS_WRITTEN,
            "remote_addresses = [\"203.0.113.9\"]",
            "!remote_addresses = [\"203.0.113.1\"]",
            "# the original connection b was merged into this",
        ],
    );
}

#[test]
fn ipsec_conf_that_fits_strongswan_and_libreswan_equally_is_reported_as_a_guess() {
    for (line, expected) in [
        ("right=%any", "# The file is interpreted as a strongSwan configuration, which is a guess"),
        ("esp=aes128gcm16!", "# The file is interpreted as a strongSwan configuration;"),
        ("dpdaction=restart_by_peer", "# The file is interpreted as a libreswan configuration;"),
    ] {
        expect(&ipsec(&format!("{SITE}; {line}")), &[expected]);
    }
}

#[test]
fn import_does_not_open_a_libreswan_connection_without_a_peer_to_everybody() {
    let refused = "REFUSED right is not set, so libreswan does not load this connection";
    expect(&ipsec(&format!("{SITE}; left=%eth0")), &[refused, "![[connection]]"]);
    expect(&ipsec(&format!("{SITE}; left=%eth0; right=%any")), &["!REFUSED ", "[[connection]]"]);
}

#[test]
fn config_import_guesses_libreswan_if_both_leftsourceip_and_rightsourceip_are_set() {
    let lines = format!(
        "{SITE}; left=192.0.2.1; right=203.0.113.1; leftsourceip=10.1.0.1; rightsourceip=10.2.0.1"
    );
    let remark = "# leftsourceip = 10.1.0.1: ignored";
    expect(
        &ipsec(&lines),
        &[
            "# The file is interpreted as a libreswan",
            "remote_ts = [\"10.2.0.0/16\"]",
            "!pool",
            remark,
        ],
    );
    let choices = ImportOptions { dialect: Some(Dialect::StrongSwan), ..ImportOptions::default() };
    expect(&try_import(&[("ipsec.conf", &conf(&lines))], &choices).unwrap(), &["pool = ", remark]);
}

#[test]
fn import_takes_the_preferred_of_two_psks_for_one_peer_and_reports_the_other() {
    let text = conf(&format!("{SITE}; left=%defaultroute; right=%any; leftid=@gw; rightid=@sun"));
    for owners in ["@gw @sun", "@sun", "@gw", ""] {
        for (dialect, second, expected) in [
            (Dialect::StrongSwan, "new", ["psk = \"new\"", "# psk: several keys"]),
            (Dialect::Libreswan, "new", ["psk = \"old\"", "# psk: several keys"]),
            (Dialect::StrongSwan, "old", ["psk = \"old\"", "!# psk: several keys"]),
        ] {
            let secrets = format!("{owners} : PSK old\n{owners} : PSK {second}\n");
            let files = [("ipsec.conf", text.as_str()), ("ipsec.secrets", &secrets)];
            let choices = ImportOptions { dialect: Some(dialect), ..ImportOptions::default() };
            expect(&try_import(&files, &choices).unwrap(), &expected);
        }
    }
}

#[test]
fn import_never_writes_a_remote_id_that_admits_every_peer() {
    for id in ["%any", "*", "@*", "fqdn:*", "email:*", "@%any", "fqdn:%any"] {
        expect(&ipsec(&format!("{PEOPLE}; rightid={id}")), &["!remote_id"]);
    }
}

#[test]
fn imported_connection_with_an_address_pool_waits_for_its_peer_to_initiate() {
    expect(
        &ipsec(&format!("{PEOPLE}; left=%defaultroute; right=203.0.113.9; auto=start")),
        &["pool = ", "!start", "# the peer has to initiate, because it gets its address"],
    );
}

#[test]
fn import_reports_the_lost_limit_of_one_device_per_identity_for_pool_connections() {
    let implied = "# uniqueids is yes by default: the original gateway allowed one";
    expect(&ipsec(PEOPLE), &[implied, "!WIDER ", "!WEAKER "]);
    for value in ["yes", "replace", "keep"] {
        let import = ipsec(&format!("{PEOPLE}; config setup; uniqueids={value}"));
        expect(
            &import,
            &[&format!("WEAKER uniqueids = {value}: the original gateway allowed one"), "!WIDER "],
        );
    }
    for lines in [
        format!("{PEOPLE}; config setup; uniqueids=no"),
        format!("{SITE}; config setup; uniqueids=yes"),
    ] {
        assert!(!ipsec(&lines).text.contains("devices_per_user"), "{lines}");
    }
    for (value, is_reported) in [("replace", true), ("keep", true), ("no", false)] {
        let connection = format!(
            "a {{ version = 2; pools = p; unique = {value}; local {{ certs = gateway.pem }}; \
             children {{ a {{ local_ts = 10.1.0.0/16 }} }} }}"
        );
        let import = swanctl(&connection, "");
        let is_marked =
            import.connections[0].wider.iter().any(|it| it.contains("devices_per_user"));
        assert_eq!(is_marked, is_reported, "{value}");
    }
}

#[test]
fn config_import_adds_a_note_if_the_old_vpn_server_authenticated_itself_by_eap_tls_only() {
    let remark = "# the previous gateway authenticated itself with EAP-TLS only; if any Holdfast";
    expect(&ipsec(&format!("{PEOPLE}; leftauth=eap-tls; rightauth=eap-tls")), &[remark]);
    expect(&ipsec(&format!("{PEOPLE}; rightauth=eap-tls")), &[&format!("!{remark}")]);
}

#[test]
fn import_options_select_the_local_side_and_strongswan_or_libreswan_syntax() {
    let text = conf(&format!("{SITE}; left=%any; right=203.0.113.9"));
    for (local, dialect, side) in [
        (&["right"][..], None, SWAPPED),
        (&["left"], None, AS_WRITTEN),
        (&["203.0.113.9"], None, SWAPPED),
        (&[], Some(Dialect::Libreswan), SWAPPED),
    ] {
        let choices = ImportOptions {
            local: local.iter().map(|it| (*it).to_owned()).collect(),
            dialect,
            ..ImportOptions::default()
        };
        let import = try_import(&[("ipsec.conf", &text)], &choices).unwrap();
        expect(&import, &[side]);
        assert_eq!(import.guessed, 0);
    }
}

#[test]
fn import_translates_or_flags_access_restrictions_in_ipsec_conf() {
    let eap = "rightauth=eap-mschapv2; eap_identity=%identity";
    for (lines, expected) in [
        (String::new(), &["auth = \"certificate\"", "!WIDER ", "!remote_id"][..]),
        (
            "right=203.0.113.9".into(),
            &["remote_id = \"203.0.113.9\"", "allowed_sources = [\"203.0.113.9", "!WIDER "],
        ),
        ("right=sun.example.org".into(), &["!allowed_sources", "WIDER right = sun.example.org"]),
        ("right=%203.0.113.9".into(), &["remote_id = \"203.0.113.9\"", "!WIDER "]),
        ("right=203.0.113.0/24; rightid=%any".into(), &["allowed_sources = [\"203.0.113.0/24\"]"]),
        ("rightid=*@example.org".into(), &["remote_id = \"*@example.org\"", "!WIDER "]),
        ("rightid=@*.example.org".into(), &["remote_id = \"*.example.org\""]),
        ("rightid=\"/O=Example/CN=*\"".into(), &["remote_id = \"O=Example, CN=*\""]),
        ("rightid=10.0.0.0/8".into(), &["!remote_id", "WIDER every peer that authenticates"]),
        ("rightcert=client.pem".into(), &["remote_id = \"O=Example, CN=client\"", "WIDER pinned"]),
        (
            "rightcert=client.pem; rightid=client@example.org".into(),
            &["remote_id = \"client@example.org\""],
        ),
        ("rightcert=lost.pem".into(), &["REFUSED the peer's certificate lost.pem"]),
        (
            "leftca=\"O=Example, CN=Authority of tests\"; rightca=%same".into(),
            &["cas = [\"ours\"]"],
        ),
        ("rightauth=rsa-3072-sha384".into(), &["WIDER rightauth = rsa-3072-sha384"]),
        ("rightcertpolicy=1.2.3".into(), &["WIDER rightcertpolicy"]),
        ("config setup; strictcrlpolicy=yes".into(), &["WIDER strictcrlpolicy = yes"]),
        ("ca c; cacert=ours.pem; crluri=ldap://x/c.crl; auto=add".into(), &["WIDER ca c: crluri"]),
        (
            "ca c; cacert=ours.pem; crluri=http://x/c.crl; auto=add".into(),
            &["crl_url = \"http://x/c.crl\"", "!WIDER "],
        ),
        (
            "conn b; type=drop; rightsubnet=10.9.0.9; auto=route".into(),
            &["WIDER conn b: type = drop"],
        ),
        ("also=lost".into(), &["REFUSED also = lost"]),
        ("leftprotoport=tcp/443".into(), &["allow = [\"10.1.0.0/16 tcp:443\"]", "!WIDER "]),
        ("leftprotoport=17/1701".into(), &["REFUSED leftprotoport = 17/1701: L2TP"]),
        (
            "rightgroups=a; leftgroups=b".into(),
            &[
                "groups = [\"a\"]",
                "WIDER rightgroups: Holdfast takes the groups from",
                "!WIDER left",
            ],
        ),
        (
            "rightauth=psk; rightgroups=a".into(),
            &["REFUSED rightgroups: peers with a pre-shared key are in no group"],
        ),
        ("rigthid=x".into(), &["# rigthid: unknown option"]),
        ("ikelifetime=soon".into(), &["# ikelifetime = soon: this value cannot be read"]),
        ("rightauth=eap-tls".into(), &["auth = \"eap-tls\"", "[[ca]]"]),
        (
            eap.into(),
            &["name = \"ann\"", "name = \"bob\"", "!name = \"any", "!remote_id", "!WIDER "],
        ),
        (format!("{eap}; eap_identity=ann"), &["remote_id = \"ann\""]),
        (format!("{eap}; eap_identity=eve"), &["REFUSED the connection is for the user eve"]),
        (format!("{eap}; rightid=@laptops"), &["!remote_id", "WIDER rightid = @laptops"]),
        (format!("{eap}; pfs=no"), &["pool = "]),
        (format!("{eap}; authby=secret"), &["local_auth = \"certificate\""]),
        (format!("{eap}; rightsourceip=10.9.0.5/24"), &["addresses = [\"10.9.0.5-10.9.0.254\"]"]),
    ] {
        expect(&ipsec(&format!("{PEOPLE}; {lines}")), expected);
    }
}

#[test]
fn import_keeps_the_meaning_of_libreswan_defaults_and_keywords() {
    let base = "conn a; ikev2=insist; left=%defaultroute; leftcert=gateway.pem; leftid=%fromcert; \
                leftsubnet=10.1.0.0/16; right=%any; rightid=%fromcert; rightaddresspool=10.9.0.10-10.9.0.99; auto=add";
    for (lines, expected) in [
        (
            "pfs=no",
            &[
                "auth = \"certificate\"",
                "!remote_id",
                "!WIDER ",
                "# [ike] needs local_id = [\"O=Example, CN=gateway\"",
            ][..],
        ),
        ("rightca=%same", &["cas = [\"ours\"]", "WEAKER pfs = yes", "!WIDER "]),
        ("esp=aes_gcm256-null-dh19", &["!WIDER ", "!WEAKER "]),
        ("pam-authorize=yes", &["WIDER pam-authorize"]),
        (
            "config setup; uniqueids=no; ocsp-enable=yes",
            &["unique = \"never\"", "WIDER ocsp-enable"],
        ),
    ] {
        expect(&ipsec(&format!("{base}; {lines}")), expected);
    }
    // strongSwan would use this key for any peer, because it names the gateway.
    let text = conf(&format!("{SITE}; ikev2=insist; left=192.0.2.1; right=203.0.113.9"));
    let files =
        [("ipsec.conf", text.as_str()), ("ipsec.secrets", "192.0.2.1 203.0.113.77 : PSK other\n")];
    expect(
        &try_import(&files, &ImportOptions::default()).unwrap(),
        &["REFUSED no pre-shared key for 203.0.113.9"],
    );
}

#[test]
fn import_translates_or_flags_access_restrictions_in_swanctl_conf() {
    for (remote, rest, expected) in [
        ("", "", &["auth = \"certificate\"", "!WIDER "][..]),
        ("certs = client.pem", "", &["remote_id = \"O=Example, CN=client\"", "WIDER pinned"]),
        ("cert1 { file = client.pem }", "", &["remote_id = \"O=Example, CN=client\""]),
        ("cacert1 { file = ours.pem }", "", &["cas = [\"ours\"]"]),
        ("cacert1 { handle = 01 }", "", &["REFUSED remote: cacert1"]),
        ("revocation = strict", "", &["WIDER remote: revocation = strict"]),
        (
            "",
            "authorities { c { cacert = ours.pem; ocsp_uris = http://x } }",
            &["WIDER authorities.c.ocsp_uris"],
        ),
        (
            "",
            "authorities { c { cacert = ours.pem; crl_uris = http://x } }",
            &["crl_url = \"http://x\"", "!WIDER "],
        ),
        (
            "auth = eap-mschapv2; id = laptops; eap_id = %any",
            "",
            &["!remote_id", "WIDER remote: id = laptops"],
        ),
        (
            "auth = eap-mschapv2; groups = admins, Domain Users",
            "",
            &[
                "groups = [\"admins\", \"Domain Users\"]",
                "# remote: groups: the imported users are in no group",
            ],
        ),
        ("auth = eap-tls; cacerts = ours.pem", "", &["auth = \"eap-tls\"", "cas = [\"ours\"]"]),
    ] {
        let connection = format!(
            "a {{ version = 2; pools = p; local {{ certs = gateway.pem }}; remote {{ {remote} }}; \
             children {{ a {{ local_ts = 10.1.0.0/16 }} }} }}"
        );
        expect(&swanctl(&connection, rest), expected);
    }
}

#[test]
fn import_takes_dns_servers_from_strongswan_conf_and_flags_its_restrictions() {
    let text = conf(&format!("{PEOPLE}; rightauth=eap-radius"));
    for (charon, expected) in [
        (
            "plugins { eap-radius { server = logins.example.org\n secret = s } }",
            &["REFUSED RADIUS server logins.example.org"][..],
        ),
        (
            "dns1 = 10.1.0.53\n plugins { whitelist { enable = yes }\n\
             eap-radius { accounting = yes\n servers { a { address = 10.1.0.2\n secret = s } } } }",
            &[
                "dns = [\"10.1.0.53\"]",
                "accounting = true",
                "WIDER charon.plugins.whitelist.enable",
            ],
        ),
    ] {
        let files =
            [("ipsec.conf", text.as_str()), ("strongswan.conf", &format!("charon {{ {charon} }}"))];
        expect(&try_import(&files, &ImportOptions::default()).unwrap(), expected);
    }
}

#[test]
fn import_reports_a_crl_that_belongs_to_no_ca() {
    let files = [("ipsec.conf", &*conf(PEOPLE)), ("ipsec.d/crls/broken.crl", "none")];
    let import = try_import(&files, &ImportOptions::default()).unwrap();
    assert!(
        import.connections[0].wider.iter().any(|it| it.contains("broken.crl")),
        "{}",
        *import.text
    );
}

#[test]
fn import_merges_connections_only_if_they_served_the_same_peers() {
    let site = |name: &str, address: &str, local: &str, remote: &str| {
        format!(
            "{name} {{ remote_addrs = {address}; local {{ auth = psk }}; remote {{ auth = psk }}; \
             children {{ c {{ local_ts = 10.{local}.0.0/16; remote_ts = 10.{remote}.0.0/16 }} }} }}; "
        )
    };
    let north = site("north", "203.0.113.9", "1", "2");
    let two_sites = swanctl(&(north.clone() + &site("south", "203.0.113.77", "1", "3")), "");
    expect(
        &two_sites,
        &[
            "name = \"south\"",
            "remote_addresses = [\"203.0.113.9\"]",
            "allowed_sources = [\"203.0.113.77",
            "!# peers of connection south are assigned",
        ],
    );
    let by_name =
        site("north", "n.example.org", "1", "2") + &site("south", "s.example.org", "1", "3");
    expect(
        &swanctl(&by_name, ""),
        &["# peers of connection south are assigned", "WIDER remote_addrs"],
    );
    let same_site = swanctl(&(north.clone() + &site("more", "203.0.113.9", "1", "3")), "");
    expect(&same_site, &["remote_ts = [\"10.2.0.0/16\", \"10.3.0.0/16\"]", "!WIDER "]);
    expect(
        &swanctl(&(north + &site("more", "203.0.113.9", "4", "3")), ""),
        &["WIDER the peer's networks had different rights"],
    );

    let groups = ipsec(&format!(
        "{PEOPLE}; rightgroups=admins; conn b; also=a; rightgroups=guests; leftsubnet=10.4.0.0/16"
    ));
    expect(
        &groups,
        &[
            AS_WRITTEN,
            "groups = [\"admins\"]",
            "groups = [\"guests\"]",
            "!# peers of connection b are assigned",
            "!REFUSED ",
        ],
    );
}

#[test]
fn import_comments_out_a_section_that_config_check_refuses() {
    let addresses: Vec<String> = (1..=17).map(|host| format!("203.0.113.{host}")).collect();
    let lines =
        format!("{SITE}; rightid=@a; conn b; also=a; rightid=@b; right={}", addresses.join(","));
    let import = ipsec(&lines);
    expect(
        &import,
        &["name = \"a\"", "REFUSED config check: connection \"b\" has 17 remote_addresses"],
    );
    assert_eq!(import.connections[1].obstacle(), Some(Obstacle::Check));

    let secrets = format!("{} : EAP long\nann : EAP a\nANN : EAP b\n", "x".repeat(300));
    let files = [
        ("ipsec.conf", &*conf(&format!("{PEOPLE}; rightauth=eap-mschapv2"))),
        ("ipsec.secrets", &secrets),
    ];
    let import = try_import(&files, &ImportOptions::default()).unwrap();
    assert_eq!((import.usable(), import.left_out.len()), (1, 2), "{}", *import.text);
}

#[test]
fn importer_lists_every_known_option_once_and_reports_each_that_matters() {
    let mut seen = std::collections::HashSet::new();
    for (place, name, is_quiet) in options::test_support::all() {
        assert!(seen.insert((place, name)), "{name} is listed twice");
        let is_ipsec = matches!(place, Place::Conn | Place::End | Place::Setup | Place::Ca);
        assert!(!(is_ipsec && name.contains('_')), "{name} can never be found");
        let mut source = Source::new("a");
        for value in ["yes", "no", "ah", "insist", "force", "relaxed", "1.3", "ipv6", "pass"] {
            options::Setting::new(place, name, value).report(&mut source);
        }
        let is_silent = [&source.remarks, &source.wider, &source.weaker, &source.dropped]
            .iter()
            .all(|it| it.is_empty());
        assert_eq!(
            is_silent && source.reasons.is_empty() && source.routing.is_none(),
            is_quiet,
            "{name}"
        );
    }
}

#[test]
fn import_refuses_oversized_input_and_names_the_limit() {
    let error = |files: &[(&str, &str)]| {
        try_import(files, &ImportOptions::default()).unwrap_err().to_string()
    };
    let many =
        |line: &dyn Fn(usize) -> String, count: usize| (0..count).map(line).collect::<String>();
    let value = "x".repeat(60_000);
    for (text, limit) in [
        (many(&|n| format!("conn c{n}\n"), SOURCES_MAX + 1), "32768 connections"),
        (format!("conn a\n\tleft={value}{value}\n"), "64 KiB"),
        (
            format!("conn %default\n\tleft={value}\n{}", many(&|n| format!("conn c{n}\n"), 600)),
            "32 MiB",
        ),
        ("include ipsec.conf\n".repeat(4), "8192"),
    ] {
        let error = error(&[("ipsec.conf", &text)]);
        assert!(error.contains(limit), "{error}");
    }
    let directory = tempfile::tempdir().unwrap();
    let (main, large) =
        (directory.path().join("swanctl.conf"), directory.path().join("large.conf"));
    fs::write(&main, "include large.conf").unwrap();
    fs::File::create(&large).unwrap().set_len(files::FILE_BYTES_MAX + 1).unwrap();
    for path in [&main, &large] {
        let error = import(path, &ImportOptions::default()).unwrap_err().to_string();
        assert!(
            error.contains("large.conf: the configuration exceeds the limit of 16 MiB"),
            "{error}"
        );
    }
}

#[test]
fn import_reports_strongswan_sql_databases_without_their_passwords() {
    let text = conf(SITE);
    for plugin in ["sql", "attr-sql"] {
        let daemon = |value: &str| {
            format!("charon {{ plugins {{ {plugin} {{ load = yes\n database = {value}\n }} }} }}")
        };
        let report = format!("# left out: charon.plugins.{plugin}.database: the import does not");
        // The database may hold every connection, so the file may have none.
        for main in [("ipsec.conf", text.as_str()), ("swanctl.conf", "")] {
            let daemon = daemon("mysql://vpn:hunter2@localhost/ipsec");
            let files = [main, ("strongswan.conf", &daemon)];
            let import = try_import(&files, &ImportOptions::default()).unwrap();
            expect(&import, &[&report]);
            assert!(!format!("{}{import:?}", *import.text).contains("hunter2"));
        }
        let files = [("ipsec.conf", text.as_str()), ("strongswan.conf", &daemon(""))];
        expect(&try_import(&files, &ImportOptions::default()).unwrap(), &[&format!("!{report}")]);
    }
}

#[test]
fn import_never_suggests_a_wildcard_certificate_name_as_local_id() {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let names = ["*.example.org", "vpn.example.org"].map(str::to_owned);
    let certificate = rcgen::CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
    let pem = certificate.pem() + &key.serialize_pem();
    for id in ["", "@*.example.org", "other.example.org"] {
        let text = conf(&format!("{PEOPLE}; leftcert=wild.pem; leftid={id}"));
        let directory = gateway_files(&[
            ("ipsec.conf", &text),
            ("ipsec.d/certs/wild.pem", &pem),
            ("ipsec.d/private/wild.pem", &pem),
        ]);
        let import =
            import(&directory.path().join("ipsec.conf"), &ImportOptions::default()).unwrap();
        expect(&import, &["# the gateway's certificate has the wildcard name "]);
        let mut lines = import.text.lines();
        let line = lines.find(|line| line.starts_with("# [ike] needs local_id"));
        let is_right = |line: &str| line.contains("\"vpn.example.org\"") && !line.contains('*');
        assert!(line.is_some_and(is_right), "{}", *import.text);
    }
}

#[test]
fn import_reports_a_missing_libreswan_certificate_with_its_export_command() {
    let text = conf(&format!("{PEOPLE}; left=%defaultroute; right=%any; leftcert=\"Ann's VPN\""));
    let command = "`pk12util -o gateway.p12 -n 'Ann'\\''s VPN' -d sql:/var/lib/ipsec/nss`";
    for dialect in [Dialect::Libreswan, Dialect::StrongSwan] {
        let choices = ImportOptions { dialect: Some(dialect), ..ImportOptions::default() };
        let import = try_import(&[("ipsec.conf", &text)], &choices).unwrap();
        assert_eq!(import.connections[0].obstacle(), Some(Obstacle::Certificates));
        let has_command = import.text.contains(command);
        assert_eq!(has_command, dialect == Dialect::Libreswan, "{}", *import.text);
    }
}

#[test]
fn import_finds_a_private_key_in_der_and_in_pkcs12() {
    let key = openssl::pkey::PKey::private_key_from_pem(GATEWAY.as_bytes()).unwrap();
    let bundle = |passphrase: &str| {
        let mut builder = openssl::pkcs12::Pkcs12::builder();
        builder.pkey(&key);
        builder.cert(&openssl::x509::X509::from_pem(GATEWAY.as_bytes()).unwrap());
        builder.build2(passphrase).unwrap().to_der().unwrap()
    };
    let text = conf("conn a; leftcert=gateway.pem; right=%any; rightsubnet=10.2.0.0/16; auto=add");
    let directory = gateway_files(&[("ipsec.conf", &text)]);
    let with = |bytes: Vec<u8>| {
        fs::write(directory.path().join("ipsec.d/private/gateway.pem"), bytes).unwrap();
        import(&directory.path().join("ipsec.conf"), &ImportOptions::default()).unwrap()
    };
    for bytes in
        [key.private_key_to_der().unwrap(), key.private_key_to_pkcs8().unwrap(), bundle("")]
    {
        expect(&with(bytes), &["key_file = ", "[[connection]]", "!REFUSED "]);
    }
    let locked = with(bundle("swordfish"));
    assert!(locked.text.contains("may be one that has a passphrase"), "{}", *locked.text);
}

#[test]
fn import_of_a_dhcp_or_radius_address_pool_asks_for_a_local_pool_and_writes_no_remote_ts() {
    for list in ["%dhcp", "10.9.0.0/24, %radius"] {
        let import = ipsec(&format!(
            "conn a; keyexchange=ikev2; authby=secret; leftsubnet=10.1.0.0/16; right=%any; \
             rightsourceip={list}; auto=add"
        ));
        let pool = format!("# pool = \"{list}\"");
        expect(&import, &[&pool, "REFUSED rightsourceip = %", "!REFUSED pools", "![[pool]]"]);
        assert!(import.text.contains(&format!("add a [[pool]] with name = \"{list}\"")));
        assert!(!import.text.contains("remote_ts"), "{}", *import.text);
    }
}

#[test]
fn config_import_reports_that_the_private_key_of_the_server_certificate_is_encrypted() {
    let text = "connections { a { local { id = gateway.example.org\n }\n remote { }\n \
                children { a { } } } }";
    let key = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let files = [("swanctl.conf", text), ("private/gateway.pem", key)];
    let import = try_import(&files, &ImportOptions::default()).unwrap();
    expect(&import, &["REFUSED the private key of the certificate ", "!REFUSED no gateway cert"]);
    let fault = "x509/gateway.pem may be one that has a passphrase";
    assert!(import.text.contains(fault), "{}", *import.text);
}

#[test]
fn import_treats_libreswan_fromcert_with_a_psk_as_any_identity() {
    let read = |id: &str, dialect| {
        let text = conf(&format!("{SITE}; left=%defaultroute; right=%any; {id}=%fromcert"));
        let choices = ImportOptions { dialect: Some(dialect), ..ImportOptions::default() };
        try_import(&[("ipsec.conf", &text)], &choices).unwrap()
    };
    expect(
        &read("rightid", Dialect::Libreswan),
        &["# rightid = %fromcert: imported as any identity", "psk = ", "!remote_id", "!REFUSED "],
    );
    expect(&read("leftid", Dialect::Libreswan), &["REFUSED local identity: "]);
    expect(&read("rightid", Dialect::StrongSwan), &["REFUSED remote identity: "]);
}

#[test]
fn import_of_ipsec_secrets_reports_a_duplicate_eap_user_and_keeps_the_others_on_its_line() {
    let text = conf(&format!("{PEOPLE}; rightauth=eap-mschapv2"));
    let secrets = "username phone1 : EAP one\nusername phone2 : EAP two\n";
    let files = [("ipsec.conf", &*text), ("ipsec.secrets", secrets)];
    let import = try_import(&files, &ImportOptions::default()).unwrap();
    expect(&import, &["name = \"phone1\"", "name = \"phone2\""]);
    let why = "ipsec.secrets:2: user \"username\": an earlier user has the same name";
    assert!(matches!(&import.left_out[..], [only] if only.contains(why)), "{:?}", import.left_out);
}

/// Imports an `ipsec.conf` with two site-to-site connections, which get the extra options in `a`
/// and `b`.
fn two_sites(a: &str, b: &str) -> Import {
    let common = "keyexchange=ikev2; authby=secret; auto=add; left=%defaultroute";
    ipsec(&format!(
        "conn a; {common}; right=203.0.113.1; {a}; conn b; {common}; right=203.0.113.2; {b}"
    ))
}

#[test]
fn import_suggests_a_metric_for_a_second_tunnel_to_the_same_network() {
    let remark =
        "# the connection a has the same remote_ts; if this tunnel is its backup, set metric = 1";
    let to = |network: &str| format!("leftsubnet=10.1.0.0/16; rightsubnet={network}");
    for network in ["10.2.0.0/16", "0.0.0.0/0"] {
        let import = two_sites(&to(network), &to(network));
        expect(&import, &[remark, "!# the connection b has the same"]);
        assert_eq!(import.text.matches(remark).count(), 1);
    }
    expect(&two_sites(&to("10.2.0.0/16"), &to("10.3.0.0/16")), &[&format!("!{remark}")]);
}

#[test]
fn config_import_warns_if_local_ts_covers_the_addresses_of_other_peers() {
    let hub = |local: &str| {
        two_sites(
            &format!("leftsubnet={local}; rightsubnet=10.2.0.0/16"),
            "leftsubnet=10.1.0.0/16; rightsubnet=10.3.0.0/16",
        )
    };
    let remark = "# local_ts covers 10.3.0.0/16 (remote_ts of the connection b), but Holdfast does \
                  not forward between tunnels by default; set forward_to_peers = true in both \
                  connections (see docs/access.md)";
    for local in ["10.3.0.0/16", "10.0.0.0/8"] {
        expect(&hub(local), &[remark, "!# local_ts covers 10.2."]);
    }
    for local in ["10.1.0.0/16", "0.0.0.0/0"] {
        expect(&hub(local), &["!# local_ts covers"]);
    }
    let clients = ipsec(&PEOPLE.replace("10.1.0.0/16", "10.0.0.0/8"));
    expect(&clients, &["# local_ts covers 10.9.0.0/24 (addresses from a [[pool]])"]);
    expect(&ipsec(PEOPLE), &["!# local_ts covers"]);
}

#[test]
fn connection_without_a_local_identity_gets_the_given_address_or_a_warning() {
    let (kept, warned) = ("local_id = \"198.51.100.7\"", "# the gateway's identity was its IP");
    for (more, local, expected) in [
        ("", "left", warned),
        ("", "198.51.100.7", kept),
        ("", "2001:db8::7 198.51.100.7", kept),
        ("", "198.51.100.7 198.51.100.8", warned),
        ("leftid=@moon", "198.51.100.7", "local_id = \"moon\""),
    ] {
        let text = conf(&format!("{SITE}; left=%defaultroute; right=203.0.113.9; {more}"));
        let local = local.split(' ').map(str::to_owned).collect();
        let options = ImportOptions { local, ..ImportOptions::default() };

        let import = try_import(&[("ipsec.conf", &text)], &options).unwrap();
        expect(&import, &[expected]);
        assert_eq!(import.unidentified, usize::from(expected == warned));
    }
}

#[test]
fn refusal_of_all_proposals_names_the_unsupported_algorithm() {
    for (line, algorithm) in [
        ("ike=aes256-sha384-modp1536!", "modp1536"),
        ("ike=aes128gcm128-aesxcbc-modp2048!", "aesxcbc"),
        ("ike=aes256-sha256-x25519-ke1_kyber3!", "ke1_kyber3"),
        ("ike=aes192-sha256-ecp256!", "aes192"),
        ("esp=3des-sha256!", "3des"),
    ] {
        let import = ipsec(&format!("{SITE}; {line}"));
        let reason = &import.connections[0].reasons[0].what;
        assert!(reason.ends_with(&format!("because of {algorithm}")), "{reason}");
    }
}

#[test]
fn stray_text_in_an_imported_file_is_reported_at_its_own_line() {
    let swanctl = "connections {\n a {\n }\n}\n".to_owned();
    for (name, valid) in [("ipsec.conf", conf(SITE)), ("swanctl.conf", swanctl)] {
        for stray in ["admin@vpn:~$ cat file", "root@vpn:/etc# cat file", "```", "Note: see below"]
        {
            let before = (format!("{stray}\n\n# comment\n{valid}"), 1);
            let after = (format!("{valid}{stray}\n\n\n"), valid.lines().count() + 1);
            for (text, line) in [before, after] {
                let error = try_import(&[(name, &text)], &ImportOptions::default()).unwrap_err();
                assert!(
                    error.to_string().contains(&format!("{name}:{line}: ")),
                    "{stray}: {error}"
                );
            }
        }
    }
}
