//! The records of the audit log, and the identity of the local user who gave a command.

use crate::common::{journal::Timestamp, os, socket_access};
use holdfast_api::ForwardedRequest;
use serde::Serialize;
use serde_json::Value;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, OnceLock};

/// The syslog identifier of audit records in the journal.
pub(crate) const TAG: &str = "holdfast-audit";

/// The maximum bytes of each text in an audit record, so that a record fits into a syslog message.
const TEXT_BYTES_MAX: usize = 512;

/// Returns as much of `text` as an audit record holds.
pub(crate) fn clipped(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

/// The local process that gave a command, as the kernel identifies it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Caller {
    pub(crate) uid: u32,
    /// The process ID, or 0 if the process is outside the daemon's PID namespace.
    pid: u32,
    /// The ID of the user who logged in, which `sudo` and `su` do not change. Services have none.
    login_uid: Option<u32>,
}

impl Caller {
    /// Identifies the process that has connected to a Unix socket.
    pub(crate) fn of(socket: &impl AsRawFd) -> Self {
        let (uid, pid) = os::peer_credentials(socket).unwrap_or((u32::MAX, 0));
        Self::new(uid, pid)
    }

    /// Identifies the calling process itself.
    pub(crate) fn this_process() -> Self {
        Self::new(rustix::process::geteuid().as_raw(), std::process::id())
    }

    fn new(uid: u32, pid: u32) -> Self {
        // The controller may read this file, because the kernel answers from memory. Another thread
        // could come too late, after the process has exited.
        let login = std::fs::read_to_string(format!("/proc/{pid}/loginuid")).unwrap_or_default();
        Self { uid, pid, login_uid: login.trim().parse().ok().filter(|uid| *uid != u32::MAX) }
    }

    /// Returns the name of the person behind a command: the login user if there is one, and
    /// otherwise the process's user. The lookup can block.
    pub(crate) fn author(self) -> String {
        let uid = self.login_uid.unwrap_or(self.uid);
        socket_access::user_name(uid, true).unwrap_or_else(|| format!("uid {uid}"))
    }
}

/// The names of a caller's user and login user.
type Names = (Option<String>, Option<String>);

fn names_of(uid: Option<u32>, login_uid: Option<u32>, use_name_service: bool) -> Names {
    let name = |uid: Option<u32>| socket_access::user_name(uid?, use_name_service);
    let user = name(uid);
    let login_user = if login_uid == uid { user.clone() } else { name(login_uid) };
    (user, login_user)
}

/// A caller whose names another thread looks up. All clones share the result.
#[derive(Debug, Clone)]
pub(crate) struct NameLookup {
    pub(crate) caller: Caller,
    names: Arc<OnceLock<Names>>,
}

impl NameLookup {
    pub(crate) fn new(caller: Caller) -> Self {
        Self { caller, names: Arc::default() }
    }

    /// Looks up the names, which can block.
    pub(crate) fn run(&self, use_name_service: bool) {
        let Caller { uid, login_uid, .. } = self.caller;
        self.names.get_or_init(|| names_of(Some(uid), login_uid, use_name_service));
    }

    pub(crate) fn is_done(&self) -> bool {
        self.names.get().is_some()
    }

    /// Returns what is known about the caller, for a request that goes to the owner.
    pub(crate) fn identity(&self) -> ForwardedRequest {
        let Caller { uid, pid, login_uid } = self.caller;
        let (user, login_user) = self.names.get().cloned().unwrap_or_default();
        ForwardedRequest { request: Vec::new(), uid, pid, login_uid, user, login_user }
    }
}

/// The result of a command in the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AuditResult {
    Ok,
    Failed,
    /// The user has only read-only access, or a remote client has no valid token.
    Denied,
    /// The command had no result in time, and may or may not have taken effect.
    Unknown,
}

/// The source of consecutive numbers for audit records, which a file carries over to the next
/// process. Without a usable file the numbers start again, because a record must never be lost.
#[derive(Debug)]
pub(crate) struct Numbering {
    file: Option<File>,
    last: u64,
}

impl Numbering {
    /// Opens the file with the last number, and keeps other processes waiting until it is dropped.
    pub(crate) fn open(path: &Path) -> Self {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(path).ok().filter(|file| file.lock().is_ok());
        let mut last = [0; 8];
        let _new = file.as_ref().map(|file| file.read_exact_at(&mut last, 0));
        Self { file, last: u64::from_le_bytes(last) }
    }

    /// Gives `record` the next number and passes it to `write`. A crash in between leaves a gap.
    pub(crate) fn write(&mut self, mut record: AuditRecord, write: impl FnOnce(&AuditRecord)) {
        self.last = self.last.wrapping_add(1);
        record.number = self.last;
        let file = self.file.as_ref();
        let _saved = file.map(|file| file.write_all_at(&self.last.to_le_bytes(), 0));
        write(&record);
        record.receipt.get_or_init(|| ());
        // Anybody can cause a denial, which therefore must not keep the log's disk busy.
        let _synced = file.filter(|_| record.result != AuditResult::Denied).map(File::sync_data);
    }
}

/// A cell that is set when an audit record has been written.
pub(crate) type Receipt = Arc<OnceLock<()>>;

/// One command in the audit log, with its user and its result.
#[derive(Debug, Clone, Serialize)]
pub struct AuditRecord {
    time: Timestamp,
    pub(crate) member: Option<u64>,
    #[serde(skip_serializing_if = "crate::common::journal::is_first_shard")]
    pub(crate) shard: u8,
    user: Option<String>,
    uid: Option<u32>,
    login_user: Option<String>,
    login_uid: Option<u32>,
    pid: Option<u32>,
    /// The member on which the user gave the command, if that is another member.
    #[serde(skip_serializing_if = "Option::is_none")]
    forwarded_from: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) forwarded_to: Option<u64>,
    pub(crate) action: &'static str,
    pub(crate) details: Value,
    pub(crate) result: AuditResult,
    message: String,
    number: u64,
    #[serde(skip)]
    pub(crate) receipt: Receipt,
}

impl AuditRecord {
    /// Creates the audit record of a command that begins now. A signal has no `caller`.
    pub(crate) fn new(caller: Option<Caller>, action: &'static str, details: Value) -> Self {
        Self {
            time: Timestamp::now(),
            member: None,
            shard: 0,
            user: None,
            uid: caller.map(|it| it.uid),
            login_user: None,
            login_uid: caller.and_then(|it| it.login_uid),
            pid: caller.map(|it| it.pid),
            forwarded_from: None,
            forwarded_to: None,
            action,
            details,
            result: AuditResult::Unknown,
            message: String::new(),
            number: 0,
            receipt: Receipt::default(),
        }
    }

    /// Sets the caller to the one that the member `from` has identified.
    pub(crate) fn forwarded(self, from: u64, caller: &ForwardedRequest) -> Self {
        let name = |name: Option<&str>| name.map(|it| clipped(it).to_owned());
        Self {
            user: name(caller.user.as_deref()),
            uid: Some(caller.uid),
            login_user: name(caller.login_user.as_deref()),
            login_uid: caller.login_uid,
            pid: Some(caller.pid),
            forwarded_from: Some(from),
            ..self
        }
    }

    /// Adds the command's result, and the text that the user was shown, to the audit record.
    pub(crate) fn with_result(self, result: AuditResult, message: &str) -> Self {
        Self { result, message: clipped(message).to_owned(), ..self }
    }

    /// Adds the names of the audit record's users. The lookup can block.
    pub(crate) fn with_names(self, use_name_service: bool) -> Self {
        // The same IDs may belong to other users on this machine.
        if self.forwarded_from.is_some() {
            return self;
        }

        let (user, login_user) = names_of(self.uid, self.login_uid, use_name_service);
        Self { user, login_user, ..self }
    }
}
