//! The harness's side of the file that it shares with `switch.c`, which describes the fields.

use crate::Result;
use crate::case::Direction;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The member number by which the benchmark's simulated switch identifies the standalone baseline
/// worker. The real members are 1 to 3.
pub(crate) const BARE_WORKER: u8 = 4;
/// The size of a worker's receive ring.
pub(crate) const RX_DESCRIPTORS: u64 = 4_096;
/// The number of generated packets after which the sequence of packet sizes repeats.
pub(crate) const SIZE_PATTERN: usize = 240;

const COUNTS: u64 = 256;
const COUNTS_BYTES: usize = 256;
const BUFFERS: u64 = 512;
const MAPPED: u64 = BUFFERS + 8;
const PATTERN: u64 = 4_096;
const TIMELINE: u64 = 8_192;
const TIMELINE_MS: usize = 32_768;
const SAMPLE: u64 = 1 << 18;
pub(crate) const SAMPLES: u64 = 256;
const SAMPLE_BYTES: usize = 1_600;
const TUNNEL: u64 = 1 << 23;
const TUNNEL_BYTES: u64 = 32;
const TEMPLATES: u64 = 12 << 20;
const TAPE_BYTES: u64 = 256 << 20;
/// The number of bytes of a tape that are written at once.
const RECORDER_BYTES: usize = 1 << 18;
/// The size of the file that is shared with the traffic generator. It fits two sets of prebuilt
/// IMIX frames for the largest number of tunnels. Only the pages in use take memory.
const FILE_BYTES: u64 = 1 << 30;

/// The offset of one prebuilt frame within the traffic generator's data for a tunnel, and the
/// length of that frame.
pub(crate) type Place = (usize, usize);

/// The 64-bit settings through which the benchmark controls its traffic generator, in their order
/// in the shared file.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Setting {
    Trial,
    Packets,
    Pps,
    Ingress,
    IsBare,
    Killed,
    NapNs,
    SyncNs,
    Tunnels,
    Stride,
    Active,
    WarmUpNs,
    Vlan,
    TapeFrames,
    TapeWarmUp,
    SamplesAll,
}

/// The counters of the benchmark's traffic generator and sink for the current traffic run.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) sent: u64,
    pub(crate) received: u64,
    /// The number of generated packets that were lost because the worker's receive ring was full.
    pub(crate) missed: u64,
    /// The number of generated packets that were lost because they were sent to a killed member.
    pub(crate) unreachable: u64,
    /// ESP packets that directly follow a packet of the same SA and do not have a higher sequence
    /// number.
    pub(crate) misnumbered: u64,
    pub(crate) longest_gap_ns: u64,
    /// The number of times that the benchmarked worker thread lost its CPU.
    pub(crate) stalls: u64,
    pub(crate) stalled_ns: u64,
    pub(crate) longest_poll_ns: u64,
    pub(crate) slowest_sync_ns: u64,
    samples: u64,
    /// The time from the start of the traffic run until the last packet came out of the gateway.
    pub(crate) elapsed_ns: u64,
    /// The number of page faults of the benchmarked worker thread.
    pub(crate) page_faults: u64,
    /// The time from the start of the traffic run until the worker's receive ring first overflowed,
    /// or 0 if it never did.
    pub(crate) first_miss_ns: u64,
    /// The time from the start of the traffic run until a new owner announced the cluster VIP, or 0
    /// if the owner did not change.
    pub(crate) moved_ns: u64,
    /// The number of a tape's packets that came out of the outside port.
    pub(crate) encrypted: u64,
    /// The packets and the worker's cycles in the timed part of a tape. The cycles include the
    /// `source_cycles`, in which the switch copied the frames.
    pub(crate) timed_frames: u64,
    pub(crate) timed_cycles: u64,
    pub(crate) source_cycles: u64,
    /// The `timed_cycles`, plus the cycles in which the worker did not have its CPU.
    pub(crate) wall_cycles: u64,
}

impl Counts {
    /// Returns the number of generated packets that have not come out of the gateway, because they
    /// are lost or still inside a member.
    pub(crate) const fn outstanding(&self) -> u64 {
        self.sent.saturating_sub(self.received)
    }

    /// Returns the number of the benchmark's packets that a cluster member has received from its
    /// port and has not sent on.
    pub(crate) const fn inside_members(&self) -> u64 {
        self.outstanding().saturating_sub(self.missed + self.unreachable)
    }
}

/// The memory-mapped file through which the benchmark controls the traffic generator, simulated
/// switch and sink that are preloaded into each process under test.
#[derive(Debug)]
pub(crate) struct Switch {
    file: File,
    path: PathBuf,
}

impl Switch {
    pub(crate) fn create(path: PathBuf) -> Result<Self> {
        let file = File::create_new(&path)?;
        file.set_len(FILE_BYTES)?;
        Ok(Self { file, path })
    }

    /// Returns the command prefix that starts a program with the benchmark's simulated switch
    /// preloaded and attached as member number `member`.
    pub(crate) fn launcher(&self, library: &Path, member: u8) -> [String; 4] {
        [
            "env".to_owned(),
            format!("LD_PRELOAD={}", library.display()),
            format!("HOLDFAST_SWITCH={member} {}", self.path.display()),
            // The daemon's systemd unit sets this too.
            "GLIBC_TUNABLES=glibc.malloc.hugetlb=1".to_owned(),
        ]
    }

    pub(crate) fn set(&self, setting: Setting, value: u64) -> Result {
        self.write_word(setting as u64 * 8, value)
    }

    pub(crate) fn clear_counts(&self) -> Result {
        self.file.write_all_at(&[0; COUNTS_BYTES], COUNTS)?;
        Ok(self.file.write_all_at(&vec![0; TIMELINE_MS * 4], TIMELINE)?)
    }

    pub(crate) fn counts(&self) -> Result<Counts> {
        let words: [u64; 21] = self.read_words(COUNTS)?;
        Ok(Counts {
            sent: words[0],
            received: words[1],
            missed: words[2],
            unreachable: words[3],
            misnumbered: words[4],
            longest_gap_ns: words[5],
            stalls: words[6],
            stalled_ns: words[7],
            longest_poll_ns: words[8],
            slowest_sync_ns: words[9],
            samples: words[10],
            elapsed_ns: words[12].saturating_sub(words[11]),
            page_faults: words[13],
            first_miss_ns: words[14],
            moved_ns: words[15],
            encrypted: words[16],
            timed_frames: words[17],
            timed_cycles: words[18],
            source_cycles: words[19],
            wall_cycles: words[20],
        })
    }

    /// Returns the number of packet buffers in the pool of the process under test that started
    /// last.
    pub(crate) fn buffers(&self) -> Result<u64> {
        self.read_words(BUFFERS).map(|[buffers]| buffers)
    }

    /// Returns whether a member's process has mapped all of the traffic generator's prebuilt frames
    /// into its memory.
    pub(crate) fn is_mapped_by(&self, member: u8) -> Result<bool> {
        let [tunnels, stride] = self.read_words(Setting::Tunnels as u64 * 8)?;
        let [mapped] = self.read_words(MAPPED + u64::from(member) * 8)?;
        Ok(mapped >= TEMPLATES + 2 * tunnels * stride)
    }

    /// Sets the traffic generator's repeating mix of packet sizes. Each entry is the offset and
    /// length of a prebuilt frame.
    pub(crate) fn set_pattern(&self, pattern: &[Place]) -> Result {
        let numbers = pattern.iter().flat_map(|&(offset, length)| [offset as u32, length as u32]);
        let bytes: Vec<u8> = numbers.flat_map(u32::to_ne_bytes).collect();
        Ok(self.file.write_all_at(&bytes, PATTERN)?)
    }

    /// Writes the traffic generator's prebuilt frames for the tunnel at `position`. The frames of a
    /// new SA replace the old frames at once, even while traffic runs, and start at sequence
    /// number 1.
    pub(crate) fn set_templates(&self, position: usize, bytes: &[u8], is_new_sa: bool) -> Result {
        let tunnel = TUNNEL + position as u64 * TUNNEL_BYTES;
        let [tunnels, stride] = self.read_words(Setting::Tunnels as u64 * 8)?;
        let [bank] = self.read_words(tunnel)?;
        let bank = bank ^ u64::from(is_new_sa);
        self.file.write_all_at(bytes, TEMPLATES + (bank * tunnels + position as u64) * stride)?;
        if is_new_sa {
            self.write_word(tunnel + 8 + bank * 8, 0)?;
            self.write_word(tunnel, bank)?;
        }
        Ok(())
    }

    /// Begins a new tape with the frames of one direction.
    pub(crate) fn recorder(&self, direction: Direction) -> Recorder<'_> {
        let at = TEMPLATES + direction as u64 * TAPE_BYTES;
        Recorder { file: &self.file, at, end: at + TAPE_BYTES, pending: Vec::new() }
    }

    /// Returns the number of packets that came out of the gateway in each millisecond of a traffic
    /// run.
    pub(crate) fn timeline(&self, counts: &Counts) -> Result<Vec<u32>> {
        let mut bytes = vec![0; TIMELINE_MS.min((counts.elapsed_ns / 1_000_000) as usize) * 4];
        self.file.read_exact_at(&mut bytes, TIMELINE)?;
        Ok(bytes.as_chunks().0.iter().copied().map(u32::from_ne_bytes).collect())
    }

    /// Returns the latest frames that the benchmark has sampled from the gateway's output, oldest
    /// first.
    pub(crate) fn samples(&self, counts: &Counts) -> Result<Vec<Vec<u8>>> {
        let read = |number: u64| {
            let at = SAMPLE + number % SAMPLES * SAMPLE_BYTES as u64;
            let [length] = self.read_words(at)?;
            let mut frame = vec![0; length as usize];
            self.file.read_exact_at(&mut frame, at + 8)?;
            Ok(frame)
        };
        (counts.samples.saturating_sub(SAMPLES)..counts.samples).map(read).collect()
    }

    fn write_word(&self, at: u64, value: u64) -> Result {
        Ok(self.file.write_all_at(&value.to_ne_bytes(), at)?)
    }

    fn read_words<const N: usize>(&self, at: u64) -> Result<[u64; N]> {
        let mut words = [[0; 8]; N];
        self.file.read_exact_at(words.as_flattened_mut(), at)?;
        Ok(words.map(u64::from_ne_bytes))
    }
}

/// A writer that appends frames to a tape in the shared file.
#[derive(Debug)]
pub(crate) struct Recorder<'a> {
    file: &'a File,
    at: u64,
    end: u64,
    pending: Vec<u8>,
}

impl Recorder<'_> {
    pub(crate) fn push(&mut self, frame: &[u8]) -> Result {
        self.pending.extend_from_slice(&(frame.len() as u16).to_ne_bytes());
        self.pending.extend_from_slice(frame);
        if self.pending.len() >= RECORDER_BYTES { self.flush() } else { Ok(()) }
    }

    pub(crate) fn flush(&mut self) -> Result {
        if self.at + self.pending.len() as u64 > self.end {
            return Err("the frames of a slice do not fit on the tape".into());
        }
        self.file.write_all_at(&self.pending, self.at)?;
        self.at += self.pending.len() as u64;
        self.pending.clear();
        Ok(())
    }
}
