//! `holdfast backup`: writes the file from which a gateway can be rebuilt, or prints one.

use super::credential::ca_key;
use super::{CONFIG_DEFAULT, crl, init};
use crate::cli::answer::{Answer, Exit, Fault, Outcome};
use crate::cli::backup::{Backup, Origin, passphrase};
use crate::cli::lists::Screen;
use crate::cli::render::escape;
use crate::cli::request::{member_addresses, status};
use crate::cli::settings::{as_map, fetch};
use crate::common::pki::{gateway_ca, write_private};
use crate::config::edit::{Editor, Entry, texts};
use crate::config::machine::Machine;
use crate::config::shared::Document;
use crate::config::{Config, now_unix_s};
use clap::Args;
use holdfast_api::{FailureCode, ProblemCode};
use holdfast_cluster::ChangeMetadata;
use holdfast_cluster::SettingMap;
use holdfast_member::without_passwords;
use holdfast_options::daemon::{credential, pool, targets};
use serde_json::json;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// The file names that mean standard output.
const STANDARD_OUTPUT: [&str; 4] = ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"];

#[derive(Debug, Args)]
pub(super) struct BackupArguments {
    /// The file to create. Only you can read it, and an existing file is not overwritten. Use `-`
    /// for standard output.
    file: PathBuf,
    /// Read the backup in FILE instead, and print its configuration as TOML, with all keys and
    /// passwords. This needs no daemon.
    #[arg(long, conflicts_with = "config")]
    pub(super) print: bool,
    /// Encrypt or decrypt the backup with the passphrase in this file. Use `-` for standard input.
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// This member's configuration file. The keys and the hooks are beside it.
    #[arg(long, value_name = "FILE", default_value = CONFIG_DEFAULT)]
    config: PathBuf,
}

/// Writes out the DNS servers that follow the machine, because another machine cannot know them.
fn update_dns(settings: &mut SettingMap, machine: &Machine) {
    for mut entry in Entry::all(settings, pool::SECTION) {
        let dns = entry.items(pool::DNS);
        let old: Vec<IpAddr> = dns.iter().filter_map(|it| it.as_str()?.parse().ok()).collect();
        let new = machine.follow_servers(&old);
        if new != old {
            entry.set(pool::DNS, texts(new));
            entry.store(settings);
        }
    }
}

/// Returns the names of the targets whose agents are connected or missed.
fn targets_with_agents(socket: &Path) -> Result<BTreeSet<String>, Fault> {
    let connected = super::target::targets(socket)?.into_iter().filter(|it| it.notice != "absent");
    let missed = status(socket)?.problems.into_iter().filter(|it| {
        matches!(
            it.known_code(),
            Some(ProblemCode::AgentNotConnected | ProblemCode::AgentPartlyConnected)
        )
    });
    Ok(connected.map(|it| it.name).chain(missed.map(|it| it.subject)).collect())
}

/// Writes a command's whole output. A failed write is an error here, because a truncated backup
/// must not pass for a good one.
fn write_output(screen: &mut Screen<'_>, content: &[u8], notes: Vec<String>) -> Outcome {
    screen.out.write_all(content).and_then(|()| screen.out.flush()).map_err(|error| {
        let what = format_args!("cannot write the backup to standard output: {error}");
        Fault::of(FailureCode::FileAccess, what, "discard the incomplete output, and try again")
    })?;

    Ok(Answer { text: String::new(), json: String::new(), notes, exit: Exit::Ok, refusal: None })
}

fn print(backup: &Backup, screen: &mut Screen<'_>) -> Outcome {
    let text = backup.to_toml();
    let notes = vec!["the output contains keys and passwords; only --json includes the saved files, such as the CA's key".to_owned()];
    if !screen.json {
        return write_output(screen, text.as_bytes(), notes);
    }

    let value = json!({ "origin": backup.origin, "files": backup.files, "configuration": *text });
    Ok(Answer { notes, ..Answer::new(String::new(), &value)? })
}

pub(super) fn run(socket: &Path, arguments: &BackupArguments, screen: &mut Screen<'_>) -> Outcome {
    let BackupArguments { file, passphrase_file, config, .. } = arguments;
    if arguments.print {
        return print(&Backup::load(file, passphrase_file.as_deref())?, screen);
    }

    let is_output = STANDARD_OUTPUT.iter().any(|it| file == Path::new(it));
    if is_output && screen.is_terminal {
        let what = "standard output is a terminal, and a backup contains all keys and passwords";
        return Err(Fault::usage(what, "redirect the output, or name a file"));
    }

    let passphrase = passphrase(passphrase_file.as_deref())?;
    let settings = fetch(socket, true)?;
    let is_timed = |within_s| !matches!(within_s, 0 | ChangeMetadata::UNTIL_CONFIRMED);
    if settings.revisions.iter().any(|it| is_timed(it.confirm_within_s)) {
        return Err(Fault::of(
            FailureCode::InProgress,
            "a configuration change awaits confirmation, and a restore would bring it back even after its rollback",
            "run `holdfast config confirm` or wait for the rollback, then try again",
        ));
    }
    let own = Document::load_own(config, 0).ok_or_else(|| {
        Fault::of(
            FailureCode::FileAccess,
            escape(&format!("cannot read the local sections of {}", config.display())),
            "run this command as root, and give this member's file with --config",
        )
    })?;
    let mut local = Editor::from(own.own_sections().clone());
    if local.has(targets::SECTION) {
        local.set(targets::SECTION, targets::EXPECTED, texts(targets_with_agents(socket)?));
    }
    let loaded = Config::load_own(config).ok();
    let past =
        loaded.iter().filter_map(|it| it.machine.outside()).flat_map(|it| it.past_addresses());
    let members = member_addresses(socket)?.into_iter().filter_map(|it| match it.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    });
    let mut backup = Backup {
        settings: without_passwords(&as_map(&settings)),
        local: local.sections().clone(),
        machines: members.chain(past).collect(),
        resolvers: init::resolvers(loaded.as_ref()),
        origin: Some(Origin {
            unix_s: now_unix_s(),
            revision: settings.revision,
            release: env!("HOLDFAST_VERSION").to_owned(),
        }),
        ..Backup::default()
    };
    loaded.iter().for_each(|it| update_dns(&mut backup.settings, &it.machine));
    let mut notes = Vec::new();
    let credential = Entry::stored(&backup.settings, credential::SECTION, gateway_ca::NAME);
    if let Some(chain) = credential.text(credential::CERTIFICATE)
        && gateway_ca::public_name(chain).is_some()
        && let Err(fault) =
            ca_key::lock(config).and_then(|_lock| ca_key::ensure(socket, config, chain))
    {
        notes.push(format!(
            "warning: a gateway from this backup cannot renew its certificate: {}; {}",
            fault.message, fault.next_action
        ));
    }
    match crl::saved_points(socket) {
        Ok(points) => backup.crls = points.into_iter().map(Into::into).collect(),
        Err(fault) => notes.push(format!(
            "warning: this backup lacks the CRLs from distribution points: {}; {}",
            fault.message, fault.next_action
        )),
    }
    backup.add_files(config)?;
    let content = backup.encode(passphrase.as_deref().map(String::as_str));
    let content =
        content.map_err(|error| Fault::failure(error, "check that 64 MiB of memory are free"))?;
    if is_output {
        return write_output(screen, &content, notes);
    }

    write_private(file, &content).map_err(|error| {
        Fault::of(
            FailureCode::FileAccess,
            error,
            "choose a new file in a writable directory; existing files are never overwritten",
        )
    })?;
    let advice = match passphrase {
        Some(_) => "It is encrypted, and cannot be restored without the passphrase.",
        None => {
            "It is not encrypted and contains all keys and password hashes, so store it safely."
        }
    };
    let value = json!({
        "file": file.to_string_lossy(), "revision": settings.revision,
        "encrypted": passphrase.is_some(), "files": Vec::from_iter(backup.files.keys()),
    });
    let text = escape(&format!("Wrote {}. {advice}", file.display()));
    Ok(Answer { notes, ..Answer::new(text, &value)? })
}
