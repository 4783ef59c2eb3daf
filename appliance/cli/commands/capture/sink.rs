//! The output of a packet capture: a file or standard output.

use crate::cli::answer::Fault;
use holdfast_api::FailureCode;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

pub(super) enum Sink<'a> {
    /// A capture output file, and the number of bytes of complete pcapng blocks in it.
    File(File, u64),
    /// The packet capture is written to standard output.
    Output(&'a mut dyn Write),
}

impl Sink<'_> {
    /// Opens the output file of a packet capture. A new file gets mode 0600, because packets from
    /// the inside port may be cleartext.
    pub(super) fn file(path: &Path) -> Result<Self, Fault> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let file = options.open(path).map_err(|error| {
            Fault::of(
                FailureCode::FileAccess,
                format_args!("cannot write {}: {error}", path.display()),
                "choose another file with --write",
            )
        })?;
        Ok(Self::File(file, 0))
    }

    /// Writes encoded pcapng blocks to the capture's output. If a write to a file fails, the partly
    /// written data is truncated.
    pub(super) fn write(&mut self, blocks: &[u8]) -> io::Result<()> {
        match self {
            Self::Output(out) => out.write_all(blocks).and_then(|()| out.flush()),
            Self::File(file, whole) => match file.write_all(blocks) {
                Ok(()) => {
                    *whole = whole.saturating_add(u64::try_from(blocks.len()).unwrap_or(u64::MAX));
                    Ok(())
                }
                Err(error) => {
                    // Truncation fails on a device, where it is not needed.
                    let _cut = file.set_len(*whole);
                    Err(error)
                }
            },
        }
    }
}
