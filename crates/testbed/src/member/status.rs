//! Reads a member's status from the CLI's JSON output.

use serde_json::Value;

/// The output of `holdfast --json status`.
#[derive(Debug, Clone)]
pub struct Status(pub Value);

impl Status {
    /// Returns the member that owns the common address (cluster VIP), according to this status
    /// output.
    pub fn owner(&self) -> Option<u8> {
        self.number("/cluster/owner/member").and_then(|member| u8::try_from(member).ok())
    }

    /// Returns the ownership epoch, which increases with each failover, from a member's status.
    pub fn epoch(&self) -> Option<u64> {
        self.number("/cluster/owner/epoch")
    }

    /// Returns the index of the last log entry that this member has applied.
    pub fn applied_index(&self) -> u64 {
        self.number("/cluster/applied_index").unwrap_or(0)
    }

    /// Returns the index of the last log entry that this member knows to be committed.
    pub fn commit_index(&self) -> u64 {
        self.number("/cluster/commit_index").unwrap_or(0)
    }

    /// Returns the number of Child SAs, and how many of them are ready for failover.
    pub fn child_sas(&self) -> (usize, usize) {
        let list = self.0.pointer("/child_sas").and_then(Value::as_array);
        let ready = |sa: &&Value| sa.get("takeover_ready").and_then(Value::as_bool) == Some(true);
        list.map_or((0, 0), |all| (all.len(), all.iter().filter(ready).count()))
    }

    /// Returns whether there are exactly `count` Child SAs, and all of them are ready for failover.
    pub fn has_only_ready_sas(&self, count: u64) -> bool {
        ["/child_sas_total", "/child_sas_ready"].map(|name| self.number(name)) == [Some(count); 2]
    }

    /// Returns whether every member other than witnesses reports itself as healthy: its links are
    /// up, its workers are polling, and it has prepared every replicated SA for a failover.
    pub fn all_healthy(&self) -> bool {
        let members = self.0.pointer("/cluster/members").and_then(Value::as_array);
        let text =
            |member: &Value, name| member.get(name).and_then(Value::as_str).map(str::to_owned);
        let witness = |member: &Value| member.get("witness").and_then(Value::as_bool) == Some(true);
        members.is_some_and(|members| {
            members.iter().all(|m| witness(m) || text(m, "fitness").as_deref() == Some("fit"))
        })
    }

    /// Returns whether this `holdfast status` output is OK, or would be if it did not remember that
    /// members were lost in the past.
    pub fn is_ok(&self) -> bool {
        let mut problems = self.0["problems"].as_array().into_iter().flatten();
        matches!(self.0["health"].as_str(), Some("ok" | "degraded"))
            && problems
                .all(|it| it["what"].as_str().is_some_and(|what| what.contains(" was lost ")))
    }

    /// Returns whether this `holdfast status` output is not OK and lists a current problem that
    /// names `member`. Reports that a member was lost in the past do not count.
    pub fn names_as_faulty(&self, member: u8) -> bool {
        let problems = self.0.get("problems").and_then(Value::as_array).into_iter().flatten();
        let texts = problems.filter_map(|problem| problem.get("what")?.as_str());
        let mut texts = texts.filter(|text| !text.contains(" was lost "));
        self.0.get("health").is_some_and(|health| health != "ok")
            && texts.any(|text| text.to_lowercase().contains(&format!("member {member}")))
    }

    fn number(&self, pointer: &str) -> Option<u64> {
        self.0.pointer(pointer).and_then(Value::as_u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(text: &str) -> Status {
        Status(serde_json::from_str(text).expect("JSON"))
    }

    #[test]
    fn testbed_parses_node_status_json_with_defaults_for_missing_fields() {
        let full = status(
            r#"{"cluster":{"owner":{"member":2},"applied_index":7,"commit_index":9},
                "child_sas":[{"takeover_ready":true},{"takeover_ready":false}]}"#,
        );
        assert_eq!((full.owner(), full.applied_index(), full.commit_index()), (Some(2), 7, 9));
        assert_eq!(full.child_sas(), (2, 1));
        let fit = |one: &str| {
            let members = r#"{"witness":false,"fitness":"fit"},{"witness":true,"fitness":""}"#;
            status(&format!(r#"{{"cluster":{{"members":[{members},{one}]}}}}"#)).all_healthy()
        };
        assert!(fit(r#"{"witness":false,"fitness":"fit"}"#));
        assert!(!fit(r#"{"witness":false,"fitness":"warming up"}"#));
        let empty = status(r#"{"cluster":{"owner":null}}"#);
        assert!(!empty.all_healthy());
        assert_eq!((empty.owner(), empty.applied_index(), empty.child_sas()), (None, 0, (0, 0)));
    }
}
