//! Dead peer detection (DPD, RFC 7296 section 2.4): the signs of life of a peer and the timer of
//! its next liveness check. The timer of NAT keepalives is also here.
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

use crate::context::SaContext;
use crate::sa::{IkeSa, Phase, Task};
use crate::{IkeSpi, Outcome};

/// The time, in milliseconds, before a liveness check (DPD) at which the IKE engine asks its caller
/// whether ESP has arrived from the peer, which would make the check unnecessary.
const TRAFFIC_CHECK_MS: u64 = 250;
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
    /// The time of the next liveness check (DPD).
    check_at: Option<Nanos>,
    /// The time, shortly before the liveness check at `check_at`, at which the IKE engine asks its
    /// caller whether ESP has arrived from the peer.
    traffic_check_at: Option<Nanos>,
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
    /// Records a sign of life from the peer, and schedules the next DPD check in `interval_ms`.
    pub(crate) fn record_alive(&mut self, now: Nanos, interval_ms: Option<u64>) {
        (self.heard_at, self.is_unconfirmed) = (now, false);
        self.schedule(now, interval_ms);
    }

    pub(crate) const fn heard_at(&self) -> Nanos {
        self.heard_at
    }

    /// Schedules a liveness check in `ms` milliseconds, or cancels it if `ms` is `None`.
    pub(crate) fn schedule(&mut self, now: Nanos, ms: Option<u64>) {
        self.check_at = ms.map(|ms| now.plus_ms(ms));
        self.traffic_check_at = ms.map(|ms| now.plus_ms(ms.saturating_sub(TRAFFIC_CHECK_MS)));
    }

    /// Moves the next DPD check to a random earlier time. Otherwise all peers would be checked at
    /// once after a failover.
    pub(crate) fn add_jitter(&mut self, now: Nanos, random: &mut Random) {
        if let Some(at) = self.check_at {
            let wait_ms = random.next_u64() % at.ms_since(now).max(1);
            self.schedule(now, Some(wait_ms.saturating_add(1)));
        }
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
        [self.traffic_check_at.or(self.check_at), self.keepalive_at].into_iter().flatten().min()
    }

    /// Stops the expired DPD timers. Returns whether it is time to ask the caller about ESP
    /// traffic, and whether it is time for a DPD check.
    pub(crate) fn take_due(&mut self, now: Nanos) -> [bool; 2] {
        [&mut self.traffic_check_at, &mut self.check_at]
            .map(|at| at.take_if(|at| *at <= now).is_some())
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
        match &mut self.outstanding {
            Some(outstanding) => {
                // This does not count against the retransmission limit, because other peers can
                // trigger it repeatedly.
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
