use super::*;
use holdfast_api::{ChangeSettings, Consent, Intent, UserLogin};
use holdfast_config::Check;
use holdfast_config::shared::Document;
use holdfast_ike::testing::certificates::{CA, OTHER_CA};
use holdfast_member::RequestedSettings;
use holdfast_member::testing::History;
use holdfast_options::{Omission, daemon};
use std::path::Path;

pub(crate) const HUB: &str = "
member = { id = 1, data_dir = 'data' }
cluster = { ca = 'ca', certificate = 'pem', key = 'key', member = [{ id = 1, address = '10.99.0.1:7000' }] }
addresses = { common = '198.51.100.100', inside = '192.0.2.100', outside_prefix = '198.51.100.0/24', inside_prefix = '192.0.2.0/24' }
outside = { device = 'net_null0' }
inside = { device = 'net_null1' }
target = [{ name = 'a', address = '192.0.2.11' }]
[[connection]]
name = 'acme'
psk = 'the key of acme'
remote_id = 'acme.example.org'
remote_ts = ['10.60.0.0/16']
allowed_sources = ['203.0.113.7']
[[connection]]
name = 'guests'
auth = 'eap'
psk = 'the key of the gateway'
groups = ['guests']
remote_ts = ['10.61.0.0/16']
[[user]]
name = 'ann'
password = 'x7#kq2Lm9z'
groups = ['guests', 'berlin']
";

fn user(name: &str) -> String {
    format!("[[user]]\nname = {name:?}\npassword = 'x7#kq2Lm9z'\n")
}

pub(crate) fn parsed(text: &str) -> (SettingMap, Config) {
    let document = Document::parse(text, Path::new("/")).unwrap();
    (document.settings().clone(), document.config(document.settings()).unwrap())
}

fn judged(request: &Request, both: [&(SettingMap, Config); 2]) -> Vec<Finding> {
    let named = both[0].0.differences(&both[1].0).into_iter().cloned().collect();
    of_settings(request, &named, both.map(|(all, config)| Parsed::new(all, config).unwrap()))
}

fn found_for(mut request: Request, before: &str, after: &str) -> Vec<Finding> {
    let (before, after) = (parsed(before), parsed(after));
    request.findings = judged(&request, [&before, &after]);
    request.check_passwords(&RequestedSettings::Whole(after.0), &before.0);
    request.findings
}

fn between(before: &str, after: &str) -> Vec<Finding> {
    found_for(Request::default(), before, after)
}

fn hazards_for(request: impl Into<Request>, before: &str, after: &str) -> Vec<String> {
    let found = found_for(request.into(), before, after);
    found.into_iter().filter(Finding::is_hazard).map(|it| it.code).collect()
}

fn hazards(before: &str, after: &str) -> Vec<String> {
    hazards_for(Origin::Entries, before, after)
}

/// Returns the hub with further options for the partner.
pub(crate) fn with_acme(options: &str) -> String {
    HUB.replace("name = 'acme'", &format!("name = 'acme'\n{options}"))
}

fn service(name: &str, address: &str, port: u16) -> String {
    format!(
        "[[service]]\nname = '{name}'\naddresses = ['{address}']\nports = [{port}]\ntargets = ['a']\n"
    )
}

pub(crate) fn ca(name: &str, pem: &str) -> String {
    format!("[[ca]]\nname = '{name}'\ncertificate = {pem:?}\n")
}

#[test]
fn omitting_a_restriction_is_a_hazard_but_adding_or_lifting_it_by_name_is_not() {
    for (place, restriction, lifted) in [
        ("name = 'acme'", "disabled = true", "disabled = false"),
        ("name = 'acme'", "allow_both_ways = true", "allow_both_ways = false"),
        ("name = 'ann'", "disabled = true", "disabled = false"),
        ("name = 'ann'", "expires = '2020-01-01'", "expires = '2120-01-01'"),
        ("name = 'acme'", "allow = []", "allow = ['0.0.0.0/0']"),
        ("name = 'acme'", "source_nat = true", "source_nat = false"),
    ] {
        let [restricted, lifted] =
            [restriction, lifted].map(|it| HUB.replace(place, &format!("{it}\n{place}")));

        assert_eq!(hazards(&restricted, HUB), ["restriction_omitted"], "{restriction}");
        assert_eq!(hazards(HUB, &restricted), [""; 0], "{restriction}");
        assert_eq!(hazards(&restricted, &lifted), [""; 0], "{restriction}");
        assert_eq!(hazards_for(Origin::Edit, &restricted, HUB), [""; 0], "{restriction}");
    }
}

#[test]
fn omitting_an_option_is_a_hazard_only_if_its_value_restricted_something() {
    let pool = format!("{HUB}[[pool]]\nname = 'p'\naddresses = ['10.9.0.0/24']\n");
    let hosts = |value| HUB.replacen("common =", &format!("inside_hosts = {value}, common ="), 1);
    for (before, after, is_hazard) in [
        (with_acme("disabled = false"), HUB, false),
        (with_acme("local_ts = ['192.0.2.11/32']"), HUB, true),
        (with_acme("local_ts = ['0.0.0.0/0']"), HUB, false),
        (pool.clone() + "devices_per_user = 2", &pool, true),
        (pool.clone() + "devices_per_user = 0", &pool, false),
        (hosts(false), HUB, true),
        (hosts(true), HUB, false),
    ] {
        let expected = if is_hazard { &["restriction_omitted"][..] } else { &[] };
        assert_eq!(hazards(&before, after), expected, "{before}");
    }
}

#[test]
fn every_option_whose_omission_depends_on_the_configuration_has_a_rule() {
    let dependent = daemon::options().filter(|it| it.omission == Omission::Depends);
    let names: BTreeSet<_> = dependent.map(|it| it.name).collect();
    assert_eq!(names, ["crl", "crl_url", "groups", "local_ts", "map_local"].into());
}

#[test]
fn further_service_address_is_a_hazard_for_the_connections_without_local_ts() {
    let gaining = |before: &str, after: &str| {
        let found = found_for(Origin::Edit.into(), before, after).into_iter();
        let widened = found.filter(|it| it.is_hazard() && it.code == "access_widened");
        Vec::from_iter(widened.flat_map(|it| it.subjects))
    };
    let (web, db) = (service("web", "10.200.0.1", 80), service("db", "10.200.0.2", 5432));
    let both = ["connection.acme", "connection.guests"];

    assert_eq!(gaining(HUB, &(HUB.to_owned() + &db)), both);
    for options in ["local_ts = ['0.0.0.0/0']", "allow = ['default']"] {
        let before = with_acme(options);
        assert_eq!(gaining(&before, &(before.clone() + &db)), both[1..], "{options}");
    }

    let with_web = HUB.to_owned() + &web;
    let first = HUB.replace("name = 'a',", "name = 'a', default_service = false,");
    for (before, after) in [
        (&first, first.clone() + &web),
        (&with_web, with_web.clone() + &service("admin", "10.200.0.1", 22)),
        (&with_web, with_web.replace("10.200.0.1", "10.200.0.9")),
        (&with_web, with_web.replace("'web'", "'shop'")),
    ] {
        assert_eq!(gaining(before, &after), [""; 0], "{after}");
    }
}

#[test]
fn site_within_the_prefixes_of_direct_clients_needs_consent() {
    let office = HUB.to_owned() + &service("web", "192.0.2.101", 443);
    let office = office + "direct_from = ['10.1.0.0/16']\n";

    let nested = office.replace("10.60.0.0/16", "10.1.7.0/24");
    assert_eq!(hazards(&office, &nested), ["direct_clients_displaced"]);
    assert_eq!(hazards(&nested, &office), [""; 0]);
}

#[test]
fn further_ca_is_a_hazard_for_the_connections_without_cas() {
    let staff = "[[connection]]\nname = 'staff'\nauth = 'certificate'\nlocal_auth = 'psk'\n\
        psk = 'the key for the staff'\nremote_ts = ['10.62.0.0/16']\n";
    let (company, partner) = (ca("company", CA), ca("partner", OTHER_CA));
    let open = format!("{HUB}{company}{staff}");
    let closed = open.clone() + "cas = ['company']\n";

    assert_eq!(hazards(&open, &(open.clone() + &partner)), ["access_widened"]);
    for (before, after) in [
        (HUB, open.clone()),
        (&open, closed.clone() + &partner),
        (&closed, closed.clone() + &partner),
        (&open, open.replace("'company'", "'office'")),
        (&open, open.replace(&company, &ca("company", &format!("{CA}{OTHER_CA}")))),
    ] {
        assert_eq!(hazards(before, &after), [""; 0], "{after}");
    }
}

#[test]
fn adding_another_partner_under_an_existing_name_is_a_hazard() {
    let addition = Request { is_addition: true, ..Origin::Edit.into() };
    let rekeyed = HUB.replace("the key of acme", "the key of another one");
    let [anonymous, anonymous_rekeyed] = [HUB, &rekeyed].map(|it| it.replace("remote_id", "#"));

    for (before, after, is_hazard) in [
        (HUB, rekeyed.replace("acme.example", "other.example"), true),
        (HUB, rekeyed.replace("10.60.", "10.70."), false),
        (HUB, HUB.replace("acme.example", "other.example"), false),
        (&anonymous, anonymous_rekeyed.replace("10.60.", "10.70."), true),
        (&anonymous, anonymous_rekeyed.clone(), false),
    ] {
        let expected = if is_hazard { &["partner_replaced"][..] } else { &[] };
        assert_eq!(hazards_for(addition.clone(), before, &after), expected, "{after}");
        assert_eq!(hazards_for(Origin::Edit, before, &after), [""; 0]);
    }
}

#[test]
fn only_a_file_needs_consent_to_delete_all_users_or_the_entries_of_commands() {
    let history = History::of(&["pool.p: x=1", "user.a: x=1; user.b: x=1; service.s: x=1"]);
    let codes = |origin: Origin, change| {
        let found = of_history(&origin.into(), history.settings(), &history.after(change));
        Vec::from_iter(found.into_iter().map(|it| it.code))
    };
    let (copy, everything) =
        (Origin::Copy { revision: Some(2), id: 7 }, "user.a; user.b; service.s");

    assert_eq!(codes(Origin::PlainFile, everything), ["entries_deleted", "users_deleted"]);
    assert_eq!(codes(Origin::PlainFile, "user.a; user.b"), ["users_deleted"]);
    assert_eq!(codes(Origin::PlainFile, "user.a"), ["entries_deleted"]);
    for origin in [copy, Origin::Reload] {
        assert_eq!(codes(origin, everything), ["users_deleted"]);
        assert_eq!(codes(origin, "user.a; service.s"), [""; 0]);
    }
    for origin in [Origin::Edit, Origin::Entries, Origin::Rollback, Origin::Revert, Origin::Restore]
    {
        assert_eq!(codes(origin, everything), [""; 0]);
    }
}

#[test]
fn plan_has_the_old_and_new_values_but_no_secrets() {
    let before = parsed(HUB).0;
    let after = with_acme("dpd_interval_s = 10")
        .replace("10.60.", "10.70.")
        .replace("key of acme", "new key");
    let after = parsed(&(after.replace("allowed_sources", "#") + &user("bob"))).0;

    let values = changed_values(before.differences(&after), [&before, &after]);
    let values = values.iter().map(|it| (&*it.option, it.old.as_deref(), it.new.as_deref()));
    assert_eq!(
        Vec::from_iter(values),
        [
            ("allowed_sources", Some(r#"["203.0.113.7"]"#), None),
            ("dpd_interval_s", None, Some("10")),
            ("psk", Some("(secret)"), Some("(secret)")),
            ("remote_ts", Some(r#"["10.60.0.0/16"]"#), Some(r#"["10.70.0.0/16"]"#)),
        ]
    );
}

#[test]
fn new_allow_list_that_only_denies_is_a_hazard_but_an_empty_one_is_not() {
    let [denying, empty] = ["'deny 10.0.0.0/8'", ""]
        .map(|it| HUB.replace("name = 'acme'", &format!("name = 'acme'\nallow = [{it}]")));

    assert_eq!(hazards(HUB, &denying), ["only_deny_rules"]);
    assert_eq!(hazards(&denying, &denying.replace("/8", "/9")), [""; 0]);
    assert_eq!(hazards(HUB, &empty), [""; 0]);
}

#[test]
fn deny_entry_behind_an_entry_that_allows_its_packets_is_a_hazard() {
    let allowing = |rules: &str| with_acme(&format!("local_ts = ['0.0.0.0/0']\nallow = [{rules}]"));
    let overruled = "'10.0.0.0/8', 'deny 10.0.5.0/24'";
    let two_overruled = "'10.0.0.0/8', 'deny 10.0.5.0/24', 'deny 10.0.6.0/24'";

    for (before, after, is_hazard) in [
        ("", overruled, true),
        ("", "'10.0.0.0/8', '10.0.0.1', 'deny 10.0.5.0/24'", true),
        ("", "'default', 'deny default'", true),
        (overruled, two_overruled, true),
        (two_overruled, overruled, false),
        ("", "'deny 10.0.5.0/24', '10.0.0.0/8'", false),
        ("", "'deny 10.0.0.0/16', '10.0.0.0/8', 'deny 10.0.5.0/24'", false),
        ("", "'deny 10.0.0.0/8', '10.0.5.0/24'", false),
    ] {
        let expected = if is_hazard { &["deny_unused"][..] } else { &[] };
        assert_eq!(hazards(&allowing(before), &allowing(after)), expected, "{after}");
    }
}

#[test]
fn partner_with_certificates_that_only_its_address_names_is_a_hazard() {
    let partner = |options: &str| {
        format!(
            "{HUB}{}[[connection]]\nname = 'globex'\nauth = 'certificate'\nlocal_auth = 'psk'\n\
             psk = 'the key for globex'\nremote_ts = ['10.62.0.0/16']\n\
             remote_addresses = ['203.0.113.9']\n{options}\n",
            ca("company", CA)
        )
    };

    assert_eq!(hazards(HUB, &partner("")), ["remote_id_missing"]);
    assert_eq!(hazards(&partner(""), &partner("dpd_interval_s = 10")), [""; 0]);
    assert_eq!(
        hazards_for(Origin::Edit, &partner("disabled = true"), &partner("")),
        ["remote_id_missing"]
    );
    for options in
        ["remote_id = 'globex.example.org'", "allowed_sources = ['203.0.113.9']", "disabled = true"]
    {
        assert_eq!(hazards(HUB, &partner(options)), [""; 0], "{options}");
    }
}

#[test]
fn announcing_a_default_route_is_a_hazard_unless_announce_lists_it() {
    let speaking = |options: &str| {
        let routing = "routing = 'bgp'\nlink = '169.254.10.2/30'\nremote_asn = 64512";
        with_acme(&format!("{routing}\nlocal_ts = ['0.0.0.0/0']\n{options}"))
            + "[bgp]\nasn = 65010\n"
    };

    assert_eq!(hazards(HUB, &speaking("")), ["default_route_announced"]);
    assert_eq!(hazards(HUB, &speaking("announce = ['0.0.0.0/0']")), [""; 0]);
}

#[test]
fn further_tunnel_that_omits_its_partners_access_rules_is_a_hazard() {
    let spare = |options: &str| {
        format!(
            "[[connection]]\nname = 'spare'\nremote_id = 'spare.example.org'\n\
             psk = 'the key of the spare'\nremote_ts = ['10.60.0.0/16']\n{options}\n"
        )
    };
    let (one_way, both_ways) =
        ("allow = ['default']", "allow = ['default']\nallow_both_ways = true");
    let site = "routing = 'static'\nsite = 'acme'";

    for (of_first, of_second) in [("", "metric = 1"), (site, site)] {
        let both = |first_rules: &str, second_rules: &str| {
            let first = with_acme(&format!("{of_first}\n{first_rules}"));
            let second = spare(&format!("{of_second}\n{second_rules}"));
            [first.clone(), first + &second]
        };
        for (first_rules, second_rules, is_hazard) in [
            (one_way, "", true),
            (both_ways, one_way, true),
            (both_ways, both_ways, false),
            (both_ways, "allow = ['0.0.0.0/0']\nallow_both_ways = false", false),
            ("", one_way, false),
        ] {
            let [before, after] = both(first_rules, second_rules);
            let expected = if is_hazard { &["tunnel_unrestricted"][..] } else { &[] };
            assert_eq!(hazards(&before, &after), expected, "{after}");
        }

        let ([_, open], [_, half_restricted]) = (both("", ""), both(one_way, ""));
        assert_eq!(hazards(&open, &half_restricted), [""; 0]);
    }
}

#[test]
fn short_pre_shared_key_gets_a_warning_only_when_it_is_set() {
    let with_key = |key| HUB.replace("the key of acme", key);
    let codes = |old: &str, new: &str| {
        Vec::from_iter(between(old, new).into_iter().map(|it| (it.severity(), it.code)))
    };
    let short = with_key("fifteen letters");

    assert_eq!(codes(HUB, &short), [(Severity::Warning, "psk_short".to_owned())]);
    assert_eq!(codes(HUB, &with_key("sixteen letters!")), []);
    assert_eq!(codes(&short, &short.replace("10.60.", "10.70.")), []);
}

#[test]
fn plan_has_only_the_findings_that_a_change_adds() {
    // These tests skip the preparation that hashes passwords before the checker sees them.
    let before = format!("ike.hash_passwords = false{HUB}{}", user("a\tb"));
    for (after, expected) in [
        (before.clone() + &user("bob"), &[][..]),
        (before.replace("kq2", "kq3"), &[]),
        (before.clone() + &user("c\td"), &["control_character"]),
        (before.clone() + "groups = ['Guests']", &[]),
        (before.clone() + "groups = ['berlin']", &["group_unused"]),
        (before.replacen("x7#kq2Lm9z", "1", 1), &["password_weak"]),
        (before.replacen("Lm9z", "Lm9z ", 1), &["secret_format"]),
        (before.replace("['guests', 'berlin']", "[]"), &["group_empty"]),
        (
            before.replace("groups = ['guests', 'berlin']", ""),
            &["restriction_omitted", "group_empty"],
        ),
        (before.replace("allowed_sources", "#"), &["restriction_omitted"]),
    ] {
        let codes: Vec<_> = between(&before, &after).into_iter().map(|it| it.code).collect();
        assert_eq!(codes, expected, "{after}");
    }
}

#[test]
fn fault_that_an_edit_only_rewords_is_not_new() {
    let [wide, narrow] = ["192.0.2.0/24", "192.0.2.0/28"].map(|it| HUB.replace("10.60.0.0/16", it));
    assert_eq!(between(HUB, &narrow)[0].code, "remote_has_host");
    assert_eq!(between(&wide, &narrow), []);
}

#[test]
fn certificate_that_has_expired_since_the_last_change_is_not_blamed_on_the_next() {
    let certificate = "[[ca]]\nname = 'old'\ncertificate = ";
    let mut parameters = rcgen::CertificateParams::default();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    parameters.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let pem = parameters
        .self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap()
        .pem();
    let aged = format!("{HUB}{certificate}{pem:?}\n");
    assert_eq!(between(HUB, &aged)[0].code, "certificate_expired");

    let (mut before, after) = (parsed(&aged), parsed(&(aged.clone() + &user("bob"))));
    before.1.warnings.retain(|it| it.code != Check::CertificateExpired);
    assert_eq!(judged(&Request::default(), [&before, &after]), []);
}

#[test]
fn findings_name_their_entries_and_a_long_list_is_summarized() {
    let users: String = (0..300).map(|it| user(&format!("u\t{it}"))).collect();
    let found = between(HUB, &(HUB.to_owned() + &users));

    assert!(found[0].what.starts_with(r#"user "u\t0""#), "{:?}", found[0]);
    assert_eq!(found.len(), 6);
    assert_eq!(found[5].what, "295 more findings of this kind");
    assert_eq!((found[5].subjects.len(), found[5].more_subjects), (200, 95));
}

#[test]
fn fault_is_refused_unless_it_is_accepted_or_part_of_a_restore() {
    let findings = between(HUB, &HUB.replace("acme.example.org", "%acme"));
    for (accept, is_restore, is_refused) in [
        ("", false, true),
        ("login_lost", false, true),
        ("identity_invalid", false, false),
        ("", true, false),
    ] {
        let intent = Some(Intent { is_restore, ..Intent::default() });
        let mut request = Request::from(&ChangeSettings { intent, ..ChangeSettings::default() });
        request.findings.clone_from(&findings);
        let mut plan = SettingsPlan::default();
        request.complete(&mut plan);

        let consent = Consent { strict: false, accept: vec![accept.to_owned()] };
        assert_eq!(consent.refusal(&plan).is_some(), is_refused, "{accept}: {plan:?}");
        assert_eq!(plan.findings[0].code, "identity_invalid");
    }
}

#[test]
fn connection_that_the_user_will_not_get_is_a_hazard() {
    let login = UserLogin {
        user: "dora".to_owned(),
        connections: vec!["people".to_owned()],
        ..UserLogin::default()
    };
    let found = ["", "people", "contractors"].map(|name| {
        let intent = Some(Intent { connection: name.to_owned(), ..Intent::default() });
        let mut plan = SettingsPlan { logins: vec![login.clone()], ..SettingsPlan::default() };
        Request::from(&ChangeSettings { intent, ..ChangeSettings::default() }).complete(&mut plan);
        plan.findings.first().map(Finding::is_hazard)
    });
    assert_eq!(found, [None, None, Some(true)]);
}

#[test]
fn emptying_the_default_service_or_adding_targets_to_it_as_a_side_effect_is_a_hazard() {
    let named = format!("{HUB}[[service]]\nname = 'web'\nports = [80]\ntargets = ['a']\n");
    let kept = named.replace("name = 'a',", "name = 'a', default_service = true,");
    let codes = |old, new| Vec::from_iter(between(old, new).into_iter().map(|it| it.code));

    assert_eq!(hazards(HUB, &named), ["default_service_emptied"]);
    assert_eq!(hazards(&named, HUB), ["access_widened"]);
    assert_eq!(codes(&kept, &named), ["server_unreachable"]);
    assert_eq!([codes(HUB, &kept), codes(&named, &named)], [[""; 0]; 2]);
}

#[test]
fn rollback_reports_omitted_restrictions_apart_from_the_suspensions() {
    let suspended = HUB.to_owned() + "disabled = true\nexpires = '2020-01-01'\n";
    assert_eq!(hazards_for(Origin::Rollback, &suspended, HUB), [""; 0]);

    let restricted = with_acme("disabled = true\nallow_both_ways = true");
    let found = found_for(Origin::Rollback.into(), &restricted, HUB);
    assert_eq!(
        (found[0].code.as_str(), found[0].what.contains("disabled")),
        ("restriction_omitted", false)
    );
}
