//! The exact check: Valgrind follows the secrets through the optimized code. It cannot run VAES,
//! AVX-512 or SHA-NI.

use crate::workloads::{Burst, PaddingProbe, compare_with_early_exit, name};
use holdfast_crypto::valgrind::{errors, mark_secret};
use holdfast_crypto::{
    AeadAlgorithm, AeadBurst, CbcKey, Composition, Engine, Group, IntegrityAlgorithm, Level,
    Portable, PrfAlgorithm, PrivateKey,
};
use std::hint::black_box;

pub(crate) fn count_leaks(level: Level) -> usize {
    let mut secret = Vec::from_iter((1..=251).cycle().take(10_000));
    mark_secret(&mut secret);
    println!("{level}: Valgrind must report only the deliberate leak in compare_with_early_exit");
    compare_with_early_exit(&secret);
    assert_eq!(errors(), 1, "run this program with ./scripts/test valgrind");

    let mut leaks = 0;
    let mut check = |what: &str, operation: &dyn Fn()| {
        let before = errors();
        operation();
        let is_leak = errors() > before;
        println!("{level} {what}: {}", if is_leak { "LEAK" } else { "ok" });
        leaks += usize::from(is_leak);
    };
    for algorithm in AeadAlgorithm::every() {
        check(&name(algorithm), &|| bursts(level, algorithm, &secret));
    }
    check("ESP padding", &|| {
        Composition::all().for_each(|it| PaddingProbe::new(it, &secret, 0).receive());
    });
    check("IKE's PRF, HMAC and AES-CBC", &|| ike(&secret));
    check("MODP", &|| modp(&secret));
    leaks
}

fn bursts(level: Level, algorithm: AeadAlgorithm, secret: &[u8]) {
    // The portable AEAD crates branch on their verdict before we can mark it as public.
    let can_open = level != Level::Portable
        || !algorithm.encrypts()
        || matches!(algorithm, AeadAlgorithm::Composed(_));
    let lens = Vec::from_iter((0..=300).chain([64; 16]).chain([1420, 4200, 9000]));
    for (engine, sas) in [(&Engine as &dyn AeadBurst, 1), (&Engine, 3), (&Portable, 1)] {
        let mut burst = Burst::new(algorithm, sas, &lens, secret);
        burst.seal(engine);
        if can_open {
            assert_eq!(burst.open(engine), lens.len());
            burst.seal(engine);
            burst.forge(1);
            assert_eq!(burst.open(engine), 0);
        }
    }
}

fn ike(secret: &[u8]) {
    use PrfAlgorithm::{HmacSha1, HmacSha256, HmacSha384, HmacSha512};
    let mut message = secret[..256].to_vec();
    for prf in [HmacSha1, HmacSha256, HmacSha384, HmacSha512] {
        black_box(prf.prf_plus(&secret[..32], &[&message], 200).expect("short"));
    }
    for integrity in IntegrityAlgorithm::ALL {
        let (key, forged) = (&secret[..integrity.key_len()], &secret[..integrity.icv_len()]);
        assert!(integrity.verify(key, &[&message], forged).is_err());
    }
    for len in [16, 24, 32] {
        let key = CbcKey::new(&secret[..len]).expect("an AES key");
        key.encrypt(&[0; 16], &mut message).expect("whole blocks");
        key.decrypt(&[0; 16], black_box(&mut message)).expect("whole blocks");
    }
}

fn modp(secret: &[u8]) {
    for group in [Group::Modp1024, Group::Modp2048, Group::Modp3072, Group::Modp4096] {
        let key = PrivateKey::from_bytes(group, &secret[..40]).expect("an exponent");
        black_box(key.public_bytes());
        black_box(key.agree(&vec![3; group.public_len()]).expect("a public value"));
    }
}
