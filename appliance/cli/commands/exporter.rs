//! `holdfast exporter`: serves Prometheus metrics, health checks for load balancers, and a status
//! page.

use crate::cli::answer::{Answer, Fault};
use crate::services::exporter::{Listener, ListenerError, run as serve};
use clap::Args;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(super) struct ExporterArguments {
    /// The address to listen on. An address other than loopback requires --certificate and
    /// --token-file.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:9179")]
    listen: SocketAddr,
    /// Serve HTTPS with this certificate (PEM), followed by any intermediate certificates.
    #[arg(long, value_name = "FILE", requires = "key")]
    certificate: Option<PathBuf>,
    /// The private key of the TLS certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<PathBuf>,
    /// Require clients to send the token in this file (`Authorization: Bearer ...`). Without the
    /// token, /owner, /ready and /live still return their HTTP status codes.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Also listen on this address for health checks from load balancers. It serves only the status
    /// codes of /owner, /ready and /live, over plain HTTP and without a token.
    #[arg(long, value_name = "ADDRESS:PORT")]
    probe_listen: Option<SocketAddr>,
    /// Accept this name in the Host header, besides localhost and IP addresses, when there is
    /// neither TLS nor a token. May be repeated.
    #[arg(long, value_name = "NAME")]
    allow_host: Vec<String>,
}

/// Runs the exporter until the process is terminated.
pub(super) fn run(socket: &Path, arguments: &ExporterArguments) -> Result<Answer, Fault> {
    let pair = arguments.certificate.as_deref().zip(arguments.key.as_deref());
    let door = Listener::new(
        arguments.listen,
        pair,
        arguments.token_file.as_deref(),
        &arguments.allow_host,
    );
    let door = door.map_err(|error| {
        let remedy = match &error {
            ListenerError::Open(_) => {
                "alternatively, listen on 127.0.0.1 and connect through `ssh -L 9179:localhost:9179`"
            }
            ListenerError::File { .. } => "check the file's path, permissions and contents",
            ListenerError::Listen { .. } => "choose another address with --listen",
        };
        Fault::failure(&error, remedy)
    })?;
    let probes = arguments.probe_listen.map(Listener::for_probes).transpose();
    let probes = probes
        .map_err(|error| Fault::failure(&error, "choose another address with --probe-listen"))?;
    serve(socket, &door, probes).map_err(|error| {
        Fault::failure(format_args!("the exporter failed: {error}"), "restart the exporter")
    })?;
    Answer::new(String::new(), &serde_json::Value::Null)
}
