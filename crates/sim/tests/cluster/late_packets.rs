//! ESP packets that the Delete of their rekeyed Child SA has overtaken.

use super::settings::{change, configured, edit};
use super::*;
use holdfast_api::{ChangeSas, SaChange};
use holdfast_member::limits::LINGER_MS;
use holdfast_packet::Side;

/// The time in which a few exchanges and commits complete, far below [`LINGER_MS`].
const EXCHANGE_MS: u64 = 40;

fn rekey_by_peer(world: &mut World) {
    let now = world.now();
    world.peers_mut()[0].rekey(now);
}

fn request(world: &mut World, change: SaChange) {
    let selection = ChangeSas { connection: "peers".to_owned(), ..ChangeSas::default() };
    let owner = owner(world);
    world.ask(owner, OperatorRequest::change_sas(change, selection));
}

/// Returns a cluster that has just deleted a rekeyed Child SA, and two undelivered frames of that SA.
fn rekeyed(setup: Setup, rekey: fn(&mut World)) -> (World, [Vec<u8>; 2]) {
    let mut world = configured(setup);
    world.run_for_ms(500);
    world.set_peer_plugged(0, false);
    let sent = world.peers()[0].sent_esp().len();
    world.run_until(TIMEOUT_MS, |it| it.peers()[0].sent_esp().len() >= sent + 2).unwrap();
    let frames = [sent, sent + 1].map(|at| world.peers()[0].sent_esp()[at].clone());
    let now = world.now();
    world.peers_mut()[0].set_traffic(now, None);
    world.run_for_ms(EXCHANGE_MS);
    world.set_peer_plugged(0, true);
    rekey(&mut world);
    let is_removal = |event: &MemberEvent| matches!(event, MemberEvent::SaRemoved { .. });
    world.run_until(TIMEOUT_MS, |it| count(it, is_removal) > 0).unwrap();
    world.run_for_ms(EXCHANGE_MS);
    (world, frames)
}

fn is_delivered(world: &mut World, frame: &[u8]) -> bool {
    let received = |world: &World| world.targets().iter().map(|it| it.received()).sum::<u64>();
    let before = received(world);
    world.send_frame(Side::Outside, frame.to_vec());
    world.run_for_ms(5);
    received(world) > before
}

#[test]
fn late_packet_of_a_rekeyed_sa_is_delivered_once_and_only_for_a_moment() {
    let rekeys: [fn(&mut World); 2] = [rekey_by_peer, |it| request(it, SaChange::Rekey)];
    for rekey in rekeys {
        for setup in [Setup::default(), Setup { peers: 1, ..Setup::with_source_nat() }] {
            let (mut world, [first, second]) = rekeyed(setup, rekey);
            assert!(is_delivered(&mut world, &first));
            assert!(!is_delivered(&mut world, &first), "a replay");
            world.run_for_ms(LINGER_MS);
            assert!(!is_delivered(&mut world, &second));
            assert_invariants(&mut world);
        }
    }
}

#[test]
fn rekeyed_sa_stops_receiving_when_its_session_ends_or_the_configuration_changes() {
    let reconfigure = |world: &mut World| {
        change(world, owner(world), edit("target.t1", Some("2")));
    };
    let causes: [fn(&mut World); 2] = [|it| request(it, SaChange::Close), reconfigure];
    for cause in causes {
        let (mut world, [first, second]) = rekeyed(Setup::default(), rekey_by_peer);
        let start = world.now();
        assert!(is_delivered(&mut world, &first));
        cause(&mut world);
        world.run_for_ms(EXCHANGE_MS);
        assert!(!is_delivered(&mut world, &second));
        assert!(world.now().ms_since(start) + EXCHANGE_MS < LINGER_MS, "the SA has not expired");
    }
}
