//! The record in the data directory of the member's configuration file, as it was last applied.

use crate::config::files::{CONFIG_BYTES_MAX, read_text};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// The name of the file in the data directory that records the last applied configuration file. It
/// is a TOML file with a digest for each setting.
pub(crate) const FILE: &str = "configuration-taken";

/// The digests of configuration settings, by setting name.
pub(crate) type Digests = BTreeMap<String, String>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The digests of the settings in the member's configuration file when the file was last
    /// applied.
    pub(crate) file: Digests,
    /// The digest of each setting's cluster-wide value when it was last applied from the
    /// configuration file. `None` while the cluster has no replicated configuration.
    pub(crate) in_force: Option<Digests>,
    /// The digests of the options of those settings in `file` that the cluster has changed since, by
    /// the setting's digest.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) options: BTreeMap<String, Digests>,
    /// For each digest above that covers a readable password, the digest with the password's hash
    /// instead. The cluster may convert the password after the file has lost it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) hashed: BTreeMap<String, String>,
}

impl Record {
    pub(crate) fn load(data_dir: &Path) -> Option<Self> {
        toml::from_str(&read_text(&data_dir.join(FILE), CONFIG_BYTES_MAX).ok()?).ok()
    }

    /// Returns what `digest` would be if its user's password were a hash.
    pub(crate) fn as_hashed<'a>(&'a self, digest: &'a String) -> &'a String {
        self.hashed.get(digest).unwrap_or(digest)
    }
}
