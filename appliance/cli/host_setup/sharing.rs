//! Finds conflicts between a member and the rest of a machine whose interface it shares.
//!
//! The daemon takes its frames before netfilter and sends past it, so rules for forwarded traffic,
//! such as Docker's, do not matter. Rules for traffic to the machine itself do.

use super::detours;
use super::distribution::Distribution;
use super::doctor::{Finding, Verdict, finding, passed};
use super::firewall::{Firewall, Probe};
use super::network::{HostNetwork, other_networks, output_of, v4};
use crate::cli::commands::hooks::has_address_hook;
use crate::config::machine::UNKNOWN_ADDRESS;
use crate::config::{Config, MovedBy, Traffic};
use holdfast_api::{Problem, quoted};
use holdfast_ipsec::AddressRange;
use holdfast_netdev::{HOST_INTERFACE, KernelPorts, check_permissions};
use holdfast_packet::route::NextHop;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::path::Path;

/// The directory of the hooks, beside the configuration file.
pub(in crate::cli) const HOOKS_DIRECTORY: &str = "hooks.d";
/// The netfilter hooks that a packet for this machine passes.
const INBOUND: [&str; 2] = ["prerouting", "input"];
/// A port that stands for the services that no rule names.
const ANY_PORT: u16 = 9;
const IKE_PORT: u16 = 500;
/// The fix for a pool that overlaps one of the machine's networks.
pub(in crate::cli) const POOL_OVERLAP_REMEDY: &str =
    "change the addresses of the pool or of that network";

/// The state of the running cluster, which may differ from the member's file.
#[derive(Debug)]
pub(in crate::cli) struct Running {
    /// The cluster-wide configuration, with this member's own sections.
    pub(in crate::cli) traffic: Traffic,
    pub(in crate::cli) members: usize,
}

/// Returns whether the member shares an interface with the kernel.
pub(in crate::cli) fn applies_to(config: &Config) -> bool {
    config.traffic.as_ref().is_some_and(|it| it.outside.shared_interface().is_some())
}

/// Checks the machine of the member that is configured in `file`.
pub(in crate::cli) fn examine(
    file: &Path,
    config: &Config,
    running: Option<&Running>,
    host: &HostNetwork,
) -> Vec<Finding> {
    let Some(own) = &config.traffic else { return Vec::new() };
    let Some((interface, address)) = own.outside.shared_interface().zip(own.outside.address) else {
        return Vec::new();
    };
    let traffic = running.map_or(own, |it| &it.traffic);
    let (checks, firewall) = (Checks { interface, address, traffic, host }, Firewall::read());
    let members = running.map_or(config.cluster.members.len(), |it| it.members);
    let mut open = Vec::new();
    let mut ports = checks.sockets(&mut open);
    ports.extend(checks.redirections(&firewall, open));
    ports.extend(checks.kernel_ports(running.is_some()));
    let mut findings = Vec::from_iter(running.is_none().then(missing_permission).flatten());
    for (check, problems, otherwise) in [
        (
            "interface",
            checks.addresses(&own.inside.device),
            &*format!("{interface} is shared with the kernel"),
        ),
        ("ports", ports, "nothing else uses the ports for IKE and source NAT"),
        (
            "firewall",
            checks.filters(&firewall, config, members),
            "no rule was found that blocks the gateway",
        ),
    ] {
        findings.extend(problems.is_empty().then(|| passed(check, otherwise)));
        findings.extend(problems.into_iter().map(|it| finding(check, it.0, it.1, it.2)));
    }
    if host.interface_with(address) == Some(interface) {
        findings.extend(detours::examine(own, traffic));
    }
    if traffic.addresses.moved_by == MovedBy::Hook && traffic.addresses.common != address {
        // A running daemon reports the missing hook as a problem itself.
        findings.extend(missing_hook(file).filter(|_| running.is_none()));
    }
    findings
}

/// Checks that the kernel would let the daemon share an interface, which only root can find out.
fn missing_permission() -> Option<Finding> {
    let error = rustix::process::geteuid().is_root().then(check_permissions)?.err()?;
    let what = format!("the gateway cannot run here, because even root {error}");
    let remedy = "use a virtual machine, or a container with /dev/net/tun and the host's CAP_BPF, \
        CAP_NET_ADMIN and CAP_NET_RAW; an unprivileged LXC container cannot have them";
    Some(finding("kernel", Verdict::Fault, what, remedy))
}

/// Checks that the hook that moves the floating address is beside the configuration `file`.
pub(in crate::cli) fn missing_hook(file: &Path) -> Option<Finding> {
    let directory = file.with_file_name(HOOKS_DIRECTORY);
    let what = "no hook on this machine moves the floating address";
    let remedy =
        format!("install an executable {}/move-address; see docs/cloud.md", directory.display());
    (!has_address_hook(&directory)).then(|| finding("hook", Verdict::Fault, what, remedy))
}

/// Checks the firewall of a member that shares no interface, such as a witness. Only the cluster's
/// own traffic passes through its kernel.
pub(in crate::cli) fn examine_cluster_port(
    config: &Config,
    members: usize,
    host: &HostNetwork,
) -> Option<Finding> {
    let (verdict, what, remedy) = blocked_cluster_port(&Firewall::read(), config, members, host)?;
    Some(finding("firewall", verdict, what, remedy))
}

/// A conflict's severity, description and fix.
type Conflict = (Verdict, String, String);

fn blocked_cluster_port(
    firewall: &Firewall,
    config: &Config,
    members: usize,
    host: &HostNetwork,
) -> Option<Conflict> {
    let own = config.own_address()?;
    let (address, port) = (v4(own.ip())?, own.port());
    let interface = host.interface_with(address)?;
    let probe =
        Probe { interface, protocol: "tcp", source: None, destination: Some(address), port };
    let chain = firewall.dropping(&INBOUND, &probe)?;
    let verdict = if members > 1 { Verdict::Fault } else { Verdict::Advice };
    let what = format!("{chain} blocks TCP port {port}, so no other member can connect");
    // Only members need the port. Without any, the next one is probably a neighbor.
    let others = config.cluster.members.iter().filter_map(|it| v4(it.address.ip()));
    let mut sources: Vec<_> = others.filter(|it| *it != address).map(|it| it.to_string()).collect();
    if sources.is_empty() || sources.len() + 1 < members {
        let networks = host.networks().map(|it| it.0).filter(|it| it.contains(&address));
        // The kernel also has a route to the address itself.
        let own = networks.filter(|it| it.prefix_len() < 32).max_by_key(|it| it.prefix_len());
        sources.push(own.map_or_else(|| address.to_string(), |it| it.to_string()));
    }
    Some((verdict, what, chain.remedy(interface, Some((port, &sources)))))
}

struct Checks<'a> {
    interface: &'a str,
    address: Ipv4Addr,
    traffic: &'a Traffic,
    host: &'a HostNetwork,
}

impl Checks<'_> {
    /// Returns the name, first address and last address of each IPv4 range of a pool.
    fn pools(&self) -> impl Iterator<Item = (&str, Ipv4Addr, Ipv4Addr)> {
        let pools = self.traffic.connections.iter().filter_map(|it| it.pool.as_ref());
        pools.flat_map(|pool| {
            pool.ranges.iter().filter_map(|range| match *range {
                AddressRange::V4(first, last) => Some((&*pool.name, first, last)),
                AddressRange::V6(..) => None,
            })
        })
    }

    fn ike_ports(&self) -> [u16; 2] {
        [IKE_PORT, self.traffic.ike.nat_traversal_port]
    }

    fn probe_port(&self) -> Option<u16> {
        let addresses = &self.traffic.addresses;
        (addresses.moved_by == MovedBy::Probe).then_some(addresses.probes.port)
    }

    /// Returns the ports that source NAT uses on the machine's own address, if it uses that address.
    fn nat_ports(&self) -> Option<&RangeInclusive<u16>> {
        let addresses = &self.traffic.addresses;
        let is_used = self.traffic.connections.iter().any(|it| it.source_nat.is_on())
            || self.traffic.targets.iter().any(|it| it.delivery == holdfast_member::Delivery::Nat);
        let listed = addresses.nat_addresses();
        (is_used && (listed.is_empty() || listed.contains(&self.address)))
            .then_some(&addresses.nat.host_ports)
    }

    const fn probe(&self, protocol: &'static str, port: u16) -> Probe<'_> {
        Probe {
            interface: self.interface,
            protocol,
            source: None,
            destination: Some(self.address),
            port,
        }
    }

    /// Checks the kernel's addresses and routes. `inside` is the device of the inside port.
    fn addresses(&self, inside: &str) -> Vec<Conflict> {
        let Self { interface, address, host, .. } = *self;
        let mut all = Vec::new();
        let mut fault = |what, remedy| all.push((Verdict::Fault, what, remedy));
        if let Some(master) = host.master_of(interface) {
            fault(
                format!("{interface} is a port of {master}"),
                format!("set device = \"{master}\" in [outside]"),
            );
        } else if host.interface_with(address) != Some(interface) {
            let remedy =
                "give the interface an IPv4 address, or correct device or address in [outside]";
            let address = if address == UNKNOWN_ADDRESS {
                "this member's address".to_owned()
            } else {
                address.to_string()
            };
            fault(format!("the kernel does not have {address} on {interface}"), remedy.to_owned());
        }
        let shared = &self.traffic.addresses;
        let floating =
            shared.common_addresses().filter_map(v4).chain(shared.nat_addresses().iter().copied());
        for floating in floating.filter(|it| *it != address) {
            // A cloud's guest agent may add the address, and the daemon takes its traffic anyway.
            if let Some(other) =
                host.interface_with(floating).filter(|_| shared.moved_by == MovedBy::Arp)
            {
                let what =
                    format!("the kernel also has the floating address {floating}, on {other}");
                fault(what, format!("remove {floating} from this machine's network configuration"));
            }
        }
        for (name, first, last) in self.pools() {
            let mut others = host.networks().filter(|it| ![interface, inside].contains(&it.1));
            if let Some((network, other)) =
                others.find(|it| it.0.network() <= last && first <= it.0.broadcast())
            {
                let what = format!("pool {} overlaps {network} on {other}", quoted(&name));
                fault(what, POOL_OVERLAP_REMEDY.to_owned());
            }
        }
        all.dedup();
        all
    }

    /// Checks the machine's listening sockets, and adds their ports to `open`.
    fn sockets(&self, open: &mut Vec<u16>) -> Vec<Conflict> {
        let conflict = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let (protocol, (bound, port)) = (*words.first()?, words.get(4)?.rsplit_once(':')?);
            let port: u16 = port.parse().ok()?;
            let program = line.split('"').nth(1).unwrap_or("another program");
            let bound = bound.split('%').next()?;
            if program == "holdfastd"
                || !["*", "0.0.0.0", &self.address.to_string()].contains(&bound)
            {
                return None;
            }
            let what = format!("{program} listens on {} port {port}", protocol.to_uppercase());
            if protocol == "udp" && self.ike_ports().contains(&port) {
                let remedy =
                    "stop and disable the other IKE daemon, such as strongSwan or libreswan";
                return Some((Verdict::Fault, what, remedy.to_owned()));
            }
            if protocol == "tcp" && self.probe_port() == Some(port) {
                let remedy =
                    "stop that program, or change addresses.probe_port for the load balancer";
                return Some((Verdict::Fault, what, remedy.to_owned()));
            }
            open.push(port);
            None
        };
        match output_of("ss", &["--no-header", "-lntup"]) {
            Ok(text) => text.lines().filter_map(conflict).collect(),
            Err(error) => {
                let what = format!("cannot list the open ports with `ss`: {error}");
                vec![(Verdict::Advice, what, Distribution::of(Path::new("/")).install_iproute())]
            }
        }
    }

    /// Checks the forwarded ports. Source NAT skips those that are `open`, as Docker's are.
    fn redirections(&self, firewall: &Firewall, mut open: Vec<u16>) -> Vec<Conflict> {
        let find = |protocol: &'static str, ports: &RangeInclusive<u16>| {
            let (chain, port) = firewall.redirecting(&self.probe(protocol, 0), ports)?;
            Some(format!("{chain} forwards {} port {port}", protocol.to_uppercase()))
        };
        let of_ike = self.ike_ports().into_iter().filter_map(|port| find("udp", &(port..=port)));
        let remedy = "remove that rule, or stop the container that publishes the port";
        let of_ike =
            of_ike.map(|what| (Verdict::Fault, what + ", which IKE needs", remedy.to_owned()));
        let mut all: Vec<_> = of_ike.collect();
        let Some(nat) = self.nat_ports() else { return all };
        open.extend(KernelPorts::read().into_iter().flat_map(|it| it.divide(nat).services));
        let unknown: Vec<u16> = nat.clone().filter(|it| !open.contains(it)).collect();
        for protocol in ["tcp", "udp"] {
            let mut runs = unknown.chunk_by(|port, next| port + 1 == *next);
            if let Some(what) = runs.find_map(|it| find(protocol, &(it[0]..=it[it.len() - 1]))) {
                let remedy = "add the port to net.ipv4.ip_local_reserved_ports, so that source NAT skips it, or keep a wide range out of nat.host_ports";
                all.push((
                    Verdict::Fault,
                    what + ", which is within nat.host_ports",
                    remedy.to_owned(),
                ));
            }
        }
        all
    }

    /// Checks that the kernel picks no port of source NAT for its own flows.
    fn kernel_ports(&self, is_running: bool) -> Option<Conflict> {
        let (nat, kernel) = (self.nat_ports()?, KernelPorts::read().ok()?);
        let division = kernel.divide(nat);
        if let Some(left) = division.shortage {
            let Problem { what, next_action, .. } = Problem::kernel_ports_taken(self.address, left);
            return Some((Verdict::Advice, what, next_action));
        }
        division.taken.difference(&kernel.reserved).next()?;
        let range = format!("{}-{}", kernel.ephemeral.start(), kernel.ephemeral.end());
        let what = format!(
            "the kernel's port range {range} (net.ipv4.ip_local_port_range) overlaps nat.host_ports {}-{}",
            nat.start(),
            nat.end()
        );
        let (verdict, remedy) = match is_running {
            true => (
                Verdict::Fault,
                "narrow that range, or add nat.host_ports to net.ipv4.ip_local_reserved_ports",
            ),
            false => (
                Verdict::Advice,
                "holdfastd reserves these ports; do not overwrite net.ipv4.ip_local_reserved_ports",
            ),
        };
        Some((verdict, what, remedy.to_owned()))
    }

    fn filters(&self, firewall: &Firewall, config: &Config, members: usize) -> Vec<Conflict> {
        let unread = |error| {
            (
                Verdict::Advice,
                format!("cannot read the firewall's rules: {error}"),
                "run this command as root".to_owned(),
            )
        };
        let mut all: Vec<_> = firewall.errors.iter().map(unread).collect();
        all.extend(blocked_cluster_port(firewall, config, members, self.host));
        if let Some(port) = self.probe_port()
            && let Some(chain) = firewall.dropping(&INBOUND, &self.probe("tcp", port))
        {
            let what = format!("{chain} blocks the load balancer's probes of TCP port {port}");
            // The cloud's own firewall knows the probes' sources.
            let sources = ["0.0.0.0/0".to_owned()];
            all.push((Verdict::Advice, what, chain.remedy(self.interface, Some((port, &sources)))));
        }
        let source = self.pools().next().map(|it| it.1);
        let of_peer = Probe { interface: HOST_INTERFACE, source, ..self.probe("tcp", ANY_PORT) };
        if let Some(chain) = firewall.dropping(&INBOUND, &of_peer) {
            let what = format!(
                "{chain} blocks peers from those services of this machine that it does not list"
            );
            all.push((Verdict::Advice, what, chain.remedy(HOST_INTERFACE, None)));
        }
        let mut others = other_networks(self.interface, self.address, None);
        others.retain(|it| {
            it.next_hop == NextHop::Kernel && self.traffic.addresses.nat.machine_networks
        });
        all.extend(others.iter().find_map(|route| {
            let probe = Probe { destination: Some(v4(route.network)?), ..of_peer };
            let chain = firewall.dropping(&["forward"], &probe)?;
            let what = format!("{chain} blocks peers from {route}");
            Some((Verdict::Advice, what, chain.remedy_for_forwarding(HOST_INTERFACE)))
        }));
        let source = Some(self.traffic.addresses.common);
        let to_peer = |port| Probe { source, destination: None, ..self.probe("udp", port) };
        if let Some(chain) =
            self.ike_ports().into_iter().find_map(|it| firewall.dropping(&["egress"], &to_peer(it)))
        {
            let what = format!("{chain} drops the packets that the gateway sends to peers");
            all.push((
                Verdict::Fault,
                what,
                "accept the common address's packets in that chain".to_owned(),
            ));
        }
        all
    }
}
