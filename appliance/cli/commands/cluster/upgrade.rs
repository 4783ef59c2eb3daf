//! `holdfast cluster upgrade`: a rolling upgrade of all members over SSH.
//!
//! ```text
//!   holdfast cluster status --json --> members --order--> each: copy, install, wait until ready
//!                                                         the owner last, after a switchover
//! ```
//!
//! Guarantees:
//! * A member is upgraded only after the previous member is ready again, and the first failure ends
//!   the upgrade.
//! * Before each step, the member and the owner must both show that the member may stop, unless
//!   the upgrade is forced.
//! * An appliance verifies the signature before its switchover.
//! * Nothing is installed in a cluster below the lowest feature level that this release serves.

mod packages;
mod remote;

use crate::cli::answer::{Answer, Exit, Fault, Outcome};
use crate::cli::lists::Screen;
use crate::cli::render::escape;
use crate::cli::stopping::{may_stop, of_each_shard};
use clap::Args;
use holdfast_api::FailureCode;
use holdfast_cluster::level::FLOOR;
use packages::{Format, Kind, is_plain, name_of};
use remote::{LONG_TIMEOUT, Remote, SHORT_TIMEOUT};
use serde_json::{Value, json};
use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

/// The polling interval while a rolling upgrade waits for a cluster member.
const PAUSE: Duration = Duration::from_secs(5);
/// The time that a rolling upgrade waits for an upgraded member to become ready. It is long because
/// an appliance waits 15 minutes before it rolls back a bad release, may boot twice, and may have
/// slow firmware.
const READY_TIMEOUT: Duration = Duration::from_secs(45 * 60);

/// The time that the cluster nodes' views of each other may need to settle after a restart or a
/// switchover.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

const STATUS: &str = "holdfast status --json";
const SYSTEM_STATUS: &str = "holdfast system status --json";

#[derive(Debug, Args)]
pub(crate) struct UpgradeArguments {
    /// The release to install: a .deb or .rpm package, a directory with packages, or a holdfast.system
    /// image for appliances. Each member gets the package of that version for its system and architecture.
    file: PathBuf,
    /// The SSH login of any member. The other members are reached as the same user at their cluster
    /// addresses.
    #[arg(long, value_name = "USER@HOST")]
    at: String,
    /// The SSH command to run, with any options.
    #[arg(long, value_name = "COMMAND", default_value = "ssh")]
    ssh: String,
    /// Upgrade each member even if the cluster cannot serve without it.
    #[arg(long)]
    force: bool,
}

/// A member as reported by `holdfast cluster status`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Member {
    id: u64,
    host: String,
    owns: bool,
}

/// Returns the members in upgrade order, with the owner (active node) last.
fn order(status: &Value) -> Option<Vec<Member>> {
    let owner = status.pointer("/owner/member")?.as_u64()?;
    let members = status.get("members")?.as_array()?.iter().map(|member| {
        let (id, address) = (member.get("member")?.as_u64()?, member.get("address")?.as_str()?);
        let host = address.parse::<SocketAddr>().ok()?.ip().to_string();
        Some(Member { id, host, owns: id == owner })
    });
    let mut members = members.collect::<Option<Vec<_>>>()?;
    members.sort_by_key(|member| (member.owns, member.id));
    Some(members)
}

/// Returns whether the output of `holdfast status --json` shows a restarted daemon that is healthy
/// and knows a leader.
fn is_back(status: &Value, started_before: u64) -> bool {
    let number = |key: &str| status.get(key).and_then(Value::as_u64);
    let members = status.pointer("/cluster/members").and_then(Value::as_array);
    let own = members.into_iter().flatten().find(|member| member["this"] == true);
    let is_fit = own.is_some_and(|own| own["healthy"] == true || own["witness"] == true);
    number("started_unix_ms").is_some_and(|started| started != started_before)
        && is_fit
        && status["cluster"]["leader"].is_u64()
}

/// Returns whether the daemons of all shards are back since the status `before`.
fn are_all_back(status: &Value, before: &Value) -> bool {
    let (now, before) = (of_each_shard(status), of_each_shard(before));
    let started = |status: &Value| status["started_unix_ms"].as_u64().unwrap_or(0);
    now.len() >= before.len() && now.iter().zip(before).all(|(now, it)| is_back(now, started(it)))
}

/// Returns the shell command that restarts the daemon of one of `count` shards and its running
/// helper services after a package upgrade, so that none keeps the previous binary. `try-restart`
/// is not used: it fails for a masked unit before systemd 254, and masking is how the crash monitor
/// is turned off.
///
/// A daemon gets a second attempt, because `net_af_packet` derives its fanout group from the process
/// ID, and that group can collide with another shard's.
fn restart_command(shard: usize, count: usize) -> String {
    let (instance, exporter) = match shard {
        0 => (String::new(), "holdfast-exporter "),
        _ => (format!("@{shard}"), ""),
    };
    let once = format!("systemctl restart holdfastd{instance}");
    let daemon = if count > 1 { format!("{{ {once} || {once}; }}") } else { once };
    format!(
        "{daemon} && for unit in {exporter}holdfast-guardian{instance} holdfast-hooks{instance}; do \
         if systemctl --quiet is-active $unit; then systemctl restart $unit || exit; fi; done"
    )
}

/// Returns `true` if an appliance has kept the newly installed system image `version`, `false` if
/// it has rolled that image back, and `None` while that is undecided. `status` is the output of
/// `holdfast system status --json`.
fn outcome(status: &Value, version: u64) -> Option<bool> {
    let systems = status.get("systems")?.as_array()?;
    let new = systems.iter().find(|system| system["version"] == version)?;
    match new["state"].as_str()? {
        "kept" => Some(true),
        "given_up" => Some(false),
        _ => None,
    }
}

/// Returns whether the version that a daemon reports, such as `0.1.0 (1a2b3c4d5e6f)`, matches the
/// package that `package` (the output of [`Format::show`]) describes.
fn is_release_of(package: &str, running: &str) -> bool {
    let Some(("holdfast" | "holdfast-witness", version)) = package.trim().split_once('\t') else {
        return false;
    };
    let (number, build) = running.split_once(' ').unwrap_or((running, ""));
    let commit = build.trim_matches(['(', ')']);
    // A debug build names no commit.
    version.split('+').next() == Some(number)
        && (commit == "debug build" || version.contains(commit))
}

/// Upgrades all cluster members to the given package or system image.
pub(super) fn run(wanted: &UpgradeArguments, screen: &mut Screen<'_>) -> Outcome {
    upgrade_all(wanted, SETTLE_TIMEOUT, screen)
}

fn upgrade_all(wanted: &UpgradeArguments, settle: Duration, screen: &mut Screen<'_>) -> Outcome {
    let name = if wanted.file.is_dir() {
        wanted.file.to_str().unwrap_or_default()
    } else {
        name_of(&wanted.file)
    };
    if !(wanted.file.is_dir() || wanted.file.is_file() && is_plain(name)) {
        let what = format!(
            "{} is not a file, or its name contains characters other than letters, digits and ._+~-",
            wanted.file.display()
        );
        return Err(Fault::of(
            FailureCode::FileInvalid,
            what,
            "give a package, a directory with packages or a holdfast.system image",
        ));
    }
    let (user, _) = wanted.at.rsplit_once('@').unwrap_or(("root", ""));
    let first = Remote { ssh: &wanted.ssh, login: wanted.at.clone() };
    let cluster = first.ask("holdfast cluster status --json", SHORT_TIMEOUT)?;
    let members = order(&cluster).filter(|members| !members.is_empty()).ok_or_else(|| {
        Fault::failure(
            "the cluster has no owner",
            "run `holdfast status` on a member, and upgrade once the cluster is healthy",
        )
    })?;
    of_each_shard(&cluster).iter().try_for_each(refuse_below_floor)?;
    refuse_shared_machine(&members)?;
    let upgrade = Upgrade { wanted, user, members: &members, settle };
    upgrade.refuse_missing_package()?;
    let (mut done, mut unchanged) = (Vec::new(), Vec::new());
    for member in &members {
        let _closed =
            writeln!(screen.stderr, "holdfast: upgrading member {} at {}", member.id, member.host);
        let has_changed = upgrade.member(member, done.is_empty(), screen);
        if !has_changed.map_err(|fault| stopped(&fault, member, &done))? {
            unchanged.push(member.id);
        }
        done.push(member.id);
    }
    let mut text = format!("These members now run {name}: {}.", listed(&done));
    if !unchanged.is_empty() {
        text += &format!(" These members already ran that release: {}.", listed(&unchanged));
    }
    Answer::new(text, &json!({ "upgraded": done, "unchanged": unchanged }))
}

/// Refuses a cluster that cannot work together with this release, even if the upgrade is forced.
fn refuse_below_floor(cluster: &Value) -> Result<(), Fault> {
    let floor = u64::from(FLOOR);
    let level_of = |it: &Value| it["level"].as_u64().unwrap_or(0);
    // The level of a member that does not answer is 0. The cluster's level vouches for that member.
    let mut members = cluster["members"].as_array().into_iter().flatten();
    let too_old = members.find(|member| (1..floor).contains(&level_of(member)));

    let fact = match too_old {
        Some(member) => {
            format!("member {} supports only feature level {}", member["member"], level_of(member))
        }
        None if level_of(cluster) < floor => {
            format!("the cluster is at feature level {}", level_of(cluster))
        }
        None => return Ok(()),
    };
    Err(Fault::of(
        FailureCode::FeatureLevel,
        format_args!("{fact}, but a rolling upgrade needs level {FLOOR}; nothing was changed"),
        "upgrade to release 0.3.0 and finalize that upgrade first, or stop all members and start them with the new release",
    ))
}

/// Refuses a cluster with two members on one machine. Every remote command addresses the packaged
/// unit and the default socket, so the second member would keep its previous release.
fn refuse_shared_machine(members: &[Member]) -> Result<(), Fault> {
    for member in members {
        if let Some(other) = members.iter().find(|it| it.host == member.host && it.id > member.id) {
            let what = format!(
                "members {} and {} share the machine {}, and this command can restart only one member on a machine; nothing was changed",
                member.id, other.id, member.host
            );
            return Err(Fault::failure(
                what,
                "follow \"Upgrade members by hand\" in docs/upgrade.md, and also restart the unit holdfast-member-ID on that machine",
            ));
        }
    }
    Ok(())
}

fn listed(members: &[u64]) -> String {
    members.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn stopped(fault: &Fault, member: &Member, done: &[u64]) -> Fault {
    let before = if done.is_empty() { "none".to_owned() } else { listed(done) };
    let what =
        format!("member {}: {}; members upgraded so far: {before}", member.id, fault.message);
    Fault::failure(
        what,
        "fix the cause (see `holdfast status`), then run the command again: the remaining members were not touched",
    )
}

/// The state of one rolling upgrade of all cluster members over SSH.
struct Upgrade<'a> {
    wanted: &'a UpgradeArguments,
    user: &'a str,
    members: &'a [Member],
    settle: Duration,
}

impl Upgrade<'_> {
    fn reach(&self, member: &Member) -> Remote<'_> {
        Remote { ssh: &self.wanted.ssh, login: format!("{}@{}", self.user, member.host) }
    }

    fn has_packages(&self) -> bool {
        self.wanted.file.is_dir() || Format::of(&self.wanted.file).is_some()
    }

    /// Fails if a member's package is missing. A member that does not answer fails later, at its turn.
    fn refuse_missing_package(&self) -> Result<(), Fault> {
        for member in self.members.iter().filter(|_| self.has_packages()) {
            if let Ok(Err(mut fault)) =
                Kind::of(&self.reach(member)).map(|it| it.choose(&self.wanted.file))
            {
                fault.message =
                    format!("member {}: {}; nothing was changed", member.id, fault.message);
                return Err(fault);
            }
        }
        Ok(())
    }

    /// Returns a member's status, or fails if the cluster would lose its majority or its ability to
    /// serve while that member is stopped for its upgrade. The owner (active node) is asked too,
    /// because it may be unable to reach a member that this member can reach.
    fn status_if_it_may_stop(&self, member: &Member) -> Result<Value, Fault> {
        let status = self.reach(member).ask(STATUS, SHORT_TIMEOUT)?;
        if self.wanted.force {
            return Ok(status);
        }
        may_stop(&status, member.id)?;
        let mut asked = vec![member];
        for shard in of_each_shard(&status) {
            let owner = self.members.iter().find(|it| shard["cluster"]["owner"]["member"] == it.id);
            let owner = owner.ok_or_else(|| Fault::failure("the cluster has no owner", ""))?;
            if !asked.contains(&owner) {
                may_stop(&self.reach(owner).ask(STATUS, SHORT_TIMEOUT)?, member.id)?;
                asked.push(owner);
            }
        }
        Ok(status)
    }

    /// Polls until the cluster can do without the member that is to be upgraded, or until the time
    /// for the cluster to settle has passed.
    fn wait_until_it_may_stop(&self, member: &Member) -> Result<Value, Fault> {
        let start = Instant::now();
        loop {
            match self.status_if_it_may_stop(member) {
                Err(_) if start.elapsed() < self.settle => thread::sleep(PAUSE),
                outcome => return outcome,
            }
        }
    }

    /// Moves everything that a member owns to other members, and returns its status once it may stop.
    fn switch_over(&self, member: &Member) -> Result<Value, Fault> {
        let status = self.wait_until_it_may_stop(member)?;
        let owns = of_each_shard(&status).iter().any(|shard| shard["role"] == "owner");
        if !owns || self.members.len() == 1 {
            return Ok(status);
        }
        // The owner may change at any moment, also between the status and the command.
        let mut accepted = vec![Exit::Ok, Exit::NotOwner];
        accepted.extend(self.wanted.force.then_some(Exit::Degraded));
        self.reach(member).output(
            "holdfast switchover",
            Stdio::null(),
            &accepted,
            SHORT_TIMEOUT,
        )?;
        self.wait_until_it_may_stop(member)
    }

    /// Upgrades one cluster member, and returns whether its release changed.
    fn member(
        &self,
        member: &Member,
        is_first: bool,
        screen: &mut Screen<'_>,
    ) -> Result<bool, Fault> {
        let (remote, file) = (self.reach(member), &self.wanted.file);
        let file =
            &if self.has_packages() { Kind::of(&remote)?.choose(file)? } else { file.clone() };
        let format = Format::of(file);
        if is_first {
            self.status_if_it_may_stop(member)
        } else {
            self.wait_until_it_may_stop(member)
        }?;
        let content = File::open(file).map_err(|error| {
            Fault::of(
                FailureCode::FileAccess,
                format!("cannot read {}: {error}", file.display()),
                "check that the file exists and is readable",
            )
        })?;
        let directory = remote.private_directory()?;
        let there = format!("{}/{}", directory.path, name_of(file));
        remote.output(&format!("cat >{there}"), content.into(), &[Exit::Ok], LONG_TIMEOUT)?;
        if format.is_none() {
            verify_system(&remote, &there, screen)?;
        }
        let mut before = self.switch_over(member)?;
        let package = if let Some(format) = format {
            let package = remote.run(&format!("{} {there}", format.show()), SHORT_TIMEOUT)?;
            // The package itself refuses a member whose driver it lacks.
            remote.run(&format.install(&there), LONG_TIMEOUT)?;
            let shards = of_each_shard(&before).len();
            // Shards fail back by default, and may have returned during the installation.
            before = if shards > 1 {
                self.switch_over(member)
            } else {
                self.wait_until_it_may_stop(member)
            }?;
            remote.run(&restart_command(0, shards), LONG_TIMEOUT)?;
            for shard in 1..shards {
                // Another member may have failed during the previous restart.
                self.switch_over(member)?;
                remote.run(&restart_command(shard, shards), LONG_TIMEOUT)?;
            }
            Some(package)
        } else {
            install_system(&remote, &there, self.wanted.force)?;
            None
        };

        let back = || remote.ask(STATUS, SHORT_TIMEOUT).ok().filter(|it| are_all_back(it, &before));
        let after = wait_for(back).ok_or_else(|| {
            Fault::of(
                FailureCode::RemoteFailed,
                "the member did not become ready in time after its restart",
                "",
            )
        })?;
        let running = after["version"].as_str().unwrap_or_default();
        let has_changed = before["version"] != running;
        // An appliance has already shown that it runs the new system.
        match package.filter(|package| !has_changed && !is_release_of(package, running)) {
            Some(package) => {
                let package = package.trim().replace('\t', " ");
                let what =
                    format!("the daemon still runs release {running} after installing {package}");
                Err(Fault::of(FailureCode::RemoteFailed, what, ""))
            }
            None => Ok(has_changed),
        }
    }
}

/// Has an appliance verify the signature of `file`.
fn verify_system(remote: &Remote<'_>, file: &str, screen: &mut Screen<'_>) -> Result<(), Fault> {
    let verdict = remote.ask(&format!("holdfast system verify {file} --json"), LONG_TIMEOUT)?;
    if let Some(warning) = verdict["warning"].as_str() {
        let _closed = writeln!(screen.stderr, "holdfast: warning: {}", escape(warning));
    }
    Ok(())
}

/// Installs a system image on an appliance over SSH, and waits until the appliance has booted the
/// image and marked it as working.
fn install_system(remote: &Remote<'_>, file: &str, force: bool) -> Result<(), Fault> {
    let force = if force { " --force" } else { "" };
    let new = remote.ask(&format!("holdfast system upgrade --json{force} {file}"), LONG_TIMEOUT)?;
    // A refused handover has the same exit code as a degraded cluster.
    let version = new["version"].as_u64().ok_or_else(|| {
        Fault::of(
            FailureCode::RemoteFailed,
            format!("nothing was installed: {}", new["error"]["message"]),
            "",
        )
    })?;
    let decided = || outcome(&remote.ask(SYSTEM_STATUS, SHORT_TIMEOUT).ok()?, version);
    if !wait_for(decided).unwrap_or(false) {
        let what = "the member did not become ready with the new release, or rolled back to the previous release";
        return Err(Fault::of(FailureCode::RemoteFailed, what, ""));
    }
    Ok(())
}

/// Calls `look` repeatedly until it returns a value, or returns `None` after `READY_TIMEOUT`. A
/// rolling upgrade uses this to wait for a member.
fn wait_for<T>(look: impl Fn() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let found = look();
        if found.is_some() || start.elapsed() >= READY_TIMEOUT {
            return found;
        }
        thread::sleep(PAUSE);
    }
}

#[cfg(test)]
mod tests;
