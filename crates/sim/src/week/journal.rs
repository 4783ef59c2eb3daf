//! The recent history of a simulated week, and its report.

use super::{Report, Trace};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::{Debug, Display};

/// The subject of the lines that concern all peers.
pub(super) const CLUSTER: &str = "cluster";

/// The number of lines that are kept for each subject.
const LINES_MAX: usize = 40;

/// The number of violations that a report describes.
const VIOLATIONS_MAX: usize = 1_000;

pub(super) struct Journal<'a> {
    trace: Option<Trace<'a>>,
    recent: BTreeMap<&'static str, VecDeque<(Nanos, String)>>,
    pub(super) report: Report,
}

fn line(at: Nanos, subject: &str, text: impl Display) -> String {
    let (s, ms) = (at.ms() / 1_000, at.ms() % 1_000);
    format!("{:03}:{:02}:{:02}.{ms:03} {subject}: {text}", s / 3_600, s / 60 % 60, s % 60)
}

impl<'a> Journal<'a> {
    pub(super) fn new(trace: Option<Trace<'a>>) -> Self {
        Self { trace, recent: BTreeMap::new(), report: Report::default() }
    }

    /// Writes a line only to the trace, because such lines would crowd out the recent history.
    pub(super) fn trace(&mut self, at: Nanos, subject: &'static str, text: impl Display) {
        if let Some(trace) = &mut self.trace {
            trace(&line(at, subject, text));
        }
    }

    pub(super) fn note(&mut self, at: Nanos, subject: &'static str, text: impl Display) {
        self.trace(at, subject, &text);
        let (line, recent) = (line(at, subject, text), self.recent.entry(subject).or_default());
        if recent.len() == LINES_MAX {
            recent.pop_front();
        }
        recent.push_back((at, line));
    }

    pub(super) fn count(&mut self, kind: impl Debug) {
        *self.report.counts.entry(format!("{kind:?}")).or_default() += 1;
    }

    /// Reports a violation with the history of its subject, and of the cluster in the same period.
    pub(super) fn violation(&mut self, at: Nanos, subject: &'static str, text: impl Display) {
        let of = |subject: &'static str| self.recent.get(subject).into_iter().flatten();
        let start = of(subject).next().map_or(at, |(first, _)| *first);
        let shared = of(CLUSTER).filter(|(at, _)| subject != CLUSTER && *at >= start);
        let mut history: Vec<_> = of(subject).chain(shared).collect();
        history.sort_by_key(|(at, _)| *at);
        let mut all = line(at, subject, &text);
        all.extend(history.into_iter().map(|(_, line)| format!("\n    {line}")));
        if self.report.violations.len() < VIOLATIONS_MAX {
            self.report.violations.push(all);
        }
        self.note(at, subject, format_args!("VIOLATION: {text}"));
    }
}
