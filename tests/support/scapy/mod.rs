//! A client for the scapy helper process. `esp.py` in this directory defines the requests.
#![allow(clippy::expect_used, clippy::panic, reason = "a test's helper fails its test")]

use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// A scapy process that answers requests until this value is dropped.
pub(crate) struct Scapy {
    process: Child,
    requests: ChildStdin,
    responses: BufReader<ChildStdout>,
}

impl Scapy {
    pub(crate) fn start() -> Self {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/scapy/esp.py");
        let mut process = Command::new("/usr/bin/python3")
            .arg(script)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("python3 starts; scripts/test installs it");
        let requests = process.stdin.take().expect("piped");
        let responses = BufReader::new(process.stdout.take().expect("piped"));
        Self { process, requests, responses }
    }

    pub(crate) fn ask(&mut self, request: &Value) -> Value {
        writeln!(self.requests, "{request}").expect("scapy reads");
        let mut line = String::new();
        self.responses.read_line(&mut line).expect("scapy answers");
        serde_json::from_str(&line).unwrap_or_else(|_| panic!("scapy failed at {request}"))
    }
}

impl Drop for Scapy {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
