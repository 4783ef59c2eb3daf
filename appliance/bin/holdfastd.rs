//! The daemon: one member of a cluster.

use holdfast::daemon::{program, worker};

fn main() -> std::process::ExitCode {
    program::main(Some(|options, tables| Ok(worker::start(options, tables)?)))
}
