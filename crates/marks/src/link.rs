//! A leader's requests to one other member: pacing, flow control and the detection of loss.
//!
//! Sending data again and again on a timer would pile up tables on a slow link. The leader sends small
//! probes instead, and sends data again when a reply shows that it was lost. The probes also make TCP
//! retransmit a lost segment at once.
//!
//! Heartbeats queue behind the marks on a narrow link. A large update is therefore the only one on its
//! way to a member. The changes in the meantime are merged into the next, so more load makes packets
//! wait longer, but the queue stays short.
//!
//! A segment that is lost twice still stalls its connection for 200 ms. Overdue marks that hold up
//! packets are therefore repeated on a spare connection, which has at most one unanswered update.

use crate::message::{Body, Message};
use crate::table::{Encoding, Table, Version};
use holdfast_packet::Nanos;
use std::collections::VecDeque;

/// The number of unanswered requests at which a member gets no more data.
const IN_FLIGHT_MAX: usize = 32;

/// The least and the greatest window, which is the size of the unanswered requests at which a member
/// gets no more data. The least takes under 3 ms at 100 Mbit/s.
const WINDOW_BYTES: (u64, u64) = (32 << 10, 1 << 20);

/// The time that a byte takes at 100 Mbit/s. The window also holds what such a link carries in the
/// shortest round trip, so that distance alone does not fill it.
const WINDOW_NS_PER_BYTE: u64 = 80;

/// The time without a full window after which the shortest round trip is replaced, because the path may
/// have become longer. Round trips with a full window include our own queue, and would enlarge it.
const DISTANCE_MS: u64 = 1_000;

/// The time beyond the shortest round trip from which a full window shows that the link is too slow.
const CONGESTED_NS: u64 = 2_000_000;

/// The number of updates per round trip. A narrow link has a longer round trip, and so gets fewer
/// updates, which leaves room for the heartbeats.
const UPDATES_PER_ROUND_TRIP: u64 = 4;

/// The shortest and the longest pause before a probe.
const PROBE_PAUSE_NS: (u64, u64) = (2_000_000, 50_000_000);

/// The time without a reply after which a member counts as silent.
const SILENT_MS: u64 = 500;

/// The time beyond one and a half round trips after which marks are overdue. It lets a probe repair a
/// single loss first. It is also the shortest pause on the spare connection, which would stall as
/// often as the usual connection if it carried as many segments.
const REPEAT_PAUSE_NS: u64 = 5_000_000;

/// The time that a byte takes at 32 Mbit/s. Large updates get that long instead, because repeating marks that are
/// still on a narrow link would only lengthen its queue.
const REPEAT_NS_PER_BYTE: u64 = 250;

/// An unanswered update on the spare connection.
#[derive(Debug, Clone, Copy)]
struct Repeat {
    serial: u64,
    probe_at: Nanos,
}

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
    /// The smoothed round-trip time, once it is measured.
    round_trip_ns: Option<u64>,
    shortest_round_trip_ns: Option<u64>,
    /// The start of the current period without a full window, and its shortest round trip.
    unloaded: Option<(Nanos, u64)>,
    /// Whether the last reply ended a long wait with a full window.
    pub(crate) is_congested: bool,
    repeat: Option<Repeat>,
}

impl Link {
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(crate) fn is_silent(&self, now: Nanos) -> bool {
        self.in_flight.front().is_some_and(|oldest| now.ms_since(oldest.at) >= SILENT_MS)
    }

    /// Returns the batches that a later update may start from.
    pub(crate) fn bases(&self) -> impl Iterator<Item = u64> + Clone {
        let held = self.heard.map(|(_, version)| version).unwrap_or_default();
        let expected = self.in_flight.iter().map(|request| request.expected);
        expected.chain([held, self.sent]).map(|version| version.batch)
    }

    fn bytes_in_flight(&self) -> u64 {
        self.in_flight.iter().map(|request| request.bytes as u64).sum()
    }

    fn is_window_full(&self) -> bool {
        let on_the_way = self.shortest_round_trip_ns.unwrap_or(0) / WINDOW_NS_PER_BYTE;
        self.bytes_in_flight() >= (WINDOW_BYTES.0 + on_the_way).min(WINDOW_BYTES.1)
    }

    /// Returns when more data may be sent, or `None` if a reply must come first.
    pub(crate) fn data_due(&self) -> Option<Nanos> {
        let Some(oldest) = self.in_flight.front() else { return Some(Nanos::ZERO) };
        let has_room = self.in_flight.len() < IN_FLIGHT_MAX && !self.is_window_full();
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

    /// Returns when [`Self::repeat`] is due, if packets have waited for `awaited` since `since`.
    pub(crate) fn repeat_due(&self, awaited: Version, since: Nanos) -> Option<Nanos> {
        let ((_, held), oldest) = (self.heard?, self.in_flight.front()?);
        // A member without this term's table may be receiving all of it, which takes longer.
        if held.term != awaited.term || held >= awaited {
            return None;
        }

        let sending_ns = REPEAT_NS_PER_BYTE * self.bytes_in_flight();
        let timeout_ns = self.round_trip_ns? * 3 / 2 + REPEAT_PAUSE_NS.max(sending_ns);
        let overdue_at = oldest.at.max(since).plus_ns(timeout_ns);
        let due = self.repeat.map_or(overdue_at, |repeat| repeat.probe_at.max(overdue_at));
        (!self.is_silent(due)).then_some(due)
    }

    /// Encodes a request for the spare connection: all unacknowledged marks, or a probe if those
    /// have been repeated. It reuses a serial number, so dropping it does not affect other requests.
    pub(crate) fn repeat(&mut self, now: Nanos, table: &mut Table) -> Option<Vec<u8>> {
        let ((process, held), oldest) = (self.heard?, self.in_flight.front()?);
        let (serial, body) = match self.repeat {
            Some(repeat) => (repeat.serial, Body::Probe),
            None => (self.serial, Body::Update(process, table.since(held, Encoding::Incremental))),
        };

        let pause_ns = REPEAT_PAUSE_NS.max(now.since(oldest.at) / 4);
        self.repeat = Some(Repeat { serial, probe_at: now.plus_ns(pause_ns) });
        Some(Message { term: table.version().term, serial, body }.encode())
    }

    /// Notes a reply, unless a later request is answered already.
    pub(crate) fn on_reply(&mut self, now: Nanos, serial: u64, process: u64, version: Version) {
        if serial <= self.answered || serial > self.serial {
            return;
        }
        self.answered = serial;
        self.repeat.take_if(|repeat| repeat.serial <= serial);

        let was_full = self.is_window_full();
        let mut is_lost = self.heard.is_none_or(|(known, _)| known != process);
        while let Some(request) = self.in_flight.pop_front_if(|it| it.serial <= serial) {
            is_lost |= version < request.expected;
            if request.serial == serial {
                self.note_round_trip(now, now.since(request.at), was_full);
            }
        }
        if is_lost {
            self.in_flight.clear();
        }

        // A repeated update can take the member beyond all others, and increments need its version.
        if is_lost || version > self.sent {
            self.sent = version;
        }
        self.heard = Some((process, version));
    }

    fn note_round_trip(&mut self, now: Nanos, sample_ns: u64, was_full: bool) {
        let smoothed_ns = self.round_trip_ns.unwrap_or(sample_ns);
        self.round_trip_ns = Some((7 * smoothed_ns + sample_ns) / 8);

        let (since, recent_ns) = self.unloaded.take().unwrap_or((now, sample_ns));
        if !was_full && now.ms_since(since) >= DISTANCE_MS {
            self.shortest_round_trip_ns = Some(recent_ns);
        } else if !was_full {
            self.unloaded = Some((since, recent_ns.min(sample_ns)));
        }

        let shortest_ns = self.shortest_round_trip_ns.unwrap_or(sample_ns).min(sample_ns);
        self.shortest_round_trip_ns = Some(shortest_ns);
        self.is_congested = was_full && sample_ns - shortest_ns >= CONGESTED_NS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(batch: u64) -> Version {
        Version { term: 1, batch }
    }

    /// Returns a link to process 7, which has answered request 1, with an update at each given time.
    fn with_updates(times_ms: &[u64]) -> Link {
        let mut link = Link::default();
        link.request(Nanos::ZERO, 1, Body::Probe);
        link.on_reply(Nanos::ZERO, 1, 7, version(1));
        for (batch, ms) in (2..).zip(times_ms) {
            let delta = crate::table::Delta {
                base: link.sent,
                version: version(batch),
                ..Default::default()
            };
            link.request(Nanos::from_ms(*ms), 1, Body::Update(7, delta));
        }
        link
    }

    #[test]
    fn updates_are_paced_and_limited_in_number_and_size() {
        assert_eq!(with_updates(&[10, 50]).data_due(), Some(Nanos::from_ms(60)));
        assert!(with_updates(&[0; IN_FLIGHT_MAX - 1]).data_due().is_some());
        assert!(with_updates(&[0; IN_FLIGHT_MAX]).data_due().is_none());
    }

    #[test]
    fn window_grows_with_the_distance_up_to_a_limit() {
        for (round_trip_ms, window) in [(0, 32_768), (20, 282_768), (200, 1 << 20)] {
            let mut link = with_updates(&[0]);
            link.shortest_round_trip_ns = Some(round_trip_ms * 1_000_000);

            let has_room = [window - 1, window].map(|bytes| {
                link.in_flight[0].bytes = bytes;
                link.data_due().is_some()
            });
            assert_eq!(has_room, [true, false], "{round_trip_ms} ms");
        }
    }

    #[test]
    fn longer_path_is_learned_only_while_the_window_has_room() {
        let shortest_ms = [false, true].map(|is_loaded| {
            let mut link = with_updates(&[]);
            for round in 0..120 {
                let sent = Nanos::from_ms(20 * round);
                link.request(sent, 1, Body::Probe);
                if is_loaded && round % 40 == 0 {
                    link.in_flight[0].bytes = 1 << 20;
                }
                link.on_reply(sent.plus_ms(20), link.serial, 7, version(1));
            }
            link.shortest_round_trip_ns.map(|ns| ns / 1_000_000)
        });
        assert_eq!(shortest_ms, [Some(20), Some(0)]);
    }

    #[test]
    fn link_is_congested_only_if_a_full_window_has_lengthened_the_round_trip() {
        let is_congested = |bytes, round_trip_ms| {
            let mut link = with_updates(&[0]);
            link.shortest_round_trip_ns = Some(5_000_000);
            link.in_flight[0].bytes = bytes;
            link.on_reply(Nanos::from_ms(round_trip_ms), 2, 7, version(2));
            link.is_congested
        };

        assert!(is_congested(1 << 20, 7));
        assert!(!is_congested(1 << 20, 6));
        assert!(!is_congested(1, 7));
    }

    #[test]
    fn probes_slow_down_as_the_silence_lasts() {
        let mut link = with_updates(&[0]);
        for (now_ms, next_ms) in [(2, 4), (40, 50), (400, 450)] {
            link.request(Nanos::from_ms(now_ms), 1, Body::Probe);
            assert_eq!(link.probe_due(), Some(Nanos::from_ms(next_ms)));
        }
        assert_eq!(link.in_flight.len(), 1);
    }

    #[test]
    fn marks_are_overdue_only_at_a_member_that_has_an_earlier_table_of_their_term() {
        let link = with_updates(&[0]);
        let awaited = [version(2), version(1), Version { term: 2, batch: 2 }];

        let due = awaited.map(|awaited| link.repeat_due(awaited, Nanos::ZERO));
        assert_eq!(due, [Some(Nanos(REPEAT_PAUSE_NS)), None, None]);
    }

    #[test]
    fn data_is_repeated_only_if_a_new_reply_shows_a_loss_or_a_restart() {
        let after = |serial, process, batch| {
            let mut link = with_updates(&[0, 0, 0]);
            link.on_reply(Nanos::ZERO, serial, process, version(batch));
            (link.in_flight.len(), link.sent.batch)
        };

        assert_eq!(after(2, 7, 2), (2, 4));
        assert_eq!(after(3, 7, 1), (0, 1), "two lost updates");
        assert_eq!(after(2, 8, 2), (0, 2), "another process");
        assert_eq!(after(4, 7, 6), (0, 6), "a repeated update with later batches");
        assert_eq!(after(1, 8, 0), (3, 4), "an old reply");
        assert_eq!(after(5, 7, 4), (3, 4), "no such request");
    }
}
