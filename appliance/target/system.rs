//! What is changed on the host, and changed back: a neighbour, a route, a device, a filter.
//!
//! It is done by `ip` and `nft` with fixed arguments and no shell. Both are on every host that has
//! the kernel features they configure; a change happens once per ownership and takes a few
//! milliseconds; and what the program does can be read in its log and repeated by hand. The
//! netlink crates at hand would bring an asynchronous runtime for four messages.

use super::kernel;
use super::owner::Notice;
use crate::config::{Network, TargetProgram};
use std::fs;
use std::io::{self, Write};
use std::net::IpAddr;
use std::process::{Command, Stdio};

/// The table of the packet filter; nobody else's rules are in it.
const TABLE: &str = "holdfast_target";

/// Packets of flows that must come marked are looked at before connection tracking sees them.
const PRIORITY: &str = "raw";

/// Reverse path filtering that asks only whether the source is known: the kernel's mode 2.
const LOOSE: &str = "2";

/// The host as this program changes it.
#[derive(Debug)]
pub(super) struct Host<'a> {
    config: &'a TargetProgram,
    /// Routes this program made: to be removed at the end.
    own_routes: Vec<Network>,
    /// Where the inside address was pinned last.
    pinned: Option<String>,
    /// Addresses that members say are served, beside those of the configuration.
    told: Vec<IpAddr>,
}

impl<'a> Host<'a> {
    pub(super) const fn new(config: &'a TargetProgram) -> Self {
        Self { config, own_routes: Vec::new(), pinned: None, told: Vec::new() }
    }

    /// Makes the return routes that are missing, readies the tun device and installs the filter.
    pub(super) fn prepare(&mut self) -> io::Result<()> {
        self.complete_routes(None)?;
        self.ready_devices()?;
        self.install_filter()
    }

    /// Makes again what is gone of the return routes and the owner's neighbour entry. The kernel drops both when
    /// their link goes down, and does not bring them back; so do others who tidy up.
    ///
    /// # Errors
    /// What cannot be made now: replies have no way to the owner.
    pub(super) fn keep(&mut self, notice: Option<&Notice>) -> io::Result<()> {
        let device = notice.map(|notice| self.device_towards(notice).to_owned());
        let mut is_mended = self.complete_routes(device.as_deref())?;
        if let Some((notice, device)) = notice.zip(device)
            && self.config.network.gateway.is_none()
            && !kernel::is_pinned(notice.inside, notice.inside_mac, &device)?
        {
            // What takes one of them takes that of IPv6 as well.
            self.pin(notice, &device)?;
            is_mended = true;
        }
        if is_mended {
            tracing::warn!("restored a missing return route or neighbour entry for the owner");
            self.ready_devices()?;
        }
        Ok(())
    }

    /// Makes the return routes that are missing, and tells whether there were any. The operator's own may lead
    /// anywhere, but on a member's host they must follow the owner, through `device`.
    fn complete_routes(&mut self, device: Option<&str>) -> io::Result<bool> {
        let network = &self.config.network;
        let routes = kernel::routes()?;
        let wanted = device.filter(|_| self.config.local.is_some());
        let mut is_incomplete = false;
        for prefix in &network.protected {
            let stands = |route: &kernel::Route| {
                route.to == *prefix && wanted.is_none_or(|wanted| route.device == wanted)
            };
            if routes.iter().any(stands) {
                continue;
            }
            is_incomplete = true;
            self.route(prefix, wanted.unwrap_or(&network.interface))?;
            if self.config.local.is_none() && !self.own_routes.contains(prefix) {
                self.own_routes.push(*prefix);
            }
        }
        Ok(is_incomplete)
    }

    /// Readies the devices that packets of protected sources come in through beside the network.
    fn ready_devices(&self) -> io::Result<()> {
        if let Some(marks) = &self.config.marks {
            ip(&["link", "set", &marks.device, "up"])?;
            self.admit(&marks.device)?;
        }
        match &self.config.local {
            Some(local) => self.admit(&local.device),
            None => Ok(()),
        }
    }

    /// Has the host take packets of protected flows only when they are marked, if that is wanted.
    pub(super) fn install_filter(&self) -> io::Result<()> {
        match &self.config.marks {
            Some(marks) => nft(&self.filter(&marks.device)).map(drop),
            None => Ok(()),
        }
    }

    /// The device through which the owner is reached: on its own host not the network's.
    fn device_towards(&self, notice: &Notice) -> &str {
        let local = self.config.local.as_ref().filter(|l| l.member == notice.owner.member.0);
        local.map_or(&self.config.network.interface, |local| &local.device)
    }

    /// Lets packets of protected sources in through `device`, although they are answered through
    /// another one: reverse path filtering must be loose there, and it refuses everything that comes
    /// in through a device without an address. The service's own is given to it, which is the host's
    /// already.
    fn admit(&self, device: &str) -> io::Result<()> {
        for address in self.config.network.service.iter().filter(|address| address.is_ipv4()) {
            ip(&["address", "replace", &format!("{address}/32"), "dev", device])?;
        }
        if self.config.network.inside_v6.is_some() {
            // It has no such filter, and may be switched off for new devices.
            fs::write(format!("/proc/sys/net/ipv6/conf/{device}/disable_ipv6"), "0")?;
        }
        fs::write(format!("/proc/sys/net/ipv4/conf/{device}/rp_filter"), LOOSE)
    }

    /// Sends replies to the owner from now on, whatever ARP says or does not say.
    pub(super) fn follow(&mut self, notice: &Notice) -> io::Result<()> {
        let device = self.device_towards(notice).to_owned();
        self.pin(notice, &device)?;
        self.protect(&notice.services)?;
        if self.config.local.is_some() {
            for prefix in &self.config.network.protected {
                self.route(prefix, &device)?;
            }
        }
        if let Some(earlier) = self.pinned.replace(device.clone())
            && earlier != device
        {
            self.unpin(&earlier);
        }
        Ok(())
    }

    /// Has flows to these services come marked as well, if any must.
    fn protect(&mut self, services: &[IpAddr]) -> io::Result<()> {
        let own = &self.config.network.service;
        let told: Vec<_> = services.iter().filter(|told| !own.contains(told)).copied().collect();
        if told == self.told {
            return Ok(());
        }
        tracing::warn!(services = ?told, "the cluster has service addresses that are missing from `network.service` in the \
            agent's configuration");
        self.told = told;
        self.install_filter()
    }

    /// The inside addresses: where replies over either version of IP go.
    fn inside(&self) -> impl Iterator<Item = IpAddr> {
        let network = &self.config.network;
        [Some(IpAddr::from(network.inside)), network.inside_v6.map(IpAddr::from)]
            .into_iter()
            .flatten()
    }

    fn route(&self, prefix: &Network, device: &str) -> io::Result<()> {
        let network = &self.config.network;
        let router = if prefix.is_v6() {
            network.gateway_v6.map(IpAddr::from)
        } else {
            network.gateway.map(IpAddr::from)
        };
        let via = router.or_else(|| self.inside().find(|it| it.is_ipv6() == prefix.is_v6()));
        let via = via.map(|via| via.to_string()).unwrap_or_default();
        if prefix.is_v6() {
            self.place_next_hop(&via, device)?;
        }
        let to = prefix.to_string();
        // On a device without an address of the inside network the next hop is taken on trust.
        ip(&["route", "replace", &to, "via", &via, "dev", device, "onlink"]).map(drop)
    }

    /// Has the kernel look for the next hop of IPv6 on the way to the own member while that owns, and on the network
    /// else. Older ones refuse a route through another device than the next hop's.
    fn place_next_hop(&self, inside: &str, device: &str) -> io::Result<()> {
        let Some(local) = &self.config.local else { return Ok(()) };
        let host = format!("{inside}/128");
        if device == local.device {
            return ip(&["-6", "route", "replace", &host, "dev", device]).map(drop);
        }
        // It is there only after an ownership of the own member.
        let _ = ip(&["-6", "route", "del", &host, "dev", &local.device]);
        Ok(())
    }

    /// Has the inside addresses at the owner's station, whatever neighbours say. Beyond a router that is the router's
    /// business.
    fn pin(&self, notice: &Notice, device: &str) -> io::Result<()> {
        if self.config.network.gateway.is_some() {
            return Ok(());
        }
        let mac = notice.inside_mac.to_string();
        self.inside().try_for_each(|inside| {
            let inside = inside.to_string();
            ip(&["neigh", "replace", &inside, "lladdr", &mac, "dev", device, "nud", "permanent"])
                .map(drop)
        })
    }

    fn unpin(&self, device: &str) {
        if self.config.network.gateway.is_some() {
            return;
        }
        for inside in self.inside() {
            // Unlike `del` no failure where nothing is pinned, as after an end in order.
            let inside = inside.to_string();
            best_effort(ip(&["neigh", "flush", "to", &inside, "dev", device, "nud", "permanent"]));
        }
    }

    /// Puts everything back, so that gratuitous ARP is followed again.
    pub(super) fn restore(&mut self) {
        let network = &self.config.network;
        if self.config.marks.is_some() {
            best_effort(nft(&format!("table inet {TABLE}\ndelete table inet {TABLE}\n")));
        }
        let devices = [Some(&network.interface), self.config.local.as_ref().map(|l| &l.device)];
        for device in devices.into_iter().flatten() {
            self.unpin(device);
        }
        for prefix in std::mem::take(&mut self.own_routes) {
            let version = if prefix.is_v6() { "-6" } else { "-4" };
            best_effort(ip(&[version, "route", "del", &prefix.to_string()]));
        }
        if let Some(local) = &self.config.local {
            for address in network.service.iter().filter(|address| address.is_ipv4()) {
                best_effort(ip(&[
                    "address",
                    "del",
                    &format!("{address}/32"),
                    "dev",
                    &local.device,
                ]));
            }
            for prefix in &network.protected {
                best_effort(self.route(prefix, &network.interface));
            }
        }
    }

    /// Protected sources may reach the service through the tun device, and through the own
    /// member's device, and no other way.
    fn filter(&self, tun: &str) -> String {
        let network = &self.config.network;
        let trusted = match &self.config.local {
            Some(local) => format!("{{ \"lo\", \"{tun}\", \"{}\" }}", local.device),
            None => format!("{{ \"lo\", \"{tun}\" }}"),
        };
        let services = || network.service.iter().chain(&self.told);
        let rule = |family: &str, is_v6: bool| {
            let sources = network.protected.iter().filter(|prefix| prefix.is_v6() == is_v6);
            let services = services().filter(|address| address.is_ipv6() == is_v6);
            let (sources, services) = (list(sources), list(services));
            format!(
                "iifname != {trusted} {family} saddr {{ {sources} }} {family} daddr {{ {services} }} \
                 counter name clear_dropped drop\n"
            )
        };
        // An empty set is a mistake to the filter.
        let has = |is_v6: bool| {
            network.protected.iter().any(|prefix| prefix.is_v6() == is_v6)
                && services().any(|address| address.is_ipv6() == is_v6)
        };
        let mut rules = String::new();
        for (family, is_v6) in [("ip", false), ("ip6", true)] {
            if has(is_v6) {
                rules += &rule(family, is_v6);
            }
        }
        format!(
            "table inet {TABLE}\n\
             delete table inet {TABLE}\n\
             table inet {TABLE} {{\n\
             counter clear_dropped {{ }}\n\
             chain prerouting {{\n\
             type filter hook prerouting priority {PRIORITY}; policy accept;\n\
             {rules}\
             }}\n\
             }}\n"
        )
    }
}

fn list(items: impl Iterator<Item = impl ToString>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// Packets the filter dropped because they came in clear; `None` without a filter.
pub(super) fn clear_dropped() -> Option<u64> {
    let listed = run("nft", &["-j", "list", "counter", "inet", TABLE, "clear_dropped"], None);
    let value: serde_json::Value = serde_json::from_str(&listed.ok()?).ok()?;
    let counted = |object: &serde_json::Value| object.pointer("/counter/packets")?.as_u64();
    value.pointer("/nftables")?.as_array()?.iter().find_map(counted)
}

fn best_effort<T>(outcome: io::Result<T>) {
    if let Err(error) = outcome {
        tracing::warn!(%error, "cannot undo a change to this host's network configuration");
    }
}

fn ip(arguments: &[&str]) -> io::Result<String> {
    run("ip", arguments, None)
}

fn nft(script: &str) -> io::Result<String> {
    run("nft", &["-f", "-"], Some(script))
}

/// Runs a program to its end; what it says on failure is the error.
fn run(program: &str, arguments: &[&str], input: Option<&str>) -> io::Result<String> {
    let mut command = Command::new(program);
    command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.stdin(if input.is_some() { Stdio::piped() } else { Stdio::null() });
    let named =
        |error: io::Error| io::Error::new(error.kind(), format!("cannot run {program}: {error}"));
    let mut child = command.spawn().map_err(named)?;
    if let (Some(mut stdin), Some(input)) = (child.stdin.take(), input) {
        stdin.write_all(input.as_bytes()).map_err(named)?;
    }
    let output = crate::child_output::collect(child).map_err(named)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("`{program} {}` failed: {}", arguments.join(" "), said.trim())))
}
