//! The work of a member's own thread with thousands of connections and users, counted in heap
//! operations.

use super::*;
use crate::{
    Connection, InitiatorState, OperatorReply, OperatorRequest, RequestedSettings, SettingsRequest,
    SharedConfig,
};
use holdfast_cluster::{Setting, SettingMap};
use holdfast_eap::Account;
use std::collections::VecDeque;

/// A test fixture: a member that is alone in its cluster, whose I/O the test performs in place of
/// the daemon.
struct Shell {
    member: Member,
    now: Nanos,
    replies: Vec<OperatorReply>,
    /// The largest number of heap allocations and deallocations that the member under test has made
    /// for one input.
    longest_turn: u64,
}

fn entries(kind: &str, count: u64, text: &str) -> SettingMap {
    let entry = |n| (format!("{kind}.{n}"), Setting::new(n + 1, text.as_bytes().into()));
    (0..count).map(entry).collect()
}

/// Builds a test configuration from simplified settings, in which a connection's text is just its
/// pre-shared key. Every connection has a peer address.
fn parse(settings: &SettingMap) -> SharedConfig {
    let connection = |(name, setting): (&String, &Setting)| {
        Connection::new(&name["connection.".len()..], setting.text().clone())
            .with(|it| it.remote_addresses = vec!["203.0.113.9".parse().unwrap()])
    };
    let user =
        |(name, _): (&String, _)| (name["user.".len()..].to_owned(), Account::with_password("x"));
    let connections: Vec<_> = settings.with_prefix("connection.").map(connection).collect();
    SharedConfig {
        connection_digests: Some(connections.iter().map(|it| (it.name.clone(), 1)).collect()),
        connections,
        users: settings.with_prefix("user.").map(user).collect(),
        ..settings::empty()
    }
}

impl Shell {
    /// Starts a member, and waits until its local file has become the first revision of the
    /// cluster-wide configuration.
    fn new(connections: u64, users: u64) -> Self {
        let mut file_settings = entries("connection", connections, "key");
        file_settings.extend(
            entries("user", users, "x").iter().map(|(name, it)| (name.clone(), it.clone())),
        );
        let config = MemberConfig { file_settings, ..config() };
        let now = Nanos::from_secs(1);
        let member = Member::new(config, Default::default(), [3; 32], now).unwrap();
        let mut shell = Self { member, now, replies: Vec::new(), longest_turn: 0 };
        shell.settle_on(1);
        shell
    }

    /// Gives the member under test an input, or else its timeout, and then all inputs that follow
    /// from it.
    fn turn(&mut self, input: Option<Input>) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let heap = allocation_counter::measure(|| match input {
                Some(input) => self.member.handle(self.now, input),
                None => self.member.handle_timeout(self.now),
            });
            let freed = heap.count_total.saturating_add_signed(-heap.count_current);
            self.longest_turn = self.longest_turn.max(heap.count_total + freed);
            while let Some(output) = self.member.poll_output() {
                match output {
                    Output::Persist(batch) => {
                        inputs.push_back(Some(Input::Persisted(batch.number)))
                    }
                    Output::ReadSettings { purpose, settings, basis } => {
                        let outcome = Ok(basis.prepare(purpose, parse(&settings)));
                        inputs.push_back(Some(Input::SettingsRead { purpose, outcome }));
                    }
                    Output::Operator { reply, .. } => self.replies.push(reply),
                    _ => {}
                }
            }
        }
    }

    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            self.now = next_moment(&self.member, self.now);
            self.turn(None);
        }
    }

    /// Runs the member under test until it has used this configuration revision for a second.
    fn settle_on(&mut self, revision: u64) {
        self.run_until(|shell| shell.member.settings.used() == revision);
        let settled = self.now.plus_ms(1_000);
        self.run_until(|shell| shell.now >= settled);
    }

    /// Changes the configuration, and returns the largest number of heap allocations and
    /// deallocations that the member made for one input, up to a second after the change.
    fn change(&mut self, change: RequestedSettings) -> u64 {
        let settings = self.member.state().settings();
        let revision = settings.generation() + 1;
        let request = SettingsRequest {
            change,
            note: String::new(),
            confirm_within_s: 0,
            spares_users: false,
            is_plan: false,
            author: String::new(),
            if_revision: None,
        };
        let request = request.prepared(settings);
        self.longest_turn = 0;
        for request in [SettingsRequest { is_plan: true, ..request.clone() }, request] {
            let request = OperatorRequest::ChangeSettings(Box::new(request));
            self.turn(Some(Input::Operator { id: 1, request }));
        }
        self.settle_on(revision);
        assert!(!self.replies.iter().any(|it| matches!(it, OperatorReply::Refused(_))));
        self.longest_turn
    }
}

fn one(name: &str, text: Option<&str>) -> RequestedSettings {
    RequestedSettings::Some(vec![(name.to_owned(), text.map(|it| it.as_bytes().into()))])
}

#[test]
fn changing_one_entry_costs_the_controller_no_more_with_10000_connections_and_50000_users() {
    // The small configuration fills one round of the initiator.
    let (mut small, mut large) = (Shell::new(600, 600), Shell::new(10_000, 50_000));
    for change in [one("user.7", None), one("connection.new", Some("key"))] {
        let (small, large) = (small.change(change.clone()), large.change(change));
        assert!(small > 0 && large <= small + small / 4, "{small} and {large} heap operations");
    }
    assert!(large.member.cx.config.connection("new").is_some());
    assert!(large.member.state().settings().is_login_revoked("7", 1));
}

#[test]
fn replacing_20000_settings_at_once_takes_bounded_work_per_event_loop_iteration() {
    let mut shell = Shell::new(0, 20_000);
    let longest = shell.change(RequestedSettings::Whole(entries("user", 20_000, "new")));
    assert!(longest < 60 * limits::SETTINGS_PART_EDITS as u64, "{longest} heap operations");
    assert!(shell.member.state().settings().is_login_revoked("19999", 1));
}

#[test]
fn ike_initiator_tracks_every_connection_of_a_config_larger_than_one_processing_batch() {
    let count = 3 * limits::INITIATORS_PER_ROUND;
    let mut shell = Shell::new(count as u64, 0);
    shell.change(one("connection.999", None));
    let page = |after| shell.member.initiator.replies(&shell.member.cx, after);
    let mut initiators = page(None);
    initiators.extend(page(initiators.last().map(|it| it.connection.clone())));
    assert_eq!(initiators.len(), count - 1);
    assert!(
        initiators
            .iter()
            .all(|it| it.connection != "999" && it.state == InitiatorState::Down { next: None })
    );
}
