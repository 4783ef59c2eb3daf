//! Tests the systemd unit with which docs/targets.md prepares a target.
//!
//! A testbed has no init system. systemd's tools therefore check and enable the unit, and the test
//! runs its commands.

use super::*;
use holdfast_testbed::process::run;
use holdfast_testbed::topology::Size;

const PAGE: &str = include_str!("../../../docs/targets.md");
const UNIT: &str = "holdfast-target-network";
const UNIT_DIRECTORY: &str = "etc/systemd/system";

/// The ARP settings that a target needs, which are 0 after a boot.
const ARP_SETTINGS: [(&str, &str); 2] =
    [("net.ipv4.conf.all.arp_ignore", "1"), ("net.ipv4.conf.all.arp_announce", "2")];

/// Returns the lines of the unit file that the page writes and then enables.
fn unit_of_manual() -> Vec<&'static str> {
    let writes = format!("cat >/{UNIT_DIRECTORY}/{UNIT}.service <<'END'");
    let mut lines = PAGE.lines().map(str::trim).skip_while(|it| *it != writes).skip(1);
    let unit = lines.by_ref().take_while(|it| *it != "END").collect();

    let enables = format!("systemctl enable --now {UNIT}");
    assert_eq!(lines.next(), Some(enables.as_str()));
    unit
}

/// Installs a unit below `root`, and asserts that systemd accepts it and would start it at boot.
fn assert_starts_at_boot(unit: &[&str], root: &Path) {
    let directory = root.join(UNIT_DIRECTORY);
    let file = directory.join(format!("{UNIT}.service"));
    fs::create_dir_all(&directory).expect("a directory");
    fs::write(&file, unit.join("\n")).expect("a unit file");

    // Without `--recursive-errors`, a misspelt setting is only a warning.
    let verify = ["verify", "--man=no", "--recursive-errors=no", file.to_str().expect("UTF-8")];
    run("systemd-analyze", &verify).expect("a valid unit");

    run("systemctl", &["--root", root.to_str().expect("UTF-8"), "enable", UNIT]).expect("enabled");
    assert!(directory.join(format!("multi-user.target.wants/{UNIT}.service")).is_symlink());
    for ordering in ["Wants=network-online.target", "After=network-online.target"] {
        assert!(unit.contains(&ordering), "the return route needs the target's own address");
    }
}

/// Removes the testbed's preparation of a target, as a reboot would.
fn forget_setup(target: &Namespace) {
    let batch = format!("address del {COMMON}/32 dev lo\nroute del 10.77.0.0/16\n");
    target.ip_batch(&batch).expect("the target was prepared");

    for (name, _) in ARP_SETTINGS {
        target.run(&["sysctl", "-w", &format!("{name}=0")]).expect("sysctl");
    }
}

#[test]
fn manuals_unit_starts_at_boot_and_restores_the_setup_of_a_target() {
    let plan = TestPlan { size: Size { members: 1, targets: 1 }, ..TestPlan::default() };
    let setup = plan.connected().expect("the testbed starts");
    let target = setup.testbed.topology.target(1).expect("a target");
    let unit = unit_of_manual();
    assert_starts_at_boot(&unit, &setup.testbed.dir("target-disk"));
    forget_setup(target);

    // The second run is the restart that the page advises after a change to the interface.
    for _ in 0..2 {
        for command in unit.iter().filter_map(|it| it.strip_prefix("ExecStart=")) {
            target.run(&Vec::from_iter(command.split_whitespace())).expect("the unit's command");
        }
    }

    setup.expect_traffic();
    for (name, value) in ARP_SETTINGS {
        assert_eq!(target.run(&["sysctl", "-n", name]).expect("sysctl").trim(), value, "{name}");
    }
}
