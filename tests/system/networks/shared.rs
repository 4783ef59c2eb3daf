//! Traffic through interfaces that are shared with the kernel, and through one port for both sides.

use crate::af_xdp::expect_large_packets;
use crate::common::{TIMEOUT, TestPlan};
use crate::{PORTS, change_settings};
use holdfast_testbed::member::Driver;

/// Member 1 shares one interface with two workers, and has the `driver` of an earlier release. Member 2
/// shares two interfaces, and member 3 has one DPDK port. All are on one segment.
#[test]
fn shared_interfaces_and_single_ports_serve_and_fail_over() {
    let plan = TestPlan { large_file_bytes: 2 << 20, ..TestPlan::default() };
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
    }

    setup.cluster.kill(1).expect("the owner runs");
    setup.cluster.reap(1).expect("the killed member is reaped");
    let links =
        setup.testbed.topology.member(1).and_then(|it| it.run(&["ip", "link"])).expect("links");
    assert!(!links.contains("holdfast-host"), "{links}");
    setup.wait_for_new_owner(1);
    setup.expect_traffic();
}
