//! Parses `[shards]` and `[[shard]]`, and derives each shard's configuration from the one file.
//!
//! ```text
//!   text --parse--> the whole system --check--> --select--> one shard's ports, paths and pools
//! ```
//!
//! The checks see the whole system, so all shards reach the same verdict on a change.

mod check;
mod notes;
mod pools;
#[cfg(test)]
mod tests;

pub(crate) use check::check;
pub(crate) use pools::{WholePool, restore_pools};

use crate::ports::device_name;
use crate::read::{Problems, Section, integer, list, parsed};
use crate::sections::{ADDRESS, Offsets};
use crate::{Addresses, Config, Traffic};
use holdfast_options::daemon as options;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use toml::de::DeValue;

/// The maximum number of shards. Five bits of each SPI hold the shard number.
pub const SHARDS_MAX: u8 = 32;
/// The distance between the TCP or UDP ports of consecutive shards on one machine.
const PORT_STEP: u16 = 10;

/// The `[shards]` section. Each list has one address for every shard, or is an unused IPv6 list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shards {
    /// The shards' IPv4 addresses on the outside network.
    pub outside: Vec<Ipv4Addr>,
    /// The shards' IPv4 addresses on the inside network.
    pub inside: Vec<Ipv4Addr>,
    /// The shards' IPv6 addresses on the outside network.
    pub outside_v6: Vec<Ipv6Addr>,
    /// The shards' IPv6 addresses on the inside network.
    pub inside_v6: Vec<Ipv6Addr>,
    /// Whether a new peer stays in the shard to which the router sends it.
    pub ecmp: bool,
}

impl Shards {
    /// Returns the addresses that move with the owner of `shard`.
    pub(crate) fn addresses_of(&self, shard: u8) -> impl Iterator<Item = IpAddr> + use<> {
        let index = usize::from(shard);
        let v4 = [&self.outside, &self.inside].map(|all| all.get(index).copied().map(IpAddr::V4));
        let v6 =
            [&self.outside_v6, &self.inside_v6].map(|all| all.get(index).copied().map(IpAddr::V6));
        v4.into_iter().chain(v6).flatten()
    }
}

/// A `[[shard]]` entry: the resources of this machine that one further shard uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalShard {
    /// The number of the shard.
    pub number: u8,
    /// The shard's outside and inside DPDK devices. A witness has none.
    pub devices: Vec<String>,
    /// The CPU of each of the shard's workers.
    pub cpus: Vec<usize>,
    /// This member's own addresses on the shard's outside and inside ports.
    pub addresses: [Option<Ipv4Addr>; 2],
}

/// Returns the control socket of `shard`, given that of shard 0. Each shard has its own directory,
/// because systemd removes a daemon's runtime directory when that daemon stops.
#[must_use]
pub fn socket_of(base: &Path, shard: u8) -> PathBuf {
    if shard == 0 {
        return base.to_owned();
    }
    // A relative path may not contain the name of its directory.
    let base = std::path::absolute(base).unwrap_or_else(|_| base.to_owned());
    let mut directory = base.parent().unwrap_or(&base).as_os_str().to_owned();
    directory.push(format!("-shard-{shard}"));
    Path::new(&directory).join(base.file_name().unwrap_or_default())
}

/// Returns the data directory of `shard`, given that of shard 0.
#[must_use]
pub fn data_dir_of(base: &Path, shard: u8) -> PathBuf {
    if shard == 0 { base.to_owned() } else { base.join(format!("shard-{shard}")) }
}

/// Returns a member's cluster address in `shard`, given its address in shard 0. Returns `None` if
/// the port would be too high.
#[must_use]
pub fn address_of(mut base: SocketAddr, shard: u8) -> Option<SocketAddr> {
    base.set_port(port_of(base.port(), shard)?);
    Some(base)
}

fn port_of(base: u16, shard: u8) -> Option<u16> {
    base.checked_add(PORT_STEP * u16::from(shard))
}

impl Addresses {
    /// Returns the shard that has this outside address.
    pub(crate) fn shard_at(&self, address: IpAddr) -> Option<u8> {
        let shards = self.shards.as_ref()?;
        let v6 = || shards.outside_v6.iter().position(|it| *it == address);
        shards.outside.iter().position(|it| *it == address).or_else(v6).map(|index| index as u8)
    }

    pub(crate) fn shard_count(&self) -> u8 {
        self.shards.as_ref().map_or(1, |shards| shards.outside.len() as u8)
    }
}

impl Config {
    /// Returns the number of shards, which is 1 without `[shards]`. A witness counts its
    /// `[[shard]]` entries, as does a member whose cluster-wide sections are damaged.
    #[must_use]
    pub const fn shard_count(&self) -> u8 {
        self.shard_count
    }

    /// Returns this shard's addresses in `[shards]`. Changing them needs a restart.
    #[must_use]
    pub fn own_shard_addresses(&self) -> Vec<IpAddr> {
        let shards = self.traffic.iter().flat_map(|traffic| &traffic.addresses.shards);
        shards.flat_map(|shards| shards.addresses_of(self.shard)).collect()
    }
}

/// Returns the number of shards that a machine's `[[shard]]` entries imply.
pub(crate) fn count_of(entries: &[LocalShard]) -> u8 {
    entries.iter().map(|entry| entry.number + 1).max().unwrap_or(1)
}

/// Returns a parser for a list with one item for each shard.
pub(crate) fn per_shard<'i, T>(
    item: impl Fn(&DeValue<'i>) -> Result<T, String>,
) -> impl Fn(&DeValue<'i>) -> Result<Vec<T>, String> {
    move |value| match list(&item)(value)? {
        items if (1..=SHARDS_MAX.into()).contains(&items.len()) => Ok(items),
        _ => Err(format!("must have 1 to {SHARDS_MAX} entries, one for each shard")),
    }
}

/// Parses `[shards]`.
pub(crate) fn read(s: Section<'_, '_>, places: &mut Offsets) -> Option<Shards> {
    const IPV6: &str = "an IPv6 address such as 2001:db8::101";
    places.shards = s.offset();
    let [outside, inside] = [options::shards::OUTSIDE, options::shards::INSIDE]
        .map(|it| s.required(it, per_shard(parsed(ADDRESS))));
    let [outside_v6, inside_v6] = [options::shards::OUTSIDE_IPV6, options::shards::INSIDE_IPV6]
        .map(|it| s.get(it, per_shard(parsed(IPV6))).value);
    let ecmp = s.flag(options::shards::ECMP);
    s.finish();
    Some(Shards { outside: outside?.value, inside: inside?.value, outside_v6, inside_v6, ecmp })
}

/// Parses the `[[shard]]` entries. Those of a witness have only a number.
pub(crate) fn read_local(
    file: &Section<'_, '_>,
    is_witness: bool,
    places: &mut Offsets,
) -> Vec<LocalShard> {
    let entry = |s: Section<'_, '_>| {
        let number = s.required_number(options::shard::NUMBER);
        let (mut entry, offset) = (LocalShard::default(), s.offset());
        if !is_witness {
            let devices = [options::shard::OUTSIDE_DEVICE, options::shard::INSIDE_DEVICE]
                .map(|it| s.required(it, device_name));
            entry.devices = devices.into_iter().flatten().map(|at| at.value).collect();
            entry.cpus = s.get(options::shard::CPUS, list(integer(options::shard::CPUS))).value;
            entry.addresses = [options::shard::OUTSIDE_ADDRESS, options::shard::INSIDE_ADDRESS]
                .map(|it| s.optional(it, parsed(ADDRESS)).map(|at| at.value));
        }
        s.finish();
        entry.number = number?.value;
        places.local_shards.push(offset);
        Some(entry)
    };
    file.tables(options::shard::SECTION, usize::from(SHARDS_MAX - 1))
        .into_iter()
        .filter_map(entry)
        .collect()
}

/// Turns the configuration of the whole system into that of `config.shard`. The checks have
/// reported every value that cannot be derived.
pub(crate) fn select(config: &mut Config, places: &Offsets, problems: &Problems<'_>) {
    let Config { shard, shard_count, .. } = *config;
    if let Some(traffic) = &mut config.traffic {
        pools::select(traffic, shard);
        let workers = usize::from(traffic.outside.queues);
        let further = config.local_shards.iter().map(|entry| &entry.cpus);
        let lists = further.chain([&traffic.dpdk.cpus]);
        config.worker_cpus = lists.flat_map(|cpus| cpus.iter().copied().take(workers)).collect();
        (traffic.dpdk.shard, traffic.dpdk.shard_count) = (shard, shard_count);
    }
    if shard == 0 {
        return;
    }
    let Some(entry) = config.local_shards.iter().find(|entry| entry.number == shard) else {
        let (what, remedy) = check::missing_entry(shard);
        return problems.add(places.shards, what, remedy);
    };
    config.member.data_dir = data_dir_of(&config.member.data_dir, shard);
    config.member.socket = socket_of(&config.member.socket, shard);
    for member in &mut config.cluster.members {
        for address in member.second_address.iter_mut().chain([&mut member.address]) {
            *address = address_of(*address, shard).unwrap_or(*address);
        }
    }
    if let Some(traffic) = &mut config.traffic {
        select_traffic(traffic, entry);
    }
}

fn select_traffic(traffic: &mut Traffic, entry: &LocalShard) {
    let (shard, index) = (entry.number, usize::from(entry.number));
    let ports = [&mut traffic.outside, &mut traffic.inside];
    for ((port, device), address) in ports.into_iter().zip(&entry.devices).zip(entry.addresses) {
        (port.device, port.address, port.address_ipv6) = (device.clone(), address, None);
    }
    traffic.dpdk.cpus.clone_from(&entry.cpus);
    // Shard 0's ports are built from these devices.
    traffic.dpdk.devices.clear();
    for server in &mut traffic.radius {
        server.disconnect_port = server.disconnect_port.and_then(|port| port_of(port, shard));
    }
    let addresses = &mut traffic.addresses;
    addresses.virtual_router = addresses.virtual_router.map(|id| id.saturating_add(shard));
    let Some(shards) = &addresses.shards else { return };
    addresses.inside = shards.inside.get(index).copied().unwrap_or(addresses.inside);
    if let Some((own, inside)) = addresses.ipv6.as_mut().zip(shards.inside_v6.get(index)) {
        own.inside = *inside;
    }
}
