//! Tests that both spellings of every alias mean the same, and that only the released one is
//! replicated.

use super::{ALIASES, Alias};
use crate::shared::{Document, render, shown_name, text_of, to_released_spelling};
use crate::{AgentConfig, Config, Problem};
use holdfast_api::Setting;
use holdfast_ike::testing::certificates::{CA, GATEWAY_RSA, OTHER_CA};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tempfile::TempDir;

const RELEASED: &str = include_str!("released.toml");
const RELEASED_TARGET: &str = include_str!("released-target.toml");

fn key_files() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for name in ["road.psk", "old.psk"] {
        let path = directory.path().join(name);
        fs::write(&path, format!("key in {name}\n")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    }
    directory
}

fn ca(header: &str, name: &str, pem: &str) -> String {
    format!("[[{header}]]\nname = \"{name}\"\ncertificate = '''\n{pem}'''\n")
}

/// Returns a member's configuration file that uses the original spelling of every aliased option
/// and value.
fn released_file() -> String {
    let addresses = "[addresses]\ncommon_ipv6 = \"2001:db8::100\"\noutside_prefix_ipv6 = \"2001:db8::/64\"\n\
                     further_common = [\"198.51.100.101\"]\n";
    let connection = |name: &str, options: &str| {
        format!("[[connection]]\nname = \"{name}\"\n{options}\nremote_ts = [\"10.78.0.0/16\"]\n")
    };
    [
        RELEASED
            .replace("[cluster]\n", "[cluster]\nlevel_max = 35\n")
            .replace("[addresses]\n", addresses)
            .replace("delivery = \"clear\"", "delivery = \"marked\""),
        format!("[[credential]]\nname = \"own\"\ncertificate = '''\n{GATEWAY_RSA}'''\nkey = '''\n{GATEWAY_RSA}'''\n"),
        ca("authority", "company", CA),
        connection("a", "psk_octets = \"6161\"\nformer_psk = \"old\"\ncommon = \"198.51.100.101\""),
        connection("b", "psk = \"b\"\nformer_psk_file = \"old.psk\""),
        connection("c", "psk = \"c\"\nformer_psk_octets = \"6363\""),
        connection("d", "auth = \"certificate\"\nauthorities = [\"company\"]"),
    ]
    .concat()
}

/// Returns a configuration text in which one option or section has its newer name. With
/// `keeps_released`, an option appears under both its original and its newer name.
fn with_new(text: &str, alias: &Alias, keeps_released: bool) -> String {
    let mut section = "";
    let mut lines = Vec::new();
    for line in text.lines() {
        let value = line.strip_prefix(alias.stored).and_then(|rest| rest.strip_prefix(" = "));
        if line.starts_with('[') {
            section = line.trim_matches(['[', ']']);
            let is_renamed = alias.section.is_empty() && section == alias.stored;
            lines.push(if is_renamed { line.replace(section, alias.new) } else { line.to_owned() });
        } else if let Some(value) = value.filter(|_| section == alias.section) {
            let new = alias.value(value.trim_matches('"')).map(|(_, new)| format!("{new:?}"));
            lines.push(format!("{} = {}", alias.new, new.as_deref().unwrap_or(value)));
            lines.extend(keeps_released.then(|| line.to_owned()));
        } else {
            lines.push(line.to_owned());
        }
    }
    lines.join("\n") + "\n"
}

/// Returns the aliases of renamed options that can appear in a member's configuration file.
fn of_member() -> impl Iterator<Item = &'static Alias> {
    ALIASES.iter().filter(|it| !["marks", "former_psk_digest"].contains(&it.stored))
}

fn meaning(text: &str, directory: &Path) -> String {
    let config = Config::parse(text, directory).unwrap();
    let connections = config.expect_traffic().connections.iter();
    let keys = connections.flat_map(|it| it.other_keys.iter().map(|it| &it.psk).chain([&it.psk]));
    let keys: Vec<Vec<u8>> = keys.map(|key| key.as_bytes().to_vec()).collect();
    format!("{keys:?} {:?}", Config { warnings: Vec::new(), ..config })
}

fn listed(problems: &[Problem]) -> Vec<String> {
    problems.iter().map(ToString::to_string).collect()
}

#[test]
fn every_option_alias_gives_the_same_configuration_and_the_same_replicated_settings() {
    let (files, released) = (key_files(), released_file());
    let directory = files.path();
    let expected = meaning(&released, directory);
    let mut document = Document::parse(&released, directory).unwrap();
    for alias in of_member() {
        let new = with_new(&released, alias, false);
        assert_ne!(new, released, "the file lacks {alias:?}");
        assert_eq!(meaning(&new, directory), expected, "{alias:?}");
        let respelled = Document::parse(&new, directory).unwrap();
        assert_eq!(respelled.settings(), document.settings(), "{alias:?}");
        assert_eq!(
            &Document::parse_proposed(&new, directory).unwrap(),
            document.settings(),
            "{alias:?}"
        );
        assert_eq!(document.follow(&respelled), [""; 0], "{alias:?} needs no restart");
    }
    let settings = document.settings();
    assert_eq!(text_of(&settings["tunnel.spread_by"]), "spread_by = \"connection\"\n");
    assert!(text_of(&settings["connection.road"]).contains("\nliveness_s = 30\n"));
    assert!(settings.contains_key("authority.company"));
}

#[test]
fn agent_config_accepts_the_gue_section_or_its_alias_marks_but_not_both() {
    let parse = |text: &str| AgentConfig::parse(text, Path::new("/"));
    let released = parse(RELEASED_TARGET).unwrap();
    assert!(released.gue.is_some());
    let new = parse(&RELEASED_TARGET.replace("[marks]", "[gue]")).unwrap();
    assert_eq!(format!("{new:?}"), format!("{released:?}"));
    let both = format!("{RELEASED_TARGET}[gue]\nrequire = true\naddress = \"192.0.2.11\"\n");
    let problems = listed(&parse(&both).unwrap_err());
    assert!(matches!(&problems[..], [only] if only.contains("both gue and marks")), "{problems:?}");
}

#[test]
fn config_option_set_under_both_names_is_an_error_at_the_line_of_the_alias() {
    let (files, released) = (key_files(), released_file());
    for alias in of_member().filter(|it| !it.section.is_empty() && it.new != it.stored) {
        let both = with_new(&released, alias, true);
        let expected = format!("both {} and {} are set", alias.new, alias.stored);
        let problems = Config::parse(&both, files.path()).unwrap_err();
        let [problem] = &problems[..] else { panic!("{problems:?}") };
        assert!(problem.what.starts_with(&expected), "{problem}");
        let other = if alias.documented == alias.new { alias.stored } else { alias.new };
        assert!(both.lines().nth(problem.line - 1).unwrap().starts_with(other), "{problem}");
        assert_eq!(Document::parse_proposed(&both, files.path()).unwrap_err(), problems);
        assert!(Document::parse(&both, files.path()).unwrap_err().what.starts_with(&expected));
    }
}

#[test]
fn config_sections_named_ca_and_its_alias_authority_can_be_mixed_and_keep_their_order() {
    let files = key_files();
    let with =
        |header: &str| released_file() + &ca(header, "b", OTHER_CA) + &ca("authority", "a", CA);
    let (mixed, released) = (with("ca"), with("authority"));
    assert_eq!(meaning(&mixed, files.path()), meaning(&released, files.path()));
    let settings = |text: &str| Document::parse(text, files.path()).unwrap().settings().clone();
    assert_eq!(settings(&mixed), settings(&released));
    let many = RELEASED.to_owned() + &"[[ca]]\n[[authority]]\n".repeat(33);
    let problems = Config::parse(&many, files.path()).unwrap_err();
    assert!(problems[0].what.contains("66"), "{problems:?}");
}

#[test]
fn config_errors_name_an_option_as_it_was_written_and_suggest_the_documented_name() {
    let files = key_files();
    for (line, expected) in [
        ("liveness_s = -1", "liveness_s: must be"),
        ("dpd_interval_s = -1", "dpd_interval_s: must be"),
        ("livenes_s = 1", "did you mean \"dpd_interval_s\"?"),
        ("dpd_interval = 1", "did you mean \"dpd_interval_s\"?"),
    ] {
        let text = RELEASED.replace("liveness_s = 30", line);
        let problems = Config::parse(&text, files.path()).unwrap_err();
        assert!(problems[0].to_string().contains(expected), "{problems:?}");
        assert_eq!(text.lines().nth(problems[0].line - 1), Some(line));
    }
    let text = RELEASED.replace("liveness_s = 30", "liveness_s = -1");
    let document = Document::parse(&text, files.path()).unwrap();
    let problems = document.config(document.settings()).unwrap_err();
    assert!(problems[0].what.starts_with("dpd_interval_s: "), "{problems:?}");
}

#[test]
fn exported_config_uses_the_documented_option_names_and_reads_back_identically() {
    let files = key_files();
    let document = Document::parse(&released_file(), files.path()).unwrap();
    let export = render(document.settings());
    for alias in of_member() {
        let is_synonym = alias.documented != alias.new;
        assert!(is_synonym || with_new(&export, alias, false) == *export, "{alias:?}");
    }
    assert!(export.contains("\ncommon = ") && !export.contains("\nvip"));
    assert_eq!(&Document::parse_proposed(&export, files.path()).unwrap(), document.settings());
    let shown = export.replace("psk_hex", "psk_digest");
    let proposed = Document::parse_proposed(&shown, files.path()).unwrap();
    assert!(text_of(&proposed["connection.c"]).starts_with("former_psk_digest = \"6363\"\n"));
    assert!(render(&proposed).contains("\nprevious_psk_digest = \"6363\"\n"));
}

#[test]
fn config_setting_names_are_shown_as_the_manual_spells_them() {
    for (stored, shown) in [
        ("authority.a.b", "ca.a.b"),
        ("tunnel.spread_by", "tunnel.affinity"),
        ("addresses.common", "addresses.common"),
        ("connection.liveness_s", "connection.liveness_s"),
    ] {
        assert_eq!(shown_name(stored), shown);
    }
}

#[test]
fn option_alias_on_the_command_line_replaces_the_option_under_its_original_name() {
    let section = holdfast_options::daemon::connection::SECTION;
    let mut entry = crate::edit::Entry::parse(section, "liveness_s = 30").unwrap();
    entry.set_typed(&[("dpd_interval_s", "5"), ("policy", "rekey")]).unwrap();
    assert_eq!(text_of(&entry.to_stored(0)), "liveness_s = 5\npolicy = \"renew\"\n");
    let error = entry.set_typed(&[("dpd_interval_s", "5"), ("liveness_s", "6")]).unwrap_err();
    assert!(error.starts_with("both dpd_interval_s and liveness_s"), "{error}");
}

#[test]
fn option_aliases_in_control_socket_requests_are_converted_to_their_original_names() {
    let setting = |name: &str, text: &str| Setting {
        name: name.to_owned(),
        rank: 0,
        text: Some(text.to_owned()),
    };
    let mut request = [
        setting("ca.a", "name = 'a'\n"),
        setting("tunnel.affinity", "affinity = 'flow'\n"),
        setting("connection.a", "psk_hex = '61'\nprevious_psk = 'b'\n"),
        setting("connection.b", "psk='b'\nliveness_s=1\n"),
    ];
    to_released_spelling(&mut request).unwrap();
    let expected = [
        setting("authority.a", "name = \"a\"\n"),
        setting("tunnel.spread_by", "spread_by = \"connection\"\n"),
        setting("connection.a", "former_psk = \"b\"\npsk_octets = \"61\"\n"),
        setting("connection.b", "liveness_s = 1\npsk = \"b\"\n"),
    ];
    assert_eq!(request, expected);
    let error = to_released_spelling(&mut [setting("ca.a", ""), setting("authority.a", "")]);
    assert!(error.unwrap_err().contains("both ca.a and authority.a"));
}

#[test]
fn settings_in_control_socket_requests_are_stored_with_one_plain_option_on_each_line() {
    let stored = |name: &str, text: &str| {
        let mut request = [Setting { name: name.to_owned(), rank: 0, text: Some(text.to_owned()) }];
        to_released_spelling(&mut request).map(|()| request[0].text.clone().unwrap())
    };
    for text in ["allow=['a']", "\t'allow'  = [\n'a', # b\n]\r\n", r#""\u0061llow" = ['a']"#] {
        assert_eq!(stored("connection.a", text).unwrap(), "allow = [\"a\"]\n", "{text}");
    }
    assert_eq!(stored("user.a", " password='hush'").unwrap(), "password = \"hush\"\n");
    let error = stored("connection.a", "name = 'b'").unwrap_err();
    assert_eq!(error, "connection.a: the option name must be \"a\"");
}

#[test]
fn member_specific_config_sections_load_despite_a_broken_ca_entry() {
    let files = key_files();
    let path = files.path().join("holdfast.toml");
    for rest in ["[[ca]]\nname = \"cut", "[[ca]]\nname = \"no certificate\"\n"] {
        fs::write(&path, format!("{RELEASED}{rest}")).unwrap();
        assert_eq!(Config::load_own(&path).unwrap().member.id, 1, "{rest}");
    }
}
