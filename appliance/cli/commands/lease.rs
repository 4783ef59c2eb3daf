//! `holdfast lease list`: lists the leased pool addresses and their peers.

use crate::cli::answer::{Answer, Fault};
use crate::cli::lists::View;
use crate::cli::render::{self, Width};
use crate::cli::request::{call, misunderstood};
use holdfast_api::{RequestKind, ResponseKind, SaList, SaListRequest};
use serde_json::json;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

/// A leased address and the peer that holds it.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub(in crate::cli) struct LeaseRow {
    pub(in crate::cli) address: String,
    pub(in crate::cli) identity: String,
    pub(in crate::cli) peer: String,
    pub(in crate::cli) connection: String,
}

pub(in crate::cli) fn list(socket: &Path, view: &View, width: Width) -> Result<Answer, Fault> {
    let sas = call(socket, RequestKind::SaList(SaListRequest::default()))?;
    let ResponseKind::SaList(sas) = sas else { return Err(misunderstood()) };
    let mut rows = rows(&sas);
    let picked = view.pick_rows(&mut rows, "address lease");
    let answer = Answer::new(render::leases(&rows, width), &json!({ "leases": rows }))?;
    Ok(picked.complete(answer))
}

/// Returns one row per address. While an IKE SA is being replaced, both the old and the new SA hold
/// the address.
fn rows(sas: &SaList) -> Vec<LeaseRow> {
    let leased = sas.ike_sas.iter().flat_map(|sa| {
        sa.lease.iter().map(move |address| {
            let row = LeaseRow {
                address: address.clone(),
                identity: sa.identity.clone(),
                peer: sa.peer.clone(),
                connection: sa.connection.clone(),
            };
            // Sort numerically. As strings, 10.9.0.10 would come before 10.9.0.2.
            ((address.parse::<IpAddr>().ok(), address.clone()), row)
        })
    });
    leased.collect::<BTreeMap<_, _>>().into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::IkeSa;

    #[test]
    fn leases_are_deduplicated_and_sorted_numerically() {
        let with = |address: &str| IkeSa { lease: vec![address.to_owned()], ..IkeSa::default() };
        let ike_sas = ["10.9.0.10", "10.9.0.2", "10.9.0.10"].map(with).to_vec();
        let list = SaList { ike_sas, ..SaList::default() };
        let addresses: Vec<String> = rows(&list).into_iter().map(|row| row.address).collect();
        assert_eq!(addresses, ["10.9.0.2", "10.9.0.10"]);
    }
}
