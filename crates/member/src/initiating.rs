//! Initiates IKE connections: permanently, on demand when there is traffic, or at an operator's
//! request.
//!
//! Only the owner initiates. IKE continues whatever the previous owner initiated and committed.
//! Other connections are initiated only after all replicated IKE SAs are loaded, so that no
//! established connection is duplicated.

mod connection;
mod duplicates;

use crate::event::MemberEvent;
use crate::limits;
use crate::member::Member;
use crate::operator::{OperatorReply, RefusedKind};
use crate::sas::renewals::mix;
pub use connection::DialState;
use connection::Line;
use duplicates::Action;
use holdfast_ike::{Connection, Refusal, Start};
use holdfast_ipsec::{AddressRange, Selectors, TrafficSelector};
use holdfast_packet::Nanos;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The status of a connection that the gateway can initiate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DialReply {
    /// The connection's name.
    pub connection: String,
    /// The configured trigger for initiating.
    pub start: Start,
    /// The current state.
    pub state: DialState,
    /// The peer address of the current or next attempt.
    pub address: Option<IpAddr>,
    /// The reason why the last attempt failed.
    pub refusal: Option<Refusal>,
}

/// An operator's start request that is waiting for its result.
#[derive(Debug)]
struct Waiting {
    operator: u64,
    connection: String,
    until: Nanos,
}

/// The state of all connections that the gateway can initiate.
#[derive(Debug, Default)]
pub(crate) struct Dialling {
    lines: BTreeMap<String, Line>,
    waiting: Vec<Waiting>,
    /// The time at which the connections are next reviewed.
    due: Nanos,
    looked: Nanos,
    seed: u64,
}

impl Dialling {
    /// Creates the state for `connections`. The seed adds jitter to the retries.
    pub(crate) fn new(now: Nanos, connections: &[Connection], seed: u64) -> Self {
        let mut dialling = Self { seed, ..Self::default() };
        dialling.follow(now, connections);
        dialling
    }

    /// Applies a new configuration and forgets earlier failures, because the change may have fixed
    /// them.
    pub(crate) fn follow(&mut self, now: Nanos, connections: &[Connection]) {
        let lines = connections.iter().filter_map(|connection| {
            let name = connection.name.clone();
            // FNV-1a.
            let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
                (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
            });
            let line = Line::of(now, connection, mix(self.seed, hash))?;
            let line = line.succeeding(self.lines.get(&name));
            Some((name, line))
        });
        self.lines = lines.collect();
        self.due = now;
    }

    /// Returns the time of the next review.
    pub(crate) fn due(&self) -> Option<Nanos> {
        (!self.lines.is_empty()).then_some(self.due)
    }

    /// Schedules a review after an IKE SA was added or removed. Reviews are rate-limited, because
    /// thousands of SAs may change at once.
    pub(crate) fn look_soon(&mut self, now: Nanos) {
        self.due = self.due.min(self.looked.plus_ms(limits::DIAL_PAUSE_MS).max(now));
    }

    /// Returns the status of each connection that has a peer address.
    fn replies(&self) -> impl Iterator<Item = DialReply> + '_ {
        self.lines.iter().map(|(name, line)| reply_of(name, line))
    }
}

fn reply_of(name: &str, line: &Line) -> DialReply {
    DialReply {
        connection: name.to_owned(),
        start: line.start,
        state: line.state(),
        address: line.address(),
        refusal: line.refusal(),
    }
}

impl Member {
    /// Returns the status of the connections that can be initiated. The list is empty except on the
    /// owner.
    pub(crate) fn dial_replies(&self) -> Vec<DialReply> {
        if self.cx.is_owner() { self.dialling.replies().collect() } else { Vec::new() }
    }

    /// Resets the initiator state when this member becomes the owner.
    pub(crate) fn begin_dialling(&mut self, now: Nanos) {
        self.dialling.lines.clear();
        self.dialling.follow(now, self.cx.config.connections());
    }

    /// Fails the pending start requests when this member loses ownership.
    pub(crate) fn end_dialling(&mut self) {
        for waiting in std::mem::take(&mut self.dialling.waiting) {
            self.cx.out.refuse_failed(
                waiting.operator,
                "the owner changed before the connection was established",
            );
        }
    }

    /// Initiates the connections that are due, a limited number per call.
    pub(crate) fn advance_dialling(&mut self, now: Nanos) {
        if !self.cx.is_owner() || self.dialling.due().is_none_or(|due| now < due) {
            return;
        }
        self.dialling.looked = now;
        self.dialling.due = now.plus_ms(limits::DIAL_PAUSE_MS);
        if !self.may_begin_exchange(now) || !self.ike_is_complete() || self.cx.level_may_rise(now) {
            return;
        }
        let mut lines = std::mem::take(&mut self.dialling.lines);
        let (mut begun, mut due) = (0, now.plus_ms(limits::DIAL_LOOK_MS));
        for (name, line) in &mut lines {
            let seen = self.ike.connection_state(name);
            let wanted = line.look(now, seen);
            if wanted && begun < limits::DIALS_PER_ROUND {
                begun += 1;
                line.doubles.note_initiation();
                self.begin_connection(now, name, line);
            }
            self.settle_double(now, name, line);
            if let Some(ike) = seen.ike {
                if line.completes(now, seen) {
                    // If the IKE SA is being rekeyed, the next review finds its replacement.
                    drop(self.ike.complete(now, ike));
                }
                if line.should_close_childless(now, seen) {
                    // Only a new IKE SA can repeat the full offer to the peer.
                    drop(self.ike.delete_ike(now, ike));
                }
            }
            let next = line.due().map(|due| due.max(now.plus_ms(limits::DIAL_PAUSE_MS)));
            due = due.min(next.unwrap_or(due));
        }
        self.dialling.lines = lines;
        self.dialling.due = due;
        self.answer_starts(now);
    }

    fn begin_connection(&mut self, now: Nanos, name: &str, line: &mut Line) {
        let Some(address) = line.address() else { return };
        match self.ike.dial(now, name, address) {
            Ok(()) => line.begun(now),
            Err(error) => {
                if line.failed(now, Refusal::SaLimit) {
                    let (connection, reason) = (name.to_owned(), error.to_string());
                    self.cx.out.event(MemberEvent::NotDialled { connection, address, reason });
                }
            }
        }
    }

    /// Resolves duplicate IKE SAs after both sides initiated at once. Both sides keep the same IKE
    /// SA, once the peer has shown that it has that SA.
    fn settle_double(&mut self, now: Nanos, name: &str, line: &mut Line) {
        let has_answered = |ike, since| self.ike.has_heard_since(ike, since);
        match line.doubles.look(now, self.ike.double(name), has_answered) {
            Some(Action::CheckLiveness(both)) => {
                for ike in both {
                    // An IKE SA that is busy already has a request outstanding.
                    drop(self.ike.check_liveness(now, ike));
                }
            }
            Some(Action::Close(ike)) => drop(self.ike.delete_ike(now, ike)),
            None => {}
        }
    }

    /// Reports the connections that keep duplicate IKE SAs.
    pub(crate) fn dialling_problems(&self, add: &mut impl FnMut(String, &str)) {
        for (name, line) in self.dialling.lines.iter().filter(|_| self.cx.is_owner()) {
            if let Some(count) = line.doubles.kept() {
                add(
                    format!(
                        "connection {name} keeps {count} IKE SAs instead of one, because its peer initiates again whenever the gateway closes a duplicate"
                    ),
                    "traffic is not affected; to have one IKE SA, stop the peer from initiating after a Delete (strongSwan: close_action) and close one with `holdfast sa close`",
                );
            }
        }
    }

    /// Triggers the on-demand connections that match a packet from a target for which no SA exists.
    pub(crate) fn on_trigger_traffic(&mut self, now: Nanos, source: IpAddr, destination: IpAddr) {
        let names = |side: &[TrafficSelector], address: IpAddr| {
            side.iter().any(|one| one.addresses.covers(&AddressRange::only(address)))
        };
        for connection in self.cx.config.connections() {
            let takes =
                names(&connection.local_ts, source) && names(&connection.remote_ts, destination);
            if takes && let Some(line) = self.dialling.lines.get_mut(&connection.name) {
                line.note_traffic();
            }
        }
        self.dialling.look_soon(now);
    }

    /// Handles the establishment of an IKE SA that the gateway initiated.
    pub(crate) fn on_dialled(&mut self, now: Nanos, connection: String, ike: holdfast_ike::IkeSpi) {
        let ike = holdfast_cluster::IkeSpi(ike.0);
        self.cx.out.event(MemberEvent::Dialled { connection, ike });
        self.dialling.look_soon(now);
    }

    /// Handles a failed attempt to initiate a connection.
    pub(crate) fn on_not_dialled(&mut self, now: Nanos, connection: String, reason: Refusal) {
        let Some(line) = self.dialling.lines.get_mut(&connection) else { return };
        let address = line.address();
        let is_news = line.failed(now, reason);
        self.dialling.look_soon(now);
        if let Some(address) = address.filter(|_| is_news) {
            let reason = reason.name().replace('_', " ");
            self.cx.out.event(MemberEvent::NotDialled { connection, address, reason });
        }
    }

    /// Logs that the peer refused one of a connection's several Child SAs.
    pub(crate) fn on_not_opened(&mut self, name: String, selectors: &Selectors, reason: Refusal) {
        let line = self.dialling.lines.get(&name);
        if line.is_some_and(Line::asks_first_time) {
            let list = |side: &[TrafficSelector]| {
                side.iter().map(|one| one.addresses.to_string()).collect::<Vec<_>>().join(", ")
            };
            let pair = format!("{} - {}", list(&selectors.local), list(&selectors.remote));
            let reason = reason.name().replace('_', " ");
            self.cx.out.event(MemberEvent::ChildNotOpened { connection: name, pair, reason });
        }
    }

    /// Handles an operator's request to start a connection. The reply is sent when the connection
    /// is up or has failed.
    pub(crate) fn start_connection(&mut self, now: Nanos, operator: u64, name: String) {
        if !self.cx.is_owner() {
            return self.cx.refuse_not_owner(operator);
        }
        let is_busy = self.dialling.waiting.len() >= limits::OPERATOR_PENDING_MAX;
        let known = self.dialling.lines.get_mut(&name).filter(|_| !is_busy);
        let Some(line) = known else {
            let (kind, message, next_action) = self.no_start(&name);
            return self.cx.out.refuse(operator, kind, &message, &next_action);
        };
        line.order(now);
        let until = now.plus_ms(limits::DIAL_PATIENCE_MS);
        self.dialling.waiting.push(Waiting { operator, connection: name, until });
        self.dialling.due = now;
    }

    /// Returns the reason why a connection cannot be started.
    fn no_start(&self, name: &str) -> (RefusedKind, String, String) {
        let known = self.cx.config.connection(name);
        if self.dialling.lines.contains_key(name) {
            let message = "too many connections are already being initiated".to_owned();
            return (RefusedKind::Degraded, message, "try again in a moment".to_owned());
        }
        if known.is_some() {
            let message =
                format!("connection {name:?} cannot be initiated because it has no peer address");
            return (
                RefusedKind::Usage,
                message,
                "set `remote_addresses` in the connection".to_owned(),
            );
        }
        let names: Vec<&str> = self.dialling.lines.keys().map(String::as_str).collect();
        let next_action = match names.as_slice() {
            [] => "see `holdfast connection list`; only a connection with `remote_addresses` can be initiated".to_owned(),
            names => format!("these connections can be initiated: {}", names.join(", ")),
        };
        (RefusedKind::Usage, format!("there is no connection {name:?} to start"), next_action)
    }

    /// Answers the start requests that have succeeded, failed or timed out.
    fn answer_starts(&mut self, now: Nanos) {
        for waiting in std::mem::take(&mut self.dialling.waiting) {
            let Waiting { operator, connection, until } = &waiting;
            let Some(line) = self.dialling.lines.get(connection) else {
                self.cx
                    .out
                    .refuse_failed(*operator, "the connection was removed from the configuration");
                continue;
            };
            let is_up = matches!(line.state(), DialState::Up { .. });
            if is_up || *until <= now {
                let reply = reply_of(connection, line);
                self.cx.out.reply(*operator, OperatorReply::Dials(vec![reply]));
            } else if !line.is_ordered() {
                let reason = line.refusal().map_or("unknown", Refusal::name).replace('_', " ");
                let message = format!("could not initiate connection {connection}: {reason}");
                let next_action = "check the peer's log; docs/peers.md lists the options that must match on both sides";
                self.cx.out.refuse(*operator, RefusedKind::Failed, &message, next_action);
            } else {
                self.dialling.due = self.dialling.due.min(*until);
                self.dialling.waiting.push(waiting);
            }
        }
    }
}
