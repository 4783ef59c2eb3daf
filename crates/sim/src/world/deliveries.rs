//! Checks the state that keeps replays out (invariant 2), so that no replay has to be lucky.
//!
//! * When a request is delivered, a registered majority holds its mark, unless its SA is exempt.
//! * An owner resumes each SA at or above every number that an earlier owner delivers, even later.
//!
//! The peers say which packet carried each request, so the checks do not rely on the workers.

use super::{Node, Violation, World};
use holdfast_cluster::{MemberId, State};
use holdfast_datapath::Resumed;
use holdfast_ipsec::{SaId, Spi};
use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::sync::Arc;

/// A client's address and the number of one of its requests.
pub(super) type RequestId = (Ipv4Addr, u64);

/// An ESP packet from a peer, in the terms of the cluster's inbound SA.
#[derive(Debug, Clone, Copy)]
pub(super) struct Packet {
    pub(super) spi: Spi,
    pub(super) sa: SaId,
    pub(super) sequence: u64,
}

/// The numbers that a new owner has given to its workers, sorted by SPI.
#[derive(Debug, Default)]
pub(crate) struct Resumption {
    pub(super) term: u64,
    pub(super) sas: Arc<Vec<Resumed>>,
}

impl Resumption {
    fn accepts(&self, packet: &Packet) -> bool {
        let at = self.sas.binary_search_by_key(&packet.spi, |sa| sa.id).ok();
        let resumed = at.and_then(|at| self.sas.get(at));
        resumed.is_some_and(|sa| packet.sequence > sa.floor.max(sa.mark))
    }
}

#[derive(Debug, Default)]
pub(super) struct Deliveries {
    pub(super) undelivered: HashMap<RequestId, Packet>,
    highest: BTreeMap<SaId, Packet>,
    latest: Resumption,
    /// Whether a violation was reported. Further ones would crowd out the other checks' reports.
    has_failed: bool,
}

impl World {
    pub(super) fn check_delivery(&mut self, member: MemberId, request: RequestId) {
        let Some(packet) = self.deliveries.undelivered.remove(&request) else { return };
        let highest = self.deliveries.highest.entry(packet.sa).or_insert(packet);
        highest.sequence = highest.sequence.max(packet.sequence);

        let Some(state) = self.node(member).map(|node| node.member().state()) else { return };
        let Packet { spi, sequence, .. } = packet;
        let latest = &self.deliveries.latest;
        let is_deposed = state.owner().is_some_and(|owner| owner.epoch.0 < latest.term);
        if is_deposed {
            if latest.accepts(&packet) {
                let term = latest.term;
                self.report_once(Violation::ResumedTooLow { at: self.now, term, spi, sequence });
            }
        } else if needs_majority(state, spi) && !self.majority_holds(member, state, packet) {
            self.report_once(Violation::MarkNotHeld { at: self.now, member, spi, sequence });
        }
    }

    pub(super) fn check_resumption(&mut self, member: MemberId, resumption: Resumption) {
        // A machine that was paused may finish an outdated takeover. Its deliveries are still checked.
        let term = resumption.term;
        if term < self.deliveries.latest.term && self.checks.has_stale_lease(self.now, member) {
            return;
        }

        let Some(state) = self.node(member).map(|node| node.member().state()) else { return };
        let has_same_key = |packet: &Packet| {
            state.child(packet.spi).is_some_and(|child| SaId::of(&child.parameters) == packet.sa)
        };
        let mut delivered = self.deliveries.highest.values().copied();
        let replayable = delivered.find(|it| resumption.accepts(it) && has_same_key(it));
        if let Some(Packet { spi, sequence, .. }) = replayable {
            self.report_once(Violation::ResumedTooLow { at: self.now, term, spi, sequence });
        }

        self.deliveries.latest = resumption;
    }

    fn majority_holds(&self, owner: MemberId, state: &State, packet: Packet) -> bool {
        let membership = state.membership();
        let Some(configuration) = membership.configuration() else { return false };
        // A joint configuration lasts until the new voters have caught up, and a successor reads both.
        let is_joint = configuration.is_joint();
        let voters = if is_joint { &configuration.outgoing } else { &configuration.voters };

        let holds = |id: MemberId| {
            let Some(registered) = membership.process(id) else { return false };
            let mark = |node: &Node| node.marks.mark_of(registered.process, packet.sa);
            // The table of a member that has left for good is unknown, and no successor reads it.
            self.node(id).and_then(mark).is_none_or(|mark| mark >= packet.sequence)
        };
        let holders = voters.iter().filter(|id| **id == owner || holds(**id));
        holders.count() > voters.len() / 2
    }

    fn report_once(&mut self, violation: Violation) {
        if !std::mem::replace(&mut self.deliveries.has_failed, true) {
            self.checks.report(violation);
        }
    }
}

/// Returns whether a successor would rely on the SA's mark.
fn needs_majority(state: &State, spi: Spi) -> bool {
    state.child(spi).is_some_and(|child| !child.is_exempt)
}
