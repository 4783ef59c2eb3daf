//! Detects that this virtual machine was rolled back to a snapshot or cloned, including its memory.
//!
//! Such a machine keeps running as if nothing had happened, and would reuse sequence numbers. The
//! hypervisor signals the event by changing the VM generation ID. Linux does not expose the ID, but
//! it reseeds its random number generator and logs that, so this module reads the kernel log.

use crate::common::os::{CONTROLLER_PRIORITY, set_realtime_priority};
use crate::config::files;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// The kernel log device, which returns one record per read (Documentation/ABI/testing/dev-kmsg).
pub(crate) const KERNEL_LOG: &str = "/dev/kmsg";

/// The message that `drivers/char/random.c` logs when the VM generation ID changes, since Linux
/// 5.18.
const RESEEDED: &[u8] = b"random: crng reseeded due to virtual machine fork";

/// A buffer size that exceeds the length of any kernel log record.
const RECORD_LEN_MAX: usize = 8_192;

/// The lowest priority value of kernel log records written by user space.
const USER_SPACE_PRIORITY_MIN: u32 = 8;

/// Returns whether the `vmgenid` driver has a device. It is an ACPI or a platform driver, depending
/// on the kernel.
pub(crate) fn has_generation_id(root: &Path) -> bool {
    let drivers =
        ["acpi", "platform"].map(|bus| root.join(format!("sys/bus/{bus}/drivers/vmgenid")));
    let mut entries = drivers.iter().flat_map(fs::read_dir).flatten().flatten();
    entries.any(|entry| entry.path().is_symlink() && entry.file_name() != "module")
}

/// A flag that is set if the virtual machine was rolled back to a snapshot or cloned since the
/// daemon started.
#[derive(Debug, Clone, Default)]
pub(crate) struct RollbackDetector(Arc<AtomicBool>);

impl RollbackDetector {
    pub(crate) fn is_detected(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Starts a thread that follows the kernel log and calls `then` when it reports a rollback or
    /// clone. `passed` gets the sequence number of every other record.
    pub(crate) fn listen(
        &self,
        passed: impl Fn(u64) + Send + 'static,
        then: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let mut log = files::open(KERNEL_LOG.as_ref())?;
        log.seek(SeekFrom::End(0))?;
        let reported = Arc::clone(&self.0);
        let listen = move || {
            // This thread ends the lease, so it needs the controller's priority. The controller
            // logs it if that priority is refused.
            let _refused = set_realtime_priority(CONTROLLER_PRIORITY);
            if wait_for_rollback(log, passed).is_ok() {
                reported.store(true, Ordering::Release);
                then();
            }
        };
        thread::Builder::new().name("kernel-log".to_owned()).spawn(listen).map(drop)
    }
}

/// The maximum number of kernel log records that one call reads: more than the largest kernel log
/// holds.
const RECORDS_MAX: usize = 1 << 21;

/// What new kernel log records say about a rollback, from harmless to certain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Finding {
    Nothing,
    /// Some new records were overwritten before they could be read.
    Gap,
    /// The machine was cloned or restored.
    Rollback,
}

/// A reader of the kernel log that never blocks.
#[derive(Debug)]
pub(crate) struct KernelLog {
    file: File,
    /// The sequence number of the next kernel log record to read. Earlier records are ignored.
    next: u64,
}

impl KernelLog {
    /// Opens the kernel log at the record with the sequence number `first`, or else at its end.
    pub(crate) fn open(first: Option<u64>) -> io::Result<Self> {
        let file = files::open(KERNEL_LOG.as_ref())?;
        rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::NONBLOCK)?;
        let mut log = Self { file, next: first.unwrap_or(0) };
        if first.is_none() {
            // Only the records themselves tell the number at which the log ends.
            log.read_new()?;
        }
        Ok(log)
    }

    /// Returns the sequence number of the first record that was not read yet.
    pub(crate) const fn position(&self) -> u64 {
        self.next
    }

    /// Reads all new kernel log records.
    pub(crate) fn read_new(&mut self) -> io::Result<Finding> {
        read_from(&self.file, &mut self.next)
    }

    /// Returns a mock kernel log and the socket to which a test sends its records.
    #[cfg(test)]
    pub(crate) fn mock(first: u64) -> (Self, std::os::unix::net::UnixDatagram) {
        let (log, kernel) = std::os::unix::net::UnixDatagram::pair().unwrap();
        log.set_nonblocking(true).unwrap();
        (Self { file: std::os::fd::OwnedFd::from(log).into(), next: first }, kernel)
    }
}

/// Judges the records from the sequence number `next` on, and advances `next` past them.
fn read_from(mut log: impl Read, next: &mut u64) -> io::Result<Finding> {
    let (mut buffer, mut finding) = ([0; RECORD_LEN_MAX], Finding::Nothing);
    for _ in 0..RECORDS_MAX {
        let record = match log.read(&mut buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) => buffer.get(..len).unwrap_or_default(),
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock => return Ok(finding),
                // A full log overwrites its oldest record with each new one, and a new reader starts
                // at the oldest. Only the sequence numbers show whether a lost record matters.
                ErrorKind::Interrupted | ErrorKind::BrokenPipe => continue,
                _ if finding == Finding::Rollback => return Ok(finding),
                _ => return Err(error),
            },
        };
        let Some(number) = number_of(record).filter(|number| *number >= *next) else { continue };
        if is_rollback_record(record) {
            finding = Finding::Rollback;
        } else if *next > 0 && number > *next {
            finding = finding.max(Finding::Gap);
        }
        *next = number.saturating_add(1);
    }
    Err(ErrorKind::TimedOut.into())
}

/// Blocks until the kernel log reports that this virtual machine was rolled back or cloned.
fn wait_for_rollback(mut log: impl Read, passed: impl Fn(u64)) -> io::Result<()> {
    let mut record = [0; RECORD_LEN_MAX];
    loop {
        match log.read(&mut record) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) if is_rollback_record(record.get(..len).unwrap_or_default()) => return Ok(()),
            Ok(len) => record.get(..len).and_then(number_of).into_iter().for_each(&passed),
            // The read was interrupted, records were overwritten, or a record is too long.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::Interrupted | ErrorKind::BrokenPipe | ErrorKind::InvalidInput
                ) => {}
            Err(error) => return Err(error),
        }
    }
}

fn number_of(record: &[u8]) -> Option<u64> {
    std::str::from_utf8(record.split(|byte| *byte == b',').nth(1)?).ok()?.parse().ok()
}

/// Returns whether a kernel log record is the RNG reseed message that follows a VM rollback or
/// clone. The format is `PRIORITY,NUMBER,MICROSECONDS,FLAGS;TEXT`.
fn is_rollback_record(record: &[u8]) -> bool {
    let mut parts = record.splitn(2, |byte| *byte == b';');
    let (head, text) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let priority = std::str::from_utf8(head).ok().and_then(|head| head.split(',').next());
    let priority = priority.and_then(|priority| priority.parse::<u32>().ok());
    priority.is_some_and(|priority| priority < USER_SPACE_PRIORITY_MIN)
        && text.starts_with(RESEEDED)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROLLBACK_RECORD: &str =
        "5,812,93417000,-;random: crng reseeded due to virtual machine fork\n";

    /// A mock of `/dev/kmsg` that returns one log record per read, as the kernel does.
    struct Records(Vec<io::Result<&'static str>>);

    impl Read for Records {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            if self.0.is_empty() {
                return Ok(0);
            }
            let record = self.0.remove(0)?.as_bytes();
            buffer[..record.len()].copy_from_slice(record);
            Ok(record.len())
        }
    }

    #[test]
    fn vm_rollback_message_is_detected_among_other_and_lost_kernel_log_records() {
        let lost = || Err(ErrorKind::BrokenPipe.into());
        let records = vec![Ok("6,1,0,-;Linux version 6.1.0\n"), lost(), Ok(ROLLBACK_RECORD)];
        assert!(wait_for_rollback(Records(records), |number| assert_eq!(number, 1)).is_ok());
        assert!(
            wait_for_rollback(Records(vec![Ok("6,1,0,-;random: crng init done\n")]), drop).is_err()
        );
    }

    #[test]
    fn vm_clone_records_from_before_the_daemons_start_are_ignored() {
        for (first, finding) in [(812, Finding::Rollback), (813, Finding::Nothing)] {
            let (mut log, kernel) = KernelLog::mock(first);
            assert_eq!(log.read_new().unwrap(), Finding::Nothing);
            kernel.send(ROLLBACK_RECORD.as_bytes()).unwrap();
            kernel.send(b"6,813,93418000,-;eth0: link up\n").unwrap();
            assert_eq!((log.read_new().unwrap(), log.next), (finding, 814));
        }
    }

    #[test]
    fn overwritten_kernel_log_records_matter_only_if_they_were_not_checked_before() {
        for (mut next, finding) in [(7, Finding::Nothing), (8, Finding::Nothing), (6, Finding::Gap)]
        {
            let records = vec![
                Err(ErrorKind::BrokenPipe.into()),
                Ok("6,7,0,-;eth0: link up\n"),
                Err(ErrorKind::WouldBlock.into()),
            ];
            assert_eq!((read_from(Records(records), &mut next).unwrap(), next), (finding, 8));
        }
    }

    #[test]
    fn vm_rollback_message_written_by_user_space_is_ignored() {
        assert!(is_rollback_record(ROLLBACK_RECORD.as_bytes()));
        // Priority 13 is facility "user", level "notice".
        assert!(!is_rollback_record(ROLLBACK_RECORD.replacen('5', "13", 1).as_bytes()));
        assert!(!is_rollback_record(
            b"5,812,93417000,-;app: random: crng reseeded due to virtual machine fork"
        ));
        assert!(!is_rollback_record(b""));
    }
}
