//! Tests that forged SYNs and ACKs from admitted prefixes harm neither the cluster nor other clients.

use super::connections::{Connections, routed_sources};
use super::lab::{Lab, OFFICE, Ports, WITH_NAT, WITH_RETURN};
use super::packets::{RawSender, segment};
use crate::LIMIT_BYTES_PER_S;
use crate::common::{TIMEOUT, TestSetup};
use holdfast_packet::tcp::{FLAG_ACK, FLAG_SYN};
use holdfast_packet::testing::Prng;
use holdfast_testbed::fetch::Download;
use holdfast_testbed::namespace::Namespace;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// The number of forged packets per second.
const RATE: u32 = 50_000;
/// The lowest rate that counts as a flood. An unoptimized worker does not keep up with [`RATE`].
const RATE_MIN: u32 = 5_000;
/// The number of packets that are sent at once, which fits into a receive ring.
const BURST: u32 = 200;
/// The number of forged flows. The SYNs among them outnumber the ports of the NAT address.
const FLOWS: u32 = 136_000;

/// The number of log entries that the VPN client's downloads may need for their sequence numbers.
const ENTRIES_MAX: u64 = 10;
/// The number of lines that the owner may log about delays on a busy machine.
const LINES_MAX: u64 = 30;

/// The time after the flood in which its ports must be free again.
const RECOVERY: Duration = Duration::from_secs(15);

/// The sender of the flood, on the office host.
struct Flood {
    /// The packets, each with the index of its sender.
    packets: Vec<(usize, Vec<u8>)>,
    senders: [RawSender; 2],
    /// A connection through the flooded port and worker.
    witness: Connections,
}

impl Flood {
    /// Prepares a SYN for each flow and then an ACK with a guessed number. One in eight flows goes
    /// to the service with direct return.
    fn new(office: &Namespace) -> Self {
        let (servers, mut random) = ([WITH_NAT, WITH_RETURN], Prng::new(124));
        let mut packets = Vec::new();
        for flow in 0..FLOWS {
            let [a, b, c, d, ..] = random.next_u64().to_be_bytes();
            let port = u16::from_be_bytes([c, d]) | 0x8000;
            let source = SocketAddr::from((Ipv4Addr::new(10, 50, a, b), port));
            let (service, guess) = (usize::from(flow.is_multiple_of(8)), random.next_u64() as u32);

            packets.push((service, segment(source, servers[service], FLAG_SYN, [flow, 0])));
            packets.push((service, segment(source, servers[service], FLAG_ACK, [flow + 1, guess])));
        }

        let senders = servers.map(|server| RawSender::open(office, server));
        Self { packets, senders, witness: Connections::open(office, WITH_NAT, vec![OFFICE]) }
    }

    /// Sends until the sender of `ended` is dropped, and returns the packets per second.
    ///
    /// A request of the witness follows each burst, and the next burst waits for the response. The
    /// flood therefore slows down to what the worker can process, instead of overflowing its ring.
    fn run(mut self, sent: &AtomicU32, ended: &Receiver<()>) -> f64 {
        let (start, mut total) = (Instant::now(), 0);
        for burst in self.packets.chunks(BURST as usize).cycle() {
            burst.iter().for_each(|(service, packet)| self.senders[*service].send(packet));
            self.witness.exchange();
            total += BURST;
            sent.store(total, Ordering::Relaxed);

            let next = start + Duration::from_secs(1) * total / RATE;
            let pause = next.saturating_duration_since(Instant::now());
            if ended.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
        f64::from(total) / start.elapsed().as_secs_f64()
    }
}

/// Returns the lengths of the replicated log and of the owner's own log.
fn log_lengths(setup: &TestSetup, owner: u8) -> [u64; 2] {
    let entries = setup.cluster.status(owner).expect("a status").commit_index();
    [entries, setup.log_of(owner).lines().count() as u64]
}

fn free_ports(setup: &TestSetup, owner: u8) -> u64 {
    let list = setup.cluster.run_cli(owner, &["service", "list"]).expect("the services");
    let service = super::find(&list["services"], "name", "nat").expect("the service");
    service["direct_nat_ports_free"].as_u64().expect("the number of free ports")
}

/// Waits until every download has received what its server sends in a second.
fn expect_progress(setup: &TestSetup, downloads: &[Download]) {
    let goals = Vec::from_iter(downloads.iter().map(|it| it.bytes() + LIMIT_BYTES_PER_S));
    setup.wait_for("every download to continue", |_| {
        assert!(!downloads.iter().any(Download::is_done), "a download has ended: {downloads:?}");
        downloads.iter().zip(&goals).all(|(download, goal)| download.bytes() >= *goal)
    });
}

#[test]
fn flood_of_forged_direct_clients_disturbs_no_owner_login_or_download() {
    // The downloads outlast the test, also if it is slow.
    let mut lab = Lab::start(3, Ports::Shared { workers: 1 }, 120 * LIMIT_BYTES_PER_S);
    lab.expect_every_client_served();
    lab.setup.cluster.wait_until_warm(TIMEOUT).expect("every member is ready");
    let (owner, epoch) = lab.setup.owner();

    let (setup, flood) = (&lab.setup, Flood::new(&lab.hosts.office));
    let mut downloads = Vec::new();
    for host in [&lab.hosts.routed, &setup.testbed.topology.client] {
        for server in [WITH_NAT, WITH_RETURN] {
            downloads.push(Download::start_at(host, server).expect("the download starts"));
        }
    }
    expect_progress(setup, &downloads);

    let (before, sent) = (log_lengths(setup, owner), &AtomicU32::new(0));
    let free = free_ports(setup, owner);
    let rate = thread::scope(|scope| {
        // A panic also drops the sender, so the flood always ends.
        let (running, ended) = mpsc::channel::<()>();
        let flooding = scope.spawn(move || flood.run(sent, &ended));

        for part in 1..=4 {
            let goal = 2 * FLOWS * part / 4;
            setup.wait_for("a part of the flood", |_| sent.load(Ordering::Relaxed) >= goal);
            expect_progress(setup, &downloads);
        }
        let after = log_lengths(setup, owner);
        println!("log entries and log lines: {before:?} before the flood, and {after:?} in it");
        assert!(after[0] <= before[0] + ENTRIES_MAX, "the replicated log has grown");
        assert!(after[1] <= before[1] + LINES_MAX, "the owner's log has grown");

        // Forged handshakes get at most a quarter of the ports.
        let left = free_ports(setup, owner);
        assert!((free / 2..free - 1_000).contains(&left), "{left} of {free} ports are left");

        setup.swan(2).initiate().expect("a peer logs in during the flood");
        setup.expect_traffic_of(2);
        drop(running);
        flooding.join().expect("the witness keeps its connection")
    });
    let end = Instant::now();
    println!("{} forged packets at {rate:.0} a second, of {RATE}", sent.load(Ordering::Relaxed));
    assert!(rate >= f64::from(RATE_MIN));

    setup.wait_for("the ports to be free again", |setup| free_ports(setup, owner) >= free);
    let recovery = end.elapsed();
    println!("the ports were free {recovery:.1?} after the flood");
    assert!(recovery <= RECOVERY);
    Connections::open(&lab.hosts.routed, WITH_NAT, routed_sources(1_000));

    expect_progress(setup, &downloads);
    assert_eq!(lab.setup.owner(), (owner, epoch));
}
