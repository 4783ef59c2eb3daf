//! The content of a backup: everything that a rebuilt gateway needs, so that its peers and users
//! notice no difference.
//!
//! A backup has no SAs, and no key of a member or of the cluster's CA. A rebuilt cluster is therefore
//! a new one, which members of the previous cluster cannot disturb.

mod envelope;
mod restoring;
#[cfg(test)]
mod tests;

use super::answer::{Fault, config_error};
use super::host_setup::sharing::HOOKS_DIRECTORY;
use super::render::{escape, escape_lines, rfc3339};
use super::settings::{read_input, read_secret};
use crate::common::durable;
use crate::common::joining::machine::{directory, names_beside};
use crate::common::pki::gateway_ca;
use crate::common::placement::placement;
use crate::common::saved_crls::{self, EncodedCrl};
use crate::config::edit::Editor;
use crate::config::files::{self, BULK_BYTES_MAX, CONFIG_BYTES_MAX};
use crate::config::shared::{self, Document};
use crate::config::{encoding, only_line, shortened, text};
use holdfast_api::{FailureCode, quoted};
use holdfast_cluster::SettingMap;
use holdfast_options::daemon::{cluster, dpdk, log, member, outside, targets};
use openssl::base64;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::net::Ipv4Addr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;
use toml::{Table, Value};
use zeroize::{Zeroize, Zeroizing};

/// The beginning of the names of the hook that moves addresses, and of its settings.
pub(super) const ADDRESS_HOOK: &str = "move-address";

/// The beginning of the line in which `holdfast config show` names its revision.
pub(super) const REVISION_COMMENT: &str = "# revision shown: ";

/// The beginning of the line in which a file remembers the kinds of entries that it manages.
pub(super) const KINDS_COMMENT: &str = "# manages:";

/// A backup, or an export, which has only the settings.
#[derive(Default, Serialize, Deserialize)]
pub struct Backup {
    /// The cluster-wide configuration, with its secrets.
    #[serde(with = "as_text")]
    pub(super) settings: SettingMap,
    /// The users that a restore has taken out of `settings`, to give them to the running daemon.
    #[serde(skip)]
    pub(super) users_apart: SettingMap,
    /// The local sections of the member that wrote the backup.
    pub(super) local: Table,
    /// The addresses of the members' machines.
    pub(super) machines: Vec<Ipv4Addr>,
    /// The DNS servers of the machine that wrote the backup.
    pub(super) resolvers: Vec<Ipv4Addr>,
    /// The files beside the configuration, by their relative paths.
    pub(super) files: BTreeMap<String, SavedFile>,
    /// The CRL distribution points that the cluster has learned. They are not among the `files`,
    /// because earlier releases refuse a file that they do not know.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) crls: Vec<EncodedCrl>,
    /// The revision that the file names, if it is the output of `holdfast config show`.
    #[serde(skip)]
    pub(super) shown_revision: Option<u64>,
    /// The rest of each line in which the file says which kinds of entries it manages.
    #[serde(skip)]
    pub(super) managed_kinds: Vec<String>,
    /// The backup's date, revision and release, which earlier releases neither write nor read.
    pub(super) origin: Option<Origin>,
}

/// The facts that distinguish one backup of a gateway from another.
#[derive(Serialize, Deserialize)]
pub(super) struct Origin {
    pub(super) unix_s: u64,
    /// The revision of the cluster-wide configuration.
    pub(super) revision: u64,
    /// The release of the command that wrote the backup.
    pub(super) release: String,
}

impl std::fmt::Display for Origin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { unix_s, revision, release } = self;
        let date = rfc3339(unix_s.saturating_mul(1_000));
        let date = date.as_deref().unwrap_or("an unknown time");

        write!(
            f,
            "the backup has revision {revision}, and was written at {date} by release {release}"
        )
    }
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup").field("files", &self.files.keys()).finish_non_exhaustive()
    }
}

/// A key, a hook or a hook's settings.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedFile {
    is_executable: bool,
    base64: String,
}

impl SavedFile {
    fn content(&self) -> std::io::Result<Zeroizing<Vec<u8>>> {
        Ok(base64::decode_block(&self.base64)?.into())
    }
}

impl Drop for SavedFile {
    fn drop(&mut self) {
        self.base64.zeroize();
    }
}

/// Stores the settings as the text of an export, which every release reads.
mod as_text {
    use super::{Document, Path, SettingMap, Zeroizing, shared};
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(super) fn serialize<S: Serializer>(all: &SettingMap, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&shared::render_as_stored(all))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<SettingMap, D::Error> {
        let text = Zeroizing::new(String::deserialize(from)?);
        let document = Document::parse(&text, Path::new(".")).map_err(D::Error::custom)?;
        match document.own_sections().keys().next() {
            Some(name) => Err(D::Error::custom(format!("[{name}] needs a later release"))),
            None => Ok(document.settings().clone()),
        }
    }
}

/// Returns the rest of each line that begins with `start`.
fn comments<'a>(text: &'a [u8], start: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = std::str::from_utf8(text).unwrap_or_default().lines();
    lines.filter_map(move |line| line.trim_start().strip_prefix(start))
}

/// Returns the rest of each [`KINDS_COMMENT`] in a file.
pub(super) fn managed_kinds(text: &[u8]) -> Vec<String> {
    comments(text, KINDS_COMMENT).map(str::to_owned).collect()
}

/// Finds the [`REVISION_COMMENT`] in a file.
fn shown_revision(text: &[u8]) -> Option<u64> {
    comments(text, REVISION_COMMENT).find_map(|it| it.trim().parse().ok())
}

/// Returns whether a backup may hold the file with this relative path. Nothing else is restored, so
/// a backup cannot write outside the configuration's directory.
fn is_saved(path: &str) -> bool {
    match path.split_once('/') {
        Some((HOOKS_DIRECTORY, name)) => {
            !name.is_empty() && !name.starts_with('.') && !name.contains('/')
        }
        Some(_) => false,
        None => path == gateway_ca::KEY_FILE || path.starts_with(ADDRESS_HOOK),
    }
}

/// Reads the passphrase in the first line of a file, if a file is named.
pub(super) fn passphrase(file: Option<&Path>) -> Result<Option<Zeroizing<String>>, Fault> {
    let Some(file) = file else { return Ok(None) };
    only_line(&read_secret(file)?).map(Some).map_err(|what| {
        let message = format!("{}: {what}", file.display());
        Fault::of(
            FailureCode::FileInvalid,
            escape(&message),
            "give the passphrase as one line of text",
        )
    })
}

/// Gives `settings` the value that `name` has in `source`, which may be none.
fn copy_setting(settings: &mut SettingMap, source: &SettingMap, name: &str) {
    match source.get(name) {
        Some(setting) => settings.insert(name.to_owned(), setting.clone()),
        None => settings.remove(name),
    };
}

impl Backup {
    /// Reads a backup, or a configuration file such as an export.
    pub(super) fn load(file: &Path, passphrase_file: Option<&Path>) -> Result<Self, Fault> {
        Self::load_part(file, passphrase_file, |_| Ok(SettingMap::new()))
    }

    /// Reads a file like [`Self::load`]. `unmanaged` gets the file's [`KINDS_COMMENT`] lines, and returns
    /// the settings outside the file that its entries may refer to.
    pub(super) fn load_part(
        file: &Path,
        passphrase_file: Option<&Path>,
        unmanaged: impl FnOnce(&[String]) -> Result<SettingMap, Fault>,
    ) -> Result<Self, Fault> {
        // A pipe can be read only once, and a configuration file's errors name the file and line.
        let is_pipe = file == Path::new("-") || file.metadata().is_ok_and(|it| !it.is_file());
        // A backup also has the hooks, so it can be larger than any configuration.
        let is_backup = !is_pipe && files::open(file).is_ok_and(envelope::begins);
        let limit = if is_backup { BULK_BYTES_MAX } else { CONFIG_BYTES_MAX };
        let bytes = match read_input(file, limit) {
            Err(fault) if is_pipe || is_backup => return Err(fault),
            Ok(bytes) if bytes.is_empty() => {
                let what = escape(&format!("{}: the file is empty", file.display()));
                return Err(Fault::of(
                    FailureCode::FileInvalid,
                    what,
                    "check the command that wrote the file",
                ));
            }
            read => read.unwrap_or_default(),
        };
        let text = encoding::to_utf8(&bytes);
        if envelope::is_in(&text) {
            let passphrase = passphrase(passphrase_file)?;
            return Self::decode(&text, passphrase.as_deref().map(String::as_str)).map_err(|it| {
                Fault::failure(escape(&format!("{}: {it}", file.display())), it.remedy())
            });
        }
        if passphrase_file.is_some() && !text.is_empty() {
            let message = format!("{} is not an encrypted backup", file.display());
            return Err(Fault::failure(escape(&message), envelope::Error::NotEncrypted.remedy()));
        }
        let managed_kinds = managed_kinds(&text);
        let rest = unmanaged(&managed_kinds)?;
        let settings = match is_pipe {
            true => parse_piped(file, &bytes, &rest)?,
            false => Document::load_proposed(file, &rest).map_err(|error| config_error(&error))?,
        };
        Ok(Self {
            settings,
            shown_revision: shown_revision(&text),
            managed_kinds,
            ..Self::default()
        })
    }

    fn decode(bytes: &[u8], passphrase: Option<&str>) -> Result<Self, envelope::Error> {
        let backup: Self = serde_json::from_slice(&envelope::open(bytes, passphrase)?)?;
        match backup.files.keys().find(|path| !is_saved(path)) {
            Some(path) => Err(envelope::Error::Damaged(shortened(format!(
                "unexpected file {}",
                quoted(&path)
            )))),
            None => Ok(backup),
        }
    }

    /// Returns the content of the backup's file.
    pub(super) fn encode(&self, passphrase: Option<&str>) -> std::io::Result<Zeroizing<Vec<u8>>> {
        envelope::seal(&Zeroizing::new(serde_json::to_vec(self)?), passphrase)
    }

    /// Returns the settings as an export, after comments that describe the rest of the backup.
    pub(super) fn to_toml(&self) -> Zeroizing<String> {
        let mut comments = Vec::from_iter(self.origin.iter().map(Origin::to_string));
        comments.extend(self.files.keys().map(|it| format!("saved file, not shown here: {it}")));
        comments
            .extend(self.crls.iter().map(|it| format!("saved CRL, not shown here: {}", it.name)));
        if self.is_complete() {
            comments.push("local sections of the member that wrote the backup:".to_owned());
            comments.extend(self.local.to_string().lines().map(|it| format!("  {it}")));
        }

        let header: String = comments.iter().map(|it| format!("# {}\n", escape(it))).collect();
        let settings = shared::with_end_mark(&shared::render_as_stored(&self.settings));
        Zeroizing::new([header.as_str(), "\n", &settings].concat())
    }

    /// Adds the files that belong to the configuration file `config`.
    pub(super) fn add_files(&mut self, config: &Path) -> Result<(), Fault> {
        let hooks = names_beside(&config.with_file_name(HOOKS_DIRECTORY).join(ADDRESS_HOOK));
        let names = names_beside(config).chain(hooks.map(|it| format!("{HOOKS_DIRECTORY}/{it}")));
        for name in names.filter(|it| is_saved(it)) {
            let path = directory(config).join(&name);
            let Some(file) = path.metadata().ok().filter(|it| it.is_file()) else { continue };
            let content = files::read(&path, CONFIG_BYTES_MAX).map_err(|error| {
                let message = format!("cannot read {}: {error}", path.display());
                Fault::of(FailureCode::FileAccess, escape(&message), "run this command as root")
            })?;
            // A restored file is root's, which must not make a refused hook run.
            let is_executable =
                file.mode() & 0o111 != 0 && super::commands::hooks::trust::check(&path).is_ok();
            self.files
                .insert(name, SavedFile { is_executable, base64: base64::encode_block(&content) });
        }
        Ok(())
    }

    /// Writes the backup's files into the new `directory` of a full member.
    pub(super) fn write_files(&self, directory: &Path) -> std::io::Result<()> {
        for (name, file) in &self.files {
            let path = directory.join(name);
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path.parent().unwrap_or(directory))?;
            let mode = if file.is_executable { 0o700 } else { 0o600 };
            durable::replace(&path, &directory.join(".new"), &file.content()?, mode)?;
        }

        if !self.crls.is_empty() {
            let (path, content) =
                (directory.join(saved_crls::FILE), serde_json::to_vec(&self.crls)?);
            durable::replace(&path, &directory.join(".new"), &content, 0o600)?;
        }
        Ok(())
    }

    /// Returns whether the backup brings the hook that moves the floating address.
    pub(super) fn has_address_hook(&self) -> bool {
        let start = format!("{HOOKS_DIRECTORY}/{ADDRESS_HOOK}");
        self.files.iter().any(|(path, file)| path.starts_with(&start) && file.is_executable)
    }

    /// Returns whether the file is from `holdfast backup`, so that nobody has edited it.
    pub(super) fn is_complete(&self) -> bool {
        !self.local.is_empty()
    }

    /// Returns the saved local options that the configuration file `text` lacks.
    pub(super) fn options_missing_from(&self, text: &str) -> Vec<String> {
        let Ok(file) = Document::parse(text, Path::new(".")) else { return Vec::new() };
        let sections = self.local.iter().filter_map(|(name, it)| Some((name, it.as_table()?)));
        let options = sections.flat_map(|(section, all)| all.keys().map(move |it| (section, it)));
        let missing = options.filter(|(section, option)| {
            !cluster::JOIN.is_named(option)
                && file.own_sections().get(*section).and_then(|it| it.get(option)).is_none()
        });
        missing.map(|(section, option)| format!("{section}.{option}")).collect()
    }

    pub(super) fn timing(&self) -> Option<&Value> {
        self.local.get(cluster::SECTION.name)?.get(cluster::TIMING.name)
    }

    /// Returns the configuration file of a restored gateway. `fresh` is the file that a new gateway
    /// would get on this machine, from which only the facts about the machine are taken.
    pub(super) fn merge_into(&self, fresh: &Document) -> Zeroizing<String> {
        let mut settings = self.settings.clone();
        placement().iter().for_each(|name| copy_setting(&mut settings, fresh.settings(), name));
        let (mut own, saved) =
            (Editor::from(fresh.own_sections().clone()), Editor::from(self.local.clone()));
        own.copy_section(log::SECTION, &saved);
        // A restore opens no listener that the gateway did not have.
        if self.is_complete() && saved.get(outside::SECTION, outside::ADDRESS_IPV6).is_none() {
            own.remove(outside::SECTION, outside::ADDRESS_IPV6);
        }
        // A slower profile may have been chosen for the network or for the number of tunnels.
        let is_relaxed = own
            .get(cluster::SECTION, cluster::TIMING)
            .is_some_and(|it| it.as_str() == Some("relaxed"));
        self.timing()
            .filter(|_| !is_relaxed)
            .into_iter()
            .for_each(|it| own.set(cluster::SECTION, cluster::TIMING, it.clone()));
        for (section, option) in [
            (cluster::SECTION, cluster::FINALIZE),
            (dpdk::SECTION, dpdk::FLOWS),
            (targets::SECTION, targets::LISTEN),
            (targets::SECTION, targets::EXPECTED),
            (member::SECTION, member::SOCKET_GROUP),
            (member::SECTION, member::READ_GROUP),
        ] {
            saved
                .get(section, option)
                .into_iter()
                .for_each(|it| own.set(section, option, it.clone()));
        }
        let header =
            "# Written by `holdfast init --from`. All options are described in docs/options.md.\n";
        let own = own.render(&[member::SECTION, cluster::SECTION]);
        Zeroizing::new([header, &own, "\n", shared::render(&settings).trim_end(), "\n"].concat())
    }
}

fn parse_piped(file: &Path, bytes: &[u8], rest: &SettingMap) -> Result<SettingMap, Fault> {
    let decoded = text::decode(bytes).map_err(|problem| vec![problem]);
    decoded.and_then(|it| Document::parse_part(&it, Path::new("."), rest)).map_err(|problems| {
        let lines: Vec<_> = problems.iter().map(|it| format!("{}:{it}", file.display())).collect();
        Fault::of(
            FailureCode::FileInvalid,
            escape_lines(&lines.join("\n")),
            "fix these errors and try again; nothing was changed",
        )
    })
}
