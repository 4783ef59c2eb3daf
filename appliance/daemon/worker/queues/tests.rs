//! Tests dead-queue detection in virtual time, with dead queues and healthy ones that look similar.

use super::*;

/// A simulated NIC port with three workers, for testing the detection of dead queues.
struct Port {
    now: Nanos,
    sample: Sample,
    watch: QueueWatch,
}

impl Port {
    fn new() -> Self {
        let workers = vec![QueueCounts::default(); 3];
        let sample = Sample { is_link_up: true, workers, ..Sample::default() };
        let mut port = Self { now: Nanos::from_secs(1), sample, watch: QueueWatch::default() };
        port.step(|_| {});
        port
    }

    /// Simulates 100 ms on a NIC port, in which every worker polls once and `change` edits the
    /// sample that the dead-queue detector sees.
    fn step(&mut self, change: impl Fn(&mut Sample)) -> Option<u32> {
        self.now = self.now.plus_ms(100);
        self.sample.workers.iter_mut().for_each(|worker| worker.polls += 1);
        change(&mut self.sample);
        self.watch.fault(self.now, self.sample.clone())
    }

    fn steps<const N: usize>(&mut self, change: impl Fn(&mut Sample)) -> [Option<u32>; N] {
        std::array::from_fn(|_| self.step(&change))
    }
}

fn refuse(sample: &mut Sample) {
    sample.workers[1].refused += 1;
}

#[test]
fn a_transmit_queue_that_accepts_nothing_is_dead_until_it_accepts_a_frame() {
    let mut port = Port::new();
    assert_eq!(port.steps(refuse), [None, None, Some(1), Some(1)]);
    assert_eq!(port.step(|sample| sample.workers[0].sent += 1), Some(1));
    assert_eq!(port.step(|sample| sample.workers[1].sent += 1), None);
}

#[test]
fn dead_nic_queue_stays_dead_while_it_is_unused_or_its_link_is_down() {
    let mut port = Port::new();
    port.steps::<3>(refuse);
    assert_eq!(port.steps(|_| {}), [Some(1); 999]);
    assert_eq!(port.step(|sample| sample.is_link_up = false), Some(1));
    assert_eq!(port.steps(|sample| sample.is_link_up = true), [Some(1); 3]);
}

#[test]
fn a_receive_queue_that_delivers_nothing_while_the_port_loses_frames_is_dead() {
    let mut port = Port::new();
    let lose = |sample: &mut Sample| {
        sample.port.rx_missed += 9;
        sample.workers[..2].iter_mut().for_each(|worker| worker.received += 9);
    };
    assert_eq!(port.steps(lose), [None, None, Some(2)]);
    assert_eq!(port.step(|sample| sample.workers[2].received += 1), None);
}

#[test]
fn packet_ring_that_looks_empty_and_loses_every_frame_is_dead() {
    let mut port = Port::new();
    let mut snapshot = PortSnapshot::default();
    snapshot.link.is_up = true;
    snapshot.has_stopped_ring = Some(false);

    let verdicts = [(); 3].map(|()| {
        snapshot.statistics.rx_missed += 1;
        port.step(|sample| *sample = Sample::new(&snapshot, sample.workers.clone()))
    });
    assert_eq!(verdicts, [None, None, Some(0)]);
}

#[test]
fn per_queue_counters_show_a_dead_receive_queue_beside_a_busy_worker() {
    let lose = |sample: &mut Sample| {
        sample.port.rx_missed += 9;
        sample.port.rx_queue_lost[2] += 9;
        sample.workers[0].received += 900;
        sample.workers[0].busy += 9;
    };
    assert_eq!(Port::new().steps(lose), [None, None, Some(2)]);
}

#[test]
fn a_buffer_pool_that_stays_empty_is_a_fault_until_it_has_buffers() {
    let mut port = Port::new();
    assert_eq!(port.steps(|sample| sample.is_pool_empty = true), [None, None, Some(0)]);
    assert_eq!(port.step(|sample| sample.is_pool_empty = false), None);
}

#[test]
fn nic_queues_of_idle_overloaded_or_descheduled_workers_are_not_declared_dead() {
    let cases: [fn(&mut Sample); 8] = [
        // Waiting packets hold the buffers, so the NIC cannot refill its rings.
        |sample| {
            sample.port.rx_missed += 9;
            sample.port.rx_no_buffer += 9;
        },
        // All workers are idle.
        |_| {},
        // The link is saturated.
        |sample| {
            refuse(sample);
            sample.workers[1].sent += 1;
        },
        // The link is down.
        |sample| {
            refuse(sample);
            sample.is_link_up = false;
        },
        // One worker is overloaded and uses up the pool, and the others are idle.
        |sample| {
            sample.port.rx_missed += 9;
            sample.is_pool_empty = true;
            sample.workers[0].received += 900;
            sample.workers[0].busy += 9;
        },
        // The port attributes its losses to a queue that works.
        |sample| {
            sample.port.rx_missed += 9;
            sample.port.rx_queue_lost[0] += 9;
            sample.workers[0].received += 1;
        },
        // One worker does not run, so its queue overflows.
        |sample| {
            sample.port.rx_missed += 9;
            sample.workers[0].polls -= 1;
        },
        // The queues deliver only oversized frames.
        |sample| {
            sample.port.rx_missed += 9;
            sample.port.rx_too_long += 9;
        },
    ];
    for (number, case) in cases.into_iter().enumerate() {
        assert_eq!(Port::new().steps(case), [None; 30], "case {number}");
    }
}

#[test]
fn idle_nic_queue_is_not_declared_dead_when_burst_losses_are_reported_late() {
    let mut port = Port::new();
    let burst = |sample: &mut Sample| {
        sample.workers[0].received += 900;
        sample.workers[0].busy += 9;
    };
    for _ in 0..5 {
        assert_eq!(port.step(burst), None);
        assert_eq!(port.step(|sample| sample.port.rx_missed += 9), None);
        assert_eq!(port.steps(|_| {}), [None; 8]);
    }
}

#[test]
fn isolated_frame_losses_do_not_mark_a_nic_queue_as_dead() {
    let mut port = Port::new();
    for _ in 0..5 {
        assert_eq!(port.step(|sample| sample.port.rx_missed += 1), None);
        assert_eq!(port.steps(|_| {}), [None; 20]);
    }
}
