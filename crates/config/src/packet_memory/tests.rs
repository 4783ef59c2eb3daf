use super::*;
use std::fs;

const NICS: [&str; 2] = ["0000:41:00.0", "0000:c1:00.0"];
const VIRTUAL: [&str; 2] = ["net_null0", "net_null1"];

/// Returns the DPDK options of a configuration file that has PCI NICs and no `[dpdk]` section.
fn automatic() -> Dpdk {
    Dpdk { memory_mb: None, rx_descriptors: None, tx_descriptors: None, ..Default::default() }
}

fn demand<'a>(devices: [&str; 2], workers: u16, dpdk: &'a Dpdk) -> Demand<'a> {
    let [outside, inside] = devices.map(|device| Port::new(device, workers));
    Demand::new([&outside, &inside], None, dpdk).unwrap()
}

/// Returns the packet memory allocation and its division into pools on a machine with one NUMA
/// node.
fn with_free(demand: &Demand<'_>, free_mb: u32) -> (Allocation, Layout) {
    let allocation = demand.allocate(Path::new("/nowhere"), |_| free_mb);
    let layout = demand.layout(&allocation);
    (allocation, layout)
}

fn put(root: &Path, file: &str, text: &str) {
    let file = root.join(file);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, text).unwrap();
}

/// Returns a fake sysfs tree with CPUs 0 to 3 on NUMA node 0, CPUs 4 to 7 on node 1, and the NICs
/// on `nodes`.
fn two_nodes(nodes: [u16; 2]) -> tempfile::TempDir {
    let machine = tempfile::tempdir().unwrap();
    for (node, cpus) in [(0, "0-3\n"), (1, "4-7\n")] {
        put(machine.path(), &format!("sys/devices/system/node/node{node}/cpulist"), cpus);
        fs::create_dir_all(machine.path().join(topology::hugepages_directory(Some(node)))).unwrap();
    }
    for (nic, node) in NICS.into_iter().zip(nodes) {
        put(machine.path(), &format!("sys/bus/pci/devices/{nic}/numa_node"), &format!("{node}\n"));
    }
    machine
}

fn allocate(demand: &Demand<'_>, root: &Path, free_mb: [u32; 2]) -> Allocation {
    demand
        .allocate(root, |node| node.map_or(free_mb.iter().sum(), |node| free_mb[usize::from(node)]))
}

#[test]
fn automatic_dpdk_memory_provides_full_nic_rings_and_buffers_for_waiting_packets() {
    let dpdk = automatic();
    for workers in [1, 2, 8, 32] {
        for mtu in [None, Some(9_000)] {
            let demand = Demand { mtu, ..demand(NICS, workers, &dpdk) };
            let (allocation, layout) = with_free(&demand, u32::MAX);
            assert_eq!(demand.rings(layout.halvings), [4_096, 2_048]);
            assert!(layout.held >= demand.held_wanted(), "{workers} {layout:?}");
            let in_rings = 2 * (4_096 + 2_048);
            let in_2_ms = if workers == 1 { 0 } else { demand.peak_pps().unwrap() as usize / 500 };
            assert!(layout.handoff * 2 / 3 >= in_2_ms, "{workers} {layout:?}");
            let each = in_rings + layout.held + layout.handoff;
            assert!(layout.pool.buffers as usize > each * usize::from(workers));
            let bytes = layout.pool.memory_bytes() + layout.long.memory_bytes();
            assert!(bytes + (64 << 20) <= u64::from(allocation.memory_mb) << 20);
        }
    }
    let sizes = [1, 2, 8, 32].map(|workers| demand(NICS, workers, &dpdk).ideal_mb());
    assert_eq!(sizes, [340, 644, 2_382, 3_398], "the table in docs/install.md");
}

#[test]
fn buffers_for_waiting_packets_scale_with_packet_rate_and_commit_time() {
    let dpdk = Dpdk { peak_pps_per_worker: Some(4_000_000), commit_time_ms: 10, ..automatic() };
    let demand = demand(VIRTUAL, 1, &dpdk);
    assert_eq!(demand.held_wanted(), 4_000 * 70 / 4 * 5);
    assert_eq!(demand.covered_pps(300_000), [2_400_000, 3_428_571]);
    assert!(with_free(&demand, u32::MAX).1.held >= demand.held_wanted());
}

#[test]
fn automatic_memory_holds_100000_packets_a_second_of_one_sa_while_a_majority_stalls() {
    let dpdk = automatic();
    for (devices, free_mb, memory_mb) in
        [(VIRTUAL, 0, 97), (VIRTUAL, 4_096, 64), (NICS, 4_096, 340)]
    {
        let demand = demand(devices, 1, &dpdk);
        let (allocation, layout) = with_free(&demand, free_mb);
        assert!(demand.covered_pps(layout.held)[0] >= 100_000, "{layout:?}");
        assert_eq!(allocation.memory_mb, memory_mb);
    }
}

#[test]
fn hugepages_reserved_for_the_earlier_default_packet_memory_still_suffice() {
    for dpdk in [automatic(), Dpdk { memory_mb: Some(64), ..automatic() }] {
        for (workers, rings, held_min) in
            [(1, [2_048, 1_024], 7_809), (2, [512, 512], 1_665), (4, [512, 512], 1_024)]
        {
            let demand = demand(NICS, workers, &dpdk);
            demand.check().unwrap();
            let (allocation, layout) = with_free(&demand, 64);
            assert_eq!(allocation, Allocation { memory_mb: 64, pages: Pages::Huge });
            assert_eq!(demand.rings(layout.halvings), rings, "{workers}");
            assert!(layout.held >= held_min, "{layout:?}");
            assert!(layout.pool.memory_bytes() + layout.long.memory_bytes() <= 48 << 20);
        }
    }
}

#[test]
fn explicit_packet_memory_sizes_are_kept_or_rejected_if_too_small() {
    let dpdk = Dpdk { memory_mb: Some(64), rx_descriptors: Some(4_096), ..automatic() };
    let one = demand(NICS, 1, &dpdk);
    let (allocation, layout) = with_free(&one, 4_096);
    assert_eq!((allocation.memory_mb, one.rings(layout.halvings)), (64, [4_096, 512]));
    assert_eq!(with_free(&one, 62).0, Allocation { memory_mb: 64, pages: Pages::Small });
    let error = demand(NICS, 2, &dpdk).check();
    assert!(matches!(error, Err(TooLittleMemory { memory_mb: 64, .. })), "{error:?}");
}

#[test]
fn packet_memory_is_an_eighth_of_a_small_machines_ram_unless_a_packet_rate_is_set() {
    let machine = tempfile::tempdir().unwrap();
    let wanted = |ram_mb: u32, dpdk: &Dpdk| {
        put(machine.path(), "proc/meminfo", &format!("MemTotal:   {} kB\n", ram_mb << 10));
        demand(NICS, 2, dpdk).wanted_mb(machine.path())
    };
    assert_eq!([256, 1_024].map(|ram_mb| wanted(ram_mb, &automatic())), [64, 128]);
    assert_eq!(wanted(1_024, &Dpdk { peak_pps_per_worker: Some(2_000_000), ..automatic() }), 512);
}

#[test]
fn dpdk_memory_that_nic_queues_do_not_need_becomes_buffers_for_waiting_packets() {
    let held = |memory_mb, free_mb, devices| {
        let dpdk = Dpdk { memory_mb: Some(memory_mb), ..Default::default() };
        with_free(&demand(devices, 1, &dpdk), free_mb).1.held
    };
    assert_eq!([16, 64, 128].map(|memory_mb| held(memory_mb, 0, VIRTUAL)), [1_024, 7_808, 16_384]);
    assert!(held(64, 64, VIRTUAL) > 16_000, "a buffer in hugepages is charged its real size");
    assert_eq!(held(16_384, 16_384, VIRTUAL), HELD_PACKETS_MAX);
    assert_eq!(held(8_192, 8_192, ["net_af_xdp0,iface=a", "net_af_xdp1,iface=b"]), 16_384);
}

#[test]
fn extra_mbufs_taken_by_a_driver_reduce_the_buffers_for_waiting_packets() {
    let dpdk = automatic();
    let demand = demand(NICS, 1, &dpdk);
    let held = |taken| demand.held(0, 30_000, taken);
    assert_eq!([held(2 * 4_096), held(4 * 4_096) + 2 * 4_096], [held(0); 2]);
}

#[test]
fn the_default_packet_memory_suffices_for_af_xdp_and_for_jumbo_frames() {
    let dpdk = Dpdk::default();
    let xdp = demand(["net_af_xdp0,iface=a", "net_af_xdp1,iface=b"], 1, &dpdk);
    xdp.check().unwrap();
    assert!((2 * 4_096 + 1_024..12_288).contains(&xdp.buffers_min()));
    let three_ports = Demand { devices: vec![xdp.devices[0].clone(); 3], ..xdp };
    assert_eq!([xdp.needed_mb(), three_ports.needed_mb()], [44, 60]);
    let bonded = Dpdk { devices: vec!["net_af_xdp0,iface=a".to_owned()], ..Dpdk::default() };
    let bonded = demand(["net_bonding0,member=net_af_xdp0", "net_null0"], 1, &bonded);
    assert!(bonded.pool(1).fills_pages && !demand(VIRTUAL, 1, &dpdk).pool(1).fills_pages);
    let jumbo = Demand { mtu: Some(9_000), ..demand(VIRTUAL, 1, &dpdk) };
    jumbo.check().unwrap();
    let (_, layout) = with_free(&jumbo, 64);
    assert_eq!((layout.pool.data_room_bytes, layout.long.buffers), (9 << 10, 128 + 512));
    assert_eq!(demand(VIRTUAL, 2, &dpdk).long_pool(0).buffers, 256);
    assert_eq!(
        [1, 16].map(|workers| demand(VIRTUAL, workers, &dpdk).buffers_min()),
        [4_095, 65_535]
    );
}

#[test]
fn virtual_dpdk_port_beside_a_pci_nic_keeps_small_descriptor_rings() {
    let dpdk = automatic();
    let demand = demand([NICS[0], VIRTUAL[0]], 1, &dpdk);
    let rings: Vec<_> = demand.devices.iter().map(|device| demand.rings_of(device, 0)).collect();
    assert_eq!(rings, [[4_096, 2_048], [512, 512]]);
}

#[test]
fn each_default_worker_of_a_shared_interface_holds_as_much_as_a_single_one() {
    let dpdk = automatic();
    for workers in [1, 2, crate::DEFAULT_QUEUES_MAX] {
        let (_, layout) = with_free(&demand(["eth0"; 2], workers, &dpdk), 0);
        assert!(layout.held as u64 >= HOLDING_VIRTUAL, "{workers}: {}", layout.held);
    }
}

#[test]
fn packet_memory_is_taken_on_the_numa_node_of_the_nics() {
    let (machine, dpdk) = (two_nodes([1, 1]), automatic());
    let (root, one) = (machine.path(), demand(NICS, 1, &dpdk));
    let ideal_mb = one.ideal_mb();
    assert_eq!(one.reservations(root), [(Some(1), ideal_mb)]);
    assert_eq!(allocate(&one, root, [4_096, 4_096]).pages, Pages::Near(vec![(1, ideal_mb)]));
    // The kernel has divided a reservation for the whole machine between the nodes.
    assert_eq!(allocate(&one, root, [32, 32]).pages, Pages::Near(vec![(1, 32)]));
    let four = demand(NICS, 4, &dpdk);
    assert_eq!(allocate(&four, root, [32, 32]), Allocation { memory_mb: 64, pages: Pages::Far(1) });
}

#[test]
fn with_nics_on_two_numa_nodes_the_mbuf_pools_are_on_the_workers_node() {
    let machine = two_nodes([0, 1]);
    for (cpus, [home, other]) in [(vec![], [0, 1]), (vec![5], [1, 0])] {
        let dpdk = Dpdk { cpus, memory_mb: Some(256), ..automatic() };
        let demand = demand(NICS, 1, &dpdk);
        assert_eq!(demand.reservations(machine.path()), [(Some(home), 224), (Some(other), 32)]);
        let pages = allocate(&demand, machine.path(), [224, 224]).pages;
        assert_eq!(pages, Pages::Near(vec![(home, 224), (other, 32)]));
    }
}
