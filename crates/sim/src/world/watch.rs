//! Watches the packets that reach the targets of a cluster with [services](super::Setup::services),
//! and checks them against the [access rules](rules) and their [flows' earlier targets](flows).

mod flows;
mod policy;
mod rules;

pub use flows::Cause;
pub(crate) use flows::FIRST_LIST_MS;
pub(crate) use policy::GROUP_CONNECTIONS;

use super::dual_stack::v4_of;
use super::node::SentFrame;
use super::services::{port_of, source_port_of};
use super::{Network, Node, Peer, RunState, Violation, Weather, World};
use flows::{Flows, Misplaced};
use holdfast_cluster::{MemberId, Owner, SettingMap};
use holdfast_member::testing;
use holdfast_packet::{MacAddr, Nanos, ethernet, ipv4, ipv6, udp};
use policy::Policy;
use rules::Rules;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// The time after a simulated fault of the inside network within which the active node's next probe
/// reaches each target (backend server).
const REDISCOVERY_MS: u64 = 1_100;

/// Counts of the cases that the simulator's checks of load balancing and access rules have covered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceCounts {
    /// The number of configuration revisions that owners began to use during the simulation.
    pub revisions: u64,
    /// The number of packets that simulated clients sent although the access rules forbade them.
    pub forbidden_packets: u64,
    /// The number of times that the simulator checked that a flow kept its target (backend server)
    /// across a change of the configuration.
    pub flows_across_changes: u64,
    /// The number of times that the simulator checked that a flow kept its target (backend server)
    /// across a change of the owner (active node).
    pub flows_across_failovers: u64,
    /// The number of times that a simulated flow moved to another target (backend server), by the
    /// cause that allowed the move.
    pub moves: BTreeMap<Cause, u64>,
}

impl ServiceCounts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.revisions += other.revisions;
        self.forbidden_packets += other.forbidden_packets;
        self.flows_across_changes += other.flows_across_changes;
        self.flows_across_failovers += other.flows_across_failovers;
        other.moves.iter().for_each(|(cause, n)| *self.moves.entry(*cause).or_default() += n);
    }
}

/// A simulated client's request on its way from a cluster member to a target (backend server).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    /// The client's address.
    pub client: Ipv4Addr,
    /// The client's source port.
    pub source_port: u16,
    /// The destination port that the client used.
    pub port: u16,
    /// The number of the target (backend server) that gets the simulated client's request. `t1` has
    /// the number 1.
    pub target: u8,
    /// The destination port of the client's request as the target (backend server) sees it.
    pub target_port: u16,
    /// The index of the worker that forwarded the simulated client's request to a backend server.
    pub worker: u32,
}

impl Request {
    fn parse(sent: &SentFrame) -> Option<Self> {
        let frame = ethernet::View::parse(&sent.frame).ok()?;
        let MacAddr([2, 0, 0, 1, 1, index]) = frame.destination() else { return None };
        let (client, protocol, payload) = if frame.ether_type() == ethernet::TYPE_IPV6 {
            let ip = ipv6::View::parse(frame.payload()).ok()?;
            (v4_of(ip.source()), ip.protocol(), ip.payload())
        } else {
            let ip = ipv4::View::parse(frame.payload()).ok()?;
            (ip.source(), ip.protocol(), ip.payload())
        };
        let datagram = udp::View::parse(payload).ok().filter(|_| protocol == ipv4::PROTOCOL_UDP)?;
        Some(Self {
            client,
            source_port: datagram.source_port(),
            port: port_of(datagram.source_port()),
            target: index + 1,
            target_port: datagram.destination_port(),
            worker: sent.worker,
        })
    }
}

/// The state of the simulator's checks of load balancing and access rules.
#[derive(Debug)]
pub(super) struct Watch {
    /// The settings of each configuration revision that was active in a member's replicated state.
    revisions: BTreeMap<(MemberId, u64), SettingMap>,
    boots: BTreeMap<MemberId, u64>,
    /// The simulated cluster's latest owner (active node), with its boot count.
    owner: Option<(Owner, u64)>,
    /// The configuration revision that was active when the latest owner (active node) took over.
    taken_over: (u64, Policy),
    /// The configuration that the latest owner uses, as text entries and as parsed services, access
    /// rules and groups.
    used: (SettingMap, Policy),
    /// The time since which the simulated cluster members have been able to work and to talk to
    /// each other.
    calm_since: Nanos,
    /// The number of each simulated client's requests that have already been compared with the
    /// access rules.
    requests: BTreeMap<Ipv4Addr, u64>,
    rules: Rules,
    flows: Flows,
    counts: ServiceCounts,
}

impl Watch {
    pub(super) fn new(peers: &[Peer]) -> Self {
        Self {
            revisions: BTreeMap::new(),
            boots: BTreeMap::new(),
            owner: None,
            taken_over: (0, Policy::default()),
            used: (SettingMap::new(), Policy::default()),
            calm_since: Nanos::ZERO,
            requests: BTreeMap::new(),
            rules: Rules::new(peers.iter().map(Peer::client)),
            flows: Flows::default(),
            counts: ServiceCounts::default(),
        }
    }

    fn is_owner(&self, member: MemberId) -> bool {
        self.owner.is_some_and(|(owner, _)| owner.member == member)
    }

    /// Records that the simulated owner (active node) uses this configuration revision.
    fn follow(&mut self, now: Nanos, owner: MemberId, revision: u64) {
        let settings = self.revisions.get(&(owner, revision));
        let Some(settings) = settings.filter(|settings| **settings != self.used.0) else { return };
        let policy = Policy::of(settings);
        self.rules.follow(now, &policy);
        self.flows.follow(now, &self.used.1, &policy);
        self.used = (settings.clone(), policy);
        self.counts.revisions += 1;
    }

    fn check(&mut self, at: Nanos, member: MemberId, sent: &SentFrame) -> Option<Violation> {
        let request = Request::parse(sent)?;
        self.follow(at, member, sent.revision);
        let ((latest, unparsed), policy) = (&self.taken_over, &self.used.1);
        let unparsed = (sent.revision < *latest).then_some(unparsed);
        if !self.rules.allow(policy, unparsed, request.client, request.port) {
            return Some(Violation::ForbiddenPacket { at, member, request });
        }
        Some(match self.flows.check(at, policy, &request, &mut self.counts).err()? {
            Misplaced::MovedFrom(from) => Violation::FlowMoved { at, member, request, from },
            Misplaced::OutsideService => Violation::OutsideService { at, member, request },
        })
    }

    /// Counts a simulated peer's new requests that the access rules forbid.
    fn count_forbidden(&mut self, peer: &Peer) {
        let (client, policy) = (peer.client(), &self.used.1);
        let counted = self.requests.insert(client, peer.requests()).unwrap_or(0);
        let ports = (counted + 1..=peer.requests()).map(|it| port_of(source_port_of(it, 0)));
        let forbidden = ports.filter(|port| !self.rules.allow(policy, None, client, *port));
        self.counts.forbidden_packets += forbidden.count() as u64;
    }

    pub(super) fn note_health_change(&mut self, now: Nanos) {
        self.flows.note_change(now, now);
    }

    pub(super) fn note_switchover(&mut self, now: Nanos) {
        self.rules.note_switchover(now);
    }

    pub(super) fn note_clock_jump(&mut self, now: Nanos, member: MemberId) {
        if self.is_owner(member) {
            self.flows.note_clock_jump(now);
        }
    }

    pub(super) fn history_forked(&mut self, now: Nanos) {
        self.rules.history_forked(now);
    }
}

impl World {
    /// Returns counts of the cases that the simulator's checks of load balancing and access rules
    /// have covered.
    #[must_use]
    pub fn service_counts(&self) -> ServiceCounts {
        self.watch.as_ref().map(|watch| watch.counts.clone()).unwrap_or_default()
    }

    /// Updates the checker of load balancing and access rules from the state of a member that has
    /// just run, and checks the frames that the member has sent.
    pub(super) fn watch_member(&mut self, id: MemberId, frames: &[SentFrame]) {
        let (Some(watch), Some(node), now) = (&mut self.watch, self.nodes.get(&id), self.now)
        else {
            return;
        };
        let (settings, used) = (node.member().state().settings(), used_revision(node));
        watch.revisions.insert((id, settings.generation()), settings.active().clone());
        watch.revisions.entry((id, 0)).or_default();
        if watch.boots.insert(id, node.boots()) != Some(node.boots()) {
            watch.flows.note_boot(id);
            watch.calm_since = now;
        }
        // A machine that was paused may still take itself for the owner. Its packets are not judged.
        let is_stale = |owner: &Owner| {
            self.checks.has_stale_lease(now, id)
                && watch.owner.is_some_and(|(latest, _)| owner.epoch < latest.epoch)
        };
        let owner = testing::owner(node.member()).filter(|it| node.has_lease(now) && !is_stale(it));
        if let Some(owner) = owner.map(|owner| (owner, node.boots()))
            && watch.owner.replace(owner) != Some(owner)
        {
            watch.follow(now, id, frames.first().map_or(used, |sent| sent.revision));
            watch.taken_over = (settings.generation(), Policy::of(settings.active()));
            watch.rules.fail_over(now);
            watch.flows.fail_over(now, id);
        }
        if watch.is_owner(id) {
            let violations = frames.iter().filter_map(|sent| watch.check(now, id, sent));
            violations.for_each(|violation| self.checks.report(violation));
            if owner.is_some() {
                watch.follow(now, id, used);
            }
        }
    }

    /// Advances the timers of the checker of load balancing and access rules. Its tolerance for the
    /// effects of a recent change expires only while the cluster has no fault.
    pub(super) fn watch_time(&mut self) {
        if self.watch.is_none() {
            return;
        }
        let are_targets_reachable = self.targets.iter().all(|target| target.on)
            && self.weather(Network::Inside) == Weather::default()
            && self.inside.is_all_plugged();
        let (calm_revision, now) = (self.calm_revision(), self.now);
        let Some(watch) = &mut self.watch else { return };
        self.peers.iter().for_each(|peer| watch.count_forbidden(peer));
        if !are_targets_reachable {
            watch.flows.note_change(now, now.plus_ms(REDISCOVERY_MS));
        }
        let Some(revision) = calm_revision else {
            watch.calm_since = now;
            return;
        };
        let behind = self.nodes.iter().filter(|(_, node)| used_revision(node) != revision);
        watch.flows.settle(now, watch.calm_since, behind.map(|(id, _)| *id).collect());
        watch.rules.settle(now, watch.calm_since, &watch.used.1);
    }

    /// Returns the configuration revision that the owner uses, or `None` if there is no owner or a
    /// fault keeps members from working or from talking to each other.
    fn calm_revision(&self) -> Option<u64> {
        let works = |node: &Node| node.run_state() == RunState::Running && node.is_unimpaired();
        let is_calm = self.cut.is_empty()
            && self.slow.is_empty()
            && self.marks_links.is_empty()
            && self.weather(Network::Management) == Weather::default()
            && self.nodes.values().all(works);
        self.nodes.get(&self.owner().filter(|_| is_calm)?).map(used_revision)
    }
}

fn used_revision(node: &Node) -> u64 {
    testing::used_revision(node.member())
}
