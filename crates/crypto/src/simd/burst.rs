//! Scheduling of an AES-GCM burst onto the SIMD kernels.
//!
//! Short packets run four at a time ("in lockstep"), either as a run of equal-length packets of one
//! SA, or after being grouped by size. All other packets run one by one.
//!
//! These functions enable no target features. They are inlined into their callers, and so compiled
//! for the caller's vector width.

use std::mem;

use super::job::{Expanded, Job, Keyed};
use super::same_sa_run::SameSaRun;
use super::schedule::{Schedule, Size};
use super::upcoming::{Upcoming, prefetch_head};
use super::wide::compact_keys::{self, Scratch};
use super::width::{HalfKey, Lanes, Width};
use crate::algorithm::DATA_LEN_MAX;

/// The prefetch distance for cipher keys, in packets of a burst. A few short packets take about as
/// long as a cache miss.
const PREFETCH_JOBS: usize = 4;
/// The number of short packets that one AES-GCM kernel call processes together ("in lockstep").
pub(super) const LOCKSTEP: usize = 4;
/// The maximum number of four-packet kernels per vector width. Each kernel handles one range of
/// data lengths, called a layout.
const LAYOUTS: usize = 8;
/// The number of combinations of AES key size and data length range (layout), each of which has its
/// own four-packet kernel.
const CLASSES: usize = Size::COUNT * LAYOUTS;

/// AES-GCM kernels that work on four short packets at a time.
pub(super) trait Lockstep: Width {
    /// Returns the index, below [`LAYOUTS`], of the AES-GCM kernel that processes four packets of
    /// this data length together, or `None` if such packets must be processed one by one.
    fn layout(data_len: usize) -> Option<u8>;

    /// Encrypts or decrypts the leading AES-GCM packets of `jobs` in groups of four while they have
    /// the key, lengths and SPI in `same_sa`. Returns the number of jobs processed.
    ///
    /// # Safety
    /// The instructions must be [available](Width::is_available).
    unsafe fn run_same_sa<J: Job>(
        same_sa: &SameSaRun<'_, J::Key>,
        layout: u8,
        jobs: &mut [J],
    ) -> usize;

    /// Encrypts or decrypts four AES-GCM packets whose data lengths are in the same range
    /// (`layout`).
    ///
    /// # Safety
    /// The instructions must be [available](Width::is_available).
    unsafe fn run_four<J: Job>(keys: Keys<'_>, layout: u8, jobs: [&mut J; LOCKSTEP]);

    /// Encrypts or decrypts one packet of any length that AES-GCM allows.
    ///
    /// # Safety
    /// The instructions must be [available](Width::is_available).
    unsafe fn run_one<J: Job>(job: &mut J, upcoming: Upcoming);
}

/// The AES-GCM keys of four packets that are processed together. All have the same size.
#[derive(Clone, Copy)]
pub(super) struct Keys<'k> {
    pub(super) schedules: [&'k Schedule; LOCKSTEP],
    pub(super) size: Size,
}

/// Encrypts or decrypts every packet of a burst with the AES-GCM kernels of vector width `W`, in
/// any order.
///
/// # Safety
/// The instructions of the width must be [available](Width::is_available).
#[inline(always)]
pub(super) unsafe fn run<'k, W: Lockstep, J: Keyed<'k>>(mut jobs: &mut [J]) {
    let room = &mut Scratch::new();
    if jobs.len() < LOCKSTEP {
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        return jobs.iter_mut().for_each(|job| unsafe { alone::<W, J>(room, job, None) });
    }
    let mut last = None;
    for job in jobs.iter().take(PREFETCH_JOBS) {
        prefetch::<W, J>(job, &mut last);
    }
    // Initialized only when needed, because that takes as long as processing a packet.
    let mut waiting = None;
    while let [first, ..] = jobs {
        let class = class::<W, J>(first);
        let leading = class.filter(|class| are_four::<W, J>(*class, jobs));
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        let done = leading.map_or(0, |class| unsafe { same_sa::<W, J>(room, class, jobs) });
        if done > 0 {
            jobs = jobs.get_mut(done..).unwrap_or_default();
            for ahead in jobs.iter().take(PREFETCH_JOBS) {
                prefetch::<W, J>(ahead, &mut last);
            }
            continue;
        }
        jobs = match (leading, jobs) {
            // Four consecutive jobs of one class need not be queued.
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
                // Prefetch for the packet after next, because lines requested now would arrive too
                // late for the next packet.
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

/// Returns whether the first four AES-GCM jobs can be processed in one kernel call: there are at
/// least four, and the second to fourth have the key size and length range `first`.
#[inline(always)]
fn are_four<W: Lockstep, J: Job>(first: Class, jobs: &[J]) -> bool {
    let [a, b, c, d, ..] = jobs else { return false };
    let is_same_sa = |job: &J| {
        // Fast path: consecutive packets usually have the same length.
        let is_as_long = job.data_len() == a.data_len() && job.aad_len() == a.aad_len();
        if is_as_long {
            size::<W, J>(job) == Some(first.size)
        } else {
            class::<W, J>(job) == Some(first)
        }
    };
    is_same_sa(b) && is_same_sa(c) && is_same_sa(d)
}

/// Prefetches the start of a packet's data for AES-GCM, and its expanded key unless the previous
/// packet of the burst has the same key.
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

/// Returns the AES-GCM key schedule if it is stored at half size and `W` is the 512-bit width,
/// which alone supports such keys.
#[inline(always)]
fn half<W: Lockstep>(key: &impl Expanded) -> Option<HalfKey<'_>> {
    key.half().filter(|_| W::LANES == Lanes::Wide)
}

/// Returns the AES key size of a packet's key, or `None` if the key was not expanded for width `W`.
#[inline(always)]
fn size<W: Lockstep, J: Job>(job: &J) -> Option<Size> {
    match job.key().vectors::<W>() {
        Some(key) => Some(key.size),
        None => half::<W>(job.key()).map(|key| key.size),
    }
}

/// An AES key size and a range of data lengths (layout). Four packets of the same class can be
/// processed together.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Class {
    size: Size,
    layout: u8,
}

/// Returns the key size and length range by which a job is grouped with three others. Returns
/// `None` if no four-packet kernel handles its data length, its AAD exceeds one block, or its key
/// was not expanded for width `W`.
#[inline(always)]
fn class<W: Lockstep, J: Job>(job: &J) -> Option<Class> {
    let size = size::<W, J>(job)?;
    let layout = W::layout(job.data_len()).filter(|_| job.aad_len() <= 16)?;
    Some(Class { size, layout })
}

/// Encrypts or decrypts the leading AES-GCM packets of `jobs` in groups of four while they share
/// key, lengths and SPI. Returns the number of jobs processed.
///
/// # Safety
/// The instructions of the width must be [available](Width::is_available).
#[inline(always)]
unsafe fn same_sa<'k, W: Lockstep, J: Keyed<'k>>(
    room: &mut Scratch,
    class: Class,
    jobs: &mut [J],
) -> usize {
    let [a, _, _, d, ..] = jobs else { return 0 };
    if !std::ptr::eq(a.key(), d.key()) || a.data_len() != d.data_len() {
        return 0;
    }
    let Some(same_sa) = SameSaRun::of(a) else { return 0 };
    match half::<W>(a.key_ref()) {
        // SAFETY: a `HalfKey` only exists on a CPU that supports the 512-bit kernels.
        Some(half) => unsafe {
            compact_keys::run_same_sa(room, half, &same_sa, class.layout, jobs)
        },
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        None => unsafe { W::run_same_sa(&same_sa, class.layout, jobs) },
    }
}

/// Queues of short packets that wait until there are four with the same key size and length range,
/// which are then processed together.
struct Waiting<'a, J> {
    classes: [[Option<&'a mut J>; LOCKSTEP]; CLASSES],
    counts: [u8; CLASSES],
}

impl<'a, J: Job> Waiting<'a, J> {
    #[inline(always)]
    fn new() -> Self {
        Self { classes: [const { [const { None }; LOCKSTEP] }; CLASSES], counts: [0; CLASSES] }
    }

    /// Queues an AES-GCM job with others of the same key size and length range (`class`), and
    /// processes the queue once it holds four jobs. A job without a class is processed at once.
    ///
    /// # Safety
    /// The instructions of the width must be [available](Width::is_available).
    #[inline(always)]
    unsafe fn take<'k, W: Lockstep>(
        &mut self,
        room: &mut Scratch,
        class: Option<Class>,
        job: &'a mut J,
        upcoming: Upcoming,
    ) where
        J: Keyed<'k>,
    {
        let Some(class) = class else {
            // SAFETY: the caller guarantees that the CPU supports the required instructions.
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

    /// Processes the queued AES-GCM jobs that did not fill a group of four, one by one.
    ///
    /// # Safety
    /// The instructions of the width must be [available](Width::is_available).
    #[inline(always)]
    unsafe fn run_rest<'k, W: Lockstep>(&mut self, room: &mut Scratch)
    where
        J: Keyed<'k>,
    {
        for (jobs, count) in self.classes.iter_mut().zip(self.counts) {
            if count == 0 {
                continue;
            }
            for job in jobs.iter_mut().flatten() {
                // SAFETY: the caller guarantees that the CPU supports the required instructions.
                unsafe { alone::<W, J>(room, job, None) };
            }
        }
    }
}

/// Encrypts or decrypts a single packet of a burst, outside a group of four.
///
/// # Safety
/// The instructions of the width must be [available](Width::is_available).
#[inline(always)]
unsafe fn alone<'k, W: Lockstep, J: Keyed<'k>>(
    room: &mut Scratch,
    job: &mut J,
    upcoming: Option<Upcoming>,
) {
    let upcoming = upcoming.unwrap_or(Upcoming::none(job.data()));
    if job.data_len() as u64 > DATA_LEN_MAX {
        job.run_portable();
    } else if job.key().vectors::<W>().is_some() {
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
        unsafe { W::run_one(job, upcoming) }
    } else if let Some(half) = half::<W>(job.key_ref()) {
        // SAFETY: a `HalfKey` only exists on a CPU that supports the 512-bit kernels.
        unsafe { compact_keys::run_one(room, half, job, upcoming) }
    } else {
        job.run_portable();
    }
}

/// Encrypts or decrypts four packets with the same AES key size and length range (`class`)
/// together.
///
/// # Safety
/// The instructions of the width must be [available](Width::is_available).
#[inline(always)]
unsafe fn together<'k, W: Lockstep, J: Keyed<'k>>(
    room: &mut Scratch,
    class: Class,
    jobs: [&mut J; LOCKSTEP],
) {
    let [a, b, c, d] = &jobs;
    let (Some(a), Some(b), Some(c), Some(d)) = (
        a.key_ref().vectors::<W>(),
        b.key_ref().vectors::<W>(),
        c.key_ref().vectors::<W>(),
        d.key_ref().vectors::<W>(),
    ) else {
        if W::LANES == Lanes::Wide {
            // SAFETY: the caller guarantees that the CPU supports the required instructions.
            return unsafe { compact_keys::run_four(room, class.size, class.layout, jobs) };
        }
        // SAFETY: the caller guarantees that the CPU supports the required instructions.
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
    fn cipher_self_test_covers_every_simd_code_path_for_four_packet_aes_gcm() {
        let tested = || BURST_LENS.iter().copied();
        assert_eq!(layouts::<Wide>(tested()), layouts::<Wide>(0..2000));
        assert_eq!(layouts::<Narrow>(tested()), layouts::<Narrow>(0..2000));
    }
}
