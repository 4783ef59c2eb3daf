//! Tests of `dpdk-wrap` with the real EAL and DPDK's virtual devices, without a NIC.
//!
//! ```text
//!   net_ring       loops sent frames back        order, content, back-pressure, buffers
//!   net_pcap       reads and writes pcap files   content, checked with an independent library
//!   net_null       generates endless frames      statistics
//!   net_af_packet  both ends of a veth pair      the kernel path, in a separate namespace
//!   net_af_xdp     both ends of a veth pair      the memory that the kernel may use
//!   net_tap        an interface of the kernel    the queue on which replies arrive
//! ```
#![cfg(any(dpdk, asan))]
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a test's helpers fail by panicking, and say aloud what they skip or measure"
)]

use arrayvec::ArrayVec;
use holdfast_dpdk_wrap::{
    Device, DpdkError, Eal, EalConfig, EspRule, Hugepages, MacFilters, Mbuf, Mempool,
    MempoolOptions, Port, PortOptions, QueuePair, RegisteredThread, Started,
};
use holdfast_ipsec::Spi;
use holdfast_packet::frame::{ethernet_frame, udp_packet};
use holdfast_packet::testing::Prng;
use holdfast_packet::{
    BURST, HEADROOM, HeapBuf, LONG_FRAME_MAX, MacAddr, PacketBuf, Port as PacketPort, TAILROOM,
};
use pcap_file::pcap::{PcapPacket, PcapReader, PcapWriter};
use std::fs::File;
use std::net::UdpSocket;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

#[path = "../support/own_process/mod.rs"]
mod own_process;
use own_process::{Namespace, in_own_process, in_own_process_through, succeeds};

type Burst = ArrayVec<Mbuf, BURST>;

/// The timeout for a frame to cross a veth pair on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(10);

// ---- the tests -----------------------------------------------------------------------------

#[test]
fn dpdk_ring_device_returns_sent_frames_in_order() {
    in_own_process("dpdk_ring_device_returns_sent_frames_in_order", || {
        let (pool, _port, mut queue) = one_port("net_ring0");
        let sent: Vec<Vec<u8>> = (0..200u32).map(|i| frame(i, 60 + i as usize)).collect();
        for chunk in sent.chunks(BURST) {
            let mut burst: Burst = chunk.iter().map(|bytes| filled(&mut queue, bytes)).collect();
            assert_eq!(queue.tx(&mut burst), chunk.len());
        }
        assert_eq!(receive(&mut queue, sent.len()), sent);
        assert_eq!(pool.in_use(), 0, "every buffer is back in its pool");
    });
}

#[test]
fn full_tx_ring_leaves_unsent_frames_with_the_caller() {
    in_own_process("full_tx_ring_leaves_unsent_frames_with_the_caller", || {
        let (pool, _port, mut queue) = one_port("net_ring0");
        let mut taken = 0;
        let left = loop {
            let mut burst: Burst = (0..BURST).filter_map(|_| queue.alloc(60)).collect();
            let before = burst.len();
            let sent = queue.tx(&mut burst);
            assert_eq!(sent + burst.len(), before);
            taken += sent;
            if !burst.is_empty() {
                break burst;
            }
        };
        assert_eq!(pool.in_use() as usize, taken + left.len());
        drop(left);
        assert_eq!(pool.in_use() as usize, taken, "dropping a burst frees it");
    });
}

#[test]
fn rx_burst_never_exceeds_the_callers_capacity() {
    in_own_process("rx_burst_never_exceeds_the_callers_capacity", || {
        let (_pool, _port, mut queue) = one_port("net_ring0");
        let mut burst: Burst = (0..BURST).filter_map(|_| queue.alloc(60)).collect();
        assert_eq!(queue.tx(&mut burst), BURST);
        for i in 0..BURST - 3 {
            burst.push(filled(&mut queue, &frame(i as u32, 60)));
        }
        assert_eq!(queue.rx(&mut burst), 3);
        assert_eq!(queue.rx(&mut burst), 0);
        burst.clear();
        assert_eq!(queue.rx(&mut burst), BURST - 3);
    });
}

#[test]
fn dpdk_mbuf_matches_a_reference_buffer_under_random_operations() {
    in_own_process("dpdk_mbuf_matches_a_reference_buffer_under_random_operations", || {
        const SEED: u64 = 0x1dea;
        println!("seed {SEED}");
        let (pool, _port, _queue) = one_port("net_ring0");
        let mut random = Prng::new(SEED);
        for _ in 0..2_000 {
            compare_with_model(&pool, &mut random);
        }
        assert!(pool.alloc(2_049).is_none(), "longer than the data room");
        assert_eq!(pool.alloc(2_048).map(|mbuf| mbuf.tailroom()), Some(0));
        assert_eq!(pool.in_use(), 0);
    });
}

#[test]
fn exhausted_mbuf_pool_recovers_when_mbufs_are_freed() {
    in_own_process("exhausted_mbuf_pool_recovers_when_mbufs_are_freed", || {
        let eal = start(&["net_null0"]);
        let options = MempoolOptions { buffers: 63, thread_cache: 0, ..MempoolOptions::default() };
        let pool = Mempool::new(eal, "small", &options).unwrap();
        let held: Vec<Mbuf> = std::iter::from_fn(|| pool.alloc(60)).collect();
        assert_eq!((held.len(), pool.available()), (63, 0));
        drop(held);
        assert_eq!(pool.available(), 63);
        let again = Mempool::new(eal, "small", &options);
        assert!(matches!(again, Err(DpdkError::Refused { .. })), "{again:?}");
    });
}

#[test]
fn mbuf_pool_reuses_the_latest_buffers_when_more_wait_than_a_cache_holds() {
    in_own_process("mbuf_pool_reuses_the_latest_buffers_when_more_wait_than_a_cache_holds", || {
        let pool = Mempool::new(start(&["net_null0"]), "pool", &MempoolOptions::default()).unwrap();
        let mut used = std::collections::BTreeSet::new();
        for _ in 0..20 {
            let waiting: Vec<Mbuf> = (0..1_000).map(|_| pool.alloc(60).unwrap()).collect();
            used.extend(waiting.iter().map(|mbuf| mbuf.bytes().as_ptr()));
        }
        assert!(used.len() < 2_000, "{} of 4095 buffers were used", used.len());
    });
}

#[test]
fn large_mbufs_return_to_their_own_pool_from_any_tx_queue() {
    in_own_process("large_mbufs_return_to_their_own_pool_from_any_tx_queue", || {
        let eal = start(&["net_ring0", "net_null0"]);
        let options = MempoolOptions { thread_cache: 0, ..MempoolOptions::default() };
        let pool = Mempool::new(eal, "packets", &options).unwrap();
        let long = Mempool::new(eal, "long packets", &MempoolOptions::long(8)).unwrap();
        let (_ring_port, mut ring) = started(eal, "net_ring0", pool);
        let (_null_port, mut null) = started(eal, "net_null0", pool);
        assert!(ring.alloc_long(60).is_none(), "it was given none");
        let mut ring = ring.with_long_buffers(long);
        assert!(ring.alloc(LONG_FRAME_MAX).is_none());
        for _ in 0..3 {
            let mut burst: Burst = std::iter::from_fn(|| ring.alloc_long(LONG_FRAME_MAX)).collect();
            assert_eq!((burst.len(), long.available(), pool.in_use()), (8, 0, 0));
            let has_room = |mbuf: &Mbuf| mbuf.headroom() >= HEADROOM && mbuf.tailroom() >= TAILROOM;
            assert!(burst.iter().all(has_room));
            assert_eq!(null.tx(&mut burst), 8);
            assert_eq!((long.available(), pool.in_use()), (8, 0));
        }
        let mut mbuf = ring.alloc_long(9_000).unwrap();
        mbuf.bytes_mut().copy_from_slice(&frame(1, 9_000));
        assert_eq!(ring.tx(&mut std::iter::once(mbuf).collect()), 1);
        assert_eq!((receive(&mut ring, 1), long.in_use()), (vec![frame(1, 9_000)], 0));
    });
}

#[test]
fn tx_queue_with_fast_free_gets_mbufs_of_its_own_pool_only() {
    in_own_process("tx_queue_with_fast_free_gets_mbufs_of_its_own_pool_only", || {
        let eal = start(&["net_ring0"]);
        let options = MempoolOptions { thread_cache: 0, ..MempoolOptions::default() };
        let pool = Mempool::new(eal, "packets", &options).unwrap();
        let long = Mempool::new(eal, "long packets", &MempoolOptions::long(8)).unwrap();
        let (_port, mut ring) = started(eal, "net_ring0", pool);
        ring.pretend_fast_free();
        let frames = [frame(1, 60), frame(2, 1_400), frame(3, 80), frame(4, 9_000), frame(5, 60)];
        let buffer = |(bytes, pool): (&Vec<u8>, Mempool)| {
            let mut mbuf = pool.alloc(bytes.len()).unwrap();
            mbuf.bytes_mut().copy_from_slice(bytes);
            mbuf
        };
        let mut burst: Burst =
            frames.iter().zip([pool, long, pool, long, pool]).map(buffer).collect();
        assert_eq!(ring.tx(&mut burst), 3, "no buffer of the pool holds the fourth frame");
        let left: Vec<_> = burst.drain(..).map(|mbuf| mbuf.bytes().to_vec()).collect();
        assert_eq!(left, frames[3..]);
        assert_eq!((pool.in_use(), long.in_use()), (3, 0), "the ring holds no long buffer");
        assert_eq!(receive(&mut ring, 3), frames[..3]);
    });
}

#[test]
fn dpdk_port_checks_the_rss_table_and_starts_on_a_driver_without_mac_filters() {
    let test = "dpdk_port_checks_the_rss_table_and_starts_on_a_driver_without_mac_filters";
    in_own_process(test, || {
        let eal = start(&["net_null0"]);
        let pool = Mempool::new(eal, "pool", &MempoolOptions::default()).unwrap();
        let mut port = Port::open(eal, "net_null0").unwrap();
        port.set_filters(MacFilters {
            unicast: vec![MacAddr([0, 0, 0x5e, 0, 1, 51])],
            multicast: vec![MacAddr([0x33, 0x33, 0, 0, 0, 1])],
            vlans: Vec::new(),
        });
        let options = PortOptions { queues: 2, fast_free: true, ..PortOptions::default() };
        let (port, _queues) = port.start(&options, pool).unwrap();
        assert!(port.refusals().is_empty(), "{:?}", port.refusals());
        assert_eq!([true, false].map(|on| port.set_unicast_filters(on)), [Ok(()), Ok(())]);
        let info = port.rss_info();
        assert_eq!((info.hashes_addresses, info.hashes_udp_ports), ([true; 2], [true; 2]));
        port.set_rss_key(&[7; 40]).unwrap();
        let mut table: Vec<u16> = (0..info.table_entries).map(|entry| entry % 2).collect();
        port.set_rss_table(&table).unwrap();
        assert!(port.set_rss_table(&table[1..]).is_err(), "the table has another size");
        *table.last_mut().unwrap() = 2;
        assert!(port.set_rss_table(&table).is_err(), "the port has no third queue");
    });
}

#[test]
fn threads_registered_with_the_eal_share_a_buffer_pool() {
    in_own_process("threads_registered_with_the_eal_share_a_buffer_pool", || {
        let eal = start(&["net_null0"]);
        let pool = Mempool::new(eal, "pool", &MempoolOptions::default()).unwrap();
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let _identity = RegisteredThread::register(eal).unwrap();
                    for _ in 0..1_000 {
                        let held: Vec<Mbuf> = (0..100).filter_map(|_| pool.alloc(60)).collect();
                        assert_eq!(held.len(), 100);
                    }
                });
            }
        });
        assert_eq!(pool.in_use(), 0);
    });
}

#[test]
fn pcap_device_passes_frames_unchanged() {
    in_own_process("pcap_device_passes_frames_unchanged", || {
        let dir = tempfile::tempdir().unwrap();
        let (input, output) = (dir.path().join("in.pcap"), dir.path().join("out.pcap"));
        let frames: Vec<Vec<u8>> =
            (0..300u32).map(|i| frame(i, 60 + (i as usize * 7) % 1_440)).collect();
        write_pcap(&input, &frames);
        let files = format!("rx_pcap={},tx_pcap={}", input.display(), output.display());
        let (pool, port, mut queue) = one_port(&format!("net_pcap0,{files}"));
        let mut burst = Burst::new();
        while queue.rx(&mut burst) > 0 {
            while !burst.is_empty() {
                queue.tx(&mut burst);
            }
        }
        let statistics = port.statistics().unwrap();
        assert_eq!((statistics.rx_packets, statistics.tx_packets), (300, 300));
        assert_eq!(pool.in_use(), 0);
        drop((queue, port)); // closes the device, and so its file
        assert_eq!(read_pcap(&output), frames);
    });
}

#[test]
fn dpdk_port_refuses_and_counts_a_frame_longer_than_an_mbuf() {
    in_own_process("dpdk_port_refuses_and_counts_a_frame_longer_than_an_mbuf", || {
        let dir = tempfile::tempdir().unwrap();
        let input = dir.path().join("in.pcap");
        write_pcap(&input, &[frame(1, 60), frame(2, 5_000), frame(3, 100)]);
        let (pool, port, mut queue) = one_port(&format!("net_pcap0,rx_pcap={}", input.display()));
        assert_eq!(receive(&mut queue, 2), [frame(1, 60), frame(3, 100)]);
        assert_eq!(port.statistics().unwrap().rx_too_long, 1);
        assert_eq!(pool.in_use(), 0);
    });
}

#[test]
fn multi_segment_frame_is_received_in_one_buffer() {
    in_own_process("multi_segment_frame_is_received_in_one_buffer", || {
        let (pool, port, mut queue) = one_port("net_ring0");
        let whole = frame(1, 1_900);
        let pieces = whole.chunks(700).map(|piece| filled(&mut queue, piece)).collect();
        assert!(queue.send_in_pieces(pieces));
        assert_eq!(receive(&mut queue, 1), [whole]);
        assert_eq!(port.statistics().unwrap().rx_joined, 1);
        assert_eq!(pool.in_use(), 0);
    });
}

#[test]
fn jumbo_frames_pass_if_the_buffers_are_large_enough() {
    in_own_process("jumbo_frames_pass_if_the_buffers_are_large_enough", || {
        let dir = tempfile::tempdir().unwrap();
        let (input, output) = (dir.path().join("in.pcap"), dir.path().join("out.pcap"));
        let frames: Vec<Vec<u8>> = (0..100u32).map(|i| frame(i, 60 + i as usize * 90)).collect();
        write_pcap(&input, &frames);
        let files = format!("rx_pcap={},tx_pcap={}", input.display(), output.display());
        let eal = start(&[&format!("net_pcap0,{files}")]);
        let room = MempoolOptions { data_room_bytes: 9_088, ..MempoolOptions::default() };
        let pool = Mempool::new(eal, "pool", &room).unwrap();
        let jumbo = PortOptions { mtu: Some(9_000), ..PortOptions::default() };
        let (port, mut queues) = Port::open(eal, "net_pcap0").unwrap().start(&jumbo, pool).unwrap();
        assert_eq!(queues[0].mtu(), 9_000);
        let mut burst = Burst::new();
        while queues[0].rx(&mut burst) > 0 {
            while !burst.is_empty() {
                queues[0].tx(&mut burst);
            }
        }
        drop((queues, port)); // closes the device, and so its file
        assert_eq!(read_pcap(&output), frames);
    });
}

#[test]
fn esp_steering_fails_on_a_device_without_flow_rules() {
    in_own_process("esp_steering_fails_on_a_device_without_flow_rules", || {
        let (_, port, _queue) = one_port("net_null0");
        assert!(!port.steer_esp(1, EspRule::default()));
        assert!(!port.steer_esp(1, EspRule { in_udp: true, ..EspRule::default() }));
        assert!(!port.steer_esp(3, EspRule::default()), "and three queues are no power of two");
    });
}

#[test]
fn port_statistics_count_rx_and_tx_packets() {
    in_own_process("port_statistics_count_rx_and_tx_packets", || {
        let (_pool, port, mut queue) = one_port("net_null0");
        let mut burst = Burst::new();
        assert_eq!(queue.rx(&mut burst), BURST);
        assert_eq!(queue.tx(&mut burst), BURST);
        let statistics = port.statistics().unwrap();
        assert_eq!((statistics.rx_packets, statistics.tx_packets), (64, 64));
        assert!(port.link().unwrap().up);
        assert_eq!(port.name(), "net_null0");
    });
}

#[test]
fn dpdk_port_restarts_and_each_api_misuse_returns_an_error() {
    in_own_process("dpdk_port_restarts_and_each_api_misuse_returns_an_error", || {
        let eal = start(&["net_null0", "net_ring0"]);
        let again = Eal::start(&EalConfig::new(Vec::new(), "again"));
        assert!(matches!(again, Err(DpdkError::AlreadyStarted)), "{again:?}");
        let unknown = Port::open(eal, "net_null7");
        assert!(matches!(unknown, Err(DpdkError::NoSuchPort { .. })), "{unknown:?}");

        let pool = Mempool::new(eal, "pool", &MempoolOptions::default()).unwrap();
        let stopped = Port::open(eal, "net_null0").unwrap();
        let twice = Port::open(eal, "net_null0");
        assert!(matches!(twice, Err(DpdkError::AlreadyOpen { .. })), "{twice:?}");

        let (started, mut queues) = stopped.start(&PortOptions::default(), pool).unwrap();
        let started = started.stop().expect_err("a queue pair is in use");
        queues.clear();
        let mut stopped = started.stop().expect("no queue pair is in use");
        let mac = MacAddr([2, 0, 0, 0, 0, 7]);
        stopped.set_mac(mac).unwrap();
        let two = PortOptions { queues: 2, ..PortOptions::default() };
        let (_started, queues) = stopped.start(&two, pool).unwrap();
        assert_eq!(queues.len(), 2);
        assert!(queues.iter().all(|queue| queue.mac() == mac && queue.mtu() == 1_500));

        let many = PortOptions { queues: 5_000, ..PortOptions::default() };
        let refused = Port::open(eal, "net_ring0").unwrap().start(&many, pool);
        let Err(DpdkError::TooFewQueues { asked: 5_000, available, .. }) = refused else {
            panic!("5000 queues were not refused as such")
        };
        assert!(available < 5_000);
    });
}

#[test]
fn port_is_reported_as_lost_after_a_driver_reset_event() {
    in_own_process("port_is_reported_as_lost_after_a_driver_reset_event", || {
        let eal = start(&["net_null0", "net_null1"]);
        let pool = Mempool::new(eal, "pool", &MempoolOptions::default()).unwrap();
        let (port, _queue) = started(eal, "net_null0", pool);
        let (other, _other_queue) = started(eal, "net_null1", pool);
        assert!(!port.is_lost());
        assert!(port.simulate_reset());
        assert!(
            port.is_lost() && port.link().unwrap().up,
            "the link state does not show the fault"
        );
        assert!(!other.is_lost());
        assert_eq!(port.refusals(), []);
    });
}

#[test]
fn dpdk_port_is_opened_by_device_name_and_index() {
    in_own_process("dpdk_port_is_opened_by_device_name_and_index", || {
        let eal = start(&["net_null0", "net_null1"]);
        let second = Port::open_of_device(eal, "net_null1", 0).unwrap();
        assert!(matches!(Port::open(eal, "net_null1"), Err(DpdkError::AlreadyOpen { .. })));
        drop(second);
        let none = Port::open_of_device(eal, "net_null0", 1);
        assert!(matches!(none, Err(DpdkError::NoSuchPort { name }) if name == "net_null0/1"));
    });
}

#[test]
fn eal_start_fails_if_a_listed_cpu_is_offline() {
    let test = "eal_start_fails_if_a_listed_cpu_is_offline";
    in_own_process(test, || {
        let plain = EalConfig::new(vec!["net_null0".parse().unwrap()], "vdev-test");
        let config = EalConfig { hugepages: Hugepages::Off, cpus: vec![0, 500], ..plain };
        let refused = Eal::start(&config);
        assert!(matches!(refused, Err(DpdkError::Refused { .. })), "{refused:?}");
    });
}

#[test]
fn a_pool_in_hugepages_is_on_the_requested_numa_node_or_is_refused() {
    in_own_process("a_pool_in_hugepages_is_on_the_requested_numa_node_or_is_refused", || {
        let plain = EalConfig::new(Vec::new(), "vdev-test");
        let eal = Eal::start(&EalConfig { node_memory_mb: vec![(0, 64)], avx512: true, ..plain })
            .unwrap();
        let on = |node| MempoolOptions { numa_node: Some(node), ..MempoolOptions::default() };
        Mempool::new(eal, "near", &on(0)).unwrap();
        // DPDK refuses a node that does not exist, even if it has no hugepages.
        assert!(Mempool::new(eal, "absent", &on(31)).is_err());
    });
}

#[test]
fn af_packet_ports_exchange_frames_over_a_veth_pair() {
    let namespace = Namespace::with_veths("dw-vdev", &[("dw-a", "dw-b")]);
    let name = "af_packet_ports_exchange_frames_over_a_veth_pair";
    in_own_process_through(&namespace.prefix(), name, || {
        let eal = start(&["net_af_packet0,iface=dw-a", "net_af_packet1,iface=dw-b"]);
        let pool = Mempool::new(eal, "pool", &MempoolOptions::default()).unwrap();
        let (a_port, mut a) = started(eal, "net_af_packet0", pool);
        let (_b_port, mut b) = started(eal, "net_af_packet1", pool);
        assert!(a_port.link().unwrap().up);
        assert_eq!(a.mtu(), 1_500);
        assert_ne!(a.mac(), b.mac());

        let sent: Vec<Vec<u8>> = (0..150u32).map(|i| frame(i, 60 + i as usize * 9)).collect();
        for chunk in sent.chunks(50) {
            let mut burst: Burst = chunk.iter().map(|bytes| filled(&mut a, bytes)).collect();
            assert_eq!(a.tx(&mut burst), chunk.len());
        }
        assert_eq!(receive(&mut b, sent.len()), sent);
    });
}

#[test]
fn af_xdp_ports_can_use_every_buffer_without_hugepages() {
    let name = "af_xdp_ports_can_use_every_buffer_without_hugepages";
    send_every_buffer_through_af_xdp(name, Hugepages::Off);
}

#[test]
fn af_xdp_ports_can_use_every_buffer_with_hugepages() {
    let name = "af_xdp_ports_can_use_every_buffer_with_hugepages";
    send_every_buffer_through_af_xdp(name, Hugepages::Auto);
}

/// Sends frames between two AF_XDP ports with the pool that a member would have. A pool without
/// caches hands out its buffers in turn, so each is used for sending or receiving several times.
fn send_every_buffer_through_af_xdp(test: &str, hugepages: Hugepages) {
    let namespace = Namespace::with_veths(&format!("dw-xdp-{hugepages:?}"), &[("dw-a", "dw-b")]);
    in_own_process_through(&namespace.prefix(), test, || {
        let devices = ["net_af_xdp0,iface=dw-a", "net_af_xdp1,iface=dw-b"];
        let parsed = devices.iter().map(|text| text.parse().unwrap()).collect();
        let eal = Eal::start(&EalConfig { hugepages, ..EalConfig::new(parsed, "vdev-test") });
        let eal = eal.unwrap();
        println!("hugepages: {}", eal.has_hugepages());
        let options = MempoolOptions { thread_cache: 0, ..af_xdp_pool(eal, devices) };
        let pool = Mempool::new(eal, "pool", &options).unwrap();
        let (_a_port, mut a) = started(eal, "net_af_xdp0", pool);
        let (_b_port, mut b) = started(eal, "net_af_xdp1", pool);
        for number in 0..2 * options.buffers {
            let sent = frame(number, if number % 100 == 0 { 1_514 } else { 60 });
            let mut burst: Burst = std::iter::once(filled(&mut a, &sent)).collect();
            assert_eq!(a.tx(&mut burst), 1);
            assert_eq!(receive(&mut b, 1), [sent], "frame {number}");
        }
        let jumbo = MempoolOptions { data_room_bytes: 4_096, ..options };
        assert_eq!(Mempool::new(eal, "jumbo", &jumbo).err(), Some(DpdkError::FrameExceedsPage));
    });
}

/// Returns the pool that the daemon would create for two AF_XDP ports.
#[cfg(not(asan))]
fn af_xdp_pool(eal: Eal, devices: [&str; 2]) -> MempoolOptions {
    use holdfast::config::{self, packet_memory::Demand};
    let ([a, b], dpdk) = (devices.map(|it| config::Port::new(it, 1)), config::Dpdk::default());
    let demand = Demand::new([&a, &b], None, &dpdk).unwrap();
    let free_mb = if eal.has_hugepages() { 64 } else { 0 };
    demand.layout(&demand.allocate(Path::new("/nowhere"), |_| free_mb)).pool
}

/// Returns a pool for two AF_XDP ports. The sanitizer's build does not include the daemon.
#[cfg(asan)]
fn af_xdp_pool(_: Eal, _: [&str; 2]) -> MempoolOptions {
    MempoolOptions { buffers: 12_287, fills_pages: true, ..MempoolOptions::default() }
}

/// The neighbour of the worker that decrypts a request has the SA for the reply.
#[test]
fn tap_port_delivers_replies_to_the_neighbour_of_the_sending_worker() {
    let namespace = Namespace::with_veths("dw-tap", &[]);
    let name = "tap_port_delivers_replies_to_the_neighbour_of_the_sending_worker";
    in_own_process_through(&namespace.prefix(), name, || {
        let eal = start(&["net_tap0,iface=dw-tap"]);
        let pool = Mempool::new(eal, "pool", &MempoolOptions::default()).unwrap();
        let options = PortOptions { queues: 4, rx_descriptors: 64, ..PortOptions::default() };
        let (_port, mut queues) =
            Port::open(eal, "net_tap0").unwrap().start(&options, pool).unwrap();
        assert!(succeeds(&["ip", "address", "add", "192.0.2.1/24", "dev", "dw-tap"]));
        assert!(succeeds(&["ip", "link", "set", "dw-tap", "arp", "off"]));
        let kernel = UdpSocket::bind("192.0.2.1:7").unwrap();
        for (port, sender) in (1000..).zip([0, 1, 2, 3, 0, 1, 2, 3]) {
            let (client, queue) = ([192, 0, 2, 2].into(), &mut queues[sender]);
            let request = udp_packet(client, port, [192, 0, 2, 1].into(), 7, b"request");
            let request = ethernet_frame(queue.mac(), MacAddr([2, 0, 0, 0, 0, 1]), &request);
            let mut burst: Burst = std::iter::once(filled(queue, &request)).collect();
            assert_eq!(queue.tx(&mut burst), 1);
            kernel.send_to(b"reply", (client, port)).unwrap();
            let deadline = Instant::now() + TIMEOUT;
            let receiver = (0..4).cycle().take_while(|_| Instant::now() < deadline).find(|at| {
                burst.clear();
                queues[*at].rx(&mut burst);
                burst.iter().any(|mbuf| mbuf.bytes().ends_with(b"reply"))
            });
            let spi = Spi::new(0x1000 + sender as u32).unwrap();
            let layout = holdfast_ipsec::WorkerLayout::new(3, false);
            assert_eq!(receiver, Some(spi.outbound_worker(layout) as usize));
        }
    });
}

#[test]
fn af_packet_port_sends_frames_queued_during_a_link_outage_only_with_qdisc_bypass() {
    let pairs = [("dw-a", "dw-b"), ("dw-c", "dw-d")];
    let namespace = Namespace::with_veths("dw-ring", &pairs);
    let name = "af_packet_port_sends_frames_queued_during_a_link_outage_only_with_qdisc_bypass";
    in_own_process_through(&namespace.prefix(), name, || {
        assert!(succeeds(&["tc", "qdisc", "add", "dev", "dw-a", "root", "pfifo"]), "a queue");
        let queued =
            "net_af_packet0,iface=dw-a".parse::<Device>().unwrap().through_qdisc().to_string();
        let far_ends = ["net_af_packet2,iface=dw-b", "net_af_packet3,iface=dw-d"];
        let eal = start(&[&queued, "net_af_packet1,iface=dw-c", far_ends[0], far_ends[1]]);
        let pool = Mempool::new(eal, "pool", &MempoolOptions::default()).unwrap();
        let [mut a, mut c, mut b, mut d] =
            [0, 1, 2, 3].map(|n| started(eal, &format!("net_af_packet{n}"), pool).1);
        let set_links = |state| {
            for end in ["dw-b", "dw-d"] {
                assert!(succeeds(&["ip", "link", "set", end, state]), "{end} {state}");
            }
        };
        let (stale, fresh) = (frame(1, 100), frame(2, 100));
        set_links("down");
        for port in [&mut a, &mut c] {
            let mut burst: Burst = std::iter::once(filled(port, &stale)).collect();
            assert_eq!(port.tx(&mut burst), 1, "taken, whatever becomes of it");
        }
        set_links("up");
        assert_eq!(first_to_arrive(&mut a, &mut b, &fresh), fresh, "behind a queue nothing waits");
        assert_eq!(first_to_arrive(&mut c, &mut d, &fresh), stale, "the driver's default: late");
    });
}

// ---- ports and frames ----------------------------------------------------------------------

/// Starts the EAL without hugepages, so that the test reserves no memory on the machine.
fn start(devices: &[&str]) -> Eal {
    let devices = devices.iter().map(|text| text.parse().unwrap()).collect();
    let config = EalConfig { hugepages: Hugepages::Off, ..EalConfig::new(devices, "vdev-test") };
    Eal::start(&config).unwrap()
}

fn one_port(device: &str) -> (Mempool, Port<Started>, QueuePair) {
    let eal = start(&[device]);
    let options = MempoolOptions { thread_cache: 0, ..MempoolOptions::default() };
    let pool = Mempool::new(eal, "pool", &options).unwrap();
    let name = device.split(',').next().unwrap_or(device);
    let (port, queue) = started(eal, name, pool);
    (pool, port, queue)
}

fn started(eal: Eal, name: &str, pool: Mempool) -> (Port<Started>, QueuePair) {
    let port = Port::open(eal, name).unwrap();
    let (port, mut queues) = port.start(&PortOptions::default(), pool).unwrap();
    (port, queues.remove(0))
}

fn filled(queue: &mut QueuePair, bytes: &[u8]) -> Mbuf {
    let mut mbuf = queue.alloc(bytes.len()).expect("the pool has a buffer");
    mbuf.bytes_mut().copy_from_slice(bytes);
    mbuf
}

/// Polls until `count` test frames have arrived or the timeout expires.
fn receive(queue: &mut QueuePair, count: usize) -> Vec<Vec<u8>> {
    let deadline = Instant::now() + TIMEOUT;
    let mut frames = Vec::new();
    while frames.len() < count && Instant::now() < deadline {
        let mut burst = Burst::new();
        queue.rx(&mut burst);
        let ours = burst.iter().filter(|mbuf| mbuf.bytes().get(12..14) == Some(&OUR_TYPE));
        frames.extend(ours.map(|mbuf| mbuf.bytes().to_vec()));
    }
    frames
}

/// Sends `bytes` repeatedly until a test frame arrives, and returns that frame.
fn first_to_arrive(from: &mut QueuePair, to: &mut QueuePair, bytes: &[u8]) -> Vec<u8> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        assert!(Instant::now() < deadline, "nothing arrives");
        let mut burst: Burst = std::iter::once(filled(from, bytes)).collect();
        from.tx(&mut burst);
        burst.clear();
        to.rx(&mut burst);
        let ours = burst.iter().find(|mbuf| mbuf.bytes().get(12..14) == Some(&OUR_TYPE));
        if let Some(mbuf) = ours {
            return mbuf.bytes().to_vec();
        }
    }
}

/// IEEE 802 local experimental Ethernet type.
const OUR_TYPE: [u8; 2] = [0x88, 0xb5];

/// Builds a broadcast frame of `len` bytes whose content is unique to `number`.
fn frame(number: u32, len: usize) -> Vec<u8> {
    let mut frame = vec![0xff; 6];
    frame.extend([2, 0, 0, 0, 0, 1]);
    frame.extend(OUR_TYPE);
    frame.extend(number.to_be_bytes());
    frame.extend((frame.len()..len).map(|i| (i as u32 ^ number) as u8));
    frame
}

/// Applies the same random operations to a DPDK mbuf and to a reference buffer, and compares the
/// results.
fn compare_with_model(pool: &Mempool, random: &mut Prng) {
    let bytes = frame(random.next_u64() as u32, 60 + draw(random, 1_400));
    let mut mbuf = pool.alloc(bytes.len()).unwrap();
    mbuf.bytes_mut().copy_from_slice(&bytes);
    let mut model = HeapBuf::with_room(&bytes, mbuf.headroom(), mbuf.tailroom());
    assert_eq!(mbuf.headroom(), HEADROOM);
    for _ in 0..draw(random, 12) {
        let n = draw(random, 300);
        match draw(random, 4) {
            0 => {
                assert_eq!(mbuf.prepend(n), model.prepend(n));
                mark(&mut mbuf, &mut model, n as u8);
            }
            1 => {
                assert_eq!(mbuf.append(n), model.append(n));
                mark(&mut mbuf, &mut model, n as u8);
            }
            2 => {
                mbuf.trim_front(n);
                model.trim_front(n);
            }
            _ => {
                mbuf.trim_back(n);
                model.trim_back(n);
            }
        }
        assert_eq!(mbuf.bytes(), model.bytes());
        assert_eq!((mbuf.headroom(), mbuf.tailroom()), (model.headroom(), model.tailroom()));
    }
}

/// Fills the mbuf and the reference buffer with `value`, because prepended and appended bytes are
/// unspecified.
fn mark(mbuf: &mut Mbuf, model: &mut HeapBuf, value: u8) {
    mbuf.bytes_mut().fill(value);
    model.bytes_mut().fill(value);
}

fn draw(random: &mut Prng, bound: u64) -> usize {
    random.below(bound) as usize
}

fn write_pcap(path: &Path, frames: &[Vec<u8>]) {
    let mut writer = PcapWriter::new(File::create(path).unwrap()).unwrap();
    for frame in frames {
        let packet = PcapPacket::new(Duration::ZERO, frame.len() as u32, frame).unwrap();
        writer.write_packet(&packet).unwrap();
    }
}

fn read_pcap(path: &Path) -> Vec<Vec<u8>> {
    let mut reader = PcapReader::new(File::open(path).unwrap()).unwrap();
    std::iter::from_fn(|| reader.next_packet().map(|packet| packet.unwrap().data().to_vec()))
        .collect()
}
