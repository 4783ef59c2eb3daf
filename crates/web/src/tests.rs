//! Tests of the translation, over HTTP and against scripted daemons. The site `lifecycle` tests the
//! roles, the timeouts and TLS with real members.

mod messages;

use crate::admission::Admission;
use crate::daemon::{Caller, Daemon};
use crate::http::Server;
use crate::input::Input;
use crate::limits::{BODY_BYTES_MAX, DEPTH_MAX, ENTRIES_MAX, HEAD_BYTES_MAX};
use crate::openapi::DOCUMENT;
use crate::routes::{Handler, ROUTES};
use holdfast_api::{
    self as api, ClientError, Failure, FailureCode, RequestKind as Request,
    ResponseKind as Response,
};
use holdfast_options::Content;
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const HEADERS: &str = "Authorization: Bearer good\r\nConnection: close\r\n";

/// A daemon that accepts only the token `good`, and answers with a function.
struct Scripted<F>(Mutex<F>);

impl<F: FnMut(Request) -> Response + Send> Daemon for Scripted<F> {
    fn call(&self, request: Request) -> Result<Response, ClientError> {
        let Request::WithToken(wrapped) = request else { panic!("{request:?} has no token") };
        let inner: api::Request = prost::Message::decode(wrapped.request.as_slice()).unwrap();
        Ok(match inner.kind.unwrap() {
            _ if wrapped.token != "good" => failure(FailureCode::Unauthenticated),
            Request::TokenCheck(_) => done(),
            request if request.route().role.is_none() => failure(FailureCode::PermissionDenied),
            request => self.0.lock().unwrap()(request),
        })
    }
}

fn daemon(script: impl FnMut(Request) -> Response + Send + 'static) -> Arc<dyn Daemon> {
    Arc::new(Scripted(Mutex::new(script)))
}

/// Returns a daemon that gives these responses in order.
fn answering<const N: usize>(responses: [Response; N]) -> Arc<dyn Daemon> {
    let mut responses = responses.into_iter();
    daemon(move |request| responses.next().unwrap_or_else(|| panic!("unexpected: {request:?}")))
}

fn done() -> Response {
    Response::Done(api::Done::default())
}

fn failure(code: FailureCode) -> Response {
    Response::Failure(Failure::of(code, "", ""))
}

fn stored(entries: &[(&str, &str)]) -> Response {
    let setting =
        |it: &(&str, &str)| api::Setting { name: it.0.into(), rank: 0, text: Some(it.1.into()) };
    let settings = entries.iter().map(setting).collect();
    Response::Settings(Box::new(api::Settings { revision: 7, settings, ..Default::default() }))
}

/// Sends bytes on a new connection, and returns all that comes back.
fn exchange(daemon: Arc<dyn Daemon>, request: &str) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (mut client, stream) = tokio::io::duplex(1 << 20);
    let ticket = Admission::default().admit(CLIENT, Instant::now()).unwrap();
    runtime.spawn(async move { Server::new(daemon).serve(stream, &ticket).await });
    let mut response = String::new();
    runtime.block_on(client.write_all(request.as_bytes())).unwrap();
    runtime.block_on(client.read_to_string(&mut response)).unwrap();
    response
}

fn send(daemon: Arc<dyn Daemon>, line: &str, headers: &str, body: &str) -> (u16, Value) {
    let head = format!("{line} HTTP/1.1\r\n{HEADERS}{headers}Content-Length: {}", body.len());
    let response = exchange(daemon, &format!("{head}\r\n\r\n{body}"));
    let body = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1);
    (response[9..12].parse().unwrap(), body.unwrap_or_default())
}

#[test]
fn every_route_refuses_a_wrong_token_without_waiting_for_the_body() {
    for route in ROUTES.iter() {
        for header in ["", "Authorization: Bearer bad\r\n", "Authorization: Basic good\r\n"] {
            let line = format!("{} {}", route.method, route.path.replace("{name}", "a"));
            let request = format!("{line} HTTP/1.1\r\n{header}Content-Length: 9\r\n\r\n");
            let response = exchange(answering([]), &request);
            assert!(response.starts_with("HTTP/1.1 401"), "{request}{response}");
        }
    }
}

#[test]
fn openapi_description_has_every_declared_option_except_paths() {
    assert_eq!(crate::entries::lists().count(), api::TOKEN_LISTS.len());
    for list in crate::entries::lists() {
        let schema = &DOCUMENT["components"]["schemas"][crate::entries::schema_name(list)];
        for option in list.options {
            let described = &schema["properties"][option.name];
            let is_path = matches!(option.content, Content::Path | Content::FileOf(_));
            assert_eq!(described.is_null(), is_path, "{option}");
            assert_eq!(described["writeOnly"] == true, option.secret().is_some(), "{option}");
        }
    }
    assert!(!DOCUMENT.to_string().contains(":null"), "a route names an unknown message or field");
}

#[test]
fn faulty_request_is_refused_with_its_field_and_without_its_value() {
    let put = "PUT /v1/config/connections/a";
    for (line, body, field) in [
        (put, r#"{"psk": ["hush"]}"#, "psk"),
        (put, r#"{"psk_file": "hush"}"#, "psk_file"),
        (put, "", ""),
        (put, r#"{"metric": 256}"#, "metric"),
        (put, r#"{"start": "hush"}"#, "start"),
        (put, r#"{"allow": null}"#, "allow"),
        (put, r#"{"name": "b"}"#, "name"),
        (put, r#"{"allow": [], "allow": []}"#, ""),
        (put, r#"{"psk": "hush"} {}"#, ""),
        ("PUT /v1/config/targets/a", "{}", "address"),
        ("PUT /v1/config/pools/a", r#"{"addresses": [], "fixed": {"a": null}}"#, "fixed"),
        ("DELETE /v1/config/users/a?dryrun=true", "", "dryrun"),
        ("DELETE /v1/config/users/a?dry_run=yes", "", "dry_run"),
        ("DELETE /v1/config/users/a", r#"{"dry_run": true}"#, ""),
        ("POST /v1/switchover?dry_run=true", "", "dry_run"),
        ("POST /v1/sas/close", r#"{"connection": "a", "peer": ""}"#, "peer"),
        ("POST /v1/sas/close", r#"{"child_spi": "123"}"#, "child_spi"),
        ("POST /v1/sas/close", r#"{"child_spi": "000000ff"}"#, "child_spi"),
        ("GET /v1/routes?address=10.0.0.0/8", "", "address"),
        ("PATCH /v1/config/users/a", r#"{"password_file": "hush"}"#, "password_file"),
        ("PATCH /v1/config/users/a", r#"{"disabled": "hush"}"#, "disabled"),
        ("PATCH /v1/config/users/a", "", ""),
        ("GET /v1/profile?user=a", "", "client"),
        ("GET /v1/sas?after=ff", "", "after"),
    ] {
        let (status, error) = send(answering([stored(&[])]), line, "", body);
        let found = (status, error["field"].as_str().unwrap_or_default());
        assert_eq!(found, (400, field), "{line} {body}: {error}");
        assert!(error["code"] == "invalid_request" && !error.to_string().contains("hush"));
    }
}

#[test]
fn request_is_served_at_each_size_limit_and_refused_above_it() {
    let line = "POST /v1/config/pools/a/compare";
    let status = |headers: &str, body: &str| send(answering([stored(&[])]), line, headers, body).0;
    let long = |bytes: usize| status("", &format!("{{}}{}", " ".repeat(bytes - 2)));
    assert_eq!([BODY_BYTES_MAX, BODY_BYTES_MAX + 1].map(long), [200, 413]);
    let deep = |depth| status("", &format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth)));
    assert_eq!([DEPTH_MAX, DEPTH_MAX + 1, 20_000].map(deep), [200, 400, 400]);
    let padded = |bytes| status(&format!("Pad: {}\r\n", "a".repeat(bytes)), "");
    assert_eq!([HEAD_BYTES_MAX - 200, HEAD_BYTES_MAX].map(padded), [200, 431]);
    let chunks = format!("400\r\n{:1024}\r\n", "").repeat(BODY_BYTES_MAX / 1024 + 1);
    let endless = format!("{line} HTTP/1.1\r\n{HEADERS}Transfer-Encoding: chunked\r\n\r\n{chunks}");
    assert!(exchange(answering([]), &endless).starts_with("HTTP/1.1 413"));
}

#[test]
fn whole_number_with_a_decimal_point_is_an_integer() {
    let status = |body| send(answering([done()]), "POST /v1/switchover", "", body).0;
    assert_eq!(
        [r#"{"to": 2.0}"#, r#"{"to": 2.5}"#, r#"{"to": 1e30}"#].map(status),
        [200, 400, 400]
    );
}

#[test]
fn entry_is_shown_with_the_manuals_names_and_keywords() {
    let text = "former_psk_digest = '01'\nliveness_s = 5\npolicy = 'renew'\n";
    let found = send(
        answering([stored(&[("connection.a", text)])]),
        "GET /v1/config/connections/a",
        "",
        "",
    );
    let shown = json!({ "previous_psk_digest": "01", "dpd_interval_s": 5, "policy": "rekey" });
    assert_eq!(found, (200, shown));
}

#[test]
fn put_keeps_a_users_stored_name_and_every_character_of_a_value() {
    const PASSWORD: &str = "'''\"\"\"\r\n[[user]]\\\u{7f}é";
    let daemon = daemon(|request| {
        let Request::ChangeSettings(change) = request else { return stored(&[("user.Ann B", "")]) };
        assert_eq!(
            (change.settings[0].name.as_str(), change.read_revision),
            ("user.Ann B", Some(7))
        );
        let entry: Value = toml::from_str(change.settings[0].text.as_ref().unwrap()).unwrap();
        assert_eq!(entry, json!({ "name": "Ann B", "password": PASSWORD }));
        done()
    });
    let body = format!("\u{feff}{}", json!({ "password": PASSWORD }));
    assert_eq!(send(daemon, "PUT /v1/config/users/ann%20b", "", &body).0, 200);
}

#[test]
fn patch_changes_only_its_options_and_keeps_those_of_a_change_that_overtakes_it() {
    for (list, old, patch, expected) in [
        (
            "user",
            "password_digest = '01'\ngroups = ['g']",
            r#"{"password": "p"}"#,
            "password = 'p'\ngroups = ['g']",
        ),
        (
            "user",
            "password_digest = '01'\ndisabled = true",
            r#"{"disabled": null}"#,
            "password_digest = '01'",
        ),
        (
            "connection",
            "former_psk_digest = '01'\nliveness_s = 5",
            r#"{"previous_psk": null, "dpd_interval_s": 6}"#,
            "dpd_interval_s = 6",
        ),
        (
            "pool",
            "fixed = { a = '1', b = '2' }",
            r#"{"fixed": {"a":null, "c": "3"}}"#,
            "fixed = { b = '2', c = '3' }",
        ),
    ] {
        let name = format!("{list}.a");
        let mut earlier =
            [stored(&[(&name, "")]), failure(FailureCode::ConfigConflict), stored(&[(&name, old)])]
                .into_iter();
        let daemon = daemon(move |request| {
            earlier.next().unwrap_or_else(|| {
                let Request::ChangeSettings(change) = request else { panic!("{request:?}") };
                let sent: Value =
                    toml::from_str(change.settings[0].text.as_ref().unwrap()).unwrap();
                assert_eq!(
                    sent,
                    toml::from_str::<Value>(&format!("name = 'a'\n{expected}")).unwrap()
                );
                assert_eq!(
                    (change.read_revision, change.intent.is_some()),
                    (Some(7), patch.contains(": null"))
                );
                done()
            })
        });

        let line = format!("PATCH /v1/config/{list}s/a");
        assert_eq!(send(daemon, &line, "", patch).0, 200, "{patch}");
        assert_eq!(send(answering([stored(&[])]), &line, "", patch).0, 404);
        assert_eq!(
            send(answering([stored(&[(&name, old)])]), &line, "If-Match: x\r\n", patch).0,
            412
        );
    }
}

#[test]
fn lists_of_connections_and_peers_keep_their_filter_on_the_next_page() {
    let daemon = daemon(|request| match request {
        Request::ConnectionList(it) => Response::ConnectionList(api::ConnectionList {
            connections: vec![api::ConnectionInfo { name: it.name.clone(), ..Default::default() }],
            next: Some(it),
        }),
        Request::PeerList(it) => Response::PeerList(api::PeerList {
            peers: vec![api::PeerInfo { name: it.name.clone(), ..Default::default() }],
            next: Some(it),
            ..Default::default()
        }),
        other => panic!("{other:?}"),
    });

    for list in ["connections", "peers"] {
        let get =
            |query: &str| send(Arc::clone(&daemon), &format!("GET /v1/{list}?{query}"), "", "").1;
        let second = get(&format!("after={}", get("name=a")["next"].as_str().unwrap()));
        assert_eq!(
            json!([second[list][0]["name"], second[list][0]["state"]]),
            json!(["a", "unknown"])
        );
    }
}

#[test]
fn if_match_is_judged_again_when_another_change_overtakes_the_request() {
    let entry = |digest| stored(&[("user.a", &format!("password_digest = '{digest}'"))]);
    let read = exchange(
        answering([entry(1)]),
        &format!("GET /v1/config/users/a HTTP/1.1\r\n{HEADERS}\r\n"),
    );
    let tag = read.lines().find_map(|it| it.strip_prefix("etag: ")).unwrap();
    let put = |daemon, header: &str| send(daemon, "PUT /v1/config/users/a", header, "{}").0;
    let overtaken =
        |then| answering([entry(1), failure(FailureCode::ConfigConflict), then, done()]);
    let if_match = format!("If-Match: {tag}\r\n");
    assert_eq!(send(answering([]), "POST /v1/switchover", &if_match, "").0, 400);
    assert_eq!(put(overtaken(entry(1)), &if_match), 200);
    assert_eq!(put(overtaken(entry(2)), &if_match), 412);
    assert_eq!(put(overtaken(stored(&[])), &if_match), 412);
    assert_eq!(put(overtaken(entry(2)), ""), 200);
    assert_eq!(put(answering([entry(1)]), "If-None-Match: *\r\n"), 412);
    assert_eq!(put(answering([stored(&[]), done()]), "If-None-Match: *\r\n"), 201);
}

#[test]
fn entry_with_the_longest_name_is_deleted_with_a_note_that_fits() {
    let daemon = daemon(|request| match request {
        Request::FindSettings(find) => stored(&[(&find.names[0], "")]),
        Request::ChangeSettings(change) if change.note.len() <= 255 => done(),
        _ => failure(FailureCode::ConfigTooLarge),
    });
    let line = format!("DELETE /v1/config/connections/{}", "%C3%A9".repeat(127));
    assert_eq!(send(daemon, &line, "", "").0, 200);
}

/// Returns the plan of a change with a hazard.
fn hazardous() -> api::SettingsPlan {
    let (code, severity) = (api::FindingCode::AddressesTaken, api::Severity::Hazard);
    api::SettingsPlan {
        changes: vec![api::SettingChange::default()],
        findings: vec![api::Finding::new(code, severity, String::new(), "")],
        is_judged: true,
        ..Default::default()
    }
}

/// Returns a daemon that has every entry, and finds a hazard in every change.
fn judging() -> Arc<dyn Daemon> {
    daemon(|request| {
        let Request::ChangeSettings(change) = request else { return stored(&[("any.a", "")]) };
        let plan = Some(Box::new(hazardous()));
        if change.is_dry_run() {
            Response::SettingsPlan(hazardous())
        } else if change.consent.unwrap().refuses(&hazardous().findings[0]) {
            Response::Failure(Failure { plan, ..Failure::of(FailureCode::ConsentNeeded, "", "") })
        } else {
            Response::Done(api::Done { operation: 8, text: "done".to_owned(), plan })
        }
    })
}

#[test]
fn every_changing_route_reports_a_hazard_and_refuses_it_unless_it_is_accepted() {
    for route in ROUTES.iter().filter(|it| it.is_conditional()) {
        let line = format!("{} {}", route.method, route.path.replace("{name}", "a"));
        let is_patch = route.method == hyper::Method::PATCH;
        let body = match line.strip_prefix("PUT /v1/config/") {
            Some("targets/a") => r#"{"address": "192.0.2.1"}"#,
            Some("pools/a") => r#"{"addresses": []}"#,
            Some("services/a") => r#"{"targets": []}"#,
            Some(_) => "{}",
            None if is_patch => "{}",
            None => "",
        };
        let change = |query: &str| send(judging(), &format!("{line}?{query}"), "", body);

        assert_eq!([change("").0, change("strict=false&accept=").0], [422; 2], "{line}");
        for query in ["accept=addresses_taken", "strict&accept=login_lost,addresses_taken"] {
            let (status, result) = change(query);
            assert_eq!(status, 200, "{line}?{query}: {result}");
            assert_eq!(result["findings"][0]["code"], "addresses_taken");
            assert_eq!(result["undo"], "holdfast config revert 8");
        }

        let (status, error) = change("strict=true&accept=login_lost");
        assert_eq!((status, &error["code"]), (422, &json!("consent_needed")));
        assert_eq!(error["plan"]["findings"][0]["severity"], "hazard");
        assert!(error["next_action"].to_string().contains(" accept=addresses_taken,login_lost"));
    }
}

#[test]
fn change_and_dry_run_share_one_described_type_with_the_released_fields() {
    let described = &DOCUMENT["components"]["schemas"]["ChangeResult"]["properties"];
    let delete = |query| send(judging(), &format!("DELETE /v1/config/users/a?{query}"), "", "").1;

    let mut expected = json!(hazardous());
    expected["dry_run"] = true.into();
    assert_eq!(delete("dry_run"), expected);

    let result = delete("accept=addresses_taken");
    assert_eq!(
        json!([result["dry_run"], result["operation"], result["text"]]),
        json!([false, 8, "done"])
    );
    for (name, value) in result.as_object().unwrap() {
        assert!(
            described.get(name).is_some_and(|it| crate::input::fits(value, it)) || value.is_null(),
            "{name}"
        );
    }
}

#[test]
fn comparison_reports_a_changed_secret_without_showing_one() {
    let compare = |plan| {
        let daemon = answering([stored(&[("user.a", "password_digest = '01'")]), plan]);
        send(daemon, "POST /v1/config/users/a/compare", "", r#"{"password": "hush", "groups": []}"#)
    };
    let plan =
        |changes| Response::SettingsPlan(api::SettingsPlan { changes, ..Default::default() });
    assert_eq!(compare(plan(vec![])), (200, json!({ "groups": [] })));
    let differs = (200, json!({ "password_digest": "01", "differs": true }));
    assert_eq!(compare(plan(vec![api::SettingChange::default()])), differs);
    assert_eq!(compare(failure(FailureCode::ConfigInvalid)), differs);
    assert_eq!(compare(failure(FailureCode::PermissionDenied)).0, 403);
}

#[test]
fn command_is_repeated_after_a_temporary_failure_but_not_after_an_unknown_outcome() {
    let status = |code| send(answering([failure(code), done()]), "POST /v1/switchover", "", "").0;
    assert_eq!([FailureCode::Unavailable, FailureCode::OutcomeUnknown].map(status), [200, 504]);
}

#[test]
fn event_stream_resumes_follows_a_restart_and_ends_when_the_token_is_revoked() {
    let mut starts = [70, 90, 90].into_iter();
    let daemon = daemon(move |request| {
        let (Request::Events(request), Some(started_unix_ms)) = (request, starts.next()) else {
            return failure(FailureCode::Unauthenticated);
        };
        let events = vec![api::Event { number: request.after + 1, ..Default::default() }];
        Response::Events(api::Events { started_unix_ms, events, more: true })
    });
    let stream = exchange(
        daemon,
        &format!("GET /v1/events/stream HTTP/1.1\r\n{HEADERS}Last-Event-ID: 70-4\r\n\r\n"),
    );
    let marks = stream.lines().filter(|it| it.starts_with("id:") || it.starts_with("event:"));
    assert_eq!(marks.collect::<Vec<_>>(), ["id: 70-5", "id: 90-1", "event: failure"]);
}

/// Follows a list's cursors on this thread, and counts the occurrences of a key on all pages.
fn count_on_pages(daemon: Arc<dyn Daemon>, path: &str, key: &str) -> usize {
    let route = ROUTES.iter().find(|it| it.path == path).unwrap();
    let Handler::Json(handler) = &route.handler else { panic!("{path} is a stream") };
    let caller = Caller { daemon, token: "good".to_owned(), address: CLIENT };
    let (mut after, mut count) = (json!(""), 0);
    while !after.is_null() {
        let input = Input { query: json!({ "after": after }), ..Input::default() };
        let page = String::from_utf8(handler(&caller, &input).unwrap().body).unwrap();
        count += page.matches(key).count();
        let next = page.rsplit_once("\"next\":").unwrap().1.trim_end_matches("}\n");
        after = serde_json::from_str(next).unwrap();
    }
    count
}

#[test]
fn paging_through_100000_sas_takes_the_memory_of_one_page() {
    const SAS: u64 = 100_000;
    let daemon = daemon(|request| {
        let Request::SaList(request) = request else { panic!("{request:?}") };
        let first = request.after_ike_spi.unwrap_or(0) + 1;
        let last = SAS.min(first + 1023);
        let sa = |responder_spi| api::IkeSa { responder_spi, ..Default::default() };
        let next =
            (last < SAS).then_some(api::SaListRequest { after_ike_spi: Some(last), ..request });
        Response::SaList(api::SaList {
            ike_sas: (first..=last).map(sa).collect(),
            next,
            ..Default::default()
        })
    });

    // The routes are built once, and take more memory than a page.
    std::sync::LazyLock::force(&ROUTES);
    let memory = allocation_counter::measure(|| {
        assert_eq!(count_on_pages(daemon, "/v1/sas", "responder_spi") as u64, SAS);
    });
    assert!(memory.bytes_total > 20 << 20 && memory.bytes_max < 1 << 20, "{memory:?}");
}

#[test]
fn pages_of_a_configuration_list_have_each_entry_once() {
    for count in [0, ENTRIES_MAX, 2 * ENTRIES_MAX + 1] {
        let names: Vec<String> = (0..count).map(|it| format!("user.a.{it:04}")).collect();
        let daemon = daemon(move |request| {
            let Request::ListSettings(request) = request else { panic!("{request:?}") };
            let rest = names.iter().filter(|it| it["user.".len()..] > *request.after);
            let page = rest.take(request.limit as usize).map(|it| (it.as_str(), "groups = []"));
            stored(&page.collect::<Vec<_>>())
        });
        assert_eq!(count_on_pages(daemon, "/v1/config/users", "groups"), count as usize);
    }
}
