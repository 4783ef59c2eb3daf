//! Closes or rekeys SAs at an operator's request. A request may match thousands of SAs, so they are
//! searched in batches, the count is reported to the operator, and then the exchanges are started
//! in batches.

use crate::context::{Context, Outputs};
use crate::event::MemberEvent;
use crate::limits;
use crate::member::Member;
use crate::operator::Operations;
use crate::sas::renewals::Subject;
use crate::scheduler::{Budget, Walk};
use holdfast_api::{ChangeSas, ChangedSas, Failure, FailureCode, ResponseKind, SaChange};
use holdfast_cluster::IkeSpi;
use holdfast_eap::UserName;
use holdfast_ike::{Ike, IkeSaSummary};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::net::SocketAddr;

/// A filter for SAs. An SA must match every field that is set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct SaSelection {
    /// Either side's SPI of the IKE SA.
    ike_spi: Option<u64>,
    /// The gateway's inbound SPI of the Child SA to close or rekey.
    child_spi: Option<Spi>,
    /// The peer's address, with or without its port, or its identity.
    peer: Option<String>,
    /// The name of the configured IKE connection.
    connection: Option<String>,
}

/// Returns the action (close or rekey) and the SA filter of an operator's request, or the reason
/// why the request is invalid.
fn parse(request: ChangeSas) -> Result<(SaChange, SaSelection), &'static str> {
    let change = SaChange::try_from(request.change)
        .map_err(|_| "holdfastd does not support the requested operation on SAs")?;
    let child_spi = request.child_spi.map(Spi::new).transpose();
    let some = |text: String| (!text.is_empty()).then_some(text);
    let selection = SaSelection {
        ike_spi: request.ike_spi,
        child_spi: child_spi
            .map_err(|_| "the given SPI is reserved and cannot belong to a Child SA")?,
        peer: some(request.peer),
        connection: some(request.connection),
    };
    if selection == SaSelection::default() {
        return Err("the request does not select any SAs: specify an SPI, a peer or a connection");
    }
    Ok((change, selection))
}

/// Returns whether `name`, the value of `--peer`, selects the peer with this address and displayed
/// identity. If the identity [`has_domain`](holdfast_ike::Identity::has_domain), case is ignored and
/// `name` may omit the Windows domain.
#[must_use]
pub fn selects_peer(
    name: &str,
    address: Option<SocketAddr>,
    identity: &str,
    has_domain: bool,
) -> bool {
    address.is_some_and(|it| name.parse() == Ok(it.ip()) || name.parse() == Ok(it))
        || name == identity
        || has_domain && UserName::of(name).selects(&UserName::of(identity), None)
}

impl SaSelection {
    /// Returns the SAs to close or rekey, as `change` says, among an IKE SA and its Child SAs; none
    /// if they do not match the operator's filter.
    fn exchanges(&self, change: SaChange, sa: &IkeSaSummary) -> Vec<Subject> {
        let is_peer = |name: &String| {
            selects_peer(name, Some(sa.peer), &sa.identity.to_string(), sa.identity.has_domain())
        };
        let is_selected = sa.state == "established"
            && self.ike_spi.is_none_or(|spi| [sa.spi.0, sa.spi_i, sa.spi_r].contains(&spi))
            && self.child_spi.is_none_or(|spi| sa.children.contains(&spi))
            && self.connection.as_ref().is_none_or(|name| *name == sa.connection)
            && self.peer.as_ref().is_none_or(is_peer);
        if !is_selected {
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

    /// Returns the peer or connection name of an SA that an operator's close or rekey request did
    /// not match, as a hint in case of a typo.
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

/// An operator's unfinished request to close or rekey SAs.
#[derive(Debug)]
pub(super) struct SaChangeRequest {
    change: SaChange,
    selection: SaSelection,
    /// The ID of the operator's request to close or rekey SAs, while it still waits for the number
    /// of matching SAs.
    operator: Option<u64>,
    /// The IKE SA after which the search for SAs to close or rekey continues.
    after: Option<holdfast_ike::IkeSpi>,
    /// The numbers of IKE SAs and Child SAs that match the operator's request to close or rekey
    /// SAs.
    found: (usize, usize),
    /// Some names of SAs that the operator's filter did not match, as hints in case of a typo.
    others: BTreeSet<String>,
    /// The IKE exchanges that still have to be started to close or rekey the SAs that an operator
    /// selected.
    exchanges: VecDeque<Subject>,
    due: Nanos,
}

impl SaChangeRequest {
    /// Advances a request to close or rekey SAs, and returns false when it is finished.
    /// `is_complete` says whether IKE has loaded all SAs, and `may_begin` whether it may start
    /// exchanges.
    fn advance(
        &mut self,
        cx: &mut Context,
        ike: &mut Ike,
        now: Nanos,
        is_complete: bool,
        may_begin: bool,
    ) -> bool {
        if !cx.is_owner() {
            if let Some(operator) = self.operator {
                cx.out.refuse_failed(
                    operator,
                    FailureCode::Interrupted,
                    "the owner changed before any SA was closed or rekeyed",
                );
            }
            return false;
        }
        if now < self.due || !cx.budget.admit(Walk::SaChanges) {
            return true;
        }
        self.due = now.plus_ms(limits::SWEEP_PAUSE_MS);
        if let Some(operator) = self.operator {
            if !(is_complete && may_begin && self.search(&mut cx.budget, ike)) {
                return true;
            }
            self.operator = None;
            self.answer(&mut cx.out, operator);
        }
        while may_begin
            && !cx.budget.is_spent()
            && let Some(exchange) = self.exchanges.pop_front()
        {
            cx.budget.spend(self.exchange_steps());
            self.begin(ike, now, exchange);
        }
        !self.exchanges.is_empty()
    }

    /// Searches the next batch of IKE SAs for those that an operator asked to close or rekey.
    /// Returns true when the search is complete.
    fn search(&mut self, budget: &mut Budget, ike: &Ike) -> bool {
        for sa in ike.sas_after(self.after) {
            if budget.is_spent() {
                return false;
            }
            budget.spend(1);
            self.after = Some(sa.spi);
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
        true
    }

    fn answer(&self, out: &mut Outputs, operator: u64) {
        if self.exchanges.is_empty() {
            let message = format!("there is no established SA with {}", self.selection);
            let others: Vec<&str> = self.others.iter().map(String::as_str).collect();
            let next_action = match others.as_slice() {
                [] => "run `holdfast sa list` to see the established SAs".to_owned(),
                others => format!(
                    "SAs exist for {}; run `holdfast sa list` to see all SAs",
                    others.join(", ")
                ),
            };
            return out.refuse(operator, FailureCode::NoMatch, &message, &next_action);
        }
        let (ike_sas, child_sas) = (self.found.0 as u64, self.found.1 as u64);
        let changed = ChangedSas { change: self.change.into(), ike_sas, child_sas };
        out.respond(operator, ResponseKind::ChangedSas(changed));
    }

    fn begin(&self, ike: &mut Ike, now: Nanos, exchange: Subject) {
        let begun = match (self.change, exchange) {
            (SaChange::Close, Subject::Child(spi)) => ike.delete_child(now, spi),
            (SaChange::Close, Subject::Ike(IkeSpi(spi))) => {
                ike.disconnect(now, holdfast_ike::IkeSpi(spi), holdfast_ike::EndReason::Operator);
                Ok(())
            }
            (SaChange::Rekey, Subject::Child(spi)) => ike.rekey_child(now, spi),
            (SaChange::Rekey, Subject::Ike(IkeSpi(spi))) => {
                ike.rekey_ike(now, holdfast_ike::IkeSpi(spi))
            }
        };
        // An SA that is already gone, or already being closed or rekeyed, needs no action.
        drop(begun);
    }

    const fn exchange_steps(&self) -> usize {
        match self.change {
            SaChange::Close => limits::CLOSING_STEPS,
            SaChange::Rekey => limits::REKEYING_STEPS,
        }
    }
}

impl Operations {
    pub(crate) fn sa_changes_due(&self) -> Option<Nanos> {
        self.sa_changes.iter().map(|request| request.due).min()
    }

    /// Starts closing or rekeying SAs. `is_ready` says whether the owner holds its lease, and is
    /// not in a switchover.
    pub(super) fn change_sas(
        &mut self,
        cx: &Context,
        now: Nanos,
        operator: u64,
        request: ChangeSas,
        is_ready: bool,
    ) -> Result<(), Failure> {
        let (change, selection) = parse(request).map_err(Failure::invalid)?;
        cx.require_owner()?;
        if !is_ready || self.sa_changes.len() >= limits::SA_COMMANDS_MAX {
            let message = "the owner is busy with a failover, a switchover or other requests to close or rekey SAs";
            let next_action = "try again in a moment; `holdfast status` shows the progress";
            return Err(Failure::of(FailureCode::Busy, message, next_action));
        }
        self.sa_changes.push(SaChangeRequest {
            change,
            selection,
            operator: Some(operator),
            after: None,
            found: (0, 0),
            others: BTreeSet::new(),
            exchanges: VecDeque::new(),
            due: now,
        });
        Ok(())
    }
}

impl Member {
    /// Advances the operators' requests to close or rekey SAs, when they are due.
    pub(crate) fn advance_sa_changes(&mut self, now: Nanos) {
        // The requests share one place in the queue for the budget.
        self.operations.sa_changes.sort_by_key(|request| request.due);
        for mut request in std::mem::take(&mut self.operations.sa_changes) {
            let (is_complete, may_begin) = (self.ike_is_complete(), self.may_begin_exchange(now));
            if request.advance(&mut self.cx, &mut self.ike, now, is_complete, may_begin) {
                self.operations.sa_changes.push(request);
                continue;
            }
            let (ike_sas, child_sas) = request.found;
            if (ike_sas, child_sas) != (0, 0) {
                let (change, left) = (request.change, request.exchanges.len());
                self.cx.out.event(MemberEvent::SasOrdered { change, ike_sas, child_sas, left });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_to_close_or_rekey_sas_is_rejected_without_a_filter() {
        let all = ChangeSas { change: SaChange::Close.into(), ..ChangeSas::default() };
        assert!(parse(all.clone()).is_err());
        let newer = ChangeSas { change: 7, connection: "road".into(), ..ChangeSas::default() };
        assert!(parse(newer).is_err());
        let one = ChangeSas { connection: "road".into(), ..all };
        let selection = SaSelection { connection: Some("road".into()), ..SaSelection::default() };
        let expected = (SaChange::Close, selection);
        assert_eq!(parse(one), Ok(expected));
    }
}
