//! Applies and reverts the agent's changes to the host: neighbour entries, routes, devices and the
//! nftables filter.
//!
//! The agent runs `ip` and `nft` with fixed arguments and without a shell. Both programs are on
//! every host that has the kernel features they configure. A change happens once per change of
//! owner and takes a few milliseconds, and an operator can read the actions in the log and repeat
//! them by hand. The available netlink crates would add an asynchronous runtime for four messages.

use super::kernel;
use super::networks::{LENGTH_MIN, range_of};
use super::owner::Notice;
use crate::common::log;
use crate::config::{AgentConfig, Network};
use holdfast_ipsec::AddressRange;
use holdfast_netdev::netlink::index_of;
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::net::IpAddr;
use std::process::{Command, Stdio};

/// The name of the nftables table, which holds only the agent's rules.
const TABLE: &str = "holdfast_target";

/// The priority of the agent's nftables chain, chosen so that packets that must arrive in GUE are
/// filtered before connection tracking sees them.
const PRIORITY: &str = "raw";

/// The `rp_filter` value for loose reverse path filtering, which only requires some route to the
/// source.
const RP_FILTER_LOOSE: &str = "2";

/// The number of commands for one run of `ip`, whose messages must fit into a pipe.
const BATCH_COMMANDS: usize = 256;

/// The backend agent's changes to the host's network configuration.
#[derive(Debug)]
pub(super) struct Host<'a> {
    config: &'a AgentConfig,
    /// The kernel routes that the backend agent added, and removes at exit.
    own_routes: BTreeSet<Network>,
    /// The peers' networks.
    networks: Vec<Network>,
    /// Whether the routes and the filter have yet to follow a change of `networks`.
    has_new_networks: bool,
    /// The network device that last got a permanent neighbour entry for the cluster's inside IP
    /// address.
    pinned: Option<String>,
    /// The service IP addresses that the owner (active node) announced and that are not in the
    /// agent's configuration.
    announced_services: Vec<IpAddr>,
}

impl<'a> Host<'a> {
    pub(super) const fn new(config: &'a AgentConfig, networks: Vec<Network>) -> Self {
        Self {
            config,
            own_routes: BTreeSet::new(),
            networks,
            has_new_networks: false,
            pinned: None,
            announced_services: Vec::new(),
        }
    }

    /// Returns what no learned network may take from the host: the `members`, the next hops, the DNS servers,
    /// and the networks behind its other interfaces.
    pub(super) fn needs(&self, members: impl Iterator<Item = IpAddr>) -> Vec<AddressRange> {
        let files =
            ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"].map(fs::read_to_string);
        let lines = files.iter().flatten().flat_map(|it| it.lines());
        let resolvers = lines.filter_map(|it| {
            it.strip_prefix("nameserver")?.split_whitespace().next()?.parse::<IpAddr>().ok()
        });
        let hosts = members.chain(resolvers).chain(self.next_hop(false)).chain(self.next_hop(true));
        let AgentConfig { network, local, .. } = self.config;
        let to_cluster = local.iter().map(|it| &it.device).chain([&network.interface]);
        let to_cluster: Vec<_> = to_cluster.filter_map(|it| index_of(it).ok()).collect();

        let routes = kernel::routes().into_iter().flatten();
        let others =
            routes.filter(|it| it.length > LENGTH_MIN && !to_cluster.contains(&it.interface));
        let others = others.map(|it| range_of((it.address, it.length)));
        hosts.map(AddressRange::only).chain(others).collect()
    }

    /// Removes the routes to the networks that have gone. The next [`Self::repair`] adds the new ones.
    pub(super) fn set_networks(&mut self, networks: Vec<Network>) {
        if networks == self.networks {
            return;
        }
        log::info!(count = networks.len(), "the owner has listed other networks of the peers");
        let kept: BTreeSet<_> = networks.iter().collect();
        let is_own = |it: &Network| self.config.local.is_some() || self.own_routes.contains(it);
        let gone = self.networks.iter().filter(|it| !kept.contains(it) && is_own(it));
        best_effort(ip_batch(
            gone.filter_map(|it| {
                Some(format!("route del {it} via {}", self.next_hop(it.is_v6())?))
            }),
        ));
        self.own_routes.retain(|it| kept.contains(it));
        (self.networks, self.has_new_networks) = (networks, true);
    }

    /// Prepares the backend server: adds the missing routes to the VPN peers' networks, sets up the
    /// GUE TUN device and installs the nftables filter.
    pub(super) fn prepare(&mut self) -> io::Result<()> {
        self.add_missing_routes(None)?;
        self.set_up_devices()?;
        self.install_filter()
    }

    /// Restores missing return routes and the owner's neighbour entry. The kernel removes both when
    /// their link goes down and does not bring them back, and other software may remove them too.
    ///
    /// # Errors
    /// Fails if an entry cannot be restored, in which case replies cannot reach the owner.
    pub(super) fn repair(&mut self, notice: Option<&Notice>) -> io::Result<()> {
        let device = notice.map(|notice| self.device_towards(notice).to_owned());
        // A route that fails must not leave the other networks unprotected.
        if self.has_new_networks {
            self.install_filter()?;
        }
        let is_expected = std::mem::take(&mut self.has_new_networks);
        let mut is_repaired = self.add_missing_routes(device.as_deref())? && !is_expected;
        if let Some((notice, device)) = notice.zip(device)
            && self.config.network.gateway.is_none()
            && !kernel::is_pinned(notice.inside, notice.inside_mac, &device)?
        {
            // Whatever removes the IPv4 entry also removes the IPv6 entry, so both are pinned
            // again.
            self.pin(notice, &device)?;
            is_repaired = true;
        }
        if is_repaired {
            log::warn!("restored a missing return route or neighbour entry for the owner");
            self.set_up_devices()?;
        }
        Ok(())
    }

    /// Adds the backend server's missing routes to the VPN peers' networks, and returns whether any
    /// were missing. An existing route may use any device, unless this host also runs a cluster
    /// member: then it must use `device`, which leads to the owner.
    fn add_missing_routes(&mut self, device: Option<&str>) -> io::Result<bool> {
        let network = &self.config.network;
        // A route in another table may apply to only some of the replies.
        let routes = kernel::main_routes()?;
        let wanted = device.filter(|_| self.config.local.is_some());
        let index = wanted.and_then(|it| index_of(it).ok());
        let usable = routes.iter().filter(|it| wanted.is_none() || index == Some(it.interface));
        let routed: BTreeSet<_> =
            usable.map(|it| Network { address: it.address, length: it.length }).collect();
        let missing: Vec<_> =
            self.networks.iter().copied().filter(|it| !routed.contains(it)).collect();
        if self.config.local.is_none() {
            self.own_routes.extend(&missing);
        }
        self.route(&missing, wanted.unwrap_or(&network.interface))?;
        Ok(!missing.is_empty())
    }

    /// Prepares the GUE TUN device and the link to a cluster member on this host, where configured,
    /// to receive packets from the VPN peers' networks.
    fn set_up_devices(&self) -> io::Result<()> {
        if let Some(gue) = &self.config.gue {
            ip(&["link", "set", &gue.device, "up"])?;
            self.allow_ingress(&gue.device)?;
        }
        match &self.config.local {
            Some(local) => self.allow_ingress(&local.device),
            None => Ok(()),
        }
    }

    /// Installs the nftables filter that drops packets from the VPN peers' networks unless they
    /// arrived in GUE. Does nothing if this backend server does not require GUE.
    pub(super) fn install_filter(&self) -> io::Result<()> {
        match &self.config.gue {
            Some(gue) => nft(&self.filter(&gue.device)).map(drop),
            None => Ok(()),
        }
    }

    /// Returns the network device through which this backend server reaches the owner (active
    /// node): the link to the member on this host if that member is the owner, and otherwise the
    /// configured network interface.
    fn device_towards(&self, notice: &Notice) -> &str {
        let local = self.config.local.as_ref().filter(|l| l.member == notice.owner.member.0);
        local.map_or(&self.config.network.interface, |local| &local.device)
    }

    /// Lets packets from the VPN peers' networks in through `device`, although replies leave
    /// through another device. This needs loose reverse path filtering, which still rejects
    /// everything on a device without an address. The device therefore gets the service addresses,
    /// which the host already has.
    fn allow_ingress(&self, device: &str) -> io::Result<()> {
        for address in self.config.network.service.iter().filter(|address| address.is_ipv4()) {
            ip(&["address", "replace", &format!("{address}/32"), "dev", device])?;
        }
        if self.config.network.inside_v6.is_some() {
            // IPv6 has no `rp_filter`, but may be disabled by default on new devices.
            fs::write(format!("/proc/sys/net/ipv6/conf/{device}/disable_ipv6"), "0")?;
        }
        fs::write(format!("/proc/sys/net/ipv4/conf/{device}/rp_filter"), RP_FILTER_LOOSE)
    }

    /// Directs the backend server's reply packets to the newly announced active node, regardless of
    /// ARP.
    pub(super) fn follow(&mut self, notice: &Notice) -> io::Result<()> {
        let device = self.device_towards(notice).to_owned();
        self.pin(notice, &device)?;
        self.protect(&notice.services)?;
        if self.config.local.is_some() {
            self.route(&self.networks, &device)?;
        }
        if let Some(earlier) = self.pinned.replace(device.clone())
            && earlier != device
        {
            self.unpin(&earlier);
        }
        Ok(())
    }

    /// Extends the nftables filter, if there is one, to the service addresses that the owner
    /// announced.
    fn protect(&mut self, services: &[IpAddr]) -> io::Result<()> {
        let own = &self.config.network.service;
        let announced: Vec<_> =
            services.iter().filter(|announced| !own.contains(announced)).copied().collect();
        if announced == self.announced_services {
            return Ok(());
        }
        log::info!(services = ?announced, "the owner announced service addresses in addition to `network.service`; \
            this host must have them on its loopback interface");
        let before = std::mem::replace(&mut self.announced_services, announced);
        // After a failure, the next announcement must not find the addresses already protected.
        self.install_filter().inspect_err(|_| self.announced_services = before)
    }

    /// Returns the cluster's IPv4 and IPv6 addresses on the inside network, which are the backend
    /// server's next hops for replies.
    fn inside(&self) -> impl Iterator<Item = IpAddr> {
        let network = &self.config.network;
        [Some(IpAddr::from(network.inside)), network.inside_v6.map(IpAddr::from)]
            .into_iter()
            .flatten()
    }

    /// Returns the next hop of replies of an IP version.
    fn next_hop(&self, is_v6: bool) -> Option<IpAddr> {
        let network = &self.config.network;
        let router = if is_v6 {
            network.gateway_v6.map(IpAddr::from)
        } else {
            network.gateway.map(IpAddr::from)
        };
        router.or_else(|| self.inside().find(|it| it.is_ipv6() == is_v6))
    }

    fn route(&self, prefixes: &[Network], device: &str) -> io::Result<()> {
        if let Some(via) = self.next_hop(true).filter(|_| prefixes.iter().any(Network::is_v6)) {
            self.place_next_hop(&via.to_string(), device)?;
        }
        // `onlink` accepts the next hop even on a device without an address in the inside network.
        ip_batch(prefixes.iter().filter_map(|to| {
            Some(format!(
                "route replace {to} via {} dev {device} onlink",
                self.next_hop(to.is_v6())?
            ))
        }))
    }

    /// Points the host route to the cluster's IPv6 inside address (the next hop for replies) at the
    /// link to the member on this host while that member is the owner, and removes that route
    /// otherwise. Older kernels refuse a route whose device differs from that of its next hop.
    fn place_next_hop(&self, inside: &str, device: &str) -> io::Result<()> {
        let Some(local) = &self.config.local else { return Ok(()) };
        let host = format!("{inside}/128");
        if device == local.device {
            return ip(&["-6", "route", "replace", &host, "dev", device]).map(drop);
        }
        // The route exists only if the member on this host has been the owner.
        let _ = ip(&["-6", "route", "del", &host, "dev", &local.device]);
        Ok(())
    }

    /// Adds permanent neighbour entries that map the inside addresses to the owner's MAC address.
    /// Does nothing for a target behind a router, because the router resolves these addresses.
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

    /// Stops directing replies to the announced owner, so that the host finds the owner by ARP.
    pub(super) fn release(&mut self) {
        if let Some(device) = self.pinned.take() {
            self.unpin(&device);
        }
        let network = &self.config.network;
        if self.config.local.is_some() {
            best_effort(self.route(&self.networks, &network.interface));
        }
    }

    fn unpin(&self, device: &str) {
        if self.config.network.gateway.is_some() {
            return;
        }
        for inside in self.inside() {
            // Unlike `del`, `flush` succeeds if no entry exists, as after a clean exit.
            let inside = inside.to_string();
            best_effort(ip(&["neigh", "flush", "to", &inside, "dev", device, "nud", "permanent"]));
        }
    }

    /// Reverts all of the agent's network changes on the backend server, so that the server follows
    /// gratuitous ARP again.
    pub(super) fn restore(&mut self) {
        let network = &self.config.network;
        if self.config.gue.is_some() {
            best_effort(nft(&format!("table inet {TABLE}\ndelete table inet {TABLE}\n")));
        }
        let devices = [Some(&network.interface), self.config.local.as_ref().map(|l| &l.device)];
        for device in devices.into_iter().flatten() {
            self.unpin(device);
        }
        best_effort(ip_batch(
            std::mem::take(&mut self.own_routes).iter().map(|it| format!("route del {it}")),
        ));
        if let Some(local) = &self.config.local {
            for address in network.service.iter().filter(|address| address.is_ipv4()) {
                let address = format!("{address}/32");
                best_effort(ip(&["address", "del", &address, "dev", &local.device]));
            }
            best_effort(self.route(&self.networks, &network.interface));
        }
    }

    /// Returns the nftables script that lets the VPN peers' networks reach the service addresses
    /// only through the GUE TUN device, the link to a cluster member on this host, and loopback.
    fn filter(&self, tun: &str) -> String {
        let network = &self.config.network;
        let trusted = match &self.config.local {
            Some(local) => format!("{{ \"lo\", \"{tun}\", \"{}\" }}", local.device),
            None => format!("{{ \"lo\", \"{tun}\" }}"),
        };
        let services = || network.service.iter().chain(&self.announced_services);
        let mut rules = String::new();
        for (family, is_v6) in [("ip", false), ("ip6", true)] {
            let sources = list(self.networks.iter().filter(|prefix| prefix.is_v6() == is_v6));
            let services = list(services().filter(|address| address.is_ipv6() == is_v6));
            // nftables rejects an empty set.
            if !sources.is_empty() && !services.is_empty() {
                rules += &format!(
                    "iifname != {trusted} {family} saddr {{ {sources} }} {family} daddr {{ {services} }} \
                 counter name clear_dropped drop\n"
                );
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

/// Returns the number of packets that the nftables filter dropped for arriving without GUE, or
/// `None` if there is no filter.
pub(super) fn clear_dropped() -> Option<u64> {
    let listed = run("nft", &["-j", "list", "counter", "inet", TABLE, "clear_dropped"], None);
    let value: serde_json::Value = serde_json::from_str(&listed.ok()?).ok()?;
    let counted = |object: &serde_json::Value| object.pointer("/counter/packets")?.as_u64();
    value.pointer("/nftables")?.as_array()?.iter().find_map(counted)
}

fn best_effort<T>(outcome: io::Result<T>) {
    if let Err(error) = outcome {
        log::warn!(%error, "cannot undo a change to this host's network configuration");
    }
}

fn ip(arguments: &[&str]) -> io::Result<String> {
    run("ip", arguments, None)
}

/// Runs many commands of `ip`, and returns the first error after trying all.
fn ip_batch(commands: impl Iterator<Item = String>) -> io::Result<()> {
    let lines: Vec<_> = commands.map(|it| it + "\n").collect();
    let outcomes = lines
        .chunks(BATCH_COMMANDS)
        .map(|it| run("ip", &["-force", "-batch", "-"], Some(&it.concat())));
    outcomes.filter_map(Result::err).reduce(|first, _| first).map_or(Ok(()), Err)
}

fn nft(script: &str) -> io::Result<String> {
    run("nft", &["-f", "-"], Some(script))
}

/// Runs a program to completion and returns its output. On failure, the error includes its standard
/// error.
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
    let output = crate::common::child_output::collect(child).map_err(named)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("`{program} {}` failed: {}", arguments.join(" "), stderr.trim())))
}
