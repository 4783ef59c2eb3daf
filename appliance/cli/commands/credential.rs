//! `holdfast credential`: replaces the gateway's certificate on all members.

use crate::cli::answer::{Answer, Exit, Fault, Outcome};
use crate::cli::render::escape;
use crate::cli::settings::{ChangeOptions, change, entry_of, fetch, single_setting, to_toml};
use crate::common::programs::examples;
use crate::config::shared::{Document, text_of};
use clap::{Args, Subcommand};
use holdfast_pki::CertificateInfo;
use serde_json::json;
use std::path::{Path, PathBuf};
use toml::{Table, Value};

const LIST: &str = "credential";

#[derive(Debug, Subcommand)]
pub(super) enum CredentialCommand {
    /// Replace the certificate and private key of a credential on all members.
    ///
    /// Run this command on any member. Tunnels stay up, and new logins get the new certificate.
    /// The certbot deploy hook runs this command.
    #[command(after_help = examples![
        "holdfast credential replace gateway --certificate-file fullchain.pem --key-file privkey.pem",
    ])]
    Replace(ReplaceArguments),
}

#[derive(Debug, Args)]
pub(super) struct ReplaceArguments {
    /// The name of the existing credential.
    name: String,
    /// The file with the new certificate and its intermediate CAs.
    #[arg(long, value_name = "FILE")]
    certificate_file: PathBuf,
    /// The file with the new private key.
    #[arg(long, value_name = "FILE")]
    key_file: PathBuf,
    /// The file whose first line is the passphrase of the key or of a PKCS#12 bundle.
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Do nothing if there is no credential of this name, and fail with exit code 3 instead of
    /// confirming another change that awaits confirmation. This option is meant for hooks.
    #[arg(long)]
    unattended: bool,
    #[command(flatten)]
    trial: ChangeOptions,
}

/// Runs a `holdfast credential` subcommand.
pub(super) fn run(socket: &Path, command: &CredentialCommand) -> Outcome {
    let CredentialCommand::Replace(arguments) = command;
    let ReplaceArguments { name, unattended, trial, .. } = arguments;
    let settings = fetch(socket, false)?;
    let old = match entry_of(&settings, LIST, name) {
        Ok(old) => old,
        Err(_) if *unattended => {
            let text = format!("There is no credential \"{}\"; nothing was changed.", escape(name));
            return Answer::new(text, &json!({ "changed": false }));
        }
        Err(fault) => {
            let next_action = "use the name of a [[credential]] in `holdfast config show`";
            return Err(Fault::usage(fault.message, next_action));
        }
    };
    if *unattended && settings.revisions.iter().any(|it| it.confirm_within_s > 0) {
        let fault = Fault::failure(
            "a configuration change awaits confirmation, and replacing the credential would confirm it",
            "run `holdfast config confirm` or wait for the rollback, then try again",
        );
        return Err(Fault { exit: Exit::Degraded, ..fault });
    }
    // The entry is built as from a member's file, so that a file which names the same certificate
    // and key counts as unchanged.
    let document = Document::parse(&as_file(arguments), Path::new(".")).map_err(|problem| {
        Fault::failure(problem.what, "check the paths and permissions; nothing was changed")
    })?;
    let setting = format!("{LIST}.{name}");
    let text = document.settings().get(&setting).map(text_of).unwrap_or_default();
    let request = single_setting(setting.clone(), Some(text.to_owned()));
    let mut answer = change(socket, request, trial, &setting)?;
    if key_type(&old) != key_type(&toml::from_str(text).unwrap_or_default()) {
        answer.notes.push(
            "warning: the new certificate has another type of key; generate and install Apple profiles again, because they name the type"
                .to_owned(),
        );
    }
    Ok(answer)
}

/// Returns the TOML text of one `[[credential]]` section that names the gateway's new certificate
/// and key files, as given on the command line.
fn as_file(arguments: &ReplaceArguments) -> String {
    let mut entry = Table::from_iter([("name".to_owned(), Value::from(arguments.name.as_str()))]);
    for (option, path) in [
        ("certificate_file", Some(&arguments.certificate_file)),
        ("key_file", Some(&arguments.key_file)),
        ("passphrase_file", arguments.passphrase_file.as_ref()),
    ] {
        entry.extend(path.map(|it| (option.to_owned(), Value::from(&*it.to_string_lossy()))));
    }
    format!("[[{LIST}]]\n{}", to_toml(&entry))
}

/// Returns whether the gateway certificate in a `[[credential]]` section has an RSA key and, if it
/// has an ECDSA key, the curve size in bits.
fn key_type(entry: &Table) -> Option<(bool, Option<u16>)> {
    let info = CertificateInfo::new(entry.get("certificate")?.as_str()?.as_bytes(), &[]).ok()?;
    Some((info.is_rsa(), info.curve_bits()))
}
