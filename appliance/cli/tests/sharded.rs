//! Tests of commands that cover several shards, against one mock daemon for each shard.

use super::*;
use crate::config::shards::socket_of;
use holdfast_api::{IkeSa, Revision, Setting, SettingChange, Settings, SettingsPlan, ShardStatus};
use serde_json::json;
use std::collections::BTreeMap;
use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

/// A mock of one shard's daemon on member 1. Shard N is owned by member N + 1.
struct Daemon {
    shard: u8,
    status: Status,
    /// The texts of all revisions of the configuration, by the name of the setting.
    history: Vec<BTreeMap<String, String>>,
    note: String,
    joining: Vec<String>,
    /// The findings about every change.
    findings: Vec<holdfast_api::Finding>,
}

impl Daemon {
    fn new(shard: u8) -> Self {
        let mut status = samples::status();
        status.shard = Some(ShardStatus { number: shard.into(), count: 3, old_sas: 0 });
        let history = vec![BTreeMap::new(); usize::from(shard) + 1];
        let mut daemon = Self {
            shard,
            status,
            history,
            note: String::new(),
            joining: Vec::new(),
            findings: Vec::new(),
        };
        *daemon.owner() = u64::from(shard) + 1;
        daemon
    }

    fn owner(&mut self) -> &mut u64 {
        &mut self.status.cluster.as_mut().unwrap().owner.as_mut().unwrap().member
    }

    fn settings(&self, with_keys: bool, wanted: impl Fn(&str) -> bool) -> ResponseKind {
        let digest = format!("password_digest = \"{}", self.shard);
        let entries = self.history.last().unwrap().iter().filter(|(name, _)| wanted(name));
        let settings = entries.map(|(name, text)| {
            let text =
                if with_keys { text.clone() } else { text.replace("password = \"", &digest) };
            Setting { name: name.clone(), rank: 0, text: Some(text) }
        });
        let (settings, revision) = (settings.collect(), self.history.len() as u64);
        let revisions = vec![Revision { revision, note: self.note.clone(), ..Revision::default() }];
        ResponseKind::Settings(Box::new(Settings {
            settings,
            revision,
            revisions,
            ..Settings::default()
        }))
    }

    fn answer(&mut self, request: RequestKind) -> ResponseKind {
        let (owner, done) = (*self.owner(), ResponseKind::Done(Done::default()));
        match request {
            RequestKind::Status(_) => ResponseKind::Status(Box::new(self.status.clone())),
            RequestKind::ClusterStatus(_) => {
                ResponseKind::ClusterStatus(Box::new(self.status.cluster.clone().unwrap()))
            }
            RequestKind::Settings(it) => self.settings(it.with_keys, |_| true),
            RequestKind::FindSettings(it) => {
                self.settings(false, |name| it.names.iter().any(|it| name.starts_with(it)))
            }
            RequestKind::SaList(_) => {
                let sa = IkeSa { responder_spi: u64::from(self.shard) + 1, ..IkeSa::default() };
                ResponseKind::SaList(SaList {
                    ike_sas: vec![sa],
                    ike_sas_total: 1,
                    ..SaList::default()
                })
            }
            RequestKind::ChangeSettings(change) => {
                let base = change.back_to.map_or(self.history.len(), |it| it as usize);
                let mut new = self.history[base - 1].clone();
                new.retain(|name, _| {
                    !change.whole && change.settings.iter().all(|it| it.name != *name)
                });
                new.extend(change.settings.into_iter().filter_map(|it| Some((it.name, it.text?))));
                let differs = Some(&new) != self.history.last();
                let changes = Vec::from_iter(differs.then(SettingChange::default));
                let findings = self.findings.clone();
                let plan =
                    SettingsPlan { changes, findings, is_judged: true, ..SettingsPlan::default() };
                if change.plan && !change.applies_plan {
                    return ResponseKind::SettingsPlan(plan);
                }
                if let Some(refusal) = change.consent.unwrap_or_default().refusal(&plan) {
                    return ResponseKind::Failure(refusal);
                }
                if differs {
                    self.history.push(new);
                    self.note = change.note;
                }
                ResponseKind::Done(Done { plan: Some(Box::new(plan)), ..Done::default() })
            }
            _ if owner != 1 => {
                let fix = format!("run the command on member {owner}");
                ResponseKind::Failure(Failure::of(
                    holdfast_api::FailureCode::NotOwner,
                    "not the owner",
                    &fix,
                ))
            }
            RequestKind::ChangeMembers(change) => {
                self.joining.extend(change.add.map(|new| new.address));
                done
            }
            _ => done,
        }
    }
}

fn converse(mut stream: UnixStream, daemon: &Mutex<Daemon>) {
    let (mut reader, mut piece) = (FrameReader::default(), [0; 1_024]);
    while let Ok(read @ 1..) = stream.read(&mut piece) {
        reader.push(&piece[..read]);
        while let Some(request) = reader.next_message().unwrap() {
            let request = Request::decode(request.as_slice()).unwrap().kind.unwrap();
            let kind = Some(daemon.lock().unwrap().answer(request));
            stream.write_all(&encode_frame(&Response { kind }).unwrap()).unwrap();
        }
    }
}

/// A machine with the mock daemons of three shards.
struct Machine {
    home: tempfile::TempDir,
    base: PathBuf,
    daemons: [Arc<Mutex<Daemon>>; 3],
}

impl Machine {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let base = home.path().join("run/socket");
        let daemons = [0, 1, 2].map(|shard| {
            let socket = socket_of(&base, shard);
            fs::create_dir(socket.parent().unwrap()).unwrap();
            fs::write(crate::common::stats::path_beside(&socket), "").unwrap();
            let listener = UnixListener::bind(socket).unwrap();
            let daemon = Arc::new(Mutex::new(Daemon::new(shard)));
            let served = Arc::clone(&daemon);
            thread::spawn(move || {
                // Like the daemon, the mock serves a second connection while the first is open.
                for stream in listener.incoming() {
                    let served = Arc::clone(&served);
                    thread::spawn(move || converse(stream.unwrap(), &served));
                }
            });
            daemon
        });
        Self { home, base, daemons }
    }

    fn daemon(&self, shard: usize) -> MutexGuard<'_, Daemon> {
        self.daemons[shard].lock().unwrap()
    }

    /// Runs a command while the directories of the shards `down` are gone, as systemd leaves them.
    #[track_caller]
    fn run(&self, down: &[u8], line: &str, exit: Exit) -> Ran {
        let places = down.iter().map(|shard| {
            let directory = socket_of(&self.base, *shard).parent().unwrap().to_owned();
            (directory, self.home.path().join(shard.to_string()))
        });
        places.clone().for_each(|(here, away)| fs::rename(here, away).unwrap());
        let words = ["--socket", self.base.to_str().unwrap()].into_iter().chain(line.split(' '));
        let ran = holdfast(&words.collect::<Vec<_>>());
        places.for_each(|(here, away)| fs::rename(away, here).unwrap());
        assert_eq!(ran.exit, exit, "{line}\n{}{}", ran.out, ran.stderr);
        ran
    }

    /// Adds the user alice with a password from a pipe, which can be read only once.
    #[track_caller]
    fn add_alice(&self, down: &[u8], password: &str, exit: Exit) -> Ran {
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(password.as_bytes()).unwrap();
        drop(writer);
        self.run(
            down,
            &format!("user add alice --password-file /dev/fd/{}", reader.as_raw_fd()),
            exit,
        )
    }

    /// Returns for each shard whether it has the user alice with the password `hush`.
    fn has_alice(&self) -> [bool; 3] {
        [0, 1, 2].map(|shard| {
            let text = self.daemon(shard).history.last().unwrap().get("user.alice").cloned();
            text.inspect(|text| assert!(text.contains("password = \"hush\""), "{text}")).is_some()
        })
    }
}

#[test]
fn change_names_the_shards_that_it_missed_and_is_completed_by_repeating_it() {
    let machine = Machine::new();
    assert!(machine.add_alice(&[1, 2], "hush", Exit::Failure).stderr.contains("for shards 1, 2"));
    machine.add_alice(&[], "another", Exit::Usage);
    assert_eq!(machine.has_alice(), [true, false, false]);
    machine.add_alice(&[], "hush", Exit::Ok);
    assert_eq!(machine.has_alice(), [true; 3]);

    let json = machine.run(&[0], "user remove alice --json", Exit::Failure).json();
    assert_eq!(json["shards"][0]["error"]["kind"], "failed");
    assert_eq!(machine.has_alice(), [true, false, false]);
    machine.run(&[], "user remove alice", Exit::Ok);
    assert_eq!(machine.has_alice(), [false; 3]);
    machine.run(&[], "user remove alice", Exit::Usage);
}

#[test]
fn hazard_in_the_last_shard_keeps_a_change_from_all_shards() {
    use holdfast_api::{Finding, FindingCode, Severity};
    const FILE: &str = "[addresses]\ncommon = '203.0.113.1'\noutside_prefix = '203.0.113.0/24'\n\
        inside = '192.0.2.1'\ninside_prefix = '192.0.2.0/24'\n\
        [[connection]]\nname = 'road'\npsk = 'hush-hush-hush'\nremote_ts = ['10.77.0.0/16']\n";
    let machine = Machine::new();
    machine.add_alice(&[], "hush", Exit::Ok);
    let file = machine.home.path().join("new.toml");
    fs::write(&file, FILE).unwrap();
    let hazard = Finding::new(FindingCode::LoginLost, Severity::Hazard, "lost".to_owned(), "");
    machine.daemon(2).findings.push(hazard);

    for line in ["user remove alice".to_owned(), format!("config apply {}", file.display())] {
        let refused = machine.run(&[], &format!("{line} --json"), Exit::Failure).json();
        assert_eq!(refused["error"]["code"], "consent_needed", "{line}");
        assert_eq!(machine.has_alice(), [true; 3], "{line}");
    }
    machine.run(&[], "user remove alice --accept login_lost", Exit::Ok);
    assert_eq!(machine.has_alice(), [false; 3]);
}

#[test]
fn change_through_the_socket_of_one_shard_fails_for_the_others() {
    let machine = Machine::new();
    machine.add_alice(&[], "hush", Exit::Ok);
    let forwarded = machine.home.path().join("forwarded");
    std::os::unix::fs::symlink(&machine.base, &forwarded).unwrap();
    for (shard, socket) in [(0, forwarded), (1, socket_of(&machine.base, 1))] {
        let ran = holdfast(&["--socket", socket.to_str().unwrap(), "user", "remove", "alice"]);
        assert_eq!(ran.exit, Exit::Failure);
        assert!(ran.stderr.contains(&format!("only shard {shard} of 3")), "{}", ran.stderr);
    }
    assert_eq!(machine.has_alice(), [false, false, true]);
}

#[test]
fn repeated_rollback_reaches_the_missed_shard_with_its_secrets_and_does_not_undo_itself() {
    let machine = Machine::new();
    machine.add_alice(&[], "hush", Exit::Ok);
    machine.run(&[], "user remove alice", Exit::Ok);
    machine.run(&[2], "config rollback --note oops", Exit::Failure);
    assert_eq!(machine.has_alice(), [true, true, false]);
    machine.run(&[], "config rollback --note oops", Exit::Ok);
    assert_eq!(machine.has_alice(), [true; 3]);
    machine.run(&[], "config rollback", Exit::Ok);
    assert_eq!(machine.has_alice(), [false; 3]);
}

#[test]
fn digest_that_any_shard_has_shown_is_restored_to_its_secret() {
    let machine = Machine::new();
    machine.add_alice(&[], "hush", Exit::Ok);
    let text = Some("former_password_digest = \"2hush\"\nkey_digest = \"unknown\"\n".to_owned());
    let mut desired = [Setting { name: "user.bob".into(), rank: 0, text }];
    shards::configuration::restore_secrets(&shards::Shards::all(&machine.base), &mut desired);
    assert_eq!(
        desired[0].text.as_deref(),
        Some("former_password = \"hush\"\nkey_digest = \"unknown\"\n")
    );
}

#[test]
fn status_gives_one_verdict_for_all_shards_and_reports_uneven_load_and_differences() {
    let machine = Machine::new();
    machine.add_alice(&[], "hush", Exit::Ok);
    assert_eq!(machine.run(&[], "status --json", Exit::Ok).json()["advice"], json!([]));
    let out = machine.run(&[0], "status", Exit::Degraded).out;
    assert!(out.starts_with("DEGRADED") && out.contains("0  no answer"), "{out}");
    assert_fits_width(&out);
    *machine.daemon(2).owner() = 1;
    assert!(machine.run(&[], "status --wide", Exit::Ok).out.contains("--shard 2 --to 3"));
    machine.run(&[], "user remove alice --shard 1", Exit::Ok);
    let out = machine.run(&[], "status --wide", Exit::Degraded).out;
    assert!(out.contains("shard 1 differs from that of shard 0: user.alice"), "{out}");
}

#[test]
fn member_may_stop_only_if_every_shard_keeps_its_majority() {
    let machine = Machine::new();
    let may_stop = || stopping::may_stop(&machine.run(&[], "status --json", Exit::Ok).json(), 2);
    may_stop().unwrap();
    let obstacle = Some("the majority needs it".to_owned());
    machine.daemon(1).status.cluster.as_mut().unwrap().members[1].stop_obstacle = obstacle;
    assert!(may_stop().unwrap_err().message.contains("in shard 1, the majority"));
}

#[test]
fn list_is_filtered_and_sorted_across_shards_and_says_what_it_lacks() {
    let machine = Machine::new();
    let shards = |options: &str| -> Value {
        let json = machine.run(&[], &format!("sa list --json {options}"), Exit::Ok).json();
        json["ike_sas"].as_array().unwrap().iter().map(|sa| sa["shard"].clone()).collect()
    };
    assert_eq!(shards("--sort -responder_spi --limit 2"), json!([2, 1]));
    assert_eq!(shards("--where shard=1"), json!([1]));
    let ran = machine.run(&[2], "sa list", Exit::Failure);
    assert!(ran.out.starts_with("SHARD") && ran.out.contains("2 IKE SAs"), "{}", ran.out);
    assert!(ran.stderr.contains("shard 1 (member 2)") && ran.stderr.contains("FAILED for shard 2"));
    assert!(machine.run(&[], "top --once", Exit::Usage).stderr.contains("--shard N"));
}

#[test]
fn owner_commands_reach_the_own_shards_and_name_the_owners_of_the_others() {
    let machine = Machine::new();
    *machine.daemon(2).owner() = 1;
    let stderr = machine.run(&[], "cluster add 4=192.0.2.4:7000", Exit::NotOwner).stderr;
    assert!(stderr.contains("shard 1: not the owner; run the command on member 2"), "{stderr}");
    let joining = [0, 1, 2].map(|shard| machine.daemon(shard).joining.concat());
    assert_eq!(joining, ["192.0.2.4:7000", "", "192.0.2.4:7020"]);
    assert!(machine.run(&[], "switchover", Exit::Ok).out.starts_with("In shards 0, 2:"));
    machine.run(&[2], "switchover", Exit::Failure);
}
