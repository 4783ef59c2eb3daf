//! End-to-end tests of a second failover to a third node (claim 2), and of the replication of SA
//! records before a failure (claim 3).

use super::{
    REESTABLISH, c1, expect_complete_download, expect_one_record_for_each_sa, names, plan,
};
use crate::common::{TestPlan, TestSetup, assert_wire_invariants};
use holdfast_testbed::links::{FinishedLinkCaptures, Network};
use holdfast_testbed::packet_filter::{FilterDirection, add_drop_rule, remove_rules};
use holdfast_testbed::peer::{CLIENT_IDENTITY, PRE_SHARED_KEY};
use holdfast_testbed::time::Timestamp;
use holdfast_testbed::topology::{RAFT_PORT, Size, management_address};
use holdfast_testbed::wire::Sender;
use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::time::Duration;

#[test]
fn claim_02_third_member_reestablishes_tunnels_after_a_second_failover() {
    // Three full members and two witnesses, so that two members may be down at the same time.
    let plan = TestPlan {
        size: Size { members: 5, targets: 2 },
        witnesses: vec![4, 5],
        clients: 3,
        large_file_bytes: 8 << 20,
        limit_bytes_per_s: 768 << 10,
        ..plan()
    };
    let mut setup = plan.build().expect("the testbed starts");
    for number in [1, 2] {
        setup.swan(number).initiate().expect("the tunnel comes up");
    }
    let (d1, _) = setup.owner();
    // Before any failure, every other distributor can read the records, not only the next owner.
    let given = setup.wait_until_current(d1);
    expect_one_record_for_each_sa(&setup, d1, &given);
    let before = setup.stored_ike_sas(&[1, 2]);
    let download = c1(&setup);

    // The backup dies in the middle of its takeover, and the third member continues from where it
    // stopped.
    let first = setup.fail_over_from(d1);
    let second = setup.fail_over_from(first.to);
    let d3 = second.to;
    assert!(d3 != d1 && d3 != first.to);
    setup.wait_until_reestablished(&before);

    // The first two members return as backups. Then one SA is rekeyed and another is created.
    setup.power_on(d1);
    setup.power_on(first.to);
    setup.wait_until_current(d3);
    let old = setup.running_sas(d3);
    setup.swan(2).rekey_child().expect("a rekey starts");
    setup.wait_for("the rekey", |setup| !old.is_subset(&setup.running_sas(d3)));
    setup.swan(3).initiate().expect("the third client connects");
    let given = setup.wait_until_current(d3);
    assert_eq!(given.connections(), names(&["bed", "client2", "client3"]));
    expect_one_record_for_each_sa(&setup, d3, &given);

    // One of them restarts the SAs that were created and rekeyed on the third member.
    let before = setup.stored_ike_sas(&[1, 2, 3]);
    let third = setup.fail_over_from(d3);
    setup.wait_until_reestablished(&before);
    expect_complete_download(&setup, download);
    for number in [1, 2, 3] {
        setup.expect_traffic_of(number);
    }
    let links = setup.captured();
    let outside = links.outside().expect("captures");
    third.expect_restarted(&outside, &[1, 2, 3]);
    third.expect_routed(&links, 1, 5);
    assert_wire_invariants(&outside);
    let owners: Vec<u8> = outside.ownership().iter().map(|change| change.member).collect();
    assert_eq!(owners, [d1, first.to, d3, third.to], "one owner after the other");
}

/// An nftables match for 20% of packets, used to drop part of a cluster member's management
/// traffic.
const LOSS: &str = "numgen random mod 100 < 20";

#[test]
fn claim_03_sa_records_are_replicated_to_standbys_before_a_failure() {
    let plan = TestPlan { clients: 2, settings: REESTABLISH.to_owned(), ..plan() };
    let mut setup = plan.build().expect("the testbed starts");
    setup.client.initiate().expect("the tunnel comes up");
    let (d1, _) = setup.owner();
    setup.wait_until_current(d1);
    let standbys: Vec<u8> = (1..=3).filter(|member| *member != d1).collect();
    let [backup, deaf] = standbys[..] else { panic!("three members") };

    // Control: a member that is cut off from the owner learns nothing about new SAs.
    let host = setup.testbed.topology.member(deaf).expect("a member");
    add_drop_rule(host, "deaf", FilterDirection::In, "iifname mgmt").expect("a drop rule");
    add_drop_rule(host, "deaf", FilterDirection::Out, "oifname mgmt").expect("a drop rule");
    let quiet = (Timestamp::now(), Timestamp::now().plus_ms(300));
    setup.wait_for("a quiet while", |_| Timestamp::now() > quiet.1);
    let created = Timestamp::now();
    setup.swan(2).initiate().expect("the second client connects");
    let known_to = |setup: &TestSetup, member| {
        setup.store(member).is_ok_and(|store| store.connections().contains("client2"))
    };
    setup.wait_for("the backup to have it", |setup| known_to(setup, backup));
    let known = Timestamp::now();
    assert!(!known_to(&setup, deaf), "nothing reached the partitioned member");
    let host = setup.testbed.topology.member(deaf).expect("a member");
    remove_rules(host, "deaf").expect("the drop rules are removed");
    // The member catches up when it is reconnected.
    setup.wait_until_current(d1);
    assert!(known_to(&setup, deaf));

    assert_standby_stays_current_under_loss(&mut setup, d1, deaf);
    assert_client_without_certificate_is_refused(&setup, d1);

    // Cut the owner off first, so that it can transmit nothing more, and then power it off.
    let before = setup.stored_ike_sas(&[1, 2]);
    let host = setup.testbed.topology.member(d1).expect("a member");
    add_drop_rule(host, "last", FilterDirection::Out, "oifname mgmt").expect("a drop rule");
    let takeover = setup.fail_over_from(d1);
    setup.wait_until_reestablished(&before);
    for number in [1, 2] {
        setup.expect_traffic_of(number);
    }
    let links = setup.captured();
    let outside = links.outside().expect("captures");
    takeover.expect_restarted(&outside, &[1, 2]);
    assert_wire_invariants(&outside);
    assert_frames_grow_when_an_sa_is_created(&links, (d1, backup), quiet, (created, known));
    assert_management_traffic_is_encrypted(&links, d1);
}

/// Checks that a standby stays current when a fifth of its management traffic is lost while SAs are
/// created, rekeyed and deleted.
fn assert_standby_stays_current_under_loss(setup: &mut TestSetup, owner: u8, lossy: u8) {
    let host = setup.testbed.topology.member(lossy).expect("a member");
    add_drop_rule(host, "lossy", FilterDirection::In, &format!("iifname mgmt {LOSS}"))
        .expect("a drop rule");
    add_drop_rule(host, "lossy", FilterDirection::Out, &format!("oifname mgmt {LOSS}"))
        .expect("a drop rule");
    setup.swan(2).terminate().expect("a DELETE is answered");
    setup.swan(2).initiate().expect("the client connects");
    let old = setup.running_sas(owner);
    setup.swan(1).rekey_child().expect("a rekey starts");
    setup.wait_for("the rekey", |setup| !old.is_subset(&setup.running_sas(owner)));
    let changed = Timestamp::now();
    setup.wait_until_current(owner);
    println!("equal {:.0} ms after the last change", Timestamp::now().ms_since(changed));
    remove_rules(setup.testbed.topology.member(lossy).expect("a member"), "lossy")
        .expect("the drop rules are removed");
    assert_eq!(setup.owner().0, owner, "no false takeover");
}

/// Asserts that a client without a cluster certificate is refused, and that the refusal is counted
/// with its reason.
fn assert_client_without_certificate_is_refused(setup: &TestSetup, owner: u8) {
    let to = SocketAddrV4::new(management_address(owner), RAFT_PORT);
    let target = setup.testbed.topology.target(1).expect("a target");
    let hostile_host = target.spawn("stranger", move || {
        let mut stream = TcpStream::connect(to)?;
        stream.set_read_timeout(Some(Duration::from_secs(10)))?;
        stream.write_all(b"give me the records\r\n\r\n")?;
        let mut answer = Vec::new();
        // A TCP reset also counts as a refusal.
        let _ = stream.read_to_end(&mut answer);
        Ok::<_, std::io::Error>(answer)
    });
    let answer =
        hostile_host.expect("a thread").join().expect("no panic").expect("in the namespace");
    assert!(answer.expect("it listens").len() < 64, "no more than an alert");
    setup.wait_for("the refusal to be counted", |setup| {
        let Ok(status) = setup.cluster.run_cli(owner, &["cluster", "status"]) else { return false };
        status["refusals"].to_string().contains("tls_malformed")
    });
}

/// Returns the size of the largest frame from one cluster member to another in a time range.
fn largest_frame(
    links: &FinishedLinkCaptures,
    (from, to): (u8, u8),
    (begin, end): (Timestamp, Timestamp),
) -> usize {
    let to = management_address(to);
    let frames =
        links.frames_between(Network::Management, Sender::Member(from), to).expect("frames");
    let within = frames.iter().filter(|(at, _)| *at >= begin && *at <= end);
    within.map(|(_, length)| *length).max().unwrap_or(0)
}

fn assert_frames_grow_when_an_sa_is_created(
    links: &FinishedLinkCaptures,
    pair: (u8, u8),
    quiet: (Timestamp, Timestamp),
    making: (Timestamp, Timestamp),
) {
    let (quiet, making) = (largest_frame(links, pair, quiet), largest_frame(links, pair, making));
    println!("largest frame {quiet} octets in quiet, {making} while an SA is made");
    assert!(making > quiet, "the record of an SA is more than a heartbeat");
}

/// Asserts that the management traffic is TLS and reveals no name or secret from the SA records.
fn assert_management_traffic_is_encrypted(links: &FinishedLinkCaptures, owner: u8) {
    let bytes = links.bytes_of(Network::Management, Sender::Member(owner)).expect("a capture");
    let has = |words: &[u8]| bytes.windows(words.len()).any(|window| window == words);
    assert!(has(&[0x17, 3, 3]), "TLS application data");
    for words in [CLIENT_IDENTITY, PRE_SHARED_KEY, "client2"] {
        assert!(!has(words.as_bytes()), "{words}");
    }
}
