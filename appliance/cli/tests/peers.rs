//! Tests of `holdfast peer list`.

use super::*;
use crate::cli::lists::paged::BATCH_ROWS;
use crate::common::clock::unix_ms;
use holdfast_api::{ConnectionState, FailureCode, PeerInfo, PeerList, PeerListRequest};

fn page(count: usize, has_next: bool) -> ResponseKind {
    let peer = PeerInfo {
        name: "anna.meier".into(),
        connection: "people".into(),
        state: ConnectionState::Up.into(),
        address: "198.51.100.123:4500".into(),
        inner_addresses: vec!["10.213.0.105".into(), "fd00::105".into()],
        login_unix_ms: Some(unix_ms() - 3 * 3_600_000),
        bytes_in: Some(8_200),
        bytes_out: Some(519_600),
        ..PeerInfo::default()
    };
    let next = has_next.then(PeerListRequest::default);
    ResponseKind::PeerList(PeerList { peers: vec![peer; count], next, ..PeerList::default() })
}

#[test]
fn peer_list_has_name_addresses_age_and_traffic_in_one_row_of_a_terminal() {
    let (ran, asked) =
        against_all([page(0, true), page(1, false)], &["peer", "list", "anna.meier"]);
    assert!(matches!(&asked[0], RequestKind::PeerList(it) if it.name == "anna.meier"));
    assert_eq!(
        ran.out,
        "\
NAME        CONNECTION  ADDRESS         INNER         ONLINE  IDLE    IN     OUT
anna.meier  people      198.51.100.123  10.213.0.105      3h     -  8.2k  519.6k

1 peer connected.
"
    );
}

#[test]
fn long_peer_list_is_printed_in_parts_that_form_one_json_value_even_after_an_error() {
    let run =
        |last, flag| against_each(vec![page(BATCH_ROWS, true), last], &["peer", "list", flag]);
    assert_eq!(run(page(1, false), "--wide").out.matches("anna").count(), BATCH_ROWS + 1);

    let json = run(page(1, false), "--json").json();
    assert_eq!(json["peers"].as_array().map(Vec::len), Some(BATCH_ROWS + 1));
    assert_eq!(json["peers_total"], BATCH_ROWS + 1);

    let failed =
        run(ResponseKind::Failure(Failure::of(FailureCode::CommandFailed, "", "")), "--json");
    assert_eq!((failed.exit, keys(&failed.json())), (Exit::Failure, vec!["error", "peers"]));
}

#[test]
fn peer_list_refuses_an_unknown_connection() {
    let none = || ResponseKind::Settings(Box::default());
    let words = ["peer", "list", "--connection", "peple"];
    let ran = against_each(vec![page(0, false), none(), none()], &words);
    assert!(ran.exit == Exit::Usage && ran.stderr.contains("no connection"), "{}", ran.stderr);
}
