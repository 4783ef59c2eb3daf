//! Checks the output of `holdfast capture` with Wireshark's `tshark`. Needs root.
//!
//! ```text
//!   client, unauthenticated host --> owner --> targets
//!                                      |
//!                             holdfast capture --pcapng--> tshark, with the client's key
//! ```
#![allow(clippy::expect_used, reason = "a test's helper fails its test")]

#[path = "../support/common/mod.rs"]
mod common;

use common::{TIMEOUT, TestSetup, log_keys, logged_key, programs};
use holdfast_testbed::fetch::short_connections;
use holdfast_testbed::hostile::{OUTSIDE_HOST, PROTOCOL_ESP, UnauthenticatedHost, ipv4};
use holdfast_testbed::peer::Connection;
use holdfast_testbed::process::{Process, run};
use holdfast_testbed::time::Timestamp;
use holdfast_testbed::topology::{CLIENT_INNER, CLIENT_OUTER, COMMON};
use holdfast_testbed::wait::wait_until;
use rustix::process::Signal;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of connections made during the capture test, kept low so that packets never arrive
/// faster than a worker copies them.
const CONNECTIONS: u32 = 4;
/// An SPI that no SA uses.
const UNKNOWN_SPI: u32 = 0x0101_0101;

/// The fields that tshark prints for every frame.
const FIELDS: &[&str] = &[
    "frame.comment",
    "frame.interface_name",
    "frame.packet_flags_direction",
    "frame.protocols",
    "frame.time_epoch",
    "esp.spi",
    "http.request.uri",
    "ip.src",
    "tcp.dstport",
    "tcp.seq_raw",
    "tcp.srcport",
];

/// A frame as tshark decodes it.
#[derive(Debug)]
struct Frame(Value);

impl Frame {
    /// Returns all values of a field that tshark decoded in this frame, starting with the outermost
    /// header.
    fn all(&self, field: &str) -> Vec<&str> {
        let values = self.0.pointer("/_source/layers").and_then(|layers| layers.get(field));
        let values = values.and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
        values.iter().filter_map(Value::as_str).collect()
    }

    fn first(&self, field: &str) -> &str {
        self.all(field).first().copied().unwrap_or_default()
    }

    fn is_on(&self, side: &str) -> bool {
        self.first("frame.interface_name") == side
    }

    /// Returns the source port and sequence number if the frame holds a TCP segment from the
    /// client, in cleartext or decrypted.
    fn segment(&self) -> Option<(&str, &str)> {
        let inner = CLIENT_INNER.to_string();
        let is_clients = self.all("ip.src").last() == Some(&inner.as_str());
        let has_ports = !self.first("tcp.srcport").is_empty();
        (is_clients && has_ports).then(|| (self.first("tcp.srcport"), self.first("tcp.seq_raw")))
    }
}

/// A running `holdfast capture` on one cluster member.
struct Recording {
    tool: Process,
    file: PathBuf,
    since: Timestamp,
}

impl Recording {
    fn begin(setup: &TestSetup, member: u8, words: &[&str]) -> Self {
        let file = setup.testbed.memory_path("captured.pcapng");
        let (program, socket) = (programs().holdfast, setup.cluster.socket(member));
        let text = |path: &Path| path.display().to_string();
        let mut command = vec![text(&program), "--socket".to_owned(), text(&socket)];
        command.extend(["capture", "--write"].map(str::to_owned));
        command.push(text(&file));
        command.extend(words.iter().map(|word| (*word).to_owned()));
        let (wires, since) = (&setup.testbed.topology.bridges, Timestamp::now());
        // A file from an earlier capture would look as if this capture had started.
        std::fs::remove_file(&file).ok();
        let log = file.with_extension("log");
        let mut tool =
            Process::start(wires, "holdfast capture", &log, &[], &command).expect("the CLI runs");
        wait_until("the beginning of a capture", TIMEOUT, || {
            tool.expect_running()?;
            Ok(std::fs::metadata(&file).ok().filter(|file| file.len() > 0))
        })
        .expect("the member is asked");
        Self { tool, file, since }
    }

    /// Stops the capture with SIGINT, and decodes every frame with tshark and its `preferences`.
    fn finish(mut self, preferences: &[String]) -> Vec<Frame> {
        self.tool.stop(Signal::INT);
        let output = self.tool.log_tail(5);
        assert!(output.contains("Wrote ") && !output.contains("missed"), "all that came: {output}");
        let file = self.file.display().to_string();
        let mut arguments = vec!["-n", "-r", &file, "-T", "json"];
        arguments.extend(FIELDS.iter().flat_map(|field| ["-e", field]));
        arguments.extend(preferences.iter().flat_map(|preference| ["-o", preference]));
        // tshark fails if the file is truncated.
        let read = run("tshark", &arguments).expect("tshark reads it");
        let frames: Vec<Value> = serde_json::from_str(&read).expect("JSON");
        let frames: Vec<Frame> = frames.into_iter().map(Frame).collect();
        assert!(!frames.is_empty(), "{output}");
        self.expect_well_formed(&frames);
        frames
    }

    /// Asserts that every frame has a known interface and a plausible timestamp, and is not
    /// malformed.
    fn expect_well_formed(&self, frames: &[Frame]) {
        let until = Timestamp::now();
        for frame in frames {
            assert!(frame.is_on("outside") || frame.is_on("inside"), "{frame:?}");
            assert!(!frame.first("frame.protocols").contains("malformed"), "{frame:?}");
            let at: f64 = frame.first("frame.time_epoch").parse().expect("a time");
            let at = Timestamp::from(Duration::from_secs_f64(at));
            assert!(self.since <= at && at <= until, "{frame:?}");
        }
    }
}

/// Returns the tshark preferences for decrypting the client's ESP packets.
fn with_key_of_client(setup: &TestSetup) -> Vec<String> {
    let key = hex::encode(logged_key(&setup.client));
    vec![
        "esp.enable_encryption_decode:TRUE".to_owned(),
        format!(
            "uat:esp_sa:\"IPv4\",\"{CLIENT_OUTER}\",\"{COMMON}\",\"*\",\
             \"AES-GCM with 16 octet ICV [RFC4106]\",\"0x{key}\",\"NULL\",\"\""
        ),
    ]
}

#[test]
fn wireshark_reads_captures_of_either_side_with_drop_reasons_and_decrypts_them() {
    let mut setup = TestSetup::connected(&Connection::default(), "").expect("the tunnel comes up");
    let hostile_host =
        UnauthenticatedHost::join(&setup.testbed.topology).expect("an additional host");
    log_keys(&setup.client);
    setup.client.terminate().expect("a DELETE is answered");
    setup.client.initiate().expect("the tunnel comes up again");
    let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");

    let recording = Recording::begin(&setup, owner, &[]);
    connect_and_cause_drop(&setup, owner, &hostile_host);
    let frames = recording.finish(&with_key_of_client(&setup));
    expect_both_sides(&frames);
    expect_drop(&frames);

    let recording =
        Recording::begin(&setup, owner, &["--side", "inside", "--filter", "tcp port 80"]);
    connect_and_cause_drop(&setup, owner, &hostile_host);
    let frames = recording.finish(&[]);
    assert!(frames.iter().any(|frame| !frame.first("http.request.uri").is_empty()));
    for frame in &frames {
        let ports = [frame.first("tcp.srcport"), frame.first("tcp.dstport")];
        assert!(frame.is_on("inside") && ports.contains(&"80"), "{frame:?}");
    }

    let recording = Recording::begin(&setup, owner, &["--filter", "reason unknown_spi"]);
    connect_and_cause_drop(&setup, owner, &hostile_host);
    let frames = recording.finish(&[]);
    assert_eq!(frames.len(), 1, "{frames:?}");
    expect_drop(&frames);
}

/// Makes test connections through the tunnel, and sends one ESP packet with an unknown SPI, which
/// the owner (active node) drops.
fn connect_and_cause_drop(setup: &TestSetup, owner: u8, hostile_host: &UnauthenticatedHost) {
    let connections =
        short_connections(&setup.testbed.topology.client, CONNECTIONS).expect("threads start");
    assert_eq!(connections.failures, Vec::<String>::new());
    let before = setup.dropped(owner, "unknown_spi");
    let mut esp = UNKNOWN_SPI.to_be_bytes().to_vec();
    esp.resize(100, 7);
    hostile_host.send(vec![ipv4(OUTSIDE_HOST, PROTOCOL_ESP, &esp)]).expect("the message is sent");
    setup.wait_for("the drop", |setup| setup.dropped(owner, "unknown_spi") > before);
}

/// Asserts that each of the client's segments arrived in ESP on the outside and left in cleartext
/// on the inside.
fn expect_both_sides(frames: &[Frame]) {
    let segments = |side: &str| {
        let own = frames.iter().filter(|frame| frame.is_on(side));
        let mut segments: Vec<_> = own.filter_map(Frame::segment).collect();
        segments.sort_unstable();
        segments
    };
    let (outside, inside) = (segments("outside"), segments("inside"));
    assert!(inside.len() >= 3 * CONNECTIONS as usize, "{inside:?}");
    assert_eq!(outside, inside, "what is decrypted here is what the owner decrypted");
    for frame in frames.iter().filter(|frame| frame.segment().is_some()) {
        let is_outside = frame.is_on("outside");
        assert_eq!(frame.first("frame.protocols").contains(":esp:"), is_outside, "{frame:?}");
        // Received outside, sent inside.
        let direction = if is_outside { 1 } else { 2 };
        let output = frame.first("frame.packet_flags_direction");
        assert!(output.ends_with(&direction.to_string()), "{frame:?}");
    }
    let answers = |frame: &&Frame| frame.is_on("inside") && frame.first("tcp.srcport") == "80";
    assert!(frames.iter().filter(answers).count() >= 2 * CONNECTIONS as usize);
}

/// Asserts that exactly one captured frame is annotated with the drop reason `unknown_spi`, and
/// that it is the ESP packet that the test injected.
fn expect_drop(frames: &[Frame]) {
    let dropped = frames.iter().filter(|frame| frame.first("frame.comment") == "unknown_spi");
    let dropped: Vec<&Frame> = dropped.collect();
    assert_eq!(dropped.len(), 1, "{dropped:?}");
    let (frame, spi) = (dropped[0], format!("{UNKNOWN_SPI:#010x}"));
    assert_eq!(
        (frame.first("esp.spi"), frame.first("ip.src")),
        (&*spi, &*OUTSIDE_HOST.to_string())
    );
    assert!(frame.is_on("outside"));
}
