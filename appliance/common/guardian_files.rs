//! The two files, next to the control socket, through which the daemon informs its guardian (crash
//! monitor).
//!
//! ```text
//!   daemon  --SOCKET.life---->  guardian   the threads' locks (`life_locks`); new for each start
//!           --SOCKET.charge-->             JSON: process number, lock count, members to notify
//! ```
//!
//! Files let a guardian that starts late or restarts find what it needs. A connection would not do:
//! its end does not prove a crash, and both sides would have to reconnect.

use crate::common::durable::{self, Survives};
use crate::common::handover::User;
use crate::common::life_locks::LifeLocks;
use crate::common::log;
use crate::common::vm_rollback::KernelLog;
use crate::config::files::{STATE_BYTES_MAX, read_plain};
use crate::config::opener;
use rustix::fs::{XattrFlags, setxattr};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The daemon process that the crash monitor watches, and the members to notify if it dies. Fields
/// may only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WatchInfo {
    /// The ID of the cluster member whose daemon the crash monitor watches.
    pub(crate) member: u64,
    /// The shard of the watched daemon.
    #[serde(default, skip_serializing_if = "crate::common::journal::is_first_shard")]
    pub(crate) shard: u8,
    /// The random number that identifies this run of the daemon, in hexadecimal because not every
    /// JSON parser supports 64-bit integers.
    pub(crate) process: String,
    /// The number of daemon threads that each hold a robust mutex until they die. The crash monitor
    /// waits on these mutexes to detect a crash.
    pub(crate) locks: u32,
    /// The files with which the guardian (crash monitor) authenticates to the other members.
    pub(crate) proof: CredentialPaths,
    /// The addresses of the members that support crash reports, by member ID.
    pub(crate) others: BTreeMap<u64, Vec<SocketAddr>>,
    /// The sequence number of the first kernel log record after the process started, if the daemon
    /// could read the log.
    #[serde(default)]
    pub(crate) kernel_log_from: Option<u64>,
}

/// The paths of the member's TLS credentials that the crash monitor uses, all in PEM format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialPaths {
    /// The path of the cluster's CA certificate file.
    pub ca: PathBuf,
    /// The path of the file with the member's TLS certificate.
    pub certificate: PathBuf,
    /// The path of the file with the member's TLS private key.
    pub key: PathBuf,
}

impl WatchInfo {
    /// Reads the information for the crash monitor that the daemon with this control socket has
    /// written.
    pub(crate) fn read(socket: &Path) -> io::Result<Self> {
        let text = read_plain(&sibling_path(socket, "charge"), STATE_BYTES_MAX)?;
        serde_json::from_slice(&text).map_err(io::Error::from)
    }

    /// Returns the random number that identifies this run of the daemon.
    pub(crate) fn process_number(&self) -> Option<u64> {
        u64::from_str_radix(&self.process, 16).ok()
    }
}

/// Lets the packaged guardian's user read and write a file or socket of the daemon, as its owner
/// and its group may. This takes an ACL, because the control socket's group is the operator's choice.
pub(crate) fn admit_guardian(path: &Path) {
    static GUARDIAN: LazyLock<Option<User>> =
        LazyLock::new(|| opener::socket().and_then(|_| User::named("holdfast-guardian").ok()));
    let Some(guardian) = *GUARDIAN else { return };
    // The format of linux/posix_acl_xattr.h: a version, then each entry's tag, access and ID.
    let [owner, user, group, mask, others] = [0x01_u32, 0x02, 0x04, 0x10, 0x20];
    let (version, rw) = (2, 0o6 << 16);
    let entries = [owner | rw, user | rw, group | rw, mask | rw, others];
    let words = [version].into_iter().chain(entries.into_iter().flat_map(|it| [it, guardian.uid]));
    let acl: Vec<u8> = words.flat_map(u32::to_le_bytes).collect();
    if let Err(error) = setxattr(path, "system.posix_acl_access", &acl, XattrFlags::empty()) {
        log::warn!(%error, "cannot give the guardian access to {}; put `member.socket` on a file system with ACLs", path.display());
    }
}

/// Returns the path of the lock file of the daemon with this control socket.
pub(crate) fn lock_file_path(socket: &Path) -> PathBuf {
    sibling_path(socket, "life")
}

/// Returns the path of the file next to the control socket whose name ends in `.kind`.
pub(super) fn sibling_path(socket: &Path, kind: &str) -> PathBuf {
    let mut path = OsString::from(socket);
    path.push(".");
    path.push(kind);
    path.into()
}

/// The daemon's side of crash monitoring: the mutexes whose release shows the crash monitor process
/// that the daemon's threads have died, and the information last written for that monitor.
#[derive(Debug)]
pub struct GuardianHandle {
    locks: &'static LifeLocks,
    socket: PathBuf,
    /// The number of daemon threads that must each hold their crash detection mutex before the
    /// guardian (crash monitor) is told to watch the process.
    threads: u32,
    written: WatchInfo,
}

impl GuardianHandle {
    /// Creates the locks through which the crash monitor detects a crash of this daemon, and takes
    /// the calling thread's lock. `process` is the random number that identifies this run of the
    /// daemon.
    ///
    /// # Errors
    /// Returns any I/O error. The daemon can run without a guardian; a crash is then detected by
    /// missing heartbeats.
    pub fn new(
        socket: &Path,
        member: u64,
        shard: u8,
        process: u64,
        proof: CredentialPaths,
    ) -> io::Result<Self> {
        // An existing file belongs to an earlier process.
        let _none = fs::remove_file(sibling_path(socket, "charge"));
        let locks = LifeLocks::create(&lock_file_path(socket), process)?;
        admit_guardian(&lock_file_path(socket));
        locks.hold()?;
        let process = format!("{process:x}");
        let kernel_log_from = KernelLog::open(None).ok().map(|log| log.position());
        let info =
            WatchInfo { member, shard, process, proof, kernel_log_from, ..WatchInfo::default() };
        Ok(Self { locks, socket: socket.to_owned(), threads: 1, written: info })
    }

    /// Returns the set of robust mutexes of which each daemon thread that sends packets must lock
    /// one for life. When the kernel has released them all, the crash monitor knows that the daemon
    /// is dead.
    #[must_use]
    pub const fn locks(&self) -> &'static LifeLocks {
        self.locks
    }

    /// Sets the number of daemon threads, besides the main thread, that can send packets. Each must
    /// hold a robust mutex for life, so that the crash monitor can tell when all of them are dead.
    pub const fn expect_threads(&mut self, others: u32) {
        self.threads = others.saturating_add(1);
    }

    /// Writes the members that the guardian (crash monitor) must notify of a crash, if they have
    /// changed.
    ///
    /// # Errors
    /// Returns any I/O error. Also fails if a thread holds no lock, because released locks would
    /// then not prove that the process is dead.
    pub fn write_members(&mut self, others: BTreeMap<u64, Vec<SocketAddr>>) -> io::Result<()> {
        if self.locks.held() != self.threads {
            return Err(io::Error::other(
                "not every thread of the daemon is registered with the guardian (crash monitor)",
            ));
        }
        if self.written.others == others && self.written.locks == self.threads {
            return Ok(());
        }
        let info = WatchInfo { locks: self.threads, others, ..self.written.clone() };
        let (path, unfinished) =
            (sibling_path(&self.socket, "charge"), sibling_path(&self.socket, "charge-new"));
        let text = serde_json::to_vec(&info)?;
        durable::replace_with(&path, &unfinished, 0o666, Survives::ProcessCrash, |file| {
            admit_guardian(&unfinished);
            file.write_all(&text)
        })?;
        self.written = info;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_writes_the_crash_monitors_info_file_only_once_all_its_threads_can_be_watched() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("m.socket");
        let others = |ids: &[u64]| {
            let at = vec!["127.0.0.1:7000".parse().unwrap()];
            ids.iter().map(|id| (*id, at.clone())).collect::<BTreeMap<_, _>>()
        };
        let guardian = std::thread::spawn({
            let socket = socket.clone();
            move || {
                let mut guardian =
                    GuardianHandle::new(&socket, 3, 0, u64::MAX, CredentialPaths::default())
                        .unwrap();
                guardian.expect_threads(1);
                assert!(guardian.write_members(others(&[1])).is_err(), "a worker has none yet");
                assert!(WatchInfo::read(&socket).is_err());
                guardian.expect_threads(0);
                guardian.write_members(others(&[1])).unwrap();
                guardian.write_members(others(&[1, 2])).unwrap();
            }
        });
        guardian.join().unwrap();
        let info = WatchInfo::read(&socket).unwrap();
        assert_eq!((info.member, info.process_number(), info.locks), (3, Some(u64::MAX), 1));
        assert_eq!(info.others.len(), 2);
        // Fields added by a later release are ignored.
        let text = r#"{"member":1,"process":"a","locks":2,"others":{},"more":[1],
            "proof":{"ca":"a","certificate":"b","key":"c"}}"#;
        fs::write(sibling_path(&socket, "charge"), text).unwrap();
        assert_eq!(WatchInfo::read(&socket).unwrap().process_number(), Some(10));
    }
}
