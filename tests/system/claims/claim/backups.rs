//! Claims 2 and 3: failover to a further distributor (member), and the information transmitted
//! before a failure.

use super::{REESTABLISH, c1, expect_one_record_for_each_sa, expect_whole, names, plan};
use crate::common::{Plan, Scene, assert_wire_invariants};
use holdfast_testbed::links::{Links, Wire};
use holdfast_testbed::packet_filter::{Way, cut, lift};
use holdfast_testbed::peer::{CLIENT_IDENTITY, PRE_SHARED_KEY};
use holdfast_testbed::time::Wall;
use holdfast_testbed::topology::{RAFT_PORT, Size, management_address};
use holdfast_testbed::wire::Sender;
use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::time::Duration;

#[test]
fn claim_02_third_member_reestablishes_tunnels_after_a_second_failover() {
    // Three full members and two witnesses, so that two members may be down at the same time.
    let plan = Plan {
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
    let before = setup.before(&[1, 2]);
    let download = c1(&setup);

    // The backup dies in the middle of its takeover, and the third member continues from where it
    // stopped.
    let first = setup.lose(d1);
    let second = setup.lose(first.to);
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
    let before = setup.before(&[1, 2, 3]);
    let third = setup.lose(d3);
    setup.wait_until_reestablished(&before);
    expect_whole(&setup, download);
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

/// An nftables match for 20% of packets, used to drop part of a member's management traffic.
const LOSS: &str = "numgen random mod 100 < 20";

#[test]
fn claim_03_sa_records_are_replicated_to_standbys_before_a_failure() {
    let plan = Plan { clients: 2, settings: REESTABLISH.to_owned(), ..plan() };
    let mut setup = plan.build().expect("the testbed starts");
    setup.client.initiate().expect("the tunnel comes up");
    let (d1, _) = setup.owner();
    setup.wait_until_current(d1);
    let standbys: Vec<u8> = (1..=3).filter(|member| *member != d1).collect();
    let [backup, deaf] = standbys[..] else { panic!("three members") };

    // Control: a member that is cut off from the owner learns nothing about new SAs.
    let host = setup.testbed.topology.member(deaf).expect("a member");
    cut(host, "deaf", Way::In, "iifname mgmt").expect("a drop rule");
    cut(host, "deaf", Way::Out, "oifname mgmt").expect("a drop rule");
    let quiet = (Wall::now(), Wall::now().plus_ms(300));
    setup.wait_for("a quiet while", |_| Wall::now() > quiet.1);
    let created = Wall::now();
    setup.swan(2).initiate().expect("the second client connects");
    let known_to = |setup: &Scene, member| {
        setup.store(member).is_ok_and(|store| store.connections().contains("client2"))
    };
    setup.wait_for("the backup to have it", |setup| known_to(setup, backup));
    let known = Wall::now();
    assert!(!known_to(&setup, deaf), "nothing reached the partitioned member");
    let host = setup.testbed.topology.member(deaf).expect("a member");
    lift(host, "deaf").expect("the drop rules are removed");
    // The member catches up when it is reconnected.
    setup.wait_until_current(d1);
    assert!(known_to(&setup, deaf));

    what_is_lost_is_repeated(&mut setup, d1, deaf);
    strangers_are_refused(&setup, d1);

    // Cut the owner off first, so that it can transmit nothing more, and then power it off.
    let before = setup.before(&[1, 2]);
    let host = setup.testbed.topology.member(d1).expect("a member");
    cut(host, "last", Way::Out, "oifname mgmt").expect("a drop rule");
    let takeover = setup.lose(d1);
    setup.wait_until_reestablished(&before);
    for number in [1, 2] {
        setup.expect_traffic_of(number);
    }
    let links = setup.captured();
    let outside = links.outside().expect("captures");
    takeover.expect_restarted(&outside, &[1, 2]);
    assert_wire_invariants(&outside);
    the_words_are_larger_when_an_sa_is_made(&links, (d1, backup), quiet, (created, known));
    nobody_on_the_way_can_read(&links, d1);
}

/// Checks that a standby stays current when a fifth of its management traffic is lost while SAs are
/// created, rekeyed and deleted.
fn what_is_lost_is_repeated(setup: &mut Scene, owner: u8, lossy: u8) {
    let host = setup.testbed.topology.member(lossy).expect("a member");
    cut(host, "lossy", Way::In, &format!("iifname mgmt {LOSS}")).expect("a drop rule");
    cut(host, "lossy", Way::Out, &format!("oifname mgmt {LOSS}")).expect("a drop rule");
    setup.swan(2).terminate().expect("a DELETE is answered");
    setup.swan(2).initiate().expect("the client connects");
    let old = setup.running_sas(owner);
    setup.swan(1).rekey_child().expect("a rekey starts");
    setup.wait_for("the rekey", |setup| !old.is_subset(&setup.running_sas(owner)));
    let changed = Wall::now();
    setup.wait_until_current(owner);
    println!("equal {:.0} ms after the last change", Wall::now().ms_since(changed));
    lift(setup.testbed.topology.member(lossy).expect("a member"), "lossy")
        .expect("the drop rules are removed");
    assert_eq!(setup.owner().0, owner, "no false takeover");
}

/// Asserts that a client without a cluster certificate is refused, and that the refusal is counted
/// with its reason.
fn strangers_are_refused(setup: &Scene, owner: u8) {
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
        let Ok(status) = setup.cluster.ask(owner, &["cluster", "status"]) else { return false };
        status["refusals"].to_string().contains("tls_malformed")
    });
}

/// Returns the size of the largest frame from one member to another in a time range.
fn largest(links: &Links, (from, to): (u8, u8), (begin, end): (Wall, Wall)) -> usize {
    let to = management_address(to);
    let frames = links.frames_between(Wire::Management, Sender::Member(from), to).expect("frames");
    let within = frames.iter().filter(|(at, _)| *at >= begin && *at <= end);
    within.map(|(_, length)| *length).max().unwrap_or(0)
}

fn the_words_are_larger_when_an_sa_is_made(
    links: &Links,
    pair: (u8, u8),
    quiet: (Wall, Wall),
    making: (Wall, Wall),
) {
    let (quiet, making) = (largest(links, pair, quiet), largest(links, pair, making));
    println!("largest frame {quiet} octets in quiet, {making} while an SA is made");
    assert!(making > quiet, "the record of an SA is more than a heartbeat");
}

/// Asserts that the management traffic is TLS and reveals no name or secret from the SA records.
fn nobody_on_the_way_can_read(links: &Links, owner: u8) {
    let bytes = links.bytes_of(Wire::Management, Sender::Member(owner)).expect("a capture");
    let has = |words: &[u8]| bytes.windows(words.len()).any(|window| window == words);
    assert!(has(&[0x17, 3, 3]), "TLS application data");
    for words in [CLIENT_IDENTITY, PRE_SHARED_KEY, "client2"] {
        assert!(!has(words.as_bytes()), "{words}");
    }
}
