//! The in-memory event log: recent log lines that have an `event` field, kept for
//! `holdfast events`.
//!
//! ```text
//!   any thread --tracing--> Recorder --> queue --> EventHistory --> `holdfast events`
//! ```
//!
//! Logging never blocks. If the queue is full, the event is omitted here but still goes to the
//! process log.

use crossbeam::queue::ArrayQueue;
use holdfast_api::{Event, Events, EventsRequest};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use tracing::field::{Field, Visit};
use tracing::{Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use crate::common::clock;

/// The number of log events that can be queued until the controller drains the queue, which it does
/// several times a second.
const QUEUE_LEN: usize = 2_048;
/// The number of slots that are kept free in the queue of logged events, because a push to a full
/// queue may spin. It exceeds the number of threads that may push at once.
const SPARE_SLOTS: usize = 64;
/// The number of events that are kept in memory for `holdfast events`: enough for days of a quiet
/// cluster, or for a burst from start to end.
const HISTORY_LEN: usize = 8_192;
/// The maximum number of logged events in one response to `holdfast events`.
const PAGE_LEN: usize = 512;

/// A `tracing` layer that queues every log line with an `event` field.
#[derive(Debug, Clone)]
pub struct Recorder(Arc<ArrayQueue<Event>>);

impl Default for Recorder {
    fn default() -> Self {
        Self(Arc::new(ArrayQueue::new(QUEUE_LEN + SPARE_SLOTS)))
    }
}

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        let mut reader = FieldVisitor::default();
        event.record(&mut reader);
        let Some(name) = reader.name.filter(|_| self.0.len() < QUEUE_LEN) else { return };
        let happened = Event {
            unix_ms: clock::unix_ms(),
            level: level_name(*event.metadata().level()).to_owned(),
            event: name,
            message: reader.message,
            fields: reader.fields,
            ..Event::default()
        };
        drop(self.0.push(happened));
    }
}

const fn level_name(level: Level) -> &'static str {
    match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        _ => "info",
    }
}

/// A `tracing` visitor that collects the fields of one log line.
#[derive(Debug, Default)]
struct FieldVisitor {
    name: Option<String>,
    message: String,
    fields: BTreeMap<String, String>,
}

impl FieldVisitor {
    fn record_field(&mut self, field: &Field, value: String) {
        match field.name() {
            "event" => self.name = Some(value),
            "message" => self.message = value,
            name => drop(self.fields.insert(name.to_owned(), value)),
        }
    }
}

impl Visit for FieldVisitor {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_field(field, value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_field(field, format!("{value:?}"));
    }
}

/// The in-memory log of the most recent events for `holdfast events`, numbered from the start of
/// the daemon.
#[derive(Debug)]
pub struct EventHistory {
    recorder: Recorder,
    kept: VecDeque<Event>,
    last: u64,
}

impl EventHistory {
    /// Creates the in-memory log for `holdfast events`, which takes its events from the `tracing`
    /// layer `recorder`.
    #[must_use]
    pub const fn new(recorder: Recorder) -> Self {
        Self { recorder, kept: VecDeque::new(), last: 0 }
    }

    /// Stores the events queued since the last call, and tags them with the current owner's
    /// `epoch`.
    pub fn drain_queue(&mut self, epoch: u64) {
        while let Some(event) = self.recorder.0.pop() {
            self.last = self.last.saturating_add(1);
            if self.kept.len() >= HISTORY_LEN {
                self.kept.pop_front();
            }
            self.kept.push_back(Event { number: self.last, epoch, ..event });
        }
    }

    /// Returns one page of the logged events that match `request`.
    #[must_use]
    pub fn page(&self, request: &EventsRequest, started_unix_ms: u64) -> Events {
        // A number beyond the last event is from before a restart, so all events are new to the
        // client.
        let after = if request.after > self.last { 0 } else { request.after };
        let fits = |event: &&Event| event.number > after && event.unix_ms >= request.since_unix_ms;
        let mut found = self.kept.iter().filter(fits);
        let events = found.by_ref().take(PAGE_LEN).cloned().collect();
        Events { started_unix_ms, events, more: found.next().is_some() }
    }
}

#[cfg(test)]
mod reference;

#[cfg(test)]
mod tests {
    use super::*;
    use tracing_subscriber::layer::SubscriberExt;

    fn happened(count: u64) -> EventHistory {
        let recorder = Recorder::default();
        let mut history = EventHistory::new(recorder.clone());
        let subscriber = tracing_subscriber::registry().with(recorder);
        tracing::subscriber::with_default(subscriber, || {
            for number in 0..count {
                tracing::warn!(event = "port_lost", number, "port {number}");
                tracing::info!("a line that is no event");
                history.drain_queue(7);
            }
        });
        history
    }

    #[test]
    fn log_lines_with_an_event_field_are_stored_and_can_be_filtered() {
        let history = happened(2);
        let page = history.page(&EventsRequest::default(), 5);
        let [first, second] = page.events.as_slice() else { panic!("{page:?}") };
        assert_eq!((first.number, first.epoch, first.level.as_str()), (1, 7, "warn"));
        assert_eq!((first.event.as_str(), first.message.as_str()), ("port_lost", "port 0"));
        assert_eq!(second.fields, [("number".to_owned(), "1".to_owned())].into());
        assert!(!page.more && page.started_unix_ms == 5);
        let after = EventsRequest { after: 1, since_unix_ms: 0 };
        assert_eq!(history.page(&after, 5).events.len(), 1);
        let of_an_earlier_start = EventsRequest { after: 900, since_unix_ms: 0 };
        assert_eq!(history.page(&of_an_earlier_start, 5).events.len(), 2);
        let later = EventsRequest { after: 0, since_unix_ms: u64::MAX };
        assert_eq!(history.page(&later, 5).events, []);
    }

    #[test]
    fn event_log_evicts_its_oldest_events_and_paging_returns_the_rest_in_order() {
        let history = happened(HISTORY_LEN as u64 + 3);
        let mut after = 0;
        let mut numbers = Vec::new();
        loop {
            let page = history.page(&EventsRequest { after, since_unix_ms: 0 }, 0);
            numbers.extend(page.events.iter().map(|event| event.number));
            after = *numbers.last().unwrap();
            if !page.more {
                break;
            }
        }
        assert!(numbers.iter().copied().eq(4..=HISTORY_LEN as u64 + 3));
    }
}
