//! Generates the members' configuration files.

use super::Cluster;
use crate::error::TestbedError;
use crate::peer::{CLIENT_IDENTITY, GATEWAY_IDENTITY, PRE_SHARED_KEY};
use crate::testbed::Testbed;
use crate::topology::{
    CLIENT_INNER, CLIENT_INNER_V6, COMMON, COMMON_V6, INSIDE, INSIDE_V6, LOCAL_DEVICES,
    NOTICE_PORT, RAFT_PORT, SERVICE_V6, management_address, member_target_address, target_address,
};
use std::fmt::Write;
use std::fs;
use std::path::Path;

/// The host-specific parts of a test cluster member's configuration, such as paths and network
/// devices.
pub(super) struct Host<'a> {
    pub(super) data: &'a Path,
    pub(super) socket: &'a Path,
    pub(super) certificates: &'a Path,
    /// The names of a member's outside and inside network devices in its configuration.
    pub(super) devices: [&'a str; 2],
    /// The MTU to configure on a member's outside and inside ports.
    pub(super) mtu: Option<u16>,
    pub(super) benchmark: Option<Benchmark>,
}

/// The settings in which the members of a throughput benchmark differ from those of a test.
#[derive(Debug, Clone, Copy)]
pub struct Benchmark {
    /// The DPDK memory of each member, in MiB.
    pub memory_mb: u32,
    /// The VLAN of the outside network.
    pub vlan: Option<u16>,
    /// Whether the targets get their packets by NAT delivery.
    pub has_nat_targets: bool,
    /// Whether peers may reach the hosts of the inside network.
    pub has_inside_hosts: bool,
}

impl Cluster {
    /// Generates every member's configuration again, for a benchmark. Call this before they start.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn configure_benchmark(
        &self,
        testbed: &Testbed,
        benchmark: Benchmark,
    ) -> Result<(), TestbedError> {
        for number in self.numbers() {
            self.configure(testbed, number, Some(benchmark))?;
        }
        Ok(())
    }

    /// Returns the configuration of member `number` in a virtual machine. `devices` holds the PCI
    /// addresses of the outside and inside NICs.
    pub(crate) fn machine_configuration(
        &self,
        testbed: &Testbed,
        number: u8,
        devices: [&str; 2],
        mtu: Option<u16>,
    ) -> String {
        let host = Host {
            data: Path::new("/var/lib/holdfast"),
            socket: Path::new("/run/holdfast/holdfast.sock"),
            certificates: Path::new("/etc/holdfast"),
            devices,
            mtu,
            benchmark: None,
        };
        // On an emulated CPU, logging each delay would cause further delays.
        self.configuration(testbed, number, &host) + "\n[log]\nlevel = \"warn\"\n"
    }

    /// Writes the contents of a virtual machine's `/etc/holdfast` to `dir`.
    ///
    /// # Errors
    /// Fails if the directory cannot be written.
    pub(crate) fn configure_machine(
        &self,
        testbed: &Testbed,
        number: u8,
        devices: [&str; 2],
        dir: &Path,
    ) -> Result<(), TestbedError> {
        let write = |e| TestbedError::file("prepare", dir, e);
        fs::create_dir_all(dir).map_err(write)?;
        let text = self.machine_configuration(testbed, number, devices, None);
        fs::write(dir.join("holdfast.toml"), text).map_err(write)?;
        for name in
            ["ca.pem".to_owned(), format!("member-{number}.pem"), format!("member-{number}.key")]
        {
            fs::copy(self.dir.join(&name), dir.join(&name)).map_err(write)?;
        }
        Ok(())
    }

    pub(super) fn configuration(&self, testbed: &Testbed, number: u8, host: &Host<'_>) -> String {
        let (data, socket) = (host.data.display(), host.socket.display());
        let (shared, [outside, inside]) = (host.certificates.display(), host.devices);
        let mtu = host.mtu.map(|mtu| format!("mtu = {mtu}\n")).unwrap_or_default();
        let profile = self.options.profile.name();
        let settings = &self.options.connection_settings;
        let role = self.role(number);
        let mut text = format!(
            "[member]
id = {number}
role = \"{role}\"
data_dir = \"{data}\"
socket = \"{socket}\"

[cluster]
timing = \"{profile}\"
ca = \"{shared}/ca.pem\"
certificate = \"{shared}/member-{number}.pem\"
key = \"{shared}/member-{number}.key\"
"
        );
        for member in (1..).take(testbed.topology.members.len()) {
            let (address, role) = (management_address(member), self.role(member));
            let _ = write!(
                text,
                "\n[[cluster.member]]\nid = {member}\naddress = \"{address}:{RAFT_PORT}\"\n\
                 role = \"{role}\"\n"
            );
        }
        if self.witnesses.contains(&number) {
            return text;
        }
        let dpdk = match host.benchmark {
            // Busy polling and unfinished checksums are the defaults with a NIC.
            Some(Benchmark { memory_mb, .. }) => format!(
                "memory_mb = {memory_mb}\nidle = \"busy\"\n\n[tunnel]\nfinish_checksums = false"
            ),
            None => "memory_mb = 64\nidle = \"adaptive\"".to_owned(),
        };
        let vlan = host.benchmark.and_then(|it| it.vlan);
        let vlan = vlan.map(|id| format!("vlan = {id}\n")).unwrap_or_default();
        let has_nat_targets = host.benchmark.is_some_and(|it| it.has_nat_targets);
        // NAT delivery cannot serve an IPv6 address.
        let if_v6 = |text: String| if has_nat_targets { String::new() } else { text };
        let service_v6 = if_v6(format!(
            "service = [\"{COMMON}\", \"{SERVICE_V6}\"]\ninside_ipv6 = \"{INSIDE_V6}\"\n"
        ));
        let has_hosts = host.benchmark.is_some_and(|it| it.has_inside_hosts);
        let hosts = if has_hosts { "inside_hosts = true\n" } else { "" };
        let client_v6 = if_v6(format!(", \"{CLIENT_INNER_V6}/128\""));
        let _ = write!(
            text,
            "
[addresses]
common = \"{COMMON}\"
inside = \"{INSIDE}\"
{service_v6}outside_prefix = \"198.51.100.0/24\"
common_ipv6 = \"{COMMON_V6}\"
outside_prefix_ipv6 = \"2001:db8:1::/64\"
inside_prefix = \"192.0.2.0/24\"
{hosts}
[outside]
{vlan}device = \"{outside}\"
{mtu}
[inside]
device = \"{inside}\"
{mtu}
[dpdk]
{dpdk}

[ike]
local_id = \"{GATEWAY_IDENTITY}\"

[[connection]]
name = \"bed\"
remote_id = \"{CLIENT_IDENTITY}\"
psk = \"{PRE_SHARED_KEY}\"
remote_ts = [\"{CLIENT_INNER}/32\"{client_v6}]
{settings}
"
        );
        for (target, name) in (1..).zip(testbed.target_names()) {
            let address = target_address(target);
            let _ = write!(text, "\n[[target]]\nname = \"{name}\"\naddress = \"{address}\"\n");
            if has_nat_targets {
                text.push_str("delivery = \"nat\"\n");
            } else if let Some(delivery) = self.delivery {
                let _ = writeln!(text, "delivery = \"{}\"", delivery.name());
            }
        }
        if let Some((member, name)) = testbed.member_target() {
            let address = member_target_address(member);
            let _ = write!(
                text,
                "\n[[target]]\nname = \"{name}\"\naddress = \"{address}\"\nmember = {member}\n\
                 delivery = \"marked\"\n"
            );
            if member == number {
                let [host, own] = LOCAL_DEVICES;
                let _ = write!(
                    text,
                    "\n[local]\ndevice = \"net_af_packet2,iface={own}\"\ninterface = \"{host}\"\n"
                );
            }
        }
        if self.delivery.is_some() {
            let own = management_address(number);
            let _ = write!(text, "\n[targets]\nlisten = \"{own}:{NOTICE_PORT}\"\n");
        }
        text
    }

    fn role(&self, number: u8) -> &'static str {
        if self.witnesses.contains(&number) { "witness" } else { "full" }
    }
}
