//! The kernel's IPv4 interfaces and routes.

use crate::cli::answer::Fault;
use crate::cli::render::escape;
use crate::common::child_output::collect;
use crate::common::os::receive_queues;
pub(in crate::cli) use crate::config::machine::is_routable;
use crate::config::{DEFAULT_QUEUES_MAX, Prefix};
use holdfast_netdev::netlink::{self, KernelRoute};
use holdfast_netdev::{HOST_INTERFACE, MachineNetworks, PeerExit};
use holdfast_packet::route::{MachineRoute, NextHop};
use serde::Deserialize;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::{Command, Stdio};

/// The memory of the machine, in bytes, that allows one more worker. A worker takes about a tenth.
const MEMORY_PER_WORKER: u64 = 900 << 20;

/// Runs a system tool, and returns its standard output.
pub(in crate::cli) fn output_of(program: &str, arguments: &[&str]) -> io::Result<String> {
    // After `su`, root's path lacks these directories.
    let mut path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    path.push(":/usr/sbin:/sbin");
    let mut command = Command::new(program);
    command.args(arguments).env("PATH", path).stdin(Stdio::null());
    let output = collect(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the prefix of this length that contains `address`.
pub(in crate::cli) fn subnet(address: Ipv4Addr, length: u32) -> Option<Prefix> {
    Some(Prefix::new(address, length.try_into().ok()?).ok()?.trunc())
}

pub(super) const fn v4(address: IpAddr) -> Option<Ipv4Addr> {
    if let IpAddr::V4(address) = address { Some(address) } else { None }
}

fn destination(route: &KernelRoute) -> Option<Prefix> {
    subnet(v4(route.address)?, route.length.into())
}

/// Returns whether two prefixes have an address in common.
pub(in crate::cli) fn overlap(one: Prefix, other: Prefix) -> bool {
    one.contains(&other) || other.contains(&one)
}

/// Returns the networks that the machine with the address `own` on `interface` reaches, other than
/// its own subnet and those behind its default `router`.
pub(in crate::cli) fn other_networks(
    interface: &str,
    own: Ipv4Addr,
    router: Option<Ipv4Addr>,
) -> Vec<MachineRoute> {
    let networks = netlink::index_of(interface).and_then(|it| MachineNetworks::read(it, own));
    let mut routes = networks.unwrap_or_default().routes;
    routes.retain(|it| match it.next_hop {
        NextHop::Kernel => true,
        NextHop::OnLink => !it.contains(own.into()) && it.span() > 0,
        NextHop::Router(other) => router.is_none_or(|router| other != router),
        NextHop::Local | NextHop::Closed | NextHop::OtherVpn => false,
    });
    routes
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Link {
    ifindex: u32,
    ifname: String,
    link_type: String,
    master: Option<String>,
    addr_info: Vec<Address>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Address {
    local: String,
    prefixlen: u32,
}

impl Link {
    fn addresses(&self) -> impl Iterator<Item = (Ipv4Addr, Prefix)> {
        self.addr_info.iter().filter_map(|it| {
            let address = it.local.parse().ok()?;
            Some((address, subnet(address, it.prefixlen)?))
        })
    }
}

/// The interface that a member shares with the kernel, with the machine's place in its network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::cli) struct Uplink {
    pub(in crate::cli) interface: String,
    pub(in crate::cli) address: Ipv4Addr,
    pub(in crate::cli) network: Prefix,
    /// The default router. It is outside `network` if the address is a /32.
    pub(in crate::cli) router: Option<Ipv4Addr>,
    /// Whether the kernel sends from `address`, so that `"machine"` stands for it.
    pub(in crate::cli) is_primary: bool,
    /// The interface's other IPv4 addresses.
    pub(in crate::cli) other_addresses: Vec<Ipv4Addr>,
}

impl Uplink {
    /// Returns the place at which the users' packets leave a new gateway.
    pub(in crate::cli) fn exit(&self) -> PeerExit<'_> {
        PeerExit { interface: &self.interface, own: self.address, reach_networks: true }
    }
}

/// A snapshot of this machine's interfaces and of all its IPv4 routing tables.
#[derive(Debug)]
pub(in crate::cli) struct HostNetwork {
    links: Vec<Link>,
    routes: Vec<KernelRoute>,
}

impl HostNetwork {
    pub(in crate::cli) fn read() -> Result<Self, Fault> {
        let routes = KernelRoute::all().map_err(|error| {
            let what = format_args!("cannot read this machine's routes: {error}");
            Fault::failure(what, "run this command where it may open netlink sockets")
        })?;

        let links = output_of("ip", &["-json", "address", "show"]);
        links.and_then(|it| Self::parse(&it, routes)).map_err(|error| {
            let what = format!("cannot read this machine's addresses with `ip`: {error}");
            Fault::failure(escape(&what), "install the package iproute2")
        })
    }

    pub(in crate::cli) fn parse(links: &str, mut routes: Vec<KernelRoute>) -> io::Result<Self> {
        routes.retain(|it| it.address.is_ipv4());
        Ok(Self { links: serde_json::from_str(links)?, routes })
    }

    /// Returns the name of a route's interface, which is empty if the route has none.
    fn device(&self, route: &KernelRoute) -> &str {
        self.links.iter().find(|it| it.ifindex == route.interface).map_or("", |it| &it.ifname)
    }

    fn link(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|it| it.ifname == name)
    }

    /// Returns the bridge, bond or VRF to which an interface belongs.
    pub(super) fn master_of(&self, name: &str) -> Option<&str> {
        self.link(name)?.master.as_deref()
    }

    /// Returns the interface on which the kernel has `address`.
    pub(in crate::cli) fn interface_with(&self, address: Ipv4Addr) -> Option<&str> {
        let link = self.links.iter().find(|link| link.addresses().any(|it| it.0 == address))?;
        Some(&link.ifname)
    }

    /// Returns the networks that the machine is in or has a route to, each with its interface.
    pub(in crate::cli) fn networks(&self) -> impl Iterator<Item = (Prefix, &str)> {
        let own =
            self.links.iter().flat_map(|link| link.addresses().map(|it| (it.1, &*link.ifname)));
        let routed = self.routes.iter().filter_map(|it| Some((destination(it)?, self.device(it))));
        // VPN clients override the default route with its two halves.
        own.chain(routed)
            .filter(|(network, name)| network.prefix_len() > 1 && *name != HOST_INTERFACE)
    }

    /// Describes the interface `wanted`, or else the Ethernet interface of the best default route.
    pub(in crate::cli) fn uplink(&self, wanted: Option<&str>) -> Result<Uplink, String> {
        self.uplink_at(wanted, None)
    }

    /// Works like [`Self::uplink`], but a `chosen` address selects its interface, and is the member's.
    pub(in crate::cli) fn uplink_at(
        &self,
        wanted: Option<&str>,
        chosen: Option<Ipv4Addr>,
    ) -> Result<Uplink, String> {
        let wanted = match (wanted, chosen) {
            (None, Some(address)) => {
                let missing = || format!("this machine does not have the address {address}");
                Some(self.interface_with(address).ok_or_else(missing)?)
            }
            _ => wanted,
        };

        let is_ethernet = |name: &str| self.link(name).is_some_and(|it| it.link_type == "ether");
        let defaults = self.routes.iter().filter(|it| it.length == 0 && !it.is_down);
        let mut hops: Vec<_> = defaults
            .map(|route| ((!route.is_main(), route.metric), self.device(route), route))
            .filter(|(_, name, _)| is_ethernet(name) && wanted.is_none_or(|it| it == *name))
            .collect();
        hops.sort_by_key(|(rank, ..)| *rank);
        let best = hops.first().copied();
        if let Some((rank, name, _)) = best
            && let Some((_, other, _)) = hops.iter().find(|it| it.0 == rank && it.1 != name)
        {
            return Err(format!("both {name} and {other} have a default route"));
        }

        let name = wanted.or(best.map(|it| it.1));
        let name = name.ok_or("no Ethernet interface has an IPv4 default route")?;
        let link = self.link(name).filter(|_| is_ethernet(name));
        let link = link.ok_or_else(|| format!("this machine has no Ethernet interface {name}"))?;
        if let Some(master) = &link.master {
            return Err(format!("{name} is a port of {master}"));
        }

        let (router, source) = best.map_or((None, None), |it| (it.2.router_v4(), it.2.source));
        let mut usable: Vec<_> = link.addresses().filter(|it| !it.0.is_link_local()).collect();
        usable.sort_by_key(|(address, network)| {
            (Some(IpAddr::V4(*address)) != source, !router.is_some_and(|it| network.contains(&it)))
        });
        let position = usable.iter().position(|it| chosen.is_none_or(|address| address == it.0));
        let position = position.ok_or_else(|| match chosen {
            Some(address) => format!("{address} is not a usable address of {name}"),
            None => format!("{name} has no IPv4 address"),
        })?;

        let (address, mut network) = usable.remove(position);
        // An on-link router in another subnet also forwards to the machine's neighbours.
        if router.is_some_and(|it| !network.contains(&it)) {
            network = Prefix::from(address);
        }
        Ok(Uplink {
            interface: name.to_owned(),
            address,
            network,
            router,
            is_primary: position == 0,
            other_addresses: usable.iter().map(|it| it.0).collect(),
        })
    }
}

/// Returns the number of workers that a new gateway gets on a shared interface of this machine.
pub(in crate::cli) fn workers_for(interface: &str) -> usize {
    let queues = receive_queues(Path::new("/sys/class/net"), interface).unwrap_or(1);
    affordable_workers(queues.min(DEFAULT_QUEUES_MAX.into()))
}

/// Lowers a number of workers on shared interfaces to what this machine or container can run.
pub(in crate::cli) fn affordable_workers(wanted: usize) -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let machine = rustix::system::sysinfo();
    let memory = machine.totalram.saturating_mul(machine.mem_unit.into());
    let limit = std::fs::read_to_string("/sys/fs/cgroup/memory.max").unwrap_or_default();
    workers(wanted, cpus, memory.min(limit.trim().parse().unwrap_or(u64::MAX)))
}

/// Returns a power of two of at most `wanted`. The kernel and the rest of the daemon need half of the CPUs.
fn workers(wanted: usize, cpus: usize, memory: u64) -> usize {
    1 << wanted.min(cpus / 2).min((memory / MEMORY_PER_WORKER) as usize).max(1).ilog2()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINKS: &str = r#"[
        {"ifindex":2,"ifname":"eth0","link_type":"ether","addr_info":[{"local":"fe80::1","prefixlen":64},
            {"local":"192.168.7.2","prefixlen":24},{"local":"10.0.1.10","prefixlen":24}]},
        {"ifindex":3,"ifname":"eth1","link_type":"ether","addr_info":[{"local":"203.0.113.9","prefixlen":32}]},
        {"ifindex":4,"ifname":"eth2","link_type":"ether","master":"br0"},
        {"ifindex":5,"ifname":"wg0","link_type":"none","addr_info":[{"local":"10.8.0.2","prefixlen":24}]}]"#;

    #[test]
    fn workers_are_a_power_of_two_that_leaves_half_of_the_cpus_and_most_of_the_memory() {
        for (wanted, cpus, memory_mb, expected) in [
            (0, 1, 400, 1),
            (4, 2, 8_000, 1),
            (1, 16, 8_000, 1),
            (4, 4, 1_900, 2),
            (4, 8, 950, 1),
            (3, 8, 8_000, 2),
            (4, 8, 3_800, 4),
        ] {
            assert_eq!(workers(wanted, cpus, memory_mb << 20), expected);
        }
    }

    fn default_routes() -> [KernelRoute; 2] {
        [(2, [10, 0, 1, 1]), (3, [172, 31, 1, 1])].map(|(interface, router): (u32, [u8; 4])| {
            let mut route = KernelRoute::new([0; 4].into(), 0, interface);
            route.router = Some(router.into());
            route
        })
    }

    #[test]
    fn chosen_address_selects_its_interface() {
        let host = HostNetwork::parse(LINKS, default_routes().into()).unwrap();
        for (wanted, address, expected) in [
            (None, "203.0.113.9", "eth1 true []"),
            (None, "192.168.7.2", "eth0 false [10.0.1.10]"),
            (Some("eth1"), "10.0.1.10", "10.0.1.10 is not a usable address of eth1"),
            (None, "10.8.0.2", "this machine has no Ethernet interface wg0"),
        ] {
            let uplink = host.uplink_at(wanted, address.parse().ok());
            let (Ok(found) | Err(found)) = uplink
                .map(|it| format!("{} {} {:?}", it.interface, it.is_primary, it.other_addresses));
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn uplink_follows_the_best_default_route_and_is_never_guessed() {
        let [eth0, eth1] = default_routes();
        let wg0 = KernelRoute::new([0; 4].into(), 0, 5);
        let (mut costly0, mut costly1, mut down0, mut apart1) = (eth0, eth1, eth0, eth1);
        (costly0.metric, costly1.metric, down0.is_down, apart1.table) = (9, 9, true, 7);
        let first = "eth0 10.0.1.10 10.0.1.0/24 Some(10.0.1.1)";
        let second = "eth1 203.0.113.9 203.0.113.9/32 Some(172.31.1.1)";
        let tie = "both eth0 and eth1 have a default route";
        for (routes, wanted, expected) in [
            (vec![wg0, costly0], None, first),
            (vec![costly0, eth1], None, second),
            (vec![down0, costly1], None, second),
            (vec![apart1, costly0], None, first),
            (vec![eth0, eth1], None, tie),
            (vec![eth0, eth1], Some("eth1"), second),
            (Vec::new(), None, "no Ethernet interface has an IPv4 default route"),
            (Vec::new(), Some("eth2"), "eth2 is a port of br0"),
            (Vec::new(), Some("wg0"), "this machine has no Ethernet interface wg0"),
        ] {
            let uplink = HostNetwork::parse(LINKS, routes.clone()).unwrap().uplink(wanted);
            let (Ok(found) | Err(found)) = uplink.map(|it| {
                format!("{} {} {} {:?}", it.interface, it.address, it.network, it.router)
            });
            assert_eq!(found, expected, "{routes:?}");
        }
    }
}
