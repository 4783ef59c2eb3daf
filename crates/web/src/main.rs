//! `holdfast-web` translates between JSON over HTTPS and a member's management API.
//!
//! The program has no rights and no configuration of its own. The daemon tells it where to listen,
//! and judges the token that goes with each request.
//!
//! ```text
//!   listener --> admission --> http --> routes --> queries, entries, commands --> daemon
//!   (TCP, TLS)   (per source)  (hyper)    |
//!                                         +--> openapi <-- schema <-- api.proto, holdfast-options
//! ```
//!
//! One thread serves all connections. The handlers block on the daemon, in a bounded pool.
#![forbid(unsafe_code)]

mod admission;
mod changes;
mod commands;
mod daemon;
mod entries;
mod events;
mod http;
mod input;
mod limits;
mod listener;
mod openapi;
mod queries;
mod reply;
mod routes;
mod schema;
#[cfg(test)]
mod tests;

use clap::Parser;
use std::path::PathBuf;

/// Serve the HTTPS API of this machine's member, once `holdfast api enable` has turned it on.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// The daemon's control socket. The program connects to PATH.web.
    #[arg(long, value_name = "PATH", default_value = "/run/holdfast/holdfast.sock")]
    socket: PathBuf,
    /// Print the OpenAPI description, and exit.
    #[arg(long)]
    openapi: bool,
}

fn main() -> std::io::Result<()> {
    let arguments = Arguments::parse();
    if arguments.openapi {
        return Ok(serde_json::to_writer_pretty(std::io::stdout().lock(), &*openapi::DOCUMENT)?);
    }
    let socket = daemon::Socket(holdfast_api::web_socket(&arguments.socket));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(listener::run(std::sync::Arc::new(socket)));
    Ok(())
}
