//! The top-level commands of `holdfast`. Each has a module with its arguments, its request and its
//! output.

mod api;
mod backup;
mod capture;
mod check_flags;
mod client;
mod cluster;
mod config;
mod connection;
mod console;
mod counters;
mod credential;
mod crl;
mod doctor;
mod drain;
mod events;
mod explain;
mod flow;
pub(super) mod hooks;
mod host;
mod init;
mod lease;
pub(super) mod manual;
mod peer;
mod refusals;
mod report;
mod routing;
mod sa;
mod scope;
mod service;
mod sessions;
pub(super) mod status;
mod store;
mod switchover;
mod system;
mod target;
mod token;
mod top;
mod user;

pub(super) use cluster::floating::MovedBy;

use super::answer::{Answer, Fault, Outcome};
use super::lists::{ListOptions, Screen};
use super::shards::Shards;

use crate::common::programs::examples;
use crate::common::service_commands::{
    ExporterArguments, GuardianArguments, RunService, ServiceCommand,
};
use crate::config::SOCKET_DEFAULT;
use crate::config::shards::SHARDS_MAX;
use clap::{Parser, Subcommand};
use std::ffi::OsString;
use std::path::PathBuf;

const EXIT_CODES: &str = "\
Exit codes:
  0  The command succeeded.
  1  The command failed.
  2  The command line is invalid, or names something that does not exist.
  3  The cluster or host is degraded, or the request was refused for that reason.
  4  The command must be run on the owner.
  5  `holdfast config diff` found differences.
  6  `holdfast target drain --wait` reached its deadline.";

/// The default path of a cluster member's configuration file.
pub(super) const CONFIG_DEFAULT: &str = "/etc/holdfast/holdfast.toml";

/// The top-level commands under their headings, in the order in which the help lists them.
pub(super) const GROUPS: [(&str, &[&str]); 7] = [
    ("Everyday tasks", &["status", "peer", "user", "client", "connection", "config", "doctor"]),
    ("Setup and cluster", &["init", "join", "cluster", "switchover", "backup"]),
    ("Load balancing", &["service", "target", "flow"]),
    ("Monitoring", &["top", "events", "sessions", "sa", "lease", "route", "bgp", "counters"]),
    (
        "Troubleshooting",
        &["refusals", "explain", "drop-reasons", "capture", "log", "store", "report"],
    ),
    ("Certificates and HTTPS API", &["credential", "crl", "api", "token"]),
    ("Host and appliance", &["host", "system"]),
];

/// The hidden commands that systemd units run. The units take options for them from the operator, so
/// these commands keep their man pages and their sections in the reference.
pub(super) const UNIT_COMMANDS: [&str; 3] = ["exporter", "guardian", "hooks"];

/// Monitor and configure Holdfast, a high-availability IPsec/IKEv2 gateway and load balancer.
///
/// A cluster consists of members (nodes). One member, the owner, holds the common address (the
/// cluster VIP), terminates the tunnels and balances each service over its servers (targets). If
/// the owner fails, a standby takes over. Most commands talk to the holdfastd daemon on this
/// machine.
#[derive(Debug, Parser)]
#[command(name = "holdfast", version = env!("HOLDFAST_VERSION"), after_help = EXIT_CODES)]
#[command(help_template = super::help::template::<Command>())]
pub struct Arguments {
    /// The daemon's control socket (`member.socket` in its configuration).
    #[arg(long, global = true, help_heading = "Global options", value_name = "PATH", default_value = SOCKET_DEFAULT)]
    socket: PathBuf,
    /// Use only this shard (experimental). By default, a command covers all shards.
    #[arg(long, global = true, hide = true, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(SHARDS_MAX)))]
    shard: Option<u8>,
    /// Print JSON instead of text.
    #[arg(long, global = true, help_heading = "Global options")]
    pub(super) json: bool,
    /// Show all columns of tables and truncate nothing. This is the default in a pipe or a file.
    #[arg(long, global = true, help_heading = "Global options")]
    pub(super) wide: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the cluster's health, its owner, and how to fix any problem.
    ///
    /// The first word is OK, DEGRADED or FAILED, and the exit code is 3 unless it is OK. On a
    /// terminal the output is shortened to one screen. Use --wide for complete lines, and --json
    /// for every problem.
    #[command(after_help = examples!["holdfast status", "holdfast status --json"])]
    Status,
    /// List the connected users and sites.
    #[command(subcommand)]
    Peer(peer::PeerCommand),
    /// List, close or rekey security associations (IKE and Child SAs).
    #[command(subcommand)]
    Sa(sa::SaCommand),
    /// List the pool addresses (virtual IPs) that are leased to clients.
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    Sessions(sessions::SessionsArguments),
    /// List TCP and UDP flows and the targets that serve them.
    #[command(subcommand)]
    Flow(flow::FlowCommand),
    /// List the routes through route-based tunnels.
    #[command(subcommand)]
    Route(routing::RouteCommand),
    /// List or reset BGP sessions.
    #[command(subcommand)]
    Bgp(routing::BgpCommand),
    /// Show which SA and target a flow would use, or why it is dropped.
    ///
    /// The command looks the flow up in both directions and sends no packet.
    /// The exit code is 3 if packets would be dropped in either direction.
    #[command(after_help = examples![
        "holdfast explain tcp 10.213.0.5:40000 10.0.1.20:443",
        "holdfast explain udp 10.213.0.5:5000 10.0.1.1:53 --length 1480",
        "holdfast explain icmp 10.213.0.5 10.0.1.20",
    ])]
    Explain(explain::ExplainArguments),
    /// Manage IKEv2 connections, which define who may connect.
    #[command(subcommand)]
    Connection(connection::ConnectionCommand),
    /// Manage the users who log in with a name and password (EAP).
    #[command(subcommand)]
    User(user::UserCommand),
    /// Renew or replace the gateway's certificate on all members.
    #[command(subcommand)]
    Credential(credential::CredentialCommand),
    /// List or refresh the downloaded certificate revocation lists (CRLs).
    #[command(subcommand)]
    Crl(crl::CrlCommand),
    /// Manage the HTTPS API for Terraform and other programs.
    #[command(subcommand)]
    Api(api::ApiCommand),
    /// Create, list or revoke tokens for the API and the status page.
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Generate VPN profiles for users' devices.
    #[command(subcommand)]
    Client(client::ClientCommand),
    /// Manage services, which balance an address over servers.
    #[command(subcommand)]
    Service(service::Command),
    /// Manage targets, the servers behind the services.
    #[command(subcommand)]
    Target(target::TargetCommand),
    /// Create or upgrade a cluster, and manage members and certificates.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Set up this machine as a remote access VPN gateway, and start it.
    ///
    /// The command finds the interface, address, router and DNS servers, chooses an address pool and
    /// the timing, creates the certificates, and writes /etc/holdfast. The interface stays in use for
    /// everything else, such as SSH. The command overwrites no existing setup, and contacts no other
    /// host.
    #[command(after_help = examples![
        "holdfast init --public vpn.example.org",
        "holdfast init --public vpn.example.org --floating 10.0.1.100 --dry-run",
        "holdfast init --public vpn.example.org --certificate-file fullchain.pem --key-file privkey.pem",
        "holdfast init --public vpn.example.org --import /etc/swanctl/swanctl.conf",
        "holdfast init --from gateway.backup --passphrase-file passphrase.txt",
    ])]
    Init(init::InitArguments),
    /// Create one file with everything that a rebuild needs.
    ///
    /// Run this command as root on any full member. The file has the configuration with all keys and
    /// password hashes, the gateway's CA and the hooks. Restore it on a new machine with the --from option
    /// of `holdfast init` or `holdfast cluster new`, or in a running cluster with
    /// `holdfast config apply`.
    #[command(after_help = examples![
        "holdfast backup gateway.backup --passphrase-file passphrase.txt",
        "holdfast backup gateway.backup --passphrase-file passphrase.txt --print",
    ])]
    Backup(backup::BackupArguments),
    /// Add this machine to a cluster, with a token from `holdfast cluster invite`.
    ///
    /// The command checks this machine, creates a private key, gets its certificate from the
    /// cluster, writes /etc/holdfast, starts holdfastd, and returns when the member is ready. The
    /// local options are those of the owner. On a terminal, the command asks for what it cannot
    /// determine. It overwrites no existing setup. If it is interrupted, run it again with the same
    /// token.
    #[command(after_help = examples![
        "holdfast join TOKEN",
        "holdfast join TOKEN --ports eth1,eth2 --inside-address 192.0.2.24",
        "holdfast join TOKEN --ports 0000:41:00.0,0000:41:00.1 --set 'dpdk.cpus=[2]'",
    ])]
    Join(cluster::join::JoinArguments),
    /// Move the common address and all tunnels to another member.
    ///
    /// A switchover is a planned change of owner, for example before maintenance. Tunnels stay up.
    /// Without --to, run it on the current owner.
    // The `cluster upgrade` of release 0.3.0 runs this command under its alias.
    #[command(name = "switchover", alias = "handover")]
    #[command(after_help = examples!["holdfast switchover", "holdfast switchover --to 2"])]
    Handover(switchover::HandoverArguments),
    /// Capture this member's packets as pcapng, with their drop reasons.
    ///
    /// Packets are captured as they are on the wire: ESP on the outside port, and CLEARTEXT on the
    /// inside port. Only you can read the new file, and it contains no keys. The drop reason of a
    /// packet is stored as its comment.
    Capture(capture::CaptureArguments),
    /// List peers that failed to connect or log in, with the reasons.
    #[command(after_help = examples!["holdfast refusals", "holdfast refusals --where connection=people"])]
    Refusals(ListOptions),
    /// Show this member's events, such as failovers and SA changes.
    #[command(after_help = examples!["holdfast events --since 10m", "holdfast events --follow --json"])]
    Events(events::EventsArguments),
    /// Change the daemon's log level temporarily.
    #[command(subcommand)]
    Log(events::LogCommand),
    /// Serve Prometheus metrics, health checks and a status page.
    ///
    /// The exporter serves HTTP or HTTPS until it is interrupted. The systemd unit
    /// holdfast-exporter runs this command.
    #[command(after_help = examples![
        "holdfast exporter",
        "holdfast exporter --listen 10.99.0.1:9179 --certificate tls.pem --key tls.key --token-file token",
    ])]
    #[command(hide = true)]
    Exporter(ExporterArguments),
    /// Run hook scripts when events occur on this member.
    ///
    /// Each hook gets the event as one line of JSON on its standard input. The command runs until
    /// it is interrupted. The systemd unit holdfast-hooks runs this command.
    #[command(after_help = examples!["holdfast hooks --dir /etc/holdfast/hooks.d --limit-s 60"])]
    #[command(hide = true)]
    Hooks(hooks::HooksArguments),
    /// Run the crash monitor, which speeds up failover after a crash.
    ///
    /// The guardian watches the daemon on this machine. If the daemon dies, the guardian notifies
    /// the other members, so that they need not wait for the ownership lease to expire. The command
    /// runs until it is interrupted. The systemd unit holdfast-guardian runs this command.
    #[command(after_help = examples!["holdfast guardian --without-clone-detection silent"])]
    #[command(hide = true)]
    Guardian(GuardianArguments),
    /// Show how many packets were dropped, by reason.
    ///
    /// If the daemon does not respond, the command reads the daemon's statistics file instead.
    #[command(after_help = examples!["holdfast drop-reasons", "holdfast drop-reasons --all"])]
    DropReasons(counters::CounterArguments),
    /// Show the packet and byte counters of the data path.
    ///
    /// The command reads the daemon's statistics file, so it also works when the daemon does not
    /// respond.
    #[command(after_help = examples!["holdfast counters", "holdfast counters --all --json"])]
    Counters(counters::CounterArguments),
    /// Check, show, apply, roll back or import the configuration.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Check this host and its daemon for problems, and suggest fixes.
    ///
    /// The command also works before the daemon's first start. The exit code is 3 if a check finds
    /// a fault.
    #[command(after_help = examples!["holdfast doctor", "holdfast doctor --config /etc/holdfast/holdfast.toml"])]
    Doctor {
        /// This member's configuration file.
        #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
        config: PathBuf,
    },
    /// Show a live view of members, traffic rates and packet drops.
    #[command(after_help = examples!["holdfast top", "holdfast top --once --every 5"])]
    Top(top::TopArguments),
    /// Collect status, configuration and events for a bug report.
    ///
    /// The report contains no keys or passwords, but it does contain the addresses and identities
    /// of peers.
    #[command(after_help = examples!["holdfast report report.json"])]
    Report(report::ReportArguments),
    /// Prepare this host's hugepages, NICs and kernel for DPDK.
    #[command(subcommand)]
    Host(host::HostCommand),
    /// Show, upgrade or roll back the system image of an appliance.
    #[command(subcommand)]
    System(system::SystemCommand),
    /// Run the status and recovery screen of an appliance.
    ///
    /// The appliance runs this command on its display and serial port. The screen shows the
    /// member's status and lets you change the management address.
    #[command(after_help = examples!["holdfast console"])]
    #[command(hide = true)]
    Console,
    /// Inspect the replicated SA records and the Raft log on disk.
    #[command(subcommand)]
    Store(store::StoreCommand),
    /// Write the man pages of all programs to a directory.
    #[command(hide = true)]
    Manual {
        /// The directory to write the man pages to.
        folder: PathBuf,
    },
}

impl Arguments {
    /// Runs the `holdfast` subcommand that was given on the command line. Only long-running
    /// commands write directly to `screen`.
    pub(super) fn run(
        self,
        words: &[OsString],
        screen: &mut Screen<'_>,
        run_service: RunService,
    ) -> Outcome {
        use {cluster::ClusterCommand, system::SystemCommand};
        // The daemon audits all other changes.
        let action = match &self.command {
            Command::Cluster(ClusterCommand::ForceQuorum(_) | ClusterCommand::Promote(_)) => {
                "force_quorum"
            }
            Command::Cluster(ClusterCommand::Renew(_)) => "certificates_renew",
            Command::System(SystemCommand::Upgrade { .. }) => "system_upgrade",
            Command::System(SystemCommand::Rollback { .. }) => "system_rollback",
            Command::System(SystemCommand::KernelArguments { .. }) => "system_kernel_arguments",
            Command::Store(store::StoreCommand::RotateKey { .. }) => "seal_key_rotate",
            _ => return self.cover(words, screen, run_service),
        };
        super::audit::audited(action, || self.cover(words, screen, run_service))
    }

    fn dispatch(
        self,
        shards: &Shards,
        screen: &mut Screen<'_>,
        run_service: RunService,
    ) -> Outcome {
        let (socket, selected) = (&shards.first(), self.shard);
        let width = screen.width;
        let serve = |command| {
            run_service(socket, command)
                .map_err(|it| Fault::failure(it.message, it.next_action))?;
            Answer::new(String::new(), &serde_json::Value::Null)
        };
        match self.command {
            Command::Status if shards.are_several() => status::shards::run(shards, width),
            Command::Status => status::run(socket, width),
            Command::Peer(command) => peer::run(shards, command, screen),
            Command::Sa(command) => sa::run(shards, command, screen),
            Command::Lease(lease::LeaseCommand::List(view)) => {
                view.show(screen, |width| lease::list(shards, &view, width))
            }
            Command::Flow(flow::FlowCommand::List(view)) => {
                view.show(screen, |width| flow::list(shards, &view, width))
            }
            Command::Sessions(arguments) => {
                sessions::run(&self.socket, selected, &arguments, screen)
            }
            Command::Route(command) => routing::route(socket, command, screen),
            Command::Bgp(command) => routing::bgp(socket, command, screen),
            Command::Explain(arguments) => explain::run(socket, &arguments, width),
            Command::Connection(command) => connection::run(shards, command, screen),
            Command::User(command) => user::run(socket, command, screen),
            Command::Credential(command) => credential::run(socket, &command),
            Command::Crl(command) => crl::run(socket, &command, width),
            Command::Api(command) => api::run(socket, command, screen),
            Command::Token(command) => token::run(socket, command, screen),
            Command::Client(command) => client::run(socket, command),
            Command::Service(command) => service::run(shards, command, screen),
            Command::Target(command) => target::run(shards, command, screen),
            Command::Cluster(command) => cluster::run(shards, selected, command, screen),
            Command::Init(arguments) => init::run(arguments),
            Command::Backup(arguments) => backup::run(socket, &arguments, screen),
            Command::Join(arguments) => cluster::join::run(socket, &arguments, screen),
            Command::Handover(arguments) => switchover::run(socket, arguments),
            Command::Capture(arguments) => capture::run(socket, &arguments, screen),
            Command::Refusals(view) => {
                view.show(screen, |width| refusals::list(shards, &view, width))
            }
            Command::Events(arguments) => events::run(socket, &arguments, screen),
            Command::Log(events::LogCommand::Level(level)) => events::set_level(socket, level),
            Command::Exporter(_) if selected.is_some() => {
                Err(Fault::usage("one exporter serves all shards of this machine", "omit --shard"))
            }
            Command::Exporter(arguments) => serve(ServiceCommand::Exporter(arguments)),
            Command::Hooks(arguments) => hooks::run(socket, &arguments),
            Command::Guardian(arguments) => serve(ServiceCommand::Guardian(arguments)),
            Command::DropReasons(arguments) => {
                counters::drop_reasons(socket, selected, &arguments, width)
            }
            Command::Counters(arguments) => counters::counters(socket, selected, &arguments, width),
            Command::Config(command) => config::run(shards, command, width),
            Command::Doctor { config } => doctor::run(&self.socket, shards, selected, &config),
            Command::Top(arguments) => top::run(socket, &arguments, screen),
            Command::Report(arguments) => report::write(shards, &arguments),
            Command::Host(command) => host::run(command, selected),
            Command::System(command) => system::run(socket, &command, screen),
            Command::Console => console::run(socket, screen),
            Command::Store(command) => store::run(shards, selected, command, screen),
            Command::Manual { folder } => manual::write(&folder),
        }
    }
}
