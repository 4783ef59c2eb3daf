//! Closes or rekeys SAs at an operator's request. A request may match thousands of SAs, so they are
//! searched in batches, the operator is told the count, and then the exchanges are started in
//! batches.

use crate::event::MemberEvent;
use crate::limits;
use crate::member::Member;
use crate::operator::{OperatorReply, RefusedKind};
use crate::sas::renewals::Subject;
use holdfast_cluster::IkeSpi;
use holdfast_ike::{Ike, IkeSaSummary};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::{BTreeSet, VecDeque};
use std::fmt;

/// An action that an operator can request for SAs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaChange {
    /// Delete the SAs on both sides.
    Close,
    /// Replace each SA with one that has new keys.
    Rekey,
}

/// A filter for SAs. An SA must match every field that is set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SaSelection {
    /// Either side's SPI of the IKE SA.
    pub ike_spi: Option<u64>,
    /// Our SPI of the pair of Child SAs.
    pub child_spi: Option<Spi>,
    /// The peer's address, with or without its port, or its identity.
    pub peer: Option<String>,
    /// The connection.
    pub connection: Option<String>,
}

impl SaSelection {
    /// Returns the exchanges needed to apply `change` to the selected parts of an IKE SA and its
    /// Child SAs.
    fn exchanges(&self, change: SaChange, sa: &IkeSaSummary) -> Vec<Subject> {
        let is_peer = |name: &String| {
            name.parse() == Ok(sa.peer.ip())
                || name.parse() == Ok(sa.peer)
                || *name == sa.identity.to_string()
        };
        let is_meant = sa.state == "established"
            && self.ike_spi.is_none_or(|spi| [sa.spi.0, sa.spi_i, sa.spi_r].contains(&spi))
            && self.child_spi.is_none_or(|spi| sa.children.contains(&spi))
            && self.connection.as_ref().is_none_or(|name| *name == sa.connection)
            && self.peer.as_ref().is_none_or(is_peer);
        if !is_meant {
            return Vec::new();
        }
        let ike = Subject::Ike(IkeSpi(sa.spi.0));
        match (self.child_spi, self.ike_spi, change) {
            (Some(spi), ..) => vec![Subject::Child(spi)],
            // Rekeying an IKE SA by SPI affects only that SA. Closing an IKE SA also closes its
            // Child SAs.
            (None, Some(_), _) | (None, None, SaChange::Close) => vec![ike],
            (None, None, SaChange::Rekey) => {
                sa.children.iter().map(|spi| Subject::Child(*spi)).chain([ike]).collect()
            }
        }
    }

    /// Returns the name by which a non-matching SA could have been selected, as a hint for the
    /// operator.
    fn alternative(&self, sa: &IkeSaSummary) -> Option<String> {
        let IkeSaSummary { connection, identity, peer, .. } = sa;
        match (&self.peer, &self.connection) {
            (Some(_), _) => Some(format!("{} ({identity}, {connection})", peer.ip())),
            (None, Some(_)) => Some(connection.clone()),
            (None, None) => None,
        }
    }
}

impl fmt::Display for SaSelection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.ike_spi.map(|spi| format!("IKE SPI {spi:016x}")),
            self.child_spi.map(|spi| format!("inbound SPI {:08x}", spi.get())),
            self.peer.as_ref().map(|peer| format!("peer {peer}")),
            self.connection.as_ref().map(|name| format!("connection {name}")),
        ];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(" and "))
    }
}

/// A close or rekey request in progress.
#[derive(Debug)]
pub(super) struct SaChangeRequest {
    change: SaChange,
    selection: SaSelection,
    /// The operator who is still waiting for the count.
    operator: Option<u64>,
    /// The IKE SA after which the search continues.
    behind: Option<holdfast_ike::IkeSpi>,
    /// The numbers of matching IKE SAs and Child SAs.
    found: (usize, usize),
    /// Some non-matching names, as hints in case of a typo.
    others: BTreeSet<String>,
    /// The exchanges still to start.
    exchanges: VecDeque<Subject>,
    pub(super) due: Nanos,
}

impl SaChangeRequest {
    /// Searches the next batch of IKE SAs. Returns true when the search is complete.
    fn look_on(&mut self, ike: &Ike) -> bool {
        let mut looked_at = 0;
        for sa in ike.sas_after(self.behind).take(limits::SA_LIST_MAX) {
            looked_at += 1;
            self.behind = Some(sa.spi);
            let exchanges = self.selection.exchanges(self.change, &sa);
            if exchanges.is_empty() && self.others.len() < limits::ALTERNATIVES_MAX {
                self.others.extend(self.selection.alternative(&sa));
            }
            for exchange in &exchanges {
                let (ike_sas, child_sas) = match exchange {
                    Subject::Child(_) => (0, 1),
                    Subject::Ike(_) if self.change == SaChange::Close => (1, sa.children.len()),
                    Subject::Ike(_) => (1, 0),
                };
                self.found.0 = self.found.0.saturating_add(ike_sas);
                self.found.1 = self.found.1.saturating_add(child_sas);
            }
            self.exchanges.extend(exchanges);
        }
        looked_at < limits::SA_LIST_MAX
    }

    const fn exchanges_per_round(&self) -> usize {
        match self.change {
            SaChange::Close => limits::CLOSED_PER_ROUND,
            SaChange::Rekey => limits::REKEYED_PER_ROUND,
        }
    }
}

impl Member {
    /// Starts closing or rekeying SAs. A member that is not the owner refers the operator to the
    /// owner.
    pub(crate) fn change_sas(
        &mut self,
        now: Nanos,
        operator: u64,
        change: SaChange,
        selection: SaSelection,
    ) {
        if !self.cx.is_owner() {
            return self.cx.refuse_not_owner(operator);
        }
        let has_room = self.operations.sa_orders.len() < limits::SA_ORDERS_MAX;
        if !has_room || !self.cx.speaks(now) || !self.ike_serves() || !self.ike_is_complete() {
            let message = "the owner is busy with a failover, a switchover or other requests to close or rekey SAs";
            let next_action = "try again in a moment; `holdfast status` shows the progress";
            return self.cx.out.refuse(operator, RefusedKind::Degraded, message, next_action);
        }
        self.operations.sa_orders.push(SaChangeRequest {
            change,
            selection,
            operator: Some(operator),
            behind: None,
            found: (0, 0),
            others: BTreeSet::new(),
            exchanges: VecDeque::new(),
            due: now,
        });
    }

    /// Advances the close and rekey requests that are due.
    pub(crate) fn advance_sa_orders(&mut self, now: Nanos) {
        for mut order in std::mem::take(&mut self.operations.sa_orders) {
            if self.advance_sa_order(now, &mut order) {
                self.operations.sa_orders.push(order);
                continue;
            }
            let (ike_sas, child_sas) = order.found;
            if (ike_sas, child_sas) != (0, 0) {
                let (change, left) = (order.change, order.exchanges.len());
                self.cx.out.event(MemberEvent::SasOrdered { change, ike_sas, child_sas, left });
            }
        }
    }

    /// Advances one request. Returns false when the request is finished.
    fn advance_sa_order(&mut self, now: Nanos, order: &mut SaChangeRequest) -> bool {
        if !self.cx.is_owner() {
            if let Some(operator) = order.operator {
                self.cx.out.refuse_failed(
                    operator,
                    "the owner changed before any SA was closed or rekeyed",
                );
            }
            return false;
        }
        if now < order.due {
            return true;
        }
        order.due = now.plus_ms(limits::SWEEP_PAUSE_MS);
        if let Some(operator) = order.operator {
            if !self.ike_is_complete() || !order.look_on(&self.ike) {
                return true;
            }
            order.operator = None;
            self.answer_sa_order(operator, order);
        }
        for _ in 0..order.exchanges_per_round() {
            if !self.may_begin_exchange(now) {
                break;
            }
            let Some(exchange) = order.exchanges.pop_front() else { break };
            self.begin_ordered(now, order.change, exchange);
        }
        !order.exchanges.is_empty()
    }

    fn answer_sa_order(&mut self, operator: u64, order: &SaChangeRequest) {
        let (ike_sas, child_sas) = order.found;
        if order.exchanges.is_empty() {
            let message = format!("there is no established SA with {}", order.selection);
            let others: Vec<&str> = order.others.iter().map(String::as_str).collect();
            let next_action = match others.as_slice() {
                [] => "run `holdfast sa list` to see the established SAs".to_owned(),
                others => format!(
                    "SAs exist for {}; run `holdfast sa list` to see all SAs",
                    others.join(", ")
                ),
            };
            return self.cx.out.refuse(operator, RefusedKind::Failed, &message, &next_action);
        }
        let change = order.change;
        self.cx.out.reply(operator, OperatorReply::SasChanging { change, ike_sas, child_sas });
    }

    fn begin_ordered(&mut self, now: Nanos, change: SaChange, exchange: Subject) {
        let begun = match (change, exchange) {
            (SaChange::Close, Subject::Child(spi)) => self.ike.delete_child(now, spi),
            (SaChange::Close, Subject::Ike(IkeSpi(spi))) => {
                self.ike.enforce(now, holdfast_ike::IkeSpi(spi), holdfast_ike::Verdict::Ends);
                Ok(())
            }
            (SaChange::Rekey, Subject::Child(spi)) => self.ike.rekey_child(now, spi),
            (SaChange::Rekey, Subject::Ike(IkeSpi(spi))) => {
                self.ike.rekey_ike(now, holdfast_ike::IkeSpi(spi))
            }
        };
        // An SA that is already gone, or already being closed or rekeyed, needs no action.
        drop(begun);
    }
}
