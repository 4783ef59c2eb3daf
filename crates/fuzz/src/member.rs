//! A whole member in the simulator, so that parsed values also reach the code that acts on them.

use crate::api::valid_request;
use crate::input::Input;
use crate::protobuf;
use crate::traffic::{self, CLIENT, COMMON, PEER};
use holdfast::daemon::api::{DigestKeys, parse_capture, settings_request};
use holdfast_api::{CreateToken, Request, RequestKind, TokenRole};
use holdfast_cluster::{Epoch, MemberId, TargetId};
use holdfast_control::Access;
use holdfast_member::{Delivery, OperatorRequest, TargetEvent, TargetReport};
use holdfast_packet::{MacAddr, Side};
use holdfast_sim::world::{Setup, Violation, World};
use prost::Message;
use sha2::{Digest, Sha256};
use std::sync::LazyLock;

pub(crate) const OWNER: MemberId = MemberId(1);

/// The tags of all requests of the management API.
static REQUESTS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    (1..1_000).filter(|tag| decode(&protobuf::nested(*tag, &[])).is_some()).collect()
});

pub(crate) fn decode(bytes: &[u8]) -> Option<RequestKind> {
    Request::decode(bytes).ok()?.kind
}

/// Sends an owner frames on both sides, packets through a tunnel, API requests and agents' reports.
pub(crate) fn member(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let mut world = connected(setup(&mut input));
    while !input.has_ended() {
        match input.below(8) {
            0..=2 => world.send_from_peer(0, &traffic::packet(&mut input, [CLIENT, COMMON])),
            3..=5 => {
                let sides =
                    [(Side::Outside, 0, [PEER, COMMON]), (Side::Inside, 1, [COMMON, CLIENT])];
                let (side, link, ends) = input.pick(&sides);
                let (to, from) = (MacAddr([2, 0, 0, link, 0, 1]), MacAddr([2, 0, 0, link, 1, 0]));
                world.send_frame(side, traffic::frame(&mut input, to, from, ends));
            }
            6 => ask(&mut world, OWNER, request(&mut input)),
            _ => world.target_event(OWNER, TargetId(input.pick(&[1, 2])), report(&mut input)),
        }
        world.run_for_us(input.pick(&[0, 0, 200, 2_000]));
    }
    conclude(&mut world);
}

/// Drives the `Control` of an owner, a standby and a witness: with requests of every kind of client,
/// and with arbitrary messages and changed copies of real ones.
pub(crate) fn control(bytes: &[u8]) {
    const TOKEN: &str = "hfapi_fuzz";
    let mut input = Input::new(bytes);
    let level_max = input.pick(&[u32::MAX, holdfast_cluster::level::FLOOR]);
    let setup = Setup { members: 3, witnesses: 1, shared_settings: true, ..Setup::default() };
    let mut world = connected(Setup { level_max, ..setup });
    (1..=3).for_each(|id| world.allow_exit(MemberId(id)));

    let token = CreateToken {
        name: "fuzz".into(),
        role: input.pick(&[TokenRole::Admin, TokenRole::Users, TokenRole::Read]).into(),
        lifetime_s: 3_600,
        digest: Sha256::digest(TOKEN).to_vec(),
    };
    world.call(OWNER, Access::Full, RequestKind::CreateToken(token));
    world.run_for_ms(20);

    while !input.has_ended() {
        let [from, to] = [(); 2].map(|()| MemberId(input.pick(&[1, 2, 3])));
        let request =
            if input.one_in(2) { Some(valid_request(&mut input)) } else { request(&mut input) };
        let request = request.map(|request| match input.below(4) {
            0 => request.with_token(TOKEN, "192.0.2.9"),
            1 => request.with_token("unknown", ""),
            _ => request,
        });
        if let Some(request) = request {
            world.call(to, input.pick(&Access::ALL), request);
        }

        let mut real = world.messages_in_flight().filter(|it| holdfast_control::is_message(it.2));
        let message = match (input.below(4), real.next()) {
            (0, _) => Some((from, to, [&[input.pick(b"QFGSRTIJ")], input.piece()].concat())),
            (1 | 2, Some((from, to, original))) => Some((from, to, input.vary(original))),
            _ => None,
        };
        drop(real);
        // Raft does not tolerate a member that lies.
        if let Some((from, to, bytes)) = message.filter(|it| holdfast_control::is_message(&it.2)) {
            world.input(to, holdfast_member::Input::MemberMessage { from, bytes });
        }
        world.run_for_us(input.pick(&[0, 200, 2_000, 30_000]));
    }
    conclude(&mut world);
}

/// Lets the members finish their work, and checks the invariants.
pub(crate) fn conclude(world: &mut World) {
    world.run_for_ms(5);
    world.ask(OWNER, OperatorRequest::STATUS);
    // The simulator's other checks assume that only its own hosts send packets.
    for violation in world.checks().violations() {
        use Violation::{Halted, IvTwice, NumberTwice, QueueTooLong};
        let is_fault = matches!(
            violation,
            Halted { .. } | IvTwice { .. } | NumberTwice { .. } | QueueTooLong { .. }
        );
        assert!(!is_fault, "{violation:?}");
    }
}

pub(crate) fn setup(input: &mut Input<'_>) -> Setup {
    let mut setup = Setup { members: 1, targets: 2, ipv6: true, ..Setup::default() };
    match input.below(8) {
        0 => setup.shared_settings = true,
        1 => setup.outside_v6 = true,
        2 => setup.transport = true,
        3 => (setup.transport, setup.outside_v6) = (true, true),
        4 => (setup.source_nat, setup.phones) = (true, true),
        5 => (setup.bgp, setup.ipv6) = (true, false),
        6 => (setup.nat, setup.phones, setup.workers) = (true, true, 2),
        _ => setup.delivery = Delivery::Marked,
    }
    setup
}

/// Starts a simulation, and connects its first peer.
pub(crate) fn connected(setup: Setup) -> World {
    let mut world = World::new(setup).expect("a valid setup");
    world.run_until(10_000, |world| world.owner().is_some()).expect("an owner");
    let now = world.now();
    world.peers_mut()[0].connect(now);
    world.run_until(10_000, |world| world.peers()[0].is_connected()).expect("a tunnel");
    world.run_for_ms(5);
    world
}

/// Returns any request of the management API, with arbitrary values.
pub(crate) fn request(input: &mut Input<'_>) -> Option<RequestKind> {
    let tag = input.pick(&REQUESTS);
    decode(&protobuf::message::<Request>(input, tag))
}

/// Hands a request to the code that the daemon calls for it.
pub(crate) fn ask(world: &mut World, at: MemberId, request: Option<RequestKind>) {
    match request {
        Some(RequestKind::Capture(request)) => _ = parse_capture(&request),
        Some(RequestKind::ChangeSettings(change)) => {
            let keys = DigestKeys { cluster: None, own: [0; 32][..].into() };
            let settings = world.node(at).expect("a member").member().state().settings();
            if let Ok(request) = settings_request(change, settings, &keys) {
                world.ask(at, OperatorRequest::ChangeSettings(Box::new(request)));
            }
        }
        Some(request) => _ = world.call(at, Access::Full, request),
        None => {}
    }
}

fn report(input: &mut Input<'_>) -> TargetEvent {
    let (first, second) = (input.number(), input.number());
    match input.below(6) {
        0 => TargetEvent::Joined,
        1 => TargetEvent::Left,
        2 => TargetEvent::Acknowledged { epoch: Epoch(first) },
        3 => TargetEvent::Refused { epoch: Epoch(first), known: Epoch(second) },
        _ => TargetEvent::Report(TargetReport {
            healthy: !input.one_in(4),
            load_percent: first as u32,
            connections: second,
            marks_refused: second,
            clear_dropped: second,
            notices_refused: second,
        }),
    }
}
