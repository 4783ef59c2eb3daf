//! Requests to a member's daemon over its control socket.

use super::answer::{Answer, Exit, Fault};
use super::lists::FilterResult;
use super::pages;
use super::render::{self, Width};
use holdfast_api::{
    Client, ClientError, ClusterStatus, DropReasons, DropReasonsRequest, Failure, FailureKind,
    Health, Journey, RequestKind, ResponseKind, Role, StatusRequest,
};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

pub(super) const STATUS: RequestKind = RequestKind::Status(StatusRequest {});

/// The timeout for queries. A daemon normally responds within milliseconds, so a slower daemon is
/// stuck.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for requests that change state. They wait for a quorum, and a switchover also waits
/// for an election.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a request to the daemon on `socket` and renders the response.
pub(super) fn member(socket: &Path, kind: RequestKind, width: Width) -> Result<Answer, Fault> {
    let answer = call(socket, kind)?;
    let end = end(&answer);
    Ok(shown(answer, width)?.ending(end))
}

/// Requests a list and renders the rows that `pick` keeps. The exit code is based on the unfiltered
/// list.
pub(super) fn list(
    socket: &Path,
    kind: RequestKind,
    width: Width,
    pick: impl Fn(&mut ResponseKind) -> FilterResult,
) -> Result<Answer, Fault> {
    let mut answer = call(socket, kind)?;
    let end = end(&answer);
    let picked = pick(&mut answer);
    Ok(picked.complete(shown(answer, width)?).ending(end))
}

fn shown(answer: ResponseKind, width: Width) -> Result<Answer, Fault> {
    match answer {
        ResponseKind::Status(status) => Answer::new(render::status(&status, width), &status),
        ResponseKind::SaList(list) => Answer::new(render::sa_list(&list, width), &list),
        ResponseKind::FlowList(list) => {
            let mut answer = Answer::new(render::flow_list(&list, width), &list)?;
            for worker in &list.silent_workers {
                answer.notes.push(format!(
                    "worker {worker} did not respond, so its flows are missing from the list"
                ));
            }
            Ok(answer)
        }
        ResponseKind::TargetList(list) => Answer::new(render::target_list(&list, width), &list),
        ResponseKind::ClusterStatus(cluster) => {
            Answer::new(render::cluster_status(&cluster, width), &cluster)
        }
        ResponseKind::Refusals(list) => Answer::new(render::refusals(&list, width), &list),
        ResponseKind::StoreList(list) => Answer::new(render::store_list(&list, width), &list),
        ResponseKind::Explain(flow) => Answer::new(render::explanation(&flow, width), &flow),
        ResponseKind::Dials(dials) => Answer::new(render::dials(&dials), &dials),
        ResponseKind::ChangedSas(changed) => Answer::new(render::changed_sas(&changed), &changed),
        ResponseKind::Done(done) => {
            let text = format!("{} (operation {})", render::clean(&done.text), done.operation);
            Answer::new(text, &done)
        }
        ResponseKind::Failure(failure) => Err(refused(failure)),
        ResponseKind::DropReasons(_)
        | ResponseKind::Capture(_)
        | ResponseKind::Events(_)
        | ResponseKind::Settings(_)
        | ResponseKind::SettingsPlan(_) => Err(misunderstood()),
    }
}

/// Returns the exit code for a response.
fn end(answer: &ResponseKind) -> Exit {
    let arrives = |journey: &Option<Journey>| {
        journey.as_ref().is_none_or(|journey| journey.drop_reason.is_empty())
    };
    let well = match answer {
        ResponseKind::Status(status) => Health::try_from(status.health) == Ok(Health::Ok),
        ResponseKind::ClusterStatus(cluster) => is_whole(cluster),
        ResponseKind::StoreList(list) => list.takeover_ready && list.failed == 0,
        ResponseKind::Explain(flow) => arrives(&flow.to_target) && arrives(&flow.to_peer),
        _ => true,
    };
    if well { Exit::Ok } else { Exit::Degraded }
}

/// Fetches the drop counters from the daemon.
pub(super) fn drop_reasons(socket: &Path) -> Result<DropReasons, Fault> {
    match call(socket, RequestKind::DropReasons(DropReasonsRequest {}))? {
        ResponseKind::DropReasons(reasons) => Ok(reasons),
        _ => Err(misunderstood()),
    }
}

/// Returns whether the cluster has an owner and a leader, and all members are reachable.
fn is_whole(cluster: &ClusterStatus) -> bool {
    let absent = i32::from(Role::Unreachable);
    cluster.owner.is_some()
        && cluster.leader.is_some()
        && cluster.members.iter().all(|member| member.role != absent)
}

/// A connection to a member.
pub(super) struct Member<'a> {
    client: Client,
    socket: &'a Path,
}

impl<'a> Member<'a> {
    /// Connects with the short timeout for queries.
    pub(super) fn connect(socket: &'a Path) -> Result<Self, Fault> {
        Self::with_timeout(socket, QUERY_TIMEOUT)
    }

    /// Connects with the long timeout for requests that need a quorum.
    pub(super) fn connect_for_change(socket: &'a Path) -> Result<Self, Fault> {
        Self::with_timeout(socket, CHANGE_TIMEOUT)
    }

    fn with_timeout(socket: &'a Path, patience: Duration) -> Result<Self, Fault> {
        let client = Client::connect(socket, patience);
        Ok(Self { client: client.map_err(|error| unreachable(error, socket))?, socket })
    }

    /// Sends a request and waits for the response. A refusal is returned as an error.
    pub(super) fn ask(&mut self, kind: RequestKind) -> Result<ResponseKind, Fault> {
        match self.client.call(kind).map_err(|error| unreachable(error, self.socket))? {
            ResponseKind::Failure(failure) => Err(refused(failure)),
            answer => Ok(answer),
        }
    }
}

/// Sends a request and returns the complete response, fetching all pages of a list.
pub(super) fn call(socket: &Path, kind: RequestKind) -> Result<ResponseKind, Fault> {
    let order = matches!(
        kind,
        RequestKind::Handover(_)
            | RequestKind::TargetSet(_)
            | RequestKind::TargetDrain(_)
            | RequestKind::ChangeMembers(_)
            | RequestKind::CancelMemberChange(_)
            | RequestKind::Finalize(_)
            | RequestKind::ChangeSas(_)
            | RequestKind::StartConnection(_)
    );
    let patience = if order { CHANGE_TIMEOUT } else { QUERY_TIMEOUT };
    let mut member = Member::with_timeout(socket, patience)?;
    let mut answer = member.ask(kind)?;
    for _ in 0..pages::PAGES_MAX {
        let Some(next) = pages::next(&mut answer) else {
            pages::arrange(&mut answer);
            return Ok(answer);
        };
        answer = pages::append(answer, member.ask(next)?).ok_or_else(misunderstood)?;
    }
    Err(misunderstood())
}

fn unreachable(error: ClientError, socket: &Path) -> Fault {
    let path = socket.display();
    match error {
        ClientError::Connect { source, .. } => match source.kind() {
            ErrorKind::NotFound => Fault::failure(
                format_args!("the control socket {path} does not exist; is holdfastd running?"),
                "start holdfastd, or give the path of its socket with --socket (member.socket in its \
                 configuration)",
            ),
            ErrorKind::ConnectionRefused => Fault::failure(
                format_args!("connection refused on {path}: holdfastd has exited"),
                "check `journalctl -u holdfastd`, then start holdfastd",
            ),
            ErrorKind::PermissionDenied => Fault::failure(
                format_args!("permission denied for the control socket {path}"),
                "run holdfast as root, or as a user in the group named by member.socket_group",
            ),
            _ => Fault::failure(
                format_args!("cannot connect to {path}: {source}"),
                "check the path given with --socket",
            ),
        },
        ClientError::Io(source) => match source.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => Fault::failure(
                format_args!("timed out waiting for a response from holdfastd on {path}"),
                "check `journalctl -u holdfastd`; `holdfast counters` and `holdfast drop-reasons` work even if the daemon is stuck",
            ),
            _ => Fault::failure(
                format_args!("lost the connection to holdfastd on {path}: {source}"),
                "check `journalctl -u holdfastd`",
            ),
        },
        ClientError::Frame(_) | ClientError::NotUnderstood => misunderstood(),
    }
}

pub(super) fn misunderstood() -> Fault {
    Fault::failure(
        "holdfastd sent an unexpected response",
        "use the same release of holdfast and holdfastd (see `holdfast --version`)",
    )
}

fn refused(failure: Failure) -> Fault {
    let exit = match FailureKind::try_from(failure.kind) {
        Ok(FailureKind::Usage) => Exit::Usage,
        Ok(FailureKind::Degraded) => Exit::Degraded,
        Ok(FailureKind::NotOwner) => Exit::NotOwner,
        Ok(FailureKind::Failed) | Err(_) => Exit::Failure,
    };
    let (message, next_action) = (render::clean(&failure.message), failure.next_action);
    Fault { exit, message, next_action: render::clean(&next_action) }
}
