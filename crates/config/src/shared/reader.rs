//! Parses one revision of a large configuration after another, and reuses the entries that stay.
//!
//! If only connections and users change, the text that is parsed has only the changed ones. The
//! others are copied from the previous result before the checks across sections run. Whenever that
//! finds anything wrong, the whole text is parsed, so the messages are always those of a full parse.

use super::{Document, of_kind, render_as_stored, text_of, wipe_table};
use crate::sections::{self, Offsets};
use crate::text::Size;
use crate::{CONNECTIONS_MAX, Config, Problem, Traffic, USERS_MAX, check};
use holdfast_cluster::SettingMap;
use holdfast_eap::normal_name;
use holdfast_ike::RemoteAuth;
use holdfast_member::Connection;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use toml::Table;
use zeroize::Zeroizing;

const CONNECTION: &str = "connection.";
const USER: &str = "user.";

/// The number of configuration settings that can be parsed within a few milliseconds. A larger
/// configuration may be parsed incrementally, if only connections and users have changed, and no
/// more than this many.
const FEW_SETTINGS: usize = 512;

/// An incremental parser for successive revisions of the cluster-wide configuration. It holds the
/// member-local sections and the last parse result, whose unchanged entries it reuses.
#[derive(Debug, Clone)]
pub struct Reader {
    document: Document,
    last: Option<(SettingMap, Arc<Config>)>,
    /// The revision whose text was measured last, and its size.
    measured: RefCell<Option<(SettingMap, Size)>>,
}

/// Returns the names of the settings that differ between two revisions of the configuration, if
/// they are only a few connections and users. All other entries then have the same meaning in both
/// revisions. Returns `None` for any other change.
#[must_use]
pub fn changed_peers<'a>(
    before: &'a SettingMap,
    after: &'a SettingMap,
) -> Option<BTreeSet<&'a String>> {
    let changed = before.differences(after);
    (changed.len() <= FEW_SETTINGS && changed.iter().all(|name| is_peer(name))).then_some(changed)
}

fn is_peer(name: &str) -> bool {
    name.starts_with(CONNECTION) || name.starts_with(USER)
}

impl Reader {
    /// Creates an incremental configuration parser. `known` is an earlier result of
    /// [`Document::config`] to reuse, with the settings that it was parsed from.
    #[must_use]
    pub const fn new(document: Document, known: Option<(SettingMap, Arc<Config>)>) -> Self {
        Self { document, last: known, measured: RefCell::new(None) }
    }

    /// Returns the member's configuration file as it was when the member started.
    #[must_use]
    pub const fn document(&self) -> &Document {
        &self.document
    }

    /// Takes the member list from a later version of the member's configuration file, and returns
    /// the edited sections that need a restart; see [`Document::follow`].
    pub fn follow(&mut self, later: &Document) -> Vec<String> {
        let cluster = self.document.own.get("cluster").cloned();
        let edited = self.document.follow(later);
        self.last.take_if(|_| self.document.own.get("cluster") != cluster.as_ref());
        edited
    }

    /// Parses the cluster-wide `settings` like [`Document::config`], but reuses unchanged entries
    /// of the last result. The positions of the warnings have no meaning.
    ///
    /// # Errors
    /// Returns every problem.
    pub fn config(&mut self, settings: &SettingMap) -> Result<Arc<Config>, Vec<Problem>> {
        match &self.last {
            Some((last, config))
                if settings.len() > FEW_SETTINGS && last.differences(settings).is_empty() =>
            {
                Ok(Arc::clone(config))
            }
            _ => self.config_now(settings),
        }
    }

    /// Parses the `settings` like [`Self::config`], and checks the certificates against the present time
    /// even if nothing has changed.
    ///
    /// # Errors
    /// Returns every problem.
    pub fn config_now(&mut self, settings: &SettingMap) -> Result<Arc<Config>, Vec<Problem>> {
        let config = match self.reusing_last(settings) {
            Some(config) => config,
            None => Arc::new(self.document.config(settings)?),
        };
        self.last = Some((settings.clone(), Arc::clone(&config)));
        Ok(config)
    }

    /// Returns the size of the text of `settings`. Measuring only the changed entries saves a
    /// quarter of the time that a change of a large configuration takes.
    fn size_of(&self, settings: &SettingMap) -> Size {
        let updated = self.measured.take().and_then(|(before, size)| {
            let changed = changed_peers(&before, settings)?;
            let text = |all: &SettingMap| {
                let entry = |name: &&String| Some(((*name).clone(), all.get(*name)?.clone()));
                render_as_stored(&changed.iter().filter_map(entry).collect())
            };
            Some(size.replacing(&text(&before), &text(settings)))
        });
        let size = updated.unwrap_or_else(|| Size::of(&render_as_stored(settings)));
        self.measured.replace(Some((settings.clone(), size)));
        size
    }

    fn reusing_last(&self, settings: &SettingMap) -> Option<Arc<Config>> {
        let (before, known) = self.last.as_ref().filter(|_| settings.len() > FEW_SETTINGS)?;
        let changed = changed_peers(before, settings)?;

        let has_faults = |config: &Config| config.warnings.iter().any(|it| it.is_in_status);
        let are_plain = |all| changed.iter().all(|name| is_plain_entry(all, name));
        let traffic = known.traffic.as_ref().filter(|traffic| {
            traffic.connections.len() == before.count_prefix(CONNECTION)
                && traffic.users.len() == before.count_prefix(USER)
        })?;
        if has_faults(known) || !are_plain(before) || !are_plain(settings) {
            return None;
        }
        let parsed = settings.iter().filter(|(name, _)| !is_peer(name) || changed.contains(name));
        let parsed: SettingMap = parsed.map(|(name, it)| (name.clone(), it.clone())).collect();
        let own = Zeroizing::new(toml::to_string(&self.document.own).ok()?);
        // A member that restarts has to parse the whole text.
        if self.size_of(settings).replacing("", &own).excess().is_some() {
            return None;
        }
        let text =
            Zeroizing::new([own.as_str(), "\n", render_as_stored(&parsed).as_str()].concat());
        let mut is_complete = false;
        let origin = self.document.origin();
        let config = sections::parse_with(&text, origin, |config, places, problems| {
            let completed = config.traffic.as_mut().and_then(|new| {
                add_users(new, traffic, &changed)?;
                add_connections(new, traffic, settings, places)
            });
            is_complete = completed.is_some();
            check::across_sections(config, places, problems);
        });
        let mut config = config.ok().filter(|config| is_complete && !has_faults(config))?;

        let is_reused = |name: &String| is_peer(name) && !changed.contains(name);
        let reused = known.warnings.iter().filter(|it| it.entry.as_ref().is_some_and(is_reused));
        config.warnings.extend(reused.cloned());
        Some(Arc::new(config))
    }
}

/// Returns whether the configuration setting `name` is absent, or holds exactly one entry whose
/// `name` option matches. This must be checked because an API client can store any text.
fn is_plain_entry(settings: &SettingMap, name: &str) -> bool {
    let Some(text) = settings.get(name).map(text_of) else { return true };
    if text.lines().any(|line| line.trim_start().starts_with('['))
        || crate::text::check_size(text).is_err()
    {
        return false;
    }
    let Ok(mut entry) = toml::from_str::<Table>(text) else { return false };
    let is_named =
        entry.get("name").and_then(|it| it.as_str()) == name.split_once('.').map(|it| it.1);
    wipe_table(&mut entry);
    is_named
}

/// Copies the unchanged users from the previously parsed configuration `known` into `new`, which
/// has only the changed ones. Returns `None` if a full parse would report a problem.
fn add_users(new: &mut Traffic, known: &Traffic, changed: &BTreeSet<&String>) -> Option<()> {
    // Every field is named, so that a new field which depends on `[[user]]` entries cannot be
    // forgotten here. Without merging, it would only have the data of the changed users.
    let Traffic {
        users,
        groups,
        takeover: _,
        addresses: _,
        outside: _,
        inside: _,
        local: _,
        dpdk: _,
        ike: _,
        tunnel: _,
        bgp: _,
        credentials: _,
        cas: _,
        connections: _,
        pools: _,
        radius: _,
        targets: _,
        services: _,
        agent_listen_address: _,
        expected_agents: _,
    } = known;
    let parsed = std::mem::replace(&mut new.users, users.clone());
    let changed: BTreeSet<&str> = changed.iter().filter_map(|it| it.strip_prefix(USER)).collect();
    for name in &changed {
        new.users.remove(*name);
    }
    new.groups = match changed.is_empty() {
        true => Arc::clone(groups),
        false => Arc::new(new.groups.with_users_of(groups, |name| !changed.contains(name))),
    };
    let spellings: BTreeSet<String> = parsed.keys().map(|name| normal_name(name)).collect();
    if !spellings.is_empty() && new.users.keys().any(|it| spellings.contains(&normal_name(it))) {
        return None;
    }
    new.users.extend(parsed);
    (new.users.len() <= USERS_MAX).then_some(())
}

/// Copies the unchanged connections from the previously parsed configuration `known` into `new`,
/// and puts all connections in the order of `settings`. Returns `None` if a full parse might report
/// a problem.
fn add_connections(
    new: &mut Traffic,
    known: &Traffic,
    settings: &SettingMap,
    places: &mut Offsets,
) -> Option<()> {
    // Only a full parse compares the names of the CAs, which all EAP-TLS connections must share.
    if new.connections.iter().any(|it| matches!(it.remote_auth, RemoteAuth::EapTls(_))) {
        return None;
    }
    new.cas = Arc::clone(&known.cas);
    for parsed in &mut new.connections {
        // Connections with the same CAs share one copy of them and of their CRLs.
        let same = known.connections.iter().find(|it| it.remote_auth == parsed.remote_auth);
        if let Some(same) = same {
            parsed.remote_auth = same.remote_auth.clone();
        }
    }
    let all = known.connections.iter().chain(&new.connections);
    let by_name: BTreeMap<&str, &Connection> = all.map(|it| (it.name.as_str(), it)).collect();
    let ordered = of_kind(settings, "connection").into_keys();
    let ordered = ordered.map(|(_, name)| by_name.get(name).map(|it| Connection::clone(it)));
    new.connections = ordered.collect::<Option<_>>()?;
    crate::shards::restore_pools(new);
    // Some checks tell connections apart, and find their order, by their offsets.
    places.connections = (0..new.connections.len()).collect();
    let selectors: usize =
        new.connections.iter().map(|it| it.local_ts.len() + it.remote_ts.len()).sum();
    (new.connections.len() <= CONNECTIONS_MAX && selectors <= sections::SELECTORS_TOTAL_MAX)
        .then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_cluster::Setting;
    use std::path::Path;

    fn branch(name: &str, number: usize) -> String {
        format!(
            "name = '{name}'\npsk = 'the long and secret key of branch {number}'\n\
             remote_id = 'b{number}.example.org'\nremote_ts = ['10.100.{number}.0/24']\n"
        )
    }

    fn user(name: &str, password: &str) -> String {
        format!("name = '{name}'\npassword = '{password}'\ngroups = ['{password}']\n")
    }

    /// Returns an incremental configuration parser that has already parsed a large test
    /// configuration, and the settings of that configuration.
    fn reader() -> (Reader, SettingMap) {
        let mut text = include_str!("../check_tests/member.toml").to_owned();
        text.extend((0..20).map(|n| format!("[[connection]]\n{}", branch(&format!("b{n}"), n))));
        text.extend(
            (0..FEW_SETTINGS).map(|n| format!("[[user]]\n{}", user(&format!("u{n}"), "old"))),
        );
        let document = Document::parse(&text, Path::new("/")).unwrap();
        let settings = document.settings().clone();
        let mut reader = Reader::new(document, None);
        reader.config(&settings).unwrap();
        (reader, settings)
    }

    fn with(settings: &SettingMap, name: &str, text: Option<String>) -> SettingMap {
        let mut settings = settings.clone();
        match text {
            Some(text) => settings.insert(name.to_owned(), Setting::new(5, text.as_bytes().into())),
            None => settings.remove(name),
        };
        settings
    }

    #[test]
    fn changing_one_user_or_connection_reuses_the_last_parse_and_equals_a_full_parse() {
        let (mut reader, mut settings) = reader();
        for (name, text) in [
            ("user.a\tb", Some(user("a\tb", "first"))),
            ("connection.same", Some(branch("same", 50).replace("branch 50", "branch 5"))),
            ("user.new", Some(user("new", "first"))),
            ("user.u7", Some(user("u7", "second"))),
            ("user.u8", None),
            ("connection.new", Some(branch("new", 99))),
            ("connection.b7", Some(branch("b7", 98))),
            ("connection.b8", None),
        ] {
            settings = with(&settings, name, text);
            let reused = reader.reusing_last(&settings).expect(name);
            let full = reader.document.config(&settings).unwrap();
            assert_eq!(format!("{:?}", reused.traffic), format!("{:?}", full.traffic), "{name}");
            assert!(reused.expect_traffic().users == full.expect_traffic().users, "{name}");
            assert!(reused.expect_traffic().groups == full.expect_traffic().groups, "{name}");
            let found = |config: &Config| {
                BTreeSet::from_iter(
                    config.warnings.iter().map(|it| (it.entry.clone(), it.problem.what.clone())),
                )
            };
            assert_eq!(found(&reused), found(&full), "{name}");
            let (proposed, activated) = (reader.config(&settings), reader.config(&settings));
            assert!(Arc::ptr_eq(&proposed.unwrap(), &activated.unwrap()), "{name}");
        }
    }

    #[test]
    fn incremental_config_parsing_is_skipped_if_the_whole_config_would_be_too_large() {
        let (mut reader, settings) = reader();
        // This entry stands for the lists of all unchanged entries.
        let settings = with(&settings, "user.u1", Some("[]".repeat(400_000)));
        reader.last.as_mut().unwrap().0 = settings.clone();
        let changed = with(&settings, "user.new", Some(user("new", "first")));
        assert!(reader.reusing_last(&changed).is_none());
    }

    #[test]
    fn size_of_a_configuration_that_is_updated_by_each_change_equals_that_of_its_whole_text() {
        let (reader, mut settings) = reader();
        let added = Some(user("new", "first"));
        for (name, text) in
            [("user.u1", None), ("user.new", added), ("user.new", Some("a = [[1]]\n".to_owned()))]
        {
            settings = with(&settings, name, text);
            assert_eq!(reader.size_of(&settings), Size::of(&render_as_stored(&settings)), "{name}");
        }
    }

    #[test]
    fn incremental_config_parsing_is_skipped_if_a_change_affects_an_unchanged_entry() {
        let (reader, settings) = reader();
        for (name, text) in [
            ("user.U7", user("U7", "other")),
            ("user.alias", user("u7", "other")),
            ("connection.twin", branch("twin", 7)),
            ("connection.b7", branch("b7", 7) + "[[user]]\n" + &user("hidden", "other")),
            ("takeover.idle_s", "idle_s = 5\n".to_owned()),
        ] {
            assert!(reader.reusing_last(&with(&settings, name, Some(text))).is_none(), "{name}");
        }
    }
}
