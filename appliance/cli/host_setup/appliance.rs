//! Derives the appliance's packet filter, network settings and daemon privileges from its ports.
//!
//! The system is read-only, so these files are written to `/run` before every start of the daemon.

use super::network::output_of;
use super::{nics, nics_of, traffic_of, write_public};
use crate::config::Config;
use crate::config::files::{STATE_BYTES_MAX, read_text};
use holdfast_dpdk_types::Device;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::{fs, io};

const WITHOUT_IOMMU: &str = "/usr/share/holdfast/cards-without-iommu.conf";
const DROP_IN: &str = "/run/systemd/system/holdfastd.service.d/cards.conf";
/// These files sort after the operator's files, and before `zz-dhcp.network`.
const PORTS_NETWORK: &str = "/run/systemd/network/zy-holdfast-ports.network";
const KERNEL_NETWORK: &str = "/run/systemd/network/zy-holdfast-kernel.network";
/// Brings a link up without taking an address, a route or a DNS server from its network.
const LINK_ONLY: &str =
    "[Link]\nRequiredForOnline=no\n[Network]\nLinkLocalAddressing=no\nIPv6AcceptRA=no\n";
const UNMANAGED: &str = "[Link]\nUnmanaged=yes\n";

fn devices(shards: &[Config]) -> impl Iterator<Item = Device> {
    traffic_of(shards)
        .flat_map(|it| [&it.outside.device, &it.inside.device].into_iter().chain(&it.dpdk.devices))
        .filter_map(|device| device.parse().ok())
}

/// Returns whether a port needs the privileges in [`WITHOUT_IOMMU`].
pub(super) fn needs_exception(shards: &[Config], root: &Path) -> bool {
    devices(shards).any(|device| device.is_af_xdp())
        || traffic_of(shards).flat_map(nics_of).any(|nic| nics::lacks_iommu(root, &nic))
}

/// Returns the commands that fill the sets and the chain `cluster` of the image's `filter.nft`.
fn filter_commands(shards: &[Config], interfaces: &BTreeSet<String>) -> String {
    let mut text = "flush set inet holdfast data\nflush chain inet holdfast cluster\n".to_owned();
    for name in interfaces {
        text += &format!("add element inet holdfast data {{ {name:?} }}\n");
    }
    let mut accept = |address: SocketAddr, is_management: bool| {
        text += "add rule inet holdfast cluster ";
        if !address.ip().is_unspecified() {
            let family = if address.is_ipv4() { "ip" } else { "ip6" };
            text += &format!("{family} daddr {} ", address.ip());
        }
        if !is_management {
            text += &format!("tcp dport {} ", address.port());
        }
        text += "accept\n";
    };
    for config in shards {
        for own in config.cluster.members.iter().filter(|it| it.id == config.member.id) {
            accept(own.address, true);
            own.second_address.into_iter().for_each(|address| accept(address, false));
        }
    }
    traffic_of(shards).filter_map(|it| it.agent_listen_address).for_each(|it| accept(it, false));
    text
}

/// Writes or removes a file, and returns whether that changed it.
fn update(file: &str, text: Option<&str>) -> io::Result<bool> {
    let file = Path::new(file);
    if read_text(file, STATE_BYTES_MAX).ok().as_deref() == text {
        return Ok(false);
    }
    text.map_or_else(|| fs::remove_file(file), |text| write_public(file, text)).map(|()| true)
}

fn update_network(file: &str, names: &BTreeSet<String>, settings: &str) -> io::Result<bool> {
    let names = Vec::from_iter(names.iter().map(String::as_str)).join(" ");
    // An empty list would match every interface.
    let text = (!names.is_empty()).then(|| format!("[Match]\nName={names}\n{settings}"));
    update(file, text.as_deref())
}

/// Adapts the running appliance to the ports of its member.
pub(in crate::cli) fn adapt(shards: &[Config]) -> io::Result<()> {
    let exception = needs_exception(shards, Path::new("/"))
        .then(|| read_text(Path::new(WITHOUT_IOMMU), STATE_BYTES_MAX));
    if update(DROP_IN, exception.transpose()?.as_deref())? {
        output_of("systemctl", &["daemon-reload"])?;
    }

    let ports: BTreeSet<String> =
        devices(shards).filter_map(|it| it.interface().map(str::to_owned)).collect();
    let kernel = traffic_of(shards).flat_map(|it| [&it.outside.kernel, &it.inside.kernel]);
    let kernel: BTreeSet<String> = kernel.flatten().cloned().collect();
    let has_changed = update_network(PORTS_NETWORK, &ports, LINK_ONLY)?
        | update_network(KERNEL_NETWORK, &kernel, UNMANAGED)?;
    output_of("nft", &[&filter_commands(shards, &(&ports | &kernel))])?;
    if has_changed {
        // At boot, systemd-networkd waits for this command.
        output_of("systemctl", &["--no-block", "try-reload-or-restart", "systemd-networkd"])?;
    }
    Ok(())
}
