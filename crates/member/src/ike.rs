//! What IKE said, on its way out, and whom it refused.
//!
//! Law 3 is kept here: a datagram leaves only when the step that made it, and all before it, are applied.

pub(crate) mod outbox;
pub(crate) mod readable;
pub(crate) mod refused_peers;

use crate::event::MemberEvent;
use crate::ike::outbox::Outbox;
use crate::ike::readable::{readable, record_format};
use crate::ike::refused_peers::{RefusedPeerReply, RefusedPeers};
use crate::io::{Discarded, Output};
use crate::limits;
use crate::member::Member;
use crate::networks::frames;
use crate::sas::carrying::records_of;
use holdfast_cluster::{Command, Owner, level};
use holdfast_eap::radius::Answer;
use holdfast_ike::{Datagram, JobResult, Source};
use holdfast_ipsec::Spi;
use holdfast_packet::{MacAddr, Nanos, Side};
use holdfast_replica::{ProposalId, ProposeError};
use std::net::SocketAddr;

/// What IKE wants recorded and said, and whom it refused. Only this folder lets a datagram leave.
#[derive(Debug)]
pub(crate) struct Exchanges {
    outbox: Outbox,
    /// The cluster's level that IKE minds.
    level: u32,
    refused_peers: RefusedPeers,
}

impl Exchanges {
    /// Nothing is under way.
    pub(crate) fn new() -> Self {
        let (outbox, refused_peers) = (Outbox::default(), RefusedPeers::default());
        Self { outbox, level: level::LEVEL, refused_peers }
    }

    /// An entry of this ownership with steps of IKE was applied, or refused by every replica.
    pub(crate) fn applied(&mut self, id: ProposalId, refused: bool) {
        self.outbox.applied(id, refused);
    }

    /// Whether all that IKE said so far is recorded and sent.
    pub(crate) fn are_done(&self) -> bool {
        self.outbox.is_empty()
    }

    /// Whether something is to be proposed.
    pub(crate) fn want_proposal(&self) -> bool {
        self.outbox.has_waiting()
    }

    /// Forgets what was under way: another owner carries on from the records.
    pub(crate) fn abandon(&mut self) {
        self.outbox.clear();
    }

    /// The peers that were refused, the last one first.
    pub(crate) fn refused_peers(&self) -> Vec<RefusedPeerReply> {
        self.refused_peers.list()
    }

    /// What an established peer was refused of late, in the words of the log.
    pub(crate) fn refused_to(&self, peer: SocketAddr, identity: &str) -> Option<String> {
        self.refused_peers.of_established(peer, identity)
    }

    /// Steps on their way.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn steps(&self) -> usize {
        self.outbox.len()
    }
}

impl Member {
    /// Has public-key operations for unauthenticated peers emitted as [`Output::RunJob`]. Otherwise they run within
    /// [`Self::handle`], and can take longer than a lease lasts.
    pub const fn offload_jobs(&mut self) {
        self.ike.offload_jobs();
    }

    /// Sends what is committed. An answer to a Delete waits until the workers do without the SA, and a Delete of our
    /// own until they send with the one in its place: the peer forgets the SA then, and could not open what still
    /// leaves on it.
    pub(crate) fn release_datagrams(&mut self, now: Nanos) {
        for datagram in self.exchanges.outbox.take_init_responses() {
            if self.speaks(now) {
                self.send_datagram(now, &datagram);
            }
        }
        if self.sas.are_removed() && self.tables.names_all_in_use() && self.speaks(now) {
            for datagram in self.exchanges.outbox.release() {
                self.send_datagram(now, &datagram);
            }
        }
    }

    /// Sends an IKE datagram, or keeps it until its next hop is known.
    fn send_datagram(&mut self, now: Nanos, datagram: &Datagram) {
        let Some(traffic) = &self.config.traffic else { return };
        let addresses = &traffic.addresses;
        let peer = datagram.remote.ip();
        let Some(common) = addresses.own_end(datagram) else { return };
        let Some(hop) = addresses.next_hop(common, peer) else { return };
        let [own, own_v6] = traffic.voice(Side::Outside);
        let own = if hop.is_ipv6() { own_v6 } else { own };
        let station = self.networks.next_hop(hop);
        let stations = (own, station.unwrap_or(MacAddr::ZERO));
        let path_mtu = self.networks.path_mtu(peer);
        for frame in frames::of_ike(datagram, common, stations, path_mtu) {
            if station.is_some() {
                self.transmit(Side::Outside, frame.into_boxed_slice());
            } else if !self.networks.hold(now, hop, frame) {
                self.event(MemberEvent::QueueFull {
                    queue: "the queue of frames that wait for the next hop's MAC address",
                });
            }
        }
    }

    pub(crate) fn on_ike(&mut self, now: Nanos, datagram: &Datagram, station: MacAddr) {
        let known = self.ike_is_complete() || self.ike_runs() && self.ike.knows(datagram);
        if !self.speaks(now) || !known || self.waits_for_members(now, datagram) {
            return;
        }
        let source = self.ike.source_of(datagram);
        if !self.exchanges.outbox.has_room_for(source) {
            return self.event(MemberEvent::QueueFull {
                queue: "the queue of IKE messages that wait for replication",
            });
        }
        self.learn_next_hop(now, datagram, station);
        self.ike.set_partial(!self.ike_is_complete());
        self.ike.handle_datagram(now, datagram);
        self.take_steps(source);
    }

    /// Passes the result of a job to IKE, unless this member may not answer now. The peer then retransmits its request.
    pub(crate) fn on_job_done(&mut self, now: Nanos, result: JobResult) {
        if self.speaks(now) && self.ike_serves() && self.ike_is_complete() {
            self.ike.set_partial(false);
            self.ike.job_done(now, result);
        } else {
            self.ike.discard_result(&result);
        }
    }

    /// A RADIUS server spoke of a peer that logs in, or none did. Whoever owns no more has forgotten the peer, which asks
    /// the successor.
    pub(crate) fn on_server_answer(
        &mut self,
        now: Nanos,
        ike: holdfast_ike::IkeSpi,
        answer: Answer,
    ) {
        if self.speaks(now) && self.ike_runs() {
            self.ike.server_answered(now, ike, answer);
        }
    }

    /// Whether a peer had better ask again: a member that could not read the record of its SA would lose it,
    /// and soon all may have shown that they can.
    fn waits_for_members(&self, now: Nanos, datagram: &Datagram) -> bool {
        (self.level_may_rise(now) && !self.ike.knows(datagram))
            || (self.level() < level::IPV6_OUTSIDE && datagram.remote.is_ipv6())
            || (self.level() < level::COMMON_ADDRESSES && datagram.local.is_some())
    }

    /// Whether a new SA had better wait: this owner is so new that members may yet show that they can read more.
    pub(crate) fn level_may_rise(&self, now: Nanos) -> bool {
        let owner_since = self.ownership.since().unwrap_or(now);
        let is_early = now.ms_since(owner_since) < limits::LEVEL_PATIENCE_MS;
        let level = self.level();
        is_early && self.replica.level_to_come().is_none_or(|to_come| level < to_come)
    }

    /// The peer of a Child SA sends from another place than the worker sends to. What cannot be followed now
    /// is told again.
    pub(crate) fn on_moved(&mut self, now: Nanos, spi: Spi, source: SocketAddr) {
        if self.may_begin_exchange(now) && self.ike.follow(now, spi, source) {
            self.event(MemberEvent::PeerMoved { spi, peer: source });
        }
    }

    /// Feeds the steps of IKE into the outbox, and loads IKE anew when the two disagree.
    pub(crate) fn run_ike(&mut self) {
        if self.exchanges.level != self.level() {
            self.exchanges.level = self.level();
            self.ike.set_connections(readable(self.config.connections(), self.exchanges.level));
            self.ike.set_record_format(record_format(self.exchanges.level));
            // The rules of a higher level may end SAs, and that must not wait for the next takeover.
            self.settings.look_for_forbidden();
        }
        if !self.is_owner() {
            return;
        }
        if self.exchanges.outbox.wants_reload() {
            self.exchanges.outbox.clear();
            let forgotten = Discarded::new("IKE SAs", self.ike.clear());
            self.output(Output::Discard(forgotten));
            self.sas.load_ike_anew(self.replica.state());
            self.event(MemberEvent::IkeReloaded);
        }
        // A login that waits for the last SAs to be loaded goes on without another datagram.
        self.ike.set_partial(!self.ike_is_complete());
        self.take_steps(Source::UNVERIFIED);
        while !self.exchanges.outbox.is_full()
            && let Some(job) = self.ike.poll_job()
        {
            self.output(Output::RunJob(job));
        }
    }

    /// Moves the steps of IKE into the outbox, and charges them to `source`.
    fn take_steps(&mut self, source: Source) {
        while !self.exchanges.outbox.is_full()
            && let Some(ready) = self.ike.poll_ready()
        {
            self.exchanges.outbox.push(ready, source);
        }
    }

    /// Proposes what IKE wants recorded. False when the log takes nothing now.
    pub(crate) fn propose_steps(&mut self, now: Nanos, owner: Owner) -> bool {
        while let Some((mut changes, steps)) = self.exchanges.outbox.next_proposal() {
            self.sas.name_meant(&mut changes, owner, self.replica.state());
            self.note_logins(&mut changes);
            let records = records_of(&changes);
            let changes = self.with_reservations(now, changes);
            match self.replica.propose(now, &Command::Ike { owner, changes }) {
                Ok(id) => {
                    self.exchanges.outbox.proposed(id, steps);
                    self.sas.proposed(id, records);
                }
                // Also what a member could not read yet: the peer asks again.
                Err(ProposeError::Codec(_) | ProposeError::Level { .. }) => {
                    self.exchanges.outbox.spoil()
                }
                Err(_) => {
                    self.postpone(now);
                    return false;
                }
            }
        }
        true
    }

    /// Whether IKE knows nothing that the records do not hold. What it has of them may be a part.
    pub(crate) fn ike_runs(&self) -> bool {
        !self.exchanges.outbox.is_stale()
    }

    /// Whether IKE knows everything the records hold, too.
    pub(crate) fn ike_is_complete(&self) -> bool {
        self.sas.are_loaded() && self.ike_runs()
    }

    /// Whether IKE may begin or answer anything about the SAs it has: no handover is under way.
    pub(crate) fn ike_serves(&self) -> bool {
        self.ike_runs() && !self.succession.is_handing_over()
    }

    /// Whether IKE may begin an exchange now: this member speaks, hands over to nobody, and there is room for what it
    /// will say.
    pub(crate) fn may_begin_exchange(&self, now: Nanos) -> bool {
        self.speaks(now) && self.ike_serves() && !self.exchanges.outbox.is_full()
    }
}
