//! One end-to-end test for each numbered claim in
//! `docs/contributing/guarantees.md#end-to-end-failover-scenarios`. The tests use real processes:
//! members on separate hosts, targets, a member that is also a target, and strongSwan peers. They
//! capture every link, kill processes and cut links. Needs root; `./scripts/test claims` runs only
//! these tests.
//!
//! Each test checks its claim from outside (captures, `swanctl`, the hosts' tables), or with
//! Holdfast's own tools where only Holdfast has the information. Each test also has negative
//! controls, such as a removed record, an empty store, a stale owner announcement or a one-way
//! partition.
//!
//! The tests of claims 1, 20 and 22 follow a failover through five steps:
//!
//! | step | component of the system | code |
//! |---|---|---|
//! | (a) provide information | the owner's IKE state, committed before it responds | `ike`, `cluster`, `replica` |
//! | (b) detect the failure | the standbys' heartbeats, votes and leases | `replica`, `member::ownership::failure_cause` |
//! | (c) restart, with the information | the new owner continues or re-establishes the SAs | `member::{ownership, sas}` |
//! | (d) route both ways through the backup | announcements to neighbors and targets, the flow table | `member::{networks, targets}`, `datapath` |
//! | (e) process both ways at the backup | ESP on the new owner's workers | `ipsec`, `crypto`, `datapath` |
//!
//! Here, "restart" means a new negotiation based on the stored records, which is the
//! policy `reestablish`. Claims about continuing an SA are tested with the default policy, `renew`.
//!
//! The "store" is the replicated log, of which every member has a copy. Without a majority of
//! copies, no member owns the address (invariant 1), so a test takes down only one copy.

mod claim;
#[path = "../../support/common/mod.rs"]
mod common;
