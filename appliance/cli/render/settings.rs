//! The text output for connections, users, leases and configuration revisions.

use super::Width;
use super::table::{Column, Table};
use super::text::clean;
use super::time::{duration, rfc3339};
use crate::cli::commands::lease::LeaseRow;
use crate::cli::commands::user::UserRow;
use crate::cli::settings::ConnectionRow;
use crate::common::clock::unix_ms;
use crate::common::plural::counted;
use crate::config::shared::shown_name;
use holdfast_api::{Dial, Dials, Settings};
use holdfast_cluster::Occasion;

/// Returns a connection's state, including the progress of initiation or the next retry if it is
/// down.
fn state(row: &ConnectionRow) -> String {
    let now = unix_ms();
    match () {
        () if row.up => "up".to_owned(),
        () if row.dialling_since_unix_ms > 0 => {
            format!("initiating for {}", duration(now.saturating_sub(row.dialling_since_unix_ms)))
        }
        () if row.next_attempt_unix_ms > 0 => {
            format!("retry in {}", duration(row.next_attempt_unix_ms.saturating_sub(now)))
        }
        () => "down".to_owned(),
    }
}

/// Renders the table of connections, with their numbers of peers and Child SAs.
pub(in crate::cli) fn connections(rows: &[ConnectionRow], width: Width) -> String {
    if rows.is_empty() {
        return "No connection is configured.".to_owned();
    }
    let columns = [
        Column::Text("CONNECTION"),
        Column::Key("STATE"),
        Column::Number("PEERS"),
        Column::Number("CHILD SAS"),
        Column::Text("LAST REFUSAL"),
    ];
    let mut table = Table::new(width, &columns);
    for row in rows {
        table.push([
            row.name.clone(),
            state(row),
            row.peers.to_string(),
            row.child_sas.to_string(),
            row.last_refusal.clone(),
        ]);
    }
    let up = rows.iter().filter(|row| row.up).count();
    let mut text = format!("{}\n{}, {up} up.", table.render(), counted(rows.len(), "connection"));
    let former = rows.iter().filter(|row| row.former_key).map(|row| clean(&row.name));
    let former: Vec<String> = former.collect();
    if !former.is_empty() {
        text += &format!("\nThe previous pre-shared key is still valid for: {}", former.join(", "));
    }
    text
}

/// Renders the table of users.
pub(in crate::cli) fn users(rows: &[UserRow], width: Width) -> String {
    if rows.is_empty() {
        return "No user is configured.".to_owned();
    }
    let mut table = Table::new(width, &[Column::Text("USER")]);
    for row in rows {
        table.push([row.name.clone()]);
    }
    format!("{}\n{}.", table.render(), counted(rows.len(), "user"))
}

/// Renders the table of leased pool addresses.
pub(in crate::cli) fn leases(rows: &[LeaseRow], width: Width) -> String {
    if rows.is_empty() {
        return "No pool address is leased.".to_owned();
    }
    let columns = [
        Column::Key("ADDRESS"),
        Column::Text("IDENTITY"),
        Column::Text("PEER"),
        Column::Text("CONNECTION"),
    ];
    let mut table = Table::new(width, &columns);
    for row in rows {
        let cells = [&row.address, &row.identity, &row.peer, &row.connection];
        table.push(cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { cell.clone() }));
    }
    format!("{}\n{}.", table.render(), counted(rows.len(), "address lease"))
}

/// Renders one line with the state of each connection that the cluster can initiate.
pub(in crate::cli) fn dials(dials: &Dials) -> String {
    let line = |dial: &Dial| {
        let (name, address) = (clean(&dial.connection), clean(&dial.address));
        match dial.state.as_str() {
            "up" => format!("Connection {name} is up."),
            "dialling" => format!(
                "Connection {name} is still being initiated to {address}; see `holdfast connection list`."
            ),
            _ => format!("Connection {name} is down."),
        }
    };
    dials.dials.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Renders the recent configuration revisions, the newest first.
pub(in crate::cli) fn revisions(settings: &Settings, width: Width) -> String {
    if settings.revisions.is_empty() {
        return "There is no cluster-wide configuration yet. Each member uses its local file."
            .to_owned();
    }
    let columns = [
        Column::Number("REVISION"),
        Column::Key("TIME"),
        Column::Text("NOTE"),
        Column::Text("CHANGED"),
    ];
    let mut table = Table::new(width, &columns);
    for revision in &settings.revisions {
        let trial = match revision.confirm_within_s {
            0 => String::new(),
            Occasion::UNTIL_CONFIRMED => " (awaiting confirmation)".to_owned(),
            within_s => format!(" (confirm within {})", duration(u64::from(within_s) * 1_000)),
        };
        table.push([
            revision.revision.to_string(),
            rfc3339(revision.unix_s.saturating_mul(1_000)).unwrap_or_default(),
            format!("{}{trial}", revision.note),
            revision.changed.iter().map(|name| shown_name(name)).collect::<Vec<_>>().join(", "),
        ]);
    }
    table.render()
}
