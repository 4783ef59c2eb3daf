//! `holdfast user add --profile`: writes the client profile of a new user.

use super::new_files::NewFiles;
use crate::cli::answer::{Answer, Fault, Outcome};
use crate::cli::commands::client;
use crate::cli::render::escape;
use crate::cli::settings::{as_map, fetch};
use crate::config::shared::text_of;
use crate::convert::profiles::{Client, ProfileOptions};
use clap::Args;
use holdfast_api::SettingsPlan;
use holdfast_cluster::SettingMap;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(in crate::cli) struct UserProfile {
    #[command(flatten)]
    choice: ProfileChoice,
    /// The profile's file. The default is named after the user, in the current directory.
    #[arg(long, value_name = "FILE", requires = "profile")]
    output: Option<PathBuf>,
}

/// The options that say which kind of profile a new user gets.
#[derive(Debug, Args)]
pub(super) struct ProfileChoice {
    /// Also write a profile for this kind of VPN client.
    #[arg(long, value_name = "CLIENT", value_enum)]
    pub(super) profile: Option<Client>,
    /// Include the password in the profile, because a Mac may not ask for it. Only you can read the
    /// file.
    #[arg(long, requires = "profile")]
    pub(super) with_password: bool,
    /// Make an Apple device connect automatically whenever it uses the network, which includes
    /// reconnecting after sleep or an outage.
    #[arg(long, requires = "profile")]
    on_demand: bool,
    /// The name (SSID) of a Wi-Fi network on which an on-demand VPN disconnects. Repeat the option
    /// for several networks.
    #[arg(long, value_name = "SSID", requires = "on_demand")]
    trusted_wifi: Vec<String>,
}

impl ProfileChoice {
    pub(super) fn options(&self) -> ProfileOptions {
        let on_demand = self.on_demand.then(|| self.trusted_wifi.clone());
        ProfileOptions { on_demand, ..ProfileOptions::default() }
    }
}

/// A profile that is not written yet.
pub(super) struct Prepared {
    settings: SettingMap,
    connection: String,
    kind: Client,
    options: ProfileOptions,
    with_password: bool,
    output: PathBuf,
}

impl UserProfile {
    /// Tries the profile if one is wanted, so that an unsuitable client fails before any question.
    pub(super) fn prepare(
        self,
        socket: &Path,
        user: &str,
        meant: Option<&str>,
        plan: impl FnOnce() -> Result<SettingsPlan, Fault>,
    ) -> Result<Option<Prepared>, Fault> {
        let Some(kind) = self.choice.profile else { return Ok(None) };
        let settings = as_map(&fetch(socket, false)?);
        if settings.with_prefix("shards.").next().is_some() {
            let next_action = "omit --profile, and run `holdfast client profile` afterwards";
            return Err(Fault::failure("--profile does not work with shards", next_action));
        }
        let actual = plan()?.logins.pop().map(|it| it.connections).unwrap_or_default();
        let connection = connection_for(&settings, actual, meant)?;
        let options = ProfileOptions { user: Some(user.to_owned()), ..self.choice.options() };
        client::generate(&settings, &connection, kind, &options)?;
        let output = self.output.unwrap_or_else(|| kind.file_name(user).into());
        let with_password = self.choice.with_password;
        Ok(Some(Prepared { settings, connection, kind, options, with_password, output }))
    }
}

impl Prepared {
    /// Writes the profile and adds the user, or does neither.
    pub(super) fn write_and(mut self, password: &str, add: impl FnOnce() -> Outcome) -> Outcome {
        self.options.password = self.with_password.then(|| password.as_bytes().into());
        let profile = client::generate(&self.settings, &self.connection, self.kind, &self.options)?;

        let mut files = NewFiles::default();
        files.add(&self.output, |file| client::write(file, &profile, self.with_password))?;
        let (added, names) = files.settle(add())?;

        let text =
            names.iter().fold(added.text, |text, it| format!("{text}\nWrote {}", escape(it)));
        let mut value: serde_json::Value = serde_json::from_str(&added.json).unwrap_or_default();
        value["files"] = names.into();
        let remarks = profile.remarks.iter().map(|it| escape(it));
        let remarks =
            remarks.filter(|it| !added.notes.iter().any(|note| note.contains(it))).collect();
        let notes = [added.notes, remarks].concat();
        Ok(Answer { notes, ..Answer::new(text, &value)? })
    }
}

/// Returns the connection for a profile. `actual` has the connections that the login can get, and is
/// empty if the user cannot log in yet or the daemon does not say.
pub(super) fn connection_for(
    settings: &SettingMap,
    actual: Vec<String>,
    meant: Option<&str>,
) -> Result<String, Fault> {
    // A name that does not exist is refused when the profile is generated.
    let is_contradicted = |name: &&str| {
        !actual.is_empty()
            && actual.iter().all(|it| it != name)
            && settings.contains_key(&format!("connection.{name}"))
    };

    match (meant.filter(|it| !is_contradicted(it)), &actual[..]) {
        (Some(name), _) => Ok(name.to_owned()),
        (None, []) => only_connection(settings),
        (None, [first, rest @ ..]) if rest.is_empty() || meant.is_some() => Ok(first.clone()),
        (None, several) => Err(Fault::usage(
            escape(&format!(
                "the user's connection depends on the device or its address: {}",
                several.join(", ")
            )),
            "choose one with --connection",
        )),
    }
}

fn only_connection(settings: &SettingMap) -> Result<String, Fault> {
    let names = settings.with_prefix("connection.").filter_map(|(_, setting)| {
        let entry: toml::Table = text_of(setting).parse().ok()?;
        entry.get("auth").filter(|it| it.as_str() == Some("eap"))?;
        Some(entry.get("name")?.as_str()?.to_owned())
    });
    match &names.collect::<Vec<_>>()[..] {
        [only] => Ok(only.clone()),
        [] => Err(Fault::usage(
            "no connection has auth = \"eap\"",
            "add one; see docs/remote-access.md",
        )),
        several => Err(Fault::usage(
            escape(&format!("several connections have auth = \"eap\": {}", several.join(", "))),
            "choose one with --connection",
        )),
    }
}
