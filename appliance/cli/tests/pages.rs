//! Tests that paginated responses are shown as one list.

use super::*;
use holdfast_api::{
    FlowList, FlowListRequest, RecordKind, SaListRequest, StoreListRequest, StoreRecord,
};

#[test]
fn sa_list_pages_are_merged_in_text_and_json() {
    let next = SaListRequest { limit: 0, after_ike_spi: Some(3), after_child_spi: Some(4) };
    let pages = || {
        let first = SaList { next: Some(next.clone()), ..samples::sa_list(3) };
        [first, samples::sa_list(2)].map(|page| {
            ResponseKind::SaList(SaList { ike_sas_total: 5, child_sas_total: 5, ..page })
        })
    };
    let (ran, asked) = against_all(pages(), &["sa", "list"]);
    assert_eq!(
        asked,
        [SaListRequest::default(), next.clone()].map(RequestKind::SaList),
        "the second page is asked for as the first one said"
    );
    assert!(ran.out.ends_with("\n5 IKE SAs, 5 Child SAs, 3 ready for failover.\n"));
    let json = against_all(pages(), &["sa", "list", "--json"]).0.json();
    assert_eq!(json["child_sas"].as_array().map(Vec::len), Some(5));
    assert_eq!(keys(&json), ["child_sas", "child_sas_total", "ike_sas", "ike_sas_total"]);
}

#[test]
fn cli_store_list_groups_replicated_records_by_ike_sa_across_pages() {
    let record = |kind: RecordKind, ike_spi, inbound_spi| StoreRecord {
        kind: kind.into(),
        ike_spi,
        inbound_spi,
        ..StoreRecord::default()
    };
    let first = StoreList {
        records: vec![record(RecordKind::IkeSa, 1, 0), record(RecordKind::ChildSa, 2, 9)],
        next: Some(StoreListRequest::default()),
        ..samples::store()
    };
    let second = StoreList {
        records: vec![record(RecordKind::IkeSa, 2, 0), record(RecordKind::ChildSa, 1, 10)],
        ..samples::store()
    };
    let pages = [first, second].map(|page| ResponseKind::StoreList(Box::new(page)));
    let json = against_all(pages, &["store", "list", "--json"]).0.json();
    let order = json["records"].as_array().unwrap().iter().map(|record| {
        (record["ike_spi"].as_str().unwrap().ends_with('2'), record["kind"].as_str().unwrap())
    });
    assert_eq!(
        order.collect::<Vec<_>>(),
        [(false, "ike_sa"), (false, "child_sa"), (true, "ike_sa"), (true, "child_sa")]
    );
}

#[test]
fn cli_prints_no_partial_list_if_fetching_a_later_page_fails() {
    let first =
        FlowList { next: Some(FlowListRequest::default()), truncated: true, ..samples::flows() };
    let refusal = Failure { kind: FailureKind::NotOwner.into(), ..Failure::default() };
    let answers = [ResponseKind::FlowList(first), ResponseKind::Failure(refusal)];
    let ran = against_all(answers, &["flow", "list"]).0;
    assert_eq!((ran.exit, ran.out.as_str()), (Exit::NotOwner, ""));
}

#[test]
fn flow_list_warns_about_an_unresponsive_worker() {
    let silent = FlowList {
        next: Some(FlowListRequest { worker: 2, ..FlowListRequest::default() }),
        silent_workers: vec![1],
        ..samples::flows()
    };
    let last = FlowList { truncated: false, ..samples::flows() };
    let ran = against_all([silent, last].map(ResponseKind::FlowList), &["flow", "list"]).0;
    assert!(ran.stderr.contains("worker 1 did not respond"), "{}", ran.stderr);
    assert!(ran.out.ends_with("\n2 flows shown; more exist.\n"), "{}", ran.out);
}
