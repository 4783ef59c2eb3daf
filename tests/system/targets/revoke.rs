//! Tests of `holdfast cluster revoke` with strongSwan, agents and a copy of a member's disk.

use super::*;
use holdfast::common::pki;
use holdfast::common::store::Store;
use holdfast_cluster::State;
use holdfast_crypto::{AeadKey, Level, PrfAlgorithm};
use holdfast_datapath::{MARK_KEY_LEN, MarkKey, open_mark};
use holdfast_replica::EntryKind;
use holdfast_testbed::capture::{Capture, read_frames};

/// The length of the Ethernet, IPv4 and UDP headers.
const HEADERS_LEN: usize = 42;

fn copy(from: &Path, to: &Path) {
    finish("cp", Command::new("cp").arg("-aT").arg(from).arg(to), None).expect("a copy");
}

/// Returns everything that a data directory has, including uncommitted entries.
fn read_disk(dir: &Path) -> State {
    let member = fs::read_to_string(dir.join("member")).expect("a data directory");
    let store = Store::open(dir, member.trim()).expect("the store opens");
    let log = &store.recovered;
    let key = log.recipient_key.as_ref();
    let snapshot = &log.snapshot.as_ref().expect("a snapshot").data;
    let mut state = State::restore_as(key, snapshot).expect("a state");
    for entry in log.entries.iter().filter(|it| it.kind == EntryKind::Command) {
        let command = state.decode(&entry.data).expect("a command");
        state.apply_as(key, entry.index, &command).expect("the command applies");
    }
    state
}

/// Returns the UDP payloads for `to` that the host on `link` sends while TCP connections reach all
/// targets.
fn sample(setup: &TestSetup, link: &str, to: SocketAddrV4) -> Vec<Vec<u8>> {
    let (wires, dir) = (&setup.testbed.topology.bridges, tempfile::tempdir().expect("a directory"));
    let captures = Capture::start_each(wires, dir.path(), &[link.to_owned()], |_| true);
    let capture = captures.expect("a capture").remove(0);
    setup.expect_traffic();
    let mut payloads = Vec::new();
    let keep = |_, frame: &[u8]| {
        // An ESP or GUE packet with a TCP segment has more than 90 bytes.
        if frame.len() > 90
            && frame[30..34] == to.ip().octets()
            && frame[36..38] == to.port().to_be_bytes()
        {
            payloads.push(frame[HEADERS_LEN..].to_vec());
        }
    };
    read_frames(&capture.finish().expect("a capture").path, keep).expect("frames");
    assert!(!payloads.is_empty());
    payloads
}

/// Returns whether any key in `stolen` decrypts any of the client's present ESP packets.
fn decrypts(setup: &TestSetup, stolen: &State) -> bool {
    let packets = sample(setup, "client-out", SocketAddrV4::new(COMMON, 4500));
    let children = stolen.children().map(|it| &it.parameters);
    children.flat_map(|it| [&it.inbound_key, &it.outbound_key]).any(|sa| {
        let material = sa.key_and_salt();
        let (key, salt) = material.as_bytes().split_last_chunk::<4>().expect("a salt");
        let key = AeadKey::with_level(Level::fastest().0, sa.algorithm(), key).expect("a key");
        packets.iter().any(|esp| {
            let nonce = [salt, &esp[8..16]].concat().try_into().expect("a nonce");
            let (data, tag) = esp[16..].split_last_chunk().expect("a tag");
            key.open_one(&nonce, &esp[..8], &mut data.to_vec(), tag).is_ok()
        })
    })
}

/// Returns whether the secret in `stolen` yields the GUE tags that the first target accepts now.
fn computes_tags(setup: &TestSetup, stolen: &State) -> bool {
    let (owner, epoch) = setup.followers().owner(1).expect("an owner");
    let target = holdfast::config::target_id("target1");
    let seed: [&[u8]; 3] = [b"holdfast mark", &epoch.to_be_bytes(), &target.to_be_bytes()];
    let secret = stolen.mark_secret().expect("a secret").as_bytes();
    let key = PrfAlgorithm::HmacSha256.prf_plus(secret, &seed, MARK_KEY_LEN).expect("a key");
    let key = MarkKey::new(key.as_bytes()).expect("a key");
    let packets = sample(
        setup,
        &format!("m{owner}-in"),
        SocketAddrV4::new(target_address(1), common::GUE_PORT),
    );
    packets.iter().any(|packet| open_mark(packet, epoch, &key).is_ok())
}

fn has_refused(setup: &TestSetup, member: u8, reason: &str) -> bool {
    let status = setup.cluster.run_cli(member, &["cluster", "status"]);
    status.is_ok_and(|it| it["refusals"].to_string().contains(reason))
}

/// Returns a cluster with a tunnel, its owner, and the path of the owner's data directory, of which
/// there is a copy with the extension `stolen`.
fn with_stolen_disk() -> (TestSetup, u8, std::path::PathBuf) {
    let mut setup = connected(Delivery::Marked).expect("the testbed starts");
    setup.cluster.wait_until_ready(TIMEOUT).expect("a ready cluster");
    let (owner, _) = setup.wait_until_followed();
    let data = setup.testbed.dir(&format!("m{owner}")).join("data");
    copy(&data, &data.with_extension("stolen"));
    (setup, owner, data)
}

#[test]
fn disk_of_a_revoked_owner_cannot_join_decrypt_or_compute_tags_and_a_download_survives() {
    let (mut setup, lost, data) = with_stolen_disk();
    let stolen = read_disk(&data.with_extension("stolen"));
    assert!(decrypts(&setup, &stolen) && computes_tags(&setup, &stolen));

    let download = setup.testbed.start_download().expect("a download");
    setup.wait_for("the download to run", |_| download.bytes() > 0);
    let connect = || TcpStream::connect((COMMON, holdfast_testbed::topology::HTTP_PORT));
    let thread = setup.testbed.topology.client.spawn("open", connect).expect("a thread");
    let mut open = thread.join().expect("no panic").expect("a namespace").expect("a connection");
    let other = lost % 3 + 1;
    let report = setup.cluster.run_cli(other, &["cluster", "revoke", &lost.to_string()]);
    let report = report.inspect_err(|_| setup.print_logs()).expect("a report");
    assert_eq!(report["recovery"]["closed_total"], 0, "{report}");
    assert_ne!(report["recovery"]["restricted_ca"], "", "{report}");
    assert_eq!(report["recovery"]["locked_out"], serde_json::json!([]));
    assert_eq!(report["replace"], serde_json::json!(["connection.bed: psk"]));
    open.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    open.write_all(b"HEAD / HTTP/1.0\r\n\r\n").expect("a request");
    open.read_exact(&mut [0; 8]).expect("the connection has survived");
    setup.cluster.reap(lost).expect("the revoked member is gone");
    setup.wait_until_followed();
    for disk in [&stolen, &read_disk(&data)] {
        assert!(!decrypts(&setup, disk) && !computes_tags(&setup, disk));
    }
    // The keys of a Child SA follow from those of its IKE SA, which must therefore be new too.
    let log = fs::read_to_string(setup.client.log()).expect("charon's log");
    let (_, later) = log.rsplit_once("] rekeyed between").expect("a new IKE SA");
    assert!(later.contains("} established with SPIs"), "{log}");

    fs::remove_dir_all(&data).expect("an empty disk");
    copy(&data.with_extension("stolen"), &data);
    setup.cluster.start(&setup.testbed, lost).expect("the copy starts");
    setup.wait_for("the copy to run", |setup| setup.cluster.status(lost).is_ok());
    setup.wait_for("a refusal", |setup| has_refused(setup, other, "retired_member"));
    let log = download.finish().expect("the download ends");
    assert_eq!((log.failure, &log.sha256), (None, &setup.testbed.content.sha256));
    let view = setup.cluster.status(lost).expect("a status");
    assert!(view.applied_index() < report["operation"].as_u64().expect("an index"));
    let connected = setup.followers().status(1).expect("a status")["connected"].clone();
    assert_eq!(connected.as_array().map(Vec::len), Some(2), "{connected}");
}

#[test]
fn revoked_target_is_refused_by_all_members_and_returns_with_a_new_certificate_and_key() {
    let (mut setup, owner, data) = with_stolen_disk();
    let before = read_disk(&data.with_extension("stolen"));
    assert!(computes_tags(&setup, &before));
    let request = ["cluster", "revoke", "--target", "target1"];
    setup.cluster.run_cli(owner % 3 + 1, &request).expect("a revocation");
    for member in 1..=3 {
        setup.wait_for("a refusal", |setup| has_refused(setup, member, "revoked_target"));
    }
    let is_ok = |setup: &TestSetup| setup.cluster.status(owner).is_ok_and(|it| it.is_ok());
    assert!(!is_ok(&setup));

    let new = tempfile::tempdir().expect("a directory");
    for file in ["ca.pem", "ca.key"] {
        copy(&setup.testbed.dir("cluster").join(file), &new.path().join(file));
    }
    pki::issue_target(new.path(), "bed", "target1").expect("a certificate");
    setup.target_agents_mut().install_credentials(1, new.path()).expect("a renewal");
    setup.wait_for("the target to return", is_ok);
    assert!(!computes_tags(&setup, &before));
}
