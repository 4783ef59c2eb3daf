//! The operator's command-line tool, implemented in [`holdfast::cli`].

use holdfast::cli::{Width, completed_command, run_within};
use std::io;
use std::process::ExitCode;

fn main() -> ExitCode {
    // Some commands read or generate keys. A system that lacks this call does not write core dumps
    // either.
    let _forbidden = holdfast::common::os::forbid_core_dumps();
    // If the shell is requesting completions, this prints them and exits.
    clap_complete::CompleteEnv::with_factory(completed_command).complete();
    let words = std::env::args_os();
    let width = Width::of(&io::stdout());
    // Standard error is not locked here: other threads of the hook runner and of the exporter write
    // to it.
    let exit = run_within(
        width,
        words,
        &mut io::stdout().lock(),
        &mut io::stderr(),
        holdfast::services::run,
    );
    ExitCode::from(exit as u8)
}
