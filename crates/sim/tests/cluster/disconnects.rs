//! RADIUS Disconnect-Requests.

use super::*;
use holdfast_eap::radius::{Accounting, Cause, ErrorCause, SessionFilter, Status};
use holdfast_member::Input;

const USER_NAME: u8 = 1;
const ACCT_SESSION_ID: u8 = 44;

fn radius_users() -> Setup {
    Setup { users: true, by_server: true, peers: 2, ..Setup::default() }
}

fn standby(world: &World) -> MemberId {
    world.configured().into_iter().find(|id| *id != owner(world)).expect("a standby")
}

/// Sends `member` a RADIUS Disconnect-Request with these attributes, and returns the ID under which
/// its answer appears.
fn request(world: &mut World, member: MemberId, attributes: &[(u8, &str)]) -> u64 {
    let encoded = attributes
        .iter()
        .flat_map(|(kind, value)| [*kind, value.len() as u8 + 2].into_iter().chain(value.bytes()));
    let filter = SessionFilter::parse(&encoded.collect::<Vec<u8>>()).unwrap();
    let ticket = world.now().0;
    world.input(member, Input::Disconnect { ticket, filter });
    ticket
}

fn answer(world: &mut World, member: MemberId, ticket: u64) -> Result<(), ErrorCause> {
    let answer = |world: &World| world.node(member).unwrap().disconnect_answer(ticket);
    world.run_until(TIMEOUT_MS, |world| answer(world).is_some()).expect("an answer");
    answer(world).unwrap()
}

fn disconnect(
    world: &mut World,
    member: MemberId,
    attributes: &[(u8, &str)],
) -> Result<(), ErrorCause> {
    let ticket = request(world, member, attributes);
    answer(world, member, ticket)
}

fn accounting(world: &World, user: &str) -> Vec<Accounting> {
    let all = world.nodes().flat_map(|(_, node)| node.accounting());
    all.filter(|it| it.user_name == user).cloned().collect()
}

/// Runs the simulation for 200 ms, and returns for each peer whether its traffic was answered.
fn served(world: &mut World) -> Vec<bool> {
    let now = world.now();
    world.run_for_ms(200);
    world.peers().iter().map(|peer| peer.was_answered_since(now)).collect()
}

#[test]
fn disconnect_request_to_a_standby_closes_only_the_session_that_matches_every_attribute() {
    let mut world = connected(radius_users());
    let (member, id) = (standby(&world), accounting(&world, "user0")[0].session_id.clone());
    let now = world.now();
    world.peers_mut()[0].rekey_ike(now);
    let mixed = disconnect(&mut world, member, &[(USER_NAME, "user1"), (ACCT_SESSION_ID, &id)]);
    assert_eq!((mixed, served(&mut world)), (Err(ErrorCause::SessionNotFound), vec![true, true]));
    let exact = disconnect(&mut world, member, &[(USER_NAME, "user0"), (ACCT_SESSION_ID, &id)]);
    assert_eq!((exact, served(&mut world)), (Ok(()), vec![false, true]));
    let stop = accounting(&world, "user0").pop().unwrap();
    assert!(matches!(stop.status, Status::Stop(_, Cause::AdminReset)), "{stop:?}");
    assert_invariants(&mut world);
}

#[test]
fn disconnect_request_does_not_close_the_session_of_a_local_user() {
    let mut world = connected(Setup { by_server: false, ..radius_users() });
    let member = owner(&world);
    let outcome = disconnect(&mut world, member, &[(USER_NAME, "user0")]);
    assert_eq!((outcome, served(&mut world)), (Err(ErrorCause::SessionNotFound), vec![true, true]));
}

#[test]
fn disconnect_request_ends_a_session_whenever_the_owner_fails() {
    for after_us in moments(9_000, 500) {
        let mut world = connected(Setup { seed: after_us + 1, ..radius_users() });
        // The peer does not confirm the Delete, so the next owner still knows the session.
        world.peers_mut()[0].set_ignoring_requests(true);
        let (first, member) = (owner(&world), standby(&world));
        let ticket = request(&mut world, member, &[(USER_NAME, "user0")]);
        world.run_for_us(after_us);
        world.kill(first);
        assert_eq!(answer(&mut world, member, ticket), Ok(()), "killed after {after_us} us");
        world.run_for_ms(500);
        assert_eq!(served(&mut world), [false, true], "killed after {after_us} us");
        assert_invariants(&mut world);
    }
}

#[test]
fn disconnect_request_is_not_acknowledged_if_the_close_cannot_be_committed() {
    let mut world = connected(radius_users());
    let now = world.now();
    world.peers_mut().iter_mut().for_each(|peer| peer.set_traffic(now, None));
    let member = owner(&world);
    world.isolate(member);
    let outcome = disconnect(&mut world, member, &[(USER_NAME, "user0")]);
    assert_eq!(outcome, Err(ErrorCause::ResourcesUnavailable));
    assert_eq!(world.node(owner(&world)).unwrap().member().state().ike_sas().len(), 2);
}
