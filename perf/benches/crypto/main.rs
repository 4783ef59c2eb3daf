//! Benchmarks the ciphers alone. One interleaved run compares every instruction set level of
//! Holdfast's engine, the portable crates, aws-lc-rs and ipsec-mb. `./perf/crypto` builds and
//! starts the benchmark; see perf/README.md.
//!
//! Bursts of 64 packets with 8 bytes of AAD are processed in place, in buffers laid out like mbufs.
//! Each burst is timed separately, after its packets have been rewritten. Job descriptors and keys
//! are prepared beforehand.

#![allow(clippy::print_stdout, reason = "a bench prints its table")]
#![allow(clippy::expect_used, reason = "a bench has nobody to report an impossible setup to")]

#[path = "encrypt_then_mac.rs"]
mod composed;

#[path = "../../support/clock.rs"]
#[allow(dead_code, reason = "each bench uses its part of what they share")]
mod clock;
#[path = "../../support/report.rs"]
#[allow(dead_code, reason = "as above")]
mod report;

use std::io::{BufRead, BufReader, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Instant;

#[cfg(feature = "aws-lc-rs")]
use aws_lc_rs::aead::{
    AES_128_GCM, AES_192_GCM, AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey,
};
use clock::Tsc;
use holdfast_crypto::{AeadAlgorithm, AeadBurst, AeadKey, Engine, Level, OpenJob, SealJob};
use report::Row;

/// The builds of ipsec-mb, and the environment variables in which `./perf/crypto` passes their
/// executables.
const IPSEC_MB: [(&str, &str); 2] =
    [("ipsec-mb", "HOLDFAST_IPSEC_MB"), ("ipsec-mb-system", "HOLDFAST_SYSTEM_IPSEC_MB")];
/// The number of packets in each burst that the cipher benchmark times.
const BURST: usize = 64;
/// The number of consecutive bursts that a cipher implementation runs in one round. This is enough
/// to use each of 1000 SAs once.
const BURSTS_PER_ROUND: usize = 16;
/// The default number of rounds that each cipher implementation runs for one result.
const ROUNDS: usize = 40;
/// The payload sizes that the cipher benchmark measures, in bytes.
const SIZES: [usize; 6] = [64, 256, 512, 1024, 1420, 9000];
/// The numbers of SAs that the cipher benchmark measures. The SAs' keys are used in rotation.
const SAS: [usize; 2] = [1, 1000];
/// The offset of the data in a buffer, and the distance between buffers. The distance is an odd
/// number of cache lines, so that the buffers do not compete for the same cache sets.
const HEADROOM: usize = 128 + 50;
const BUFFER_STRIDE: usize = 147 * 64;
const TAG: usize = 16;
const NONCE: [u8; 12] = [1, 2, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const AAD: [u8; 8] = [4, 5, 6, 0, 0, 0, 0, 0];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Encrypt,
    Decrypt,
}

impl Direction {
    const fn name(self) -> &'static str {
        match self {
            Self::Encrypt => "encrypt",
            Self::Decrypt => "decrypt",
        }
    }
}

/// The AEAD algorithms to measure, in addition to the encrypt-then-MAC algorithms.
const AEADS: [AeadAlgorithm; 4] = [
    AeadAlgorithm::Aes128Gcm16,
    AeadAlgorithm::Aes192Gcm16,
    AeadAlgorithm::Aes256Gcm16,
    AeadAlgorithm::ChaCha20Poly1305,
];

/// The parameters of one cipher benchmark case, which produces a result row for every
/// implementation.
#[derive(Clone, Copy)]
struct Case {
    direction: Direction,
    /// The algorithm's name in the results and in requests to the ipsec-mb program.
    name: &'static str,
    algorithm: AeadAlgorithm,
    size: usize,
    sas: usize,
}

/// A cipher implementation under benchmark, with keys for one algorithm.
trait Candidate {
    fn name(&self) -> String;
    /// Returns the library version if this is an ipsec-mb build.
    fn version(&mut self) -> Option<String> {
        None
    }
    /// Runs [`BURSTS_PER_ROUND`] bursts and returns the duration of each in nanoseconds.
    fn run_round(&mut self, case: Case) -> Vec<f64>;
}

fn key_bytes(algorithm: AeadAlgorithm, index: usize) -> Vec<u8> {
    let mut key = vec![index as u8; algorithm.key_len()];
    key[0] = (index >> 8) as u8;
    key
}

/// The cipher benchmark's packet buffers, and the templates from which they are refilled.
struct Packets {
    buffers: Vec<u8>,
    templates: Vec<Vec<u8>>,
}

impl Packets {
    /// Creates the cipher benchmark's buffers and one input packet for each SA. For a decryption
    /// benchmark, `seal` first encrypts each packet with the key of the given SA index.
    fn new(case: Case, seal: impl Fn(usize, &mut [u8], &mut [u8; TAG])) -> Self {
        let templates = (0..case.sas)
            .map(|at| {
                let mut image = vec![0x5A; case.size + TAG];
                if case.direction == Direction::Decrypt {
                    let (data, tag) = image.split_last_chunk_mut().expect("long enough");
                    seal(at, data, tag);
                }
                image
            })
            .collect();
        Self { buffers: vec![0; BURST * BUFFER_STRIDE], templates }
    }

    /// Refills the cipher benchmark's buffers for burst `number`, and returns each packet with the
    /// index of its SA.
    fn burst(&mut self, number: usize) -> impl Iterator<Item = (usize, &mut [u8])> {
        let templates = &self.templates;
        self.buffers.chunks_mut(BUFFER_STRIDE).enumerate().map(move |(at, room)| {
            let sa = (number * BURST + at) % templates.len();
            let packet = &mut room[HEADROOM..HEADROOM + templates[sa].len()];
            packet.copy_from_slice(&templates[sa]);
            (sa, packet)
        })
    }
}

/// The benchmark candidate for Holdfast's AEAD implementation at one CPU instruction set level.
struct Ours {
    level: Level,
    /// The name of the crate that provides the portable (non-SIMD) implementation of the cipher.
    portable: &'static str,
    keys: Vec<AeadKey>,
    packets: Option<Packets>,
}

impl Candidate for Ours {
    fn name(&self) -> String {
        match self.level {
            Level::Portable => self.portable.to_owned(),
            level => format!("holdfast-{level}"),
        }
    }

    fn run_round(&mut self, case: Case) -> Vec<f64> {
        let Self { level, keys, packets, .. } = self;
        let packets = packets.get_or_insert_with(|| {
            let key =
                |at| AeadKey::with_level(*level, case.algorithm, &key_bytes(case.algorithm, at));
            *keys = (0..case.sas).map(|at| key(at).expect("the level is available")).collect();
            Packets::new(case, |at, data, tag| {
                *tag = keys[at].seal_one(&NONCE, &AAD, data).expect("short");
            })
        });
        (0..BURSTS_PER_ROUND)
            .map(|number| match case.direction {
                Direction::Encrypt => {
                    let mut jobs: Vec<SealJob<'_>> = packets
                        .burst(number)
                        .map(|(sa, packet)| {
                            let (data, tag) = packet.split_last_chunk_mut().expect("long enough");
                            SealJob { key: &keys[sa], nonce: NONCE, aad: &AAD, data, tag }
                        })
                        .collect();
                    timed(|| Engine.seal(&mut jobs))
                }
                Direction::Decrypt => {
                    let mut jobs: Vec<OpenJob<'_>> = packets
                        .burst(number)
                        .map(|(sa, packet)| {
                            let (data, tag) = packet.split_last_chunk_mut().expect("long enough");
                            OpenJob {
                                key: &keys[sa],
                                nonce: NONCE,
                                aad: &AAD,
                                data,
                                tag,
                                ok: false,
                            }
                        })
                        .collect();
                    let elapsed_ns = timed(|| Engine.open(&mut jobs));
                    assert!(jobs.iter().all(|job| job.ok), "a packet was refused");
                    elapsed_ns
                }
            })
            .collect()
    }
}

/// The cipher benchmark's candidate for the aws-lc-rs library, called through its ordinary public
/// API.
#[cfg(feature = "aws-lc-rs")]
struct AwsLc {
    keys: Vec<LessSafeKey>,
    packets: Option<Packets>,
}

#[cfg(feature = "aws-lc-rs")]
impl AwsLc {
    fn seal(key: &LessSafeKey, data: &mut [u8], tag: &mut [u8; TAG]) {
        let nonce = Nonce::assume_unique_for_key(NONCE);
        let sealed = key.seal_in_place_separate_tag(nonce, Aad::from(AAD), data);
        tag.copy_from_slice(sealed.expect("short").as_ref());
    }
}

#[cfg(feature = "aws-lc-rs")]
impl Candidate for AwsLc {
    fn name(&self) -> String {
        "aws-lc-rs".to_owned()
    }

    fn run_round(&mut self, case: Case) -> Vec<f64> {
        let Self { keys, packets } = self;
        let packets = packets.get_or_insert_with(|| {
            let algorithm = match case.algorithm {
                AeadAlgorithm::Aes128Gcm16 => &AES_128_GCM,
                AeadAlgorithm::Aes192Gcm16 => &AES_192_GCM,
                AeadAlgorithm::ChaCha20Poly1305 => &CHACHA20_POLY1305,
                _ => &AES_256_GCM,
            };
            let key = |at| UnboundKey::new(algorithm, &key_bytes(case.algorithm, at));
            *keys = (0..case.sas).map(|at| LessSafeKey::new(key(at).expect("a key"))).collect();
            Packets::new(case, |at, data, tag| Self::seal(&keys[at], data, tag))
        });
        (0..STRETCH)
            .map(|number| {
                let mut jobs: Vec<(usize, &mut [u8])> = packets.burst(number).collect();
                match case.direction {
                    Direction::Encrypt => timed(|| {
                        for (sa, packet) in &mut jobs {
                            let (data, tag) = packet.split_last_chunk_mut().expect("long enough");
                            Self::seal(&keys[*sa], data, tag);
                        }
                    }),
                    Direction::Decrypt => timed(|| {
                        for (sa, packet) in &mut jobs {
                            let nonce = Nonce::assume_unique_for_key(NONCE);
                            let opened = keys[*sa].open_in_place(nonce, Aad::from(AAD), packet);
                            assert!(opened.is_ok(), "a packet was refused");
                        }
                    }),
                }
            })
            .collect()
    }
}

/// ipsec-mb, called through its fastest API in a separate process on the same CPU
/// (perf/benches/crypto/ipsec_mb.c).
struct IpsecMb {
    name: &'static str,
    process: Child,
    requests: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl IpsecMb {
    fn start((name, program): &(&'static str, String)) -> Self {
        let mut process = Command::new(program)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("ipsec-mb's program starts");
        let commands = process.stdin.take().expect("piped");
        let answers = BufReader::new(process.stdout.take().expect("piped"));
        Self { name, process, requests: commands, answers }
    }

    fn ask(&mut self, command: &str) -> Vec<f64> {
        self.answer(command)
            .split_whitespace()
            .map(|value| value.parse().expect("a number"))
            .collect()
    }

    fn answer(&mut self, command: &str) -> String {
        writeln!(self.requests, "{command}").expect("it listens");
        let mut line = String::new();
        self.answers.read_line(&mut line).expect("it answers");
        assert!(!line.is_empty(), "{} failed at {command}", self.name);
        line.trim().to_owned()
    }
}

impl Drop for IpsecMb {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Candidate for IpsecMb {
    fn name(&self) -> String {
        self.name.to_owned()
    }

    fn version(&mut self) -> Option<String> {
        Some(self.answer("version 0 0 0 0"))
    }

    fn run_round(&mut self, case: Case) -> Vec<f64> {
        let Case { direction, name, size, sas, .. } = case;
        self.ask(&format!("{} {name} {size} {sas} {BURSTS_PER_ROUND}", direction.name()))
    }
}

/// Returns the time that `what` takes, in nanoseconds.
fn timed(what: impl FnOnce()) -> f64 {
    let start = Instant::now();
    what();
    start.elapsed().as_secs_f64() * 1e9
}

/// Returns the minimum overhead of reading the clock twice, in nanoseconds.
fn clock_ns() -> f64 {
    (0..1000).map(|_| timed(|| ())).fold(f64::INFINITY, f64::min)
}

struct Options {
    /// The name and the executable of each ipsec-mb build.
    ipsec_mb: Vec<(&'static str, String)>,
    rounds: usize,
    sizes: Vec<usize>,
    sas: Vec<usize>,
    /// A filter: only ciphers whose names contain this string are measured.
    only: String,
}

impl Options {
    fn read() -> Self {
        let numbers = |name, all: &[usize]| {
            let named = report::option(name);
            named.map_or(all.to_vec(), |text| {
                text.split(',').filter_map(|number| number.parse().ok()).collect()
            })
        };
        Self {
            ipsec_mb: IPSEC_MB
                .iter()
                .filter_map(|(name, variable)| Some((*name, std::env::var(variable).ok()?)))
                .collect(),
            rounds: report::option("--rounds").and_then(|n| n.parse().ok()).unwrap_or(ROUNDS),
            sizes: numbers("--sizes", &SIZES),
            sas: numbers("--sas", &SAS),
            only: report::option("--only").unwrap_or_default(),
        }
    }

    /// Returns whether this benchmark run covers all ciphers, packet sizes and numbers of SAs, and
    /// includes the ipsec-mb library. Only such a run may replace the stored results.
    fn is_all(&self) -> bool {
        self.only.is_empty() && self.sizes == SIZES && self.sas == SAS && !self.ipsec_mb.is_empty()
    }
}

/// The measured time in nanoseconds of one AES round and of one carry-less multiplication, each
/// over 512 bits.
#[derive(Clone, Copy)]
struct InstructionTimes {
    aes_ns: f64,
    product_ns: f64,
}

impl InstructionTimes {
    fn measure(ipsec_mb: &(&'static str, String)) -> Self {
        let answer = IpsecMb::start(ipsec_mb).ask("bound 0 0 0 0");
        let [aes, product]: [f64; 2] = answer.try_into().expect("two numbers");
        Self { aes_ns: aes / 1000.0, product_ns: product / 1000.0 }
    }

    /// Returns a lower bound on the time for one packet: the longer of the time in the AES unit and
    /// the time in the carry-less multiplier, ignoring all other costs.
    ///
    /// AES rounds are needed for the packet's counter blocks and for the tag's block. Hashing needs
    /// four multiplications per vector in the 512-bit kernels and three in the others.
    fn bound_ns(self, algorithm: AeadAlgorithm, size: usize) -> f64 {
        let blocks = size.div_ceil(16) as f64;
        let rounds = (algorithm.key_len() / 4 + 6) as f64;
        let aes = (blocks + 1.0) / 4.0 * rounds * self.aes_ns;
        let products = if Level::Vaes512.is_available() { 1.0 } else { 0.75 };
        aes.max((blocks + 2.0) * products * self.product_ns)
    }
}

fn candidates(
    algorithm: AeadAlgorithm,
    ipsec_mb: &[(&'static str, String)],
) -> Vec<Box<dyn Candidate>> {
    let mut candidates: Vec<Box<dyn Candidate>> = Vec::new();
    // ChaCha20-Poly1305 does not use VAES, so skip the AES-NI level unless it is the selected one.
    let is_distinct = |level: Level| {
        algorithm != AeadAlgorithm::ChaCha20Poly1305
            || level != Level::Aesni
            || level == Level::chosen()
    };
    let is_gcm = AeadAlgorithm::GCM.contains(&algorithm);
    let portable = if is_gcm { "aes-gcm" } else { "chacha20poly1305" };
    let levels = Level::ALL.iter().copied();
    for level in levels.filter(|level| level.is_available() && is_distinct(*level)) {
        candidates.push(match algorithm {
            AeadAlgorithm::Composed(composition) => {
                Box::new(composed::Ours::new(level, composition))
            }
            _ => Box::new(Ours { level, portable, keys: Vec::new(), packets: None }),
        });
    }
    #[cfg(feature = "aws-lc-rs")]
    if !matches!(algorithm, AeadAlgorithm::Composed(_)) {
        candidates.push(Box::new(AwsLc { keys: Vec::new(), packets: None }));
    }
    for program in ipsec_mb {
        candidates.push(Box::new(IpsecMb::start(program)));
    }
    candidates
}

/// Measures one set of cipher parameters with every implementation. The implementations alternate
/// in each round.
fn measure(case: Case, options: &Options, clock_ns: f64, tsc: Tsc) -> Vec<Row> {
    let mut candidates = candidates(case.algorithm, &options.ipsec_mb);
    let mut cycles: Vec<Vec<f64>> = candidates.iter().map(|_| Vec::new()).collect();
    for round in 0..=options.rounds {
        for (candidate, cycles) in candidates.iter_mut().zip(&mut cycles) {
            let bursts = candidate.run_round(case);
            // The first round warms up.
            if round > 0 {
                let per_packet = |ns: f64| (ns - clock_ns) * tsc.mhz / 1000.0 / BURST as f64;
                cycles.extend(bursts.into_iter().map(per_packet));
            }
        }
    }
    let row = Row {
        direction: Some(case.direction.name()),
        sas: Some(case.sas as u32),
        ..row(case.name, case.size)
    };
    let timed = candidates.iter_mut().zip(&cycles).map(|(candidate, cycles)| {
        let row = Row { version: candidate.version(), ..row.clone() };
        row.timed(&candidate.name(), cycles.clone(), tsc)
    });
    let mut rows: Vec<Row> = timed.collect();
    let medians = |bursts: &Vec<f64>| -> Vec<f64> {
        bursts.chunks(BURSTS_PER_ROUND).map(|round| report::median(round.to_vec())).collect()
    };
    let rounds: Vec<Vec<f64>> = cycles.iter().map(medians).collect();
    let ours = rows.iter().position(|row| row.is_of(&format!("holdfast-{}", Level::chosen())));
    // The builds of ipsec-mb come last.
    if let (Some(ours), Some(first)) = (ours, rows.iter().position(|row| row.version.is_some())) {
        let best = first + report::fastest(&rounds[first..]);
        rows[best].ratio = Some(report::paired(&rounds[ours], &rounds[best]));
    }
    rows
}

fn row(name: &'static str, size: usize) -> Row {
    Row { aead: Some(name), size: Some(size.to_string()), ..Row::default() }
}

/// Returns result rows with this CPU's theoretical minimum time per packet, which is independent of
/// the direction and the number of SAs.
fn bounds(
    algorithm: AeadAlgorithm,
    sizes: &[usize],
    units: InstructionTimes,
    tsc: Tsc,
) -> Vec<Row> {
    let bound = |size: &usize| Row {
        implementation: Some("bound".to_owned()),
        cycles: Some([units.bound_ns(algorithm, *size) * tsc.mhz / 1000.0, f64::NAN, f64::NAN]),
        ..row(algorithm.name(), *size)
    };
    sizes.iter().map(bound).collect()
}

fn main() {
    let options = Options::read();
    let (clock_ns, tsc) = (clock_ns(), Tsc::of_this_machine());
    let units = options.ipsec_mb.first().map(InstructionTimes::measure);
    println!("# {}, {} MHz TSC, {} rounds", clock::machine(), tsc.mhz, options.rounds);
    let mut rows = Vec::new();
    let mut add = |measured: Vec<Row>| {
        measured.iter().for_each(|row| println!("{row}"));
        rows.extend(measured);
    };
    let aeads = AEADS.map(|algorithm| (algorithm.name(), algorithm));
    let ciphers = aeads.into_iter().chain(composed::ALL.iter().copied());
    for (name, algorithm) in ciphers.filter(|(name, _)| name.contains(&options.only)) {
        for direction in [Direction::Encrypt, Direction::Decrypt] {
            for &sas in &options.sas {
                for &size in &options.sizes {
                    let case = Case { direction, name, algorithm, size, sas };
                    add(measure(case, &options, clock_ns, tsc));
                }
            }
        }
        if let Some(units) = units.filter(|_| AeadAlgorithm::GCM.contains(&algorithm)) {
            add(bounds(algorithm, &options.sizes, units, tsc));
        }
    }
    report::write("crypto", &rows, options.is_all(), &markdown(&rows));
}

/// Renders a table with a line for each implementation and a column for each packet size.
fn markdown(rows: &[Row]) -> String {
    let heads = ["direction", "aead", "sas", "implementation"];
    let table = report::table(rows, &heads, "size", Row::cycles);
    let mut text = format!("Cycles per packet: minimum / median of the bursts.\n\n{table}");
    let compared: Vec<Row> = rows.iter().filter(|row| row.ratio.is_some()).cloned().collect();
    if !compared.is_empty() {
        let version = |(name, _): &(&str, &str)| {
            let row = rows.iter().find(|row| row.is_of(name))?;
            Some(format!("`{name}` is {}", row.version.as_ref()?))
        };
        text += &format!(
            "\nThe speed of `holdfast-{}` divided by that of the faster ipsec-mb ({}), as {}:\n\n{}",
            Level::chosen(),
            IPSEC_MB.iter().filter_map(version).collect::<Vec<_>>().join(", "),
            report::PAIRED,
            report::table(&compared, &heads[..3], "size", Row::speed_ratio),
        );
    }
    text
}
