//! The text output of list commands: a table, or a sentence if the list is empty.

use super::refusals::of_established;
use super::table::{Column, Table};
use super::text::{clean, volume};
use super::time::{duration, rfc3339};
use super::{Width, shown_value, text};
use crate::common::plural::counted;
use holdfast_api::{
    ChangedSas, ClusterStatus, DropReasons, FlowList, MemberInfo, Named, Role, SaChange, SaList,
    Target, TargetList, Traffic,
};

/// The width of the labels in `cluster status`.
const LABEL_COLUMNS: usize = 14;

/// Renders the tables of IKE SAs and Child SAs.
pub(in crate::cli) fn sa_list(list: &SaList, width: Width) -> String {
    let mut ike = Table::new(
        width,
        &[
            Column::Key("IKE SPI"),
            Column::WideText("INITIATOR SPI"),
            Column::Text("CONNECTION"),
            Column::Text("PEER"),
            Column::Text("IDENTITY"),
            Column::Text("STATE"),
            Column::WideText("POLICY"),
            Column::Key("READY"),
        ],
    );
    for sa in &list.ike_sas {
        ike.push([
            format!("{:016x}", sa.responder_spi),
            format!("{:016x}", sa.initiator_spi),
            sa.connection.clone(),
            dash(&sa.peer),
            dash(&sa.identity),
            dash(&sa.state),
            dash(shown_value("policy", &sa.policy)),
            yes_no(sa.takeover_ready),
        ]);
    }
    let children = child_table(list, width);
    let ready = list.child_sas.iter().filter(|sa| sa.takeover_ready).count();
    let summary = format!(
        "{}, {}, {ready} ready for failover.",
        shown(list.ike_sas.len(), list.ike_sas_total, "IKE SA"),
        shown(list.child_sas.len(), list.child_sas_total, "Child SA"),
    );
    let summary = summary + &of_established(&list.ike_sas, width);
    match (list.ike_sas.is_empty(), list.child_sas.is_empty()) {
        (true, true) => "No security associations.".to_owned(),
        (false, true) => format!("{}\n{summary}", ike.render()),
        (true, false) => format!("{children}\n{summary}"),
        (false, false) => format!("{}\n{children}\n{summary}", ike.render()),
    }
}

/// Renders the number of SAs that `sa close` or `sa rekey` has started to change.
pub(in crate::cli) fn changed_sas(changed: &ChangedSas) -> String {
    let verb = match SaChange::try_from(changed.change) {
        Ok(SaChange::Close) => "Closing",
        Ok(SaChange::Rekey) => "Rekeying",
        Err(_) => "Changing",
    };
    let counts = [(changed.ike_sas, "IKE SA"), (changed.child_sas, "Child SA")];
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    let counts: Vec<String> = counts.map(|(count, noun)| counted(count, noun)).collect();
    format!("{verb} {}.", counts.join(" and "))
}

/// Formats the number of rows shown, with the total if it is larger.
fn shown(here: usize, total: u64, what: &str) -> String {
    if total > here as u64 {
        format!("{here} of {} shown", counted(total, what))
    } else {
        counted(here, what)
    }
}

fn child_table(list: &SaList, width: Width) -> String {
    let mut table = Table::new(
        width,
        &[
            Column::Key("SPI IN"),
            Column::Key("SPI OUT"),
            Column::WideText("IKE SPI"),
            Column::Text("CONNECTION"),
            Column::Text("PEER"),
            Column::Text("CIPHER"),
            Column::WideText("MODE"),
            Column::Number("IN"),
            Column::Number("OUT"),
            Column::WideText("LOCAL TS"),
            Column::WideText("REMOTE TS"),
            Column::WideNumber("PACKETS IN"),
            Column::WideNumber("PACKETS OUT"),
            Column::WideNumber("MISSING"),
            Column::WideNumber("REPLAYED"),
            Column::WideNumber("BAD ICV"),
            Column::WideNumber("OTHER DROPS"),
            Column::WideNumber("OUT SEQ LIMIT"),
            Column::WideNumber("IN SEQ FLOOR"),
            Column::WideNumber("IN SEQ LIMIT"),
            Column::WideText("POLICY"),
            Column::Text("SEQUENCE"),
            Column::Key("READY"),
            Column::WideText("NOT READY BECAUSE"),
        ],
    );
    for sa in &list.child_sas {
        let count = |count: fn(&Traffic) -> u64| {
            sa.traffic.as_ref().map_or_else(|| dash(""), |traffic| count(traffic).to_string())
        };
        let octets = |octets: fn(&Traffic) -> u64| {
            sa.traffic.as_ref().map_or_else(|| dash(""), |traffic| volume(octets(traffic)))
        };
        table.push([
            format!("{:08x}", sa.inbound_spi),
            format!("{:08x}", sa.outbound_spi),
            format!("{:016x}", sa.ike_spi),
            sa.connection.clone(),
            sa.peer.clone(),
            sa.suite.clone(),
            dash(&sa.mode),
            octets(|traffic| traffic.octets_in),
            octets(|traffic| traffic.octets_out),
            sa.local_ts.join(" "),
            sa.remote_ts.join(" "),
            count(|traffic| traffic.packets_in),
            count(|traffic| traffic.packets_out),
            count(|traffic| traffic.missing),
            count(|traffic| traffic.replayed.into()),
            count(|traffic| traffic.forged.into()),
            count(|traffic| traffic.refused.into()),
            sa.outbound_granted_end.to_string(),
            sa.inbound_floor.to_string(),
            sa.inbound_horizon.to_string(),
            dash(shown_value("policy", &sa.policy)),
            dash(&sa.continuity),
            yes_no(sa.takeover_ready),
            sa.takeover_reason.clone(),
        ]);
    }
    table.render()
}

/// Renders the table of flows and their targets.
pub(in crate::cli) fn flow_list(list: &FlowList, width: Width) -> String {
    if list.flows.is_empty() {
        return "No flows.".to_owned();
    }
    let mut table = Table::new(
        width,
        &[
            Column::Key("PROTO"),
            Column::Text("SOURCE"),
            Column::Text("DESTINATION"),
            Column::Text("TARGET"),
            Column::Key("PATH"),
            Column::Number("IDLE"),
            Column::Number("WORKER"),
        ],
    );
    for flow in &list.flows {
        table.push([
            flow.protocol.clone(),
            flow.source.clone(),
            flow.destination.clone(),
            dash(&flow.target),
            dash(&flow.way),
            duration(flow.idle_ms),
            flow.worker.to_string(),
        ]);
    }
    let (here, total) = (list.flows.len(), list.flows_total.unwrap_or(0));
    let is_vague = list.truncated && total <= here as u64;
    let more = if is_vague { " shown; more exist" } else { "" };
    format!("{}\n{}{more}.", table.render(), shown(here, total, "flow"))
}

/// Renders the table of targets and their states.
pub(in crate::cli) fn target_list(list: &TargetList, width: Width) -> String {
    if list.targets.is_empty() {
        return "No targets are configured. Add one with `holdfast target add`.".to_owned();
    }
    let mut table = Table::new(
        width,
        &[
            Column::Text("NAME"),
            Column::Key("ADDRESS"),
            Column::Number("WEIGHT"),
            Column::Key("STATE"),
            Column::WideText("MAC"),
            Column::Key("DELIVERY"),
            Column::Text("OWNER ACK"),
            Column::Text("HEALTH"),
            Column::Number("FLOWS"),
        ],
    );
    for target in &list.targets {
        let state = match (target.mac.is_empty(), target.draining, target.open) {
            (true, true, _) => "down, draining",
            (true, false, _) => "down",
            (false, true, _) => "draining",
            (false, false, true) => "up",
            (false, false, false) => "no new flows",
        };
        let state = match target.drain_deadline_s {
            None => state.to_owned(),
            Some(0) => state.replace("draining", "drained"),
            Some(left_s) => format!("{state}, {} left", duration(left_s.saturating_mul(1_000))),
        };
        table.push([
            target.name.clone(),
            target.address.clone(),
            target.weight.to_string(),
            state,
            dash(&target.mac),
            shown_value("delivery", &target.delivery).to_owned(),
            notice(target),
            health(target),
            target.connections.to_string(),
        ]);
    }
    table.render()
}

/// Returns the OWNER ACK cell, which shows whether the target has acknowledged the current owner.
fn notice(target: &Target) -> String {
    match (target.notice.as_str(), target.epoch, target.waiting_ms) {
        ("acknowledged", Some(epoch), _) => format!("epoch {epoch}"),
        ("refused", Some(epoch), _) => format!("refused, knows epoch {epoch}"),
        ("pending", _, Some(waiting_ms)) => format!("pending for {}", duration(waiting_ms)),
        ("absent", ..) => dash(""),
        (other, ..) => other.to_owned(),
    }
}

fn health(target: &Target) -> String {
    let Some(healthy) = target.healthy else { return dash("") };
    let health = if healthy { "ok" } else { "failing" };
    target.load_percent.map_or_else(|| health.into(), |load| format!("{health}, load {load}%"))
}

/// Renders the cluster's status as seen by one member.
pub(in crate::cli) fn cluster_status(cluster: &ClusterStatus, width: Width) -> String {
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
    fields.extend(succession(cluster));
    fields.extend(guardians(cluster));
    fields.extend(certificates(cluster));
    let retired: Vec<String> = cluster.retired.iter().map(ToString::to_string).collect();
    fields.extend([("Membership", cluster.change.clone()), ("Retired IDs", retired.join(", "))]);
    let mut text: String = fields.iter().map(|(label, value)| field(label, value, width)).collect();
    text.push('\n');
    text.push_str(&member_table(cluster, width));
    if !cluster.refusals.is_empty() {
        let mut table =
            Table::new(width, &[Column::Number("COUNT"), Column::Text("REASON FOR REFUSAL")]);
        for refusal in &cluster.refusals {
            table.push([refusal.count.to_string(), refusal.reason.clone()]);
        }
        text.push('\n');
        text.push_str(&table.render());
        for refusal in cluster.refusals.iter().filter(|refusal| !refusal.next_action.is_empty()) {
            let (reason, next_action) = (clean(&refusal.reason), clean(&refusal.next_action));
            text.push_str(&format!("\n{reason}: {next_action}\n"));
        }
    }
    text
}

/// A label and its value in `cluster status`.
type Field = (&'static str, String);

/// Formats a labelled value on as many lines as it needs. An empty value is left out.
fn field(label: &str, value: &str, width: Width) -> String {
    if value.is_empty() {
        return String::new();
    }
    let lines = text::wrap(&clean(value), width.room(LABEL_COLUMNS), usize::MAX);
    format!("{label:<LABEL_COLUMNS$}{}\n", lines.join(&format!("\n{:LABEL_COLUMNS$}", "")))
}

/// Lists the members for which `value` returns a text, each with its ID.
fn per_member(cluster: &ClusterStatus, value: impl Fn(&MemberInfo) -> Option<String>) -> String {
    let each = cluster
        .members
        .iter()
        .filter_map(|it| Some(format!("member {}: {}", it.member, value(it)?)));
    each.collect::<Vec<_>>().join("; ")
}

/// Lists whose guardian is connected, and says why this member's guardian would not report a crash.
fn guardians(cluster: &ClusterStatus) -> Vec<Field> {
    if cluster.members.iter().all(|member| member.guardian_connected.is_none()) {
        return Vec::new();
    }
    let states = per_member(cluster, |member| {
        let state = match member.guardian_connected {
            _ if member.guardian_problem.is_some() => "silent",
            Some(true) => "connected",
            Some(false) => "not connected",
            None => "unknown",
        };
        Some(state.to_owned())
    });
    let problems = cluster.members.iter().filter_map(|member| member.guardian_problem.as_ref());
    let problems =
        problems.map(|problem| ("", format!("{}; {}", problem.what, problem.next_action)));
    std::iter::once(("Guardians", states)).chain(problems).collect()
}

/// Names the certificate that expires first, and the holders of certificates from the previous CA.
fn certificates(cluster: &ClusterStatus) -> Vec<Field> {
    let members = cluster
        .members
        .iter()
        .filter_map(|member| Some((member.certificate_days?, format!("member {}", member.member))));
    let authority = cluster.authority_days.map(|days| (days, "the CA".to_owned()));
    let Some((days, whose)) = authority.into_iter().chain(members).min_by_key(|(days, _)| *days)
    else {
        return Vec::new();
    };
    let first = format!("the certificate of {whose} expires first, in {}", counted(days, "day"));
    let previous = match cluster.of_former_authority.as_slice() {
        [] => String::new(),
        some => format!("still issued by the previous CA: {}", some.join(", ")),
    };
    vec![("Certificates", first), ("", previous)]
}

/// Returns the fields on failback policy, member health, round-trip times and failover readiness.
fn succession(cluster: &ClusterStatus) -> Vec<Field> {
    if cluster.takeback.is_empty() {
        return Vec::new();
    }
    let order: Vec<String> = cluster.preference.iter().map(ToString::to_string).collect();
    let (order, hold_down_s) = (order.join(" "), cluster.hold_down_ms / 1_000);
    let failback =
        format!("{}, hold-down {hold_down_s} s, order of preference {order}", cluster.takeback);
    let health = per_member(cluster, |member| match member.fitness.as_str() {
        _ if member.witness => None,
        "" => Some("no status received".to_owned()),
        _ => Some(super::fitness(member)),
    });
    let round_trips = per_member(cluster, |member| {
        member.round_trip_us.map(|us| format!("{}.{} ms", us / 1_000, us % 1_000 / 100))
    });
    let ready = cluster.successors_ready.map_or(String::new(), |ready| {
        format!("{} could take over immediately", counted(ready, "other member"))
    });
    vec![("Failback", failback), ("Health", health), ("RTT", round_trips), ("Failover", ready)]
}

fn member_table(cluster: &ClusterStatus, width: Width) -> String {
    let mut table = Table::new(
        width,
        &[
            Column::Number("MEMBER"),
            Column::Key("ROLE"),
            Column::Text("ADDRESS"),
            Column::Key("CONNECTED"),
            Column::Number("LOG INDEX"),
            Column::Number("BEHIND"),
            Column::Text("RELEASE"),
            Column::WideNumber("CERT DAYS LEFT"),
        ],
    );
    for member in &cluster.members {
        let behind = |matched| cluster.commit_index.saturating_sub(matched);
        let number = |value: Option<u64>| value.map_or_else(|| "-".to_owned(), |n| n.to_string());
        let this = if member.this { " (this)" } else { "" };
        table.push([
            member.member.to_string(),
            format!("{}{this}", role_name(member)),
            dash(&member.address),
            yes_no(member.connected),
            number(member.matched_index),
            number(member.matched_index.map(behind)),
            dash(&member.release),
            member.certificate_days.map_or_else(|| dash(""), |days| days.to_string()),
        ]);
    }
    table.render()
}

pub(super) fn role_name(member: &MemberInfo) -> &'static str {
    Role::try_from(member.role).map_or("unknown", Role::name)
}

/// Renders the drop reasons with their descriptions, the most frequent first.
pub(in crate::cli) fn drop_reasons(list: &DropReasons, width: Width) -> String {
    if list.reasons.is_empty() {
        return "No packet was dropped.".to_owned();
    }
    let mut reasons: Vec<_> = list.reasons.iter().collect();
    reasons.sort_by_key(|reason| std::cmp::Reverse(reason.packets));
    let rows: Vec<_> = reasons
        .iter()
        .map(|reason| (reason.packets, reason.name.as_str(), reason.description.as_str()))
        .collect();
    counts(&rows, width)
}

/// Renders counters, each given as its value, name and description.
pub(in crate::cli) fn counts(rows: &[(u64, &str, &str)], width: Width) -> String {
    let name_columns = rows.iter().map(|(_, name, _)| text::columns(name)).max().unwrap_or(0);
    let count_columns = rows.iter().map(|(count, ..)| count.to_string().len()).max().unwrap_or(0);
    // Descriptions are wrapped, not truncated.
    let indent = count_columns.saturating_add(name_columns).saturating_add(4);
    let room = width.room(indent).max(16);
    let mut shown = String::new();
    for (count, name, description) in rows {
        let sentence = text::wrap(&clean(description), room, usize::MAX);
        shown.push_str(&format!("{count:>count_columns$}  {:<name_columns$}  ", clean(name)));
        shown.push_str(&sentence.join(&format!("\n{:indent$}", "")));
        shown.push('\n');
    }
    shown
}

fn dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

fn yes_no(value: bool) -> String {
    if value { "yes".to_owned() } else { "no".to_owned() }
}
