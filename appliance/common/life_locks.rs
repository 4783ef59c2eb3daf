//! Robust mutexes that the kernel releases when their thread dies, in a file that the daemon and
//! its guardian both map.
//!
//! ```text
//!   8 bytes       8         4       44           64 each
//!   magic         process   invalid (unused)     pthread_mutex_t, robust and process-shared
//! ```
//!
//! Each thread that can send packets takes its own lock before it sends anything, and never
//! releases it. The kernel releases the lock in `do_exit`, after the thread's last instruction and
//! long before sockets and memory are freed (`exit_robust_list`; set_robust_list(2)). Once all
//! locks are released, no thread is left that could send.
//!
//! Each start creates a new file. An unlocked mutex means that no thread has taken it yet, never
//! that a thread has died.
#![allow(
    unsafe_code,
    reason = "the standard library has no lock that is shared and outlives its holder"
)]

use crate::common::durable::{self, Survives};
use memmap2::{MmapOptions, MmapRaw};
use std::cell::UnsafeCell;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::mem::MaybeUninit;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

/// The maximum number of crash detection locks (one per thread) in a process: one for the
/// controller, and more workers than any NIC has queues for.
pub const LOCKS_MAX: u32 = 254;

const MAGIC: u64 = u64::from_le_bytes(*b"HFLOCKS1");
const HEADER_BYTES: usize = 64;
const INVALID_FLAG_OFFSET: usize = 16;
const LOCK_BYTES: usize = 64;
const FILE_BYTES: usize = HEADER_BYTES + LOCK_BYTES * LOCKS_MAX as usize;
const _: () = assert!(size_of::<libc::pthread_mutex_t>() <= LOCK_BYTES);
const _: () = assert!(align_of::<libc::pthread_mutex_t>() <= LOCK_BYTES);

/// The memory-mapped file of crash detection locks, in either the daemon or the guardian (crash
/// monitor).
#[derive(Debug)]
struct MappedLockFile(MmapRaw);

impl MappedLockFile {
    fn new(file: &File) -> io::Result<Self> {
        MmapOptions::new().len(FILE_BYTES).map_raw(file).map(Self)
    }

    /// Returns the robust mutex with this number in the mapped lock file, or `None` if the number
    /// is out of range.
    fn lock(&self, number: u32) -> Option<*mut libc::pthread_mutex_t> {
        let at = LOCK_BYTES.checked_mul(usize::try_from(number).ok()?)?;
        let fits = number < LOCKS_MAX;
        fits.then(|| self.0.as_mut_ptr().wrapping_add(HEADER_BYTES).wrapping_add(at).cast())
    }

    fn invalid_flag(&self) -> &AtomicU32 {
        let at = self.0.as_mut_ptr().wrapping_add(INVALID_FLAG_OFFSET).cast::<UnsafeCell<u32>>();
        // SAFETY: the mapping is longer than the header and page-aligned, so `at` is aligned for an
        // AtomicU32, which has the layout of u32. The word is only accessed atomically, and the
        // reference borrows the mapping.
        unsafe { &*at.cast::<AtomicU32>() }
    }
}

/// The daemon's side of a shared file of locks, whose release proves to the crash monitor that the
/// daemon's threads are dead.
#[derive(Debug)]
pub struct LifeLocks {
    mapped: MappedLockFile,
    next: AtomicU32,
    held: AtomicU32,
}

impl LifeLocks {
    /// Creates a new file of crash detection locks at `path` for the daemon process with the random
    /// ID `process`.
    ///
    /// # Errors
    /// Fails if the file cannot be created or mapped.
    pub fn create(path: &Path, process: u64) -> io::Result<&'static Self> {
        let unfinished = path.with_extension("life-new");
        let mapped =
            durable::replace_with(path, &unfinished, 0o600, Survives::ProcessCrash, |file| {
                file.write_all(&[MAGIC.to_le_bytes(), process.to_le_bytes()].concat())?;
                file.set_len(FILE_BYTES as u64)?;
                MappedLockFile::new(file)
            })?;
        // Never unmap the file: libc keeps the robust locks that a thread holds in a linked list.
        Ok(Box::leak(Box::new(Self { mapped, next: AtomicU32::new(0), held: AtomicU32::new(0) })))
    }

    /// Locks a robust mutex that the calling thread holds until it dies, so that the crash monitor
    /// can detect its death. Call this before the thread sends anything.
    ///
    /// # Errors
    /// Fails if no lock is left or a pthread call fails. The guardian then cannot prove a crash:
    /// see [`Self::held`].
    pub fn hold(&self) -> io::Result<()> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let lock = self.mapped.lock(number).ok_or(ErrorKind::StorageFull)?;
        let mut attributes = MaybeUninit::uninit();
        // SAFETY: the pointer is valid for writes, and the call initialises the attributes.
        check(unsafe { libc::pthread_mutexattr_init(attributes.as_mut_ptr()) })?;
        let attributes = attributes.as_mut_ptr();
        // SAFETY: the attributes were initialised above.
        let shared =
            unsafe { libc::pthread_mutexattr_setpshared(attributes, libc::PTHREAD_PROCESS_SHARED) };
        // SAFETY: the attributes were initialised above.
        let robust =
            unsafe { libc::pthread_mutexattr_setrobust(attributes, libc::PTHREAD_MUTEX_ROBUST) };
        check(shared).and(check(robust))?;
        // SAFETY: `lock` is inside the mapping, aligned, and this thread alone has its number.
        check(unsafe { libc::pthread_mutex_init(lock, attributes) })?;
        // SAFETY: the lock was initialised above, and its mapping outlives the thread.
        check(unsafe { libc::pthread_mutex_lock(lock) })?;
        self.held.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Returns the number of daemon threads that hold a crash detection lock.
    #[must_use]
    pub fn held(&self) -> u32 {
        self.held.load(Ordering::Acquire)
    }

    /// Invalidates the daemon's crash detection locks, so that their release no longer proves a
    /// crash. Used when a clone of this process may be running elsewhere.
    pub fn invalidate(&self) {
        self.mapped.invalid_flag().store(1, Ordering::SeqCst);
    }
}

/// The crash monitor's side of a shared file of locks, whose release proves that the daemon's
/// threads are dead.
#[derive(Debug)]
pub struct WatchedLocks {
    mapped: MappedLockFile,
    locks: u32,
}

impl WatchedLocks {
    /// Opens the file of crash detection locks at `path`, which must belong to the daemon process
    /// `process`. `locks` is the number of locks that its threads hold.
    ///
    /// # Errors
    /// Returns any I/O error, or `InvalidData` if the file does not match.
    pub fn open(path: &Path, process: u64, locks: u32) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let mut head = [0; 16];
        std::os::unix::fs::FileExt::read_exact_at(&file, &mut head, 0)?;
        let is_it = head == *[MAGIC.to_le_bytes(), process.to_le_bytes()].concat();
        let has_all =
            file.metadata()?.len() == FILE_BYTES as u64 && (1..=LOCKS_MAX).contains(&locks);
        if !is_it || !has_all {
            return Err(ErrorKind::InvalidData.into());
        }
        Ok(Self { mapped: MappedLockFile::new(&file)?, locks })
    }

    /// Waits until every daemon thread that held a crash detection lock is dead. Returns whether
    /// the daemon is proved dead, which is not so if a lock was never taken or the daemon has
    /// invalidated the locks.
    #[must_use]
    pub fn wait_for_death(self) -> bool {
        let all_dead = (0..self.locks).all(|number| self.is_dead(number));
        all_dead && self.mapped.invalid_flag().load(Ordering::SeqCst) == 0
    }

    /// Waits for one robust mutex, and returns whether the thread that held the mutex has died.
    fn is_dead(&self, number: u32) -> bool {
        let Some(lock) = self.mapped.lock(number) else { return false };
        // SAFETY: `lock` is inside the mapping and aligned. The daemon initialised it before it
        // named the file; were it all zeroes, it would be a free lock.
        let outcome = unsafe { libc::pthread_mutex_lock(lock) };
        if matches!(outcome, 0 | libc::EOWNERDEAD) {
            // SAFETY: this thread now holds the lock, and must release it before the mapping ends.
            // The lock is not made consistent, so later attempts to take it return ENOTRECOVERABLE.
            unsafe { libc::pthread_mutex_unlock(lock) };
        }
        matches!(outcome, libc::EOWNERDEAD | libc::ENOTRECOVERABLE)
    }
}

fn check(code: libc::c_int) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::thread;

    const PROCESS: u64 = 77;

    /// Starts threads that each hold a crash detection lock until their sender is dropped.
    fn holders(
        locks: &'static LifeLocks,
        count: u32,
    ) -> Vec<(mpsc::Sender<()>, thread::JoinHandle<()>)> {
        let hold = |_| {
            let (end, ends) = mpsc::channel::<()>();
            let (ready, is_ready) = mpsc::channel();
            let thread = thread::spawn(move || {
                locks.hold().unwrap();
                ready.send(()).unwrap();
                let _sent = ends.recv();
            });
            is_ready.recv().unwrap();
            (end, thread)
        };
        (0..count).map(hold).collect()
    }

    #[test]
    fn crash_monitor_detects_a_crash_only_after_the_last_lock_holding_thread_has_exited() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("m.life");
        let locks = LifeLocks::create(&path, PROCESS).unwrap();
        let mut threads = holders(locks, 3);
        assert_eq!(locks.held(), 3);
        let watched = WatchedLocks::open(&path, PROCESS, 3).unwrap();
        let (report, reported) = mpsc::channel();
        let guardian = thread::spawn(move || report.send(watched.wait_for_death()).unwrap());
        while let Some((end, thread)) = threads.pop() {
            assert!(reported.try_recv().is_err(), "{} threads live", threads.len() + 1);
            drop(end);
            thread.join().unwrap();
        }
        assert!(reported.recv().unwrap());
        guardian.join().unwrap();
        assert!(WatchedLocks::open(&path, PROCESS, 3).unwrap().wait_for_death(), "it stays true");
    }

    #[test]
    fn crash_monitor_reports_no_crash_for_an_untaken_lock_or_invalidated_lock_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("m.life");
        let locks = LifeLocks::create(&path, PROCESS).unwrap();
        let end_all = |threads: Vec<(mpsc::Sender<()>, thread::JoinHandle<()>)>| {
            for (end, thread) in threads {
                drop(end);
                thread.join().unwrap();
            }
        };
        end_all(holders(locks, 1));
        assert!(
            !WatchedLocks::open(&path, PROCESS, 2).unwrap().wait_for_death(),
            "one was never taken"
        );
        assert!(WatchedLocks::open(&path, PROCESS, 1).unwrap().wait_for_death());
        locks.invalidate();
        assert!(!WatchedLocks::open(&path, PROCESS, 1).unwrap().wait_for_death());
    }

    #[test]
    fn crash_monitor_rejects_a_lock_file_of_another_process_or_with_a_bad_size() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("m.life");
        let _first = LifeLocks::create(&path, PROCESS).unwrap();
        let _second = LifeLocks::create(&path, 78).unwrap();
        assert!(WatchedLocks::open(&path, PROCESS, 1).is_err());
        assert!(WatchedLocks::open(&path, 78, 1).is_ok());
        assert!(
            WatchedLocks::open(&path, 78, 0).is_err()
                && WatchedLocks::open(&path, 78, 255).is_err()
        );
        std::fs::write(&path, b"HFLOCKS1").unwrap();
        assert!(WatchedLocks::open(&path, 78, 1).is_err());
    }
}
