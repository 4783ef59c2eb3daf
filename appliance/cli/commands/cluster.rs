//! `holdfast cluster`: creates and upgrades a cluster, and manages its members and certificates.

pub(super) mod accept;
mod certificates;
pub(super) mod floating;
mod invite;
pub(super) mod join;
mod membership;
mod new;
mod recovery;
mod revoke;
mod status;
mod upgrade;

pub(super) use new::PORT_DEFAULT;

use crate::cli::answer::{Fault, Outcome};
use crate::cli::lists::{ListOptions, Screen};
use crate::cli::request;
use crate::cli::settings::seconds_up_to;
use crate::cli::shards::Shards;
use crate::common::programs::examples;
use certificates::{InitArguments, MemberCertificateArguments, RenewArguments};
use clap::Subcommand;
use holdfast_api::{
    CancelMemberChange, ChangeMembers, Finalize, RequestKind, SetMaintenance, quoted,
};
use holdfast_member::limits::MAINTENANCE_S_MAX;
use membership::AddArguments;
use new::NewArguments;
use recovery::{ForceArguments, PromoteArguments};
use std::net::SocketAddr;
use upgrade::UpgradeArguments;

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show the members, their health and the replication state, as seen by this member.
    ///
    /// The exit code is 3 if a member is unreachable, or if the cluster has no owner or no Raft
    /// leader.
    ///
    /// The epoch increases with every change of owner. The incarnation identifies one start of a
    /// member's daemon. The leader and the term are those of Raft, the protocol that replicates the
    /// cluster's state.
    #[command(after_help = examples!["holdfast cluster status", "holdfast cluster status --watch"])]
    Status(ListOptions),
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
    New(Box<NewArguments>),
    /// Create the cluster's CA and a certificate for each member.
    #[command(after_help = examples![
        "holdfast cluster init --dir pki --members 3",
        "# Create a CA that replaces the CA of a running cluster",
        "holdfast cluster init --dir new --after lab/authority --name lab --members 3",
    ])]
    Init(InitArguments),
    /// Issue a certificate for a new or existing member from the cluster's CA.
    #[command(after_help = examples!["holdfast cluster certificate --dir lab/authority --member 4=10.99.0.4:7000"])]
    Certificate(MemberCertificateArguments),
    /// Install a new certificate on this member without a restart, from the same CA or a new CA.
    #[command(after_help = examples![
        "holdfast cluster renew new-certificates",
        "# Stop trusting the previous CA, once all members and targets are renewed",
        "holdfast cluster renew --conclude",
    ])]
    Renew(RenewArguments),
    /// Print a token with which one machine joins as a member, a witness or a target's agent.
    ///
    /// Run the printed command on the new machine. The token works once, and expires.
    ///
    /// A gateway that still uses its machine's own address needs a floating address before a second
    /// full member can join. The command asks for one, unless you give --floating.
    ///
    /// Inviting needs the key of the cluster's CA. If ca.key is beside this member's ca.pem, the
    /// command returns at once, and a full member that joins gets the key too. If you keep the key
    /// off the members, run the command with --dir where the key is, and leave it running until it
    /// has signed the new certificate.
    #[command(after_help = examples![
        "holdfast cluster invite --floating 10.0.1.100",
        "# Once the cluster has a floating address",
        "holdfast cluster invite",
        "holdfast cluster invite --replace 2",
        "holdfast cluster invite --target web1 --expires 10m",
        "# On the machine that has the CA, which need not be a member",
        "holdfast cluster invite --witness --dir lab/authority --at 10.99.0.1",
    ])]
    Invite(invite::InviteArguments),
    /// Add a member to the running cluster.
    ///
    /// First start holdfastd on the new member with `join = true` in `[cluster]`. Then run this
    /// command on an existing full member.
    #[command(after_help = examples!["holdfast cluster add 4=10.99.0.4:7000 --wait"])]
    Add(AddArguments),
    /// Remove a member from the cluster permanently.
    ///
    /// The member's ID can never be used again. The command is
    /// refused if the members that remain connected would not be a majority.
    #[command(after_help = examples!["holdfast cluster remove 2 --wait"])]
    Remove {
        /// The ID of the member to remove.
        #[arg(value_name = "ID")]
        member: u64,
        /// Show progress and wait until the member has been removed.
        #[arg(long)]
        wait: bool,
        /// Begin the change even if too few of the remaining members are connected. The cluster
        /// then waits for as long as the change would stop it.
        #[arg(long)]
        force: bool,
    },
    /// Replace a member with a new member, for example after a disk failure.
    ///
    /// First start holdfastd on the new member with a new ID and with `join = true` in `[cluster]`.
    /// Then run this command on an existing full member.
    #[command(after_help = examples!["holdfast cluster replace 2 4=10.99.0.4:7000 --wait"])]
    Replace {
        /// The ID of the member to remove.
        #[arg(value_name = "OLD")]
        old: u64,
        #[command(flatten)]
        add: AddArguments,
        /// Begin the change even if too few of the remaining members are connected. The cluster
        /// then waits for as long as the change would stop it.
        #[arg(long)]
        force: bool,
    },
    /// Revoke the certificate of a member or a target whose key or disk was stolen.
    ///
    /// Run this command on any full member. A revoked member is removed permanently, after a
    /// switchover if it is the owner. The cluster then renews its own secrets, rekeys all SAs, and
    /// closes the sessions that do not accept the rekey within 30 s. The command waits, and lists
    /// those sessions and the keys and passwords that you must replace. The cluster continues if
    /// you interrupt the command, and repeating the command shows the result.
    ///
    /// If this member has ca.key, that key counts as stolen too, and the CA is restricted: it vouches
    /// only for the members and agents that are connected now, and for those that a member invites,
    /// renews or accepts later. The CA is not restricted while it is being replaced.
    ///
    /// The command is refused if the members that remain connected would not be a majority.
    #[command(after_help = examples!["holdfast cluster revoke 2", "holdfast cluster revoke --target web1"])]
    Revoke(revoke::RevokeArguments),
    /// Accept the key of a member or a target after a revocation has restricted the CA.
    ///
    /// This is needed for a machine that was not connected during `holdfast cluster revoke`, and for
    /// a certificate that you issue by hand. Run this command as root on a connected full member.
    #[command(after_help = examples!["holdfast cluster accept target-web1.pem"])]
    Accept(accept::AcceptArguments),
    /// Announce that a member will be stopped, so that its absence pages nobody.
    ///
    /// The shipped alerts about that member stay quiet until the time is over. `holdfast status`
    /// still reports that the cluster is degraded. The command neither stops the member nor moves
    /// the traffic.
    #[command(after_help = examples!["holdfast cluster maintenance 2 --for 2h", "holdfast cluster maintenance 2 --end"])]
    Maintenance {
        /// The member's ID.
        #[arg(value_name = "ID")]
        member: u64,
        /// The length of the maintenance from now on, such as 30m or 2h.
        #[arg(long = "for", value_name = "TIME", value_parser = maintenance_seconds, required_unless_present = "end")]
        length: Option<u32>,
        /// End the maintenance now.
        #[arg(long, conflicts_with = "length")]
        end: bool,
    },
    /// Cancel the membership change that is in progress.
    #[command(after_help = examples!["holdfast cluster cancel"])]
    Cancel,
    /// Finalize an upgrade and enable the new release's features.
    ///
    /// This step is needed only with `finalize = "by hand"` in `[cluster]`. It raises the cluster's
    /// feature level, so you cannot return to the previous release afterwards.
    #[command(after_help = examples!["holdfast cluster finalize"])]
    Finalize,
    /// Upgrade all members over SSH, one at a time (rolling upgrade).
    ///
    /// Run this command on a machine outside the cluster that can log in to every member without a
    /// prompt. The owner is upgraded last, after a switchover. The upgrade stops if the cluster
    /// cannot do without the next member, or if a member does not become ready again.
    #[command(after_help = examples!["holdfast cluster upgrade holdfast_0.4.0_amd64.deb --at root@10.99.0.1"])]
    Upgrade(UpgradeArguments),
    /// Force the standby of a cluster of two to take over after a crash (DANGEROUS).
    ///
    /// Of two members only the owner votes, so the standby cannot take over by itself. Power off or
    /// disconnect the owner, and then run this command on the standby. It stops holdfastd, forms a
    /// cluster of one as `holdfast cluster force-quorum` does, and starts holdfastd again.
    ///
    /// Without --keep-sessions, all SAs are deleted, so peers must reconnect. The previous owner
    /// must join again under a new ID.
    #[command(after_help = examples!["holdfast cluster promote --i-know-the-others-are-dead"])]
    Promote(PromoteArguments),
    /// Force one stopped member to form a cluster alone after a permanent loss of quorum
    /// (DANGEROUS).
    ///
    /// Use this command only if a majority of the members is permanently lost. If those members are
    /// still running, the common address will have two owners (split brain), and Holdfast cannot
    /// detect that. Disconnect or destroy the other members first.
    ///
    /// The surviving member keeps everything in its Raft log except the SAs. Peers must therefore
    /// reconnect, unless you add --keep-sessions. The IDs of the other members are retired, and a
    /// member that returns with such an ID is refused.
    ///
    /// Afterwards, start holdfastd on the survivor and add members under new IDs with
    /// `holdfast cluster add`.
    #[command(after_help = examples![
        "holdfast cluster force-quorum --config /etc/holdfast/holdfast.toml \\",
        "  --survivor 1 --i-know-the-others-are-dead",
    ])]
    ForceQuorum(ForceArguments),
}

/// Runs a `holdfast cluster` subcommand.
pub(super) fn run(
    shards: &Shards,
    selected: Option<u8>,
    command: ClusterCommand,
    screen: &mut Screen<'_>,
) -> Outcome {
    let socket = &shards.first();
    match command {
        ClusterCommand::Status(view) => {
            view.show(screen, |width| shards.each(|_, socket| status::run(socket, &view, width)))
        }
        ClusterCommand::New(_) | ClusterCommand::Renew(_) | ClusterCommand::Upgrade(_)
            if selected.is_some() =>
        {
            Err(Fault::usage("this command always covers all shards", "omit --shard"))
        }
        ClusterCommand::New(arguments) => new::run(&arguments),
        ClusterCommand::Invite(arguments) => invite::run(&arguments, screen),
        ClusterCommand::Init(arguments) => certificates::init(&arguments),
        ClusterCommand::Certificate(arguments) => certificates::certificate(&arguments),
        ClusterCommand::Renew(arguments) => certificates::renew(shards, &arguments),
        ClusterCommand::Add(add) => membership::add(shards, add, ChangeMembers::default(), screen),
        ClusterCommand::Remove { member, wait, force } => {
            let request = ChangeMembers { add: None, remove: Some(member), force };
            membership::change(socket, request, wait, screen)
        }
        ClusterCommand::Replace { old, add, force } => {
            let request = ChangeMembers { add: None, remove: Some(old), force };
            membership::add(shards, add, request, screen)
        }
        ClusterCommand::Revoke(arguments) => revoke::run(socket, arguments, screen),
        ClusterCommand::Accept(arguments) => accept::run(&arguments),
        ClusterCommand::Maintenance { member, length, .. } => {
            let request = SetMaintenance { member, seconds: length.unwrap_or(0) };
            request::command(socket, RequestKind::SetMaintenance(request))
        }
        ClusterCommand::Cancel => {
            request::command(socket, RequestKind::CancelMemberChange(CancelMemberChange {}))
        }
        ClusterCommand::Finalize => request::command(socket, RequestKind::Finalize(Finalize {})),
        ClusterCommand::Upgrade(arguments) => upgrade::run(&arguments, screen),
        ClusterCommand::Promote(arguments) => recovery::promote(socket, &arguments),
        ClusterCommand::ForceQuorum(arguments) => recovery::force_quorum(&arguments, selected),
    }
}

fn maintenance_seconds(text: &str) -> Result<u32, &'static str> {
    seconds_up_to(text, MAINTENANCE_S_MAX.into())
        .ok_or("expected a duration from 1s to 7d, such as 30m or 2h")
}

/// A cluster member given on the command line as `ID=ADDRESS:PORT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NamedMember {
    id: u64,
    address: SocketAddr,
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
        let address = address.parse().map_err(|_| {
            format!("{} is not an IP address with a port; {FORM}", quoted(&address))
        })?;
        Ok(Self { id, address })
    }
}
