//! Tests of the hook runner as a separate process, while the daemon starts and stops.

use super::{CLI, Cluster};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

#[test]
fn hook_script_runner_started_before_the_daemon_gets_events_after_each_daemon_start() {
    let mut cluster = Cluster::new(70);
    let (hook, log) = (cluster.path("hooks/record"), cluster.path("log-hooks"));
    let events = cluster.path("events");
    fs::create_dir(cluster.path("hooks")).unwrap();
    fs::write(&hook, format!("#!/bin/sh\necho $HOLDFAST_EVENT >>{}\n", events.display())).unwrap();
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755)).unwrap();
    let mut runner = Command::new(CLI);
    runner.arg("--socket").arg(cluster.path("socket-1"));
    runner.args(["hooks", "--dir"]).arg(cluster.path("hooks"));
    // The cluster ends this process together with its daemons.
    cluster.daemons[3] = Some(runner.stderr(fs::File::create(&log).unwrap()).spawn().unwrap());
    cluster.wait("the runner's message about the missing daemon", || {
        fs::read_to_string(&log).ok()?.contains("holdfast hooks: ").then_some(())
    });
    for starts in 1..=2 {
        cluster.start(1);
        cluster.wait("a state event for this start of the daemon", || {
            let seen = fs::read_to_string(&events).ok()?;
            (seen.lines().filter(|event| *event == "state").count() >= starts).then_some(())
        });
        cluster.kill(1);
    }
}
