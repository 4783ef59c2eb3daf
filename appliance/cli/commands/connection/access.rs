//! The options of a connection that decide who may connect and what its peers may reach, as flags
//! of `holdfast connection add` and as columns of `holdfast connection list`.

use crate::cli::render::Column;
use crate::config::edit::Entry;
use clap::{Args, ValueEnum};
use holdfast_options::daemon::connection;

#[derive(Debug, Args)]
pub(super) struct AccessArguments {
    /// Let peers reach only this service or network, such as `web` or `192.0.2.50 tcp:22`, or
    /// exclude it, as in `deny 10.0.0.0/8`. May be repeated, and the first rule that matches
    /// decides. The given rules replace the present ones.
    #[arg(long, value_name = "RULE")]
    allow: Vec<String>,
    /// Apply the rules to packets towards the peers too, so that only the allowed hosts reach them.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    allow_both_ways: Option<bool>,
    /// Translate the peer's network one-to-one, as in `192.168.1.0/24 -> 10.201.1.0/24`. May be
    /// repeated. The given mappings replace the present ones.
    #[arg(long, value_name = "MAPPING")]
    map_remote: Vec<String>,
    /// Show inside hosts to the peer under other addresses, as in `10.0.1.0/24 -> 172.30.5.0/24`
    /// or `10.0.2.0/24 -> 172.30.6.1`. May be repeated. The given mappings replace the present ones.
    #[arg(long, value_name = "MAPPING")]
    map_local: Vec<String>,
    /// Whether to translate the peers to a NAT address, so that inside hosts need no route to them.
    #[arg(long, value_name = "BOOL")]
    source_nat: Option<bool>,
    /// Accept only peers in this group. May be repeated. The given groups replace the present ones.
    #[arg(long, value_name = "GROUP")]
    group: Vec<String>,
    /// Accept only peers that connect from this address or prefix. May be repeated. The given
    /// sources replace the present ones.
    #[arg(long, value_name = "NETWORK")]
    allowed_source: Vec<String>,
    /// Remove this list from the connection, which lifts its restriction. May be repeated.
    #[arg(long, value_name = "LIST")]
    clear: Vec<List>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum List {
    Allow,
    MapRemote,
    MapLocal,
    Group,
    AllowedSource,
}

impl AccessArguments {
    /// Writes the access rules, address mappings, user groups and allowed source addresses from the
    /// command line into a VPN connection's configuration, and removes those named by `--clear`.
    pub(super) fn apply(&self, entry: &mut Entry) {
        entry.update(connection::SOURCE_NAT, self.source_nat);
        entry.update(connection::ALLOW_BOTH_WAYS, self.allow_both_ways);
        for (list, option, values) in [
            (List::Allow, connection::ALLOW, &self.allow),
            (List::MapRemote, connection::MAP_REMOTE, &self.map_remote),
            (List::MapLocal, connection::MAP_LOCAL, &self.map_local),
            (List::Group, connection::GROUPS, &self.group),
            (List::AllowedSource, connection::ALLOWED_SOURCES, &self.allowed_source),
        ] {
            if !values.is_empty() {
                entry.set(option, values.clone());
            } else if self.clear.contains(&list) {
                entry.remove(option);
            }
        }
    }
}

/// The access rules, address mappings, user groups and allowed source addresses that are configured
/// for one VPN connection.
#[derive(Debug, Default, serde::Serialize)]
pub(super) struct Access {
    /// The services and networks that a VPN connection's peers may reach, or `None` if they may
    /// reach everything within their traffic selectors.
    allow: Option<Vec<String>>,
    map_remote: Vec<String>,
    map_local: Vec<String>,
    /// A boolean, or a list of NAT addresses.
    source_nat: Option<toml::Value>,
    groups: Vec<String>,
    allowed_sources: Vec<String>,
}

impl Access {
    pub(super) fn of(entry: &Entry) -> Self {
        let list = |option| {
            entry
                .items(option)
                .iter()
                .filter_map(|it| Some(it.as_str()?.to_owned()))
                .collect::<Vec<_>>()
        };
        Self {
            allow: entry.has(connection::ALLOW).then(|| list(connection::ALLOW)),
            map_remote: list(connection::MAP_REMOTE),
            map_local: list(connection::MAP_LOCAL),
            source_nat: entry.get(connection::SOURCE_NAT).cloned(),
            groups: list(connection::GROUPS),
            allowed_sources: list(connection::ALLOWED_SOURCES),
        }
    }
}

type Cell = fn(&Access) -> String;

/// The optional columns of `holdfast connection list`, such as user groups and access rules. Each
/// is shown only if some connection sets the matching option.
pub(super) const COLUMNS: [(Column, Cell); 6] = [
    (Column::Text("GROUPS"), |it| it.groups.join(", ")),
    (Column::Prose("ALLOW"), |it| match it.allow.as_deref() {
        Some([]) => "(nothing)".to_owned(),
        rules => rules.unwrap_or_default().join(", "),
    }),
    (Column::WideText("MAP REMOTE"), |it| it.map_remote.join(", ")),
    (Column::WideText("MAP LOCAL"), |it| it.map_local.join(", ")),
    (Column::WideText("SOURCE NAT"), |it| match &it.source_nat {
        Some(toml::Value::Boolean(true)) => "yes".to_owned(),
        Some(toml::Value::Array(all)) => {
            all.iter().filter_map(toml::Value::as_str).collect::<Vec<_>>().join(", ")
        }
        _ => String::new(),
    }),
    (Column::WideText("ALLOWED SOURCES"), |it| it.allowed_sources.join(", ")),
];

#[cfg(test)]
mod tests {
    use super::super::list::{ConnectionRow, connections};
    use super::*;
    use crate::cli::render::Width;
    use clap::Parser;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        access: AccessArguments,
    }

    fn parsed(text: &str) -> Entry {
        Entry::parse(connection::SECTION, text).unwrap()
    }

    #[test]
    fn cli_access_flags_replace_or_clear_one_list_of_a_vpn_connection_and_keep_the_others() {
        let present = "allow = ['a']\ngroups = ['staff']\nallowed_sources = ['203.0.113.9']";
        let mut entry = parsed(present);
        let words =
            ["add", "--allow", "web", "--allow", "10.0.0.0/8 tcp:22,80", "--clear", "group"];
        Flags::parse_from(words).access.apply(&mut entry);
        let expected = "allow = ['web', '10.0.0.0/8 tcp:22,80']\nallowed_sources = ['203.0.113.9']";
        assert_eq!(entry.to_setting(), parsed(expected).to_setting());
    }

    #[test]
    fn nat_flags_are_stored_and_listed() {
        let (mut entry, map) = (parsed(""), "10.0.0.1 -> 10.1.0.1");
        let words = ["add", "--source-nat", "true", "--map-local", map];
        Flags::parse_from(words).access.apply(&mut entry);
        let access = Access::of(&entry);
        assert_eq!(COLUMNS.map(|(_, cell)| cell(&access)), ["", "", "", map, "yes", ""]);
    }

    #[test]
    fn vpn_connection_table_shows_access_rule_and_user_group_columns_only_if_in_use() {
        let row =
            |text| ConnectionRow { access: Access::of(&parsed(text)), ..ConnectionRow::default() };
        let rows = [row("name = 'a'\nallow = ['web', 'dns']"), row("allow = []"), row("")];
        let rows: Vec<_> = crate::cli::shards::Row::all(None, rows).collect();
        let table = connections(&rows, Width::Any);
        assert!(table.contains("web, dns") && table.contains("(nothing)"), "{table}");
        assert!(table.contains("ALLOW") && !table.contains("GROUPS"), "{table}");
    }
}
