//! Traffic through interfaces that are shared with the kernel, and through one port for both sides.

use crate::af_xdp::expect_large_packets;
use crate::common::{TIMEOUT, TestPlan, TestSetup};
use crate::{PORTS, change_settings};
use holdfast_packet::{MacAddr, frame};
use holdfast_testbed::member::Driver;
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::topology::{CLIENT_OUTER, COMMON, member_outside_mac};

const DOWNLOAD_BYTES: u64 = 2 << 20;

const SEND_FRAME: &str = "import socket, sys
socket.socket(socket.AF_PACKET, socket.SOCK_RAW).sendto(bytes(map(int, sys.argv[1:])), ('outside', 0))";

/// Sends what a member's kernel would send for a masqueraded host that connects to the client. From then
/// on, the client's packets reach the daemon only because of their SPIs.
fn share_ike_flows(machine: &Namespace, member: u8) {
    for port in [500, 4_500] {
        let keepalive = frame::udp_packet(COMMON, port, CLIENT_OUTER, port, &[0xff]);
        let own = MacAddr(member_outside_mac(member));
        let frame = frame::ethernet_frame(own, own, &keepalive);

        let bytes = Vec::from_iter(frame.iter().map(u8::to_string));
        let mut command = vec!["python3", "-Sc", SEND_FRAME];
        command.extend(bytes.iter().map(String::as_str));
        machine.run(&command).expect("the frame leaves");
    }
}

/// Rekeys the Child SA, which needs the client's IKE request to reach the owner.
fn expect_rekey(setup: &TestSetup) {
    let inbound_spis = |setup: &TestSetup| {
        let list = setup.client.list().expect("swanctl lists");
        let lines = list.lines().filter_map(|it| it.trim().strip_prefix("in "));
        Vec::from_iter(lines.filter_map(|it| Some(it.split_whitespace().next()?.to_owned())))
    };

    let before = inbound_spis(setup);
    setup.client.rekey_child().expect("a rekey starts");
    setup.wait_for("a new Child SA", |it| inbound_spis(it).iter().any(|spi| !before.contains(spi)));
}

/// Checks that the packets of a member's download have arrived at the workers that have their SAs.
fn expect_few_handoffs(setup: &TestSetup, member: u8) {
    let counter = |name: &str| {
        let answer = setup.cluster.run_cli(member, &["counters"]).expect("counters");
        let mut rows = answer["counters"].as_array().into_iter().flatten();
        rows.find(|row| row["name"] == name).and_then(|row| row["value"].as_u64()).unwrap_or(0)
    };

    setup.wait_for("the download in the counters", |_| counter("sealed") >= DOWNLOAD_BYTES / 1_500);
    let (handed_off, packets) = (counter("handed_off"), counter("opened") + counter("sealed"));
    assert!(100 * handed_off < 2 * packets, "{handed_off} of {packets} packets");
}

/// Member 1 shares one interface with two workers, and has the `driver` of an earlier release. Member 2
/// shares two interfaces, and member 3 has one DPDK port. All are on one segment.
#[test]
fn shared_interfaces_and_single_ports_serve_and_fail_over() {
    let plan = TestPlan { large_file_bytes: DOWNLOAD_BYTES, ..TestPlan::default() };
    let setup = plan.build_with(|cluster, testbed| {
        let topology = &testbed.topology;
        let ends = (1..=topology.targets.len()).map(|number| format!("t{number}-in"));
        for end in ends.chain(["m2-in".to_owned()]) {
            topology.bridges.ip_batch(&format!("link set {end} master outside\n"))?;
        }
        topology.member(1)?.ip_batch("addr add 198.51.100.201/24 dev outside\n")?;
        topology.member(2)?.run(&["sysctl", "-qw", "net.ipv4.conf.all.arp_ignore=1"])?;
        topology.member(2)?.ip_batch(
            "addr add 198.51.100.202/24 dev outside\naddr add 192.0.2.202/24 dev inside\n",
        )?;
        let inside = format!("[inside]\ndevice = \"{}", PORTS[1]);
        let first = "outside\"\nqueues = 2\naddress = \"198.51.100.201\"\ndriver = \"af_xdp\"";
        change_settings(cluster, 1, &[(PORTS[0], first), (&inside, "")])?;
        let second =
            ["outside\"\naddress = \"198.51.100.202\"", "inside\"\naddress = \"192.0.2.202\""];
        crate::change_ports(cluster, 2, second)?;
        change_settings(cluster, 3, &[(&inside, "")])?;
        cluster.set_driver(Driver::AfPacket);
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    let owner = setup.cluster.wait_for_owner(TIMEOUT).expect("an owner");
    setup.wait_for("healthy members", |it| {
        it.cluster.status(owner).is_ok_and(|status| status.all_healthy())
    });
    for member in [1, 2] {
        share_ike_flows(setup.testbed.topology.member(member).expect("a member"), member);
    }
    setup.connect_all().expect("the tunnel comes up");
    for member in [3, 2, 1] {
        let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
        if owner != member {
            setup.ask_to_hand_over(owner, member);
        }
        let topology = &setup.testbed.topology;
        let link = topology.member(member).and_then(|it| it.run(&["ip", "link"])).expect("links");
        assert!(!link.contains("xdp"), "{link}");
        if member != 3 {
            for target in &topology.targets {
                target
                    .run(&["ethtool", "-K", "inside", "tso", "on", "gso", "on"])
                    .expect("offloads");
            }
            expect_large_packets(&setup);
        }
        let download = setup.testbed.start_download().expect("the download starts");
        setup.wait_for("the end of the download", |_| download.is_done());
        let download = download.finish().expect("a download");
        assert_eq!((download.failure, &download.sha256), (None, &setup.testbed.content.sha256));
        assert_eq!(setup.dropped(member, "cut_by_port"), 0);
        match member {
            1 => expect_few_handoffs(&setup, member),
            2 => expect_rekey(&setup),
            _ => {}
        }
    }

    setup.cluster.kill(1).expect("the owner runs");
    setup.cluster.reap(1).expect("the killed member is reaped");
    let links =
        setup.testbed.topology.member(1).and_then(|it| it.run(&["ip", "link"])).expect("links");
    assert!(!links.contains("holdfast-host"), "{links}");
    setup.wait_for_new_owner(1);
    setup.expect_traffic();
}
