//! The statistical check, which follows the dudect method: an operation is timed with two classes
//! of secret input in random order, and Welch's t-test compares the durations. Inputs are prepared
//! without branching on the class, because that alone would change the timing.

use crate::workloads::{Burst, PaddingProbe, compare_with_early_exit, name};
use holdfast_crypto::{
    AeadAlgorithm, BlockMode, Composition, Engine, IntegrityAlgorithm, Level, Random,
};
use rand_core::Rng;
use std::hint::black_box;
use std::time::Instant;

/// The number of measurements for each result, unless `HOLDFAST_TIMING_SAMPLES` is set.
const SAMPLES: usize = 50_000;
/// The value of |t| above which a difference counts as a leak.
const T_MAX: f64 = 10.0;
/// The percentiles at which the durations are cut off, because interrupts hide small differences.
const PERCENTILES: [usize; 3] = [50, 90, 99];
/// Bursts that select different kernels: a name, the number of SAs and the packets' lengths.
const SHAPES: [(&str, usize, &[usize]); 3] =
    [("one SA", 1, &[64; 16]), ("two SAs", 2, &[44; 16]), ("long", 1, &[1420])];
const SECRET_LEN: usize = 1500;

pub(crate) fn count_leaks(level: Level) -> usize {
    let tag = |class, _: &[u8]| u128::from(class).to_le_bytes();
    let control = measure(tag, |tag| compare_with_early_exit(tag));
    println!("{level}: |t| above {T_MAX} is a leak; a deliberate early exit gives {control:.1}");
    assert!(
        control > T_MAX,
        "the measurements are too noisy: take more samples on an idle machine"
    );

    let mut leaks = 0;
    let fixed = [0x5A; SECRET_LEN];
    for algorithm in algorithms() {
        let mut report = |what: &str, t: f64| {
            let verdict = if t <= T_MAX { "ok" } else { "LEAK" };
            println!("{level} {:<22} {what:<18} {t:6.1} {verdict}", name(algorithm));
            leaks += usize::from(verdict != "ok");
        };
        for (shape, sas, lens) in SHAPES {
            let plain = |_, secret: &[u8]| Burst::new(algorithm, sas, lens, secret);
            let sealed = |class, secret: &[u8]| {
                let mut burst = plain(class, secret);
                burst.seal(&Engine);
                burst
            };
            let forged = |class, _: &[u8]| {
                let mut burst = sealed(class, &fixed);
                burst.forge(class);
                burst
            };
            let opens = |count| move |burst: &mut Burst| assert_eq!(burst.open(&Engine), count);
            report(&format!("encrypt, {shape}"), measure(plain, |burst| burst.seal(&Engine)));
            report(&format!("decrypt, {shape}"), measure(sealed, opens(lens.len())));
            report(&format!("tag, {shape}"), measure(forged, opens(0)));
        }
        if let AeadAlgorithm::Composed(composition) = algorithm {
            let probe = |class, _: &[u8]| PaddingProbe::new(composition, &fixed, class);
            report("padding", measure(probe, PaddingProbe::receive));
        }
    }
    leaks
}

/// Returns algorithms that together use every cipher, key size and hash that has SIMD kernels.
fn algorithms() -> impl Iterator<Item = AeadAlgorithm> {
    let modes = [BlockMode::Cbc128, BlockMode::Cbc192, BlockMode::Cbc256].into_iter().cycle();
    let cbc = modes.zip(IntegrityAlgorithm::ALL);
    let cbc =
        cbc.map(|(mode, &integrity)| AeadAlgorithm::Composed(Composition { mode, integrity }));
    AeadAlgorithm::ALL.iter().copied().filter(|algorithm| algorithm.encrypts()).chain(cbc)
}

/// Returns the largest |t| for `operation`. `prepare` gets the class, and a secret that is fixed in
/// class 0 and random in class 1.
fn measure<T>(prepare: impl Fn(u8, &[u8]) -> T, operation: impl Fn(&mut T)) -> f64 {
    let count = std::env::var("HOLDFAST_TIMING_SAMPLES");
    let count = count.map_or(SAMPLES, |text| text.parse().expect("a number of samples"));
    let mut random = Random::from_seed(&mut [1; 32]);
    let [mut fixed, mut secret] = [[0; SECRET_LEN]; 2];
    random.fill_bytes(&mut fixed);
    let mut samples = Vec::with_capacity(count);
    for _ in 0..count {
        let class = black_box(random.next_u32() as u8 & 1);
        random.fill_bytes(&mut secret);
        for (byte, fixed) in secret.iter_mut().zip(&fixed) {
            *byte = fixed ^ (*byte & class.wrapping_neg());
        }
        let mut input = black_box(prepare(class, &secret));
        let start = Instant::now();
        operation(black_box(&mut input));
        samples.push((start.elapsed().as_nanos() as f64, class));
    }
    // Sorting equal durations by class would bias the cut.
    samples.sort_by(|a, b| a.0.total_cmp(&b.0));
    let results = PERCENTILES.map(|percent| welch(&samples[..count * percent / 100]));
    results.into_iter().fold(f64::NAN, f64::max)
}

fn welch(samples: &[(f64, u8)]) -> f64 {
    let [(a, a_variance), (b, b_variance)] = [0, 1].map(|class| {
        let durations = || samples.iter().filter(|it| it.1 == class).map(|it| it.0);
        let count = durations().count() as f64;
        let mean = durations().sum::<f64>() / count;
        (mean, durations().map(|ns| (ns - mean).powi(2)).sum::<f64>() / (count - 1.0) / count)
    });
    (a - b).abs() / (a_variance + b_variance).sqrt()
}
