//! `holdfast crl`: lists and refreshes the CRLs that the cluster downloads.

use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::render::{Column, Table, Width, escape, rfc3339};
use crate::cli::request::{call, status, unexpected_response};
use crate::common::programs::examples;
use clap::Subcommand;
use holdfast_api::{
    Crl, CrlListRequest, CrlPart, FailureCode, RefreshCrls, RequestKind, ResponseKind, Role, Status,
};
use holdfast_cluster::limits::{CRL_PART_BYTES, CRLS_BYTES_MAX, CRLS_MAX};
use holdfast_member::SavedCrl;
use serde_json::json;
use std::path::Path;
use std::time::Duration;

/// The interval at which the CLI asks the daemon whether its CRL downloads have finished.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of times per CRL URL that the CLI asks the daemon whether the downloads have
/// finished. This covers three times the time limit of a download, because a base CRL and its delta
/// CRL can take five requests.
const POLLS_PER_URL: usize = 900;
/// The maximum number of requests for a backup's CRLs: three readings of the most that a cluster stores.
const PART_REQUESTS_MAX: usize = 3 * (CRLS_MAX + CRLS_BYTES_MAX / CRL_PART_BYTES);

#[derive(Debug, Subcommand)]
pub(super) enum CrlCommand {
    /// List the downloaded CRLs and their delta CRLs, with the result of the last download.
    ///
    /// Only the owner knows about failed downloads. The exit code is 3 if the last download of a
    /// URL failed, or if a URL has no CRL yet.
    #[command(after_help = examples!["holdfast crl list", "holdfast crl list --json"])]
    List,
    /// Check every crl_url and distribution point for a new CRL now, and wait for the result.
    ///
    /// Peers whose certificates a new CRL revokes are disconnected.
    /// The exit code is 3 if a download fails.
    #[command(after_help = examples!["holdfast crl refresh"])]
    Refresh,
}

/// Runs a `holdfast crl` subcommand.
pub(super) fn run(socket: &Path, command: &CrlCommand, width: Width) -> Outcome {
    let crls = match command {
        CrlCommand::List => status(socket)?.crls,
        CrlCommand::Refresh => refresh(socket)?,
    };
    let is_healthy = crls.iter().all(|crl| crl.bytes > 0 && crl.error.is_empty());
    Ok(Answer::new(render(&crls, width), &json!({ "crls": crls }))?.degraded_unless(is_healthy))
}

fn refresh(socket: &Path) -> Result<Vec<Crl>, Fault> {
    let epoch = owner_epoch(&status(socket)?);
    call(socket, RequestKind::RefreshCrls(RefreshCrls {}))?;
    let next_action = "run the command again to see the result";
    for polls in 0.. {
        let status = status(socket)?;
        if owner_epoch(&status) != epoch {
            return Err(Fault::of(
                FailureCode::OutcomeUnknown,
                "the owner changed during the downloads",
                next_action,
            ));
        }

        let crls = if status.role() == Role::Owner { status.crls } else { owners_crls(socket)? };
        if !crls.iter().any(|crl| crl.in_progress) {
            return Ok(crls);
        }
        if polls >= POLLS_PER_URL.saturating_mul(crls.len()) {
            break;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(Fault::of(
        FailureCode::OutcomeUnknown,
        "the downloads have not finished in time",
        next_action,
    ))
}

fn owner_epoch(status: &Status) -> Option<u64> {
    Some(status.cluster.as_ref()?.owner.as_ref()?.epoch)
}

fn owners_crls(socket: &Path) -> Result<Vec<Crl>, Fault> {
    match call(socket, RequestKind::CrlList(CrlListRequest::default()))? {
        ResponseKind::CrlList(list) => Ok(list.crls),
        _ => Err(unexpected_response()),
    }
}

/// Reads the distribution points and their CRLs from this member, for a backup.
pub(super) fn saved_points(socket: &Path) -> Result<Vec<SavedCrl>, Fault> {
    join_parts(|index| {
        match call(socket, RequestKind::CrlList(CrlListRequest { part: Some(index) }))? {
            ResponseKind::CrlList(list) => Ok(list.part),
            _ => Err(unexpected_response()),
        }
    })
}

/// Joins the parts that `read` returns by their index, and starts again if the CRLs change.
fn join_parts(
    mut read: impl FnMut(u32) -> Result<Option<CrlPart>, Fault>,
) -> Result<Vec<SavedCrl>, Fault> {
    let mut parts: Vec<CrlPart> = Vec::new();
    for _ in 0..PART_REQUESTS_MAX {
        let next = read(parts.len() as u32)?;
        // The end carries no version, so the first part is read once more.
        let version = match &next {
            Some(part) => Some(part.version),
            None => read(0)?.map(|it| it.version),
        };
        if parts.first().is_some_and(|it| Some(it.version) != version) {
            parts.clear();
        } else if let Some(part) = next {
            parts.push(part);
        } else {
            let join = |parts: &[CrlPart]| {
                let CrlPart { name, unix_s, .. } = parts.first()?;
                let bytes = parts.iter().flat_map(|it| &it.bytes).copied().collect();
                Some(SavedCrl { name: name.clone(), bytes, unix_s: *unix_s })
            };
            return Ok(parts
                .chunk_by(|one, other| one.name == other.name)
                .filter_map(join)
                .collect());
        }
    }
    Err(Fault::of(FailureCode::InProgress, "the CRLs keep changing", "try again"))
}

fn render(crls: &[Crl], width: Width) -> String {
    if crls.is_empty() {
        return "No CA has a crl_url, and no peer's certificate has named the URL of a CRL."
            .to_owned();
    }
    let time = |unix_ms: u64| {
        Some(unix_ms).filter(|it| *it > 0).and_then(rfc3339).unwrap_or_else(|| "-".to_owned())
    };
    let mut text = Table::new(width, crls)
        .column(Column::Text("CA"), |crl| crl.ca.clone())
        .column(Column::Text("URL"), |crl| crl.url.clone())
        .column(Column::Text("TYPE"), |crl| if crl.delta { "delta" } else { "base" }.to_owned())
        .optional()
        .column(Column::Number("REVOKED"), |crl| match crl.bytes {
            0 => "-".to_owned(),
            _ => crl.revoked.to_string(),
        })
        .column(Column::WideText("ISSUER"), |crl| crl.issuer.clone())
        .column(Column::WideText("ISSUED"), |crl| time(crl.this_update_unix_ms))
        .column(Column::Key("EXPIRES"), |crl| time(crl.next_update_unix_ms))
        .column(Column::Key("DOWNLOADED"), |crl| time(crl.last_success_unix_ms))
        .optional()
        .column(Column::WideText("NEXT DOWNLOAD"), |crl| time(crl.next_download_unix_ms))
        .render();
    for crl in crls.iter().filter(|crl| !crl.error.is_empty()) {
        let (url, error) = (escape(&crl.url), escape(&crl.error));
        text.push_str(&format!("\nThe last download of {url} failed: {error}"));
    }
    for crl in crls.iter().filter(|crl| !crl.delta_skipped.is_empty()) {
        let (url, reason) = (escape(&crl.url), escape(&crl.delta_skipped));
        text.push_str(&format!("\nThe CRL from {url} may be outdated: {reason}."));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crl_parts_are_joined_from_one_version_whenever_the_crls_change() {
        let old = [("a", "1"), ("a", "2"), ("b", "3"), ("b", "4")];
        let new = [("a", "5"), ("b", "6"), ("b", "7")];
        for changes_at in 0..=old.len() {
            let mut requests = 0..;
            let joined = join_parts(|index| {
                let is_old = requests.next().is_some_and(|it| it < changes_at);
                let part = if is_old { &old[..] } else { &new }.get(index as usize);
                Ok(part.map(|&(name, bytes)| CrlPart {
                    name: name.into(),
                    bytes: bytes.into(),
                    unix_s: 0,
                    version: is_old.into(),
                }))
            });
            let bytes: Vec<_> = joined.ok().unwrap().into_iter().map(|it| it.bytes).collect();
            assert_eq!(bytes, [&b"5"[..], b"67"]);
        }
    }
}
