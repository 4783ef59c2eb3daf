//! `holdfast refusals`: lists the refused peers, with one paragraph for each.

use crate::cli::answer::Outcome;
use crate::cli::lists::ListOptions;
use crate::cli::render::{Width, escape, rfc3339, wrap_indented};
use crate::cli::request::{call, unexpected_response};
use crate::cli::shards::{Row, Shards};
use crate::common::plural::counted;
use holdfast_api::{IkeSa, RefusalsRequest, RefusedPeer, RequestKind, ResponseKind};
use std::collections::BTreeMap;

/// The width of the labels in the list of refused peers, including their indent.
const INDENT: usize = 14;

/// A site with a mistyped identity matches only the remote access connection, which accepts any
/// identity but another method.
const IDENTITY_HINT: &str = "if the intended connection is not named above, its remote_id does \
    not match this identity";

pub(super) fn list(shards: &Shards, view: &ListOptions, width: Width) -> Outcome {
    let (mut list, coverage) =
        shards.rows(|socket| match call(socket, RequestKind::Refusals(RefusalsRequest {}))? {
            ResponseKind::Refusals(list) => Ok(list.refusals),
            _ => Err(unexpected_response()),
        })?;
    if shards.are_several() {
        list.sort_by_key(|peer| std::cmp::Reverse(peer.last_unix_ms));
    }
    let picked = view.pick_rows(&mut list, "refused peer");
    Ok(picked
        .complete(coverage.answer(refusals(&list, width), &BTreeMap::from([("refusals", &list)]))?))
}

/// Renders each refused IKE peer with what it offered and what was expected, the most recent first.
fn refusals(list: &[Row<RefusedPeer>], width: Width) -> String {
    if list.is_empty() {
        return "No peer was refused.".to_owned();
    }
    let mut text: String = list.iter().map(|peer| paragraph(peer, width)).collect();
    text.push_str(&format!("{} refused.", counted(list.len(), "peer")));
    text
}

fn paragraph(peer: &Row<RefusedPeer>, width: Width) -> String {
    let last = rfc3339(peer.last_unix_ms).map_or_else(String::new, |at| format!(", last at {at}"));
    let mut text = format!("{}  {}{last}\n", escape(&peer.peer), counted(peer.count, "refusal"));
    let hint = if peer.reason == "authentication_method" { IDENTITY_HINT } else { "" };
    for (title, value) in [
        ("shard", &peer.shard.map_or_else(String::new, |shard| shard.to_string())),
        ("identity", &peer.identity),
        ("connection", &peer.connection),
        ("reason", &peer.reason.replace('_', " ")),
        ("offered", &peer.offered),
        ("expected", &peer.accepted),
        ("hint", &hint.to_owned()),
    ] {
        if !value.is_empty() {
            text.push_str(&format!("  {title:<12}{}\n", wrap_indented(value, INDENT, width)));
        }
    }
    text.push('\n');
    text
}

/// Renders the refused requests of peers that have an established IKE SA.
pub(super) fn of_established(sas: &[Row<IkeSa>], width: Width) -> String {
    let refused = sas.iter().filter(|sa| !sa.refused.is_empty());
    let lines = refused.map(|sa| {
        let name = if sa.identity.is_empty() { &sa.peer } else { &sa.identity };
        let reason = format!("{name}: {}", sa.refused);
        format!("\nRefused       {}", wrap_indented(&reason, INDENT, width))
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wrong_method_gets_the_hint_about_the_identity() {
        let text = |reason: &str| {
            let fields = RefusedPeer { reason: reason.to_owned(), ..RefusedPeer::default() };
            paragraph(&Row { shard: None, fields }, Width::Any)
        };
        assert!(text("authentication_method").contains("remote_id"));
        assert!(!text("no_proposal").contains("hint"));
    }
}
