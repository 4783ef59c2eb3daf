//! The end-to-end tests of the product's numbered failover claims (see
//! `tests/system/claims/main.rs`), and their shared helpers.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test's helper fails its test and prints timings"
)]

mod backups;
mod changes;
mod peers;
mod restart;
mod store;
mod targets;

use crate::common::{Store, TestPlan, TestSetup};
use holdfast_testbed::fetch::{Download, DownloadLog};
use holdfast_testbed::topology::Size;
use std::collections::BTreeSet;

/// Connection settings with which a new owner (active node) renegotiates the tunnels that the
/// replicated store lists. DPD is off, so nothing else causes IKE traffic.
const REESTABLISH: &str = "policy = \"reestablish\"\nliveness_s = 0\n";

/// Returns the test setup options for three cluster nodes, two backend servers, one client and
/// packet captures on every link.
fn plan() -> TestPlan {
    TestPlan {
        size: Size { members: 3, targets: 2 },
        large_file_bytes: 5 << 20,
        limit_bytes_per_s: 1 << 20,
        settings: REESTABLISH.to_owned(),
        captured: true,
        ..TestPlan::default()
    }
}

/// Starts flow "c1", a download by the first client from the first target (backend server), and
/// waits until it is running.
fn c1(setup: &TestSetup) -> Download {
    let download = setup.testbed.start_download_from("target1").expect("a download");
    setup.wait_for("the download to run", |_| download.bytes() > 256 << 10);
    download
}

/// Waits until the test download has received more than another 256 KiB.
fn expect_progress(setup: &TestSetup, download: &Download) {
    let goal = download.bytes() + (256 << 10);
    setup.wait_for("the download to go on", |_| download.bytes() > goal);
}

/// Waits for the download to end, and asserts that it is complete and correct.
fn expect_complete_download(setup: &TestSetup, download: Download) -> DownloadLog {
    let log = download.finish().expect("the download ends");
    if log.failure.is_some() {
        setup.print_logs();
    }
    assert_eq!(log.failure, None, "the connection was never reset");
    assert_eq!(log.sha256, setup.testbed.content.sha256);
    log
}

/// Asserts that the replicated store has exactly the active Child SAs of `owner`, their IKE SAs,
/// and the records that link each Child SA to its IKE SA.
fn expect_one_record_for_each_sa(setup: &TestSetup, owner: u8, store: &Store) {
    let running = setup.running_sas(owner);
    for kind in ["child_sa", "relation"] {
        let recorded: BTreeSet<(String, String)> =
            store.of(kind).into_iter().map(|r| (r.ike_spi.clone(), r.child_spi.clone())).collect();
        assert_eq!(recorded, running, "{kind}");
    }
    let parents: BTreeSet<String> = running.into_iter().map(|(ike, _)| ike).collect();
    let recorded: BTreeSet<String> =
        store.of("ike_sa").into_iter().map(|record| record.ike_spi.clone()).collect();
    assert_eq!(recorded, parents, "ike_sa");
}

fn names(connections: &[&str]) -> BTreeSet<String> {
    connections.iter().map(|name| (*name).to_owned()).collect()
}
