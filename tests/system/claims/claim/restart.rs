//! End-to-end tests that a standby detects the active node's failure, re-establishes the tunnels
//! from replicated records, and carries their traffic (claims 1, 20 and 22).

use super::{
    c1, expect_complete_download, expect_one_record_for_each_sa, expect_progress, names, plan,
};
use crate::common::{Takeover, TestPlan, TestSetup, assert_wire_invariants, programs};
use holdfast_testbed::fetch::short_connections;
use holdfast_testbed::frame::Ike;
use holdfast_testbed::hostile::{
    ClientCapture, Kind, Message, PORT_NAT_TRAVERSAL, UnauthenticatedHost, udp,
};
use holdfast_testbed::links::{FinishedLinkCaptures, LinkCaptures, Network};
use holdfast_testbed::member::Programs;
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::packet_filter::{FilterDirection, add_drop_rule, remove_rules};
use holdfast_testbed::peer::{Connection, Daemon, StrongSwan};
use holdfast_testbed::peers::{identity, inner, key, outer};
use holdfast_testbed::time::Timestamp;
use holdfast_testbed::topology::{CLIENT_OUTER, COMMON, management_address, target_address};
use holdfast_testbed::wire::Sender;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};

/// An additional host on the inside network, which no IPsec policy covers.
const NEIGHBOUR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 77);
const NEIGHBOUR_MAC: [u8; 6] = [0x02, 0x68, 0x66, 0x04, 0x01, 0x02];
/// The address of a host that connects with the third VPN client's identity and key, as if that
/// client had restarted.
const IMPOSTOR: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 60);
const IMPOSTOR_MAC: [u8; 6] = [0x02, 0x68, 0x66, 0x04, 0x01, 0x01];

/// Enables DPD on the first client, so that it detects a dead gateway within a few seconds.
fn with_dpd(plan: TestPlan) -> TestPlan {
    let connection = Connection {
        connection_settings: "dpd_delay = 4s".to_owned(),
        child_settings: "dpd_action = restart".to_owned(),
        ..Connection::default()
    };
    let settings = "retransmit_tries = 2\n  retransmit_timeout = 1.0\n  retransmit_base = 1.0";
    let daemon = Daemon { settings: settings.to_owned(), ..Daemon::default() };
    TestPlan { connection, daemon, ..plan }
}

#[test]
fn claim_01_new_owner_reestablishes_tunnels_from_the_replicated_records() {
    let mut setup =
        with_dpd(TestPlan { clients: 3, ..plan() }).connected().expect("the testbed starts");
    let (d1, _) = setup.owner();
    // (a) Every standby has one record for each active SA.
    let given = setup.wait_until_current(d1);
    expect_one_record_for_each_sa(&setup, d1, &given);
    assert_eq!(given.connections(), names(&["bed", "client2", "client3"]));
    the_record_of_client_3_is_removed(&mut setup, d1);
    let given = setup.wait_until_current(d1);
    assert_eq!(given.connections(), names(&["bed", "client2"]));

    let before = setup.stored_ike_sas(&[1, 2]);
    let download = c1(&setup);
    // The owner is killed and its links are down, so it sends nothing more.
    let takeover = setup.fail_over_from(d1);
    // (b)
    let output = setup.failure_log_line(takeover.to, d1);
    assert!(output.contains("cause=\"") && output.contains("detected_in_ms="), "{output}");
    // (c)
    setup.wait_until_reestablished(&before);
    let numbers = sequence_numbers(&setup, takeover.to);
    assert!(download.bytes() < setup.testbed.content.bytes, "the failure met it in its middle");
    expect_complete_download(&setup, download);
    // (e) The sequence numbers of both directions rise on the backup, and the target has no SA at
    // all.
    let later = sequence_numbers(&setup, takeover.to);
    assert!(later.0 > numbers.0 && later.1 > numbers.1, "{numbers:?}, then {later:?}");
    let target = setup.testbed.topology.target(1).expect("a target");
    assert_eq!(target.run(&["ip", "xfrm", "state"]).expect("ip").trim(), "");
    assert_modified_esp_is_dropped(&setup, takeover.to);
    assert_unprotected_flow_bypasses_members(&setup, takeover.to);
    assert!(setup.ike_sas(3).is_empty(), "client 3 was notified");

    let links = setup.captured();
    let outside = links.outside().expect("captures");
    takeover.expect_restarted(&outside, &[1, 2]);
    takeover.expect_esp(&outside);
    let about_3 = takeover.first_ike(&outside, outer(3));
    assert!(about_3.is_none(), "without a record nobody is restarted: {about_3:?}");
    takeover.expect_routed(&links, 1, 3);
    assert_no_reply_reached(&links, takeover.to);
    assert_wire_invariants(&outside);

    nothing_is_restarted_from_an_empty_store(&mut setup);
}

/// Sets up the negative control for claim 1 (a): a tunnel without a replicated SA record is not
/// restored after a failover. A host with the identity and key of VPN client 3 connects with
/// INITIAL_CONTACT and then disconnects. This removes the old record, and client 3 learns that its
/// IKE SA is gone.
fn the_record_of_client_3_is_removed(setup: &mut TestSetup, owner: u8) {
    let host =
        setup.testbed.topology.join_outside("double", IMPOSTOR, IMPOSTOR_MAC).expect("a host");
    host.ip_batch(&format!("addr add {}/32 dev lo\n", inner(3))).expect("its inner address");
    let (identity, inner, pre_shared_key) = (identity(3), inner(3), key(3));
    let connection = Connection { identity, inner, pre_shared_key, ..Connection::default() };
    let dir = setup.testbed.dir("double");
    let mut double = StrongSwan::start_client(&host, &dir, &connection).expect("charon");
    double.initiate().inspect_err(|_| setup.print_logs()).expect("the client connects");
    double.terminate().expect("a DELETE is answered");
    double.stop();
    setup.wait_for("the record to be gone", |setup| {
        setup.store(owner).is_ok_and(|store| !store.connections().contains("client3"))
    });
}

/// Returns the highest ESP sequence numbers, over all Child SAs, that `owner` may send and has
/// received.
fn sequence_numbers(setup: &TestSetup, owner: u8) -> (u64, u64) {
    let list = setup.cluster.run_cli(owner, &["sa", "list"]).expect("SAs");
    let children = list["child_sas"].as_array().cloned().unwrap_or_default();
    let highest = |field: &str| children.iter().filter_map(|c| c[field].as_u64()).max();
    (
        highest("outbound_granted_end").unwrap_or_default(),
        highest("inbound_horizon").unwrap_or_default(),
    )
}

/// Asserts that an ESP packet with one changed byte is dropped for its ICV. Its sequence number is
/// raised far above the packets in flight, so that it is not dropped as a replay.
fn assert_modified_esp_is_dropped(setup: &TestSetup, owner: u8) {
    let mut client_capture = ClientCapture::start(&setup.testbed).expect("a capture");
    setup.expect_traffic_of(1);
    let hostile_host = UnauthenticatedHost::join(&setup.testbed.topology).expect("a host");
    let before = setup.dropped(owner, "icv_mismatch");
    let messages = client_capture.messages(Kind::Esp).expect("a capture");
    let mut changed = messages.last().expect("ESP of the client").content.clone();
    let (_, number) = messages.last().and_then(Message::spi_and_sequence).expect("a number");
    changed[4..8].copy_from_slice(&(number + 1_000).to_be_bytes());
    *changed.last_mut().expect("a byte") ^= 1;
    let from = SocketAddrV4::new(CLIENT_OUTER, PORT_NAT_TRAVERSAL);
    hostile_host.send(vec![udp(from, PORT_NAT_TRAVERSAL, &changed)]).expect("sent");
    setup.wait_for("the changed packet to be counted", |setup| {
        setup.dropped(owner, "icv_mismatch") > before
    });
    client_capture.stop();
}

/// Checks flow "c0": a host on the inside network uses the first target's service. No policy covers
/// the replies, so the target sends them directly.
fn assert_unprotected_flow_bypasses_members(setup: &TestSetup, owner: u8) {
    let host: Namespace = setup
        .testbed
        .topology
        .join_inside("neighbour", NEIGHBOUR, NEIGHBOUR_MAC)
        .expect("an additional host");
    let route = format!("route add {COMMON}/32 via {}\n", target_address(1));
    host.ip_batch(&route).expect("a route");
    let connections = short_connections(&host, 5).expect("threads start");
    assert_eq!(connections.failures, Vec::<String>::new());
    assert_eq!(
        connections.per_target.keys().collect::<Vec<_>>(),
        ["target1"],
        "not by member {owner}"
    );
}

fn assert_no_reply_reached(links: &FinishedLinkCaptures, owner: u8) {
    let by =
        |sender| links.frames_between(Network::Inside, sender, NEIGHBOUR).expect("captures").len();
    assert!(by(Sender::Target(1)) > 0, "answered by the target itself");
    assert_eq!(by(Sender::Member(owner)), 0);
}

/// Runs the negative control for claim 1 (c), that tunnels are restored from replicated SA records,
/// by restarting the same members without any records. One member owns the cluster VIP but
/// initiates nothing. The client with DPD reconnects by itself, and the other client does not.
fn nothing_is_restarted_from_an_empty_store(setup: &mut TestSetup) {
    for member in setup.cluster.running() {
        setup.cluster.kill(member).expect("the member is killed");
    }
    for member in setup.cluster.numbers() {
        setup.cluster.reap(member).expect("the killed member is reaped");
        setup.plug(member, true);
        let data = setup.testbed.dir(&format!("m{member}")).join("data");
        fs::remove_dir_all(data).expect("it had a disk");
    }
    let links = LinkCaptures::start(&setup.testbed, 3).expect("captures");
    let from = Timestamp::now();
    let before = setup.stored_ike_sas(&[1]);
    setup.cluster.start_all(&setup.testbed).expect("the members start");
    let (owner, _) = setup.owner();
    let records = setup.store(owner).expect("a store").records;
    // On a slow machine, client 1 may have reconnected before the store was read.
    let has_reconnected = setup.ike_sas(1).keys().any(|name| !before[&1].contains(name));
    assert!(records.is_empty() || has_reconnected, "{records:?}");
    setup.wait_for("client 1 to find out by itself", |setup| {
        let now = setup.ike_sas(1);
        let own = |line: &String| line.contains("ESTABLISHED") && line.contains("_i*");
        now.values().any(own) && now.keys().all(|name| !before[&1].contains(name))
    });
    println!("client 1 took {:.0} ms to find out", Timestamp::now().ms_since(from));
    let outside = links.finish().expect("captures").outside().expect("readable");
    assert!(outside.ownership().iter().any(|change| change.member == owner), "it owns");
    let started = |m: &&holdfast_testbed::wire::IkeMessage| m.header.exchange == Ike::SA_INIT;
    let first = outside.ike.iter().find(started).expect("a negotiation");
    assert_eq!(first.sender, Sender::Client, "the client's own");
    let requests = outside
        .ike
        .iter()
        .filter(|message| matches!(message.sender, Sender::Member(_)) && !message.header.response);
    assert_eq!(requests.filter(|message| message.at < first.at).count(), 0, "nothing is begun");
    assert_eq!(outside.ike.iter().filter(|message| message.peer == outer(2)).count(), 0);
}

#[test]
fn claim_20_cluster_survives_a_hung_owner_and_a_one_way_partition() {
    let mut setup =
        TestPlan { large_file_bytes: 8 << 20, ..plan() }.connected().expect("the testbed starts");
    let (d1, _) = setup.owner();
    let given = setup.wait_until_current(d1);
    expect_one_record_for_each_sa(&setup, d1, &given);
    let download = c1(&setup);

    // The owner hangs, and later resumes as if nothing had happened.
    let before = setup.stored_ike_sas(&[1]);
    let at = setup.cluster.freeze(d1, true).expect("the member is suspended");
    let hang = Takeover { at, from: d1, to: setup.wait_for_new_owner(d1) };
    let output = setup.failure_log_line(hang.to, d1);
    assert!(output.contains("cause=\"silent\""), "{output}");
    setup.wait_until_reestablished(&before);
    setup.cluster.freeze(d1, false).expect("the member resumes");
    let d2 = hang.to;
    setup.wait_until_current(d2);
    expect_progress(&setup, &download);

    // A one-way partition: the owner receives from the other members, but its own messages are
    // lost.
    let before = setup.stored_ike_sas(&[1]);
    let host = setup.testbed.topology.member(d2).expect("a member");
    let at = Timestamp::now();
    add_drop_rule(host, "mute", FilterDirection::Out, "oifname mgmt").expect("a drop rule");
    let mute = Takeover { at, from: d2, to: setup.wait_for_new_owner(d2) };
    let output = setup.failure_log_line(mute.to, d2);
    assert!(output.contains("cause=\"silent\""), "{output}");
    setup.wait_until_reestablished(&before);
    remove_rules(setup.testbed.topology.member(d2).expect("a member"), "mute")
        .expect("the drop rules are removed");
    setup.wait_until_current(mute.to);
    assert!(download.bytes() < setup.testbed.content.bytes, "both failures met it in its middle");
    expect_complete_download(&setup, download);

    let links = setup.captured();
    let outside = links.outside().expect("captures");
    // Means for providing: the owner's messages to every other member on the management network.
    for other in (1..=3).filter(|member| *member != d1) {
        let to = management_address(other);
        let words =
            links.frames_between(Network::Management, Sender::Member(d1), to).expect("frames");
        assert!(words.iter().any(|(when, _)| *when < hang.at), "to member {other}");
    }
    // Means for restarting, routing and processing: the current owner. There are never two owners,
    // even with a hung or partitioned member.
    for takeover in [hang, mute] {
        takeover.expect_restarted(&outside, &[1]);
        takeover.expect_esp(&outside);
    }
    mute.expect_routed(&links, 1, 3);
    assert_wire_invariants(&outside);
    let owners: Vec<u8> = outside.ownership().iter().map(|change| change.member).collect();
    assert_eq!(owners, [d1, d2, mute.to], "one owner after the other");
}

/// A shell command that mounts an empty tmpfs over the directory in its first argument, and
/// executes the remaining arguments.
const HIDE_DIRECTORY: [&str; 3] = ["sh", "-c", "mount -t tmpfs none \"$0\" && exec \"$@\""];

#[test]
fn claim_22_shipped_binaries_fail_over_on_hosts_without_the_source_or_build_tree() {
    // The medium holds two binaries, and the hosts see no source or build tree.
    let medium = tempfile::tempdir().expect("a directory");
    let built = programs();
    let shipped = Programs::in_dir(medium.path());
    for (from, to) in [(&built.holdfastd, &shipped.holdfastd), (&built.holdfast, &shipped.holdfast)]
    {
        fs::copy(from, to).expect("copied");
    }
    let source = env!("CARGO_MANIFEST_DIR");
    let [sh, c, script] = HIDE_DIRECTORY;
    let plan = TestPlan { programs: shipped, ..plan() };
    let mut setup = plan
        .build_with(|cluster, testbed| {
            let all = cluster.numbers();
            all.into_iter()
                .try_for_each(|n| cluster.start_wrapped(testbed, n, &[sh, c, script, source]))
        })
        .expect("the testbed starts");
    setup.connect_all().expect("the tunnel comes up");
    let (d1, _) = setup.owner();
    for member in setup.cluster.running() {
        let process = setup.cluster.process_id(member).expect("the member runs");
        let seen = fs::read_dir(format!("/proc/{process}/root{source}")).expect("its view");
        assert_eq!(seen.count(), 0, "member {member} sees no source");
    }
    let given = setup.wait_until_current(d1);
    expect_one_record_for_each_sa(&setup, d1, &given);
    let before = setup.stored_ike_sas(&[1]);
    let download = c1(&setup);
    let takeover = setup.fail_over_from(d1);
    setup.failure_log_line(takeover.to, d1);
    setup.wait_until_reestablished(&before);
    expect_complete_download(&setup, download);
    let links = setup.captured();
    let outside = links.outside().expect("captures");
    takeover.expect_restarted(&outside, &[1]);
    takeover.expect_esp(&outside);
    takeover.expect_routed(&links, 1, 3);
    assert_wire_invariants(&outside);
}
