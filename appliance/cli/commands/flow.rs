//! `holdfast flow list`: lists the load-balanced flows and their targets (backend servers).

use crate::cli::answer::Outcome;
use crate::cli::lists::{FlowRows, ListOptions};
use crate::cli::render::{Column, Table, Width, dash, duration, row_count};
use crate::cli::request::{call, unexpected_response};
use crate::cli::shards::{Row, Shards};
use crate::common::programs::examples;
use clap::Subcommand;
use holdfast_api::{FlowListRequest, RequestKind, ResponseKind};

#[derive(Debug, Subcommand)]
pub(super) enum FlowCommand {
    /// List the load-balanced flows and the target of each flow.
    ///
    /// If any listed flow uses no tunnel, CLIENT says whether a flow is from a `peer` or `direct`.
    #[command(after_help = examples!["holdfast flow list --where target=web1 --limit 20"])]
    List(ListOptions),
}

pub(super) fn list(shards: &Shards, view: &ListOptions, width: Width) -> Outcome {
    let request = || FlowListRequest { limit: view.daemon_limit(), ..FlowListRequest::default() };
    let (lists, coverage) =
        shards.rows(|socket| match call(socket, RequestKind::FlowList(request()))? {
            ResponseKind::FlowList(list) => Ok(vec![list]),
            _ => Err(unexpected_response()),
        })?;
    let flows_total = lists.iter().map(|list| list.flows_total).sum();
    let (mut all, mut notes) = (FlowRows { flows_total, ..FlowRows::default() }, Vec::new());
    for Row { shard, fields: list } in lists {
        let of = shard.map_or_else(String::new, |shard| format!(" of shard {shard}"));
        notes.extend(list.silent_workers.iter().map(|worker| {
            format!("worker {worker}{of} did not respond, so its flows are missing from the list")
        }));
        all.flows.extend(Row::all(shard, list.flows));
        all.silent_workers.extend(list.silent_workers);
        all.truncated |= list.truncated;
    }
    let picked = view.pick_flows(&mut all);
    let mut answer = coverage.answer(flow_list(&all, width), &all)?;
    answer.notes.extend(notes);
    Ok(picked.complete(answer))
}

/// Renders the table of flows and their targets (backend servers).
fn flow_list(list: &FlowRows, width: Width) -> String {
    if list.flows.is_empty() {
        return "No flows.".to_owned();
    }
    let table = Table::new(width, &list.flows)
        .shard_column(|row| row.shard)
        .column(Column::Key("PROTO"), |flow| &flow.protocol)
        .column(Column::Text("SOURCE"), |flow| &flow.source)
        .column(Column::Text("DESTINATION"), |flow| &flow.destination);
    let has_services = list.flows.iter().any(|flow| !matches!(&*flow.service, "" | "default"));
    let table = match has_services {
        true => table.column(Column::Text("SERVICE"), |flow| dash(&flow.service)),
        false => table,
    };
    let table = match list.flows.iter().any(|flow| flow.direct) {
        true => {
            table.column(Column::Key("CLIENT"), |flow| if flow.direct { "direct" } else { "peer" })
        }
        false => table,
    };
    let table = table
        .column(Column::Text("TARGET"), |flow| dash(&flow.target))
        .column(Column::Key("PATH"), |flow| dash(&flow.way))
        .optional()
        .column(Column::Number("IDLE"), |flow| duration(flow.idle_ms))
        .optional()
        .column(Column::Number("WORKER"), |flow| flow.worker)
        .optional();
    let (here, total) = (list.flows.len(), list.flows_total.unwrap_or(0));
    let is_vague = list.truncated && total <= here as u64;
    let more = if is_vague { " shown; more exist" } else { "" };
    format!("{}\n{}{more}.", table.render(), row_count(here, total, "flow"))
}
