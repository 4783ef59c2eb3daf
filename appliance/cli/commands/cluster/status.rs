//! `holdfast cluster status`: shows the members and the state of the replication.

use crate::cli::answer::{Answer, Outcome};
use crate::cli::lists::ListOptions;
use crate::cli::render::{
    Column, Table, Width, dash, escape, fitness, or_dash, rfc3339, role_name, wrap_indented, yes_no,
};
use crate::cli::request;
use crate::common::plural::counted;
use holdfast_api::{ClusterStatus, MemberInfo, Role};
use std::path::Path;

/// The width of the labels in `cluster status`.
const LABEL_COLUMNS: usize = 14;

/// Runs the command that prints the cluster's status. The exit code says whether the cluster is
/// healthy.
pub(super) fn run(socket: &Path, view: &ListOptions, width: Width) -> Outcome {
    let mut cluster = request::cluster_status(socket)?;
    let is_healthy = is_healthy(&cluster);
    let mut picked = view.pick_rows(&mut cluster.members, "member");
    // The output has more than the member table, so it is kept even if no row matches.
    picked.no_match = None;
    let answer = Answer::new(cluster_status(&cluster, width), &cluster)?;
    Ok(picked.complete(answer).degraded_unless(is_healthy))
}

/// Returns whether the cluster has an owner (active node) and a leader, and all members are
/// reachable.
fn is_healthy(cluster: &ClusterStatus) -> bool {
    let absent = i32::from(Role::Unreachable);
    cluster.owner.is_some()
        && cluster.leader.is_some()
        && cluster.members.iter().all(|member| member.role != absent)
}

/// Renders the cluster's status as seen by one member.
fn cluster_status(cluster: &ClusterStatus, width: Width) -> String {
    let leader = cluster.leader.map_or_else(|| "no leader".into(), |id| format!("leader {id}"));
    let owner = cluster.owner.as_ref().map_or_else(
        || "none".to_owned(),
        |owner| {
            let since =
                rfc3339(owner.since_unix_ms).map_or(String::new(), |at| format!(" since {at}"));
            let (member, epoch, incarnation) = (owner.member, owner.epoch, owner.incarnation);
            format!("member {member}{since} (epoch {epoch}, incarnation {incarnation})")
        },
    );
    let (committed, applied) = (cluster.commit_index, cluster.applied_index);
    let mut fields = vec![
        ("Reported by", format!("member {}, incarnation {}", cluster.member, cluster.incarnation)),
        ("Owner", owner),
        ("Raft", format!("term {}, {leader}", cluster.term)),
        ("Raft log", format!("committed up to entry {committed}, applied up to entry {applied}")),
        ("State hash", cluster.state_hash.clone()),
    ];
    fields.extend(failover_fields(cluster));
    fields.extend(guardians(cluster));
    fields.extend(certificates(cluster));
    let retired: Vec<String> = cluster.retired.iter().map(ToString::to_string).collect();
    fields.extend([("Membership", cluster.change.clone()), ("Retired IDs", retired.join(", "))]);
    let mut text: String = fields.iter().map(|(label, value)| field(label, value, width)).collect();
    text.push('\n');
    text.push_str(&member_table(cluster, width));
    if !cluster.refusals.is_empty() {
        let table = Table::new(width, &cluster.refusals)
            .column(Column::Number("COUNT"), |refusal| refusal.count)
            .column(Column::Prose("REASON FOR REFUSAL"), |refusal| &refusal.reason);
        text.push('\n');
        text.push_str(&table.render());
        for refusal in cluster.refusals.iter().filter(|refusal| !refusal.next_action.is_empty()) {
            let (reason, next_action) = (escape(&refusal.reason), escape(&refusal.next_action));
            text.push_str(&format!("\n{reason}: {next_action}\n"));
        }
    }
    text
}

/// A label and its value in `cluster status`.
type Field = (&'static str, String);

/// Formats a labelled value of the cluster status output on as many lines as it needs. An empty
/// value is left out.
fn field(label: &str, value: &str, width: Width) -> String {
    if value.is_empty() {
        return String::new();
    }
    format!("{label:<LABEL_COLUMNS$}{}\n", wrap_indented(value, LABEL_COLUMNS, width))
}

/// Formats one value per cluster member as `member 1: ...; member 2: ...`, leaving out members for
/// which `value` returns `None`.
fn per_member(cluster: &ClusterStatus, value: impl Fn(&MemberInfo) -> Option<String>) -> String {
    let each = cluster
        .members
        .iter()
        .filter_map(|it| Some(format!("member {}: {}", it.member, value(it)?)));
    each.collect::<Vec<_>>().join("; ")
}

/// Returns the status lines that say which nodes' crash monitors are connected, and why this node's
/// monitor would not report a crash.
fn guardians(cluster: &ClusterStatus) -> Vec<Field> {
    let states = per_member(cluster, |member| {
        let state = match member.guardian_connected {
            _ if member.guardian_problem.is_some() => "silent",
            Some(true) => "connected",
            _ => "not connected",
        };
        Some(state.to_owned())
    });
    let problems = cluster.members.iter().filter_map(|member| member.guardian_problem.as_ref());
    let problems =
        problems.map(|problem| ("", format!("{}; {}", problem.what, problem.next_action)));
    std::iter::once(("Guardians", states)).chain(problems).collect()
}

/// Returns the cluster status lines that name the member or CA certificate that expires first, and
/// the holders of certificates from the previous CA.
fn certificates(cluster: &ClusterStatus) -> Vec<Field> {
    let members = cluster
        .members
        .iter()
        .filter_map(|member| Some((member.certificate_days?, format!("member {}", member.member))));
    let ca = cluster.authority_days.map(|days| (days, "the CA".to_owned()));
    let Some((days, whose)) = ca.into_iter().chain(members).min_by_key(|(days, _)| *days) else {
        return Vec::new();
    };
    let first = format!("the certificate of {whose} expires first, in {}", counted(days, "day"));
    let previous = match cluster.of_former_authority.as_slice() {
        [] => String::new(),
        some => format!("still issued by the previous CA: {}", some.join(", ")),
    };
    vec![("Certificates", first), ("", previous)]
}

/// Returns the lines of `holdfast cluster status` on failback policy, member health, round-trip
/// times and failover readiness.
fn failover_fields(cluster: &ClusterStatus) -> Vec<Field> {
    let order: Vec<String> = cluster.preference.iter().map(ToString::to_string).collect();
    let (order, hold_down_s) = (order.join(" "), cluster.hold_down_ms / 1_000);
    let failback =
        format!("{}, hold-down {hold_down_s} s, order of preference {order}", cluster.takeback);
    let health = per_member(cluster, |member| match member.fitness.as_str() {
        _ if member.witness => None,
        "" => Some("no status received".to_owned()),
        _ => Some(fitness(member)),
    });
    let round_trips = per_member(cluster, |member| {
        member.round_trip_us.map(|us| format!("{}.{} ms", us / 1_000, us % 1_000 / 100))
    });
    let successors = cluster.members.iter().filter(|member| member.successor == Some(true));
    let ready =
        format!("{} could take over immediately", counted(successors.count(), "other member"));
    let problem = cluster.failover_problem.as_ref().map_or(String::new(), |it| escape(&it.what));
    vec![
        ("Failback", failback),
        ("Health", health),
        ("RTT", round_trips),
        ("Failover", ready),
        ("", problem),
    ]
}

fn member_table(cluster: &ClusterStatus, width: Width) -> String {
    let behind = |matched| cluster.commit_index.saturating_sub(matched);
    let this = |member: &MemberInfo| if member.this { " (this)" } else { "" };
    Table::new(width, &cluster.members)
        .column(Column::Number("MEMBER"), |member| member.member)
        .column(Column::Key("ROLE"), |member| format!("{}{}", role_name(member.role), this(member)))
        .column(Column::Text("ADDRESS"), |member| dash(&member.address))
        .column(Column::Key("CONNECTED"), |member| yes_no(member.connected))
        .optional()
        .column(Column::WideNumber("LOG INDEX"), |member| or_dash(member.matched_index))
        .column(Column::Number("BEHIND"), |member| or_dash(member.matched_index.map(behind)))
        .optional()
        .column(Column::Text("RELEASE"), |member| dash(&member.release))
        .column(Column::WideNumber("CERT DAYS LEFT"), |member| or_dash(member.certificate_days))
        .render()
}
