//! Tests of the requests that a standby's server passes to the owner's, in virtual time.

use super::forward::kinds;
use super::*;
use holdfast_api::{SaListRequest, TokenRole};
use holdfast_cluster::{
    ApiCommand, ApiToken, MemberCommand, MemberId, MemberRecord, State as Replicated, level,
};
use holdfast_control::{Authority, View};
use sha2::{Digest, Sha256};

const SECRET: &str = "hfapi_test";
pub(super) const STANDBY: Authority = Authority::Member(MemberId(1));
pub(super) const AFTER_FAILOVER: Authority = Authority::Member(MemberId(3));

/// Returns the state of a cluster with the full members 1 to 3 and the witness 4, after `commands`.
pub(super) fn state_after(commands: impl IntoIterator<Item = MemberCommand>) -> Replicated {
    let member = |id| (MemberId(id), MemberRecord::new(format!("192.0.2.{id}:7000"), id == 4));
    let members = MemberCommand::Record((1..=4).map(member).collect());

    let mut state = Replicated::new();
    for command in [MemberCommand::RaiseLevel(level::LEVEL), members].into_iter().chain(commands) {
        state.apply(state.applied() + 1, &holdfast_cluster::Command::Members(command));
    }
    state
}

fn view(state: &Replicated, authority: Authority) -> View<'_> {
    View { now: virtual_now(), unix_s: 0, state, authority }
}

fn creation(secret: &str) -> MemberCommand {
    let token = ApiToken {
        name: "ci".into(),
        digest: Sha256::digest(secret).to_vec(),
        role: TokenRole::Admin.into(),
        created_unix_s: 0,
        expires_unix_s: 1,
    };
    MemberCommand::Api(ApiCommand::Create(token))
}

fn state(has_token: bool) -> Replicated {
    state_after(has_token.then(|| creation(SECRET)))
}

impl Daemon {
    fn ask_with_token(&mut self, kind: RequestKind) -> BlockingStream {
        self.client(Access::Web, 1, &request(kind.with_token(SECRET, "192.0.2.9")))
    }

    /// Serves until nothing is left to do. Returns the number of requests that were carried out,
    /// and the messages for the other member.
    pub(super) fn settle(
        &mut self,
        state: &Replicated,
        authority: Authority,
    ) -> (usize, Vec<(u64, Vec<u8>)>) {
        let mut count = 0;
        self.server.control.observe(&view(state, authority));
        while Access::ALL.into_iter().any(|it| self.server.queue(it).due().is_some()) {
            self.virtual_turn(|server, id, kind| {
                if server.screen(&view(state, authority), id, kind).is_some() {
                    count += 1;
                    server.answer(virtual_now(), id, done(7));
                }
            });
        }

        // A command is sent in the turn after the lookup of its user.
        let mut messages = Vec::new();
        for _ in 0..2 {
            for task in self.server.advance(&view(state, authority)) {
                match task {
                    Task::LookUp(lookup) => lookup.run(false),
                    Task::Send(to, bytes) => messages.push((to.0, bytes)),
                    Task::Reply(..) | Task::Discard(_) => panic!("{task:?}"),
                }
            }
        }
        (count, messages)
    }

    pub(super) fn receive(&mut self, from: u64, bytes: &[u8]) {
        self.server.receive(&view(&state(false), Authority::Unknown), MemberId(from), bytes);
    }

    pub(super) fn receive_on_two_links(&mut self, from: u64, messages: &[(u64, Vec<u8>)]) {
        for (_, bytes) in messages.iter().chain(messages) {
            self.receive(from, bytes);
        }
    }
}

pub(super) fn code(client: &mut BlockingStream) -> String {
    match &answers(client)[..] {
        [] => "waiting".to_owned(),
        [ResponseKind::Failure(failure)] => failure.code.clone(),
        [answer] if *answer == done(7) => "done".to_owned(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn owner_alone_judges_a_token_and_each_request_runs_once_despite_two_links() {
    for (is_valid, runs, expected) in [(true, 1, "done"), (false, 0, "unauthenticated")] {
        let (mut owner, mut standby) = (Daemon::in_virtual_time(), Daemon::in_virtual_time());
        let (current, outdated) = (state(is_valid), state(!is_valid));
        let mut clients = [STATUS, handover(2)].map(|it| standby.ask_with_token(it));
        owner.receive_on_two_links(2, &standby.settle(&outdated, STANDBY).1);
        let (on_owner, responses) = owner.settle(&current, Authority::Here);
        standby.receive_on_two_links(3, &responses);
        assert_eq!(standby.settle(&outdated, STANDBY).0, 0, "member 3 was not asked");
        standby.receive_on_two_links(1, &responses);
        assert_eq!((on_owner, standby.settle(&outdated, STANDBY).0), (runs, runs));
        assert_eq!(clients.each_mut().map(code), [expected; 2]);
    }
}

#[test]
fn standby_awaits_two_pages_at_once_and_reports_what_a_failover_leaves_open() {
    let mut standby = Daemon::in_virtual_time();
    let mut pages =
        [(); 5].map(|()| standby.ask_with_token(RequestKind::SaList(SaListRequest::default())));
    let mut change = standby.ask_with_token(handover(2));
    assert_eq!(kinds(&standby.settle(&state(true), STANDBY).1), "QQQ");
    assert_eq!(kinds(&standby.settle(&state(true), AFTER_FAILOVER).1), "");
    assert_eq!(pages.each_mut().map(code), ["unavailable"; 5]);
    assert_eq!(code(&mut change), "waiting");
    VIRTUAL_TIME.set(virtual_now().plus_secs(10));
    standby.settle(&state(true), AFTER_FAILOVER);
    assert_eq!(code(&mut change), "outcome_unknown");
}

#[test]
fn another_member_cannot_relay_a_request_without_a_token_or_a_damaged_message() {
    let mut owner = Daemon::in_virtual_time();
    let bare = request(RequestKind::Settings(SettingsRequest { with_keys: true }));
    for bytes in [
        [b"Q12345678", &bare[4..]].concat(),
        b"Q1".to_vec(),
        b"Q23456789\xff".to_vec(),
        b"R12345678".to_vec(),
        b"S12345678".to_vec(),
    ] {
        owner.receive(2, &bytes);
    }
    assert_eq!(owner.settle(&state(true), Authority::Here), (0, Vec::new()));
}

#[test]
fn lagging_standby_uses_its_configuration_only_once_it_has_caught_up() {
    let (mut owner, mut standby) = (Daemon::in_virtual_time(), Daemon::in_virtual_time());
    let (current, outdated) = (state(true), state(false));
    let settings =
        vec![holdfast_api::Setting { name: "user.ann".into(), rank: 0, text: Some("hush".into()) }];
    let mut client = standby
        .ask_with_token(RequestKind::ChangeSettings(ChangeSettings { settings, ..<_>::default() }));
    let (_, checks) = standby.settle(&outdated, STANDBY);
    assert!(!String::from_utf8_lossy(&checks[0].1).contains("hush"));
    owner.receive_on_two_links(2, &checks);
    standby.receive_on_two_links(1, &owner.settle(&current, Authority::Here).1);
    assert_eq!(
        [&outdated, &outdated, &current, &current].map(|it| standby.settle(it, STANDBY).0),
        [0, 0, 0, 1]
    );
    assert_eq!(code(&mut client), "done");
}

#[test]
fn waiting_change_ends_with_its_client_or_with_the_expiry_revocation_or_successor_of_its_token() {
    let (mut owner, current) = (Daemon::in_virtual_time(), state(true));
    let valid = view(&current, Authority::Here);
    let (_client, mut id) = (owner.ask_with_token(handover(2)), 0);
    owner.virtual_turn(|server, open, request| {
        id = server.screen(&valid, open, request).map(|_| open).unwrap();
    });

    let refusal = |server: &Server, view| Some(server.control.check_caller(&view, id).err()?.code);
    let (revoked, replaced) = (state(false), state_after([creation("successor")]));
    assert_eq!(refusal(&owner.server, valid), None);
    for view in [
        View { unix_s: 1, ..valid },
        View { state: &revoked, ..valid },
        View { state: &replaced, ..valid },
    ] {
        assert_eq!(refusal(&owner.server, view).as_deref(), Some("unauthenticated"));
    }

    owner.server.handle_timeout(virtual_now().plus_ms(IDLE_TIMEOUT_MS));
    assert_eq!(refusal(&owner.server, valid).as_deref(), Some("interrupted"));
}
