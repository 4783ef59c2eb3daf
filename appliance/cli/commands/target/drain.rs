//! `holdfast target drain`: starts a drain, and waits for its end.

use super::targets;
use crate::cli::answer::{Answer, Exit, Fault, Outcome};
use crate::cli::render::escape;
use crate::cli::request;
use holdfast_api::{RequestKind, Role, Target, TargetDrain, TargetSet};
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// The pause between two queries of a wait.
const POLL: Duration = Duration::from_millis(200);
/// The number of failed queries in a row that end a wait. They outlast a restart of the daemon.
const FAILURES_MAX: u32 = 300;

pub(super) fn start(socket: &Path, name: &str, deadline: Option<u32>) -> Outcome {
    let name = name.to_owned();
    let request = match deadline {
        None => RequestKind::TargetSet(TargetSet { name, draining: true }),
        Some(deadline_s) => RequestKind::TargetDrain(TargetDrain { name, deadline_s }),
    };
    request::command(socket, request)
}

pub(super) fn start_and_wait(socket: &Path, name: &str, deadline: Option<u32>) -> Outcome {
    let fetch = || Ok::<_, Fault>(targets(socket)?.into_iter().find(|target| target.name == name));
    // A standby only joins a drain that is in progress, because a new drain would cancel its deadline.
    let joins = deadline.is_none()
        && fetch()?.is_some_and(|target: Target| target.draining)
        && request::status(socket)?.role() != Role::Owner;
    if !joins {
        start(socket, name, deadline)?;
    }

    wait(&escape(name), fetch, || std::thread::sleep(POLL))
}

/// Queries the target with `fetch` until its drain has ended in one way or another.
fn wait(
    name: &str,
    mut fetch: impl FnMut() -> Result<Option<Target>, Fault>,
    mut pause: impl FnMut(),
) -> Outcome {
    let mut failures = 0;
    loop {
        let fault = match fetch() {
            Ok(Some(target)) if target.draining => match verdict(name, &target) {
                Some(outcome) => return outcome,
                None => None,
            },
            Ok(_) => {
                let message = format!("target {name} was undrained or removed during the wait");
                let fault = Fault::failure(message, "do not stop its service; drain it again");
                // A daemon that has just restarted may not have applied the drain yet.
                if failures == 0 {
                    return Err(fault);
                }
                Some(fault)
            }
            Err(fault) => Some(fault),
        };
        failures = if fault.is_some() { failures + 1 } else { 0 };
        if let Some(fault) = fault.filter(|_| failures >= FAILURES_MAX) {
            return Err(fault);
        }
        pause();
    }
}

/// Returns the result of the wait for a draining target, or `None` if the wait goes on.
fn verdict(name: &str, target: &Target) -> Option<Outcome> {
    let answer =
        |result, text| Answer::new(text, &json!({ "target": target.name, "result": result }));
    match (target.drain_deadline_s, target.open_flows, target.open_flows_complete) {
        // Flows that the deadline has cut off no longer count, so the deadline comes first.
        (Some(0), ..) => {
            let text = format!(
                "target {name} has reached its drain deadline; any remaining flows move to other targets"
            );
            Some(answer("deadline", text).map(|answer| answer.with_exit(Exit::Deadline)))
        }
        (_, Some(0), Some(true)) => {
            Some(answer("no_open_flows", format!("target {name} has no open flows")))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Reply = Result<Option<Target>, Fault>;

    fn draining(count: u64, is_complete: bool, drain_deadline_s: Option<u64>) -> Reply {
        let (open_flows, open_flows_complete) = (Some(count), Some(is_complete));
        let target = Target { draining: true, drain_deadline_s, ..Target::default() };
        Ok(Some(Target { open_flows, open_flows_complete, ..target }))
    }

    fn unreachable() -> Reply {
        Err(Fault::failure("holdfastd has exited", ""))
    }

    /// Returns the exit code of a wait that must end with the last of `replies`.
    fn exit_after(replies: impl IntoIterator<Item = Reply>) -> Exit {
        let mut replies = replies.into_iter();
        let outcome = wait("web1", || replies.next().expect("the wait should have ended"), || ());
        assert!(replies.next().is_none(), "the wait ended early");
        outcome.unwrap_or_else(Answer::from).exit
    }

    #[test]
    fn drain_wait_succeeds_only_on_a_complete_count_of_zero() {
        let replies = [draining(2, true, None), draining(0, false, None), draining(0, true, None)];
        assert_eq!(exit_after(replies), Exit::Ok);
    }

    #[test]
    fn drain_wait_ends_at_the_deadline_with_its_own_exit_code() {
        let replies = [draining(2, true, Some(1)), draining(0, true, Some(0))];
        assert_eq!(exit_after(replies), Exit::Deadline);
    }

    #[test]
    fn drain_wait_fails_if_the_target_is_undrained_or_removed() {
        for gone in [Some(Target::default()), None] {
            assert_eq!(exit_after([draining(2, true, None), Ok(gone)]), Exit::Failure);
        }
    }

    #[test]
    fn drain_wait_outlasts_a_restart_of_the_daemon_but_not_its_loss() {
        assert_eq!(exit_after([unreachable(), Ok(None), draining(0, true, None)]), Exit::Ok);
        assert_eq!(exit_after((0..FAILURES_MAX).map(|_| unreachable())), Exit::Failure);
    }
}
