//! One connection that may be begun here: when it is, where to, and what came of it. No member, no IKE: what is seen
//! goes in, and what to do comes out.
//!
//! ```text
//!                 start = now, traffic, operator                     an IKE SA stands
//!   Down{next} --------------------------------> Dialling ---------------------------------> Up
//!      ^  ^                                         |                                        |
//!      |  '--- later and later, with jitter --------'                                        |
//!      '--- gone: at once, or as after a failure when it did not stand for long -------------'
//! ```

use super::double::Doubles;
use crate::limits;
use crate::sas::renewals::mix;
use holdfast_ike::{Connection, ConnectionState, Refusal, Start};
use holdfast_packet::Nanos;
use std::net::IpAddr;

/// How a connection is that may be begun here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DialState {
    /// There is none.
    Down {
        /// When it is begun next; `None` while nothing asks for it.
        next: Option<Nanos>,
    },
    /// It is being begun.
    Dialling {
        /// Since when; after a takeover since then.
        since: Nanos,
    },
    /// It stands, whoever began it.
    Up {
        /// Since when; after a takeover since then.
        since: Nanos,
    },
}

/// One connection.
#[derive(Debug, Clone)]
pub(super) struct Line {
    pub(super) start: Start,
    addresses: Vec<IpAddr>,
    state: DialState,
    /// Attempts in a row that failed.
    failures: u32,
    /// Attempts that traffic or an operator has asked for.
    ordered: u32,
    refusal: Option<Refusal>,
    /// When the peer was asked last for the Child SAs that are missing, and how often since the connection stands.
    completed: Option<(Nanos, u32)>,
    /// Since when its IKE SA has no Child SA.
    bare_since: Option<Nanos>,
    /// The number of IKE SAs without a Child SA that were closed since the connection last worked, and when the last
    /// one was.
    bare_closed: (u32, Nanos),
    pub(super) doubles: Doubles,
    /// Spreads the attempts.
    seed: u64,
}

impl Line {
    /// A connection that is down, if it says where its peer is. The seed is to be another one for each.
    pub(super) fn of(now: Nanos, connection: &Connection, seed: u64) -> Option<Self> {
        let addresses = connection.remote_addresses.clone();
        (!addresses.is_empty()).then_some(Self {
            start: connection.start,
            addresses,
            state: DialState::Down { next: Some(now) },
            failures: 0,
            ordered: 0,
            refusal: None,
            completed: None,
            bare_since: None,
            bare_closed: (0, now),
            doubles: Doubles::default(),
            seed,
        })
    }

    /// The same connection had other settings: what it does goes on, and failures count no more.
    pub(super) fn succeeding(self, before: Option<&Self>) -> Self {
        let Some(before) = before else { return self };
        let state = match before.state {
            DialState::Down { .. } => self.state,
            state => state,
        };
        Self { state, ordered: before.ordered, doubles: before.doubles.clone(), ..self }
    }

    /// How it is.
    pub(super) fn state(&self) -> DialState {
        match self.state {
            DialState::Down { .. } if !self.is_wanted() => DialState::Down { next: None },
            state => state,
        }
    }

    /// Why the last attempt failed, while nothing better is known.
    pub(super) const fn refusal(&self) -> Option<Refusal> {
        self.refusal
    }

    /// Whether an attempt is still to come, or under way, of those that somebody asked for.
    pub(super) const fn is_ordered(&self) -> bool {
        self.ordered > 0
    }

    /// Where the next attempt goes.
    pub(super) fn address(&self) -> Option<IpAddr> {
        let addresses = self.addresses.len().max(1);
        let place = usize::try_from(self.failures).unwrap_or(0) % addresses;
        self.addresses.get(place).copied()
    }

    fn is_wanted(&self) -> bool {
        self.start == Start::Now || self.is_ordered()
    }

    /// An operator wants it up: at once, at every address from the first on.
    pub(super) fn order(&mut self, now: Nanos) {
        self.ordered = self.all_addresses();
        if let DialState::Down { next } = &mut self.state {
            (*next, self.failures) = (Some(now), 0);
        }
    }

    /// There is traffic for it. A peer that did not answer is not asked sooner for that.
    pub(super) fn note_traffic(&mut self) {
        if self.start == Start::OnTraffic && !matches!(self.state, DialState::Up { .. }) {
            self.ordered = self.ordered.max(self.all_addresses());
        }
    }

    fn all_addresses(&self) -> u32 {
        u32::try_from(self.addresses.len()).unwrap_or(u32::MAX)
    }

    /// Takes in how the connection is, and tells whether to begin it now.
    pub(super) fn look(&mut self, now: Nanos, seen: ConnectionState) -> bool {
        if seen.ike.is_some() {
            match self.state {
                DialState::Up { since } if now.ms_since(since) >= limits::DIAL_STEADY_MS => {
                    self.failures = 0;
                }
                DialState::Up { .. } => {}
                _ => self.state = DialState::Up { since: now },
            }
            (self.ordered, self.refusal) = (0, None);
            return false;
        }
        (self.completed, self.bare_since) = (None, None);
        if seen.is_begun {
            if !matches!(self.state, DialState::Dialling { .. }) {
                self.state = DialState::Dialling { since: now };
            }
            return false;
        }
        match self.state {
            DialState::Up { since } if now.ms_since(since) >= limits::DIAL_STEADY_MS => {
                (self.state, self.failures) = (DialState::Down { next: Some(now) }, 0);
            }
            DialState::Up { .. } => self.wait(now),
            // IKE was loaded anew, or the connection changed meanwhile.
            DialState::Dialling { .. } => self.state = DialState::Down { next: Some(now) },
            DialState::Down { .. } => {}
        }
        self.due().is_some_and(|due| due <= now)
    }

    /// Whether the peer is to be asked now for Child SAs that are missing. One that did not want them may yet.
    pub(super) fn completes(&mut self, now: Nanos, seen: ConnectionState) -> bool {
        let asked = self.completed.map_or(0, |(_, asked)| asked);
        let is_due = self.completed.is_none_or(|(at, _)| now.ms_since(at) >= limits::COMPLETE_MS);
        let completes = seen.has_child && !seen.is_complete && is_due;
        if completes {
            self.completed = Some((now, asked.saturating_add(1)));
        }
        completes
    }

    /// Returns whether to close the IKE SA of a connection that is to be up, because it has had no Child SA for a while.
    /// The while doubles each time, because some peers answer every Delete with another such IKE SA.
    pub(super) fn is_bare_for_long(&mut self, now: Nanos, seen: ConnectionState) -> bool {
        let (closed, closed_at) = self.bare_closed;
        let since = self.bare_since.take().unwrap_or(now);
        if self.start != Start::Now || seen.has_child {
            if now.ms_since(closed_at) >= limits::DIAL_STEADY_MS {
                self.bare_closed = (0, now);
            }
            return false;
        }
        let patience_ms = (limits::DIAL_LOOK_MS << closed.min(16)).min(limits::REDIAL_MS_MAX);
        let is_over = now.ms_since(since) >= patience_ms;
        if is_over {
            self.bare_closed = (closed.saturating_add(1), now);
        } else {
            self.bare_since = Some(since);
        }
        is_over
    }

    /// Whether what the peer does not want is news.
    pub(super) fn asks_first_time(&self) -> bool {
        self.completed.is_some_and(|(_, asked)| asked <= 1)
    }

    /// When it is to be begun.
    pub(super) fn due(&self) -> Option<Nanos> {
        match self.state() {
            DialState::Down { next } => next,
            DialState::Dialling { .. } | DialState::Up { .. } => None,
        }
    }

    /// An attempt has begun.
    pub(super) const fn begun(&mut self, now: Nanos) {
        self.state = DialState::Dialling { since: now };
    }

    /// An attempt came to nothing. Tells whether that is news for the log.
    pub(super) fn failed(&mut self, now: Nanos, reason: Refusal) -> bool {
        self.ordered = self.ordered.saturating_sub(1);
        self.wait(now);
        self.refusal.replace(reason) != Some(reason)
    }

    /// The next address at once; from the last one on twice as long as before, and anything from half of that.
    fn wait(&mut self, now: Nanos) {
        self.failures = self.failures.saturating_add(1);
        let rounds = self.failures / self.all_addresses().max(1);
        let is_last = self.failures.is_multiple_of(self.all_addresses().max(1));
        let most_ms = match rounds.checked_sub(1).filter(|_| is_last) {
            None => 0,
            Some(before) => {
                let doubled = limits::REDIAL_MS.checked_shl(before.min(16));
                doubled.unwrap_or(u64::MAX).min(limits::REDIAL_MS_MAX)
            }
        };
        let jitter_ms = mix(self.seed, now.0) % (most_ms / 2).max(1);
        self.state = DialState::Down { next: Some(now.plus_ms(most_ms.saturating_sub(jitter_ms))) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_ike::IkeSpi;

    const UP: ConnectionState = ConnectionState {
        ike: Some(IkeSpi(1)),
        has_child: true,
        is_complete: true,
        is_begun: false,
    };
    const BEGUN: ConnectionState = ConnectionState { is_begun: true, ..NOTHING };
    const NOTHING: ConnectionState =
        ConnectionState { ike: None, has_child: false, is_complete: false, is_begun: false };

    fn line(start: Start, addresses: u8) -> Line {
        let mut connection = Connection::new("site", b"key"[..].into());
        connection.start = start;
        connection.remote_addresses =
            (1..=addresses).map(|last| [192, 0, 2, last].into()).collect();
        Line::of(Nanos::ZERO, &connection, 7).expect("addresses")
    }

    /// Lets a line fail again and again; tells the addresses it tried and the milliseconds between.
    fn attempts(line: &mut Line, count: usize) -> Vec<(u8, u64)> {
        let (mut now, mut before) = (Nanos::ZERO, Nanos::ZERO);
        let mut attempts = Vec::new();
        while attempts.len() < count {
            let Some(due) = line.due() else { break };
            now = now.max(due);
            assert!(line.look(now, NOTHING));
            let Some(IpAddr::V4(address)) = line.address() else { panic!("no address") };
            attempts.push((address.octets()[3], now.ms_since(before)));
            line.begun(now);
            assert!(!line.look(now, BEGUN));
            before = now;
            line.failed(now, Refusal::PeerUnresponsive);
        }
        attempts
    }

    #[test]
    fn a_silent_peer_is_asked_more_and_more_rarely_and_never_given_up() {
        let waits: Vec<u64> =
            attempts(&mut line(Start::Now, 1), 12).iter().map(|(_, wait)| *wait).collect();
        assert_eq!(waits[0], 0);
        for (wait, most) in waits[1..].iter().zip([1, 2, 4, 8, 16, 32, 60, 60, 60, 60, 60]) {
            assert!((most * 500..=most * 1_000).contains(wait), "{wait} ms of {most} s");
        }
        assert_ne!(waits[8], waits[9], "with jitter");
    }

    #[test]
    fn every_address_has_its_turn_before_a_pause() {
        let tried = attempts(&mut line(Start::Now, 3), 7);
        assert_eq!(tried.iter().map(|(last, _)| *last).collect::<Vec<_>>(), [1, 2, 3, 1, 2, 3, 1]);
        assert_eq!([tried[1].1, tried[2].1, tried[4].1], [0; 3]);
        assert!(tried[3].1 >= 500 && tried[6].1 >= 1_000, "{tried:?}");
    }

    #[test]
    fn what_stood_is_begun_at_once_and_what_did_not_after_a_pause() {
        let mut line = line(Start::Now, 1);
        let long = Nanos::from_ms(limits::DIAL_STEADY_MS);
        assert!(!line.look(Nanos::ZERO, UP));
        assert!(!line.look(long, UP));
        assert!(line.look(long, NOTHING), "at once");
        assert!(!line.look(long, UP));
        let soon = long.plus_ms(50);
        assert!(!line.look(soon, NOTHING), "the peer takes it and ends it: not in a loop");
        assert!(line.due().is_some_and(|due| due > soon && due <= soon.plus_ms(1_000)));
    }

    #[test]
    fn ike_sas_without_a_child_sa_are_closed_more_and_more_rarely() {
        let mut line = line(Start::Now, 1);
        let bare = ConnectionState { has_child: false, ..UP };
        let closed = (0..200).filter(|s| line.is_bare_for_long(Nanos::from_secs(*s), bare));
        assert_eq!(closed.collect::<Vec<_>>(), [1, 4, 9, 18, 35, 68, 129, 190]);
        assert!(!line.is_bare_for_long(Nanos::from_secs(200), UP));
        assert!(!line.is_bare_for_long(Nanos::from_secs(201), bare));
        assert!(line.is_bare_for_long(Nanos::from_secs(202), bare), "the connection worked");
    }

    #[test]
    fn only_what_is_asked_for_is_begun() {
        let mut never = line(Start::Never, 2);
        assert_eq!((never.state(), never.due()), (DialState::Down { next: None }, None));
        never.note_traffic();
        assert!(!never.look(Nanos::ZERO, NOTHING));
        never.order(Nanos::ZERO);
        assert_eq!(attempts(&mut never, 9).len(), 2, "each address once");
        let mut on_traffic = line(Start::OnTraffic, 1);
        assert!(!on_traffic.look(Nanos::ZERO, NOTHING));
        on_traffic.note_traffic();
        assert_eq!(attempts(&mut on_traffic, 9).len(), 1);
        on_traffic.note_traffic();
        assert!(!on_traffic.look(Nanos::ZERO, NOTHING), "not sooner than after the pause");
        assert!(on_traffic.look(Nanos::from_secs(1), NOTHING));
    }

    #[test]
    fn an_operator_does_not_wait_for_the_next_attempt() {
        let mut line = line(Start::Now, 1);
        attempts(&mut line, 12);
        let now = Nanos::from_ms(1);
        assert!(!line.look(now, NOTHING));
        line.order(now);
        assert!(line.look(now, NOTHING) && line.is_ordered());
        line.begun(now);
        assert!(!line.failed(now, Refusal::PeerUnresponsive), "the same is no news");
        assert!(line.failed(now, Refusal::NoProposal));
        assert!(!line.is_ordered());
    }
}
