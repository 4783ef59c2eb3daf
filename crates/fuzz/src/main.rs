//! The libFuzzer entry point. The `HOLDFAST_FUZZ` environment variable selects the target, and
//! `HOLDFAST_FUZZ_PLANT` plants a panic. See `scripts/fuzz`.
#![no_main]

use holdfast_ike::{Mutation, set_mutation};
use std::env;
use std::sync::LazyLock;

static TARGET: LazyLock<String> = LazyLock::new(|| env::var("HOLDFAST_FUZZ").unwrap_or_default());

libfuzzer_sys::fuzz_target!(
    init: set_mutation(env::var_os("HOLDFAST_FUZZ_PLANT").map(|_| Mutation::PanicOnDelete)),
    |input: &[u8]| holdfast_fuzz::run(&TARGET, input)
);
