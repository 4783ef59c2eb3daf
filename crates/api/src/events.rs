//! A cursor that reads a cluster member's event log page by page.

use crate::{Events, EventsRequest};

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Event;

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
