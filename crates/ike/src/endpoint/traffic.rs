//! Reports from the datapath about ESP traffic, which this crate never sees itself.

use std::net::SocketAddr;

use holdfast_eap::radius::Traffic;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::overload::budget::PROBE_COST;
use crate::sa::{Phase, StaleSpi, Task};
use crate::{Ike, IkeError, IkeSpi};

impl Ike {
    /// Reports that an authenticated packet with a new highest sequence number has just arrived on
    /// this Child SA. It shows that the peer is alive, but not that our packets reach the peer.
    pub fn report_alive(&mut self, now: Nanos, inbound: Spi) {
        self.note_esp(now, inbound, now);
    }

    fn note_esp(&mut self, now: Nanos, inbound: Spi, since: Nanos) {
        let Some(&spi) = self.sas.child_owners.get(&inbound) else { return };
        self.update(now, spi, |sa, cx| {
            // A replaced IKE SA needs no further DPD.
            if sa.phase == Phase::Established {
                sa.note_esp(cx, since);
            }
            // ESP proves that the peer received the IKE_AUTH response, so a long response with
            // certificates can be dropped.
            if sa.window.drop_long_auth_response() {
                cx.out.step.dirty.insert(spi);
            }
        });
    }

    /// Reports that a Child SA accepted a packet at some time after `since`. This is a sign of life
    /// as with [`report_alive`](Self::report_alive), unless the peer is being probed and the packet
    /// may be older than the probe.
    pub fn report_alive_since(&mut self, now: Nanos, inbound: Spi, since: Nanos) {
        let sa =
            self.sas.child_owners.get(&inbound).and_then(|owner| self.sas.by_spi.get_mut(owner));
        if sa.is_some_and(|sa| sa.liveness.note_packet(now, since)) {
            self.note_esp(now, inbound, since);
        }
    }

    /// Reports that a Child SA dropped packets as possible replays at some time after `since`, because
    /// it has not been rekeyed since a failover. They are not a sign of life, but a peer that sends
    /// them must answer as quickly as any peer that sends.
    pub fn report_possible_replays_since(&mut self, now: Nanos, inbound: Spi, since: Nanos) {
        let Some(&spi) = self.sas.child_owners.get(&inbound) else { return };
        self.update(now, spi, |sa, cx| {
            if sa.phase == Phase::Established {
                sa.note_activity(cx, since);
            }
        });
    }

    /// Handles a UDP-encapsulated packet from `remote` that has the highest sequence number so far on
    /// the Child SA `inbound`. If `remote` is a new address that the connection allows, it is probed,
    /// and an answer results in [`Outcome::PeerMoved`](crate::Outcome::PeerMoved).
    pub fn update_peer_address(&mut self, now: Nanos, inbound: Spi, remote: SocketAddr) {
        let Some(sa) = self.sas.of_child(inbound) else { return };
        let Some(path) = sa.rebound_path(inbound, remote) else { return };
        self.update(now, sa.local_spi, |sa, cx| {
            if cx.sas.requests.allows(now, sa.source()) {
                cx.sas.requests.charge(now, sa.source(), PROBE_COST);
                sa.suspect_move(cx, path);
                sa.note_esp(cx, now);
                sa.start_next(cx);
            }
        });
    }

    /// Handles an authentic packet from `remote` on the Child SA `inbound` that may be a replay.
    ///
    /// Such a packet cannot move the peer, but the rekey that would end the doubt does not reach a
    /// peer whose NAT mapping has changed. So `remote` gets a copy of the outstanding request, and
    /// a response from there starts a probe. The caller limits the rate.
    pub fn copy_request_to(&mut self, now: Nanos, inbound: Spi, remote: SocketAddr) {
        let Some(sa) = self.sas.of_child(inbound) else { return };
        let Some(path) = sa.rebound_path(inbound, remote) else { return };
        self.update(now, sa.local_spi, |sa, cx| sa.copy_request_to(cx, path));
    }

    /// Reports the total traffic of an IKE SA's session, in reply to
    /// [`SessionChange::PollDue`](crate::SessionChange::PollDue). Ends the session if it has
    /// exceeded its idle timeout.
    ///
    /// `reported` is the total in the interim update, if one is sent. It is replicated, so that the
    /// next owner continues from it. It can exceed `traffic` if a deleted Child SA was not counted.
    pub fn report_traffic(
        &mut self,
        now: Nanos,
        ike: IkeSpi,
        traffic: Traffic,
        reported: Option<Traffic>,
    ) {
        self.update(now, ike, |sa, cx| sa.note_traffic(cx.out, now, traffic, reported));
    }

    /// Handles ESP for an inbound SPI that no worker knows. If the SPI was offered in an abandoned
    /// IKE_AUTH, the peer has established that IKE SA and its response was lost. The request is
    /// then retransmitted with exponential backoff, so that the IKE SA can be deleted.
    pub fn retransmit_abandoned_auth(&mut self, now: Nanos, spi: Spi) {
        let Some(&owner) = self.sas.child_owners.get(&spi) else { return };
        let Some(mut begun) = self.initiator.remove(owner) else { return };
        begun.retransmit_abandoned(&mut self.out, now);
        self.initiator.insert(owner, begun);
        self.flush(now);
    }

    /// Notifies the peer of an IKE SA that `spi` is unknown, as soon as no request is outstanding.
    /// `deleted` means that the SPI belonged to a Child SA with this peer. The caller limits the
    /// rate.
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], or [`IkeError::Busy`] if the IKE SA is being replaced or closed, or
    /// if the SPI is in use after all.
    pub fn notify_unknown_spi(
        &mut self,
        now: Nanos,
        ike: IkeSpi,
        spi: Spi,
        deleted: bool,
    ) -> Result<(), IkeError> {
        if self.uses_child_spi(spi) {
            return Err(IkeError::Busy);
        }
        // The cluster may have lost the record of a Child SA that the peer still has.
        let forgotten = self.sas.by_spi.get(&ike).is_some_and(|sa| !sa.recovery.is_known());
        let stray =
            if deleted || forgotten { StaleSpi::Deleted(spi) } else { StaleSpi::Unknown(spi) };
        self.ike_task(now, ike, Task::ReportStaleSpi(stray))
    }
}
