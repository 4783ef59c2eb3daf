//! `holdfast cluster revoke`: bars a stolen certificate, and reports what remains to be replaced.

use super::membership::POLL_INTERVAL;
use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::lists::Screen;
use crate::cli::render::{escape, shell_operand, shell_option};
use crate::cli::request::{self, call, unexpected_response};
use crate::cli::settings::{fetch, send_change};
use clap::Args;
use holdfast_api::{Recovery, RecoveryRequest, RequestKind, ResponseKind, Revoke};
use holdfast_options::stored;
use serde_json::json;
use std::path::Path;

const CA_RESTRICTED: &str = "\
The cluster's CA is restricted, so a stolen ca.key can neither issue usable certificates nor invite.
Replacing the CA ends the restriction. A replacement that has already begun is not protected: if the
machine had the new ca.key, conclude it, replace the CA again, and repeat this command with --force.";

const CA_UNRESTRICTED: &str = "\
The cluster's CA is not restricted. If the machine had its ca.key, a thief can pose as any member:
replace the CA, and then repeat this command with --force.";

const GATEWAY_CA: &str = "\
If the machine had gateway-ca.key, as every full member has after `holdfast init`, replace that CA
and the gateway's key with `holdfast credential renew --new-ca`, and then the users' profiles.";

#[derive(Debug, Args)]
pub(crate) struct RevokeArguments {
    /// The ID of the member to revoke. It may have been removed earlier.
    #[arg(value_name = "ID", required_unless_present = "target")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=u64::from(u32::MAX)))]
    member: Option<u64>,
    /// Revoke all certificates that were issued for this target until now, and replace its GUE key.
    #[arg(long, value_name = "NAME", conflicts_with = "member")]
    target: Option<String>,
    /// Accept an ID or a name that the cluster does not know. For a member that is already revoked,
    /// renew the secrets and rekey all SAs again.
    #[arg(long)]
    force: bool,
}

pub(super) fn run(socket: &Path, arguments: RevokeArguments, screen: &mut Screen<'_>) -> Outcome {
    let RevokeArguments { member, target, force } = arguments;
    let request = RequestKind::Revoke(Revoke { member, target: target.clone(), force });
    let Some(member) = member else {
        let mut answer = request::command(socket, request)?;
        answer.notes.extend(target.map(|name| {
            let (option, operand) = (shell_option("--target", &name), shell_operand(&name));
            format!("for a new certificate, run `holdfast cluster invite {option}` or `holdfast target certificate {operand}`")
        }));
        return Ok(answer);
    };
    // The daemon of a member that revokes itself exits before the recovery begins.
    let is_own = request::cluster_status(socket)?.member == member;
    let early_secrets = is_own.then(|| configured_secrets(socket)).transpose()?;
    let done = send_change(socket, request)?;
    let recovery = (!is_own).then(|| wait(socket, screen)).transpose()?;
    let secrets = early_secrets.map_or_else(|| configured_secrets(socket), Ok)?;
    let list = |items: &[String]| -> String {
        items.iter().flat_map(|item| ["\n  ".to_owned(), escape(item)]).collect()
    };
    let mut parts = vec![format!("Member {member} is revoked.")];
    parts.push(match &recovery {
        None => "This member now leaves. Repeat the command on another member to follow the rekeys.".to_owned(),
        Some(Recovery { closed_total: 0, .. }) => "The cluster's own secrets are renewed, and all sessions are rekeyed.".to_owned(),
        Some(Recovery { closed, closed_total, .. }) => format!(
            "The cluster's own secrets are renewed. All sessions are rekeyed, except for {closed_total} that ended\n\
             (`holdfast sessions` shows them all):{}",
            list(closed)
        ),
    });
    if let Some(Recovery { restricted_ca, locked_out, .. }) = &recovery {
        parts.push(
            if restricted_ca.is_empty() { CA_UNRESTRICTED } else { CA_RESTRICTED }.to_owned(),
        );
        parts.extend((!locked_out.is_empty()).then(|| format!(
            "These machines were not connected. Run `holdfast cluster accept` with the certificate of each:{}",
            list(locked_out)
        )));
    }
    parts.push(GATEWAY_CA.to_owned());
    parts.push("Any API tokens have ended. Clients of the HTTPS API need new ones, and the new CA from\n`holdfast api ca`.".to_owned());
    if !secrets.is_empty() {
        parts.push(format!("Replace these keys and passwords:{}", list(&secrets)));
    }
    let json = json!({
        "operation": done.operation, "member": member, "recovery": recovery, "replace": secrets,
        "replace_if_present": ["ca.key", "gateway-ca.key"],
    });
    Answer::new(parts.join("\n\n"), &json)
}

fn wait(socket: &Path, screen: &mut Screen<'_>) -> Result<Recovery, Fault> {
    let mut reported = String::new();
    loop {
        let answer = call(socket, RequestKind::Recovery(RecoveryRequest {}))?;
        let ResponseKind::Recovery(recovery) = answer else { return Err(unexpected_response()) };
        if recovery.remaining.is_empty() {
            return Ok(recovery);
        }
        if recovery.remaining != reported {
            let _closed = writeln!(screen.stderr, "holdfast: {}", escape(&recovery.remaining));
            reported = recovery.remaining;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Names every option that `holdfast config show` replaces with a digest.
fn configured_secrets(socket: &Path) -> Result<Vec<String>, Fault> {
    let mut secrets = Vec::new();
    for setting in fetch(socket, false)?.settings {
        let written = setting.text.iter().flat_map(|text| stored::parse(text));
        let options = written.filter_map(|it| it.digest_of());
        secrets.extend(options.map(|option| format!("{}: {option}", setting.name)));
    }
    Ok(secrets)
}
