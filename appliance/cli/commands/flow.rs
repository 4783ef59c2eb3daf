//! `holdfast flow list`: lists the flows in the tunnels and their targets.

use crate::cli::answer::{Answer, Fault};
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

pub(super) fn list(socket: &Path, view: &ListOptions, width: Width) -> Result<Answer, Fault> {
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

/// Renders the table of flows and their targets.
fn flow_list(list: &FlowList, width: Width) -> String {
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
    format!("{}\n{}{more}.", table.render(), row_count(here, total, "flow"))
}
