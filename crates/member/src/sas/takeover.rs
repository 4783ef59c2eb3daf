//! Continues the recorded SAs when this member takes over, and stops when it loses the ownership.

use crate::census::session_of;
use crate::context::{Context, Outputs};
use crate::event::MemberEvent;
use crate::io::{Discarded, Output};
use crate::limits;
use crate::networks::access::connection_of;
use crate::networks::tables::TablesKeeper;
use crate::sas::Sas;
use crate::sas::accounting::Accounts;
use crate::sas::adoption::Adoption;
use crate::sas::loading::Loading;
use crate::sas::renewals::{Inherited, Renewals};
use crate::sas::resumption::Resumption;
use crate::scheduler::Walk;
use holdfast_cluster::IkeSpi;
use holdfast_datapath::WorkerCommand;
use holdfast_ike::{Ike, IkeError, TakeoverPolicy};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::sync::Arc;

impl Sas {
    /// Begins this member's ownership. `seed` provides the jitter of rekeys after a failover.
    pub(crate) fn begin_takeover(
        &mut self,
        cx: &mut Context,
        engine: &mut Ike,
        now: Nanos,
        seed: u64,
        is_planned: bool,
    ) {
        self.discard_sas(engine, &mut cx.out);
        self.is_planned = is_planned;
        self.renewals = Renewals::begin(seed);
        let records = cx.replica.state().children().len() + cx.replica.state().ike_sas().len();
        self.loading = Loading::new(now, records, cx.config.workers());
        // The first packets must not wait for a batch of the loading.
        cx.budget.fill_turn(cx.replica.state().children().len());
        self.adoption = Adoption::takeover(now, cx.replica.state());
    }

    /// Gives the workers the sequence numbers of all SAs.
    pub(crate) fn resume(&mut self, cx: &mut Context, resumption: Resumption) {
        (self.ambiguous, self.volumes) = (resumption.ambiguous, resumption.volumes);
        let (term, sas) = (cx.replica.term(), Arc::new(resumption.sas));
        cx.out.command_all(|| WorkerCommand::Resume { term, sas: Arc::clone(&sas) });
    }

    /// Notes that a worker has given all of its SAs those numbers.
    pub(crate) fn on_resumed(&mut self, now: Nanos, worker: u32) {
        self.loading.on_resumed(now, worker);
    }

    /// Begins the loading without waiting for the workers, because a tunnel needs a rekey now.
    pub(crate) fn hasten_loading(&mut self, now: Nanos) {
        self.loading.stop_waiting(now);
    }

    /// Speeds up the rest of the loading, because a withdrawal waits for it.
    pub(crate) fn note_waiting_withdrawal(&mut self, now: Nanos) {
        self.loading.note_waiting_withdrawal(now);
    }

    /// Reviews a Child SA ahead of its turn, because its worker has reported a packet. All SAs may
    /// report at once, so its IKE SA waits for the next slice.
    pub(crate) fn load_now(
        &mut self,
        cx: &mut Context,
        tables: &TablesKeeper,
        now: Nanos,
        spi: Spi,
    ) {
        self.loading.list(cx.replica.state());
        if self.loading.take(spi) {
            self.load_children(cx, tables, now, &[spi]);
        }
        if let Some(child) = cx.replica.state().child(spi) {
            self.loading.hurry(child.ike);
        }
    }

    /// Loads the next batch of SAs after a failover.
    pub(crate) fn load(
        &mut self,
        cx: &mut Context,
        engine: &mut Ike,
        tables: &TablesKeeper,
        now: Nanos,
    ) {
        if !(self.loading.wants_slice(now)
            && cx.budget.admit(Walk::Loading)
            && self.loading.begin_slice(now))
        {
            return;
        }
        self.loading.list(cx.replica.state());
        let slice = self.loading.next_children();
        cx.budget.spend(slice.len());
        self.load_children(cx, tables, now, &slice);
        let slice = self.loading.next_ike_sas();
        cx.budget.spend(slice.len() * limits::LOAD_IKE_SA_STEPS);
        self.restore_ike_sas(cx, engine, tables, now, &slice);
    }

    /// Restores an IKE SA and reviews its Child SAs ahead of their turn. Anyone can send a message
    /// that asks for this, but each SA is restored only once.
    pub(crate) fn restore_now(
        &mut self,
        cx: &mut Context,
        engine: &mut Ike,
        tables: &TablesKeeper,
        now: Nanos,
        ike: IkeSpi,
    ) {
        self.loading.list(cx.replica.state());
        if !self.loading.take_ike_sa(ike) {
            return;
        }

        let children = cx.replica.state().children_of(ike);
        let unreviewed: Vec<Spi> = children.filter(|spi| self.loading.take(*spi)).collect();
        self.load_children(cx, tables, now, &unreviewed);

        self.restore_ike_sas(cx, engine, tables, now, &[ike]);
    }

    fn restore_ike_sas(
        &mut self,
        cx: &mut Context,
        engine: &mut Ike,
        tables: &TablesKeeper,
        now: Nanos,
        slice: &[IkeSpi],
    ) {
        let state = cx.replica.state();
        let exported = |behind: bool| {
            slice.iter().filter_map(move |spi| {
                let record = state.ike_sa(*spi).filter(|record| record.may_be_stale == behind)?;
                Some((holdfast_ike::IkeSpi(spi.0), record.state.as_bytes()))
            })
        };
        let mut errors = engine.restore(now, exported(false));
        errors.extend(engine.restore_stale(now, exported(true)));
        let mut unreadable = Vec::new();
        for error in errors {
            let reason = error.to_string();
            if let IkeError::Restore(spi, _) = error {
                unreadable.push((IkeSpi(spi.0), reason.clone()));
            }
            cx.out.event(MemberEvent::IkeUnreadable { reason });
        }
        let state = cx.replica.state();
        for ike in slice {
            // While a peer is being searched for, its IKE SA's record is not updated, so it may
            // list Child SAs that have ended.
            let ended = |spi| state.child(spi).is_none();
            engine.forget_children(holdfast_ike::IkeSpi(ike.0), ended);

            if let Some(session) = session_of(state, *ike) {
                engine.note_login(now, holdfast_ike::IkeSpi(ike.0), session.usage.start_s);
            }
        }
        for child in slice.iter().flat_map(|ike| state.children_of(*ike)) {
            if let Some(old) = state.child(child).and_then(|child| child.replaces) {
                engine.note_replacement(child, old);
            }
        }
        self.adoption.ike_established(slice, unreadable);

        // The next message may end a simultaneous rekey, which needs both IKE SAs.
        for ike in slice {
            if let Some(rival) = engine.rival_of(holdfast_ike::IkeSpi(ike.0)) {
                self.restore_now(cx, engine, tables, now, IkeSpi(rival.0));
            }
        }
    }

    fn load_children(
        &mut self,
        cx: &mut Context,
        tables: &TablesKeeper,
        now: Nanos,
        slice: &[Spi],
    ) {
        // The configuration may have changed since the SAs were installed.
        self.follow_limits(cx, tables, slice);
        self.plan_renewals(cx, now, slice);
        self.adoption.children_established(slice);
    }

    /// Schedules the post-failover rekeys of the SAs that were just loaded. This is done in batches
    /// because scheduling 100,000 at once would take longer than the lease.
    fn plan_renewals(&mut self, cx: &Context, now: Nanos, loaded: &[Spi]) {
        let state = cx.replica.state();
        for &spi in loaded {
            let Some(child) = state.child(spi) else { continue };
            let is_ambiguous = self.ambiguous.remove(&spi);

            let is_stuck = is_ambiguous && child.has_wide_ambiguous_zone();
            let policy = match cx.config.takeover_policy(connection_of(child, state)) {
                TakeoverPolicy::Reestablish if is_ambiguous || !self.is_planned => {
                    TakeoverPolicy::Reestablish
                }
                _ if !is_ambiguous => continue,

                _ => TakeoverPolicy::Renew,
            };
            let known_to_peer = child.has_retired_keys() || state.is_known_to_peer(child);
            self.renewals.inherit(
                now,
                Inherited { spi, ike: child.ike, policy, active: is_stuck, known_to_peer },
            );
            if !is_ambiguous {
                self.renewals.passed_ambiguous_zone(spi);
            }
        }
    }

    /// Discards all state that this member keeps locally for individual SAs.
    fn discard_sas(&mut self, engine: &mut Ike, out: &mut Outputs) {
        let loading = std::mem::take(&mut self.loading);
        let adoption = std::mem::take(&mut self.adoption);
        let grants = std::mem::take(&mut self.grants);
        let volumes = (std::mem::take(&mut self.volumes), std::mem::take(&mut self.inbound_counts));
        self.accounts = Accounts::default();
        self.unknown_spis.forget_notifications();
        (self.exemptions, self.ambiguous) = Default::default();
        let renewals = std::mem::take(&mut self.renewals);
        let sessions = std::mem::take(&mut self.sessions);
        let all = (engine.clear(), loading, adoption, (grants, volumes), renewals, sessions);
        out.push(Output::Discard(Discarded::new("a former ownership", all)));
    }

    /// Makes the workers' SAs dormant, because this member is no longer the owner.
    pub(crate) fn end_ownership(&mut self, cx: &mut Context, engine: &mut Ike, now: Nanos) {
        self.accounts.conclude_all(cx, engine, now);
        self.installed.end_ownership(cx);
        self.removals.clear();
        self.discard_sas(engine, &mut cx.out);
    }

    /// Forgets the marks of a term that has ended.
    pub(crate) fn end_claim(&mut self) {
        self.resumption = None;
    }
}
