//! The libFuzzer entry point. The `HOLDFAST_FUZZ` environment variable selects the target. See
//! `scripts/fuzz`.
#![no_main]

use holdfast_fuzz::{TARGETS, Target};
use std::sync::LazyLock;

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    let wanted = std::env::var("HOLDFAST_FUZZ").unwrap_or_default();
    let found = TARGETS.iter().find(|(name, _)| *name == wanted);
    found.map_or(holdfast_fuzz::frames as Target, |(_, target)| *target)
});

libfuzzer_sys::fuzz_target!(|octets: &[u8]| TARGET(octets));
