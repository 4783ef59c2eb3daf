//! Reads and edits the cluster-wide configuration, for `holdfast config`, `connection`, `target`
//! and `user`.

use crate::cli::answer::{Answer, Exit, Fault, Outcome};
use crate::cli::consent::{self, ConsentOptions};
use crate::cli::interruption;
use crate::cli::render::{duration, escape};
use crate::cli::request::{DaemonClient, unexpected_response};
use crate::common::plural::counted;
use crate::config::edit::setting_name;
use crate::config::files::{self, SECRET_BYTES_MAX};
use crate::config::shared;
use clap::Args;
use holdfast_api::{
    ChangeSettings, CheckSettings, CheckedSettings, Done, Failure, FailureCode, FindSettings,
    FindingCode, MovingPeers, OptionChange, RequestKind, ResponseKind, SettingChangeKind, Settings,
    SettingsPlan, SettingsRequest, Severity, TunnelEffects, quoted,
};
use holdfast_cluster::SettingMap;
use holdfast_cluster::limits::SETTINGS_NOTE_BYTES_MAX;
use holdfast_crypto::SecretBytes;
use holdfast_options::daemon::{self, connection::DISABLED};
use serde_json::json;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The maximum value of `--confirm-within` and other durations. An operator who has not confirmed a
/// change within a day never will.
const DURATION_S_MAX: u64 = 24 * 3_600;

/// The options of every command that changes the cluster-wide configuration.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct ChangeOptions {
    /// Roll the change back unless `holdfast config confirm` is run within this time, such as 90s,
    /// 5m or 1h.
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    confirm_within: Option<u32>,
    /// A comment to show with this change in `holdfast config log`.
    #[arg(long, value_name = "TEXT")]
    pub(super) note: Option<String>,
    /// Show what the change would do, and change nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    pub(super) consent: ConsentOptions,
    /// Whether peers stay connected although the change withdraws their credentials.
    #[arg(skip)]
    keep_connected: bool,
}

impl ChangeOptions {
    pub(super) fn as_dry_run(&self) -> Self {
        Self { dry_run: true, ..self.clone() }
    }
}

/// The options of a change that may withdraw a credential.
#[derive(Debug, Args)]
pub(super) struct WithdrawalOptions {
    /// Keep peers connected even if the change withdraws their password, pre-shared key, PPK or CA.
    /// They stay until they next log in, or until you run `holdfast sa close`.
    #[arg(long)]
    pub(super) keep_connected: bool,
}

impl WithdrawalOptions {
    pub(super) fn added_to(&self, options: &ChangeOptions) -> ChangeOptions {
        ChangeOptions { keep_connected: self.keep_connected, ..options.clone() }
    }
}

/// The options of a change that cannot be on trial, because a rollback would not undo the command's
/// other effects, such as new files.
#[derive(Debug, Default, Args)]
pub(super) struct LastingChange {
    /// Show what the change would do, and change nothing.
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    consent: ConsentOptions,
}

impl LastingChange {
    pub(super) fn options(&self) -> ChangeOptions {
        ChangeOptions {
            dry_run: self.dry_run,
            consent: self.consent.clone(),
            ..ChangeOptions::default()
        }
    }

    /// Makes a change whose files must be written first. A dry run or a refused change writes none.
    pub(super) fn apply_after(
        &self,
        socket: &Path,
        request: ChangeSettings,
        note: &str,
        write_files: impl FnOnce() -> Result<(), Fault>,
    ) -> Outcome {
        let rehearsal = self.options().as_dry_run();
        let planned = change(socket, request.clone(), &rehearsal, note)?;
        if self.dry_run {
            return Ok(planned);
        }

        let apply = || change(socket, request, &self.options(), note);
        if planned.exit != Exit::Ok {
            // The daemon words the refusal, unless the hazard has gone in the meantime.
            return apply().and_then(|answer| write_files().map(|()| answer));
        }
        write_files()?;
        apply()
    }
}

/// Parses a duration such as `90`, `90s`, `5m` or `1h` into seconds.
pub(super) fn seconds(text: &str) -> Result<u32, String> {
    seconds_up_to(text, DURATION_S_MAX)
        .ok_or_else(|| "expected a duration from 1s to 24h, such as 90s, 5m or 1h".to_owned())
}

/// Parses a duration with any unit up to weeks, from one second to `most` seconds.
pub(super) fn seconds_up_to(text: &str, most: u64) -> Option<u32> {
    let seconds = crate::config::times::seconds(text);
    u32::try_from(seconds.filter(|seconds| (1..=most).contains(seconds))?).ok()
}

/// Reads a key or a password from a file or, for `-`, from standard input.
pub(super) fn read_secret(file: &Path) -> Result<Zeroizing<Vec<u8>>, Fault> {
    read_input(file, SECRET_BYTES_MAX)
}

/// The contents of the files that a command has read, or the errors in reading them.
type Inputs = BTreeMap<PathBuf, Result<Zeroizing<Vec<u8>>, String>>;

thread_local! {
    static INPUTS: RefCell<Option<Inputs>> = const { RefCell::new(None) };
}

/// Runs `commands` so that [`read_input`] reads each file only once. Every shard must get the same
/// secret, and a pipe cannot be read again.
pub(super) fn reading_inputs_once(commands: impl FnOnce() -> Outcome) -> Outcome {
    INPUTS.set(Some(Inputs::new()));
    let outcome = commands();
    INPUTS.set(None);
    outcome
}

/// Calls `read`, unless [`reading_inputs_once`] already has the content of `file`.
fn read_once(
    file: &Path,
    read: impl FnOnce() -> io::Result<Zeroizing<Vec<u8>>>,
) -> Result<Zeroizing<Vec<u8>>, String> {
    let read = || read().map_err(|error| error.to_string());
    INPUTS.with_borrow_mut(|inputs| match inputs {
        Some(inputs) => inputs.entry(file.to_owned()).or_insert_with(read).clone(),
        None => read(),
    })
}

/// Reads a new password like [`read_secret`], but asks for it if standard input is a terminal.
pub(super) fn read_password(file: &Path) -> Result<Zeroizing<Vec<u8>>, Fault> {
    if file != Path::new("-") || !io::stdin().is_terminal() {
        return read_secret(file);
    }
    read_once(file, super::password::prompt)
        .map_err(|what| Fault::failure(what, "run the command again; nothing was changed"))
}

/// Generates a password of 100 bits, which is the same for every shard.
pub(super) fn generate_password() -> Result<Zeroizing<Vec<u8>>, Fault> {
    const LETTERS: usize = 20;
    let generate = || {
        let key = super::bootstrap::generate_psk().map_err(io::Error::other)?;
        Ok(Zeroizing::new(key.bytes().take(LETTERS).collect()))
    };
    read_once(Path::new(""), generate).map_err(|what| Fault::failure(what, "try again"))
}

pub(super) fn read_input(file: &Path, max_bytes: u64) -> Result<Zeroizing<Vec<u8>>, Fault> {
    let read = read_once(file, || match file == Path::new("-") {
        true => files::read_stdin(max_bytes),
        false => files::read(file, max_bytes),
    });
    read.map_err(|error| {
        Fault::of(
            FailureCode::FileAccess,
            format_args!("cannot read {}: {error}", file.display()),
            "check the path and its permissions",
        )
    })
}

/// Reads a pre-shared key from a file or standard input, and rejects an empty key.
pub(super) fn read_key(file: &Path) -> Result<Zeroizing<Vec<u8>>, Fault> {
    let bytes = read_secret(file)?;
    if bytes.trim_ascii().is_empty() {
        let what = format_args!("the key file {} is empty", file.display());
        return Err(Fault::of(
            FailureCode::FileInvalid,
            what,
            "put the pre-shared key in the file; nothing was changed",
        ));
    }
    Ok(bytes)
}

/// Refuses settings without texts, which would look like an empty configuration.
fn readable(settings: Settings) -> Result<Settings, Fault> {
    if settings.settings.iter().all(|setting| setting.text.is_some()) {
        return Ok(settings);
    }
    Err(Fault::of(
        FailureCode::ConfigUnavailable,
        "a witness, or another member without the log key, cannot read the cluster-wide configuration",
        "run the command on a full member",
    ))
}

pub(super) fn fetch(socket: &Path, with_keys: bool) -> Result<Settings, Fault> {
    fetch_any(socket, with_keys).and_then(readable)
}

/// Fetches the configuration like [`fetch`], but also from a witness, which knows no texts.
pub(super) fn fetch_any(socket: &Path, with_keys: bool) -> Result<Settings, Fault> {
    let request = RequestKind::Settings(SettingsRequest { with_keys });
    match DaemonClient::connect(socket)?.ask(request)? {
        ResponseKind::Settings(settings) => Ok(*settings),
        _ => Err(unexpected_response()),
    }
}

/// Fetches the configuration settings with these names from the daemon (see [`FindSettings`]).
pub(super) fn find(socket: &Path, names: &[String]) -> Result<Settings, Fault> {
    let request = RequestKind::FindSettings(FindSettings { names: names.to_vec(), revision: None });
    match DaemonClient::connect(socket)?.ask(request)? {
        ResponseKind::Settings(settings) => readable(*settings),
        _ => Err(unexpected_response()),
    }
}

/// Fetches an earlier revision of the configuration, with digests in place of its secrets.
pub(super) fn fetch_revision(socket: &Path, revision: u64) -> Result<Settings, Fault> {
    let names = daemon::shared().map(|section| setting_name(section, "")).collect();
    let request = RequestKind::FindSettings(FindSettings { names, revision: Some(revision) });
    match DaemonClient::connect(socket)?.ask(request)? {
        ResponseKind::Settings(settings) if settings.revision == revision => readable(*settings),
        // The daemon of release 0.3.0 answers with the current revision.
        ResponseKind::Settings(_) => Err(Fault::of(
            FailureCode::ReleaseMismatch,
            "this release of holdfastd cannot show earlier revisions",
            "upgrade and restart holdfastd on this member",
        )),
        _ => Err(unexpected_response()),
    }
}

pub(super) fn send_change(socket: &Path, kind: RequestKind) -> Result<Done, Fault> {
    match DaemonClient::connect_for_change(socket)?.ask(kind)? {
        ResponseKind::Done(done) => Ok(done),
        _ => Err(unexpected_response()),
    }
}

pub(super) fn preview(socket: &Path, request: ChangeSettings) -> Result<SettingsPlan, Fault> {
    let request = RequestKind::ChangeSettings(ChangeSettings { plan: true, ..request });
    match DaemonClient::connect_for_change(socket)?.ask(request)? {
        ResponseKind::SettingsPlan(plan) => Ok(plan),
        _ => Err(unexpected_response()),
    }
}

/// Has the daemon check the running configuration, or find the connection of each local user.
pub(super) fn check_running(
    socket: &Path,
    request: CheckSettings,
) -> Result<CheckedSettings, Fault> {
    let request = RequestKind::CheckSettings(request);
    match DaemonClient::connect_for_change(socket)?.ask(request)? {
        ResponseKind::CheckedSettings(checked) => Ok(checked),
        _ => Err(unexpected_response()),
    }
}

/// Cuts a note that a command has composed to the limit, which a long name alone can exceed.
pub(super) fn fitting_note(note: &str) -> String {
    note[..note.floor_char_boundary(SETTINGS_NOTE_BYTES_MAX)].to_owned()
}

/// Applies or previews a change of the cluster-wide configuration, and describes its effects.
pub(super) fn change(
    socket: &Path,
    request: ChangeSettings,
    trial: &ChangeOptions,
    note: &str,
) -> Outcome {
    let is_edit = !request.replaces_sections() && request.back_to.is_none();
    let mut request = ChangeSettings {
        note: trial.note.clone().unwrap_or_else(|| fitting_note(note)),
        confirm_within_s: trial.confirm_within.unwrap_or(0),
        consent: Some(trial.consent.to_api()),
        spares_users: trial.keep_connected,
        plan: true,
        applies_plan: !trial.dry_run,
        ..request
    };
    request.intent.get_or_insert_default().is_edit = is_edit;

    let mut daemon = DaemonClient::connect_for_change(socket)?;
    if !trial.dry_run {
        interruption::begin_change();
    }
    match daemon.ask(RequestKind::ChangeSettings(request))? {
        ResponseKind::Done(done) => report_change(socket, &done, trial),
        ResponseKind::SettingsPlan(plan) if trial.dry_run => report_dry_run(&plan, &trial.consent),
        _ => Err(unexpected_response()),
    }
}

/// Describes a plan that was not carried out. The exit code is the one that the change would have.
pub(super) fn report_dry_run(plan: &SettingsPlan, options: &ConsentOptions) -> Outcome {
    let full_disk = plan.findings.iter().find(|it| it.code == FindingCode::DiskFull.name());
    let refusal = full_disk.map(|it| Failure::of(FailureCode::DiskFull, &it.what, &it.remedy));
    let refusal = refusal.or_else(|| options.to_api().refusal(plan)).map(Box::new);
    let (exit, outcome) = match refusal {
        Some(_) if full_disk.is_some() => (
            Exit::Degraded,
            "Dry run: the change would be refused for lack of disk space.".to_owned(),
        ),
        Some(_) => {
            let codes = escape(&plan.hazard_codes());
            (
                Exit::Failure,
                format!("Dry run: the change would be refused without --accept {codes}."),
            )
        }
        None => (Exit::Ok, "Dry run: nothing was changed.".to_owned()),
    };

    let value = json!({ "changed": false, "dry_run": true, "revision": plan.revision, "plan": plan, "outcome": outcome });
    let answer = Answer::new(format!("{}\n{outcome}", format_plan(plan)), &value)?;
    Ok(Answer { notes: consent::warnings(plan), exit, refusal, ..answer })
}

fn report_change(socket: &Path, done: &Done, trial: &ChangeOptions) -> Outcome {
    let plan = done.plan.as_deref().ok_or_else(unexpected_response)?;
    let (changed, revision) = (!plan.changes.is_empty(), done.operation);

    let mut text = format_plan(plan);
    if changed {
        let _infallible = write!(text, "\n{}", escape(&done.text));
        if let Some(within_s) = trial.confirm_within {
            let within = duration(u64::from(within_s) * 1_000);
            let _infallible = write!(
                text,
                "\nThe change will be rolled back in {within} unless you run `holdfast config confirm` or make a change without --confirm-within."
            );
        }
    } else if find(socket, &[])?.revisions.iter().any(|it| it.confirm_within_s > 0) {
        // Otherwise an operator who repeats a change would believe that it stays.
        let _infallible = write!(
            text,
            "\nRevision {revision} is still on trial and will be rolled back automatically; this command has neither confirmed it nor extended its deadline. Run `holdfast config confirm` to keep it."
        );
    }

    let outcome = if changed { done.text.as_str() } else { "" };
    let value =
        json!({ "changed": changed, "revision": revision, "plan": plan, "outcome": outcome });
    Ok(Answer { notes: trial.consent.notes_after(done), ..Answer::new(text, &value)? })
}

/// Formats the preview of a configuration change, with one line per changed setting and per
/// connection that loses SAs.
pub(super) fn format_plan(plan: &SettingsPlan) -> String {
    if plan.changes.is_empty() {
        return format!("No changes: the configuration is the same as revision {}.", plan.revision);
    }
    let mut text = String::new();
    // The service addresses wait for a restart only if all other settings do.
    let all_wait = plan.at_next_start.iter().any(|name| name == "[target]");
    let effects: BTreeMap<_, _> = plan.effects.iter().map(|it| (&it.setting, it)).collect();
    for change in &plan.changes {
        let sign = match SettingChangeKind::try_from(change.kind) {
            Ok(SettingChangeKind::Added) => '+',
            Ok(SettingChangeKind::Removed) => '-',
            Ok(SettingChangeKind::Changed) | Err(_) => '~',
        };
        let section = change.name.split('.').next().unwrap_or_default();
        let later = plan.at_next_start.iter().any(|name| *name == format!("[{section}]"))
            && (section != "addresses" || shared::needs_restart(&change.name) || all_wait);
        let by_option = effects.get(&change.name).map(|it| format_options(it)).unwrap_or_default();
        let when = match (later, section) {
            (_, "service") if all_wait => "takes effect when each member restarts",
            (true, _) => "takes effect when each member restarts",
            _ if !by_option.is_empty() => &by_option,
            _ => "takes effect now",
        };
        let _infallible =
            writeln!(text, "{sign} {}: {when}", escape(&shared::shown_name(&change.name)));
        text.push_str(&format_values(&plan.values, &change.name));
    }
    // A disabled user's connection would contradict the finding that the user is refused.
    let is_refused = plan.findings.iter().any(|it| it.code == FindingCode::LoginLost.name());
    if let [login] = &plan.logins[..]
        && (!is_refused || login.connections.is_empty())
    {
        let gets = match login.connections.join(" or ") {
            none if none.is_empty() => "no connection".to_owned(),
            names => format!("connection {names}"),
        };
        let _infallible = writeln!(text, "  user {} gets {}", escape(&login.user), escape(&gets));
    }
    for note in plan.findings.iter().filter(|it| it.severity == Severity::Note as i32) {
        let _infallible = writeln!(text, "  {}", consent::describe(note));
    }
    for MovingPeers { from, to, ike_sas, identities } in &plan.moves {
        let (peers, from, to) = (counted(ike_sas, "peer"), escape(from), escape(to));
        let _infallible =
            writeln!(text, "! {peers} will move from connection {from} to connection {to}");
        for identity in identities {
            let _infallible = writeln!(text, "    {}", escape(identity));
        }
        let unnamed = ike_sas.saturating_sub(identities.len() as u64);
        if unnamed > 0 && !identities.is_empty() {
            let _infallible = writeln!(text, "    and {unnamed} more");
        }
    }
    text.extend(plan.effects.iter().flat_map(format_peers));
    for end in &plan.ends {
        let name = escape(&end.connection);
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

/// Returns a line for each of the `values` that belongs to `setting`.
pub(super) fn format_values(values: &[OptionChange], setting: &str) -> String {
    let line = |OptionChange { option, old, new, .. }: &OptionChange| {
        let [old, new] = [old, new].map(|it| it.as_deref().unwrap_or("(not set)"));
        format!("    {}\n", escape(&format!("{option}: {old} -> {new}")))
    };
    values.iter().filter(|it| it.setting == setting).map(line).collect()
}

/// Says when each edited option of a connection or a pool reaches the connected peers.
fn format_options(effects: &TunnelEffects) -> String {
    // The bare name would read as the new state, even when the connection is being enabled.
    let at_once = Vec::from_iter(effects.at_once.iter().map(|name| {
        if DISABLED.is_named(name) {
            format!("the option {} changes", quoted(&name))
        } else {
            name.clone()
        }
    }));

    let times = [
        ("now", &at_once),
        ("by replacing SAs", &effects.by_new_sas),
        ("at the next login", &effects.at_next_login),
        ("in the next BGP session", &effects.at_next_bgp_session),
    ];
    let used = times.into_iter().filter(|(_, options)| !options.is_empty());
    let parts = used
        .map(|(when, options)| format!("takes effect {when} ({})", escape(&options.join(", "))));
    parts.collect::<Vec<_>>().join("; ")
}

/// Returns a line for each way in which a change affects a connection's remaining peers.
fn format_peers(effects: &TunnelEffects) -> impl Iterator<Item = String> {
    let name = escape(&effects.setting.replacen('.', " ", 1));
    let counts = [
        (
            effects.renegotiating_peers,
            "will be asked for new SAs; a peer that refuses keeps its SAs, possibly only until their time or volume lifetime ends",
        ),
        (
            effects.peers_awaiting_login,
            "will keep the old networks and PRF until the next login; Windows and swanctl devices also need a new profile for added networks",
        ),
        (
            effects.peers_awaiting_bgp,
            "will have no routes until a BGP session with the new settings is up",
        ),
        (effects.displaced_peers, "will lose addresses to a connection with a narrower range"),
    ];
    let used = counts.into_iter().filter(|(count, _)| *count > 0);
    used.map(move |(count, what)| format!("! {} of {name} {what}\n", counted(count, "peer")))
}

/// Converts the daemon's response into a map from setting names to settings.
pub(super) fn as_map(settings: &Settings) -> SettingMap {
    let entries = settings.settings.iter().filter_map(|setting| {
        let text = SecretBytes::new(setting.text.clone()?.into_bytes());
        Some((setting.name.clone(), holdfast_cluster::Setting::new(setting.rank, text)))
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::{EndingSas, SettingChange};

    #[test]
    fn durations_are_parsed_with_units_and_limited_to_a_day() {
        for (text, expected) in
            [("90", 90), ("90s", 90), ("5m", 300), ("5 m", 300), ("1h", 3_600), ("24h", 86_400)]
        {
            assert_eq!(seconds(text), Ok(expected), "{text}");
        }
        for text in ["", "0", "25h", "1,5m", "m", "5d", "99999999999999999999h"] {
            assert!(seconds(text).is_err(), "{text}");
        }
    }

    #[test]
    fn config_preview_shows_when_each_change_applies_and_which_sas_it_closes() {
        let change = |name: &str, kind: SettingChangeKind| SettingChange {
            name: name.to_owned(),
            kind: kind.into(),
        };
        let plan = SettingsPlan {
            revision: 4,
            base_revision: Some(3),
            effects: vec![TunnelEffects {
                setting: "connection.staff".to_owned(),
                at_once: vec!["local_ts".to_owned(), "allow".to_owned()],
                at_next_login: vec!["local_id".to_owned()],
                peers_awaiting_login: 2,
                ..TunnelEffects::default()
            }],
            changes: vec![
                change("connection.acme", SettingChangeKind::Added),
                change("connection.old", SettingChangeKind::Removed),
                change("addresses.common", SettingChangeKind::Changed),
                change("addresses.service", SettingChangeKind::Changed),
                change("connection.staff", SettingChangeKind::Changed),
            ],
            ends: vec![EndingSas { connection: "old".to_owned(), ike_sas: 1, child_sas: 0 }],
            at_next_start: vec!["[addresses]".to_owned()],
            moves: vec![MovingPeers {
                from: "staff".to_owned(),
                to: "acme".to_owned(),
                ike_sas: 3,
                identities: vec!["alice".to_owned(), "bob".to_owned()],
            }],
            ..SettingsPlan::default()
        };
        assert_eq!(
            format_plan(&plan),
            "+ connection.acme: takes effect now\n\
             - connection.old: takes effect now\n\
             ~ addresses.common: takes effect when each member restarts\n\
             ~ addresses.service: takes effect now\n\
             ~ connection.staff: takes effect now (local_ts, allow); takes effect at the next login (local_id)\n\
             ! 3 peers will move from connection staff to connection acme\n    alice\n    bob\n    and 1 more\n\
             ! 2 peers of connection staff will keep the old networks and PRF until the next login; Windows and swanctl devices also need a new profile for added networks\n\
             ! 1 peer of connection old will be disconnected"
        );
    }
}
