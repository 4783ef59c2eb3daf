//! Traffic through members whose ports use `net_af_xdp`. `HOLDFAST_DRIVER=af_xdp` runs the other
//! tests with that driver too.

use crate::common::{TIMEOUT, TestPlan, TestSetup, assert_wire_invariants};
use holdfast_testbed::member::Driver;
use holdfast_testbed::topology::{CLIENT_INNER, COMMON, ECHO_PORT};
use std::io;
use std::net::UdpSocket;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// The load during a switchover: this many datagrams from a target, after each pause.
const LOAD: (usize, Duration) = (40, Duration::from_millis(2));

/// Waits for the echo of a datagram that fills a frame, and of one that travels in fragments.
pub(crate) fn expect_large_packets(setup: &TestSetup) {
    for len in [1_350, 2_000] {
        let echo = move || -> io::Result<bool> {
            let socket = UdpSocket::bind((CLIENT_INNER, 0))?;
            socket.set_read_timeout(Some(Duration::from_secs(1)))?;
            let (sent, mut received) = (Vec::from_iter((0..len).map(|at| at as u8)), [0; 4_096]);
            socket.send_to(&sent, (COMMON, ECHO_PORT))?;
            Ok(socket.recv(&mut received).is_ok_and(|len| received[..len] == sent))
        };
        setup.wait_for("the echo of a large datagram", |setup| {
            let thread = setup.testbed.topology.client.spawn("echo", echo).expect("a thread");
            thread.join().expect("no panic").flatten().expect("a socket")
        });
    }
}

fn switch_over_under_load(setup: &TestSetup, from: u8, to: u8) {
    let (running, stopped) = channel::<()>();
    let send = move || -> io::Result<()> {
        let (socket, (burst, pause)) = (UdpSocket::bind((COMMON, 0))?, LOAD);
        while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            (0..burst).try_for_each(|_| socket.send_to(&[0; 100], (CLIENT_INNER, 9)).map(drop))?;
        }
        Ok(())
    };
    let target = setup.testbed.topology.target(1).expect("a target");
    let load = target.spawn("load", send).expect("a thread");
    setup.ask_to_hand_over(from, to);
    drop(running);
    load.join().expect("no panic").flatten().expect("the load is sent");
}

#[test]
fn download_over_af_xdp_survives_switchovers_under_load_and_a_failover() {
    let plan = TestPlan {
        captured: true,
        large_file_bytes: 6 << 20,
        limit_bytes_per_s: 1 << 20,
        ..TestPlan::default()
    };
    let setup = plan.build_with(|cluster, testbed| {
        cluster.set_driver(Driver::AfXdp);
        cluster.change_settings(|it| it.replace("[dpdk]\n", "[dpdk]\nhugepages = \"off\"\n"))?;
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    let member = setup.testbed.topology.member(1).expect("a member");
    let link = member.run(&["ip", "link", "show", "inside"]).expect("a link");
    assert!(link.contains("xdp"), "{link}");
    setup.connect_all().expect("the tunnel comes up");
    expect_large_packets(&setup);

    let first = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    let download = setup.testbed.start_download().expect("the download starts");
    setup.wait_for("the first bytes", |_| download.bytes() > 0);
    setup.cluster.kill(first).expect("the owner runs");
    setup.cluster.reap(first).expect("the killed member is reaped");
    setup.wait_for_new_owner(first);
    // The killed process has left its XDP programs on the interfaces.
    setup.cluster.start(&setup.testbed, first).expect("the member starts");
    for _ in 0..3 {
        let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
        switch_over_under_load(&setup, owner, owner % 3 + 1);
        expect_large_packets(&setup);
        setup.expect_traffic();
    }

    setup.wait_for("the end of the download", |_| download.is_done());
    let download = download.finish().expect("a download");
    assert_eq!((download.failure, &download.sha256), (None, &setup.testbed.content.sha256));
    assert_wire_invariants(&setup.captured().outside().expect("captures are readable"));
}
