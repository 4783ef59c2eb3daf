//! Dead peer detection (DPD, RFC 7296 section 2.4): the signs of life of a peer and the timer of
//! its next liveness check. The timer of NAT keepalives is also here.
//!
//! Only the answer to one of our requests shows that the path on which we send works, so ESP from
//! the peer never postpones a check. A peer's request postpones it only while no ESP arrives.
//!
//! ```text
//!   answer --- the DPD interval without an IKE message on the path -----------------> check
//!          '-- the interval, but 30 s at most --> read the ESP counters: packets --> check
//! ```
//!
//! A peer that neither answers nor sends for about 15 s is *unresponsive* until its next answer. That
//! state is in its record, from which every member knows whether the tunnel is up. A remote access
//! client may only be asleep, so a long DPD interval is also the time that it has to answer.
//!
//! A *probe* is a fast liveness check of a *holder*: a peer that holds an address or a device slot
//! that another peer needs.
//!
//! ```text
//!   0 ms              750 ms            1500 ms           2000 ms
//!   send a request    send it again     send it again     no IKE or ESP yet: the peer is gone
//!   count its ESP     count again       count again
//! ```
//!
//! A probe belongs to the holder's IKE SA, so all requests that wait for one holder share it. A
//! probe has no timer: a waiting request is processed repeatedly, and each pass advances the probes
//! that it depends on.

use holdfast_crypto::Random;
use holdfast_packet::Nanos;
use rand_core::Rng;

use crate::context::{SaContext, Settings};
use crate::sa::one_way::OneWay;
use crate::sa::{IkeSa, Path, Phase, Task};
use crate::{IkeSpi, Outcome};

/// The DPD interval, in seconds, for an IKE SA whose connection was removed.
const LIVENESS_S: u32 = 30;
/// The longest time, in milliseconds, for which an answer vouches for the path to a peer that keeps
/// sending. With the time that [`OneWay`] allows, it stays below a minute.
const PATH_VALID_MS: u64 = 30_000;
/// The milliseconds between the times at which liveness checks begin. The checks of many peers then
/// share their log entries and the wake-ups of the caller, which cost more than a check itself.
const CHECK_GRID_MS: u64 = 50;
/// Milliseconds without any packet before a peer that does not answer counts as unresponsive. They
/// span two readings of the ESP counters.
pub(super) const QUIET_MS: u64 = 10_000;
/// Milliseconds that a device gets to find its network again after it has slept.
const WAKING_MS: u64 = 60_000;
/// Milliseconds in which a peer must answer a liveness check to keep an inner address, or a place
/// within its user's device limit, that another peer needs.
const ANSWER_MS: u64 = 2_000;
/// The interval, in milliseconds, at which a liveness check is resent to a peer whose inner address
/// or device slot another peer needs. The normal IKE retransmissions are sent too.
const REPEAT_MS: u64 = 750;
/// The time, in milliseconds from its start, for which an unanswered liveness check of a peer is
/// reused by further logins that need the peer's inner address, instead of starting another.
const VALID_MS: u64 = 3_000;
/// The minimum milliseconds between two fast liveness checks of one peer, however many logins need
/// its address.
const PAUSE_MS: u64 = 250;
/// The time, in milliseconds, for which a waiting login may start liveness checks of the peers that
/// use the inner address that it needs. With [`ANSWER_MS`] this bounds the login's wait.
const START_MS: u64 = 400;
/// The maximum number of liveness checks that one IKE request starts at a time, of peers that use
/// an address or device slot that it needs. Each check changes an IKE SA's record, and all these
/// changes must fit into one entry of the replicated log.
pub(crate) const STARTS_MAX: usize = 32;

/// The NAT keepalive interval in seconds, which is the default of RFC 3948 section 4. This crate
/// does not know whether ESP was sent in the meantime, and an extra datagram is harmless.
const KEEPALIVE_S: u64 = 20;

/// The dead peer detection (DPD) timers and state of an IKE SA, and its NAT keepalive timer.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    /// The DPD interval in milliseconds, or `None` if DPD is off.
    interval_ms: Option<u64>,
    /// The time of the next liveness check (DPD) if the peer stays idle.
    check_at: Option<Nanos>,
    /// The time at which the IKE engine next asks its caller whether ESP has arrived from the peer.
    traffic_check_at: Option<Nanos>,
    /// The time from which the peer's last answer no longer vouches for the path.
    path_expires_at: Nanos,
    /// Whether the peer has been active since its last answer, so that it gets a liveness check at
    /// `path_expires_at`.
    is_active: bool,
    /// The time at which an idle peer would have been checked, if it was checked earlier because it
    /// was active.
    advanced_from: Option<Nanos>,
    /// The watch over a request that the peer has not answered in time.
    pub(super) one_way: Option<Box<OneWay>>,
    /// The time at which the peer last answered a request.
    answered_at: Nanos,
    /// The time at which a request first timed out after the peer's last answer.
    unanswered_since: Option<Nanos>,
    is_unresponsive: bool,
    /// The time of the peer's last sign of life, for dead peer detection.
    heard_at: Nanos,
    /// Whether this member answered the peer's only IKE_AUTH request and has had no sign of life
    /// since, so that the peer may have rejected the response. Not replicated: after a failover,
    /// the new owner cannot know which ESP packets the previous owner accepted.
    is_unconfirmed: bool,
    /// The latest fast liveness check of this peer, made because another peer needs its address.
    /// Not replicated.
    probe: Option<Probe>,
    /// The time of the next NAT keepalive. Only set if we are behind a NAT.
    keepalive_at: Option<Nanos>,
}

impl Liveness {
    /// Records an answer from the peer, and schedules the next DPD check in `interval_ms`.
    fn record_answer(&mut self, now: Nanos, interval_ms: Option<u64>) {
        self.record_heard(now);
        (self.answered_at, self.advanced_from, self.one_way) = (now, None, None);
        (self.unanswered_since, self.is_unresponsive) = (None, false);
        self.schedule(now, interval_ms);
    }

    const fn record_heard(&mut self, now: Nanos) {
        (self.heard_at, self.is_unconfirmed) = (now, false);
    }

    /// Notes that the outstanding request is due for a retransmission.
    pub(crate) fn note_timeout(&mut self, now: Nanos) {
        self.unanswered_since.get_or_insert(now);
    }

    pub(crate) const fn mark_unresponsive(&mut self) {
        self.is_unresponsive = true;
    }

    /// Returns whether the peer has sent packets while it left our request unanswered.
    pub(super) fn is_heard_without_answer(&self) -> bool {
        self.unanswered_since.is_some_and(|since| self.heard_at > since)
            || self.one_way.as_deref().is_some_and(OneWay::has_heard)
    }

    /// Records a new request that arrived on the path on which we send. A peer that checks the path
    /// itself need not be woken up by our checks.
    fn record_request(&mut self, now: Nanos) {
        self.check_at = self.interval_ms.map(|ms| on_grid(now, ms));
    }

    pub(crate) const fn heard_at(&self) -> Nanos {
        self.heard_at
    }

    pub(crate) const fn answered_at(&self) -> Nanos {
        self.answered_at
    }

    pub(crate) const fn interval_ms(&self) -> Option<u64> {
        self.interval_ms
    }

    /// Starts the DPD timers for an interval of `ms` milliseconds, or stops them if it is `None`.
    pub(crate) fn schedule(&mut self, now: Nanos, ms: Option<u64>) {
        (self.interval_ms, self.is_active) = (ms, false);
        self.check_at = ms.map(|ms| on_grid(now, ms));
        self.traffic_check_at = ms.map(|ms| on_grid(now, ms.min(PATH_VALID_MS)));
        self.path_expires_at = self.traffic_check_at.unwrap_or(now);
    }

    /// Moves the next DPD check to a random earlier time. Otherwise all peers would be checked at
    /// once after a failover.
    pub(crate) fn add_jitter(&mut self, now: Nanos, random: &mut Random) {
        let Some(interval_ms) = self.interval_ms else { return };
        let drawn = random.next_u64();
        let within = |ms: u64| now.plus_ms((drawn % ms.max(1)).saturating_add(1));
        self.path_expires_at = within(interval_ms.min(PATH_VALID_MS));
        self.traffic_check_at = Some(self.path_expires_at);
        self.check_at = Some(within(interval_ms));
    }

    /// Returns whether to keep retransmitting a request whose `timeout_ms` are over. A device that
    /// fell asleep just after it was active gets as much time as one that was idle all along.
    pub(crate) fn has_time_left(&self, now: Nanos, timeout_ms: u64) -> bool {
        self.advanced_from.is_some_and(|due| now < due.plus_ms(timeout_ms))
    }

    /// Notes that we answered the peer's only IKE_AUTH request. The peer's next sign of life
    /// confirms that it accepted the response.
    pub(crate) const fn await_confirmation(&mut self) {
        self.is_unconfirmed = true;
    }

    pub(crate) const fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed
    }

    /// Starts the NAT keepalive timer, unless it is running.
    pub(crate) fn start_keepalives(&mut self, now: Nanos) {
        self.keepalive_at.get_or_insert_with(|| now.plus_secs(KEEPALIVE_S));
    }

    /// Returns whether a NAT keepalive is due, and schedules the next one if so.
    pub(crate) fn take_due_keepalive(&mut self, now: Nanos) -> bool {
        let is_due = self.keepalive_at.is_some_and(|at| at <= now);
        if is_due {
            self.keepalive_at = Some(now.plus_secs(KEEPALIVE_S));
        }
        is_due
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        let path = self.is_active.then_some(self.path_expires_at);
        let one_way = self.one_way.as_deref().map(OneWay::deadline);
        let timers = [self.traffic_check_at, self.check_at, path, one_way, self.keepalive_at];
        timers.into_iter().flatten().min()
    }

    /// Handles the expired DPD timers. Returns whether it is time to ask the caller about ESP
    /// traffic, and whether it is time for a DPD check. Neither is needed while a request is
    /// outstanding, whose answer restarts the timers.
    pub(crate) fn take_due(&mut self, now: Nanos, is_outstanding: bool) -> [bool; 2] {
        let is_look_due = self.traffic_check_at.is_some_and(|at| at <= now);
        if is_look_due {
            self.traffic_check_at = self.interval_ms.map(|ms| on_grid(now, ms.min(PATH_VALID_MS)));
        }
        let is_idle_due = self.check_at.take_if(|at| *at <= now).is_some();
        let is_path_due = self.is_active && self.path_expires_at <= now;
        self.is_active &= !is_path_due;
        if is_path_due && !is_outstanding {
            self.advanced_from = self.check_at;
        }
        [is_look_due, is_idle_due || is_path_due].map(|is_due| is_due && !is_outstanding)
    }

    /// Notes an ESP packet that arrived at some time after `since`. Returns whether the packet is a
    /// sign of life, which it is not if it may be older than an unanswered liveness check.
    pub(crate) fn note_packet(&mut self, now: Nanos, since: Nanos) -> bool {
        // However old the packet is, it shows that the peer accepted our IKE_AUTH response.
        self.is_unconfirmed = false;
        self.open_probe(now).is_none_or(|probe| probe.started <= since)
    }

    /// Returns this peer's unanswered liveness check, if it is recent enough to be reused by
    /// another peer's request that has waited for this peer's inner address since `since`.
    fn open_probe(&self, since: Nanos) -> Option<Probe> {
        self.probe.filter(|it| self.heard_at <= it.started && since.ms_since(it.started) < VALID_MS)
    }

    /// Returns whether the peer answered a fast liveness check that started in the last `ms`
    /// milliseconds.
    pub(crate) fn has_answered_probe(&self, now: Nanos, ms: u64) -> bool {
        self.probe.is_some_and(|it| self.heard_at > it.started && now.ms_since(it.started) < ms)
    }
}

/// Returns the last time at which checks begin that is at most `ms` milliseconds after `now`.
fn on_grid(now: Nanos, ms: u64) -> Nanos {
    let due_ms = now.plus_ms(ms).ms_since(Nanos::ZERO);
    Nanos::from_ms(due_ms - due_ms % CHECK_GRID_MS).max(now.plus_ms(1))
}

/// The times of the latest fast liveness check of a peer whose address another peer needs. The
/// check is not replicated, and is repeated after a failover.
#[derive(Clone, Copy, Debug)]
struct Probe {
    started: Nanos,
    repeated: Nanos,
}

/// The result of checking whether a peer is alive, when another peer needs its inner address or its
/// place within a user's device limit. If several peers are checked, the most alive result (the
/// greatest value) applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Presence {
    /// The peer that holds a contested address did not answer its liveness check, or its IKE SA is
    /// no longer in use.
    Gone,
    /// The peer that holds an inner address that another peer needs still has time to answer its
    /// liveness check.
    Pending,
    /// The peer that holds an inner address that another peer needs answered its liveness check, or
    /// there was no time to send one.
    Present,
}

/// The state of one pass in which a waiting IKE request checks the liveness of the peers that hold
/// the address or device slot that it needs.
#[derive(Debug)]
pub(crate) struct ProbePass {
    pub(crate) now: Nanos,
    /// The time at which an IKE request began to wait for liveness checks of the peers that use the
    /// inner address it needs. Earlier signs of life from those peers do not count.
    pub(crate) since: Nanos,
    last_start: Nanos,
    pause_ms: u64,
    starts_left: usize,
}

impl ProbePass {
    /// Starts a pass of liveness checks for a login that is processed again every few milliseconds,
    /// and that waits for 2.4 s at most.
    pub(crate) const fn with_deadline(now: Nanos, since: Nanos) -> Self {
        let last_start = since.plus_ms(START_MS);
        Self { now, since, last_start, pause_ms: PAUSE_MS, starts_left: STARTS_MAX }
    }

    /// Starts a round of liveness checks of the peers that use an inner address that an IKE request
    /// needs. There is no deadline, because the request may be processed again only when its sender
    /// retransmits it.
    pub(crate) const fn without_deadline(now: Nanos, since: Nanos) -> Self {
        Self { now, since, last_start: Nanos::MAX, pause_ms: 0, starts_left: STARTS_MAX }
    }

    /// Returns whether the peer of the IKE SA `holder` is alive, and starts or repeats a liveness
    /// check if that is not known yet.
    pub(crate) fn probe(&mut self, cx: &mut SaContext<'_>, holder: IkeSpi) -> Presence {
        let Self { now, since, .. } = *self;
        let Some(sa) = cx.sas.by_spi.get(&holder) else { return Presence::Gone };
        if sa.phase != Phase::Established || sa.is_silent(now, since) {
            return Presence::Gone;
        }
        if sa.liveness.heard_at > since {
            return Presence::Present;
        }
        let is_paused =
            sa.liveness.probe.is_some_and(|last| now.ms_since(last.started) < self.pause_ms);
        let started = match sa.liveness.open_probe(since) {
            Some(probe) if probe.started > self.last_start => return Presence::Present,
            Some(probe) if now.ms_since(probe.repeated) < REPEAT_MS => return Presence::Pending,
            Some(probe) => probe.started,
            None if now > self.last_start => return Presence::Present,
            None if is_paused || self.starts_left == 0 => return Presence::Pending,
            None => {
                self.starts_left -= 1;
                now
            }
        };
        if let Some(mut sa) = cx.sas.by_spi.remove(&holder) {
            sa.liveness.probe = Some(Probe { started, repeated: now });
            sa.send_liveness_check(cx);
            cx.sas.put_back(sa);
            // Some peers ignore an outstanding rekey request. Only their ESP traffic shows that
            // they are alive.
            cx.out.outcomes.push_back(Outcome::Silent(holder));
        }
        Presence::Pending
    }
}

impl IkeSa {
    /// Returns the DPD interval of the IKE SA's connection in milliseconds, or `None` if DPD is off.
    pub(crate) fn dpd_interval_ms(&self, settings: &Settings) -> Option<u64> {
        let connection = settings.connection(self.authenticated.connection());
        let interval_s = connection.map_or(Some(LIVENESS_S), |connection| connection.liveness_s);
        interval_s.map(|interval_s| u64::from(interval_s) * 1000)
    }

    /// Records that the peer has answered, or that the IKE SA is new, and restarts
    /// the DPD timers (RFC 7296 section 2.4).
    pub(crate) fn note_answer(&mut self, settings: &Settings, now: Nanos) {
        self.liveness.record_answer(now, self.dpd_interval_ms(settings));
        self.keep_nat_mapping(now);
    }

    /// Starts the DPD timers of a restored IKE SA. An unresponsive peer stays so until it answers.
    pub(crate) fn resume_liveness(&mut self, cx: &mut SaContext<'_>) {
        let is_unresponsive = self.liveness.is_unresponsive;
        self.note_answer(cx.settings, cx.now);
        self.liveness.is_unresponsive = is_unresponsive;
        self.liveness.add_jitter(cx.now, cx.random);
    }

    /// Returns whether the tunnel counts as down, although its SAs are kept.
    pub(crate) const fn is_unresponsive(&self) -> bool {
        self.liveness.is_unresponsive
    }

    /// Records that the peer is unresponsive, if it has stopped both answering and sending.
    pub(crate) fn check_responsiveness(&mut self, cx: &mut SaContext<'_>) {
        let is_quiet = cx.now.ms_since(self.liveness.heard_at) >= QUIET_MS;
        // The first rounds of a search for Message IDs are quicker than retransmissions.
        let has_waited =
            self.liveness.unanswered_since.is_some_and(|it| cx.now.ms_since(it) >= QUIET_MS);
        // A peer that has carried out our Delete answers no retransmission, so its other IKE SA must
        // get our traffic at once. If the Delete itself was lost, the peer still sends on this one.
        let may_be_deleted = self.phase == Phase::Closing
            && !self.children.is_empty()
            && self.liveness.unanswered_since.is_some();
        let is_down = may_be_deleted || self.is_unanswered() && has_waited && is_quiet;
        if is_down {
            self.become_unresponsive(cx);
        }
    }

    /// Records that the tunnel counts as down until the peer's next answer.
    pub(crate) fn become_unresponsive(&mut self, cx: &mut SaContext<'_>) {
        if !self.is_unresponsive() {
            self.liveness.mark_unresponsive();
            cx.out.step.dirty.insert(self.local_spi);
        }
    }

    /// Returns the milliseconds for which a client may leave a request unanswered, if its DPD interval
    /// allows more than the retransmission schedule does.
    pub(crate) fn sleep_ms(&self, settings: &Settings) -> Option<u64> {
        let ms = self.liveness.interval_ms?;
        (ms > settings.config.retransmit.total_timeout_ms() && self.is_client(settings))
            .then_some(ms + WAKING_MS)
    }

    /// Returns whether to keep waiting for a client whose request has timed out.
    pub(crate) fn may_be_asleep(&self, cx: &SaContext<'_>) -> bool {
        let sleep = self.liveness.unanswered_since.zip(self.sleep_ms(cx.settings));
        self.phase == Phase::Established
            && sleep.is_some_and(|(since, ms)| cx.now < since.plus_ms(ms))
    }

    /// Starts the NAT keepalives if the gateway is behind a NAT.
    pub(crate) fn keep_nat_mapping(&mut self, now: Nanos) {
        if self.nat.local {
            self.liveness.start_keepalives(now);
        }
    }

    /// Records a new request that arrived on `path`. Its response returns there, so the request says
    /// nothing about another path on which we send.
    pub(crate) fn note_request(&mut self, cx: &mut SaContext<'_>, path: Path) {
        self.liveness.record_heard(cx.now);
        self.keep_nat_mapping(cx.now);
        if path == self.path {
            self.liveness.record_request(cx.now);
            self.note_packet_without_answer(cx, cx.now);
        } else {
            self.note_activity(cx, cx.now);
        }
    }

    /// Records a retransmitted request, which suggests that our response did not reach the peer.
    /// Anyone can replay a request, so it counts only shortly after a fresh sign of life.
    pub(crate) fn note_repeated_request(&mut self, cx: &mut SaContext<'_>, path: Path) {
        if cx.now.ms_since(self.liveness.heard_at) < 2 * PATH_VALID_MS {
            self.copy_request_to(cx, path);
            self.note_activity(cx, cx.now);
        }
    }

    /// Records new ESP packets that arrived after `since`.
    pub(crate) fn note_esp(&mut self, cx: &mut SaContext<'_>, since: Nanos) {
        self.liveness.record_heard(cx.now);
        self.note_activity(cx, since);
    }

    /// Records authentic packets that arrived after `since` and do not show that our own packets
    /// reach the peer.
    pub(crate) fn note_activity(&mut self, cx: &mut SaContext<'_>, since: Nanos) {
        self.liveness.is_active = self.liveness.interval_ms.is_some();
        self.note_packet_without_answer(cx, since);
    }

    /// Returns whether the IKE SA is being deleted or its peer has failed a liveness check, so that
    /// it must give up its address to a request that began to wait at `since`.
    pub(crate) fn is_silent(&self, now: Nanos, since: Nanos) -> bool {
        let has_failed = |probe: Probe| now.ms_since(probe.started) >= ANSWER_MS;
        self.phase == Phase::Closing
            || self.liveness.heard_at <= since
                && self.liveness.open_probe(since).is_some_and(has_failed)
    }

    /// Sends a liveness check (DPD) to a peer without waiting for the result, unless the peer has a
    /// pool address. Such peers are checked only by [`ProbePass::probe`], because thousands of them
    /// may share one identity.
    pub(crate) fn check_liveness_unless_leased(&mut self, cx: &mut SaContext<'_>) {
        if self.lease.is_empty() {
            self.send_liveness_check(cx);
        }
    }

    /// Checks that the peer is alive (DPD): sends an empty IKE request, or retransmits the
    /// outstanding request at once.
    fn send_liveness_check(&mut self, cx: &mut SaContext<'_>) {
        self.doubt_candidate();
        let is_regenerated = self.recovery.is_lost() || self.synchronising();
        match &mut self.outstanding {
            // Other peers can trigger this repeatedly, so it must neither use up nor postpone the
            // regular retransmissions.
            Some(_) if !is_regenerated => self.resend_request(cx),
            Some(outstanding) => {
                outstanding.attempt = outstanding.attempt.saturating_sub(1);
                outstanding.deadline = cx.now;
            }
            None => {
                self.tasks.insert(Task::Liveness);
                self.start_next(cx);
            }
        }
    }
}
