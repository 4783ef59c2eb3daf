//! The initiator state machine of one connection: when to initiate, to which address, and when to
//! retry. It takes observations and returns decisions, without calling the member or IKE.
//!
//! ```text
//!                 start = now, traffic, operator                   IKE SA established
//!   Down{next} -------------------------------> Initiating -------------------------------> Up
//!      ^  ^                                         |                                       |
//!      |  '--- failed: back off, with jitter -------'                                       |
//!      '--- lost: retry at once, or back off if the IKE SA was short-lived -----------------'
//! ```
//!
//! An attempt at a DNS name begins with a lookup, and fails once all the name's addresses have.

use super::duplicates::Duplicates;
use super::names::{LOOKUP_TIMEOUT_MS, Names};
use crate::limits;
use crate::sas::renewals::mix;
use holdfast_ike::{Connection, ConnectionState, PeerAddress, Refusal, Start};
use holdfast_packet::Nanos;
use std::net::IpAddr;

/// The state of a connection that the gateway can initiate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InitiatorState {
    /// The configured IKE connection is down: it has no IKE SA.
    Down {
        /// The time of the next attempt to initiate; `None` while nothing triggers the connection.
        next: Option<Nanos>,
    },
    /// The gateway is initiating the IKE connection.
    Initiating {
        /// The start of the attempt to initiate the IKE connection, or the time of the failover if
        /// one has happened since.
        since: Nanos,
    },
    /// The IKE connection is established, whether the gateway or the peer initiated it.
    Up {
        /// The time at which the IKE connection was established, or the time of the failover if one
        /// has happened since.
        since: Nanos,
    },
}

/// The state that decides when, and to which peer address, the gateway initiates one IKE
/// connection.
#[derive(Debug, Clone)]
pub(super) struct ConnectionInitiator {
    pub(super) start: Start,
    addresses: Vec<PeerAddress>,
    pub(super) names: Names,
    state: InitiatorState,
    /// The number of consecutive failed attempts to initiate the connection.
    failures: u32,
    /// The number of remaining attempts to initiate the connection, as requested by traffic or an
    /// operator.
    requested_attempts: u32,
    refusal: Option<Refusal>,
    /// The time at which the gateway last asked the peer to create the connection's missing Child
    /// SAs, and the number of such requests since the connection came up.
    completed: Option<(Nanos, u32)>,
    /// The time since which the IKE SA has had no Child SA.
    childless_since: Option<Nanos>,
    /// The number of IKE SAs without a Child SA that were closed since the connection last worked,
    /// and when the last one was.
    childless_closed: (u32, Nanos),
    pub(super) duplicates: Duplicates,
    /// The seed for the random variation (jitter) of the delay between attempts to initiate the
    /// connection.
    seed: u64,
}

impl ConnectionInitiator {
    /// Creates the initiator state of an IKE connection that is down, or returns `None` if the
    /// connection has no peer address. Each connection needs a different seed.
    pub(super) fn of(now: Nanos, connection: &Connection, seed: u64) -> Option<Self> {
        let addresses = connection.remote_addresses.clone();
        (!addresses.is_empty()).then_some(Self {
            start: connection.start,
            addresses,
            names: Names::default(),
            state: InitiatorState::Down { next: Some(now) },
            failures: 0,
            requested_attempts: 0,
            refusal: None,
            completed: None,
            childless_since: None,
            childless_closed: (0, now),
            duplicates: Duplicates::default(),
            seed,
        })
    }

    /// Copies the state of the attempts to initiate an IKE connection from before a configuration
    /// change, but resets the count of failed attempts.
    pub(super) fn with_state_of(self, before: Option<&Self>) -> Self {
        let Some(before) = before else { return self };
        let state = match before.state {
            InitiatorState::Down { .. } => self.state,
            state => state,
        };
        let is_same_peer = before.addresses == self.addresses;
        Self {
            state,
            names: if is_same_peer { before.names.clone() } else { Names::default() },
            requested_attempts: before.requested_attempts,
            duplicates: before.duplicates.clone(),
            ..self
        }
    }

    /// Returns whether the IKE connection is down, being initiated or established.
    pub(super) fn state(&self) -> InitiatorState {
        match self.state {
            InitiatorState::Down { .. } if !self.is_wanted() => InitiatorState::Down { next: None },
            state => state,
        }
    }

    /// Returns the reason why the last attempt to initiate failed, unless the connection has come
    /// up since.
    pub(super) const fn refusal(&self) -> Option<Refusal> {
        self.refusal
    }

    /// Returns whether a requested attempt to initiate the connection is pending or in progress.
    pub(super) const fn is_requested(&self) -> bool {
        self.requested_attempts > 0
    }

    /// Returns the peer address for the current or next attempt to initiate the connection, or the
    /// name that must be resolved first.
    pub(super) fn address(&self) -> Option<PeerAddress> {
        if let Some(resolved) = self.names.addresses.front() {
            return Some(PeerAddress::Ip(*resolved));
        }
        let addresses = self.addresses.len().max(1);
        let place = usize::try_from(self.failures).unwrap_or(0) % addresses;
        self.addresses.get(place).cloned()
    }

    fn is_wanted(&self) -> bool {
        self.start == Start::Now || self.is_requested()
    }

    /// Handles an operator's request to initiate the IKE connection: tries each peer address
    /// immediately, starting with the first.
    pub(super) fn request_start(&mut self, now: Nanos) {
        self.requested_attempts = self.all_addresses();
        if let InitiatorState::Down { next } = &mut self.state {
            (*next, self.failures) = (Some(now), 0);
        }
    }

    /// Triggers the initiation of an on-demand IKE connection, because there is traffic for it.
    /// Traffic does not shorten the backoff after failed attempts.
    pub(super) fn note_traffic(&mut self) {
        if self.start == Start::OnTraffic && !matches!(self.state, InitiatorState::Up { .. }) {
            self.requested_attempts = self.requested_attempts.max(self.all_addresses());
        }
    }

    fn all_addresses(&self) -> u32 {
        u32::try_from(self.addresses.len()).unwrap_or(u32::MAX)
    }

    /// Updates a connection's initiator state from the SAs that the IKE state machine reports in
    /// `seen`. Returns whether to initiate the connection now.
    pub(super) fn review(&mut self, now: Nanos, seen: ConnectionState) -> bool {
        if seen.ike.is_some() {
            match self.state {
                InitiatorState::Up { since }
                    if now.ms_since(since) >= limits::CONNECTION_STABLE_MS =>
                {
                    self.failures = 0;
                }
                InitiatorState::Up { .. } => {}
                _ => self.state = InitiatorState::Up { since: now },
            }
            (self.requested_attempts, self.refusal) = (0, None);
            self.names = Names::default();
            return false;
        }
        (self.completed, self.childless_since) = (None, None);
        if seen.is_initiating {
            if !matches!(self.state, InitiatorState::Initiating { .. }) {
                self.state = InitiatorState::Initiating { since: now };
            }
            return false;
        }
        match self.state {
            InitiatorState::Up { since } if now.ms_since(since) >= limits::CONNECTION_STABLE_MS => {
                (self.state, self.failures) = (InitiatorState::Down { next: Some(now) }, 0);
            }
            InitiatorState::Up { .. } => self.wait(now),
            InitiatorState::Initiating { .. } if self.names.pending.is_some() => {}
            // IKE was reloaded, or the connection's configuration changed.
            InitiatorState::Initiating { .. } => {
                self.state = InitiatorState::Down { next: Some(now) }
            }
            InitiatorState::Down { .. } => {}
        }
        self.due().is_some_and(|due| due <= now)
    }

    /// Returns whether to ask the peer now for the configured Child SAs that the connection lacks.
    /// A peer that refused them before may accept them later.
    pub(super) fn should_request_children(&mut self, now: Nanos, seen: ConnectionState) -> bool {
        let asked = self.completed.map_or(0, |(_, asked)| asked);
        let is_due =
            self.completed.is_none_or(|(at, _)| now.ms_since(at) >= limits::EXTRA_CHILD_RETRY_MS);
        let should_request_children = seen.has_child && !seen.is_complete && is_due;
        if should_request_children {
            self.completed = Some((now, asked.saturating_add(1)));
        }
        should_request_children
    }

    /// Returns whether to close the IKE SA of an always-on connection because it has had no Child
    /// SA for some time. That time doubles with each close, because some peers answer every Delete
    /// with another childless IKE SA.
    pub(super) fn should_close_childless(&mut self, now: Nanos, seen: ConnectionState) -> bool {
        let (closed, closed_at) = self.childless_closed;
        let since = self.childless_since.take().unwrap_or(now);
        if self.start != Start::Now || seen.has_child {
            if now.ms_since(closed_at) >= limits::CONNECTION_STABLE_MS {
                self.childless_closed = (0, now);
            }
            return false;
        }
        let timeout_ms =
            (limits::INITIATE_CHECK_MS << closed.min(16)).min(limits::INITIATE_RETRY_MS_MAX);
        let is_over = now.ms_since(since) >= timeout_ms;
        if is_over {
            self.childless_closed = (closed.saturating_add(1), now);
        } else {
            self.childless_since = Some(since);
        }
        is_over
    }

    /// Returns whether the peer was asked for the IKE connection's missing Child SAs only once, so
    /// that a refusal is worth logging.
    pub(super) fn asks_first_time(&self) -> bool {
        self.completed.is_some_and(|(_, asked)| asked <= 1)
    }

    /// Returns the time of the next attempt to initiate the connection.
    pub(super) fn due(&self) -> Option<Nanos> {
        match self.state() {
            InitiatorState::Down { next } => next,
            InitiatorState::Initiating { .. } | InitiatorState::Up { .. } => None,
        }
    }

    /// Records the start of an attempt to initiate the IKE connection with its peer.
    pub(super) const fn begun(&mut self, now: Nanos) {
        self.state = InitiatorState::Initiating { since: now };
    }

    /// Records the start of an attempt to initiate the IKE connection that first has to resolve the
    /// peer's DNS name `name`.
    pub(super) fn begin_lookup(&mut self, now: Nanos, name: String) {
        self.names.pending = Some((name, now.plus_ms(LOOKUP_TIMEOUT_MS)));
        self.begun(now);
    }

    /// Records the usable peer addresses from the pending DNS lookup, or the reason why there are
    /// none. Returns the name and the reason if the reason changed and should be logged.
    pub(super) fn end_lookup(
        &mut self,
        now: Nanos,
        outcome: Result<Vec<IpAddr>, String>,
    ) -> Option<(String, String)> {
        let (name, _) = self.names.pending.take()?;
        match outcome {
            Ok(addresses) => {
                self.names.failures.remove(&name);
                (self.names.addresses, self.names.last_failed) = (addresses.into(), None);
                self.state = InitiatorState::Down { next: Some(now) };
                None
            }
            Err(reason) => {
                self.requested_attempts = self.requested_attempts.saturating_sub(1);
                self.wait(now);
                self.names.last_failed = Some(name.clone());
                let before = self.names.failures.insert(name.clone(), reason.clone());
                (before.as_ref() != Some(&reason)).then_some((name, reason))
            }
        }
    }

    /// Uses the peer addresses from a DNS answer for `host` that arrived after the lookup timed
    /// out. They are tried at once, or after the address that is being tried. A resolver that is
    /// always slow would otherwise keep the connection down for ever.
    pub(super) fn use_late_answer(&mut self, now: Nanos, host: &str, addresses: Vec<IpAddr>) {
        if self.names.failures.remove(host).is_some() {
            // The timeout used up an attempt that traffic or an operator may have requested.
            self.requested_attempts = self.requested_attempts.max(1);
        }
        let is_configured = self.addresses.contains(&PeerAddress::Name(host.to_owned()));
        if !is_configured || !self.is_wanted() {
            return;
        }
        match self.state {
            InitiatorState::Up { .. } => return,
            InitiatorState::Initiating { .. } if self.names.pending.is_none() => {
                // The queue begins with the address of the current attempt.
                if self.names.addresses.is_empty()
                    && let Some(PeerAddress::Ip(current)) = self.address()
                {
                    self.names.addresses.push_back(current);
                }
            }
            _ => self.state = InitiatorState::Down { next: Some(now) },
        }
        (self.names.pending, self.names.last_failed) = (None, None);
        self.names.addresses.extend(addresses);
    }

    /// Records a failed attempt to initiate the IKE connection. Returns whether the reason changed
    /// and should be logged.
    pub(super) fn failed(&mut self, now: Nanos, reason: Refusal) -> bool {
        self.names.addresses.pop_front();
        (self.names.pending, self.names.last_failed) = (None, None);
        if self.names.addresses.is_empty() {
            self.requested_attempts = self.requested_attempts.saturating_sub(1);
            self.wait(now);
        } else {
            self.state = InitiatorState::Down { next: Some(now) };
        }
        self.refusal.replace(reason) != Some(reason)
    }

    /// Schedules the next attempt to initiate the connection. The next address is tried
    /// immediately. After the last address the backoff doubles, and jitter shortens it by up to
    /// half.
    fn wait(&mut self, now: Nanos) {
        self.failures = self.failures.saturating_add(1);
        let rounds = self.failures / self.all_addresses().max(1);
        let is_last = self.failures.is_multiple_of(self.all_addresses().max(1));
        let most_ms = match rounds.checked_sub(1).filter(|_| is_last) {
            None => 0,
            Some(before) => {
                let doubled = limits::INITIATE_RETRY_MS.checked_shl(before.min(16));
                doubled.unwrap_or(u64::MAX).min(limits::INITIATE_RETRY_MS_MAX)
            }
        };
        let jitter_ms = mix(self.seed, now.0) % (most_ms / 2).max(1);
        self.state =
            InitiatorState::Down { next: Some(now.plus_ms(most_ms.saturating_sub(jitter_ms))) };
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
        is_initiating: false,
    };
    const BEGUN: ConnectionState = ConnectionState { is_initiating: true, ..NOTHING };
    const NOTHING: ConnectionState =
        ConnectionState { ike: None, has_child: false, is_complete: false, is_initiating: false };

    fn initiator(start: Start, addresses: u8) -> ConnectionInitiator {
        let mut connection = Connection::new("site", b"key"[..].into());
        connection.start = start;
        connection.remote_addresses =
            (1..=addresses).map(|last| IpAddr::from([192, 0, 2, last]).into()).collect();
        ConnectionInitiator::of(Nanos::ZERO, &connection, 7).expect("addresses")
    }

    /// Lets up to `count` attempts to initiate a connection fail. Returns the last byte of each
    /// peer address tried and the delay before it in milliseconds.
    fn attempts(initiator: &mut ConnectionInitiator, count: usize) -> Vec<(u8, u64)> {
        let (mut now, mut before) = (Nanos::ZERO, Nanos::ZERO);
        let mut attempts = Vec::new();
        while attempts.len() < count {
            let Some(due) = initiator.due() else { break };
            now = now.max(due);
            assert!(initiator.review(now, NOTHING));
            let Some(PeerAddress::Ip(IpAddr::V4(address))) = initiator.address() else {
                panic!("no address")
            };
            attempts.push((address.octets()[3], now.ms_since(before)));
            initiator.begun(now);
            assert!(!initiator.review(now, BEGUN));
            before = now;
            initiator.failed(now, Refusal::PeerUnresponsive);
        }
        attempts
    }

    #[test]
    fn initiator_retries_a_silent_peer_forever_with_exponential_backoff() {
        let waits: Vec<u64> =
            attempts(&mut initiator(Start::Now, 1), 12).iter().map(|(_, wait)| *wait).collect();
        assert_eq!(waits[0], 0);
        for (wait, most) in waits[1..].iter().zip([1, 2, 4, 8, 16, 32, 60, 60, 60, 60, 60]) {
            assert!((most * 500..=most * 1_000).contains(wait), "{wait} ms of {most} s");
        }
        assert_ne!(waits[8], waits[9], "with jitter");
    }

    #[test]
    fn initiator_tries_every_peer_address_before_backing_off() {
        let tried = attempts(&mut initiator(Start::Now, 3), 7);
        assert_eq!(tried.iter().map(|(last, _)| *last).collect::<Vec<_>>(), [1, 2, 3, 1, 2, 3, 1]);
        assert_eq!([tried[1].1, tried[2].1, tried[4].1], [0; 3]);
        assert!(tried[3].1 >= 500 && tried[6].1 >= 1_000, "{tried:?}");
    }

    #[test]
    fn stable_connection_is_reinitiated_at_once_and_short_lived_one_after_backoff() {
        let mut initiator = initiator(Start::Now, 1);
        let long = Nanos::from_ms(limits::CONNECTION_STABLE_MS);
        assert!(!initiator.review(Nanos::ZERO, UP));
        assert!(!initiator.review(long, UP));
        assert!(initiator.review(long, NOTHING), "at once");
        assert!(!initiator.review(long, UP));
        let soon = long.plus_ms(50);
        assert!(!initiator.review(soon, NOTHING), "a short-lived IKE SA leads to a backoff");
        assert!(initiator.due().is_some_and(|due| due > soon && due <= soon.plus_ms(1_000)));
    }

    #[test]
    fn initiator_backs_off_exponentially_in_closing_ike_sas_that_have_no_child_sa() {
        let mut initiator = initiator(Start::Now, 1);
        let bare = ConnectionState { has_child: false, ..UP };
        let closed =
            (0..200).filter(|s| initiator.should_close_childless(Nanos::from_secs(*s), bare));
        assert_eq!(closed.collect::<Vec<_>>(), [1, 4, 9, 18, 35, 68, 129, 190]);
        assert!(!initiator.should_close_childless(Nanos::from_secs(200), UP));
        assert!(!initiator.should_close_childless(Nanos::from_secs(201), bare));
        assert!(
            initiator.should_close_childless(Nanos::from_secs(202), bare),
            "the connection worked"
        );
    }

    #[test]
    fn manual_and_on_demand_connections_are_initiated_only_when_triggered() {
        let mut never = initiator(Start::Never, 2);
        assert_eq!((never.state(), never.due()), (InitiatorState::Down { next: None }, None));
        never.note_traffic();
        assert!(!never.review(Nanos::ZERO, NOTHING));
        never.request_start(Nanos::ZERO);
        assert_eq!(attempts(&mut never, 9).len(), 2, "each address once");
        let mut on_traffic = initiator(Start::OnTraffic, 1);
        assert!(!on_traffic.review(Nanos::ZERO, NOTHING));
        on_traffic.note_traffic();
        assert_eq!(attempts(&mut on_traffic, 9).len(), 1);
        on_traffic.note_traffic();
        assert!(!on_traffic.review(Nanos::ZERO, NOTHING), "not sooner than after the pause");
        assert!(on_traffic.review(Nanos::from_secs(1), NOTHING));
    }

    #[test]
    fn initiator_tries_a_late_dns_answer_after_the_current_peer_address_even_in_manual_mode() {
        let (now, host) = (Nanos::ZERO, "peer.example");
        let mut initiator = initiator(Start::Never, 1);
        initiator.addresses.insert(0, PeerAddress::Name(host.to_owned()));
        initiator.request_start(now);
        initiator.begin_lookup(now, host.to_owned());
        initiator.end_lookup(now, Err("too slow".to_owned()));
        assert!(initiator.review(now, NOTHING));
        initiator.begun(now);
        initiator.use_late_answer(now, host, vec![IpAddr::from([192, 0, 2, 9])]);
        assert_eq!(initiator.address(), Some(IpAddr::from([192, 0, 2, 1]).into()));
        initiator.failed(now, Refusal::PeerUnresponsive);
        assert_eq!(attempts(&mut initiator, 9), [(9, 0)]);
    }

    #[test]
    fn operator_request_to_initiate_a_connection_skips_the_retry_backoff() {
        let mut initiator = initiator(Start::Now, 1);
        attempts(&mut initiator, 12);
        let now = Nanos::from_ms(1);
        assert!(!initiator.review(now, NOTHING));
        initiator.request_start(now);
        assert!(initiator.review(now, NOTHING) && initiator.is_requested());
        initiator.begun(now);
        assert!(
            !initiator.failed(now, Refusal::PeerUnresponsive),
            "a repeated failure is not logged again"
        );
        assert!(initiator.failed(now, Refusal::NoProposal));
        assert!(!initiator.is_requested());
    }
}
