//! Bursts of vectors: packets of one SA and of one length run four at a time, and so do other short packets of like
//! size, which are collected; all others run one by one.
//!
//! Functions here have no instructions of their own: they are put in the place of their calls, and are compiled for the
//! width there.

use std::mem;

use super::alike::Alike;
use super::job::{Expanded, Job, Keyed};
use super::schedule::{Schedule, Size};
use super::upcoming::{Upcoming, prefetch_head};
use super::wide::halves::{self, Room};
use super::width::{HalfKey, Lanes, Width};
use crate::algorithm::DATA_LEN_MAX;

/// How many jobs ahead a key's context is asked for: the time of a few short packets, which is that
/// of a cache miss.
const PREFETCH_JOBS: usize = 4;
/// Packets of a lockstep.
pub(super) const LOCKSTEP: usize = 4;
/// Layouts of packets in lockstep that a width has at most.
const LAYOUTS: usize = 8;
/// Classes of all lengths of key.
const CLASSES: usize = Size::COUNT * LAYOUTS;

/// Kernels that work on four short packets at a time.
pub(super) trait Lockstep: Width {
    /// The layout of a packet with so much data, below [`LAYOUTS`]; `None` if it has none.
    fn layout(data_len: usize) -> Option<u8>;

    /// Runs the first jobs as long as four are alike, and says how many that were.
    ///
    /// # Safety
    /// The instructions must be [available](Width::is_available).
    unsafe fn run_alike<J: Job>(alike: &Alike<'_, J::Key>, layout: u8, jobs: &mut [J]) -> usize;

    /// Runs four jobs of one layout.
    ///
    /// # Safety
    /// As above.
    unsafe fn run_four<J: Job>(keys: Keys<'_>, layout: u8, jobs: [&mut J; LOCKSTEP]);

    /// Runs one job of any length that GCM allows.
    ///
    /// # Safety
    /// As above.
    unsafe fn run_one<J: Job>(job: &mut J, upcoming: Upcoming);
}

/// Keys of one size for each packet of a lockstep.
#[derive(Clone, Copy)]
pub(super) struct Keys<'k> {
    pub(super) schedules: [&'k Schedule; LOCKSTEP],
    pub(super) size: Size,
}

/// Runs every job, in any order.
///
/// # Safety
/// The instructions of the width must be [available](Width::is_available).
#[inline(always)]
pub(super) unsafe fn run<'k, W: Lockstep, J: Keyed<'k>>(mut jobs: &mut [J]) {
    let room = &mut Room::new();
    if jobs.len() < LOCKSTEP {
        // SAFETY: the caller says that the instructions are there.
        return jobs.iter_mut().for_each(|job| unsafe { alone::<W, J>(room, job, None) });
    }
    let mut last = None;
    for job in jobs.iter().take(PREFETCH_JOBS) {
        prefetch::<W, J>(job, &mut last);
    }
    // Made when the first has to wait: it takes as long as a packet.
    let mut waiting = None;
    while let [first, ..] = jobs {
        let class = class::<W, J>(first);
        let leading = class.filter(|class| are_four::<W, J>(*class, jobs));
        // SAFETY: the caller says that the instructions are there.
        let done = leading.map_or(0, |class| unsafe { alike::<W, J>(room, class, jobs) });
        if done > 0 {
            jobs = jobs.get_mut(done..).unwrap_or_default();
            for ahead in jobs.iter().take(PREFETCH_JOBS) {
                prefetch::<W, J>(ahead, &mut last);
            }
            continue;
        }
        jobs = match (leading, jobs) {
            // Four of a class that come one behind the other need not be collected.
            (Some(class), [a, b, c, d, rest @ ..]) => {
                for ahead in rest.iter().take(PREFETCH_JOBS) {
                    prefetch::<W, J>(ahead, &mut last);
                }
                // SAFETY: as above.
                unsafe { together::<W, J>(room, class, [a, b, c, d]) };
                rest
            }
            (_, [job, rest @ ..]) => {
                if let Some(ahead) = rest.get(PREFETCH_JOBS - 1) {
                    prefetch::<W, J>(ahead, &mut last);
                }
                // The kernel of the next packet would begin too early for lines that this one's kernel prefetches.
                let upcoming = Upcoming::during(job.data(), rest.get(1).map(Job::data));
                let waiting = waiting.get_or_insert_with(Waiting::new);
                // SAFETY: as above.
                unsafe { waiting.take::<W>(room, class, job, upcoming) };
                rest
            }
            (_, []) => break,
        };
    }
    if let Some(waiting) = &mut waiting {
        // SAFETY: as above.
        unsafe { waiting.run_rest::<W>(room) };
    }
}

/// Whether there are four jobs or more, and those behind the first are of its class.
#[inline(always)]
fn are_four<W: Lockstep, J: Job>(first: Class, jobs: &[J]) -> bool {
    let [a, b, c, d, ..] = jobs else { return false };
    let is_alike = |job: &J| {
        // Mostly they are of one length.
        let is_as_long = job.data_len() == a.data_len() && job.aad_len() == a.aad_len();
        if is_as_long {
            size::<W, J>(job) == Some(first.size)
        } else {
            class::<W, J>(job) == Some(first)
        }
    };
    is_alike(b) && is_alike(c) && is_alike(d)
}

/// Prefetches the head of a job's data, and its key unless the previous job has the same.
#[inline(always)]
fn prefetch<W: Lockstep, J: Job>(job: &J, last: &mut Option<*const J::Key>) {
    prefetch_head(job.data());
    let key = job.key();
    if *last == Some(std::ptr::from_ref(key)) {
        return;
    }
    *last = Some(key);
    let Some(key) = key.vectors::<W>() else {
        return half::<W>(key).into_iter().for_each(|key| key.half.prefetch(key.size));
    };
    match job.data_len().div_ceil(16) {
        0..=6 => key.schedule.half().prefetch(key.size),
        blocks => key.schedule.prefetch(blocks, key.size),
    }
}

/// A key of which half is kept, if this width takes such.
#[inline(always)]
fn half<W: Lockstep>(key: &impl Expanded) -> Option<HalfKey<'_>> {
    key.half().filter(|_| W::LANES == Lanes::Wide)
}

/// The size of a job's key, if it is one for these kernels.
#[inline(always)]
fn size<W: Lockstep, J: Job>(job: &J) -> Option<Size> {
    match job.key().vectors::<W>() {
        Some(key) => Some(key.size),
        None => half::<W>(job.key()).map(|key| key.size),
    }
}

/// Packets that can run in lockstep.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Class {
    size: Size,
    layout: u8,
}

/// The class of a job, if its data is short enough, its AAD no more than a block, and its key one for
/// these kernels.
#[inline(always)]
fn class<W: Lockstep, J: Job>(job: &J) -> Option<Class> {
    let size = size::<W, J>(job)?;
    let layout = W::layout(job.data_len()).filter(|_| job.aad_len() <= 16)?;
    Some(Class { size, layout })
}

/// Runs the first jobs as long as four have key and lengths in common; says how many that were.
///
/// # Safety
/// The instructions of the width must be [available](Width::is_available).
#[inline(always)]
unsafe fn alike<'k, W: Lockstep, J: Keyed<'k>>(
    room: &mut Room,
    class: Class,
    jobs: &mut [J],
) -> usize {
    let [a, _, _, d, ..] = jobs else { return 0 };
    if !std::ptr::eq(a.key(), d.key()) || a.data_len() != d.data_len() {
        return 0;
    }
    let Some(alike) = Alike::of(a) else { return 0 };
    match half::<W>(a.lasting_key()) {
        // SAFETY: there is a half, so the instructions of its kernels are there.
        Some(half) => unsafe { halves::run_alike(room, (half, &alike), class.layout, jobs) },
        // SAFETY: the caller says that the instructions are there.
        None => unsafe { W::run_alike(&alike, class.layout, jobs) },
    }
}

/// Short packets that wait for others of their class.
struct Waiting<'a, J> {
    classes: [[Option<&'a mut J>; LOCKSTEP]; CLASSES],
    counts: [u8; CLASSES],
}

impl<'a, J: Job> Waiting<'a, J> {
    #[inline(always)]
    fn new() -> Self {
        Self { classes: [const { [const { None }; LOCKSTEP] }; CLASSES], counts: [0; CLASSES] }
    }

    /// Runs a job of this class by itself, with three that waited for it, or later.
    ///
    /// # Safety
    /// The instructions of the width must be [available](Width::is_available).
    #[inline(always)]
    unsafe fn take<'k, W: Lockstep>(
        &mut self,
        room: &mut Room,
        class: Option<Class>,
        job: &'a mut J,
        upcoming: Upcoming,
    ) where
        J: Keyed<'k>,
    {
        let Some(class) = class else {
            // SAFETY: the caller says that the instructions are there.
            return unsafe { alone::<W, J>(room, job, Some(upcoming)) };
        };
        let index = class.size as usize * LAYOUTS + usize::from(class.layout);
        let (Some(waiting), Some(count)) =
            (self.classes.get_mut(index), self.counts.get_mut(index))
        else {
            // SAFETY: as above.
            return unsafe { alone::<W, J>(room, job, None) };
        };
        if let Some(place) = waiting.get_mut(usize::from(*count)) {
            *place = Some(job);
            *count += 1;
        }
        if usize::from(*count) == LOCKSTEP {
            *count = 0;
            if let [Some(a), Some(b), Some(c), Some(d)] = mem::take(waiting) {
                // SAFETY: as above.
                unsafe { together::<W, J>(room, class, [a, b, c, d]) };
            }
        }
    }

    /// Runs what still waits, each job by itself.
    ///
    /// # Safety
    /// The instructions of the width must be [available](Width::is_available).
    #[inline(always)]
    unsafe fn run_rest<'k, W: Lockstep>(&mut self, room: &mut Room)
    where
        J: Keyed<'k>,
    {
        for (jobs, count) in self.classes.iter_mut().zip(self.counts) {
            if count == 0 {
                continue;
            }
            for job in jobs.iter_mut().flatten() {
                // SAFETY: the caller says that the instructions are there.
                unsafe { alone::<W, J>(room, job, None) };
            }
        }
    }
}

/// One packet by itself.
///
/// # Safety
/// The instructions of the width must be [available](Width::is_available).
#[inline(always)]
unsafe fn alone<'k, W: Lockstep, J: Keyed<'k>>(
    room: &mut Room,
    job: &mut J,
    upcoming: Option<Upcoming>,
) {
    let upcoming = upcoming.unwrap_or(Upcoming::none(job.data()));
    if job.data_len() as u64 > DATA_LEN_MAX {
        job.run_alone();
    } else if job.key().vectors::<W>().is_some() {
        // SAFETY: the caller says that the instructions are there.
        unsafe { W::run_one(job, upcoming) }
    } else if let Some(half) = half::<W>(job.lasting_key()) {
        // SAFETY: there is a half, so the instructions of its kernels are there.
        unsafe { halves::run_one(room, half, job, upcoming) }
    } else {
        job.run_alone();
    }
}

/// Four packets of a class.
///
/// # Safety
/// The instructions of the width must be [available](Width::is_available).
#[inline(always)]
unsafe fn together<'k, W: Lockstep, J: Keyed<'k>>(
    room: &mut Room,
    class: Class,
    jobs: [&mut J; LOCKSTEP],
) {
    let [a, b, c, d] = &jobs;
    let (Some(a), Some(b), Some(c), Some(d)) = (
        a.lasting_key().vectors::<W>(),
        b.lasting_key().vectors::<W>(),
        c.lasting_key().vectors::<W>(),
        d.lasting_key().vectors::<W>(),
    ) else {
        if W::LANES == Lanes::Wide {
            // SAFETY: the caller says that the instructions are there.
            return unsafe { halves::run_four(room, (class.size, class.layout), jobs) };
        }
        // SAFETY: the caller says that the instructions are there.
        return jobs.into_iter().for_each(|job| unsafe { alone::<W, J>(room, job, None) });
    };
    let schedules = [a.schedule, b.schedule, c.schedule, d.schedule];
    // SAFETY: as above.
    unsafe { W::run_four(Keys { schedules, size: class.size }, class.layout, jobs) };
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::width::{Narrow, Wide};
    use super::Lockstep;
    use crate::self_test::BURST_LENS;

    fn layouts<W: Lockstep>(lens: impl Iterator<Item = usize>) -> BTreeSet<u8> {
        lens.filter_map(W::layout).collect()
    }

    #[test]
    fn the_self_test_knows_a_length_of_every_layout() {
        let tested = || BURST_LENS.iter().copied();
        assert_eq!(layouts::<Wide>(tested()), layouts::<Wide>(0..2000));
        assert_eq!(layouts::<Narrow>(tested()), layouts::<Narrow>(0..2000));
    }
}
