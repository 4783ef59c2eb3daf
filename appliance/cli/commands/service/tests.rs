//! Tests of the configuration changes that `holdfast service add` and `set` make.

use super::edit::{self, Edit, ServiceArguments};
use crate::cli::answer::Fault;
use crate::config::shared;
use clap::Parser;
use holdfast_api::{Setting, Settings};
use holdfast_cluster::SettingMap;
use holdfast_crypto::SecretBytes;
use toml::Table;

#[derive(Debug, Parser)]
struct Add {
    #[command(flatten)]
    service: ServiceArguments,
}

/// Returns a test configuration with the targets (backend servers) web1 and web2, and these further
/// settings.
fn settings(more: &[(&str, &str)]) -> Settings {
    let targets = [("target.web1", "name = 'web1'"), ("target.web2", "name = 'web2'")];
    let settings = targets.iter().chain(more).map(|(name, text)| Setting {
        name: (*name).to_owned(),
        rank: 0,
        text: Some((*text).to_owned()),
    });
    Settings { settings: settings.collect(), ..Settings::default() }
}

fn add(settings: &Settings, line: &str) -> Result<Edit, Fault> {
    let words = std::iter::once("add").chain(line.split(' '));
    edit::prepare(settings, &Add::parse_from(words).service)
}

fn assert_writes(edit: &Edit, expected: &[(&str, &str)]) {
    let table = |text: &str| toml::from_str::<Table>(text).unwrap();
    let settings = edit.request.settings.iter();
    let written: Vec<_> =
        settings.map(|it| (it.name.as_str(), table(it.text.as_ref().unwrap()))).collect();
    let expected: Vec<_> = expected.iter().map(|(name, text)| (*name, table(text))).collect();
    assert_eq!(written, expected);
}

#[test]
fn cli_service_add_writes_its_options() {
    let line = "web --address 198.51.100.7 --protocol tcp --port 443,8000-8010 --target web1=3 --check tcp:443";
    let edit = add(&settings(&[]), line).unwrap();
    let text = "name = 'web'\naddresses = ['198.51.100.7']\nprotocols = ['tcp']\n\
        ports = [443, '8000-8010']\ncheck = 'tcp:443'\ntargets = [{ name = 'web1', weight = 3 }]";
    assert_writes(&edit, &[("service.web", text)]);
    assert!(add(&settings(&[]), "default --target web1").is_err());
}

#[test]
fn cli_service_add_changes_only_the_given_options_and_primary_or_backup_backends() {
    let old = "name = 'web'\nports = [80]\ncheck = 'tcp:80'\n\
        targets = ['web1', 'web2', { name = 'spare', backup = true }]";
    let settings = settings(&[("service.web", old)]);
    for (line, expected) in [
        (
            "web --unset check --target web2",
            "targets = [{ name = 'spare', backup = true }, 'web2']",
        ),
        ("web --unset check --unset backup", "targets = ['web1', 'web2']"),
        (
            "web --check udp:9 --backup web2",
            "check = 'udp:9'\ntargets = ['web1', { name = 'web2', backup = true }]",
        ),
    ] {
        let expected = format!("name = 'web'\nports = [80]\n{expected}");
        assert_writes(&add(&settings, line).unwrap(), &[("service.web", &expected)]);
    }
}

#[test]
fn cli_service_add_keeps_its_targets_in_the_default_service_only_on_request() {
    let (settings, line) = (settings(&[]), "web --target web1 --target web2");

    let service = ("service.web", "name = 'web'\ntargets = ['web1', 'web2']");
    let left = add(&settings, &format!("{line} --leave-default")).unwrap();
    assert_writes(&left, &[service]);

    let kept = add(&settings, &format!("{line} --keep-in-default")).unwrap();
    let web1 = ("target.web1", "name = 'web1'\ndefault_service = true");
    let web2 = ("target.web2", "name = 'web2'\ndefault_service = true");
    assert_writes(&kept, &[service, web1, web2]);
}

#[test]
fn cli_service_add_keeps_backend_weight_and_backup_flag_in_the_rendered_config() {
    let line = "web --port 80 --target web1=2 --backup web2 --leave-default";
    let text = add(&settings(&[]), line).unwrap().request.settings.remove(0).text.unwrap();
    let mut stored = SettingMap::new();
    let setting = holdfast_cluster::Setting::new(0, SecretBytes::new(text.into_bytes()));
    stored.insert("service.web".to_owned(), setting);
    let file = format!("[targets]\nlisten = '127.0.0.1:1'\n{}", shared::render(&stored).as_str());
    let file: Table = toml::from_str(&file).unwrap();
    let targets = &file["service"][0]["targets"];
    assert_eq!(targets[0]["weight"].as_integer(), Some(2));
    assert_eq!(targets[1]["backup"].as_bool(), Some(true));
}

const UNNAMED: (&str, &str) = (
    "target.10.0.1.20",
    "name = '10.0.1.20'\naddress = '10.0.1.20'\ndelivery = 'nat'\ndefault_service = false",
);
const NAMED: (&str, &str) =
    ("target.b", "name = 'b'\naddress = '10.0.1.21'\ndelivery = 'nat'\ndefault_service = false");
const SHOP: (&str, &str) =
    ("service.shop", "name = 'shop'\nports = [80]\ntargets = ['10.0.1.20', 'b']");

#[test]
fn service_with_servers_creates_or_reuses_nat_targets_in_one_change() {
    let text = "name = 'web'\nprotocols = ['tcp']\nports = [80]\ntarget_port = 8080\n\
        check = 'tcp:8080'\navoid_silent_targets = true\ntargets = ['10.0.1.20', 'b']";
    let web = ("service.web", text);

    for flag in ["--server", "--target"] {
        let line = format!("web --port 80 {flag} 10.0.1.20:8080 {flag} b=10.0.1.21:8080");
        assert_writes(&add(&settings(&[]), &line).unwrap(), &[web, UNNAMED, NAMED]);
        assert_writes(&add(&settings(&[UNNAMED, NAMED, web]), &line).unwrap(), &[web]);

        let line = format!("web --port 80 --target-port 8080 {flag} 10.0.1.20 {flag} 10.0.1.21");
        assert_writes(&add(&settings(&[UNNAMED, NAMED, SHOP]), &line).unwrap(), &[web]);
    }
}

#[test]
fn flags_replace_the_defaults_of_a_service_with_servers() {
    for (flags, options) in [
        ("--protocol udp", "protocols = ['udp']"),
        ("--unset check --unset avoid-silent-targets", "protocols = ['tcp']"),
        (
            "--check https:53/ --check-timeout 3s --check-interval 500ms --check-fall 4 \
             --check-rise 5 --check-status 200 --check-text ok --min-healthy 1 --fail-open false \
             --reset-on-failure --avoid-silent-targets=false",
            "protocols = ['tcp']\ncheck = 'https:53/'\ncheck_timeout_ms = 3000\n\
             check_interval_ms = 500\ncheck_fall = 4\ncheck_rise = 5\ncheck_status = '200'\n\
             check_text = 'ok'\nmin_healthy = 1\nfail_open = false\nreset_on_failure = true\n\
             avoid_silent_targets = false",
        ),
    ] {
        let edit = add(&settings(&[NAMED]), &format!("s --server 10.0.1.21:53 {flags}")).unwrap();
        let text = format!("name = 's'\nports = [53]\ntargets = ['b']\n{options}");
        assert_writes(&edit, &[("service.s", &text)]);
    }
}

#[test]
fn server_joins_a_service_without_changing_its_other_targets_or_options() {
    let old = ("service.shop", "name = 'shop'\nports = [80]\ntargets = ['10.0.1.20']");
    let edit = add(&settings(&[UNNAMED, old]), "shop --server b=10.0.1.21:80").unwrap();
    assert_writes(&edit, &[SHOP, NAMED]);
}

#[test]
fn direct_clients_are_added_replaced_and_removed_with_flags() {
    let nat = format!("{}\ndirect_nat = '10.0.1.102'", SHOP.1);
    let office = format!("{nat}\ndirect_from = ['10.0.1.0/24', '10.0.2.0/24']");
    let branch = format!("{nat}\ndirect_from = ['10.0.3.0/24']");

    for (before, flags, after) in [
        (SHOP.1, "--direct-from 10.0.1.0/24,10.0.2.0/24 --direct-nat 10.0.1.102", office.as_str()),
        (office.as_str(), "--port 80", office.as_str()),
        (office.as_str(), "--direct-from 10.0.3.0/24", branch.as_str()),
        (office.as_str(), "--unset direct_from --unset direct_nat", SHOP.1),
    ] {
        let settings = settings(&[UNNAMED, NAMED, (SHOP.0, before)]);
        let edit = add(&settings, &format!("shop {flags}")).unwrap();
        assert_writes(&edit, &[(SHOP.0, after)]);
        assert_eq!(edit.has_direct_clients, after != SHOP.1, "{flags}");
    }
}

#[test]
fn only_unnamed_servers_are_removed_with_their_last_service() {
    let removed = |request: holdfast_api::ChangeSettings| {
        Vec::from_iter(
            request.settings.into_iter().filter(|it| it.text.is_none()).map(|it| it.name),
        )
    };

    let alone = settings(&[UNNAMED, NAMED, SHOP]);
    assert_eq!(removed(edit::prepare_removal(&alone, "shop").unwrap()), [SHOP.0, UNNAMED.0]);
    assert_eq!(
        removed(add(&alone, "shop --remove-server 10.0.1.20").unwrap().request),
        [UNNAMED.0]
    );
    assert!(removed(add(&alone, "shop --remove-server 10.0.1.21").unwrap().request).is_empty());

    let other = ("service.other", "name = 'other'\ntargets = ['10.0.1.20']");
    let shared = settings(&[UNNAMED, NAMED, SHOP, other]);
    assert_eq!(removed(edit::prepare_removal(&shared, "shop").unwrap()), [SHOP.0]);
}

#[test]
fn servers_that_contradict_the_targets_or_each_other_are_refused() {
    let clear = ("target.c", "name = 'c'\naddress = '10.0.1.22'");
    let settings = settings(&[UNNAMED, NAMED, SHOP, clear]);
    for (line, expected) in [
        ("web --server 10.0.1.20", "needs a port"),
        ("web --server 10.0.1.20:80 --server 10.0.1.21:81", "has port 81"),
        ("web --port 80 --server 10.0.1.20 --server 10.0.1.21:81", "has port 81"),
        ("shop --server 10.0.1.30:81", "has port 81"),
        ("shop --server x=10.0.1.21", "is already target"),
        ("shop --server b=10.0.1.30", "does not have the address"),
        ("shop --server 10.0.1.22", "does not use NAT delivery"),
        ("shop --remove-server c", "has no target"),
    ] {
        let fault = format!("{:?}", add(&settings, line).unwrap_err());
        assert!(fault.contains(expected), "{line}: {fault}");
    }
}

#[test]
fn options_of_a_check_are_removed_with_it() {
    let options = format!("{}\ncheck_host = 'a'\ncheck_fall = 5", SHOP.1);
    let [http, https] = ["http", "https"].map(|it| format!("{options}\ncheck = '{it}:80'"));
    let settings = settings(&[UNNAMED, NAMED, (SHOP.0, &http)]);

    assert_writes(&add(&settings, "shop --check https:80").unwrap(), &[(SHOP.0, &https)]);
    assert_writes(&add(&settings, "shop --unset check").unwrap(), &[SHOP]);
}

#[test]
fn only_the_default_check_of_servers_follows_their_port() {
    let avoids = "avoid_silent_targets = true";
    for (option, old, flags, new) in [
        (avoids, 80, "", 81),
        (avoids, 80, " --check tcp:80", 80),
        (avoids, 22, "", 22),
        ("", 80, "", 80),
    ] {
        let text = |port| format!("{}\n{option}\ncheck = 'tcp:{port}'", SHOP.1);
        let settings = settings(&[UNNAMED, NAMED, (SHOP.0, &text(old))]);
        let edit = add(&settings, &format!("shop --target-port 81{flags}")).unwrap();
        assert_writes(&edit, &[(SHOP.0, &format!("{}\ntarget_port = 81", text(new)))]);
    }
}
