//! Tests of the replicated configuration: changes, rejections, confirmed commits and snapshots.

use super::*;
use crate::{Command, Epoch, Incarnation, MemberCommand, MemberId, Owner};

const OWNER: Owner = Owner { member: MemberId(1), incarnation: Incarnation(1), epoch: Epoch(1) };

fn to(name: &str, text: &str) -> SettingEdit {
    let setting = Setting::new(1, text.as_bytes().into());
    SettingEdit { name: name.to_owned(), to: Some(setting) }
}

fn without(name: &str) -> SettingEdit {
    SettingEdit { name: name.to_owned(), to: None }
}

/// A replicated state for tests, with one active node that issues all configuration commands.
struct Log {
    state: State,
    spares_users: bool,
    is_tracked: bool,
    keeps_trial: bool,
}

impl Log {
    fn new() -> Self {
        let mut state = State::new();
        state.apply(1, &Command::TakeOwnership { owner: OWNER });
        Self { state, spares_users: false, is_tracked: true, keeps_trial: false }
    }

    /// Passes a configuration command through Raft log encoding and decoding, then applies it to
    /// the replicated state.
    fn apply(&mut self, command: SettingsCommand) -> Vec<Effect> {
        let command = Command::Settings { owner: OWNER, command };
        let read = Command::decode(&command.encode().unwrap()).unwrap();
        assert_eq!(read, command);
        self.state.apply(self.state.applied() + 1, &read)
    }

    fn propose(&mut self, generation: u64, edits: Vec<SettingEdit>, within_s: u32) -> Vec<Effect> {
        let occasion = ChangeMetadata {
            note: "test".to_owned(),
            unix_s: 5,
            confirm_within_s: within_s,
            keep_connected: self.spares_users,
            is_tracked: self.is_tracked,
            author: "alice on member 1".to_owned(),
            is_rollback: None,
            keeps_trial: self.keeps_trial,
            file_id: 7,
        };
        self.apply(SettingsCommand::Propose {
            generation,
            edits,
            is_last: true,
            metadata: occasion,
        })
    }

    fn change(&mut self, edits: Vec<SettingEdit>, within_s: u32) {
        let generation = self.state.settings().generation() + 1;
        assert_eq!(self.propose(generation, edits, within_s), [Effect::SettingsProposed]);
        let done = self.apply(SettingsCommand::Activate(generation));
        assert_eq!(done, [Effect::SettingsChanged]);
    }

    fn texts(&self) -> Vec<(String, String)> {
        texts(self.state.settings().active())
    }
}

fn texts(settings: &SettingMap) -> Vec<(String, String)> {
    let text = |setting: &Setting| String::from_utf8(setting.text().as_bytes().into()).unwrap();
    settings.iter().map(|(name, setting)| (name.clone(), text(setting))).collect()
}

fn pairs(expected: &[(&str, &str)]) -> Vec<(String, String)> {
    expected.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
}

#[test]
fn config_change_takes_effect_only_when_activated() {
    let mut log = Log::new();
    log.propose(1, vec![to("a", "1"), to("b", "2")], 0);
    assert_eq!(log.texts(), [], "proposed only");
    assert_eq!(texts(&log.state.settings().proposed().unwrap()), pairs(&[("a", "1"), ("b", "2")]));
    log.apply(SettingsCommand::Activate(1));
    log.change(vec![to("a", "3"), without("b")], 0);
    assert_eq!(log.texts(), pairs(&[("a", "3")]));
    assert_eq!(log.state.settings().generation(), 2);
}

#[test]
fn multipart_config_change_is_proposed_only_after_its_last_part() {
    let mut log = Log::new();
    let part = |edits, is_last| SettingsCommand::Propose {
        generation: 1,
        edits,
        is_last,
        metadata: ChangeMetadata::default(),
    };
    assert_eq!(log.apply(part(vec![to("a", "1")], false)), []);
    assert_eq!(log.state.settings().proposed(), None);
    assert_eq!(
        log.apply(SettingsCommand::Activate(1)),
        [Effect::Refused(Refusal::NoSettingsChange)]
    );
    assert_eq!(log.apply(part(vec![to("b", "2")], true)), [Effect::SettingsProposed]);
    log.apply(SettingsCommand::Activate(1));
    assert_eq!(log.texts(), pairs(&[("a", "1"), ("b", "2")]));
}

#[test]
fn stale_or_concurrent_config_proposal_is_rejected() {
    let mut log = Log::new();
    log.change(vec![to("a", "1")], 0);
    let refused = log.propose(1, vec![to("a", "2")], 0);
    let changed = Refusal::SettingsChanged { meant: 1, current: 1 };
    assert_eq!(refused, [Effect::Refused(changed)]);
    log.propose(2, vec![to("a", "2")], 0);
    let second = log.propose(2, vec![to("a", "3")], 0);
    assert_eq!(second, [Effect::Refused(Refusal::SettingsChangeUnderWay)]);
    assert_eq!(log.apply(SettingsCommand::Withdraw(2)), [Effect::SettingsWithdrawn]);
    assert_eq!(log.texts(), pairs(&[("a", "1")]));
}

#[test]
fn unconfirmed_config_change_can_be_reverted_but_a_confirmed_one_cannot() {
    let mut log = Log::new();
    log.change(vec![to("a", "1"), to("b", "1")], 0);
    log.change(vec![to("a", "2"), without("b"), to("c", "1")], 60);
    assert_eq!(log.state.settings().on_trial_s(), Some(60));
    let back = log.apply(SettingsCommand::Revert { generation: 2, unix_s: 9 });
    assert_eq!(back, [Effect::SettingsChanged]);
    assert_eq!(log.texts(), pairs(&[("a", "1"), ("b", "1")]));
    assert_eq!((log.state.settings().generation(), log.state.settings().on_trial_s()), (3, None));

    log.change(vec![to("a", "3")], 60);
    assert_eq!(log.apply(SettingsCommand::Confirm(4)), [Effect::SettingsConfirmed]);
    let late = log.apply(SettingsCommand::Revert { generation: 4, unix_s: 9 });
    assert_eq!(late, [Effect::Refused(Refusal::NoSettingsChange)]);
    assert_eq!(log.texts(), pairs(&[("a", "3"), ("b", "1")]));
}

#[test]
fn config_can_be_rolled_back_to_every_revision_in_the_history() {
    let mut log = Log::new();
    let mut all = vec![log.state.settings().active().clone()];
    for step in 0..crate::past::SMALL_SETTINGS.revisions + 3 {
        let name = ["a", "b", "c"][step % 3];
        let edit = if step % 4 == 3 { without(name) } else { to(name, &step.to_string()) };
        log.change(vec![edit], 0);
        all.push(log.state.settings().active().clone());
    }
    let settings = log.state.settings();
    assert_eq!(settings.revisions().len(), crate::past::SMALL_SETTINGS.revisions);
    for (generation, expected) in all.iter().enumerate().take(all.len() - 1) {
        let back = settings.rollback_edits(generation as u64);
        let back = back.map(|edits| edited(settings.active(), &edits));
        assert_eq!(back.as_ref(), (generation >= 3).then_some(expected), "{generation}");
    }
}

#[test]
fn raft_snapshot_and_state_hash_include_the_cluster_configuration() {
    let mut log = Log::new();
    let before = log.state.hash();
    log.change(vec![to("a", "hush hush")], 30);
    log.propose(2, vec![to("b", "2")], 0);
    let restored = State::restore(&log.state.snapshot()).unwrap();
    assert_eq!(restored, log.state);
    assert_eq!(restored.hash(), log.state.hash());
    assert_ne!(log.state.hash(), before);
    log.apply(SettingsCommand::Withdraw(2));
    assert_ne!(restored.hash(), log.state.hash());
    assert!(!format!("{:?}", log.state).contains("hush hush"));
}

#[test]
fn cluster_configuration_is_recovered_from_a_stored_log_without_decoding_sas() {
    let mut log = Log::new();
    log.change(vec![to("a", "1")], 0);
    let snapshot = log.state.snapshot();
    let later = Owner { epoch: Epoch(2), ..OWNER };
    let occasion = ChangeMetadata::default();
    let edits = vec![to("a", "2")];
    let commands = [
        Command::TakeOwnership { owner: later },
        Command::Settings { owner: OWNER, command: SettingsCommand::Withdraw(2) },
        Command::Settings {
            owner: later,
            command: SettingsCommand::Propose {
                generation: 2,
                edits,
                is_last: true,
                metadata: occasion,
            },
        },
        Command::Settings { owner: later, command: SettingsCommand::Activate(2) },
    ];
    let first = log.state.applied() + 1;
    let mut entries = Vec::new();
    for (index, command) in (first..).zip(&commands) {
        log.state.apply(index, command);
        entries.push((index, command.encode().unwrap()));
    }
    let behind = entries.iter().map(|(index, bytes)| (*index, bytes.as_slice()));
    assert_eq!(Settings::recover(None, Some(&snapshot), behind).as_ref(), Ok(log.state.settings()));
    assert_eq!(log.texts(), pairs(&[("a", "2")]));
}

#[test]
fn oversized_config_change_is_rejected_entirely() {
    let mut log = Log::new();
    let long = "x".repeat(limits::SETTING_NAME_BYTES_MAX + 1);
    let many =
        (0..=crate::past::SMALL_SETTINGS.settings).map(|n| to(&n.to_string(), "1")).collect();
    for edits in [vec![to("a", "1"), to(&long, "1")], many] {
        let effects = log.propose(1, edits, 0);
        assert!(matches!(effects[..], [Effect::Refused(Refusal::TooLarge(_))]), "{effects:?}");
        assert_eq!(log.state.settings().proposal(), None);
    }
}

#[test]
fn only_the_active_node_can_change_the_cluster_configuration() {
    let mut log = Log::new();
    let other = Owner { member: MemberId(2), ..OWNER };
    let command = Command::Settings { owner: other, command: SettingsCommand::Activate(1) };
    let effects = log.state.apply(9, &command);
    assert!(matches!(effects[..], [Effect::Refused(Refusal::NotOwner { .. })]));
}

#[test]
fn consecutive_unconfirmed_config_changes_are_reverted_together() {
    let mut log = Log::new();
    log.change(vec![to("a", "good"), to("b", "good")], 0);
    log.change(vec![to("a", "bad"), without("b"), to("c", "bad")], 60);
    // The trial outlasts the list of revisions.
    for step in 0..crate::past::SMALL_SETTINGS.revisions {
        log.change(vec![to("a", &step.to_string()), to("d", "bad")], 30);
    }
    let settings = log.state.settings();
    assert_eq!((settings.first_on_trial(), settings.on_trial_s()), (Some(2), Some(30)));
    let generation = settings.generation();
    let restored = State::restore(&log.state.snapshot()).unwrap();
    assert_eq!((&restored, restored.hash()), (&log.state, log.state.hash()));
    log.apply(SettingsCommand::Revert { generation, unix_s: 9 });
    assert_eq!(log.texts(), pairs(&[("a", "good"), ("b", "good")]));
    assert_eq!(log.state.settings().first_on_trial(), None);
}

#[test]
fn precomputed_config_rollback_is_used_and_equals_one_computed_on_demand() {
    let run = |prepares: bool| {
        let mut log = Log::new();
        log.change(vec![to("user.ann", "1"), to("user.bob", "1")], 0);
        let changes = [
            vec![to("user.ann", "2"), to("user.eve", "2")],
            vec![to("user.ann", "1"), without("user.bob")],
            vec![to("user.joe", "4")],
        ];
        for edits in changes {
            log.change(edits, 60);
            // The other thread has its own copy of the settings.
            let copy = Settings::clone(log.state.settings());
            if prepares {
                copy.prepare_rollback();
            }
        }
        let before = Arc::clone(log.state.settings());
        let known = before.rollback_outcome(before.revisions.back().unwrap());
        log.apply(SettingsCommand::Revert { generation: 4, unix_s: 9 });
        let after = log.state.settings().active();
        assert_eq!(std::ptr::eq(&after["user.bob"], &known.active["user.bob"]), prepares);
        assert_eq!(log.texts(), pairs(&[("user.ann", "1"), ("user.bob", "1")]));
        log.state
    };
    assert_eq!(run(true), run(false));
}

#[test]
fn list_of_revoked_vpn_logins_is_trimmed_to_its_limit_when_a_config_change_is_proposed() {
    let mut log = Log::new();
    log.change(vec![to("user.ann", "1")], 0);
    let mut settings = Settings::clone(log.state.settings());
    for number in 0..limits::REVOCATIONS_MAX {
        settings.revocations.set(format!("{number:06}"), Some(1));
    }
    let (edits, metadata) = ([without("user.ann")], ChangeMetadata::default());
    let kept = settings.extended_proposal(2, &edits, None, metadata).outcome.revocations.by_user;
    assert_eq!((kept.len(), kept.get("ann")), (limits::REVOCATIONS_MAX, Some(&2)));
}

#[test]
fn automatic_config_rollback_keeps_changes_that_were_confirmed_or_made_by_an_older_release() {
    let endings: [fn(&mut Log); 4] = [
        |log| drop(log.apply(SettingsCommand::Confirm(2))),
        |log| log.change(vec![to("a", "3")], 0),
        |log| log.change(vec![to("a", "3")], ChangeMetadata::UNTIL_CONFIRMED),
        |log| log.is_tracked = false,
    ];
    for ending in endings {
        let mut log = Log::new();
        log.change(vec![to("a", "1")], 60);
        log.change(vec![to("a", "2")], 60);
        ending(&mut log);
        let before = log.texts();
        log.change(vec![to("a", "4")], 60);
        let generation = log.state.settings().generation();
        log.apply(SettingsCommand::Revert { generation, unix_s: 9 });
        assert_eq!(log.texts(), before);
    }
}

#[test]
fn vpn_login_is_revoked_only_by_a_later_config_change_to_its_user() {
    let mut log = Log::new();
    let users = ["changed", "removed", "moved", "spared", "untracked"];
    log.change(users.map(|user| to(&format!("user.{user}"), "old")).to_vec(), 0);
    let moved = Some(Setting::new(7, b"old"[..].into()));
    let moved = SettingEdit { name: "user.moved".to_owned(), to: moved };
    log.change(vec![to("user.changed", "new"), without("user.removed"), moved], 0);
    log.spares_users = true;
    log.change(vec![to("user.spared", "new")], 0);
    (log.spares_users, log.is_tracked) = (false, false);
    log.change(vec![to("user.untracked", "new")], 0);

    let restored = State::restore(&log.state.snapshot()).unwrap();
    assert_eq!(restored, log.state);
    let withdrawn = |login| users.map(|user| restored.settings().is_login_revoked(user, login));
    assert_eq!(withdrawn(0), [true, true, false, false, false]);
    assert_eq!(withdrawn(1), withdrawn(0));
    assert_eq!(withdrawn(2), [false; 5]);
}

#[test]
fn changing_only_the_groups_of_a_user_revokes_no_login() {
    let mut log = Log::new();
    log.change(vec![to("user.ann", "password = 1\n"), to("user.bob", "password = 1\n")], 0);
    let grouped = |password| format!("groups = [\"staff\"]\npassword = {password}\n");
    log.change(vec![to("user.ann", &grouped(1)), to("user.bob", &grouped(2))], 0);
    assert_eq!(
        ["ann", "bob"].map(|it| log.state.settings().is_login_revoked(it, 1)),
        [false, true]
    );
}

#[test]
fn oldest_revoked_vpn_logins_are_forgotten_when_their_list_is_full() {
    let mut log = Log::new();
    for round in 0..3 {
        let names = (0..crate::past::SMALL_SETTINGS.revocations / 2)
            .map(|number| format!("user.{round}-{number}"));
        log.change(names.clone().map(|name| to(&name, "1")).collect(), 0);
        log.change(names.map(|name| without(&name)).collect(), 0);
    }
    let remembered =
        ["0-0", "1-0", "2-0"].map(|user| log.state.settings().is_login_revoked(user, 0));
    assert_eq!(remembered, [false, true, true]);
}

#[test]
fn large_configuration_needs_its_feature_level_also_when_a_stored_log_is_recovered() {
    let users = || (0..5_000).map(|n| to(&format!("user.{n}"), "1")).collect::<Vec<_>>();
    let mut log = Log::new();
    let raise = |level| Command::Members(MemberCommand::RaiseLevel(level));
    log.state.apply(2, &raise(16));
    let refused = log.propose(1, users(), 0);
    assert!(matches!(refused[..], [Effect::Refused(Refusal::TooLarge(_))]), "{refused:?}");

    let metadata = ChangeMetadata::default();
    let propose =
        SettingsCommand::Propose { generation: 1, edits: users(), is_last: true, metadata };
    let steps = [propose, SettingsCommand::Activate(1)];
    let steps = steps.map(|command| Command::Settings { owner: OWNER, command });
    let (mut snapshots, mut entries) = (Vec::new(), Vec::new());
    for (index, command) in (10..).zip([raise(17)].into_iter().chain(steps)) {
        snapshots.push(log.state.snapshot());
        log.state.apply(index, &command);
        entries.push((index, command.encode().unwrap()));
    }
    assert_eq!(log.state.settings().active().len(), 5_000);
    for (done, snapshot) in snapshots.iter().enumerate() {
        let behind = entries[done..].iter().map(|(index, bytes)| (*index, bytes.as_slice()));
        assert!(
            Settings::recover(None, Some(snapshot), behind).as_ref() == Ok(log.state.settings())
        );
    }

    log.change((0..5_000).map(|n| without(&format!("user.{n}"))).collect(), 0);
    assert!((0..5_000).all(|n| log.state.settings().is_login_revoked(&n.to_string(), 1)));
    assert_eq!(State::restore(&log.state.snapshot()).unwrap().hash(), log.state.hash());
}

#[test]
fn user_removed_and_restored_within_one_multipart_config_change_keeps_the_vpn_login() {
    let mut log = Log::new();
    log.change(vec![to("user.ann", "old"), to("user.bob", "old")], 0);
    let (edits, metadata) = (vec![without("user.ann"), without("user.bob")], Default::default());
    log.apply(SettingsCommand::Propose { generation: 2, edits, is_last: false, metadata });
    log.change(vec![to("user.ann", "old")], 0);
    let settings = log.state.settings();
    assert_eq!(["ann", "bob"].map(|user| settings.is_login_revoked(user, 1)), [false, true]);
    assert_eq!(settings.rollback_edits(1), Some(vec![to("user.bob", "old")]));
}

#[test]
fn history_grows_only_from_its_feature_level_and_stays_within_its_size() {
    let mut log = Log::new();
    for (level, kept) in [(30, 50), (31, 1_150)] {
        log.state
            .apply(log.state.applied() + 1, &Command::Members(MemberCommand::RaiseLevel(level)));
        for step in 0..1_100 {
            log.change(vec![to("a", &step.to_string())], 0);
        }
        assert_eq!(log.state.settings().revisions().len(), kept);
    }

    let restored = State::restore(&log.state.snapshot()).unwrap();
    assert_eq!((&restored, restored.hash()), (&log.state, log.state.hash()));
    assert_eq!(texts(&restored.settings().as_of(1_101).unwrap()), pairs(&[("a", "0")]));

    for step in 10..50 {
        log.change(vec![to("a", &step.to_string().repeat(250_000))], 0);
    }
    assert_eq!(log.state.settings().revisions().len(), limits::REVISIONS_BYTES_MAX / 500_000);
}

#[test]
fn withdrawal_during_a_trial_neither_confirms_it_nor_is_rolled_back() {
    for is_extended in [false, true] {
        let mut log = Log::new();
        log.change(vec![to("a", "good"), to("user.ann", "1"), to("user.bob", "1")], 0);
        log.change(vec![to("a", "bad"), to("user.ann", "2")], 60);
        log.state.settings().prepare_rollback();

        log.keeps_trial = true;
        log.change(vec![without("user.ann")], 0);
        log.change(vec![to("user.bob", "2")], 0);
        log.keeps_trial = false;
        let settings = log.state.settings();
        assert_eq!((settings.last_on_trial(), settings.on_trial_s()), (Some(2), Some(60)));

        if is_extended {
            log.change(vec![to("user.ann", "3"), to("user.bob", "3")], 60);
        }
        log.state = State::restore(&log.state.snapshot()).unwrap();
        let generation = log.state.settings().generation();
        log.apply(SettingsCommand::Revert { generation, unix_s: 9 });

        assert_eq!(log.texts(), pairs(&[("a", "good"), ("user.bob", "2")]));
        assert!(log.state.settings().is_login_revoked("ann", 2));
    }
}

#[test]
fn withdrawal_does_not_resume_a_trial_that_was_confirmed_before_its_activation() {
    let mut log = Log::new();
    log.change(vec![to("user.ann", "1")], 60);

    log.keeps_trial = true;
    log.propose(2, vec![without("user.ann")], 0);
    log.apply(SettingsCommand::Confirm(1));
    log.apply(SettingsCommand::Activate(2));

    assert_eq!((log.state.settings().on_trial_s(), log.texts()), (None, vec![]));
}
