//! Connects the IKE state machine to the replicated log and the network, and tracks refused peers.
//!
//! This module enforces invariant 3 ("commit before send"): a datagram is sent only after the IKE
//! step that produced it, and all earlier steps, have been applied.

pub(crate) mod outbox;
mod patches;
pub(crate) mod refused_peers;

use crate::context::Context;
use crate::event::MemberEvent;
use crate::ike::outbox::Outbox;
use crate::ike::refused_peers::{RefusedPeerReply, RefusedPeers};
use crate::io::{Discarded, Output};
use crate::member::Member;
use crate::networks::{Networks, frames};
use crate::sas::adoption::records_of;
use crate::sas::session_log;
use holdfast_cluster::{Command, RecordName, level};
use holdfast_eap::radius::Answer;
use holdfast_ike::{Datagram, Ike, JobResult, Source};
use holdfast_ipsec::Spi;
use holdfast_packet::{MacAddr, Nanos, Side};
use holdfast_replica::{ProposalId, ProposeError};
use std::net::SocketAddr;

/// The IKE results (state changes and datagrams) that await replication or sending, and the list of
/// refused peers. Only this module releases IKE datagrams.
#[derive(Debug, Default)]
pub(crate) struct Exchanges {
    outbox: Outbox,
    refused_peers: RefusedPeers,
}

impl Exchanges {
    /// Notes that this owner's log entry with IKE state changes was applied, or refused by every
    /// replica.
    pub(crate) fn applied(&mut self, id: ProposalId, refused: bool) {
        self.outbox.applied(id, refused);
    }

    /// Returns whether all IKE state changes and datagrams so far have been committed and sent.
    pub(crate) fn are_done(&self) -> bool {
        self.outbox.is_empty()
    }

    /// Returns whether IKE's batch of output number `step`, and all earlier batches, have left the
    /// queue for commit and sending. Unless IKE had to be reloaded from the replicated records,
    /// their state changes are then committed.
    pub(crate) fn has_released(&self, engine: &Ike, step: u64) -> bool {
        self.outbox.oldest_step().or_else(|| engine.next_step()).is_none_or(|oldest| oldest > step)
    }

    /// Drops the IKE results that are not yet committed or sent. The next owner continues from the
    /// replicated records.
    pub(crate) fn abandon(&mut self) {
        self.outbox.clear();
    }

    /// Returns the IKE peers that the gateway refused, most recent first.
    pub(crate) fn refused_peers(&self) -> Vec<RefusedPeerReply> {
        self.refused_peers.list()
    }

    /// Returns the log text of a recent refusal to an established peer.
    pub(crate) fn refused_to(&self, peer: SocketAddr, identity: &str) -> Option<String> {
        self.refused_peers.of_established(peer, identity)
    }

    /// Returns the number of IKE results that wait to be committed or sent.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn steps(&self) -> usize {
        self.outbox.len()
    }

    /// Moves the IKE engine's state changes and datagrams into the queue for commit and sending,
    /// and counts them against the sender `source`'s fair share of that queue.
    fn take_steps(&mut self, engine: &mut Ike, source: Source) {
        while !self.outbox.is_full()
            && let Some(ready) = engine.poll_ready()
        {
            self.outbox.push(ready, source);
        }
    }

    /// Returns whether IKE's state is consistent with the replicated records, even if only some of
    /// them are loaded.
    pub(crate) fn ike_runs(&self) -> bool {
        !self.outbox.is_stale()
    }
}

impl Member {
    /// Has public-key operations emitted as [`Output::RunJob`]. Otherwise
    /// they run within [`Self::handle`], and can take longer than a lease lasts.
    pub const fn offload_jobs(&mut self) {
        self.ike.offload_jobs();
    }

    /// Sends the IKE datagrams whose state changes are committed. A response to a Delete waits
    /// until the workers have stopped using the SA, and our own Delete waits until they send on its
    /// replacement. Otherwise the peer would forget the SA and could not decrypt the packets still
    /// sent on it.
    pub(crate) fn release_datagrams(&mut self, now: Nanos) {
        for datagram in self.exchanges.outbox.take_init_responses() {
            if self.cx.is_active_owner(now) {
                send_datagram(&mut self.cx, &mut self.networks, now, &datagram);
            }
        }
        if self.sas.are_removed()
            && self.tables.published_all_active_sas()
            && self.cx.is_active_owner(now)
        {
            for datagram in self.exchanges.outbox.release() {
                send_datagram(&mut self.cx, &mut self.networks, now, &datagram);
            }
        }
    }

    /// Passes a datagram that came from the MAC address `host` to IKE, if IKE may handle it now.
    pub(crate) fn on_ike(&mut self, now: Nanos, datagram: &Datagram, host: MacAddr) {
        if !self.cx.is_active_owner(now) || !self.exchanges.ike_runs() {
            return;
        }
        if !self.sas.are_loaded()
            && let Some(spi) = datagram.receiver_spi()
        {
            let spi = holdfast_cluster::IkeSpi(spi.0);
            self.sas.restore_now(&mut self.cx, &mut self.ike, &self.tables, now, spi);
        }

        let known = self.takes_logins() || self.ike.knows_sa_of(datagram);
        if !known {
            return;
        }
        let source = self.ike.source_of(datagram);
        if !self.exchanges.outbox.has_room_for(source) {
            return self.cx.out.event(MemberEvent::QueueFull {
                queue: "the queue of IKE messages that wait for replication",
            });
        }
        self.networks.learn_next_hop(
            &mut self.cx,
            &mut self.tables,
            &self.succession,
            now,
            datagram,
            host,
        );
        self.ike.set_partial(!self.ike_is_complete());
        self.ike.handle_datagram(now, datagram);
        self.exchanges.take_steps(&mut self.ike, source);
    }

    /// Passes the result of an offloaded public-key operation to IKE, unless this member may not
    /// answer now. The peer then retransmits its request.
    pub(crate) fn on_job_done(&mut self, now: Nanos, result: JobResult) {
        if result.is_for_rekey() {
            return self.on_rekey_job_done(now, result);
        }
        if self.cx.is_active_owner(now) && self.ike_serves() && self.ike_is_complete() {
            self.ike.set_partial(false);
            self.ike.job_done(now, result);
        } else {
            self.ike.discard_result(&result);
        }
    }

    /// Continues a rekey under the conditions for a datagram, which is what the result stands for.
    fn on_rekey_job_done(&mut self, now: Nanos, result: JobResult) {
        let source = result.datagram().map(|it| self.ike.source_of(it));
        let has_room = source.is_none_or(|it| self.exchanges.outbox.has_room_for(it));
        // A switchover begins no exchange, but waits for the messages that arrived before it.
        let may_go_on = self.ike_serves()
            || source.is_some() && self.exchanges.ike_runs() && self.succession.is_before_offer();
        if !self.cx.is_active_owner(now) || !may_go_on || !has_room {
            return self.ike.discard_result(&result);
        }

        self.ike.set_partial(!self.ike_is_complete());
        self.ike.job_done(now, result);
        self.exchanges.take_steps(&mut self.ike, source.unwrap_or(Source::UNVERIFIED));
    }

    /// Passes a RADIUS server's answer, or a timeout, to IKE. A member that has lost ownership has
    /// forgotten the login, and the peer retries with the successor.
    pub(crate) fn on_server_answer(
        &mut self,
        now: Nanos,
        ike: holdfast_ike::IkeSpi,
        answer: Answer,
    ) {
        if self.cx.is_active_owner(now) && self.exchanges.ike_runs() {
            self.ike.server_answered(now, ike, answer);
        }
    }

    /// Follows a Child SA's peer to a new source address or port. If that is not possible now, the
    /// worker reports the move again.
    pub(crate) fn on_moved(&mut self, now: Nanos, spi: Spi, source: SocketAddr) {
        // If the record may be out of date, even a packet with a new number may be a replay.
        let is_fresh = !self.state().child(spi).is_some_and(|child| child.has_retired_keys());
        match (self.may_begin_exchange(now), is_fresh) {
            (true, true) => self.ike.update_peer_address(now, spi, source),
            (true, false) => self.ike.copy_request_to(now, spi, source),
            (false, _) => {}
        }
    }

    /// Moves the IKE engine's results into the queue for commit and sending, and reloads IKE if it
    /// disagrees with the replicated records.
    pub(crate) fn run_ike(&mut self) {
        if !self.cx.is_owner() {
            return;
        }
        if self.exchanges.outbox.wants_reload() {
            self.exchanges.outbox.clear();
            let forgotten = Discarded::new("IKE SAs", self.ike.clear());
            self.cx.out.push(Output::Discard(forgotten));
            self.sas.reload_ike_sas(self.cx.replica.state());
            self.disconnects.restart_search();
            self.cx.out.event(MemberEvent::IkeReloaded);
        }
        // A login that waits for the last SAs to be loaded goes on without another datagram.
        self.ike.set_partial(!self.ike_is_complete());
        self.exchanges.take_steps(&mut self.ike, Source::UNVERIFIED);
        while !self.exchanges.outbox.is_full()
            && let Some(job) = self.ike.poll_job()
        {
            self.cx.out.push(Output::RunJob(job));
        }
    }

    /// Returns the time at which IKE's pending state changes are to be proposed. A switchover waits
    /// for them.
    pub(crate) fn steps_due(&self) -> Option<Nanos> {
        self.exchanges.outbox.proposal_due(self.succession.is_handing_over())
    }

    /// Proposes IKE's pending state changes.
    pub(crate) fn propose_steps(&mut self, now: Nanos) {
        let Some(owner) = self.cx.ownership.owner() else { return };
        while let Some((mut changes, steps)) = self.exchanges.outbox.next_proposal() {
            session_log::prepare(&mut changes, &self.cx, self.ike.unix_s(now));
            self.sas.count_deleted(&mut self.cx, now, &changes);
            self.sas.set_expected_owners(&mut changes, owner, self.cx.replica.state());
            self.settings.note_logins(&self.cx, &mut changes);
            if self.cx.level() >= level::SAFE_DEFAULTS {
                let is_pending = |spi| self.sas.has_pending_change(RecordName::Ike(spi));
                patches::shorten(&mut changes, self.cx.replica.state(), is_pending);
            }
            let records = records_of(&changes);
            let changes = crate::sas::reservation::with_reservations(&self.cx, changes);
            match self.cx.replica.propose(now, &Command::Ike { owner, changes }) {
                Ok(id) => {
                    self.exchanges.outbox.proposed(now, id, steps);
                    self.sas.proposed(id, records);
                }
                Err(ProposeError::Codec(_) | ProposeError::BelowFloor) => {
                    self.exchanges.outbox.mark_stale()
                }
                Err(_) => return self.sas.postpone(&mut self.cx, now),
            }
        }
    }

    /// Returns whether IKE is consistent with the replicated records and has loaded all of them.
    pub(crate) fn ike_is_complete(&self) -> bool {
        self.sas.are_loaded() && self.exchanges.ike_runs()
    }

    /// Returns whether any search that can end sessions is waiting until IKE is complete.
    pub(crate) fn has_waiting_withdrawal(&self, now: Nanos) -> bool {
        self.settings.has_recent_change(now)
            || self.disconnects.due().is_some()
            || self.operations.sa_changes_due().is_some()
    }

    /// Returns whether IKE knows all SAs and revocations, as it must to judge a new peer.
    pub(crate) fn takes_logins(&self) -> bool {
        self.ike_is_complete() && !self.crls.holds_logins(&self.cx)
    }

    /// Returns whether IKE may start or answer exchanges on its SAs, which it must not do during a
    /// switchover.
    pub(crate) fn ike_serves(&self) -> bool {
        self.exchanges.ike_runs() && !self.succession.is_handing_over()
    }

    /// Returns whether IKE may start an exchange: this member holds the lease, no switchover is in
    /// progress, and the outbox has room.
    pub(crate) fn may_begin_exchange(&self, now: Nanos) -> bool {
        self.cx.is_active_owner(now) && self.ike_serves() && !self.exchanges.outbox.is_full()
    }
}

/// Sends an IKE datagram, or keeps it until its next hop is known.
fn send_datagram(cx: &mut Context, networks: &mut Networks, now: Nanos, datagram: &Datagram) {
    let Some(traffic) = &cx.config.traffic else { return };
    let addresses = &traffic.addresses;
    let peer = datagram.remote.ip();
    let Some(common) = addresses.own_end(datagram) else { return };
    let Some(hop) = addresses.next_hop(common, peer) else { return };
    let [own, own_v6] = traffic.floating_macs(Side::Outside);
    let own = if hop.is_ipv6() { own_v6 } else { own };
    let host = networks.next_hop(hop);
    let destination = host.unwrap_or(MacAddr::ZERO);
    let path_mtu = networks.path_mtu(peer);
    for frame in frames::of_ike(datagram, common, own, destination, path_mtu) {
        if host.is_some() {
            cx.out.transmit(Side::Outside, frame.into_boxed_slice());
        } else if !networks.hold(now, hop, frame) {
            cx.out.event(MemberEvent::QueueFull {
                queue: "the queue of frames that wait for the next hop's MAC address",
            });
        }
    }
}
