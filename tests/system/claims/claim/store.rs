//! End-to-end tests of reading, clearing and writing the SA records in the replicated store (claims
//! 4, 6, 7 and 10).

use super::{c1, expect_complete_download, expect_one_record_for_each_sa, names, plan};
use crate::common::{
    Record, Store, TestPlan, TestSetup, assert_wire_invariants, log_keys, logged_key,
};
use holdfast_cluster::{
    Command, Effect, Epoch, IkeSpi, Incarnation, MemberId, Owner, RecordName, Refusal, State,
    StateChange,
};
use holdfast_crypto::SecretBytes;
use holdfast_testbed::links::Network;
use holdfast_testbed::packet_filter::{FilterDirection, add_drop_rule};
use holdfast_testbed::peer::{
    CLIENT_IDENTITY, Daemon, GATEWAY_IDENTITY, PRE_SHARED_KEY, StrongSwan,
};
use holdfast_testbed::time::Timestamp;
use holdfast_testbed::topology::{CLIENT_INNER, COMMON, ECHO_PORT, HTTP_PORT, management_address};
use holdfast_testbed::wait::sleep_for;
use holdfast_testbed::wire::Sender;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The ID of the witness, a cluster node that only votes and holds a copy of the replicated store.
const STORE: u8 = 3;

#[test]
fn claim_04_new_owner_reads_sa_records_from_the_replicated_store() {
    let plan = TestPlan { clients: 2, witnesses: vec![STORE], ..plan() };
    let mut setup = plan.build().expect("the testbed starts");
    setup.client.initiate().expect("the tunnel comes up");
    let (d1, _) = setup.owner();
    let d2 = 3 - d1;
    setup.wait_until_current(d1);
    assert_lost_replica_only_degrades_status(&mut setup, d1);

    // Cut all traffic between the two distributors (full members), so that the backup can learn of
    // a new SA only from the store.
    for (one, other) in [(d1, d2), (d2, d1)] {
        let (host, other) = (setup.testbed.topology.member(one), management_address(other));
        let host = host.expect("a member");
        add_drop_rule(host, "apart", FilterDirection::In, &format!("ip saddr {other}"))
            .expect("a drop rule");
        add_drop_rule(host, "apart", FilterDirection::Out, &format!("ip daddr {other}"))
            .expect("a drop rule");
    }
    log_keys(setup.swan(2));
    let separated = Timestamp::now();
    setup.swan(2).initiate().expect("the second client connects");
    let connections = |setup: &TestSetup, member| setup.store(member).map(|s| s.connections());
    let both = names(&["bed", "client2"]);
    setup.wait_for("the store to have it", |setup| {
        connections(setup, STORE).is_ok_and(|connections| connections == both)
    });
    assert_eq!(connections(&setup, d2).expect("a store"), names(&["bed"]), "not the backup");
    // The store is encrypted at rest, so no file contains identities or keys.
    let key = logged_key(setup.swan(2));
    let secrets = [CLIENT_IDENTITY.as_bytes(), PRE_SHARED_KEY.as_bytes(), &key];
    assert_no_secrets_on_disk(&setup, &secrets);

    let before = setup.stored_ike_sas(&[1, 2]);
    let takeover = setup.fail_over_from(d1);
    assert_eq!(takeover.to, d2);
    setup.wait_until_reestablished(&before);
    for number in [1, 2] {
        setup.expect_traffic_of(number);
    }
    assert_eq!(setup.wait_until_current(d2).connections(), both);
    let links = setup.captured();
    let outside = links.outside().expect("captures");
    takeover.expect_restarted(&outside, &[1, 2]);
    assert_wire_invariants(&outside);
    let (owner, backup) = (Sender::Member(d1), management_address(d2));
    let words = links.frames_between(Network::Management, owner, backup).expect("frames");
    assert!(
        words.iter().all(|(at, _)| *at < separated),
        "the information came from the store alone"
    );
}

/// Checks that traffic continues and the status is degraded while one copy of the store is down.
/// When the copy returns, it catches up without any peer noticing.
fn assert_lost_replica_only_degrades_status(setup: &mut TestSetup, owner: u8) {
    setup.cluster.kill(STORE).expect("the member is killed");
    setup.cluster.reap(STORE).expect("the killed member is reaped");
    setup.wait_for("the alarm", |setup| {
        let Ok(status) = setup.cluster.status(owner) else { return false };
        let problem = status.0["problems"].to_string().contains(&format!("member {STORE}"));
        status.0["health"] == "degraded" && problem
    });
    let sas = setup.ike_sas(1);
    setup.expect_traffic_of(1);
    setup.swan(1).rekey_child().expect("a rekey starts");
    setup.cluster.start(&setup.testbed, STORE).expect("the member starts");
    setup.wait_until_current(owner);
    assert_eq!(setup.ike_sas(1), sas, "the same IKE SA throughout");
}

/// Returns the data directory of a cluster member.
fn data(setup: &TestSetup, member: u8) -> PathBuf {
    setup.testbed.dir(&format!("m{member}")).join("data")
}

/// Asserts that no file in any member's data directory contains one of `secrets`.
fn assert_no_secrets_on_disk(setup: &TestSetup, secrets: &[&[u8]]) {
    for member in setup.cluster.numbers() {
        let mut bytes = 0;
        for entry in fs::read_dir(data(setup, member)).expect("a data directory") {
            let path = entry.expect("an entry").path();
            bytes += expect_free_of(&path, secrets);
        }
        assert!(bytes > 0, "member {member} stores something");
    }
}

/// Asserts that the file at `path` contains none of `secrets`, and returns its size in bytes.
fn expect_free_of(path: &Path, secrets: &[&[u8]]) -> usize {
    let bytes = fs::read(path).unwrap_or_default();
    for secret in secrets {
        let found = bytes.windows(secret.len()).position(|window| window == *secret);
        assert_eq!(found, None, "{} holds a secret", path.display());
    }
    bytes.len()
}

#[test]
fn claim_06_inherited_sa_records_are_deleted_from_the_store_after_a_failover() {
    let plan = TestPlan { clients: 3, ..plan() };
    let mut setup = plan.build().expect("the testbed starts");
    log_keys(&setup.client);
    setup.connect_all().expect("the tunnels come up");
    let (d1, epoch) = setup.owner();
    let old = setup.wait_until_current(d1);
    assert_eq!(old.owners, BTreeSet::from([(u64::from(d1), epoch)]), "set(n)");
    let key = logged_key(&setup.client);
    let before = setup.stored_ike_sas(&[1, 3]);
    let peer = setup.peers.first().expect("the second client");
    peer.plug(false).expect("the link changes state");

    let takeover = setup.fail_over_from(d1);
    let d2 = takeover.to;
    setup.wait_until_reestablished(&before);
    let new = setup.wait_until_current(d2);
    let later = setup.owner().1;
    // (i) No record is left under the old epoch, and every active SA has a record.
    assert!(later > epoch);
    assert_eq!(new.owners, BTreeSet::from([(u64::from(d2), later)]), "set(n+1)");
    expect_one_record_for_each_sa(&setup, d2, &new);
    let spis = |store: &Store, connection: &str| -> BTreeSet<Record> {
        let of_it = |record: &&Record| record.connection == connection;
        store.records.iter().filter(of_it).cloned().collect()
    };
    for connection in ["bed", "client3"] {
        assert!(spis(&old, connection).is_disjoint(&spis(&new, connection)), "{connection}");
    }
    // (iv) The unreachable peer's SAs are neither forgotten nor restarted.
    assert_eq!(spis(&old, "client2"), spis(&new, "client2"));

    // (iii) PI67701: the first owner becomes the owner again while that peer is still unreachable.
    // The second owner's pending cleanup must not delete the records that the first now owns.
    setup.power_on(d1);
    setup.wait_until_current(d2);
    setup.ask_to_hand_over(d2, d1);
    let again = setup.wait_until_current(d1);
    assert_eq!(again.records, new.records);
    // Wait longer than the timeout of an unanswered rekey, and longer than the key of a deleted SA
    // may be kept.
    sleep_for(Duration::from_secs(3)).expect("nothing interrupts");
    let kept = setup.wait_until_current(d1);
    assert_eq!(spis(&kept, "client2"), spis(&again, "client2"), "still there");
    assert_eq!(kept.connections(), names(&["bed", "client2", "client3"]));
    setup.peers.first().expect("the second client").plug(true).expect("the link changes state");
    setup.wait_for("the second client to be served", |setup| {
        let host = &setup.peers.first().expect("the second client").host;
        holdfast_testbed::fetch::short_connections(host, 1).is_ok_and(|m| m.failures.is_empty())
    });
    for number in [1, 3] {
        setup.expect_traffic_of(number);
    }
    // (v)
    assert_no_secrets_on_disk(&setup, &[&key]);
    a_delete_by_a_stale_owner_is_refused();

    // (ii) Only one member took over, however many tried.
    let outside = setup.captured().outside().expect("captures");
    let owners: Vec<u8> = outside.ownership().iter().map(|change| change.member).collect();
    assert_eq!(owners, [d1, d2, d1]);
    takeover.expect_restarted(&outside, &[1, 3]);
    assert_wire_invariants(&outside);
}

/// Asserts that the replicated state machine refuses a command from a former owner to delete an SA
/// record. A real member never proposes that command, because it knows that it is no longer the
/// owner, so this check applies real commands directly to the state machine.
fn a_delete_by_a_stale_owner_is_refused() {
    let owner = |member, epoch| Owner {
        member: MemberId(member),
        incarnation: Incarnation(1),
        epoch: Epoch(epoch),
    };
    let (first, second, again) = (owner(1, 2), owner(2, 3), owner(1, 4));
    let spi = IkeSpi(0x1111_2222_3333_4444);
    let put = StateChange::PutIkeSa {
        login_revision: 0,
        spi,
        connection: "bed".to_owned(),
        state: SecretBytes::new(vec![7; 64]),
    };
    let carry_on = |owner, from| Command::AdoptRecords {
        owner,
        from,
        ike_sas: vec![spi],
        children: Vec::new(),
    };
    let mut state = State::new();
    let mut apply = |command: &Command| state.apply(state.applied() + 1, command);
    apply(&Command::TakeOwnership { owner: first });
    apply(&Command::Ike { owner: first, changes: vec![put] });
    apply(&Command::TakeOwnership { owner: second });
    apply(&carry_on(second, first));
    apply(&Command::TakeOwnership { owner: again });
    apply(&carry_on(again, second));
    let delete = |owner, under| Command::Ike {
        owner,
        changes: vec![StateChange::DeleteIkeSa { spi, expected_owner: Some(under) }],
    };
    let stale = Refusal::StaleRecord { record: RecordName::Ike(spi), named: first, stands: again };
    assert_eq!(apply(&delete(again, first)), [Effect::Refused(stale)], "of an old timer");
    let foreign = Refusal::NotOwner { claimed: second, current: Some(again) };
    assert_eq!(apply(&delete(second, second)), [Effect::Refused(foreign)], "of an old owner");
    assert_eq!(apply(&delete(again, again)), [Effect::IkeRemoved(spi)], "the control's control");
}

#[test]
fn claim_07_sas_of_the_new_owner_are_written_to_the_replicated_store() {
    let plan = TestPlan { clients: 3, witnesses: vec![STORE], ..plan() };
    let mut setup = plan.build().expect("the testbed starts");
    for number in [1, 2] {
        setup.swan(number).initiate().expect("the tunnel comes up");
    }
    let (d1, _) = setup.owner();
    let d2 = 3 - d1;
    setup.wait_until_current(d1);
    let before = setup.stored_ike_sas(&[1, 2]);
    let first = setup.fail_over_from(d1);
    assert_eq!(first.to, d2);
    setup.wait_until_reestablished(&before);
    let stored = setup.wait_until_current(d2);
    expect_one_record_for_each_sa(&setup, d2, &stored);

    // Changes on the backup reach the store.
    let old = setup.running_sas(d2);
    setup.swan(1).rekey_child().expect("a rekey starts");
    setup.wait_for("the rekey", |setup| !old.is_subset(&setup.running_sas(d2)));
    let changed = Timestamp::now();
    setup.wait_for("the record to follow", |setup| {
        setup.store(STORE).is_ok_and(|store| store.records != stored.records)
    });
    println!("in the store {:.0} ms after it was seen", Timestamp::now().ms_since(changed));
    setup.swan(3).initiate().expect("the third client connects");
    setup.swan(2).terminate().expect("a DELETE is answered");
    let given = setup.wait_until_current(d2);
    expect_one_record_for_each_sa(&setup, d2, &given);
    assert_eq!(given.connections(), names(&["bed", "client3"]));

    // The first owner has been down all this time, and the second is down when it returns. The
    // first can therefore have learned of the changes only from the store.
    let before = setup.stored_ike_sas(&[1, 3]);
    let at = setup.power_off(d2);
    let back = Timestamp::now();
    setup.power_on(d1);
    assert_eq!(setup.wait_for_new_owner(d2), d1);
    let second = crate::common::Takeover { at, from: d2, to: d1 };
    setup.wait_until_reestablished(&before);
    for number in [1, 3] {
        setup.expect_traffic_of(number);
    }
    let restarted = setup.wait_until_current(d1);
    assert_eq!(restarted.connections(), names(&["bed", "client3"]), "and not who left meanwhile");
    expect_one_record_for_each_sa(&setup, d1, &restarted);

    let links = setup.captured();
    let outside = links.outside().expect("captures");
    first.expect_restarted(&outside, &[1, 2]);
    second.expect_restarted(&outside, &[1, 3]);
    assert_wire_invariants(&outside);
    let (backup, returned) = (Sender::Member(d2), management_address(d1));
    let words = links.frames_between(Network::Management, backup, returned).expect("frames");
    let late = words.iter().filter(|(at, _)| *at > back).count();
    assert_eq!(late, 0, "the information came from the store alone");
}

/// Returns a strongSwan configuration with one IKE SA that has three Child SAs, and a second IKE SA
/// with the same identities and one Child SA. The second uses another suite, or strongSwan would
/// treat the two as the same.
fn two_ike_sas_config() -> String {
    let connection = |name: &str, suite: &str, children: &[(&str, String)]| {
        let children: String = children
            .iter()
            .map(|(child, ts)| {
                format!(
                    "      {child} {{\n        local_ts = {CLIENT_INNER}/32\n        \
                     remote_ts = {COMMON}/32[{ts}]\n      }}\n"
                )
            })
            .collect();
        format!(
            "  {name} {{
    version = 2
    unique = never
    proposals = {suite}
    remote_addrs = {COMMON}
    local {{
      auth = psk
      id = {CLIENT_IDENTITY}
    }}
    remote {{
      auth = psk
      id = {GATEWAY_IDENTITY}
    }}
    children {{
{children}    }}
  }}
"
        )
    };
    let web = ("web", format!("tcp/{HTTP_PORT}"));
    let echo = ("echo", format!("udp/{ECHO_PORT}"));
    let three =
        connection("home", "aes128-sha256-x25519", &[web, echo, ("ping", "icmp".to_owned())]);
    let one = connection("away", "aes256-sha256-x25519", &[("other", "udp/9".to_owned())]);
    format!(
        "connections {{\n{three}{one}}}\nsecrets {{\n  ike-home {{\n    secret = \
         \"{PRE_SHARED_KEY}\"\n  }}\n}}\n"
    )
}

/// Returns the number of Child SAs of each IKE SA.
fn child_counts(store: &Store) -> BTreeMap<String, usize> {
    let mut families = BTreeMap::new();
    for relation in store.of("relation") {
        *families.entry(relation.ike_spi.clone()).or_default() += 1;
    }
    families
}

#[test]
fn claim_10_ike_sas_child_sas_and_their_parent_links_are_in_the_replicated_store() {
    let plan = TestPlan { settings: "liveness_s = 0".to_owned(), ..plan() };
    let mut setup = plan.build().expect("the testbed starts");
    setup.client.stop();
    let (host, dir) = (&setup.testbed.topology.client, setup.testbed.dir("kin"));
    setup.client = StrongSwan::start_with(host, &dir, &two_ike_sas_config(), &Daemon::default())
        .expect("charon starts");
    for child in ["web", "echo", "ping", "other"] {
        let up = setup.client.swanctl(&["--initiate", "--child", child, "--timeout", "20"]);
        up.inspect_err(|_| setup.print_logs()).expect("it comes up");
    }
    let (d1, _) = setup.owner();
    let given = setup.wait_until_current(d1);
    let counts = ["ike_sa", "child_sa", "relation"].map(|kind| given.of(kind).len());
    assert_eq!(counts, [2, 4, 4], "{given:#?}");
    expect_one_record_for_each_sa(&setup, d1, &given);
    let kin = child_counts(&given);
    assert_eq!(kin.values().copied().collect::<BTreeSet<_>>(), BTreeSet::from([1, 3]));
    let download = c1(&setup);

    let takeover = setup.fail_over_from(d1);
    expect_complete_download(&setup, download);
    let stored = setup.wait_until_current(takeover.to);
    assert_eq!(
        child_counts(&stored),
        kin,
        "each Child SA with its own IKE SA, whatever was rekeyed"
    );
    let list = setup.client.list().expect("swanctl lists");
    let ike_sas = list.lines().filter(|line| line.contains("IKEv2")).count();
    let children = list.lines().filter(|line| line.contains("INSTALLED")).count();
    assert_eq!((ike_sas, children), (2, 4), "the client sees no more and no fewer: {list}");
    setup.expect_traffic_of(1);
    let prober = setup.testbed.start_prober().expect("a prober");
    setup.wait_for("echoes through the second child", |_| prober.answered() > 10);
    drop(prober);

    // Control: deleting one Child SA removes its record and its relation, and nothing else. The
    // command's result is ignored, because a Child SA exists twice during a rekey and the client
    // reports an error for the one that is already gone.
    let _output = setup.client.swanctl(&["--terminate", "--child", "ping"]);
    setup.wait_for("the record of one child to be gone", |setup| {
        setup.store(takeover.to).is_ok_and(|s| s.of("child_sa").len() == 3)
    });
    let left = setup.wait_until_current(takeover.to);
    let counts = ["ike_sa", "child_sa", "relation"].map(|kind| left.of(kind).len());
    assert_eq!(counts, [2, 3, 3]);
    assert_eq!(
        child_counts(&left).values().copied().collect::<BTreeSet<_>>(),
        BTreeSet::from([1, 2])
    );

    let outside = setup.captured().outside().expect("captures");
    assert_eq!(outside.negotiations(takeover.at, takeover.at.plus_ms(60_000)), 0, "carried on");
    assert_wire_invariants(&outside);
}
