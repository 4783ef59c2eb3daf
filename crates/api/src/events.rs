//! Messages that read a cluster member's event log and change its log level.

use prost::Message;
use serde::Serialize;

/// A request for a page of the daemon's event log ([`Events`]).
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct EventsRequest {
    /// Selects only events with a number above this value; 0 for all stored events.
    #[prost(uint64, tag = "1")]
    pub after: u64,
    /// Selects only event log entries at or after this time, in Unix milliseconds.
    #[prost(uint64, tag = "2")]
    pub since_unix_ms: u64,
}

/// A page of the event log, oldest first. To follow the log, request the events after the last one
/// on the page.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Events {
    /// The time at which the daemon started, in Unix milliseconds. Event numbers start over when
    /// the daemon restarts.
    #[prost(uint64, tag = "1")]
    pub started_unix_ms: u64,
    /// The event log entries on this page, oldest first.
    #[prost(message, repeated, tag = "2")]
    pub events: Vec<Event>,
    /// Whether more event log entries follow this page.
    #[prost(bool, tag = "3")]
    pub more: bool,
}

/// An entry in the event log.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Event {
    /// The event's sequence number, counted from 1 since the daemon started.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The time of the logged event, in Unix milliseconds.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
    /// The severity of the logged event: `error`, `warn` or `info`.
    #[prost(string, tag = "3")]
    pub level: String,
    /// The name of the type of a logged event. These names are stable across releases.
    #[prost(string, tag = "4")]
    pub event: String,
    /// A one-line description of the logged event.
    #[prost(string, tag = "5")]
    pub message: String,
    /// The ownership epoch, which increases with every change of the active node, at the time of
    /// the event; 0 if it was unknown.
    #[prost(uint64, tag = "6")]
    pub epoch: u64,
    /// The logged event's structured fields, by name.
    #[prost(btree_map = "string, string", tag = "7")]
    pub fields: std::collections::BTreeMap<String, String>,
}

/// A reader's position in the event log of one cluster member. It yields each event once, even
/// across daemon restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EventCursor {
    next: EventsRequest,
    started_unix_ms: u64,
}

impl EventCursor {
    /// Creates a cursor before the first event at or after this time, in Unix milliseconds.
    #[must_use]
    pub const fn since(since_unix_ms: u64) -> Self {
        Self { next: EventsRequest { after: 0, since_unix_ms }, started_unix_ms: 0 }
    }

    /// Returns the request for the event log entries after the cursor.
    #[must_use]
    pub const fn question(&self) -> EventsRequest {
        self.next
    }

    /// Processes the response to [`question`](Self::question) and advances the cursor past it.
    /// Returns `None` if the daemon has restarted: event numbers then start from 1 again, so the
    /// caller should send the next request immediately.
    pub fn take(&mut self, page: Events) -> Option<Events> {
        let known = std::mem::replace(&mut self.started_unix_ms, page.started_unix_ms);
        if known != 0 && known != page.started_unix_ms {
            self.next.after = 0;
            return None;
        }
        if let Some(last) = page.events.last() {
            self.next.after = last.number;
        }
        Some(page)
    }
}

/// A command to change the log level temporarily. The response is [`Done`](crate::Done).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetLogLevel {
    /// A log level or a list of filters, in the syntax of the `level` option in `[log]`.
    #[prost(string, tag = "1")]
    pub filter: String,
    /// The duration of the temporary log level in seconds, after which the configured level applies
    /// again.
    #[prost(uint32, tag = "2")]
    pub seconds: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(started_unix_ms: u64, numbers: std::ops::Range<u64>) -> Events {
        let events = numbers.map(|number| Event { number, ..Event::default() }).collect();
        Events { started_unix_ms, events, more: false }
    }

    #[test]
    fn event_cursor_advances_past_each_page_and_resets_when_the_daemon_restarts() {
        let mut cursor = EventCursor::since(5);
        assert_eq!(cursor.take(page(70, 1..4)).map(|page| page.events.len()), Some(3));
        assert_eq!(cursor.question(), EventsRequest { after: 3, since_unix_ms: 5 });
        assert!(cursor.take(page(70, 4..4)).is_some());
        assert_eq!(cursor.question().after, 3, "an empty page does not move the cursor");

        // The restarted daemon filtered this page by an event number from its previous run.
        assert_eq!(cursor.take(page(90, 4..6)), None);
        assert_eq!(cursor.question().after, 0);
        assert_eq!(cursor.take(page(90, 1..6)).map(|page| page.events.len()), Some(5));
    }
}
