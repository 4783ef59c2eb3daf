//! `holdfast user`: manages the users who log in with a name and password.
//!
//! Passwords are read from the terminal, a file or standard input, because other users of the
//! machine can see the command line.

mod profile;

use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::entries::{edit_request, entry_of, fetch_entry, is_applied, put, removal, texts};
use crate::cli::lists::{ListOptions, Screen};
use crate::cli::render::{self, Column, Width};
use crate::cli::settings::{
    ChangeOptions, change, check_running, fetch, find, generate_password, preview, read_password,
};
use crate::common::plural::counted;
use crate::common::programs::examples;
use crate::config::edit::{Entry, setting_name};
use crate::config::only_line;
use clap::{Args, Subcommand};
use holdfast_api::{ChangeSettings, FailureCode, Intent, Settings};
use holdfast_cluster::SettingMap;
use holdfast_eap::normal_name;
use holdfast_options::daemon::user::{GROUPS, PASSWORD, SECTION};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// List the configured users, with the connection that each gets at the next login.
    #[command(after_help = examples!["holdfast user list"])]
    List(ListOptions),
    /// Add a user who can log in to connections with `auth = "eap"`.
    #[command(after_help = examples!["holdfast user add alice --profile apple --generate-password --with-password", "holdfast user add bob --password-file bob.txt --group staff"])]
    Add {
        #[command(flatten)]
        user: UserArguments,
        /// Put the user into this group. Repeat the option for several groups.
        #[arg(long = "group", value_name = "NAME")]
        groups: Vec<String>,
        /// The connection that the user is meant to get. The groups select the connection, and getting
        /// another one is a hazard.
        #[arg(long, value_name = "NAME")]
        connection: Option<String>,
        #[command(flatten)]
        profile: profile::UserProfile,
    },
    /// Replace a user's groups. Connected devices move to another connection or are disconnected if
    /// the new groups require it.
    #[command(after_help = examples!["holdfast user groups alice --group staff --group admins", "holdfast user groups alice --none"])]
    Groups {
        /// The user's name.
        name: String,
        /// Put the user into this group. Repeat the option for several groups.
        #[arg(long = "group", value_name = "NAME", required_unless_present = "none")]
        groups: Vec<String>,
        /// Remove the user from all groups.
        #[arg(long, conflicts_with = "groups")]
        none: bool,
        #[command(flatten)]
        trial: ChangeOptions,
    },
    /// Change a user's password and disconnect the user's devices.
    #[command(after_help = examples!["holdfast user passwd alice --password-file alice.txt --keep-connected"])]
    Passwd {
        #[command(flatten)]
        user: UserArguments,
        #[command(flatten)]
        devices: Devices,
    },
    /// Remove a user and disconnect the user's devices.
    #[command(after_help = examples!["holdfast user remove alice"])]
    Remove {
        /// The user's name.
        name: String,
        #[command(flatten)]
        devices: Devices,
        #[command(flatten)]
        trial: ChangeOptions,
    },
}

/// The command-line option that keeps a VPN user's devices connected when the user is changed or
/// removed.
#[derive(Debug, Args)]
pub(super) struct Devices {
    /// Keep the user's devices connected until they next log in, or until you run
    /// `holdfast sa close`.
    #[arg(long)]
    keep_connected: bool,
}

impl Devices {
    /// Replaces a VPN user's entry in the configuration, or removes the user if `entry` is `None`.
    fn change(
        &self,
        socket: &Path,
        read: u64,
        name: &str,
        entry: Option<&Entry>,
        trial: &ChangeOptions,
    ) -> Outcome {
        let setting = setting_name(SECTION, name);
        let note = if entry.is_some() { setting } else { format!("remove {setting}") };
        let request = edit_request(
            read,
            vec![entry.map_or_else(|| removal(SECTION, name), Entry::to_setting)],
        );
        let request = ChangeSettings { spares_users: self.keep_connected, ..request };
        change(socket, request, trial, &note)
    }
}

#[derive(Debug, Args)]
pub(super) struct UserArguments {
    /// The user's name, without a domain.
    name: String,
    /// The file that contains the password on one line. With `-`, the command asks for the password on
    /// a terminal, and otherwise reads standard input.
    #[arg(long, value_name = "FILE", default_value = "-")]
    password_file: PathBuf,
    /// Generate a random password, and print it.
    #[arg(long, conflicts_with = "password_file")]
    generate_password: bool,
    #[command(flatten)]
    trial: ChangeOptions,
}

/// One row of `holdfast user list`.
#[derive(Debug, serde::Serialize)]
struct UserRow {
    name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
    /// The connections that the user can get, or `None` if the daemon does not say.
    connections: Option<Vec<String>>,
}

/// Runs a `holdfast user` subcommand.
pub(super) fn run(socket: &Path, command: UserCommand, screen: &mut Screen<'_>) -> Outcome {
    match command {
        UserCommand::List(view) => view.show(screen, |width| list(socket, &view, width)),
        UserCommand::Remove { name, devices, trial } => {
            let settings = fetch_entry(socket, SECTION, &name)?;
            let name = spelling(names(&settings), &name).unwrap_or(name);
            entry_of(&settings, SECTION, &name)?;
            devices.change(socket, settings.revision, &name, None, &trial)
        }
        UserCommand::Groups { name, groups, trial, .. } => {
            let settings = fetch_entry(socket, SECTION, &name)?;
            let name = spelling(names(&settings), &name).unwrap_or(name);
            let entry = with_groups(entry_of(&settings, SECTION, &name)?, groups);
            put(socket, settings.revision, &entry, &trial)
        }
        UserCommand::Add { user, groups, connection, profile } => {
            let (name, trial) = (user.name.clone(), user.trial.clone());
            let settings = find(socket, &[setting_name(SECTION, &name)])?;
            if let Some(name) = spelling(names(&settings), &name) {
                return Err(Fault::usage(
                    format!("user {name:?} already exists"),
                    "use `holdfast user passwd` to change the password, or `holdfast client profile` for another profile",
                ));
            }
            let setting = setting_name(SECTION, &name);
            let request = |password: &str| {
                let entry = new_entry(&name, groups.clone(), password);
                let intent = Intent {
                    connection: connection.clone().unwrap_or_default(),
                    ..Intent::default()
                };
                ChangeSettings {
                    intent: Some(intent),
                    ..edit_request(settings.revision, vec![entry.to_setting()])
                }
            };

            // The password does not select the connection, and is asked for last.
            let plan = || preview(socket, request("not chosen yet"));
            let profile = profile.prepare(socket, &name, connection.as_deref(), plan)?;
            let password = user.password()?;
            let add = || change(socket, request(&password), &trial, &setting);
            let answer = match profile.filter(|_| !trial.dry_run) {
                Some(profile) => profile.write_and(&password, add)?,
                None => add()?,
            };
            user.report(answer, &password)
        }
        UserCommand::Passwd { user, devices } => {
            let (name, trial) = (user.name.clone(), user.trial.clone());
            let settings = fetch_entry(socket, SECTION, &name)?;
            let name = spelling(names(&settings), &name).unwrap_or(name);
            let mut entry = entry_of(&settings, SECTION, &name)?;
            let password = user.password()?;
            entry.set(PASSWORD, password.as_str());
            let answer = devices.change(socket, settings.revision, &name, Some(&entry), &trial)?;
            user.report(answer, &password)
        }
    }
}

impl UserCommand {
    /// Returns whether the user that this command adds exists with the same password and groups.
    pub(super) fn is_added(&self, socket: &Path) -> Result<bool, Fault> {
        let Self::Add { user, groups, .. } = self else { return Ok(false) };
        let entry = new_entry(&user.name, groups.clone(), &user.password()?);
        is_applied(socket, &entry)
    }
}

/// Returns a local user's password from settings that include their secrets.
pub(super) fn password_of(settings: &SettingMap, name: &str) -> Result<Zeroizing<String>, Fault> {
    let find = || {
        let name = spelling(settings.keys().filter_map(|it| it.strip_prefix("user.")), name)?;
        only_line(Entry::stored(settings, SECTION, &name).text(PASSWORD)?.as_bytes()).ok()
    };
    find().ok_or_else(|| {
        let next_action = "use a name from `holdfast user list`, or omit --with-password";
        Fault::of(FailureCode::NotFound, format!("there is no local user {name:?}"), next_action)
    })
}

fn new_entry(name: &str, groups: Vec<String>, password: &str) -> Entry {
    let mut entry = Entry::named(SECTION, name);
    entry.set(PASSWORD, password);
    with_groups(entry, groups)
}

fn names(settings: &Settings) -> impl Iterator<Item = &str> {
    texts(settings, SECTION).map(|(name, _)| name)
}

/// Returns the configured VPN user name that matches `name`, ignoring case and any Windows domain.
/// As in a login, an exact match is preferred.
fn spelling<'a>(names: impl Iterator<Item = &'a str>, name: &str) -> Option<String> {
    let normal = normal_name(name);
    let similar = names.filter(|known| normal_name(known) == normal);
    similar.max_by_key(|known| (*known == name, *known)).map(str::to_owned)
}

/// Replaces the `groups` option in a VPN user's configuration. An empty list is left out, because
/// cluster members that run an older release do not know the option.
fn with_groups(mut entry: Entry, groups: Vec<String>) -> Entry {
    entry.remove(GROUPS);
    entry.update(GROUPS, Some(groups).filter(|it| !it.is_empty()));
    entry
}

/// Returns the `groups` option from the TOML text of a VPN user's configuration entry.
fn groups_in(text: &str) -> Vec<String> {
    let Ok(entry) = Entry::parse(SECTION, text) else { return Vec::new() };
    entry.items(GROUPS).iter().filter_map(|it| Some(it.as_str()?.to_owned())).collect()
}

impl UserArguments {
    fn password(&self) -> Result<Zeroizing<String>, Fault> {
        let file = &self.password_file;
        let bytes = if self.generate_password { generate_password() } else { read_password(file) }?;
        only_line(&bytes).map_err(|what| {
            Fault::of(
                FailureCode::FileInvalid,
                format_args!("{}: {what}", file.display()),
                "give the password as one line of text; nothing was changed",
            )
        })
    }

    /// Adds a generated password to the command's answer.
    fn report(&self, answer: Answer, password: &str) -> Outcome {
        if self.generate_password && !self.trial.dry_run {
            let mut value: serde_json::Value =
                serde_json::from_str(&answer.json).unwrap_or_default();
            value["password"] = password.into();
            let text = format!("{}\nPassword: {password}", answer.text);
            return Ok(Answer { notes: answer.notes, ..Answer::new(text, &value)? });
        }
        Ok(answer)
    }
}

/// Returns the connections that each local user can get. A daemon of an earlier release names none.
fn logins(socket: &Path) -> BTreeMap<String, Vec<String>> {
    let logins = check_running(socket, true).map(|it| it.logins).unwrap_or_default();
    logins.into_iter().map(|it| (it.user, it.connections)).collect()
}

/// Returns a warning if the local user `name` does not get `connection`.
pub(super) fn other_connection(socket: &Path, name: &str, connection: &str) -> Option<String> {
    let logins = logins(socket);
    let actual = logins.get(&spelling(logins.keys().map(String::as_str), name)?)?;
    let first = actual.first().filter(|_| actual.iter().all(|it| it != connection))?;
    Some(format!(
        "warning: with a password, user {name:?} gets connection {first:?} instead of {connection:?}, whichever profile the device has"
    ))
}

fn list(socket: &Path, view: &ListOptions, width: Width) -> Outcome {
    let settings = fetch(socket, false)?;
    let mut logins = logins(socket);
    let rows = settings.settings.iter().filter_map(|setting| {
        let name = setting.name.strip_prefix("user.")?.to_owned();
        let connections = logins.remove(&name);
        Some(UserRow {
            name,
            connections,
            groups: groups_in(setting.text.as_deref().unwrap_or_default()),
        })
    });
    let mut rows: Vec<UserRow> = rows.collect();
    let picked = view.pick_rows(&mut rows, "user");
    let answer = Answer::new(table(&rows, width), &json!({ "users": rows }))?;
    Ok(picked.complete(answer))
}

/// Renders the table of remote access VPN users for `holdfast user list`.
fn table(rows: &[UserRow], width: Width) -> String {
    if rows.is_empty() {
        return "No user is configured.".to_owned();
    }
    let table = render::Table::new(width, rows).column(Column::Text("USER"), |row| &row.name);
    let table = match rows.iter().any(|row| !row.groups.is_empty()) {
        true => table.column(Column::Text("GROUPS"), |row| row.groups.join(", ")),
        false => table,
    };
    let table = table.column(Column::Text("CONNECTION"), |row| match row.connections.as_deref() {
        None => "unknown".to_owned(),
        Some([]) => "none".to_owned(),
        Some(names) => names.join(" or "),
    });
    format!("{}\n{}.", table.render(), counted(rows.len(), "user"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_groups_are_replaced_removed_and_listed() {
        let entry = Entry::parse(SECTION, "name = 'ann'\ngroups = ['old']").unwrap();
        let groups = vec!["staff".to_owned(), "Domain Admins".to_owned()];
        let text = with_groups(entry.clone(), groups.clone()).to_setting().text.unwrap();
        assert_eq!(groups_in(&text), groups);
        assert_eq!(with_groups(entry, Vec::new()).to_setting().text.unwrap(), "name = \"ann\"\n");
        let shown =
            table(&[UserRow { name: "ann".to_owned(), groups, connections: None }], Width::Any);
        assert!(shown.contains("GROUPS") && shown.contains("staff, Domain Admins"), "{shown}");
    }

    #[test]
    fn user_commands_find_a_user_by_the_normalized_name() {
        let find = |name| spelling(["Alice", "alice", "Bob"].into_iter(), name);
        let found = ["Alice", "alice", r"OFFICE\bob", "carol"].map(find);
        assert_eq!(found, [Some("Alice".into()), Some("alice".into()), Some("Bob".into()), None]);
    }
}
