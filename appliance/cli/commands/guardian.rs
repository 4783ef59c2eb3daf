//! `holdfast guardian`: the crash monitor that notifies the other members when the daemon has died.

use crate::cli::answer::{Answer, Fault};
use crate::common::log::Log;
use crate::config::{Log as LogConfig, LogFormat};
use crate::services::guardian::WithoutCloneDetection;
use clap::Args;
use std::path::Path;

#[derive(Debug, Args)]
pub(super) struct GuardianArguments {
    /// Choose whether to report crashes on a virtual machine where the guardian cannot detect that
    /// the machine was cloned. The packaged systemd unit uses "silent".
    #[arg(long, value_name = "ACTION", default_value = "report")]
    without_clone_detection: WithoutCloneDetection,
}

/// Monitors the daemon until this process is terminated.
pub(super) fn run(socket: &Path, arguments: &GuardianArguments) -> Result<Answer, Fault> {
    let _last_lines = Log::start(&LogConfig { level: "info".to_owned(), format: LogFormat::Text });
    crate::services::guardian::run(socket, arguments.without_clone_detection).map_err(|error| {
        Fault::failure(format_args!("cannot monitor the daemon: {error}"), "restart the guardian")
    })?;
    Answer::new(String::new(), &serde_json::Value::Null)
}
