//! `holdfast config reload`: reloads like SIGHUP, and reports the result. It is the systemd unit's
//! `ExecReload`.

use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::commands::CONFIG_DEFAULT;
use crate::cli::consent::ConsentOptions;
use crate::cli::render::escape;
use crate::cli::request::{call, unexpected_response};
use crate::cli::settings::{WithdrawalOptions, format_plan, report_dry_run, send_change};
use crate::config::{Config, SOCKET_DEFAULT};
use clap::Args;
use holdfast_api::{ReloadFile, RequestKind, ResponseKind, TakeCertificates};
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(in crate::cli) struct ReloadArguments {
    /// Show what the file's edits would do, and change nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    withdrawal: WithdrawalOptions,
    #[command(flatten)]
    consent: ConsentOptions,
}

/// Makes the cluster member reread its configuration file and its certificates, and fails if the
/// member refuses either.
pub(super) fn run(
    socket: &Path,
    ReloadArguments { dry_run, withdrawal, consent }: &ReloadArguments,
) -> Outcome {
    let request = RequestKind::ReloadFile(ReloadFile {
        plan: *dry_run,
        consent: Some(consent.to_api()),
        keep_connected: withdrawal.keep_connected,
    });
    if *dry_run {
        let ResponseKind::SettingsPlan(plan) = call(socket, request)? else {
            return Err(unexpected_response());
        };
        return report_dry_run(&plan, consent);
    }

    let certificates = send_change(socket, RequestKind::TakeCertificates(TakeCertificates {}));
    let file = send_change(socket, request)?;

    let notes = consent.notes_after(&file);
    let certificates = certificates.map_err(|fault| {
        let warnings: String = notes.iter().map(|note| format!("; {note}")).collect();
        let (file, reason) = (escape(&file.text), &fault.message);
        let message = format!("{file}, but the certificates were refused: {reason}{warnings}");
        Fault { message, ..fault }
    })?;
    let plan = file.plan.as_deref().map(|it| format_plan(it) + "\n").unwrap_or_default();
    let text = format!("{plan}{}\n{}", escape(&file.text), escape(&certificates.text));
    let value = json!({ "revision": file.operation, "file": file.text, "certificates": certificates.text, "plan": file.plan });
    Ok(Answer { notes, ..Answer::new(text, &value)? })
}

/// Returns the control socket's path from the configuration file that the systemd unit uses, if the
/// default socket is missing. The unit cannot pass `--socket`.
pub(in crate::cli) fn unit_socket(socket: &Path) -> Option<PathBuf> {
    let is_missing = socket == Path::new(SOCKET_DEFAULT) && !socket.exists();
    let config = is_missing.then(|| Config::load_own(Path::new(CONFIG_DEFAULT)))?.ok()?;
    Some(config.member.socket)
}
