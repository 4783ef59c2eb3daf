//! Answers the question "may this cluster member stop?" for upgrades and rollbacks.
//!
//! The daemon gives the answer in the JSON of `holdfast status`, by its readiness rule.

use super::answer::Fault;
use holdfast_api::FailureCode;
use serde_json::Value;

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
        None => Some("the cluster status does not say whether this member is needed".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tests::samples;
    use holdfast_api::ClusterStatus;

    /// Returns the reason why node `id` may not be stopped, if any, after `edit` has changed the
    /// status of a healthy three-node cluster whose active node is node 1.
    fn obstacle_after(id: u64, edit: impl FnOnce(&mut ClusterStatus)) -> Option<String> {
        let mut status = samples::status();
        edit(status.cluster.as_mut().unwrap());
        obstacle(&serde_json::to_value(status).unwrap(), id)
    }

    #[test]
    fn member_may_stop_only_if_the_daemon_says_so() {
        let told = |verdict: Option<&str>| {
            obstacle_after(2, |cluster| cluster.members[1].stop_obstacle = verdict.map(Into::into))
        };
        assert_eq!(told(Some("")), None);
        assert_eq!(told(Some("no majority")), Some("no majority".into()));
        assert!(told(None).is_some());
        assert!(obstacle_after(4, |_| {}).is_some(), "the status does not list member 4");
    }

    #[test]
    fn no_member_may_stop_during_a_membership_change() {
        let joint = obstacle_after(2, |cluster| cluster.members[2].standing = "leaving".into());
        assert!(joint.unwrap().contains("membership change"));
        let change = obstacle_after(2, |cluster| cluster.change = "member 4 joins".into());
        assert!(change.unwrap().contains("member 4 joins"));
    }
}
