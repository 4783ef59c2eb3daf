//! Implements `holdfast store list`: the replicated SA records as applied on this member, with
//! their owners and states.

use crate::context::Context;
use crate::networks::access::connection_of;
use crate::operator::sa_list::{SaQuery, first};
use crate::operator::{Operations, OperatorReply};
use crate::succession::readiness::TakeoverReadiness;
use holdfast_api::{
    Failure, FailureCode, Ownership, RecordKind, RecordReadiness, Refusal, SaListRequest,
    StoreList, StoreListRequest, StoreRecord,
};
use holdfast_cluster::{HoldKind, IkeSpi, Readiness, RecordOwnership, State};
use holdfast_packet::Side;
use std::net::Ipv4Addr;

impl Operations {
    /// Returns a page of the replicated SA records, IKE SAs first, with the totals.
    pub(super) fn list_records(
        &self,
        cx: &Context,
        takeover: TakeoverReadiness,
        request: &StoreListRequest,
    ) -> Result<OperatorReply, Failure> {
        let common = cx.config.address(Side::Outside);
        // An address that cannot be parsed becomes 0.0.0.0, which matches no common address.
        let address = request.address.parse().unwrap_or(Ipv4Addr::UNSPECIFIED);
        if !request.address.is_empty() && address != common {
            let message = format!(
                "this cluster stores no SAs for the address {address}: SAs are stored under the main common address"
            );
            let next_action = format!("omit --address, or use --address {common}");
            return Err(Failure::of(FailureCode::NotFound, &message, &next_action));
        }
        let (query, state, status) = (query_of(request), cx.replica.state(), cx.replica.status());
        let (ike_sas, more_ike_sas) = first(state.ike_sas_after(query.after_ike), query.page());
        let (children, more_children) =
            first(state.children_after(query.after_child), query.page());
        let last_child = children.last().map(|child| child.parameters.inbound_spi);
        let rest = query.after(ike_sas.last().map(|(spi, _)| *spi), last_child);
        let truncated = more_ike_sas || more_children;
        let mut records = Vec::new();
        for (spi, ike) in ike_sas {
            records.push(record(state, spi, &ike.connection, &ike.ownership));
        }
        // A Child SA is listed twice: the SA itself, and its relation to the IKE SA.
        for child in children {
            let parameters = &child.parameters;
            let relation = StoreRecord {
                kind: RecordKind::Relation.into(),
                inbound_spi: parameters.inbound_spi.get(),
                peer: parameters.remote.to_string(),
                ..record(state, child.ike, connection_of(child, state), &child.ownership)
            };
            let (kind, mode) = (RecordKind::ChildSa.into(), parameters.mode.name().to_owned());
            records.extend([StoreRecord { kind, mode, ..relation.clone() }, relation]);
        }
        let (pending, failed) = state.held_counts();
        let refusal = |(reason, count): (&&str, &u64)| Refusal {
            reason: (*reason).to_owned(),
            count: *count,
            next_action: String::new(),
        };
        let list = StoreList {
            common_address: common.to_string(),
            member: cx.config.id.0,
            applied_index: state.applied(),
            lag_entries: status.commit.saturating_sub(state.applied()),
            follows: status.leader.is_some(),
            owner: state.owner().map(|owner| Ownership {
                member: owner.member.0,
                incarnation: owner.incarnation.0,
                epoch: owner.epoch.0,
                since_unix_ms: 0,
            }),
            ike_sas: state.ike_sas().len() as u64,
            child_sas: state.children().len() as u64,
            inherited: state.inherited() as u64,
            pending: pending as u64,
            failed: failed as u64,
            takeover_ready: takeover.ready,
            takeover_reason: takeover.reason,
            records,
            truncated,
            refused_changes: self.refusals.iter().map(refusal).collect(),
            next: rest.filter(|_| truncated).map(|rest| next_request(common.to_string(), rest)),
        };
        Ok(OperatorReply::StoreList { list: Box::new(list), owner_since: cx.ownership.since() })
    }
}

pub(super) fn query_of(request: &StoreListRequest) -> SaQuery {
    let StoreListRequest { limit, after_ike_spi, after_child_spi, .. } = *request;
    SaQuery::from(&SaListRequest { limit, after_ike_spi, after_child_spi })
}

pub(super) fn next_request(address: String, query: SaQuery) -> StoreListRequest {
    let SaListRequest { limit, after_ike_spi, after_child_spi } = query.into();
    StoreListRequest { address, limit, after_ike_spi, after_child_spi }
}

/// Describes the replicated record of an IKE SA for `holdfast store list`. The description of a
/// Child SA's record has these fields too.
fn record(state: &State, spi: IkeSpi, connection: &str, standing: &RecordOwnership) -> StoreRecord {
    let (readiness, reason, keep_ms) = match state.readiness(standing) {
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
    StoreRecord {
        kind: RecordKind::IkeSa.into(),
        ike_spi: spi.0,
        connection: connection.to_owned(),
        owner_member: standing.owner.member.0,
        owner_incarnation: standing.owner.incarnation.0,
        epoch: standing.owner.epoch.0,
        readiness: readiness.into(),
        reason,
        keep_ms,
        ..StoreRecord::default()
    }
}
