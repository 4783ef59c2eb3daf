//! `holdfast system`: shows, verifies, upgrades and rolls back the system images on an appliance's disk,
//! and changes their kernel arguments.

use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::commands::CONFIG_DEFAULT;
use crate::cli::lists::Screen;
use crate::cli::request;
use crate::cli::stopping::may_stop;
use crate::common::ab_update::{
    self, Boot, BootDisk, Entry, Keyring, SystemError, Trial, Verdict, VerifiedImage, next,
};
use crate::common::programs::examples;
use crate::config::Config;
use clap::Subcommand;
use holdfast_api::{FailureCode, Handover, RequestKind, Role, Status};
use holdfast_cluster::level;
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

/// The interval for polling the daemon's status.
const PAUSE: Duration = Duration::from_secs(2);
/// The maximum number of retries of the check, after a system image is installed, that the cluster
/// can do without this member while it reboots.
const RETRIES_MAX: u32 = 15;

#[derive(Debug, Subcommand)]
pub(super) enum SystemCommand {
    /// Show the releases on this appliance's disk, and which release boots next.
    #[command(after_help = examples!["holdfast system status"])]
    Status,
    /// Check the signature of a system image without installing it.
    #[command(after_help = examples![
        "holdfast system verify /var/tmp/holdfast.system",
        "holdfast system verify holdfast.system --keyring release-keys.gpg",
    ])]
    Verify {
        /// The system image to check.
        file: PathBuf,
        /// Trust the public keys in this file instead of the appliance's release keys.
        #[arg(long, value_name = "FILE")]
        keyring: Option<PathBuf>,
    },
    /// Install a new system image next to the running image, and reboot into it.
    ///
    /// The image must be signed by a release key that the appliance trusts. After that check, an
    /// owner performs a switchover. The new release is kept if the member becomes ready to take
    /// over. Otherwise the appliance returns to the current release automatically. An older
    /// release causes a warning, and is refused if /etc/holdfast/forbid-downgrade exists.
    #[command(after_help = examples!["holdfast system upgrade /var/tmp/holdfast.system"])]
    Upgrade {
        /// The system image to install (holdfast.system, built by scripts/release).
        file: PathBuf,
        /// Upgrade even if the member is not ready, or if the cluster cannot serve without it.
        #[arg(long)]
        force: bool,
    },
    /// Reboot this appliance into the previous release.
    #[command(after_help = examples!["holdfast system rollback"])]
    Rollback {
        /// Roll back even if the cluster cannot serve without this member, or if the cluster's
        /// feature level is too high for the previous release.
        #[arg(long)]
        force: bool,
    },
    /// Change this appliance's kernel boot parameters, from the next boot on.
    ///
    /// Upgrades keep the change. The previous release keeps its own parameters, so you can still
    /// choose it in the boot menu after a mistake.
    #[command(after_help = examples![
        "holdfast system kernel-arguments console=ttyS1,115200",
        "holdfast system kernel-arguments --remove isolcpus --remove nohz_full",
    ])]
    KernelArguments {
        /// The parameters to set, as NAME or NAME=VALUE. Each replaces those of the same name.
        #[arg(value_name = "PARAMETER", required_unless_present = "remove")]
        arguments: Vec<String>,
        /// Remove the parameters with this NAME, or only this NAME=VALUE. Can be repeated.
        #[arg(long, value_name = "PARAMETER")]
        remove: Vec<String>,
    },
    /// Keep or roll back a release after its first boot. The appliance runs this command at every
    /// boot.
    #[command(hide = true)]
    Trial {
        /// The time in which the member must become ready.
        #[arg(long, value_name = "SECONDS", default_value_t = 900)]
        within: u64,
    },
}

pub(super) fn run(socket: &Path, command: &SystemCommand, screen: &mut Screen<'_>) -> Outcome {
    let mut report = |what: &str| {
        let _closed = writeln!(screen.stderr, "holdfast: {what}");
    };
    match command {
        SystemCommand::Status => {
            let boot = Boot::of_this_machine().map_err(refused)?;
            status(&boot.current().map_err(refused)?, &boot.entries().map_err(refused)?)
        }
        SystemCommand::Verify { file, keyring } => {
            let image = verify(file, keyring.as_deref())?;
            let (release, signer) = (image.release(), &image.signer);
            let mut text = format!("Holdfast {release} has a valid signature of key {signer}.");
            let mut warning = None;
            if let (None, Ok(boot)) = (keyring, Boot::of_this_machine()) {
                warning = check_downgrade(&boot, release)?;
            }
            text.extend(warning.iter().map(|warning| format!("\nwarning: {warning}")));
            Answer::new(text, &json!({ "release": release, "signer": signer, "warning": warning }))
        }
        SystemCommand::Upgrade { file, force } => {
            let boot = Boot::of_this_machine().map_err(refused)?;
            ab_update::may_install(&boot).map_err(refused)?;
            BootDisk::of_this_machine().and_then(|disk| disk.check_unique()).map_err(refused)?;
            report("verifying the system image");
            let image = verify(file, None)?;
            if let Some(warning) = check_downgrade(&boot, image.release())? {
                report(&format!("warning: {warning}"));
            }
            let status = request::status(socket);
            // This program may be newer than the running system, so the daemon's own level is
            // preferred.
            let running_level = status.as_ref().ok().and_then(own_level).unwrap_or(level::LEVEL);
            if !force && may_restart(&status?)? {
                report("switching over to another member");
                request::call(socket, RequestKind::Handover(Handover::default()))?;
            }
            let entry =
                ab_update::install(&boot, &image, running_level, &mut report).map_err(refused)?;
            if !force {
                may_still_stop(socket)?;
            }
            restart()?;
            let text =
                format!("{} is installed. The machine is rebooting into it.", release(&entry));
            Answer::new(text, &json!({ "version": entry.version, "release": entry.release }))
        }
        SystemCommand::Rollback { force } => {
            let boot = Boot::of_this_machine().map_err(refused)?;
            let previous = ab_update::previous(&boot, None).map_err(refused)?;
            // A release on trial would be rolled back by any reboot.
            if boot.current().map_err(refused)?.tries.is_none()
                && let Some(warning) = check_downgrade(&boot, &previous.release)?
            {
                report(&format!("warning: {warning}"));
            }
            // A daemon that does not run is of no use to the cluster, and is the usual reason for a
            // rollback.
            let running = running_socket(socket, Path::new(CONFIG_DEFAULT)).filter(|_| !force);
            let status =
                running.as_deref().map(request::status).transpose().map_err(unless_forced)?;
            status.as_ref().map_or(Ok(()), may_roll_back)?;
            let cluster_level = status.and_then(|status| Some(status.cluster?.level));
            let other = ab_update::roll_back(&boot, cluster_level).map_err(refused)?;
            restart()?;
            let text = format!("The machine is rebooting into {}.", release(&other));
            Answer::new(text, &json!({ "version": other.version, "release": other.release }))
        }
        SystemCommand::KernelArguments { arguments, remove } => {
            let boot = Boot::of_this_machine().map_err(refused)?;
            let entry = ab_update::change_arguments(&boot, arguments, remove).map_err(refused)?;
            let text =
                format!("From the next boot, the kernel command line is:\n{}", entry.options);
            Answer::new(text, &json!({ "kernel_arguments": entry.options }))
        }
        SystemCommand::Trial { within } => trial(socket, Duration::from_secs(*within)),
    }
}

fn verify(file: &Path, keyring: Option<&Path>) -> Result<VerifiedImage, Fault> {
    let keyring = keyring.map_or_else(Keyring::of_this_machine, Keyring::read).map_err(refused)?;
    VerifiedImage::open(file, &keyring).map_err(refused)
}

fn check_downgrade(boot: &Boot, wanted: &str) -> Result<Option<String>, Fault> {
    let running = boot.current().map_err(refused)?.release;
    ab_update::check_downgrade(&running, wanted, Path::new(ab_update::FORBID_DOWNGRADE))
        .map_err(refused)
}

fn refused(error: SystemError) -> Fault {
    Fault::failure(&error, error.next_action())
}

/// Schedules a reboot in three seconds, so that a remote caller still receives the output. The
/// reboot stops the systemd units first, so an owner (active node) switches over.
fn restart() -> Result<(), Fault> {
    let words = ["--quiet", "--on-active=3s", "systemctl", "reboot"];
    let ordered = Command::new("systemd-run").args(words).status();
    if ordered.is_ok_and(|status| status.success()) {
        return Ok(());
    }
    Err(Fault::failure("cannot schedule the reboot", "run `systemctl reboot`"))
}

/// Returns the control socket on which the daemon listens: the given socket, or the socket that the
/// configuration file names.
fn running_socket(socket: &Path, file: &Path) -> Option<PathBuf> {
    let configured = Config::load_own(file).map(|config| config.member.socket);
    std::iter::once(socket.to_owned()).chain(configured).find(|socket| !is_down(socket))
}

fn is_down(socket: &Path) -> bool {
    let error = UnixStream::connect(socket).err().map(|error| error.kind());
    matches!(error, Some(ErrorKind::NotFound | ErrorKind::ConnectionRefused))
}

fn own_level(status: &Status) -> Option<u32> {
    let own = status.cluster.as_ref()?.members.iter().find(|member| member.this)?;
    Some(own.level).filter(|level| *level > 0)
}

fn unless_forced(fault: Fault) -> Fault {
    Fault { next_action: format!("{}; --force skips this check", fault.next_action), ..fault }
}

fn this_member_may_stop(status: &Status) -> Result<(), Fault> {
    let id = status.cluster.as_ref().map_or(0, |cluster| cluster.member);
    may_stop(&json!(status), id)
}

/// Checks that this appliance is ready and that the cluster can do without it during an upgrade.
/// Returns `true` if it is the owner (active node), which must switch over first, because writing
/// the image would leave it less time for packets.
fn may_restart(status: &Status) -> Result<bool, Fault> {
    if !serves(status) {
        let what = "this member is not ready to take over, so an upgrade would fail its trial boot and be rolled back";
        return Err(unless_forced(Fault::failure(what, "see `holdfast status` for the reason")));
    }
    this_member_may_stop(status).map_err(unless_forced)?;
    let has_others = status.cluster.as_ref().is_some_and(|cluster| cluster.members.len() > 1);
    Ok(status.role == i32::from(Role::Owner) && has_others)
}

/// Checks again that the cluster can do without this node, because installing an image takes long
/// enough for another node to fail.
fn may_still_stop(socket: &Path) -> Result<(), Fault> {
    let ask = || this_member_may_stop(&request::status(socket)?);
    for _ in 0..RETRIES_MAX {
        if ask().is_ok() {
            return Ok(());
        }
        thread::sleep(PAUSE);
    }
    let next_action =
        "the release is installed: run `systemctl reboot` once `holdfast status` is OK";
    ask().map_err(|fault| Fault::of(FailureCode::MemberNeeded, fault.message, next_action))
}

/// Checks that the cluster can do without this member while it reboots into the previous system
/// image. A member that reaches no other member always passes, because it is not part of any
/// majority.
fn may_roll_back(status: &Status) -> Result<(), Fault> {
    let is_isolated = status.cluster.as_ref().is_some_and(|cluster| {
        cluster.leader.is_none() && cluster.members.iter().all(|it| it.this || !it.connected)
    });
    if is_isolated { Ok(()) } else { this_member_may_stop(status).map_err(unless_forced) }
}

/// Returns whether this member works: it is the owner, or it follows a leader and is healthy. It
/// need not be able to take over, which also depends on the other members.
fn serves(status: &Status) -> bool {
    let Some(cluster) = &status.cluster else { return false };
    let is_fit = cluster.members.iter().any(|member| member.this && member.is_healthy());
    match Role::try_from(status.role) {
        Ok(Role::Owner) => true,
        Ok(Role::Standby) => cluster.leader.is_some() && is_fit,
        Ok(Role::Witness) => cluster.leader.is_some(),
        _ => false,
    }
}

fn trial(socket: &Path, within: Duration) -> Outcome {
    let boot = Boot::of_this_machine().map_err(refused)?;
    let entry = boot.current().map_err(refused)?;
    let value = json!({ "version": entry.version, "release": entry.release });
    if entry.tries.is_none() {
        return Answer::new(format!("{} has already passed its trial.", release(&entry)), &value);
    }
    // This command runs unattended at boot, so take the socket path from the configuration.
    let config = Config::load_own(Path::new(CONFIG_DEFAULT));
    let socket = config.as_ref().map_or(socket, |config| &config.member.socket);
    let (start, mut trial) = (Instant::now(), Trial::new(within));
    loop {
        // The daemon does not run until the configuration file exists.
        let is_ready = !Path::new(CONFIG_DEFAULT).exists()
            || request::status(socket).is_ok_and(|status| serves(&status));
        match trial.observe(start.elapsed(), is_ready) {
            Verdict::Wait => thread::sleep(PAUSE),
            Verdict::Keep => {
                boot.set_tries(None).map_err(refused)?;
                return Answer::new(
                    format!("{} passed its trial and is kept.", release(&entry)),
                    &value,
                );
            }
            Verdict::RollBack => {
                // Mark the attempts as used up. A boot loader that cannot count attempts would
                // otherwise boot this image forever.
                boot.set_tries(Some((0, 1))).map_err(refused)?;
                let what = format!(
                    "this member did not become ready in time after booting into {}",
                    release(&entry)
                );
                return Err(Fault::failure(
                    what,
                    "no action is needed; the machine returns to the previous release automatically",
                ));
            }
        }
    }
}

fn release(entry: &Entry) -> String {
    match entry.release.as_str() {
        "" => "Holdfast (earlier release)".to_owned(),
        release => format!("Holdfast {release}"),
    }
}

/// Returns the state of an installed system image: `kept` (known to work), `trial` (running but not
/// yet confirmed), `given_up` (rolled back) or `untried`. Scripts and `holdfast cluster upgrade`
/// depend on these strings.
fn boot_state(entry: &Entry, runs: bool) -> &'static str {
    match entry.tries {
        None => "kept",
        Some(_) if runs => "trial",
        Some((0, _)) => "given_up",
        Some(_) => "untried",
    }
}

fn status(current: &Entry, entries: &[Entry]) -> Outcome {
    let following = next(entries);
    let mut text = String::new();
    let mut systems: Vec<Value> = Vec::new();
    for entry in entries {
        let (runs, starts) = (entry == current, Some(entry) == following);
        let boot_state = boot_state(entry, runs);
        let meaning = match boot_state {
            "kept" => "",
            "trial" => ", on trial (becomes permanent once the member is ready to take over)",
            "given_up" => ", rolled back (manually, or because the member did not become ready)",
            _ => ", not booted yet",
        };
        let role = if runs { "Running " } else { "Inactive" };
        let starts_next = if starts { ", boots next" } else { "" };
        text += &format!("{role}  {}{meaning}{starts_next}\n", release(entry));
        systems.push(json!({
            "release": entry.release, "version": entry.version, "state": boot_state, "runs": runs,
            "starts_next": starts,
        }));
    }
    Answer::new(text, &json!({ "systems": systems, "verifies_signatures": true }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(file: &str, label: &str, version: u64) -> Entry {
        let text = format!(
            "title Holdfast 0.{version}\nversion {version}\noptions root=PARTLABEL={label}\n"
        );
        Entry::parse(file, &text).unwrap()
    }

    #[test]
    fn system_status_command_shows_each_state_of_an_appliance_upgrade() {
        let old = entry("holdfast.conf", "holdfast-system", 1);
        let states = |file: &str, runs_new: bool| {
            let new = entry(file, "holdfast-system-b", 2);
            let current = if runs_new { new.clone() } else { old.clone() };
            let answer = status(&current, &[old.clone(), new]).unwrap();
            let value: Value = serde_json::from_str(&answer.json).unwrap();
            let new = &value["systems"][1];
            (new["state"].as_str().unwrap().to_owned(), new["starts_next"] == true)
        };
        assert_eq!(states("holdfast-b+1.conf", false), ("untried".into(), true));
        assert_eq!(states("holdfast-b+0-1.conf", true), ("trial".into(), false));
        assert_eq!(states("holdfast-b.conf", true), ("kept".into(), true));
        assert_eq!(states("holdfast-b+0-1.conf", false), ("given_up".into(), false));
    }

    #[test]
    fn system_rollback_finds_a_custom_control_socket_although_a_key_file_was_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let [file, given, custom] =
            ["holdfast.toml", "given.sock", "custom.sock"].map(|name| directory.path().join(name));
        let example = include_str!("../../../crates/config/src/example.toml");
        let text = example.replace("/run/holdfast/holdfast.sock", custom.to_str().unwrap());
        std::fs::write(&file, text).unwrap();
        assert!(Config::load(&file).is_err(), "road.psk does not exist");
        assert_eq!(running_socket(&given, &file), None);
        let _daemon = std::os::unix::net::UnixListener::bind(&custom).unwrap();
        assert_eq!(running_socket(&given, &file), Some(custom));
    }

    #[test]
    fn system_upgrade_reboots_a_node_only_if_another_node_can_serve() {
        let sample = || crate::cli::tests::samples::status();
        let asked = |status: Status| may_restart(&status);
        assert!(asked(sample()).unwrap(), "an owner hands over");
        let mut alone = sample();
        alone.cluster.as_mut().unwrap().members[0].stop_obstacle = Some("no successor".into());
        assert_eq!(asked(alone).unwrap_err().cause.known_code(), Some(FailureCode::MemberNeeded));
        let mut single = sample();
        single.cluster.as_mut().unwrap().members.truncate(1);
        assert!(!asked(single).unwrap(), "the only member reboots without a switchover");
        let standby = Status { role: Role::Standby.into(), child_sas_total: 5, ..sample() };
        assert!(serves(&standby), "a release passes its trial although no failover is possible");
        let candidate = Status { role: Role::Candidate.into(), ..sample() };
        assert!(asked(candidate).unwrap_err().message.contains("is not ready to take over"));
    }

    #[test]
    fn system_upgrade_and_rollback_are_refused_on_a_standby_needed_for_quorum() {
        let mut status =
            Status { role: Role::Standby.into(), ..crate::cli::tests::samples::status() };
        status.child_sas_ready = status.child_sas_total;
        let members = &mut status.cluster.as_mut().unwrap().members;
        (members[0].role, members[1].role) = (Role::Standby.into(), Role::Owner.into());
        assert!(!may_restart(&status).unwrap() && may_roll_back(&status).is_ok());
        let members = &mut status.cluster.as_mut().unwrap().members;
        members[2].connected = false;
        members[0].stop_obstacle = Some("no majority".into());
        assert!(may_restart(&status).unwrap_err().message.contains("no majority"));
        assert!(may_roll_back(&status).unwrap_err().next_action.contains("--force"));
        let cluster = status.cluster.as_mut().unwrap();
        (cluster.members[1].connected, cluster.leader) = (false, None);
        assert!(may_roll_back(&status).is_ok(), "a release that reaches nobody can be rolled back");
    }
}
