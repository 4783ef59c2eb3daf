//! Tests of local users' requests on a standby, and of its warnings, in virtual time.

use super::relay::{AFTER_FAILOVER, STANDBY, code, state_after};
use super::*;
use holdfast_api::{ForwardedRequest, Provenance, RefusalsRequest};
use holdfast_cluster::{MemberCommand, State as Replicated, level};
use holdfast_control::Authority;
use serde_json::json;

const REFUSALS: RequestKind = RequestKind::Refusals(RefusalsRequest {});
const EXPORT: RequestKind = RequestKind::Settings(SettingsRequest { with_keys: true });

/// Returns the state after `entries` log entries that follow the cluster's creation.
fn state(entries: usize) -> Replicated {
    state_after(std::iter::repeat_n(MemberCommand::RaiseLevel(level::LEVEL), entries))
}

fn let_time_pass(seconds: u64) {
    VIRTUAL_TIME.set(virtual_now().plus_secs(seconds));
}

/// Returns the first bytes of the messages, without the questions for the applied index.
pub(super) fn kinds(messages: &[(u64, Vec<u8>)]) -> String {
    messages.iter().map(|(_, bytes)| char::from(bytes[0])).filter(|it| *it != 'I').collect()
}

fn warning(client: &mut BlockingStream) -> String {
    let mut frame = [0; 1_024];
    let length = client.read(&mut frame).unwrap();
    Provenance::decode(&frame[size_of::<u32>()..length]).unwrap().warning
}

/// Returns a standby that lacks the log entry of its client's command, which the owner has answered.
fn lagging_standby() -> (Daemon, BlockingStream) {
    let (mut owner, mut standby) = (Daemon::in_virtual_time(), Daemon::in_virtual_time());
    let mut client = standby.client(Access::Full, 0, &request(handover(2)));
    owner.receive_on_two_links(2, &standby.settle(&state(1), STANDBY).1);
    let (runs, responses) = owner.settle(&state(2), Authority::Here);
    standby.receive_on_two_links(1, &responses);
    assert_eq!((runs, standby.settle(&state(1), STANDBY).0), (1, 0));
    assert_eq!(code(&mut client), "waiting");
    (standby, client)
}

#[test]
fn forwarded_command_returns_when_the_standby_has_applied_it_or_has_waited_too_long() {
    for (applied, seconds) in [(2, 0), (1, 4)] {
        let (mut standby, mut client) = lagging_standby();
        let_time_pass(seconds);
        standby.settle(&state(applied), STANDBY);
        standby.settle(&state(applied), STANDBY);
        assert_eq!(code(&mut client), "done");
    }
}

#[test]
fn readers_cannot_delay_roots_pages_and_a_failover_repeats_nothing() {
    let mut standby = Daemon::in_virtual_time();
    let mut readers = [(); 20].map(|()| standby.client(Access::ReadOnly, 5, &request(REFUSALS)));
    assert_eq!(kinds(&standby.settle(&state(1), STANDBY).1), "GG");
    let mut root = [REFUSALS, handover(2)].map(|it| standby.client(Access::Full, 0, &request(it)));
    assert_eq!(kinds(&standby.settle(&state(1), STANDBY).1), "FF");

    assert_eq!(kinds(&standby.settle(&state(1), AFTER_FAILOVER).1), "");
    assert_eq!(readers.each_mut().map(code), ["unavailable"; 20]);
    let_time_pass(4);
    assert_eq!(kinds(&standby.settle(&state(1), AFTER_FAILOVER).1), "");
    assert_eq!(root.each_mut().map(code), ["unavailable", "outcome_unknown"]);
}

#[test]
fn forwarded_connection_start_outlasts_the_owners_wait_for_the_peer() {
    let mut standby = Daemon::in_virtual_time();
    let start = request(RequestKind::StartConnection(<_>::default()));
    let mut client = standby.client(Access::Full, 0, &start);
    for (seconds, expected) in [(0, "waiting"), (21, "waiting"), (8, "outcome_unknown")] {
        let_time_pass(seconds);
        standby.settle(&state(1), STANDBY);
        assert_eq!(code(&mut client), expected);
    }
}

fn forwarded(kind: u8, request: RequestKind) -> Vec<u8> {
    let request = Request { kind: Some(request) }.encode_to_vec();
    let caller = ForwardedRequest { request, user: Some("ann".into()), ..<_>::default() };
    [&[kind; 9][..], &caller.encode_to_vec()].concat()
}

#[test]
fn only_an_owner_accepts_a_forwarded_request_and_only_from_the_callers_allowlist() {
    for (authority, kind, request, expected) in [
        (Authority::Here, b'F', EXPORT, "unsupported"),
        (Authority::Here, b'F', RequestKind::Handover(Handover { to: None }), "unsupported"),
        (Authority::Here, b'G', handover(2), "permission_denied"),
        (AFTER_FAILOVER, b'F', handover(2), "unavailable"),
        (Authority::Unknown, b'G', REFUSALS, "unavailable"),
    ] {
        let mut member = Daemon::in_virtual_time();
        member.receive(2, &forwarded(kind, request));
        let (runs, messages) = member.settle(&state(1), authority);
        assert_eq!((runs, kinds(&messages).as_str()), (0, "R"));
        assert_eq!(member.server.failed_requests()[0].reason, expected);
    }
}

#[test]
fn owner_audits_the_name_that_the_user_has_on_the_standby() {
    let mut owner = Daemon::in_virtual_time();
    owner.receive(2, &forwarded(b'F', handover(2)));
    owner.settle(&state(1), Authority::Here);
    let record = json!(owner.server.audit.poll().unwrap().with_names(false));
    assert_eq!(
        json!([record["user"], record["uid"], record["forwarded_from"]]),
        json!(["ann", 0, 2])
    );
}

#[test]
fn witness_and_unknown_member_cannot_forward_requests() {
    for (from, runs) in [(2, 1), (4, 0), (5, 0)] {
        let mut owner = Daemon::in_virtual_time();
        owner.receive(from, &forwarded(b'F', handover(2)));
        assert_eq!(owner.settle(&state(1), Authority::Here).0, runs, "member {from}");
    }
}

#[test]
fn witness_sends_nothing_and_marks_its_own_list() {
    let mut witness = Daemon::in_virtual_time();
    let mut clients = [REFUSALS, STATUS].map(|it| witness.client(Access::Full, 0, &request(it)));
    assert_eq!(witness.settle(&state(1), Authority::Witness { has_owner: true }), (2, Vec::new()));
    assert_eq!(clients.each_mut().map(|it| warning(it).is_empty()), [false, true]);
}

#[test]
fn standby_that_hears_the_owner_warns_unless_it_has_recently_caught_up() {
    let (mut standby, _client) = lagging_standby();
    for (applied, seconds, warns) in [(1, 0, true), (2, 0, false), (2, 3, true)] {
        let_time_pass(seconds);
        let mut client = standby.client(Access::Full, 0, &request(STATUS));
        standby.settle(&state(applied), STANDBY);
        assert_eq!(
            warning(&mut client).contains("has not caught up"),
            warns,
            "{applied} {seconds}"
        );
    }
}
