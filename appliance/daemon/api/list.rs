//! Converts paged list requests, in which each response contains the request for the next page, and
//! commands that select SAs.

use crate::common::clock::UnixTimeConverter;
use holdfast_api as api;
use holdfast_api::{ChangeSas, FlowListRequest, SaListRequest, StoreListRequest};
use holdfast_cluster::IkeSpi;
use holdfast_ike::Refusal;
use holdfast_ipsec::Spi;
use holdfast_member::{
    DialReply, DialState, FlowQuery, OperatorRequest, SaChange, SaQuery, SaSelection,
};
use holdfast_packet::Nanos;

pub(super) fn sa_query(request: &SaListRequest) -> SaQuery {
    SaQuery {
        after_ike: request.after_ike_spi.map(IkeSpi),
        // A reserved SPI sorts before all valid SPIs.
        after_child: request.after_child_spi.and_then(|spi| Spi::new(spi).ok()),
        limit: limit(request.limit),
    }
}

pub(super) fn next_sas(query: SaQuery) -> SaListRequest {
    SaListRequest {
        limit: number(query.limit),
        after_ike_spi: query.after_ike.map(|spi| spi.0),
        after_child_spi: query.after_child.map(Spi::get),
    }
}

pub(super) fn store_query(request: &StoreListRequest) -> SaQuery {
    let StoreListRequest { limit, after_ike_spi, after_child_spi, .. } = *request;
    sa_query(&SaListRequest { limit, after_ike_spi, after_child_spi })
}

pub(super) fn next_records(address: &str, query: SaQuery) -> StoreListRequest {
    let SaListRequest { limit, after_ike_spi, after_child_spi } = next_sas(query);
    StoreListRequest { address: address.to_owned(), limit, after_ike_spi, after_child_spi }
}

pub(super) fn flow_query(request: &FlowListRequest) -> FlowQuery {
    FlowQuery {
        worker: request.worker,
        place: request.place,
        limit: limit(request.limit),
        listed: usize::try_from(request.listed).unwrap_or(usize::MAX),
    }
}

pub(super) fn next_flows(query: FlowQuery) -> FlowListRequest {
    FlowListRequest {
        limit: number(query.limit),
        worker: query.worker,
        place: query.place,
        listed: number(query.listed),
    }
}

/// Converts a request to close or rekey SAs, or returns why it is invalid.
pub(super) fn sa_order(order: ChangeSas) -> Result<OperatorRequest, &'static str> {
    let change = match api::SaChange::try_from(order.change) {
        Ok(api::SaChange::Rekey) => SaChange::Rekey,
        Ok(api::SaChange::Close) => SaChange::Close,
        Err(_) => return Err("holdfastd does not support the requested operation on SAs"),
    };
    let child_spi = order.child_spi.map(Spi::new).transpose();
    let some = |text: String| (!text.is_empty()).then_some(text);
    let selection = SaSelection {
        ike_spi: order.ike_spi,
        child_spi: child_spi
            .map_err(|_| "the given SPI is reserved and cannot belong to a Child SA")?,
        peer: some(order.peer),
        connection: some(order.connection),
    };
    if selection == SaSelection::default() {
        return Err("the request does not select any SAs: specify an SPI, a peer or a connection");
    }
    Ok(OperatorRequest::ChangeSas { change, selection })
}

pub(super) fn changed_sas(change: SaChange, ike_sas: usize, child_sas: usize) -> api::ChangedSas {
    let change = match change {
        SaChange::Close => api::SaChange::Close,
        SaChange::Rekey => api::SaChange::Rekey,
    };
    let (ike_sas, child_sas) = (number(ike_sas), number(child_sas));
    api::ChangedSas { change: change.into(), ike_sas, child_sas }
}

/// Converts the state of a connection that the cluster can initiate to its API form.
pub(super) fn dial(dial: DialReply, calendar: UnixTimeConverter) -> api::Dial {
    let (state, since, next) = match dial.state {
        DialState::Up { since } => ("up", Some(since), None),
        DialState::Dialling { since } => ("dialling", Some(since), None),
        DialState::Down { next } => ("down", None, next),
    };
    let unix_ms = |moment: Option<Nanos>| moment.map_or(0, |moment| calendar.unix_ms(moment));
    api::Dial {
        connection: dial.connection,
        start: dial.start.name().to_owned(),
        state: state.to_owned(),
        address: dial.address.map(|address| address.to_string()).unwrap_or_default(),
        since_unix_ms: unix_ms(since),
        next_attempt_unix_ms: unix_ms(next),
        last_refusal: dial.refusal.map_or("", Refusal::name).to_owned(),
    }
}

/// Converts a requested limit, where 0 means unlimited.
fn limit(wanted: u64) -> usize {
    match wanted {
        0 => usize::MAX,
        some => usize::try_from(some).unwrap_or(usize::MAX),
    }
}

fn number(limit: usize) -> u64 {
    u64::try_from(limit).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_paging_cursors_round_trip_through_the_api() {
        assert_eq!(sa_query(&SaListRequest::default()), SaQuery::ALL);
        assert_eq!(flow_query(&FlowListRequest::default()), FlowQuery::ALL);
        let query = SaQuery {
            after_ike: Some(IkeSpi(u64::MAX)),
            after_child: Spi::new(u32::MAX).ok(),
            limit: 7,
        };
        assert_eq!(sa_query(&next_sas(query)), query);
        assert_eq!(store_query(&next_records("198.51.100.100", query)), query);
        let query = FlowQuery { worker: 3, place: 4_096, limit: usize::MAX, listed: 5 };
        assert_eq!(flow_query(&next_flows(query)), query);
    }

    #[test]
    fn an_sa_command_without_a_selection_is_rejected() {
        let all = ChangeSas { change: api::SaChange::Close.into(), ..ChangeSas::default() };
        assert!(sa_order(all.clone()).is_err());
        let newer = ChangeSas { change: 7, connection: "road".into(), ..ChangeSas::default() };
        assert!(sa_order(newer).is_err());
        let one = ChangeSas { connection: "road".into(), ..all };
        let selection = SaSelection { connection: Some("road".into()), ..SaSelection::default() };
        let expected = OperatorRequest::ChangeSas { change: SaChange::Close, selection };
        assert_eq!(sa_order(one), Ok(expected));
    }
}
