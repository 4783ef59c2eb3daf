//! Packets that arrive at the workers of their SAs, on a mock NIC with RSS.

use crate::common::{TIMEOUT, TestPlan, TestSetup};
use crate::{change_settings, start_first_wrapped};
use holdfast_testbed::mock_nic::{Fault, MockNic};
use holdfast_testbed::peer::Connection;
use holdfast_testbed::topology::{CLIENT_INNER, CLIENT_INNER_V6, COMMON, ECHO_PORT};
use std::io;
use std::net::UdpSocket;
use std::time::Duration;

const INSIDE: &str = "net_af_packet1";
/// The number of flows in a trial. A NIC that ignored the key would misdirect about half of them.
const FLOWS: u64 = 32;

/// Returns the packets that the first member has encrypted, and those that it has handed off.
fn counters(setup: &TestSetup) -> [u64; 2] {
    let answer = setup.cluster.run_cli(1, &["counters"]).expect("counters");
    ["sealed", "handed_off"].map(|name| {
        let mut rows = answer["counters"].as_array().into_iter().flatten();
        rows.find(|row| row["name"] == name).and_then(|row| row["value"].as_u64()).unwrap_or(0)
    })
}

fn echo_on_new_flows() -> io::Result<()> {
    for _ in 0..FLOWS {
        let socket = UdpSocket::bind((CLIENT_INNER, 0))?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.send_to(b"steered", (COMMON, ECHO_PORT))?;
        socket.recv(&mut [0; 16])?;
    }
    Ok(())
}

fn pass_without_handoff(setup: &TestSetup) -> bool {
    let [sealed, handed_off] = counters(setup);
    let thread = setup.testbed.topology.client.spawn("echo", echo_on_new_flows);
    if thread.expect("a thread").join().expect("no panic").flatten().is_err() {
        return false;
    }

    setup.wait_for("the replies in the counters", |it| counters(it)[0] >= sealed + FLOWS);
    counters(setup)[1] == handed_off
}

fn expect_no_handoffs(setup: &mut TestSetup) {
    let owner = setup.cluster.wait_until_warm(TIMEOUT).expect("an owner");
    if owner != 1 {
        setup.ask_to_hand_over(owner, 1);
    }

    setup.wait_for("flows without a hand-off", |setup| {
        let is_steered = pass_without_handoff(setup);
        // A member with one worker may have chosen the SPI, and a new owner moves no SA at first.
        if !is_steered {
            let _refused_during_another = setup.client.rekey_child();
        }
        is_steered
    });
}

#[test]
fn replies_to_a_pool_address_reach_their_worker_also_after_the_nic_was_reset() {
    let connection_settings = format!("vips = {CLIENT_INNER}");
    let plan = TestPlan {
        connection: Connection { connection_settings, ..Connection::default() },
        settings: format!("[[pool]]\nname = 'one'\naddresses = ['{CLIENT_INNER}/32']"),
        ..TestPlan::default()
    };
    let mut nic = None;
    let setup = plan.build_with(|cluster, testbed| {
        let fixed = format!("remote_ts = [\"{CLIENT_INNER}/32\", \"{CLIENT_INNER_V6}/128\"]");
        (1..=3).try_for_each(|it| change_settings(cluster, it, &[(&fixed, "pool = 'one'")]))?;
        let two_workers =
            [(",iface=", ",qpairs=2,iface="), ("side]\ndevice", "side]\nqueues = 2\ndevice")];
        change_settings(cluster, 1, &two_workers)?;

        let nic = nic.insert(MockNic::build(&testbed.dir("nic"))?);
        start_first_wrapped(cluster, testbed, &nic.wrapper())
    });
    let (mut setup, nic) = (setup.unwrap(), nic.unwrap());
    setup.connect_all().unwrap();
    expect_no_handoffs(&mut setup);

    nic.inject(INSIDE, Fault::Reset).unwrap();
    setup.wait_for("the repair", |_| nic.starts(INSIDE) == 2);
    expect_no_handoffs(&mut setup);
}
