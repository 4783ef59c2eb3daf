//! The way of log lines out of the process. Whoever writes one never waits for whoever reads it: the thread that
//! holds the lease writes lines too, and a journal that hangs is no reason to lose the address.
//!
//! ```text
//!   any thread --line--> queue --> thread of its own --> standard error output
//!                  '---- full: left out and counted; told as soon as there is room
//! ```
//!
//! Contract: a line is written whole or left out; each carries its priority where the journal reads
//! (sd-daemon(3)); at the end of the process, and in a panic, the last lines get a moment to leave.

use crate::chronicle::Recorder;
use crate::config::{self, LogFormat};
use crossbeam::queue::ArrayQueue;
use rustix::fs::fstat;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::env;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::panic::{self, PanicHookInfo};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use tracing::{Level, Metadata};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload::{self, Handle};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry};

/// Lines that may wait: some seconds of everything a busy member says.
const LINES_MAX: usize = 8_192;
/// Places that stay free, more than there are threads that write lines. Who pushes to a full queue may meet an
/// element that its reader is in the middle of taking, and spins until that is done; with real-time priority on
/// the reader's processor it would spin for ever.
const SPARE: usize = 64;

/// How long the end of the process waits for whoever reads the log.
const LAST_LINES: Duration = Duration::from_secs(1);
/// How long a panic waits for whoever reads the log: the process is to end, so that another member sees it.
const LAST_LINES_OF_A_PANIC: Duration = Duration::from_millis(50);
/// Pause between two looks whether the last lines have left. After a panic it counts towards the outage.
const LOOK_PAUSE: Duration = Duration::from_micros(100);

/// The log of the process. At its end the last lines get a moment to leave.
#[derive(Debug)]
#[must_use = "the last lines leave when it is dropped"]
pub struct Log {
    outlet: Outlet,
    control: Control,
}

/// What the running program does with its log: it changes how much is told, and keeps what happened.
#[derive(Debug, Clone)]
pub struct Control {
    filter: Handle<EnvFilter, Registry>,
    configured: String,
    /// Takes the events.
    pub recorder: Recorder,
}

impl Control {
    /// Has the log tell what passes `filter`; `None` for what the configuration says.
    ///
    /// # Errors
    /// What is wrong with the filter.
    pub fn tell(&self, filter: Option<&str>) -> Result<(), String> {
        let filter = EnvFilter::try_new(filter.unwrap_or(&self.configured));
        let filter = filter.map_err(|error| error.to_string())?;
        self.filter.reload(filter).map_err(|error| error.to_string())
    }
}

impl Log {
    /// Sends log lines to the standard error output, as the configuration says.
    pub fn start(log: &config::Log) -> Self {
        let report = |lines| {
            tracing::warn!(
                event = "log_lines_left_out",
                lines,
                "the journal or other reader of holdfastd's log output did not keep up; lines dropped: {lines}"
            )
        };
        let outlet = Outlet::new(errors_unlocked(), is_journal(), report);
        let filter = EnvFilter::try_new(&log.level).unwrap_or_else(|_| EnvFilter::new("info"));
        let (filter, handle) = reload::Layer::new(filter);
        let recorder = Recorder::default();
        let control =
            Control { filter: handle, configured: log.level.clone(), recorder: recorder.clone() };
        let lines = tracing_subscriber::fmt::layer()
            .with_ansi(io::stderr().is_terminal())
            .with_writer(outlet.clone());
        let lines = match log.format {
            LogFormat::Text => lines.with_target(false).boxed(),
            LogFormat::Json => lines.json().flatten_event(true).boxed(),
        };
        tracing_subscriber::registry()
            .with(lines.with_filter(filter))
            .with(recorder.with_filter(LevelFilter::INFO))
            .init();
        let last_lines = outlet.clone();
        panic::set_hook(Box::new(move |panic| {
            last_lines.push(&Level::ERROR, last_words(panic).as_bytes());
            last_lines.wait(LAST_LINES_OF_A_PANIC);
        }));
        Self { outlet, control }
    }

    /// What the program does with it while it runs.
    #[must_use]
    pub fn control(&self) -> Control {
        self.control.clone()
    }

    /// Writes a line that is not the log's, behind all that are.
    pub fn say(&self, line: &str) {
        self.outlet.push(&Level::ERROR, format!("{line}\n").as_bytes());
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.outlet.wait(LAST_LINES);
    }
}

/// What a thread says when it panics.
fn last_words(panic: &PanicHookInfo<'_>) -> String {
    let (thread, backtrace) = (thread::current(), Backtrace::capture());
    let name = thread.name().unwrap_or("<unnamed>");
    match backtrace.status() {
        BacktraceStatus::Captured => format!("thread '{name}' {panic}\n{backtrace}\n"),
        _ => format!("thread '{name}' {panic}\n"),
    }
}

/// The end of the queue that lines go into.
#[derive(Debug, Clone)]
struct Outlet {
    shared: Arc<Shared>,
    writer: Thread,
    with_priority: bool,
}

#[derive(Debug)]
struct Shared {
    lines: ArrayQueue<Vec<u8>>,
    /// Lines that went into the queue.
    taken: AtomicU64,
    /// Lines that have left the process, or could not.
    written: AtomicU64,
    left_out: AtomicU64,
}

impl Outlet {
    /// Has a thread write lines to `output`. It calls `report` with the number of those it left out, behind the
    /// last that it did not.
    fn new(
        output: impl Write + Send + 'static,
        with_priority: bool,
        report: impl Fn(u64) + Send + 'static,
    ) -> Self {
        let shared = Arc::new(Shared {
            lines: ArrayQueue::new(LINES_MAX + SPARE),
            taken: AtomicU64::new(0),
            written: AtomicU64::new(0),
            left_out: AtomicU64::new(0),
        });
        let own = Arc::clone(&shared);
        let thread = thread::Builder::new().name("holdfast-log".into());
        let spawned = thread.spawn(move || own.write_lines(output, report));
        // Without a thread nobody writes: lines are left out, which is better than no member.
        let writer = spawned.map_or_else(|_| thread::current(), |handle| handle.thread().clone());
        Self { shared, writer, with_priority }
    }

    /// Takes a line or leaves it out. Never waits.
    fn push(&self, level: &Level, text: &[u8]) {
        let shared = &*self.shared;
        let priority = if self.with_priority { priority(level) } else { "" };
        let line = [priority.as_bytes(), text].concat();
        if shared.lines.len() >= LINES_MAX || shared.lines.push(line).is_err() {
            shared.left_out.fetch_add(1, Ordering::Relaxed);
        } else {
            shared.taken.fetch_add(1, Ordering::Release);
        }
        self.writer.unpark();
    }

    /// Waits until everything taken so far is written, `patience` at most.
    fn wait(&self, patience: Duration) {
        let taken = self.shared.taken.load(Ordering::Acquire);
        let begun = Instant::now();
        while self.shared.written.load(Ordering::Acquire) < taken && begun.elapsed() < patience {
            thread::sleep(LOOK_PAUSE);
        }
    }
}

impl Shared {
    fn write_lines(&self, mut output: impl Write, report: impl Fn(u64)) {
        loop {
            while let Some(line) = self.lines.pop() {
                // Who closed the other end does not want to know.
                let _written = output.write_all(&line);
                self.written.fetch_add(1, Ordering::Release);
            }
            match self.left_out.swap(0, Ordering::Relaxed) {
                0 => thread::park(),
                lines => report(lines),
            }
        }
    }
}

impl<'a> MakeWriter<'a> for Outlet {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { outlet: self, level: Level::INFO }
    }

    fn make_writer_for(&'a self, line: &Metadata<'_>) -> Line<'a> {
        Line { outlet: self, level: *line.level() }
    }
}

/// Takes one line; it comes whole.
struct Line<'a> {
    outlet: &'a Outlet,
    level: Level,
}

impl Write for Line<'_> {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.outlet.push(&self.level, text);
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The priority of a line as the journal reads it (sd-daemon(3)).
const fn priority(level: &Level) -> &'static str {
    match *level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        Level::DEBUG | Level::TRACE => "<7>",
    }
}

/// The standard error output by a descriptor of its own: a program may keep the standard library's locked while it runs.
fn errors_unlocked() -> Box<dyn Write + Send> {
    match io::stderr().as_fd().try_clone_to_owned() {
        Ok(own) => Box::new(File::from(own)),
        Err(_) => Box::new(io::stderr()),
    }
}

/// Whether the standard error output goes to the journal (systemd.exec(5), `JOURNAL_STREAM`).
fn is_journal() -> bool {
    let Ok(stream) = env::var("JOURNAL_STREAM") else { return false };
    fstat(io::stderr()).is_ok_and(|own| stream == format!("{}:{}", own.st_dev, own.st_ino))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Receiver, Sender, channel};

    /// Takes what is written only when it is let.
    struct Gate {
        opened: Receiver<()>,
        written: Sender<String>,
    }

    impl Write for Gate {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            // Open for good once the other end is gone.
            let _opened = self.opened.recv();
            self.written.send(String::from_utf8(bytes.to_vec()).unwrap()).unwrap();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn who_writes_never_waits_and_what_was_left_out_is_counted() {
        let ((open, opened), (written, lines), (report, reports)) =
            (channel(), channel(), channel());
        let gate = Gate { opened, written };
        let outlet = Outlet::new(gate, false, move |lines| report.send(lines).unwrap());
        let most = u64::try_from(LINES_MAX).unwrap();
        for number in 0..most + 1_000 {
            outlet.push(&Level::INFO, format!("{number}\n").as_bytes());
        }
        outlet.wait(Duration::ZERO);
        drop(open);
        let left_out = reports.recv().unwrap();
        outlet.wait(Duration::MAX);
        let lines: Vec<String> = lines.try_iter().collect();
        assert_eq!(u64::try_from(lines.len()).unwrap() + left_out, most + 1_000);
        // The writer may have one line in hand.
        assert!((999..=1_000).contains(&left_out), "{left_out}");
        assert!((0..most).zip(&lines).all(|(number, line)| *line == format!("{number}\n")));
    }

    #[test]
    fn the_journal_gets_each_line_with_its_priority() {
        let ((_, opened), (written, lines)) = (channel(), channel());
        let outlet = Outlet::new(Gate { opened, written }, true, |_| {});
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(Level::TRACE)
            .with_writer(outlet.clone())
            .without_time()
            .with_target(false)
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            tracing::error!("a");
            tracing::warn!("b");
            tracing::info!("c");
            tracing::debug!("d");
        });
        outlet.wait(Duration::MAX);
        let lines: String = lines.try_iter().collect();
        let prefixes: Vec<&str> = lines.lines().filter_map(|line| line.get(..3)).collect();
        assert_eq!(prefixes, ["<3>", "<4>", "<6>", "<7>"], "{lines}");
    }
}
