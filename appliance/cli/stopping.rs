//! Answers the question "may this cluster member stop?" for upgrades and rollbacks.
//!
//! The daemon gives the answer in the JSON of `holdfast status`, by its readiness rule. A daemon
//! that is about to be upgraded may be too old for that. The answer is then derived from fields that
//! every release has, and faults are recognized by their text.

use super::answer::Fault;
use crate::common::plural::counted;
use holdfast_api::FailureCode;
use serde_json::Value;

/// The texts in a cluster member's health status (`fitness`) that mean that it cannot store or
/// replicate Raft log entries in time.
///
/// Members of every release use these exact texts.
const REPLICATION_FAULTS: [&str; 3] = [
    "its disk is stalled or very slow",
    "its log entries did not reach the other members",
    "its replication link was too slow or lossy for a lease",
];

/// The number of committed Raft log entries that a voter may lack and still count towards the
/// majority that must remain while another member is stopped. A switchover allows the same lag.
const LAG_MAX: u64 = 256;

/// Checks that the cluster keeps its majority and a member that can serve while member `id` is
/// stopped. The `status` may be that of any member.
pub(super) fn may_stop(status: &Value, id: u64) -> Result<(), Fault> {
    let reason = of_each_shard(status).iter().find_map(|status| {
        let error = status["error"]["message"].as_str().map(str::to_owned);
        let reason = error.or_else(|| obstacle(status, id))?;
        let shard = status["shard"].as_u64().map(|shard| format!("in shard {shard}, "));
        Some(shard.unwrap_or_default() + &reason)
    });
    let Some(reason) = reason else { return Ok(()) };
    let message = format!("member {id} may not stop now: {reason}");
    Err(Fault::of(
        FailureCode::MemberNeeded,
        message,
        "fix what `holdfast status` reports, then try again",
    ))
}

/// Splits the JSON of `holdfast status` into the status of each shard.
pub(super) fn of_each_shard(status: &Value) -> &[Value] {
    status["shards"].as_array().map_or(std::slice::from_ref(status), Vec::as_slice)
}

/// Returns [`holdfast_api::MemberInfo::is_healthy`] for a member in the JSON of `holdfast status`.
pub(super) fn is_healthy(member: &Value) -> bool {
    member["healthy"].as_bool().unwrap_or(member["fitness"] == "fit")
}

fn obstacle(status: &Value, id: u64) -> Option<String> {
    let cluster = &status["cluster"];
    let members = cluster["members"].as_array().map_or(&[][..], Vec::as_slice);
    let Some(stopping) = members.iter().find(|member| member["member"] == id) else {
        return Some("the cluster status does not list this member".to_owned());
    };
    // A joint configuration needs a majority of the old and of the new voters, and the status names
    // neither set. Even a learner may get its vote at any moment.
    if let Some(change) = cluster["change"].as_str().filter(|change| !change.is_empty()) {
        return Some(format!("a membership change is in progress ({change})"));
    }
    if members.iter().any(|member| member["standing"] == "leaving") {
        return Some("a membership change is in progress".to_owned());
    }
    match stopping["stop_obstacle"].as_str() {
        Some("") => None,
        Some(reason) => Some(reason.to_owned()),
        None if members.len() == 1 => None,
        None => obstacle_of_earlier_release(status, stopping, members),
    }
}

/// Returns the reason why a member may not stop, from the status of a daemon that does not say so.
fn obstacle_of_earlier_release(
    status: &Value,
    stopping: &Value,
    members: &[Value],
) -> Option<String> {
    let (cluster, id) = (&status["cluster"], &stopping["member"]);
    let voters: Vec<_> = members.iter().filter(|member| member["standing"] != "learner").collect();
    let others = voters.iter().copied().filter(|member| member["member"] != *id);
    let (mut remaining, mut excluded) = (Vec::new(), Vec::new());
    for member in others {
        match why_not_counted(status, member, members) {
            None => remaining.push(member),
            Some(reason) => excluded.push(format!("; member {} {reason}", member["member"])),
        }
    }
    let majority = voters.len() / 2 + 1;
    if remaining.len() < majority {
        return Some(format!(
            "the majority needs {majority} of {}, and only {} would remain{}",
            counted(voters.len(), "voter"),
            remaining.len(),
            excluded.concat()
        ));
    }
    let can_serve = |member: &&Value| member["role"] == "owner" || is_healthy(member);
    let has_no_successor = stopping["role"] == "owner" && cluster["successors_ready"] == 0;
    (has_no_successor || !remaining.iter().any(can_serve))
        .then(|| "no other member could serve traffic while this member is stopped".to_owned())
}

/// Returns the reason why a voting member cannot be counted on to store new Raft log entries as
/// part of the majority, if there is one.
fn why_not_counted(status: &Value, member: &Value, members: &[Value]) -> Option<String> {
    if !answers(member, members) {
        return Some("does not answer".to_owned());
    }
    let fitness = member["fitness"].as_str().unwrap_or_default();
    if let Some(fault) = REPLICATION_FAULTS.iter().find(|fault| fitness.contains(*fault)) {
        return Some(format!("is unhealthy: {fault}"));
    }
    // Only the problems show the stalled disk of a witness, and a log that is stuck just a few
    // entries behind.
    let subject = format!("member {} ", member["member"]);
    let problems = status["problems"].as_array().into_iter().flatten();
    let mut reported = problems.filter_map(|it| it["what"].as_str()?.strip_prefix(&subject));
    let problem = reported.find(|what| {
        what.starts_with("is behind") || REPLICATION_FAULTS.iter().any(|fault| what.contains(fault))
    });
    problem.map(str::to_owned).or_else(|| {
        // Only the leader reports how far each log matches.
        let committed = status["cluster"]["commit_index"].as_u64()?;
        let lag = committed.saturating_sub(member["matched_index"].as_u64()?);
        (lag > LAG_MAX).then(|| format!("is behind by {lag} log entries"))
    })
}

/// Returns whether a cluster member has answered recently. A connection alone does not show that: a
/// frozen process keeps it.
fn answers(member: &Value, members: &[Value]) -> bool {
    if member["this"] == true {
        return true;
    }
    let is_heard = if member["witness"] == true {
        // A witness reports no fitness. Witnesses and the first release measure no round trips.
        let measures = members.iter().any(|it| it["round_trip_us"].is_u64())
            && !members.iter().any(|it| it["this"] == true && it["witness"] == true);
        !measures || member["round_trip_us"].is_u64()
    } else {
        member["fitness"].as_str().is_some_and(|fitness| !fitness.is_empty())
    };
    is_heard && member["connected"] == true && member["role"] != "unreachable"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tests::samples;
    use holdfast_api::{ClusterStatus, MemberInfo, Problem, Role, Status};
    use holdfast_member::Fault::{Bgp, Commits, Disk, Lease};

    /// Returns the reason why node `id` may not be stopped, if any, after `edit` has changed the
    /// status of a healthy three-node cluster whose active node is node 1.
    fn obstacle_after(id: u64, edit: impl FnOnce(&mut ClusterStatus)) -> Option<String> {
        let mut status = samples::status();
        edit(status.cluster.as_mut().unwrap());
        obstacle_in(&status, id)
    }

    fn obstacle_in(status: &Status, id: u64) -> Option<String> {
        obstacle(&serde_json::to_value(status).unwrap(), id)
    }

    fn make_witness(member: &mut MemberInfo) {
        (member.witness, member.role, member.fitness) = (true, Role::Witness.into(), String::new());
    }

    #[test]
    fn upgrade_quorum_check_follows_the_daemons_verdict_and_lets_the_only_member_stop() {
        let told = |verdict: &str| {
            obstacle_after(2, |cluster| {
                cluster.members[2].connected = !verdict.is_empty();
                cluster.members[1].stop_obstacle = Some(verdict.into());
            })
        };
        assert_eq!((told(""), told("no majority")), (None, Some("no majority".into())));
        assert_eq!(obstacle_after(1, |cluster| cluster.members.truncate(1)), None);
    }

    #[test]
    fn node_needed_for_quorum_may_not_be_stopped_for_an_upgrade() {
        assert!((1..=3).all(|id| obstacle_after(id, |_| {}).is_none()));
        let down = |cluster: &mut ClusterStatus| cluster.members[2].connected = false;
        assert_eq!(
            obstacle_after(2, down).unwrap(),
            "the majority needs 2 of 3 voters, and only 1 would remain; member 3 does not answer"
        );
        assert_eq!(obstacle_after(3, down), None, "the majority does not need member 3");
        let frozen = |cluster: &mut ClusterStatus| cluster.members[2].fitness.clear();
        assert!(obstacle_after(2, frozen).is_some());
        assert!(obstacle_after(2, |cluster| cluster.members.truncate(2)).is_some());
    }

    #[test]
    fn upgrade_quorum_check_does_not_count_a_voter_with_a_disk_or_replication_fault() {
        // Member 1 is the member that reports the status.
        for (index, fault) in [(0, Disk), (2, Disk), (2, Commits), (2, Lease)] {
            let edit = |cluster: &mut ClusterStatus| {
                cluster.members[index].fitness = format!("{fault}, warming up");
            };
            let reason = obstacle_after(2, edit).unwrap();
            assert!(reason.contains("1 would remain") && reason.contains(&fault.to_string()));
        }
        let stalled = |cluster: &mut ClusterStatus| cluster.members[2].fitness = Disk.to_string();
        assert_eq!(obstacle_after(3, stalled), None, "the faulty member itself may stop");
        assert_eq!(obstacle_after(2, |it| it.members[2].fitness = Bgp.to_string()), None);
    }

    #[test]
    fn upgrade_quorum_check_does_not_count_a_voter_or_witness_whose_log_lags() {
        let behind_by = |entries: u64| {
            obstacle_after(2, |cluster| {
                cluster.members[2].matched_index = Some(cluster.commit_index - entries);
            })
        };
        assert_eq!(behind_by(3), None, "a busy follower is always a few entries behind");
        assert!(behind_by(1_000).unwrap().contains("member 3 is behind"));

        let mut status = samples::status();
        make_witness(&mut status.cluster.as_mut().unwrap().members[2]);
        let behind = |id| Problem {
            what: format!(
                "member {id} is behind: it is not storing the replicated log entries that the leader sends"
            ),
            ..Problem::default()
        };
        status.problems = vec![behind(2), behind(31)];
        assert_eq!(obstacle_in(&status, 2), None);
        status.problems = vec![behind(3)];
        assert!(obstacle_in(&status, 2).unwrap().contains("member 3 is behind"));
        status.problems[0].what = format!("member 3 is unhealthy: {Disk}");
        assert!(obstacle_in(&status, 2).unwrap().contains("its disk is stalled"));
    }

    #[test]
    fn upgrade_quorum_check_counts_a_witness_as_a_voter_but_not_as_able_to_serve() {
        assert_eq!(obstacle_after(2, |cluster| make_witness(&mut cluster.members[2])), None);
        let frozen = obstacle_after(2, |cluster| {
            make_witness(&mut cluster.members[2]);
            cluster.members[2].round_trip_us = None;
        });
        assert!(frozen.unwrap().contains("member 3 does not answer"));
        let first_release = obstacle_after(2, |cluster| {
            make_witness(&mut cluster.members[2]);
            cluster.members.iter_mut().for_each(|member| member.round_trip_us = None);
        });
        assert_eq!(first_release, None);
        let unfit = obstacle_after(1, |cluster| {
            make_witness(&mut cluster.members[2]);
            cluster.members[1].fitness = "inside port down".into();
        });
        assert!(unfit.unwrap().contains("no other member could serve"));
        let behind = obstacle_after(1, |cluster| cluster.successors_ready = Some(0));
        assert!(behind.unwrap().contains("no other member could serve"));
    }

    #[test]
    fn upgrade_quorum_check_ignores_raft_learners_and_refuses_during_a_membership_change() {
        let learner = obstacle_after(2, |cluster| cluster.members[2].standing = "learner".into());
        assert!(learner.unwrap().contains("2 of 2 voters"));
        let joint = obstacle_after(2, |cluster| cluster.members[2].standing = "leaving".into());
        assert!(joint.unwrap().contains("membership change"));
        let change = obstacle_after(2, |cluster| cluster.change = "member 4 joins".into());
        assert!(change.unwrap().contains("member 4 joins"));
    }
}
