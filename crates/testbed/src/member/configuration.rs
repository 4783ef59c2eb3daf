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
}

impl Cluster {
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
        let _ = write!(
            text,
            "
[addresses]
common = \"{COMMON}\"
inside = \"{INSIDE}\"
service = [\"{COMMON}\", \"{SERVICE_V6}\"]
inside_ipv6 = \"{INSIDE_V6}\"
outside_prefix = \"198.51.100.0/24\"
common_ipv6 = \"{COMMON_V6}\"
outside_prefix_ipv6 = \"2001:db8:1::/64\"
inside_prefix = \"192.0.2.0/24\"

[outside]
device = \"{outside}\"
{mtu}
[inside]
device = \"{inside}\"
{mtu}
[dpdk]
memory_mb = 64
idle = \"adaptive\"

[ike]
local_id = \"{GATEWAY_IDENTITY}\"

[[connection]]
name = \"bed\"
remote_id = \"{CLIENT_IDENTITY}\"
psk = \"{PRE_SHARED_KEY}\"
remote_ts = [\"{CLIENT_INNER}/32\", \"{CLIENT_INNER_V6}/128\"]
{settings}
"
        );
        for (target, name) in (1..).zip(testbed.target_names()) {
            let address = target_address(target);
            let _ = write!(text, "\n[[target]]\nname = \"{name}\"\naddress = \"{address}\"\n");
            if let Some(delivery) = self.delivery {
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
