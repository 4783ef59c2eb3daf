//! Address conflicts: the choice between two MAC addresses that answer ARP or neighbour discovery
//! for one neighbour.
//!
//! The MAC address in use keeps the traffic for as long as it answers. Another MAC address, the
//! rival, makes the member probe at once. If only the rival answers, the neighbour has moved. If
//! both keep answering, there is a conflict.
//!
//! A rival also takes over while the real host reboots. The displaced MAC address therefore gets
//! the traffic back as soon as it answers again, unless the rival has shown that the IP address is
//! configured on it, which an ARP proxy never does.

use crate::context::Context;
use crate::event::MemberEvent;
use crate::limits;
use crate::networks::Networks;
use holdfast_api::Problem;
use holdfast_packet::{MacAddr, Nanos, Side};
use std::fmt;
use std::net::IpAddr;

/// The kind of message that mapped an IP address to a MAC address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// An ARP or neighbour discovery reply, which a proxy may send for another host.
    Reply,
    /// An ARP or neighbour discovery request or an announcement, which only a host that has the
    /// address sends.
    Claim,
    /// The active member's neighbour cache, as reported to a standby.
    OwnerReport,
}

impl Evidence {
    pub(super) const fn of_packet(is_claim: bool) -> Self {
        if is_claim { Self::Claim } else { Self::Reply }
    }
}

/// The progress of a second MAC address for a neighbour (a rival) towards an address conflict. It
/// takes three steps, because the last reply of a host that has just moved can arrive after the
/// first packet from its new MAC address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// A second MAC address has appeared for a neighbour's IP address, and the MAC address that
    /// gets the neighbour's traffic has not answered since.
    Unanswered,
    /// The MAC address in use has answered since a second MAC address appeared for the neighbour.
    Answered,
    /// A neighbour's second MAC address was heard again after the one in use answered, so two live
    /// hosts claim its IP address.
    Conflict,
}

#[derive(Debug, Clone, Copy)]
struct Rival {
    mac: MacAddr,
    heard: Nanos,
    stage: Stage,
    has_claimed: bool,
}

/// The MAC address that was in use before the present one.
#[derive(Debug, Clone, Copy)]
struct Displaced {
    mac: MacAddr,
    /// The time before which the neighbour's previous MAC address gets the traffic back if it
    /// answers.
    until: Nanos,
    /// Whether the neighbour's previous MAC address and its replacement both answered for the IP
    /// address, which is an address conflict.
    was_in_conflict: bool,
}

/// The MAC addresses other than the one in use that were heard for a neighbour's IP address.
#[derive(Debug, Clone, Default)]
pub(super) struct ConflictState {
    other_host: Option<Rival>,
    displaced: Option<Displaced>,
    /// A second MAC address for the neighbour (a rival) triggers no probe before this time. Rivals
    /// answer probes too, so probing would otherwise never end.
    next_probe: Nanos,
}

impl ConflictState {
    fn other_host(&self, now: Nanos) -> Option<Rival> {
        self.other_host.filter(|rival| now.ms_since(rival.heard) < limits::CONFLICT_MS)
    }

    /// Returns whether a second MAC address for the neighbour has appeared and the MAC address in
    /// use has not answered since.
    pub(super) fn is_open(&self, now: Nanos) -> bool {
        self.other_host(now).is_some_and(|rival| rival.stage == Stage::Unanswered)
    }

    /// Returns whether `mac` is a neighbour's previous MAC address, and was replaced so recently
    /// that it gets the neighbour's traffic back.
    fn returns_to(&self, now: Nanos, mac: MacAddr) -> bool {
        self.displaced.is_some_and(|displaced| displaced.mac == mac && now < displaced.until)
    }

    /// Returns whether a neighbour's MAC address in use may be an ARP proxy: it won an address
    /// conflict only because the other host stopped answering, and has never claimed the IP
    /// address.
    fn may_be_proxy(&self) -> bool {
        self.displaced.is_some_and(|displaced| displaced.was_in_conflict)
    }

    /// Returns whether a neighbour's traffic moves to the MAC address `mac` although the MAC
    /// address in use still answers.
    pub(super) fn yields_to(&self, now: Nanos, mac: MacAddr, evidence: Evidence) -> bool {
        match evidence {
            Evidence::OwnerReport => true,
            // The real host may come back with another MAC address.
            Evidence::Claim => self.returns_to(now, mac) || self.may_be_proxy(),
            Evidence::Reply => self.returns_to(now, mac),
        }
    }

    /// Records that a neighbour answered from the MAC address that is in use for it.
    pub(super) fn defend(&mut self, now: Nanos, evidence: Evidence) {
        if let Some(rival) = &mut self.other_host
            && rival.stage == Stage::Unanswered
            && evidence != Evidence::OwnerReport
        {
            rival.stage = Stage::Answered;
        }
        if let Some(displaced) = self.displaced.as_mut().filter(|_| evidence == Evidence::Claim) {
            // The displaced host may only have been slow to answer.
            displaced.until = displaced.until.min(now.plus_ms(limits::NEXT_HOP_CHECK_MS));
            displaced.was_in_conflict = false;
        }
    }

    /// Records that a second MAC address was heard for a neighbour's IP address. Returns whether
    /// this starts an IP address conflict, and whether to probe the neighbour now.
    pub(super) fn challenge(
        &mut self,
        now: Nanos,
        mac: MacAddr,
        evidence: Evidence,
    ) -> (bool, bool) {
        let (before, is_claim) = (self.other_host(now), evidence == Evidence::Claim);
        let was = before.map(|rival| rival.stage);
        let stage = match was {
            None | Some(Stage::Unanswered) => Stage::Unanswered,
            Some(Stage::Answered | Stage::Conflict) => Stage::Conflict,
        };
        let has_claimed =
            is_claim || before.is_some_and(|rival| rival.mac == mac && rival.has_claimed);
        self.other_host = Some(Rival { mac, heard: now, stage, has_claimed });
        let probes = (is_claim || before.is_none()) && now >= self.next_probe;
        if probes {
            self.next_probe = now.plus_ms(limits::RESOLVE_RETRY_MS);
        }
        (was == Some(Stage::Answered), probes)
    }

    /// Records that a neighbour's traffic now goes to the MAC address `new` instead of `old`.
    pub(super) fn replace(&mut self, now: Nanos, old: MacAddr, new: MacAddr) {
        let rival = self.other_host(now).filter(|rival| rival.mac == new);
        let was_in_conflict = rival.is_some_and(|rival| rival.stage == Stage::Conflict);
        let displaced = Displaced { mac: old, until: Nanos::MAX, was_in_conflict };
        let was_stand_in = self.returns_to(now, new) || self.may_be_proxy();
        self.displaced = (!was_stand_in).then_some(displaced);
        self.other_host = None;
        if rival.is_some_and(|rival| rival.has_claimed) {
            self.defend(now, Evidence::Claim);
        }
    }

    /// Returns the MAC address that gets no traffic in a conflict over a neighbour's IP address,
    /// and whether that MAC address has stopped answering.
    pub(super) fn conflict(&self, now: Nanos) -> Option<(MacAddr, bool)> {
        let rival = self.other_host(now).filter(|rival| rival.stage == Stage::Conflict);
        let displaced = self.displaced.filter(|displaced| displaced.was_in_conflict);
        rival.map(|rival| (rival.mac, false)).or_else(|| displaced.map(|it| (it.mac, true)))
    }
}

/// An IP address conflict, in which two hosts answer ARP or neighbour discovery for one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressConflict {
    /// The neighbour as the operator knows it, such as `target web1`.
    pub neighbour: String,
    /// The IP address that two hosts answer for.
    pub address: IpAddr,
    /// The MAC address that gets the traffic for an IP address that two hosts claim.
    pub used: MacAddr,
    /// The second MAC address that answers for the IP address, and gets no traffic.
    pub other: MacAddr,
    /// Whether the unused MAC address of an IP address conflict had the traffic until it stopped
    /// answering.
    pub is_other_silent: bool,
}

impl fmt::Display for AddressConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { neighbour, address, used, other, is_other_silent } = self;
        let protocol = if address.is_ipv6() { "ND" } else { "ARP" };
        write!(f, "address conflict: two hosts answer {protocol} for {neighbour} ({address}); ")?;
        if *is_other_silent {
            write!(f, "MAC address {other} stopped answering, so the traffic now goes to {used}")
        } else {
            write!(f, "the traffic stays with MAC address {used}, and {other} is ignored")
        }
    }
}

impl Networks {
    fn conflict(
        &self,
        cx: &Context,
        now: Nanos,
        side: Side,
        address: IpAddr,
    ) -> Option<AddressConflict> {
        let (used, other, is_other_silent) = self.of(side).conflict(now, address)?;
        let mut targets = cx.config.targets().iter().filter(|_| side == Side::Inside);
        let neighbour = match targets.find(|target| target.address == address) {
            Some(target) => format!("target {}", target.name),
            None => format!("the {} next hop", side.name()),
        };
        Some(AddressConflict { neighbour, address, used, other, is_other_silent })
    }

    pub(super) fn on_conflict(&self, cx: &mut Context, now: Nanos, side: Side, address: IpAddr) {
        if let Some(conflict) = self.conflict(cx, now, side, address) {
            cx.out.event(MemberEvent::AddressConflict(conflict));
        }
    }

    pub(crate) fn conflict_problems(
        &self,
        cx: &Context,
        now: Nanos,
        add: &mut impl FnMut(Problem),
    ) {
        let conflicts = [Side::Inside, Side::Outside].into_iter().flat_map(|side| {
            let contested = self.of(side).in_conflict(now);
            contested.filter_map(move |address| self.conflict(cx, now, side, address))
        });
        for conflict in conflicts.take(limits::CONFLICTS_SHOWN) {
            let problem = match conflict.is_other_silent {
                true => Problem::address_taken_over(&conflict),
                false => Problem::address_conflict(&conflict),
            };
            add(problem.about(conflict.address));
        }
    }
}
