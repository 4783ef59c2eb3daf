//! The owner's part of the VPN session log: it counts each session's bytes, and completes the
//! sessions that have ended.
//!
//! ```text
//!   periodic pass over all Child SAs --+--> workers' counters --> increase --> CountSessions
//!   a Child SA is about to be deleted -'
//! ```

use crate::context::Context;
use crate::limits;
use crate::networks::tables::TablesKeeper;
use crate::routing::rules::site_of;
use crate::sas::Sas;
use crate::scheduler::Walk;
use holdfast_cluster::limits::{SESSION_IDENTITY_BYTES_MAX, SESSION_NETWORKS_MAX};
use holdfast_cluster::{
    Command, Mutation, Owner, SessionChange, SessionPeer, SessionStep, SessionTraffic,
    SessionUsage, StateChange, mutated,
};
use holdfast_datapath::{SaInfo, WorkerCommand};
use holdfast_ike::{Ike, IkeSpi, SessionFact};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// The tag in the IDs of the session log's queries to the workers. The lower bits are a counter.
const QUERY_TAG: u64 = 1 << 61;

/// Returns whether the ID of a query to a worker belongs to the VPN session log.
pub(crate) const fn is_session_query(id: u64) -> bool {
    id / QUERY_TAG == 1
}

/// Converts IKE's fact about a VPN session into a change of the replicated state, which gets its
/// time from [`prepare`].
pub(crate) fn to_change(ike: IkeSpi, fact: SessionFact) -> StateChange {
    let step = Some(to_step(fact));
    StateChange::Session(Box::new(SessionChange { ike: ike.0, unix_s: 0, step }))
}

fn to_step(fact: SessionFact) -> SessionStep {
    match fact {
        SessionFact::Peer {
            identity,
            is_unproven,
            authentication,
            has_shared_key,
            connection,
            outer,
            inner,
        } => {
            let (outer, inner) =
                (outer.to_string(), inner.iter().map(|it| it.to_string()).collect());
            let mut peer = SessionPeer {
                identity,
                is_unproven,
                connection,
                outer,
                inner,
                is_truncated: false,
                site: 0,
                authentication: authentication.to_owned(),
                has_shared_key,
            };
            peer.truncate(SESSION_IDENTITY_BYTES_MAX, SESSION_NETWORKS_MAX);
            SessionStep::Peer(peer)
        }
        SessionFact::Rekeyed(new) => SessionStep::Rekeyed(new.0),
        SessionFact::Ended(reason) => SessionStep::Ended(reason.name().to_owned()),
    }
}

/// Gives a peer its site, and a route-based peer its configured networks in place of the any-to-any
/// selectors.
fn as_logged(mut step: SessionStep, cx: &Context) -> SessionStep {
    let SessionStep::Peer(peer) = &mut step else { return step };
    let Some(traffic) = &cx.config.traffic else { return step };
    let Some(connection) = cx.config.connection(&peer.connection) else { return step };
    if connection.is_route_based() {
        let ranges = connection.remote_ranges().take(SESSION_NETWORKS_MAX + 1);
        peer.inner = ranges.map(|(range, _)| range.to_string()).collect();
        peer.truncate(SESSION_IDENTITY_BYTES_MAX, SESSION_NETWORKS_MAX);
    }

    let site = if mutated(Mutation::PortsBelongToTunnel) {
        site_of(connection)
    } else {
        traffic.lookups.sites.of_peer(connection, peer)
    };
    peer.site = site.unwrap_or_default();
    step
}

/// Sets the time and the site of the VPN session changes in a Raft log entry.
pub(crate) fn prepare(changes: &mut [StateChange], cx: &Context, unix_s: u64) {
    for change in changes {
        let StateChange::Session(change) = change else { continue };
        change.unix_s = unix_s;
        change.step = change.step.take().map(|step| as_logged(step, cx));
    }
}

fn session_of(cx: &Context, child: Spi) -> Option<u64> {
    let state = cx.replica.state();
    state.sessions().id_of(state.child(child)?.ike)
}

/// The active node's state for counting the bytes of VPN sessions.
#[derive(Debug, Default)]
pub(crate) struct SessionCounter {
    /// The inbound and outbound byte counters of each Child SA when they were last read.
    read: BTreeMap<Spi, (u64, u64)>,
    /// The VPN session ID of each Child SA whose deletion was proposed. Such an SA carries packets
    /// until it leaves its worker, when the replicated state no longer knows it.
    closing: BTreeMap<Spi, u64>,
    /// The deleted Child SAs, whose counters are forgotten once no worker can report them again.
    deleted: Vec<Spi>,
    /// The traffic that is not yet proposed to the Raft log, by VPN session ID.
    unreported: BTreeMap<u64, SessionTraffic>,
    /// The unanswered queries to the workers, each with its deadline and the VPN session ID of each
    /// Child SA in the query.
    queries: BTreeMap<u64, (Nanos, Vec<u64>)>,
    last_query: u64,
    /// The index of the last Raft log entry with byte counts.
    proposed: u64,
    /// The byte counts in that entry.
    last_proposal: Vec<SessionTraffic>,
    next_step: Nanos,
    /// The start of the next or current pass over all Child SAs, and the last SA that it has read.
    pass: (Nanos, Option<Spi>),
    /// The configuration revision when the last pass over all Child SAs began.
    revision: u64,
    /// Whether the pass compares each VPN session with its IKE SA, because a new configuration can
    /// map a peer to other addresses without any IKE exchange.
    compares_peers: bool,
}

impl SessionCounter {
    /// Notes that a Child SA was deleted, so that its last byte counts can be forgotten.
    pub(super) fn forget(&mut self, spi: Spi) {
        if self.read.contains_key(&spi)
            || self.closing.contains_key(&spi)
            || !self.queries.is_empty()
        {
            self.deleted.push(spi);
        }
    }

    /// Returns when [`Sas::count_sessions`] next has work to do.
    pub(super) fn due(&self, cx: &Context) -> Option<Nanos> {
        let state = cx.replica.state();
        if state.applied() < self.proposed {
            return None;
        }
        // An end record must wait for the last counts of its Child SAs.
        let answers = self.queries.values().next().map(|(deadline, _)| *deadline);
        let is_idle = self.unreported.is_empty() && state.sessions().ended().is_empty();
        let due = answers.unwrap_or(if is_idle { self.pass.0 } else { Nanos::ZERO });
        Some(due.max(self.next_step).max(cx.propose_retry))
    }

    /// Asks the workers for the byte counters of the Child SAs that belong to a VPN session.
    pub(super) fn query(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        children: impl Iterator<Item = Spi>,
    ) {
        let mut by_worker: BTreeMap<u32, Vec<(SaInfo, u64)>> = BTreeMap::new();
        for spi in children {
            if let Some(id) = session_of(cx, spi).or_else(|| self.closing.get(&spi).copied()) {
                for worker in spi.workers(cx.config.worker_layout()) {
                    by_worker.entry(worker).or_default().push((SaInfo::of(spi), id));
                }
            }
        }
        for (worker, all) in by_worker {
            for batch in all.chunks(limits::COUNTED_SAS_MAX) {
                let (sas, ids): (Vec<_>, Vec<_>) = batch.iter().copied().unzip();
                // The clock keeps the IDs apart from those of this member's earlier ownerships.
                self.last_query = self.last_query.saturating_add(1).max(now.0);
                let request_id = QUERY_TAG | (self.last_query % QUERY_TAG);
                self.queries.insert(request_id, (now.plus_ms(limits::SESSION_QUERY_MS), ids));
                cx.out.command(worker, WorkerCommand::CountSas { request_id, sas: sas.into() });
            }
        }
    }

    /// Proposes one batch of byte counts, beginning with the VPN sessions that have ended.
    fn propose(&mut self, cx: &mut Context, now: Nanos, owner: Owner, unix_s: u64) {
        let ended = cx.replica.state().sessions().ended();
        let open = self.unreported.keys().filter(|id| !ended.contains(id));
        let traffic = ended.iter().chain(open).take(limits::SESSIONS_PER_STEP).map(|id| {
            let counted = self.unreported.get(id).copied().unwrap_or_default();
            SessionTraffic { id: *id, is_final: ended.contains(id), ..counted }
        });
        let traffic: Vec<_> = traffic.collect();
        cx.budget.spend(traffic.len());
        let command = Command::CountSessions { owner, unix_s, traffic: traffic.clone() };
        if !traffic.is_empty()
            && let Ok(entry) = cx.replica.propose(now, &command)
        {
            self.proposed = entry.index;
            for SessionTraffic { id, .. } in &traffic {
                self.unreported.remove(id);
            }
            self.last_proposal = traffic;
        }
    }

    /// Reads the byte counters of the next batch of Child SAs. Tunnels that are older than the
    /// session log get their VPN sessions here, and changed prefix maps are noticed.
    fn continue_pass(&mut self, cx: &mut Context, ike: &mut Ike, now: Nanos) {
        let state = cx.replica.state();
        let (mut batch, mut reported) = (Vec::new(), 0);
        for child in state.children_after(self.pass.1).take(limits::SESSIONS_PER_STEP) {
            let spi = child.parameters.inbound_spi;
            batch.push(spi);
            let logged = state.sessions().peer_of(child.ike);
            let is_news = |fact| {
                let step = as_logged(to_step(fact), cx);
                !matches!(step, SessionStep::Peer(it) if Some(&it) == logged)
            };
            if (logged.is_none() || self.compares_peers)
                && state.children_of(child.ike).next() == Some(spi)
            {
                reported += usize::from(ike.report_session(now, IkeSpi(child.ike.0), is_news));
            }
            if reported >= limits::SESSION_REPORTS_PER_STEP {
                break;
            }
        }
        cx.budget.spend(batch.len());
        self.compares_peers &= !batch.is_empty();
        self.pass = match batch.last() {
            Some(last) => (now, Some(*last)),
            None => (now.plus_ms(limits::SESSION_COUNT_INTERVAL_MS), None),
        };
        self.query(cx, now, batch.into_iter());
    }
}

impl Sas {
    /// Returns a VPN session's inbound and outbound bytes, with those that are not committed yet.
    pub(crate) fn session_bytes(&self, cx: &Context, usage: &SessionUsage) -> (u64, u64) {
        let counter = &self.sessions;
        let is_pending = cx.replica.state().applied() < counter.proposed;
        let pending = counter.last_proposal.iter().filter(|it| is_pending && it.id == usage.id);

        let (mut bytes_in, mut bytes_out) = (usage.bytes_in, usage.bytes_out);
        for traffic in pending.chain(counter.unreported.get(&usage.id)) {
            bytes_in = bytes_in.saturating_add(traffic.bytes_in);
            bytes_out = bytes_out.saturating_add(traffic.bytes_out);
        }
        (bytes_in, bytes_out)
    }

    /// Returns the inbound and outbound bytes of a Child SA that [`Self::session_bytes`] includes.
    pub(crate) fn counted_bytes(&self, child: Spi) -> (u64, u64) {
        self.sessions.read.get(&child).copied().unwrap_or_default()
    }

    /// Reads the byte counts of the Child SAs that `changes` are about to delete.
    pub(crate) fn count_deleted(&mut self, cx: &mut Context, now: Nanos, changes: &[StateChange]) {
        let deleted = changes.iter().filter_map(|change| match change {
            StateChange::DeleteChildSa { inbound_spi, .. } => Some(*inbound_spi),
            _ => None,
        });
        self.sessions
            .closing
            .extend(deleted.clone().filter_map(|spi| Some((spi, session_of(cx, spi)?))));
        self.sessions.query(cx, now, deleted);
    }

    /// Adds the increase of a worker's Child SA byte counters to their VPN sessions.
    pub(crate) fn on_session_bytes(&mut self, query: u64, sas: &[SaInfo]) {
        let counter = &mut self.sessions;
        let Some((_, ids)) = counter.queries.remove(&query) else { return };
        for (info, id) in sas.iter().zip(ids) {
            let before = counter.read.get(&info.id).copied().unwrap_or_default();
            // A worker reports zeros for an SA that it does not have.
            let after = (info.inbound_bytes.max(before.0), info.outbound_bytes.max(before.1));
            if after != before {
                counter.read.insert(info.id, after);
                let traffic = counter.unreported.entry(id).or_default();
                traffic.bytes_in = traffic.bytes_in.saturating_add(after.0 - before.0);
                traffic.bytes_out = traffic.bytes_out.saturating_add(after.1 - before.1);
            }
        }
    }

    /// Does the next bounded step of counting and replicating the bytes of VPN sessions, if one is
    /// due. `revision` is the configuration revision in use.
    pub(crate) fn count_sessions(
        &mut self,
        cx: &mut Context,
        ike: &mut Ike,
        tables: &TablesKeeper,
        now: Nanos,
        revision: u64,
    ) {
        let Some(owner) = cx.ownership.owner().filter(|_| self.are_loaded()) else { return };
        let counter = &mut self.sessions;
        if counter.revision != revision && counter.pass.1.is_none() {
            (counter.revision, counter.compares_peers, counter.pass.0) = (revision, true, now);
        }
        if counter.due(cx).is_none_or(|due| now < due) || !cx.budget.admit(Walk::Sessions) {
            return;
        }
        counter.next_step = now.plus_ms(limits::SESSION_STEP_MS);
        // A stalled worker must not hold back the end records.
        counter.queries.clear();
        if self.removals.is_empty() {
            for spi in counter.deleted.extract_if(.., |spi| !tables.is_lingering(*spi)) {
                counter.read.remove(&spi);
                counter.closing.remove(&spi);
            }
        }
        counter.propose(cx, now, owner, ike.unix_s(now));
        if counter.pass.0 <= now {
            counter.continue_pass(cx, ike, now);
        }
    }
}
