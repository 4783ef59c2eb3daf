//! `holdfast status` for a cluster with several shards: one verdict, a row for each shard, and the
//! problems of all shards.

use super::StatusScreen;
use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::render::{Column, Table, Width, escape, or_dash, role_name};
use crate::cli::request;
use crate::cli::shards::configuration::differences;
use crate::cli::shards::{Shards, daemon_unit, grouped, labelled, missed, named, parsed};
use holdfast_api::{Health, Named, Problem, Status};
use serde_json::json;

/// A shard's number, and the response of its local daemon.
type Reply = (u8, Result<Status, Fault>);

pub(in crate::cli) fn run(shards: &Shards, width: Width) -> Outcome {
    let replies: Vec<Reply> = shards.sockets().map(|(n, it)| (n, request::status(&it))).collect();
    let running = || replies.iter().filter_map(|(_, reply)| reply.as_ref().ok());
    let Some(first) = running().next() else {
        let faults = replies.into_iter().filter_map(|(shard, it)| Some((shard, it.err()?)));
        return Err(missed(&faults.collect::<Vec<_>>()));
    };
    let differences = differences(shards, false);
    let with = |health: Health| running().filter(|it| it.health == i32::from(health)).count();
    let health = match with(Health::Failed) {
        0 if with(Health::Ok) == replies.len() && differences.is_empty() => Health::Ok,
        0 => Health::Degraded,
        _ => Health::Failed,
    };
    let problems = [problems(&replies), differences].concat();
    let notices = running().flat_map(|it| it.notices.clone()).collect();
    let whole = Status { health: health.into(), problems, notices, ..first.clone() };
    let advice = imbalance(first, &replies);

    let mut sheet = StatusScreen { columns: width.room(0), lines: Vec::new() };
    sheet.title(&whole);
    let address = format!("{}, served by {} shards", escape(&whole.common_address), replies.len());
    sheet.field("Common address", &address, 1);
    sheet.lines.push(format!("\n{}", table(&replies, width)));
    for (label, list) in
        [("Problem", &whole.problems), ("Notice", &whole.notices), ("Advice", &advice)]
    {
        for problem in list {
            sheet.field(label, &escape(&problem.what), usize::MAX);
            sheet.field("NEXT ACTION", &escape(&problem.next_action), usize::MAX);
        }
    }
    let upgrades = running().flat_map(|it| &it.cluster).map(super::upgrade);
    if let Some(upgrade) = upgrades.max().filter(|text| !text.is_empty()) {
        sheet.field("Upgrade", &upgrade, usize::MAX);
    }
    sheet.lines.push("Run `holdfast status --shard N` for the details of one shard.".to_owned());

    let entry = |(shard, reply): &Reply| match reply {
        Ok(status) => {
            let mut value = labelled(*shard, json!(status));
            value["old_sas"] = old_sas(status).into();
            value
        }
        Err(fault) => labelled(*shard, parsed(&fault.json())),
    };
    let mut value = json!(whole);
    value["shards"] = replies.iter().map(entry).collect();
    value["advice"] = json!(advice);
    Ok(Answer::new(sheet.lines.join("\n"), &value)?.degraded_unless(health == Health::Ok))
}

fn owner(status: &Status) -> Option<u64> {
    Some(status.cluster.as_ref()?.owner.as_ref()?.member)
}

fn old_sas(status: &Status) -> u64 {
    status.shard.as_ref().map_or(0, |shard| shard.old_sas)
}

/// Returns the problems of all shards. A problem that several shards report is listed once.
fn problems(replies: &[Reply]) -> Vec<Problem> {
    let all = replies.iter().flat_map(|(shard, reply)| {
        let problems = match reply {
            Ok(status) => status.problems.clone(),
            Err(fault) => vec![Problem::shard_unreachable(&fault.message, daemon_unit(*shard))],
        };
        problems.into_iter().map(|problem| (*shard, problem))
    });
    let groups = grouped(all).into_iter();
    groups.map(|(shards, it)| Problem { what: format!("{shards}: {}", it.what), ..it }).collect()
}

/// Reports each member that owns at least two shards more than a healthy member. This limits the
/// throughput but not the availability, so it does not change the verdict.
fn imbalance(first: &Status, replies: &[Reply]) -> Vec<Problem> {
    if replies.iter().any(|(_, reply)| reply.is_err()) {
        return Vec::new();
    }
    let owned = |id| -> Vec<u8> {
        let own = replies.iter().filter(|(_, it)| it.as_ref().ok().and_then(owner) == Some(id));
        own.map(|(shard, _)| *shard).collect()
    };
    let members = || first.cluster.iter().flat_map(|cluster| &cluster.members);
    let healthy = members().filter(|it| !it.witness && it.is_healthy());
    let Some((least, idle)) = healthy.map(|it| (owned(it.member).len(), it.member)).min() else {
        return Vec::new();
    };
    let advice = members().map(|it| it.member).filter_map(|id| {
        let shards = owned(id);
        let spare = *shards.get(least + 1)?;
        Some(Problem::shards_uneven(id, named(shards), idle, spare))
    });
    advice.collect()
}

fn table(replies: &[Reply], width: Width) -> String {
    let cell = |of: fn(&Status) -> String| move |row: &Reply| or_dash(row.1.as_ref().ok().map(of));
    let health = |it: &Status| Health::try_from(it.health).map_or("unknown", Health::name);
    let table = Table::new(width, replies)
        .column(Column::Number("SHARD"), |row| row.0)
        .column(Column::Key("HEALTH"), |row| row.1.as_ref().map_or("no answer", health))
        .column(Column::Number("OWNER"), cell(|it| or_dash(owner(it))))
        .column(Column::Key("THIS MEMBER"), cell(|it| role_name(it.role).to_owned()))
        .column(Column::Number("IKE SAS"), cell(|it| it.ike_sas.to_string()))
        .column(Column::Number("CHILD SAS"), cell(|it| it.child_sas_total.to_string()))
        .column(Column::Number("READY"), cell(|it| it.child_sas_ready.to_string()))
        .column(Column::WideText("INSIDE ADDRESS"), cell(|it| it.inside_address.clone()));
    match replies.iter().flat_map(|row| &row.1).any(|it| old_sas(it) > 0) {
        true => {
            table.column(Column::Number("OLD SAS"), cell(|it| old_sas(it).to_string())).render()
        }
        false => table.render(),
    }
}
