//! `holdfast host`: prepares the local machine for a cluster member.

mod test_nic;

use crate::cli::answer::{Answer, Exit, Fault, Outcome};
use crate::cli::commands::CONFIG_DEFAULT;
use crate::cli::host_setup::{self, HostError, Step, drop_in};
use crate::cli::shards::{configs, one_config};
use crate::common::cpu;
use crate::common::handover::{self, User};
use crate::common::nic_test::Plan;
use crate::common::opener::{self, OpenerArguments};
use crate::common::programs::examples;
use crate::common::{own_file, peer_blocks, socket_access};
use clap::Subcommand;
use serde_json::json;
use std::io::{self, ErrorKind};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(super) enum HostCommand {
    /// Reserve hugepages and bind the configured NICs to DPDK.
    ///
    /// Run this command as root before holdfastd starts. It changes nothing on a host that is
    /// already prepared. With a shared interface, it restores the routes that keep packets for
    /// peers from leaving unencrypted.
    #[command(after_help = examples!["holdfast host prepare --dry-run", "holdfast host prepare"])]
    Prepare {
        /// This member's configuration file.
        #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
        config: PathBuf,
        /// Show the steps without changing anything.
        #[arg(long)]
        dry_run: bool,
        /// Warn about a NIC that does not exist yet, and prepare the rest.
        #[arg(long)]
        skip_missing: bool,
    },
    /// Print the kernel boot parameters that reserve hugepages and isolate the worker CPUs.
    #[command(after_help = examples!["holdfast host kernel-arguments"])]
    KernelArguments {
        /// This member's configuration file.
        #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
        config: PathBuf,
    },
    /// Check two unused NIC ports with test traffic, and print a report to share.
    ///
    /// Connect the ports with a cable or through a switch, and run this command as root. It needs no
    /// configuration. It binds the ports to DPDK, tests their queues, filters, steering and loss
    /// counters, and returns them to their previous drivers. The exit code is 3 if a check fails.
    #[command(after_help = examples![
        "holdfast host test-nic 0000:41:00.0 0000:41:00.1",
        "holdfast host test-nic 0000:41:00.0 0000:41:00.1 --queues 16 --mtu 9000 --vlan 100",
    ])]
    TestNic(Plan),
    /// Add the privileges for an interface that is shared with the kernel to holdfastd's unit.
    ///
    /// The command changes nothing unless /etc/holdfast/holdfast.toml names such an interface.
    /// `holdfast init` and `holdfast join` include this step.
    #[command(after_help = examples!["holdfast host allow-sharing"])]
    AllowSharing,
    /// Set the appliance's packet filter and the daemon's privileges for the configured ports.
    #[command(hide = true)]
    Appliance,
    /// Remove the routes to peers that a stopped daemon has left on this machine.
    ///
    /// With a shared interface, these routes keep the machine from sending its packets for peers
    /// unencrypted. A running daemon adds them again.
    #[command(after_help = examples!["holdfast host remove-routes"])]
    RemoveRoutes,
    /// Record in the first member's file that its cluster has grown.
    #[command(hide = true)]
    RecordGrowth,
    /// Open the files that the configuration names for the service on standard input.
    #[command(hide = true)]
    OpenFiles(OpenerArguments),
    /// Prepare the ownership of the daemon's data directory, control sockets and NICs.
    #[command(hide = true)]
    HandOver {
        /// The daemon's user, if that is not the caller.
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
        /// This member's configuration file.
        #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
        config: PathBuf,
    },
}

/// Runs a `holdfast host` subcommand.
pub(super) fn run(command: HostCommand, shard: Option<u8>) -> Outcome {
    match command {
        HostCommand::Prepare { config, dry_run, skip_missing } => {
            prepare(&config, shard, dry_run, skip_missing)
        }
        HostCommand::KernelArguments { config } => kernel_arguments(&config, shard),
        HostCommand::TestNic(plan) => test_nic::run(&plan),
        HostCommand::AllowSharing => {
            let file = Path::new(CONFIG_DEFAULT);
            let changed = drop_in::enable(file, &one_config(file, Some(0))?)?;
            let text = if changed {
                "holdfastd has the privileges from its next start."
            } else {
                "Nothing has to change."
            };
            Answer::new(text.to_owned(), &json!({ "changed": changed }))
        }
        HostCommand::Appliance => {
            let shards = configs(Path::new(CONFIG_DEFAULT), None)?;
            host_setup::appliance::adapt(&shards).map_err(|error| {
                Fault::failure(
                    format_args!("cannot set up the appliance for its ports: {error}"),
                    "check `device` in [outside] and [inside], then restart holdfast-appliance",
                )
            })?;
            Answer::new(String::new(), &json!({ "done": true }))
        }
        HostCommand::RemoveRoutes => {
            let removed = holdfast_netdev::remove_peer_routes();
            removed.and_then(|()| holdfast_netdev::remove_port_guards()).map_err(|error| {
                Fault::failure(
                    format_args!("cannot remove the routes: {error}"),
                    "run this command as root",
                )
            })?;
            Answer::new("This machine has no routes to peers.".to_owned(), &json!({ "done": true }))
        }
        HostCommand::RecordGrowth => {
            own_file::stop_founding(Path::new(CONFIG_DEFAULT))
                .map_err(|fix| Fault::failure("cannot edit the configuration file", fix))?;
            Answer::new(String::new(), &json!({ "done": true }))
        }
        HostCommand::OpenFiles(arguments) => {
            opener::run(&arguments).map_err(|error| {
                Fault::failure(error, "let holdfast-files.socket run this command")
            })?;
            Answer::new(String::new(), &json!({}))
        }
        HostCommand::HandOver { user, config } => {
            hand_over(&config, shard.unwrap_or(0), user.as_deref())
        }
    }
}

/// Prepares this host for the cluster member configured in `file`. With `dry_run`, only lists the
/// steps.
fn prepare(file: &Path, shard: Option<u8>, dry_run: bool, skip_missing: bool) -> Outcome {
    let shards = configs(file, shard)?;
    let unblocked: Vec<_> = shards.iter().filter(|_| !dry_run).filter_map(restore_blocks).collect();
    let root = Path::new("/");
    if let Some(what) = cpu::fault().filter(|_| shards.iter().any(|it| !it.is_witness())) {
        return Err(Fault::failure(what, cpu::REMEDY));
    }
    let skipped = if skip_missing { host_setup::missing_nics(&shards, root) } else { Vec::new() };
    let steps = host_setup::plan(&shards, root, &skipped).map_err(|error| refused(&error))?;
    if !dry_run {
        steps.iter().try_for_each(|step| step.take(root)).map_err(|error| refused(&error))?;
    }
    let lines: Vec<String> = steps.iter().map(Step::to_string).collect();
    let text = if lines.is_empty() {
        "This host is already prepared.".to_owned()
    } else {
        lines.join("\n")
    };
    let value = json!({ "file": file, "done": !dry_run, "steps": lines });
    let mut answer = Answer::new(text, &value)?;
    answer.notes = host_setup::missing_firmware(&shards, root);
    answer.notes.extend(unblocked);
    let absence = |nic| format!("there is no PCI device {nic}; holdfastd waits for it");
    answer.notes.extend(skipped.iter().map(absence));
    if shard.is_none() && shards.iter().any(|it| usize::from(it.shard_count()) > shards.len()) {
        let note =
            "a shard has no [[shard]] entry and was not prepared; `holdfast config check` names it";
        answer.notes.push(note.to_owned());
    }
    if !dry_run {
        answer.notes.extend(host_setup::missing_hugepages(&shards, root));
    }
    Ok(if answer.notes.is_empty() { answer } else { answer.with_exit(Exit::Degraded) })
}

/// Restores the routes that block packets for peers, and returns a note if that fails.
fn restore_blocks(config: &crate::config::Config) -> Option<String> {
    config.traffic.as_ref()?.inside.shared_interface()?;
    let file = peer_blocks::path(&config.member.data_dir);
    let error = peer_blocks::restore(&file).err()?;
    Some(format!("cannot restore the routes in {}: {error}; start holdfastd", file.display()))
}

fn refused(error: &HostError) -> Fault {
    let next_action = match error {
        HostError::NoSuchNic { .. } => "fix `device` in [outside] or [inside]",
        HostError::InUse { .. } | HostError::Busy { .. } => {
            "configure another NIC, or bring the interface down first, which disconnects anyone who is connected through it"
        }
        HostError::Shared { .. } => {
            "configure another NIC, or move this NIC to another slot; all devices in an IOMMU group must be bound to DPDK together"
        }
        HostError::Refused { source, .. } if source.kind() == ErrorKind::PermissionDenied => {
            "run this command as root"
        }
        HostError::Refused { .. } => "check the kernel log with `dmesg`",
    };
    Fault::failure(error, next_action)
}

/// Gives the daemon's user what the daemon cannot take for itself.
fn hand_over(file: &Path, shard: u8, user: Option<&str>) -> Outcome {
    // Each unit prepares only its own shard, because the other daemons may be running.
    let config = one_config(file, Some(shard))?;
    let user = user.map(User::named).transpose();
    let user = user.map_err(|error| Fault::failure(error, "run `systemd-sysusers`"))?;
    if let Some(user) = user {
        let failed = |path: &Path, error| {
            let what = format!("cannot give {} to the daemon's user: {error}", path.display());
            Fault::failure(what, "correct that, and restart holdfastd")
        };
        for device in host_setup::vfio_groups(&config, Path::new("/")) {
            chown(&device, Some(user.uid), None).map_err(|error| failed(&device, error))?;
        }
        // The data directory of a further shard is within that of shard 0.
        for dir in config.member.data_dir.ancestors().take(if shard == 0 { 1 } else { 2 }) {
            if file.starts_with(dir) {
                return Err(failed(dir, io::Error::other("it contains the configuration file")));
            }
            handover::data_directory(dir, user).map_err(|error| failed(dir, error))?;
        }
    }
    socket_access::prepare(&config.member, user.unwrap_or_else(User::current)).map_err(|error| {
        Fault::failure(error, "check member.socket_group and member.read_group; until this is fixed, only root can use the control socket")
    })?;
    Answer::new(String::new(), &json!({ "file": file }))
}

/// Returns the kernel boot parameters recommended for the cluster member configured in `file`.
fn kernel_arguments(file: &Path, shard: Option<u8>) -> Outcome {
    let shards = configs(file, shard)?;
    let arguments = host_setup::kernel_arguments(&shards, Path::new("/"));
    let value = json!({ "file": file, "kernel_arguments": &arguments });
    Answer::new(arguments, &value)
}
