//! The thread that waits for the disk, so that the controller does not, and the one that encodes, reads,
//! seals and writes snapshots, so that no vote and no commit waits for that.
//!
//! ```text
//!   batch --> written, synced, reported
//!     '--- with a snapshot that is still to be encoded ---> encoder (an ordinary thread)
//!     |          what is stored meanwhile is taken in          |  snapshot's file written, synced
//!     |    checkpoint written, files before it deleted <-------'
//!     '--- with a snapshot that a leader sent ------------> encoder: it is read first
//!                what comes behind it is taken in and waits    |
//!          checkpoint written, all of that reported <----------'
//! ```
//!
//! A snapshot of our own for which the disk has no room is put off: what it would shorten is stored. Every
//! member has the same snapshot, so a member that ended for it would only be the first of all.

use super::files::{Files, Folder, Room};
use crate::os::schedule_first_in_first_out;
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

/// Batches that may wait for the disk. When so many do, it has stood still for seconds while those of others
/// did not: it counts as failed. The controller never waits for it.
pub(super) const WAITING_BATCHES_MAX: usize = 4_096;

/// Batches that share one sync at most: what arrives while the disk is busy.
const GROUP_BATCHES_MAX: usize = 256;

/// News that may wait for the controller: it takes all of them in each of its turns.
const WAITING_NEWS_MAX: usize = 1_024;

/// Pause before news are offered again to a controller that has left so many untaken.
const NEWS_PAUSE: Duration = Duration::from_millis(1);

/// Below the controller, above ordinary threads.
const REAL_TIME_PRIORITY: i32 = 9;

/// Pause between two looks at the disk's room, and before a snapshot that was put off is tried again.
const ROOM_PAUSE: Duration = Duration::from_secs(2);

/// So many snapshots should fit beside what is stored: the next one is written before the last one goes, and
/// the log grows meanwhile.
const ROOM_SNAPSHOTS: u64 = 3;
/// What a snapshot is taken to need at least, in octets: while it is small the log needs more.
const ROOM_EACH_MIN: u64 = 4 << 20;

/// News of the storage thread.
#[derive(Debug)]
pub enum Stored {
    /// Whether the disk has room; why not.
    Room(Result<(), String>),
    /// The batch of this number and all before it are on the disk.
    Persisted(u64),
    /// The disk failed; nothing more will be stored.
    Failed(String),
}

/// What the disk takes, for whoever watches it.
#[derive(Debug, Default)]
pub struct DiskFigures {
    writes: AtomicU64,
    writes_us: AtomicU64,
    free_bytes: AtomicU64,
    /// The start time of the unfinished sync of an idle disk, or 0 if there is none.
    idle_sync_since: AtomicU64,
}

impl DiskFigures {
    /// Groups of batches that were written and synced.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// How long all of them took together, microseconds.
    #[must_use]
    pub fn writes_us(&self) -> u64 {
        self.writes_us.load(Ordering::Relaxed)
    }

    /// Octets that are free on the log's disk.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed)
    }

    /// Returns when the sync of an idle disk began, if it has not finished yet.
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

/// The controller's end of the storage thread. Dropping it lets the thread finish what it has.
#[derive(Debug)]
pub struct StorageThread {
    batches: Option<Sender<WriteBatch>>,
    encode: Sender<Task>,
    /// A ring, because a channel's receiver spins for a sender that it preempted in the middle of sending.
    news: RingReceiver<Stored>,
    overrun: Cell<Overrun>,
    /// What the disk takes.
    pub figures: Arc<DiskFigures>,
    handle: Option<JoinHandle<()>>,
}

/// Whether more batches came than may wait. Nothing is written behind one that was left out.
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

    /// Starts the storage thread, which calls `wake` whenever it has news; `store` makes and stores the snapshots.
    pub(super) fn start_with(
        files: Files,
        writer: WalWriter,
        lock: File,
        wake: impl Fn() + Send + 'static,
        store: impl Fn(&Folder, &SnapshotTask) -> io::Result<u64> + Send + 'static,
    ) -> io::Result<Self> {
        let (batches, received) = bounded(WAITING_BATCHES_MAX);
        let (report, news) = ring(WAITING_NEWS_MAX);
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
        let figures = Arc::clone(&storage.figures);
        let thread = Builder::new().name("holdfast-store".into());
        let handle = thread.spawn(move || storage.run())?;
        let overrun = Cell::new(Overrun::No);
        Ok(Self { batches: Some(batches), encode, news, overrun, figures, handle: Some(handle) })
    }

    /// Stores a batch behind all earlier ones. Never waits: a disk that is too far behind has failed.
    pub fn write(&self, batch: WriteBatch) {
        if self.overrun.get() != Overrun::No {
            return;
        }
        // Without a receiver the thread has failed and its news say so.
        if let Some(batches) = &self.batches
            && let Err(TrySendError::Full(_)) = batches.try_send(batch)
        {
            self.overrun.set(Overrun::Untold);
        }
    }

    /// Drops something large, behind the snapshots that are to be made.
    pub fn discard(&self, discarded: Discarded) {
        // Without a receiver it is dropped here: the thread has failed, and the member ends.
        let _sent = self.encode.send(Task::Discard(discarded));
    }

    /// The next piece of news, if there is one.
    pub fn poll_news(&self) -> Option<Stored> {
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
            // It must not wait for somebody to take its news.
            while !handle.is_finished() {
                while self.news.pop().is_some() {}
                std::thread::sleep(NEWS_PAUSE);
            }
            // A thread that panicked has nothing left to finish.
            let _finished = handle.join();
        }
    }
}

/// What there is time for beside the storage thread.
enum Task {
    /// Make the file of a snapshot.
    Store(SnapshotTask),
    /// Drop it.
    Discard(Discarded),
}

/// What became of a snapshot.
struct Encoded {
    /// The entry it is of.
    of: u64,
    /// The entry again once the snapshot is stored, or why it is not.
    outcome: io::Result<u64>,
}

/// Makes the files of snapshots with ordinary priority: with a hundred thousand SAs that takes the better part
/// of a second, for which no vote and no commit may wait. It ends with its senders.
fn start_encoder(
    folder: Folder,
    store: impl Fn(&Folder, &SnapshotTask) -> io::Result<u64> + Send + 'static,
) -> io::Result<(Sender<Task>, Receiver<Encoded>)> {
    // A replica has one snapshot at a time to encode, and discards something with each it receives.
    let (encode, to_encode) = unbounded::<Task>();
    let (done, encoded) = unbounded();
    let store =
        move |task: &SnapshotTask| Encoded { of: task.index(), outcome: store(&folder, task) };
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

/// Stores the snapshot of a task; its index.
pub(super) fn store_snapshot(folder: &Folder, task: &SnapshotTask) -> io::Result<u64> {
    if let FileOp::Replace { name, bytes } = task.seal().map_err(io::Error::other)? {
        tracing::debug!(name, bytes = bytes.len(), "snapshot encoded");
        folder.replace(&name, &bytes)?;
    }
    Ok(task.index())
}

impl Room {
    /// Whether it will do; why not.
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
    /// Waits for its snapshot to be stored. It grows by what is stored meanwhile.
    checkpoint: Option<Checkpoint>,
    /// The last batch that is nowhere but in that checkpoint, whose snapshot a leader sent: the log on the
    /// disk ends before it.
    waiting: Option<u64>,
    /// Why the snapshot of that checkpoint could not be stored yet.
    put_off: Option<String>,
    /// It is being tried again.
    tries_again: bool,
    /// What was told of the disk's room.
    room: Result<(), String>,
    figures: Arc<DiskFigures>,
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
                    // It ends with this thread, or by a panic: waiting for it would spin.
                    Err(_) => Err(encoder_ended()),
                },
            };
        }
        // At the end nobody waits for anything any more.
        if let Err(error) = outcome.and_then(|()| self.finish()) {
            self.tell(Stored::Failed(error.to_string()));
        }
    }

    /// Writes to a disk that has had nothing to do, so that a stall is known before a failover depends on that disk.
    fn try_idle_disk(&mut self) -> io::Result<()> {
        let writes = self.figures.writes();
        if std::mem::replace(&mut self.writes_seen, writes) != writes {
            return Ok(());
        }
        self.figures.idle_sync_since.store(crate::clock::now().0, Ordering::Relaxed);
        let outcome = self.lock.set_modified(SystemTime::now()).and_then(|()| self.lock.sync_all());
        self.figures.idle_sync_since.store(0, Ordering::Relaxed);
        outcome
    }

    fn tell(&self, mut news: Stored) {
        while let Err(untaken) = self.ends.report.push(news) {
            if self.ends.report.is_abandoned() {
                return;
            }
            news = untaken;
            std::thread::sleep(NEWS_PAUSE);
        }
        (self.wake)();
    }

    /// Stores a batch with everything that waits behind it, up to a limit.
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
        let begun = Instant::now();
        self.files.carry_out(steps)?;
        self.figures.note_write(begun.elapsed());
        if let Some(last) = last {
            self.tell(Stored::Persisted(last));
        }
        Ok(())
    }

    /// Takes a checkpoint out of its batch when its snapshot is still to be encoded: what it would
    /// begin anew is stored already, only longer. Or still to be read: that is stored nowhere.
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
            // It supersedes the one that waits as well.
            (self.checkpoint, self.waiting, self.put_off) = (None, None, None);
        }
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.absorb(batch);
        }
        Ok(())
    }

    /// A snapshot is stored, or it is not. One that a leader sent is needed; of our own the log has the contents.
    fn take_encoded(&mut self, Encoded { of, outcome }: Encoded) -> io::Result<()> {
        self.tries_again = false;
        let waits = |checkpoint: &Checkpoint| checkpoint.snapshot.index == of;
        let is_waited_for = self.checkpoint.as_ref().is_some_and(waits);
        match outcome {
            Ok(index) => {
                self.store_checkpoint(index)?;
                // Another one may still wait.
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

    /// Looks whether the disk has room, and tries again what was put off.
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

    /// Tells of the disk's room when that has changed.
    fn tell_room(&mut self) {
        let found = self.files.room();
        if let Ok(room) = &found {
            self.figures.free_bytes.store(room.free_bytes, Ordering::Relaxed);
        }
        let room = match (&self.put_off, found) {
            (Some(reason), _) => {
                Err(format!("cannot write a snapshot of the replicated log: {reason}"))
            }
            (None, Ok(room)) => room.verdict(),
            // Who writes there hears more.
            (None, Err(_)) => return,
        };
        if self.room != room {
            self.room.clone_from(&room);
            self.tell(Stored::Room(room));
        }
    }

    /// Stores the checkpoint that waits for the snapshot at `index`, which is stored.
    fn store_checkpoint(&mut self, index: u64) -> io::Result<()> {
        let waits = |checkpoint: &mut Checkpoint| checkpoint.snapshot.index == index;
        match self.checkpoint.take_if(waits) {
            Some(checkpoint) => {
                let steps = self.writer.write_behind(&checkpoint).map_err(io::Error::other)?;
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

    /// Waits for a checkpoint that is under way: at the end it holds nobody up.
    fn finish(&mut self) -> io::Result<()> {
        while self.checkpoint.is_some() && (self.put_off.is_none() || self.tries_again) {
            let encoded = self.ends.encoded.recv().map_err(|_| encoder_ended())?;
            self.take_encoded(encoded)?;
        }
        Ok(())
    }
}
