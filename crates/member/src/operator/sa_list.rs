//! Lists SAs page by page, so that a long list does not block the controller.

use crate::limits;
use crate::member::Member;
use crate::operator::{IkeSaReply, OperatorReply, SaListReply, TakeoverReadiness};
use holdfast_cluster::{IkeRecord, IkeSpi};
use holdfast_datapath::{SaInfo, WorkerCommand};
use holdfast_ike::IkeSaSummary;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// A cursor into the SA list. SAs are listed in SPI order, so an SA that exists throughout is
/// listed exactly once, whatever changes between pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaQuery {
    /// The SPI after which to list IKE SAs. That SA need not exist any more.
    pub after_ike: Option<IkeSpi>,
    /// The SPI after which to list Child SAs. That SA need not exist any more.
    pub after_child: Option<Spi>,
    /// The maximum number of SAs of each kind, on all pages together.
    pub limit: usize,
}

impl SaQuery {
    /// The query for all SAs.
    pub const ALL: Self = Self { after_ike: None, after_child: None, limit: usize::MAX };

    /// Returns the maximum number of SAs of each kind on the next page.
    pub(crate) fn page(self) -> usize {
        self.limit.min(limits::SA_LIST_MAX)
    }

    /// Returns the query for the page after one that ended with these SAs.
    pub(crate) fn after(self, ike: Option<IkeSpi>, child: Option<Spi>) -> Option<Self> {
        let rest = Self {
            after_ike: ike.or(self.after_ike),
            after_child: child.or(self.after_child),
            limit: self.limit.saturating_sub(self.page()),
        };
        (rest.limit > 0).then_some(rest)
    }
}

/// Returns the first `count` items, and whether there are more.
pub(crate) fn first<T>(mut all: impl Iterator<Item = T>, count: usize) -> (Vec<T>, bool) {
    let page = all.by_ref().take(count).collect();
    (page, all.next().is_some())
}

/// A page that is waiting for traffic counters from the workers.
#[derive(Debug)]
pub(super) struct Counting {
    /// The operator's request ID, which also identifies the queries to the workers.
    operator: u64,
    /// The number of outstanding answers.
    missing: usize,
    reply: SaListReply,
    pub(super) until: Nanos,
}

impl Member {
    /// Replies with a page of SAs. The owner first waits, up to a timeout, for the workers' traffic
    /// counters.
    pub(crate) fn list_sas(&mut self, now: Nanos, operator: u64, query: SaQuery) {
        let reply = self.sa_list(query);
        let serves =
            self.cx.is_owner() && self.operations.counting.len() < limits::OPERATOR_PENDING_MAX;
        let mut by_worker: BTreeMap<u32, Vec<SaInfo>> = BTreeMap::new();
        for child in reply.child_sas.iter().filter(|_| serves) {
            let spi = child.inbound_spi;
            by_worker
                .entry(spi.worker(self.cx.config.spi_mask()))
                .or_default()
                .push(SaInfo::of(spi));
        }
        let mut missing = 0;
        for (worker, sas) in by_worker {
            for sas in sas.chunks(limits::COUNTED_SAS_MAX) {
                missing += 1;
                let (question, sas) = (operator, sas.into());
                self.cx.out.command(worker, WorkerCommand::CountSas { question, sas });
            }
        }
        if missing == 0 {
            return self.cx.out.reply(operator, OperatorReply::SaList(reply));
        }
        let until = now.plus_ms(limits::FLOW_LIST_PATIENCE_MS);
        self.operations.counting.push(Counting { operator, missing, reply, until });
    }

    /// Adds a worker's traffic counters to a page.
    pub(crate) fn on_counted(&mut self, question: u64, sas: &[SaInfo]) {
        let counting = &mut self.operations.counting;
        // The request may have timed out.
        let Some(at) = counting.iter().position(|asked| asked.operator == question) else { return };
        let Some(page) = counting.get_mut(at) else { return };
        for info in sas {
            let children = &mut page.reply.child_sas;
            let found = children.binary_search_by_key(&info.id, |child| child.inbound_spi);
            if let Some(child) = found.ok().and_then(|at| children.get_mut(at)) {
                child.traffic = Some(*info);
            }
        }
        page.missing = page.missing.saturating_sub(1);
        if page.missing == 0 {
            let Counting { operator, reply, .. } = counting.swap_remove(at);
            self.cx.out.reply(operator, OperatorReply::SaList(reply));
        }
    }

    /// Sends the pages whose workers did not answer in time, without the missing counters.
    pub(crate) fn expire_counting(&mut self, now: Nanos) {
        let asked = std::mem::take(&mut self.operations.counting);
        let (late, going): (Vec<_>, Vec<_>) = asked.into_iter().partition(|one| one.until <= now);
        self.operations.counting = going;
        for Counting { operator, reply, .. } in late {
            self.cx.out.reply(operator, OperatorReply::SaList(reply));
        }
    }

    fn sa_list(&self, query: SaQuery) -> SaListReply {
        let state = self.cx.replica.state();
        let readiness = self.readiness();
        let (ike_sas, more_ike_sas) = first(self.known_ike_sas(query), query.page());
        let children = state.children_after(query.after_child);
        let (children, more_children) = first(children, query.page());
        let last_child = children.last().map(|child| child.parameters.inbound_spi);
        let rest = query.after(ike_sas.last().map(|sa| sa.spi), last_child);
        SaListReply {
            ike_sas,
            child_sas: children.iter().map(|child| self.child_reply(child, &readiness)).collect(),
            ike_sas_total: state.ike_sas().len(),
            child_sas_total: state.children().len(),
            next: rest.filter(|_| more_ike_sas || more_children),
        }
    }

    /// Returns the next page of IKE SAs plus one, from the replicated records and, on the owner,
    /// from the IKE state machine.
    fn known_ike_sas(&self, query: SaQuery) -> impl Iterator<Item = IkeSaReply> {
        let readiness = self.readiness();
        let count = query.page().saturating_add(1);
        let records = self.cx.replica.state().ike_sas_after(query.after_ike).take(count);
        let recorded = records.map(|(spi, record)| (spi, self.recorded(spi, record, &readiness)));
        let mut replies: BTreeMap<IkeSpi, IkeSaReply> = recorded.collect();
        if self.cx.is_owner() {
            let after = query.after_ike.map(|spi| holdfast_ike::IkeSpi(spi.0));
            for sa in self.ike.sas_after(after).take(count) {
                let spi = IkeSpi(sa.spi.0);
                let reply = replies.entry(spi).or_insert_with(|| self.uncommitted(spi, &sa));
                add_running(reply, &sa);
                let refused = self.exchanges.refused_to(sa.peer, &reply.identity);
                reply.refused = refused.unwrap_or_default();
            }
        }
        replies.into_values()
    }

    fn recorded(
        &self,
        spi: IkeSpi,
        record: &IkeRecord,
        readiness: &TakeoverReadiness,
    ) -> IkeSaReply {
        IkeSaReply {
            initiator_spi: None,
            responder_spi: None,
            spi,
            connection: record.connection.to_string(),
            peer: None,
            identity: String::new(),
            state: "replicated".to_owned(),
            takeover: readiness.clone(),
            policy: self.cx.config.policy(&record.connection),
            refused: String::new(),
            lease: self.recorded_lease(spi, &record.connection),
        }
    }

    /// Derives a peer's pool addresses from its Child SAs, for members on which IKE does not run.
    fn recorded_lease(&self, spi: IkeSpi, connection: &str) -> Vec<IpAddr> {
        let state = self.cx.replica.state();
        let connection = self.cx.config.connections().iter().find(|known| known.name == connection);
        if connection.is_none_or(|connection| connection.pool.is_none()) {
            return Vec::new();
        }
        let children = state.children_of(spi).filter_map(|child| state.child(child));
        let remote = children.flat_map(|child| &child.parameters.selectors.remote);
        let hosts = remote.map(|selector| selector.addresses.first());
        hosts.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn uncommitted(&self, spi: IkeSpi, sa: &IkeSaSummary) -> IkeSaReply {
        IkeSaReply {
            initiator_spi: None,
            responder_spi: None,
            spi,
            connection: sa.connection.to_string(),
            peer: None,
            identity: String::new(),
            state: String::new(),
            takeover: TakeoverReadiness { ready: false, reason: "not replicated yet".to_owned() },
            policy: self.cx.config.policy(&sa.connection),
            refused: String::new(),
            lease: Vec::new(),
        }
    }
}

/// Adds the fields that only the running IKE state machine knows.
fn add_running(reply: &mut IkeSaReply, sa: &IkeSaSummary) {
    reply.initiator_spi = Some(sa.spi_i);
    reply.responder_spi = Some(sa.spi_r);
    reply.peer = Some(sa.peer);
    reply.identity = sa.identity.to_string();
    reply.state = sa.state.to_string();
    reply.lease.clone_from(&sa.lease);
}
