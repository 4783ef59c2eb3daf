//! The daemon of the `shared` benchmark: `holdfastd` with one more thread, the [`feeder`].
//!
//! With the single argument `--pool`, the program measures the [`pool`] of packet buffers instead.

#![allow(clippy::print_stdout, reason = "the benchmark reads the result")]

mod feeder;
mod pool;

use holdfast::daemon::{program, worker};
use std::error::Error;

/// The environment variable with the path of the feeder's socket.
const SOCKET_VARIABLE: &str = "HOLDFAST_FEEDER";

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

fn main() -> Result {
    if std::env::args_os().skip(1).eq(["--pool"]) {
        println!("{}", pool::measure()?);
        return Ok(());
    }

    program::main(Some(|options, tables| {
        let socket = std::env::var_os(SOCKET_VARIABLE).ok_or("HOLDFAST_FEEDER is not set")?;
        let events = feeder::start(socket.as_ref(), options)?;

        let mut workers = worker::start(options, tables)?;
        workers.simulated_events = Some(events);
        Ok(workers)
    }))
}
