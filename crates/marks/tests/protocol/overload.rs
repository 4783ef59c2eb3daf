//! Many busy SAs in virtual time, with an owner whose batches take CPU time, and a narrow link.

use holdfast_cluster::{Configuration, MemberId};
use holdfast_datapath::MarkCells;
use holdfast_ipsec::SaId;
use holdfast_marks::{BATCH_INTERVAL_US, Bottleneck, Order, Output, Replicator, Report, View};
use holdfast_packet::Nanos;
use holdfast_packet::testing::Prng;
use std::collections::VecDeque;
use std::sync::Arc;

const OWNER: MemberId = MemberId(0);
const SAS: usize = 100_000;
const STEP_US: u64 = 100;

/// The packets of one step at 18 Mpps.
const FULL_LOAD: u64 = 1_800;

/// The time for a byte at 100 Mbit/s.
const NARROW_LINK_NS: u64 = 80;

/// An owner whose two followers share its link.
struct Cluster {
    now: Nanos,
    random: Prng,
    cells: Arc<MarkCells>,
    sequences: Vec<u64>,
    members: [Replicator; 3],
    /// The CPU time of a turn in which the owner has new packets to collect.
    batch_ns: u64,
    ns_per_byte: u64,
    /// The messages on the link, each with its time of arrival.
    link: VecDeque<(Nanos, MemberId, Vec<u8>)>,
    measured: Measured,
}

#[derive(Debug, Default)]
struct Measured {
    packets: u64,
    bytes: u64,
    cpu_ns: u64,
    /// The longest time for which a heartbeat would have waited for the link.
    longest_queue_ns: u64,
    longest_message: usize,
    progress: Option<(u64, Option<Bottleneck>)>,
}

impl Cluster {
    /// Returns a cluster in which all members have a mark for every SA.
    fn new() -> Self {
        let (ids, cells) = ([0, 1, 2].map(MemberId), Arc::new(MarkCells::new(SAS)));
        let view = View {
            configuration: Configuration::of_voters(ids),
            registered: ids.map(|id| (id, id.0)).into(),
        };
        let workers = |id| Vec::from_iter((id == OWNER).then(|| Arc::clone(&cells)));
        let mut cluster = Self {
            now: Nanos::ZERO,
            random: Prng::new(1),
            members: ids.map(|id| Replicator::new(id, id.0, workers(id))),
            cells,
            sequences: vec![1 << 20; SAS],
            batch_ns: 0,
            ns_per_byte: 0,
            link: VecDeque::new(),
            measured: Measured::default(),
        };

        (0..SAS).for_each(|cell| cluster.receive(cell));
        for order in [Order::View(view), Order::Read(1), Order::Lead] {
            cluster.members[0].handle_order(cluster.now, order);
            cluster.run(2, 0);
        }
        cluster
    }

    fn receive(&mut self, cell: usize) {
        self.sequences[cell] += 1;
        self.cells.queue_packet(cell, SaId(1 + cell as u64), self.sequences[cell]);
        self.measured.packets += 1;
    }

    fn run(&mut self, ms: u64, packets_per_step: u64) -> Measured {
        let end = self.now.plus_ms(ms);
        while self.now < end {
            self.step(packets_per_step);
            while let Some((_, to, request)) = self.link.pop_front_if(|it| it.0 <= self.now) {
                self.answer(to, &request);
            }
            self.run_owner(packets_per_step);
        }
        std::mem::take(&mut self.measured)
    }

    fn step(&mut self, packets: u64) {
        self.now = self.now.plus_us(STEP_US);
        for _ in 0..packets {
            let cell = self.random.below(SAS as u64) as usize;
            self.receive(cell);
        }
    }

    fn answer(&mut self, to: MemberId, request: &[u8]) {
        assert!(self.members[to.0 as usize].handle_message(self.now, OWNER, request));
        while let Some(Output::Send(_, reply)) = self.members[to.0 as usize].poll_output() {
            assert!(self.members[0].handle_message(self.now, to, &reply));
        }
    }

    fn run_owner(&mut self, packets_per_step: u64) {
        let pause_end = self.members[0].pause_end();
        self.members[0].advance(self.now);

        let is_batch = packets_per_step > 0 && self.members[0].pause_end() != pause_end;
        let cpu_ns = if is_batch { self.batch_ns } else { 0 };
        (0..cpu_ns / 1_000 / STEP_US).for_each(|_| self.step(packets_per_step));
        self.members[0].note_work(self.now, cpu_ns);
        self.measured.cpu_ns += cpu_ns;

        while let Some(output) = self.members[0].poll_output() {
            match output {
                Output::Send(to, bytes) | Output::Repeat(to, bytes) => self.transmit(to, bytes),
                Output::Report(_, Report::Progress { wait_us, bottleneck, .. }) => {
                    self.measured.progress = Some((wait_us, bottleneck));
                }
                _ => {}
            }
        }
    }

    fn transmit(&mut self, to: MemberId, bytes: Vec<u8>) {
        let free_at = self.link.back().map_or(self.now, |(arrival, ..)| self.now.max(*arrival));
        let arrival = free_at.plus_ns(self.ns_per_byte * bytes.len() as u64);

        let Measured { bytes: total, longest_queue_ns, longest_message, .. } = &mut self.measured;
        *longest_message = bytes.len().max(*longest_message);
        *total += bytes.len() as u64;
        *longest_queue_ns = arrival.since(self.now).max(*longest_queue_ns);
        self.link.push_back((arrival, to, bytes));
    }

    /// Asserts that a second without load releases all packets, and leaves exact marks and no delay.
    fn assert_recovery(&mut self) {
        let (wait_us, bottleneck) = self.run(1_000, 0).progress.expect("a report");
        assert!(wait_us < 5_000 && bottleneck.is_none(), "{wait_us} us, {bottleneck:?}");
        assert!(self.cells.is_released(1, self.cells.queued() - 1));

        for member in &self.members {
            let mut marks = (1..).map(|sa| member.mark(SaId(sa)));
            assert!(self.sequences.iter().all(|sequence| marks.next() == Some(*sequence)));
        }
    }
}

#[test]
fn increments_take_about_one_byte_for_each_packet() {
    let mut cluster = Cluster::new();
    let Measured { packets, bytes, .. } = cluster.run(20, FULL_LOAD);
    cluster.assert_recovery();

    let tenths_of_bytes = 10 * bytes / 2 / packets;
    assert!((9..=13).contains(&tenths_of_bytes), "{tenths_of_bytes}");
}

#[test]
fn owner_whose_batches_are_slow_uses_under_half_of_its_cpu_and_says_so() {
    let mut cluster = Cluster::new();
    cluster.batch_ns = 4_000_000;
    cluster.run(50, 10);

    let Measured { cpu_ns, progress, .. } = cluster.run(1_000, 10);
    assert!((440_000_000..460_000_000).contains(&cpu_ns), "{cpu_ns} ns");
    assert!(matches!(progress, Some((8_000..9_000, Some(Bottleneck::Cpu)))), "{progress:?}");
    cluster.assert_recovery();
}

#[test]
fn owner_rests_after_a_batch_however_long_it_takes() {
    let percent = [10, 16, 25].map(|batch_ms| {
        let mut cluster = Cluster::new();
        cluster.batch_ns = batch_ms * 1_000_000;

        let start = cluster.now;
        let Measured { cpu_ns, .. } = cluster.run(2_000, 1);
        100 * cpu_ns / cluster.now.since(start)
    });
    assert!(matches!(percent, [44..=45, 44..=45, 55..=56]), "{percent:?}");
}

#[test]
fn work_of_a_takeover_delays_no_packet() {
    let (mut owner, now) = (Replicator::new(OWNER, 0, Vec::new()), Nanos::from_secs(9));
    owner.handle_order(now, Order::Read(1));
    owner.handle_order(now, Order::Lead);
    owner.note_work(now.plus_ms(30), 30_000_000);
    assert_eq!(owner.pause_end(), Some(now.plus_us(BATCH_INTERVAL_US)));
}

#[test]
fn owner_whose_batches_are_quick_does_not_rest() {
    let mut cluster = Cluster::new();
    cluster.batch_ns = 200_000;

    let Measured { cpu_ns, progress, .. } = cluster.run(1_000, 10);
    assert_eq!(cpu_ns, 2_000 * cluster.batch_ns);
    assert!(matches!(progress, Some((_, None))), "{progress:?}");
}

#[test]
fn narrow_link_delays_the_packets_but_holds_only_one_large_update_for_each_follower() {
    let mut cluster = Cluster::new();
    cluster.ns_per_byte = NARROW_LINK_NS;

    let Measured { longest_queue_ns, progress, .. } = cluster.run(300, FULL_LOAD);
    let update_ns = NARROW_LINK_NS * SAS as u64;
    assert!(longest_queue_ns < update_ns * 5 / 2, "{longest_queue_ns} ns");
    assert!(matches!(progress, Some((5_000..40_000, Some(Bottleneck::Link)))), "{progress:?}");
    cluster.assert_recovery();
}

#[test]
fn followers_still_get_increments_after_their_narrow_link_has_stalled() {
    let mut cluster = Cluster::new();
    cluster.ns_per_byte = NARROW_LINK_NS;
    cluster.run(20, FULL_LOAD);
    cluster.link.iter_mut().for_each(|(arrival, ..)| *arrival = arrival.plus_ms(200));

    let Measured { longest_message, .. } = cluster.run(300, FULL_LOAD);
    assert!((SAS..=2 * SAS + 100).contains(&longest_message), "{longest_message} bytes");
    cluster.assert_recovery();
}

#[test]
fn follower_rests_after_much_work_but_not_for_long_after_a_pause_of_its_machine() {
    let rest_after_ms = |cpu_ms: u64| {
        let (mut follower, now) =
            (Replicator::new(MemberId(1), 1, Vec::new()), Nanos::from_secs(9));
        follower.note_work(now, cpu_ms * 1_000_000);
        follower.rest_end().map(|end| end.ms_since(now))
    };
    assert_eq!([3, 9, 500].map(rest_after_ms), [0, 7, 20].map(Some));
    assert_eq!(Cluster::new().members[0].rest_end(), None);
}
