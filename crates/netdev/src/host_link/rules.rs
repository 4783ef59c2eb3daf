//! The routing rules that lead to the tables of the routes to peers.

use super::family::Family;
use crate::Network;
use crate::netlink::{CREATE_IF_MISSING, DUMP, attribute, exchange, ip_address, message};
use crate::sys::{half_at, word_at};
use holdfast_packet::ipv4::PROTOCOL_TCP;
use std::collections::BTreeSet;
use std::io;

/// The rules' priorities, which precede those of the usual rules for routing by source. A table has
/// the number of its rule.
pub(super) const HOSTS: u32 = 846;
const SKIP: u32 = 847;
pub(super) const NETWORKS: u32 = 848;
const END: u32 = 849;
const LOCAL: u32 = 850;
const GUARD: u32 = 851;
/// This rule comes just before the main table's, so that the machine's policy routing keeps working.
pub(super) const TRANSIT: u32 = 32_700;

/// The constants of `linux/fib_rules.h`.
const HEAD_LEN: usize = 12;
const ACTION_LOOKUP: u8 = 1;
const ACTION_GOTO: u8 = 2;
const ACTION_NONE: u8 = 3;
const ACTION_BLACKHOLE: u8 = 6;
const FLAG_INVERT: u32 = 2;
const FRA_DST: u16 = 1;
const FRA_IIFNAME: u16 = 3;
const FRA_GOTO: u16 = 4;
const FRA_PRIORITY: u16 = 6;
const FRA_TABLE: u16 = 15;
const FRA_PROTOCOL: u16 = 21;
const FRA_IP_PROTO: u16 = 22;
const FRA_SPORT_RANGE: u16 = 23;

/// A rule. Exceptions sort first, so that they are added first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    /// The place at which the machine's own rules continue.
    End,
    /// Makes TCP packets from this port skip the table [`NETWORKS`]. With `iif lo`, the reverse-path
    /// filter would not look at ports.
    Skip(u16),
    Lookup(u32),
    /// Applies the table [`HOSTS`] to IPv6.
    HostsV6,
    /// Exempts the machine's addresses from the guard. With VRFs, the kernel's own rule comes later.
    Local(Family, String),
    /// Drops the packets from this interface that are neither for the machine nor for a peer.
    Guard(Family, String),
    /// Applies the table [`TRANSIT`] to the packets that the kernel forwards from this interface.
    Transit(String),
    TransitV6(String),
}

const fn head(family: i32, action: u8) -> [u8; HEAD_LEN] {
    [family as u8, 0, 0, 0, 0, 0, 0, action, 0, 0, 0, 0]
}

impl Rule {
    pub(super) fn set(&self, is_wanted: bool) -> io::Result<()> {
        let (action, priority, port) = match *self {
            Self::End => (ACTION_NONE, END, 0),
            Self::HostsV6 => (ACTION_LOOKUP, HOSTS, 0),
            Self::Skip(port) => (ACTION_GOTO, SKIP, port),
            Self::Lookup(table) => (ACTION_LOOKUP, table, 0),
            Self::Guard(..) => (ACTION_BLACKHOLE, GUARD, 0),
            Self::Local(..) => (ACTION_LOOKUP, LOCAL, 0),
            Self::Transit(_) | Self::TransitV6(_) => (ACTION_LOOKUP, TRANSIT, 0),
        };
        let ([priority, end, local], ports) = (
            [priority, END, libc::RT_TABLE_LOCAL.into()].map(u32::to_ne_bytes),
            [port.to_ne_bytes(); 2],
        );
        let mut attributes = vec![(FRA_PRIORITY, &priority[..]), (FRA_PROTOCOL, &[super::ORIGIN])];
        match self {
            Self::End | Self::Guard(..) => {}
            Self::Skip(_) => attributes.extend([
                (FRA_GOTO, &end[..]),
                (FRA_IP_PROTO, &[PROTOCOL_TCP]),
                (FRA_SPORT_RANGE, ports.as_flattened()),
            ]),
            Self::Local(..) => attributes.push((FRA_TABLE, &local)),
            Self::Lookup(_) | Self::HostsV6 | Self::Transit(_) | Self::TransitV6(_) => {
                attributes.push((FRA_TABLE, &priority))
            }
        }
        if let Self::Local(_, name)
        | Self::Guard(_, name)
        | Self::Transit(name)
        | Self::TransitV6(name) = self
        {
            attributes.push((FRA_IIFNAME, name.as_bytes()));
        }
        let (kind, flags) =
            if is_wanted { (libc::RTM_NEWRULE, CREATE_IF_MISSING) } else { (libc::RTM_DELRULE, 0) };
        let family = match self {
            Self::Local(family, _) | Self::Guard(family, _) => family.number(),
            Self::TransitV6(_) | Self::HostsV6 => libc::AF_INET6,
            Self::End | Self::Skip(_) | Self::Lookup(_) | Self::Transit(_) => libc::AF_INET,
        };
        exchange(&message(kind, flags, &head(family, action), &attributes)).map(drop)
    }

    pub(super) fn installed() -> io::Result<BTreeSet<Self>> {
        let parse = |message: &Vec<u8>| {
            let get = |kind| attribute(message, HEAD_LEN, kind).unwrap_or_default();
            let name = || String::from_utf8_lossy(get(FRA_IIFNAME)).replace('\0', "");
            let is_v6 = message.first() == Some(&(libc::AF_INET6 as u8));
            let family = if is_v6 { Family::V6 } else { Family::V4 };
            match word_at(get(FRA_PRIORITY), 0) {
                _ if get(FRA_PROTOCOL) != [super::ORIGIN] => None,
                HOSTS if is_v6 => Some(Self::HostsV6),
                TRANSIT if is_v6 => Some(Self::TransitV6(name())),
                END => Some(Self::End),
                LOCAL => Some(Self::Local(family, name())),
                GUARD => Some(Self::Guard(family, name())),
                TRANSIT => Some(Self::Transit(name())),
                SKIP => Some(Self::Skip(half_at(get(FRA_SPORT_RANGE), 0))),
                table @ (HOSTS | NETWORKS) => Some(Self::Lookup(table)),
                _ => None,
            }
        };
        Ok(exchange(&message(libc::RTM_GETRULE, DUMP, &head(libc::AF_UNSPEC, 0), &[]))?
            .iter()
            .filter_map(parse)
            .collect())
    }
}

/// The tables and destinations in the IPv4 rules that may apply to the machine's new flows.
#[derive(Debug, Default)]
pub(super) struct Policy {
    pub(super) tables: BTreeSet<u32>,
    pub(super) destinations: BTreeSet<Network>,
}

impl Policy {
    pub(super) fn read(family: i32) -> io::Result<Self> {
        let mut policy = Self::default();
        for rule in exchange(&message(libc::RTM_GETRULE, DUMP, &head(family, 0), &[]))? {
            let Some(&[_, length, source_length]) = rule.first_chunk() else { continue };
            // A new flow has no source yet, and the table of an uplink may hold a full BGP feed.
            if source_length > 0 && word_at(&rule, 8) & FLAG_INVERT == 0 {
                continue;
            }

            let get = |kind| attribute(&rule, HEAD_LEN, kind).unwrap_or_default();
            // Asking for table 0 would return all tables.
            policy.tables.extend(Some(word_at(get(FRA_TABLE), 0)).filter(|it| *it != 0));
            // Unlike a route, a rule keeps the host bits of its prefix.
            let written = ip_address(get(FRA_DST)).and_then(|it| Network::new(it, length).ok());
            policy.destinations.extend(written.map(|it| it.trunc()));
        }
        Ok(policy)
    }
}
