//! Lists the replicated SA records as applied on this member, with their owners and states.

use crate::member::Member;
use crate::operator::sa_list::{SaQuery, first};
use crate::operator::{OperatorReply, RefusedKind, RefusedReply, TakeoverReadiness};
use holdfast_cluster::{
    ChildRecord, HoldKind, IkeRecord, IkeSpi, MemberId, Owner, Readiness, Standing,
};
use holdfast_ipsec::{Mode, Spi};
use holdfast_packet::{Nanos, Side};
use std::net::{IpAddr, Ipv4Addr};

/// The answer to [`crate::OperatorRequest::StoreList`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreListReply {
    /// The common address.
    pub common: Ipv4Addr,
    /// The member that answers.
    pub member: MemberId,
    /// The index of the last applied log entry, which the reply reflects.
    pub applied_index: u64,
    /// The last entry known here to be committed.
    pub commit_index: u64,
    /// Whether this member knows a leader, from which it would receive updates.
    pub follows: bool,
    /// The owner of the common address.
    pub owner: Option<Owner>,
    /// The time at which this member learned of the current owner.
    pub owner_since: Option<Nanos>,
    /// How many records of IKE SAs there are.
    pub ike_sas: usize,
    /// How many records of Child SAs there are.
    pub child_sas: usize,
    /// The number of records that the current owner has not adopted yet.
    pub inherited: usize,
    /// The number of records whose SA is being re-established.
    pub pending: usize,
    /// The number of records whose SA could not be restored.
    pub failed: usize,
    /// Whether a successor could adopt the records.
    pub takeover: TakeoverReadiness,
    /// A page of the records, IKE SAs first.
    pub records: Vec<RecordReply>,
    /// Whether there are more.
    pub truncated: bool,
    /// The query for the next page, if there is one and more records are wanted.
    pub next: Option<SaQuery>,
    /// Refused commands by reason, since the start of this member.
    pub refusals: Vec<(&'static str, u64)>,
}

/// One SA record. A Child SA's record includes its link to the IKE SA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordReply {
    /// The record's IKE SA, or the parent of its Child SA.
    pub ike_spi: IkeSpi,
    /// The Child SA, its peer and its mode; `None` in the record of an IKE SA.
    pub child: Option<(Spi, IpAddr, Mode)>,
    /// The connection.
    pub connection: String,
    /// The owner that created or last adopted the record.
    pub owner: Owner,
    /// The record's state.
    pub readiness: RecordReadiness,
    /// The reason why the record is on hold; otherwise empty.
    pub reason: String,
    /// The time for which a record on hold is kept.
    pub keep_ms: u64,
}

/// The state of an SA record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordReadiness {
    /// Created or adopted by the current owner.
    Ready,
    /// Left by an earlier owner and not adopted yet.
    Inherited,
    /// Being re-established.
    Pending,
    /// Could not be restored.
    Failed,
}

impl Member {
    /// Returns a page of the records, with the totals.
    pub(crate) fn store_list(&self, address: Option<Ipv4Addr>, query: SaQuery) -> OperatorReply {
        let common = self.cx.config.address(Side::Outside);
        if let Some(other) = address.filter(|address| *address != common) {
            return OperatorReply::Refused(RefusedReply {
                kind: RefusedKind::Usage,
                message: format!(
                    "this cluster stores no SAs for the address {other}: SAs are stored under the main common address"
                ),
                next_action: format!("omit --address, or use --address {common}"),
            });
        }
        let state = self.cx.replica.state();
        let status = self.cx.replica.status();
        let (ike_sas, more_ike_sas) = first(state.ike_sas_after(query.after_ike), query.page());
        let (children, more_children) =
            first(state.children_after(query.after_child), query.page());
        let last_child = children.last().map(|child| child.parameters.inbound_spi);
        let rest = query.after(ike_sas.last().map(|(spi, _)| *spi), last_child);
        let truncated = more_ike_sas || more_children;
        let (pending, failed) = state.held_counts();
        let ike_sas = ike_sas.into_iter().map(|(spi, ike)| self.ike_record(spi, ike));
        let records = ike_sas.chain(children.into_iter().map(|child| self.child_record(child)));
        OperatorReply::StoreList(Box::new(StoreListReply {
            common,
            member: self.cx.config.id,
            applied_index: state.applied(),
            commit_index: status.commit,
            follows: status.leader.is_some(),
            owner: state.owner(),
            owner_since: self.cx.ownership.since(),
            ike_sas: state.ike_sas().len(),
            child_sas: state.children().len(),
            inherited: state.inherited(),
            pending,
            failed,
            takeover: self.readiness(),
            records: records.collect(),
            truncated,
            next: rest.filter(|_| truncated),
            refusals: self.operations.refusals(),
        }))
    }

    fn ike_record(&self, spi: IkeSpi, ike: &IkeRecord) -> RecordReply {
        self.record(spi, None, &ike.connection, &ike.standing)
    }

    fn child_record(&self, child: &ChildRecord) -> RecordReply {
        let parameters = &child.parameters;
        let named = Some((parameters.inbound_spi, parameters.remote, parameters.mode));
        self.record(child.ike, named, &parameters.connection, &child.standing)
    }

    fn record(
        &self,
        ike_spi: IkeSpi,
        child: Option<(Spi, IpAddr, Mode)>,
        connection: &str,
        standing: &Standing,
    ) -> RecordReply {
        let (readiness, reason, keep_ms) = match self.cx.replica.state().readiness(standing) {
            Readiness::Ready => (RecordReadiness::Ready, String::new(), 0),
            Readiness::Inherited => (RecordReadiness::Inherited, String::new(), 0),
            Readiness::Held(hold) => {
                let readiness = match hold.kind {
                    HoldKind::Pending => RecordReadiness::Pending,
                    HoldKind::Failed => RecordReadiness::Failed,
                };
                (readiness, hold.reason.clone(), hold.keep_ms)
            }
        };
        RecordReply {
            ike_spi,
            child,
            connection: connection.to_owned(),
            owner: standing.owner,
            readiness,
            reason,
            keep_ms,
        }
    }
}
