//! Tests of the start and the end of TCP connections, and of new connections from reused source ports.

use super::bench::*;
use super::ipv6 as v6;
use super::services::{configure, service};
use super::workers::two_workers;
use crate::{
    FlowInfo, HandshakeAnswer, Metric, Placement, SaRef, ServiceDefinition, Services, TCP_IDLE_S,
    Trial, TrialPermit, WorkerCommand, WorkerEvent,
};
use holdfast_ipsec::Encapsulation;
use holdfast_packet::tcp::{FLAG_ACK as ACK, FLAG_FIN, FLAG_RST as RST, FLAG_SYN as SYN};
use holdfast_packet::{Flow, FlowKey, MacAddr, Nanos, Side, frame, ipv4, ipv6};
use std::sync::Arc;

const FIN: u8 = FLAG_FIN | ACK;
/// The initial sequence numbers of two successive connections with the same ports.
const OLD: u32 = 1_000;
const NEW: u32 = 9_000_000;
const PORT: u16 = 40_000;

fn header(from: u16, to: u16, flags: u8, sequence: u32) -> Vec<u8> {
    let rest = [0, 0, 0, 1, 0x50, flags, 255, 255, 0, 0, 0, 0];
    [&from.to_be_bytes()[..], &to.to_be_bytes(), &sequence.to_be_bytes(), &rest].concat()
}

/// A worker with one TCP connection from the client to port 80.
struct Connection {
    bench: Bench,
    is_v6: bool,
    /// The port on which the targets listen.
    target_port: u16,
    /// The target that got the peer's last segment.
    target: MacAddr,
}

impl Connection {
    /// Returns a connection of each IP version in the default service, and two in named services.
    fn of_each_kind() -> [Self; 4] {
        let default =
            |is_v6| Self { bench: v6::bench(), is_v6, target_port: 80, target: MacAddr::ZERO };
        let named = |target_port: Option<u16>| {
            let mut bench = Bench::new();
            let definition = ServiceDefinition { target_port, ..service(80, &[1, 2, 3]) };
            configure(&mut bench, vec![definition], &[1, 2, 3]);
            Self {
                bench,
                is_v6: false,
                target_port: target_port.unwrap_or(80),
                target: MacAddr::ZERO,
            }
        };
        [default(false), default(true), named(None), named(Some(8_080))]
    }

    fn packet(&self, segment: &[u8], is_reply: bool) -> Vec<u8> {
        fn ends<T>(client: T, service: T, is_reply: bool) -> (T, T) {
            if is_reply { (service, client) } else { (client, service) }
        }
        if self.is_v6 {
            let (from, to) = ends(v6::CLIENT, v6::OWN.service, is_reply);
            return frame::ipv6_packet(&ipv6::Repr::new(from, to, ipv4::PROTOCOL_TCP, 0), segment);
        }
        let (from, to) = ends(CLIENT, COMMON, is_reply);
        frame::ipv4_packet(&ipv4::Repr::new(from, to, ipv4::PROTOCOL_TCP, 0), segment)
    }

    /// Sends a segment from the peer, and returns the target that gets it.
    fn send(&mut self, flags: u8, sequence: u32) -> MacAddr {
        let packet = self.packet(&header(PORT, 80, flags, sequence), false);
        let sealed = self.bench.peer.seal(&packet);
        self.target = destination(&self.bench.inbound(&[sealed])[0]);
        self.target
    }

    /// Returns a frame with a segment from the target.
    fn reply(&self, flags: u8) -> Vec<u8> {
        let packet = self.packet(&header(self.target_port, PORT, flags, 5), true);
        frame::ethernet_frame(INSIDE_MAC, self.target, &packet)
    }

    fn answer(&mut self, flags: u8) {
        let reply = self.reply(flags);
        self.bench.receive(Side::Inside, &reply);
        self.bench.poll();
        assert_eq!(self.bench.sent(Side::Outside).len(), 1);
    }

    fn establish(&mut self) -> MacAddr {
        let target = self.send(SYN, OLD);
        self.answer(SYN | ACK);
        assert_eq!(self.send(ACK, OLD + 1), target);
        target
    }

    /// Gives new flows to all targets except `closed`, which keeps its flows.
    fn close_target(&mut self, closed: MacAddr) {
        let open: Vec<u64> = (1..=3).filter(|id| target_mac(*id) != closed).collect();
        let tables = &mut self.bench.tables;
        tables.targets.table = targets(&open).table;
        let weight = |backend: u64| u32::from(open.contains(&(backend % 1_000)));
        tables.services = Services::with_weights(Arc::clone(&tables.services.map), weight);
        self.bench.publish();
    }

    fn wait(&mut self, seconds: u64) {
        self.bench.lease.set(Nanos::MAX);
        self.bench.now = self.bench.now.plus_secs(seconds);
    }

    fn is_open(&mut self) -> bool {
        flows(&mut self.bench).iter().any(|flow| flow.is_open)
    }
}

impl Bench {
    /// Takes the sample of handshakes, and returns each entry's port, count and answer.
    pub(super) fn handshakes(&mut self) -> Vec<(u16, u16, Option<HandshakeAnswer>)> {
        self.command(WorkerCommand::take_handshakes());
        self.poll();
        let Some(WorkerEvent::Handshakes(sample)) = self.events().pop() else {
            panic!("no sample")
        };
        sample.iter().map(|it| (it.destination.port(), it.begun, it.answer)).collect()
    }
}

pub(super) fn flows(bench: &mut Bench) -> Vec<FlowInfo> {
    let (mut listed, mut from) = (Vec::new(), Some(0));
    while let Some(place) = from.take() {
        bench.command(WorkerCommand::list_flows(7, place));
        bench.poll();
        for event in bench.events() {
            if let WorkerEvent::Flows { flows, next, .. } = event {
                listed.extend(flows);
                from = next;
            }
        }
    }
    listed
}

#[test]
fn answer_of_a_reused_ports_new_target_does_not_count_for_its_old_target() {
    for mut connection in Connection::of_each_kind() {
        let old = connection.establish();
        connection.close_target(old);
        assert_eq!(connection.bench.handshakes(), [(80, 1, Some(HandshakeAnswer::Accepted))]);

        assert_ne!(connection.send(SYN, NEW), old);
        connection.answer(SYN | ACK);
        assert_eq!(connection.bench.handshakes(), []);
    }
}

#[test]
fn new_connection_from_a_reused_port_avoids_a_target_that_accepts_no_new_flows() {
    let endings: [fn(&mut Connection); 4] = [
        |_| (),
        |it| it.answer(RST),
        |it| it.answer(FIN),
        |it| {
            it.send(FIN, OLD + 1);
        },
    ];
    for end in endings {
        for mut connection in Connection::of_each_kind() {
            let old = connection.establish();
            end(&mut connection);
            connection.close_target(old);
            let new = connection.send(SYN, NEW);
            assert_ne!(new, old);
            for (flags, sequence) in [(SYN, NEW), (ACK, NEW + 1), (ACK, NEW + 5_000_000)] {
                assert_eq!(connection.send(flags, sequence), new);
            }
            assert!(connection.is_open());
            assert_eq!(connection.bench.metric(Metric::FlowsAssigned), 2);
        }
    }
}

#[test]
fn other_syn_stays_with_the_flows_target_while_that_target_accepts_new_flows() {
    for (mut connection, mut other) in
        Connection::of_each_kind().into_iter().zip(Connection::of_each_kind())
    {
        let preferred = other.send(SYN, OLD);
        connection.close_target(preferred);
        let first = connection.send(SYN, OLD);
        connection.close_target(MacAddr::ZERO);
        assert_eq!(connection.send(SYN, NEW), first);
        connection.close_target(first);
        assert_ne!(connection.send(SYN, 2 * NEW), first);
    }
}

#[test]
fn copy_of_a_syn_does_not_move_its_connection_from_a_draining_target() {
    let before_copy: [&[u8]; 2] = [&[], &[ACK]];
    for segments in before_copy {
        for mut connection in Connection::of_each_kind() {
            let target = connection.send(SYN, OLD);
            for flags in segments {
                connection.send(*flags, OLD + 1);
            }
            connection.close_target(target);
            assert_eq!(connection.send(SYN, OLD), target);
            assert_eq!(connection.send(ACK, OLD + 100), target);
        }
    }
}

#[test]
fn stray_syn_leaves_a_connection_established_but_a_repeated_syn_does_not_establish_one() {
    let [mut idle, mut unanswered, ..] = Connection::of_each_kind();
    idle.establish();
    for (connection, is_open) in
        [(&mut idle, true), (&mut inherited(), true), (&mut unanswered, false)]
    {
        connection.send(SYN, NEW);
        connection.send(SYN, NEW);
        connection.wait(600);
        assert_eq!(connection.is_open(), is_open);
    }
}

#[test]
fn inherited_flow_whose_first_packet_is_the_peers_fin_stays_open() {
    let mut connection = inherited();
    assert_eq!(connection.send(FIN, OLD + 1), target_mac(3));
    connection.wait(600);
    assert!(connection.is_open());
}

#[test]
fn fin_or_reset_from_another_target_does_not_end_a_flow() {
    for flags in [FIN, RST] {
        for mut connection in Connection::of_each_kind() {
            let own = connection.establish();
            connection.target = (1..=3).map(target_mac).find(|mac| *mac != own).unwrap();
            connection.answer(flags);
            connection.wait(600);
            assert!(connection.is_open());
            // A router sends from an address that is no target's.
            connection.target = target_mac(99);
            connection.answer(RST);
            assert!(!connection.is_open());
        }
    }
}

#[test]
fn stray_syn_does_not_move_a_connection_from_a_draining_target() {
    for mut connection in Connection::of_each_kind() {
        let old = connection.establish();
        connection.close_target(old);
        assert_ne!(connection.send(SYN, NEW), old);
        connection.answer(RST);
        for _ in 0..2 {
            assert_eq!(connection.send(ACK, OLD + 1), old);
        }
        assert!(connection.is_open());
    }
}

#[test]
fn reset_from_either_side_or_a_fin_from_both_ends_a_flow() {
    let endings: [(&[u8], &[u8]); 3] = [(&[RST], &[]), (&[], &[RST]), (&[FIN], &[FIN, ACK])];
    for (from_target, from_peer) in endings {
        for mut connection in Connection::of_each_kind() {
            connection.establish();
            connection.wait(600);
            assert!(connection.is_open());
            from_target.iter().for_each(|flags| connection.answer(*flags));
            for flags in from_peer {
                connection.send(*flags, OLD + 1);
            }
            assert!(!connection.is_open(), "{from_target:?} {from_peer:?}");
        }
    }
}

#[test]
fn half_closed_flow_is_open_until_it_times_out() {
    let [mut awaiting, mut abandoned, ..] = Connection::of_each_kind();
    awaiting.establish();
    awaiting.send(FIN, OLD + 1);
    abandoned.establish();
    abandoned.answer(FIN);
    for (connection, open_s) in [(&mut awaiting, TCP_IDLE_S), (&mut abandoned, 120)] {
        connection.wait(open_s - 1);
        assert!(connection.is_open());
        connection.wait(2);
        assert!(!connection.is_open());
    }
}

#[test]
fn flow_that_goes_on_after_a_reset_is_open_again_for_good() {
    let [mut connection, ..] = Connection::of_each_kind();
    let target = connection.establish();
    connection.answer(RST);
    connection.wait(10);
    for second in 10..150 {
        assert_eq!(connection.send(ACK, OLD + 1), target);
        assert!(connection.is_open(), "{second} s after the reset");
        connection.wait(1);
    }
}

/// Returns a silent connection that the previous owner had on target 3, which is draining.
fn inherited() -> Connection {
    let [mut connection, ..] = Connection::of_each_kind();
    let flow = FlowKey::parse(&connection.packet(&header(PORT, 80, ACK, OLD), false)).unwrap();
    let placement = Placement::new(targets(&[1, 2]).table, vec![(Flow::V4(flow), 3)]);
    connection.bench.tables.targets.inherited = Some(Arc::new(placement));
    connection.close_target(target_mac(3));
    connection
}

#[test]
fn syn_does_not_follow_an_inherited_flow_to_a_draining_target() {
    for (sequence, stays) in [(NEW + 1, false), (OLD + 1, true)] {
        let mut connection = inherited();
        assert_ne!(connection.send(SYN, NEW), target_mac(3));
        assert_eq!(connection.send(ACK, sequence) == target_mac(3), stays);
    }
}

#[test]
fn reset_from_a_target_ends_an_inherited_flow_that_was_silent() {
    let mut connection = inherited();
    connection.target = target_mac(3);
    connection.answer(RST);
    let listed = flows(&mut connection.bench);
    assert!(matches!(listed[..], [FlowInfo { target: 3, is_open: false, .. }]), "{listed:?}");
    assert_ne!(connection.send(SYN, NEW), target_mac(3));
}

#[test]
fn reset_from_a_target_ends_the_flow_whichever_worker_receives_and_encrypts_it() {
    for encrypts_itself in [false, true] {
        let (bench, mut other) = two_workers();
        let mut connection =
            Connection { bench, is_v6: false, target_port: 80, target: MacAddr::ZERO };
        connection.establish();
        if encrypts_itself {
            let pair = parameters(0, Encapsulation::Esp);
            let own = parameters(1, Encapsulation::Esp).inbound_spi;
            let group = [
                SaRef { worker: 0, slot: pair.inbound_spi.into() },
                SaRef { worker: 1, slot: own.into() },
            ];
            other.tables.siblings.insert(group);
            other.publish();
        }
        other.receive(Side::Inside, &connection.reply(RST));
        other.poll();
        let encrypted_there = other.sent(Side::Outside).len();
        connection.bench.poll();
        assert!(!connection.is_open());
        let encrypted_here = connection.bench.sent(Side::Outside).len();
        let expected = if encrypts_itself { (1, 0) } else { (0, 1) };
        assert_eq!((encrypted_there, encrypted_here), expected);
    }
}

#[test]
fn handshake_sample_counts_a_connection_once_and_has_the_targets_answer() {
    for (flags, answer) in [(SYN | ACK, HandshakeAnswer::Accepted), (RST, HandshakeAnswer::Reset)] {
        for mut connection in Connection::of_each_kind() {
            connection.send(SYN, OLD);
            connection.send(SYN, OLD);
            assert_eq!(connection.bench.handshakes(), [(80, 1, None)]);
            connection.answer(flags);
            assert_eq!(connection.bench.handshakes(), [(80, 0, Some(answer))]);
        }
    }
}

#[test]
fn handshake_sample_omits_the_reset_of_an_established_flow_and_an_undelivered_syn() {
    for mut connection in Connection::of_each_kind() {
        connection.establish();
        connection.bench.handshakes();
        connection.answer(RST);

        connection.bench.tables.targets.by_id.values_mut().for_each(|it| it.mac = None);
        connection.bench.publish();
        let syn = connection.packet(&header(PORT, 80, SYN, NEW), false);
        let sealed = connection.bench.peer.seal(&syn);
        assert!(connection.bench.inbound(&[sealed]).is_empty());
        assert_eq!(connection.bench.handshakes(), []);
    }
}

#[test]
fn syn_ack_that_another_worker_encrypts_reaches_the_handshake_sample_or_is_reported_lost() {
    let pair = parameters(0, Encapsulation::Esp);
    let [bench, mut encrypting] = super::directions::split(&pair, |_| ());
    let mut connection = Connection { bench, is_v6: false, target_port: 80, target: MacAddr::ZERO };
    connection.send(SYN, OLD);
    encrypting.receive(Side::Inside, &connection.reply(SYN | ACK));
    encrypting.poll();
    assert_eq!(encrypting.sent(Side::Outside).len(), 1);

    connection.bench.poll();
    assert_eq!(connection.bench.handshakes(), [(80, 1, Some(HandshakeAnswer::Accepted))]);

    for _ in 0..=crate::HANDOFF_RING {
        encrypting.outbound(&[]);
        encrypting.receive(Side::Inside, &connection.reply(SYN | ACK));
    }
    let events = encrypting.events();
    assert_eq!(events.iter().filter(|it| matches!(it, WorkerEvent::AnswersLost)).count(), 1);

    encrypting.receive(Side::Inside, &connection.reply(RST));
    encrypting.poll();
    for _ in 0..crate::HANDOFF_RING / holdfast_packet::BURST {
        connection.bench.poll();
    }
    assert!(!connection.is_open(), "the SYN-ACKs have left no room for the reset");
}

#[test]
fn avoided_backend_gets_one_connection_of_a_peer_for_each_permit() {
    let [.., mut connection] = Connection::of_each_kind();
    let avoided = connection.send(SYN, OLD);
    connection.send(RST, OLD + 1);
    connection.close_target(avoided);
    let permit = TrialPermit::default();
    let services = Arc::make_mut(&mut connection.bench.tables.services.backends);
    for state in Arc::make_mut(&mut services[0]).iter_mut().filter(|it| it.weight == 0) {
        state.trial = Some(Trial { weight: 1, permit: permit.clone() });
    }
    connection.bench.publish();

    for is_trial in [false, true, false] {
        if is_trial {
            permit.renew();
        }
        assert_eq!(connection.establish() == avoided, is_trial);
        let events = connection.bench.events();
        assert_eq!(events.iter().any(|it| matches!(it, WorkerEvent::TrialAnswered)), is_trial);
        connection.send(RST, OLD + 1);
    }
    assert_eq!([permit.admit(7), permit.admit(8)], [true, false], "one more peer may try");
}

#[test]
fn handshake_with_gue_delivery_is_sampled() {
    for mut connection in Connection::of_each_kind() {
        for target in connection.bench.tables.targets.by_id.values_mut() {
            target.delivery = crate::TargetDelivery::Marked(super::targets::marker());
        }
        connection.bench.publish();
        connection.establish();
        assert_eq!(connection.bench.metric(Metric::Marked), 2);
        assert_eq!(connection.bench.handshakes(), [(80, 1, Some(HandshakeAnswer::Accepted))]);
    }
}
