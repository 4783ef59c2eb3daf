//! Detects a one-way path: authentic packets arrive from a peer that gets none of ours. A silent
//! peer may come back, so it has minutes. This peer has no working tunnel and may not know it, so
//! its IKE SA is closed within seconds.
//!
//! ```text
//!   first retransmission --> read the ESP counters every 4 s; on new packets, resend the request
//!     --> any new packet after 15 s --> resend every second --> after 4 s, send a Delete and close
//! ```
//!
//! An answer ends the watch at any point. It is not replicated, so a new owner starts again. A search
//! for Message IDs is watched too, so that it continues as soon as a device wakes, but it is never
//! cut short: a peer that is too far ahead cannot answer it.

use holdfast_packet::Nanos;

use crate::codec::{Chain, Delete, PayloadType};
use crate::context::SaContext;
use crate::diagnostics::refused::Remark;
use crate::exchanges::window::INFORMATIONAL;
use crate::sa::liveness::QUIET_MS;
use crate::sa::{Fate, IkeSa, Pending, Phase};
use crate::{Outcome, Refusal};

/// The interval, in milliseconds, at which the ESP counters of a peer that does not answer are read.
const LOOK_MS: u64 = 4_000;
/// The same interval once a client has been silent for [`SILENT_MS`]. It bounds the work when all
/// clients are cut off or asleep.
const SILENT_LOOK_MS: u64 = 12_000;
/// Milliseconds without an answer after which any new packet starts the last attempts. A phone that
/// has just regained coverage answers one of them.
const SUSPECT_MS: u64 = 15_000;
/// Milliseconds without a packet after which the peer counts as cut off in both directions.
const SILENT_MS: u64 = 30_000;
/// Milliseconds that the last attempts take.
const LAST_ATTEMPTS_MS: u64 = 4_000;
/// The minimum milliseconds between two retransmissions outside the regular schedule.
const RESEND_MS: u64 = 1_000;
/// The number of regular retransmissions after which a path counts as broken.
const BROKEN_AFTER: u32 = 3;

/// The watch over an IKE request that the peer has not answered.
#[derive(Debug)]
pub(crate) struct OneWay {
    began: Nanos,
    /// The time at which the ESP counters are next read, or the next of the last attempts is made.
    next: Nanos,
    resent_at: Nanos,
    /// The latest time at which packets were found since the watch began.
    heard: Option<Nanos>,
    /// The time since which packets were found without a pause.
    sending_since: Nanos,
    close_at: Option<Nanos>,
}

impl OneWay {
    const fn new(now: Nanos) -> Self {
        Self {
            began: now,
            next: now,
            resent_at: now,
            heard: None,
            sending_since: now,
            close_at: None,
        }
    }

    pub(super) const fn has_heard(&self) -> bool {
        self.heard.is_some()
    }

    pub(super) fn deadline(&self) -> Nanos {
        self.close_at.map_or(self.next, |at| at.min(self.next))
    }

    /// Ends the watch in `ms` milliseconds, after the last attempts.
    fn close_in(&mut self, now: Nanos, ms: u64) {
        self.close_at = Some(now.plus_ms(ms));
        self.next = now.plus_ms(ms.saturating_sub(LAST_ATTEMPTS_MS).saturating_add(RESEND_MS));
    }
}

impl IkeSa {
    /// Returns whether the outstanding request is one that a reachable peer answers at once. A
    /// request that searches for or synchronizes Message IDs is not.
    fn awaits_answer(&self) -> bool {
        self.outstanding.is_some()
            && self.phase == Phase::Established
            && !self.recovery.is_lost()
            && !self.synchronising()
    }

    fn is_searching(&self) -> bool {
        matches!(self.pending(), Some(Pending::Search)) && self.phase == Phase::Established
    }

    /// Returns whether several retransmissions have had no answer.
    pub(crate) fn is_path_broken(&self) -> bool {
        self.outstanding.as_ref().is_some_and(|asked| asked.attempt >= BROKEN_AFTER)
    }

    /// Starts to watch the outstanding request, unless DPD is off.
    pub(crate) fn watch_request(&mut self, now: Nanos) {
        if self.liveness.interval_ms().is_some() && (self.awaits_answer() || self.is_searching()) {
            self.liveness.one_way.get_or_insert_with(|| Box::new(OneWay::new(now)));
        }
    }

    /// Gives the peer `ms` milliseconds to answer the outstanding request.
    pub(crate) fn demand_answer(&mut self, now: Nanos, ms: u64) {
        self.liveness.one_way.insert(Box::new(OneWay::new(now))).close_in(now, ms);
    }

    /// Notes authentic packets that arrived after `since`. If a request was already unanswered then,
    /// resends it, because the path may have just recovered.
    pub(super) fn note_packet_without_answer(&mut self, cx: &mut SaContext<'_>, since: Nanos) {
        let (now, awaits_answer) = (cx.now, self.awaits_answer());
        let may_sleep = awaits_answer && self.sleep_ms(cx.settings).is_some();
        let is_watched = awaits_answer || self.is_searching();
        let watch = self.liveness.one_way.as_deref_mut();
        let Some(watch) = watch.filter(|watch| is_watched && watch.began <= since) else {
            return;
        };
        if watch.heard.replace(now).is_none_or(|before| now.ms_since(before) > QUIET_MS) {
            watch.sending_since = now;
        }
        // A device that wakes for a moment may be asleep again when its packets are counted.
        let is_awake = !may_sleep || now.ms_since(watch.sending_since) >= QUIET_MS;
        if watch.close_at.is_none() {
            watch.next = watch.next.min(now.plus_ms(LOOK_MS));
            if awaits_answer && is_awake && now.ms_since(watch.began) >= SUSPECT_MS {
                watch.close_in(now, LAST_ATTEMPTS_MS);
            }
        }
        if now.ms_since(watch.resent_at) >= RESEND_MS {
            watch.resent_at = now;
            self.resend_request(cx);
        }
    }

    /// Sends the outstanding request again without affecting its retransmission schedule.
    pub(super) fn resend_request(&mut self, cx: &mut SaContext<'_>) {
        cx.out.counters.retransmissions += u64::from(self.outstanding.is_some());
        if self.is_searching() {
            self.repeat_round(cx.out);
        } else {
            self.send_outstanding(cx);
        }
    }

    /// Sends a Delete to a peer that we give up on although its packets arrive, so that it reconnects
    /// without waiting for its own DPD.
    pub(crate) fn send_last_delete(&mut self, cx: &mut SaContext<'_>) {
        if !self.awaits_answer() || !self.liveness.is_heard_without_answer() {
            return;
        }
        self.doubt_candidate();
        // The peer accepts the Delete only after the request before it.
        if self.pending().is_some_and(|it| it.exchange() == INFORMATIONAL) {
            self.send_outstanding(cx);
        }
        let header = self.request_header(INFORMATIONAL, self.window.next_request());
        let delete = Chain::single(PayloadType::DELETE, Delete::Ike.emit());
        let messages = self.seal(cx, self.path, &header, &delete).unwrap_or_default();
        self.request_paths().for_each(|path| cx.out.send(path, &messages));
    }

    /// Handles the timer of the watch, and returns whether the IKE SA survives.
    pub(crate) fn one_way_timeout(&mut self, cx: &mut SaContext<'_>) -> Fate {
        let now = cx.now;
        if !self.awaits_answer() && !self.is_searching() {
            self.liveness.one_way = None;
        }
        // Nothing else revives a site whose routes are withdrawn.
        let is_site_down = self.awaits_answer() && self.is_unresponsive() && self.lease.is_empty();
        let watch = self.liveness.one_way.as_deref_mut();
        let Some(watch) = watch.filter(|watch| watch.deadline() <= now) else { return Fate::Keep };
        let OneWay { began, heard, close_at, .. } = *watch;
        match close_at {
            None => {
                let silent_ms = now.ms_since(heard.unwrap_or(began));
                watch.next = now.plus_ms(if is_site_down || silent_ms < SILENT_MS {
                    LOOK_MS
                } else {
                    SILENT_LOOK_MS
                });
                cx.out.outcomes.push_back(Outcome::Silent(self.local_spi));
                if is_site_down {
                    self.resend_request(cx);
                }
            }
            Some(at) if now < at => {
                (watch.next, watch.resent_at) = (now.plus_ms(RESEND_MS), now);
                self.resend_request(cx);
            }
            // Some peers ignore rekeys, so only an empty request decides.
            Some(_) if self.take_silence_for_refusal(cx) => {
                self.demand_answer(now, LAST_ATTEMPTS_MS);
                self.liveness.one_way.iter_mut().for_each(|watch| watch.heard = heard);
            }
            Some(_) => {
                if heard.is_some() {
                    self.report_one_way_path(cx);
                }
                return Fate::Discard;
            }
        }
        Fate::Keep
    }

    fn report_one_way_path(&self, cx: &mut SaContext<'_>) {
        let offered = "authentic packets, but no answer to DPD".to_owned();
        let accepted = "a peer that receives the gateway's packets; check the NAT and the firewalls on the path to the peer".to_owned();
        cx.out.remark(Remark::Refused(self.refusal(Refusal::PeerUnresponsive, offered, accepted)));
    }
}
