//! A leader's requests to one other member: pacing, flow control and the detection of loss.
//!
//! Data is never repeated on a timer, because that would pile up tables on a slow link. The leader
//! sends small probes instead, and repeats data when a reply shows that it was lost. The probes also
//! make TCP retransmit a lost segment at once.

use crate::message::{Body, Message};
use crate::table::Version;
use holdfast_packet::Nanos;
use std::collections::VecDeque;

/// The maximum number and total size of unanswered requests with data. Further changes are merged.
const IN_FLIGHT_MAX: usize = 32;
const IN_FLIGHT_BYTES_MAX: usize = 1 << 20;

/// The number of updates per round trip. A narrow link has a longer round trip, and so gets fewer
/// updates, which leaves room for the heartbeats.
const UPDATES_PER_ROUND_TRIP: u64 = 4;

/// The shortest and the longest pause before a probe.
const PROBE_PAUSE_NS: (u64, u64) = (2_000_000, 50_000_000);

/// The time without a reply after which a member counts as silent.
const SILENT_MS: u64 = 500;

#[derive(Debug, Clone, Copy)]
struct Request {
    serial: u64,
    at: Nanos,
    bytes: usize,
    /// The version that the member has once it has handled the request.
    expected: Version,
}

#[derive(Debug, Default)]
pub(crate) struct Link {
    /// The process that sent the newest reply, and its version.
    pub(crate) heard: Option<(u64, Version)>,
    /// The version that the member has once it has handled all requests.
    pub(crate) sent: Version,
    in_flight: VecDeque<Request>,
    serial: u64,
    answered: u64,
    data_at: Nanos,
    probe_at: Nanos,
}

impl Link {
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(crate) fn is_silent(&self, now: Nanos) -> bool {
        self.in_flight.front().is_some_and(|oldest| now.ms_since(oldest.at) >= SILENT_MS)
    }

    /// Returns when more data may be sent, or `None` if a reply must come first.
    pub(crate) fn data_due(&self) -> Option<Nanos> {
        let Some(oldest) = self.in_flight.front() else { return Some(Nanos::ZERO) };
        let bytes: usize = self.in_flight.iter().map(|request| request.bytes).sum();
        let has_room = self.in_flight.len() < IN_FLIGHT_MAX && bytes < IN_FLIGHT_BYTES_MAX;
        has_room
            .then(|| self.data_at.plus_ns(self.data_at.since(oldest.at) / UPDATES_PER_ROUND_TRIP))
    }

    pub(crate) fn probe_due(&self) -> Option<Nanos> {
        (!self.is_idle()).then_some(self.probe_at)
    }

    pub(crate) const fn probe_now(&mut self) {
        self.probe_at = Nanos::ZERO;
    }

    /// Numbers and encodes a request, and notes that it is sent now.
    pub(crate) fn request(&mut self, now: Nanos, term: u64, body: Body) -> Vec<u8> {
        self.serial += 1;
        let is_tracked = body != Body::Probe || self.is_idle();
        if let Body::Update(_, delta) = &body {
            self.sent = delta.version;
        }
        let (serial, expected) = (self.serial, self.sent);
        let bytes = Message { term, serial, body }.encode();
        if is_tracked {
            self.in_flight.push_back(Request { serial, at: now, bytes: bytes.len(), expected });
            self.data_at = now;
        }
        let silence_ns = self.in_flight.front().map_or(0, |oldest| now.since(oldest.at));
        self.probe_at = now.plus_ns((silence_ns / 4).clamp(PROBE_PAUSE_NS.0, PROBE_PAUSE_NS.1));
        bytes
    }

    /// Notes a reply, unless a later request is answered already.
    pub(crate) fn on_reply(&mut self, serial: u64, process: u64, version: Version) {
        if serial <= self.answered || serial > self.serial {
            return;
        }
        self.answered = serial;
        let mut is_lost = self.heard.is_none_or(|(known, _)| known != process);
        while let Some(request) = self.in_flight.pop_front_if(|it| it.serial <= serial) {
            is_lost |= version < request.expected;
        }
        if is_lost {
            self.in_flight.clear();
            self.sent = version;
        }
        self.heard = Some((process, version));
    }
}
