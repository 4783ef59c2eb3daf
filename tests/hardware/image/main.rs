//! Boots the appliance's disk image in an emulated machine, as one member of a cluster. Needs root.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test's helper fails its test and tells what was there"
)]

mod simulated_appliances;

#[path = "../../support/common/mod.rs"]
mod common;

use common::{PATIENCE, Plan, Scene, programs};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::machine::{Card, Machine};
use holdfast_testbed::member::Cluster;
use holdfast_testbed::probe::Prober;
use holdfast_testbed::process::run;
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::time::Wall;
use holdfast_testbed::wait::wait_until;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The member that runs in the emulated machine.
const MACHINE: u8 = 3;
/// The path in the machine to which a release is uploaded.
const FILE: &str = "/var/tmp/holdfast.system";
/// The startup timeout. With half a core, the emulated machine takes minutes to boot and catch up.
const STARTING: Duration = Duration::from_secs(600);

#[test]
fn a_machine_started_from_the_image_serves_as_owner_and_its_loss_is_survived() {
    let plan = Plan { large_file_bytes: 24 << 20, limit_bytes_per_s: 1 << 20, ..Plan::default() };
    let scene = plan
        .build_with(|cluster, bed| [1, 2].into_iter().try_for_each(|n| cluster.start(bed, n)))
        .expect("two members serve");
    scene.connect_all().expect("the tunnel comes up");
    let programs = programs().holdfastd;
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let programs = programs.parent().expect("a directory");
    let mut machine =
        Machine::start(&scene.bed, &scene.cluster, MACHINE, &[Card::Virtio], root, programs)
            .expect("it is switched on");
    machine
        .wait_until_up(&scene.bed)
        .inspect_err(|_| explain(&scene, &machine))
        .expect("it starts");
    let fit = || Ok(scene.cluster.status(1)?.all_healthy().then_some(()));
    wait_until("the machine to be fit", STARTING, fit)
        .inspect_err(|_| explain(&scene, &machine))
        .expect("it is a member like the others");

    let kept = machine.run(&scene.bed, "df -h /var").expect("a disk");
    assert!(kept.contains(" 7."), "what is kept has the rest of the disk: {kept}");

    give_to_machine(&scene);
    machine.rewind(&scene.bed).expect("it goes on with the memory it had");
    scene.wait_for("a successor", |scene| matches!(owner_by(scene, 1), Some(1 | 2)));
    scene.expect_traffic();
    let told = "journalctl --no-pager -b -u holdfastd | grep 'rolled back to a snapshot'";
    wait_until("the machine to say what befell it", STARTING, || {
        Ok(machine.run(&scene.bed, told).ok())
    })
    .inspect_err(|_| explain(&scene, &machine))
    .expect("the kernel tells it");
    wait_until("the machine to be fit again", STARTING, fit)
        .inspect_err(|_| explain(&scene, &machine))
        .expect("it is a member like the others");

    let services = "systemctl is-active holdfast-hooks && python3 -c 'import ssl, urllib.request as it; \
        print(it.urlopen(\"http://127.0.0.1:9179/metrics\").read().decode())' && \
        test -x /usr/share/holdfast/move-address-aws";
    let metrics = machine.run(&scene.bed, services).expect("the hooks and the exporter run");
    assert!(metrics.contains("holdfast_up 1"), "{metrics}");
    give_to_machine(&scene);
    // The emulator has a generation ID device, so the default guardian reports crashes.
    scene.wait_for("the machine's guardian", |scene| {
        let status = scene.cluster.ask(1, &["cluster", "status"]);
        status.is_ok_and(|status| status["members"][2]["guardian_connected"] == true)
    });
    machine.run(&scene.bed, "systemctl kill -s KILL holdfastd").expect("the daemon runs");
    let proof = "journalctl --no-pager -b -u holdfast-guardian | grep 'holdfastd has exited'";
    wait_until("the guardian's report", STARTING, || Ok(machine.run(&scene.bed, proof).ok()))
        .expect("the guardian reports the crash");
    wait_until_fit(&scene, &machine);

    let download = scene.bed.start_download().expect("a download starts");
    give_to_machine(&scene);
    scene.expect_traffic();
    let status = machine.run(&scene.bed, "holdfast status || [ $? = 3 ]").expect("a status");
    println!("{status}");
    assert!(status.contains("is owned by member 3"), "{status}");

    machine.pull_the_plug();
    scene.wait_for("a successor", |scene| matches!(owner_by(scene, 1), Some(1 | 2)));
    scene.expect_traffic();
    wait_until("the end of the download", PATIENCE, || Ok(download.is_done().then_some(())))
        .expect("it ends");
    let download = download.finish().expect("a download");
    assert_eq!((download.failure, download.sha256), (None, scene.bed.content.sha256.clone()));
}

#[test]
fn an_appliance_takes_a_release_and_returns_from_a_bad_one_by_itself() {
    let plan = Plan { limit_bytes_per_s: 1 << 20, ..Plan::default() };
    let scene = plan
        .build_with(|cluster, bed| [1, 2].into_iter().try_for_each(|n| cluster.start(bed, n)))
        .expect("two members serve");
    scene.connect_all().expect("the tunnel comes up");
    let programs = programs().holdfastd;
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let programs = programs.parent().expect("a directory");
    let (bed, cluster, cards) = (&scene.bed, &scene.cluster, &[Card::Virtio]);
    let machine =
        Machine::start_with(bed, cluster, MACHINE, cards, root, programs, with_one_system)
            .expect("it is switched on");
    wait_until_fit(&scene, &machine);
    let release = scene.bed.folder("disks").join("holdfast.system");
    machine.send(&scene.bed, &release, FILE).expect("it has room");

    give_to_machine(&scene);
    let prober = scene.bed.start_prober().expect("a prober");
    scene.wait_for("an answer", |_| prober.answered() > 0);
    let plainly = lost_by(&scene, &prober, || {
        machine.run(&scene.bed, "holdfast handover").expect("it hands over");
    });
    give_to_machine(&scene);
    // This is the procedure in docs/appliance.md for a release that lacks the upgrade command.
    let first = format!("{{ mountpoint -q /mnt || mount {FILE} /mnt; }} && /mnt/usr/bin/holdfast");
    let upgraded = lost_by(&scene, &prober, || {
        upgrade(&scene, &machine, &first);
        wait_for_system(&scene, &machine, 2, "kept");
    });

    machine.run(&scene.bed, "holdfast system rollback").expect("it has another one");
    wait_for_system(&scene, &machine, 2, "given_up");
    wait_until_fit(&scene, &machine);

    let bad = bad_release(&scene, source.0);
    machine.send(&scene.bed, &bad, FILE).expect("it has room");
    give_to_machine(&scene);
    let returned = lost_by(&scene, &prober, || {
        upgrade(&scene, &machine, "holdfast");
        // The bad release reuses the slot and the number of the release that was rolled back.
        wait_for_system(&scene, &machine, 2, "given_up");
        wait_until_fit(&scene, &machine);
    });
    println!("lost by a handover: {plainly}, by an upgrade: {upgraded}, by a bad one: {returned}");
    let status = machine.run(&scene.bed, "holdfast system status").expect("a status");
    println!("{status}");
    scene.expect_traffic();
    assert!(upgraded.max(returned) <= plainly, "more than by a handover");
}

#[test]
fn a_cluster_is_upgraded_member_by_member_until_one_does_not_come_back() {
    let plan = Plan { limit_bytes_per_s: 1 << 20, ..Plan::default() };
    let start = |cluster: &mut Cluster, bed: &Testbed| {
        [1, 2]
            .into_iter()
            .try_for_each(|n| simulated_appliances::start(cluster, bed, n, &plan.programs))
    };
    let scene = plan.build_with(start).expect("two members serve");
    scene.connect_all().expect("the tunnel comes up");
    let programs = plan.programs.holdfastd.parent().expect("a folder");
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let machine =
        Machine::start(&scene.bed, &scene.cluster, MACHINE, &[Card::Virtio], root, programs)
            .expect("it is switched on");
    wait_until_fit(&scene, &machine);

    let prober = scene.bed.start_prober().expect("a prober");
    scene.wait_for("an answer", |_| prober.answered() > 0);
    give(&scene, &machine, 2);
    let plainly = lost_by(&scene, &prober, || give(&scene, &machine, 1));
    let first = [1, 2].map(|member| started(&scene, member));
    let release = scene.bed.folder("disks").join("holdfast.system");
    let mut told = None;
    let upgraded = lost_by(&scene, &prober, || {
        told = Some(upgrade_all(&scene, &machine, &release));
    });
    println!("lost by a handover: {plainly}, by the upgrade of all: {upgraded}");
    let told = told.expect("an answer").inspect_err(|_| explain(&scene, &machine));
    let told = told.expect("all come back");
    assert_eq!(told["upgraded"], json!([2, 3, 1]), "the owner last");
    assert_eq!(state_of(&scene, &machine, 2).as_deref(), Some("kept"));
    let second = [1, 2].map(|member| started(&scene, member));
    assert!(first[0] != second[0] && first[1] != second[1], "{first:?} {second:?}");
    scene.expect_traffic();

    give(&scene, &machine, 2);
    let bad = bad_release(&scene, source.0);
    let mut told = None;
    let returned = lost_by(&scene, &prober, || {
        told = Some(upgrade_all(&scene, &machine, &bad));
    });
    println!("lost by the bad one: {returned}");
    let refusal = told.expect("an answer").expect_err("the machine went back");
    println!("{refusal}");
    let refusal = refusal.to_string();
    assert!(
        refusal.contains("member 3: the member did not become ready with the new release"),
        "{refusal}"
    );
    assert!(refusal.contains("members upgraded so far: 1"), "{refusal}");
    assert_eq!(state_of(&scene, &machine, 3).as_deref(), Some("given_up"));
    let third = [1, 2].map(|member| started(&scene, member));
    assert!(third[0] != second[0] && third[1] == second[1], "{second:?} {third:?}");
    wait_until_fit(&scene, &machine);
    scene.expect_traffic();
    assert!(upgraded.max(returned) <= plainly, "more than by a handover");
}

/// Runs `holdfast cluster upgrade` for all members and returns its JSON output.
fn upgrade_all(scene: &Scene, machine: &Machine, file: &Path) -> Result<Value, TestbedError> {
    let visit = simulated_appliances::visit(&scene.bed, machine)?;
    let (holdfast, file) = (programs().holdfast, file.display().to_string());
    let holdfast = holdfast.display().to_string();
    let order = [&holdfast, "--json", "cluster", "upgrade", &file, "--at", "root@10.99.0.1"];
    let words = [order.as_slice(), &["--ssh", &visit]].concat();
    let told = scene.bed.topology.member(MACHINE)?.run(&words)?;
    Ok(serde_json::from_str(&told).expect("JSON"))
}

/// Returns the start time of the process of a member outside the machine.
fn started(scene: &Scene, member: u8) -> u64 {
    let status = scene.cluster.status(member).expect("it answers");
    status.0["started_unix_ms"].as_u64().expect("a time")
}

/// Returns the number of probes lost from the start of `order` until a member other than the
/// machine serves after it.
fn lost_by(scene: &Scene, prober: &Prober, order: impl FnOnce()) -> u64 {
    let from = Wall::now();
    order();
    scene.wait_for("a successor", |scene| matches!(owner_by(scene, 1), Some(1 | 2)));
    let some_answers = || {
        let before = prober.answered();
        scene.wait_for("answers through it", |_| prober.answered() > before + 100);
    };
    some_answers();
    let to = Wall::now();
    // The most recent probes are still in flight.
    some_answers();
    let outage = prober.log().outage(from, to);
    if outage.probes_lost > 0 {
        println!("{:.0} ms after the order: {outage:?}", outage.from.ms_since(from));
        for member in [1, 2] {
            println!("{:#?}", scene.cluster.ask(member, &["events", "--since", "1h"]));
        }
    }
    outage.probes_lost
}

/// Makes the machine install the release in [`FILE`] with the binary `holdfast`. Retries, because
/// the command is refused while the emulator is too busy for its member to respond in time.
fn upgrade(scene: &Scene, machine: &Machine, holdfast: &str) {
    let order = format!("{holdfast} system upgrade {FILE} 2>&1");
    let mut refusal = None;
    let told = wait_until("the machine to install a release", STARTING, || {
        let told = machine.run(&scene.bed, &order);
        Ok(told.map_err(|error| refusal = Some(error)).ok())
    });
    let told = told.inspect_err(|_| explain(scene, machine));
    println!("{}", told.unwrap_or_else(|error| panic!("{error}: {refusal:?}")));
}

/// Waits until `holdfast system status` reports `state` for the installation `version`.
fn wait_for_system(scene: &Scene, machine: &Machine, version: u64, state: &str) {
    let is_so = || Ok((state_of(scene, machine, version).as_deref() == Some(state)).then_some(()));
    wait_until("the machine to decide about a release", STARTING * 2, is_so)
        .inspect_err(|_| explain(scene, machine))
        .expect("it does");
}

/// Returns the state of an installation from `holdfast system status`, or `None` while the machine
/// does not respond.
fn state_of(scene: &Scene, machine: &Machine, version: u64) -> Option<String> {
    let text = machine.run(&scene.bed, "holdfast system status --json").ok()?;
    let status: Value = serde_json::from_str(&text).expect("JSON");
    let systems = status["systems"].as_array().expect("a list");
    let found = systems.iter().find(|it| it["version"] == version)?;
    found["state"].as_str().map(str::to_owned)
}

/// Gives a disk the layout of release 0.1: one system partition as large as the current two
/// together.
fn with_one_system(disk: &Path) -> Result<(), TestbedError> {
    const SCRIPT: &str = r#"sfdisk --dump "$1" |
        sed '/"holdfast-system-b"/d; /"holdfast-system"/s/size= *[0-9]*/size=1048576/; s/img4 :/img3 :/' |
        sfdisk --quiet --wipe=never --wipe-partitions=never "$1""#;
    run("sh", &["-ec", SCRIPT, "sh", &disk.display().to_string()]).map(drop)
}

/// Builds a release that contains the Holdfast binaries but cannot boot, because its kernel finds
/// no init.
fn bad_release(scene: &Scene, source: &Path) -> PathBuf {
    let script = "set -e; . scripts/lib/common.sh; . scripts/lib/disk.sh
        root=$TARGET/image/system/root; mkdir -p \"$1/boot\" \"$1/usr/bin\"
        cp \"$root\"/boot/{vmlinuz,initrd.img} \"$1/boot\"
        cp \"$root\"/usr/bin/{holdfast,holdfastd} \"$1/usr/bin\"
        mksquashfs \"$1\" \"$1.system\" -quiet -no-progress; label_system \"$1.system\" 0.0.0";
    let folder = scene.bed.folder("bad");
    let made =
        Command::new("bash").current_dir(source).args(["-c", script, "bash"]).arg(&folder).status();
    assert!(made.expect("bash runs").success());
    folder.with_extension("system")
}

fn wait_until_fit(scene: &Scene, machine: &Machine) {
    let fit = || {
        let status = scene.cluster.status(1)?;
        Ok((status.all_healthy() && machine.run(&scene.bed, "true").is_ok()).then_some(()))
    };
    wait_until("the machine to be fit", STARTING * 2, fit)
        .inspect_err(|_| explain(scene, machine))
        .expect("it is a member like the others");
}

/// Hands ownership to the machine. Retries, because the handover is refused until every SA is ready
/// there, and while the emulator is too busy to respond in time.
fn give_to_machine(scene: &Scene) {
    let given = wait_until("the machine to own", STARTING, || {
        if let Some(owner) = owner_by(scene, 1) {
            let _order = scene.cluster.ask(owner, &["handover", "--to", "3"]);
        }
        Ok((owner_by(scene, 1) == Some(MACHINE)).then_some(()))
    });
    given.inspect_err(|_| scene.explain()).expect("it takes over");
}

/// Hands ownership to a member outside the machine.
fn give(scene: &Scene, machine: &Machine, member: u8) {
    let to = member.to_string();
    let given = wait_until("the member to own", STARTING, || {
        match owner_by(scene, member) {
            Some(owner) if owner == member => return Ok(Some(())),
            Some(MACHINE) => {
                let _order = machine.run(&scene.bed, &format!("holdfast handover --to {to}"));
            }
            Some(owner) => {
                let _order = scene.cluster.ask(owner, &["handover", "--to", &to]);
            }
            None => {}
        }
        Ok(None)
    });
    given.inspect_err(|_| scene.explain()).expect("it takes over");
}

fn owner_by(scene: &Scene, member: u8) -> Option<u8> {
    scene.cluster.status(member).ok()?.owner()
}

fn explain(scene: &Scene, machine: &Machine) {
    println!("machine:\n{}", machine.last_words(40));
    let journal = machine
        .run(&scene.bed, "journalctl --no-pager -b -u holdfastd -u holdfast-host | tail -40");
    println!("{journal:?}");
    scene.explain();
}
