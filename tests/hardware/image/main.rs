//! Boots the appliance's disk image in an emulated machine, as one member of a cluster. Needs root.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test's helper fails its test and prints what it found"
)]

mod simulated_appliances;

#[path = "../../support/common/mod.rs"]
mod common;

use common::{TIMEOUT, TestPlan, TestSetup, programs};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::machine::{Machine, NicModel, OtherDisk, Server};
use holdfast_testbed::member::Cluster;
use holdfast_testbed::probe::Prober;
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::time::Timestamp;
use holdfast_testbed::topology::{COMMON, ECHO_PORT};
use holdfast_testbed::wait::wait_until;
use rustix::process::setpriority_process;
use serde_json::{Value, json};
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The cluster member that runs in the emulated machine.
const MACHINE: u8 = 3;
/// The path in the emulated appliance to which a release is uploaded for an upgrade.
const FILE: &str = "/var/tmp/holdfast.system";
/// The timeout for the appliance's disk image to start as a cluster member. With half a core, the
/// emulated machine takes minutes to boot and catch up.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(600);
/// The interval between probes. Each probe makes the owner exchange replay marks with the other
/// members, and an emulated CPU cannot do that a thousand times a second. A failover in place of a
/// switchover still loses about twenty probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
const EMULATOR_NICENESS: i32 = -5;

/// Repartitions a disk image as in release 0.1, which had one system partition as large as today's
/// two system partitions together.
const WITH_ONE_SYSTEM: &str = r#"sfdisk --dump "$1" |
    sed '/"holdfast-system-b"/d; /"holdfast-system"/s/size= *[0-9]*/size=1048576/; s/img4 :/img3 :/' |
    sfdisk --quiet --wipe=never --wipe-partitions=never "$1""#;
/// Gives a disk image the boot entry of release 0.3.0, which that release passes on to its
/// successor. The arguments from the machine ID on differ between machines, and remain.
const WITH_ENTRY_OF_0_3_0: &str = r#"entry=::loader/entries/holdfast.conf
    own=$(mtype -i "$1@@1M" $entry | grep -o 'systemd.machine_id=.*')
    printf '%s\n' 'title Holdfast 0.3.0' 'sort-key holdfast' 'version 1' 'linux /holdfast/vmlinuz' \
        'initrd /holdfast/initrd.img' "options root=PARTLABEL=holdfast-system rootfstype=squashfs \
ro quiet panic=5 gpt console=tty0 console=ttyS0,115200 $own" >"$1.conf"
    mcopy -o -i "$1@@1M" "$1.conf" $entry"#;

#[test]
fn appliance_image_boots_serves_as_owner_and_fails_over() {
    let plan =
        TestPlan { large_file_bytes: 24 << 20, limit_bytes_per_s: 1 << 20, ..TestPlan::default() };
    let setup = plan
        .build_with(|cluster, testbed| {
            [1, 2].into_iter().try_for_each(|n| cluster.start(testbed, n))
        })
        .expect("two members serve");
    setup.connect_all().expect("the tunnel comes up");
    let programs = programs().holdfastd;
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let programs = programs.parent().expect("a directory");
    let (testbed, cluster, nics) = (&setup.testbed, &setup.cluster, &[NicModel::Virtio]);
    let server = Server { sector_bytes: 4_096, other_disk: OtherDisk::Before, change: None };
    let mut machine =
        Machine::start_with(testbed, cluster, MACHINE, nics, root, programs, Some(server))
            .expect("the machine boots");
    machine
        .wait_until_up(&setup.testbed)
        .inspect_err(|_| print_logs(&setup, &machine))
        .expect("it starts");
    let fit = || Ok(setup.cluster.status(1)?.all_healthy().then_some(()));
    wait_until("the machine to be fit", STARTUP_TIMEOUT, fit)
        .inspect_err(|_| print_logs(&setup, &machine))
        .expect("the machine is a healthy member");

    let kept = machine.run(&setup.testbed, "df -h /var").expect("a disk");
    assert!(kept.contains(" 7."), "what is kept has the rest of the disk: {kept}");
    expect_only_boot_disk_in_use(&setup, &machine);
    // This unit fails if it waits until its timeout.
    let online = "systemctl is-active systemd-networkd-wait-online && networkctl list";
    let links = machine.run(&setup.testbed, online).expect("the boot waits for no unused port");
    let is_unplugged = |it: &str| it.contains("no-carrier") && it.contains("configuring");
    assert!(links.lines().any(is_unplugged), "{links}");
    wait_for_second_serial_port(&machine, "To change the management address");
    let consoles = "systemctl list-units --all --plain --no-legend 'serial-getty@*'";
    let consoles = machine.run(&setup.testbed, consoles).expect("a list");
    assert_eq!(consoles.lines().count(), 2, "no console on a port that is absent: {consoles}");

    hand_over_to_machine(&setup);
    machine.restore_from_snapshot(&setup.testbed).expect("the machine resumes from its snapshot");
    setup.wait_for("a successor", |setup| matches!(owner_by(setup, 1), Some(1 | 2)));
    setup.expect_traffic();
    let output = "journalctl --no-pager -b -u holdfastd | grep 'rolled back to a snapshot'";
    wait_until("the machine to say what befell it", STARTUP_TIMEOUT, || {
        Ok(machine.run(&setup.testbed, output).ok())
    })
    .inspect_err(|_| print_logs(&setup, &machine))
    .expect("the kernel reports the value");
    wait_until("the machine to be fit again", STARTUP_TIMEOUT, fit)
        .inspect_err(|_| print_logs(&setup, &machine))
        .expect("the machine is a healthy member");

    let services = "systemctl is-active holdfast-hooks && systemctl is-active systemd-resolved && \
        python3 -c 'import ssl, urllib.request as it; \
        print(it.urlopen(\"http://127.0.0.1:9179/metrics\").read().decode())' && \
        test -x /usr/share/holdfast/move-address-aws";
    let metrics = machine.run(&setup.testbed, services).expect("the hooks and the exporter run");
    assert!(metrics.contains("holdfast_up 1"), "{metrics}");
    hand_over_to_machine(&setup);
    // The emulator has a generation ID device, so the default guardian reports crashes.
    setup.wait_for("the machine's guardian", |setup| {
        let status = setup.cluster.run_cli(1, &["cluster", "status"]);
        status.is_ok_and(|status| status["members"][2]["guardian_connected"] == true)
    });
    machine.check_privileges(&setup.testbed).expect("every thread is confined");
    let settings = "[ $(stat -c %u /var/lib/holdfast) = 700 ] && nft list chain inet holdfast cluster | grep accept && \
        setpriv --reuid=holdfastd --regid=holdfastd --clear-groups cat /boot/loader/entries/*";
    machine
        .run(&setup.testbed, settings)
        .expect("a fixed user, a filter and readable boot entries");
    machine.run(&setup.testbed, "systemctl kill -s KILL holdfastd").expect("the daemon runs");
    let proof = "journalctl --no-pager -b -u holdfast-guardian | grep 'holdfastd has exited'";
    wait_until("the guardian's report", STARTUP_TIMEOUT, || {
        Ok(machine.run(&setup.testbed, proof).ok())
    })
    .expect("the guardian reports the crash");
    wait_until_eligible(&setup, &machine);

    let download = setup.testbed.start_download().expect("a download starts");
    hand_over_to_machine(&setup);
    setup.expect_traffic();
    let status = machine.run(&setup.testbed, "holdfast status || [ $? = 3 ]").expect("a status");
    println!("{status}");
    assert!(status.contains("is owned by member 3"), "{status}");

    machine.power_off();
    setup.wait_for("a successor", |setup| matches!(owner_by(setup, 1), Some(1 | 2)));
    setup.expect_traffic();
    wait_until("the end of the download", TIMEOUT, || Ok(download.is_done().then_some(())))
        .expect("it ends");
    let download = download.finish().expect("a download");
    assert_eq!((download.failure, download.sha256), (None, setup.testbed.content.sha256.clone()));
}

#[test]
fn appliance_upgrades_and_rolls_back_a_bad_release_automatically() {
    let plan = TestPlan { limit_bytes_per_s: 1 << 20, ..TestPlan::default() };
    let setup = plan
        .build_with(|cluster, testbed| {
            [1, 2].into_iter().try_for_each(|n| cluster.start(testbed, n))
        })
        .expect("two members serve");
    setup.connect_all().expect("the tunnel comes up");
    let programs = programs().holdfastd;
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let programs = programs.parent().expect("a directory");
    let (testbed, cluster, nics) = (&setup.testbed, &setup.cluster, &[NicModel::Virtio]);
    // Only the other disk has a partition for the upgrade.
    let server = server_with(OtherDisk::After, WITH_ONE_SYSTEM);
    let machine = Machine::start_with(testbed, cluster, MACHINE, nics, root, programs, server)
        .expect("the machine boots");
    wait_until_eligible(&setup, &machine);
    let change = "holdfast system kernel-arguments consoleblank=600";
    machine.run(&setup.testbed, change).expect("the boot entry is changed");
    let release = signed_release(&setup, &machine);
    machine.send(&setup.testbed, &release, FILE).expect("the release fits on the machine");

    hand_over_to_machine(&setup);
    let prober = start_prober(&setup);
    setup.wait_for("an answer", |_| prober.answered() > 0);
    let plainly = probes_lost_during(&setup, &prober, || {
        machine.run(&setup.testbed, "holdfast handover").expect("the switchover succeeds");
    });
    hand_over_to_machine(&setup);
    // This is the procedure in docs/appliance.md for a release that lacks the upgrade command.
    let first = format!(
        "{{ mountpoint -q /mnt || mount {FILE} /mnt; }} && lib=/mnt/usr/lib/x86_64-linux-gnu && \
         $lib/ld-linux-x86-64.so.2 --library-path $lib /mnt/usr/bin/holdfast"
    );
    let upgraded = probes_lost_during(&setup, &prober, || {
        upgrade(&setup, &machine, &first);
        wait_for_system(&setup, &machine, 2, "kept");
    });

    expect_only_boot_disk_in_use(&setup, &machine);
    let arguments = machine.run(&setup.testbed, "cat /proc/cmdline").expect("a command line");
    assert!(arguments.contains(" consoleblank=600"), "the upgrade keeps the change: {arguments}");

    machine.run(&setup.testbed, "holdfast system rollback").expect("the rollback succeeds");
    wait_for_system(&setup, &machine, 2, "given_up");
    wait_until_eligible(&setup, &machine);

    let tampered = tampered_release(&setup);
    machine.send(&setup.testbed, &tampered, FILE).expect("the release fits on the machine");
    let refusal =
        machine.run(&setup.testbed, &format!("! holdfast system upgrade --force {FILE} 2>&1"));
    let refusal = refusal.expect("the upgrade fails");
    assert!(refusal.contains("was changed after it was signed"), "{refusal}");
    assert_eq!(state_of(&setup, &machine, 2).as_deref(), Some("given_up"));

    let bad = bad_release(&setup);
    machine.send(&setup.testbed, &bad, FILE).expect("the release fits on the machine");
    let setting = "/etc/holdfast/forbid-downgrade";
    let script = format!(
        "touch {setting} && ! holdfast system upgrade --force {FILE} 2>&1 && rm {setting} && holdfast system verify {FILE}"
    );
    let output = machine.run(&setup.testbed, &script).expect("the downgrade fails");
    assert!(output.contains("forbids downgrades") && output.contains("warning: "), "{output}");
    hand_over_to_machine(&setup);
    let returned = probes_lost_during(&setup, &prober, || {
        upgrade(&setup, &machine, "holdfast");
        // The bad release reuses the slot and the number of the release that was rolled back.
        wait_for_system(&setup, &machine, 2, "given_up");
        wait_until_eligible(&setup, &machine);
    });
    println!("lost by a handover: {plainly}, by an upgrade: {upgraded}, by a bad one: {returned}");
    let status = machine.run(&setup.testbed, "holdfast system status").expect("a status");
    println!("{status}");
    setup.expect_traffic();
    assert!(upgraded.max(returned) <= plainly, "more than by a handover");

    expect_only_boot_disk_in_use(&setup, &machine);
    expect_refusal_with_copied_disk(&setup, &machine);
}

#[test]
fn rolling_upgrade_stops_at_a_member_that_does_not_come_back() {
    let plan = TestPlan { limit_bytes_per_s: 1 << 20, ..TestPlan::default() };
    let start = |cluster: &mut Cluster, testbed: &Testbed| {
        [1, 2]
            .into_iter()
            .try_for_each(|n| simulated_appliances::start(cluster, testbed, n, &plan.programs))
    };
    let setup = plan.build_with(start).expect("two members serve");
    setup.connect_all().expect("the tunnel comes up");
    let programs = plan.programs.holdfastd.parent().expect("a directory");
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    // While another member restarts, the owner's lease depends on the emulator. That member's work
    // would run on a machine of its own, so it must not take the emulator's CPU time.
    setpriority_process(None, EMULATOR_NICENESS).expect("this test needs root");
    let (testbed, cluster, nics) = (&setup.testbed, &setup.cluster, &[NicModel::Virtio]);
    let server = server_with(OtherDisk::Before, WITH_ENTRY_OF_0_3_0);
    let machine = Machine::start_with(testbed, cluster, MACHINE, nics, root, programs, server)
        .expect("the machine boots");
    setpriority_process(None, 0).expect("a priority can be lowered");
    wait_until_eligible(&setup, &machine);
    let (release, bad) = (signed_release(&setup, &machine), bad_release(&setup));
    wait_until_eligible(&setup, &machine);

    let prober = start_prober(&setup);
    setup.wait_for("an answer", |_| prober.answered() > 0);
    hand_over_to(&setup, &machine, 2);
    let plainly = probes_lost_during(&setup, &prober, || hand_over_to(&setup, &machine, 1));
    let first = [1, 2].map(|member| started(&setup, member));
    let mut output = None;
    let upgraded = probes_lost_during(&setup, &prober, || {
        output = Some(upgrade_all(&setup, &machine, &release));
    });
    println!("lost by a handover: {plainly}, by the upgrade of all: {upgraded}");
    let output = output.expect("an answer").inspect_err(|_| print_logs(&setup, &machine));
    let output = output.expect("all come back");
    assert_eq!(output["upgraded"], json!([2, 3, 1]), "the owner last");
    assert_eq!(state_of(&setup, &machine, 2).as_deref(), Some("kept"));
    expect_only_boot_disk_in_use(&setup, &machine);
    let second = [1, 2].map(|member| started(&setup, member));
    assert!(first[0] != second[0] && first[1] != second[1], "{first:?} {second:?}");
    setup.expect_traffic();

    hand_over_to(&setup, &machine, 2);
    wait_until_eligible(&setup, &machine);
    let mut output = None;
    let returned = probes_lost_during(&setup, &prober, || {
        output = Some(upgrade_all(&setup, &machine, &bad));
    });
    println!("lost by the bad one: {returned}");
    let refusal = output.expect("an answer").expect_err("the machine rolled back");
    println!("{refusal}");
    let refusal = refusal.to_string();
    assert!(
        refusal.contains("member 3: the member did not become ready with the new release"),
        "{refusal}"
    );
    assert!(refusal.contains("members upgraded so far: 1"), "{refusal}");
    assert_eq!(state_of(&setup, &machine, 3).as_deref(), Some("given_up"));
    let third = [1, 2].map(|member| started(&setup, member));
    assert!(third[0] != second[0] && third[1] == second[1], "{second:?} {third:?}");
    wait_until_eligible(&setup, &machine);
    setup.expect_traffic();
    assert!(upgraded.max(returned) <= plainly, "more than by a handover");
}

fn start_prober(setup: &TestSetup) -> Prober {
    let server = SocketAddrV4::new(COMMON, ECHO_PORT);
    Prober::start_paced(&setup.testbed.topology.client, server, PROBE_INTERVAL).expect("a prober")
}

/// Runs `holdfast cluster upgrade` for all members and returns its JSON output.
fn upgrade_all(setup: &TestSetup, machine: &Machine, file: &Path) -> Result<Value, TestbedError> {
    let visit = simulated_appliances::ssh_script(&setup.testbed, machine)?;
    let (holdfast, file) = (programs().holdfast, file.display().to_string());
    let holdfast = holdfast.display().to_string();
    let command = [&holdfast, "--json", "cluster", "upgrade", &file, "--at", "root@10.99.0.1"];
    let words = [command.as_slice(), &["--ssh", &visit]].concat();
    let output = setup.testbed.topology.member(MACHINE)?.run(&words)?;
    Ok(serde_json::from_str(&output).expect("JSON"))
}

/// Returns the start time of the daemon of a cluster node that runs outside the emulated machine.
fn started(setup: &TestSetup, member: u8) -> u64 {
    let status = setup.cluster.status(member).expect("it answers");
    status.0["started_unix_ms"].as_u64().expect("a time")
}

/// Returns the number of probe packets lost from the start of `command` until a node other than the
/// emulated machine serves traffic.
fn probes_lost_during(setup: &TestSetup, prober: &Prober, command: impl FnOnce()) -> u64 {
    let from = Timestamp::now();
    command();
    setup.wait_for("a successor", |setup| matches!(owner_by(setup, 1), Some(1 | 2)));
    let some_answers = || {
        let before = prober.answered();
        setup.wait_for("answers through it", |_| prober.answered() > before + 100);
    };
    some_answers();
    let to = Timestamp::now();
    // The most recent probes are still in flight.
    some_answers();
    let outage = prober.log().outage(from, to);
    if outage.probes_lost > 0 {
        println!("{:.0} ms after the order: {outage:?}", outage.from.ms_since(from));
        for member in [1, 2] {
            println!("{:#?}", setup.cluster.run_cli(member, &["events", "--since", "1h"]));
        }
    }
    outage.probes_lost
}

/// Makes the machine install the release in [`FILE`] with the binary `holdfast`. Retries, because
/// the command is refused while the emulator is too busy for its member to respond in time.
fn upgrade(setup: &TestSetup, machine: &Machine, holdfast: &str) {
    let command = format!("{holdfast} system upgrade {FILE} 2>&1");
    let mut refusal = None;
    let output = wait_until("the machine to install a release", STARTUP_TIMEOUT, || {
        let output = machine.run(&setup.testbed, &command);
        Ok(output.map_err(|error| refusal = Some(error)).ok())
    });
    let output = output.inspect_err(|_| print_logs(setup, machine));
    println!("{}", output.unwrap_or_else(|error| panic!("{error}: {refusal:?}")));
}

/// Waits until `holdfast system status` on the emulated appliance reports `state` for the installed
/// system image with the number `version`.
fn wait_for_system(setup: &TestSetup, machine: &Machine, version: u64, state: &str) {
    let is_so = || Ok((state_of(setup, machine, version).as_deref() == Some(state)).then_some(()));
    wait_until("the machine to decide about a release", STARTUP_TIMEOUT * 2, is_so)
        .inspect_err(|_| print_logs(setup, machine))
        .expect("it does");
}

/// Returns the state of an installed system image from `holdfast system status`, or `None` while
/// the emulated appliance does not respond.
fn state_of(setup: &TestSetup, machine: &Machine, version: u64) -> Option<String> {
    let text = machine.run(&setup.testbed, "holdfast system status --json").ok()?;
    let status: Value = serde_json::from_str(&text).expect("JSON");
    let systems = status["systems"].as_array().expect("a list");
    let found = systems.iter().find(|it| it["version"] == version)?;
    found["state"].as_str().map(str::to_owned)
}

fn server_with(other_disk: OtherDisk, change: &'static str) -> Option<Server> {
    Some(Server { sector_bytes: Server::USUAL_SECTOR_BYTES, other_disk, change: Some(change) })
}

/// Checks that all three file systems come from the boot disk, and that no upgrade was written to
/// the other disk.
fn expect_only_boot_disk_in_use(setup: &TestSetup, machine: &Machine) {
    let script = "cd /dev/disk/by-id && cmp --bytes=4096 virtio-other-part3 /dev/zero && \
        lsblk --noheadings --output MOUNTPOINTS $(realpath virtio-boot)";
    let places = machine.run(&setup.testbed, script).expect("the other disk is unchanged");
    let mut places: Vec<&str> = places.split_whitespace().collect();
    places.sort_unstable();
    assert_eq!(places, ["/", "/boot", "/var"]);
}

/// Gives the other disk the identity of the boot disk, and checks that the machine neither upgrades
/// nor boots again.
fn expect_refusal_with_copied_disk(setup: &TestSetup, machine: &Machine) {
    let copy = "cd /dev/disk/by-id && uuid=$(sfdisk --part-uuid virtio-boot 1) && \
        sfdisk --lock --part-uuid $(realpath virtio-other) 1 $uuid && \
        udevadm trigger --settle --subsystem-match=block";
    machine.run(&setup.testbed, copy).expect("the partition table is changed");
    for command in ["doctor".to_owned(), format!("system upgrade --force {FILE}")] {
        let output = machine.run(&setup.testbed, &format!("! holdfast {command} 2>&1"));
        let output = output.expect("the command fails");
        assert!(output.contains("is a copy of the boot disk"), "{output}");
    }

    let reboot = "systemd-run --on-active=1s systemctl reboot";
    machine.run(&setup.testbed, reboot).expect("the reboot is scheduled");
    wait_for_second_serial_port(machine, "cannot tell which disk");
}

fn wait_for_second_serial_port(machine: &Machine, text: &str) {
    let is_shown = || Ok(machine.second_serial_output().contains(text).then_some(()));
    wait_until("the second serial port", STARTUP_TIMEOUT, is_shown)
        .unwrap_or_else(|error| panic!("{error}: {}", machine.log_tail(40)));
}

/// Builds a release that contains the Holdfast binaries but cannot boot, because its kernel finds
/// no init.
fn bad_release(setup: &TestSetup) -> PathBuf {
    let script = r#"root=$TARGET/image/system/root; mkdir -p bad/boot bad/usr/bin
        cp "$root"/boot/{vmlinuz,initrd.img} bad/boot
        cp "$root"/usr/bin/{holdfast,holdfastd} bad/usr/bin
        mksquashfs bad bad.system -quiet -no-progress
        label_system bad.system 0.0.0; sign_system builder bad.system"#;
    run_as_builder(setup, script).join("bad.system")
}

/// Signs the release that the machine runs with a new key, and makes the machine trust that key.
fn signed_release(setup: &TestSetup, machine: &Machine) -> PathBuf {
    let script = "gpg --batch --passphrase '' --quick-generate-key builder ed25519 sign
        sign_system builder holdfast.system; export_key builder keys";
    let dir = run_as_builder(setup, script);
    let sent = machine.send(&setup.testbed, &dir.join("keys"), "/etc/holdfast/release-keys.gpg");
    sent.expect("the machine receives the key");
    dir.join("holdfast.system")
}

/// Changes the signed release, and gives the copy a matching digest.
fn tampered_release(setup: &TestSetup) -> PathBuf {
    run_as_builder(setup, "tamper_with_system holdfast.system tampered.system")
        .join("tampered.system")
}

/// Runs a script with the signing functions in the directory of the images, and returns that
/// directory.
fn run_as_builder(setup: &TestSetup, script: &str) -> PathBuf {
    let script = format!(
        "for name in common signing trial-release; do . scripts/lib/$name.sh; done
        trap 'gpgconf --kill gpg-agent' EXIT; cd \"$GNUPGHOME\"; {script}"
    );
    let dir = setup.testbed.dir("disks");
    let mut bash = Command::new("bash");
    bash.current_dir(env!("CARGO_MANIFEST_DIR")).env("GNUPGHOME", &dir).args(["-ec", &script]);
    assert!(bash.status().expect("bash runs").success());
    dir
}

fn wait_until_eligible(setup: &TestSetup, machine: &Machine) {
    let fit = || {
        let status = setup.cluster.status(1)?;
        Ok((status.all_healthy() && machine.run(&setup.testbed, "true").is_ok()).then_some(()))
    };
    wait_until("the machine to be fit", STARTUP_TIMEOUT * 2, fit)
        .inspect_err(|_| print_logs(setup, machine))
        .expect("the machine is a healthy member");
}

/// Makes the emulated machine the active node with a switchover. Retries, because the switchover is
/// refused until every SA is ready there, and while the emulator is too busy to respond in time.
fn hand_over_to_machine(setup: &TestSetup) {
    let given = wait_until("the machine to own", STARTUP_TIMEOUT, || {
        if let Some(owner) = owner_by(setup, 1) {
            let _order = setup.cluster.run_cli(owner, &["handover", "--to", "3"]);
        }
        Ok((owner_by(setup, 1) == Some(MACHINE)).then_some(()))
    });
    given.inspect_err(|_| setup.print_logs()).expect("the switchover succeeds");
}

/// Makes a cluster node outside the emulated machine the active node with a switchover.
fn hand_over_to(setup: &TestSetup, machine: &Machine, member: u8) {
    let to = member.to_string();
    let given = wait_until("the member to own", STARTUP_TIMEOUT, || {
        match owner_by(setup, member) {
            Some(owner) if owner == member => return Ok(Some(())),
            Some(MACHINE) => {
                let _order = machine.run(&setup.testbed, &format!("holdfast handover --to {to}"));
            }
            Some(owner) => {
                let _order = setup.cluster.run_cli(owner, &["handover", "--to", &to]);
            }
            None => {}
        }
        Ok(None)
    });
    given.inspect_err(|_| setup.print_logs()).expect("the switchover succeeds");
}

fn owner_by(setup: &TestSetup, member: u8) -> Option<u8> {
    setup.cluster.status(member).ok()?.owner()
}

fn print_logs(setup: &TestSetup, machine: &Machine) {
    println!("machine:\n{}", machine.log_tail(40));
    let journal = machine
        .run(&setup.testbed, "journalctl --no-pager -b -u holdfastd -u holdfast-host | tail -40");
    println!("{journal:?}");
    setup.print_logs();
}
