//! Keeps the log usable for a successor of an earlier release, during a rolling upgrade.
//!
//! Until the cluster uses marks, a successor starts at each SA's committed *horizon*. The workers'
//! gate therefore also waits until the horizons cover a batch of marks, and a switchover writes the
//! marks to the log. An SA that may be a client's gets no numbers in advance, because a client may
//! refuse the rekey that skips them.

use crate::context::Context;
use crate::limits;
use crate::marks::Marks;
use crate::sas::Sas;
use holdfast_cluster::{
    Command, Direction, GrantItem, HorizonKind, Mutation, SettleItem, State, limits::GRANTS_MAX,
    mutated, numbers, small,
};
use holdfast_ipsec::{ReplaySnapshot, Spi};
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Horizons {
    /// The marks of this ownership.
    marks: BTreeMap<Spi, u64>,
    /// The SAs of the batch whose packets wait.
    uncovered: Option<Vec<Spi>>,
    /// The log index of the last grant that was proposed.
    proposed: u64,
}

impl Horizons {
    pub(super) fn forget(&mut self, spi: Spi) {
        self.marks.remove(&spi);
    }
}

/// Returns how far an SA's horizon is kept ahead of its mark.
pub(super) fn lead(kind: HorizonKind) -> u32 {
    if kind == HorizonKind::Far { small(limits::FAR_HORIZON_PACKETS, 8) } else { 0 }
}

impl Sas {
    /// Notes the marks of a batch that waits for its horizons.
    pub(crate) fn cover(&mut self, marks: holdfast_marks::Marks) {
        let known = marks.into_iter().filter(|(sa, _)| self.installed.contains(*sa));
        let uncovered = self.horizons.uncovered.insert(Vec::new());
        for (spi, mark) in known.filter_map(|(sa, mark)| Some((sa.spi()?, mark))) {
            let highest = self.horizons.marks.entry(spi).or_default();
            *highest = mark.max(*highest);
            uncovered.push(spi);
        }
    }

    /// Proposes the horizons that the waiting batch needs, and releases it once they are applied.
    pub(crate) fn advance_horizons(&mut self, cx: &mut Context, marks: &mut Marks, now: Nanos) {
        let (state, horizons) = (cx.replica.state(), &mut self.horizons);
        let is_ready = horizons.proposed <= state.applied() && cx.propose_retry <= now;
        let Some(uncovered) = horizons.uncovered.as_ref().filter(|_| is_ready) else { return };
        let (mut grants, mut is_covered) = (Vec::new(), true);
        for &spi in uncovered.iter().filter(|_| !state.membership().uses_marks()) {
            let child = state.child(spi).filter(|child| !child.is_cut_off());
            let Some((child, &mark)) = child.zip(horizons.marks.get(&spi)) else { continue };
            is_covered &= mark <= child.horizon;
            let ahead = |lead: u32| {
                mark.saturating_add(lead.into()).min(numbers::last_number(child.parameters.esn))
            };
            let lead = lead(child.horizon_kind);
            let mut missing =
                if ahead(lead / 2) > child.horizon { ahead(lead) - child.horizon } else { 0 };
            // A peer that skips numbers may need several grants.
            while missing > 0 && grants.len() < GRANTS_MAX {
                let packets = missing.min(numbers::horizon_grant_max(cx.level()));
                grants.push(GrantItem {
                    spi,
                    direction: Direction::Inbound,
                    packets: packets as u32,
                    bytes: 0,
                });
                missing -= packets;
            }
        }
        if is_covered || mutated(Mutation::HorizonIgnored) {
            horizons.uncovered = None;
            marks.note_covered();
        }
        if !grants.is_empty() {
            match cx
                .replica
                .propose(now, &Command::Grant { owner: cx.replica.owner_claim(), grants })
            {
                Ok(id) => horizons.proposed = id.index,
                Err(_) => self.postpone(cx, now),
            }
        }
    }

    /// Returns the numbers at which the SAs have stopped for a switchover. All outbound numbers count
    /// as used.
    pub(crate) fn final_numbers(&self, state: &State) -> Vec<SettleItem> {
        let items = state.children().map(|child| {
            let spi = child.parameters.inbound_spi;
            let mark = self.horizons.marks.get(&spi).map_or(0, |mark| child.horizon.min(*mark));
            let edge = ReplaySnapshot::at(mark.max(child.edge.right_edge));
            SettleItem { spi, outbound_next: child.outbound_high, edge }
        });
        items.collect()
    }
}
