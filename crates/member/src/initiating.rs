//! Initiates IKE connections: permanently, on demand when there is traffic, or at an operator's
//! request.
//!
//! Only the owner initiates. IKE continues whatever the previous owner initiated and committed.
//! Other connections are initiated only after all replicated IKE SAs are loaded, so that no
//! established connection is duplicated.

mod connection;
mod duplicates;
mod names;
mod narrowing;
mod pairs;
mod problems;

use crate::Connection;
use crate::config::MemberConfig;
use crate::context::{Context, Outputs};
use crate::event::MemberEvent;
use crate::io::{Discarded, Output};
use crate::limits;
use crate::operator::OperatorReply;
use crate::replacement::{NewConfig, Subscriber};
use crate::sas::renewals::mix;
pub use connection::InitiatorState;
use connection::{ConnectionInitiator, Step};
use duplicates::Action;
use holdfast_api::{Failure, FailureCode, quoted};
use holdfast_ike::{Ike, NegotiationPhase, PeerAddress, Refusal, RefusedPeer, Start, SubnetPair};
use holdfast_ipsec::{AddressRange, Selectors, TrafficSelector};
use holdfast_packet::{Nanos, udp};
pub use names::{LOOKUP_TIMEOUT_MS, LookupFailure};
pub use pairs::PeerAnswer;
use problems::{Problems, describe_missing, refusal_row, summarize_failure};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;

/// The status of a connection that the gateway can initiate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitiatorStatus {
    /// The name of the configured IKE connection.
    pub connection: String,
    /// The configured trigger for initiating the IKE connection.
    pub start: Start,
    /// Whether the connection is down, being initiated or established.
    pub state: InitiatorState,
    /// The peer address of the current or next attempt to initiate the connection, or the DNS name
    /// that is resolved for it.
    pub address: Option<PeerAddress>,
    /// The DNS name whose failed lookup ended the last attempt to initiate the IKE connection.
    pub unresolved: Option<String>,
    /// The reason why the last attempt to initiate the connection failed.
    pub refusal: Option<Refusal>,
    /// The phase and the reason of that failure, in a few words.
    pub failure: Option<String>,
    /// The first subnet pairs that should have a Child SA and have none, each with the peer's answer
    /// if there is one yet.
    pub missing: Vec<(SubnetPair, Option<PeerAnswer>)>,
    /// The number of all missing subnet pairs.
    pub missing_total: usize,
}

/// A pending operator request to initiate a connection.
#[derive(Debug)]
struct StartRequest {
    operator: u64,
    connection: String,
    since: Nanos,
}

impl StartRequest {
    /// Returns the time at which the operator is answered even if the attempt continues.
    fn deadline(&self, entry: &ConnectionInitiator) -> Nanos {
        let timeout = self.since.plus_ms(limits::INITIATE_TIMEOUT_MS);
        let refused = entry.ike_failure().filter(|it| it.is_unconfirmed && it.at >= self.since);
        refused.map_or(timeout, |it| timeout.min(it.at.plus_ms(limits::UNCONFIRMED_REFUSAL_MS)))
    }

    /// Explains why the connection is not up. Failures from before the request say nothing about it.
    fn failure(&self, cx: &Context, entry: &ConnectionInitiator) -> String {
        let names = &entry.names;
        let unresolved = names.last_failed.as_ref().and_then(|it| names.failures.get_key_value(it));
        let row = refusal_row(cx, &self.connection, entry).filter(|row| row.last >= self.since);

        match (unresolved, row, entry.address()) {
            (Some((host, it)), ..) => format!("cannot resolve {host}: {}", it.reason),
            (_, Some(row), _) => format!(
                "{}. Peer {}: {}. The gateway {}",
                row.summary(),
                row.peer.ip(),
                row.offered,
                row.accepted
            ),
            (_, _, Some(address)) if entry.is_requested() && !entry.has_ike_sa() => format!(
                "phase 1: {address} has not answered within {} s, and the attempt continues",
                limits::INITIATE_TIMEOUT_MS / 1_000
            ),
            _ => describe_missing(entry),
        }
    }
}

/// The state of all IKE connections that the gateway can initiate.
#[derive(Debug, Default)]
pub(crate) struct Initiator {
    connections: BTreeMap<String, ConnectionInitiator>,
    problems: Problems,
    waiting: Vec<StartRequest>,
    /// The connections that have asked for each DNS name and have had no answer yet.
    lookups: BTreeMap<String, BTreeSet<String>>,
    /// The time at which the gateway next checks which IKE connections to initiate.
    due: Nanos,
    reviewed: Nanos,
    seed: u64,
    /// The index of the next configured connection whose initiator state has not been updated since
    /// the configuration changed, if there is one.
    outdated_from: Option<usize>,
    /// The progress of an unfinished pass over the configured IKE connections in search of those to
    /// initiate: the last connection reached, and when the next pass is due.
    review: Option<(String, Nanos)>,
}

impl Initiator {
    /// Creates the IKE initiator's state for the configured connections. The seed adds jitter to
    /// the retries.
    pub(crate) fn new(now: Nanos, config: &MemberConfig, seed: u64) -> Self {
        let mut initiator = Self { seed, ..Self::default() };
        initiator.follow(now, config);
        initiator
    }

    /// Applies a new configuration and forgets earlier failures to initiate connections, because
    /// the change may have fixed them. A large configuration is applied over several rounds.
    fn follow(&mut self, now: Nanos, config: &MemberConfig) {
        if self.connections.len() <= limits::INITIATORS_PER_ROUND {
            let removed =
                self.connections.extract_if(.., |name, _| config.connection(name).is_none());
            removed.for_each(|(name, _)| self.problems.note(&name, None));
        }
        self.outdated_from = Some(0);
        self.update_some(now, config);
        // The next batch belongs in another turn of the controller.
        self.due = self.outdated_from.map_or(now, |_| now.plus_ms(limits::INITIATE_PAUSE_MS));
    }

    /// Updates the initiator state of the next batch of connections after a configuration change.
    fn update_some(&mut self, now: Nanos, config: &MemberConfig) {
        let Some(from) = self.outdated_from else { return };
        let all = config.connections();
        for connection in all.iter().skip(from).take(limits::INITIATORS_PER_ROUND) {
            self.update(now, config, connection);
        }
        let next = from.saturating_add(limits::INITIATORS_PER_ROUND);
        self.outdated_from = (next < all.len()).then_some(next);
    }

    fn update(&mut self, now: Nanos, config: &MemberConfig, connection: &Connection) {
        let name = &connection.name;
        // FNV-1a.
        let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        let before = self.connections.remove(name);
        if other_shard_of(config, connection).is_none()
            && let Some(entry) = ConnectionInitiator::of(now, connection, mix(self.seed, hash))
        {
            self.connections.insert(name.clone(), entry.with_state_of(before.as_ref()));
        }
        self.problems.note(name, self.connections.get(name));
    }

    /// Returns the time at which the IKE initiator next has work to do, or `None` if it has none.
    pub(crate) fn due(&self) -> Option<Nanos> {
        let has_work = !self.connections.is_empty() || !self.waiting.is_empty();
        (has_work || self.outdated_from.is_some()).then_some(self.due)
    }

    /// Schedules a check for connections to initiate after an IKE SA was added or removed. These
    /// checks are rate-limited, because thousands of SAs may change at once.
    pub(crate) fn review_soon(&mut self, now: Nanos) {
        self.due = self.due.min(self.reviewed.plus_ms(limits::INITIATE_PAUSE_MS).max(now));
        if let Some((_, next)) = &mut self.review {
            *next = self.due;
        }
    }

    /// Returns the status of one page of the connections that can be initiated. The list is empty
    /// except on the owner.
    pub(crate) fn replies(&self, cx: &Context, after: Option<String>) -> Vec<InitiatorStatus> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let most = if cx.is_owner() { limits::INITIATOR_LIST_MAX } else { 0 };
        let page = self.connections.range((from, Bound::Unbounded)).take(most);
        page.map(|(name, entry)| reply_of(name, entry)).collect()
    }

    /// Returns the status of a connection, unless the gateway cannot initiate it.
    pub(crate) fn status_of(&self, name: &str) -> Option<InitiatorStatus> {
        self.connections.get(name).map(|entry| reply_of(name, entry))
    }

    /// Resets the state for initiating IKE connections when this member becomes the owner (active
    /// node).
    pub(crate) fn begin_ownership(&mut self, cx: &mut Context, now: Nanos) {
        let previous = std::mem::replace(self, Self::new(now, &cx.config, self.seed));
        cx.out.push(Output::Discard(Discarded::new("initiator state", previous)));
    }

    /// Fails the pending operator requests to initiate connections when this member loses
    /// ownership.
    pub(crate) fn end_ownership(&mut self, out: &mut Outputs) {
        self.lookups.clear();
        for waiting in std::mem::take(&mut self.waiting) {
            out.refuse_failed(
                waiting.operator,
                FailureCode::Interrupted,
                "the owner changed before the connection was established",
            );
        }
    }

    /// Checks the configured IKE connections and initiates those that are due, a limited number per
    /// call. `is_ike_ready` says whether IKE has loaded all SAs and may begin an exchange.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        ike: &mut Ike,
        now: Nanos,
        is_ike_ready: bool,
    ) {
        self.reviewed = now;
        self.due = now.plus_ms(limits::INITIATE_PAUSE_MS);
        let all = cx.config.connections().len();
        let outdated = self.outdated_from.map_or(0, |from| all.saturating_sub(from));
        cx.budget.spend(outdated.min(limits::INITIATORS_PER_ROUND));
        self.update_some(now, &cx.config);
        if !is_ike_ready {
            return;
        }
        let (from, mut due) = match self.review.take() {
            Some((last, due)) => (Bound::Excluded(last), due),
            None => (Bound::Unbounded, now.plus_ms(limits::INITIATE_CHECK_MS)),
        };
        let (mut begun, mut last, mut removed) = (0, None, Vec::new());
        let mut rest = self.connections.range_mut((from, Bound::Unbounded));
        let mut cost = 0;
        while cost < limits::INITIATORS_PER_ROUND
            && let Some((name, entry)) = rest.next()
        {
            last = Some(name);
            cost += entry.review_cost();
            if cx.config.connection(name).is_none() {
                self.problems.note(name, None);
                removed.push(name.clone());
                continue;
            }
            if std::mem::take(&mut entry.is_hurried) && ike.cancel_futile_initiation(name) {
                entry.restart(now);
            }
            let seen = ike.connection_state(name);
            if entry.names.pending.as_ref().is_some_and(|(_, until)| *until <= now) {
                let silence =
                    Err(LookupFailure::of_resolver("the resolver did not answer in time"));
                end_lookup(&mut cx.out, now, name, entry, silence);
            }
            if let Some(ike) = entry.unannounced.take_if(|_| seen.has_child) {
                log_initiated(&mut cx.out, name.clone(), ike);
            }
            let may_begin = begun < limits::INITIATIONS_PER_ROUND;
            match entry.review(now, &seen, may_begin) {
                Some(Step::Initiate) => {
                    begun += 1;
                    match entry.address() {
                        Some(PeerAddress::Ip(address)) => {
                            entry.duplicates.note_initiation();
                            initiate(cx, ike, now, name, entry, address);
                        }
                        Some(PeerAddress::Name(host)) => {
                            let has_failed = entry.names.failures.contains_key(&host);
                            self.lookups.entry(host.clone()).or_default().insert(name.clone());
                            entry.begin_lookup(now, host.clone());
                            cx.out.push(Output::ResolveName { name: host, has_failed });
                        }
                        None => {}
                    }
                }
                Some(Step::Request(spi, pairs)) => {
                    begun += 1;
                    ike.request_pairs(now, spi, &pairs);
                }
                Some(Step::GiveUp(spi, reason)) => {
                    // An error means that the IKE SA is already closing.
                    drop(ike.delete_ike(now, spi));
                    fail(&mut cx.out, now, name, entry, reason, None);
                }
                None => {}
            }
            resolve_duplicates(ike, now, name, entry);
            self.problems.note(name, Some(entry));
            let next = entry.due().map(|due| due.max(now.plus_ms(limits::INITIATE_PAUSE_MS)));
            due = due.min(next.unwrap_or(due));
        }
        let initiating = begun * limits::INITIATORS_PER_ROUND / limits::INITIATIONS_PER_ROUND;
        cx.budget.spend(usize::max(cost, initiating));
        self.review = rest.next().and(last).map(|last| (last.clone(), due));
        removed.iter().for_each(|name| drop(self.connections.remove(name)));
        if self.review.is_none() && self.outdated_from.is_none() {
            self.due = due;
        }
        self.answer_starts(cx, now);
    }

    /// Passes the result of a DNS lookup of a peer's name to the connections that asked for it,
    /// even if they have stopped waiting.
    pub(crate) fn on_resolved(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        host: &str,
        outcome: &Result<Vec<IpAddr>, LookupFailure>,
    ) {
        for name in self.lookups.remove(host).unwrap_or_default() {
            if let Some(entry) = self.connections.get_mut(&name)
                && let (Some(traffic), Some(known)) =
                    (&cx.config.traffic, cx.config.connection(&name))
            {
                let found = outcome.as_ref().map_err(LookupFailure::clone);
                let usable = found.and_then(|found| {
                    names::usable_addresses(traffic, known, found)
                        .map_err(|reason| LookupFailure { reason, is_answered: true })
                });
                if entry.names.pending.as_ref().is_some_and(|(pending, _)| pending == host) {
                    end_lookup(&mut cx.out, now, &name, entry, usable);
                } else if let Ok(addresses) = usable {
                    entry.use_late_answer(now, host, addresses);
                }
                self.problems.note(&name, Some(entry));
            }
        }
        self.review_soon(now);
    }

    /// Triggers the on-demand connections that match a packet from a target for which no SA exists.
    pub(crate) fn on_trigger_traffic(
        &mut self,
        cx: &Context,
        now: Nanos,
        source: IpAddr,
        destination: IpAddr,
    ) {
        let names = |side: &[TrafficSelector], address: IpAddr| {
            side.iter().any(|one| one.addresses.covers(&AddressRange::only(address)))
        };
        for connection in cx.config.lookups().into_iter().flat_map(|it| it.on_demand()) {
            let takes = names(&connection.inside_ts(), source)
                && cx
                    .config
                    .lookups()
                    .is_some_and(|it| it.tables.owns(&connection.name, destination));
            if takes && let Some(entry) = self.connections.get_mut(&connection.name) {
                entry.note_traffic(now);
            }
        }
        self.review_soon(now);
    }

    /// Handles the establishment of an IKE SA that the gateway initiated.
    pub(crate) fn on_established(
        &mut self,
        out: &mut Outputs,
        engine: &Ike,
        now: Nanos,
        connection: String,
        ike: holdfast_ike::IkeSpi,
    ) {
        let has_child = engine.summary_of(ike).is_some_and(|sa| !sa.children.is_empty());
        if let Some(entry) = self.connections.get_mut(&connection) {
            entry.established(now, has_child);
            entry.unannounced = (!has_child).then_some(ike);
        }
        if has_child {
            log_initiated(out, connection, ike);
        }
        self.review_soon(now);
    }

    /// Handles a new Child SA of a connection, which may be one that the connection lacked.
    pub(crate) fn on_child_installed(&mut self, now: Nanos, connection: &str) {
        if self.connections.get(connection).is_some_and(|entry| !entry.is_up()) {
            self.review_soon(now);
        }
    }

    /// Handles a failed attempt to initiate a connection.
    pub(crate) fn on_failed(
        &mut self,
        out: &mut Outputs,
        now: Nanos,
        connection: String,
        reason: Refusal,
        phase_1: Option<Box<RefusedPeer>>,
    ) {
        let Some(entry) = self.connections.get_mut(&connection) else { return };
        fail(out, now, &connection, entry, reason, phase_1);
        self.review_soon(now);
    }

    /// Handles an unauthenticated refusal of an attempt that continues.
    pub(crate) fn on_unconfirmed(&mut self, now: Nanos, report: Box<RefusedPeer>) {
        let Some(entry) = self.connections.get_mut(&report.connection) else { return };
        entry.refused_unconfirmed(now, report);
        self.review_soon(now);
    }

    /// Handles the peer's refusal of a Child SA, and logs it unless it only repeats the last one.
    pub(crate) fn on_child_refused(
        &mut self,
        out: &mut Outputs,
        now: Nanos,
        name: String,
        selectors: &Selectors,
        reason: Refusal,
        is_redundant: bool,
    ) {
        let entry = self.connections.get_mut(&name);
        if entry.is_none_or(|entry| entry.child_refused(now, selectors, reason, is_redundant)) {
            let list = |side: &[TrafficSelector]| {
                side.iter().map(|one| one.addresses.to_string()).collect::<Vec<_>>().join(", ")
            };
            let pair = format!("{} - {}", list(&selectors.local), list(&selectors.remote));
            let reason = reason.name().replace('_', " ");
            out.event(MemberEvent::ChildNotOpened { connection: name, pair, reason });
        }
        self.review_soon(now);
    }

    /// Handles an operator's request to start a connection. The reply is sent when the connection
    /// is up or has failed.
    pub(crate) fn start_connection(
        &mut self,
        cx: &Context,
        now: Nanos,
        operator: u64,
        name: String,
    ) -> Result<(), Failure> {
        cx.require_owner()?;
        if let Some(connection) =
            cx.config.connection(&name).filter(|_| self.outdated_from.is_some())
        {
            self.update(now, &cx.config, connection);
        }
        let is_busy = self.waiting.len() >= limits::OPERATOR_PENDING_MAX;
        let known = self.connections.get_mut(&name).filter(|_| !is_busy);
        let Some(entry) = known else {
            return Err(self.start_refusal(cx, &name));
        };
        entry.request_start(now);
        self.waiting.push(StartRequest { operator, connection: name, since: now });
        self.due = now;
        Ok(())
    }

    /// Returns the reason why the IKE connection `name` cannot be initiated.
    fn start_refusal(&self, cx: &Context, name: &str) -> Failure {
        let known = cx.config.connection(name);
        if self.connections.contains_key(name) {
            return Failure::temporary("too many connections are already being initiated");
        }
        if known.is_some_and(|known| known.disabled) {
            let message = format!("connection {} is disabled", quoted(&name));
            let operand = holdfast_api::shell_operand(name);
            let next_action = format!("run `holdfast connection enable {operand}`");
            return Failure::of(FailureCode::NotApplicable, &message, &next_action);
        }
        if let Some(shard) = known.and_then(|known| other_shard_of(&cx.config, known)) {
            let message = format!("connection {} belongs to shard {shard}", quoted(&name));
            let next_action = format!("run the command with `--shard {shard}`");
            return Failure::of(FailureCode::NotApplicable, &message, &next_action);
        }
        if known.is_some() {
            let message = format!(
                "connection {} cannot be initiated because it has no peer address",
                quoted(&name)
            );
            return Failure::of(
                FailureCode::NotApplicable,
                &message,
                "set `remote_addresses` in the connection",
            );
        }
        let names = self.connections.keys().map(String::as_str);
        let mut names: Vec<&str> = names.take(limits::INITIATORS_SHOWN).collect();
        names.extend((self.connections.len() > names.len()).then_some("..."));
        let next_action = match names.as_slice() {
            [] => "see `holdfast connection list`; only a connection with `remote_addresses` can be initiated".to_owned(),
            names => format!("these connections can be initiated: {}", names.join(", ")),
        };
        let message = format!("there is no connection {} to start", quoted(&name));
        Failure::of(FailureCode::NotFound, &message, &next_action)
    }

    /// Answers each operator request to initiate a connection once it has succeeded, failed or
    /// timed out.
    fn answer_starts(&mut self, cx: &mut Context, now: Nanos) {
        for waiting in std::mem::take(&mut self.waiting) {
            let StartRequest { operator, connection, .. } = &waiting;
            let Some(entry) = self.connections.get(connection) else {
                cx.out.refuse_failed(
                    *operator,
                    FailureCode::InitiationFailed,
                    "the connection was disabled or removed from the configuration",
                );
                continue;
            };

            let deadline = waiting.deadline(entry);
            if entry.is_requested() && now < deadline {
                self.due = self.due.min(deadline);
                self.waiting.push(waiting);
            } else if entry.is_up() {
                let reply = reply_of(connection, entry);
                cx.out.reply(*operator, OperatorReply::Initiators(vec![reply]));
            } else {
                let reason = waiting.failure(cx, entry);
                let message = format!("could not initiate connection {connection}: {reason}");
                let next_action = match entry.refusal() {
                    Some(Refusal::SourceForbidden) => {
                        "add the peer's address to `allowed_sources`, or correct `remote_addresses`"
                    }
                    _ => {
                        "check the peer's log; docs/peers.md lists the options that must match on both sides"
                    }
                };
                cx.out.refuse(*operator, FailureCode::InitiationFailed, &message, next_action);
            }
        }
    }
}

impl Subscriber for Initiator {
    fn on_config_replaced(&mut self, cx: &mut Context, now: Nanos, _: &NewConfig<'_>) {
        self.follow(now, &cx.config);
    }
}

fn reply_of(name: &str, entry: &ConnectionInitiator) -> InitiatorStatus {
    let (missing, missing_total) = entry.missing();
    InitiatorStatus {
        missing,
        missing_total,
        connection: name.to_owned(),
        start: entry.start,
        state: entry.state(),
        address: entry.address(),
        unresolved: entry.names.last_failed.clone(),
        refusal: entry.refusal(),
        failure: summarize_failure(entry),
    }
}

/// Begins an attempt to initiate a connection to `address`. An address outside `allowed_sources`
/// gets no packet, because IKE would refuse it only after sending it the AUTH payload.
fn initiate(
    cx: &mut Context,
    ike: &mut Ike,
    now: Nanos,
    name: &str,
    entry: &mut ConnectionInitiator,
    address: IpAddr,
) {
    let known = cx.config.connection(name);
    let peer = (address, udp::PORT_IKE).into();
    entry.set_peer(peer);
    let (refusal, reason) = if known.is_some_and(|it| !it.admission.allows_source(address)) {
        (Refusal::SourceForbidden, "the address is not in `allowed_sources`".to_owned())
    } else if let Err(error) = ike.initiate_again(now, name, address, entry.failed_rounds()) {
        (Refusal::SaLimit, error.to_string())
    } else {
        entry.begun(now);
        return;
    };

    let report = RefusedPeer {
        peer,
        phase: NegotiationPhase::Ike,
        identity: None,
        connection: name.to_owned(),
        reason: refusal,
        offered: "not contacted".to_owned(),
        accepted: format!("sent nothing: {reason}"),
    };
    if entry.failed(now, refusal, Some(Box::new(report))) {
        let (connection, address) = (name.to_owned(), address.into());
        cx.out.event(MemberEvent::InitiationFailed { connection, address, reason });
    }
}

/// Records a failed attempt to initiate a connection, and logs it if its reason is new.
fn fail(
    out: &mut Outputs,
    now: Nanos,
    name: &str,
    entry: &mut ConnectionInitiator,
    why: Refusal,
    phase_1: Option<Box<RefusedPeer>>,
) {
    let address = entry.address();
    let is_news = entry.failed(now, why, phase_1);
    if let Some(address) = address.filter(|_| is_news) {
        let (connection, reason) = (name.to_owned(), why.name().replace('_', " "));
        out.event(MemberEvent::InitiationFailed { connection, address, reason });
    }
}

fn log_initiated(out: &mut Outputs, connection: String, ike: holdfast_ike::IkeSpi) {
    out.event(MemberEvent::Initiated { connection, ike: holdfast_cluster::IkeSpi(ike.0) });
}

/// Ends a connection's pending DNS lookup. If the lookup failed for a new reason, logs that reason.
fn end_lookup(
    out: &mut Outputs,
    now: Nanos,
    name: &str,
    entry: &mut ConnectionInitiator,
    outcome: Result<Vec<IpAddr>, LookupFailure>,
) {
    if let Some((host, reason)) = entry.end_lookup(now, outcome) {
        let (address, reason) = (PeerAddress::Name(host), format!("DNS lookup failed: {reason}"));
        out.event(MemberEvent::InitiationFailed { connection: name.to_owned(), address, reason });
    }
}

/// Resolves duplicate IKE SAs after both sides initiated at once. One IKE SA is closed once
/// the peer has shown that it has the other.
fn resolve_duplicates(ike: &mut Ike, now: Nanos, name: &str, entry: &mut ConnectionInitiator) {
    let has_answered = |spi, since| ike.has_answered_since(spi, since);
    match entry.duplicates.review(now, ike.find_duplicate(name), has_answered) {
        Some(Action::CheckLiveness(both)) => {
            for spi in both {
                // An IKE SA that is busy already has a request outstanding.
                drop(ike.check_liveness(now, spi));
            }
        }
        Some(Action::CloseDuplicate(both)) => ike.close_duplicate(now, both),
        Some(Action::Close(spi)) => drop(ike.delete_ike(now, spi)),
        None => {}
    }
}

/// Returns the shard that initiates a connection, unless it is this member's shard. Shard 0
/// initiates a connection that all shards serve, so that the peer gets only one tunnel.
fn other_shard_of(config: &MemberConfig, connection: &Connection) -> Option<u8> {
    let (own, shard) = (config.shard()?, connection.shard.unwrap_or(0));
    (shard != own).then_some(shard)
}
