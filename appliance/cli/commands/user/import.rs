//! `holdfast user import`: adds and updates the users of a spreadsheet in one revision.
//!
//! The passwords and profiles are written before the change, so that no user can exist whose
//! generated password is lost. A cell that is empty changes nothing, and no user is removed.

use super::list::logins;
use super::new_files::NewFiles;
use super::profile::{ProfileChoice, connection_for};
use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::commands::client;
use crate::cli::entries::{edit_request, entries_of, texts};
use crate::cli::render::escape;
use crate::cli::request::unexpected_response;
use crate::cli::settings::{
    ChangeOptions, WithdrawalOptions, as_map, change, fetch, generate_password, preview, read_input,
};
use crate::common::pki::write_private;
use crate::common::plural::counted;
use crate::config::edit::{Entry, setting_name};
use crate::config::encoding::{self, Encoding};
use crate::config::files::CONFIG_BYTES_MAX;
use crate::convert::profiles::{Client, ClientSettings, advised_profile};
use crate::convert::user_sheet::{self, BadRow, Row, Sheet};
use clap::Args;
use holdfast_api::{FailureCode, Setting, Settings};
use holdfast_eap::normal_name;
use holdfast_member::limits::PLANNED_LOGINS_MAX;
use holdfast_options::daemon::shards;
use holdfast_options::daemon::user::{DISABLED, EXPIRES, GROUPS, PASSWORD, SECTION};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::ops::RangeInclusive;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The number of bad rows, and of remarks on profiles, that are printed.
const SHOWN_MAX: usize = 20;

#[derive(Debug, Args)]
pub(in crate::cli) struct ImportArguments {
    /// The CSV file. Use `-` for standard input.
    file: PathBuf,
    /// Generate a password for each new user who has none, and write these passwords to this new CSV
    /// file. Only you can read the file.
    #[arg(long, value_name = "FILE")]
    generate_passwords: Option<PathBuf>,
    /// Give existing users the passwords in the file. By default, they keep their passwords.
    #[arg(long)]
    replace_passwords: bool,
    /// Skip the column with this title. Separate several titles with commas.
    #[arg(long, value_name = "TITLE", value_delimiter = ',')]
    ignore_column: Vec<String>,
    /// Import the row on this line although it looks like a heading, a hint, a total or a placeholder.
    /// Separate several lines or ranges with commas, as in 7,20-35.
    #[arg(long, value_name = "LINE", value_delimiter = ',', value_parser = line_range)]
    accept_row: Vec<RangeInclusive<u64>>,
    /// Read the file in this encoding, such as windows-1252, instead of UTF-8. A byte order mark
    /// takes precedence.
    #[arg(long, value_name = "NAME", value_parser = encoding::named)]
    encoding: Option<&'static Encoding>,
    #[command(flatten)]
    choice: ProfileChoice,
    /// The directory for the profiles. A user who already has a profile there keeps it.
    #[arg(long, value_name = "DIRECTORY", default_value = ".", requires = "profile")]
    output: PathBuf,
    /// The connection for the profiles of users who can get several.
    #[arg(long, value_name = "NAME", requires = "profile")]
    connection: Option<String>,
    #[command(flatten)]
    withdrawal: WithdrawalOptions,
    #[command(flatten)]
    options: ChangeOptions,
}

/// A row, and the setting that results from it.
struct User {
    row: Row,
    origin: Origin,
    setting: Setting,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Existing,
    New,
    NewWithGeneratedPassword,
}

impl ImportArguments {
    pub(super) fn run(&self, socket: &Path) -> Outcome {
        let bytes = read_input(&self.file, CONFIG_BYTES_MAX)?;
        let options = user_sheet::Options {
            encoding: self.encoding,
            ignored_columns: &self.ignore_column,
            accepted_rows: &self.accept_row,
        };
        let Sheet { rows, skipped } =
            user_sheet::read(&bytes, &options).map_err(|it| self.refusal(&it))?;

        let settings = fetch(socket, false)?;
        if texts(&settings, shards::SECTION).next().is_some() {
            let next_action = "add the users to a file for `holdfast config apply`";
            return Err(Fault::failure("`user import` does not work with shards", next_action));
        }
        let users = self.merge(rows, &settings)?;

        let mut files = NewFiles::default();
        let mut lines = Vec::from_iter(self.write_passwords(&users, &mut files)?);
        let mut remarks = BTreeSet::new();
        if let Some(kind) = self.choice.profile {
            let wanted = self.wanted_profiles(socket, &settings, &users, kind, &mut remarks)?;
            lines.extend(self.write_profiles(&settings, wanted, kind, &mut files, &mut remarks)?);
        }

        let request = edit_request(settings.revision, settings_of(&users));
        let outcome =
            change(socket, request, &self.withdrawal.added_to(&self.options), "import users");
        let (mut answer, files) = files.settle(outcome).map_err(|it| self.with_line(it, &users))?;

        let kept = users
            .iter()
            .filter(|it| self.keeps_password(it.origin) && it.row.password().is_some())
            .count();
        if kept > 0 {
            let kept = counted(kept, "existing password");
            answer
                .notes
                .push(format!("kept {kept}; to use those in the file, add --replace-passwords"));
        }

        if let Some(first) = skipped.first() {
            let count = counted(skipped.len(), "row");
            answer.notes.push(format!(
                "skipped {count} above the header or repeating it, starting at line {first}"
            ));
        }

        answer.notes.extend(remarks.iter().take(SHOWN_MAX).map(|it| escape(it)));
        summarize(answer, &users, &files, &lines)
    }

    /// Returns whether a row's password is ignored. An old sheet may have that of a lost device.
    fn keeps_password(&self, origin: Origin) -> bool {
        origin == Origin::Existing && !self.replace_passwords
    }

    /// Applies each row to the user's present entry.
    fn merge(&self, rows: Vec<Row>, settings: &Settings) -> Result<Vec<User>, Fault> {
        let entries = entries_of(settings, SECTION)?;
        let exact: BTreeMap<_, _> = entries.iter().map(|it| (it.name(), it)).collect();
        let similar: BTreeMap<_, _> =
            exact.values().map(|it| (normal_name(it.name()), *it)).collect();

        let (mut users, mut lacking) = (Vec::new(), Vec::new());
        for mut row in rows {
            let known =
                exact.get(row.name.as_str()).or_else(|| similar.get(&normal_name(&row.name)));
            let mut entry =
                known.map_or_else(|| Entry::named(SECTION, &row.name), |it| (*it).clone());

            let origin = if known.is_some() {
                Origin::Existing
            } else if row.password().is_some() {
                Origin::New
            } else if self.generate_passwords.is_some() {
                row.set_password(&String::from_utf8_lossy(&generate_password()?));
                Origin::NewWithGeneratedPassword
            } else {
                lacking.push(row.line);
                continue;
            };

            entry.update(PASSWORD, row.password().filter(|_| !self.keeps_password(origin)));
            entry.update(GROUPS, Some(row.groups.clone()).filter(|it| !it.is_empty()));
            entry.update(EXPIRES, row.expires.as_deref());
            match row.disabled {
                Some(true) => entry.set(DISABLED, true),
                Some(false) => entry.remove(DISABLED),
                None => {}
            }

            row.name = entry.name().to_owned();
            users.push(User { row, origin, setting: entry.to_setting() });
        }

        let Some(&line) = lacking.first() else { return Ok(users) };
        let what = format!(
            "the new user has no password ({} in all); fill it in, or add --generate-passwords FILE",
            counted(lacking.len(), "such row")
        );
        Err(self.refusal(&[BadRow { line, what }]))
    }

    /// Saves the generated passwords, if there are any, and returns a line for the answer.
    fn write_passwords(
        &self,
        users: &[User],
        files: &mut NewFiles,
    ) -> Result<Option<String>, Fault> {
        let generated = users.iter().filter(|it| it.origin == Origin::NewWithGeneratedPassword);
        let count = generated.clone().count();
        let is_due = count > 0 && !self.options.dry_run;
        let Some(file) = self.generate_passwords.as_ref().filter(|_| is_due) else {
            return Ok(None);
        };

        let next_action =
            "give --generate-passwords a new file in a writable directory; nothing was changed";
        let fault = |what: String| Fault::of(FailureCode::FileAccess, escape(&what), next_action);
        let list = user_sheet::password_list(generated.map(|it| &it.row));
        files.add(file, |pending| {
            write_private(pending, list.as_bytes()).map_err(|it| fault(it.to_string()))?;
            Ok(vec![pending.to_owned()])
        })?;
        files.sync()?;

        Ok(Some(format!("Wrote {} to {}", counted(count, "password"), file.display())))
    }

    /// Returns the users who need a profile, by the connection that the daemon will give them.
    fn wanted_profiles<'a>(
        &self,
        socket: &Path,
        settings: &Settings,
        users: &'a [User],
        kind: Client,
        remarks: &mut BTreeSet<String>,
    ) -> Result<BTreeMap<String, Vec<&'a Row>>, Fault> {
        // A plan lists only the users whom it changes, and only a limited number of them.
        let mut logins = logins(socket);
        for part in users.chunks(PLANNED_LOGINS_MAX) {
            let plan = preview(socket, edit_request(settings.revision, settings_of(part)))?;
            logins.extend(plan.logins.into_iter().map(|it| (it.user.clone(), it)));
        }

        let settings = as_map(settings);
        let (mut wanted, mut skipped) =
            (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
        for User { row, origin, .. } in users {
            let actual = logins.remove(&row.name).unwrap_or_default().connections;
            let reason = if *origin == Origin::Existing && self.profile_file(row, kind).exists() {
                "the file already exists"
            } else if actual.is_empty() {
                "no connection admits the user"
            } else if self.choice.with_password && row.password().is_none() {
                "the row lacks the password"
            } else if self.choice.with_password && self.keeps_password(*origin) {
                "the row's password may not be in force without --replace-passwords"
            } else {
                let connection = connection_for(&settings, actual, self.connection.as_deref())?;
                wanted.entry(connection).or_default().push(row);
                continue;
            };
            skipped.entry(reason).or_default().push(row.line);
        }

        remarks.extend(skipped.iter().map(|(reason, lines)| {
            let (count, first) = (counted(lines.len(), "profile"), lines[0]);
            format!("skipped {count}, starting at line {first}, because {reason}")
        }));
        Ok(wanted)
    }

    /// Writes the profiles, and returns a line for the answer. A dry run only generates them.
    fn write_profiles(
        &self,
        settings: &Settings,
        wanted: BTreeMap<String, Vec<&Row>>,
        kind: Client,
        files: &mut NewFiles,
        remarks: &mut BTreeSet<String>,
    ) -> Result<Option<String>, Fault> {
        let count: usize = wanted.values().map(Vec::len).sum();
        let is_due = count > 0 && !self.options.dry_run;
        if is_due {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.output).map_err(
                |error| {
                    let what = escape(&format!("cannot create {}: {error}", self.output.display()));
                    Fault::of(FailureCode::FileAccess, what, "choose another --output")
                },
            )?;
        }

        let (settings, options) = (as_map(settings), self.choice.options());
        for (connection, rows) in wanted {
            let mut access =
                ClientSettings::new(&settings, &connection, &options).map_err(client::refused)?;

            for row in rows {
                let password = row.password().filter(|_| self.choice.with_password);
                access.set_user(&row.name, password).map_err(client::refused)?;
                let profile = advised_profile(kind, &access).map_err(client::refused)?;

                if is_due {
                    let file = self.profile_file(row, kind);
                    files.add(&file, |it| client::write(it, &profile, password.is_some()))?;
                }
                remarks.extend(profile.remarks);
            }
        }

        Ok(is_due
            .then(|| format!("Wrote {} to {}", counted(count, "profile"), self.output.display())))
    }

    fn profile_file(&self, row: &Row, kind: Client) -> PathBuf {
        self.output.join(kind.distinct_file_name(&row.name))
    }

    fn refusal(&self, faults: &[BadRow]) -> Fault {
        let describe = |it| escape(&format!("{}: {it}", self.file.display()));
        let mut lines: Vec<_> = faults.iter().take(SHOWN_MAX).map(describe).collect();
        if faults.len() > SHOWN_MAX {
            lines.push(format!("and {}", counted(faults.len() - SHOWN_MAX, "more row")));
        }

        let next_action = "correct this, and run the command again; nothing was changed";
        Fault::of(FailureCode::FileInvalid, lines.join("\n"), next_action)
    }

    /// Adds the row of the hazard for which the daemon has refused the change.
    fn with_line(&self, mut fault: Fault, users: &[User]) -> Fault {
        let consent = self.options.consent.to_api();
        let mut findings = fault.cause.plan.iter().flat_map(|it| &it.findings);
        let subjects = findings.find(|it| consent.refuses(it)).map_or(&[][..], |it| &it.subjects);

        if let Some(user) = users.iter().find(|it| subjects.contains(&it.setting.name)) {
            let place = escape(&format!("{}: line {}: ", self.file.display(), user.row.line));
            fault.message.insert_str(0, &place);
        }
        fault
    }
}

/// Parses a line number, or a range such as `20-35`.
fn line_range(text: &str) -> Result<RangeInclusive<u64>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<u64>(), last.parse::<u64>()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("expected a line number, or a range such as 20-35"),
    }
}

fn settings_of(users: &[User]) -> Vec<Setting> {
    users.iter().map(|it| it.setting.clone()).collect()
}

/// Replaces the plan's line for each new user with counts, and adds the `written` lines.
fn summarize(answer: Answer, users: &[User], files: &[String], written: &[String]) -> Outcome {
    let mut value: Value = serde_json::from_str(&answer.json).map_err(|_| unexpected_response())?;
    let changes = value["plan"]["changes"].as_array().map_or(0, Vec::len);
    let added = users.iter().filter(|it| it.origin != Origin::Existing).count();
    let (updated, unchanged) = (changes.saturating_sub(added), users.len().saturating_sub(changes));

    value["users"] = json!({ "added": added, "updated": updated, "unchanged": unchanged });
    value["files"] = json!(files);

    let addition = format!("+ {}", setting_name(SECTION, ""));
    let is_shown = |line: &&str| added <= SHOWN_MAX || !line.starts_with(&addition);
    let mut lines = vec![format!("Users: {added} new, {updated} updated, {unchanged} unchanged.")];
    lines.extend(answer.text.lines().filter(is_shown).map(str::to_owned));
    lines.extend(written.iter().map(|it| escape(it)));

    Ok(Answer { notes: answer.notes, exit: answer.exit, ..Answer::new(lines.join("\n"), &value)? })
}
