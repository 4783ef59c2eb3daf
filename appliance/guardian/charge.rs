//! What a daemon tells its guardian: two files beside the operator's socket.
//!
//! ```text
//!   daemon  --SOCKET.life---->  guardian   the locks of its threads (`locks`), a new file for each start
//!           --SOCKET.charge-->             which process that is, how many locks, whom to tell; JSON
//! ```
//!
//! A guardian that starts later, or again, finds what it needs. Files, and no connection, because a connection that
//! ends proves nothing, and would have to be made anew by both.

use super::locks::LifeLocks;
use crate::config::files::{STATE_BYTES_MAX, read_plain};
use crate::rewound::KernelLog;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// A process to be watched, and who is to hear of its death. Fields are only ever added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Charge {
    /// The member.
    pub(super) member: u64,
    /// The number that its process drew, in hexadecimal: JSON's numbers are not as long everywhere.
    pub(super) process: String,
    /// How many of its threads hold a lock.
    pub(super) locks: u32,
    /// What proves to them who tells: the files of the cluster's authority, and of the member's certificate and key.
    pub(super) proof: Proof,
    /// Where members listen that know what to do about a death.
    pub(super) others: BTreeMap<u64, Vec<SocketAddr>>,
    /// The sequence number of the first kernel log record after the process started, if the daemon could read the log.
    #[serde(default)]
    pub(super) kernel_log_from: Option<u64>,
}

/// Files, all PEM.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// The cluster's certificate authority.
    pub ca: PathBuf,
    /// The member's certificate.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl Charge {
    /// The charge of the daemon with this operator's socket.
    pub(super) fn read(socket: &Path) -> io::Result<Self> {
        let text = read_plain(&beside(socket, "charge"), STATE_BYTES_MAX)?;
        serde_json::from_slice(&text).map_err(io::Error::from)
    }

    /// The number of the process.
    pub(super) fn number(&self) -> Option<u64> {
        u64::from_str_radix(&self.process, 16).ok()
    }
}

/// Where the locks of the daemon with this operator's socket lie.
pub(super) fn locks_beside(socket: &Path) -> PathBuf {
    beside(socket, "life")
}

fn beside(socket: &Path, kind: &str) -> PathBuf {
    let mut path = OsString::from(socket);
    path.push(".");
    path.push(kind);
    path.into()
}

/// The daemon's part: its locks, and what it has told its guardian.
#[derive(Debug)]
pub struct Ward {
    locks: &'static LifeLocks,
    socket: PathBuf,
    /// How many threads are to hold a lock before anything is told.
    threads: u32,
    told: Charge,
}

impl Ward {
    /// Makes the locks of the process that drew the number `process`, and takes that of the calling thread.
    ///
    /// # Errors
    /// What the system says. The daemon runs as well without, and its death is noticed by its silence.
    pub fn new(socket: &Path, member: u64, process: u64, proof: Proof) -> io::Result<Self> {
        // What is there is about another process.
        let _none = fs::remove_file(beside(socket, "charge"));
        let locks = LifeLocks::create(&locks_beside(socket), process)?;
        locks.hold()?;
        let process = format!("{process:x}");
        let kernel_log_from = KernelLog::end().ok();
        let told = Charge { member, process, proof, kernel_log_from, ..Charge::default() };
        Ok(Self { locks, socket: socket.to_owned(), threads: 1, told })
    }

    /// The locks, for the other threads.
    #[must_use]
    pub const fn locks(&self) -> &'static LifeLocks {
        self.locks
    }

    /// So many threads beside the first one can send.
    pub const fn expect(&mut self, others: u32) {
        self.threads = others.saturating_add(1);
    }

    /// Tells the guardian whom it is to tell, where that changed.
    ///
    /// # Errors
    /// What the system says, or that a thread has no lock: then no proof would be one.
    pub fn tell(&mut self, others: BTreeMap<u64, Vec<SocketAddr>>) -> io::Result<()> {
        if self.locks.held() != self.threads {
            return Err(io::Error::other(
                "not every thread of the daemon is registered with the guardian (crash monitor)",
            ));
        }
        if self.told.others == others && self.told.locks == self.threads {
            return Ok(());
        }
        let charge = Charge { locks: self.threads, others, ..self.told.clone() };
        let (path, unfinished) =
            (beside(&self.socket, "charge"), beside(&self.socket, "charge-new"));
        fs::write(&unfinished, serde_json::to_vec(&charge)?)?;
        fs::rename(&unfinished, &path)?;
        self.told = charge;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_charge_is_told_once_every_thread_has_its_lock_and_when_it_changes() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("m.socket");
        let others = |ids: &[u64]| {
            let at = vec!["127.0.0.1:7000".parse().unwrap()];
            ids.iter().map(|id| (*id, at.clone())).collect::<BTreeMap<_, _>>()
        };
        let ward = std::thread::spawn({
            let socket = socket.clone();
            move || {
                let mut ward = Ward::new(&socket, 3, u64::MAX, Proof::default()).unwrap();
                ward.expect(1);
                assert!(ward.tell(others(&[1])).is_err(), "a worker has none yet");
                assert!(Charge::read(&socket).is_err());
                ward.expect(0);
                ward.tell(others(&[1])).unwrap();
                ward.tell(others(&[1, 2])).unwrap();
            }
        });
        ward.join().unwrap();
        let charge = Charge::read(&socket).unwrap();
        assert_eq!((charge.member, charge.number(), charge.locks), (3, Some(u64::MAX), 1));
        assert_eq!(charge.others.len(), 2);
        // What a later release adds is left alone.
        let text = r#"{"member":1,"process":"a","locks":2,"others":{},"more":[1],
            "proof":{"ca":"a","certificate":"b","key":"c"}}"#;
        fs::write(beside(&socket, "charge"), text).unwrap();
        assert_eq!(Charge::read(&socket).unwrap().number(), Some(10));
    }
}
