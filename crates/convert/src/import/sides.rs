//! Decides which program an `ipsec.conf` was written for, and which end of each connection is the
//! gateway.
//!
//! Both programs find their end by looking at the machine's interfaces. The import may run on
//! another machine, so it concludes what it can from the files, and says so where it has to guess.

use super::ipsec::is_loaded;
use super::ipsec_syntax::{Kind, Sections, Settings};
use super::options::{self, Place, Program};
use super::source::{is_name, items};
use holdfast_ike::Identity;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The program whose reading of an `ipsec.conf` applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[value(rename_all = "lower")]
pub enum Dialect {
    /// Read the file as strongSwan (starter) does.
    StrongSwan,
    /// Read the file as libreswan does.
    Libreswan,
}

impl Dialect {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::StrongSwan => "strongSwan",
            Self::Libreswan => "libreswan",
        }
    }

    pub(super) const fn other(self) -> Self {
        match self {
            Self::StrongSwan => Self::Libreswan,
            Self::Libreswan => Self::StrongSwan,
        }
    }

    /// Returns whether this program (strongSwan or libreswan) lacks an option that the other one
    /// knows.
    pub(super) fn lacks(self, place: Place, name: &str) -> bool {
        matches!(
            (self, options::program(place, name)),
            (Self::StrongSwan, Some(Program::Libreswan))
                | (Self::Libreswan, Some(Program::StrongSwan))
        )
    }

    /// Detects whether an `ipsec.conf` is for strongSwan or libreswan, by which of them more of its
    /// options and values are specific to. Returns `None` in a tie.
    pub(super) fn of(sections: &Sections) -> Option<Self> {
        let mut signs: BTreeSet<(&str, bool)> = sections
            .lines()
            .filter_map(|(kind, key, value)| {
                let (place, name) = match kind {
                    Kind::Conn => options::of_conn(key),
                    Kind::Setup => (Place::Setup, key),
                    Kind::Ca => (Place::Ca, key),
                };
                match options::program(place, name)? {
                    Program::Both => Some((key, is_libreswan_value(key, name, value)?)),
                    program => Some((key, program == Program::Libreswan)),
                }
            })
            .collect();
        let connections = sections.resolved(Kind::Conn, Self::Libreswan).unwrap_or_default();
        if connections.iter().any(|it| has_source_addresses(&it.settings)) {
            signs.extend([("leftsourceip", true), ("rightsourceip", true)]);
        }
        let for_libreswan = signs.iter().filter(|(_, is_libreswan)| *is_libreswan).count();
        match for_libreswan.saturating_mul(2).cmp(&signs.len()) {
            Ordering::Greater => Some(Self::Libreswan),
            Ordering::Less => Some(Self::StrongSwan),
            Ordering::Equal => None,
        }
    }

    /// Guesses whether an `ipsec.conf` that both programs accept is for strongSwan or libreswan,
    /// from the options that their users typically write.
    pub(super) fn guess(sections: &Sections) -> Self {
        let connections = sections.resolved(Kind::Conn, Self::Libreswan).unwrap_or_default();
        let mut loaded = connections.iter().map(|it| &it.settings).filter(|it| is_loaded(it));
        // libreswan would refuse such a connection, or take its right end as the gateway.
        if loaded.any(|it| {
            !it.contains_key("right") || it.get("left").is_none_or(|it| it.starts_with("%any"))
        }) {
            return Self::StrongSwan;
        }
        let hints: BTreeSet<(&str, bool)> = sections
            .lines()
            .filter_map(|(_, key, value)| Some((key, suggests_libreswan(key, value)?)))
            .collect();
        let for_libreswan = hints.iter().filter(|(_, is_libreswan)| *is_libreswan).count();
        if for_libreswan.saturating_mul(2) > hints.len() {
            Self::Libreswan
        } else {
            Self::StrongSwan
        }
    }
}

/// Returns whether an `ipsec.conf` line that both programs accept is more typical of libreswan than
/// of strongSwan, or `None` if it is typical of both.
fn suggests_libreswan(key: &str, value: &str) -> Option<bool> {
    match key {
        "ike" | "esp" if value.contains("sha2_") => Some(true),
        // strongSwan has ignored these options since release 5.0.
        "pfs" | "leftnexthop" | "rightnexthop" | "nat-traversal" | "virtual-private" => Some(true),
        "leftrsasigkey" | "rightrsasigkey" if value == "%cert" => Some(true),
        // libreswan has accepted a version here only since release 5.0.
        "keyexchange" => Some(value == "ike"),
        // libreswan names a certificate by its nickname, not by its file.
        "leftcert" | "rightcert" if value.contains('.') => Some(false),
        _ => None,
    }
}

/// Returns whether both ends of an `ipsec.conf` connection have a subnet and a single `sourceip`
/// address. This suggests libreswan, because strongSwan would treat that address as a pool.
fn has_source_addresses(settings: &Settings) -> bool {
    ["left", "right"].into_iter().all(|side| {
        let get = |name: &str| settings.get(&format!("{side}{name}"));
        get("subnet").is_some() && get("sourceip").is_some_and(|it| it.parse::<IpAddr>().is_ok())
    })
}

fn is_interface(host: &str) -> bool {
    host.strip_prefix('%').is_some_and(|name| {
        !name.contains(['.', ':']) && !name.starts_with("any") && name != "defaultroute"
    })
}

/// Returns whether a word names a Diffie-Hellman group as only libreswan does, such as `dh14`.
fn is_numbered_group(word: &str) -> bool {
    word.strip_prefix("dh").is_some_and(|number| number.parse::<u8>().is_ok())
}

/// Returns whether the value of an `ipsec.conf` option is specific to libreswan (`true`) or
/// strongSwan (`false`), or `None` if both programs accept it.
fn is_libreswan_value(key: &str, name: &str, value: &str) -> Option<bool> {
    let has_word = |word: &str| value.split(['-', ',']).any(|it| it == word);
    match name {
        // strongSwan reads this as `%any`, which is unlikely to be intended.
        _ if key == "right" && value == "%defaultroute" => Some(true),
        // libreswan names an interface in this way.
        _ if key == "left" && is_interface(value) => Some(true),
        "id" if ["%fromcert", "%opportunistic", "%group", "@["]
            .iter()
            .any(|it| value.starts_with(it)) =>
        {
            Some(true)
        }
        "ike" | "esp" if value.ends_with('!') => Some(false),
        "ike" | "esp"
            if value.contains([';', '+']) || value.contains("aes_") || has_word("sha2") =>
        {
            Some(true)
        }
        "ike" | "esp" if value.split(['-', ',']).any(is_numbered_group) => Some(true),
        "ike" | "esp" if value.contains("gcm16") || value.contains("-prf") => Some(false),
        "authby" if value == "null" || value.contains("rsa-sha") => Some(true),
        "dpdaction" if value == "restart_by_peer" => Some(true),
        "auto" if matches!(value, "up" | "ondemand" | "keep") => Some(true),
        "subnet" if value.starts_with("vhost:") || value.starts_with("vnet:") => Some(true),
        "subnet" if value.contains(['[', '%']) => Some(false),
        "sourceip" if value.contains(['/', '%', '-']) => Some(false),
        "auth" | "authby"
            if ["psk", "pubkey", "eap-", "xauth"].iter().any(|it| value.starts_with(it)) =>
        {
            Some(false)
        }
        _ => None,
    }
}

/// The `ipsec.conf` option prefixes (`left` or `right`) for the gateway's end and for the peer's
/// end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sides {
    pub(super) local: &'static str,
    pub(super) remote: &'static str,
}

pub(super) const LEFT: Sides = Sides { local: "left", remote: "right" };
const RIGHT: Sides = Sides { local: "right", remote: "left" };

/// The evidence, from all connections of an `ipsec.conf`, on which of its hosts is the gateway.
pub(super) struct Gateway<'a> {
    dialect: Dialect,
    /// The values of the import option `--local`, which identify the gateway's end of each
    /// connection.
    given: &'a [String],
    /// The hosts that are unambiguously the gateway's end in some connection of the `ipsec.conf`.
    certain: BTreeSet<&'a str>,
    /// Hosts that are an end of every connection in the `ipsec.conf`, if there are several
    /// connections.
    everywhere: BTreeSet<&'a str>,
    /// The hosts that the importer guessed to be the gateway in earlier `ipsec.conf` connections.
    /// Later guesses must agree with them, or the gateway would become its own peer.
    guessed: BTreeSet<String>,
}

impl<'a> Gateway<'a> {
    pub(super) fn new(
        dialect: Dialect,
        given: &'a [String],
        listen: Option<&'a str>,
        connections: &[&'a Settings],
    ) -> Self {
        let mut certain = BTreeSet::from_iter(listen);
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for &settings in connections {
            certain
                .extend(evident(dialect, settings).and_then(|sides| host(settings, sides.local)));
            for end in [host(settings, "left"), host(settings, "right")].into_iter().flatten() {
                let count = counts.entry(end).or_default();
                *count = count.saturating_add(1);
            }
        }
        counts.retain(|_, count| *count > 1 && *count == connections.len());
        Self {
            dialect,
            given,
            certain,
            everywhere: counts.into_keys().collect(),
            guessed: BTreeSet::new(),
        }
    }

    /// Returns whether the gateway is `left` or `right` in a connection and, if that is a guess, a
    /// sentence that says so. `has_key` returns whether the private key of a certificate is in the
    /// files.
    pub(super) fn sides(
        &mut self,
        settings: &Settings,
        has_key: &mut dyn FnMut(&str) -> bool,
    ) -> (Sides, Option<String>) {
        if let Some(sides) = evident(self.dialect, settings) {
            let is_odd =
                sides == LEFT && settings.get("right").is_some_and(|it| it == "%defaultroute");
            let note = "strongSwan reads right = %defaultroute as %any, so left is this gateway";
            return (sides, is_odd.then(|| note.to_owned()));
        }
        let is_given = |text: &str| self.given.iter().any(|given| is_same_host(given, text));
        let by_host =
            only(|side| host(settings, side).is_some_and(|list| items(list).any(is_given)));
        if let Some(sides) = by_host.or_else(|| only(is_given)) {
            return (sides, None);
        }
        let (sides, why) = self.guess(settings, has_key);
        let Sides { local, remote } = sides;
        self.guessed.extend(host(settings, local).map(str::to_owned));
        let end = settings.get(local).map_or("%any", String::as_str);
        let note = format!(
            "{local} = {end} is assumed to be this gateway, because {why}; if {remote} is the \
             gateway, import with --local {remote}"
        );
        (sides, Some(note))
    }

    fn guess(
        &self,
        settings: &Settings,
        has_key: &mut dyn FnMut(&str) -> bool,
    ) -> (Sides, &'static str) {
        let get = |side: &str, name: &str| settings.get(&format!("{side}{name}"));
        let is_in = |set: &BTreeSet<&str>, side: &str| {
            host(settings, side).is_some_and(|it| set.contains(it))
        };
        let has_pool = |side: &str| {
            get(side, "addresspool").is_some()
                || get(side, "sourceip").is_some_and(|it| it.contains(['/', '-']))
        };
        let is_private = |side: &str| {
            let address = host(settings, side).and_then(|it| it.parse::<IpAddr>().ok());
            address.is_some_and(|address| Identity::from(address).is_private_address())
        };
        let of_two_hosts =
            |sides: Option<Sides>| sides.filter(|_| host(settings, "left").is_some());
        let clues = [
            (
                only(|side| is_in(&self.certain, side)),
                "that host is the gateway elsewhere in the file",
            ),
            (
                only(has_pool).map(|sides| Sides { local: sides.remote, remote: sides.local }),
                "the other end gets an address from a pool",
            ),
            (
                only(|side| get(side, "cert").is_some_and(|list| items(list).any(&mut *has_key))),
                "the private key of its certificate was found",
            ),
            (
                only(|side| host(settings, side).is_some_and(|it| self.guessed.contains(it))),
                "that host was assumed to be the gateway in an earlier connection",
            ),
            (
                of_two_hosts(only(|side| is_in(&self.everywhere, side))),
                "that host is an end of every connection",
            ),
            (of_two_hosts(only(is_private)), "only this end has a private address"),
        ];
        let found = clues.into_iter().find_map(|(sides, why)| Some((sides?, why)));
        found.unwrap_or((LEFT, "left is the local end by convention"))
    }
}

/// Returns whether the gateway is `left` or `right`, if `is_local` holds for exactly one of the
/// two.
fn only(mut is_local: impl FnMut(&str) -> bool) -> Option<Sides> {
    match (is_local("left"), is_local("right")) {
        (true, false) => Some(LEFT),
        (false, true) => Some(RIGHT),
        _ => None,
    }
}

fn is_same_host(a: &str, b: &str) -> bool {
    a.eq_ignore_ascii_case(b) || a.parse::<IpAddr>().is_ok_and(|a| b.parse() == Ok(a))
}

/// Returns the value of `left` or `right` if it names a host, and not a network or a keyword.
fn host<'a>(settings: &'a Settings, side: &str) -> Option<&'a str> {
    let is_host =
        |item: &str| item.parse::<IpAddr>().map_or(is_name(item), |it| !it.is_unspecified());
    settings.get(side).map(String::as_str).filter(|list| items(list).any(is_host))
}

/// Returns whether the gateway is `left` or `right` in an `ipsec.conf` connection, or `None` if
/// that cannot be decided without knowing the original machine's IP addresses.
fn evident(dialect: Dialect, settings: &Settings) -> Option<Sides> {
    let value = |side: &str| settings.get(side).map_or("%any", String::as_str);
    match dialect {
        // strongSwan swaps the ends only if `right` is one of the machine's addresses.
        Dialect::StrongSwan => {
            (host(settings, "right").is_none() || value("left") == "%defaultroute").then_some(LEFT)
        }
        // Libreswan never takes a wildcard as its own end. Other keywords name one of its
        // interfaces.
        Dialect::Libreswan => {
            let is_wildcard = |side: &str| {
                let starts = ["%any", "%group", "%opportunistic"];
                matches!(value(side), "0.0.0.0" | "::")
                    || starts.iter().any(|it| value(side).starts_with(it))
            };
            only(|side| value(side).starts_with('%') && !is_wildcard(side))
                .or_else(|| only(|side| !is_wildcard(side)))
        }
    }
}
