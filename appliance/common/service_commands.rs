//! The commands of `holdfast` that run a service.
//!
//! The CLI parses these commands, and the services carry them out. Neither imports the other: the
//! program's `main` passes the services to the CLI as a [`RunService`].

use clap::Args;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// A function that runs a helper service, such as the metrics exporter, for the daemon at the given
/// control socket, until the process is terminated.
pub type RunService = fn(&Path, ServiceCommand) -> Result<(), ServiceError>;

/// A long-running service that the `holdfast` command starts, with its command-line arguments.
#[derive(Debug)]
pub enum ServiceCommand {
    /// Serves Prometheus metrics, health checks for load balancers, and a status page.
    Exporter(ExporterArguments),
    /// Notifies the other members when the daemon has died.
    Guardian(GuardianArguments),
}

/// The reason why a helper service, such as the metrics exporter or the crash monitor, could not
/// start, or has stopped.
#[derive(Debug)]
pub struct ServiceError {
    /// The message that says why a helper service, such as the metrics exporter, has failed.
    pub message: String,
    /// The fix to suggest to the operator when a helper service has failed.
    pub next_action: &'static str,
}

/// The arguments of `holdfast exporter`.
#[derive(Debug, Args)]
pub struct ExporterArguments {
    /// The address to listen on. An address other than loopback requires --certificate and
    /// --token-file.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:9179")]
    pub listen: SocketAddr,
    /// Serve HTTPS with this certificate (PEM), followed by any intermediate certificates.
    #[arg(long, value_name = "FILE", requires = "key")]
    pub certificate: Option<PathBuf>,
    /// The private key of the TLS certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "certificate")]
    pub key: Option<PathBuf>,
    /// Require clients to send the token in this file (`Authorization: Bearer ...`). Without the
    /// token, /owner, /ready and /live still return their HTTP status codes.
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Also listen on this address for health checks from load balancers. It serves only the status
    /// codes of /owner, /ready and /live, over plain HTTP and without a token.
    #[arg(long, value_name = "ADDRESS:PORT")]
    pub probe_listen: Option<SocketAddr>,
    /// Accept this name in the Host header, besides localhost and IP addresses, when there is
    /// neither TLS nor a token. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub allow_host: Vec<String>,
}

/// The arguments of `holdfast guardian`.
#[derive(Debug, Args)]
pub struct GuardianArguments {
    /// Choose whether to report crashes on a virtual machine where the guardian cannot detect that
    /// the machine was cloned. The packaged systemd unit uses "silent".
    #[arg(long, value_name = "ACTION", default_value = "report")]
    pub without_clone_detection: WithoutCloneDetection,
}

/// The crash monitor's behaviour on a virtual machine where it could not detect a clone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum WithoutCloneDetection {
    /// Report crashes. Use this only if the machine is never cloned with its memory.
    Report,
    /// Do not report crashes. After a crash, failover waits until the ownership lease expires.
    Silent,
}
