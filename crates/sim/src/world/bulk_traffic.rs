//! The [`World`] methods that control a [`Crowd`] of SAs and deliver its frames.

use super::checks::member_mac;
use super::crowd::{Crowd, CrowdCounts, Schedule};
use super::node::SentFrame;
use super::setup::COMMON;
use super::{Event, World};
use super::{Peer, Target};
use holdfast_cluster::{MemberId, StateChange};
use holdfast_member::testing;
use holdfast_packet::{MacAddr, Side};

/// The interval at which the bulk traffic generator delivers its frames.
const TICK_US: u64 = 200;

/// The number of bulk traffic SAs in one Raft log entry, and the time between two entries.
const SAS_PER_ENTRY: usize = 2_048;
const ENTRY_PAUSE_MS: u64 = 10;

/// The timeout for all simulated members to apply the last log entry that adds bulk traffic SAs,
/// and to prepare those SAs.
const TIMEOUT_MS: u64 = 10_000;

impl World {
    /// Makes the owner commit [`crowd_sas`](super::Setup::crowd_sas) extra Child SAs under a peer's
    /// IKE SA. Returns `None` if there is no IKE SA or the cluster does not accept the SAs.
    pub fn add_crowd(&mut self) -> Option<()> {
        let (owner, sas) = (self.owner()?, self.setup.crowd_sas);
        let crowd = Crowd::new(sas, COMMON, self.peers.iter().map(Peer::address).collect());
        let state = self.node(owner)?.member().state();
        let (ike, total) = (state.ike_sas().next()?.0, state.children().len() + sas as usize);
        let put = |sa| {
            let parameters = Box::new(crowd.parameters(sa)?);

            Some(StateChange::PutChildSa { ike, parameters, replaces: None, encrypted_keys: None })
        };
        // All reservations are made first, because each one searches the children of the IKE SA.
        let entry = |first| {
            let changes = (first..sas).take(SAS_PER_ENTRY).map(put).collect::<Option<_>>()?;
            Some(testing::with_reservations(self.node(owner)?.member(), changes))
        };
        for changes in (0..sas).step_by(SAS_PER_ENTRY).map(entry).collect::<Option<Vec<_>>>()? {
            self.nodes.get_mut(&owner)?.propose(self.now, changes)?;
            self.run_for_ms(ENTRY_PAUSE_MS);
        }
        self.run_until(TIMEOUT_MS, |world| {
            world.nodes().all(|(id, node)| {
                let member = node.member();
                member.state().children().len() == total
                    && (id == owner || testing::are_sas_prepared(member))
            })
        })?;
        self.crowd = Some(crowd);
        self.schedule(TICK_US, Event::Crowd);
        Some(())
    }

    /// Makes the owner propose changes to the SA records that IKE has not negotiated.
    pub fn propose_records(&mut self, changes: Vec<StateChange>) -> Option<()> {
        let owner = self.owner()?;
        self.nodes.get_mut(&owner)?.propose(self.now, changes)
    }

    /// Makes each SA of the bulk traffic generator carry `sa_pps` packets per second in each
    /// direction. The SAs start one after another during `ramp_ms`. A rate of 0 stops the traffic.
    pub fn set_crowd_traffic(&mut self, sa_pps: u64, ramp_ms: u64) {
        let Some(crowd) = &mut self.crowd else { return };
        let interval_ns = (u64::from(self.setup.frame_packets) * 1_000_000_000).checked_div(sa_pps);
        let (start, ramp_ns) = (self.now, ramp_ms.saturating_mul(1_000_000));
        crowd.schedule =
            interval_ns.map(|interval_ns| Schedule { start, ramp_ns, interval_ns, turns: 0 });
    }

    /// Returns the frame counters of the simulator's bulk traffic generator.
    #[must_use]
    pub fn crowd_counts(&self) -> CrowdCounts {
        self.crowd.as_ref().map(|crowd| crowd.counts).unwrap_or_default()
    }

    /// Delivers the bulk traffic generator's frames: those that one member relayed to another, and
    /// new frames, which go to the member that the first peer and the first target currently send
    /// to.
    pub(super) fn run_crowd(&mut self) {
        let Self { crowd: Some(crowd), nodes, peers, targets, .. } = self else { return };
        let mut receivers = Vec::new();
        let mut deliver = |side: Side, sa, frame: &[u8]| {
            let is_addressed = |id| frame.starts_with(&member_mac(id, side.index() as u8).0);
            if let Some((id, node)) = nodes.iter_mut().find(|(id, _)| is_addressed(**id)) {
                node.deliver_steered(side, sa, frame);
                if !receivers.contains(id) {
                    receivers.push(*id);
                }
            }
        };
        crowd.relayed.drain(..).for_each(|(side, sa, frame)| deliver(side, sa, &frame));
        let outside = peers.first().and_then(Peer::common_mac);
        let inside = targets.first().and_then(Target::gateway_mac);
        crowd.send(self.now, [outside, inside].map(|mac| mac.unwrap_or(MacAddr::ZERO)), deliver);
        receivers.into_iter().for_each(|id| self.run_node(id));
        self.schedule(TICK_US, Event::Crowd);
    }

    /// Consumes a frame that a simulated cluster member sent if it is part of the simulator's bulk
    /// traffic, and returns any other frame.
    pub(super) fn pass_crowd(&mut self, member: MemberId, sent: SentFrame) -> Option<SentFrame> {
        let Some(crowd) = &mut self.crowd else { return Some(sent) };
        let Some((sa, number)) = Crowd::recognize(sent.side, &sent.frame) else {
            return Some(sent);
        };
        if let Some(violation) = crowd.receive(self.now, member, sa, number, sent) {
            self.checks.report(violation);
        }
        None
    }
}
