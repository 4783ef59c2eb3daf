//! `holdfast client profile`: what the users of a client need to connect, as a file to hand out.

use super::answer::{Answer, Exit, Fault};
use super::files::unsound;
use super::render::clean;
use super::settings::{as_map, fetch};
use crate::config::Config;
use crate::config::shared::{Document, config_of};
use crate::pki::{write_private, write_public};
use crate::profiles::{Access, Client, Profile, Unusable, Wish, profile};
use clap::{Args, Subcommand, ValueEnum};
use holdfast_cluster::SettingMap;
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};

const HELP: &str = "\
No password and no private key is in it. What each client does with it: docs/clients.md

Example:
  holdfast client profile people --for apple --output people.mobileconfig";

#[derive(Debug, Subcommand)]
pub(super) enum ClientCommand {
    /// Write what a user needs to connect, for one kind of client.
    #[command(after_help = HELP)]
    Profile(ProfileArguments),
}

#[derive(Debug, Args)]
pub(super) struct ProfileArguments {
    /// The connection's name.
    name: String,
    /// What the user connects with.
    #[arg(long = "for", value_name = "CLIENT", value_enum)]
    client: Client,
    /// Whose profile it is: a user's name, or a peer's identity; without it the client asks, or the user enters it.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// What the client dials, where it is not the name that the gateway's certificate bears, or the common address.
    #[arg(long, value_name = "NAME")]
    server: Option<String>,
    /// Go by a member's file, not by what a running member says.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Write to this new file, and the authority's certificate beside it if the client needs that apart; nothing is
    /// overwritten.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Put the pre-shared key into it. Only its owner may read the file then.
    #[arg(long, requires = "output")]
    with_key: bool,
}

/// Writes a profile to the output or to a file.
pub(super) fn run(socket: &Path, command: ClientCommand) -> Result<Answer, Fault> {
    let ClientCommand::Profile(arguments) = command;
    let ProfileArguments { name, client, user, server, config, output, with_key } = arguments;
    let settings = match &config {
        Some(file) => of_file(file)?,
        None => as_map(&fetch(socket, with_key)?),
    };
    let access = Access::new(&settings, &name, &Wish { server, user, with_key });
    let mut written = access.and_then(|access| profile(client, &access)).map_err(refused)?;
    written.remarks.extend(faults_of(&settings, &name));
    let kind = client.to_possible_value();
    let mut value = json!({
        "client": kind.as_ref().map(|kind| kind.get_name()),
        "connection": name,
        "remarks": written.remarks,
    });
    let mut remarks = written.remarks.clone();
    let mut put = |key: &str, content: serde_json::Value| {
        if let Some(object) = value.as_object_mut() {
            object.insert(key.to_owned(), content);
        }
    };
    let text = match &output {
        Some(output) => {
            let files = write(output, &written, with_key)?;
            put("files", json!(files));
            let wrote = |file: &PathBuf| format!("wrote {}", clean(&file.display().to_string()));
            files.iter().map(wrote).collect::<Vec<_>>().join("\n")
        }
        None => {
            put("profile", json!(*written.text));
            put("authorities", json!(written.authorities));
            if !written.authorities.is_empty() {
                remarks.push(
                    "its user needs the authority's certificate too: --output writes it beside the profile"
                        .to_owned(),
                );
            }
            written.text.to_string()
        }
    };
    let mut answer = Answer::new(text, &value)?;
    answer.notes = remarks.iter().map(|remark| clean(remark)).collect();
    Ok(answer)
}

/// Returns the faults that `config check` finds in a connection, such as that no peer can get it.
fn faults_of(settings: &SettingMap, name: &str) -> Vec<String> {
    let subject = format!("connection {name:?}");
    let findings = config_of(settings).map(|config| config.warnings).unwrap_or_default();
    let faults = findings.into_iter().filter(|it| it.is_in_status).map(|it| it.problem);
    let faults = faults.filter(|fault| fault.what.starts_with(&subject));
    faults.map(|fault| format!("{}; {}", fault.what, fault.remedy)).collect()
}

/// What all members share, as one member's file says it.
fn of_file(file: &Path) -> Result<SettingMap, Fault> {
    // That one names every problem.
    Config::load(file).map_err(|error| unsound(&error))?;
    let document = Document::load(file).map_err(|error| unsound(&error))?;
    Ok(document.settings().clone())
}

fn refused(unusable: Unusable) -> Fault {
    let Unusable { what, remedy } = unusable;
    Fault { exit: Exit::Failure, message: clean(&what), next_action: clean(&remedy) }
}

/// Writes the profile, and the certificates of authorities beside it: both or none.
fn write(output: &Path, profile: &Profile, is_secret: bool) -> Result<Vec<PathBuf>, Fault> {
    let fault = |error| Fault::failure(error, "nothing is overwritten; choose another --output");
    let mut files = vec![output.to_owned()];
    if !profile.authorities.is_empty() {
        let mut name = output.file_stem().unwrap_or_default().to_owned();
        name.push("-ca.pem");
        let beside = output.with_file_name(name);
        write_public(&beside, profile.authorities.as_bytes()).map_err(fault)?;
        files.push(beside);
    }
    let write = if is_secret { write_private } else { write_public };
    write(output, profile.text.as_bytes()).map_err(|error| {
        for beside in files.iter().skip(1) {
            let _gone = fs::remove_file(beside);
        }
        fault(error)
    })?;
    Ok(files)
}
