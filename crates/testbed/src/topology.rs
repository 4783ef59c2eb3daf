//! The testbed's addresses, networks and namespaces.
//!
//! The outside and inside networks use documentation prefixes (RFC 5737), so a leaked packet cannot
//! reach a real host.

use crate::error::TestbedError;
use crate::namespace::Namespace;
use crate::process::in_parallel;
use std::fmt::Write;
use std::net::{Ipv4Addr, Ipv6Addr};

/// The common address (the cluster VIP): the client's IKE and ESP peer, and the service address
/// inside the tunnel.
pub const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
/// The client's address on the outside network.
pub const CLIENT_OUTER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);
/// The client's address inside the tunnel.
pub const CLIENT_INNER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);
/// The cluster's inside address, which the targets use as the next hop for replies.
pub const INSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);
/// The common address for peers that connect over IPv6.
pub const COMMON_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, 0x100);
/// The client's IPv6 address on the outside network, in tests that configure one.
pub const CLIENT_OUTER_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, 0x10);
/// The IPv6 service address inside the tunnel. Members always have it configured. Hosts get it only
/// on request, because not every machine supports IPv6.
pub const SERVICE_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100);
/// The client's IPv6 address inside the tunnel.
pub const CLIENT_INNER_V6: Ipv6Addr = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x10);
/// The cluster's inside IPv6 address, which the targets use as the next hop for replies.
pub const INSIDE_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x100);
/// Port of the web servers.
pub const HTTP_PORT: u16 = 80;
/// Port of the UDP echo servers.
pub const ECHO_PORT: u16 = 7;
/// The TCP port on which cluster members accept Raft connections from each other.
pub const RAFT_PORT: u16 = 7411;
/// The TCP port on which cluster members accept connections from the agents on targets (backend
/// servers).
pub const NOTICE_PORT: u16 = 7412;

/// Returns the inside address of target `number` (from 1).
pub const fn target_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, 10 + number)
}

/// Returns the management address of member `number` (from 1).
pub const fn management_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 99, 0, number)
}

/// Returns the management address of target `number` (from 1).
pub const fn target_management_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 99, 0, 100 + number)
}

/// Returns the management address from which tests log in to the virtual machine of member `number`
/// (from 1).
pub const fn ssh_client_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 99, 0, 200 + number)
}

/// Returns the MAC address of a member's outside port.
pub const fn member_outside_mac(number: u8) -> [u8; 6] {
    [0x02, 0x68, 0x66, 0x00, number, 0x01]
}

/// Returns the MAC address of a member's inside port.
pub const fn member_inside_mac(number: u8) -> [u8; 6] {
    [0x02, 0x68, 0x66, 0x00, number, 0x02]
}

/// Returns the MAC address of the NIC on PCI bus `bus` in the virtual machine of member `number`.
pub(crate) fn machine_mac(number: u8, bus: u8) -> String {
    format!("02:68:66:05:{number:02x}:{bus:02x}")
}

/// Returns whether `mac` belongs to a member's data port, to a NIC of its virtual machine or to a
/// port of one of its shards.
pub const fn is_member_mac(mac: &[u8; 6]) -> bool {
    matches!(mac, [0x02, 0x68, 0x66, 0x00, _, 0x01 | 0x02] | [0x02, 0x68, 0x66, 0x05 | 0x06, ..])
}

/// Returns the MAC address of a target.
pub const fn target_mac(number: u8) -> [u8; 6] {
    [0x02, 0x68, 0x66, 0x01, number, 0x02]
}

/// Returns the inside address of the target on the host of member `number` (from 1).
pub const fn member_target_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, 20 + number)
}

/// The inside interface of a target on a member's host. For member 2, its far end is `m2-target`.
pub const MEMBER_TARGET_DEVICE: &str = "target";
/// The veth pair between a member and the target on its host: the host's end, then the member's
/// end.
pub const LOCAL_DEVICES: [&str; 2] = ["hflocal0", "hflocal1"];

/// The private IP address of a test virtual machine (guest) behind a NAT.
pub const PRIVATE: Ipv4Addr = Ipv4Addr::new(10, 9, 8, 7);
/// The default gateway of a guest behind a NAT. See [`PRIVATE`].
pub const PRIVATE_GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 9, 8, 1);

/// MAC address of the client.
pub const CLIENT_MAC: [u8; 6] = [0x02, 0x68, 0x66, 0x02, 0x01, 0x01];

/// The number of members and targets in a testbed.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    /// The number of cluster members.
    pub members: u8,
    /// The number of target (backend server) hosts in the testbed.
    pub targets: u8,
}

/// All namespaces and their links, which are removed on drop.
///
/// ```text
///   client            m1   m2   m3                t1   t2   t3
///     | client-out     | m1-out ...                 | t1-in ...     (ends in `bridges`)
///  ===+================+====+====+=== outside       |
///                      | m1-in                      |
///                   ===+====+====+==================+====+===== inside
///                      | m1-mgmt                    | t1-mgmt ...
///                   ===+====+====+==================+====+===== management
/// ```
#[derive(Debug)]
pub struct Topology {
    /// The namespace that holds the bridges and the far end of every link. Captures are taken here.
    pub bridges: Namespace,
    /// The network namespace of the IPsec client.
    pub client: Namespace,
    /// The network namespaces of the cluster members, in order from number 1.
    pub members: Vec<Namespace>,
    /// The network namespaces of the targets (backend servers), in order from number 1.
    pub targets: Vec<Namespace>,
}

impl Topology {
    /// Creates all namespaces and links, with namespace names that start with `prefix`.
    ///
    /// # Errors
    /// Fails if a system operation fails. Everything created so far is then removed.
    pub fn build(prefix: &str, size: Size) -> Result<Self, TestbedError> {
        let create = |name: String| Namespace::create(&format!("{prefix}{name}"));
        // The first namespace is created alone, because that may have to set up the directory of
        // all namespaces.
        let wires = create("wires".to_owned())?;
        let topology = Self {
            bridges: wires,
            client: create("client".to_owned())?,
            members: in_parallel(1..=size.members, |n| create(format!("m{n}")))?,
            targets: in_parallel(1..=size.targets, |n| create(format!("t{n}")))?,
        };
        topology.bridges.ip_batch(&bridges())?;
        topology.connect_client()?;
        in_parallel(1..=size.members, |number| topology.connect_member(number))?;
        in_parallel(1..=size.targets, |number| topology.connect_target(number))?;
        Ok(topology)
    }

    /// Adds the host of one more member, and returns the member's number.
    pub(crate) fn add_member(&mut self) -> Result<u8, TestbedError> {
        let number = self.members.len() as u8 + 1;
        self.members.push(Namespace::create(&format!("{}m{number}", self.prefix()))?);
        self.connect_member(number).map(|()| number)
    }

    /// Returns the namespace of member `number` (from 1).
    ///
    /// # Errors
    /// Fails if there is no such member.
    pub fn member(&self, number: u8) -> Result<&Namespace, TestbedError> {
        nth(&self.members, number, "member")
    }

    /// Returns the namespace of target `number` (from 1).
    ///
    /// # Errors
    /// Fails if there is no such target.
    pub fn target(&self, number: u8) -> Result<&Namespace, TestbedError> {
        nth(&self.targets, number, "target")
    }

    /// Attaches a new host `name` with `address` to the outside network. The far end of its link is
    /// `name-out`.
    ///
    /// # Errors
    /// Fails if the namespace or link cannot be created.
    pub fn join_outside(
        &self,
        name: &str,
        address: Ipv4Addr,
        mac: [u8; 6],
    ) -> Result<Namespace, TestbedError> {
        self.join("outside", &format!("{name}-out"), name, address, mac)
    }

    /// Attaches a new host `name` with `address` to the inside network. The far end of its link is
    /// `name-in`.
    ///
    /// # Errors
    /// Fails if the namespace or link cannot be created.
    pub fn join_inside(
        &self,
        name: &str,
        address: Ipv4Addr,
        mac: [u8; 6],
    ) -> Result<Namespace, TestbedError> {
        self.join("inside", &format!("{name}-in"), name, address, mac)
    }

    /// Attaches the TAP device `tap` of a guest with its own kernel to the outside network. If
    /// `nat` is set, the guest is behind a NAT with that outside address and the inside address
    /// [`PRIVATE_GATEWAY`]; otherwise it is bridged. The far end of the link is `name-out`.
    ///
    /// # Errors
    /// Fails if the namespace or links cannot be created.
    pub fn join_guest(
        &self,
        name: &str,
        tap: &str,
        nat: Option<Ipv4Addr>,
    ) -> Result<Namespace, TestbedError> {
        let (end, mac) = (format!("{name}-out"), [0x02, 0x68, 0x66, 0x02, 0x99, 0x02]);
        // An earlier guest of this name keeps its link until the kernel has freed its namespace.
        let _ = self.bridges.ip_batch(&format!("link delete {end}\n"));

        let namespace = Namespace::create(&format!("{}{name}", self.prefix()))?;
        let mut batch = self.link("outside", mac, &end);
        let _ = writeln!(batch, "tuntap add {tap} mode tap\nlink set {tap} up");
        if let Some(address) = nat {
            let _ = writeln!(batch, "addr add {address}/24 dev outside");
            let _ = writeln!(batch, "addr add {PRIVATE_GATEWAY}/24 dev {tap}");
            namespace.run(&["sysctl", "-q", "-w", "net.ipv4.ip_forward=1"])?;
            namespace.run(&["nft", MASQUERADE_RULE])?;
        } else {
            let _ = writeln!(batch, "link add wire type bridge forward_delay 0 stp_state 0");
            let _ = writeln!(batch, "link set outside master wire\nlink set {tap} master wire");
            let _ = writeln!(batch, "link set wire up");
        }
        namespace.ip_batch(&batch)?;
        self.plug(&end, "outside")?;
        offloads_off(&namespace, "outside")?;
        Ok(namespace)
    }

    /// Prepares the namespace of member `number` for a virtual machine. Creates the TAP device
    /// `mgmt-card`, and one for each `(network, device)` in `nics`. The namespace reaches the VM
    /// from the [`ssh_client_address`] address.
    ///
    /// # Errors
    /// Fails if the devices cannot be created.
    pub(crate) fn join_machine(
        &self,
        number: u8,
        nics: &[(&str, String)],
    ) -> Result<(), TestbedError> {
        let namespace = self.member(number)?;
        let mut batch = String::new();
        for (wire, port) in (1..).zip(["outside", "inside", "mgmt"]) {
            let _ = write!(
                batch,
                "addr flush dev {port}\nlink set {port} address 02:68:66:04:{number:02x}:{wire:02x}\n\
                 link add {port}-wire type bridge forward_delay 0 stp_state 0\n\
                 link set {port} master {port}-wire\nlink set {port} up\nlink set {port}-wire up\n"
            );
        }
        let management = ("mgmt", "mgmt-card".to_owned());
        for (port, nic) in nics.iter().chain([&management]) {
            let _ = write!(
                batch,
                "tuntap add {nic} mode tap\nlink set {nic} master {port}-wire\nlink set {nic} up\n"
            );
        }
        let _ = writeln!(batch, "addr add {}/24 dev mgmt-wire", ssh_client_address(number));
        namespace.ip_batch(&batch)
    }

    /// Returns the common prefix of the namespace names.
    fn prefix(&self) -> &str {
        let wires = self.bridges.name();
        wires.strip_suffix("wires").unwrap_or(wires)
    }

    /// Attaches a new host `name` to the bridge `wire`, through the far end `end`.
    pub(crate) fn join(
        &self,
        wire: &str,
        end: &str,
        name: &str,
        address: Ipv4Addr,
        mac: [u8; 6],
    ) -> Result<Namespace, TestbedError> {
        let namespace = Namespace::create(&format!("{}{name}", self.prefix()))?;
        let mut batch = self.link(wire, mac, end);
        let _ = writeln!(batch, "addr add {address}/24 dev {wire}");
        namespace.ip_batch(&batch)?;
        self.plug(end, wire)?;
        offloads_off(&namespace, wire)?;
        Ok(namespace)
    }

    fn connect_client(&self) -> Result<(), TestbedError> {
        let mut batch = self.link("outside", CLIENT_MAC, "client-out");
        let _ = writeln!(batch, "addr add {CLIENT_OUTER}/24 dev outside");
        // The tunnel's source address: strongSwan finds it by the traffic selector.
        let _ = writeln!(batch, "addr add {CLIENT_INNER}/32 dev lo");
        self.client.ip_batch(&batch)?;
        self.plug("client-out", "outside")?;
        segmentation_offloads_off(&self.client, "outside")
    }

    /// Connects a member. Its data ports have no IP addresses, so all traffic on them comes from
    /// Holdfast and not from the kernel.
    fn connect_member(&self, number: u8) -> Result<(), TestbedError> {
        let namespace = self.member(number)?;
        let ends = ["out", "in", "mgmt"].map(|end| format!("m{number}-{end}"));
        let [out, inner, mgmt] = &ends;
        let mut batch = self.link("outside", member_outside_mac(number), out);
        batch += &self.link("inside", member_inside_mac(number), inner);
        batch += &self.link("mgmt", [0x02, 0x68, 0x66, 0x00, number, 0x03], mgmt);
        let _ = writeln!(batch, "addr add {}/24 dev mgmt", management_address(number));
        namespace.ip_batch(&batch)?;
        self.plug(out, "outside")?;
        self.plug(inner, "inside")?;
        self.plug(mgmt, "management")
    }

    /// Connects a target. It holds the common address on its loopback interface without answering
    /// ARP for it, and routes the clients' inner network via the inside address.
    fn connect_target(&self, number: u8) -> Result<(), TestbedError> {
        let namespace = self.target(number)?;
        let end = format!("t{number}-in");
        let mgmt = format!("t{number}-mgmt");
        let mut batch = self.link("inside", target_mac(number), &end);
        batch += &self.link("mgmt", [0x02, 0x68, 0x66, 0x01, number, 0x03], &mgmt);
        let _ = writeln!(batch, "addr add {}/24 dev mgmt", target_management_address(number));
        let _ = writeln!(batch, "addr add {}/24 dev inside", target_address(number));
        let _ = writeln!(batch, "addr add {COMMON}/32 dev lo");
        let _ = writeln!(batch, "route add 10.77.0.0/16 via {INSIDE}");
        namespace.run(&[
            "sysctl",
            "-q",
            "-w",
            "net.ipv4.conf.all.arp_ignore=1",
            "net.ipv4.conf.all.arp_announce=2",
        ])?;
        namespace.ip_batch(&batch)?;
        self.plug(&end, "inside")?;
        self.plug(&mgmt, "management")?;
        segmentation_offloads_off(namespace, "inside")
    }

    /// Lets the host of member `number` also act as a target. Adds a separate inside interface, the
    /// common address, and a veth pair between the host and the member.
    ///
    /// Unlike real NICs under DPDK, the member's ports are also visible to the kernel, which must
    /// not answer for the common address on them.
    ///
    /// # Errors
    /// Fails if a system operation fails.
    pub fn add_member_target(&self, number: u8) -> Result<(), TestbedError> {
        let namespace = self.member(number)?;
        namespace.run(&[
            "sysctl",
            "-q",
            "-w",
            "net.ipv4.conf.all.arp_ignore=1",
            "net.ipv4.conf.all.arp_announce=2",
            "net.ipv4.conf.outside.arp_ignore=8",
            "net.ipv4.conf.inside.arp_ignore=8",
        ])?;
        namespace.run(&["nft", QUIET_PORTS])?;
        let end = format!("m{number}-target");
        let [host, member] = LOCAL_DEVICES;
        let mac = [0x02, 0x68, 0x66, 0x00, number, 0x04];
        let mut batch = self.link(MEMBER_TARGET_DEVICE, mac, &end);
        let address = member_target_address(number);
        let _ = writeln!(batch, "addr add {address}/24 dev {MEMBER_TARGET_DEVICE}");
        let _ = writeln!(batch, "link add {host} type veth peer name {member}");
        let _ = writeln!(batch, "link set {host} up\nlink set {member} up");
        let _ = writeln!(batch, "addr add {COMMON}/32 dev lo");
        let _ = writeln!(batch, "route add 10.77.0.0/16 via {INSIDE} dev {MEMBER_TARGET_DEVICE}");
        namespace.ip_batch(&batch)?;
        self.plug(&end, "inside")?;
        offloads_off(namespace, MEMBER_TARGET_DEVICE)?;
        offloads_off(namespace, host)
    }

    /// Returns the `ip` commands that create the veth `device`, with its far end `end` in the
    /// `wires` namespace.
    pub(crate) fn link(&self, device: &str, mac: [u8; 6], end: &str) -> String {
        let [a, b, c, d, e, f] = mac;
        let wires = self.bridges.name();
        format!(
            "link add {device} address {a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x} \
             type veth peer name {end} netns {wires}\nlink set {device} up\n"
        )
    }

    pub(crate) fn plug(&self, end: &str, bridge: &str) -> Result<(), TestbedError> {
        self.bridges.ip_batch(&format!("link set {end} master {bridge}\nlink set {end} up\n"))
    }
}

/// The nftables rule that masquerades outgoing packets with the NAT's address.
const MASQUERADE_RULE: &str = "table ip bed { chain nat { type nat hook postrouting priority 100; \
                           oifname outside masquerade; }; }";

/// The nftables rule that keeps the kernel from processing packets on a member's data ports.
const QUIET_PORTS: &str = "table inet bed { chain ports { type filter hook prerouting priority -400; \
                           iifname { outside, inside } drop; }; }";

fn bridges() -> String {
    ["outside", "inside", "management"]
        .map(|name| {
            format!(
                "link add {name} type bridge forward_delay 0 stp_state 0 mcast_snooping 0\n\
                 link set {name} up\n"
            )
        })
        .concat()
}

/// Disables checksum and segmentation offloads. There is no NIC to finish the checksums, so DPDK's
/// virtual ports would drop the frames: ping would work, but TCP would not.
fn offloads_off(namespace: &Namespace, device: &str) -> Result<(), TestbedError> {
    namespace.run(&["ethtool", "-K", device, "tx", "off", "tso", "off", "gso", "off"]).map(drop)
}

/// Disables only segmentation offloads. Members finish offloaded checksums, as they must on any
/// virtual network, but cannot handle segments larger than a frame.
fn segmentation_offloads_off(namespace: &Namespace, device: &str) -> Result<(), TestbedError> {
    namespace.run(&["ethtool", "-K", device, "tso", "off", "gso", "off"]).map(drop)
}

fn nth<'a>(
    namespaces: &'a [Namespace],
    number: u8,
    kind: &str,
) -> Result<&'a Namespace, TestbedError> {
    let index = usize::from(number).checked_sub(1);
    index.and_then(|i| namespaces.get(i)).ok_or_else(|| TestbedError::Answer {
        program: "testbed".to_owned(),
        detail: format!("there is no {kind} {number}"),
    })
}
