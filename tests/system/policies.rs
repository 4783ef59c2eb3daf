//! Tests of the failover policies, which decide what a new owner (active node) does with the SAs
//! that it inherits. The peer is strongSwan. Needs root.
//!
//! The tests assert safety properties. They print timings without asserting them, because the
//! machine may be busy.
#![allow(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a test's helper fails its test and prints timings"
)]

#[path = "../support/common/mod.rs"]
mod common;

use common::{TIMEOUT, TestPlan, TestSetup};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::peer::Connection;
use holdfast_testbed::time::Timestamp;
use holdfast_testbed::wait::{sleep_for, wait_until};
use std::fs;
use std::time::Duration;

/// Builds a test cluster with a connected VPN client, in which a download takes about `download_s`
/// seconds.
fn setup_with_download(settings: &str, download_s: u64) -> Result<TestSetup, TestbedError> {
    let bytes = 8 << 20;
    TestPlan {
        large_file_bytes: bytes,
        limit_bytes_per_s: bytes / download_s,
        settings: settings.to_owned(),
        ..TestPlan::default()
    }
    .connected()
}

/// Returns the whole log of the strongSwan client.
fn client_log(setup: &TestSetup) -> String {
    fs::read_to_string(setup.client.log()).expect("the client logs")
}

/// Kills the owner (active node) and waits until the client logs `words`, which must not be in its
/// log before the kill.
fn kill_the_owner_and_wait_for(setup: &mut TestSetup, words: &str) {
    let before = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    assert!(!client_log(setup).contains(words), "{words}: too early");
    let killed = setup.cluster.kill(before).expect("the owner runs");
    setup.cluster.reap(before).expect("the killed member is reaped");
    let output = wait_until(words, TIMEOUT, || Ok(client_log(setup).contains(words).then_some(())));
    if output.is_err() {
        setup.print_logs();
    }
    output.expect(words);
    println!("{words}: {:.0} ms after the kill", Timestamp::now().ms_since(killed));
}

#[test]
fn reestablish_failover_policy_negotiates_a_new_ike_sa_and_the_download_continues() {
    let mut setup =
        setup_with_download("policy = \"reestablish\"", 16).expect("the tunnel comes up");
    let download = setup.testbed.start_download().expect("the download starts");
    sleep_for(Duration::from_secs(4)).expect("the wait is not interrupted");
    // Until now, the client has initiated every exchange.
    kill_the_owner_and_wait_for(&mut setup, "parsed IKE_SA_INIT request 0");
    let replaced = wait_until("the old IKE SA is deleted", TIMEOUT, || {
        Ok(client_log(&setup).contains("received DELETE for IKE_SA home[1]").then_some(()))
    });
    if replaced.is_err() {
        setup.print_logs();
    }
    replaced.expect("the new owner deletes it with its own keys");
    let done = wait_until("the end of the download", Duration::from_secs(60), || {
        Ok(download.is_done().then_some(()))
    });
    if done.is_err() {
        setup.print_logs();
    }
    done.expect("the download ends");
    let log = download.finish().expect("the download is known");
    assert_eq!(log.sha256, setup.testbed.content.sha256, "{:?}", log.failure);
    let sas = setup.client.list().expect("swanctl lists");
    assert!(sas.contains("home: #2, ESTABLISHED"), "a new IKE SA: {sas}");
    assert!(!sas.contains("home: #1"), "the old one is gone: {sas}");
    let header = sas.lines().find(|line| line.contains("home: #2")).unwrap_or_default();
    assert!(header.trim_end().ends_with("_r*"), "the client is its responder: {header}");
    setup.expect_traffic();
    setup.client.rekey_child().expect("a rekey starts");
    setup.expect_traffic();
}

#[test]
fn rfc_6311_message_id_sync_works_with_strongswan_after_a_failover() {
    let mut setup = TestSetup::connected(&Connection::default(), "policy = \"sync\"")
        .expect("the tunnel comes up");
    setup.expect_traffic();
    assert!(client_log(&setup).contains("N(MSG_ID_SYN_SUP)"), "both assert it");
    kill_the_owner_and_wait_for(&mut setup, "parsed INFORMATIONAL request 0 [ N(MSG_ID_SYN) ]");
    let answered = wait_until("an answer", TIMEOUT, || {
        let words = "generating INFORMATIONAL response 0 [ N(MSG_ID_SYN) ]";
        Ok(client_log(&setup).contains(words).then_some(()))
    });
    answered.expect("strongSwan answers it");
    setup.expect_traffic();
    // Both sides continue with the synchronized Message IDs.
    setup.client.rekey_child().expect("a rekey starts");
    setup.expect_traffic();
    let sas = setup.client.list().expect("swanctl lists");
    assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
}
