//! Splits a failover into phases, using the members' event logs and the packet captures.
//!
//! ```text
//!   SIGKILL --detect--> campaign --agree--> elected --install--> owner --announce--> ARP
//!                       (log)               (log)                (log)              (capture)
//!                                                     --first packet--> first ESP (capture)
//! ```
//!
//! All members and captures take their timestamps from the same system clock.

use crate::time::Timestamp;
use crate::wire::OutsideAnalysis;
use serde::Serialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The consecutive phases of one failover, which add up to the time until the first ESP packet.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Default)]
pub struct Phases {
    /// The duration of the failover phase from killing the owner (active node) until its successor
    /// starts a Raft election.
    pub detect_ms: f64,
    /// The duration of the failover phase that lasts until a majority has elected the new owner.
    pub agree_ms: f64,
    /// The duration of the failover phase from the election until the new owner can forward
    /// traffic: its ownership is committed, its lease is valid and its workers have the first SAs.
    pub install_ms: f64,
    /// The time until the new owner's first gratuitous ARP appears on the outside network.
    pub announce_ms: f64,
    /// The time until the new owner's first ESP packet appears on the outside network.
    pub first_packet_ms: f64,
}

impl Phases {
    /// Returns the name and duration of each phase of the failover, in order.
    pub fn named(&self) -> [(&'static str, f64); 5] {
        [
            ("detect", self.detect_ms),
            ("agree", self.agree_ms),
            ("install", self.install_ms),
            ("announce", self.announce_ms),
            ("first packet", self.first_packet_ms),
        ]
    }
}

/// A failover-related event from a member's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Event {
    /// The timestamp of a failover-related line in a member's log.
    pub at: Timestamp,
    /// The kind of failover-related event that the member logged.
    pub kind: EventKind,
}

/// The kinds of logged events that delimit the phases of a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// The member logged that it knows of no Raft leader in its term.
    NoLeader,
    /// The member logged that the given member is the Raft leader.
    Leader(u8),
    /// The member logged that it became the owner (active node).
    OwnershipTaken,
}

/// Extracts the Raft leader and ownership changes from a member's log output.
pub fn events(log: &str) -> Vec<Event> {
    log.lines().filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<Event> {
    let at = parse_time(line.split_whitespace().next()?)?;
    let kind = match field(line, "event")? {
        "ownership_taken" => EventKind::OwnershipTaken,
        "leader_changed" => match field(line, "leader") {
            None => EventKind::NoLeader,
            Some(leader) => EventKind::Leader(leader.parse().ok()?),
        },
        _ => return None,
    };
    Some(Event { at, kind })
}

/// Returns the value of `name=value` or `name="value"` in `line`.
fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let words = line.split_whitespace();
    let value = words.filter_map(|word| word.strip_prefix(name)?.strip_prefix('=')).next()?;
    Some(value.trim_matches('"'))
}

/// Parses a UTC time such as `2026-11-25T21:32:24.194306Z` (RFC 3339).
fn parse_time(text: &str) -> Option<Timestamp> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    u64::try_from(time.unix_timestamp_nanos()).ok().map(Timestamp)
}

/// Splits the failover to `successor`, after a kill at `kill`, into its phases. Returns `None` if a
/// milestone is missing from the log before `end`, or from the capture.
pub fn split(
    kill: Timestamp,
    end: Timestamp,
    successor: u8,
    log: &[Event],
    wire: &OutsideAnalysis,
) -> Option<Phases> {
    let in_time = |event: &&Event| event.at >= kill && event.at <= end;
    let first = |kind| log.iter().filter(in_time).find(|e| e.kind == kind).map(|e| e.at);
    let elected = first(EventKind::Leader(successor))?;
    // The member may be without a leader for a while before it starts an election, so use the last
    // such event.
    let vacancies = log.iter().filter(in_time).filter(|e| e.kind == EventKind::NoLeader);
    let stood = vacancies.map(|e| e.at).filter(|at| *at <= elected).max()?;
    let owned = first(EventKind::OwnershipTaken)?;
    let announced = wire.announcements.iter().find(|a| a.at >= kill && a.member == successor)?.at;
    let spoke = wire.first_esp_after(successor, kill)?;
    // The log line is written concurrently with the announcement and may be slightly later.
    let announced_after = announced.max(owned);
    Some(Phases {
        detect_ms: stood.ms_since(kill),
        agree_ms: elected.ms_since(stood),
        install_ms: owned.ms_since(elected),
        announce_ms: announced_after.ms_since(owned),
        first_packet_ms: spoke.max(announced_after).ms_since(announced_after),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Announcement;

    const LOG: &str = "\
2026-11-25T21:32:23.968781Z  INFO connection lost member=1 lane=Snapshot error=unexpected end
2026-11-25T21:32:24.100000Z  INFO nobody leads in term 2 event=\"leader_changed\" term=2
2026-11-25T21:32:24.101000Z  INFO nobody leads in term 3 event=\"leader_changed\" term=3
2026-11-25T21:32:24.103000Z  INFO member 2 leads in term 3 event=\"leader_changed\" term=3 leader=2
2026-11-25T21:32:24.106000Z  WARN took over event=\"ownership_taken\" member=2 child_sas=1
not a line of a log";

    #[test]
    fn failover_benchmark_parses_log_timestamps_as_unix_nanoseconds() {
        assert_eq!(parse_time("1970-01-01T00:00:00.5Z"), Some(Timestamp(500_000_000)));
        // 2024-02-29 and 2026-11-25, from `date -u +%s`.
        assert_eq!(
            parse_time("2024-02-29T12:00:00.0Z"),
            Some(Timestamp(1_709_208_000_000_000_000))
        );
        let logged = parse_time("2026-11-25T21:32:24.194306Z");
        assert_eq!(logged, Some(Timestamp(1_795_642_344_194_306_000)));
        assert_eq!(parse_time("yesterday"), None);
    }

    #[test]
    fn benchmark_splits_a_failover_into_phases_that_add_up() {
        let log = events(LOG);
        assert_eq!(log.len(), 4);
        let at = |ms: u64| Timestamp(log[0].at.0 - 40_000_000).plus_ms(ms);
        let mut wire = OutsideAnalysis::default();
        wire.announcements.push(Announcement { at: at(47), member: 2 });
        wire.esp_of_member.insert(2, vec![at(50)]);
        let phases = split(at(0), at(1000), 2, &log, &wire).expect("every milestone is there");
        assert_eq!(phases.named().map(|(_, ms)| ms.round()), [41.0, 2.0, 3.0, 1.0, 3.0]);
        assert_eq!(split(at(0), at(1000), 3, &log, &wire), None, "another member's takeover");
        assert_eq!(split(at(60), at(1000), 2, &log, &wire), None, "another kill's takeover");
    }

    #[test]
    fn failover_benchmark_counts_zero_arp_delay_if_the_arp_precedes_the_takeover_log_line() {
        let log = events(LOG);
        let at = |ms: u64| Timestamp(log[0].at.0 - 40_000_000).plus_ms(ms);
        let mut wire = OutsideAnalysis::default();
        wire.announcements.push(Announcement { at: at(45), member: 2 });
        wire.esp_of_member.insert(2, vec![at(45)]);
        let phases = split(at(0), at(1000), 2, &log, &wire).expect("every milestone is there");
        assert_eq!((phases.announce_ms, phases.first_packet_ms), (0.0, 0.0));
    }
}
