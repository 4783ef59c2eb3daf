//! End-to-end tests that a standby takes over the SAs and notifies the backend servers (claim 5),
//! and that flows to a backend on the new active node's host are then delivered locally (claim 8).

use super::{c1, expect_complete_download, plan};
use crate::common::{Takeover, TestPlan, TestSetup, assert_wire_invariants, pinned_to};
use holdfast_testbed::capture::Direction;
use holdfast_testbed::hostile::{UnauthenticatedHost, udp_between};
use holdfast_testbed::links::{FinishedLinkCaptures, InnerPacket, Network};
use holdfast_testbed::packet_filter::{FilterDirection, add_drop_rule, remove_rules};
use holdfast_testbed::target_agent::Delivery;
use holdfast_testbed::topology::{
    CLIENT_INNER, COMMON, ECHO_PORT, NOTICE_PORT, Size, member_target_address,
    target_management_address,
};
use holdfast_testbed::wire::Sender;
use serde_json::Value;
use std::net::SocketAddrV4;

#[test]
fn claim_05_new_owner_establishes_sas_and_notifies_the_targets() {
    let plan = TestPlan {
        size: Size { members: 3, targets: 3 },
        clients: 2,
        delivery: Some(Delivery::Marked),
        ..plan()
    };
    let mut setup = plan.connected().expect("the testbed starts");
    let (d1, epoch) = setup.wait_until_followed();
    setup.wait_until_current(d1);
    let terms = setup.sa_parameters(d1);
    let before = setup.stored_ike_sas(&[1, 2]);
    let download = c1(&setup);

    // The second target's agent is stopped, and the third receives no owner announcements.
    setup.target_agents_mut().stop(2).expect("the agent stops");
    let third = setup.testbed.topology.target(3).expect("a target");
    add_drop_rule(third, "unheard", FilterDirection::In, &format!("tcp sport {NOTICE_PORT}"))
        .expect("a drop rule");
    let takeover = setup.fail_over_from(d1);
    let d2 = takeover.to;
    let (owner, later) = setup.wait_until_followed_by(&[1], epoch);
    assert_eq!(owner, d2);
    // The target list shows which targets have acknowledged the new owner and which have not.
    setup.wait_for("the third to be told again", |setup| {
        target_entry(setup, d2, 3)["attempts"].as_u64() > Some(1)
    });
    let (first, second, third) =
        (target_entry(&setup, d2, 1), target_entry(&setup, d2, 2), target_entry(&setup, d2, 3));
    assert_eq!((&first["notice"], &first["epoch"]), (&"acknowledged".into(), &later.into()));
    assert_ne!(second["notice"], "acknowledged");
    assert_eq!(third["notice"], "pending");
    assert_eq!(setup.followers().owner(3), Some((u64::from(d1), epoch)), "it still believes");
    // The third target finally gets the announcement, and the second gets it after its restart.
    remove_rules(setup.testbed.topology.target(3).expect("a target"), "unheard")
        .expect("the drop rules are removed");
    let TestSetup { target_agents: agents, testbed, .. } = &mut setup;
    agents.as_mut().expect("programs").start(testbed, 2).expect("it starts");
    assert_eq!(setup.wait_until_followed_after(epoch), (d2, later));
    assert_eq!(setup.neighbor_entries(), [pinned_to(d2)].into());

    // The new SAs have the same peers, identities, algorithms and selectors.
    setup.wait_until_reestablished(&before);
    setup.wait_until_current(d2);
    assert_eq!(setup.sa_parameters(d2), terms);
    setup.expect_flow_path(d2, "target1", "distributed");
    let given = target_entry(&setup, d2, 1)["connections"].as_u64();
    assert!(given >= Some(1), "counted for the target that has them: {given:?}");
    expect_complete_download(&setup, download);
    in_this_order(&setup, d2, ["owner_failed", "ownership_taken", "target_acknowledged"]);

    // An announcement with the stale epoch redirects no target.
    setup.plug(d1, true);
    setup.a_revived_owner_is_refused(d1, epoch);
    assert_eq!(setup.wait_until_followed(), (d2, later));

    let links = setup.captured();
    takeover.expect_routed(&links, 1, 3);
    marked_packets_and_notices_come_from_the_backup(&links, &takeover);
    assert_wire_invariants(&links.outside().expect("captures"));
}

/// Returns a backend server's entry in a member's `target list`.
fn target_entry(setup: &TestSetup, member: u8, target: usize) -> Value {
    let list = setup.cluster.run_cli(member, &["target", "list"]).expect("a list");
    list["targets"][target - 1].clone()
}

fn in_this_order(setup: &TestSetup, member: u8, events: [&str; 3]) {
    let log = setup.log_of(member);
    let last = |event: &str| log.rfind(&format!("event=\"{event}\"")).expect("the event is logged");
    let first = |event: &str| log.find(&format!("event=\"{event}\"")).expect("the event is logged");
    let [failed, taken, acknowledged] = events;
    assert!(last(failed) < last(taken) && last(taken) < first(acknowledged), "{events:?}");
}

fn marked_packets_and_notices_come_from_the_backup(
    links: &FinishedLinkCaptures,
    takeover: &Takeover,
) {
    let inside = links.inner_packets(Network::Inside).expect("captures");
    let own = inside.iter().filter(|packet| packet.sender == Sender::Member(takeover.to));
    let (marked, clear): (Vec<&InnerPacket>, Vec<_>) = own.partition(|packet| packet.marked);
    assert!(!marked.is_empty() && clear.is_empty(), "{} in clear", clear.len());
    for target in [1, 3] {
        let to = target_management_address(target);
        let words = links
            .frames_between(Network::Management, Sender::Member(takeover.to), to)
            .expect("frames");
        assert!(words.iter().any(|(at, _)| *at > takeover.at), "nothing to target {target}");
    }
}

/// The member whose host is also a target (backend server).
const SERVING: u8 = 2;
/// A capture filter for marked (GUE-encapsulated) packets.
const MARKED: &str = "udp dst port 6080";

#[test]
fn claim_08_flows_to_a_target_on_the_new_owners_host_are_delivered_locally() {
    // The third member is a witness, so `SERVING` is certain to be the next owner.
    let plan = TestPlan {
        clients: 2,
        witnesses: vec![3],
        // The downloads must outlast all three changes of owner, also on a busy machine.
        large_file_bytes: 30 << 20,
        limit_bytes_per_s: 1 << 20,
        settings: String::new(),
        delivery: Some(Delivery::Marked),
        member_target: Some((SERVING, 1 << 20)),
        captured: false,
        ..plan()
    };
    let mut setup = plan.connected().expect("the testbed starts");
    if setup.wait_until_followed().0 == SERVING {
        setup.hand_over(SERVING, 1);
    }
    let (_, name) = setup.testbed.member_target().expect("a target on a member");
    let number = setup.followers().numbers().into_iter().max().expect("targets");
    let local = |setup: &TestSetup| {
        setup.followers().status(number).expect("a status")["owner"]["local"] == true
    };
    // Flow "c2" is served by the member's own host, and flow "c1" by a separate target.
    let host = &setup.peers.first().expect("a second client").host;
    let c1 = holdfast_testbed::fetch::Download::start_from(host, Some("target1".to_owned()));
    let c1 = c1.expect("a download");
    let c2 = setup.testbed.start_download_from(&name).expect("a download");
    setup.wait_for("both to run", |_| c1.bytes() > 64 << 10 && c2.bytes() > 64 << 10);
    assert!(!local(&setup));
    setup.expect_flow_path(1, &name, "distributed");
    let marked = setup.frames_on("m2-target", Direction::Both, MARKED, &c2);
    assert!(marked > 0, "it comes marked over the inside wire");

    setup.wait_until_current(1);
    let takeover = setup.fail_over_from(1);
    assert_eq!(takeover.to, SERVING);
    setup.wait_until_followed();
    assert!(local(&setup));
    setup.expect_flow_path(SERVING, &name, "local");
    setup.expect_flow_path(SERVING, "target1", "distributed");
    // Ignore announcements of the inside addresses, and health probes to the lost member, which the
    // bridge floods.
    let traffic = "not arp and not icmp6 and not ether proto 0x88b5";
    let on_its_link = setup.frames_on("m2-target", Direction::Both, traffic, &c2);
    let to_it = format!("ip dst host {}", member_target_address(SERVING));
    let sent_to_it = setup.frames_on("m2-in", Direction::In, &to_it, &c2);
    assert_eq!((on_its_link, sent_to_it), (0, 0), "nothing of it is on the inside wire any more");
    assert_eq!(connections_of(&setup, SERVING, &name), 1, "counted once");
    setup.what_was_distributed_before_is_refused(number, SERVING);
    assert_cleartext_is_dropped(&setup, SERVING);

    // The reverse case: the first member returns and becomes the owner again.
    setup.power_on(1);
    setup.wait_until_current(SERVING);
    setup.hand_over(SERVING, 1);
    assert!(!local(&setup));
    setup.expect_flow_path(1, &name, "distributed");
    let marked = setup.frames_on("m2-target", Direction::Both, MARKED, &c2);
    assert!(marked > 0, "it is distributed again");
    setup.hand_over(1, SERVING);
    assert!(local(&setup));
    setup.expect_flow_path(SERVING, &name, "local");
    assert_eq!(expect_complete_download(&setup, c2).target, name);
    assert_eq!(expect_complete_download(&setup, c1).target, "target1");
}

/// Counts the first client's active TCP flows to `target` in the flow list.
fn connections_of(setup: &TestSetup, owner: u8, target: &str) -> usize {
    let list = setup.cluster.run_cli(owner, &["flow", "list"]).expect("flows");
    let flows = list["flows"].as_array().cloned().unwrap_or_default();
    let from = format!("{CLIENT_INNER}:");
    let of_it = |flow: &&Value| {
        flow["target"] == target
            && flow["protocol"] == "tcp"
            && flow["source"].as_str().is_some_and(|source| source.starts_with(&from))
    };
    // Skip idle entries, which are left from connections that were abandoned while searching for
    // this target.
    flows.iter().filter(of_it).filter(|flow| flow["idle_ms"].as_u64() < Some(1_000)).count()
}

/// Asserts that traffic that belongs in the tunnel is dropped if it arrives on the outside in
/// cleartext.
fn assert_cleartext_is_dropped(setup: &TestSetup, owner: u8) {
    let before = setup.dropped(owner, "udp_port");
    let hostile_host = UnauthenticatedHost::join(&setup.testbed.topology).expect("a host");
    let from = SocketAddrV4::new(CLIENT_INNER, 5555);
    let clear = udp_between(from, SocketAddrV4::new(COMMON, ECHO_PORT), b"in clear");
    hostile_host.send(vec![clear; 5]).expect("sent");
    setup.wait_for("the clear packets to be counted", |setup| {
        setup.dropped(owner, "udp_port") >= before + 5
    });
}
