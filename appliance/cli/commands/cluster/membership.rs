//! `holdfast cluster add`, `remove` and `replace`: change the set of members.

use super::NamedMember;
use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::lists::Screen;
use crate::cli::render::{escape, fitness};
use crate::cli::request::{self, call, unexpected_response};
use crate::cli::shards::{Shards, parsed};
use crate::config::shards::address_of;
use clap::Args;
use holdfast_api::{
    ChangeMembers, ClusterStatus, ClusterStatusRequest, NewMember, RequestKind, ResponseKind,
};
use std::path::Path;
use std::thread;
use std::time::Duration;

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct AddArguments {
    /// The new member's ID and its address for cluster traffic.
    #[arg(value_name = "ID=ADDRESS:PORT")]
    member: NamedMember,
    /// Add the member as a witness, which votes but never carries traffic.
    #[arg(long)]
    witness: bool,
    /// Show progress and wait until the new member is ready.
    #[arg(long)]
    wait: bool,
}

impl AddArguments {
    pub(in crate::cli) const fn id(&self) -> u64 {
        self.member.id
    }
}

/// The interval for polling the progress of a cluster membership change.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Adds a cluster member and, if `request` says so, removes another in the same change.
pub(super) fn add(
    shard: &Shards,
    arguments: AddArguments,
    request: ChangeMembers,
    screen: &mut Screen<'_>,
) -> Outcome {
    let AddArguments { member: NamedMember { id, address }, witness, wait } = arguments;
    let address = address_of(address, shard.numbers.start).ok_or_else(|| {
        Fault::usage(
            format_args!("the port of {address} is too high for this shard"),
            "use a lower port",
        )
    })?;
    let new = NewMember { member: id, address: address.to_string(), witness };
    change(&shard.first(), ChangeMembers { add: Some(new), ..request }, wait, screen)
}

/// Requests a change of the cluster's membership. With `waits`, returns only when the change is
/// complete and any new cluster member is ready to serve.
pub(super) fn change(
    socket: &Path,
    request: ChangeMembers,
    waits: bool,
    screen: &mut Screen<'_>,
) -> Outcome {
    let (new, leaving) = (request.add.as_ref().map(|it| it.member), request.remove);
    // A member that removes itself may be gone before it can be asked for its ID.
    let leaves_itself =
        waits && leaving.is_some() && leaving == Some(request::cluster_status(socket)?.member);
    let mut answer = request::command(socket, RequestKind::ChangeMembers(request))?;
    answer.notes.extend(leaving.map(revocation_advice));
    if !waits {
        return Ok(answer);
    }
    let entry = parsed(&answer.json)["operation"].as_u64().unwrap_or(0);
    let mut reported = String::new();
    loop {
        let question = RequestKind::ClusterStatus(ClusterStatusRequest {});
        let cluster = match call(socket, question) {
            Ok(ResponseKind::ClusterStatus(cluster)) => cluster,
            Ok(_) => return Err(unexpected_response()),
            // The daemon of a removed member exits.
            Err(_) if leaves_itself => return Ok(completed(answer, new, leaving)),
            Err(fault) => return Err(fault),
        };
        // A standby that has not applied the change yet would take it for cancelled.
        let is_behind = cluster.applied_index < entry;
        let behind = is_behind.then(|| "this member has not received the change yet".to_owned());
        let Some(step) = behind.or_else(|| step(&cluster, new)) else {
            let has = |id| cluster.members.iter().any(|it| it.member == id);
            if new.is_some_and(|id| !has(id)) || leaving.is_some_and(has) {
                return Err(Fault::failure(
                    "the membership change was cancelled",
                    "run `holdfast cluster status` to see the members",
                ));
            }
            return Ok(completed(answer, new, leaving));
        };
        if step != reported {
            let _closed = writeln!(screen.stderr, "holdfast: {}", escape(&step));
            reported = step;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the advice for a member that leaves, whose disk still has the cluster's secrets.
pub(super) fn revocation_advice(id: u64) -> String {
    format!(
        "erase the disk of member {id} once it has left; if you cannot, run `holdfast cluster revoke {id}`"
    )
}

/// Adds the result to the daemon's answer, which only announced the change.
fn completed(mut answer: Answer, new: Option<u64>, leaving: Option<u64>) -> Answer {
    let joined = new.map(|id| format!("member {id} has joined, and has caught up"));
    let left = leaving.map(|id| format!("member {id} has left"));
    let lines: Vec<_> =
        [answer.text.trim_end().to_owned()].into_iter().chain(joined).chain(left).collect();
    answer.text = lines.join("\n");
    answer
}

/// Describes the current step of a cluster membership change, or returns `None` if the change is
/// complete.
pub(super) fn step(cluster: &ClusterStatus, new: Option<u64>) -> Option<String> {
    if !cluster.change.is_empty() {
        return Some(cluster.change.clone());
    }
    let new = cluster.members.iter().find(|it| Some(it.member) == new && !it.witness)?;
    let how = if new.fitness.is_empty() { "no status received" } else { &fitness(new) };
    (!new.is_healthy()).then(|| format!("member {} is not ready yet: {how}", new.member))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::MemberInfo;

    #[test]
    fn cluster_add_waits_until_the_new_member_is_ready_to_serve() {
        let mut cluster =
            ClusterStatus { change: "member 4 joins: it votes".into(), ..Default::default() };
        assert_eq!(step(&cluster, Some(4)), Some("member 4 joins: it votes".to_owned()));
        cluster.change.clear();
        cluster.members.push(MemberInfo {
            member: 4,
            fitness: "warming up".into(),
            unready_sas: Some(4_200),
            ..Default::default()
        });
        assert!(
            step(&cluster, Some(4)).unwrap().ends_with("warming up, 4200 Child SAs left to load")
        );
        assert_eq!(step(&cluster, None), None, "a removal has no new member to wait for");
        cluster.members[0].healthy = Some(true);
        cluster.members[0].unverified = vec!["outside".into()];
        assert_eq!(step(&cluster, Some(4)), None);
    }
}
