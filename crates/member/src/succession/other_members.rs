//! The latest status that each of the other members has reported.

use crate::limits;
use crate::succession::health::fault::{Fault, Faults};
use crate::succession::health::reach::Answers;
use crate::succession::health::report::HealthReport;
use crate::succession::latency::RoundTrips;
use crate::succession::messages::{Fitness, StatusExtension, StatusMessage};
use holdfast_cluster::MemberId;
use holdfast_datapath::PortMacs;
use holdfast_packet::{MacAddr, Nanos, Side};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// One member's latest status message.
#[derive(Debug, Clone, Copy)]
struct LatestStatus {
    message: StatusMessage,
    heard: Nanos,
    /// The time since which the member has continuously reported being healthy.
    fit_since: Option<Nanos>,
}

impl LatestStatus {
    fn is_silent(&self, now: Nanos) -> bool {
        now.ms_since(self.heard) > limits::STATUS_MESSAGE_STALE_MS
    }
}

/// The latest status and health that the other cluster members have reported.
#[derive(Debug, Clone, Default)]
pub(crate) struct OtherMembers {
    known: BTreeMap<MemberId, LatestStatus>,
    round_trips: BTreeMap<MemberId, RoundTrips>,
    /// The faults in each member's latest echo, which is the only report of a witness.
    echoed_faults: BTreeMap<MemberId, Faults>,
    /// The round-trip times that each member reports to the others, in nanoseconds.
    reported_round_trips: BTreeMap<MemberId, BTreeMap<MemberId, u64>>,
    /// Each member's latest health report, with its times converted to this member's clock.
    reports: BTreeMap<MemberId, HealthReport>,
    /// The groups of health probe paths on which each member has ever reported an answer, outside
    /// and inside.
    worked: BTreeMap<MemberId, [[bool; 3]; 2]>,
    /// The time at which each cluster member last reported each kind of fault in its own health.
    faults_seen: BTreeMap<(MemberId, Fault), Nanos>,
    /// The time at which each cluster member last began to report each kind of fault in its own
    /// health.
    faults_began: BTreeMap<(MemberId, Fault), Nanos>,
    /// The number of Child SAs that each member has yet to prepare for a failover.
    unready_sas: BTreeMap<MemberId, u64>,
}

impl OtherMembers {
    /// Records a member's status message. Returns true if its MAC or IP addresses are new.
    pub(crate) fn record_status(
        &mut self,
        now: Nanos,
        from: MemberId,
        message: StatusMessage,
    ) -> bool {
        let before = self.known.get(&from).copied();
        let same_boot =
            |other_member: &LatestStatus| other_member.message.incarnation == message.incarnation;
        let unbroken =
            before.filter(|other_member| same_boot(other_member) && !other_member.is_silent(now));
        let fit_since = message
            .fitness
            .is_fit()
            .then(|| unbroken.and_then(|other_member| other_member.fit_since).unwrap_or(now));
        self.faults_seen.extend(message.fitness.faults.iter().map(|fault| ((from, fault), now)));
        let is_new =
            |fault: &Fault| before.is_none_or(|it| !it.message.fitness.faults.contains(*fault));
        let began = message.fitness.faults.iter().filter(is_new);
        self.faults_began.extend(began.map(|fault| ((from, fault), now)));
        self.known.insert(from, LatestStatus { message, heard: now, fit_since });
        let addresses = |it: StatusMessage| (it.port_macs, it.inside);
        before.is_none_or(|other_member| addresses(other_member.message) != addresses(message))
    }

    /// Returns a member's health, unless its last report is too old.
    pub(crate) fn fitness(&self, now: Nanos, member: MemberId) -> Option<Fitness> {
        let other_member =
            self.known.get(&member).filter(|other_member| !other_member.is_silent(now))?;
        Some(other_member.message.fitness)
    }

    /// Returns the reported health of each member that was heard recently.
    pub(crate) fn all_fitness(&self, now: Nanos) -> impl Iterator<Item = (MemberId, Fitness)> {
        self.known.keys().filter_map(move |id| Some((*id, self.fitness(now, *id)?)))
    }

    /// Returns when a member last reported a fault.
    pub(crate) fn last_had(&self, member: MemberId, fault: Fault) -> Option<Nanos> {
        self.faults_seen.get(&(member, fault)).copied()
    }

    /// Returns when a member last began to report a fault.
    pub(crate) fn last_began(&self, member: MemberId, fault: Fault) -> Option<Nanos> {
        self.faults_began.get(&(member, fault)).copied()
    }

    /// Returns whether a status message is the first from its sender since that member started.
    pub(crate) fn is_new(&self, member: MemberId, status_message: &StatusMessage) -> bool {
        let known = self.known.get(&member).map(|other_member| other_member.message.incarnation);
        known != Some(status_message.incarnation)
    }

    /// Returns whether the cluster member whose status message has just arrived had been silent for
    /// too long before it.
    pub(crate) fn is_back(&self, now: Nanos, member: MemberId) -> bool {
        self.known.get(&member).is_some_and(|other_member| other_member.is_silent(now))
    }

    /// Returns the time since which another cluster member has been healthy, or `None` if it is not
    /// healthy or has gone silent.
    pub(crate) fn fit_since(&self, now: Nanos, member: MemberId) -> Option<Nanos> {
        self.known.get(&member).filter(|other_member| !other_member.is_silent(now))?.fit_since
    }

    /// Records a round-trip time to another member, from its echo of a status message that this
    /// member sent at `sent`.
    pub(crate) fn echoed(&mut self, now: Nanos, from: MemberId, sent: Nanos, faults: Faults) {
        self.round_trips.entry(from).or_default().add(now, sent);
        self.echoed_faults.insert(from, faults);
    }

    /// Returns the faults that a full member or a witness has recently reported.
    pub(crate) fn faults(&self, now: Nanos, member: MemberId) -> Faults {
        let echoed =
            || self.round_trip_ns(now, member).and(self.echoed_faults.get(&member).copied());
        self.fitness(now, member).map(|it| it.faults).or_else(echoed).unwrap_or_default()
    }

    /// Records the extension of another member's status message, such as its round-trip times and
    /// health report.
    pub(crate) fn note_extension(
        &mut self,
        now: Nanos,
        from: MemberId,
        extension: StatusExtension,
    ) {
        self.reported_round_trips.insert(from, extension.round_trips_ns);
        let mut report = extension.health;
        // The whole round trip is subtracted, because all of the delay may be in this
        // direction.
        let delay_ns = self.round_trip_ns(now, from).unwrap_or(0);
        report.rebase(extension.sent, Nanos(now.0.saturating_sub(delay_ns)));
        let worked = self.worked.entry(from).or_default().iter_mut().flatten();
        for (worked, streak) in worked.zip(report.answers.iter().flatten()) {
            *worked |= streak.is_some();
        }
        self.reports.insert(from, *report);

        self.unready_sas.insert(from, extension.unready_sas);
    }

    /// Returns the number of Child SAs that a member last reported as not yet prepared.
    pub(crate) fn unready_sas(&self, member: MemberId) -> u64 {
        self.unready_sas.get(&member).copied().unwrap_or(0)
    }

    /// Returns whether a member has ever sent its status, which a witness never does.
    pub(crate) fn has_reported(&self, member: MemberId) -> bool {
        self.reports.contains_key(&member)
    }

    /// Returns the health reports of the members that have not been silent for long.
    pub(crate) fn reports(&self, now: Nanos) -> impl Iterator<Item = (MemberId, &HealthReport)> {
        let reports = self.reports.iter().map(|(id, report)| (*id, report));
        reports.filter(move |(id, _)| self.fitness(now, *id).is_some())
    }

    /// Returns the answered health probes that each of the other members reports for the given
    /// network.
    pub(crate) fn answers(&self, now: Nanos, side: Side) -> Vec<Answers> {
        self.reports(now).filter_map(|(_, it)| it.answers.get(side.index()).copied()).collect()
    }

    /// Returns the groups of health probe paths on which each member has ever reported an answer.
    pub(crate) const fn worked(&self) -> &BTreeMap<MemberId, [[bool; 3]; 2]> {
        &self.worked
    }

    /// Returns whether any other member suspects a network fault and asks for faster health probes.
    pub(crate) fn any_in_doubt(&self, now: Nanos) -> bool {
        self.reports(now).any(|(_, report)| report.is_in_doubt)
    }

    /// Returns the cluster member whose port on `side` has the MAC address `host`. A machine may
    /// have had another member ID before, so the most recently heard member counts.
    pub(crate) fn member_at(&self, side: Side, host: MacAddr) -> Option<MemberId> {
        let at = self.known.iter().filter(|(_, it)| it.message.port_macs.on(side) == host);
        at.max_by_key(|(_, other_member)| other_member.heard).map(|(id, _)| *id)
    }

    /// Returns the median round-trip time to a member, if it has answered recently.
    pub(crate) fn round_trip_ns(&self, now: Nanos, member: MemberId) -> Option<u64> {
        self.round_trips.get(&member)?.usual_ns(now)
    }

    /// Returns the median round-trip times to all members that have answered recently.
    pub(crate) fn round_trips_ns(&self, now: Nanos) -> BTreeMap<MemberId, u64> {
        let usual = |(id, trips): (&MemberId, &RoundTrips)| Some((*id, trips.usual_ns(now)?));
        self.round_trips.iter().filter_map(usual).collect()
    }

    /// Returns the round-trip time between two other members, as recently reported by either.
    pub(crate) fn reported_round_trip_ns(
        &self,
        now: Nanos,
        one: MemberId,
        other: MemberId,
    ) -> Option<u64> {
        let reported = |by: MemberId, to: MemberId| {
            self.known.get(&by).filter(|other_member| !other_member.is_silent(now))?;
            self.reported_round_trips.get(&by)?.get(&to).copied()
        };
        reported(one, other).or_else(|| reported(other, one))
    }

    /// Returns the MAC addresses of a member's ports.
    pub(crate) fn port_macs(&self, member: MemberId) -> Option<PortMacs> {
        self.known.get(&member).map(|other_member| other_member.message.port_macs)
    }

    /// Returns the MAC addresses of all other members' ports.
    pub(crate) fn all_port_macs(&self) -> Vec<PortMacs> {
        self.known.values().map(|other_member| other_member.message.port_macs).collect()
    }

    pub(super) fn inside_address(&self, member: MemberId) -> Option<std::net::Ipv4Addr> {
        self.known.get(&member)?.message.inside.0
    }

    /// Returns the addresses that the other members have reported as their own on the inside
    /// network.
    pub(crate) fn all_inside_addresses(&self) -> Vec<IpAddr> {
        let reported = self.known.values().map(|other_member| other_member.message.inside);
        reported.flat_map(|(v4, v6)| [v4.map(IpAddr::V4), v6.map(IpAddr::V6)]).flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_cluster::Incarnation;
    use holdfast_packet::MacAddr;

    fn status_message(boot: u64, fit: bool) -> StatusMessage {
        let port_macs = PortMacs { outside: MacAddr([2; 6]), inside: MacAddr([4; 6]) };
        let fitness = Fitness { outside_up: fit, ..Fitness::FIT };
        StatusMessage { incarnation: Incarnation(boot), port_macs, inside: (None, None), fitness }
    }

    #[test]
    fn time_that_a_member_has_been_healthy_resets_after_an_unhealthy_report_or_a_reboot() {
        let mut others = OtherMembers::default();
        let (id, at) = (MemberId(2), Nanos::from_ms);
        assert!(others.record_status(at(100), id, status_message(1, true)));
        assert!(!others.record_status(at(300), id, status_message(1, true)));
        assert_eq!(others.fit_since(at(400), id), Some(at(100)));
        others.record_status(at(500), id, status_message(1, false));
        assert_eq!(others.fit_since(at(500), id), None);
        others.record_status(at(600), id, status_message(1, true));
        others.record_status(at(700), id, status_message(2, true));
        assert_eq!(others.fit_since(at(700), id), Some(at(700)), "the member has restarted");
    }

    #[test]
    fn stale_status_of_another_cluster_node_is_ignored_except_for_its_mac_addresses() {
        let mut others = OtherMembers::default();
        let (id, at) = (MemberId(2), Nanos::from_ms);
        others.record_status(at(100), id, status_message(1, true));
        let late = at(101 + limits::STATUS_MESSAGE_STALE_MS);
        assert_eq!((others.fitness(late, id), others.fit_since(late, id)), (None, None));
        assert!(others.port_macs(id).is_some(), "its MAC addresses are kept");
        others.record_status(late, id, status_message(1, true));
        assert_eq!(others.fit_since(late, id), Some(late));
    }
}
