//! The record in the data directory of where a member has run on one shared interface.

use super::Place;
use crate::{durable, files};
use holdfast_packet::MacAddr;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use toml::{Table, Value};

/// The number of values that are remembered. The oldest half stays, because files name those.
pub(super) const SEEN_MAX: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct History {
    /// The member's last address, and the interface's MAC address at that time.
    pub(super) address: Ipv4Addr,
    pub(super) mac: MacAddr,
    pub(super) address_v6: Option<Ipv6Addr>,
    /// The addresses that the interface had beside those two. One of them only stands in for a lost address.
    pub(super) aliases: Vec<IpAddr>,
    /// Whether the cluster had other members.
    pub(super) has_others: bool,
    /// The kernel's values so far, each behind the name of its kind.
    pub(super) seen: Vec<String>,
}

/// A value that the kernel may have had.
#[derive(Debug, Clone, Copy)]
pub(super) enum Fact {
    Address(Ipv4Addr),
    Network(crate::Prefix),
    Router(Ipv4Addr),
    Resolver(Ipv4Addr),
}

impl Fact {
    pub(super) fn of_network(place: Place) -> impl Iterator<Item = Self> {
        place.router.map(Self::Router).into_iter().chain([Self::Network(place.network)])
    }

    pub(super) fn text(self) -> String {
        match self {
            Self::Address(it) => format!("address {it}"),
            Self::Network(it) => format!("network {it}"),
            Self::Router(it) => format!("router {it}"),
            Self::Resolver(it) => format!("resolver {it}"),
        }
    }
}

impl History {
    /// Returns whether the machine has been in another network than `present`.
    pub(super) fn has_moved_to(&self, present: crate::Prefix) -> bool {
        self.seen
            .iter()
            .any(|it| it.starts_with("network ") && *it != Fact::Network(present).text())
    }

    /// Reads the record. A damaged one counts as missing, and the daemon replaces it.
    pub(super) fn load(path: &Path) -> Option<Self> {
        let bytes = files::read(path, files::STATE_BYTES_MAX).ok()?;
        let table: Table = toml::from_str(std::str::from_utf8(&bytes).ok()?).ok()?;
        let seen = table.get("seen")?.as_array()?.iter().filter_map(Value::as_str);
        let aliases =
            table.get("aliases")?.as_array()?.iter().filter_map(|it| it.as_str()?.parse().ok());
        Some(Self {
            address_v6: table.get("address_ipv6").and_then(|it| it.as_str()?.parse().ok()),
            aliases: aliases.take(SEEN_MAX).collect(),
            address: table.get("address")?.as_str()?.parse().ok()?,
            mac: table.get("mac")?.as_str()?.parse().ok()?,
            has_others: table.get("has_others")?.as_bool()?,
            seen: seen.take(SEEN_MAX).map(str::to_owned).collect(),
        })
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.seen.iter().filter_map(|it| it.strip_prefix("address ")?.parse().ok())
    }

    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        let (Self { address, mac, has_others, .. }, seen) = (self, Value::from(self.seen.clone()));
        let aliases = Value::from(Vec::from_iter(self.aliases.iter().map(ToString::to_string)));
        let mut text = format!(
            "address = \"{address}\"\nmac = \"{mac}\"\nhas_others = {has_others}\nseen = {seen}\naliases = {aliases}\n"
        );
        text.extend(self.address_v6.map(|it| format!("address_ipv6 = \"{it}\"\n")));
        durable::replace(path, &path.with_extension("new"), text.as_bytes(), 0o600)
    }

    pub(super) fn add(&mut self, fact: Fact) {
        if !self.seen.contains(&fact.text()) {
            self.seen.push(fact.text());
        }
        if self.seen.len() > SEEN_MAX {
            self.seen.remove(SEEN_MAX / 2);
        }
    }
}
