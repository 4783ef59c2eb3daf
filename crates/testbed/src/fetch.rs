//! The HTTP client: a long download that records every stall, and many short connections.

use crate::error::TestbedError;
use crate::namespace::Namespace;
use crate::probe::longest_gap;
use crate::time::Timestamp;
use crate::topology::{COMMON, HTTP_PORT};
use crate::web::{LARGE_FILE, WHO};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// The time without received data after which an HTTP download fails.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for a short HTTP request that asks a target (backend server) for its name.
const SHORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of the HTTP response headers that the test client accepts.
const HEAD_LIMIT_BYTES: usize = 8192;
/// The minimum time between two entries in a download's log of received bytes. Closer entries are
/// merged, to keep the log of a long download small.
const RECORD_INTERVAL_NS: u64 = 1_000_000;

/// The maximum number of HTTP connections that a download opens to reach a specific target (backend
/// server). With four targets, each has a one-in-four chance.
const CONNECTIONS_MAX: usize = 200;

/// The progress, checksum and outcome of one HTTP download through the tunnel.
#[derive(Debug, Clone, Default)]
pub struct DownloadLog {
    /// The cumulative number of HTTP body bytes received, over time.
    pub progress: Vec<(Timestamp, u64)>,
    /// The HTTP response's `Content-Length`.
    pub announced_bytes: u64,
    /// The SHA-256 of the downloaded HTTP body, in hexadecimal.
    pub sha256: String,
    /// The name of the target (backend server) that served the HTTP download.
    pub target: String,
    /// The error that ended the HTTP download early, if any.
    pub failure: Option<String>,
}

impl DownloadLog {
    /// Returns the number of HTTP body bytes that the download received.
    pub fn bytes(&self) -> u64 {
        self.progress.last().map_or(0, |&(_, total)| total)
    }

    /// Returns the HTTP download's longest time without progress that overlaps the window from
    /// `from` to `to`.
    pub fn longest_stall_ms(&self, from: Timestamp, to: Timestamp) -> f64 {
        let Some(&(end, _)) = self.progress.last() else { return to.ms_since(from) };
        let end = if self.failure.is_some() { to } else { to.min(end) };
        longest_gap(self.progress.iter().map(|&(at, _)| at), from, end).0
    }

    /// Returns the number of HTTP body bytes that the download had received by the time `at`.
    pub fn bytes_at(&self, at: Timestamp) -> u64 {
        let after = self.progress.partition_point(|&(when, _)| when <= at);
        after.checked_sub(1).and_then(|i| self.progress.get(i)).map_or(0, |&(_, total)| total)
    }
}

#[derive(Debug, Default)]
struct Shared {
    bytes: AtomicU64,
    done: AtomicBool,
    log: Mutex<DownloadLog>,
}

/// An HTTP download through the tunnel that runs in the background.
#[derive(Debug)]
pub struct Download {
    shared: Arc<Shared>,
    thread: JoinHandle<io::Result<()>>,
}

impl Download {
    /// Starts an HTTP download of the large test file from the common address (cluster VIP), from
    /// within `namespace`.
    ///
    /// # Errors
    /// Fails if the thread cannot start.
    pub fn start(namespace: &Namespace) -> Result<Self, TestbedError> {
        Self::start_from(namespace, None)
    }

    /// Starts an HTTP download of the large test file from `server`.
    ///
    /// # Errors
    /// Fails if the thread cannot start.
    pub fn start_at(
        namespace: &Namespace,
        server: impl Into<SocketAddr>,
    ) -> Result<Self, TestbedError> {
        Self::begin(namespace, server.into(), None)
    }

    /// Starts an HTTP download of the large test file from the target `wanted`, or from any target
    /// if it is `None`. Connections that reach another target are closed and retried.
    ///
    /// # Errors
    /// Fails if the thread cannot start.
    pub fn start_from(namespace: &Namespace, wanted: Option<String>) -> Result<Self, TestbedError> {
        Self::begin(namespace, (COMMON, HTTP_PORT).into(), wanted)
    }

    fn begin(
        namespace: &Namespace,
        server: SocketAddr,
        wanted: Option<String>,
    ) -> Result<Self, TestbedError> {
        let shared = Arc::new(Shared::default());
        let own = Arc::clone(&shared);
        let thread = namespace.spawn("download", move || {
            let mut log = DownloadLog::default();
            log.failure =
                fetch_large(&own, &mut log, server, wanted.as_deref()).err().map(|e| e.to_string());
            *own.log.lock().unwrap_or_else(PoisonError::into_inner) = log;
            own.done.store(true, Ordering::Release);
        })?;
        Ok(Self { shared, thread })
    }

    /// Returns the number of HTTP body bytes that the download has received so far.
    pub fn bytes(&self) -> u64 {
        self.shared.bytes.load(Ordering::Relaxed)
    }

    /// Returns whether the HTTP download has ended, successfully or not.
    pub fn is_done(&self) -> bool {
        self.shared.done.load(Ordering::Acquire)
    }

    /// Waits for the HTTP download to end and returns its progress log and outcome.
    ///
    /// # Errors
    /// Fails if the download thread failed.
    pub fn finish(self) -> Result<DownloadLog, TestbedError> {
        let joined = self.thread.join();
        let ended = joined.map_err(|_| io::Error::other("the download panicked"));
        ended.and_then(|inner| inner).map_err(|e| TestbedError::io("download", e))?;
        Ok(self.shared.log.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }
}

fn fetch_large(
    shared: &Shared,
    log: &mut DownloadLog,
    server: SocketAddr,
    wanted: Option<&str>,
) -> io::Result<()> {
    let (mut stream, head, early) = connect_to_target(server, wanted)?;
    log.announced_bytes = head.content_length;
    log.target = head.target;
    let mut digest = Sha256::new();
    let result = read_body(&mut stream, &early, shared, log, &mut digest);
    log.sha256 = hex::encode(digest.finalize());
    result
}

/// Opens HTTP connections until one reaches the wanted target (backend server). The source port
/// determines which target a connection reaches.
fn connect_to_target(
    server: SocketAddr,
    wanted: Option<&str>,
) -> io::Result<(TcpStream, Head, Vec<u8>)> {
    for _ in 0..CONNECTIONS_MAX {
        let mut stream = request(server, &format!("/{LARGE_FILE}"), READ_TIMEOUT)?;
        let (head, early) = read_head(&mut stream)?;
        if wanted.is_none_or(|wanted| wanted == head.target) {
            return Ok((stream, head, early));
        }
    }
    Err(io::Error::other(format!("no connection meets {}", wanted.unwrap_or_default())))
}

fn read_body(
    stream: &mut TcpStream,
    early: &[u8],
    shared: &Shared,
    log: &mut DownloadLog,
    digest: &mut Sha256,
) -> io::Result<()> {
    digest.update(early);
    let mut total = early.len() as u64;
    let mut buffer = vec![0u8; 256 * 1024];
    loop {
        let length = read_some(stream, &mut buffer)?;
        if length == 0 {
            break;
        }
        digest.update(buffer.get(..length).unwrap_or_default());
        total += length as u64;
        shared.bytes.store(total, Ordering::Relaxed);
        record(&mut log.progress, Timestamp::now(), total);
    }
    if total == log.announced_bytes {
        return Ok(());
    }
    Err(io::Error::new(ErrorKind::UnexpectedEof, format!("ended after {total} bytes")))
}

/// Appends the byte count `total` to a download's progress log, or updates the newest entry if that
/// is less than a millisecond old. An updated entry keeps its timestamp, so that a stall before it
/// keeps its measured length.
fn record(progress: &mut Vec<(Timestamp, u64)>, at: Timestamp, total: u64) {
    match progress.last_mut() {
        Some((since, bytes)) if at.0 - since.0.min(at.0) < RECORD_INTERVAL_NS => *bytes = total,
        _ => progress.push((at, total)),
    }
}

fn request(server: SocketAddr, path: &str, limit: Duration) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&server, limit)?;
    stream.set_read_timeout(Some(limit))?;
    stream.set_write_timeout(Some(limit))?;
    stream.set_nodelay(true)?;
    let text = format!("GET {path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n\r\n");
    stream.write_all(text.as_bytes())?;
    Ok(stream)
}

#[derive(Debug, PartialEq, Eq)]
struct Head {
    content_length: u64,
    target: String,
}

/// Reads once from `stream`, retrying if a signal interrupts the read.
fn read_some(stream: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match stream.read(buffer) {
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Reads the HTTP response headers and the first body bytes that came with them.
fn read_head(stream: &mut impl Read) -> io::Result<(Head, Vec<u8>)> {
    let mut received = Vec::new();
    let mut buffer = [0u8; 2048];
    loop {
        let length = read_some(stream, &mut buffer)?;
        received.extend_from_slice(buffer.get(..length).unwrap_or_default());
        if let Some(end) = received.windows(4).position(|w| w == b"\r\n\r\n") {
            let body = received.split_off(end + 4);
            return Ok((parse_head(&String::from_utf8_lossy(&received))?, body));
        }
        if length == 0 || received.len() > HEAD_LIMIT_BYTES {
            return Err(io::Error::new(ErrorKind::InvalidData, "no response head"));
        }
    }
}

fn parse_head(text: &str) -> io::Result<Head> {
    let invalid = |what: &str| io::Error::new(ErrorKind::InvalidData, what.to_owned());
    let mut lines = text.lines();
    let status = lines.next().unwrap_or_default();
    if status.split_whitespace().nth(1) != Some("200") {
        return Err(invalid(status));
    }
    let fields: BTreeMap<String, &str> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim()))
        .collect();
    let length = fields.get("content-length").and_then(|v| v.parse().ok());
    Ok(Head {
        content_length: length.ok_or_else(|| invalid("no content length"))?,
        target: fields.get("holdfast-target").copied().unwrap_or_default().to_owned(),
    })
}

/// The results of many short HTTP connections through the tunnel, which show how they were
/// load-balanced.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShortConnections {
    /// The number of short HTTP connections that each target (backend server) served.
    pub per_target: BTreeMap<String, u64>,
    /// The errors of the short HTTP connections that failed.
    pub failures: Vec<String>,
}

/// Opens `count` connections from within `namespace`, a few at a time. Each connection requests the
/// name of the target that serves it.
///
/// # Errors
/// Fails if a thread cannot start.
pub fn short_connections(
    namespace: &Namespace,
    count: u32,
) -> Result<ShortConnections, TestbedError> {
    const CONCURRENCY: usize = 4;
    let left = Arc::new(AtomicU32::new(count));
    let threads = (0..CONCURRENCY).map(|_| {
        let left = Arc::clone(&left);
        namespace.spawn("connections", move || run_short_connections(&left))
    });
    let threads: Vec<_> = threads.collect::<Result<_, _>>()?;
    let mut all = ShortConnections::default();
    for thread in threads {
        let ended = thread.join().map_err(|_| io::Error::other("a connection panicked"));
        let part = ended.and_then(|p| p).map_err(|e| TestbedError::io("short connections", e))?;
        all.failures.extend(part.failures);
        for (target, served) in part.per_target {
            *all.per_target.entry(target).or_default() += served;
        }
    }
    Ok(all)
}

fn run_short_connections(left: &AtomicU32) -> ShortConnections {
    let mut part = ShortConnections::default();
    while left.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok() {
        match request_target_name() {
            Ok(target) => *part.per_target.entry(target).or_default() += 1,
            Err(e) => part.failures.push(e.to_string()),
        }
    }
    part
}

fn request_target_name() -> io::Result<String> {
    let mut stream = request((COMMON, HTTP_PORT).into(), WHO, SHORT_TIMEOUT)?;
    let (head, mut body) = read_head(&mut stream)?;
    stream.read_to_end(&mut body)?;
    let named = String::from_utf8_lossy(&body).trim().to_owned();
    if named == head.target && !named.is_empty() {
        return Ok(named);
    }
    Err(io::Error::new(ErrorKind::InvalidData, format!("served by {named:?}/{:?}", head.target)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp::default().plus_ms(ms)
    }

    #[test]
    fn testbed_http_client_separates_headers_from_the_first_body_bytes() {
        let text =
            b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\nHoldfast-Target: target2\r\n\r\ntarget2";
        let (head, body) = read_head(&mut text.as_slice()).expect("a head");
        assert_eq!(head, Head { content_length: 7, target: "target2".to_owned() });
        assert_eq!(body, b"target2");
    }

    #[test]
    fn testbed_http_client_fails_on_an_error_status_or_incomplete_headers() {
        assert!(parse_head("HTTP/1.1 404 Not Found\r\nContent-Length: 1\r\n").is_err());
        assert!(parse_head("HTTP/1.1 200 OK\r\n").is_err());
        assert!(read_head(&mut b"HTTP/1.1 200".as_slice()).is_err());
    }

    #[test]
    fn testbed_download_log_ignores_stalls_outside_the_time_window() {
        let progress = (0..100).chain(400..500).map(|ms| (at(ms), ms)).collect();
        let log = DownloadLog { progress, ..DownloadLog::default() };
        assert_eq!(log.longest_stall_ms(at(50), at(450)), 301.0);
        assert!(log.longest_stall_ms(at(0), at(90)) <= 1.0);
        assert!(
            log.longest_stall_ms(at(450), at(900)) <= 1.0,
            "the end of the download is not a stall"
        );
        assert_eq!(log.bytes_at(at(200)), 99);
    }

    #[test]
    fn testbed_counts_a_failed_download_as_stalled_to_the_end_of_the_window() {
        let progress = (0..100).map(|ms| (at(ms), ms)).collect();
        let failure = Some("reset".to_owned());
        let log = DownloadLog { progress, failure, ..DownloadLog::default() };
        assert!(log.longest_stall_ms(at(50), at(1000)) > 900.0);
    }

    #[test]
    fn testbed_merges_download_progress_records_within_one_millisecond() {
        let mut progress = Vec::new();
        for ns in [0, 400_000, 900_000, 1_200_000] {
            record(&mut progress, Timestamp(ns), ns);
        }
        assert_eq!(progress, vec![(Timestamp(0), 900_000), (Timestamp(1_200_000), 1_200_000)]);
    }
}
