//! `holdfast cluster revoke`: the removal, the new secrets and the rekeys.

use super::*;
use holdfast_api::{ChangeSas, RecoveryRequest, RequestKind, ResponseKind, SaChange};
use holdfast_cluster::{HolderKey, IkeSpi, RestrictedCa, Revoked, State};
use holdfast_ike::testing::RekeyRefusal;
use holdfast_sim::world::Login;
use std::collections::BTreeSet;

fn settled(setup: Setup) -> World {
    let mut world = connected(Setup { shared_settings: setup.logins.is_empty(), ..setup });
    set_traffic(&mut world, 20_000);
    world.run_for_ms(1_500);
    world
}

fn set_traffic(world: &mut World, interval_us: u64) {
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, Some(interval_us)));
}

fn state(world: &World, member: MemberId) -> &State {
    world.node(member).unwrap().member().state()
}

fn standbys(world: &World) -> Vec<MemberId> {
    world.nodes().map(|(id, _)| id).filter(|id| *id != owner(world)).collect()
}

fn revoke(world: &mut World, at: MemberId, member: MemberId, force: bool) -> Result<(), String> {
    world.allow_exit(member);
    let revocation = Revoked { id: member.0, ..Revoked::default() };
    match ask(world, at, OperatorRequest::Revoke { revocation, force }) {
        OperatorReply::Done(_) => Ok(()),
        OperatorReply::Refused(failure) => Err(failure.message),
        other => panic!("{other:?}"),
    }
}

/// The SAs whose keys follow from a stolen state and the recorded traffic.
#[derive(Default)]
struct Known {
    ike_sas: BTreeSet<IkeSpi>,
    children: BTreeSet<u32>,
}

impl Known {
    fn of(stolen: &State) -> Self {
        let mut known = Self::default();
        known.ike_sas.extend(stolen.ike_sas().map(|(spi, _)| spi));
        known.derive(stolen);
        known
    }

    /// Adds the Child SAs of the known IKE SAs.
    fn derive(&mut self, state: &State) {
        let derived = state.children().filter(|it| self.ike_sas.contains(&it.ike));
        self.children.extend(derived.map(|it| it.parameters.inbound_spi.get()));
    }

    /// Runs until `at` calls the recovery complete, and asserts that no Child SA is known then.
    fn outlast(mut self, world: &mut World, at: MemberId) {
        let is_complete = |world: &World| {
            let state = state(world, at);
            self.derive(state);
            !state.revocations().is_secret_exposed && state.exposed_ike_sas() == 0
        };
        world.run_until(60_000, is_complete).expect("the recovery");
        for child in state(world, at).children() {
            assert!(!self.children.contains(&child.parameters.inbound_spi.get()), "{child:?}");
        }
    }
}

fn assert_all_served(world: &mut World, at: MemberId) {
    assert_eq!(state(world, at).revocations().closed, [""; 0]);
    let since = world.now();
    let is_served = |world: &World| world.peers().iter().all(|it| it.was_answered_since(since));
    world.run_until(TIMEOUT_MS, is_served).expect("answers");
    assert_invariants(world);
}

#[test]
fn revoking_an_owner_or_a_standby_renews_the_secret_and_all_sas_without_an_outage() {
    let plain = || Setup { peers: 3, ..Setup::default() };
    for (setup, is_owner) in [
        (Setup { members: 2, ..plain() }, true),
        (Setup { members: 2, ipv6: true, ..plain() }, false),
        (Setup { workers: 2, nat: true, ..Setup::default() }, true),
        (Setup { witnesses: 1, ..plain() }, true),
        (Setup::with_source_nat(), false),
    ] {
        let mut world = settled(setup);
        let (first, standby, since) = (owner(&world), standbys(&world)[0], world.now());
        let (at, lost) = if is_owner { (standby, first) } else { (first, standby) };
        let stolen = state(&world, lost).clone();
        revoke(&mut world, at, lost, false).unwrap();
        Known::of(&stolen).outlast(&mut world, at);
        assert!(state(&world, at).membership().is_retired(lost));
        assert_ne!(state(&world, at).mark_secret(), stolen.mark_secret());
        assert!(world.peers().iter().all(|it| it.longest_silence_ms(since, world.now()) < 60));

        let before = state(&world, at).clone();
        revoke(&mut world, at, lost, false).unwrap();
        assert_eq!(state(&world, at).revocations(), before.revocations());
        revoke(&mut world, at, lost, true).unwrap();
        Known::of(&before).outlast(&mut world, at);
        assert_ne!(state(&world, at).mark_secret(), before.mark_secret());
        assert_all_served(&mut world, at);
    }
}

#[test]
fn rekeys_after_a_revocation_continue_after_a_failover_and_on_a_member_that_was_down() {
    for moment_us in moments(150_000, 19_000) {
        let mut world =
            settled(Setup { members: 5, peers: 8, seed: moment_us, ..Setup::default() });
        let (first, others) = (owner(&world), standbys(&world));
        let [down, lost, at, _] = others[..] else { panic!("five members") };
        let mut known = Known::of(state(&world, lost));
        world.kill(down);
        revoke(&mut world, at, lost, false).unwrap();
        world.run_until(TIMEOUT_MS, |it| state(it, at).exposed_ike_sas() > 0).expect("a renewal");
        let copy = State::restore(&state(&world, at).snapshot()).unwrap();
        assert_eq!((copy.exposed_ike_sas(), copy.hash()), (8, state(&world, at).hash()));
        assert!(problems(&mut world, at).iter().any(|(what, _)| what.contains("revoked")));
        world.run_for_us(moment_us);
        known.derive(state(&world, at));
        world.kill(first);
        world.restart(down, false).unwrap();
        known.outlast(&mut world, at);
        assert_all_served(&mut world, at);
        assert!(state(&world, down).membership().is_retired(lost));
    }
}

#[test]
fn revoking_a_failed_owner_with_the_vote_of_a_witness_renews_every_child_sa_of_a_peer() {
    // The revocation comes during the rekeys that follow the failover, or after them.
    for pause_ms in [0, 2_000] {
        let mut world =
            settled(Setup { witnesses: 1, workers: 4, per_worker: true, ..Setup::default() });
        for _ in 0..2 {
            let now = world.now();
            world.peers_mut()[0].add_pair(now);
            world.run_for_ms(500);
        }
        let lost = owner(&world);
        let [at, witness] = standbys(&world)[..] else { panic!("three members") };
        let stolen = state(&world, lost).clone();
        assert_eq!((stolen.ike_sas().count(), stolen.children().len()), (1, 3));
        world.kill(lost);
        world.run_until(TIMEOUT_MS, |it| it.owner() == Some(at)).expect("a failover");
        world.run_for_ms(pause_ms);
        assert!(revoke(&mut world, witness, lost, false).is_err());
        revoke(&mut world, at, lost, false).unwrap();
        Known::of(&stolen).outlast(&mut world, at);
        assert_all_served(&mut world, at);
        world.run_until(TIMEOUT_MS, |it| state(it, at).children().len() == 3).expect("three SAs");
        assert_ne!(state(&world, at).mark_secret(), stolen.mark_secret());
        assert!(state(&world, witness).membership().is_retired(lost));
    }
}

#[test]
fn restricted_ca_may_lock_out_only_members_that_are_down_and_the_report_names_them() {
    let mut world = settled(Setup::default());
    let (at, others) = (owner(&world), standbys(&world));
    let keys = [at, others[0]].map(|it| HolderKey { id: it.0, ..HolderKey::default() }).into();
    let restricted_ca = Some(RestrictedCa { pin: vec![1], keys });
    let revocation = Revoked { id: 9, restricted_ca, ..Revoked::default() };
    let request = OperatorRequest::Revoke { revocation, force: true };
    let reply = ask(&mut world, others[0], request.clone());
    assert!(matches!(reply, OperatorReply::Refused(it) if it.message.contains("locked out")));
    world.kill(others[1]);
    world.run_for_ms(500);
    ask(&mut world, others[0], request);
    let request = OperatorRequest::Api(RequestKind::Recovery(RecoveryRequest {}));
    let OperatorReply::Response(ResponseKind::Recovery(recovery)) = ask(&mut world, at, request)
    else {
        panic!("no report")
    };
    assert_eq!(recovery.locked_out, [format!("member {}", others[1])]);
}

#[test]
fn member_that_the_owner_hears_but_has_not_reached_cannot_block_its_own_revocation() {
    let mut world = settled(Setup::default());
    let at = owner(&world);
    let [other, stolen] = standbys(&world)[..] else { panic!("three members") };
    let keys = [at, other].map(|it| HolderKey { id: it.0, ..HolderKey::default() }).into();
    let restricted_ca = Some(RestrictedCa { pin: vec![1], keys });
    let revocation = Revoked { id: stolen.0, restricted_ca, ..Revoked::default() };
    let request = OperatorRequest::Revoke { revocation, force: false };
    world.allow_exit(stolen);
    let reply = ask(&mut world, other, request.clone());
    assert!(matches!(reply, OperatorReply::Refused(it) if it.next_action.contains("on the owner")));
    let reply = ask(&mut world, at, request);
    assert!(matches!(reply, OperatorReply::Done(_)), "{reply:?}");
    world
        .run_until(TIMEOUT_MS, |it| state(it, at).membership().is_retired(stolen))
        .expect("the removal");
}

#[test]
fn ike_rekey_whose_private_value_was_stolen_is_followed_by_another() {
    let mut world = settled(Setup::default());
    let (at, lost) = (owner(&world), standbys(&world)[0]);
    let parent = |world: &World| state(world, at).children().next().unwrap().ike;
    let old = parent(&world);
    world.peers_mut()[0].set_ignoring_requests(true);
    let selection = ChangeSas { ike_spi: Some(old.0), ..ChangeSas::default() };
    ask(&mut world, at, OperatorRequest::change_sas(SaChange::Rekey, selection));
    world.run_for_ms(20);
    let mut known = Known::of(state(&world, lost));
    revoke(&mut world, at, lost, false).unwrap();
    world.run_for_ms(2_000);
    world.peers_mut()[0].set_ignoring_requests(false);
    world.run_until(TIMEOUT_MS, |world| parent(world) != old).expect("the first rekey");
    known.ike_sas.insert(parent(&world));
    known.outlast(&mut world, at);
    assert_all_served(&mut world, at);
}

#[test]
fn sessions_that_refuse_or_ignore_the_rekey_after_a_revocation_are_closed_and_listed() {
    let mut world =
        settled(Setup { peers: 3, logins: vec![Login::Password; 3], ..Setup::default() });
    set_traffic(&mut world, 500_000);
    world.peers_mut()[0].refuse_rekeys(RekeyRefusal::Refuses(12_345));
    world.peers_mut()[1].refuse_rekeys(RekeyRefusal::IsSilent);
    let (at, lost) = (owner(&world), standbys(&world)[0]);
    let known = Known::of(state(&world, lost));
    revoke(&mut world, at, lost, false).unwrap();
    known.outlast(&mut world, at);
    let closed = &state(&world, at).revocations().closed;
    let is_listed = |peer: &Peer| {
        closed
            .iter()
            .any(|it| it.contains(&format!("{}:", peer.address())) && it.ends_with("not_rekeyed"))
    };
    assert_eq!(world.peers().iter().map(is_listed).collect::<Vec<_>>(), [true, true, false]);
    assert_eq!(state(&world, at).children().len(), 1);
    assert_invariants(&mut world);
}

#[test]
fn revocation_is_refused_without_a_remaining_majority_or_a_known_member() {
    let mut world = settled(Setup::default());
    let (first, others) = (owner(&world), standbys(&world));
    world.kill(others[1]);
    world.run_for_ms(500);
    assert!(revoke(&mut world, others[0], first, true).unwrap_err().contains("not a majority"));
    assert!(revoke(&mut world, first, MemberId(9), false).unwrap_err().contains("no member 9"));
    assert_eq!(state(&world, first).revocations().version, 0);
    for absent in [MemberId(9), others[1]] {
        let known = Known::of(state(&world, first));
        revoke(&mut world, first, absent, true).unwrap();
        known.outlast(&mut world, first);
        assert!(state(&world, first).membership().is_retired(absent));
    }

    let mut world = connected(Setup { members: 1, ..Setup::default() });
    let only = owner(&world);
    assert!(revoke(&mut world, only, only, false).unwrap_err().contains("last member"));
}
