//! Cluster bootstrap: generates the files that a new cluster's members, targets and peers need.
//!
//! ```text
//!   Plan --> lab/m1/ m2/ m3/    holdfast.toml, certificates and keys, for /etc/holdfast
//!            lab/peers/road/    the peer's configuration for one connection
//!            lab/targets.sh     the script that configures a host as a target
//!            lab/authority/     the CA for adding members; keep it in a safe place
//! ```
//!
//! When a lost cluster is replaced, only the members' files and the CA are generated, because peers
//! and targets are already configured.
//!
//! This module does not validate the plan itself. Each member's file is loaded with [`Config`]
//! before the directory is published.
//!
//! The directory is created completely or not at all, and nothing is overwritten. Only the owner
//! can read the files. Each member's key is in exactly one directory, and so is the CA key unless
//! the plan puts it on the members.

mod member;
mod peer;
mod remote_access;
#[cfg(test)]
mod tests;
pub(crate) mod unit;

pub use super::backup::Backup;
pub(super) use member::configuration;
pub use remote_access::RemoteAccess;
pub(super) use remote_access::{CERTIFICATE_FILE, PRIVATE_KEY_FILE};

use crate::common::pki::{self, PkiError, write_private};
use crate::config::{Config, ConfigError, Prefix, Problem, Problems};
use holdfast_dpdk_types::Device;
use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use zeroize::Zeroizing;

/// The names of the other files and directories that `holdfast cluster new` creates beside the
/// members' directories. They cannot be used as member names.
pub const RESERVED: [&str; 3] = ["authority", "peers", "targets.sh"];

/// The number of characters in a generated pre-shared key. Each comes from an alphabet of 32
/// unambiguous characters, which gives 260 bits, more than any algorithm uses.
const KEY_LETTERS: usize = 52;
const LETTERS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// The description of a cluster to create. The names in it are also used for files and
/// configuration sections, so they may contain only letters, digits, `.`, `_` and `-`.
#[derive(Debug)]
pub struct Plan {
    /// The cluster's name, used in its certificates and its peers' configuration.
    pub name: String,
    /// The cluster members, in the order of their IDs.
    pub members: Vec<Member>,
    /// The configuration that all members of the new cluster share, either generated or restored.
    pub shared: Shared,
    /// The number of shards, or `None` for a cluster without shards.
    pub shards: Option<u8>,
    /// Whether the full members get the CA's key, so that each of them can invite.
    pub ca_on_members: bool,
}

/// The source of a new cluster's cluster-wide configuration.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a command has only one")]
pub enum Shared {
    /// The cluster is a first installation, so the configuration of peers and targets is generated
    /// too.
    First(Service),
    /// The backup of a lost cluster that is being rebuilt, whose IPsec peers and backend
    /// servers are already configured.
    Restored(Backup),
    /// The remote access gateway that `holdfast init` sets up.
    RemoteAccess(Rc<RemoteAccess>),
}

/// The IP addresses, backend servers and IKE connections of a cluster that is installed for the
/// first time.
#[derive(Debug)]
pub struct Service {
    /// The common address (cluster VIP) that peers connect to.
    pub common: InterfaceAddress,
    /// The next hop to peers outside the common address's subnet.
    pub gateway: Option<Ipv4Addr>,
    /// The cluster's IP address on the inside network, which is the backend servers' next hop to
    /// the peers' inner addresses. It equals `common` if one network serves both sides.
    pub inside: InterfaceAddress,
    /// The targets (backend servers) to configure in the new cluster.
    pub targets: Vec<Target>,
    /// The IKE connections to configure in the new cluster.
    pub connections: Vec<Connection>,
}

impl Service {
    /// Returns whether one network serves both sides. Peers are then translated to the common address.
    #[must_use]
    pub fn is_one_network(&self) -> bool {
        self.inside.address == self.common.address
    }

    /// Returns the outside and the inside addresses of `count` shards. They follow the common
    /// address, and start at the inside address.
    #[must_use]
    pub fn shard_addresses(&self, count: u8) -> [Vec<Ipv4Addr>; 2] {
        [(self.common, 1), (self.inside, 0)].map(|(base, skipped)| {
            (base.address..=Ipv4Addr::BROADCAST).skip(skipped).take(count.into()).collect()
        })
    }
}

/// A member of the new cluster.
#[derive(Debug)]
pub struct Member {
    /// The cluster member ID, starting at 1.
    pub id: u64,
    /// The cluster member's name, which is also the name of the directory generated for it.
    pub name: String,
    /// The address on which the cluster member listens for the other members.
    pub address: SocketAddr,
    /// The member's address on the second management link, if it has one.
    pub second_address: Option<SocketAddr>,
    /// The member's own address on the inside network, which health checks need.
    pub inside_address: Option<Ipv4Addr>,
    /// The devices of the outside and inside ports, one device for both, or `None` for a witness.
    pub ports: Option<Vec<String>>,
    /// The devices of the outside and inside ports of each shard after shard 0.
    pub shard_ports: Vec<[String; 2]>,
}

impl Member {
    /// Returns a member with one cluster link and no further shards.
    #[must_use]
    pub fn new(id: u64, name: &str, address: SocketAddr, ports: Option<Vec<String>>) -> Self {
        let (name, shard_ports) = (name.to_owned(), Vec::new());
        Self { id, name, address, second_address: None, inside_address: None, ports, shard_ports }
    }
}

/// Returns whether `device` names a kernel interface, and not a DPDK device.
pub(super) fn is_interface_name(device: &str) -> bool {
    let is_part = |it: char| it.is_ascii_alphanumeric() || matches!(it, '.' | '_' | '-');
    (1..libc::IFNAMSIZ).contains(&device.len())
        && device.chars().all(is_part)
        && device.parse::<Device>().is_err()
}

/// The start of the name that a further member on a machine has for its directories and its unit.
pub(crate) const INSTANCE_PREFIX: &str = "holdfast-member-";

impl Plan {
    /// Returns the name of the directories and the unit of a member that cannot have the default
    /// ones, such as `holdfast-member-3`. Members with the same IP address share a machine, where
    /// the first one that carries traffic has the defaults.
    #[must_use]
    pub fn instance_of(&self, member: &Member) -> Option<String> {
        let sharing = self.members.iter().filter(|it| it.address.ip() == member.address.ip());
        let first = sharing.min_by_key(|it| (it.ports.is_none(), it.id))?;
        (first.id != member.id).then(|| format!("{INSTANCE_PREFIX}{}", member.id))
    }
}

/// An IPv4 address with its subnet.
#[derive(Debug, Clone, Copy)]
pub struct InterfaceAddress {
    /// The IPv4 address of a network interface, without the prefix length.
    pub address: Ipv4Addr,
    /// The subnet that is directly connected to the network interface.
    pub network: Prefix,
}

/// A target (backend) of the new cluster.
#[derive(Debug)]
pub struct Target {
    /// The backend server's name.
    pub name: String,
    /// The backend server's address on the inside network.
    pub address: Ipv4Addr,
}

/// An IKE connection of the new cluster.
#[derive(Debug)]
pub struct Connection {
    /// The name of an IKE connection in the new cluster's configuration.
    pub name: String,
    /// The IP prefixes that the IPsec peer uses inside the tunnel.
    pub inner: Vec<Prefix>,
    /// The IKE connection's pre-shared key: one line of printable ASCII.
    pub key: Zeroizing<String>,
}

/// An error in creating a cluster's files.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// A file or certificate for the new cluster could not be created. The operator or the system
    /// is at fault.
    #[error(transparent)]
    File(#[from] PkiError),
    /// The configuration generated for a new cluster is invalid, because of the operator's input.
    #[error("{0}")]
    InvalidConfig(String),
}

/// Generates a random pre-shared key that is easy to type and to read aloud.
///
/// # Errors
/// Fails if the system provides no random numbers.
pub fn generate_psk() -> Result<Zeroizing<String>, BootstrapError> {
    let mut bytes = Zeroizing::new([0; KEY_LETTERS]);
    getrandom::fill(&mut *bytes)
        .map_err(|error| file(Path::new("/dev/urandom"))(io::Error::other(error)))?;
    let letter = |byte: &u8| char::from(LETTERS[usize::from(byte % 32)]);
    Ok(Zeroizing::new(bytes.iter().map(letter).collect()))
}

/// Creates `directory` with all files for `plan`, and returns any warnings about the configuration.
///
/// # Errors
/// Fails if `directory` exists and is not empty, if the configuration is invalid, or if a file
/// cannot be created.
pub fn write(plan: &Plan, directory: &Path) -> Result<Vec<String>, BootstrapError> {
    let draft = Draft::beside(directory)?;
    let ca = draft.path.join("authority");
    let ids: Vec<u64> = plan.members.iter().map(|member| member.id).collect();
    pki::init(&ca, &plan.name, &ids)?;
    for member in &plan.members {
        write_member_files(plan, member, &draft.path, &ca)?;
    }
    if let Shared::First(service) = &plan.shared {
        write_peer_and_target_files(&plan.name, service, &draft.path)?;
    }
    let warnings = validate_member_files(plan, &draft.path)?;
    // The rename replaces an existing directory only if it is empty.
    fs::rename(&draft.path, directory).map_err(file(directory))?;
    Ok(warnings)
}

/// Writes the configuration files that a new cluster's IPsec peers and backend servers need.
fn write_peer_and_target_files(
    cluster: &str,
    service: &Service,
    draft: &Path,
) -> Result<(), BootstrapError> {
    let peers = new_folder(draft.join("peers"))?;
    for connection in &service.connections {
        let peer = new_folder(peers.join(&connection.name))?;
        let text = peer::swanctl(cluster, service, connection);
        write_private(&peer.join("swanctl.conf"), text.as_bytes())?;
    }
    if service.targets.is_empty() {
        return Ok(());
    }
    let targets = peer::targets(cluster, service);
    Ok(write_private(&draft.join("targets.sh"), targets.as_bytes())?)
}

/// Writes the configuration and certificates of a new cluster's `member` to its directory. A copy
/// of its certificate stays in the CA's directory, to record that the ID is taken.
fn write_member_files(
    plan: &Plan,
    member: &Member,
    draft: &Path,
    ca: &Path,
) -> Result<(), BootstrapError> {
    let directory = new_folder(draft.join(&member.name))?;
    let own = format!("member-{}", member.id);
    let ca_key = (plan.ca_on_members && member.ports.is_some()).then(|| "ca.key".to_owned());
    for name in ["ca.pem".to_owned(), format!("{own}.pem")].into_iter().chain(ca_key) {
        let copy = directory.join(&name);
        fs::copy(ca.join(&name), &copy).map_err(file(&copy))?;
    }
    let key = directory.join(format!("{own}.key"));
    fs::rename(ca.join(format!("{own}.key")), &key).map_err(file(&key))?;
    let text = configuration(plan, member);
    write_private(&directory.join("holdfast.toml"), text.as_bytes())?;
    if let Some(instance) = plan.instance_of(member) {
        for shard in 0..plan.shards.unwrap_or(1) {
            let file = directory.join(format!("{}.service", unit::name(&instance, shard)));
            write_private(&file, unit::text(&instance, shard).as_bytes())?;
        }
    }
    let backup = match &plan.shared {
        Shared::Restored(backup) => Some(backup),
        Shared::RemoteAccess(gateway) => gateway.restored.as_ref(),
        Shared::First(_) => None,
    };
    if let Some(backup) = backup.filter(|_| member.ports.is_some()) {
        backup.write_files(&directory).map_err(file(&directory))?;
    } else if let Shared::RemoteAccess(gateway) = &plan.shared {
        for (name, content) in gateway.files() {
            write_private(&directory.join(name), content.as_bytes())?;
        }
    }
    let Shared::First(service) = &plan.shared else { return Ok(()) };
    for connection in service.connections.iter().filter(|_| member.ports.is_some()) {
        let line = Zeroizing::new(format!("{}\n", *connection.key));
        write_private(&directory.join(format!("{}.psk", connection.name)), line.as_bytes())?;
    }
    Ok(())
}

/// Loads every cluster member's generated configuration file as the daemon will, and returns the
/// warnings.
fn validate_member_files(plan: &Plan, draft: &Path) -> Result<Vec<String>, BootstrapError> {
    let mut warnings = Vec::new();
    let describe = |member: &Member, problems: Vec<&Problem>| -> Vec<String> {
        // Remove the temporary directory from paths, because it no longer exists when the message
        // is read.
        let directory = format!("{}/", draft.display());
        let lines = Problems::describe_by_entry(&configuration(plan, member), problems);
        lines.iter().map(|it| it.replace(&directory, "")).collect()
    };
    let count = plan.shards.unwrap_or(1);
    for (member, shard) in plan.members.iter().flat_map(|it| (0..count).map(move |n| (it, n))) {
        match Config::load_shard(&draft.join(&member.name).join("holdfast.toml"), shard) {
            Ok(config) if config.shard_count() != count => {
                let count = config.shard_count();
                return Err(BootstrapError::InvalidConfig(format!(
                    "the restored configuration needs --shards {count}"
                )));
            }
            // All members have the same warnings, except witnesses.
            Ok(config) if warnings.is_empty() => {
                warnings = describe(member, config.warnings.iter().map(|it| &it.problem).collect());
                warnings.extend(config.shard_notes());
            }
            Ok(_) => {}
            Err(ConfigError::Invalid { problems, .. }) => {
                let lines = describe(member, problems.iter().collect());
                return Err(BootstrapError::InvalidConfig(lines.join("\n")));
            }
            Err(ConfigError::Unreadable { path, source }) => return Err(file(&path)(source)),
        }
    }
    Ok(warnings)
}

/// The temporary directory in which a new cluster's files are assembled. It is removed on drop,
/// unless it has been renamed.
struct Draft {
    path: PathBuf,
}

impl Draft {
    /// Creates the temporary directory next to `directory`, because a rename works only within one
    /// file system.
    fn beside(directory: &Path) -> Result<Self, BootstrapError> {
        let mut name = OsString::from(".");
        name.push(directory.file_name().unwrap_or_default());
        name.push(".new");
        Ok(Self { path: new_folder(directory.with_file_name(name))? })
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _moved = fs::remove_dir_all(&self.path);
    }
}

fn new_folder(path: PathBuf) -> Result<PathBuf, BootstrapError> {
    DirBuilder::new().mode(0o700).create(&path).map_err(file(&path))?;
    Ok(path)
}

fn file(path: &Path) -> impl FnOnce(io::Error) -> BootstrapError {
    let path = path.to_owned();
    |source| BootstrapError::File(PkiError::File { path, source })
}
