//! `holdfast switchover`: moves the common address and all tunnels to another cluster member.

use crate::cli::answer::Outcome;
use crate::cli::request;
use clap::Args;
use holdfast_api::{Handover, RequestKind};
use std::path::Path;

#[derive(Debug, Clone, Copy, Args)]
pub(super) struct HandoverArguments {
    /// The ID of the new owner. By default, the ready standby with the highest `preference` is
    /// chosen.
    #[arg(long, value_name = "ID")]
    to: Option<u64>,
}

pub(super) fn run(socket: &Path, arguments: HandoverArguments) -> Outcome {
    request::command(socket, RequestKind::Handover(Handover { to: arguments.to }))
}
