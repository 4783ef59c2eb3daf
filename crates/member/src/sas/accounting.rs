//! RADIUS accounting: counts the traffic of RADIUS-authenticated sessions and reports it to the
//! servers.
//!
//! ```text
//!   IKE: session started, sampled or ended --> read its Child SAs' counters --> workers
//!                                                servers <-- Output::Account <--'
//! ```
//!
//! A deleted Child SA is counted before its worker removes it. After a takeover, counting continues
//! from the last interim update that was replicated.
//!
//! Events are reported in the order in which they occurred. A Stop thus includes the traffic of the
//! Child SAs that were deleted before it, and precedes the Start of a session that replaces it. A
//! client that reauthenticates before it closes its old IKE SA has two sessions for that time.

use crate::context::Context;
use crate::io::Output;
use crate::limits;
use crate::sas::Sas;
use holdfast_datapath::{SaInfo, WorkerCommand};
use holdfast_eap::radius::{Accounting, Status, Traffic};
use holdfast_ike::{Ike, IkeSpi, SessionChange, SessionEvent};
use holdfast_packet::Nanos;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The tag in the IDs of accounting queries to the workers. The lower bits are a counter. The IDs
/// of operator queries count up from 1.
const QUERY_TAG: u64 = 1 << 62;

/// The RADIUS accounting state of the user sessions since this member became the owner.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    totals: BTreeMap<IkeSpi, Totals>,
    last: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// The session of each query about a deleted Child SA that a worker did not answer in time.
    overdue: BTreeMap<u64, IkeSpi>,
}

/// The traffic of one session.
#[derive(Debug, Default)]
struct Totals {
    /// The traffic of the deleted Child SAs.
    gone: Traffic,
    /// The highest total so far, which is reported again while a worker's counters are missing.
    highest: Traffic,
}

/// A RADIUS accounting event that is waiting for the workers' counters.
#[derive(Debug)]
struct Waiting {
    event: SessionEvent,
    /// The number of workers that have not yet reported a session's traffic counters for RADIUS
    /// accounting.
    missing: usize,
    counted: Traffic,
    /// The end of the wait, so that a stalled worker does not hold back the later events.
    deadline: Nanos,
}

/// Returns whether a query ID belongs to an accounting query.
pub(crate) const fn is_accounting_query(question: u64) -> bool {
    question >> 62 == 1
}

fn sum(one: Traffic, other: Traffic) -> Traffic {
    Traffic {
        octets_in: one.octets_in.saturating_add(other.octets_in),
        octets_out: one.octets_out.saturating_add(other.octets_out),
        packets_in: one.packets_in.saturating_add(other.packets_in),
        packets_out: one.packets_out.saturating_add(other.packets_out),
    }
}

fn max(one: Traffic, other: Traffic) -> Traffic {
    Traffic {
        octets_in: one.octets_in.max(other.octets_in),
        octets_out: one.octets_out.max(other.octets_out),
        packets_in: one.packets_in.max(other.packets_in),
        packets_out: one.packets_out.max(other.packets_out),
    }
}

const fn of_pair(info: &SaInfo) -> Traffic {
    Traffic {
        octets_in: info.inbound_bytes,
        octets_out: info.outbound_bytes,
        packets_in: info.inbound_packets,
        packets_out: info.outbound_packets,
    }
}

impl Accounts {
    /// Handles a RADIUS accounting event by requesting the counters of the session's Child SAs.
    pub(crate) fn on_session(
        &mut self,
        cx: &mut Context,
        engine: &mut Ike,
        now: Nanos,
        event: SessionEvent,
    ) {
        let mut by_worker: BTreeMap<u32, Vec<SaInfo>> = BTreeMap::new();
        if event.change != SessionChange::Started {
            for spi in &event.children {
                for worker in spi.workers(cx.config.worker_layout()) {
                    by_worker.entry(worker).or_default().push(SaInfo::of(*spi));
                }
            }
        }

        self.last = self.last.wrapping_add(1) % QUERY_TAG;
        let question = QUERY_TAG | self.last;
        let deadline = now.plus_ms(limits::SESSION_COUNT_TIMEOUT_MS);
        let waiting =
            Waiting { event, missing: by_worker.len(), counted: Traffic::default(), deadline };
        self.waiting.insert(question, waiting);
        for (worker, sas) in by_worker {
            cx.out
                .command(worker, WorkerCommand::CountSas { request_id: question, sas: sas.into() });
        }

        self.conclude_counted(cx, engine, now);
    }

    /// Concludes the oldest events, up to the first one that still waits for a worker's counters.
    fn conclude_counted(&mut self, cx: &mut Context, engine: &mut Ike, now: Nanos) {
        while let Some((_, oldest)) = self.waiting.first_key_value() {
            let is_full = self.waiting.len() > limits::SESSIONS_COUNTED_MAX;
            if oldest.missing > 0 && now < oldest.deadline && !is_full {
                return;
            }

            let Some((question, oldest)) = self.waiting.pop_first() else { return };
            if oldest.missing > 0 && oldest.event.change == SessionChange::ChildRemoved {
                self.overdue.insert(question, oldest.event.session);
            }
            if self.overdue.len() > limits::SESSIONS_COUNTED_MAX {
                self.overdue.pop_first();
            }

            self.conclude_session(cx, engine, now, oldest);
        }
    }

    /// Concludes all events with the counters so far, because no other member will report them.
    pub(super) fn conclude_all(&mut self, cx: &mut Context, engine: &mut Ike, now: Nanos) {
        for waiting in std::mem::take(&mut self.waiting).into_values() {
            self.conclude_session(cx, engine, now, waiting);
        }
    }

    fn conclude_session(
        &mut self,
        cx: &mut Context,
        engine: &mut Ike,
        now: Nanos,
        Waiting { event, missing, counted, .. }: Waiting,
    ) {
        let totals = self.totals.entry(event.session).or_default();
        let total = sum(sum(event.before, totals.gone), counted);
        totals.highest = max(totals.highest, total);

        let traffic = totals.highest;
        let time_s = u32::try_from(event.time_s).unwrap_or(u32::MAX);
        let status = match event.change {
            SessionChange::ChildRemoved => {
                totals.gone = sum(totals.gone, counted);
                return;
            }
            // Without all counters, a busy session could appear idle.
            SessionChange::PollDue { .. } if missing > 0 => return,
            SessionChange::PollDue { is_interim } => {
                engine.report_traffic(now, event.ike, total, is_interim.then_some(traffic));
                if !is_interim {
                    return;
                }
                Status::Interim(time_s)
            }
            SessionChange::Started => Status::Start,
            SessionChange::Ended(cause) => {
                self.totals.remove(&event.session);
                Status::Stop(time_s, cause)
            }
        };
        let mut accounting = Accounting {
            status,
            session_id: event.session.to_string(),
            user_name: event.user_name,
            calling_station: event.peer.to_string(),
            class: event.class,
            address: None,
            address_v6: None,
            traffic,
            delay_s: 0,
        };
        for address in event.lease {
            match address {
                IpAddr::V4(address) => accounting.address = Some(address),
                IpAddr::V6(address) => accounting.address_v6 = Some(address),
            }
        }
        cx.out.push(Output::Account(Box::new(accounting)));
    }
}

impl Sas {
    /// Returns the time at which the oldest accounting event stops waiting for the workers.
    pub(crate) fn accounting_due(&self) -> Option<Nanos> {
        self.accounts.waiting.values().next().map(|oldest| oldest.deadline)
    }

    /// Concludes the accounting events whose wait has ended.
    pub(crate) fn advance_accounting(&mut self, cx: &mut Context, engine: &mut Ike, now: Nanos) {
        self.accounts.conclude_counted(cx, engine, now);
    }

    /// Handles a worker's counters for some of a session's Child SAs.
    pub(crate) fn on_session_counted(
        &mut self,
        cx: &mut Context,
        engine: &mut Ike,
        now: Nanos,
        question: u64,
        sas: &[SaInfo],
    ) {
        let accounts = &mut self.accounts;
        if let Some(session) = accounts.overdue.get(&question)
            && let Some(totals) = accounts.totals.get_mut(session)
        {
            totals.gone = sas.iter().map(of_pair).fold(totals.gone, sum);
        }

        let Some(waiting) = accounts.waiting.get_mut(&question) else { return };
        waiting.counted = sas.iter().map(of_pair).fold(waiting.counted, sum);
        waiting.missing = waiting.missing.saturating_sub(1);
        accounts.conclude_counted(cx, engine, now);
    }
}
