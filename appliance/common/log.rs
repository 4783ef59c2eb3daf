//! Non-blocking log output. The thread that renews the lease also logs, so a stalled journal must
//! not block it and cause a failover.
//!
//! ```text
//!   any thread --line--> queue --> writer thread --> standard error
//!                  '---- full: the line is dropped; the count is logged once there is room
//! ```
//!
//! Each line is either written completely or dropped. Lines for the journal carry a priority prefix
//! (sd-daemon(3)). On exit and on panic, the process waits briefly for queued lines to be written.
//! Audit and session records are never filtered or dropped: their threads wait for the output.

mod names;

pub(crate) use names::{debug, error, info, log_at, name_of, trace, warn};

use crate::common::event_log::Recorder;
use crate::config::{self, LogFormat};
use crossbeam::queue::ArrayQueue;
use rustix::fs::fstat;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::env;
use std::fmt;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::panic::{self, PanicHookInfo};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use tracing::field::{Field, Visit};
use tracing::{Level, Metadata};
use tracing_subscriber::field::{RecordFields, VisitOutput};
use tracing_subscriber::filter::{FilterExt, LevelFilter, filter_fn};
use tracing_subscriber::fmt::format::{DefaultVisitor, Writer};
use tracing_subscriber::fmt::{FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload::{self, Handle};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry};

/// The maximum number of queued log lines: a few seconds of output of a busy member.
const LINES_MAX: usize = 8_192;
/// The number of slots in the queue of log lines that stay free, which exceeds the number of
/// threads that log. A push to a full queue may spin until the reader has finished taking an
/// element. A real-time thread on the reader's CPU would spin forever.
const SPARE_SLOTS: usize = 64;

/// The maximum time to wait for queued log lines on exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum time to wait for queued log lines on panic. It is short because the other members
/// must see the process exit.
const PANIC_FLUSH_TIMEOUT: Duration = Duration::from_millis(50);
/// The polling interval while waiting for queued log lines to be written. After a panic it adds to
/// the outage.
const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// The handle to the process's logging. Dropping it waits briefly for queued lines to be written.
#[derive(Debug)]
#[must_use = "the last lines leave when it is dropped"]
pub struct Log {
    queue: LineQueue,
    /// The handle for changing the log level at run time and for collecting events.
    pub control: Control,
}

/// A handle for changing the log level at run time and for collecting events.
#[derive(Debug, Clone)]
pub struct Control {
    filter: Handle<EnvFilter, Registry>,
    configured: String,
    /// The queue of events for `holdfast events`.
    pub recorder: Recorder,
}

impl Control {
    /// Sets the log filter. `None` restores the configured filter.
    ///
    /// # Errors
    /// Returns a message if the filter is invalid or cannot be applied.
    pub fn set_filter(&self, filter: Option<&str>) -> Result<(), String> {
        let filter = EnvFilter::try_new(filter.unwrap_or(&self.configured));
        let filter = filter.map_err(|error| error.to_string())?;
        self.filter.reload(filter).map_err(|error| error.to_string())
    }
}

impl Log {
    /// Starts logging to standard error with the configured level and format.
    pub fn start(log: &config::Log) -> Self {
        Self::start_in_shard(log, 0)
    }

    /// Starts logging like [`Self::start`]. Unless `shard` is 0, every line has it as a field.
    pub fn start_in_shard(log: &config::Log, shard: u8) -> Self {
        let report = |lines| {
            warn!(
                event = "log_lines_left_out",
                lines,
                "the journal or other reader of holdfastd's log output did not keep up; lines dropped: {lines}"
            )
        };
        let queue = LineQueue { shard, ..LineQueue::new(duplicate_stderr(), is_journal(), report) };
        let filter = EnvFilter::try_new(&log.level).unwrap_or_else(|_| EnvFilter::new("info"));
        let (filter, handle) = reload::Layer::new(filter);
        let recorder = Recorder::default();
        let control =
            Control { filter: handle, configured: log.level.clone(), recorder: recorder.clone() };
        let lines = tracing_subscriber::fmt::layer()
            .with_ansi(io::stderr().is_terminal())
            .with_writer(queue.clone());
        let lines = match log.format {
            LogFormat::Text => lines.with_target(false).fmt_fields(EscapedFields).boxed(),
            LogFormat::Json => lines.json().flatten_event(true).boxed(),
        };
        tracing_subscriber::registry()
            .with(
                lines.with_filter(filter.or(filter_fn(is_record).with_max_level_hint(Level::INFO))),
            )
            .with(recorder.with_filter(LevelFilter::INFO))
            .init();
        let last_lines = queue.clone();
        panic::set_hook(Box::new(move |panic| {
            last_lines.push(&Level::ERROR, panic_message(panic).as_bytes());
            last_lines.wait(PANIC_FLUSH_TIMEOUT);
        }));
        Self { queue, control }
    }

    /// Queues an unformatted line for the log output after all log lines so far.
    pub fn write_raw_line(&self, line: &str) {
        self.queue.push(&Level::ERROR, format!("{line}\n").as_bytes());
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.queue.wait(FLUSH_TIMEOUT);
    }
}

/// The formatter of a text line's message and fields, in which no name can start a new line.
struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut line: Writer<'a>, fields: R) -> fmt::Result {
        let mut text = String::new();
        let mut visitor = QuotedFields(DefaultVisitor::new(Writer::new(&mut text), true));
        fields.record(&mut visitor);
        visitor.0.finish()?;
        line.write_str(&holdfast_api::escape(&text))
    }
}

/// The default format of fields, except that a string keeps the letters of every script.
struct QuotedFields<'a>(DefaultVisitor<'a>);

impl Visit for QuotedFields<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.0.record_str(field, value),
            _ => self.0.record_debug(field, &format_args!("{}", holdfast_api::quoted(value))),
        }
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.0.record_error(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.record_debug(field, value);
    }
}

/// Returns whether a log line is an audit or session record.
fn is_record(line: &Metadata<'_>) -> bool {
    *line.level() == Level::INFO && line.module_path() == Some("holdfast::common::journal")
}

/// Formats the panic message, with a backtrace if backtraces are enabled.
fn panic_message(panic: &PanicHookInfo<'_>) -> String {
    let (thread, backtrace) = (thread::current(), Backtrace::capture());
    let name = thread.name().unwrap_or("<unnamed>");
    match backtrace.status() {
        BacktraceStatus::Captured => format!("thread '{name}' {panic}\n{backtrace}\n"),
        _ => format!("thread '{name}' {panic}\n"),
    }
}

/// The sending side of the queue of log lines.
#[derive(Debug, Clone)]
struct LineQueue {
    shared: Arc<Shared>,
    writer: Thread,
    with_priority: bool,
    shard: u8,
}

#[derive(Debug)]
struct Shared {
    lines: ArrayQueue<Vec<u8>>,
    /// The number of log lines queued so far.
    queued: AtomicU64,
    /// The number of log lines whose write has finished or failed.
    written: AtomicU64,
    dropped: AtomicU64,
}

impl LineQueue {
    /// Starts a thread that writes lines to `output`. After draining the queue, the thread calls
    /// `report` with the number of dropped lines, if any.
    fn new(
        output: impl Write + Send + 'static,
        with_priority: bool,
        report: impl Fn(u64) + Send + 'static,
    ) -> Self {
        let shared = Arc::new(Shared {
            lines: ArrayQueue::new(LINES_MAX + SPARE_SLOTS),
            queued: AtomicU64::new(0),
            written: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
        });
        let own = Arc::clone(&shared);
        let thread = thread::Builder::new().name("holdfast-log".into());
        let spawned = thread.spawn(move || own.write_lines(output, report));
        // If the thread cannot start, lines are dropped. That is better than not starting the
        // member.
        let writer = spawned.map_or_else(|_| thread::current(), |handle| handle.thread().clone());
        Self { shared, writer, with_priority, shard: 0 }
    }

    /// Queues a log line, or drops the line if the queue is full. Never blocks.
    fn push(&self, level: &Level, text: &[u8]) {
        self.push_within(LINES_MAX, level, text);
    }

    /// Queues a record and waits until it is written. Each thread thus takes one spare slot at most.
    fn write_record(&self, text: &[u8]) {
        self.push_within(usize::MAX, &Level::INFO, text);
        self.wait(Duration::MAX);
    }

    fn push_within(&self, lines_max: usize, level: &Level, text: &[u8]) {
        let shared = &*self.shared;
        let priority = if self.with_priority { priority(level) } else { "" };
        if shared.lines.len() >= lines_max {
            shared.dropped.fetch_add(1, Ordering::Relaxed);
        } else {
            // Counting first lets `wait` see every line that is ahead of the caller's line.
            shared.queued.fetch_add(1, Ordering::Release);
            if shared.lines.push([priority.as_bytes(), text].concat()).is_err() {
                shared.dropped.fetch_add(1, Ordering::Relaxed);
                shared.written.fetch_add(1, Ordering::Release);
            }
        }
        self.writer.unpark();
    }

    /// Waits at most `timeout` until all log lines queued so far are written.
    fn wait(&self, timeout: Duration) {
        let taken = self.shared.queued.load(Ordering::Acquire);
        let started = Instant::now();
        while self.shared.written.load(Ordering::Acquire) < taken && started.elapsed() < timeout {
            // A record can wait for hours, which must not keep a CPU busy.
            thread::sleep((started.elapsed() / 64).clamp(POLL_INTERVAL, FLUSH_TIMEOUT));
        }
    }
}

impl Shared {
    fn write_lines(&self, mut output: impl Write, report: impl Fn(u64)) {
        loop {
            while let Some(line) = self.lines.pop() {
                // Ignore errors: the reader may have closed its end.
                let _written = output.write_all(&line);
                self.written.fetch_add(1, Ordering::Release);
            }
            match self.dropped.swap(0, Ordering::Relaxed) {
                0 => thread::park(),
                lines => report(lines),
            }
        }
    }
}

impl<'a> MakeWriter<'a> for LineQueue {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { queue: self, level: Level::INFO, is_record: false, has_target: false }
    }

    fn make_writer_for(&'a self, line: &Metadata<'_>) -> Line<'a> {
        let has_target = line.fields().field("target").is_some();
        Line { queue: self, level: *line.level(), is_record: is_record(line), has_target }
    }
}

/// A writer for one log line, which arrives in a single write.
struct Line<'a> {
    queue: &'a LineQueue,
    level: Level,
    is_record: bool,
    /// Whether the event has a field called `target`.
    has_target: bool,
}

impl Write for Line<'_> {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let shortened = self.has_target.then(|| without_target_field(text)).flatten();
        let line = shortened.as_ref().map_or(text, String::as_bytes);
        let labelled = (self.queue.shard > 0).then(|| with_shard(line, self.queue.shard));
        let line = labelled.as_deref().unwrap_or(line);
        if self.is_record {
            self.queue.write_record(line);
        } else {
            self.queue.push(&self.level, line);
        }
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Removes an event's field `target` from a JSON log line, which ends with the module's name under
/// the same key. Hooks and `holdfast events` still get the field, and `target_name` repeats it.
fn without_target_field(line: &[u8]) -> Option<String> {
    let line = std::str::from_utf8(line).ok().filter(|it| it.starts_with('{'))?;
    // This cannot match inside a string, where quotes are escaped.
    let (before, rest) = line.split_once(r#","target":"#)?;
    let mut values = serde_json::Deserializer::from_str(rest).into_iter::<String>();
    values.next()?.ok()?;
    Some([before, rest.get(values.byte_offset()..)?].concat())
}

/// Adds the field `shard` to a formatted log line. A span would not reach the other threads.
fn with_shard(line: &[u8], shard: u8) -> Vec<u8> {
    match line {
        [b'{', rest @ ..] => [format!("{{\"shard\":{shard},").as_bytes(), rest].concat(),
        // An audit or session record has the field already, and must remain valid JSON.
        [.., b'}', b'\n'] => line.to_vec(),
        _ => [line.trim_ascii_end(), format!(" shard={shard}\n").as_bytes()].concat(),
    }
}

/// Returns the journal's priority prefix for a log level (sd-daemon(3)).
const fn priority(level: &Level) -> &'static str {
    match *level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        Level::DEBUG | Level::TRACE => "<7>",
    }
}

/// Returns a duplicate descriptor of standard error, because a program may hold the standard
/// library's lock for as long as it runs.
fn duplicate_stderr() -> Box<dyn Write + Send> {
    match io::stderr().as_fd().try_clone_to_owned() {
        Ok(own) => Box::new(File::from(own)),
        Err(_) => Box::new(io::stderr()),
    }
}

/// Returns whether standard error is connected to the journal (`JOURNAL_STREAM` in
/// systemd.exec(5)).
pub(crate) fn is_journal() -> bool {
    let Ok(stream) = env::var("JOURNAL_STREAM") else { return false };
    fstat(io::stderr()).is_ok_and(|own| stream == format!("{}:{}", own.st_dev, own.st_ino))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Receiver, Sender, channel};

    /// A writer that blocks until the test releases it.
    struct Gate {
        opened: Receiver<()>,
        written: Sender<String>,
    }

    impl Write for Gate {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            // Once the sender is dropped, writes no longer block.
            let _opened = self.opened.recv();
            self.written.send(String::from_utf8(bytes.to_vec()).unwrap()).unwrap();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn logging_never_blocks_and_dropped_lines_are_counted() {
        let ((open, opened), (written, lines), (report, reports)) =
            (channel(), channel(), channel());
        let gate = Gate { opened, written };
        let queue = LineQueue::new(gate, false, move |lines| report.send(lines).unwrap());
        let most = u64::try_from(LINES_MAX).unwrap();
        for number in 0..most + 1_000 {
            queue.push(&Level::INFO, format!("{number}\n").as_bytes());
        }
        queue.wait(Duration::ZERO);
        drop(open);
        let omitted = reports.recv().unwrap();
        queue.wait(Duration::MAX);
        let lines: Vec<String> = lines.try_iter().collect();
        assert_eq!(u64::try_from(lines.len()).unwrap() + omitted, most + 1_000);
        // The writer thread may already have taken one line.
        assert!((999..=1_000).contains(&omitted), "{omitted}");
        assert!((0..most).zip(&lines).all(|(number, line)| *line == format!("{number}\n")));
    }

    #[test]
    fn log_filters_and_json_log_lines_keep_the_module_names_of_earlier_releases() {
        assert_eq!(name_of("holdfast::daemon::controller::events"), "holdfast::controller::events");
        assert_eq!(name_of("holdfast::agent"), "holdfast::target");
        let ((_, opened), (written, lines)) = (channel(), channel());
        let queue = LineQueue::new(Gate { opened, written }, false, |_| {});
        for filter in ["warn,holdfast::log=info", "warn,holdfast::daemon=info"] {
            let subscriber =
                tracing_subscriber::fmt().json().with_env_filter(filter).with_writer(queue.clone());
            tracing::subscriber::with_default(subscriber.finish(), || info!("{filter}"));
        }
        queue.wait(Duration::MAX);
        let lines: Vec<String> = lines.try_iter().collect();
        let [line] = lines.as_slice() else { panic!("{lines:?}") };
        assert!(line.contains(r#""target":"holdfast::log""#), "{line}");
    }

    #[test]
    fn json_log_line_about_a_target_has_the_key_target_once() {
        let ((_, opened), (written, lines)) = (channel(), channel());
        let queue = LineQueue::new(Gate { opened, written }, false, |_| {});
        let subscriber =
            tracing_subscriber::fmt().json().flatten_event(true).with_writer(queue.clone());
        let name = r#"web","target":"1"#;
        tracing::subscriber::with_default(subscriber.finish(), || {
            info!(passes = true, target = name, target_name = name, "{name} is up");
        });
        queue.wait(Duration::MAX);
        let line = lines.recv().unwrap();
        assert_eq!(line.matches(r#""target":"#).count(), 1, "{line}");
        let fields: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!([&fields["target"], &fields["target_name"]], ["holdfast::log", name]);
    }

    #[test]
    fn name_cannot_start_a_line_in_the_text_log() {
        let ((_, opened), (written, lines)) = (channel(), channel());
        let queue = LineQueue::new(Gate { opened, written }, false, |_| {});
        let subscriber =
            tracing_subscriber::fmt().fmt_fields(EscapedFields).with_writer(queue.clone());

        let name = "D’Arcy\nsecond line";
        tracing::subscriber::with_default(
            subscriber.finish(),
            || info!(name = %name, group = "नमस्ते", "{name} is up"),
        );
        queue.wait(Duration::MAX);

        let line = lines.recv().unwrap();
        let expected = "D’Arcy\\nsecond line is up name=D’Arcy\\nsecond line group=\"नमस्ते\"\n";
        assert!(line.ends_with(expected), "{line}");
    }

    #[test]
    fn text_and_json_log_lines_name_their_shard() {
        assert_eq!(with_shard(b"INFO started\n", 2), b"INFO started shard=2\n");
        assert_eq!(with_shard(b"{\"a\":1}\n", 2), b"{\"shard\":2,\"a\":1}\n");
    }

    #[test]
    fn log_lines_for_the_systemd_journal_have_a_priority_prefix() {
        let ((_, opened), (written, lines)) = (channel(), channel());
        let queue = LineQueue::new(Gate { opened, written }, true, |_| {});
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(Level::TRACE)
            .with_writer(queue.clone())
            .without_time()
            .with_target(false)
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            tracing::error!("a");
            tracing::warn!("b");
            tracing::info!("c");
            tracing::debug!("d");
        });
        queue.wait(Duration::MAX);
        let lines: String = lines.try_iter().collect();
        let prefixes: Vec<&str> = lines.lines().filter_map(|line| line.get(..3)).collect();
        assert_eq!(prefixes, ["<3>", "<4>", "<6>", "<7>"], "{lines}");
    }

    #[test]
    fn audit_record_waits_for_a_stalled_log_instead_of_being_dropped() {
        let ((open, opened), (written, lines)) = (channel(), channel());
        let queue = LineQueue::new(Gate { opened, written }, false, |_| {});
        let queued = || queue.shared.queued.load(Ordering::Acquire);
        // The writer thread holds one line, and the others fill the queue.
        while queued() <= LINES_MAX as u64 {
            queue.push(&Level::INFO, b"noise");
        }
        thread::scope(|scope| {
            scope.spawn(|| queue.write_record(b"record"));
            while queued() == LINES_MAX as u64 + 1 {
                thread::yield_now();
            }
            drop(open);
        });
        assert_eq!(lines.try_iter().last().unwrap(), "record");
    }
}
