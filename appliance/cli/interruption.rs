//! Handles SIGHUP, SIGINT and SIGTERM in commands that have several steps.
//!
//! The command removes the files of a change that it has not sent, says what state it leaves, and
//! then ends by the signal as usual.

use crate::config::files::{STATE_BYTES_MAX, read_text};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, Once, PoisonError, mpsc};
use std::{fs, thread};

const CHANGE_SENT: &str = "the change is made completely or not at all, and `holdfast config log` shows \
    which; any new files are in a directory named holdfast-pending-*; if the change is missing, discard \
    them and any new password, and run the command again";

static STATE: Mutex<State> = Mutex::new(State { notice: None, unsent: Vec::new() });

struct State {
    /// The description of what the command has done, once it has changed anything.
    notice: Option<&'static str>,
    /// The directories with the files of a change that has not been sent.
    unsent: Vec<PathBuf>,
}

/// Sets what an interrupted command says from now on.
pub(super) fn announce(notice: &'static str) {
    watched().notice = Some(notice);
}

/// Notes that a change is about to be sent. Its files stay from now on, because it may take effect.
pub(super) fn begin_change() {
    let mut state = watched();
    state.unsent.clear();
    state.notice.get_or_insert(CHANGE_SENT);
}

/// Runs `write` with the list of directories that an interruption removes until [`begin_change`]. A
/// signal waits for `write`.
pub(super) fn write_unsent<T>(write: impl FnOnce(&mut Vec<PathBuf>) -> T) -> T {
    write(&mut watched().unsent)
}

fn lock() -> MutexGuard<'static, State> {
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn watched() -> MutexGuard<'static, State> {
    static WATCH: Once = Once::new();
    WATCH.call_once(|| {
        // The thread installs the handlers, so that signals keep their effect if it cannot start.
        let (installed, wait) = mpsc::channel::<()>();
        let _unwatched = thread::Builder::new().name("interruption".to_owned()).spawn(move || {
            let status = read_text(Path::new("/proc/self/status"), STATE_BYTES_MAX);
            let signals = Signals::new(not_ignored(&status.unwrap_or_default()));
            drop(installed);
            if let Some(signal) = signals.ok().and_then(|mut it| it.forever().next()) {
                end(signal);
            }
        });
        let _disconnected = wait.recv();
    });
    lock()
}

/// Returns the signals to handle, given the text of /proc/self/status. A signal that `nohup` or a
/// shell has the command ignore must not end it.
fn not_ignored(status: &str) -> Vec<i32> {
    let mask = status.lines().find_map(|it| it.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|it| u64::from_str_radix(it.trim(), 16).ok()).unwrap_or(0);
    [SIGHUP, SIGINT, SIGTERM].into_iter().filter(|it| mask & (1_u64 << (it - 1)) == 0).collect()
}

/// Ends the process. The lock keeps the command from taking its next step in the meantime.
fn end(signal: i32) {
    let state = lock();
    for directory in &state.unsent {
        let _gone = fs::remove_dir_all(directory);
    }

    let notice = state.notice.unwrap_or("nothing was changed");
    let _closed = writeln!(io::stderr(), "holdfast: interrupted; {notice}");
    let _ended = emulate_default_handler(signal);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hangup_is_handled_unless_the_command_runs_under_nohup() {
        assert_eq!(not_ignored("SigIgn:\t0000000000001000\n"), [SIGHUP, SIGINT, SIGTERM]);
        assert_eq!(not_ignored("SigIgn:\t0000000000001001\n"), [SIGINT, SIGTERM]);
    }
}
