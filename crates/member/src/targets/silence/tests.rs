//! Tests of the verdicts, with a model of the traffic.

use super::judge::{Judge, PortKind};
use crate::limits;
use holdfast_cluster::TargetId;
use holdfast_datapath::{HandshakeAnswer, Handshakes, TrialPermit};
use holdfast_packet::Nanos;

const ACCEPTED: Option<HandshakeAnswer> = Some(HandshakeAnswer::Accepted);
const RESET: Option<HandshakeAnswer> = Some(HandshakeAnswer::Reset);

/// The peer and the host number of a client.
type Client = (u8, u8);
const ANN: Client = (1, 1);
const BOB: Client = (2, 1);

fn connection((peer, host): Client, backend: u64, answer: Option<HandshakeAnswer>) -> Handshakes {
    Handshakes {
        backend,
        destination: ([198, 51, 100, 100], 80).into(),
        client: [10, 77, peer, host].into(),
        peer: peer.into(),
        begun: 1,
        answer,
    }
}

fn on_port(port: u16, mut handshakes: Handshakes) -> Handshakes {
    handshakes.destination.set_port(port);
    handshakes
}

/// Returns a connection to each of the backends 1 and 2.
fn both(client: Client, answers: [Option<HandshakeAnswer>; 2]) -> [Handshakes; 2] {
    [connection(client, 1, answers[0]), connection(client, 2, answers[1])]
}

struct Site {
    judge: Judge,
    now: Nanos,
    kind: Option<PortKind>,
    /// Whether any backend was silent at any time.
    had_verdict: bool,
}

impl Site {
    /// Returns a site whose two backends have just served `clients`.
    fn serving(clients: &[Client]) -> Self {
        let (now, kind) = (Nanos::from_secs(100), Some(PortKind::Listed));
        let mut site = Self { judge: Judge::default(), now, kind, had_verdict: false };
        clients.iter().for_each(|it| site.sample(&both(*it, [ACCEPTED; 2])));
        site
    }

    fn with_silent_backend() -> Self {
        let mut site = Self::serving(&[ANN]);
        site.run(3, &both(ANN, [ACCEPTED, None]));
        assert_eq!(site.silent(), [2]);
        site
    }

    fn sample(&mut self, sample: &[Handshakes]) {
        self.judge.add(self.now, sample);
        self.now = self.now.plus_ms(limits::HANDSHAKE_SAMPLE_MS);
        while !self.judge.review(self.now, |_, _| self.kind) {}
        self.had_verdict |= !self.silent().is_empty();
    }

    fn run(&mut self, seconds: u64, sample: &[Handshakes]) {
        (0..seconds * 1_000 / limits::HANDSHAKE_SAMPLE_MS).for_each(|_| self.sample(sample));
    }

    fn silent(&self) -> Vec<u64> {
        self.judge.silent().keys().map(|it| it.0).collect()
    }

    fn ignored(&self) -> Vec<String> {
        self.judge
            .ignored()
            .iter()
            .map(|((id, _), clients)| format!("{} {clients:?}", id.0))
            .collect()
    }

    fn permit(&self) -> Option<TrialPermit> {
        self.judge.silent()[&TargetId(2)].permit.clone()
    }
}

#[test]
fn silent_backend_recovers_with_any_answer_and_can_fail_again() {
    for answer in [ACCEPTED, RESET] {
        let mut site = Site::with_silent_backend();
        site.run(3, &[connection(ANN, 2, answer)]);
        assert!(site.silent().is_empty() && site.ignored().is_empty());
        site.run(3, &both(ANN, [ACCEPTED, None]));
        assert_eq!(site.silent(), [2]);
    }
}

#[test]
fn backend_that_recovers_for_a_single_connection_becomes_silent_again() {
    let mut site = Site::serving(&[ANN, BOB]);
    site.run(3, &[both(ANN, [ACCEPTED, None]), both(BOB, [ACCEPTED, None])].concat());
    assert_eq!(site.silent(), [2]);

    site.sample(&[connection(ANN, 2, ACCEPTED)]);
    assert!(site.silent().is_empty());

    site.run(15, &both(BOB, [ACCEPTED, None]));
    assert_eq!(site.silent(), [2]);
}

#[test]
fn silence_is_forgotten_without_traffic_and_when_the_backend_closes() {
    let mut idle = Site::with_silent_backend();
    idle.run(290, &[]);
    assert_eq!(idle.silent(), [2]);
    idle.run(11, &[]);
    assert!(idle.silent().is_empty());

    let mut drained = Site::with_silent_backend();
    for kind in [None, Some(PortKind::Listed)] {
        drained.kind = kind;
        drained.run(3, &[connection(ANN, 1, ACCEPTED)]);
        assert!(drained.silent().is_empty());
    }
}

#[test]
fn backend_that_answers_late_is_not_silent() {
    let mut site = Site::serving(&[ANN]);
    site.run(1, &[Handshakes { begun: 50, ..connection(ANN, 2, None) }]);
    site.run(3, &[Handshakes { begun: 0, ..connection(ANN, 2, ACCEPTED) }]);
    assert!(!site.had_verdict);
}

#[test]
fn answers_that_overloaded_workers_lose_make_no_backend_silent() {
    let mut site = Site::serving(&[ANN]);
    for _ in 0..10 {
        site.judge.note_lost_answers(site.now);
        site.sample(&both(ANN, [ACCEPTED, None]));
    }
    assert!(!site.had_verdict && site.ignored().is_empty());

    site.run(4, &both(ANN, [ACCEPTED, None]));
    assert_eq!(site.silent(), [2]);
}

#[test]
fn outage_of_all_backends_makes_none_silent_even_if_one_is_tried_first_afterwards() {
    let mut site = Site::serving(&[ANN]);
    site.run(10, &both(ANN, [None; 2]));
    assert!(site.ignored().is_empty());
    site.run(10, &[connection(ANN, 1, ACCEPTED)]);
    assert!(!site.had_verdict);
}

#[test]
fn backend_that_never_worked_is_silent_although_affinity_keeps_its_clients_from_the_others() {
    let mut site = Site::serving(&[]);
    site.run(6, &[connection(ANN, 1, ACCEPTED), connection(BOB, 2, None)]);
    assert_eq!(site.silent(), [2]);
}

#[test]
fn backend_that_fails_for_one_peer_is_a_notice_until_a_second_peer_fails() {
    let mut site = Site::serving(&[ANN, BOB]);
    site.run(5, &both(BOB, [ACCEPTED, None]));
    site.sample(&both(ANN, [ACCEPTED; 2]));
    site.run(60, &both(BOB, [ACCEPTED, None]));
    assert!(!site.had_verdict);
    assert_eq!(site.ignored(), ["2 [10.77.2.1]"]);

    site.run(3, &both(ANN, [ACCEPTED, None]));
    assert_eq!(site.silent(), [2]);
}

#[test]
fn failing_peer_is_named_among_hundreds_that_are_answered() {
    let crowd = |answers| Vec::from_iter((10..210).flat_map(|peer| both((peer, 1), answers)));
    let mut site = Site::serving(&[ANN]);
    for _ in 0..limits::SILENT_AFTER_CONNECTIONS {
        site.sample(&[connection(BOB, 2, None)]);
        site.run(1, &crowd([ACCEPTED; 2]));
    }
    assert!(!site.had_verdict);
    assert_eq!(site.ignored(), ["2 [10.77.2.1]"]);

    site.run(3, &crowd([ACCEPTED, None]));
    assert_eq!(site.silent(), [2]);
}

#[test]
fn forged_sources_of_one_peer_neither_cause_nor_hide_silence() {
    for backends in [&[2][..], &[1, 2]] {
        let forged = |round: u8| -> Vec<Handshakes> {
            let hosts = (0..8).map(|host| (2, round.wrapping_mul(8) + host));
            hosts.flat_map(|it| backends.iter().map(move |id| connection(it, *id, None))).collect()
        };
        let mut site = Site::serving(&[ANN]);
        (0..100).for_each(|round| site.sample(&forged(round)));
        assert!(!site.had_verdict, "{backends:?}");
        assert_eq!(site.ignored().len(), backends.len());

        for round in 100..106 {
            site.sample(&[&forged(round)[..], &both(ANN, [ACCEPTED, None])].concat());
        }
        assert_eq!(site.silent(), [2], "{backends:?}");
    }
}

#[test]
fn unroutable_source_does_not_make_an_otherwise_unused_backend_silent() {
    let mut site = Site::serving(&[]);
    site.run(30, &[&both(BOB, [None; 2])[..], &[connection(ANN, 1, ACCEPTED)]].concat());
    assert!(!site.had_verdict);
}

#[test]
fn repeated_port_scan_of_hosts_with_different_firewalls_is_ignored() {
    let mut site = Site::serving(&[]);
    site.kind = Some(PortKind::Unlisted);
    let scan = (20..28).flat_map(|port| {
        both(BOB, [if port == 22 { ACCEPTED } else { RESET }, None]).map(|it| on_port(port, it))
    });
    site.run(30, &scan.collect::<Vec<_>>());
    site.run(30, &both(BOB, [RESET, None]));
    assert!(!site.had_verdict && site.ignored().is_empty());
}

#[test]
fn one_peer_proves_a_blocked_port_only_if_the_service_lists_that_port() {
    for kind in [PortKind::Listed, PortKind::Unlisted] {
        let mut site = Site::serving(&[ANN]);
        site.kind = Some(kind);
        let blocked = both(BOB, [ACCEPTED, None]).map(|it| on_port(443, it));
        site.run(5, &[blocked, both(ANN, [ACCEPTED; 2])].concat());
        let cause = site.judge.silent().get(&TargetId(2)).map(|it| it.answers_other_ports);
        assert_eq!(cause, (kind == PortKind::Listed).then_some(true));
    }
}

#[test]
fn avoidance_lasts_while_trials_fail_and_ends_after_a_trial_that_proves_nothing() {
    let mut site = Site::with_silent_backend();
    for is_seen in [true, true, false] {
        assert!(!site.permit().unwrap().admit(1));
        site.run(7, &[connection(ANN, 1, ACCEPTED)]);
        assert!(site.permit().unwrap().admit(1));
        site.sample(is_seen.then_some(connection(ANN, 2, None)).as_slice());
        site.run(2, &[]);
        assert_eq!(site.permit().is_some(), is_seen);
    }
}

#[test]
fn judge_that_is_full_of_briefly_used_ports_soon_has_room_again() {
    let mut site = Site::serving(&[]);
    let ports = (10_000..20_000).map(|port| on_port(port, connection(BOB, 1, ACCEPTED)));
    site.sample(&ports.collect::<Vec<_>>());
    site.now = site.now.plus_ms(limits::HANDSHAKE_RECENT_MS);
    site.run(5, &both(ANN, [ACCEPTED, None]));
    assert_eq!(site.silent(), [2]);
}
