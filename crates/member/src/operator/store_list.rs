//! The common store as this member has it applied: which records, under whom, how they stand.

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
    /// The last entry applied here: what the answer contains.
    pub applied_index: u64,
    /// The last entry known here to be committed.
    pub commit_index: u64,
    /// Whether a leader is known, from whom news would come.
    pub follows: bool,
    /// Who owns the common address.
    pub owner: Option<Owner>,
    /// When this member learnt of that ownership.
    pub owner_since: Option<Nanos>,
    /// How many records of IKE SAs there are.
    pub ike_sas: usize,
    /// How many records of Child SAs there are.
    pub child_sas: usize,
    /// Records under an earlier owner.
    pub inherited: usize,
    /// Records whose SA is being re-established.
    pub pending: usize,
    /// Records whose SA could not be carried on.
    pub failed: usize,
    /// Whether a successor could carry on.
    pub takeover: TakeoverReadiness,
    /// A page of the records, those of IKE SAs first.
    pub records: Vec<RecordReply>,
    /// Whether there are more.
    pub truncated: bool,
    /// What to ask for the next page, when there is one and more are wanted.
    pub next: Option<SaQuery>,
    /// Refused commands by reason, since the start of this member.
    pub refusals: Vec<(&'static str, u64)>,
}

/// One record. A Child SA's stands for its relation to the IKE SA too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordReply {
    /// The IKE SA it is of or belongs to.
    pub ike_spi: IkeSpi,
    /// The Child SA, its peer and its mode; `None` in the record of an IKE SA.
    pub child: Option<(Spi, IpAddr, Mode)>,
    /// The connection.
    pub connection: String,
    /// Under whom it stands.
    pub owner: Owner,
    /// How it stands.
    pub readiness: RecordReadiness,
    /// Why it is held; else empty.
    pub reason: String,
    /// How long it is held.
    pub keep_ms: u64,
}

/// How a record stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordReadiness {
    /// Recorded or carried on by the present owner.
    Ready,
    /// Of an earlier owner, not carried on yet.
    Inherited,
    /// Being re-established.
    Pending,
    /// Could not be carried on.
    Failed,
}

impl Member {
    /// A page of the records, and counts of all.
    pub(crate) fn store_list(&self, address: Option<Ipv4Addr>, query: SaQuery) -> OperatorReply {
        let common = self.address(Side::Outside);
        if let Some(other) = address.filter(|address| *address != common) {
            return OperatorReply::Refused(RefusedReply {
                kind: RefusedKind::Usage,
                message: format!(
                    "this cluster stores no SAs for the address {other}: SAs are stored under the main common address"
                ),
                next_action: format!("omit --address, or use --address {common}"),
            });
        }
        let state = self.replica.state();
        let status = self.replica.status();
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
            member: self.config.id,
            applied_index: state.applied(),
            commit_index: status.commit,
            follows: status.leader.is_some(),
            owner: state.owner(),
            owner_since: self.ownership.since(),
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
        let (readiness, reason, keep_ms) = match self.replica.state().readiness(standing) {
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
