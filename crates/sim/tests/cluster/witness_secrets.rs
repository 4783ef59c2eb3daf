//! The log key: a witness stores and forwards secrets that only the full members can read.

use super::settings::{change, edit};
use super::*;
use holdfast_cluster::{MemberRecord, RecipientKey, SessionPolicy, State};
use holdfast_replica::Recovered;
use holdfast_sim::world::Disk;

const ONE: MemberId = MemberId(1);
const TWO: MemberId = MemberId(2);
const WITNESS: MemberId = MemberId(3);
const FOUR: MemberId = MemberId(4);
const PASSWORD: &str = "a password for the search";

fn site() -> Setup {
    Setup { witnesses: 1, shared_settings: true, users: true, workers: 2, ..Setup::default() }
}

fn state(world: &World, id: MemberId) -> &State {
    world.node(id).expect("a member").member().state()
}

fn add_user(world: &mut World, name: &str) {
    world.run_until(TIMEOUT_MS, |world| world.revision() > Some(0)).expect("a configuration");
    let reply = change(world, owner(world), edit(name, Some(PASSWORD)));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world.run_for_ms(50);
}

fn with_secrets(world: World) -> World {
    let mut world = connect(world);
    add_user(&mut world, "user.ann");
    world
}

/// Returns which of the owner's four kinds of secret a member's disk or state has in plaintext.
fn revealed(world: &World, id: MemberId) -> [bool; 4] {
    let (disk, full) = (world.copy_disk(id).crash(), state(world, owner(world)));
    let mut bytes = state(world, id).snapshot().to_vec();
    bytes.extend(disk.snapshot.iter().flat_map(|it| it.data.iter()));
    bytes.extend(disk.entries.iter().flat_map(|it| it.data.iter()));
    let esp = full.children().next().expect("an SA").parameters.inbound_key.key_and_salt();
    let (ike, gue) = (&full.ike_sas().next().expect("an SA").1.state, full.mark_secret().unwrap());
    [PASSWORD.as_bytes(), esp.as_bytes(), ike.as_bytes(), gue.as_bytes()]
        .map(|secret| bytes.windows(secret.len()).any(|it| it == secret))
}

fn change_members(world: &mut World, add: Option<(MemberId, bool)>, remove: Option<MemberId>) {
    let at = owner(world);
    let add = add.map(|(id, witness)| (id, MemberRecord::new(world.address(id), witness)));
    remove.into_iter().for_each(|id| world.allow_exit(id));
    let reply = ask(world, at, OperatorRequest::change_members(add.clone(), remove));
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    if let Some((id, record)) = add {
        // The machine claims to be a full member, whatever the log says.
        world.join_through(id, MemberRecord { witness: false, ..record }, at).unwrap();
    }
    let is_done = |world: &World| state(world, at).membership().change().is_none();
    world.run_until(TIMEOUT_MS, is_done).expect("the change ends");
    world.run_for_ms(50);
}

#[test]
fn standby_that_missed_a_key_change_takes_over_with_what_only_the_witness_has() {
    for by_snapshot in [false, true] {
        let mut world = with_secrets(world(site()));
        change_members(&mut world, Some((FOUR, false)), None);
        let removed = state(&world, FOUR).clone();
        assert_eq!((owner(&world), removed.keyring()), (ONE, state(&world, ONE).keyring()));

        world.switch_off(TWO);
        change_members(&mut world, None, Some(FOUR));
        world.dispose_of(FOUR);
        assert_ne!(removed.keyring(), state(&world, ONE).keyring());
        add_user(&mut world, "user.bob");
        let now = world.now();
        world.peers_mut()[0].rekey(now);
        if by_snapshot {
            // The witness erases the old SA by a snapshot, and a restart drops the entries before it.
            world.peers_mut()[0].set_traffic(now, Some(100_000));
            world.run_for_ms(10_500);
            world.restart(WITNESS, false).unwrap();
        }
        world.run_for_ms(500);
        assert_eq!(revealed(&world, WITNESS), [false; 4]);
        let (expected, snapshots) = (state(&world, ONE).settings().clone(), world.snapshots());

        world.switch_off(ONE);
        world.restart(TWO, true).unwrap();
        takeover_ms(&mut world, ONE);
        assert_eq!((owner(&world), state(&world, TWO).settings()), (TWO, &expected));
        assert_eq!(world.snapshots() > snapshots, by_snapshot);
        assert_invariants(&mut world);
    }
}

#[test]
fn added_witness_gets_no_secret_although_it_claims_to_be_a_full_member() {
    let mut world = with_secrets(world(Setup { members: 2, witnesses: 0, ..site() }));
    assert_eq!(revealed(&world, TWO), [true; 4], "no encryption without a witness");
    change_members(&mut world, Some((WITNESS, true)), None);
    world.run_for_ms(1_000);
    assert!(state(&world, WITNESS).is_locked());
    assert_eq!(revealed(&world, WITNESS), [false; 4]);
    assert_fast_failover(&mut world);
    assert_invariants(&mut world);
}

#[test]
fn member_that_lost_its_recipient_key_gets_the_log_key_again_and_takes_over() {
    let mut world = with_secrets(world(site()));
    let before = state(&world, TWO).clone();
    world.kill(TWO);
    let recipient_key = Some(RecipientKey::new(&[77; 32]));
    let stored = Recovered { recipient_key, ..world.copy_disk(TWO).crash() };
    world.restore_disk(TWO, Disk::holding(stored));
    world.restart(TWO, false).unwrap();
    assert!(state(&world, TWO).is_locked());
    world.run_for_ms(2_000);
    assert_ne!(state(&world, ONE).keyring(), before.keyring(), "the lost key is useless");
    assert_fast_failover(&mut world);
    assert_invariants(&mut world);
}

/// Returns a cluster whose owner died before member 2 started for the first time.
fn with_a_locked_member() -> World {
    let mut world = world(site());
    world.switch_off(TWO);
    let mut world = with_secrets(world);
    world.switch_off(ONE);
    world.restart(TWO, true).unwrap();
    world.run_for_ms(2_000);
    assert!(state(&world, TWO).is_locked() && world.owner().is_none());
    world
}

#[test]
fn member_without_the_log_key_says_so_and_serves_once_it_has_met_a_full_member() {
    let mut world = with_a_locked_member();
    let problems = problems(&mut world, TWO);
    assert!(problems.iter().any(|(what, _)| what.contains("log key")), "{problems:?}");
    world.restart(ONE, true).unwrap();
    takeover_ms(&mut world, TWO);
    world.run_for_ms(2_000);
    assert_fast_failover(&mut world);
    assert_invariants(&mut world);
}

#[test]
fn forced_quorum_keeps_the_configuration_if_the_survivor_has_the_log_key() {
    for (mut world, has_key) in
        [(with_secrets(world(site())), true), (with_a_locked_member(), false)]
    {
        [ONE, TWO, WITNESS].into_iter().for_each(|id| world.switch_off(id));
        world.force_quorum(TWO, SessionPolicy::Delete).unwrap();
        world.restart(TWO, false).unwrap();
        add_user(&mut world, "user.bob");
        let ann = state(&world, TWO).settings().active().get("user.ann");
        assert_eq!(ann.map(|it| it.text().as_bytes()), has_key.then_some(PASSWORD.as_bytes()));
    }
}

#[test]
fn sessions_that_a_forced_quorum_kept_are_hidden_from_a_new_witness_and_fail_over() {
    let mut world = with_secrets(world(site()));
    let (ike_sa, _) = state(&world, TWO).ike_sas().next().expect("an SA");
    [ONE, TWO, WITNESS].into_iter().for_each(|id| world.switch_off(id));
    [ONE, WITNESS].into_iter().for_each(|id| world.dispose_of(id));
    world.force_quorum(TWO, SessionPolicy::Keep).unwrap();
    takeover_ms(&mut world, ONE);

    let new_witness = MemberId(5);
    change_members(&mut world, Some((FOUR, false)), None);
    change_members(&mut world, Some((new_witness, true)), None);
    world.run_for_ms(1_000);
    assert_eq!(revealed(&world, new_witness), [false; 4]);

    assert_fast_failover(&mut world);
    assert!(state(&world, owner(&world)).ike_sa(ike_sa).is_some());
    assert_invariants(&mut world);
}
