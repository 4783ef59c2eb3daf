//! The cluster-wide part of a configuration, in the form that the replicated log stores.
//!
//! ```text
//!   holdfast.toml --Document::load--+--> own part: [member] [cluster] [outside] [inside]
//!                                   |              [dpdk] [local] [targets] [log] [[shard]]
//!                                   +--> settings: takeover.idle_s     idle_s = 10
//!                                                  connection.road     name = "road"  psk = ...
//!   own part + settings of the log --Document::config--> Config
//! ```
//!
//! A list has one setting per entry, and every other section has one setting per option. Two
//! operators who change different things therefore do not undo each other's changes.
//!
//! Splitting a file into settings and rendering them again preserves the meaning, and preserves
//! secrets byte for byte. The content of key files (`psk_file`) is embedded. Settings have the
//! released spelling of every option, regardless of the spelling in the file.

mod end_mark;
mod entry;
mod file_names;
mod own_sections;
mod reader;
mod spelling;

pub use end_mark::with_end_mark;
pub use entry::{check_token_entry, option_at_fault};
pub use file_names::refuse_file_names;
pub(crate) use own_sections::COPY as OWN_SECTIONS_FILE;
pub use reader::{Reader, changed_peers};
pub use spelling::{shown_name, to_released_spelling};

use super::files::{SECRET_BYTES_MAX, read_bounded};
use super::machine::Machine;
use super::problem::ConfigError;
use super::sections::{self, Origin};
use super::{Config, Problem, UnusableFile, aliases, shortened, text, users};
use holdfast_cluster::limits::{
    SETTING_BYTES_MAX, SETTING_NAME_BYTES_MAX, SETTINGS_BYTES_MAX, SETTINGS_MAX,
};
use holdfast_cluster::{Setting, SettingMap};
use holdfast_crypto::SecretBytes;
use holdfast_options::stored::DIGEST_SUFFIX;
use holdfast_options::{Change, Content, Kind, Scope, Section, SettingName, daemon};
use spelling::{Spelling, respell, respelled, take_entries};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::{Path, PathBuf};
use toml::{Table, Value};
use zeroize::{Zeroize, Zeroizing};

/// The gap between the sort keys (ranks) of consecutive entries in a configuration list, which
/// leaves room to insert others.
const RANK_STEP: u64 = 1 << 20;

/// Returns the names, including aliases, of the configuration sections and lists that all members
/// share.
pub(super) fn shared_sections() -> impl Iterator<Item = &'static str> {
    daemon::shared().flat_map(|it| aliases::spellings("", it.name))
}

fn is_local_section(name: &str) -> bool {
    let mut local = daemon::SECTIONS.iter().filter(|it| it.scope != Scope::Cluster);
    local.any(|section| aliases::spellings("", section.name).any(|it| it == name))
}

/// Returns the names of the sections in which each option is replicated as a separate setting.
fn tables() -> impl Iterator<Item = &'static str> {
    daemon::shared().filter(|it| !it.is_list).map(Section::stored_name)
}

/// Returns the lists, in which each entry is replicated as a separate setting.
fn lists() -> impl Iterator<Item = &'static Section> {
    daemon::shared().filter(|it| it.is_list)
}

/// A configuration file, split into the member's own sections and the cluster-wide settings.
#[derive(Clone)]
pub struct Document {
    directory: PathBuf,
    /// The shard whose configuration is built from this file.
    shard: u8,
    /// The state of the machine to use instead of the present one.
    machine: Option<Machine>,
    own: Table,
    shared: SettingMap,
    /// The names of the settings that contain the content of another file, such as a key file.
    with_files: BTreeSet<String>,
}

impl std::fmt::Debug for Document {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Document").field("folder", &self.directory).finish_non_exhaustive()
    }
}

impl Drop for Document {
    fn drop(&mut self) {
        wipe_table(&mut self.own);
    }
}

impl Document {
    /// Reads a member's configuration file that [`Config::load`] accepts.
    ///
    /// # Errors
    /// Fails if the file, or a key file that it names, cannot be read or split into settings.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = Zeroizing::new(text::read(path)?);
        let directory = path.parent().unwrap_or(Path::new("."));
        Self::parse(&text, directory).map_err(|problem| ConfigError::Invalid {
            path: path.to_owned(),
            problems: vec![problem],
        })
    }

    /// Splits the text of a configuration file into local sections and cluster-wide settings. Paths
    /// are relative to `folder`.
    ///
    /// # Errors
    /// Returns the first problem that prevents the split. [`Config::parse`] reports all problems.
    pub fn parse(text: &str, folder: &Path) -> Result<Self, Problem> {
        text::check_size(text).map_err(|(offset, what)| problem(text, offset, &what))?;
        let mut own: Table = toml::from_str(text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            problem(text, offset, error.message())
        })?;
        let release = |section: &str, options: &mut Table| {
            respell(section, options, Spelling::Released).map_err(|what| problem(text, 0, &what))
        };
        if let Some(Value::Table(cluster)) = own.get_mut("cluster") {
            release("cluster", cluster)?;
        }
        let mut shared = SettingMap::new();
        for section in tables() {
            let Some(Value::Table(mut keys)) = own.remove(section) else { continue };
            release(section, &mut keys)?;
            for (key, value) in keys {
                let name = format!("{section}.{key}");
                shared.insert(name, setting(0, Table::from_iter([(key, value)])));
            }
        }
        let mut with_files = BTreeSet::new();
        for section in lists() {
            let list = section.stored_name();
            for (place, entry) in (1..).zip(take_entries(&mut own, list, text)) {
                let Value::Table(mut entry) = entry else { continue };
                release(list, &mut entry)?;
                let name = entry.get("name").and_then(Value::as_str).unwrap_or_default();
                let name = format!("{list}.{name}");
                let mut written = entry.keys().filter_map(|it| section.option(it));
                if written.any(|it| matches!(it.content, Content::FileOf(_))) {
                    with_files.insert(name.clone());
                }
                embed_files(section, &mut entry, folder).map_err(|what| problem(text, 0, &what))?;
                shared.insert(name, setting(RANK_STEP.saturating_mul(place), entry));
            }
        }
        Ok(Self { directory: folder.to_owned(), shard: 0, machine: None, own, shared, with_files })
    }

    /// Reads the cluster-wide settings that an operator wants to apply. The file is either a
    /// member's whole file, or the output of `holdfast config show`, in which digests replace
    /// secrets. `rest` is as in [`Self::parse_part`].
    ///
    /// # Errors
    /// Returns every problem in the file, or the reason why it cannot be read.
    pub fn load_proposed(path: &Path, rest: &SettingMap) -> Result<SettingMap, ConfigError> {
        let text = Zeroizing::new(text::read(path)?);
        let directory = path.parent().unwrap_or(Path::new("."));
        Self::parse_part(&text, directory, rest)
            .map_err(|problems| ConfigError::Invalid { path: path.to_owned(), problems })
    }

    /// Parses the text of the cluster-wide settings that an operator wants to apply, like
    /// [`Self::load_proposed`] does for a file. Paths are relative to `directory`.
    ///
    /// # Errors
    /// Returns every problem in the text.
    pub fn parse_proposed(text: &str, directory: &Path) -> Result<SettingMap, Vec<Problem>> {
        Self::parse_part(text, directory, &SettingMap::new())
    }

    /// Parses a text like [`Self::parse_proposed`], which may refer to the settings in `rest`. These are
    /// the ones that it does not manage, and they are not part of the result.
    ///
    /// # Errors
    /// Returns every problem in the text.
    pub fn parse_part(
        text: &str,
        directory: &Path,
        rest: &SettingMap,
    ) -> Result<SettingMap, Vec<Problem>> {
        let (mut document, _) = Self::proposed(text, directory, rest)?;
        Ok(std::mem::take(&mut document.shared))
    }

    /// Checks a text that has cluster-wide sections and no local ones, such as the output of `holdfast
    /// config show`. Returns `None` for any other text. `rest` is as in [`Self::parse_part`].
    #[must_use]
    pub fn check_cluster_wide(
        text: &str,
        directory: &Path,
        rest: &SettingMap,
    ) -> Option<Result<Config, Vec<Problem>>> {
        let table = text::tables(text, &crate::Problems::of(text))?;
        let has = |name: &str| table.get_ref().contains_key(name);
        let is_cluster_wide = shared_sections().any(has)
            && !has(daemon::member::SECTION.name)
            && !has(daemon::cluster::SECTION.name);

        is_cluster_wide.then(|| Ok(Self::proposed(text, directory, rest)?.1))
    }

    fn proposed(
        text: &str,
        directory: &Path,
        rest: &SettingMap,
    ) -> Result<(Self, Config), Vec<Problem>> {
        end_mark::check(text).map_err(|problem| vec![problem])?;
        // The limits come first, because splitting the text reads the files of every entry.
        sections::check_limits(text, directory)?;
        let document = Self::parse(text, directory);
        let mut rest = rest.clone();
        if let Ok(document) = &document {
            let is_in_text = |section: &&Section| document.shared.keys().any(|it| section.has(it));
            let written: Vec<_> = daemon::shared().filter(is_in_text).collect();
            rest.retain(|name, _| !written.iter().any(|it| it.has(name)));
        }
        let local = match &document {
            // A misspelled section is in `own` too, but does not make the text a member's file.
            Ok(document) if !document.own.keys().any(|name| is_local_section(name)) => {
                placeholder_local_sections(&[&document.shared, &rest])
            }
            // Otherwise the missing local sections would be reported before the real problem.
            Err(_) if !text.lines().any(|line| line.trim_start().starts_with("[member]")) => {
                placeholder_local_sections(&[&rest])
            }
            _ => String::new(),
        };
        // Placeholders are appended, so that line numbers in the text stay correct.
        let whole = keys_for_digests(&[text, "\n", &render(&rest), &local].concat());
        let config =
            sections::parse(&whole, Origin { is_proposed: true, ..Origin::new(directory) })?;
        Ok((document.map_err(|problem| vec![problem])?, config))
    }

    /// Selects the shard whose configuration [`Self::config`] returns. The default is shard 0.
    #[must_use]
    pub const fn in_shard(mut self, shard: u8) -> Self {
        self.shard = shard;
        self
    }

    /// Makes all configurations of this file refer to one state of the machine.
    #[must_use]
    pub fn on(mut self, machine: Machine) -> Self {
        self.machine = Some(machine);
        self
    }

    /// Builds a configuration for inspection like [`config_of`], but with this member's own sections.
    ///
    /// # Errors
    /// Returns every problem.
    pub fn inspect(&self, settings: &SettingMap) -> Result<Config, Vec<Problem>> {
        let text = Zeroizing::new(
            [self.own.to_string().as_str(), "\n", render(settings).as_str()].concat(),
        );
        sections::parse(&keys_for_digests(&text), Origin { is_proposed: true, ..self.origin() })
    }

    fn origin(&self) -> Origin<'_> {
        Origin {
            shard: self.shard,
            machine: self.machine.as_ref(),
            is_replicated: true,
            ..Origin::new(&self.directory)
        }
    }

    /// Returns the member's own sections of the configuration file.
    #[must_use]
    pub const fn own_sections(&self) -> &Table {
        &self.own
    }

    /// Returns the cluster-wide settings in the configuration file.
    #[must_use]
    pub const fn settings(&self) -> &SettingMap {
        &self.shared
    }

    /// Returns whether the setting `name` contains the content of another file, such as a key file.
    /// Such a setting can change while the configuration file stays the same.
    #[must_use]
    pub fn embeds_file(&self, name: &str) -> bool {
        self.with_files.contains(name)
    }

    /// Returns an error if the cluster-wide settings in this file exceed one of the size or count
    /// limits of the replicated configuration.
    #[must_use]
    pub fn excess(&self) -> Option<Problem> {
        let sizes = self.shared.iter();
        let sizes = sizes.map(|(name, it)| (name, name.len().saturating_add(it.text().len())));
        let total: usize = sizes.clone().map(|(_, bytes)| bytes).sum();
        let longest = self.shared.keys().map(String::len).max()?;
        let (largest, bytes) = sizes.max_by_key(|(_, bytes)| *bytes)?;
        let what = if longest > SETTING_NAME_BYTES_MAX {
            format!(
                "the name of a configuration entry, including its section (as in connection.NAME), has {longest} \
                 bytes, and the limit is {SETTING_NAME_BYTES_MAX}"
            )
        } else if bytes > SETTING_BYTES_MAX {
            let largest = shown_name(largest);
            format!(
                "the setting {} has {bytes} bytes including the files it names, and the limit is {SETTING_BYTES_MAX}",
                holdfast_api::quoted(&largest)
            )
        } else if total > SETTINGS_BYTES_MAX {
            format!(
                "the cluster-wide configuration has {total} bytes including the files it names, and the limit is {SETTINGS_BYTES_MAX}"
            )
        } else if self.shared.len() > SETTINGS_MAX {
            format!(
                "the cluster-wide configuration has {} settings (each entry such as a [[connection]] or [[user]], \
                 and each option of another section, counts as one), and the limit is {SETTINGS_MAX}",
                self.shared.len()
            )
        } else {
            return None;
        };
        let remedy = "make the configuration smaller; until then it is not replicated, and each member uses its own file".to_owned();
        Some(Problem { line: 1, column: 1, what, remedy })
    }

    /// Returns this member's configuration with `settings` in place of the file's cluster-wide
    /// settings.
    ///
    /// # Errors
    /// Returns every problem. The positions refer to a generated text that the operator never sees.
    pub fn config(&self, settings: &SettingMap) -> Result<Config, Vec<Problem>> {
        let own = Zeroizing::new(toml::to_string(&self.own).unwrap_or_default());
        let parse = |spelling| {
            let shared = render_in(settings, spelling);
            // Each list or section is in only one of the two parts, so they can be concatenated.
            let text = Zeroizing::new([own.as_str(), "\n", shared.as_str()].concat());
            sections::parse(&text, self.origin())
        };
        // The stored text decides. The second pass only gives the messages the documented names.
        parse(Spelling::Released)
            .map_err(|problems| parse(Spelling::Documented).err().unwrap_or(problems))
    }
}

/// Builds a configuration for inspection from cluster-wide settings and placeholder local sections.
/// Digests may replace secrets; credentials without their private key are omitted.
///
/// # Errors
/// Returns every problem. The positions refer to a generated text that the operator never sees.
pub fn config_of(settings: &SettingMap) -> Result<Config, Vec<Problem>> {
    let text = Zeroizing::new(
        [render(settings).as_str(), "\n", &placeholder_local_sections(&[settings])].concat(),
    );
    let origin = Origin { is_proposed: true, ..Origin::new(Path::new(".")) };
    sections::parse(&keys_for_digests(&text), origin)
}

/// Renames options such as `psk_digest` to `psk` in a configuration text, so that a text in which
/// digests replace the secrets can be parsed.
fn keys_for_digests(text: &str) -> Zeroizing<String> {
    // A digest is not valid PEM, so the parser of credentials knows that digest itself.
    let secrets = daemon::options()
        .filter(|it| matches!(it.content, Content::Secret) && it.kind != Kind::Pem);
    let names: BTreeSet<&str> = secrets.flat_map(|it| [it.name, it.stored_name()]).collect();
    let mut renamed = Zeroizing::new(String::with_capacity(text.len()));
    for part in text.split_inclusive(DIGEST_SUFFIX) {
        let before = part.strip_suffix(DIGEST_SUFFIX);
        renamed.push_str(
            before.filter(|it| names.iter().any(|name| it.ends_with(name))).unwrap_or(part),
        );
    }
    renamed
}

/// Returns placeholders for the member-local configuration sections that are compatible with these
/// cluster-wide settings.
fn placeholder_local_sections(settings: &[&SettingMap]) -> String {
    let hosts = settings.iter().flat_map(|it| it.with_prefix("target."));
    let hosts = hosts.filter_map(|(_, setting)| {
        let table: Table = toml::from_str(text_of(setting)).ok()?;
        table.get("member")?.as_integer()
    });
    let hosts: BTreeSet<i64> = hosts.collect();
    let own = (1..).find(|id| !hosts.contains(id)).unwrap_or(1);
    let mut text = format!(
        "[member]\nid = {own}\ndata_dir = \"data\"\n\
         [outside]\ndevice = \"net_null0\"\n[inside]\ndevice = \"net_null1\"\n\
         [targets]\nlisten = \"127.0.0.1:1\"\n\
         [cluster]\nca = \"ca\"\ncertificate = \"certificate\"\nkey = \"key\"\n"
    );
    // Add three members, because a list of two causes a warning.
    let more = (1..).filter(|id| !hosts.contains(id)).take(3);
    for (port, id) in (2..).zip(hosts.iter().copied().chain(more)) {
        let member = format!("[[cluster.member]]\nid = {id}\naddress = \"127.0.0.1:{port}\"\n");
        text.push_str(&member);
    }
    text
}

/// Returns cluster-wide settings as the text of a configuration file, with the option names that
/// the manual uses.
#[must_use]
pub fn render(settings: &SettingMap) -> Zeroizing<String> {
    render_in(settings, Spelling::Documented)
}

/// Returns cluster-wide settings as the text of a configuration file, with the option names that
/// the Raft log stores and that every release reads.
#[must_use]
pub fn render_as_stored(settings: &SettingMap) -> Zeroizing<String> {
    render_in(settings, Spelling::Released)
}

fn render_in(settings: &SettingMap, spelling: Spelling) -> Zeroizing<String> {
    let bytes = settings.values().map(|setting| setting.text().len().saturating_add(64)).sum();
    let mut text = Zeroizing::new(String::with_capacity(bytes));
    let is_respelled = spelling == Spelling::Documented;
    let append = |text: &mut String, section: &str, setting: &Setting| {
        let stored = text_of(setting);
        let new = is_respelled.then(|| respelled(section, stored, spelling).ok()?).flatten();
        text.push_str(new.as_deref().map_or(stored, String::as_str));
    };
    for section in tables() {
        let keys = of_kind(settings, section);
        if !keys.is_empty() {
            let _infallible = writeln!(text, "[{section}]");
            keys.values().for_each(|setting| append(&mut text, section, setting));
            text.push('\n');
        }
    }
    for list in lists().map(Section::stored_name) {
        let header = if is_respelled { aliases::documented("", list) } else { list };
        for setting in of_kind(settings, list).values() {
            let _infallible = writeln!(text, "[[{header}]]");
            append(&mut text, list, setting);
            text.push('\n');
        }
    }
    text
}

/// Returns the settings of a configuration section or list, sorted by their position (rank).
pub(super) fn of_kind<'a>(
    settings: &'a SettingMap,
    kind: &'a str,
) -> BTreeMap<(u64, &'a str), &'a Setting> {
    let entries = settings.with_prefix(kind).filter_map(|(name, setting)| {
        let rest = name.get(kind.len()..)?.strip_prefix('.')?;
        Some(((setting.rank(), rest), setting))
    });
    entries.collect()
}

/// Returns the TOML text of a cluster-wide configuration setting. Invalid UTF-8, which this program
/// never writes, gives an empty string.
#[must_use]
pub fn text_of(setting: &Setting) -> &str {
    std::str::from_utf8(setting.text().as_bytes()).unwrap_or_default()
}

/// Builds a replicated configuration setting from TOML options. Each option is on one line, because
/// a table header would start a new section when the setting is rendered as part of a file.
#[must_use]
pub fn setting(rank: u64, lines: Table) -> Setting {
    let lines: Vec<Zeroizing<String>> =
        lines.into_iter().map(|(key, value)| line(key, value)).collect();
    // Allocate the full size at once, because a growing buffer would leave copies of secrets
    // behind.
    let mut bytes = Vec::with_capacity(lines.iter().map(|line| line.len()).sum());
    lines.iter().for_each(|line| bytes.extend_from_slice(line.as_bytes()));
    Setting::new(rank, SecretBytes::new(bytes))
}

/// Renders an option and its value on a single line, because secrets are redacted line by line.
pub(super) fn line(key: String, value: Value) -> Zeroizing<String> {
    let written = |value| {
        let mut table = Table::from_iter([(key, value)]);
        let text = Zeroizing::new(toml::to_string(&table).unwrap_or_default());
        wipe_table(&mut table);
        text
    };
    match value {
        Value::String(text) if text.contains(['\n', '\r']) => {
            let text = Zeroizing::new(text);
            // A JSON string is a valid TOML string, except that TOML requires DEL to be escaped.
            let quoted = Zeroizing::new(serde_json::to_string(&*text).unwrap_or_default());
            let quoted = Zeroizing::new(quoted.replace('\u{7f}', "\\u007f"));
            Zeroizing::new(written(Value::from("")).replace("\"\"", &quoted))
        }
        // A table header would capture the options that follow it.
        table @ Value::Table(_) => {
            Zeroizing::new(written(Value::from("")).replace("\"\"", &table.to_string()))
        }
        Value::Array(items) if items.iter().any(Value::is_table) => Zeroizing::new(
            written(Value::from("")).replace("\"\"", &Value::Array(items).to_string()),
        ),
        value => written(value),
    }
}

/// Replaces the file paths in a configuration entry with the files' contents: pre-shared keys byte
/// for byte, passwords as text, and certificates as PEM. Returns the first certificate, key or CRL
/// file that is unusable, which parsing the entry reports too.
pub(super) fn embed_files(
    list: &Section,
    entry: &mut Table,
    directory: &Path,
) -> Result<Option<UnusableFile>, String> {
    let unusable = super::certificates::embed_files(entry, directory)?;
    for option in list.options {
        let Content::FileOf(inline) = option.content else { continue };
        let Some(Value::String(file)) = entry.remove(option.stored_name()) else { continue };
        let path = directory.join(file);
        let bytes = read_bounded(&path, SECRET_BYTES_MAX)?;
        let text = match inline.content {
            Content::HexOf(_) => Zeroizing::new(hex::encode(&bytes)),
            _ => users::only_line(&bytes).map_err(|what| format!("{}: {what}", path.display()))?,
        };
        entry.insert(inline.stored_name().to_owned(), Value::from(text.as_str()));
    }
    Ok(unusable)
}

pub(super) fn problem(text: &str, offset: usize, what: &str) -> Problem {
    let (line, column) = super::problem::place(text, offset);
    Problem { line, column, what: shortened(what.to_owned()), remedy: String::new() }
}

/// Zeroizes all strings in a TOML table. They may be secrets, and tables are not wiped on drop.
pub(super) fn wipe_table(table: &mut Table) {
    for (_, value) in table.iter_mut() {
        wipe(value);
    }
}

pub(super) fn wipe(value: &mut Value) {
    match value {
        Value::String(text) => text.zeroize(),
        Value::Array(items) => items.iter_mut().for_each(wipe),
        Value::Table(table) => wipe_table(table),
        _ => {}
    }
}

/// Returns whether a change of a cluster-wide setting takes effect only when a member starts.
pub fn needs_restart(setting: &str) -> bool {
    let option = SettingName::parse(setting).and_then(|it| it.option());
    option.is_some_and(|it| it.change == Change::Restart)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    const EXAMPLE: &str = include_str!("example.toml");

    fn write_key(directory: &Path, bytes: &[u8]) {
        let key = directory.join("road.psk");
        fs::write(&key, bytes).unwrap();
        fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    }

    #[test]
    fn splitting_a_config_file_into_settings_and_rejoining_them_preserves_it() {
        let directory = tempfile::tempdir().unwrap();
        for key in [&b"swordfish-swordfish\n"[..], b"\xff\x00\x01 \n", b" \"0x00ff\" "] {
            write_key(directory.path(), key);
            let whole = Config::parse(EXAMPLE, directory.path()).unwrap();
            let document = Document::parse(EXAMPLE, directory.path()).unwrap();
            fs::remove_file(directory.path().join("road.psk")).unwrap();
            let again = document.config(document.settings()).unwrap();
            let shown = |config: Config| format!("{:?}", Config { warnings: vec![], ..config });
            let keys = |config: &Config| {
                let connection = &config.expect_traffic().connections[0];
                (connection.psk.clone(), connection.other_keys.clone())
            };
            assert_eq!(keys(&again), keys(&whole));
            assert_eq!(shown(again), shown(whole));
        }
    }

    #[test]
    fn each_config_option_and_list_entry_is_a_separate_replicated_setting() {
        let directory = tempfile::tempdir().unwrap();
        write_key(directory.path(), b"abc\n");
        let document = Document::parse(EXAMPLE, directory.path()).unwrap();
        let settings = document.settings();
        assert_eq!(text_of(&settings["takeover.idle_s"]), "idle_s = 10\n");
        assert!(text_of(&settings["connection.road"]).contains("psk_octets = \"6162630a\""));
        assert!(settings["target.web1"].rank() < settings["target.web2"].rank());
        assert!(!settings.keys().any(|name| name.starts_with("dpdk") || name.starts_with("log")));
        assert!(!format!("{document:?}").contains("61626"));
    }

    #[test]
    fn cluster_wide_settings_can_be_edited_without_the_local_sections() {
        let directory = tempfile::tempdir().unwrap();
        write_key(directory.path(), b"abc\n");
        let text = EXAMPLE
            .replace("# member = 1 ", "member = 1 ")
            .replace("delivery = \"clear\"", "delivery = \"gue\"");
        let document = Document::parse(&text, directory.path()).unwrap();
        let shown = render(document.settings()).replace("psk_hex", "psk_digest");
        let proposed = Document::parse_proposed(&shown, directory.path()).unwrap();
        assert_eq!(
            proposed.keys().collect::<Vec<_>>(),
            document.settings().keys().collect::<Vec<_>>()
        );
        assert_eq!(text_of(&proposed["target.web1"]), text_of(&document.settings()["target.web1"]));
        let broken = shown.replace("weight = 1", "weight = 0");
        let problems = Document::parse_proposed(&broken, directory.path()).unwrap_err();
        let line = broken.lines().position(|line| line == "weight = 0").unwrap() + 1;
        assert_eq!(problems.iter().map(|problem| problem.line).collect::<Vec<_>>(), [line]);
    }

    #[test]
    fn address_pool_with_fixed_addresses_can_be_part_of_the_cluster_wide_config() {
        let directory = tempfile::tempdir().unwrap();
        write_key(directory.path(), b"abc\n");
        let pool = "[[pool]]\nname = \"p\"\naddresses = [\"10.9.0.0/24\"]\n";
        let text = format!("{EXAMPLE}\n{pool}[pool.fixed]\n\"ann@example.org\" = \"10.9.0.5\"\n");
        let document = Document::parse(&text, directory.path()).unwrap();
        assert_eq!(text_of(&document.settings()["pool.p"]).lines().count(), 3);
        assert_eq!(document.config(document.settings()).err(), None);
    }

    #[test]
    fn missing_local_config_sections_are_not_blamed_on_the_cluster_wide_ones() {
        let text = "[addresses]\ncommon = '198.51.100.100'\ninside = '192.0.2.100'\n\
            outside_prefix = '198.51.100.0/24'\ninside_prefix = '192.0.2.0/24'\n\
            [[connection]]\nname = 'a'\npsk = 'a key of some length'\nremote_ts = ['10.77.0.0/16']\n\
            [[target]]\nname = 'web1'\naddress = '192.0.2.11'\ncheck = 'tcp:80'\n";
        let settings = Document::parse_proposed(text, Path::new("/")).unwrap();
        assert!(config_of(&settings).is_ok());

        let typo = format!("{text}[[users]]\nname = 'ann'\n");
        let problems = Document::parse_proposed(&typo, Path::new("/")).unwrap_err();
        let lines: Vec<_> = problems.iter().map(|it| it.line).collect();
        assert_eq!(lines, [text.lines().count() + 1], "{problems:?}");

        let both = text.replace("name = 'a'", "name = 'a'\nliveness_s = 3\ndpd_interval_s = 4");
        let problems = Document::parse_proposed(&both, Path::new("/")).unwrap_err();
        assert!(
            matches!(&problems[..], [only] if only.what.contains("liveness_s")),
            "{problems:?}"
        );
    }

    #[test]
    fn a_psk_with_line_breaks_is_rendered_on_one_line() {
        let text = "[[connection]]\nname = \"a\"\npsk = \"one\\ntwo\\u007f\\\"\"\nremote_ts = []\n";
        let document = Document::parse(text, Path::new("/")).unwrap();
        let lines: Vec<_> = text_of(&document.settings()["connection.a"]).lines().collect();
        assert_eq!(lines.len(), 3, "{lines:?}");
    }

    #[test]
    fn config_entry_names_with_special_characters_survive_a_round_trip() {
        let name = "a.b \"c\"\\ ü #[[x]]";
        let text = format!(
            "[[target]]\nname = {name:?}\naddress = \"192.0.2.9\"\n[tunnel]\nflow_label = 'sa'\n"
        );
        let document = Document::parse(&text, Path::new("/")).unwrap();
        let again = Document::parse(&render(document.settings()), Path::new("/")).unwrap();
        assert_eq!(again.settings(), document.settings());
        assert!(document.settings().contains_key(&format!("target.{name}")));
    }
}
