//! The testbed's error type.

use std::io;
use std::path::{Path, PathBuf};

/// A failure of the testbed or of a program that it runs.
///
/// A guarantee that Holdfast violates is not an error. It is a result, recorded in the
/// [`Report`](crate::report::Report).
#[derive(Debug, thiserror::Error)]
pub enum TestbedError {
    /// A system tool (`ip`, `tcpdump`, `swanctl`, ...) failed.
    #[error("{program} failed: {detail}")]
    Tool {
        /// The name and first arguments of the system tool that failed.
        program: String,
        /// The error output of the system tool that failed.
        detail: String,
    },
    /// A file or socket operation failed.
    #[error("{what}: {source}")]
    Io {
        /// A description of the file or socket operation that failed.
        what: String,
        /// The operating system error.
        source: io::Error,
    },
    /// The testbed timed out while it waited for an expected event.
    #[error("timed out after {waited_ms} ms waiting for {what}{hint}")]
    Timeout {
        /// A description of the event that the testbed waited for in vain.
        what: String,
        /// The time that the testbed waited before it timed out, in milliseconds.
        waited_ms: u64,
        /// The latest available explanation of why the testbed's wait timed out, with a leading
        /// separator for the error message, or an empty string.
        hint: String,
    },
    /// A program refused a request or gave a response that the testbed does not understand.
    #[error("{program} answered unexpectedly: {detail}")]
    Answer {
        /// The name of the program that refused a request or gave an unexpected response.
        program: String,
        /// The refusal or unexpected response that a program gave to the testbed.
        detail: String,
    },
    /// A capture file cannot be read.
    #[error("capture {}: {detail}", path.display())]
    Capture {
        /// The path of the capture file.
        path: PathBuf,
        /// The reason why a packet capture file of the testbed cannot be read.
        detail: String,
    },
    /// The user interrupted the testbed with a signal.
    #[error("interrupted")]
    Interrupted,
}

impl TestbedError {
    /// Wraps an operating system error with the operation and its `path`.
    pub fn file(doing: &str, path: &Path, source: io::Error) -> Self {
        Self::Io { what: format!("{doing} {}", path.display()), source }
    }

    /// Wraps an operating system error with a description of the operation.
    pub fn io(what: impl Into<String>, source: io::Error) -> Self {
        Self::Io { what: what.into(), source }
    }
}
