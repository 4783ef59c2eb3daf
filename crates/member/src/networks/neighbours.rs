//! The neighbour cache of one network: MAC addresses learned from ARP and neighbour discovery, and
//! refreshed by periodic queries.
//!
//! ```text
//!   want(address) ---> due? ---> query -------------> heard(address, mac) ---> known
//!                        ^                               |        |
//!                        '--- interval, or sooner while unanswered '---> report ---> standbys
//! ```
//!
//! The owner sends the queries and reports the results to the standbys, so that a standby can send
//! as soon as it takes over. A standby has no address to query from, and an ARP request without a
//! sender address is a probe. A host that has just started and is probing for its own address would
//! see that as a conflict and give up the address (RFC 5227 section 2.1.1).

use crate::limits;
use crate::networks::conflicts::{ConflictState, Evidence};
use holdfast_packet::{MacAddr, Nanos, ethernet};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::ops::Bound;

/// The reason why an address is in the neighbour cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Interest {
    /// The neighbour contacted us. Its cache entry is kept while there is room, and never queried.
    Passive,
    /// A worker has a packet for the neighbour, so its MAC address is queried until it is resolved.
    Wanted,
    /// The next hop to a peer, which is queried regularly.
    NextHop,
    /// The neighbour is a target (backend server), which gets frequent ARP or neighbour discovery
    /// queries and counts as down if it does not answer.
    Target,
}

/// The rate at which this member queries its neighbours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryRate {
    /// No ARP or neighbour discovery queries, because the owner reports the neighbours.
    Never,
    /// Infrequent neighbour queries, by a standby that gets no usable reports from the owner.
    Rarely,
    /// Frequent ARP and neighbour discovery queries, as the owner sends them.
    Often,
}

/// The effect of a received IP-to-MAC mapping on the neighbour cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LearnOutcome {
    /// The neighbour's MAC address was already known, so the cache is unchanged.
    Known,
    /// The neighbour's MAC address is new or has changed.
    Changed,
    /// A neighbour that was down answers again.
    Back,
    /// The received IP-to-MAC mapping is invalid or not needed.
    Ignored,
    /// A second host also answers for the neighbour's IP address. The cache keeps the MAC address
    /// that is in use.
    Conflict,
}

#[derive(Debug, Clone)]
struct Entry {
    mac: Option<MacAddr>,
    /// Whether `mac` was only taken from the source of a received datagram, so that any ARP or
    /// neighbour discovery answer overrides it.
    is_guess: bool,
    conflicts: ConflictState,
    interest: Interest,
    /// The number of ARP or neighbour discovery queries since the neighbour's last answer.
    unanswered: u32,
    due: Nanos,
    heard: Nanos,
    /// The frames that wait until the neighbour's MAC address is resolved, each with its expiry
    /// time.
    held: VecDeque<(Nanos, Vec<u8>)>,
}

impl Entry {
    fn is_down(&self) -> bool {
        self.mac.is_none() || self.unanswered > limits::UNANSWERED_MAX
    }

    /// Returns whether this neighbour gets regular ARP or neighbour discovery queries, so that it
    /// is known when its MAC address stops answering.
    fn is_probed(&self) -> bool {
        self.interest > Interest::Wanted && !self.is_guess
    }

    fn conflict(&self, now: Nanos) -> Option<(MacAddr, MacAddr, bool)> {
        let (other, is_silent) = self.conflicts.conflict(now)?;
        Some((self.mac.filter(|_| self.is_probed() && !self.is_down())?, other, is_silent))
    }
}

/// The neighbour cache (ARP and IPv6 neighbour discovery) of one network.
#[derive(Debug, Clone)]
pub(crate) struct Neighbours {
    entries: BTreeMap<IpAddr, Entry>,
    /// The scheduled ARP and neighbour discovery queries, ordered by time.
    due: BTreeSet<(Nanos, IpAddr)>,
    held: usize,
    next_round: Nanos,
    query_rate: QueryRate,
    /// The address of the last next hop whose MAC address was reported to the standbys. The next
    /// page of the report begins after it.
    last_reported: Option<IpAddr>,
}

impl Neighbours {
    pub(crate) fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            due: BTreeSet::new(),
            held: 0,
            next_round: Nanos::ZERO,
            query_rate: QueryRate::Never,
            last_reported: None,
        }
    }

    /// Sets the rate of ARP and neighbour discovery queries. When queries start, unresolved and
    /// doubtful addresses are queried immediately.
    pub(crate) fn set_query_rate(&mut self, now: Nanos, query_rate: QueryRate) {
        if self.query_rate == query_rate {
            return;
        }
        self.query_rate = query_rate;
        let due = |entry: &Entry| match entry.interest {
            Interest::Passive => Nanos::MAX,
            _ if entry.mac.is_none() || entry.unanswered > 0 || entry.conflicts.is_open(now) => now,
            interest => self.next_check(now, interest),
        };
        let all: Vec<_> = self.entries.iter().map(|(address, it)| (*address, due(it))).collect();
        for (address, due) in all {
            self.reschedule(address, due);
        }
    }

    /// Returns the time of the next ARP or neighbour discovery query for a neighbour that has just
    /// answered.
    fn next_check(&self, now: Nanos, interest: Interest) -> Nanos {
        match interest {
            Interest::Passive | Interest::Wanted => Nanos::MAX,
            Interest::NextHop => now.plus_ms(limits::NEXT_HOP_CHECK_MS),
            Interest::Target if self.query_rate == QueryRate::Often => {
                now.plus_ms(limits::TARGET_CHECK_MS)
            }
            Interest::Target => now.plus_ms(limits::TARGET_CHECK_STANDBY_MS),
        }
    }

    /// Returns the report for the standbys: all targets and the next page of next hops, each with
    /// its MAC address, or `None` if it does not answer.
    pub(crate) fn report(&mut self) -> Vec<(IpAddr, Option<MacAddr>)> {
        let reported = |(address, entry): (&IpAddr, &Entry)| {
            (*address, entry.mac.filter(|_| !entry.is_down()))
        };
        let targets = self.entries.iter().filter(|(_, it)| it.interest == Interest::Target);
        let mut report: Vec<_> = targets.map(reported).collect();
        let after = self.last_reported.map_or(Bound::Unbounded, Bound::Excluded);
        let hops = self.entries.range((after, Bound::Unbounded));
        let hops = hops.filter(|(_, entry)| entry.interest == Interest::NextHop);
        let hops: Vec<_> = hops.take(limits::NEXT_HOPS_PER_MESSAGE).map(reported).collect();
        let more = hops.len() >= limits::NEXT_HOPS_PER_MESSAGE;
        self.last_reported = hops.last().map(|(address, _)| *address).filter(|_| more);
        report.extend(hops);
        report
    }

    /// Marks the neighbour at `address` as down because it did not answer another cluster member's
    /// queries. Returns whether it was up before.
    pub(crate) fn mark_down(&mut self, address: IpAddr) -> bool {
        let Some(entry) = self.entries.get_mut(&address) else { return false };
        let was_up = !entry.is_down();
        entry.unanswered = limits::UNANSWERED_MAX.saturating_add(1);
        was_up
    }

    /// Registers the reason to keep `address` in the neighbour cache. An existing stronger reason
    /// is kept.
    pub(crate) fn want(&mut self, now: Nanos, address: IpAddr, interest: Interest) {
        if !self.entries.contains_key(&address) && !self.make_room() {
            return;
        }
        let entry = self.entries.entry(address).or_insert_with(|| Entry {
            mac: None,
            is_guess: false,
            conflicts: ConflictState::default(),
            interest: Interest::Passive,
            unanswered: 0,
            due: Nanos::MAX,
            heard: now,
            held: VecDeque::new(),
        });
        let unscheduled = entry.due == Nanos::MAX;
        entry.interest = entry.interest.max(interest);
        if unscheduled
            && interest > Interest::Passive
            && (entry.mac.is_none() || interest > Interest::Wanted)
        {
            self.reschedule(address, now);
        }
    }

    /// Records that `address` is at `mac`. An address that is not in the cache is added only if
    /// `create` is true.
    pub(crate) fn learn(
        &mut self,
        now: Nanos,
        address: IpAddr,
        mac: MacAddr,
        evidence: Evidence,
        create: bool,
    ) -> LearnOutcome {
        if mac.is_group() || mac == MacAddr::ZERO || address.is_unspecified() {
            return LearnOutcome::Ignored;
        }
        if !self.entries.contains_key(&address) {
            if !create || !self.make_room() {
                return LearnOutcome::Ignored;
            }
            self.want(now, address, Interest::Passive);
        }
        let Some(entry) = self.entries.get_mut(&address) else { return LearnOutcome::Ignored };
        if let Some(used) = entry.mac.filter(|used| *used != mac && entry.is_probed()) {
            let still_answers = entry.unanswered < limits::UNANSWERED_MAX;
            if still_answers && !entry.conflicts.yields_to(now, mac, evidence) {
                let (is_conflict, probes) = entry.conflicts.challenge(now, mac, evidence);
                if probes {
                    self.reschedule(address, now);
                }
                return if is_conflict { LearnOutcome::Conflict } else { LearnOutcome::Known };
            }
            entry.conflicts.replace(now, used, mac);
        }
        entry.conflicts.defend(now, evidence);
        entry.is_guess = false;
        let was_down = entry.is_down();
        let changed = entry.mac != Some(mac);
        entry.mac = Some(mac);
        entry.unanswered = 0;
        entry.heard = now;
        let interest = entry.interest;
        self.reschedule(address, self.next_check(now, interest));
        if changed {
            LearnOutcome::Changed
        } else if was_down {
            LearnOutcome::Back
        } else {
            LearnOutcome::Known
        }
    }

    /// Queries `address` to verify a mapping that was learned from a packet that any host could
    /// have sent.
    pub(crate) fn confirm(&mut self, now: Nanos, address: IpAddr) {
        self.want(now, address, Interest::Wanted);
        self.reschedule(address, now);
        if let Some(entry) = self.entries.get_mut(&address) {
            entry.is_guess = true;
        }
    }

    /// For an IP address that two hosts answer for, returns the MAC address in use, the other MAC
    /// address, and whether the latter is silent.
    pub(crate) fn conflict(&self, now: Nanos, address: IpAddr) -> Option<(MacAddr, MacAddr, bool)> {
        self.entries.get(&address)?.conflict(now)
    }

    /// Returns the IP addresses for which two hosts answer. A member that sends no ARP or neighbour
    /// discovery queries returns none, because it would not learn when a conflict ends.
    pub(crate) fn in_conflict(&self, now: Nanos) -> impl Iterator<Item = IpAddr> {
        let asked = self.entries.iter().filter(|_| self.query_rate != QueryRate::Never);
        asked.filter_map(move |(address, entry)| entry.conflict(now).map(|_| *address))
    }

    /// Returns the targets (backend servers) and next hops that answer ARP or neighbour discovery
    /// queries.
    pub(crate) fn needed_and_up(&self) -> impl Iterator<Item = IpAddr> {
        let needed = self.entries.iter().filter(|(_, entry)| entry.interest > Interest::Wanted);
        needed.filter(|(_, entry)| !entry.is_down()).map(|(address, _)| *address)
    }

    /// Promotes a resolved address that a worker needed to a next hop, which is queried regularly
    /// and reported to the standbys.
    pub(crate) fn settle(&mut self, now: Nanos, address: IpAddr) {
        if self.entries.get(&address).is_some_and(|entry| entry.interest == Interest::Wanted) {
            self.want(now, address, Interest::NextHop);
        }
    }

    /// Returns the neighbours that are cached for this reason and answer queries.
    pub(crate) fn answering(&self, interest: Interest) -> BTreeSet<IpAddr> {
        let of_interest = self.entries.iter().filter(|(_, entry)| entry.interest == interest);
        of_interest.filter(|(_, entry)| !entry.is_down()).map(|(address, _)| *address).collect()
    }

    /// Returns the last known MAC address of `address`.
    pub(crate) fn mac(&self, address: IpAddr) -> Option<MacAddr> {
        self.entries.get(&address)?.mac
    }

    /// Returns whether the neighbour at `address` answers.
    pub(crate) fn is_up(&self, address: IpAddr) -> bool {
        self.entries.get(&address).is_some_and(|entry| !entry.is_down())
    }

    /// Returns whether every target and next hop has been resolved or found unresponsive.
    pub(crate) fn is_resolved(&self) -> bool {
        let needed = self.entries.values().filter(|entry| entry.interest > Interest::Wanted);
        needed
            .into_iter()
            .all(|entry| entry.mac.is_some() || entry.unanswered >= limits::UNANSWERED_MAX)
    }

    /// Returns all MAC addresses in the neighbour cache.
    pub(crate) fn known(&self) -> BTreeMap<IpAddr, MacAddr> {
        self.entries
            .iter()
            .filter_map(|(address, entry)| entry.mac.map(|mac| (*address, mac)))
            .collect()
    }

    /// Queues `frame` until the MAC address of the neighbour at `address` is resolved. Returns
    /// false if the queue is full.
    pub(crate) fn hold(&mut self, now: Nanos, address: IpAddr, frame: Vec<u8>) -> bool {
        self.want(now, address, Interest::Wanted);
        if self.held >= limits::HELD_FRAMES_MAX {
            return false;
        }
        let Some(entry) = self.entries.get_mut(&address) else { return false };
        if entry.held.len() >= limits::HELD_FRAMES_PER_HOP_MAX {
            return false;
        }
        entry.held.push_back((now.plus_ms(limits::HELD_FRAME_MS), frame));
        self.held = self.held.saturating_add(1);
        true
    }

    /// Removes and returns the unexpired frames that waited for `address`, with their MAC addresses
    /// filled in.
    pub(crate) fn release(&mut self, now: Nanos, address: IpAddr, own: MacAddr) -> Vec<Vec<u8>> {
        let Some(entry) = self.entries.get_mut(&address) else { return Vec::new() };
        let Some(mac) = entry.mac else { return Vec::new() };
        self.held = self.held.saturating_sub(entry.held.len());
        entry
            .held
            .drain(..)
            .filter(|(until, _)| now < *until)
            .map(|(_, mut frame)| {
                ethernet::set_addresses(&mut frame, mac, own);
                frame
            })
            .collect()
    }

    /// Returns the number of frames that wait for a next hop.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn held(&self) -> usize {
        self.held
    }

    /// Drops the frames that wait for address resolution, which only the owner may send.
    pub(crate) fn drop_held(&mut self) {
        for entry in self.entries.values_mut() {
            entry.held.clear();
        }
        self.held = 0;
    }

    /// Keeps only `addresses` in the neighbour cache for the reason `interest`. Other entries with
    /// that reason are no longer queried.
    pub(crate) fn keep(&mut self, interest: Interest, addresses: &BTreeSet<IpAddr>) {
        let left: Vec<IpAddr> = self
            .entries
            .iter()
            .filter(|(address, entry)| entry.interest == interest && !addresses.contains(*address))
            .map(|(address, _)| *address)
            .collect();
        for address in left {
            self.reschedule(address, Nanos::MAX);
            if let Some(entry) = self.entries.get_mut(&address) {
                entry.interest = Interest::Passive;
            }
        }
    }

    /// Returns the time at which the next neighbour query is due; see [`Self::due_queries`].
    pub(crate) fn next_due(&self) -> Option<Nanos> {
        self.due.first().map(|(due, _)| (*due).max(self.next_round))
    }

    /// Returns the addresses that are due for an ARP or neighbour discovery query, and the targets
    /// (backend servers) that have just gone down for not answering.
    pub(crate) fn due_queries(&mut self, now: Nanos) -> (Vec<IpAddr>, Vec<IpAddr>) {
        let (mut ask, mut down) = (Vec::new(), Vec::new());
        if now < self.next_round {
            return (ask, down);
        }
        while ask.len() < limits::PROBES_PER_ROUND_MAX {
            let Some((due, address)) = self.due.first().copied() else { break };
            if due > now {
                break;
            }
            self.due.pop_first();
            let Some(entry) = self.entries.get_mut(&address) else { continue };
            let was_down = entry.is_down();
            entry.unanswered = entry.unanswered.saturating_add(1);
            if entry.is_down() && !was_down && entry.interest == Interest::Target {
                down.push(address);
            }
            entry.due = now.plus_ms(retry_ms(now, entry));
            if entry.held.front().is_some_and(|(until, _)| *until <= now) {
                self.held = self.held.saturating_sub(entry.held.len());
                entry.held.clear();
            }
            if entry.interest == Interest::Wanted && entry.unanswered > limits::UNANSWERED_MAX {
                entry.due = Nanos::MAX;
                entry.unanswered = 0;
            } else {
                ask.push(address);
                self.due.insert((entry.due, address));
            }
        }
        if ask.len() >= limits::PROBES_PER_ROUND_MAX {
            self.next_round = now.plus_ms(limits::PROBE_ROUND_MS);
        }
        (ask, down)
    }

    fn reschedule(&mut self, address: IpAddr, due: Nanos) {
        let due = if self.query_rate == QueryRate::Never { Nanos::MAX } else { due };
        let Some(entry) = self.entries.get_mut(&address) else { return };
        if entry.due != Nanos::MAX {
            self.due.remove(&(entry.due, address));
        }
        entry.due = due;
        if due != Nanos::MAX {
            self.due.insert((due, address));
        }
    }

    /// Makes room for one more address by evicting the least recently heard entry that is neither a
    /// target nor a next hop.
    fn make_room(&mut self) -> bool {
        if self.entries.len() < limits::NEIGHBOURS_MAX {
            return true;
        }
        let oldest = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.interest <= Interest::Wanted)
            .min_by_key(|(_, entry)| entry.heard)
            .map(|(address, _)| *address);
        let Some(address) = oldest else { return false };
        self.reschedule(address, Nanos::MAX);
        if let Some(entry) = self.entries.remove(&address) {
            self.held = self.held.saturating_sub(entry.held.len());
        }
        true
    }
}

/// Returns the delay before the next query. Unanswered queries are retried quickly until the
/// neighbour counts as down, and slowly after that.
fn retry_ms(now: Nanos, entry: &Entry) -> u64 {
    let gone = entry.unanswered > limits::UNANSWERED_MAX;
    match entry.interest {
        Interest::Target if gone => limits::TARGET_CHECK_MS,
        Interest::NextHop if gone => limits::NEXT_HOP_CHECK_MS,
        _ if entry.conflicts.is_open(now) && entry.unanswered < limits::UNANSWERED_MAX => {
            limits::VERIFY_RETRY_MS
        }
        _ => limits::RESOLVE_RETRY_MS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    const TARGET: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 11));
    const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 10));
    const MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 11]);
    const OWN: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);

    /// Returns an empty neighbour cache that sends frequent queries, as on the owner (active node).
    fn owner_cache() -> Neighbours {
        let mut neighbours = Neighbours::new();
        neighbours.set_query_rate(Nanos::ZERO, QueryRate::Often);
        neighbours
    }

    fn ask_all(neighbours: &mut Neighbours, until: Nanos) -> (Vec<(u64, IpAddr)>, Vec<IpAddr>) {
        let (mut asked, mut down) = (Vec::new(), Vec::new());
        while let Some(due) = neighbours.next_due().filter(|due| *due <= until) {
            let (ask, lost) = neighbours.due_queries(due);
            asked.extend(ask.into_iter().map(|address| (due.ms(), address)));
            down.extend(lost);
        }
        (asked, down)
    }

    #[test]
    fn target_is_resolved_at_once_and_down_after_three_unanswered_arp_requests() {
        let mut neighbours = owner_cache();
        neighbours.want(Nanos::ZERO, TARGET, Interest::Target);
        assert_eq!(neighbours.due_queries(Nanos::ZERO), (vec![TARGET], vec![]));
        assert!(!neighbours.is_up(TARGET));
        assert_eq!(
            neighbours.learn(Nanos::from_ms(1), TARGET, MAC, Evidence::Reply, false),
            LearnOutcome::Changed
        );
        assert!(neighbours.is_up(TARGET));

        let (asked, down) = ask_all(&mut neighbours, Nanos::from_ms(1_601));
        assert_eq!(
            asked.iter().map(|(ms, _)| *ms).collect::<Vec<_>>(),
            [1_001, 1_201, 1_401, 1_601]
        );
        assert_eq!(down, [TARGET], "the fourth question finds three unanswered");
        assert_eq!(
            neighbours.learn(Nanos::from_ms(1_700), TARGET, MAC, Evidence::Reply, false),
            LearnOutcome::Back
        );
        assert!(neighbours.is_up(TARGET));
    }

    const OTHER: MacAddr = MacAddr([2, 0, 0, 0, 0, 99]);

    /// Lets `hosts` answer each of the neighbour cache's queries for [`PEER`] until `until_ms`.
    /// Returns the number of queries.
    fn answer(neighbours: &mut Neighbours, hosts: &[MacAddr], until_ms: u64) -> usize {
        let mut queries = 0;
        while let Some(due) = neighbours.next_due().filter(|due| due.ms() <= until_ms) {
            queries += neighbours.due_queries(due).0.len();
            assert!(queries < 100, "queries and replies trigger each other without end");
            for host in hosts {
                neighbours.learn(due, PEER, *host, Evidence::Reply, false);
            }
        }
        queries
    }

    /// Returns a neighbour cache in which [`PEER`] is a next hop at [`MAC`], and [`OTHER`] claims
    /// that IP address after a second.
    fn contested_gateway(query_rate: QueryRate) -> Neighbours {
        let mut neighbours = Neighbours::new();
        neighbours.set_query_rate(Nanos::ZERO, query_rate);
        neighbours.want(Nanos::ZERO, PEER, Interest::NextHop);
        neighbours.learn(Nanos::ZERO, PEER, MAC, Evidence::OwnerReport, false);
        neighbours.learn(Nanos::from_secs(1), PEER, OTHER, Evidence::Claim, false);
        neighbours
    }

    #[test]
    fn new_mac_address_announced_by_a_next_hop_router_is_adopted_within_100_ms() {
        let mut neighbours = contested_gateway(QueryRate::Often);
        answer(&mut neighbours, &[OTHER], 1_100);
        assert_eq!(neighbours.mac(PEER), Some(OTHER));
        assert_eq!(neighbours.conflict(Nanos::from_ms(1_100), PEER), None);
        // The previous host comes back much later, and is the second host now.
        answer(&mut neighbours, &[OTHER], 60_000);
        answer(&mut neighbours, &[MAC, OTHER], 70_000);
        assert_eq!(neighbours.conflict(Nanos::from_secs(70), PEER), Some((OTHER, MAC, false)));
    }

    #[test]
    fn cached_mac_address_of_a_router_is_kept_in_an_arp_conflict_whichever_host_answers_first() {
        for hosts in [[MAC, OTHER], [OTHER, MAC]] {
            let mut neighbours = contested_gateway(QueryRate::Often);
            assert_eq!(answer(&mut neighbours, &hosts, 20_000), 4, "one question in five seconds");
            assert_eq!(neighbours.conflict(Nanos::from_secs(20), PEER), Some((MAC, OTHER, false)));
        }
    }

    #[test]
    fn neighbour_that_returns_with_a_new_mac_address_replaces_the_proxy_arp_entry() {
        let new = MacAddr([2, 0, 0, 0, 0, 98]);
        let mut neighbours = owner_cache();
        neighbours.want(Nanos::ZERO, PEER, Interest::NextHop);
        neighbours.learn(Nanos::ZERO, PEER, MAC, Evidence::Reply, false);
        answer(&mut neighbours, &[MAC, OTHER], 20_000);
        answer(&mut neighbours, &[OTHER], 30_000);
        assert_eq!(neighbours.conflict(Nanos::from_secs(30), PEER), Some((OTHER, MAC, true)));

        neighbours.learn(Nanos::from_secs(30), PEER, new, Evidence::Claim, false);
        answer(&mut neighbours, &[OTHER, new], 50_000);
        assert_eq!(neighbours.conflict(Nanos::from_secs(50), PEER), Some((new, OTHER, false)));
    }

    #[test]
    fn standby_uses_the_owners_mac_addresses_and_verifies_a_gratuitous_arp_on_failover() {
        for (hosts, used) in [(&[OTHER, MAC][..], MAC), (&[OTHER], OTHER)] {
            let mut standby = contested_gateway(QueryRate::Never);
            standby.learn(Nanos::from_ms(1_500), PEER, MAC, Evidence::OwnerReport, false);
            assert_eq!(standby.mac(PEER), Some(MAC));
            standby.set_query_rate(Nanos::from_secs(2), QueryRate::Often);
            answer(&mut standby, hosts, 2_100);
            assert_eq!(standby.mac(PEER), Some(used));
        }
    }

    #[test]
    fn frames_waiting_for_a_mac_address_are_limited_in_time_and_number() {
        let mut neighbours = owner_cache();
        assert!(neighbours.hold(Nanos::ZERO, PEER, vec![0; 60]));
        assert!(neighbours.hold(Nanos::from_ms(400), PEER, vec![1; 60]));
        neighbours.learn(Nanos::from_ms(600), PEER, MAC, Evidence::Reply, false);
        let released = neighbours.release(Nanos::from_ms(600), PEER, OWN);
        assert_eq!(released.len(), 1, "the older one was kept too long");
        assert_eq!(ethernet::View::parse(&released[0]).unwrap().destination(), MAC);
        for n in 0..limits::HELD_FRAMES_PER_HOP_MAX + 3 {
            let other = [203, 0, 113, 1].into();
            let kept = neighbours.hold(Nanos::from_ms(700), other, vec![0; 60]);
            assert_eq!(kept, n < limits::HELD_FRAMES_PER_HOP_MAX);
        }
    }

    #[test]
    fn unanswered_neighbour_resolution_stops_and_restarts_on_demand() {
        let mut neighbours = owner_cache();
        neighbours.want(Nanos::ZERO, PEER, Interest::Wanted);
        let (asked, _) = ask_all(&mut neighbours, Nanos::from_secs(60));
        assert_eq!(asked.len(), limits::UNANSWERED_MAX as usize);
        neighbours.want(Nanos::from_secs(60), PEER, Interest::Wanted);
        assert_eq!(neighbours.due_queries(Nanos::from_secs(60)).0, [PEER]);
    }

    #[test]
    fn mac_address_learned_from_a_datagram_is_verified_and_corrected() {
        let mut neighbours = owner_cache();
        let now = Nanos::from_secs(1);
        let [peer, attacker, own] = [[10, 0, 0, 9], [0, 0, 0, 6], [0, 0, 0, 7]];
        let peer = peer.into();
        let mac = |[a, b, c, d]: [u8; 4]| MacAddr([2, 0, a, b, c, d]);
        neighbours.learn(now, peer, mac(attacker), Evidence::Reply, true);
        neighbours.confirm(now, peer);
        assert_eq!(neighbours.due_queries(now).0, [peer]);
        assert_eq!(
            neighbours.learn(now, peer, mac(own), Evidence::Reply, false),
            LearnOutcome::Changed
        );
        assert_eq!(neighbours.mac(peer), Some(mac(own)));
        assert_eq!(neighbours.next_due(), None, "the neighbour is not queried again");
    }

    #[test]
    fn neighbour_cache_adds_unneeded_hosts_only_if_they_contact_us_and_evicts_them_first() {
        let mut neighbours = owner_cache();
        assert_eq!(
            neighbours.learn(Nanos::ZERO, PEER, MAC, Evidence::Reply, false),
            LearnOutcome::Ignored
        );
        assert_eq!(
            neighbours.learn(Nanos::ZERO, PEER, MAC, Evidence::Reply, true),
            LearnOutcome::Changed
        );
        for n in 0..limits::NEIGHBOURS_MAX as u32 {
            let address = Ipv4Addr::from_bits(0x0a00_0000 + n).into();
            neighbours.want(Nanos::from_ms(1), address, Interest::NextHop);
        }
        assert_eq!(neighbours.mac(PEER), None);
        let full = [10, 200, 0, 1].into();
        assert_eq!(
            neighbours.learn(Nanos::ZERO, full, MAC, Evidence::Reply, true),
            LearnOutcome::Ignored
        );
    }

    #[test]
    fn neighbour_queries_are_rate_limited() {
        let mut neighbours = owner_cache();
        for n in 0..100 {
            let address = Ipv4Addr::from_bits(0x0a00_0000 + n).into();
            neighbours.want(Nanos::ZERO, address, Interest::NextHop);
        }
        assert_eq!(neighbours.due_queries(Nanos::ZERO).0.len(), limits::PROBES_PER_ROUND_MAX);
        assert_eq!(neighbours.due_queries(Nanos::ZERO).0.len(), 0);
        assert_eq!(neighbours.next_due(), Some(Nanos::from_ms(limits::PROBE_ROUND_MS)));
    }

    #[test]
    fn standby_sends_no_neighbour_queries_and_learns_from_the_owner() {
        let (now, mut owner, mut standby) = (Nanos::from_secs(9), owner_cache(), Neighbours::new());
        for neighbours in [&mut owner, &mut standby] {
            neighbours.want(now, TARGET, Interest::Target);
            neighbours.want(now, PEER, Interest::NextHop);
        }
        assert_eq!((standby.next_due(), standby.is_resolved()), (None, false));
        owner.learn(now, PEER, MAC, Evidence::Reply, false);
        assert_eq!(owner.report(), [(TARGET, None), (PEER, Some(MAC))]);
        standby.learn(now, PEER, MAC, Evidence::Reply, false);
        assert!(!standby.mark_down(TARGET), "the target was not known to be up");
        assert_eq!((standby.next_due(), standby.is_resolved()), (None, true));
        // As the owner, it queries the silent neighbour immediately and the other at the normal
        // interval.
        standby.set_query_rate(now, QueryRate::Often);
        assert_eq!(standby.due_queries(now).0, [TARGET]);
        let next = now.plus_ms(limits::NEXT_HOP_CHECK_MS);
        assert_eq!(standby.due_queries(next).0, [TARGET, PEER]);
        standby.set_query_rate(now, QueryRate::Never);
        assert_eq!(standby.next_due(), None);
    }

    #[test]
    fn next_hops_are_reported_to_standbys_page_by_page() {
        let mut neighbours = owner_cache();
        let all = limits::NEXT_HOPS_PER_MESSAGE * 2 + 5;
        for n in 0..all as u32 {
            let address = Ipv4Addr::from_bits(0x0a00_0000 + n).into();
            neighbours.want(Nanos::ZERO, address, Interest::NextHop);
        }
        let pages: Vec<_> = (0..3).map(|_| neighbours.report()).collect();
        assert_eq!(pages.concat().len(), all);
        assert_eq!(neighbours.report(), pages[0], "from the beginning");
    }
}
