//! `holdfast user list` and `holdfast user show`.

use super::spelling;
use crate::cli::answer::{Answer, Outcome};
use crate::cli::entries::{Shown, entries_of};
use crate::cli::lists::ListOptions;
use crate::cli::render::{Column, Table, Width, escape, or_dash};
use crate::cli::settings::{check_running, fetch};
use crate::common::plural::counted;
use crate::config::edit::Entry;
use holdfast_api::{UserLogin, quoted};
use holdfast_options::daemon::user::{EXPIRES, GROUPS, SECTION};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;

/// One row of `holdfast user list`.
#[derive(Debug, serde::Serialize)]
struct UserRow {
    name: String,
    state: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
    /// The connections that the user can get, or `None` if the daemon does not say.
    connections: Option<Vec<String>>,
}

impl UserRow {
    fn new(entry: &Entry, login: Option<UserLogin>) -> Self {
        // A file may have the date without quotes.
        let expires =
            entry.get(EXPIRES).map(|it| it.as_str().map_or_else(|| it.to_string(), str::to_owned));
        let (state, connections) = login.map(|it| (it.state, it.connections)).unzip();
        let state = state.filter(|it| !it.is_empty()).unwrap_or_else(|| "unknown".to_owned());

        let groups = entry.items(GROUPS).iter().filter_map(|it| Some(it.as_str()?.to_owned()));
        Self {
            name: entry.name().to_owned(),
            state,
            expires,
            groups: groups.collect(),
            connections,
        }
    }

    fn connection(&self) -> String {
        match self.connections.as_deref() {
            None => "unknown".to_owned(),
            Some([]) => "none".to_owned(),
            Some(names) => names.join(" or "),
        }
    }
}

pub(super) fn show(socket: &Path, entry: &Entry) -> Outcome {
    let row = UserRow::new(entry, logins_of(socket, entry.name()).remove(entry.name()));
    let state = format!("State: {}", row.state);
    let connection = escape(&format!("Connection: {}", row.connection()));

    Shown::fetch(socket, SECTION, &row.name)?
        .with("state", &row.state, [state])
        .with("connections", &row.connections, [connection])
        .answer()
}

pub(super) fn list(socket: &Path, view: &ListOptions, width: Width) -> Outcome {
    let entries = entries_of(&fetch(socket, false)?, SECTION)?;
    let mut logins = logins(socket);
    let mut rows: Vec<_> =
        entries.iter().map(|it| UserRow::new(it, logins.remove(it.name()))).collect();

    let picked = view.pick_rows(&mut rows, "user");
    let answer = Answer::new(table(&rows, width), &json!({ "users": rows }))?;
    Ok(picked.complete(answer))
}

fn table(rows: &[UserRow], width: Width) -> String {
    if rows.is_empty() {
        return "No user is configured.".to_owned();
    }

    let mut table = Table::new(width, rows).column(Column::Text("USER"), |row| &row.name);
    if rows.iter().any(|row| !row.groups.is_empty()) {
        table = table.column(Column::Text("GROUPS"), |row| row.groups.join(", "));
    }
    table = table.column(Column::Text("CONNECTION"), UserRow::connection);
    table = table.column(Column::Key("STATE"), |row| &row.state);
    if rows.iter().any(|row| row.expires.is_some()) {
        table = table.column(Column::Key("EXPIRES"), |row| or_dash(row.expires.as_ref()));
    }

    format!("{}\n{}.", table.render(), counted(rows.len(), "user"))
}

/// Returns each local user's state and connections. The map is empty if the daemon cannot tell.
pub(super) fn logins(socket: &Path) -> BTreeMap<String, UserLogin> {
    logins_of(socket, "")
}

/// Does the same for one user, or for all if the name is empty.
fn logins_of(socket: &Path, user: &str) -> BTreeMap<String, UserLogin> {
    let request = holdfast_api::CheckSettings { logins: true, user: user.to_owned() };
    let logins = check_running(socket, request).map(|it| it.logins).unwrap_or_default();
    logins.into_iter().map(|it| (it.user.clone(), it)).collect()
}

/// Returns a warning if the local user `name` does not get `connection`.
pub(in crate::cli) fn other_connection(
    socket: &Path,
    name: &str,
    connection: &str,
) -> Option<String> {
    let logins = logins_of(socket, name);
    let actual = &logins.get(&spelling(logins.keys().map(String::as_str), name)?)?.connections;
    let first = actual.first().filter(|_| actual.iter().all(|it| it != connection))?;
    Some(format!(
        "warning: with a password, user {} gets connection {} instead of {}, whichever profile the device has",
        quoted(&name),
        quoted(&first),
        quoted(&connection)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_list_shows_the_groups_the_state_and_the_expiry() {
        for (options, state, expected) in [
            (
                "groups = ['staff', 'Domain Admins']",
                "enabled",
                "ann staff, Domain Admins none enabled",
            ),
            // The daemon's clock decides.
            ("expires = '2999-01-01'", "expired", "ann none expired 2999-01-01"),
            ("", "", "ann none unknown"),
        ] {
            let entry = Entry::parse(SECTION, &format!("name = 'ann'\n{options}")).unwrap();
            let login = UserLogin { state: state.to_owned(), ..UserLogin::default() };
            let shown = table(&[UserRow::new(&entry, Some(login))], Width::Any);
            assert!(
                Vec::from_iter(shown.split_whitespace()).join(" ").contains(expected),
                "{shown}"
            );
        }
    }
}
