//! `holdfast connection`: lists, configures and initiates connections.

mod access;
mod algorithms;
mod fields;
mod key;
mod list;
mod sheet;
mod show;
mod trace;

use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::entries::{
    NamedChange, edit_request, entry_of, fetch_entry, is_applied, look_up, put, remove,
    set_disabled, update,
};
use crate::cli::lists::{ListOptions, Screen};
use crate::cli::render::escape;
use crate::cli::request::{call, unexpected_response};
use crate::cli::settings::{ChangeOptions, WithdrawalOptions, change};
use crate::cli::shards::Shards;
use crate::common::programs::examples;
use crate::config::edit::Entry;
use clap::{Args, Subcommand};
use fields::Fields;
use holdfast_api::{
    ChangeSettings, FailureCode, Intent, RequestKind, ResponseKind, StartConnection, quoted,
};
use holdfast_options::Declaration;
use holdfast_options::daemon::connection::{
    ALLOWED_SOURCES, BGP_PASSWORD, DISABLED, NAME, PPK, PSK, REMOTE_ADDRESSES, REMOTE_ID, SECTION,
};
use key::KeyArguments;
use std::path::Path;

#[derive(Debug, Subcommand)]
pub(super) enum ConnectionCommand {
    /// List the connections with their state, connected peers and last failure.
    #[command(after_help = examples!["holdfast connection list", "holdfast connection list --where up=no"])]
    List(ListOptions),
    /// Show a connection's options and state, or the parameter sheet for a partner.
    ///
    /// The state includes the negotiated algorithms and subnets, the traffic in each direction, the
    /// recent failures, and the flows that the access rules have denied.
    #[command(after_help = examples!["holdfast connection show people", "holdfast connection show branch --sheet"])]
    Show {
        /// The connection's name.
        name: String,
        /// Print the values that the partner needs, including the defaults but not the key.
        #[arg(long)]
        sheet: bool,
    },
    /// Add a connection that uses a pre-shared key.
    ///
    /// A new connection requires --remote-ts and --psk-file. If the name exists, the command updates
    /// that connection, and omitted options keep their values.
    #[command(after_help = examples![
        "holdfast connection add branch --remote-id branch.example.org --psk-file branch.psk \\",
        "  --remote-ts 10.78.0.0/16 --local-ts 10.0.1.0/24",
        "# From a partner's parameter sheet",
        "holdfast connection add acme --remote-address 203.0.113.9 --remote-id 203.0.113.9 \\",
        "  --psk-file acme.psk --remote-ts 10.79.0.0/16 --local-ts 10.0.1.0/24 \\",
        "  --ike-encryption AES-256 --ike-integrity SHA-256 --ike-dh 14 --ike-lifetime 8h \\",
        "  --esp-encryption AES-256-GCM --pfs 14 --child-lifetime 1h",
    ])]
    Add(Box<ConnectionArguments>),
    /// Change a connection. Omitted options keep their values.
    #[command(after_help = examples![
        "holdfast connection set branch --pfs 19 --set tunnel_mtu=1300",
        "holdfast connection set branch --allow '10.0.1.20 tcp:443' --allow-both-ways",
        "holdfast connection set branch --unset allow --unset tunnel_mtu",
    ])]
    Set(Box<ConnectionArguments>),
    /// Copy a connection without its keys, and change the given options in the copy.
    #[command(after_help = examples![
        "holdfast connection copy branch depot --remote-id depot.example.org --psk-file new.psk \\",
        "  --remote-ts 10.80.0.0/16",
        "holdfast connection copy people contractors --group contractors \\",
        "  --allow '10.0.1.1 udp:53' --allow '10.0.1.20 tcp:443' --allow-both-ways",
    ])]
    Copy(Box<CopyArguments>),
    /// Disable a connection: close its SAs, and keep its tunnels down until it is enabled.
    #[command(alias = "stop", after_help = examples!["holdfast connection disable branch"])]
    Disable(NamedChange),
    /// Enable a disabled connection.
    #[command(after_help = examples!["holdfast connection enable branch"])]
    Enable(NamedChange),
    /// Rotate a connection's pre-shared key without an outage.
    ///
    /// The previous key stays valid until you run the command with --forget-previous, and established
    /// tunnels stay up. To withdraw a leaked key at once, give --psk-file and --forget-previous
    /// together. That also closes the tunnels that the key has opened.
    #[command(after_help = examples![
        "holdfast connection key branch --psk-file new.psk",
        "# Once all peers use the new key",
        "holdfast connection key branch --forget-previous",
    ])]
    Key(KeyArguments),
    /// Initiate a connection's tunnel now.
    ///
    /// The command waits up to 20 seconds. The exit code is 0 only if the tunnel is up.
    #[command(after_help = examples!["holdfast connection start branch"])]
    Start {
        /// The connection's name.
        name: String,
    },
    /// Show the IKE messages of one connection or address as they pass, until you interrupt the command.
    ///
    /// Each message is shown with its proposals, subnets and notifications, and without secrets. The
    /// command works on any full member.
    #[command(after_help = examples!["holdfast connection trace branch", "holdfast connection trace --address 203.0.113.9 --for 2m"])]
    Trace(trace::TraceArguments),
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
    #[command(flatten)]
    fields: Fields,
    #[command(flatten)]
    withdrawal: WithdrawalOptions,
    #[command(flatten)]
    trial: ChangeOptions,
}

#[derive(Debug, Args)]
pub(super) struct CopyArguments {
    /// The name of the connection to copy.
    from: String,
    /// The name of the new connection.
    to: String,
    #[command(flatten)]
    fields: Fields,
    #[command(flatten)]
    trial: ChangeOptions,
}

/// Runs a `holdfast connection` subcommand.
pub(super) fn run(shards: &Shards, command: ConnectionCommand, screen: &mut Screen<'_>) -> Outcome {
    let socket = &shards.first();
    match command {
        ConnectionCommand::List(view) => view.show(screen, |width| list::run(shards, &view, width)),
        ConnectionCommand::Show { name, sheet: true } => sheet::run(socket, &name, screen.width),
        ConnectionCommand::Show { name, sheet: false } => show::run(socket, &name),
        ConnectionCommand::Trace(arguments) => trace::run(socket, &arguments, screen),
        ConnectionCommand::Add(arguments) => add(socket, &arguments),
        ConnectionCommand::Set(it) => {
            let trial = it.withdrawal.added_to(&it.trial);
            update(socket, SECTION, &it.name, &trial, |entry| it.fields.apply(entry))
        }
        ConnectionCommand::Copy(arguments) => copy(socket, &arguments),
        ConnectionCommand::Disable(change) => {
            set_disabled(socket, SECTION, DISABLED, &change, true)
        }
        ConnectionCommand::Enable(change) => {
            set_disabled(socket, SECTION, DISABLED, &change, false)
        }
        ConnectionCommand::Key(arguments) => key::run(socket, &arguments),
        ConnectionCommand::Start { name } => start(socket, name),
        ConnectionCommand::Remove { name, trial } => remove(socket, SECTION, &name, &trial),
    }
}

/// Adds or updates a connection.
fn add(
    socket: &Path,
    ConnectionArguments { name, fields, withdrawal, trial }: &ConnectionArguments,
) -> Outcome {
    let (present, read) = look_up(socket, SECTION, name)?;
    let exists = present.is_some();
    let mut entry = present.unwrap_or_else(|| Entry::named(SECTION, name));
    fields.apply(&mut entry)?;

    let is_complete = fields.psk_file.is_some() && !fields.remote_ts.is_empty();
    if !exists && !is_complete {
        return Err(Fault::of(
            FailureCode::NotFound,
            format!("there is no connection {} to update", quoted(&name)),
            "correct the name, or give --remote-ts and --psk-file to add the connection",
        ));
    }

    let setting = entry.to_setting();
    let (note, intent) = (setting.name.clone(), Intent { is_addition: true, ..Intent::default() });
    let request = ChangeSettings { intent: Some(intent), ..edit_request(read, vec![setting]) };
    let mut answer = change(socket, request, &withdrawal.added_to(trial), &note)?;
    if exists && is_complete {
        answer.notes.push(format!(
            "connection {} already exists, so this command updates it",
            quoted(&name)
        ));
    }
    Ok(answer)
}

fn copy(socket: &Path, CopyArguments { from, to, fields, trial }: &CopyArguments) -> Outcome {
    let original = entry_of(&fetch_entry(socket, SECTION, from)?, SECTION, from)?;
    if original.has(PSK) && fields.psk_file.is_none() {
        return Err(Fault::usage(
            format!(
                "the key of connection {} is not copied, because partners with the same key can impersonate each other",
                quoted(&from)
            ),
            "give the new connection's key with --psk-file",
        ));
    }

    let mut entry = original.clone();
    entry.set(NAME, to.as_str());
    SECTION.options.iter().filter_map(|it| it.secret()).for_each(|it| entry.remove(it));
    fields.apply(&mut entry)?;

    // Repeating the command is harmless, and completes a change that has missed a shard.
    let (present, read) = look_up(socket, SECTION, to)?;
    if present.is_some() && !is_applied(socket, &entry)? {
        return Err(Fault::usage(
            format!("connection {} already exists", quoted(&to)),
            "choose another name, or change that connection with `holdfast connection set`",
        ));
    }

    let mut answer = put(socket, read, &entry, trial)?;
    answer.notes.extend(notes_on_copy(&original, &entry));
    Ok(answer)
}

/// Returns what the operator may not expect a copy to lack or to keep.
fn notes_on_copy(original: &Entry, copy: &Entry) -> Vec<String> {
    let omitted = [PPK, BGP_PASSWORD].into_iter().filter(|it| original.has(it));
    let mut notes =
        Vec::from_iter(omitted.map(|it| format!("{it} is a secret, and is not copied")));

    if copy.items(REMOTE_ADDRESSES).iter().any(|it| original.items(REMOTE_ADDRESSES).contains(it)) {
        notes.push("the copy has the original's peer address; for another partner, use `holdfast connection set` with --remote-address".to_owned());
    }
    let is_kept = |it: &&Declaration| copy.has(it) && copy.get(it) == original.get(it);
    let kept = [REMOTE_ID, ALLOWED_SOURCES].into_iter().filter(is_kept);
    notes.extend(
        kept.map(|it| format!("the copy has the original's {it}; another partner needs its own")),
    );

    if copy.get(DISABLED).and_then(toml::Value::as_bool) == Some(true) {
        notes.push("the copy is disabled until you run `holdfast connection enable`".to_owned());
    }
    notes
}

/// Initiates a tunnel, and fails unless it comes up.
fn start(socket: &Path, name: String) -> Outcome {
    let request = RequestKind::StartConnection(StartConnection { name });
    let ResponseKind::Dials(started) = call(socket, request)? else {
        return Err(unexpected_response());
    };
    let dial = started.dials.first().ok_or_else(unexpected_response)?;
    Answer::new(format!("Connection {} is up.", escape(&dial.connection)), &started)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_that_would_initiate_to_the_original_partner_gets_a_note() {
        let [original, other] = ["203.0.113.9", "203.0.113.10"].map(|it| {
            Entry::parse(SECTION, &format!("remote_addresses = ['{it}']\nremote_id = '{it}'"))
                .unwrap()
        });

        assert!(notes_on_copy(&original, &original).concat().contains("--remote-address"));
        assert!(notes_on_copy(&original, &original).concat().contains("remote_id"));
        assert!(notes_on_copy(&original, &other).is_empty());
    }
}
