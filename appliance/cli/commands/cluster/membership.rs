//! `--wait`: reports the progress of a membership change until the change is complete.

use crate::cli::answer::{Answer, Fault};
use crate::cli::lists::Screen;
use crate::cli::render::{Width, clean, fitness};
use crate::cli::request::{self, misunderstood};
use holdfast_api::{ClusterStatus, ClusterStatusRequest, RequestKind, ResponseKind};
use std::path::Path;
use std::thread;
use std::time::Duration;

/// The interval for polling the progress.
const LOOK_AGAIN: Duration = Duration::from_millis(250);

/// Requests a membership change. With `waits`, returns only when the change is complete and any new
/// member is ready to serve.
pub(in crate::cli) fn change(
    (socket, width): (&Path, Width),
    request: RequestKind,
    waits: bool,
    screen: &mut Screen<'_>,
) -> Result<Answer, Fault> {
    let RequestKind::ChangeMembers(wanted) = &request else { return Err(misunderstood()) };
    let (new, leaving) = (wanted.add.as_ref().map(|it| it.member), wanted.remove);
    let answer = request::member(socket, request, width)?;
    if !waits {
        return Ok(answer);
    }
    let (mut told, mut own) = (String::new(), None);
    loop {
        let question = RequestKind::ClusterStatus(ClusterStatusRequest {});
        let cluster = match request::call(socket, question) {
            Ok(ResponseKind::ClusterStatus(cluster)) => cluster,
            Ok(_) => return Err(misunderstood()),
            // The daemon of a removed member exits.
            Err(_) if own.is_some() && own == leaving => return Ok(answer),
            Err(fault) => return Err(fault),
        };
        own = Some(cluster.member);
        let Some(step) = step(&cluster, new) else { return Ok(answer) };
        if step != told {
            let _closed = writeln!(screen.complaints, "holdfast: {}", clean(&step));
            told = step;
        }
        thread::sleep(LOOK_AGAIN);
    }
}

/// Describes the step that is in progress, or returns `None` if the change is complete.
fn step(cluster: &ClusterStatus, new: Option<u64>) -> Option<String> {
    if !cluster.change.is_empty() {
        return Some(cluster.change.clone());
    }
    let new = cluster.members.iter().find(|it| Some(it.member) == new && !it.witness)?;
    let how = if new.fitness.is_empty() { "no status received" } else { &fitness(new) };
    (new.fitness != "fit").then(|| format!("member {} is not ready yet: {how}", new.member))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::MemberInfo;

    #[test]
    fn wait_ends_when_the_new_member_is_ready_to_serve() {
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
        assert_eq!(step(&cluster, None), None, "who only leaves is waited for no longer");
        cluster.members[0].fitness = "fit".into();
        cluster.members[0].unverified = vec!["outside".into()];
        assert_eq!(step(&cluster, Some(4)), None);
    }
}
