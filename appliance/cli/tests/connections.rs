//! Tests of `holdfast connection start` and `holdfast connection list`.

use super::*;
use crate::common::clock::unix_ms;
use holdfast_api::{
    ConnectionInfo, ConnectionList, ConnectionState, Dial, Dials, MissingSubnets, Setting,
    Settings, StartConnection,
};

fn configured(names: &[&str]) -> ResponseKind {
    let settings = (1..).zip(names).map(|(rank, name)| Setting {
        name: format!("connection.{name}"),
        rank,
        text: Some(format!("name = '{name}'")),
    });
    ResponseKind::Settings(Box::new(Settings {
        settings: settings.collect(),
        ..Settings::default()
    }))
}

#[test]
fn cli_connection_start_sends_the_name_to_the_daemon_and_prints_the_tunnel_state() {
    let dial = Dial {
        connection: "site".to_owned(),
        start: "never".to_owned(),
        state: "up".to_owned(),
        address: "203.0.113.9".to_owned(),
        since_unix_ms: 7,
        ..Dial::default()
    };
    let answer = |dial: &Dial| ResponseKind::Dials(Dials { dials: vec![dial.clone()], next: None });
    let words = ["connection", "start", "site"];
    let (ran, asked) = against(answer(&dial), &words);
    let order = StartConnection { name: "site".to_owned() };
    assert_eq!(asked, Some(RequestKind::StartConnection(order)));
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::Ok, "Connection site is up.\n"));
    let json = against(answer(&dial), &["connection", "start", "site", "--json"]).0.json();
    let expected = serde_json::json!({
        "connection": "site", "start": "never", "state": "up", "address": "203.0.113.9",
        "since_unix_ms": 7, "next_attempt_unix_ms": 0, "last_refusal": "",
    });
    assert_eq!(json["dials"][0], expected);
}

#[test]
fn connection_list_shows_the_daemons_states_and_whole_failures_on_a_terminal() {
    let info = |name: &str, state: ConnectionState| ConnectionInfo {
        name: name.to_owned(),
        state: state.into(),
        ..ConnectionInfo::default()
    };
    let missing_subnets = vec![MissingSubnets {
        local: "192.0.2.80".to_owned(),
        remote: "10.77.1.0/24".to_owned(),
        answer: "selectors_unacceptable".to_owned(),
    }];
    let failure =
        "203.0.113.9: no proposal chosen in phase 1, where we offered aes256-sha256-modp2048";
    let connections = vec![
        ConnectionInfo { missing_subnets, ..info("half", ConnectionState::Partial) },
        ConnectionInfo {
            since_unix_ms: unix_ms() - 7_200_000,
            next_attempt_unix_ms: unix_ms() + 5_400_000,
            last_failure: failure.to_owned(),
            ..info("later", ConnectionState::Down)
        },
    ];
    let list = ResponseKind::ConnectionList(ConnectionList { connections, next: None });

    let text =
        against_each(vec![configured(&["new", "half", "later"]), list], &["connection", "list"])
            .out;
    assert_fits_width(&text);
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    let rows = format!("new unknown - - half partial 0 - later down 0 2h {failure} (retry in 1 h");
    assert!(words.contains(&rows), "{text}");
    assert!(
        text.contains("half lacks 192.0.2.80 - 10.77.1.0/24: selectors unacceptable"),
        "{text}"
    );
}

#[test]
fn connection_list_keeps_the_released_json_fields() {
    let connections = vec![ConnectionInfo { name: "site".into(), ..ConnectionInfo::default() }];
    let list = ResponseKind::ConnectionList(ConnectionList { connections, next: None });

    let json =
        against_each(vec![configured(&["site"]), list], &["connection", "list", "--json"]).json();
    let row = &json["connections"][0];
    let released = "name state up peers child_sas former_key start dialling_since_unix_ms \
        next_attempt_unix_ms last_refusal missing_subnets more_missing_subnets allow map_remote map_local \
        source_nat groups allowed_sources";
    assert!(released.split(' ').all(|it| row.get(it).is_some()), "{row}");
}
