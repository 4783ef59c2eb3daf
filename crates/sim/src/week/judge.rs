//! Decides whether a peer has waited too long, or has lost its session without a cause.
//!
//! The judge knows only what was done to the peer and what the peer sees. It never asks the
//! gateway, so a wait that the gateway causes has no excuse.

use holdfast_ike::testing::Loss;
use holdfast_packet::Nanos;

/// The time in which a peer must have traffic.
pub(super) const LIMIT_MS: u64 = 5_000;

/// The time on a good line after which a session that still works has evidently not been ended.
const DELETE_MS: u64 = 30_000;

/// The longest outage that a BGP session must survive.
const BGP_SURVIVES_MS: u64 = 14_000;

/// The time after an outage in which a BGP daemon's next keepalive shows that its session is gone.
const BGP_NOTICE_S: u64 = 10;

/// The time after an outage in which a BGP daemon notices that, stays idle, and connects again.
const BGP_RECOVERY_S: u64 = BGP_NOTICE_S + 30 + 2;

/// The longest pause between a peer's retransmissions.
const RETRANSMISSION_S_MAX: u64 = 43;

/// The time in which the manual lets DPD find a main tunnel silent.
const DETECTION_S: u64 = 45;

/// The time for which the manual keeps the NAT ports of a peer without a session, less clock drift.
const PORTS_KEPT_S: u64 = 119;

/// The latest times at which a peer's own situation could harm its connections.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Absence {
    /// Packets could be lost.
    pub(super) troubled_at: Nanos,
    /// One side had given up the session, and with it the claim to a pool address.
    pub(super) released_at: Nanos,
    /// The gateway did not have to keep the NAT ports.
    pub(super) away_at: Nanos,
}

/// The reason why a peer need not have traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Excuse {
    Unreachable,
    NotAllowed,
    /// A message of the login was lost, or the owner failed during the login. The peer's own
    /// retransmissions decide when it continues.
    LoginTimer,
    /// The operator ended the session, or the peer was away for longer than the manual allows. A
    /// peer that missed the Delete learns of that from its own liveness check.
    LivenessTimer,
    /// An outage of the line may have ended the BGP session.
    BgpTimer,
    /// The gateway may still send a backup's replies through the main tunnel.
    DetectionTimer,
}

/// The peer's own view of its tunnel.
#[derive(Debug, Clone, Copy)]
pub(super) struct View {
    pub(super) is_reachable: bool,
    pub(super) is_lossy: bool,
    pub(super) is_allowed: bool,
    pub(super) has_tunnel: bool,
    pub(super) login_began: Nanos,
    /// Whether a peer with BGP has learned the gateway's route.
    pub(super) has_route: Option<bool>,
}

#[derive(Debug, Default)]
pub(super) struct Judge {
    /// The time for which the gateway must keep the session of a peer that it cannot reach.
    retention_s: u64,
    reached_at: Nanos,
    /// The latest time at which the network or a failing owner may have lost an IKE message.
    disturbed_at: Nanos,
    /// The time at which the gateway was entitled to end the session.
    ended_at: Option<Nanos>,
    outage_since: Option<Nanos>,
    long_outage_at: Option<Nanos>,
    excuse: Option<Excuse>,
    /// Whether the peer has had no reply at its present address.
    has_moved: bool,
    waiting_since: Nanos,
    /// The time until which a backup waits for the gateway to give up the main tunnel.
    detected_at: Nanos,
    /// The time until which the gateway must keep the latest session.
    held_until: Nanos,
    /// The time by which the peer asks again for an IKE_AUTH response that it has missed.
    login_repeated_at: Nanos,
    absence: Absence,
}

impl Judge {
    pub(super) fn new(now: Nanos, retention_s: u64) -> Self {
        Self { retention_s, reached_at: now, ..Self::default() }
    }

    /// Notes that IKE messages may be lost until `end`.
    pub(super) fn disturb(&mut self, end: Nanos) {
        self.disturbed_at = self.disturbed_at.max(end);
    }

    /// Notes that the main line beside this backup has failed.
    pub(super) fn await_detection(&mut self, now: Nanos) {
        self.detected_at = now.plus_secs(DETECTION_S);
        self.absence.troubled_at = now;
    }

    /// Notes that the owner changes until `end`. The new owner starts its DPD timers again.
    pub(super) fn note_failover(&mut self, now: Nanos, end: Nanos) {
        self.disturb(end);
        if now < self.detected_at.plus_ms(LIMIT_MS) {
            self.detected_at = end.plus_secs(DETECTION_S);
        }
    }

    /// Notes that the peer deletes its session. If that has already ended, nobody answers.
    pub(super) fn note_logout(&mut self, now: Nanos) {
        self.release(now);
        if self.ended_at.is_some() {
            self.disturb(now);
        }
    }

    fn release(&mut self, now: Nanos) {
        self.held_until = self.held_until.min(now);
    }

    pub(super) const fn absence(&self) -> Absence {
        self.absence
    }

    /// Notes that the peer has a new NAT mapping, so that it misses the answers to earlier requests.
    pub(super) fn note_move(&mut self, now: Nanos) {
        self.disturb(now.minus_ms(1));
        self.has_moved = true;
    }

    /// Notes that the line has lost an IKE message. A new address is not reachable without them.
    pub(super) fn note_lost_message(&mut self, now: Nanos) {
        self.disturb(now);
        if self.has_moved {
            self.waiting_since = now;
        }
    }

    /// Notes whether an IKE_AUTH response has reached the peer. The gateway sends with the new SA
    /// either way, and may repeat the response only when the peer asks (RFC 7296 section 2.1).
    pub(super) fn note_login_response(&mut self, now: Nanos, is_lost: bool) {
        self.login_repeated_at = if is_lost { now.plus_secs(RETRANSMISSION_S_MAX) } else { now };
    }

    /// Notes that the operator ends the session.
    pub(super) fn allow_end(&mut self, now: Nanos) {
        self.release(now);
        self.ended_at = Some(now);
    }

    /// Starts the clock again, because the peer begins to send.
    pub(super) const fn restart(&mut self, now: Nanos) {
        self.waiting_since = now;
    }

    /// Notes that an IKE or ESP packet of the gateway has reached the peer.
    pub(super) const fn note_contact(&mut self, now: Nanos) {
        self.reached_at = now;
    }

    pub(super) fn note_reply(&mut self, now: Nanos) {
        self.has_moved = false;
        self.ended_at.take_if(|at| now.ms_since(self.disturbed_at.max(*at)) > DELETE_MS);
        self.waiting_since = now;
    }

    /// Returns whether the peer's session has ended for a cause other than the gateway.
    pub(super) fn accepts(&mut self, loss: Loss) -> bool {
        self.ended_at.take().is_some()
            || matches!(loss, Loss::Timeout(began) if began <= self.disturbed_at)
    }

    /// Follows the peer's situation. Call this before and after everything that the peer does.
    pub(super) fn observe(&mut self, now: Nanos, view: View) {
        if view.has_tunnel && now > self.reached_at.plus_secs(self.retention_s) {
            self.ended_at = Some(now);
        }
        self.ended_at.take_if(|at| !view.has_tunnel && *at < view.login_began);
        let outage = match view {
            View { is_reachable: false, .. } => Some(Excuse::Unreachable),
            View { is_allowed: false, .. } => Some(Excuse::NotAllowed),
            _ if now < self.login_repeated_at => Some(Excuse::LoginTimer),
            View { has_tunnel: true, .. } => self.ended_at.map(|_| Excuse::LivenessTimer),
            _ => (view.login_began <= self.disturbed_at).then_some(Excuse::LoginTimer),
        };
        if self.outage_since.is_some_and(|since| now.ms_since(since) > BGP_SURVIVES_MS) {
            self.long_outage_at = Some(now);
        }
        self.outage_since = outage.map(|_| self.outage_since.unwrap_or(now));
        let awaits_bgp = view.has_route.zip(self.long_outage_at).is_some_and(|(has_route, at)| {
            now < at.plus_secs(if has_route { BGP_NOTICE_S } else { BGP_RECOVERY_S })
        });
        let excuse = outage.or(awaits_bgp.then_some(Excuse::BgpTimer));
        let excuse = excuse.or((now < self.detected_at).then_some(Excuse::DetectionTimer));
        if std::mem::replace(&mut self.excuse, excuse).is_some() {
            self.absence.troubled_at = now;
            self.waiting_since = now;
        }
        self.follow_absence(now, view);
    }

    fn follow_absence(&mut self, now: Nanos, view: View) {
        let is_disturbed = view.is_lossy || self.has_moved;
        if is_disturbed || self.excuse.is_some() || !view.has_tunnel {
            self.absence.troubled_at = now;
        }
        self.absence.troubled_at = self.absence.troubled_at.max(self.disturbed_at);

        if now >= self.held_until || !view.has_tunnel {
            self.absence.released_at = now;
        }
        if now > self.held_until.plus_secs(PORTS_KEPT_S) {
            self.absence.away_at = now;
        }
        if view.has_tunnel && self.ended_at.is_none() {
            self.held_until = self.reached_at.plus_secs(self.retention_s);
        }
    }

    /// Returns the time for which a peer that keeps sending has had no reply and no excuse.
    pub(super) fn waited_ms(&self, now: Nanos) -> Result<u64, Excuse> {
        self.excuse.map_or(Ok(now.ms_since(self.waiting_since)), Err)
    }
}
