//! The command line.

use super::lists::View;
use super::settings::{ConnectionCommand, NewTarget, SharedCommand};
use crate::cli::commands::capture::CaptureArguments;
use crate::cli::commands::client::ClientCommand;
use crate::cli::commands::cluster::upgrade::UpgradeArguments;
use crate::cli::commands::config::import::ImportArguments;
use crate::cli::commands::events::{EventsArguments, LogCommand};
use crate::cli::commands::explain::ExplainArguments;
use crate::cli::commands::exporter::ExporterArguments;
use crate::cli::commands::guardian::GuardianArguments;
use crate::cli::commands::hooks::HooksArguments;
use crate::cli::commands::report::ReportArguments;
use crate::cli::commands::sa::SaCommand;
use crate::cli::commands::system::SystemCommand;
use crate::cli::commands::top::TopArguments;
use crate::cli::commands::user::UserCommand;
use crate::common::programs::examples;
use crate::config::SOCKET_DEFAULT;
use clap::{Args, Parser, Subcommand};
use holdfast_api::{
    ChangeMembers, FlowListRequest, Handover, NewMember, RequestKind, StoreListRequest,
    TargetDrain, TargetSet,
};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

const EXIT_CODES: &str = "\
Exit codes:
  0  The command succeeded.
  1  The command failed.
  2  The command line is invalid, or names something that does not exist.
  3  The cluster or host is degraded, or the request was refused for that reason.
  4  The command must be run on the owner.
  5  `holdfast config diff` found differences.";

/// The default path of a member's configuration file.
const CONFIG_DEFAULT: &str = "/etc/holdfast/holdfast.toml";

/// Monitor and configure Holdfast, a high-availability IPsec/IKEv2 gateway and load balancer.
///
/// A cluster consists of members (nodes). One member, the owner, holds the common address (the
/// cluster VIP), terminates the tunnels and forwards their traffic to targets (backend servers). If
/// the owner fails, a standby takes over. Most commands talk to the holdfastd daemon on this
/// machine.
#[derive(Debug, Parser)]
#[command(name = "holdfast", version = env!("HOLDFAST_VERSION"), after_help = EXIT_CODES)]
#[command(help_template = super::help::template())]
pub struct Arguments {
    /// The daemon's control socket (`member.socket` in its configuration).
    #[arg(long, global = true, help_heading = "Global options", value_name = "PATH", default_value = SOCKET_DEFAULT)]
    pub(super) socket: PathBuf,
    /// Print JSON instead of text.
    #[arg(long, global = true, help_heading = "Global options")]
    pub(super) json: bool,
    /// Show all columns of tables and truncate nothing. This is the default in a pipe or a file.
    #[arg(long, global = true, help_heading = "Global options")]
    pub(super) wide: bool,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Show the cluster's health, its owner, and how to fix any problem.
    ///
    /// The first word is OK, DEGRADED or FAILED, and the exit code is 3 unless it is OK. On a
    /// terminal the output is shortened to one screen. Use --wide for complete lines, and --json
    /// for every problem.
    ///
    /// The epoch increases with every change of owner. The incarnation identifies one start of a
    /// member's daemon. The leader and the term are those of Raft, the protocol that replicates the
    /// cluster's state.
    #[command(after_help = examples!["holdfast status", "holdfast status --json"])]
    Status,
    /// List, close or rekey security associations (IKE and Child SAs).
    #[command(subcommand)]
    Sa(SaCommand),
    /// List the pool addresses (virtual IPs) that are leased to clients.
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// List TCP and UDP flows and the targets that serve them.
    #[command(subcommand)]
    Flow(FlowCommand),
    /// Show which SA and target a flow would use, or why it is dropped.
    ///
    /// The command looks the flow up in both directions and sends no packet. Run it on the owner.
    /// The exit code is 3 if packets would be dropped in either direction.
    #[command(after_help = examples![
        "holdfast explain tcp 10.77.0.5:40000 198.51.100.100:443",
        "holdfast explain udp 10.77.0.5:5000 198.51.100.100:53 --length 1480",
        "holdfast explain icmp 10.77.0.5",
    ])]
    Explain(ExplainArguments),
    /// Manage IKEv2 connections, which define who may connect.
    #[command(subcommand)]
    Connection(ConnectionCommand),
    /// Manage the users who log in with a name and password (EAP).
    #[command(subcommand)]
    User(UserCommand),
    /// Generate VPN profiles for users' devices.
    #[command(subcommand)]
    Client(ClientCommand),
    /// Manage targets, the backend servers that receive the traffic.
    #[command(subcommand)]
    Target(TargetCommand),
    /// Create or upgrade a cluster, and manage members and certificates.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Move the common address and all tunnels to another member.
    ///
    /// A switchover is a planned change of owner, for example before maintenance. Tunnels stay up.
    /// Run this command on the current owner. The earlier name of this command, `handover`, also
    /// works.
    #[command(name = "switchover", alias = "handover")]
    #[command(after_help = examples!["holdfast switchover", "holdfast switchover --to 2"])]
    Handover(HandoverArguments),
    /// Capture this member's packets as pcapng, with their drop reasons.
    ///
    /// Packets are captured as they are on the wire: ESP on the outside port, and CLEARTEXT on the
    /// inside port. Only you can read the new file, and it contains no keys. The drop reason of a
    /// packet is stored as its comment.
    Capture(CaptureArguments),
    /// List peers that failed to connect or log in, with the reasons.
    ///
    /// Run this command on the owner.
    #[command(after_help = examples!["holdfast refusals", "holdfast refusals --where connection=road"])]
    Refusals(View),
    /// Show this member's events, such as failovers and SA changes.
    #[command(after_help = examples!["holdfast events --since 10m", "holdfast events --follow --json"])]
    Events(EventsArguments),
    /// Change the daemon's log level temporarily.
    #[command(subcommand)]
    Log(LogCommand),
    /// Serve Prometheus metrics, health checks and a status page.
    ///
    /// The exporter serves HTTP or HTTPS until it is interrupted. The systemd unit
    /// holdfast-exporter runs this command.
    #[command(after_help = examples![
        "holdfast exporter",
        "holdfast exporter --listen 10.99.0.1:9179 --certificate tls.pem --key tls.key --token-file token",
    ])]
    Exporter(ExporterArguments),
    /// Run hook scripts when events occur on this member.
    ///
    /// Each hook gets the event as one line of JSON on its standard input. The command runs until
    /// it is interrupted. The systemd unit holdfast-hooks runs this command.
    #[command(after_help = examples!["holdfast hooks --dir /etc/holdfast/hooks.d --limit-s 60"])]
    Hooks(HooksArguments),
    /// Run the crash monitor, which speeds up failover after a crash.
    ///
    /// The guardian watches the daemon on this machine. If the daemon dies, the guardian notifies
    /// the other members, so that they need not wait for the ownership lease to expire. The command
    /// runs until it is interrupted. The systemd unit holdfast-guardian runs this command.
    #[command(after_help = examples!["holdfast guardian --without-clone-detection silent"])]
    Guardian(GuardianArguments),
    /// Show how many packets were dropped, by reason.
    ///
    /// If the daemon does not respond, the command reads the daemon's statistics file instead.
    #[command(after_help = examples!["holdfast drop-reasons", "holdfast drop-reasons --all"])]
    DropReasons(DropReasonsArguments),
    /// Show the packet and byte counters of the data path.
    ///
    /// The command reads the daemon's statistics file, so it also works when the daemon does not
    /// respond.
    #[command(after_help = examples!["holdfast counters", "holdfast counters --all --json"])]
    Counters(DropReasonsArguments),
    /// Check, show, apply, roll back or import the configuration.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Check this host and its daemon for problems, and suggest fixes.
    ///
    /// The command also works before the daemon's first start. The exit code is 3 if a check finds
    /// a fault.
    #[command(after_help = examples!["holdfast doctor", "holdfast doctor --config lab/m1/holdfast.toml"])]
    Doctor {
        /// This member's configuration file.
        #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
        config: PathBuf,
    },
    /// Show a live view of members, traffic rates and packet drops.
    #[command(after_help = examples!["holdfast top", "holdfast top --once --every 5"])]
    Top(TopArguments),
    /// Collect status, configuration and events for a bug report.
    ///
    /// The report contains no keys or passwords, but it does contain the addresses and identities
    /// of peers.
    #[command(after_help = examples!["holdfast report report.json"])]
    Report(ReportArguments),
    /// Prepare this host's hugepages, NICs and kernel for DPDK.
    #[command(subcommand)]
    Host(HostCommand),
    /// Show, upgrade or roll back the system image of an appliance.
    #[command(subcommand)]
    System(SystemCommand),
    /// Run the status and recovery screen of an appliance.
    ///
    /// The appliance runs this command on its display and serial port. The screen shows the
    /// member's status and lets you change the management address.
    #[command(after_help = examples!["holdfast console"])]
    Console,
    /// Inspect the replicated SA records and the Raft log on disk.
    #[command(subcommand)]
    Store(StoreCommand),
    /// Write the man pages of all programs to a directory.
    #[command(hide = true)]
    Manual {
        /// The directory to write the man pages to.
        folder: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum FlowCommand {
    /// List the flows in the tunnels and the target of each flow.
    ///
    /// Run this command on the owner.
    #[command(after_help = examples!["holdfast flow list --where target=web1 --limit 20"])]
    List(View),
}

/// Builds the request for the flow list, with the row limit if the daemon can apply it.
pub(super) fn flow_list_request(view: &View) -> RequestKind {
    let limit = view.daemon_limit();
    RequestKind::FlowList(FlowListRequest { limit, ..FlowListRequest::default() })
}

#[derive(Debug, Subcommand)]
pub(super) enum LeaseCommand {
    /// List each leased pool address and the client that holds it.
    ///
    /// Only the owner knows the clients' identities.
    #[command(after_help = examples!["holdfast lease list", "holdfast lease list --where identity=alice"])]
    List(View),
}

#[derive(Debug, Subcommand)]
pub(super) enum TargetCommand {
    /// List the targets with their state, health and number of flows.
    ///
    /// OWNER ACK shows whether the target's holdfast-target agent has acknowledged the current
    /// owner. HEALTH shows whether the target's services respond. A dash means that the value is
    /// not known.
    #[command(after_help = examples!["holdfast target list", "holdfast target list --sort -flows --watch"])]
    List(View),
    /// Stop sending new flows to a target. Existing flows continue.
    #[command(after_help = examples!["holdfast target drain web1", "holdfast target drain web1 --deadline 5m"])]
    Drain {
        /// The target's name.
        name: String,
        /// Move the remaining flows to other targets after this time, such as 90s, 5m or 1h. This
        /// resets TCP connections.
        #[arg(long, value_name = "TIME", value_parser = super::settings::seconds)]
        deadline: Option<u32>,
    },
    /// Resume sending new flows to a drained target.
    #[command(after_help = examples!["holdfast target undrain web1"])]
    Undrain {
        /// The target's name.
        name: String,
    },
    /// Add or update a target on all members. Omitted options keep their values.
    #[command(after_help = examples![
        "holdfast target add web3 192.0.2.13",
        "holdfast target add web3 192.0.2.13 --weight 2 --set delivery=gue",
    ])]
    Add(NewTarget),
    /// Remove a target from all members. Its flows move to other targets.
    #[command(after_help = examples!["holdfast target remove web3"])]
    Remove {
        /// The target's name.
        name: String,
    },
    /// Set a target's load-balancing weight, which is its share of new flows.
    #[command(after_help = examples!["holdfast target weight web1 3"])]
    Weight {
        /// The target's name.
        name: String,
        /// The new weight, from 1 to 100, relative to the other targets.
        #[arg(value_parser = clap::value_parser!(u32).range(1..=100))]
        weight: u32,
    },
    /// Issue the certificate that the holdfast-target agent uses to authenticate to the cluster.
    #[command(after_help = examples!["holdfast target certificate web1 --dir lab/authority --cluster lab"])]
    Certificate(CertificateArguments),
}

#[derive(Debug, Args)]
pub(super) struct CertificateArguments {
    /// The target's name, as in the members' configuration.
    pub(super) name: String,
    /// The directory with the cluster's ca.pem and ca.key. The new files are written there, and no
    /// file is overwritten.
    #[arg(long, value_name = "DIR")]
    pub(super) dir: PathBuf,
    /// The cluster name to put in the certificates.
    #[arg(long, default_value = "holdfast")]
    pub(super) cluster: String,
}

/// The action of a `target` subcommand: a request to the daemon, or an operation on local files.
pub(super) enum TargetAction {
    List(View),
    Ask(RequestKind),
    Certify(CertificateArguments),
    Add(NewTarget),
    Remove(String),
    Weigh(String, u32),
}

impl From<TargetCommand> for TargetAction {
    fn from(command: TargetCommand) -> Self {
        let set = |name, draining| RequestKind::TargetSet(TargetSet { name, draining });
        Self::Ask(match command {
            TargetCommand::List(view) => return Self::List(view),
            TargetCommand::Drain { name, deadline: None } => set(name, true),
            TargetCommand::Drain { name, deadline: Some(deadline_s) } => {
                RequestKind::TargetDrain(TargetDrain { name, deadline_s })
            }
            TargetCommand::Undrain { name } => set(name, false),
            TargetCommand::Certificate(arguments) => return Self::Certify(arguments),
            TargetCommand::Add(target) => return Self::Add(target),
            TargetCommand::Remove { name } => return Self::Remove(name),
            TargetCommand::Weight { name, weight } => return Self::Weigh(name, weight),
        })
    }
}

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show the members, their health and the replication state, as seen by this member.
    ///
    /// The exit code is 3 if a member is unreachable, or if the cluster has no owner or no Raft
    /// leader.
    #[command(after_help = examples!["holdfast cluster status", "holdfast cluster status --watch"])]
    Status(View),
    /// Generate the configuration files, certificates and keys for a new cluster.
    ///
    /// The new directory contains one subdirectory per member (copy it to /etc/holdfast on that
    /// member), `peers/` (one subdirectory for each peer's administrator), `targets.sh` (run it on
    /// each target) and `authority/` (the cluster's CA; store it safely). No file is overwritten.
    /// You can edit the files before you copy them, to set options that this command does not
    /// offer.
    ///
    /// For disaster recovery after all members are lost, use --from with a file written by
    /// `holdfast config export`. The members and the CA are new. Connections, keys, targets and
    /// other settings are restored, so peers and targets need no change, except that target agents
    /// need a new certificate. If a member of the previous cluster is still running, two owners
    /// will answer for the common address.
    New(crate::cli::commands::cluster::new::NewArguments),
    /// Create the cluster's CA and a certificate for each member.
    #[command(after_help = examples![
        "holdfast cluster init --dir pki --members 3",
        "# Create a CA that replaces the CA of a running cluster",
        "holdfast cluster init --dir new --after lab/authority --name lab --members 3",
    ])]
    Init(InitArguments),
    /// Issue a certificate for a new member from the cluster's CA.
    #[command(after_help = examples!["holdfast cluster certificate --dir lab/authority --member 4=10.99.0.4:7000"])]
    Certificate(MemberCertificateArguments),
    /// Install a new certificate on this member without a restart, from the same CA or a new CA.
    #[command(after_help = examples![
        "holdfast cluster renew new-certificates",
        "# Stop trusting the previous CA, once all members and targets are renewed",
        "holdfast cluster renew --conclude",
    ])]
    Renew(RenewArguments),
    /// Add a member to the running cluster.
    ///
    /// First start holdfastd on the new member with `join = true` in `[cluster]`. Then run this
    /// command on the owner.
    #[command(after_help = examples!["holdfast cluster add 4=10.99.0.4:7000 --wait"])]
    Add(AddArguments),
    /// Remove a member from the cluster permanently.
    ///
    /// Run this command on the owner. The member's ID can never be used again.
    #[command(after_help = examples!["holdfast cluster remove 2 --wait"])]
    Remove {
        /// The ID of the member to remove.
        #[arg(value_name = "ID")]
        member: u64,
        /// Show progress and wait until the member has been removed.
        #[arg(long)]
        wait: bool,
    },
    /// Replace a member with a new member, for example after a disk failure.
    ///
    /// First start holdfastd on the new member with a new ID and with `join = true` in `[cluster]`.
    /// Then run this command on the owner.
    #[command(after_help = examples!["holdfast cluster replace 2 4=10.99.0.4:7000 --wait"])]
    Replace {
        /// The ID of the member to remove.
        #[arg(value_name = "OLD")]
        old: u64,
        #[command(flatten)]
        add: AddArguments,
    },
    /// Cancel the membership change that is in progress.
    ///
    /// Run this command on the owner.
    #[command(after_help = examples!["holdfast cluster cancel"])]
    Cancel,
    /// Finalize an upgrade and enable the new release's features.
    ///
    /// This step is needed only with `finalize = "by hand"` in `[cluster]`. It raises the cluster's
    /// feature level, so you cannot return to the previous release afterwards. Run this command on
    /// the owner.
    #[command(after_help = examples!["holdfast cluster finalize"])]
    Finalize,
    /// Upgrade all members over SSH, one at a time (rolling upgrade).
    ///
    /// Run this command on a machine outside the cluster that can log in to every member without a
    /// prompt. The owner is upgraded last, after a switchover. The upgrade stops if the cluster
    /// cannot do without the next member, or if a member does not become ready again.
    #[command(after_help = examples!["holdfast cluster upgrade holdfast_0.2.0_amd64.deb --at root@10.99.0.1"])]
    Upgrade(UpgradeArguments),
    /// Force one stopped member to form a cluster alone after a permanent loss of quorum
    /// (DANGEROUS).
    ///
    /// Use this command only if a majority of the members is permanently lost. If those members are
    /// still running, the common address will have two owners (split brain), and Holdfast cannot
    /// detect that. Disconnect or destroy the other members first.
    ///
    /// The surviving member keeps everything in its Raft log except the SAs. All SAs are deleted,
    /// because the other members may have used sequence numbers that the survivor does not know
    /// about, so peers must reconnect. The IDs of the other members are retired, and a member that
    /// returns with such an ID is refused.
    ///
    /// Afterwards, start holdfastd on the survivor and add members under new IDs with
    /// `holdfast cluster add`.
    #[command(after_help = examples![
        "holdfast cluster force-quorum --config /etc/holdfast/holdfast.toml \\",
        "  --survivor 1 --i-know-the-others-are-dead",
    ])]
    ForceQuorum(ForceArguments),
}

#[derive(Debug, Args)]
pub(super) struct ForceArguments {
    /// The configuration file of the surviving member, whose daemon must be stopped.
    #[arg(long, value_name = "FILE")]
    pub(super) config: PathBuf,
    /// The ID of the surviving member. It must match the configuration file.
    #[arg(long, value_name = "ID")]
    pub(super) survivor: u64,
    /// Confirm that the other members are down and will never return.
    #[arg(long, required = true)]
    pub(super) i_know_the_others_are_dead: bool,
}

#[derive(Debug, Args)]
pub(super) struct MemberCertificateArguments {
    /// The directory with the cluster's ca.pem and ca.key. The new files are written there, and no
    /// file is overwritten.
    #[arg(long, value_name = "DIR")]
    pub(super) dir: PathBuf,
    /// The new member's ID and its address for cluster traffic.
    #[arg(long = "member", value_name = "ID=ADDRESS:PORT")]
    pub(super) member: NamedMember,
}

#[derive(Debug, Args)]
pub(super) struct RenewArguments {
    /// The directory with the new ca.pem, member-N.pem and member-N.key. The previous CA stays
    /// trusted until you run the command with --conclude.
    #[arg(value_name = "DIR", required_unless_present = "conclude")]
    pub(super) folder: Option<PathBuf>,
    /// Remove the previous CA and certificate. Do this once every member and target has a new
    /// certificate.
    #[arg(long, conflicts_with = "folder")]
    pub(super) conclude: bool,
    /// This member's configuration file, which names the certificate files to replace.
    #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
    pub(super) config: PathBuf,
}

#[derive(Debug, Clone, Copy, Args)]
pub(super) struct AddArguments {
    /// The new member's ID and its address for cluster traffic.
    #[arg(value_name = "ID=ADDRESS:PORT")]
    member: NamedMember,
    /// Add the member as a witness, which votes but never carries traffic.
    #[arg(long)]
    witness: bool,
    /// Show progress and wait until the new member is ready.
    #[arg(long)]
    pub(super) wait: bool,
}

impl AddArguments {
    /// Builds the request that adds this member and, if `remove` is set, removes that member in the
    /// same change.
    pub(super) fn request(self, remove: Option<u64>) -> RequestKind {
        let NamedMember { id, address } = self.member;
        let add = NewMember { member: id, address: address.to_string(), witness: self.witness };
        RequestKind::ChangeMembers(ChangeMembers { add: Some(add), remove })
    }
}

#[derive(Debug, Args)]
pub(super) struct InitArguments {
    /// The directory to create for the CA and the certificates. No file is overwritten.
    #[arg(long, value_name = "DIR", alias = "out")]
    pub(super) dir: PathBuf,
    /// A member's ID and its address for cluster traffic. Repeat for each member.
    #[arg(long = "member", value_name = "ID=ADDRESS:PORT", required_unless_present = "members")]
    pub(super) named: Vec<NamedMember>,
    /// The number of members, with IDs from 1. Use this instead of --member.
    #[arg(long, value_name = "COUNT", conflicts_with = "named")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MEMBERS_MAX))]
    pub(super) members: Option<u64>,
    /// The cluster name to put in the certificates.
    #[arg(long, default_value = "holdfast")]
    pub(super) name: String,
    /// To replace the CA of a running cluster, give the directory of its current CA here.
    #[arg(long, value_name = "DIR")]
    pub(super) after: Option<PathBuf>,
}

const MEMBERS_MAX: u64 = crate::config::MEMBERS_MAX as u64;

/// A member given on the command line as `ID=ADDRESS:PORT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NamedMember {
    pub(super) id: u64,
    pub(super) address: SocketAddr,
}

impl std::str::FromStr for NamedMember {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const FORM: &str = "write ID=ADDRESS:PORT, for example 1=10.0.0.1:7000";
        let (id, address) = text.split_once('=').ok_or_else(|| FORM.to_owned())?;
        let id = id.parse().ok().filter(|id| (1..=u64::from(u32::MAX)).contains(id));
        let id = id.ok_or_else(|| {
            format!("the member ID must be a number from 1 to 4294967295; {FORM}")
        })?;
        let address = address
            .parse()
            .map_err(|_| format!("{address:?} is not an IP address with a port; {FORM}"))?;
        Ok(Self { id, address })
    }
}

#[derive(Debug, Clone, Copy, Args)]
pub(super) struct HandoverArguments {
    /// The ID of the new owner. By default, the ready standby with the highest `preference` is
    /// chosen.
    #[arg(long, value_name = "ID")]
    to: Option<u64>,
}

impl From<HandoverArguments> for RequestKind {
    fn from(arguments: HandoverArguments) -> Self {
        Self::Handover(Handover { to: arguments.to })
    }
}

/// Where the counts come from: the member, and its statistics segment when it does not answer.
#[derive(Debug, Args)]
pub(super) struct DropReasonsArguments {
    /// Include counters that are zero.
    #[arg(long)]
    pub(super) all: bool,
    /// Read the statistics file of the member with this configuration file, without contacting the
    /// daemon.
    #[arg(long, value_name = "FILE", conflicts_with = "segment")]
    pub(super) config: Option<PathBuf>,
    /// Read this statistics file (the socket's path plus `.stats`), without contacting the daemon.
    #[arg(long, value_name = "FILE")]
    pub(super) segment: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(super) enum ConfigCommand {
    /// Check a configuration file and report each problem with its line number.
    ///
    /// The command needs no running daemon and changes nothing. The exit code is 1 if the file has
    /// an error, and 0 if it has only warnings.
    #[command(after_help = examples!["holdfast config check /etc/holdfast/holdfast.toml"])]
    Check {
        /// The configuration file to check.
        file: PathBuf,
    },
    #[command(flatten)]
    Shared(SharedCommand),
    /// Convert a strongSwan or libreswan configuration to Holdfast's format.
    ///
    /// The command also reads included files, and the ipsec.secrets, strongswan.conf and
    /// certificates next to the file. Comments above each section say how the section differs from
    /// the original. A connection that cannot work is commented out, with the reason. The cluster
    /// is not changed. The exit code is 1 if no connection is usable.
    #[command(after_help = examples![
        "holdfast config import /etc/swanctl/swanctl.conf --output connections.toml",
        "holdfast config import /etc/ipsec.conf --local left --dialect libreswan",
    ])]
    Import(ImportArguments),
}

#[derive(Debug, Subcommand)]
pub(super) enum HostCommand {
    /// Reserve hugepages and bind the configured NICs to DPDK.
    ///
    /// Run this command as root before holdfastd starts. It changes nothing on a host that is
    /// already prepared.
    #[command(after_help = examples!["holdfast host prepare --dry-run", "holdfast host prepare"])]
    Prepare {
        /// This member's configuration file.
        #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
        config: PathBuf,
        /// Show the steps without changing anything.
        #[arg(long)]
        dry_run: bool,
    },
    /// Print the kernel boot parameters that reserve hugepages and isolate the worker CPUs.
    #[command(after_help = examples!["holdfast host kernel-arguments"])]
    KernelArguments {
        /// This member's configuration file.
        #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
        config: PathBuf,
    },
    /// Prepare the group ownership of the control sockets, which holdfastd has no privilege to set.
    #[command(hide = true)]
    Sockets {
        /// This member's configuration file.
        #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
        config: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(super) struct StoreListArguments {
    /// The common address (cluster VIP) whose records to list.
    #[arg(long, alias = "vip", value_name = "ADDRESS")]
    address: Option<Ipv4Addr>,
    #[command(flatten)]
    pub(super) view: View,
}

impl StoreListArguments {
    /// The question for records, as far as the member chooses them.
    pub(super) fn request(&self) -> RequestKind {
        let address = self.address.map(|address| address.to_string()).unwrap_or_default();
        let limit = self.view.daemon_limit();
        RequestKind::StoreList(StoreListRequest { address, limit, ..StoreListRequest::default() })
    }
}

#[derive(Debug, Subcommand)]
pub(super) enum StoreCommand {
    /// List the replicated SA records that a standby needs for a failover.
    ///
    /// Each IKE SA and each Child SA has a record, and a relation record links a Child SA to its
    /// IKE SA. A record is `ready` if the current owner has written it, `inherited` if it is still
    /// from a previous owner, `pending` while its SA is re-established, and `failed` if its SA was
    /// lost. Keys are never shown. The exit code is 3 if the cluster is not ready for a failover or
    /// a record has failed.
    #[command(after_help = examples!["holdfast store list", "holdfast store list --where readiness=failed"])]
    List(StoreListArguments),
    /// Check the Raft log of a stopped member for damage, without changing it.
    #[command(after_help = examples!["holdfast store check /var/lib/holdfast"])]
    Check {
        /// The member's data directory.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
}
