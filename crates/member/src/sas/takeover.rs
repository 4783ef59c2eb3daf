//! Handing the SAs of the records to the workers and to IKE when this member takes over, slice by slice, and taking
//! them back.

use crate::event::MemberEvent;
use crate::io::{Discarded, Output};
use crate::limits;
use crate::member::Member;
use crate::sas::accounts::Accounts;
use crate::sas::carrying::Carrying;
use crate::sas::loading::Loading;
use crate::sas::renewals::{Inherited, Renewals};
use holdfast_cluster::{ChildRecord, Mutation, mutated};
use holdfast_datapath::WorkerCommand;
use holdfast_ike::{IkeError, TakeoverPolicy};
use holdfast_ipsec::{InboundSa, Spi, TrafficSelector};
use holdfast_packet::Nanos;
use std::net::Ipv4Addr;

impl Member {
    /// This member is the owner from now on: its workers get all SAs anew, and keep frames of those that come later.
    /// `seed` spreads the renewals.
    pub(crate) fn take_sas_over(&mut self, now: Nanos, seed: u64) {
        self.discard_sas();
        self.command_all(|| WorkerCommand::Clear);
        self.sas.filling = true;
        self.command_all(|| WorkerCommand::Fill { keep_ms: limits::LOAD_HOLD_MS });
        self.sas.renewals = Renewals::begin(seed);
        self.sas.loading = Loading::everything(self.replica.state(), self.sas.activity.active(now));
        self.sas.carrying = Carrying::takeover(now, self.replica.state());
        self.sas.warming.end();
        self.load_slice(now);
    }

    /// Goes on loading after a takeover.
    pub(crate) fn load(&mut self, now: Nanos) {
        self.load_slice(now);
        self.serve_when_filled();
    }

    /// Lets the workers drop what they have no SA for, once they have all.
    pub(crate) fn serve_when_filled(&mut self) {
        if self.sas.filling && self.sas.loading.has_all_children() {
            self.sas.filling = false;
            self.command_all(|| WorkerCommand::Serve);
        }
    }

    /// A worker keeps a frame for an SA it has not got.
    pub(crate) fn on_missing(&mut self, now: Nanos, worker: u32, spi: Spi) {
        if !self.sas.filling {
            return;
        }
        if self.sas.loading.take(spi) {
            if let Some(child) = self.replica.state().child(spi) {
                self.sas.loading.hurry(child.ike);
            }
            self.load_children(now, &[spi]);
        } else if self.replica.state().child(spi).is_none() {
            self.command(worker, WorkerCommand::NoSuchSa(spi));
        }
    }

    /// Loads the next SAs.
    fn load_slice(&mut self, now: Nanos) {
        if !self.sas.loading.begin_slice(now) {
            return;
        }
        let slice = self.sas.loading.next_children();
        self.load_children(now, &slice);
        let slice = self.sas.loading.next_ike_sas();
        let state = self.replica.state();
        let exported = |behind: bool| {
            slice.iter().filter_map(move |spi| {
                let record = state.ike_sa(*spi).filter(|record| record.behind == behind)?;
                Some((holdfast_ike::IkeSpi(spi.0), record.state.as_bytes()))
            })
        };
        let mut errors = self.ike.restore(now, exported(false));
        errors.extend(self.ike.restore_behind(now, exported(true)));
        let mut unreadable = Vec::new();
        for error in errors {
            let reason = error.to_string();
            if let IkeError::Restore(spi, _) = error {
                unreadable.push((holdfast_cluster::IkeSpi(spi.0), reason.clone()));
            }
            self.event(MemberEvent::IkeUnreadable { reason });
        }
        let state = self.replica.state();
        for ike in &slice {
            // The record of one whose peer is searched for stands as it was, and Child SAs may have ended since.
            let ended = |spi| state.child(spi).is_none();
            self.ike.forget_children(holdfast_ike::IkeSpi(ike.0), ended);
        }
        for child in slice.iter().flat_map(|ike| state.children_of(*ike)) {
            if let Some(old) = state.child(child).and_then(|child| child.replaces) {
                self.ike.note_replacement(child, old);
            }
        }
        self.sas.carrying.ike_established(&slice, unreadable);
    }

    fn load_children(&mut self, now: Nanos, slice: &[Spi]) {
        for spi in slice {
            // It may have been removed meanwhile.
            if let Some(child) = self.replica.state().child(*spi).cloned() {
                self.install(&child);
            }
        }
        self.plan_renewals(now, slice);
        self.sas.carrying.children_established(slice);
    }

    /// Plans the renewal of SAs just loaded. In slices like the loading: a hundred thousand at once
    /// would outlast the lease.
    fn plan_renewals(&mut self, now: Nanos, loaded: &[Spi]) {
        let state = self.replica.state();
        for spi in loaded {
            let Some(child) = state.child(*spi) else { continue };
            // A floor of 0: no earlier owner left anything ambiguous. An edge beyond the floor: the
            // peer has counted past it, and the owner it met there said so when it handed over.
            if child.floor == 0 || child.edge.right_edge > child.floor {
                continue;
            }
            let policy = self.policy(&child.parameters.connection);
            // One that carries nothing is renewed at once, whatever else the policy would wait for.
            let spent = child.is_spent();
            let rekeyed = spent && policy != TakeoverPolicy::Reestablish;
            let inherited = Inherited {
                spi: *spi,
                ike: child.ike,
                policy: if rekeyed { TakeoverPolicy::Renew } else { policy },
                active: spent || self.sas.activity.is_active(now, *spi),
                known_to_peer: spent || state.is_known_to_peer(child),
            };
            self.sas.renewals.inherit(now, inherited);
        }
    }

    /// Has the worker of a Child SA use it with the numbers the records grant.
    pub(crate) fn install(&mut self, child: &ChildRecord) {
        let spi = child.parameters.inbound_spi;
        let worker = spi.worker(self.config.spi_mask());
        let horizon = if mutated(Mutation::HorizonIgnored) { u64::MAX } else { child.horizon };
        self.sas.volumes.begin(child);
        let pairs = self.replica.state().children().len();
        let (mut inbound, mut outbound) = self.sas.warming.take(child, horizon, pairs);
        outbound.set_reserve(child.outbound_reserve);
        if let Some(limits) = self.tables.limits(&child.parameters.connection) {
            inbound.limit(limits);
            outbound.limit(limits);
        }
        if mutated(Mutation::SelectorsIgnored) {
            let mut parameters = (*child.parameters).clone();
            let prefix = TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0);
            parameters.selectors.remote = vec![prefix];
            let resumed = InboundSa::resume(&parameters, child.floor, &child.edge, horizon);
            *inbound = resumed;
        }
        self.command(worker, WorkerCommand::InstallInbound(inbound));
        self.command(worker, WorkerCommand::InstallOutbound { id: spi, sa: outbound });
    }

    /// Forgets what there is one of for each SA.
    fn discard_sas(&mut self) {
        let loading = std::mem::take(&mut self.sas.loading);
        let carrying = std::mem::take(&mut self.sas.carrying);
        let grants = std::mem::take(&mut self.sas.grants);
        let volumes =
            (std::mem::take(&mut self.sas.volumes), std::mem::take(&mut self.sas.hearing));
        self.sas.accounts = Accounts::default();
        let renewals = std::mem::take(&mut self.sas.renewals);
        let all = (self.ike.clear(), loading, carrying, (grants, volumes), renewals);
        self.output(Output::Discard(Discarded::new("a former ownership", all)));
    }

    /// No more SAs come: what waits for them is dropped.
    pub(crate) fn stop_filling(&mut self, now: Nanos) {
        if std::mem::take(&mut self.sas.filling) {
            self.command_all(|| WorkerCommand::Hold { until: now });
        }
    }

    /// This member is the owner no more: its workers forget all SAs, and new pairs are made ready.
    pub(crate) fn give_sas_up(&mut self) {
        self.command_all(|| WorkerCommand::Clear);
        self.sas.removals.clear();
        self.discard_sas();
        self.sas.warming.begin(self.replica.state());
    }
}
