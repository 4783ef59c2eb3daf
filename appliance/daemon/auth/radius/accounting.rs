//! The queue of RADIUS accounting records. Each record is kept until a server acknowledges it.
//!
//! The servers may be unreachable for hours. A session's Start and Stop records are then kept, but
//! only its latest interim update. Late records carry their delay in Acct-Delay-Time. The queue is
//! lost when the process exits.

use crate::common::log;
use holdfast_eap::radius::{Accounting, Status};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet};

/// The first ticket (request ID) for RADIUS accounting. Other requests use IKE SPIs as tickets,
/// which rarely fall in this range.
const FIRST_TICKET: u64 = u64::MAX << 40;
/// The maximum number of queued RADIUS accounting records: one day of a busy gateway, or some tens
/// of megabytes.
const MESSAGES_MAX: usize = 50_000;
/// The maximum number of unanswered accounting records, which leaves RADIUS identifiers free for
/// logins.
const OUTSTANDING_MAX: usize = 256;
/// The delay in milliseconds before an unanswered RADIUS accounting record is sent again. The
/// previous attempt has already tried both servers for 8 s.
const RETRY_DELAY_MS: u64 = 30_000;

/// The unacknowledged RADIUS accounting records, in the order in which they were queued.
#[derive(Debug, Default)]
pub(super) struct AccountingQueue {
    last: u64,
    messages: BTreeMap<u64, Message>,
    /// The accounting records that wait to be sent, by due time.
    due: BTreeSet<(Nanos, u64)>,
    /// The queued RADIUS Interim-Update of each session, by session ID.
    interims: BTreeMap<String, u64>,
}

#[derive(Debug)]
struct Message {
    accounting: Accounting,
    since: Nanos,
    due: Nanos,
}

const fn is_interim(accounting: &Accounting) -> bool {
    matches!(accounting.status, Status::Interim(_))
}

impl AccountingQueue {
    /// Queues a RADIUS accounting record for sending.
    pub(super) fn push(&mut self, now: Nanos, accounting: Accounting) {
        let session = accounting.session_id.clone();
        // A new record supersedes the session's waiting interim update.
        if let Some(older) = self.interims.remove(&session)
            && let Some(older) = self.messages.remove(&older).map(|it| (it.due, older))
        {
            self.due.remove(&older);
        }
        if self.messages.len() >= MESSAGES_MAX {
            log::warn!(event = "radius", %session, "dropped a RADIUS accounting record because {MESSAGES_MAX} \
                records are already queued; check that the accounting servers respond");
            return;
        }
        self.last = self.last.wrapping_add(1);
        let ticket = FIRST_TICKET | self.last;
        if is_interim(&accounting) {
            self.interims.insert(session, ticket);
        }
        self.messages.insert(ticket, Message { accounting, since: now, due: now });
        self.due.insert((now, ticket));
    }

    /// Returns whether the request ID `ticket` belongs to a RADIUS accounting record.
    pub(super) fn contains(&self, ticket: u64) -> bool {
        self.messages.contains_key(&ticket)
    }

    /// Returns the next RADIUS accounting record that is due, with its request ID (ticket).
    pub(super) fn next_due(&mut self, now: Nanos) -> Option<(u64, Accounting)> {
        let (_, ticket) =
            self.due().filter(|due| *due <= now).and_then(|_| self.due.pop_first())?;
        let message = self.messages.get(&ticket)?;
        if is_interim(&message.accounting) {
            self.interims.remove(&message.accounting.session_id);
        }
        let delay_s = u32::try_from(now.ms_since(message.since) / 1_000).unwrap_or(u32::MAX);
        Some((ticket, Accounting { delay_s, ..message.accounting.clone() }))
    }

    /// Removes a RADIUS accounting record if it was acknowledged (`is_noted`), and otherwise
    /// schedules a retry.
    pub(super) fn answered(&mut self, now: Nanos, ticket: u64, is_noted: bool) {
        let Some(mut message) = self.messages.remove(&ticket) else { return };
        let session = &message.accounting.session_id;
        // A newer interim update was queued in the meantime.
        let is_outdated = is_interim(&message.accounting) && self.interims.contains_key(session);
        if is_noted || is_outdated {
            return;
        }
        if is_interim(&message.accounting) {
            self.interims.insert(session.clone(), ticket);
        }
        message.due = now.plus_ms(RETRY_DELAY_MS);
        self.due.insert((message.due, ticket));
        self.messages.insert(ticket, message);
    }

    /// Returns the time at which the next RADIUS accounting record can be sent.
    pub(super) fn due(&self) -> Option<Nanos> {
        let in_progress = self.messages.len().saturating_sub(self.due.len());
        self.due.first().map(|(due, _)| *due).filter(|_| in_progress < OUTSTANDING_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_eap::radius::{Cause, Traffic};

    fn accounting(session: &str, status: Status) -> Accounting {
        Accounting {
            status,
            session_id: session.into(),
            user_name: "eve".into(),
            calling_station: "198.51.100.7".into(),
            class: Vec::new(),
            address: None,
            address_v6: None,
            traffic: Traffic::default(),
            delay_s: 0,
        }
    }

    fn sent(accounting: &mut AccountingQueue, s: u64) -> Vec<(u64, Accounting)> {
        std::iter::from_fn(|| accounting.next_due(Nanos::from_secs(s))).collect()
    }

    #[test]
    fn radius_accounting_records_report_their_queueing_delay_and_replace_older_interim_updates() {
        let mut queue = AccountingQueue::default();
        queue.push(Nanos::ZERO, accounting("a", Status::Start));
        for (s, interim_s) in [(10, 10), (20, 20)] {
            queue.push(Nanos::from_secs(s), accounting("a", Status::Interim(interim_s)));
        }
        let first = sent(&mut queue, 20);
        let reported: Vec<_> = first.iter().map(|(_, it)| (it.status, it.delay_s)).collect();
        assert_eq!(reported, [(Status::Start, 20), (Status::Interim(20), 0)]);
        assert!(queue.contains(first[0].0) && !queue.contains(1) && queue.due().is_none());
        queue.answered(Nanos::from_secs(28), first[0].0, true);
        // The Stop record supersedes the unanswered interim update, which is not sent again.
        let end = Status::Stop(25, Cause::UserRequest);
        queue.answered(Nanos::from_secs(28), first[1].0, false);
        queue.push(Nanos::from_secs(29), accounting("a", end));
        let last = sent(&mut queue, 60);
        let reported: Vec<_> = last.iter().map(|(_, it)| (it.status, it.delay_s)).collect();
        assert_eq!(reported, [(end, 31)]);
        queue.answered(Nanos::from_secs(61), last[0].0, true);
        assert!(queue.messages.is_empty() && queue.due.is_empty() && queue.interims.is_empty());
    }

    #[test]
    fn queued_and_outstanding_radius_accounting_records_are_bounded() {
        let mut queue = AccountingQueue::default();
        for number in 0..60_000 {
            queue.push(Nanos::ZERO, accounting(&number.to_string(), Status::Start));
        }
        assert_eq!(queue.messages.len(), MESSAGES_MAX);
        let in_progress = sent(&mut queue, 1);
        assert_eq!(in_progress.len(), OUTSTANDING_MAX);
        queue.answered(Nanos::from_secs(2), in_progress[0].0, true);
        assert_eq!(sent(&mut queue, 2).len(), 1);
    }
}
