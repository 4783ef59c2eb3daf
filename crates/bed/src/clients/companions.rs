//! Clients of other kinds beside the bed's own, which is an office with a pre-shared key: a phone whose user logs in, and
//! a laptop with a certificate. They share a cluster and its wires, and each has a host, an address and a download of its
//! own.

use super::certificates::Certificates;
use super::profiles::{PROFILES, Profile, Way};
use super::settings::{self, SERVICE, of_client, of_daemon};
use crate::bed::{Bed, CapturedWires};
use crate::capture::{Capture, CaptureFile, Direction};
use crate::error::BedError;
use crate::fetch::{Download, DownloadLog};
use crate::guest::Place;
use crate::member::Cluster;
use crate::namespace::Namespace;
use crate::peer::{StrongSwan, prepare_folder};
use crate::peers::outer;
use crate::topology::{COMMON, HTTP_PORT};
use crate::wire::{Sender, Tap, tcp_resets};
use std::net::{Ipv4Addr, SocketAddrV4};

/// What the bed's own client is called among them.
pub(crate) const OFFICE: &str = "office, pre-shared key";
/// Who they are: one word, what they are called, the client they stand in for, and how it proves who it is.
const KINDS: [(&str, &str, &str, Way); 2] = [
    ("phone", "phone, username and password", "apple", Way::Password),
    ("laptop", "laptop, certificate", "windows", Way::Certificate),
];
/// Packets of interest on a tunnel device.
const RESETS_ONLY: &str = "tcp[tcpflags] & tcp-rst != 0";

/// What the members have to know of them, before they start.
#[derive(Debug)]
pub(crate) struct Invitation {
    certificates: Certificates,
}

impl Invitation {
    /// Makes the certificates of both ends, and has the targets serve an address that phones reach.
    pub(crate) fn write(bed: &Bed) -> Result<Self, BedError> {
        settings::serve(bed)?;
        let places: Vec<Place> =
            (2..).take(KINDS.len()).map(|n| Place::Outside(outer(n))).collect();
        let certificates = Certificates::make(bed.folder("certificates"), &places)?;
        Ok(Self { certificates })
    }

    /// The members' connections for them, to stand behind the bed's own.
    pub(crate) fn connections(&self) -> String {
        settings::of_members(&self.certificates, outer(2))
    }

    /// Tells the members, which do not run yet, the rest.
    pub(crate) fn hand_in(&self, cluster: &Cluster) -> Result<(), BedError> {
        cluster.change_settings(|text| settings::for_clients(text, &[COMMON, SERVICE]))
    }
}

/// A client of another kind.
#[derive(Debug)]
struct Companion {
    called: &'static str,
    outside: Capture,
    tunnel: Option<Capture>,
    download: Option<Download>,
    // Order matters: what runs ends before the namespace it runs in.
    swan: StrongSwan,
    host: Namespace,
}

/// All of them.
#[derive(Debug, Default)]
pub(crate) struct Companions {
    all: Vec<Companion>,
}

/// What one of them saw.
#[derive(Debug)]
pub(crate) struct Seen {
    /// What it is called.
    pub(crate) called: &'static str,
    /// Its download.
    pub(crate) download: DownloadLog,
    /// TCP resets on its tunnel device.
    pub(crate) tcp_resets: u64,
}

impl Companions {
    /// Connects their hosts to the outside wire and starts their daemons. None dials yet.
    pub(crate) fn join(bed: &Bed, invitation: &Invitation) -> Result<Self, BedError> {
        let join =
            |(number, (name, called, profile, way)): (u8, (&str, &'static str, &str, Way))| {
                let unknown =
                    || BedError::Answer { program: "bed".to_owned(), detail: profile.to_owned() };
                let profile = PROFILES.iter().find(|it| it.name == profile).ok_or_else(unknown)?;
                let mac = [0x02, 0x68, 0x66, 0x02, number, 0x01];
                let host = bed.topology.join_outside(name, outer(number), mac)?;
                let file = bed.memory_path(&format!("{name}-out.pcap"));
                let end = format!("{name}-out");
                let outside = Capture::start(&bed.topology.wires, &end, Direction::In, "", &file)?;
                let swan = start(bed, &host, (name, outer(number)), (profile, way), invitation)?;
                Ok(Companion { called, outside, tunnel: None, download: None, swan, host })
            };
        let all = (2..).zip(KINDS).map(join).collect::<Result<_, BedError>>()?;
        Ok(Self { all })
    }

    /// Has each of them dial.
    pub(crate) fn connect(&mut self, bed: &Bed) -> Result<(), BedError> {
        for it in &mut self.all {
            it.swan.initiate()?;
            let file = bed.memory_path(&format!("{}-tunnel.pcap", it.host.name()));
            it.tunnel =
                Some(Capture::start(&it.host, "ipsec0", Direction::Both, RESETS_ONLY, &file)?);
        }
        Ok(())
    }

    /// What they are called.
    pub(crate) fn called(&self) -> impl Iterator<Item = &'static str> {
        self.all.iter().map(|it| it.called)
    }

    /// Has each of them load the large file.
    pub(crate) fn start_downloads(&mut self) -> Result<(), BedError> {
        for it in &mut self.all {
            it.download =
                Some(Download::start_at(&it.host, SocketAddrV4::new(SERVICE, HTTP_PORT))?);
        }
        Ok(())
    }

    /// Whether all downloads have ended, well or not.
    pub(crate) fn are_done(&self) -> bool {
        self.all.iter().all(|it| it.download.as_ref().is_none_or(Download::is_done))
    }

    /// Ends them. What their links carried is added to `wires`.
    pub(crate) fn finish(self, wires: &mut CapturedWires) -> Result<Vec<Seen>, BedError> {
        let finish = |it: Companion| {
            let download = it.download.map(Download::finish).transpose()?.unwrap_or_default();
            let tunnel: Option<CaptureFile> = it.tunnel.map(Capture::finish).transpose()?;
            let tcp_resets = tunnel.as_ref().map_or(Ok(0), tcp_resets)?;
            wires.outside.push(Tap { sender: Sender::Client, file: it.outside.finish()? });
            Ok(Seen { called: it.called, download, tcp_resets })
        };
        self.all.into_iter().map(finish).collect()
    }
}

/// Starts the daemon that plays a client.
fn start(
    bed: &Bed,
    host: &Namespace,
    (name, address): (&str, Ipv4Addr),
    (profile, way): (&Profile, Way),
    invitation: &Invitation,
) -> Result<StrongSwan, BedError> {
    let folder = bed.folder(name);
    prepare_folder(&folder)?;
    let certificates = &invitation.certificates;
    certificates.hand_over(&folder.join("swanctl"), profile.other_authorities)?;
    let settings = of_client(profile, way, Place::Outside(address), certificates);
    StrongSwan::start_with(host, &folder, &settings, &of_daemon(profile.daemon, &folder))
}
