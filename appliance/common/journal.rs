//! Writes audit and session records to the systemd journal with its native protocol.
//!
//! Each record is one entry whose message is one line of JSON, so it also survives forwarding to a
//! syslog server. Readers trust only entries with `_UID=0`, so the packaged daemon, which is not root,
//! writes through the relay `holdfast-journal@.service`.

use crate::common::{clock, log};
use serde::{Deserialize, Serialize};
use std::fmt::Write;
use std::io::{self, ErrorKind};
use std::os::unix::net::UnixDatagram;
use std::thread;
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub(crate) const SOCKET: &str = "/run/systemd/journal/socket";

/// The time for which one attempt to write a record waits for a busy journal, and the pause before
/// the next attempt.
const RETRY: Duration = Duration::from_secs(1);

/// The last second of the year 9999 in Unix time. RFC 3339 has no later dates.
const UNIX_S_MAX: u64 = 253_402_300_799;

/// The time of an audit or session record in Unix seconds, which JSON shows as RFC 3339 in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Timestamp(pub(crate) u64);

impl Timestamp {
    pub(crate) fn now() -> Self {
        Self(clock::unix_ms() / 1_000)
    }
}

impl From<Timestamp> for String {
    fn from(Timestamp(unix_s): Timestamp) -> Self {
        let time = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(unix_s.min(UNIX_S_MAX));
        time.format(&Rfc3339).unwrap_or_default()
    }
}

impl TryFrom<String> for Timestamp {
    type Error = time::error::Parse;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Ok(Self(OffsetDateTime::parse(&text, &Rfc3339)?.unix_timestamp().try_into().unwrap_or(0)))
    }
}

/// Returns whether a record omits its `shard` field, as every record of a cluster without shards does.
pub(crate) const fn is_first_shard(shard: &u8) -> bool {
    *shard == 0
}

/// Encodes a record as one line of JSON in printable ASCII. Text from a peer therefore cannot start
/// a new journal field, or control a terminal.
pub(crate) fn to_line(record: &impl Serialize) -> String {
    let mut line = String::new();
    for unit in serde_json::to_string(record).unwrap_or_default().encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => line.push(byte.into()),
            _ => write!(line, "\\u{unit:04x}").unwrap_or_default(),
        }
    }
    line
}

/// Makes one attempt to write a record to the journal under the syslog identifier `tag`.
pub(crate) fn send(tag: &str, record: &impl Serialize) -> io::Result<()> {
    let line = to_line(record) + "\n";
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(RETRY))?;
    if !rustix::process::geteuid().is_root() {
        match socket.send_to(line.as_bytes(), format!("/run/{tag}.sock")) {
            // A daemon that was started by hand has no relay, and writes under its own user ID.
            Err(it) if matches!(it.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {}
            sent => return sent.map(drop),
        }
    }
    // The priority is "notice", and the facility is "authpriv".
    let entry = format!("SYSLOG_IDENTIFIER={tag}\nPRIORITY=5\nSYSLOG_FACILITY=10\nMESSAGE={line}");
    socket.send_to(entry.as_bytes(), SOCKET).map(drop)
}

/// Writes a record to the journal, and blocks until the journal takes it. A daemon that does not log
/// to the journal, for example in a container, writes the record to its ordinary log instead.
pub(crate) fn write(tag: &str, record: &impl Serialize) {
    let sent = if log::is_journal() { send(tag, record) } else { Err(ErrorKind::NotFound.into()) };
    let Err(error) = sent else { return };
    if error.kind() == ErrorKind::NotFound {
        // `log::is_record` exempts this line from the log level, and makes it wait for the output.
        log::info!("{tag}: {}", to_line(record));
        return;
    }
    log::warn!(event = "journal_blocked", %error, "cannot write {tag} records to the journal, and will keep trying; check systemd-journald and the holdfast-journal@ units");
    while send(tag, record).is_err() {
        thread::sleep(RETRY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_record_is_one_printable_line_that_decodes_to_the_original_text() {
        let text =
            "eve\nMESSAGE=x\r\0\u{1b}[2J\u{7f}\u{9b}\u{202e}\u{2028}\"\\ J\u{fc}rgen \u{1f600}";
        let line = to_line(&text);
        assert!(line.bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{line}");
        assert_eq!(serde_json::from_str::<String>(&line).unwrap(), text);
    }
}
