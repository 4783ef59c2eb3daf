//! `holdfast flow list`: lists the flows in the tunnels and their targets (backend servers).

use crate::cli::answer::{Answer, Outcome};
use crate::cli::lists::ListOptions;
use crate::cli::render::{Column, Table, Width, dash, duration, row_count};
use crate::cli::request::{call, unexpected_response};
use crate::common::programs::examples;
use clap::Subcommand;
use holdfast_api::{FlowList, FlowListRequest, RequestKind, ResponseKind};
use std::path::Path;

#[derive(Debug, Subcommand)]
pub(super) enum FlowCommand {
    /// List the flows in the tunnels and the target of each flow.
    ///
    /// Run this command on the owner.
    #[command(after_help = examples!["holdfast flow list --where target=web1 --limit 20"])]
    List(ListOptions),
}

pub(super) fn list(socket: &Path, view: &ListOptions, width: Width) -> Outcome {
    let request = FlowListRequest { limit: view.daemon_limit(), ..FlowListRequest::default() };
    let ResponseKind::FlowList(mut list) = call(socket, RequestKind::FlowList(request))? else {
        return Err(unexpected_response());
    };
    let picked = view.pick_flows(&mut list);
    let mut answer = Answer::new(flow_list(&list, width), &list)?;
    for worker in &list.silent_workers {
        answer.notes.push(format!(
            "worker {worker} did not respond, so its flows are missing from the list"
        ));
    }
    Ok(picked.complete(answer))
}

/// Renders the table of flows and their targets (backend servers).
fn flow_list(list: &FlowList, width: Width) -> String {
    if list.flows.is_empty() {
        return "No flows.".to_owned();
    }
    let table = Table::new(width, &list.flows)
        .column(Column::Key("PROTO"), |flow| &flow.protocol)
        .column(Column::Text("SOURCE"), |flow| &flow.source)
        .column(Column::Text("DESTINATION"), |flow| &flow.destination);
    let has_services = list.flows.iter().any(|flow| !matches!(&*flow.service, "" | "default"));
    let table = match has_services {
        true => table.column(Column::Text("SERVICE"), |flow| dash(&flow.service)),
        false => table,
    };
    let table = table
        .column(Column::Text("TARGET"), |flow| dash(&flow.target))
        .column(Column::Key("PATH"), |flow| dash(&flow.way))
        .column(Column::Number("IDLE"), |flow| duration(flow.idle_ms))
        .column(Column::Number("WORKER"), |flow| flow.worker);
    let (here, total) = (list.flows.len(), list.flows_total.unwrap_or(0));
    let is_vague = list.truncated && total <= here as u64;
    let more = if is_vague { " shown; more exist" } else { "" };
    format!("{}\n{}{more}.", table.render(), row_count(here, total, "flow"))
}
