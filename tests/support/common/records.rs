//! Parsed output of `holdfast store list` (the replicated store) and `holdfast sa list`.

use super::TestSetup;
use holdfast_testbed::error::TestbedError;
use serde_json::Value;
use std::collections::BTreeSet;

/// One entry of the replicated store, as `holdfast store list` shows it: an IKE SA, a Child SA, or
/// the relation that links a Child SA to its IKE SA.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Record {
    /// The kind of the replicated SA record: "ike_sa", "child_sa" or "relation".
    pub(crate) kind: String,
    /// The cluster's SPI of the IKE SA that the record describes or belongs to.
    pub(crate) ike_spi: String,
    /// The cluster's SPI of the Child SA, or zeros in the record of an IKE SA.
    pub(crate) child_spi: String,
    /// The name of the configured connection that the replicated SA record belongs to.
    pub(crate) connection: String,
}

/// The replicated SA records, as one cluster member lists them.
#[derive(Debug, Clone)]
pub(crate) struct Store {
    /// The SA records that `holdfast store list` shows.
    pub(crate) records: BTreeSet<Record>,
    /// The cluster nodes that own the replicated SA records, as pairs of node ID and ownership
    /// epoch.
    pub(crate) owners: BTreeSet<(u64, u64)>,
    /// The distinct failover states, such as `ready` or `inherited`, of the replicated SA records.
    pub(crate) readiness: BTreeSet<String>,
    /// The number of replicated SA records that still belong to an earlier owner (active node).
    pub(crate) inherited: u64,
    /// The complete JSON output of `holdfast store list`.
    pub(crate) answer: Value,
}

impl Store {
    /// Returns the replicated SA records of one kind: IKE SAs, Child SAs, or the relations that
    /// link a Child SA to its IKE SA.
    pub(crate) fn of(&self, kind: &str) -> BTreeSet<&Record> {
        self.records.iter().filter(|record| record.kind == kind).collect()
    }

    /// Returns the names of the connections that have an IKE SA.
    pub(crate) fn connections(&self) -> BTreeSet<String> {
        self.of("ike_sa").into_iter().map(|record| record.connection.clone()).collect()
    }
}

/// The parameters of an SA that must be the same after a failover, even if the SA was renegotiated.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SaParameters {
    connection: String,
    peer: String,
    suite: String,
    selectors: String,
}

impl TestSetup {
    /// Returns the replicated SA records that `holdfast store list` shows on the cluster node
    /// `member`.
    pub(crate) fn store(&self, member: u8) -> Result<Store, TestbedError> {
        let answer = self.cluster.run_cli(member, &["store", "list"])?;
        let text = |record: &Value, field: &str| record[field].as_str().unwrap_or("").to_owned();
        let all = answer["records"].as_array().cloned().unwrap_or_default();
        let record = |of: &Value| Record {
            kind: text(of, "kind"),
            ike_spi: text(of, "ike_spi"),
            child_spi: text(of, "inbound_spi"),
            connection: text(of, "connection"),
        };
        let number = |of: &Value, field: &str| of[field].as_u64().unwrap_or(0);
        Ok(Store {
            records: all.iter().map(record).collect(),
            owners: all.iter().map(|r| (number(r, "owner_member"), number(r, "epoch"))).collect(),
            readiness: all.iter().map(|r| text(r, "readiness")).collect(),
            inherited: number(&answer, "inherited"),
            answer,
        })
    }

    /// Returns the active Child SAs of `member` as pairs of IKE SPI and inbound SPI, as in the
    /// records.
    pub(crate) fn running_sas(&self, member: u8) -> BTreeSet<(String, String)> {
        let list = self.cluster.run_cli(member, &["sa", "list"]).expect("SAs");
        let children = list["child_sas"].as_array().cloned().unwrap_or_default();
        let spi = |of: &Value, field: &str| of[field].as_str().unwrap_or("").to_owned();
        children.iter().map(|c| (spi(c, "ike_spi"), spi(c, "inbound_spi"))).collect()
    }

    /// Returns the peers, algorithms and selectors of `member`'s Child SAs, and the authenticated
    /// identities.
    pub(crate) fn sa_parameters(
        &self,
        member: u8,
    ) -> (BTreeSet<SaParameters>, BTreeSet<(String, String)>) {
        let list = self.cluster.run_cli(member, &["sa", "list"]).expect("SAs");
        let text = |of: &Value, field: &str| of[field].as_str().unwrap_or("").to_owned();
        let children = list["child_sas"].as_array().cloned().unwrap_or_default();
        let ike_sas = list["ike_sas"].as_array().cloned().unwrap_or_default();
        let terms = |child: &Value| SaParameters {
            connection: text(child, "connection"),
            peer: text(child, "peer"),
            suite: text(child, "suite"),
            selectors: format!("{} {}", child["local_ts"], child["remote_ts"]),
        };
        let identities = |ike: &Value| (text(ike, "connection"), text(ike, "identity"));
        (children.iter().map(terms).collect(), ike_sas.iter().map(identities).collect())
    }

    /// Waits until all running members have the same replicated SA records and `owner` has taken
    /// all of them over. Call this before making the owner (active node) fail again.
    pub(crate) fn wait_until_current(&mut self, owner: u8) -> Store {
        self.cluster.expect_running().expect("no member has exited unexpectedly");
        self.wait_for("the store to be current", |setup| {
            let running = setup.cluster.running();
            let stores: Result<Vec<Store>, _> =
                running.iter().map(|member| setup.store(*member)).collect();
            let Ok(stores) = stores else { return false };
            let Some(first) = stores.first() else { return false };
            let all_of_owner = stores.iter().all(|store| {
                let of_owner = |(member, _): &(u64, u64)| *member == u64::from(owner);
                store.inherited == 0 && store.owners.iter().all(of_owner)
            });
            let same = stores.iter().all(|store| store.records == first.records);
            let owns = setup.cluster.status(owner).is_ok_and(|s| s.owner() == Some(owner));
            all_of_owner && same && owns
        });
        self.store(owner).expect("a store")
    }
}
