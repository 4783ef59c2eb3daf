//! Checks that keys and plaintext decide no branch and no address in the cipher implementation that
//! the argument names. `./scripts/test valgrind` and `./scripts/test timing` start this program.

#![allow(clippy::print_stdout, reason = "a bench prints its table")]
#![allow(clippy::expect_used, reason = "a bench has nobody to report an impossible setup to")]

#[cfg_attr(feature = "valgrind", path = "valgrind.rs")]
#[cfg_attr(not(feature = "valgrind"), path = "timing.rs")]
mod checker;
mod workloads;

use holdfast_crypto::Level;
use std::process::ExitCode;

fn main() -> ExitCode {
    let name = std::env::args().skip(1).find(|argument| argument != "--bench");
    let level = name.map_or_else(Level::chosen, |name| name.parse().expect("a value of `aead`"));
    if !level.is_available() {
        println!("{level}: SKIPPED, because the CPU lacks its instructions");
        return ExitCode::SUCCESS;
    }
    level.choose().expect("the self-test passes");
    let leaks = checker::count_leaks(level);
    println!("{level}: {leaks} leaks");
    ExitCode::from(u8::from(leaks > 0))
}
