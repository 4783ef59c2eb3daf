//! Tests of the audit log and the VPN session log, with a real systemd-journald for each member.
//! Needs root.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test fails by panicking"
)]

use holdfast_testbed::member::{Cluster, ClusterOptions, Profile, Programs};
use holdfast_testbed::process::Process;
use holdfast_testbed::swarm::{self, Pace, Swarm};
use holdfast_testbed::testbed::{Testbed, TestbedOptions};
use holdfast_testbed::topology::Size;
use holdfast_testbed::wait::wait_until;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

const CLI: &str = env!("CARGO_BIN_EXE_holdfast");
const TIMEOUT: Duration = Duration::from_secs(90);
const MEMBERS: [u8; 3] = [1, 2, 3];

/// A shell script that runs a command with the directory `$0` as its `/run`, and thereby with the
/// journal of one member instead of the host's journal. `/run/lock` stays shared, because daemons
/// on one machine take turns there at reserving hugepages.
const ENTER: &str = r#"mount --bind "$0/machine-id" /etc/machine-id && mount -t tmpfs none /var/log &&
    mkdir -p "$0/lock" /run/lock && mount --bind /run/lock "$0/lock" &&
    mount -n --rbind "$0" /run && exec "$@""#;

/// A cluster whose members each log to a journal of their own.
struct Site {
    cluster: Cluster,
    _journals: Vec<Process>,
    testbed: Testbed,
}

/// Returns a command line that runs `command` with the journal of `member`.
fn on_member(testbed: &Testbed, member: u8, command: &[&str]) -> Vec<String> {
    let run = testbed.dir(&format!("run-{member}"));
    let enter = ["unshare", "--mount", "sh", "-c", ENTER, run.to_str().unwrap()];
    enter.iter().chain(command).map(|word| (*word).to_owned()).collect()
}

fn wait<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    wait_until(what, TIMEOUT, || Ok(probe())).unwrap()
}

fn start_journal(testbed: &Testbed, member: u8) -> Process {
    let run = testbed.dir(&format!("run-{member}"));
    fs::create_dir_all(run.join("systemd/journald.conf.d")).unwrap();
    fs::write(run.join("machine-id"), format!("{member:032x}\n")).unwrap();
    let options = "[Journal]\nStorage=volatile\nReadKMsg=no\nAudit=\nRateLimitBurst=0\n";
    fs::write(run.join("systemd/journald.conf.d/test.conf"), options).unwrap();
    // journald needs the cgroup file system, which `ip netns exec` hides.
    let script = "mount -t cgroup2 none /sys/fs/cgroup && exec /lib/systemd/systemd-journald";
    let command = on_member(testbed, member, &["unshare", "--cgroup", "sh", "-c", script]);
    let namespace = testbed.topology.member(member).unwrap();
    let mut journal =
        Process::start(namespace, "journald", &run.join("output"), &[], &command).unwrap();
    wait("journald", || {
        journal.expect_running().unwrap();
        run.join(format!("log/journal/{member:032x}")).exists().then_some(())
    });
    journal
}

impl Site {
    fn new() -> Self {
        let size = Size { members: 3, targets: 1 };
        let options = TestbedOptions { size, large_file_bytes: 1, limit_bytes_per_s: 1 << 20 };
        let testbed = Testbed::build(&options).unwrap();
        let options = ClusterOptions {
            programs: Programs::in_dir(Path::new(CLI).parent().unwrap()),
            profile: Profile::Relaxed,
            connection_settings: swarm::connection_table_without_dpd(),
        };
        let cluster = Cluster::prepare(&testbed, options).unwrap();
        cluster
            .change_settings(|text| text.replace("[member]\n", "[member]\nread_group = \"0\"\n"))
            .unwrap();
        let _journals = MEMBERS.map(|member| start_journal(&testbed, member)).into();
        let mut site = Self { cluster, _journals, testbed };
        MEMBERS.into_iter().for_each(|member| site.start(member));
        site
    }

    fn start(&mut self, member: u8) {
        // systemd sets this variable for a service, but older versions of systemd-cat do not.
        let as_service = r#"export JOURNAL_STREAM=$(stat -Lc %d:%i /proc/self/fd/2); exec "$@""#;
        let wrapper = on_member(
            &self.testbed,
            member,
            &["systemd-cat", "-tholdfastd", "sh", "-c", as_service, "sh"],
        );
        let wrapper: Vec<&str> = wrapper.iter().map(String::as_str).collect();
        self.cluster.start_wrapped(&self.testbed, member, &wrapper).unwrap();
    }

    /// Waits until all members are healthy, and returns the owner.
    fn healthy_owner(&mut self) -> u8 {
        let is_healthy = |member| self.cluster.status(member).is_ok_and(|it| it.all_healthy());
        wait("healthy members", || MEMBERS.into_iter().all(is_healthy).then_some(()));
        self.cluster.wait_for_owner(TIMEOUT).unwrap()
    }

    fn run(&self, member: u8, command: &[&str]) -> Output {
        let words = on_member(&self.testbed, member, command);
        Command::new(&words[0]).args(&words[1..]).output().unwrap()
    }

    /// Runs the CLI as root for the login user `daemon`, as `sudo` would, and returns its exit code.
    fn sudo(&self, member: u8, arguments: &[&str]) -> Option<i32> {
        let socket = self.cluster.socket(member);
        let login = r#"printf 1 >/proc/self/loginuid || exit 99; exec "$@""#;
        let command = ["sh", "-c", login, "sh", CLI, "--socket", socket.to_str().unwrap()];
        let output = self.run(member, &[&command, arguments].concat());
        eprintln!("{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        output.status.code()
    }

    fn records(&self, member: u8, tag: &str) -> Vec<Value> {
        let lines = self.run(member, &["journalctl", "-o", "cat", "-t", tag]).stdout;
        serde_json::Deserializer::from_slice(&lines).into_iter().map(Result::unwrap).collect()
    }

    fn sessions(&self, member: u8, arguments: &[&str]) -> Vec<Value> {
        let socket = self.cluster.socket(member);
        let command = [CLI, "--json", "--socket", socket.to_str().unwrap(), "sessions"];
        let output = self.run(member, &[&command, arguments].concat());
        assert!(output.status.success(), "{output:?}");
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(!answer["warnings"].to_string().contains("lacks"), "{}", answer["warnings"]);
        answer["sessions"].as_array().unwrap().clone()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for member in MEMBERS.into_iter().filter(|_| std::thread::panicking()) {
            let log = self.run(member, &["journalctl", "-o", "cat", "-n", "20", "-t", "holdfastd"]);
            eprintln!("--- member {member}\n{}", String::from_utf8_lossy(&log.stdout));
        }
    }
}

#[test]
fn every_member_lists_each_of_1000_vpn_sessions_exactly_once_after_three_failovers() {
    const USERS: usize = 1_000;
    let mut site = Site::new();
    let swarm =
        Swarm::join_at(&site.testbed.topology, Pace { nice: 0, ..Pace::default() }).unwrap();
    let connected = |count| wait("logins", || (swarm.established() >= count).then_some(()));
    for round in 1..=3 {
        let (owner, joining) = (site.healthy_owner(), 300 * round);
        swarm.churn(joining, joining - 100);
        connected(joining - 200);
        site.cluster.kill(owner).unwrap();
        connected(joining);
        site.start(owner);
    }
    swarm.churn(USERS, USERS);
    connected(USERS);
    let is_empty = |member| site.cluster.status(member).is_ok_and(|it| it.child_sas().0 == 0);
    wait("all logouts", || MEMBERS.into_iter().all(is_empty).then_some(()));

    let [first, second, third] = MEMBERS.map(|member| {
        let has_ended =
            |all: &Vec<Value>| all.iter().filter(|it| it["end"].is_string()).count() >= USERS;
        wait("all end records", || Some(site.sessions(member, &[])).filter(has_ended))
    });
    assert!(first == second && first == third);
    let identities: BTreeSet<_> = first.iter().map(|it| it["identity"].as_str()).collect();
    assert_eq!((first.len(), identities.len()), (USERS, USERS));
    assert!(first.iter().all(|it| it["reason"] == "peer_closed" && it["connection"] == "swarm"));

    let mut forged = site.records(1, "holdfast-session").remove(0);
    forged["session"] = "forged".into();
    let as_nobody = ["setpriv", "--reuid=65534", "systemd-cat", "-t", "holdfast-session", "echo"];
    site.run(1, &[&as_nobody[..], &[&forged.to_string()]].concat());
    wait("the forged record", || {
        site.records(1, "holdfast-session").contains(&forged).then_some(())
    });
    assert_eq!(site.sessions(1, &[]).len(), USERS, "another user's record is ignored");

    site.cluster.stop();
    let ninth = first.iter().find(|it| it["identity"] == "swarm-9@holdfast.example").unwrap();
    let who = |at| site.sessions(2, &["--address", &swarm::inner(9).to_string(), "--at", at]);
    assert_eq!(who(ninth["start"].as_str().unwrap()), std::slice::from_ref(ninth));
    assert!(who("1 hour ago").is_empty() && who("tomorrow").is_empty());
    let warning = site.run(2, &[CLI, "sessions", "--at", "tomorrow"]).stderr;
    assert!(String::from_utf8_lossy(&warning).contains("no daemon confirms"));
}

#[test]
fn audit_log_names_the_login_user_the_member_and_the_result_of_each_command() {
    let mut site = Site::new();
    let owner = site.healthy_owner();
    let standby = owner % 3 + 1;
    let history = |member| site.cluster.run_cli(member, &["config", "log"]).unwrap();
    wait("the first revision", || (history(standby)[0]["revision"] == 1).then_some(()));
    let path = |name| site.testbed.dir(name).to_str().unwrap().to_owned();
    let (file, capture) = (path("export.toml"), path("capture.pcapng"));

    assert_eq!(site.sudo(standby, &["config", "export", &file]), Some(0));
    let exported = fs::read_to_string(&file).unwrap();
    // The second change is so large that the daemon decodes it on another thread.
    for (revision, users) in [("1", 1), ("2", 1_000)] {
        let user = |n| format!("[[user]]\nname = \"u{n}\"\npassword = \"{}\"\n", "hush".repeat(60));
        fs::write(&file, (0..users).map(user).fold(exported.clone(), |all, it| all + &it)).unwrap();
        assert_eq!(site.sudo(standby, &["config", "diff", &file]), Some(5));
        assert_eq!(
            site.sudo(standby, &["config", "apply", &file, "--if-revision", revision]),
            Some(0)
        );
    }
    fs::write(&file, exported).unwrap();
    assert_eq!(site.sudo(owner, &["config", "apply", &file, "--if-revision", "2"]), Some(1));
    assert_eq!(history(owner)[0]["revision"], 3);
    assert_eq!(history(owner)[0]["author"], format!("daemon on member {standby}"));

    site.sudo(owner, &["capture", "--seconds", "1", "--write", &capture]);
    site.sudo(owner, &["sa", "close", "--connection", "swarm"]);
    let read_only = format!("{}.read", site.cluster.socket(owner).display());
    site.sudo(owner, &["config", "export", &path("denied.toml"), "--socket", &read_only]);
    site.healthy_owner();
    site.sudo(owner, &["switchover"]);

    for (member, expected) in [
        (standby, vec!["key_export ok", "config_change ok", "config_change ok"]),
        (
            owner,
            vec![
                "config_change failed",
                "capture ok",
                "sa_change failed",
                "key_export denied",
                "switchover ok",
            ],
        ),
    ] {
        let all =
            || Some(site.records(member, "holdfast-audit")).filter(|it| it.len() >= expected.len());
        let records = wait("the audit records", all);
        let summary = |it: &Value| format!("{} {}", it["action"], it["result"]).replace('"', "");
        assert_eq!(records.iter().map(summary).collect::<Vec<_>>(), expected);
        for (number, record) in (1..).zip(records) {
            assert_eq!(record["number"], number);
            let who = json!([record["user"], record["login_user"], record["member"]]);
            assert_eq!(who, json!(["root", "daemon", member]));
            assert!(!record.to_string().contains("hush"), "{record}");
        }
    }
}
