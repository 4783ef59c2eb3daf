//! `holdfast refusals`: lists the refused peers, with one paragraph for each.

use crate::cli::answer::{Answer, Outcome};
use crate::cli::lists::ListOptions;
use crate::cli::render::{Width, escape, rfc3339, wrap_indented};
use crate::cli::request::{call, unexpected_response};
use crate::common::plural::counted;
use holdfast_api::{IkeSa, Refusals, RefusalsRequest, RefusedPeer, RequestKind, ResponseKind};
use std::path::Path;

/// The width of the labels in the list of refused peers, including their indent.
const INDENT: usize = 14;

pub(super) fn list(socket: &Path, view: &ListOptions, width: Width) -> Outcome {
    let ResponseKind::Refusals(mut list) = call(socket, RequestKind::Refusals(RefusalsRequest {}))?
    else {
        return Err(unexpected_response());
    };
    let picked = view.pick_rows(&mut list.refusals, "refused peer");
    Ok(picked.complete(Answer::new(refusals(&list, width), &list)?))
}

/// Renders each refused IKE peer with what it offered and what was expected, the most recent first.
fn refusals(list: &Refusals, width: Width) -> String {
    if list.refusals.is_empty() {
        return "No peer was refused.".to_owned();
    }
    let mut text: String = list.refusals.iter().map(|peer| paragraph(peer, width)).collect();
    text.push_str(&format!("{} refused.", counted(list.refusals.len(), "peer")));
    text
}

fn paragraph(peer: &RefusedPeer, width: Width) -> String {
    let last = rfc3339(peer.last_unix_ms).map_or_else(String::new, |at| format!(", last at {at}"));
    let mut text = format!("{}  {}{last}\n", escape(&peer.peer), counted(peer.count, "refusal"));
    for (title, value) in [
        ("identity", &peer.identity),
        ("connection", &peer.connection),
        ("reason", &peer.reason.replace('_', " ")),
        ("offered", &peer.offered),
        ("expected", &peer.accepted),
    ] {
        if !value.is_empty() {
            text.push_str(&format!("  {title:<12}{}\n", wrap_indented(value, INDENT, width)));
        }
    }
    text.push('\n');
    text
}

/// Renders the refused requests of peers that have an established IKE SA.
pub(super) fn of_established(sas: &[IkeSa], width: Width) -> String {
    let refused = sas.iter().filter(|sa| !sa.refused.is_empty());
    let lines = refused.map(|sa| {
        let name = if sa.identity.is_empty() { &sa.peer } else { &sa.identity };
        let reason = format!("{name}: {}", sa.refused);
        format!("\nRefused       {}", wrap_indented(&reason, INDENT, width))
    });
    lines.collect()
}
