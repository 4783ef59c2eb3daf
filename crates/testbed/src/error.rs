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
        /// The program with its first arguments.
        program: String,
        /// The program's error output.
        detail: String,
    },
    /// A file or socket operation failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The operating system error.
        source: io::Error,
    },
    /// An expected event did not happen in time.
    #[error("timed out after {waited_ms} ms waiting for {what}{hint}")]
    Timeout {
        /// A description of the event that the testbed waited for in vain.
        what: String,
        /// The time waited, in milliseconds.
        waited_ms: u64,
        /// The latest available explanation for a timeout, including its leading separator, or an
        /// empty string.
        hint: String,
    },
    /// A program refused a request or gave a response that the testbed does not understand.
    #[error("{program} answered unexpectedly: {detail}")]
    Answer {
        /// The name of the program.
        program: String,
        /// The program's response.
        detail: String,
    },
    /// A capture file cannot be read.
    #[error("capture {}: {detail}", path.display())]
    Capture {
        /// The path of the capture file.
        path: PathBuf,
        /// The reason why the capture file cannot be read.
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
