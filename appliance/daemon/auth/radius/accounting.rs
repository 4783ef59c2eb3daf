//! The queue of RADIUS accounting records. Each record is kept until a server acknowledges it.
//!
//! The servers may be unreachable for hours. A session's Start and Stop records are then kept, but
//! only its latest interim update. Late records carry their delay in Acct-Delay-Time. The queue is
//! lost when the process exits.
//!
//! The records of one leased address are sent one at a time, so that a lost datagram does not put a
//! session's Stop after its successor's Start. A record that all servers have left unanswered no
//! longer holds back the later ones, because a server may refuse that record for ever.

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
/// The minimum interval in milliseconds between two warnings about unanswered records.
const WARNING_INTERVAL_MS: u64 = 60_000;

/// The unacknowledged RADIUS accounting records, in the order in which they were queued.
#[derive(Debug, Default)]
pub(super) struct AccountingQueue {
    last: u64,
    messages: BTreeMap<u64, Message>,
    /// The accounting records that wait to be sent, by due time.
    due: BTreeSet<(Nanos, u64)>,
    /// The records whose first attempt has not ended, under each of their [`subjects`]. A record
    /// may be sent only if it is the oldest under all of them.
    untried: BTreeSet<(String, u64)>,
    /// The records that are sent and not yet answered.
    outstanding: BTreeSet<u64>,
    /// The RADIUS Interim-Update of each session that no later record supersedes, by session ID.
    interims: BTreeMap<String, u64>,
    /// The earliest time for the next warning about unanswered records.
    next_warning: Nanos,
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

/// Returns a record's session ID and leased addresses.
fn subjects(accounting: &Accounting) -> impl Iterator<Item = String> + use<> {
    let address = accounting.address.map(|address| address.to_string());
    let address_v6 = accounting.address_v6.map(|address| address.to_string());
    [Some(accounting.session_id.clone()), address, address_v6].into_iter().flatten()
}

impl AccountingQueue {
    /// Queues a RADIUS accounting record for sending.
    pub(super) fn push(&mut self, now: Nanos, accounting: Accounting) {
        let session = accounting.session_id.clone();
        // A new record supersedes the session's interim update.
        if let Some(older) = self.interims.remove(&session)
            && !self.outstanding.contains(&older)
        {
            self.remove(older);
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

        self.untried.extend(subjects(&accounting).map(|subject| (subject, ticket)));
        self.messages.insert(ticket, Message { accounting, since: now, due: now });
        self.release_if_oldest(ticket);
    }

    /// Takes a record out of the queue, so that it holds back no later one.
    fn remove(&mut self, ticket: u64) -> Option<Message> {
        let message = self.messages.remove(&ticket)?;
        self.due.remove(&(message.due, ticket));
        self.outstanding.remove(&ticket);

        for subject in subjects(&message.accounting) {
            self.untried.remove(&(subject.clone(), ticket));
            if let Some(next) = self.oldest_untried(subject) {
                self.release_if_oldest(next);
            }
        }

        Some(message)
    }

    fn oldest_untried(&self, subject: String) -> Option<u64> {
        let mut records = self.untried.range((subject.clone(), 0)..=(subject, u64::MAX));
        records.next().map(|(_, ticket)| *ticket)
    }

    /// Lets an untried record be sent, unless an older one holds it back.
    fn release_if_oldest(&mut self, ticket: u64) {
        let Some(message) = self.messages.get(&ticket) else { return };
        let is_oldest = subjects(&message.accounting)
            .all(|subject| self.oldest_untried(subject) == Some(ticket));
        if is_oldest && !self.outstanding.contains(&ticket) {
            self.due.insert((message.due, ticket));
        }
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
        self.outstanding.insert(ticket);

        let delay_s = u32::try_from(now.ms_since(message.since) / 1_000).unwrap_or(u32::MAX);
        Some((ticket, Accounting { delay_s, ..message.accounting.clone() }))
    }

    /// Removes a RADIUS accounting record if it was acknowledged (`is_noted`) or superseded, and
    /// otherwise schedules a retry.
    pub(super) fn answered(&mut self, now: Nanos, ticket: u64, is_noted: bool) {
        let Some(mut message) = self.remove(ticket) else { return };
        let session = &message.accounting.session_id;
        if !is_noted && now >= self.next_warning {
            self.next_warning = now.plus_ms(WARNING_INTERVAL_MS);
            log::warn!(event = "radius", %session, "no RADIUS server has acknowledged an accounting record; \
                check that the servers accept accounting from this member");
        }

        let is_latest_interim = self.interims.get(session) == Some(&ticket);
        if is_noted && is_latest_interim {
            self.interims.remove(session);
        }

        let is_superseded = is_interim(&message.accounting) && !is_latest_interim;
        if is_noted || is_superseded {
            return;
        }

        message.due = now.plus_ms(RETRY_DELAY_MS);
        self.due.insert((message.due, ticket));
        self.messages.insert(ticket, message);
    }

    /// Returns the time at which the next RADIUS accounting record can be sent.
    pub(super) fn due(&self) -> Option<Nanos> {
        self.due.first().map(|(due, _)| *due).filter(|_| self.outstanding.len() < OUTSTANDING_MAX)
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

    fn sessions(sent: &[(u64, Accounting)]) -> Vec<&str> {
        sent.iter().map(|(_, it)| it.session_id.as_str()).collect()
    }

    fn assert_empty(queue: &AccountingQueue) {
        let AccountingQueue { messages, due, untried, outstanding, interims, .. } = queue;
        let lengths = [messages.len(), due.len(), untried.len(), outstanding.len(), interims.len()];
        assert_eq!(lengths, [0; 5], "{queue:?}");
    }

    #[test]
    fn radius_accounting_records_report_their_queueing_delay_and_replace_older_interim_updates() {
        let mut queue = AccountingQueue::default();
        queue.push(Nanos::ZERO, accounting("a", Status::Start));
        for (s, interim_s) in [(10, 10), (20, 20)] {
            queue.push(Nanos::from_secs(s), accounting("a", Status::Interim(interim_s)));
        }
        let mut first = sent(&mut queue, 20);
        assert!(queue.contains(first[0].0) && !queue.contains(1) && queue.due().is_none());
        queue.answered(Nanos::from_secs(20), first[0].0, true);
        first.extend(sent(&mut queue, 20));
        let reported: Vec<_> = first.iter().map(|(_, it)| (it.status, it.delay_s)).collect();
        assert_eq!(reported, [(Status::Start, 20), (Status::Interim(20), 0)]);
        // The Stop record supersedes the unanswered interim update, which is not sent again.
        let end = Status::Stop(25, Cause::UserRequest);
        queue.answered(Nanos::from_secs(28), first[1].0, false);
        queue.push(Nanos::from_secs(29), accounting("a", end));
        let last = sent(&mut queue, 60);
        let reported: Vec<_> = last.iter().map(|(_, it)| (it.status, it.delay_s)).collect();
        assert_eq!(reported, [(end, 31)]);
        queue.answered(Nanos::from_secs(61), last[0].0, true);
        assert_empty(&queue);
    }

    #[test]
    fn radius_accounting_record_waits_for_one_attempt_of_the_previous_record_of_its_address() {
        let stop = Status::Stop(5, Cause::LostCarrier);
        let records = [("old", 1, stop), ("new", 1, Status::Start), ("other", 2, Status::Start)];
        for is_noted in [true, false] {
            let mut queue = AccountingQueue::default();
            for (session, host, status) in records {
                let address = Some([10, 77, 0, host].into());
                queue.push(Nanos::ZERO, Accounting { address, ..accounting(session, status) });
            }

            let first = sent(&mut queue, 0);
            assert_eq!(sessions(&first), ["old", "other"]);

            queue.answered(Nanos::from_secs(8), first[0].0, is_noted);
            assert_eq!(sessions(&sent(&mut queue, 8)), ["new"]);
            assert_eq!(sent(&mut queue, 38).len(), usize::from(!is_noted));
        }
    }

    #[test]
    fn dual_stack_accounting_record_waits_for_the_previous_records_of_both_addresses() {
        let (address, address_v6) = (Some([10, 77, 0, 1].into()), "fd77::1".parse().ok());
        let stop = Status::Stop(5, Cause::LostCarrier);
        for order in [[0, 1], [1, 0]] {
            let mut queue = AccountingQueue::default();
            let start = Accounting { address, address_v6, ..accounting("both", Status::Start) };
            queue.push(Nanos::ZERO, Accounting { address, ..accounting("four", stop) });
            queue.push(Nanos::ZERO, Accounting { address_v6, ..accounting("six", stop) });
            queue.push(Nanos::ZERO, start);

            let stops = sent(&mut queue, 0);
            assert_eq!(sessions(&stops), ["four", "six"]);

            queue.answered(Nanos::ZERO, stops[order[0]].0, true);
            assert_eq!(sent(&mut queue, 0), []);

            queue.answered(Nanos::ZERO, stops[order[1]].0, true);
            let last = sent(&mut queue, 0);
            assert_eq!(sessions(&last), ["both"]);

            queue.answered(Nanos::ZERO, last[0].0, true);
            assert_empty(&queue);
        }
    }

    #[test]
    fn unanswered_accounting_records_cause_one_warning_a_minute() {
        // With only one subscriber, a test on another thread could get the warning cached as disabled.
        let _second = tracing::Dispatch::new(tracing_subscriber::registry());
        let log = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
        let _guard = tracing::subscriber::set_default(subscriber);

        let mut queue = AccountingQueue::default();
        queue.push(Nanos::ZERO, accounting("a", Status::Start));
        for (s, is_noted, warnings) in
            [(8, false, 1), (46, false, 1), (84, false, 2), (200, true, 2)]
        {
            let ticket = sent(&mut queue, s)[0].0;
            queue.answered(Nanos::from_secs(s), ticket, is_noted);

            let text = std::fs::read_to_string(log.path()).unwrap();
            assert_eq!(text.matches("no RADIUS server has acknowledged").count(), warnings);
        }
    }

    #[test]
    fn outstanding_interim_update_is_not_repeated_after_the_stop_of_its_session() {
        let mut queue = AccountingQueue::default();
        queue.push(Nanos::ZERO, accounting("a", Status::Interim(10)));
        let interim = sent(&mut queue, 0);

        let stop = Status::Stop(11, Cause::UserRequest);
        queue.push(Nanos::from_secs(1), accounting("a", stop));
        queue.answered(Nanos::from_secs(8), interim[0].0, false);

        let last = sent(&mut queue, 60);
        assert_eq!(last.iter().map(|(_, it)| it.status).collect::<Vec<_>>(), [stop]);
        queue.answered(Nanos::from_secs(60), last[0].0, true);
        assert_empty(&queue);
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
