//! Everything that a test can do to a world.

use super::World;
use crate::testing::Disk;
use crate::testing::checks::member_mac;
use crate::testing::lan::Attachment;
use crate::testing::node::{Life, Node};
use crate::testing::peer::Peer;
use crate::testing::traffic_of;
use crate::{Input, MemberConfig, MemberError, OperatorReply, OperatorRequest, TargetEvent};
use holdfast_cluster::{MemberId, Mutation, TargetId, mutated};
use holdfast_packet::{MacAddr, Side, arp, ethernet, frame};
use std::net::Ipv4Addr;

impl World {
    /// Ends the process of a member.
    pub fn kill(&mut self, id: MemberId) {
        self.mourn(id);
        self.set_life(id, Life::Dead);
    }

    /// Ends the machine of a member: nobody is left there to tell the others.
    pub fn switch_off(&mut self, id: MemberId) {
        self.set_life(id, Life::Dead);
    }

    /// Stops a member, its workers included, or lets it go on.
    pub fn freeze(&mut self, id: MemberId, frozen: bool) {
        if frozen && mutated(Mutation::DeathAssumed) {
            self.mourn(id);
        }
        self.set_life(id, if frozen { Life::Frozen } else { Life::Running });
    }

    /// Pauses the machine of a running member, its clock too, as a hypervisor does.
    pub fn pause_machine(&mut self, id: MemberId) {
        let now = self.now();
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.life() == Life::Running) {
            node.pause(now, true);
        }
    }

    /// Has a paused machine go on. It may believe in the lease it had, for as long as a lease lasts.
    pub fn wake_machine(&mut self, id: MemberId) {
        let now = self.now();
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_paused()) {
            node.pause(now, false);
            self.checks.woken(id, now.plus_ns(self.setup.timing.promise_ns()));
        }
    }

    /// Switches on a machine with an empty disk that is to join, under an id never used before.
    ///
    /// # Errors
    /// [`MemberError`] when the setup makes no valid configuration for it.
    pub fn join(&mut self, id: MemberId) -> Result<(), MemberError> {
        self.joined.insert(id);
        let config = self.config_of(id);
        for lan in [&mut self.outside, &mut self.inside] {
            lan.attach(Attachment::Member(id));
        }
        let disk = (Disk::default(), 0);
        let node = Node::boot(&config, disk, &self.setup, &mut self.random, self.now)?;
        self.nodes.insert(id, node);
        Ok(())
    }

    /// A member may find out that it is none any more, or that its disk went back, and end.
    pub fn expect_end(&mut self, id: MemberId) {
        self.leaving.insert(id);
    }

    /// Takes the processor from a member's controller but not from its workers, or gives it back.
    pub fn stall_controller(&mut self, id: MemberId, stalled: bool) {
        self.set_life(id, if stalled { Life::ControllerStalled } else { Life::Running });
    }

    fn set_life(&mut self, id: MemberId, life: Life) {
        // Nothing in a paused machine goes on, whatever is asked of it.
        let may_change = |node: &&mut Node| life == Life::Dead || !node.is_paused();
        if let Some(node) = self.nodes.get_mut(&id).filter(may_change) {
            node.set_life(life);
        }
    }

    /// Boots a member again; with `power_loss` its disk lost what was not synced.
    ///
    /// # Errors
    /// [`MemberError`] when it cannot start with what its disk holds.
    pub fn restart(&mut self, id: MemberId, power_loss: bool) -> Result<(), MemberError> {
        let config = self.config_of(id);
        if !power_loss {
            self.mourn(id);
        }
        if let Some(node) = self.nodes.remove(&id) {
            let node = node.reboot(&config, power_loss, &mut self.random, self.now)?;
            self.nodes.insert(id, node);
        }
        Ok(())
    }

    /// Writes something else into the file of one member, for its next start.
    pub fn edit(&mut self, id: MemberId, edit: fn(&mut MemberConfig)) {
        self.edits.insert(id, edit);
    }

    /// The disk of a member, as a backup has it.
    #[must_use]
    pub fn copy_disk(&self, id: MemberId) -> Disk {
        self.nodes.get(&id).map(Node::disk).unwrap_or_default()
    }

    /// Puts a member's disk back to an earlier state, while it is dead.
    pub fn put_back(&mut self, id: MemberId, copy: Disk) {
        let acknowledged: Vec<_> = self.peers.iter().flat_map(Peer::acknowledged).collect();
        self.checks.history_forked(acknowledged);
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.life() == Life::Dead) {
            node.set_disk(copy);
        }
    }

    /// Cuts one direction of the management network.
    pub fn cut(&mut self, from: MemberId, to: MemberId) {
        self.cut.insert((from, to));
    }

    /// Cuts a member off from all others on the management network.
    pub fn isolate(&mut self, id: MemberId) {
        for other in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.cut(id, other);
            self.cut(other, id);
        }
    }

    /// Mends the management network.
    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Pulls the cable of a member's port, or puts it back, and has the member notice.
    pub fn set_port(&mut self, id: MemberId, side: Side, up: bool) {
        let lan = match side {
            Side::Outside => &mut self.outside,
            Side::Inside => &mut self.inside,
        };
        lan.set_plugged(Attachment::Member(id), up);
        self.input(id, Input::PortState { side, up });
    }

    /// Has the switch port of a member forward nothing, or again; its link stays up.
    pub fn set_forwarding(&mut self, id: MemberId, side: Side, forwarding: bool) {
        let lan = match side {
            Side::Outside => &mut self.outside,
            Side::Inside => &mut self.inside,
        };
        lan.set_plugged(Attachment::Member(id), forwarding);
    }

    /// Has both switches keep members from reaching each other, as isolated ports and most clouds do.
    pub fn isolate_ports(&mut self) {
        (self.outside.is_isolating, self.inside.is_isolating) = (true, true);
    }

    /// Pulls the cable of a peer, or puts it back; nobody notices but by silence.
    pub fn set_peer_plugged(&mut self, number: usize, plugged: bool) {
        self.outside.set_plugged(Attachment::Host(number), plugged);
    }

    /// Has a worker of a member stop polling, which its shell notices in time, or poll again.
    pub fn stall_worker(&mut self, id: MemberId, worker: u32, stalled: bool) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.stall_worker(worker, stalled);
        }
    }

    /// The operator's override: a dead member becomes the whole cluster, and is booted.
    ///
    /// # Errors
    /// [`MemberError`] when its log cannot be read.
    pub fn force_quorum(&mut self, id: MemberId) -> Result<(), MemberError> {
        let config = self.config_of(id);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.force_quorum(&config)?;
        }
        let acknowledged: Vec<_> = self.peers.iter().flat_map(Peer::acknowledged).collect();
        self.checks.quorum_forced(acknowledged);
        self.restart(id, false)
    }

    /// A member's disk is full or broken from now on.
    pub fn fail_disk(&mut self, id: MemberId) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.fail_disk();
        }
        self.run_node(id);
    }

    /// Changes how lossy the management network is.
    pub fn set_loss(&mut self, per_mille: u64) {
        self.setup.loss_per_mille = per_mille;
    }

    /// Lets every ESP packet the peer ever sent arrive once more at whoever has the common address
    /// now, as an attacker would.
    pub fn replay_everything(&mut self) {
        for number in 0..self.peers.len() {
            let Some(peer) = self.peers.get(number) else { continue };
            let Some(station) = peer.common_mac() else { continue };
            let (own, recorded) = (peer.mac(), peer.sent_esp().to_vec());
            for mut bytes in recorded {
                ethernet::set_addresses(&mut bytes, station, own);
                self.forward(Side::Outside, Attachment::Host(number), bytes);
            }
        }
    }

    /// Has a router that is where a peer is send a packet to the common address.
    pub fn router_says(&mut self, number: usize, packet: &[u8]) {
        let Some(peer) = self.peers.get(number) else { return };
        let Some(station) = peer.common_mac() else { return };
        let bytes = frame::ethernet_frame(station, peer.mac(), packet);
        self.forward(Side::Outside, Attachment::Host(number), bytes);
    }

    /// Has all peers believe that the common address is at this member, as a neighbour does that
    /// missed an announcement.
    pub fn mislead_peers(&mut self, id: MemberId) {
        let station = member_mac(id, 0);
        self.peers.iter_mut().for_each(|peer| peer.mislead(station));
    }

    /// Lets a target say something to a member.
    pub fn target_says(&mut self, id: MemberId, target: TargetId, event: TargetEvent) {
        self.input(id, Input::Target { target, event });
    }

    /// Has a target ask whether its address is free; see [`crate::testing::Target::is_probing`].
    pub fn target_probes(&mut self, number: usize) {
        let Some(target) = self.targets.get(number) else { return };
        let frame = target.probe();
        self.forward(Side::Inside, Attachment::Host(number), frame);
    }

    /// Has a target begin to talk to a client of a peer.
    pub fn target_calls(&mut self, number: usize, client: Ipv4Addr) {
        if let Some(frame) = self.targets.get(number).and_then(|target| target.call(client)) {
            self.forward(Side::Inside, Attachment::Host(number), frame);
        }
    }

    /// A host outside says that it has the common address.
    pub fn claim_common(&mut self) {
        let station = MacAddr([2, 0, 0, 0, 9, 8]);
        let claim = arp::Repr::announcement(station, traffic_of(&mut self.config).addresses.common);
        let frame = claim.frame(MacAddr::BROADCAST).to_vec();
        self.transmit(Side::Outside, Attachment::Host(usize::MAX), frame);
    }

    /// Asks a member something; see [`Self::answer`].
    pub fn ask(&mut self, id: MemberId, request: OperatorRequest) -> u64 {
        self.questions = self.questions.saturating_add(1);
        self.input(id, Input::Operator { id: self.questions, request });
        self.questions
    }

    /// The answer a member gave, once it is there.
    pub fn answer(&mut self, id: MemberId, question: u64) -> Option<OperatorReply> {
        self.nodes.get_mut(&id)?.take_reply(question)
    }

    pub(crate) fn input(&mut self, id: MemberId, input: Input) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.input(input);
        }
        self.run_node(id);
    }
}
