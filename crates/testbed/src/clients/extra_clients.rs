//! Additional clients for the demo: a phone that logs in with a password, and a laptop with a
//! certificate. The testbed's default client is an office with a pre-shared key. All clients share
//! one cluster and network, and each has its own host, address and download.

use super::certificates::Certificates;
use super::profiles::{AuthMethod, PROFILES, Profile};
use super::settings::{self, SERVICE, charon_config, client_config};
use crate::capture::{Capture, CaptureFile, Direction};
use crate::error::TestbedError;
use crate::fetch::{Download, DownloadLog};
use crate::guest::Location;
use crate::member::Cluster;
use crate::namespace::Namespace;
use crate::peer::{StrongSwan, create_swanctl_dirs};
use crate::peers::outer;
use crate::testbed::{FinishedCaptures, Testbed};
use crate::topology::{COMMON, HTTP_PORT};
use crate::wire::{Sender, Tap, tcp_resets};
use std::net::{Ipv4Addr, SocketAddrV4};

/// The display name of the testbed's default client.
pub(crate) const OFFICE: &str = "office, pre-shared key";
/// The demo's additional VPN clients: short name, display name, emulated profile and authentication
/// method.
const KINDS: [(&str, &str, &str, AuthMethod); 2] = [
    ("phone", "phone, username and password", "apple", AuthMethod::Password),
    ("laptop", "laptop, certificate", "windows", AuthMethod::Certificate),
];
/// The capture filter for TCP resets on a tunnel device.
const RESETS_ONLY: &str = "tcp[tcpflags] & tcp-rst != 0";

/// The configuration that the members need for the demo's additional VPN clients before they start.
#[derive(Debug)]
pub(crate) struct ExtraClientConfig {
    certificates: Certificates,
}

impl ExtraClientConfig {
    /// Creates the certificates for the gateway and the demo's additional VPN clients, and gives
    /// the targets a service address that phones can reach through the tunnel.
    pub(crate) fn write(testbed: &Testbed) -> Result<Self, TestbedError> {
        settings::serve(testbed)?;
        let locations: Vec<Location> =
            (2..).take(KINDS.len()).map(|n| Location::Outside(outer(n))).collect();
        let certificates = Certificates::create(testbed.dir("certificates"), &locations)?;
        Ok(Self { certificates })
    }

    /// Returns the members' `[[connection]]` tables for the demo's additional VPN clients, to be
    /// appended to the table for the testbed's default client.
    pub(crate) fn connections(&self) -> String {
        settings::member_config(&self.certificates, outer(2))
    }

    /// Adds the service address and gateway identity to the members' configuration. Call this
    /// before the members start.
    pub(crate) fn apply(&self, cluster: &Cluster) -> Result<(), TestbedError> {
        cluster.change_settings(|text| settings::for_clients(text, &[COMMON, SERVICE]))
    }
}

/// One of the demo's additional VPN clients, with its own host.
#[derive(Debug)]
struct ExtraClient {
    display_name: &'static str,
    outside: Capture,
    tunnel: Option<Capture>,
    download: Option<Download>,
    // Drop order matters: processes must stop before their namespace is removed.
    swan: StrongSwan,
    host: Namespace,
}

/// The demo's additional VPN clients: a phone with a password and a laptop with a certificate.
#[derive(Debug, Default)]
pub(crate) struct ExtraClients {
    all: Vec<ExtraClient>,
}

/// The download and the TCP resets that one of the demo's additional clients recorded.
#[derive(Debug)]
pub(crate) struct Observations {
    /// The name under which the demo shows an additional VPN client.
    pub(crate) display_name: &'static str,
    /// The record of the HTTP download of one of the demo's additional VPN clients.
    pub(crate) download: DownloadLog,
    /// The number of TCP resets that were seen on the VPN client's tunnel device.
    pub(crate) tcp_resets: u64,
}

impl ExtraClients {
    /// Attaches the clients' hosts to the outside network and starts their daemons, without
    /// initiating tunnels.
    pub(crate) fn join(
        testbed: &Testbed,
        extra_config: &ExtraClientConfig,
    ) -> Result<Self, TestbedError> {
        let join = |(number, (name, display_name, profile, way)): (
            u8,
            (&str, &'static str, &str, AuthMethod),
        )| {
            let unknown = || TestbedError::Answer {
                program: "testbed".to_owned(),
                detail: profile.to_owned(),
            };
            let profile = PROFILES.iter().find(|it| it.name == profile).ok_or_else(unknown)?;
            let mac = [0x02, 0x68, 0x66, 0x02, number, 0x01];
            let host = testbed.topology.join_outside(name, outer(number), mac)?;
            let file = testbed.memory_path(&format!("{name}-out.pcap"));
            let end = format!("{name}-out");
            let outside =
                Capture::start(&testbed.topology.bridges, &end, Direction::In, "", &file)?;
            let swan = start(testbed, &host, name, outer(number), profile, way, extra_config)?;
            Ok(ExtraClient { display_name, outside, tunnel: None, download: None, swan, host })
        };
        let all = (2..).zip(KINDS).map(join).collect::<Result<_, TestbedError>>()?;
        Ok(Self { all })
    }

    /// Initiates the tunnel of each of the demo's additional VPN clients.
    pub(crate) fn connect(&mut self, testbed: &Testbed) -> Result<(), TestbedError> {
        for it in &mut self.all {
            it.swan.initiate()?;
            let file = testbed.memory_path(&format!("{}-tunnel.pcap", it.host.name()));
            it.tunnel =
                Some(Capture::start(&it.host, "ipsec0", Direction::Both, RESETS_ONLY, &file)?);
        }
        Ok(())
    }

    /// Returns the names under which the demo shows its additional VPN clients.
    pub(crate) fn display_names(&self) -> impl Iterator<Item = &'static str> {
        self.all.iter().map(|it| it.display_name)
    }

    /// Starts an HTTP download of the large test file on each of the demo's additional VPN clients.
    pub(crate) fn start_downloads(&mut self) -> Result<(), TestbedError> {
        for it in &mut self.all {
            it.download =
                Some(Download::start_at(&it.host, SocketAddrV4::new(SERVICE, HTTP_PORT))?);
        }
        Ok(())
    }

    /// Returns whether all downloads have ended, successfully or not.
    pub(crate) fn are_done(&self) -> bool {
        self.all.iter().all(|it| it.download.as_ref().is_none_or(Download::is_done))
    }

    /// Stops the demo's additional VPN clients and adds the packet captures of their links to
    /// `wires`.
    pub(crate) fn finish(
        self,
        wires: &mut FinishedCaptures,
    ) -> Result<Vec<Observations>, TestbedError> {
        let finish = |it: ExtraClient| {
            let download = it.download.map(Download::finish).transpose()?.unwrap_or_default();
            let tunnel: Option<CaptureFile> = it.tunnel.map(Capture::finish).transpose()?;
            let tcp_resets = tunnel.as_ref().map_or(Ok(0), tcp_resets)?;
            wires.outside.push(Tap { sender: Sender::Client, file: it.outside.finish()? });
            Ok(Observations { display_name: it.display_name, download, tcp_resets })
        };
        self.all.into_iter().map(finish).collect()
    }
}

/// Starts the strongSwan daemon that emulates a client.
fn start(
    testbed: &Testbed,
    host: &Namespace,
    name: &str,
    address: Ipv4Addr,
    profile: &Profile,
    auth_method: AuthMethod,
    extra_config: &ExtraClientConfig,
) -> Result<StrongSwan, TestbedError> {
    let dir = testbed.dir(name);
    create_swanctl_dirs(&dir)?;
    let certificates = &extra_config.certificates;
    certificates.install(&dir.join("swanctl"), profile.unrelated_cas)?;
    let settings = client_config(profile, auth_method, Location::Outside(address), certificates);
    StrongSwan::start_with(host, &dir, &settings, &charon_config(profile.daemon, &dir))
}
