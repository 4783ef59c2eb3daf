//! Reports from the datapath about ESP traffic, which this crate never sees itself.

use std::net::SocketAddr;

use holdfast_eap::radius::{Cause, Traffic};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::codec::ExchangeType;
use crate::exchanges::initiate::Stage;
use crate::failover::stale_records::Footing;
use crate::sa::{Phase, StaleSpi, Task};
use crate::{Ike, IkeError, IkeSpi};

/// The size, in bytes, up to which an IKE_AUTH response is kept until the peer's next request. A
/// longer response contains certificates and is dropped as soon as ESP arrives.
const AUTH_RESPONSE_KEPT_BYTES: usize = 512;

impl Ike {
    /// Reports that an authenticated packet with a new highest sequence number arrived on this
    /// Child SA, which proves that the peer is alive (RFC 7296 section 2.4).
    pub fn alive(&mut self, now: Nanos, inbound: Spi) {
        let owner = self.sas.child_owners.get(&inbound);
        if let Some(mut sa) = owner.and_then(|owner| self.sas.by_spi.remove(owner)) {
            // A replaced IKE SA needs no further DPD.
            if sa.phase == Phase::Established {
                sa.note_alive(&self.settings, now);
            }
            // ESP proves that the peer received the IKE_AUTH response, so a long response with
            // certificates can be dropped.
            let is_long = |answer: &Vec<u8>| answer.len() > AUTH_RESPONSE_KEPT_BYTES;
            if sa.answered_last(ExchangeType::IkeAuth) && sa.last_response.iter().any(is_long) {
                sa.last_response.clear();
                self.out.step.dirty.insert(sa.local_spi);
            }
            self.sas.put_back(sa);
            self.flush(now);
        }
    }

    /// Reports that a Child SA accepted a packet at some time after `since`. This is a sign of life
    /// as with [`alive`](Self::alive), unless the peer is being probed and the packet may be older
    /// than the probe.
    pub fn alive_since(&mut self, now: Nanos, inbound: Spi, since: Nanos) {
        let sa =
            self.sas.child_owners.get(&inbound).and_then(|owner| self.sas.by_spi.get_mut(owner));
        let Some(sa) = sa else { return };
        // However old the packet is, it shows that the peer accepted our IKE_AUTH response.
        sa.is_unconfirmed = false;
        if sa.open_probe(now).is_none_or(|probe| probe.started <= since) {
            self.alive(now, inbound);
        }
    }

    /// Updates the peer's address to `remote`, the source of an authenticated, UDP-encapsulated
    /// packet on the Child SA `inbound` with the highest sequence number so far.
    ///
    /// Returns whether the address was updated. It is not updated if it is already `remote`, if it
    /// changed only recently, or if the peer is not behind a NAT. It is also not updated if the
    /// gateway is behind a NAT, because a single packet resent from another address could then
    /// break the connection.
    pub fn follow(&mut self, now: Nanos, inbound: Spi, remote: SocketAddr) -> bool {
        let Some(sa) = self.sas.of_child(inbound) else { return false };
        let Some(path) = sa.rebound_path(now, inbound, remote) else { return false };
        let owner = sa.local_spi;
        let Some(mut sa) = self.sas.by_spi.remove(&owner) else { return false };
        sa.note_alive(&self.settings, now);
        sa.relocate(&self.settings, &mut self.out, now, path);
        sa.retransmit_now(now);
        sa.start_next(&mut self.sa_context(now));
        self.sas.keep(&mut self.out, sa);
        self.flush(now);
        true
    }

    /// Reports the total traffic of an IKE SA's session, in reply to [`SessionChange::Looked`].
    /// Ends the session if it has exceeded its idle timeout.
    pub fn carried(&mut self, now: Nanos, ike: IkeSpi, traffic: Traffic, is_interim: bool) {
        let Some(mut sa) = self.sas.by_spi.remove(&ike) else { return };
        if let Some(account) = &mut sa.account {
            if account.seen != traffic {
                (account.seen, account.moved_at) = (traffic, now);
            }
            let idle_ms = u64::from(account.idle_s).saturating_mul(1_000);
            if idle_ms > 0 && now.ms_since(account.moved_at) >= idle_ms {
                account.cause = Some(Cause::IdleTimeout);
                sa.expire_at = Some(now);
            }
            if is_interim && account.recorded != traffic {
                account.recorded = traffic;
                self.out.step.dirty.insert(ike);
            }
        }
        self.sas.put_back(sa);
        self.flush(now);
    }

    /// Handles ESP for an inbound SPI that no worker knows. If the SPI was offered in an abandoned
    /// IKE_AUTH, the peer has established that IKE SA and its response was lost. The request is
    /// then retransmitted, so that the IKE SA can be deleted. The caller limits the rate.
    pub fn recall(&mut self, now: Nanos, spi: Spi) {
        let owner = self.sas.child_owners.get(&spi);
        let begun = owner.and_then(|owner| self.initiator.by_spi.get(owner));
        if let Some(begun) = begun.filter(|begun| begun.given_up)
            && let Stage::Auth(auth) = &begun.stage
        {
            self.out.send(begun.path, &auth.messages);
            self.flush(now);
        }
    }

    /// Notifies the peer of an IKE SA that `spi` is unknown, as soon as no request is outstanding.
    /// `deleted` means that the SPI belonged to a Child SA with this peer. The caller limits the
    /// rate.
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], or [`IkeError::Busy`] if the IKE SA is being replaced or closed, or
    /// if the SPI is in use after all.
    pub fn disown(
        &mut self,
        now: Nanos,
        ike: IkeSpi,
        (spi, deleted): (Spi, bool),
    ) -> Result<(), IkeError> {
        if self.uses(spi) {
            return Err(IkeError::Busy);
        }
        // The cluster may have lost the record of a Child SA that the peer still has.
        let forgotten = self.sas.by_spi.get(&ike).is_some_and(|sa| sa.footing != Footing::Firm);
        let stray =
            if deleted || forgotten { StaleSpi::Deleted(spi) } else { StaleSpi::Unknown(spi) };
        self.ike_task(now, ike, Task::Disown(stray))
    }
}
