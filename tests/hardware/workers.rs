//! Tests of the worker threads on real DPDK ports, with three cluster members on one machine, each
//! in its own namespace.
//!
//! ```text
//!   kernel: ping ── peer-out 198.51.100.10 ~~ veth ~~ out0 ── net_af_packet0 ┐
//!                                                                            ├ worker 0
//!   kernel: ping ── peer-in  192.0.2.11    ~~ veth ~~ in0  ── net_af_packet1 ┘
//! ```
#![cfg(dpdk)]
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a test's helpers fail by panicking, and say aloud what they skip or measure"
)]

use holdfast::common::clock;
use holdfast::config;
use holdfast::daemon::worker::{self, WorkerError, WorkerOptions, WorkerSet};
use holdfast_datapath::{
    LeaseCell, MarkCells, Metric, Prefix, PuntClass, SAS_PER_WORKER, Tables, TablesPublisher,
    WorkerCommand,
};
use holdfast_packet::{Nanos, Side};
use holdfast_replica::Timing;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

#[path = "../support/own_process/mod.rs"]
mod own_process;
use own_process::{Namespace, in_own_process, in_own_process_through, is_child, succeeds};

const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
const INSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);
const PINGS: u32 = 50;
/// The time for which a test waits for an expected condition, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn data_plane_workers_reply_only_while_their_node_holds_the_ownership_lease() {
    let test = "data_plane_workers_reply_only_while_their_node_holds_the_ownership_lease";
    if is_child() {
        return assert_replies_only_with_lease();
    }
    let names = ["dw-m1", "dw-m2", "dw-m3"];
    let namespaces = names.map(member_namespace);
    thread::scope(|scope| {
        for namespace in &namespaces {
            scope.spawn(|| in_own_process_through(&namespace.prefix(), test, || {}));
        }
    });
}

#[test]
fn two_data_plane_workers_run_on_the_queues_of_the_same_dpdk_ports() {
    let test = "two_data_plane_workers_run_on_the_queues_of_the_same_dpdk_ports";
    in_own_process(test, || {
        let plan = |queues, memory_mb| WorkerOptions {
            outside: config::Port::new("net_null0", queues),
            inside: config::Port::new("net_null1,no-rx=1", queues),
            local: None,
            nat_traversal_port: 4500,
            moving: worker::MovingAddresses::default(),
            dpdk: dpdk(memory_mb),
            lease: LeaseCell::new(),
            locks: None,
            marks: mark_cells(queues),
            wake_marks: Arc::new(|| {}),
            blocks_file: None,
            timing: Timing::RELAXED,
            wake: Arc::new(|| {}),
        };
        let mut publisher = TablesPublisher::new();
        let little = worker::start(&plan(2, 8), &mut publisher);
        assert!(
            matches!(little, Err(WorkerError::TooLittleMemory(worker::TooLittleMemory { .. }))),
            "{little:?}"
        );

        let mut set = worker::start(&plan(2, 64), &mut publisher).unwrap();
        assert_eq!(set.count(), 2);
        let deadline = Instant::now() + TIMEOUT;
        while set.counters().any(|c| c.metric(Metric::OutsideRxPackets) < 10_000) {
            assert!(Instant::now() < deadline, "a worker receives nothing");
            thread::yield_now();
        }
        assert!((0..2).all(|worker| !set.is_stuck(worker, clock::now())));
        let unknown = set.send(7, WorkerCommand::StandBy);
        assert!(matches!(unknown, Err(WorkerCommand::StandBy)), "there is no worker 7");
        drop(set);
    });
}

#[test]
fn sleeping_idle_worker_is_not_reported_as_stuck() {
    in_own_process("sleeping_idle_worker_is_not_reported_as_stuck", || {
        let plan = WorkerOptions {
            outside: config::Port::new("net_null0,no-rx=1", 1),
            inside: config::Port::new("net_null1,no-rx=1", 1),
            local: None,
            nat_traversal_port: 4500,
            moving: worker::MovingAddresses::default(),
            dpdk: dpdk(64),
            lease: LeaseCell::new(),
            locks: None,
            marks: mark_cells(1),
            wake_marks: Arc::new(|| {}),
            blocks_file: None,
            timing: Timing::FAST,
            wake: Arc::new(|| {}),
        };
        let mut set = worker::start(&plan, &mut TablesPublisher::new()).unwrap();
        let polls = |set: &WorkerSet| set.counters().map(|c| c.metric(Metric::Polls)).sum::<u64>();
        wait_for("more polls than come before the first sleep", &mut set, |set| polls(set) > 110);
        // Two seconds' worth of checks, all with timestamps before the end of the worker's sleep.
        assert!((1..=1_000).all(|tick| !set.is_stuck(0, Nanos::from_ms(2 * tick))));
        drop(set);
    });
}

#[test]
fn two_af_xdp_ports_have_enough_buffers_to_start() {
    let test = "two_af_xdp_ports_have_enough_buffers_to_start";
    let namespace = member_namespace("dw-xdp");
    in_own_process_through(&namespace.prefix(), test, || {
        let port = |device: &str| config::Port::new(device, 1);
        let plan = WorkerOptions {
            outside: port("net_af_xdp0,iface=out0"),
            inside: port("net_af_xdp1,iface=in0"),
            local: None,
            nat_traversal_port: 4500,
            moving: worker::MovingAddresses::default(),
            dpdk: dpdk(64),
            lease: LeaseCell::new(),
            locks: None,
            marks: mark_cells(1),
            wake_marks: Arc::new(|| {}),
            blocks_file: None,
            timing: Timing::RELAXED,
            wake: Arc::new(|| {}),
        };
        let set = worker::start(&plan, &mut TablesPublisher::new()).unwrap();
        assert!(Side::ALL.iter().all(|&side| set.link_up(side)));
        drop(set);
    });
}

/// Checks that a data plane worker replies only while its node holds the lease that makes it the
/// active node.
fn assert_replies_only_with_lease() {
    for (end, address) in [("peer-out", "198.51.100.10/24"), ("peer-in", "192.0.2.11/24")] {
        assert!(succeeds(&["ip", "address", "add", address, "dev", end]));
    }
    assert!(succeeds(&["ethtool", "--offload", "in0", "gro", "on"]));
    let lease = LeaseCell::new();
    let (wake, woken) = mpsc::channel();
    let plan = WorkerOptions {
        outside: config::Port::new("net_af_packet0,iface=out0", 1),
        inside: config::Port::new("net_af_packet1,iface=in0", 1),
        local: None,
        nat_traversal_port: 4500,
        moving: worker::MovingAddresses::default(),
        dpdk: dpdk(64),
        lease: lease.clone(),
        locks: None,
        marks: mark_cells(1),
        wake_marks: Arc::new(|| {}),
        blocks_file: None,
        timing: Timing::RELAXED,
        wake: Arc::new(move || {
            let _ = wake.send(());
        }),
    };
    let mut publisher = TablesPublisher::new();
    let started_at = Instant::now();
    let mut set = worker::start(&plan, &mut publisher).unwrap();
    println!("started in {:?}", started_at.elapsed());
    publisher.publish(Arc::new(tables(&set)));
    assert!(Side::ALL.iter().all(|&side| set.link_up(side)));
    let prepared = "ethtool --show-offload in0 | grep 'generic-receive-offload: off' && \
                    ip link show in0 | grep 'qdisc pfifo '";
    assert!(succeeds(&["sh", "-c", prepared]), "the interface is not prepared");

    assert!(!answers(COMMON, 1), "answers without a lease");
    assert!(punted_arp(&set, &woken), "a standby's controller sees ARP");
    lease.set(clock::now().plus_secs(3_600));
    assert!(answers(COMMON, PINGS) && answers(INSIDE, PINGS), "does not answer with a lease");
    let echoes: u64 = set.counters().map(|c| c.metric(Metric::EchoAnswered)).sum();
    // The count is higher if the kernel had queued the ping from before the lease.
    assert!(echoes >= 2 * u64::from(PINGS), "{echoes} echoes");
    wait_for("sent frames", &mut set, |set| {
        set.port_statistics(Side::Outside).tx_packets > u64::from(PINGS)
    });
    assert_sleeping_worker_receives_burst(&mut set);
    overflow_a_queue(&mut set);
    lease.set(Nanos::ZERO);
    assert!(!answers(COMMON, 1), "answers after the lease");
    assert!(succeeds(&["ip", "link", "set", "peer-in", "down"]));
    wait_for("a lost link", &mut set, |set| !set.link_up(Side::Inside));
    assert!(set.link_up(Side::Outside));
    drop(set);
}

/// Sends a burst that fits the queue to a sleeping worker, and checks that all of it is received.
fn assert_sleeping_worker_receives_burst(set: &mut WorkerSet) {
    const BURST: u64 = 500;
    let count = |set: &WorkerSet, metric| set.counters().map(|c| c.metric(metric)).sum::<u64>();
    // A worker that has to poll its ports does so 5000 times per second.
    wait_for("an owner's worker that waits for its ports", set, |set| {
        let (polls, started_at) = (count(set, Metric::Polls), Instant::now());
        while started_at.elapsed() < Duration::from_millis(200) {
            thread::yield_now();
        }
        count(set, Metric::Polls) - polls < 50
    });
    let before = count(set, Metric::InsideRxPackets);
    let socket = UdpSocket::bind("192.0.2.11:0").expect("an address");
    for _ in 0..BURST {
        socket.send_to(&[0; 32], (INSIDE, 9)).expect("the message is sent");
    }
    wait_for("the whole burst", set, |set| count(set, Metric::InsideRxPackets) >= before + BURST);
}

/// Overflows the kernel's receive ring. Every frame is then either received or counted as missed.
fn overflow_a_queue(set: &mut WorkerSet) {
    const FRAMES: u64 = 5_000;
    let received = |set: &WorkerSet| -> u64 {
        set.counters().map(|counters| counters.metric(Metric::InsideRxPackets)).sum()
    };
    let missed = |set: &WorkerSet| set.port_statistics(Side::Inside).rx_missed;
    let before = received(set) + missed(set);
    // Another process sends while all threads of this one are stopped.
    let (own, to) = (std::process::id(), format!("/dev/udp/{INSIDE}/9"));
    let script = format!(
        "trap 'kill -CONT {own}' EXIT; kill -STOP {own}; exec 3>{to}; \
         for ((n = 0; n < {FRAMES}; n++)); do echo >&3; done"
    );
    assert!(succeeds(&["bash", "-c", &script]));
    wait_for("every frame, received or missed", set, |set| {
        missed(set) > 0 && received(set) + missed(set) >= before + FRAMES
    });
    assert_eq!(set.port_statistics(Side::Inside).rx_queue_lost[0], missed(set));
    assert_eq!(set.port_statistics(Side::Outside).rx_missed, 0);
}

/// Polls the state of the DPDK ports until `seen` returns true, and fails the test on timeout.
fn wait_for(what: &str, set: &mut WorkerSet, seen: impl Fn(&WorkerSet) -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !seen(set) {
        assert!(Instant::now() < deadline, "never saw {what}");
        thread::yield_now();
        set.poll_ports();
    }
}

/// Waits for a frame that is punted to the controller, and returns whether it is ARP.
fn punted_arp(set: &WorkerSet, woken: &Receiver<()>) -> bool {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        if !set.listen_for_punts() {
            let _ = woken.recv_timeout(TIMEOUT);
        }
        if let Some(frame) = set.receive_punt(0, PuntClass::NeighbourRequest(Side::Outside)) {
            return frame.get(12..14) == Some(&[0x08, 0x06]);
        }
    }
    false
}

/// Pings `address` from the kernel's stack and returns whether every request was answered.
fn answers(address: Ipv4Addr, count: u32) -> bool {
    let count = count.to_string();
    let ping = ["-n", "-c", &count, "-i", "0.01", "-W", "2", &address.to_string()];
    let output = Command::new("ping").args(ping).output().expect("ping runs");
    println!("{}", String::from_utf8_lossy(&output.stdout).trim());
    String::from_utf8_lossy(&output.stdout).contains(" 0% packet loss")
}

fn tables(set: &WorkerSet) -> Tables {
    Tables {
        generation: 1,
        common: COMMON,
        service: COMMON,
        inside: INSIDE,
        outside_mac: set.macs().outside,
        inside_mac: set.macs().inside,
        outside_prefix: Prefix { address: [198, 51, 100, 0].into(), length: 24 },
        ..Tables::empty()
    }
}

fn mark_cells(workers: u16) -> Vec<Arc<MarkCells>> {
    (0..workers).map(|_| Arc::new(MarkCells::new(SAS_PER_WORKER))).collect()
}

fn dpdk(memory_mb: u32) -> config::Dpdk {
    config::Dpdk {
        hugepages: config::Hugepages::Off,
        memory_mb: Some(memory_mb),
        ..config::Dpdk::default()
    }
}

fn member_namespace(name: &str) -> Namespace {
    Namespace::with_veths(name, &[("out0", "peer-out"), ("in0", "peer-in")])
}
