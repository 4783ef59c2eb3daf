//! Turns on the kernel's forwarding of one IP version for peers, and for nobody else.
//!
//! Replies need IP forwarding on the interface at which they arrive. Where that was off, two guards
//! come first: nftables passes only replies to peers, and a routing rule passes only packets for
//! peers. A firewall's reload removes the first, and a network manager may remove the second. The
//! rule also tells the next process which interfaces to restore.

use super::family::{ALL_INTERFACES, Family};
use super::netfilter::{Closed, PrivateServer};
use super::rules::Rule;
use super::{HOST_INTERFACE, netfilter};
use crate::forwarded_ports::ForwardedPorts;
use crate::netlink::{KernelRoute, name_of};
use crate::{Peers, cannot};
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddrV4;

/// The limit on the interfaces whose forwarding is turned on, whose rules must fit one transaction.
const GUARDED_MAX: usize = 256;

/// The kernel's state that lets peers' packets of one IP version pass to other interfaces.
#[derive(Debug)]
pub(super) struct Passage {
    family: Family,
    /// The content of the nftables table, if this process has installed it.
    table: Option<Closed>,
}

impl Passage {
    pub(super) const fn new(family: Family) -> Self {
        Self { family, table: None }
    }

    /// Returns whether the kernel may get peers' packets to forward.
    pub(super) const fn is_open(&self) -> bool {
        self.table.is_some()
    }

    /// Opens the passage to `interfaces`, and closes it to all others.
    pub(super) fn open(
        &mut self,
        interfaces: &BTreeSet<u32>,
        peers: &Peers,
        forwarded: &mut ForwardedPorts,
    ) -> io::Result<()> {
        let family = self.family;
        let ruled = Rule::installed()?;
        let mut before = guarded(family, &ruled);
        before.extend(self.table.iter().flat_map(|it| &it.guarded).cloned());
        if interfaces.is_empty() {
            before.iter().try_for_each(|name| restore(family, name))?;
            if self.table.is_some() || !before.is_empty() {
                netfilter::remove(family)?;
            }
            self.table = None;
            return Ok(());
        }

        // Whoever turns forwarding on for the whole machine, as Docker does, wants no guards.
        let is_router = family.forwards(ALL_INTERFACES);
        let names = interfaces.iter().filter_map(|it| name_of(*it).ok());
        let wanted: BTreeSet<_> = names
            .filter(|it| !is_router && (before.contains(it) || !family.forwards(it)))
            .take(GUARDED_MAX)
            .collect();
        before.difference(&wanted).try_for_each(|name| restore(family, name))?;

        let servers = forwarded.private_servers().iter();
        let closed = Closed {
            guarded: wanted.clone(),
            private: servers.filter_map(|it| private_server(family, *it)).collect(),
            // Source NAT leaves IPv6 unchanged.
            hidden: if family == Family::V4 { peers.hidden.clone() } else { Vec::new() },
        };
        if self.table.as_ref() != Some(&closed) || !netfilter::is_installed(family, &closed) {
            self.table = None;
            netfilter::install(family, &closed).map_err(cannot(match family {
                Family::V4 => "add the nftables table `ip holdfast`",
                Family::V6 => "add the nftables table `ip6 holdfast`",
            }))?;
            family.refuse_source_routes()?;
            self.table = Some(closed);
        }

        wanted
            .iter()
            .flat_map(|name| rules_of(family, name))
            .filter(|it| !ruled.contains(it))
            .try_for_each(|it| it.set(true))?;
        let names = wanted.iter().map(String::as_str).chain([HOST_INTERFACE]);
        names.filter(|it| !family.forwards(it)).try_for_each(|it| family.set_forwarding(it, true))
    }
}

impl Drop for Passage {
    fn drop(&mut self) {
        // The table stays, so that the kernel keeps translating the open flows after a restart.
        if let Some(closed) = self.table.take()
            && closed.guarded.iter().all(|name| restore(self.family, name).is_ok())
        {
            let _ = netfilter::install(self.family, &Closed { guarded: BTreeSet::new(), ..closed });
        }
    }
}

/// Undoes what an earlier process has left.
pub(super) fn remove() -> io::Result<()> {
    let ruled = Rule::installed()?;
    for family in [Family::V4, Family::V6] {
        guarded(family, &ruled).iter().try_for_each(|name| restore(family, name))?;
        if netfilter::rule_count(family) > 0 {
            netfilter::remove(family)?;
        }
    }
    Ok(())
}

/// Returns the destination that closes a server which is published on a loopback address. No rule
/// names the same container's IPv6 address, so its port is closed on the whole interface.
fn private_server(family: Family, server: SocketAddrV4) -> Option<PrivateServer> {
    if family == Family::V4 {
        return Some(PrivateServer::At(server));
    }

    let interface = name_of(KernelRoute::to(*server.ip())?.interface).ok()?;
    Some(PrivateServer::Behind { interface, port: server.port() })
}

fn rules_of(family: Family, name: &str) -> [Rule; 2] {
    [Rule::Local(family, name.to_owned()), Rule::Guard(family, name.to_owned())]
}

/// Returns the interfaces that have a guard among `rules`.
fn guarded(family: Family, rules: &BTreeSet<Rule>) -> BTreeSet<String> {
    let names = rules.iter().filter_map(|rule| match rule {
        Rule::Local(of, name) | Rule::Guard(of, name) if *of == family => Some(name.clone()),
        _ => None,
    });
    names.collect()
}

/// Gives an interface the machine's setting for forwarding again, and then removes its rules.
fn restore(family: Family, name: &str) -> io::Result<()> {
    if family.forwards(name) && !family.forwards(ALL_INTERFACES) {
        family.set_forwarding(name, false)?;
    }
    rules_of(family, name).iter().rev().try_for_each(|rule| match rule.set(false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    })
}
