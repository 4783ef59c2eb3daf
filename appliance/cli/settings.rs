//! Commands that show, compare and change the cluster-wide configuration.

use super::answer::{Answer, Exit, Fault};
use super::files::unsound;
use super::lists::{Screen, View};
use super::render::{self, Width, clean};
use super::request::{Member, misunderstood};
use crate::cli::commands::config::crls;
use crate::cli::commands::connection::key::{self, KeyArguments};
use crate::common::pki::write_private;
use crate::common::plural::counted;
use crate::common::programs::examples;
use crate::config::files::{self, CONFIG_BYTES_MAX, SECRET_BYTES_MAX};
use crate::config::shared::{self, Document};
use clap::{Args, Subcommand};
use holdfast_api::{
    ChangeSettings, ConfirmSettings, DialsRequest, Done, RefusalsRequest, RequestKind,
    ResponseKind, SaListRequest, Setting, SettingChangeKind, Settings, SettingsPlan,
    SettingsRequest, StartConnection,
};
use holdfast_cluster::SettingMap;
use holdfast_crypto::SecretBytes;
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use toml::{Table, Value};
use zeroize::Zeroizing;

/// The maximum value of `--confirm-within` and other durations. An operator who has not confirmed a
/// change within a day never will.
const TRIAL_S_MAX: u64 = 24 * 3_600;

#[derive(Debug, Subcommand)]
pub(super) enum SharedCommand {
    /// Print the cluster-wide configuration as TOML.
    ///
    /// Keys and passwords are replaced by digests. You can edit the output and pass it to
    /// `holdfast config apply`. In a pipe or a file, renamed options keep their released names, so
    /// that existing scripts keep working.
    #[command(after_help = examples!["holdfast config show > new.toml"])]
    Show {
        /// Print renamed options under their new names, as on a terminal.
        #[arg(long)]
        new_names: bool,
    },
    /// Show what applying a file would change, and which SAs it would close.
    ///
    /// The exit code is 5 if the file differs from the running configuration.
    #[command(after_help = examples!["holdfast config diff new.toml"])]
    Diff {
        /// A member's configuration file, or edited output of `holdfast config show`. Use `-` for
        /// standard input.
        file: PathBuf,
    },
    /// Replace the cluster-wide configuration with the contents of a file.
    ///
    /// Run this command on any member. The change is atomic: if a running member cannot use the new
    /// configuration, nothing changes. Entries that are missing from the file are removed.
    #[command(after_help = examples![
        "holdfast config apply new.toml",
        "# Roll back automatically unless the change is confirmed within five minutes",
        "holdfast config apply new.toml --confirm-within 5m",
    ])]
    Apply(ApplyArguments),
    /// Apply the edits in this member's configuration file, and reload its certificates.
    ///
    /// The effect is the same as that of SIGHUP, but the command waits for the result. Edits to
    /// cluster-wide sections apply to all members.
    #[command(after_help = examples!["holdfast config reload"])]
    Reload,
    /// Confirm a change that was made with --confirm-within, so that it is not rolled back.
    #[command(after_help = examples!["holdfast config confirm"])]
    Confirm,
    /// Restore an earlier revision of the cluster-wide configuration.
    #[command(after_help = examples!["holdfast config rollback", "holdfast config rollback 12"])]
    Rollback {
        /// The revision number, as shown by `holdfast config log`. The default is the previous
        /// revision.
        #[arg(value_name = "REVISION")]
        revision: Option<u64>,
        #[command(flatten)]
        trial: Trial,
    },
    /// List the recent configuration revisions, newest first.
    #[command(after_help = examples!["holdfast config log"])]
    Log,
    /// Back up the cluster-wide configuration to a file, including all keys and passwords.
    ///
    /// Restore the backup with `holdfast config apply`, or with the --from option of
    /// `holdfast cluster new`. Renamed options keep their released names, so that an older release
    /// can restore the backup too.
    #[command(after_help = examples!["holdfast config export backup.toml"])]
    Export {
        /// The file to create. Only you can read it, and an existing file is not overwritten.
        file: PathBuf,
        /// Write renamed options under their new names, which older releases cannot read.
        #[arg(long)]
        new_names: bool,
    },
}

#[derive(Debug, Args)]
pub(super) struct ApplyArguments {
    /// A member's configuration file, or edited output of `holdfast config show`. Use `-` for
    /// standard input.
    file: PathBuf,
    #[command(flatten)]
    trial: Trial,
}

/// How a change is made.
#[derive(Debug, Clone, Args)]
pub(super) struct Trial {
    /// Roll the change back unless `holdfast config confirm` is run within this time, such as 90s,
    /// 5m or 1h.
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    confirm_within: Option<u32>,
    /// A comment to show with this change in `holdfast config log`.
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(super) enum ConnectionCommand {
    /// List the connections with their state, connected peers and last failure.
    ///
    /// Only the owner knows the failures and the time of the next attempt to initiate a tunnel.
    #[command(after_help = examples!["holdfast connection list", "holdfast connection list --where up=no"])]
    List(View),
    /// Add or update a connection that uses a pre-shared key. Omitted options keep their values.
    #[command(after_help = examples![
        "holdfast connection add branch --remote-ts 10.78.0.0/16 --psk-file branch.psk \\",
        "  --remote-id branch.example.org --set dpd_interval_s=10",
    ])]
    Add(ConnectionArguments),
    /// Rotate a connection's pre-shared key without an outage.
    ///
    /// The previous key stays valid until you run the command with --forget-previous. Established
    /// tunnels stay up.
    #[command(after_help = examples![
        "holdfast connection key road --psk-file new.psk",
        "# Once all peers use the new key",
        "holdfast connection key road --forget-previous",
    ])]
    Key(KeyArguments),
    /// Initiate a connection's tunnel now.
    ///
    /// Run this command on the owner. It waits up to 20 seconds for the tunnel to come up or for
    /// the peer to refuse.
    #[command(after_help = examples!["holdfast connection start branch"])]
    Start {
        /// The connection's name.
        name: String,
    },
    /// Remove a connection and close its SAs.
    #[command(after_help = examples!["holdfast connection remove branch"])]
    Remove {
        /// The connection's name.
        name: String,
        #[command(flatten)]
        trial: Trial,
    },
}

#[derive(Debug, Args)]
pub(super) struct ConnectionArguments {
    /// The connection's name.
    name: String,
    /// The remote traffic selector: the peer's network inside the tunnel, such as 10.78.0.0/16. May
    /// be repeated.
    #[arg(long, value_name = "NETWORK", required = true)]
    remote_ts: Vec<String>,
    /// Accept only peers with this IKE identity.
    #[arg(long, value_name = "ID")]
    remote_id: Option<String>,
    /// The file that contains the pre-shared key. Use `-` for standard input.
    #[arg(long, value_name = "FILE")]
    psk_file: PathBuf,
    /// Set any other `[[connection]]` option, such as `esn=never` or `dpd_interval_s=0`. May be
    /// repeated.
    #[arg(long = "set", value_name = "OPTION=VALUE")]
    others: Vec<String>,
    #[command(flatten)]
    trial: Trial,
}

#[derive(Debug, Args)]
pub(super) struct NewTarget {
    /// The target's name.
    name: String,
    /// The target's IP address on the inside network.
    address: std::net::IpAddr,
    /// The target's share of new flows, from 1 to 100. A new target has weight 1 by default.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100))]
    weight: Option<u32>,
    /// Set any other `[[target]]` option, such as `delivery=gue`. May be repeated.
    #[arg(long = "set", value_name = "OPTION=VALUE")]
    others: Vec<String>,
}

/// Parses a duration such as `90`, `90s`, `5m` or `1h` into seconds.
pub(super) fn seconds(text: &str) -> Result<u32, String> {
    let (number, unit) = match text.char_indices().last() {
        Some((at, 's')) => (&text[..at], 1),
        Some((at, 'm')) => (&text[..at], 60),
        Some((at, 'h')) => (&text[..at], 3_600),
        _ => (text, 1),
    };
    let seconds = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
    let seconds = seconds.filter(|seconds| (1..=TRIAL_S_MAX).contains(seconds));
    let seconds = seconds.and_then(|seconds| u32::try_from(seconds).ok());
    seconds.ok_or_else(|| "expected a duration from 1s to 24h, such as 90s, 5m or 1h".to_owned())
}

/// Runs a `holdfast config` subcommand on the cluster-wide configuration.
pub(super) fn run(socket: &Path, command: SharedCommand, width: Width) -> Result<Answer, Fault> {
    match command {
        SharedCommand::Show { new_names } => show(socket, new_names || width != Width::Any),
        SharedCommand::Log => log(socket, width),
        SharedCommand::Export { file, new_names } => export(socket, &file, new_names),
        SharedCommand::Diff { file } => {
            let wished = read_desired_config(&file)?;
            let plan = planned(socket, whole(&wished))?;
            let notes = crls::warnings_for(socket, &wished);
            let exit = if plan.changes.is_empty() { Exit::Ok } else { Exit::Different };
            Ok(Answer { notes, exit, ..Answer::new(told(&plan), &plan)? })
        }
        SharedCommand::Apply(ApplyArguments { file, trial }) => {
            let wished = read_desired_config(&file)?;
            let notes = crls::warnings_for(socket, &wished);
            Ok(Answer { notes, ..change(socket, whole(&wished), &trial, "apply")? })
        }
        SharedCommand::Reload => crate::cli::commands::config::reload::run(socket),
        SharedCommand::Confirm => {
            let done = order(socket, RequestKind::ConfirmSettings(ConfirmSettings {}))?;
            Answer::new(clean(&done.text), &done)
        }
        SharedCommand::Rollback { revision, trial } => {
            let before = fetch(socket, false)?;
            let revision = revision.unwrap_or(before.revision.saturating_sub(1));
            let wish = ChangeSettings { back_to: Some(revision), ..ChangeSettings::default() };
            let answer = change(socket, wish, &trial, &format!("rollback to revision {revision}"))?;
            Ok(Answer { notes: crls::warnings_since(socket, &as_map(&before)), ..answer })
        }
    }
}

/// Runs a `holdfast connection` subcommand.
pub(super) fn connection(
    socket: &Path,
    command: ConnectionCommand,
    width: Width,
    screen: &mut Screen<'_>,
) -> Result<Answer, Fault> {
    match command {
        ConnectionCommand::Key(arguments) => key::run(socket, &arguments),
        ConnectionCommand::List(view) => view.show(screen, || connections(socket, &view, width)),
        ConnectionCommand::Start { name } => {
            let start = RequestKind::StartConnection(StartConnection { name });
            super::request::member(socket, start, width)
        }
        ConnectionCommand::Remove { name, trial } => remove(socket, ("connection", &name), &trial),
        ConnectionCommand::Add(arguments) => {
            let key = read_key(&arguments.psk_file)?;
            let present = present(socket, "connection", &arguments.name)?;
            let mut entry = key::with_key(present, &shared::to_hex(&key));
            entry.insert("remote_ts".to_owned(), arguments.remote_ts.clone().into());
            if let Some(id) = &arguments.remote_id {
                entry.insert("remote_id".to_owned(), id.clone().into());
            }
            set_others("connection", &mut entry, &arguments.others)?;
            put(socket, ("connection", &arguments.name), entry, &arguments.trial)
        }
    }
}

/// Adds or updates a target.
pub(super) fn add_target(socket: &Path, target: &NewTarget) -> Result<Answer, Fault> {
    let mut entry = present(socket, "target", &target.name)?;
    entry.insert("address".to_owned(), target.address.to_string().into());
    if let Some(weight) = target.weight {
        entry.insert("weight".to_owned(), i64::from(weight).into());
    }
    set_others("target", &mut entry, &target.others)?;
    put(socket, ("target", &target.name), entry, &Trial::none())
}

/// Returns the current options of an entry, or a table with only the name if the entry does not
/// exist.
fn present(socket: &Path, list: &str, name: &str) -> Result<Table, Fault> {
    let named = Table::from_iter([("name".to_owned(), Value::from(name))]);
    Ok(entry_of(&fetch(socket, false)?, list, name).unwrap_or(named))
}

/// Removes a target.
pub(super) fn remove_target(socket: &Path, name: &str) -> Result<Answer, Fault> {
    remove(socket, ("target", name), &Trial::none())
}

/// Sets a target's load-balancing weight.
pub(super) fn weigh_target(socket: &Path, name: &str, weight: u32) -> Result<Answer, Fault> {
    let mut entry = entry_of(&fetch(socket, false)?, "target", name)?;
    entry.insert("weight".to_owned(), i64::from(weight).into());
    put(socket, ("target", name), entry, &Trial::none())
}

impl Trial {
    const fn none() -> Self {
        Self { confirm_within: None, note: None }
    }
}

fn set_others(list: &str, entry: &mut Table, others: &[String]) -> Result<(), Fault> {
    let mut options = Vec::new();
    for other in others {
        let usage = || Fault {
            exit: Exit::Usage,
            message: format!("--set {other}: expected OPTION=VALUE"),
            next_action: "see docs/options.md for the list of options".to_owned(),
        };
        let (key, value) = other.split_once('=').ok_or_else(usage)?;
        if key.contains("psk") || key.contains("password") {
            return Err(Fault {
                exit: Exit::Usage,
                message: "--set does not accept keys or passwords, because other users of this machine can see the command line".to_owned(),
                next_action: "put the key in a file and use --psk-file".to_owned(),
            });
        }
        if key.trim() == "name" {
            return Err(Fault {
                exit: Exit::Usage,
                message: "--set cannot change the name".to_owned(),
                next_action: "give the name as the first argument after `add`".to_owned(),
            });
        }
        // Parse the value as TOML (a number, a list and so on), and fall back to a plain string.
        let parsed: Result<Table, _> = toml::from_str(&format!("value = {value}"));
        let value = parsed.ok().and_then(|mut table| table.remove("value"));
        let value = value.unwrap_or_else(|| Value::from(other[key.len() + 1..].to_owned()));
        options.push((key.trim().to_owned(), value));
    }
    shared::set_options(list, entry, options).map_err(|message| Fault {
        exit: Exit::Usage,
        message,
        next_action: "give each option only once with --set".to_owned(),
    })
}

/// Adds or replaces one named entry, such as a connection or a target.
pub(super) fn put(
    socket: &Path,
    (list, name): (&str, &str),
    entry: Table,
    trial: &Trial,
) -> Result<Answer, Fault> {
    let name = format!("{list}.{name}");
    let wish = one(name.clone(), Some(written(&entry)?));
    change(socket, wish, trial, &name)
}

/// Returns whether the running configuration already contains exactly this entry.
pub(super) fn is_in_force(
    socket: &Path,
    (list, name): (&str, &str),
    entry: &Table,
) -> Result<bool, Fault> {
    let wish = one(format!("{list}.{name}"), Some(written(entry)?));
    Ok(planned(socket, wish)?.changes.is_empty())
}

pub(super) fn written(entry: &Table) -> Result<String, Fault> {
    toml::to_string(entry).map_err(|error| {
        Fault::failure(format_args!("cannot format the entry as TOML: {error}"), "")
    })
}

pub(super) fn remove(
    socket: &Path,
    (list, name): (&str, &str),
    trial: &Trial,
) -> Result<Answer, Fault> {
    text_of(&fetch(socket, false)?, list, name)?;
    let name = format!("{list}.{name}");
    change(socket, one(name.clone(), None), trial, &format!("remove {name}"))
}

pub(super) fn one(name: String, text: Option<String>) -> ChangeSettings {
    let settings = vec![Setting { name, rank: 0, text }];
    ChangeSettings { settings, ..ChangeSettings::default() }
}

/// Returns an entry's options, with digests in place of its keys. Fails if the entry does not
/// exist.
pub(super) fn entry_of(settings: &Settings, list: &str, name: &str) -> Result<Table, Fault> {
    toml::from_str(text_of(settings, list, name)?).map_err(|_| misunderstood())
}

/// Returns an entry's TOML text. Fails if the entry does not exist.
pub(super) fn text_of<'s>(
    settings: &'s Settings,
    list: &str,
    name: &str,
) -> Result<&'s str, Fault> {
    let prefix = format!("{list}.");
    let entries =
        || settings.settings.iter().filter_map(|it| Some((it.name.strip_prefix(&prefix)?, it)));
    let found = entries().find(|(found, _)| *found == name);
    found.and_then(|(_, setting)| setting.text.as_deref()).ok_or_else(|| {
        let names: Vec<&str> = entries().map(|(name, _)| name).collect();
        let next_action = if names.is_empty() {
            format!("no {list} is configured; add one with `holdfast {list} add`")
        } else {
            format!("use one of the configured names: {}", clean(&names.join(", ")))
        };
        Fault { exit: Exit::Usage, message: format!("there is no {list} {name:?}"), next_action }
    })
}

/// Reads a key or a password from a file or, for `-`, from standard input.
pub(super) fn read_octets(file: &Path) -> Result<Zeroizing<Vec<u8>>, Fault> {
    read_input(file, SECRET_BYTES_MAX)
}

fn read_input(file: &Path, max_bytes: u64) -> Result<Zeroizing<Vec<u8>>, Fault> {
    let read = if file == Path::new("-") {
        files::read_stream(std::io::stdin(), max_bytes)
    } else {
        files::read(file, max_bytes)
    };
    read.map_err(|error| {
        Fault::failure(
            format_args!("cannot read {}: {error}", file.display()),
            "check the path and its permissions",
        )
    })
}

/// Reads a pre-shared key from a file or standard input, and rejects an empty key.
pub(super) fn read_key(file: &Path) -> Result<Zeroizing<Vec<u8>>, Fault> {
    let octets = read_octets(file)?;
    if octets.trim_ascii().is_empty() {
        let what = format_args!("the key file {} is empty", file.display());
        return Err(Fault::failure(
            what,
            "put the pre-shared key in the file; nothing was changed",
        ));
    }
    Ok(octets)
}

/// Reads the desired configuration from a file or standard input, and runs the checks that need no
/// daemon.
fn read_desired_config(file: &Path) -> Result<SettingMap, Fault> {
    if file != Path::new("-") {
        return Document::load_proposed(file).map_err(|error| unsound(&error));
    }
    let octets = read_input(file, CONFIG_BYTES_MAX)?;
    let text = std::str::from_utf8(&octets)
        .map_err(|_| Fault::failure("standard input is not UTF-8", "save the text as UTF-8"))?;
    Document::parse_proposed(text, Path::new(".")).map_err(|problems| {
        let lines: Vec<_> = problems.iter().map(|problem| format!("-:{problem}")).collect();
        Fault::failure(lines.join("\n"), "fix these errors and try again; nothing was changed")
    })
}

fn whole(settings: &SettingMap) -> ChangeSettings {
    let setting = |(name, setting): (&String, &holdfast_cluster::Setting)| Setting {
        name: name.clone(),
        rank: setting.rank(),
        text: Some(shared::text_of(setting).to_owned()),
    };
    let settings = settings.iter().map(setting).collect();
    ChangeSettings { settings, whole: true, ..ChangeSettings::default() }
}

pub(super) fn fetch(socket: &Path, with_keys: bool) -> Result<Settings, Fault> {
    let request = RequestKind::Settings(SettingsRequest { with_keys });
    match Member::connect(socket)?.ask(request)? {
        ResponseKind::Settings(settings) => Ok(*settings),
        _ => Err(misunderstood()),
    }
}

pub(super) fn order(socket: &Path, kind: RequestKind) -> Result<Done, Fault> {
    match Member::connect_for_change(socket)?.ask(kind)? {
        ResponseKind::Done(done) => Ok(done),
        _ => Err(misunderstood()),
    }
}

fn planned(socket: &Path, wish: ChangeSettings) -> Result<SettingsPlan, Fault> {
    let wish = RequestKind::ChangeSettings(ChangeSettings { plan: true, ..wish });
    match Member::connect_for_change(socket)?.ask(wish)? {
        ResponseKind::SettingsPlan(plan) => Ok(plan),
        _ => Err(misunderstood()),
    }
}

/// Applies a change, and returns a description of its effects.
pub(super) fn change(
    socket: &Path,
    wish: ChangeSettings,
    trial: &Trial,
    note: &str,
) -> Result<Answer, Fault> {
    let plan = planned(socket, wish.clone())?;
    let changed = !plan.changes.is_empty();
    let mut text = told(&plan);
    let (mut revision, mut outcome) = (plan.revision, String::new());
    if changed {
        let within_s = trial.confirm_within.unwrap_or(0);
        let note = trial.note.clone().unwrap_or_else(|| note.to_owned());
        let wish = ChangeSettings { note, confirm_within_s: within_s, ..wish };
        let done = order(socket, RequestKind::ChangeSettings(wish))?;
        revision = done.operation;
        let _infallible = write!(text, "\n{}", clean(&done.text));
        outcome = done.text;
        if within_s > 0 {
            let within = render::duration(u64::from(within_s) * 1_000);
            let _infallible = write!(
                text,
                "\nThe change will be rolled back in {within} unless you run `holdfast config confirm` or make a change without --confirm-within."
            );
        }
    } else if fetch(socket, false)?.revisions.iter().any(|it| it.confirm_within_s > 0) {
        // Otherwise an operator who repeats a change would believe that it stays.
        let _infallible = write!(
            text,
            "\nRevision {revision} is still on trial and will be rolled back automatically; this command has neither confirmed it nor extended its deadline. Run `holdfast config confirm` to keep it."
        );
    }
    let value =
        json!({ "changed": changed, "revision": revision, "plan": plan, "outcome": outcome });
    Answer::new(text, &value)
}

/// Formats a plan with one line per changed setting and per connection that loses SAs.
fn told(plan: &SettingsPlan) -> String {
    if plan.changes.is_empty() {
        return format!("No changes: the configuration is the same as revision {}.", plan.revision);
    }
    let mut text = String::new();
    for change in &plan.changes {
        let sign = match SettingChangeKind::try_from(change.kind) {
            Ok(SettingChangeKind::Added) => '+',
            Ok(SettingChangeKind::Removed) => '-',
            Ok(SettingChangeKind::Changed) | Err(_) => '~',
        };
        let section = change.name.split('.').next().unwrap_or_default();
        let later = plan.at_next_start.iter().any(|name| *name == format!("[{section}]"));
        let when = match (later, section) {
            (true, _) => "takes effect when each member restarts",
            (_, "connection") if sign == '~' => {
                "takes effect now, and for connected peers when they next rekey or reconnect"
            }
            _ => "takes effect now",
        };
        let _infallible =
            writeln!(text, "{sign} {}: {when}", clean(&shared::shown_name(&change.name)));
    }
    for end in &plan.ends {
        let name = clean(&end.connection);
        let what = match (end.ike_sas, end.child_sas) {
            (0, children) => counted(children, "Child SA"),
            (peers, _) => counted(peers, "peer"),
        };
        let _infallible = writeln!(text, "! {what} of connection {name} will be disconnected");
    }
    if plan.ends.is_empty() {
        text.push_str("No SAs will be closed.\n");
    }
    text.trim_end().to_owned()
}

fn show(socket: &Path, new_names: bool) -> Result<Answer, Fault> {
    let settings = fetch(socket, false)?;
    let mut answer = Answer::new(as_file(&settings, new_names).to_string(), &settings)?;
    answer.notes.push(if settings.revision == 0 {
        "there is no cluster-wide configuration yet; showing this member's local file".to_owned()
    } else {
        format!(
            "showing revision {} of the cluster-wide configuration; this member is using revision {}",
            settings.revision, settings.used_revision
        )
    });
    if !settings.problem.is_empty() {
        answer
            .notes
            .push(format!("this member cannot use this revision: {}", clean(&settings.problem)));
        answer = answer.ending(Exit::Degraded);
    }
    Ok(answer)
}

fn as_file(settings: &Settings, new_names: bool) -> Zeroizing<String> {
    let render = if new_names { shared::render } else { shared::render_as_stored };
    render(&as_map(settings))
}

/// Converts the daemon's response into a map from setting names to settings.
pub(super) fn as_map(settings: &Settings) -> SettingMap {
    let entries = settings.settings.iter().filter_map(|setting| {
        let text = SecretBytes::new(setting.text.clone()?.into_bytes());
        Some((setting.name.clone(), holdfast_cluster::Setting::new(setting.rank, text)))
    });
    entries.collect()
}

fn log(socket: &Path, width: Width) -> Result<Answer, Fault> {
    let settings = fetch(socket, false)?;
    Answer::new(render::revisions(&settings, width), &settings.revisions)
}

fn export(socket: &Path, file: &Path, new_names: bool) -> Result<Answer, Fault> {
    let settings = fetch(socket, true)?;
    let text = as_file(&settings, new_names);
    write_private(file, text.as_bytes()).map_err(|error| {
        Fault::failure(
            error,
            "choose a new file in a writable directory; existing files are never overwritten",
        )
    })?;
    let text = format!(
        "Wrote {}. The file contains all keys and passwords, so store it safely.\nRestore it with `holdfast config apply`, in this cluster or a new cluster.",
        file.display()
    );
    Answer::new(text, &json!({ "file": file, "revision": settings.revision }))
}

/// A configured connection and its state, as one row of `holdfast connection list`.
#[derive(Debug, Default, serde::Serialize)]
pub(super) struct ConnectionRow {
    pub(super) name: String,
    pub(super) up: bool,
    pub(super) peers: u64,
    pub(super) child_sas: u64,
    /// True if the previous pre-shared key is still accepted.
    pub(super) former_key: bool,
    /// The connection's `start` option, which says when the cluster initiates the tunnel. It is
    /// empty on a member that is not the owner, and if no peer address is configured.
    pub(super) start: String,
    /// The time at which the current initiation started, or 0 if none is in progress.
    pub(super) dialling_since_unix_ms: u64,
    /// The time of the next attempt to initiate, or 0 if the tunnel is up or no attempt is
    /// scheduled.
    pub(super) next_attempt_unix_ms: u64,
    /// The latest reason why a peer was refused or refused us. Only the owner knows it.
    pub(super) last_refusal: String,
}

fn connections(socket: &Path, view: &View, width: Width) -> Result<Answer, Fault> {
    let settings = fetch(socket, false)?;
    let mut rows: BTreeMap<(u64, String), ConnectionRow> = BTreeMap::new();
    for setting in &settings.settings {
        if let Some(name) = setting.name.strip_prefix("connection.") {
            let mut lines = setting.text.iter().flat_map(|text| text.lines());
            let former_key = lines.any(|line| line.starts_with("former_psk"));
            let name = name.to_owned();
            let row = ConnectionRow { name, former_key, ..ConnectionRow::default() };
            rows.insert((setting.rank, row.name.clone()), row);
        }
    }
    let mut row_of = |name: &str, change: &dyn Fn(&mut ConnectionRow)| {
        rows.values_mut().filter(|row| row.name == name).for_each(change);
    };
    let sas = super::request::call(socket, RequestKind::SaList(SaListRequest::default()))?;
    let ResponseKind::SaList(sas) = sas else { return Err(misunderstood()) };
    for sa in &sas.ike_sas {
        row_of(&sa.connection, &|row| (row.up, row.peers) = (true, row.peers + 1));
    }
    for sa in &sas.child_sas {
        row_of(&sa.connection, &|row| row.child_sas += 1);
    }
    let refused = Member::connect(socket)?.ask(RequestKind::Refusals(RefusalsRequest {}))?;
    let ResponseKind::Refusals(refused) = refused else { return Err(misunderstood()) };
    // The list starts with the most recent refusal. Iterate in reverse, so that it wins.
    for refused in refused.refusals.iter().rev() {
        for name in refused.connection.split(", ") {
            let why = format!("{}: {}", refused.peer, refused.reason.replace('_', " "));
            row_of(name, &|row| row.last_refusal.clone_from(&why));
        }
    }
    // Ignore errors, because a daemon of an earlier release does not initiate tunnels.
    if let Ok(ResponseKind::Dials(dials)) =
        Member::connect(socket)?.ask(RequestKind::Dials(DialsRequest {}))
    {
        for dial in &dials.dials {
            row_of(&dial.connection, &|row| {
                row.start.clone_from(&dial.start);
                if dial.state == "dialling" {
                    row.dialling_since_unix_ms = dial.since_unix_ms;
                }
                row.next_attempt_unix_ms = dial.next_attempt_unix_ms;
                if !dial.last_refusal.is_empty() {
                    row.last_refusal =
                        format!("{}: {}", dial.address, dial.last_refusal.replace('_', " "));
                }
            });
        }
    }
    let mut rows: Vec<ConnectionRow> = rows.into_values().collect();
    let picked = view.pick_rows(&mut rows, "connection");
    let answer = Answer::new(render::connections(&rows, width), &json!({ "connections": rows }))?;
    Ok(picked.complete(answer))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::{EndingSas, SettingChange};

    #[test]
    fn durations_are_parsed_with_units_and_limited_to_a_day() {
        for (text, expected) in
            [("90", 90), ("90s", 90), ("5m", 300), ("1h", 3_600), ("24h", 86_400)]
        {
            assert_eq!(seconds(text), Ok(expected), "{text}");
        }
        for text in ["", "0", "25h", "5 m", "m", "5d", "99999999999999999999h"] {
            assert!(seconds(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_plan_shows_each_change_when_it_takes_effect_and_the_sas_it_closes() {
        let change = |name: &str, kind: SettingChangeKind| SettingChange {
            name: name.to_owned(),
            kind: kind.into(),
        };
        let plan = SettingsPlan {
            revision: 4,
            changes: vec![
                change("connection.acme", SettingChangeKind::Added),
                change("connection.old", SettingChangeKind::Removed),
                change("addresses.common", SettingChangeKind::Changed),
            ],
            ends: vec![EndingSas { connection: "old".to_owned(), ike_sas: 1, child_sas: 0 }],
            at_next_start: vec!["[addresses]".to_owned()],
        };
        assert_eq!(
            told(&plan),
            "+ connection.acme: takes effect now\n\
             - connection.old: takes effect now\n\
             ~ addresses.common: takes effect when each member restarts\n\
             ! 1 peer of connection old will be disconnected"
        );
    }

    #[test]
    fn set_parses_values_as_toml_and_rejects_secrets() {
        let mut entry = Table::new();
        let others = ["esn=never", "liveness_s=0", "per_worker=true", "local_ts=[\"10.0.0.1\"]"];
        set_others("connection", &mut entry, &others.map(str::to_owned)).unwrap();
        assert_eq!(entry["esn"].as_str(), Some("never"));
        assert_eq!(entry["liveness_s"].as_integer(), Some(0));
        assert_eq!(entry["per_worker"].as_bool(), Some(true));
        assert_eq!(entry["local_ts"].as_array().map(Vec::len), Some(1));
        set_others("connection", &mut entry, &["dpd_interval_s=7".to_owned()]).unwrap();
        assert_eq!(
            (entry["liveness_s"].as_integer(), entry.get("dpd_interval_s")),
            (Some(7), None)
        );
        for refused in ["esn", "former_psk=hush", "previous_psk=hush"] {
            let fault = set_others("connection", &mut entry, &[refused.to_owned()]).unwrap_err();
            assert_eq!((fault.exit, fault.message.contains("hush")), (Exit::Usage, false));
        }
    }
}
