//! `holdfast connection`: lists, configures and initiates connections.

mod access;
mod key;

use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::entries::{look_up, put, remove, set_others};
use crate::cli::lists::{ListOptions, Screen};
use crate::cli::render::{Column, Table, Width, duration, escape, wrap_indented};
use crate::cli::request::{DaemonClient, call, unexpected_response};
use crate::cli::settings::{ChangeOptions, find, read_key};
use crate::cli::shards::{Row, Shards};
use crate::common::clock::unix_ms;
use crate::common::plural::counted;
use crate::common::programs::examples;
use crate::config::edit::{Entry, setting_name};
use access::{Access, AccessArguments};
use clap::{Args, Subcommand};
use holdfast_api::{
    Dial, Dials, DialsRequest, FailureCode, MissingSubnets, RefusalsRequest, RequestKind,
    ResponseKind, SaList, SaListRequest, StartConnection,
};
use holdfast_options::daemon::connection;
use key::KeyArguments;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(super) enum ConnectionCommand {
    /// List the connections with their state, connected peers and last failure.
    ///
    /// Only the owner knows the failures and the time of the next attempt to initiate a tunnel.
    #[command(after_help = examples!["holdfast connection list", "holdfast connection list --where up=no"])]
    List(ListOptions),
    /// Add a connection that uses a pre-shared key, or update any connection. Omitted options keep
    /// their values.
    #[command(after_help = examples![
        "holdfast connection add branch --remote-id branch.example.org --psk-file branch.psk \\",
        "  --remote-ts 10.78.0.0/16 --local-ts 10.0.1.0/24 --set dpd_interval_s=10",
        "holdfast connection add branch --allow '10.0.1.20 tcp:443' --allow '10.0.1.50 tcp:22'",
        "holdfast connection add branch --clear allow",
    ])]
    Add(Box<ConnectionArguments>),
    /// Rotate a connection's pre-shared key without an outage.
    ///
    /// The previous key stays valid until you run the command with --forget-previous. Established
    /// tunnels stay up.
    #[command(after_help = examples![
        "holdfast connection key branch --psk-file new.psk",
        "# Once all peers use the new key",
        "holdfast connection key branch --forget-previous",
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
        trial: ChangeOptions,
    },
}

#[derive(Debug, Args)]
pub(super) struct ConnectionArguments {
    /// The connection's name.
    name: String,
    /// The remote traffic selector: the peer's network inside the tunnel, such as 10.78.0.0/16. May
    /// be repeated. A new connection requires it.
    #[arg(long, value_name = "NETWORK")]
    remote_ts: Vec<String>,
    /// The local traffic selector: a network that the peer reaches, such as 10.0.1.0/24. May be
    /// repeated. The default is the service addresses, which a new gateway from `holdfast init` lacks.
    #[arg(long, value_name = "NETWORK")]
    local_ts: Vec<String>,
    /// Accept only peers with this IKE identity.
    #[arg(long, value_name = "ID")]
    remote_id: Option<String>,
    /// The file that contains the pre-shared key. Use `-` for standard input. A new connection
    /// requires it.
    #[arg(long, value_name = "FILE")]
    psk_file: Option<PathBuf>,
    #[command(flatten)]
    access: AccessArguments,
    /// Set any other `[[connection]]` option, such as `esn=never` or `dpd_interval_s=0`. May be
    /// repeated.
    #[arg(long = "set", value_name = "OPTION=VALUE")]
    others: Vec<String>,
    #[command(flatten)]
    trial: ChangeOptions,
}

/// Runs a `holdfast connection` subcommand.
pub(super) fn run(shards: &Shards, command: ConnectionCommand, screen: &mut Screen<'_>) -> Outcome {
    let socket = &shards.first();
    match command {
        ConnectionCommand::Key(arguments) => key::run(socket, &arguments),
        ConnectionCommand::List(view) => view.show(screen, |width| list(shards, &view, width)),
        ConnectionCommand::Start { name } => {
            let start = RequestKind::StartConnection(StartConnection { name });
            let ResponseKind::Dials(started) = call(socket, start)? else {
                return Err(unexpected_response());
            };
            Answer::new(dials(&started), &started)
        }
        ConnectionCommand::Remove { name, trial } => {
            remove(socket, connection::SECTION, &name, &trial)
        }
        ConnectionCommand::Add(arguments) => add(socket, &arguments),
    }
}

/// Adds or updates a connection.
fn add(socket: &Path, arguments: &ConnectionArguments) -> Outcome {
    let ConnectionArguments { name, remote_ts, local_ts, .. } = arguments;
    let key = arguments.psk_file.as_deref().map(read_key).transpose()?;
    let (present, read) = look_up(socket, connection::SECTION, name)?;
    if present.is_none() && (key.is_none() || remote_ts.is_empty()) {
        return Err(Fault::of(
            FailureCode::NotFound,
            format!("there is no connection {name:?} to update"),
            "correct the name, or give --remote-ts and --psk-file to add the connection",
        ));
    }

    let mut entry = present.unwrap_or_else(|| Entry::named(connection::SECTION, name));
    entry.update(connection::PSK_HEX, key.map(hex::encode));
    entry.update(connection::REMOTE_ID, arguments.remote_id.as_deref());
    for (option, networks) in [(connection::REMOTE_TS, remote_ts), (connection::LOCAL_TS, local_ts)]
    {
        entry.update(option, (!networks.is_empty()).then(|| networks.clone()));
    }
    arguments.access.apply(&mut entry);
    set_others(&mut entry, &arguments.others)?;

    put(socket, read, &entry, &arguments.trial)
}

/// A configured connection and its state, as one row of `holdfast connection list`.
#[derive(Debug, Default, serde::Serialize)]
pub(in crate::cli) struct ConnectionRow {
    pub(in crate::cli) name: String,
    /// True if the connection has a Child SA whose peer answers, and lacks none that the gateway has
    /// to request. A BGP connection also needs a session.
    pub(in crate::cli) up: bool,
    /// True if the connection has BGP tunnels that are up, and none of them has a session.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(in crate::cli) bgp_down: bool,
    pub(in crate::cli) peers: u64,
    pub(in crate::cli) child_sas: u64,
    /// True if the previous pre-shared key is still accepted.
    pub(in crate::cli) former_key: bool,
    /// The connection's `start` option, which says when the cluster initiates the tunnel. It is
    /// empty on a member that is not the owner (active node), and if no peer address is configured.
    pub(in crate::cli) start: String,
    /// The time at which the gateway began its current attempt to initiate this connection's
    /// tunnel, in Unix milliseconds, or 0 if no attempt is in progress.
    pub(in crate::cli) dialling_since_unix_ms: u64,
    /// The time of the gateway's next attempt to initiate this connection's tunnel, in Unix
    /// milliseconds, or 0 if the tunnel is up or no attempt is scheduled.
    pub(in crate::cli) next_attempt_unix_ms: u64,
    /// The latest reason why the gateway refused a peer of this IKE connection, or the peer refused
    /// the gateway. Only the owner (active node) knows it.
    pub(in crate::cli) last_refusal: String,
    /// The first subnet pairs that should have a Child SA and have none. Only the owner knows them.
    pub(in crate::cli) missing_subnets: Vec<MissingSubnets>,
    /// The number of missing subnet pairs that `missing_subnets` leaves out.
    pub(in crate::cli) more_missing_subnets: u64,
    #[serde(flatten)]
    pub(in crate::cli) access: Access,
}

/// Adds the SAs to the rows of their connections. Those of unresponsive peers bring no row up.
pub(in crate::cli) fn count_sas(
    sas: &SaList,
    mut row_of: impl FnMut(&str, &dyn Fn(&mut ConnectionRow)),
) {
    let mut unresponsive = BTreeSet::new();
    for sa in &sas.ike_sas {
        if sa.is_unresponsive() {
            unresponsive
                .extend([sa.initiator_spi, sa.responder_spi].map(|it| (&sa.connection, it)));
        } else {
            row_of(&sa.connection, &|row| row.peers += 1);
        }
    }
    for sa in &sas.child_sas {
        let is_up = !unresponsive.contains(&(&sa.connection, sa.ike_spi));
        row_of(&sa.connection, &|row| {
            (row.up, row.child_sas) = (row.up || is_up, row.child_sas + 1)
        });
    }
}

fn rows(socket: &Path) -> Result<Vec<ConnectionRow>, Fault> {
    let prefix = setting_name(connection::SECTION, "");
    let settings = find(socket, std::slice::from_ref(&prefix))?;
    let mut rows: BTreeMap<&str, (u64, ConnectionRow)> = BTreeMap::new();
    for setting in &settings.settings {
        if let Some(name) = setting.name.strip_prefix(&prefix) {
            let text = setting.text.as_deref().unwrap_or_default();
            let entry = Entry::parse(connection::SECTION, text)
                .unwrap_or_else(|_| Entry::new(connection::SECTION));
            let (former_key, access) = (entry.has(connection::PREVIOUS_PSK), Access::of(&entry));
            let row = ConnectionRow {
                name: name.to_owned(),
                former_key,
                access,
                ..ConnectionRow::default()
            };
            rows.insert(name, (setting.rank, row));
        }
    }
    let mut row_of = |name: &str, change: &dyn Fn(&mut ConnectionRow)| {
        if let Some((_, row)) = rows.get_mut(name) {
            change(row);
        }
    };
    let sas = call(socket, RequestKind::SaList(SaListRequest::default()))?;
    let ResponseKind::SaList(sas) = sas else { return Err(unexpected_response()) };
    count_sas(&sas, &mut row_of);
    let refused = DaemonClient::connect(socket)?.ask(RequestKind::Refusals(RefusalsRequest {}))?;
    let ResponseKind::Refusals(refused) = refused else { return Err(unexpected_response()) };
    // The list starts with the most recent refusal. Iterate in reverse, so that it wins.
    for refused in refused.refusals.iter().rev() {
        for name in refused.connection.split(", ") {
            let why = format!("{}: {}", refused.peer, refused.reason.replace('_', " "));
            row_of(name, &|row| row.last_refusal.clone_from(&why));
        }
    }
    // Ignore errors, because a daemon of an earlier release does not initiate tunnels.
    if let Ok(ResponseKind::Dials(dials)) = call(socket, RequestKind::Dials(DialsRequest {})) {
        for dial in &dials.dials {
            row_of(&dial.connection, &|row| {
                row.start.clone_from(&dial.start);
                row.up &= dial.state == "up";
                row.missing_subnets.clone_from(&dial.missing_subnets);
                row.more_missing_subnets = dial.more_missing_subnets.unwrap_or(0);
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
    // A daemon of an earlier release has no BGP either.
    let sessions = super::routing::sessions(socket).unwrap_or_default().sessions;
    let mut has_session = BTreeMap::<&str, bool>::new();
    for session in sessions.iter().filter(|it| !it.inside) {
        *has_session.entry(&session.name).or_default() |= session.state != "down";
    }
    for (name, _) in has_session.into_iter().filter(|(_, has_session)| !has_session) {
        row_of(name, &|row| (row.up, row.bgp_down) = (false, row.peers > 0));
    }
    let mut rows: Vec<(u64, ConnectionRow)> = rows.into_values().collect();
    rows.sort_by_key(|(rank, _)| *rank);
    Ok(rows.into_iter().map(|(_, row)| row).collect())
}

fn list(shards: &Shards, view: &ListOptions, width: Width) -> Outcome {
    let (mut rows, coverage) = shards.rows(rows)?;
    // A connection that is up in one shard is not down because another shard has none of its peers.
    let up: BTreeSet<_> = rows.iter().filter(|row| row.up).map(|row| row.name.clone()).collect();
    rows.retain(|row| row.up || !row.missing_subnets.is_empty() || !up.contains(&row.name));
    let picked = view.pick_rows(&mut rows, "connection");
    let answer = coverage.answer(connections(&rows, width), &json!({ "connections": rows }))?;
    Ok(picked.complete(answer))
}

/// Returns an IKE connection's state, including the progress of initiation or the next retry if it
/// is down.
fn state(row: &ConnectionRow) -> String {
    let now = unix_ms();
    // The Child SAs of a peer that does not answer carry nothing.
    let is_refused = |it: &MissingSubnets| !matches!(&*it.answer, "" | "peer_unresponsive");
    match () {
        () if row.up => "up".to_owned(),
        () if row.bgp_down => "BGP down".to_owned(),
        () if row.dialling_since_unix_ms > 0 => {
            format!("initiating for {}", duration(now.saturating_sub(row.dialling_since_unix_ms)))
        }
        () if row.child_sas > 0 && row.missing_subnets.iter().any(is_refused) => {
            "partial".to_owned()
        }
        () if row.next_attempt_unix_ms > 0 => {
            format!("retry in {}", duration(row.next_attempt_unix_ms.saturating_sub(now)))
        }
        () => "down".to_owned(),
    }
}

/// Renders the table of connections, with their numbers of peers and Child SAs.
pub(in crate::cli) fn connections(rows: &[Row<ConnectionRow>], width: Width) -> String {
    if rows.is_empty() {
        return "No connection is configured.".to_owned();
    }
    let mut table = Table::new(width, rows)
        .shard_column(|row| row.shard)
        .column(Column::Text("CONNECTION"), |row| &row.name)
        .column(Column::Key("STATE"), |row| state(row))
        .column(Column::Number("PEERS"), |row| row.peers)
        .column(Column::Number("CHILD SAS"), |row| row.child_sas);
    for (column, cell) in access::COLUMNS {
        if rows.iter().any(|row| !cell(&row.access).is_empty()) {
            table = table.column(column, move |row| cell(&row.access));
        }
    }
    let table = table.column(Column::Text("LAST REFUSAL"), |row| &row.last_refusal);
    let mut names = BTreeSet::new();
    let rows: Vec<_> = rows.iter().filter(|row| names.insert(&row.name)).collect();
    let up = rows.iter().filter(|row| row.up).count();
    let mut text = format!("{}\n{}, {up} up.", table.render(), counted(rows.len(), "connection"));
    for row in &rows {
        text += &missing_subnets(row, width);
    }
    let previous = rows.iter().filter(|row| row.former_key).map(|row| escape(&row.name));
    let previous: Vec<String> = previous.collect();
    if !previous.is_empty() {
        text +=
            &format!("\nThe previous pre-shared key is still valid for: {}", previous.join(", "));
    }
    text
}

/// Renders a line for each subnet pair that a connection lacks.
fn missing_subnets(row: &ConnectionRow, width: Width) -> String {
    let name = &row.name;
    let pairs = row.missing_subnets.iter().map(|MissingSubnets { local, remote, answer }| {
        let answer = if answer.is_empty() { "no answer yet" } else { answer }.replace('_', " ");
        format!("{name} lacks {local} - {remote}: {answer}")
    });
    let more = counted(row.more_missing_subnets, "more subnet pair");
    let more = (row.more_missing_subnets > 0).then(|| format!("{name} lacks {more}"));
    pairs.chain(more).map(|line| format!("\n{}", wrap_indented(&line, 2, width))).collect()
}

/// Renders one line with the state of each connection that the cluster can initiate.
fn dials(dials: &Dials) -> String {
    let line = |dial: &Dial| {
        let (name, address) = (escape(&dial.connection), escape(&dial.address));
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
