//! `holdfast user`: manages the users who log in with a name and password.
//!
//! Passwords are read from the terminal, a file or standard input, because other users of the
//! machine can see the command line.

mod import;
mod list;
mod new_files;
mod profile;

pub(super) use list::other_connection;

use crate::cli::answer::{Fault, Outcome};
use crate::cli::entries::{
    NamedChange, OptionEdits, edit_request, entry_of, fetch_entry, is_applied, removal,
    set_disabled, texts, update,
};
use crate::cli::lists::{ListOptions, Screen};
use crate::cli::render::escape;
use crate::cli::settings::{
    ChangeOptions, WithdrawalOptions, change, find, generate_password, preview, read_password,
};
use crate::common::programs::examples;
use crate::config::edit::{Entry, setting_name};
use crate::config::{now_unix_s, only_line, parse_expiry};
use clap::{Args, Subcommand};
use holdfast_api::{ChangeSettings, FailureCode, Intent, Settings, quoted};
use holdfast_cluster::SettingMap;
use holdfast_eap::{PasswordHash, normal_name};
use holdfast_options::daemon::user::{DISABLED, EXPIRES, GROUPS, NT_HASH, PASSWORD, SECTION};
use serde_json::json;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// List the configured users, with their state and the connection that each gets at the next login.
    #[command(after_help = examples!["holdfast user list"])]
    List(ListOptions),
    /// Show a user's options, state and connection.
    #[command(after_help = examples!["holdfast user show alice"])]
    Show {
        /// The user's name.
        name: String,
    },
    /// Add a user who can log in to connections with `auth = "eap"`.
    #[command(after_help = examples!["holdfast user add alice --profile apple --generate-password --with-password", "holdfast user add bob --password-file bob.txt --group staff"])]
    Add {
        #[command(flatten)]
        user: UserArguments,
        #[command(flatten)]
        account: Account,
        /// The connection that the user is meant to get. The groups select the connection, and getting
        /// another one is a hazard.
        #[arg(long, value_name = "NAME")]
        connection: Option<String>,
        #[command(flatten)]
        profile: profile::UserProfile,
    },
    /// Import the users of a CSV file, in one revision.
    ///
    /// The header names the columns: name, and optionally password, groups, expires and disabled. An
    /// empty cell leaves an existing user's value as it is, and no user is removed.
    #[command(after_help = examples!["holdfast user import users.csv --generate-passwords passwords.csv --profile apple --output profiles"])]
    Import(import::ImportArguments),
    /// Change a user's options. Omitted options keep their values, and --group replaces all groups.
    #[command(after_help = examples!["holdfast user set alice --expires 2035-06-30", "holdfast user set alice --unset expires"])]
    Set {
        /// The user's name.
        name: String,
        #[command(flatten)]
        account: Account,
        #[command(flatten)]
        edits: OptionEdits,
        #[command(flatten)]
        trial: ChangeOptions,
    },
    /// Disable (suspend) a user and disconnect the user's devices. The password and the groups stay.
    ///
    /// This lasts until `holdfast user enable`. To end the access on a later day, use
    /// `holdfast user set` with --expires.
    #[command(after_help = examples!["holdfast user disable alice"])]
    Disable(NamedChange),
    /// Enable a disabled user.
    #[command(after_help = examples!["holdfast user enable alice"])]
    Enable(NamedChange),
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
    #[command(flatten)]
    withdrawal: WithdrawalOptions,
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
        let note = if entry.is_some() {
            format!("set password in {setting}")
        } else {
            format!("remove {setting}")
        };
        let request = edit_request(
            read,
            vec![entry.map_or_else(|| removal(SECTION, name), Entry::to_setting)],
        );
        change(socket, request, &self.withdrawal.added_to(trial), &note)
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

/// The options of a user that have their own flags.
#[derive(Debug, Args)]
pub(super) struct Account {
    /// Put the user into this group. Repeat the option for several groups.
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// Disconnect and refuse the user after this day in UTC, such as 2035-06-30, or from this RFC 3339
    /// time.
    #[arg(long, value_name = "DATE", value_parser = expiry)]
    expires: Option<String>,
}

impl Account {
    fn apply(&self, entry: &mut Entry) {
        entry.update(GROUPS, Some(self.groups.clone()).filter(|it| !it.is_empty()));
        entry.update(EXPIRES, self.expires.as_deref());
    }

    fn new_entry(&self, name: &str, password: &str) -> Entry {
        let mut entry = Entry::named(SECTION, name);
        entry.set(PASSWORD, password);
        self.apply(&mut entry);
        entry
    }
}

fn expiry(text: &str) -> Result<String, String> {
    parse_expiry(text).map(|_| text.to_owned())
}

/// Runs a `holdfast user` subcommand.
pub(super) fn run(socket: &Path, command: UserCommand, screen: &mut Screen<'_>) -> Outcome {
    match command {
        UserCommand::List(view) => view.show(screen, |width| list::list(socket, &view, width)),
        UserCommand::Show { name } => list::show(socket, &existing(socket, &name)?.0),
        UserCommand::Import(arguments) => arguments.run(socket),
        UserCommand::Set { name, account, edits, trial } => {
            let (user, _) = existing(socket, &name)?;
            update(socket, SECTION, user.name(), &trial, |entry| {
                edits.apply(SECTION, entry, |entry| {
                    account.apply(entry);
                    Ok(())
                })
            })
        }
        UserCommand::Disable(change) => switch(socket, change, true),
        UserCommand::Enable(change) => switch(socket, change, false),
        UserCommand::Remove { name, devices, trial } => {
            let (entry, revision) = existing(socket, &name)?;
            devices.change(socket, revision, entry.name(), None, &trial)
        }
        UserCommand::Groups { name, groups, trial, .. } => {
            let (entry, revision) = existing(socket, &name)?;
            let setting = with_groups(entry, groups).to_setting();
            let note = format!("set groups in {}", setting.name);
            change(socket, edit_request(revision, vec![setting]), &trial, &note)
        }
        UserCommand::Add { user, account, connection, profile } => {
            let name = user.name.clone();
            let settings = find(socket, &[setting_name(SECTION, &name)])?;
            if let Some(name) = spelling(names(&settings), &name) {
                return Err(Fault::usage(
                    format!("user {} already exists", quoted(&name)),
                    "use `holdfast user passwd` to change the password, or `holdfast client profile` for another profile",
                ));
            }
            let setting = setting_name(SECTION, &name);
            let request = |password: &str| {
                let entry = account.new_entry(&name, password);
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
            let change = |trial: &_| change(socket, request(&password), trial, &setting);
            let mut add = || user.deliver_and(&password, screen, change);
            match profile.filter(|_| !user.trial.dry_run) {
                Some(profile) => profile.write_and(&password, add),
                None => add(),
            }
        }
        UserCommand::Passwd { user, devices } => {
            let (mut entry, revision) = existing(socket, &user.name)?;
            let password = user.password()?;
            entry.set(PASSWORD, password.as_str());
            user.deliver_and(&password, screen, |trial| {
                devices.change(socket, revision, entry.name(), Some(&entry), trial)
            })
        }
    }
}

impl UserCommand {
    /// Returns whether the user that this command adds exists with the same password and options.
    pub(super) fn is_added(&self, socket: &Path) -> Result<bool, Fault> {
        let Self::Add { user, account, .. } = self else { return Ok(false) };
        let entry = account.new_entry(&user.name, &user.password()?);
        is_applied(socket, &entry)
    }
}

/// Fetches the user whom a login with `name` would find, and the revision that was read.
fn existing(socket: &Path, name: &str) -> Result<(Entry, u64), Fault> {
    let settings = fetch_entry(socket, SECTION, name)?;
    let known = spelling(names(&settings), name);
    Ok((entry_of(&settings, SECTION, known.as_deref().unwrap_or(name))?, settings.revision))
}

fn switch(socket: &Path, mut change: NamedChange, is_disabled: bool) -> Outcome {
    let (user, _) = existing(socket, &change.name)?;
    change.name = user.name().to_owned();

    let mut answer = set_disabled(socket, SECTION, DISABLED, &change, is_disabled)?;
    let end = user.text(EXPIRES).and_then(|it| parse_expiry(it).ok());
    if !is_disabled && end.is_some_and(|it| it <= now_unix_s()) {
        answer.notes.push("warning: the user has expired, and still cannot log in; use `holdfast user set` with --expires or --unset expires".to_owned());
    }
    Ok(answer)
}

/// Returns a local user's password from settings that include their secrets. If they have only its
/// hash, the operator must supply the password.
pub(super) fn password_of(settings: &SettingMap, name: &str) -> Result<Zeroizing<String>, Fault> {
    let known = spelling(settings.keys().filter_map(|it| it.strip_prefix("user.")), name);
    let entry = Entry::stored(settings, SECTION, known.as_deref().unwrap_or(name));
    if let Some(hash) = entry.text(NT_HASH) {
        return ask_for_password(name, hash);
    }

    entry.text(PASSWORD).and_then(|it| only_line(it.as_bytes()).ok()).ok_or_else(|| {
        let next_action = "use a name from `holdfast user list`, or omit --with-password";
        Fault::of(
            FailureCode::NotFound,
            format!("there is no local user {}", quoted(&name)),
            next_action,
        )
    })
}

fn ask_for_password(name: &str, hash: &str) -> Result<Zeroizing<String>, Fault> {
    let is_right = |password: &Zeroizing<String>| {
        let own = Zeroizing::new(hex::encode(PasswordHash::of(password).secret().as_bytes()));
        own.eq_ignore_ascii_case(hash)
    };

    only_line(&read_password(Path::new("-"))?).ok().filter(is_right).ok_or_else(|| {
        Fault::failure(
            format!("the gateway does not reveal passwords, and the input is not that of user {}", quoted(&name)),
            "give the present password on standard input, or first set a new one with `holdfast user passwd`",
        )
    })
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

/// Replaces the `groups` option in a VPN user's configuration. An empty list is left out.
fn with_groups(mut entry: Entry, groups: Vec<String>) -> Entry {
    entry.remove(GROUPS);
    entry.update(GROUPS, Some(groups).filter(|it| !it.is_empty()));
    entry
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

    /// Makes the change that sets `password`. A generated password is printed first, unless a dry run
    /// shows that the change would be refused.
    fn deliver_and(
        &self,
        password: &str,
        screen: &mut Screen<'_>,
        change: impl Fn(&ChangeOptions) -> Outcome,
    ) -> Outcome {
        if self.generate_password && !self.trial.dry_run {
            if let Some(refusal) = change(&self.trial.as_dry_run())?.refusal {
                let (message, fix) = (escape(&refusal.message), escape(&refusal.next_action));
                return Err(Fault::caused_by(*refusal, message, fix));
            }
            screen.deliver(&format!("Password: {password}"), &json!({ "password": password }))?;
        }
        change(&self.trial)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_groups_are_replaced_and_removed() {
        let entry = Entry::parse(SECTION, "name = 'ann'\ngroups = ['old']").unwrap();
        let text = |groups| with_groups(entry.clone(), groups).to_setting().text.unwrap();

        assert_eq!(text(vec!["staff".to_owned()]), "groups = [\"staff\"]\nname = \"ann\"\n");
        assert_eq!(text(Vec::new()), "name = \"ann\"\n");
    }

    #[test]
    fn user_commands_find_a_user_by_the_normalized_name() {
        let find = |name| spelling(["Alice", "alice", "Bob"].into_iter(), name);
        let found = ["Alice", "alice", r"OFFICE\bob", "carol"].map(find);
        assert_eq!(found, [Some("Alice".into()), Some("alice".into()), Some("Bob".into()), None]);
    }
}
