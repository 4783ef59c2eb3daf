//! Starts today's daemons on the files of each saved cluster. Needs root.

use crate::common::{TIMEOUT, TestPlan, TestSetup};
use crate::old_peer::{OldPeer, Tunnel};
use crate::saved::{SavedCluster, copy_private};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::fetch::short_connections;
use holdfast_testbed::member::Cluster;
use holdfast_testbed::peer::{Daemon, GATEWAY_IDENTITY, StrongSwan};
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::topology::{COMMON, Size};
use holdfast_testbed::wait::wait_until;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::net::Ipv4Addr;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

const SUPERVISE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/supervise.py");
/// The feature level of release 0.3.0, which every saved cluster must reach.
const LEVEL_MIN: u64 = 35;
/// The reasons for which a member may drop a replay.
const REPLAY_DROPS: [&str; 4] = ["unknown_spi", "replayed", "too_old", "ambiguous"];
/// The word of the kept memory that has the position in the kernel log.
const KERNEL_LOG_WORD: u64 = 1;

#[test]
fn three_members_of_level_19_serve_their_users() {
    start_and_check("e46d6e35-three");
}

#[test]
fn members_and_witness_of_level_25_serve_their_users() {
    start_and_check("2b4802cf-witness");
}

#[test]
fn single_gateway_of_level_25_serves_its_users() {
    start_and_check("2b4802cf-single");
}

#[test]
fn three_members_of_level_30_serve_their_users() {
    start_and_check("25f216bf-three");
}

#[test]
fn single_gateway_of_level_30_keeps_its_keys_and_serves_its_users() {
    start_and_check("25f216bf-single");
}

#[test]
fn members_and_witness_of_level_35_serve_their_users() {
    start_and_check("012c7e19-witness");
}

#[test]
fn single_gateway_of_level_35_keeps_its_keys_and_serves_its_users() {
    start_and_check("012c7e19-single");
}

#[test]
fn sa_that_was_idle_since_level_25_keeps_its_keys_and_admits_no_replay() {
    start_and_check("2b4802cf-idle-012c7e19");
}

fn start_and_check(name: &str) {
    let saved = SavedCluster::named(name);
    let (setup, mut peer) = start(&saved);

    // Only the log has this client's connection. Its traffic shows that a replay could reach the target.
    setup.connect_all().expect("the client connects");
    setup.expect_traffic();

    let dropped_before = dropped_replays(&setup);
    setup.wait_for("the members to drop the replays", |setup| {
        peer.replay(&saved.delivered);
        peer.receive();
        dropped_replays(setup) >= dropped_before + saved.delivered.len() as u64
    });

    // Without kept memory, nobody knows the last packets that were delivered, so the keys must not be used.
    let keeps_keys = saved.memory.is_some();
    let mut tunnels = Tunnel::all_of(&saved);
    for tunnel in &mut tunnels {
        setup.wait_for("traffic on a saved SA", |_| {
            peer.send_fresh(tunnel);
            peer.send_from_target();
            peer.receive();
            !keeps_keys || peer.has_delivered_fresh(tunnel) && peer.has_received_through(tunnel)
        });
    }

    // The only worker handles packets in order, so it has handled the earlier ones after this traffic.
    for (number, (user, password)) in (21..).zip(&saved.passwords) {
        expect_login(&setup, number, user, password);
    }
    peer.receive();
    peer.assert_no_iv_repeats();
    for tunnel in &tunnels {
        let uses_keys = [peer.has_delivered_fresh(tunnel), peer.has_received_through(tunnel)];
        assert_eq!(uses_keys, [keeps_keys; 2]);
    }
}

/// Starts the members, and replays packets until all members have reached [`LEVEL_MIN`].
fn start(saved: &SavedCluster) -> (TestSetup, OldPeer<'_>) {
    let size = Size { members: saved.members.len() as u8, targets: 1 };
    let witnesses = saved.members.iter().filter(|it| it.is_witness()).map(|it| it.id).collect();
    let mut old_peer = None;
    let setup =
        TestPlan { size, witnesses, ..TestPlan::default() }.build_with(|cluster, testbed| {
            let peer = old_peer.insert(OldPeer::join(testbed, saved));
            start_members(saved, cluster, testbed)?;
            let started = wait_until("new owner at a supported level", TIMEOUT, || {
                cluster.expect_running()?;
                // A replay that is accepted before the target is up would be lost, and rejected from
                // then on. The other half of the packets is therefore kept for later.
                peer.replay(saved.delivered.iter().step_by(2));
                peer.send_from_target();
                peer.receive();
                Ok(saved
                    .members
                    .iter()
                    .all(|it| has_new_owner(cluster, it.id, it.applied_index))
                    .then_some(()))
            });
            started.inspect_err(|_| eprintln!("{}", cluster.log_tail(25)))
        });
    (setup.expect("the saved cluster starts"), old_peer.expect("the peer has joined"))
}

/// Returns whether a member knows of an owner, and has applied new entries up to [`LEVEL_MIN`].
fn has_new_owner(cluster: &Cluster, member: u8, saved_index: u64) -> bool {
    cluster.status(member).is_ok_and(|status| {
        let level = status.0["cluster"]["level"].as_u64();
        status.owner().is_some() && status.applied_index() > saved_index && level >= Some(LEVEL_MIN)
    })
}

/// Replaces the testbed's files of each member with the saved ones, and starts the members.
fn start_members(
    saved: &SavedCluster,
    cluster: &mut Cluster,
    testbed: &Testbed,
) -> Result<(), TestbedError> {
    copy_private(&saved.path("pki"), &testbed.dir("pki"));
    for member in &saved.members {
        let dir = format!("m{}", member.id);
        copy_private(&saved.path(&dir), &testbed.dir(&dir));
        let config = cluster.config_path(member.id).expect("a configuration file");
        let text = fs::read_to_string(config).expect("the saved configuration");
        let text = text.replace("control.sock", &cluster.socket(member.id).to_string_lossy());
        fs::write(config, text).expect("a writable file");
    }
    let Some(words) = &saved.memory else { return cluster.start_all(testbed) };
    let memory = testbed.memory_path("kept-memory");
    write_memory(&memory, words);
    let supervisor = ["/usr/bin/python3", SUPERVISE, "--memory", &memory.to_string_lossy()];
    cluster.start_wrapped(testbed, 1, &supervisor)
}

/// Writes the kept memory as if its process had just ended on this machine.
/// The file ends with the last cell in use, and the daemon extends it.
fn write_memory(path: &Path, words: &BTreeMap<u64, String>) {
    let file = File::create(path).expect("a file");
    let write = |at: u64, word: u64| file.write_all_at(&word.to_ne_bytes(), 8 * at).expect("space");
    for (at, word) in words {
        write(*at, u64::from_str_radix(word, 16).expect("a hexadecimal word"));
    }
    // The saved position belongs to another kernel's log, in which it would look like a gap.
    write(KERNEL_LOG_WORD, kernel_log_end());
}

/// Returns the sequence number of the kernel's next log record, or 0 if the log is not readable.
fn kernel_log_end() -> u64 {
    let opened = File::options().read(true).custom_flags(libc::O_NONBLOCK).open("/dev/kmsg");
    let Ok(mut log) = opened else { return 0 };
    let (mut record, mut end) = ([0; 8_192], 0);
    loop {
        match log.read(&mut record) {
            Ok(length) => {
                let text = String::from_utf8_lossy(&record[..length]);
                let number = text.split(',').nth(1).and_then(|it| it.parse::<u64>().ok());
                end = number.expect("a sequence number") + 1;
            }
            // The kernel has overwritten the next record.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
            Err(_) => return end,
        }
    }
}

fn dropped_replays(setup: &TestSetup) -> u64 {
    let answers = setup.cluster.numbers().into_iter();
    let answers = answers.filter_map(|it| setup.cluster.run_cli(it, &["drop-reasons"]).ok());
    let reasons = answers.flat_map(|it| it["reasons"].as_array().cloned().unwrap_or_default());
    let of_replays = reasons.filter(|reason| REPLAY_DROPS.iter().any(|it| reason["name"] == *it));
    of_replays.filter_map(|reason| reason["packets"].as_u64()).sum()
}

/// Logs in a user from a new host, whose address ends with `number`, and sends traffic.
fn expect_login(setup: &TestSetup, number: u8, user: &str, password: &str) {
    let (address, mac) = (Ipv4Addr::new(198, 51, 100, number), [2, 0x68, 0x66, 2, number, 1]);
    let host = setup.testbed.topology.join_outside(user, address, mac).expect("the user's host");
    let certificate = setup.testbed.dir("pki").join("gateway.pem");
    let certificate = certificate.display();
    let configuration = format!(
        "connections {{
  home {{
    remote_addrs = {COMMON}
    vips = 0.0.0.0
    local {{
      auth = eap-mschapv2
      id = {user}
    }}
    remote {{
      id = {GATEWAY_IDENTITY}
      certs = {certificate}
    }}
    children {{
      home {{
        remote_ts = {COMMON}/32
      }}
    }}
  }}
}}
secrets {{
  eap {{
    id = {user}
    secret = \"{password}\"
  }}
}}
"
    );
    let plugins = "eap-identity eap-mschapv2 gcrypt".to_owned();
    let daemon = Daemon { plugins, ..Daemon::default() };
    let client = StrongSwan::start_with(&host, &setup.testbed.dir(user), &configuration, &daemon);
    let client = client.expect("strongSwan starts");
    client.initiate().inspect_err(|_| setup.print_logs()).expect("the user logs in");
    let connections = short_connections(&host, 4).expect("threads start");
    assert_eq!(connections.failures, Vec::<String>::new(), "the traffic of {user}");
}
