//! The ports, addresses and configuration of the shards on each machine.

use crate::error::TestbedError;
use crate::impair::Link;
use crate::member::Cluster;
use crate::process::in_parallel;
use crate::testbed::Testbed;
use crate::topology::{COMMON, COMMON_V6, INSIDE, INSIDE_V6, Topology};
use std::fmt::Write;
use std::net::{Ipv4Addr, Ipv6Addr};

/// The links that the shards of a machine share through a bridge.
pub(crate) const DATA_LINKS: [Link; 2] = [Link::Outside, Link::Inside];
/// The `ip link add` arguments for a bridge that forwards at once.
pub(super) const BRIDGE: &str = "up type bridge forward_delay 0 stp_state 0 mcast_snooping 0";

/// Returns the address of `shard` on the outside network, which is a next hop of the router.
pub const fn outside_address(shard: u8) -> Ipv4Addr {
    Ipv4Addr::from_bits(COMMON.to_bits() + 1 + shard as u32)
}

/// Returns the address of `shard` on the inside network, which is a next hop of the targets.
pub const fn inside_address(shard: u8) -> Ipv4Addr {
    Ipv4Addr::from_bits(INSIDE.to_bits() + shard as u32)
}

/// Returns the MAC address of a shard's port on `machine`, as `ip` prints it.
pub fn port_mac(machine: u8, shard: u8, link: Link) -> String {
    format!("02:68:66:06:{machine:x}{:x}:{shard:02x}", link as u8)
}

/// Returns the interface name of a shard's port. Its other end has the suffix `-end`.
pub(crate) fn port(shard: u8, link: Link) -> String {
    format!("{}-{shard}", link.device())
}

/// Puts a bridge behind each data link of every machine, and moves `cluster` to shard 0's ports.
pub(crate) fn prepare(testbed: &Testbed, cluster: &mut Cluster) -> Result<(), TestbedError> {
    for link in DATA_LINKS {
        let device = link.device();
        let batch = format!(
            "link add {device}-bridge {BRIDGE}\nlink set {device} master {device}-bridge\n"
        );
        in_parallel(&testbed.topology.members, |machine| machine.ip_batch(&batch))?;
        let (old, new) = (format!("iface={device}"), format!("iface={}", port(0, link)));
        cluster.change_settings(|text| text.replace(&old, &new))?;
    }
    cluster.separate_sockets(testbed)
}

/// Creates the ports of `shard` on every machine.
pub(crate) fn add_ports(topology: &Topology, shard: u8) -> Result<(), TestbedError> {
    in_parallel((1..).zip(&topology.members), |(number, machine)| {
        DATA_LINKS.into_iter().try_for_each(|link| {
            let (device, port, mac) =
                (link.device(), port(shard, link), port_mac(number, shard, link));
            // DPDK names its packet fanout group by 16 bits of the process ID XOR the interface
            // index, and fails if another interface has that group. With these indexes, daemons
            // with neighbouring process IDs cannot collide.
            let index = (u32::from(shard) + 1) << 16 | u32::from(link == Link::Inside) << 15;
            machine.ip_batch(&format!(
                "link add {port} index {index} up address {mac} type veth peer name {port}-end\n\
                 link set {port}-end master {device}-bridge up\n"
            ))
        })
    })
    .map(drop)
}

/// Limits the data links of every machine to `mbit_per_s` in each direction.
pub(super) fn limit_links(topology: &Topology, mbit_per_s: u32) -> Result<(), TestbedError> {
    let (rate, limit) = (format!("{mbit_per_s}mbit"), format!("{}kb", mbit_per_s * 50));
    let queue = ["root", "tbf", "rate", &rate, "burst", "32kb", "limit", &limit];
    in_parallel((1..).zip(&topology.members), |(number, machine)| {
        for link in DATA_LINKS {
            let far_end = link.far_end(number);
            for (host, device) in [(machine, link.device()), (&topology.bridges, &far_end)] {
                host.run(&[&["tc", "qdisc", "replace", "dev", device], &queue[..]].concat())?;
            }
        }
        Ok(())
    })
    .map(drop)
}

/// Returns the sections `[shards]` and `[[shard]]` of a member's file.
pub(crate) fn sections(count: u8, ecmp: bool) -> String {
    let list = |address: &dyn Fn(u8) -> String| (0..count).map(address).collect::<Vec<_>>();
    let after =
        |first: Ipv6Addr, steps: u8| Ipv6Addr::from_bits(first.to_bits() + u128::from(steps));
    let mut text = format!(
        "\n[shards]\noutside = {:?}\ninside = {:?}\noutside_ipv6 = {:?}\ninside_ipv6 = {:?}\n\
         ecmp = {ecmp}\n",
        list(&|shard| outside_address(shard).to_string()),
        list(&|shard| inside_address(shard).to_string()),
        list(&|shard| after(COMMON_V6, shard + 1).to_string()),
        list(&|shard| after(INSIDE_V6, shard).to_string()),
    );
    for shard in 1..count {
        let [outside, inside] = DATA_LINKS.map(|link| port(shard, link));
        let _ = write!(
            text,
            "\n[[shard]]\nnumber = {shard}\noutside_device = \"net_af_packet0,iface={outside}\"\n\
             inside_device = \"net_af_packet1,iface={inside}\"\n"
        );
    }
    text
}
