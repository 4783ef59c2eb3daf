//! Tests of `holdfast service list`, `add`, `drain` and `undrain`.

use super::*;
use holdfast_api::{BalancedService, ServiceDrain, ServiceList, ServiceListRequest, ServiceTarget};

fn pages() -> [ResponseKind; 2] {
    let default = BalancedService {
        name: "default".into(),
        addresses: vec!["198.51.100.100".into()],
        ..BalancedService::default()
    };
    let target = |name: &str, state: &str| ServiceTarget {
        name: name.into(),
        state: state.into(),
        weight: 1,
        ..ServiceTarget::default()
    };
    let web = BalancedService {
        name: "web".into(),
        protocols: vec!["tcp".into()],
        ports: vec!["443".into()],
        target_port: Some(8_443),
        check: "tcp:8443".into(),
        healthy_targets: 1,
        targets: vec![
            ServiceTarget {
                passes_check: Some(false),
                failure: Some("status 503".into()),
                connections: 7,
                ..target("web1", "failing")
            },
            ServiceTarget { passes_check: Some(true), backup: true, ..target("spare", "up") },
        ],
        ..default.clone()
    };
    let next = Some(ServiceListRequest { after: Some("default".into()), name: None });
    [(default, next), (web, None)]
        .map(|(it, next)| ResponseKind::ServiceList(ServiceList { services: vec![it], next }))
}

#[test]
fn service_list_joins_its_pages_and_shows_each_service_and_its_targets() {
    let (ran, asked) = against_all(pages(), &["service", "list"]);
    let second = ServiceListRequest { after: Some("default".into()), name: None };
    assert_eq!(asked[1], RequestKind::ServiceList(second));
    let lines = [
        "NAME     ADDRESSES       PORTS          CHECK     HEALTHY",
        "default  198.51.100.100  all            -          0 of 0",
        "web      198.51.100.100  tcp:443->8443  tcp:8443   1 of 2",
        "",
        "SERVICE  TARGET  ROLE     WEIGHT  STATE    CHECK    FLOWS",
        "web      web1    regular       1  failing  failing      7",
        "web      spare   backup        1  up       ok           0",
        "",
        "Target web1 fails in web: status 503",
    ];
    assert_eq!(ran.out.lines().collect::<Vec<_>>(), lines);

    let json = against_all(pages(), &["service", "list", "--json", "--where", "name=web"]).0.json();
    assert_eq!(keys(&json), ["services"]);
    assert_eq!(json["services"][0]["target_port"], 8_443);
    assert_eq!(json["services"][0]["targets"][0]["failure"], "status 503");
    assert_eq!(json["services"][0]["targets"][1]["backup"], true);
}

#[test]
fn service_list_names_the_direct_clients_of_a_service() {
    let mut pages = pages();
    if let ResponseKind::ServiceList(second) = &mut pages[1] {
        let web = &mut second.services[0];
        web.direct_from = vec!["10.0.1.0/24".into(), "10.0.2.0/24".into()];
        web.direct_nat = Some("10.0.1.102".into());
        web.targets.iter_mut().for_each(|it| it.direct_open_flows = 2);
    }

    let (ran, _) = against_all(pages, &["service", "list"]);
    let line = "Service web admits direct clients from 10.0.1.0/24, 10.0.2.0/24, with NAT to 10.0.1.102; open flows: 4";
    assert_eq!(ran.out.lines().last(), Some(line));
}

#[test]
fn unused_default_service_is_listed_only_in_json() {
    let mut pages = pages();
    if let ResponseKind::ServiceList(first) = &mut pages[0] {
        first.services[0].addresses.clear();
    }

    assert!(!against_all(pages.clone(), &["service", "list"]).0.out.contains("default"));
    assert!(against_all(pages, &["service", "list", "--json"]).0.out.contains("default"));
}

#[test]
fn service_drain_and_undrain_send_the_service_the_target_and_the_deadline() {
    for (words, draining, deadline_s) in [
        (&["service", "drain", "web", "web1", "--deadline", "5m"][..], true, Some(300)),
        (&["service", "drain", "web", "web1"], true, None),
        (&["service", "undrain", "web", "web1"], false, None),
    ] {
        let (ran, asked) = against(ResponseKind::Done(Done::default()), words);
        let (service, target) = ("web".into(), "web1".into());
        let drain = ServiceDrain { service, target, draining, deadline_s, accept: Vec::new() };
        assert_eq!((ran.exit, asked), (Exit::Ok, Some(RequestKind::ServiceDrain(drain))));
    }
}

#[test]
fn service_with_servers_needs_an_address_if_the_default_service_has_none() {
    let default = BalancedService { name: "default".into(), ..BalancedService::default() };
    let list = ServiceList { services: vec![default], next: None };
    let answers = [ResponseKind::Settings(Box::default()), ResponseKind::ServiceList(list)];

    let ran = against_each(answers.into(), &["service", "add", "web", "--server", "10.0.1.20:80"]);
    assert_eq!(ran.exit, Exit::Usage);
    assert!(ran.stderr.contains("add --address"), "{}", ran.stderr);
}
