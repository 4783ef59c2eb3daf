//! The cluster-wide configuration, which is changed atomically at runtime.

use super::*;
use holdfast_api::{ResponseKind, SettingsPlan};
use holdfast_cluster::{IkeSpi, SettingMap, level};
use holdfast_member::{RequestedSettings, SettingsReply, SettingsRequest};
use holdfast_sim::world::{RunState, setting, settings_of, traffic_of};

/// Returns a running simulated cluster whose members' local configuration files have become
/// revision 1 of the cluster-wide configuration.
pub(super) fn configured(setup: Setup) -> World {
    let mut world = connected(Setup { shared_settings: true, ..setup });
    world.run_until(TIMEOUT_MS, |world| all_use(world, 1)).expect("the first revision");
    world
}

/// Returns whether every running member uses this configuration revision.
pub(super) fn all_use(world: &World, generation: u64) -> bool {
    let mut running = world.nodes().filter(|(_, node)| node.run_state() == RunState::Running);
    running.all(|(_, node)| {
        let in_force = node.member().state().settings().generation();
        (testing::used_revision(node.member()), in_force) == (generation, generation)
    })
}

fn settings(world: &mut World, member: MemberId) -> SettingsReply {
    let request = OperatorRequest::SETTINGS;
    match ask(world, member, request) {
        OperatorReply::Settings { reply, .. } => *reply,
        other => panic!("{other:?}"),
    }
}

fn wish(change: RequestedSettings) -> SettingsRequest {
    let note = "test".to_owned();
    SettingsRequest::new(change, note)
}

/// Returns a request that sets one configuration entry to `text`, or removes it if `text` is
/// `None`.
pub(super) fn edit(name: &str, text: Option<&str>) -> SettingsRequest {
    let text = text.map(|text| text.as_bytes().into());
    wish(RequestedSettings::Some(vec![(name.to_owned(), text)]))
}

pub(super) fn change(world: &mut World, member: MemberId, wish: SettingsRequest) -> OperatorReply {
    ask(world, member, OperatorRequest::ChangeSettings(Box::new(wish)))
}

fn others(world: &World) -> Vec<MemberId> {
    let owner = owner(world);
    world.nodes().map(|(id, _)| id).filter(|id| *id != owner).collect()
}

fn weight(world: &mut World, member: MemberId) -> u32 {
    match ask(world, member, OperatorRequest::TARGET_LIST) {
        OperatorReply::TargetList(list) => list[0].weight,
        other => panic!("{other:?}"),
    }
}

/// Returns how many IKE SAs of the connection `peers` a previewed configuration change would close,
/// and how many Child SAs it would close besides theirs.
pub(super) fn ending_peers(plan: &SettingsPlan) -> Option<(u64, u64)> {
    let ends = plan.ends.iter().find(|ends| ends.connection == "peers")?;
    Some((ends.ike_sas, ends.child_sas))
}

#[test]
fn config_change_on_any_member_applies_to_all_without_interrupting_traffic() {
    let mut world = configured(Setup::default());
    let start = world.now();
    for (revision, member) in (2..).zip(world.nodes().map(|(id, _)| id).collect::<Vec<_>>()) {
        let text = revision.to_string();
        let reply = change(&mut world, member, edit("target.t1", Some(&text)));
        let OperatorReply::Done(done) = reply else { panic!("{reply:?}") };
        assert_eq!(done.operation, revision);
        world
            .run_until(100, |world| all_use(world, revision))
            .expect("all members use the revision");
        for id in [1, 2, 3].map(MemberId) {
            assert_eq!(u64::from(weight(&mut world, id)), revision);
        }
    }
    let silence = world.peers()[0].longest_silence_ms(start, world.now());
    assert!(silence <= 5, "silent for {silence} ms");
    assert_invariants(&mut world);
}

#[test]
fn config_change_is_refused_if_one_member_cannot_use_it() {
    let mut world = configured(Setup::default());
    let refusing = others(&world)[0];
    let wish = edit(&format!("refused.{refusing}"), Some("1"));
    for asked in [owner(&world), others(&world)[1]] {
        let reply = change(&mut world, asked, wish.clone());
        let OperatorReply::Refused(refused) = reply else { panic!("{reply:?}") };
        assert!(refused.message.contains(&format!("member {refusing}")), "{refused:?}");
    }
    assert!(all_use(&world, 1));
    let reply = change(&mut world, refusing, edit("target.t1", Some("5")));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    assert_invariants(&mut world);
}

#[test]
fn owner_that_cannot_use_the_configuration_gives_way_to_a_member_that_can() {
    let mut world = connected(Setup { witnesses: 1, shared_settings: true, ..Setup::default() });
    world.run_for_ms(1_000);
    let (able, refusing) = (owner(&world), others(&world)[0]);
    world.kill(refusing);
    world.run_for_ms(3_000);
    let reply = change(&mut world, able, edit(&format!("refused.{refusing}"), Some("1")));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.restart(refusing, false).unwrap();
    world.run_for_ms(1_000);
    world.kill(able);
    world.run_until(TIMEOUT_MS, |it| it.owner() == Some(refusing)).expect("the only candidate");
    world.restart(able, false).unwrap();
    world.run_until(TIMEOUT_MS, |it| it.owner() == Some(able)).expect("a switchover");
    assert_invariants(&mut world);
}

#[test]
fn narrowing_or_removing_a_connection_closes_only_the_affected_sas() {
    let mut world = configured(Setup { peers: 2, ..Setup::default() });
    let at = others(&world)[0];
    let plan = SettingsRequest { is_plan: true, ..edit("connection.peers", None) };
    let OperatorReply::Response(ResponseKind::SettingsPlan(plan)) = change(&mut world, at, plan)
    else {
        panic!()
    };
    assert_eq!(ending_peers(&plan), Some((2, 0)));
    assert!(all_use(&world, 1), "a plan changes nothing");

    // The second peer's client has 10.77.0.11.
    let reply = change(&mut world, at, edit("connection.peers", Some("10.77.0.10/32")));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.run_for_ms(300);
    let before = world.peers().iter().map(Peer::answers).collect::<Vec<_>>();
    world.run_for_ms(300);
    let after = world.peers().iter().map(Peer::answers).collect::<Vec<_>>();
    assert!(after[0] > before[0] + 200, "{before:?} {after:?}");
    assert_eq!(after[1], before[1], "the second peer's addresses are no longer allowed");

    change(&mut world, at, edit("connection.peers", None));
    let is_closed =
        |world: &World| world.node(at).is_some_and(|node| node.member().state().records() == 0);
    world.run_until(1_000, is_closed).expect("all closed");
}

/// Returns the number of IKE SAs in the owner's records.
pub(super) fn connected_peers(world: &World) -> usize {
    let node = world.node(owner(world)).expect("the member runs");
    node.member().state().ike_sas().count()
}

#[test]
fn removing_a_user_or_changing_the_password_disconnects_only_that_user() {
    let mut world = configured(Setup { users: true, peers: 3, ..Setup::default() });
    assert_eq!(connected_peers(&world), 3);
    let at = others(&world)[0];
    let remove = edit("user.user0", None);
    let plan = SettingsRequest { is_plan: true, ..remove.clone() };
    let OperatorReply::Response(ResponseKind::SettingsPlan(plan)) = change(&mut world, at, plan)
    else {
        panic!()
    };
    assert_eq!(ending_peers(&plan), Some((1, 0)));

    change(&mut world, at, remove);
    world.run_until(1_000, |world| connected_peers(world) == 2).expect("one peer is disconnected");
    change(&mut world, at, edit("user.user1", Some("another one")));
    world
        .run_until(1_000, |world| connected_peers(world) == 1)
        .expect("a second peer is disconnected");
    let before = world.peers().iter().map(Peer::answers).collect::<Vec<_>>();
    world.run_for_ms(300);
    let after = world.peers().iter().map(Peer::answers).collect::<Vec<_>>();
    assert_eq!((after[0], after[1]), (before[0], before[1]));
    assert!(after[2] > before[2] + 200, "{before:?} {after:?}");
    assert_invariants(&mut world);
}

#[test]
fn removed_user_who_ignores_the_ike_delete_request_causes_no_repeated_raft_commits() {
    let mut world = configured(Setup { users: true, ..Setup::default() });
    let at = owner(&world);
    world.peers_mut()[0].set_deaf(true);
    change(&mut world, at, edit("user.user0", None));
    world.run_for_ms(100);
    let applied = |world: &World| world.node(at).unwrap().member().state().applied();
    let before = applied(&world);
    world.run_for_ms(300);
    assert_eq!((connected_peers(&world), applied(&world)), (1, before));
}

/// Returns the IKE SAs in a member's records.
fn ike_sas(world: &World, member: MemberId) -> Vec<IkeSpi> {
    let node = world.node(member).expect("the member runs");
    node.member().state().ike_sas().map(|(spi, _)| spi).collect()
}

#[test]
fn failover_keeps_the_session_of_a_user_who_logged_in_again_after_a_password_change() {
    for restarts in [false, true] {
        let mut world = configured(Setup { users: true, ..Setup::default() });
        let at = owner(&world);
        change(&mut world, at, edit("user.user0", Some("another one")));
        world.run_until(1_000, |world| connected_peers(world) == 0).expect("cut off");
        change(&mut world, at, edit("user.user0", Some("as started")));
        world.run_for_ms(50);
        let now = world.now();
        world.peers_mut()[0].connect(now);
        world.run_until(1_000, |world| world.peers()[0].is_connected()).expect("logged in again");
        let before = ike_sas(&world, at);
        for standby in others(&world).into_iter().filter(|_| restarts) {
            world.restart(standby, false).unwrap();
            world.run_for_ms(1_500);
        }
        world.kill(owner(&world));
        world.run_for_ms(1_500);
        assert_eq!((ike_sas(&world, owner(&world)), before.len()), (before, 1), "{restarts}");
        assert_invariants(&mut world);
    }
}

#[test]
fn new_owner_disconnects_a_removed_user_whom_the_dead_owner_had_not_disconnected_yet() {
    for restarts in [false, true] {
        let mut world = configured(Setup { users: true, peers: 2, ..Setup::default() });
        let (first, standbys) = (owner(&world), others(&world));
        world.ask(first, OperatorRequest::ChangeSettings(Box::new(edit("user.user0", None))));
        // The owner dies in the step in which it uses the revision, before its deletion is
        // replicated.
        let is_used =
            |world: &World| testing::used_revision(world.node(first).unwrap().member()) >= 2;
        world.run_until(TIMEOUT_MS, is_used).expect("the revision in use");
        for standby in &standbys {
            world.cut(first, *standby);
        }
        world.kill(first);
        if restarts {
            for standby in &standbys {
                world.restart(*standby, false).unwrap();
            }
        }
        world.run_for_ms(3_000);
        assert!(all_use(&world, 2));
        let connected = world.peers().iter().map(Peer::is_connected).collect::<Vec<_>>();
        assert_eq!(connected, [false, true], "{restarts}");
    }
}

#[test]
fn removed_user_is_disconnected_even_if_the_ike_sa_is_rekeyed_during_the_removal() {
    for at_us in moments(6_000, 500) {
        let mut world = configured(Setup { users: true, ..Setup::default() });
        let wish = edit("user.user0", None);
        world.ask(owner(&world), OperatorRequest::ChangeSettings(Box::new(wish)));
        world.run_for_us(at_us);
        let now = world.now();
        world.peers_mut()[0].rekey_ike(now);
        let is_cut_off = |world: &World| !world.peers()[0].is_connected();
        assert!(world.run_until(1_000, is_cut_off).is_some(), "a rekey after {at_us} us");
    }
}

#[test]
fn peer_of_a_withdrawn_key_is_disconnected_even_if_it_rekeys_or_the_owner_dies() {
    for (at_us, owner_dies) in moments(6_000, 500).flat_map(|it| [(it, false), (it, true)]) {
        let mut world = configured(Setup::default());
        let wish = edit("connection.peers", Some("10.77.0.0/16\npsk = 'another key'"));
        world.ask(owner(&world), OperatorRequest::ChangeSettings(Box::new(wish)));
        world.run_for_us(at_us);
        let now = world.now();
        world.peers_mut()[0].rekey_ike(now);

        if owner_dies {
            let first = owner(&world);
            let is_used =
                |world: &World| testing::used_revision(world.node(first).unwrap().member()) >= 2;
            world.run_until(TIMEOUT_MS, is_used).expect("the revision in use");
            world.kill(first);
        }
        let is_cut_off = |world: &World| !world.peers()[0].is_connected();
        assert!(world.run_until(3_000, is_cut_off).is_some(), "{at_us} us, {owner_dies}");
    }
}

#[test]
fn rekeyed_ike_sa_keeps_the_config_revision_under_which_its_user_logged_in() {
    let mut world = configured(Setup { users: true, ..Setup::default() });
    let at = owner(&world);
    let logins = |world: &World| {
        let records = world.node(at).unwrap().member().state().ike_sas();
        records.map(|(_, record)| record.login_revision).collect::<Vec<_>>()
    };
    let (spis, before) = (ike_sas(&world, at), logins(&world));
    change(&mut world, at, edit("target.t1", Some("5")));
    world.run_for_ms(10);
    let now = world.now();
    world.peers_mut()[0].rekey_ike(now);
    world.run_for_ms(200);
    assert_ne!(ike_sas(&world, at), spis);
    assert_eq!(logins(&world), before);
}

#[test]
fn user_removed_or_changed_with_the_keep_sessions_option_stays_connected_after_failover() {
    let mut world = configured(Setup { users: true, peers: 2, ..Setup::default() });
    let at = others(&world)[0];
    for change_of_user in [edit("user.user0", None), edit("user.user1", Some("another one"))] {
        let sparing = SettingsRequest { spares_users: true, ..change_of_user };
        let plan = SettingsRequest { is_plan: true, ..sparing.clone() };
        let OperatorReply::Response(ResponseKind::SettingsPlan(plan)) =
            change(&mut world, at, plan)
        else {
            panic!()
        };
        assert!(plan.ends.is_empty(), "{plan:?}");
        let reply = change(&mut world, at, sparing);
        assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    }
    world.run_for_ms(1_000);
    assert_fast_failover(&mut world);
    assert_eq!(connected_peers(&world), 2);
    assert_invariants(&mut world);
}

#[test]
fn renamed_connection_keeps_its_sas_as_the_config_preview_predicts() {
    let mut world = configured(Setup { peers: 2, ..Setup::default() });
    let wish = edit("renamed.peers", Some("guests"));
    for at in [owner(&world), others(&world)[0]] {
        let plan = SettingsRequest { is_plan: true, ..wish.clone() };
        let OperatorReply::Response(ResponseKind::SettingsPlan(plan)) =
            change(&mut world, at, plan)
        else {
            panic!()
        };
        assert!(plan.ends.is_empty(), "{:?}", plan.ends);
    }
    let at = owner(&world);
    let records = world.node(at).unwrap().member().state().records();
    let reply = change(&mut world, at, wish);
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.run_for_ms(1_000);
    assert_eq!(world.node(at).unwrap().member().state().records(), records);
    assert_invariants(&mut world);
}

#[test]
fn returning_member_cannot_take_over_until_it_can_use_the_current_config() {
    let mut world = configured(Setup::default());
    let away = others(&world)[0];
    world.kill(away);
    world.run_for_ms(1_500);
    let at = owner(&world);
    let reply = change(&mut world, at, edit(&format!("refused.{away}"), Some("1")));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.restart(away, false).unwrap();
    let has_refused = |world: &World| {
        world.node(away).is_some_and(|node| !testing::are_settings_usable(node.member()))
    };
    world.run_until(TIMEOUT_MS, has_refused).expect("the member reports its refusal");
    world.run_for_ms(500);
    let reply = ask(&mut world, at, OperatorRequest::handover(Some(away)));
    let OperatorReply::Refused(refused) = reply else { panic!("{reply:?}") };
    assert_eq!(refused.kind(), FailureKind::Degraded);

    change(&mut world, at, edit(&format!("refused.{away}"), None));
    world.run_until(TIMEOUT_MS, |world| all_use(world, 3)).expect("all members use the revision");
    world.run_for_ms(500);
    let reply = ask(&mut world, at, OperatorRequest::handover(Some(away)));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    assert_invariants(&mut world);
}

#[test]
fn unconfirmed_config_change_is_rolled_back_even_after_failover() {
    let mut world = configured(Setup::default());
    let trial = |text| SettingsRequest { confirm_within_s: 2, ..edit("target.t1", Some(text)) };
    let at = others(&world)[0];
    change(&mut world, at, trial("7"));
    ask(&mut world, at, OperatorRequest::CONFIRM_SETTINGS);
    world.run_for_ms(2_500);
    assert_eq!(weight(&mut world, at), 7, "the confirmed change stays");

    change(&mut world, at, trial("9"));
    world.run_for_ms(1_000);
    assert_eq!(weight(&mut world, at), 9);
    let before = owner(&world);
    world.kill(before);
    world.run_for_ms(3_500);
    let at = owner(&world);
    assert_eq!((weight(&mut world, at), settings(&mut world, at).settings.generation()), (7, 4));
    let OperatorReply::Refused(late) = ask(&mut world, at, OperatorRequest::CONFIRM_SETTINGS)
    else {
        panic!("it is gone");
    };
    assert_eq!(late.kind(), FailureKind::Usage);
}

#[test]
fn user_removed_during_a_trial_stays_removed_and_the_trial_keeps_its_deadline() {
    let mut world = configured(Setup::default());
    let at = others(&world)[0];
    change(&mut world, at, edit("user.ann", Some("hush")));
    change(&mut world, at, SettingsRequest { confirm_within_s: 2, ..edit("target.t1", Some("7")) });

    world.run_for_ms(1_500);
    change(&mut world, at, edit("user.ann", None));
    world.run_for_ms(800);

    let after = settings(&mut world, at).settings;
    assert!(after.as_of(3).unwrap().contains_key("user.ann"));
    assert!(!after.active().contains_key("user.ann"));
    assert_eq!(weight(&mut world, at), 1);
}

#[test]
fn config_change_reports_whether_it_extends_or_confirms_an_unconfirmed_change() {
    let mut world = configured(Setup::default());
    let (first, other) = (owner(&world), others(&world)[0]);
    let reply_text = |world: &mut World, at, confirm_within_s, text| {
        let wish = SettingsRequest { confirm_within_s, ..edit("target.t1", Some(text)) };
        let OperatorReply::Done(done) = change(world, at, wish) else { panic!("refused") };
        world.run_for_ms(20);
        done.text
    };
    assert_eq!(reply_text(&mut world, first, 1, "7"), "revision 2 is in force");
    let text = reply_text(&mut world, other, 1, "9");
    assert!(text.contains("extends the trial of revision 2"), "{text}");
    world.run_for_ms(1_200);
    assert_eq!(weight(&mut world, other), 1);

    reply_text(&mut world, other, 1, "3");
    let text = reply_text(&mut world, first, 0, "4");
    assert!(text.contains("confirms revision 5"), "{text}");
    world.run_for_ms(1_200);
    assert_eq!(weight(&mut world, other), 4);
}

#[test]
fn multipart_config_change_over_the_size_limit_is_refused_as_a_whole() {
    let mut world = configured(Setup::default());
    let at = owner(&world);
    let large = "x".repeat(500_000);
    let entry =
        |name: &str, text: Option<&str>| (name.to_owned(), text.map(|it| it.as_bytes().into()));
    let fitting = holdfast_cluster::limits::SETTINGS_BYTES_MAX / large.len();
    let mut texts: Vec<_> =
        (0..=fitting).map(|n| entry(&format!("large.{n}"), Some(&large))).collect();
    // This part is short enough to fit after the one before it was refused.
    texts.push(entry("small.last", Some(&large[..30_000])));
    for is_plan in [false, true] {
        let wish = SettingsRequest { is_plan, ..wish(RequestedSettings::Some(texts.clone())) };
        let reply = change(&mut world, at, wish);
        world.run_for_ms(300);
        assert!(all_use(&world, 1), "part of the change was applied");
        let OperatorReply::Refused(refused) = reply else { panic!("{reply:?}") };
        assert_eq!(refused.kind(), FailureKind::Usage);
    }

    // A change that fits only after its removals is accepted, in whatever order it names them.
    let last = texts.remove(fitting);
    change(&mut world, at, wish(RequestedSettings::Some(texts)));
    let swap = vec![
        last,
        entry("other.new", Some(&large)),
        entry("large.0", None),
        entry("large.1", None),
    ];
    let reply = change(&mut world, at, wish(RequestedSettings::Some(swap)));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
}

#[test]
fn config_change_is_atomic_if_the_owner_dies_at_any_stage() {
    for at_us in moments(6_000, 250) {
        let mut world = configured(Setup { seed: at_us + 1, ..Setup::default() });
        let (first, asked) = (owner(&world), others(&world)[0]);
        let wish = edit("target.t1", Some("5"));
        world.ask(asked, OperatorRequest::ChangeSettings(Box::new(wish)));
        world.run_for_us(at_us);
        world.kill(first);
        world.run_for_ms(1_000);
        world.restart(first, false).unwrap();
        world.run_for_ms(2_000);
        let seen: Vec<_> = [1, 2, 3]
            .map(MemberId)
            .into_iter()
            .map(|id| {
                let reply = settings(&mut world, id);
                (reply.used, reply.settings.generation(), weight(&mut world, id))
            })
            .collect();
        let (used, generation, weight) = seen[0];
        assert!(seen.iter().all(|it| *it == seen[0]), "after {at_us} us: {seen:?}");
        assert_eq!(used, generation);
        assert_eq!(weight, if generation == 1 { 1 } else { 5 });
        // The interrupted change does not block the next change.
        let reply = change(&mut world, asked, edit("target.t1", Some("8")));
        assert!(matches!(reply, OperatorReply::Done(_)), "after {at_us} us: {reply:?}");
    }
}

#[test]
fn change_that_is_forwarded_to_a_dead_owner_can_be_repeated_right_after_the_failover() {
    let mut world = configured(Setup::default());
    let (dead, standby, start) = (owner(&world), others(&world)[0], world.now());
    world.kill(dead);
    let reply = change(&mut world, standby, edit("target.t1", Some("7")));
    let OperatorReply::Refused(failure) = reply else { panic!("{reply:?}") };
    assert!(failure.retryable && failure.message.contains("the owner changed"), "{failure:?}");
    assert!(world.now().ms_since(start) < 1_000);
    world.run_until(TIMEOUT_MS, |world| world.owner().is_some()).expect("a new owner");
    let reply = change(&mut world, standby, edit("target.t1", Some("7")));
    assert!(matches!(&reply, OperatorReply::Done(it) if it.operation == 2), "{reply:?}");
}

#[test]
fn traffic_continues_and_members_converge_through_1000_config_changes() {
    let mut world = configured(Setup::default());
    let (start, away) = (world.now(), others(&world)[0]);
    for number in 0..1_000_u32 {
        match number {
            300 => world.kill(away),
            400 => {
                world.restart(away, false).unwrap();
                world.run_for_ms(2_000);
            }
            700 => {
                let silence = world.peers()[0].longest_silence_ms(start, world.now());
                assert!(silence <= 5, "silent for {silence} ms");
                kill_the_owner_in_a_change(&mut world);
            }
            _ => {}
        }
        let running = world.nodes().filter(|(_, node)| node.run_state() == RunState::Running);
        let running: Vec<MemberId> = running.map(|(id, _)| id).collect();
        let pick = |number: u32| running[number as usize % running.len()];
        let is_refused = number % 10 == 9;
        let wish = if is_refused {
            edit(&format!("refused.{}", pick(number / 10)), Some("1"))
        } else {
            edit("target.t2", Some(&(1 + number % 100).to_string()))
        };
        let reply = change_in_a_moment(&mut world, pick(number), &wish);
        assert_eq!(matches!(reply, OperatorReply::Refused(_)), is_refused, "{number}: {reply:?}");
    }
    let at = owner(&world);
    let generation = settings(&mut world, at).settings.generation();
    assert!(generation > 900, "{generation}");
    world
        .run_until(1_000, |world| all_use(world, generation))
        .expect("all members use the last revision");
    assert_invariants(&mut world);
}

/// Requests a configuration change and retries while it is temporarily refused, as it is by a
/// member that has not seen the previous change yet.
fn change_in_a_moment(
    world: &mut World,
    member: MemberId,
    wish: &SettingsRequest,
) -> OperatorReply {
    for _ in 0..20 {
        match change(world, member, wish.clone()) {
            OperatorReply::Refused(it) if it.next_action.contains("in a moment") => {}
            reply => return reply,
        }
        world.run_for_ms(5);
    }
    panic!("member {member} never takes {wish:?}");
}

/// Kills the simulated owner (active node) while the members validate a configuration change, and
/// restarts it.
fn kill_the_owner_in_a_change(world: &mut World) {
    let (first, asked) = (owner(world), others(world)[0]);
    let wish = edit("target.t3", Some("50"));
    world.ask(asked, OperatorRequest::ChangeSettings(Box::new(wish)));
    world.run_for_us(1_500);
    world.kill(first);
    world.run_for_ms(1_000);
    world.restart(first, false).unwrap();
    world.run_for_ms(2_000);
}

#[test]
fn differing_local_config_files_become_the_cluster_config_only_after_config_apply() {
    let mut world = world(Setup { shared_settings: true, ..Setup::default() });
    world.edit(MemberId(2), |config| {
        traffic_of(config).targets[0].weight = 4;
        config.file_settings = settings_of(config);
    });
    world.restart(MemberId(2), false).unwrap();
    let mut world = connect(world);
    world.run_for_ms(3_000);
    assert_eq!(settings(&mut world, MemberId(1)).settings.generation(), 0);
    let at = owner(&world);
    let reply = change(&mut world, at, edit("target.t1", Some("5")));
    let OperatorReply::Refused(refused) = reply else { panic!("{reply:?}") };
    assert!(refused.next_action.contains("config apply"), "{refused:?}");

    let whole: SettingMap = settings(&mut world, MemberId(2)).of_file;
    let reply = change(&mut world, MemberId(3), wish(RequestedSettings::Whole(whole)));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.run_until(1_000, |world| all_use(world, 1)).expect("all members use the revision");
    assert_eq!(weight(&mut world, MemberId(1)), 4);
}

/// Returns the names and texts of the configuration entries, without their list positions.
fn texts(settings: &SettingMap) -> Vec<(&str, &[u8])> {
    settings.iter().map(|(name, setting)| (name.as_str(), setting.text().as_bytes())).collect()
}

#[test]
fn config_with_1000_connections_can_be_applied_on_the_owner_or_a_standby() {
    let mut world = configured(Setup::default());
    let mut whole = settings(&mut world, MemberId(1)).settings.active().clone();
    let (first, other) = (owner(&world), others(&world)[0]);
    for (revision, at) in [(2, first), (3, other)] {
        for number in 0..1_000 {
            let text = format!("10.78.0.0/16 {}", "x".repeat(1_500 + revision as usize));
            whole.insert(format!("connection.c{number}"), setting(number + 1_000, &text));
        }
        let reply = change(&mut world, at, wish(RequestedSettings::Whole(whole.clone())));
        assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
        world
            .run_until(1_000, |world| all_use(world, revision))
            .expect("all members use the revision");
        let reply = settings(&mut world, other);
        assert!(texts(reply.settings.active()) == texts(&whole), "revision {revision}");
    }
    assert_invariants(&mut world);
}

#[test]
fn multipart_config_change_with_a_lost_part_changes_nothing() {
    let mut world = configured(Setup::default());
    let mut whole = settings(&mut world, MemberId(1)).settings.active().clone();
    for number in 0..1_000 {
        let text = format!("10.78.0.0/16 {}", "x".repeat(1_500));
        whole.insert(format!("connection.c{number}"), setting(number + 1_000, &text));
    }
    let (first, other) = (owner(&world), others(&world)[0]);
    let wish = wish(RequestedSettings::Whole(whole));
    let question = world.ask(other, OperatorRequest::ChangeSettings(Box::new(wish)));
    // At most the first parts have reached the owner.
    world.kill(first);
    world.run_for_ms(holdfast_member::limits::SETTINGS_REQUEST_TIMEOUT_MS + 1_000);
    let reply = world.answer(other, question);
    assert!(matches!(reply, Some(OperatorReply::Refused(_))), "{reply:?}");
    let at = owner(&world);
    assert_eq!(settings(&mut world, at).settings.generation(), 1);
}

/// Returns a request for a configuration change that adds `count` users.
fn many_users(count: usize) -> SettingsRequest {
    let user = |number| (format!("user.u{number}"), Some(b"hush"[..].into()));
    wish(RequestedSettings::Some((0..count).map(user).collect()))
}

#[test]
fn large_config_is_forwarded_in_parts_and_survives_a_failover() {
    let mut world = configured(Setup::default());
    let (first, other) = (owner(&world), others(&world)[0]);
    let reply = change(&mut world, other, many_users(5_000));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.run_until(1_000, |world| all_use(world, 2)).expect("all members use the revision");
    world.kill(first);
    world.run_for_ms(2_000);
    let reply = change(&mut world, other, edit("user.u4999", None));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    assert_eq!(settings(&mut world, other).settings.active().count_prefix("user.u"), 4_999);
}

#[test]
fn config_change_split_over_several_raft_entries_is_dropped_if_the_owner_fails_midway() {
    let mut world = configured(Setup::default());
    let (first, other) = (owner(&world), others(&world)[0]);
    world.ask(first, OperatorRequest::ChangeSettings(Box::new(many_users(20_000))));
    let proposed = |world: &World| {
        let settings = world.node(other).unwrap().member().state().settings();
        settings.proposal().map(|proposal| proposal.edit_count())
    };
    world.run_until(1_000, |world| proposed(world).is_some()).expect("the first part");
    assert!(proposed(&world) < Some(10_000), "{:?}", proposed(&world));
    world.kill(first);
    world.run_for_ms(2_000);
    assert!(all_use(&world, 1) && proposed(&world).is_none());
}

#[test]
fn large_config_in_the_local_files_of_a_new_cluster_becomes_the_first_revision() {
    let mut world = world(Setup { shared_settings: true, ..Setup::default() });
    for member in [1, 2, 3].map(MemberId) {
        world.edit(member, |config| {
            config
                .file_settings
                .extend((0..5_000).map(|n| (format!("user.u{n}"), setting(n + 1, "hush"))));
        });
        world.restart(member, false).unwrap();
    }
    world.run_until(TIMEOUT_MS, |world| all_use(world, 1)).expect("the first revision");
    assert_eq!(settings(&mut world, MemberId(2)).settings.active().count_prefix("user.u"), 5_000);
}

#[test]
fn concurrent_config_change_is_refused_alike_on_the_owner_and_on_a_standby() {
    let mut world = configured(Setup::default());
    let (owner, standby) = (owner(&world), others(&world)[0]);
    // The first change stays in progress, because one verdict is missing.
    world.stall_parser(standby, true);
    world.ask(owner, OperatorRequest::ChangeSettings(Box::new(edit("target.t1", Some("2")))));
    let busy = Failure::temporary("another configuration change is in progress");
    for member in [owner, standby] {
        let reply = change(&mut world, member, edit("target.t1", Some("3")));
        assert_eq!(reply, OperatorReply::Refused(busy.clone()), "member {member}");
    }
}

#[test]
fn config_change_is_answered_once_the_owner_uses_it_or_gives_up_the_ownership() {
    for (is_forwarded, switches_over) in [(false, false), (true, false), (false, true)] {
        let mut world = configured(Setup::default());
        let owner = owner(&world);
        let asked = if is_forwarded { others(&world)[0] } else { owner };

        world.stall_parser(owner, true);
        let request = edit("addresses.conflict_probes", Some("conflict_probes = false"));
        let question = world.ask(asked, OperatorRequest::ChangeSettings(Box::new(request)));
        world.run_for_ms(1_000);
        assert_eq!(settings(&mut world, asked).settings.generation(), 2);
        assert!(world.answer(asked, question).is_none());

        if switches_over {
            world.ask(owner, OperatorRequest::handover(None));
        } else {
            world.stall_parser(owner, false);
        }
        world.run_for_ms(200);
        let reply = world.answer(asked, question);
        assert!(matches!(reply, Some(OperatorReply::Done(_))), "{reply:?}");
    }
}

#[test]
fn previous_default_can_be_chosen_once_all_members_are_upgraded_and_before_the_level_rises() {
    let before = level::SAFE_DEFAULTS - 1;
    let mut world = configured(Setup { level_max: before, ..Setup::default() });
    let choose = |world: &mut World| {
        let at = owner(world);
        change(world, at, edit("tunnel.peers_via_router", Some("peers_via_router = true")))
    };

    for id in Vec::from_iter(world.nodes().map(|(id, _)| id)) {
        let reply = choose(&mut world);
        let OperatorReply::Refused(failure) = &reply else { panic!("{reply:?}") };
        assert_eq!(failure.code, holdfast_api::FailureCode::FeatureLevel.name());

        world.edit(id, |it| (it.level_max, it.level_by_hand) = (level::LEVEL, true));
        world.kill(id);
        world.restart(id, false).unwrap();
        world.run_for_ms(3_000);
    }

    let reply = choose(&mut world);
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    assert_eq!(world.node(owner(&world)).unwrap().member().state().membership().level(), before);
}
