//! Reads a saved cluster: its members' files, and the record of what its release reported and sent.

use crate::esp::Key;
use holdfast::common::store::Store;
use holdfast_cluster::{Incarnation, MemberId, State};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use holdfast_replica::{Config, Output, Recovered, Replica, Timing};
use serde::{Deserialize, Deserializer};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/saved_clusters/golden");

/// A cluster in `golden/`, with the content of its `record.json`.
#[derive(Debug, Deserialize)]
pub(crate) struct SavedCluster {
    #[serde(skip)]
    pub(crate) name: String,
    pub(crate) members: Vec<SavedMember>,
    /// The member whose log ends with entries that were never committed.
    pub(crate) uncommitted_at: Option<u8>,
    /// The password of each user.
    pub(crate) passwords: BTreeMap<String, String>,
    /// The Child SAs that the peer had at the end.
    pub(crate) child_sas: Vec<SavedSa>,
    /// The peer's ESP packets whose content reached the target.
    pub(crate) delivered: Vec<Hex>,
    /// The ESP packets and encrypted IKE messages that the gateway sent.
    pub(crate) sent: Vec<Hex>,
    /// The words of the kept memory that are not 0, by position, in hexadecimal.
    pub(crate) memory: Option<BTreeMap<u64, String>>,
}

/// A member, and its last answer to `holdfast cluster status`.
#[derive(Debug, Deserialize)]
pub(crate) struct SavedMember {
    pub(crate) id: u8,
    role: String,
    pub(crate) applied_index: u64,
    pub(crate) level: u32,
    pub(crate) state_hash: String,
}

/// A Child SA, from the gateway's point of view.
#[derive(Debug, Deserialize)]
pub(crate) struct SavedSa {
    pub(crate) inbound_spi: Hex,
    pub(crate) outbound_spi: Hex,
    /// The peer's address in the tunnel.
    pub(crate) inner: Ipv4Addr,
}

/// Bytes that the record has in hexadecimal.
#[derive(Debug)]
pub(crate) struct Hex(pub(crate) Vec<u8>);

impl<'de> Deserialize<'de> for Hex {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        hex::decode(String::deserialize(deserializer)?).map(Self).map_err(serde::de::Error::custom)
    }
}

impl SavedMember {
    pub(crate) fn is_witness(&self) -> bool {
        self.role == "witness"
    }
}

impl SavedSa {
    /// Returns the inbound and the outbound key that `state` has for this SA.
    pub(crate) fn keys(&self, state: &State) -> (Key, Key) {
        let spi = u32::from_be_bytes(self.inbound_spi.0[..].try_into().expect("four bytes"));
        let child = state.child(Spi::new(spi).expect("an SPI")).expect("the state has the SA");
        (Key::of(&child.parameters.inbound_key), Key::of(&child.parameters.outbound_key))
    }
}

/// Returns the ESP packets that have this SPI.
pub(crate) fn packets_of<'a>(packets: &'a [Hex], spi: &Hex) -> Vec<&'a [u8]> {
    packets.iter().map(|it| &it.0[..]).filter(|it| it.starts_with(&spi.0)).collect()
}

impl SavedCluster {
    pub(crate) fn all() -> Vec<Self> {
        let entries = fs::read_dir(GOLDEN).expect("the saved clusters");
        let names = entries.map(|it| it.expect("an entry").file_name());
        names.map(|name| Self::named(&name.to_string_lossy())).collect()
    }

    pub(crate) fn named(name: &str) -> Self {
        let record = fs::read(Path::new(GOLDEN).join(name).join("record.json")).expect("a record");
        Self { name: name.to_owned(), ..serde_json::from_slice(&record).expect("a valid record") }
    }

    pub(crate) fn path(&self, part: &str) -> PathBuf {
        Path::new(GOLDEN).join(&self.name).join(part)
    }

    /// Opens a copy of a member's data directory as the daemon does, and returns its log.
    pub(crate) fn log_of(&self, member: &SavedMember) -> Recovered {
        let temporary = tempfile::tempdir().expect("a directory");
        let copy = temporary.path().join("data");
        copy_private(&self.path(&format!("m{}/data", member.id)), &copy);
        let owner = fs::read_to_string(copy.join("member")).expect("the member's name");
        Store::open(&copy, owner.trim_end()).expect("the directory opens").recovered
    }

    /// Returns a replica that has applied a member's log as far as its release had.
    pub(crate) fn replay(&self, member: &SavedMember) -> Replica {
        let mut log = self.log_of(member);
        // A member need not store the commit index before it applies an entry.
        assert!(log.hard_state.commit <= member.applied_index, "{}: {member:?}", self.name);
        log.hard_state.commit = member.applied_index;
        let voters = self.members.iter().map(|it| MemberId(it.id.into())).collect();
        let unused = Incarnation(u64::from(u32::MAX));
        let config = Config::new(MemberId(member.id.into()), voters, Timing::DEFAULT, unused);
        let mut replica = Replica::new(config, log, Nanos::ZERO).expect("the replica starts");
        while let Some(output) = replica.poll_output() {
            assert!(!matches!(output, Output::Halted(_)), "{}: {output:?}", self.name);
        }
        replica
    }
}

/// Copies a directory with the modes that the daemon requires, which Git does not keep.
pub(crate) fn copy_private(from: &Path, to: &Path) {
    DirBuilder::new().recursive(true).mode(0o700).create(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a saved directory") {
        let name = entry.expect("an entry").file_name();
        let (from, to) = (from.join(&name), to.join(&name));
        if from.is_dir() {
            copy_private(&from, &to);
        } else {
            fs::copy(from, &to).expect("a copy");
            fs::set_permissions(to, Permissions::from_mode(0o600)).expect("a mode");
        }
    }
}
