//! The storage thread, which waits for the disk so that the controller does not. A second thread
//! encodes, decodes, encrypts and writes snapshots, so that votes and commits do not wait for that
//! work.
//!
//! ```text
//!   batch --> written, synced, reported
//!     '--- with a snapshot that is not encoded yet -------> encoder (normal priority)
//!     |          later batches are added to the checkpoint    |  snapshot file written, synced
//!     |    checkpoint written, older files deleted <----------'
//!     '--- with a snapshot from the leader ---------------> encoder: decodes it first
//!                later batches are added to it and wait       |
//!          checkpoint written, all batches reported <---------'
//! ```
//!
//! A local snapshot is postponed if the disk is full, because the log still holds its content. All
//! members take the same snapshot, so if one exited for lack of space, the others would soon
//! follow.

use super::files::{Files, Folder, Room};
use crate::common::os::schedule_first_in_first_out;
use crossbeam::channel::{
    Receiver, Sender, TryRecvError, TrySendError, bounded, select, tick, unbounded,
};
use holdfast_datapath::{RingReceiver, RingSender, ring};
use holdfast_member::Discarded;
use holdfast_packet::Nanos;
use holdfast_replica::wal::{FileOp, SnapshotTask, WalWriter};
use holdfast_replica::{Checkpoint, WriteBatch};
use std::cell::Cell;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

/// The maximum number of batches of log writes that may wait for the disk. A disk that is this far
/// behind has stalled for seconds and counts as failed. The controller never waits for it.
pub(super) const WAITING_BATCHES_MAX: usize = 4_096;

/// The maximum number of batches of log writes that share one fsync. Batches that arrive while the
/// disk is busy are grouped.
const GROUP_BATCHES_MAX: usize = 256;

/// The maximum number of storage reports that may wait for the controller, which takes all of them
/// in each iteration of its event loop.
const WAITING_NEWS_MAX: usize = 1_024;

/// The delay before retrying when the queue of reports is full.
const NEWS_PAUSE: Duration = Duration::from_millis(1);

/// The storage thread's real-time priority: below the controller, and above normal threads.
const REAL_TIME_PRIORITY: i32 = 9;

/// The interval between checks of the free disk space, and between retries of a postponed snapshot.
const ROOM_PAUSE: Duration = Duration::from_secs(2);

/// The number of snapshots that should fit into the free space. A new snapshot is written before
/// the old one is deleted, and the log grows meanwhile.
const ROOM_SNAPSHOTS: u64 = 3;
/// The minimum size assumed for a snapshot, in bytes. While snapshots are small, the log needs more
/// space than they do.
const ROOM_EACH_MIN: u64 = 4 << 20;

/// A report from the storage thread.
#[derive(Debug)]
pub enum Stored {
    /// Whether the disk has enough free space, or a description of the shortage.
    Room(Result<(), String>),
    /// The batch of log writes with this number and all earlier batches are on the disk.
    Persisted(u64),
    /// The disk failed; nothing more will be stored.
    Failed(String),
}

/// The disk metrics of the replicated log.
#[derive(Debug, Default)]
pub struct DiskMetrics {
    writes: AtomicU64,
    writes_us: AtomicU64,
    free_bytes: AtomicU64,
    /// The start time of the unfinished test sync that probes an idle disk for stalls, or 0 if
    /// there is none.
    idle_sync_since: AtomicU64,
}

impl DiskMetrics {
    /// Returns the number of batch groups that were written and synced.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// Returns the total duration of all writes, in microseconds.
    #[must_use]
    pub fn writes_us(&self) -> u64 {
        self.writes_us.load(Ordering::Relaxed)
    }

    /// Returns the free space on the log's disk, in bytes.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Returns the start time of the test sync that probes an idle disk for stalls, if it has not
    /// finished yet.
    #[must_use]
    pub fn idle_sync_since(&self) -> Option<Nanos> {
        Some(Nanos(self.idle_sync_since.load(Ordering::Relaxed))).filter(|at| *at != Nanos::ZERO)
    }

    fn note_write(&self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.writes.fetch_add(1, Ordering::Relaxed);
        self.writes_us.fetch_add(us, Ordering::Relaxed);
    }
}

/// The controller's handle to the storage thread. Dropping it waits for pending writes to finish.
#[derive(Debug)]
pub struct StorageThread {
    batches: Option<Sender<WriteBatch>>,
    encode: Sender<Task>,
    /// The reports from the storage thread. They pass through a ring buffer, because a channel's
    /// receiver spins for a sender that it preempted in the middle of sending.
    news: RingReceiver<Stored>,
    overrun: Cell<Overrun>,
    /// The disk metrics.
    pub figures: Arc<DiskMetrics>,
    handle: Option<JoinHandle<()>>,
}

/// Whether the queue of batches has overflowed, and whether that was reported. No batch is written
/// after a dropped batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Overrun {
    No,
    Untold,
    Told,
}

impl StorageThread {
    pub(super) fn start(
        files: Files,
        writer: WalWriter,
        lock: File,
        wake: impl Fn() + Send + 'static,
    ) -> io::Result<Self> {
        Self::start_with(files, writer, lock, wake, store_snapshot)
    }

    /// Starts the storage thread, which calls `wake` whenever it has a report. `store` encodes and
    /// writes snapshots.
    pub(super) fn start_with(
        files: Files,
        writer: WalWriter,
        lock: File,
        wake: impl Fn() + Send + 'static,
        store: impl Fn(&Folder, &SnapshotTask) -> io::Result<u64> + Send + 'static,
    ) -> io::Result<Self> {
        let (batches, received) = bounded(WAITING_BATCHES_MAX);
        let (report, reports) = ring(WAITING_NEWS_MAX);
        let (encode, encoded) = start_encoder(files.folder()?, store)?;
        let ends = Ends { received, report, encode: encode.clone(), encoded };
        let storage = Storage {
            files,
            writer,
            ends,
            wake,
            checkpoint: None,
            waiting: None,
            put_off: None,
            tries_again: false,
            room: Ok(()),
            figures: Arc::default(),
            writes_seen: 0,
            lock,
        };
        let metrics = Arc::clone(&storage.figures);
        let thread = Builder::new().name("holdfast-store".into());
        let handle = thread.spawn(move || storage.run())?;
        let overrun = Cell::new(Overrun::No);
        Ok(Self {
            batches: Some(batches),
            encode,
            news: reports,
            overrun,
            figures: metrics,
            handle: Some(handle),
        })
    }

    /// Queues a batch of log writes after all earlier batches. Never blocks: a disk that is too far
    /// behind is reported as failed.
    pub fn write(&self, batch: WriteBatch) {
        if self.overrun.get() != Overrun::No {
            return;
        }
        // If there is no receiver, the thread has failed and has reported that.
        if let Some(batches) = &self.batches
            && let Err(TrySendError::Full(_)) = batches.try_send(batch)
        {
            self.overrun.set(Overrun::Untold);
        }
    }

    /// Frees a large value on the snapshot thread, after any pending snapshots.
    pub fn discard(&self, discarded: Discarded) {
        // If that thread has failed, the value is dropped here. The member is exiting anyway.
        let _sent = self.encode.send(Task::Discard(discarded));
    }

    /// Returns the storage thread's next report, if there is one.
    pub fn poll_report(&self) -> Option<Stored> {
        match self.overrun.get() {
            Overrun::No => self.news.pop(),
            Overrun::Told => None,
            Overrun::Untold => {
                self.overrun.set(Overrun::Told);
                let reason =
                    format!("the disk has stalled: {WAITING_BATCHES_MAX} writes are pending");
                Some(Stored::Failed(reason))
            }
        }
    }
}

impl Drop for StorageThread {
    fn drop(&mut self) {
        self.batches = None;
        if let Some(handle) = self.handle.take() {
            // Keep draining reports, so that the thread does not block on a full queue.
            while !handle.is_finished() {
                while self.news.pop().is_some() {}
                std::thread::sleep(NEWS_PAUSE);
            }
            // A thread that panicked has nothing left to finish.
            let _finished = handle.join();
        }
    }
}

/// A task for the snapshot thread.
enum Task {
    /// Encode and write a snapshot file.
    Store(SnapshotTask),
    /// Free a large value.
    Discard(Discarded),
}

/// The result of writing a snapshot.
struct Encoded {
    /// The log index of the snapshot.
    of: u64,
    /// The snapshot's log index if the snapshot was stored, or else the error.
    outcome: io::Result<u64>,
}

/// Starts the snapshot thread, with normal priority. A snapshot of 100,000 SAs takes most of a
/// second, and votes and commits must not wait for it. The thread ends when its senders are
/// dropped.
fn start_encoder(
    dir: Folder,
    store: impl Fn(&Folder, &SnapshotTask) -> io::Result<u64> + Send + 'static,
) -> io::Result<(Sender<Task>, Receiver<Encoded>)> {
    // The queue stays short: a replica encodes one snapshot at a time, and discards a value for
    // each snapshot it receives.
    let (encode, to_encode) = unbounded::<Task>();
    let (done, encoded) = unbounded();
    let store = move |task: &SnapshotTask| Encoded { of: task.index(), outcome: store(&dir, task) };
    Builder::new().name("holdfast-encode".into()).spawn(move || {
        for task in to_encode {
            match task {
                Task::Discard(discarded) => drop(discarded),
                Task::Store(task) if done.send(store(&task)).is_err() => return,
                Task::Store(_) => {}
            }
        }
    })?;
    Ok((encode, encoded))
}

fn encoder_ended() -> io::Error {
    io::Error::other("the thread that writes snapshots has exited unexpectedly")
}

/// Stores the snapshot of a task and returns its log index.
pub(super) fn store_snapshot(dir: &Folder, task: &SnapshotTask) -> io::Result<u64> {
    if let FileOp::Replace { name, bytes } = task.seal().map_err(io::Error::other)? {
        tracing::debug!(name, bytes = bytes.len(), "snapshot encoded");
        dir.replace(&name, &bytes)?;
    }
    Ok(task.index())
}

impl Room {
    /// Checks whether there is enough free space, and describes any shortage.
    fn verdict(&self) -> Result<(), String> {
        let needed = self.snapshot_bytes.max(ROOM_EACH_MIN).saturating_mul(ROOM_SNAPSHOTS);
        if self.free_bytes >= needed {
            return Ok(());
        }
        let [free, needed] = [self.free_bytes, needed].map(|bytes| bytes >> 20);
        Err(format!(
            "the disk of the data directory has {free} MiB free, but needs at least {needed} MiB"
        ))
    }
}

/// The storage thread's ends of its channels.
struct Ends {
    received: Receiver<WriteBatch>,
    report: RingSender<Stored>,
    encode: Sender<Task>,
    encoded: Receiver<Encoded>,
}

struct Storage<W> {
    files: Files,
    writer: WalWriter,
    ends: Ends,
    wake: W,
    /// The checkpoint (a new start of the log at a snapshot) that waits for its snapshot to be
    /// stored. Later batches are added to it.
    checkpoint: Option<Checkpoint>,
    /// The last batch that exists only in `checkpoint`, if its snapshot came from the leader. The
    /// log on disk ends before that snapshot.
    waiting: Option<u64>,
    /// The reason why the checkpoint's snapshot was postponed.
    put_off: Option<String>,
    /// Whether the postponed snapshot is being retried.
    tries_again: bool,
    /// The last reported state of the disk space.
    room: Result<(), String>,
    figures: Arc<DiskMetrics>,
    /// The number of writes at the last check of the disk.
    writes_seen: u64,
    lock: File,
}

impl<W: Fn()> Storage<W> {
    fn run(mut self) {
        // Votes and commits wait for this thread, and it does little but wait for the disk.
        if let Err(error) = schedule_first_in_first_out(REAL_TIME_PRIORITY) {
            tracing::debug!(%error, "cannot enable real-time scheduling for the storage thread");
        }
        let mut outcome = self.look_for_room();
        let looks = tick(ROOM_PAUSE);
        while outcome.is_ok() {
            outcome = select! {
                recv(self.ends.received) -> batch => match batch {
                    Ok(first) => self.store_group(first),
                    Err(_) => break,
                },
                recv(looks) -> _ => self.try_idle_disk().and_then(|()| self.look_for_room()),
                recv(self.ends.encoded) -> done => match done {
                    Ok(done) => self.take_encoded(done),
                    // The encoder has panicked. Its closed channel would make this loop spin.
                    Err(_) => Err(encoder_ended()),
                },
            };
        }
        // On shutdown, blocking on a pending checkpoint delays nothing else.
        if let Err(error) = outcome.and_then(|()| self.finish()) {
            self.tell(Stored::Failed(error.to_string()));
        }
    }

    /// Writes to a disk that has had nothing to do, so that a stall is known before a failover
    /// depends on that disk.
    fn try_idle_disk(&mut self) -> io::Result<()> {
        let writes = self.figures.writes();
        if std::mem::replace(&mut self.writes_seen, writes) != writes {
            return Ok(());
        }
        self.figures.idle_sync_since.store(crate::common::clock::now().0, Ordering::Relaxed);
        let outcome = self.lock.set_modified(SystemTime::now()).and_then(|()| self.lock.sync_all());
        self.figures.idle_sync_since.store(0, Ordering::Relaxed);
        outcome
    }

    fn tell(&self, mut report: Stored) {
        while let Err(untaken) = self.ends.report.push(report) {
            if self.ends.report.is_abandoned() {
                return;
            }
            report = untaken;
            std::thread::sleep(NEWS_PAUSE);
        }
        (self.wake)();
    }

    /// Stores a batch of log writes together with the batches queued behind it, up to a limit.
    fn store_group(&mut self, first: WriteBatch) -> io::Result<()> {
        let mut group = vec![first];
        while group.len() < GROUP_BATCHES_MAX {
            match self.ends.received.try_recv() {
                Ok(batch) => group.push(batch),
                Err(TryRecvError::Empty | TryRecvError::Disconnected) => break,
            }
        }
        let mut steps = Vec::new();
        let mut last = None;
        for mut batch in group {
            self.defer_checkpoint(&mut batch)?;
            if let Some(waiting) = &mut self.waiting {
                *waiting = batch.number;
                continue;
            }
            steps.extend(self.writer.write(&batch).map_err(io::Error::other)?);
            last = Some(batch.number);
        }
        let started = Instant::now();
        self.files.carry_out(steps)?;
        self.figures.note_write(started.elapsed());
        if let Some(last) = last {
            self.tell(Stored::Persisted(last));
        }
        Ok(())
    }

    /// Moves a log checkpoint out of its batch of writes if its snapshot must still be encoded or
    /// decoded. The log already holds the content of a local snapshot, but a snapshot from the
    /// leader is not stored anywhere yet.
    fn defer_checkpoint(&mut self, batch: &mut WriteBatch) -> io::Result<()> {
        let takes_time = |checkpoint: &mut Checkpoint| {
            let data = &checkpoint.snapshot.data;
            data.ready().is_none() || data.is_unread()
        };
        if let Some(checkpoint) = batch.checkpoint.take_if(takes_time) {
            if checkpoint.snapshot.data.is_unread() {
                self.waiting = Some(batch.number);
            }
            let task = self.writer.snapshot_task(&checkpoint.snapshot).map_err(io::Error::other)?;
            let _taken = self.ends.encode.send(Task::Store(task));
            (self.checkpoint, self.put_off) = (Some(checkpoint), None);
        } else if batch.checkpoint.is_some() {
            // This checkpoint also supersedes the pending checkpoint.
            (self.checkpoint, self.waiting, self.put_off) = (None, None, None);
        }
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.absorb(batch);
        }
        Ok(())
    }

    /// Handles the result of writing a snapshot. A failure is fatal for a snapshot from the leader.
    /// A local snapshot is only postponed, because the log holds its content.
    fn take_encoded(&mut self, Encoded { of, outcome }: Encoded) -> io::Result<()> {
        self.tries_again = false;
        let waits = |checkpoint: &Checkpoint| checkpoint.snapshot.index == of;
        let is_waited_for = self.checkpoint.as_ref().is_some_and(waits);
        match outcome {
            Ok(index) => {
                self.store_checkpoint(index)?;
                // Another checkpoint may still be pending.
                if self.checkpoint.is_none() {
                    self.put_off = None;
                }
            }
            Err(error) if is_waited_for && self.waiting.is_some() => return Err(error),
            Err(error) if is_waited_for => self.put_off = Some(error.to_string()),
            Err(_) => {}
        }
        self.tell_room();
        Ok(())
    }

    /// Checks the free disk space, and retries a postponed snapshot.
    fn look_for_room(&mut self) -> io::Result<()> {
        self.tell_room();
        if self.put_off.is_none() || self.tries_again {
            return Ok(());
        }
        match &self.checkpoint {
            Some(checkpoint) => {
                let task = self.writer.snapshot_task(&checkpoint.snapshot);
                let task = Task::Store(task.map_err(io::Error::other)?);
                self.tries_again = self.ends.encode.send(task).is_ok();
            }
            None => self.put_off = None,
        }
        Ok(())
    }

    /// Reports the state of the disk space if it has changed.
    fn tell_room(&mut self) {
        let found = self.files.room();
        if let Ok(space) = &found {
            self.figures.free_bytes.store(space.free_bytes, Ordering::Relaxed);
        }
        let space = match (&self.put_off, found) {
            (Some(reason), _) => {
                Err(format!("cannot write a snapshot of the replicated log: {reason}"))
            }
            (None, Ok(space)) => space.verdict(),
            // The next write will report a more specific error.
            (None, Err(_)) => return,
        };
        if self.room != space {
            self.room.clone_from(&space);
            self.tell(Stored::Room(space));
        }
    }

    /// Stores the checkpoint that was waiting for the snapshot at `index`, which is now on disk.
    fn store_checkpoint(&mut self, index: u64) -> io::Result<()> {
        let waits = |checkpoint: &mut Checkpoint| checkpoint.snapshot.index == index;
        match self.checkpoint.take_if(waits) {
            Some(checkpoint) => {
                let steps = self
                    .writer
                    .write_checkpoint_after_snapshot(&checkpoint)
                    .map_err(io::Error::other)?;
                self.files.carry_out(steps)?;
                if let Some(number) = self.waiting.take() {
                    self.tell(Stored::Persisted(number));
                }
                Ok(())
            }
            None => {
                self.writer.supersede(index);
                Ok(())
            }
        }
    }

    /// Waits for a pending checkpoint on shutdown.
    fn finish(&mut self) -> io::Result<()> {
        while self.checkpoint.is_some() && (self.put_off.is_none() || self.tries_again) {
            let encoded = self.ends.encoded.recv().map_err(|_| encoder_ended())?;
            self.take_encoded(encoded)?;
        }
        Ok(())
    }
}
