//! Applies Holdfast's AES-GCM directly to the ESP packets of a case.

use crate::case::Case;
use crate::pace::{self, PASSES};
use crate::support::clock::Tsc;
use crate::support::frames::Frames;
use crate::support::report;
use crate::support::setup::Direction;
use holdfast_crypto::{AeadBurst, AeadKey, Engine, Level, OpenJob, SealJob};
use holdfast_packet::{BURST, ethernet, ipv4};
use std::time::{Duration, Instant};

/// The offsets in a frame of the SPI, the IV and the encrypted payload.
const SPI_AT: usize = ethernet::HEADER_LEN + ipv4::HEADER_LEN;
const IV_AT: usize = SPI_AT + 8;
const PAYLOAD_AT: usize = IV_AT + 8;

/// A packet buffer that spans an odd number of cache lines, so that the buffers of a burst use
/// different cache sets.
#[derive(Clone)]
#[repr(align(64))]
struct Buffer([u8; 37 * 64]);

/// The keys and encrypted frames with which a benchmark case times AES-GCM alone.
pub(crate) struct Cipher {
    direction: Direction,
    /// The AES-GCM key and the salt of each SA in the benchmark case.
    sas: Vec<(AeadKey, [u8; 4])>,
    frames: Frames,
    buffers: Vec<Buffer>,
}

impl Cipher {
    pub(crate) fn new(case: &Case) -> Self {
        let (level, _) = Level::fastest();
        let sa = |sa| {
            let keymat = case.load.keymat(sa);
            let (key, salt) = keymat.split_last_chunk().expect("the salt comes last");
            let key = AeadKey::with_level(level, case.load.algorithm, key);
            (key.expect("the key has the right length"), *salt)
        };
        Self {
            direction: case.direction,
            sas: (0..case.load.sas).map(sa).collect(),
            frames: Frames::esp(&case.load, case.packets(), true),
            buffers: vec![Buffer([0; _]); BURST],
        }
    }

    /// Times the cipher alone in several passes over all frames, with the data in the CPU cache.
    /// Returns the cycles per packet of the median pass.
    pub(crate) fn cycles(&mut self, cpu: usize, tsc: Tsc) -> f64 {
        let packets = self.frames.len();
        let slice = || {
            pace::pin(cpu);
            let pass = |_| (0..packets).step_by(BURST).map(|first| self.burst(first)).sum();
            (0..PASSES).map(pass).map(|time| tsc.cycles(time) / packets as f64).collect()
        };
        // Pin a separate thread, because child processes inherit this thread's CPU affinity.
        std::thread::scope(|scope| report::median(scope.spawn(slice).join().expect("it ends")))
    }

    /// Times AES-GCM on the burst of ESP packets that starts with frame `first`. Copying the frames
    /// and building the job descriptors are not timed.
    fn burst(&mut self, first: usize) -> Duration {
        let Self { sas, frames, .. } = self;
        let jobs = self.buffers.iter_mut().zip(first..frames.len()).map(|(buffer, n)| {
            let frame = &mut buffer.0[..frames.get(n).len()];
            frame.copy_from_slice(frames.get(n));
            job(&sas[n % sas.len()], frame)
        });
        match self.direction {
            Direction::Encrypt => {
                let mut jobs: Vec<_> = jobs.collect();
                let start = Instant::now();
                Engine.seal(&mut jobs);
                start.elapsed()
            }
            Direction::Decrypt => {
                let mut jobs: Vec<_> = jobs
                    .map(|SealJob { key, nonce, aad, data, tag }| OpenJob {
                        key,
                        nonce,
                        aad,
                        data,
                        tag,
                        ok: false,
                    })
                    .collect();
                let start = Instant::now();
                Engine.open(&mut jobs);
                let elapsed = start.elapsed();
                assert!(jobs.iter().all(|job| job.ok), "the cipher rejected a packet");
                elapsed
            }
        }
    }
}

fn job<'a>((key, salt): &'a (AeadKey, [u8; 4]), frame: &'a mut [u8]) -> SealJob<'a> {
    let (headers, rest) = frame.split_at_mut(PAYLOAD_AT);
    let (data, tag) = rest.split_last_chunk_mut().expect("the frame ends with a tag");
    let mut nonce = [0; _];
    nonce[..salt.len()].copy_from_slice(salt);
    nonce[salt.len()..].copy_from_slice(&headers[IV_AT..]);
    SealJob { key, nonce, aad: &headers[SPI_AT..IV_AT], data, tag }
}

/// Returns, for each ESP frame that a benchmark case receives, the change in its AES-GCM tag when
/// the lowest bit of its sequence number flips. `pace.c` derives the tag for any other number from
/// it.
pub(crate) fn tag_changes(case: &Case) -> Vec<u8> {
    if case.direction == Direction::Encrypt {
        return Vec::new();
    }
    let Cipher { sas, frames, .. } = Cipher::new(case);
    let tag = |n: usize, flip: u8| {
        let mut frame = frames.get(n).to_vec();
        frame[IV_AT - 1] ^= flip;
        let SealJob { key, nonce, aad, data, .. } = job(&sas[n % sas.len()], &mut frame);
        u128::from_ne_bytes(key.seal_one(&nonce, aad, data).expect("the packet is short"))
    };
    (0..frames.len()).flat_map(|n| (tag(n, 0) ^ tag(n, 1)).to_ne_bytes()).collect()
}
