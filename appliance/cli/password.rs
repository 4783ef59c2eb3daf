//! Asks for a new password on the terminal.

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::io::{self, BufRead, Read, Write};
use zeroize::Zeroizing;

/// The longest line that a Linux terminal delivers.
const LINE_BYTES_MAX: u16 = 4_096;

/// Reads a password twice from standard input, which must be a terminal, without showing it.
pub(super) fn prompt() -> io::Result<Zeroizing<Vec<u8>>> {
    let stdin = io::stdin();
    let before = tcgetattr(&stdin)?;
    let mut hidden = before.clone();
    hidden.local_modes = hidden.local_modes.difference(LocalModes::ECHO) | LocalModes::ECHONL;
    tcsetattr(&stdin, OptionalActions::Now, &hidden)?;
    let read = |prompt: &str| {
        io::stderr().write_all(prompt.as_bytes())?;
        let mut line = Zeroizing::new(Vec::with_capacity(LINE_BYTES_MAX.into()));
        stdin.lock().take(LINE_BYTES_MAX.into()).read_until(b'\n', &mut line)?;
        if line.trim_ascii().is_empty() {
            return Err(io::Error::other("the password is empty"));
        }
        Ok(line)
    };
    let both = read("Password: ").and_then(|first| Ok((first, read("Repeat the password: ")?)));
    tcsetattr(&stdin, OptionalActions::Now, &before)?;
    let (first, second) = both?;
    if first == second { Ok(first) } else { Err(io::Error::other("the two passwords differ")) }
}
