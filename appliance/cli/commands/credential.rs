//! `holdfast credential`: renews or replaces the gateway's certificate on all members.

pub(super) mod ca_key;

use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::backup::Backup;
use crate::cli::bootstrap::{CERTIFICATE_FILE, PRIVATE_KEY_FILE};
use crate::cli::commands::CONFIG_DEFAULT;
use crate::cli::render::escape;
use crate::cli::request::cluster_status;
use crate::cli::settings::{
    ChangeOptions, change, entry_of, fetch, fetch_entry, find, put, single_setting, to_toml,
};
use crate::common::durable;
use crate::common::own_file;
use crate::common::pki::gateway_ca;
use crate::common::programs::examples;
use crate::config::files::{CERTIFICATE_BYTES_MAX, read_text};
use crate::config::shared::{Document, text_of};
use clap::{Args, Subcommand};
use holdfast_api::FailureCode;
use holdfast_api::Setting;
use holdfast_options::{daemon, stored};
use serde_json::json;
use std::path::{Path, PathBuf};
use time::OffsetDateTime;
use toml::{Table, Value};

const LIST: &str = "credential";
/// The time before the expiry from which a standby renews, because the owner may lack the key.
const STANDBY_RENEWAL_DAYS: i64 = 60;
pub(super) const IDENTITY: &str = "ike.local_id";
const USE_A_NAME: &str = "use the name of a [[credential]] in `holdfast config show`";

#[derive(Debug, Subcommand)]
pub(super) enum CredentialCommand {
    /// Renew the certificate that `holdfast init` created, on all members.
    ///
    /// Run this command as root on any full member. Without --new-ca, the name, the key and the CA
    /// stay the same, so tunnels stay up and client profiles remain valid.
    #[command(after_help = examples!["holdfast credential renew", "holdfast credential renew --new-ca"])]
    Renew {
        /// The name of the credential.
        #[arg(default_value = "gateway")]
        name: String,
        /// This member's configuration file. The CA's key, gateway-ca.key, is beside it.
        #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
        config: PathBuf,
        /// Also replace the key and the CA, for example after a theft. Tunnels stay up, but every
        /// device needs a new profile before its next login.
        #[arg(long)]
        new_ca: bool,
        /// Give the gateway another DNS name or public IPv4 address. It takes effect when each member restarts.
        #[arg(long, value_name = "NAME", requires = "new_ca", value_parser = super::init::choose::public_name)]
        public: Option<String>,
        /// Renew only in the certificate's last 90 days, or 60 on a standby. Otherwise only update this
        /// member's gateway-ca.key. The unit holdfast-renew.timer runs this every hour.
        #[arg(long, conflicts_with = "new_ca")]
        if_due: bool,
    },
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
    match command {
        CredentialCommand::Renew { name, config, if_due: true, .. } => {
            renew_if_due(socket, name, config)
        }
        CredentialCommand::Renew { name, config, new_ca, public, .. } => {
            renew(socket, name, config, *new_ca, public.as_deref())
        }
        CredentialCommand::Replace(arguments) => replace(socket, arguments),
    }
}

fn replace(socket: &Path, arguments: &ReplaceArguments) -> Outcome {
    let ReplaceArguments { name, unattended, trial, .. } = arguments;
    let settings = fetch(socket, false)?;
    match entry_of(&settings, LIST, name) {
        Ok(_) => {}
        Err(_) if *unattended => {
            let text = format!("There is no credential \"{}\"; nothing was changed.", escape(name));
            return Answer::new(text, &json!({ "changed": false }));
        }
        Err(fault) => return Err(Fault::usage(fault.message, USE_A_NAME)),
    }
    if *unattended && settings.revisions.iter().any(|it| it.confirm_within_s > 0) {
        return Err(Fault::of(
            FailureCode::InProgress,
            "a configuration change awaits confirmation, and replacing the credential would confirm it",
            "run `holdfast config confirm` or wait for the rollback, then try again",
        ));
    }
    let passphrase_file = arguments.passphrase_file.as_deref();
    let new = entry(name, &arguments.certificate_file, &arguments.key_file, passphrase_file)?;
    put(socket, settings.revision, LIST, name, new, trial)
}

/// Returns a `[[credential]]` with the content of these files. It is built as from a member's file,
/// so that a file which names the same certificate and key counts as unchanged.
pub(super) fn entry(
    name: &str,
    certificate: &Path,
    key: &Path,
    passphrase: Option<&Path>,
) -> Result<Table, Fault> {
    let mut entry = Table::from_iter([("name".to_owned(), Value::from(name))]);
    for (option, path) in [
        ("certificate_file", Some(certificate)),
        ("key_file", Some(key)),
        ("passphrase_file", passphrase),
    ] {
        entry.extend(path.map(|it| (option.to_owned(), Value::from(&*it.to_string_lossy()))));
    }
    let text = format!("[[{LIST}]]\n{}", to_toml(&entry));
    let document = Document::parse(&text, Path::new(".")).map_err(|problem| {
        Fault::failure(problem.what, "check the paths and permissions; nothing was changed")
    })?;
    let text = document.settings().get(&format!("{LIST}.{name}")).map(text_of).unwrap_or_default();
    Ok(toml::from_str(text).unwrap_or_default())
}

/// Returns the certificate if `holdfast init` has created it, and whether to renew it now. A renewal
/// would confirm a change that is on trial.
fn own_certificate(socket: &Path, name: &str) -> Result<Option<(String, bool)>, Fault> {
    let settings = find(socket, &[format!("{LIST}.{name}")])?;
    let entry = entry_of(&settings, LIST, name).unwrap_or_default();
    let is_on_trial = settings.revisions.iter().any(|it| it.confirm_within_s > 0);
    let chain = entry.get("certificate").and_then(Value::as_str);
    let chain = chain.filter(|it| gateway_ca::public_name(it).is_some());
    Ok(chain.map(|it| {
        (it.to_owned(), !is_on_trial && gateway_ca::is_due(it, OffsetDateTime::now_utc()))
    }))
}

fn renew_if_due(socket: &Path, name: &str, config: &Path) -> Outcome {
    let mut answer =
        Answer::new("No renewal is due on this member.".to_owned(), &json!({ "changed": false }))?;
    let cluster = cluster_status(socket)?;
    if cluster.members.iter().any(|it| it.this && it.witness) {
        return Ok(answer);
    }
    let lock = ca_key::lock(config)?;
    let Some((chain, is_due)) = own_certificate(socket, name)? else { return Ok(answer) };
    // A standby's wrong clock goes unnoticed, so a standby acts only on a certificate that it finds valid.
    let left = gateway_ca::days_left(&chain, OffsetDateTime::now_utc());
    let is_overdue = left.is_some_and(|it| it < STANDBY_RENEWAL_DAYS);
    if is_due && (is_overdue || cluster.leader == Some(cluster.member)) {
        drop(lock);
        return renew(socket, name, config, false, None);
    }
    answer.notes.extend(ca_key::ensure(socket, config, &chain).err().map(|it| it.message));
    Ok(answer)
}

/// Renews an old certificate that `backup` has brought back into a running cluster, and returns a
/// note. If it were renewed beforehand, it would pass for newer than a certificate that replaced it.
pub(super) fn renew_restored(
    socket: &Path,
    mut backup: Backup,
    options: &ChangeOptions,
) -> Option<String> {
    let (running, _) = own_certificate(socket, "gateway").ok()?.filter(|(_, is_due)| *is_due)?;
    let before = backup.settings.get(gateway_ca::SETTING)?.clone();
    stored::find(text_of(&before), daemon::credential::CERTIFICATE)
        .filter(|it| it.strings() == [running.as_str()])?;

    let note = backup.renew_certificate(None)?;
    let text = text_of(backup.settings.get(gateway_ca::SETTING)?).to_owned();
    let request = single_setting(None, gateway_ca::SETTING.to_owned(), Some(text));
    Some(match change(socket, request, options, "renew the restored certificate") {
        Ok(_) => note,
        Err(fault) => format!(
            "the restored certificate needs renewal: {}; {}",
            fault.message, fault.next_action
        ),
    })
}

fn renew(socket: &Path, name: &str, config: &Path, new_ca: bool, public: Option<&str>) -> Outcome {
    let _lock = ca_key::lock(config)?;
    let settings = fetch_entry(socket, LIST, name)?;
    let mut entry =
        entry_of(&settings, LIST, name).map_err(|fault| Fault::usage(fault.message, USE_A_NAME))?;
    let old = entry.get("certificate").and_then(Value::as_str).unwrap_or_default();
    if new_ca {
        return replace_ca(socket, settings.revision, name, config, old, public);
    }
    ca_key::ensure(socket, config, old)?;
    let key_file = config.with_file_name(gateway_ca::KEY_FILE);
    let chain = gateway_ca::renew(old, &key_file, OffsetDateTime::now_utc()).map_err(|error| {
        Fault::failure(
            escape(&format!("cannot renew the certificate: {error}")),
            "install a certificate from another CA with `holdfast credential replace`",
        )
    })?;
    // The first member's configuration names this file, so `config apply` would bring its
    // certificate back. It is written first, so that the daemon sees it agree with the change.
    let file = config.with_file_name(CERTIFICATE_FILE);
    if read_text(&file, CERTIFICATE_BYTES_MAX).is_ok_and(|it| gateway_ca::have_same_key(&it, old)) {
        write(&file, &chain)?;
    }
    entry.insert("certificate".to_owned(), chain.into());
    let mut answer = put(socket, settings.revision, LIST, name, entry, &ChangeOptions::default())?;
    let days = gateway_ca::CERTIFICATE_DAYS;
    answer.text +=
        &format!("\nThe new certificate is valid for {days} days. Clients need no change.");
    Ok(answer)
}

/// Replaces the chain `old`, its key and its CA. The files are written first, so that the cluster
/// never uses a CA whose key is not on disk. An interrupted run can be repeated, because it needs
/// none of the previous keys.
fn replace_ca(
    socket: &Path,
    read: u64,
    name: &str,
    config: &Path,
    old: &str,
    public: Option<&str>,
) -> Outcome {
    let previous = gateway_ca::public_name(old).ok_or_else(|| {
        Fault::failure(
            "the certificate in use was not created by `holdfast init`",
            "get a new key and certificate from your CA, and run `holdfast credential replace`",
        )
    })?;
    let public = public.unwrap_or(&previous);
    let new = gateway_ca::create(public, OffsetDateTime::now_utc())
        .map_err(|error| Fault::failure(error, "nothing was changed; try again"))?;
    let [ca_file, key_file, file] = [gateway_ca::KEY_FILE, PRIVATE_KEY_FILE, CERTIFICATE_FILE]
        .map(|it| config.with_file_name(it));
    if let Some(ca_key) = &new.ca_key {
        write(&ca_file, ca_key)?;
    }
    // The name is compared, because an interrupted run leaves a certificate for another key.
    let has_files = read_text(&file, CERTIFICATE_BYTES_MAX).is_ok_and(|it| {
        gateway_ca::public_name(&it).is_some_and(|it| it == public || it == previous)
    });
    let install = || -> Outcome {
        let credential = if has_files {
            write(&key_file, &new.key)?;
            write(&file, &new.chain)?;
            entry(name, &file, &key_file, None)?
        } else {
            [("name", name), ("certificate", new.chain.as_str()), ("key", new.key.as_str())]
                .into_iter()
                .map(|(option, text)| (option.to_owned(), Value::from(text)))
                .collect()
        };
        let note = format!("{LIST}.{name}");
        let mut request = single_setting(Some(read), note.clone(), Some(to_toml(&credential)));
        if public != previous {
            let identities = find(socket, &[IDENTITY.to_owned()])?;
            let text = crate::cli::settings::text_of(&identities, "ike", "local_id")?
                .replace(&format!("\"{previous}\""), &format!("\"{public}\""));
            // The file's identity must fit the certificate that the file names.
            let line = format!("local_id=\"{previous}\"");
            own_file::edit(config, |it| (has_files && it == line).then(|| text.clone())).map_err(
                |error| {
                    Fault::failure(format_args!("cannot edit {}: {error}", config.display()), "")
                },
            )?;
            request.settings.push(Setting { name: IDENTITY.to_owned(), rank: 0, text: Some(text) });
        }
        change(socket, request, &ChangeOptions::default(), &note)
    };
    let mut answer = install().map_err(|fault| Fault {
        next_action:
            "the previous key may still be in use; correct the problem and repeat this command"
                .to_owned(),
        ..fault
    })?;
    answer.text += &format!(
        "\nThe gateway has a new key and a new CA. Within an hour, holdfast-renew.timer copies {} to the other full members.\n\
         Generate all profiles again with `holdfast client profile`, and remove the previous CA from every device.\n\
         Then write a new backup.",
        ca_file.display()
    );
    if public != previous {
        answer.text += "\nRestart each member, so that it uses the new name.";
    }
    if !has_files {
        answer.notes.push(
            "warning: gateway.key on the member that ran `holdfast init` is still the previous key, and `holdfast config apply --force` with that member's file would bring it back"
                .to_owned(),
        );
    }
    Ok(answer)
}

fn write(file: &Path, text: &str) -> Result<(), Fault> {
    durable::replace(file, &file.with_extension("new"), text.as_bytes(), 0o600).map_err(|error| {
        Fault::of(
            FailureCode::FileAccess,
            format_args!("cannot write {}: {error}", file.display()),
            "run this command as root",
        )
    })
}
